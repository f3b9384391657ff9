//! The simulated cluster: controllers and brokers on their own machines, clients on others, and the
//! faults between and below them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::names::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use coordinator::cluster::tiers::is_tiered;
use coordinator::image::Image;
use engine::env::Queue;
use engine::env::sim::{End, Node, Random, Sim, seeds};
use engine::ids::{BrokerId, TopicId};
use engine::wait::Watch;
use futures_lite::future;
use history::{History, Op};
use net::env::sim::SimNet;
use wire::ErrorCode;
use wire::create_topics::{CreateTopicsRequest, CreateTopicsResponse, RequestConfig, RequestTopic};

use super::bucket::State;
use super::client::ClusterClient;
use super::consumer::{consume, read_whole};
use super::copier::COPY;
use super::copies::Copies;
use super::disk::{first_divergence, is_compacted, trim_to_common_start};
use super::groups::{GroupNumbers, Groups};
use super::identities::{NODE, connector, user_of};
use super::intruder::Intruder;
use super::ledger::Ledger;
use super::line::{Client, Come, gone};
use super::link::Link;
use super::lost_files::Harm;
use super::machine::{CLIENT_PORT, CONTROL_PORT, Machine, Numbers, Role};
use super::operator::{self, Operator};
use super::oracle::{Broken, Invariant, Kept, Oracle, Place, broken};
use super::producer::produce;
use super::share_worker::Shares;
use super::single::Limits;
use super::surroundings::Surroundings;
use super::tiers::{TierNumbers, Tiers};
use super::watcher::{Registry, is_whole, watch};
use super::{Setup, Story};

/// A topic of the run.
pub struct Topic {
    pub name: &'static str,
    pub partitions: u32,
}

/// The first is for idempotent producers, the second for plain ones.
pub const TOPICS: [Topic; 2] =
    [Topic { name: "safe", partitions: 3 }, Topic { name: "plain", partitions: 2 }];

/// All partitions of them.
pub fn places() -> impl Iterator<Item = Place> {
    TOPICS.iter().enumerate().flat_map(|(topic, of)| {
        (0..of.partitions as i32).map(move |partition| Place { topic, partition })
    })
}

/// Producers: the first half of them idempotent.
pub const PRODUCERS: u32 = 4;
pub const CONSUMERS: u32 = 2;
/// From which source of random numbers groups are drawn.
const GROUP_STREAM: u64 = 1_000;
/// … and whether there are copies.
const COPY_STREAM: u64 = 1_001;
/// The same for the operator.
const OPERATOR_STREAM: u64 = 2_000;
const DELETER_STREAM: u64 = 2_001;
const LINK_STREAM: u64 = 2_100;
const TIER_STREAM: u64 = 2_200;
/// The same for whether the listeners authenticate.
const IDENTITY_STREAM: u64 = 3_175;
/// Within so long of virtual time everything is acknowledged when all is well again.
pub const HEALTHY_MAX: Duration = Duration::from_secs(30);

/// The summary of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Summary {
    pub trace_hash: u64,
    pub events_hash: u64,
    pub acked: u64,
    pub read: u64,
    pub lives: u64,
    pub elections: u64,
    pub millis: u64,
    /// `None`: there were no groups.
    pub groups: Option<GroupSummary>,
    /// Records that were copied in transactions; `None`: none were to be.
    pub copied: Option<u64>,
    /// Requests of the intruder that were denied; `None`: there was no authorizer.
    pub denied: Option<u64>,
    /// Acknowledged DeleteRecords requests.
    pub deletions: u64,
    /// How often a group has moved over a link.
    pub moves: Option<u64>,
    /// Records that a share group has accepted.
    pub accepted: Option<u64>,
    /// The bytes in the bucket, and the gets of them.
    pub tiered: Option<(u64, u64)>,
    /// Moves of partitions between shards, and attempts that were given up.
    pub shard_moves: [u64; 2],
    /// Files with records that a replica has cut off and kept.
    pub kept_files: u64,
}

/// The summary of a run's groups.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct GroupSummary {
    /// How often another broker took to acknowledging the commits of a group.
    pub failovers: u64,
    pub commits: u64,
    pub assignments: u64,
    /// How often a member was told that it is none, or has left.
    pub fenced: u64,
}

