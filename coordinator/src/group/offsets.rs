//! Committed offsets: the table and its requests.
//!
//! The table must hold millions: one ordered map whose keys are three numbers, with the names of
//! groups and topics kept once. An offset costs about 120 bytes with its place in the map; the
//! promise is 300 (`tests/group_memory.rs`).

use std::collections::BTreeMap;
use std::ops::Bound;
use std::rc::Rc;

use engine::ids::{LeaderEpoch, TopicId};
use engine::time::Timestamp;

use super::records::OffsetValue;
use interned::Names;

pub mod commit;
pub mod fetch;
pub mod interned;
pub mod pending;
pub mod sweep;

/// Metadata that counts as part of every offset, in bytes. That of Kafka Streams varies below it.
pub const METADATA_BYTES: usize = 32;

/// The committed offsets of one partition's groups.
#[derive(Clone, Default)]
pub struct OffsetTable {
    groups: Names,
    topics: Names,
    committed: BTreeMap<Spot, Committed>,
    /// By the number of a group, its metadata beyond [`METADATA_BYTES`] each.
    metadata_bytes: Vec<usize>,
}

/// The key of an offset, with names replaced by their numbers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Spot {
    group: u32,
    topic: u32,
    partition: i32,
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
    pub(super) fn put(&mut self, group: &Rc<str>, topic: &str, partition: i32, of: &OffsetValue) {
        let group_number = self.groups.number(group);
        let topic_number = self.topics.number(topic);
        let spot = Spot {
            group: group_number.unwrap_or_else(|| self.groups.add(group.clone())),
            topic: topic_number.unwrap_or_else(|| self.topics.add(topic.into())),
            partition,
        };
        let group = spot.group as usize;
        self.metadata_bytes.resize(self.metadata_bytes.len().max(group + 1), 0);
        self.metadata_bytes[group] += of.metadata.len().saturating_sub(METADATA_BYTES);
        if let Some(old) = self.committed.insert(spot, Committed::new(of)) {
            self.metadata_bytes[group] -= old.metadata().len().saturating_sub(METADATA_BYTES);
        } else {
            self.groups.hold(spot.group);
            self.topics.hold(spot.topic);
        }
    }

    /// Forgets an offset, if there was one.
    pub(super) fn remove(&mut self, group: &str, topic: &str, partition: i32) {
        let Some(spot) = self.spot(group, topic, partition) else { return };
        if let Some(old) = self.committed.remove(&spot) {
            self.metadata_bytes[spot.group as usize] -=
                old.metadata().len().saturating_sub(METADATA_BYTES);
            self.groups.let_go(spot.group);
            self.topics.let_go(spot.topic);
        }
    }

    fn spot(&self, group: &str, topic: &str, partition: i32) -> Option<Spot> {
        let (group, topic) = (self.groups.number(group)?, self.topics.number(topic)?);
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
        let group = self.groups.number(group);
        move |topic, partition| {
            self.committed.get(&Spot {
                group: group?,
                topic: self.topics.number(topic)?,
                partition,
            })
        }
    }

    /// The number of a group's offsets, and the bytes of their metadata beyond [`METADATA_BYTES`] each.
    pub fn size_of(&self, group: &str) -> (usize, usize) {
        let size = |number| (self.groups.holders(number), self.metadata_bytes[number as usize]);
        self.groups.number(group).map_or((0, 0), size)
    }

    /// All that a group committed: topic, partition, offset; the partitions of a topic in one run.
    pub fn of_group<'a>(
        &'a self,
        group: &str,
    ) -> impl Iterator<Item = (&'a Rc<str>, i32, &'a Committed)> + use<'a> {
        self.of_group_after(group, None)
    }

    /// The part of [`OffsetTable::of_group`] that follows `after`, a topic and a partition. All of
    /// it if no group has offsets for that topic any more.
    pub(super) fn of_group_after<'a>(
        &'a self,
        group: &str,
        after: Option<(&str, i32)>,
    ) -> impl Iterator<Item = (&'a Rc<str>, i32, &'a Committed)> + use<'a> {
        let range = self.groups.number(group).map(|group| {
            let after = after.and_then(|(topic, partition)| {
                Some(Spot { group, topic: self.topics.number(topic)?, partition })
            });
            let first = Spot { group, topic: 0, partition: i32::MIN };
            let last = Spot { group, topic: u32::MAX, partition: i32::MAX };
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
        self.groups.number(group).is_some()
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
