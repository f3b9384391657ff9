//! The task that brings a log's batches from the cache to its segments: in order, one step at a time. It runs
//! while there are [requested](crate::progress) bytes.

use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use nix::errno::Errno;

use super::writer::{FULL_PAUSE, WRITE_BACK_BYTES, WRITE_BACK_SYNCED_BYTES};
use super::{AppendError, Durability, Inner, Mutant, Status};
use crate::disk::blocks_added;
use crate::env::{BLOCK_ALIGN, Env, ErrorClass, File, Open, is_unreadable};
use crate::ids::Offset;
use crate::iosched::{Completion, Io};
use crate::mutants::is_active;
use crate::progress::Progress;
use crate::segment::output::Output;
use crate::segment::tail::Write;
use crate::segment::{Segment, log_path};
use crate::wait::SemaphorePermit;

/// One reservation takes at most this part of the volume's free space.
const RESERVED_SHARE: u64 = 256;
/// How long the writer waits for the repair of a last block that it cannot read. Then the device counts as failed.
const REPAIR_WAIT_MAX: Duration = Duration::from_secs(30);

/// The writer. A retired log has one too, while that works: the journal has acknowledged its batches, and its
/// directory may be opened again.
pub(super) async fn run<E: Env>(log: Rc<Inner<E>>) {
    let stored = log.state.borrow().watches.stored.clone();
    let has_work = |progress: &Progress| progress.stored() < progress.requested();
    while has_work(&log.state.borrow().progress) {
        if let Err(error) = log.write_next_patiently().await {
            log.fail("writing", &error);
            stored.close();
            break;
        }
    }
    let mut state = log.state.borrow_mut();
    state.queue.is_running = stored.is_closed();
    state.queue.segments.retain(|segment| segment.has_work() && !stored.is_closed());
    if stored.is_closed() {
        log.shared.disk.release(std::mem::take(&mut state.queue.reserved_bytes));
    }
    // A failed log stays readable, and its tail may have acknowledged batches.
    if state.status == Status::Retired {
        state.segments.iter().for_each(|segment| segment.let_go());
    }
}

impl<E: Env> Inner<E> {
    /// Does the next step, or pauses if that lacks space or a descriptor.
    async fn write_next_patiently(&self) -> io::Result<()> {
        let permit = self.permit_to_write().await;
        let written = self.write_next().await;
        drop(permit);
        self.shared.disk.ensure_sound()?;
        let Err(error) = written else { return Ok(()) };
        let refusal = match ErrorClass::of(&error) {
            ErrorClass::Descriptors => AppendError::NoDescriptor,
            ErrorClass::Full if self.state.borrow().status.is_at_work() => {
                self.shared.disk.look_again();
                self.shared.disk.on_starved();
                self.waits_for_room.raise(self.waits_for_room.value() + 1);
                AppendError::NoSpace
            }
            ErrorClass::Full | ErrorClass::Device => return Err(error),
        };
        if self.state.borrow_mut().queue.refusal.replace(refusal).is_none() {
            tracing::warn!(dir = %self.dir.display(), %error, "accepted batches wait for their segment");
        }
        self.env.sleep_until(self.env.now().after(FULL_PAUSE)).await;
        Ok(())
    }

    /// Waits for a turn among the background writes, unless a task waits for this one.
    async fn permit_to_write(&self) -> Option<SemaphorePermit> {
        let (awaited, next) = {
            let state = self.state.borrow();
            (state.watches.awaited.clone(), state.progress.stored().value() + 1)
        };
        let is_awaited = async {
            let _ = awaited.reach(next).await;
            None
        };
        or(is_awaited, async { Some(self.writeback().permit().await) }).await
    }

    /// Creates the next file, does the next write, or trims a file.
    async fn write_next(&self) -> io::Result<()> {
        let segment = {
            let segments = &mut self.state.borrow_mut().queue.segments;
            while segments.pop_front_if(|first| !first.has_work()).is_some() {}
            segments.front().expect("requested bytes have their segment").clone()
        };
        let is_new = segment.is_uncreated.get();
        let output = self.output_of(&segment).await?;
        if is_new {
            // Retention rolls logs that nobody writes to.
            drop(output);
            segment.close();
            self.keep_room(&self.state.borrow());
            self.shared.disk.look_again();
            self.on_file_changed();
            return Ok(());
        }
        let write = segment.tail.borrow().next_write();
        let Some(write) = write else {
            let size = segment.size.get();
            output.file.resize(size).await?;
            segment.allocated.set(size);
            segment.wants_trim.set(false);
            segment.dirty.set(true);
            self.on_file_changed();
            return Ok(());
        };
        self.write_batches(&segment, &output, write).await
    }

