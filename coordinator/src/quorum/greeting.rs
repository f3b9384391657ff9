//! The first message from each run of a controller to its peers. Until a peer has welcomed the run,
//! the two exchange nothing else.
//!
//! - Peers remember the last run of each directory that they met, so they detect a copy of an older
//!   state (a restored backup). Such a copy lacks acknowledged entries and may vote twice.
//! - Controllers without a log learn whether a quorum exists. They begin one only when all
//!   configured voters are up, none has a log, and all name the same voters. The one with the
//!   lowest id writes the first entry; the others receive it like any follower.
//! - Each node finds out where the others listen now, and sends all else to that address.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::task::Poll;

use engine::env::Env;
use engine::ids::BrokerId;
use engine::mutants::active;
use futures_lite::{Stream, StreamExt, future, stream};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;

use super::memory::Memory;
use super::network::call;
use super::peers::Welcome;
use super::types::{
    Directory, Entry, FOUNDER, Membership, Payload, Vote, Voter, first_term, log_id, number_above,
};
use super::wire::{AskBodyV1, AskV1, Refusal, ReplyBodyV1};
use super::{Mutant, OpenError, Quorum};

/// How much longer the pause between greetings without an answer may get, in election timeouts.
const PAUSE_MAX: u32 = 4;

/// Another controller's report about itself.
struct Met {
    id: BrokerId,
    directory: Directory,
    has_log: bool,
    number: u32,
    named: BTreeSet<i32>,
}

impl<E: Env, S: Memory> Quorum<E, S> {
    /// Greets all possible peers of this node, until the quorum stops here.
    pub(super) async fn greet_all(self) {
        let inner = &self.0;
        let mut metrics = inner.raft.metrics();
        let (mut run, mut told) = (None, false);
        let mut pause = inner.options.heartbeat;
        while !inner.ended.is_closed() && metrics.borrow_watched().running_state.is_ok() {
            let stirred = inner.peers.stirred();
            let due = inner.peers.to_greet();
            if due.is_empty() {
                let changed = async { metrics.changed().await.is_ok() };
                let stirred = async {
                    inner.peers.stir_after(stirred).await;
                    true
                };
                if !future::or(changed, stirred).await {
                    return;
                }
                continue;
            }
            if run.is_none() {
                let word = inner.env.random();
                inner.peers.set_word(word);
                match inner.facts.begin_run(word).await {
                    Ok(begun) => run = Some(begun),
                    Err(error) => return self.end(error.to_string()).await,
                }
            }
            let (number, words) = run.clone().expect("it was begun");
            let greetings = due.into_iter().map(|(id, candidates)| {
                let (number, words) = (number, words.clone());
                self.greet(id, candidates, number, words)
            });
            let met: Vec<Met> = side_by_side(greetings).filter_map(|met| met).collect().await;
            if let Some(voters) = self.first_voters(&met) {
                let above = met.iter().map(|met| met.number).max().unwrap_or(0);
                if let Err(error) = self.found(voters, above).await {
                    return self.end(error.to_string()).await;
                }
            } else if !inner.peers.has_log() && pause > inner.options.election_timeout && !told {
                told = self.tell_of_quorum(&met);
            }
            let late = inner.env.sleep_until(inner.env.now().after(pause));
            pause = (pause * 2).min(inner.options.election_timeout * PAUSE_MAX);
            future::or(late, inner.peers.stir_after(stirred)).await;
        }
    }

    /// Greets one peer at each of its addresses in turn, until its directory welcomes this run; `None`
    /// if the peer reports nothing about itself.
    async fn greet(
        &self,
        id: BrokerId,
        candidates: Vec<String>,
        run: u64,
        words: Vec<u64>,
    ) -> Option<Met> {
        let peers = &self.0.peers;
        let body = AskBodyV1::Greeting { run, words, endpoint: peers.own_endpoint() };
        // For whichever directory listens there: this node's log may name a former one.
        let ask = AskV1 { to_directory: None, ..peers.ask(id, body) };
        let mut stranger = None;
        for address in &candidates {
            let Some((directory, met)) = self.greet_at(address, &ask, run).await else { continue };
            let welcome =
                Welcome { directory, address: address.clone(), candidates: candidates.clone() };
            if peers.expected(id).is_none_or(|expected| expected == directory) {
                peers.welcomed_by(id, welcome);
                return met;
            }
            stranger.get_or_insert(welcome);
        }
        peers.welcomed_by(id, stranger?);
        None
    }

