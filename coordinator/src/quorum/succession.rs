//! Changes of the leader that wait for no election timeout: its disk is stalled, or its process has ended.

use engine::env::Env;
use engine::ids::BrokerId;
use engine::mutants::is_active;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::TransferLeaderRequest;

use super::{Memory, Mutant, Progress, Quorum};

/// An election timeout has so many slots. The voters take turns at them, so that they do not split the votes.
const SLOTS: u32 = 10;

impl<E: Env, S: Memory> Quorum<E, S> {
    /// Tells whether this node's disk has lately been slow to write, and whether it has stopped.
    pub fn on_disk(&self, is_lagging: bool, is_stalled: bool) {
        self.0.receiving.is_lagging.set(is_lagging || is_stalled);
        self.0.receiving.is_stalled.set(is_stalled);
    }

    /// Whether this node has given up the lead of the present term.
    pub(super) fn has_resigned(&self) -> bool {
        self.0.resigned.value() == self.0.raft.metrics().borrow_watched().current_term + 1
    }

    /// Hands the lead over if this node cannot write, and a majority can. A stall that they share changes nothing.
    pub(super) async fn resign_if_stalled(&self) {
        let inner = &self.0;
        if !inner.receiving.is_stalled.get()
            || self.has_resigned()
            || is_active(Mutant::StalledControllerLeads)
        {
            return;
        }
        let voters = self.status().voters;
        let can_write = |voter: &&Progress| {
            let is_heard = voter.heard.is_some_and(|ago| ago < inner.options.election_timeout);
            voter.id != self.me() && is_heard && !inner.peers.is_lagging(voter.id)
        };
        let able = voters.iter().filter(can_write);
        let has_majority = 2 * able.clone().count() > voters.len();
        let Some(to) = able.max_by_key(|it| it.end).filter(|_| has_majority).map(|it| it.id) else {
            return;
        };
        tracing::warn!(%to, "this controller's disk is stalled: it gives up the lead");
        let term = inner.raft.metrics().borrow_watched().current_term;
        inner.resigned.raise(term + 1);
        // If that voter lacks an entry, the silence of this node causes an election.
        let _ = inner.world.within(async { inner.raft.trigger().transfer_leader(to).await }).await;
    }

    /// Ends the lease of a leader whose process has ended, and stands for election. The pre-vote passes only where a
    /// majority has seen that end, so one node's mistake deposes nobody.
    pub async fn replace(&self, leader: BrokerId) {
        let inner = &self.0;
        let others = Vec::from_iter(inner.peers.newest().voter_ids().filter(|id| *id != leader));
        let Some(own_slot) = others.iter().position(|id| *id == self.me()) else { return };
        let vote = inner.raft.metrics().borrow_watched().vote;
        let is_unchanged = || inner.raft.metrics().borrow_watched().vote == vote;
        if self.leader() != Some(leader) || !self.votes_in(&inner.peers.newest()) {
            return;
        }
        tracing::info!(%leader, "the process of the active controller has ended");
        let release = TransferLeaderRequest::new(vote, leader, None);
        let _ = inner.world.within(inner.raft.handle_transfer_leader(release)).await;
        let slot = inner.options.election_timeout / SLOTS;
        // The others need a moment to see it, too.
        inner.env.sleep_until(inner.env.now().after(slot / 4)).await;
        for number in 0..2 * SLOTS as usize {
            if !is_unchanged() || inner.ended.is_closed() {
                return;
            }
            if number % others.len() == own_slot && !inner.receiving.is_stalled.get() {
                let _ = inner.world.within(async { inner.raft.trigger().elect(true).await }).await;
            }
            inner.env.sleep_until(inner.env.now().after(slot)).await;
        }
    }
}
