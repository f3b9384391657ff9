//! Deletes offsets that have long been unused or whose topic is gone. Walks over all groups in
//! steps, so that requests get their turn in between.
//!
//! A failover ends a walk. The offsets of deleted topics then stay until they expire, but their topic id hides them.
//!
//! When an offset expires, Kafka: `ClassicGroup.offsetExpirationCondition` and
//! `OffsetExpirationConditionImpl`.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use engine::ids::TopicId;
use engine::mutants::is_active;
use engine::time::{Instant, Timestamp};

use super::Committed;
use crate::group::classic::{Live, Phase};
use crate::group::config::{GroupConfig, LOOKS_MAX, STEP_PAUSE, TOMBSTONES_MAX};
use crate::group::consumer::topics::View;
use crate::group::consumer::{self, ConsumerGroup};
use crate::group::mutant::Mutant;
use crate::group::records::{ClassicValue, OffsetKey, Record};
use crate::group::streams::{self, StreamsGroup};
use crate::group::timers::{Alarm, Timers};
use crate::group::{Group, Groups, Volatile};
use crate::machine::Observed;

/// Upper bound of a tombstone's size in the log beyond its names, in bytes.
pub(in crate::group) const TOMBSTONE_BYTES: usize = 64;

/// The pending work of the sweep.
#[derive(Default)]
pub(crate) struct Sweep {
    walk: Option<Walk>,
    /// Topics that are gone, for the next walk, and since when.
    gone: BTreeMap<Arc<str>, Timestamp>,
    /// The time of the next check for expired offsets.
    expiry: Instant,
}

struct Walk {
    /// The pending offset to go on with. Those come first, because their transaction may commit them meanwhile.
    pending: Option<OffsetKey>,
    /// The group to go on with, or the last one that is done.
    from: Bound<Arc<str>>,
    /// The offset of that group that was looked at last, if it is not done.
    inside: Option<(Arc<str>, i32)>,
    /// Deleted topics. Only offsets committed before the deletion are removed, because the topic
    /// may have been created again.
    gone: BTreeMap<Arc<str>, Timestamp>,
    /// Whether this walk also expires old offsets.
    expire: bool,
}

/// The remaining budget of one step.
struct Room {
    looks: usize,
    tombstones: usize,
    bytes: usize,
}

impl Room {
    /// Takes the budget for one tombstone, if enough is left.
    fn take(&mut self, bytes: usize) -> bool {
        let fits = self.tombstones > 0 && self.bytes >= bytes;
        if fits {
            self.tombstones -= 1;
            self.bytes -= bytes;
        }
        fits
    }

    /// Takes the budget for one check, if enough is left.
    fn look(&mut self) -> bool {
        let fits = self.looks > 0;
        self.looks -= usize::from(fits);
        fits
    }
}

impl Sweep {
    /// Expiry begins an interval from now.
    pub(in crate::group) fn begin(
        &mut self,
        config: &GroupConfig,
        now: Instant,
        timers: &mut Timers,
    ) {
        self.expiry = now.after(config.offsets_retention_check.max(STEP_PAUSE));
        timers.set(Alarm::Sweep, self.expiry);
    }

    /// Topics are gone.
    pub(in crate::group) fn forget(
        &mut self,
        topics: Vec<Arc<str>>,
        (wall, now): (Timestamp, Instant),
        timers: &mut Timers,
    ) {
        self.gone.extend(topics.into_iter().map(|topic| (topic, wall)));
        if self.walk.is_none() {
            timers.set(Alarm::Sweep, now);
        }
    }

    /// When a topic of this name was deleted, if its offsets are still being removed.
    pub(in crate::group) fn deleted(&self, topic: &str) -> Option<Timestamp> {
        let walked = self.walk.as_ref().and_then(|walk| walk.gone.get(topic));
        self.gone.get(topic).or(walked).copied()
    }
}

/// Whether an offset belongs to a deleted topic. Without an `id`, it does if it was `committed` before a
/// topic of its name was `deleted`.
pub(super) fn is_gone(
    topics: &View,
    deleted: Option<Timestamp>,
    id: Option<TopicId>,
    committed: Timestamp,
) -> bool {
    id.map_or(deleted >= Some(committed), |id| topics.lacks(id))
}

