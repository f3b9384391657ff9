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
use std::ops::Range;
use std::rc::Rc;

use super::cursor::{Cursor, Found, Source, Step};
use super::holes::Holes;
use super::{Inner, Mutant, ReadError};
use crate::batch::{HEADER_BYTES, Header};
use crate::env::{BLOCK_ALIGN, Caching, Env, File, Open, is_unreadable};
use crate::ids::Offset;
use crate::mutants::{StoreMutant, is_active};
use crate::segment::{Segment, log_path};

/// Longest batch that a short read passes on the way to its offset, in bytes. The index leads past longer ones.
const SKIPPED_BYTES_MAX: usize = crate::segment::index::INTERVAL_BYTES_MAX as usize;

/// The first read of a walk on the device, which no read-ahead helps, in bytes.
const DEVICE_BYTES: usize = 256 << 10;

/// The bytes that one read of a search for the next sound batch takes.
const SEARCH_BYTES: usize = 64 << 10;

/// The first read of a walk that goes on for long, in bytes.
const SCAN_FIRST_BYTES: usize = 64 << 10;

/// The expectations of a walk's reader.
#[derive(Clone, Copy)]
pub(super) struct Access {
    /// The length of the first read.
    pub first_bytes: usize,
    /// No other reader is likely to want the same bytes soon, so the page cache need not keep them.
    pub is_alone: bool,
}

impl Access {
    pub(super) fn shared(first_bytes: usize) -> Access {
        Access { first_bytes, is_alone: false }
    }
}

/// A walk over the batches of one segment, in offset order, with gaps only where they may be.
pub(super) struct BatchIterator<E: Env> {
    pub segment: Rc<Segment<E>>,
    cursor: Cursor<E>,
    at: Offset,
    /// The offset behind the segment's batches when the walk began.
    end: Offset,
    holes: Holes,
    /// Already taken from the cursor.
    ahead: Option<Found>,
    /// The end of the last run of gaps that it has checked.
    verified_until: u64,
}

impl<E: Env> BatchIterator<E> {
    /// Position of the next batch.
    pub(super) fn pos(&self) -> u64 {
        self.ahead.as_ref().map_or(self.cursor.pos(), |found| found.pos)
    }

    /// The way of its reads.
    pub(super) fn caching(&self) -> Caching {
        self.cursor.caching()
    }

    /// Whether the next batch is in memory as a whole.
    pub(super) fn has_next(&self) -> bool {
        self.ahead.is_some() || self.cursor.has_next()
    }

    /// Whether the next batch is not in memory, and is too long to be worth reading for `bytes_max` from `from`.
    pub(super) async fn is_before_long(
        &mut self,
        from: Offset,
        bytes_max: usize,
    ) -> io::Result<bool> {
        if self.has_next() {
            return Ok(false);
        }
        Ok(self.cursor.peek().await?.is_some_and(|next| {
            let is_wanted = next.last_offset() >= from;
            next.size() > if is_wanted { bytes_max } else { bytes_max.max(SKIPPED_BYTES_MAX) }
        }))
    }

    /// The header of the next batch, if one stands there. Nothing has checked it yet.
    pub(super) async fn peek(&mut self) -> Option<&Header> {
        match &self.ahead {
            Some(found) => Header::peek(&found.read[found.range.clone()]).ok(),
            None => self.cursor.peek().await.ok()?,
        }
    }

    /// Offset of the next batch, or where the hole before it begins.
    pub(super) fn at(&self) -> Offset {
        self.at
    }
}