/// A run.
pub struct World {
    pub machines: Vec<Machine>,
    pub clients: Vec<Node>,
    pub net: SimNet,
    pub random: Random,
    pub oracle: Rc<Oracle>,
    registry: Rc<Registry>,
    history: Rc<RefCell<History>>,
    /// Topics whose creation was acknowledged.
    created: Rc<RefCell<BTreeMap<String, TopicId>>>,
    groups: Option<Groups>,
    copies: Option<Copies>,
    link: Option<Link>,
    shares: Option<Shares>,
    pub tiers: Option<Tiers>,
    /// The client that changes settings, where there is one.
    pub operator: Option<Operator>,
    /// The client that deletes records of the operator's topic, and how often that was acknowledged.
    pub deleter: Option<Operator>,
    pub deletions: Cell<u64>,
    /// How many controllers are to be replaced.
    replacements: usize,
    /// The client without ACLs. There is one exactly if the listeners authenticate.
    pub intruder: Option<Intruder>,
    /// The faults and restarts so far, one a line.
    faults: RefCell<String>,
    harms: &'static [Harm],
    has_lasting_faults: bool,
    loses_rack: bool,
    surroundings: Option<Surroundings>,
    story: Option<Story>,
    pub has_setbacks: bool,
    pub sim: Sim,
}

/// Runs a seed. A failure names the broken invariant, and then the faults that were drawn.
pub fn run(seed: u64, setup: Setup) -> Result<Summary, String> {
    run_world(World::new(seed, setup), setup)
}

/// The same for a world that was made with `setup`.
pub fn run_world(world: World, setup: Setup) -> Result<Summary, String> {
    let workload = Box::pin(async {
        if world.is_single() { world.play_single().await } else { world.play().await }
    });
    let kept = seeds::attempt(|| {
        world.begin();
        Ok(world.sim.run_until(future::or(workload, world.supervise())))
    });
    kept.map_err(|panic| format!("NoPanic: {panic}"))
        .and_then(|kept| world.oracle.verdict().and(kept).map_err(|broken| broken.to_string()))
        .map_err(|how| format!("{how}\n{setup:?}, with these faults:{}", world.faults.borrow()))?;
    Ok(Summary {
        trace_hash: world.sim.trace_hash(),
        events_hash: world.oracle.events_hash(),
        acked: world.oracle.acked.get(),
        read: world.oracle.read.get(),
        lives: world.machines.iter().map(|machine| machine.lives.get()).sum(),
        elections: world.registry.elections.get(),
        millis: world.sim.now().nanos() / 1_000_000,
        groups: world.groups.as_ref().map(Groups::summary),
        copied: world.copies.as_ref().map(|copies| copies.copied.get()),
        deletions: world.deletions.get(),
        shard_moves: [0, 1].map(|at| world.machines.iter().map(|it| it.shard_moves()[at]).sum()),
        kept_files: world.machines.iter().map(Machine::kept_files).sum(),
        moves: world.link.as_ref().map(|link| link.moves.value()),
        accepted: world.shares.as_ref().map(Shares::accepted),
        tiered: world.tiers.as_ref().map(|it| (Tiers::uploaded(&world), it.store.reads.get())),
        denied: world.intruder.as_ref().map(|intruder| intruder.denied.get()),
    })
}

