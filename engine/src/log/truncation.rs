//! Truncating a log: [`Log::truncate_to`] when it diverges from the leader's, and
//! [`Log::restart_at`] when none of it can be used.
//!
//! ```text
//!   … | segment k ………┆cut ………| segment k+1 | segment k+2 |
//!  1    both checkpoints say: ends at the cut, and may be longer
//!  2    in memory it ends at the cut                            (no reader gets beyond it)
//!  3    saved indexes of k and later go
//!  4                                          3rd ◄── 2nd ◄──── files go, newest first, each
//!  5    k is cut and synced                                     durably before the next
//! ```
//! After a crash or power cut at any step, the files are a prefix of the old log that is at least
//! as long as the new one, and the checkpoints cover nothing after the cut. When a call returns,
//! the truncation is durable. If the process ends before that, the checkpoint warns the next
//! process that the files' state may not be durable yet (`Checkpoint::cut`).
//!
//! Nothing is appended meanwhile. First everything is flushed and the journal forgets the log, so that
//! there is one case only, a cut on the device. A truncation runs as a task of its own, so that a
//! caller that goes away does not leave it half done.
//!
//! Source: Kafka's `UnifiedLog.truncateTo` and `truncateFullyAndStartAt`, KAFKA-10706 (epochs are
//! truncated even where nothing else is), KAFKA-9838 (reads that race with it).

use std::io;
use std::rc::Rc;

use super::cut_copy::CutCopy;
use super::holes::Holes;
use super::walk::Access;
use super::{Inner, Log, Mutant, Prefix, ReadError, State, Status};
use crate::checkpoint::Checkpoint;
use crate::env::{Env, File, Queue};
use crate::ids::Offset;
use crate::mutants::{StoreMutant, is_active};
use crate::producers::{Producers, Truncated};
use crate::segment::index::Index;
use crate::segment::{Segment, index_path, log_path};
use crate::time::Timestamp;
use crate::wait::{SemaphorePermit, Watch};

