//! Produce appends batches and returns their offsets, at the durability that the acks ask for.
//!
//! There are two steps. [`start`] resolves each topic once, and forwards the batches of other
//! shards, one message per shard. It validates and appends the rest ([`crate::broker::partitions::append`]).
//! The next request starts only after that. So the batches of one connection reach a partition in
//! the order sent, even while earlier ones wait for the device. [`Produce::finish`] then waits for
//! the tickets, at most `timeout_ms`, and encodes the response.
//!
//! Before a transaction's first batch, the leader asks its coordinator whether the transaction is open
//! (KIP-890, [`crate::hosted::verification`]). Its yes is a *guard*, which the append shows to the log.
//! A *tenant* is the client as limits see it ([`crate::limits::Tenant`]).
//!
//! Deliberately absent: batches of the formats 0 and 1 (Kafka 4 has no down-conversion either).

use std::borrow::Cow;
use std::cell::RefCell;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use config::admin::SCHEMAS_TOPIC;
use coordinator::cluster::acl::{Operation, Resource};
use coordinator::transaction::request::Producer;
use engine::batch::Header;
use engine::ids::{PartitionIndex, TopicId, TopicPartition};
use engine::log::TransferMutant;
use engine::mutants::is_active;
use engine::time::Instant;
use replication::mutant::Mutant;
use replication::{Acks, Ticket};
use smallvec::SmallVec;
use wire::produce::{
    ACKS_ALL_AT_OFFSET, ProduceRequest, ProduceResponse, RecordError, RequestTopic,
    ResponsePartition, ResponseTopic,
};
use wire::{Encoded, ErrorCode, encode_response};

use super::admin;
use super::context::RequestContext;
use super::group_offsets::Known;
use super::leaders::Leaders;
use super::producer_owners::check_taken_over;
use super::refusals::Refusals;
use crate::broker::partitions::append::{
    Appended, Appending, Failure, Outcome, Part, Parts, ProduceCall,
};
use crate::broker::partitions::{Unavailable, append};
use crate::broker::routes::{Lease, Use};
use crate::broker::shard::calls::Awaited;
use crate::broker::shard::{Shard, forwarded};
use crate::broker::{deadline, errors, topic_of};
use crate::env::NetEnv;
use crate::hosted::verification;
use crate::top::{Cause, Trace};
use crate::transport::budget::Account;
use crate::transport::frame::Frame;

/// A Produce in progress.
pub(crate) struct Produce<E: NetEnv> {
    version: i16,
    correlation_id: i32,
    acks: Acks,
    /// See [`ProduceCall::timeout`].
    timeout: Option<Duration>,
    received_at: Instant,
    /// The length of the request.
    bytes: usize,
    topics: SmallVec<Topic, 1>,
    /// The partitions of all topics: each index, and its outcome once that is known.
    entries: SmallVec<Entry, 1>,
    /// This shard's part: positions in `entries`, and the appended batches.
    own: Option<(Positions, Appended)>,
    /// The calls to other shards.
    calls: Vec<Sent<E>>,
    /// The end of its last wait before those.
    called_at: Instant,
}

type Entry = (i32, Option<Outcome>);
type Positions = SmallVec<u32, 4>;

/// A call to another shard: the positions of its outcomes, and the pending reply.
type Sent<E> = (Positions, Awaited<E, forwarded::Outcomes>);

struct Topic {
    /// `None`: the request has its id instead.
    name: Option<Arc<str>>,
    id: TopicId,
    /// The id and the number of partitions of the topic that the request means, if there is one.
    found: Option<(TopicId, usize)>,
    /// Whether all its partitions have the same [`Denial`].
    is_denied: bool,
    /// Its positions in the entries.
    entries: Range<usize>,
}

impl Topic {
    /// The partition with this index, if it exists.
    fn partition(&self, index: i32) -> Option<TopicPartition> {
        let (topic, count) = self.found?;
        let exists = usize::try_from(index).is_ok_and(|index| index < count);
        exists.then_some(TopicPartition { topic, partition: PartitionIndex(index) })
    }
}

