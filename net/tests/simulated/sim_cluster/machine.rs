//! A node of the simulated cluster: its settings, the lives of its process, and what it has lost.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use config::{Inputs, Resolved, resolve};
use coordinator::cluster::{ClusterId, DirectoryId, Incarnation};
use coordinator::controller::{Incarnations, Loss};
use coordinator::group::consumer::Times;
use engine::env::sim::{DiskCopy, End, Node, Random, SimEnv, Speed};
use engine::env::{Env, Queue};
use engine::ids::BrokerId;
use engine::store::Routing;
use engine::wait::Watch;
use net::broker::options::{Options, QuorumOptions};
use net::broker::shard::mesh::Ends;
use net::env::sim::SimNet;
use net::env::{LANE_LEN_MAX, NetEnv, mesh};
use net::metrics::Metrics;
use net::process::node::{Process, run_coordinator, run_shard};
use security::Security;

use super::bucket::SimBucket;
use super::groups::{ASSIGNMENT_INTERVAL, GroupNumbers, HEARTBEAT};
use super::identities;
use super::single::Limits;
use super::tiers::TierNumbers;

/// Where clients come in …
pub const CLIENT_PORT: u16 = 9092;
/// … other brokers …
pub const PEER_PORT: u16 = 9093;
/// … and the clients of a controller.
pub const CONTROL_PORT: u16 = 9090;
/// Shards of each broker in a cluster of several, unless they are uneven.
const SHARDS: usize = 2;

/// A node's role.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    Coordinator,
    Broker,
    Both,
    /// The only node: a broker without the settings of a quorum.
    Single,
}

impl Role {
    pub fn serves(self) -> bool {
        self != Role::Coordinator
    }

    pub fn votes(self) -> bool {
        matches!(self, Role::Coordinator | Role::Both)
    }
}

/// Numbers that are the same for all nodes of a run.
#[derive(Clone, Debug)]
pub struct Numbers {
    /// The cluster's id.
    pub cluster: &'static str,
    pub session: Duration,
    heartbeat: Duration,
    election: Duration,
    pub lag_max: Duration,
    block_bytes: usize,
    checkpoint_bytes: u64,
    snapshot_bytes: u64,
    maintain_every: Duration,
    /// The numbers for groups, if the run has any.
    pub groups: Option<GroupNumbers>,
    /// The limits of a single broker, which replace the numbers above.
    pub single: Option<Limits>,
    /// Whether all listeners authenticate and authorize.
    pub is_secure: bool,
    /// Whether the brokers stand in racks.
    pub has_racks: bool,
    /// Whether the nodes know each other by host names.
    pub has_names: bool,
    /// If set, it decides how many shards, 1 to 4, each life of each broker has.
    pub uneven: Option<u64>,
    /// Whether partitions move between shards at random. Otherwise their placement is fixed.
    pub shards_move: bool,
    /// Whether no file sets `min.insync.replicas`. Otherwise it is 2.
    pub has_default_minimum: bool,
    /// Settings beyond the usual ones.
    pub settings: &'static [(&'static str, &'static str)],
    /// The numbers for tiered storage, if the run has a bucket.
    pub tiers: Option<TierNumbers>,
}

impl Numbers {
    /// Small ones, so that limits are reached and elections do not take long.
    pub fn draw(random: &Random, groups: Option<GroupNumbers>) -> Numbers {
        let millis = |low, high| Duration::from_millis(random.between(low, high));
        Numbers {
            cluster: "simulated",
            session: millis(400, 900),
            heartbeat: millis(80, 150),
            election: millis(150, 300),
            lag_max: millis(300, 1_500),
            block_bytes: random.between(1, 4) as usize * 4_096,
            checkpoint_bytes: random.between(4_000, 40_000),
            snapshot_bytes: random.between(1_000, 20_000),
            maintain_every: millis(50, 1_000),
            groups,
            single: None,
            is_secure: false,
            has_racks: false,
            has_names: false,
            uneven: None,
            shards_move: false,
            has_default_minimum: false,
            settings: &[],
            tiers: None,
        }
    }
}

