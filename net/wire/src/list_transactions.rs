//! ListTransactions (key 66): the transactions that a broker coordinates (KIP-664).
//!
//! Versions 0–2, flexible. 1: by duration (KIP-994). 2: by a pattern of their ids (KIP-1152).

use std::borrow::Cow;

use super::message::message;
use super::{Array, ErrorCode};

message! {
    /// Which transactions to list.
    pub struct ListTransactionsRequest<'a>:
        request 66 -> ListTransactionsResponse<'r>, versions 0..=2, flexible 0;
    {
        /// Only transactions in these states; empty: all.
        state_filters: Array<'a, &'a str>,
        /// Only transactions of these producers; empty: all.
        producer_id_filters: Array<'a, i64>,
        /// Only transactions open for more than this many milliseconds; negative: all.
        duration_filter: i64 [1..] = -1,
        /// With an id that this regular expression (RE2) matches as a whole; null or empty: all.
        transactional_id_pattern: Option<&'a str> [2..],
    }

    /// The transactions.
    pub struct ListTransactionsResponse<'a>: response 66, versions 0..=2, flexible 0;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// The error, if any.
        error_code: ErrorCode,
        /// The requested states that do not exist.
        unknown_state_filters: Array<'a, Cow<'a, str>>,
        /// The transactions.
        transaction_states: Array<'a, ListedTransaction<'a>>,
    }

    /// One transaction.
    pub struct ListedTransaction<'a> {
        /// Its id.
        transactional_id: Cow<'a, str>,
        /// Its producer.
        producer_id: i64,
        /// Kafka's name of its state.
        transaction_state: Cow<'a, str>,
    }
}
