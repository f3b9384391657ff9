//! Compacting a log: [`Log::compact`] carries out what [`crate::compaction`] decides.
//!
//! A round reads the dirty part, then rewrites groups of closed segments, oldest first, and swaps
//! them in one by one. An interrupted round leaves a partly compacted log. A round yields to other
//! tasks after each batch, and scans large batches on another thread. It holds nothing that appends
//! or reads wait for. Before the first swap both checkpoints record that there are holes, and name
//! no segment that is replaced.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use super::{BlockingQueue, Inner, Log, Mutant, ReadError, Status};
use crate::batch::{Batch, Codec, Header, IN_TURN_BYTES_MAX, RecordFault, Scratch};
use crate::compaction::aborts::Aborts;
use crate::compaction::filter::{Fate, Filter, LastWritten, Place, learn};
use crate::compaction::map::{KeyMap, MapFull};
use crate::compaction::plan::{Expiring, Extent, Survey, groups, survey};
use crate::config::LogConfig;
use crate::env::{Env, ErrorClass, File};
use crate::ids::{Offset, ProducerId};
use crate::mutants::is_active;
use crate::segment::{SEGMENT_BYTES_MAX, Segment};
use crate::time::Timestamp;

pub(super) mod output;
pub(super) mod state;
mod transactions;

use output::Output;

/// A round is *costly* once it has decompressed this many bytes more than [`RATIO_MAX`] explains.
const INFLATED_EXTRA_BYTES_MAX: u64 = 4 << 20;
/// The compression ratio of ordinary data, at most. Zeros reach 30,000.
const RATIO_MAX: u64 = 100;
/// So many nanoseconds of rewriting a compressed batch count as one decompressed byte. Crafted records
/// make gzip very slow at a modest ratio.
const NANOS_PER_BYTE: u64 = 2;

/// A coordinator's log may have this part of the free space dirty. By default there are 100 such logs.
const DIRTY_PART_MAX: u64 = 256;
/// It may always have so many bytes dirty.
const DIRTY_BYTES_MIN: u64 = 1 << 20;

/// The memory with which the logs of a shard are compacted, one at a time.
pub struct Cleaner {
    dedupe_bytes: usize,
    gives_up: bool,
    scratch: Scratch,
}

impl Cleaner {
    /// A cleaner whose key map takes at most `dedupe_bytes`. The map exists only during a round,
    /// and is no larger than the round needs. Aborted transactions may take as much again.
    pub fn new(dedupe_bytes: usize) -> Cleaner {
        Cleaner { dedupe_bytes, gives_up: false, scratch: Scratch::new(IN_TURN_BYTES_MAX) }
    }

    /// Whether it ends a round whose work is out of all proportion to the stored bytes, with
    /// [`CompactError::Costly`].
    pub fn giving_up(self, gives_up: bool) -> Cleaner {
        Cleaner { gives_up, ..self }
    }
}

/// The result of a round.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Compacted {
    /// First dirty offset now.
    pub cleaned: Offset,
    /// Bytes of batches that were dirty when it began.
    pub dirty_bytes: u64,
    /// Bytes of batches that were read to be filtered.
    pub read_bytes: u64,
    /// Bytes of batches that took their place.
    pub written_bytes: u64,
    /// Segments that were replaced.
    pub replaced: usize,
    /// Distinct keys of the dirty part.
    pub keys: usize,
    /// A cleaner that [gives up](Cleaner::giving_up) would not have finished it.
    pub was_costly: bool,
}

/// Why a round did not finish. The log is still intact.
#[derive(Debug, thiserror::Error)]
pub enum CompactError {
    /// Stored data is damaged or cannot be decoded.
    #[error("the segments to compact cannot be read: {0}")]
    Unreadable(#[from] ReadError),
    /// There is no room for the new segments until other data is deleted.
    #[error("no space left on the device")]
    NoSpace,
    /// The log was truncated, deleted from or closed meanwhile.
    #[error("the log changed meanwhile")]
    Interrupted,
    /// See [`Cleaner::giving_up`].
    #[error(
        "its batches decompress to more than {RATIO_MAX} times their size, grow when rewritten, or compress slowly"
    )]
    Costly,
    /// The device failed.
    #[error("compaction failed: {0}")]
    Device(io::Error),
}

