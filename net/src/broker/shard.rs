//! A shard: a whole broker for the partitions that it owns. It runs on one pinned core, without
//! locks on its logs. It shares the immutable [`Image`], the mesh and its readers' ready sets with other shards.
//!
//! Any shard takes any connection. A request for a partition of another shard costs one message
//! there and one back, grouped by shard; its own partitions are function calls. [`calls`] travel over the
//! [`mesh`], and `placement` says which shard owns a partition.

use std::any::Any;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use coordinator::cluster::{ClusterId, DirectoryId, Incarnation, Overrides, Topic};
use coordinator::controller::{Loss, Reply, Request};
use coordinator::image::Image;
use coordinator::image::delta::Delta;
use coordinator::quorum::Status;
use engine::StoreOptions;
use engine::config::{EngineLimits, LogConfig, LogOverrides};
use engine::ids::{BrokerId, TopicId, TopicPartition};
use engine::journal;
use engine::log::Bounds;
use engine::store::IoMode;
use engine::time::{Clock, Instant};
use engine::wait::{Gate, Turns, Watch};
use nix::sys::resource::{Resource, getrlimit};
use replication::config::ReplicationConfig;
use replication::partition::Notices;
use security::Security;

use crate::broker::admission::Pools;
use crate::broker::admission::share_session::ShareSessions;
use crate::broker::append::Lines;
use crate::broker::calls::{ShardEnds, ShardMesh};
use crate::broker::fetch_session::Sessions;
use crate::broker::log_dirs::{LogDir, LogDirs, Stores};
use crate::broker::moves::Moves;
use crate::broker::opening::Unopened;
use crate::broker::partitions::Partitions;
use crate::broker::peers::Peers;
use crate::broker::placement::Placement;
use crate::broker::producers::Recount;
use crate::broker::query::{self, Query, QueryResult};
use crate::broker::queues::{Place, Queues, Work};
use crate::broker::roles;
use crate::broker::throttle::{Throttle, Throttled};
use crate::broker::usage::{Meter, Usage};
use crate::config::dynamic::Dynamic;
use crate::config::store::StoreConfig;
use crate::config::topic as topic_config;
use crate::config::{BrokerConfig, Resolved, Shown};
use crate::env::NetEnv;
use crate::limits::sizing::Sizing;
use crate::limits::{Limit, Tenant};
use crate::metrics::survey::Traffic;
use crate::metrics::{Metrics, ShardMetrics, Stage};
use crate::transport::budget::Budget;
use crate::transport::inbox::Spare;

pub mod calls;
pub(crate) mod concurrency;
pub mod deadline;
pub mod mesh;
pub mod peers;
pub(super) mod placement;

