//! The follower's side of a partition, pure: what to do with a response of the leader, and how much
//! of its own log is known to be committed.
//!
//! ```text
//!             answer says: diverging                 log is cut
//!  fetching ─────────────────────────► truncating ──────────────► fetching (position said anew)
//!     │ ▲
//!     └─┴── failures: backing off, longer each time, position said anew afterwards
//! ```
//! A follower truncates where its *epochs* diverge from the leader's, never at a watermark
//! (KIP-101). The leader's watermark counts only after that (KAFKA-14704). Responses from another
//! leader epoch are ignored (KAFKA-13207).
//!
//! A follower that is in sync or eligible never truncates committed records. An unclean election leaves no such
//! follower, so a leader that asks for it has lost files. Any other follower sets records aside before it truncates
//! them, if it knows them to be committed, or if an unclean election has come since they were written.

use std::time::Duration;

use engine::ids::{BrokerId, LeaderEpoch, Offset, TopicPartition};
use engine::mutants::is_active;

use crate::config::ReplicationConfig;
use crate::divergence::{View, truncation};
use crate::messages::{AnswerPart, FetchFault, FetchPart, Outcome, Position};
use crate::mutant::{CutMutant, Mutant};
use crate::role::{Assignment, PartitionEpoch};

/// The state of following one leader in one leader epoch.
#[derive(Debug, Clone)]
pub struct Follower {
    leader: BrokerId,
    epoch: LeaderEpoch,
    partition_epoch: PartitionEpoch,
    /// At most the log's end. Falls only when the log is cut below it, which a clean election
    /// never asks for.
    high_watermark: Offset,
    /// The high watermark before it fell for a truncation that is not done yet.
    once_committed: Offset,
    /// Every replica has compacted everything below, by the last response in this version.
    cleaned: Offset,
    /// While the log ends here, it is committed and needs no comparison with the leader's.
    agreed_end: Option<Offset>,
    /// The log is being truncated or restarted, so responses to earlier requests do not count.
    truncating: bool,
    /// The replica has been in sync or eligible in this leader epoch.
    is_electable: bool,
    /// It has refused a truncation since the last [`Follower::take_refusal`].
    has_refused: bool,
    /// Failures in a row.
    failures: u32,
    /// Mutants only: the position omits the last epoch, so the leader compares nothing.
    trusts_log: bool,
    config: ReplicationConfig,
}

/// The action that a response calls for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub enum Step {
    /// None: the response is from another leader epoch, or older than a truncation.
    Ignore,
    /// Append its batches, then [`Follower::on_appended`].
    Append,
    /// Nothing to append; the watermark has been taken over.
    Idle,
    /// Truncate the log to this end, then call [`Follower::on_truncated`] and send the position.
    Truncate(Offset),
    /// Truncate in the same way, but keep the removed records: they may have been acknowledged.
    SetAside(Offset),
    /// Discard the log and restart it at this offset, then continue as after a truncation. The
    /// leader has deleted the records that follow this log's end.
    Restart(Offset),
    /// Send the position at once.
    Reposition,
    /// Send the position after this pause.
    BackOff(Duration, FetchFault),
}

impl Follower {
    /// Begins to follow `leader` in the leader epoch of `assignment`.
    pub fn new(
        leader: BrokerId,
        assignment: &Assignment,
        high_watermark: Offset,
        config: ReplicationConfig,
    ) -> Follower {
        Follower {
            leader,
            epoch: assignment.leader_epoch,
            partition_epoch: assignment.partition_epoch,
            high_watermark,
            once_committed: Offset::ZERO,
            cleaned: Offset::ZERO,
            agreed_end: None,
            truncating: false,
            is_electable: false,
            has_refused: false,
            failures: 0,
            trusts_log: false,
            config,
        }
    }

    /// The leader that is followed.
    pub fn leader(&self) -> BrokerId {
        self.leader
    }

    /// The leader epoch.
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Exclusive end of the records that this replica knows to be committed.
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// The offset below which every replica is known to have compacted its log.
    pub fn cleaned(&self) -> Offset {
        self.cleaned
    }

    /// Whether the log is being truncated.
    pub fn is_truncating(&self) -> bool {
        self.truncating
    }

    /// The replica is in sync or eligible (KIP-966) in leader epoch `epoch`.
    pub fn on_electable(&mut self, epoch: LeaderEpoch) {
        self.is_electable |= epoch == self.epoch;
    }

    /// The leader, if it has asked to truncate committed records since the last call.
    pub fn take_refusal(&mut self) -> Option<BrokerId> {
        std::mem::take(&mut self.has_refused).then_some(self.leader)
    }

    pub(crate) fn trust_log(&mut self, trusts: bool) {
        self.trusts_log = trusts;
    }

    /// The partition has a new version in the same leader epoch.
    pub fn on_version(&mut self, partition_epoch: PartitionEpoch) {
        (self.partition_epoch, self.cleaned) = (partition_epoch, Offset::ZERO);
    }

    /// This partition's entry for a fetch request, position included.
    pub fn standing(&self, id: TopicPartition, view: &View<'_>) -> FetchPart {
        let position = view.position();
        let last_epoch =
            position.last_epoch.filter(|_| !self.trusts_log && self.agreed_end != Some(view.end));
        FetchPart {
            id,
            leader_epoch: self.epoch,
            partition_epoch: self.partition_epoch,
            position: Some(Position { last_epoch, ..position }),
            durable_end: self.promise(view),
            log_start: view.start,
            cleaned: view.start,
            free_bytes: None,
        }
    }

