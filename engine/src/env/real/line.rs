//! Busy tasks wait in line on the epoll loop.
//!
//! tokio runs all ready tasks in turn. With a thousand busy ones it looks at sockets and timers once in a
//! thousand budgets, and a heartbeat needs several looks. So a task that gives way twice in a row waits in
//! a line. Between two looks the line gets one budget, and as many more as the other tasks have used. Tasks
//! that mostly wait, and those of [`Queue::Replication`] and [`Queue::Storage`], never enter it.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::{RealEnv, TURN_BUDGET};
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

/// The tasks that wait for their next budget, first come first served.
#[derive(Default)]
pub(super) struct Line {
    /// The last number that was given out.
    last: Cell<u64>,
    /// The last number that may proceed.
    released: Watch,
    /// A task is releasing the others.
    is_moving: Cell<bool>,
}

/// Keeps track of whether `task` is busy.
pub(super) fn watched(
    queue: Queue,
    mut task: impl Future<Output = ()> + Unpin,
) -> impl Future<Output = ()> {
    let (may_wait, mut is_busy) = (matches!(queue, Queue::Request | Queue::Background), false);
    poll_fn(move |cx| {
        POLLED.set(Polled { may_wait, is_busy, ..Polled::default() });
        let polled = Pin::new(&mut task).poll(cx);
        let Polled { gives_way, released, .. } = POLLED.take();
        is_busy = gives_way;
        if let Some(released) = released {
            SPENT.set(SPENT.get() + released.elapsed());
        }
        polled
    })
}

impl Line {
    /// Waits until the loop has looked at sockets and timers, and it is this task's turn again.
    pub(super) async fn give_way(self: &Rc<Line>, env: &RealEnv) {
        let Polled { may_wait, is_busy, .. } = POLLED.get();
        let mut waiting = pin!(async {
            if !(may_wait && is_busy) {
                look(env, may_wait).await;
                return;
            }
            self.last.update(|last| last + 1);
            let number = self.last.get();
            if !self.is_moving.replace(true) {
                tokio::task::spawn_local(self.clone().release(env.clone()));
            }
            // This watch is never closed.
            let _ = self.released.reach(number).await;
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
        while self.released.value() < self.last.get() {
            let has_rested = look(&env, true).await;
            let others = env.now().since(since).saturating_sub(SPENT.take());
            let more = if has_rested { 0 } else { others.div_duration_f32(TURN_BUDGET) as u64 };
            let count = (1 + more).min(RELEASED_MAX);
            self.released.raise((self.released.value() + count).min(self.last.get()));
            since = env.now();
            // Those tasks are ready, so they run before this one goes on.
            futures_lite::future::yield_now().await;
        }
        self.is_moving.set(false);
    }
}

/// Waits until the loop has looked at sockets and timers. Returns whether it has rested before.
async fn look(env: &RealEnv, may_rest: bool) -> bool {
    let rests = may_rest && env.worked() > OVERRUN_MAX;
    if rests {
        env.sleep_until(env.now().after(REST)).await;
    }
    // A task of its own: a yield ends at its second poll, whatever the reason for that.
    drop(tokio::task::spawn_local(tokio::task::yield_now()).await);
    rests
}
