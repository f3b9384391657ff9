//! Syncs appended batches, through the journal or by flushing the segments. Segments are flushed
//! when `flush.messages` or `flush.ms` say so, when a caller waits for it, and after a roll. At
//! most one flush runs per log; it repeats as long as one is due.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::{or, poll_once};

use super::permits::Work;
use super::{AppendError, Durability, Inner, Mutant, State};
use crate::env::{Env, File, Queue};
use crate::ids::Offset;
use crate::mutants::{StoreMutant, is_active};
use crate::segment::Segment;
use crate::wait::{Permit, Watch};

/// How far a log has become durable, in which way. All are exclusive end offsets.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reached {
    /// Durable in the segments.
    flushed: u64,
    /// Durable in the journal, except for the loose batches.
    journaled: u64,
    /// A *loose* batch is in neither. All of them lie between these two.
    loose_from: u64,
    loose: u64,
    /// Base offset of the newest segment whose name is durable.
    named: Offset,
}

impl Reached {
    /// Everything up to `end`, in segments of which `active` is the last.
    pub fn all(end: Offset, active: Offset) -> Reached {
        Reached { flushed: end.value(), journaled: 0, loose_from: 0, loose: 0, named: active }
    }

    /// Batches were put that the journal does not take.
    pub fn on_loose(&mut self, base: Offset, end: Offset) {
        if !self.is_loose() {
            self.loose_from = base.value();
        }
        self.loose = end.value();
    }

    /// Whether there is something that only a flush of the segments can make durable.
    pub fn is_loose(&self) -> bool {
        self.loose > self.flushed
    }
}

/// A log's position at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mark {
    /// The log end.
    end: u64,
    /// Bytes that had been put.
    bytes: u64,
    /// Number of truncations.
    truncations: u64,
    /// The segment that was appended to.
    active: Offset,
}

impl Mark {
    pub(super) fn end(self) -> u64 {
        self.end
    }

    pub(super) fn bytes(self) -> u64 {
        self.bytes
    }
}

impl<E: Env> State<E> {
    /// The mark after putting `len` more bytes that end at `end`.
    pub(super) fn mark_after(&self, end: Offset, len: usize) -> Mark {
        Mark {
            end: end.value(),
            bytes: self.put_bytes + len as u64,
            truncations: self.truncations,
            active: self.active().base,
        }
    }

    fn end_sync(&mut self) {
        self.syncing = None;
        self.on_rest();
    }

    /// The synced end.
    fn synced_end(&self) -> u64 {
        let Reached { flushed, journaled, loose_from, loose, named } = self.reached;
        let reached =
            flushed.max(if loose > flushed { journaled.min(loose_from) } else { journaled });
        // A segment whose name may be lost counts for nothing.
        let unnamed = self.segments.iter().rev().take_while(|segment| segment.base > named).last();
        unnamed.map_or(reached, |segment| reached.min(segment.base.value()))
    }

    /// Whether a segment has got a successor and is not finished, or has a name that may be lost.
    pub(super) fn has_rolled(&self) -> bool {
        self.active().base > self.reached.named
    }

    /// Whether the settings ask for a flush now.
    fn is_flush_due(&self, flushed_bytes: u64, unflushed_bytes_max: u64) -> bool {
        let behind = self.end.value().saturating_sub(self.synced.value());
        let loose = self.reached.is_loose();
        let much = self.put_bytes - flushed_bytes > unflushed_bytes_max;
        self.has_rolled() || (loose && (behind >= self.config.flush_messages || much))
    }
}

