//! Settings of the internal topics and of their state machines.

use std::time::Duration;

use coordinator::transaction::TransactionConfig;

/// Settings of an internal topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InternalTopic {
    /// How many partitions it gets.
    pub partitions: i32,
    /// How many replicas each of them gets; 1 where the broker is the whole cluster.
    pub replicas: i16,
    /// How many of them must be in sync for a write; the broker's own setting where `None`.
    pub min_in_sync: Option<i16>,
    /// Bytes of a segment.
    pub segment_bytes: i64,
    /// How long a request that writes may wait for its records to be committed.
    pub commit_max: Duration,
}

impl Default for InternalTopic {
    fn default() -> InternalTopic {
        InternalTopic {
            partitions: 50,
            replicas: 3,
            min_in_sync: None,
            segment_bytes: 100 << 20,
            commit_max: Duration::from_secs(5),
        }
    }
}

/// Settings of transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionOptions {
    /// Settings of `__transaction_state`.
    pub topic: InternalTopic,
    /// Settings of its state machines.
    pub machine: TransactionConfig,
}

impl Default for TransactionOptions {
    fn default() -> TransactionOptions {
        TransactionOptions {
            topic: InternalTopic { min_in_sync: Some(2), ..InternalTopic::default() },
            machine: TransactionConfig::default(),
        }
    }
}
