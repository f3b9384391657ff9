//! Membership of the quorum: introductions, changes of the voters, handing over the lead.

use std::collections::BTreeSet;
use std::time::Duration;

use engine::env::Env;
use engine::ids::BrokerId;
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};

use super::change::{ChangeError, Plan};
use super::layout::VoteV1;
use super::memory::Memory;
use super::network::call;
use super::types::{Types, Vote, Voter};
use super::wire::{AskBodyV1, AskV1, RefusalV1, ReplyBodyV1, VoteAskV1};
use super::{Progress, ProposeError, Quorum, Refusal};

/// How often the progress of a new voter is looked at.
const LOOK: Duration = Duration::from_millis(10);
/// How long a new voter may take to catch up before it is given up.
const CATCH_UP: Duration = Duration::from_secs(60);
/// A new voter has caught up when it lacks no more entries than this.
const LAG_MAX: u64 = 16;
/// A node counts as down after so many election timeouts of silence. It may spend one of them
/// waiting for the answer to its greeting.
const SILENT_TIMEOUTS: u32 = 4;
/// Attempts to reach a new voter. The first may use a connection to the node that it replaces.
const PROBES_MAX: usize = 3;

type Answer<T> = Result<T, RaftError<Types, ClientWriteError<Types>>>;

impl<E: Env, S: Memory> Quorum<E, S> {
    /// Changes the voters in one step: the nodes in `add` first receive the log, then join as those
    /// in `remove` leave. Both sets must agree during the change (joint consensus).
    ///
    /// A node in both lists has lost its directory and returns with a new one. It is removed first,
    /// because its acknowledged entries are gone. Until it has caught up there is one voter less.
    ///
    /// Nothing changes unless the new nodes respond, and a majority at each step. A change that fails
    /// later can be repeated, on any leader.
    pub async fn change_voters(
        &self,
        add: &[(BrokerId, Voter)],
        remove: &[BrokerId],
    ) -> Result<(), ChangeError> {
        let _changing = self.0.changing.lock().await;
        let term = self.leader_term()?;
        if self.is_joint() {
            self.commit_change(term, leave_joint()).await?;
        }
        let plan = Plan::new(&self.0.peers.newest(), add, remove)?;
        for (id, voter) in &plan.learners {
            self.probe(term, *id, voter).await?;
        }
        self.check_majority(&plan.interim_voters, &plan).await?;
        self.check_majority(&plan.voters, &plan).await?;
        if !plan.stale_learners.is_empty() {
            self.commit_change(term, ChangeMembers::RemoveNodes(plan.stale_learners)).await?;
        }
        if !plan.learners.is_empty() {
            let learners: BTreeSet<BrokerId> = plan.learners.keys().copied().collect();
            self.commit_change(term, ChangeMembers::ReplaceAllVoters(plan.interim_voters)).await?;
            self.commit_change(term, ChangeMembers::AddNodes(plan.learners)).await?;
            for id in learners.clone() {
                if let Err(why) = self.has_caught_up(id).await {
                    // Without a majority the learners stay, for the next attempt.
                    self.leader_term()?;
                    self.commit_change(term, ChangeMembers::RemoveNodes(learners)).await?;
                    return Err(why);
                }
            }
        }
        self.commit_change(term, ChangeMembers::ReplaceAllVoters(plan.voters)).await
    }

    fn leader_term(&self) -> Result<u64, ProposeError> {
        self.leading()?.ok_or_else(|| ProposeError::NotLeader { leader: self.leader() })
    }

    /// Commits one step of a change that was planned in `term`. In a later term the plan may be stale.
    async fn commit_change(
        &self,
        term: u64,
        change: ChangeMembers<BrokerId, Voter>,
    ) -> Result<(), ChangeError> {
        let _turn = self.turn().await;
        if self.0.raft.metrics().borrow_watched().current_term != term {
            return Err(ProposeError::NotLeader { leader: self.leader() }.into());
        }
        let changed = self.0.raft.change_membership(change, false);
        self.settle(self.0.world.within(changed).await)
    }

