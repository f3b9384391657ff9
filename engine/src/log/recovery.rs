//! Opening a log, after a clean shutdown or a crash.
//!
//! The journal has already been replayed ([`crate::Store::replay`]). Only the data after the
//! last checkpoint is scanned. Three things can end the scan:
//!
//! * **The end** of the last segment, or the zeros that a direct write has left behind it.
//! * **A torn tail**: bytes that never became durable because power was lost during the last
//!   writes. It is cut and reported, with the segments that were begun behind it; nothing that was
//!   promised was in it.
//! * **Damage**: bytes that were durable and are not what they were. It is *never* cut: the log is
//!   reported with its position and stays offline, because behind it may be records that were
//!   acknowledged (and with replicas, another one has them).
//!
//! How the two are told apart: see [`cases`]. [`Log::open_verified`] also finds files that are missing, short or stale.
//!
//! After a cut the file is shortened to the cut, so that stale batches behind it can never line up
//! with new ones.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::{Rc, Weak};

use self::cases::{Action, Case};
use self::gaps::{Audit, SegmentFile, unless_unreadable};
use self::observe::Suspect;
use super::cursor::{Cursor, Step};
use super::damage::Damage;
use super::exact_cut::is_cut_copy;
use super::holes::Holes;
use super::index_file::{SCAN_BYTES_MAX, Scans};
use super::start_marker::{marked_start, remove_markers};
use super::swap::finish_swaps;
use super::{CheckpointState, Inner, Log, Mutant, Shared, State, WritePath};
use crate::batch::Batch;
use crate::checkpoint::{Checkpoint, SLOTS, Slots};
use crate::config::LogConfig;
use crate::disk::SpaceReservation;
use crate::env::{Entry, Env, ErrorClass, File, Unsynced, is_unreadable};
use crate::epochs::Epochs;
use crate::ids::{LeaderEpoch, Offset, TopicPartition};
use crate::journal::{Journal, Registration};
use crate::mutants::{StoreMutant, is_active};
use crate::producers::Producers;
use crate::segment::index::Index;
use crate::segment::{Segment, index_path, log_path, parse_index_name, parse_log_name};
use crate::time::Timestamp;
use crate::wait::{Gate, Semaphore, Watch};

pub mod cases;
mod extent;
mod gaps;
mod observe;
mod salvage;

pub(super) use extent::Changed;
pub use extent::{Expected, Extent};
pub use salvage::Salvage;

/// Why a log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Stored data is damaged. Nothing was changed; the partition is offline.
    #[error("{} is damaged at byte {pos}: {why}; nothing was cut", path.display())]
    Damaged {
        /// The segment file.
        path: PathBuf,
        /// Where the first bad batch begins.
        pos: u64,
        /// The kind of damage.
        why: &'static str,
        /// The case that applied; `None` if the file ends before its checkpoint.
        case: Option<Case>,
    },
    /// A segment is missing between two others.
    #[error("{}: offsets {from}..{to} are missing", dir.display())]
    Gap {
        /// The log's directory.
        dir: PathBuf,
        /// End offset of the data before the gap.
        from: Offset,
        /// Base offset of the next segment.
        to: Offset,
    },
    /// A log was here, and no segment of it is left. Nothing was changed.
    #[error("{}: the files of the log are gone", dir.display())]
    Gone {
        /// The log's directory.
        dir: PathBuf,
    },
    /// Records that were durable are in no file. [`Log::salvage`] gives them up.
    #[error("{}: offsets {from}..{to} are missing: files were removed, shortened or replaced by older ones", dir.display())]
    Incomplete {
        /// The log's directory.
        dir: PathBuf,
        /// The first offset of the last gap that was found.
        from: Offset,
        /// The exclusive end of that gap.
        to: Offset,
        /// They were the log's newest records.
        is_tail: bool,
    },
    /// The device or the file system refused.
    #[error("opening failed: {0}")]
    Device(#[from] io::Error),
}

/// The result of recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Recovered {
    /// Bytes that were scanned.
    pub scanned_bytes: u64,
    /// Batches found past the checkpoint.
    pub batches: u64,
    /// Where a torn tail was cut: (base offset of the segment, position).
    pub cut: Option<(Offset, u64)>,
    /// The case that applied to the last bad batch.
    pub case: Option<Case>,
    /// No log was there; an empty one was created.
    pub created: bool,
    /// A [truncation within a batch](Log::truncate_exactly) has left a file.
    pub has_cut_copy: bool,
}

