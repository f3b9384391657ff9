//! Transactions: AddPartitionsToTxn, AddOffsetsToTxn, EndTxn, WriteTxnMarkers, and for operators
//! DescribeTransactions and ListTransactions. InitProducerId is in [`super::producers`],
//! TxnOffsetCommit in [`super::group_offsets`].

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::cluster::names::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use coordinator::image::Image;
use coordinator::transaction::Transactions;
use coordinator::transaction::request::{
    AddPartitions, Described, EndTxn, List, Listed, Missing, Producer, Reply, Request,
};
use coordinator::transaction::state::State;
use engine::ids::{PartitionIndex, ProducerEpoch, ProducerId, TopicId, TopicPartition};
use wire::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use wire::add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    AddPartitionsToTxnResult, AddPartitionsToTxnTopic, AddPartitionsToTxnTopicResult,
    AddPartitionsToTxnTransaction,
};
use wire::describe_transactions::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, TransactionState, TransactionTopic,
};
use wire::end_txn::{EndTxnRequest, EndTxnResponse};
use wire::list_transactions::{
    ListTransactionsRequest, ListTransactionsResponse, ListedTransaction,
};
use wire::write_txn_markers::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
    WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use wire::{Array, DecodeError, DecodeErrorKind, Encoded, ErrorCode, Reader};

use super::context::{RequestContext, Role};
use super::describe_groups::{ANSWER_BYTES_MAX, FILTERS_MAX, LIST_BYTES_MAX};
use super::groups::ENTRIES_MAX;
use super::{admin, producers};
use crate::broker::admission::queues::Work;
use crate::broker::errors;
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::hosted::transactions::is_same_topic;
use crate::hosted::{self, ask, ask_partition, markers, patterns};
use crate::limits::Tenant;

/// First version of AddPartitionsToTxn, AddOffsetsToTxn and EndTxn that knows PRODUCER_FENCED.
const FENCED_VERSION_MIN: i16 = 2;
/// First version of AddPartitionsToTxn with several transactions.
const BATCHED_VERSION_MIN: i16 = 4;
/// First version of EndTxn after which the producer has another epoch (KIP-890).
const BUMPING_VERSION_MIN: i16 = 5;

pub(super) fn producer(id: i64, epoch: i16) -> Producer {
    Producer { id: ProducerId(id), epoch: ProducerEpoch(epoch) }
}

/// Answers AddPartitionsToTxn (Kafka's `KafkaApis.handleAddPartitionsToTxnRequest`).
pub(crate) async fn add_partitions<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = AddPartitionsToTxnRequest::decode(&mut body, context.version)?;
    let batched = context.version >= BATCHED_VERSION_MIN;
    // Only brokers send the batched versions. They have checked the rights of the producer.
    if batched
        && let Err(error_code) = context.authorize(Operation::ClusterAction, Resource::Cluster)
    {
        return Ok(context.encode(&AddPartitionsToTxnResponse { error_code, ..Default::default() }));
    }
    let transactions = match batched {
        true => request.transactions.clone(),
        false => Array::from(vec![AddPartitionsToTxnTransaction {
            transactional_id: request.v3_and_below_transactional_id,
            producer_id: request.v3_and_below_producer_id,
            producer_epoch: request.v3_and_below_producer_epoch,
            verify_only: false,
            coordinator_epoch_min: 0,
            topics: request.v3_and_below_topics.clone(),
        }]),
    };
    let count = |one: AddPartitionsToTxnTransaction<'_>| {
        1 + one.topics.iter().map(|topic| 1 + topic.partitions.len()).sum::<usize>()
    };
    if transactions.iter().map(count).sum::<usize>() > ENTRIES_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let mut results = Vec::with_capacity(transactions.len());
    for transaction in transactions.iter() {
        let added = add(shard, context, &transaction).await;
        results.push(AddPartitionsToTxnResult {
            transactional_id: Cow::Borrowed(transaction.transactional_id),
            topic_results: topic_results(context, &shard.image(), &transaction.topics, &added),
        });
    }
    let response = match batched {
        true => AddPartitionsToTxnResponse {
            results_by_transaction: results.into(),
            ..Default::default()
        },
        false => AddPartitionsToTxnResponse {
            results_by_topic_v3_and_below: results.remove(0).topic_results,
            ..Default::default()
        },
    };
    Ok(context.encode(&response))
}

