//! Takes an open log from one store to another of the same directory, which may be on another thread.
//!
//! 1. [`Log::flush_all`] makes its batches durable in the segments.
//! 2. [`Log::leave_journal`] invalidates its entries. Shards replay their journals side by side, and a truncation
//!    reaches only one of them, so two journals must never speak of one log.
//! 3. [`Log::detach`] gives up its files and its cache, and [`Log::attach`] goes on with the rest of its memory.
//!
//! The last step writes nothing, so a crash at any point finds an ordinary log.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::rc::Rc;

use super::ages::Ages;
use super::compact::state::Compaction;
use super::pauses::Pauses;
use super::{CheckpointState, Counters, Holes, Inner, Log, Shared, State, Watches};
use crate::config::LogConfig;
use crate::env::Env;
use crate::epochs::Epochs;
use crate::ids::{Offset, TopicPartition};
use crate::journal::Journal;
use crate::mutants::is_active;
use crate::producers::Producers;
use crate::progress::Progress;
use crate::segment::detached::DetachedSegment;
use crate::wait::Watch;

/// Bugs on purpose in the move of a partition between shards, which the simulation has to catch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferMutant {
    /// The old shard's journal keeps the entries of a log that has left.
    JournalRemembers,
    /// A batch on its way to another shard does not keep its partition there, so a later one may overtake it.
    LeaseStaysBehind,
    /// Writes are held while slow reads of files run out.
    ScansHoldWrites,
    /// A parked shard admits a connection by the image that it had when it fell asleep.
    AcceptsWithOldImage,
}

/// A log between two stores.
pub struct DetachedLog {
    dir: PathBuf,
    identity: TopicPartition,
    checkpoint: CheckpointState,
    committed: Offset,
    config: LogConfig,
    start: Offset,
    progress: Progress,
    segments: Vec<DetachedSegment>,
    epochs: Epochs,
    producers: Producers,
    holes: Holes,
    compaction: Compaction,
    ages: Ages,
    pauses: Pauses,
    counters: Counters,
}

impl<E: Env> Log<E> {
    /// Whether it is sound, and has no work that may take long.
    pub fn may_detach(&self) -> bool {
        let state = self.0.state.borrow();
        state.ready(&self.0.shared.disk).is_ok()
            && state.damage.is_empty()
            && !state.compaction.is_running
    }

    /// Begins to make the batches so far durable in the segments, with one flush of each volume if the logs are many.
    /// Returns a future for each log, which ends when it has come so far or has ended.
    pub fn flush_all(logs: &[Log<E>]) -> Vec<impl Future<Output = ()> + use<E>> {
        let mut by_journal: Vec<(&Journal<E>, Vec<_>)> = Vec::new();
        for log in logs.iter().filter(|log| !log.0.is_flushed()) {
            let (journal, entry) = (log.0.journal(), (log.0.registration.clone(), log.0.mark()));
            match by_journal.iter_mut().find(|(known, _)| known.is_same(journal)) {
                Some((_, entries)) => entries.push(entry),
                None => by_journal.push((journal, vec![entry])),
            }
        }
        by_journal.into_iter().for_each(|(journal, entries)| journal.flush_soon(entries));
        let each = logs.iter().map(|log| (log.0.flushed(), log.0.mark().position.value()));
        each.map(|(flushed, position)| async move { _ = flushed.reach(position).await }).collect()
    }

    /// Makes the journal forget a log that is flushed. Logs that call this side by side share its writes.
    pub async fn leave_journal(&self) {
        let (mark, journal, registration) = (self.0.mark(), self.0.journal(), &self.0.registration);
        if self.0.is_flushed()
            && registration.forgotten.get() < mark.position
            && (is_active(TransferMutant::JournalRemembers)
                || journal.forget(&registration.name, mark.end).await.is_ok())
        {
            registration.forgotten.set(mark.position);
        }
    }

    /// Whether it has taken nothing since it [left the journal](Log::leave_journal).
    pub fn has_left_journal(&self) -> bool {
        self.0.is_flushed() && self.0.registration.forgotten.get() == self.0.mark().position
    }

    /// Whether it can be detached now: it has left the journal, and this is its only handle. Each of its tasks has one.
    pub fn is_detachable(&self) -> bool {
        Rc::strong_count(&self.0) == 1
            && self.may_detach()
            && self.has_left_journal()
            && self.0.state.borrow().segments.iter().all(|it| !it.has_work() && !it.replaced.get())
    }

    /// Ends a [detachable](Log::is_detachable) log in this store, and closes its watches.
    pub fn detach(self) -> DetachedLog {
        assert!(self.is_detachable(), "the caller has checked it in this turn");
        let log = Rc::into_inner(self.0).expect("it has one handle");
        // The patterns name each field, so that a new one cannot stay behind unnoticed.
        let Inner {
            dir,
            identity,
            registration,
            state,
            checkpoint,
            committed,
            env: _,
            shared: _,
            write_path: _,
            promise: _,
            checkpoint_turns: _,
            waits_for_room: _,
            has_changed: _,
            claim: _,
            _counted: _,
            readers: _,
            gate: _,
            observer: _,
            me: _,
        } = log;
        registration.is_settled.set(true);
        let state = state.into_inner();
        let State {
            config,
            start,
            progress,
            watches,
            segments,
            epochs,
            producers,
            holes,
            compaction,
            ages,
            pauses,
            counters,
            status: _,
            queue: _,
            slot_turns: _,
            syncing: _,
            flush_timer: _,
            checkpoint_waits: _,
            truncating: _,
            ends_transaction: _,
            damage: _,
        } = state;
        watches.ending().iter().for_each(Watch::close);
        DetachedLog {
            dir,
            identity,
            checkpoint: checkpoint.get(),
            committed: committed.get(),
            config: *config,
            start,
            progress,
            segments: segments.iter().map(|segment| segment.detach()).collect(),
            epochs,
            producers,
            holes,
            compaction,
            ages,
            pauses,
            counters,
        }
    }

    /// Goes on with a log in a started store of its directory.
    pub fn attach(env: &E, shared: &Shared<E>, log: DetachedLog) -> Log<E> {
        let segments = VecDeque::from_iter(log.segments.into_iter().map(DetachedSegment::attach));
        segments.iter().rev().skip(1).for_each(|segment| shared.on_closed(segment));
        let (offsets, known) = ((log.start, log.progress.end()), (log.epochs, log.producers));
        let (config, holes) = (Rc::new(log.config), (log.holes, log.compaction.cleaned));
        let state = State {
            watches: Watches::new(&log.progress),
            progress: log.progress,
            compaction: log.compaction,
            ages: log.ages,
            pauses: log.pauses,
            counters: log.counters,
            ..State::opened(config, offsets, segments, known, holes)
        };
        let place = (log.dir.as_path(), log.identity);
        Log::assemble(env, place, shared, state, (log.checkpoint, log.committed))
    }
}

impl<E: Env> Inner<E> {
    fn is_flushed(&self) -> bool {
        let progress = &self.state.borrow().progress;
        progress.flushed() >= progress.appended()
    }
}
