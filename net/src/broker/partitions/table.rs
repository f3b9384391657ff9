//! The table of a shard's partitions. It is ordered for the rounds over all, and has a hash index for requests.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use engine::env::Env;
use engine::ids::TopicPartition;
use engine::wait::Watch;
use replication::Partition;

use crate::id_map::IdMap;

/// The state of a partition on its shard.
pub(super) enum ReplicaState<E: Env> {
    /// Being opened; the watch is raised to 1 when that is over. A retry has the reason of the last shortage.
    Opening(Watch, Option<Arc<str>>),
    Open(Partition<E>),
    Offline(Arc<str>),
    /// Opening failed for lack of a resource that may be available later.
    Short(Arc<str>),
}

pub(super) struct Table<E: Env> {
    places: BTreeMap<TopicPartition, ReplicaState<E>>,
    /// Those that are [`ReplicaState::Open`].
    open: IdMap<Partition<E>>,
}

impl<E: Env> Default for Table<E> {
    fn default() -> Table<E> {
        Table { places: BTreeMap::new(), open: IdMap::default() }
    }
}

impl<E: Env> Table<E> {
    #[inline]
    pub(super) fn opened(&self, id: TopicPartition) -> Option<&Partition<E>> {
        self.open.get(&id)
    }

    pub(super) fn insert(&mut self, id: TopicPartition, place: ReplicaState<E>) {
        match &place {
            ReplicaState::Open(partition) => self.open.insert(id, partition.clone()),
            _ => self.open.remove(&id),
        };
        self.places.insert(id, place);
    }

    pub(super) fn remove(&mut self, id: &TopicPartition) -> Option<ReplicaState<E>> {
        self.open.remove(id);
        self.places.remove(id)
    }
}

impl<E: Env> Deref for Table<E> {
    type Target = BTreeMap<TopicPartition, ReplicaState<E>>;

    fn deref(&self) -> &Self::Target {
        &self.places
    }
}