/// Everything that scanning rebuilds.
struct Scan<'a, E: Env> {
    env: &'a E,
    dir: &'a Path,
    scans: &'a Scans,
    journal: &'a Journal<E>,
    config: &'a LogConfig,
    segments: VecDeque<Rc<Segment<E>>>,
    epochs: Epochs,
    producers: Producers,
    holes: Holes,
    /// The records of the scanned batches.
    records: u64,
    /// See [`Checkpoint::cut`].
    was_cut: bool,
    /// The checkpoint that counts, and the number of the newest one.
    checkpoint: Option<&'a Checkpoint>,
    sequence: u64,
    /// A first segment was created.
    begun: bool,
    /// First readable offset.
    start: Offset,
    /// The next offset that is expected.
    end: Offset,
    /// Where the next batch would stand in the last segment.
    pos: u64,
    recovered: Recovered,
}

impl<E: Env> Log<E> {
    /// Opens the log in `dir`, or creates an empty one there. Durable when it returns.
    pub async fn open(
        env: &E,
        dir: &Path,
        identity: TopicPartition,
        config: Rc<LogConfig>,
        shared: &Shared<E>,
    ) -> Result<(Log<E>, Recovered), OpenError> {
        Log::open_or_create(env, dir, identity, config, shared, None).await
    }

    /// The same for a log that is known to have existed: [`OpenError::Gone`] in place of an empty one.
    pub async fn reopen(
        env: &E,
        dir: &Path,
        identity: TopicPartition,
        config: Rc<LogConfig>,
        shared: &Shared<E>,
    ) -> Result<(Log<E>, Recovered), OpenError> {
        let expected = Expected { exists: true, extent: None };
        Log::open_verified(env, dir, identity, config, shared, expected).await
    }

    /// Like [`Log::open`], but [`OpenError::Incomplete`] unless the segments have all offsets from the log start to
    /// the checkpoint and the `expected` extent. So the log start moves only where a deletion has moved it.
    pub async fn open_verified(
        env: &E,
        dir: &Path,
        identity: TopicPartition,
        config: Rc<LogConfig>,
        shared: &Shared<E>,
        expected: Expected,
    ) -> Result<(Log<E>, Recovered), OpenError> {
        let expected = (!is_active(Mutant::TakeGoneForNew)).then_some(expected);
        Log::open_or_create(env, dir, identity, config, shared, expected).await
    }

