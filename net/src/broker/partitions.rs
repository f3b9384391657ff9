//! The partitions that a shard owns: opened when first needed, configured, closed, removed.
//!
//! * [`append`], `read` and `query` use a partition, and [`retries`] checks duplicates. `throttle` slows the reads for a replica that is being rebuilt.
//! * `roles` gives a partition its role, and `lost` decides the fate of a replica that lacks records. `losses` notes those that
//!   only the metadata shows.
//! * [`maintenance`] makes the rounds of retention, and `cleaner` those of compaction. [`opening`] opens new partitions.
//! * `scrub` looks for damage, and [`repair`] mends it from other replicas. `renewal` rebuilds a whole copy once `proof` has
//!   found a substitute, and `kept` removes the old files.
//! * `moves` takes a partition to another log directory. `producers` counts idempotent producers. `tiers` and `tier_host` join a partition with the bucket.
//! * `transfer` takes a partition to another shard, and `work` estimates what each one costs.
//! * `table`, `stale`, `unopened`, `pending_moves` and `recount` are parts of the state.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use config::copies;
use coordinator::cluster::Topic;
use engine::config::LogConfig;
use engine::env::{ErrorClass, Queue};
use engine::ids::{TopicId, TopicPartition};
use engine::log::OpenError;
use engine::log::moving::remove_mark;
use engine::prefetch::ROUND_ITEMS_MAX;
use engine::time::Instant;
use engine::wait::Watch;
use futures_lite::future;
use replication::Partition;
use replication::partition::Notices;
use replication::role::PartitionEpoch;
use smallvec::SmallVec;
use tiering::archive::Archive;

use crate::broker::admission::queues::Work;
use crate::broker::concurrency::{bounded, overlapped};
use crate::broker::context::ShardContext;
use crate::broker::partitions::lost::{Defect, Opened};
use crate::broker::peers::Peers;
use crate::broker::storage::files::{discard, discarded, keep_as, set_aside};
use crate::broker::storage::log_dirs::{Twice, range_of};
use crate::env::NetEnv;
use crate::limits::Tenant;
use crate::metrics::survey::Traffic;

pub mod append;
pub(super) mod cleaner;
mod kept;
mod losses;
pub(super) mod lost;
pub mod maintenance;
pub(crate) mod moves;
pub mod opening;
mod pending_moves;
pub(crate) mod producers;
mod proof;
pub(crate) mod query;
pub(crate) mod read;
mod recount;
mod renewal;
pub mod repair;
pub mod retries;
pub(crate) mod roles;
pub(super) mod scrub;
mod stale;
pub(super) mod table;
pub(crate) mod throttle;
mod tier_host;
mod tiers;
pub(crate) mod transfer;
mod unopened;
pub(crate) mod work;

use pending_moves::Moves;
use recount::Recount;
use stale::{Stale, is_spare};
use table::{ReplicaState, Table};
use unopened::Unopened;

/// Partitions that are closed, or write their checkpoints, concurrently. They share flushes of their volume.
const FLUSHING_MAX: usize = 64;

/// The partitions whose files all active shards together remove at a time. Each may take a device's thread for seconds.
const PURGING_MAX: usize = 4;

/// While more partitions of deleted topics wait for their removal, each opening removes one first. Opening is
/// faster than removing, so a client that creates and deletes topics would fill memory and disk otherwise.
const DELETED_MAX: usize = 1_000;

/// How often a request that waits to open a partition looks whether another task has begun to.
const QUEUED_LOOK: Duration = Duration::from_millis(50);

/// Why a partition cannot be used here.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    /// Not in the image of the cluster.
    #[error("no such partition")]
    Unknown,
    /// Another broker leads it, or none does.
    #[error("this broker does not lead the partition")]
    NotLeader,
    /// Its storage failed or is damaged.
    #[error("{0}")]
    Offline(Arc<str>),
    /// The device is full, or no file can be opened at the moment. It is tried again.
    #[error("{0}")]
    Full(Arc<str>),
    /// The process is stopping.
    #[error("the broker is stopping")]
    Stopping,
}

/// An opening or removal in progress. If it is given up, the
/// place is free again, and a waiting task opens the partition instead.
pub(crate) struct Opening<'p, E: NetEnv> {
    places: &'p RefCell<Table<E>>,
    id: TopicPartition,
    over: Watch,
}

