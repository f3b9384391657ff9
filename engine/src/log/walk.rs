//! A walk over the stored batches of one segment, which checks each of their bytes.
//!
//! | bytes of a batch | checked by |
//! |---|---|
//! | base offset | the end of the previous batch, or the segment's [gaps](crate::segment::offset_gaps) |
//! | leader epoch | the log's epochs, which its checkpoints hold |
//! | length, magic and all others | Kafka's checksum |
//!
//! A batch that fails a check, or cannot be read, is damage. The log notes it for a [repair](super::repair).

use std::io;
use std::rc::Rc;

use super::cursor::{Cursor, Found, Source, Step};
use super::holes::Holes;
use super::{Inner, Mutant, ReadError};
use crate::batch::Header;
use crate::env::{Env, File, Open, is_unreadable};
use crate::ids::Offset;
use crate::mutants::{StoreMutant, is_active};
use crate::segment::{Segment, log_path};

/// Longest batch that a short read passes on the way to its offset, in bytes. The index leads past longer ones.
const SKIPPED_BYTES_MAX: usize = crate::segment::index::INTERVAL_BYTES_MAX as usize;

/// The first read of a walk on the device, which no read-ahead helps, in bytes.
const DEVICE_BYTES: usize = 256 << 10;

/// A walk over the batches of one segment, in offset order, with gaps only where they may be.
pub(super) struct Walk<E: Env> {
    pub segment: Rc<Segment<E>>,
    cursor: Cursor<E>,
    at: Offset,
    holes: Holes,
    /// Already taken from the cursor.
    ahead: Option<Found>,
    /// The end of the last run of gaps that it has checked.
    verified_until: u64,
}

impl<E: Env> Walk<E> {
    /// Position of the next batch.
    pub fn pos(&self) -> u64 {
        self.ahead.as_ref().map_or(self.cursor.pos(), |found| found.pos)
    }

    /// Whether the next batch is in memory as a whole.
    pub fn has_next(&self) -> bool {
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

    /// The header of the next batch, if one stands there. Nothing has checked it yet.
    pub async fn peek(&mut self) -> Option<&Header> {
        match &self.ahead {
            Some(found) => Header::peek(&found.read[found.range.clone()]).ok(),
            None => self.cursor.peek().await.ok()?,
        }
    }

    /// Offset of the next batch, or where the hole before it begins.
    pub fn at(&self) -> Offset {
        self.at
    }
}

impl<E: Env> Inner<E> {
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
        let step = match walk.cursor.next().await {
            // The first step reports it.
            Err(error) if is_unreadable(&error) => return Ok(walk),
            step => step?,
        };
        match step {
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
        Ok(self.walk_of(segment, cursor, at))
    }

    pub(super) async fn source_of(&self, segment: &Rc<Segment<E>>) -> io::Result<Source<E>> {
        if !segment.is_uncreated.get() {
            return Ok(Source::Segment(self.file_to_read(segment).await?, segment.clone()));
        }
        let all = Vec::from_iter(segment.tail.borrow().bytes(0..segment.size.get())).concat();
        Ok(Source::Memory(all.into()))
    }

    /// Walks the written batches of a segment as the device has them, from the batch `at` at `pos`.
    pub(super) async fn walk_device(
        &self,
        segment: &Rc<Segment<E>>,
        pos: u64,
        at: Offset,
    ) -> Result<Walk<E>, ReadError> {
        let end = segment.written_bytes();
        self.load_gaps(segment).await?;
        let file = self.env.open_file(&log_path(&self.dir, segment.base), Open::Read).await?;
        file.bypass_cache();
        let cursor = Cursor::over(Source::Device(Rc::new(file)), pos, end, DEVICE_BYTES);
        Ok(self.in_turns(self.walk_of(segment, cursor, at)))
    }

    fn walk_of(&self, segment: &Rc<Segment<E>>, cursor: Cursor<E>, at: Offset) -> Walk<E> {
        let holes = self.state.borrow().holes;
        Walk { segment: segment.clone(), cursor, at, holes, ahead: None, verified_until: 0 }
    }