/// The outcome of adding one transaction's partitions.
enum Added {
    /// All partitions except these are in the transaction.
    But(Missing),
    /// None was added for this reason.
    Refused(ErrorCode),
    /// None was added because some do not exist or are denied.
    Failed,
}

/// Whether the partition exists and may join a transaction. The transaction coordinator's own log
/// may not: only its state machine writes there.
fn exists(image: &Image, topic: &str, index: i32) -> bool {
    topic != TRANSACTIONS_TOPIC
        && image.topic(topic).is_some_and(|topic| topic.partition(PartitionIndex(index)).is_some())
}

/// Checks that the client may add the partitions of a topic.
fn authorize_topic(context: RequestContext<'_>, topic: &str) -> Result<(), ErrorCode> {
    if context.version >= BATCHED_VERSION_MIN || !context.has_authorizer() {
        return Ok(());
    }
    if admin::is_internal(topic) {
        return Err(ErrorCode::TopicAuthorizationFailed);
    }
    context.authorize(Operation::Write, Resource::Topic(topic))
}

/// Checks that the client may commit offsets of a group in a transaction.
pub(super) fn authorize_offsets(
    context: RequestContext<'_>,
    transactional_id: &str,
    group: &str,
) -> Result<(), ErrorCode> {
    context.authorize(Operation::Write, Resource::TransactionalId(transactional_id))?;
    context.authorize(Operation::Read, Resource::Group(group))
}

async fn add<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    transaction: &AddPartitionsToTxnTransaction<'_>,
) -> Added {
    let (version, id) = (context.version, Resource::TransactionalId(transaction.transactional_id));
    if version < BATCHED_VERSION_MIN
        && let Err(code) = context.authorize(Operation::Write, id)
    {
        return Added::Refused(code);
    }
    let known = |topic: AddPartitionsToTxnTopic<'_>| {
        let image = &shard.image();
        authorize_topic(context, topic.name).is_ok()
            // Kafka's own form of the request has no topic id.
            && (topic.topic_id == TopicId::ZERO || is_same_topic(image, topic.name, topic.topic_id))
            && topic.partitions.iter().all(|index| exists(image, topic.name, index))
    };
    if !transaction.topics.iter().all(known) {
        return Added::Failed;
    }
    let topics = transaction.topics.iter();
    let add = AddPartitions {
        transactional_id: transaction.transactional_id.to_owned(),
        producer: producer(transaction.producer_id, transaction.producer_epoch),
        partitions: topics
            .map(|topic| (topic.name.to_owned(), topic.partitions.iter().collect()))
            .collect(),
        verify_only: transaction.verify_only,
        coordinator_epoch_min: transaction.coordinator_epoch_min,
    };
    let request = Request::AddPartitions(vec![add]);
    match ask::<E, Transactions>(shard, context.tenant(), transaction.transactional_id, request)
        .await
    {
        Ok(Reply::PartitionsAdded(all)) => match all.into_iter().next().expect("one was asked").1 {
            Ok(missing) => Added::But(missing),
            Err(fault) => {
                Added::Refused(errors::of_transaction_in(fault, version, FENCED_VERSION_MIN))
            }
        },
        Ok(_) => unreachable!("a reply is of its request's kind"),
        Err(code) => Added::Refused(code),
    }
}

