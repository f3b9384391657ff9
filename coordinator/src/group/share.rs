//! Share groups (KIP-932): many members consume one partition, and acknowledge each record.
//!
//! ```text
//! member ── heartbeat ──► coordinator: members, assignments, stored windows
//!   │                          ▲
//!   │                          │ open, save
//!   └── fetch, acknowledge ─► partition leader: the window
//! ```
//!
//! The group machine holds the [`members`] and each partition's stored [`state`]. Kafka keeps that state in a topic
//! of its own. Here it is in the group's log, so a reset or a deletion is one batch, decided together with the check
//! that the group is empty. The leader of a partition runs its [`window`].
//!
//! Invariants, tried by `tests/simulated/share_groups.rs` on seeds, each with a [`Mutant`]:
//! * **OneHolder**: a window lends a record to one member at a time, and only that member may acknowledge it.
//! * **AcceptedStays**: a record whose acceptance was confirmed does not return, unless offsets are reset.
//! * **NothingSkipped**: the start passes only finished records, markers, holes, and what retention has removed.
//! * **OnlyCommitted**: no uncommitted record is lent, and with `read_committed` no aborted one.
//! * **Fenced**: only the window that was opened last may save, and only the newest leader may open one.
//! * **TriesEnd**: release, expiry and disconnection count as deliveries, and their number is limited.
//! * **DeadLetterFirst**: archiving is stored, then the dead letter is written, then the record is finished.
//! * **Bounded**: a window exceeds its limit by one batch at most.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine::ids::{TopicId, TopicPartition};

use super::consumer::topics::{Topics, View};
use super::request::{self, GroupFault, Joined, Listed};
use super::{Groups, Replicated, Volatile};
use crate::machine::{LISTED_WEIGHT, Observed, Outcome, Token};

pub mod assignor;
pub mod config;
pub mod members;
mod mutant;
pub(crate) mod records;
pub mod state;
pub mod window;

pub use config::ShareConfig;
pub use mutant::Mutant;
use records::{Change, Member, PartitionState, Record, TopicState};

/// Kafka's name of the group type and of its protocol type.
pub const TYPE_NAME: &str = "share";

/// Longest name of a share group, in bytes. Each of its records repeats it, and one heartbeat may write 10,000.
pub const NAME_BYTES_MAX: usize = 512;

/// All share groups of a machine. Their names are in no other table of groups.
pub type ShareGroups = BTreeMap<Arc<str>, ShareGroup>;

/// The stored state of a share group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareGroup {
    /// Rises when members, subscriptions or their topics change.
    pub epoch: i32,
    /// By id.
    pub members: BTreeMap<Arc<str>, Member>,
    /// The topics that it has been assigned. Only their partitions can be opened.
    pub topics: BTreeMap<TopicId, TopicState>,
    /// The partitions that were opened or reset.
    pub partitions: BTreeMap<TopicPartition, PartitionState>,
}

/// A request about one share group.
#[derive(Clone, Debug)]
pub struct Request {
    /// The group.
    pub group: String,
    /// The caller's view of the topics.
    pub view: View,
    /// The operation.
    pub action: Action,
}

/// The operations on a share group.
#[derive(Clone, Debug)]
pub enum Action {
    /// ShareGroupHeartbeat.
    Heartbeat(members::Heartbeat),
    /// ShareGroupDescribe.
    Describe,
    /// A partition leader opens or saves windows.
    Store(Vec<(TopicPartition, state::Step)>),
    /// DescribeShareGroupOffsets.
    Offsets,
    /// AlterShareGroupOffsets. `None`: the reset policy decides again.
    Reset(Vec<(TopicPartition, Option<u64>)>),
    /// DeleteShareGroupOffsets.
    DeleteOffsets(Vec<TopicId>),
}

