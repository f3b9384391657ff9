//! Ringbolt's own APIs for the restore of tiered topics from a bucket. Version 0, flexible.
//!
//! A broker has ListStoredTopics (key 10104) and RestoreTopic (10105) if it supports the feature `tier.version`.
//! It has CleanBucket (10106) if its ListStoredTopics says so.

use std::borrow::Cow;

use engine::ids::TopicId;

use super::message::message;
use super::{Array, ErrorCode};

message! {
    /// Asks for the topics in the broker's bucket, but for those that its cluster has or is deleting.
    pub struct ListStoredTopicsRequest<'a>: request 10_104 -> ListStoredTopicsResponse<'r>, versions 0..=0, flexible 0;
    {
        /// The id of the cluster whose topics are wanted; null: all.
        cluster: Option<Cow<'a, str>>,
        /// Also lists the cluster's own topics of which the bucket has newer records.
        includes_ahead: bool [0.., tag 0],
    }

    /// The topics that have a seal.
    pub struct ListStoredTopicsResponse<'a>: response 10_104, versions 0..=0, flexible 0;
    {
        /// The top-level error, if any.
        error_code: ErrorCode,
        /// Its cause.
        error_message: Option<Cow<'a, str>>,
        /// By cluster and id.
        topics: Array<'a, StoredTopic<'a>>,
        /// Whether the broker has CleanBucket.
        can_clean: bool [0.., tag 0],
    }

    /// A topic in the bucket.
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
        /// Whether the cluster has this very topic, and the bucket has newer records of it.
        is_ahead: bool [0.., tag 0],
    }

    /// Creates a topic from its seals.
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
        /// Deletes the cluster's own topic first, if the bucket is ahead of it.
        replaces: bool [0.., tag 0],
    }

    /// The extent of a restore.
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
        /// Up to this offset the cluster's topic of that name has the same records; -1 if it has no such topic.
        shared_end: i64 [0.., tag 0] = -1,
    }

    /// The committed offset of a group.
    pub struct SavedOffset<'a> {
        /// The group.
        group: Cow<'a, str>,
        /// The partition.
        partition: i32,
        /// The offset. It may lie beyond the partition's end.
        offset: i64,
    }

    /// Deletes the objects in the bucket that no living topic needs.
    pub struct CleanBucketRequest<'a>: request 10_106 -> CleanBucketResponse<'r>, versions 0..=0, flexible 0;
    {
        /// The id of the cluster whose topics are wanted; null: all.
        cluster: Option<Cow<'a, str>>,
        /// The names or ids of the wanted topics. Without any, those that are restored or have no seal.
        names: Array<'a, Cow<'a, str>>,
        /// Of those, the ids that may be deleted. Without any, the objects are only counted.
        confirmed: Array<'a, TopicId>,
    }

    /// The topics in the bucket that the cluster does not have, or has only a part of.
    pub struct CleanBucketResponse<'a>: response 10_106, versions 0..=0, flexible 0;
    {
        /// The error, if any. Some objects may be gone then.
        error_code: ErrorCode,
        /// Its cause.
        error_message: Option<Cow<'a, str>>,
        /// In no order.
        topics: Array<'a, LeftoverTopic<'a>>,
    }

    /// One of those.
    pub struct LeftoverTopic<'a> {
        /// The id of its cluster.
        cluster: Cow<'a, str>,
        /// Its id there.
        topic_id: TopicId,
        /// Its name; empty without a seal that can be read.
        name: Cow<'a, str>,
        /// When that was written; -1 if it is unknown.
        sealed_ms: i64,
        /// `restored`, `unsealed`, `unrestored`, `ahead` or `in-use`.
        state: Cow<'a, str>,
        /// Whether the request is about it. The counts are 0 otherwise.
        is_chosen: bool,
        /// The objects that go.
        needless: i64,
        /// The objects that a topic still reads.
        needed: i64,
    }
}
