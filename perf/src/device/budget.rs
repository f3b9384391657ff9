//! Bounds the disk space of a long run at peak throughput, by size-based retention.

use std::path::Path;
use std::time::Duration;

use nix::sys::statvfs::statvfs;

use crate::error::{PerfError, named};

/// The assumed limit of a load over loopback, in bytes per second. A turn that stays within the
/// budget at this rate needs no retention.
const RATE_MAX: f64 = 3e9;
/// Kafka's minimum of `segment.bytes`.
const SEGMENT_BYTES_MIN: u64 = 1 << 20;
/// Its default.
const SEGMENT_BYTES_MAX: u64 = 1 << 30;

/// The bytes that a turn may keep on disk.
#[derive(Clone, Copy, Debug)]
pub struct Budget(pub u64);

/// The retention of one log.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// `segment.bytes`.
    pub segment_bytes: u64,
    /// `retention.bytes`. A log holds up to one segment more.
    pub retention_bytes: u64,
}

impl Budget {
    /// `wanted` bytes, or two thirds of the free space in `dir` if that is less.
    pub fn within(dir: &Path, wanted: u64) -> Result<Budget, PerfError> {
        let found = statvfs(dir).map_err(|errno| named("examining", dir)(errno.into()))?;
        Ok(Budget(wanted.min(found.blocks_available() * found.fragment_size() / 3 * 2)))
    }

    /// Whether a load of this duration could exceed it.
    pub fn limits(self, time: Duration) -> bool {
        time.as_secs_f64() * RATE_MAX > self.0 as f64
    }

    /// Divides it among `logs`. A quarter stays free for the writes between two retention checks.
    pub fn retention(self, logs: usize) -> Retention {
        let share = self.0 / logs as u64;
        Retention {
            segment_bytes: (share / 4).clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX),
            retention_bytes: share / 2,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_turns_stay_within_the_budget_and_short_ones_keep_the_defaults() {
        let budget = Budget(10 << 30);
        assert!(budget.limits(Duration::from_secs(60)) && !budget.limits(Duration::from_secs(3)));
        for logs in [1, 6, 18, 1_000] {
            let each = budget.retention(logs);
            assert!((each.retention_bytes + each.segment_bytes) * logs as u64 <= budget.0 / 4 * 3);
        }
    }
}