impl World {
    pub fn new(seed: u64, setup: Setup) -> World {
        let sim = Sim::new(seed);
        let random = sim.workload(0);
        // From a source of their own: what else happens on a seed does not depend on them.
        let of_groups = sim.workload(GROUP_STREAM);
        // Lasting faults and tiers take long, so the costly workloads are rarer beside them.
        let has_story = setup.surroundings.is_some() || setup.story.is_some();
        let rarer = if setup.lasting || setup.tiers || has_story { 5 } else { 1 };
        let has =
            |random: &Random, one_in: u64| !setup.is_single && random.chance(1, one_in * rarer);
        let groups = (has(&of_groups, 2) || setup.groups).then(|| GroupNumbers::draw(&of_groups));
        let of_copies = sim.workload(COPY_STREAM);
        let copies = has(&of_copies, 2) || setup.copies || setup.tiers && of_copies.chance(1, 6);
        let is_secure = has(&sim.workload(IDENTITY_STREAM), 3) || setup.identities;
        let mut numbers = Numbers::draw(&random, groups.clone());
        numbers.uneven = setup.uneven.then(|| random.below(u64::MAX));
        numbers.single = setup.is_single.then(|| Limits::draw(&random));
        (numbers.is_secure, numbers.has_racks) = (is_secure, setup.racks);
        (numbers.settings, numbers.shards_move) = (setup.settings, setup.shards_move);
        numbers.has_default_minimum = setup.default_minimum;
        numbers.tiers = setup.tiers.then(|| TierNumbers::draw(&sim.workload(TIER_STREAM)));
        if setup.lasting {
            // A leader tells a silent follower from a slow one only after several fetches.
            numbers.lag_max += Duration::from_millis(2_200);
        }
        if setup.surroundings == Some(Surroundings::Proxies) {
            // A repair gives up before the dead are fenced.
            numbers.session += Duration::from_secs(4);
        }
        if setup.surroundings == Some(Surroundings::Networks) {
            // As with the defaults, a session outlasts a short fault and the retry of a connection.
            numbers.session += Duration::from_secs(3);
            numbers.has_names = true;
        }
        let roles: Vec<(i32, Role)> = match random.chance(1, 3) {
            _ if setup.is_single => vec![(1, Role::Single)],
            both if setup.racks => super::racks::roles(both),
            true => (1..=3).map(|id| (id, Role::Both)).collect(),
            false => {
                let coordinators = (101..=103).map(|id| (id, Role::Coordinator));
                coordinators.chain((1..=3).map(|id| (id, Role::Broker))).collect()
            }
        };
        let mut machines: Vec<Machine> = roles
            .into_iter()
            .map(|(id, role)| Machine::new(sim.node(), id, role, numbers.clone()))
            .collect();
        let voters: Vec<(BrokerId, String)> = machines
            .iter()
            .filter(|machine| machine.role.votes())
            .map(|machine| (BrokerId(machine.id), machine.endpoint(CONTROL_PORT)))
            .collect();
        for machine in &mut machines {
            machine.meet(voters.clone());
            SimNet::of(sim.executor()).set_name(&machine.name(), &machine.node);
        }
        let clients: Vec<Node> = (0..PRODUCERS + CONSUMERS + 3).map(|_| sim.node()).collect();
        let oracle = Rc::new(Oracle::new(setup.is_shown));
        let registry = Rc::new(Registry::new(oracle.clone()));
        let watching = clients.last().expect("the last one watches");
        for voter in voters {
            let env = watching.env();
            let login = if is_secure { connector(NODE) } else { Arc::default() };
            env.executor().spawn(env.life(), watch(env.clone(), login, registry.clone(), voter));
        }
        let groups = groups.map(|numbers| {
            let (session, registry) = (numbers.session, registry.clone());
            let ledger = move |name, is_classic| {
                let ledger = Ledger::new(name, is_classic, session, registry.clone());
                ledger.loses_id.set(setup.loses_id);
                ledger
            };
            Groups::new(numbers, || sim.node(), ledger)
        });
        let mut world = World {
            machines,
            clients,
            net: SimNet::of(sim.executor()),
            random,
            oracle,
            registry,
            history: Rc::default(),
            created: Rc::default(),
            groups,
            copies: copies.then(|| Copies::new(|| sim.node())),
            link: setup.link.then(|| Link::new(|| sim.node(), &sim.workload(LINK_STREAM))),
            shares: setup.shares.then(|| Shares::new(sim.node())),
            tiers: numbers.tiers.map(|numbers| Tiers::new(&sim, numbers)),
            operator: None,
            deleter: None,
            deletions: Cell::new(0),
            replacements: setup.replacements,
            intruder: is_secure.then(|| Intruder::new(sim.node())),
            faults: RefCell::default(),
            harms: setup.lost_files,
            has_lasting_faults: setup.lasting,
            loses_rack: setup.racks,
            surroundings: setup.surroundings,
            story: setup.story,
            has_setbacks: setup.setbacks,
            sim,
        };
        world
            .tiers
            .iter()
            .for_each(|it| _ = world.registry.store.replace(Rc::downgrade(&it.store)));
        let of_operator = world.sim.workload(OPERATOR_STREAM);
        if has(&of_operator, 3) {
            let member = world.member_on(&world.sim.node(), OPERATOR_STREAM as u32, "operator");
            world.operator = Some(Operator { member, random: of_operator });
        }
        if setup.deletions {
            let member = world.member_on(&world.sim.node(), DELETER_STREAM as u32, "operator-2");
            world.deleter = Some(Operator { member, random: world.sim.workload(DELETER_STREAM) });
        }
        world
    }

