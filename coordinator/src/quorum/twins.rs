//! Tells a member from its twin: a copy of its directory that runs on another machine.
//!
//! Before a node believes another run of a member, or calls it an older copy, it calls the member back at the addresses that it
//! knows, and asks which run listens there. Another run with the same directory exposes the twin. Only
//! if the member is at none of them may it have moved to the address in its greeting.

use engine::env::Env;
use engine::ids::BrokerId;
use futures_lite::{Stream, StreamExt};

use super::greeting::side_by_side;
use super::memory::Memory;
use super::network::call;
use super::receive::Receiving;
use super::types::Directory;
use super::wire::{AskBodyV1, AskV1, RefusalV1, ReplyBodyV1};

/// A member that does not answer within so many election timeouts has left its address.
const SILENT_TIMEOUTS: u32 = 4;

/// The run that a greeting claims to come from.
#[derive(Clone, Copy)]
pub(super) struct Claim {
    pub id: BrokerId,
    pub directory: Directory,
    pub word: u64,
}

/// The node that listens at an address, compared with a claim.
enum Listener {
    Claimant,
    Twin(String),
    /// It has the directory, and cannot name its run now.
    Unclear,
    Absent,
}

impl<E: Env, S: Memory> Receiving<E, S> {
    /// Checks that the run which greets this node is the member. It says that it listens at `announced`.
    pub(super) async fn call_back(&self, claim: Claim, announced: &str) -> Result<(), RefusalV1> {
        let known = self.peers.candidates(claim.id);
        let is_new = !announced.is_empty() && !known.iter().any(|address| address == announced);
        if known.is_empty() && !is_new {
            // Nothing is ever sent to it, and there is no other node that it could displace.
            return Ok(());
        }
        let answers = side_by_side(known.iter().map(|address| self.identify(claim, address)));
        let listener = match best_of(answers).await {
            Listener::Absent if is_new => self.identify(claim, announced).await,
            listener => listener,
        };
        match listener {
            Listener::Claimant => Ok(()),
            Listener::Twin(address) => {
                tracing::debug!(node = %claim.id, address, "refused a copy of a running controller");
                Err(RefusalV1::Twin(address))
            }
            Listener::Unclear | Listener::Absent => Err(RefusalV1::Unmet),
        }
    }

    async fn identify(&self, claim: Claim, address: &str) -> Listener {
        let ask = AskV1 { to_directory: None, ..self.peers.ask(claim.id, AskBodyV1::Identify) };
        let timeout = self.election_timeout * SILENT_TIMEOUTS;
        let reply = call(&self.env, &self.outbox, address, &ask, timeout).await;
        let reply = reply.filter(|it| it.from == claim.id.0 && it.directory == claim.directory.0);
        match reply.map(|reply| reply.body) {
            Some(ReplyBodyV1::Identity { word }) if word == Some(claim.word) => Listener::Claimant,
            Some(ReplyBodyV1::Identity { .. }) => Listener::Twin(address.to_owned()),
            Some(_) => Listener::Unclear,
            None => Listener::Absent,
        }
    }
}

/// The claimant counts wherever it is found: a twin may have taken an address that the member has left.
async fn best_of(mut answers: impl Stream<Item = Listener> + Unpin) -> Listener {
    let mut so_far = Listener::Absent;
    while let Some(answer) = answers.next().await {
        match (answer, &so_far) {
            (Listener::Claimant, _) => return Listener::Claimant,
            (Listener::Absent, _) | (_, Listener::Twin(_)) => {}
            (answer, _) => so_far = answer,
        }
    }
    so_far
}
