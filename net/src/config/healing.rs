//! The settings by which a cluster heals itself: stalled disks, elections after a crash, and the scrubber.

use std::time::Duration;

use super::Shown;
use super::settings::{Apply, Setting, Values, row};

/// The settings of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HealingConfig {
    /// `log.dir.stall.timeout.ms`.
    pub stall_timeout: Duration,
    /// `unclean.recovery.timeout.ms`.
    pub recovery_timeout: Duration,
    /// `log.scrub.interval.ms`; `None`: only on demand.
    pub scrub_interval: Option<Duration>,
    /// `log.scrub.bytes.per.second`.
    pub scrub_bytes_per_second: u64,
}

impl HealingConfig {
    /// The values among [resolved](super::Resolved::shown) settings. A missing one has its default.
    pub fn of(settings: &[Shown]) -> HealingConfig {
        let millis = |setting: &Setting| Duration::from_millis(setting.number_in(settings) as u64);
        HealingConfig {
            stall_timeout: millis(&STALL_TIMEOUT),
            recovery_timeout: millis(&RECOVERY_TIMEOUT),
            scrub_interval: Some(millis(&SCRUB_INTERVAL)).filter(|it| !it.is_zero()),
            scrub_bytes_per_second: SCRUB_RATE.number_in(settings) as u64,
        }
    }
}

pub(super) const STALL_TIMEOUT: Setting = row(
    "log.dir.stall.timeout.ms",
    Values::Number(100, i32::MAX as i64),
    "3000",
    "milliseconds",
    "How long a log directory may complete no write before other nodes take over its work.",
    Apply::Checked,
);

pub(super) const RECOVERY_TIMEOUT: Setting = row(
    "unclean.recovery.timeout.ms",
    Values::Number(0, i32::MAX as i64),
    "10000",
    "milliseconds",
    "How long an unclean election, or one after a crash of all replicas, waits for more logs to compare.",
    Apply::Checked,
);

pub(super) const SCRUB_INTERVAL: Setting = row(
    "log.scrub.interval.ms",
    Values::Number(0, 1 << 42),
    "604800000",
    "milliseconds",
    "How often the scrubber reads all stored records from the device; 0: only on demand.",
    Apply::Checked,
);

pub(super) const SCRUB_RATE: Setting = row(
    "log.scrub.bytes.per.second",
    Values::Number(1 << 10, 1 << 40),
    "16777216",
    "bytes",
    "Most bytes that the scrubber reads from one log directory in a second.",
    Apply::Checked,
);