impl<'p, E: NetEnv> Opening<'p, E> {
    fn begin(places: &'p RefCell<Table<E>>, id: TopicPartition) -> Opening<'p, E> {
        let over = Watch::new(0);
        let shortage = match places.borrow().get(&id) {
            Some(ReplicaState::Short(why)) => Some(why.clone()),
            _ => None,
        };
        places.borrow_mut().insert(id, ReplicaState::Opening(over.clone(), shortage));
        Opening { places, id, over }
    }

    /// Takes the partition offline until the next start.
    pub(crate) fn fail(self, why: &str) {
        tracing::error!(id = %self.id, why, "the partition is offline");
        self.end(ReplicaState::Offline(why.into()));
    }

    /// Completes the opening.
    fn end(self, place: ReplicaState<E>) {
        // Not there any more: the topic was deleted meanwhile.
        let mut places = self.places.borrow_mut();
        if places.contains_key(&self.id) {
            places.insert(self.id, place);
        }
    }
}

impl<E: NetEnv> Drop for Opening<'_, E> {
    fn drop(&mut self) {
        let mut places = self.places.borrow_mut();
        if let Some(ReplicaState::Opening(..)) = places.get(&self.id) {
            places.remove(&self.id);
        }
        drop(places);
        self.over.raise(1);
    }
}

/// Whether the device or the process is out of something that it may have again later: space, or
/// file descriptors.
fn is_short(error: &io::Error) -> bool {
    ErrorClass::of(error) != ErrorClass::Device
}

/// Opens a partition behind few other openings.
async fn open_for_caller<E: NetEnv>(
    partitions: &Rc<Partitions<E>>,
    id: TopicPartition,
) -> Result<(), Unavailable> {
    let place = match Tenant::of_task(partitions.cx.env()) {
        Tenant::BROKER => None,
        tenant => {
            let entered = async { Some(partitions.cx.queues.enter(tenant, Work::Open).await) };
            // Those ahead may scan for seconds, and another task may open this one meanwhile.
            let has_begun = async {
                let places = &partitions.places;
                while matches!(places.borrow().get(&id), None | Some(ReplicaState::Short(_))) {
                    partitions
                        .cx
                        .env()
                        .sleep_until(partitions.cx.env().now().after(QUEUED_LOOK))
                        .await;
                }
                None
            };
            let Some(place) = future::or(entered, has_begun).await else { return Ok(()) };
            Some(place)
        }
    };
    let opening = partitions.clone();
    let open = async move {
        let _place = place;
        opening.open(id).await
    };
    partitions.cx.detach(open).await
}

/// Called when an open partition has been given its role.
type OnRole<E> = Box<dyn Fn(TopicPartition, &Partition<E>)>;

/// The partitions of one shard. They reach the rest of the broker only through its [`ShardContext`].
pub struct Partitions<E: NetEnv> {
    pub(crate) cx: Rc<ShardContext<E>>,
    places: RefCell<Table<E>>,
    /// Partitions whose local copy is damaged and must be rebuilt from another replica.
    damaged: RefCell<BTreeSet<TopicPartition>>,
    /// Open partitions of deleted topics.
    deleted: RefCell<BTreeSet<TopicPartition>>,
    stale: Stale,
    moves: Moves,
    /// Partitions that are to move to another shard, each with the time until which it begins no long work.
    expected: RefCell<BTreeMap<TopicPartition, Instant>>,
    pub(crate) work: work::Work,
    pub(crate) unopened: RefCell<Unopened>,
    /// Partitions whose damaged ranges are being repaired.
    repairing: RefCell<BTreeSet<TopicPartition>>,
    /// Partitions whose kept copies are looked after, and whether there may be new ones.
    releasing: RefCell<BTreeMap<TopicPartition, bool>>,
    /// Connections to other brokers, beside replication.
    pub(crate) peers: Peers<E>,
    /// Partitions that have something for other nodes.
    pub(crate) notices: Notices,
    /// The bytes that they have appended, and have sent to consumers.
    pub(crate) traffic: RefCell<BTreeMap<TopicId, Traffic>>,
    /// Asks for a count of their producers.
    pub(crate) producers: Recount,
    /// Rises when retention should not wait for its next round.
    retention: Watch,
    archive: Rc<Archive>,
    on_role: OnRole<E>,
}

