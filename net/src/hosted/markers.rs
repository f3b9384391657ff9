//! Writes the end of a transaction to its partitions. This is both the coordinator's side, which
//! retries until every partition has its marker, and the partition leaders' side.
//!
//! Kafka has a queue for each broker and one sender for all (`TransactionMarkerChannelManager`).
//! Here each decision has its own task, which lives as long as the coordinator's leader epoch.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::names::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use coordinator::group::Groups;
use coordinator::transaction::Transactions;
use coordinator::transaction::request::{Decision, Request, WriteMarkers};
use engine::ids::{
    BrokerId, LeaderEpoch, PartitionIndex, ProducerEpoch, ProducerId, TopicId, TopicPartition,
};
use futures_lite::future;
use replication::Marker;
use wire::ErrorCode;
use wire::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};

use super::{Coordinator, machine, serve};
use crate::broker::admission::queues::Work;
use crate::broker::concurrency::together;
use crate::broker::partitions::append;
use crate::broker::shard::Shard;
use crate::broker::{deadline, errors};
use crate::env::NetEnv;
use crate::limits::Tenant;

/// How long a broker may take to write markers, and to have them committed.
const WRITE_MAX: Duration = Duration::from_secs(5);
/// The response timeout. It is longer, so that no marker is retried while it may still be written.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// Markers that a shard writes at once.
const AT_ONCE_MAX: usize = 128;
/// Most partitions of one request. A leader refuses too many entries or bytes, however often it is asked.
const REQUEST_PARTITIONS_MAX: usize = 4_096;
/// Most partitions of one leader that count as a few: see [`Work::Mark`].
const FEW_MAX: usize = 16;
/// Pause before partitions are tried again that did not take their marker; less where the cluster
/// changes meanwhile. Twice as long after each try …
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// … up to this.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The version used between brokers: the first that carries the transaction version.
const VERSION: i16 = 2;
/// Transaction version from which each transaction has an epoch of its own (KIP-890).
pub(crate) const BUMPS_VERSION: i8 = 2;

/// Partitions that have no marker yet, by topic and index.
type Left = Vec<(Arc<str>, i32)>;

/// The decisions of this shard's machines that are on their way.
///
/// A machine may repeat a decision in the same leader epoch. Two senders of one decision would do
/// harm: if the client keeps its epoch, the slower sender's marker could end the client's next
/// transaction.
#[derive(Default)]
pub(crate) struct Sending(RefCell<BTreeSet<(LeaderEpoch, Decision)>>);

/// Sends a decision to all partitions of its transaction, then notifies the machine of `location`,
/// which runs in leader epoch `epoch`. Ends with that epoch.
pub(super) async fn send<E: NetEnv>(
    shard: Shard<E>,
    location: TopicPartition,
    epoch: LeaderEpoch,
    effect: WriteMarkers,
) {
    let key = (epoch, effect.decision.clone());
    if shard.state::<Sending>().0.borrow_mut().insert(key.clone()) {
        send_once(&shard, location, epoch, effect).await;
        shard.state::<Sending>().0.borrow_mut().remove(&key);
    }
}

