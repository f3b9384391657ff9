//! The real world of a shard: an event loop ([`Runtime`]), the page cache, and blocking threads for
//! what waits for a device.
//!
//! The event loop is a value and no type, so that the broker is compiled once. Only timers, tasks,
//! turns and sockets differ between the two loops.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, io};

use nix::sys::statvfs::{Statvfs, statvfs};

use super::activity::{Activity, Tracked};
use super::{Entry, Env, Open, Queue, Space};
use crate::time::{Clock, Instant, Timestamp};

mod epoll;
mod file;
mod line;
#[cfg(test)]
mod tests;
mod threads;
mod timers;
pub mod uring;
mod write_back;

pub use file::{DEVICES, Devices, RealFile};
use line::Line;
use threads::Startup;
pub use threads::{ShardOptions, Shards, StartError, run, start_shards};
use timers::Timers;

/// How long the tasks of a shard may work before [`Env::turn`] lets sockets and timers through.
const TURN_BUDGET: Duration = Duration::from_micros(500);

/// Threads per shard for calls that may wait: two for flushes, which then share journal commits of
/// the file system, one for handshakes, six for long work ([`crate::log::Aside`]), and two for the
/// journal and short calls.
const BLOCKING_THREADS: usize = 11;

/// The event loop of a shard. On both, tasks of [`Queue::Request`] and [`Queue::Background`] may wait in line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Runtime {
    /// tokio on epoll. No container forbids it, and it needs a quarter less processor time. Timers are
    /// accurate to a millisecond.
    #[default]
    Epoll,
    /// glommio on io_uring: see [`uring`]. Each [`Queue`] has a share of the core.
    Uring,
}

/// A call for a blocking thread. It is boxed, so that each runtime compiles one kind of task for all.
type Call = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;

impl Runtime {
    /// Runs a call on one of the shard's blocking threads.
    async fn apart<T: Send + 'static>(self, call: impl FnOnce() -> T + Send + 'static) -> T {
        let done = self.call(Box::new(move || Box::new(call()))).await;
        *done.downcast().expect("the call returns a T")
    }

    async fn call(self, call: Call) -> Box<dyn Any + Send> {
        match self {
            Runtime::Epoll => (tokio::task::spawn_blocking(call).await)
                .unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic())),
            Runtime::Uring => glommio::executor().spawn_blocking(call).await,
        }
    }

    /// Starts a call on one of those threads without waiting for it.
    fn begin(self, call: impl FnOnce() + Send + 'static) {
        match self {
            Runtime::Epoll => drop(tokio::task::spawn_blocking(call)),
            Runtime::Uring => drop(glommio::spawn_local(self.apart(call)).detach()),
        }
    }
}

/// One shard's environment. A clone is a pointer; it never leaves its thread.
#[derive(Clone)]
pub struct RealEnv(Rc<Shard>);

/// The state that all clones share.
struct Shard {
    startup: Startup,
    tasks: Tasks,
    line: Line,
    clock: Cell<Clock>,
    /// The loop's count of its turns when [`Env::turn`] last saw it change, and when that was.
    turn: Cell<(u64, Instant)>,
    /// The directories whose volumes this shard has flushed.
    volumes: RefCell<BTreeMap<PathBuf, Arc<fs::File>>>,
}

/// The state that each event loop needs for its tasks.
enum Tasks {
    Epoll(Rc<Timers>),
    Uring(uring::Queues),
}

impl RealEnv {
    /// Creates the environment of the event loop that runs on this thread.
    fn new(startup: Startup) -> RealEnv {
        let tasks = match startup.runtime {
            Runtime::Epoll => Tasks::Epoll(Rc::default()),
            Runtime::Uring => Tasks::Uring(uring::Queues::new()),
        };
        let (clock, volumes, turn) =
            (Cell::default(), RefCell::default(), (0, Instant::ZERO).into());
        RealEnv(Rc::new(Shard { startup, tasks, line: Line::default(), clock, turn, volumes }))
    }

    /// Which shard this is, `0..shards`.
    pub fn shard(&self) -> usize {
        self.0.startup.index
    }

    /// How many shards were started together.
    pub fn shards(&self) -> usize {
        self.0.startup.shards
    }

    /// The counters that this shard publishes for the watchdog.
    pub fn activity(&self) -> &Arc<Activity> {
        &self.0.startup.activity
    }

    /// Its event loop.
    pub fn runtime(&self) -> Runtime {
        self.0.startup.runtime
    }

    fn spawn_boxed(&self, queue: Queue, task: Pin<Box<dyn Future<Output = ()>>>) {
        let task = Tracked::new(self.activity().clone(), task);
        self.launch(queue, line::watched(self.clone(), queue, task));
    }

    /// Gives a task to the event loop as it is.
    fn launch(&self, queue: Queue, task: impl Future<Output = ()> + 'static) {
        match &self.0.tasks {
            Tasks::Epoll(..) => drop(tokio::task::spawn_local(task)),
            Tasks::Uring(queues) => queues.spawn(queue, task),
        }
    }