    /// Whether it is a cluster of one.
    pub fn is_single(&self) -> bool {
        self.machines.len() == 1
    }

    pub fn has_tiers(&self) -> bool {
        self.tiers.is_some()
    }

    /// Notes a fault or a restart.
    pub fn event(&self, who: &str, what: std::fmt::Arguments<'_>) {
        let millis = self.sim.now().nanos() / 1_000_000;
        self.faults.borrow_mut().push_str(&format!("\n{millis:>8} ms  {who:<10} {what}"));
        self.oracle.event(self.sim.now(), who, what);
    }

    /// The newest metadata image that any controller has shown.
    pub fn image(&self) -> Arc<Image> {
        self.registry.image()
    }

    pub fn member(&self, number: u32, name: &str) -> ClusterClient {
        self.member_on(&self.clients[number as usize], number, name)
    }

    /// A client on a node, with the random numbers of its own `stream`.
    pub fn member_on(&self, node: &Node, stream: u32, name: &str) -> ClusterClient {
        let bootstrap: Vec<_> = self
            .machines
            .iter()
            .filter(|machine| machine.role.serves())
            .map(|machine| machine.address(CLIENT_PORT))
            .collect();
        let client = Client {
            env: node.env(),
            broker: bootstrap[0],
            name: name.into(),
            user: self.intruder.is_some().then(|| user_of(name)),
            oracle: self.oracle.clone(),
            random: Rc::new(self.sim.workload(1 + u64::from(stream))),
        };
        ClusterClient::new(client, self.registry.clone(), self.history.clone(), bootstrap)
    }

    /// Starts whatever does not run.
    pub fn begin(&self) {
        self.machines.iter().for_each(|machine| self.begin_one(machine));
    }

    pub fn begin_one(&self, machine: &Machine) {
        if machine.begin(&self.net) {
            self.event(&machine.name(), format_args!("life {} begins", machine.lives.get()));
        }
    }

