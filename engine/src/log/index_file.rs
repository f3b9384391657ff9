//! Saving, loading and completing what [`Index`] knows, in a file beside the segment. Never synced
//! and never trusted: a missing, torn or foreign file only means that the segment is walked again.

use std::io;
use std::path::Path;
use std::rc::Rc;

use super::read::BatchIterator;
use super::{Inner, Mutant, ReadError};
use crate::disk::BLOCK_BYTES;
use crate::env::{Env, ErrorClass, File, Open, Queue};
use crate::ids::Offset;
use crate::mutants::is_active;
use crate::segment::index::{INTERVAL_BYTES_MAX, Index, Saved, Summary};
use crate::segment::markers::Ended;
use crate::segment::offset_gaps::{KnownGaps, OffsetGaps};
use crate::segment::{Segment, index_path};
use crate::time::Timestamp;
use crate::wait::Semaphore;

/// A scan gives up its turn and its memory after so many bytes. A batch that is longer counts as long.
pub(super) const SCAN_BYTES_MAX: usize = 4 << 20;
/// Most scans of a shard at a time, besides one of a long batch.
const SCANS_MAX: u64 = 8;

/// Most logs of a store whose recovery reads much at a time.
const RECOVERING_MAX: u64 = 4;

/// The turns of a shard's scans for an index. One client can start a scan in each of its segments, and each
/// scan holds a batch.
pub(super) struct Scans {
    short: Semaphore,
    /// Recovery and truncation take it, too.
    pub(super) long: Semaphore,
    /// The scans of a recovery that read much. Writes, and with them the probe of the device, wait behind their reads.
    pub(super) recovering: Semaphore,
}

impl Default for Scans {
    fn default() -> Scans {
        Scans {
            short: Semaphore::new(SCANS_MAX),
            long: Semaphore::default(),
            recovering: Semaphore::new(RECOVERING_MAX),
        }
    }
}

/// The summary at the end of a segment's index file, if it is of a segment of `size` bytes.
pub(super) async fn read_summary<E: Env>(
    env: &E,
    dir: &Path,
    base: Offset,
    size: u64,
) -> Option<Summary> {
    let file = env.open_file(&index_path(dir, base), Open::Read).await.ok()?;
    let pos = file.size().await.ok()?.checked_sub(Summary::BYTES as u64)?;
    let bytes = file.read_at(pos, Summary::BYTES).await.ok()?;
    Summary::decode(&bytes, base).filter(|summary| summary.size == size)
}

/// The gaps that stand before the summary in a segment's index file.
async fn read_gaps<E: Env>(file: &E::File, segment: &Segment<E>) -> io::Result<Option<OffsetGaps>> {
    let end = file.size().await?.saturating_sub(Summary::BYTES as u64);
    let before_end = async |len: usize| match end.checked_sub(len as u64) {
        Some(pos) => file.read_at(pos, len).await.map(Some),
        None => Ok(None),
    };
    let footer = before_end(OffsetGaps::FOOTER_BYTES).await?;
    let Some(len) = footer.and_then(|it| OffsetGaps::stored_bytes(&it)) else { return Ok(None) };
    Ok(before_end(len)
        .await?
        .and_then(|it| OffsetGaps::decode(&it, segment.base, segment.size.get())))
}

impl<E: Env> Inner<E> {
    /// Loads a segment's gaps, if it may have some. Fails only for a shortage.
    pub(super) async fn load_gaps(&self, segment: &Segment<E>) -> io::Result<()> {
        let is_unloaded = || matches!(*segment.gaps.borrow(), KnownGaps::Unloaded);
        let may_be_stored = || segment.finished.get() && !segment.replaced.get();
        if !is_unloaded()
            || !may_be_stored()
            || !self.state.borrow().holes.may_begin_at(segment.base)
        {
            return Ok(());
        }
        let read = async {
            let file = self.env.open_file(&index_path(&self.dir, segment.base), Open::Read).await?;
            read_gaps::<E>(&file, segment).await
        };
        let gaps = match Box::pin(read).await {
            Err(error) if ErrorClass::of(&error) == ErrorClass::Descriptors => return Err(error),
            read => read.ok().flatten().filter(|_| may_be_stored()),
        };
        if is_unloaded() {
            segment.gaps.replace(gaps.map_or(KnownGaps::Unknown, KnownGaps::Saved));
        }
        Ok(())
    }

    /// Adds to the segment's index file the entries of its first `synced` bytes, as far as they are known, and
    /// the summary of a finished segment. A failure is only logged.
    pub(super) async fn save_index(&self, segment: &Segment<E>, synced: u64) {
        if segment.replaced.get() || segment.is_saving.replace(true) {
            return;
        }
        let saved = self.append_to_index_file(segment, synced).await;
        segment.is_saving.set(false);
        let saved = saved.unwrap_or_else(|error| {
            tracing::debug!(dir = %self.dir.display(), %error, "the index was not saved");
            Some(Saved::default())
        });
        if let (Some(index), Some(saved)) = (&mut *segment.index.borrow_mut(), saved) {
            index.set_saved(saved);
        }
    }

