//! Groups of the consumer protocol (KIP-848): ConsumerGroupHeartbeat and ConsumerGroupDescribe.
//! This file decodes requests and encodes responses; `coordinator::group` makes the decisions.

use std::borrow::Cow;
use std::time::Duration;

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::cluster::features::GROUP_VERSION;
use coordinator::group::assignor::Partitions;
use coordinator::group::consumer::Fault;
use coordinator::group::consumer::describe::{Described, DescribedMember};
use coordinator::group::consumer::heartbeat::Heartbeat;
use coordinator::group::request::{ConsumerHeartbeat, GroupFault, Reply, Request};
use coordinator::image::Image;
use engine::ids::PartitionIndex;
use wire::consumer_group_describe::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, DescribedGroup, Member,
};
use wire::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use wire::{
    DecodeError, DecodeErrorKind, Encoded, ErrorCode, Reader, consumer_group_describe as describe,
    consumer_group_heartbeat as heartbeat,
};

use super::context::RequestContext;
use super::describe_groups::{ANSWER_BYTES_MAX, by_coordinator, named};
use super::groups::{ENTRIES_MAX, host, view};
use crate::broker::admission::queues::Work;
use crate::broker::deadline::in_time;
use crate::broker::errors::{of_consumer, of_group};
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::hosted::groups::{ask, ask_partition};
use crate::hosted::patterns;
use crate::limits::Limit;

/// Whether the cluster has switched the protocol on, and this broker's operator has not switched it
/// off.
fn is_on<E: NetEnv>(shard: &Shard<E>, image: &Image) -> bool {
    let is_allowed = shard.options().broker.consumer_protocol;
    is_allowed
        && image.cluster().features().any(|(name, level)| name == GROUP_VERSION && level >= 1)
}

/// Most topics that a member may name. A regular expression can match more.
const TOPICS_MAX: usize = 10_000;

/// Most attempts to resolve a member's regular expression. A result goes stale when topics are created
/// or deleted. The last one counts even so: else a client that creates topics keeps others from joining.
const SEARCHES_MAX: usize = 2;
/// Longest wait behind the same client's other searches. After that the member has to retry.
const SEARCH_WAIT_MAX: Duration = Duration::from_secs(2);

/// Answers ConsumerGroupHeartbeat.
pub(crate) async fn heartbeat<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = ConsumerGroupHeartbeatRequest::decode(&mut body, context.version)?;
    let names = request.subscribed_topic_names.as_ref().map_or(0, |names| names.len());
    let owned = request.topic_partitions.iter().flat_map(|topics| topics.iter());
    let owned: usize = owned.map(|topic| topic.partitions.len() + 1).sum();
    if names > TOPICS_MAX || owned > ENTRIES_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let failed = |error_code, message: Option<String>| ConsumerGroupHeartbeatResponse {
        error_code,
        error_message: message.map(Cow::Owned),
        ..Default::default()
    };
    if !is_on(shard, &shard.image()) {
        return Ok(context.encode(&failed(ErrorCode::UnsupportedVersion, None)));
    }
    if let Err(code) = authorize(context, &request) {
        return Ok(context.encode(&failed(code, None)));
    }
    // From version 1 on the member chooses its id itself (KIP-1082).
    if context.version >= 1 && request.member_id.is_empty() {
        let message = Some("MemberId can't be empty.".to_owned());
        return Ok(context.encode(&failed(ErrorCode::InvalidRequest, message)));
    }
    if request.subscribed_topic_names.iter().flat_map(|names| names.iter()).any(str::is_empty) {
        let message = Some("A subscribed topic name can't be empty.".to_owned());
        return Ok(context.encode(&failed(ErrorCode::InvalidRequest, message)));
    }
    let (mut topics, mut searches) = (view(shard, context), 0);
    let answer = loop {
        let (group, beat) = (request.group_id.to_owned(), beat(&context, &request));
        let asked = Request::ConsumerHeartbeat(Box::new(ConsumerHeartbeat { group, beat, topics }));
        match ask(shard, context.tenant(), request.group_id, asked).await {
            Ok(Reply::ConsumerHeartbeat(Err(Fault::PatternUnknown))) if searches < SEARCHES_MAX => {
                let text = request.subscribed_topic_regex.expect("it was brought");
                searches += 1;
                let entered = shard.queues.enter(context.tenant(), Work::Search);
                let until = Some(context.begun_at.after(SEARCH_WAIT_MAX));
                let Some(_place) = in_time(shard, until, entered).await else {
                    break Err(ErrorCode::CoordinatorLoadInProgress);
                };
                let found = patterns::search(shard, text).await;
                topics = view(shard, context).with(text.into(), found);
                topics = topics.taking_stale(searches == SEARCHES_MAX);
            }
            answer => break answer,
        }
    };
    if searches == SEARCHES_MAX {
        // Topics come faster than searches end, and the group's shard has to catch up with them.
        patterns::look_soon(shard);
        for call in shard.call_others(patterns::look_soon) {
            call.answer().await;
        }
    }
    let answer = match answer {
        Ok(Reply::ConsumerHeartbeat(Ok(told))) => ConsumerGroupHeartbeatResponse {
            member_id: Some(told.member.into()),
            member_epoch: told.epoch,
            heartbeat_interval_ms: i32::try_from(told.interval.as_millis()).unwrap_or(i32::MAX),
            assignment: told.assignment.map(|all| heartbeat::Assignment {
                topic_partitions: all.into_iter().map(told_topic).collect(),
            }),
            ..Default::default()
        },
        Ok(Reply::ConsumerHeartbeat(Err(fault))) => {
            if matches!(fault, Fault::GroupTooLarge) {
                shard.hit(Limit::GroupRecords, context.tenant());
            }
            failed(of_consumer(&fault), Some(fault.to_string()))
        }
        Ok(_) => unreachable!("a reply is of its request's kind"),
        Err(code) => failed(code, None),
    };
    Ok(context.encode(&answer))
}

