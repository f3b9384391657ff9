//! The real world of a shard on epoll: tokio's single-threaded runtime, the page cache, and blocking
//! threads for what waits for a device. It needs nothing that a container may forbid.
//!
//! Timers are accurate to a millisecond. Tasks of all queues take turns: a long-running task yields
//! through [`Env::turn`].

use std::cell::Cell;
use std::future::Future;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use crate::env::activity::{Activity, Tracked};
use crate::env::calls::{self, Apart, millis};
use crate::env::random::Random;
use crate::env::threads::Startup;
use crate::env::{Entry, Env, Open, PagedFile, Queue, Space};
use crate::time::{Clock, Instant, Timestamp};

mod file;
mod start;
mod timers;

pub use file::{EpollBlock, EpollFile};
pub use start::{run, start_shards};
use timers::Timers;

/// How long the tasks of a shard may work before [`Env::turn`] lets sockets and timers through.
const TURN_BUDGET: Duration = Duration::from_micros(500);

/// One shard's environment. A clone is a pointer; it never leaves its thread.
#[derive(Clone)]
pub struct EpollEnv(Rc<Shard>);

/// The state that all clones share.
struct Shard {
    index: usize,
    shards: usize,
    /// Zero of the monotonic clock, the same in every shard of a start.
    origin: std::time::Instant,
    activity: std::sync::Arc<Activity>,
    random: Random,
    /// How often the thread had slept when [`Env::turn`] last looked, and since when it has worked.
    turn_seen: Cell<u64>,
    turn_since: Cell<Instant>,
    clock: Cell<Clock>,
    timers: Rc<Timers>,
}

impl EpollEnv {
    fn new(startup: Startup, random: Random) -> EpollEnv {
        EpollEnv(Rc::new(Shard {
            index: startup.index,
            shards: startup.shards,
            origin: startup.origin,
            activity: startup.activity,
            random,
            turn_seen: Cell::new(0),
            turn_since: Cell::new(Instant::ZERO),
            clock: Cell::default(),
            timers: Rc::default(),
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
}

/// The time since the zero of the clock.
fn since(origin: std::time::Instant) -> Instant {
    Instant::from_nanos(u64::try_from(origin.elapsed().as_nanos()).unwrap_or(u64::MAX))
}

/// The blocking threads of tokio's runtime.
pub struct Tokio;

impl Apart for Tokio {
    async fn apart<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
        match tokio::task::spawn_blocking(call).await {
            Ok(done) => done,
            Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
        }
    }

    fn begin(call: impl FnOnce() + Send + 'static) {
        drop(tokio::task::spawn_blocking(call));
    }
}

impl Env for EpollEnv {
    type File = EpollFile;
    type Paged = PagedFile<Tokio>;

    fn now(&self) -> Instant {
        since(self.0.origin)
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
        let origin = self.0.origin;
        if at > since(origin) {
            self.0.timers.wait(at, move || since(origin)).await;
        }
    }

    fn spawn(&self, _queue: Queue, task: impl Future<Output = ()> + 'static) {
        drop(tokio::task::spawn_local(Tracked::new(self.0.activity.clone(), task)));
    }

    async fn turn(&self) {
        let (shard, now, slept) = (&self.0, self.now(), start::sleeps());
        if slept != shard.turn_seen.get() {
            shard.turn_seen.set(slept);
            shard.turn_since.set(now);
        } else if now.since(shard.turn_since.get()) >= TURN_BUDGET {
            // The runtime looks at sockets and timers before it comes back here.
            tokio::task::yield_now().await;
            shard.turn_since.set(self.now());
        }
    }

    async fn apart<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        Tokio::apart(work).await
    }

    fn random(&self) -> u64 {
        self.0.random.next()
    }

    fn block(&self, len: usize) -> EpollBlock {
        EpollBlock::new(len)
    }

    async fn open(&self, path: &Path, how: Open) -> io::Result<EpollFile> {
        EpollFile::open(path, how).await
    }

    fn open_paged(&self, path: &Path, how: Open) -> io::Result<PagedFile<Tokio>> {
        PagedFile::open(path, how)
    }

    calls::on_paths!(Tokio);
}
