//! The group coordinator's machine: group membership and committed offsets.
//!
//! One machine is one partition of `__consumer_offsets`. It holds the groups whose names hash there
//! ([`hash::partition_of`]), in Kafka's record formats ([`records`]). The log stores a group's last
//! assigned generation and its offsets. Joins in progress and session deadlines are volatile state
//! ([`classic`]). After a failover the members of the last assigned generation continue
//! undisturbed, and the members restart any rebalance that was in progress. Groups of the consumer
//! protocol (KIP-848) store their whole state ([`consumer`]). A live group can convert from one
//! protocol to the other ([`consumer::convert`]). Share groups (KIP-932) are in [`share`],
//! and those of Kafka Streams (KIP-1071) in [`streams`].
//!
//! Invariants, tried by `tests/simulated/groups.rs` on seeds, and by `mutant` on the code itself:
//! * **OneOwnerPerGeneration**: within a generation no two members are told the same partition.
//! * **CommittedOffsetsNeverRegress**: what was acknowledged is what is fetched, until somebody
//!   who may commits something else.
//! * **GenerationNeverRegresses**: an assigned generation is followed by larger ones only, as long
//!   as the group is there.
//! * **EveryoneIsServed**: once faults end, every member that behaves gets an assignment.
//!
//! The machine knows nothing of the wire protocol, which `net` handles. Requests bring it the
//! current topics and the groups' own settings ([`consumer::topics::View`]).

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ops::Bound;
use std::sync::Arc;

use engine::ids::{Offset, ProducerId};
use engine::time::Instant;

use crate::machine::{Machine, Observed, Outcome, Token};
use crate::primitives::STRING_BYTES_MAX;
use classic::Live;
use classic::context::ClassicContext;
use classic::member::Member;
use consumer::patterns::Amount;
use consumer::topics::View;
use offsets::OffsetTable;
use offsets::pending::Pending;
use offsets::sweep::{self, Sweep};
use records::{OffsetKey, OffsetValue, Record};
use request::{
    ANSWER_BYTES_MAX, Described, FetchOffsets, Fetched, GroupFault, Heartbeat, Join, Joined, Leave,
    Left, Reply, Request, Sync,
};
use timers::{Alarm, Timers};

pub mod assignor;
pub mod classic;
pub mod config;
pub mod consumer;
mod consumers;
mod describe;
mod footprint;
pub(crate) mod hash;
pub(crate) mod mutant;
pub(crate) mod offsets;
pub mod records;
pub mod request;
pub mod share;
pub mod streams;
pub(crate) mod table;
pub(crate) mod timers;

pub use config::GroupConfig;
pub use hash::partition_of;
pub use mutant::Mutant;
pub use table::{Group, GroupTable};

/// The machine.
pub enum Groups {}

/// The state that the log stores.
#[derive(Clone, Default)]
pub struct Replicated {
    /// Every existing group, by name.
    pub groups: GroupTable,
    /// The committed offsets, of existing groups only.
    pub offsets: OffsetTable,
    /// The offsets of open transactions, also for groups that do not exist yet.
    pub pending: Pending,
    /// The share groups, which are not among [`Replicated::groups`].
    pub shares: share::ShareGroups,
    /// The streams groups. Each is also among [`Replicated::groups`], as if it only committed offsets.
    pub streams: streams::StreamsGroups,
}

/// The state that is lost when the machine stops.
#[derive(Default)]
pub struct Volatile {
    /// Classic groups with members or pending members. Each is in [`Replicated::groups`], or its record
    /// is about to be applied.
    live: BTreeMap<Arc<str>, Live>,
    /// Consumer groups with members. Each is in [`Replicated::groups`].
    consumers: BTreeMap<Arc<str>, consumer::Volatile>,
    /// The target assignments of share groups with members.
    share_targets: BTreeMap<Arc<str>, share::members::Target>,
    /// Streams groups with members.
    streams: BTreeMap<Arc<str>, streams::Live>,
    /// The share and streams groups whose members have the longest session, until a heartbeat brings the group's own.
    untimed: BTreeSet<Arc<str>>,
    /// The topics as the newest request showed them, and what is known of regular expressions.
    topics: View,
    /// The regular expressions of consumer groups, by group, where there are any …
    patterns: BTreeMap<Arc<str>, Amount>,
    /// … and of all together.
    patterns_of_all: Amount,
    timers: Timers,
    sweep: Sweep,
    /// The last group that [`Machine::begin`] has taken up, while more may follow.
    taken_up: Option<Arc<str>>,
}