    async fn open_or_create(
        env: &E,
        dir: &Path,
        identity: TopicPartition,
        config: Rc<LogConfig>,
        shared: &Shared<E>,
        expected: Option<Expected>,
    ) -> Result<(Log<E>, Recovered), OpenError> {
        let (WritePath { journal, .. }, name) = shared.write_path_of(dir)?;
        journal.write_out(&name).await;
        let (entries, slots) = match env.list(dir).await {
            Ok(entries) => {
                let evicts = !shared.follows_clean_stop.get();
                let sync = async |it: Unsynced<'_, E::File>| journal.sync(&[it]).await;
                (entries, Checkpoint::read_with(env, dir, identity, evicts, sync).await?)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => (Vec::new(), Slots::default()),
            Err(error) => return Err(error.into()),
        };
        let slot_bytes =
            SLOTS.map(|name| entries.iter().find(|it| it.name == name).map_or(0, |it| it.len));
        let checkpoint = &slots.newest;
        let Expected { exists, extent } = expected.unwrap_or_default();
        let is_new = entries.iter().all(|entry| parse_log_name(&entry.name).is_none());
        // A log that is being truncated to nothing has no segment for a moment.
        if is_new && exists && !slots.facts.as_ref().is_some_and(|facts| facts.cut) {
            return Err(OpenError::Gone { dir: dir.to_owned() });
        }
        if entries.is_empty() {
            // A few empty logs fit on a full disk. The coordinators' part of the reserve stays.
            let percent = config.reserve_percent / 4 * 3;
            shared.disk.ensure_room_for_files(env, journal.data_dir(), percent).await?;
        }
        if checkpoint.is_none() {
            env.create_dir(dir).await?;
        }
        if is_new {
            // Another log may have used this directory. Once there is a segment, a replay would write to it.
            journal.forget(&name, Offset::MAX).await?;
        }
        // If no checkpoint decodes, another version wrote them, or they are damaged.
        let facts = slots.facts.as_ref().filter(|_| checkpoint.is_none());
        let audit = Audit { env, dir, slots: &slots, extent, long: &shared.scans.long };
        let cleaned = checkpoint.as_ref().map(|c| c.cleaned).or(facts.map(|facts| facts.cleaned));
        let cleaned = Offset::new(cleaned.unwrap_or(0));
        let mut scan = Scan::new(env, dir, &config, shared, checkpoint.as_ref());
        scan.holes = audit.holes();
        scan.sequence = audit.sequence();
        if slots.facts.is_none() && expected.is_some() {
            // A rebuilt log counts on from the time, so that its extents also bind a copy of its predecessor.
            let now = u64::try_from(env.wall().0).unwrap_or(0);
            scan.sequence = now.max(extent.map_or(0, |it| it.sequence)).next_multiple_of(2);
        }
        if let Some(facts) = facts {
            tracing::info!(dir = %dir.display(), start = facts.log_start,
                "no checkpoint is understood; the log is scanned");
            (scan.start, scan.was_cut) = (Offset::new(facts.log_start), facts.cut);
        }
        let (damage, mut marked_start) = (Damage::of(&entries), marked_start(&entries));
        scan.recovered.has_cut_copy = entries.iter().any(|it| is_cut_copy(&it.name));
        scan.find_segments(entries).await?;
        let verifies = expected.is_some() && !is_active(Mutant::IgnoreLostFiles);
        if verifies {
            let files =
                scan.segments.iter().map(|it| SegmentFile { base: it.base, len: it.size.get() });
            Box::pin(audit.check_segments(&Vec::from_iter(files))).await?;
        }
        scan.run(checkpoint.as_ref()).await?;
        if !is_active(StoreMutant::KeepPadding) {
            Box::pin(scan.trim_padding(&audit)).await?;
        }
        if let Some(facts) = facts {
            scan.remember_epochs(&facts.epochs);
        }
        if verifies {
            audit.check_end(scan.end, &scan.epochs)?;
        }
        scan.sync_names(checkpoint.as_ref(), slots.suspect).await?;
        let (recovered, stored_start, end) = (scan.recovered, scan.start, scan.end);
        let start = stored_start.max(marked_start.min(end));
        scan.epochs.delete_before(start);
        if marked_start > end {
            // Files were lost. The marker would hide the records that get those offsets.
            remove_markers(env, dir).await?;
            marked_start = Offset::ZERO;
            env.sync_dir(dir).await?;
        } else if marked_start > stored_start {
            // A process that was killed may have left it unsynced.
            journal.sync(&[Unsynced::Dir(dir)]).await?;
        }
        let committed = Offset::new(checkpoint.as_ref().map_or(0, |c| c.committed)).min(end);
        let checkpoint = CheckpointState {
            slot_bytes,
            committed,
            sequence: scan.sequence,
            start: stored_start,
            marked_start,
            // Where nothing was scanned, nothing new is to be stored.
            end: checkpoint.as_ref().map_or(Offset::ZERO, |c| Offset::new(c.offset)),
            put_bytes: -(recovered.scanned_bytes as i64),
        };
        let is_lost = slots.suspect && slots.newest.is_none() && slots.facts.is_none();
        let infers = is_lost && !is_active(StoreMutant::KeepUnknownHoles);
        let holes = if infers { scan.found_holes() } else { scan.holes };
        let Scan { segments, epochs, producers, .. } = scan;
        // A log takes a descriptor only when it is used.
        segments.iter().for_each(|segment| segment.close());
        for segment in segments.iter().rev().skip(1) {
            segment.finished.set(true);
            shared.on_closed(segment);
        }
        let known = (epochs, producers);
        let compaction = (holes, cleaned.min(end));
        let state = State::opened(config.clone(), (start, end), segments, known, compaction);
        let state = State { damage, ..state };
        let log = Log::assemble(env, (dir, identity), shared, state, (checkpoint, committed));
        Ok((log, recovered))
    }

    /// A log in the store of `shared`, whose journal has no entry of it.
    pub(super) fn assemble(
        env: &E,
        (dir, identity): (&Path, TopicPartition),
        shared: &Shared<E>,
        state: State<E>,
        (checkpoint, committed): (CheckpointState, Offset),
    ) -> Log<E> {
        let (write_path, name) = shared.write_path_of(dir).expect("the store has started");
        let appended = state.progress.appended();
        let log = Log(Rc::new_cyclic(|me: &Weak<Inner<E>>| Inner {
            env: env.clone(),
            dir: dir.to_owned(),
            identity,
            shared: shared.clone(),
            write_path: write_path.clone(),
            registration: Rc::new(Registration::new(name, me.clone(), appended)),
            state: state.into(),
            checkpoint: checkpoint.into(),
            committed: committed.into(),
            promise: SpaceReservation::new(&shared.disk),
            checkpoint_turns: Semaphore::default(),
            waits_for_room: Watch::new(0),
            has_changed: false.into(),
            claim: None.into(),
            _counted: shared.files.logs.clone(),
            readers: Rc::default(),
            gate: Gate::default(),
            observer: None.into(),
            me: me.clone(),
        }));
        log.0.keep_room(&log.0.state.borrow());
        log.0.note_change();
        log.0.list_reserved();
        log
    }
}

impl<'a, E: Env> Scan<'a, E> {
    fn new(
        env: &'a E,
        dir: &'a Path,
        config: &'a LogConfig,
        shared: &'a Shared<E>,
        checkpoint: Option<&'a Checkpoint>,
    ) -> Scan<'a, E> {
        Scan {
            env,
            dir,
            scans: &shared.scans,
            journal: shared.journal().expect("the store has started"),
            config,
            segments: VecDeque::new(),
            epochs: Epochs::default(),
            producers: Producers::new(config.producer_limits(), Offset::ZERO),
            holes: Holes::NONE,
            records: 0,
            was_cut: checkpoint.is_none_or(|c| c.cut),
            checkpoint,
            sequence: 0,
            begun: false,
            start: Offset::new(checkpoint.map_or(0, |c| c.log_start)),
            end: Offset::ZERO,
            pos: 0,
            recovered: Recovered::default(),
        }
    }

