//! Tracks which of the broker's log directories (`log.dirs`) stores each partition.
//!
//! Each directory is a separate device, with a journal for each shard. When one fails, its partitions
//! go offline. In a cluster they are rebuilt in the other directories from complete replicas (Kafka
//! leaves them offline until the next start, KIP-112). The process ends only with the directory of
//! its metadata, or with the last one.
//!
//! A new partition goes to the directory with the fewest, as in Kafka's `LogManager.nextLogDirs`.
//! Full directories come last.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use coordinator::image::Image;
use engine::config::LogConfig;
use engine::env::{Env, ErrorClass, Space, retry_on_emfile};
use engine::histogram::Histogram;
use engine::ids::{BrokerId, PartitionIndex, TopicId, TopicPartition};
use engine::iosched::Totals;
use engine::journal::Journal;
use engine::log::moving::{has_mark, unfinished};
use engine::log::recovery::Expected;
use engine::log::{Bounds, Log, OpenError, Recovered, Shared, Volume};
use engine::store::Share;
use engine::time::Instant;
use engine::{Store, StoreOptions};

use crate::broker::concurrency::overlapped;
use crate::broker::storage::extents::Extents;
use crate::broker::storage::files::discarded;
use crate::broker::storage::losses::{Loss, Losses};
use crate::broker::storage::{extents, inventory};
use crate::metrics::health::DirHealth;

mod transfer;

pub(crate) use transfer::Stored;

/// A log directory, as all shards know it.
#[derive(Debug)]
pub struct LogDir {
    /// Where it is.
    pub path: PathBuf,
    /// The directory was missing before. Partitions that also exist elsewhere were rebuilt since.
    pub returns: bool,
    /// How many partitions it stores. Counted only with several directories.
    partitions: AtomicUsize,
    failed: AtomicBool,
    /// It could not be used when the process began, so [`LogDirs::lacks`] accounts for it.
    was_offline: bool,
    /// Its segments are written by direct I/O.
    pub(crate) is_direct: AtomicBool,
    /// A shard has reported its failure.
    reported: AtomicBool,
    /// See [`StoreOptions::volume`].
    volume: Arc<Volume>,
    health: Mutex<DirHealth>,
    /// The synced writes of each shard's journal.
    journals: Mutex<Vec<Arc<Histogram>>>,
    /// Shard 0's listing at the start, by the shards that are yet to take their partitions from it.
    listing: Mutex<BTreeMap<usize, Listing>>,
}

/// Stored partitions, and whether each is whole.
type Listing = Vec<(TopicPartition, bool)>;

impl LogDir {
    /// Its absolute path, for operators.
    pub(crate) fn shown_path(&self) -> String {
        let path = std::path::absolute(&self.path).unwrap_or_else(|_| self.path.clone());
        path.to_string_lossy().into_owned()
    }

    /// A directory with no known partitions. `has_failed`: it can be neither read nor written.
    pub fn new(path: &Path, has_failed: bool) -> LogDir {
        let (path, partitions) = (path.to_owned(), AtomicUsize::new(0));
        LogDir {
            path,
            returns: false,
            partitions,
            failed: AtomicBool::new(has_failed),
            was_offline: has_failed,
            is_direct: AtomicBool::new(false),
            reported: AtomicBool::new(has_failed),
            volume: Arc::default(),
            health: Mutex::default(),
            journals: Mutex::default(),
            listing: Mutex::default(),
        }
    }

    /// The work that its logs have given its disk since the start.
    pub fn disk_totals(&self) -> Totals {
        self.volume.scheduler().totals()
    }

    /// The same with the time until `now` of the writes in flight.
    pub(crate) fn disk_totals_at(&self, now: Instant) -> Totals {
        self.volume.scheduler().count_until(now);
        self.disk_totals()
    }

    /// Its progress and that of its scrubber. No request takes this lock on its way to a log.
    pub fn health(&self) -> MutexGuard<'_, DirHealth> {
        self.health.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a journal's writes as progress.
    pub(crate) fn add_journal(&self, writes: Arc<Histogram>) {
        self.journals.lock().unwrap_or_else(PoisonError::into_inner).push(writes);
    }

