//! Four brokers and a controller, and all that can happen to them.

use std::collections::BTreeMap;
use std::time::Duration;

use coordinator::cluster::features::{FEATURES, FeatureRange, METADATA_VERSION};
use coordinator::cluster::{
    Cluster, DirectoryId, Endpoint, Incarnation, Partition, PartitionEpoch, Record,
};
use coordinator::config::Config;
use coordinator::controller::{
    Assignment, Controller, Heartbeat, Incarnations, IsrChange, Loss, NewTopic, Reassignment,
    RefusalKind, Registration, Reply, Request, Volatile,
};
use coordinator::machine::{Machine, Moment, Observed, Outcome, Token};
use coordinator::records::snapshot;
use engine::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicPartition};
use engine::time::{Instant, Timestamp};

use super::oracle::{Oracle, partitions, rules, standing, tracing};
use engine::env::sim::Random;
use operator::Copied;

use crate::kit::{self, Draw};

mod operator;

const BROKERS: i32 = 4;
/// Name, replicas, minimal ISR, records that may be unsynced, unclean elections.
const TOPICS: [(&str, &[i32], u32, u32, bool); 5] = [
    ("synced", &[1, 2, 3], 2, 1, false),
    ("unsynced", &[2, 3, 4], 2, 100, false),
    ("pair", &[3, 4], 1, 1, false),
    ("strict", &[4, 1, 2], 3, 1, false),
    ("unclean", &[1, 3], 1, 1, true),
];

/// A leader's state in one leadership.
#[derive(Default)]
struct Leadership {
    epoch: LeaderEpoch,
    /// How far each follower said it is, and in which session.
    known: BTreeMap<BrokerId, (u64, BrokerEpoch)>,
    /// A proposed ISR without a response yet, and the version that it builds on.
    asked: Option<(PartitionEpoch, Vec<BrokerId>)>,
}

struct Node {
    id: BrokerId,
    up: bool,
    /// When the controller last heard of it.
    heard: Instant,
    incarnation: Incarnation,
    directory: DirectoryId,
    /// The broker epoch, once the controller has returned it.
    epoch: Option<BrokerEpoch>,
    /// The broker's losses since the controller last accepted its registration.
    lost: Loss,
    /// The directory's history, and the possible loss from the last shutdown.
    past: Incarnations,
    ended: Loss,
    /// Whether it is of the release that the cluster is upgraded to.
    is_new: bool,
    stopping: bool,
    /// The broker's metadata image, and its end offset.
    view: Cluster,
    reached: Offset,
    has: BTreeMap<TopicPartition, u64>,
    leaderships: BTreeMap<TopicPartition, Leadership>,
    /// An operator's copy of the broker's directory.
    copy: Option<Copied>,
}

pub struct World {
    config: Config,
    replicated: Cluster,
    volatile: Volatile,
    pub log: Vec<Record>,
    now: Instant,
    /// When the controller that is active was first asked something.
    active_since: Option<Instant>,
    /// Metadata images that brokers may have, oldest first, each with its end offset.
    images: Vec<(Cluster, Offset)>,
    nodes: Vec<Node>,
    /// Requests under way.
    late: Vec<Request>,
    random: Random,
    pub oracle: Oracle,
    runs: u128,
    healing: bool,
    /// Whether the leaders' requests are delayed now.
    delaying: bool,
}

