//! Writing a log's [`Checkpoint`], and restoring producer state from it.
//!
//! A checkpoint covers only synced data. It is a snapshot of the log, written once everything in it
//! is synced. Each log writes one at a time.

use std::io;

use super::permits::Work;
use super::{Inner, Mutant, ReadError, State};
use crate::checkpoint::Checkpoint;
use crate::disk::BLOCK_BYTES;
use crate::env::{Env, ErrorClass, Queue};
use crate::ids::Offset;
use crate::mutants::is_active;
use crate::producers::Producers;
use crate::wait::SemaphorePermit;

/// A checkpoint waits for the high watermark until so many times [`Bounds::checkpoint_bytes`](super::Bounds) are appended.
const HELD_INTERVALS_MAX: u64 = 4;

/// The state of a log's checkpoints.
#[derive(Clone, Copy, Default)]
pub(crate) struct CheckpointState {
    /// Number of the last one that was written.
    pub sequence: u64,
    /// Where the log began and ended at the last one.
    pub start: Offset,
    pub end: Offset,
    pub committed: Offset,
    /// The start that a [marker](super::start_marker) has; 0 without one.
    pub marked_start: Offset,
    /// Bytes that had been put then; negative if opening the log scanned some.
    pub put_bytes: i64,
    /// The lengths of the two files.
    pub slot_bytes: [u64; 2],
}

impl<E: Env> Inner<E> {
    /// Keeps the bytes free by which both slots may grow. Without a checkpoint no segment can be deleted, and a
    /// batch of 69 bytes from a new producer adds several times as many to it. Segments that have yet to be created keep
    /// their inodes likewise.
    pub(super) fn keep_room(&self, state: &State<E>) {
        let needed = Checkpoint::bytes_for(state.producers.len(), state.epochs.entries().len());
        let blocks = |bytes: u64| bytes.next_multiple_of(BLOCK_BYTES);
        let lacking =
            self.checkpoint.get().slot_bytes.map(|has| blocks(needed).saturating_sub(blocks(has)));
        let files = self.checkpoint.get().slot_bytes.iter().filter(|has| **has == 0).count();
        let uncreated = state.queue.segments.iter().filter(|it| it.is_uncreated.get()).count();
        let all = (lacking.iter().sum(), (files + uncreated) as u64);
        self.promise.set(if state.end() > Offset::ZERO { all } else { (0, 0) });
    }

    /// A log that never had a record keeps no room. Its first checkpoints leave the reserve alone, like records.
    pub(super) async fn ensure_room_for_checkpoints(&self) -> io::Result<()> {
        if self.state.borrow().end() > Offset::ZERO
            || !self.checkpoint.get().slot_bytes.contains(&0)
        {
            return Ok(());
        }
        let percent = self.state.borrow().config.reserve_percent;
        self.shared.disk.ensure_room_for_files(&self.env, &self.dir, percent).await
    }

    /// Has a checkpoint written in the background. A failure is only logged. One that waits for its turn
    /// serves all callers until then: clients can ask faster than a device writes.
    pub(super) fn checkpoint_soon(&self) {
        if std::mem::replace(&mut self.state.borrow_mut().checkpoint_waits, true) {
            return;
        }
        let log = self.strong();
        self.start(Queue::Background, async move {
            let Some(_permit) = log.permit(Work::Checkpoint).await else { return };
            let turn = log.checkpoint_turns.take().await;
            log.state.borrow_mut().checkpoint_waits = false;
            if let Err(error) = log.write_checkpoint(&turn).await {
                tracing::warn!(dir = %log.dir.display(), %error, "no checkpoint was written");
            }
        });
    }

    /// The bytes that a recovery would scan.
    fn bytes_since_checkpoint(&self) -> u64 {
        let appended = self.state.borrow().progress.appended().value();
        appended.saturating_add_signed(-self.checkpoint.get().put_bytes)
    }

    pub(super) fn is_checkpoint_due(&self) -> bool {
        self.bytes_since_checkpoint() >= self.shared.bounds.checkpoint_bytes
            && self.checkpoint_turns.is_free()
            && !self.is_checkpoint_held()
    }

    /// Whether the older checkpoint should stay, because the newer one is above the high watermark. A truncation
    /// rebuilds the producers from a checkpoint below its cut, and without one from the whole log.
    pub(super) fn is_checkpoint_held(&self) -> bool {
        let (newest, committed) = (self.checkpoint.get(), self.committed.get());
        let held_bytes = HELD_INTERVALS_MAX.saturating_mul(self.shared.bounds.checkpoint_bytes);
        // Nobody tells the high watermark of a log without replicas.
        committed > Offset::ZERO
            && newest.end > committed
            && self.bytes_since_checkpoint() < held_bytes
    }

