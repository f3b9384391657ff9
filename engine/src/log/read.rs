//! Reading a log: whole checked batches out of the cache or the page cache, or from the device
//! where neither has them. A slice keeps alive what it points into.

use std::io;
use std::rc::Rc;

use super::cursor::{Cursor, Found, Source, Step};
use super::holes::Holes;
use super::{Inner, Log, Mutant};
use crate::batch::{Header, RecordFault};
use crate::env::{BLOCK_ALIGN, Env, File, Slice};
use crate::ids::Offset;
use crate::segment::Segment;

/// Longest batch that a short read passes on the way to its offset, in bytes. The index leads past longer ones.
const SKIPPED_BYTES_MAX: usize = crate::segment::index::INTERVAL_BYTES_MAX as usize;

/// A reader that takes at least so many bytes from a file is likely to go on, so the next are read ahead …
const SEQUENTIAL_BYTES_MIN: usize = 32 << 10;
/// … eight times as many, and at most so many.
const READ_AHEAD_BYTES_MAX: u64 = 8 << 20;

/// The result of a read: whole batches in offset order. The first may begin before the requested
/// offset (clients skip ahead). None reaches the bound.
pub struct Chunk {
    /// The bytes, piece by piece.
    pub slices: Vec<Slice>,
    /// Sum of their lengths.
    pub bytes: usize,
    /// The offset for the next read.
    pub next: Offset,
    /// The log's truncations and rewrites when the read began.
    pub(super) changes: (u64, u64),
}

impl Chunk {
    pub(super) fn empty(at: Offset) -> Chunk {
        Chunk { slices: Vec::new(), bytes: 0, next: at, changes: (0, 0) }
    }

    pub(super) fn push(&mut self, slice: Slice, next: Offset) {
        self.bytes += slice.len();
        self.next = next;
        // Batches that follow each other in the same memory leave as one piece.
        if !self.slices.last_mut().is_some_and(|last| last.join(&slice)) {
            self.slices.push(slice);
        }
    }
}

/// How much to read.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    /// Stop before this many bytes are exceeded.
    pub bytes_max: usize,
    /// Exclusive: no batch that reaches this offset (the high watermark, for consumers).
    pub bound: Offset,
    /// Give the first batch even if it alone exceeds `bytes_max` (KIP-74), so that a reader can
    /// always make progress. Without this, a read costs about `bytes_max`, however long the batches are.
    pub at_least_one: bool,
}

