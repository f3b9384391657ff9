//! Replication settings, with the reason for each default.

use std::time::Duration;

/// Settings of one broker that all its partitions and fetchers share.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicationConfig {
    /// `replica.lag.time.max.ms`: a replica that has not caught up for this long leaves the ISR.
    /// Kafka uses 30 s, because there the setting also detects dead brokers. Here a dead broker is
    /// fenced when its session ends (1.5 s), so the setting only affects slow replicas. 10 s is far
    /// above any pause of a healthy disk, and bounds how long one slow replica delays producers.
    pub lag_max: Duration,
    /// `replica.fetch.wait.max.ms`: how long a leader holds a fetch when it has nothing new. This
    /// is only the stream's heartbeat, since no change waits for it. 500 ms as in Kafka.
    pub fetch_wait_max: Duration,
    /// `replica.fetch.response.max.bytes`: about how many bytes one response holds. Kafka: 10 MiB.
    pub fetch_bytes_max: usize,
    /// `replica.fetch.max.bytes`: about how many bytes of one partition. Kafka: 1 MiB.
    pub partition_bytes_max: usize,
    /// Most fetches in flight per stream, at least 2. All but one may wait at the leader, and the last is free
    /// for a promise. A leader goes by its own value, so no release may have a lower one than another.
    pub in_flight_max: usize,
    /// Pause after the first failed fetch or proposal, doubled with each further one …
    pub back_off_min: Duration,
    /// … up to this.
    pub back_off_max: Duration,
}

impl Default for ReplicationConfig {
    fn default() -> ReplicationConfig {
        ReplicationConfig {
            lag_max: Duration::from_secs(10),
            fetch_wait_max: Duration::from_millis(500),
            fetch_bytes_max: 10 << 20,
            partition_bytes_max: 1 << 20,
            in_flight_max: 4,
            back_off_min: Duration::from_millis(20),
            back_off_max: Duration::from_secs(1),
        }
    }
}

impl ReplicationConfig {
    /// The pause after so many failures in a row (at least one).
    pub(crate) fn back_off(&self, failures: u32) -> Duration {
        let doubled = self.back_off_min.saturating_mul(1 << failures.saturating_sub(1).min(16));
        doubled.min(self.back_off_max)
    }
}
