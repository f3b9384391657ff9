//! Moves a log to another directory while it stays available nearly all the time (Kafka's
//! AlterReplicaLogDirs, KIP-113).
//!
//! ```text
//!  it works        its segments are copied to `N.moving`, again and again, until little is left
//!  it is closed    the rest is copied and flushed; `N.moving` gets a mark, and becomes `N`
//!  it is opened    in its new place, when the old one is gone
//! ```
//! After any crash, one of the two places has the whole log: the old one until there is a copy with
//! the mark ([`has_mark`]), then the copy. Saved indexes are not copied; they are rebuilt on
//! demand.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::{Rc, Weak};

use super::damage::create_marker;
use super::{Disk, Log, Shared};
use crate::checkpoint::SLOTS;
use crate::env::{Caching, Env, File, Open};
use crate::ids::Offset;
use crate::segment::{Segment, log_path};

/// Marks a copy as complete, and as the only valid one.
const MARK: &str = "moved";
/// Name suffix of an unfinished copy.
const MOVING: &str = "moving";
/// So much is read at a time …
const PART_BYTES: u64 = 1 << 20;
/// … and flushed together. A write of the journal may wait behind all of it.
pub(super) const FLUSH_BYTES: u64 = 8 << 20;

/// The path of the unfinished copy of a log that moves to `to`.
pub fn unfinished(to: &Path) -> PathBuf {
    to.with_extension(MOVING)
}

/// Whether the log in `dir` was moved there, and its old place may still exist.
pub async fn has_mark<E: Env>(env: &E, dir: &Path) -> io::Result<bool> {
    Ok(env.list(dir).await?.iter().any(|entry| entry.name == MARK))
}

/// Removes the mark, once the old place is gone.
pub async fn remove_mark<E: Env>(env: &E, dir: &Path) -> io::Result<()> {
    match env.remove(&dir.join(MARK)).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => {
            removed?;
            env.sync_dir(dir).await
        }
    }
}

/// The progress of a copy; readable while it runs.
#[derive(Debug, Default)]
pub struct Progress {
    /// Bytes of batches that were copied.
    pub bytes: Cell<u64>,
    /// Everything below this offset was copied.
    pub end: Cell<u64>,
    /// The move is cancelled: copying ends with [`io::ErrorKind::Interrupted`].
    pub is_cancelled: Cell<bool>,
}

/// A copy that is being made.
pub struct Moving<E: Env> {
    log: Log<E>,
    to: PathBuf,
    /// The bytes that the copy has of each segment. It holds no segment, because one that compaction
    /// replaces would keep its file open.
    copied: BTreeMap<Offset, (Weak<Segment<E>>, u64)>,
    /// How often the log had been truncated.
    truncations: u64,
    progress: Rc<Progress>,
    /// The destination's device, if its reserve is to be kept.
    disk: Option<Disk>,
}

impl<E: Env> Log<E> {
    /// Starts a copy whose destination is `to`. That place must be free.
    pub async fn begin_moving(&self, to: &Path, progress: Rc<Progress>) -> io::Result<Moving<E>> {
        // Two marks would be ambiguous.
        remove_mark(&self.0.env, &self.0.dir).await?;
        let unfinished = unfinished(to);
        self.0.env.create_dir(&unfinished).await?;
        let (log, truncations) = (self.clone(), self.0.truncations());
        Ok(Moving {
            log,
            to: unfinished,
            copied: BTreeMap::new(),
            truncations,
            progress,
            disk: None,
        })
    }
}

impl<E: Env> Moving<E> {
    /// Makes it fail with [`io::ErrorKind::StorageFull`] before it takes the reserve of the destination's `disk`.
    pub fn keeping_reserve(self, disk: Disk) -> Moving<E> {
        Moving { disk: Some(disk), ..self }
    }

    /// Copies the bytes that the copy lacks; returns how many. A segment that leaves the log meanwhile counts
    /// as a whole, because the next call may have to copy its successor.
    pub async fn catch_up(&mut self) -> io::Result<u64> {
        self.catch_up_paced(&async |_| ()).await
    }

