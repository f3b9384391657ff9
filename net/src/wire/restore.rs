//! Ringbolt's own APIs for the restore of tiered topics from a bucket. Version 0, flexible.
//!
//! A broker has ListStoredTopics (key 10104) and RestoreTopic (10105) if it supports the feature `tier.version`.

use std::borrow::Cow;

use engine::ids::TopicId;

use super::message::message;
use super::{Array, ErrorCode};

message! {
    /// Asks for the topics in the broker's bucket, but for those that its cluster has or is deleting.
    #[non_exhaustive]
    pub struct ListStoredTopicsRequest<'a>: request 10_104 -> ListStoredTopicsResponse<'r>, versions 0..=0, flexible 0;
    {
        /// The id of the cluster whose topics are wanted; null: all.
        cluster: Option<Cow<'a, str>>,
    }

    /// The topics that have a seal.
    #[non_exhaustive]
    pub struct ListStoredTopicsResponse<'a>: response 10_104, versions 0..=0, flexible 0;
    {
        /// The top-level error, if any.
        error_code: ErrorCode,
        /// Its cause.
        error_message: Option<Cow<'a, str>>,
        /// By cluster and id.
        topics: Array<'a, StoredTopic<'a>>,
    }

    /// A topic in the bucket.
    #[non_exhaustive]
    pub struct StoredTopic<'a> {
        /// The id of its cluster.
        cluster: Cow<'a, str>,
        /// Its id there.
        topic_id: TopicId,
        /// Its name; empty if its seal cannot be read.
        name: Cow<'a, str>,
        /// Why that seal cannot be read.
        error_message: Option<Cow<'a, str>>,
        /// When it was written.
        sealed_ms: i64,
    }

    /// Creates a topic from its seals.
    #[non_exhaustive]
    pub struct RestoreTopicRequest<'a>: request 10_105 -> RestoreTopicResponse<'r>, versions 0..=0, flexible 0;
    {
        /// The id of its cluster.
        cluster: Cow<'a, str>,
        /// Its id there.
        topic_id: TopicId,
        /// -1: the one that it had, or the number of brokers if that is lower.
        replication_factor: i16 = -1,
        /// Only say what the bucket has.
        validate_only: bool,
    }

    /// The extent of a restore.
    #[non_exhaustive]
    pub struct RestoreTopicResponse<'a>: response 10_105, versions 0..=0, flexible 0;
    {
        /// The error, if any.
        error_code: ErrorCode,
        /// Its cause.
        error_message: Option<Cow<'a, str>>,
        /// The number of replicas of each partition.
        replication_factor: i16,
        /// By index.
        partitions: Array<'a, RestoredPartition>,
        /// When the offsets of groups were saved; -1: never.
        saved_ms: i64 = -1,
        /// Those offsets. The client commits them.
        offsets: Array<'a, SavedOffset<'a>>,
    }

    /// One partition.
    #[non_exhaustive]
    pub struct RestoredPartition {
        /// Its log start.
        start: i64,
        /// Its log end.
        end: i64,
        /// The bytes of its records.
        bytes: i64,
        /// Its largest timestamp; -1 if it has none.
        newest_ms: i64,
        /// Whether the bucket has a seal of it. It is empty otherwise.
        is_sealed: bool,
    }

    /// The committed offset of a group.
    #[non_exhaustive]
    pub struct SavedOffset<'a> {
        /// The group.
        group: Cow<'a, str>,
        /// The partition.
        partition: i32,
        /// The offset. It may lie beyond the partition's end.
        offset: i64,
    }
}
