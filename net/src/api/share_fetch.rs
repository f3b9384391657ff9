//! ShareFetch and ShareAcknowledge. This file checks requests against their session and the client's rights, and
//! encodes responses; `crate::share` does the work.
//!
//! A ShareFetch acquires its next records while its acknowledgements are being saved.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::group::share::NAME_BYTES_MAX;
use coordinator::group::share::window::{Acknowledgements, Acquired, Refusal};
use engine::ids::{PartitionIndex, TopicId, TopicPartition};
use engine::time::Instant;
use futures_lite::future;
use wire::share_fetch::{
    AcknowledgedPartition, AcknowledgedTopic, AcquiredRecords, CLOSE_EPOCH, FetchedPartition,
    FetchedTopic, OPEN_EPOCH, RECORD_LIMIT, RequestPartition, RequestTopic,
    ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest, ShareFetchResponse,
};
use wire::{Array, DecodeError, Encoded, ErrorCode, Outgoing, Reader, Records};

use super::context::RequestContext;
use super::leaders::Leaders;
use crate::broker::admission::share_session::MemberKey;
use crate::broker::deadline;
use crate::broker::partitions::read;
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::limits::Limit;
use crate::share::deliver::{self, Answers, FetchParams, Fetched, Lent, Wanted};
use crate::share::{self, Failure};
use crate::transport::budget::Account;

/// Longest member id, as in Kafka: a UUID with its dashes.
const MEMBER_BYTES_MAX: usize = 36;
/// A session with more partitions that cannot be fetched is closed, and its client opens another. So the sessions'
/// memory is bounded by the partitions that this broker leads.
const UNUSABLE_MAX: usize = 1_000;

type Topics<'a> = Array<'a, RequestTopic<'a>>;

fn invalid(message: &str) -> Failure {
    (ErrorCode::InvalidRequest, Some(message.into()))
}

fn plain(code: ErrorCode) -> Failure {
    (code, None)
}

/// The code and the message of a result.
pub(super) fn error_of(result: Result<(), Failure>) -> (ErrorCode, Option<Cow<'static, str>>) {
    result.map_or_else(
        |(code, message)| (code, message.map(Cow::Owned)),
        |()| (ErrorCode::None, None),
    )
}

/// The member that sends a request, if it may.
fn identify<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    group: Option<&str>,
    member: Option<&str>,
) -> Result<MemberKey, Failure> {
    if !share::is_on(shard) {
        return Err(plain(ErrorCode::UnsupportedVersion));
    }
    let group = group.filter(|name| (1..=NAME_BYTES_MAX).contains(&name.len()));
    let group = group.ok_or_else(|| invalid("Invalid group id in the request."))?;
    context.authorize(Operation::Read, Resource::Group(group)).map_err(plain)?;
    let member = member.filter(|id| (1..=MEMBER_BYTES_MAX).contains(&id.len()));
    let member = member.ok_or_else(|| invalid("Invalid member id in the request."))?;
    Ok(MemberKey { group: group.into(), member: member.into() })
}

fn id_of(topic: TopicId, index: i32) -> TopicPartition {
    TopicPartition { topic, partition: PartitionIndex(index) }
}

fn partitions_of<'a>(topics: &Topics<'a>) -> Vec<(TopicPartition, RequestPartition<'a>)> {
    let mut all = Vec::new();
    for RequestTopic { topic_id, partitions } in topics {
        all.extend(partitions.iter().map(|it| (id_of(topic_id, it.partition_index), it)));
    }
    all
}

/// Checks that the client may read each partition, and that this broker leads it.
fn resolver<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
) -> impl FnMut(TopicPartition) -> Result<(), ErrorCode> {
    let (image, me, mut allowed) = (shard.image(), shard.options().me, None);
    move |id| {
        let topic = image.topic_by_id(id.topic).ok_or(ErrorCode::UnknownTopicId)?;
        if allowed != Some(id.topic) {
            context.authorize(Operation::Read, Resource::Topic(&topic.name))?;
            allowed = Some(id.topic);
        }
        let partition = topic.partition(id.partition).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        (partition.leader == Some(me)).then_some(()).ok_or(ErrorCode::NotLeaderOrFollower)
    }
}