impl From<RecordFault> for CompactError {
    fn from(fault: RecordFault) -> CompactError {
        CompactError::Unreadable(fault.into())
    }
}

/// The part of a log that a round works on.
struct Round<'a, E: Env> {
    log: &'a Inner<E>,
    config: Rc<LogConfig>,
    now: Timestamp,
    /// The segments that are not behind it yet. A replaced one would keep its file open.
    segments: Vec<Rc<Segment<E>>>,
    /// All of its segments.
    extents: Vec<Extent>,
    /// How many of them it has passed.
    behind: usize,
    /// How often the log had been truncated when it was looked at.
    truncations: u64,
    /// See [`Log::hold_tombstones`].
    tombstones_held: Offset,
    gives_up: bool,
    /// The bytes that it may still decompress; none once it is costly.
    credit: Cell<Option<u64>>,
    expiring: Expiring,
    done: Compacted,
}

impl<E: Env> Log<E> {
    /// Compacts the log if its settings say so and enough of it is dirty; otherwise returns `None`.
    /// Nothing at or above `bound` is touched: the high watermark, or the last stable offset if
    /// that is lower. A background task calls this repeatedly. Also `None` if another task is
    /// compacting the log.
    pub async fn compact(
        &self,
        cleaner: &mut Cleaner,
        bound: Offset,
    ) -> Result<Option<Compacted>, CompactError> {
        let Some(_pass) = self.0.gate.enter().filter(|_| self.is_open()) else { return Ok(None) };
        if !self.config().compacts {
            return Ok(None);
        }
        let Some(_claim) = self.0.claim_compaction() else { return Ok(None) };
        let round = self.0.round(cleaner.gives_up).await?;
        let surveyed = round.survey(bound);
        if !surveyed.is_worth_it(&round.config) && !round.has_expired(surveyed, bound) {
            return Ok(None);
        }
        let done = round.run(cleaner, surveyed).await?;
        tracing::info!(dir = %self.0.dir.display(), cleaned = %done.cleaned, keys = done.keys,
            read = done.read_bytes, written = done.written_bytes, "the log was compacted");
        Ok(Some(done))
    }

    /// Whether a coordinator's log has enough dirty bytes for a round, and more than two segments or than the free space allows.
    /// The active segment counts too. [`Log::roll_if_overgrown`] and [`Log::compact`] end that.
    pub fn is_overgrown(&self) -> bool {
        self.is_dirtier_than(self.dirty_bytes_max())
    }

    /// The dirty bytes beyond which a coordinator's log is overgrown.
    fn dirty_bytes_max(&self) -> u64 {
        let allowed = self.free_bytes().map_or(u64::MAX, |free| free / DIRTY_PART_MAX);
        allowed.min(self.config().segment_bytes.saturating_mul(2)).max(DIRTY_BYTES_MIN)
    }

    /// Whether it has more dirty bytes than these, and enough for a round. The active segment counts too.
    fn is_dirtier_than(&self, bytes_max: u64) -> bool {
        let (state, from) = (self.0.state.borrow(), self.cleaned());
        let (all, config) = (&state.segments, &state.config);
        let clean = all.iter().skip(1).take_while(|next| next.base <= from).count();
        let bytes = |range| all.range(range).map(|it| it.size.get()).sum();
        let (clean_bytes, dirty_bytes) = (bytes(0..clean), bytes(clean..all.len()));
        config.compacts
            && config.min_compaction_lag_ms == 0
            && dirty_bytes > bytes_max
            && Survey { from, to: state.end(), clean_bytes, dirty_bytes, overdue: false }
                .is_worth_it(config)
    }

    /// Ends the active segment of such a log, so that a round can reach it. Kafka waits until the segment is full,
    /// which on a full disk is never. Does nothing while `bound` keeps a round from the segments before.
    pub fn roll_if_overgrown(&self, bound: Offset) {
        self.roll_if_dirtier_than(self.dirty_bytes_max(), bound);
    }

    /// Ends the active segment if a round would then be worth it, and would find more than `bytes_max` dirty.
    /// Does nothing while `bound` keeps a round from the segments before.
    pub fn roll_if_dirtier_than(&self, bytes_max: u64, bound: Offset) {
        let state = self.0.state.borrow();
        let is_next = state.active().base <= bound && !state.progress.has_rolled();
        drop(state);
        if is_next && self.is_dirtier_than(bytes_max) {
            self.0.roll_if_quiet(self.end());
        }
    }

