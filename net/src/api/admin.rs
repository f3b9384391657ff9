//! Every API but Produce and Fetch: decoded, carried out and answered in one go, one after the
//! other on each connection. One file for each group of APIs; what they share is here.
//!
//! Deliberately absent, everywhere: throttling (`throttle_time_ms` is 0) and authorization
//! (whoever asks may do everything, as in Kafka without an authorizer).

use std::borrow::Cow;
use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use coordinator::cluster::{Broker, Endpoint};
use coordinator::controller::Refusal;
pub(crate) use coordinator::controller::is_internal;
use coordinator::image::Image;
use engine::env::Queue;
use engine::ids::{PartitionIndex, TopicPartition};
use engine::wait::Watch;

use super::{
    alter_configs, api_versions, cluster, consumer_groups, create_topics, describe_configs,
    describe_groups, describe_topics, elect_leaders, features, find_coordinator, group_offsets,
    groups, log_dirs, metadata, offsets, producers, quorum, reassignments, topics, transactions,
    txn_offsets,
};
use crate::broker::errors;
use crate::broker::partitions::Unavailable;
use crate::broker::query::{Query, QueryResult};
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::wire::{
    DecodeError, DecodeErrorKind, Encoded, ErrorCode, Message, Reader, RequestHeader,
    encode_response,
};

/// Longest body of any request but Produce, in bytes; who sends a longer one loses the connection. What
/// is made of a request is larger than the request (many times, where it names what does not exist),
/// and what Kafka's own tools send for 100,000 topics has a tenth of this.
pub const BODY_BYTES_MAX: usize = 16 << 20;

/// Whether much more than the question may be gathered before there is an answer. What is told from the
/// image of the cluster (Metadata, for example) is made in one go, and needs no room before.
pub fn is_answered_at_length(key: i16) -> bool {
    matches!(key, 2 | 9 | 15 | 16 | 23 | 32 | 35 | 46 | 61 | 65 | 66 | 69)
}

/// Whether the answer depends on what other clients do: JoinGroup and SyncGroup.
pub fn waits_for_others(key: i16) -> bool {
    matches!(key, 11 | 14)
}

/// What answering a request takes from its header, and from the connection that it came by.
#[derive(Clone, Copy, Debug)]
pub struct RequestContext<'c> {
    /// In which version it asks, and is answered.
    pub version: i16,
    /// The client's number for it.
    pub correlation_id: i32,
    /// Name of the listener that the client is connected to: brokers are told as they are reached
    /// by it.
    pub listener: &'c str,
    /// The client's name for itself.
    pub client_id: Option<&'c str>,
    /// Where the client is.
    pub peer: SocketAddr,
}

impl RequestContext<'_> {
    /// Of a request that nobody sent, by the listener `here`.
    #[cfg(test)]
    pub(super) fn of_test(version: i16) -> RequestContext<'static> {
        let peer = SocketAddr::from(([127, 0, 0, 1], 1));
        RequestContext { version, correlation_id: 0, listener: "here", client_id: None, peer }
    }

    /// Encodes the answer.
    pub fn encode<'a>(&self, response: &impl Message<'a>) -> Encoded {
        encode_response(response, self.version, self.correlation_id)
    }
}

/// Answers a request of any API but Produce and Fetch, which came by `listener`. Bytes behind the
/// body are ignored, as Kafka does.
pub async fn answer<E: NetEnv>(
    shard: &Shard<E>,
    (listener, peer): (&str, SocketAddr),
    header: &RequestHeader<'_>,
    body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let (key, version) = (header.api.key, header.version);
    let RequestHeader { correlation_id, client_id, .. } = *header;
    let context = RequestContext { version, correlation_id, listener, client_id, peer };
    match key {
        2 => offsets::list_offsets(shard, context, body).await,
        3 => metadata::metadata(shard, context, body).await,
        8 => group_offsets::commit(shard, context, body).await,
        9 => group_offsets::fetch(shard, context, body).await,
        10 => find_coordinator::find_coordinator(shard, context, body).await,
        11 => groups::join(shard, context, body).await,
        12 => groups::heartbeat(shard, context, body).await,
        13 => groups::leave(shard, context, body).await,
        14 => groups::sync(shard, context, body).await,
        15 => describe_groups::describe(shard, context, body).await,
        16 => describe_groups::list(shard, context, body).await,
        18 => api_versions::api_versions(shard, context, body),
        19 => create_topics::create_topics(shard, context, body).await,
        20 => topics::delete_topics(shard, context, body).await,
        21 => offsets::delete_records(shard, context, body).await,
        22 => producers::init_producer_id(shard, context, body).await,
        24 => transactions::add_partitions(shard, context, body).await,
        25 => transactions::add_offsets(shard, context, body).await,
        26 => transactions::end(shard, context, body).await,
        27 => transactions::write_markers(shard, context, body).await,
        28 => txn_offsets::commit(shard, context, body).await,
        23 => offsets::offset_for_leader_epoch(shard, context, body).await,
        29 => cluster::describe_acls(context, body),
        32 => describe_configs::describe_configs(shard, context, body).await,
        33 => alter_configs::alter_configs(shard, context, body).await,
        34 => log_dirs::alter_replica_log_dirs(shard, context, body).await,
        35 => log_dirs::describe_log_dirs(shard, context, body).await,
        37 => topics::create_partitions(shard, context, body).await,
        42 => describe_groups::delete(shard, context, body).await,
        43 => elect_leaders::elect_leaders(shard, context, body).await,
        44 => alter_configs::incremental_alter_configs(shard, context, body).await,
        45 => reassignments::alter(shard, context, body).await,
        46 => reassignments::list(shard, context, body).await,
        47 => group_offsets::delete(shard, context, body).await,
        55 => quorum::describe_quorum(shard, context, body).await,
        57 => features::update_features(shard, context, body).await,
        60 => cluster::describe_cluster(shard, context, body),
        61 => producers::describe_producers(shard, context, body).await,
        64 => cluster::unregister_broker(shard, context, body).await,
        65 => transactions::describe(shard, context, body).await,
        66 => transactions::list(shard, context, body).await,
        68 => consumer_groups::heartbeat(shard, context, body).await,
        69 => consumer_groups::describe(shard, context, body).await,
        74 => cluster::list_config_resources(shard, context, body),
        75 => describe_topics::describe_topic_partitions(shard, context, body).await,
        _ => Err(body.error(DecodeErrorKind::UnsupportedVersion)),
    }
}