fn topic_results<'a>(
    context: RequestContext<'_>,
    image: &Image,
    topics: &Array<'a, AddPartitionsToTxnTopic<'a>>,
    added: &Added,
) -> Array<'a, AddPartitionsToTxnTopicResult<'a>> {
    let missing: BTreeSet<(&str, i32)> = match added {
        Added::But(missing) => missing.iter().map(|(name, at)| (&**name, *at)).collect(),
        _ => BTreeSet::new(),
    };
    let code = |topic: &str, index: i32| match added {
        Added::But(_) if missing.contains(&(topic, index)) => ErrorCode::TransactionAbortable,
        Added::But(_) => ErrorCode::None,
        Added::Refused(code) => *code,
        Added::Failed if exists(image, topic, index) => ErrorCode::OperationNotAttempted,
        Added::Failed => ErrorCode::UnknownTopicOrPartition,
    };
    let each = topics.iter().map(|topic| {
        let denied = match added {
            Added::Failed => authorize_topic(context, topic.name).err(),
            _ => None,
        };
        let partitions = topic.partitions.iter().map(|partition_index| {
            let partition_error_code = denied.unwrap_or_else(|| code(topic.name, partition_index));
            AddPartitionsToTxnPartitionResult { partition_index, partition_error_code }
        });
        AddPartitionsToTxnTopicResult {
            name: Cow::Borrowed(topic.name),
            results_by_partition: partitions.collect(),
        }
    });
    each.collect()
}

/// Answers AddOffsetsToTxn: adds the group's partition of `__consumer_offsets` to the transaction.
pub(crate) async fn add_offsets<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = AddOffsetsToTxnRequest::decode(&mut body, context.version)?;
    if let Err(error_code) = authorize_offsets(context, request.transactional_id, request.group_id)
    {
        return Ok(context.encode(&AddOffsetsToTxnResponse { error_code, ..Default::default() }));
    }
    let error_code = match hosted::topic::<E, coordinator::group::Groups>(shard).await {
        None => ErrorCode::CoordinatorNotAvailable,
        Some(topic) => {
            let index = hosted::locate_in(&topic, request.group_id).partition.partition.0;
            let add = AddPartitions {
                transactional_id: request.transactional_id.to_owned(),
                producer: producer(request.producer_id, request.producer_epoch),
                partitions: vec![(OFFSETS_TOPIC.to_owned(), vec![index])],
                verify_only: false,
                coordinator_epoch_min: 0,
            };
            let add = Request::AddPartitions(vec![add]);
            match ask::<E, Transactions>(shard, context.tenant(), request.transactional_id, add)
                .await
            {
                Ok(Reply::PartitionsAdded(all)) => {
                    let (_, added) = all.into_iter().next().expect("one was asked");
                    added.map_or_else(
                        |fault| {
                            errors::of_transaction_in(fault, context.version, FENCED_VERSION_MIN)
                        },
                        |_| ErrorCode::None,
                    )
                }
                Ok(_) => unreachable!("a reply is of its request's kind"),
                Err(code) => code,
            }
        }
    };
    Ok(context.encode(&AddOffsetsToTxnResponse { error_code, ..Default::default() }))
}

/// Answers EndTxn once the decision is committed. The partitions get their markers afterwards.
pub(crate) async fn end<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = EndTxnRequest::decode(&mut body, context.version)?;
    let id = request.transactional_id;
    let end = |new_id| EndTxn {
        transactional_id: id.to_owned(),
        producer: producer(request.producer_id, request.producer_epoch),
        commit: request.committed,
        bumps: context.version >= BUMPING_VERSION_MIN,
        new_id,
    };
    let ended = producers::with_new_id(shard, context, async |new_id| {
        context.authorize(Operation::Write, Resource::TransactionalId(id))?;
        match ask::<E, Transactions>(shard, context.tenant(), id, Request::EndTxn(end(new_id)))
            .await?
        {
            Reply::Ended(ended) => Ok(ended),
            _ => unreachable!("a reply is of its request's kind"),
        }
    });
    let response = match ended.await {
        Ok(Ok(next)) => EndTxnResponse {
            producer_id: next.id.0,
            producer_epoch: next.epoch.0,
            ..Default::default()
        },
        Ok(Err(fault)) => EndTxnResponse {
            error_code: errors::of_transaction_in(fault, context.version, FENCED_VERSION_MIN),
            ..Default::default()
        },
        Err(error_code) => EndTxnResponse { error_code, ..Default::default() },
    };
    Ok(context.encode(&response))
}

