//! A shard's event loop on io_uring: glommio's executor over one [`Ring`].
//!
//! ```text
//!  run queue:  task  task  driver  task  driver
//!                                          └ no task is ready: submit, and sleep in the ring
//! ```
//! glommio's own reactor has three rings, and takes about twice the CPU time for a request. So the
//! executor never gets to park: the *driver* is a task that is always runnable, and sleeps in the
//! shard's ring instead. All tasks share one first-in, first-out queue with it.
//!
//! The executor can park with runnable tasks if its preempt timer expires just before it runs
//! them. Hence that timer is long ([`ShardOptions`]), fairness comes from the tasks
//! ([`crate::env::Env::maybe_yield`]), and a watchdog looks for a parked thread with runnable tasks
//! ([`crate::env::activity`]).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_lite::future::yield_now;
use glommio::{GlommioError, LocalExecutor, LocalExecutorBuilder, Placement, TaskQueueHandle};

use super::ring::Ring;
use super::threads::Startup;
use super::timers::Timers;
use super::{ShardOptions, since};
use crate::env::STALL_MIN;
use crate::env::activity::Activity;
use crate::env::remote::RemoteWakes;
use crate::time::Instant;
use crate::wait::Watch;

/// While tasks keep waking each other, their operations are submitted at least this often. It is
/// longer than the work of a request, which then takes one submission.
const SUBMIT_EVERY: Duration = Duration::from_micros(120);

/// Linux 6.13 hands out so many deferred completions per call. After that many the driver asks again …
const DEFERRED_BATCH: usize = 20;
/// … up to this often, so that a busy shard sees its sockets as an epoll would.
const DEFERRED_CALLS_MAX: usize = 50;

/// After a sleep of this length, no event is left from the work before it.
const SLEEP_MIN: Duration = Duration::from_micros(500);

/// glommio's rings carry only its preempt timer, and count against the limit of locked memory.
const IDLE_RING_ENTRIES: usize = 16;

/// The state of the driver, which the tasks share.
pub(super) struct Reactor {
    pub ring: Ring,
    pub timers: Timers,
    /// How often the ring was entered. The driver does not sleep while a task waits for the next time.
    pub turns: Watch,
    /// The earliest time at which one of the events that the ring has last given may have happened.
    pub busy_since: Cell<Instant>,
    /// When it last left the ring, and the length of the stalls before that in sum.
    stalls: Cell<(Instant, Duration)>,
    /// No sleep that begins before this time goes beyond it.
    pub awake_at: Cell<Instant>,
    remote: Arc<RemoteWakes>,
    /// A task was polled since the driver was.
    has_polled: Cell<bool>,
    /// The shard's body has returned.
    has_ended: Cell<bool>,
    /// The living tasks by their address, if they are to be dropped at the end. glommio leaks a task that waits.
    living: RefCell<Option<BTreeMap<usize, Waker>>>,
}

pub(super) fn make(options: &ShardOptions) -> io::Result<(LocalExecutor, Rc<Reactor>)> {
    let reactor = Reactor {
        ring: Ring::new()?,
        timers: Timers::default(),
        turns: Watch::new(0),
        busy_since: Cell::new(Instant::ZERO),
        stalls: Cell::default(),
        awake_at: Cell::new(Instant::ZERO),
        remote: Arc::new(RemoteWakes::new()?),
        has_polled: Cell::new(true),
        has_ended: Cell::new(false),
        living: RefCell::default(),
    };
    let executor = LocalExecutorBuilder::new(Placement::Unbound)
        .name("shard")
        .io_memory(0)
        .ring_depth(IDLE_RING_ENTRIES)
        .preempt_timer(options.preempt_timer)
        .make();
    Ok((executor.map_err(os_error)?, Rc::new(reactor)))
}

impl Reactor {
    /// Runs `body` and the tasks that it starts, until it is ready.
    pub(super) fn run<F: Future>(
        self: &Rc<Self>,
        executor: &LocalExecutor,
        startup: &Startup,
        body: F,
    ) -> F::Output {
        startup.activity.route_wakes(self.remote.clone());
        let outcome = executor.run(async {
            enqueue(self.clone().drive(startup.origin, startup.activity.clone()));
            let mut body = pin!(body);
            let outcome = poll_fn(|cx| self.poll_task(body.as_mut(), cx)).await;
            self.has_ended.set(true);
            self.living.borrow().iter().flat_map(BTreeMap::values).for_each(Waker::wake_by_ref);
            outcome
        });
        if self.living.take().is_some() {
            self.ring.drain();
        }
        outcome
    }

    /// See [`super::RealEnv::clean_up_at_end`].
    pub(super) fn clean_up_at_end(&self) {
        self.living.borrow_mut().get_or_insert_default();
    }

    pub(super) fn spawn(self: &Rc<Self>, task: impl Future<Output = ()> + 'static) {
        // The executor may be gone: one of its dropped tasks can take a completion that starts another.
        if self.has_ended.get() {
            return;
        }
        let reactor = self.clone();
        if self.living.borrow().is_some() {
            return enqueue(reactor.run_until_end(Box::pin(task)));
        }
        enqueue(async move {
            let mut task = pin!(task);
            poll_fn(|cx| reactor.poll_task(task.as_mut(), cx)).await;
        });
    }

