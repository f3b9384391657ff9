//! Whether the device of a log directory works. A failed write or sync is final: retrying a sync
//! can report success although the data is gone, so nothing more is acknowledged.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;

use crate::env::File;
use crate::wait::Watch;

/// Most bytes that are written between two looks at the free space.
const UNCHECKED_BYTES_MAX: u64 = 4 << 20;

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
}

impl Disk {
    /// Whether `len` more bytes in a file of `dir` leave `percent` of the volume's reserve free.
    pub(super) fn has_room(&self, file: &impl File, dir: &Path, len: u64, percent: u8) -> bool {
        let left = self.0.unchecked.get().checked_sub(len).or_else(|| {
            let space = file.space().ok().filter(|space| space.total_bytes > 0);
            let Some(space) = space else { return Some(UNCHECKED_BYTES_MAX) };
            let free = space.usable_bytes.checked_sub(space.reserved_bytes() + len);
            match free {
                None if !self.0.is_full.replace(true) => tracing::warn!(dir = %dir.display(),
                    "the disk is full, and records are refused; see `ringbolt help incidents disk-full`"),
                Some(UNCHECKED_BYTES_MAX..) if self.0.is_full.take() => {
                    tracing::info!(dir = %dir.display(), "the disk has room again");
                }
                _ => {}
            }
            self.0.space.set(Some((space.usable_bytes.saturating_sub(len), space.reserved_bytes())));
            let kept = space.reserved_bytes() * u64::from(percent) / 100;
            let fits = space.usable_bytes >= kept + len;
            // Other shards write to it, too.
            fits.then(|| (free.unwrap_or(0) / 64).min(UNCHECKED_BYTES_MAX))
        });
        self.0.unchecked.set(left.unwrap_or(0));
        left.is_some()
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
