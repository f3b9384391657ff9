//! The part of a shard that every layer above it uses: its environment, settings, image of the cluster, stores and
//! permits. It knows no partition, no connection and no other shard.

use std::any::Any;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use config::dynamic::Dynamic;
use config::placement::Mode;
use config::topic as topic_config;
use coordinator::cluster::{Overrides, Partition, Topic};
use coordinator::controller::{Reply, Request};
use coordinator::image::Image;
use coordinator::quorum::Status;
use engine::config::LogConfig;
use engine::env::Queue;
use engine::ids::{BrokerId, LeaderEpoch, TopicPartition};
use engine::time::{Clock, Instant};
use engine::wait::{Gate, Semaphore, Watch};
use futures_lite::future;

use crate::broker::admission::queues::{Queues, Work, WorkPermit};
use crate::broker::admission::shard_usage::ShardUsage;
use crate::broker::admission::usage::{Ledger, Meter};
use crate::broker::options::Options;
use crate::broker::routes::Routes;
use crate::broker::storage::log_dirs::Stores;
use crate::env::NetEnv;
use crate::limits::{Limit, Tenant};
use crate::metrics::{ShardMetrics, Stage};
use crate::top::{Cause, Top, Trace};

/// Sends a request to the controller.
pub type Control = Box<dyn Fn(Request) -> Pin<Box<dyn Future<Output = Option<Reply>>>>>;
/// Returns the status of the quorum; lives on shard 0.
pub type QuorumStatus = Box<dyn Fn() -> Status>;

/// Most types of state that higher modules may keep in a shard.
const STATES_MAX: usize = 32;

/// How far a shard is between its start and its end.
#[derive(Default)]
pub(crate) struct Phase {
    /// On shard 0: how many other shards have replayed their share of the journals.
    pub replayed: Watch,
    /// On shard 0: one of those journals has lost synced records.
    pub has_lost_records: std::cell::Cell<bool>,
    /// On shard 0: one of those journals was not closed.
    pub has_crashed: Cell<bool>,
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

/// A leadership that the image still shows, and that a broker which is cut off no longer serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Resignation {
    pub epoch: LeaderEpoch,
    /// The leader and the later epoch that another broker has named.
    pub successor: Option<(Option<BrokerId>, LeaderEpoch)>,
}

/// The voters, each with the `host:port` of its controller listener.
pub(crate) type Voters = Vec<(BrokerId, String)>;

pub(crate) type Resignations = BTreeMap<TopicPartition, Resignation>;

/// A shard's view of the cluster, and its way to the controller.
pub(crate) struct MetadataView {
    pub image: RefCell<Arc<Image>>,
    /// Raised to the image's offset.
    pub image_offset: Watch,
    /// On shard 0: raised to the offset of the image that every shard has.
    pub published: Watch,
    /// On shard 0: held while an image is on its way to the others, or a partition between two of them.
    pub publishing: Semaphore,
    /// On shard 0: how many replicas the images have given this broker.
    pub added: Watch,
    /// Settings that may change while the broker runs, as the image has them.
    pub dynamic: RefCell<Rc<Dynamic>>,
    /// Empty unless this broker is cut off.
    pub resignations: RefCell<Option<Arc<Resignations>>>,
    /// Whether the controller may have taken this broker for dead.
    pub is_in_doubt: Cell<bool>,
    pub control: RefCell<Option<Control>>,
    /// On shard 0.
    pub voters: RefCell<Option<Box<dyn Fn() -> Voters>>>,
    /// On shard 0 of a node with a vote.
    pub quorum_status: RefCell<Option<QuorumStatus>>,
}

/// The context of one shard. A [`Shard`](crate::broker::shard::Shard) dereferences to it.
pub struct ShardContext<E: NetEnv> {
    pub(crate) env: E,
    /// The shard's number, of `count`.
    pub(crate) index: usize,
    pub(crate) count: usize,
    pub(crate) routes: Routes,
    /// Odd while it is parked: it is not active, and has no partition.
    pub(crate) parking: Watch,
    pub(crate) options: Arc<Options>,
    pub(crate) phase: Phase,
    pub(crate) metadata: MetadataView,
    /// Where its partitions are stored.
    pub(crate) stores: Stores<E>,
    /// The permits for costly work.
    pub(crate) queues: Queues,
    /// Its clients' charges to their quotas.
    pub(crate) usage: Rc<ShardUsage<E>>,
    /// The `request_percentage` that pays for the present poll: see [`ShardContext::metered`].
    pub(crate) meter: Cell<Option<Meter>>,
    /// Its busiest clients and slowest requests.
    pub(crate) top: Top,
    /// The state of higher modules: [`ShardContext::state`].
    states: [OnceCell<Box<dyn Any>>; STATES_MAX],
}

