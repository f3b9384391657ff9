//! A shard's event loop on epoll: tokio's single-threaded runtime.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::task::Poll;

use nix::sched::{sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use tokio::runtime::{Builder, Runtime};
use tokio::task::LocalSet;

use super::BLOCKING_THREADS;
use crate::env::activity::Tracked;

thread_local! {
    static SLEEPS: Cell<u64> = const { Cell::new(0) };
}

/// How often this thread has slept, and then looked at its sockets and timers.
pub(super) fn sleeps() -> u64 {
    SLEEPS.get()
}

pub(super) fn make() -> io::Result<Runtime> {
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

pub(super) fn run<F: Future>(runtime: &Runtime, mut body: Tracked<F>) -> F::Output {
    // The runtime polls it whenever any task of the shard is woken.
    let if_woken = poll_fn(|cx| match body.is_woken(cx.waker()) {
        true => Pin::new(&mut body).poll(cx),
        false => Poll::Pending,
    });
    LocalSet::new().block_on(runtime, if_woken)
}
