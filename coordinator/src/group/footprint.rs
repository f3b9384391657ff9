//! Estimates of the memory that groups take, and that a request would add.
//!
//! Both use the same weights. State that a request adds for free must be paid for by an earlier one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::classic::member::{self, Member};
use super::classic::subscription::read_topics;
use super::classic::{CONSUMER, Live};
use super::config::RECORDS_BYTES_MAX;
use super::consumer::embedded::ENTRIES_MAX;
use super::consumer::names::stored_bytes;
use super::consumer::records::MemberValue;
use super::consumer::topics::{Postponed, Topics};
use super::consumer::{ConsumerGroup, JOIN_EPOCH};
use super::offsets::{METADATA_BYTES, pending, topic_bytes};
use super::records::ClassicValue;
use super::request::{CommitOffsets, ConsumerHeartbeat, Join, Request};
use super::{Group, Groups, Replicated, Volatile, consumers};
use crate::machine::{Footprint, LISTED_WEIGHT};

/// Bytes of each thing beyond its strings.
const GROUP_BYTES: usize = 512;
const MEMBER_BYTES: usize = 1 << 10;
const OFFSET_BYTES: usize = 160 + METADATA_BYTES;
/// A consumer group has several trees, even without members.
const CONSUMER_GROUP_BYTES: usize = 3 << 10;
/// So has a classic group with members.
const CLASSIC_GROUP_BYTES: usize = 3 << 10;
/// An assigned partition, if it is its member's only one of the topic. Another assignor or another member
/// can bring that about for all partitions at once.
const ASSIGNED_BYTES: usize = 480;
const NAME_BYTES: usize = 64;
const PROTOCOL_BYTES: usize = 256;
/// The part of [`MEMBER_BYTES`] that is for a classic member's assignment.
const ASSIGNMENT_BYTES: usize = 256;
/// A subscription takes several times its length once its names are read.
const METADATA_WEIGHT: usize = 4;
/// A group's name of up to this many bytes is part of the weights above.
const SHORT_NAME_BYTES: usize = 255;

/// The charge for a long group name, for each offset. The name is stored once, but each record has it.
fn name_per_offset(name: &str) -> usize {
    name.len().saturating_sub(SHORT_NAME_BYTES)
}

/// The same for each member, which has three records, or a timer that is found by comparing the name.
/// A long member id costs as much.
fn name_per_member(name: &str) -> usize {
    3 * name_per_offset(name)
}

impl Footprint for Groups {
    fn sizes<'s>(
        replicated: &'s Replicated,
        volatile: &'s Volatile,
        from: Bound<&'s str>,
    ) -> impl Iterator<Item = (&'s str, usize)> {
        let stored = replicated.groups.iter_from(from).map(|(name, group)| {
            let each = name_per_member(name);
            let own = match group {
                Group::Classic(value) => value
                    .map_or(0, |it| stored_group(it) + it.members.len() * each)
                    .max(volatile.live.get(name).map_or(0, |live| classic_group(live, each))),
                Group::Consumer(group) => {
                    CONSUMER_GROUP_BYTES
                        + consumer_group(group)
                        + group.members().len() * each
                        + group.matched_bytes()
                        + group.patterns().names * NAME_BYTES
                }
            };
            let (count, strings) = replicated.offsets.size_of(name);
            let offsets = count * (OFFSET_BYTES + name_per_offset(name)) + strings;
            let streams =
                replicated.streams.get(name).map_or(0, |it| it.bytes(volatile.streams.get(name)));
            (&**name, listed(name) + own + streams + offsets)
        });
        let pending = replicated.pending.sizes(from);
        let shares = replicated.shares.range::<str, _>((from, Bound::Unbounded));
        let mut shares = shares.map(|(name, group)| (&**name, group.bytes(name))).peekable();
        // All are in order, and a group may be in more than one.
        let (mut stored, mut pending) = (stored.peekable(), pending.peekable());
        std::iter::from_fn(move || {
            let firsts = [stored.peek(), pending.peek(), shares.peek()];
            let name = firsts.into_iter().flatten().map(|it| it.0).min()?;
            let is_it = |it: &(&str, usize)| it.0 == name;
            let parts = [stored.next_if(is_it), pending.next_if(is_it), shares.next_if(is_it)];
            Some((name, parts.into_iter().flatten().map(|it| it.1).sum()))
        })
    }

    fn growth(replicated: &Replicated, volatile: &Volatile, request: &Request) -> usize {
        let new = |name: &str| if replicated.groups.contains(name) { 0 } else { listed(name) };
        match request {
            Request::Share(it) => it.growth(replicated),
            Request::Streams(it) => it.growth(replicated, volatile),
            Request::Join(it) => {
                let has_trees = consumers::find(replicated, &it.group).is_some()
                    || volatile.live.get(&*it.group).is_some_and(has_members);
                new(&it.group)
                    + if has_trees { 0 } else { CLASSIC_GROUP_BYTES }
                    + join(replicated, volatile, it)
            }
            Request::ConsumerHeartbeat(it) if it.beat.epoch >= 0 => {
                let converts =
                    volatile.live.get(&*it.group).filter(|_| it.beat.epoch == JOIN_EPOCH);
                let topics = &*it.topics.at_least(&volatile.topics);
                let classic = converts.map_or(0, |live| conversion(live, topics));
                let own =
                    consumers::find(replicated, &it.group).map_or(CONSUMER_GROUP_BYTES, |_| 0);
                new(&it.group) + own + classic + heartbeat(replicated, volatile, it, topics)
            }
            Request::CommitOffsets(it) => new(&it.group) + commit(replicated, it),
            Request::Sync(it) => it.assignments.iter().map(|(_, one)| assignment(one)).sum(),
            _ => 0,
        }
    }

    fn postpone_growth(replicated: &Replicated, request: &mut Request) -> bool {
        match request {
            Request::ConsumerHeartbeat(it) => consumers::find(replicated, &it.group)
                .is_some_and(|(_, group)| it.topics.postpone(it.beat.postponable(group))),
            Request::Join(it) => {
                consumers::find(replicated, &it.group).is_some()
                    && it.topics.postpone(Postponed::Matches)
            }
            _ => false,
        }
    }
}

