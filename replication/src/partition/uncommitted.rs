//! Keeps a broker's uncommitted bytes to a part of its disk's free space.
//!
//! Retention deletes only committed records, and a record is committed only when followers have room for it.
//! If each broker's disk were full of its own uncommitted records, none could ever make room.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use engine::ids::Offset;

/// The broker's uncommitted bytes count this many times against the free space: its peers have as many.
const WEIGHT: u64 = 3;
/// A partition with less than this part of the free space uncommitted goes on beyond that, until
/// the broker has as much as is free. Thousands of such partitions would fill the disk otherwise.
const SMALL_PART: u64 = 4_096;

/// The bytes that the leaders of one shard have above their high watermarks.
pub(super) struct OfShard {
    bytes: Cell<u64>,
    /// The sum over all shards, in whole mebibytes, so that they seldom write to it.
    mib_of_broker: Arc<AtomicU64>,
}

impl OfShard {
    pub(super) fn new(mib_of_broker: Arc<AtomicU64>) -> OfShard {
        OfShard { bytes: Cell::new(0), mib_of_broker }
    }

    fn exchange(&self, old: u64, new: u64) {
        let before = self.bytes.replace(self.bytes.get() + new - old);
        let more = (self.bytes.get() >> 20).wrapping_sub(before >> 20);
        if more != 0 {
            self.mib_of_broker.fetch_add(more, Ordering::Relaxed);
        }
    }
}

/// An estimate of the bytes that a leader has appended above its high watermark.
pub(super) struct Uncommitted {
    bytes: Cell<u64>,
    high_watermark: Cell<Offset>,
    of_shard: Rc<OfShard>,
}

impl Uncommitted {
    pub(super) fn new(of_shard: Rc<OfShard>) -> Uncommitted {
        Uncommitted { bytes: Cell::new(0), high_watermark: Cell::new(Offset::ZERO), of_shard }
    }

    /// Whether another batch may follow. The partition's own bytes count once more, so that the one
    /// that is furthest ahead stops first. A partition that `is_followed` by enough replicas may always
    /// have one batch under way: the backlog of others is not its fault.
    pub(super) fn fits(&self, free_bytes: u64, is_followed: impl FnOnce() -> bool) -> bool {
        let of_broker = self.of_shard.mib_of_broker.load(Ordering::Relaxed) << 20;
        match self.bytes.get() {
            own if own <= free_bytes / SMALL_PART => {
                of_broker <= free_bytes || (own == 0 && is_followed())
            }
            own => of_broker * WEIGHT + own <= free_bytes,
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.get()
    }

    pub(super) fn on_append(&self, bytes: usize) {
        self.set(self.bytes.get() + bytes as u64);
    }

    /// Takes all offsets below `end` to be equally large.
    pub(super) fn on_watermark(&self, high_watermark: Offset, end: Offset) {
        let before = self.high_watermark.replace(high_watermark);
        if self.bytes.get() > 0 {
            let above = |offset: Offset| u128::from(end.value().saturating_sub(offset.value()));
            let left = above(high_watermark.max(before));
            self.set((u128::from(self.bytes.get()) * left / above(before).max(1)) as u64);
        }
    }

    /// This broker does not lead any more.
    pub(super) fn clear(&self) {
        self.set(0);
    }

    fn set(&self, bytes: u64) {
        self.of_shard.exchange(self.bytes.replace(bytes), bytes);
    }
}

impl Drop for Uncommitted {
    fn drop(&mut self) {
        self.clear();
    }
}

#[test]
fn thousands_of_partitions_leave_half_of_the_disk() {
    const DISK: u64 = 1 << 30;
    let (of_shard, mut free) = (Rc::new(OfShard::new(Arc::default())), DISK);
    let all = Vec::from_iter((0..10_000).map(|_| Uncommitted::new(of_shard.clone())));
    for partition in &all {
        if free > 0 && partition.fits(free, || false) {
            partition.on_append(1 << 20);
            free -= 1 << 20;
        }
    }
    assert_eq!(free, DISK / 2 - (1 << 20));
    assert!(all[9_999].fits(free, || true) && !all[0].fits(free, || true));
}