    /// Whether the tasks have worked for their budget since the loop last looked at sockets and timers.
    fn is_turn_due(&self) -> bool {
        let ((seen, since), now) = (self.0.turn.get(), self.now());
        let turns = match self.0.tasks {
            Tasks::Epoll(..) => epoll::sleeps(),
            Tasks::Uring(_) => uring::run_time(),
        };
        if turns != seen {
            self.0.turn.set((turns, now));
        }
        turns == seen && now.since(since) >= TURN_BUDGET
    }

    /// How long the present budget has lasted.
    fn worked(&self) -> Duration {
        self.now().since(self.0.turn.get().1)
    }

    /// Waits until the loop has looked at sockets and timers.
    async fn give_way(&self) {
        line::give_way(self).await;
        self.begin_budget();
    }

    /// Begins a new budget, and returns the time.
    fn begin_budget(&self) -> Instant {
        let now = self.now();
        self.0.turn.set((self.0.turn.get().0, now));
        now
    }

    /// Makes a call about a path on a blocking thread.
    async fn on_path<T: Send + 'static>(
        &self,
        path: &Path,
        call: impl FnOnce(PathBuf) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let path = path.to_owned();
        self.apart(move || call(path)).await
    }
}

impl Env for RealEnv {
    type File = RealFile;

    fn now(&self) -> Instant {
        since(self.0.startup.origin)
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
        let (origin, wait) = (self.0.startup.origin, at.since(self.now()));
        match &self.0.tasks {
            _ if wait.is_zero() => {}
            Tasks::Epoll(timers) => timers.wait(at, move || since(origin)).await,
            Tasks::Uring(_) => uring::sleep(wait).await,
        }
    }

    fn spawn(&self, queue: Queue, task: impl Future<Output = ()> + 'static) {
        self.spawn_boxed(queue, Box::pin(task));
    }

    async fn turn(&self) {
        if self.is_turn_due() {
            // Boxed, or a timer would be part of every future that takes turns.
            Box::pin(self.give_way()).await;
        }
    }

    fn tenant(&self) -> u64 {
        line::tenant()
    }

    fn set_tenant(&self, tenant: u64) {
        line::set_tenant(tenant);
    }

    async fn apart<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        self.runtime().apart(work).await
    }

    fn processor_time() -> std::time::Duration {
        let clock = nix::time::ClockId::CLOCK_THREAD_CPUTIME_ID;
        clock.now().expect("Linux has this clock").into()
    }

    fn random(&self) -> u64 {
        rand::random()
    }

    fn open(&self, path: &Path, how: Open) -> io::Result<RealFile> {
        RealFile::open(self.runtime(), path, how)
    }

    async fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.on_path(path, fs::create_dir_all).await
    }

    async fn list(&self, path: &Path) -> io::Result<Vec<Entry>> {
        self.on_path(path, entries).await
    }

    async fn modified(&self, path: &Path) -> io::Result<Timestamp> {
        Ok(millis(self.on_path(path, fs::metadata).await?.modified()?))
    }

    async fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let to = to.to_owned();
        self.on_path(from, move |from| fs::rename(from, to)).await
    }

    async fn remove(&self, path: &Path) -> io::Result<()> {
        self.on_path(path, fs::remove_file).await
    }

    async fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.on_path(path, fs::remove_dir).await
    }

    /// A real fsync: what fdatasync means for a directory differs between file systems.
    async fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.on_path(path, |path| fs::File::open(path)?.sync_all()).await
    }

    /// The descriptor stays open. A new one would miss errors that another flush has reported.
    async fn sync_volume(&self, path: &Path) -> io::Result<()> {
        if !self.0.volumes.borrow().contains_key(path) {
            let volume = Arc::new(self.on_path(path, fs::File::open).await?);
            self.0.volumes.borrow_mut().insert(path.to_owned(), volume);
        }
        let volume = self.0.volumes.borrow()[path].clone();
        self.apart(move || Ok(nix::unistd::syncfs(&*volume)?)).await
    }

    async fn space(&self, path: &Path) -> io::Result<Space> {
        self.on_path(path, |path| Ok(space_of(&statvfs(&path)?))).await
    }
}

/// The time since the zero of the clock.
fn since(origin: std::time::Instant) -> Instant {
    Instant::from_nanos(u64::try_from(origin.elapsed().as_nanos()).unwrap_or(u64::MAX))
}

/// A time of the system in Kafka's milliseconds.
fn millis(at: SystemTime) -> Timestamp {
    Timestamp(match at.duration_since(UNIX_EPOCH) {
        Ok(after) => i64::try_from(after.as_millis()).unwrap_or(i64::MAX),
        Err(before) => -i64::try_from(before.duration().as_millis()).unwrap_or(i64::MAX),
    })
}

fn space_of(volume: &Statvfs) -> Space {
    let bytes = |blocks: u64| blocks.saturating_mul(volume.fragment_size());
    let space = Space {
        total_bytes: bytes(volume.blocks()),
        usable_bytes: bytes(volume.blocks_available()),
        total_files: volume.files(),
        usable_files: volume.files_available(),
    };
    space.after_files(0)
}

fn entries(path: PathBuf) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        let metadata = match entry.metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            metadata => metadata?,
        };
        let is_dir = metadata.is_dir();
        entries.push(Entry { name, is_dir, len: if is_dir { 0 } else { metadata.len() } });
    }
    entries.sort();
    Ok(entries)
}
