//! Committed offsets: the table and its requests.
//!
//! The table must hold millions: one ordered map whose keys are three numbers, with the names of
//! groups and topics kept once. An offset costs about 120 bytes with its place in the map; the
//! promise is 300 (`tests/group_memory.rs`).

use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use engine::ids::{LeaderEpoch, TopicId};
use engine::time::Timestamp;

use super::records::OffsetValue;
use interned::{Names, Numbers};

pub(crate) mod commit;
pub(crate) mod fetch;
pub(crate) mod interned;
pub(crate) mod pending;
pub(crate) mod sweep;

/// Metadata that counts as part of every offset, in bytes. That of Kafka Streams varies below it.
pub(crate) const METADATA_BYTES: usize = 32;

/// The memory of a topic's name in the table. Each group with offsets of the topic pays for it.
pub(super) fn topic_bytes(name: &str) -> usize {
    160 + name.len()
}

fn metadata_bytes(metadata: &str) -> usize {
    metadata.len().saturating_sub(METADATA_BYTES)
}

/// The committed offsets of one partition's groups.
#[derive(Clone, Default)]
pub struct OffsetTable {
    groups: BTreeMap<Arc<str>, OfGroup>,
    group_numbers: Numbers,
    topics: Names,
    committed: BTreeMap<Spot, Committed>,
}

/// A group with offsets.
#[derive(Clone)]
struct OfGroup {
    number: u32,
    count: u32,
    /// See [`OffsetTable::size_of`].
    bytes: usize,
}

/// The key of an offset, with names replaced by their numbers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Spot {
    group: u32,
    topic: u32,
    partition: i32,
}

impl Spot {
    fn of_group(group: u32) -> RangeInclusive<Spot> {
        Spot { group, topic: 0, partition: i32::MIN }..=Spot {
            group,
            topic: u32::MAX,
            partition: i32::MAX,
        }
    }

    /// The [`topic_bytes`] of this offset, unless its group has another one of that topic among `all`.
    fn name_bytes(self, all: &BTreeMap<Spot, Committed>, topic: &str) -> usize {
        let of_topic = Spot { partition: i32::MIN, ..self }..=Spot { partition: i32::MAX, ..self };
        if all.range(of_topic).all(|(it, _)| *it == self) { topic_bytes(topic) } else { 0 }
    }
}

/// A committed offset as the table holds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The next record to consume.
    pub offset: i64,
    /// When it was committed.
    pub committed: Timestamp,
    /// Its metadata and its explicit expiry time, if it has either.
    rare: Option<Box<(Box<str>, Timestamp)>>,
    /// −1: not known.
    epoch: i32,
    /// See [`OffsetValue::topic_id`].
    topic_id: Option<TopicId>,
}

impl Committed {
    fn new(value: &OffsetValue) -> Committed {
        let rare = (value.metadata.as_str().into(), value.expires.unwrap_or(Timestamp::NONE));
        Committed {
            offset: value.offset,
            committed: value.committed,
            rare: (!value.metadata.is_empty() || value.expires.is_some()).then(|| Box::new(rare)),
            epoch: value.leader_epoch.map_or(-1, |epoch| epoch.0),
            topic_id: value.topic_id,
        }
    }

    /// The leader epoch of the last record consumed.
    pub fn leader_epoch(&self) -> Option<LeaderEpoch> {
        (self.epoch >= 0).then_some(LeaderEpoch(self.epoch))
    }

    /// Its metadata.
    pub fn metadata(&self) -> &str {
        self.rare.as_deref().map_or("", |(metadata, _)| metadata)
    }

    /// Its explicit expiry time, if any.
    pub fn expires(&self) -> Option<Timestamp> {
        self.rare.as_deref().map(|(_, expires)| *expires).filter(|it| *it != Timestamp::NONE)
    }
}