    /// The synced writes that its journals have completed.
    pub(crate) fn journal_writes(&self) -> u64 {
        let mut all = engine::histogram::Counted::default();
        let journals = self.journals.lock().unwrap_or_else(PoisonError::into_inner);
        journals.iter().for_each(|writes| writes.add_to(&mut all));
        all.count()
    }

    /// The partitions of one `shard` of `count` that are stored here. Shard 0 starts first, and lists for all.
    async fn stored_for<E: Env>(
        &self,
        env: &E,
        (shard, count): (usize, usize),
        owner: impl Fn(TopicPartition) -> usize,
    ) -> io::Result<Listing> {
        let listing = || self.listing.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(own) = listing().remove(&shard) {
            return Ok(own);
        }
        let mut all = BTreeMap::from_iter((0..count).map(|shard| (shard, Listing::new())));
        for found in stored(env, &self.path).await? {
            all.entry(owner(found.0)).or_default().push(found);
        }
        let own = all.remove(&shard).unwrap_or_default();
        if shard == 0 {
            *listing() = all;
        }
        Ok(own)
    }

    /// Whether its volume, with this space, takes at most a few more batches.
    pub(crate) fn is_full(&self, space: Space) -> bool {
        space.total_bytes > 0 && self.volume.is_nearly_full(space)
    }

    /// Whether the caller is the first to report its failure.
    pub(crate) fn report(&self) -> bool {
        !self.reported.swap(true, Ordering::AcqRel)
    }

    /// Whether it cannot be used.
    pub fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Acquire)
    }
}

/// The log directories of a broker, as all its shards know them.
#[derive(Debug)]
pub struct LogDirs {
    /// Never empty.
    pub all: Vec<LogDir>,
    /// A directory that held partitions is missing.
    pub lacks: bool,
    /// A directory is an older copy of itself.
    pub(crate) has_rollback: bool,
    /// The one of `all` that holds the metadata; `None`: it is elsewhere, or this node is no controller.
    pub metadata_at: Option<usize>,
    /// The `metadata.log.dir`, if that is none of `all`. It is only watched.
    pub(crate) metadata: Option<LogDir>,
    /// The notes of lost records.
    pub(crate) losses: Losses,
    /// Partitions whose copy was lost with its directory and is not rebuilt yet.
    missed: AtomicUsize,
    /// The same by their ids.
    missed_ids: Mutex<BTreeSet<TopicPartition>>,
    /// A partition could not be opened for lack of space, descriptors or a bucket. That may last.
    is_held_up: AtomicBool,
    /// Shards that have looked at all of their partitions.
    looked: AtomicUsize,
}

impl LogDirs {
    /// `all` lists every directory that the broker ever had. The first holds the metadata.
    pub fn new(all: Vec<LogDir>) -> LogDirs {
        let (losses, missed, missed_ids, is_held_up, looked) = Default::default();
        LogDirs {
            all,
            lacks: false,
            has_rollback: false,
            metadata_at: Some(0),
            metadata: None,
            losses,
            missed,
            missed_ids,
            is_held_up,
            looked,
        }
    }

    /// The directory that holds the metadata.
    pub(crate) fn of_metadata(&self) -> &LogDir {
        self.metadata.as_ref().unwrap_or(&self.all[self.metadata_at.unwrap_or(0)])
    }

    /// Whether the process cannot go on without a directory: it holds the metadata, or all others have failed.
    pub(crate) fn is_vital(&self, at: usize) -> bool {
        self.metadata_at == Some(at)
            || self.all.iter().enumerate().all(|(other, dir)| other == at || dir.has_failed())
    }