impl<E: NetEnv> Partitions<E> {
    pub(crate) fn new(cx: Rc<ShardContext<E>>, on_role: OnRole<E>) -> Partitions<E> {
        Partitions {
            places: RefCell::default(),
            damaged: RefCell::default(),
            deleted: RefCell::default(),
            repairing: RefCell::default(),
            releasing: RefCell::default(),
            peers: Peers::default(),
            stale: Stale::default(),
            moves: Moves::default(),
            expected: RefCell::default(),
            work: work::Work::default(),
            unopened: RefCell::default(),
            notices: Notices::new(cx.options().uncommitted_mib.clone()),
            traffic: RefCell::default(),
            producers: Recount::default(),
            retention: Watch::default(),
            archive: tier_host::archive(&cx),
            on_role,
            cx,
        }
    }

    /// Brings the next round of retention forward: settings have changed, or a disk is full.
    pub(crate) fn retain_soon(&self) {
        self.retention.raise(self.retention.value() + 1);
    }

    /// The partition, if it is open: no waiting.
    pub fn opened(&self, id: TopicPartition) -> Option<Partition<E>> {
        self.places.borrow().opened(id).cloned()
    }

    /// Whether it is open.
    pub(crate) fn is_open(&self, id: TopicPartition) -> bool {
        self.places.borrow().opened(id).is_some()
    }

    /// Counts the traffic of clients with a partition, for its topic's metrics and for the busiest partitions.
    #[inline]
    pub(crate) fn count(&self, id: TopicPartition, counts: Traffic, now: Instant) {
        *self.traffic.borrow_mut().entry(id.topic).or_default() += counts;
        self.cx.top.count_partition(id, counts, now);
    }

    /// Counts the bytes of batches that are sent to a consumer.
    #[inline]
    pub(crate) fn count_fetched(&self, id: TopicPartition, bytes: usize, now: Instant) {
        engine::histogram::raise(&self.cx.metrics().fetched_bytes, bytes as u64);
        self.count(id, Traffic { bytes_out: bytes as u64, ..Traffic::default() }, now);
    }

    /// Begins to [load](Partition::prefetch) the open ones, each for an append of so many bytes or a read.
    pub(crate) fn prefetch(&self, all: impl Iterator<Item = (TopicPartition, usize)>) {
        let places = self.places.borrow();
        let open =
            all.take(ROUND_ITEMS_MAX).filter_map(|(id, bytes)| Some((places.opened(id)?, bytes)));
        Partition::prefetch(SmallVec::<_, ROUND_ITEMS_MAX>::from_iter(open).iter().copied());
    }

    /// Begins to [load the roles](Partition::prefetch_role) of the open ones.
    pub(crate) fn prefetch_roles(&self, all: impl Iterator<Item = TopicPartition>) {
        let places = self.places.borrow();
        all.filter_map(|id| places.opened(id)).for_each(Partition::prefetch_role);
    }

    /// Why the partition is not open.
    pub(crate) fn why_not(self: &Rc<Self>, id: TopicPartition) -> Unavailable {
        if self.cx.phase.gate.is_closed() {
            return Unavailable::Stopping;
        }
        match self.places.borrow().get(&id) {
            Some(ReplicaState::Offline(why)) => Unavailable::Offline(why.clone()),
            Some(ReplicaState::Short(why) | ReplicaState::Opening(_, Some(why))) => {
                Unavailable::Full(why.clone())
            }
            // Another task is opening the partition, or this broker does not host it.
            _ if self.cx.image().partition(id.topic, id.partition).is_some() => {
                Unavailable::NotLeader
            }
            _ => Unavailable::Unknown,
        }
    }

    /// All that are open.
    pub fn all(&self) -> Vec<(TopicPartition, Partition<E>)> {
        let places = self.places.borrow();
        let open = places.iter().filter_map(|(id, place)| match place {
            ReplicaState::Open(partition) => Some((*id, partition.clone())),
            _ => None,
        });
        open.collect()
    }

