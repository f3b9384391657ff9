//! Syncs appended batches, through the journal or by flushing the segments. Segments are flushed
//! when `flush.messages` or `flush.ms` say so, when a caller waits for it, and after a roll. At
//! most one flush runs per log; it repeats as long as one is due.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;

use super::permits::Work;
use super::{AppendError, Durability, Inner, Mutant, State};
use crate::env::{Env, File, Queue};
use crate::iosched::{Completion, Io};
use crate::mutants::{StoreMutant, is_active};
use crate::progress::{Mark, Progress};
use crate::segment::Segment;
use crate::wait::{Permit, Watch};

impl<E: Env> State<E> {
    fn end_sync(&mut self) {
        self.syncing = None;
        self.on_rest();
    }

    /// Whether the settings ask for a flush now.
    fn is_flush_due(&self, unflushed_bytes_max: u64) -> bool {
        let progress = &self.progress;
        let is_behind = progress.end().since(progress.synced()) >= self.config.flush_messages
            || progress.unflushed_bytes() > unflushed_bytes_max;
        progress.has_rolled() || progress.is_unjournaled() && is_behind
    }
}

impl<E: Env> Inner<E> {
    /// Starts a flush if one is due now, or the timer for one.
    pub(super) fn maybe_sync(&self) {
        let (due, timer) = {
            let mut state = self.state.borrow_mut();
            let due = self.is_due(&state);
            let unjournaled = state.progress.is_unjournaled();
            let timer = match state.config.flush_ms {
                Some(ms) if unjournaled && !due && state.flush_timer.is_none() => Some((
                    Duration::from_millis(ms),
                    state.flush_timer.insert(Watch::new(0)).clone(),
                )),
                _ => None,
            };
            (due, timer)
        };
        if due {
            self.start_sync();
        }
        if let Some((after, changed)) = timer {
            let (env, log, flushed) = (self.env.clone(), self.me.clone(), self.flushed());
            self.env.spawn(Queue::Background, async move {
                // The watch is closed when the log ends. `flush.ms` may be years.
                let ended = async { _ = or(flushed.reach(u64::MAX), changed.reach(1)).await };
                or(env.sleep_until(env.now().after(after)), ended).await;
                if let Some(log) = log.upgrade() {
                    log.state.borrow_mut().flush_timer = None;
                    log.start_sync();
                }
            });
        }
    }

    fn is_due(&self, state: &State<E>) -> bool {
        state.is_flush_due(self.shared.bounds.unflushed_bytes_max)
    }

    /// Ensures that everything put so far gets flushed.
    pub(super) fn start_sync(&self) {
        let mut state = self.state.borrow_mut();
        let is_flushed = state.progress.unflushed_bytes() == 0 && !state.progress.has_rolled();
        if !state.status.is_at_work() || is_flushed {
            return;
        }
        state.progress.on_flush_wanted();
        if state.syncing.is_none() {
            state.syncing = Some(Watch::new(0));
            drop(state);
            self.start(Queue::Storage, sync(self.strong(), self.shared.files.flushes.clone()));
        }
    }

    /// Lets the flush that is due go ahead without a [permit](super::permits). Only for callers that are few.
    pub(super) fn hurry_sync(&self) {
        let hurried = self.state.borrow().syncing.clone();
        hurried.inspect(|it| it.raise(1));
    }

    /// Waits for a permit, unless the flush is hurried. A hurry counts for one flush.
    async fn permit_to_flush(&self, work: Work) -> Option<Permit<u64>> {
        let hurried = self.state.borrow().syncing.clone().expect("the flush is noted");
        let is_hurried = async {
            let _ = hurried.reach(1).await;
            None
        };
        let permit = or(is_hurried, self.permit(work)).await;
        if hurried.value() > 0 {
            self.state.borrow_mut().syncing = Some(Watch::new(0));
        }
        permit
    }

    /// Begins to flush everything that was put; the watch reaches the number then, and is closed when
    /// the log ends.
    pub(super) fn flush_soon(&self) -> (Watch, u64) {
        let put = self.mark().position.value();
        self.start_sync();
        self.hurry_sync();
        (self.flushed(), put)
    }

    /// Waits until everything that was put is durable in the segments.
    pub(super) async fn flush_files(&self) -> io::Result<()> {
        let (flushed, put) = self.flush_soon();
        let failed = |_| io::Error::other(AppendError::DiskFailed);
        flushed.reach(put).await.map_err(failed)?;
        self.ensure_works()
    }

    /// The watch on the flushed position. It is closed when the log ends.
    pub(super) fn flushed(&self) -> Watch {
        self.state.borrow().watches.flushed.clone()
    }

    /// The log's present end.
    pub(super) fn mark(&self) -> Mark {
        self.state.borrow().progress.mark()
    }

    /// The written end may have risen.
    pub(super) fn on_written(&self) {
        if self.state.borrow().required() == Durability::Written {
            self.tell_observer();
        }
    }

