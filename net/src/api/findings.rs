//! The parts of DescribeHealth about lost records, unused copies and open transactions, and ClearFindings, which ends
//! the first two.

use std::collections::{BTreeMap, BTreeSet};

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::cluster::names::TRANSACTIONS_TOPIC;
use coordinator::transaction::Transactions;
use coordinator::transaction::request::{List, Reply, Request};
use engine::ids::{Offset, TopicPartition};
use engine::time::Instant;
use futures_lite::future;
use wire::health::{
    ClearFindingsRequest, ClearFindingsResponse, DescribeHealthResponse, FINDINGS_MAX, LostRecords,
    TransactionInPartition, UnusedCopy,
};
use wire::{Array, DecodeError, DecodeErrorKind, Encoded, ErrorCode, Reader};

use super::context::RequestContext;
use crate::broker::concurrency::together;
use crate::broker::deadline::in_time;
use crate::broker::shard::audit::{self, Reason};
use crate::broker::shard::{Shard, survey};
use crate::broker::storage::losses::Loss;
use crate::env::NetEnv;
use crate::hosted::ask_partition;
use crate::limits::Tenant;

/// Most open transactions in a response. Those that have been idle longest come first.
const TRANSACTIONS_MAX: usize = 1_000;
/// The states in which a coordinator will still write a transaction's markers.
const UNFINISHED: [&str; 4] = ["Ongoing", "PrepareCommit", "PrepareAbort", "PrepareEpochFence"];

/// Adds the lost records, the unused copies and the open transactions to a response.
pub(super) async fn examine<E: NetEnv>(
    shard: &Shard<E>,
    deadline: Instant,
    response: &mut DescribeHealthResponse<'_>,
) {
    let of_all_shards = shard.routes.while_still(async || {
        let calls = shard.call_others(survey::open_transactions);
        let mut all = survey::open_transactions(shard);
        for call in calls {
            all.extend(call.answer().await);
        }
        all
    });
    let open = in_time(shard, Some(deadline), of_all_shards);
    let (audit, open) = future::zip(audit::newest(shard, deadline), open).await;
    let silence = open.is_none().then(|| "one of its shards does not answer".to_owned());
    response.is_examined = true;
    response.unchecked = audit.unchecked.clone().or(silence).unwrap_or_default().into();

    let image = shard.image();
    let name = |id: TopicPartition| Some(image.topic_by_id(id.topic)?.name.to_string().into());
    let losses = audit.losses.iter().filter_map(|loss| {
        Some(LostRecords {
            note: loss.name().into(),
            topic: name(loss.id)?,
            partition: loss.id.partition.0,
            first_offset: loss.first.map_or(-1, Offset::to_wire),
            end_offset: loss.end.map_or(-1, Offset::to_wire),
            why: loss.describe().into(),
        })
    });
    response.losses = losses.take(FINDINGS_MAX).collect();
    let copies = audit.copies.iter().map(|copy| {
        let (first_offset, end_offset) = match &copy.reason {
            Reason::Cut(offsets) => (offsets.start.to_wire(), offsets.end.to_wire()),
            _ => (-1, -1),
        };
        UnusedCopy {
            path: copy.shown_path().into(),
            topic_id: copy.id.topic,
            topic: name(copy.id).unwrap_or_default(),
            partition: copy.id.partition.0,
            reason: copy.reason.name().into(),
            first_offset,
            end_offset,
            bytes: copy.bytes.cast_signed(),
        }
    });
    response.copies = copies.take(FINDINGS_MAX).collect();
    let mut open = open.unwrap_or_default();
    open.sort_by_key(|it| it.last_active);
    let open = open.into_iter().filter_map(|it| {
        Some(TransactionInPartition {
            topic: name(it.id)?,
            partition: it.id.partition.0,
            producer_id: it.producer.0,
            first_offset: it.first.to_wire(),
            is_late: survey::is_late(shard, &it),
        })
    });
    response.open_transactions = open.take(TRANSACTIONS_MAX).collect();
}