/// Longest name in a request, such as a group's, in bytes. The name still fits in the log with a
/// suffix appended.
pub const NAME_BYTES_MAX: usize = STRING_BYTES_MAX - 64;

/// Longest name of a protocol or protocol type, in bytes. Each member's response copies both, and
/// finding a member's metadata compares the names. Known clients use fewer than 30.
pub const PROTOCOL_NAME_BYTES_MAX: usize = 255;

/// One step of [`Machine::begin`] ends after so many members: some milliseconds.
const TAKEN_UP_MAX: usize = 4_096;
/// So many bytes of metadata take as long as a member.
const MEMBER_BYTES: usize = 128;

/// Most protocols that a member of a classic group offers. Consumers offer one per assignor.
/// Selecting a protocol scans all protocols of all members.
pub const PROTOCOLS_MAX: usize = 100;

/// Most protocols that the classic members of a group offer together. One LeaveGroup may remove them all.
pub const GROUP_PROTOCOLS_MAX: usize = 2 * config::MEMBERS_MAX;

/// Most bytes of one member's metadata in all these protocols. The selected protocol's metadata
/// must fit into one batch of the log. The rest stays in memory until the member leaves.
pub const PROTOCOLS_BYTES_MAX: usize = 4 * config::RECORDS_BYTES_MAX;

/// Most bytes of metadata of all members of one classic group.
pub const MEMBERS_BYTES_MAX: usize = 32 << 20;

impl Machine for Groups {
    type Config = GroupConfig;
    type Replicated = Replicated;
    type Volatile = Volatile;
    type Request = Request;
    type Reply = Reply;
    type Record = Record;
    type Effect = Infallible;

    fn begin(seen: Observed<'_, Groups>, volatile: &mut Volatile, out: &mut Outcome<Groups>) {
        let from = volatile.taken_up.take();
        if from.is_none() {
            volatile.sweep.begin(seen.config, seen.at.now, &mut volatile.timers);
            share::members::take_up(seen, volatile);
            streams::heartbeat::take_up(seen, volatile);
        }
        let mut members = 0;
        let from = from.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        for (name, group) in seen.replicated.groups.iter_from(from) {
            match group {
                Group::Classic(Some(value)) if !value.members.is_empty() => {
                    let mut live = Live::from_value(value);
                    let mut context = context(seen, name.clone(), &mut volatile.timers, out);
                    live.take_up(&mut context, value.leader.is_some());
                    members += value.members.len() + live.members_bytes() / MEMBER_BYTES;
                    volatile.live.insert(name.clone(), live);
                }
                Group::Classic(_) => {}
                Group::Consumer(group) => {
                    members += group.members().len();
                    consumers::take_up(seen, volatile, name, group);
                }
            }
            if members >= TAKEN_UP_MAX {
                volatile.taken_up = Some(name.clone());
                return;
            }
        }
    }

    fn is_beginning(volatile: &Volatile) -> bool {
        volatile.taken_up.is_some()
    }

    fn writes(request: &Request) -> bool {
        match request {
            Request::Join(_)
            | Request::Sync(_)
            | Request::Leave(_)
            | Request::ConsumerHeartbeat(_)
            | Request::CommitOffsets(_)
            | Request::DeleteOffsets(_)
            | Request::Delete(_) => true,
            Request::Share(request) => request.writes(),
            Request::Streams(request) => request.heartbeat.is_some(),
            Request::Heartbeat(_)
            | Request::Patterns(_)
            | Request::Matches(_)
            | Request::FetchOffsets(_)
            | Request::Describe(_)
            | Request::DescribeConsumers(_)
            | Request::List(_)
            | Request::See(_)
            | Request::ForgetTopics(..) => false,
        }
    }

