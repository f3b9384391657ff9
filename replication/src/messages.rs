//! The requests and responses of replication, as data. net encodes and decodes them; this module
//! knows no wire format.

use std::time::Duration;

use engine::epochs::EpochEnd;
use engine::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, TopicPartition};

use crate::role::PartitionEpoch;

/// A leader's request to the controller to change the ISR (Kafka's AlterPartition). The controller
/// accepts it if both epochs are current, this broker leads, and every member has the given broker
/// epoch and is neither fenced nor shutting down. A proposal of the unchanged ISR must be accepted
/// and must raise the partition epoch: a leader uses that to invalidate an older proposal.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub struct AlterIsr {
    /// Number of this attempt within the leader epoch, to match the response.
    pub attempt: u64,
    /// The leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The version of the partition that this builds on.
    pub partition_epoch: PartitionEpoch,
    /// The new ISR with each member's broker epoch; `None` for this broker itself, or for a member
    /// that has not fetched in this leader epoch.
    pub isr: Vec<(BrokerId, Option<BrokerEpoch>)>,
}

/// The result of a proposal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum IsrAnswer {
    /// It is committed.
    Accepted {
        /// The new partition epoch.
        partition_epoch: PartitionEpoch,
        /// The new ISR.
        isr: Vec<BrokerId>,
    },
    /// Refused: a member is fenced, is shutting down or has registered again (INELIGIBLE_REPLICA).
    Ineligible,
    /// Refused: the proposal builds on an older partition epoch or leader epoch
    /// (INVALID_UPDATE_VERSION, FENCED_LEADER_EPOCH). The current one is on its way to this broker.
    Stale,
    /// The result is unknown: no response, or no controller (NOT_CONTROLLER, time-outs, lost
    /// connections).
    Unknown,
}

/// The end of a follower's log, which the leader compares with its own log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Position {
    /// Log end offset: where to go on.
    pub offset: Offset,
    /// Epoch of the last record; `None` in a log without records.
    pub last_epoch: Option<LeaderEpoch>,
}

/// One request of a fetch stream. On the wire a Fetch: `session` and `seq` are the session id and
/// epoch.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub struct FetchAsk {
    /// Identifies the follower's stream. Each lost connection starts a new session.
    pub session: u64,
    /// Number within the stream, from 0. The request 0 names every partition with its position.
    pub seq: u64,
    /// Partitions whose state has changed. The others continue as before.
    pub parts: Vec<FetchPart>,
    /// Partitions that left the stream.
    pub forgotten: Vec<TopicPartition>,
    /// Approximate limit for the response, in bytes.
    pub bytes_max: usize,
    /// Approximate limit per partition, in bytes.
    pub partition_bytes_max: usize,
    /// How long to wait for news.
    pub wait_max: Duration,
}

/// One partition's entry in a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FetchPart {
    /// The partition.
    pub id: TopicPartition,
    /// The follower's leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The version of the partition that the follower knows.
    pub partition_epoch: PartitionEpoch,
    /// Puts the cursor here; `None`: the cursor goes on (fetch offset -1 on the wire).
    pub position: Option<Position>,
    /// The promise: everything below is durable on the follower, in the class of the topic.
    pub durable_end: Offset,
    /// The follower has durably deleted everything below. [`Offset::MAX`] from a release that does not say.
    pub log_start: Offset,
    /// The follower has compacted everything below; likewise.
    pub cleaned: Offset,
    /// The bytes that its disk had free for the log at a recent write. Only a compacted log says so.
    pub free_bytes: Option<u64>,
}

/// A partition's entry together with its sender, as the leader receives it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaFetch {
    /// The replica that fetches.
    pub replica: BrokerId,
    /// The replica's broker epoch.
    pub broker_epoch: BrokerEpoch,
    /// The partition's entry.
    pub part: FetchPart,
}

/// One partition's entry in a response. `B`: bytes of whole batches, possibly none.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AnswerPart<B> {
    /// The partition.
    pub id: TopicPartition,
    /// The leader's high watermark; 0 with a failure.
    pub high_watermark: Offset,
    /// The leader's first readable offset; 0 with a failure.
    pub log_start: Offset,
    /// Every replica has compacted everything below. [`Offset::MAX`] from a release that does not say.
    pub cleaned: Offset,
    /// The leader's log is not compacted, and never was. False from a release that does not say.
    pub is_uncompacted: bool,
    /// The leader's [`engine::log::Log::aged`]. 0 from a release that does not say.
    pub aged: Offset,
    /// The batches, a divergence or an error.
    pub outcome: Outcome<B>,
}

/// The result of fetching one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome<B> {
    /// Batches from the cursor on; `None` when only the head has changed.
    Records(Option<B>),
    /// The follower's log diverges from the leader's. Holds the largest epoch not above the
    /// follower's last one, and its end on the leader.
    Diverging(EpochEnd),
    /// The fetch failed and the cursor is lost: the follower must send its position again.
    Failed(FetchFault),
}

/// Why a leader does not serve a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FetchFault {
    /// This broker does not lead the partition, or has not heard of it (NOT_LEADER_OR_FOLLOWER,
    /// UNKNOWN_TOPIC_ID).
    #[error("this broker does not lead the partition")]
    NotLeader,
    /// The follower is in an older leader epoch (FENCED_LEADER_EPOCH).
    #[error("the leader epoch is over")]
    Fenced,
    /// The follower is in a newer leader epoch than this broker (UNKNOWN_LEADER_EPOCH).
    #[error("the leader epoch is not known here yet")]
    UnknownEpoch,
    /// The follower is not one of the replicas, or its registration is not the latest
    /// (UNKNOWN_LEADER_EPOCH, STALE_BROKER_EPOCH).
    #[error("the sender is not a replica of this partition, in this registration")]
    NotReplica,
    /// The follower must send its position before it may continue.
    #[error("the position is not known")]
    Unpositioned,
    /// The position is outside of the leader's log (OFFSET_OUT_OF_RANGE).
    #[error("the position is outside {start}..={end}")]
    OutOfRange {
        /// First readable offset of the leader.
        start: Offset,
        /// Log end offset of the leader.
        end: Offset,
    },
    /// The leader cannot read its log (KAFKA_STORAGE_ERROR).
    #[error("the leader cannot read its log")]
    Storage,
}