/// A response, of the same kind as its [`Action`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// To [`Action::Heartbeat`].
    Heartbeat(members::HeartbeatReply),
    /// To [`Action::Describe`].
    Described(members::Described),
    /// To [`Action::Store`], step by step.
    Stored(Vec<Result<state::Done, Fault>>),
    /// To [`Action::Offsets`].
    Offsets(state::Offsets),
    /// To [`Action::Reset`].
    Reset,
    /// To [`Action::DeleteOffsets`]: whether the group had each topic.
    OffsetsDeleted(Vec<bool>),
}

/// Why a share group refuses a request. The names are Kafka's errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// INVALID_REQUEST.
    #[error("{0}")]
    InvalidRequest(&'static str),
    /// GROUP_ID_NOT_FOUND.
    #[error("The share group does not exist.")]
    GroupIdNotFound,
    /// GROUP_ID_NOT_FOUND: a group of another type has the name.
    #[error("The group is not a share group.")]
    OtherType,
    /// UNKNOWN_MEMBER_ID.
    #[error("The share group has no such member.")]
    UnknownMemberId,
    /// FENCED_MEMBER_EPOCH.
    #[error("The member is in another epoch, and must join again.")]
    FencedMemberEpoch,
    /// GROUP_MAX_SIZE_REACHED.
    #[error("The share group has as many members as group.share.max.size allows.")]
    GroupMaxSizeReached,
    /// NON_EMPTY_GROUP.
    #[error("The share group has members.")]
    NonEmptyGroup,
    /// COORDINATOR_LOAD_IN_PROGRESS: one batch did not hold the whole deletion. A retry continues it.
    #[error("The deletion is not complete yet.")]
    Incomplete,
    /// UNKNOWN_TOPIC_OR_PARTITION: the group was never assigned the topic, or its offsets were deleted.
    #[error("The share group has no state for this topic.")]
    NotAssigned,
    /// FENCED_LEADER_EPOCH: a newer leader has opened the partition.
    #[error("A newer leader has opened the share partition.")]
    FencedLeaderEpoch,
    /// FENCED_STATE_EPOCH: the partition was opened again, reset or deleted.
    #[error("The state of the share partition was replaced.")]
    FencedStateEpoch,
}

/// Estimated bytes of each thing beyond its strings.
const GROUP_BYTES: usize = 3 << 10;
const MEMBER_BYTES: usize = 1 << 10;
const TOPIC_BYTES: usize = 480;
const PARTITION_BYTES: usize = 256;
/// A partition of one member, in its assignment and in the target.
const ASSIGNED_BYTES: usize = 32;

impl ShareGroup {
    /// Kafka's name of its state.
    pub fn state_name(&self) -> &'static str {
        if self.members.is_empty() { "Empty" } else { "Stable" }
    }

    /// The estimated bytes of its memory, if it has this name.
    pub(super) fn bytes(&self, name: &str) -> usize {
        let members = self.members.iter().map(|(id, member)| member.bytes(id));
        // The partitions of a topic are paid for before their leaders open them.
        let expected: usize = self.topics.values().map(|topic| topic.partitions as usize).sum();
        let runs = self.partitions.values().flat_map(|partition| &partition.snapshot);
        GROUP_BYTES
            + LISTED_WEIGHT * name.len()
            + members.sum::<usize>()
            + self.topics.len() * TOPIC_BYTES
            + expected.max(self.partitions.len()) * PARTITION_BYTES
            + runs.map(|snapshot| size_of_val(&snapshot.runs[..])).sum::<usize>()
    }
}

impl Member {
    /// The estimated bytes of its memory, if it has this id.
    pub fn bytes(&self, id: &str) -> usize {
        let assigned: usize = self.assignment.values().map(BTreeSet::len).sum();
        let strings = [&self.client_id].into_iter().chain(&self.rack).chain(&self.topics);
        member_bytes(id, strings) + self.assignment.len() * TOPIC_BYTES + assigned * ASSIGNED_BYTES
    }
}

fn member_bytes<'s>(id: &str, strings: impl Iterator<Item = &'s String>) -> usize {
    MEMBER_BYTES + id.len() + strings.map(|text| size_of::<String>() + text.len()).sum::<usize>()
}

