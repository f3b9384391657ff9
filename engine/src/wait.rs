//! Waiting without a runtime: [`Watch`] wakes tasks when a number reaches a value, [`Gate`] lets a
//! shutdown wait for everyone who is still inside, [`Semaphore`] lets them in a few at a time, and a
//! [`FairSemaphore`] does so round robin by key. Only wakers are used, so all behave alike under
//! io_uring and under the simulator. Shard-local (`Rc`): never crosses a lane.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use crate::env::{Env, Queue};

mod semaphore;
mod subscription;
mod waiters;

pub use semaphore::{FairSemaphore, Permit};
pub use subscription::Subscription;
use waiters::Waiters;

/// A number that only rises, and the tasks that wait for it to reach theirs.
///
/// It can be *closed*, after which nothing more will be reached: waiters get [`Closed`].
#[derive(Clone, Default)]
pub struct Watch(Rc<WatchState>);

#[derive(Default)]
struct WatchState {
    value: Cell<u64>,
    closed: Cell<bool>,
    next_waiter: Cell<u64>,
    waiters: RefCell<Waiters>,
}

/// The watched number will never rise again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Closed;

impl Watch {
    /// A watch that stands at `value`.
    pub fn new(value: u64) -> Watch {
        let watch = Watch::default();
        watch.0.value.set(value);
        watch
    }

    /// Begins to [load](crate::prefetch) it.
    #[inline]
    pub fn prefetch(&self) {
        crate::prefetch::counted(Rc::as_ptr(&self.0));
    }

    /// The current value.
    #[inline]
    pub fn value(&self) -> u64 {
        self.0.value.get()
    }

    /// Raises the value and wakes the tasks that waited for `value`; lower values change nothing.
    #[inline]
    pub fn raise(&self, value: u64) {
        if value <= self.0.value.get() {
            return;
        }
        self.0.value.set(value);
        if self.is_awaited() {
            self.wake_reached(value);
        }
    }

    fn wake_reached(&self, value: u64) {
        std::iter::from_fn(|| self.0.waiters.borrow_mut().pop_reached(value)).for_each(Waker::wake);
    }

    fn arrival(&self) -> u64 {
        let arrival = self.0.next_waiter.get();
        self.0.next_waiter.set(arrival + 1);
        arrival
    }

    /// Closes the watch: all current and future waiters get [`Closed`].
    pub fn close(&self) {
        self.0.closed.set(true);
        self.wake_reached(u64::MAX);
    }

    /// Whether it was closed.
    pub fn is_closed(&self) -> bool {
        self.0.closed.get()
    }

    /// Whether any task waits for the value to rise.
    #[inline]
    pub fn is_awaited(&self) -> bool {
        !self.0.waiters.borrow().is_empty()
    }

    /// Waits until the number is at least `value`. A value reached before a close still counts.
    pub async fn reach(&self, value: u64) -> Result<(), Closed> {
        let (mut waiting, mut given) = (Waiting { watch: self, key: None }, GivenWaker::default());
        // Not `move`: the closure would copy the two fields, and the guard would never learn its key.
        poll_fn(|cx| {
            let state = &waiting.watch.0;
            if state.value.get() >= value {
                return Poll::Ready(Ok(()));
            }
            if state.closed.get() {
                return Poll::Ready(Err(Closed));
            }
            if given.replace(cx.waker()) {
                let key = *waiting.key.get_or_insert_with(|| (value, waiting.watch.arrival()));
                state.waiters.borrow_mut().register(key, cx.waker());
            }
            Poll::Pending
        })
        .await
    }
}

/// Identifies the waker that a future has left with its event, which must still hold it. A task polls all its
/// futures whenever one of them is woken, and the others then need not find their entries.
#[derive(Default)]
pub(crate) struct GivenWaker(usize, usize);

impl GivenWaker {
    /// Notes `waker`, and returns whether it is another one.
    #[inline]
    pub(crate) fn replace(&mut self, waker: &Waker) -> bool {
        let (data, vtable) = (waker.data().addr(), std::ptr::from_ref(waker.vtable()).addr());
        let before = std::mem::replace(self, GivenWaker(data, vtable));
        (before.0, before.1) != (data, vtable)
    }
}

