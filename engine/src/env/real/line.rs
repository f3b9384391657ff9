//! When a shard has more work than time, its tasks wait in line.
//!
//! An event loop runs all ready tasks in turn. With a thousand of them a heartbeat waits for a thousand
//! pieces of work, at each of its steps. So these tasks wait in a line before they are polled:
//!
//! - a task that gives way twice in a row;
//! - any task outside group 0, while more than [`READY_MAX`] tasks are ready;
//! - any task outside group 0, after one so slow that all ready tasks would take [`OVERRUN_MAX`] at its pace.
//!
//! Between two looks at sockets and timers the line gets one budget, and as many more as the other tasks have
//! used. Tasks of [`Queue::Replication`] and [`Queue::Storage`] never enter it.
//!
//! Each group ([`Env::set_task_group`]) has two places in the line, one for heavy tasks and one for light ones.
//! The places get a budget in turn. So a group with a thousand busy tasks delays a step of another
//! group by two budgets. A task that others may wait for counts for group 0: see [`Claims`].

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::{Future, poll_fn};
use std::ops::Bound;
use std::pin::{Pin, pin};
use std::task::{Poll, Waker};
use std::time::Duration;

use futures_lite::future::yield_now;

use super::{RealEnv, TURN_BUDGET, Tasks};
use crate::env::activity::Tracked;
use crate::env::{Env, Queue};
use crate::time::Instant;
use crate::wait::Claims;

/// After work that has kept the shard for so long at once, busy tasks [rest](REST).
const OVERRUN_MAX: Duration = Duration::from_millis(20);
/// The time that other tasks then have for themselves: enough for some exchanges with other nodes.
const REST: Duration = Duration::from_millis(5);

/// Most budgets that the line gets between two looks.
const BUDGETS_MAX: u32 = 32;
/// Most ready tasks beside which a task outside group 0 is polled at once. Those in the line count.
const READY_MAX: u64 = 64;
/// A task whose last poll took longer is heavy.
const LIGHT_MAX: Duration = Duration::from_micros(100);

/// The facts about a task.
#[derive(Clone, Copy, Default)]
struct Polled {
    /// See [`Env::set_task_group`].
    group: u64,
    /// Its queue may be delayed.
    may_wait: bool,
    /// How often it has been polled.
    polls: u64,
    /// Its last poll ended because it gave way.
    is_busy: bool,
    /// This one does.
    gives_way: bool,
    /// It has to wait in line before its next poll.
    must_wait: bool,
    /// It has waited in line for this poll, for an event from this time on.
    entered_at: Option<Instant>,
}

thread_local! {
    /// The task that is being polled.
    static POLLED: Cell<Polled> = Cell::default();
}

/// A group, and whether the place is that of its heavy tasks.
type Place = (u64, bool);

/// The tasks that wait to be polled.
#[derive(Default)]
pub(super) struct RunQueue {
    /// In each place, first come first served. No entry is empty.
    waiting: RefCell<BTreeMap<Place, VecDeque<Waker>>>,
    /// The place that was served last.
    served: Cell<Place>,
    /// The time that tasks from the line have worked since the last look.
    spent: Cell<Duration>,
    /// A task is releasing the others.
    is_moving: Cell<bool>,
    /// Until then even few tasks are a crowd, because one was slow.
    slow_until: Cell<Option<Instant>>,
}

/// The group of the task that is being polled.
pub(super) fn group() -> u64 {
    POLLED.get().group
}

/// See [`Polled::entered_at`]. Without such a wait it is the end of time.
#[inline]
pub(super) fn entered_at() -> Instant {
    POLLED.get().entered_at.unwrap_or(Instant::from_nanos(u64::MAX))
}

pub(super) fn set_group(group: u64) {
    POLLED.set(Polled { group, ..POLLED.get() });
}

