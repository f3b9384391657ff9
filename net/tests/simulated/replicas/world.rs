//! Three brokers, usually of two shards each, on a simulated network, with the real controller's decisions in
//! memory: what replication on the wire needs, and nothing else.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::features::FEATURES;
use coordinator::cluster::{Cluster, ClusterId, DirectoryId, Endpoint, Incarnation};
use coordinator::config::Config;
use coordinator::controller::{
    Assignment, Controller, Heartbeat, Loss, NewTopic, Registration, Reply, Request, Volatile,
};
use coordinator::image::Image;
use coordinator::machine::{Machine, Moment, Observed, Outcome, Token};
use engine::batch::{BatchBuilder, NewRecord};
use engine::env::sim::{End, Node, Sim, SimEnv};
use engine::env::{Env, Queue};
use engine::ids::{BrokerId, Offset, PartitionIndex, TopicId, TopicPartition};
use engine::log::Limit;
use engine::time::Timestamp;
use engine::wait::Watch;
use replication::Partition;
use replication::config::ReplicationConfig;

use config::{Inputs, resolve};
use net::broker::options::{Options, QuorumOptions};
use net::broker::shard::mesh::Ends;
use net::broker::shard::{Shard, isr};
use net::broker::storage::log_dirs::{LogDir, LogDirs};
use net::env::sim::SimNet;
use net::env::{LANE_LEN_MAX, mesh};
use net::process::node;
use net::replica::follower;
use net::transport::link::{Link, ResponseFrame};
use wire::produce::{ProduceRequest, ProduceResponse, RequestPartition, RequestTopic};
use wire::{ErrorCode, Records, Request as WireRequest};

pub const CLIENTS: u16 = 9_092;
pub const PEERS: u16 = 9_093;
/// How long a leader holds an empty fetch. Far longer than anything here may take, so that this
/// timeout hides no bug.
pub const WAIT_MAX: Duration = Duration::from_secs(20);
const PATIENCE: Duration = Duration::from_secs(60);

/// The controller and its state.
pub struct Decider {
    replicated: RefCell<Cluster>,
    volatile: RefCell<Volatile>,
    image: RefCell<Arc<Image>>,
    /// Raised to the offset of the newest image.
    offset: Watch,
    runs: Cell<u128>,
}

impl Decider {
    fn decide(&self, env: &SimEnv, request: Request) -> (Reply, Offset) {
        let config = Config { session_timeout: None, leader_rebalance: None, ..Config::default() };
        let random = [env.random(), env.random()];
        let wall = env.wall();
        let at = Moment { now: env.now(), wall, ages_by: wall, random };
        let mut out = Outcome::default();
        let mut replicated = self.replicated.borrow_mut();
        let seen = Observed { replicated: &*replicated, config: &config, at };
        Controller::decide(seen, &mut self.volatile.borrow_mut(), Token(0), request, &mut out);
        let at = Offset::new(self.offset.value());
        out.records.iter().for_each(|record| replicated.apply(at, record));
        let image = Image::new(replicated.clone(), at.plus(1), None);
        *self.image.borrow_mut() = Arc::new(image);
        drop(replicated);
        self.offset.raise(at.value() + 1);
        (out.replies.remove(0).1, at.plus(1))
    }

    pub fn image(&self) -> Arc<Image> {
        self.image.borrow().clone()
    }
}

/// The whole simulated cluster.
pub struct World {
    pub net: SimNet,
    pub machines: Vec<Node>,
    pub env: SimEnv,
    pub decider: Rc<Decider>,
    pub topic: Cell<TopicId>,
    lives: Rc<RefCell<BTreeMap<BrokerId, Vec<Shard<SimEnv>>>>>,
    pub options: Vec<Arc<Options>>,
    shards: [usize; 3],
    pub sim: Sim,
}

impl World {
    /// Three running brokers without partitions. `change` modifies the options of each.
    pub fn new(seed: u64, change: impl Fn(&mut Options)) -> World {
        World::with_shards(seed, [2; 3], change)
    }