/// One step of a walk; begins one if none is under way.
pub(in crate::group) fn step(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    records: &mut Vec<Record>,
) {
    let now = seen.at.now;
    let sweep = &mut volatile.sweep;
    let mut walk = sweep.walk.take().unwrap_or_else(|| Walk {
        pending: (!sweep.gone.is_empty()).then(OffsetKey::default),
        from: Bound::Unbounded,
        inside: None,
        gone: std::mem::take(&mut sweep.gone),
        expire: now >= sweep.expiry,
    });
    if walk.go_on(seen, &volatile.live, &volatile.topics, records) {
        if walk.expire {
            sweep.expiry = now.after(seen.config.offsets_retention_check.max(STEP_PAUSE));
        }
        let next = if sweep.gone.is_empty() { sweep.expiry } else { now };
        volatile.timers.set(Alarm::Sweep, next);
    } else {
        sweep.walk = Some(walk);
        volatile.timers.set(Alarm::Sweep, now.after(STEP_PAUSE));
    }
}

impl Walk {
    /// Sweeps some more groups. Returns whether they were the last.
    fn go_on(
        &mut self,
        seen: Observed<'_, Groups>,
        live: &BTreeMap<Arc<str>, Live>,
        topics: &View,
        records: &mut Vec<Record>,
    ) -> bool {
        let mut room = Room {
            looks: LOOKS_MAX,
            tombstones: TOMBSTONES_MAX,
            bytes: seen.config.records_bytes_max,
        };
        if let Some(first) = self.pending.take() {
            for (group, topic, partition, latest) in seen.replicated.pending.since(&first) {
                let key = || OffsetKey { group: group.into(), topic: topic.into(), partition };
                let goes = self.removes(topics, topic, latest.topic_id, latest.committed);
                if !room.look() || (goes && !room.take(group.len() + topic.len() + TOMBSTONE_BYTES))
                {
                    self.pending = Some(key());
                    return false;
                }
                records.extend(goes.then(|| Record::Offset(key(), None)));
            }
        }
        let from = self.from.clone();
        let from = from.as_ref().map(|name| &**name);
        for (name, group) in seen.replicated.groups.iter_from(from) {
            if !matches!(&self.from, Bound::Included(begun) if begun == name) {
                self.inside = None;
            }
            self.from = Bound::Included(name.clone());
            let life = match group {
                _ if let Some((_, group)) = streams::find(seen.replicated, name) => {
                    Life::Streams(group)
                }
                Group::Classic(value) => {
                    Life::Classic { value: value.map(|value| &**value), live: live.get(name) }
                }
                Group::Consumer(group) => Life::Consumer(group),
            };
            if !room.look() || !self.look_at(seen, topics, name, life, &mut room, records) {
                return false;
            }
            self.from = Bound::Excluded(name.clone());
        }
        true
    }

    /// Whether an offset belongs to one of the walk's deleted topics.
    fn removes(
        &self,
        topics: &View,
        topic: &str,
        id: Option<TopicId>,
        committed: Timestamp,
    ) -> bool {
        self.gone.get(topic).is_some_and(|deleted| is_gone(topics, Some(*deleted), id, committed))
    }

