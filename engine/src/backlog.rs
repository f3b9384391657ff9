//! The memory that waits for one device on one shard: the journal's frames, bulk that is not flushed yet, and
//! the part of the cache that is unwritten beyond its allowance. Writers wait while it is above its limit:
//! that is a store's back-pressure.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;

use crate::disk::Disk;
use crate::env::Env;
use crate::time::Instant;
use crate::wait::{Semaphore, Watch};

/// A congested device that completes nothing for so long counts as stalled.
const STALLED_AFTER: Duration = Duration::from_millis(100);

/// The counts, in bytes.
pub(crate) struct Backlog {
    /// Frames and bulk.
    pending: Cell<usize>,
    /// The cache's slabs that hold an unwritten batch.
    dirty: Cell<usize>,
    /// So many of those wait for nothing: their writes are deferred on purpose.
    allowance: Cell<usize>,
    pub limit: Cell<usize>,
    disk: Disk,
    /// Rises when the bytes decrease.
    drained: Watch,
    /// How often it had drained when that was last seen to change, and the time then.
    last_drained: Cell<Option<(u64, Instant)>>,
    /// The writers that wait for it to drain.
    writers: Semaphore,
}

impl Backlog {
    pub(crate) fn new(disk: &Disk, limit: usize, allowance: usize) -> Rc<Backlog> {
        let (pending, dirty, drained, last_drained, writers) = Default::default();
        let (disk, limit, allowance) = (disk.clone(), limit.into(), allowance.into());
        Rc::new(Backlog { pending, dirty, allowance, limit, disk, drained, last_drained, writers })
    }

    pub(crate) fn resize(&self, limit: usize, allowance: usize) {
        self.limit.set(limit);
        self.allowance.set(allowance);
        self.drained.raise(self.drained.value() + 1);
    }

    fn bytes(&self) -> usize {
        self.pending.get() + self.dirty.get().saturating_sub(self.allowance.get())
    }

    /// The bytes of frames and bulk.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.pending.get()
    }

    pub(crate) fn add(&self, bytes: usize) {
        self.pending.update(|before| before + bytes);
    }

    pub(crate) fn remove(&self, bytes: usize) {
        self.subtract(&self.pending, bytes);
    }

    pub(crate) fn add_dirty(&self, bytes: usize) {
        self.dirty.update(|before| before + bytes);
    }

    pub(crate) fn remove_dirty(&self, bytes: usize) {
        self.subtract(&self.dirty, bytes);
    }

    fn subtract(&self, count: &Cell<usize>, bytes: usize) {
        count.set(count.get().checked_sub(bytes).expect("no more is removed than was added"));
        self.drained.raise(self.drained.value() + 1);
    }

    /// Whether logs should defer no write, well before writers have to wait.
    pub(crate) fn is_mostly_dirty(&self) -> bool {
        self.dirty.get() > (self.limit.get() / 4).max(self.allowance.get() / 4 * 3)
    }

    /// Whether a writer would have to wait for room.
    pub(crate) fn is_congested(&self) -> bool {
        self.bytes() > self.limit.get() || !self.writers.is_free()
    }

    /// Waits until it is within its limit, behind all earlier callers.
    pub(crate) async fn room(&self) {
        if self.is_congested() {
            let _turn = self.writers.take().await;
            self.drained_to(self.limit.get()).await;
        }
    }

    /// Whether there will be no room soon.
    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        let (excess, drained) =
            (self.bytes().saturating_sub(self.limit.get()), self.drained.value());
        let last = self.last_drained.get().filter(|(seen, _)| *seen == drained);
        let since = last.map_or(now, |(_, at)| at);
        self.last_drained.set((excess > 0).then_some((drained, since)));
        excess > self.limit.get() / 2 || now.since(since) >= STALLED_AFTER
    }

    /// Waits until it is stalled.
    pub(crate) async fn stalled(&self, env: &impl Env) {
        while !self.is_stalled(env.now()) {
            env.sleep_until(env.now().after(STALLED_AFTER / 2)).await;
        }
    }

    /// Waits until it has at most so many bytes, or the device has failed.
    pub(crate) async fn drained_to(&self, bytes: usize) {
        while self.bytes() > bytes && !self.disk.has_failed() {
            let drained = async { _ = self.drained.reach(self.drained.value() + 1).await };
            or(drained, async { _ = self.disk.failure().await }).await;
        }
    }
}

#[test]
fn dirty_memory_counts_only_beyond_its_allowance() {
    let backlog = Backlog::new(&Disk::default(), 0, 100);
    backlog.add(7);
    backlog.add_dirty(80);
    assert_eq!((backlog.bytes(), backlog.is_mostly_dirty()), (7, true));
    backlog.add_dirty(30);
    assert_eq!(backlog.bytes(), 17);
    backlog.remove_dirty(40);
    assert_eq!((backlog.bytes(), backlog.is_mostly_dirty()), (7, false));
}