/// Why a log was not truncated. Unless its device failed, it is as it was.
#[derive(Debug, thiserror::Error)]
pub enum TruncateError {
    /// Below the first readable offset.
    #[error("offset {asked} is below the log start {start}")]
    BelowStart {
        /// The offset asked for.
        asked: Offset,
        /// Where the log starts.
        start: Offset,
    },
    /// Compaction has removed records in favour of those that would go.
    #[error("offset {asked} lies in the compacted part of the log")]
    Compacted {
        /// The offset asked for.
        asked: Offset,
    },
    /// The log is closed, retired or failed.
    #[error("the log has ended")]
    Ended,
    /// The cut position, or the producer state before it, cannot be read.
    #[error("the log before the truncation point cannot be read: {0}")]
    Unreadable(#[from] ReadError),
    /// The device refused.
    #[error("truncation failed: {0}")]
    Device(#[from] io::Error),
}

/// Where a log is to end.
struct Cut<E: Env> {
    /// The segment that will be active.
    segment: Rc<Segment<E>>,
    /// Position in it.
    pos: u64,
    end: Offset,
    /// The first timestamp of that segment, if any of it stays.
    first_timestamp: Option<Timestamp>,
}

/// The fate of the batches that a truncation removes.
#[derive(Clone, Copy)]
pub(super) enum Removed {
    Deleted,
    Kept,
}

/// The right to truncate: nothing is appended while it is held.
struct Claim<E: Env>(Rc<Inner<E>>);

impl<E: Env> Drop for Claim<E> {
    fn drop(&mut self) {
        let mut state = self.0.state.borrow_mut();
        state.truncating = false;
        state.on_rest();
    }
}

impl<E: Env> Log<E> {
    /// Truncates the log at `offset`: removes every whole batch whose last offset is not below it.
    /// Returns the new end, which is lower than `offset` if that lies inside a batch. Removes
    /// nothing if the log ends there or before. Durable when it returns; appends are refused until
    /// then ([`super::AppendError::Truncating`]). [`Log::written`] and [`Log::synced`] are then new
    /// watches at the new end.
    ///
    /// If a removed batch holds the log start, the log becomes empty and ends where it starts.
    pub async fn truncate_to(&self, offset: Offset) -> Result<Offset, TruncateError> {
        self.work(async move |log| log.truncate_to(offset, Removed::Deleted).await).await
    }

    /// Like [`Log::truncate_to`], but keeps the removed batches in a directory beside the log's: see [`super::CutName`].
    /// Fails without a change if the volume has no room for the rest of the segment in which the cut lies.
    pub async fn set_aside_from(&self, offset: Offset) -> Result<Offset, TruncateError> {
        self.work(async move |log| log.truncate_to(offset, Removed::Kept).await).await
    }

    /// Drops everything; the log is empty then, and starts and ends at `offset`, wherever that
    /// lies. For a follower whose records the leader does not have any more. Otherwise like
    /// [`Log::truncate_to`]. A crash on the way may leave a part of the old log, or an empty one
    /// where that started.
    pub async fn restart_at(&self, offset: Offset) -> Result<(), TruncateError> {
        self.restart_from(Prefix::new(self.config().producer_limits(), offset, None)).await
    }

    /// The same at the end of a prefix, whose producers and last epoch the log takes in the same durable step.
    pub async fn restart_from(&self, prefix: Prefix) -> Result<(), TruncateError> {
        self.work(async move |log| log.restart_from(prefix).await).await
    }

    /// Takes the claim, then works in a task that finishes even if the caller stops waiting.
    pub(super) async fn work<T: 'static>(
        &self,
        work: impl AsyncFnOnce(&Inner<E>) -> Result<T, TruncateError> + 'static,
    ) -> Result<T, TruncateError> {
        let claim = self.0.claim().await?;
        let work = async move {
            let claim = claim;
            work(&claim.0).await
        };
        self.0.complete(Queue::Storage, work).await.unwrap_or(Err(TruncateError::Ended))
    }
}

impl<E: Env> State<E> {
    fn ensure_at_work(&self) -> Result<(), TruncateError> {
        if self.status.is_at_work() { Ok(()) } else { Err(TruncateError::Ended) }
    }
}

impl<E: Env> Inner<E> {
    /// Number of truncations so far.
    pub(super) fn truncations(&self) -> u64 {
        self.state.borrow().progress.truncations()
    }

    /// Waits until no other truncation is running.
    async fn claim(&self) -> Result<Claim<E>, TruncateError> {
        while self.state.borrow().status == Status::Open {
            if !std::mem::replace(&mut self.state.borrow_mut().truncating, true) {
                return Ok(Claim(self.strong()));
            }
            self.next_rest().await;
        }
        Err(TruncateError::Ended)
    }

    /// Waits until a flush or a truncation finishes.
    async fn next_rest(&self) {
        let rests = self.state.borrow().watches.rests.clone();
        let _ = rests.reach(rests.value() + 1).await;
    }

    /// Waits until all appended batches are durable in the segments, the journal has forgotten
    /// them, and no task works on them.
    async fn come_to_rest(&self) -> Result<(), TruncateError> {
        self.flush_files().await?;
        while self.state.borrow().status.is_at_work() && self.state.borrow().syncing.is_some() {
            self.next_rest().await;
        }
        self.state.borrow().ensure_at_work()?;
        Ok(self.forget(Offset::MAX).await?)
    }

    /// Makes the journal forget the log's entries below an offset. The segments have those batches.
    pub(super) async fn forget(&self, below: Offset) -> io::Result<()> {
        let forgotten = self.journal().forget(&self.registration.name, below).await;
        forgotten.inspect_err(|error| self.fail("writing the journal of", error))
    }