    /// The same, with so many shards on each broker.
    pub fn with_shards(seed: u64, shards: [usize; 3], change: impl Fn(&mut Options)) -> World {
        let sim = Sim::new(seed);
        let machines: Vec<Node> = (0..3).map(|_| sim.node()).collect();
        let cluster = ClusterId::random([seed, 1]);
        let options = machines.iter().zip(1..).map(|(machine, id)| {
            let mut options = options(machine, BrokerId(id), &cluster, shards[id as usize - 1]);
            change(&mut options);
            Arc::new(options)
        });
        let world = World {
            net: SimNet::of(sim.executor()),
            options: options.collect(),
            shards,
            machines,
            env: sim.node().env(),
            decider: Rc::new(Decider {
                replicated: RefCell::default(),
                volatile: RefCell::default(),
                image: RefCell::new(Arc::new(Image::empty())),
                offset: Watch::new(0),
                runs: Cell::new(0),
            }),
            topic: Cell::new(TopicId::ZERO),
            lives: Rc::default(),
            sim,
        };
        (1..=3).for_each(|id| world.begin(BrokerId(id)));
        let all = async {
            while world.lives.borrow().len() < 3 {
                world.sleep(10).await;
            }
        };
        world.sim.run_until(all);
        world
    }

    pub fn machine(&self, id: BrokerId) -> &Node {
        &self.machines[id.0 as usize - 1]
    }

    /// One life of a broker's process.
    pub fn begin(&self, id: BrokerId) {
        let options = &self.options[id.0 as usize - 1];
        let all = options.dirs.all.iter().map(|dir| LogDir::new(&dir.path, false));
        let mut dirs = LogDirs::new(all.collect());
        dirs.metadata_at = options.dirs.metadata_at;
        self.begin_with(id, dirs);
    }

    /// A life that starts with these log directories.
    pub fn begin_with(&self, id: BrokerId, dirs: LogDirs) {
        let (machine, options) = (self.machine(id), &self.options[id.0 as usize - 1]);
        let options = Arc::new(Options { dirs: Arc::new(dirs), ..(**options).clone() });
        let count = self.shards[id.0 as usize - 1];
        let calls = mesh::<SimEnv, _>(count, LANE_LEN_MAX);
        let answers = mesh::<SimEnv, _>(count, LANE_LEN_MAX);
        let ends = calls.into_iter().zip(answers).enumerate();
        let shards: Vec<_> = ends
            .map(|(index, (calls, answers))| {
                let ends = Ends { calls, answers };
                Shard::new(
                    &machine.env(),
                    (index, count),
                    options.clone(),
                    ends,
                    net::hosted::on_image,
                    net::hosted::on_role,
                )
            })
            .collect();
        let [clients, peers] =
            [CLIENTS, PEERS].map(|port| self.net.bind(machine, port, count).expect("it is free"));
        let bindings: Vec<_> = clients
            .into_iter()
            .zip(peers)
            .map(|(client, peer)| vec![("CLIENTS".to_owned(), client), ("PEERS".to_owned(), peer)])
            .collect();
        let (decider, lives) = (self.decider.clone(), self.lives.clone());
        machine.env().spawn(Queue::Request, async move {
            for shard in &shards {
                shard.prepare().await.expect("there is room");
            }
            join(&decider, &shards[0]).await;
            for (shard, bindings) in shards.iter().zip(bindings) {
                node::listen(shard, bindings).await.expect("the bindings are there");
                shard.env().spawn(
                    Queue::Background,
                    net::broker::partitions::opening::open_own(shard.partitions().clone()),
                );
                shard.env().spawn(Queue::Replication, follower::run(shard.clone()));
                shard.env().spawn(Queue::Replication, isr::alter_partitions(shard.clone()));
                shard.env().spawn(
                    Queue::Background,
                    net::broker::partitions::maintenance::store_extents(shard.partitions().clone()),
                );
                net::broker::partitions::repair::begin(shard.partitions());
                let losing = shard.clone();
                shard.env().spawn(Queue::Background, async move {
                    node::lose_log_dirs(&losing, &|| {}).await;
                });
            }
            let sweep =
                net::broker::shard::strays::sweep(shards[0].clone(), Duration::from_millis(100));
            shards[0].env().spawn(Queue::Background, sweep);
            lives.borrow_mut().insert(id, shards);
        });
    }

    pub fn end(&self, id: BrokerId, end: End) {
        self.lives.borrow_mut().remove(&id);
        self.machine(id).end(end);
    }

