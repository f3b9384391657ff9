//! The newest batches of a segment, in its store's [cache](crate::cache).
//!
//! ```text
//!  file:  … ───────────────────────────┤
//!  tail:          │ run │ run │ run    ┆     │ run │
//!                   kept for readers     unwritten
//! ```
//! A *run* is whole batches in one buffer. Each byte has the same place within a block of memory as within a
//! block of the file, so the device can take it from there.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use zerocopy::IntoBytes;

use crate::backlog::Backlog;
use crate::batch::Header;
use crate::env::memory::Buffer;
use crate::env::{BLOCK_ALIGN, Slice};
use crate::ids::Offset;
use crate::prefetch;

/// Runs of one write or read: each is up to two of the kernel's 1,024 vectors.
const RUNS_MAX: usize = 500;
/// A write takes no further run beyond so many bytes, so that a long backlog frees memory in steps.
const WRITE_BYTES_MAX: u64 = 4 << 20;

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

/// The facts about a slab of the cache that its runs share.
pub(crate) struct SlabState {
    /// Rises from slab to slab.
    pub serial: u64,
    size: usize,
    /// Its runs with unwritten batches.
    dirty_runs: std::cell::Cell<usize>,
    backlog: Rc<Backlog>,
}

impl SlabState {
    pub(crate) fn new(serial: u64, size: usize, backlog: &Rc<Backlog>) -> Rc<SlabState> {
        Rc::new(SlabState { serial, size, dirty_runs: 0.into(), backlog: backlog.clone() })
    }

    pub(crate) fn is_dirty(&self) -> bool {
        self.dirty_runs.get() > 0
    }
}

/// Consecutive batches up to the end of their segment.
#[derive(Default)]
pub(crate) struct Tail {
    runs: VecDeque<Run>,
    /// Where the file's batches end, if it lacks one.
    unwritten_from: Option<u64>,
}

struct Run {
    /// The position and the base offset of its first batch.
    pos: u64,
    base: Offset,
    /// The offset after its last batch.
    next: Offset,
    buffer: Buffer,
    /// Where each batch ends: bytes from `pos`, and offsets from `base`.
    ends: Vec<(u32, u32)>,
    slab: Rc<SlabState>,
    is_dirty: bool,
}

impl Run {
    fn end(&self) -> u64 {
        self.pos + self.buffer.len() as u64
    }

    fn offset(&self, delta: u32) -> Offset {
        self.base.plus(delta.into())
    }

    /// The index of its first batch that reaches `from`, and where that begins in the buffer.
    fn find(&self, from: Offset) -> (usize, usize) {
        let at = point_near_end(self.ends.len(), |at| self.offset(self.ends[at].1) <= from);
        (at, at.checked_sub(1).map_or(0, |before| self.ends[before].0 as usize))
    }

    /// The part of the buffer at these positions.
    fn within(&self, range: &Range<u64>) -> Range<usize> {
        let index = |pos: u64| (pos.clamp(self.pos, self.end()) - self.pos) as usize;
        index(range.start)..index(range.end)
    }

    fn set_dirty(&mut self, is_dirty: bool) {
        let SlabState { size, dirty_runs, backlog, .. } = &*self.slab;
        match (std::mem::replace(&mut self.is_dirty, is_dirty), is_dirty) {
            (false, true) if dirty_runs.replace(dirty_runs.get() + 1) == 0 => {
                backlog.add_dirty(*size)
            }
            (true, false) if dirty_runs.replace(dirty_runs.get() - 1) == 1 => {
                backlog.remove_dirty(*size)
            }
            _ => {}
        }
    }
}

/// The `partition_point` of `0..len`. It takes few steps and cache lines near the end, where most readers are.
fn point_near_end(len: usize, is_before: impl Fn(usize) -> bool) -> usize {
    let (mut low, mut high, mut step) = (0, len, 1);
    while low < high {
        let at = high.saturating_sub(step).max(low + (high - low) / 2);
        (low, high) = if is_before(at) { (at + 1, high) } else { (low, at) };
        step = step.saturating_mul(2);
    }
    low
}

