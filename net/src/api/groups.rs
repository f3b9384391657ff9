//! The lifecycle of a classic group's member: JoinGroup, SyncGroup, Heartbeat, LeaveGroup. This
//! file decodes requests and encodes responses; `coordinator::group` makes the decisions.

use std::borrow::Cow;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::group::PROTOCOLS_MAX;
use coordinator::group::config::MEMBERS_MAX;
use coordinator::group::consumer::topics::View;
use coordinator::group::request::{
    GroupFault, Heartbeat, Join, Joined, Leave, Leaver, Protocol, Reply, Request, Sync,
};
use wire::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use wire::join_group::{JoinGroupRequest, JoinGroupResponse, JoinGroupResponseMember};
use wire::leave_group::{LeaveGroupRequest, LeaveGroupResponse, MemberResponse};
use wire::message::Message;
use wire::sync_group::{SyncGroupRequest, SyncGroupResponse};
use wire::{DecodeError, DecodeErrorKind, Encoded, ErrorCode, Reader};

use super::context::RequestContext;
use crate::broker::admission::queues::Work;
use crate::broker::errors::of_group;
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::hosted;
use crate::limits::Limit;

/// Most protocols or members in one request. A client that sends more loses its
/// connection.
pub(super) const ENTRIES_MAX: usize = 100_000;

/// A SyncGroup with more assignments waits for a permit before they are copied.
const ASSIGNMENTS_FREE_MAX: usize = 100;

/// Passes a member's request to its group, if the client may read that group.
async fn ask<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    group: &str,
    request: Request,
) -> Result<Reply, ErrorCode> {
    context.authorize(Operation::Read, Resource::Group(group))?;
    hosted::groups::ask(shard, context.tenant(), group, request).await
}

/// The same for a request that may wait for minutes, and keeps no metadata meanwhile. It first waits behind
/// its member's earlier requests. A client without a member id has none.
async fn ask_and_wait<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    (group, instance, member): (&str, Option<&str>, &str),
    request: impl FnOnce(View) -> Request,
) -> Result<Reply, ErrorCode> {
    context.authorize(Operation::Read, Resource::Group(group))?;
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((
        context.tenant(),
        group,
        instance.unwrap_or(member),
    ));
    let _place = match instance.is_some() || !member.is_empty() {
        true => Some(shard.queues.enter(context.tenant(), Work::Member(hash)).await),
        false => None,
    };
    hosted::groups::ask(shard, context.tenant(), group, request(view(shard, context))).await
}

/// Answers JoinGroup.
pub(crate) async fn join<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = JoinGroupRequest::decode(&mut body, context.version)?;
    if request.protocols.len() > ENTRIES_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let session_ms = request.session_timeout_ms;
    let join = Join {
        group: request.group_id.to_owned(),
        member: request.member_id.to_owned(),
        instance: request.group_instance_id.map(str::to_owned),
        client_id: context.client_id.unwrap_or_default().to_owned(),
        client_host: host(&context),
        session_ms,
        // Version 0 has one timeout for both.
        rebalance_ms: if context.version == 0 { session_ms } else { request.rebalance_timeout_ms },
        protocol_type: request.protocol_type.to_owned(),
        protocols: request
            .protocols
            .iter()
            // Enough to be refused. A copy may take 16 times its bytes, and no budget counts it.
            .take(PROTOCOLS_MAX + 1)
            .map(|one| Protocol { name: one.name.to_owned(), metadata: one.metadata.to_vec() })
            .collect(),
        reason: request.reason.map(str::to_owned),
        takes_member_id: context.version >= 4,
        may_skip_assignment: context.version >= 9,
        topics: View::default(),
    };
    let from = (request.group_id, request.group_instance_id, request.member_id);
    let join = |topics| Request::Join(Join { topics, ..join });
    let member = request.member_id.to_owned();
    let joined = match ask_and_wait(shard, context, from, join).await {
        Ok(Reply::Joined(joined)) => joined,
        Ok(_) => unreachable!("a reply is of its request's kind"),
        Err(code) => return Ok(context.encode(&not_joined(context.version, member, code))),
    };
    Ok(context.encode(&told_joined(context.version, joined)))
}

/// The topics as this broker knows them, for groups whose members the broker assigns.
pub(super) fn view<E: NetEnv>(shard: &Shard<E>, context: RequestContext<'_>) -> View {
    View::new(shard.image()).limited_to(context.visible_topics(&shard.options))
}

/// A client's address in Kafka's format (`InetAddress.toString`).
pub(super) fn host(context: &RequestContext<'_>) -> String {
    format!("/{}", context.peer.ip())
}

fn told_joined(version: i16, joined: Joined) -> JoinGroupResponse<'static> {
    let Joined { member, generation } = joined;
    let generation = match generation {
        Ok(generation) => generation,
        Err(fault) => return not_joined(version, member, of_group(fault)),
    };
    let members = generation.members.into_iter().map(|member| JoinGroupResponseMember {
        member_id: member.id.into(),
        group_instance_id: member.instance.map(Cow::Owned),
        metadata: member.metadata.into(),
    });
    JoinGroupResponse {
        generation_id: generation.id,
        protocol_type: generation.protocol_type.map(Cow::Owned),
        protocol_name: protocol_name(version, generation.protocol),
        leader: generation.leader.into(),
        skip_assignment: generation.skip_assignment,
        member_id: member.into(),
        members: members.collect(),
        ..Default::default()
    }
}