/// One shard's part of a request: where its outcomes belong, and what to append.
struct Share {
    owner: usize,
    positions: Positions,
    parts: Parts,
}

/// By rising owner.
type Shares = SmallVec<Share, 1>;

/// The error and the message for all partitions of a topic.
type Denial = (ErrorCode, &'static str);

fn headers<'r>(topic: &RequestTopic<'r>) -> impl Iterator<Item = &'r Header> {
    topic.partitions.iter().filter_map(|part| Header::peek(part.records?.bytes()).ok())
}

/// Checks the right to the transactional id, if the request has a transactional batch.
fn authorize_transaction(
    context: RequestContext<'_>,
    request: &ProduceRequest<'_>,
) -> Result<(), ErrorCode> {
    let is_transactional =
        |topic| headers(&topic).any(|header| header.attributes().is_transactional());
    if !context.has_authorizer() || !request.topics.iter().any(is_transactional) {
        return Ok(());
    }
    // Kafka refuses a transactional batch without an id in the same way.
    let id = request.transactional_id.ok_or(ErrorCode::TransactionalIdAuthorizationFailed)?;
    context.authorize(Operation::Write, Resource::TransactionalId(id))
}

/// Checks the right to write to a topic that the request has `asked` for, and that has this name if it exists.
fn authorize_topic(
    context: RequestContext<'_>,
    asked: &str,
    found: Option<&str>,
) -> Result<(), ErrorCode> {
    match found {
        _ if !context.has_authorizer() => Ok(()),
        None if context.version >= 13 => Err(ErrorCode::UnknownTopicId),
        _ => context.authorize(Operation::Write, Resource::Topic(found.unwrap_or(asked))),
    }
}

/// Denies the topics that have a batch of another principal's producer.
async fn authorize_producers<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    request: &ProduceRequest<'_>,
    (topics, entries): (&mut [Topic], &mut [Entry]),
) {
    // A request has one producer, so each check runs once.
    let (mut own, mut taken_over) = (None, None);
    for (asked, topic) in request.topics.iter().zip(topics).filter(|(_, it)| !it.is_denied) {
        for header in headers(&asked) {
            let Some(by) = header.producer().filter(|it| Some(it.id) != own) else { continue };
            if !context.is_foreign(by.id) {
                own = Some(by.id);
                continue;
            }
            let name = request.transactional_id.filter(|_| header.attributes().is_transactional());
            let found = topic
                .found
                .and_then(|(id, _)| shard.image().topic_by_id(id).map(|it| Known::of(it)));
            let checked = match (name, taken_over, found) {
                (None, ..) => context.authorize(Operation::ClusterAction, Resource::Cluster),
                (_, Some((id, checked)), _) if id == by.id => checked,
                (_, Some(_), _) => Err(ErrorCode::InvalidProducerIdMapping),
                (_, None, None) => Err(ErrorCode::UnknownTopicOrPartition),
                (Some(name), None, Some(found)) => {
                    let who = (name, Producer { id: by.id, epoch: by.epoch });
                    let checked = check_taken_over(shard, context, who, &found).await;
                    taken_over = Some((by.id, checked));
                    checked
                }
            };
            if let Err(code) = checked {
                let failure =
                    Failure::Request(verification::code_for(code, context.version), FOREIGN);
                let entries = entries[topic.entries.clone()].iter_mut();
                entries.for_each(|(_, it)| *it = Some(Err(failure.clone())));
                topic.is_denied = true;
                break;
            }
        }
    }
}

