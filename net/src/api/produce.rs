//! Produce appends batches and returns their offsets, at the durability that the acks ask for.
//!
//! There are two steps. [`start`] finds each partition's owner and forwards the batches of other
//! shards, one message per shard. It validates and appends the rest ([`crate::broker::append`]).
//! The next request starts only after that. So the batches of one connection reach a partition in
//! the order sent, even while earlier ones wait for the device. [`Produce::finish`] then waits for
//! the tickets, at most `timeout_ms`, and encodes the response.
//!
//! Before a transaction's first batch, the leader asks its coordinator whether the transaction is open
//! (KIP-890, [`crate::hosted::verification`]). Its yes is a *guard*, which the append shows to the log.
//! A *tenant* is the client as shared limits see it ([`crate::broker::shares::Tenant`]).
//!
//! Deliberately absent: batches of the formats 0 and 1 (Kafka 4 has no down-conversion either).

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::image::Image;
use coordinator::transaction::request::Producer;
use engine::batch::Header;
use engine::ids::{PartitionIndex, TopicId, TopicPartition};
use engine::mutants::armed;
use engine::time::Instant;
use replication::mutant::Mutant;
use replication::{Acks, Ticket};

use super::admin;
use super::context::RequestContext;
use super::group_offsets::Known;
use super::leaders::Leaders;
use super::producer_owners::check_taken_over;
use super::refusals::Refusals;
use crate::broker::append::{self, Appended, Appending, Failure, Outcome, Part, ProduceCall, done};
use crate::broker::calls::Awaited;
use crate::broker::deadline::{self, in_time};
use crate::broker::errors;
use crate::broker::partitions::Unavailable;
use crate::broker::shard::Shard;
use crate::broker::topic_of;
use crate::broker::usage::Meter;
use crate::env::NetEnv;
use crate::hosted::verification::{self, Verified};
use crate::transport::budget::Account;
use crate::transport::frame::Frame;
use crate::wire::produce::{
    ProduceRequest, ProduceResponse, RecordError, RequestTopic, ResponsePartition, ResponseTopic,
};
use crate::wire::{Encoded, ErrorCode, encode_response};

/// A Produce in progress.
pub struct Produce<E: NetEnv> {
    version: i16,
    correlation_id: i32,
    acks: Acks,
    /// See [`ProduceCall::timeout`].
    timeout: Option<Duration>,
    received_at: Instant,
    /// The length of the request.
    bytes: usize,
    topics: Vec<Topic>,
    /// This shard's part: positions in `topics`, and the appended batches.
    own: Option<(Vec<(usize, usize)>, Appended)>,
    /// The calls to other shards.
    calls: Vec<Sent<E>>,
}

/// A call to another shard: the positions of its outcomes, and the pending reply.
type Sent<E> = (Vec<(usize, usize)>, Awaited<E, Vec<Outcome>>);

struct Topic {
    name: String,
    id: TopicId,
    partitions: Vec<(i32, Option<Outcome>)>,
}

/// One shard's part of a request: where its outcomes belong, and what to append.
type Share = (Vec<(usize, usize)>, Vec<Part>);

/// The error and the message for all partitions of a topic.
type Denial = (ErrorCode, &'static str);

fn headers<'r>(topic: &RequestTopic<'r>) -> impl Iterator<Item = &'r Header> {
    topic.partitions.iter().filter_map(|part| Header::peek(part.records?.bytes()).ok())
}

/// For each topic of the request, the error if the client may not write to it. Empty without an
/// authorizer.
fn authorize(
    context: RequestContext<'_>,
    image: &Image,
    request: &ProduceRequest<'_>,
) -> Vec<Option<Denial>> {
    if !context.has_authorizer() {
        return Vec::new();
    }
    let write = |resource| context.authorize(Operation::Write, resource).err();
    let is_transactional = request
        .topics
        .iter()
        .any(|topic| headers(&topic).any(|header| header.attributes().is_transactional()));
    let transaction = match request.transactional_id {
        _ if !is_transactional => None,
        Some(id) => write(Resource::TransactionalId(id)),
        // Kafka refuses a transactional batch without an id in the same way.
        None => Some(ErrorCode::TransactionalIdAuthorizationFailed),
    };
    let each = request.topics.iter().map(|asked| {
        transaction.or_else(|| match topic_of(image, asked.name, asked.topic_id) {
            Some(topic) => write(Resource::Topic(&topic.name)),
            None if context.version >= 13 => Some(ErrorCode::UnknownTopicId),
            None => write(Resource::Topic(asked.name)),
        })
    });
    each.map(|code| Some((code?, DENIED))).collect()
}

