//! TxnOffsetCommit (key 28): commits a group's offsets as part of a transaction.
//!
//! Versions 0–6. 2: leader epochs. 3: flexible; the member and its generation (KIP-447). 4:
//! `TRANSACTION_ABORTABLE` is known. 5: adds the group to the transaction by itself (KIP-890). 6:
//! topics by id; members of KIP-848 may use it (KIP-1319).

use std::borrow::Cow;

use engine::ids::TopicId;

use super::message::message;
use super::{Array, ErrorCode};

message! {
    /// The offsets to commit in a transaction.
    pub struct TxnOffsetCommitRequest<'a>:
        request 28 -> TxnOffsetCommitResponse<'r>, versions 0..=6, flexible 3;
    {
        /// The transaction's id.
        transactional_id: &'a str,
        /// The group.
        group_id: &'a str,
        /// The transaction's producer.
        producer_id: i64,
        /// The producer's epoch.
        producer_epoch: i16,
        /// The member's generation, or its epoch (KIP-848); -1 from outside of the group.
        generation_id_or_member_epoch: i32 [3..] = -1,
        /// The member; empty from outside of the group.
        member_id: &'a str [3..],
        /// Its instance id, if it is static.
        group_instance_id: Option<&'a str> [3..],
        /// By topic.
        topics: Array<'a, TxnOffsetCommitRequestTopic<'a>>,
    }

    /// How far one topic has been read.
    pub struct TxnOffsetCommitRequestTopic<'a> {
        /// Its name.
        name: &'a str [..=5],
        /// Its id.
        topic_id: TopicId [6..],
        /// By partition.
        partitions: Array<'a, TxnOffsetCommitRequestPartition<'a>>,
    }

    /// How far one partition has been read.
    pub struct TxnOffsetCommitRequestPartition<'a> {
        /// Its number.
        partition_index: i32,
        /// The offset to be read next.
        committed_offset: i64,
        /// Leader epoch of the last record read; -1 if unknown.
        committed_leader_epoch: i32 [2..] = -1,
        /// Client metadata to store with the offset.
        committed_metadata: Option<&'a str>,
    }

    /// Which offsets are stored as pending until the transaction ends.
    pub struct TxnOffsetCommitResponse<'a>: response 28, versions 0..=6, flexible 3;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// By topic.
        topics: Array<'a, TxnOffsetCommitResponseTopic<'a>>,
    }

    /// The outcome for one topic.
    pub struct TxnOffsetCommitResponseTopic<'a> {
        /// Its name.
        name: Cow<'a, str> [..=5],
        /// Its id.
        topic_id: TopicId [6..],
        /// By partition.
        partitions: Array<'a, TxnOffsetCommitResponsePartition>,
    }

    /// Whether the offset of one partition was stored.
    pub struct TxnOffsetCommitResponsePartition {
        /// Its number.
        partition_index: i32,
        /// The error, if any.
        error_code: ErrorCode,
    }
}
