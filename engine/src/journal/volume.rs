//! Flushes of the whole volume. For many files, one of those costs less than a flush of each.
//!
//! Linux reports a failed write to one such flush only. So a store runs one at a time, in a task of its own, and its
//! error fails the device before any caller goes on.

use std::cell::Cell;
use std::io;
use std::path::Path;
use std::rc::Rc;

use super::header::HeaderFile;
use crate::disk::Disk;
use crate::env::{Env, File, Queue, patiently};
use crate::mutants::{StoreMutant, is_active};
use crate::wait::Watch;

/// Up to this many files are flushed one by one. With more, the whole volume is flushed, if that reports errors.
pub(super) const FLUSHED_APART_MAX: usize = 16;

/// The flushes of one store.
pub(super) struct VolumeFlushes<E: Env> {
    header: Rc<HeaderFile<E>>,
    disk: Disk,
    /// The numbers of the last flush that a caller waits for, that has begun, and that has ended.
    wanted: Cell<u64>,
    begun: Cell<u64>,
    ended: Watch,
    /// Each sync of a directory holds a clone.
    syncing_dirs: Rc<()>,
}

impl<E: Env> VolumeFlushes<E> {
    pub fn new(header: &Rc<HeaderFile<E>>, disk: &Disk) -> Rc<VolumeFlushes<E>> {
        let (wanted, begun, ended, syncing_dirs) = Default::default();
        let (header, disk) = (header.clone(), disk.clone());
        Rc::new(VolumeFlushes { header, disk, wanted, begun, ended, syncing_dirs })
    }

    /// Whether a flush proves that files are durable.
    pub fn is_reliable(&self) -> bool {
        self.header.env.is_volume_sync_reliable(&self.header.data)
    }

    /// Makes all that was written before this call durable. Callers that wait together share one flush.
    pub async fn flush(self: &Rc<Self>) -> io::Result<()> {
        let is_running = self.begun.get() > self.ended.value();
        let joins = is_running && is_active(StoreMutant::JoinBegunFlush);
        let number = self.begun.get() + u64::from(!joins);
        if self.wanted.replace(number) == self.ended.value() {
            self.header.env.spawn(Queue::Storage, self.clone().run());
        }
        self.ended.reach(number).await.expect("it is never closed");
        self.disk.ensure_sound()
    }

    /// Makes the names in a directory durable.
    pub async fn sync_dir(self: &Rc<Self>, dir: &Path) -> io::Result<()> {
        let is_crowded = Rc::strong_count(&self.syncing_dirs) > FLUSHED_APART_MAX;
        let _counted = self.syncing_dirs.clone();
        match is_crowded && self.is_reliable() && self.header.file().is_some() {
            true => self.flush().await,
            false => self.header.env.sync_dir(dir).await,
        }
    }

    async fn run(self: Rc<Self>) {
        while self.begun.get() < self.wanted.get() {
            self.begun.update(|begun| begun + 1);
            if let Err(error) = self.flush_once().await {
                self.disk.fail(&format!("flushing {}: {error}", self.header.data.display()));
            }
            self.ended.raise(self.begun.get());
        }
    }

    async fn flush_once(&self) -> io::Result<()> {
        let HeaderFile { env, data, .. } = &*self.header;
        patiently(env, || env.sync_volume(data)).await?;
        // XFS empties the device's cache only if it has metadata to commit, and a direct overwrite may leave none.
        self.header.created_file().sync_first().await
    }
}