/// A node.
pub struct Machine {
    pub node: Node,
    pub id: i32,
    pub role: Role,
    voters: Vec<(BrokerId, String)>,
    pub numbers: Numbers,
    /// How many data directories it has had.
    directories: Cell<u64>,
    /// The directory's record of earlier lives.
    past: Rc<RefCell<Incarnations>>,
    /// The data that the last end may have lost.
    lost: Cell<Loss>,
    run: Cell<Incarnation>,
    /// A copy of the disk, and of the directory's record at that time.
    copy: RefCell<Option<(DiskCopy, u64, Incarnations)>>,
    /// Parts of the present life that have ended by themselves: why, if not in good order.
    ended: Rc<RefCell<Vec<Option<String>>>>,
    stop: RefCell<Watch>,
    /// The supervisor does not restart the present life.
    stays_down: Cell<bool>,
    pub lives: Cell<u64>,
    /// The metrics of each life in which partitions may move between shards.
    metrics: RefCell<Vec<Arc<Metrics>>>,
    /// `Some` for a copy of another machine: whether its directory shows that.
    copied: Option<bool>,
}

impl Machine {
    pub fn new(node: Node, id: i32, role: Role, numbers: Numbers) -> Machine {
        Machine {
            node,
            id,
            role,
            voters: Vec::new(),
            numbers,
            directories: Cell::new(1),
            past: Rc::default(),
            lost: Cell::new(Loss::Nothing),
            run: Cell::default(),
            copy: RefCell::default(),
            ended: Rc::default(),
            stop: RefCell::new(Watch::new(0)),
            stays_down: Cell::new(false),
            lives: Cell::new(0),
            metrics: RefCell::default(),
            copied: None,
        }
    }

    /// Another machine with a copy of this one's disk, as after such an `end`. A copy of the files `knows` that it is one,
    /// and a clone of the machine does not.
    pub fn copy_to(&self, node: Node, end: End, knows: bool) -> Machine {
        let copy = Machine {
            copied: Some(knows),
            ..Machine::new(node, self.id, self.role, self.numbers.clone())
        };
        copy.node.disk().restore(&self.node.disk().snapshot());
        copy.past.replace(self.past.borrow().clone());
        copy.directories.set(self.directories.get());
        copy.lost.set(self.lost.get());
        // Its runs have other names than those of the original.
        copy.lives.set(self.lives.get() + 1_000);
        drop(copy.node.env());
        copy.end(end);
        copy
    }

    /// How many partitions have moved between its shards, and how many attempts were given up.
    pub fn shard_moves(&self) -> [u64; 2] {
        let all = self.metrics.borrow();
        let counts = all.iter().map(|it| [&it.scaling.moves, &it.scaling.postponed]);
        counts.fold([0; 2], |sums, counts| {
            [0, 1].map(|at| sums[at] + counts[at].load(Ordering::Relaxed))
        })
    }

    /// The files with records that its replicas have cut off and kept.
    pub fn kept_files(&self) -> u64 {
        self.node.disk().files().iter().filter(|path| path.contains(".cut/")).count() as u64
    }

    /// Sets the voters.
    pub fn meet(&mut self, voters: Vec<(BrokerId, String)>) {
        self.voters = voters;
    }

    pub fn name(&self) -> String {
        match self.role {
            Role::Coordinator => format!("coord-{}", self.id),
            Role::Broker | Role::Single => format!("broker-{}", self.id),
            Role::Both => format!("node-{}", self.id),
        }
    }

    pub fn address(&self, port: u16) -> SocketAddr {
        SocketAddr::new(SimNet::address(&self.node), port)
    }

    /// The `host:port` by which other nodes know one of its ports.
    pub fn endpoint(&self, port: u16) -> String {
        match self.numbers.has_names {
            true => format!("{}:{port}", self.name()),
            false => self.address(port).to_string(),
        }
    }

    /// Its data directory.
    pub fn data(&self) -> String {
        format!("/data-{}", self.directories.get())
    }