    /// Everything up to a mark is durable in the segments, and so are their names.
    pub(super) fn on_flushed(&self, mark: Mark) {
        self.on_synced(|progress| progress.on_flushed(mark));
        self.release_bulk(mark.position);
        let state = self.state.borrow();
        // A flush of the whole volume has not looked at the segment.
        state.active().dirty.update(|dirty| dirty && mark.position < state.progress.appended());
        state.watches.flushed.raise(state.progress.flushed().value());
    }

    /// Applies an event that may raise the synced end, and that says whether it counts.
    pub(super) fn on_synced(&self, event: impl FnOnce(&mut Progress) -> bool) {
        let mut state = self.state.borrow_mut();
        let before = state.progress.synced();
        if !event(&mut state.progress) {
            return;
        }
        state.watches.show_durable(&state.progress);
        self.note_change();
        let has_risen = state.progress.synced() > before;
        drop(state);
        if has_risen {
            self.tell_observer();
        }
    }

    /// Flushes the dirty segments, then their names if one is new. Returns those that are closed.
    /// Fails if anything else has failed on the device meanwhile.
    async fn flush_segments(
        &self,
        mark: Mark,
        permit: Option<Permit<u64>>,
    ) -> io::Result<Vec<Rc<Segment<E>>>> {
        let (segments, rolled) = {
            let state = self.state.borrow();
            let old =
                state.segments.iter().rev().take_while(|s| s.dirty.get() || !s.finished.get());
            (
                old.filter(|it| it.base <= mark.segment).cloned().collect::<Vec<_>>(),
                state.progress.has_rolled(),
            )
        };
        // A segment stays dirty for the batches that are still on their way to its file.
        for segment in segments.iter().rev().filter(|it| it.dirty.replace(it.has_work())) {
            let _metered = self.write_path.meter.begin(Io::Flush, Completion::default());
            match segment.output() {
                Some(output) => output.file.sync().await?,
                None => self.patient_file(segment).await?.sync().await?,
            }
        }
        // The next step may wait for a descriptor that a log in the line holds until it is flushed.
        drop(permit);
        let ended =
            Vec::from_iter(segments.into_iter().filter(|segment| segment.base < mark.segment));
        // Now: syncing the names waits for a descriptor, and these files may hold the last ones.
        ended.iter().for_each(|segment| segment.close());
        if rolled {
            self.sync_names().await?;
        }
        let failure = self.shared.disk.failed().filter(|_| !is_active(StoreMutant::TrustLateFlush));
        failure.map_or(Ok(ended), |why| Err(io::Error::other(why)))
    }

    /// These segments have a successor and are on the device. A checkpoint records that, so any
    /// later fault in them is known to be damage.
    async fn finish(&self, segments: Vec<Rc<Segment<E>>>) {
        if segments.is_empty() {
            return;
        }
        for segment in segments {
            segment.finished.set(true);
            self.save_index(&segment, segment.size.get()).await;
            // A client whose batches each begin a segment must not take a descriptor for each.
            segment.touched.set(false);
            segment.rest();
        }
        self.checkpoint_soon();
    }
}

/// Flushes once, and again while that is due. Exactly one runs per log: `State::syncing`.
async fn sync<E: Env>(log: Rc<Inner<E>>, _counted: Rc<()>) {
    let (mut is_due, mut working) = (true, None);
    while is_due {
        let is_in_round = log.state.borrow().queue.lane.bypasses;
        let joined = working.take().filter(|_| is_in_round);
        // Before the permit: a writer may wait for a descriptor that a waiting log holds.
        let mut mark = log.mark();
        if is_active(Mutant::FlushUnwritten) {
            drop(log.write_out());
        } else if is_in_round {
            let joined = joined.unwrap_or_else(|| log.shared.rounds.work());
            let Ok(written) = log.write_for_round(joined).await else { break };
            (mark, working) = (written, Some(log.shared.rounds.work()));
        } else if log.write_out().await.is_err() {
            break;
        }
        let permit = log.permit_to_flush(if is_in_round { Work::Round } else { Work::Flush }).await;
        if !log.state.borrow().status.is_at_work() {
            break;
        }
        // In a round, a write that began now would only delay the commit.
        if !is_in_round {
            drop(log.write_out());
        }
        if log.state.borrow().progress.stored() >= log.mark().position {
            mark = log.mark();
        }
        let skips = is_active(Mutant::SkipSync);
        let begun = log.env.now();
        let flushed = if skips { Ok(Vec::new()) } else { log.flush_segments(mark, permit).await };
        let finished = match flushed {
            Err(_) if is_active(Mutant::IgnoreFailedSync) => Vec::new(),
            Err(error) => {
                log.state.borrow_mut().end_sync();
                return log.fail("syncing", &error);
            }
            Ok(finished) => finished,
        };
        if is_in_round {
            log.shared.rounds.on_flushed(log.env.now().since(begun));
        }
        log.state.borrow_mut().counters.syncs += 1;
        log.on_flushed(mark);
        log.finish(finished).await;
        let state = log.state.borrow();
        is_due = state.progress.is_flush_wanted() || log.is_due(&state);
    }
    log.state.borrow_mut().end_sync();
    // Batches that were put meanwhile and are not due yet wait for their timer.
    log.maybe_sync();
}
