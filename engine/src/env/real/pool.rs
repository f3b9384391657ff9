//! Threads for calls that may wait. They start on demand, and end when they are idle.

use std::any::Any;

use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;
use tokio::runtime::{Builder, Handle, Runtime};

/// A call, boxed so that one kind of task is compiled for all.
type Call = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;

/// A pool of blocking threads. Its runtime has no reactor, and never runs a task.
pub(super) struct Pool(Option<Runtime>);

impl Pool {
    /// At most `threads_max` threads on the `allowed` processors. They would inherit the shard's otherwise.
    pub fn new(threads_max: usize, allowed: CpuSet) -> Pool {
        let runtime = Builder::new_current_thread()
            .thread_name("blocking")
            .max_blocking_threads(threads_max)
            .on_thread_start(move || {
                // A failure only costs speed.
                let _ = sched_setaffinity(Pid::from_raw(0), &allowed);
            })
            .build();
        Pool(Some(runtime.expect("without a reactor it needs nothing of the system")))
    }

    pub fn handle(&self) -> &Handle {
        self.0.as_ref().expect("it runs until it is dropped").handle()
    }

    /// Runs a call to its end, even if the caller stops waiting.
    pub async fn run<T: Send + 'static>(&self, call: impl FnOnce() -> T + Send + 'static) -> T {
        let done = self.run_boxed(Box::new(move || Box::new(call()))).await;
        *done.downcast().expect("the call returns a T")
    }

    async fn run_boxed(&self, call: Call) -> Box<dyn Any + Send> {
        let done = self.handle().spawn_blocking(call).await;
        done.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()))
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}
