//! The timers of a shard. On io_uring the earliest is the timeout of the ring.
//!
//! On epoll they are behind one timer of the runtime. The runtime wakes its own thread with a
//! system call whenever a new timer is the earliest, which happens for every long poll. Most timers
//! never fire, because the event that they guard comes first.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;

use crate::time::Instant;
use crate::wait::GivenWaker;

/// Longest setting of the runtime's timer: it fires at least this often while any task waits.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// All waits of a shard, by their ends.
#[derive(Default)]
pub(super) struct Timers {
    waiting: RefCell<BTreeMap<(Instant, u64), Waker>>,
    next: Cell<u64>,
    /// The waits up to this time have been woken.
    woken_until: Cell<Option<Instant>>,
    /// When the runtime's timer fires, if it is set. That may be earlier than any task needs.
    set: Cell<Option<Instant>>,
    /// Wakes the [`keep`], once it waits.
    keeper: RefCell<Option<Waker>>,
    /// Whether a keeper exists.
    is_kept: Cell<bool>,
}

/// One wait. Ends when it is dropped, too.
struct Waiting<'t> {
    timers: &'t Timers,
    key: (Instant, u64),
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.timers.waiting.borrow_mut().remove(&self.key);
    }
}

impl Timers {
    /// Waits until `at`, with a timer of tokio; `now` is the shard's clock.
    pub(super) async fn wait_on_epoll(
        self: &Rc<Self>,
        at: Instant,
        now: impl Fn() -> Instant + Copy + 'static,
    ) {
        if !self.is_kept.replace(true) {
            drop(tokio::task::spawn_local(keep(Rc::downgrade(self), now)));
        }
        self.wait(at).await;
    }

    /// Waits until the event loop calls [`Timers::wake`] at `at` or later.
    pub(super) async fn wait(&self, at: Instant) {
        let number = self.next.get();
        self.next.set(number + 1);
        let waiting = Waiting { timers: self, key: (at, number) };
        let mut given = GivenWaker::default();
        poll_fn(|cx| {
            if self.woken_until.get() >= Some(at) {
                return Poll::Ready(());
            }
            if !given.replace(cx.waker()) {
                return Poll::Pending;
            }
            let _replaced = self.waiting.borrow_mut().insert(waiting.key, cx.waker().clone());
            if self.set.get().is_none_or(|set| at < set)
                && let Some(keeper) = self.keeper.take()
            {
                keeper.wake();
            }
            Poll::Pending
        })
        .await;
    }

    /// The earliest deadline.
    pub(super) fn next(&self) -> Option<Instant> {
        self.waiting.borrow().first_key_value().map(|((at, _), _)| *at)
    }

    /// Wakes the tasks that are due, and returns the next deadline.
    pub(super) fn wake(&self, now: Instant) -> Option<Instant> {
        self.woken_until.set(Some(now));
        loop {
            let mut all = self.waiting.borrow_mut();
            let first = all.first_entry()?;
            let at = first.key().0;
            if at > now {
                return Some(at);
            }
            let waker = first.remove();
            drop(all);
            waker.wake();
        }
    }
}

/// Sets the runtime's timer for the next of `timers`, as long as there are any.
async fn keep(timers: Weak<Timers>, now: impl Fn() -> Instant) {
    let mut timer: Pin<Box<tokio::time::Sleep>> = Box::pin(tokio::time::sleep(Duration::ZERO));
    poll_fn(|cx| {
        let Some(timers) = timers.upgrade() else { return Poll::Ready(()) };
        loop {
            let at = now();
            let next = timers.wake(at);
            if let Some(next) = next
                && timers.set.get().is_none_or(|set| next < set)
            {
                let wait = next.since(at).min(WAIT_MAX);
                timer.as_mut().reset(tokio::time::Instant::now() + wait);
                timers.set.set(Some(at.after(wait)));
            }
            if timers.set.get().is_none() || timer.as_mut().poll(cx).is_pending() {
                *timers.keeper.borrow_mut() = Some(cx.waker().clone());
                return Poll::Pending;
            }
            timers.set.set(None);
        }
    })
    .await;
}