    fn decide(
        seen: Observed<'_, Groups>,
        volatile: &mut Volatile,
        from: Token,
        request: Request,
        out: &mut Outcome<Groups>,
    ) {
        let conflict = share::name_conflict(seen.replicated, &request);
        if let Some(refusal) =
            conflict.or_else(|| streams::name_conflict(seen.replicated, &request))
        {
            return out.reply(from, refusal);
        }
        let reply = match request {
            Request::Share(request) => return share::decide(seen, volatile, from, *request, out),
            Request::Streams(request) => {
                return streams::decide(seen, volatile, from, *request, out);
            }
            Request::Join(join) => return decide_join(seen, volatile, from, join, out),
            Request::Sync(sync) => return decide_sync(seen, volatile, from, sync, out),
            Request::Heartbeat(beat) => return decide_heartbeat(seen, volatile, from, beat, out),
            Request::ConsumerHeartbeat(beat) => {
                return consumers::decide_heartbeat(seen, volatile, from, *beat, out);
            }
            Request::DescribeConsumers(names) => {
                let describe = |name| consumers::describe(seen, name);
                let size =
                    |(_, group): &(String, Result<consumer::describe::Described, GroupFault>)| {
                        match group {
                            Ok(group) => group.size(),
                            // Finding that out has cost as much as a full answer.
                            Err(GroupFault::AnswerFull) => ANSWER_BYTES_MAX,
                            Err(_) => 0,
                        }
                    };
                let full = |name| (name, Err(GroupFault::AnswerFull));
                Reply::ConsumersDescribed(until_full(names, describe, size, full))
            }
            Request::Leave(leave) => Reply::Left(decide_leave(seen, volatile, leave, out)),
            Request::CommitOffsets(commit) => {
                volatile.see(seen, commit.view.clone());
                let name = volatile.name(&commit.group);
                let live = volatile.live.get_mut(&*commit.group);
                let mut context = context(seen, name, &mut volatile.timers, out);
                let topics = &volatile.topics;
                return offsets::commit::commit(
                    seen.replicated,
                    live,
                    topics,
                    &mut context,
                    from,
                    commit,
                );
            }
            Request::FetchOffsets(groups) => {
                groups.iter().for_each(|one| volatile.see(seen, one.view.clone()));
                let fetch = |one| offsets::fetch::fetch(seen.replicated, volatile, one);
                let full = |one: FetchOffsets| Fetched {
                    group: one.group,
                    topics: Err(GroupFault::AnswerFull),
                };
                Reply::Offsets(until_full(groups, fetch, Fetched::size, full))
            }
            Request::DeleteOffsets(delete) => {
                let live = volatile.live.get(&*delete.group);
                let named = check_name(&delete.group);
                Reply::OffsetsDeleted(named.and_then(|()| {
                    let room = seen.config.records_bytes_max;
                    offsets::commit::delete(seen.replicated, live, delete, &mut out.records, room)
                }))
            }
            Request::Describe(names) => {
                let describe = |name| describe::describe(seen.replicated, volatile, name);
                let full = |name| describe::refused(name, GroupFault::AnswerFull);
                Reply::Described(until_full(names, describe, Described::size, full))
            }
            Request::List(list) => Reply::Listed(describe::list(seen.replicated, volatile, &list)),
            Request::Delete(names) => Reply::Deleted(decide_delete(seen, volatile, names, out)),
            Request::See(view) => {
                volatile.see(seen, view);
                share::state::sweep_soon(seen, volatile);
                Reply::Seen
            }
            Request::Patterns(view) => {
                volatile.see(seen, view);
                Reply::Patterns(consumers::patterns(seen, volatile))
            }
            Request::Matches(matches) => {
                volatile.topics.on_look(matches);
                Reply::Seen
            }
            Request::ForgetTopics(mut topics, view) => {
                // A machine gets all names or none. Pending offsets have no index by topic.
                topics.retain(|it| {
                    seen.replicated.offsets.has_topic(it) || !seen.replicated.pending.is_empty()
                });
                volatile.see(seen, view);
                let at = (seen.at.wall, seen.at.now);
                volatile.sweep.forget(topics, at, &mut volatile.timers);
                share::state::sweep_soon(seen, volatile);
                Reply::Forgotten
            }
        };
        out.reply(from, reply);
    }

