//! The table of topic settings: every one of Kafka 4.4, in the order of its name.

use super::Valid::{Fraction, Only, Range, Replicas};
use super::{HOUR, INT_MAX, Kind, MAX, MINUTE, Setting, same, times};

macro_rules! settings {
    ($(
        $(#[doc = $doc:literal])+
        $field:ident: $name:literal, $kind:ident, $default:literal, $valid:expr,
            [$($synonym:expr),*];
    )*) => {
        /// A topic's own settings; `None` means the broker's default. Values are Kafka's numbers;
        /// text values are positions in [`super::Valid`].
        #[derive(Debug, Clone, PartialEq, Eq, Default)]
        pub struct LogOverrides {
            $($(#[doc = $doc])+ pub(super) $field: Option<i64>,)*
        }

        /// Every topic setting, in the order of its name.
        pub static SETTINGS: &[Setting] = &[$(Setting {
            name: $name,
            kind: Kind::$kind,
            default: $default,
            valid: $valid,
            synonyms: &[$($synonym),*],
            doc: concat!($($doc),+),
            get: |overrides| overrides.$field,
            set: |overrides, value| overrides.$field = value,
        }),*];
    };
}

settings! {
    /// How old records are removed: by deleting whole segments by age and size, by keeping only the
    /// newest record of each key, or both. An empty list keeps all records.
    cleanup_policy: "cleanup.policy", List, "delete",
        Only(&["delete", "compact", "compact,delete", "delete,compact", ""]),
        [same("log.cleanup.policy")];
    /// The compression level if compression.type is gzip; -1 is gzip's own default.
    compression_gzip_level: "compression.gzip.level", Int, "-1",
        Only(&["-1", "1", "2", "3", "4", "5", "6", "7", "8", "9"]),
        [same("compression.gzip.level")];
    /// The compression level if compression.type is lz4; 9, the default, is its fast mode.
    compression_lz4_level: "compression.lz4.level", Int, "9", Range(1, 17),
        [same("compression.lz4.level")];
    /// How batches are stored: as their producer compressed them, or in this codec.
    compression_type: "compression.type", String, "producer",
        Only(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]),
        [same("compression.type")];
    /// The compression level if compression.type is zstd; the broker uses at most 9.
    compression_zstd_level: "compression.zstd.level", Int, "3", Range(-131_072, 22),
        [same("compression.zstd.level")];
    /// How long, in milliseconds, a tombstone stays in a compacted log after the records that it
    /// deletes are gone. A consumer that reads the whole log in less time misses no deletion.
    delete_retention_ms: "delete.retention.ms", Long, "86400000", Range(0, MAX),
        [same("log.cleaner.delete.retention.ms")];
    /// Whether share groups may write their dead letters to this topic.
    dead_letters: "errors.deadletterqueue.group.enable", Boolean, "false",
        Only(&["false", "true"]), [];
    /// Has no effect: segments are deleted at once, and readers keep their files open.
    file_delete_delay_ms: "file.delete.delay.ms", Long, "60000", Range(0, MAX),
        [same("log.segment.delete.delay.ms")];
    /// How many records may be written without a sync. With 1, the default here, acks=all means
    /// that every in-sync replica has synced; Kafka's default leaves syncing to the kernel.
    flush_messages: "flush.messages", Long, "1", Range(1, MAX),
        [same("log.flush.interval.messages")];
    /// How long, in milliseconds, a record may be written without a sync.
    flush_ms: "flush.ms", Long, "9223372036854775807", Range(0, MAX),
        [same("log.flush.interval.ms"), same("log.flush.scheduler.interval.ms")];
    /// Which replicas follow no faster than follower.replication.throttled.rate of their broker:
    /// PARTITION:BROKER, separated by commas, or * for all.
    follower_throttled: "follower.replication.throttled.replicas", List, "", Replicas, [];
    /// How many bytes of a log lie between two entries of its index. Less than 1024 counts as 1024.
    index_interval_bytes: "index.interval.bytes", Int, "4096", Range(0, INT_MAX),
        [same("log.index.interval.bytes")];
    /// Which replicas their leaders serve no faster than leader.replication.throttled.rate of their
    /// broker: PARTITION:BROKER, separated by commas, or * for all.
    leader_throttled: "leader.replication.throttled.replicas", List, "", Replicas, [];
    /// With tiered storage, how large a partition may grow on disk before its oldest uploaded segments
    /// are evicted; -1: no limit, -2: as retention.bytes.
    local_retention_bytes: "local.retention.bytes", Long, "-2", Range(-2, MAX),
        [same("log.local.retention.bytes")];
    /// With tiered storage, how old an uploaded segment's newest record may get on disk, in
    /// milliseconds; -1: no limit, -2: as retention.ms.
    local_retention_ms: "local.retention.ms", Long, "-2", Range(-2, MAX),
        [same("log.local.retention.ms")];
    /// The maximum time, in milliseconds, that a record waits for compaction.
    max_compaction_lag_ms: "max.compaction.lag.ms", Long, "9223372036854775807",
        Range(1, MAX), [same("log.cleaner.max.compaction.lag.ms")];
    /// The largest record of a compressed batch, in bytes, once it is decompressed. Stored records
    /// are not checked again.
    max_decompressed_bytes: "max.decompressed.message.bytes", Int, "2147483639",
        Range(1, INT_MAX - 8), [same("max.decompressed.message.bytes")];
    /// The largest batch, in bytes, as its producer sends it (compressed, if it is).
    max_message_bytes: "max.message.bytes", Int, "1048588", Range(0, INT_MAX),
        [same("message.max.bytes")];
    /// How far, in milliseconds, a producer's timestamp may lie ahead of the broker's clock.
    timestamp_after_max_ms: "message.timestamp.after.max.ms", Long, "3600000", Range(0, MAX),
        [same("log.message.timestamp.after.max.ms")];
    /// How far, in milliseconds, a producer's timestamp may lie behind the broker's clock.
    timestamp_before_max_ms: "message.timestamp.before.max.ms", Long, "9223372036854775807",
        Range(0, MAX), [same("log.message.timestamp.before.max.ms")];
    /// Whether records keep the time that their producer gave them (CreateTime) or get the time
    /// of their append (LogAppendTime).
    timestamp_type: "message.timestamp.type", String, "CreateTime",
        Only(&["CreateTime", "LogAppendTime"]), [same("log.message.timestamp.type")];
    /// The fraction of a log that must be uncompacted before compaction starts.
    min_cleanable_dirty_ratio: "min.cleanable.dirty.ratio", Double, "0.5", Fraction,
        [same("log.cleaner.min.cleanable.ratio")];
    /// The minimum time, in milliseconds, that a record stays uncompacted.
    min_compaction_lag_ms: "min.compaction.lag.ms", Long, "0", Range(0, MAX),
        [same("log.cleaner.min.compaction.lag.ms")];
    /// How many replicas must be in sync for a produce request with acks=all to be accepted.
    /// If it is not set, a topic with three or more replicas needs 2.
    min_insync_replicas: "min.insync.replicas", Int, "1", Range(1, INT_MAX),
        [same("min.insync.replicas")];
    /// Has no effect: a segment grows as it is written.
    preallocate: "preallocate", Boolean, "false", Only(&["false", "true"]),
        [same("log.preallocate")];
    /// A segment is uploaded once so many bytes are newer, or by remote.copy.lag.ms; 0: at once,
    /// -1: as local.retention.bytes.
    remote_copy_lag_bytes: "remote.copy.lag.bytes", Long, "-1", Range(-1, MAX),
        [same("log.remote.copy.lag.bytes")];
    /// A segment is uploaded once its newest record is so many milliseconds old, or by
    /// remote.copy.lag.bytes; 0: at once, -1: as local.retention.ms.
    remote_copy_lag_ms: "remote.copy.lag.ms", Long, "0", Range(-1, MAX),
        [same("log.remote.copy.lag.ms")];
    /// Whether uploads stop. The records in the bucket stay readable, and retention goes on.
    remote_copy_disable: "remote.log.copy.disable", Boolean, "false", Only(&["false", "true"]), [];
    /// Whether remote.storage.enable may be switched off, which deletes the records in the bucket.
    remote_delete_on_disable: "remote.log.delete.on.disable", Boolean, "false",
        Only(&["false", "true"]), [];
    /// Whether records are uploaded to the brokers' bucket, so that the disks need not hold all.
    remote_storage_enable: "remote.storage.enable", Boolean, "false", Only(&["false", "true"]), [];
    /// How large, in bytes, a partition may grow before its oldest segments are deleted; below 0
    /// without a limit.
    retention_bytes: "retention.bytes", Long, "-1", Range(i64::MIN, MAX),
        [same("log.retention.bytes")];
    /// How old, in milliseconds, a segment's newest record may get before the segment is deleted;
    /// -1 without a limit.
    retention_ms: "retention.ms", Long, "604800000", Range(-1, MAX),
        [same("log.retention.ms"), times("log.retention.minutes", MINUTE),
         times("log.retention.hours", HOUR)];
    /// The size, in bytes, at which the log rolls to a new segment.
    segment_bytes: "segment.bytes", Int, "1073741824", Range(1 << 20, INT_MAX),
        [same("log.segment.bytes")];
    /// Has no effect: indexes grow with their segment.
    segment_index_bytes: "segment.index.bytes", Int, "10485760", Range(4, INT_MAX),
        [same("log.index.size.max.bytes")];
    /// The maximum jitter, in milliseconds, subtracted from segment.ms. Each segment gets a
    /// different share of it, so that segments do not all roll at once.
    segment_jitter_ms: "segment.jitter.ms", Long, "0", Range(0, MAX),
        [same("log.roll.jitter.ms"), times("log.roll.jitter.hours", HOUR)];
    /// The age of a segment, in milliseconds, at which the log rolls to a new one.
    segment_ms: "segment.ms", Long, "604800000", Range(1, MAX),
        [same("log.roll.ms"), times("log.roll.hours", HOUR)];
    /// Whether a replica that may lack records becomes leader when no other is left.
    unclean_election: "unclean.leader.election.enable", Boolean, "false", Only(&["false", "true"]),
        [same("unclean.leader.election.enable")];
}
