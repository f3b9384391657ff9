//! Transactions, as their coordinators and as the partitions' leaders see them (KIP-664).

use serde::Serialize;
use wire::describe_producers;
use wire::describe_producers::DescribeProducersRequest;
use wire::describe_transactions::DescribeTransactionsRequest;
use wire::find_coordinator::{FindCoordinatorRequest, TRANSACTION};
use wire::init_producer_id::InitProducerIdRequest;
use wire::list_transactions::ListTransactionsRequest;
use wire::write_txn_markers::{WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest};

use super::{Admin, Each, Error, Result, To, TopicPartition, check, check_leader, nest, only};

/// The state of a transaction that has begun, and that nobody has ended.
pub const ONGOING: &str = "Ongoing";
/// The states in which partitions may still wait for a transaction's marker.
pub const UNFINISHED: [&str; 4] = [ONGOING, "PrepareCommit", "PrepareAbort", "PrepareEpochFence"];

/// A transactional id, and its last transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Transaction {
    /// The `transactional.id`.
    pub id: String,
    /// Kafka's name of its state.
    pub state: String,
    /// Its coordinator.
    pub coordinator: i32,
    /// Its producer.
    pub producer_id: i64,
    /// That producer's epoch.
    pub producer_epoch: i16,
    /// When it began, in milliseconds since 1970.
    pub began_ms: Option<i64>,
    /// How long it may stay open, in milliseconds.
    pub timeout_ms: i32,
    /// The partitions that wait for its end.
    pub partitions: Vec<TopicPartition>,
}

/// A transaction that is open in one partition. Readers of committed records stop at it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct OpenTransaction {
    /// The partition.
    #[serde(flatten)]
    pub id: TopicPartition,
    /// The offset of its first record.
    pub start: i64,
    /// Its producer.
    pub producer_id: i64,
    /// That producer's epoch.
    pub producer_epoch: i16,
    /// The epoch of the coordinator that has last ended one of its transactions here.
    pub coordinator_epoch: i32,
    /// The time of its newest record, in milliseconds since 1970.
    pub written_ms: i64,
}

impl Admin {
    /// The transactions in these states (none: all) that each broker coordinates.
    pub fn transactions(&mut self, states: &[&str]) -> Result<Each<i32, Vec<Transaction>>> {
        let request =
            ListTransactionsRequest { state_filters: states.into(), ..Default::default() };
        self.each_broker(|admin, broker| {
            let ids = admin.call(To::Broker(broker), &request, |response| {
                check(response.error_code, None)?;
                Ok(Vec::from_iter(
                    response.transaction_states.iter().map(|it| it.transactional_id.to_string()),
                ))
            })?;
            let mut all = Vec::new();
            for ids in super::portions(&ids) {
                // An id may have expired or moved meanwhile.
                all.extend(admin.describe_transactions(broker, ids)?.into_values().flatten());
            }
            Ok(all)
        })
    }

    /// One transactional id, or TRANSACTIONAL_ID_NOT_FOUND.
    pub fn transaction(&mut self, id: &str) -> Result<Transaction> {
        let request = FindCoordinatorRequest {
            key: id,
            key_type: TRANSACTION,
            coordinator_keys: vec![id].into(),
        };
        let described = self.retry(|admin| {
            let coordinator = admin.call_once(To::Any, &request, |response| {
                let found = response.coordinators.first().map(|it| (it.error_code, it.node_id));
                let (code, node) = found.unwrap_or((response.error_code, response.node_id));
                check(code, None).map(|()| node)
            })?;
            only(admin.describe_transactions(coordinator, &[id.into()])?)
        });
        described.map_err(|error| error.of(id))
    }