    /// Makes the next rounds keep tombstones and markers `from` an offset on, even beyond their horizon;
    /// [`Offset::MAX`] ends that. Another replica may have their records, and would serve those for good.
    pub fn hold_tombstones(&self, from: Offset) {
        self.0.state.borrow_mut().compaction.tombstones_held = from;
    }

    /// The log takes batches that another replica has compacted, with keys from anywhere below `bound`. It keeps its
    /// tombstones and markers until it has compacted that far itself, as after an unfinished round.
    pub fn on_compacted_copy(&self, bound: Offset) {
        let mut state = self.0.state.borrow_mut();
        state.compaction.rewritten_for = state.compaction.rewritten_for.max(bound);
    }

    /// First offset that was not compacted yet; the log start at the least.
    pub fn cleaned(&self) -> Offset {
        let state = self.0.state.borrow();
        state.compaction.cleaned.max(state.start)
    }
}

/// Learns or filters a batch, and returns what its processor time counts for: see [`NANOS_PER_BYTE`].
fn timed<E: Env, T>(batch: &Batch<'_>, work: impl FnOnce() -> T) -> (T, u64) {
    // Reading this clock is a system call.
    let begun = (batch.attributes().codec() != Some(Codec::None)).then(E::processor_time);
    let done = work();
    (done, begun.map_or(0, |it| (E::processor_time() - it).as_nanos() as u64 / NANOS_PER_BYTE))
}

/// The last offsets of a producer's data and of its markers.
#[derive(Default, Clone, Copy)]
struct Written {
    data: Option<Offset>,
    marker: Option<Offset>,
}

/// The right to compact a log.
pub(super) struct Claim<'a, E: Env>(&'a Inner<E>);

impl<E: Env> Drop for Claim<'_, E> {
    fn drop(&mut self) {
        self.0.state.borrow_mut().compaction.is_running = false;
    }
}

impl<E: Env> Inner<E> {
    pub(super) fn claim_compaction(&self) -> Option<Claim<'_, E>> {
        let mut state = self.state.borrow_mut();
        (!std::mem::replace(&mut state.compaction.is_running, true)).then(|| Claim(self))
    }

    /// Looks at the finished segments.
    async fn round(&self, gives_up: bool) -> Result<Round<'_, E>, CompactError> {
        let truncations = self.truncations();
        let (segments, ends, config, cleaned) = {
            let state = self.state.borrow();
            let all = &state.segments;
            let mut count = all.iter().take_while(|segment| segment.finished.get()).count();
            let mut ends: Vec<Offset> = all.iter().skip(1).map(|next| next.base).collect();
            if is_active(Mutant::CleanActive) && state.progress.written() > Offset::ZERO {
                count += usize::from(count + 1 == all.len());
                ends.push(state.progress.written());
            }
            let segments: Vec<_> = all.iter().take(count).cloned().collect();
            (segments, ends, state.config.clone(), state.compaction.cleaned)
        };
        let tombstones_held = match &self.state.borrow().compaction {
            // An unfinished round has removed records for keys that other replicas have not reached. They still need the markers.
            it if it.rewritten_for > cleaned && it.tombstones_held != Offset::MAX => Offset::ZERO,
            it => it.tombstones_held,
        };
        let done = Compacted { cleaned, ..Compacted::default() };
        let (log, now, behind, extents) = (self, self.env.wall_for_ages(), 0, Vec::new());
        let mut round = Round {
            log,
            config,
            now,
            segments,
            extents,
            behind,
            truncations,
            tombstones_held,
            gives_up,
            credit: Cell::new(Some(INFLATED_EXTRA_BYTES_MAX)),
            expiring: Expiring::NONE,
            done,
        };
        for (segment, end) in round.segments.clone().into_iter().zip(ends) {
            let extent =
                round.extent(&segment, end).await.map_err(|error| round.read_failure(error))?;
            round.extents.push(extent);
        }
        Ok(round)
    }

    /// The largest timestamp of a segment's first batch.
    pub(super) async fn first(
        &self,
        segment: &Rc<Segment<E>>,
    ) -> Result<Option<Timestamp>, ReadError> {
        if segment.first_timestamp.get().is_none() {
            let mut walk = self.walk(segment, 0, segment.base).await?;
            let first = self.step(&mut walk).await?;
            segment.first_timestamp.set(first.map(|found| found.batch().max_timestamp()));
        }
        Ok(segment.first_timestamp.get())
    }

    /// Classifies a device error for the round and for the log.
    fn why(&self, error: io::Error) -> CompactError {
        match ErrorClass::of(&error) {
            ErrorClass::Full => return CompactError::NoSpace,
            ErrorClass::Descriptors => {}
            ErrorClass::Device => self.fail("compacting", &error),
        }
        CompactError::Device(error)
    }

    /// The failure is handled already, or the data to store was given up.
    fn why_no_checkpoint(&self, error: io::Error) -> CompactError {
        match error.kind() {
            _ if ErrorClass::of(&error) == ErrorClass::Full => CompactError::NoSpace,
            io::ErrorKind::Other if !self.shared.disk.has_failed() => CompactError::Interrupted,
            _ => CompactError::Device(error),
        }
    }
}