/// Applies the acknowledgements of a request, and returns each partition's result once it is committed.
async fn apply_acknowledgements<'p, 'f: 'p, E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    member: &MemberKey,
    partitions: impl Iterator<Item = &'p (TopicPartition, RequestPartition<'f>)>,
    is_renewal: bool,
) -> BTreeMap<TopicPartition, Result<(), Failure>> {
    let mut parsed: BTreeMap<_, Result<Acknowledgements, Refusal>> = BTreeMap::new();
    for (id, partition) in partitions {
        let all = parsed.entry(*id).or_insert_with(|| Ok(Acknowledgements::default()));
        for batch in &partition.acknowledgement_batches {
            let (range, types) =
                ((batch.first_offset, batch.last_offset), batch.acknowledge_types.iter());
            if let Ok(Err(refusal)) = all.as_mut().map(|all| all.push(range, types)) {
                *all = Err(refusal);
            }
        }
    }
    let (mut results, mut valid, mut resolve) =
        (BTreeMap::new(), Vec::new(), resolver(shard, context));
    for (id, all) in parsed {
        match resolve(id).map_err(plain).and(all.map_err(deliver::refused)) {
            Ok(all) if all.renews() && !is_renewal => {
                results.insert(id, Err(invalid("A renewal needs version 2 and IsRenewAck.")));
            }
            Ok(acknowledgements) => {
                valid.push(Answers { member: member.clone(), id, acknowledgements })
            }
            Err(failure) => _ = results.insert(id, Err(failure)),
        }
    }
    drop(resolve);
    let ids: Vec<_> = valid.iter().map(|answers| answers.id).collect();
    results.extend(ids.into_iter().zip(deliver::acknowledge(shard, valid).await));
    results
}

fn close<E: NetEnv>(shard: &Shard<E>, member: &MemberKey) {
    share::sessions(shard, member).close(member);
    deliver::release_all(shard, member);
}

fn lock_ms<E: NetEnv>(shard: &Shard<E>, member: &MemberKey) -> i32 {
    share::settings(shard, &member.group).rules.lock.as_millis() as i32
}

/// Joins the results of each topic's partitions.
fn by_topic<P, T>(
    partitions: impl Iterator<Item = (TopicId, P)>,
    topic: impl Fn(TopicId, Vec<P>) -> T,
) -> Vec<T> {
    let mut topics: BTreeMap<TopicId, Vec<P>> = BTreeMap::new();
    partitions.for_each(|(id, partition)| topics.entry(id).or_default().push(partition));
    topics.into_iter().map(|(id, partitions)| topic(id, partitions)).collect()
}

/// Answers ShareAcknowledge.
pub(crate) async fn acknowledge<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = ShareAcknowledgeRequest::decode(&mut body, context.version)?;
    let admitted =
        identify(shard, context, request.group_id, request.member_id).and_then(|member| {
            let mut sessions = share::sessions(shard, &member);
            let session = match request.share_session_epoch {
                OPEN_EPOCH => Err(ErrorCode::InvalidShareSessionEpoch),
                CLOSE_EPOCH => sessions.find(&member),
                epoch => sessions.advance(&member, epoch),
            };
            session.map(|_| member).map_err(plain)
        });
    let member = match admitted {
        Ok(member) => member,
        Err(failure) => {
            let (error_code, error_message) = error_of(Err(failure));
            return Ok(context.encode(&ShareAcknowledgeResponse {
                error_code,
                error_message,
                ..Default::default()
            }));
        }
    };
    let named = partitions_of(&request.topics);
    let results =
        apply_acknowledgements(shard, context, &member, named.iter(), request.is_renew_ack).await;
    if request.share_session_epoch == CLOSE_EPOCH {
        close(shard, &member);
    }
    let image = shard.image();
    let mut leaders = Leaders::new(&image, &context.listener.name).told_by(shard.options().me);
    let partitions = results.into_iter().map(|(id, result)| {
        let (error_code, error_message) = error_of(result);
        let (partition_index, current_leader) = (id.partition.0, leaders.of(error_code, Some(id)));
        (
            id.topic,
            AcknowledgedPartition { partition_index, error_code, error_message, current_leader },
        )
    });
    let topics = by_topic(partitions, |topic_id, all| AcknowledgedTopic {
        topic_id,
        partitions: all.into(),
    });
    Ok(context.encode(&ShareAcknowledgeResponse {
        acquisition_lock_timeout_ms: lock_ms(shard, &member),
        responses: topics.into(),
        node_endpoints: leaders.endpoints().into(),
        ..Default::default()
    }))
}