/// Also denies the topics that have a batch of another principal's producer.
async fn authorize_producers<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    request: &ProduceRequest<'_>,
    denied: &mut [Option<Denial>],
) {
    // A request has one producer, so each check runs once.
    let (mut own, mut taken_over) = (None, None);
    for (topic, denial) in request.topics.iter().zip(denied).filter(|(_, it)| it.is_none()) {
        for header in headers(&topic) {
            let Some(by) = header.producer().filter(|it| Some(it.id) != own) else { continue };
            if !context.is_foreign(by.id) {
                own = Some(by.id);
                continue;
            }
            let name = request.transactional_id.filter(|_| header.attributes().is_transactional());
            let found = topic_of(&shard.image(), topic.name, topic.topic_id).map(Known::of);
            let checked = match (name, taken_over, found) {
                (None, ..) => context.authorize(Operation::ClusterAction, Resource::Cluster),
                (_, Some((id, checked)), _) if id == by.id => checked,
                (_, Some(_), _) => Err(ErrorCode::InvalidProducerIdMapping),
                (_, None, None) => Err(ErrorCode::UnknownTopicOrPartition),
                (Some(name), None, Some(found)) => {
                    let who = (name, Producer { id: by.id, epoch: by.epoch });
                    let checked = Box::pin(check_taken_over(shard, context, who, &found)).await;
                    taken_over = Some((by.id, checked));
                    checked
                }
            };
            if let Err(code) = checked {
                *denial = Some((verification::code_for(code, context.version), FOREIGN));
                break;
            }
        }
    }
}

/// The partitions of these topics that this shard owns and has not opened yet.
fn unopened<'r, E: NetEnv>(
    shard: &Shard<E>,
    topics: impl Iterator<Item = RequestTopic<'r>>,
) -> Vec<TopicPartition> {
    let image = shard.image();
    let mut own = Vec::new();
    for topic in topics {
        let Some(found) = topic_of(&image, topic.name, topic.topic_id) else { continue };
        for partition in topic.partitions.iter() {
            let id = TopicPartition { topic: found.id, partition: PartitionIndex(partition.index) };
            if shard.owns(id) && shard.0.partitions.opened(id).is_none() {
                own.push(id);
            }
        }
    }
    own
}

/// Forwards the batches of other shards and appends those of this shard. `connection` is the number
/// of the request's connection, `account` its memory, and `quota` the one that has paid for the frame.
pub async fn start<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    (connection, account, quota): (u64, &Arc<Account>, Option<Meter>),
    frame: &Frame,
    request: &ProduceRequest<'_>,
) -> Produce<E> {
    let RequestContext { version, correlation_id, .. } = context;
    let mut denied = authorize(context, &shard.image(), request);
    if !denied.is_empty() {
        authorize_producers(shard, context, request, &mut denied).await;
    }
    let allowed = || {
        let each = request.topics.iter().enumerate();
        each.filter(|(at, _)| denied.get(*at).is_none_or(Option::is_none)).map(|(_, topic)| topic)
    };
    append::open_all(shard, unopened(shard, allowed()).into_iter()).await;
    // Boxed, so that connections without transactions do not pay for its state.
    let verified = match request.transactional_id {
        Some(id) => {
            Box::pin(verification::verify(shard, allowed(), (context.tenant(), id), version)).await
        }
        None => Verified::new(),
    };
    let (acks, refused) = match request.acks {
        0 => (Acks::None, None),
        1 => (Acks::Leader, None),
        -1 => (Acks::All, None),
        _ => (Acks::All, Some((ErrorCode::InvalidRequiredAcks, "acks must be 0, 1 or -1 (all)"))),
    };
    let timeout = (acks == Acks::All).then(|| deadline::wait(request.timeout_ms));
    let mut produce = Produce {
        version,
        correlation_id,
        acks,
        timeout,
        topics: Vec::with_capacity(request.topics.len()),
        own: None,
        received_at: context.begun_at,
        bytes: frame.len(),
        calls: Vec::new(),
    };
    let refused = |topic: usize| denied.get(topic).copied().flatten().or(refused);
    let mut shares = BTreeMap::new();
    produce.resolve(shard, frame, request, (refused, &verified), &mut shares);
    let own = shares.remove(&shard.0.index);
    let connection = (shard.0.index, connection);
    let tenant = context.tenant();
    let call = |parts| ProduceCall {
        connection,
        account: account.clone(),
        tenant,
        quota,
        time: shard.0.meter.get(),
        frame: frame.clone(),
        version,
        acks,
        timeout,
        parts,
    };
    for (owner, (places, parts)) in shares {
        let call = call(parts);
        let call = shard
            .call_in_order(owner, async |shard, reply| append::serve(&shard, call, reply).await);
        produce.calls.push((places, call));
    }
    if let Some((places, parts)) = own {
        produce.own = Some((places, Appending::new(shard, call(parts)).finish(shard).await));
    }
    produce
}

