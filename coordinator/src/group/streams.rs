//! Streams groups (KIP-1071): the coordinator assigns the tasks of a Kafka Streams application.
//!
//! A member brings the [`topology`]. The machine sizes it by the topics, the [`assignor`] computes a target, and each
//! member reconciles with it by [`heartbeat`]. The log has the topology and each member's tasks, in Kafka's
//! `records`. The target is volatile state: a new coordinator raises the epoch, and the assignor keeps what it finds.
//!
//! In the [`GroupTable`](super::GroupTable) such a group looks like one that only commits offsets, which is also what a
//! release without streams groups sees.
//!
//! Invariants, tried by `tests/simulated/streams_groups.rs` on seeds, each with a [`Mutant`]:
//! * **OneActive**: a task moves only after its owner has revoked it or is fenced.
//! * **OneRole**: no two members of a process have the same task.
//! * **CommitByTask**: an older epoch may commit only for a task that its member has held since.
//! * **DeadInTime**: a silent member is removed one session after its coordinator has heard of the group, at the latest.
//! * **Converges**: once faults end, each task has an owner, and each stateful one its standbys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine::time::Instant;

use super::consumer::topics::View;
use super::request::{self, GroupFault, Joined};
use super::{Group, Groups, Replicated, Volatile};
use crate::machine::{Observed, Outcome, Token};

pub mod assignor;
pub mod config;
pub mod describe;
pub mod heartbeat;
mod offsets;
pub(crate) mod reconcile;
pub(crate) mod records;
pub mod topology;

pub use config::StreamsConfig;
use records::{Change, Current, Epochs, Member, Record};
use topology::{Plan, Topology};

/// Kafka's name of the group type and of its protocol type.
pub const TYPE_NAME: &str = "streams";

/// Longest name of a group, member, instance, process or subtopology, in bytes.
pub const NAME_BYTES_MAX: usize = 512;

/// The work on one partition number of a subtopology's source topics.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Task {
    /// The subtopology's id.
    pub subtopology: Arc<str>,
    /// The partition.
    pub partition: i32,
}

impl Task {
    /// The task of this subtopology and partition.
    pub fn new(subtopology: impl Into<Arc<str>>, partition: i32) -> Task {
        Task { subtopology: subtopology.into(), partition }
    }
}

/// The partitions of ordered `tasks`, by subtopology.
pub fn by_subtopology<'t>(tasks: impl IntoIterator<Item = &'t Task>) -> Vec<(&'t str, Vec<i32>)> {
    let mut all: Vec<(&str, Vec<i32>)> = Vec::new();
    for task in tasks {
        match all.last_mut() {
            Some((id, partitions)) if **id == *task.subtopology => partitions.push(task.partition),
            _ => all.push((&task.subtopology, vec![task.partition])),
        }
    }
    all
}

/// A member's tasks by role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tasks {
    /// It processes their records.
    pub active: BTreeSet<Task>,
    /// It keeps a copy of their state.
    pub standby: BTreeSet<Task>,
}

/// A deliberate bug, for tests that prove that they detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A task that is being revoked counts as released.
    RevokingIsReleased,
    /// A member takes a task that another member of its process has in another role.
    ProcessIgnored,
    /// An older epoch may commit for any task that its member has now.
    AssignmentEpochIgnored,
    /// A new coordinator does not watch the sessions of the members that it finds.
    SessionsNotTakenUp,
    /// It gives them the longest session, also once it knows their group's own.
    LongestSessionKept,
}

impl Mutant {
    /// All of them.
    pub const ALL: [Mutant; 5] = [
        Mutant::RevokingIsReleased,
        Mutant::ProcessIgnored,
        Mutant::AssignmentEpochIgnored,
        Mutant::SessionsNotTakenUp,
        Mutant::LongestSessionKept,
    ];
}

/// The stored state of a streams group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamsGroup {
    /// Its epochs.
    pub epochs: Epochs,
    /// Its topology.
    pub topology: Arc<Topology>,
    /// Its members, by id.
    pub members: BTreeMap<Arc<str>, Member>,
    /// The epoch and the tasks of each.
    pub current: BTreeMap<Arc<str>, Current>,
}

/// All streams groups of a machine.
pub type StreamsGroups = BTreeMap<Arc<str>, StreamsGroup>;

/// Positions in changelogs, summed for each task.
pub type TaskOffsets = BTreeMap<Task, i64>;

