//! This broker's role in a partition (leader, follower, or neither) and its changes. Pure;
//! [`crate::partition`] applies it to a log.
//!
//! Assignments come from the committed metadata. Newer leader epochs replace the role, newer
//! versions of the same leader epoch change its in-sync set, older ones are ignored: whatever order
//! they come in, the role is that of the newest one seen.

use engine::ids::{BrokerId, LeaderEpoch, Offset};
use engine::mutants::is_active;
use engine::time::Instant;

use crate::config::ReplicationConfig;
use crate::divergence::{self, View};
use crate::follower::{Follower, Step};
use crate::leader::Leader;
use crate::messages::{AnswerPart, Outcome};
use crate::mutant::Mutant;

/// Version of a partition's metadata; rises with every change of leader or in-sync set.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct PartitionEpoch(pub i32);

/// The brokers' roles in a partition, as the controller decided.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Assignment {
    /// The leader; `None` if no broker can lead.
    pub leader: Option<BrokerId>,
    /// The leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The version.
    pub partition_epoch: PartitionEpoch,
    /// The brokers that have, or should have, a copy.
    pub replicas: Vec<BrokerId>,
    /// The in-sync replicas.
    pub isr: Vec<BrokerId>,
}

/// This broker's role.
#[derive(Debug, Clone)]
pub enum Role {
    /// It leads.
    Leader(Leader),
    /// It follows.
    Follower(Follower),
    /// Neither: there is no leader, or this broker is not a replica (any more).
    Standby,
}

/// The effect of an assignment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub enum Change {
    /// None: the assignment is not newer than the known one.
    Ignored,
    /// A new version within the leader epoch. A follower must send its position again, with the new
    /// version. A leader's high watermark may have risen.
    Version,
    /// This broker leads from now on, in a new leader epoch.
    Leads,
    /// It follows from now on, in a new leader epoch. `cut`: the log must be cut here first (a
    /// mutant).
    Follows {
        /// Only [`Mutant::TruncateByWatermark`] says where.
        cut: Option<Offset>,
    },
    /// This broker has no role from now on.
    Stands,
}

/// This broker's replica of one partition.
#[derive(Debug, Clone)]
pub struct Replica {
    me: BrokerId,
    config: ReplicationConfig,
    assignment: Option<Assignment>,
    role: Role,
    /// The high watermark while there is no role, and until a role has its own.
    ///
    /// No decision depends on storing it: logs are truncated by epoch only, and the committed end follows
    /// from the durable ends of the in-sync replicas. After a restart it begins at the value in the log's
    /// checkpoint. A broker that returns alone, below `min.insync.replicas`, serves records up to there.
    high_watermark: Offset,
    /// See [`Replica::distrust`].
    is_distrusted: bool,
    /// See [`Leader::set_min_copies`].
    min_copies: usize,
}

impl Replica {
    /// The offset from which this replica must keep tombstones and markers, if it has compacted its log below
    /// `cleaned`.
    ///
    /// A replica that is out of sync may lack them. One that has not compacted as far may have the records that
    /// they end. It could give those to a new replica, which then gets the rest of the log from this one.
    pub fn needs_tombstones_from(&self, cleaned: Offset) -> Offset {
        let Some(known) = &self.assignment else { return Offset::ZERO };
        let by_others = match &self.role {
            Role::Leader(leader) if !leader.has_followers() => return Offset::MAX,
            Role::Leader(leader) => leader.cleaned(),
            Role::Follower(follower) => follower.cleaned(),
            Role::Standby => Offset::ZERO,
        };
        let are_in_sync = known.replicas.iter().all(|id| known.isr.contains(id));
        if are_in_sync && by_others >= cleaned { cleaned } else { Offset::ZERO }
    }

    /// The replica of a broker that has just opened its log, whose records below `high_watermark` were committed.
    pub fn new(me: BrokerId, config: ReplicationConfig, high_watermark: Offset) -> Replica {
        Replica {
            me,
            config,
            assignment: None,
            role: Role::Standby,
            high_watermark,
            is_distrusted: false,
            min_copies: 1,
        }
    }

    /// Sets the copies that acks=all needs, for this leadership and later ones.
    pub(crate) fn set_min_copies(&mut self, copies: usize) {
        self.min_copies = copies;
        if let Some(leader) = self.leader_mut() {
            leader.set_min_copies(copies);
        }
    }

    /// The log may be from an earlier assignment, and the others may have dropped tombstones that it lacks. So it
    /// is emptied once a leader with a compacted log has committed more. Until a leader answers, it may be the
    /// last copy, and stays.
    pub fn distrust(&mut self) {
        self.is_distrusted = self.leader().is_none();
    }

    /// The log has begun anew, so nothing in it is from an earlier assignment.
    pub fn on_restarted(&mut self) {
        self.is_distrusted = false;
    }

    /// The settings.
    pub fn config(&self) -> &ReplicationConfig {
        &self.config
    }

    /// The latest assignment.
    pub fn assignment(&self) -> Option<&Assignment> {
        self.assignment.as_ref()
    }