impl World {
    pub fn new(seed: u64) -> World {
        let node = |id: i32| Node {
            id: BrokerId(id),
            up: false,
            heard: Instant::ZERO,
            incarnation: Incarnation::UNKNOWN,
            directory: DirectoryId(1_000 + u128::from(id.unsigned_abs())),
            epoch: None,
            lost: Loss::Everything,
            stopping: false,
            view: Cluster::default(),
            reached: Offset::ZERO,
            has: BTreeMap::new(),
            leaderships: BTreeMap::new(),
            copy: None,
            past: Incarnations::new(),
            ended: Loss::Nothing,
            is_new: seed.is_multiple_of(2),
        };
        let rebalance = Some(Duration::from_secs(5));
        let mut world = World {
            config: Config { leader_rebalance: rebalance, ..Config::default() },
            replicated: Cluster::default(),
            volatile: Volatile::default(),
            log: Vec::new(),
            now: Instant::from_nanos(1),
            active_since: None,
            images: vec![(Cluster::default(), Offset::ZERO)],
            nodes: (1..=BROKERS).map(node).collect(),
            late: Vec::new(),
            random: kit::random(seed),
            oracle: Oracle::default(),
            runs: 0,
            healing: true,
            delaying: false,
        };
        // No mutant disturbs the first registrations.
        engine::mutants::with(None::<()>, || {
            for node in 0..world.nodes.len() {
                world.start(node);
                // Register again in case the broker's release is too old for the cluster.
                (0..2).for_each(|_| world.register(node));
                world.look(node, true);
                // On some seeds the topics are created while two brokers are still fenced.
                if seed % 16 != 15 || !(1..=2).contains(&node) {
                    world.beat(node);
                }
            }
        });
        world.make_topics();
        (0..world.nodes.len()).for_each(|node| world.look(node, true));
        world.healing = false;
        world
    }

    fn make_topics(&mut self) {
        let topic = |(name, replicas, minimum, flush, unclean): (&str, &[i32], u32, u32, bool)| {
            let set = |name: &str, value: String| (name.to_string(), Some(value));
            NewTopic {
                name: name.into(),
                partitions: -1,
                replication_factor: -1,
                assignments: vec![Assignment {
                    partition: PartitionIndex(0),
                    replicas: replicas.iter().copied().map(BrokerId).collect(),
                }],
                overrides: vec![
                    set("min.insync.replicas", minimum.to_string()),
                    set("flush.messages", flush.to_string()),
                    set("unclean.leader.election.enable", unclean.to_string()),
                ],
            }
        };
        let topics = TOPICS.into_iter().map(topic).collect();
        let made = self.ask(Request::CreateTopics { topics, validate_only: false, by: None });
        assert!(
            matches!(made, Reply::CreatedTopics(made) if made.iter().all(|(_, one)| one.is_ok()))
        );
    }

    // The controller.

    fn moment(&mut self) -> Moment {
        let random = [self.random.next(), self.random.next()];
        Moment { now: self.now, wall: self.wall(), ages_by: self.wall(), random }
    }

    /// The correct wall-clock time.
    fn wall(&self) -> Timestamp {
        Timestamp((self.now.nanos() / 1_000_000) as i64)
    }

    /// The time on a broker's clock. The first broker's clock is wrong.
    fn clock(&self, at: usize) -> Option<Timestamp> {
        let ahead = if at == 0 { 864_000_000 } else { 0 };
        Some(Timestamp(self.wall().0 + ahead))
    }

    fn ask(&mut self, request: Request) -> Reply {
        self.active_since.get_or_insert(self.now);
        self.oracle.cancelled = matches!(&request, Request::AlterReassignments { partitions, .. }
            if partitions.iter().any(|one| one.replicas.is_none()));
        let heard = match &request {
            Request::Heartbeat(beat) => Some(beat.broker),
            Request::RegisterBroker(registration) => Some(registration.id),
            _ => None,
        };
        if let Some(node) = self.nodes.iter_mut().find(|node| Some(node.id) == heard) {
            node.heard = self.now;
        }
        let at = self.moment();
        let mut out = Outcome::<Controller>::default();
        let seen = Observed { replicated: &self.replicated, config: &self.config, at };
        Controller::decide(seen, &mut self.volatile, Token(0), request, &mut out);
        let reply = out.replies.pop().unwrap().1;
        if tracing() && !out.records.is_empty() {
            println!("{:?} {reply:?}", self.now);
        }
        self.oracle.joining = matches!(reply, Reply::AlteredPartitions(_));
        self.remember(out.records, Some(&reply));
        reply
    }

    fn expire(&mut self) {
        self.oracle.joining = false;
        let at = self.moment();
        let mut out = Outcome::<Controller>::default();
        let seen = Observed { replicated: &self.replicated, config: &self.config, at };
        Controller::expire(seen, &mut self.volatile, &mut out);
        self.remember(out.records, None);
    }