fn listed(name: &str) -> usize {
    GROUP_BYTES + LISTED_WEIGHT * name.len()
}

fn len(text: &Option<impl AsRef<str>>) -> usize {
    text.as_ref().map_or(0, |text| text.as_ref().len())
}

/// By how much a member's strings grow. None pays for another: one that a request omits stays as it is.
fn longer<const N: usize>(new: [usize; N], old: [usize; N]) -> usize {
    new.into_iter().zip(old).map(|(new, old)| new.saturating_sub(old)).sum()
}

fn names(all: impl IntoIterator<Item = impl AsRef<str>>) -> usize {
    all.into_iter().map(|name| NAME_BYTES + name.as_ref().len()).sum()
}

/// The partitions of a topic, if it exists.
fn partitions<Id>(topic: Option<(Id, i32)>) -> usize {
    topic.map_or(0, |(_, count)| count as usize)
}

fn assignment(bytes: &[u8]) -> usize {
    bytes.len().saturating_sub(ASSIGNMENT_BYTES)
}

fn classic_member(it: &Member) -> usize {
    MEMBER_BYTES
        + it.protocols().len() * PROTOCOL_BYTES
        + METADATA_WEIGHT * (it.bytes() + it.client_id.len() + len(&it.instance))
}

/// The last assigned generation, which stays while members change. Its members count as the live ones
/// that the next load makes of them.
fn stored_group(value: &ClassicValue) -> usize {
    let members = value.members.iter().map(|it| {
        let strings =
            len(&value.protocol) + it.subscription.len() + it.client_id.len() + len(&it.instance);
        MEMBER_BYTES
            + PROTOCOL_BYTES
            + METADATA_WEIGHT * strings
            + name_per_member(&it.id)
            + assignment(&it.assignment)
    });
    let trees = if value.members.is_empty() { 0 } else { CLASSIC_GROUP_BYTES };
    trees + LISTED_WEIGHT * value.protocol_type.len() + members.sum::<usize>()
}

fn has_members(live: &Live) -> bool {
    live.members().len() + live.pending_and_type().0 > 0
}

fn classic_group(live: &Live, each: usize) -> usize {
    let members = live
        .members()
        .iter()
        .map(|(id, it)| name_per_member(id) + classic_member(it) + assignment(&it.assignment));
    let (pending, protocol_type) = live.pending_and_type();
    members.sum::<usize>()
        + if has_members(live) { CLASSIC_GROUP_BYTES } else { 0 }
        + live.subscribed_bytes()
        + pending * MEMBER_BYTES
        + (live.members().len() + pending) * each
        + LISTED_WEIGHT * protocol_type.len()
}

