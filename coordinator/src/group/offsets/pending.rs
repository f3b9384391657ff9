//! Offsets that open transactions are about to commit. They take effect with the transaction's
//! commit marker, unless the same partition has had a later commit. Kafka:
//! `OffsetMetadataManager.pendingTransactionalOffsets`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use engine::ids::{Offset, ProducerId};

use crate::group::records::{OffsetKey, OffsetValue};
use crate::machine::LISTED_WEIGHT;

/// The memory of one offset. The group's name counts for each, because a commit looks it up for each.
pub(in crate::group) fn offset_bytes(group: &str, topic: &str, metadata_bytes: usize) -> usize {
    (2 << 10) + group.len() + 2 * topic.len() + metadata_bytes
}

/// The memory of each producer with offsets of a group: four trees, and the name of a group that may be new.
pub(in crate::group) fn producer_bytes(group: &str) -> usize {
    (2 << 10) + (1 + LISTED_WEIGHT) * group.len()
}

/// Pending offsets by group, because requests name groups, and an index by producer.
#[derive(Clone, Default)]
pub struct Pending {
    groups: BTreeMap<String, OfGroup>,
    producers: BTreeMap<ProducerId, BTreeMap<String, Places>>,
}

#[derive(Clone, Default)]
struct OfGroup {
    /// The producers whose open transactions are about to change offsets of this group. Never empty.
    producers: BTreeSet<ProducerId>,
    topics: BTreeMap<String, BTreeMap<i32, Holders>>,
}

/// By topic and partition: the record's offset in the log.
type Places = BTreeMap<(String, i32), Offset>;
/// By the record's offset in the log: its producer and its value. Never empty.
type Holders = BTreeMap<Offset, (ProducerId, OffsetValue)>;
/// Topic and partition, the record's offset in the log, and its value.
type Ended = ((String, i32), Offset, OffsetValue);

impl Pending {
    /// An open transaction of `producer` commits an offset; the record stands at `at`.
    pub(in crate::group) fn put(
        &mut self,
        producer: ProducerId,
        key: &OffsetKey,
        at: Offset,
        value: &OffsetValue,
    ) {
        let of_group = self.groups.entry(key.group.clone()).or_default();
        of_group.producers.insert(producer);
        let of_topic = of_group.topics.entry(key.topic.clone()).or_default();
        let holders = of_topic.entry(key.partition).or_default();
        let places =
            self.producers.entry(producer).or_default().entry(key.group.clone()).or_default();
        if let Some(earlier) = places.insert((key.topic.clone(), key.partition), at) {
            holders.remove(&earlier);
        }
        holders.insert(at, (producer, value.clone()));
    }

    /// The record at `at` sets or deletes this partition's offset. Earlier records no longer count,
    /// because compaction removes them.
    pub(in crate::group) fn supersede(&mut self, key: &OffsetKey, at: Offset) {
        let Some(of_group) = self.groups.get_mut(&key.group) else { return };
        let of_topic = of_group.topics.get(&key.topic);
        let Some(holders) = of_topic.and_then(|all| all.get(&key.partition)) else { return };
        let older = holders.range(..at).map(|(stands, (producer, _))| (*stands, *producer));
        for (stands, producer) in Vec::from_iter(older) {
            of_group.take(stands, &key.topic, key.partition);
            let groups = self.producers.get_mut(&producer).expect("the producer has offsets");
            let places = groups.get_mut(&key.group).expect("the producer has the group");
            places.remove(&(key.topic.clone(), key.partition));
            // Nothing counts the memory of empty entries.
            if places.is_empty() {
                groups.remove(&key.group);
                of_group.producers.remove(&producer);
            }
            if groups.is_empty() {
                self.producers.remove(&producer);
            }
        }
        if of_group.producers.is_empty() {
            self.groups.remove(&key.group);
        }
    }

