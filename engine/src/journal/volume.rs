//! Flushes of the whole volume. For many files, one of those costs less than a flush of each.
//!
//! Linux reports a failed write to one such flush only. So a store runs one at a time, in a task of its own, and its
//! error fails the device before any caller goes on.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use super::header::HeaderFile;
use crate::disk::Disk;
use crate::env::{Env, File, Queue, Unsynced, retry_on_emfile};
use crate::mutants::{StoreMutant, is_active};
use crate::time::Instant;
use crate::wait::Watch;

/// Up to this many files are flushed one by one. With more, the whole volume is flushed, if that reports errors.
pub(super) const FLUSHED_APART_MAX: usize = 16;

/// A crowd comes back for its next flush one by one. So it is expected for this time, or the first ones would flush apart.
const CROWDED_FOR: Duration = Duration::from_millis(50);

/// The flushes of one store.
pub(super) struct VolumeFlushes<E: Env> {
    header: Rc<HeaderFile<E>>,
    disk: Disk,
    /// The numbers of the last flush that a caller waits for, that has begun, and that has ended.
    wanted: Cell<u64>,
    begun: Cell<u64>,
    ended: Watch,
    /// Each call of [`VolumeFlushes::sync`] holds a clone.
    syncing: Rc<()>,
    /// Until then all those calls share flushes.
    crowded_until: Cell<Instant>,
}

impl<E: Env> VolumeFlushes<E> {
    pub(super) fn new(header: &Rc<HeaderFile<E>>, disk: &Disk) -> Rc<VolumeFlushes<E>> {
        let (wanted, begun, ended, syncing, crowded_until) = Default::default();
        let (header, disk) = (header.clone(), disk.clone());
        Rc::new(VolumeFlushes { header, disk, wanted, begun, ended, syncing, crowded_until })
    }

    /// Whether a flush proves that files are durable.
    pub(super) fn is_reliable(&self) -> bool {
        self.header.env.is_volume_sync_reliable(&self.header.data)
    }

    /// Makes all that was written before this call durable. Callers that wait together share one flush.
    pub(super) async fn flush(self: &Rc<Self>) -> io::Result<()> {
        let is_running = self.begun.get() > self.ended.value();
        let joins = is_running && is_active(StoreMutant::JoinBegunFlush);
        let number = self.begun.get() + u64::from(!joins);
        if self.wanted.replace(number) == self.ended.value() {
            self.header.env.spawn(Queue::Storage, self.clone().run());
        }
        self.ended.reach(number).await.expect("it is never closed");
        self.disk.ensure_sound()
    }

    /// Makes files and directories durable: in their order, or beside many other callers all at once.
    pub(super) async fn sync(self: &Rc<Self>, all: &[Unsynced<'_, E::File>]) -> io::Result<()> {
        let (env, _counted) = (&self.header.env, self.syncing.clone());
        if Rc::strong_count(&self.syncing) - 1 > FLUSHED_APART_MAX {
            self.crowded_until.set(env.now().after(CROWDED_FOR));
        }
        let is_crowded = env.now() < self.crowded_until.get();
        if is_crowded && !all.is_empty() && self.is_reliable() && self.header.file().is_some() {
            return self.flush().await;
        }
        for one in all {
            one.sync(env).await?;
        }
        Ok(())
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
        retry_on_emfile(env, || env.sync_volume(data)).await?;
        // XFS empties the device's cache only if it has metadata to commit, and a direct overwrite may leave none.
        self.header.created_file().sync_first().await
    }
}
