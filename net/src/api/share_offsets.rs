//! The offsets of share groups: DescribeShareGroupOffsets, AlterShareGroupOffsets and DeleteShareGroupOffsets.

use std::borrow::Cow;

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::group::share::state::{Offsets, Progress};
use coordinator::group::share::{Action, Reply};
use engine::ids::{PartitionIndex, TopicId, TopicPartition};
use wire::share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, AlteredPartition, AlteredTopic,
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse, DeletedTopic,
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, DescribedGroup,
    DescribedPartition, DescribedTopic, WantedGroup,
};
use wire::share_peers::WindowStatus;
use wire::{DecodeError, Encoded, ErrorCode, Reader};

use super::context::RequestContext;
use super::share_fetch::error_of;
use super::share_groups::admit;
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::share::{self, Failure, inspect};

/// A response takes no further group once it has this many partitions. Clients retry the missing groups.
const PARTITIONS_MAX: usize = 200_000;

/// A topic on which the client may do the operation: its id and its number of partitions.
fn find_topic<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    operation: Operation,
    name: &str,
) -> Result<(TopicId, i32), ErrorCode> {
    context.authorize(operation, Resource::Topic(name))?;
    let found = shard.image().topic(name).map(|topic| (topic.id, topic.partitions.len() as i32));
    found.ok_or(ErrorCode::UnknownTopicOrPartition)
}

/// Answers DescribeShareGroupOffsets.
pub(crate) async fn describe<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = DescribeShareGroupOffsetsRequest::decode(&mut body, context.version)?;
    let (mut groups, mut partitions) = (Vec::new(), 0);
    for wanted in &request.groups {
        let topics = match partitions < PARTITIONS_MAX {
            true => describe_group(shard, context, &wanted).await,
            false => Err((ErrorCode::CoordinatorLoadInProgress, None)),
        };
        let (error_code, error_message) = error_of(topics.as_ref().map(drop).map_err(Clone::clone));
        let topics = topics.unwrap_or_default();
        partitions += topics.iter().map(|topic| topic.partitions.len()).sum::<usize>();
        let group_id = wanted.group_id.into();
        groups.push(DescribedGroup { group_id, topics: topics.into(), error_code, error_message });
    }
    Ok(context
        .encode(&DescribeShareGroupOffsetsResponse { groups: groups.into(), ..Default::default() }))
}

/// A topic's name, its id or why it is not described, and its partitions.
type Listed = (String, Result<TopicId, ErrorCode>, Vec<i32>);

/// The topics that the request names, or all of the group's that the client may describe.
fn listed<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    wanted: &WantedGroup<'_>,
    offsets: &Offsets,
) -> Vec<Listed> {
    if let Some(topics) = &wanted.topics {
        let each = topics.iter().map(|topic| {
            let id = match find_topic(shard, context, Operation::Describe, topic.topic_name) {
                // As in Kafka, a missing topic is one in which the group has not started.
                Err(ErrorCode::UnknownTopicOrPartition) => Ok(TopicId::ZERO),
                found => found.map(|(id, _)| id),
            };
            (topic.topic_name.into(), id, topic.partitions.iter().collect())
        });
        return each.collect();
    }
    let image = shard.image();
    let topics = offsets.topics.iter().filter_map(|id| image.topic_by_id(*id));
    let topics =
        topics.filter(|topic| context.may(Operation::Describe, Resource::Topic(&topic.name)));
    topics
        .map(|it| (it.name.to_string(), Ok(it.id), (0..it.partitions.len() as i32).collect()))
        .collect()
}

async fn describe_group<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    wanted: &WantedGroup<'_>,
) -> Result<Vec<DescribedTopic<'static>>, Failure> {
    let group = wanted.group_id;
    admit(shard, context, Operation::Describe, group)?;
    let Reply::Offsets(offsets) =
        share::ask(shard, context.tenant(), group, Action::Offsets).await?
    else {
        unreachable!("a reply is of its request's kind")
    };
    let topics = listed(shard, context, wanted, &offsets);
    let id_of = |topic: &Result<TopicId, ErrorCode>, index: i32| {
        topic.ok().map(|topic| TopicPartition { topic, partition: PartitionIndex(index) })
    };
    let ids = topics
        .iter()
        .flat_map(|(_, topic, all)| all.iter().filter_map(|index| id_of(topic, *index)));
    let started = ids.filter(|id| context.version >= 1 && offsets.partitions.contains_key(id));
    let statuses = inspect::inspect(shard, group, started).await;
    let each = topics.into_iter().map(|(name, topic, partitions)| {
        let partitions = partitions.into_iter().map(|index| {
            let id = id_of(&topic, index);
            let progress = id.and_then(|id| offsets.partitions.get(&id));
            let described = described(progress, id.and_then(|id| statuses.get(&id)));
            let error_code = topic.err().unwrap_or(ErrorCode::None);
            DescribedPartition { partition_index: index, error_code, ..described }
        });
        let (topic_id, partitions) = (topic.unwrap_or(TopicId::ZERO), partitions.collect());
        DescribedTopic { topic_name: name.into(), topic_id, partitions }
    });
    Ok(each.collect())
}

