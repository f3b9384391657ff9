//! Transactions on this broker: machines on the partitions of `__transaction_state`, and the
//! requests of partition leaders to a transaction's coordinator. A leader lets no producer begin a
//! transaction that the coordinator does not know (KIP-890).

use std::rc::Rc;
use std::time::Duration;

use coordinator::cluster::names::TRANSACTIONS_TOPIC;
use coordinator::image::Image;
use coordinator::journal::PartitionWriter;
use coordinator::runtime::Runtime;
use coordinator::transaction::Transactions;
use coordinator::transaction::request::{
    AddPartitions, Missing, Producer, Reply, Request, WriteMarkers,
};
use engine::env::Queue;
use engine::ids::{TopicId, TopicPartition};
use wire::ErrorCode;
use wire::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnTopic,
    AddPartitionsToTxnTransaction,
};

use super::{Coordinator, Host, InternalTopic, ask_partition, locate, markers, records_bytes_max};
use crate::broker::admission::queues::Work;
use crate::broker::deadline::in_time;
use crate::broker::errors;
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::limits::Tenant;

impl<E: NetEnv> Shard<E> {
    pub(crate) fn transactions(&self) -> &Host<E, Transactions> {
        self.state()
    }
}

/// How long the leader of a partition waits for the coordinator of a transaction.
const CONFIRM_MAX: Duration = Duration::from_secs(5);

/// The version in which brokers ask each other.
pub(super) const VERSION: i16 = 5;

impl<E: NetEnv> Coordinator<E> for Transactions {
    const TOPIC: &'static str = TRANSACTIONS_TOPIC;
    // A replica that lacks a decision must not lead, whatever the cluster allows its other topics.
    const OVERRIDES: &'static [(&'static str, &'static str)] =
        &[("unclean.leader.election.enable", "false")];

    fn host(shard: &Shard<E>) -> &Host<E, Transactions> {
        shard.transactions()
    }

    fn is_vital(request: &Request) -> bool {
        matches!(request, Request::AddPartitions(_))
    }

    // A partition that the shard does not know yet would count as deleted, and get no marker.
    fn needs_image(request: &Request) -> bool {
        matches!(request, Request::AddPartitions(_))
    }

    fn epoch_min(request: &Request) -> i32 {
        let Request::AddPartitions(all) = request else { return 0 };
        all.iter().map(|add| add.coordinator_epoch_min).fold(0, i32::max)
    }

    fn topic(shard: &Shard<E>) -> &InternalTopic {
        &shard.options().broker.transactions.topic
    }

    fn begin(
        shard: &Shard<E>,
        id: TopicPartition,
        journal: PartitionWriter<E>,
    ) -> Runtime<E, Self> {
        let (sending, epoch) = (Rc::downgrade(&shard.0), journal.epoch());
        let mut config = shard.options().broker.transactions.machine.clone();
        config.records_bytes_max = records_bytes_max(shard, TRANSACTIONS_TOPIC);
        let sink = move |effect: WriteMarkers| {
            // The shard owns this machine.
            let Some(sending) = sending.upgrade().map(Shard) else { return };
            let (lease, sent) =
                (sending.routes.pin(id), markers::send(sending.clone(), id, epoch, effect));
            sending.env().spawn(Queue::Request, async move {
                sent.await;
                drop(lease);
            });
        };
        Runtime::lead_with(shard.env(), journal, config, sink)
    }
}

impl<E: NetEnv> Host<E, Transactions> {
    /// Gives all machines the present settings of their topic.
    pub(super) fn on_settings(&self, shard: &Shard<E>) {
        let bytes = records_bytes_max(shard, TRANSACTIONS_TOPIC);
        for running in self.machines.borrow().values() {
            running.runtime.configure(|config| config.records_bytes_max = bytes);
        }
    }
}

/// A partition leader's request to the coordinator, before it appends a transaction's first batch.
#[derive(Clone, Debug)]
pub(crate) struct Confirm {
    /// The client. A coordinator on another broker sees only this broker.
    pub tenant: Tenant,
    /// The transactional id.
    pub transactional_id: String,
    /// The producer.
    pub producer: Producer,
    /// The partitions, by topic.
    pub partitions: Vec<(String, TopicId, Vec<i32>)>,
    /// The client speaks `transaction.version` 2, so the coordinator adds the partitions. Otherwise
    /// the client adds them, and the coordinator only verifies that it did.
    pub adds: bool,
    /// A coordinator of an earlier epoch has been replaced, and must not answer.
    pub coordinator_epoch_min: i32,
}

