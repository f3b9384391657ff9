//! One shard of an engine: a [`Store`], and the open logs whose names fall to it. It lives on its own thread.

use std::cell::RefCell;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Barrier};

use engine::Store;
use engine::crc::crc32c;
use engine::env::real::RealEnv;
use engine::env::{Env, File, Open, Queue, Unsynced};
use engine::log::recovery::Expected;
use engine::store::{CREATED_FILE, SETTINGS_FILE, is_log_file};
use engine::time::Steady;
use engine::wait::{Semaphore, SemaphorePermit, Watch};
use futures_lite::future::or;
use futures_util::FutureExt;
use futures_util::stream::{self, StreamExt};

use crate::answer::{OnDrop, Reply};
use crate::error::{Cause, Error, ErrorKind, Result};
use crate::options::Budget;
use crate::settings::Settings;

mod busy_poll;
mod directory;
mod maintenance;
mod open_log;
mod pages;
pub(crate) mod running;
mod table;

use busy_poll::BusyPoll;
pub(crate) use directory::refuse_foreign;
pub use open_log::Durability;
pub(crate) use open_log::{LogId, OpenLog};
pub use pages::Position;
pub(crate) use pages::{Cursor, Page, Query};
use table::Table;
pub(crate) use table::Upcoming;

/// The shard, of so many, that owns the log with this name.
pub(crate) fn owner(name: &str, shards: usize) -> usize {
    crc32c(name.as_bytes()) as usize % shards
}

pub(crate) struct Shard {
    pub env: RealEnv,
    dir: PathBuf,
    /// The size of its file system.
    volume_bytes: u64,
    store: Store,
    logs: RefCell<Table>,
    /// A log is opened, configured or deleted under the lock that its name falls to. Their number bounds the descriptors for that.
    locks: Vec<Semaphore>,
    /// Rises to 1 when the shard begins to close.
    stopping: Watch,
    busy_poll: RefCell<BusyPoll>,
}

impl Shard {
    /// Replays this shard's part of the journals. Once all shards have done so, it starts its store.
    pub(crate) async fn open(
        env: RealEnv,
        dir: PathBuf,
        budget: Budget,
        replayed: &Barrier,
    ) -> Result<Rc<Shard>> {
        let Budget { store: mut options, logs_at_once, busy_poll } = budget;
        options.shard.0 = env.shard();
        let store = Store::new(&env, &dir, options);
        let replay = store.replay().await;
        // Nothing else runs on this thread yet.
        replayed.wait();
        replay.map_err(|error| error.at(&dir))?;
        if store.has_lost_records() {
            let cause = "a frame was damaged, so any log may lack records that were synced shortly before the crash. \
                         The others are restored. To accept that, remove the files here that end with .lost";
            return Err(Error::new(ErrorKind::Damaged, &dir.join(engine::journal::DIR), cause));
        }
        let space = env.space(&dir).await.map_err(|error| error.at(&dir))?;
        // Some file systems tell no size.
        let volume_bytes = Some(space.total_bytes).filter(|it| *it > 0).unwrap_or(u64::MAX);
        store.finish_opening().await.map_err(|error| error.at(&dir))?;
        // A wall clock that jumps ahead expires nothing.
        env.set_steady(Steady { at: env.now(), wall: env.wall() });
        let locks = Vec::from_iter((0..logs_at_once).map(|_| Semaphore::default()));
        let (logs, stopping) = Default::default();
        let busy_poll = BusyPoll::new(busy_poll).into();
        Ok(Rc::new(Shard { env, dir, volume_bytes, store, logs, locks, stopping, busy_poll }))
    }

    /// Begins the background work. That opens logs, so the replay must have succeeded on all shards.
    pub(crate) fn begin(self: &Rc<Self>) {
        self.env.spawn(Queue::Background, maintenance::run(self.clone()));
    }

    /// Does an append, and sends its result. A lone writer wakes up while the device works.
    pub(crate) async fn answer_append<T>(
        &self,
        reply: Reply<T>,
        mut append: Pin<&mut impl Future<Output = Result<T>>>,
    ) {
        let polled_for = self.busy_poll.borrow_mut().begin(self.env.now());
        match polled_for {
            None => reply.after(OnDrop::Cancel, append).await,
            Some(limit) => {
                // Waking a thread takes time, so the write goes first.
                let submitted = self.env.next_turn().map(|()| None);
                match or(append.as_mut().map(Some), submitted).await {
                    Some(result) => reply.send(result),
                    None => reply.announce(limit).after(OnDrop::Cancel, append).await,
                }
            }
        }
        self.busy_poll.borrow_mut().end(self.env.now());
    }

    /// Keeps the shard from sleeping while it polls for a lone writer. It never returns.
    pub(crate) async fn stay_awake<T>(&self) -> T {
        while self.busy_poll.borrow().polls(self.env.now()) {
            self.env.next_turn().await;
            if self.env.activity().runnable() == 0 {
                // The kernel's own threads, which complete a write, may need this processor.
                std::thread::yield_now();
            }
        }
        std::future::pending().await
    }

    /// The open log that a handle stands for.
    pub(crate) fn log(&self, id: &Arc<LogId>) -> Result<Rc<OpenLog>> {
        self.logs.borrow().log(id).ok_or_else(|| id.deleted())
    }

    fn all_logs(&self) -> Vec<Rc<OpenLog>> {
        self.logs.borrow().all()
    }

    /// Begins to load the memory of their logs, so that the misses of the processor's cache overlap.
    pub(crate) fn prefetch(&self, appends: impl Iterator<Item = Upcoming> + Clone) {
        self.logs.borrow().prefetch(appends);
    }

