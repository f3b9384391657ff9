//! The real world of a shard: an event loop ([`Runtime`]), the page cache, and blocking threads for
//! the calls that the loop cannot make without waiting.
//!
//! The event loop is a value and no type, so that the broker is compiled once. Only timers, tasks,
//! turns, sockets and the submission of file operations differ between the two loops.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, io};

use nix::libc;
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit};
use nix::sys::statvfs::{Statvfs, fstatvfs, statvfs};

use super::activity::{Activity, Tracked};
use super::{Entry, Env, Open, Queue, Space};
use crate::iosched::IoScheduler;
use crate::time::{Clock, Instant, Steady, Timestamp};

mod device;
mod direct;
mod epoll;
mod file;
mod line;
mod lock;
mod paced;
pub mod permissions;
mod pools;
mod processors;
mod quota;
mod ring;
mod syscalls;
#[cfg(test)]
mod tests;
mod threads;
mod timers;
pub mod uring;

use device::{Device, Mount};
pub use file::{DEVICES, Devices, RealFile};
use line::RunQueue;
pub use lock::{DataLock, LOCK_FILE, LockError};
pub use ring::{Posted, Ring};
use threads::Startup;
pub use threads::{ShardOptions, Shards, StartError, run, start_shards};
use timers::Timers;

/// How long the tasks of a shard may work before [`Env::maybe_yield`] lets sockets and timers through.
const TURN_BUDGET: Duration = Duration::from_micros(500);

/// The event loop of a shard. On both, tasks of [`Queue::Request`] and [`Queue::Background`] may wait in line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Runtime {
    /// tokio on epoll. No container forbids it. Blocking threads do its file operations. Timers are
    /// accurate to a millisecond.
    #[default]
    Epoll,
    /// glommio on io_uring: see [`uring`].
    Uring,
}

impl std::fmt::Display for Runtime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Runtime::Epoll => "epoll",
            Runtime::Uring => "io_uring",
        })
    }
}

/// One shard's environment. A clone is a pointer; it never leaves its thread.
#[derive(Clone)]
pub struct RealEnv(Rc<Shard>);

/// The state that all clones share.
struct Shard {
    startup: Startup,
    tasks: Tasks,
    line: RunQueue,
    clock: Cell<Clock>,
    steady: Cell<Option<Steady>>,
    /// The loop's count of its turns when [`Env::maybe_yield`] last saw it change, and when that was.
    turn: Cell<(u64, Instant)>,
    /// The log directories: see [`Env::add_volume`].
    volumes: RefCell<Vec<(PathBuf, Rc<Device>)>>,
    /// For all other paths.
    elsewhere: Rc<Device>,
}

/// The state that each event loop needs for its tasks.
enum Tasks {
    Epoll(Rc<Timers>),
    Uring(Rc<uring::Reactor>),
}

impl RealEnv {
    /// Creates the environment of the event loop that runs on this thread.
    fn new(startup: Startup, tasks: Tasks) -> RealEnv {
        RealEnv(Rc::new(Shard {
            tasks,
            line: RunQueue::default(),
            clock: Cell::default(),
            steady: Cell::default(),
            turn: Cell::new((0, Instant::ZERO)),
            volumes: RefCell::default(),
            elsewhere: Rc::new(Device::new(&startup.pools.elsewhere, startup.index)),
            startup,
        }))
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
        self.ring().map_or(Runtime::Epoll, |_| Runtime::Uring)
    }

    /// Its ring, on [`Runtime::Uring`].
    pub fn ring(&self) -> Option<&Ring> {
        match &self.0.tasks {
            Tasks::Epoll(_) => None,
            Tasks::Uring(reactor) => Some(&reactor.ring),
        }
    }

    /// Has the tasks that start from now on dropped when the shard ends, with all that they hold. It is for a process
    /// that outlives its shards, and costs a little for each task. On epoll that happens anyway.
    pub fn clean_up_at_end(&self) {
        if let Tasks::Uring(reactor) = &self.0.tasks {
            reactor.clean_up_at_end();
        }
    }

    /// Whether one of the log directories has synced just now, for any shard. Long work then has to give way.
    pub fn is_syncing(&self) -> bool {
        let now = self.now();
        self.0.volumes.borrow().iter().any(|(_, device)| device.pacer(now).is_some())
    }

    /// While they do, waits until the loop has looked at sockets and timers. For the steps of a long send.
    pub async fn yield_to_syncs(&self) {
        if self.is_syncing() {
            Box::pin(line::look(self, false)).await;
        }
    }

    /// Waits until the loop has submitted all operations, and has looked for completions and timers. It does not sleep meanwhile.
    pub async fn next_turn(&self) {
        line::look(self, false).await;
    }

