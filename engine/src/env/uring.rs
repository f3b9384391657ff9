//! The real world of a shard: glommio's executor, io_uring, direct IO and the page cache behind the
//! seams.
//!
//! Two facts of glommio 0.9 shape this file; both were measured.
//!
//! **A shard can sleep with work to do.** The executor asks whether it must give way before it has
//! run anything; when its latency ring holds an event at that moment (an expired preempt timer, a
//! late wake-up from another thread) it reports "nothing ran", swallows the event, and parks
//! although tasks are runnable. Hence: the preempt timer is so long that it never fires
//! ([`start`]), no queue is latency-sensitive (its completions would land in that ring), fairness
//! comes from the tasks ([`Env::turn`]), and every task is counted as runnable from wake-up to poll
//! ([`crate::env::activity`]), so that a watchdog can see the one thing that must never be: a parked thread with
//! runnable tasks.
//!
//! **Yielding does not poll IO.** Only a timer in the future does, so a turn is a timer of 1 µs
//! (one of 0 starves sockets). Whether the reactor had a turn of its own since is read from the
//! executor's run time, which it only moves between two turns.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use glommio::timer::Timer;
use glommio::{Latency, Shares, TaskQueueHandle};

use crate::env::activity::{Activity, Tracked};
use crate::env::calls::{self, Apart, millis};
use crate::env::random::Random;
use crate::env::threads::Startup;
use crate::env::{Entry, Env, Open, PagedFile, Queue, Space};
use crate::time::{Clock, Instant, Timestamp};

mod file;
mod probe;
pub mod start;
#[cfg(test)]
mod tests;

pub use crate::env::threads::{ShardOptions, Shards, StartError};
pub use file::{UringBlock, UringFile, UringRead};
pub use start::{run, start_shards};

use probe::Probe;

/// How long the tasks of a shard may work before [`Env::turn`] gives the reactor a turn. At this
/// value the turns cost 8 % of the work (40–60 µs each).
const TURN_BUDGET: Duration = Duration::from_micros(500);

/// The timer that makes a turn. Not zero: a timer that has already expired starves sockets.
const TURN_TIMER: Duration = Duration::from_micros(1);

/// One shard's environment. A clone is a pointer; it never leaves its thread.
#[derive(Clone)]
pub struct UringEnv(Rc<Shard>);

/// The state that all clones share.
struct Shard {
    index: usize,
    shards: usize,
    /// Zero of the monotonic clock, the same in every shard of a start.
    origin: std::time::Instant,
    activity: std::sync::Arc<Activity>,
    queues: [TaskQueueHandle; 4],
    random: Random,
    /// The executor's run time when [`Env::turn`] last saw it change, and when that was.
    turn_seen: Cell<Duration>,
    turn_since: Cell<Instant>,
    /// Devices (`st_dev`) whose direct IO is known, or being found out.
    probes: RefCell<BTreeMap<u64, Probe>>,
    /// Whether `/proc/self/fd` is there, so that an open file can be opened a second time.
    proc_fd: bool,
    clock: Cell<Clock>,
}

impl UringEnv {
    /// Creates the environment of the executor that runs on this thread.
    fn new(startup: Startup, random: Random) -> UringEnv {
        let executor = glommio::executor();
        // Shares are out of 1,000: work for clients goes first, background work last.
        let queue = |shares, name| {
            executor.create_task_queue(Shares::Static(shares), Latency::NotImportant, name)
        };
        UringEnv(Rc::new(Shard {
            index: startup.index,
            shards: startup.shards,
            origin: startup.origin,
            activity: startup.activity,
            queues: [
                queue(1_000, "request"),
                queue(800, "replication"),
                queue(1_000, "storage"),
                queue(100, "background"),
            ],
            random,
            turn_seen: Cell::new(Duration::ZERO),
            turn_since: Cell::new(Instant::ZERO),
            probes: RefCell::new(BTreeMap::new()),
            proc_fd: Path::new("/proc/self/fd").is_dir(),
            clock: Cell::default(),
        }))
    }