/// The growth of a classic group that becomes a consumer group: its assignments and subscriptions are
/// read then, four bytes to a partition or a name. The broker assigns the topics that they subscribe to.
fn conversion(live: &Live, topics: &dyn Topics) -> usize {
    let entries = |bytes: fn(&Member) -> usize| {
        live.members().values().map(bytes).sum::<usize>().min(RECORDS_BYTES_MAX) / 4
    };
    // All protocols count, whichever is chosen.
    let offered = || live.members().values().flat_map(Member::protocols);
    // A group with more metadata is not converted, and reading it would cost much.
    let metadata: usize = offered().map(|it| it.metadata.len()).sum();
    if metadata > RECORDS_BYTES_MAX {
        return 0;
    }
    let wanted = offered().filter_map(|it| read_topics(&it.metadata).ok());
    let wanted = Vec::from_iter(wanted.flat_map(|all| all.map_while(Result::ok)));
    let known = wanted.iter().filter_map(|it| topics.by_name(it));
    let subscribed: usize = BTreeMap::from_iter(known).into_values().map(|it| it as usize).sum();
    // All other metadata may be partitions that a member claims to own. They need not exist.
    let claimed = (metadata - wanted.iter().map(|it| it.len()).sum::<usize>()) / 4;
    (entries(|it| it.assignment.len()) + subscribed + claimed) * ASSIGNED_BYTES
        + entries(Member::bytes) * NAME_BYTES
        + live.members().keys().map(|id| id.len()).sum::<usize>()
}

/// Members share their topics in memory, but the log has them once for each, and a load reads them all.
fn consumer_member(it: &MemberValue) -> usize {
    let protocols = it.classic.iter().flat_map(|classic| &classic.protocols);
    let metadata: usize = protocols.clone().map(|(name, bytes)| name.len() + bytes.len()).sum();
    MEMBER_BYTES
        + len(&it.pattern)
        + it.topics.bytes()
        + protocols.count() * PROTOCOL_BYTES
        + METADATA_WEIGHT * (metadata + it.client_id.len() + len(&it.instance) + len(&it.rack))
}

fn consumer_group(group: &ConsumerGroup) -> usize {
    // By topic: the partitions in targets, and those that members hold. A partition that moves is in both,
    // and counts once. A member keeps what it does not give up, whatever the targets are.
    let mut topics = BTreeMap::<_, (usize, usize)>::new();
    for (id, _) in group.members() {
        for (topic, all) in group.target(id).iter() {
            topics.entry(*topic).or_default().0 += all.len();
        }
        let current = group.current(id);
        for (topic, all) in current.assigned.iter().chain(&current.revoking) {
            topics.entry(*topic).or_default().1 += all.len();
        }
    }
    let assigned = topics.into_values().map(|(target, held)| target.max(held) * ASSIGNED_BYTES);
    let members = group
        .members()
        .map(|(id, member)| id.len() + name_per_member(id) + consumer_member(member));
    members.chain(assigned).chain(group.lists().map(|list| names(list.iter()))).sum()
}

/// The growth that the group's next request brings about, because topics have changed.
fn due(
    volatile: &Volatile,
    group: &ConsumerGroup,
    life: &super::consumer::Volatile,
    view: &dyn Topics,
) -> usize {
    let matched = match view.postponed() {
        Postponed::Nothing => group.unresolved(life, &volatile.topics, view),
        Postponed::Matches => Vec::new(),
        Postponed::Target => return 0,
    };
    let partitions = group.untargeted(life, view);
    let new = matched.iter().map(|(name, count)| NAME_BYTES + name + count * ASSIGNED_BYTES);
    new.sum::<usize>() + partitions * ASSIGNED_BYTES
}

fn join(replicated: &Replicated, volatile: &Volatile, join: &Join) -> usize {
    let live = volatile.live.get(&*join.group);
    let consumers = consumers::find(replicated, &join.group).map(|(_, group)| group);
    // A static member that has restarted comes without an id, and takes its own place.
    let instance = join.instance.as_deref().filter(|_| join.member.is_empty());
    let own_id = instance.and_then(|instance| match consumers {
        Some(group) => group.static_member(instance),
        None => live?.static_member(instance),
    });
    let id = own_id.map_or(&*join.member, |id| &**id);
    let offered = |count, bytes| count * PROTOCOL_BYTES + METADATA_WEIGHT * bytes;
    let classic = live.and_then(|live| live.members().get(id)).map(|it| {
        (offered(it.protocols().len(), it.bytes()), [it.client_id.len(), len(&it.instance)])
    });
    let converted = || {
        let it = consumers?.member(id)?;
        let protocols = it.classic.iter().flat_map(|classic| &classic.protocols);
        let protocols = protocols.map(|(name, bytes)| offered(1, name.len() + bytes.len()));
        Some((protocols.sum(), [it.client_id.len(), len(&it.instance)]))
    };
    let known = classic.or_else(converted);
    let (protocols, strings) = known.unwrap_or_default();
    let of_id = |id: &str| id.len() + name_per_member(id);
    // A consumer group makes an id from all of this string.
    let prefix = join.instance.as_ref().unwrap_or(&join.client_id);
    let new_id = if join.member.is_empty() && consumers.is_some() { prefix } else { &join.member };
    let own = known.map_or(MEMBER_BYTES + name_per_member(&join.group), |_| 0)
        + of_id(new_id).saturating_sub(known.map_or(0, |_| of_id(id)))
        + offered(join.protocols.len(), member::bytes(&join.protocols)).saturating_sub(protocols)
        + METADATA_WEIGHT * longer([join.client_id.len(), len(&join.instance)], strings);
    let known_type = match consumers {
        Some(group) if group.members().len() > 0 => CONSUMER.len(),
        _ => live.map_or(0, |live| live.pending_and_type().1.len()),
    };
    // In a consumer group the broker keeps a classic member's topics, and assigns them.
    let assigned = || {
        let group = consumers?;
        let (known, topics) = (group.member(id), &*join.topics.at_least(&volatile.topics));
        let wanted = read_topics(&join.protocols.first()?.metadata).ok()?.map_while(Result::ok);
        let wanted = BTreeSet::from_iter(wanted.take(ENTRIES_MAX));
        // Even a shorter list is a copy, if the member has shared its last one.
        let is_same = known.is_some_and(|it| it.topics.iter().eq(&wanted));
        let list = if is_same { 0 } else { names(&wanted) };
        let new = wanted.iter().filter(|name| known.is_none_or(|it| !it.topics.contains(**name)));
        let counts =
            new.map(|name| name.len() + 1 + partitions(topics.by_name(name)) * ASSIGNED_BYTES);
        let due = due(volatile, group, volatile.consumers.get(&*join.group)?, topics);
        Some(due + list + counts.sum::<usize>())
    };
    assigned().unwrap_or(0)
        + own
        + LISTED_WEIGHT * join.protocol_type.len().saturating_sub(known_type)
}