    /// Finishes interrupted compaction swaps, finds the segment files among the directory's
    /// `entries`, and completes removals that a crash interrupted.
    async fn find_segments(&mut self, entries: Vec<Entry>) -> Result<(), OpenError> {
        let entries = finish_swaps(self.env, self.dir, entries).await?;
        let mut found: Vec<(Offset, u64)> = entries
            .iter()
            .filter(|entry| !entry.is_dir)
            .filter_map(|entry| Some((parse_log_name(&entry.name)?, entry.len)))
            .collect();
        found.sort_unstable();
        while found.len() > 1 && found[1].0 <= self.start {
            let (base, _) = found.remove(0);
            self.env.remove(&log_path(self.dir, base)).await?;
        }
        for base in entries.iter().filter_map(|entry| parse_index_name(&entry.name)) {
            if found.binary_search_by_key(&base, |(base, _)| *base).is_err() {
                self.env.remove_if_there(&index_path(self.dir, base)).await?;
            }
        }
        self.segments = found.into_iter().map(|(base, len)| Segment::new(base, len)).collect();
        Ok(())
    }

    /// Scans from the checkpoint, or from the first segment without one.
    async fn run(&mut self, checkpoint: Option<&Checkpoint>) -> Result<(), OpenError> {
        let promised = Offset::new(checkpoint.map_or(0, |c| c.offset));
        let beyond = self.segments.front().is_some_and(|first| first.base > promised);
        if checkpoint.is_some() && beyond && self.start == promised {
            // Everything before the checkpoint was deleted, and the next segment's name is lost.
            self.drop_from(0).await?;
        }
        if self.segments.is_empty() {
            if self.start < promised {
                return Err(self.gap(self.start, promised));
            }
            checkpoint.into_iter().for_each(|c| self.remember(c));
            self.begin(promised, checkpoint).await?;
        } else {
            let at = self.position(checkpoint)?;
            self.scan_from(at).await?;
            if self.end < promised {
                return Err(self.gap(self.end, promised));
            }
        }
        if self.end < self.start {
            // The crash came while everything was being truncated, and nothing readable is left.
            self.restart(checkpoint).await?;
        }
        self.start = self.segments[0].base.max(self.start);
        self.epochs.delete_before(self.start);
        Ok(())
    }

