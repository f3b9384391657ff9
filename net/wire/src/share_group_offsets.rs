//! DescribeShareGroupOffsets (key 90), AlterShareGroupOffsets (key 91) and DeleteShareGroupOffsets (key 92).
//!
//! Version 0, flexible. DescribeShareGroupOffsets 1: the lag (KIP-1226). Its private fields have tags far above
//! Kafka's, so other clients skip them.

use std::borrow::Cow;

use engine::ids::TopicId;

use super::message::message;
use super::{Array, ErrorCode};

message! {
    /// Asks for the start offsets of share groups.
    pub struct DescribeShareGroupOffsetsRequest<'a>:
        request 90 -> DescribeShareGroupOffsetsResponse<'r>, versions 0..=1, flexible 0;
    {
        /// The groups.
        groups: Array<'a, WantedGroup<'a>>,
    }

    /// One group.
    pub struct WantedGroup<'a> {
        /// Its name.
        group_id: &'a str,
        /// Its partitions of interest; null for all.
        topics: Option<Array<'a, WantedTopic<'a>>>,
    }

    /// Partitions of one topic.
    pub struct WantedTopic<'a> {
        /// Its name.
        topic_name: &'a str,
        /// Their numbers.
        partitions: Array<'a, i32>,
    }

    /// The start offsets.
    pub struct DescribeShareGroupOffsetsResponse<'a>: response 90, versions 0..=1, flexible 0;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// As asked.
        groups: Array<'a, DescribedGroup<'a>>,
    }

    /// Those of one group.
    pub struct DescribedGroup<'a> {
        /// Its name.
        group_id: Cow<'a, str>,
        /// By topic.
        topics: Array<'a, DescribedTopic<'a>>,
        /// The error, if any.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
    }

    /// Those in one topic.
    pub struct DescribedTopic<'a> {
        /// Its name.
        topic_name: Cow<'a, str>,
        /// Its id.
        topic_id: TopicId,
        /// By partition.
        partitions: Array<'a, DescribedPartition<'a>>,
    }

    /// The progress in one partition.
    pub struct DescribedPartition<'a> {
        /// Its number.
        partition_index: i32,
        /// The oldest unfinished record; -1 if the group has not started here.
        start_offset: i64,
        /// The epoch of the leader that has opened it last.
        leader_epoch: i32,
        /// The unfinished offsets below the high watermark; -1 if unknown.
        lag: i64 [1..] = -1,
        /// The error, if any.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
        /// Private: the records that members hold; -1 if unknown.
        in_flight: i64 [1.., tag 10_000] = -1,
        /// Private: the repeated deliveries since the leader has opened the window; -1 if unknown.
        redelivered: i64 [1.., tag 10_001] = -1,
        /// Private: the record that keeps further ones from being delivered; -1 for none.
        blocking_offset: i64 [1.., tag 10_002] = -1,
        /// Private: the state of that record, in words.
        blocking_state: Cow<'a, str> [1.., tag 10_003],
    }

    /// Sets start offsets of an empty share group.
    pub struct AlterShareGroupOffsetsRequest<'a>:
        request 91 -> AlterShareGroupOffsetsResponse<'r>, versions 0..=0, flexible 0;
    {
        /// The group.
        group_id: &'a str,
        /// By topic.
        topics: Array<'a, TopicStarts<'a>>,
    }

    /// The starts in one topic.
    pub struct TopicStarts<'a> {
        /// Its name.
        topic_name: &'a str,
        /// By partition.
        partitions: Array<'a, PartitionStart>,
    }

    /// The start in one partition.
    pub struct PartitionStart {
        /// Its number.
        partition_index: i32,
        /// The next record to deliver.
        start_offset: i64,
    }

    /// The results.
    pub struct AlterShareGroupOffsetsResponse<'a>: response 91, versions 0..=0, flexible 0;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// The top-level error, if any.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
        /// By topic.
        responses: Array<'a, AlteredTopic<'a>>,
    }

    /// The results of one topic.
    pub struct AlteredTopic<'a> {
        /// Its name.
        topic_name: Cow<'a, str>,
        /// Its id.
        topic_id: TopicId,
        /// By partition.
        partitions: Array<'a, AlteredPartition<'a>>,
    }

    /// The result of one partition.
    pub struct AlteredPartition<'a> {
        /// Its number.
        partition_index: i32,
        /// The error, if any.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
    }

    /// Deletes the state that an empty share group has for topics.
    pub struct DeleteShareGroupOffsetsRequest<'a>:
        request 92 -> DeleteShareGroupOffsetsResponse<'r>, versions 0..=0, flexible 0;
    {
        /// The group.
        group_id: &'a str,
        /// The topics.
        topics: Array<'a, NamedTopic<'a>>,
    }

    /// One topic.
    pub struct NamedTopic<'a> {
        /// Its name.
        topic_name: &'a str,
    }

    /// The results.
    pub struct DeleteShareGroupOffsetsResponse<'a>: response 92, versions 0..=0, flexible 0;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// The top-level error, if any.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
        /// By topic.
        responses: Array<'a, DeletedTopic<'a>>,
    }

    /// The result of one topic.
    pub struct DeletedTopic<'a> {
        /// Its name.
        topic_name: Cow<'a, str>,
        /// Its id.
        topic_id: TopicId,
        /// The error, if any.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
    }
}