fn heartbeat(
    replicated: &Replicated,
    volatile: &Volatile,
    ConsumerHeartbeat { group, beat, .. }: &ConsumerHeartbeat,
    topics: &dyn Topics,
) -> usize {
    let (life, each) = (volatile.consumers.get(&**group), name_per_member(group));
    let group = consumers::find(replicated, group).map(|(_, group)| group);
    let due = group.zip(life).map_or(0, |(group, life)| due(volatile, group, life, topics));
    let member = group.and_then(|group| group.member(&beat.member));
    let strings = [beat.client_id.len(), len(&beat.instance), len(&beat.rack)];
    let known = member.map(|it| [it.client_id.len(), len(&it.instance), len(&it.rack)]);
    let own = member
        .map_or(MEMBER_BYTES + each + beat.member.len() + name_per_member(&beat.member), |_| 0)
        + METADATA_WEIGHT * longer(strings, known.unwrap_or_default())
        + longer(
            [len(&beat.pattern), stored_bytes(beat.topics.iter().flatten())],
            member.map_or([0, 0], |it| [len(&it.pattern), it.topics.bytes()]),
        );
    // The members of a group mostly want the same.
    let like = member.or_else(|| Some(group?.members().next()?.1));
    let assigned = |name: &String| partitions(topics.by_name(name));
    let is_new = |name: &&String| like.is_none_or(|it| !it.topics.contains(*name));
    let list = beat
        .topics
        .as_ref()
        .filter(|all| like.is_none_or(|it| !it.topics.iter().eq(BTreeSet::from_iter(*all))));
    let pattern = beat
        .pattern
        .as_deref()
        .filter(|text| like.is_none_or(|it| it.pattern.as_deref() != Some(text)));
    let found = pattern.and_then(|text| {
        topics.matching(text).or_else(|| volatile.topics.searched(text))?.topics.ok()
    });
    // Other clients' hidden topics must not make a join expensive.
    let matched = found.iter().flat_map(|all| all.iter());
    let matched = Vec::from_iter(matched.filter(|name| topics.is_visible(name)));
    let wanted = list.into_iter().flatten().filter(is_new).chain(matched.iter().copied());
    own + list.map_or(0, names)
        + due
        + names(&matched)
        + wanted.map(assigned).sum::<usize>() * ASSIGNED_BYTES
}

fn commit(replicated: &Replicated, commit: &CommitOffsets) -> usize {
    let is_pending = commit.transactional;
    let committed = replicated.offsets.lookup(&commit.group);
    let mut bytes = if is_pending { pending::producer_bytes(&commit.group) } else { 0 };
    for (topic, all) in &commit.topics {
        let mut name = topic_bytes(topic);
        for one in all {
            let metadata = len(&one.metadata);
            bytes += match committed(topic, one.partition) {
                _ if is_pending => pending::offset_bytes(&commit.group, topic, metadata),
                Some(old) => metadata.saturating_sub(old.metadata().len().max(METADATA_BYTES)),
                None => {
                    OFFSET_BYTES
                        + name_per_offset(&commit.group)
                        + metadata
                        + std::mem::take(&mut name)
                }
            };
        }
    }
    bytes
}