    /// The next batch of data that must be whole: anything else is damage, and the walk stays before it.
    pub(super) async fn step(&self, walk: &mut Walk<E>) -> Result<Option<Found>, ReadError> {
        let pos = walk.pos();
        let why = match self.checked_step(walk).await {
            Ok(Step::Batch(found)) => {
                walk.at = found.batch().next_offset();
                return Ok(Some(found));
            }
            Ok(Step::End) if walk.cursor.is_at_end() => return Ok(None),
            Ok(Step::End) => "the file is shorter than it was",
            Ok(Step::Bad(why)) => why,
            Err(error)
                if is_unreadable(&error) && !is_active(StoreMutant::UnreadableIsNoDamage) =>
            {
                "the device cannot read it"
            }
            Err(error) => {
                walk.cursor.rewind(pos);
                return Err(error.into());
            }
        };
        walk.cursor.rewind(pos);
        self.note_damage(&walk.segment, pos, why);
        Err(ReadError::Damaged { segment: walk.segment.base, pos, why })
    }

    async fn checked_step(&self, walk: &mut Walk<E>) -> io::Result<Step> {
        let found = match walk.ahead.take() {
            Some(found) => found,
            None => match walk.cursor.next().await? {
                Step::Batch(found) => found,
                other => return Ok(other),
            },
        };
        let header = *Header::peek(&found.read[found.range.clone()]).expect("it is a batch");
        let is_in_place = match walk.holes.may_begin_at(walk.segment.base) {
            false => header.base_offset() == walk.at,
            true if !walk.holes.admit(walk.at, header.base_offset()) => false,
            true if is_active(StoreMutant::TrustOffsets) => true,
            true => Box::pin(self.is_in_place(walk, found.pos, &header)).await?,
        };
        Ok(match is_in_place {
            false => Step::Bad("a batch of other offsets"),
            true if !self.has_epoch_of(&header) => Step::Bad("a batch of another leader epoch"),
            true => Step::Batch(found),
        })
    }

    /// Whether the log's epochs agree with a batch. They say nothing of offsets below its start.
    pub(super) fn has_epoch_of(&self, header: &Header) -> bool {
        let known = || self.state.borrow().epochs.epoch_at(header.last_offset());
        !self.shared.has_rising_epochs
            || known().is_none_or(|known| known == header.leader_epoch())
            || is_active(StoreMutant::TrustEpochs)
    }

    /// Checks the base offset of the batch at `pos`, which the walk has just taken, in a segment that may have gaps.
    async fn is_in_place(&self, walk: &mut Walk<E>, pos: u64, header: &Header) -> io::Result<bool> {
        let has_gap = header.base_offset() != walk.at;
        self.load_gaps(&walk.segment).await?;
        let run = walk.segment.gaps.borrow().get().map(|gaps| gaps.run_at(pos));
        match run {
            Some(None) => Ok(!has_gap),
            Some(Some(_)) if pos < walk.verified_until => Ok(true),
            Some(Some(run)) => {
                let bytes = run.bytes();
                let read =
                    walk.cursor.read(bytes.start, (bytes.end - bytes.start) as usize).await?;
                walk.verified_until = if run.matches(&read) { bytes.end } else { 0 };
                Ok(walk.verified_until > 0)
            }
            None if !has_gap || !self.has_segment(&walk.segment) => Ok(true),
            // Nothing is known of the gaps, but the batch must end before the next one begins.
            None => {
                let next = match walk.cursor.peek().await? {
                    Some(next) => next.base_offset(),
                    None => self.end_of(&walk.segment),
                };
                Ok(header.next_offset() <= next || !self.has_segment(&walk.segment))
            }
        }
    }

    /// The offset behind the batches of one of the log's segments.
    pub(super) fn end_of(&self, segment: &Segment<E>) -> Offset {
        let next = self.segment_after(Some(segment.base), segment.base);
        next.map_or(self.state.borrow().end(), |next| next.base)
    }
}
