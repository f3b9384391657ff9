//! DescribeHealth and StartScrub for operators, and ReadReplica for other brokers.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use config::topic::lacks_compaction;
use coordinator::cluster::acl::{Operation, Resource};
use engine::ids::{Offset, PartitionIndex, TopicPartition};
use engine::log::repair::{ReplicaCopy, Unserved};
use wire::health::{
    BucketFault, DamagedReplica, DescribeHealthRequest, DescribeHealthResponse, FINDINGS_MAX,
    HealthOfDir, LateFollower, ReadReplicaRequest, ReadReplicaResponse, StartScrubRequest,
    StartScrubResponse, TierOfTopic,
};
use wire::{DecodeError, DecodeErrorKind, Encoded, ErrorCode, Reader};

use super::context::RequestContext;
use super::{findings, releases};
use crate::broker::shard::{Shard, scrubber};
use crate::env::NetEnv;

/// How long DescribeHealth waits for the disks, the other shards and the coordinators.
const EXAMINE_MAX: Duration = Duration::from_secs(1);

/// Answers DescribeHealth. A stalled disk cannot delay it beyond a second.
pub(super) async fn describe<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = DescribeHealthRequest::decode(&mut body, context.version)?;
    if let Err(error_code) = context.authorize(Operation::Describe, Resource::Cluster) {
        return Ok(context.encode(&DescribeHealthResponse { error_code, ..Default::default() }));
    }
    if request.transactions.len() > FINDINGS_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let (options, metadata) = (shard.options(), shard.stores.dirs.metadata.as_ref());
    let mut own = releases::own(shard.env(), &options.security, metadata);
    let deadline = shard.env().now().after(EXAMINE_MAX);
    if request.examines {
        findings::examine(shard, deadline, &mut own).await;
    }
    if !request.transactions.is_empty() {
        findings::look_up(shard, deadline, &request.transactions, &mut own).await;
    }
    let controllers =
        if request.asks_controllers { releases::of_controllers(shard).await } else { Vec::new() };
    let (image, health) = (shard.image(), &shard.options().metrics.health);
    let damaged = health.damaged().clone().into_iter().filter_map(|(id, why)| {
        let topic = image.topic_by_id(id.topic)?.name.to_string().into();
        Some(DamagedReplica { topic, partition: id.partition.0, why: why.into() })
    });
    let remote = &shard.options().remote;
    let faults = remote.faults(shard.env().now()).into_iter();
    let faults =
        faults.map(|it| BucketFault { cause: it.cause.name().into(), message: it.message.into() });
    let dynamic = shard.dynamic();
    let uncompacted = image.topics().filter(|it| lacks_compaction(it, &dynamic.log)).map(|it| {
        let message = format!(
            "{} is tiered, so it is not compacted, although log.cleanup.policy asks for that. Set \
             cleanup.policy=delete for it, or switch its tier off",
            it.name
        );
        BucketFault { cause: "not-compacted".into(), message: message.into() }
    });
    let tiers = remote.figures().into_iter().filter_map(|(id, it)| {
        Some(TierOfTopic {
            topic: image.topic_by_id(id)?.name.to_string().into(),
            local_bytes: it.local_bytes.cast_signed(),
            remote_bytes: it.remote_bytes.cast_signed(),
            waiting_bytes: it.waiting_bytes.cast_signed(),
            waited_ms: it.waited.as_millis() as i64,
        })
    });
    let read = |count: &AtomicU64| count.load(Ordering::Relaxed).cast_signed();
    let (scaling, width) = (&shard.options().metrics.scaling, shard.routes.width());
    let loads = scaling.loads().take(if shard.routes.is_fixed() { 0 } else { width });
    let placed = image.topic_by_id(request.placed_topic).into_iter().flat_map(|it| it.partitions());
    let owners =
        placed.map(|(partition, known)| match known.replicas.contains(&shard.options().me) {
            true => shard.owner(TopicPartition { topic: request.placed_topic, partition }) as i32,
            false => -1,
        });
    let handover_age = health.handed_over_at().map(|at| shard.env().wall().millis_since(at));
    let (env, wall) = (shard.env(), shard.env().wall());
    let steady = env.steady().filter(|_| shard.knows_time());
    let clock_jump_ms = steady.map_or(0, |it| wall.millis_since(it.limit(env.now(), wall)));
    let [produced_bytes, fetched_bytes] =
        shard.options().metrics.client_bytes().map(u64::cast_signed);
    let late_dirs = shard.options().metrics.late_dirs();
    let working = shard.stores.dirs.all.iter().enumerate().filter(|(_, dir)| !dir.has_failed());
    let dirs = working.map(|(at, dir)| HealthOfDir {
        late_percent: late_dirs.get(&at).map_or(0, |it| (*it).into()),
        ..releases::of_dir(dir)
    });
    let late_followers = shard.options().metrics.late_followers().into_iter();
    let late_followers =
        late_followers.map(|(id, it)| LateFollower { broker_id: id.0, late_percent: it.into() });
    Ok(context.encode(&DescribeHealthResponse {
        error_code: ErrorCode::None,
        produced_bytes,
        fetched_bytes,
        dirs: dirs.collect(),
        late_followers: late_followers.collect(),
        damaged: damaged.take(usize::try_from(request.damaged_max).unwrap_or(0)).collect(),
        repairs: read(&health.repairs),
        repair_bytes: read(&health.repair_bytes),
        resigned: read(&health.resigned),
        awaiting_logs: read(&health.awaiting_logs),
        handover_age_ms: handover_age.map_or(-1, u64::cast_signed),
        clock_jump_ms: clock_jump_ms.cast_signed(),
        failed_dirs: shard.stores.dirs.all.iter().filter(|dir| dir.has_failed()).count() as i32,
        offline: read(&health.unscrubbed),
        shards: shard.count as i32,
        active_shards: width as i32,
        shard_loads: loads.map(|load| (load * 1_000.0).round() as i32).collect(),
        shard_moves: read(&scaling.moves),
        owners: owners.collect(),
        bucket_faults: faults.chain(uncompacted).collect(),
        tiers: tiers.collect(),
        controllers: controllers.into(),
        wall_ms: shard.env().own_wall().0,
        ..own
    }))
}