    /// Sweeps one group. Returns whether it finished.
    fn look_at(
        &mut self,
        seen: Observed<'_, Groups>,
        topics: &View,
        name: &Arc<str>,
        life: Life<'_>,
        room: &mut Room,
        records: &mut Vec<Record>,
    ) -> bool {
        let (inside, first) = (self.inside.clone(), records.len());
        let after = inside.as_ref().map(|(topic, partition)| (&**topic, *partition));
        let (names, is_pending) = (OnceCell::new(), seen.replicated.pending.lookup(name));
        let is_subscribed = |topic: &str| match life {
            _ if is_active(Mutant::ExpiresInUse) => false,
            Life::Classic { live, .. } => live.is_some_and(|live| live.is_subscribed(topic)),
            Life::Consumer(group) => names.get_or_init(|| group.subscribed()).contains(topic),
            Life::Streams(group) => names.get_or_init(|| group.subscribed()).contains(topic),
        };
        for (topic, partition, committed) in seen.replicated.offsets.of_group_after(name, after) {
            let is_gone = self.removes(topics, topic, committed.topic_id, committed.committed);
            let expires = self.expire && life.is_old(seen, committed) && !is_subscribed(topic);
            // A tombstone would also delete the pending offset.
            let goes = (is_gone || expires) && !is_pending(topic, partition);
            if !room.look() || (goes && !room.take(name.len() + topic.len() + TOMBSTONE_BYTES)) {
                return false;
            }
            self.inside = Some((topic.clone(), partition));
            if goes {
                let key =
                    OffsetKey { group: name.to_string(), topic: topic.to_string(), partition };
                records.push(Record::Offset(key, None));
            }
        }
        if let (Life::Consumer(group), Some(names)) = (&life, names.get()) {
            room.looks = room.looks.saturating_sub(group.members().len() + names.len());
        }
        // A group without members and offsets is no longer needed. A commit may have come between two steps.
        let is_empty = seen.replicated.offsets.size_of(name).0 == records.len() - first;
        if self.expire && is_empty && life.is_idle() && !seen.replicated.pending.has_group(name) {
            life.end(name, room, records);
        }
        true
    }
}

/// The state that shows whether a group is in use.
enum Life<'a> {
    Classic { value: Option<&'a ClassicValue>, live: Option<&'a Live> },
    Consumer(&'a ConsumerGroup),
    Streams(&'a StreamsGroup),
}

impl Life<'_> {
    /// Whether the group has neither members nor pending members.
    fn is_idle(&self) -> bool {
        match self {
            Life::Classic { live, .. } => live.is_none(),
            Life::Consumer(group) => group.members().len() == 0,
            Life::Streams(group) => group.members.is_empty(),
        }
    }

    /// Forgets the group itself, if there is room for that now.
    fn end(&self, name: &Arc<str>, room: &mut Room, records: &mut Vec<Record>) {
        let bytes = name.len() + TOMBSTONE_BYTES;
        match self {
            Life::Classic { .. } if room.take(bytes) => {
                records.push(Record::Classic(name.to_string(), None));
            }
            Life::Streams(_) if room.take(2 * bytes) => {
                records.extend(StreamsGroup::tombstones(name))
            }
            Life::Classic { .. } | Life::Streams(_) => {}
            Life::Consumer(group) => {
                // All or none: the one that ends the group comes last.
                let changes = group.tombstones();
                if room.take(bytes * changes.len()) {
                    let gone = |change| consumer::Record { group: name.clone(), change };
                    records.extend(changes.into_iter().map(gone).map(Record::Consumer));
                }
            }
        }
    }

    /// Whether an offset expires, unless the group is subscribed to its topic.
    fn is_old(&self, seen: Observed<'_, Groups>, committed: &Committed) -> bool {
        let blind = is_active(Mutant::ExpiresInUse);
        let (live, value) = match *self {
            Life::Classic { live, value } => (live, value),
            // Kafka goes by each offset here, whatever the members do.
            Life::Consumer(_) | Life::Streams(_) => (None, None),
        };
        let since = match (live, value) {
            (Some(live), _) if blind || live.may_expire() => committed.committed,
            (Some(live), _) if live.phase() == Phase::Empty => {
                live.since().unwrap_or(committed.committed)
            }
            (Some(_), _) => return false,
            // Empty since then; a group that never had members goes by each offset.
            (None, Some(value)) if !value.protocol_type.is_empty() => {
                value.since.unwrap_or(committed.committed)
            }
            (None, _) => committed.committed,
        };
        let wall = seen.at.ages_by;
        match committed.expires() {
            Some(at) => wall >= at,
            None => {
                let retention = seen.config.offsets_retention.as_millis();
                u128::from(wall.millis_since(since)) >= retention
            }
        }
    }
}