impl<E: Env> Inner<E> {
    /// Walks a segment from the last indexed batch that begins at or before `from`, or from the start.
    ///
    /// An index entry is a hint: if no batch with its offset stands there, the index is thrown away and
    /// the segment is walked from its start.
    pub(super) async fn enter(
        &self,
        segment: &Rc<Segment<E>>,
        from: Offset,
        access: Access,
    ) -> Result<BatchIterator<E>, ReadError> {
        if from <= segment.base {
            return self.walk_in_steps(segment, 0, segment.base, access).await;
        }
        match self.ensure_index(segment).await {
            // The segment has left the log.
            Ok(()) | Err(ReadError::Damaged { .. }) => {}
            Err(error) => return Err(error),
        }
        let found = segment.index.borrow().as_ref().and_then(|index| index.at_or_before(from));
        let Some((pos, at)) = found else {
            return self.walk_in_steps(segment, 0, segment.base, access).await;
        };
        let mut walk = self.walk_in_steps(segment, pos.into(), at, access).await?;
        if is_active(Mutant::TrustIndex) {
            return Ok(walk);
        }
        // The caller may not want a long batch. If it does, it checks it.
        let is_long = |next: &Header| next.size() > access.first_bytes.max(SKIPPED_BYTES_MAX);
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
            _ if self.state.borrow().damage.has(segment.base, pos.into()) => {
                walk.cursor.seek(pos.into());
                Ok(walk)
            }
            // The batch itself may be wrong; then the scan finds that.
            _ => {
                tracing::warn!(dir = %self.dir.display(), segment = %segment.base, pos,
                    "an index entry is wrong; the index is rebuilt");
                *segment.index.borrow_mut() = None;
                segment.indexed.set(0);
                self.walk_in_steps(segment, 0, segment.base, access).await
            }
        }
    }

    /// Walks a segment from the batch with offset `at`, which stands at `pos`.
    pub(super) async fn walk(
        &self,
        segment: &Rc<Segment<E>>,
        pos: u64,
        at: Offset,
    ) -> Result<BatchIterator<E>, ReadError> {
        self.walk_in_steps(segment, pos, at, Access::shared(SCAN_FIRST_BYTES)).await
    }

    /// Walks a segment from `from` to its end. A fast device is read directly, which costs less than a copy from the page cache.
    pub(super) async fn scan(
        &self,
        segment: &Rc<Segment<E>>,
        from: Offset,
    ) -> Result<BatchIterator<E>, ReadError> {
        let is_alone = segment.size.get() >= self.shared.bounds.direct_read_bytes_min;
        self.enter(segment, from, Access { first_bytes: SCAN_FIRST_BYTES, is_alone }).await
    }

    /// [`Inner::walk`] for a search that is likely to end before the next entry of the index.
    pub(super) async fn walk_briefly(
        &self,
        segment: &Rc<Segment<E>>,
        pos: u64,
        at: Offset,
    ) -> Result<BatchIterator<E>, ReadError> {
        let first_bytes = segment.indexed_span(pos).map_or(SCAN_FIRST_BYTES, |it| it as usize);
        let is_alone = segment.size.get() >= self.shared.bounds.direct_read_bytes_min;
        self.walk_in_steps(segment, pos, at, Access { first_bytes, is_alone }).await
    }

    /// Makes a walk wait for the shard's turn before each long batch: see [`Cursor::take_turns`].
    pub(super) fn in_turns(&self, mut walk: BatchIterator<E>) -> BatchIterator<E> {
        walk.cursor.take_turns(&self.shared.scans.long);
        walk
    }

    async fn walk_in_steps(
        &self,
        segment: &Rc<Segment<E>>,
        pos: u64,
        at: Offset,
        access: Access,
    ) -> Result<BatchIterator<E>, ReadError> {
        let source = self.source_of(segment).await?;
        // A read that ends inside a long batch would be repeated, so only the header comes first.
        let is_long =
            |span: u64| span > access.first_bytes.saturating_add(SKIPPED_BYTES_MAX) as u64;
        let first_bytes = match segment.indexed_span(pos).is_some_and(is_long) {
            true => HEADER_BYTES,
            false => access.first_bytes,
        };
        let mut cursor = Cursor::over(source, pos, segment.size.get(), first_bytes);
        if access.is_alone {
            cursor.prefer_direct_reads();
        }
        Ok(self.walk_of(segment, cursor, at))
    }

    pub(super) async fn source_of(&self, segment: &Rc<Segment<E>>) -> io::Result<Source<E>> {
        if !segment.is_uncreated.get() {
            return Ok(Source::Segment(
                self.file_to_read(segment).await?,
                segment.clone(),
                Caching::Keep,
            ));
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
    ) -> Result<BatchIterator<E>, ReadError> {
        let end = segment.written_bytes();
        self.load_gaps(segment).await?;
        let file = self.env.open_file(&log_path(&self.dir, segment.base), Open::Read).await?;
        file.bypass_cache();
        let source = Source::Device(Rc::new(file), segment.clone());
        let cursor = Cursor::over(source, pos, end, DEVICE_BYTES);
        Ok(self.in_turns(self.walk_of(segment, cursor, at)))
    }

    fn walk_of(&self, segment: &Rc<Segment<E>>, cursor: Cursor<E>, at: Offset) -> BatchIterator<E> {
        let holes = self.state.borrow().holes;
        let end = if self.has_segment(segment) { self.end_of(segment) } else { Offset::MAX };
        BatchIterator {
            segment: segment.clone(),
            cursor,
            at,
            end,
            holes,
            ahead: None,
            verified_until: 0,
        }
    }

    /// The next batch of data that must be whole: anything else is damage, and the walk stays before it. It passes
    /// over damage that has only deleted records.
    pub(super) async fn step(
        &self,
        walk: &mut BatchIterator<E>,
    ) -> Result<Option<Found>, ReadError> {
        loop {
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
                    walk.cursor.seek(pos);
                    return Err(error.into());
                }
            };
            walk.cursor.seek(pos);
            let (at, start) = (walk.at, self.state.borrow().start);
            if at < start && self.is_current(&walk.segment) {
                let skipped = Box::pin(self.skip_damage(walk)).await;
                if skipped.is_ok() && walk.at <= start {
                    continue;
                }
                walk.cursor.seek(pos);
                walk.at = at;
            }
            self.note_damage(&walk.segment, pos, why);
            return Err(ReadError::Damaged { segment: walk.segment.base, pos, why });
        }
    }

    /// Moves a walk that stands before damage to the next sound batch, or else to its end.
    pub(super) async fn skip_damage(&self, walk: &mut BatchIterator<E>) -> io::Result<()> {
        let (pos, offsets) = (walk.pos(), walk.at.plus(1)..walk.end);
        walk.ahead = None;
        walk.cursor.seek(pos);
        // Most damage spares the length. That also keeps the search out of records that hold batches themselves.
        if let Some(len) = walk.cursor.peek().await?.map(Header::size)
            && self.resumes_at(walk, pos + len as u64, &offsets).await?
        {
            return Ok(());
        }
        walk.cursor.seek(pos + 1);
        while !walk.cursor.is_at_end() {
            let from = walk.cursor.pos();
            let block_end = (from + 1).next_multiple_of(BLOCK_ALIGN as u64);
            let (in_block, mut read) = ((block_end - from) as usize, Vec::new().into());
            for len in [SEARCH_BYTES, in_block + HEADER_BYTES, in_block] {
                match walk.cursor.read(from, len).await {
                    Err(error) if is_unreadable(&error) => {}
                    found => {
                        read = found?;
                        break;
                    }
                }
            }
            let count = (read.len() + 1).saturating_sub(HEADER_BYTES);
            let may_begin = |at: &usize| {
                Header::peek(&read[*at..]).is_ok_and(|it| offsets.contains(&it.base_offset()))
            };
            for at in (0..count).filter(may_begin) {
                if self.resumes_at(walk, from + at as u64, &offsets).await? {
                    return Ok(());
                }
            }
            walk.cursor.seek(block_end.max(from + count as u64));
            self.env.maybe_yield().await;
        }
        walk.at = offsets.end;
        Ok(())
    }

    /// Whether a sound batch within `offsets` stands at `pos`. The walk then stands before it. No earlier batch proves its base
    /// offset, so the next one has to.
    async fn resumes_at(
        &self,
        walk: &mut BatchIterator<E>,
        pos: u64,
        offsets: &Range<Offset>,
    ) -> io::Result<bool> {
        walk.cursor.seek(pos);
        let header = walk.cursor.peek().await?.copied();
        let Some(header) = header
            .filter(|it| offsets.start <= it.base_offset() && it.next_offset() <= offsets.end)
        else {
            return Ok(false);
        };
        walk.at = header.base_offset();
        match self.checked_step(walk).await {
            Ok(Step::Batch(_)) => {}
            Err(error) if !is_unreadable(&error) => return Err(error),
            _ => return Ok(false),
        }
        let next = walk.cursor.peek().await?.map(Header::base_offset);
        walk.cursor.seek(pos);
        Ok(next.is_none_or(|next| walk.holes.admit(header.next_offset(), next)))
    }

    async fn checked_step(&self, walk: &mut BatchIterator<E>) -> io::Result<Step> {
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
        known().is_none_or(|known| known == header.leader_epoch())
            || is_active(StoreMutant::TrustEpochs)
    }

    /// Checks the base offset of the batch at `pos`, which the walk has just taken, in a segment that may have gaps.
    async fn is_in_place(
        &self,
        walk: &mut BatchIterator<E>,
        pos: u64,
        header: &Header,
    ) -> io::Result<bool> {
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
            None if !has_gap => Ok(true),
            None if is_active(StoreMutant::TrustReplaced) && !self.has_segment(&walk.segment) => {
                Ok(true)
            }
            // Nothing is known of the gaps, but the batch must end before the next one begins. That also holds in a
            // segment that has just been replaced, perhaps because of this very batch.
            None => {
                let next = walk.cursor.peek().await?.map(Header::base_offset);
                Ok(header.next_offset() <= next.unwrap_or(walk.end))
            }
        }
    }

    /// The offset behind the batches of one of the log's segments.
    pub(super) fn end_of(&self, segment: &Segment<E>) -> Offset {
        let next = self.segment_after(Some(segment.base), segment.base);
        next.map_or(self.state.borrow().end(), |next| next.base)
    }
}