    /// The whole story.
    async fn play(&self) -> Kept {
        self.create_acls().await?;
        let admin = self.member(PRODUCERS + CONSUMERS, "admin");
        if self.loses_rack {
            self.await_all_brokers().await;
        }
        for topic in &TOPICS {
            self.create(&admin, topic.name, topic.partitions as i32).await?;
        }
        if self.operator.is_some() || self.deleter.is_some() {
            self.create(&admin, operator::TOPIC, operator::PARTITIONS).await?;
        }
        let (produced, calm, finish) = (Watch::new(0), Watch::new(0), Watch::new(0));
        if let Some(link) = &self.link {
            Box::pin(link.begin(self, &calm)).await?;
        }
        if let Some(tiers) = &self.tiers {
            Box::pin(tiers.begin(self, &admin, &calm)).await?;
        }
        if let Some(shares) = &self.shares {
            Box::pin(shares.begin(self, &finish)).await?;
        }
        for number in 0..PRODUCERS {
            let is_idempotent = number < PRODUCERS / 2;
            let name = format!("{}-{number}", if is_idempotent { "sure" } else { "plain" });
            let (member, calm) = (self.member(number, &name), calm.clone());
            let (env, produced) = (member.client.env.clone(), produced.clone());
            env.spawn_client(async move {
                produce(member, number, is_idempotent, calm).await;
                produced.raise(produced.value() + 1);
            });
        }
        for number in PRODUCERS..PRODUCERS + CONSUMERS {
            let member = self.member(number, &format!("reader-{number}"));
            let (env, finish) = (member.client.env.clone(), finish.clone());
            env.spawn_client(consume(member, finish));
        }
        if let Some(groups) = &self.groups {
            groups.begin(self, &calm, &finish);
        }
        if let Some(copies) = &self.copies {
            self.create(&admin, COPY, TOPICS[0].partitions as i32).await?;
            copies.begin(self, &finish);
        }
        if let Some(intruder) = &self.intruder {
            intruder.begin(self, &finish);
        }
        if !self.harms.is_empty() {
            self.lose_files(self.harms).await;
        }
        let mut has_faults = true;
        if self.loses_rack {
            Box::pin(self.lose_rack(&admin)).await?;
            has_faults = self.random.chance(1, 2);
        }
        if let Some(surroundings) = self.surroundings {
            Box::pin(self.meet(surroundings)).await?;
            has_faults = self.random.chance(1, 3);
        }
        if let Some(story) = self.story {
            self.in_sync().await?;
            story(self).await?;
            self.in_sync().await?;
            has_faults = self.random.chance(1, 3);
        }
        if self.has_lasting_faults {
            Box::pin(self.inject_lasting_faults()).await?;
            has_faults = self.random.chance(1, 5);
            if has_faults {
                self.in_sync().await?;
            }
        }
        let inject = async || {
            if has_faults {
                self.inject_faults().await;
            }
        };
        let of_bucket = async {
            match &self.tiers {
                Some(tiers) => tiers.inject_faults(self).await,
                None => std::future::pending().await,
            }
        };
        let faults = future::zip(future::zip(inject(), inject()), self.operate());
        let faults = future::or(async { _ = faults.await }, of_bucket);
        let creating = async {
            for number in 0..100 {
                self.sim.sleep(Duration::from_millis(700)).await;
                self.create(&admin, &format!("extra-{number}"), 1).await?;
            }
            broken(Invariant::EverythingIsAcknowledged, "the injection of faults does not end")
        };
        let faulty = async {
            future::or(
                async {
                    future::or(faults, self.delete_records()).await;
                    Ok(())
                },
                creating,
            )
            .await?;
            self.heal();
            self.tiers.iter().for_each(|it| it.set(self, State::Well));
            calm.raise(1);
            Ok(())
        };
        future::try_zip(faulty, self.replace_controllers(self.replacements)).await?;
        self.unthrottle().await?;
        self.all_done(&produced, PRODUCERS, "producers").await?;
        self.settle().await?;
        self.check_settings().await?;
        finish.raise(1);
        self.oracle.verdict()?;
        if let Some(groups) = &self.groups {
            groups.check()?;
        }
        self.compare().await?;
        self.check_topics()?;
        if let Some(tiers) = &self.tiers {
            Box::pin(tiers.finish(self)).await?;
        }
        self.compare_replicas().await?;
        let report = std::mem::take(&mut *self.history.borrow_mut()).evaluate();
        if let Some((anomaly, found)) = report.anomalies().next() {
            return broken(Invariant::HistoryIsClean, format!("{}: {found:?}", anomaly.name()));
        }
        Ok(())
    }

    /// Waits until `count` clients have raised `done`.
    pub async fn all_done(&self, done: &Watch, count: u32, who: &str) -> Kept {
        let all = async { _ = done.reach(u64::from(count)).await };
        let within = if self.is_single() { super::single::HEALTHY_MAX } else { HEALTHY_MAX };
        future::or(all, self.sim.sleep(within)).await;
        if done.value() < u64::from(count) {
            let how = format!("{} of {count} {who} are done", done.value());
            return broken(Invariant::EverythingIsAcknowledged, how);
        }
        Ok(())
    }

    /// Waits until replicas are in sync, and groups have read all.
    async fn settle(&self) -> Kept {
        self.in_sync().await?;
        if let Some(groups) = &self.groups {
            groups.settle(self).await?;
        }
        if let Some(copies) = &self.copies {
            copies.settle(self).await?;
        }
        if let Some(shares) = &self.shares {
            Box::pin(shares.settle(self)).await?;
        }
        if let Some(link) = &self.link {
            Box::pin(link.settle(self)).await?;
            self.in_sync().await?;
        }
        Ok(())
    }

