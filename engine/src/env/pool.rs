//! Threads for calls that may wait. A pool starts one at once and keeps it, so a call always finds a thread, also
//! when the system allows no further ones. The others start on demand, and end when they are idle.
//!
//! tokio's blocking pool lets its last thread end too, and panics if it then cannot start one.

use std::collections::VecDeque;
use std::fs::File;
use std::future::poll_fn;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

/// A thread that has had no call for so long ends.
const IDLE_MAX: Duration = Duration::from_secs(2);

type Call = Box<dyn FnOnce() + Send>;

/// A pool of blocking threads. They finish its calls and end when it is dropped.
pub struct Pool(Arc<Shared>);

struct Shared {
    threads_max: AtomicUsize,
    allowed: CpuSet,
    state: Mutex<State>,
    has_call: Condvar,
    /// The files that a queued call is going to close.
    closing: Mutex<Vec<File>>,
}

#[derive(Default)]
struct State {
    calls: VecDeque<Call>,
    threads: usize,
    /// Those that run a call.
    busy: usize,
    is_dropped: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Pool {
    /// At most `threads_max` threads on the `allowed` processors. They would inherit the shard's otherwise.
    pub(super) fn new(threads_max: usize, allowed: CpuSet) -> io::Result<Pool> {
        let threads_max = AtomicUsize::new(threads_max);
        let state = State { threads: 1, ..State::default() }.into();
        let (has_call, closing) = Default::default();
        let pool = Pool(Arc::new(Shared { threads_max, allowed, state, has_call, closing }));
        pool.start_thread(true).map(|()| pool)
    }

    /// The same on the processors of the calling thread, which should be no shard.
    pub fn here(threads_max: usize) -> io::Result<Pool> {
        Pool::new(threads_max, sched_getaffinity(Pid::from_raw(0))?)
    }

    /// Sets another bound. Threads beyond it end when they are idle.
    pub fn resize(&self, threads_max: usize) {
        self.0.threads_max.store(threads_max, Ordering::Relaxed);
    }

    fn start_thread(&self, stays: bool) -> io::Result<()> {
        let shared = self.0.clone();
        std::thread::Builder::new()
            .name("blocking".into())
            .spawn(move || shared.work(stays))
            .map(drop)
    }

    /// Runs a call, and does not wait for it.
    pub fn spawn(&self, call: impl FnOnce() + Send + 'static) {
        self.push(Box::new(call));
    }

    /// Closes a file, and does not wait for that. Files that come in a row wake one thread.
    pub(super) fn close(&self, file: File) {
        let mut closing = lock(&self.0.closing);
        closing.push(file);
        if closing.len() == 1 {
            drop(closing);
            let shared = self.0.clone();
            self.spawn(move || {
                // The lock is free again before the first file is closed.
                let files = std::mem::take(&mut *lock(&shared.closing));
                drop(files);
            });
        }
    }

    fn push(&self, call: Call) {
        let mut state = lock(&self.0.state);
        state.calls.push_back(call);
        let grows = state.calls.len() + state.busy > state.threads
            && state.threads < self.0.threads_max.load(Ordering::Relaxed);
        state.threads += usize::from(grows);
        drop(state);
        self.0.has_call.notify_one();
        if grows && self.start_thread(false).is_err() {
            lock(&self.0.state).threads -= 1;
        }
    }

    /// Runs a call to its end, even if the caller stops waiting.
    pub async fn run<T: Send + 'static>(&self, call: impl FnOnce() -> T + Send + 'static) -> T {
        self.start(call).await
    }

    /// The same, but the call begins before the first poll.
    pub(super) fn start<T: Send + 'static, C: FnOnce() -> T + Send + 'static>(
        &self,
        call: C,
    ) -> impl Future<Output = T> + use<T, C> {
        let slot = Arc::new(Mutex::new((None, None::<Waker>)));
        let filled = slot.clone();
        self.spawn(move || {
            let outcome = Some(catch_unwind(AssertUnwindSafe(call)));
            let (_, waker) = std::mem::replace(&mut *lock(&filled), (outcome, None));
            waker.into_iter().for_each(Waker::wake);
        });
        let outcome = poll_fn(move |cx| {
            let (outcome, waker) = &mut *lock(&slot);
            *waker = outcome.is_none().then(|| cx.waker().clone());
            outcome.take().map_or(Poll::Pending, Poll::Ready)
        });
        async { outcome.await.unwrap_or_else(|panic| resume_unwind(panic)) }
    }
}

impl Shared {
    fn work(&self, stays: bool) {
        // A failure only costs speed.
        let _ = sched_setaffinity(Pid::from_raw(0), &self.allowed);
        let (mut state, mut is_idle) = (lock(&self.state), false);
        loop {
            if let Some(call) = state.calls.pop_front() {
                state.busy += 1;
                drop(state);
                call();
                (state, is_idle) = (lock(&self.state), false);
                state.busy -= 1;
            } else if state.is_dropped || is_idle {
                state.threads -= 1;
                return;
            } else if stays {
                state = self.has_call.wait(state).unwrap_or_else(PoisonError::into_inner);
            } else {
                let waited = self.has_call.wait_timeout(state, IDLE_MAX);
                let (guard, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
                (state, is_idle) = (guard, timeout.timed_out());
            }
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        lock(&self.0.state).is_dropped = true;
        self.0.has_call.notify_all();
    }
}

impl std::fmt::Debug for Pool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "a pool of up to {:?} threads", self.0.threads_max)
    }
}

#[test]
fn a_pool_grows_to_its_bound_and_runs_every_call() {
    let allowed = nix::sched::sched_getaffinity(Pid::from_raw(0)).unwrap();
    let (pool, all_three) = (Pool::new(3, allowed).unwrap(), Arc::new(std::sync::Barrier::new(3)));
    for _ in 0..30 {
        let all_three = all_three.clone();
        pool.spawn(move || _ = all_three.wait());
    }
    assert_eq!(futures_lite::future::block_on(pool.run(|| 7)), 7);
    assert!(lock(&pool.0.state).threads <= 3);
    let panics =
        AssertUnwindSafe(|| futures_lite::future::block_on(pool.run(|| panic!("on purpose"))));
    assert!(catch_unwind::<_, ()>(panics).is_err());
}