    /// Checks that a new voter listens at its endpoint, and would follow this quorum. The probe is a
    /// pre-vote, which passes all checks of identity and changes nothing.
    async fn probe(&self, term: u64, id: BrokerId, voter: &Voter) -> Result<(), ChangeError> {
        let vote = VoteV1::from(&Vote::new(term, self.me()));
        let body = AskBodyV1::PreVote(VoteAskV1 { vote, last: None, transfer: false });
        let to_directory = voter.directory.map(|directory| directory.0);
        let ask = AskV1 { to_directory, ..self.0.peers.ask(id, body) };
        let timeout = self.0.options.election_timeout * SILENT_TIMEOUTS;
        for _ in 0..PROBES_MAX {
            let reply = call(&self.0.env, &self.0.outbox, &voter.endpoint, &ask, timeout).await;
            let Some(reply) = reply else { continue };
            // These two refusals end when the node gets the log.
            if let ReplyBodyV1::Refused(refusal) = reply.body
                && !matches!(refusal, RefusalV1::Stranger(_) | RefusalV1::Unmet)
            {
                return Err(ChangeError::Unwilling(id, refusal.into()));
            }
            self.0.peers.clear_trouble(id);
            return Ok(());
        }
        let endpoint = &voter.endpoint;
        Err(ChangeError::Busy(format!(
            "the active controller cannot reach node {id} at {endpoint}"
        )))
    }

    /// Checks that most of `voters` respond. Otherwise the quorum could neither commit the change
    /// nor undo it.
    async fn check_majority(
        &self,
        voters: &BTreeSet<BrokerId>,
        plan: &Plan,
    ) -> Result<(), ChangeError> {
        let began = self.0.env.now();
        loop {
            let waited = self.0.env.now().since(began);
            let is_silent = |voter: &&Progress| {
                voters.contains(&voter.id)
                    && voter.id != self.me()
                    && !plan.learners.contains_key(&voter.id)
                    && voter.heard.is_none_or(|ago| ago > waited)
            };
            let status = self.status();
            let silent = Vec::from_iter(status.voters.iter().filter(is_silent).map(|it| it.id.0));
            if silent.len() * 2 < voters.len() {
                return Ok(());
            }
            if waited >= self.0.options.election_timeout * SILENT_TIMEOUTS {
                self.leader_term()?;
                let why =
                    format!("no majority would be left, since voters {silent:?} do not respond");
                return Err(ChangeError::Busy(why));
            }
            self.0.env.sleep_until(self.0.env.now().after(LOOK)).await;
        }
    }

    /// Adds one voter. Refused where that leaves an even number, with the reason: see
    /// [`Quorum::change_voters`] for two at once and for a replacement.
    pub async fn add_voter(&self, id: BrokerId, voter: Voter) -> Result<(), ChangeError> {
        self.change_voters(&[(id, voter)], &[]).await
    }

    /// Removes one voter, under the same rule.
    pub async fn remove_voter(&self, id: BrokerId) -> Result<(), ChangeError> {
        self.change_voters(&[], &[id]).await
    }

    /// Hands the lead to another voter; ready when this node does not lead any more.
    pub async fn transfer(&self, to: BrokerId) -> Result<(), ChangeError> {
        let term = self.leader_term()?;
        let voters = self.status().voters;
        if !voters.iter().any(|voter| voter.id == to) {
            return Err(ChangeError::NotMember(to));
        }
        if to == self.0.options.me {
            return Ok(());
        }
        // Commit the entry in flight first; the new leader must have it.
        let turn = self.turn().await;
        let transfer = async { self.0.raft.trigger().transfer_leader(to).await };
        let transfer = self.0.world.within(transfer).await;
        drop(turn);
        transfer.map_err(|fatal| ProposeError::Ended(fatal.to_string()))?;
        let patience = self.0.env.now().after(self.0.options.election_timeout * 4);
        while self.0.raft.metrics().borrow_watched().current_term == term {
            if self.0.env.now() >= patience {
                return Err(ChangeError::Slow(to));
            }
            self.0.env.sleep_until(self.0.env.now().after(LOOK)).await;
        }
        Ok(())
    }

