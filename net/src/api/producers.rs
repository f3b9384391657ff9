//! Producers: InitProducerId gives an idempotent producer its identity. DescribeProducers lists the
//! producers that partitions remember.
//!
//! Ids come from the controller in blocks, one block for each shard at a time (KIP-730), so that a
//! new producer costs a message to the controller only once in a thousand times. Ids of a block
//! that are left when the process ends are never given out.
//!
//! Unlike Kafka's, an id names its owner or has random bits ([`super::producer_owners`]).
//!
//! A transactional id gets its producer from its transaction coordinator
//! ([`crate::hosted::transactions`]).

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::cluster::names::check_topic_name;
use coordinator::controller::{ProducerIdBlock, Reply, Request};
use coordinator::transaction::request::{Fault, InitProducerId, Producer};
use coordinator::transaction::{self, Transactions};
use engine::env::Queue;
use engine::ids::{ProducerEpoch, ProducerId};
use engine::producers::ActiveProducer;
use engine::wait::Watch;
use wire::describe_producers::{
    DescribeProducersRequest, DescribeProducersResponse, ResponsePartition, ResponseTopic,
};
use wire::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use wire::{DecodeError, DecodeErrorKind, Encoded, ErrorCode, Reader, describe_producers};

use super::context::RequestContext;
use super::groups::ENTRIES_MAX;
use super::{admin, transactions};
use crate::broker::errors;
use crate::broker::partitions::Unavailable;
use crate::broker::partitions::query::{Query, QueryResult};
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::hosted;

/// How many times one request waits for a new block of ids before the client must retry. Other
/// requests may use up a block first.
const BLOCKS_AWAITED_MAX: usize = 3;

/// Approximate limit on the producers in one DescribeProducers response. The partition that reaches
/// the limit is reported in full, and later ones are refused.
const PRODUCERS_TOLD_MAX: usize = 100_000;

/// The producer ids that a shard may give out.
#[derive(Default)]
pub(crate) struct ProducerIds {
    block: Cell<Option<ProducerIdBlock>>,
    /// Raised to 1 when the controller has answered, if it was asked.
    asked: RefCell<Option<Watch>>,
}

impl ProducerIds {
    fn take(&self) -> Option<ProducerId> {
        let ProducerIdBlock { first, count } = self.block.take()?;
        if count > 1 {
            let next = ProducerId(first.0 + 1);
            self.block.set(Some(ProducerIdBlock { first: next, count: count - 1 }));
        }
        Some(first)
    }
}

/// An unused id; `None` if the controller gives none now.
async fn next_id<E: NetEnv>(shard: &Shard<E>, context: RequestContext<'_>) -> Option<ProducerId> {
    let ids = shard.state::<ProducerIds>();
    let cluster = shard.image().cluster().id().map(|it| it.as_str().to_owned()).unwrap_or_default();
    let take = || ids.take().map(|id| context.producer_id(id, &cluster, shard.env().random()));
    for _ in 0..BLOCKS_AWAITED_MAX {
        if let Some(id) = take() {
            return Some(id);
        }
        let asked = ids.asked.borrow().clone();
        let answered = asked.unwrap_or_else(|| ask_for_block(shard));
        answered.reach(1).await.ok()?;
    }
    take()
}

/// Asks the controller in a separate task, because the client that needs the ids may disconnect.
fn ask_for_block<E: NetEnv>(shard: &Shard<E>) -> Watch {
    let answered = Watch::new(0);
    *shard.state::<ProducerIds>().asked.borrow_mut() = Some(answered.clone());
    let (asking, raise) = (shard.clone(), answered.clone());
    shard.env().spawn(Queue::Request, async move {
        let block = allocate(&asking).await;
        let ids = asking.state::<ProducerIds>();
        if block.is_some() {
            ids.block.set(block);
        }
        *ids.asked.borrow_mut() = None;
        raise.raise(1);
    });
    answered
}

async fn allocate<E: NetEnv>(shard: &Shard<E>) -> Option<ProducerIdBlock> {
    let broker = shard.options().me;
    let epoch = shard.image().broker(broker)?.epoch;
    match shard.control(Request::AllocateProducerIds { broker, epoch }).await? {
        Reply::AllocatedProducerIds(Ok(block)) => Some(block),
        Reply::AllocatedProducerIds(Err(refusal)) => {
            tracing::warn!(%refusal, "the controller gives no producer ids");
            None
        }
        _ => unreachable!("a reply is of its request's kind"),
    }
}

/// Calls a state machine that may need an unused producer id. If so, calls it again with one.
pub(super) async fn with_new_id<E: NetEnv, T>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    ask: impl AsyncFn(Option<ProducerId>) -> Result<Result<T, Fault>, ErrorCode>,
) -> Result<Result<T, Fault>, ErrorCode> {
    match ask(None).await? {
        Err(Fault::NeedsProducerId) => {
            let id = next_id(shard, context).await.ok_or(ErrorCode::CoordinatorLoadInProgress)?;
            ask(Some(id)).await
        }
        answered => Ok(answered),
    }
}

/// First version of InitProducerId that knows PRODUCER_FENCED.
const FENCED_VERSION_MIN: i16 = 4;