impl<E: Env> Round<'_, E> {
    /// Describes a segment for the plan.
    async fn extent(&self, segment: &Rc<Segment<E>>, end: Offset) -> Result<Extent, ReadError> {
        let (dirty, config) = (end > self.done.cleaned, &self.config);
        let lag = dirty && config.min_compaction_lag_ms > 0;
        let latest = if lag { self.log.latest(segment).await? } else { None };
        let wait = dirty && config.max_compaction_lag_ms.is_some();
        let first = if wait { self.log.first(segment).await? } else { None };
        let (base, bytes) = (segment.base, segment.size.get());
        Ok(Extent { base, end, bytes, first, latest })
    }

    fn survey(&self, bound: Offset) -> Survey {
        survey(&self.extents, self.done.cleaned, bound, self.now, &self.config)
    }

    /// Whether enough tombstones have expired, and a round could remove them from whole segments.
    fn has_expired(&self, surveyed: Survey, bound: Offset) -> bool {
        let is_free = self.tombstones_held >= surveyed.from && surveyed.to <= bound;
        is_free
            && self.log.state.borrow().compaction.expiring.is_worth_it(
                surveyed,
                self.now,
                &self.config,
            )
            && self.extents.iter().any(|extent| extent.end == surveyed.to)
    }

    /// Notes a batch that is kept, if its tombstones wait for their horizon or for a replica.
    fn on_kept(&mut self, bytes: &[u8]) {
        let header = Header::peek(bytes).ok().filter(|it| !it.attributes().is_control());
        let Some((horizon, last)) =
            header.and_then(|it| Some((it.delete_horizon()?, it.last_offset())))
        else {
            return;
        };
        let is_beyond = last >= self.done.cleaned;
        if !is_beyond && (horizon > self.now || last >= self.tombstones_held) {
            self.expiring.bytes += bytes.len() as u64;
            self.expiring.horizon = self.expiring.horizon.max(horizon);
        }
    }

    async fn run(
        mut self,
        cleaner: &mut Cleaner,
        mut dirty: Survey,
    ) -> Result<Compacted, CompactError> {
        self.done.dirty_bytes = dirty.dirty_bytes;
        // A round that fails is not tried again for them.
        self.log.state.borrow_mut().compaction.expiring = Expiring::NONE;
        let secret = [self.log.env.random(), self.log.env.random()];
        let aborts = self.aborts(&mut dirty, cleaner.dedupe_bytes).await;
        let aborts = aborts.map_err(|error| self.read_failure(error))?;
        // There are no more keys than offsets.
        let needed = KeyMap::bytes_for(dirty.to.since(dirty.from));
        let mut map = KeyMap::new(cleaner.dedupe_bytes.min(needed), secret, dirty.from);
        let (aborts, none) = (Arc::new(aborts), Arc::default());
        let known = if is_active(Mutant::CleanForAborted) { &none } else { &aborts };
        let written = self.fill(&mut map, known, dirty, &mut cleaner.scratch).await?;
        if is_active(Mutant::CleanUnknown) {
            map.knows(dirty.to);
        }
        (self.done.keys, self.done.cleaned) = (map.len(), map.known_to());
        let map = Arc::new(map);
        let hasty = is_active(Mutant::RemoveMarksEarly);
        let retention = self.config.delete_retention_ms;
        let producers = self.producers(map.known_to(), &written, &aborts);
        let mut filter = Filter::new(&map, &aborts, self.log.env.wall(), retention, producers)
            .keeping_keyless(self.config.keeps_keyless)
            .expiring_by(self.now)
            .holding(self.tombstones_held)
            .keeping_markers(dirty.dirty_bytes == 0)
            .hasty(hasty)
            .blind(is_active(Mutant::RemoveMarkersEarly));
        let segment_bytes = self.config.segment_bytes.min(SEGMENT_BYTES_MAX);
        let admitted = self.log.admit_holes_below(map.known_to()).await;
        admitted.map_err(|error| self.log.why_no_checkpoint(error))?;
        {
            let mut state = self.log.state.borrow_mut();
            state.compaction.rewrites += 1;
            state.compaction.rewritten_for = state.compaction.rewritten_for.max(map.known_to());
        }
        let mut lacked_space = false;
        for group in groups(&self.extents, map.known_to(), segment_bytes) {
            let end = group.end;
            match self.rewrite(group, &mut filter, &mut cleaner.scratch).await {
                // Later groups may be smaller when rewritten, and make room for the next round.
                Err(CompactError::NoSpace) => (filter, lacked_space) = (filter.after_gap(), true),
                rewritten => rewritten?,
            }
            self.pass(end);
        }
        if lacked_space {
            return Err(CompactError::NoSpace);
        }
        if self.log.truncations() != self.truncations {
            return Err(CompactError::Interrupted);
        }
        self.log.state.borrow_mut().compaction.cleaned = map.known_to();
        self.log.state.borrow_mut().compaction.expiring = self.expiring;
        // If this checkpoint is lost, the next round begins where this one did.
        if let Err(error) = self.log.write_checkpoint_next().await {
            tracing::warn!(dir = %self.log.dir.display(), %error, "no checkpoint was written");
        }
        Ok(Compacted { was_costly: self.credit.get().is_none(), ..self.done })
    }

    /// Takes the segments before the position `end` out of the round.
    fn pass(&mut self, end: usize) -> Vec<Rc<Segment<E>>> {
        let count = end - std::mem::replace(&mut self.behind, end);
        self.segments.drain(..count).collect()
    }

    /// Each producer's last batch below `end`. `written` has their last ones in the dirty part.
    fn producers(
        &self,
        end: Offset,
        written: &BTreeMap<ProducerId, Written>,
        aborts: &Aborts,
    ) -> BTreeMap<ProducerId, LastWritten> {
        let state = self.log.state.borrow();
        let known = state.producers.last_below(end).map(|(id, last)| {
            let Written { data, marker } = written.get(&id).copied().unwrap_or_default();
            let marker = marker.or(aborts.last_marker(id).filter(|at| *at < end));
            match last {
                LastWritten::Unknown => (id, data.map_or(last, LastWritten::Ends)),
                LastWritten::Markers(epoch, from) => {
                    (id, LastWritten::Markers(epoch, marker.unwrap_or(from)))
                }
                LastWritten::Ends(_) => (id, last),
            }
        });
        known.collect()
    }

    /// Reads the dirty part until the map is full. Returns the last batches of each producer that
    /// the log remembers, within the range that the map covers.
    async fn fill(
        &self,
        map: &mut KeyMap,
        aborts: &Arc<Aborts>,
        dirty: Survey,
        scratch: &mut Scratch,
    ) -> Result<BTreeMap<ProducerId, Written>, CompactError> {
        let mut written = BTreeMap::<_, Written>::new();
        for (segment, extent) in self.segments.iter().zip(&self.extents) {
            if extent.end <= dirty.from || extent.base >= dirty.to {
                continue;
            }
            let from = dirty.from.max(extent.base);
            let walk = self.log.scan(segment, from).await;
            let mut walk = walk.map_err(|error| self.read_failure(error))?;
            while let Some(found) =
                self.log.step(&mut walk).await.map_err(|error| self.read_failure(error))?
            {
                let batch = found.batch();
                self.charge(found.range.len() as u64, 0);
                let (learnt, cost) = match batch.may_fit_a_turn() {
                    true => timed::<E, _>(&batch, || learn(map, aborts, &batch, from, scratch)),
                    false => (Err(RecordFault::Bomb), 0),
                };
                self.charge(0, cost);
                let learnt = match learnt {
                    Err(RecordFault::Bomb) => self.learn_aside(map, aborts, &batch, from).await,
                    learnt => learnt,
                };
                if learnt?.is_err() {
                    return Ok(written);
                }
                if let Some(producer) = batch.producer()
                    && self.log.state.borrow().producers.knows(producer.id)
                {
                    let last = written.entry(producer.id).or_default();
                    match batch.attributes().is_control() {
                        true => last.marker = Some(batch.last_offset()),
                        false => last.data = Some(batch.last_offset()),
                    }
                }
                self.take_turn(scratch).await?;
            }
            map.knows(extent.end);
        }
        Ok(written)
    }

    /// Adds the keys of a batch that takes longer than a turn to the map.
    async fn learn_aside(
        &self,
        map: &mut KeyMap,
        aborts: &Arc<Aborts>,
        batch: &Batch<'_>,
        from: Offset,
    ) -> Result<Result<(), MapFull>, RecordFault> {
        let mut its = std::mem::replace(map, KeyMap::new(0, [0; 2], Offset::ZERO));
        let (aborts, bytes) = (aborts.clone(), batch.bytes().to_vec());
        let learn = move || {
            let batch = Batch::first(&bytes).expect("it was one");
            let mut scratch = Scratch::default();
            let (learnt, cost) =
                timed::<E, _>(&batch, || learn(&mut its, &aborts, &batch, from, &mut scratch));
            (its, learnt, cost + scratch.take_inflated())
        };
        let (learnt, cost);
        (*map, learnt, cost) = self.aside(learn).await;
        self.charge(0, cost);
        learnt
    }

    /// Filters a batch that takes longer than a turn.
    async fn decide_aside(
        &self,
        filter: &mut Filter,
        batch: &Batch<'_>,
        place: Place,
    ) -> Result<Fate<'static>, RecordFault> {
        let (mut its, bytes) = (filter.clone(), batch.bytes().to_vec());
        let decide = move || {
            let batch = Batch::first(&bytes).expect("it was one");
            let mut scratch = Scratch::default();
            let (fate, cost) = timed::<E, _>(&batch, || its.decide(&batch, place, &mut scratch));
            let fate = fate.map(Fate::into_owned);
            (its, fate, cost + scratch.take_inflated())
        };
        let (fate, cost);
        (*filter, fate, cost) = self.aside(decide).await;
        self.charge(0, cost);
        fate
    }

    /// Runs work on another thread. An ordinary round must not wait there for each batch of a costly one.
    async fn aside<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let kind =
            if self.gives_up { BlockingQueue::Compact } else { BlockingQueue::CompactCostly };
        self.log.shared.aside(&self.log.env, kind, work).await
    }

    /// Rewrites a group of segments, and swaps the copy in.
    async fn rewrite(
        &mut self,
        group: Range<usize>,
        filter: &mut Filter,
        scratch: &mut Scratch,
    ) -> Result<(), CompactError> {
        let (base, end) = (self.extents[group.start].base, self.extents[group.end - 1].end);
        let output = Output::create(self.log, base..end, self.config.index_interval_bytes).await;
        let mut output = output.map_err(|error| self.log.why(error))?;
        let replaced = match self.copy(group.clone(), &mut output, filter, scratch).await {
            Ok(false) if group.len() == 1 => {
                return output.abandon().await.map_err(|error| self.log.why(error));
            }
            Ok(_) => self.replace(group, &mut output).await,
            Err(error) => Err(error),
        };
        if replaced.is_err() {
            // If a file stays, opening the log removes it.
            let _ = output.abandon().await;
        }
        replaced
    }

    /// Replaces a group with its copy.
    async fn replace(
        &mut self,
        group: Range<usize>,
        output: &mut Output<'_, E>,
    ) -> Result<(), CompactError> {
        let (log, end) = (self.log, self.extents[group.end - 1].end);
        let new = output.finish().await.map_err(|error| log.why(error))?;
        let old = self.pass(group.end);
        self.done.replaced += old.len();
        if !log.swap(old, new.clone(), end).await.map_err(|error| log.why(error))? {
            return Err(CompactError::Interrupted);
        }
        for new in new {
            log.save_index(&new, new.size.get()).await;
        }
        Ok(())
    }

    /// Copies the records that a group keeps; returns whether any were removed.
    async fn copy(
        &mut self,
        group: Range<usize>,
        output: &mut Output<'_, E>,
        filter: &mut Filter,
        scratch: &mut Scratch,
    ) -> Result<bool, CompactError> {
        let mut changed = false;
        let old_bytes: u64 = self.extents[group.clone()].iter().map(|extent| extent.bytes).sum();
        for at in group.clone() {
            let segment = self.segments[at - self.behind].clone();
            let walk = self.log.scan(&segment, segment.base).await;
            let mut walk = walk.map_err(|error| self.read_failure(error))?;
            while let Some(found) =
                self.log.step(&mut walk).await.map_err(|error| self.read_failure(error))?
            {
                let is_last = at + 1 == group.end && walk.pos() == segment.size.get();
                self.done.read_bytes += found.range.len() as u64;
                self.charge(found.range.len() as u64, 0);
                let (batch, place) = (found.batch(), Place { is_last });
                let (fate, cost) = match batch.may_fit_a_turn() {
                    true => timed::<E, _>(&batch, || filter.decide(&batch, place, scratch)),
                    false => (Err(RecordFault::Bomb), 0),
                };
                self.charge(0, cost);
                let fate = match fate {
                    Err(RecordFault::Bomb) => self.decide_aside(filter, &batch, place).await?,
                    fate => fate?,
                };
                changed |= !matches!(fate, Fate::Whole);
                let bytes: &[u8] = match &fate {
                    Fate::Whole => batch.bytes(),
                    Fate::Anew(bytes) => bytes,
                    Fate::Empty(bytes) => bytes,
                    Fate::Gone => &[],
                };
                // A rewrite with a smaller window than the producer's may grow thirtyfold.
                self.charge(
                    0,
                    RATIO_MAX * bytes.len().saturating_sub(found.range.len()) as u64 / 2,
                );
                if !bytes.is_empty() && !self.has_room(output, bytes.len() as u64, old_bytes) {
                    return Err(CompactError::NoSpace);
                }
                if !bytes.is_empty() {
                    self.on_kept(bytes);
                    output.push(bytes).await.map_err(|error| self.log.why(error))?;
                }
                self.take_turn(scratch).await?;
            }
        }
        self.done.written_bytes += output.bytes;
        Ok(changed)
    }

    /// Whether a copy of `old_bytes` may grow by `len`. Only one that is no longer than its source may use
    /// the reserve, and only a third of what is left: metadata and committed offsets need the rest.
    fn has_room(&self, output: &Output<'_, E>, len: u64, old_bytes: u64) -> bool {
        let (disk, percent) = (&self.log.shared.disk, self.config.reserve_percent);
        let bytes = output.bytes + len;
        let is_small = || output.file().space().is_ok_and(|space| bytes <= space.usable_bytes / 2);
        percent == 0
            || disk.has_room(output.file(), &self.log.dir, len, percent)
            || bytes <= old_bytes && is_small()
    }

    fn charge(&self, stored: u64, inflated: u64) {
        self.credit.update(|credit| (credit? + stored * RATIO_MAX).checked_sub(inflated));
    }

    /// Yields to other tasks after a batch; ends the round if the log has changed, or is too costly.
    async fn take_turn(&self, scratch: &mut Scratch) -> Result<(), CompactError> {
        self.charge(0, scratch.take_inflated());
        if self.gives_up && self.credit.get().is_none() {
            return Err(CompactError::Costly);
        }
        self.log.env.maybe_yield().await;
        let state = self.log.state.borrow();
        match state.status == Status::Open && !state.truncating {
            true => Ok(()),
            false => Err(CompactError::Interrupted),
        }
    }

    /// An unreadable segment may simply no longer be part of the log.
    fn read_failure(&self, error: ReadError) -> CompactError {
        match self.log.holds(&self.segments) {
            true => CompactError::Unreadable(error),
            false => CompactError::Interrupted,
        }
    }
}
