//! The settings by which a cluster heals itself: stalled disks, elections after a crash, and the scrubber.

use std::time::Duration;

use super::settings::{Values, duration, number, section};

section! {
    /// The settings of one node.
    pub struct HealingConfig in healing {
        STALL_TIMEOUT => stall_timeout: Duration = duration,
            "log.dir.stall.timeout.ms", Values::Number(100, i32::MAX as i64), "3000", "milliseconds",
            "How long a log directory may complete no write before other nodes take over its work.";
        RECOVERY_TIMEOUT => recovery_timeout: Duration = duration,
            "unclean.recovery.timeout.ms", Values::Number(0, i32::MAX as i64), "10000", "milliseconds",
            "How long an unclean election, or one after a crash of all replicas, waits for more logs to compare.";
        SCRUB_INTERVAL => scrub_interval: Option<Duration> = interval,
            "log.scrub.interval.ms", Values::Number(0, 1 << 42), "604800000", "milliseconds",
            "How often the scrubber reads all stored records from the device; 0: only on demand.";
        SCRUB_RATE => scrub_bytes_per_second: u64 = number,
            "log.scrub.bytes.per.second", Values::Number(1 << 10, 1 << 40), "16777216", "bytes",
            "Most bytes that the scrubber reads from one log directory in a second.";
    }
}

/// `None` for 0.
fn interval(text: &str) -> Result<Option<Duration>, String> {
    duration(text).map(|interval| (!interval.is_zero()).then_some(interval))
}