    fn settings(&self) -> Vec<(&'static str, String)> {
        if self.role == Role::Single {
            let listener = format!("PLAINTEXT://{}", self.address(CLIENT_PORT));
            return vec![("listeners", listener), ("log.dirs", self.data())];
        }
        let voters: Vec<_> =
            self.voters.iter().map(|(id, address)| format!("{}@{address}", id.0)).collect();
        let mut listeners = Vec::new();
        if self.role.serves() {
            listeners.push(format!("{}://{}", self.client_listener(), self.address(CLIENT_PORT)));
            listeners.push(format!("REPLICATION://{}", self.address(PEER_PORT)));
        }
        if self.role.votes() {
            listeners.push(format!("CONTROLLER://{}", self.address(CONTROL_PORT)));
        }
        let roles = match self.role {
            Role::Coordinator => "controller",
            Role::Broker => "broker",
            Role::Both | Role::Single => "broker,controller",
        };
        let mut settings = vec![
            ("node.id", self.id.to_string()),
            ("process.roles", roles.to_owned()),
            ("cluster.id", self.numbers.cluster.to_owned()),
            ("controller.quorum.voters", voters.join(",")),
            ("controller.listener.names", "CONTROLLER".to_owned()),
            ("listeners", listeners.join(",")),
            ("default.replication.factor", "3".to_owned()),
            ("log.dirs", self.data()),
        ];
        if !self.numbers.has_default_minimum {
            settings.push(("min.insync.replicas", "2".to_owned()));
        }
        if self.role.serves() {
            settings.push(("inter.broker.listener.name", "REPLICATION".to_owned()));
        }
        if self.role.serves() && self.numbers.has_names {
            let advertised = format!("{},REPLICATION://{}", listeners[0], self.endpoint(PEER_PORT));
            settings.push(("advertised.listeners", advertised));
        }
        if self.numbers.has_racks {
            settings.push(("broker.rack", super::racks::rack_of(self.id).to_string()));
        }
        if self.numbers.is_secure {
            settings.extend(identities::settings());
        }
        settings.extend(self.numbers.settings.iter().map(|&(name, value)| (name, value.into())));
        settings
    }

