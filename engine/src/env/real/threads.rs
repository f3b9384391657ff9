//! Starting the shards of a real machine: one thread with one executor each.

use std::fs::File;
use std::future::Future;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use nix::sched::sched_getaffinity;
use nix::unistd::Pid;

use super::pools::Pools;
use super::processors::{self, Claim};
use super::{RealEnv, Runtime, Tasks, epoll, uring};
use crate::env::activity::{Activity, Tracked};

/// Runs the tasks of one shard; created on the shard's thread.
enum Executor {
    Epoll(tokio::runtime::Runtime),
    Uring(glommio::LocalExecutor, Rc<uring::Reactor>),
}

impl Executor {
    /// Runs the future from `body` as a task of the shard, until it is ready.
    fn run<Fut: Future>(&self, startup: Startup, body: impl FnOnce(RealEnv) -> Fut) -> Fut::Output {
        let activity = startup.activity.clone();
        activity.begin();
        let tasks = match self {
            Executor::Epoll(_) => Tasks::Epoll(Rc::default()),
            Executor::Uring(_, reactor) => Tasks::Uring(reactor.clone()),
        };
        let env = RealEnv::new(startup.clone(), tasks);
        // In the task, so that a panic here, too, is a panic of the shard.
        let body = Box::pin(async move { body(env).await });
        let body = Tracked::new(activity.clone(), body);
        let outcome = match self {
            Executor::Epoll(runtime) => epoll::run(runtime, body),
            Executor::Uring(executor, reactor) => reactor.run(executor, &startup, body),
        };
        activity.end();
        outcome
    }
}

/// How the shards of a process are started.
#[derive(Clone, Debug)]
pub struct ShardOptions {
    /// Whether each shard is bound to a processor of its own, as long as there are some that no
    /// other process has bound a shard to. The others go where the kernel sends them.
    pub pin: bool,
    /// Their event loop.
    pub runtime: Runtime,
    /// Whether a panic in any task ends the process. Only tests turn it off.
    pub abort_on_panic: bool,
    /// How long tasks may run before the executor wants the core back: 10 s, because
    /// its expiry is what can send a shard to sleep with work to do (see
    /// [`uring`]). Only a test that provokes just that shortens it.
    pub preempt_timer: Duration,
}

impl Default for ShardOptions {
    fn default() -> Self {
        ShardOptions {
            pin: false,
            runtime: Runtime::default(),
            abort_on_panic: true,
            preempt_timer: Duration::from_secs(10),
        }
    }
}

/// Why a shard could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The thread could not be created or pinned.
    #[error("shard {shard}: no thread: {source}")]
    Thread {
        /// Which shard.
        shard: usize,
        /// The system's error.
        source: io::Error,
    },
    /// The executor could not be created.
    #[error("shard {shard}: no executor: {source}")]
    Executor {
        /// Which shard.
        shard: usize,
        /// The error from the system, or from the executor's own limit check.
        source: io::Error,
    },
}

/// The start-up parameters of a shard.
#[derive(Clone)]
pub(super) struct Startup {
    pub pools: Arc<Pools>,
    pub index: usize,
    pub shards: usize,
    /// Zero of the monotonic clock, the same in every shard of a start.
    pub origin: crate::time::Instant,
    pub activity: Arc<Activity>,
}

/// Running shards.
pub struct Shards<T> {
    threads: Vec<JoinHandle<Option<T>>>,
    activities: Vec<Arc<Activity>>,
}

impl<T> Shards<T> {
    /// The counters that each shard publishes, in order.
    pub fn activities(&self) -> &[Arc<Activity>] {
        &self.activities
    }

    /// Waits until every shard's body has returned; an `Err` is a shard's panic (only with
    /// `abort_on_panic` off). Any code that signals the threads must have stopped first.
    pub fn join(self) -> Vec<std::thread::Result<T>> {
        let outcome = |thread: JoinHandle<Option<T>>| {
            thread.join().map(|ran| ran.expect("a started shard has run its body"))
        };
        self.threads.into_iter().map(outcome).collect()
    }
}