impl Request {
    /// Whether deciding it may lead to records.
    pub fn writes(&self) -> bool {
        !matches!(self.action, Action::Describe | Action::Offsets)
    }

    /// The estimated bytes that it would add. A save adds none: its refusal would stop all deliveries.
    pub(super) fn growth(&self, replicated: &Replicated) -> usize {
        let group = replicated.shares.get(&*self.group);
        let new = group.map_or(GROUP_BYTES + LISTED_WEIGHT * self.group.len(), |_| 0);
        let is_new = |topic: &TopicId| group.is_none_or(|it| !it.topics.contains_key(topic));
        match &self.action {
            Action::Heartbeat(beat) if beat.epoch >= 0 => {
                let known = group.and_then(|group| group.members.get(&*beat.member));
                let names = beat.topics.iter().flatten();
                let names = names.filter(|name| known.is_none_or(|it| !it.topics.contains(*name)));
                let topics = names.clone().filter_map(|name| self.view.by_name(name));
                let topics = topics.map(|(id, count)| {
                    let state = if is_new(&id) { PARTITION_BYTES } else { 0 };
                    2 * TOPIC_BYTES + count as usize * (ASSIGNED_BYTES + state)
                });
                let strings = [&beat.client_id].into_iter().chain(&beat.rack);
                let own = known.map_or_else(|| member_bytes(&beat.member, strings), |_| 0);
                new + own + names.map(String::len).sum::<usize>() + topics.sum::<usize>()
            }
            Action::Reset(starts) => {
                new + starts.iter().filter(|(id, _)| is_new(&id.topic)).count() * PARTITION_BYTES
            }
            _ => 0,
        }
    }
}

/// The group that a request is about, with the means to change it.
struct Decision<'a> {
    seen: Observed<'a, Groups>,
    name: Arc<str>,
    group: Option<&'a ShareGroup>,
    out: &'a mut Outcome<Groups>,
}

impl<'a> Decision<'a> {
    fn new(seen: Observed<'a, Groups>, name: &str, out: &'a mut Outcome<Groups>) -> Decision<'a> {
        let found = seen.replicated.shares.get_key_value(name);
        let name = found.map_or_else(|| name.into(), |(name, _)| name.clone());
        Decision { seen, name, group: found.map(|(_, group)| group), out }
    }

    fn record(&mut self, change: Change) {
        self.out.record(super::Record::Share(Record { group: self.name.clone(), change }));
    }

    /// The group, which must exist.
    fn existing(&self) -> Result<&'a ShareGroup, Fault> {
        self.check_type()?;
        self.group.ok_or(Fault::GroupIdNotFound)
    }

    fn check_type(&self) -> Result<(), Fault> {
        let Replicated { groups, pending, .. } = self.seen.replicated;
        let is_taken = self.group.is_none()
            && (groups.contains(&self.name) || pending.of_group(&self.name).next().is_some());
        if is_taken { Err(Fault::OtherType) } else { Ok(()) }
    }

    /// Whether the group exists or may be created.
    fn check_name(&self) -> Result<(), Fault> {
        if self.name.trim().is_empty() {
            return Err(Fault::InvalidRequest("GroupId can't be empty."));
        }
        if self.name.len() > NAME_BYTES_MAX {
            return Err(Fault::InvalidRequest("The name of a share group has at most 512 bytes."));
        }
        self.check_type()
    }
}