    /// Cuts the zeros off the segments before the scanned ones. A crash may have undone their trimming.
    async fn trim_padding(&self, audit: &Audit<'_, E>) -> io::Result<()> {
        for (segment, next) in self.segments.iter().zip(self.segments.iter().skip(1)) {
            let file = SegmentFile { base: segment.base, len: segment.size.get() };
            if let Some(size) = unless_unreadable(audit.unpadded_len(file, next.base).await)? {
                segment.file(self.env, self.dir).await?.resize(size).await?;
                segment.size.set(size);
                segment.close();
            }
        }
        Ok(())
    }

    /// Combines the known leader epochs with the later ones that the scan found. Compaction may
    /// have removed the batches that began an epoch.
    fn remember_epochs(&mut self, known: &[(i32, u64)]) {
        let known = Vec::from_iter(known.iter().copied().filter(|(_, at)| *at < self.end.value()));
        let Ok(mut epochs) = Epochs::restore(&known) else { return };
        let last = known.last().map(|(epoch, _)| LeaderEpoch(*epoch));
        for found in self.epochs.entries().iter().filter(|found| Some(found.epoch) > last) {
            if let Err(error) = epochs.assign(found.epoch, found.start) {
                tracing::warn!(dir = %self.dir.display(), %error, "an epoch is not remembered");
            }
        }
        epochs.delete_before(self.start);
        self.epochs = epochs;
    }

    /// Begins anew where the log starts.
    async fn restart(&mut self, checkpoint: Option<&Checkpoint>) -> Result<(), OpenError> {
        for segment in std::mem::take(&mut self.segments) {
            self.env.remove_if_there(&index_path(self.dir, segment.base)).await?;
            self.env.remove(&log_path(self.dir, segment.base)).await?;
        }
        // The new segment's name must never coexist with the old ones.
        self.env.sync_dir(self.dir).await?;
        self.epochs = Epochs::default();
        self.producers = Producers::new(self.config.producer_limits(), self.start);
        self.begin(self.start, checkpoint).await
    }

    /// The process that created a file may have been killed before it synced the name. If the
    /// checkpoint names the last segment, that was already synced. The process that truncated the
    /// log may also have been killed before that was durable, and removed data must not come back.
    async fn sync_names(
        &self,
        checkpoint: Option<&Checkpoint>,
        suspect: bool,
    ) -> Result<(), OpenError> {
        let last = self.segments.back().expect("there is an active segment").base;
        let known = checkpoint.is_some_and(|c| Offset::new(c.segment) == last);
        let cut = self.was_cut && !is_active(Mutant::ForgetCut);
        let known = known && !self.begun && !cut;
        let active = self.segments.back().expect("there is an active segment");
        let file = if cut { Some(active.file(self.env, self.dir).await?) } else { None };
        let mut all = Vec::from_iter(file.as_deref().map(Unsynced::File));
        if (suspect || !known) && !is_active(Mutant::ForgetDirSync) {
            // Without a checkpoint, the crash may have come before the topic's and the log's directories were durable.
            let levels = if checkpoint.is_none() { 3 } else { 1 };
            let dirs = self.dir.ancestors().take(levels).filter(|it| !it.as_os_str().is_empty());
            all.extend(dirs.map(Unsynced::Dir));
        }
        Ok(self.journal.sync(&all).await?)
    }

    /// Loads the checkpoint's state, as far as the segments have its data. Returns the segment in
    /// which the scan begins.
    fn position(&mut self, checkpoint: Option<&Checkpoint>) -> Result<usize, OpenError> {
        let first = self.segments[0].base;
        self.end = first;
        let Some(c) = checkpoint else { return Ok(0) };
        if c.offset < c.log_start && first == self.start {
            // It was truncated to nothing, and an earlier opening began anew.
            return Ok(0);
        }
        if first > Offset::new(c.offset) {
            return Err(self.gap(Offset::new(c.offset), first));
        }
        let with_base = |base| self.segments.iter().position(|s| s.base == Offset::new(base));
        let at = match (with_base(c.segment), with_base(c.offset)) {
            (Some(at), _) => {
                self.pos = c.position;
                let first = c.first_timestamp.filter(|at| *at >= 0).map(Timestamp);
                self.segments[at].first_timestamp.set(first);
                at
            }
            // The segment ended at the checkpoint, and has since been deleted.
            (None, Some(at)) => at,
            (None, None) => return Ok(0),
        };
        self.remember(c);
        // Segments before it are complete: their successors prove it. They cannot be empty.
        let before = self.segments.iter().zip(self.segments.iter().skip(1)).take(at);
        match before.into_iter().find(|(segment, _)| segment.size.get() == 0) {
            Some((segment, next)) => Err(self.gap(segment.base, next.base)),
            None => Ok(at),
        }
    }

