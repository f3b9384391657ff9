//! The order in which the logs of a store write their segments. A log whose batches are in the journal can
//! defer that until it has gathered enough for a large write. Until then it stands in one list, oldest first.
//!
//! Writes that nobody waits for run few at a time, so the journal's writes do not queue behind a burst.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures_lite::future::{or, yield_now};

use super::Inner;
use super::reserved::Reserving;
use crate::backlog::Backlog;
use crate::cache::Cache;
use crate::env::{Env, Queue};
use crate::time::Instant;
use crate::wait::{Semaphore, SemaphorePermit};

/// One write at a time runs that nobody waits for. While more logs than this wait for theirs …
const QUEUE_LEN_MAX: usize = 8;
/// … so many more do.
const EXTRA_WRITES_MAX: u64 = 3;
/// A log may gather so many bytes, however many logs share the cache.
const GATHERED_BYTES_MIN: u64 = 64 << 10;
/// So many logs are written for their age within one [delay](super::WriteBehind::delay). With more logs, each waits
/// longer and writes more.
const AGED_WRITES_PER_DELAY: u32 = 10;
/// With a long delay, more are: one after each such pause.
const AGED_PAUSE_MAX: Duration = Duration::from_millis(20);

pub(crate) struct Writeback<E: Env> {
    env: E,
    pub cache: Rc<Cache<E>>,
    pub backlog: Rc<Backlog>,
    /// Segments are written by direct I/O.
    pub is_direct: bool,
    permit: Semaphore,
    extra_permits: Semaphore,
    /// Each log that waits for a permit has a clone.
    waiting: Rc<()>,
    /// The task that watches the list owns it, because the logs own this.
    deferred: RefCell<Weak<Deferred<E>>>,
    tickets: Cell<u64>,
    /// Likewise.
    pub(super) reserving: RefCell<Weak<Reserving<E>>>,
}

/// The logs with deferred batches, by a rising ticket. Each comes with the time of its oldest.
type Deferred<E> = RefCell<BTreeMap<u64, (Instant, Rc<Inner<E>>)>>;

impl<E: Env> Writeback<E> {
    pub(crate) fn new(env: &E, cache: Rc<Cache<E>>, is_direct: bool) -> Rc<Writeback<E>> {
        Rc::new(Writeback {
            env: env.clone(),
            backlog: cache.backlog.clone(),
            cache,
            is_direct,
            permit: Semaphore::default(),
            extra_permits: Semaphore::new(EXTRA_WRITES_MAX),
            waiting: Rc::default(),
            deferred: RefCell::default(),
            tickets: Cell::new(0),
            reserving: RefCell::default(),
        })
    }

    /// How many logs have deferred batches.
    pub(crate) fn deferred_logs(&self) -> usize {
        self.deferred.borrow().upgrade().map_or(0, |list| list.borrow().len())
    }

    /// The most bytes that each of them may gather, so that all together take a quarter of the cache.
    pub(crate) fn gathered_bytes_max(&self) -> u64 {
        (self.cache.capacity.get() as u64 / 4 / self.deferred_logs().max(1) as u64)
            .max(GATHERED_BYTES_MIN)
    }

    /// Waits for the turn of a write that nobody waits for.
    pub(crate) async fn permit(&self) -> SemaphorePermit {
        let waiting = self.waiting.clone();
        let first = self.permit.take();
        if Rc::strong_count(&waiting) - 1 <= QUEUE_LEN_MAX {
            return first.await;
        }
        or(first, self.extra_permits.take()).await
    }

    /// Lists a log, and returns its ticket. The list keeps it alive: the journal may have acknowledged its batches.
    pub(crate) fn defer(&self, log: Rc<Inner<E>>, delay: Duration) -> u64 {
        self.tickets.update(|ticket| ticket + 1);
        let watched = self.deferred.borrow().upgrade();
        let list = watched.clone().unwrap_or_default();
        list.borrow_mut().insert(self.tickets.get(), (self.env.now(), log));
        if watched.is_none() {
            self.deferred.replace(Rc::downgrade(&list));
            self.env.spawn(Queue::Storage, write_aged(self.env.clone(), list, delay));
        }
        self.tickets.get()
    }

    pub(crate) fn unlist(&self, ticket: u64) {
        if let Some(list) = self.deferred.borrow().upgrade() {
            list.borrow_mut().remove(&ticket).expect("a ticket is used once");
        }
    }

    /// Has all deferred batches written, oldest first.
    pub(crate) fn write_all(&self) {
        let Some(list) = self.deferred.borrow().upgrade() else { return };
        while let Some((_, log)) = oldest(&list) {
            log.start_writing();
        }
    }
}

fn oldest<E: Env>(list: &Deferred<E>) -> Option<(Instant, Rc<Inner<E>>)> {
    list.borrow().values().next().cloned()
}

/// Has the oldest log written when its time is up, until the list is empty.
async fn write_aged<E: Env>(env: E, list: Rc<Deferred<E>>, delay: Duration) {
    // The log that has started this task is still being changed.
    yield_now().await;
    while let Some((since, log)) = oldest(&list) {
        let (now, mut until) = (env.now(), since.after(delay));
        if until <= now {
            log.start_writing();
            until = now.after(AGED_PAUSE_MAX.min(delay / AGED_WRITES_PER_DELAY));
        }
        drop(log);
        env.sleep_until(until).await;
    }
}