/// Adds to a response which of the `asked` transactions this broker's coordinators will end. It names no transactional id,
/// so the caller needs no right to those.
pub(super) async fn look_up<E: NetEnv>(
    shard: &Shard<E>,
    deadline: Instant,
    asked: &Array<'_, TransactionInPartition<'_>>,
    response: &mut DescribeHealthResponse<'_>,
) {
    let (image, me) = (shard.image(), shard.options().me);
    let Some(topic) = image.topic(TRANSACTIONS_TOPIC) else {
        response.coordinator_count = 0;
        return;
    };
    let mut indexes = BTreeMap::<_, Vec<i32>>::new();
    for (index, it) in (0..).zip(asked.iter()) {
        let key = (it.producer_id, it.topic.into_owned(), it.partition);
        indexes.entry(key).or_default().push(index);
    }
    let producers = &BTreeSet::from_iter(indexes.keys().map(|key| key.0));
    let led = topic.partitions().filter(|(_, it)| it.leader == Some(me));
    let each = led.map(|(partition, _)| async move {
        let id = TopicPartition { topic: topic.id, partition };
        let found = in_time(shard, Some(deadline), unfinished(shard, id, producers)).await;
        Some((partition.0, found??))
    });
    let answers = Vec::from_iter(together(each.collect()).await.into_iter().flatten());
    let known = answers.iter().flat_map(|(_, all)| all).filter_map(|key| indexes.get(key));
    response.known_transactions = known.flatten().copied().collect();
    response.coordinators = answers.iter().map(|(partition, _)| *partition).collect();
    response.coordinator_count = topic.partitions.len() as i32;
}

/// The producer, the topic and the partition of each marker that one coordinator still owes these producers.
async fn unfinished<E: NetEnv>(
    shard: &Shard<E>,
    coordinator: TopicPartition,
    producers: &BTreeSet<i64>,
) -> Option<Vec<(i64, String, i32)>> {
    let ask =
        |request| ask_partition::<E, Transactions>(shard, Tenant::BROKER, coordinator, request);
    let states = UNFINISHED.map(String::from).into();
    let list = List { producers: Vec::new(), states, longer_than_ms: -1 };
    let Ok(Reply::Listed(listed)) = ask(Request::List(list)).await else { return None };
    let wanted = listed.into_iter().filter(|it| producers.contains(&it.producer.0));
    let ids = wanted.map(|it| it.transactional_id).collect();
    let Ok(Reply::Described(described)) = ask(Request::Describe(ids)).await else { return None };
    let mut owed = Vec::new();
    for transaction in described.into_iter().filter_map(|(_, it)| it.ok()) {
        for (topic, partitions) in transaction.partitions {
            let producer = transaction.producer.id.0;
            owed.extend(partitions.into_iter().map(|index| (producer, topic.clone(), index)));
        }
    }
    Some(owed)
}

/// Answers ClearFindings.
pub(super) async fn clear<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = ClearFindingsRequest::decode(&mut body, context.version)?;
    if request.losses.len().max(request.copies.len()) > FINDINGS_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    if let Err(error_code) = context.authorize(Operation::Alter, Resource::Cluster) {
        return Ok(context.encode(&ClearFindingsResponse { error_code, ..Default::default() }));
    }
    let losses = Vec::from_iter(request.losses.iter().filter_map(Loss::parse));
    let paths = BTreeSet::from_iter(request.copies.iter().map(String::from));
    let cleared = async {
        if !losses.is_empty() {
            let names = Vec::from_iter(losses.iter().map(Loss::name));
            context.audit(format_args!("accepts the losses {names:?}"));
            let stores = &shard.stores;
            stores.dirs.losses.remove(shard.env(), &stores.paths(), &losses).await?;
        }
        if paths.is_empty() {
            return Ok(Vec::new());
        }
        context.audit(format_args!("discards the copies {paths:?}"));
        audit::discard(shard, paths).await
    };
    Ok(context.encode(&match cleared.await {
        Ok(paths) => ClearFindingsResponse {
            discarded: paths.into_iter().map(Into::into).collect(),
            ..Default::default()
        },
        Err(error) => ClearFindingsResponse {
            error_code: ErrorCode::KafkaStorageError,
            error_message: Some(error.to_string().into()),
            ..Default::default()
        },
    }))
}