impl<E: Env> Inner<E> {
    /// Starts a flush if one is due now, or the timer for one.
    pub(super) fn maybe_sync(&self) {
        let (due, timer) = {
            let mut state = self.state.borrow_mut();
            let due = self.is_due(&state);
            let loose = state.reached.is_loose();
            let timer = match state.config.flush_ms {
                Some(ms) if loose && !due && state.flush_timer.is_none() => Some((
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
            let (env, log, flushed) = (self.env.clone(), self.me.clone(), self.flushed.clone());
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
        state.is_flush_due(self.flushed.value(), self.shared.bounds.unflushed_bytes_max)
    }

    /// Ensures that everything put so far gets flushed.
    pub(super) fn start_sync(&self) {
        let mut state = self.state.borrow_mut();
        let all = state.put_bytes <= self.flushed.value() && !state.has_rolled();
        if !state.status.is_at_work() || all {
            return;
        }
        state.sync_wanted = state.put_bytes;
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
    async fn permit_to_flush(&self) -> Option<Permit<u64>> {
        let hurried = self.state.borrow().syncing.clone().expect("the flush is noted");
        let is_hurried = async {
            let _ = hurried.reach(1).await;
            None
        };
        let permit = or(is_hurried, self.permit(Work::Flush)).await;
        if hurried.value() > 0 {
            self.state.borrow_mut().syncing = Some(Watch::new(0));
        }
        permit
    }

    /// Begins to flush everything that was put; the watch reaches the number then, and is closed when
    /// the log ends.
    pub(crate) fn flush_soon(&self) -> (Watch, u64) {
        let put = self.state.borrow().put_bytes;
        self.start_sync();
        self.hurry_sync();
        (self.flushed.clone(), put)
    }

    /// Waits until everything that was put is durable in the segments.
    pub(super) async fn flush_files(&self) -> io::Result<()> {
        let (flushed, put) = self.flush_soon();
        let failed = |_| io::Error::other(AppendError::DiskFailed);
        flushed.reach(put).await.map_err(failed)?;
        self.ensure_works()
    }

    /// The log's current position.
    pub(crate) fn mark(&self) -> Mark {
        let state = self.state.borrow();
        state.mark_after(state.end, 0)
    }

    /// Everything up to a mark is durable in the journal.
    pub(crate) fn on_journaled(&self, mark: Mark) {
        self.on_reached(mark, |reached| reached.journaled = reached.journaled.max(mark.end));
    }

    /// The buffered journal has everything up to a mark that did not survive the process before.
    pub(crate) fn on_buffered(&self, mark: Mark) {
        let state = self.state.borrow();
        if state.status.is_at_work() && mark.truncations == state.truncations {
            state.written.raise(mark.end);
            drop(state);
            self.on_written();
        }
    }

    /// The written end may have risen.
    pub(super) fn on_written(&self) {
        if self.state.borrow().required() == Durability::Written {
            self.tell_observer();
        }
    }

    /// Whether everything up to a mark is durable in the segments.
    pub(crate) fn has_flushed(&self, mark: Mark) -> bool {
        self.flushed.value() >= mark.bytes
    }

    /// Everything up to a mark is durable in the segments, and so are their names.
    pub(crate) fn on_flushed(&self, mark: Mark) {
        self.on_reached(mark, |reached| {
            reached.flushed = reached.flushed.max(mark.end);
            reached.named = reached.named.max(mark.active);
        });
        {
            // A flush of the whole volume has not looked at the segment.
            let state = self.state.borrow();
            state.active().dirty.update(|dirty| dirty && mark.bytes < state.put_bytes);
        }
        self.release_bulk(mark.bytes);
        self.flushed.raise(mark.bytes);
    }

    fn on_reached(&self, mark: Mark, note: impl FnOnce(&mut Reached)) {
        let mut state = self.state.borrow_mut();
        if !state.status.is_at_work() || mark.truncations != state.truncations {
            return;
        }
        note(&mut state.reached);
        state.synced_bytes = state.synced_bytes.max(mark.bytes);
        let (before, end) = (state.synced.value(), state.synced_end());
        // A replay of the journal also makes up for a kill.
        state.written.raise(end);
        state.synced.raise(end);
        self.note_change();
        drop(state);
        if end > before {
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
                old.filter(|it| it.base <= mark.active).cloned().collect::<Vec<_>>(),
                state.has_rolled(),
            )
        };
        // A segment stays dirty for the batches that are still on their way to its file.
        for segment in segments.iter().rev().filter(|it| it.dirty.replace(it.has_work())) {
            match segment.output() {
                Some(output) => output.file.sync().await?,
                None => self.patient_file(segment).await?.sync().await?,
            }
        }
        // The next step may wait for a descriptor that a log in the line holds until it is flushed.
        drop(permit);
        let ended =
            Vec::from_iter(segments.into_iter().filter(|segment| segment.base < mark.active));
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
    let mut is_due = true;
    while is_due {
        // Before the permit: a writer may wait for a descriptor that a waiting log holds.
        let (mut mark, written) = (log.mark(), log.write_out());
        if !log.shared.bounds.has(Mutant::FlushUnwritten) && written.await.is_err() {
            break;
        }
        let permit = log.permit_to_flush().await;
        if !log.state.borrow().status.is_at_work() {
            break;
        }
        if poll_once(log.write_out()).await == Some(Ok(())) {
            mark = log.mark();
        }
        let skips = log.shared.bounds.has(Mutant::SkipSync);
        let flushed = if skips { Ok(Vec::new()) } else { log.flush_segments(mark, permit).await };
        let finished = match flushed {
            Err(_) if log.shared.bounds.has(Mutant::IgnoreFailedSync) => Vec::new(),
            Err(error) => {
                log.state.borrow_mut().end_sync();
                return log.fail("syncing", &error);
            }
            Ok(finished) => finished,
        };
        log.state.borrow_mut().counters.syncs += 1;
        log.on_flushed(mark);
        log.finish(finished).await;
        let state = log.state.borrow();
        is_due = log.flushed.value() < state.sync_wanted || log.is_due(&state);
    }
    log.state.borrow_mut().end_sync();
    // Batches that were put meanwhile and are not due yet wait for their timer.
    log.maybe_sync();
}