    /// How the segments of the working directories are written, once a shard has started.
    pub(crate) fn io_mode(&self) -> &'static str {
        let working = self.all.iter().filter(|dir| !dir.has_failed());
        match Vec::from_iter(working.map(|dir| dir.is_direct.load(Ordering::Acquire))) {
            all if !all.contains(&true) => "buffered I/O",
            all if !all.contains(&false) => "direct I/O",
            _ => "direct I/O in some directories and buffered I/O in the others",
        }
    }

    /// Whether all `shards` have checked their partitions and none is missing. A broker that stops
    /// earlier does not know.
    pub fn is_whole(&self, shards: usize) -> bool {
        self.has_looked(shards) && self.missed.load(Ordering::Acquire) == 0
    }

    /// Whether some of the `shards` are still at work on opening the partitions that they had at the start.
    pub fn is_opening(&self, shards: usize) -> bool {
        !self.has_looked(shards) && !self.is_held_up.load(Ordering::Acquire)
    }

    pub(crate) fn on_held_up(&self) {
        self.is_held_up.store(true, Ordering::Release);
    }

    /// The number of the partitions whose copy was lost with its directory, and is not rebuilt yet.
    pub fn missed(&self) -> usize {
        self.missed.load(Ordering::Acquire)
    }

    /// Whether a partition is one of those.
    pub(crate) fn misses(&self, id: TopicPartition) -> bool {
        self.missed() > 0 && self.missed_ids().contains(&id)
    }

    fn missed_ids(&self) -> MutexGuard<'_, BTreeSet<TopicPartition>> {
        self.missed_ids.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether all `shards` have opened the partitions that they had at the start, or found out why they cannot.
    pub(crate) fn has_looked(&self, shards: usize) -> bool {
        self.looked.load(Ordering::Acquire) == shards
    }
}

/// A partition that is stored in two places.
pub(crate) struct Twice {
    pub id: TopicPartition,
    /// The copy that is not used.
    pub other: PathBuf,
    /// Whether it is the older one.
    pub is_spent: bool,
    /// Its directory was away. The other copy may be a rebuild that never got the records.
    pub returns: bool,
}

/// The log directories, as one shard uses them.
pub(crate) struct Stores<E: Env> {
    pub dirs: Arc<LogDirs>,
    /// By directory.
    stores: Vec<Store<E>>,
    extents: Vec<Extents>,
    /// The directory of each partition, where there are several.
    places: RefCell<BTreeMap<TopicPartition, usize>>,
    /// Partitions may be in a directory that this shard has not listed. They must not be taken for new.
    may_lack: Cell<bool>,
    /// The first image of the cluster, if a directory is missing.
    first: RefCell<Option<Arc<Image>>>,
    /// Partitions that are or were missing.
    missed: RefCell<BTreeMap<TopicPartition, bool>>,
    /// Partitions whose present copy came back with a directory that had been away.
    returned: RefCell<BTreeSet<TopicPartition>>,
    /// Whether the shard has looked at all of its partitions.
    has_looked: Cell<bool>,
    /// The preferred directories of partitions that are not here yet.
    preferred: RefCell<BTreeMap<TopicPartition, usize>>,
}

impl<E: Env> Stores<E> {
    /// The `options` are for the whole shard.
    pub(crate) fn new(env: &E, dirs: Arc<LogDirs>, mut options: StoreOptions) -> Stores<E> {
        // The directories divide the shard's open files and its cache.
        let bounds = options.bounds;
        let part = |files: usize| (files / dirs.all.len()).max(1);
        let (old_files_max, written_files_max) =
            (part(bounds.old_files_max), part(bounds.written_files_max));
        options.bounds = Bounds { old_files_max, written_files_max, ..bounds };
        options.cache_bytes = part(options.cache_bytes);
        options.share = options.share.map(|share| divided(share, dirs.all.len()));
        let on = |dir: &LogDir| {
            options.volume = dir.volume.clone();
            Store::new(env, &dir.path, options.clone())
        };
        let stores = dirs.all.iter().map(on).collect();
        Stores {
            may_lack: Cell::new(dirs.lacks || dirs.all.len() > 1),
            extents: dirs.all.iter().map(|_| Extents::default()).collect(),
            dirs,
            stores,
            places: RefCell::default(),
            first: RefCell::default(),
            missed: RefCell::default(),
            returned: RefCell::default(),
            has_looked: Cell::new(false),
            preferred: RefCell::default(),
        }
    }

    /// Changes the limits of the whole shard.
    pub(crate) fn set_share(&self, share: Share) {
        let share = divided(share, self.stores.len());
        self.working().for_each(|(_, store)| store.set_share(&share));
    }

    /// The state that the logs of a directory share.
    pub(crate) fn shared(&self, at: usize) -> &Shared<E> {
        self.stores[at].shared()
    }

    /// The stores of the directories that can be used, each with its directory's index.
    pub(crate) fn working(&self) -> impl Iterator<Item = (usize, &Store<E>)> {
        self.stores.iter().enumerate().filter(|(at, _)| !self.dirs.all[*at].has_failed())
    }

