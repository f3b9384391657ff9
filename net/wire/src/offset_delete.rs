//! OffsetDelete (key 47): deletes committed offsets of a group (KIP-496).
//!
//! Version 0, never flexible.

use std::borrow::Cow;

use super::message::message;
use super::{Array, ErrorCode};

message! {
    /// Which offsets to delete.
    pub struct OffsetDeleteRequest<'a>:
        request 47 -> OffsetDeleteResponse<'r>, versions 0..=0, flexible 32_767;
    {
        /// The group.
        group_id: &'a str,
        /// By topic.
        topics: Array<'a, OffsetDeleteRequestTopic<'a>>,
    }

    /// Which offsets of one topic to delete.
    pub struct OffsetDeleteRequestTopic<'a> {
        /// Its name.
        name: &'a str,
        /// By partition.
        partitions: Array<'a, OffsetDeleteRequestPartition>,
    }

    /// A partition whose offset to delete.
    pub struct OffsetDeleteRequestPartition {
        /// Its number.
        partition_index: i32,
    }

    /// The outcome of the deletion.
    pub struct OffsetDeleteResponse<'a>: response 47, versions 0..=0, flexible 32_767;
    {
        /// The error, if any.
        error_code: ErrorCode,
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// By topic.
        topics: Array<'a, OffsetDeleteResponseTopic<'a>>,
    }

    /// The outcome for one topic.
    pub struct OffsetDeleteResponseTopic<'a> {
        /// Its name.
        name: Cow<'a, str>,
        /// By partition.
        partitions: Array<'a, OffsetDeleteResponsePartition>,
    }

    /// Whether the offset of one partition was deleted.
    pub struct OffsetDeleteResponsePartition {
        /// Its number.
        partition_index: i32,
        /// The error, if any.
        error_code: ErrorCode,
    }
}