/// Forwards the batches of other shards and appends those of this shard. `connection` is the number
/// of the request's connection, and `account` its memory.
pub(crate) async fn start<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    connection: u64,
    account: &Arc<Account>,
    frame: &Frame,
    request: &ProduceRequest<'_>,
    trace: &mut Trace,
) -> Produce<E> {
    let RequestContext { version, correlation_id, .. } = context;
    let acks = match request.acks {
        0 => Acks::None,
        1 => Acks::Leader,
        _ => Acks::All,
    };
    let may_wait = acks == Acks::All || acks == Acks::Leader && shard.metadata.is_in_doubt.get();
    let timeout = may_wait.then(|| deadline::wait(request.timeout_ms));
    let mut produce = Produce {
        version,
        correlation_id,
        acks,
        timeout,
        topics: SmallVec::with_capacity(request.topics.len()),
        entries: SmallVec::new(),
        own: None,
        received_at: context.begun_at,
        bytes: frame.len(),
        calls: Vec::new(),
        called_at: context.begun_at,
    };
    let routed = shard.routes.version();
    let mut shares = produce.resolve(shard, context, frame, request);
    produce.refuse_repeated(&mut shares);
    // The rare steps are boxed, so that other connections do not pay for their state.
    if context.has_producer_owners() {
        Box::pin(authorize_producers(
            shard,
            context,
            request,
            (&mut produce.topics, &mut produce.entries),
        ))
        .await;
        produce.drop_refused(&mut shares);
    }
    if let Some(Share { parts, .. }) = shares.iter().find(|it| it.owner == shard.index) {
        append::open_all(shard.partitions(), parts.iter().map(|part| part.id), trace).await;
    }
    if let Some(id) = request.transactional_id {
        Box::pin(produce.verify(shard, context, id, frame, &mut shares)).await;
    }
    let ids = shares.iter().flat_map(|share| &share.parts).map(|part| part.id);
    ids.clone().take(1).for_each(|first| trace.name(first, Duration::ZERO));
    let mut lease =
        shard.traced(trace, || Cause::Move, pin!(shard.routes.lease(Use::Write, ids))).await;
    if shard.routes.version() != routed {
        shares = Box::pin(regroup(shard, shares, trace)).await;
    }
    if is_active(TransferMutant::LeaseStaysBehind) {
        lease = Lease::default();
    }
    let call = |parts| ProduceCall {
        connection: (shard.index, connection),
        account: account.clone(),
        tenant: context.tenant(),
        time: shard.meter.get(),
        frame: frame.clone(),
        version,
        acks,
        is_conditional: request.acks == ACKS_ALL_AT_OFFSET,
        timeout,
        parts,
        _lease: lease.clone(),
    };
    let mut own = None;
    produce.called_at = trace.at();
    for Share { owner, positions, parts } in shares {
        let call = call(parts);
        if owner == shard.index {
            own = Some((positions, Appending::new(shard, call)));
        } else {
            let serve = async |shard, reply| forwarded::serve(&shard, call, reply).await;
            produce.calls.push((positions, shard.call_in_order(owner, serve)));
        }
    }
    if let Some((positions, appending)) = own {
        produce.own = Some((positions, appending.finish(shard.partitions(), trace).await));
    }
    produce
}

/// Sorts the batches anew, because partitions have moved to other shards while the request waited.
async fn regroup<E: NetEnv>(shard: &Shard<E>, before: Shares, trace: &mut Trace) -> Shares {
    let mut shares = Shares::new();
    for (position, part) in before.into_iter().flat_map(|it| it.positions.into_iter().zip(it.parts))
    {
        let share = share_of(&mut shares, shard.owner(part.id), 1);
        share.positions.push(position);
        share.parts.push(part);
    }
    if let Some(Share { parts, .. }) = shares.iter().find(|it| it.owner == shard.index) {
        append::open_all(shard.partitions(), parts.iter().map(|part| part.id), trace).await;
    }
    shares
}

/// Most bad records that one response names. Beyond that, each batch names its first.
const NAMED_MAX: usize = 70_000;

const UNVERIFIED: &str = "the partition could not be added to the transaction";
const FOREIGN: &str =
    "the producer id was given to another principal (producer.id.ownership.enable)";
