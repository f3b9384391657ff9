//! WriteTxnMarkers (key 27): writes commit or abort markers to the partitions of transactions.
//!
//! Versions 1–2, flexible. 2: the transaction version that the marker goes by (KIP-1228).

use std::borrow::Cow;

use super::message::message;
use super::{Array, ErrorCode};

message! {
    /// The markers to write.
    pub struct WriteTxnMarkersRequest<'a>:
        request 27 -> WriteTxnMarkersResponse<'r>, versions 1..=2, flexible 1;
    {
        /// By transaction.
        markers: Array<'a, WritableTxnMarker<'a>>,
    }

    /// The end of one transaction.
    pub struct WritableTxnMarker<'a> {
        /// Its producer.
        producer_id: i64,
        /// The producer's epoch.
        producer_epoch: i16,
        /// Whether it was committed; aborted otherwise.
        transaction_result: bool,
        /// Where to write it, by topic.
        topics: Array<'a, WritableTxnMarkerTopic<'a>>,
        /// Leader epoch of the coordinator's partition of `__transaction_state`.
        coordinator_epoch: i32,
        /// The transaction version. From 2 on, the marker's epoch is above that of the records.
        transaction_version: i8 [2..],
    }

    /// Partitions of one topic.
    pub struct WritableTxnMarkerTopic<'a> {
        /// Its name.
        name: &'a str,
        /// Their numbers.
        partition_indexes: Array<'a, i32>,
    }

    /// Whether the markers were written.
    pub struct WriteTxnMarkersResponse<'a>: response 27, versions 1..=2, flexible 1;
    {
        /// By transaction.
        markers: Array<'a, WritableTxnMarkerResult<'a>>,
    }

    /// Whether the markers of one transaction were written.
    pub struct WritableTxnMarkerResult<'a> {
        /// Its producer.
        producer_id: i64,
        /// By topic.
        topics: Array<'a, WritableTxnMarkerTopicResult<'a>>,
    }

    /// Whether the markers in one topic were written.
    pub struct WritableTxnMarkerTopicResult<'a> {
        /// Its name.
        name: Cow<'a, str>,
        /// By partition.
        partitions: Array<'a, WritableTxnMarkerPartitionResult>,
    }

    /// Whether the marker in one partition was written.
    pub struct WritableTxnMarkerPartitionResult {
        /// Its number.
        partition_index: i32,
        /// The error, if any.
        error_code: ErrorCode,
    }
}
