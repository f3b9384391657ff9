//! The journal makes appended batches survive before their segments have them. It serves all logs of a
//! shard in one directory, and all waiting batches go into it with one write.
//!
//! ```text
//!  put ──► filling frame ──► one write at a time ──► the logs are told
//!
//!     free parts ──► open part ──► sealed parts ──► their logs are written and flushed ──► free parts
//! ```
//! A *frame* is the entries of one write. A *part* is a file of frames. A *mark* is a log's end after
//! one of its entries: the log has come so far once the frame is written.
//!
//! There are two write-ahead logs (`wal`) of this form. The *synced* one survives a power cut, and answers
//! acks=all. The *buffered* one stays in the page cache, survives the process, and answers acks=1.
//! While a write is in flight the next frame fills: that is the group commit, across partitions, and
//! its cost does not grow with their number. Bulk bypasses the synced one ([`crate::log::WriteBehind`]), and
//! thick logs bypass both while their device is the limit ([`crate::iosched`]).
//!
//! The `checkpointer` frees the oldest parts, and `parts` adds, wipes and removes files. So the
//! journal grows with the load, and keeps no record for a minute.
//!
//! After a crash a recovery puts the missing bytes into the segments, before any log is opened. It
//! replays events in order. So any other change of a log (truncation, compaction, a new log in an
//! old place) first makes the journal forget that log's entries (`Journal::forget`).
//!
//! Source: the journal of Apache BookKeeper, and the write-ahead logs of databases.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use derive_where::derive_where;
use futures_lite::future;

use crate::backlog::Backlog;
use crate::disk::Disk;
use crate::env::{BLOCK_ALIGN, Env, Unsynced};
use crate::histogram::Histogram;
use crate::ids::Offset;
use crate::meter::Meter;
use crate::mutants::{Mutant, is_active};
use crate::progress::Mark;
use crate::usage::Usage;
use crate::wait::Semaphore;

mod checkpointer;
mod client;
mod frame;
mod header;
mod parts;
mod recovery;
mod volume;
mod wal;

use header::HeaderFile;
use volume::VolumeFlushes;
use wal::Wal;

pub(crate) use client::{Client, Goal, Registration};
pub(crate) use frame::Kind;
pub use recovery::Replayed;
pub(crate) use recovery::{Outcome, Terms, WINDOW_BYTES_MAX, acknowledge_loss, recover};

/// Directory of the journals, in the data directory. Each is named after its shard's number.
pub const DIR: &str = "journal";

/// Whether these names of files in [`DIR`] include the header and a synced part of a shard's journal. Once a journal has
/// both, it keeps them until it is closed, replayed or parked.
pub fn is_among(names: &BTreeSet<String>, shard: usize) -> bool {
    let header = shard.to_string();
    let prefix = Kind::Synced.prefix(&header);
    names.contains(&header) && names.iter().any(|name| name.starts_with(&prefix))
}

/// A write-ahead log may always have so many parts.
pub(crate) const PARTS_MIN: usize = 3;

/// Numbers that bound a journal.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Bytes of each of its parts; a multiple of [`BLOCK_ALIGN`]. A [`Store`](crate::Store) may choose smaller ones.
    pub part_bytes: u64,
    /// Larger batches bypass the journal: their segment is flushed instead.
    pub batch_bytes_max: usize,
    /// Bytes that may wait for the device before writers wait ([`Journal::room`]).
    pub waiting_bytes_max: usize,
    /// Longest time that batches wait for others to share their write, if no request waits for
    /// them. A device write costs as much processor time as the request that brought the batch.
    pub linger: Duration,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            part_bytes: 16 << 20,
            batch_bytes_max: 512 << 10,
            waiting_bytes_max: 64 << 20,
            linger: Duration::from_millis(10),
        }
    }
}

/// The journal of one shard. Cloning shares it.
#[derive_where(Clone)]
pub struct Journal<E: Env>(Rc<Inner<E>>);

struct Inner<E: Env> {
    disk: Disk,
    limits: Limits,
    header: Rc<HeaderFile<E>>,
    /// By [`Kind`].
    wals: [Rc<Wal<E>>; 2],
    backlog: Rc<Backlog>,
    /// It is started and closed in turns.
    turns: Semaphore,
}