/// Polls `task` when it is its turn. The task must swallow wake-ups until its next poll, as a
/// [`Tracked`] does: only the line wakes a task that waits in it.
pub(super) fn watched(
    env: RealEnv,
    queue: Queue,
    mut task: impl Future<Output = ()> + Unpin,
) -> impl Future<Output = ()> {
    let may_wait = matches!(queue, Queue::Request | Queue::Background);
    let (mut last, mut claims) = (Polled { may_wait, ..Polled::default() }, Claims::default());
    let (mut in_line_since, mut is_heavy) = (None, false);
    poll_fn(move |cx| {
        let (line, entered_at) = (&env.0.line, in_line_since.take());
        let is_released = entered_at.is_some();
        let group = if claims.is_any() { 0 } else { last.group };
        let ready = env.activity().runnable();
        // A task that nobody waits behind does not read the clock.
        let now = (last.group != 0 && ready > 1 && !is_released).then(|| env.now());
        let is_slow = now.is_some() && now < line.slow_until.get();
        let is_crowded = group != 0 && (ready > READY_MAX || is_slow);
        if may_wait && !is_released && (last.must_wait || is_crowded) {
            line.enter(&env, (group, is_heavy), cx.waker().clone());
            in_line_since = Some(env.busy_since(env.now()));
            return Poll::Pending;
        }
        let begun = is_released.then(|| env.begin_budget()).or(now);
        let (polls, is_busy) = (last.polls + 1, last.gives_way);
        let parent = POLLED.replace(Polled {
            polls,
            is_busy,
            gives_way: false,
            must_wait: false,
            entered_at,
            ..last
        });
        let polled = claims.during(|| Pin::new(&mut task).poll(cx));
        last = POLLED.replace(parent);
        let took = begun.map_or(Duration::ZERO, |begun| env.now().since(begun));
        if is_released {
            line.spent.update(|spent| spent + took);
        }
        if last.group != 0 && took * ready.min(READY_MAX) as u32 > OVERRUN_MAX {
            line.slow_until.set(Some(env.now().after(took)));
        }
        is_heavy = last.gives_way || took > LIGHT_MAX;
        polled
    })
}

/// Waits until the loop has looked at sockets and timers, or it is this task's turn in the line.
pub(super) async fn give_way(env: &RealEnv) {
    let Polled { may_wait, is_busy, polls, .. } = POLLED.get();
    let must_wait = may_wait && is_busy;
    let mut looked = pin!(look(env, may_wait));
    poll_fn(|cx| {
        let task = POLLED.get();
        match must_wait {
            // Not at this future's second poll, which may be a part of the same poll of the task.
            true if task.polls != polls => return Poll::Ready(()),
            true => cx.waker().wake_by_ref(),
            false if looked.as_mut().poll(cx).is_ready() => return Poll::Ready(()),
            false => {}
        }
        POLLED.set(Polled { gives_way: true, must_wait, ..task });
        Poll::Pending
    })
    .await;
}

impl RunQueue {
    fn enter(&self, env: &RealEnv, place: Place, task: Waker) {
        self.waiting.borrow_mut().entry(place).or_default().push_back(task);
        if !self.is_moving.replace(true) {
            let (its_env, activity) = (env.clone(), env.activity().clone());
            let release = async move { its_env.0.line.release(&its_env).await };
            env.launch(Tracked::new(activity, Box::pin(release)));
        }
    }

    /// Releases the tasks one by one, until none is left.
    async fn release(&self, env: &RealEnv) {
        let mut since = env.now();
        loop {
            let has_rested = look(env, true).await;
            let others = env.now().since(since).saturating_sub(self.spent.take());
            if self.waiting.borrow().is_empty() {
                return self.is_moving.set(false);
            }
            let more = if has_rested { Duration::ZERO } else { others };
            let allowed = (TURN_BUDGET + more).min(BUDGETS_MAX * TURN_BUDGET);
            since = env.now();
            // Half a budget more is not worth the wait of the other tasks.
            while self.spent.get() + TURN_BUDGET / 2 < allowed
                && let Some(place) = self.next_place()
            {
                let until = self.spent.get() + TURN_BUDGET;
                while self.spent.get() < until
                    && let Some(task) = self.take(place)
                {
                    // That task is ready, so it runs before this one goes on.
                    task.wake();
                    yield_now().await;
                }
            }
        }
    }

    fn next_place(&self) -> Option<Place> {
        let waiting = self.waiting.borrow();
        let behind = waiting.range((Bound::Excluded(self.served.get()), Bound::Unbounded));
        self.served.set(*behind.chain(&*waiting).next()?.0);
        Some(self.served.get())
    }

    fn take(&self, place: Place) -> Option<Waker> {
        let mut waiting = self.waiting.borrow_mut();
        let tasks = waiting.get_mut(&place)?;
        let first = tasks.pop_front();
        if tasks.is_empty() {
            waiting.remove(&place);
        }
        first
    }
}

/// Waits until the loop has looked at sockets and timers. Returns whether it has rested before.
pub(super) async fn look(env: &RealEnv, may_rest: bool) -> bool {
    let rests = may_rest && env.worked() > OVERRUN_MAX;
    if rests {
        env.sleep_until(env.now().after(REST)).await;
    }
    match &env.0.tasks {
        // A task of its own: a yield ends at its second poll, whatever the reason for that.
        Tasks::Epoll(_) => drop(tokio::task::spawn_local(tokio::task::yield_now()).await),
        Tasks::Uring(reactor) => _ = reactor.turns.reach(reactor.turns.value() + 1).await,
    }
    rests
}