    /// Loads the checkpoint's state for everything below its offset.
    fn remember(&mut self, c: &Checkpoint) {
        self.end = Offset::new(c.offset);
        // Both were valid when they were written, and the checkpoint has a checksum.
        self.epochs = Epochs::restore(&c.epochs).unwrap_or_default();
        match Producers::restore(&c.producers, self.config.producer_limits()) {
            Ok(_) if is_active(Mutant::ForgetProducers) => {}
            Ok(producers) => self.producers = producers.after(&c.epochs),
            Err(error) => tracing::error!(dir = %self.dir.display(), %error,
                "a checkpoint's producers and open transactions are lost"),
        }
    }

    async fn scan_from(&mut self, first: usize) -> Result<(), OpenError> {
        for at in first..self.segments.len() {
            let segment = self.segments[at].clone();
            if segment.base != self.end && self.pos == 0 {
                if at == first {
                    return Err(self.gap(self.end, segment.base));
                }
                // This segment was created before its predecessor was flushed, whose end is lost.
                return Ok(self.drop_from(at).await?);
            }
            self.scan_segment(&segment).await?;
            segment.close();
            if at + 1 < self.segments.len() {
                self.pos = 0;
            }
        }
        Ok(())
    }

    /// Removes the segments from `at` on, the newest first: nothing that was promised is in them.
    async fn drop_from(&mut self, at: usize) -> io::Result<()> {
        self.announce_cut().await?;
        for segment in self.segments.drain(at..).rev() {
            tracing::warn!(dir = %self.dir.display(), base = %segment.base, end = %self.end,
                "a segment behind the torn tail of an interrupted write was removed");
            self.env.remove_if_there(&index_path(self.dir, segment.base)).await?;
            self.env.remove(&log_path(self.dir, segment.base)).await?;
        }
        self.pos = self.segments.back().map_or(0, |last| last.size.get());
        self.env.sync_dir(self.dir).await
    }

    fn gap(&self, from: Offset, to: Offset) -> OpenError {
        OpenError::Gap { dir: self.dir.to_owned(), from, to }
    }

    /// Creates the first segment of a log that has none.
    async fn begin(
        &mut self,
        base: Offset,
        checkpoint: Option<&Checkpoint>,
    ) -> Result<(), OpenError> {
        let segment = Segment::new(base, 0);
        segment.create(self.env, self.dir).await?;
        self.begun = true;
        *segment.index.borrow_mut() = Some(Index::new(self.config.index_interval_bytes));
        self.segments.push_back(segment);
        (self.end, self.pos) = (base, 0);
        self.recovered.created = checkpoint.is_none();
        Ok(())
    }

    /// Scans one segment from `self.pos`; leaves `self.end` and `self.pos` behind its last batch.
    async fn scan_segment(&mut self, segment: &Rc<Segment<E>>) -> Result<(), OpenError> {
        let file = segment.file(self.env, self.dir).await?;
        let len = file.size().await?;
        if self.pos > len {
            return Err(self.damaged(segment, len, "shorter than its checkpoint says", None));
        }
        if self.pos < len && !is_active(StoreMutant::TrustPageCache) {
            file.evict().await;
        }
        let _turn = match len - self.pos > SCAN_BYTES_MAX as u64 {
            true => Some(self.scans.recovering.take().await),
            false => None,
        };
        let before = self.recovered.batches;
        let mut cursor = Cursor::<E>::new(file.clone(), self.pos, len, 64 << 10);
        cursor.take_turns(&self.scans.long);
        let fault = loop {
            let pos = cursor.pos();
            let step = match cursor.next().await {
                Err(error) if is_unreadable(&error) => {
                    return Err(self.damaged(segment, pos, "the device cannot read it", None));
                }
                step => step?,
            };
            let fault = match step {
                Step::End => break None,
                Step::Bad(fault) => Some(fault),
                Step::Batch(found) if self.holes.admit(self.end, found.batch().base_offset()) => {
                    let latest =
                        self.epochs.latest().filter(|_| !is_active(StoreMutant::TrustEpochs));
                    if latest.is_some_and(|it| found.batch().leader_epoch() < it.epoch) {
                        return Err(self.damaged(segment, pos, "the leader epoch falls", None));
                    }
                    self.take(segment, &found.batch());
                    self.recovered.scanned_bytes += found.range.len() as u64;
                    None
                }
                Step::Batch(_) => Some("a batch of other offsets"),
            };
            if fault.is_some() {
                self.pos = pos;
                break fault;
            }
            self.pos = cursor.pos();
            self.env.maybe_yield().await;
        };
        drop(cursor);
        segment.size.set(self.pos);
        if let Some(fault) = fault {
            self.on_fault(segment, &file, len, fault).await?;
        }
        if self.recovered.batches > before {
            // These batches survived the process. Sync them before anything builds on them.
            self.journal.sync(&[Unsynced::File(&*file)]).await?;
        }
        Ok(())
    }