    /// Runs a task, and drops it when the shard ends.
    async fn run_until_end(self: Rc<Self>, mut task: Pin<Box<dyn Future<Output = ()>>>) {
        let key = std::ptr::from_ref(&task).addr();
        let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
        self.living.borrow_mut().as_mut().map(|living| living.insert(key, waker));
        poll_fn(|cx| match self.has_ended.get() {
            true => Poll::Ready(()),
            false => self.poll_task(Pin::new(&mut task), cx),
        })
        .await;
        self.living.borrow_mut().as_mut().map(|living| living.remove(&key));
    }

    fn poll_task<F: Future>(&self, task: Pin<&mut F>, cx: &mut Context<'_>) -> Poll<F::Output> {
        self.has_polled.set(true);
        // The executor returns only when its queue is empty.
        if self.has_ended.get() { Poll::Pending } else { task.poll(cx) }
    }

    /// See [`crate::env::Env::stalled`].
    #[inline]
    pub(super) fn stalled(&self, now: Instant) -> Duration {
        let (entered_at, sum) = self.stalls.get();
        if now >= entered_at.after(STALL_MIN) { sum + now.since(entered_at) } else { sum }
    }

    fn end_of_sleep(&self, now: Instant) -> Option<Instant> {
        let awake_at = Some(self.awake_at.get()).filter(|at| *at > now);
        self.timers.next().into_iter().chain(awake_at).min()
    }

    async fn drive(self: Rc<Self>, origin: Instant, activity: Arc<Activity>) {
        let mut event = self.ring.await_event(self.remote.event.clone());
        let mut entered_at = since(origin);
        while !self.has_ended.get() {
            // Before each sleep: a task that drops a socket operation takes completions, too.
            if Pin::new(&mut event).poll(&mut Context::from_waker(Waker::noop())).is_ready() {
                event = self.ring.await_event(self.remote.event.clone());
            }
            // The count includes tasks that wait in line, or whose wake-up is on its way from another thread.
            let is_idle = !self.has_polled.take() || activity.runnable() == 0;
            let now = since(origin);
            if is_idle || now.since(entered_at) >= SUBMIT_EVERY {
                let is_awaited = self.turns.is_awaited();
                let sleeps = is_idle && !is_awaited && self.remote.may_sleep();
                let due = if sleeps { self.end_of_sleep(now) } else { Some(now) };
                self.enter(due.map(|at| at.since(now)));
                let before = std::mem::replace(&mut entered_at, since(origin));
                self.busy_since.set(match sleeps && entered_at >= now.after(SLEEP_MIN) {
                    // A thread that was stopped, or had no processor, has slept beyond its timer.
                    true => due.map_or(entered_at, |due| due.min(entered_at)),
                    false => before,
                });
                let slept = self.busy_since.get().nanos().saturating_sub(now.nanos());
                let awake_until = Instant::from_nanos(entered_at.nanos() - slept);
                self.stalls.set((entered_at, self.stalled(awake_until)));
                self.remote.deliver();
                self.timers.wake(entered_at);
                self.turns.raise(self.turns.value() + 1);
            }
            yield_now().await;
        }
    }

    fn enter(&self, mut timeout: Option<Duration>) {
        for _ in 0..DEFERRED_CALLS_MAX {
            if self.ring.enter(timeout.replace(Duration::ZERO)) < DEFERRED_BATCH {
                return;
            }
        }
    }
}

/// Puts a task at the end of the run queue.
fn enqueue(task: impl Future<Output = ()> + 'static) {
    let spawned = glommio::spawn_local_into(task, TaskQueueHandle::default());
    spawned.expect("the default queue lives as long as its executor").detach();
}

/// The error of the kernel inside glommio's: its own conversion keeps the kind but loses the
/// number.
pub fn os_error<T>(error: GlommioError<T>) -> io::Error {
    match error {
        GlommioError::IoError(error) => error,
        GlommioError::EnhancedIoError { source, .. } => source,
        other => io::Error::from(other),
    }
}

#[test]
fn another_thread_wakes_a_shard_whose_task_has_taken_the_last_wake_up() {
    use crate::env::Env;
    const TIMEOUT: Duration = Duration::from_secs(30);
    let body = async |env: super::RealEnv| {
        let super::Tasks::Uring(reactor) = &env.0.tasks else { unreachable!() };
        env.sleep_until(env.now().after(Duration::from_millis(1))).await;
        reactor.remote.event.write(1).unwrap();
        while reactor.ring.enter(None) == 0 {}
        let until = env.now().after(TIMEOUT);
        let work = env.spawn_blocking(|| std::thread::sleep(Duration::from_millis(50)));
        futures_lite::future::or(work, env.sleep_until(until)).await;
        assert!(env.now() < until);
    };
    super::run(super::Runtime::Uring, body).unwrap();
}
