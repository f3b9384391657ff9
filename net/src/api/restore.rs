//! ListStoredTopics, RestoreTopic and CleanBucket. All need `Alter` on the cluster: the bucket may hold the topics of other clusters.

use std::sync::Arc;

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::cluster::tiers::Tier;
use coordinator::controller::{NewTopic, Refusal, Reply, Request, TierChange};
use coordinator::image::Image;
use engine::ids::{Offset, PartitionIndex, TopicId, TopicPartition};
use tiering::bucket::{Cause, Fault};
use tiering::cleanup::{Cleanup, Leftover};
use tiering::divergence::is_ahead;
use tiering::remote::Access;
use tiering::{Wait, claims, offsets, restore};
use wire::restore::{
    CleanBucketRequest, CleanBucketResponse, LeftoverTopic, ListStoredTopicsRequest,
    ListStoredTopicsResponse, RestoreTopicRequest, RestoreTopicResponse, RestoredPartition,
    SavedOffset, StoredTopic,
};
use wire::{DecodeError, Encoded, ErrorCode, Reader};

use super::context::RequestContext;
use crate::broker::errors;
use crate::broker::shard::Shard;
use crate::broker::shard::decide::ask_controller;
use crate::env::NetEnv;

/// How long a restore waits for the controller, in ms.
const DECISION_MS: i32 = 30_000;

type Failure = (ErrorCode, Option<String>);

fn of_bucket(fault: Fault) -> Failure {
    let code = if fault.cause == Cause::NoBucket {
        ErrorCode::InvalidConfig
    } else {
        ErrorCode::KafkaStorageError
    };
    (code, Some(fault.message))
}

fn admit<E: NetEnv>(shard: &Shard<E>, context: &RequestContext<'_>) -> Result<(), Failure> {
    context.authorize(Operation::Alter, Resource::Cluster).map_err(|code| (code, None))?;
    let why = "This broker has no bucket: it needs remote.log.storage.system.enable=true and the old cluster's rsm.config settings.";
    shard.options().remote.bucket().map(drop).ok_or((ErrorCode::InvalidConfig, Some(why.into())))
}

/// A restored topic reads the objects of its origin, and this cluster would delete these.
fn is_in_use<E: NetEnv>(shard: &Shard<E>, topic: TopicId) -> bool {
    let image = shard.image();
    image.topic_by_id(topic).is_some() || image.cluster().tiers().purges().any(|it| it.0 == topic)
}

/// Whether the `sealed` tiers of one of the cluster's own topics have records that it lacks.
fn is_behind(image: &Image, topic: TopicId, sealed: &[Option<Arc<Tier>>]) -> bool {
    // Its tier, or a partition, may have come after the backup.
    let is_purging = image.cluster().tiers().purges().any(|it| it.0 == topic);
    let is_ahead_in = |(sealed, index): (&Option<Arc<Tier>>, i32)| {
        let entry =
            image.cluster().tiers().get(TopicPartition { topic, partition: PartitionIndex(index) });
        sealed.as_ref().is_some_and(|sealed| is_ahead(entry.map(|it| &**it), sealed))
    };
    !is_purging && image.topic_by_id(topic).is_some() && sealed.iter().zip(0..).any(is_ahead_in)
}

/// For each partition of the cluster's topic with this name, the offset up to which it has the stored topic's records.
fn shared_ends(image: &Image, name: &str, stored: TopicId) -> Vec<Option<Offset>> {
    let Some(topic) = image.topic(name) else { return Vec::new() };
    let each = topic.partitions().map(|(partition, state)| {
        let tier = image.cluster().tiers().get(TopicPartition { topic: topic.id, partition });
        if topic.id == stored {
            return Some(tier.map_or(Offset::ZERO, |it| it.frontier()));
        }
        // A restored topic leads in a later generation than its origin.
        let generation = Some(state.leader_epoch.generation()).filter(|it| *it > 0)?;
        let tier = tier?;
        Some(match tier.epochs.iter().position(|it| it.0.generation() == generation) {
            None => tier.frontier(),
            Some(0) => tier.start,
            Some(first) => tier.epochs[first].1,
        })
    });
    each.collect()
}

/// Answers ListStoredTopics.
pub(super) async fn list<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = ListStoredTopicsRequest::decode(&mut body, context.version)?;
    let mut response = ListStoredTopicsResponse { can_clean: true, ..Default::default() };
    match try_list(shard, &context, &request).await {
        Ok(topics) => response.topics = topics.into(),
        Err((code, message)) => {
            (response.error_code, response.error_message) = (code, message.map(Into::into))
        }
    }
    Ok(context.encode(&response))
}

