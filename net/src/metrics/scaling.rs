//! How a broker uses its shards.

use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};

/// The figures of one broker.
#[derive(Debug)]
pub struct Scaling {
    /// The first so many shards are active.
    pub active: AtomicUsize,
    /// Partitions that have moved to another shard.
    pub moves: AtomicU64,
    /// Attempts to move one that were given up, because it was busy.
    pub postponed: AtomicU64,
    /// The memory for the connections of each active shard; 0 if the placement is fixed.
    pub budget_bytes: AtomicUsize,
    /// By shard, in thousandths.
    loads: Vec<AtomicU32>,
}

impl Scaling {
    pub(super) fn new(shards: usize) -> Scaling {
        let (moves, postponed, budget_bytes) = Default::default();
        let loads = (0..shards).map(|_| AtomicU32::new(0)).collect();
        Scaling { active: shards.into(), moves, postponed, budget_bytes, loads }
    }

    /// The part of a core that each shard has lately kept busy.
    pub fn loads(&self) -> impl Iterator<Item = f64> {
        self.loads.iter().map(|load| f64::from(load.load(Ordering::Relaxed)) / 1_000.0)
    }

    pub(crate) fn set_load(&self, shard: usize, load: f64) {
        self.loads[shard].store((load * 1_000.0).round() as u32, Ordering::Relaxed);
    }
}