const BAD_ACKS: Denial = (ErrorCode::InvalidRequiredAcks, "acks must be 0, 1 or -1 (all)");
const REGISTRY_ONLY: Denial = (
    ErrorCode::InvalidTopic,
    "only the built-in schema registry writes to this topic while schema.registry.listener is set",
);
const REPEATED: &str = "the request names the partition more than once";
const DENIED: &str = "the client may not write to this topic, or not with this transactional id";

impl<E: NetEnv> Produce<E> {
    /// Whether [`Produce::finish`] has nothing to wait for.
    pub(crate) fn is_ready(&self) -> bool {
        let mut tickets =
            self.own.iter().flat_map(|(_, appended)| appended.tickets.iter().flatten());
        tickets.all(Ticket::is_done) && self.calls.iter().all(|(_, call)| call.is_answered())
    }

    /// Its ack mode.
    pub(crate) fn acks(&self) -> Acks {
        self.acks
    }

    /// The number of its batches.
    pub(crate) fn batches(&self) -> usize {
        self.entries.len()
    }

    /// About how many bytes it takes while it waits.
    pub(crate) fn size(&self) -> usize {
        // Another shard may hold a part and a ticket for each.
        let partition = size_of::<(Entry, Part, Result<Ticket, Failure>)>();
        let size = |of: &Topic| size_of::<Topic>() + of.name.as_ref().map_or(0, |it| it.len());
        self.topics.iter().map(size).sum::<usize>() + self.entries.len() * partition
    }

    /// Finds and authorizes each topic. Returns the batches that may be appended, by the shard of their partition.
    fn resolve(
        &mut self,
        shard: &Shard<E>,
        context: RequestContext<'_>,
        frame: &Frame,
        request: &ProduceRequest<'_>,
    ) -> Shares {
        let (image, me) = (shard.image(), shard.options().me);
        let transaction = authorize_transaction(context, request);
        let mut shares = Shares::new();
        for asked in request.topics.iter() {
            let found = topic_of(&image, asked.name, asked.topic_id);
            let allowed = transaction
                .and_then(|()| authorize_topic(context, asked.name, found.map(|it| &*it.name)));
            let is_of_schemas = found.is_some_and(|topic| &*topic.name == SCHEMAS_TOPIC);
            let denial = allowed.err().map(|code| (code, DENIED)).or(match request.acks {
                ACKS_ALL_AT_OFFSET if is_of_schemas => None,
                -1..=1 if is_of_schemas && shard.options().broker.registry.listener.is_some() => {
                    Some(REGISTRY_ONLY)
                }
                -1..=1 => None,
                _ => Some(BAD_ACKS),
            });
            let is_internal = found.is_some_and(|topic| admin::is_internal(&topic.name));
            let mirror = found.and_then(|topic| image.cluster().links().read_only(topic.id));
            let first = self.entries.len();
            self.entries.reserve(asked.partitions.len());
            for part in asked.partitions.iter() {
                let index = PartitionIndex(part.index);
                let known = found.and_then(|topic| Some((topic.id, topic.partition(index)?)));
                let failure = match (denial, known, part.records) {
                    (Some((code, why)), ..) => Failure::Request(code, why),
                    (None, None, _) if found.is_none() && self.version >= 13 => {
                        Failure::Request(ErrorCode::UnknownTopicId, "no topic has this id")
                    }
                    (None, None, _) => Unavailable::Unknown.into(),
                    // Only the coordinators write to internal topics (Kafka refuses clients too).
                    (None, Some(_), _) if is_internal => {
                        Failure::Request(ErrorCode::InvalidTopic, "the topic is an internal one")
                    }
                    (None, Some(_), _) if let Some(mirror) = mirror => {
                        Failure::Mirror(mirror.link.as_str().into())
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
                        let expected = asked.partitions.len().div_ceil(shard.routes.width());
                        let share = share_of(&mut shares, shard.owner(id), expected);
                        share.positions.push(self.entries.len() as u32);
                        let range = frame.range_of(records.bytes());
                        share.parts.push(Part { id, range, guard: None });
                        self.entries.push((part.index, None));
                        continue;
                    }
                };
                self.entries.push((part.index, Some(Err(failure))));
            }
            self.topics.push(Topic {
                name: (!asked.name.is_empty())
                    .then(|| found.map_or_else(|| asked.name.into(), |it| it.name.clone())),
                id: asked.topic_id,
                found: found.map(|topic| (topic.id, topic.partitions.len())),
                is_denied: denial.is_some(),
                entries: first..self.entries.len(),
            });
        }
        shares
    }