/// Answers WriteTxnMarkers: from the coordinators of transactions, and from an operator who aborts
/// a transaction that hangs (KIP-664).
pub(crate) async fn write_markers<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = WriteTxnMarkersRequest::decode(&mut body, context.version)?;
    let count = request.markers.iter().map(|marker| {
        1 + marker.topics.iter().map(|topic| 1 + topic.partition_indexes.len()).sum::<usize>()
    });
    if count.sum::<usize>() > ENTRIES_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let image = shard.image();
    let is_broker = context.may(Operation::ClusterAction, Resource::Cluster);
    let allowed =
        if is_broker { Ok(()) } else { context.authorize(Operation::Alter, Resource::Cluster) };
    let find = |topic: &str, index: i32| {
        allowed?;
        let partition = PartitionIndex(index);
        let topic = image.topic(topic).filter(|topic| topic.partition(partition).is_some());
        Ok(TopicPartition { topic: topic.ok_or(ErrorCode::UnknownTopicOrPartition)?.id, partition })
    };
    let mut wanted = Vec::new();
    let is_of_peers = is_broker && context.listener.role == Role::Replica;
    if is_of_peers {
        Tenant::COORDINATORS.adopt_task(shard.env());
    }
    for marker in request.markers.iter() {
        let written = match is_of_peers {
            true => markers::of_request(&marker),
            false => markers::of_operator(&marker),
        };
        for topic in marker.topics.iter() {
            let found =
                topic.partition_indexes.iter().filter_map(|index| find(topic.name, index).ok());
            wanted.extend(found.map(|id| (id, written)));
        }
    }
    let mut written = markers::write(shard, wanted).await.into_iter();
    let markers = request.markers.iter().map(|marker| {
        let topics = marker.topics.iter().map(|topic| {
            let partitions = topic.partition_indexes.iter().map(|partition_index| {
                let error_code = match find(topic.name, partition_index) {
                    Ok(_) => written.next().expect("one for each"),
                    Err(code) => code,
                };
                WritableTxnMarkerPartitionResult { partition_index, error_code }
            });
            WritableTxnMarkerTopicResult {
                name: Cow::Borrowed(topic.name),
                partitions: partitions.collect(),
            }
        });
        WritableTxnMarkerResult { producer_id: marker.producer_id, topics: topics.collect() }
    });
    Ok(context.encode(&WriteTxnMarkersResponse { markers: markers.collect() }))
}

/// Answers DescribeTransactions.
pub(crate) async fn describe<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = DescribeTransactionsRequest::decode(&mut body, context.version)?;
    if request.transactional_ids.len() > ENTRIES_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let (mut states, mut left) = (Vec::new(), ANSWER_BYTES_MAX);
    // Describe each id once. Kafka's clients send no duplicates.
    let ids: BTreeSet<&str> = request.transactional_ids.iter().collect();
    for id in ids {
        if let Err(code) = context.authorize(Operation::Describe, Resource::TransactionalId(id)) {
            states.push(state(id, Err(code)));
            continue;
        }
        if left == 0 {
            states.push(state(id, Err(ErrorCode::CoordinatorLoadInProgress)));
            continue;
        }
        let asked = Request::Describe(vec![id.to_owned()]);
        let mut described = match ask::<E, Transactions>(shard, context.tenant(), id, asked).await {
            Ok(Reply::Described(all)) => {
                let (_, described) = all.into_iter().next().expect("one was asked");
                described.map_err(errors::of_transaction)
            }
            Ok(_) => unreachable!("a reply is of its request's kind"),
            Err(code) => Err(code),
        };
        left = left.saturating_sub(described.as_ref().map_or(0, Described::size));
        if let Ok(Described { partitions, .. }) = &mut described {
            partitions.retain(|(name, _)| context.may(Operation::Describe, Resource::Topic(name)));
        }
        states.push(state(id, described));
    }
    let transaction_states = states.into();
    Ok(context.encode(&DescribeTransactionsResponse { transaction_states, ..Default::default() }))
}