    async fn lock(&self, name: &str) -> SemaphorePermit {
        let hash = crc32c(name.as_bytes()) as usize / self.env.shards();
        self.locks[hash % self.locks.len()].take().await
    }

    fn dir_of(&self, name: &str) -> Result<PathBuf> {
        let dir = self.store.dir_of(name).ok().filter(|_| directory::is_log_name(name));
        dir.ok_or_else(|| {
            Error::new(ErrorKind::Invalid, &self.dir, format!("{name:?} {}", directory::NAME_RULE))
        })
    }

    /// Opens a log, or shares the open one. One that does not exist is created only if `creates` says so.
    pub(crate) async fn open_log(&self, name: &str, creates: bool) -> Result<Arc<LogId>> {
        let known = || self.logs.borrow().id_of(name);
        if let Some(id) = known() {
            return Ok(id);
        }
        let (dir, _lock) = (self.dir_of(name)?, self.lock(name).await);
        if let Some(id) = known() {
            return Ok(id);
        }
        let exists = directory::holds_log(&self.env, &dir).await?;
        if !exists && !creates {
            return Err(not_found(&dir));
        }
        let settings = if exists { self.stored_settings(&dir).await? } else { Settings::default() };
        let expected = Expected { exists, extent: None };
        let opened = self
            .store
            .open_unlisted(name, Rc::new(settings.config(self.volume_bytes)), expected)
            .await;
        let log = opened.map_err(|error| error.at(&dir))?;
        if !exists {
            // Without it, only the first checkpoint tells a lost segment from a new log.
            let _ = self.env.create_empty(&dir.join(CREATED_FILE)).await;
        }
        let open = |id| OpenLog::new(id, log, self.store.shared().disk.clone(), settings);
        Ok(self.logs.borrow_mut().insert(name, dir, open))
    }

    async fn stored_settings(&self, dir: &Path) -> Result<Settings> {
        let path = dir.join(SETTINGS_FILE);
        let read = async { self.env.open_file(&path, Open::Read).await?.read_at(0, 4096).await };
        match read.await {
            Ok(content) => Settings::decode(&content).ok_or_else(|| {
                let cause =
                    "it is damaged, or was edited. Without this file the log keeps all its records";
                Error::new(ErrorKind::Damaged, &path, cause)
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Settings::default()),
            Err(error) => Err(error.at(&path)),
        }
    }

    /// Stores a log's settings, and puts them in force.
    pub(crate) async fn configure(&self, id: &Arc<LogId>, settings: Settings) -> Result<()> {
        let _lock = self.lock(&id.name).await;
        self.log(id)?.configure(settings.rounded(), self.volume_bytes).await
    }

    /// The names of the logs of all shards.
    pub(crate) async fn log_names(&self) -> Result<Vec<String>> {
        directory::log_names(&self.env, &self.dir, is_log_file).await
    }

    /// Removes a log in one durable step, and then its files.
    pub(crate) async fn delete_log(&self, name: &str) -> Result<()> {
        let (dir, _lock) = (self.dir_of(name)?, self.lock(name).await);
        let open = self.logs.borrow_mut().remove(name);
        match open {
            Some(log) => log.retire().await,
            None if directory::holds_log(&self.env, &dir).await? => {}
            None => return Err(not_found(&dir)),
        }
        let trash = directory::trash_path(&self.dir, self.env.random());
        self.env.rename(&dir, &trash).await.map_err(|error| error.at(&dir))?;
        let (shared, unsynced) = (self.store.shared(), [Unsynced::Dir(&self.dir)]);
        let journal = shared.journal().expect("the store has started");
        if let Err(error) =
            engine::env::retry_on_emfile(&self.env, || journal.sync(&unsynced)).await
        {
            // The old log could come back in place of a new one with its name.
            shared.disk.fail(&format!("syncing {}: {error}", self.dir.display()));
            return Err(Error::new(ErrorKind::Io, &self.dir, error));
        }
        self.env.remove_tree(&trash).await.map_err(|error| Error::new(ErrorKind::Io, &trash, error))
    }

    /// Closes the logs after the changes that have begun, and then the store. On a disk that stays full it ends as in a crash.
    pub(crate) async fn close(&self) -> Result<()> {
        self.stopping.raise(1);
        let starved = async {
            self.store.shared().disk.starvation().await;
            let cause = "the disk is full, so the next opening has to recover the synced records from the journal";
            Err(Error::new(ErrorKind::Unconfirmed, &self.dir, cause))
        };
        or(self.close_cleanly(), starved).await
    }

    async fn close_store(&self) -> Result<()> {
        // A failed device keeps its journal.
        if !self.store.shared().disk.has_failed() {
            let dir = self.dir.clone();
            self.env.spawn_blocking(move || running::remove(&dir)).await?;
        }
        self.store.close().await.map_err(|error| error.at(&self.dir))
    }

    async fn close_cleanly(&self) -> Result<()> {
        let mut locks = Vec::new();
        for lock in &self.locks {
            locks.push(lock.take().await);
        }
        let closing = stream::iter(self.all_logs()).map(|log| async move { log.close().await });
        let logs: Vec<Result<()>> = closing.buffer_unordered(locks.len()).collect().await;
        let store = self.close_store().await;
        // Each job that is left gets an error now.
        drop(locks);
        logs.into_iter().chain([store]).collect()
    }
}

fn not_found(dir: &Path) -> Error {
    Error::new(ErrorKind::NotFound, dir, "there is no such log")
}