    /// Which shard this is, `0..shards`.
    pub fn shard(&self) -> usize {
        self.0.index
    }

    /// How many shards were started together.
    pub fn shards(&self) -> usize {
        self.0.shards
    }

    /// The counters that this shard publishes for the watchdog.
    pub fn activity(&self) -> &std::sync::Arc<Activity> {
        &self.0.activity
    }

    /// Whether files in `dir` bypass the page cache. `false` where the file system refuses
    /// `O_DIRECT` (or is memory): everything keeps its meaning there, through buffered IO.
    pub async fn direct_io(&self, dir: &Path) -> io::Result<bool> {
        probe::direct_io(self, dir).await
    }
}

impl Env for UringEnv {
    type File = UringFile;
    type Paged = PagedFile<Glommio>;

    fn now(&self) -> Instant {
        let nanos = self.0.origin.elapsed().as_nanos();
        Instant::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    fn clock(&self) -> Clock {
        self.0.clock.get()
    }

    fn set_clock(&self, clock: Clock) {
        self.0.clock.set(clock);
    }

    fn own_wall(&self) -> Timestamp {
        millis(SystemTime::now())
    }

    async fn sleep_until(&self, at: Instant) {
        let wait = at.since(self.now());
        if !wait.is_zero() {
            Timer::new(wait).await;
        }
    }

    fn spawn(&self, queue: Queue, task: impl Future<Output = ()> + 'static) {
        let queue = self.0.queues[match queue {
            Queue::Request => 0,
            Queue::Replication => 1,
            Queue::Storage => 2,
            Queue::Background => 3,
        }];
        glommio::spawn_local_into(Tracked::new(self.0.activity.clone(), task), queue)
            .expect("the shard's queues live as long as its executor")
            .detach();
    }

    async fn turn(&self) {
        let (shard, now) = (&self.0, self.now());
        let run_time = glommio::executor().executor_stats().total_runtime();
        if run_time != shard.turn_seen.get() {
            // The reactor had a turn since the last call, so the budget restarts.
            shard.turn_seen.set(run_time);
            shard.turn_since.set(now);
        } else if now.since(shard.turn_since.get()) >= TURN_BUDGET {
            Timer::new(TURN_TIMER).await;
        }
    }

    async fn apart<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        Glommio::apart(work).await
    }

    fn random(&self) -> u64 {
        self.0.random.next()
    }

    fn block(&self, len: usize) -> UringBlock {
        UringBlock::new(len)
    }

    async fn open(&self, path: &Path, how: Open) -> io::Result<UringFile> {
        file::open(self, path, how).await
    }

    fn open_paged(&self, path: &Path, how: Open) -> io::Result<PagedFile<Glommio>> {
        PagedFile::open(path, how)
    }

    calls::on_paths!(Glommio);
}

/// The blocking threads of glommio's executor.
pub struct Glommio;

impl Apart for Glommio {
    async fn apart<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
        glommio::executor().spawn_blocking(call).await
    }

    fn begin(call: impl FnOnce() + Send + 'static) {
        glommio::spawn_local(Self::apart(call)).detach();
    }
}

/// Makes a call about a path that io_uring has no operation for.
async fn on_path<T: Send + 'static>(
    path: &Path,
    call: impl FnOnce(PathBuf) -> T + Send + 'static,
) -> T {
    calls::on_path::<Glommio, T>(path, call).await
}

/// The error of the kernel inside glommio's: its own conversion keeps the kind but loses the
/// number.
pub fn os_error<T>(error: glommio::GlommioError<T>) -> io::Error {
    match error {
        glommio::GlommioError::IoError(error) => error,
        glommio::GlommioError::EnhancedIoError { source, .. } => source,
        other => io::Error::from(other),
    }
}
