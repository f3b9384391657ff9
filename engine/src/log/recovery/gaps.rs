//! Finds durable offsets whose segment is missing or short. Changes nothing.
//!
//! ```text
//!  log start                                           checkpoint   extent
//!      │ gap │ segment │ segment │ gap │ segment │ segment  │ gap      │
//!       head                      inner                       tail
//! ```
//! The segments must cover all offsets from the stored log start on. Each ends where the next begins, even after
//! compaction, which keeps a segment's last batch. For an intact log this reads the summary in each closed segment's
//! index file, or else that batch.
//!
//! A file that was written directly may be longer than its batches, so only a trimmed file's length proves anything.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;

use super::cases::{self, Action, Case};
use super::observe::Suspect;
use super::{Extent, OpenError};
use crate::batch::{HEADER_BYTES, Header};
use crate::checkpoint::{Checkpoint, Slots};
use crate::env::{Env, File, Open, is_unreadable};
use crate::epochs::Epochs;
use crate::ids::{LeaderEpoch, Offset};
use crate::log::cursor::{Cursor, Step};
use crate::log::holes::Holes;
use crate::log::index_file::read_summary;
use crate::segment::{SECTOR, log_path};
use crate::wait::Semaphore;

/// Bytes that are read at once: four batches of the Java producer's default size.
const READ_BYTES: usize = 64 << 10;

/// A segment as its directory lists it.
#[derive(Clone, Copy)]
pub(super) struct SegmentFile {
    pub base: Offset,
    pub len: u64,
}

impl SegmentFile {
    /// Whether zeros may follow its batches.
    fn may_be_padded(self) -> bool {
        self.len > 0 && self.len.is_multiple_of(SECTOR)
    }
}

/// A finding, or none if a bad block hides it. That is damage, which the scan or a read reports.
pub(super) fn unless_unreadable<T>(found: io::Result<Option<T>>) -> io::Result<Option<T>> {
    found.or_else(|error| if is_unreadable(&error) { Ok(None) } else { Err(error) })
}

/// Offsets that no segment has.
pub(super) struct Gap {
    pub offsets: Range<Offset>,
    /// The segment before the gap, with the length of its whole batches.
    pub after: Option<SegmentFile>,
    /// The leader epoch of the last of those batches, if it was read.
    pub epoch: Option<LeaderEpoch>,
    /// No segment follows.
    pub is_tail: bool,
}

/// A log's directory, and the evidence of the offsets that it must have.
pub(super) struct Audit<'a, E: Env> {
    pub env: &'a E,
    pub dir: &'a Path,
    pub slots: &'a Slots,
    pub extent: Option<Extent>,
    /// See [`Cursor::take_turns`].
    pub long: &'a Semaphore,
}