    /// Refuses the partitions that the request names more than once.
    fn refuse_repeated(&mut self, shares: &mut Shares) {
        if self.entries.len() < 2 || self.has_one_topic_without_repeats() {
            return;
        }
        let named = self.topics.iter().flat_map(|topic| {
            self.entries[topic.entries.clone()].iter().filter_map(|(at, _)| topic.partition(*at))
        });
        let twice = super::named_twice(named.collect());
        if twice.is_empty() {
            return;
        }
        for topic in self.topics.iter().filter(|topic| !topic.is_denied) {
            for (index, outcome) in &mut self.entries[topic.entries.clone()] {
                if topic.partition(*index).is_some_and(|id| twice.binary_search(&id).is_ok()) {
                    *outcome = Some(Err(Failure::Request(ErrorCode::InvalidRequest, REPEATED)));
                }
            }
        }
        self.drop_refused(shares);
    }

    /// The usual case, without sorting. False may be wrong for a topic with very many partitions.
    fn has_one_topic_without_repeats(&self) -> bool {
        let mut seen = [0u64; 64];
        let mut is_new = |index: i32| {
            let (word, bit) = (&mut seen[index as usize / 64 % 64], 1 << (index as usize % 64));
            std::mem::replace(word, *word | bit) & bit == 0
        };
        self.topics.len() == 1 && self.entries.iter().all(|(index, _)| is_new(*index))
    }

    /// Gives each batch that begins a transaction its guard, or refuses it.
    async fn verify(
        &mut self,
        shard: &Shard<E>,
        context: RequestContext<'_>,
        transactional_id: &str,
        frame: &Frame,
        shares: &mut Shares,
    ) {
        let parts = shares.iter().flat_map(|share| &share.parts);
        let batches = parts.map(|part| (part.id, &frame[part.range.clone()]));
        let verified =
            verification::verify(shard, batches, context.tenant(), transactional_id, self.version)
                .await;
        for Share { positions, parts, .. } in shares.iter_mut() {
            for (&at, part) in positions.iter().zip(parts) {
                match verified.get(&part.id).copied().transpose() {
                    Ok(guard) => part.guard = guard,
                    Err(code) => {
                        self.entries[at as usize].1 = Some(Err(Failure::Request(code, UNVERIFIED)))
                    }
                }
            }
        }
        self.drop_refused(shares);
    }

    /// Takes the batches out of `shares` that have got an outcome since they were resolved.
    fn drop_refused(&self, shares: &mut Shares) {
        let is_open = |at: &u32| self.entries[*at as usize].1.is_none();
        shares.retain_mut(|Share { positions, parts, .. }| {
            let mut are_open = positions.iter().map(is_open);
            parts.retain(|_| are_open.next() == Some(true));
            positions.retain(|at| is_open(at));
            !parts.is_empty()
        });
    }