impl Drop for Run {
    fn drop(&mut self) {
        self.set_dirty(false);
    }
}

/// The next batches for the file.
pub(crate) struct Write {
    pub parts: Vec<Slice>,
    /// Their positions.
    pub range: Range<u64>,
    /// Their exclusive end offset.
    pub end: Offset,
}

impl Tail {
    /// Whether the last run takes `len` more bytes. A written one does not if its slab is older than `serial_min`:
    /// that slab would have to stay.
    pub(crate) fn has_room(&self, len: usize, serial_min: u64) -> bool {
        let last = self.runs.back().filter(|it| it.is_dirty || it.slab.serial >= serial_min);
        last.is_some_and(|last| last.buffer.room() >= len)
    }

    /// The bytes of the last run, and the slab that it lies in.
    pub(crate) fn last_run(&self) -> Option<(usize, u64)> {
        self.runs.back().map(|last| (last.buffer.len(), last.slab.serial))
    }

    /// Begins a run for the batch with offset `base` at `pos`.
    pub(crate) fn begin_run(
        &mut self,
        pos: u64,
        base: Offset,
        buffer: Buffer,
        slab: Rc<SlabState>,
    ) {
        assert!(self.runs.back().is_none_or(|last| last.end() == pos), "runs follow each other");
        assert_eq!(buffer.as_ptr().addr() % BLOCK_ALIGN, pos as usize % BLOCK_ALIGN);
        let ends = Vec::with_capacity(self.runs.back().map_or(0, |last| last.ends.len()));
        self.runs.push_back(Run { pos, base, next: base, buffer, ends, slab, is_dirty: false });
    }

    /// Copies a batch to the end of the last run.
    pub(crate) fn push(&mut self, pos: u64, header: &Header, payload: &[u8]) {
        let run = self.runs.back_mut().expect("a run was begun");
        assert_eq!(run.end(), pos, "batches follow each other");
        run.buffer.extend(header.as_bytes());
        run.buffer.extend(payload);
        let delta = u32::try_from(header.next_offset().since(run.base));
        run.ends
            .push((run.buffer.len() as u32, delta.expect("a segment spans 31 bits of offsets")));
        run.next = header.next_offset();
        run.set_dirty(true);
        self.unwritten_from.get_or_insert(pos);
    }

    /// Where the file's batches end, if it lacks one.
    pub(crate) fn unwritten_from(&self) -> Option<u64> {
        self.unwritten_from
    }

    /// The position of its first batch.
    pub(crate) fn start(&self) -> Option<u64> {
        self.runs.front().map(|first| first.pos)
    }

    fn runs_from(&self, pos: u64) -> impl Iterator<Item = &Run> {
        self.runs.range(point_near_end(self.runs.len(), |at| self.runs[at].end() <= pos)..)
    }

    /// The runs that reach an offset.
    fn runs_reaching(&self, from: Offset) -> impl Iterator<Item = &Run> {
        self.runs.range(point_near_end(self.runs.len(), |at| self.runs[at].next <= from)..)
    }

    /// Begins to [load](prefetch) its last run, or one depth further that run's end and `bytes` of its room.
    #[inline]
    pub(crate) fn prefetch(&self, is_deeper: bool, bytes: usize) {
        match self.runs.back() {
            Some(last) if is_deeper => {
                last.ends.last().into_iter().for_each(prefetch::value);
                prefetch::bytes(last.buffer.as_ptr_range().end, bytes.min(last.buffer.room()));
            }
            Some(last) => prefetch::value(last),
            None => {}
        }
    }