/// Asks a transaction's coordinator, wherever it is. Returns the partitions that are not in the
/// transaction, or an error.
pub(crate) async fn confirm<E: NetEnv>(
    shard: &Shard<E>,
    ask: Confirm,
) -> Result<Missing, ErrorCode> {
    let location = locate::<E, Transactions>(shard, &ask.transactional_id);
    let location = location.ok_or(ErrorCode::CoordinatorNotAvailable)?;
    let leader = location.leader.ok_or(ErrorCode::CoordinatorNotAvailable)?;
    if leader != shard.options().me {
        let entered = shard.queues.enter(ask.tenant, Work::Confirm(leader));
        let place = in_time(shard, Some(shard.env().now().after(CONFIRM_MAX)), entered).await;
        let _place = place.ok_or(ErrorCode::CoordinatorNotAvailable)?;
        return confirm_there(shard, leader, &ask).await;
    }
    if !ask.partitions.iter().all(|(name, id, _)| is_same_topic(&shard.image(), name, *id)) {
        return Err(ErrorCode::CoordinatorNotAvailable);
    }
    let add = AddPartitions {
        transactional_id: ask.transactional_id,
        producer: ask.producer,
        partitions: ask.partitions.into_iter().map(|(name, _, all)| (name, all)).collect(),
        verify_only: !ask.adds,
        coordinator_epoch_min: ask.coordinator_epoch_min,
    };
    let request = Request::AddPartitions(vec![add]);
    match ask_partition::<E, Transactions>(shard, ask.tenant, location.partition, request).await? {
        Reply::PartitionsAdded(all) => {
            let one = all.into_iter().next().expect("one was asked");
            one.1.map_err(errors::of_transaction)
        }
        _ => unreachable!("a reply is of its request's kind"),
    }
}

/// Whether the coordinator's image and a leader mean the same topic by a name.
///
/// Markers go by name. A coordinator that has not seen yet that a topic was created again would write them to the
/// deleted topic, or nowhere. The transaction would stay open in the new one for good.
pub(crate) fn is_same_topic(image: &Image, name: &str, id: TopicId) -> bool {
    image.topic(name).is_some_and(|topic| topic.id == id)
}

async fn confirm_there<E: NetEnv>(
    shard: &Shard<E>,
    leader: engine::ids::BrokerId,
    ask: &Confirm,
) -> Result<Missing, ErrorCode> {
    let topics = ask.partitions.iter().map(|(name, id, partitions)| AddPartitionsToTxnTopic {
        name,
        topic_id: *id,
        partitions: partitions.as_slice().into(),
    });
    let transaction = AddPartitionsToTxnTransaction {
        transactional_id: &ask.transactional_id,
        producer_id: ask.producer.id.0,
        producer_epoch: ask.producer.epoch.0,
        verify_only: !ask.adds,
        coordinator_epoch_min: ask.coordinator_epoch_min,
        topics: topics.collect(),
    };
    let request =
        AddPartitionsToTxnRequest { transactions: vec![transaction].into(), ..Default::default() };
    let answer = shard.partitions().peers.call(shard, leader, &request, VERSION, CONFIRM_MAX).await;
    let answer = answer.map_err(|error| {
        tracing::debug!(%leader, %error, "a transaction's coordinator did not answer");
        ErrorCode::CoordinatorNotAvailable
    })?;
    let response: AddPartitionsToTxnResponse<'_> =
        answer.decode(VERSION).map_err(|_| ErrorCode::CoordinatorNotAvailable)?;
    if response.error_code == ErrorCode::ClusterAuthorizationFailed {
        // This broker lacks the right, not the producer (Kafka's `AddPartitionsToTxnManager`).
        return Err(ErrorCode::InvalidTxnState);
    }
    if response.error_code != ErrorCode::None {
        return Err(response.error_code);
    }
    let mut missing = Vec::new();
    let results = response.results_by_transaction.first();
    let results = results.ok_or(ErrorCode::CoordinatorNotAvailable)?;
    for topic in results.topic_results.iter() {
        for partition in topic.results_by_partition.iter() {
            match partition.partition_error_code {
                ErrorCode::None => {}
                ErrorCode::TransactionAbortable => {
                    missing.push((topic.name.to_string(), partition.partition_index));
                }
                // Its image is older than ours: it does not know all of them yet.
                ErrorCode::UnknownTopicOrPartition | ErrorCode::OperationNotAttempted => {
                    return Err(ErrorCode::CoordinatorNotAvailable);
                }
                error => return Err(error),
            }
        }
    }
    Ok(missing)
}