    fn spawn_boxed(&self, queue: Queue, task: Pin<Box<dyn Future<Output = ()>>>) {
        let task = Tracked::new(self.activity().clone(), task);
        self.launch(line::watched(self.clone(), queue, task));
    }

    /// Gives a task to the event loop as it is.
    fn launch(&self, task: impl Future<Output = ()> + 'static) {
        match &self.0.tasks {
            Tasks::Epoll(..) => drop(tokio::task::spawn_local(task)),
            Tasks::Uring(reactor) => reactor.spawn(task),
        }
    }

    /// Whether the tasks have worked for their budget since the loop last looked at sockets and timers.
    fn is_turn_due(&self) -> bool {
        let ((seen, since), now) = (self.0.turn.get(), self.now());
        let turns = match &self.0.tasks {
            Tasks::Epoll(..) => epoll::sleeps(),
            Tasks::Uring(reactor) => reactor.turns.value(),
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

    fn device_of(&self, path: &Path) -> Rc<Device> {
        let volumes = self.0.volumes.borrow();
        let above = volumes.iter().filter(|(dir, _)| path.starts_with(dir));
        let nearest = above.max_by_key(|(dir, _)| dir.as_os_str().len());
        nearest.map_or(&self.0.elsewhere, |(_, device)| device).clone()
    }

    /// Makes a call about a path on a blocking thread.
    async fn on_path<T: Send + 'static>(
        &self,
        path: &Path,
        call: impl FnOnce(PathBuf) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let path = path.to_owned();
        self.device_of(&path).run(self.now(), move || call(path)).await
    }
}

impl Env for RealEnv {
    type File = RealFile;

    #[inline]
    fn now(&self) -> Instant {
        since(self.0.startup.origin)
    }

    fn clock(&self) -> Clock {
        self.0.clock.get()
    }

    fn set_clock(&self, clock: Clock) {
        self.0.clock.set(clock);
    }

    fn steady(&self) -> Option<Steady> {
        self.0.steady.get()
    }

    fn set_steady(&self, steady: Steady) {
        self.0.steady.set(Some(steady));
    }

    fn own_wall(&self) -> Timestamp {
        millis(SystemTime::now())
    }

    async fn sleep_until(&self, at: Instant) {
        let (origin, wait) = (self.0.startup.origin, at.since(self.now()));
        match &self.0.tasks {
            _ if wait.is_zero() => {}
            Tasks::Epoll(timers) => timers.wait_on_epoll(at, move || since(origin)).await,
            Tasks::Uring(reactor) => reactor.timers.wait(at).await,
        }
    }

    fn spawn(&self, queue: Queue, task: impl Future<Output = ()> + 'static) {
        self.spawn_boxed(queue, Box::pin(task));
    }

    async fn maybe_yield(&self) {
        if self.is_turn_due() {
            // Boxed, or a timer would be part of every future that takes turns.
            Box::pin(self.give_way()).await;
        }
    }

    fn task_group(&self) -> u64 {
        line::group()
    }

    fn set_task_group(&self, group: u64) {
        line::set_group(group);
    }

    async fn spawn_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        self.0.startup.pools.compute.run(work).await
    }

    fn processor_time() -> std::time::Duration {
        let clock = nix::time::ClockId::CLOCK_THREAD_CPUTIME_ID;
        clock.now().expect("Linux has this clock").into()
    }

    fn processor_wait() -> Option<Duration> {
        processors::wait_if_pinned()
    }

    #[inline]
    fn busy_since(&self, now: Instant) -> Instant {
        match &self.0.tasks {
            Tasks::Epoll(_) => line::entered_at().min(now),
            Tasks::Uring(reactor) => line::entered_at().min(reactor.busy_since.get()),
        }
    }

    #[inline]
    fn stalled(&self, now: Instant) -> Duration {
        match &self.0.tasks {
            Tasks::Epoll(_) => Duration::ZERO,
            Tasks::Uring(reactor) => reactor.stalled(now),
        }
    }

    #[inline]
    fn look_up_at(&self, at: Instant) {
        if let Tasks::Uring(reactor) = &self.0.tasks {
            reactor.awake_at.set(at);
        }
    }

    fn random(&self) -> u64 {
        rand::random()
    }

    async fn open_file(&self, path: &Path, how: Open) -> io::Result<RealFile> {
        let device = self.device_of(path);
        let file = match device.is_local().then(|| syscalls::open_cached(path, how)).flatten() {
            Some(opened) => opened?,
            None => self.on_path(path, move |path| syscalls::open(&path, how)).await?,
        };
        Ok(RealFile::new(self, device, file, how))
    }