    /// The directories that can be used.
    pub(crate) fn usable(&self) -> impl Iterator<Item = (&Path, &Shared<E>)> {
        self.working().map(|(at, store)| (&*self.dirs.all[at].path, store.shared()))
    }

    /// The paths of the directories that can be used.
    pub(crate) fn paths(&self) -> Vec<&Path> {
        self.usable().map(|(path, _)| path).collect()
    }

    /// Notes lost records for the status, and saves all notes that are only in memory.
    pub(crate) async fn note_losses(&self, env: &E, losses: &[Loss]) {
        losses.iter().for_each(|loss| self.dirs.losses.add(*loss));
        if let Some(data) = self.paths().first() {
            self.dirs.losses.save(env, data).await;
        }
    }

    /// The journals that work.
    pub(crate) fn journals(&self) -> impl Iterator<Item = &Journal<E>> {
        self.usable().filter_map(|(_, shared)| shared.journal())
    }

    /// Marks a directory as failed.
    pub(crate) fn fail(&self, at: usize, why: &str) {
        self.shared(at).disk.fail(why);
        self.dirs.all[at].failed.store(true, Ordering::Release);
    }

    /// Whether this shard or another knows that a directory has failed.
    pub(crate) fn has_failed(&self, at: usize) -> bool {
        self.dirs.all[at].has_failed() || self.shared(at).disk.has_failed()
    }

    /// Finds out where the partitions are whose `owner` is this `shard` of so many; returns those that are in two places.
    pub(crate) async fn look(
        &self,
        env: &E,
        shard: (usize, usize),
        owner: impl Fn(TopicPartition) -> usize,
    ) -> io::Result<Vec<Twice>> {
        let mut twice = Vec::new();
        if self.is_one() {
            return Ok(twice);
        }
        // Directories that were missing come last.
        let mut order: Vec<usize> = (0..self.dirs.all.len()).collect();
        order.sort_by_key(|&at| self.dirs.all[at].returns);
        let mut lacks = self.dirs.lacks;
        for at in order {
            let dir = &self.dirs.all[at];
            if dir.has_failed() {
                lacks |= !dir.was_offline;
                continue;
            }
            let found = match dir.stored_for(env, shard, &owner).await {
                Err(error)
                    if !self.dirs.is_vital(at) && ErrorClass::of(&error) == ErrorClass::Device =>
                {
                    self.fail(at, &format!("looking for partitions: {error}"));
                    lacks = true;
                    continue;
                }
                found => found?,
            };
            for (id, is_whole) in found {
                let here = partition_dir(&dir.path, id);
                if !is_whole {
                    // The partition was moving here, or being removed, when the process ended.
                    for partial in [unfinished(&here), discarded(&here)] {
                        if let Err(error) = env.remove_tree(&partial).await {
                            tracing::warn!(%id, %error, "cannot remove a partial partition copy");
                        }
                    }
                    continue;
                }
                let known = self.places.borrow().get(&id).copied();
                let Some(known) = known else {
                    self.put(id, at);
                    self.returned.borrow_mut().extend(dir.returns.then_some(id));
                    continue;
                };
                let there = partition_dir(&self.dirs.all[known].path, id);
                // A directory that was away may hold the mark of a move from before that.
                if !dir.returns && has_mark(env, &here).await.unwrap_or(false) {
                    self.relocate(id, at);
                    twice.push(Twice { id, other: there, is_spent: true, returns: false });
                } else {
                    let is_spent = dir.returns || has_mark(env, &there).await.unwrap_or(false);
                    twice.push(Twice { id, other: here, is_spent, returns: dir.returns });
                }
            }
            env.maybe_yield().await;
        }
        self.may_lack.set(lacks);
        self.first.borrow_mut().take_if(|_| !lacks);
        Ok(twice)
    }

    /// Whether there is one directory, and never was another.
    fn is_one(&self) -> bool {
        self.dirs.all.len() == 1 && !self.dirs.lacks
    }

    /// Where a partition is, if it is anywhere.
    pub(crate) fn place(&self, id: TopicPartition) -> Option<usize> {
        match self.is_one() {
            true => Some(0),
            false => self.places.borrow().get(&id).copied(),
        }
    }

    /// The partitions in one of several directories.
    pub(crate) fn placed_in(&self, at: usize) -> Vec<TopicPartition> {
        self.places.borrow().iter().filter(|(_, place)| **place == at).map(|(id, _)| *id).collect()
    }

