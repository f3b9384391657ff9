//! The requests of the transaction machine and its replies, without Kafka's wire. `net` translates,
//! and gives each [`Fault`] its number. Nothing here is tied to a shard.

use engine::ids::{ProducerEpoch, ProducerId};
use engine::time::Timestamp;

use super::state::State;

/// A request about transactional ids of one partition of `__transaction_state`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// InitProducerId with a transactional id.
    InitProducerId(InitProducerId),
    /// AddPartitionsToTxn, for one or several transactions. AddOffsetsToTxn is the same with the
    /// group's partition of `__consumer_offsets`.
    AddPartitions(Vec<AddPartitions>),
    /// EndTxn.
    EndTxn(EndTxn),
    /// All partitions have the markers of this decision, or are deleted. From the marker sender.
    MarkersWritten(Decision),
    /// DescribeTransactions, by transactional id.
    Describe(Vec<String>),
    /// ListTransactions.
    List(List),
}

/// The reply to a request of the same kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// To [`Request::InitProducerId`]: the producer from now on.
    InitProducerId(Result<Producer, Fault>),
    /// To [`Request::AddPartitions`], transaction by transaction as asked.
    PartitionsAdded(Vec<(String, Result<Missing, Fault>)>),
    /// To [`Request::EndTxn`]: the producer of the next transaction.
    Ended(Result<Producer, Fault>),
    /// To [`Request::MarkersWritten`].
    Completed,
    /// To [`Request::Describe`], id by id as asked.
    Described(Vec<(String, Result<Described, Fault>)>),
    /// To [`Request::List`], by transactional id.
    Listed(Vec<Listed>),
}

const _: () = {
    const fn crosses_lanes<T: Send>() {}
    crosses_lanes::<Request>();
    crosses_lanes::<Reply>();
    crosses_lanes::<WriteMarkers>();
};

/// Topics and their partitions.
pub type Partitions = Vec<(String, Vec<i32>)>;

/// Partitions that are not in the transaction (TRANSACTION_ABORTABLE). Only a request that verifies
/// gets any.
pub type Missing = Vec<(String, i32)>;

/// A producer id and its epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Producer {
    /// The id.
    pub id: ProducerId,
    /// The epoch.
    pub epoch: ProducerEpoch,
}

/// A producer begins its work, or goes on after an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitProducerId {
    /// The transactional id.
    pub transactional_id: String,
    /// How long a transaction may last, in milliseconds.
    pub timeout_ms: i32,
    /// The producer that the client has been so far (KIP-360).
    pub expected: Option<Producer>,
    /// An unused producer id, if the first try returned [`Fault::NeedsProducerId`].
    pub new_id: Option<ProducerId>,
}

/// Adds partitions to a transaction, or asks whether they are in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddPartitions {
    /// The transactional id.
    pub transactional_id: String,
    /// The producer.
    pub producer: Producer,
    /// The partitions.
    pub partitions: Partitions,
    /// Nothing is added: the leader of a partition verifies a batch (KIP-890).
    pub verify_only: bool,
    /// A coordinator of an earlier epoch has been replaced, and must not answer. The machine's host checks that.
    pub coordinator_epoch_min: i32,
}

/// Ends a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndTxn {
    /// The transactional id.
    pub transactional_id: String,
    /// The producer.
    pub producer: Producer,
    /// Commits; otherwise aborts.
    pub commit: bool,
    /// The client speaks `transaction.version` 2: each transaction has its own epoch, and the
    /// response carries the next one. EndTxn from version 5 on.
    pub bumps: bool,
    /// An unused producer id, if the first try returned [`Fault::NeedsProducerId`].
    pub new_id: Option<ProducerId>,
}

/// Which transactions to list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct List {
    /// Only of these producers; empty: all.
    pub producers: Vec<ProducerId>,
    /// Only in these states, by Kafka's names; empty: all. Names that Kafka does not know match
    /// nothing.
    pub states: Vec<String>,
    /// Only those that began longer ago, in milliseconds; negative: all.
    pub longer_than_ms: i64,
}

/// A transaction in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The transactional id.
    pub transactional_id: String,
    /// Its producer.
    pub producer: ProducerId,
    /// Its state.
    pub state: State,
}

impl Listed {
    /// Its approximate size in a response, in bytes.
    pub fn size(&self) -> usize {
        self.transactional_id.len() + 32
    }
}

/// A transaction in full.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Described {
    /// Its state.
    pub state: State,
    /// How long it may last, in milliseconds.
    pub timeout_ms: i32,
    /// When it began; `None` before the first one.
    pub started: Option<Timestamp>,
    /// Its producer.
    pub producer: Producer,
    /// Its partitions.
    pub partitions: Partitions,
}

impl Described {
    /// Its approximate size in a response, in bytes.
    pub fn size(&self) -> usize {
        let topics = self.partitions.iter();
        100 + topics.map(|(topic, all)| 8 + topic.len() + 4 * all.len()).sum::<usize>()
    }
}

/// Identifies one decision, uniquely across all transactions.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Decision {
    /// The transactional id.
    pub transactional_id: String,
    /// The producer, with the epoch that the markers carry.
    pub producer: Producer,
    /// When it was decided. Grows with each record of the id, whatever the clock does.
    pub decided: Timestamp,
}

/// The machine's effect: the marker sender writes the markers to all partitions, tries again until
/// each has its marker, and then asks [`Request::MarkersWritten`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteMarkers {
    /// The decision.
    pub decision: Decision,
    /// Commits; otherwise aborts.
    pub commit: bool,
    /// The markers carry a larger epoch than the transaction's batches.
    pub bumped: bool,
    /// The partitions of the transaction.
    pub partitions: Partitions,
}

/// Why the machine refuses a request. The names are Kafka's errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// INVALID_REQUEST: the transactional id is empty or longer than the log can hold.
    #[error("the transactional id is empty or too long")]
    InvalidRequest,
    /// INVALID_TRANSACTION_TIMEOUT: it is not within the broker's bounds.
    #[error("the transaction timeout is out of bounds")]
    InvalidTransactionTimeout,
    /// INVALID_PRODUCER_ID_MAPPING: the transactional id has another producer id, or is not known.
    #[error("the producer id is not that of the transactional id")]
    InvalidProducerIdMapping,
    /// PRODUCER_FENCED: another producer took over the transactional id. Old versions of the
    /// requests call it INVALID_PRODUCER_EPOCH.
    #[error("another producer took over the transactional id")]
    ProducerFenced,
    /// CONCURRENT_TRANSACTIONS: the transaction before is still being completed. The client tries
    /// again.
    #[error("the transaction before is still being completed")]
    ConcurrentTransactions,
    /// INVALID_TXN_STATE: there is no transaction to end, or it was ended the other way.
    #[error("the transaction is not in a state that allows this")]
    InvalidTxnState,
    /// TRANSACTIONAL_ID_NOT_FOUND.
    #[error("the transactional id is not known")]
    TransactionalIdNotFound,
    /// UNKNOWN_SERVER_ERROR, as in Kafka: the transaction has more partitions than one batch of the
    /// log can hold.
    #[error("the transaction has more partitions than one batch holds")]
    TooLarge,
    /// No client sees this: the same request has to be asked again with a new producer id.
    #[error("a new producer id is needed")]
    NeedsProducerId,
}
