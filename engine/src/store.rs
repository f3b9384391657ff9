//! The front door of the engine: [`Store`].

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use derive_where::derive_where;

use crate::backlog::Backlog;
use crate::cache::Cache;
use crate::checkpoint::SLOTS;
use crate::config::LogConfig;
use crate::env::real::RealEnv;
use crate::env::{Env, ErrorClass, Queue};
use crate::ids::TopicPartition;
use crate::iosched::IoScheduler;
use crate::journal::{self, Journal, Outcome, Replayed};
use crate::log::recovery::Expected;
use crate::log::{Disk, Log, Shared, WritePath, Writeback};
use crate::meter::Meter;
pub use crate::segment::CREATED_FILE;
use crate::segment::parse_log_name;
use crate::wait::Semaphore;

mod error;
mod options;
mod records;

pub use crate::meter::Routing;
pub use crate::mutants::store::StoreMutant;
pub use crate::usage::{Figure, Usage};
pub use error::StoreError;
pub use options::Share;
pub use options::{IoMode, StoreOptions};
pub use records::{OwnedRecord, StoreLog};

/// The file in which the owner of a named log may store its settings.
pub const SETTINGS_FILE: &str = "log.settings";

/// Whether a file with this name shows that its directory is a log.
pub fn is_log_file(name: &str) -> bool {
    parse_log_name(name).is_some()
        || SLOTS.contains(&name)
        || [CREATED_FILE, SETTINGS_FILE].contains(&name)
}

/// How often a journal that has found no room tries again.
const START_PAUSE: Duration = Duration::from_millis(250);

/// The errors of syncing a directory that is forbidden, or on a file system that takes no writes.
const UNWRITABLE: [io::ErrorKind; 3] = [
    io::ErrorKind::PermissionDenied,
    io::ErrorKind::ReadOnlyFilesystem,
    io::ErrorKind::InvalidInput,
];

/// One shard's part of a data directory: its journal, its cache, the writes of its logs, and their back-pressure.
/// Cloning shares it.
///
/// ```
/// use engine::ids::Offset;
/// use engine::{Store, StoreError};
///
/// let dir = tempfile::tempdir()?;
/// engine::run(async |env| {
///     let store = Store::open(&env, dir.path()).await?;
///     let log = store.log("greetings").await?;
///     log.append(["one", "two"]).await?;
///     log.sync().await?;
///     assert_eq!(log.read(Offset::ZERO).await?.len(), 2);
///     store.close().await
/// })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// A record that was synced is there at the next [`Store::open`], however the program has ended.
#[derive_where(Clone)]
pub struct Store<E: Env = RealEnv>(Rc<Inner<E>>);

struct Inner<E: Env> {
    env: E,
    dir: PathBuf,
    options: StoreOptions,
    shared: Shared<E>,
    usage: Arc<Usage>,
    phase: Cell<Phase>,
    has_crashed: Cell<bool>,
    /// The bytes of the directory's journals, and those of a part of this one. Known once it has started.
    journal_bytes: Cell<(u64, u64)>,
    /// The journals that it has found damaged.
    damaged: RefCell<Vec<String>>,
    /// The logs that were opened by name.
    logs: RefCell<BTreeMap<String, Log<E>>>,
    /// One change of the phase or of the logs at a time.
    turns: Semaphore,
}

/// The phases only follow each other in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Phase {
    New,
    Replayed,
    Started,
    Closed,
}

/// Runs `body` on the calling thread as one shard: on io_uring, or on epoll where that is forbidden. When it returns,
/// all tasks are dropped. A store that is still open then ends as in a crash, and its directory can be opened again.
pub fn run<T>(body: impl AsyncFnOnce(RealEnv) -> Result<T, StoreError>) -> Result<T, StoreError> {
    use crate::env::real::{self, Runtime, StartError};
    let body = Cell::new(Some(body));
    let start = |runtime| {
        real::run(runtime, |env| {
            env.clean_up_at_end();
            body.take().expect("it runs once")(env)
        })
    };
    match start(Runtime::Uring) {
        Err(StartError::Executor { source, .. }) => {
            tracing::warn!(error = %source, "io_uring cannot be used; this shard runs on epoll");
            start(Runtime::Epoll)?
        }
        ran => ran?,
    }
}