    /// Takes a broker that has ended out of the ISRs. Sessions never expire here.
    pub fn fence(&self, broker: BrokerId) {
        let image = self.decider.image();
        let (epoch, reached) = (image.broker(broker).expect("registered").epoch, image.offset());
        for _ in 0..2 {
            let beat = Heartbeat { broker, epoch, reached, want_shutdown: true, clock: None };
            self.decide(Request::Heartbeat(beat));
        }
    }

    /// Registers a running broker again, as after missed heartbeats.
    pub async fn register_again(&self, id: BrokerId) {
        let shard = self.lives.borrow()[&id][0].clone();
        register(&self.decider, &shard).await;
    }

    /// Creates the topic with replicas on all brokers, and leaders assigned round robin.
    pub async fn create(&self, partitions: i32) -> Vec<TopicPartition> {
        let assignments = (0..partitions).map(|index| Assignment {
            partition: PartitionIndex(index),
            replicas: (0..3).map(|nth| BrokerId((index + nth) % 3 + 1)).collect(),
        });
        let topic = NewTopic {
            name: "t".into(),
            partitions: -1,
            replication_factor: -1,
            assignments: assignments.collect(),
            overrides: vec![("min.insync.replicas".into(), Some("2".into()))],
        };
        let request = Request::CreateTopics { topics: vec![topic], validate_only: false, by: None };
        let (reply, _) = self.decider.decide(&self.env, request);
        let Reply::CreatedTopics(created) = reply else { panic!("{reply:?}") };
        let id = created[0].1.as_ref().expect("created").topic.id;
        self.topic.set(id);
        (0..partitions)
            .map(|p| TopicPartition { topic: id, partition: PartitionIndex(p) })
            .collect()
    }

    pub fn decide(&self, request: Request) -> Reply {
        self.decider.decide(&self.env, request).0
    }

    pub fn leader(&self, id: TopicPartition) -> Option<BrokerId> {
        self.decider.image().partition(id.topic, id.partition)?.leader
    }

    pub fn isr(&self, id: TopicPartition) -> Vec<BrokerId> {
        let image = self.decider.image();
        image.partition(id.topic, id.partition).map_or(Vec::new(), |p| p.isr.to_vec())
    }

    /// A partition where it is open.
    pub fn partition(&self, broker: BrokerId, id: TopicPartition) -> Option<Partition<SimEnv>> {
        let lives = self.lives.borrow();
        let shards = lives.get(&broker)?;
        shards[shards[0].owner(id)].opened(id)
    }

    /// Whether a broker knows that it misses no partition.
    pub fn is_whole(&self, broker: BrokerId) -> bool {
        let lives = self.lives.borrow();
        lives.get(&broker).is_some_and(|shards| shards[0].options().dirs.is_whole(shards.len()))
    }

    /// The reason why a broker takes its device for failed.
    pub async fn disk_failure(&self, broker: BrokerId) -> Option<String> {
        let shard = self.lives.borrow()[&broker][0].clone();
        shard.disk_failure(0).await
    }

    pub async fn sleep(&self, millis: u64) {
        self.env.sleep_until(self.env.now().after(Duration::from_millis(millis))).await;
    }

    /// Waits for a condition that must become true by itself.
    pub async fn until(&self, what: &str, is_true: impl Fn() -> bool) {
        let late = self.env.now().after(PATIENCE);
        while !is_true() {
            assert!(self.env.now() < late, "it did not come to this: {what}");
            self.sleep(5).await;
        }
    }

    fn show(&self, id: TopicPartition) -> String {
        let one = |broker| {
            let Some(p) = self.partition(BrokerId(broker), id) else { return "closed".into() };
            let (end, durable, high_watermark) =
                (p.log().end(), p.log().durable().value(), p.high_watermark());
            let (leads, follows) = (p.isr(), p.followed());
            let (epoch, version) = (p.epoch(), p.partition_epoch());
            format!("{end} {durable} {high_watermark} {epoch} {version:?} {leads:?} {follows:?}")
        };
        let known = self.decider.image().partition(id.topic, id.partition).cloned();
        format!("{id}: {:?}, {known:?}", [1, 2, 3].map(one))
    }

