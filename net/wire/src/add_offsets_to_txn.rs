//! AddOffsetsToTxn (key 25): a transaction is about to commit offsets of a group.
//!
//! Versions 0–4. 2: `PRODUCER_FENCED` is known. 3: flexible. 4: `TRANSACTION_ABORTABLE` is known
//! (KIP-890). Clients that speak transaction version 2 leave it out: TxnOffsetCommit does it.

use super::ErrorCode;
use super::message::message;

message! {
    /// Which group's offsets belong to which transaction.
    pub struct AddOffsetsToTxnRequest<'a>:
        request 25 -> AddOffsetsToTxnResponse, versions 0..=4, flexible 3;
    {
        /// The transaction's id.
        transactional_id: &'a str,
        /// Its producer.
        producer_id: i64,
        /// The producer's epoch.
        producer_epoch: i16,
        /// The group.
        group_id: &'a str,
    }

    /// Whether the offsets were added.
    pub struct AddOffsetsToTxnResponse: response 25, versions 0..=4, flexible 3;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// The error, if any.
        error_code: ErrorCode,
    }
}