    fn remember(&mut self, records: Vec<Record>, reply: Option<&Reply>) {
        if records.is_empty() {
            return;
        }
        let before = self.replicated.clone();
        for record in records {
            let needed = Record::version_needed(&record.encode()).unwrap();
            for broker in self.replicated.brokers() {
                let can = broker.features[METADATA_VERSION].max;
                assert!(can >= needed, "EveryNodeCanRead: {} of {record:?}", broker.id);
            }
            // Two of the same entry have the same offset now and then; here each has its own.
            self.replicated.apply(Offset::new(self.log.len() as u64), &record);
            self.log.push(record);
        }
        if let Some(Reply::Registered(Ok(registered))) = reply {
            self.account(&before, registered.epoch);
        }
        let nodes = &self.nodes;
        self.oracle.check(&before, &self.replicated, &self.config, |broker, id| {
            let node = nodes.iter().find(|node| node.id == broker).unwrap();
            let told = node.lost == Loss::Nothing;
            (node.has.get(&id).copied().unwrap_or(0), told)
        });
        (self.oracle.unclean_asked, self.oracle.lossy) = (false, None);
        // Several decisions may be one entry of the log, of which brokers see only the end.
        let end = Offset::new(self.log.len() as u64);
        let image = (self.replicated.clone(), end);
        let shared = self.random.one_in(4) && !self.seen(self.images.last().unwrap().1);
        match self.images.last_mut() {
            Some(last) if shared => *last = image,
            _ => self.images.push(image),
        }
    }

    fn seen(&self, image: Offset) -> bool {
        self.nodes.iter().any(|node| node.reached >= image)
    }

    /// Accounts for the losses that an accepted registration reported.
    fn account(&mut self, before: &Cluster, epoch: BrokerEpoch) {
        let broker = self.replicated.brokers().find(|broker| broker.epoch == epoch).unwrap().id;
        if before.broker(broker).is_some_and(|known| known.epoch == epoch) {
            return;
        }
        let node = self.nodes.iter_mut().find(|node| node.id == broker).unwrap();
        let lost = std::mem::replace(&mut node.lost, Loss::Nothing);
        // The directory of an unregistered broker may be any backup.
        let lost = if before.broker(broker).is_some() { lost } else { Loss::Everything };
        self.oracle.lossy = (lost != Loss::Nothing).then_some(broker);
        for (id, truth) in &mut self.oracle.truths {
            let synced = rules(&self.replicated, &self.config, *id).synced;
            let counts = lost == Loss::Everything || lost == Loss::Unsynced && !synced;
            truth.losses += usize::from(counts && stood(before, *id, broker));
        }
    }

    /// Time passes, and what is due happens in time.
    fn pass(&mut self, millis: usize) {
        for _ in 0..millis.div_ceil(50) {
            self.now = self.now.after(Duration::from_millis(50));
            while Controller::deadline(&self.volatile).is_some_and(|due| due <= self.now) {
                self.expire();
            }
        }
        for node in &self.nodes {
            let Some(known) = self.replicated.broker(node.id) else { continue };
            let Some(active) = self.active_since else { continue };
            let since = node.heard.max(active);
            let long = self.now.since(since) > Duration::from_millis(1_600);
            assert!(known.fenced || !long, "SilentIsFenced: {known:?}");
        }
    }

    // The brokers.

    fn start(&mut self, at: usize) {
        self.runs += 1;
        let other_release = self.random.one_in(8);
        let node = &mut self.nodes[at];
        if !node.up {
            (node.up, node.stopping) = (true, false);
            node.is_new ^= other_release;
            let lost = std::mem::replace(&mut node.ended, Loss::Nothing);
            node.incarnation = Incarnation(self.runs);
            node.past.begin(lost, node.incarnation);
            (node.view, node.reached) = (Cluster::default(), Offset::ZERO);
        }
    }