/// The partition, if this broker leads it.
pub(super) fn led<E: NetEnv>(
    shard: &Shard<E>,
    image: &Image,
    topic: &str,
    index: i32,
) -> Result<TopicPartition, Unavailable> {
    let topic = image.topic(topic).ok_or(Unavailable::Unknown)?;
    let index = PartitionIndex(index);
    let partition = topic.partition(index).ok_or(Unavailable::Unknown)?;
    if partition.leader != Some(shard.options().me) {
        return Err(Unavailable::NotLeader);
    }
    Ok(TopicPartition { topic: topic.id, partition: index })
}

/// Looks at those partitions that there are; one answer for each, in the same order.
pub(super) async fn survey<E: NetEnv>(
    shard: &Shard<E>,
    asks: Vec<Result<Query, Unavailable>>,
) -> Vec<Result<QueryResult, Unavailable>> {
    let refused: Vec<_> = asks.iter().map(|ask| ask.as_ref().err().cloned()).collect();
    let mut told = shard.ask(asks.into_iter().flatten().collect()).await.into_iter();
    let each = refused.into_iter().map(|refused| match refused {
        Some(error) => Err(error),
        None => Ok(told.next().expect("each is told")),
    });
    each.collect()
}

/// Has partitions do something. That is carried out to its end even when nobody waits for it any
/// more: half a deletion, or a log that is half open, would be in everyone's way. `None`: the
/// process is stopping.
pub(super) async fn carry_out<E: NetEnv>(
    shard: &Shard<E>,
    asks: Vec<Query>,
) -> Option<Vec<QueryResult>> {
    let told = Rc::new(Cell::new(None));
    let done = Watch::new(0);
    let (asking, tell, finish) = (shard.clone(), told.clone(), done.clone());
    shard.env().spawn(Queue::Request, async move {
        tell.set(Some(asking.ask(asks).await));
        finish.raise(1);
    });
    done.reach(1).await.ok()?;
    told.take()
}

/// What a request costs that names topics again and again where it itself names them once.
#[derive(Default)]
pub(super) struct Cost(usize);

/// Most bytes that are made of one request before the controller sees it.
const COST_MAX: usize = 64 << 20;

impl Cost {
    /// Adds one thing of this name, with so many brokers in it. Whether the request may still have
    /// it; who asks for more loses the connection.
    pub fn affords(&mut self, name: &str, brokers: usize) -> bool {
        self.0 = self.0.saturating_add(name.len() + brokers.saturating_mul(4) + 64);
        self.0 <= COST_MAX
    }
}

/// What was decided of one thing, as code and sentence.
pub(super) fn outcome(decided: Result<(), Refusal>) -> (ErrorCode, Option<Cow<'static, str>>) {
    match decided {
        Ok(()) => (ErrorCode::None, None),
        Err(Refusal { why, message }) => (errors::of_refusal(why), Some(Cow::Owned(message))),
    }
}

/// How clients of `listener` reach a broker.
pub(super) fn endpoint<'b>(broker: &'b Broker, listener: &str) -> Option<&'b Endpoint> {
    broker.endpoints.iter().find(|endpoint| endpoint.listener == listener)
}

/// Whether clients of `listener` reach a broker: it listens there, and is alive as far as is known.
pub(super) fn is_reached(broker: &Broker, listener: &str) -> bool {
    !broker.fenced && endpoint(broker, listener).is_some()
}

/// The broker that clients are told is the controller: requests for it are taken by any broker.
/// One that they can reach by `listener`, the one with the active controller first, or -1.
pub(super) fn controller_id(image: &Image, listener: &str) -> i32 {
    let reached = |broker: &&Arc<Broker>| is_reached(broker, listener);
    let active = image.controller().and_then(|id| image.broker(id)).filter(reached);
    active.or_else(|| image.brokers().find(reached)).map_or(-1, |broker| broker.id.0)
}

/// What anybody may do to a topic, as bits of Kafka's `AclOperation`: read, write, create, delete,
/// alter, describe, describe and alter its configuration.
pub(super) const TOPIC_OPERATIONS: i32 = 0x0df8;

/// The same of the cluster: create, alter, describe, cluster action, describe and alter
/// configurations, idempotent write.
pub(super) const CLUSTER_OPERATIONS: i32 = 0x1fa0;
