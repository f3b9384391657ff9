//! Where a broker wants its partitions.

use std::collections::BTreeMap;

use engine::ids::TopicPartition;

use crate::broker::placement::Placement;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Layout {
    /// The number of active shards.
    pub width: usize,
    /// Each topic is spread over the first so many, as the fixed placement would spread it. The others have only exceptions.
    pub spread: usize,
    /// The exceptions, each with its shard.
    pub apart: BTreeMap<TopicPartition, usize>,
}

impl Default for Layout {
    fn default() -> Layout {
        Layout::even(1)
    }
}

impl Layout {
    pub(super) fn even(width: usize) -> Layout {
        Layout { width, spread: width, apart: BTreeMap::new() }
    }

    /// Gives the shard of each partition.
    pub(super) fn owners(&self) -> impl Fn(TopicPartition) -> usize {
        let placement = Placement::shared(self.spread);
        move |id| self.apart.get(&id).copied().unwrap_or_else(|| placement.owner(id))
    }
}