/// The operator's settings, and the per-shard values derived from them. Constant for the life of
/// the process.
#[derive(Clone, Debug)]
pub struct Options {
    /// This broker.
    pub me: BrokerId,
    /// The first of its log directories, which also has its metadata.
    pub data: PathBuf,
    /// All of them.
    pub dirs: Arc<LogDirs>,
    /// Defaults for settings that a topic does not override.
    pub log: LogOverrides,
    /// Limits of each shard's engine.
    pub limits: EngineLimits,
    /// Limits of each log.
    pub bounds: Bounds,
    /// Requests of one connection that may wait for their responses.
    pub requests_in_flight_max: usize,
    /// The capacities that follow from the machine.
    pub sizing: Sizing,
    /// Most incremental fetch sessions of one shard.
    pub fetch_sessions_max: usize,
    /// Limits of each shard's journal.
    pub journal: journal::Limits,
    /// How often log maintenance runs.
    pub maintain_every: Duration,
    /// How often retention runs.
    pub retain_every: Duration,
    /// How often a shard looks for a log that is worth compacting.
    pub compact_every: Duration,
    /// How many shards are compacting an ordinary topic, a costly one, and an internal one. Shards take turns,
    /// which bounds the memory for keys.
    pub compacting: [Arc<AtomicUsize>; 3],
    /// The coordinators of all shards load their logs in turns.
    pub loads: coordinator::journal::Loads,
    /// The mebibytes that the broker's leaders have above their high watermarks.
    pub uncommitted_mib: Arc<AtomicU64>,
    /// The cluster that the data directory belongs to.
    pub cluster: ClusterId,
    /// This node's place in a cluster of several nodes; `None`: it is the only node.
    pub quorum: Option<QuorumOptions>,
    /// How much the throttled replicas of this broker's leaders have been sent, on all shards.
    pub throttle: Arc<Throttle>,
    /// The shards' metrics.
    pub metrics: Arc<Metrics>,
    /// The certificates and SASL mechanisms of the listeners, and of links to other nodes.
    pub security: Arc<Security>,
    /// How much of their quotas the clients of all shards have used.
    pub usage: Arc<Usage>,
    /// The connections, producers and coordinator state of all shards.
    pub pools: Arc<Pools>,
    /// The sessions of share group members, on all shards.
    pub share_sessions: Arc<Mutex<ShareSessions>>,
    /// All of the operator's settings.
    pub broker: BrokerConfig,
    /// The same with names and sources, as DescribeConfigs shows it.
    pub settings: Vec<Shown>,
}

/// This node's place in a cluster of several nodes.
#[derive(Clone, Debug)]
pub struct QuorumOptions {
    /// The controllers, including this node if it votes: the id, and `host:port` of the controller
    /// listener (`controller.quorum.voters`).
    pub voters: Vec<(BrokerId, String)>,
    /// Whether this node is one of them.
    pub votes: bool,
    /// The listener by which brokers fetch from each other (`inter.broker.listener.name`): only
    /// there a client may be a replica.
    pub peer_listener: String,
    /// Which data directory this is, for life.
    pub directory: DirectoryId,
    /// The data that this broker may have lost when its last run ended.
    pub lost: Loss,
    /// This run of its process.
    pub run: Incarnation,
    /// The runs before it, as the directory says ([`coordinator::controller::Past::previous`]).
    pub previous: Option<Vec<Incarnation>>,
    /// Whether those runs used this very directory and are over.
    pub succeeds: bool,
    /// How often this broker sends the controller a heartbeat (`broker.heartbeat.interval.ms`).
    pub heartbeat: Duration,
    /// Replication settings.
    pub replication: ReplicationConfig,
}

impl Options {
    /// Derives the options for each of `shards` from the settings.
    pub fn new(resolved: Resolved, cluster: ClusterId, shards: usize) -> Options {
        let mut settings = resolved.described();
        let mut broker = resolved.config;
        let sizing = Sizing::new(&broker, shards, descriptors());
        broker.shard_queued_bytes_max = sizing.request_bytes;
        broker.engine.decompressed_bytes_max = sizing.decompressed_bytes as u64;
        let cache_bytes = sizing.cache_bytes(&broker, &StoreConfig::of(&settings));
        for shown in &mut settings {
            let of_cache = (shown.name == "log.cache.bytes").then_some(cache_bytes);
            if let Some(value) = sizing.value_of(shown.name).or(of_cache) {
                shown.value = Some(value.to_string());
            }
        }
        // Logs that are written to may take 6/16 of a shard's descriptors, and those that are read 1/16.
        let (descriptors, bounds) = (descriptors() / shards, Bounds::default());
        let old_files_max = bounds.old_files_max.min(descriptors / 16);
        Options {
            me: broker.node_id,
            data: broker.data_dir.clone(),
            dirs: Arc::new(LogDirs::new(vec![LogDir::new(&broker.data_dir, false)])),
            log: broker.log.clone(),
            limits: broker.engine,
            bounds: Bounds { old_files_max, written_files_max: descriptors / 8 * 3, ..bounds },
            requests_in_flight_max: REQUESTS_IN_FLIGHT_MAX,
            sizing,
            fetch_sessions_max: broker.fetch_sessions_max.div_ceil(shards),
            journal: journal::Limits::default(),
            maintain_every: Duration::from_millis(broker.engine.checkpoint_ms),
            retain_every: Duration::from_millis(broker.engine.retention_check_ms),
            compact_every: Duration::from_millis(broker.engine.compaction_check_ms),
            compacting: Default::default(),
            loads: Default::default(),
            uncommitted_mib: Arc::default(),
            cluster,
            quorum: None,
            throttle: Arc::default(),
            security: Arc::default(),
            usage: Arc::default(),
            pools: Arc::new(Pools::new(&sizing)),
            metrics: Arc::new(Metrics::new(shards)),
            share_sessions: Arc::default(),
            broker,
            settings,
        }
    }