/// Most bad records that one response names. Beyond that, each batch names its first.
const NAMED_MAX: usize = 70_000;

const UNVERIFIED: &str = "the partition could not be added to the transaction";
const FOREIGN: &str =
    "the producer id was given to another principal (producer.id.ownership.enable)";
const DENIED: &str = "the client may not write to this topic, or not with this transactional id";

/// The partitions that a request names more than once.
fn named_twice(image: &Image, request: &ProduceRequest<'_>) -> Vec<(TopicId, i32)> {
    let count: usize = request.topics.iter().map(|topic| topic.partitions.len()).sum();
    if count < 2 {
        return Vec::new();
    }
    let mut all = Vec::with_capacity(count);
    for asked in request.topics.iter() {
        if let Some(topic) = topic_of(image, asked.name, asked.topic_id) {
            all.extend(asked.partitions.iter().map(|part| (topic.id, part.index)));
        }
    }
    super::named_twice(all)
}

impl<E: NetEnv> Produce<E> {
    /// Whether the client expects a response.
    pub fn is_answered(&self) -> bool {
        self.acks != Acks::None
    }

    /// Whether [`Produce::finish`] has nothing to wait for.
    pub fn is_ready(&self) -> bool {
        let mut tickets = self.own.iter().flat_map(|(_, appended)| appended.0.iter().flatten());
        tickets.all(Ticket::is_done) && self.calls.iter().all(|(_, call)| call.is_answered())
    }

    /// About how many bytes it takes while it waits.
    pub fn size(&self) -> usize {
        // Another shard may hold a part and a ticket for each.
        let partition = size_of::<((i32, Option<Outcome>), Part, Result<Ticket, Failure>)>();
        let size =
            |of: &Topic| size_of::<Topic>() + of.name.len() + of.partitions.len() * partition;
        self.topics.iter().map(size).sum()
    }

    fn resolve(
        &mut self,
        shard: &Shard<E>,
        frame: &Frame,
        request: &ProduceRequest<'_>,
        (refused, verified): (impl Fn(usize) -> Option<Denial>, &Verified),
        shares: &mut BTreeMap<usize, Share>,
    ) {
        let image = shard.image();
        let me = shard.options().me;
        let twice = named_twice(&image, request);
        for asked in request.topics.iter() {
            let found = topic_of(&image, asked.name, asked.topic_id);
            let at = self.topics.len();
            let mut partitions = Vec::with_capacity(asked.partitions.len());
            for part in asked.partitions.iter() {
                let index = PartitionIndex(part.index);
                let known = found.and_then(|topic| Some((topic.id, topic.partition(index)?)));
                let failure = match (refused(at), known, part.records) {
                    (Some((code, why)), ..) => Failure::Request(code, why),
                    (None, None, _) if found.is_none() && self.version >= 13 => {
                        Failure::Request(ErrorCode::UnknownTopicId, "no topic has this id")
                    }
                    (None, None, _) => Unavailable::Unknown.into(),
                    (None, Some((topic, _)), _)
                        if twice.binary_search(&(topic, part.index)).is_ok() =>
                    {
                        let why = "the request names the partition more than once";
                        Failure::Request(ErrorCode::InvalidRequest, why)
                    }
                    // Only the coordinators write to internal topics (Kafka refuses clients too).
                    (None, Some(_), _) if found.is_some_and(|t| admin::is_internal(&t.name)) => {
                        Failure::Request(ErrorCode::InvalidTopic, "the topic is an internal one")
                    }
                    // On a follower the owning shard refuses, so that the partition knows which
                    // producer it refused. It may become leader before that producer's next batch,
                    // already in flight, arrives.
                    (None, Some((_, known)), _)
                        if known.leader != Some(me) && !known.replicas.contains(&me) =>
                    {
                        Unavailable::NotLeader.into()
                    }
                    (None, Some(_), None) => {
                        Failure::Request(ErrorCode::InvalidRecord, "there is no record set")
                    }
                    (None, Some((topic, _)), Some(records)) => {
                        let id = TopicPartition { topic, partition: index };
                        match verified.get(&id).copied().transpose() {
                            Err(code) => Failure::Request(code, UNVERIFIED),
                            Ok(guard) => {
                                let range = frame.range_of(records.bytes());
                                let share = shares.entry(shard.owner(id)).or_default();
                                share.0.push((at, partitions.len()));
                                share.1.push(Part { id, range, guard });
                                partitions.push((part.index, None));
                                continue;
                            }
                        }
                    }
                };
                partitions.push((part.index, Some(Err(failure))));
            }
            let (name, id) = (asked.name.to_owned(), asked.topic_id);
            self.topics.push(Topic { name, id, partitions });
        }
    }