/// The settings that a [`Store`](crate::Store) adds to the [`Limits`].
pub(crate) struct Sizes {
    /// Most parts, by [`Kind`].
    pub parts_max: [usize; 2],
    /// The synced parts are written by direct I/O, where the file system has it.
    pub is_direct: bool,
    pub usage: Arc<Usage>,
}

/// The parts of a store through which its journal and its logs share the device.
pub(crate) struct Device<E: Env> {
    pub disk: Disk,
    /// It counts the frames that wait.
    pub backlog: Rc<Backlog>,
    pub meter: Rc<Meter<E>>,
}

/// Where batches are put.
#[derive(Clone, Copy, Debug)]
pub(crate) struct At {
    /// Base offset of the segment.
    pub segment: Offset,
    /// Position in its file.
    pub pos: u64,
    /// Exclusive end offset of the batches.
    pub end: Offset,
}

impl<E: Env> Journal<E> {
    /// A journal that has no files yet, and takes no entry until it is [started](Journal::start).
    pub(crate) fn new(
        env: &E,
        (data, index): (&Path, usize),
        device: &Device<E>,
        (limits, sizes): (Limits, Sizes),
    ) -> Journal<E> {
        assert!(limits.part_bytes.is_multiple_of(BLOCK_ALIGN as u64) && limits.part_bytes > 0);
        let header = Rc::new(HeaderFile::new(env, data, index));
        let volume = VolumeFlushes::new(&header, &device.disk);
        Journal(Rc::new(Inner {
            disk: device.disk.clone(),
            limits,
            wals: Kind::BOTH.map(|kind| Wal::new(kind, device, (&header, &volume), limits, &sizes)),
            header,
            backlog: device.backlog.clone(),
            turns: Semaphore::default(),
        }))
    }

    /// Creates its files, where no earlier journal is left. After an error this may be called again. It does nothing
    /// once the journal is closed.
    pub(crate) async fn start(&self) -> io::Result<()> {
        let Inner { header, wals, turns, .. } = &*self.0;
        let _turn = turns.take().await;
        if self.wal(Kind::Synced).is_closing.get() {
            return Ok(());
        }
        header.env.create_dir(&header.data).await?;
        header.env.add_volume(&header.data).await?;
        header.create().await?;
        for wal in wals {
            parts::create_first(wal).await?;
        }
        wals.iter().for_each(Wal::start);
        Ok(())
    }

    /// Whether it is to use direct I/O, and no file has refused that. One does if its sectors exceed [`BLOCK_ALIGN`].
    pub(crate) fn is_direct(&self) -> bool {
        self.wal(Kind::Synced).is_direct.get()
    }

    /// Whether both are one journal.
    pub fn is_same(&self, other: &Journal<E>) -> bool {
        Rc::ptr_eq(&self.0, &other.0)
    }

    /// Whether a writer would have to wait for [`Journal::room`].
    pub fn is_congested(&self) -> bool {
        self.0.backlog.is_congested()
    }

    /// Waits until the bytes queued for the device are within the limit, behind all earlier callers. The journal
    /// refuses no batch, so each writer calls this after a bounded number of bytes.
    pub async fn room(&self) {
        self.0.backlog.room().await;
    }

    /// Whether there will be no room soon. A writer that also serves other devices then leaves this
    /// one's batches for later, and does not wait.
    pub fn is_stalled(&self) -> bool {
        self.0.backlog.is_stalled(self.0.header.env.now())
    }

    /// Waits for [`Journal::room`], or until the journal [is stalled](Journal::is_stalled).
    pub async fn room_unless_stalled(&self) {
        future::or(self.room(), self.0.backlog.stalled(&self.0.header.env)).await;
    }

    /// Waits while they are above twice the limit. Only writers that do not wait for room bring that about.
    pub async fn spare_room(&self) {
        self.0.backlog.drained_to(self.0.backlog.limit.get().saturating_mul(2)).await;
    }

    /// About the bytes of a recent synced write.
    pub(crate) fn frame_bytes(&self) -> u64 {
        self.wal(Kind::Synced).frame_bytes.get() as u64
    }

    /// A file of its volume that is open from its start on.
    pub(crate) fn file(&self) -> Option<&E::File> {
        self.0.header.file()
    }

