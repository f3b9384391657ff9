//! Where a broker wants its partitions.

use std::collections::BTreeMap;

use engine::ids::TopicPartition;

use crate::broker::placement::Placement;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Layout {
    /// The number of active shards. Each topic is spread over them as the fixed placement would spread it.
    pub width: usize,
    /// The exceptions, each with its shard.
    pub apart: BTreeMap<TopicPartition, usize>,
}

impl Default for Layout {
    fn default() -> Layout {
        Layout { width: 1, apart: BTreeMap::new() }
    }
}

impl Layout {
    /// Gives the shard of each partition.
    pub fn owners(&self) -> impl Fn(TopicPartition) -> usize {
        let placement = Placement::shared(self.width);
        move |id| self.apart.get(&id).copied().unwrap_or_else(|| placement.owner(id))
    }
}
