//! The stored windows of a share group: leaders open and save them, operators describe, reset and delete them.
//!
//! Each opening and each reset raises a partition's *state epoch*, and a save must name the present one. So one
//! window at a time can have acknowledgements confirmed. Its saves are numbered, because a retry may overtake.

use std::collections::{BTreeMap, BTreeSet};

use engine::ids::{PartitionIndex, TopicId, TopicPartition};
use engine::mutants::is_active;

use super::records::{Change, PartitionState, TopicState};
use super::window::{Save, Snapshot};
use super::{Decision, Fault, Mutant, ShareGroup};
use crate::group::config::STEP_PAUSE;
use crate::group::consumer::topics::{Topics, View};
use crate::group::timers::Alarm;
use crate::group::{Groups, Volatile};
use crate::limits::BATCH_BYTES_MAX;
use crate::machine::{Observed, Outcome};

/// The bytes of a record about a topic or a partition, without runs and without the group's name.
const RECORD_BYTES: usize = 96;

/// A leader's request about one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Returns the stored state, and fences all earlier windows.
    Open {
        /// The leader epoch of the partition.
        leader_epoch: i32,
    },
    /// Stores a window.
    Save(Save),
}

/// The result of a [`Step`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Done {
    /// The window may begin.
    Opened {
        /// The epoch that its saves must name.
        state_epoch: i64,
        /// Its state. `None`: `share.auto.offset.reset` decides where it starts.
        snapshot: Option<Snapshot>,
    },
    /// The window, or a newer state of it, is stored.
    Saved,
}

/// The stored progress of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Offsets {
    /// The topics that it has state for.
    pub topics: Vec<TopicId>,
    /// Their partitions that have a start.
    pub partitions: BTreeMap<TopicPartition, Progress>,
}

/// The stored progress in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The oldest unfinished record.
    pub start: u64,
    /// The finished offsets behind it.
    pub finished: u64,
    /// The epoch of the leader that has opened it last.
    pub leader_epoch: i32,
}

/// Notes a topic that the group gets for the first time.
pub(super) fn know_topic(decision: &mut Decision<'_>, view: &View, topic: TopicId) {
    if decision.group.is_some_and(|group| group.topics.contains_key(&topic)) {
        return;
    }
    let Some((_, partitions)) = view.name(topic).and_then(|name| view.by_name(name)) else {
        return;
    };
    decision
        .record(Change::Topic(topic, Some(TopicState { partitions, known_at: view.version() })));
}

/// The state that fences all windows of `previous`. A partition's first epoch is random: a window may outlive its
/// deleted state, and must not match the next one.
fn successor(decision: &Decision<'_>, previous: Option<&PartitionState>) -> PartitionState {
    let [high, low] = decision.seen.at.random;
    let first = ((high ^ low.rotate_left(32)) >> 2) as i64;
    PartitionState {
        state_epoch: previous.map_or(first, |it| it.state_epoch + 1),
        leader_epoch: previous.map_or(0, |it| it.leader_epoch),
        sequence: 0,
        snapshot: None,
    }
}

pub(super) fn store(
    decision: &mut Decision<'_>,
    steps: Vec<(TopicPartition, Step)>,
) -> Vec<Result<Done, Fault>> {
    let each = steps.into_iter().map(|(id, step)| match step {
        Step::Open { leader_epoch } => open(decision, id, leader_epoch),
        Step::Save(window) => save(decision, id, window).map(|()| Done::Saved),
    });
    each.collect()
}

fn open(decision: &mut Decision<'_>, id: TopicPartition, leader_epoch: i32) -> Result<Done, Fault> {
    let group = decision.group.ok_or(Fault::NotAssigned)?;
    let topic = group.topics.get(&id.topic).ok_or(Fault::NotAssigned)?;
    let stored = group.partitions.get(&id);
    if stored.is_some_and(|it| it.leader_epoch > leader_epoch)
        && !is_active(Mutant::LeaderEpochIgnored)
    {
        return Err(Fault::FencedLeaderEpoch);
    }
    // All records of a partition that was added later are new to the group (KAFKA-20742).
    let added = (id.partition.0 >= topic.partitions).then(|| Snapshot::at(0));
    let snapshot = stored.map_or(added, |it| it.snapshot.clone());
    let state =
        PartitionState { leader_epoch, snapshot: snapshot.clone(), ..successor(decision, stored) };
    let state_epoch = state.state_epoch;
    decision.record(Change::Partition(id, Some(state)));
    Ok(Done::Opened { state_epoch, snapshot })
}