    /// The directory of a partition, and the state its logs share. Assigns one to a new partition.
    pub(crate) fn of(&self, id: TopicPartition) -> (PathBuf, &Shared<E>) {
        let at = self.place(id).unwrap_or_else(|| self.assign(id, &[]));
        (partition_dir(&self.dirs.all[at].path, id), self.shared(at))
    }

    /// Assigns a directory to a new partition, if possible one that has room.
    pub(crate) async fn choose(&self, env: &E, id: TopicPartition) {
        if self.place(id).is_some() {
            return;
        }
        let mut full = Vec::new();
        for (at, dir) in self.dirs.all.iter().enumerate().filter(|(_, dir)| !dir.has_failed()) {
            if env.space(&dir.path).await.is_ok_and(|space| dir.volume.is_nearly_full(space)) {
                full.push(at);
            }
        }
        if self.place(id).is_none() {
            self.assign(id, &full);
        }
    }

    fn assign(&self, id: TopicPartition, full: &[usize]) -> usize {
        let usable = (0..self.dirs.all.len()).filter(|&at| !self.dirs.all[at].has_failed());
        let load =
            |at: &usize| (full.contains(at), self.dirs.all[*at].partitions.load(Ordering::Relaxed));
        let preferred = self.preferred.borrow_mut().remove(&id);
        let preferred = preferred.filter(|&at| !self.dirs.all[at].has_failed());
        // Where all have failed the process is about to end.
        let at = preferred.or(usable.min_by_key(load)).unwrap_or(0);
        self.put(id, at);
        at
    }

    /// Opens a partition's log. [`OpenError::Gone`] if it has no files, though an [`inventory`] lists it.
    pub(crate) async fn open(
        &self,
        env: &E,
        id: TopicPartition,
        config: Rc<LogConfig>,
    ) -> Result<(Log<E>, Recovered), OpenError> {
        let listed = self.listed_in(env, id).await?;
        let (dir, shared) = self.of(id);
        if self.returned.borrow().contains(&id)
            && listed.iter().any(|at| !self.dirs.all[*at].returns)
        {
            // The partition was rebuilt in another directory while this one was away. This copy is older.
            return Err(OpenError::Gone { dir });
        }
        let opened = match listed.is_empty() {
            true => self.open_or_create(env, id, config).await?,
            false => {
                let expected = self.expected_by(env, id, &listed).await?;
                Log::open_verified(env, &dir, id, config, shared, expected).await?
            }
        };
        if let Err(error) = self.list_only_in_place(env, id, &listed).await {
            // A full disk must stay readable.
            tracing::warn!(%id, %error,
                "the inventory is not up to date until the next start: a loss may go unnoticed");
        }
        Ok(opened)
    }

    /// The directories whose inventories list a partition.
    async fn listed_in(&self, env: &E, id: TopicPartition) -> io::Result<Vec<usize>> {
        let mut listed = Vec::new();
        for (at, dir) in self.dirs.all.iter().enumerate().filter(|(at, _)| !self.has_failed(*at)) {
            // An inventory that cannot be read may list it.
            if self.checked(at, inventory::has(env, &dir.path, id).await)? != Some(false) {
                listed.push(at);
            }
        }
        Ok(listed)
    }

    /// The inventories' knowledge of a partition's log.
    pub(crate) async fn expected(&self, env: &E, id: TopicPartition) -> io::Result<Expected> {
        self.expected_by(env, id, &self.listed_in(env, id).await?).await
    }

    async fn expected_by(
        &self,
        env: &E,
        id: TopicPartition,
        listed: &[usize],
    ) -> io::Result<Expected> {
        let mut expected = Expected { exists: !listed.is_empty(), extent: None };
        // Another directory's extent may be that of an earlier copy.
        if let Some(at) = self.place(id).filter(|at| listed.contains(at)) {
            let read = self.extents[at].read(env, &self.dirs.all[at].path, id).await;
            expected.extent = self.checked(at, read)?.flatten();
        }
        Ok(expected)
    }