async fn try_list<E: NetEnv>(
    shard: &Shard<E>,
    context: &RequestContext<'_>,
    request: &ListStoredTopicsRequest<'_>,
) -> Result<Vec<StoredTopic<'static>>, Failure> {
    admit(shard, context)?;
    let (remote, now, mut topics) = (&shard.options().remote, || shard.env().now(), Vec::new());
    for it in restore::catalog(remote, &now).await.map_err(of_bucket)? {
        let is_own = is_in_use(shard, it.id);
        if request.cluster.as_ref().is_some_and(|id| *id != it.cluster)
            || is_own && !request.includes_ahead
        {
            continue;
        }
        if is_own {
            let sealed = restore::prepare(remote, (&it.cluster, it.id), None, &now).await;
            match sealed {
                Ok((_, tiers)) if is_behind(&shard.image(), it.id, &tiers) => {}
                // Its leaders have replaced a seal meanwhile.
                Ok(_) | Err(Fault { cause: Cause::Missing | Cause::Damaged, .. }) => continue,
                Err(fault) => return Err(of_bucket(fault)),
            }
        }
        topics.push(StoredTopic {
            cluster: it.cluster.into(),
            topic_id: it.id,
            name: it.seal.as_ref().map_or("".into(), |seal| seal.name.clone().into()),
            sealed_ms: it.seal.as_ref().map_or(-1, |seal| seal.sealed_ms),
            error_message: it.seal.err().map(|fault| fault.message.into()),
            is_ahead: is_own,
        });
    }
    Ok(topics)
}

/// Answers CleanBucket.
pub(super) async fn clean<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = CleanBucketRequest::decode(&mut body, context.version)?;
    let names = Vec::from_iter(request.names.iter().map(String::from));
    let confirmed = Vec::from_iter(request.confirmed.iter());
    let alter = |change| -> Wait<'_, _> {
        Box::pin(async move {
            alter(shard, change).await.map_err(|(code, why)| why.unwrap_or(code.to_string()))
        })
    };
    let cleanup = Cleanup {
        remote: &shard.options().remote,
        image: &|| shard.image(),
        alter: &alter,
        now: &|| shard.env().now(),
        random: &|| shard.env().random(),
        wall: shard.env().wall_for_ages(),
        task_interval: shard.partitions().archive().settings().task_interval,
        cluster: request.cluster.as_deref(),
        names: &names,
        confirmed: Some(&confirmed[..]).filter(|all| !all.is_empty()),
    };
    let cleaned = async {
        admit(shard, &context)?;
        if !confirmed.is_empty() {
            let ids = Vec::from_iter(confirmed.iter().map(TopicId::to_string)).join(",");
            context.audit(format_args!("cleans the bucket of the topics with the ids {ids}"));
        }
        cleanup.run().await.map_err(of_bucket)
    };
    let leftover = |it: Leftover| LeftoverTopic {
        cluster: it.cluster.into(),
        topic_id: it.id,
        name: it.name.into(),
        sealed_ms: it.sealed_ms,
        state: it.state.name().into(),
        is_chosen: it.is_chosen,
        needless: it.needless.cast_signed(),
        needed: it.needed.cast_signed(),
    };
    let mut response = CleanBucketResponse::default();
    match cleaned.await {
        Ok(all) => response.topics = all.into_iter().map(leftover).collect(),
        Err((code, message)) => {
            (response.error_code, response.error_message) = (code, message.map(Into::into))
        }
    }
    Ok(context.encode(&response))
}

fn refused(refusal: Refusal) -> Failure {
    (errors::of_refusal(refusal.why), Some(refusal.message))
}

async fn alter<E: NetEnv>(shard: &Shard<E>, change: TierChange) -> Result<(), Failure> {
    match ask_controller(shard, Request::AlterTier(Box::new(change)), DECISION_MS).await {
        Ok(Reply::AlteredTier(done)) => done.map_err(refused),
        Ok(_) => unreachable!("a reply is of its request's kind"),
        Err(why) => Err((errors::of_no_reply(why), Some(why.to_string()))),
    }
}

/// Answers RestoreTopic.
pub(super) async fn restore<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = RestoreTopicRequest::decode(&mut body, context.version)?;
    let response =
        try_restore(shard, &context, &request).await.unwrap_or_else(|(error_code, message)| {
            RestoreTopicResponse {
                error_code,
                error_message: message.map(Into::into),
                ..Default::default()
            }
        });
    Ok(context.encode(&response))
}

