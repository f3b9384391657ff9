//! DescribeGroups, ListGroups and DeleteGroups.

use std::sync::Arc;

use super::classic::member::Member;
use super::classic::{CONSUMER, Live, Phase};
use super::consumer;
use super::offsets::sweep::TOMBSTONE_BYTES;
use super::records::{OffsetKey, Record};
use super::request::{Described, DescribedMember, GroupFault, List, Listed};
use super::{Group, Groups, Replicated, Volatile, share, streams};
use crate::machine::{Observed, Outcome};

/// Kafka's name of a group that is not there.
const DEAD: &str = "Dead";

/// Describes a classic group. A group of another type counts as missing here.
pub(super) fn describe(replicated: &Replicated, volatile: &Volatile, name: String) -> Described {
    let found = replicated.groups.get(&name);
    let is_classic = |group: &Group<'_>| {
        matches!(group, Group::Classic(_)) && streams::find(replicated, &name).is_none()
    };
    let Some(group) = found.filter(is_classic) else {
        let fault = match found {
            Some(_) => Some(GroupFault::OtherType),
            None if replicated.shares.contains_key(&*name) => Some(GroupFault::OtherType),
            None => Some(GroupFault::GroupIdNotFound),
        };
        return Described { fault, ..refused(name, GroupFault::GroupIdNotFound) };
    };
    let (state, protocol_type) = standing(group, volatile.live.get(&*name));
    let stable = volatile.live.get(&*name).filter(|live| live.phase() == Phase::Stable);
    let protocol = stable.and_then(Live::protocol);
    let member = |(id, member): (&Arc<str>, &Member)| DescribedMember {
        id: id.to_string(),
        instance: member.instance.clone(),
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        metadata: member.metadata(protocol).to_vec(),
        assignment: stable.map(|_| member.assignment.to_vec()).unwrap_or_default(),
    };
    let members = volatile.live.get(&*name).map(|live| live.members().iter().map(member).collect());
    Described {
        state,
        fault: None,
        protocol_type: protocol_type.into(),
        protocol: protocol.unwrap_or_default().into(),
        members: members.unwrap_or_default(),
        group: name,
    }
}

/// A description that carries only an error.
pub(super) fn refused(group: String, fault: GroupFault) -> Described {
    let (protocol_type, protocol) = Default::default();
    let (fault, members) = (Some(fault), Vec::new());
    Described { group, fault, state: DEAD, protocol_type, protocol, members }
}

/// A group's state and protocol type.
fn standing<'a>(group: Group<'a>, live: Option<&'a Live>) -> (&'static str, &'a str) {
    match (group, live) {
        (Group::Consumer(group), _) => (group.state().name(), CONSUMER),
        (_, Some(live)) => (live.phase().name(), live.protocol_type().unwrap_or_default()),
        (Group::Classic(Some(value)), None) => (Phase::Empty.name(), &value.protocol_type),
        (Group::Classic(None), None) => (Phase::Empty.name(), ""),
    }
}

/// The groups that are in one of the states and of one of the types.
pub(super) fn list(replicated: &Replicated, volatile: &Volatile, asked: &List) -> Vec<Listed> {
    let among = |names: &[String], name: &str| {
        names.is_empty() || names.iter().any(|one| one.eq_ignore_ascii_case(name))
    };
    let listed = replicated.groups.iter().filter_map(|(name, group)| {
        let ((state, protocol_type), group_type) = match streams::find(replicated, name) {
            Some((_, it)) => (
                (it.state_name(volatile.streams.get(name)), streams::TYPE_NAME),
                streams::TYPE_NAME,
            ),
            None => (standing(group, volatile.live.get(name)), group.type_name()),
        };
        (among(&asked.states, state) && among(&asked.types, group_type)).then(|| Listed {
            group: name.to_string(),
            protocol_type: protocol_type.into(),
            state,
            group_type,
        })
    });
    let is_wanted =
        |state: &str, kind: &str| among(&asked.states, state) && among(&asked.types, kind);
    listed.chain(share::list(replicated, is_wanted)).collect()
}

/// Deletes an empty group and its offsets. If that takes more than `room` bytes of records, deletes
/// as much as fits, and the client retries.
pub(super) fn delete(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    name: &str,
    out: &mut Outcome<Groups>,
    room: &mut usize,
) -> Result<(), GroupFault> {
    let replicated = seen.replicated;
    let Some(group) = replicated.groups.get(name) else {
        return share::delete(seen, name, out, room);
    };
    let is_used = match group {
        Group::Classic(_) => {
            volatile.live.get(name).is_some_and(|live| live.phase() != Phase::Empty)
        }
        Group::Consumer(group) => group.members().len() > 0,
    };
    let of_streams = replicated.streams.get_key_value(name);
    if is_used || of_streams.is_some_and(|(_, it)| !it.members.is_empty()) {
        return Err(GroupFault::NonEmptyGroup);
    }
    // A client that was given an id and has not come yet has to ask anew.
    volatile.dissolve(seen, name, out);
    let records = &mut out.records;
    let committed =
        replicated.offsets.of_group(name).map(|(topic, partition, _)| (&**topic, partition));
    // Pending offsets of open transactions are deleted too.
    let offset = replicated.offsets.lookup(name);
    let pending =
        replicated.pending.of_group(name).filter(|&(topic, at)| offset(topic, at).is_none());
    for (topic, partition) in committed.chain(pending) {
        let bytes = name.len() + topic.len() + TOMBSTONE_BYTES;
        *room = room.checked_sub(bytes).ok_or(GroupFault::AnswerFull)?;
        let key = OffsetKey { group: name.into(), topic: topic.into(), partition };
        records.push(Record::Offset(key, None));
    }
    let changes = match group {
        Group::Classic(_) => Vec::new(),
        Group::Consumer(group) => group.tombstones(),
    };
    let more = Vec::from_iter(
        of_streams.into_iter().flat_map(|it| streams::StreamsGroup::tombstones(it.0)),
    );
    let bytes = (changes.len().max(1) + more.len()) * (name.len() + TOMBSTONE_BYTES);
    *room = room.checked_sub(bytes).ok_or(GroupFault::AnswerFull)?;
    records.extend(more);
    match group {
        Group::Classic(_) => records.push(Record::Classic(name.into(), None)),
        Group::Consumer(_) => {
            let name: Arc<str> = name.into();
            let gone = |change| consumer::Record { group: name.clone(), change };
            records.extend(changes.into_iter().map(gone).map(Record::Consumer));
        }
    }
    Ok(())
}
