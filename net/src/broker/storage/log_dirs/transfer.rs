//! Takes a shard's knowledge of where a partition is stored to another shard.

use std::sync::atomic::Ordering;

use engine::env::Env;
use engine::ids::{BrokerId, TopicPartition};
use engine::log::recovery::Extent;

use super::Stores;

/// One partition's entries in the tables of [`Stores`].
pub(crate) struct Stored {
    place: Option<usize>,
    preferred: Option<usize>,
    extent: Option<Extent>,
    has_returned: bool,
    /// It was missing, and has been rebuilt.
    was_missed: bool,
    /// The broker has not opened all its partitions since its start.
    is_awaited: bool,
}

impl<E: Env> Stores<E> {
    /// Whether the copy of `me` is in a directory that works, or has none yet.
    pub(crate) fn is_sound(&self, id: TopicPartition, me: BrokerId) -> bool {
        !self.is_missed(id, me) && self.place(id).is_none_or(|at| !self.has_failed(at))
    }

    /// Forgets a partition. It still counts for its directory.
    pub(crate) fn detach(&self, id: TopicPartition) -> Stored {
        Stored {
            extent: self.place(id).and_then(|at| self.extents[at].take(id)),
            place: self.places.borrow_mut().remove(&id),
            preferred: self.preferred.borrow_mut().remove(&id),
            has_returned: self.returned.borrow_mut().remove(&id),
            was_missed: self.missed.borrow_mut().remove(&id).is_some(),
            is_awaited: !self.has_looked(),
        }
    }

    /// Learns of a partition, which may be open.
    pub(crate) fn attach(&self, id: TopicPartition, stored: Stored, is_open: bool) {
        self.places.borrow_mut().extend(stored.place.map(|at| (id, at)));
        self.preferred.borrow_mut().extend(stored.preferred.map(|at| (id, at)));
        self.returned.borrow_mut().extend(stored.has_returned.then_some(id));
        self.missed.borrow_mut().extend(stored.was_missed.then_some((id, false)));
        if let Some((at, extent)) = self.place(id).zip(stored.extent) {
            self.extents[at].put(id, extent);
        }
        if stored.is_awaited && !is_open && self.has_looked.replace(false) {
            self.dirs.looked.fetch_sub(1, Ordering::AcqRel);
        }
    }

    /// The partition's directory has failed while it was between two shards.
    pub(crate) fn has_lost(&self, id: TopicPartition) -> bool {
        let is_lost =
            self.place(id).is_some_and(|at| !self.dirs.is_vital(at) && self.has_failed(at));
        if is_lost {
            self.miss(id);
        }
        is_lost
    }
}
