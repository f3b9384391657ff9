//! Busy tasks wait in line.
//!
//! An event loop runs all ready tasks in turn. With a thousand busy ones it looks at sockets and timers once in a
//! thousand budgets, and a heartbeat needs several looks. So a task that gives way twice in a row waits in
//! a line. Between two looks the line gets one budget, and as many more as the other tasks have used. Tasks
//! that mostly wait, and those of [`Queue::Replication`] and [`Queue::Storage`], never enter it.
//!
//! The line has a place for each tenant ([`Env::set_tenant`]), and serves the places in turn. So a client with
//! a thousand busy connections delays the next budget of another client by one budget.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::{Future, poll_fn};
use std::ops::Bound;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::{RealEnv, Runtime, TURN_BUDGET, uring};
use crate::env::{Env, Queue};
use crate::wait::Watch;

/// After work that has kept the shard for so long at once, busy tasks [rest](REST).
const OVERRUN_MAX: Duration = Duration::from_millis(20);
/// The time that other tasks then have for themselves: enough for some exchanges with other nodes.
const REST: Duration = Duration::from_millis(5);

/// Most tasks that the line releases between two looks.
const RELEASED_MAX: u64 = 32;

/// The facts about the task that is being polled.
#[derive(Clone, Copy, Default)]
struct Polled {
    /// See [`Env::set_tenant`].
    tenant: u64,
    /// Its queue may be delayed.
    may_wait: bool,
    /// Its last poll ended because it gave way.
    is_busy: bool,
    /// This one does.
    gives_way: bool,
    /// When it left the line, if it did in this poll.
    released: Option<Instant>,
}

thread_local! {
    static POLLED: Cell<Polled> = Cell::default();
    /// The time that tasks have worked since they left the line.
    static SPENT: Cell<Duration> = Cell::default();
}

/// The tasks that wait for their next budget.
#[derive(Default)]
pub(super) struct Line {
    /// By tenant, first come first served. A task proceeds when its watch is raised. No entry is empty.
    waiting: RefCell<BTreeMap<u64, VecDeque<Watch>>>,
    /// The tenant that was served last.
    served: Cell<u64>,
    /// A task is releasing the others.
    is_moving: Cell<bool>,
}

/// The tenant of the task that is being polled.
pub(super) fn tenant() -> u64 {
    POLLED.get().tenant
}

pub(super) fn set_tenant(tenant: u64) {
    POLLED.set(Polled { tenant, ..POLLED.get() });
}

/// Keeps track of the tenant of `task`, and of whether it is busy.
pub(super) fn watched(
    queue: Queue,
    mut task: impl Future<Output = ()> + Unpin,
) -> impl Future<Output = ()> {
    let may_wait = matches!(queue, Queue::Request | Queue::Background);
    let mut before = Polled { may_wait, ..Polled::default() };
    poll_fn(move |cx| {
        // glommio may poll a new task inside its parent's poll.
        let parent = POLLED.replace(before);
        let polled = Pin::new(&mut task).poll(cx);
        let Polled { tenant, gives_way, released, .. } = POLLED.replace(parent);
        before = Polled { tenant, is_busy: gives_way, ..before };
        if let Some(released) = released {
            SPENT.set(SPENT.get() + released.elapsed());
        }
        polled
    })
}

impl Line {
    /// Waits until the loop has looked at sockets and timers, and it is this task's turn again.
    pub(super) async fn give_way(self: &Rc<Line>, env: &RealEnv) {
        let Polled { tenant, may_wait, is_busy, .. } = POLLED.get();
        let mut waiting = pin!(async {
            if !(may_wait && is_busy) {
                look(env, may_wait).await;
                return;
            }
            let released = Watch::new(0);
            self.waiting.borrow_mut().entry(tenant).or_default().push_back(released.clone());
            if !self.is_moving.replace(true) {
                env.launch(Queue::Request, self.clone().release(env.clone()));
            }
            // This watch is never closed.
            let _ = released.reach(1).await;
            POLLED.set(Polled { released: Some(Instant::now()), ..POLLED.get() });
        });
        poll_fn(|cx| {
            let polled = waiting.as_mut().poll(cx);
            if polled.is_pending() {
                POLLED.set(Polled { gives_way: true, ..POLLED.get() });
            }
            polled
        })
        .await;
    }

    /// Releases the tasks in turn. It waits for none of them: a future may be left unpolled.
    async fn release(self: Rc<Line>, env: RealEnv) {
        let mut since = env.now();
        SPENT.take();
        while !self.waiting.borrow().is_empty() {
            let has_rested = look(&env, true).await;
            let others = env.now().since(since).saturating_sub(SPENT.take());
            let more = if has_rested { 0 } else { others.div_duration_f32(TURN_BUDGET) as u64 };
            let count = (1 + more).min(RELEASED_MAX);
            (0..count).map_while(|_| self.next()).for_each(|released| released.raise(1));
            since = env.now();
            // Those tasks are ready, so they run before this one goes on.
            futures_lite::future::yield_now().await;
        }
        self.is_moving.set(false);
    }

    /// Takes the first task of the next tenant out of the line.
    fn next(&self) -> Option<Watch> {
        let mut waiting = self.waiting.borrow_mut();
        let behind = waiting.range((Bound::Excluded(self.served.get()), Bound::Unbounded));
        let (&tenant, _) = behind.chain(&*waiting).next()?;
        self.served.set(tenant);
        let tasks = waiting.get_mut(&tenant)?;
        let first = tasks.pop_front();
        if tasks.is_empty() {
            waiting.remove(&tenant);
        }
        first
    }
}

/// Waits until the loop has looked at sockets and timers. Returns whether it has rested before.
async fn look(env: &RealEnv, may_rest: bool) -> bool {
    let rests = may_rest && env.worked() > OVERRUN_MAX;
    if rests {
        env.sleep_until(env.now().after(REST)).await;
    }
    // A task of its own: a yield ends at its second poll, whatever the reason for that.
    match env.runtime() {
        Runtime::Epoll => drop(tokio::task::spawn_local(tokio::task::yield_now()).await),
        Runtime::Uring => glommio::spawn_local(uring::sleep(uring::TURN_TIMER)).await,
    }
    rests
}