    pub(super) async fn truncate_to(
        &self,
        offset: Offset,
        removed: Removed,
    ) -> Result<Offset, TruncateError> {
        self.come_to_rest().await?;
        let turn = self.checkpoint_turns.take().await;
        self.state.borrow().ensure_at_work()?;
        let (start, end) = (self.state.borrow().start, self.state.borrow().end());
        if offset < start {
            return Err(TruncateError::BelowStart { asked: offset, start });
        }
        if offset >= end {
            let changed = self.state.borrow_mut().epochs.truncate_to(end);
            if changed {
                let now = self.snapshot(&self.state.borrow(), 0);
                self.store_both(&turn, now).await?;
            }
            return Ok(end);
        }
        let cut = self.find_cut(offset).await?;
        let copy = match removed {
            Removed::Deleted => None,
            Removed::Kept => {
                Some(Box::pin(self.begin_cut_copy(&cut.segment, cut.pos, cut.end)).await?)
            }
        };
        if cut.end < start {
            let limits = self.state.borrow().config.producer_limits();
            self.empty(&turn, Prefix::new(limits, start, None), copy.as_ref()).await?;
            return Ok(start);
        }
        let end = cut.end;
        tracing::info!(dir = %self.dir.display(), %end, goes = self.state.borrow().end().since(end),
            "the log is truncated");
        self.cut(&turn, cut, copy.as_ref()).await?;
        Ok(end)
    }

    async fn restart_from(&self, prefix: Prefix) -> Result<(), TruncateError> {
        self.come_to_rest().await?;
        let turn = self.checkpoint_turns.take().await;
        self.ensure_room_for_checkpoints().await?;
        self.empty(&turn, prefix, None).await
    }

    /// Finds the cut before the first batch that reaches `offset`, which lies inside the log.
    async fn find_cut(&self, offset: Offset) -> Result<Cut<E>, ReadError> {
        let segment = self.segment_of(offset);
        self.patient_file(&segment).await?;
        let (pos, end) = self.end_before(&segment, offset).await?;
        let mut first_timestamp = None;
        if pos > 0 {
            let mut walk = self.in_turns(self.walk(&segment, 0, segment.base).await?);
            let first = match self.step(&mut walk).await {
                // The time of the next append then decides when the segment ends.
                Err(ReadError::Damaged { .. }) => None,
                first => first?.map(|first| first.batch().max_timestamp()),
            };
            first_timestamp = first.filter(|at| at.0 >= 0);
        }
        Ok(Cut { segment, pos, end, first_timestamp })
    }

    /// End position and end offset of a segment's last batch that lies entirely below `offset`.
    async fn end_before(
        &self,
        segment: &Rc<Segment<E>>,
        offset: Offset,
    ) -> Result<(u64, Offset), ReadError> {
        let mut from = offset;
        loop {
            let mut walk =
                self.in_turns(self.enter(segment, from, Access::shared(64 << 10)).await?);
            let (begin, at) = (walk.pos(), walk.at());
            let (mut pos, mut end) = (begin, at);
            loop {
                match self.step(&mut walk).await {
                    Ok(Some(found)) if found.batch().last_offset() < offset => {}
                    Ok(_) => break,
                    Err(error @ ReadError::Damaged { .. }) => {
                        // The cut may lie before the damage or behind it, but not within.
                        if walk.at() >= offset {
                            break;
                        }
                        Box::pin(self.skip_damage(&mut walk)).await?;
                        if walk.at() > offset {
                            return Err(error);
                        }
                    }
                    Err(error) => return Err(error),
                }
                (pos, end) = (walk.pos(), walk.at());
                self.env.maybe_yield().await;
            }
            if pos > begin || begin == 0 {
                return Ok((pos, end));
            }
            // A hole may precede the first removed batch, so search again from an earlier offset.
            from = Offset::new(at.value() - 1);
        }
    }

    /// The last segment that begins at or before `offset`, which is not below the log start.
    fn segment_of(&self, offset: Offset) -> Rc<Segment<E>> {
        let state = self.state.borrow();
        let at = state.segments.partition_point(|segment| segment.base <= offset);
        state.segments[at - 1].clone()
    }