    /// Waits until everything is as durable as requested or the timeout expires, and encodes the
    /// response. Returns `None` for `acks = 0`, which has no response. An error then closes the
    /// connection, as in Kafka, because the client has no other way to learn of it.
    pub async fn finish(
        mut self,
        shard: &Shard<E>,
        listener: &str,
        refusals: &RefCell<Refusals>,
    ) -> Result<Option<Encoded>, ErrorCode> {
        let deadline = self.timeout.map(|timeout| shard.env().now().after(timeout));
        if let Some((places, appended)) = self.own.take() {
            for ((topic, partition), ticket) in places.into_iter().zip(appended.0) {
                let outcome = in_time(shard, deadline, done(ticket)).await;
                let outcome = outcome.unwrap_or(Err(Failure::TimedOut));
                self.topics[topic].partitions[partition].1 = Some(outcome);
            }
        }
        for (places, call) in std::mem::take(&mut self.calls) {
            for ((topic, partition), outcome) in places.into_iter().zip(call.answer().await) {
                self.topics[topic].partitions[partition].1 = Some(outcome);
            }
        }
        let image = shard.image();
        if armed(shard.options().broker.replication.mutant) != Some(Mutant::RefusalsForgotten) {
            self.share_refusals(&image, &mut refusals.borrow_mut());
        }
        // Quick refusals would make an outage look fast. They count as errors.
        let mut outcomes = self.topics.iter().flat_map(|topic| &topic.partitions);
        if outcomes.any(|(_, it)| matches!(it, Some(Ok(_) | Err(Failure::TimedOut)))) {
            shard.metrics().produced(
                self.acks,
                self.bytes,
                shard.env().now().since(self.received_at),
            );
        }
        self.encode(&image, listener)
    }

    fn share_refusals(&mut self, image: &Image, refusals: &mut Refusals) {
        for Topic { name, id, partitions } in &mut self.topics {
            for (index, outcome) in partitions {
                if let Some(outcome) = outcome
                    && (outcome.is_err() || !refusals.is_empty())
                    && let Some(topic) = topic_of(image, name, *id)
                    && topic.partition(PartitionIndex(*index)).is_some()
                {
                    let id = TopicPartition { topic: topic.id, partition: PartitionIndex(*index) };
                    refusals.on_outcome(id, outcome);
                }
            }
        }
    }

    fn encode(self, image: &Image, listener: &str) -> Result<Option<Encoded>, ErrorCode> {
        if self.acks == Acks::None {
            let partitions = self.topics.iter().flat_map(|topic| &topic.partitions);
            return match partitions
                .filter_map(|(_, outcome)| outcome.as_ref()?.as_ref().err())
                .next()
            {
                Some(failure) => Err(errors::of_produce(failure)),
                None => Ok(None),
            };
        }
        let (mut leaders, mut named) = (Leaders::new(image, listener), 0);
        let topics: Vec<_> = self
            .topics
            .iter()
            .map(|topic| {
                let id = topic_of(image, &topic.name, topic.id).map(|found| found.id);
                let partitions =
                    topic.partitions.iter().map(|of| response_of(of, id, &mut leaders, &mut named));
                ResponseTopic {
                    name: Cow::Borrowed(topic.name.as_str()),
                    topic_id: topic.id,
                    partitions: partitions.collect(),
                }
            })
            .collect();
        let response = ProduceResponse {
            topics: topics.into(),
            node_endpoints: leaders.endpoints().into(),
            ..Default::default()
        };
        Ok(Some(encode_response(&response, self.version, self.correlation_id)))
    }
}

fn response_of(
    (index, outcome): &(i32, Option<Outcome>),
    topic: Option<TopicId>,
    leaders: &mut Leaders<'_>,
    named: &mut usize,
) -> ResponsePartition<'static> {
    match outcome.as_ref().expect("every partition has its outcome") {
        Ok(done) => ResponsePartition {
            index: *index,
            base_offset: done.base,
            log_append_time_ms: done.log_append_time,
            log_start_offset: done.log_start,
            ..Default::default()
        },
        Err(failure) => {
            let message = failure.to_string();
            let records = match failure {
                Failure::Batch(error) | Failure::Records(error, _) => {
                    error.records(NAMED_MAX.saturating_sub(*named).max(1))
                }
                _ => Vec::new(),
            };
            *named += records.len();
            let record_errors = records.into_iter().map(|(at, message)| RecordError {
                batch_index: at as i32,
                message: Some(Cow::Owned(message)),
            });
            let error_code = errors::of_produce(failure);
            let partition = PartitionIndex(*index);
            let id = topic.map(|topic| TopicPartition { topic, partition });
            ResponsePartition {
                index: *index,
                error_code,
                current_leader: leaders.of(error_code, id),
                base_offset: -1,
                record_errors: record_errors.collect(),
                error_message: Some(Cow::Owned(message)),
                ..Default::default()
            }
        }
    }
}
