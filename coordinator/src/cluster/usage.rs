//! How much of the cluster's limits is used. The sums follow from the [`Part`]s, and change with them.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::ids::{BrokerId, TopicId};

use super::map::SharedMap;
use super::{Overrides, Partition, settings_bytes};

/// The sender of a change who is no operator: a hash of its principal, or of its host if it has not logged in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Owner(pub i64);

/// A piece of metadata that has a size.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// A topic with its partitions.
    Topic(TopicId),
    /// The settings of a topic.
    TopicSettings(TopicId),
    /// The settings of a group or of a broker.
    GroupSettings(Arc<str>),
}

/// A quantity that the cluster keeps count of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Measure {
    /// Topics.
    Topics,
    /// Partitions.
    Partitions,
    /// Bytes of the records about the partitions of one broker.
    Load(BrokerId),
    /// Bytes of all settings.
    SettingsBytes,
    /// Bytes of the settings of groups and brokers.
    GroupBytes,
    /// Groups and brokers that have settings.
    Groups,
}

/// The size of some metadata.
pub(crate) type Amounts = BTreeMap<Measure, usize>;

/// Most bytes of the record about one partition, even if it is the only one of its topic.
pub(crate) fn load_of(replicas: usize) -> usize {
    128 + 12 * replicas
}

/// The size of a topic with these partitions.
pub(crate) fn of_topic<'p>(partitions: impl IntoIterator<Item = &'p Partition>) -> Amounts {
    let mut all = Amounts::from([(Measure::Topics, 1)]);
    for Partition { replicas, .. } in partitions {
        *all.entry(Measure::Partitions).or_default() += 1;
        for broker in replicas.iter() {
            *all.entry(Measure::Load(*broker)).or_default() += load_of(replicas.len());
        }
    }
    all
}

/// The size of a group's settings; with an empty `group`, of a topic's.
pub(crate) fn of_settings(group: &str, overrides: &Overrides) -> Amounts {
    use Measure::{GroupBytes, Groups, SettingsBytes};
    match settings_bytes(group, overrides) {
        0 => Amounts::new(),
        bytes if group.is_empty() => [(SettingsBytes, bytes)].into(),
        bytes => [(SettingsBytes, bytes), (GroupBytes, bytes), (Groups, 1)].into(),
    }
}

/// The sums. Copies are cheap.
#[derive(Clone, Default, Debug)]
pub struct Usage {
    /// No sum is 0.
    sums: SharedMap<Measure, usize>,
}

impl PartialEq for Usage {
    fn eq(&self, other: &Usage) -> bool {
        self.sums.iter().eq(other.sums.iter())
    }
}

impl Usage {
    /// The use of the whole cluster.
    pub fn of(&self, measure: Measure) -> usize {
        self.sums.get(&measure).copied().unwrap_or(0)
    }

    /// How many replicas a broker has at most. A partition with many replicas counts a little more than once.
    pub fn replicas_of(&self, broker: BrokerId) -> usize {
        self.of(Measure::Load(broker)) / load_of(1)
    }

    /// A part has changed its size.
    pub(super) fn resize(&mut self, before: &Amounts, after: &Amounts) {
        self.add(after, 1);
        self.add(before, -1);
    }

    fn add(&mut self, amounts: &Amounts, sign: isize) {
        for (&measure, amount) in amounts {
            match self.of(measure).strict_add_signed(sign * amount.cast_signed()) {
                0 => self.sums.remove(&measure),
                sum => self.sums.insert(measure, sum),
            };
        }
    }
}