impl OffsetTable {
    /// Remembers an offset.
    pub(super) fn put(&mut self, group: &Arc<str>, topic: &str, partition: i32, of: &OffsetValue) {
        let group = self.groups.entry(group.clone()).or_insert_with(|| {
            let is_used = |it| self.committed.range(Spot::of_group(it)).next().is_some();
            OfGroup { number: self.group_numbers.take(is_used), count: 0, bytes: 0 }
        });
        let number = self.topics.number(topic).unwrap_or_else(|| self.topics.add(topic.into()));
        let spot = Spot { group: group.number, topic: number, partition };
        group.bytes += metadata_bytes(&of.metadata);
        if let Some(old) = self.committed.insert(spot, Committed::new(of)) {
            group.bytes -= metadata_bytes(old.metadata());
        } else {
            group.bytes += spot.name_bytes(&self.committed, topic);
            group.count += 1;
            self.topics.hold(spot.topic);
        }
    }

    /// Forgets an offset, if there was one.
    pub(super) fn remove(&mut self, name: &str, topic: &str, partition: i32) {
        let Some(spot) = self.spot(name, topic, partition) else { return };
        let Some(old) = self.committed.remove(&spot) else { return };
        let group = self.groups.get_mut(name).expect("it had an offset");
        group.bytes -= metadata_bytes(old.metadata()) + spot.name_bytes(&self.committed, topic);
        group.count -= 1;
        if group.count == 0 {
            self.groups.remove(name);
        }
        self.topics.let_go(spot.topic);
    }

    fn number(&self, group: &str) -> Option<u32> {
        self.groups.get(group).map(|it| it.number)
    }

    fn spot(&self, group: &str, topic: &str, partition: i32) -> Option<Spot> {
        let (group, topic) = (self.number(group)?, self.topics.number(topic)?);
        Some(Spot { group, topic, partition })
    }

    /// A group's committed offset for a partition.
    pub fn get(&self, group: &str, topic: &str, partition: i32) -> Option<&Committed> {
        self.committed.get(&self.spot(group, topic, partition)?)
    }

    /// The same for many partitions. The group's name may be long, and is looked up once.
    pub fn lookup<'a>(
        &'a self,
        group: &str,
    ) -> impl Fn(&str, i32) -> Option<&'a Committed> + use<'a> {
        let group = self.number(group);
        move |topic, partition| {
            self.committed.get(&Spot {
                group: group?,
                topic: self.topics.number(topic)?,
                partition,
            })
        }
    }

    /// The number of a group's offsets, and the bytes of their topics' names and of their metadata beyond [`METADATA_BYTES`] each.
    pub fn size_of(&self, group: &str) -> (usize, usize) {
        self.groups.get(group).map_or((0, 0), |it| (it.count as usize, it.bytes))
    }

    /// All that a group committed: topic, partition, offset; the partitions of a topic in one run.
    pub fn of_group<'a>(
        &'a self,
        group: &str,
    ) -> impl Iterator<Item = (&'a Arc<str>, i32, &'a Committed)> + use<'a> {
        self.of_group_after(group, None)
    }

    /// The part of [`OffsetTable::of_group`] that follows `after`, a topic and a partition. All of
    /// it if no group has offsets for that topic any more.
    pub(super) fn of_group_after<'a>(
        &'a self,
        group: &str,
        after: Option<(&str, i32)>,
    ) -> impl Iterator<Item = (&'a Arc<str>, i32, &'a Committed)> + use<'a> {
        let range = self.number(group).map(|group| {
            let after = after.and_then(|(topic, partition)| {
                Some(Spot { group, topic: self.topics.number(topic)?, partition })
            });
            let (first, last) = Spot::of_group(group).into_inner();
            let from = after.map_or(Bound::Included(first), Bound::Excluded);
            self.committed.range((from, Bound::Included(last)))
        });
        range
            .into_iter()
            .flatten()
            .map(|(spot, committed)| (self.topics.name(spot.topic), spot.partition, committed))
    }

    /// Whether a group has committed anything.
    pub fn has_group(&self, group: &str) -> bool {
        self.number(group).is_some()
    }

    /// Whether any group has committed for a topic.
    pub(super) fn has_topic(&self, topic: &str) -> bool {
        self.topics.number(topic).is_some()
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.committed.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.committed.is_empty()
    }
}