/// The producer of a transactional id, which fences the one before it.
async fn transactional<E: NetEnv>(
    shard: &Shard<E>,
    id: &str,
    request: &InitProducerIdRequest<'_>,
    context: RequestContext<'_>,
) -> Result<Producer, ErrorCode> {
    let expected = transactions::producer(request.producer_id, request.producer_epoch);
    let init = |new_id| InitProducerId {
        transactional_id: id.to_owned(),
        timeout_ms: request.transaction_timeout_ms,
        expected: (expected.id.0 >= 0).then_some(expected),
        new_id,
    };
    let given = with_new_id(shard, context, async |new_id| {
        let ask = transaction::request::Request::InitProducerId(init(new_id));
        match hosted::ask::<E, Transactions>(shard, context.tenant(), id, ask).await? {
            transaction::request::Reply::InitProducerId(given) => Ok(given),
            _ => unreachable!("a reply is of its request's kind"),
        }
    });
    given
        .await?
        .map_err(|fault| errors::of_transaction_in(fault, context.version, FENCED_VERSION_MIN))
}

/// Answers InitProducerId (Kafka's `KafkaApis.handleInitProducerIdRequest` and
/// `TransactionCoordinator.handleInitProducerId`). A producer without a transactional id always
/// gets a new identity, whatever it had: it counts its own epochs.
pub(crate) async fn init_producer_id<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = InitProducerIdRequest::decode(&mut body, context.version)?;
    let (id, epoch) = (request.producer_id, request.producer_epoch);
    let allowed = match request.transactional_id {
        Some(id) => context.authorize(Operation::Write, Resource::TransactionalId(id)),
        None if context.may_any_topic(Operation::Write) => Ok(()),
        None => context.authorize(Operation::IdempotentWrite, Resource::Cluster),
    };
    let given = match (allowed, request.transactional_id) {
        (Err(code), _) => Err(code),
        _ if (id == -1) != (epoch == -1) => Err(ErrorCode::InvalidRequest),
        (_, Some(id)) => transactional(shard, id, &request, context).await,
        // Kafka returns this error while it waits for a block; clients retry.
        (_, None) => match next_id(shard, context).await {
            Some(id) => Ok(Producer { id, epoch: ProducerEpoch(0) }),
            None => Err(ErrorCode::CoordinatorLoadInProgress),
        },
    };
    let response = match given {
        Ok(Producer { id, epoch }) => InitProducerIdResponse {
            producer_id: id.0,
            producer_epoch: epoch.0,
            ..Default::default()
        },
        Err(error_code) => {
            InitProducerIdResponse { error_code, producer_epoch: -1, ..Default::default() }
        }
    };
    Ok(context.encode(&response))
}

/// Answers DescribeProducers (Kafka's `KafkaApis.handleDescribeProducersRequest`).
pub(crate) async fn describe_producers<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = DescribeProducersRequest::decode(&mut body, context.version)?;
    let count: usize = request.topics.iter().map(|topic| topic.partition_indexes.len() + 1).sum();
    if count > ENTRIES_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let image = shard.image();
    let mut left = PRODUCERS_TOLD_MAX;
    let mut seen = BTreeSet::new();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics.iter() {
        let named =
            check_topic_name(topic.name).map_err(|message| (ErrorCode::InvalidTopic, message));
        let allowed = context.authorize(Operation::Read, Resource::Topic(topic.name));
        let named = named.and(allowed.map_err(|code| (code, "Authorization failed.".to_owned())));
        let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
        for index in topic.partition_indexes.iter() {
            let found = named.clone().and_then(|()| {
                let id = admin::held(shard, image.topic(topic.name), index).map_err(unavailable)?;
                if left == 0 || !seen.insert(id) {
                    let message = "Ask for fewer partitions, and for each of them once.";
                    return Err((ErrorCode::InvalidRequest, message.to_owned()));
                }
                Ok(id)
            });
            let told = match found {
                Ok(id) => shard.ask(vec![Query::Producers(id)]).await.pop(),
                Err(refused) => {
                    partitions.push(described(index, Err(refused)));
                    continue;
                }
            };
            let Some(QueryResult::Producers(producers)) = told else {
                unreachable!("what is told is of its question's kind")
            };
            left = left.saturating_sub(producers.as_ref().map_or(0, Vec::len));
            partitions.push(described(index, producers.map_err(unavailable)));
        }
        let name = Cow::Borrowed(topic.name);
        topics.push(ResponseTopic { name, partitions: partitions.into() });
    }
    let topics = topics.into();
    Ok(context.encode(&DescribeProducersResponse { topics, ..Default::default() }))
}

/// Why a partition is not described.
type Refused = (ErrorCode, String);

fn unavailable(error: Unavailable) -> Refused {
    (errors::of_unavailable(&error), error.to_string())
}

fn described(
    partition_index: i32,
    found: Result<Vec<ActiveProducer>, Refused>,
) -> ResponsePartition<'static> {
    let of = ResponsePartition { partition_index, ..Default::default() };
    match found {
        Ok(producers) => {
            let active_producers = producers.iter().map(producer).collect();
            ResponsePartition { active_producers, ..of }
        }
        Err((error_code, message)) => {
            ResponsePartition { error_code, error_message: Some(Cow::Owned(message)), ..of }
        }
    }
}

fn producer(active: &ActiveProducer) -> describe_producers::Producer {
    describe_producers::Producer {
        producer_id: active.id.0,
        producer_epoch: i32::from(active.epoch.0),
        last_sequence: active.last_sequence.map_or(-1, |sequence| sequence.to_wire()),
        last_timestamp: active.last_timestamp.0,
        coordinator_epoch: active.coordinator_epoch.unwrap_or(-1),
        current_txn_start_offset: active.transaction_start.map_or(-1, |start| start.to_wire()),
    }
}