    /// Waits until every replica has everything, knows that it is committed, and is in sync.
    pub async fn settle(&self, ids: &[TopicPartition]) {
        for &id in ids {
            let settled = || {
                let all = (1..=3).map(|broker| self.partition(BrokerId(broker), id));
                let all: Option<Vec<_>> = all.collect();
                all.is_some_and(|all| {
                    let end = all[0].log().end();
                    let even = |p: &Partition<_>| p.log().end() == end && p.high_watermark() == end;
                    all.iter().all(even) && self.isr(id).len() == 3
                })
            };
            let late = self.env.now().after(PATIENCE);
            while !settled() {
                assert!(self.env.now() < late, "the replicas stay uneven: {}", self.show(id));
                self.sleep(5).await;
            }
            let first = self.bytes(BrokerId(1), id).await;
            for broker in 2..=3 {
                let other = self.bytes(BrokerId(broker), id).await;
                assert!(first == other, "{id} differs on 1 and {broker}");
            }
        }
    }

    /// The content of a log.
    pub async fn bytes(&self, broker: BrokerId, id: TopicPartition) -> Vec<u8> {
        let partition = self.partition(broker, id).expect("it is open");
        let (log, mut bytes) = (partition.log(), Vec::new());
        let (mut from, end) = (log.start(), log.end());
        while from < end {
            let limit = Limit { bytes_max: 1 << 20, bound: end, at_least_one: true };
            let chunk = log.read(from, limit).await.expect("it can be read");
            chunk.slices.iter().for_each(|slice| bytes.extend_from_slice(slice));
            from = chunk.next;
        }
        bytes
    }

    pub async fn connect(&self, broker: BrokerId, port: u16) -> Link<SimEnv> {
        self.connect_from(&self.env, broker, port).await
    }

    pub async fn connect_from(&self, host: &SimEnv, broker: BrokerId, port: u16) -> Link<SimEnv> {
        let address = SocketAddr::new(SimNet::address(self.machine(broker)), port);
        let link = Link::connect(host, &Default::default(), &address.to_string(), PATIENCE).await;
        link.expect("the broker listens")
    }

    /// Appends one batch to a partition by a connection to its leader: its base offset.
    pub async fn produce(
        &self,
        link: &mut Link<SimEnv>,
        id: TopicPartition,
        acks: i16,
        value: &[u8],
    ) -> Result<Offset, ErrorCode> {
        let answer = self.offer(link, id, acks, value).await;
        let response: ProduceResponse<'_> = answer.decode(13).expect("an answer");
        let partition = response.topics.first().and_then(|t| t.partitions.first()).expect("one");
        match partition.error_code {
            ErrorCode::None => Ok(Offset::new(partition.base_offset as u64)),
            error => Err(error),
        }
    }

    /// Asks a broker to append one batch. Returns the whole response, in version 13.
    pub async fn offer(
        &self,
        link: &mut Link<SimEnv>,
        id: TopicPartition,
        acks: i16,
        value: &[u8],
    ) -> ResponseFrame {
        let mut builder = BatchBuilder::new(1 << 20);
        let timestamp = Timestamp(self.env.wall().0);
        let record = NewRecord { timestamp, value: Some(value), ..NewRecord::default() };
        builder.push(&record).expect("it has room");
        let batch = builder.build().expect("uncompressed");
        self.offer_batch(link, id, acks, &batch).await
    }

    /// The same with a batch that is made already.
    pub async fn offer_batch(
        &self,
        link: &mut Link<SimEnv>,
        id: TopicPartition,
        acks: i16,
        batch: &[u8],
    ) -> ResponseFrame {
        let records = Some(Records::Here(batch));
        let partitions = [RequestPartition { index: id.partition.0, records }];
        let partitions = (&partitions).into();
        let topics = [RequestTopic { topic_id: id.topic, partitions, ..Default::default() }];
        let topics = (&topics).into();
        let request = ProduceRequest { acks, timeout_ms: 30_000, topics, ..Default::default() };
        call(link, &request, 13).await
    }
}

pub async fn call<'q>(
    link: &mut Link<SimEnv>,
    request: &impl WireRequest<'q>,
    version: i16,
) -> ResponseFrame {
    link.call(request, version, PATIENCE).await.expect("an answer comes")
}