    fn crash(&mut self, at: usize, lost: Loss) {
        kit::note(format!("broker {} crashes and loses {lost:?}", self.nodes[at].id));
        if tracing() {
            println!("{} ends: {lost:?}, has {:?}", self.nodes[at].id, self.nodes[at].has);
        }
        let kept = |random: &Random, has: u64| random.index(has as usize + 1) as u64;
        let node = &mut self.nodes[at];
        if !node.up && lost != Loss::Everything {
            return;
        }
        (node.up, node.epoch) = (false, None);
        node.leaderships.clear();
        match lost {
            Loss::Nothing | Loss::Recent => {}
            Loss::Unsynced => {
                for (id, has) in &mut node.has {
                    if !rules(&self.replicated, &self.config, *id).synced {
                        *has = kept(&self.random, *has);
                    }
                }
            }
            Loss::Everything => {
                node.has.clear();
                node.directory.0 += 1_000;
                node.past = Incarnations::new();
            }
        }
        node.ended = match lost {
            Loss::Everything => Loss::Nothing,
            lost => node.ended.max(lost),
        };
        node.lost = node.lost.max(lost);
    }

    fn register(&mut self, at: usize) {
        let node = &self.nodes[at];
        if !node.up || node.epoch.is_some() {
            return;
        }
        let endpoint = Endpoint { listener: "P".into(), host: "h".into(), port: 1 };
        let registration = Registration {
            id: node.id,
            endpoints: vec![endpoint],
            rack: None,
            cluster: None,
            incarnation: node.incarnation,
            directory: node.directory,
            features: if node.is_new { ranges() } else { older_ranges() },
            lost: node.past.lost,
            previous: Some(node.past.previous().to_vec()),
            succeeds: node.past.lost == Loss::Nothing,
            clock: self.clock(at),
        };
        let reply = self.ask(Request::RegisterBroker(registration));
        let Reply::Registered(registered) = reply else { panic!("{reply:?}") };
        // The response may be lost; then it asks again.
        let heard = self.healing || !self.random.one_in(5);
        match registered {
            Ok(registered) if heard => {
                self.nodes[at].epoch = Some(registered.epoch);
                self.nodes[at].past.registered();
            }
            Ok(_) => {}
            Err(refusal) => match refusal.why {
                RefusalKind::DuplicateBroker => {}
                // A heartbeat of its last run came very late: the process ends.
                RefusalKind::RegistrationInvalid => self.crash(at, Loss::Nothing),
                // The cluster has gone on to the new release.
                RefusalKind::FeatureUnsupported => self.nodes[at].is_new = true,
                _ => panic!("{refusal}"),
            },
        }
    }

    fn beat(&mut self, at: usize) {
        let node = &self.nodes[at];
        let (Some(epoch), true) = (node.epoch, node.up) else { return };
        let (broker, reached) = (node.id, node.reached);
        let want_shutdown = node.stopping;
        let beat = Heartbeat { broker, epoch, reached, want_shutdown, clock: self.clock(at) };
        let late = !self.healing && self.random.one_in(12);
        if late {
            self.late.push(Request::Heartbeat(beat));
            return;
        }
        let Reply::Heartbeat(beat_reply) = self.ask(Request::Heartbeat(beat)) else { panic!() };
        match beat_reply {
            Ok(beat_reply) if beat_reply.should_shut_down => self.crash(at, Loss::Nothing),
            Ok(beat_reply) => {
                let wrong = beat_reply.clock.filter(|clock| *clock > self.wall());
                assert_eq!(wrong, None, "OneWrongClockDecidesNothing");
                let registered = self.replicated.broker(broker).unwrap().registered;
                let knows = beat_reply.fenced || reached > registered;
                assert!(knows, "UnfencedKnowsItself: {broker} at {reached}, not {registered}");
            }
            // Unregistered by an operator: it begins again.
            Err(refusal) => {
                assert_eq!(refusal.why, RefusalKind::StaleBrokerEpoch);
                self.crash(at, Loss::Nothing);
            }
        }
    }

