//! How much of the cluster's limits is used: in all, and by each client.
//!
//! The log stores the owner of each [`Part`]. The sums follow from the parts, and change with them.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::ids::{BrokerId, TopicId};

use super::map::SharedMap;
use super::{Overrides, Partition, settings_bytes};

/// A client as limits see it: a hash of its principal, or of its host if it has not logged in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Owner(pub i64);

/// Metadata that counts for the last client that made it grow.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// A topic with its partitions.
    Topic(TopicId),
    /// The settings of a topic.
    TopicSettings(TopicId),
    /// The settings of a group or of a broker.
    GroupSettings(Arc<str>),
}

/// A quantity that has a limit.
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

/// The owners of parts, and the sums. Copies are cheap.
#[derive(Clone, Default, Debug)]
pub struct Usage {
    owners: SharedMap<Part, Owner>,
    /// `None` has the sums of the whole cluster. No sum is 0.
    sums: SharedMap<(Option<Owner>, Measure), usize>,
}

impl PartialEq for Usage {
    fn eq(&self, other: &Usage) -> bool {
        self.owners().eq(other.owners()) && self.sums.iter().eq(other.sums.iter())
    }
}

impl Usage {
    /// The use of one client; with `None`, of the whole cluster.
    pub fn of(&self, owner: Option<Owner>, measure: Measure) -> usize {
        self.sums.get(&(owner, measure)).copied().unwrap_or(0)
    }

    /// The owner of a part. Those that an operator or an older release has made have none.
    pub fn owner(&self, part: &Part) -> Option<Owner> {
        self.owners.get(part).copied()
    }

    /// The parts that have an owner, in order.
    pub fn owners(&self) -> impl Iterator<Item = (&Part, &Owner)> {
        self.owners.iter()
    }

    /// A part has changed its size. An empty one loses its owner.
    pub(super) fn resize(&mut self, part: &Part, before: &Amounts, after: &Amounts) {
        for owner in self.owner(part).map(Some).into_iter().chain([None]) {
            self.add(owner, after, 1);
            self.add(owner, before, -1);
        }
        if after.is_empty() {
            self.owners.remove(part);
        }
    }

    /// A part of this size passes to a client.
    pub(super) fn pass(&mut self, part: &Part, size: &Amounts, to: Owner) {
        assert!(!size.is_empty(), "there is no {part:?}");
        if let Some(from) = self.owners.insert(part.clone(), to) {
            self.add(Some(from), size, -1);
        }
        self.add(Some(to), size, 1);
    }

    fn add(&mut self, owner: Option<Owner>, amounts: &Amounts, sign: isize) {
        for (&measure, amount) in amounts {
            match self.of(owner, measure).strict_add_signed(sign * amount.cast_signed()) {
                0 => self.sums.remove(&(owner, measure)),
                sum => self.sums.insert((owner, measure), sum),
            };
        }
    }
}