/// Starts a journal as soon as its volume has room.
async fn start_with_room<E: Env>(env: E, journal: Journal<E>, disk: Disk) {
    while !disk.has_failed() {
        env.sleep_until(env.now().after(START_PAUSE)).await;
        match journal.start().await {
            Ok(()) => return disk.look_again(),
            Err(error) if ErrorClass::of(&error) != ErrorClass::Device => {}
            Err(error) => disk.fail(&format!("starting a journal: {error}")),
        }
    }
}

impl<E: Env> Store<E> {
    /// Opens a directory with the default options, or creates it. After a crash this restores its logs.
    pub async fn open(env: &E, dir: impl AsRef<Path>) -> Result<Store<E>, StoreError> {
        Store::open_with(env, dir, StoreOptions::default()).await
    }

    /// The same with other options. Fails with [`StoreError::Damaged`] once if synced records may be lost.
    pub async fn open_with(
        env: &E,
        dir: impl AsRef<Path>,
        options: StoreOptions,
    ) -> Result<Store<E>, StoreError> {
        let store = Store::new(env, dir.as_ref(), options);
        store.finish_opening().await.map(|()| store)
    }

    /// Does the steps of [`Store::open_with`] that a [new](Store::new) store has not done yet.
    pub async fn finish_opening(&self) -> Result<(), StoreError> {
        self.replay().await?;
        if self.has_lost_records() {
            self.acknowledge_loss().await?;
            return Err(StoreError::Damaged { dir: self.0.dir.join(journal::DIR) });
        }
        self.start().await?;
        self.sync_ancestors().await.map_err(self.failed("syncing the directories above"))
    }

    /// Makes the directory itself survive a power cut. This process may have created it, or one that was killed.
    async fn sync_ancestors(&self) -> io::Result<()> {
        for above in self.0.dir.ancestors().skip(1) {
            let above = if above.as_os_str().is_empty() { Path::new(".") } else { above };
            match self.0.env.sync_dir(above).await {
                // The program has created nothing there.
                Err(error) if UNWRITABLE.contains(&error.kind()) => break,
                synced => synced?,
            }
        }
        Ok(())
    }

    /// A store that has not touched its directory yet, for a program with [several shards](StoreOptions::shard).
    /// All of them [`replay`](Store::replay) side by side. When the last has finished, each may [`start`](Store::start).
    pub fn new(env: &E, dir: &Path, options: StoreOptions) -> Store<E> {
        let (index, count) = options.shard;
        assert!(index < count, "shard {index} is not one of {count}");
        let disk = Disk::sharing(options.volume.clone());
        let shared = Shared::new(disk, options.bounds);
        Store(Rc::new(Inner {
            env: env.clone(),
            dir: dir.to_owned(),
            shared,
            options,
            usage: Arc::default(),
            phase: Cell::new(Phase::New),
            has_crashed: Cell::new(false),
            journal_bytes: Cell::default(),
            damaged: RefCell::default(),
            logs: RefCell::default(),
            turns: Semaphore::default(),
        }))
    }

    /// Restores the logs from this shard's share of the directory's journals, unless it has done so. An earlier
    /// process may have had any number of shards.
    pub async fn replay(&self) -> Result<Replayed, StoreError> {
        let Inner { env, dir, options, phase, .. } = &*self.0;
        let _turn = self.0.turns.take().await;
        if phase.get() >= Phase::Replayed {
            return Ok(Replayed::default());
        }
        let (index, count) = options.shard;
        let is_own = |name: &str| name.parse::<usize>().unwrap_or(0) % count == index;
        // The cache is still empty. A run of pieces is copied twice on its way to the segment.
        let window_bytes = journal::WINDOW_BYTES_MAX.min(options.cache_bytes / 3);
        let terms =
            journal::Terms { window_bytes, awaits_lost_segments: options.awaits_lost_segments };
        let recovered = journal::recover(env, dir, terms, is_own).await;
        let Outcome { replayed, damaged, has_crashed } =
            recovered.map_err(self.failed("replaying the journal in"))?;
        self.0.damaged.replace(damaged);
        self.0.has_crashed.set(has_crashed);
        self.shared().follows_clean_stop.set(!has_crashed);
        phase.set(Phase::Replayed);
        Ok(replayed)
    }

    /// Whether the replay has found a journal that was not closed. Damage to its last frame looks like a torn write,
    /// so only another copy can prove that the logs are complete.
    pub fn has_crashed(&self) -> bool {
        self.0.has_crashed.get()
    }