    /// A broker sees a newer metadata image: the next one, or the newest.
    fn look(&mut self, at: usize, newest: bool) {
        let node = &mut self.nodes[at];
        if !node.up {
            return;
        }
        let next = self.images.partition_point(|(_, end)| *end <= node.reached);
        let last = self.images.len() - 1;
        let Some((view, end)) = self.images.get(if newest { last } else { next.min(last) }) else {
            return;
        };
        (node.view, node.reached) = (view.clone(), *end);
        for (id, partition) in partitions(view) {
            // A broker that is no replica removes its files.
            if !partition.replicas.contains(&node.id) {
                node.has.remove(&id);
            }
            let leads = node.leads(partition);
            let leadership = node.leaderships.get_mut(&id);
            match leadership {
                Some(_) if !leads => drop(node.leaderships.remove(&id)),
                Some(leadership) if leadership.epoch == partition.leader_epoch => {
                    let old = |(from, _): &(PartitionEpoch, _)| partition.epoch > *from;
                    if leadership.asked.as_ref().is_some_and(old) {
                        leadership.asked = None;
                    }
                }
                _ if leads => {
                    let epoch = partition.leader_epoch;
                    node.leaderships.insert(id, Leadership { epoch, ..Leadership::default() });
                }
                _ => {}
            }
        }
    }

    /// Whether `follower` follows `leader` in the leader's epoch: both have seen that epoch, and
    /// know that they are members.
    fn follows(&self, follower: usize, leader: usize, id: TopicPartition) -> bool {
        let (leader, follower) = (&self.nodes[leader], &self.nodes[follower]);
        let Some(leadership) = leader.leaderships.get(&id) else { return false };
        let Some(seen) = follower.partition(id) else { return false };
        let both = leader.is_member() && follower.is_member();
        both && seen.leader == Some(leader.id)
            && seen.leader_epoch == leadership.epoch
            && seen.replicas.contains(&follower.id)
    }

    fn node_of(&self, broker: BrokerId) -> usize {
        self.nodes.iter().position(|node| node.id == broker).unwrap()
    }

    /// A follower fetches all that the leader has, and promises it.
    fn fetch(&mut self, follower: usize, id: TopicPartition) {
        let Some(leader) = self.nodes[follower].partition(id).and_then(|seen| seen.leader) else {
            return;
        };
        let leader = self.node_of(leader);
        if leader == follower || !self.follows(follower, leader, id) {
            return;
        }
        let has = self.nodes[leader].has.get(&id).copied().unwrap_or(0);
        let node = &mut self.nodes[follower];
        node.has.insert(id, has);
        let promise = (has, node.epoch.unwrap());
        let broker = node.id;
        let leadership = self.nodes[leader].leaderships.get_mut(&id).unwrap();
        leadership.known.insert(broker, promise);
    }

    /// A record is appended, fetched by all required replicas, and acknowledged.
    fn produce(&mut self, leader: usize, id: TopicPartition) {
        let node = &self.nodes[leader];
        let (Some(leadership), true) = (node.leaderships.get(&id), node.is_member()) else {
            return;
        };
        let Some(seen) = node.partition(id) else { return };
        let minimum = seen.min_isr(rules(&node.view, &self.config, id).min_insync_replicas);
        if seen.isr.len() < minimum {
            return;
        }
        let asked = leadership.asked.iter().flat_map(|(_, isr)| isr);
        let mut maximal: Vec<BrokerId> = seen.isr.iter().chain(asked).copied().collect();
        maximal.sort_unstable();
        maximal.dedup();
        maximal.retain(|one| *one != node.id);
        let followers: Vec<usize> = maximal.iter().map(|one| self.node_of(*one)).collect();
        if !followers.iter().all(|one| self.follows(*one, leader, id)) {
            return;
        }
        let given_up = leadership.epoch < self.oracle.truths[&id].unclean_leadership;
        let has = self.nodes[leader].has.get(&id).copied().unwrap_or(0) + 1;
        if tracing() {
            println!("{id}: {} appends {has} with {followers:?}", self.nodes[leader].id);
        }
        self.nodes[leader].has.insert(id, has);
        followers.iter().for_each(|one| self.fetch(*one, id));
        if given_up {
            self.oracle.given_up += 1;
            return;
        }
        let now = self.replicated.topic_by_id(id.topic).unwrap().partition(id.partition).unwrap();
        let promised = now.min_isr(rules(&self.replicated, &self.config, id).min_insync_replicas);
        let truth = self.oracle.truths.get_mut(&id).unwrap();
        let acked = truth.acked;
        assert!(has > acked, "AckedIsNeverLost: {id} is led with {} of {acked}", has - 1);
        (truth.acked, truth.losses) = (has, 0);
        truth.tolerance = minimum.min(promised).min(standing(now).count().max(1));
    }