    /// The options for the stores of one of `count` shards, before its log directories divide them.
    fn store(&self, index: usize, count: usize) -> StoreOptions {
        let (mut options, store) = (StoreOptions::default(), StoreConfig::of(&self.settings));
        options.io_mode = if store.is_direct { IoMode::Direct } else { IoMode::Buffered };
        options.cache_bytes = self.sizing.cache_bytes(&self.broker, &store) / count;
        options.journal_bytes = store.journal_bytes;
        (options.shard, options.journal, options.bounds) =
            ((index, count), self.journal, self.bounds);
        options
    }
}

/// Requests of one connection that may wait for their responses. Clients send at most a handful
/// (librdkafka up to 1,000 with acks, which then wait in the socket).
const REQUESTS_IN_FLIGHT_MAX: usize = 64;
/// Most requests of one shard's clients that wait for the controller. Each needs a connection there, and the
/// controller must keep some for heartbeats.
const DECIDING_MAX: u64 = 8;

/// The most files that the process may open.
fn descriptors() -> usize {
    let limit = getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(soft, _)| soft);
    usize::try_from(limit).unwrap_or(usize::MAX)
}

/// Sends a request to the controller; lives on shard 0.
pub type Control = Box<dyn Fn(Request) -> Pin<Box<dyn Future<Output = Option<Reply>>>>>;
/// Returns the status of the quorum; lives on shard 0.
pub type QuorumStatus = Box<dyn Fn() -> Status>;

/// Most types of state that higher modules may keep in a shard.
const STATES_MAX: usize = 32;

/// A shard. Cloning shares it; it never leaves its thread.
pub struct Shard<E: NetEnv>(pub(crate) Rc<Inner<E>>);

impl<E: NetEnv> Clone for Shard<E> {
    fn clone(&self) -> Self {
        Shard(self.0.clone())
    }
}

/// How far a shard is between its start and its end.
#[derive(Default)]
pub(crate) struct Phase {
    /// On shard 0: how many other shards have replayed their share of the journals.
    pub replayed: Watch,
    /// On shard 0: one of those journals has lost synced records.
    pub has_lost_records: std::cell::Cell<bool>,
    /// Raised to 1 when logs may be opened.
    pub prepared: Watch,
    /// Raised to 1 when the shard begins to stop.
    pub stopping: Watch,
    /// Counts active connections and calls. Closed by `stop`.
    pub gate: Gate,
    /// Raised to 1 when this shard may stop: other brokers have taken over its leaderships.
    pub released: Watch,
    /// How many other shards have answered all their connections.
    pub drained: Watch,
}

/// A shard's view of the cluster, and its way to the controller.
pub(crate) struct MetadataView {
    pub image: RefCell<Arc<Image>>,
    /// Raised to the image's offset.
    pub image_offset: Watch,
    /// On shard 0: raised to the offset of the image that every shard has.
    pub published: Watch,
    /// Settings that may change while the broker runs, as the image has them.
    pub dynamic: RefCell<Rc<Dynamic>>,
    pub control: RefCell<Option<Control>>,
    /// On shard 0 of a node with a vote.
    pub quorum_status: RefCell<Option<QuorumStatus>>,
}