    /// Visits all open partitions. `look` must not re-enter this table.
    pub(crate) fn for_each(&self, mut look: impl FnMut(TopicPartition, &Partition<E>)) {
        for (id, place) in self.places.borrow().iter() {
            if let ReplicaState::Open(partition) = place {
                look(*id, partition);
            }
        }
    }

    /// Whether it is open, or will not be before the next start.
    pub(crate) fn is_settled(&self, id: TopicPartition) -> bool {
        let places = self.places.borrow();
        places
            .get(&id)
            .is_some_and(|place| matches!(place, ReplicaState::Open(_) | ReplicaState::Offline(_)))
    }

    /// How many have been found offline.
    pub fn offline(&self) -> usize {
        let places = self.places.borrow();
        places.values().filter(|place| matches!(place, ReplicaState::Offline(_))).count()
    }

    /// The partition, opened if it was not. Only for its owner.
    pub async fn get(self: &Rc<Self>, id: TopicPartition) -> Result<Partition<E>, Unavailable> {
        loop {
            if self.cx.phase.gate.is_closed() {
                return Err(Unavailable::Stopping);
            }
            if let Some(partition) = self.opened(id) {
                return Ok(partition);
            }
            let opening = match self.places.borrow().get(&id) {
                Some(ReplicaState::Open(_)) => unreachable!("an open partition is found above"),
                Some(ReplicaState::Offline(why)) => return Err(Unavailable::Offline(why.clone())),
                Some(ReplicaState::Opening(watch, _)) => Some(watch.clone()),
                Some(ReplicaState::Short(_)) | None => None,
            };
            match opening {
                Some(opening) => {
                    // Closed when the topic was deleted meanwhile; look again either way.
                    let _ = opening.reach(1).await;
                }
                // Boxed: every read and append would carry its memory otherwise.
                None => Box::pin(open_for_caller(self, id)).await?,
            }
        }
    }