    pub(crate) fn next_write(&self) -> Option<Write> {
        let start = self.unwritten_from?;
        let runs = self.runs_from(start).take(RUNS_MAX);
        let runs = Vec::from_iter(runs.take_while(|run| run.pos < start + WRITE_BYTES_MAX));
        let last = runs.last().expect("unwritten batches stay");
        let range = start..last.end();
        let parts = runs.iter().map(|run| run.buffer.slice(run.within(&range))).collect();
        Some(Write { parts, range, end: last.next })
    }

    /// The file has everything below `end`.
    pub(crate) fn on_written(&mut self, end: u64) {
        let from = self.unwritten_from.expect("a write had something to write");
        let first = self.runs.partition_point(|run| run.end() <= from);
        let written = self.runs.range_mut(first..).take_while(|run| run.end() <= end);
        written.for_each(|run| run.set_dirty(false));
        self.unwritten_from = self.runs.back().filter(|last| last.is_dirty).map(|_| end);
    }

    /// The offset after its last batch in a slab, if it still has one there.
    pub(crate) fn end_in(&self, serial: u64) -> Option<Offset> {
        let newer = self.runs.partition_point(|run| run.slab.serial <= serial);
        self.runs.get(newer.checked_sub(1)?).map(|run| run.next)
    }

    /// Drops its runs in a slab, and all before them.
    pub(crate) fn evict(&mut self, serial: u64) {
        while let Some(run) = self.runs.pop_front_if(|first| first.slab.serial <= serial) {
            assert!(!run.is_dirty, "only written batches leave the cache");
        }
        if self.runs.is_empty() {
            self.runs = VecDeque::new();
        }
    }

    /// The bytes at those positions of `range` that it has.
    pub(crate) fn bytes(&self, range: Range<u64>) -> impl Iterator<Item = &[u8]> {
        let runs = self.runs_from(range.start).take_while(move |run| run.pos < range.end);
        runs.map(move |run| &run.buffer[run.within(&range)])
    }

    /// The positions and the end offset of each batch that reaches `from`.
    pub(crate) fn batches(&self, from: Offset) -> impl Iterator<Item = (Range<u64>, Offset)> {
        self.runs_reaching(from).flat_map(move |run| {
            let (at, mut start) = run.find(from);
            run.ends[at..].iter().map(move |&(end, delta)| {
                let start = std::mem::replace(&mut start, end as usize);
                (run.pos + start as u64..run.pos + u64::from(end), run.offset(delta))
            })
        })
    }

    /// Whether it has the batch that holds `from`.
    pub(crate) fn has(&self, from: Offset) -> bool {
        let has_begun = |run: &Run| run.base <= from;
        self.runs.back().is_some_and(|last| {
            from < last.next && (has_begun(last) || self.runs.front().is_some_and(has_begun))
        })
    }

    /// Gives `take` the batches from the one that holds `from` on, within `limit`: run by run, each time with
    /// the offset after them. It must have that batch.
    pub(crate) fn read(&self, from: Offset, limit: Limit, mut take: impl FnMut(Slice, Offset)) {
        let (mut left, mut is_owed) = (limit.bytes_max, limit.at_least_one);
        for run in self.runs_reaching(from).take(RUNS_MAX) {
            let (at, start) = run.find(from);
            let ends = &run.ends[at..];
            let allowed = ends.partition_point(|(_, delta)| run.offset(*delta) <= limit.bound);
            let fitting = ends.partition_point(|(end, _)| *end as usize - start <= left);
            let count = allowed.min(fitting.max(usize::from(std::mem::take(&mut is_owed))));
            let Some(&(end, delta)) = ends[..count].last() else { return };
            take(run.buffer.slice(start..end as usize), run.offset(delta));
            left = left.saturating_sub(end as usize - start);
            if count < ends.len() {
                return;
            }
        }
    }
}

#[test]
fn the_search_from_the_end_finds_each_point() {
    for len in 0..70 {
        (0..=len).for_each(|point| assert_eq!(point_near_end(len, |at| at < point), point));
    }
}
