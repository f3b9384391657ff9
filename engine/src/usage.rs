//! The figures of a store that other threads may read.

use std::sync::atomic::{AtomicU64, Ordering};

/// The memory and the disk space that a [`Store`](crate::Store) takes, and how often its cache helps.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Usage {
    /// Bytes of the cache.
    pub cache: Figure,
    /// Bytes of the journal's files.
    pub journal: Figure,
    /// Bytes that readers have got from the cache.
    pub hit_bytes: Figure,
    /// Bytes that they have got from segment files, through the page cache.
    pub missed_bytes: Figure,
}

/// A number that only its store's thread changes.
#[derive(Debug, Default)]
pub struct Figure(AtomicU64);

impl Figure {
    /// Its present value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    pub(crate) fn add(&self, amount: u64) {
        self.set(self.get() + amount);
    }

    pub(crate) fn subtract(&self, amount: u64) {
        self.set(self.get() - amount);
    }
}