    /// Opens the partition, unless another task does. It must run to its end: the device would go on with its
    /// removals and renames, under the eyes of the next opening.
    pub(super) async fn open(self: &Rc<Self>, id: TopicPartition) -> Result<(), Unavailable> {
        let was_short = matches!(self.places.borrow().get(&id), Some(ReplicaState::Short(_)));
        if !was_short && self.places.borrow().contains_key(&id) || self.cx.phase.gate.is_closed() {
            return Ok(());
        }
        let topic = self.cx.image().topic_by_id(id.topic).ok_or(Unavailable::Unknown)?.clone();
        let partition = topic.partition(id.partition).ok_or(Unavailable::Unknown)?.clone();
        let me = self.cx.options().me;
        // A task in the background has no lease, so its partition may have moved to another shard.
        if !partition.replicas.contains(&me) || !self.cx.owns(id) {
            return Err(Unavailable::NotLeader);
        }
        let opening = Opening::begin(&self.places, id);
        // This watch is never closed.
        let _ = self.cx.phase.prepared.reach(1).await;
        if self.cx.stores.is_missed(id, me) {
            opening.end(ReplicaState::Offline("its log directory is offline".into()));
            self.on_missed(id, partition.replicas.len());
            return Ok(());
        }
        let (config, name) = (Rc::new(self.cx.log_config(&topic)), topic.name.clone());
        drop(topic);
        let deleted = self.deleted.borrow().last().copied();
        if let Some(deleted) = deleted.filter(|_| self.deleted.borrow().len() > DELETED_MAX) {
            self.purge_one(deleted).await;
        }
        self.cx.stores.choose(self.cx.env(), id).await;
        let (env, found) = (self.cx.env(), self.open_log(id, config).await);
        let (dir, shared) = self.cx.stores.of(id);
        let replication = self.cx.options().broker.replication;
        let defect = Defect::of(&found);
        let opened: Result<_, Arc<str>> = match found {
            Err(OpenError::Device(error)) if is_short(&error) || lost::awaits_bucket(&error) => {
                if !was_short {
                    tracing::warn!(topic = %name, partition = %id.partition, %error,
                        "a partition could not be opened yet");
                }
                self.open_later(id);
                self.cx.stores.dirs.on_held_up();
                let why: Arc<str> = error.to_string().into();
                opening.end(ReplicaState::Short(why.clone()));
                return Err(Unavailable::Full(why));
            }
            Ok(Opened { log, recovered, .. }) => {
                if recovered.batches > 0 || recovered.cut.is_some() {
                    tracing::info!(topic = %name, partition = %id.partition,
                        end = %log.end(), scanned = recovered.scanned_bytes,
                        cut = ?recovered.cut, "recovered");
                }
                if recovered.created
                    && let Err(error) = env.remove_tree(&discarded(&dir)).await
                {
                    tracing::warn!(%id, %error, "cannot remove an earlier copy");
                }
                Ok(Partition::open(env, log, me, replication, &self.notices))
            }
            Err(error) => {
                tracing::error!(topic = %name, partition = %id.partition, %error,
                    "the partition is offline");
                // A read failure counts like a write failure: this broker's leaderships must go to
                // other brokers.
                if let OpenError::Device(device) = &error {
                    let why = format!("opening {}: {device}", dir.display());
                    shared.disk.fail(&why);
                }
                Err(error.to_string().into())
            }
        };
        match opened {
            Ok(partition) => {
                // Before any request may use the partition.
                self.apply_role(id, &partition).await;
                opening.end(ReplicaState::Open(partition.clone()));
                if partition.is_damaged() {
                    self.repair_soon(id);
                }
                let image = self.cx.image();
                let known = image.partition(id.topic, id.partition);
                if self.stale.has(id) || known.is_some_and(|it| !it.replicas.contains(&me)) {
                    self.give_up(id);
                } else if known.is_some_and(|it| it.adding.contains(&me)) {
                    partition.on_added();
                }
                // The partition also missed changes of settings while it was opening.
                if let Some(topic) = self.cx.image().topic_by_id(id.topic) {
                    let version = PartitionEpoch(known.map_or(0, |known| known.epoch.0));
                    partition.configure_for(Rc::new(self.cx.log_config(topic)), version);
                }
                // The partition missed the images that arrived meanwhile.
                self.apply_role(id, &partition).await;
            }
            Err(why) => {
                if defect.is_some() {
                    let finding = format!("it is offline, because {why}");
                    self.cx.options().metrics.health.damaged().insert(id, finding);
                }
                opening.end(ReplicaState::Offline(why));
            }
        }
        if let Some(defect) = defect {
            self.begin_renewal(id, defect);
        }
        Ok(())
    }

    /// Has a partition opened that is closed again. No request may ever name that of a follower.
    fn open_later(&self, id: TopicPartition) {
        let image = self.cx.image();
        let known = image.partition(id.topic, id.partition);
        if known.is_some_and(|it| it.replicas.contains(&self.cx.options().me)) {
            self.unopened.borrow_mut().retry(id);
        }
    }

    /// Gives an opened partition the role that the newest image says.
    async fn apply_role(self: &Rc<Self>, id: TopicPartition, partition: &Partition<E>) {
        loop {
            let (image, me) = (self.cx.image(), self.cx.options().me);
            let Some(known) = image.partition(id.topic, id.partition) else { return };
            if self.is_damaged(id) && known.leader != Some(me) {
                return;
            }
            self.adopt(id, partition);
            if let Some(topic) = image.topic_by_id(id.topic) {
                self.set_min_copies(topic, id, partition);
            }
            roles::assign(&image, me, known, partition).await;
            if known.leader == Some(me) && !partition.is_leader() && partition.is_displaced(true) {
                self.restart_to_lead(id, partition);
            }
            (self.on_role)(id, partition);
            if self.cx.image().offset() == image.offset() {
                return;
            }
        }
    }

    /// Gives a partition its new role in the background, if it is open.
    pub(crate) fn apply_soon(self: &Rc<Self>, id: TopicPartition) {
        let Some(partition) = self.opened(id) else { return };
        let partitions = self.clone();
        self.cx.env().spawn(Queue::Replication, async move {
            partitions.apply_role(id, &partition).await;
        });
    }

