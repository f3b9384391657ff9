//! Batches are put into segments here, through [`super::write_behind`], and errors of the device are handled.
//!
//! * A failed write or sync is final for the directory ([`super::Disk`]). Whatever completes after
//!   it counts for nothing: a sync that succeeds after one that failed may have lost data.
//! * No space, or no descriptor: the batch is refused, nothing of it is left, and the next one may be
//!   taken.
//!
//! [`ErrorClass`] tells them apart.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use smallvec::SmallVec;
use zerocopy::IntoBytes;

use super::{AppendError, Durability, Inner, Mutant, State, Status};
use crate::batch::{Checked, Header, Stamp};
use crate::disk::{DECISION_PERCENT, EMPTY_MARKER_PERCENT, MARKER_PERCENT, blocks_added};
use crate::env::{Env, ErrorClass, Queue, Unsynced, retry_on_emfile};
use crate::epochs::TooManyEpochs;
use crate::ids::Offset;
use crate::journal::{At, Kind};
use crate::mutants::is_active;
use crate::progress::Position;
use crate::segment::index::Index;
use crate::segment::markers::Ended;
use crate::segment::offset_gaps::KnownGaps;
use crate::segment::{SectorStart, Segment};
use crate::time::Timestamp;
use crate::wait::Watch;

/// Batches of one fetch that are put together, in bytes at most.
const PUT_BYTES_MAX: usize = 256 << 10;

/// A segment goes to the device in steps of so many bytes. A flush writes all that it finds in one go, and
/// appends wait behind that.
pub(super) const WRITE_BACK_BYTES: u64 = 2 << 20;
/// The step where producers wait for the journal, which shares the device. Their p99 at 20 MB/s was 19 ms
/// with the larger step, and 4 ms with this one.
pub(super) const WRITE_BACK_SYNCED_BYTES: u64 = 256 << 10;

/// The pause before a step that cannot be given up is tried again on a full volume.
pub(super) const FULL_PAUSE: Duration = Duration::from_millis(100);

/// Why batches were not put into their segment.
pub(super) enum PutError {
    Epochs(TooManyEpochs),
    Device(io::Error),
}

impl From<io::Error> for PutError {
    fn from(error: io::Error) -> PutError {
        PutError::Device(error)
    }
}

impl<E: Env> State<E> {
    /// How much of the volume's reserve these batches leave free, in percent.
    fn reserve_percent<'a>(&self, run: impl Iterator<Item = &'a Checked<'a>>) -> u8 {
        let mut share = EMPTY_MARKER_PERCENT;
        for batch in run {
            if self.ends_transaction {
                share = DECISION_PERCENT;
            } else if !batch.attributes().is_control() {
                return self.config.reserve_percent;
            }
            if batch.producer().is_some_and(|it| self.producers.has_transaction(it.id)) {
                share = MARKER_PERCENT;
            }
        }
        (u16::from(self.config.reserve_percent) * share / 100) as u8
    }
}

