//! Keeps a leader's uncommitted bytes to a small part of its disk's free space.
//!
//! Retention deletes only committed records, and a record is committed only when followers have room for it.
//! If each broker's disk were full of its own uncommitted records, none could ever make room.

use std::cell::Cell;
use std::rc::Rc;

use engine::ids::Offset;

/// The uncommitted bytes of a shard and of the partition count this many times against the free space.
/// One partition stops at a 64th. Its own bytes count twice, so that those that keep up go on.
const WEIGHT: u64 = 32;

/// An estimate of the bytes that a leader has appended above its high watermark.
pub(super) struct Uncommitted {
    bytes: Cell<u64>,
    high_watermark: Cell<Offset>,
    of_shard: Rc<Cell<u64>>,
}

impl Uncommitted {
    pub fn new(of_shard: Rc<Cell<u64>>) -> Uncommitted {
        Uncommitted { bytes: Cell::new(0), high_watermark: Cell::new(Offset::ZERO), of_shard }
    }

    /// Whether another batch may follow. One is always taken.
    pub fn fits(&self, free_bytes: u64) -> bool {
        self.bytes.get() == 0 || (self.of_shard.get() + self.bytes.get()) * WEIGHT <= free_bytes
    }

    pub fn on_append(&self, bytes: usize) {
        self.set(self.bytes.get() + bytes as u64);
    }

    /// Takes all offsets below `end` to be equally large.
    pub fn on_watermark(&self, high_watermark: Offset, end: Offset) {
        let before = self.high_watermark.replace(high_watermark);
        if self.bytes.get() > 0 {
            let above = |offset: Offset| u128::from(end.value().saturating_sub(offset.value()));
            let left = above(high_watermark.max(before));
            self.set((u128::from(self.bytes.get()) * left / above(before).max(1)) as u64);
        }
    }

    /// This broker does not lead any more.
    pub fn clear(&self) {
        self.set(0);
    }

    fn set(&self, bytes: u64) {
        self.of_shard.update(|sum| sum + bytes - self.bytes.replace(bytes));
    }
}

impl Drop for Uncommitted {
    fn drop(&mut self) {
        self.clear();
    }
}