    /// Opens the log of a partition that has a directory. A stale copy is replaced by an empty one.
    async fn open_log(
        self: &Rc<Self>,
        id: TopicPartition,
        config: Rc<LogConfig>,
    ) -> Result<Opened<E>, OpenError> {
        let (env, stores, me) = (self.cx.env(), &self.cx.stores, self.cx.options().me);
        if self.stale.has(id)
            && self.cx.image().partition(id.topic, id.partition).is_none_or(|it| is_spare(it, me))
        {
            stores.strike_off(env, id).await?;
            discard(env, &stores.of(id).0).await?;
        }
        self.stale.settle(id);
        lost::open(&self.cx, &self.archive, id, config).await
    }

    /// Closes a partition cleanly. It cannot be reopened while the returned guard lives. `None`:
    /// the partition has been replaced, or is stale.
    pub(crate) async fn hold(
        &self,
        id: TopicPartition,
        partition: &Partition<E>,
    ) -> io::Result<Option<Opening<'_, E>>> {
        if !self.opened(id).is_some_and(|opened| opened.is_same(partition)) || self.stale.has(id) {
            return Ok(None);
        }
        let held = Opening::begin(&self.places, id);
        partition.close().await?;
        Ok(Some(held))
    }

    /// Closes a partition; its files stay.
    async fn set_offline(&self, id: TopicPartition, why: &str) {
        let Some(partition) = self.opened(id) else { return };
        self.places.borrow_mut().insert(id, ReplicaState::Offline(why.into()));
        partition.retire();
        if let Err(error) = partition.close().await {
            tracing::debug!(%id, %error, "a damaged partition was not closed cleanly");
        }
    }

    /// Puts changed settings of a topic in force.
    pub(crate) fn configure(self: &Rc<Self>, topic: &Topic) {
        let config = Rc::new(self.cx.log_config(topic));
        for (id, partition) in self.of(topic.id) {
            let version = topic.partition(id.partition).map_or(0, |known| known.epoch.0);
            partition.configure_for(config.clone(), PartitionEpoch(version));
            self.set_min_copies(topic, id, &partition);
            self.adopt(id, &partition);
        }
    }

    /// Tells a partition how many copies acks=all needs by default.
    fn set_min_copies(&self, topic: &Topic, id: TopicPartition, partition: &Partition<E>) {
        let Some(known) = topic.partition(id.partition) else { return };
        let (image, dynamic) = (self.cx.image(), self.cx.dynamic());
        partition.set_min_copies(copies::for_partition(
            image.cluster(),
            &dynamic.log,
            topic,
            known,
        ));
    }

    /// Partitions of one topic that are open.
    fn of(&self, topic: TopicId) -> Vec<(TopicPartition, Partition<E>)> {
        let (first, last) = range_of(topic);
        let places = self.places.borrow();
        let open = places.range(first..=last).filter_map(|(id, place)| match place {
            ReplicaState::Open(partition) => Some((*id, partition.clone())),
            _ => None,
        });
        open.collect()
    }

    /// The partition's copy is stale: removes its files in the background.
    pub(crate) fn give_up(self: &Rc<Self>, id: TopicPartition) {
        if let Some(partition) = self.opened(id) {
            partition.retire();
            self.apply_soon(id);
        }
        if self.stale.add(id) {
            let partitions = self.clone();
            self.cx.env().spawn(Queue::Background, async move {
                while let Some(id) = partitions.stale.next() {
                    partitions.remove_stale(id).await;
                    partitions.cx.env().maybe_yield().await;
                }
            });
        }
    }

    fn is_assigned(&self, id: TopicPartition) -> bool {
        let image = self.cx.image();
        let known = image.partition(id.topic, id.partition);
        known.is_some_and(|known| known.replicas.contains(&self.cx.options().me))
    }

    async fn remove_stale(self: &Rc<Self>, id: TopicPartition) {
        let is_wanted = || self.is_assigned(id);
        // This watch is never closed.
        let _ = self.cx.phase.prepared.reach(1).await;
        let Some(taken) = self.take_out(id, || !self.stale.has(id)).await else { return };
        // Otherwise the opening discards it.
        if !is_wanted() && self.vacate(id, discard).await.is_ok() {
            self.stale.settle(id);
        }
        drop(taken);
        if is_wanted() {
            let _ = self.get(id).await;
        }
    }

    /// Moves a copy that the metadata does not assign to this broker out of the way, for good. Returns whether that is
    /// settled.
    pub(crate) async fn keep_stray(self: &Rc<Self>, id: TopicPartition) -> bool {
        let is_wanted = || self.is_assigned(id);
        let keep = async |env: &E, dir: &Path| {
            let kept = keep_as(env, dir, "", "stray").await?;
            let image = self.cx.image();
            let topic = image.topic_by_id(id.topic).map_or("", |it| &*it.name);
            tracing::warn!(dir = %kept.display(), topic, partition = %id.partition,
                "the rebuilt quorum does not know this copy, and it may be the only one: see \"Rebuild a quorum\" in the manual");
            Ok(())
        };
        let Some(taken) = self.take_out(id, is_wanted).await else { return true };
        let is_kept = self.vacate(id, keep).await.is_ok();
        drop(taken);
        if is_wanted() {
            let _ = self.get(id).await;
        }
        is_kept
    }

    /// The topic is gone from the image: no new request may reach its partitions. `purge` removes
    /// their files.
    pub(crate) fn forget(&self, topic: TopicId) {
        for (id, partition) in self.of(topic) {
            partition.retire();
            self.deleted.borrow_mut().insert(id);
        }
    }

    /// Closes this shard's partitions of deleted topics, and removes their files.
    pub(crate) async fn purge(self: &Rc<Self>, topics: &[TopicId]) {
        let mut ids = Vec::new();
        for (first, last) in topics.iter().map(|topic| range_of(*topic)) {
            ids.extend(self.places.borrow().range(first..=last).map(|(id, _)| *id));
        }
        let at_once = (PURGING_MAX / self.cx.routes.width()).max(1);
        overlapped(at_once, ids.into_iter().map(|id| self.purge_one(id))).await;
        self.cx.stores.finish_extents().await;
        topics.iter().for_each(|topic| self.cx.stores.forget(*topic));
    }

    async fn purge_one(self: &Rc<Self>, id: TopicPartition) {
        self.deleted.borrow_mut().remove(&id);
        self.moves.cancel(id);
        let _taken = self.take_out(id, || false).await;
        self.cx.options().metrics.health.damaged().remove(&id);
        if self.cx.stores.place(id).is_some() {
            let (dir, _) = self.cx.stores.of(id);
            if let Err(error) = self.cx.env().remove_tree(&dir).await {
                tracing::warn!(dir = %dir.display(), %error, "cannot remove a deleted topic");
            }
        }
    }

    /// Frees the place of a partition that is taken out. While the files are there, no
    /// other directory may get a copy.
    async fn vacate(
        self: &Rc<Self>,
        id: TopicPartition,
        how: impl AsyncFn(&E, &Path) -> io::Result<()>,
    ) -> io::Result<()> {
        self.moves.cancel(id);
        self.cx.stores.strike_off(self.cx.env(), id).await.inspect_err(|error| {
            tracing::warn!(%id, %error, "cannot strike a partition off the inventory");
        })?;
        if let Some(at) = self.cx.stores.place(id) {
            let (dir, _) = self.cx.stores.of(id);
            if let Err(error) = how(self.cx.env(), &dir).await {
                tracing::warn!(dir = %dir.display(), %error, "cannot remove partition files");
                if !self.cx.stores.has_failed(at) {
                    return Err(error);
                }
            }
        }
        self.cx.stores.leave(id);
        Ok(())
    }

    /// Closes a partition, unless it is to be kept. It cannot be reopened while the returned guard
    /// lives, so its files may be removed.
    async fn take_out(
        &self,
        id: TopicPartition,
        keeps: impl Fn() -> bool,
    ) -> Option<Opening<'_, E>> {
        loop {
            let opening = match self.places.borrow().get(&id) {
                Some(ReplicaState::Opening(watch, _)) => watch.clone(),
                _ => break,
            };
            let _ = opening.reach(1).await;
        }
        if keeps() {
            return None;
        }
        let place = self.places.borrow_mut().remove(&id);
        let taken = Opening::begin(&self.places, id);
        if let Some(ReplicaState::Open(partition)) = place {
            partition.retire();
            if let Err(error) = partition.close().await {
                tracing::debug!(%id, %error, "a deleted partition was not closed cleanly");
            }
        }
        Some(taken)
    }

    /// Takes a failed log directory's partitions offline, and rebuilds those that have replicas.
    pub(crate) fn lose(self: &Rc<Self>, lost: Vec<TopicPartition>) {
        for id in lost {
            if self.cx.options().quorum.is_some() {
                self.renew_soon(id);
                continue;
            }
            let partitions = self.clone();
            self.cx.env().spawn(Queue::Background, async move {
                partitions.set_offline(id, "its log directory has failed").await;
            });
        }
    }

    /// Resolves a partition that is in two log directories. A copy that was rebuilt while the other
    /// was missing is the newer one. Otherwise the broker cannot tell which is newer.
    pub(crate) async fn settle_twice(self: &Rc<Self>, twice: Twice) {
        let Twice { id, other, is_spent, returns } = twice;
        let (newer, _) = self.cx.stores.of(id);
        let (dir, copy) = (newer.display(), other.display());
        if is_spent {
            tracing::info!(%copy, "a copy is given up: the partition is in {dir} by now");
            let env = self.cx.env();
            let freed = if returns {
                set_aside(env, &other, None).await
            } else {
                discard(env, &other).await
            };
            if returns {
                self.release_soon(id);
            }
            let removed = match freed {
                Ok(()) => remove_mark(env, &newer).await,
                failed => failed,
            };
            if let Err(error) = removed {
                tracing::warn!(%copy, %error, "cannot remove partition files");
            }
            return;
        }
        let why = format!(
            "it is stored twice: move {dir} or {copy}, whichever is older, out of its log directory, and restart"
        );
        tracing::error!(%id, why, "the partition is offline");
        self.places.borrow_mut().insert(id, ReplicaState::Offline(why.into()));
    }

    /// Syncs and closes all partitions. Returns how many failed.
    pub(crate) async fn close(self: &Rc<Self>) -> usize {
        let failed = Rc::new(Cell::new(0));
        let (count, cx) = (failed.clone(), self.cx.clone());
        // Skips failed directories: their failure is already known.
        let is_usable = move |id| {
            let (place, stores) = (cx.stores.place(id), &cx.stores);
            place.is_some_and(|at| !stores.dirs.all[at].has_failed())
        };
        let all = self.all().into_iter().filter(move |(id, _)| is_usable(*id));
        let closing = self.cx.clone();
        let each = all.map(move |(id, partition)| {
            let failed = count.clone();
            let cx = closing.clone();
            async move {
                if let Err(error) = partition.close().await {
                    tracing::error!(%id, %error, "a log was not closed in good order");
                    failed.set(failed.get() + 1);
                }
                cx.stores.store_extent(cx.env(), partition.log()).await;
            }
        });
        bounded(self.cx.env(), Queue::Storage, self.flushing_max(), each).await;
        self.cx.stores.sync_extents(self.cx.env(), usize::MAX, self.flushing_max()).await;
        failed.get()
    }

    /// How many logs may write their checkpoints at a time. Each opens files, so a low limit of descriptors allows fewer.
    fn flushing_max(&self) -> usize {
        self.cx.options().bounds.old_files_max.clamp(1, FLUSHING_MAX)
    }
}

#[cfg(test)]
mod tests {
    use engine::env::sim::SimEnv;
    use engine::ids::PartitionIndex;

    use super::*;

    #[test]
    fn an_opener_that_goes_away_leaves_no_mark() {
        let places: RefCell<Table<SimEnv>> = RefCell::default();
        let id = TopicPartition { topic: TopicId::random(1, 2), partition: PartitionIndex(0) };
        let opening = Opening::begin(&places, id);
        let waiting = opening.over.clone();
        drop(opening);
        assert!(places.borrow().is_empty(), "the next one opens it");
        assert_eq!(waiting.value(), 1, "who waited looks again");

        let opening = Opening::begin(&places, id);
        let waiting = opening.over.clone();
        opening.end(ReplicaState::Offline("broken".into()));
        assert!(matches!(places.borrow().get(&id), Some(ReplicaState::Offline(_))));
        assert_eq!(waiting.value(), 1);

        places.take();
        let opening = Opening::begin(&places, id);
        places.take();
        opening.end(ReplicaState::Offline("deleted meanwhile".into()));
        assert!(places.borrow().is_empty());
    }
}