fn state<'a>(id: &'a str, described: Result<Described, ErrorCode>) -> TransactionState<'a> {
    let transactional_id = Cow::Borrowed(id);
    match described {
        Err(error_code) => TransactionState { error_code, transactional_id, ..Default::default() },
        Ok(found) => {
            let topics = found.partitions.into_iter();
            TransactionState {
                transactional_id,
                transaction_state: Cow::Borrowed(found.state.name()),
                transaction_timeout_ms: found.timeout_ms,
                transaction_start_time_ms: found.started.map_or(-1, |started| started.0),
                producer_id: found.producer.id.0,
                producer_epoch: found.producer.epoch.0,
                topics: topics
                    .map(|(topic, all)| TransactionTopic {
                        topic: topic.into(),
                        partitions: all.into(),
                    })
                    .collect(),
                ..Default::default()
            }
        }
    }
}

/// Answers ListTransactions: those of all partitions of `__transaction_state` that this broker
/// leads.
pub(crate) async fn list<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = ListTransactionsRequest::decode(&mut body, context.version)?;
    if request.state_filters.len().max(request.producer_id_filters.len()) > FILTERS_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let failed = |error_code| ListTransactionsResponse { error_code, ..Default::default() };
    let wanted = List {
        producers: request.producer_id_filters.iter().map(ProducerId).collect(),
        states: request.state_filters.iter().map(str::to_owned).collect(),
        longer_than_ms: request.duration_filter,
    };
    let unknown = request.state_filters.iter().filter(|state| !State::is_known(state));
    let unknown = unknown.map(Cow::Borrowed).collect();
    let pattern = request.transactional_id_pattern.filter(|text| !text.is_empty());
    let (_place, turn) = match pattern {
        Some(_) => {
            let place = shard.queues.enter(context.tenant(), Work::Search).await;
            (Some(place), Some(shard.searches().lists.take().await))
        }
        None => (None, None),
    };
    let mut listed = match list_all(shard, &wanted).await {
        Ok(listed) => listed,
        Err(code) => return Ok(context.encode(&failed(code))),
    };
    listed.retain(|one| {
        context.may(Operation::Describe, Resource::TransactionalId(&one.transactional_id))
    });
    if let Some(pattern) = pattern {
        let all = Arc::new(listed);
        let found =
            patterns::among(shard, &shard.searches().long_steps, pattern, all.clone(), |all| {
                Box::new(all.iter().map(|one| one.transactional_id.as_str()))
            });
        let (found, _) = found.await;
        listed = Arc::unwrap_or_clone(all);
        listed.retain(|one| found.as_ref().is_ok_and(|all| all.contains(&one.transactional_id)));
        drop(turn);
        if found.is_err() {
            return Ok(context.encode(&failed(ErrorCode::InvalidRegularExpression)));
        }
    }
    let listed = listed.into_iter().map(|one| ListedTransaction {
        transactional_id: one.transactional_id.into(),
        producer_id: one.producer.0,
        transaction_state: Cow::Borrowed(one.state.name()),
    });
    Ok(context.encode(&ListTransactionsResponse {
        unknown_state_filters: unknown,
        transaction_states: listed.collect(),
        ..Default::default()
    }))
}

async fn list_all<E: NetEnv>(shard: &Shard<E>, wanted: &List) -> Result<Vec<Listed>, ErrorCode> {
    let image = shard.image();
    let Some(topic) = image.topic(TRANSACTIONS_TOPIC) else { return Ok(Vec::new()) };
    let (mut all, mut left) = (Vec::new(), LIST_BYTES_MAX);
    for partition in (0..topic.partitions.len() as i32).map(PartitionIndex) {
        let leader = topic.partition(partition).and_then(|known| known.leader);
        if leader != Some(shard.options().me) {
            continue;
        }
        let id = TopicPartition { topic: topic.id, partition };
        if left == 0 {
            return Err(ErrorCode::MessageTooLarge);
        }
        match ask_partition::<E, Transactions>(
            shard,
            Tenant::BROKER,
            id,
            Request::List(wanted.clone()),
        )
        .await
        {
            Ok(Reply::Listed(some)) => {
                left = left.saturating_sub(some.iter().map(Listed::size).sum());
                all.extend(some);
            }
            Ok(_) => unreachable!("a reply is of its request's kind"),
            // Another broker lists this partition's transactions by now.
            Err(ErrorCode::NotCoordinator) => {}
            Err(code) => return Err(code),
        }
    }
    Ok(all)
}
