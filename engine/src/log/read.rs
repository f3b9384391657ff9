//! Reading a log: whole checked batches out of the cache or the page cache, or from the device
//! where neither has them. A slice keeps alive what it points into.

use std::io;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use super::walk::Access;
pub(super) use super::walk::BatchIterator;
use super::{Inner, Log};
use crate::batch::{HEADER_BYTES, RecordFault};
use crate::env::{Caching, Env, File, Slice};
use crate::ids::Offset;
use crate::readers::ReaderId;
use crate::segment::Segment;
use crate::segment::index::interval_at;
pub use crate::segment::tail::Limit;

/// A reader that takes at least so many bytes from a file is likely to go on, so the next are read ahead …
const SEQUENTIAL_BYTES_MIN: usize = 32 << 10;
/// … eight times as many, and at most so many.
const READ_AHEAD_BYTES_MAX: u64 = 8 << 20;
/// The limits of reads whose successors begin early. A longer read does not come from the device in one piece.
const OVERLAPPED_BYTES: RangeInclusive<usize> = 1 << 20..=3 << 20;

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
    /// The device returned different bytes than were written, or cannot read them. See [`Log::repair`].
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

    /// Notes that a reader asks for the records from `from` on. The cache keeps them for some seconds, or until that
    /// reader asks for later ones. Of batches that no reader wants, it keeps only the newest few megabytes.
    pub fn expect_reader(&self, reader: ReaderId, from: Offset) {
        self.0.readers.borrow_mut().note(reader, from, self.0.env.now());
    }

    /// Whether the cache has the batch that holds `from`, so that a read copies nothing and does not wait.
    pub fn is_cached(&self, from: Offset) -> bool {
        let segment = self.0.segment_after(None, from).filter(|_| from >= self.start());
        segment.is_some_and(|it| it.tail.borrow().has(from))
    }

    /// An upper bound of the bytes that a read from `from` can give now, or `most` if that is less.
    pub fn bytes_from(&self, from: Offset, most: usize) -> usize {
        let segments = &self.0.state.borrow().segments;
        let at = segments.partition_point(|it| it.base <= from).saturating_sub(1);
        let entry = segments[at].index.borrow().as_ref().and_then(|it| it.at_or_before(from));
        let (before, mut bytes) = (entry.map_or(0, |(pos, _)| u64::from(pos)), 0u64);
        for segment in segments.range(at..) {
            bytes += segment.size.get();
            if bytes.saturating_sub(before) >= most as u64 {
                return most;
            }
        }
        // The index is a hint, and a read that finds it wrong builds it anew.
        bytes.checked_sub(before).filter(|it| *it > 0).map_or(most, |it| it as usize)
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
        let mut walk = self.0.enter(&segment, from, Access::shared(0)).await.ok()?;
        loop {
            let header = walk.peek().await?;
            if header.last_offset() >= from {
                return Some(header.size());
            }
            self.0.step(&mut walk).await.ok()??;
            self.0.env.maybe_yield().await;
        }
    }

    fn out_of_range(&self, asked: Offset) -> ReadError {
        ReadError::OutOfRange { asked, start: self.start(), end: self.end() }
    }
}

/// Begins the read of `bytes` with which a reader would go on at this entry of the index, unless they may still change.
fn begin_next_read<E: Env>(
    env: &E,
    segment: &Segment<E>,
    entry: Option<(u32, Offset)>,
    bytes: usize,
    caching: Caching,
) {
    let (Some((pos, _)), Some(file)) = (entry, segment.open_file()) else { return };
    let range = u64::from(pos)..u64::from(pos).saturating_add(bytes as u64);
    let has_whole_batch = segment.indexed_span(range.start).is_none_or(|it| it <= bytes as u64);
    if range.end <= segment.stable_bytes() && has_whole_batch {
        segment.ahead.begin(env, range, |range| file.begin_direct_read(range, caching));
    }
}

impl<E: Env> Inner<E> {
    async fn read(&self, from: Offset, limit: Limit) -> Result<Chunk, ReadError> {
        let changes = (self.truncations(), self.state.borrow().compaction.rewrites);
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
        if !tail.has(from) {
            return false;
        }
        let cache = &self.writeback().cache;
        tail.read(from, limit, |slice, next| {
            take(if cache.on_hit(slice.len()) { slice } else { slice.to_vec().into() }, next);
        });
        true
    }

    /// Counts bytes that a reader has got from a file.
    pub(super) fn on_missed(&self, bytes: u64) {
        self.writeback().cache.on_miss(bytes);
    }