fn options(machine: &Node, me: BrokerId, cluster: &ClusterId, shards: usize) -> Options {
    let own = [("listeners", format!("PLAINTEXT://{}:1", SimNet::address(machine)))];
    let own = own
        .into_iter()
        .chain([("log.dirs", "/data".to_owned()), ("shards.placement", "fixed".to_owned())]);
    let flags = own.map(|(name, value)| ("--test", name, value)).collect();
    let resolved = resolve(Inputs { flags, ..Inputs::default() }).expect("good settings");
    let mut options = Options::new(resolved, cluster.clone(), shards);
    let replication = ReplicationConfig {
        fetch_wait_max: WAIT_MAX,
        fetch_bytes_max: 60_000,
        partition_bytes_max: 20_000,
        ..ReplicationConfig::default()
    };
    options.me = me;
    options.journal.part_bytes = 64 << 10;
    options.broker.replication = replication;
    options.broker.topics.session_timeout = None;
    let endpoint = |listener: &str, port| Endpoint {
        listener: listener.into(),
        host: SimNet::address(machine).to_string(),
        port,
    };
    options.broker.advertised = vec![endpoint("CLIENTS", CLIENTS), endpoint("PEERS", PEERS)];
    options.quorum = Some(QuorumOptions {
        voters: Vec::new(),
        votes: false,
        peer_listener: "PEERS".into(),
        directory: DirectoryId(me.0 as u128 + 1_000),
        lost: Loss::Nothing,
        run: Incarnation::UNKNOWN,
        previous: None,
        succeeds: true,
        heartbeat: Duration::from_millis(300),
        replication,
    });
    options
}

/// Registers a broker, gives its shards the image, and has it unfenced.
async fn join(decider: &Rc<Decider>, first: &Shard<SimEnv>) {
    let control = {
        let shared = (decider.clone(), first.env().clone(), first.published().clone());
        move |request| {
            let (decider, env, published) = shared.clone();
            let decided: Pin<Box<dyn Future<Output = Option<Reply>>>> = Box::pin(async move {
                env.sleep_until(env.now().after(Duration::from_micros(500))).await;
                let (reply, at) = decider.decide(&env, request);
                published.reach(at.value()).await.ok()?;
                Some(reply)
            });
            decided
        }
    };
    first.set_control(Box::new(control));
    // Nothing from before the registration is shown.
    let at = register_once(decider, first);
    let (publishing, shard) = (decider.clone(), first.clone());
    first.env().spawn(Queue::Request, async move {
        let mut next = at;
        while publishing.offset.reach(next.value()).await.is_ok() {
            let image = publishing.image();
            next = image.offset().plus(1);
            let (env, offset) = (shard.env(), image.offset().value());
            env.sleep_until(env.now().after(Duration::from_micros(env.random() % 2_000))).await;
            shard.publish(image).await;
            shard.published().raise(offset);
        }
    });
    first_heartbeat(decider, first, at).await;
}

async fn register(decider: &Decider, first: &Shard<SimEnv>) {
    let at = register_once(decider, first);
    first_heartbeat(decider, first, at).await;
}

fn register_once(decider: &Decider, first: &Shard<SimEnv>) -> Offset {
    decider.runs.set(decider.runs.get() + 1);
    let quorum = first.options().quorum.as_ref().expect("set");
    let previous = decider.image().broker(first.options().me).map(|known| known.incarnation);
    let registration = Registration {
        id: first.options().me,
        endpoints: first.options().broker.advertised.clone(),
        rack: first.options().broker.rack.clone(),
        cluster: Some(first.options().cluster.clone()),
        incarnation: Incarnation(decider.runs.get()),
        directory: quorum.directory,
        features: FEATURES.iter().map(|one| (one.name.to_string(), one.range)).collect(),
        lost: quorum.lost,
        previous: Some(previous.into_iter().collect()),
        succeeds: true,
        clock: None,
    };
    let (reply, at) = decider.decide(first.env(), Request::RegisterBroker(registration));
    assert!(matches!(reply, Reply::Registered(Ok(_))), "{reply:?}");
    at
}

async fn first_heartbeat(decider: &Decider, first: &Shard<SimEnv>, at: Offset) {
    let _ = first.published().reach(at.value()).await;
    let me = first.options().me;
    let epoch = decider.image().broker(me).expect("registered").epoch;
    let reached = first.image().offset();
    let beat = Heartbeat { broker: me, epoch, reached, want_shutdown: false, clock: None };
    let (reply, _) = decider.decide(first.env(), Request::Heartbeat(beat));
    assert!(matches!(reply, Reply::Heartbeat(Ok(beat_reply)) if !beat_reply.fenced), "{reply:?}");
}