/// Checks the group, and the topics that the member names. The group itself filters the matches of a
/// regular expression, with the rights that [`view`] carries.
fn authorize(
    context: RequestContext<'_>,
    request: &ConsumerGroupHeartbeatRequest<'_>,
) -> Result<(), ErrorCode> {
    context.authorize(Operation::Read, Resource::Group(request.group_id))?;
    let mut names = request.subscribed_topic_names.iter().flatten();
    names.try_for_each(|name| context.authorize(Operation::Describe, Resource::Topic(name)))
}

fn beat(context: &RequestContext<'_>, request: &ConsumerGroupHeartbeatRequest<'_>) -> Heartbeat {
    let rebalance_ms = request.rebalance_timeout_ms;
    let partitions = |topics: &_| -> Partitions {
        let topics: &wire::Array<'_, heartbeat::TopicPartitions<'_>> = topics;
        let each = topics
            .iter()
            .map(|topic| (topic.topic_id, topic.partitions.iter().map(PartitionIndex).collect()));
        each.filter(|(_, all): &(_, std::collections::BTreeSet<_>)| !all.is_empty()).collect()
    };
    Heartbeat {
        member: request.member_id.to_owned(),
        epoch: request.member_epoch,
        instance: request.instance_id.map(str::to_owned),
        rack: request.rack_id.map(str::to_owned),
        rebalance_ms: (rebalance_ms != -1).then_some(rebalance_ms),
        topics: request
            .subscribed_topic_names
            .as_ref()
            .map(|names| names.iter().map(str::to_owned).collect()),
        pattern: request.subscribed_topic_regex.map(str::to_owned),
        assignor: request.server_assignor.map(str::to_owned),
        owned: request.topic_partitions.as_ref().map(partitions),
        client_id: context.client_id.unwrap_or_default().to_owned(),
        client_host: host(context),
    }
}

pub(super) fn told_topic(
    (topic_id, partitions): (engine::ids::TopicId, std::collections::BTreeSet<PartitionIndex>),
) -> heartbeat::TopicPartitions<'static> {
    let partitions = partitions.into_iter().map(|partition| partition.0).collect();
    heartbeat::TopicPartitions { topic_id, partitions }
}