    /// Whether the replay has found a damaged frame before valid ones, so that any log may lack synced records.
    /// Each later replay says so too, until [`Store::acknowledge_loss`].
    pub fn has_lost_records(&self) -> bool {
        !self.0.damaged.borrow().is_empty()
    }

    /// Records that the program has acted on [`Store::has_lost_records`].
    pub async fn acknowledge_loss(&self) -> Result<(), StoreError> {
        let damaged = self.0.damaged.take();
        let removed = journal::acknowledge_loss(&self.0.env, &self.0.dir, &damaged).await;
        removed.map_err(self.failed("removing a note in"))
    }

    /// Starts the journal, after which logs may be opened. On a volume without room for even its header they refuse
    /// batches, until the journal has found that room.
    pub async fn start(&self) -> Result<(), StoreError> {
        self.replay().await?;
        let _turn = self.0.turns.take().await;
        if self.0.phase.get() >= Phase::Started {
            return self.ensure_started();
        }
        self.build_write_path().await.map_err(self.failed("starting the journal in"))?;
        self.0.phase.set(Phase::Started);
        Ok(())
    }

    /// Gives the logs their back-pressure, their cache, the order of their writes, and their journal.
    async fn build_write_path(&self) -> io::Result<()> {
        let Inner { env, dir, options, shared, usage, .. } = &*self.0;
        env.create_dir(dir).await?;
        env.add_volume(dir).await?;
        let space = env.space(dir).await?;
        let (limits, sizes) = options.sized(space, usage);
        self.0.journal_bytes.set((options.journals_bytes(space), limits.part_bytes));
        let backlog =
            Backlog::new(&shared.disk, limits.waiting_bytes_max, options.cache_bytes / 4 * 3);
        let scheduler = options.volume.scheduler();
        env.pace_reads(dir, scheduler);
        let meter = Rc::new(Meter::new(env, scheduler.clone(), backlog.clone(), options.routing));
        let device = journal::Device { disk: shared.disk.clone(), backlog: backlog.clone(), meter };
        let journal = Journal::new(env, (dir, options.shard.0), &device, (limits, sizes));
        options.share.inspect(|share| self.fit_journal(&journal, share));
        match journal.start().await {
            Err(error) if ErrorClass::of(&error) == ErrorClass::Full => {
                tracing::warn!(dir = %dir.display(),
                    "there is no room for a journal, and records are refused until there is");
                env.spawn(
                    Queue::Storage,
                    start_with_room(env.clone(), journal.clone(), shared.disk.clone()),
                );
            }
            started => started?,
        }
        let cache = Cache::new(env, options.cache_bytes, &backlog, usage);
        let is_direct = journal.is_direct() && env.prefers_direct_io(dir);
        let writeback = Writeback::new(env, cache, is_direct);
        if is_direct {
            scheduler.allow_direct_reads();
        }
        let (meter, settings) = (device.meter, options.write_behind);
        shared.attach(WritePath { journal, writeback, meter, settings });
        options.share.inspect(|share| self.set_share(share));
        Ok(())
    }

    /// Changes the limits of a store that has started.
    pub fn set_share(&self, share: &Share) {
        let shared = self.shared();
        let Some(WritePath { journal, writeback, .. }) = shared.write_path() else { return };
        self.fit_journal(journal, share);
        shared.share_files(share.old_files_max, share.written_files_max);
        writeback.backlog.resize(share.waiting_bytes_max, share.cache_bytes / 4 * 3);
        writeback.cache.set_capacity(share.cache_bytes);
        if share.is_parked {
            writeback.cache.release();
        }
    }

    fn fit_journal(&self, journal: &Journal<E>, share: &Share) {
        let (all, part_bytes) = self.0.journal_bytes.get();
        journal.resize(options::parts_max(all / share.stores as u64, part_bytes), share.is_parked);
    }

    /// Opens the log in the subdirectory `name`, or creates it. A log that this store has opened before keeps its
    /// settings, and any other has the defaults. Fails with [`StoreError::Open`] if a segment is missing or short.
    pub async fn log(&self, name: &str) -> Result<StoreLog<E>, StoreError> {
        self.open_log(name, None).await
    }