/// Applies a ShareFetch to its session, and returns the partitions to fetch.
fn update_session<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    member: &MemberKey,
    request: &ShareFetchRequest<'_>,
    named: &[(TopicPartition, RequestPartition<'_>)],
) -> Result<Vec<Wanted>, Failure> {
    let limits = [request.max_wait_ms, request.min_bytes, request.max_bytes, request.max_records];
    if request.is_renew_ack && limits != [0; 4] {
        return Err(invalid(
            "With IsRenewAck, MaxWaitMs, MinBytes, MaxBytes and MaxRecords must be 0.",
        ));
    }
    if !(0..=RECORD_LIMIT).contains(&request.share_acquire_mode) {
        return Err(invalid("Unknown ShareAcquireMode."));
    }
    let mut sessions = share::sessions(shard, member);
    let session = match request.share_session_epoch {
        OPEN_EPOCH if named.iter().any(|(_, it)| !it.acknowledgement_batches.is_empty()) => {
            return Err(invalid("The request that opens a share session cannot acknowledge."));
        }
        OPEN_EPOCH => {
            sessions.open(member, context.peer, shard.options().broker.groups.share.sessions_max)
        }
        CLOSE_EPOCH => return sessions.find(member).map(|_| Vec::new()).map_err(plain),
        epoch => sessions.advance(member, epoch),
    };
    let session = session.map_err(plain)?;
    let partitions = &mut session.partitions;
    let added: BTreeSet<_> =
        named.iter().map(|(id, _)| *id).filter(|id| partitions.insert(*id)).collect();
    for topic in &request.forgotten_topics {
        topic
            .partitions
            .iter()
            .for_each(|index| _ = partitions.remove(&id_of(topic.topic_id, index)));
    }
    let mut wanted =
        Vec::from_iter(partitions.iter().map(|id| Wanted { id: *id, is_new: added.contains(id) }));
    if request.max_records > 0 && request.max_bytes > 0 {
        wanted.rotate_left(session.rotate());
    }
    Ok(wanted)
}

/// The result of one partition of a ShareFetch.
#[derive(Default)]
struct Part {
    fetched: Option<Result<Lent, ErrorCode>>,
    acknowledged: Option<Result<(), Failure>>,
}

/// Answers ShareFetch. `account` counts the connection's memory. It waits for records at most until `wait_ends`.
pub(crate) async fn fetch<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
    account: &Arc<Account>,
    wait_ends: Option<Instant>,
) -> Result<Outgoing, DecodeError> {
    let request = ShareFetchRequest::decode(&mut body, context.version)?;
    let until = shard.env().now().after(deadline::patience(request.max_wait_ms));
    let until = wait_ends.map_or(until, |end| end.min(until));
    let named = partitions_of(&request.topics);
    let admitted =
        identify(shard, context, request.group_id, request.member_id).and_then(|member| {
            Ok((update_session(shard, context, &member, &request, &named)?, member))
        });
    let (mut wanted, member) = match admitted {
        Ok(admitted) => admitted,
        Err(failure) => {
            let (error_code, error_message) = error_of(Err(failure));
            if error_code == ErrorCode::ShareSessionLimitReached {
                shard.hit(Limit::ShareSessions, context.tenant());
                // Clients retry at once.
                deadline::in_time(shard, Some(until), shard.phase.stopping.reach(1)).await;
            }
            return Ok(context
                .encode(&ShareFetchResponse { error_code, error_message, ..Default::default() })
                .into());
        }
    };

    // The response has the partitions that the request names, and those with records or an error.
    let mut parts: BTreeMap<_, _> = named.iter().map(|(id, _)| (*id, Part::default())).collect();
    let (mut resolve, mut unusable) = (resolver(shard, context), 0);
    wanted.retain(|it| {
        let Err(code) = resolve(it.id) else { return true };
        parts.entry(it.id).or_default().fetched = Some(Err(code));
        unusable += 1;
        false
    });
    drop(resolve);
    if unusable > UNUSABLE_MAX {
        share::sessions(shard, &member).close(&member);
    }

    let acknowledging = named.iter().filter(|(_, it)| !it.acknowledgement_batches.is_empty());
    let (acknowledged, fetched) = future::zip(
        apply_acknowledgements(shard, context, &member, acknowledging, request.is_renew_ack),
        acquire(shard, context, &request, (&member, account), wanted, until),
    )
    .await;
    if request.share_session_epoch == CLOSE_EPOCH {
        close(shard, &member);
    }
    acknowledged
        .into_iter()
        .for_each(|(id, it)| parts.entry(id).or_default().acknowledged = Some(it));
    fetched.into_iter().for_each(|(id, it)| parts.entry(id).or_default().fetched = Some(it));
    Ok(encode(shard, context, &member, parts))
}

