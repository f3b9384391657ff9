//! DescribeTransactions (key 65): the state of transactions (KIP-664).
//!
//! Version 0, flexible.

use std::borrow::Cow;

use super::message::message;
use super::{Array, ErrorCode};

message! {
    /// Which transactions to describe.
    pub struct DescribeTransactionsRequest<'a>:
        request 65 -> DescribeTransactionsResponse<'r>, versions 0..=0, flexible 0;
    {
        /// Their ids.
        transactional_ids: Array<'a, &'a str>,
    }

    /// The states of the transactions.
    pub struct DescribeTransactionsResponse<'a>: response 65, versions 0..=0, flexible 0;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// By transaction.
        transaction_states: Array<'a, TransactionState<'a>>,
    }

    /// The state of one transaction.
    pub struct TransactionState<'a> {
        /// Why it is not described, if so.
        error_code: ErrorCode,
        /// Its id.
        transactional_id: Cow<'a, str>,
        /// Kafka's name of its state.
        transaction_state: Cow<'a, str>,
        /// Milliseconds after which it is aborted.
        transaction_timeout_ms: i32,
        /// When it began, in milliseconds since 1970; -1 if none is open.
        transaction_start_time_ms: i64,
        /// Its producer.
        producer_id: i64,
        /// The producer's epoch.
        producer_epoch: i16,
        /// The partitions in it that have no marker yet, by topic.
        topics: Array<'a, TransactionTopic<'a>>,
    }

    /// Partitions of one topic.
    pub struct TransactionTopic<'a> {
        /// Its name.
        topic: Cow<'a, str>,
        /// Their numbers.
        partitions: Array<'a, i32>,
    }
}
