//! The partitions that wait to be opened, in turns by topic.

use std::collections::BTreeSet;
use std::ops::Bound;

use engine::ids::{TopicId, TopicPartition};
use engine::wait::Watch;

use crate::broker::storage::log_dirs::range_of;

/// Partitions that the image assigns to a shard and that are not open yet, unless a request opened them.
#[derive(Default)]
pub(crate) struct Unopened {
    pub all: BTreeSet<TopicPartition>,
    /// Those that the present pass has not tried.
    untried: BTreeSet<TopicPartition>,
    /// The topic that was served last.
    last: Option<TopicId>,
    /// Rises when one comes without a new image.
    pub returned: Watch,
    /// Rises when one comes from another shard.
    pub arrived: Watch,
}

impl Unopened {
    pub(crate) fn insert(&mut self, id: TopicPartition) {
        self.all.insert(id);
        self.untried.insert(id);
    }

    pub(crate) fn remove(&mut self, id: TopicPartition) {
        self.all.remove(&id);
        self.untried.remove(&id);
    }

    /// Notes one that is closed again, for the next pass.
    pub(crate) fn retry(&mut self, id: TopicPartition) {
        self.all.insert(id);
        self.returned.raise(self.returned.value() + 1);
    }

    pub(crate) fn on_arrival(&mut self, id: TopicPartition) {
        self.insert(id);
        self.arrived.raise(self.arrived.value() + 1);
    }

    /// Lines all of them up, and returns their number.
    pub(crate) fn begin_pass(&mut self) -> usize {
        self.untried.clone_from(&self.all);
        self.all.len()
    }

    /// The first untried partition of the next topic.
    pub(crate) fn next(&mut self) -> Option<TopicPartition> {
        let behind =
            |last| self.untried.range((Bound::Excluded(range_of(last).1), Bound::Unbounded)).next();
        let id = *self.last.and_then(behind).or(self.untried.first())?;
        self.last = Some(id.topic);
        self.untried.take(&id)
    }
}
