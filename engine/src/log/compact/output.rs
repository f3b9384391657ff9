//! Writing the segments that compaction makes, with their indexes.

use std::io;
use std::ops::Range;
use std::rc::Rc;

use super::super::moving::FLUSH_BYTES;
use super::super::writer::WRITE_BACK_SYNCED_BYTES;
use crate::batch::Batch;
use crate::env::{Env, File, Open};
use crate::ids::Offset;
use crate::log::{Inner, Mutant};
use crate::mutants::is_active;
use crate::segment::index::Index;
use crate::segment::markers::Ended;
use crate::segment::offset_gaps::{KnownGaps, OffsetGaps};
use crate::segment::{Segment, Stage, SwapFile};
use crate::time::Timestamp;

/// Bytes that are written at once.
const BUFFER_BYTES: usize = 256 << 10;

/// The segments that replace a group. Batches can grow when they are compressed anew, and positions
/// have 32 bits, so there may be several.
pub(in crate::log) struct Output<'a, E: Env> {
    log: &'a Inner<E>,
    /// The offsets of the group.
    span: Range<Offset>,
    index_interval: u32,
    full: Vec<Rc<Segment<E>>>,
    last: Part<E>,
    /// Bytes of batches so far.
    pub bytes: u64,
}

impl<'a, E: Env> Output<'a, E> {
    /// Creates the first file.
    pub(crate) async fn create(
        log: &'a Inner<E>,
        span: Range<Offset>,
        index_interval: u32,
    ) -> io::Result<Output<'a, E>> {
        let last = Part::create(log, span.clone(), index_interval).await?;
        Ok(Output { log, span, index_interval, full: Vec::new(), last, bytes: 0 })
    }

    /// The file that is being written.
    pub(crate) fn file(&self) -> &E::File {
        &self.last.open
    }

    /// Writes a batch at the end.
    pub(crate) async fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        let (used, len) = (self.last.bytes(), bytes.len() as u64);
        if used > 0 && used + len > self.log.shared.bounds.rewritten_bytes_max {
            let full = self.last.finish().await?;
            self.last =
                Part::create(self.log, self.last.end..self.span.end, self.index_interval).await?;
            self.full.push(full);
        }
        self.bytes += len;
        self.last.push(bytes).await
    }

    /// Syncs the last file, and returns all segments in order.
    pub(crate) async fn finish(&mut self) -> io::Result<Vec<Rc<Segment<E>>>> {
        let last = self.last.finish().await?;
        Ok(self.full.iter().cloned().chain([last]).collect())
    }

    /// Discards the files that no swap has renamed.
    pub(crate) async fn abandon(self) -> io::Result<()> {
        drop(self.last.open);
        for base in self.full.iter().map(|it| it.base).chain([self.last.base]) {
            let file = SwapFile { base, end: self.span.end, stage: Stage::Cleaned };
            self.log.env.remove_if_there(&file.path(&self.log.dir)).await?;
        }
        Ok(())
    }
}

/// A segment file that is being written.
struct Part<E: Env> {
    base: Offset,
    /// The offset after its last batch.
    end: Offset,
    open: E::File,
    /// Batches that are not in the file yet.
    buffer: Vec<u8>,
    /// Length of the file.
    pos: u64,
    index: Index,
    gaps: OffsetGaps,
    first_timestamp: Option<Timestamp>,
}

impl<E: Env> Part<E> {
    async fn create(log: &Inner<E>, span: Range<Offset>, interval: u32) -> io::Result<Part<E>> {
        let base = span.start;
        let path = SwapFile { base, end: span.end, stage: Stage::Cleaned }.path(&log.dir);
        // An abandoned file may still be there.
        log.env.remove_if_there(&path).await?;
        let open = log.env.open_file(&path, Open::Create).await?;
        let (buffer, index) = (Vec::new(), Index::new(interval));
        let gaps = OffsetGaps::default();
        Ok(Part { base, end: base, open, buffer, pos: 0, index, gaps, first_timestamp: None })
    }

    /// Bytes of batches so far.
    fn bytes(&self) -> u64 {
        self.pos + self.buffer.len() as u64
    }

    /// Writes a batch at the end.
    async fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        let batch = Batch::first(bytes).expect("a batch that was read or made");
        let (pos, latest) = (self.bytes() as u32, batch.max_timestamp());
        self.index.on_batch(batch.base_offset(), pos, bytes.len() as u32, latest);
        Ended::by(&batch).into_iter().for_each(|ended| self.index.on_marker(ended));
        if batch.base_offset() != self.end {
            self.gaps.on_gap(pos.into(), batch.base_offset());
        }
        self.first_timestamp.get_or_insert(latest);
        self.end = batch.next_offset();
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= BUFFER_BYTES {
            self.write().await?;
        }
        Ok(())
    }

    async fn write(&mut self) -> io::Result<()> {
        let (from, to) = (self.pos, self.bytes());
        self.open.write_at(std::mem::take(&mut self.buffer), from).await?;
        self.open.begin_write_back(WRITE_BACK_SYNCED_BYTES);
        self.pos = to;
        // Compaction must not outrun the device: too many dirty pages hold up the appends.
        if from / FLUSH_BYTES < to / FLUSH_BYTES {
            self.open.sync().await?;
        }
        Ok(())
    }

    /// Writes what is left and syncs the file. The segment takes the index.
    async fn finish(&mut self) -> io::Result<Rc<Segment<E>>> {
        let size = self.bytes();
        if !self.buffer.is_empty() {
            self.write().await?;
        }
        if !is_active(Mutant::SwapUnsynced) {
            self.open.sync().await?;
        }
        let segment = Segment::new(self.base, size);
        segment.finished.set(true);
        segment.first_timestamp.set(self.first_timestamp);
        let latest = self.index.max_timestamp().filter(|latest| latest.0 >= 0);
        if latest.is_some() {
            segment.latest.set((size, latest));
        }
        segment.gaps.replace(KnownGaps::InMemory(std::mem::take(&mut self.gaps)));
        segment.indexed.set(size);
        *segment.index.borrow_mut() = Some(std::mem::replace(&mut self.index, Index::new(0)));
        Ok(segment)
    }
}