impl<E: NetEnv> ShardContext<E> {
    /// The context of a shard of `count`, without an image of the cluster yet.
    pub(crate) fn new(env: &E, index: usize, count: usize, options: Arc<Options>) -> Self {
        if options.quorum.is_some() && env.clock() == Clock::Own {
            env.set_clock(Clock::Unsure);
        }
        let stores = Stores::new(env, options.dirs.clone(), options.store(index, count));
        let is_fixed = options.broker.placement.mode_for(count) == Mode::Fixed;
        let none = Overrides::new;
        let connections = &options.broker.connections;
        let dynamic = Dynamic::new(&options.log, &options.limits, connections, none(), none());
        ShardContext {
            env: env.clone(),
            index,
            count,
            routes: Routes::new(count, is_fixed),
            parking: Watch::new((!is_fixed && index > 0).into()),
            usage: ShardUsage::new(env, options.usage.clone(), count > 1),
            options,
            phase: Phase::default(),
            metadata: MetadataView {
                image: RefCell::new(Arc::new(Image::empty())),
                image_offset: Watch::new(0),
                published: Watch::new(0),
                publishing: Semaphore::private(1),
                added: Watch::new(0),
                dynamic: RefCell::new(Rc::new(dynamic)),
                resignations: RefCell::new(None),
                is_in_doubt: Cell::new(false),
                control: RefCell::new(None),
                voters: RefCell::new(None),
                quorum_status: RefCell::new(None),
            },
            stores,
            queues: Queues::default(),
            meter: Cell::default(),
            top: Top::default(),
            states: Default::default(),
        }
    }

    /// Its environment.
    pub fn env(&self) -> &E {
        &self.env
    }