    /// Starts reading behind a reader that has taken `bytes` up to `pos`, but no block that may still change.
    fn read_ahead(&self, segment: &Segment<E>, pos: u64, bytes: usize) {
        let Some(file) = segment.open_file().filter(|_| bytes >= SEQUENTIAL_BYTES_MIN) else {
            return;
        };
        let window = (8 * bytes as u64).min(READ_AHEAD_BYTES_MAX);
        let end = (pos + window).min(segment.stable_bytes());
        let from = Some(segment.prefetched.get()).filter(|at| (pos..=pos + window).contains(at));
        let from = from.unwrap_or(pos);
        let end = end.min(from + window / 2);
        // Checked pages are in the cache, or must not come back unnoticed.
        if from < end && from <= pos + window / 2 && !segment.checked.has_any(&(from..end)) {
            file.prefetch(from..end);
            segment.prefetched.set(end);
        }
    }

    /// Whether a read is long enough to bypass the page cache, and no reader behind it will ask for the same batches.
    fn reads_alone(&self, segment: &Segment<E>, from: Offset, limit: Limit) -> bool {
        let entry = segment.index.borrow().as_ref().and_then(|index| index.at_or_before(from));
        let left = segment.stable_bytes().saturating_sub(entry.map_or(0, |(pos, _)| pos.into()));
        left.min(limit.bytes_max as u64) >= self.shared.bounds.direct_read_bytes_min
            && !self.readers.borrow().want_below(from, self.env.now())
    }

    /// The length of a read from the index entry of `from`. Of a long batch that crosses the limit it has only the header.
    fn bytes_to_read(&self, segment: &Segment<E>, from: Offset, limit: Limit) -> usize {
        let most = limit.bytes_max.saturating_add(self.interval() as usize);
        let index = segment.index.borrow();
        let Some(index) = index.as_ref() else { return most };
        let (pos, base) = index.at_or_before(from).unwrap_or((0, segment.base));
        let (pos, most) = (u64::from(pos), if base == from { limit.bytes_max } else { most });
        let end = pos.saturating_add(most as u64);
        let last = index.last_within(end, Offset::MAX).map_or(pos, |(last, _)| u64::from(last));
        if last <= pos || segment.indexed_span(last).is_none_or(|span| last + span <= end) {
            return most;
        }
        // Each batch begins within one interval of an entry.
        most.min((last - pos) as usize + interval_at(self.interval(), last) as usize + HEADER_BYTES)
    }

    async fn read_file(
        &self,
        segment: &Rc<Segment<E>>,
        from: Offset,
        limit: Limit,
        chunk: &mut Chunk,
    ) -> Result<bool, ReadError> {
        let first_bytes = self.bytes_to_read(segment, from, limit);
        let access = Access { first_bytes, is_alone: self.reads_alone(segment, from, limit) };
        let mut walk = self.enter(segment, from, access).await?;
        self.read_during_checks(&walk, limit).await;
        let read = self.read_batches(&mut walk, from, limit, chunk).await;
        if walk.caching() == Caching::Keep {
            self.read_ahead(segment, walk.pos(), chunk.bytes);
        }
        if chunk.bytes > limit.bytes_max / 2 {
            let bytes = self.bytes_to_read(segment, chunk.next, limit);
            let entry = segment.index.borrow().as_ref().and_then(|it| it.at_or_before(chunk.next));
            begin_next_read(&self.env, segment, entry, bytes, walk.caching());
        }
        read
    }

    /// Begins the next read of a backlog before this one is checked, if its batches are short. Checking those takes as long
    /// as reading them. The index tells within an interval where this read will end.
    async fn read_during_checks(&self, walk: &BatchIterator<E>, limit: Limit) {
        if walk.caching() == Caching::Keep || !OVERLAPPED_BYTES.contains(&limit.bytes_max) {
            return;
        }
        let (segment, end) = (&walk.segment, walk.pos() + limit.bytes_max as u64);
        let entry = segment.index.borrow().as_ref().and_then(|it| it.last_within(end, limit.bound));
        let slack = 4 * u64::from(interval_at(self.interval(), end));
        if entry.is_some_and(|(pos, _)| end - u64::from(pos) <= slack / 2) {
            let bytes = limit.bytes_max + slack as usize;
            begin_next_read(&self.env, segment, entry, bytes, walk.caching());
            // The event loop submits it only between tasks.
            self.env.sleep_until(self.env.now().after(Duration::from_micros(1))).await;
        }
    }

    async fn read_batches(
        &self,
        walk: &mut BatchIterator<E>,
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
                // So are those behind it.
                Err(error @ ReadError::Damaged { .. }) if walk.at() < from => {
                    Box::pin(self.skip_damage(walk)).await?;
                    if walk.at() > from {
                        return Err(error);
                    }
                    continue;
                }
                Err(error) => return Err(error),
            };
            let (last, len) = (found.batch().last_offset(), found.range.len());
            if !found.read.is_of_direct_read() {
                walk.segment.checked.on_read(found.pos..found.pos + len as u64);
            }
            if last < from {
                self.env.maybe_yield().await;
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
            self.env.maybe_yield().await;
        }
    }
}
