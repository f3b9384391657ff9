//! Takes a partition to another shard of its broker, in the same role and leader epoch. Its log has the
//! [steps](engine::log::Log::detach) that concern the device.

use std::rc::Rc;

use engine::env::Env;
use engine::ids::{BrokerId, LeaderEpoch, Offset};
use engine::log::{DetachedLog, Log, Shared};

use super::newcomers::DetachedNewcomers;
use super::verifications::Verifications;
use super::{Inner, Notices, Partition};
use crate::role::{PartitionEpoch, Replica};

/// Where a partition is on its way between two shards.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Transit {
    #[default]
    Staying,
    /// A follower takes no batches.
    Leaving,
    /// Nor does it until its stream has its position. An earlier stay may have left responses there.
    Arrived,
}

/// A partition between two shards.
pub struct DetachedPartition {
    me: BrokerId,
    log: DetachedLog,
    replica: Replica,
    has_been_in_sync: bool,
    earlier_minimum: (usize, PartitionEpoch),
    wanted_tier_start: (LeaderEpoch, Offset),
    uncommitted_bytes: u64,
    newcomers: DetachedNewcomers,
    verifications: Verifications,
}

impl<E: Env> Partition<E> {
    /// Whether all its acks=all batches are committed. A ticket's watches stay behind.
    pub fn has_kept_promises(&self) -> bool {
        !self.is_leader() || self.high_watermark() >= self.0.promised.get().min(self.log().end())
    }

    /// Stops following until it is detached, or [stays](Partition::stay).
    pub fn begin_leaving(&self) {
        self.0.transit.set(Transit::Leaving);
    }

    /// Whether it has begun to leave.
    pub fn is_leaving(&self) -> bool {
        self.0.transit.get() == Transit::Leaving
    }

    /// Goes on where it is.
    pub fn stay(&self) {
        let partition = &self.0;
        partition.transit.set(Transit::Arrived);
        partition.misplaced.set(self.followed().is_some());
        partition.notices.note(self.log().identity());
    }

    /// Whether it can be detached now. That takes the only handle: any other belongs to work that is under way.
    pub fn is_detachable(&self) -> bool {
        Rc::strong_count(&self.0) == 1 && self.has_kept_promises() && self.log().is_detachable()
    }

    /// Ends a [detachable](Partition::is_detachable) partition on this shard. Its readers wake, and its stream gets a notice.
    pub fn detach(self) -> DetachedPartition {
        assert!(self.is_detachable(), "the caller has checked it in this turn");
        let partition = Rc::into_inner(self.0).expect("it has one handle");
        partition.close_watches();
        partition.deletions.close();
        partition.notices.note(partition.log.identity());
        // The pattern names each field, so that a new one cannot stay behind unnoticed.
        let Inner {
            me,
            log,
            replica,
            has_been_in_sync,
            earlier_minimum,
            tiered,
            uncommitted,
            newcomers,
            verifications,
            env: _,
            high_watermark: _,
            stable: _,
            ended: _,
            latest: _,
            misplaced: _,
            is_paused: _,
            transit: _,
            promised: _,
            awaits_durable: _,
            is_timed: _,
            deletions: _,
            wanted_start: _,
            is_moving_start: _,
            turn: _,
            notices: _,
        } = partition;
        DetachedPartition {
            me,
            log: log.detach(),
            replica: replica.into_inner(),
            has_been_in_sync: has_been_in_sync.get(),
            earlier_minimum: earlier_minimum.get(),
            wanted_tier_start: tiered.wanted_start.get(),
            uncommitted_bytes: uncommitted.bytes(),
            newcomers: newcomers.into_inner().detach(),
            verifications: verifications.into_inner(),
        }
    }

    /// Goes on with a partition on this shard. The caller [sets its tier](Partition::set_tier) in the same turn.
    pub fn attach(
        env: &E,
        shared: &Shared<E>,
        notices: &Notices,
        detached: DetachedPartition,
    ) -> Partition<E> {
        let log = Log::attach(env, shared, detached.log);
        let attached = Partition::assemble(env, log, detached.me, detached.replica, notices);
        let partition = &attached.0;
        partition.has_been_in_sync.set(detached.has_been_in_sync);
        partition.earlier_minimum.set(detached.earlier_minimum);
        partition.tiered.wanted_start.set(detached.wanted_tier_start);
        partition.newcomers.borrow_mut().attach(detached.newcomers);
        partition.verifications.replace(detached.verifications);
        partition.tell();
        partition.uncommitted.on_append(detached.uncommitted_bytes as usize);
        // A follower may have a refusal to report.
        partition.set_timed();
        attached.stay();
        attached
    }
}
