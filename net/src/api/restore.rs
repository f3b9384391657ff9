//! ListStoredTopics and RestoreTopic. Both need `Alter` on the cluster: the bucket may hold the topics of other clusters.

use std::sync::Arc;

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::cluster::tiers::Tier;
use coordinator::controller::{NewTopic, Reply, Request, TierChange};
use engine::ids::TopicId;
use tiering::bucket::{Cause, Fault};
use tiering::{offsets, restore};

use super::context::RequestContext;
use crate::broker::decide::ask_controller;
use crate::broker::errors;
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::wire::restore::{
    ListStoredTopicsRequest, ListStoredTopicsResponse, RestoreTopicRequest, RestoreTopicResponse,
    RestoredPartition, SavedOffset, StoredTopic,
};
use crate::wire::{DecodeError, Encoded, ErrorCode, Reader};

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

/// Answers ListStoredTopics.
pub async fn list<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = ListStoredTopicsRequest::decode(&mut body, context.version)?;
    let remote = &shard.options().remote;
    let listed = async {
        admit(shard, &context)?;
        restore::catalog(remote, &|| shard.env().now()).await.map_err(of_bucket)
    };
    let stored = |it: restore::Stored| StoredTopic {
        cluster: it.cluster.into(),
        topic_id: it.id,
        name: it.seal.as_ref().map_or("".into(), |seal| seal.name.clone().into()),
        sealed_ms: it.seal.as_ref().map_or(-1, |seal| seal.sealed_ms),
        error_message: it.seal.err().map(|fault| fault.message.into()),
    };
    Ok(context.encode(&match listed.await {
        Ok(all) => {
            let is_asked =
                |it: &restore::Stored| request.cluster.as_ref().is_none_or(|id| *id == it.cluster);
            let wanted = all.into_iter().filter(|it| is_asked(it) && !is_in_use(shard, it.id));
            ListStoredTopicsResponse { topics: wanted.map(stored).collect(), ..Default::default() }
        }
        Err((error_code, message)) => ListStoredTopicsResponse {
            error_code,
            error_message: message.map(Into::into),
            ..Default::default()
        },
    }))
}

/// Answers RestoreTopic.
pub async fn restore<E: NetEnv>(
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
    let refused =
        |it: coordinator::controller::Refusal| (errors::of_refusal(it.why), Some(it.message));
    TierChange::check_enabled(shard.image().cluster()).map_err(refused)?;
    if is_in_use(shard, request.topic_id) {
        let why = "This cluster has that topic, or is deleting it.";
        return Err((ErrorCode::InvalidRequest, Some(why.into())));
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
    if !context.may(Operation::Create, Resource::Cluster) {
        context
            .authorize(Operation::Create, Resource::Topic(&seal.name))
            .map_err(|code| (code, None))?;
    }
    let brokers = i16::try_from(shard.image().brokers().filter(|it| it.is_active()).count())
        .unwrap_or(i16::MAX);
    let replication_factor = match request.replication_factor {
        -1 => seal.replication_factor.min(brokers),
        asked => asked,
    };
    let extent = |tier: &Option<Arc<Tier>>| match tier {
        Some(tier) => RestoredPartition {
            start: tier.start.to_wire(),
            end: tier.frontier().to_wire(),
            bytes: if tier.has_records() { tier.bytes } else { 0 },
            newest_ms: if tier.has_records() { tier.newest_ms } else { -1 },
            is_sealed: true,
        },
        None => RestoredPartition { newest_ms: -1, ..Default::default() },
    };
    let partitions = tiers.iter().map(extent).collect();
    if !request.validate_only {
        context.audit(format_args!(
            "restores the topic {:?} of the cluster {:?}",
            seal.name, request.cluster
        ));
        let overrides =
            seal.settings.into_iter().map(|(name, value)| (name, Some(value))).collect();
        let topic = NewTopic {
            name: seal.name,
            partitions: seal.partitions,
            replication_factor,
            assignments: Vec::new(),
            overrides,
        };
        let change = TierChange::Restore {
            topic,
            tiers: tiers.into_iter().map(Option::unwrap_or_default).collect(),
        };
        match ask_controller(shard, Request::AlterTier(Box::new(change)), DECISION_MS).await {
            Ok(Reply::AlteredTier(done)) => done.map_err(refused)?,
            Ok(_) => unreachable!("a reply is of its request's kind"),
            Err(why) => return Err((errors::of_no_reply(why), Some(why.to_string()))),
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
