//! The members of share groups (KIP-932): ShareGroupHeartbeat and ShareGroupDescribe. This file decodes requests
//! and encodes responses; `coordinator::group::share` makes the decisions.

use std::borrow::Cow;

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::group::share::members::{Described, Heartbeat, HeartbeatReply};
use coordinator::group::share::{Action, Reply, assignor};
use wire::consumer_group_heartbeat::Assignment;
use wire::share_group_describe::{
    DescribedGroup, Member, ShareGroupDescribeRequest, ShareGroupDescribeResponse,
};
use wire::share_group_heartbeat::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use wire::{DecodeError, DecodeErrorKind, Encoded, ErrorCode, Reader};

use super::consumer_groups::{told_assignment, told_topic};
use super::context::RequestContext;
use super::describe_groups::ANSWER_BYTES_MAX;
use super::groups::{ENTRIES_MAX, host};
use super::share_fetch::error_of;
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::limits::Limit;
use crate::share::{self, Failure};

/// Checks that share groups are switched on, and that the client may do this to the group.
pub(super) fn admit<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    operation: Operation,
    group: &str,
) -> Result<(), Failure> {
    if !share::is_on(shard) {
        let message = "Share groups are off: kafka-features upgrade --feature share.version=2";
        return Err((ErrorCode::UnsupportedVersion, Some(message.into())));
    }
    context.authorize(operation, Resource::Group(group)).map_err(|code| (code, None))
}

/// Answers ShareGroupHeartbeat.
pub(crate) async fn heartbeat<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = ShareGroupHeartbeatRequest::decode(&mut body, context.version)?;
    let response = match beat(shard, context, &request).await {
        Ok(reply) => ShareGroupHeartbeatResponse {
            member_id: Some(request.member_id.into()),
            member_epoch: reply.epoch,
            heartbeat_interval_ms: reply.interval.as_millis() as i32,
            assignment: reply.assignment.map(|all| Assignment {
                topic_partitions: all.into_iter().map(told_topic).collect(),
            }),
            ..Default::default()
        },
        Err(failure) => {
            let (error_code, error_message) = error_of(Err(failure));
            if error_code == ErrorCode::GroupMaxSizeReached {
                shard.hit(Limit::ShareMembers, context.tenant());
            }
            ShareGroupHeartbeatResponse { error_code, error_message, ..Default::default() }
        }
    };
    Ok(context.encode(&response))
}

async fn beat<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    request: &ShareGroupHeartbeatRequest<'_>,
) -> Result<HeartbeatReply, Failure> {
    admit(shard, context, Operation::Read, request.group_id)?;
    let names = request.subscribed_topic_names.as_ref();
    for name in names.into_iter().flatten() {
        context
            .authorize(Operation::Describe, Resource::Topic(name))
            .map_err(|code| (code, None))?;
    }
    let beat = Heartbeat {
        member: request.member_id.into(),
        epoch: request.member_epoch,
        rack: request.rack_id.map(String::from),
        topics: names.map(|names| names.iter().map(String::from).collect()),
        client_id: context.client_id.unwrap_or_default().into(),
        client_host: host(&context),
        times: share::settings(shard, request.group_id).times,
    };
    match share::ask(shard, context.tenant(), request.group_id, Action::Heartbeat(beat)).await? {
        Reply::Heartbeat(reply) => Ok(reply),
        _ => unreachable!("a reply is of its request's kind"),
    }
}

/// Answers ShareGroupDescribe.
pub(crate) async fn describe<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = ShareGroupDescribeRequest::decode(&mut body, context.version)?;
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
        groups.push(match found {
            Ok(group) => {
                let is_asked = request.include_authorized_operations;
                let authorized_operations = context.operations_if(is_asked, Resource::Group(name));
                DescribedGroup {
                    group_id: name.into(),
                    authorized_operations,
                    ..described(shard, group)
                }
            }
            Err(failure) => {
                let (error_code, error_message) = error_of(Err(failure));
                DescribedGroup {
                    error_code,
                    error_message,
                    group_id: name.into(),
                    ..Default::default()
                }
            }
        });
    }
    Ok(context.encode(&ShareGroupDescribeResponse { groups: groups.into(), ..Default::default() }))
}

/// A group that the client may see. Takes its size from `bytes_left`.
async fn find<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    name: &str,
    bytes_left: &mut usize,
) -> Result<Described, Failure> {
    admit(shard, context, Operation::Describe, name)?;
    let Reply::Described(group) =
        share::ask(shard, context.tenant(), name, Action::Describe).await?
    else {
        unreachable!("a reply is of its request's kind")
    };
    *bytes_left =
        bytes_left.saturating_sub(group.members.iter().map(|(id, it)| it.bytes(id)).sum());
    let image = shard.image();
    let ids = group.members.iter().flat_map(|(_, member)| member.assignment.keys());
    for topic in ids.filter_map(|id| image.topic_by_id(*id)) {
        let message = || Some("The group has topics that the client may not describe.".into());
        context
            .authorize(Operation::Describe, Resource::Topic(&topic.name))
            .map_err(|code| (code, message()))?;
    }
    Ok(group)
}

fn described<E: NetEnv>(shard: &Shard<E>, group: Described) -> DescribedGroup<'static> {
    let image = shard.image();
    let members = group.members.into_iter().map(|(id, member)| Member {
        member_id: id.into(),
        rack_id: member.rack.map(Cow::Owned),
        member_epoch: member.epoch,
        client_id: member.client_id.into(),
        client_host: member.client_host.into(),
        subscribed_topic_names: member.topics.into_iter().map(Cow::Owned).collect(),
        assignment: told_assignment(&image, member.assignment),
    });
    DescribedGroup {
        group_state: group.state.into(),
        group_epoch: group.epoch,
        assignment_epoch: group.assignment_epoch,
        assignor_name: assignor::NAME.into(),
        members: members.collect(),
        ..Default::default()
    }
}