    /// The producers of the log as far as `end`.
    async fn producers_at(&self, end: Offset) -> Result<Producers, ReadError> {
        let mut producers = self.state.borrow().producers.clone();
        if is_active(Mutant::KeepCutProducers) {
            return Ok(producers);
        }
        let mut producers = match producers.truncate_to(end) {
            Truncated::Exact => producers,
            Truncated::Replay => self.replay_producers(end).await?,
        };
        if is_active(Mutant::KeepCutMarkers) {
            producers.forget_open();
        }
        Ok(producers)
    }

    /// Makes the log end at `cut`.
    async fn cut(
        &self,
        turn: &SemaphorePermit,
        cut: Cut<E>,
        copy: Option<&CutCopy>,
    ) -> Result<(), TruncateError> {
        let producers = self.producers_at(cut.end).await?;
        let mut epochs = self.state.borrow().epochs.clone();
        if !is_active(Mutant::KeepCutEpochs) {
            epochs.truncate_to(cut.end);
        }
        let (base, pos, end) = (cut.segment.base, cut.pos, cut.end);
        // Open the file before the point of no return: there may be no descriptor.
        let file = self.patient_file(&cut.segment).await?;
        let now = self.snapshot(&self.state.borrow(), 0);
        let then = Checkpoint {
            segment: base.value(),
            position: pos,
            offset: end.value(),
            first_timestamp: cut.first_timestamp.map(|at| at.0),
            epochs: epochs.stored(),
            cut: true,
            cleaned: now.cleaned.min(end.value()),
            committed: now.committed.min(end.value()),
            producers: producers.snapshot(),
            ..now
        };
        if !is_active(Mutant::CheckpointBeyondCut) {
            self.store_both(turn, then).await?;
        }
        let kept = Segment::new(base, pos);
        kept.first_timestamp.set(cut.first_timestamp);
        let index = cut.segment.index.borrow().as_ref().map(|index| index.cut(pos));
        let empty = (pos == 0).then(|| (Index::new(self.interval()), 0));
        if let Some((index, covered)) = empty.or(index) {
            kept.index.replace(Some(index));
            kept.indexed.set(covered);
        }
        let gone = self.install(base, kept, end, |state| {
            (state.epochs, state.producers) = (epochs, producers);
            state.compaction.cleaned = state.compaction.cleaned.min(end);
            state.compaction.rewritten_for = state.compaction.rewritten_for.min(end);
            self.committed.update(|committed| committed.min(end));
        })?;
        let removed = async {
            self.remove_indexes(&gone).await?;
            // The oldest of them is the one that is cut.
            self.remove_from_the_end(&gone[1..], copy).await?;
            file.resize(pos).await?;
            if !is_active(Mutant::CutUnsynced) {
                file.sync().await?;
            }
            Ok(())
        };
        self.or_fail(removed.await)
    }

