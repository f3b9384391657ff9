//! A shard's event loop on io_uring: glommio's executor.
//!
//! Two facts of glommio 0.9 shape this file; both were measured.
//!
//! **A shard can sleep with work to do.** The executor asks whether it must give way before it has
//! run anything; when its latency ring holds an event at that moment (an expired preempt timer, a
//! late wake-up from another thread) it reports "nothing ran", swallows the event, and parks
//! although tasks are runnable. Hence: the preempt timer is so long that it never fires
//! ([`ShardOptions`]), no queue is latency-sensitive (its completions would land in that ring),
//! fairness comes from the tasks ([`crate::env::Env::turn`]), and every task is counted as runnable
//! from wake-up to poll ([`crate::env::activity`]), so that a watchdog can see the one thing that must
//! never be: a parked thread with runnable tasks.
//!
//! **Yielding does not poll IO.** Only a timer in the future does, so a turn is a timer of 1 µs.
//! The turns cost 8 % of the work (40–60 µs each).

use std::future::Future;
use std::io;
use std::time::Duration;

use glommio::{
    GlommioError, Latency, LocalExecutor, LocalExecutorBuilder, Placement, PoolPlacement, Shares,
    TaskQueueHandle,
};

use super::{BLOCKING_THREADS, ShardOptions};
use crate::env::Queue;

/// The timer that makes a turn. Not zero: a timer that has already expired starves sockets.
pub(super) const TURN_TIMER: Duration = Duration::from_micros(1);

/// Bytes that glommio registers with each of a shard's three rings. They count against the memlock
/// limit; where that is used up glommio goes on without registering.
const IO_MEMORY_BYTES: usize = 256 << 10;

pub(super) fn make(options: &ShardOptions) -> io::Result<LocalExecutor> {
    LocalExecutorBuilder::new(Placement::Unbound)
        .name("shard")
        .io_memory(IO_MEMORY_BYTES)
        .preempt_timer(options.preempt_timer)
        .blocking_thread_pool_placement(PoolPlacement::Unbound(BLOCKING_THREADS))
        .make()
        .map_err(os_error)
}

/// The executor's queue for each [`Queue`].
pub(super) struct Queues([TaskQueueHandle; 4]);

impl Queues {
    /// Shares are out of 1,000: work for clients goes first, background work last.
    pub fn new() -> Queues {
        let all =
            [(1_000, "request"), (800, "replication"), (1_000, "storage"), (100, "background")];
        Queues(all.map(|(shares, name)| {
            glommio::executor().create_task_queue(
                Shares::Static(shares),
                Latency::NotImportant,
                name,
            )
        }))
    }

    pub fn spawn(&self, queue: Queue, task: impl Future<Output = ()> + 'static) {
        let spawned = glommio::spawn_local_into(task, self.0[queue as usize]);
        spawned.expect("the shard's queues live as long as its executor").detach();
    }
}

/// The executor's run time in nanoseconds. It moves only between two turns.
pub(super) fn run_time() -> u64 {
    glommio::executor().executor_stats().total_runtime().as_nanos() as u64
}

pub(super) async fn sleep(wait: Duration) {
    glommio::timer::Timer::new(wait).await;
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
