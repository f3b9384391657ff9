//! The I/O scheduler of one device, which all its shards share: [`IoScheduler`].
//!
//! Its policy is pure, and has three parts:
//!
//! | part | job |
//! |---|---|
//! | `load` | sums the device's work over short windows |
//! | `routing` | decides from those windows whether batches take the journal, or are written once |
//! | `pacer` | lets long reads give way to syncs, where they delay those |
//!
//! This file puts them behind one lock, which is held for a few additions at each end of a device operation. No
//! decision of it affects what an acknowledgement promises.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use crate::time::Instant;

mod load;
mod pacer;
mod routing;

pub use load::Totals;
pub(crate) use load::{Appends, Completion, Io};
pub(crate) use routing::Route;

use load::Load;
use pacer::{Pacer, Piece};
use routing::Router;

/// The measurements of a device, and the decisions that follow from them.
#[derive(Debug, Default)]
pub struct IoScheduler {
    state: Mutex<State>,
    /// A copy of [`Pacer::syncing_until`] in nanoseconds, for callers that ask often.
    syncing_until: AtomicU64,
    /// The settings and the file system allow direct I/O.
    allows_direct: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    load: Load,
    router: Router,
    pacer: Pacer,
    /// The readers whose pieces wait, by ticket.
    readers: BTreeMap<u64, Waker>,
}

impl State {
    /// The waker of the next piece, which may be able to start now.
    fn next_reader(&mut self) -> Option<Waker> {
        self.readers.remove(&self.pacer.next_ticket()?)
    }
}

/// A write or a flush in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Begun {
    io: Io,
    at: Instant,
    is_beside_read: bool,
}

impl Begun {
    pub(crate) fn at(&self) -> Instant {
        self.at
    }
}

impl IoScheduler {
    /// The device's work since the start.
    pub fn totals(&self) -> Totals {
        self.lock().load.totals()
    }

    /// Brings the busy time of the totals up to `now`. Otherwise it stands still while no operation begins or ends.
    pub fn count_until(&self, now: Instant) {
        self.lock().load.count_time(now);
    }

    pub(crate) fn begin(&self, io: Io, now: Instant) -> Begun {
        let mut state = self.lock();
        state.load.begin(now);
        Begun { io, at: now, is_beside_read: io.is_sync() && state.pacer.begin_sync() }
    }

    /// Ends an operation, and returns the route of the next batches.
    pub(crate) fn end(&self, begun: Begun, completion: Completion, now: Instant) -> Route {
        let mut state = self.lock();
        if let Some(window) = state.load.end(begun.io, begun.at..now, completion) {
            state.router.on_window(&window, now);
        }
        let mut reader = None;
        if begun.io.is_sync() {
            state.pacer.end_sync(begun.at..now, begun.is_beside_read);
            self.syncing_until.store(state.pacer.syncing_until().nanos(), Relaxed);
            reader = if state.pacer.has_syncs() { None } else { state.next_reader() };
        }
        let route = state.router.route();
        drop(state);
        reader.into_iter().for_each(Waker::wake);
        route
    }

    /// Whether long reads have to ask for their turns.
    pub(crate) fn is_syncing(&self, now: Instant) -> bool {
        now.nanos() < self.syncing_until.load(Relaxed)
    }

    pub(crate) fn allow_direct_reads(&self) {
        self.allows_direct.store(true, Relaxed);
    }

    /// Whether paced reads bypass the page cache.
    pub(crate) fn reads_directly(&self, now: Instant) -> bool {
        self.allows_direct.load(Relaxed) && self.lock().pacer.may_be_fast(now)
    }

    /// Whether reads that need not give way to syncs may bypass the page cache.
    pub(crate) fn prefers_direct_reads(&self, now: Instant) -> bool {
        !self.is_syncing(now) && self.reads_directly(now)
    }

    /// Counts the speed of such a read.
    pub(crate) fn on_direct_read(&self, bytes: u64, during: Range<Instant>) {
        self.lock().pacer.on_read(bytes, during);
    }

    /// Queues the next piece of a read that still has `bytes` to go.
    pub(crate) fn queue_read(&self, bytes: u64, now: Instant) -> ReadTurn<'_> {
        ReadTurn { scheduler: self, piece: self.lock().pacer.queue(bytes, now), ended: None }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A piece of a long read that waits for its turn, or has it. Dropping it ends that.
pub(crate) struct ReadTurn<'s> {
    scheduler: &'s IoScheduler,
    piece: Piece,
    ended: Option<Instant>,
}

impl ReadTurn<'_> {
    /// The length of the piece.
    pub(crate) fn bytes(&self) -> u64 {
        self.piece.bytes()
    }

    /// Starts the piece if it may go to the device. If not, the caller tries again when `waker` is woken, and at the
    /// latest at the returned time.
    pub(crate) fn try_start(&mut self, now: Instant, waker: &Waker) -> Result<(), Instant> {
        let mut state = self.scheduler.lock();
        if let Err(until) = state.pacer.try_start(&mut self.piece, now) {
            state.readers.insert(self.piece.ticket(), waker.clone());
            return Err(until);
        }
        self.pass_on(state);
        Ok(())
    }

    /// Ends a piece that was read, and counts its speed.
    pub(crate) fn finish(mut self, now: Instant) {
        self.ended = Some(now);
    }

    fn pass_on(&self, mut state: MutexGuard<'_, State>) {
        state.readers.remove(&self.piece.ticket());
        let next = state.next_reader();
        drop(state);
        next.into_iter().for_each(Waker::wake);
    }
}

impl Drop for ReadTurn<'_> {
    fn drop(&mut self) {
        let mut state = self.scheduler.lock();
        state.pacer.end(&self.piece, self.ended);
        self.pass_on(state);
    }
}