    /// One alarm; the others stay due. Each may look at all members of its group, or fill a batch.
    fn expire(seen: Observed<'_, Groups>, volatile: &mut Volatile, out: &mut Outcome<Groups>) {
        let Some(alarm) = volatile.timers.due(seen.at.now) else { return };
        let name = match &alarm {
            Alarm::Sweep => return sweep::step(seen, volatile, &mut out.records),
            Alarm::Consumer(name) => return consumers::on_alarm(seen, volatile, name, out),
            Alarm::ShareSweep => return share::state::sweep(seen, volatile, out),
            Alarm::ShareSession(name, member) => {
                return share::members::on_silence(seen, volatile, (name, member), out);
            }
            Alarm::StreamsMember(name, member) => {
                return streams::heartbeat::on_timeout(seen, volatile, (name, member), out);
            }
            Alarm::Join(name) | Alarm::Sync(name) | Alarm::Session(name, _) => name.clone(),
        };
        let Some(live) = volatile.live.get_mut(&name) else { return };
        let mut context = context(seen, name.clone(), &mut volatile.timers, out);
        match &alarm {
            Alarm::Join(_) => live.on_join_alarm(&mut context),
            Alarm::Sync(_) => live.on_sync_alarm(&mut context),
            Alarm::Session(_, member) => live.on_session_alarm(&mut context, member),
            _ => unreachable!("handled above"),
        }
        volatile.tidy(&name);
    }

    fn deadline(volatile: &Volatile) -> Option<Instant> {
        volatile.timers.first()
    }

    fn apply(replicated: &mut Replicated, at: Offset, record: &Record) {
        match record {
            Record::Offset(key, Some(value)) => replicated.commit(key, at, value),
            Record::Offset(key, None) => {
                replicated.pending.supersede(key, at);
                replicated.offsets.remove(&key.group, &key.topic, key.partition);
            }
            Record::Classic(name, value) => {
                // A log written by other software may leave offsets behind. Ringbolt deletes them
                // first.
                let keeps_name = replicated.keeps_name(name);
                replicated.groups.apply_classic(name, value.as_ref(), keeps_name);
            }
            Record::Consumer(record) => {
                let keeps_name = replicated.keeps_name(&record.group);
                replicated.groups.apply_consumer(&record.group, &record.change, keeps_name);
            }
            Record::Share(record) => share::apply(&mut replicated.shares, record),
            Record::Streams(record) => streams::apply(replicated, record),
            Record::Unknown(_) => {}
        }
    }

    fn apply_pending(
        replicated: &mut Replicated,
        at: Offset,
        producer: ProducerId,
        record: &Record,
    ) {
        // Transactions commit offsets and nothing else.
        if let Record::Offset(key, Some(value)) = record {
            replicated.pending.put(producer, key, at, value);
        }
    }

    fn apply_end(replicated: &mut Replicated, producer: ProducerId, commit: bool) {
        for (group, offsets) in replicated.pending.end(producer).into_iter().filter(|_| commit) {
            let mut key = OffsetKey { group, topic: String::new(), partition: 0 };
            for (place, at, value) in offsets {
                (key.topic, key.partition) = place;
                replicated.commit(&key, at, &value);
            }
        }
    }
}

impl Replicated {
    /// Whether [`Request::ForgetTopics`] may find something of these topics. That request looks at all offsets.
    pub fn may_have_any(&self, topics: &[Arc<str>]) -> bool {
        !self.pending.is_empty()
            || !self.shares.is_empty()
            || topics.iter().any(|topic| self.offsets.has_topic(topic))
    }

    /// Whether the name stays when its classic or consumer group ends.
    fn keeps_name(&self, group: &str) -> bool {
        self.offsets.has_group(group) || self.streams.contains_key(group)
    }

    /// Applies a committed offset whose record is at `at`.
    fn commit(&mut self, key: &OffsetKey, at: Offset, value: &OffsetValue) {
        self.pending.supersede(key, at);
        let name = self.groups.name_of(&key.group);
        self.offsets.put(&name, &key.topic, key.partition, value);
    }
}

/// Answers about several groups, until the answer is full.
fn until_full<Q, A>(
    asked: Vec<Q>,
    tell: impl Fn(Q) -> A,
    size: impl Fn(&A) -> usize,
    full: impl Fn(Q) -> A,
) -> Vec<A> {
    let mut left = ANSWER_BYTES_MAX;
    let one = |question| {
        if left == 0 {
            return full(question);
        }
        let answer = tell(question);
        left = left.saturating_sub(size(&answer));
        answer
    };
    asked.into_iter().map(one).collect()
}

impl Volatile {
    /// A group's name, shared with its live state: each timer holds it.
    fn name(&self, group: &str) -> Arc<str> {
        self.live.get_key_value(group).map_or_else(|| group.into(), |(name, _)| name.clone())
    }

