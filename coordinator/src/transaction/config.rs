//! The settings of the transaction machine. `net` fills them from the operator's settings.

use std::time::Duration;

/// Kafka's names in brackets; the defaults are Kafka's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionConfig {
    /// Longest timeout that a producer may ask for (`transaction.max.timeout.ms`).
    pub timeout_max: Duration,
    /// How long an unused transactional id is kept (`transactional.id.expiration.ms`).
    pub id_expiration: Duration,
    /// How often the machine looks for such ids
    /// (`transaction.remove.expired.transaction.cleanup.interval.ms`).
    pub id_expiration_check: Duration,
    /// Most bytes of records that one request may write; at most the batch that the internal topic
    /// takes (its `max.message.bytes`). Bounds the partitions of one transaction.
    pub records_bytes_max: usize,
}

impl Default for TransactionConfig {
    fn default() -> TransactionConfig {
        TransactionConfig {
            timeout_max: Duration::from_secs(15 * 60),
            id_expiration: Duration::from_secs(7 * 24 * 3600),
            id_expiration_check: Duration::from_secs(3600),
            records_bytes_max: 1 << 20,
        }
    }
}

/// Most tombstones that one step of expiry writes.
pub(crate) const TOMBSTONES_MAX: usize = 1_000;

/// Most ids that one step of expiry looks at: a millisecond or two.
pub(crate) const LOOKS_MAX: usize = 10_000;

/// Pause between two steps of expiry, so that requests get their turn.
pub(crate) const STEP_PAUSE: Duration = Duration::from_millis(10);
