//! Estimates of the memory that groups take, and that a request would add.

use std::collections::BTreeSet;

use super::classic::Live;
use super::classic::member::{self, Member};
use super::consumer::ConsumerGroup;
use super::consumer::records::MemberValue;
use super::consumer::topics::Topics;
use super::request::{CommitOffsets, ConsumerHeartbeat, Join, Request};
use super::{Group, Groups, Hard, Soft, consumers};
use crate::machine::{Footprint, LISTED_WEIGHT};

/// Bytes of each thing beyond its strings.
const GROUP_BYTES: usize = 512;
const MEMBER_BYTES: usize = 1 << 10;
const OFFSET_BYTES: usize = 128;
const PENDING_BYTES: usize = 1 << 10;
const ASSIGNED_BYTES: usize = 64;
const NAME_BYTES: usize = 64;
/// A subscription takes several times its length once its names are read.
const METADATA_WEIGHT: usize = 4;

impl Footprint for Groups {
    fn bytes(hard: &Hard, soft: &Soft) -> usize {
        let stored = hard.groups.iter().map(|(name, group)| {
            listed(name)
                + match group {
                    Group::Classic(value) => {
                        value.map_or(0, |it| LISTED_WEIGHT * it.protocol_type.len())
                    }
                    Group::Consumer(group) => consumer_group(group),
                }
        });
        let (pending, strings) = hard.pending.size();
        stored.chain(soft.live.values().map(classic_group)).sum::<usize>()
            + hard.offsets.len() * OFFSET_BYTES
            + hard.offsets.metadata_bytes()
            + pending * PENDING_BYTES
            + strings
    }

    fn growth(hard: &Hard, soft: &Soft, request: &Request) -> usize {
        let new = |name: &str| if hard.groups.contains(name) { 0 } else { listed(name) };
        match request {
            Request::Join(it) => new(&it.group) + join(hard, soft, it),
            Request::ConsumerHeartbeat(it) if it.beat.epoch >= 0 => {
                new(&it.group) + heartbeat(hard, it)
            }
            Request::CommitOffsets(it) => new(&it.group) + commit(hard, it),
            Request::Sync(it) => {
                // Small assignments are part of a member's size.
                it.assignments.iter().map(|(_, one)| one.len().saturating_sub(MEMBER_BYTES)).sum()
            }
            _ => 0,
        }
    }
}

fn listed(name: &str) -> usize {
    GROUP_BYTES + LISTED_WEIGHT * name.len()
}

fn len(text: &Option<impl AsRef<str>>) -> usize {
    text.as_ref().map_or(0, |text| text.as_ref().len())
}

fn names(all: impl IntoIterator<Item = impl AsRef<str>>) -> usize {
    all.into_iter().map(|name| NAME_BYTES + name.as_ref().len()).sum()
}

fn classic_member(it: &Member) -> usize {
    MEMBER_BYTES + METADATA_WEIGHT * (it.bytes() + it.client_id.len() + len(&it.instance))
}

fn classic_group(live: &Live) -> usize {
    let members = live.members().values().map(|it| classic_member(it) + it.assignment.len());
    let (pending, protocol_type) = live.pending_and_type();
    members.sum::<usize>() + pending * MEMBER_BYTES + LISTED_WEIGHT * protocol_type.len()
}

/// Without the topics, which members share.
fn consumer_member(it: &MemberValue) -> usize {
    let protocols = it.classic.iter().flat_map(|classic| &classic.protocols);
    let metadata: usize = protocols.map(|(name, bytes)| name.len() + bytes.len()).sum();
    MEMBER_BYTES
        + METADATA_WEIGHT * (metadata + it.client_id.len() + len(&it.instance) + len(&it.rack))
}

fn consumer_group(group: &ConsumerGroup) -> usize {
    let lists: BTreeSet<_> = group.members().map(|(_, member)| &member.topics).collect();
    let members = group.members().map(|(id, member)| {
        let assigned = group.target(id).values().map(|all| all.len() + 4).sum::<usize>();
        id.len() + consumer_member(member) + assigned * ASSIGNED_BYTES
    });
    members.chain(lists.into_iter().map(|list| names(list.iter()))).sum()
}

fn join(hard: &Hard, soft: &Soft, join: &Join) -> usize {
    let live = soft.live.get(&*join.group);
    let classic = live.and_then(|live| live.members().get(&*join.member)).map(classic_member);
    let converted =
        || Some(consumer_member(consumers::find(hard, &join.group)?.1.member(&join.member)?));
    let strings = member::bytes(&join.protocols) + join.client_id.len() + len(&join.instance);
    let known_type = live.map_or(0, |live| live.pending_and_type().1.len());
    (MEMBER_BYTES + METADATA_WEIGHT * strings)
        .saturating_sub(classic.or_else(converted).unwrap_or(0))
        + LISTED_WEIGHT * join.protocol_type.len().saturating_sub(known_type)
}

fn heartbeat(hard: &Hard, ConsumerHeartbeat { group, beat, topics }: &ConsumerHeartbeat) -> usize {
    let group = consumers::find(hard, group).map(|(_, group)| group);
    let member = group.and_then(|group| group.member(&beat.member));
    let strings = beat.client_id.len() + len(&beat.instance) + len(&beat.rack);
    let own = MEMBER_BYTES + METADATA_WEIGHT * strings;
    let own = member.map_or(own + beat.member.len(), |it| own.saturating_sub(consumer_member(it)));
    // The members of a group mostly want the same.
    let like = member.or_else(|| Some(group?.members().next()?.1));
    let topic = |name: &str| {
        names([name]) + topics.by_name(name).map_or(0, |(_, count)| count as usize * ASSIGNED_BYTES)
    };
    let named = beat
        .topics
        .iter()
        .flatten()
        .filter(|name| like.is_none_or(|it| !it.topics.contains(*name)));
    let pattern = beat
        .pattern
        .as_deref()
        .filter(|text| like.is_none_or(|it| it.pattern.as_deref() != Some(text)));
    let found = pattern.and_then(|text| topics.matching(text)?.topics.ok());
    let matched = found.iter().flat_map(|all| all.iter()).map(|name| topic(name));
    own + named.map(|name| topic(name)).chain(matched).sum::<usize>()
}

fn commit(hard: &Hard, commit: &CommitOffsets) -> usize {
    let (committed, is_pending) =
        (hard.offsets.lookup(&commit.group), hard.pending.lookup(&commit.group));
    let each =
        commit.topics.iter().flat_map(|(topic, all)| all.iter().map(move |one| (topic, one)));
    each.map(|(topic, one)| match committed(topic, one.partition) {
        _ if commit.transactional && is_pending(topic, one.partition) => {
            PENDING_BYTES + commit.group.len() + len(&one.metadata)
        }
        // The metadata of Kafka Streams varies a little.
        Some(old) => len(&one.metadata).saturating_sub(old.metadata().len().max(NAME_BYTES)),
        None => OFFSET_BYTES + len(&one.metadata),
    })
    .sum()
}