    /// The same, and awaits `pace` with the length of each part.
    pub async fn catch_up_paced(&mut self, pace: &impl AsyncFn(u64)) -> io::Result<u64> {
        let inner = self.log.0.clone();
        let (segments, end): (Vec<_>, _) = {
            let state = inner.state.borrow();
            let note = |it: &Rc<Segment<E>>| (it.base, it.size.get(), Rc::downgrade(it));
            (state.segments.iter().map(note).collect(), state.end())
        };
        let is_cut =
            std::mem::replace(&mut self.truncations, inner.truncations()) != self.truncations;
        let known: Vec<Offset> = self.copied.keys().copied().collect();
        for base in known {
            // The segment was removed, compacted or truncated. If it still exists, it is copied
            // again.
            let found = segments.binary_search_by_key(&base, |(base, ..)| *base);
            if is_cut || !found.is_ok_and(|at| segments[at].2.ptr_eq(&self.copied[&base].0)) {
                inner.env.remove(&log_path(&self.to, base)).await?;
                let (_, bytes) = self.copied.remove(&base).expect("it is known");
                self.progress.bytes.set(self.progress.bytes.get() - bytes);
            }
        }
        let mut copied = 0;
        for (at, (_, bytes, segment)) in segments.iter().enumerate() {
            // A reader may keep a segment whose file is gone.
            let is_in_log = |it: &Rc<Segment<E>>| {
                let all = &inner.state.borrow().segments;
                all.binary_search_by_key(&it.base, |one| one.base)
                    .is_ok_and(|at| Rc::ptr_eq(&all[at], it))
            };
            copied += match segment.upgrade().filter(is_in_log) {
                Some(segment) => self.copy(&segment, pace).await?,
                None => *bytes,
            };
            let next = segments.get(at + 1).map_or(end, |(base, ..)| *base);
            self.progress.end.set(next.value());
        }
        Ok(copied)
    }

    async fn copy(
        &mut self,
        segment: &Rc<Segment<E>>,
        pace: &impl AsyncFn(u64),
    ) -> io::Result<u64> {
        let env = &self.log.0.env;
        let known = self.copied.get(&segment.base).map(|(_, bytes)| *bytes);
        let (begun, end) = (known.unwrap_or(0), segment.size.get());
        if known == Some(end) {
            return Ok(0);
        }
        self.log.0.write_out_unless_full().await?;
        let from = match self.log.0.file_to_read(segment).await {
            Err(_) if !self.log.0.has_segment(segment) => return Ok(end),
            from => from?,
        };
        let how = if known.is_some() { Open::Write } else { Open::Create };
        let into = env.open_file(&log_path(&self.to, segment.base), how).await?;
        // Record unfinished files too, so that they are removed if they become useless.
        self.copied.insert(segment.base, (Rc::downgrade(segment), begun));
        let (mut at, mut flushed) = (begun, begun);
        while at < end {
            if self.progress.is_cancelled.get() {
                return Err(io::ErrorKind::Interrupted.into());
            }
            let len = (end - at).min(PART_BYTES);
            let part = segment.read_file(&from, at..at + len, Caching::Keep).await?;
            if part.is_empty() {
                // The segment was truncated meanwhile, which the next round detects.
                break;
            }
            if self
                .disk
                .as_ref()
                .is_some_and(|it| !it.has_room(&into, &self.to, part.len() as u64, 100))
            {
                return Err(io::ErrorKind::StorageFull.into());
            }
            into.write_at(part.clone(), at).await?;
            into.begin_write_back(super::writer::WRITE_BACK_SYNCED_BYTES);
            at += part.len() as u64;
            self.copied.insert(segment.base, (Rc::downgrade(segment), at));
            self.progress.bytes.set(self.progress.bytes.get() + part.len() as u64);
            if at - flushed >= FLUSH_BYTES {
                into.sync().await?;
                flushed = at;
            }
            pace(part.len() as u64).await;
            env.maybe_yield().await;
        }
        into.sync().await?;
        Ok(at - begun)
    }

    /// Copies the rest of the cleanly closed log, and moves the copy to `to`, where logs share
    /// `shared`. Durable when it returns. After an error the copy may still exist.
    pub async fn finish(mut self, to: &Path, shared: &Shared<E>) -> io::Result<()> {
        self.catch_up().await?;
        let (env, dir) = (&self.log.0.env, &self.log.0.dir);
        for slot in SLOTS {
            copy_small(env, &dir.join(slot), &self.to.join(slot)).await?;
        }
        let damaged = self.log.0.state.borrow().damage.segments();
        for base in damaged {
            create_marker(env, &self.to, base).await?;
        }
        env.open_file(&self.to.join(MARK), Open::Create).await?.sync().await?;
        env.sync_dir(&self.to).await?;
        // The log may have been in this directory before.
        let (write_path, name) = shared.write_path_of(to)?;
        write_path.journal.forget(&name, Offset::MAX).await?;
        env.rename(&self.to, to).await?;
        for above in to.ancestors().skip(1).take(2) {
            env.sync_dir(above).await?;
        }
        Ok(())
    }
}

/// Copies a file of a few blocks, if it is there.
async fn copy_small<E: Env>(env: &E, from: &Path, to: &Path) -> io::Result<()> {
    let from = match env.open_file(from, Open::Read).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        from => from?,
    };
    let len = from.size().await?;
    let bytes = from.read_at(0, len as usize).await?;
    let into = env.open_file(to, Open::Create).await?;
    into.write_at(bytes, 0).await?;
    into.sync().await
}
