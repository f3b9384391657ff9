//! One file of a log, and what is derived from it.
//!
//! A segment is named by its base offset, twenty digits wide, as in Kafka: `….log` holds record
//! batches back to back and nothing else, `….index` what `index` saves. It is flushed when its
//! successor has begun, or earlier. Until then zeros may follow its batches (`output`).

use std::cell::{Cell, OnceCell, RefCell};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use derive_where::derive_where;

use crate::env::{Caching, Env, File, Gone, Open, Slice};
use crate::ids::Offset;
use crate::time::Timestamp;
use crate::wait::Semaphore;

mod ahead;
mod checked;
pub(crate) mod detached;
pub(crate) mod index;
pub mod markers;
pub(crate) mod offset_gaps;
pub(crate) mod output;
pub(crate) mod tail;

use checked::CheckedRanges;
use index::Index;
use offset_gaps::{KnownGaps, OffsetGaps};
use output::Output;
use tail::Tail;

/// Largest segment, in bytes: positions are 32 bits wide in Kafka (`segment.bytes` is an int).
pub const SEGMENT_BYTES_MAX: u64 = i32::MAX as u64;

/// The unit in which devices lose data, in bytes.
pub(crate) const SECTOR: u64 = 512;

/// The end of a batch that the journal does not have, from the last sector boundary on.
///
/// The journal takes these bytes with the next batch. Otherwise a replay could restore half of a lost
/// sector, and recovery would take the torn batch before it for damage.
#[derive(Default)]
pub(crate) struct SectorStart {
    bytes: Vec<u8>,
    end: u64,
}

impl SectorStart {
    /// Notes bytes that were written at `pos` without the journal.
    pub(crate) fn note<'b>(&mut self, pos: u64, parts: impl Iterator<Item = &'b [u8]>) {
        self.bytes.truncate(self.before(pos).len());
        self.end = pos;
        for part in parts {
            self.end += part.len() as u64;
            let inside = (self.end % SECTOR) as usize;
            if part.len() >= inside {
                self.bytes.clear();
            }
            self.bytes.extend_from_slice(&part[part.len().saturating_sub(inside)..]);
        }
    }

    /// The noted bytes, if they end at `pos`.
    pub(crate) fn before(&self, pos: u64) -> &[u8] {
        if self.end == pos { &self.bytes } else { &[] }
    }
}

/// One segment. Shared by the log and readers in flight.
#[derive_where(Default)]
pub(crate) struct Segment<E: Env> {
    pub base: Offset,
    /// Opened on first use; `None` again when it was idle.
    file: RefCell<Option<Rc<E::File>>>,
    /// The same for the log's writer, which does not use `file`.
    output: RefCell<Option<Rc<Output<E>>>>,
    pub has_had_output: Cell<bool>,
    /// Its `file` counts among those of the shard's readers, whether it is open or not.
    pub is_listed: Cell<bool>,
    /// The most bytes that the writer has given the file, padding and reserved space included.
    pub allocated: Cell<u64>,
    /// The writer has yet to cut those off.
    pub wants_trim: Cell<bool>,
    /// The end of the range that was last read ahead.
    pub prefetched: Cell<u64>,
    pub ahead: ahead::ReadAhead,
    /// The log's writer has yet to create the file. The tail has all batches until then.
    pub is_uncreated: Cell<bool>,
    pub tail: RefCell<Tail>,
    /// Bytes of whole batches, those of the tail included.
    pub size: Cell<u64>,
    /// The segment has bytes that no flush has started to cover.
    pub dirty: Cell<bool>,
    /// The bytes of its last sector that did not go through the journal.
    pub unjournaled: RefCell<SectorStart>,
    /// The segment has a successor, and is entirely durable.
    pub finished: Cell<bool>,
    /// Covers the first `indexed` bytes; `None` until it is needed.
    pub index: RefCell<Option<Index>>,
    pub indexed: Cell<u64>,
    pub gaps: RefCell<KnownGaps>,
    /// A repair writes to its file, so the log's writer must not open it.
    pub is_patching: Cell<bool>,
    /// How often in a row the writer could not read the file's last block.
    pub failed_reads: Cell<u32>,
    /// One task at a time builds the index.
    pub index_turns: OnceCell<Semaphore>,
    /// The writer has asked for that.
    pub indexing: Cell<bool>,
    /// A task writes the index file.
    pub is_saving: Cell<bool>,
    /// The largest batch timestamp, once the segment is finished and that is known.
    pub max_timestamp: Cell<Option<Timestamp>>,
    /// A number of leading bytes and their largest timestamp, for retention.
    pub latest: Cell<(u64, Option<Timestamp>)>,
    /// Largest timestamp of the first batch, or its append time if it has none. Rolling by time
    /// counts from here.
    pub first_timestamp: Cell<Option<Timestamp>>,
    /// When that batch came, by the broker's clock, if this process knows.
    pub begun: Cell<Option<Timestamp>>,
    /// Present if it was closed while small. Its shard counts the clones.
    pub small: Cell<Option<Rc<()>>>,
    /// No longer part of the log: the file is being truncated or removed under its readers.
    pub gone: Gone,
    /// The bytes that may be sent without another look at them.
    pub checked: CheckedRanges,
    /// The file is being replaced, or was. The segment keeps its descriptor for remaining readers,
    /// and has no saved index.
    pub replaced: Cell<bool>,
    /// Used since the last round of housekeeping.
    pub touched: Cell<bool>,
}