    async fn output_of(&self, segment: &Segment<E>) -> io::Result<Rc<Output<E>>> {
        if let Some(output) = segment.output() {
            return Ok(output);
        }
        let how = if segment.is_uncreated.get() { Open::Create } else { Open::Write };
        let file = self.env.open_file(&log_path(&self.dir, segment.base), how).await?;
        let end = segment.written_bytes();
        if how == Open::Write && self.writeback().is_direct && !segment.has_had_output.get() {
            // A write of the previous process may have landed after this one's recovery.
            file.await_stale_writes().await;
            if file.size().await? > end {
                file.resize(end).await?;
            }
        }
        let later = || io::Error::from(Errno::EAGAIN);
        match Output::new(file, end, self.writeback().is_direct, self.env.now()).await {
            Ok(_) if segment.is_patching.get() => Err(later()),
            Ok(output) => {
                segment.failed_reads.set(0);
                Ok(segment.keep_output(output))
            }
            // The next write repeats the last block.
            Err(error)
                if is_unreadable(&error)
                    && FULL_PAUSE * segment.failed_reads.get() < REPAIR_WAIT_MAX =>
            {
                segment.failed_reads.update(|count| count + 1);
                self.note_damage(segment, end - 1, "the device cannot read it");
                // The repair needs the turn of a checkpoint that waits for this writer.
                self.waits_for_room.raise(self.waits_for_room.value() + 1);
                Err(later())
            }
            Err(error) => Err(error),
        }
    }

    async fn write_batches(
        &self,
        segment: &Segment<E>,
        output: &Output<E>,
        Write { parts, range, end }: Write,
    ) -> io::Result<()> {
        let len = range.end - range.start;
        {
            let state = &mut *self.state.borrow_mut();
            self.request(state, state.progress.stored().plus(len));
        }
        if is_active(Mutant::AnswerUnwritten) {
            self.on_stored(0, end);
        }
        if range.end >= self.shared.bounds.direct_segment_bytes_min && output.bypass_cache() {
            // Direct writes take their blocks out of the page cache.
            segment.checked.forget();
        }
        if output.is_direct() {
            self.reserve(segment, output, &range).await?;
        }
        let (io, completion) = match output.is_direct() {
            true => (Io::DirectWrite, Completion::of_blocks(range.clone())),
            false => (Io::CachedWrite, Completion { bytes: len, ..Completion::default() }),
        };
        let metered = self.write_path.meter.begin(io, completion);
        output.write(parts, range.clone()).await?;
        drop(metered);
        segment.tail.borrow_mut().on_written(range.end);
        let mut state = self.state.borrow_mut();
        state.queue.reserved_bytes -= blocks_added(range.clone());
        self.shared.disk.release(blocks_added(range.clone()));
        if !output.is_direct() {
            segment.checked.on_append(range);
            match state.required() {
                Durability::Written => output.file.begin_write_back(WRITE_BACK_BYTES),
                // A flush follows at once.
                Durability::Synced if state.progress.is_unjournaled() => {}
                Durability::Synced => {
                    output.file.begin_write_back(self.staggered(WRITE_BACK_SYNCED_BYTES));
                }
            }
        }
        drop(state);
        self.on_stored(len, end);
        Ok(())
    }

    /// Reserves space behind a write that would extend the file. Direct writes that do so are slow, and each
    /// makes the next flush commit the file's length.
    async fn reserve(
        &self,
        segment: &Segment<E>,
        output: &Output<E>,
        write: &Range<u64>,
    ) -> io::Result<()> {
        let block = BLOCK_ALIGN as u64;
        let (before, padded) = (segment.allocated.get(), write.end.next_multiple_of(block));
        let wanted = output.bytes_to_reserve(write, self.env.now());
        if padded <= before {
            return Ok(());
        }
        let (segment_bytes, is_active) = {
            let state = self.state.borrow();
            (state.config.segment_bytes, state.active().base == segment.base)
        };
        let free = self.shared.disk.free_bytes(100).unwrap_or(u64::MAX);
        let ahead = wanted.min(segment_bytes.saturating_sub(padded)).min(free / RESERVED_SHARE);
        let ahead = if is_active && !self.is_tight() { ahead / block * block } else { 0 };
        // Before the attempts: one that fails may have extended the file, too.
        segment.allocated.set(padded + ahead);
        if ahead == 0 {
            return Ok(());
        }
        self.shared.disk.look_again();
        self.list_reserved();
        match output.file.allocate(write.start, padded + ahead - write.start).await {
            Err(error) if ErrorClass::of(&error) == ErrorClass::Device => Err(error),
            _ => Ok(()),
        }
    }

    /// A file has been created or trimmed.
    fn on_file_changed(&self) {
        self.on_stored(1, Offset::ZERO);
    }

    /// The files have `len` more bytes, and all batches below `end`.
    fn on_stored(&self, len: u64, end: Offset) {
        let mut state = self.state.borrow_mut();
        let counts = state.status.is_at_work() && !self.shared.disk.has_failed();
        let stored = state.progress.stored().plus(len);
        state.queue.refusal = None;
        self.request(&mut state, stored);
        state.progress.on_stored(len, if counts { end } else { Offset::ZERO });
        state.watches.show_stored(&state.progress);
        drop(state);
        if counts {
            self.on_written();
        }
    }
}