    /// A leader asks for another ISR: with one more that is caught up, or with one less.
    fn alter(&mut self, leader: usize, id: TopicPartition, grow: bool) {
        let pick = self.random.next() as usize;
        let node = &self.nodes[leader];
        let (Some(leadership), Some(epoch)) = (node.leaderships.get(&id), node.epoch) else {
            return;
        };
        let Some(seen) = node.partition(id).filter(|_| leadership.asked.is_none()) else { return };
        let has = node.has.get(&id).copied().unwrap_or(0);
        let caught_up =
            |one: &&BrokerId| leadership.known.get(one).is_some_and(|known| known.0 >= has);
        let outside = seen.replicas.iter().filter(|one| !seen.isr.contains(one));
        let mut isr: Vec<BrokerId> = seen.isr.to_vec();
        if grow {
            let ready: Vec<BrokerId> = outside.filter(caught_up).copied().collect();
            if ready.is_empty() {
                return;
            }
            isr.push(ready[pick % ready.len()]);
        } else {
            isr.retain(|one| *one == node.id || pick & (1 << one.0) != 0);
            if isr.len() == seen.isr.len() {
                return;
            }
        }
        let session = |one: BrokerId| {
            let known = leadership.known.get(&one).map(|known| known.1);
            known.or(node.view.broker(one).map(|broker| broker.epoch)).unwrap_or_default()
        };
        let members =
            isr.iter().map(|one| (*one, if *one == node.id { epoch } else { session(*one) }));
        let change = IsrChange {
            partition: id,
            leader_epoch: leadership.epoch,
            partition_epoch: seen.epoch,
            isr: members.collect(),
        };
        let (broker, asked) = (node.id, (seen.epoch, isr));
        self.nodes[leader].leaderships.get_mut(&id).unwrap().asked = Some(asked);
        let request = Request::AlterPartitions { broker, epoch, partitions: vec![change] };
        if self.delaying || !self.healing && self.random.one_in(3) {
            self.late.push(request);
        } else {
            self.deliver(request);
        }
    }

    /// A request reaches the controller. If the refusal says that nothing changed, the leader may
    /// ask again. It learns every other result from the next metadata image.
    fn deliver(&mut self, request: Request) {
        let of = match &request {
            Request::AlterPartitions { broker, .. } => Some(self.node_of(*broker)),
            _ => None,
        };
        let reply = self.ask(request);
        if let (Some(at), Reply::AlteredPartitions(Ok(altered))) = (of, reply) {
            for (id, altered) in altered {
                let refused =
                    altered.err().is_some_and(|no| no.why == RefusalKind::IneligibleReplica);
                if let (true, Some(leadership)) = (refused, self.nodes[at].leaderships.get_mut(&id))
                {
                    leadership.asked = None;
                }
            }
        }
    }

    // Events.

    fn some_partition(&mut self) -> TopicPartition {
        let all: Vec<TopicPartition> = partitions(&self.replicated).map(|(id, _)| id).collect();
        all[self.random.index(all.len())]
    }

    pub fn step(&mut self) {
        let at = self.random.index(self.nodes.len());
        let id = self.some_partition();
        match self.random.index(104) {
            0..8 => {
                let millis = 50 + self.random.index(600);
                self.pass(millis);
            }
            8..20 => self.beat(at),
            20..24 => (0..self.nodes.len()).for_each(|node| self.beat(node)),
            24..30 => self.start(at),
            30..38 => self.register(at),
            38..50 => {
                let newest = self.random.one_in(2);
                self.look(at, newest);
            }
            50..60 => self.fetch(at, id),
            60..70 => self.produce(at, id),
            70..76 => self.alter(at, id, true),
            76..79 => self.alter(at, id, false),
            79..83 if !self.late.is_empty() => {
                let which = self.random.index(self.late.len());
                let request = self.late.swap_remove(which);
                kit::note("a late request".into());
                self.deliver(request);
            }
            83..86 => self.crash(at, Loss::Nothing),
            86 => self.crash(at, Loss::Unsynced),
            87 => self.crash(at, Loss::Everything),
            88 => self.nodes[at].stopping = true,
            89 => {
                kit::note("controller failover".into());
                (self.volatile, self.active_since) = (Volatile::default(), None);
                self.beat(at);
            }
            90..93 => self.operate(at, id),
            93..96 => self.mishap(id),
            100 | 101 => self.copy(at),
            102 => self.restore(at),
            103 => self.damage(at, id),
            _ => self.round(),
        }
    }

