//! Whether the device of a log directory works. A failed write or sync is final: retrying a sync
//! can report success although the data is gone, so nothing more is acknowledged.

use std::cell::{Cell, RefCell};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::env::{Env, File, Space};
use crate::iosched::IoScheduler;
use crate::time::Timestamp;
use crate::wait::Watch;

/// Most bytes that are written between two looks at the free space.
const UNCHECKED_BYTES_MAX: u64 = 4 << 20;

/// A file takes whole blocks of this size.
pub(crate) const BLOCK_BYTES: u64 = 4 << 10;

/// Markers of open transactions leave this percentage of what their log's records leave of a volume's reserve.
/// It is below the coordinators' half, so that offset commits cannot keep a transaction from ending.
pub(crate) const MARKER_PERCENT: u16 = 40;
/// The same for other markers. It is above the coordinators' half, because a client can cause any number.
pub(crate) const EMPTY_MARKER_PERCENT: u16 = 60;
/// The same for a coordinator's decision. That is 45% of the reserve, so its markers have room too.
pub(crate) const DECISION_PERCENT: u16 = 90;

/// With less room than this beyond the reserve no write is deferred and no space reserved: a journal can only be
/// replayed if the segments have room for what they lack.
pub(crate) const ROOMY_BYTES: u64 = 256 << 20;

/// A look counts for so many milliseconds where no failing write tells that another program has taken the room.
const LOOK_MS_MAX: u64 = 50;

/// The bytes of the blocks that a file gains when it grows over `range`.
pub(crate) fn blocks_added(range: Range<u64>) -> u64 {
    range.end.next_multiple_of(BLOCK_BYTES) - range.start.next_multiple_of(BLOCK_BYTES)
}

/// The device under all logs of one shard's directory. Cloning shares it.
#[derive(Clone, Default)]
pub struct Disk(Rc<DiskState>);

#[derive(Default)]
struct DiskState {
    failed: RefCell<Option<String>>,
    /// Raised to 1 by the first failure.
    failure: Watch,
    /// Rises each time that a write which cannot be given up finds no room.
    starved: Watch,
    /// Bytes that may be written before the next look at the free space.
    unchecked: Cell<u64>,
    /// When [`Disk::expire_look`] last did so, in milliseconds.
    expired_at: Cell<i64>,
    /// The free bytes at the last look, and the reserve.
    space: Cell<Option<(u64, u64)>>,
    is_full: Cell<bool>,
    volume: Arc<Volume>,
}

/// The facts about a log directory's volume that all shards share.
#[derive(Default, Debug)]
pub struct Volume {
    /// The sums of all [`SpaceReservation`]s.
    promised_bytes: AtomicU64,
    promised_files: AtomicU64,
    /// The room for batches that are appended and not yet written.
    unwritten_bytes: AtomicU64,
    /// The last look of any shard found only the reserve. No shard may go by an earlier one.
    is_full: AtomicBool,
    /// That look found less than [`ROOMY_BYTES`] beyond the reserve.
    is_tight: AtomicBool,
    scheduler: Arc<IoScheduler>,
}

impl Volume {
    /// The scheduler of its device.
    pub fn scheduler(&self) -> &Arc<IoScheduler> {
        &self.scheduler
    }

    /// The bytes that no log keeps free.
    fn usable_bytes(&self, space: Space) -> u64 {
        let usable = space.usable_bytes.saturating_sub(self.promised_bytes.load(Ordering::Relaxed));
        usable.min(space.after_files(self.promised_files.load(Ordering::Relaxed)).usable_bytes)
    }

    /// Whether a volume with this space takes at most a few more batches.
    pub fn is_nearly_full(&self, space: Space) -> bool {
        self.usable_bytes(space) < space.reserved_bytes() + UNCHECKED_BYTES_MAX
    }
}

/// Free bytes and inodes that a log keeps from all appends, because it will need them itself.
pub(crate) struct SpaceReservation(Disk, Cell<(u64, u64)>);

impl SpaceReservation {
    pub(crate) fn new(disk: &Disk) -> SpaceReservation {
        SpaceReservation(disk.clone(), Cell::default())
    }

    pub(crate) fn set(&self, (bytes, files): (u64, u64)) {
        let (disk, (before, files_before)) = (&self.0.0, self.1.replace((bytes, files)));
        if bytes != before {
            disk.volume.promised_bytes.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
            disk.unchecked.update(|left| left.saturating_sub(bytes.saturating_sub(before)));
        }
        if files != files_before {
            disk.volume
                .promised_files
                .fetch_add(files.wrapping_sub(files_before), Ordering::Relaxed);
            self.0.look_again();
        }
    }
}

impl Drop for SpaceReservation {
    fn drop(&mut self) {
        self.set((0, 0));
    }
}

impl Disk {
    /// One shard's view of a volume.
    pub fn sharing(volume: Arc<Volume>) -> Disk {
        Disk(Rc::new(DiskState { volume, ..DiskState::default() }))
    }