    /// The offset that the follower may promise: its durable end.
    pub fn promise(&self, view: &View<'_>) -> Offset {
        match is_active(Mutant::PromiseEarly) {
            true => view.end,
            false => view.durable_end,
        }
    }

    /// Handles a response to a request sent in leader epoch `epoch`.
    pub fn on_answer<B>(
        &mut self,
        epoch: LeaderEpoch,
        answer: &AnswerPart<B>,
        view: &View<'_>,
    ) -> Step {
        let zombie = epoch != self.epoch && !is_active(Mutant::ObeyZombies);
        if zombie || self.truncating {
            return Step::Ignore;
        }
        if let Outcome::Records(_) = answer.outcome {
            self.cleaned = answer.cleaned;
        }
        match &answer.outcome {
            Outcome::Records(Some(_)) => Step::Append,
            Outcome::Records(None) => {
                self.on_appended(answer.high_watermark, view.end);
                Step::Idle
            }
            Outcome::Diverging(leader) => {
                if is_active(Mutant::WatermarkBeforeTruncation) {
                    self.on_appended(answer.high_watermark, view.end);
                }
                let to = truncation(view, *leader);
                if self.is_electable && to < self.high_watermark {
                    return self.refuse_truncation(answer.id, to);
                }
                tracing::info!(epoch = %self.epoch, end = %view.end, %to, ?leader, "log is cut");
                let keeps = self.may_be_acknowledged(to, view);
                self.cut(to);
                if keeps { Step::SetAside(to) } else { Step::Truncate(to) }
            }
            Outcome::Failed(fault) => self.on_fault(*fault, view),
        }
    }

    /// Gives up the whole log and its producers, to copy it anew.
    pub(crate) fn empty(&mut self, view: &View<'_>) -> Step {
        tracing::info!(epoch = %self.epoch, end = %view.end, "an added replica is copied anew");
        (self.truncating, self.high_watermark) = (true, view.start);
        Step::Restart(view.start)
    }

    /// Whether the record at `offset`, which the leader lacks, may have been committed. Only an unclean election allows that.
    fn may_be_acknowledged(&self, offset: Offset, view: &View<'_>) -> bool {
        let written_in = view.epochs.epoch_at(offset);
        let has_leapt = written_in.is_some_and(|epoch| self.epoch.has_leapt_since(epoch));
        let is_committed = offset < self.high_watermark.max(self.once_committed);
        is_committed || has_leapt && !is_active(CutMutant::KeepsOnlyKnownCommits)
    }

    fn refuse_truncation(&mut self, id: TopicPartition, to: Offset) -> Step {
        tracing::error!(%id, leader = %self.leader, from = %to, to = %self.high_watermark,
            "the leader lacks committed records: this replica keeps them, and asks for another leader");
        self.has_refused = true;
        Step::BackOff(self.config.back_off_max, FetchFault::Storage)
    }

    fn cut(&mut self, to: Offset) {
        self.truncating = true;
        if is_active(Mutant::WatermarkBeforeTruncation) {
            return;
        }
        if to < self.high_watermark {
            tracing::warn!(epoch = %self.epoch, high_watermark = %self.high_watermark, %to,
                "the log is cut below what was committed: the leader was not in sync");
            self.once_committed = self.once_committed.max(self.high_watermark);
            self.high_watermark = to;
        }
    }

    fn on_fault(&mut self, fault: FetchFault, view: &View<'_>) -> Step {
        let to = match fault {
            FetchFault::Unpositioned => return Step::Reposition,
            FetchFault::OutOfRange { start, .. } if view.end < start => Some(start),
            // The leader cannot compare records before its log start.
            FetchFault::OutOfRange { start, .. }
                if view.end == start && view.epochs.latest().is_some() =>
            {
                // A new beginning would forget the producers, and take their retries for new batches.
                if self.high_watermark >= start && self.agreed_end.replace(start) != Some(start) {
                    return Step::Reposition;
                }
                Some(start)
            }
            // Only happens to an empty log: any other is truncated by epoch.
            FetchFault::OutOfRange { end, .. } if view.end > end => Some(end),
            _ => None,
        };
        match to {
            Some(to) => {
                tracing::warn!(epoch = %self.epoch, end = %view.end, %to, "log begins anew");
                self.cut(to);
                Step::Restart(to)
            }
            None => {
                self.failures += 1;
                Step::BackOff(self.config.back_off(self.failures), fault)
            }
        }
    }

    /// The log now ends at `end`, and the leader's high watermark was this when it answered.
    pub fn on_appended(&mut self, leader_high_watermark: Offset, end: Offset) {
        self.failures = 0;
        self.trusts_log &= !is_active(Mutant::TruncateByWatermark);
        self.high_watermark = self.high_watermark.max(leader_high_watermark.min(end));
    }

    /// The response's batches could not be appended (wrong offset, a bad batch, no space).
    pub fn on_not_appended(&mut self) -> Duration {
        self.failures += 1;
        self.config.back_off(self.failures)
    }

    /// The log was truncated or restarted and is now `start..end`. Records before its start were
    /// committed, or the leader would not have deleted them.
    pub fn on_truncated(&mut self, start: Offset, end: Offset) {
        self.truncating = false;
        self.once_committed = self.once_committed.min(end);
        self.high_watermark = self.high_watermark.clamp(start, end);
    }
}