/// Partitions that wait to be looked at for an AlterPartition.
#[derive(Default)]
pub(crate) struct IsrChanges {
    /// Those of them that may have something for the controller.
    pub asks: RefCell<BTreeSet<TopicPartition>>,
    /// Rises when there are some.
    pub asking: Watch,
}

pub(crate) struct Inner<E: NetEnv> {
    pub env: E,
    pub index: usize,
    pub count: usize,
    placement: Placement,
    pub options: Arc<Options>,
    pub mesh: RefCell<Option<ShardMesh<E>>>,
    pub phase: Phase,
    pub metadata: MetadataView,
    pub isr: IsrChanges,
    pub partitions: Partitions<E>,
    pub moves: Moves,
    pub unopened: RefCell<Unopened>,
    /// Where they are stored.
    pub stores: Stores<E>,
    pub sessions: RefCell<Sessions>,
    /// The partitions that its connections watch between two Fetch requests.
    pub kept_slots: Cell<usize>,
    /// The permits for costly work.
    pub queues: Queues,
    /// The `request_percentage` that pays for the present poll: see [`Shard::metered`].
    pub(crate) meter: Cell<Option<Meter>>,
    /// Clients' requests on their way to the controller.
    pub deciding: Turns,
    /// Batches that wait for others to be appended.
    pub lines: Lines<E>,
    /// Connections to other brokers, beside replication.
    pub peers: Peers<E>,
    /// Partitions that have something for other nodes.
    pub notices: Notices,
    /// Replicas that are served no faster than an operator says.
    pub throttled: Throttled,
    /// The memory that connections hold on this shard.
    pub budget: Budget,
    pub spare: Spare,
    /// The bytes that this shard has appended, and has sent to consumers.
    pub traffic: RefCell<BTreeMap<TopicId, Traffic>>,
    /// Asks for a count of the shard's producers.
    pub producers: Recount,
    /// Rises when retention should not wait for its next round.
    pub retention: Watch,
    /// The state of higher modules: [`Shard::state`].
    states: [OnceCell<Box<dyn Any>>; STATES_MAX],
    on_image: fn(&Shard<E>, &Delta),
}

impl<E: NetEnv> Shard<E> {
    /// A shard of `count`, without an image of the cluster yet. It calls `on_image` with each change.
    pub fn new(
        env: &E,
        index: usize,
        count: usize,
        options: Arc<Options>,
        ends: ShardEnds<E>,
        on_image: fn(&Shard<E>, &Delta),
    ) -> Shard<E> {
        let sessions = Sessions::new(options.fetch_sessions_max);
        let budget = Budget::new(options.broker.shard_queued_bytes_max);
        if options.quorum.is_some() && env.clock() == Clock::Own {
            env.set_clock(Clock::Unsure);
        }
        let stores = Stores::new(env, options.dirs.clone(), options.store(index, count));
        let none = Overrides::new;
        let connections = &options.broker.connections;
        let dynamic = Dynamic::new(&options.log, &options.limits, connections, none(), none());
        let shard = Shard(Rc::new(Inner {
            env: env.clone(),
            index,
            count,
            placement: Placement::new(count),
            phase: Phase::default(),
            metadata: MetadataView {
                image: RefCell::new(Arc::new(Image::empty())),
                image_offset: Watch::new(0),
                published: Watch::new(0),
                dynamic: RefCell::new(Rc::new(dynamic)),
                control: RefCell::new(None),
                quorum_status: RefCell::new(None),
            },
            isr: IsrChanges::default(),
            partitions: Partitions::new(),
            moves: Moves::default(),
            unopened: RefCell::default(),
            notices: Notices::new(options.uncommitted_mib.clone()),
            options,
            mesh: RefCell::new(None),
            stores,
            sessions: sessions.into(),
            kept_slots: Cell::new(0),
            queues: Queues::default(),
            meter: Cell::default(),
            deciding: Turns::new(DECIDING_MAX),
            lines: Lines::default(),
            peers: Peers::default(),
            throttled: Throttled::default(),
            budget,
            spare: Spare::default(),
            traffic: RefCell::default(),
            producers: Recount::default(),
            retention: Watch::default(),
            states: Default::default(),
            on_image,
        }));
        let mesh = calls::serve(&shard, ends);
        *shard.0.mesh.borrow_mut() = Some(mesh);
        shard
    }

