//! Streams groups (KIP-1071): StreamsGroupHeartbeat and StreamsGroupDescribe. This file checks rights and creates
//! internal topics; `coordinator::group::streams` makes the decisions.

use std::time::Duration;

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::cluster::features::STREAMS_VERSION;
use coordinator::controller::{self, NewTopic, RefusalKind};
use coordinator::group::consumer::topics::View;
use coordinator::group::request::{Reply, Request};
use coordinator::group::streams::describe::Described;
use coordinator::group::streams::heartbeat::{Heartbeat, HeartbeatReply};
use coordinator::group::streams::topology::{InternalTopic, Status, Topology};
use coordinator::group::streams::{self, Fault};
use wire::streams_group_describe::{
    NOT_STORED, StreamsGroupDescribeRequest, StreamsGroupDescribeResponse,
};
use wire::streams_group_heartbeat::StreamsGroupHeartbeatRequest;
use wire::{DecodeError, DecodeErrorKind, Encoded, ErrorCode, Reader};

use super::admin;
use super::context::RequestContext;
use super::describe_groups::ANSWER_BYTES_MAX;
use super::groups::{ENTRIES_MAX, host};
use crate::broker::admission::queues::Work;
use crate::broker::deadline::{self, DECISION_ENTRIES_MAX};
use crate::broker::shard::Shard;
use crate::broker::shard::decide::ask_controller;
use crate::env::NetEnv;
use crate::hosted;
use crate::share::Failure;

mod messages;

/// Longest heartbeat, in bytes: several times what the log can store of one.
const HEARTBEAT_BYTES_MAX: usize = 2 << 20;
/// How long a heartbeat waits for internal topics to be created.
const CREATION_WAIT_MS: i32 = 2_000;
/// The pause of a member whose topics have just been created.
const AFTER_CREATION: Duration = Duration::from_millis(100);

/// Checks that streams groups are switched on, and that the client may do this to the group.
fn admit<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    operation: Operation,
    group: &str,
) -> Result<(), Failure> {
    if shard.image().cluster().feature(STREAMS_VERSION) == 0 {
        let message = "Streams groups are off: kafka-features upgrade --feature streams.version=1";
        return Err((ErrorCode::UnsupportedVersion, Some(message.into())));
    }
    context.authorize(operation, Resource::Group(group)).map_err(|code| (code, None))
}

fn authorize_topics(context: RequestContext<'_>, topology: &Topology) -> Result<(), Failure> {
    let describe = |name| context.authorize(Operation::Describe, Resource::Topic(name));
    topology.topics().into_iter().try_for_each(describe).map_err(|code| (code, None))
}

async fn ask<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    group: &str,
    beat: Option<Heartbeat>,
) -> Result<streams::Reply, Failure> {
    send(shard, context, group, streams::Request::new(group, View::new(shard.image()), beat)).await
}

async fn send<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    group: &str,
    request: streams::Request,
) -> Result<streams::Reply, Failure> {
    let request = Request::Streams(Box::new(request));
    match hosted::groups::ask(shard, context.tenant(), group, request).await {
        Ok(Reply::Streams(reply)) => reply.map_err(|fault| failure(&fault, group)),
        Ok(_) => unreachable!("a reply is of its request's kind"),
        Err(code) => Err((code, None)),
    }
}

fn failure(fault: &Fault, group: &str) -> Failure {
    let code = match fault {
        Fault::GroupIdNotFound => {
            return (ErrorCode::GroupIdNotFound, Some(format!("Group {group} not found.")));
        }
        Fault::OtherType => {
            return (
                ErrorCode::GroupIdNotFound,
                Some(format!("Group {group} is not a streams group.")),
            );
        }
        Fault::InvalidTopology(_) => ErrorCode::StreamsInvalidTopology,
        Fault::UnknownMemberId => ErrorCode::UnknownMemberId,
        Fault::FencedMemberEpoch => ErrorCode::FencedMemberEpoch,
        Fault::UnreleasedInstanceId => ErrorCode::UnreleasedInstanceId,
        Fault::FencedInstanceId => ErrorCode::FencedInstanceId,
        Fault::GroupMaxSizeReached => ErrorCode::GroupMaxSizeReached,
        _ => ErrorCode::InvalidRequest,
    };
    (code, Some(fault.to_string()))
}

/// Answers StreamsGroupHeartbeat.
pub(super) async fn heartbeat<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    if body.remaining() > HEARTBEAT_BYTES_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let request = StreamsGroupHeartbeatRequest::decode(&mut body, context.version)?;
    let outcome = beat(shard, context, &request).await;
    Ok(context.encode(&messages::heartbeat_response(request.member_id, outcome)))
}