/// Why a log cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// Before the log start, or after the end.
    #[error("offset {asked} is outside {start}..={end}")]
    OutOfRange {
        /// The offset asked for.
        asked: Offset,
        /// Where the log starts.
        start: Offset,
        /// Where it ends.
        end: Offset,
    },
    /// The device returned different bytes than were written.
    #[error("segment {segment} is damaged at byte {pos}: {why}")]
    Damaged {
        /// Base offset of the segment.
        segment: Offset,
        /// Position in its file.
        pos: u64,
        /// The kind of damage.
        why: &'static str,
    },
    /// A record set inside the log cannot be decoded (compression).
    #[error("a stored batch cannot be decoded: {0}")]
    Undecodable(#[from] RecordFault),
    /// The device failed.
    #[error("reading failed: {0}")]
    Device(#[from] io::Error),
}

impl<E: Env> Log<E> {
    /// Reads whole batches, starting with the one that holds `from`. Cached batches are ready at
    /// the first poll.
    pub async fn read(&self, from: Offset, limit: Limit) -> Result<Chunk, ReadError> {
        loop {
            let (start, end) = (self.start(), self.end());
            if from < start || from > end {
                return Err(ReadError::OutOfRange { asked: from, start, end });
            }
            if from >= limit.bound || from == end || (limit.bytes_max == 0 && !limit.at_least_one) {
                return Ok(Chunk::empty(from));
            }
            let truncations = self.0.truncations();
            let read = self.0.read(from, limit).await;
            if self.0.truncations() != truncations {
                // The result may mix batches from before and after the truncation.
                continue;
            }
            return match read {
                // The segment was deleted during the read.
                Err(_) if from < self.start() => Err(self.out_of_range(from)),
                read => read,
            };
        }
    }

    /// Whether the cache has the batch that holds `from`, so that a read copies nothing and does not wait.
    pub fn is_cached(&self, from: Offset) -> bool {
        let segment = self.0.segment_after(None, from).filter(|_| from >= self.start());
        self.0.shared.journal().is_some() && segment.is_some_and(|it| it.tail.borrow().has(from))
    }

    /// Gives `take` the slices of such a read, and returns the offset for the next one. `None`: it is not cached.
    pub fn read_cached(
        &self,
        from: Offset,
        limit: Limit,
        mut take: impl FnMut(Slice),
    ) -> Option<Offset> {
        let segment = self.0.segment_after(None, from).filter(|_| from >= self.start())?;
        let mut next = from;
        let is_cached = self.0.read_cached(&segment, from, limit, |slice, after| {
            next = after;
            take(slice);
        });
        is_cached.then_some(next)
    }

    /// The length of the batch that holds `from`, without reading it if it is long. Only a hint: nothing has
    /// checked its header, and after `None` a read has the batch or the error.
    pub async fn batch_bytes(&self, from: Offset) -> Option<usize> {
        let segment = self.0.segment_after(None, from)?;
        if segment.tail.borrow().has(from) {
            let (range, _) = segment.tail.borrow().batches(from).next()?;
            return Some((range.end - range.start) as usize);
        }
        let mut walk = self.0.enter(&segment, from, 0).await.ok()?;
        loop {
            let header = match &walk.ahead {
                Some(found) => Header::peek(&found.read[found.range.clone()]).ok()?,
                None => walk.cursor.peek().await.ok()??,
            };
            if header.last_offset() >= from {
                return Some(header.size());
            }
            self.0.step(&mut walk).await.ok()??;
            self.0.env.turn().await;
        }
    }

    fn out_of_range(&self, asked: Offset) -> ReadError {
        ReadError::OutOfRange { asked, start: self.start(), end: self.end() }
    }
}

/// A walk over the batches of one segment, in offset order, with gaps only where they may be.
pub(super) struct Walk<E: Env> {
    segment: Rc<Segment<E>>,
    cursor: Cursor<E>,
    at: Offset,
    holes: Holes,
    /// Already taken from the cursor.
    ahead: Option<Found>,
}

impl<E: Env> Walk<E> {
    /// Position of the next batch.
    pub fn pos(&self) -> u64 {
        self.ahead.as_ref().map_or(self.cursor.pos(), |found| found.pos)
    }

    /// Whether the next batch is in memory as a whole.
    fn has_next(&self) -> bool {
        self.ahead.is_some() || self.cursor.has_next()
    }

    /// Whether the next batch is not in memory, and is too long to be worth reading for `bytes_max` from `from`.
    pub async fn is_before_long(&mut self, from: Offset, bytes_max: usize) -> io::Result<bool> {
        if self.has_next() {
            return Ok(false);
        }
        Ok(self.cursor.peek().await?.is_some_and(|next| {
            let is_wanted = next.last_offset() >= from;
            next.size() > if is_wanted { bytes_max } else { bytes_max.max(SKIPPED_BYTES_MAX) }
        }))
    }

    /// Offset of the next batch, or where the hole before it begins.
    pub fn at(&self) -> Offset {
        self.at
    }
}

impl<E: Env> Inner<E> {
    async fn read(&self, from: Offset, limit: Limit) -> Result<Chunk, ReadError> {
        let changes = (self.truncations(), self.state.borrow().rewrites);
        let mut chunk = Chunk { changes, ..Chunk::empty(from) };
        let mut after = None;
        // The segment that holds `from`, or the next one if it has nothing left.
        while let Some(segment) = self.segment_after(after, from) {
            if self.read_segment(&segment, from, limit, &mut chunk).await? || chunk.bytes > 0 {
                break;
            }
            after = Some(segment.base);
        }
        chunk.slices.iter_mut().for_each(Slice::shrink);
        Ok(chunk)
    }

    /// The segment that follows another one, or the one in which `from` belongs.
    pub(super) fn segment_after(
        &self,
        after: Option<Offset>,
        from: Offset,
    ) -> Option<Rc<Segment<E>>> {
        let state = self.state.borrow();
        let at = match after {
            Some(base) => state.segments.partition_point(|segment| segment.base <= base),
            None if state.active().base <= from => state.segments.len() - 1,
            None => state.segments.partition_point(|s| s.base <= from).saturating_sub(1),
        };
        state.segments.get(at).cloned()
    }

    /// Takes batches of one segment into `chunk` until a limit is met; says whether one was.
    async fn read_segment(
        &self,
        segment: &Rc<Segment<E>>,
        from: Offset,
        limit: Limit,
        chunk: &mut Chunk,
    ) -> Result<bool, ReadError> {
        if self.read_cached(segment, from, limit, |slice, next| chunk.push(slice, next)) {
            return Ok(true);
        }
        // Boxed: a read of the cache would carry its memory otherwise.
        let read = Box::pin(self.read_file(segment, from, limit, chunk)).await;
        self.on_missed(chunk.bytes as u64);
        read
    }

    /// The same from the cache; says whether that has the batch that holds `from`.
    pub(super) fn read_cached(
        &self,
        segment: &Segment<E>,
        from: Offset,
        limit: Limit,
        mut take: impl FnMut(Slice, Offset),
    ) -> bool {
        let tail = segment.tail.borrow();
        let Some(journal) = self.shared.journal().filter(|_| tail.has(from)) else { return false };
        let cache = &journal.writeback().cache;
        tail.read(from, limit, |slice, next| {
            take(if cache.on_hit(slice.len()) { slice } else { slice.to_vec().into() }, next);
        });
        true
    }

    /// Counts bytes that a reader has got from a file.
    pub(super) fn on_missed(&self, bytes: u64) {
        self.shared.journal().inspect(|it| it.writeback().cache.on_miss(bytes));
    }

    /// Starts reading behind a reader that has taken `bytes` up to `pos`, but no block that may still change.
    fn read_ahead(&self, segment: &Segment<E>, pos: u64, bytes: usize) {
        let Some(file) = segment.open_file().filter(|_| bytes >= SEQUENTIAL_BYTES_MIN) else {
            return;
        };
        let window = (8 * bytes as u64).min(READ_AHEAD_BYTES_MAX);
        let stable = segment.tail.borrow().start().unwrap_or(segment.size.get());
        let end = (pos + window).min(stable - stable % BLOCK_ALIGN as u64);
        let from = Some(segment.prefetched.get()).filter(|at| (pos..=pos + window).contains(at));
        let from = from.unwrap_or(pos);
        if from < end && from <= pos + window / 2 {
            let end = end.min(from + window / 2);
            file.prefetch(from..end);
            segment.prefetched.set(end);
        }
    }

    async fn read_file(
        &self,
        segment: &Rc<Segment<E>>,
        from: Offset,
        limit: Limit,
        chunk: &mut Chunk,
    ) -> Result<bool, ReadError> {
        let want = limit.bytes_max.saturating_add(self.interval() as usize);
        let mut walk = self.enter(segment, from, want).await?;
        let read = self.read_batches(&mut walk, from, limit, chunk).await;
        self.read_ahead(segment, walk.pos(), chunk.bytes);
        read
    }

    async fn read_batches(
        &self,
        walk: &mut Walk<E>,
        from: Offset,
        limit: Limit,
        chunk: &mut Chunk,
    ) -> Result<bool, ReadError> {
        loop {
            // More than half of the limit is enough: another read for the rest would fetch much
            // that does not fit.
            if chunk.bytes > limit.bytes_max / 2 && !walk.has_next() {
                return Ok(true);
            }
            let is_owed = chunk.bytes == 0 && limit.at_least_one;
            let left = limit.bytes_max.saturating_sub(chunk.bytes);
            if !is_owed {
                match walk.is_before_long(from, left).await {
                    Ok(false) => {}
                    Err(error) if chunk.bytes == 0 => return Err(error.into()),
                    _ => return Ok(true),
                }
            }
            let found = match self.step(walk).await {
                Ok(Some(found)) => found,
                Ok(None) => return Ok(false),
                // The batches before the damage are served.
                Err(_) if chunk.bytes > 0 => return Ok(true),
                Err(error) => return Err(error),
            };
            let (last, len) = (found.batch().last_offset(), found.range.len());
            walk.segment.checked.on_read(found.pos..found.pos + len as u64);
            if last < from {
                self.env.turn().await;
                continue;
            }
            let over = chunk.bytes + len > limit.bytes_max;
            if last >= limit.bound || (over && !is_owed) {
                return Ok(true);
            }
            chunk.push(found.read.part(found.range), last.plus(1));
            if chunk.bytes >= limit.bytes_max {
                return Ok(true);
            }
            self.env.turn().await;
        }
    }

    /// Walks a segment from the last indexed batch that begins at or before `from`, or from the start.
    /// The first read takes `first_bytes`.
    ///
    /// An index entry is a hint: if no batch with its offset stands there, the index is thrown away and
    /// the segment is walked from its start.
    pub(super) async fn enter(
        &self,
        segment: &Rc<Segment<E>>,
        from: Offset,
        first_bytes: usize,
    ) -> Result<Walk<E>, ReadError> {
        if from <= segment.base {
            return self.walk_in_steps(segment, 0, segment.base, first_bytes).await;
        }
        match self.ensure_index(segment).await {
            // The index covers everything before the damage.
            Ok(()) | Err(ReadError::Damaged { .. }) => {}
            Err(error) => return Err(error),
        }
        let found = segment.index.borrow().as_ref().and_then(|index| index.at_or_before(from));
        let Some((pos, at)) = found else {
            return self.walk_in_steps(segment, 0, segment.base, first_bytes).await;
        };
        let mut walk = self.walk_in_steps(segment, pos.into(), at, first_bytes).await?;
        if self.shared.bounds.has(Mutant::TrustIndex) {
            return Ok(walk);
        }
        // The caller may not want a long batch. If it does, it checks it.
        let is_long = |next: &Header| next.size() > first_bytes.max(SKIPPED_BYTES_MAX);
        if walk.cursor.peek().await?.is_some_and(|next| next.base_offset() == at && is_long(next)) {
            return Ok(walk);
        }
        match walk.cursor.next().await? {
            Step::Batch(found) if found.batch().base_offset() == at => {
                walk.ahead = Some(found);
                Ok(walk)
            }
            // The batch itself may be wrong; then the scan finds that.
            _ => {
                tracing::warn!(dir = %self.dir.display(), segment = %segment.base, pos,
                    "an index entry is wrong; the index is rebuilt");
                *segment.index.borrow_mut() = None;
                segment.indexed.set(0);
                self.walk_in_steps(segment, 0, segment.base, first_bytes).await
            }
        }
    }

    /// Walks a segment from the batch with offset `at`, which stands at `pos`.
    pub(super) async fn walk(
        &self,
        segment: &Rc<Segment<E>>,
        pos: u64,
        at: Offset,
    ) -> Result<Walk<E>, ReadError> {
        self.walk_in_steps(segment, pos, at, 64 << 10).await
    }

    /// Makes a walk wait for the shard's turn before each long batch: see [`Cursor::take_turns`].
    pub(super) fn in_turns(&self, mut walk: Walk<E>) -> Walk<E> {
        walk.cursor.take_turns(&self.shared.scans.long);
        walk
    }

    async fn walk_in_steps(
        &self,
        segment: &Rc<Segment<E>>,
        pos: u64,
        at: Offset,
        first_bytes: usize,
    ) -> Result<Walk<E>, ReadError> {
        let source = self.source_of(segment).await?;
        let cursor = Cursor::over(source, pos, segment.size.get(), first_bytes);
        let holes = self.state.borrow().holes;
        Ok(Walk { segment: segment.clone(), cursor, at, holes, ahead: None })
    }

    pub(super) async fn source_of(&self, segment: &Rc<Segment<E>>) -> io::Result<Source<E>> {
        if !segment.is_uncreated.get() {
            return Ok(Source::Segment(self.file_to_read(segment).await?, segment.clone()));
        }
        let all = Vec::from_iter(segment.tail.borrow().bytes(0..segment.size.get())).concat();
        Ok(Source::Memory(all.into()))
    }

    /// The next batch of data that must be whole: anything else is damage.
    pub(super) async fn step(&self, walk: &mut Walk<E>) -> Result<Option<Found>, ReadError> {
        if let Some(found) = walk.ahead.take() {
            walk.at = found.batch().next_offset();
            return Ok(Some(found));
        }
        let pos = walk.cursor.pos();
        let why = match walk.cursor.next().await? {
            Step::Batch(found) if walk.holes.admit(walk.at, found.batch().base_offset()) => {
                walk.at = found.batch().next_offset();
                return Ok(Some(found));
            }
            Step::Batch(_) => "a batch of other offsets",
            Step::End if walk.cursor.is_at_end() => return Ok(None),
            Step::End => "the file is shorter than it was",
            Step::Bad(why) => why,
        };
        let segment = walk.segment.base;
        if !walk.segment.gone.get() {
            tracing::error!(dir = %self.dir.display(), %segment, pos, why,
                "stored data is damaged; it is not served");
        }
        Err(ReadError::Damaged { segment, pos, why })
    }
}