    /// Replays a failure known from other systems, with some steps left out. Chance alone combines
    /// these steps too rarely.
    fn mishap(&mut self, id: TopicPartition) {
        let partition =
            self.replicated.topic_by_id(id.topic).unwrap().partition(id.partition).unwrap();
        let Some(leader) = partition.leader.map(|leader| self.node_of(leader)) else { return };
        let others = partition.replicas.iter().filter(|one| Some(**one) != partition.leader);
        let others: Vec<usize> = others.map(|one| self.node_of(*one)).collect();
        if others.is_empty() {
            return;
        }
        let follower = others[self.random.index(others.len())];
        let kind = self.random.index(3);
        kit::note(format!("mishap {kind} of {id}"));
        if kind < 2 {
            self.fall_out(leader, follower, id);
        }
        let waiting = self.late.len();
        match kind {
            // The leader proposes a follower that loses its data before the request arrives.
            0 => {
                self.grow_late(leader, id);
                self.perhaps(|world| world.crash(follower, Loss::Everything));
                // A broker with a new directory is refused until its last session ends.
                for _ in 0..4 {
                    self.pass(450);
                    (0..self.nodes.len()).for_each(|at| self.beat(at));
                }
                self.come_back(follower);
            }
            // The leader proposes, learns of another change, and continues without the follower.
            1 => {
                self.grow_late(leader, id);
                self.perhaps(|world| world.reassign(id, |all| all.extend(1..=BROKERS)));
                self.perhaps(|world| world.look(leader, true));
                self.perhaps(|world| world.produce(leader, id));
            }
            // A replica is removed and added again; it sees both, its leader only the end.
            _ => {
                self.perhaps(|world| world.fetch(follower, id));
                let gone = self.nodes[follower].id.0;
                self.perhaps(|world| world.reassign(id, |all| all.retain(|one| *one != gone)));
                self.perhaps(|world| world.look(follower, true));
                self.perhaps(|world| world.reassign(id, |all| all.push(gone)));
                self.perhaps(|world| world.look(leader, true));
                self.grow_late(leader, id);
            }
        }
        if self.late.len() > waiting {
            let request = self.late.remove(waiting);
            self.deliver(request);
        }
    }

    fn perhaps(&mut self, what: impl FnOnce(&mut World)) {
        if !self.random.one_in(8) {
            what(self);
        }
    }

    /// A follower leaves the ISR, and catches up again.
    fn fall_out(&mut self, leader: usize, follower: usize, id: TopicPartition) {
        self.crash(follower, Loss::Nothing);
        self.come_back(follower);
        self.look(leader, true);
        self.beat(leader);
        self.fetch(follower, id);
    }

    fn come_back(&mut self, at: usize) {
        self.start(at);
        self.register(at);
        self.look(at, true);
        self.beat(at);
        self.look(at, true);
    }

    /// A leader asks for a larger ISR; the request is on its way.
    fn grow_late(&mut self, leader: usize, id: TopicPartition) {
        self.delaying = true;
        self.alter(leader, id, true);
        self.delaying = false;
    }

    fn reassign(&mut self, id: TopicPartition, change: impl FnOnce(&mut Vec<i32>)) {
        let topic = self.replicated.topic_by_id(id.topic).unwrap();
        let now = topic.partition(id.partition).unwrap();
        let mut replicas: Vec<i32> = now.replicas.iter().map(|one| one.0).collect();
        change(&mut replicas);
        replicas.sort_unstable();
        replicas.dedup();
        let replicas = Some(replicas.into_iter().map(BrokerId).collect());
        let (topic, partition) = (topic.name.to_string(), id.partition);
        let partitions = vec![Reassignment { topic, partition, replicas }];
        self.ask(Request::AlterReassignments { partitions, keep_factor: false });
    }