    /// Like [`Store::log`], with these settings. A log that is open already takes them, and is shared.
    pub async fn log_with(&self, name: &str, config: LogConfig) -> Result<StoreLog<E>, StoreError> {
        self.open_log(name, Some(Rc::new(config))).await
    }

    async fn open_log(
        &self,
        name: &str,
        config: Option<Rc<LogConfig>>,
    ) -> Result<StoreLog<E>, StoreError> {
        let logs = &self.0.logs;
        let _turn = self.0.turns.take().await;
        self.ensure_started()?;
        let known = logs.borrow().get(name).cloned();
        let config = config.or_else(|| known.as_ref().map(Log::config)).unwrap_or_default();
        if let Some(log) = known {
            if log.is_open() {
                log.configure(config);
                return Ok(StoreLog::new(log));
            }
            // Its tasks must have ended. Opening reports a failed device.
            let _ = log.close().await;
        }
        let log = self.open_unlisted(name, config, Expected::default()).await?;
        logs.borrow_mut().insert(name.to_owned(), log.log().clone());
        Ok(log)
    }

    /// The directory of the log with this name. Fails if no log can have the name.
    pub fn dir_of(&self, name: &str) -> Result<PathBuf, StoreError> {
        let is_plain = matches!(Path::new(name).components().next(), Some(Component::Normal(it)) if it == name);
        if !is_plain || name == journal::DIR {
            return Err(StoreError::Name { name: name.to_owned() });
        }
        Ok(self.0.dir.join(name))
    }

    /// Opens or creates a log that is not open, and that the caller is going to close. Several such calls may overlap.
    pub async fn open_unlisted(
        &self,
        name: &str,
        config: Rc<LogConfig>,
        expected: Expected,
    ) -> Result<StoreLog<E>, StoreError> {
        let (Inner { env, shared, .. }, dir) = (&*self.0, self.dir_of(name)?);
        self.ensure_started()?;
        let identity = TopicPartition::NAMED;
        let (log, recovered) =
            match Log::open_verified(env, &dir, identity, config, shared, expected).await {
                Ok(opened) => opened,
                Err(source) => return Err(StoreError::Open { dir, source }),
            };
        if recovered.has_cut_copy
            && let Err(source) = log.finish_exact_cut().await
        {
            // The next opening tries again.
            let _ = log.close().await;
            return Err(StoreError::Open { dir, source });
        }
        Ok(StoreLog::new(log))
    }

    /// The state that its logs share, for a program that opens them with [`Log::open`] and closes them itself.
    /// It must do so only after [`Store::start`]. The leader epochs of such a log must never fall: reads check them.
    pub fn shared(&self) -> &Shared<E> {
        &self.0.shared
    }

    /// Whether its segments are written by direct I/O. Known once it has started.
    pub fn is_direct(&self) -> bool {
        self.0.shared.write_path().is_some_and(|it| it.writeback.is_direct)
    }

    /// The scheduler of its device, which has the totals of all stores there; may be read on any thread.
    pub fn scheduler(&self) -> &Arc<IoScheduler> {
        self.0.options.volume.scheduler()
    }

    /// Its memory and disk space, and the hits of its cache; may be read on any thread.
    pub fn usage(&self) -> &Arc<Usage> {
        &self.0.usage
    }

    /// Closes the logs that were opened by name, and then the journal. The next opening has nothing to replay.
    pub async fn close(&self) -> Result<(), StoreError> {
        let _turn = self.0.turns.take().await;
        if self.0.phase.replace(Phase::Closed) != Phase::Started {
            return Ok(());
        }
        let mut closed = Ok(());
        for log in self.0.logs.take().into_values() {
            closed = closed.and(log.close().await.map_err(StoreError::io("closing", log.dir())));
        }
        if let Some(journal) = self.0.shared.journal() {
            closed =
                closed.and(journal.close().await.map_err(self.failed("closing the journal in")));
        }
        self.0.shared.write_path().inspect(|it| it.writeback.cache.release());
        closed
    }

    fn ensure_started(&self) -> Result<(), StoreError> {
        match self.0.phase.get() {
            Phase::Started => Ok(()),
            _ => Err(StoreError::NotOpen { dir: self.0.dir.clone() }),
        }
    }

    fn failed(&self, action: &'static str) -> impl FnOnce(io::Error) -> StoreError {
        StoreError::io(action, &self.0.dir)
    }
}
