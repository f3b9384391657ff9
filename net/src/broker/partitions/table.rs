//! The table of a shard's partitions. It is ordered for the rounds over all, and has a hash index for requests.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasherDefault, Hasher};
use std::ops::Deref;
use std::sync::Arc;

use engine::env::Env;
use engine::ids::TopicPartition;
use engine::wait::Watch;
use replication::Partition;

/// A map by partition. Only for partitions that exist: a client cannot choose their ids, and so no collisions.
pub(crate) type IdMap<V> = HashMap<TopicPartition, V, BuildHasherDefault<IdHasher>>;

/// A folded multiplication for each word. It has no seed, so a simulation repeats.
#[derive(Default)]
pub(crate) struct IdHasher(u64);

impl Hasher for IdHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            let product = u128::from(self.0 ^ u64::from_le_bytes(word)) * 0x9e37_79b9_7f4a_7c15;
            self.0 = product as u64 ^ (product >> 64) as u64;
        }
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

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