    /// Stores a log's extent if it has changed, and says whether it had.
    pub(crate) async fn store_extent(&self, env: &E, log: &Log<E>) -> bool {
        let is_due = |at: &usize| !self.has_failed(*at) && self.extents[*at].changed(log).is_some();
        let Some(at) = self.place(log.identity()).filter(is_due) else { return false };
        // The last writes of closed logs run concurrently.
        let is_last = !log.is_open();
        let _turn = (!is_last).then_some(self.extents[at].background.take().await);
        let written = self.extents[at].write(env, &self.dirs.all[at].path, log).await;
        if let Err(error) = self.checked(at, written) {
            tracing::debug!(id = %log.identity(), %error, "the extent of a log was not stored");
        }
        true
    }

    /// Makes the stored extents of so many topics durable in each directory, `at_once` at a time.
    pub(crate) async fn sync_extents(&self, env: &E, topics_max: usize, at_once: usize) {
        for (at, extents) in self.extents.iter().enumerate().filter(|(at, _)| !self.has_failed(*at))
        {
            let _turn = extents.background.take().await;
            let sync = async |topic| {
                let synced =
                    extents::sync(env, self.shared(at), &self.dirs.all[at].path, topic).await;
                if let Err(error) = self.checked(at, synced) {
                    tracing::debug!(%topic, %error, "the extents of a topic were not synced");
                }
            };
            overlapped(at_once, extents.take_unsynced(topics_max).into_iter().map(sync)).await;
        }
    }

    /// Whether [`Stores::finish_extents`] may have to wait.
    pub(crate) fn is_storing_extents(&self) -> bool {
        self.extents.iter().any(|extents| !extents.background.is_free())
    }

    /// Waits for the extents that are being stored. One could create the file of a deleted topic again.
    pub(crate) async fn finish_extents(&self) {
        for (_, extents) in self.extents.iter().enumerate().filter(|(at, _)| !self.has_failed(*at))
        {
            drop(extents.background.take().await);
        }
    }

    /// Lists a partition in its own directory, and then in no other. It is `listed` in these now.
    async fn list_only_in_place(
        &self,
        env: &E,
        id: TopicPartition,
        listed: &[usize],
    ) -> io::Result<()> {
        let Some(own) = self.place(id) else { return Ok(()) };
        let path = |at: usize| &self.dirs.all[at].path;
        let add = async || {
            retry_on_emfile(env, async || self.extents[own].clear(env, path(own), id).await)
                .await?;
            inventory::add(env, self.shared(own), path(own), id).await
        };
        if listed.contains(&own) || self.checked(own, add().await)?.is_some() {
            for &at in listed.iter().filter(|at| **at != own && !self.has_failed(**at)) {
                self.checked(at, inventory::remove(env, self.shared(at), path(at), id).await)?;
            }
        }
        Ok(())
    }

    /// Strikes a partition off all inventories: its files are given up. After an error it may still be listed.
    pub(crate) async fn strike_off(&self, env: &E, id: TopicPartition) -> io::Result<()> {
        for (at, dir) in self.dirs.all.iter().enumerate().filter(|(at, _)| !self.has_failed(*at)) {
            self.checked(at, inventory::remove(env, self.shared(at), &dir.path, id).await)?;
        }
        Ok(())
    }

