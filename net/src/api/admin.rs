//! Every API except Produce and Fetch. A connection decodes, runs and answers these requests one at
//! a time. Each group of APIs has its own file; this file holds the shared parts.
//!
//! Deliberately absent, everywhere: throttling (`throttle_time_ms` is 0) and authorization (every
//! client may do everything, as in Kafka without an authorizer).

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

/// Longest body of any request except Produce, in bytes. A client that sends a longer one loses its
/// connection. Handling a request takes more memory than its bytes (many times more if it names
/// things that do not exist). Kafka's own tools send a tenth of this for 100,000 topics.
pub const BODY_BYTES_MAX: usize = 16 << 20;

/// Whether the handler may gather much more data than the request holds before it responds. A
/// response from the metadata image (Metadata, for example) is built in one step and needs no
/// reserved memory.
pub fn is_answered_at_length(key: i16) -> bool {
    matches!(key, 2 | 9 | 15 | 16 | 23 | 32 | 35 | 46 | 61 | 65 | 66 | 69)
}

/// Whether the response depends on other clients: JoinGroup and SyncGroup.
pub fn waits_for_others(key: i16) -> bool {
    matches!(key, 11 | 14)
}

/// The details that a handler needs from the request's header and connection.
#[derive(Clone, Copy, Debug)]
pub struct RequestContext<'c> {
    /// The version of the request and of its response.
    pub version: i16,
    /// The client's number for the request.
    pub correlation_id: i32,
    /// Name of the listener that the client is connected to. Responses give the brokers' addresses
    /// on this listener.
    pub listener: &'c str,
    /// The client's name for itself.
    pub client_id: Option<&'c str>,
    /// The client's address.
    pub peer: SocketAddr,
}

impl RequestContext<'_> {
    /// The context of a test request on the listener `here`.
    #[cfg(test)]
    pub(super) fn of_test(version: i16) -> RequestContext<'static> {
        let peer = SocketAddr::from(([127, 0, 0, 1], 1));
        RequestContext { version, correlation_id: 0, listener: "here", client_id: None, peer }
    }

    /// Encodes the response.
    pub fn encode<'a>(&self, response: &impl Message<'a>) -> Encoded {
        encode_response(response, self.version, self.correlation_id)
    }
}

/// Answers a request of any API except Produce and Fetch that arrived on `listener`. Ignores bytes
/// after the body, as Kafka does.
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

/// Queries the partitions that are available. Returns one result for each entry, in the same order.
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

/// Runs operations on partitions. They run to completion even if the caller stops waiting, because
/// a half-done deletion or a half-open log would block other work. `None`: the process is stopping.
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

/// The memory cost of a controller request that repeats topic names which the client sent once.
#[derive(Default)]
pub(super) struct Cost(usize);

/// Most bytes that one request may expand to before the controller sees it.
const COST_MAX: usize = 64 << 20;

impl Cost {
    /// Adds one entry with this name and number of brokers. Returns whether the request is still
    /// within the limit. A client that exceeds it loses its connection.
    pub fn affords(&mut self, name: &str, brokers: usize) -> bool {
        self.0 = self.0.saturating_add(name.len() + brokers.saturating_mul(4) + 64);
        self.0 <= COST_MAX
    }
}

/// One decision as an error code and a message.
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

/// Whether clients of `listener` can reach a broker: it has that listener and is believed alive.
pub(super) fn is_reached(broker: &Broker, listener: &str) -> bool {
    !broker.fenced && endpoint(broker, listener).is_some()
}

/// The broker that is reported to clients as the controller; any broker accepts controller
/// requests. Picks one that is reachable on `listener`, preferably the active controller, or else
/// -1.
pub(super) fn controller_id(image: &Image, listener: &str) -> i32 {
    let reached = |broker: &&Arc<Broker>| is_reached(broker, listener);
    let active = image.controller().and_then(|id| image.broker(id)).filter(reached);
    active.or_else(|| image.brokers().find(reached)).map_or(-1, |broker| broker.id.0)
}

/// The operations that any client may perform on a topic, as bits of Kafka's `AclOperation`: read,
/// write, create, delete, alter, describe, describe and alter its configuration.
pub(super) const TOPIC_OPERATIONS: i32 = 0x0df8;

/// The same for the cluster: create, alter, describe, cluster action, describe and alter
/// configurations, idempotent write.
pub(super) const CLUSTER_OPERATIONS: i32 = 0x1fa0;