async fn send_once<E: NetEnv>(
    shard: &Shard<E>,
    location: TopicPartition,
    epoch: LeaderEpoch,
    effect: WriteMarkers,
) {
    let marker = Marker {
        producer: effect.decision.producer.id,
        epoch: effect.decision.producer.epoch,
        coordinator_epoch: epoch.0,
        commit: effect.commit,
        bumped: effect.bumped,
    };
    Tenant::COORDINATORS.adopt_task(shard.env());
    let partitions = effect.partitions.into_iter();
    let mut left: Left = partitions
        .map(|(topic, all)| (Arc::<str>::from(topic), all))
        .flat_map(|(topic, all)| all.into_iter().map(move |index| (topic.clone(), index)))
        .collect();
    let mut pause = PAUSE_MIN;
    loop {
        let seen = shard.metadata.image_offset.value();
        left = write_all(shard, &marker, left).await;
        if left.is_empty() {
            let done = Request::MarkersWritten(effect.decision.clone());
            // Not by a new lease: a move of the machine waits for this one.
            let told = serve::<E, Transactions>(shard, Tenant::BROKER, location, done).await;
            shard.env().maybe_yield().await;
            match told {
                Ok(_) | Err(ErrorCode::NotCoordinator) => return,
                Err(_) => {}
            }
        }
        let host = Transactions::host(shard);
        let leads =
            host.all().iter().any(|(id, running)| *id == location && running.epoch() == epoch);
        if !leads || shard.phase.stopping.value() > 0 {
            return;
        }
        let slept = shard.env().sleep_until(shard.env().now().after(pause));
        let changed = async {
            let _ = shard.metadata.image_offset.reach(seen + 1).await;
        };
        future::or(slept, changed).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// Tries every partition once, all brokers at the same time; returns those to be tried again.
async fn write_all<E: NetEnv>(shard: &Shard<E>, marker: &Marker, left: Left) -> Left {
    let image = shard.image();
    let mut by_leader: BTreeMap<Option<BrokerId>, Left> = BTreeMap::new();
    for (topic, index) in left {
        // A topic that is gone needs no marker.
        let Some(known) = image.topic(&topic) else { continue };
        let Some(partition) = known.partition(PartitionIndex(index)) else { continue };
        by_leader.entry(partition.leader).or_default().push((topic, index));
    }
    // Thousands may wait below, and each would keep another version.
    drop(image);
    let mut again = by_leader.remove(&None).unwrap_or_default();
    let tries = by_leader.into_iter().map(|(leader, mut partitions)| {
        partitions.shrink_to_fit();
        let leader = leader.expect("taken out above");
        async move {
            let work = if partitions.len() > FEW_MAX { Work::MarkMany } else { Work::Mark };
            let _place = shard.queues.enter(Tenant::COORDINATORS, work(leader)).await;
            let mut codes = Vec::with_capacity(partitions.len());
            for some in partitions.chunks(REQUEST_PARTITIONS_MAX) {
                codes.extend(match leader == shard.options().me {
                    true => write_here(shard, marker, some).await,
                    false => write_there(shard, leader, marker, some).await,
                });
            }
            let tried = partitions.into_iter().zip(codes);
            tried
                .filter(|((topic, index), code)| !is_done(topic, *index, marker, *code))
                .map(|(one, _)| one)
                .collect::<Left>()
        }
    });
    again.extend(together(tries.collect()).await.into_iter().flatten());
    again
}

/// Whether a partition needs this marker no more.
fn is_done(topic: &str, index: i32, marker: &Marker, code: ErrorCode) -> bool {
    match code {
        ErrorCode::None => true,
        // The producer has begun another transaction there since, or another coordinator has ended
        // this one. Either way the partition has its marker.
        ErrorCode::InvalidProducerEpoch | ErrorCode::TransactionCoordinatorFenced => {
            let producer = marker.producer;
            tracing::info!(topic, index, %producer, ?code, "a partition needs no marker any more");
            true
        }
        _ => false,
    }
}

async fn write_here<E: NetEnv>(
    shard: &Shard<E>,
    marker: &Marker,
    partitions: &[(Arc<str>, i32)],
) -> Vec<ErrorCode> {
    let each = partitions.iter().map(|(topic, index)| {
        // A topic that is gone by now fails, and the next try leaves it out.
        let topic = shard.image().topic(topic).map_or(TopicId::ZERO, |topic| topic.id);
        (TopicPartition { topic, partition: PartitionIndex(*index) }, *marker)
    });
    write(shard, each.collect()).await
}

async fn write_there<E: NetEnv>(
    shard: &Shard<E>,
    leader: BrokerId,
    marker: &Marker,
    partitions: &[(Arc<str>, i32)],
) -> Vec<ErrorCode> {
    let topics = partitions.iter().map(|(name, index)| WritableTxnMarkerTopic {
        name,
        partition_indexes: vec![*index].into(),
    });
    let written = WritableTxnMarker {
        producer_id: marker.producer.0,
        producer_epoch: marker.epoch.0,
        transaction_result: marker.commit,
        topics: topics.collect(),
        coordinator_epoch: marker.coordinator_epoch,
        transaction_version: if marker.bumped { BUMPS_VERSION } else { 0 },
    };
    let request = WriteTxnMarkersRequest { markers: vec![written].into() };
    let failed = || partitions.iter().map(|_| ErrorCode::RequestTimedOut).collect();
    let answer =
        match shard.partitions().peers.call(shard, leader, &request, VERSION, ANSWER_MAX).await {
            Ok(answer) => answer,
            Err(error) => {
                tracing::debug!(%leader, %error, "markers were not written");
                return failed();
            }
        };
    let Ok(response) = answer.decode::<WriteTxnMarkersResponse<'_>>(VERSION) else {
        return failed();
    };
    let Some(result) = response.markers.first() else { return failed() };
    let codes = result.topics.iter().map(|topic| {
        topic.partitions.first().map_or(ErrorCode::UnknownServerError, |one| one.error_code)
    });
    let codes: Vec<_> = codes.collect();
    if codes.len() == partitions.len() { codes } else { failed() }
}

/// Writes markers to partitions that this broker leads, and waits until they are committed; in the
/// order asked.
pub(crate) async fn write<E: NetEnv>(
    shard: &Shard<E>,
    markers: Vec<(TopicPartition, Marker)>,
) -> Vec<ErrorCode> {
    shard.scatter(markers, |(id, _)| *id, write_own).await
}

/// Writes markers to partitions of this shard.
pub(crate) async fn write_own<E: NetEnv>(
    shard: &Shard<E>,
    markers: Vec<(TopicPartition, Marker)>,
) -> Vec<ErrorCode> {
    let deadline = shard.env().now().after(WRITE_MAX);
    let mut codes = Vec::with_capacity(markers.len());
    for some in markers.chunks(AT_ONCE_MAX) {
        let each = some.iter().map(|(id, marker)| async move {
            let written =
                async { confirmed(shard, *id, write_one(shard, *id, marker).await).await };
            let written = deadline::in_time(shard, Some(deadline), written).await;
            written.unwrap_or(ErrorCode::RequestTimedOut)
        });
        codes.extend(together(each.collect()).await);
        if codes.len() < markers.len() {
            shard.env().maybe_yield().await;
        }
    }
    codes
}

/// Holds back a refusal that [ends the retries](is_done) until the records that cause it are committed. The
/// next leader may lack them otherwise, and its transaction would stay open for good.
async fn confirmed<E: NetEnv>(shard: &Shard<E>, id: TopicPartition, code: ErrorCode) -> ErrorCode {
    if !matches!(code, ErrorCode::InvalidProducerEpoch | ErrorCode::TransactionCoordinatorFenced) {
        return code;
    }
    let Some(partition) = shard.partitions().opened(id) else {
        return ErrorCode::NotLeaderOrFollower;
    };
    partition.log().hurry();
    let committed = partition.commit().reach(partition.log().end()).await;
    // A lone leader may commit records that no other replica has.
    let has_copies = partition.admits(replication::Acks::All).is_ok();
    if committed.is_ok() && has_copies { code } else { ErrorCode::NotLeaderOrFollower }
}

async fn write_one<E: NetEnv>(shard: &Shard<E>, id: TopicPartition, marker: &Marker) -> ErrorCode {
    let mut marker = *marker;
    if marker.coordinator_epoch == OPERATOR {
        if marker.commit {
            return ErrorCode::ClusterAuthorizationFailed;
        }
        let partition = match shard.partitions().get(id).await {
            Ok(partition) => partition,
            Err(error) => return errors::of_unavailable(&error),
        };
        let ended_by = partition
            .log()
            .with_producers(|all| all.coordinator_of_open(marker.producer, marker.epoch));
        // Anything else would fence producers that are yet to come, or their coordinators.
        let Some(coordinator) = ended_by else { return ErrorCode::InvalidProducerEpoch };
        marker.coordinator_epoch = coordinator;
    }
    let marker = &marker;
    let name = shard.image().topic_by_id(id.topic).map(|topic| topic.name.clone());
    let name = name.as_deref();
    if name == Some(TRANSACTIONS_TOPIC) {
        // An older release let transactions add this topic. They wrote nothing there, and a marker
        // would make its machine reload.
        return ErrorCode::None;
    }
    if name == Some(OFFSETS_TOPIC) {
        // Offsets committed in the transaction take effect when the group machine sees the marker.
        let ended = match machine::<E, Groups>(shard, id).await {
            Ok(groups) => {
                groups.end_transaction(marker).await.map_err(|error| errors::of_hosted(&error))
            }
            Err(code) => Err(code),
        };
        return ended.map_or_else(of_partition, |()| ErrorCode::None);
    }
    let partition = match shard.partitions().get(id).await {
        Ok(partition) => partition,
        Err(error) => return errors::of_unavailable(&error),
    };
    append::claim_file(shard, Tenant::of_task(shard.env()), &partition).await;
    if !partition.log().with_producers(|all| all.knows(marker.producer)) {
        shard.partitions().producers.request();
    }
    match partition.append_marker(marker) {
        Ok(ticket) => ticket
            .done()
            .await
            .map_or_else(|lost| errors::of_produce(&lost.into()), |()| ErrorCode::None),
        Err(refused) => errors::of_refused(&refused),
    }
}

/// A coordinator expects the errors of an ordinary partition, and retries (Kafka's
/// `KafkaApis.handleWriteTxnMarkersRequest`).
fn of_partition(code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::CoordinatorNotAvailable
        | ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::NotCoordinator => ErrorCode::NotLeaderOrFollower,
        code => code,
    }
}

/// The coordinator epoch in an operator's marker. It stands for the one that the partition knows.
const OPERATOR: i32 = -1;

/// The marker of a client that is not a broker, to end a hanging transaction (KIP-664). It counts
/// only if it aborts, and only where that transaction is open.
pub(crate) fn of_operator(written: &WritableTxnMarker<'_>) -> Marker {
    Marker { coordinator_epoch: OPERATOR, ..of_request(written) }
}

/// The marker that a request names.
pub(crate) fn of_request(written: &WritableTxnMarker<'_>) -> Marker {
    Marker {
        producer: ProducerId(written.producer_id),
        epoch: ProducerEpoch(written.producer_epoch),
        coordinator_epoch: written.coordinator_epoch,
        commit: written.transaction_result,
        bumped: written.transaction_version >= BUMPS_VERSION,
    }
}