async fn try_restore<E: NetEnv>(
    shard: &Shard<E>,
    context: &RequestContext<'_>,
    request: &RestoreTopicRequest<'_>,
) -> Result<RestoreTopicResponse<'static>, Failure> {
    admit(shard, context)?;
    TierChange::check_enabled(shard.image().cluster()).map_err(refused)?;
    let in_use = || {
        (ErrorCode::InvalidRequest, Some("This cluster has that topic, or is deleting it.".into()))
    };
    let is_own = is_in_use(shard, request.topic_id);
    if is_own && !request.replaces {
        return Err(in_use());
    }
    let (remote, now, random) =
        (&shard.options().remote, || shard.env().now(), || shard.env().random());
    let keys = remote.keys.of(&request.cluster);
    let saved = offsets::load(remote, &keys, request.topic_id, &now).await.map_err(of_bucket)?;
    let random = (!request.validate_only).then_some::<&dyn Fn() -> u64>(&random);
    let (seal, tiers) =
        restore::prepare(remote, (&request.cluster, request.topic_id), random, &now)
            .await
            .map_err(of_bucket)?;
    if is_own {
        // It changes nothing. Afterwards the image cannot merely lag behind the seals.
        alter(shard, TierChange::Purged { topic: request.topic_id, below: Offset::ZERO }).await?;
        if !is_behind(&shard.image(), request.topic_id, &tiers) {
            return Err(in_use());
        }
        context
            .authorize_topic_or_cluster(Operation::Delete, &seal.name)
            .map_err(|code| (code, None))?;
    }
    if !context.may(Operation::Create, Resource::Cluster) {
        context
            .authorize(Operation::Create, Resource::Topic(&seal.name))
            .map_err(|code| (code, None))?;
    }
    let (brokers, fewest) = replica_bounds(shard);
    let replication_factor = match request.replication_factor {
        -1 => seal.replication_factor.min(brokers).max(fewest),
        asked => asked,
    };
    let extent = |tier: &Option<Arc<Tier>>| match tier {
        Some(tier) => RestoredPartition {
            start: tier.start.to_wire(),
            end: tier.frontier().to_wire(),
            bytes: if tier.has_records() { tier.bytes } else { 0 },
            newest_ms: if tier.has_records() { tier.newest_ms } else { -1 },
            is_sealed: true,
            ..Default::default()
        },
        None => RestoredPartition { newest_ms: -1, ..Default::default() },
    };
    let mut shared = shared_ends(&shard.image(), &seal.name, request.topic_id).into_iter();
    let mut shared_end = || shared.next().flatten().map_or(-1, Offset::to_wire);
    let partitions = tiers
        .iter()
        .map(|it| RestoredPartition { shared_end: shared_end(), ..extent(it) })
        .collect();
    if !request.validate_only {
        if is_own && replication_factor > brokers {
            let why =
                format!("Only {brokers} brokers can take replicas, so the topic stays as it is.");
            return Err((ErrorCode::InvalidReplicationFactor, Some(why)));
        }
        context.audit(format_args!(
            "restores the topic {:?} of the cluster {:?}",
            seal.name, request.cluster
        ));
        let overrides = seal.overrides(&config::topic::defaults(&shard.dynamic().log));
        let overrides = overrides.into_iter().map(|(name, value)| (name, Some(value))).collect();
        let topic = NewTopic {
            name: seal.name.clone(),
            partitions: seal.partitions,
            replication_factor,
            assignments: Vec::new(),
            overrides,
        };
        let tiers = Vec::from_iter(tiers.into_iter().map(Option::unwrap_or_default));
        let change = TierChange::Restore { topic, tiers: tiers.clone() };
        if is_own {
            alter(shard, TierChange::Forget { topic: request.topic_id }).await?;
        }
        alter(shard, change).await?;
        let created = shard.image().topic(&seal.name).map(|it| it.id);
        if let Some(id) = created {
            let shown = async {
                claims::stake(remote, (&keys, request.topic_id), id, &tiers, &now).await?;
                if remote.access() == Access::ReadWrite {
                    return Ok(());
                }
                restore::seal_read_only(remote, (id, &seal), &tiers, shard.env().wall(), &now).await
            };
            shown.await.map_err(|fault| {
                let why = format!(
                    "The topic is created, but the bucket does not show that it is in use: {fault}. \
                     Delete the topic, and restore it again."
                );
                (ErrorCode::KafkaStorageError, Some(why))
            })?;
        }
    }
    let offsets = saved.iter().flat_map(|it| &it.groups).flat_map(|(group, offsets)| {
        offsets.iter().map(|&(partition, offset)| SavedOffset {
            group: group.clone().into(),
            partition,
            offset,
        })
    });
    let saved_ms = saved.as_ref().map_or(-1, |it| it.saved_ms);
    Ok(RestoreTopicResponse {
        replication_factor,
        partitions,
        saved_ms,
        offsets: offsets.collect(),
        ..Default::default()
    })
}

/// The brokers that can take a replica of a restored topic, and the fewest replicas that it gets by default.
fn replica_bounds<E: NetEnv>(shard: &Shard<E>) -> (i16, i16) {
    let image = shard.image();
    let defaults = shard.options().topic_defaults(&image);
    let brokers = image.brokers().filter(|it| it.is_active() || defaults.are_finalized()).count();
    let fewest = if defaults.are_finalized() { defaults.replicas() } else { 0 };
    (i16::try_from(brokers).unwrap_or(i16::MAX), fewest)
}
