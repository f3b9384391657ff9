//! AddPartitionsToTxn (key 24): a transaction is about to write to partitions.
//!
//! Versions 0–5. 2: `PRODUCER_FENCED` is known. 3: flexible. 4: several transactions at once, and
//! the question whether partitions are in one already; brokers use it, clients stay below. 5:
//! `TRANSACTION_ABORTABLE` is known (KIP-890).

use std::borrow::Cow;

use engine::ids::TopicId;

use super::message::message;
use super::{Array, ErrorCode};

message! {
    /// Which partitions to add to which transactions.
    pub struct AddPartitionsToTxnRequest<'a>:
        request 24 -> AddPartitionsToTxnResponse<'r>, versions 0..=5, flexible 3;
    {
        /// By transaction.
        transactions: Array<'a, AddPartitionsToTxnTransaction<'a>> [4..],
        /// The transaction's id.
        v3_and_below_transactional_id: &'a str [..=3],
        /// Its producer.
        v3_and_below_producer_id: i64 [..=3],
        /// The producer's epoch.
        v3_and_below_producer_epoch: i16 [..=3],
        /// The partitions, by topic.
        v3_and_below_topics: Array<'a, AddPartitionsToTxnTopic<'a>> [..=3],
    }

    /// Which partitions to add to one transaction.
    pub struct AddPartitionsToTxnTransaction<'a> {
        /// Its id.
        transactional_id: &'a str,
        /// Its producer.
        producer_id: i64,
        /// The producer's epoch.
        producer_epoch: i16,
        /// Whether to only verify that the partitions are already in the transaction.
        verify_only: bool,
        /// The partitions, by topic.
        topics: Array<'a, AddPartitionsToTxnTopic<'a>>,
        /// Ringbolt's own: the newest coordinator epoch in the producer's markers there.
        coordinator_epoch_min: i32 [4.., tag 10_000] = -1,
    }

    /// Partitions of one topic.
    pub struct AddPartitionsToTxnTopic<'a> {
        /// Its name.
        name: &'a str,
        /// Their numbers.
        partitions: Array<'a, i32>,
        /// Ringbolt's own: the topic that the partitions' leader knows by that name.
        topic_id: TopicId [4.., tag 10_000],
    }

    /// Whether they were added.
    pub struct AddPartitionsToTxnResponse<'a>: response 24, versions 0..=5, flexible 3;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// Why the request as a whole failed, if so.
        error_code: ErrorCode [4..],
        /// By transaction.
        results_by_transaction: Array<'a, AddPartitionsToTxnResult<'a>> [4..],
        /// By topic.
        results_by_topic_v3_and_below: Array<'a, AddPartitionsToTxnTopicResult<'a>> [..=3],
    }

    /// Whether partitions were added to one transaction.
    pub struct AddPartitionsToTxnResult<'a> {
        /// Its id.
        transactional_id: Cow<'a, str>,
        /// By topic.
        topic_results: Array<'a, AddPartitionsToTxnTopicResult<'a>>,
    }

    /// Whether partitions of one topic were added.
    pub struct AddPartitionsToTxnTopicResult<'a> {
        /// Its name.
        name: Cow<'a, str>,
        /// By partition.
        results_by_partition: Array<'a, AddPartitionsToTxnPartitionResult>,
    }

    /// Whether one partition was added.
    pub struct AddPartitionsToTxnPartitionResult {
        /// Its number.
        partition_index: i32,
        /// The error, if any.
        partition_error_code: ErrorCode,
    }
}