/// Decides a request about a share group.
pub(super) fn decide(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    from: Token,
    Request { group, view, action }: Request,
    out: &mut Outcome<Groups>,
) {
    volatile.see(seen, view);
    let mut decision = Decision::new(seen, &group, out);
    let reply = match action {
        Action::Heartbeat(beat) => {
            members::heartbeat(&mut decision, volatile, beat).map(Reply::Heartbeat)
        }
        Action::Describe => members::describe(&decision, volatile).map(Reply::Described),
        Action::Store(steps) => Ok(Reply::Stored(state::store(&mut decision, steps))),
        Action::Offsets => Ok(Reply::Offsets(state::offsets(decision.group))),
        Action::Reset(starts) => {
            state::reset(&mut decision, volatile, starts).map(|()| Reply::Reset)
        }
        Action::DeleteOffsets(topics) => {
            state::delete_offsets(&mut decision, &topics).map(Reply::OffsetsDeleted)
        }
    };
    // A member must not lose its session because nothing becomes durable for a while.
    let is_quiet = out.records.is_empty()
        && matches!(&reply, Ok(Reply::Heartbeat(it)) if it.assignment.is_none());
    match is_quiet {
        true => out.reply_now(from, request::Reply::Share(reply)),
        false => out.reply(from, request::Reply::Share(reply)),
    }
}

/// The refusal of a request that would create a group of another type under the name of a share group.
pub(super) fn name_conflict(
    replicated: &Replicated,
    request: &request::Request,
) -> Option<request::Reply> {
    use request::{Reply, Request};
    let is_share = |name: &str| replicated.shares.contains_key(name);
    match request {
        Request::Join(join) if is_share(&join.group) => Some(Reply::Joined(Joined {
            member: join.member.clone(),
            generation: Err(GroupFault::InconsistentGroupProtocol),
        })),
        Request::ConsumerHeartbeat(beat) if is_share(&beat.group) => {
            Some(Reply::ConsumerHeartbeat(Err(super::consumer::Fault::GroupIdNotFound)))
        }
        Request::CommitOffsets(commit) if is_share(&commit.group) => {
            Some(Reply::OffsetsCommitted(Err(GroupFault::GroupIdNotFound)))
        }
        _ => None,
    }
}

/// The share groups whose state and type are wanted.
pub(super) fn list(
    replicated: &Replicated,
    is_wanted: impl Fn(&str, &str) -> bool,
) -> impl Iterator<Item = Listed> {
    let wanted =
        replicated.shares.iter().filter(move |(_, it)| is_wanted(it.state_name(), TYPE_NAME));
    wanted.map(|(name, group)| Listed {
        group: name.to_string(),
        protocol_type: TYPE_NAME.into(),
        state: group.state_name(),
        group_type: TYPE_NAME,
    })
}

/// Deletes an empty share group, or as much of it as takes `room` bytes of records.
pub(super) fn delete(
    seen: Observed<'_, Groups>,
    name: &str,
    out: &mut Outcome<Groups>,
    room: &mut usize,
) -> Result<(), GroupFault> {
    let mut decision = Decision::new(seen, name, out);
    let group = decision.group.ok_or(GroupFault::GroupIdNotFound)?;
    if !group.members.is_empty() {
        return Err(GroupFault::NonEmptyGroup);
    }
    for topic in group.topics.keys() {
        state::forget_topic(&mut decision, *topic, room).map_err(|_| GroupFault::AnswerFull)?;
    }
    decision.record(Change::Epoch(None));
    Ok(())
}

/// Applies a record. After compaction a group's records may come in any order.
pub(super) fn apply(groups: &mut ShareGroups, Record { group: name, change }: &Record) {
    fn put<K: Ord + Clone, V: Clone>(map: &mut BTreeMap<K, V>, key: &K, value: &Option<V>) {
        match value {
            Some(value) => map.insert(key.clone(), value.clone()),
            None => map.remove(key),
        };
    }
    if change.is_tombstone() && !groups.contains_key(name) {
        return;
    }
    let group = groups.entry(name.clone()).or_default();
    match change {
        Change::Epoch(Some(epoch)) => group.epoch = *epoch,
        Change::Epoch(None) => _ = groups.remove(name),
        Change::Member(id, member) => put(&mut group.members, id, member),
        Change::Topic(id, topic) => put(&mut group.topics, id, topic),
        Change::Partition(id, partition) => put(&mut group.partitions, id, partition),
    }
}