    /// Writes a checkpoint of everything appended so far, for recovery to start from. Waits for its
    /// turn, and until that data is synced.
    pub(super) async fn write_checkpoint_next(&self) -> io::Result<()> {
        self.write_checkpoint(&self.turn_unless_full().await?).await
    }

    /// Waits for the turn, but not behind a step that waits for room: the caller may be on its way to make some.
    pub(super) async fn turn_unless_full(&self) -> io::Result<SemaphorePermit> {
        self.unless_full(self.checkpoint_turns.take()).await
    }

    /// Gives `work` up when a step of this log is found waiting for room.
    pub(super) async fn unless_full<T>(&self, work: impl Future<Output = T>) -> io::Result<T> {
        let full = async {
            let _ = self.waits_for_room.reach(self.waits_for_room.value() + 1).await;
            Err(io::ErrorKind::StorageFull.into())
        };
        futures_lite::future::or(async { Ok(work.await) }, full).await
    }

    /// Moves the start in memory.
    pub(super) fn advance_start(&self, _turn: &SemaphorePermit, to: Offset) {
        let mut state = self.state.borrow_mut();
        // The log may have been truncated since the caller chose the start.
        state.start = state.start.max(to.min(state.end()));
        let start = state.start;
        state.epochs.delete_before(start);
        state.producers.delete_before(start);
    }

    /// Writes a checkpoint to both slots, so that damage to one brings nothing back.
    pub(super) async fn write_both(&self, turn: &SemaphorePermit) -> io::Result<()> {
        self.write_checkpoint(turn).await?;
        self.write_checkpoint(turn).await?;
        match self.checkpoint.get().marked_start {
            Offset::ZERO => Ok(()),
            _ => self.unmark_start(turn).await,
        }
    }

    /// Stores a checkpoint of the log's coming state in both slots, so that damage to one brings
    /// nothing back.
    pub(super) async fn store_both(
        &self,
        _turn: &SemaphorePermit,
        mut checkpoint: Checkpoint,
    ) -> io::Result<()> {
        for _ in 0..2 {
            checkpoint.sequence = self.checkpoint.get().sequence + 1;
            let put_bytes = self.checkpoint.get().put_bytes;
            self.retry_on_emfile(async || self.store(&checkpoint, put_bytes).await).await?;
        }
        Ok(())
    }

    async fn write_checkpoint(&self, _turn: &SemaphorePermit) -> io::Result<()> {
        let before = self.checkpoint.get();
        let (checkpoint, synced, put_bytes) = {
            let state = self.state.borrow();
            if !state.status.is_at_work() {
                return Err(io::Error::other("the log ended before its checkpoint"));
            }
            let snapshot = self.snapshot(&state, before.sequence + 1);
            (snapshot, state.watches.synced.clone(), state.progress.appended().value())
        };
        if !is_active(Mutant::CheckpointEarly) {
            // The segments that a checkpoint covers may be removed, so none may have a write left.
            self.write_out_unless_full().await?;
            let gone = |_| io::Error::other("the log was truncated before its checkpoint");
            if self.state.borrow().progress.is_unjournaled() {
                self.start_sync();
            }
            self.hurry_sync();
            // Recovery takes the checkpoint's segment for durably named. An empty one has no offset to wait for.
            if self.state.borrow().progress.has_rolled() && checkpoint.segment == checkpoint.offset
            {
                self.sync_names().await.inspect_err(|error| self.on_checkpoint_error(error))?;
            }
            synced.reach(checkpoint.offset).await.map_err(gone)?;
        }
        self.store(&checkpoint, put_bytes as i64).await?;
        self.save_active_index(&checkpoint).await;
        Ok(())
    }

