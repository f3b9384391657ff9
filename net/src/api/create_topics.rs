//! CreateTopics.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::Topic;
use coordinator::cluster::acl::{Operation, Resource};
use coordinator::controller::{Assignment, NewTopic, Refusal, Reply, Request};
use engine::ids::{BrokerId, PartitionIndex};
use wire::create_topics::{
    CreateTopicsRequest, CreateTopicsResponse, RequestTopic, ResponseConfig, ResponseTopic,
};
use wire::{Array, DecodeError, Encoded, ErrorCode, Reader};

use super::context::RequestContext;
use super::{admin, describe_configs};
use crate::broker::errors;
use crate::broker::shard::Shard;
use crate::broker::shard::decide::ask_controller;
use crate::env::NetEnv;

/// The longest wait for brokers that are still starting, and the pause between two looks at them.
const BROKERS_WAIT_MAX: Duration = Duration::from_secs(5);
const BROKERS_POLL: Duration = Duration::from_millis(50);

/// Answers CreateTopics. When the response reports a topic as created, every shard knows it.
pub(crate) async fn create_topics<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = CreateTopicsRequest::decode(&mut body, context.version)?;
    let uncharged = admin::Uncharged::default();
    let check = |topic: &RequestTopic<'_>| {
        context.authorize_topic_or_cluster(Operation::Create, topic.name)?;
        // Kafka does not ask. But the creator decides how long all clients' offsets and transactions last.
        if admin::is_internal(topic.name) {
            let allowed = context.authorize(Operation::Alter, Resource::Cluster);
            allowed.map_err(|_| ErrorCode::TopicAuthorizationFailed)?;
        }
        let count = match (topic.assignments.len(), topic.num_partitions) {
            _ if request.validate_only => return Ok(()),
            (0, -1) => shard.options().topic_defaults(&shard.image()).partitions(),
            (0, count) => count,
            (assigned, _) => assigned as i32,
        };
        if shard.image().topic(topic.name).is_some() {
            return uncharged.add(context, (topic.name, count), ErrorCode::TopicAlreadyExists);
        }
        admin::charge_partitions(shard, context, count, context.version >= 6)
    };
    let (admitted, denied) = admin::admit(request.topics.iter(), |topic| topic.name, check);
    let mut topics: Vec<_> = denied.into_iter().map(|(name, code)| failed(name, code)).collect();
    if !admitted.is_empty() {
        if admitted.iter().any(|it| it.replication_factor == -1 && it.assignments.is_empty()) {
            await_brokers(shard, request.timeout_ms).await;
        }
        let decision = Request::CreateTopics {
            topics: admitted.iter().map(new_topic).collect(),
            validate_only: request.validate_only,
            by: context.owner(),
        };
        match ask_controller(shard, decision, request.timeout_ms).await {
            Ok(Reply::CreatedTopics(created)) => {
                for (name, outcome) in created {
                    topics.push(match outcome {
                        Ok(created) => described(shard, context, &created.topic),
                        Err(refusal) => refused(name, refusal),
                    });
                    shard.env().maybe_yield().await;
                }
            }
            Ok(_) => unreachable!("a reply is of its request's kind"),
            Err(why) => {
                topics.extend(admitted.iter().map(|one| failed(one.name, errors::of_no_reply(why))))
            }
        }
    }
    topics.iter().for_each(|it| uncharged.settle(shard, context, &it.name, it.error_code));
    Ok(context.encode(&CreateTopicsResponse { topics: topics.into(), ..Default::default() }))
}

/// Gives the brokers of a starting cluster some time to register, if they are too few for the default replicas.
/// Clients do not retry the refusal.
async fn await_brokers<E: NetEnv>(shard: &Shard<E>, timeout_ms: i32) {
    let (env, options) = (shard.env(), shard.options());
    let lacks_brokers = || {
        let image = shard.image();
        let defaults = options.topic_defaults(&image);
        defaults.are_finalized() && image.brokers().count() < defaults.replicas() as usize
    };
    let patience = Duration::from_millis(u64::try_from(timeout_ms / 2).unwrap_or(0));
    let until = env.now().after(patience.min(BROKERS_WAIT_MAX));
    while options.quorum.is_some() && lacks_brokers() && env.now() < until {
        env.sleep_until(env.now().after(BROKERS_POLL)).await;
    }
}

fn new_topic(topic: &RequestTopic<'_>) -> NewTopic {
    let assignments = topic.assignments.iter().map(|assignment| Assignment {
        partition: PartitionIndex(assignment.partition_index),
        replicas: assignment.broker_ids.iter().map(BrokerId).collect(),
    });
    let overrides = topic.configs.iter();
    NewTopic {
        name: topic.name.to_owned(),
        partitions: topic.num_partitions,
        replication_factor: topic.replication_factor,
        assignments: assignments.collect(),
        overrides: overrides
            .map(|entry| (entry.name.to_owned(), entry.value.map(str::to_owned)))
            .collect(),
    }
}

fn described<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    topic: &Arc<Topic>,
) -> ResponseTopic<'static> {
    if !context.may(Operation::DescribeConfigs, Resource::Topic(&topic.name)) {
        return ResponseTopic {
            name: Cow::Owned(topic.name.to_string()),
            topic_id: topic.id,
            topic_config_error_code: ErrorCode::TopicAuthorizationFailed,
            configs: Some(Array::new()),
            ..Default::default()
        };
    }
    // Versions before 5 have no field for the configuration.
    let configs = if context.version < 5 { Vec::new() } else { configs(shard, topic) };
    ResponseTopic {
        name: Cow::Owned(topic.name.to_string()),
        topic_id: topic.id,
        num_partitions: topic.partitions.len() as i32,
        replication_factor: topic.replication_factor() as i16,
        configs: Some(configs.into()),
        ..Default::default()
    }
}

fn configs<E: NetEnv>(shard: &Shard<E>, topic: &Topic) -> Vec<ResponseConfig<'static>> {
    let each = describe_configs::of_topic(shard, topic).map(|setting| ResponseConfig {
        name: Cow::Borrowed(setting.name),
        config_source: setting.source(),
        value: setting.value.map(Cow::Owned),
        read_only: false,
        is_sensitive: false,
    });
    each.collect()
}

fn refused(name: String, refusal: Refusal) -> ResponseTopic<'static> {
    ResponseTopic {
        name: Cow::Owned(name),
        error_code: errors::of_refusal(refusal.why),
        error_message: Some(Cow::Owned(refusal.message)),
        configs: Some(Array::new()),
        ..Default::default()
    }
}

fn failed(name: &str, error_code: ErrorCode) -> ResponseTopic<'_> {
    let name = Cow::Borrowed(name);
    ResponseTopic { name, error_code, configs: Some(Array::new()), ..Default::default() }
}