fn described(
    progress: Option<&Progress>,
    status: Option<&WindowStatus<'static>>,
) -> DescribedPartition<'static> {
    let Some(&Progress { start, finished, leader_epoch }) = progress else {
        return DescribedPartition { start_offset: -1, ..Default::default() };
    };
    let stored =
        DescribedPartition { start_offset: start as i64, leader_epoch, ..Default::default() };
    let Some(status) = status else { return stored };
    // Records that retention has removed are no lag, even if no member has passed them yet.
    let done = ((start + finished) as i64).max(status.log_start);
    DescribedPartition {
        lag: (status.high_watermark - done).max(0),
        in_flight: status.in_flight,
        redelivered: status.redelivered,
        blocking_offset: status.blocking_offset,
        blocking_state: status.blocking_state.clone(),
        ..stored
    }
}

/// Answers AlterShareGroupOffsets.
pub(crate) async fn alter<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = AlterShareGroupOffsetsRequest::decode(&mut body, context.version)?;
    let altered = async {
        admit(shard, context, Operation::Read, request.group_id)?;
        let (mut starts, mut topics) = (Vec::new(), Vec::new());
        for asked in &request.topics {
            let found = find_topic(shard, context, Operation::Read, asked.topic_name);
            let partitions = asked.partitions.iter().map(|it| {
                let error_code = match found {
                    Ok((_, count)) if !(0..count).contains(&it.partition_index) => {
                        ErrorCode::UnknownTopicOrPartition
                    }
                    Ok(_) if it.start_offset < -1 => ErrorCode::InvalidRequest,
                    Ok((topic, _)) => {
                        let id =
                            TopicPartition { topic, partition: PartitionIndex(it.partition_index) };
                        starts.push((id, u64::try_from(it.start_offset).ok()));
                        ErrorCode::None
                    }
                    Err(code) => code,
                };
                AlteredPartition {
                    partition_index: it.partition_index,
                    error_code,
                    error_message: None,
                }
            });
            let (topic_id, partitions) =
                (found.map_or(TopicId::ZERO, |(id, _)| id), partitions.collect());
            topics.push(AlteredTopic { topic_name: asked.topic_name.into(), topic_id, partitions });
        }
        share::ask(shard, context.tenant(), request.group_id, Action::Reset(starts)).await?;
        Ok::<_, Failure>(topics)
    };
    let response = match altered.await {
        Ok(topics) => {
            AlterShareGroupOffsetsResponse { responses: topics.into(), ..Default::default() }
        }
        Err(failure) => {
            let (error_code, error_message) = error_of(Err(failure));
            AlterShareGroupOffsetsResponse { error_code, error_message, ..Default::default() }
        }
    };
    Ok(context.encode(&response))
}

/// Answers DeleteShareGroupOffsets.
pub(crate) async fn delete<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = DeleteShareGroupOffsetsRequest::decode(&mut body, context.version)?;
    let deleted = async {
        admit(shard, context, Operation::Delete, request.group_id)?;
        let names = request.topics.iter().map(|topic| topic.topic_name);
        let found: Vec<_> =
            names.map(|name| (name, find_topic(shard, context, Operation::Read, name))).collect();
        let action =
            Action::DeleteOffsets(found.iter().filter_map(|(_, it)| Some(it.ok()?.0)).collect());
        let Reply::OffsetsDeleted(had) =
            share::ask(shard, context.tenant(), request.group_id, action).await?
        else {
            unreachable!("a reply is of its request's kind")
        };
        let mut had = had.into_iter();
        let each = found.into_iter().map(|(name, found)| {
            let (error_code, error_message) = match found {
                Ok(_) if had.next() == Some(true) => (ErrorCode::None, None),
                Ok(_) => (
                    ErrorCode::UnknownTopicOrPartition,
                    Some(Cow::Borrowed("There is no offset information to delete.")),
                ),
                Err(code) => (code, None),
            };
            let topic_id = found.map_or(TopicId::ZERO, |(id, _)| id);
            DeletedTopic { topic_name: name.into(), topic_id, error_code, error_message }
        });
        Ok::<_, Failure>(each.collect())
    };
    let response = match deleted.await {
        Ok(responses) => DeleteShareGroupOffsetsResponse { responses, ..Default::default() },
        Err(failure) => {
            let (error_code, error_message) = error_of(Err(failure));
            DeleteShareGroupOffsetsResponse { error_code, error_message, ..Default::default() }
        }
    };
    Ok(context.encode(&response))
}