/// Answers ConsumerGroupDescribe.
pub(crate) async fn describe<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = ConsumerGroupDescribeRequest::decode(&mut body, context.version)?;
    if request.group_ids.len() > ENTRIES_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let groups: Vec<&str> = request.group_ids.iter().collect();
    let failed = |at: usize, error_code, message: Option<String>| DescribedGroup {
        error_code,
        error_message: message.map(Cow::Owned),
        group_id: Cow::Borrowed(groups[at]),
        ..Default::default()
    };
    let image = shard.image();
    let (here, codes) = match is_on(shard, &image) {
        true => by_coordinator(shard, context, Operation::Describe, &groups),
        false => (Default::default(), vec![ErrorCode::UnsupportedVersion; groups.len()]),
    };
    let mut told: Vec<DescribedGroup<'_>> =
        (0..groups.len()).map(|at| failed(at, codes[at], None)).collect();
    let mut left = ANSWER_BYTES_MAX;
    for (partition, places) in here {
        if left == 0 {
            let full = ErrorCode::CoordinatorLoadInProgress;
            places.into_iter().for_each(|at| told[at] = failed(at, full, None));
            continue;
        }
        let asked = Request::DescribeConsumers(named(&groups, &places));
        match ask_partition(shard, context.tenant(), partition, asked).await {
            Ok(Reply::ConsumersDescribed(all)) => {
                let found = all.iter().filter_map(|(_, described)| described.as_ref().ok());
                left = left.saturating_sub(found.map(Described::size).sum());
                for (at, (name, described)) in places.into_iter().zip(all) {
                    told[at] = match described {
                        Ok(described) if has_hidden_topic(context, &image, &described) => {
                            let message = "The group has topics that the client may not describe.";
                            failed(at, ErrorCode::TopicAuthorizationFailed, Some(message.into()))
                        }
                        Ok(described) => {
                            let is_asked = request.include_authorized_operations;
                            let operations =
                                context.operations_if(is_asked, Resource::Group(&name));
                            told_group(&image, name, described, operations)
                        }
                        Err(fault) => {
                            let message = match fault {
                                GroupFault::GroupIdNotFound => format!("Group {name} not found."),
                                GroupFault::OtherType => {
                                    format!("Group {name} is not a consumer group.")
                                }
                                fault => fault.to_string(),
                            };
                            failed(at, of_group(fault), Some(message))
                        }
                    };
                }
            }
            Ok(_) => unreachable!("a reply is of its request's kind"),
            Err(code) => places.into_iter().for_each(|at| told[at] = failed(at, code, None)),
        }
    }
    let response = ConsumerGroupDescribeResponse { groups: told.into(), ..Default::default() };
    Ok(context.encode(&response))
}

/// Whether a member has, or is to have, partitions of a topic that the client may not describe.
fn has_hidden_topic(context: RequestContext<'_>, image: &Image, group: &Described) -> bool {
    let ids = group.members.iter().flat_map(|one| one.assignment.keys().chain(one.target.keys()));
    let mut topics = ids.filter_map(|id| image.topic_by_id(*id));
    topics
        .any(|topic| context.authorize(Operation::Describe, Resource::Topic(&topic.name)).is_err())
}

fn told_group(
    image: &Image,
    name: String,
    group: Described,
    authorized_operations: i32,
) -> DescribedGroup<'static> {
    DescribedGroup {
        group_id: name.into(),
        group_state: Cow::Borrowed(group.state),
        group_epoch: group.epoch,
        assignment_epoch: group.assignment_epoch,
        assignor_name: Cow::Borrowed(group.assignor),
        members: group.members.into_iter().map(|member| told_member(image, member)).collect(),
        authorized_operations,
        ..Default::default()
    }
}

fn told_member(image: &Image, member: DescribedMember) -> Member<'static> {
    let kind = if member.is_classic { describe::CLASSIC } else { describe::CONSUMER };
    Member {
        member_id: member.id.into(),
        instance_id: member.instance.map(Cow::Owned),
        rack_id: member.rack.map(Cow::Owned),
        member_epoch: member.epoch,
        client_id: member.client_id.into(),
        client_host: member.client_host.into(),
        subscribed_topic_names: member.topics.into_iter().map(Cow::Owned).collect(),
        subscribed_topic_regex: member.pattern.map(Cow::Owned),
        assignment: told_assignment(image, member.assignment),
        target_assignment: told_assignment(image, member.target),
        member_type: kind,
    }
}

/// Topics that are gone have no name, and are left out as in Kafka.
pub(super) fn told_assignment(
    image: &Image,
    partitions: Partitions,
) -> describe::Assignment<'static> {
    let each = partitions.into_iter().filter_map(|(topic_id, partitions)| {
        let name = image.topic_by_id(topic_id)?.name.to_string();
        Some(describe::TopicPartitions {
            topic_id,
            topic_name: name.into(),
            partitions: partitions.into_iter().map(|partition| partition.0).collect(),
        })
    });
    describe::Assignment { topic_partitions: each.collect() }
}