fn save(decision: &mut Decision<'_>, id: TopicPartition, save: Save) -> Result<(), Fault> {
    let stored = decision.group.and_then(|group| group.partitions.get(&id));
    let stored = stored
        .filter(|it| it.state_epoch == save.state_epoch || is_active(Mutant::StateEpochIgnored))
        .ok_or(Fault::FencedStateEpoch)?;
    let is_newer = save.sequence > stored.sequence || is_active(Mutant::LateSaveWins);
    // A window never returns to an earlier state, so an unchanged one needs no record, not even for its number.
    if is_newer && stored.snapshot.as_ref() != Some(&save.snapshot) {
        let state =
            PartitionState { sequence: save.sequence, snapshot: Some(save.snapshot), ..*stored };
        decision.record(Change::Partition(id, Some(state)));
    }
    Ok(())
}

pub(super) fn offsets(group: Option<&ShareGroup>) -> Offsets {
    let Some(group) = group else { return Offsets::default() };
    let partitions = group.partitions.iter().filter_map(|(id, state)| {
        let (snapshot, leader_epoch) = (state.snapshot.as_ref()?, state.leader_epoch);
        Some((*id, Progress { start: snapshot.start, finished: snapshot.finished(), leader_epoch }))
    });
    Offsets { topics: group.topics.keys().copied().collect(), partitions: partitions.collect() }
}

/// Sets the starts of partitions. Creates the group, so that it can be given its starts before its first member.
pub(super) fn reset(
    decision: &mut Decision<'_>,
    volatile: &Volatile,
    starts: Vec<(TopicPartition, Option<u64>)>,
) -> Result<(), Fault> {
    decision.check_name()?;
    if 2 * starts.len() * (RECORD_BYTES + decision.name.len()) > BATCH_BYTES_MAX as usize {
        return Err(Fault::InvalidRequest("Too many partitions; reset fewer at a time."));
    }
    match decision.group {
        Some(group) if !group.members.is_empty() => return Err(Fault::NonEmptyGroup),
        None if !starts.is_empty() => decision.record(Change::Epoch(Some(0))),
        _ => {}
    }
    let topics: BTreeSet<_> = starts.iter().map(|(id, _)| id.topic).collect();
    topics.into_iter().for_each(|topic| know_topic(decision, &volatile.topics, topic));
    for (id, start) in starts.into_iter().filter(|(id, _)| !volatile.topics.lacks(id.topic)) {
        let stored = decision.group.and_then(|group| group.partitions.get(&id));
        let state =
            PartitionState { snapshot: start.map(Snapshot::at), ..successor(decision, stored) };
        decision.record(Change::Partition(id, Some(state)));
    }
    Ok(())
}

pub(super) fn delete_offsets(
    decision: &mut Decision<'_>,
    topics: &[TopicId],
) -> Result<Vec<bool>, Fault> {
    let group = decision.existing()?;
    if !group.members.is_empty() {
        return Err(Fault::NonEmptyGroup);
    }
    let mut room = decision.seen.config.records_bytes_max;
    for topic in BTreeSet::from_iter(topics).into_iter().filter(|it| group.topics.contains_key(it))
    {
        forget_topic(decision, *topic, &mut room)?;
    }
    Ok(topics.iter().map(|topic| group.topics.contains_key(topic)).collect())
}

/// Writes the tombstones of a topic's state, as many as take `room` bytes.
pub(super) fn forget_topic(
    decision: &mut Decision<'_>,
    topic: TopicId,
    room: &mut usize,
) -> Result<(), Fault> {
    let of = |index| TopicPartition { topic, partition: PartitionIndex(index) };
    let group = decision.group;
    let partitions = group.iter().flat_map(|group| group.partitions.range(of(0)..=of(i32::MAX)));
    let tombstones = partitions.map(|(id, _)| Change::Partition(*id, None));
    for tombstone in tombstones.chain([Change::Topic(topic, None)]) {
        *room = room.checked_sub(RECORD_BYTES + decision.name.len()).ok_or(Fault::Incomplete)?;
        decision.record(tombstone);
    }
    Ok(())
}

/// Has the state of deleted topics removed soon.
pub(in crate::group) fn sweep_soon(seen: Observed<'_, Groups>, volatile: &mut Volatile) {
    if !seen.replicated.shares.is_empty() {
        volatile.timers.set(Alarm::ShareSweep, seen.at.now.after(STEP_PAUSE));
    }
}

/// Removes the state of deleted topics, one batch at a time.
pub(in crate::group) fn sweep(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    out: &mut Outcome<Groups>,
) {
    let mut room = seen.config.records_bytes_max;
    for (name, group) in &seen.replicated.shares {
        for (topic, state) in &group.topics {
            // A new coordinator's view may be older than the topic.
            let is_deleted =
                volatile.topics.version() >= state.known_at && volatile.topics.lacks(*topic);
            if is_deleted
                && forget_topic(&mut Decision::new(seen, name, out), *topic, &mut room).is_err()
            {
                return sweep_soon(seen, volatile);
            }
        }
    }
}
