//! The settings of the broker's own limits. A value of 0 follows the machine.

use std::time::Duration;

use engine::batch::STORED_BYTES_MAX;
use engine::checkpoint::PRODUCERS_MAX;

use super::settings::{Apply, Setting, Values, millis, row};

/// The least request memory and coordinator state: a smaller value could not hold one usual request.
const POOL_BYTES_MIN: usize = 1 << 20;

/// The limits that have no other place in the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LimitsConfig {
    /// `memory.bytes`. The process replaces 0 by the memory that it finds.
    pub memory_bytes: usize,
    /// `coordinator.state.bytes.max`.
    pub coordinator_bytes_max: usize,
    /// `batch.decompressed.bytes.max`.
    pub decompressed_bytes_max: usize,
    /// `connections.max.stall.ms`.
    pub stall_max: Duration,
    /// `audit.log.bytes.per.second`.
    pub audit_bytes_per_second: u64,
}

impl Default for LimitsConfig {
    fn default() -> LimitsConfig {
        LimitsConfig {
            memory_bytes: 0,
            coordinator_bytes_max: 0,
            decompressed_bytes_max: 0,
            stall_max: Duration::from_secs(30),
            audit_bytes_per_second: 48_000,
        }
    }
}

fn pool_bytes(given: i64) -> usize {
    if given == 0 { 0 } else { POOL_BYTES_MIN.max(given as usize) }
}

pub(super) const MEMORY: Setting = row(
    "memory.bytes",
    Values::Number(0, 1 << 46),
    "0",
    "bytes",
    "The memory that the default limits add up to; 0: that of the machine or the cgroup.",
    Apply::Number(|config, n| config.limits.memory_bytes = n as usize),
);

pub(super) const REQUESTS: Setting = row(
    "shard.queued.bytes.max",
    Values::Number(0, 1 << 40),
    "0",
    "bytes",
    "Memory for one shard's requests and responses; 0: it follows memory.bytes.",
    Apply::Number(|config, n| config.shard_queued_bytes_max = pool_bytes(n)),
);

pub(super) const STALL: Setting = row(
    "connections.max.stall.ms",
    Values::Number(1_000, i32::MAX as i64),
    "30000",
    "milliseconds",
    "How long a transfer may stand still while it holds scarce memory or a deleted segment.",
    Apply::Number(|config, n| config.limits.stall_max = millis(n)),
);

pub(super) const PRODUCERS: Setting = row(
    "shard.producers.max",
    Values::Number(0, 1 << 30),
    "0",
    "producers",
    "Idempotent producers that each shard adds to the broker's table; 0: it follows memory.bytes.",
    Apply::Number(|config, n| config.shard_producers_max = n as usize),
);

pub(super) const PARTITION_PRODUCERS: Setting = row(
    "partition.producers.max",
    Values::Number(1, PRODUCERS_MAX as i64),
    "1000000",
    "producers",
    "Most idempotent producers of one partition; use the same value on all brokers.",
    Apply::Number(|config, n| config.engine.producers_max = n as usize),
);

pub(super) const COORDINATORS: Setting = row(
    "coordinator.state.bytes.max",
    Values::Number(0, 1 << 40),
    "0",
    "bytes",
    "Memory for groups, offsets and transactions; 0: it follows memory.bytes.",
    Apply::Number(|config, n| config.limits.coordinator_bytes_max = pool_bytes(n)),
);

pub(super) const DECOMPRESSED: Setting = row(
    "batch.decompressed.bytes.max",
    Values::Number(0, STORED_BYTES_MAX as i64),
    "0",
    "bytes",
    "Largest size to which a producer's batch may decompress; 0: it follows memory.bytes.",
    Apply::Number(|config, n| config.limits.decompressed_bytes_max = n as usize),
);

pub(super) const AUDIT_RATE: Setting = row(
    "audit.log.bytes.per.second",
    Values::Number(1, i32::MAX as i64),
    "48000",
    "bytes per second",
    "How fast one client's changes may grow the audit trail, after a burst of 100 seconds.",
    Apply::Number(|config, n| config.limits.audit_bytes_per_second = n as u64),
);