/// Waits until one of several watches has reached its value, or is closed. Registers once with
/// each and allocates once, however many there are.
pub async fn any(watches: &[(Watch, u64)]) {
    let mut waiting: Vec<Waiting<'_>> = Vec::with_capacity(watches.len());
    poll_fn(|cx| {
        if watches.iter().any(|(watch, value)| watch.value() >= *value || watch.is_closed()) {
            return Poll::Ready(());
        }
        let first = waiting.is_empty();
        for (at, (watch, value)) in watches.iter().enumerate() {
            if first {
                waiting.push(Waiting { watch, key: Some((*value, watch.arrival())) });
            }
            let key = waiting[at].key.expect("given above");
            watch.0.waiters.borrow_mut().register(key, cx.waker());
        }
        Poll::Pending
    })
    .await
}

/// Takes a waiter off the list when its future is dropped.
struct Waiting<'a> {
    watch: &'a Watch,
    key: Option<(u64, u64)>,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            self.watch.0.waiters.borrow_mut().remove(key);
        }
    }
}

/// Counts the tasks inside, and decides whether new ones may enter. `close` refuses new ones and
/// waits for the last to leave.
#[derive(Clone, Default)]
pub struct Gate(Rc<GateState>);

#[derive(Default)]
struct GateState {
    inside: Cell<u64>,
    closed: Cell<bool>,
    waiters: RefCell<Vec<Waker>>,
}

/// Proof of having entered a [`Gate`]; leaving is dropping it.
pub struct Pass(Gate);

impl Gate {
    /// Enters, unless the gate is closed.
    pub fn enter(&self) -> Option<Pass> {
        if self.0.closed.get() {
            return None;
        }
        self.0.inside.set(self.0.inside.get() + 1);
        Some(Pass(self.clone()))
    }

    /// How many are inside.
    pub fn inside(&self) -> u64 {
        self.0.inside.get()
    }

    /// Whether the gate refuses new tasks.
    pub fn is_closed(&self) -> bool {
        self.0.closed.get()
    }