    /// Writes a checkpoint of the time when so many bytes had been put.
    async fn store(&self, checkpoint: &Checkpoint, put_bytes: i64) -> io::Result<()> {
        // In a task with a turn of its own: the write of a caller that has gone must not land after the next one.
        let (log, copy) = (self.strong(), checkpoint.clone());
        let turn = self.state.borrow().slot_turns.clone();
        let turn = turn.take().await;
        let write = async move {
            let _turn = turn;
            copy.write_with(&log.env, &log.dir, async |it| log.journal().sync(&[it]).await).await
        };
        let closed = || Err(io::Error::other("the log ended before its checkpoint"));
        let written = self.complete(Queue::Storage, Box::pin(write)).await.unwrap_or_else(closed);
        let len = written.inspect_err(|error| self.on_checkpoint_error(error))?;
        let mut done = self.checkpoint.get();
        let slot = &mut done.slot_bytes[(checkpoint.sequence % 2) as usize];
        *slot = len.max(*slot);
        done.sequence = checkpoint.sequence;
        done.put_bytes = put_bytes;
        done.start = Offset::new(checkpoint.log_start);
        done.end = Offset::new(checkpoint.offset);
        done.committed = Offset::new(checkpoint.committed);
        self.checkpoint.set(done);
        self.keep_room(&self.state.borrow());
        Ok(())
    }

    /// A slot that could not be written is a failed device, unless there was no room for it, or no
    /// descriptor.
    pub(super) fn on_checkpoint_error(&self, error: &io::Error) {
        if ErrorClass::of(error) == ErrorClass::Device {
            self.fail("writing a checkpoint in", error);
        }
    }

    /// A checkpoint of the log's current state.
    pub(super) fn snapshot(&self, state: &State<E>, sequence: u64) -> Checkpoint {
        let active = state.active();
        let mut producers = state.producers.snapshot();
        if is_active(Mutant::ForgetOpen) {
            producers.producers.iter_mut().for_each(|producer| producer.transaction = None);
        }
        Checkpoint {
            sequence,
            topic: *self.identity.topic.bytes(),
            partition: self.identity.partition.0,
            log_start: state.start.value(),
            segment: active.base.value(),
            position: active.size.get(),
            offset: state.end().value(),
            first_timestamp: active.first_timestamp.get().map(|at| at.0),
            epochs: state.epochs.stored(),
            cut: false,
            holes_below: state.holes.below.value(),
            cleaned: state.compaction.cleaned.value(),
            producers,
            committed: self.committed.get().min(state.end()).value(),
        }
    }

    async fn save_active_index(&self, checkpoint: &Checkpoint) {
        let segment = {
            let state = self.state.borrow();
            let base = Offset::new(checkpoint.segment);
            state.segments.iter().rfind(|s| s.base == base).cloned()
        };
        let Some(segment) = segment else { return };
        self.save_index(&segment, checkpoint.position).await;
    }

    /// Rebuilds the producer state at `end`, up to which the log is written: from the last
    /// checkpoint that is not past it, plus the later batches.
    pub(super) async fn replay_producers(&self, end: Offset) -> Result<Producers, ReadError> {
        let read =
            async || Checkpoint::read_up_to(&self.env, &self.dir, self.identity, end.value()).await;
        let checkpoint = self.retry_on_emfile(read).await?;
        let (limits, segments) = {
            let state = self.state.borrow();
            let segments: Vec<_> = state.segments.iter().cloned().collect();
            (state.config.producer_limits(), segments)
        };
        let resume = checkpoint
            .as_ref()
            .map(|c| (Offset::new(c.segment), c.position, Offset::new(c.offset)));
        let mut producers = checkpoint
            // The older slot may be from before a deletion, which has taken its transactions' markers.
            .filter(|c| c.offset >= segments[0].base.value())
            .and_then(|c| Some(Producers::restore(&c.producers, limits).ok()?.after(&c.epochs)))
            .unwrap_or_else(|| Producers::new(limits, Offset::ZERO));
        for (at, segment) in segments.iter().enumerate() {
            let next = segments.get(at + 1).map_or(end, |next| next.base);
            if next <= producers.end() || segment.base >= end {
                continue;
            }
            self.retry_on_emfile(async || self.file_to_read(segment).await).await?;
            // Compaction may have rewritten the segment since the checkpoint.
            let is_intact = self.state.borrow().holes.below <= segment.base;
            let resume =
                resume.filter(|it| is_intact && (it.0, it.2) == (segment.base, producers.end()));
            let (pos, from) = resume.map_or((0, segment.base), |(_, pos, offset)| (pos, offset));
            let mut walk = self.in_turns(self.walk(segment, pos, from).await?);
            while walk.at() < end
                && let Some(found) = self.step(&mut walk).await?
            {
                let batch = found.batch();
                if batch.base_offset() >= producers.end() {
                    producers.update(&batch, self.env.wall());
                    producers.on_committed(self.committed.get());
                }
                self.env.maybe_yield().await;
            }
        }
        producers.adopt(&self.state.borrow().producers, end);
        Ok(producers)
    }
}