async fn acquire<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    request: &ShareFetchRequest<'_>,
    (member, account): (&MemberKey, &Arc<Account>),
    wanted: Vec<Wanted>,
    until: Instant,
) -> Fetched {
    let (count, size) = (wanted.len().max(1), |bytes| usize::try_from(bytes).unwrap_or(0));
    let bytes_max = shard.options().broker.fetch_bytes_max.min(context.quotas().fetch_bytes_max());
    let bytes = size(request.max_bytes).min(bytes_max);
    let wish = FetchParams {
        member: member.clone(),
        reader: read::Reader { tenant: context.tenant(), account: account.clone() },
        records: if request.max_bytes > 0 { size(request.max_records) as u64 } else { 0 },
        is_strict: request.share_acquire_mode == RECORD_LIMIT,
        bytes,
        bytes_min: size(request.min_bytes).min(bytes) / count,
        is_first: true,
    };
    // A client must not get what is written after it has lost its rights. Its next request is checked anew.
    let allowed_at = shard.image().offset();
    let may_go_on = || !context.has_authorizer() || shard.image().offset() == allowed_at;
    deliver::fetch(shard, wish, wanted, until, may_go_on).await
}

fn encode<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    member: &MemberKey,
    parts: BTreeMap<TopicPartition, Part>,
) -> Outgoing {
    let image = shard.image();
    let (mut leaders, mut records) =
        (Leaders::new(&image, &context.listener.name).told_by(shard.options().me), Vec::new());
    let range = |Acquired { offsets, deliveries }| AcquiredRecords {
        first_offset: offsets.start as i64,
        last_offset: offsets.end as i64 - 1,
        delivery_count: i16::try_from(deliveries).unwrap_or(i16::MAX),
    };
    let partitions = parts.into_iter().map(|(id, Part { fetched, acknowledged })| {
        let (acknowledge_error_code, acknowledge_error_message) =
            error_of(acknowledged.unwrap_or(Ok(())));
        let mut partition = FetchedPartition {
            partition_index: id.partition.0,
            acknowledge_error_code,
            acknowledge_error_message,
            current_leader: leaders.of(acknowledge_error_code, Some(id)),
            records: Some(Records::Here(&[])),
            ..Default::default()
        };
        match fetched {
            Some(Ok(Lent { ranges, pieces, bytes, .. })) => {
                shard.partitions().count_fetched(id, bytes, shard.env().now());
                partition.records =
                    Some(Records::Elsewhere { slot: records.len() as u32, len: bytes });
                partition.acquired_records = ranges.into_iter().map(range).collect();
                records.push(pieces);
            }
            Some(Err(code)) => {
                (partition.error_code, partition.current_leader) =
                    (code, leaders.of(code, Some(id)))
            }
            None => {}
        }
        (id.topic, partition)
    });
    let topics =
        by_topic(partitions, |topic_id, all| FetchedTopic { topic_id, partitions: all.into() });
    let response = ShareFetchResponse {
        acquisition_lock_timeout_ms: lock_ms(shard, member),
        responses: topics.into(),
        node_endpoints: leaders.endpoints().into(),
        ..Default::default()
    };
    context.encode(&response).with_records(records)
}
