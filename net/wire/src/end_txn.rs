//! EndTxn (key 26): commits or aborts a transaction.
//!
//! Versions 0–5. 2: `PRODUCER_FENCED` is known. 3: flexible. 4: `TRANSACTION_ABORTABLE` is known.
//! 5: the producer continues with the epoch in the response (KIP-890).

use super::ErrorCode;
use super::message::message;

message! {
    /// Which transaction ends, and how.
    pub struct EndTxnRequest<'a>: request 26 -> EndTxnResponse, versions 0..=5, flexible 3;
    {
        /// Its id.
        transactional_id: &'a str,
        /// Its producer.
        producer_id: i64,
        /// The producer's epoch.
        producer_epoch: i16,
        /// Whether it is committed; aborted otherwise.
        committed: bool,
    }

    /// Whether the decision stands.
    pub struct EndTxnResponse: response 26, versions 0..=5, flexible 3;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// The error, if any.
        error_code: ErrorCode,
        /// The producer id of the next transaction; -1 if unknown.
        producer_id: i64 [5..] = -1,
        /// The producer epoch of the next transaction; -1 if unknown.
        producer_epoch: i16 [5..] = -1,
    }
}
