//! Saving, loading and completing what [`Index`] knows, in a file beside the segment. Never synced
//! and never trusted: a missing, torn or foreign file only means that the segment is walked again.

use std::io;
use std::rc::Rc;

use super::disk::BLOCK_BYTES;
use super::read::Walk;
use super::{Inner, Mutant, ReadError};
use crate::env::{Env, File, Open, Queue};
use crate::ids::Offset;
use crate::segment::index::{INTERVAL_BYTES_MAX, Index};
use crate::segment::markers::Ended;
use crate::segment::{Segment, index_path};
use crate::wait::Turns;

/// A scan gives up its turn and its memory after so many bytes. A batch that is longer counts as long.
pub(super) const SCAN_BYTES_MAX: usize = 4 << 20;
/// Most scans of a shard at a time, besides one of a long batch.
const SCANS_MAX: u64 = 8;

/// The turns of a shard's scans for an index. One client can start a scan in each of its segments, and each
/// scan holds a batch.
pub(super) struct Scans {
    short: Turns,
    /// Recovery and truncation take it, too.
    pub(super) long: Turns,
}

impl Default for Scans {
    fn default() -> Scans {
        Scans { short: Turns::new(SCANS_MAX), long: Turns::default() }
    }
}

impl<E: Env> Inner<E> {
    /// Writes the segment's index beside it, as far as the first `synced` bytes go, if it is known.
    /// An index takes nothing of the volume's reserve.
    pub(super) async fn save_index(&self, segment: &Segment<E>, synced: u64) -> io::Result<()> {
        let index = match &*segment.index.borrow() {
            _ if segment.replaced.get() => None,
            Some(index) => index.save(segment.base, synced),
            None => None,
        };
        let Some(bytes) = index else { return Ok(()) };
        let (disk, len) = (&self.shared.disk, (bytes.len() as u64).next_multiple_of(BLOCK_BYTES));
        let is_full = || disk.free_bytes(100).is_some_and(|free| free < len);
        if is_full() {
            return Ok(());
        }
        let path = index_path(&self.dir, segment.base);
        self.env.remove_if_there(&path).await?;
        // Thousands of logs may be here at once, and each takes an inode.
        if is_full() || !self.has_segment(segment) {
            return Ok(());
        }
        let file = self.env.open_file(&path, Open::Create).await?;
        disk.look_again();
        if !self.has_segment(segment) {
            return self.env.remove_if_there(&path).await;
        }
        if disk.has_room(&file, &self.dir, len, 100) {
            file.write_at(bytes, 0).await
        } else {
            Ok(())
        }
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
        let trust = self.shared.bounds.has(Mutant::TrustIndex);
        Index::load(&bytes, segment.base, segment.size.get(), self.interval(), trust)
    }

    /// Brings a segment's index up to date. One task at a time does so: each would hold an index and a
    /// batch of its own. That task is not the caller's, whose client may be slowed down.
    pub(super) async fn ensure_index(&self, segment: &Rc<Segment<E>>) -> Result<(), ReadError> {
        segment.touched.set(true);
        while !segment.is_indexed() {
            let (log, its) = (self.strong(), segment.clone());
            let build = async move {
                let _turn = its.index_turns.get_or_init(Turns::default).take().await;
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

    /// Scans the part that an index does not cover. If that is damaged, the index ends at the
    /// damage.
    async fn complete_index(
        &self,
        segment: &Rc<Segment<E>>,
        known: Option<Index>,
    ) -> Result<(), ReadError> {
        let mut index = known.unwrap_or_else(|| Index::new(self.interval()));
        let (pos, mut at) = index.rewind().unwrap_or((0, segment.base));
        let mut pos = u64::from(pos);
        let mut done = Ok(false);
        // The writer continues during the scan; its new batches are scanned too.
        while let Ok(is_long) = done
            && pos < segment.size.get()
        {
            let Scans { short, long } = &*self.shared.scans;
            let _turn = if is_long { long } else { short }.take().await;
            let mut walk = self.walk(segment, pos, at).await?;
            done = self.index_some(&mut walk, &mut index, is_long).await;
            (pos, at) = (walk.pos(), walk.at());
        }
        segment.indexed.set(pos);
        *segment.index.borrow_mut() = Some(index);
        done.map(drop)
    }

    /// Scans for one turn. Only the first batch may be long, and only if `takes_long`. Returns whether it
    /// stopped before a long batch.
    async fn index_some(
        &self,
        walk: &mut Walk<E>,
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
            self.env.turn().await;
        }
        Ok(false)
    }

    /// How many bytes lie between two entries.
    pub(super) fn interval(&self) -> u32 {
        self.state.borrow().config.index_interval_bytes.min(INTERVAL_BYTES_MAX)
    }
}