    fn take(&mut self, segment: &Segment<E>, batch: &Batch<'_>) {
        if let Err(error) = self.epochs.assign(batch.leader_epoch(), batch.base_offset()) {
            tracing::warn!(dir = %self.dir.display(), %error, "an epoch is not remembered");
        }
        if !is_active(Mutant::ForgetProducers) {
            self.producers.update(batch, self.env.wall());
        }
        segment.begin_time(batch.max_timestamp(), self.env.wall());
        self.end = batch.next_offset();
        self.records += u64::from(batch.record_count());
        self.recovered.batches += 1;
    }

    /// The holes of a log that was scanned as a whole, because no checkpoint tells them. A power cut may tear a log's first one.
    fn found_holes(&self) -> Holes {
        let offsets = self.segments.front().map_or(0, |first| self.end.since(first.base));
        if self.records == offsets { Holes::NONE } else { Holes { below: self.end } }
    }

    fn damaged(
        &self,
        segment: &Segment<E>,
        pos: u64,
        why: &'static str,
        case: Option<Case>,
    ) -> OpenError {
        OpenError::Damaged { path: log_path(self.dir, segment.base), pos, why, case }
    }

    /// The bytes at `self.pos` are no expected batch: unused space, a torn tail, or damage.
    async fn on_fault(
        &mut self,
        segment: &Segment<E>,
        file: &Rc<E::File>,
        len: u64,
        why: &'static str,
    ) -> Result<(), OpenError> {
        let suspect = Suspect {
            env: self.env,
            file: file.clone(),
            pos: self.pos,
            len,
            expected: self.end,
            holes: self.holes,
        };
        let Some(observed) = unless_unreadable(suspect.observe().await.map(Some))? else {
            return Err(self.damaged(segment, self.pos, "the device cannot read it", None));
        };
        let (case, action) = cases::decide(observed);
        self.recovered.case = Some(case);
        let cuts = is_active(Mutant::CutDamage);
        match action {
            // If a crash undoes this, the next opening finds the same zeros.
            Action::Trim => Ok(file.resize(self.pos).await?),
            Action::Refuse if !cuts => Err(self.damaged(segment, self.pos, why, Some(case))),
            Action::Cut | Action::Refuse => {
                tracing::warn!(dir = %self.dir.display(), segment = %segment.base, pos = self.pos,
                    end = %self.end, why, ?case,
                    "the torn tail of an interrupted write was cut");
                self.cut(segment, file).await?;
                Ok(())
            }
        }
    }

    /// Records for the next start that the data cut now may come back: this process may end before
    /// the cut is durable.
    async fn announce_cut(&mut self) -> io::Result<()> {
        let Some(known) = self.checkpoint.filter(|_| !self.was_cut) else { return Ok(()) };
        self.sequence += 1;
        let told = Checkpoint { sequence: self.sequence, cut: true, ..known.clone() };
        match told.write(self.env, self.dir).await {
            // A log must also open on a full device, and the cut is synced at once.
            Err(error) if ErrorClass::of(&error) == ErrorClass::Full => return Ok(()),
            told => _ = told?,
        }
        self.was_cut = true;
        Ok(())
    }

    async fn cut(&mut self, segment: &Segment<E>, file: &Rc<E::File>) -> io::Result<()> {
        if !is_active(Mutant::KeepCutBytes) {
            self.announce_cut().await?;
            file.resize(self.pos).await?;
            file.sync().await?;
        }
        self.recovered.cut = Some((segment.base, self.pos));
        Ok(())
    }
}
