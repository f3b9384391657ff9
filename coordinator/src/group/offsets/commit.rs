//! OffsetCommit and OffsetDelete. Kafka: `OffsetMetadataManager.commitOffset`, `deleteOffsets`.

use engine::ids::PartitionIndex;
use engine::mutants::{active, is_active};

use crate::group::classic::Live;
use crate::group::classic::context::ClassicContext;
use crate::group::consumer::topics::{Topics, View};
use crate::group::mutant::Mutant;
use crate::group::offsets::sweep::TOMBSTONE_BYTES;
use crate::group::records::{OffsetKey, OffsetValue, Record};
use crate::group::request::{CommitOffsets, DeleteOffsets, GroupFault, Outcomes, Reply, expiry};
use crate::group::{Group, Replicated, streams};
use crate::link::groups::REWIND;
use crate::link::{COPIER, GroupMutant};
use crate::machine::Token;
use crate::primitives::STRING_BYTES_MAX;

/// About a record's size beyond its names and metadata, in bytes.
const RECORD_OVERHEAD: usize = 64;

/// Decides a commit. `live` is the group's live state, if it is a classic group that has one.
pub(in crate::group) fn commit(
    replicated: &Replicated,
    live: Option<&mut Live>,
    topics: &View,
    context: &mut ClassicContext<'_>,
    from: Token,
    request: CommitOffsets,
) {
    let outcome = check_names(&request)
        .and_then(|()| admit(replicated, live, topics, context, &request))
        .and_then(|()| record(replicated, topics, context, &request));
    let reply = Reply::OffsetsCommitted(outcome);
    match active() {
        Some(Mutant::CommitToldEarly) => context.out.reply_now(from, reply),
        _ => context.out.reply(from, reply),
    }
}

impl CommitOffsets {
    pub(in crate::group) fn names_no_member(&self) -> bool {
        self.generation < 0 && self.member.is_empty() && self.instance.is_none()
    }
}

/// Whether the log can hold the names.
fn check_names(request: &CommitOffsets) -> Result<(), GroupFault> {
    let topics = request.topics.iter().map(|(topic, _)| topic);
    let mut names = topics.chain([&request.group]);
    match names.any(|name| name.len() > STRING_BYTES_MAX) {
        true => Err(GroupFault::InvalidRequest),
        false => Ok(()),
    }
}

/// Whether the client may commit. One partition that it has lost fails them all, as in Kafka.
fn admit(
    replicated: &Replicated,
    live: Option<&mut Live>,
    seen: &View,
    context: &mut ClassicContext<'_>,
    request: &CommitOffsets,
) -> Result<(), GroupFault> {
    let of_streams = streams::find(replicated, &request.group).map(|it| it.1);
    if request.member == COPIER {
        let has_members = match replicated.groups.get(&request.group) {
            _ if is_active(Mutant::CopyOverMembers) => false,
            Some(Group::Classic(Some(_)) | Group::Consumer(_))
                if is_active(GroupMutant::HistoryEndsCopying) =>
            {
                true
            }
            Some(Group::Consumer(group)) => group.members().len() > 0,
            None | Some(Group::Classic(_)) => {
                live.is_some() || of_streams.is_some_and(|it| !it.members.is_empty())
            }
        };
        return if has_members { Err(GroupFault::NonEmptyGroup) } else { Ok(()) };
    }
    if let Some(group) = of_streams {
        return group.admit_commit(request);
    }
    match (replicated.groups.get(&request.group), live) {
        // A client without membership needs no group beforehand.
        (None, _) if request.generation < 0 => Ok(()),
        (None, _) => Err(GroupFault::GroupIdNotFound),
        // Old producers do not say for which member they commit.
        (Some(Group::Consumer(_)), _) if request.transactional && request.names_no_member() => {
            Ok(())
        }
        (Some(Group::Consumer(group)), _) => {
            group.check_commit(&request.member, request.generation, request.is_old)?;
            if group.members().len() == 0 {
                return Ok(());
            }
            let partitions = request.topics.iter().flat_map(|(topic, partitions)| {
                let id = seen.by_name(topic).map(|(id, _)| id);
                partitions.iter().map(move |one| (id, PartitionIndex(one.partition)))
            });
            Ok(group.may_commit(&request.member, request.generation, partitions)?)
        }
        (Some(Group::Classic(_)), Some(live)) => live.admit_commit(context, request),
        (Some(Group::Classic(_)), None) if request.generation < 0 => Ok(()),
        // An empty group knows no member.
        (Some(Group::Classic(_)), None) => Err(GroupFault::UnknownMemberId),
    }
}

