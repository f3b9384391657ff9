//! ShareFetch (key 78) and ShareAcknowledge (key 79): a member of a share group acquires records and answers about them.
//!
//! Versions 1–2, flexible. 2: a strict record limit (KIP-1206), and renewal of locks (KIP-1222).

use std::borrow::Cow;

use engine::ids::TopicId;

use super::message::message;
use super::produce::{LeaderIdAndEpoch, NodeEndpoint};
use super::{Array, ErrorCode, Records};

/// The session epoch that opens a share session.
pub const OPEN_EPOCH: i32 = 0;
/// The session epoch that closes one.
pub const CLOSE_EPOCH: i32 = -1;
/// The acquire mode in which `max_records` holds exactly.
pub const RECORD_LIMIT: i8 = 1;

message! {
    /// Acknowledges records, and waits for further ones.
    pub struct ShareFetchRequest<'a>: request 78 -> ShareFetchResponse<'r>, versions 1..=2, flexible 0;
    {
        /// The group.
        group_id: Option<&'a str>,
        /// The member.
        member_id: Option<&'a str>,
        /// Counts the requests of the session; see [`OPEN_EPOCH`] and [`CLOSE_EPOCH`].
        share_session_epoch: i32,
        /// Milliseconds to wait for `min_bytes`.
        max_wait_ms: i32,
        /// Respond as soon as this many bytes are available.
        min_bytes: i32,
        /// Approximate limit on the bytes in the response.
        max_bytes: i32 = i32::MAX,
        /// Limit on the records to acquire.
        max_records: i32,
        /// The client's preferred length of acquired ranges.
        batch_size: i32,
        /// 0 rounds `max_records` up to whole batches; see [`RECORD_LIMIT`].
        share_acquire_mode: i8 [2..],
        /// Whether locks are renewed. Such a request fetches nothing.
        is_renew_ack: bool [2..],
        /// The partitions to add to the session, and those with acknowledgements.
        topics: Array<'a, RequestTopic<'a>>,
        /// The partitions to remove from the session.
        forgotten_topics: Array<'a, ForgottenTopic<'a>>,
    }

    /// Partitions of one topic.
    pub struct RequestTopic<'a> {
        /// Its id.
        topic_id: TopicId,
        /// By partition.
        partitions: Array<'a, RequestPartition<'a>>,
    }

    /// One partition.
    pub struct RequestPartition<'a> {
        /// Its number.
        partition_index: i32,
        /// Ascending ranges of its records.
        acknowledgement_batches: Array<'a, AcknowledgementBatch<'a>>,
    }

    /// Answers about a range of records.
    pub struct AcknowledgementBatch<'a> {
        /// Its first offset.
        first_offset: i64,
        /// Its last offset.
        last_offset: i64,
        /// One for all or one for each: 0 gap, 1 accept, 2 release, 3 reject, 4 renew.
        acknowledge_types: Array<'a, i8>,
    }

    /// Partitions to remove from a session.
    pub struct ForgottenTopic<'a> {
        /// The topic's id.
        topic_id: TopicId,
        /// Numbers of the partitions.
        partitions: Array<'a, i32>,
    }

    /// The acquired records, and the results of the acknowledgements.
    pub struct ShareFetchResponse<'a>: response 78, versions 1..=2, flexible 0;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// The top-level error, if any.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
        /// Milliseconds for which the records are locked.
        acquisition_lock_timeout_ms: i32,
        /// By topic.
        responses: Array<'a, FetchedTopic<'a>>,
        /// Endpoints of the leaders named in the partitions.
        node_endpoints: Array<'a, NodeEndpoint<'a>>,
    }

    /// The results of one topic.
    pub struct FetchedTopic<'a> {
        /// Its id.
        topic_id: TopicId,
        /// By partition.
        partitions: Array<'a, FetchedPartition<'a>>,
    }

    /// The result of one partition.
    pub struct FetchedPartition<'a> {
        /// Its number.
        partition_index: i32,
        /// Why nothing was acquired, if so.
        error_code: ErrorCode,
        /// The message of that error.
        error_message: Option<Cow<'a, str>>,
        /// Why the acknowledgements are not confirmed, if so.
        acknowledge_error_code: ErrorCode,
        /// The message of that error.
        acknowledge_error_message: Option<Cow<'a, str>>,
        /// The leader, when it is not this broker.
        current_leader: LeaderIdAndEpoch,
        /// Whole batches, which may have other records, too.
        records: Option<Records<'a>>,
        /// The records that the member holds now.
        acquired_records: Array<'a, AcquiredRecords>,
    }

    /// A range of acquired records.
    pub struct AcquiredRecords {
        /// Its first offset.
        first_offset: i64,
        /// Its last offset.
        last_offset: i64,
        /// How often they were delivered, this time included.
        delivery_count: i16,
    }

    /// Acknowledges records.
    pub struct ShareAcknowledgeRequest<'a>:
        request 79 -> ShareAcknowledgeResponse<'r>, versions 1..=2, flexible 0;
    {
        /// The group.
        group_id: Option<&'a str>,
        /// The member.
        member_id: Option<&'a str>,
        /// As in [`ShareFetchRequest`], but it cannot open a session.
        share_session_epoch: i32,
        /// Whether locks are renewed.
        is_renew_ack: bool [2..],
        /// By topic.
        topics: Array<'a, RequestTopic<'a>>,
    }

    /// The results of the acknowledgements.
    pub struct ShareAcknowledgeResponse<'a>: response 79, versions 1..=2, flexible 0;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// The top-level error, if any.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
        /// Milliseconds for which renewed records are locked.
        acquisition_lock_timeout_ms: i32 [2..],
        /// By topic.
        responses: Array<'a, AcknowledgedTopic<'a>>,
        /// Endpoints of the leaders named in the partitions.
        node_endpoints: Array<'a, NodeEndpoint<'a>>,
    }

    /// The results of one topic.
    pub struct AcknowledgedTopic<'a> {
        /// Its id.
        topic_id: TopicId,
        /// By partition.
        partitions: Array<'a, AcknowledgedPartition<'a>>,
    }

    /// The result of one partition.
    pub struct AcknowledgedPartition<'a> {
        /// Its number.
        partition_index: i32,
        /// Why the acknowledgements are not confirmed, if so.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
        /// The leader, when it is not this broker.
        current_leader: LeaderIdAndEpoch,
    }
}