    /// Makes the log empty, at the end of `prefix`.
    async fn empty(
        &self,
        turn: &SemaphorePermit,
        prefix: Prefix,
        copy: Option<&CutCopy>,
    ) -> Result<(), TruncateError> {
        let (offset, epochs, producers) = (prefix.end(), prefix.epochs(), prefix.producers);
        let limits = self.state.borrow().config.producer_limits();
        let now = self.snapshot(&self.state.borrow(), 0);
        let first = self.segment_of(Offset::new(now.log_start));
        // Until all segments are gone, the checkpoint vouches for none of them.
        let emptying = Checkpoint {
            segment: first.base.value(),
            position: 0,
            offset: first.base.value(),
            first_timestamp: None,
            epochs: Vec::new(),
            cut: true,
            cleaned: 0,
            committed: 0,
            producers: match first.base == offset {
                // After a crash nothing would tell this log from the finished one.
                true => producers.snapshot(),
                false => Producers::new(limits, first.base).snapshot(),
            },
            ..now
        };
        let anew = Checkpoint {
            log_start: offset.value(),
            segment: offset.value(),
            offset: offset.value(),
            cleaned: offset.value(),
            holes_below: Holes::NONE.below.value(),
            epochs: epochs.stored(),
            producers: producers.snapshot(),
            ..emptying.clone()
        };
        self.store_both(turn, emptying).await?;
        // The new start may be lower. The removal of the segments syncs the directory before that is stored.
        if !is_active(StoreMutant::KeepStartMarker) {
            self.or_fail(self.unmark_start(turn).await)?;
        }
        tracing::info!(dir = %self.dir.display(), %offset, "the log is emptied");
        let segment = Segment::new(offset, 0);
        let gone = self.install(Offset::ZERO, segment.clone(), offset, |state| {
            state.start = offset;
            (state.compaction.cleaned, state.compaction.rewritten_for, state.holes) =
                (offset, offset, Holes::NONE);
            self.committed.set(Offset::ZERO);
            (state.epochs, state.producers) = (epochs, producers);
        })?;
        let made = async {
            self.remove_indexes(&gone).await?;
            self.remove_from_the_end(&gone, copy).await?;
            self.retry_on_enospc(async || self.store_both(turn, anew.clone()).await).await?;
            self.retry_on_enospc(async || segment.create(&self.env, &self.dir).await).await?;
            *segment.index.borrow_mut() = Some(Index::new(self.interval()));
            self.sync_names().await
        };
        self.or_fail(made.await)
    }

    /// Installs the shorter log: the segments below `from`, then `active`, which ends at `end`. Returns the removed
    /// segments, including the old form of `active`, oldest first.
    fn install(
        &self,
        from: Offset,
        active: Rc<Segment<E>>,
        end: Offset,
        rest: impl FnOnce(&mut State<E>),
    ) -> Result<Vec<Rc<Segment<E>>>, TruncateError> {
        let mut guard = self.state.borrow_mut();
        let state = &mut *guard;
        state.ensure_at_work()?;
        rest(state);
        state.ages.truncate_to(end);
        let kept = state.segments.partition_point(|segment| segment.base < from);
        let gone: Vec<_> = state.segments.drain(kept..).collect();
        gone.iter().for_each(|segment| segment.gone.set());
        state.progress.on_truncated(end, active.base);
        state.segments.push_back(active);
        let limits = state.config.producer_limits();
        state.producers.set_limits(limits);
        let watches = state.watches.restart(&state.progress);
        drop(guard);
        watches.iter().for_each(Watch::close);
        self.note_change();
        self.tell_observer();
        Ok(gone)
    }

    /// Saved indexes are hints that are never compared with batches appended later.
    async fn remove_indexes(&self, gone: &[Rc<Segment<E>>]) -> io::Result<()> {
        for segment in gone {
            self.env.remove_if_there(&index_path(&self.dir, segment.base)).await?;
        }
        self.sync_names().await
    }

    /// Removes segment files so that a crash leaves no gap.
    async fn remove_from_the_end(
        &self,
        gone: &[Rc<Segment<E>>],
        copy: Option<&CutCopy>,
    ) -> io::Result<()> {
        let forwards = is_active(Mutant::CutForwards);
        for at in 0..gone.len() {
            self.ensure_works()?;
            let segment = &gone[if forwards { at } else { gone.len() - 1 - at }];
            if let Some(copy) = copy {
                Box::pin(self.move_to_cut_copy(copy, segment)).await?;
            }
            self.env.remove_if_there(&log_path(&self.dir, segment.base)).await?;
            self.sync_names().await?;
            self.env.maybe_yield().await;
        }
        Ok(())
    }

    /// A truncation cannot be undone midway, so an error fails the log.
    fn or_fail(&self, result: io::Result<()>) -> Result<(), TruncateError> {
        if let Err(error) = &result {
            self.fail("truncating", error);
        }
        Ok(result?)
    }
}
