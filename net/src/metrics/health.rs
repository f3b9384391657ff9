//! The troubles that a broker is healing by itself, for the status and the metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use coordinator::controller::DirState;
use engine::ids::TopicPartition;
use engine::time::Timestamp;

/// The figures of the whole broker.
#[derive(Debug, Default)]
pub struct Health {
    /// The damaged replicas, each with the reason why it is not repaired yet.
    damaged: Mutex<BTreeMap<TopicPartition, String>>,
    /// Replicas whose damage was repaired by range.
    pub repairs: AtomicU64,
    /// The bytes that those repairs have taken from other replicas.
    pub repair_bytes: AtomicU64,
    /// The partitions whose clients it sends away, because it is cut off from the cluster.
    pub resigned: AtomicU64,
    /// The leaderships that it has handed over because no follower reached it.
    pub handovers: AtomicU64,
    handed_over_at: Mutex<Option<Timestamp>>,
    /// Its replicas whose election waits for the logs of other replicas.
    pub awaiting_logs: AtomicU64,
    /// The replicas that were offline when its last scrub began.
    pub unscrubbed: AtomicU64,
    /// The losses of records that no operator has accepted.
    pub losses: AtomicU64,
    /// The directories with records that it neither serves nor removes.
    pub unused_copies: AtomicU64,
    unreleased: Mutex<BTreeSet<PathBuf>>,
}

impl Health {
    /// The old copies of rebuilt replicas that it cannot remove by itself.
    pub(crate) fn unreleased(&self) -> MutexGuard<'_, BTreeSet<PathBuf>> {
        self.unreleased.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// When it last handed leaderships over.
    pub fn handed_over_at(&self) -> MutexGuard<'_, Option<Timestamp>> {
        self.handed_over_at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The damaged replicas, each with the reason why it is not repaired yet.
    pub fn damaged(&self) -> MutexGuard<'_, BTreeMap<TopicPartition, String>> {
        self.damaged.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The figures of one log directory.
#[derive(Clone, Debug, Default)]
pub struct DirHealth {
    /// Its progress. A standalone broker does not examine that.
    pub state: DirState,
    /// How long it has completed no write although one is due.
    pub stalled_for: Duration,
    /// The median time of its last probes, which are small synced writes.
    pub probe_time: Option<Duration>,
    /// The work of its disk in the last seconds.
    pub disk_use: Option<DiskUse>,
    /// The pass of the scrubber that runs.
    pub scrub: Option<ScrubProgress>,
    /// An operator has asked for a pass, and it has not begun yet.
    pub is_scrub_wanted: bool,
    /// When the last pass ended.
    pub scrubbed_at: Option<Timestamp>,
    /// The damaged places that the running pass has found, or else the last one.
    pub scrub_findings: u64,
    /// The segments that it could not read at all.
    pub scrub_skipped: u64,
    /// The bytes that the scrubber has read since the broker's start.
    pub scrubbed_bytes: u64,
}

/// The work that the logs of a directory have given its disk in the last seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUse {
    /// The part of the time in which a write or a flush was in flight.
    pub busy_percent: u8,
    /// The bytes of batches per second that leaders and followers have appended.
    pub appended_rate: u64,
    /// The bytes per second that were written to segments and to the synced journal.
    pub written_rate: u64,
}

/// How far a pass of the scrubber has come.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScrubProgress {
    /// The bytes that it has read.
    pub bytes: u64,
    /// The bytes of all logs when it began.
    pub total_bytes: u64,
}
