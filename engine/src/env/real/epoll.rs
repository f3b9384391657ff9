//! A shard's event loop on epoll: tokio's single-threaded runtime.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::task::Poll;

use tokio::runtime::{Builder, Runtime};
use tokio::task::LocalSet;

use crate::env::activity::Tracked;

thread_local! {
    static SLEEPS: Cell<u64> = const { Cell::new(0) };
}

/// How often this thread has slept, and then looked at its sockets and timers.
pub(super) fn sleeps() -> u64 {
    SLEEPS.get()
}

pub(super) fn make() -> io::Result<Runtime> {
    Builder::new_current_thread()
        .enable_all()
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