    /// Drops a classic group's live state, with its timers.
    fn dissolve(&mut self, seen: Observed<'_, Groups>, name: &str, out: &mut Outcome<Groups>) {
        if let Some((name, mut live)) = self.live.remove_entry(name) {
            live.dissolve(&mut context(seen, name, &mut self.timers, out));
        }
    }

    /// Drops a group's live state once it is no longer needed.
    fn tidy(&mut self, name: &str) {
        if self.live.get(name).is_some_and(Live::is_over) {
            self.live.remove(name);
            self.timers.unset(&Alarm::Join(name.into()));
            self.timers.unset(&Alarm::Sync(name.into()));
        }
    }
}

fn context<'a>(
    seen: Observed<'a, Groups>,
    group: Arc<str>,
    timers: &'a mut Timers,
    out: &'a mut Outcome<Groups>,
) -> ClassicContext<'a> {
    let written = match seen.replicated.groups.get(&group) {
        Some(Group::Classic(value)) => value.cloned(),
        Some(Group::Consumer(_)) | None => None,
    };
    ClassicContext { config: seen.config, at: seen.at, group, written, timers, out }
}

fn check_name(group: &str) -> Result<(), GroupFault> {
    (!group.is_empty()).then_some(()).ok_or(GroupFault::InvalidGroupId)
}

/// Validates a join: its names must fit into the log, and its session timeout must be in bounds.
fn check_join(seen: Observed<'_, Groups>, join: &Join) -> Result<(), GroupFault> {
    check_name(&join.group)?;
    let millis = |limit: std::time::Duration| i64::try_from(limit.as_millis()).unwrap_or(i64::MAX);
    let bounds = millis(seen.config.session_min)..=millis(seen.config.session_max);
    if !bounds.contains(&join.session_ms.into()) {
        return Err(GroupFault::InvalidSessionTimeout);
    }
    let names = [&join.group, &join.member, &join.client_id, &join.client_host];
    let protocols = join.protocols.iter().map(|protocol| &protocol.name);
    let is_long = names.into_iter().chain(&join.instance).any(|name| name.len() > NAME_BYTES_MAX)
        || protocols.chain([&join.protocol_type]).any(|name| name.len() > PROTOCOL_NAME_BYTES_MAX)
        || join.protocols.len() > PROTOCOLS_MAX
        || classic::member::bytes(&join.protocols) > PROTOCOLS_BYTES_MAX;
    if is_long { Err(GroupFault::InvalidRequest) } else { Ok(()) }
}

/// Refuses a member if other members have used up the limit on metadata or on protocols.
fn check_room(volatile: &Volatile, join: &Join) -> Result<(), GroupFault> {
    let Some(live) = volatile.live.get(&*join.group) else { return Ok(()) };
    let others = live.members_bytes() - live.members().get(&*join.member).map_or(0, Member::bytes);
    let place = join.instance.as_deref().and_then(|instance| live.static_member(instance));
    let known = live.members().get(place.map_or(&*join.member, |id| &**id));
    let more = join.protocols.len().saturating_sub(known.map_or(0, |it| it.protocols().len()));
    let fits = others + classic::member::bytes(&join.protocols) <= MEMBERS_BYTES_MAX
        && (more == 0 || live.protocol_count() + more <= GROUP_PROTOCOLS_MAX);
    fits.then_some(()).ok_or(GroupFault::GroupMaxSizeReached)
}