    /// Returns the file's new state, if it has changed. An index takes nothing of the volume's reserve.
    async fn append_to_index_file(
        &self,
        segment: &Segment<E>,
        synced: u64,
    ) -> io::Result<Option<Saved>> {
        // They are written again, and must not be lost.
        self.load_gaps(segment).await?;
        let (before, block) = match &*segment.index.borrow() {
            Some(index) => (index.saved(), index.block(segment.base, index.saved(), synced)),
            None => return Ok(None),
        };
        let (mut bytes, saved) = block.unwrap_or((Vec::new(), before));
        let summary = self.summarize(segment);
        let gaps =
            segment.gaps.borrow().get().filter(|it| !it.is_empty() && summary.is_some()).cloned();
        bytes.extend(gaps.iter().flat_map(|it| it.encode(segment.base, segment.size.get())));
        // A segment that is too short for an entry is read as quickly as a summary.
        let is_summarized = saved.bytes > 0 || gaps.is_some();
        bytes.extend(
            summary.filter(|_| is_summarized).iter().flat_map(|it| it.encode(segment.base)),
        );
        let (disk, len) = (&self.shared.disk, (bytes.len() as u64).next_multiple_of(BLOCK_BYTES));
        let is_full = || disk.free_bytes(100).is_some_and(|free| free < len);
        if bytes.is_empty() || is_full() {
            return Ok(None);
        }
        let path = index_path(&self.dir, segment.base);
        if let Some(gaps) = &gaps {
            segment.gaps.replace(KnownGaps::InMemory(gaps.clone()));
        }
        if before.bytes == 0 {
            self.env.remove_if_there(&path).await?;
        }
        // Thousands of logs may be here at once, and each takes an inode.
        if is_full() || !self.has_segment(segment) {
            return Ok(None);
        }
        let how = if before.bytes == 0 { Open::Create } else { Open::Write };
        let file = self.env.open_file(&path, how).await?;
        disk.look_again();
        if !self.has_segment(segment) {
            return self.env.remove_if_there(&path).await.map(|()| None);
        }
        if !disk.has_room(&file, &self.dir, len, 100) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if summary.is_some() && before.bytes > 0 {
            // The summary is found at the end of the file.
            file.resize(before.bytes).await?;
        }
        file.write_at(bytes, before.bytes).await?;
        if let Some(gaps) = gaps {
            segment.gaps.replace(KnownGaps::Saved(gaps));
        }
        Ok(Some(saved))
    }

    /// The summary of a finished segment whose index is complete. The segment keeps its timestamp.
    fn summarize(&self, segment: &Segment<E>) -> Option<Summary> {
        let index = segment.index.borrow();
        let index = index.as_ref().filter(|it| {
            segment.finished.get() && segment.is_indexed() && it.skipped().is_empty()
        })?;
        segment.max_timestamp.set(index.max_timestamp());
        let end = self.segment_after(Some(segment.base), segment.base)?.base;
        Some(Summary { size: segment.size.get(), end, max_timestamp: index.max_timestamp()? })
    }

    /// A number of a segment's leading bytes, and their largest batch timestamp. Those are all its bytes, unless
    /// it grows meanwhile. A finished segment's index is loaded for this only if its file has no summary yet.
    pub(super) async fn max_timestamp(
        &self,
        segment: &Rc<Segment<E>>,
    ) -> Result<(u64, Option<Timestamp>), ReadError> {
        let (size, is_finished) = (segment.size.get(), segment.finished.get());
        if is_finished && segment.max_timestamp.get().is_none() && !segment.replaced.get() {
            let summary = read_summary(&self.env, &self.dir, segment.base, size).await;
            segment
                .max_timestamp
                .set(summary.filter(|_| !segment.replaced.get()).map(|it| it.max_timestamp));
        }
        if let Some(known) = segment.max_timestamp.get() {
            return Ok((size, Some(known)));
        }
        self.ensure_index(segment).await?;
        let max = segment.index.borrow().as_ref().and_then(Index::max_timestamp);
        let known = segment.indexed.get();
        if is_finished && self.summarize(segment).is_some() {
            // In a turn: a truncation must not find an index file that comes after its removal.
            let (log, segment) = (self.strong(), segment.clone());
            self.start(Queue::Background, async move {
                let _turn = log.checkpoint_turns.take().await;
                if log.ensure_works().is_ok() && log.has_segment(&segment) {
                    log.save_index(&segment, size).await;
                }
            });
        }
        Ok((known, max))
    }