    /// The result of using a directory's inventory. An error of the device fails that directory, and is `None`.
    fn checked<T>(&self, at: usize, result: io::Result<T>) -> io::Result<Option<T>> {
        match result {
            // The topic has been deleted meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) if ErrorClass::of(&error) == ErrorClass::Device => {
                self.shared(at).disk.fail(&format!("using the inventory: {error}"));
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// A new log that finds no room tries the other directories.
    async fn open_or_create(
        &self,
        env: &E,
        id: TopicPartition,
        config: Rc<LogConfig>,
    ) -> Result<(Log<E>, Recovered), OpenError> {
        let ((mut dir, mut shared), count) = (self.of(id), self.dirs.all.len());
        let first = self.place(id).unwrap_or(0);
        let mut others = (1..count).map(|step| (first + step) % count);
        loop {
            let opened =
                Log::open_verified(env, &dir, id, config.clone(), shared, Expected::default())
                    .await;
            let is_full = matches!(&opened, Err(OpenError::Device(it)) if ErrorClass::of(it) == ErrorClass::Full);
            let next = others.find(|&at| is_full && !self.dirs.all[at].has_failed());
            let Some(next) = next else { return opened };
            // The next start might prefer even an empty directory to the real copy.
            if !env.list(&dir).await.is_err_and(|it| it.kind() == io::ErrorKind::NotFound) {
                return opened;
            }
            self.relocate(id, next);
            (dir, shared) = self.of(id);
        }
    }

    fn put(&self, id: TopicPartition, at: usize) {
        self.places.borrow_mut().insert(id, at);
        self.dirs.all[at].partitions.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that a partition is now in another directory.
    pub(crate) fn relocate(&self, id: TopicPartition, to: usize) {
        self.take(id);
        self.put(id, to);
    }

    fn take(&self, id: TopicPartition) {
        self.returned.borrow_mut().remove(&id);
        self.extents.iter().for_each(|extents| extents.forget(id..=id));
        if let Some(at) = self.places.borrow_mut().remove(&id) {
            self.dirs.all[at].partitions.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Chooses the directory for a partition that is not here yet, so that a reassignment can name
    /// one.
    pub(crate) fn prefer(&self, id: TopicPartition, to: usize) {
        if self.place(id).is_none() {
            self.preferred.borrow_mut().insert(id, to);
        }
    }

    /// Records that a partition is no longer stored.
    pub(crate) fn leave(&self, id: TopicPartition) {
        self.take(id);
        if self.missed.borrow_mut().get_mut(&id).is_some_and(std::mem::take) {
            self.dirs.missed_ids().remove(&id);
            self.dirs.missed.fetch_sub(1, Ordering::AcqRel);
        }
    }

    /// Forgets the remains of a deleted topic.
    pub(crate) fn forget(&self, topic: TopicId) {
        let (first, last) = range_of(topic);
        self.extents.iter().for_each(|extents| extents.forget(first..=last));
        let mut all: Vec<_> = self.places.borrow().range(first..=last).map(|(id, _)| *id).collect();
        all.extend(self.missed.borrow().range(first..=last).map(|(id, _)| *id));
        all.into_iter().for_each(|id| self.leave(id));
        self.missed.borrow_mut().retain(|id, _| id.topic != topic);
        self.preferred.borrow_mut().retain(|id, _| id.topic != topic);
    }

    /// The first image of the cluster.
    pub(crate) fn begin(&self, image: &Arc<Image>) {
        if self.may_lack.get() && self.first.borrow().is_none() {
            *self.first.borrow_mut() = Some(image.clone());
        }
    }

    /// Whether the copy of `me` seems lost with its directory: the partition existed before this
    /// start and is in none of the other directories.
    pub(crate) fn is_missed(&self, id: TopicPartition, me: BrokerId) -> bool {
        if let Some(missed) = self.missed.borrow().get(&id) {
            return *missed;
        }
        let first = self.first.borrow();
        let known = first.as_ref().and_then(|image| image.partition(id.topic, id.partition));
        let is_missed = known.is_some_and(|known| known.replicas.contains(&me));
        is_missed && self.place(id).is_none() && {
            drop(first);
            self.miss(id);
            true
        }
    }

    /// The shard has opened its partitions, or found out why it cannot.
    pub(crate) fn on_all_opened(&self) {
        if !self.has_looked.replace(true) {
            self.dirs.looked.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// Whether [`Stores::on_all_opened`] has been called.
    pub(crate) fn has_looked(&self) -> bool {
        self.has_looked.get()
    }

    /// The copy is gone, or its directory has failed.
    fn miss(&self, id: TopicPartition) {
        if self.missed.borrow_mut().insert(id, true) != Some(true) {
            self.dirs.missed_ids().insert(id);
            self.dirs.missed.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// The partitions that are gone with a directory that failed.
    pub(crate) fn lose(&self, at: usize) -> Vec<TopicPartition> {
        let lost = self.placed_in(at);
        lost.iter().for_each(|id| self.miss(*id));
        lost
    }
}

/// The part of a shard's limits that each of so many `dirs` gets.
fn divided(share: Share, dirs: usize) -> Share {
    let [cache_bytes, old_files_max, written_files_max] =
        [share.cache_bytes, share.old_files_max, share.written_files_max]
            .map(|all| (all / dirs).max(1));
    Share { cache_bytes, old_files_max, written_files_max, ..share }
}

/// The first and the last partition that a topic can have.
pub(crate) fn range_of(topic: TopicId) -> (TopicPartition, TopicPartition) {
    let at = |index| TopicPartition { topic, partition: PartitionIndex(index) };
    (at(i32::MIN), at(i32::MAX))
}

/// The partitions that are stored in a log directory, and those that were on their way in or out (`false`).
pub(crate) async fn stored<E: Env>(env: &E, dir: &Path) -> io::Result<Vec<(TopicPartition, bool)>> {
    let is_whole = |name: &Path| {
        let is_partial = unfinished(name) == name || discarded(name) == name;
        (is_partial || name.extension().is_none()).then_some(!is_partial)
    };
    copies(env, dir, is_whole).await
}

/// The directories of topics that are listed at a time. Their threads then need no wake-up for each.
const LISTED_MAX: usize = 4;

/// The directories of partitions whose names have a `kind`.
pub(crate) async fn copies<E: Env, T>(
    env: &E,
    dir: &Path,
    kind: impl Fn(&Path) -> Option<T>,
) -> io::Result<Vec<(TopicPartition, T)>> {
    let of_topic = async |name: String, topic| {
        env.maybe_yield().await;
        let mut names = match env.names(&dir.join(name)).await {
            // Another shard is removing it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            names => names?,
        };
        names.sort_unstable();
        let copy = |name: &String| {
            let partition = PartitionIndex(name.split('.').next()?.parse().ok()?);
            Some((TopicPartition { topic, partition }, kind(Path::new(name))?))
        };
        Ok(Vec::from_iter(names.iter().filter_map(copy)))
    };
    let topics = env.list(dir).await?.into_iter().filter(|entry| entry.is_dir);
    let each = topics.filter_map(|it| TopicId::parse(&it.name).map(|id| of_topic(it.name, id)));
    let found: io::Result<Vec<_>> = overlapped(LISTED_MAX, each).await.into_iter().collect();
    Ok(found?.into_iter().flatten().collect())
}

/// `dir/<topic id>`.
pub fn topic_dir(dir: &Path, topic: TopicId) -> PathBuf {
    dir.join(topic.to_string())
}

/// `dir/<topic id>/<partition>`.
pub fn partition_dir(dir: &Path, id: TopicPartition) -> PathBuf {
    topic_dir(dir, id.topic).join(id.partition.to_string())
}

#[cfg(test)]
mod tests {
    use engine::env::Open;
    use engine::env::sim::{Sim, SimEnv};

    use super::*;

    /// Which copy wins when a partition is in /a and, with the mark of a move, in /b.
    fn place_of_two(b_returns: bool) -> (Option<usize>, PathBuf, bool) {
        let node = Sim::new(1).node();
        let env = node.env();
        let id = TopicPartition { topic: TopicId::random(1, 2), partition: PartitionIndex(0) };
        let mut all = Vec::from(["/a", "/b"].map(|path| LogDir::new(Path::new(path), false)));
        all[1].returns = b_returns;
        let stores =
            Stores::<SimEnv>::new(&env, Arc::new(LogDirs::new(all)), StoreOptions::default());
        let twice = node.run(async {
            for dir in ["/a", "/b"] {
                env.create_dir(&partition_dir(Path::new(dir), id)).await.unwrap();
            }
            let marked = partition_dir(Path::new("/b"), id).join("moved");
            env.open(&marked, Open::Create).unwrap();
            stores.look(&env, (0, 1), |_| 0).await.unwrap()
        });
        let [twice] = &twice.expect("it runs")[..] else { panic!("it stands there twice") };
        (stores.place(id), twice.other.clone(), twice.is_spent)
    }

    #[test]
    fn a_mark_counts_unless_its_directory_was_away() {
        let (place, other, is_spent) = place_of_two(false);
        assert!(place == Some(1) && other.starts_with("/a") && is_spent);
        // The partition was rebuilt in /a meanwhile.
        let (place, other, is_spent) = place_of_two(true);
        assert!(place == Some(0) && other.starts_with("/b") && is_spent);
    }

    #[test]
    fn a_broker_that_has_not_looked_does_not_know_whether_it_misses_anything() {
        let dirs = LogDirs::new(vec![LogDir::new(Path::new("/a"), false)]);
        assert!(!dirs.is_whole(2));
        dirs.looked.store(2, Ordering::Release);
        assert!(dirs.is_whole(2));
        dirs.missed.store(1, Ordering::Release);
        assert!(!dirs.is_whole(2));
    }
}
