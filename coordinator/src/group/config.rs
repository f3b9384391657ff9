//! The settings of groups. `net` fills them from the operator's settings.

use std::time::Duration;

use super::consumer::ConsumerConfig;
use super::share::ShareConfig;
use super::streams::StreamsConfig;

/// Kafka's names in brackets; the defaults are Kafka's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    /// Shortest session that a member may ask for (`group.min.session.timeout.ms`).
    pub session_min: Duration,
    /// Longest session that a member may ask for (`group.max.session.timeout.ms`).
    pub session_max: Duration,
    /// Most members of one group (`group.max.size`).
    pub members_max: usize,
    /// How long a group that was empty waits for more members before its first generation
    /// (`group.initial.rebalance.delay.ms`).
    pub initial_rebalance_delay: Duration,
    /// Longest metadata of an offset, in characters as Kafka counts them, UTF-16 units
    /// (`offset.metadata.max.bytes`).
    pub offset_metadata_max: usize,
    /// How long unused offsets are kept (`offsets.retention.minutes`).
    pub offsets_retention: Duration,
    /// How often to check for such offsets (`offsets.retention.check.interval.ms`).
    pub offsets_retention_check: Duration,
    /// Most bytes of records that one request may write; at most the largest batch of the internal
    /// topic (its `max.message.bytes`).
    pub records_bytes_max: usize,
    /// The settings of share groups.
    pub share: ShareConfig,
    /// The settings of streams groups.
    pub streams: StreamsConfig,
    /// The settings of groups of the consumer protocol.
    pub consumer: ConsumerConfig,
}

impl Default for GroupConfig {
    fn default() -> GroupConfig {
        GroupConfig {
            session_min: Duration::from_secs(6),
            session_max: Duration::from_secs(30 * 60),
            members_max: i32::MAX as usize,
            initial_rebalance_delay: Duration::from_secs(3),
            share: ShareConfig::default(),
            streams: StreamsConfig::default(),
            offset_metadata_max: 4096,
            offsets_retention: Duration::from_secs(10_080 * 60),
            offsets_retention_check: Duration::from_secs(600),
            records_bytes_max: RECORDS_BYTES_MAX,
            consumer: ConsumerConfig::default(),
        }
    }
}

/// The default of [`GroupConfig::records_bytes_max`], and the most metadata of a group that changes its protocol.
pub const RECORDS_BYTES_MAX: usize = 1 << 20;

/// How long a new member's first JoinGroup may be parked: it cannot send heartbeats before, so
/// nothing else would tell that it is gone. Kafka's `NEW_MEMBER_JOIN_TIMEOUT_MS`.
pub const NEW_MEMBER_JOIN: Duration = Duration::from_secs(5 * 60);

/// Most tombstones that one step of expiry, or of forgetting topics, writes.
pub const TOMBSTONES_MAX: usize = 1_000;

/// Most groups and offsets that one such step looks at: a millisecond or two.
pub const LOOKS_MAX: usize = 10_000;

/// Pause between two such steps, so that requests get their turn.
pub const STEP_PAUSE: Duration = Duration::from_millis(10);

/// Most members that join a classic group, whatever `group.max.size` says. Each takes more than 64 bytes
/// of the group's one record, so a larger group could never store its assignment.
pub const MEMBERS_MAX: usize = RECORDS_BYTES_MAX / 64;