impl<E: Env> Segment<E> {
    /// A segment with so many bytes.
    pub(crate) fn new(base: Offset, size: u64) -> Rc<Segment<E>> {
        let gaps = match size {
            0 => KnownGaps::InMemory(OffsetGaps::default()),
            _ => KnownGaps::Unloaded,
        };
        Rc::new(Segment { base, size: size.into(), gaps: gaps.into(), ..Segment::default() })
    }

    /// Its first batch has this largest timestamp, and is appended or found at `now`.
    pub(crate) fn begin_time(&self, at: Timestamp, now: Timestamp) {
        if self.first_timestamp.get().is_none() {
            self.begun.set(Some(now));
            self.first_timestamp.set(Some(if at.0 >= 0 { at } else { now }));
        }
    }

    /// Its file, if that is open.
    pub(crate) fn open_file(&self) -> Option<Rc<E::File>> {
        self.touched.set(true);
        self.file.borrow().clone()
    }

    /// Its open file, opened for reading and writing if it was not.
    pub(crate) async fn file(&self, env: &E, dir: &Path) -> io::Result<Rc<E::File>> {
        if let Some(file) = self.open_file() {
            return Ok(file);
        }
        let opened = Box::pin(env.open_file(&log_path(dir, self.base), Open::Write)).await;
        // A swap opens the file before it gives the name to another one, so an earlier opening wins.
        self.open_file().map_or_else(|| Ok(self.keep(opened?)), Ok)
    }

    /// Creates the segment's file. The caller syncs the directory.
    pub(crate) async fn create(&self, env: &E, dir: &Path) -> io::Result<Rc<E::File>> {
        Ok(self.keep(env.open_file(&log_path(dir, self.base), Open::Create).await?))
    }

    /// Makes this its open file.
    pub(crate) fn keep(&self, file: E::File) -> Rc<E::File> {
        self.is_uncreated.set(false);
        self.file.borrow_mut().insert(Rc::new(file)).clone()
    }

    /// The writer's handle, if that is open.
    pub(crate) fn output(&self) -> Option<Rc<Output<E>>> {
        self.output.borrow().clone()
    }

    pub(crate) fn keep_output(&self, output: Output<E>) -> Rc<Output<E>> {
        self.is_uncreated.set(false);
        self.has_had_output.set(true);
        // It has read the file's last block.
        self.checked.forget();
        self.output.borrow_mut().insert(Rc::new(output)).clone()
    }

    /// Whether the log's writer has something to do for it.
    pub(crate) fn has_work(&self) -> bool {
        self.is_uncreated.get()
            || self.wants_trim.get()
            || self.tail.borrow().unwritten_from().is_some()
    }

    /// Reads from its `file`, and from the tail where that begins.
    pub(crate) async fn read_at(
        &self,
        file: &E::File,
        pos: u64,
        len: usize,
        caching: Caching,
    ) -> io::Result<Slice> {
        let end = pos + len as u64;
        let file_end = self.tail.borrow().start().map_or(end, |from| from.clamp(pos, end));
        // Before the wait, during which the tail may drop them.
        let cached = Vec::from_iter(self.tail.borrow().bytes(file_end..end)).concat();
        if file_end == pos {
            return Ok(cached.into());
        }
        let read = self.read_file(file, pos..file_end, caching).await?;
        let is_all = cached.is_empty() || pos + (read.len() as u64) < file_end;
        if is_all { Ok(read) } else { read.followed_by(&cached) }
    }

    /// Reads from its `file` alone.
    pub(crate) async fn read_file(
        &self,
        file: &E::File,
        range: Range<u64>,
        caching: Caching,
    ) -> io::Result<Slice> {
        if let Some(read) = self.ahead.take(&range).await {
            return Ok(read);
        }
        // A reader of a backlog begins in the last page of its checked run, which the cache has.
        let on_miss = |cached_end| self.checked.forget_pages(cached_end..range.end);
        file.read_behind_writes(range.start, (range.end - range.start) as usize, caching, on_miss)
            .await
    }

    /// The bytes from the indexed batch at `pos` to the next one, if the index is complete.
    pub(crate) fn indexed_span(&self, pos: u64) -> Option<u64> {
        let next = self.index.borrow().as_ref().filter(|_| self.is_indexed())?.behind(pos);
        next.map_or(self.size.get(), |(next, _)| next.into()).checked_sub(pos)
    }

