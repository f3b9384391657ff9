//! Copies of partitions that were taken away from this broker.
//!
//! A reassignment takes a replica away. Its files are removed in the background, and a restart may come first.
//! If the replica is assigned back, its old copy must not be used: the other replicas may have dropped
//! tombstones that it never got. So a copy is *stale* until its files are gone. If a restart makes the broker forget that, the
//! replica is emptied later ([`replication::Partition::on_added`]).

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Bound;

use coordinator::cluster::Partition;
use engine::ids::{BrokerId, TopicPartition};

/// Copies that a shard removes at a time. The journal's syncs wait for the same threads.
const REMOVING_MAX: usize = 2;

/// The stale copies of one shard.
#[derive(Default)]
pub(crate) struct Stale {
    all: RefCell<BTreeSet<TopicPartition>>,
    /// Those that wait for a worker, and the last that was given to one. The workers go round.
    waiting: RefCell<BTreeSet<TopicPartition>>,
    last: Cell<Option<TopicPartition>>,
    workers: Cell<usize>,
}

impl Stale {
    pub(super) fn has(&self, id: TopicPartition) -> bool {
        self.all.borrow().contains(&id)
    }

    /// Notes a stale copy. Returns whether the caller must start a worker.
    pub(super) fn add(&self, id: TopicPartition) -> bool {
        self.all.borrow_mut().insert(id);
        self.waiting.borrow_mut().insert(id);
        let is_needed = self.workers.get() < REMOVING_MAX;
        self.workers.update(|count| count + usize::from(is_needed));
        is_needed
    }

    /// A worker's next copy. `None` ends that worker.
    pub(super) fn next(&self) -> Option<TopicPartition> {
        let mut waiting = self.waiting.borrow_mut();
        let after = self.last.get().map_or(Bound::Unbounded, Bound::Excluded);
        let next = waiting.range((after, Bound::Unbounded)).next().or(waiting.first()).copied();
        match next {
            Some(id) => _ = waiting.remove(&id),
            None => self.workers.update(|count| count - 1),
        }
        self.last.set(next);
        next
    }

    /// The copy is gone, or has to stay.
    pub(super) fn settle(&self, id: TopicPartition) {
        self.all.borrow_mut().remove(&id);
    }
}

/// Whether other replicas are known to have all committed records, and `me` is not. Otherwise even a stale
/// copy may be the best that is left.
pub(crate) fn is_spare(partition: &Partition, me: BrokerId) -> bool {
    let mut complete = partition.isr.iter().chain(partition.elr.iter());
    complete.clone().next().is_some() && !complete.any(|id| *id == me)
}

#[cfg(test)]
mod tests {
    use engine::ids::{PartitionIndex, TopicId};

    use super::*;

    #[test]
    fn a_copy_waits_once_and_no_other_keeps_it_waiting() {
        let id = |index| TopicPartition { topic: TopicId::ZERO, partition: PartitionIndex(index) };
        let stale = Stale::default();
        assert_eq!([0, 0, 1, 0].map(|index| stale.add(id(index))), [true, true, false, false]);
        assert_eq!(stale.next(), Some(id(0)));
        stale.add(id(0));
        assert_eq!([(); 3].map(|()| stale.next()), [Some(id(1)), Some(id(0)), None]);
        assert!(stale.add(id(2)), "a worker has ended");
    }
}