    fn wal(&self, kind: Kind) -> &Wal<E> {
        &self.0.wals[kind as usize]
    }

    /// How long its synced writes take; may be read on any thread.
    pub fn writes(&self) -> Arc<Histogram> {
        self.wal(Kind::Synced).writes.clone()
    }

    /// Closes the journal cleanly, after all logs: it removes its files, and the next start has nothing
    /// to replay. A log that is still open flushes its own segments from then on.
    pub async fn close(&self) -> io::Result<()> {
        let Inner { wals, disk, header, turns, .. } = &*self.0;
        let _turn = turns.take().await;
        future::zip(wals[0].close(), wals[1].close()).await;
        if let Some(why) = disk.failed() {
            return Err(io::Error::other(format!("the journal has failed: {why}")));
        }
        header.remove().await?;
        for wal in wals {
            parts::remove_all(wal).await?;
        }
        Ok(())
    }

    /// Signals that a caller waits for the batches put so far.
    pub(crate) fn hurry(&self) {
        self.wal(Kind::Synced).hurry();
    }

    /// The data directory.
    pub(crate) fn data_dir(&self) -> &Path {
        &self.0.header.data
    }

    /// The journal's name for the log in `dir`, if that is in the data directory.
    pub(crate) fn name_of(&self, dir: &Path) -> Option<Rc<str>> {
        Some(dir.strip_prefix(&self.0.header.data).ok()?.to_str()?.into())
    }

    /// Most bytes of batches in one entry of this log.
    pub(crate) fn entry_bytes_max(&self, kind: Kind, name: &str) -> usize {
        let fitting = self.wal(kind).entry_bytes_max(name);
        if kind == Kind::Synced { fitting.min(self.0.limits.batch_bytes_max) } else { fitting }
    }

    /// Queues `len` bytes of batches, in `parts`, that their log has taken. Reports the
    /// mark to the log when they are written. Returns false if it cannot take them.
    pub(crate) fn put<'b>(
        &self,
        kind: Kind,
        registration: &Rc<Registration>,
        (at, mark): (At, Mark),
        len: usize,
        parts: impl Iterator<Item = &'b [u8]>,
    ) -> bool {
        len <= self.entry_bytes_max(kind, &registration.name)
            && self.wal(kind).put(registration, (at, mark), len, parts)
    }

    /// Makes logs durable in their segments, up to their marks. A task does that, so that no error goes unnoticed.
    pub(crate) fn flush_soon(&self, logs: Vec<(Rc<Registration>, Mark)>) {
        let flush = async |wal: &Wal<E>| checkpointer::flush(wal, logs).await;
        self.0.wals[Kind::Synced as usize].spawn("flushing the logs of", flush);
    }

    /// Makes files and directories of its volume durable. Many callers at a time share flushes of the volume.
    pub async fn sync(&self, all: &[Unsynced<'_, E::File>]) -> io::Result<()> {
        self.wal(Kind::Synced).volume.sync(all).await
    }

    /// Changes the most parts, by [`Kind`]. While it `is_parked` it keeps no free one.
    pub(crate) fn resize(&self, parts_max: [usize; 2], is_parked: bool) {
        for (wal, count_max) in self.0.wals.iter().zip(parts_max) {
            wal.parts.borrow_mut().resize(count_max, is_parked);
            wal.notify();
        }
    }

    /// Invalidates a log's entries that end at or below `below`. Durable when this returns. Their
    /// batches must already be durable in the segments.
    pub(crate) async fn forget(&self, name: &Rc<str>, below: Offset) -> io::Result<()> {
        if !is_active(Mutant::ForgetNothing) {
            for wal in &self.0.wals {
                wal.forget(name, below).await?;
            }
        }
        Ok(())
    }

    /// Waits until the files of a log have the batches that the journal has taken for it. Its previous
    /// [`Log`](crate::log::Log) may have been dropped without being closed.
    pub(crate) async fn write_out(&self, name: &str) {
        for wal in &self.0.wals {
            if let Some(log) =
                wal.registration_of(name).and_then(|registration| registration.log.upgrade())
            {
                log.reach(Goal::Stored, log.mark()).await;
            }
        }
    }
}