    /// Whether it is open for readers.
    pub(crate) fn is_open(&self) -> bool {
        self.file.borrow().is_some()
    }

    /// Whether the index covers all of it.
    pub(crate) fn is_indexed(&self) -> bool {
        self.index.borrow().is_some() && self.indexed.get() >= self.size.get()
    }

    /// Closes its handles, unless that could lose a write's error or the file itself.
    pub(crate) fn close(&self) {
        let is_only_read = !self.dirty.get() || self.has_work() || self.output.borrow().is_some();
        if !self.replaced.get() && is_only_read {
            self.file.take();
        }
        self.close_flushed_output();
    }

    /// The same for the writer's handle alone.
    pub(crate) fn close_flushed_output(&self) {
        if !self.dirty.get() {
            // A flush in flight has cleared `dirty`, and still needs the handle's last block to be known.
            self.output.borrow_mut().take_if(|output| Rc::strong_count(output) == 1);
        }
    }

    /// Closes the writer's handle. All batches must be flushed.
    pub(crate) fn close_output(&self) {
        self.output.take();
    }

    /// Closes the file of a log that has ended, even if it is not flushed.
    pub(crate) fn let_go(&self) {
        self.file.take();
        self.output.take();
    }

    /// Drops a segment whose file has been removed. Unless a reader is left, another thread closes the file.
    pub(crate) async fn drop_removed(self: Rc<Self>) {
        let file = Rc::into_inner(self).and_then(|segment| segment.file.into_inner());
        if let Some(file) = file.and_then(Rc::into_inner) {
            file.close_removed().await;
        }
    }

    /// Closes the file if it was not used since the last call (readers in flight keep theirs).
    pub(crate) fn rest(&self) {
        self.ahead.forget();
        self.checked.forget();
        if !self.touched.replace(false) && !self.replaced.get() && !self.dirty.get() {
            self.close();
            // An index without entries frees nothing, and its rebuild would read the file.
            if self.index.borrow_mut().take_if(|index| !index.is_inline()).is_some() {
                self.indexed.set(0);
            }
            if matches!(*self.gaps.borrow(), KnownGaps::Saved(_)) {
                self.gaps.replace(KnownGaps::Unloaded);
            }
        }
    }

    /// The end of the blocks that only its file has, and that no append will write again.
    pub(crate) fn stable_bytes(&self) -> u64 {
        let end = self.tail.borrow().start().unwrap_or(self.size.get());
        end - end % crate::env::BLOCK_ALIGN as u64
    }

    /// The end of the batches that its file has.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.tail.borrow().unwritten_from().unwrap_or(self.size.get())
    }
}

/// An empty file in the directory of a named log, which says that the log has had a segment.
pub const CREATED_FILE: &str = "log.created";

/// Path of the data file of the segment at `base`.
pub fn log_path(dir: &Path, base: Offset) -> PathBuf {
    dir.join(format!("{:020}.log", base.value()))
}

/// Path of the saved index of the segment at `base`.
pub(crate) fn index_path(dir: &Path, base: Offset) -> PathBuf {
    dir.join(format!("{:020}.index", base.value()))
}

/// A file of segments that were compacted, which is to take the place of those that begin at or
/// after `base` and end at or before `end`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SwapFile {
    pub base: Offset,
    pub end: Offset,
    pub stage: Stage,
}

/// The progress of such a file; the suffix of its name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    /// The file may be incomplete, and is ignored.
    Cleaned,
    /// The file is the first of several. While it exists, all of them are ignored.
    Split,
    /// The file is complete and durable, and the segments it replaces may be gone.
    Swap,
}

impl SwapFile {
    pub(crate) fn path(self, dir: &Path) -> PathBuf {
        let suffix = match self.stage {
            Stage::Cleaned => "cleaned",
            Stage::Split => "split",
            Stage::Swap => "swap",
        };
        let (base, end) = (self.base.value(), self.end.value());
        dir.join(format!("{base:020}-{end:020}.{suffix}"))
    }

    /// Parses a file name of this kind.
    pub(crate) fn parse(name: &str) -> Option<SwapFile> {
        let (stem, suffix) = name.split_once('.')?;
        let stage = match suffix {
            "cleaned" => Stage::Cleaned,
            "split" => Stage::Split,
            "swap" => Stage::Swap,
            _ => return None,
        };
        let (base, end) = stem.split_once('-')?;
        let (base, end) = (parse_offset(base)?, parse_offset(end)?);
        Some(SwapFile { base, end, stage })
    }
}

/// The base offset in a file name, if it names a segment's data file.
pub fn parse_log_name(name: &str) -> Option<Offset> {
    parse_offset(name.strip_suffix(".log")?)
}

/// The same if it names a saved index.
pub(crate) fn parse_index_name(name: &str) -> Option<Offset> {
    parse_offset(name.strip_suffix(".index")?)
}

fn parse_offset(digits: &str) -> Option<Offset> {
    if digits.len() != 20 || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    Offset::from_wire(digits.parse().ok()?)
}