    fn describe_transactions(
        &mut self,
        coordinator: i32,
        ids: &[String],
    ) -> Result<Each<String, Transaction>> {
        let request = DescribeTransactionsRequest {
            transactional_ids: ids.iter().map(String::as_str).collect(),
        };
        self.call_once(To::Broker(coordinator), &request, |response| {
            let each = response.transaction_states.iter().map(|it| {
                let mut partitions = Vec::new();
                for of in &it.topics {
                    partitions
                        .extend(of.partitions.iter().map(|at| TopicPartition::new(&of.topic, at)));
                }
                let transaction = Transaction {
                    id: it.transactional_id.into(),
                    state: it.transaction_state.into(),
                    coordinator,
                    producer_id: it.producer_id,
                    producer_epoch: it.producer_epoch,
                    began_ms: Some(it.transaction_start_time_ms).filter(|at| *at >= 0),
                    timeout_ms: it.transaction_timeout_ms,
                    partitions,
                };
                (transaction.id.clone(), check(it.error_code, None).map(|()| transaction))
            });
            Ok(each.collect())
        })
    }

    /// Fences the producer of a transactional id. Its coordinator aborts what is open, unless a commit came first.
    pub fn fence_producer(&mut self, transaction: &Transaction) -> Result<()> {
        let (transactional_id, transaction_timeout_ms) =
            (Some(&*transaction.id), transaction.timeout_ms);
        let request = InitProducerIdRequest {
            transactional_id,
            transaction_timeout_ms,
            ..Default::default()
        };
        self.retry(|admin| {
            let to = To::Broker(admin.transaction(&transaction.id)?.coordinator);
            admin.call_once(to, &request, |response| check(response.error_code, None))
        })
    }

    /// The open transactions of these partitions.
    pub fn open_transactions(
        &mut self,
        ids: &[TopicPartition],
    ) -> Result<Each<TopicPartition, Vec<OpenTransaction>>> {
        self.scatter(ids.to_vec(), Admin::leaders_of, |admin, to, share| {
            let topics =
                nest(share.iter().map(|id| (id, id.partition)), |name, partition_indexes| {
                    describe_producers::RequestTopic { name, partition_indexes }
                });
            admin.call_once(to, &DescribeProducersRequest { topics }, |response| {
                let mut each = Each::new();
                for topic in &response.topics {
                    for partition in &topic.partitions {
                        let id = TopicPartition::new(&topic.name, partition.partition_index);
                        let open = partition
                            .active_producers
                            .iter()
                            .filter(|it| it.current_txn_start_offset >= 0);
                        let open = Vec::from_iter(open.map(|it| OpenTransaction {
                            id: id.clone(),
                            start: it.current_txn_start_offset,
                            producer_id: it.producer_id,
                            producer_epoch: it.producer_epoch as i16,
                            coordinator_epoch: it.coordinator_epoch,
                            written_ms: it.last_timestamp,
                        }));
                        each.insert(id, check_leader(partition.error_code, None).map(|()| open));
                    }
                }
                Ok(each)
            })
        })
    }

    /// Writes an abort marker behind its coordinator's back. That is right only if no coordinator knows the transaction.
    pub fn abort_hanging(&mut self, open: &OpenTransaction) -> Result<()> {
        let topic = WritableTxnMarkerTopic {
            name: &open.id.topic,
            partition_indexes: vec![open.id.partition].into(),
        };
        let marker = WritableTxnMarker {
            producer_id: open.producer_id,
            producer_epoch: open.producer_epoch,
            topics: vec![topic].into(),
            coordinator_epoch: open.coordinator_epoch.max(0),
            ..Default::default()
        };
        let request = WriteTxnMarkersRequest { markers: vec![marker].into() };
        self.retry(|admin| {
            let to = only(admin.leaders_of(std::slice::from_ref(&open.id))?)?;
            admin.call_once(to, &request, |response| {
                let code = response
                    .markers
                    .first()
                    .and_then(|it| Some(it.topics.first()?.partitions.first()?.error_code));
                check_leader(code.ok_or_else(Error::left_out)?, None)
            })
        })
    }
}