    /// Waits until replicas are in sync.
    pub async fn in_sync(&self) -> Kept {
        // The watchers may be behind by as much.
        self.sim.sleep(Duration::from_millis(1_500)).await;
        let until = self.sim.now().after(HEALTHY_MAX);
        while !is_whole(&self.registry.image()) {
            if self.sim.now() > until {
                let how = "replicas are not in sync again".to_owned();
                return broken(Invariant::EverythingIsAcknowledged, how);
            }
            self.sim.sleep(Duration::from_millis(50)).await;
        }
        self.sim.sleep(Duration::from_millis(500)).await;
        Ok(())
    }

    /// Creates a topic, for as long as it takes.
    pub async fn create(&self, admin: &ClusterClient, name: &str, partitions: i32) -> Kept {
        let settings = self.tiers.as_ref().map(|it| it.settings_of(name)).unwrap_or_default();
        loop {
            match create_once(admin, name, partitions, &settings).await {
                Ok(Some(id)) => {
                    self.created.borrow_mut().insert(name.to_owned(), id);
                    return Ok(());
                }
                // An earlier attempt created the topic, but got no response.
                Ok(None) => return Ok(()),
                Err(stop) if admin.client.ended(&stop) => admin.client.pause().await,
                Err(_) => return self.oracle.verdict(),
            }
        }
    }

    fn check_topics(&self) -> Kept {
        let image = self.registry.image();
        for (name, id) in &*self.created.borrow() {
            if image.topic(name).is_none_or(|topic| topic.id != *id) {
                return broken(Invariant::TopicsStay, format!("{name} with id {id} is gone"));
            }
        }
        // The brokers that were up when it was made.
        for topic in image.topics() {
            if topic.partitions().any(|(_, partition)| partition.replicas.len() != 3) {
                let how = format!("{} has not all of its replicas", topic.name);
                return broken(Invariant::TopicsStay, how);
            }
        }
        Ok(())
    }

    /// Compares every log, as its leader serves it, with the promises.
    async fn compare(&self) -> Kept {
        let member = self.member(PRODUCERS + CONSUMERS + 1, "reader");
        let mut until = self.sim.now().after(HEALTHY_MAX);
        for place in places() {
            let log = loop {
                if self.sim.now() > until {
                    let how = format!("{place:?} cannot be read");
                    return broken(Invariant::EverythingIsAcknowledged, how);
                }
                match read_whole(&member, place).await {
                    Ok(log) => break log,
                    Err(stop) => {
                        if !member.again(&stop).await {
                            return self.oracle.verdict();
                        }
                    }
                }
            };
            if self.tiers.is_some() {
                // With the smallest blocks each record takes a round trip to the bucket.
                until = until.after(super::bucket::ROUND_TRIP_MAX * log.records.len() as u32);
            }
            self.oracle.check_log(place, &log)?;
            let mut told = Ok(());
            for (offset, tag) in log.records.iter().enumerate() {
                let offset = offset as i64;
                told = told.and(member.tell(Op::Poll, "reader", place, offset, Some(*tag)));
            }
            let end = log.records.len() as i64;
            told = told.and(member.tell(Op::End, "reader", place, end, None));
            if let Err(stop) = told {
                member.client.ended(&stop);
                return self.oracle.verdict();
            }
        }
        Ok(())
    }