/// The volatile state of a group with members.
#[derive(Default)]
pub(super) struct Live {
    /// The topology's plan, and the [version](super::consumer::topics::Topics::changed) of the topics that it is for.
    plan: Option<(i64, Arc<Plan>)>,
    /// The tasks and the number of standbys that the group's epoch stands for.
    wanted: Option<(Arc<Plan>, usize)>,
    target: Option<Target>,
    /// The end of the initial rebalance delay.
    delayed_until: Instant,
    /// The member that has asked all to shut down.
    shutdown_by: Option<Arc<str>>,
    /// Changes with the endpoints and their tasks. It begins at random, so that members notice a new coordinator.
    endpoints_epoch: i32,
    reports: BTreeMap<Arc<str>, Report>,
    /// Why the last attempt to create its internal topics has failed.
    creation_error: Option<String>,
}

struct Target {
    epoch: i32,
    computed_at: Instant,
    tasks: BTreeMap<Arc<str>, Tasks>,
}

/// The volatile state of a member.
#[derive(Default)]
struct Report {
    /// It is fenced unless it has revoked its tasks by then.
    revoke_by: Option<Instant>,
    /// When it was first told that a source topic is missing.
    lacks_source_since: Option<Instant>,
    offsets: TaskOffsets,
    end_offsets: TaskOffsets,
}

/// A request about one streams group.
#[derive(Clone, Debug)]
pub struct Request {
    /// The group.
    pub group: String,
    /// The caller's view of the topics.
    pub view: View,
    /// StreamsGroupHeartbeat; `None` for StreamsGroupDescribe.
    pub heartbeat: Option<heartbeat::Heartbeat>,
    /// Why the caller could not create the internal topics. Descriptions of the group tell of it.
    pub creation_error: Option<String>,
}

/// A response, of the same kind as its [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// To a heartbeat.
    Heartbeat(Box<heartbeat::HeartbeatReply>),
    /// To a request without one.
    Described(Box<describe::Described>),
}

/// Why a streams group refuses a request. The names are Kafka's errors.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// INVALID_REQUEST.
    #[error("{0}")]
    InvalidRequest(String),
    /// STREAMS_INVALID_TOPOLOGY.
    #[error("{0}")]
    InvalidTopology(String),
    /// GROUP_ID_NOT_FOUND.
    #[error("The streams group does not exist.")]
    GroupIdNotFound,
    /// GROUP_ID_NOT_FOUND: a group of another type has the name.
    #[error("The group is not a streams group.")]
    OtherType,
    /// UNKNOWN_MEMBER_ID.
    #[error("The streams group has no such member.")]
    UnknownMemberId,
    /// FENCED_MEMBER_EPOCH.
    #[error("The member is in another epoch. It must abandon its tasks and join again.")]
    FencedMemberEpoch,
    /// UNRELEASED_INSTANCE_ID.
    #[error("Another member still has this instance id.")]
    UnreleasedInstanceId,
    /// FENCED_INSTANCE_ID.
    #[error("Another member has taken over this instance id.")]
    FencedInstanceId,
    /// GROUP_MAX_SIZE_REACHED.
    #[error("The streams group has as many members as group.streams.max.size allows.")]
    GroupMaxSizeReached,
}

/// The rest of a longer reason is not kept.
const CREATION_ERROR_BYTES_MAX: usize = 1 << 10;

/// Estimated bytes of each thing beyond its strings. A task is in the target and with its member.
const GROUP_BYTES: usize = 4 << 10;
const MEMBER_BYTES: usize = 3 << 10;
const TASK_BYTES: usize = 160;
const OFFSET_BYTES: usize = 96;

impl StreamsGroup {
    /// The estimated bytes of its memory.
    pub(super) fn bytes(&self, live: Option<&Live>) -> usize {
        let members = self.members.iter().map(|(id, it)| MEMBER_BYTES + id.len() + it.bytes());
        let held: usize = self.current.values().map(|it| it.held().count()).sum();
        let wanted = live.and_then(|it| it.wanted.as_ref());
        let wanted = wanted.map_or(0, |(plan, standbys)| plan.task_count() * (1 + standbys));
        let reports = live.iter().flat_map(|it| it.reports.values());
        let offsets: usize = reports.map(|it| it.offsets.len() + it.end_offsets.len()).sum();
        GROUP_BYTES
            + self.topology.bytes()
            + members.sum::<usize>()
            + held.max(wanted) * TASK_BYTES
            + offsets * OFFSET_BYTES
    }

    /// The records that remove it, if it has no members.
    pub(super) fn tombstones(name: &Arc<str>) -> [super::Record; 2] {
        [Change::Topology(None), Change::Epochs(None)].map(|change| record(name, change))
    }
}

fn record(group: &Arc<str>, change: Change) -> super::Record {
    super::Record::Streams(Record { group: group.clone(), change })
}

impl Request {
    /// A heartbeat, or without one a request for the group's description.
    pub fn new(group: &str, view: View, heartbeat: Option<heartbeat::Heartbeat>) -> Request {
        Request { group: group.into(), view, heartbeat, creation_error: None }
    }