    /// The one `T` of this shard, created at first use. Higher modules keep their state this way,
    /// so the shard need not know them.
    pub(crate) fn state<T: Default + 'static>(&self) -> &T {
        let mut states = self.states.iter().map(|state| state.get_or_init(|| Box::<T>::default()));
        states.find_map(|state| state.downcast_ref()).expect("STATES_MAX counts all types")
    }

    /// The operator's settings.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// This shard's metrics.
    pub fn metrics(&self) -> &ShardMetrics {
        &self.options.metrics.shards[self.index]
    }

    /// Records that a request stage of this API lasted from `since` until now. Returns now.
    pub fn took(&self, api: i16, stage: Stage, since: Instant) -> Instant {
        let now = self.env().now();
        self.metrics().took(api, stage, now.nanos().saturating_sub(since.nanos()) / 1_000);
        now
    }

    /// Ends a request's wait for a cause. See [`Trace::wait`] for the result.
    #[inline]
    pub(crate) fn waited(&self, trace: &mut Trace, cause: Cause, now: Instant) -> Instant {
        trace.wait(cause, self.env.busy_since(now), now)
    }

    /// Runs a step of a request. If it has to wait, the time from then on goes to the `cause` that is found at that moment.
    /// Otherwise no clock is read.
    #[inline]
    pub(crate) async fn traced<T>(
        &self,
        trace: &mut Trace,
        cause: impl Fn() -> Cause,
        mut step: Pin<&mut impl Future<Output = T>>,
    ) -> T {
        let mut awaited = None;
        future::poll_fn(|cx| {
            let polled = step.as_mut().poll(cx);
            match (polled.is_ready(), awaited) {
                (true, Some(cause)) => _ = self.waited(trace, cause, self.env.now()),
                (false, None) => {
                    trace.lap(Cause::Handler, self.env.now());
                    awaited = Some(cause());
                }
                _ => {}
            }
            polled
        })
        .await
    }

    /// The disk of a partition, as the cause of a wait.
    pub(crate) fn disk_of(&self, id: TopicPartition) -> Cause {
        Cause::Disk(self.stores.place(id).unwrap_or(0) as u16)
    }

    /// Notes that a limit has refused or delayed a tenant.
    pub fn hit(&self, limit: Limit, tenant: Tenant) {
        self.options().metrics.limits.record(limit, tenant, self.env().now());
    }

    /// Whether anything may be deleted because of its age: in a cluster only when its nodes have
    /// agreed on the time.
    pub fn knows_time(&self) -> bool {
        self.env.clock() != Clock::Unsure
    }

    /// The effective configuration of a topic's logs.
    pub fn log_config(&self, topic: &Topic) -> LogConfig {
        let dynamic = self.metadata.dynamic.borrow();
        // Topics take turns at flushes.
        let owner = BuildHasherDefault::<DefaultHasher>::new().hash_one(topic.id);
        LogConfig { owner, ..topic_config::effective(topic, &dynamic.log, &dynamic.limits) }
    }

    /// The current values of the dynamic settings.
    pub fn dynamic(&self) -> Rc<Dynamic> {
        self.metadata.dynamic.borrow().clone()
    }

    /// The present image of the cluster. A request must not keep it, or a topic of it, while it waits, unless it
    /// holds one of few permits. Thousands may wait, each with another version of megabytes.
    pub fn image(&self) -> Arc<Image> {
        self.metadata.image.borrow().clone()
    }

    /// Whether the image names this broker as the leader of a partition, but its clients must look for another.
    #[inline]
    pub(crate) fn has_resigned(&self, id: TopicPartition) -> bool {
        self.metadata.resignations.borrow().is_some() && self.resignation(id).is_some()
    }

    #[cold]
    fn resignation(&self, id: TopicPartition) -> Option<Resignation> {
        let resignation = *self.metadata.resignations.borrow().as_ref()?.get(&id)?;
        let epoch = self.metadata.image.borrow().partition(id.topic, id.partition)?.leader_epoch;
        (epoch == resignation.epoch).then_some(resignation)
    }

    /// A partition of the image as clients are told of it, if this broker has resigned from it. A standalone broker
    /// has no election that would take a partition of a failed directory away, so it says that itself.
    pub(crate) fn after_resignation(
        &self,
        id: TopicPartition,
        known: &Partition,
    ) -> Option<Partition> {
        if self.options().quorum.is_none() && self.stores.dirs.misses(id) {
            return Some(Partition { leader: None, ..known.clone() });
        }
        let Resignation { epoch, successor } = self.resignation(id)?;
        let (leader, leader_epoch) = successor.unwrap_or((None, epoch));
        Some(Partition { leader, leader_epoch, ..known.clone() })
    }

    /// The shard that owns a partition at this moment. That is never stored, so another number of shards
    /// is only a restart.
    pub fn owner(&self, of: TopicPartition) -> usize {
        self.routes.owner(of)
    }

    pub(crate) fn is_parked(&self) -> bool {
        self.parking.value() % 2 == 1
    }

    /// Waits while the shard is parked, so that its rounds set no timer.
    pub(crate) async fn unparked(&self) {
        if self.is_parked() {
            let woken = self.parking.reach(self.parking.value() + 1);
            let _ = future::or(woken, self.phase.stopping.reach(1)).await;
        }
    }

    /// Whether this shard owns it.
    pub fn owns(&self, partition: TopicPartition) -> bool {
        self.owner(partition) == self.index
    }

    /// On shard 0: the offset of the image that every shard has.
    pub fn published(&self) -> &Watch {
        &self.metadata.published
    }

    /// Sets the way to the controller.
    pub fn set_control(&self, control: Control) {
        self.metadata.control.replace(Some(control));
    }

    /// `host:port` at which another broker serves replicas; `None` if it is not known or not up.
    pub fn peer_address(&self, broker: BrokerId) -> Option<String> {
        let listener = &self.options().quorum.as_ref()?.peer_listener;
        let image = self.image();
        // In a copy of a cluster, the address of a fenced broker is that of the original.
        let broker = image.broker(broker).filter(|broker| !broker.fenced)?;
        let endpoint = broker.endpoints.iter().find(|e| e.listener == *listener)?;
        Some(match endpoint.host.contains(':') {
            true => format!("[{}]:{}", endpoint.host, endpoint.port),
            false => format!("{}:{}", endpoint.host, endpoint.port),
        })
    }

    /// Asks the controller, wherever it lives. `None`: the process is stopping.
    pub async fn control(&self, request: Request) -> Option<Reply> {
        let decided = self.metadata.control.borrow().as_ref().map(|control| control(request));
        decided?.await
    }

    /// Runs `work` as a task of its own with the caller's tenant. It goes on if the caller stops waiting.
    pub(crate) async fn detach<T: 'static>(&self, work: impl Future<Output = T> + 'static) -> T {
        let shared = Rc::new((RefCell::new(None), Watch::new(0)));
        let (env, of_task, tenant) = (self.env.clone(), shared.clone(), Tenant::of_task(&self.env));
        self.env.spawn(Queue::Request, async move {
            tenant.adopt_task(&env);
            let (result, done) = &*of_task;
            result.replace(Some(work.await));
            done.raise(1);
        });
        let (result, done) = &*shared;
        let _ = done.reach(1).await;
        result.take().expect("the watch is never closed")
    }

    /// Waits until a long description may be built. Each takes much memory until it is encoded.
    pub(crate) async fn describing(&self, tenant: Tenant) -> WorkPermit {
        self.queues.enter(tenant, Work::Describe).await
    }

    /// Charges the time in which `work` runs to a client's `request_percentage`, and that of its calls on other
    /// shards. Waiting is free.
    pub(crate) async fn metered<T>(
        &self,
        meter: Option<Meter>,
        mut work: Pin<&mut (dyn Future<Output = T> + '_)>,
    ) -> T {
        let Some(meter) = meter else { return work.await };
        future::poll_fn(|cx| {
            let (begun, outer) = (self.env().now(), self.meter.replace(Some(meter)));
            let polled = work.as_mut().poll(cx);
            self.meter.set(outer);
            self.usage.charge_time(meter, self.env().now().since(begun), begun);
            polled
        })
        .await
    }
}