    /// Everything goes well for a moment.
    fn round(&mut self) {
        let ids: Vec<TopicPartition> = partitions(&self.replicated).map(|(id, _)| id).collect();
        for at in 0..self.nodes.len() {
            self.look(at, true);
            self.beat(at);
        }
        for &id in &ids {
            (0..self.nodes.len()).for_each(|at| self.fetch(at, id));
            (0..self.nodes.len()).for_each(|at| self.produce(at, id));
        }
    }

    /// From now on nothing goes wrong; after a while everything is in sync again.
    pub fn heal(&mut self) {
        self.healing = true;
        self.late.clear();
        for node in &mut self.nodes {
            node.stopping = false;
            // A lost proposal is repeated in the next leader epoch at the latest.
            node.leaderships.values_mut().for_each(|leadership| leadership.asked = None);
        }
        for _ in 0..40 {
            for at in 0..self.nodes.len() {
                self.start(at);
                self.register(at);
            }
            self.round();
            let ids: Vec<TopicPartition> = partitions(&self.replicated).map(|(id, _)| id).collect();
            for id in ids {
                (0..self.nodes.len()).for_each(|at| self.fetch(at, id));
                (0..self.nodes.len()).for_each(|at| self.alter(at, id, true));
            }
            self.pass(300);
        }
        for (id, partition) in partitions(&self.replicated) {
            if partition.isr.is_empty() && partition.last_leader.is_none() {
                continue;
            }
            let whole = partition.isr == partition.replicas && !partition.is_reassigning();
            let preferred = partition.has_preferred_leader();
            assert!(whole && preferred, "EverythingHealsAgain: {id}: {partition:?}");
        }
    }

    /// Replaying the log gives the current state.
    pub fn replay(&self) {
        let mut again = Cluster::default();
        for (at, record) in (0..).zip(&self.log) {
            let read = Record::decode(&record.encode()).unwrap();
            assert_eq!(&read, record, "ReplayIsState");
            Controller::apply(&mut again, Offset::new(at), &read);
        }
        assert_eq!(again, self.replicated, "ReplayIsState");
        let end = Offset::new(self.log.len() as u64);
        let (restored, offset) = snapshot::decode(&snapshot::encode(&again, end)).unwrap();
        assert_eq!((restored, offset), (again, end), "ReplayIsState");
    }
}

/// The features that a broker of the new release supports.
fn ranges() -> BTreeMap<String, FeatureRange> {
    FEATURES.iter().map(|one| (one.name.to_string(), one.range)).collect()
}

/// The features of the release that the cluster is upgraded from.
fn older_ranges() -> BTreeMap<String, FeatureRange> {
    let all = [
        ("eligible.leader.replicas.version", 0, 1),
        ("group.version", 0, 1),
        ("metadata.version", 7, 25),
    ];
    all.into_iter().map(|(name, min, max)| (name.into(), FeatureRange { min, max })).collect()
}

/// Whether a broker was said to have all that was acknowledged.
fn stood(cluster: &Cluster, id: TopicPartition, broker: BrokerId) -> bool {
    let partition = cluster.topic_by_id(id.topic).and_then(|topic| topic.partition(id.partition));
    partition.is_some_and(|partition| standing(partition).any(|one| one == broker))
}

impl Node {
    fn partition(&self, id: TopicPartition) -> Option<&Partition> {
        self.view.topic_by_id(id.topic)?.partition(id.partition)
    }

    /// Whether it has a session and has seen that.
    fn is_member(&self) -> bool {
        let seen = self.view.broker(self.id).map(|broker| broker.epoch);
        self.up && self.epoch.is_some() && seen == self.epoch
    }

    fn leads(&self, partition: &Partition) -> bool {
        self.is_member() && partition.leader == Some(self.id)
    }
}