/// Answers StartScrub.
pub(super) fn start_scrub<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = StartScrubRequest::decode(&mut body, context.version)?;
    let allowed = context.authorize(Operation::Alter, Resource::Cluster);
    if allowed.is_ok() && !request.validate_only {
        context.audit(format_args!("starts a scrub"));
        scrubber::start(shard);
    }
    Ok(context.encode(&StartScrubResponse { error_code: allowed.err().unwrap_or(ErrorCode::None) }))
}

/// Answers ReadReplica, whatever this replica's role is.
pub(super) async fn read_replica<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = ReadReplicaRequest::decode(&mut body, context.version)?;
    let id =
        TopicPartition { topic: request.topic_id, partition: PartitionIndex(request.partition) };
    let read = async move |shard: &Shard<E>| {
        let from = Offset::from_wire(request.offset).ok_or(ErrorCode::InvalidRequest)?;
        if request.only_checks {
            return Ok(shard.partitions().check(id, from).await?.to_response());
        }
        let copy = match shard.opened(id).filter(|it| it.log().is_open()) {
            Some(partition) => partition.log().copy_for_repair(from).await,
            None => {
                let batches = shard.partitions().copy_from_files(id, from).await;
                Ok(ReplicaCopy::new(batches.ok_or(ErrorCode::ReplicaNotAvailable)?, Offset::ZERO))
            }
        };
        let copy = copy.map_err(|why| match why {
            Unserved::Absent => ErrorCode::OffsetOutOfRange,
            _ => ErrorCode::KafkaStorageError,
        })?;
        let (cleaned, batches) = (copy.cleaned.to_wire(), copy.batches.into());
        Ok(ReadReplicaResponse { cleaned, batches, ..Default::default() })
    };
    let response = match context.authorize(Operation::ClusterAction, Resource::Cluster) {
        Err(code) => Err(code),
        Ok(()) => Box::pin(shard.on_owner(id, read)).await,
    };
    let refusal = |error_code| ReadReplicaResponse { error_code, ..Default::default() };
    Ok(context.encode(&response.unwrap_or_else(refusal)))
}
