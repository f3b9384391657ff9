//! The executor of a shard on epoll.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::task::Poll;

use nix::sched::{sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use tokio::runtime::{Builder, Runtime};
use tokio::task::LocalSet;

use super::EpollEnv;
use crate::env::activity::Tracked;
use crate::env::random::Random;
use crate::env::threads::{self, Executor, ShardOptions, Shards, StartError, Startup};

/// Threads per shard for calls that may wait for a device: two for flushes, which then share
/// journal commits of the file system, one for handshakes, three for long work
/// ([`crate::log::Aside`]), and two for the journal and short calls.
const BLOCKING_THREADS: usize = 8;

thread_local! {
    /// How often this thread has slept.
    static SLEEPS: Cell<u64> = const { Cell::new(0) };
}

/// How often this thread has slept, and then looked at its sockets and timers.
pub(super) fn sleeps() -> u64 {
    SLEEPS.get()
}

impl Executor for Runtime {
    type Env = EpollEnv;

    fn make(_options: &ShardOptions) -> io::Result<Runtime> {
        // Blocking threads are created on demand, and would inherit the shard's processor.
        let anywhere = sched_getaffinity(Pid::from_raw(0))?;
        Builder::new_current_thread()
            .enable_all()
            .thread_name("blocking")
            .max_blocking_threads(BLOCKING_THREADS)
            .on_thread_start(move || {
                // A failure only costs speed.
                let _ = sched_setaffinity(Pid::from_raw(0), &anywhere);
            })
            .on_thread_unpark(|| SLEEPS.set(SLEEPS.get() + 1))
            .build()
    }

    fn run<Fut: Future>(
        &self,
        random: Random,
        startup: Startup,
        body: impl FnOnce(EpollEnv) -> Fut,
    ) -> Fut::Output {
        let activity = startup.activity.clone();
        activity.begin();
        let mut body = Tracked::new(activity.clone(), async move {
            // In the task, so that a panic here, too, is a panic of the shard.
            body(EpollEnv::new(startup, random)).await
        });
        // The runtime polls it whenever any task of the shard is woken.
        let if_woken = poll_fn(|cx| match body.is_woken(cx.waker()) {
            true => Pin::new(&mut body).poll(cx),
            false => Poll::Pending,
        });
        let outcome = LocalSet::new().block_on(self, if_woken);
        activity.end();
        outcome
    }
}

/// Starts one shard for each of `ends`, as [`crate::env::uring::start_shards`] does.
pub fn start_shards<S, F, Fut, T>(
    options: &ShardOptions,
    ends: Vec<S>,
    body: F,
) -> Result<Shards<T>, StartError>
where
    S: Send + 'static,
    F: Fn(EpollEnv, S) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = T> + 'static,
    T: Send + 'static,
{
    threads::start::<Runtime, S, F, Fut, T>(options, ends, body)
}

/// Runs `body` as a single shard on the calling thread; for tests and small tools. A panic
/// propagates to the caller.
pub fn run<Fut: Future>(body: impl FnOnce(EpollEnv) -> Fut) -> Result<Fut::Output, StartError> {
    threads::run::<Runtime, Fut>(body)
}