    /// Waits until everything is as durable as requested or the timeout expires, and encodes the
    /// response. Returns `None` for `acks = 0`, which has no response. An error then closes the
    /// connection, as in Kafka, because the client has no other way to learn of it.
    pub(crate) async fn finish(
        &mut self,
        shard: &Shard<E>,
        listener: &str,
        refusals: &RefCell<Refusals>,
        trace: &mut Trace,
    ) -> Result<Option<Encoded>, ErrorCode> {
        if let Some((positions, appended)) = &self.own {
            let deadline = self.timeout.map(|timeout| trace.at().after(timeout));
            let (mut positions, entries) = (positions.iter(), &mut self.entries);
            let tell = |outcome| {
                entries[*positions.next().expect("each batch has one") as usize].1 = Some(outcome);
            };
            appended.done(shard.partitions(), deadline, trace, tell).await;
        }
        if !self.calls.is_empty() {
            self.await_calls(shard, trace).await;
        }
        let image = shard.image();
        if !is_active(Mutant::RefusalsForgotten) {
            self.share_refusals(&mut refusals.borrow_mut());
        }
        // Quick refusals would make an outage look fast. They count as errors.
        if self.entries.iter().any(|(_, it)| matches!(it, Some(Ok(_) | Err(Failure::TimedOut)))) {
            shard.metrics().produced(
                self.acks,
                self.bytes,
                shard.env().now().since(self.received_at),
            );
        }
        self.encode(Leaders::new(&image, listener).told_by(shard.options().me))
    }

    /// Takes the outcomes from the other shards. The wait for them has the causes of the slowest one's time. The time that it does
    /// not explain has passed in the queues of both shards.
    async fn await_calls(&mut self, shard: &Shard<E>, trace: &mut Trace) {
        let mut slowest = Trace::default();
        for (positions, call) in std::mem::take(&mut self.calls) {
            let (outcomes, there) = call.answer().await;
            for (at, outcome) in positions.into_iter().zip(outcomes) {
                self.entries[at as usize].1 = Some(outcome);
            }
            if there.spent.total_micros() >= slowest.spent.total_micros() {
                slowest = there;
            }
        }
        let (now, mut spent) = (shard.env().now(), slowest.spent);
        let queued =
            (now.since(self.called_at).as_micros() as u64).saturating_sub(spent.total_micros());
        spent.charge(Cause::Queue, u32::try_from(queued).unwrap_or(u32::MAX));
        trace.follow(&spent, now);
        trace.name_after(&slowest);
    }

    fn share_refusals(&mut self, refusals: &mut Refusals) {
        for topic in &self.topics {
            for (index, outcome) in &mut self.entries[topic.entries.clone()] {
                if let Some(id) = topic.partition(*index)
                    && let Some(outcome) = outcome
                    && (outcome.is_err() || !refusals.is_empty())
                {
                    refusals.on_outcome(id, outcome);
                }
            }
        }
    }

    fn encode(&self, mut leaders: Leaders<'_>) -> Result<Option<Encoded>, ErrorCode> {
        if self.acks == Acks::None {
            let failure = self.entries.iter().find_map(|(_, it)| it.as_ref()?.as_ref().err());
            return failure.map_or(Ok(None), |failure| Err(errors::of_produce(failure)));
        }
        let mut named = 0;
        let mut partitions = SmallVec::<_, 1>::with_capacity(self.entries.len());
        for topic in &self.topics {
            let (id, entries) =
                (topic.found.map(|(id, _)| id), &self.entries[topic.entries.clone()]);
            partitions
                .extend(entries.iter().map(|it| response_of(it, id, &mut leaders, &mut named)));
        }
        let topics = self.topics.iter().map(|topic| ResponseTopic {
            name: Cow::Borrowed(topic.name.as_deref().unwrap_or_default()),
            topic_id: topic.id,
            partitions: partitions[topic.entries.clone()].into(),
        });
        let topics = SmallVec::<_, 1>::from_iter(topics);
        let response = ProduceResponse {
            topics: topics[..].into(),
            node_endpoints: leaders.endpoints().into(),
            ..Default::default()
        };
        Ok(Some(encode_response(&response, self.version, self.correlation_id)))
    }
}

/// The share of a shard. A new one has room for so many batches.
fn share_of(shares: &mut Shares, owner: usize, expected: usize) -> &mut Share {
    let at = shares.binary_search_by_key(&owner, |it| it.owner).unwrap_or_else(|at| {
        let (positions, parts) =
            (Positions::with_capacity(expected), Parts::with_capacity(expected));
        shares.insert(at, Share { owner, positions, parts });
        at
    });
    &mut shares[at]
}

fn response_of(
    (index, outcome): &Entry,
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