    /// Fails with [`io::ErrorKind::StorageFull`] unless two small files leave `percent` of the reserve of `dir` free.
    pub(crate) async fn ensure_room_for_files(
        &self,
        env: &impl Env,
        dir: &Path,
        percent: u8,
    ) -> io::Result<()> {
        if percent > 0 && self.look(env.space(dir).await, dir, 2 * BLOCK_BYTES, percent).is_none() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// Whether `len` more bytes in a file of `dir` leave `percent` of the volume's reserve free.
    pub(crate) fn has_room(&self, file: &impl File, dir: &Path, len: u64, percent: u8) -> bool {
        let left = self.0.unchecked.get().checked_sub(len);
        let left = left.filter(|_| !self.0.volume.is_full.load(Ordering::Relaxed));
        let left = left.or_else(|| self.look(file.space(), dir, len, percent));
        self.0.unchecked.set(left.unwrap_or(0));
        left.is_some()
    }

    /// Goes by the volume's answer. If the bytes fit, returns how many may follow without a look.
    fn look(&self, space: io::Result<Space>, dir: &Path, len: u64, percent: u8) -> Option<u64> {
        let space = space.ok().filter(|space| space.total_bytes > 0);
        let Some(space) = space.map(|it| self.once_written(it)) else {
            return Some(UNCHECKED_BYTES_MAX);
        };
        let usable = self.0.volume.usable_bytes(space);
        let free = usable.checked_sub(space.reserved_bytes() + len);
        self.0.volume.is_full.store(free.is_none(), Ordering::Relaxed);
        self.0.volume.is_tight.store(free < Some(ROOMY_BYTES), Ordering::Relaxed);
        match free {
            None if !self.0.is_full.replace(true) => tracing::warn!(dir = %dir.display(),
                "the disk is full, and records are refused; see `ringbolt help incidents disk-full`"),
            Some(UNCHECKED_BYTES_MAX..) if self.0.is_full.take() => {
                tracing::info!(dir = %dir.display(), "the disk has room again");
            }
            _ => {}
        }
        self.0.space.set(Some((usable.saturating_sub(len), space.reserved_bytes())));
        let kept = space.reserved_bytes() * u64::from(percent) / 100;
        // The end of a transaction may take promised bytes. A follower takes all records of a coordinator for
        // decisions, so those get only as many as checkpoints find in the reserve.
        let borrowed = match u16::from(percent) {
            ..=MARKER_PERCENT => u64::MAX,
            percent if percent <= DECISION_PERCENT / 2 => space.reserved_bytes() / 8,
            _ => 0,
        };
        let fits = kept + len <= space.usable_bytes.min(usable.saturating_add(borrowed));
        // Other shards write to it, too.
        fits.then(|| (free.unwrap_or(0) / 64).min(UNCHECKED_BYTES_MAX))
    }

    /// The space that is left when all appended batches are written.
    fn once_written(&self, space: Space) -> Space {
        let unwritten = self.0.volume.unwritten_bytes.load(Ordering::Relaxed);
        Space { usable_bytes: space.usable_bytes.saturating_sub(unwritten), ..space }
    }

    /// Whether a volume with this space keeps its whole reserve. One of unknown size does.
    pub(crate) fn has_reserve(&self, space: io::Result<Space>) -> bool {
        let known = space.ok().filter(|space| space.total_bytes > 0);
        known.is_none_or(|it| {
            self.0.volume.usable_bytes(self.once_written(it)) >= it.reserved_bytes()
        })
    }

    /// Whether the last look of any shard has found little room.
    pub(crate) fn is_tight(&self) -> bool {
        self.0.volume.is_tight.load(Ordering::Relaxed)
    }

    /// Makes the next write look at the free space: a file has been created.
    pub(crate) fn look_again(&self) {
        self.0.unchecked.set(0);
    }

    /// The same if the last look is old.
    pub(crate) fn expire_look(&self, now: Timestamp) {
        if now.0.abs_diff(self.0.expired_at.get()) >= LOOK_MS_MAX {
            self.0.expired_at.set(now.0);
            self.look_again();
        }
    }

    /// Counts bytes as taken until [`Disk::release`].
    pub(crate) fn reserve(&self, bytes: u64) {
        self.0.volume.unwritten_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn release(&self, bytes: u64) {
        self.0.volume.unwritten_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// The bytes that were free beyond `percent` of the reserve at a recent write.
    pub(crate) fn free_bytes(&self, percent: u8) -> Option<u64> {
        let (free, reserve) = self.0.space.get()?;
        Some(free.saturating_sub(reserve * u64::from(percent) / 100))
    }

    /// The first failure, if any.
    pub fn failed(&self) -> Option<String> {
        self.0.failed.borrow().clone()
    }

    /// The same as an error.
    pub(crate) fn ensure_sound(&self) -> io::Result<()> {
        self.failed().map_or(Ok(()), |why| Err(io::Error::other(why)))
    }

    /// Whether something has failed.
    pub fn has_failed(&self) -> bool {
        self.0.failure.value() > 0
    }

    /// Waits for the first failure; the process decides what to do about it.
    pub async fn failure(&self) -> String {
        // This watch is never closed.
        let _ = self.0.failure.reach(1).await;
        self.failed().unwrap_or_default()
    }

    /// Waits until a write that cannot be given up finds no room. Such a write is tried again several times a second.
    pub async fn starvation(&self) {
        // This watch is never closed.
        let _ = self.0.starved.reach(self.0.starved.value() + 1).await;
    }

    pub(crate) fn on_starved(&self) {
        self.0.starved.raise(self.0.starved.value() + 1);
    }

    /// Declares it failed; only the first reason is kept.
    pub fn fail(&self, why: &str) {
        let mut failed = self.0.failed.borrow_mut();
        if failed.is_none() {
            *failed = Some(why.to_owned());
        }
        drop(failed);
        self.0.failure.raise(1);
    }
}