impl<E: Env> Audit<'_, E> {
    pub(super) fn start(&self) -> Offset {
        let of_facts = self.slots.facts.as_ref().map_or(0, |facts| facts.log_start);
        Offset::new(self.slots.newest.as_ref().map_or(of_facts, |c| c.log_start))
    }

    pub(super) fn sequence(&self) -> u64 {
        self.slots.facts.as_ref().map_or(0, |facts| facts.sequence)
    }

    pub(super) fn holes(&self) -> Holes {
        let of_facts = self.slots.facts.as_ref().map(|facts| facts.holes_below);
        match self.slots.newest.as_ref().map(|c| c.holes_below).or(of_facts) {
            Some(below) => Holes { below: Offset::new(below) },
            // No checkpoint means no compaction yet, unless the checkpoint was lost.
            None if self.slots.suspect => Holes::ANYWHERE,
            None => Holes::NONE,
        }
    }

    fn checkpointed_end(&self) -> Offset {
        Offset::new(self.slots.newest.as_ref().map_or(0, |c| c.offset))
    }

    fn binding_extent(&self) -> Option<Extent> {
        self.extent.filter(|extent| extent.binds(self.sequence()))
    }

    /// The offset below which no crash explains a gap.
    pub(super) fn durable_end(&self) -> Offset {
        self.checkpointed_end().max(self.binding_extent().map_or(Offset::ZERO, |it| it.end))
    }

    pub(super) fn incomplete(&self, offsets: Range<Offset>, is_tail: bool) -> OpenError {
        let dir = self.dir.to_owned();
        OpenError::Incomplete { dir, from: offsets.start, to: offsets.end, is_tail }
    }

    /// Fails with the last gap. The last segment's data beyond the checkpoint is left to [`Self::check_end`].
    pub(super) async fn check_segments(&self, segments: &[SegmentFile]) -> Result<(), OpenError> {
        let last = self.gaps(segments, self.checkpointed_end()).await?.pop();
        last.map_or(Ok(()), |gap| Err(self.incomplete(gap.offsets, gap.is_tail)))
    }

    /// Compares the result of recovery's scan with the extent.
    pub(super) fn check_end(&self, end: Offset, epochs: &Epochs) -> Result<(), OpenError> {
        let Some(extent) = self.binding_extent() else { return Ok(()) };
        if end < extent.end {
            return Err(self.incomplete(end..extent.end, true));
        }
        // An older copy may be long enough, with records that were truncated since.
        // And without a checkpoint nothing else shows a flipped bit in the last epoch.
        let is_wrong =
            |epoch| epoch < extent.epoch || epoch > extent.epoch && self.slots.facts.is_none();
        match epochs.entries().iter().rfind(|entry| entry.start < extent.end) {
            Some(last) if is_wrong(last.epoch) && extent.epoch.0 >= 0 => {
                Err(self.incomplete(last.start..extent.end, true))
            }
            _ => Ok(()),
        }
    }

    /// All gaps of the sorted `segments`, the last of which must reach `end`.
    pub(super) async fn gaps(&self, segments: &[SegmentFile], end: Offset) -> io::Result<Vec<Gap>> {
        let durable_end = self.durable_end();
        let mut gaps = Vec::new();
        let head = self.start()..segments.first().map_or(durable_end, |first| first.base);
        // Without a checkpoint nothing has been deleted.
        let has_no_checkpoint = self.slots.facts.is_none() && !self.slots.suspect;
        if !head.is_empty() && (head.start < durable_end || has_no_checkpoint) {
            gaps.push(Gap {
                offsets: head,
                after: None,
                epoch: None,
                is_tail: segments.is_empty(),
            });
        }
        for (at, &segment) in segments.iter().enumerate() {
            let next = segments.get(at + 1).map(|next| next.base);
            let required = next.map_or(end, |next| next.min(durable_end));
            if required > self.start() {
                gaps.extend(unless_unreadable(self.gap_after(segment, required, next).await)?);
            }
        }
        Ok(gaps)
    }

    /// The gap behind a segment that ends before `required`. Damage is no gap: the scan or a read reports it.
    async fn gap_after(
        &self,
        segment: SegmentFile,
        required: Offset,
        next: Option<Offset>,
    ) -> io::Result<Option<Gap>> {
        let checkpoint = self.slots.newest.as_ref();
        let checkpoint =
            checkpoint.filter(|c| c.segment == segment.base.value() && c.position <= segment.len);
        let checkpoint = match checkpoint {
            Some(c) if segment.may_be_padded() && !self.reaches(segment, c).await? => None,
            checkpoint => checkpoint,
        };
        let mut pos = checkpoint.map_or(0, |c| c.position);
        let mut end = checkpoint.map_or(segment.base, |c| Offset::new(c.offset));
        if end >= required {
            return Ok(None);
        }
        if next.is_some() && !segment.may_be_padded() {
            let summary = read_summary(self.env, self.dir, segment.base, segment.len).await;
            if summary.map(|it| it.end) == next {
                return Ok(None);
            }
        }
        let file = self.open(segment).await?;
        // The search would pass all of a padded file.
        let is_worth_searching = next.is_some() && (pos == 0 || !segment.may_be_padded());
        if is_worth_searching && self.end_by_last_header(&file, segment.len).await? == next {
            return Ok(None);
        }
        let mut cursor = Cursor::<E>::new(file.clone(), pos, segment.len, READ_BYTES);
        cursor.take_turns(self.long);
        let mut epoch = None;
        while let Step::Batch(found) = cursor.next().await?
            && self.holes().admit(end, found.batch().base_offset())
        {
            pos = cursor.pos();
            end = found.batch().next_offset();
            epoch = Some(found.batch().leader_epoch());
            self.env.maybe_yield().await;
        }
        drop(cursor);
        if end >= required {
            return Ok(None);
        }
        if pos < segment.len {
            let holes = self.holes();
            let suspect =
                Suspect { env: self.env, file, pos, len: segment.len, expected: end, holes };
            let (case, action) = cases::decide(suspect.observe().await?);
            let hides_batches = matches!(case, Case::LostSector | Case::LostBit);
            if action == Action::Refuse || hides_batches && end < self.checkpointed_end() {
                return Ok(None);
            }
        }
        Ok(Some(Gap {
            offsets: end..next.unwrap_or(required),
            after: Some(SegmentFile { len: pos, ..segment }),
            epoch,
            is_tail: next.is_none(),
        }))
    }

    async fn open(&self, segment: SegmentFile) -> io::Result<Rc<E::File>> {
        Ok(Rc::new(self.env.open_file(&log_path(self.dir, segment.base), Open::Read).await?))
    }

    /// Whether a segment has batches up to a checkpoint's position, and not only reserved space.
    async fn reaches(&self, segment: SegmentFile, checkpoint: &Checkpoint) -> io::Result<bool> {
        let Some(pos) = checkpoint.position.checked_sub(HEADER_BYTES as u64) else {
            return Ok(true);
        };
        let file = self.open(segment).await?;
        // No batch is shorter than a header.
        Ok(file.read_at(pos, HEADER_BYTES).await?.iter().any(|byte| *byte != 0)
            || self.end_by_last_header(&file, checkpoint.position).await?
                == Some(Offset::new(checkpoint.offset)))
    }

    /// The length of a closed segment's batches, if they end at `next` before its file does.
    pub(super) async fn unpadded_len(
        &self,
        segment: SegmentFile,
        next: Offset,
    ) -> io::Result<Option<u64>> {
        if !segment.may_be_padded() {
            return Ok(None);
        }
        let file = self.open(segment).await?;
        if self.end_by_last_header(&file, segment.len).await? == Some(next) {
            return Ok(None);
        }
        let mut cursor = Cursor::<E>::new(file, 0, segment.len, READ_BYTES);
        cursor.take_turns(self.long);
        while let Step::Batch(found) = cursor.next().await? {
            if found.batch().next_offset() == next {
                return Ok(Some(cursor.pos()).filter(|len| *len < segment.len));
            }
            self.env.maybe_yield().await;
        }
        Ok(None)
    }

    /// Searches backwards for the header of a batch that ends with the file, and returns its end offset. A record
    /// may look like such a header, so an unexpected result proves no gap.
    async fn end_by_last_header(&self, file: &E::File, len: u64) -> io::Result<Option<Offset>> {
        let mut from = len;
        while from > 0 {
            from = from.saturating_sub(READ_BYTES as u64);
            let left = (len - from) as usize;
            let read = file.read_at(from, left.min(READ_BYTES + HEADER_BYTES)).await?;
            let last = read.windows(HEADER_BYTES).enumerate().rev().find_map(|(at, bytes)| {
                Header::peek(bytes).ok().filter(|header| at + header.size() == left)
            });
            let end = last.map(Header::next_offset);
            self.env.maybe_yield().await;
            if end.is_some() {
                return Ok(end);
            }
        }
        Ok(None)
    }
}
