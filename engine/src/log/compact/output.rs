//! Writing the segment that compaction makes, with its index.

use std::io;
use std::path::PathBuf;
use std::rc::Rc;

use super::super::moving::FLUSH_BYTES;
use super::super::writer::WRITE_BACK_SYNCED_BYTES;
use crate::batch::Batch;
use crate::env::{Env, File, Open};
use crate::segment::index::Index;
use crate::segment::markers::Ended;
use crate::segment::{Anew, Segment};
use crate::time::Timestamp;

/// Bytes that are written at once.
const BUFFER_BYTES: usize = 256 << 10;

/// A segment file that is being written.
pub(super) struct Output<E: Env> {
    env: E,
    pub file: Anew,
    path: PathBuf,
    pub open: E::File,
    /// Batches that are not in the file yet.
    buffer: Vec<u8>,
    /// Length of the file.
    pos: u64,
    index: Index,
    first_timestamp: Option<Timestamp>,
}

impl<E: Env> Output<E> {
    /// Creates the file.
    pub async fn create(
        env: &E,
        dir: &std::path::Path,
        file: Anew,
        interval: u32,
    ) -> io::Result<Output<E>> {
        let path = file.path(dir);
        // An abandoned file may still be there.
        env.remove_if_there(&path).await?;
        let open = env.open(&path, Open::Create)?;
        let (env, buffer) = (env.clone(), Vec::new());
        let index = Index::new(interval);
        Ok(Output { env, file, path, open, buffer, pos: 0, index, first_timestamp: None })
    }

    /// Bytes of batches so far.
    pub fn bytes(&self) -> u64 {
        self.pos + self.buffer.len() as u64
    }

    /// Writes a batch at the end.
    pub async fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        let batch = Batch::first(bytes).expect("a batch that was read or made");
        let (pos, latest) = (self.bytes() as u32, batch.max_timestamp());
        self.index.on_batch(batch.base_offset(), pos, bytes.len() as u32, latest);
        Ended::by(&batch).into_iter().for_each(|ended| self.index.on_marker(ended));
        self.first_timestamp.get_or_insert(latest);
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= BUFFER_BYTES {
            self.write().await?;
        }
        Ok(())
    }

    async fn write(&mut self) -> io::Result<()> {
        let (from, to) = (self.pos, self.bytes());
        self.open.put(&self.buffer, from)?;
        self.open.begin_write_back(WRITE_BACK_SYNCED_BYTES);
        self.buffer.clear();
        self.pos = to;
        // Compaction must not outrun the device: too many dirty pages block the whole shard.
        if from / FLUSH_BYTES < to / FLUSH_BYTES {
            self.open.sync().await?;
        }
        Ok(())
    }

    /// Writes what is left and syncs the file, unless `sync` says otherwise.
    pub async fn finish(mut self, sync: bool) -> io::Result<Rc<Segment<E>>> {
        let size = self.bytes();
        if !self.buffer.is_empty() {
            self.write().await?;
        }
        if sync {
            self.open.sync().await?;
        }
        let segment = Segment::new(self.file.base, size);
        segment.finished.set(true);
        segment.first_timestamp.set(self.first_timestamp);
        let latest = self.index.max_timestamp().filter(|latest| latest.0 >= 0);
        if latest.is_some() {
            segment.latest.set((size, latest));
        }
        segment.indexed.set(size);
        *segment.index.borrow_mut() = Some(self.index);
        Ok(segment)
    }

    /// Discards the file.
    pub async fn abandon(self) -> io::Result<()> {
        let Output { env, path, open, .. } = self;
        drop(open);
        env.remove(&path).await
    }
}