    fn client_listener(&self) -> &'static str {
        if self.numbers.is_secure { "SASL_PLAINTEXT" } else { "PLAINTEXT" }
    }

    fn shards(&self) -> usize {
        let life = self.lives.get() * 7 + self.id as u64;
        let uneven =
            self.numbers.uneven.map(|bits| 1 + bits.rotate_left(2 * life as u32) as usize % 4);
        self.numbers.single.as_ref().map_or(uneven.unwrap_or(SHARDS), |limits| limits.shards)
    }

    fn resolved(&self) -> Resolved {
        let of_tiers = self.numbers.tiers.iter().flat_map(TierNumbers::settings);
        let placement = if self.numbers.shards_move { "random" } else { "fixed" };
        let flags = self.settings().into_iter().chain(of_tiers);
        let flags = flags.chain([("shards.placement", placement.to_owned())]);
        let flags = flags.map(|(name, value)| ("--test", name, value)).collect();
        resolve(Inputs { flags, ..Inputs::default() }).expect("a good configuration")
    }

    /// The options of the node's process.
    pub fn options(&self) -> Options {
        let numbers = &self.numbers;
        let mut options =
            Options::new(self.resolved(), ClusterId::new(numbers.cluster), self.shards());
        options.security = Arc::new(Security::load(&options.broker.security).expect("no files"));
        options.bounds.span_bytes_min = 1;
        options.bounds.direct_read_bytes_min = 1;
        options.bounds.direct_segment_bytes_min = 500;
        let bucket = SimBucket { broker: self.id, is_copy: self.copied.is_some() };
        numbers.tiers.inspect(|tiers| tiers.apply(&mut options, numbers.cluster, bucket));
        options.has_moved = self.copied == Some(true);
        if let Some(mutant) = engine::mutants::active::<super::intruder::Mutant>() {
            mutant.apply(self, &mut options.broker.security);
        }
        match &numbers.single {
            Some(limits) => limits.apply(&mut options),
            None => self.join_cluster(&mut options),
        }
        options
    }

    fn join_cluster(&self, options: &mut Options) {
        let numbers = &self.numbers;
        options.bounds.unflushed_bytes_max = 40_000;
        options.journal.part_bytes = numbers.block_bytes as u64 * 4;
        options.journal.batch_bytes_max = numbers.block_bytes;
        options.bounds.checkpoint_bytes = numbers.checkpoint_bytes;
        // In one run of four, logs take their open files from each other.
        if numbers.checkpoint_bytes.is_multiple_of(4) {
            options.bounds.written_files_max = 2;
        }
        // In one of three, they change between the journal and their segments all the time.
        if numbers.checkpoint_bytes.is_multiple_of(3) {
            options.broker.store.routing = Routing::Random(Duration::from_millis(5));
        }
        // In one of five, the disk's writes queue.
        if numbers.checkpoint_bytes.is_multiple_of(5) {
            let (latency, per_request) = (Duration::from_micros(300), Duration::ZERO);
            self.node.disk().set_speed(Some(Speed {
                bytes_per_second: 20 << 20,
                latency,
                per_request,
            }));
        }
        options.maintain_every = numbers.maintain_every;
        options.retain_every = numbers.maintain_every;
        let broker = &mut options.broker;
        broker.heartbeat = numbers.heartbeat;
        broker.election_timeout = numbers.election;
        broker.topics.session_timeout = Some(numbers.session);
        broker.topics.snapshot_bytes = numbers.snapshot_bytes;
        // In one run of three, a broker comes and goes in several steps.
        if numbers.snapshot_bytes.is_multiple_of(3) || numbers.has_racks {
            broker.topics.elections_max = 3;
        }
        broker.replication.lag_max = numbers.lag_max;
        // A few, so that they are made soon: some of a run's copies share one, some do not.
        broker.offsets_topic.partitions = 2;
        broker.transactions.topic.partitions = 2;
        if let Some(groups) = &numbers.groups {
            broker.offsets_topic.partitions = groups.partitions;
            broker.groups.session_min = Duration::ZERO;
            broker.groups.initial_rebalance_delay = groups.delay;
            broker.groups.consumer.times.usual = Times {
                session: groups.session,
                heartbeat_interval: HEARTBEAT,
                assignment_interval: ASSIGNMENT_INTERVAL,
            };
        }
        options.quorum = Some(QuorumOptions {
            voters: self.voters.clone(),
            votes: self.role.votes(),
            peer_listener: "REPLICATION".to_owned(),
            directory: DirectoryId::random([self.id as u64, self.directories.get()]),
            lost: self.past.borrow().lost,
            run: self.run.get(),
            previous: Some(self.past.borrow().previous().to_vec()),
            succeeds: self.lost.get() == Loss::Nothing,
            heartbeat: numbers.heartbeat,
            replication: broker.replication,
        });
    }

    /// One life of its process, unless it runs.
    pub fn begin(&self, net: &SimNet) -> bool {
        if self.node.is_up() {
            return false;
        }
        self.lives.set(self.lives.get() + 1);
        // Reset the state of this life. By default, the next life assumes a kill.
        self.ended.replace(Vec::new());
        self.stop.replace(Watch::new(0));
        self.stays_down.set(false);
        let fresh = Incarnation(u128::from(self.lives.get()) << 32 | self.id as u128);
        self.past.borrow_mut().begin(self.lost.get(), fresh);
        self.run.set(fresh);
        let options = Arc::new(self.options());
        self.metrics.borrow_mut().extend(self.numbers.shards_move.then(|| options.metrics.clone()));
        self.lost.set(Loss::Nothing);
        let bind = |port, shards| net.bind(&self.node, port, shards).expect("the port is free");
        if !self.role.serves() {
            let binding = bind(CONTROL_PORT, 1).remove(0);
            let (env, stop) = (self.node.env(), stopped(self.stop.borrow().clone()));
            let ended = self.ended.clone();
            env.clone().spawn(Queue::Request, async move {
                make_durable(&env, &options.data).await;
                let end = run_coordinator(env, options, binding, || {}, stop).await;
                ended.borrow_mut().push(end.err().map(|error| error.to_string()));
            });
            return true;
        }
        let mut bindings: Vec<Vec<_>> = (0..self.shards()).map(|_| Vec::new()).collect();
        let mut listen = |name: &str, port, shards| {
            for (of_shard, binding) in bindings.iter_mut().zip(bind(port, shards)) {
                of_shard.push((name.to_owned(), binding));
            }
        };
        listen(self.client_listener(), CLIENT_PORT, self.shards());
        if self.role != Role::Single {
            listen("REPLICATION", PEER_PORT, self.shards());
        }
        if self.role.votes() {
            listen("CONTROLLER", CONTROL_PORT, 1);
        }
        let ended = self.ended.clone();
        let on_end = Rc::new(move |why| ended.borrow_mut().push(why));
        start_shards(&self.node, &options, bindings, &self.past, &self.stop.borrow(), on_end);
        true
    }

    /// Asks the process to stop cleanly.
    pub fn stop(&self) {
        self.stop.borrow().raise(1);
    }

    /// The same, and leaves the next start to the caller.
    pub fn stop_and_stay_down(&self) {
        self.stays_down.set(true);
        self.stop();
    }

    /// Whether all shards of a broker have ended.
    pub fn has_ended(&self) -> bool {
        self.ended.borrow().len() == self.shards()
    }

    /// Ends its process.
    pub fn end(&self, end: End) {
        self.node.end(end);
        if end == End::PowerCut && self.lost.get() == Loss::Nothing {
            self.lost.set(Loss::Unsynced);
        }
    }

    /// Its next life begins with nothing.
    pub fn empty(&self) {
        self.directories.set(self.directories.get() + 1);
        self.lost.set(Loss::Nothing);
        self.past.replace(Incarnations::new());
    }

    /// Its next life finds that the directory is a copy, made after the last one had crashed.
    pub fn become_hot_copy(&self) {
        self.past.borrow_mut().on_hot_copy();
    }

    /// Copies the disk while no process uses it.
    pub fn copy(&self) {
        let past = self.past.borrow().clone();
        self.copy.replace(Some((self.node.disk().copy(), self.directories.get(), past)));
    }

    /// Restores the disk from its copy, if there is one. No process uses the disk.
    pub fn restore(&self) -> bool {
        let copy = self.copy.borrow();
        let Some((disk, directories, past)) = &*copy else { return false };
        self.node.disk().restore(disk);
        self.directories.set(*directories);
        self.past.replace(past.clone());
        self.lost.set(Loss::Nothing);
        true
    }

    /// Why it has ended by itself, if it has; an empty text if it was told to.
    pub fn over(&self) -> Option<String> {
        if !self.node.is_up() || self.stays_down.get() {
            return None;
        }
        let ended = self.ended.borrow();
        let failed: Vec<_> = ended.iter().flatten().cloned().collect();
        let parts = if self.role.serves() { self.shards() } else { 1 };
        match failed.is_empty() {
            true if ended.len() == parts => Some(String::new()),
            true => None,
            false => Some(failed.join(", ")),
        }
    }
}