    async fn create_empty(&self, path: &Path) -> io::Result<()> {
        self.on_path(path, |path| syscalls::open(&path, Open::Create).map(drop)).await
    }

    async fn add_volume(&self, path: &Path) -> io::Result<()> {
        if !self.0.volumes.borrow().iter().any(|(dir, _)| dir == path) {
            let device = Device::new(&self.0.startup.pools.of_device(path), self.shard());
            self.0.volumes.borrow_mut().push((path.to_owned(), Rc::new(device)));
            let devices = self.0.volumes.borrow().len() as u32 + 1;
            self.ring().inspect(|ring| ring.limit_workers(devices * device::WORKERS_MAX));
        }
        let device = self.device_of(path);
        if device.mount.get().is_none() {
            let mount = self.on_path(path, |path| Mount::open(&path)).await?;
            device.mount.get_or_init(|| Arc::new(mount));
        }
        Ok(())
    }

    fn pace_reads(&self, volume: &Path, scheduler: &Arc<IoScheduler>) {
        self.device_of(volume).scheduler.replace(Some(scheduler.clone()));
    }

    async fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.on_path(path, |path| permissions::create_dir(&path)).await
    }

    async fn list(&self, path: &Path) -> io::Result<Vec<Entry>> {
        self.on_path(path, entries).await
    }

    async fn names(&self, path: &Path) -> io::Result<Vec<String>> {
        let name = |entry: fs::DirEntry| entry.file_name().into_string().ok();
        let names =
            move |path| fs::read_dir(path)?.filter_map(|it| it.map(name).transpose()).collect();
        self.on_path(path, names).await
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

    async fn remove_tree(&self, path: &Path) -> io::Result<()> {
        match self.on_path(path, fs::remove_dir_all).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// A real fsync: what fdatasync means for a directory differs between file systems.
    async fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.on_path(path, |path| fs::File::open(path)?.sync_all()).await
    }

    async fn sync_volume(&self, path: &Path) -> io::Result<()> {
        self.add_volume(path).await?;
        let device = self.device_of(path);
        let mount = device.mount.get().expect("just added").clone();
        device.threads.run(move || Ok(nix::unistd::syncfs(&mount.dir)?)).await
    }

    fn is_volume_sync_reliable(&self, path: &Path) -> bool {
        self.device_of(path).mount.get().is_some_and(|mount| mount.is_syncfs_reliable())
    }

    fn prefers_direct_io(&self, path: &Path) -> bool {
        self.device_of(path).mount.get().is_some_and(|mount| mount.prefers_direct_io())
    }

    async fn space(&self, path: &Path) -> io::Result<Space> {
        let is_local = self.device_of(path).is_local();
        match is_local.then(|| syscalls::open_cached(path, Open::Read)).flatten() {
            Some(dir) => Ok(space_of(&fstatvfs(&dir?)?)),
            None => self.on_path(path, |path| Ok(space_of(&statvfs(&path)?))).await,
        }
    }
}

/// Raises a soft limit of the process to the hard one, and returns the resulting limit.
pub fn raise_limit(resource: Resource) -> u64 {
    let Ok((soft, hard)) = getrlimit(resource) else { return RLIM_INFINITY };
    if soft < hard && setrlimit(resource, hard, hard).is_err() {
        return soft;
    }
    hard
}

/// The major and minor version of Linux; zeros if they cannot be read.
fn kernel() -> (u32, u32) {
    let Ok(name) = nix::sys::utsname::uname() else { return (0, 0) };
    let release = name.release().to_string_lossy();
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map_while(|it| it.parse().ok());
    numbers.next().zip(numbers.next()).unwrap_or_default()
}

/// The time since the zero of the clock.
#[inline]
fn since(origin: Instant) -> Instant {
    Instant::from_nanos(monotonic().nanos().saturating_sub(origin.nanos()))
}

/// The system's monotonic clock. `std::time::Instant` reads the same one, through three more calls.
#[inline]
#[allow(unsafe_code)]
fn monotonic() -> Instant {
    // SAFETY: zeros are a time, and the call writes only that. Linux always has this clock.
    let now = unsafe {
        let mut now: libc::timespec = std::mem::zeroed();
        libc::clock_gettime(libc::CLOCK_MONOTONIC, &mut now);
        now
    };
    Instant::from_nanos(now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64)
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
        let described = entry.file_type().and_then(|kind| {
            let len = if kind.is_dir() { 0 } else { entry.metadata()?.len() };
            Ok(Entry { name, is_dir: kind.is_dir(), len })
        });
        match described {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            described => entries.push(described?),
        }
    }
    entries.sort();
    Ok(entries)
}