    /// Whether the file of the segment's name is still this segment.
    pub(super) fn has_segment(&self, segment: &Segment<E>) -> bool {
        let all = &self.state.borrow().segments;
        let found = all.binary_search_by_key(&segment.base, |it| it.base);
        found.is_ok_and(|at| std::ptr::eq(&*all[at], segment)) && !segment.replaced.get()
    }

    async fn load_index(&self, segment: &Segment<E>) -> Option<Index> {
        if segment.replaced.get() {
            return None;
        }
        let file =
            self.env.open_file(&index_path(&self.dir, segment.base), Open::Read).await.ok()?;
        // It may be the index of the file that has taken the segment's name meanwhile.
        if segment.replaced.get() {
            return None;
        }
        let len = usize::try_from(file.size().await.ok()?).ok()?;
        let bytes = file.read_at(0, len).await.ok()?;
        let trust = is_active(Mutant::TrustIndex);
        Index::load_blocks(&bytes, segment.base, segment.size.get(), self.interval(), trust)
    }

    /// Brings a segment's index up to date. One task at a time does so: each would hold an index and a
    /// batch of its own. That task is not the caller's, whose client may be slowed down.
    pub(super) async fn ensure_index(&self, segment: &Rc<Segment<E>>) -> Result<(), ReadError> {
        segment.touched.set(true);
        while !segment.is_indexed() {
            let (log, its) = (self.strong(), segment.clone());
            let build = async move {
                let _turn = its.index_turns.get_or_init(Semaphore::default).take().await;
                log.build_index(&its).await
            };
            match self.complete(Queue::Request, Box::pin(build)).await {
                Some(built) => built?,
                None => return Box::pin(self.build_index(segment)).await,
            }
        }
        Ok(())
    }

    /// Loads the saved index, then scans the rest of the segment.
    async fn build_index(&self, segment: &Rc<Segment<E>>) -> Result<(), ReadError> {
        if segment.is_indexed() {
            return Ok(());
        }
        let known = segment.index.take();
        let known = match known {
            Some(index) => Some(index),
            None => self.load_index(segment).await,
        };
        match self.complete_index(segment, known).await {
            // The existing index may have been wrong.
            Err(ReadError::Damaged { .. }) => self.complete_index(segment, None).await,
            done => done,
        }
    }

    /// Scans the part that an index does not cover. A scan from the segment's start passes over damage.
    async fn complete_index(
        &self,
        segment: &Rc<Segment<E>>,
        known: Option<Index>,
    ) -> Result<(), ReadError> {
        let skips = known.is_none();
        let mut index = known.unwrap_or_else(|| Index::new(self.interval()));
        let (pos, mut at) = index.rewind().unwrap_or((0, segment.base));
        let mut pos = u64::from(pos);
        let mut done = Ok(false);
        // The writer continues during the scan; its new batches are scanned too.
        while let Ok(is_long) = done
            && pos < segment.size.get()
        {
            let Scans { short, long, .. } = &*self.shared.scans;
            let _turn = if is_long { long } else { short }.take().await;
            let mut walk = self.walk(segment, pos, at).await?;
            done = self.index_some(&mut walk, &mut index, is_long).await;
            (pos, at) = (walk.pos(), walk.at());
            if skips && matches!(done, Err(ReadError::Damaged { .. })) && self.is_current(segment) {
                Box::pin(self.skip_damage(&mut walk)).await?;
                index.on_skipped(pos, at..walk.at());
                (pos, at, done) = (walk.pos(), walk.at(), Ok(false));
            }
        }
        segment.indexed.set(pos);
        *segment.index.borrow_mut() = Some(index);
        done.map(drop)
    }

    /// Scans for one turn. Only the first batch may be long, and only if `takes_long`. Returns whether it
    /// stopped before a long batch.
    async fn index_some(
        &self,
        walk: &mut BatchIterator<E>,
        index: &mut Index,
        takes_long: bool,
    ) -> Result<bool, ReadError> {
        let begun = walk.pos();
        while walk.pos() - begun < SCAN_BYTES_MAX as u64 {
            let is_owed = takes_long && walk.pos() == begun;
            if !is_owed && walk.is_before_long(Offset::ZERO, SCAN_BYTES_MAX).await? {
                return Ok(true);
            }
            let Some(found) = self.step(walk).await? else { break };
            let (batch, len) = (found.batch(), found.range.len() as u32);
            index.on_batch(batch.base_offset(), found.pos as u32, len, batch.max_timestamp());
            Ended::by(&batch).into_iter().for_each(|ended| index.on_marker(ended));
            self.env.maybe_yield().await;
        }
        Ok(false)
    }

    /// How many bytes lie between two entries.
    pub(super) fn interval(&self) -> u32 {
        self.state.borrow().config.index_interval_bytes.min(INTERVAL_BYTES_MAX)
    }
}
