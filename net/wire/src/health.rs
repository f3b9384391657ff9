//! Ringbolt's own APIs for a cluster that heals itself. Version 0, flexible.
//!
//! Brokers call ReadReplica (key 10007), which exists only on peer listeners. Tools call DescribeHealth (10102) and
//! StartScrub (10103), which earlier releases answer by closing the connection. A broker has ClearFindings (10110) if its
//! DescribeHealth says `is_examined`.

use std::borrow::Cow;

use engine::ids::TopicId;

use super::message::message;
use super::{Array, ErrorCode};

/// Most losses, unused copies or transactions in one message.
pub const FINDINGS_MAX: usize = 10_000;

message! {
    /// A replica asks another one for the batches of a damaged range.
    pub struct ReadReplicaRequest: request 10_007 -> ReadReplicaResponse<'r>, versions 0..=0, flexible 0;
    {
        /// The topic.
        topic_id: TopicId,
        /// The partition.
        partition: i32,
        /// The first offset that is wanted.
        offset: i64,
        /// Whether the replica only reads its batches, and tells which it has.
        only_checks: bool [0.., tag 0],
    }

    /// Consecutive offsets.
    pub struct OffsetRange {
        /// The first.
        start: i64,
        /// The one behind the last.
        end: i64,
    }

    /// Checked batches, committed or not.
    pub struct ReadReplicaResponse<'a>: response 10_007, versions 0..=0, flexible 0;
    {
        /// `OffsetOutOfRange` if the replica does not have the offset; another error if it may have it later.
        error_code: ErrorCode,
        /// The offset below which the replica is compacted.
        cleaned: i64,
        /// One or more whole batches.
        batches: Cow<'a, [u8]>,
        /// The first offset that a check has read; -1 without a check.
        checked_from: i64 [0.., tag 0] = -1,
        /// The offset behind the last one.
        checked_to: i64 [0.., tag 1] = -1,
        /// The end of the replica's log.
        log_end: i64 [0.., tag 2] = -1,
        /// The offsets that it lacks among those.
        gaps: Array<'a, OffsetRange> [0.., tag 3],
    }

    /// Asks a broker for its troubles.
    pub struct DescribeHealthRequest<'a>: request 10_102 -> DescribeHealthResponse<'r>, versions 0..=0, flexible 0;
    {
        /// Most damaged replicas to list.
        damaged_max: i32 = 1_000,
        /// Whether the broker also asks the dedicated controllers for their releases and troubles.
        asks_controllers: bool,
        /// A topic for which the broker names the shard of each partition.
        placed_topic: TopicId [0.., tag 0],
        /// Whether the broker also looks for lost records, unused copies and open transactions.
        examines: bool [0.., tag 1],
        /// Open transactions that its coordinators are to look up.
        transactions: Array<'a, TransactionInPartition<'a>> [0.., tag 2],
    }

    /// The troubles of one broker. Its counts begin at its start.
    pub struct DescribeHealthResponse<'a>: response 10_102, versions 0..=0, flexible 0;
    {
        /// The top-level error, if any.
        error_code: ErrorCode,
        /// Its log directories that have not failed.
        dirs: Array<'a, HealthOfDir<'a>>,
        /// Its damaged replicas.
        damaged: Array<'a, DamagedReplica<'a>>,
        /// Replicas whose damage it has repaired.
        repairs: i64,
        /// The bytes that it has copied for that.
        repair_bytes: i64,
        /// The partitions whose clients it sends away, because it is cut off from the cluster.
        resigned: i64,
        /// Its replicas whose election waits for the logs of other replicas.
        awaiting_logs: i64,
        /// Milliseconds since it last handed leaderships over because no follower reached it; -1: never.
        handover_age_ms: i64 = -1,
        /// Its log directories that have failed.
        failed_dirs: i32,
        /// The replicas that were offline when its last scrub began.
        offline: i64,
        /// Its number of shards.
        shards: i32,
        /// The faults of its bucket.
        bucket_faults: Array<'a, BucketFault<'a>>,
        /// The tiered topics of which it leads partitions.
        tiers: Array<'a, TierOfTopic<'a>>,
        /// The broker's release.
        version: Cow<'a, str>,
        /// The commit that it was built from.
        commit: Cow<'a, str>,
        /// The dedicated controllers that have answered it.
        controllers: Array<'a, ReleaseOfNode<'a>>,
        /// How many of its shards are active; -1 before 0.3.
        active_shards: i32 [0.., tag 0] = -1,
        /// The thousandths of a core that each of those keeps busy. Empty if the placement is fixed.
        shard_loads: Array<'a, i32> [0.., tag 1],
        /// The partitions that have moved between its shards.
        shard_moves: i64 [0.., tag 2],
        /// The shard of each partition of the `placed_topic`, by its index; -1 without a replica here.
        owners: Array<'a, i32> [0.., tag 3],
        /// The directory of its metadata, if that is none of its log directories. A dedicated controller always has it.
        metadata_dirs: Array<'a, HealthOfDir<'a>> [0.., tag 4],
        /// The time by its machine's own clock; -1 before 0.3.
        wall_ms: i64 [0.., tag 5] = -1,
        /// The bytes of its Produce requests; -1 before 0.3.
        produced_bytes: i64 [0.., tag 6] = -1,
        /// The bytes of the batches that it has sent to consumers; -1 before 0.3.
        fetched_bytes: i64 [0.., tag 7] = -1,
        /// Its own certificates.
        certificates: Array<'a, CertificateOfListener<'a>> [0.., tag 8],
        /// Whether it has filled the next four fields. Releases up to 0.3 cannot.
        is_examined: bool [0.., tag 9],
        /// Why the next three lists may be incomplete; empty if they are not.
        unchecked: Cow<'a, str> [0.., tag 10],
        /// The losses of records that no operator has accepted.
        losses: Array<'a, LostRecords<'a>> [0.., tag 11],
        /// The directories with records that it neither serves nor removes.
        copies: Array<'a, UnusedCopy<'a>> [0.., tag 12],
        /// The open transactions of the partitions that it leads.
        open_transactions: Array<'a, TransactionInPartition<'a>> [0.., tag 13],
        /// The indexes of the request's `transactions` that one of its coordinators will end.
        known_transactions: Array<'a, i32> [0.., tag 14],
        /// The partitions of `__transaction_state` in which it has looked them up.
        coordinators: Array<'a, i32> [0.., tag 15],
        /// The number of partitions of that topic; -1 if it has looked nothing up.
        coordinator_count: i32 [0.., tag 16] = -1,
        /// How far its clock has jumped ahead of the time by which its data expires.
        clock_jump_ms: i64 [0.., tag 17],
        /// The in-sync followers that have lately kept its batches waiting.
        late_followers: Array<'a, LateFollower> [0.., tag 18],
    }

    /// A follower that is late: it keeps some batch waiting for 100 ms or more.
    pub struct LateFollower {
        /// Its id.
        broker_id: i32,
        /// The part of the last half minute in which it is.
        late_percent: i32,
    }

    /// The certificate chain that a node uses on one listener.
    pub struct CertificateOfListener<'a> {
        /// The listener's name.
        listener: Cow<'a, str>,
        /// The first expiry in the chain, in milliseconds since 1970.
        expires_ms: i64,
        /// Why the node does not use the changed files of this listener; empty if it does.
        refusal: Cow<'a, str> [0.., tag 0],
    }

    /// Records that a partition has lost, or may have lost.
    pub struct LostRecords<'a> {
        /// Its name in ClearFindings.
        note: Cow<'a, str>,
        /// The topic's name.
        topic: Cow<'a, str>,
        /// The partition.
        partition: i32,
        /// The first offset; -1 if unknown.
        first_offset: i64 = -1,
        /// The offset behind the last one; -1 if unknown.
        end_offset: i64 = -1,
        /// A sentence.
        why: Cow<'a, str>,
    }

    /// A directory with records that the broker neither serves nor removes.
    pub struct UnusedCopy<'a> {
        /// Its absolute path.
        path: Cow<'a, str>,
        /// Its topic.
        topic_id: TopicId,
        /// That topic's name; empty if the cluster has no such topic.
        topic: Cow<'a, str>,
        /// The partition.
        partition: i32,
        /// `unassigned`, `unknown`, `stray`, `damaged` or `cut`.
        reason: Cow<'a, str>,
        /// The first offset; -1 if unknown.
        first_offset: i64 = -1,
        /// The offset behind the last one; -1 if unknown.
        end_offset: i64 = -1,
        /// The bytes of its files.
        bytes: i64,
    }

    /// A transaction that is open in one partition.
    pub struct TransactionInPartition<'a> {
        /// The topic's name.
        topic: Cow<'a, str>,
        /// The partition.
        partition: i32,
        /// Its producer.
        producer_id: i64,
        /// The offset of its first record there.
        first_offset: i64,
        /// Whether it has been idle for longer than any coordinator would let it.
        is_late: bool,
    }

    /// The release and the troubles of a dedicated controller.
    pub struct ReleaseOfNode<'a> {
        /// Its id.
        node_id: i32,
        /// Its release.
        version: Cow<'a, str>,
        /// The commit that it was built from.
        commit: Cow<'a, str>,
        /// The directory of its metadata.
        metadata_dirs: Array<'a, HealthOfDir<'a>> [0.., tag 0],
        /// The time by its machine's own clock; -1 before 0.3.
        wall_ms: i64 [0.., tag 1] = -1,
        /// Its own certificates.
        certificates: Array<'a, CertificateOfListener<'a>> [0.., tag 2],
    }

    /// A fault of a bucket, or a bad object.
    pub struct BucketFault<'a> {
        /// Such as `denied`, `no-bucket`, `throttled`, `unreachable`, `refused`, `missing` or `damaged`.
        cause: Cow<'a, str>,
        /// A sentence.
        message: Cow<'a, str>,
    }

    /// The bytes of the partitions of one topic that the broker leads.
    pub struct TierOfTopic<'a> {
        /// The topic's name.
        topic: Cow<'a, str>,
        /// On its disks.
        local_bytes: i64,
        /// In the bucket.
        remote_bytes: i64,
        /// On the disks alone.
        waiting_bytes: i64,
        /// For how long the oldest of those has waited.
        waited_ms: i64,
    }

    /// One log directory.
    pub struct HealthOfDir<'a> {
        /// Its absolute path.
        path: Cow<'a, str>,
        /// `healthy`, `recovering`, `lagging`, `full` or `stalled`.
        state: Cow<'a, str>,
        /// How long it has completed no write although one is due.
        stalled_ms: i64,
        /// The median time of its probes in microseconds; -1 if unknown.
        probe_us: i64 = -1,
        /// Whether a scrub runs, or is about to.
        is_scrubbing: bool,
        /// The bytes that this scrub has read.
        scrub_bytes: i64,
        /// The bytes of all logs when it began.
        scrub_total_bytes: i64,
        /// The damaged places that this scrub has found, or else the last one.
        scrub_findings: i64,
        /// The segments that it could not read at all.
        scrub_skipped: i64,
        /// When the last scrub ended; -1: never.
        scrubbed_at_ms: i64 = -1,
        /// The part of the last seconds in which its disk had a write or a flush in flight, in percent; -1 if unknown.
        busy_percent: i32 [0.., tag 0] = -1,
        /// The bytes of batches per second that were appended in that time.
        appended_rate: i64 [0.., tag 1],
        /// The bytes per second that were written to its disk for them.
        written_rate: i64 [0.., tag 2],
        /// The part of the last half minute in which it has kept some producer waiting for 100 ms or more.
        late_percent: i32 [0.., tag 3],
    }

    /// A replica with a damaged range.
    pub struct DamagedReplica<'a> {
        /// The topic's name.
        topic: Cow<'a, str>,
        /// The partition.
        partition: i32,
        /// Why it is not repaired yet.
        why: Cow<'a, str>,
    }

    /// Asks a broker to begin a scrub in each log directory that has none running.
    pub struct StartScrubRequest: request 10_103 -> StartScrubResponse, versions 0..=0, flexible 0;
    {
        /// Only check that the client may do so.
        validate_only: bool,
    }

    /// Whether it has begun.
    pub struct StartScrubResponse: response 10_103, versions 0..=0, flexible 0;
    {
        /// The error, if any.
        error_code: ErrorCode,
    }

    /// Accepts losses of records, and discards unused copies, as one broker's DescribeHealth has named them.
    pub struct ClearFindingsRequest<'a>: request 10_110 -> ClearFindingsResponse<'r>, versions 0..=0, flexible 0;
    {
        /// The notes of the losses.
        losses: Array<'a, &'a str>,
        /// The paths of the copies. One that is no unused copy by now is left alone.
        copies: Array<'a, &'a str>,
    }

    /// The outcome. After an error, the request can be repeated.
    pub struct ClearFindingsResponse<'a>: response 10_110, versions 0..=0, flexible 0;
    {
        /// The error, if any.
        error_code: ErrorCode,
        /// Its details.
        error_message: Option<Cow<'a, str>> [0.., nullable 0..],
        /// The paths of the copies that were removed.
        discarded: Array<'a, Cow<'a, str>>,
    }
}
