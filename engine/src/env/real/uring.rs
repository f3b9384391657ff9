//! The executor of a shard on io_uring.

use std::future::Future;
use std::io;

use glommio::{LocalExecutor, LocalExecutorBuilder, Placement, PoolPlacement};

use super::{UringEnv, os_error};
use crate::env::activity::Tracked;
use crate::env::random::Random;
use crate::env::threads::{self, Executor, ShardOptions, Shards, StartError, Startup};

/// Bytes that glommio registers with each of a shard's three rings, for reads. Three times this
/// per shard counts against the memlock limit, 8 MiB by default; where that is used up glommio
/// goes on without registering.
const IO_MEMORY_BYTES: usize = 256 << 10;

/// Threads per shard for the calls that io_uring has no operation for (rename, unlink, fsync of a
/// directory …), and for long work: as many as on epoll.
const BLOCKING_THREADS: usize = 8;

impl Executor for LocalExecutor {
    type Env = UringEnv;

    fn make(options: &ShardOptions) -> io::Result<LocalExecutor> {
        LocalExecutorBuilder::new(Placement::Unbound)
            .name("shard")
            .io_memory(IO_MEMORY_BYTES)
            .preempt_timer(options.preempt_timer)
            .spin_before_park(options.spin_before_park)
            .blocking_thread_pool_placement(PoolPlacement::Unbound(BLOCKING_THREADS))
            .make()
            .map_err(os_error)
    }

    fn run<Fut: Future>(
        &self,
        random: Random,
        startup: Startup,
        body: impl FnOnce(UringEnv) -> Fut,
    ) -> Fut::Output {
        let activity = startup.activity.clone();
        activity.begin();
        let outcome = LocalExecutor::run(
            self,
            Tracked::new(activity.clone(), async move {
                // In the task, so that a panic here, too, is a panic of the shard.
                body(UringEnv::new(startup, random)).await
            }),
        );
        activity.end();
        outcome
    }
}

/// Starts one shard for each item of `ends` and passes it that item (its ends of the lanes, say).
/// Returns when all shards have their rings. If one fails to get them, none runs its body.
///
/// A shard lives until its body's future completes; tasks that are still waiting then are never
/// polled again.
pub fn start_shards<S, F, Fut, T>(
    options: &ShardOptions,
    ends: Vec<S>,
    body: F,
) -> Result<Shards<T>, StartError>
where
    S: Send + 'static,
    F: Fn(UringEnv, S) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = T> + 'static,
    T: Send + 'static,
{
    threads::start::<LocalExecutor, S, F, Fut, T>(options, ends, body)
}

/// Runs `body` as a single shard on the calling thread; for tests and small tools. A panic
/// propagates to the caller.
pub fn run<Fut: Future>(body: impl FnOnce(UringEnv) -> Fut) -> Result<Fut::Output, StartError> {
    threads::run::<LocalExecutor, Fut>(body)
}
