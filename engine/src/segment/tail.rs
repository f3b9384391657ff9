//! The newest batches of a segment, in the buffers that received them.
//!
//! ```text
//!  file:  … ─────────────────────┤
//!  tail:          │ kept for readers │ unwritten │
//! ```
//! Only a batch's header is made anew, because the log stamps it.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use zerocopy::IntoBytes;

use crate::batch::{HEADER_BYTES, Header};
use crate::env::Slice;
use crate::ids::Offset;
use crate::journal::Charge;
use crate::log::Limit;

/// Batches of one write: each is two of the kernel's 1,024 vectors.
const WRITE_BATCHES_MAX: usize = 512;
/// A write takes no further batch beyond so many bytes, so that a long backlog frees memory in steps.
const WRITE_BYTES_MAX: u64 = 4 << 20;

/// Consecutive batches up to the end of their segment.
#[derive(Default)]
pub(crate) struct Tail {
    batches: VecDeque<Entry>,
    /// How many of them, from the first on, the file has.
    written: usize,
}

struct Entry {
    pos: u64,
    header: Header,
    payload: Slice,
    _charge: Rc<Charge>,
}

impl Entry {
    fn end(&self) -> u64 {
        self.pos + self.header.size() as u64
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
    pub fn push(&mut self, pos: u64, header: Header, payload: Slice, charge: Rc<Charge>) {
        assert!(
            self.batches.back().is_none_or(|last| last.end() == pos),
            "batches follow each other"
        );
        self.batches.push_back(Entry { pos, header, payload, _charge: charge });
    }

    /// Where the file ends, if it lacks a batch.
    pub fn unwritten_from(&self) -> Option<u64> {
        self.batches.get(self.written).map(|first| first.pos)
    }

    pub fn next_write(&self) -> Option<Write> {
        let start = self.unwritten_from()?;
        let unwritten = self.batches.range(self.written..).take(WRITE_BATCHES_MAX);
        let taken = Vec::from_iter(unwritten.take_while(|it| it.pos - start < WRITE_BYTES_MAX));
        let headers =
            Slice::from(Vec::from_iter(taken.iter().map(|it| it.header.as_bytes())).concat());
        let header = |at: usize| headers.part(at * HEADER_BYTES..(at + 1) * HEADER_BYTES);
        let parts = taken.iter().enumerate().flat_map(|(at, it)| [header(at), it.payload.clone()]);
        let last = taken.last()?;
        Some(Write {
            parts: parts.collect(),
            range: start..last.end(),
            end: last.header.next_offset(),
        })
    }

    /// The file has everything below `end`. Keeps at most `kept_bytes` of that.
    pub fn on_written(&mut self, end: u64, kept_bytes: u64) {
        while self.batches.pop_front_if(|first| first.pos + kept_bytes < end).is_some() {}
        self.written = self.batches.partition_point(|it| it.pos < end);
    }

    /// Appends to `into` the bytes at those positions of `range` that it has.
    pub fn copy(&self, range: Range<u64>, into: &mut Vec<u8>) {
        let first = self.batches.partition_point(|it| it.end() <= range.start);
        for entry in self.batches.range(first..).take_while(|it| it.pos < range.end) {
            let mut pos = entry.pos;
            for part in [entry.header.as_bytes(), &entry.payload] {
                let within = |at: u64| at.saturating_sub(pos).min(part.len() as u64) as usize;
                into.extend_from_slice(&part[within(range.start)..within(range.end)]);
                pos += part.len() as u64;
            }
        }
    }

    /// The batches from the one that holds `from` on, within `limit`, and the offset after them.
    /// `None` unless it has that batch.
    pub fn read(&self, from: Offset, limit: Limit) -> Option<(Slice, Offset)> {
        self.batches.front().filter(|oldest| oldest.header.base_offset() <= from)?;
        let first = self.batches.partition_point(|it| it.header.last_offset() < from);
        let start = self.batches.get(first)?.pos;
        let fits = |it: &&Entry| {
            let is_owed = limit.at_least_one && it.pos == start;
            it.header.last_offset() < limit.bound
                && (is_owed || it.end() - start <= limit.bytes_max as u64)
        };
        let last = self.batches.range(first..).take_while(fits).last();
        let (end, next) =
            last.map_or((start, from), |last| (last.end(), last.header.next_offset()));
        let mut bytes = Vec::with_capacity((end - start) as usize);
        self.copy(start..end, &mut bytes);
        Some((bytes.into(), next))
    }
}