/// Starts one shard for each item of `ends` and passes it that item (its ends of the lanes, say).
/// Returns when all shards have their event loops. If one fails to get it, none runs its body.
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
    F: Fn(RealEnv, S) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = T> + 'static,
    T: Send + 'static,
{
    let (origin, shards, body) = (super::monotonic(), ends.len(), Arc::new(body));
    let pools = pools(shards)?;
    let (ready_tx, ready_rx) = mpsc::channel();
    let mut running = Shards { threads: Vec::new(), activities: Vec::new() };
    // Dropping a gate without opening it ends its shard.
    let mut gates = Vec::new();
    for (index, end) in ends.into_iter().enumerate() {
        let activity = Activity::new(options.abort_on_panic);
        let startup =
            Startup { pools: pools.clone(), index, shards, origin, activity: activity.clone() };
        let (options, body, ready_tx) = (options.clone(), body.clone(), ready_tx.clone());
        let (gate_tx, gate_rx) = mpsc::channel::<()>();
        let shard = move || {
            let (executor, outcome) = match make(&options, index) {
                Ok(made) => (Some(made), Ok(())),
                Err(error) => (None, Err(error)),
            };
            // The receiver is gone only if another shard has already failed.
            drop(ready_tx.send(outcome));
            let (executor, _processor) = executor?;
            gate_rx.recv().ok()?;
            Some(executor.run(startup, |env| body(env, end)))
        };
        let thread = std::thread::Builder::new()
            .name(format!("shard-{index}"))
            .spawn(shard)
            .map_err(|source| StartError::Thread { shard: index, source })?;
        running.threads.push(thread);
        running.activities.push(activity);
        gates.push(gate_tx);
    }
    for _ in 0..shards {
        if let Err(error) = ready_rx.recv().expect("every shard reports before it waits") {
            // The others give their processors back, for another attempt.
            drop(gates);
            running.threads.into_iter().for_each(|thread| drop(thread.join()));
            return Err(error);
        }
    }
    for gate in gates {
        gate.send(()).expect("a shard that reported waits at its gate");
    }
    Ok(running)
}

/// Runs `body` as a single shard on the calling thread; for tests and small tools. A panic
/// propagates to the caller.
pub fn run<Fut: Future>(
    runtime: Runtime,
    body: impl FnOnce(RealEnv) -> Fut,
) -> Result<Fut::Output, StartError> {
    let options = ShardOptions { runtime, abort_on_panic: false, ..ShardOptions::default() };
    let pools = pools(1)?;
    let (executor, _) = make(&options, 0)?;
    let origin = super::monotonic();
    let startup = Startup { pools, index: 0, shards: 1, origin, activity: Activity::new(false) };
    Ok(executor.run(startup, body))
}

/// Starts the pools on the processors of the process, before any shard is pinned.
fn pools(shards: usize) -> Result<Arc<Pools>, StartError> {
    let start = || Pools::new(shards, sched_getaffinity(Pid::from_raw(0))?);
    start().map(Arc::new).map_err(|source| StartError::Thread { shard: 0, source })
}

/// Creates the executor of the shard that will run on this thread, and its claim on a processor.
fn make(options: &ShardOptions, shard: usize) -> Result<(Executor, Option<File>), StartError> {
    let of_thread = |source| StartError::Thread { shard, source };
    let claim = if options.pin { processors::claim(shard).map_err(of_thread)? } else { None };
    // The executor's memory comes from the right NUMA node, and its blocking threads may use all of that node.
    claim.iter().try_for_each(Claim::enter_node).map_err(of_thread)?;
    let executor = match options.runtime {
        Runtime::Epoll => epoll::make().map(Executor::Epoll),
        Runtime::Uring => {
            uring::make(options).map(|(executor, reactor)| Executor::Uring(executor, reactor))
        }
    };
    let executor = executor.map_err(|source| StartError::Executor { shard, source })?;
    Ok((executor, claim.map(Claim::pin).transpose().map_err(of_thread)?))
}