    /// The estimated bytes that it would add.
    pub(super) fn growth(&self, replicated: &Replicated, volatile: &Volatile) -> usize {
        let Some(beat) = self.heartbeat.as_ref().filter(|it| it.epoch >= 0) else { return 0 };
        let group = find(replicated, &self.group).map(|it| it.1);
        let known = group.and_then(|it| it.members.get(&*beat.member));
        let own = known.map_or(MEMBER_BYTES + beat.member.len(), |_| 0)
            + beat.member_after(known).bytes().saturating_sub(known.map_or(0, Member::bytes));
        let is_first = group.is_none_or(|it| it.members.is_empty());
        let topology = beat.topology.as_ref().filter(|_| is_first).map_or(0, |topology| {
            let tasks = topology.plan(&self.view).task_count() * (1 + beat.settings.standbys);
            GROUP_BYTES + topology.bytes() + tasks * TASK_BYTES
        });
        let report =
            volatile.streams.get(&*self.group).and_then(|it| it.reports.get(&*beat.member));
        let reported = report.map_or(0, |it| it.offsets.len() + it.end_offsets.len());
        let brought: usize = beat.offsets.iter().chain(&beat.end_offsets).map(BTreeMap::len).sum();
        own + topology + brought.saturating_sub(reported) * OFFSET_BYTES
    }
}

/// The streams group of this name. A release without streams groups may have given the name to another type.
pub(super) fn find<'a>(
    replicated: &'a Replicated,
    name: &str,
) -> Option<(&'a Arc<str>, &'a StreamsGroup)> {
    let found = replicated.streams.get_key_value(name)?;
    matches!(replicated.groups.get(name), Some(Group::Classic(None))).then_some(found)
}

/// Decides a request about a streams group.
pub(super) fn decide(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    from: Token,
    Request { group, view, heartbeat, creation_error }: Request,
    out: &mut Outcome<Groups>,
) {
    volatile.see(seen, view);
    if let Some((live, mut why)) = volatile.streams.get_mut(&*group).zip(creation_error) {
        why.truncate(why.floor_char_boundary(CREATION_ERROR_BYTES_MAX));
        live.creation_error = Some(why);
    }
    let sent_epoch = heartbeat.as_ref().map(|it| it.epoch);
    let reply = match heartbeat {
        Some(beat) => heartbeat::decide(seen, volatile, &group, beat, out)
            .map(|it| Reply::Heartbeat(Box::new(it))),
        None => describe::describe(seen.replicated, volatile, &group)
            .map(|it| Reply::Described(Box::new(it))),
    };
    // A member must not lose its session because nothing becomes durable for a while.
    let is_quiet = out.records.is_empty()
        && matches!(&reply, Ok(Reply::Heartbeat(it)) if it.tasks.is_none() && Some(it.epoch) == sent_epoch);
    match is_quiet {
        true => out.reply_now(from, request::Reply::Streams(reply)),
        false => out.reply(from, request::Reply::Streams(reply)),
    }
}

/// The refusal of a member of another protocol, while a streams group has members.
pub(super) fn name_conflict(
    replicated: &Replicated,
    request: &request::Request,
) -> Option<request::Reply> {
    use request::{Reply, Request};
    let is_used = |name: &str| find(replicated, name).is_some_and(|(_, it)| !it.members.is_empty());
    match request {
        Request::Join(join) if is_used(&join.group) => Some(Reply::Joined(Joined {
            member: join.member.clone(),
            generation: Err(GroupFault::InconsistentGroupProtocol),
        })),
        Request::ConsumerHeartbeat(beat) if is_used(&beat.group) => {
            Some(Reply::ConsumerHeartbeat(Err(super::consumer::Fault::GroupIdNotFound)))
        }
        _ => None,
    }
}

/// Applies a record. After compaction a group's records may come in any order.
pub(super) fn apply(replicated: &mut Replicated, Record { group: name, change }: &Record) {
    fn put<V: Clone>(map: &mut BTreeMap<Arc<str>, V>, id: &Arc<str>, value: &Option<V>) {
        match value {
            Some(value) => map.insert(id.clone(), value.clone()),
            None => map.remove(id),
        };
    }
    if change.is_tombstone() && !replicated.streams.contains_key(name) {
        return;
    }
    let group = replicated.streams.entry(replicated.groups.name_of(name)).or_default();
    match change {
        Change::Epochs(Some(epochs)) => group.epochs = *epochs,
        Change::Topology(topology) => group.topology = topology.clone().unwrap_or_default(),
        Change::Member(id, member) => put(&mut group.members, id, member),
        Change::Current(id, current) => put(&mut group.current, id, current),
        Change::Epochs(None) => {
            replicated.streams.remove(name);
            if matches!(replicated.groups.get(name), Some(Group::Classic(None))) {
                replicated.groups.apply_classic(name, None, replicated.offsets.has_group(name));
            }
        }
    }
}