/// Starts the shards of one life of a broker. Each calls `on_end` when it ends, with its error if it has
/// one. Not generic, so that the broker is compiled once.
pub fn start_shards(
    node: &Node,
    options: &Arc<Options>,
    bindings: Vec<Vec<(String, <SimEnv as NetEnv>::Binding)>>,
    past: &Rc<RefCell<Incarnations>>,
    stop: &Watch,
    on_end: Rc<dyn Fn(Option<String>)>,
) {
    let count = bindings.len();
    let calls = mesh::<SimEnv, _>(count, LANE_LEN_MAX);
    let answers = mesh::<SimEnv, _>(count, LANE_LEN_MAX);
    for (index, ((calls, answers), bindings)) in
        calls.into_iter().zip(answers).zip(bindings).enumerate()
    {
        let (env, options, stop) = (node.env(), options.clone(), stopped(stop.clone()));
        let (ends, noting, on_end) =
            (Ends { calls, answers }, Noting(past.clone()), on_end.clone());
        env.clone().spawn(Queue::Request, async move {
            for dir in &options.dirs.all {
                make_durable(&env, &dir.path).await;
            }
            let end = run_shard(env, (index, count), options, ends, bindings, noting, stop).await;
            on_end(end.err().map(|error| format!("shard {index}: {error}")));
        });
    }
}

async fn stopped(stop: Watch) {
    let _ = stop.reach(1).await;
}

/// Remembers what a real process notes in its directory.
struct Noting(Rc<RefCell<Incarnations>>);

impl Process for Noting {
    fn ready(&self) {}

    async fn registered(&self) {
        self.0.borrow_mut().registered();
    }
}

/// Creates the directory durably, as the process does before its shards start.
async fn make_durable(env: &SimEnv, data: &Path) {
    // A broken device fails again at its next use.
    let _ = env.create_dir(data).await;
    let _ = env.sync_dir(Path::new("/")).await;
}