fn decide_join(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    from: Token,
    mut join: Join,
    out: &mut Outcome<Groups>,
) {
    volatile.see(seen, std::mem::take(&mut join.topics));
    // A consumer or streams group without members makes room for a classic one.
    let (mut is_there, mut makes_room) = (volatile.live.contains_key(&*join.group), Vec::new());
    let found = seen.replicated.groups.find(&join.group);
    let checked = check_join(seen, &join).and_then(|()| check_room(volatile, &join));
    match found {
        Some((name, Group::Consumer(group))) if group.members().len() > 0 && checked.is_ok() => {
            let joined = consumers::decide_join(seen, volatile, (name, group), join, out);
            return out.reply(from, Reply::Joined(joined));
        }
        Some((name, Group::Consumer(group))) => {
            let gone = |change| Record::Consumer(consumer::Record { group: name.clone(), change });
            makes_room.extend(group.tombstones().into_iter().map(gone));
        }
        Some((name, _)) if streams::find(seen.replicated, name).is_some() => {
            makes_room.extend(streams::StreamsGroup::tombstones(name));
        }
        Some((_, Group::Classic(_))) => is_there = true,
        None => {}
    }
    let known = match is_there || join.member.is_empty() {
        true => Ok(()),
        false => Err(GroupFault::UnknownMemberId),
    };
    if let Err(why) = checked.and(known) {
        return out
            .reply(from, Reply::Joined(Joined { member: join.member, generation: Err(why) }));
    }
    let name = volatile.name(&join.group);
    let live = volatile.live.entry(name.clone()).or_insert_with(|| match found {
        Some((_, Group::Classic(Some(value)))) => Live::from_value(value),
        _ => Live::new(seen.at.wall),
    });
    let before = out.records.len();
    let mut context = context(seen, name.clone(), &mut volatile.timers, out);
    live.join(&mut context, from, join);
    if !is_there && !live.is_over() {
        if context.out.records.len() == before {
            // The group exists from now on, and appears in lists of groups.
            context.remember(Live::new(seen.at.wall).to_value());
        }
        context.out.records.splice(before..before, makes_room);
    }
    volatile.tidy(&name);
}

fn decide_sync(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    from: Token,
    mut sync: Sync,
    out: &mut Outcome<Groups>,
) {
    volatile.see(seen, std::mem::take(&mut sync.topics));
    if let Some(found) = consumers::find(seen.replicated, &sync.group) {
        return out.reply(from, Reply::Synced(consumers::decide_sync(seen, volatile, found, sync)));
    }
    let name = volatile.name(&sync.group);
    let found = check_name(&name)
        .and_then(|()| volatile.live.get_mut(&name).ok_or(GroupFault::UnknownMemberId));
    match found {
        Ok(live) => {
            live.sync(&mut context(seen, name.clone(), &mut volatile.timers, out), from, sync);
            volatile.tidy(&name);
        }
        Err(why) => out.reply(from, Reply::Synced(Err(why))),
    }
}

fn decide_heartbeat(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    from: Token,
    mut beat: Heartbeat,
    out: &mut Outcome<Groups>,
) {
    volatile.see(seen, std::mem::take(&mut beat.topics));
    if let Some(found) = consumers::find(seen.replicated, &beat.group) {
        let answer = consumers::decide_classic_heartbeat(seen, volatile, found, beat);
        return match answer {
            // Soft state: its session goes on.
            Ok(()) => out.reply_now(from, Reply::Heartbeat(Ok(()))),
            Err(why) => out.reply(from, Reply::Heartbeat(Err(why))),
        };
    }
    let name = volatile.name(&beat.group);
    let found = check_name(&name)
        .and_then(|()| volatile.live.get_mut(&name).ok_or(GroupFault::UnknownMemberId));
    match found {
        Ok(live) => {
            live.heartbeat(&mut context(seen, name, &mut volatile.timers, out), from, &beat)
        }
        Err(why) => out.reply(from, Reply::Heartbeat(Err(why))),
    }
}

fn decide_leave(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    mut leave: Leave,
    out: &mut Outcome<Groups>,
) -> Result<Vec<Left>, GroupFault> {
    check_name(&leave.group)?;
    volatile.see(seen, std::mem::take(&mut leave.topics));
    if let Some(found) = consumers::find(seen.replicated, &leave.group) {
        return Ok(consumers::decide_leave(seen, volatile, found, leave, out));
    }
    let name = volatile.name(&leave.group);
    let Some(live) = volatile.live.get_mut(&name) else {
        let nobody = leave.members.into_iter().map(|leaver| Left {
            member: leaver.member,
            instance: leaver.instance,
            fault: Some(GroupFault::UnknownMemberId),
        });
        return Ok(nobody.collect());
    };
    let left =
        live.leave(&mut context(seen, name.clone(), &mut volatile.timers, out), leave.members);
    volatile.tidy(&name);
    Ok(left)
}

fn decide_delete(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    mut names: Vec<String>,
    out: &mut Outcome<Groups>,
) -> Vec<(String, Option<GroupFault>)> {
    // A duplicate name would be deleted twice.
    names.sort_unstable();
    names.dedup();
    let mut room = seen.config.records_bytes_max;
    let delete = |name: String| {
        let fault = describe::delete(seen, volatile, &name, out, &mut room).err();
        (name, fault)
    };
    names.into_iter().map(delete).collect()
}