    /// The leader epoch, -1 before the first assignment.
    pub fn epoch(&self) -> LeaderEpoch {
        self.assignment.as_ref().map_or(LeaderEpoch(-1), |known| known.leader_epoch)
    }

    /// The version of the partition, -1 before the first assignment.
    pub fn partition_epoch(&self) -> PartitionEpoch {
        self.assignment.as_ref().map_or(PartitionEpoch(-1), |known| known.partition_epoch)
    }

    /// The role.
    pub fn role(&self) -> &Role {
        &self.role
    }

    /// The leadership, if this broker leads.
    pub fn leader(&self) -> Option<&Leader> {
        match &self.role {
            Role::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    /// The mutable leader state, if this broker leads.
    pub fn leader_mut(&mut self) -> Option<&mut Leader> {
        match &mut self.role {
            Role::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    /// The follower state, if this broker follows.
    pub fn follower(&self) -> Option<&Follower> {
        match &self.role {
            Role::Follower(follower) => Some(follower),
            _ => None,
        }
    }

    /// The mutable follower state, if this broker follows.
    pub fn follower_mut(&mut self) -> Option<&mut Follower> {
        match &mut self.role {
            Role::Follower(follower) => Some(follower),
            _ => None,
        }
    }

    /// Exclusive end of the records that this replica knows to be committed.
    pub fn high_watermark(&self) -> Offset {
        match &self.role {
            Role::Leader(leader) => leader.high_watermark(),
            Role::Follower(follower) => follower.high_watermark(),
            Role::Standby => self.high_watermark,
        }
    }

    /// Exclusive end of what consumers may read.
    pub fn read_bound(&self, view: &View<'_>) -> Offset {
        match is_active(Mutant::ReadToEnd) {
            true => view.end,
            false => self.high_watermark(),
        }
    }

    /// Handles the response to a fetch sent in leader epoch `epoch`. Only a follower in that epoch
    /// acts on it (KAFKA-13207).
    pub fn on_answer<B>(
        &mut self,
        epoch: LeaderEpoch,
        answer: &AnswerPart<B>,
        view: &View<'_>,
    ) -> Step {
        match (&mut self.role, &answer.outcome) {
            (Role::Follower(follower), Outcome::Records(_))
                if self.is_distrusted && epoch == follower.epoch() && !follower.is_truncating() =>
            {
                // A replica that lacks committed records is not in the ISR, and is not about to join it.
                self.is_distrusted = !answer.is_uncompacted && view.end < answer.high_watermark;
                match self.is_distrusted {
                    true => follower.empty(view),
                    false => follower.on_answer(epoch, answer, view),
                }
            }
            (Role::Follower(follower), _) => follower.on_answer(epoch, answer, view),
            (Role::Leader(_), Outcome::Diverging(end)) if is_active(Mutant::ObeyZombies) => {
                Step::Truncate(divergence::truncation(view, *end))
            }
            _ => Step::Ignore,
        }
    }

    /// Applies an assignment. `view` is the log's current state; no truncation may be in progress.
    pub fn on_assignment(
        &mut self,
        new: Assignment,
        view: &View<'_>,
        min_in_sync: usize,
        now: Instant,
    ) -> Change {
        let known = (self.epoch(), self.partition_epoch());
        let same_leadership = self.assignment.as_ref().is_some_and(|known| {
            known.leader_epoch == new.leader_epoch && known.leader == new.leader
        });
        if (new.leader_epoch, new.partition_epoch) <= known {
            return Change::Ignored;
        }
        let is_replica = new.replicas.contains(&self.me);
        if same_leadership && is_replica && !matches!(self.role, Role::Standby) {
            match &mut self.role {
                Role::Leader(leader) => {
                    leader.on_assignment(&new, now);
                }
                Role::Follower(follower) => follower.on_version(new.partition_epoch),
                Role::Standby => {}
            }
            self.assignment = Some(new);
            return Change::Version;
        }
        self.begin(new, is_replica, view, min_in_sync, now)
    }

    fn begin(
        &mut self,
        new: Assignment,
        is_replica: bool,
        view: &View<'_>,
        min_in_sync: usize,
        now: Instant,
    ) -> Change {
        let was_following = self.follower().is_some_and(|f| Some(f.leader()) == new.leader);
        self.high_watermark = self.high_watermark().clamp(view.start, view.end);
        let change = match new.leader {
            Some(leader) if leader == self.me && is_replica => {
                self.is_distrusted = false;
                let known = self.high_watermark;
                self.role = Role::Leader(Leader::new(
                    self.me,
                    &new,
                    view,
                    known,
                    min_in_sync,
                    self.config,
                    now,
                ));
                self.set_min_copies(self.min_copies);
                Change::Leads
            }
            Some(leader) if is_replica => {
                let mut follower = Follower::new(leader, &new, self.high_watermark, self.config);
                let skips = was_following && is_active(Mutant::SkipMissedEpoch);
                let cuts = is_active(Mutant::TruncateByWatermark);
                follower.trust_log(skips || cuts);
                self.role = Role::Follower(follower);
                Change::Follows { cut: cuts.then_some(self.high_watermark) }
            }
            _ => {
                self.role = Role::Standby;
                Change::Stands
            }
        };
        self.assignment = Some(new);
        change
    }
}