    /// Ends the transaction of `producer` and returns its pending offsets, by group.
    pub(in crate::group) fn end(&mut self, producer: ProducerId) -> Vec<(String, Vec<Ended>)> {
        let mut all = Vec::new();
        for (group, places) in self.producers.remove(&producer).unwrap_or_default() {
            let of_group = self.groups.get_mut(&group).expect("it has the producer");
            let mut offsets = Vec::new();
            for ((topic, partition), at) in places {
                let value = of_group.take(at, &topic, partition);
                offsets.push(((topic, partition), at, value));
            }
            of_group.producers.remove(&producer);
            if of_group.producers.is_empty() {
                self.groups.remove(&group);
            }
            all.push((group, offsets));
        }
        all
    }

    /// Tells for a group's topic and partition whether an open transaction is about to change its offset.
    pub fn lookup<'a>(&'a self, group: &str) -> impl Fn(&str, i32) -> bool + use<'a> {
        let topics = self.groups.get(group).map(|of_group| &of_group.topics);
        move |topic, partition| {
            topics.and_then(|all| all.get(topic)).is_some_and(|all| all.contains_key(&partition))
        }
    }

    /// Each group `from` a name on, and the estimated memory of its offsets in bytes.
    pub fn sizes<'a>(&'a self, from: Bound<&'a str>) -> impl Iterator<Item = (&'a str, usize)> {
        self.groups.range::<str, _>((from, Bound::Unbounded)).map(|(name, it)| {
            let each = it.topics.iter().flat_map(|(topic, all)| {
                let holders = all.values().flat_map(BTreeMap::values);
                holders.map(|(_, value)| offset_bytes(name, topic, value.metadata.len()))
            });
            (&**name, it.producers.len() * producer_bytes(name) + each.sum::<usize>())
        })
    }

    /// Whether an open transaction is about to change offsets of this group.
    pub fn has_group(&self, group: &str) -> bool {
        self.groups.contains_key(group)
    }

    /// Whether no open transaction has offsets.
    pub(in crate::group) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// All pending offsets from `first` on, in order: group, topic, partition, and its latest value.
    pub(in crate::group) fn since<'a>(
        &'a self,
        first: &'a OffsetKey,
    ) -> impl Iterator<Item = (&'a str, &'a str, i32, &'a OffsetValue)> {
        let from = |name: &'a str| (Bound::Included(name), Bound::Unbounded);
        self.groups.range::<str, _>(from(&first.group)).flat_map(move |(group, of_group)| {
            let is_first = *group == first.group;
            let topics =
                of_group.topics.range::<str, _>(from(if is_first { &first.topic } else { "" }));
            topics.flat_map(move |(topic, partitions)| {
                let is_first = is_first && *topic == first.topic;
                let partitions =
                    partitions.range(if is_first { first.partition } else { i32::MIN }..);
                partitions.filter_map(move |(partition, holders)| {
                    let (_, latest) = holders.values().next_back()?;
                    Some((&**group, &**topic, *partition, latest))
                })
            })
        })
    }

    /// The partitions of a group whose offsets open transactions are about to change.
    pub(in crate::group) fn of_group(&self, group: &str) -> impl Iterator<Item = (&str, i32)> {
        let topics = self.groups.get(group).into_iter().flat_map(|of_group| &of_group.topics);
        topics
            .flat_map(|(topic, all)| all.keys().map(move |partition| (topic.as_str(), *partition)))
    }
}

impl OfGroup {
    /// Removes a partition's pending offset whose record stands at `at`. It must exist.
    fn take(&mut self, at: Offset, topic: &str, partition: i32) -> OffsetValue {
        let of_topic = self.topics.get_mut(topic).expect("the topic is there");
        let holders = of_topic.get_mut(&partition).expect("the partition is there");
        let (_, taken) = holders.remove(&at).expect("the record is there");
        if holders.is_empty() {
            of_topic.remove(&partition);
        }
        if of_topic.is_empty() {
            self.topics.remove(topic);
        }
        taken
    }
}
