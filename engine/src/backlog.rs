//! The memory that waits for one device on one shard: the journal's frames, bulk that is not flushed yet, and
//! the part of the cache that is unwritten beyond its allowance. Writers wait while it is above its limit.

use std::cell::Cell;

use crate::wait::Watch;

/// The counts, in bytes.
pub(crate) struct Backlog {
    /// Frames and bulk.
    pending: Cell<usize>,
    /// The cache's slabs that hold an unwritten batch.
    dirty: Cell<usize>,
    /// So many of those wait for nothing: their writes are deferred on purpose.
    allowance: usize,
    /// Rises when the bytes decrease.
    pub drained: Watch,
}

impl Backlog {
    pub fn new(allowance: usize) -> Backlog {
        Backlog { pending: Cell::new(0), dirty: Cell::new(0), allowance, drained: Watch::new(0) }
    }

    pub fn bytes(&self) -> usize {
        self.pending.get() + self.dirty.get().saturating_sub(self.allowance)
    }

    pub fn add(&self, bytes: usize) {
        self.pending.update(|before| before + bytes);
    }

    pub fn remove(&self, bytes: usize) {
        self.subtract(&self.pending, bytes);
    }

    pub fn add_dirty(&self, bytes: usize) {
        self.dirty.update(|before| before + bytes);
    }

    pub fn remove_dirty(&self, bytes: usize) {
        self.subtract(&self.dirty, bytes);
    }

    fn subtract(&self, count: &Cell<usize>, bytes: usize) {
        count.set(count.get().checked_sub(bytes).expect("no more is removed than was added"));
        self.drained.raise(self.drained.value() + 1);
    }

    /// Whether three quarters of the allowance are dirty, and at least `bytes_min`.
    pub fn is_mostly_dirty(&self, bytes_min: usize) -> bool {
        self.dirty.get() > bytes_min.max(self.allowance / 4 * 3)
    }
}

#[test]
fn dirty_memory_counts_only_beyond_its_allowance() {
    let backlog = Backlog::new(100);
    backlog.add(7);
    backlog.add_dirty(80);
    assert_eq!((backlog.bytes(), backlog.is_mostly_dirty(0)), (7, true));
    backlog.add_dirty(30);
    assert_eq!(backlog.bytes(), 17);
    backlog.remove_dirty(40);
    assert_eq!((backlog.bytes(), backlog.is_mostly_dirty(0)), (7, false));
}