/// Writes a record for each valid offset. A link's copy leaves a later one alone.
fn record(
    replicated: &Replicated,
    seen: &View,
    context: &mut ClassicContext<'_>,
    request: &CommitOffsets,
) -> Result<Vec<Outcomes>, GroupFault> {
    let committed = context.at.wall;
    let expires = request.retention.map(|retention| expiry(committed, retention));
    let mut outcomes = Vec::with_capacity(request.topics.len());
    let (mut records, mut bytes) = (Vec::new(), 0);
    let is_copy = request.member == COPIER
        && request.generation != REWIND
        && !is_active(GroupMutant::LateCopyRewinds);
    let present = is_copy.then(|| replicated.offsets.lookup(&request.group));
    for (topic, partitions) in &request.topics {
        let mut of_topic = Vec::with_capacity(partitions.len());
        let topic_id = request.view.by_name(topic).map(|(id, _)| id);
        // The deletion has overtaken the request, which must not replace an offset of the next topic.
        let is_deleted = topic_id.is_some_and(|id| seen.lacks(id));
        for one in partitions {
            let metadata = one.metadata.as_deref().unwrap_or_default();
            let fault = is_too_long(metadata, context.config.offset_metadata_max)
                .then_some(GroupFault::OffsetMetadataTooLarge);
            of_topic.push((one.partition, fault));
            let present = present.as_ref().and_then(|offset| offset(topic, one.partition));
            if fault.is_some() || is_deleted || present.is_some_and(|it| it.offset > one.offset) {
                continue;
            }
            bytes += request.group.len() + topic.len() + metadata.len() + RECORD_OVERHEAD;
            if bytes > context.config.records_bytes_max {
                return Err(GroupFault::InvalidCommitOffsetSize);
            }
            let group = request.group.clone();
            let key = OffsetKey { group, topic: topic.clone(), partition: one.partition };
            let value = OffsetValue {
                offset: one.offset,
                leader_epoch: one.leader_epoch,
                metadata: metadata.into(),
                committed,
                expires,
                topic_id: topic_id.filter(|_| expires.is_none()),
            };
            records.push(Record::Offset(key, Some(value)));
        }
        outcomes.push((topic.clone(), of_topic));
    }
    context.out.records.append(&mut records);
    Ok(outcomes)
}

/// Kafka counts UTF-16 units; and the log cannot hold more than a short string.
fn is_too_long(metadata: &str, max: usize) -> bool {
    metadata.len() > STRING_BYTES_MAX
        || (metadata.len() > max && metadata.encode_utf16().count() > max)
}

/// Decides which offsets a user's request deletes. If that takes more than `room` bytes of records,
/// deletes the first ones, and the client retries.
pub(in crate::group) fn delete(
    replicated: &Replicated,
    live: Option<&Live>,
    request: DeleteOffsets,
    records: &mut Vec<Record>,
    mut room: usize,
) -> Result<Vec<Outcomes>, GroupFault> {
    let group = replicated.groups.get(&request.group).ok_or(GroupFault::GroupIdNotFound)?;
    if live.is_some_and(Live::refuses_delete) {
        return Err(GroupFault::NonEmptyGroup);
    }
    let mut outcomes = Vec::with_capacity(request.topics.len());
    let (offset, is_pending) =
        (replicated.offsets.lookup(&request.group), replicated.pending.lookup(&request.group));
    let of_consumers = match group {
        Group::Consumer(members) => members.subscribed(),
        Group::Classic(_) => streams::find(replicated, &request.group)
            .map(|it| it.1.subscribed())
            .unwrap_or_default(),
    };
    for (topic, partitions) in request.topics {
        let subscribed = match (group, live) {
            (Group::Classic(_), Some(live)) => live.is_subscribed(&topic),
            _ => of_consumers.contains(&*topic),
        };
        let fault = subscribed.then_some(GroupFault::GroupSubscribedToTopic);
        for &partition in &partitions {
            if !subscribed && (offset(&topic, partition).is_some() || is_pending(&topic, partition))
            {
                let bytes = request.group.len() + topic.len() + TOMBSTONE_BYTES;
                room = room.checked_sub(bytes).ok_or(GroupFault::AnswerFull)?;
                let group = request.group.clone();
                let key = OffsetKey { group, topic: topic.clone(), partition };
                records.push(Record::Offset(key, None));
            }
        }
        let partitions = partitions.into_iter().map(|partition| (partition, fault)).collect();
        outcomes.push((topic, partitions));
    }
    Ok(outcomes)
}