impl<E: Env> Inner<E> {
    /// Puts consecutive batches at the end of the log, with holes only where those are allowed.
    /// After an error the earlier batches may be in the log. Call [`Inner::on_put`] next, with
    /// nothing borrowed.
    pub(super) fn put(
        &self,
        state: &mut State<E>,
        batches: &[(&Checked<'_>, Stamp)],
    ) -> Result<(), PutError> {
        let now = self.env.wall();
        let ages = self.may_roll_for_age() && !self.shared.is_crowded_by(state, now);
        let mut rest = batches;
        while let [(first, at), ..] = rest {
            if state.must_roll(state.active().size.get(), first, at.base_offset, (now, ages)) {
                // A new segment takes an inode, even if its batch is refused.
                let kept = state.reserve_percent([*first].into_iter());
                self.ensure_room(0, first.size(), (kept, now))?;
                self.roll(state);
            }
            let segment = state.active().clone();
            segment.begin_time(first.max_timestamp(), now);
            let (mut count, mut len) = (0, 0);
            while let Some((batch, at)) = rest.get(count) {
                let (pos, together) = (segment.size.get() + len as u64, len + batch.size());
                let joins = together <= PUT_BYTES_MAX
                    && !state.must_roll(pos, batch, at.base_offset, (now, ages));
                if count > 0 && !joins {
                    break;
                }
                (count, len) = (count + 1, together);
            }
            let (run, behind) = rest.split_at(count);
            let put = self.put_run(state, &segment, run, len, now);
            if put.is_err() && segment.size.get() == 0 {
                segment.first_timestamp.set(None);
            }
            put?;
            rest = behind;
        }
        Ok(())
    }

    /// Puts batches of `len` bytes at the end of a segment, all or none.
    fn put_run(
        &self,
        state: &mut State<E>,
        segment: &Rc<Segment<E>>,
        run: &[(&Checked<'_>, Stamp)],
        len: usize,
        now: Timestamp,
    ) -> Result<(), PutError> {
        for (_, at) in run {
            state.epochs.check(at.leader_epoch, at.base_offset).map_err(PutError::Epochs)?;
        }
        let (last, at) = run.last().expect("there is a first one");
        let end = at.base_offset.plus(u64::from(last.last_offset_delta()) + 1);
        let kept = state.reserve_percent(run.iter().map(|(batch, _)| *batch));
        let pos = segment.size.get();
        self.ensure_room(pos, len, (kept, now))?;
        // The records go from the request to the cache. Only their headers are made anew.
        let headers: SmallVec<Header, 4> =
            run.iter().map(|(batch, at)| batch.stamped(*at)).collect();
        let stamped = || headers.iter().zip(run.iter().map(|(batch, _)| *batch));
        let parts = || stamped().flat_map(|(header, batch)| [header.as_bytes(), batch.payload()]);
        let needs_sync = state.required() == Durability::Synced;
        let (base, may_journal) = (state.end(), self.choose_lane(state, len));
        self.enqueue(state, len, stamped())?;
        stamped().fold(base, |from, (header, batch)| state.note(segment, from, header, batch, now));
        let mut unjournaled = segment.unjournaled.borrow_mut();
        let before = unjournaled.before(pos);
        let journal = may_journal.then_some(self.journal());
        let journal = journal.filter(|journal| {
            let at = At { segment: segment.base, pos: pos - before.len() as u64, end };
            let own = stamped().flat_map(|(header, batch)| [header.as_bytes(), batch.payload()]);
            let (mark, parts) = (state.progress.mark(), std::iter::once(before).chain(own));
            journal.put(Kind::Synced, &self.registration, (at, mark), before.len() + len, parts)
        });
        match journal {
            Some(journal) => {
                *unjournaled = SectorStart::default();
                self.count_journaled(state, Kind::Synced, len as u64);
                if self.is_nearly_bulk(state) {
                    journal.hurry();
                }
            }
            None => {
                let is_overtaken = is_active(Mutant::JournalOvertakesBulk);
                state.progress.on_bypassed(if is_overtaken { Offset::MAX } else { base });
                if needs_sync {
                    self.hold_bulk(state, len);
                }
                unjournaled.note(pos, parts());
            }
        }
        self.keep_room(state);
        Ok(())
    }

    /// Fails unless `len` bytes at `pos` leave `kept` percent of the reserve. One byte may begin a block.
    fn ensure_room(&self, pos: u64, len: usize, (kept, now): (u8, Timestamp)) -> io::Result<()> {
        let added = blocks_added(pos..pos + len as u64);
        let has_room = |file: &E::File| {
            self.shared.disk.has_room(file, &self.dir, added.max(len as u64), kept)
        };
        self.shared.disk.expire_look(now);
        // A journal without a file waits for room itself.
        let file = self.journal().file();
        let fits = file.is_some_and(|file| (kept == 0 && added == 0) || has_room(file));
        if fits { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
    }

    /// Begins a new segment at the end of the log, unless another task has just done that.
    pub(super) fn roll(&self, state: &mut State<E>) {
        if state.active().base == state.end() {
            return;
        }
        let segment = Segment::new(state.end(), 0);
        self.trim_active(state, 0);
        segment.is_uncreated.set(true);
        state.queue.push(&segment);
        state.progress.on_file_change();
        *segment.index.borrow_mut() = Some(Index::new(state.config.index_interval_bytes));
        self.shared.on_closed(state.active());
        state.segments.push_back(segment);
        state.progress.on_rolled();
        self.keep_room(state);
        self.shared.disk.look_again();
    }

    /// Wakes the waiters, and ensures that the new batches become as durable as required.
    pub(super) fn on_put(&self, put: Result<(), PutError>) -> Result<(), AppendError> {
        self.schedule_writes();
        let (watch, end, segment) = {
            let state = self.state.borrow();
            (state.watches.end.clone(), state.end(), state.active().clone())
        };
        if end.value() > watch.value() {
            watch.raise(end.value());
            if self.state.borrow().required() == Durability::Written {
                self.write_soon();
            }
            self.maybe_sync();
            self.complete_index_soon(&segment);
            if self.is_checkpoint_due() {
                self.checkpoint_soon();
            }
        }
        // A segment that was rolled for a refused batch keeps its descriptor until it is flushed.
        if put.is_err() && self.state.borrow().progress.has_rolled() {
            self.start_sync();
        }
        let error = match put {
            Ok(()) => return Ok(()),
            Err(PutError::Epochs(error)) => return Err(error.into()),
            Err(PutError::Device(error)) => error,
        };
        Err(match ErrorClass::of(&error) {
            ErrorClass::Full => AppendError::NoSpace,
            ErrorClass::Descriptors => AppendError::NoDescriptor,
            ErrorClass::Device => {
                self.fail("writing", &error);
                AppendError::DiskFailed
            }
        })
    }

    /// Fails if the log has ended, or its device has failed. The log then fails, too.
    pub(super) fn ensure_works(&self) -> io::Result<()> {
        let is_at_work = self.state.borrow().status.is_at_work();
        match self.shared.disk.failed() {
            Some(why) => {
                if is_at_work {
                    self.stop(Status::Failed);
                }
                Err(io::Error::other(why))
            }
            None if is_at_work => Ok(()),
            None => Err(io::Error::other("the log has ended")),
        }
    }

    /// The segment's file; waits while the process has no descriptor for it.
    pub(super) async fn patient_file(&self, segment: &Segment<E>) -> io::Result<Rc<E::File>> {
        self.retry_on_emfile(async || segment.file(&self.env, &self.dir).await).await
    }

    /// Makes the names in the log's directory durable; waits likewise.
    pub(super) async fn sync_names(&self) -> io::Result<()> {
        if is_active(Mutant::ForgetDirSync) {
            return Ok(());
        }
        self.retry_on_emfile(async || self.journal().sync(&[Unsynced::Dir(&self.dir)]).await).await
    }

    /// Retries `what` until there is a descriptor for it, or the log has ended.
    pub(super) async fn retry_on_emfile<T>(
        &self,
        what: impl AsyncFn() -> io::Result<T>,
    ) -> io::Result<T> {
        let once = async || match what().await {
            Err(error) if ErrorClass::of(&error) == ErrorClass::Descriptors => {
                self.ensure_works()?;
                let blamed = is_active(Mutant::BlameDevice);
                Err(if blamed { io::Error::other(error) } else { error })
            }
            done => done,
        };
        retry_on_emfile(&self.env, once).await
    }

    /// The same for a step after a point of no return. It also waits for space: a full volume is no failed device.
    pub(super) async fn retry_on_enospc<T>(
        &self,
        what: impl AsyncFn() -> io::Result<T>,
    ) -> io::Result<T> {
        loop {
            match self.retry_on_emfile(&what).await {
                Err(error) if ErrorClass::of(&error) == ErrorClass::Full => {}
                done => return done,
            }
            self.env.sleep_until(self.env.now().after(FULL_PAUSE)).await;
            self.shared.disk.on_starved();
            self.waits_for_room.raise(self.waits_for_room.value() + 1);
            self.ensure_works()?;
        }
    }

    /// Builds the missing index of a segment that is being written to, after a restart or an idle
    /// time, before there is much to scan.
    fn complete_index_soon(&self, segment: &Rc<Segment<E>>) {
        if segment.indexed.get() == segment.size.get() || segment.indexing.replace(true) {
            return;
        }
        let (log, segment) = (self.strong(), segment.clone());
        self.start(Queue::Background, async move {
            if let Err(error) = log.ensure_index(&segment).await {
                tracing::warn!(dir = %log.dir.display(), %error, "the index was not built");
            }
            segment.indexing.set(false);
        });
    }

    /// A write or sync failed: fails this log and its whole directory.
    pub(super) fn fail(&self, what: &str, error: &io::Error) {
        if !self.state.borrow().status.is_at_work() {
            // The log has ended and has no waiters; its files may be gone.
            tracing::debug!(dir = %self.dir.display(), %error, "{what} failed after the end");
            return;
        }
        tracing::error!(dir = %self.dir.display(), %error, "{what} failed; the directory is lost");
        self.shared.disk.fail(&format!("{what} {}: {error}", self.dir.display()));
        self.stop(Status::Failed);
    }

    /// Nothing more will be appended or acknowledged.
    pub(super) fn stop(&self, status: Status) {
        let watches = {
            let mut state = self.state.borrow_mut();
            // A failed log stays failed.
            if state.status != Status::Failed {
                state.status = status;
            }
            state.progress.on_ended();
            state.watches.ending()
        };
        self.release_bulk(Position::MAX);
        self.start_writing();
        watches.iter().for_each(Watch::close);
        self.tell_observer();
    }
}

impl<E: Env> State<E> {
    /// Updates the state for a batch that was just put at the end of the active segment with this header. The batch
    /// before it ended at `from`. Returns its own end.
    fn note(
        &mut self,
        segment: &Segment<E>,
        from: Offset,
        header: &Header,
        batch: &Checked<'_>,
        now: Timestamp,
    ) -> Offset {
        let (at, pos, len) = (header.base_offset(), segment.size.get(), header.size() as u64);
        assert!(self.holes.admit(from, at), "batches follow each other");
        if at != from
            && let KnownGaps::InMemory(gaps) = &mut *segment.gaps.borrow_mut()
        {
            gaps.on_gap(pos, at);
        }
        self.epochs.assign(header.leader_epoch(), at).expect("there is room for it");
        self.producers.update_stamped(header, batch.end_marker(), self.ages.time_of(at, now));
        if let Some(index) = &mut *segment.index.borrow_mut()
            && segment.indexed.get() == pos
        {
            if index.skipped().is_empty() {
                let before = index.max_timestamp().unwrap_or(Timestamp(i64::MIN));
                self.note_pause(before, header, batch);
            }
            index.on_batch(at, pos as u32, len as u32, header.max_timestamp());
            Ended::by(batch).into_iter().for_each(|ended| index.on_marker(Ended { at, ..ended }));
            segment.indexed.set(pos + len);
        }
        segment.size.set(pos + len);
        segment.dirty.set(true);
        segment.touched.set(true);
        self.counters.batches += 1;
        self.counters.batch_bytes += len;
        header.next_offset()
    }
}
