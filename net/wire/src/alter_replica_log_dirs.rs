//! AlterReplicaLogDirs (key 34): moves replicas to other log directories of the same broker (KIP-113).
//!
//! Versions 1–2. 2: flexible.

use std::borrow::Cow;

use super::message::message;
use super::{Array, ErrorCode};

message! {
    /// Partitions and their target directories.
    pub struct AlterReplicaLogDirsRequest<'a>:
        request 34 -> AlterReplicaLogDirsResponse<'r>, versions 1..=2, flexible 2;
    {
        /// By directory.
        dirs: Array<'a, RequestDir<'a>>,
    }

    /// A directory and the partitions to move there.
    pub struct RequestDir<'a> {
        /// Its absolute path.
        path: &'a str,
        /// By topic.
        topics: Array<'a, RequestTopic<'a>>,
    }

    /// Partitions of one topic.
    pub struct RequestTopic<'a> {
        /// Its name.
        name: &'a str,
        /// Numbers of the partitions.
        partitions: Array<'a, i32>,
    }

    /// Whether the moves were accepted.
    pub struct AlterReplicaLogDirsResponse<'a>: response 34, versions 1..=2, flexible 2;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// By topic.
        results: Array<'a, ResponseTopic<'a>>,
    }

    /// The outcome for one topic.
    pub struct ResponseTopic<'a> {
        /// Its name.
        topic_name: Cow<'a, str>,
        /// By partition.
        partitions: Array<'a, ResponsePartition>,
    }

    /// The outcome for one partition.
    pub struct ResponsePartition {
        /// Its number.
        partition_index: i32,
        /// Why it stays where it is, if so.
        error_code: ErrorCode,
    }
}
