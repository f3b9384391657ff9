//! The repair in place. Batches that were never compacted have the same bytes, and so the same positions, on all replicas.
//!
//! It writes whole blocks by direct I/O: the page cache would have to read a bad block before it changed a part of it. A
//! power cut in between harms nothing, because the sound bytes of those blocks are written as they were.

use std::io;
use std::rc::Rc;

use super::{Fault, RepairError, Replicas};
use crate::batch::{Batch, batches};
use crate::env::memory::Pages;
use crate::env::{BLOCK_ALIGN, Env, ErrorClass, File, Open, is_unreadable};
use crate::ids::Offset;
use crate::log::Inner;
use crate::segment::{Segment, log_path};

const BLOCK: u64 = BLOCK_ALIGN as u64;

/// Whether compaction has left a batch as its producer sent it.
fn is_original(batch: &Batch<'_>) -> bool {
    batch.record_count() > batch.last_offset_delta() && batch.delete_horizon().is_none()
}

impl<E: Env> Inner<E> {
    /// Overwrites the damaged batch, and perhaps some more.
    pub(super) async fn patch(
        &self,
        segment: &Rc<Segment<E>>,
        fault: Fault,
        replicas: &impl Replicas,
        copied: &mut u64,
    ) -> Result<(), RepairError> {
        let (from, end) = (fault.pos - fault.pos % BLOCK, segment.written_bytes());
        let mut bytes = self.blocks_for(segment, fault, end, replicas, copied).await?;
        // The writer repeats the file's last block with each write.
        let is_last = (from + bytes.len() as u64).next_multiple_of(BLOCK) >= end;
        let is_unused = || segment.finished.get() || segment.output().is_none();
        if is_last {
            self.await_segment(segment, is_unused).await?;
        }
        let _turn = self.checkpoint_turns.take().await;
        let has_changed = is_last && (!is_unused() || segment.written_bytes() != end);
        if has_changed || !self.holds(std::slice::from_ref(segment)) {
            return Err(RepairError::Busy);
        }
        bytes.truncate((end - from) as usize);
        segment.is_patching.set(is_last);
        let written = self.overwrite(segment, from, &bytes).await;
        segment.is_patching.set(false);
        segment.ahead.forget();
        if let Err(error) = &written
            && ErrorClass::of(error) == ErrorClass::Device
        {
            self.fail("repairing", error);
        }
        Ok(written?)
    }

    /// The right content from the block of the fault on, up to the end of a block or to the file's `end`.
    async fn blocks_for(
        &self,
        segment: &Rc<Segment<E>>,
        fault: Fault,
        end: u64,
        replicas: &impl Replicas,
        copied: &mut u64,
    ) -> Result<Vec<u8>, RepairError> {
        let (file, from) = (self.file_to_read(segment).await?, fault.pos - fault.pos % BLOCK);
        let local = async |from: u64, to: u64| match from == to {
            true => Ok(Some(Vec::new())),
            false => match file.read_at(from, (to - from) as usize).await {
                Ok(read) => Ok((read.len() as u64 == to - from).then(|| read.to_vec())),
                Err(error) if is_unreadable(&error) => Ok(None),
                Err(error) => Err(error),
            },
        };
        let mut bytes = local(from, fault.pos).await?.ok_or(RepairError::Busy)?;
        let (mut at, mut damaged_end) = (fault.at, None);
        loop {
            let next = self.end_of(segment);
            let follows = |end: Offset, batch: &Batch<'_>| {
                batch.base_offset() == end && batch.next_offset() <= next && is_original(batch)
            };
            let copy = self.fetch(replicas, at, follows).await?;
            *copied += copy.batches.len() as u64;
            for batch in batches(&copy.batches).map_while(Result::ok) {
                bytes.extend_from_slice(batch.bytes());
                at = batch.next_offset();
                damaged_end.get_or_insert(from + bytes.len() as u64);
            }
            let (to, size) = (from + bytes.len() as u64, segment.size.get());
            if to > size || (to == size) != (at == self.end_of(segment)) {
                // This replica's version of some batch has another length.
                return Err(RepairError::Absent(fault.at));
            }
            if to >= end {
                return Ok(bytes);
            }
            if let Some(rest) = local(to, to.next_multiple_of(BLOCK).min(end)).await? {
                return Ok([bytes, rest].concat());
            }
            if Some(to - to % BLOCK) >= damaged_end {
                bytes.truncate((to - to % BLOCK - from) as usize);
                return Ok(bytes);
            }
        }
    }

    /// Writes durably at the start of a block. Bytes that end inside a block end the file.
    async fn overwrite(&self, segment: &Segment<E>, pos: u64, bytes: &[u8]) -> io::Result<()> {
        let file = self.env.open_file(&log_path(&self.dir, segment.base), Open::Direct).await?;
        let mut blocks = Pages::new(bytes.len())?;
        blocks[..bytes.len()].copy_from_slice(bytes);
        blocks[bytes.len()..].fill(0);
        file.write_at(blocks, pos).await?;
        if !bytes.len().is_multiple_of(BLOCK_ALIGN) {
            file.resize(pos + bytes.len() as u64).await?;
            segment.allocated.set(pos + bytes.len() as u64);
        }
        // A failed sync is final, even for lack of space.
        file.sync().await.map_err(io::Error::other)
    }
}
