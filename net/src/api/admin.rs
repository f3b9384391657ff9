//! The parts that the handlers of administrative APIs share.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use coordinator::cluster::names::TOPIC_NAME_BYTES_MAX;
pub(crate) use coordinator::cluster::names::is_internal;
use coordinator::cluster::{Broker, Endpoint, Partition, Topic};
use coordinator::controller::{Refusal, Reply, Request};
use coordinator::image::Image;
use engine::ids::{PartitionIndex, TopicPartition};
use wire::ErrorCode;

use super::context::RequestContext;
use crate::broker::errors;
use crate::broker::partitions::Unavailable;
use crate::broker::partitions::query::{Query, QueryResult};
use crate::broker::shard::Shard;
use crate::broker::shard::decide::ask_controller;
use crate::env::NetEnv;

/// Longest body of any request except Produce, in bytes. A client that sends a longer one loses its
/// connection. Handling a request takes more memory than its bytes (many times more if it names
/// things that do not exist). Kafka's own tools send a tenth of this for 100,000 topics.
pub const BODY_BYTES_MAX: usize = 16 << 20;

/// The partition, if this broker leads it.
pub(super) fn led<E: NetEnv>(
    shard: &Shard<E>,
    topic: Option<&Arc<Topic>>,
    index: i32,
) -> Result<TopicPartition, Unavailable> {
    let id = partition_if(topic, index, |it| it.leader == Some(shard.options().me))?;
    if shard.has_resigned(id) { Err(Unavailable::NotLeader) } else { Ok(id) }
}

/// The partition, if this broker leads or follows it.
pub(super) fn held<E: NetEnv>(
    shard: &Shard<E>,
    topic: Option<&Arc<Topic>>,
    index: i32,
) -> Result<TopicPartition, Unavailable> {
    partition_if(topic, index, |it| it.replicas.contains(&shard.options().me))
}

fn partition_if(
    topic: Option<&Arc<Topic>>,
    index: i32,
    is_here: impl Fn(&Partition) -> bool,
) -> Result<TopicPartition, Unavailable> {
    let topic = topic.ok_or(Unavailable::Unknown)?;
    let index = PartitionIndex(index);
    let partition = topic.partition(index).ok_or(Unavailable::Unknown)?;
    if !is_here(partition) {
        return Err(Unavailable::NotLeader);
    }
    Ok(TopicPartition { topic: topic.id, partition: index })
}

/// Queries the partitions that are available. Returns one result for each entry, in the same order.
pub(super) async fn survey<E: NetEnv>(
    shard: &Shard<E>,
    asks: Vec<Result<Query, ErrorCode>>,
) -> Vec<Result<QueryResult, ErrorCode>> {
    let refused: Vec<_> = asks.iter().map(|ask| ask.as_ref().err().copied()).collect();
    let mut told = shard.ask(asks.into_iter().flatten().collect()).await.into_iter();
    let each = refused.into_iter().map(|refused| match refused {
        Some(error) => Err(error),
        None => Ok(told.next().expect("each is told")),
    });
    each.collect()
}

/// The memory cost of a controller request that repeats topic names which the client sent once.
#[derive(Default)]
pub(super) struct Cost(usize);

/// Most bytes that one request may expand to before the controller sees it.
const COST_MAX: usize = 64 << 20;
/// A name that no topic can have counts so many times. Requests, replies and messages all repeat it, and
/// the limit on entries does not bound that.
const OVERLONG_WEIGHT: usize = 32;

impl Cost {
    /// Adds one entry with this name and number of brokers. Returns whether the request is still
    /// within the limit. A client that exceeds it loses its connection.
    pub(super) fn affords(&mut self, name: &str, brokers: usize) -> bool {
        let weight = if name.len() > TOPIC_NAME_BYTES_MAX { OVERLONG_WEIGHT } else { 1 };
        self.0 = self.0.saturating_add(name.len() * weight + brokers.saturating_mul(4) + 64);
        self.0 <= COST_MAX
    }
}

/// Splits the topics of a request into those for the controller and those that `check` refuses. A
/// topic that is named twice is checked once, and refused once.
pub(super) fn admit<T, K: Ord>(
    topics: impl Iterator<Item = T>,
    key: impl Fn(&T) -> K,
    check: impl Fn(&T) -> Result<(), ErrorCode>,
) -> (Vec<T>, Vec<(K, ErrorCode)>) {
    let mut checked = BTreeMap::new();
    let admitted = topics
        .filter(|topic| checked.entry(key(topic)).or_insert_with(|| check(topic)).is_ok())
        .collect();
    (admitted, checked.into_iter().filter_map(|(key, result)| Some((key, result.err()?))).collect())
}

/// The error and its message when the controller has not decided.
pub(crate) type Undecided = (ErrorCode, String);

/// A broker's way to have the controller decide, within so many milliseconds.
pub(super) fn through<E: NetEnv>(
    shard: &Shard<E>,
) -> impl AsyncFnOnce(Request, i32) -> Result<Reply, Undecided> {
    async |request, millis| {
        ask_controller(shard, request, millis)
            .await
            .map_err(|why| (errors::of_no_reply(why), why.to_string()))
    }
}

/// Charges new partitions to the client's quota (KIP-599), unless the controller will refuse their
/// number.
pub(super) fn charge_partitions<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    count: i32,
    strict: bool,
) -> Result<(), ErrorCode> {
    match usize::try_from(count) {
        Ok(count @ 1..) if count <= shard.options().broker.topics.request_partitions_max => {
            context.mutate(count, strict)
        }
        _ => Ok(()),
    }
}

/// The partitions of a request that this broker expects the controller to refuse, by topic. The controller may know
/// better, so they are charged afterwards unless it has refused them.
#[derive(Default)]
pub(super) struct Uncharged(RefCell<BTreeMap<String, i32>>);

impl Uncharged {
    /// Notes a topic. A client that is over its quota gets the `expected` error at once.
    pub(super) fn add(
        &self,
        context: RequestContext<'_>,
        (topic, count): (&str, i32),
        expected: ErrorCode,
    ) -> Result<(), ErrorCode> {
        context.mutate(0, true).map_err(|_| expected)?;
        self.0.borrow_mut().insert(topic.to_owned(), count);
        Ok(())
    }

    /// Charges a topic of the response, if it may have got its partitions.
    pub(super) fn settle<E: NetEnv>(
        &self,
        shard: &Shard<E>,
        context: RequestContext<'_>,
        topic: &str,
        code: ErrorCode,
    ) {
        if let Some(count) = self.0.borrow_mut().remove(topic)
            && matches!(code, ErrorCode::None | ErrorCode::RequestTimedOut)
        {
            let _ = charge_partitions(shard, context, count, false);
        }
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