async fn beat<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    request: &StreamsGroupHeartbeatRequest<'_>,
) -> Result<HeartbeatReply, Failure> {
    let group = request.group_id;
    admit(shard, context, Operation::Read, group)?;
    let mut beat = messages::heartbeat(request).map_err(|fault| failure(&fault, group))?;
    beat.topology.iter().try_for_each(|topology| authorize_topics(context, topology))?;
    (beat.client_id, beat.client_host) =
        (context.client_id.unwrap_or_default().into(), host(&context));
    beat.settings =
        shard.options().broker.groups.streams.of_group(shard.image().group_overrides(group));
    let streams::Reply::Heartbeat(mut reply) = ask(shard, context, group, Some(beat)).await? else {
        unreachable!("a reply is of its request's kind")
    };
    if !reply.missing.is_empty() {
        match create(shard, context, &reply.missing).await {
            Ok(()) => reply.interval = reply.interval.min(AFTER_CREATION),
            Err(why) => {
                let notices =
                    reply.notices.iter_mut().filter(|it| it.0 == Status::MissingInternalTopics);
                notices.for_each(|it| it.1 += &format!("; {why}"));
                let mut request = streams::Request::new(group, View::new(shard.image()), None);
                request.creation_error = Some(why);
                // The member has its answer anyway.
                _ = send(shard, context, group, request).await;
            }
        }
    }
    Ok(*reply)
}

/// Creates internal topics with the member's rights and quota. The error says why one is still missing.
async fn create<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    missing: &[InternalTopic],
) -> Result<(), String> {
    let (mut topics, mut outcome) = (Vec::new(), Ok(()));
    let mut room = shard.options().broker.topics.request_partitions_max;
    for topic in missing.iter().take(DECISION_ENTRIES_MAX) {
        // The next heartbeat creates the others.
        if topic.partitions as usize > room && !topics.is_empty() {
            break;
        }
        if context.authorize_topic_or_cluster(Operation::Create, &topic.name).is_err() {
            outcome = outcome.and(Err(format!("Unauthorized to CREATE on topic {}.", topic.name)));
        } else if admin::charge_partitions(shard, context, topic.partitions, true).is_err() {
            outcome = outcome.and(Err("The quota of new partitions is used up.".into()));
        } else {
            room = room.saturating_sub(topic.partitions as usize);
            topics.push(NewTopic {
                name: topic.name.clone(),
                partitions: topic.partitions,
                replication_factor: match topic.replication_factor {
                    0 | -1 => shard.options().auto_created_layout().1,
                    own => own,
                },
                assignments: Vec::new(),
                overrides: topic
                    .configs
                    .iter()
                    .map(|(name, value)| (name.clone(), Some(value.clone())))
                    .collect(),
            });
        }
    }
    if topics.is_empty() {
        return outcome;
    }
    let (entered, until) = (
        shard.queues.enter(context.tenant(), Work::Decide),
        deadline::after(shard, CREATION_WAIT_MS),
    );
    let _permit =
        deadline::in_time(shard, Some(until), entered).await.ok_or("The controller is busy.")?;
    let request =
        controller::Request::CreateTopics { topics, validate_only: false, by: context.owner() };
    let created =
        ask_controller(shard, request, CREATION_WAIT_MS).await.map_err(|why| why.to_string())?;
    let controller::Reply::CreatedTopics(created) = created else {
        unreachable!("a reply is of its request's kind")
    };
    let mut refused = created.into_iter().filter_map(|(name, made)| Some((name, made.err()?)));
    // Another member may have been faster.
    match refused.find(|it| it.1.why != RefusalKind::TopicExists) {
        Some((name, refusal)) => Err(format!("Creation failed for {name}: {}", refusal.message)),
        None => outcome,
    }
}

/// Answers StreamsGroupDescribe.
pub(super) async fn describe<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = StreamsGroupDescribeRequest::decode(&mut body, context.version)?;
    if request.group_ids.len() > ENTRIES_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let (mut groups, mut left) = (Vec::new(), ANSWER_BYTES_MAX);
    for name in &request.group_ids {
        let found = match left {
            // Clients retry the missing groups.
            0 => Err((ErrorCode::CoordinatorLoadInProgress, None)),
            _ => find(shard, context, name, &mut left).await,
        };
        let is_found = found.is_ok();
        let mut group = messages::described(name, found);
        group.authorized_operations = context.operations_if(
            is_found && request.include_authorized_operations,
            Resource::Group(name),
        );
        if is_found && request.include_topology_description {
            group.topology_description_status = NOT_STORED;
        }
        groups.push(group);
    }
    Ok(context
        .encode(&StreamsGroupDescribeResponse { groups: groups.into(), ..Default::default() }))
}

/// A group that the client may see. Takes its size from `bytes_left`.
async fn find<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    name: &str,
    bytes_left: &mut usize,
) -> Result<Described, Failure> {
    admit(shard, context, Operation::Describe, name)?;
    let streams::Reply::Described(group) = ask(shard, context, name, None).await? else {
        unreachable!("a reply is of its request's kind")
    };
    *bytes_left = bytes_left.saturating_sub(group.bytes);
    authorize_topics(context, &group.topology)?;
    Ok(*group)
}