    /// Its environment.
    pub fn env(&self) -> &E {
        &self.0.env
    }

    /// The one `T` of this shard, created at first use. Higher modules keep their state this way,
    /// so the shard need not know them.
    pub(crate) fn state<T: Default + 'static>(&self) -> &T {
        let mut states =
            self.0.states.iter().map(|state| state.get_or_init(|| Box::<T>::default()));
        states.find_map(|state| state.downcast_ref()).expect("STATES_MAX counts all types")
    }

    /// The operator's settings.
    pub fn options(&self) -> &Options {
        &self.0.options
    }

    /// This shard's metrics.
    pub fn metrics(&self) -> &ShardMetrics {
        &self.0.options.metrics.shards[self.0.index]
    }

    /// Records that a request stage of this API lasted from `since` until now. Returns now.
    pub fn took(&self, api: i16, stage: Stage, since: Instant) -> Instant {
        let now = self.env().now();
        self.metrics().took(api, stage, now.since(since));
        now
    }

    /// Notes that a limit has refused or delayed a tenant.
    pub fn hit(&self, limit: Limit, tenant: Tenant) {
        self.options().metrics.limits.record(limit, tenant, self.env().now());
    }

    /// Whether anything may be deleted because of its age: in a cluster only when its nodes have
    /// agreed on the time.
    pub fn knows_time(&self) -> bool {
        self.0.env.clock() != Clock::Unsure
    }

    /// The effective configuration of a topic's logs.
    pub fn log_config(&self, topic: &Topic) -> LogConfig {
        let dynamic = self.0.metadata.dynamic.borrow();
        // Topics take turns at flushes.
        let owner = BuildHasherDefault::<DefaultHasher>::new().hash_one(topic.id);
        LogConfig { owner, ..topic_config::effective(topic, &dynamic.log, &dynamic.limits) }
    }

    /// Brings the next round of retention forward: settings have changed, or a disk is full.
    pub(crate) fn retain_soon(&self) {
        self.0.retention.raise(self.0.retention.value() + 1);
    }

    /// The current values of the dynamic settings.
    pub fn dynamic(&self) -> Rc<Dynamic> {
        self.0.metadata.dynamic.borrow().clone()
    }

    /// The present image of the cluster. A request must not keep it, or a topic of it, while it waits, unless it
    /// holds one of few permits. Thousands may wait, each with another version of megabytes.
    pub fn image(&self) -> Arc<Image> {
        self.0.metadata.image.borrow().clone()
    }

    /// The shard that owns a partition: computed, never stored, so that another number of shards
    /// is only a restart.
    pub fn owner(&self, of: TopicPartition) -> usize {
        self.0.placement.owner(of)
    }

    /// Whether this shard owns it.
    pub fn owns(&self, partition: TopicPartition) -> bool {
        self.owner(partition) == self.0.index
    }

    /// A partition of this shard, if it is open.
    pub fn opened(&self, id: TopicPartition) -> Option<replication::Partition<E>> {
        self.0.partitions.opened(id)
    }

    /// On shard 0: the offset of the image that every shard has.
    pub fn published(&self) -> &Watch {
        &self.0.metadata.published
    }

    /// On shard 0: sets the way to the controller.
    pub fn set_control(&self, control: Control) {
        self.0.metadata.control.replace(Some(control));
    }

    pub(crate) fn mesh(&self) -> ShardMesh<E> {
        self.0.mesh.borrow().clone().expect("set when the shard was made")
    }

    /// `host:port` at which another broker serves replicas; `None` if it is not known or not up.
    pub fn peer_address(&self, broker: BrokerId) -> Option<String> {
        let listener = &self.options().quorum.as_ref()?.peer_listener;
        let image = self.image();
        let broker = image.broker(broker)?;
        let endpoint = broker.endpoints.iter().find(|e| e.listener == *listener)?;
        Some(match endpoint.host.contains(':') {
            true => format!("[{}]:{}", endpoint.host, endpoint.port),
            false => format!("{}:{}", endpoint.host, endpoint.port),
        })
    }

    /// Asks the controller, wherever it lives. `None`: the process is stopping.
    pub async fn control(&self, request: Request) -> Option<Reply> {
        let ask = async move |shard: &Shard<E>| {
            let decided =
                shard.0.metadata.control.borrow().as_ref().map(|control| control(request));
            decided?.await
        };
        if self.0.index == 0 { ask(self).await } else { self.call(0, ask).answer().await }
    }

    /// Runs `work` as a task of its own with the caller's tenant. It goes on if the caller stops waiting.
    pub(crate) async fn detached<T: 'static>(
        &self,
        work: impl AsyncFnOnce(&Shard<E>) -> T + 'static,
    ) -> T {
        let shared = Rc::new((RefCell::new(None), Watch::new(0)));
        let (shard, of_task, tenant) = (self.clone(), shared.clone(), Tenant::of_task(self.env()));
        self.env().spawn(engine::env::Queue::Request, async move {
            tenant.adopt_task(shard.env());
            let (result, done) = &*of_task;
            result.replace(Some(work(&shard).await));
            done.raise(1);
        });
        let (result, done) = &*shared;
        let _ = done.reach(1).await;
        result.take().expect("the watch is never closed")
    }

    /// Waits until a long description may be built. Each takes much memory until it is encoded.
    pub(crate) async fn describing(&self, tenant: Tenant) -> Place {
        self.0.queues.enter(tenant, Work::Describe).await
    }

    /// The quorum as this node sees it. `None`: it has no vote.
    pub async fn quorum_status(&self) -> Option<Status> {
        let look = |shard: &Shard<E>| {
            shard.0.metadata.quorum_status.borrow().as_ref().map(|status| status())
        };
        if self.0.index == 0 { look(self) } else { self.call_now(0, look).answer().await }
    }

    /// Queries partitions of any shard, one message per shard. Results are in query order.
    pub async fn ask(&self, asks: Vec<Query>) -> Vec<QueryResult> {
        let tell = async |shard: &Shard<E>, asks: Vec<Query>| {
            let mut told = Vec::with_capacity(asks.len());
            for ask in asks {
                told.push(query::tell(shard, ask).await);
                shard.env().turn().await;
            }
            told
        };
        self.scatter(asks, |ask| ask.partition(), tell).await
    }

    /// The first failure that any shard has noticed on the device of the first log directory. Each
    /// shard finds out from its own writes.
    pub async fn disk_failure(&self) -> Option<String> {
        let look = |shard: &Shard<E>| shard.0.stores.shared(0).disk.failed();
        let mut failure = look(self);
        for call in self.call_others(look) {
            failure = failure.or(call.answer().await);
        }
        failure
    }

    /// Adopts a newer image and applies it to this shard's partitions.
    pub fn take_image(&self, image: Arc<Image>) {
        let before = self.0.metadata.image.replace(image.clone());
        if image.offset() <= before.offset() && image.offset().value() > 0 {
            // A newer image overtook this one on another lane.
            if image.offset() < before.offset() {
                *self.0.metadata.image.borrow_mut() = before;
                return;
            }
        }
        if self.0.index == 0 {
            self.options().metrics.sees(image.clone());
        }
        self.0.stores.begin(&image);
        let delta = Delta::between(&before, &image);
        let me = self.options().me;
        self.take_settings(&image);
        for replica in delta.replica_changes(me).filter(|replica| self.owns(replica.id)) {
            if let Some(after) = replica.after
                && replica.before.is_none_or(|it| it.leader != after.leader)
                && let Some(topic) = image.topic_by_id(replica.id.topic)
            {
                let (id, epoch) = (replica.id, after.leader_epoch);
                let leader = after.leader.map_or("no broker".into(), |it| format!("broker {it}"));
                tracing::info!(%id, %epoch, "{leader} leads {}-{}", topic.name, id.partition.0);
            }
            if let (Some(before), Some(after)) = (replica.before, replica.after)
                && after.leader == Some(me)
            {
                self.metrics().isr_changed(before.isr.len(), after.isr.len());
                if before.isr != after.isr
                    && let Some(topic) = image.topic_by_id(replica.id.topic)
                {
                    let (index, from, to) = (replica.id.partition.0, &before.isr, &after.isr);
                    tracing::info!(?from, ?to, "the ISR of {}-{index} has changed", topic.name);
                }
            }
            match (replica.before, replica.after) {
                (None, Some(_)) => self.0.unopened.borrow_mut().insert(replica.id),
                (Some(_), Some(_)) => {}
                (_, None) => self.0.unopened.borrow_mut().remove(replica.id),
            }
            // This broker may have missed that it was taken away.
            let is_added = |known: &coordinator::cluster::Partition| known.adding.contains(&me);
            if replica.after.is_some_and(is_added) && !replica.before.is_some_and(is_added) {
                self.0.partitions.opened(replica.id).inspect(|partition| partition.on_added());
            }
            match (replica.before, replica.after) {
                (_, Some(_)) => roles::apply_soon(self, replica.id),
                // Deleted topics are forgotten below.
                (Some(_), None) if image.topic_by_id(replica.id.topic).is_some() => {
                    self.0.partitions.give_up(self, replica.id);
                }
                _ => {}
            }
        }
        for change in delta.changed.iter().filter(|change| change.overrides_changed()) {
            self.0.partitions.configure(self, &change.after);
            self.retain_soon();
        }
        for topic in &delta.deleted {
            self.0.partitions.forget(topic.id);
            self.0.traffic.borrow_mut().remove(&topic.id);
        }
        (self.0.on_image)(self, &delta);
        self.0.metadata.image_offset.raise(image.offset().value());
    }

    /// Applies the dynamic broker settings.
    fn take_settings(&self, image: &Image) {
        let given = |broker| image.broker_overrides(broker).cloned().unwrap_or_default();
        let (own, all) = (given(Some(self.options().me)), given(None));
        let before = self.dynamic();
        if (&own, &all) == (&before.own, &before.all) {
            return;
        }
        let Options { log, limits, broker, .. } = self.options();
        let dynamic = Dynamic::new(log, limits, &broker.connections, own, all);
        let changed = (&dynamic.log, &dynamic.limits) != (&before.log, &before.limits);
        self.0.metadata.dynamic.replace(Rc::new(dynamic));
        if changed {
            image.topics().for_each(|topic| self.0.partitions.configure(self, topic));
            self.retain_soon();
        }
    }

    /// Gives every shard the image, and returns when all have taken it. A client that learns that a
    /// topic exists can then use it on any connection.
    pub async fn publish(&self, image: Arc<Image>) {
        self.take_image(image.clone());
        for call in self.call_others(|shard| shard.take_image(image)) {
            call.answer().await;
        }
    }
}

/// The shard, of `count`, that owns a partition. Each call builds the table that [`Shard::owner`] keeps.
pub fn owner(of: TopicPartition, count: usize) -> usize {
    Placement::new(count).owner(of)
}