    /// Whether this node is sure to be given the log. A learner is not told when it is removed.
    fn belongs(&self) -> bool {
        let newest = self.0.peers.newest();
        // While the voters change, the last set is the new one.
        let votes = newest.get_joint_config().last().is_some_and(|set| set.contains(&self.me()));
        votes && self.votes_in(&newest)
    }

    fn is_joint(&self) -> bool {
        self.0.peers.newest().get_joint_config().len() > 1
    }

    /// Whether this node gets new entries: it is given the log, and its device takes them.
    pub fn gets_entries(&self) -> bool {
        let receiving = &self.0.receiving;
        self.belongs()
            && !receiving.is_stalled.get()
            && (!receiving.is_full.get() || self.leader() == Some(self.me()))
    }

    /// Whether [`Quorum::introduce`] has something to write.
    pub fn has_to_introduce(&self) -> bool {
        self.is_joint() || !self.0.peers.to_introduce().is_empty()
    }

    /// Writes newly learned directories into the membership, or completes the joint consensus that a
    /// former leader began, if this node leads. Returns whether it did. The caller must hold the turn.
    pub async fn introduce(&self) -> Result<bool, ProposeError> {
        if self.leading_unintroduced()?.is_none() {
            return Ok(false);
        }
        let met = self.0.peers.to_introduce();
        let change = match self.is_joint() {
            true => leave_joint(),
            false if met.is_empty() => return Ok(false),
            false => ChangeMembers::SetNodes(met),
        };
        let introduced = self.0.raft.change_membership(change, false);
        match self.settle(self.0.world.within(introduced).await) {
            Ok(()) => Ok(true),
            Err(ChangeError::Propose(error)) => Err(error),
            Err(_) => Ok(false),
        }
    }

    /// Waits until a learner has nearly caught up with the leader, and has the entry that added it.
    async fn has_caught_up(&self, id: BrokerId) -> Result<(), ChangeError> {
        let patience = self.0.env.now().after(CATCH_UP);
        let added = self.0.log.end();
        loop {
            let matched = {
                let metrics = self.0.raft.metrics();
                let metrics = metrics.borrow_watched();
                metrics.replication.as_ref().and_then(|all| all.get(&id).copied().flatten())
            };
            let end = matched.map_or(0, |matched| matched.index + 1);
            if end >= added && end + LAG_MAX >= self.0.log.end() {
                return Ok(());
            }
            let trouble = self.0.peers.trouble().remove(&id);
            if let Some(refusal @ (Refusal::OtherQuorum | Refusal::OtherCluster(_))) = trouble {
                return Err(ChangeError::Unwilling(id, refusal));
            }
            self.leader_term()?;
            if self.0.env.now() >= patience {
                return Err(ChangeError::Slow(id));
            }
            self.0.env.sleep_until(self.0.env.now().after(LOOK)).await;
        }
    }

    fn settle<T>(&self, answer: Answer<T>) -> Result<(), ChangeError> {
        match answer {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
                Err(ChangeError::Busy(error.to_string()))
            }
            Err(RaftError::APIError(_)) => {
                Err(ProposeError::NotLeader { leader: self.leader() }.into())
            }
            Err(RaftError::Fatal(fatal)) => Err(ProposeError::Ended(fatal.to_string()).into()),
        }
    }
}

/// The empty change, with which openraft goes from a joint consensus to its new voters.
fn leave_joint() -> ChangeMembers<BrokerId, Voter> {
    ChangeMembers::AddVoterIds(BTreeSet::new())
}