    /// Closes the gate; returns when the last task has left.
    pub async fn close(&self) {
        self.0.closed.set(true);
        poll_fn(|cx| {
            if self.0.inside.get() == 0 {
                return Poll::Ready(());
            }
            self.0.waiters.borrow_mut().push(cx.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        let state = &self.0.0;
        state.inside.set(state.inside.get() - 1);
        if state.inside.get() == 0 && state.closed.get() {
            let waiters = std::mem::take(&mut *state.waiters.borrow_mut());
            for waker in waiters {
                waker.wake();
            }
        }
    }
}

/// Lets a few tasks at a time proceed, in the order in which they ask: one by default. Cloning shares it.
#[derive(Clone, Default)]
pub struct Semaphore(Rc<SemaphoreState>);

#[derive(Default)]
struct SemaphoreState {
    /// The next number that is given out.
    next: Cell<u64>,
    /// The highest number that may proceed.
    now: Watch,
    /// Numbers of the tasks that left before their permit.
    left: RefCell<BTreeSet<u64>>,
    /// All tasks that ask are of one scheduling group.
    is_private: bool,
    /// The tasks that may have a permit at a time, less one.
    further: Cell<u64>,
    /// So many permits that are returned let nobody in, because that number was lowered.
    surplus: Cell<u64>,
}

/// The permits of shared [semaphores](Semaphore) that a task has or waits for. Tasks of other groups may wait behind it, so a
/// scheduler must not delay it for its own group's sake (priority inheritance).
#[derive(Default)]
pub(crate) struct Claims(Option<Rc<()>>);

thread_local! {
    /// The claims of the task that is being polled. Each of its permits has a clone.
    static CLAIMS: RefCell<Option<Rc<()>>> = const { RefCell::new(None) };
}

impl Claims {
    pub(crate) fn is_any(&self) -> bool {
        self.0.as_ref().is_some_and(|claims| Rc::strong_count(claims) > 1)
    }

    /// Adds the permits that `poll` asks for.
    pub(crate) fn during<T>(&mut self, poll: impl FnOnce() -> T) -> T {
        let outer = CLAIMS.replace(self.0.take());
        let polled = poll();
        self.0 = CLAIMS.replace(outer);
        polled
    }
}

/// A permit of a [`Semaphore`]. The next task gets it when it is dropped.
pub struct SemaphorePermit {
    of: Semaphore,
    number: u64,
    _claim: Option<Rc<()>>,
}

impl Semaphore {
    /// Begins to [load](crate::prefetch) one depth of it.
    #[inline]
    pub fn prefetch(&self, depth: usize) {
        match depth {
            0 => crate::prefetch::counted(Rc::as_ptr(&self.0)),
            1 => self.0.now.prefetch(),
            _ => {}
        }
    }

    /// A semaphore with so many permits; at least 1.
    pub fn new(at_once: u64) -> Semaphore {
        let permits = Semaphore::default();
        permits.resize(at_once);
        permits
    }

    /// A semaphore for the tasks of one scheduling group. They get no precedence over its other tasks.
    pub fn private(at_once: u64) -> Semaphore {
        let permits =
            Semaphore(Rc::new(SemaphoreState { is_private: true, ..SemaphoreState::default() }));
        permits.resize(at_once);
        permits
    }

    /// Changes how many tasks may have a permit at a time; at least 1. Those that have one keep it.
    pub(crate) fn resize(&self, at_once: u64) {
        let before = self.0.further.replace(at_once - 1) + 1;
        for _ in at_once..before {
            // A free permit goes at once.
            let count = if self.is_free() { &self.0.next } else { &self.0.surplus };
            count.update(|count| count + 1);
        }
        (before..at_once).for_each(|_| self.0.release());
    }

    /// Whether a task would get its permit at once.
    pub fn is_free(&self) -> bool {
        self.0.next.get() <= self.0.now.value()
    }

    /// Whether a task waits for its permit, or has given up waiting since the last one was given.
    pub fn has_waiters(&self) -> bool {
        self.0.next.get() > self.0.now.value() + 1
    }

    /// Waits for the next free permit.
    pub async fn take(&self) -> SemaphorePermit {
        let number = self.0.next.replace(self.0.next.get() + 1);
        let claim = || CLAIMS.with_borrow_mut(|claims| claims.get_or_insert_default().clone());
        let permit =
            SemaphorePermit { of: self.clone(), number, _claim: (!self.0.is_private).then(claim) };
        // This watch is never closed.
        let _ = self.0.now.reach(number).await;
        permit
    }
}

impl SemaphorePermit {
    /// Spends the permit on work for a blocking thread. That work cannot be cancelled, so the permit lasts
    /// until its end, even if the caller stops waiting. Callers that leave would take all threads otherwise.
    pub async fn spawn_blocking<E: Env, T: Send + 'static>(
        self,
        env: &E,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        spawn_blocking_holding(env, self, work).await
    }
}

/// Runs `work` on a blocking thread, and drops `guard` when it has ended.
async fn spawn_blocking_holding<E: Env, T: Send + 'static>(
    env: &E,
    guard: impl Sized + 'static,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let done = Rc::new((Watch::new(0), Cell::new(None)));
    let (its_env, its_done) = (env.clone(), done.clone());
    env.spawn(Queue::Request, async move {
        its_done.1.set(Some(its_env.spawn_blocking(work).await));
        its_done.0.raise(1);
        drop(guard);
    });
    // This watch is never closed.
    let _ = done.0.reach(1).await;
    done.1.take().expect("it is set before the watch rises")
}

impl Drop for SemaphorePermit {
    fn drop(&mut self) {
        if self.of.0.now.value() < self.number {
            self.of.0.left.borrow_mut().insert(self.number);
        } else {
            self.of.0.release();
        }
    }
}

impl SemaphoreState {
    /// Lets the next task in.
    fn release(&self) {
        if self.surplus.get() > 0 {
            return self.surplus.update(|surplus| surplus - 1);
        }
        let mut next = self.now.value() + 1;
        while self.left.borrow_mut().remove(&next) {
            next += 1;
        }
        self.now.raise(next);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::{block_on, poll_once, zip};

    #[test]
    fn a_task_that_leaves_the_queue_lets_nobody_in() {
        let turns = Semaphore::new(2);
        block_on(async {
            let (_first, second) = (turns.take().await, turns.take().await);
            assert!(poll_once(turns.take()).await.is_none());
            let mut waiting = Box::pin(turns.take());
            assert!(poll_once(&mut waiting).await.is_none());
            drop(second);
            let _third = poll_once(waiting).await.expect("there is room");
            assert!(poll_once(turns.take()).await.is_none());
        });
    }

    #[test]
    fn fewer_turns_take_effect_as_the_present_ones_end() {
        let turns = Semaphore::new(3);
        block_on(async {
            let mut held = vec![turns.take().await, turns.take().await, turns.take().await];
            turns.resize(1);
            held.truncate(1);
            assert!(!turns.is_free());
            let mut waiting = Box::pin(turns.take());
            assert!(poll_once(&mut waiting).await.is_none());
            turns.resize(2);
            held.push(poll_once(waiting).await.expect("there is room"));
            assert!(!turns.is_free());
        });
    }

    #[test]
    fn a_turn_lasts_as_long_as_its_work() {
        let sim = crate::env::sim::Sim::new(1);
        let (node, turns, (worked, has_worked)) =
            (sim.node(), Semaphore::new(1), std::sync::mpsc::channel());
        let env = node.env();
        let ended = node.run(async {
            let left =
                poll_once(turns.take().await.spawn_blocking(&env, move || worked.send(()))).await;
            assert!(left.is_none());
            turns.take().await;
            has_worked.try_recv()
        });
        assert_eq!(ended, Some(Ok(())));
    }

    #[test]
    fn a_wait_that_is_dropped_leaves_nothing_behind() {
        let watch = Watch::new(0);
        let mut wait = Box::pin(watch.reach(1));
        assert!(
            wait.as_mut().poll(&mut std::task::Context::from_waker(Waker::noop())).is_pending()
        );
        assert!(watch.is_awaited());
        drop(wait);
        assert!(!watch.is_awaited());
    }

    #[test]
    fn a_watch_wakes_those_who_waited_for_what_was_reached() {
        let watch = Watch::new(3);
        block_on(async {
            watch.reach(3).await.unwrap();
            let mut five = Box::pin(watch.reach(5));
            let mut nine = Box::pin(watch.reach(9));
            assert_eq!(poll_once(&mut five).await, None);
            assert_eq!(poll_once(&mut nine).await, None);
            watch.raise(6);
            assert_eq!(poll_once(&mut five).await, Some(Ok(())));
            assert_eq!(poll_once(&mut nine).await, None);
            watch.close();
            assert_eq!(poll_once(&mut nine).await, Some(Err(Closed)));
            assert_eq!(watch.reach(6).await, Ok(()), "what was reached still counts");
        });
        assert!(watch.0.waiters.borrow().is_empty(), "dropped waiters leave nothing behind");
    }

    #[test]
    fn any_of_several_watches_wakes_and_all_forget() {
        let watches: Vec<_> = (0..3).map(|_| (Watch::new(0), 5)).collect();
        block_on(async {
            let mut any = Box::pin(any(&watches));
            assert_eq!(poll_once(&mut any).await, None);
            watches[1].0.raise(4);
            assert_eq!(poll_once(&mut any).await, None);
            watches[2].0.raise(5);
            assert_eq!(poll_once(&mut any).await, Some(()));
        });
        assert!(watches.iter().all(|(watch, _)| watch.0.waiters.borrow().is_empty()));
    }

    #[test]
    fn a_gate_waits_for_the_last_one_inside() {
        let gate = Gate::default();
        let pass = gate.enter().unwrap();
        block_on(zip(gate.close(), async {
            assert!(gate.enter().is_none());
            drop(pass);
        }));
        assert_eq!(gate.inside(), 0);
    }

    #[test]
    fn turns_come_in_the_order_in_which_they_are_asked_for() {
        let turns = Semaphore::default();
        block_on(async {
            let first = turns.take().await;
            let mut others: Vec<_> = (0..4).map(|_| Box::pin(turns.take())).collect();
            for other in &mut others {
                assert!(poll_once(other).await.is_none());
            }
            // Two leave before it is their turn.
            drop(others.drain(..2));
            drop(first);
            assert!(poll_once(&mut others[1]).await.is_none(), "it came later");
            drop(poll_once(&mut others[0]).await.expect("its turn"));
            drop(poll_once(&mut others[1]).await.expect("its turn"));
            drop(turns.take().await);
        });
        assert!(turns.0.left.borrow().is_empty());
    }
}