fn not_joined(version: i16, member: String, error_code: ErrorCode) -> JoinGroupResponse<'static> {
    JoinGroupResponse {
        error_code,
        protocol_name: protocol_name(version, None),
        member_id: member.into(),
        ..Default::default()
    }
}

/// Null is not allowed before version 7.
fn protocol_name(version: i16, name: Option<String>) -> Option<Cow<'static, str>> {
    name.map(Cow::Owned).or((version < 7).then_some(Cow::Borrowed("")))
}

/// Answers SyncGroup. A client that assigns to more members than a group can have loses its connection.
pub(crate) async fn sync<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = SyncGroupRequest::decode(&mut body, context.version)?;
    if request.assignments.len() > MEMBERS_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let failed = |error_code| SyncGroupResponse { error_code, ..Default::default() };
    let unnamed = request.protocol_type.is_none() || request.protocol_name.is_none();
    if context.version >= 5 && unnamed {
        return Ok(context.encode(&failed(ErrorCode::InconsistentGroupProtocol)));
    }
    // Only a leader sends assignments, and it waits for no other member.
    let _copy = match request.assignments.len() > ASSIGNMENTS_FREE_MAX {
        true => Some(shard.queues.enter(context.tenant(), Work::Long(SyncGroupRequest::KEY)).await),
        false => None,
    };
    let given = request.assignments.iter();
    let sync = Sync {
        group: request.group_id.to_owned(),
        member: request.member_id.to_owned(),
        instance: request.group_instance_id.map(str::to_owned),
        generation: request.generation_id,
        protocol_type: request.protocol_type.map(str::to_owned),
        protocol: request.protocol_name.map(str::to_owned),
        assignments: given.map(|one| (one.member_id.to_owned(), one.assignment.to_vec())).collect(),
        topics: View::default(),
    };
    let from = (request.group_id, None, request.member_id);
    let sync = |topics| Request::Sync(Sync { topics, ..sync });
    let answer = match ask_and_wait(shard, context, from, sync).await {
        Ok(Reply::Synced(Ok(synced))) => SyncGroupResponse {
            protocol_type: synced.protocol_type.map(Cow::Owned),
            protocol_name: synced.protocol.map(Cow::Owned),
            assignment: synced.assignment.into(),
            ..Default::default()
        },
        Ok(Reply::Synced(Err(fault))) => {
            if fault == GroupFault::GroupTooLarge {
                shard.hit(Limit::GroupRecords, context.tenant());
            }
            failed(of_group(fault))
        }
        Ok(_) => unreachable!("a reply is of its request's kind"),
        // As in Kafka. Java's consumer would throw; with this code it joins again.
        Err(ErrorCode::CoordinatorLoadInProgress) => failed(ErrorCode::RebalanceInProgress),
        Err(code) => failed(code),
    };
    Ok(context.encode(&answer))
}

/// Answers Heartbeat.
pub(crate) async fn heartbeat<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = HeartbeatRequest::decode(&mut body, context.version)?;
    let beat = Heartbeat {
        group: request.group_id.to_owned(),
        member: request.member_id.to_owned(),
        instance: request.group_instance_id.map(str::to_owned),
        generation: request.generation_id,
        topics: view(shard, context),
    };
    let error_code = match ask(shard, context, request.group_id, Request::Heartbeat(beat)).await {
        Ok(Reply::Heartbeat(Ok(()))) => ErrorCode::None,
        Ok(Reply::Heartbeat(Err(fault))) => of_group(fault),
        Ok(_) => unreachable!("a reply is of its request's kind"),
        // As in Kafka: a member that has joined has nothing to wait for while groups are loaded.
        Err(ErrorCode::CoordinatorLoadInProgress) => ErrorCode::None,
        Err(code) => code,
    };
    Ok(context.encode(&HeartbeatResponse { error_code, ..Default::default() }))
}

/// Answers LeaveGroup.
pub(crate) async fn leave<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = LeaveGroupRequest::decode(&mut body, context.version)?;
    if request.members.len() > ENTRIES_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let alone = context.version < 3;
    let members = match alone {
        true => vec![Leaver { member: request.member_id.to_owned(), ..Leaver::default() }],
        false => {
            let each = request.members.iter().map(|one| Leaver {
                member: one.member_id.to_owned(),
                instance: one.group_instance_id.map(str::to_owned),
                reason: one.reason.map(str::to_owned),
            });
            each.collect()
        }
    };
    let failed = |error_code| LeaveGroupResponse { error_code, ..Default::default() };
    let leave = Leave { group: request.group_id.to_owned(), members, topics: view(shard, context) };
    let left = match ask(shard, context, request.group_id, Request::Leave(leave)).await {
        Ok(Reply::Left(Ok(left))) => left,
        Ok(Reply::Left(Err(fault))) => return Ok(context.encode(&failed(of_group(fault)))),
        Ok(_) => unreachable!("a reply is of its request's kind"),
        Err(code) => return Ok(context.encode(&failed(code))),
    };
    let code = |fault: Option<GroupFault>| fault.map_or(ErrorCode::None, of_group);
    if alone {
        let fault = left.into_iter().next().and_then(|one| one.fault);
        return Ok(context.encode(&failed(code(fault))));
    }
    let members = left.into_iter().map(|one| MemberResponse {
        member_id: one.member.into(),
        group_instance_id: one.instance.map(Cow::Owned),
        error_code: code(one.fault),
    });
    let members = members.collect();
    Ok(context.encode(&LeaveGroupResponse { members, ..Default::default() }))
}
