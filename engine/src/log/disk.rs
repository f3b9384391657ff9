//! Whether the device of a log directory works. A failed write or sync is final: retrying a sync
//! can report success although the data is gone, so nothing more is acknowledged.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::writer::MARKER_PERCENT;
use crate::env::File;
use crate::wait::Watch;

/// Most bytes that are written between two looks at the free space.
const UNCHECKED_BYTES_MAX: u64 = 4 << 20;

/// A file takes whole blocks of this size.
pub(super) const BLOCK_BYTES: u64 = 4 << 10;

/// The device under all logs of one shard's directory. Cloning shares it.
#[derive(Clone, Default)]
pub struct Disk(Rc<DiskState>);

#[derive(Default)]
struct DiskState {
    failed: RefCell<Option<String>>,
    /// Raised to 1 by the first failure.
    failure: Watch,
    /// Bytes that may be written before the next look at the free space.
    unchecked: Cell<u64>,
    /// The free bytes at the last look, and the reserve.
    space: Cell<Option<(u64, u64)>>,
    is_full: Cell<bool>,
    /// The sum of all [`Promise`]s on the volume.
    promised: Arc<AtomicU64>,
}

/// Free bytes that a log keeps from all appends, because it will need them itself.
pub(crate) struct Promise(Disk, Cell<u64>);

impl Promise {
    pub fn new(disk: &Disk) -> Promise {
        Promise(disk.clone(), Cell::new(0))
    }

    pub fn set(&self, bytes: u64) {
        let (disk, before) = (&self.0.0, self.1.replace(bytes));
        if bytes != before {
            disk.promised.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
            disk.unchecked.update(|left| left.saturating_sub(bytes.saturating_sub(before)));
        }
    }
}

impl Drop for Promise {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Disk {
    /// One shard's view of a volume. `promised` counts the bytes that the logs of all shards keep free there.
    pub fn sharing(promised: Arc<AtomicU64>) -> Disk {
        Disk(Rc::new(DiskState { promised, ..DiskState::default() }))
    }

    /// Whether `len` more bytes in a file of `dir` leave `percent` of the volume's reserve free.
    pub(super) fn has_room(&self, file: &impl File, dir: &Path, len: u64, percent: u8) -> bool {
        let left = self.0.unchecked.get().checked_sub(len);
        let left = left.or_else(|| self.look(file, dir, len, percent));
        self.0.unchecked.set(left.unwrap_or(0));
        left.is_some()
    }

    /// Asks the volume. If the bytes fit, returns how many may follow without a look.
    fn look(&self, file: &impl File, dir: &Path, len: u64, percent: u8) -> Option<u64> {
        let space = file.space().ok().filter(|space| space.total_bytes > 0);
        let Some(space) = space else { return Some(UNCHECKED_BYTES_MAX) };
        let usable = space.usable_bytes.saturating_sub(self.0.promised.load(Ordering::Relaxed));
        let free = usable.checked_sub(space.reserved_bytes() + len);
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
        // No promise keeps a transaction open.
        let is_marker = u16::from(percent) <= MARKER_PERCENT;
        let fits = kept + len <= if is_marker { space.usable_bytes } else { usable };
        // Other shards write to it, too.
        fits.then(|| (free.unwrap_or(0) / 64).min(UNCHECKED_BYTES_MAX))
    }

    /// Makes the next write look at the free space: a file has been created.
    pub(super) fn look_again(&self) {
        self.0.unchecked.set(0);
    }

    /// The bytes that were free beyond `percent` of the reserve at a recent write.
    pub(super) fn free_bytes(&self, percent: u8) -> Option<u64> {
        let (free, reserve) = self.0.space.get()?;
        Some(free.saturating_sub(reserve * u64::from(percent) / 100))
    }

    /// The first failure, if any.
    pub fn failed(&self) -> Option<String> {
        self.0.failed.borrow().clone()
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