    /// The directory that welcomes this run at one address, if any does, and its report.
    async fn greet_at(
        &self,
        address: &str,
        ask: &AskV1,
        run: u64,
    ) -> Option<(Directory, Option<Met>)> {
        let (inner, id) = (&self.0, BrokerId(ask.to));
        let timeout = inner.options.election_timeout;
        let reply = call(&inner.env, &inner.outbox, address, ask, timeout).await?;
        let directory = Directory(reply.directory);
        match inner.peers.check(id, &reply).await {
            Ok(Ok(())) => {}
            Ok(Err(refusal @ Refusal::OldCopy)) => {
                self.end(refusal.to_string()).await;
                return None;
            }
            // It may be a replacement. It may also be an empty directory that would welcome any
            // copy, so this run does not count as known.
            Ok(Err(Refusal::OtherDirectory(_)))
                if matches!(reply.body, ReplyBodyV1::Welcome { .. }) =>
            {
                return Some((directory, None));
            }
            Ok(Err(_)) => return None,
            Err(error) => {
                self.end(error.to_string()).await;
                return None;
            }
        }
        let ReplyBodyV1::Welcome { has_log, number, named } = reply.body else { return None };
        if let Err(error) = inner.peers.note_run(run).await {
            self.end(error.to_string()).await;
            return None;
        }
        let named = named.into_iter().collect();
        Some((directory, Some(Met { id, directory, has_log, number, named })))
    }

    /// The voters with which this node should begin a quorum now, if it should.
    fn first_voters(&self, met: &[Met]) -> Option<BTreeMap<BrokerId, Voter>> {
        let inner = &self.0;
        let (me, named) = (inner.options.me, &inner.options.voters);
        let is_first = match active() {
            Some(Mutant::FoundUnasked) => met.iter().all(|met| met.id > me),
            _ => inner.peers.is_first(),
        };
        if inner.peers.has_log() || !is_first {
            return None;
        }
        let ids: BTreeSet<i32> = named.iter().map(|(id, _)| id.0).collect();
        let directory = |id: BrokerId| match id == me {
            true => Some(inner.facts.directory()),
            false => {
                let met = met.iter().find(|met| met.id == id)?;
                (!met.has_log && met.named == ids).then_some(met.directory)
            }
        };
        let voters: BTreeMap<BrokerId, Voter> = named
            .iter()
            .map(|(id, endpoint)| {
                (*id, Voter { directory: directory(*id), endpoint: endpoint.clone() })
            })
            .collect();
        let there = voters.values().filter(|voter| voter.directory.is_some()).count();
        let enough = match active() {
            Some(Mutant::FoundUnasked) => voters.len() / 2 + 1,
            _ => voters.len(),
        };
        (there >= enough).then_some(voters)
    }

    /// Begins a new quorum of these voters with a number above `above`, and stands for election in
    /// it.
    pub(super) async fn found(
        &self,
        voters: BTreeMap<BrokerId, Voter>,
        above: u32,
    ) -> Result<(), OpenError> {
        let inner = &self.0;
        // Nothing of another quorum is on its way into the log, nor will it be.
        let Some(_founding) = inner.peers.found() else { return Ok(()) };
        let number = number_above(above.max(inner.peers.number()), inner.env.random());
        let term = first_term(number);
        let ids = voters.keys().copied().collect();
        let membership = Membership::new(vec![ids], voters)
            .map_err(|error| OpenError::Raft(error.to_string()))?;
        inner.log.reserve(0).await?;
        let first = Entry { log_id: log_id(term, 0), payload: Payload::Membership(membership) };
        let ask = AppendEntriesRequest {
            vote: Vote::new_committed(term, FOUNDER),
            prev_log_id: None,
            entries: vec![first],
            leader_commit: None,
        };
        let begin = async {
            // Only a higher vote refuses it, and the election then settles who leads.
            let _ = inner.raft.append_entries(ask).await.map_err(|error| error.to_string())?;
            inner.raft.trigger().elect(false).await.map_err(|error| error.to_string())
        };
        inner.world.within(begin).await.map_err(OpenError::Raft)?;
        tracing::info!(number, "began a new quorum");
        Ok(())
    }

    /// If a quorum exists, logs why this node waits. Returns whether one exists.
    fn tell_of_quorum(&self, met: &[Met]) -> bool {
        let Some(one) = met.iter().find(|met| met.has_log) else { return false };
        tracing::warn!(
            "node {} belongs to a quorum in which this node has no vote, whatever \
             controller.quorum.voters names: let it in with `ringbolt quorum add {}`, and with \
             `--remove ID` if it replaces a voter",
            one.id,
            self.0.peers.own_endpoint(),
        );
        true
    }

    /// Ends the quorum on this node: it must not take part any more.
    async fn end(&self, why: String) {
        let inner = &self.0;
        tracing::error!(why, "this controller takes no part in the quorum any more");
        inner.why.borrow_mut().get_or_insert(why);
        inner.ended.close();
        let _ = inner.world.within(inner.raft.shutdown()).await;
    }
}

/// Does several things at once, and yields each result when it is ready.
pub(super) fn side_by_side<T>(
    tasks: impl Iterator<Item = impl Future<Output = T>>,
) -> impl Stream<Item = T> + Unpin {
    let mut tasks: Vec<Pin<Box<_>>> = tasks.map(Box::pin).collect();
    stream::poll_fn(move |context| {
        for at in 0..tasks.len() {
            if let Poll::Ready(value) = tasks[at].as_mut().poll(context) {
                tasks.remove(at);
                return Poll::Ready(Some(value));
            }
        }
        if tasks.is_empty() { Poll::Ready(None) } else { Poll::Pending }
    })
}