    /// Compares what the replicas of each partition have on their disks.
    async fn compare_replicas(&self) -> Kept {
        let image = self.registry.image();
        self.machines.iter().for_each(|machine| machine.end(End::Kill));
        for topic in image.topics() {
            for (index, partition) in topic.partitions() {
                let mut first: Option<(String, Vec<u8>)> = None;
                let holds = |it: &&Machine| partition.replicas.contains(&BrokerId(it.id));
                for machine in self.machines.iter().filter(holds) {
                    let bytes = super::disk::read(machine, topic, index).await;
                    let mut bytes = match bytes {
                        Ok(bytes) => bytes,
                        Err(how) => return broken(Invariant::LogMatching, how),
                    };
                    let (name, expected) =
                        first.get_or_insert_with(|| (machine.name(), bytes.clone()));
                    // The operator's records are born expired, and each replica deletes them in its own time.
                    if is_tiered(&topic.overrides) || &*topic.name == operator::TOPIC {
                        trim_to_common_start(expected, &mut bytes);
                    }
                    // State machines are never at rest: sessions expire, and that is written.
                    // Records in flight at the end may be on only some replicas.
                    let is_at_rest = ![OFFSETS_TOPIC, TRANSACTIONS_TOPIC].contains(&&*topic.name);
                    if !is_at_rest && [&*expected, &bytes].into_iter().any(|it| is_compacted(it)) {
                        if let Some(offset) = first_divergence(expected, &bytes) {
                            let how = format!(
                                "{}-{index}: {name} and {} differ at offset {offset}",
                                topic.name,
                                machine.name()
                            );
                            return broken(Invariant::LogMatching, how);
                        }
                        continue;
                    }
                    let len =
                        if is_at_rest { bytes.len() } else { bytes.len().min(expected.len()) };
                    if expected[..len.min(expected.len())] != bytes[..len]
                        || is_at_rest && expected.len() != len
                    {
                        let how = format!(
                            "{}-{index}: {} bytes on {name}, {} on {}, equal up to {:?}",
                            topic.name,
                            expected.len(),
                            bytes.len(),
                            machine.name(),
                            expected.iter().zip(&bytes).position(|(one, other)| one != other),
                        );
                        return broken(Invariant::LogMatching, how);
                    }
                }
            }
        }
        Ok(())
    }

    /// Starts processes again that have ended by themselves, as a supervisor would; for ever. A
    /// machine whose device has failed is rebooted, because a real process refuses to go on with such a
    /// directory. The engine's crash tests restart without a reboot.
    async fn supervise(&self) -> Kept {
        loop {
            self.sim.sleep(Duration::from_millis(if self.is_single() { 5 } else { 20 })).await;
            self.oracle.verdict()?;
            self.tiers.iter().try_for_each(Tiers::check)?;
            for machine in &self.machines {
                let Some(why) = machine.over() else { continue };
                let end = if why.is_empty() { End::Kill } else { End::PowerCut };
                self.event(&machine.name(), format_args!("ended by itself: {why}"));
                // A later life may have met them while it started.
                if self.has_setbacks && machine.lives.get() == 1 {
                    return broken(Invariant::SetbackIsNoFailure, why);
                }
                self.end(machine, end);
                if self.is_single() {
                    self.pause(20, 300).await;
                }
                machine.node.disk().heal();
                self.begin_one(machine);
            }
        }
    }
}

/// A topic's id; `None` if it was there.
pub async fn create_once(
    admin: &ClusterClient,
    name: &str,
    partitions: i32,
    settings: &[(&str, String)],
) -> Come<Option<TopicId>> {
    let configs = settings.iter().map(|(name, value)| RequestConfig { name, value: Some(value) });
    let line = admin.any().await?;
    let wanted = [RequestTopic {
        name,
        num_partitions: partitions,
        replication_factor: 3,
        configs: configs.collect(),
        ..Default::default()
    }];
    let message = CreateTopicsRequest { topics: (&wanted).into(), ..Default::default() };
    let answer = line.call(&message, 7).await?;
    let response: CreateTopicsResponse<'_> = answer.read()?;
    match response.topics.first().map(|topic| (topic.error_code, topic.topic_id)) {
        Some((ErrorCode::None, id)) => Ok(Some(id)),
        Some((ErrorCode::TopicAlreadyExists, _)) => Ok(None),
        Some((error, _)) if error.is_retriable() => gone(format!("{name}: {error}")),
        // Fewer than three brokers are known yet.
        Some((ErrorCode::InvalidReplicationFactor, _)) => gone("too few brokers"),
        other => {
            let how = format!("{name} is answered {other:?}");
            Err(Broken(Invariant::ErrorsHaveCauses, how).into())
        }
    }
}

/// Tasks of clients.
pub trait SpawnClient {
    fn spawn_client(&self, task: impl Future<Output = ()> + 'static);
}

impl SpawnClient for engine::env::sim::SimEnv {
    fn spawn_client(&self, task: impl Future<Output = ()> + 'static) {
        engine::env::Env::spawn(self, Queue::Request, task);
    }
}
