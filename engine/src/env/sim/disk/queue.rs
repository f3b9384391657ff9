//! The bandwidth and the latency of a simulated device.

use std::time::Duration;

use super::Op;
use crate::time::Instant;

/// The speed of a device. It moves the bytes of its requests in the order of their arrival, and then each takes the latency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Speed {
    /// Its bandwidth, which reads and writes share.
    pub bytes_per_second: u64,
    /// The latency of a request. Any number of them wait for it side by side. A flush takes it twice, because the file
    /// system commits its journal in two writes.
    pub latency: Duration,
    /// The time for which each request and flush occupies the device beyond its bytes, as the seek of a hard disk does.
    pub per_request: Duration,
}

#[derive(Default)]
pub(in super::super) struct DeviceQueue {
    pub speed: Option<Speed>,
    pub written_bytes: u64,
    pub read_bytes: u64,
    /// The device is occupied until then.
    free_at: Instant,
}

impl DeviceQueue {
    /// The time that the device needs for an operation that begins `now`. One of the page cache needs none.
    pub(super) fn time_of(&mut self, op: &Op, now: Instant) -> Duration {
        let (bytes, latencies) = match op {
            Op::Write { bytes, .. } | Op::PutDirect { bytes, .. } => {
                self.written_bytes += bytes.len() as u64;
                (bytes.len() as u64, 1)
            }
            Op::Read { len, .. } => {
                self.read_bytes += *len as u64;
                (*len as u64, 1)
            }
            Op::Sync { .. } | Op::SyncDir { .. } | Op::SyncVolume { .. } => (0, 2),
            _ => return Duration::ZERO,
        };
        let Some(speed) = self.speed else { return Duration::ZERO };
        let moving = Duration::from_secs_f64(bytes as f64 / speed.bytes_per_second as f64);
        self.free_at = self.free_at.max(now).after(moving + speed.per_request);
        self.free_at.since(now) + speed.latency * latencies
    }
}
