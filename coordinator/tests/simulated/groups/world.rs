//! Machines that take over from each other and lose what was not committed, logs that were
//! compacted, zombies that do not know, lost messages, and members that die, dawdle, leave, and
//! come back with the other protocol. Everything comes from one seed.
//!
//! The invariants are in `checker`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coordinator::group::consumer::heartbeat::Heartbeat as Beat;
use coordinator::group::consumer::times::{Bounds, Times};
use coordinator::group::consumer::topics::{Matches, Topics, View};
use coordinator::group::consumer::{ConsumerGroup, JOIN_EPOCH};
use coordinator::group::records::Record;
use coordinator::group::request::*;
use coordinator::group::{Group, GroupConfig, Groups, Replicated, Volatile};
use coordinator::machine::{Machine, Observed, Outcome, Stored, Token};
use engine::env::sim::Random;
use engine::ids::{Offset, TopicId};

use super::checker::{self, Checker, Counts};
use super::client::{Client, PATTERNS};
use super::topics::Table;
use crate::kit::{self, Draw};

/// Partitions of the topic that the members share.
pub const PARTITIONS: i32 = 5;
/// How long there are faults, in milliseconds.
const FAULTS_MS: u64 = 120_000;
/// How long everything has then to settle.
const PEACE_MS: u64 = 90_000;
/// `offsets.retention.minutes` with classic members, in milliseconds.
pub const RETENTION_MS: u64 = 20_000;
/// The id of the shared topic `t`, the first one of the table.
pub const TOPIC: TopicId = TopicId::from_bytes([1; 16]);

/// The protocols that the members of a run speak.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Members {
    /// The classic protocol. Members also skip SyncGroup and commit late, and offsets expire.
    Classic,
    /// KIP-848. Topics and subscriptions also change, and old heartbeats arrive late.
    Consumer,
    /// Each start of a member chooses a protocol.
    Mixed,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Failover,
    RestartAll,
    Crash(usize),
    Pause(usize, u64),
    Leave(usize),
    SkipSync(usize),
    Resubscribe(usize),
    ChangeTopic(usize),
    StrayHeartbeat,
}

/// The node does not answer the question: it does not lead, or does not know yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal;

pub type Answer = Result<Reply, Refusal>;

#[derive(Clone)]
struct Asked {
    client: usize,
    connection: u64,
    request: Request,
}

enum Event {
    Arrive { node: usize, asked: Asked },
    Answer { client: usize, connection: u64, answer: Answer },
    Wake { client: usize, serial: u64 },
    Alarm { node: usize },
    Commit { node: usize },
    Fault,
    Failover,
    Kill { node: usize },
}

type Entry = (Option<Vec<u8>>, Option<Vec<u8>>);

/// A broker in one leader epoch.
struct Node {
    up: bool,
    ready_at: u64,
    log: Vec<Entry>,
    /// End offsets of uncommitted batches. A decision is in the log entirely or not at all.
    batches: Vec<usize>,
    committed: usize,
    /// The state of the log below `committed`.
    durable: Replicated,
    replicated: Replicated,
    volatile: Volatile,
    held: Vec<(usize, Token, Reply)>,
    asked: BTreeMap<Token, Option<Asked>>,
}

pub struct World {
    pub random: Random,
    pub now: u64,
    pub members: Members,
    pub checker: Checker,
    pub faults: bool,
    pub clients: Vec<Client>,
    config: GroupConfig,
    topics: Table,
    view: View,
    matches: Arc<Matches>,
    /// Heartbeats that their clients have given up, and that may still arrive.
    strays: Vec<Beat>,
    events: BTreeMap<(u64, u64), Event>,
    serial: u64,
    nodes: Vec<Node>,
}

impl World {
    fn new(seed: u64, members: Members, mut config: GroupConfig) -> World {
        let random = kit::random(seed);
        let throttled = members == Members::Consumer && random.percent(50);
        let usual = Times {
            session: Duration::from_secs(6),
            heartbeat_interval: Duration::from_secs(1),
            assignment_interval: Duration::from_millis(if throttled { 1_500 } else { 0 }),
        };
        config.consumer.times = Bounds { usual, min: usual, max: usual };
        config.initial_rebalance_delay = Duration::from_secs(1);
        if members == Members::Classic {
            config.offsets_retention = Duration::from_millis(RETENTION_MS);
            config.offsets_retention_check = Duration::from_secs(3);
        }
        let topics = Table::new(&[("t", PARTITIONS)]);
        let mut world = World {
            random,
            now: 1,
            members,
            checker: Checker::default(),
            faults: true,
            clients: Vec::new(),
            config,
            view: topics.view(),
            topics,
            matches: Arc::default(),
            strays: Vec::new(),
            events: BTreeMap::new(),
            serial: 0,
            nodes: Vec::new(),
        };
        let eager = members == Members::Classic || world.random.percent(40);
        for at in 0..2 + world.random.index(4 + usize::from(members == Members::Consumer)) {
            let instance = world.random.percent(35).then(|| format!("i{at}"));
            world.clients.push(Client::new(at, instance, eager));
            world.start(at, 10 + 300 * at as u64);
        }
        if members == Members::Consumer {
            (0..=world.random.index(4)).for_each(|number| world.change_topic(number));
            world.clients.iter_mut().for_each(|client| client.subscribe(&world.random));
        }
        world.take_over(Vec::new());
        world.after(3_000, Event::Fault);
        world
    }

    /// Runs one seed. `config` brings the mutant.
    pub fn run(seed: u64, members: Members, config: GroupConfig) -> Counts {
        let mut world = World::new(seed, members, config);
        while world.now < FAULTS_MS + PEACE_MS {
            let Some(((at, _), event)) = world.events.pop_first() else { break };
            world.now = world.now.max(at);
            if world.faults && world.now >= FAULTS_MS {
                world.make_peace();
            }
            world.on_event(event);
            let (leader, clients) = (&world.nodes[world.leader()], &world.clients);
            if let Some(group) = leader.replicated.groups.get("g") {
                checker::one_owner(clients, |client, at| checker::may_commit(group, client, at));
            }
            if let (Members::Consumer, Some(group)) = (members, consumer_group(&leader.durable)) {
                checker::one_owner(clients, |client, _| group.member(&client.id).is_some());
            }
        }
        let group = world.nodes[world.leader()].replicated.groups.get("g");
        checker::everyone_is_served(members, group, &world.clients, &world.topics);
        world.checker.counts
    }

    fn after(&mut self, millis: u64, event: Event) {
        self.serial += 1;
        self.events.insert((self.now + millis, self.serial), event);
    }

    pub fn wake(&mut self, client: usize, millis: u64) {
        let serial = self.clients[client].next_wake();
        self.after(millis, Event::Wake { client, serial });
    }

    pub fn leader(&self) -> usize {
        self.nodes.len() - 1
    }

    pub fn view(&self) -> View {
        self.view.clone()
    }

    pub fn heartbeat(&self, beat: Beat) -> Request {
        let request = ConsumerHeartbeat { group: "g".into(), beat, topics: self.view() };
        Request::ConsumerHeartbeat(Box::new(request))
    }

    /// How long a message takes, or `None` if it is lost.
    fn delay(&mut self) -> Option<u64> {
        let rough = self.faults && self.members == Members::Consumer;
        if self.faults && self.random.percent(if rough { 8 } else { 3 }) {
            self.checker.count("lost");
            return None;
        }
        Some(1 + self.random.below(if rough && self.random.percent(10) { 1_900 } else { 20 }))
    }

    fn lose(&mut self, request: Request) {
        if let Request::ConsumerHeartbeat(request) = request {
            self.strays.push(request.beat);
        }
    }

    /// Sends a request on its way.
    pub fn send(&mut self, client: usize, request: Request) {
        let there = &self.clients[client];
        let (connection, node) = (there.connection, there.coordinator());
        let Some(delay) = self.delay() else { return self.lose(request) };
        self.after(delay, Event::Arrive { node, asked: Asked { client, connection, request } });
    }

    fn answer(&mut self, asked: &Asked, answer: Answer) {
        let Some(delay) = self.delay() else { return };
        let (client, connection) = (asked.client, asked.connection);
        self.after(delay, Event::Answer { client, connection, answer });
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Arrive { node, asked } => self.on_arrive(node, asked),
            Event::Answer { client, connection, answer } => {
                let there = &self.clients[client];
                if there.alive && there.connection == connection {
                    Client::on_answer(self, client, answer);
                }
            }
            Event::Wake { client, serial } => {
                let there = &self.clients[client];
                if there.alive && there.is_wake(serial) {
                    Client::on_wake(self, client);
                }
            }
            Event::Alarm { node } => {
                let at = &self.nodes[node];
                let due = Groups::deadline(&at.volatile)
                    .is_some_and(|due| due.nanos() <= self.now * 1_000_000);
                if at.up && due {
                    self.act(node, Groups::expire);
                }
            }
            Event::Commit { node } if node == self.leader() => {
                self.nodes[node].commit(1);
                self.release(node);
            }
            Event::Fault if self.faults => self.on_fault(),
            Event::Failover if self.faults => {
                kit::note(format!("{} ms: Failover after a conversion", self.now));
                self.fail_over();
            }
            Event::Fault | Event::Failover | Event::Commit { .. } => {}
            Event::Kill { node } => self.nodes[node].up = false,
        }
    }

    fn on_arrive(&mut self, at: usize, asked: Asked) {
        let node = &self.nodes[at];
        // A member that leaves does not wait, so its successor may overtake the request.
        let leaves = self.members == Members::Consumer
            && matches!(&asked.request, Request::ConsumerHeartbeat(r) if r.beat.epoch < JOIN_EPOCH);
        if self.clients[asked.client].connection != asked.connection && !leaves {
            return self.lose(asked.request);
        }
        if !node.up || self.now < node.ready_at {
            return self.answer(&asked, Err(Refusal));
        }
        self.decide(at, asked.request.clone(), Some(asked));
    }

    /// Without `asked`, the reply is dropped.
    fn decide(&mut self, at: usize, request: Request, asked: Option<Asked>) {
        self.serial += 1;
        let token = Token(self.serial);
        self.nodes[at].asked.insert(token, asked);
        self.act(at, |seen, volatile, out| Groups::decide(seen, volatile, token, request, out));
    }

    fn act(
        &mut self,
        at: usize,
        act: impl FnOnce(Observed<'_, Groups>, &mut Volatile, &mut Outcome<Groups>),
    ) {
        let moment = kit::moment(&self.random, self.now);
        let leads = at == self.leader();
        let node = &mut self.nodes[at];
        let mut out = Outcome::default();
        act(
            Observed { replicated: &node.replicated, config: &self.config, at: moment },
            &mut node.volatile,
            &mut out,
        );
        let refused = matches!(out.replies[..], [(_, Reply::ConsumerHeartbeat(Err(_)))]);
        assert!(!refused || out.records.is_empty(), "RefusalsChangeNothing");
        if leads {
            out.records.iter().for_each(|record| self.checker.on_record(self.now, record));
        }
        let before = node.replicated.groups.get("g").map(Group::type_name);
        out.records.iter().for_each(|record| node.append(record));
        let after = node.replicated.groups.get("g").map(Group::type_name);
        let has_members = node.log.len() > 4;
        match (before, after) {
            (Some("classic"), Some("consumer")) if leads && has_members => {
                self.checker.count("upgrades")
            }
            (Some("consumer"), Some("classic")) if leads => self.checker.count("downgrades"),
            _ => {}
        }
        let end = node.log.len();
        node.held.extend(out.replies.into_iter().map(|(token, reply)| (end, token, reply)));
        let deadline = Groups::deadline(&node.volatile);
        if !out.records.is_empty() {
            node.batches.push(end);
            let slow = self.faults && self.random.percent(10);
            self.after(
                1 + self.random.below(if slow { 600 } else { 80 }),
                Event::Commit { node: at },
            );
        }
        // Random failovers seldom fall between a conversion and the members' next requests.
        if leads && before.zip(after).is_some_and(|(a, b)| a != b) && self.random.percent(30) {
            self.after(self.random.below(200), Event::Failover);
        }
        for (token, reply) in out.early {
            self.tell(at, token, reply);
        }
        self.release(at);
        if let Some(due) = deadline {
            let due = due.nanos().div_ceil(1_000_000);
            self.after(due.saturating_sub(self.now), Event::Alarm { node: at });
        }
    }

    /// Lets the replies out whose time has come. A zombie's records are never committed.
    fn release(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let committed = node.committed;
        let (ready, held): (Vec<_>, Vec<_>) =
            std::mem::take(&mut node.held).into_iter().partition(|(end, _, _)| *end <= committed);
        node.held = held;
        for (_, token, reply) in ready {
            self.tell(at, token, reply);
        }
    }

    fn tell(&mut self, at: usize, token: Token, reply: Reply) {
        let asked = self.nodes[at].asked.remove(&token).expect("answered once");
        let Some(asked) = asked else { return };
        let leads = at == self.leader();
        self.checker.check_offsets(leads, &asked.request, &reply);
        if self.members == Members::Classic {
            self.checker.check_generations(self.now, leads, &asked.request, &reply);
        }
        self.answer(&asked, Ok(reply));
    }

    /// Another node takes over with some of the log: all that is committed, and perhaps more.
    fn take_over(&mut self, log: Vec<Entry>) {
        let (replicated, volatile) = Default::default();
        let mut node = Node {
            up: true,
            ready_at: self.now + self.random.below(300),
            committed: log.len(),
            log: Vec::new(),
            batches: Vec::new(),
            durable: Replicated::default(),
            replicated,
            volatile,
            held: Vec::new(),
            asked: BTreeMap::new(),
        };
        for (key, value) in log {
            let record: Record = Stored::load(key.as_deref(), value.as_deref()).expect("ours");
            node.append(&record);
        }
        node.durable = node.replicated.clone();
        if let Some(old) = self.nodes.last() {
            assert!(
                consumer_group(&old.durable) == consumer_group(&node.replicated),
                "ReplayIsState"
            );
        }
        self.nodes.push(node);
        let leader = self.leader();
        self.act(leader, Groups::begin);
        if self.members == Members::Consumer {
            self.show_topics(leader);
        }
    }

    fn fail_over(&mut self) {
        self.checker.count("failovers");
        let leader = self.leader();
        let node = &mut self.nodes[leader];
        // The successor may have more batches, but the old leader never learns of their commit.
        let known = node.committed;
        node.commit(self.random.index(node.batches.len() + 1));
        let mut log = node.log[..node.committed].to_vec();
        node.committed = known;
        if self.random.percent(30) {
            let part = self.random.pick(&[log.len(), self.random.index(log.len() + 1)]);
            log = compacted(log, part, self.random.percent(50));
        }
        if self.random.percent(50) {
            let time = self.random.below(20_000);
            self.after(time, Event::Kill { node: leader });
        } else {
            self.nodes[leader].up = false;
        }
        self.take_over(log);
    }

    fn on_fault(&mut self) {
        let client = self.random.index(self.clients.len());
        // Consumer members have more kinds of faults, at a higher rate.
        let (kinds, pause) = match self.members {
            Members::Classic => (100, 8_000),
            Members::Mixed => (100, 6_000),
            Members::Consumer => (300, 1_500),
        };
        let fault = match self.random.below(kinds) {
            0..28 => Fault::Failover,
            28..43 => Fault::Crash(client),
            43..72 => Fault::RestartAll,
            72..82 => Fault::Pause(client, self.random.below(15_000)),
            82..90 if self.members == Members::Classic => Fault::SkipSync(client),
            82..100 => Fault::Leave(client),
            100..125 => Fault::Resubscribe(client),
            125..150 => Fault::ChangeTopic(self.random.index(4)),
            _ => Fault::StrayHeartbeat,
        };
        kit::note(format!("{} ms: {fault:?}", self.now));
        match fault {
            Fault::Failover => self.fail_over(),
            Fault::Crash(client) => self.clients[client].crash(),
            Fault::RestartAll => self.restart_all(),
            Fault::Pause(client, millis) => self.wake(client, millis),
            Fault::SkipSync(client) => self.clients[client].skips_sync = true,
            Fault::Leave(client) => Client::leave(self, client),
            Fault::Resubscribe(client) => self.clients[client].subscribe(&self.random),
            Fault::ChangeTopic(number) => self.change_topic(number),
            Fault::StrayHeartbeat => self.deliver_stray(),
        }
        self.after(200 + self.random.below(pause), Event::Fault);
    }

    /// Creates, grows or deletes a topic.
    fn change_topic(&mut self, number: usize) {
        let name = format!("topic-{number}");
        match self.topics.by_name(&name) {
            Some(_) if self.random.one_in(4) => self.topics.delete(&name),
            Some(_) => self.topics.grow(&name),
            None => self.topics.set(&name, 1 + self.random.below(5) as i32),
        }
        self.view = self.topics.view();
        self.matches = Arc::new(PATTERNS.map(|text| (text.into(), self.topics.find(text))).into());
        (0..self.nodes.len()).for_each(|node| self.show_topics(node));
    }

    fn show_topics(&mut self, node: usize) {
        if self.nodes[node].up {
            self.decide(node, Request::See(self.view()), None);
            self.decide(node, Request::Matches(self.matches.clone()), None);
        }
    }

    /// Delivers a heartbeat that its client gave up. It must be older than the member's previous
    /// epoch, because the protocol cannot order newer ones.
    fn deliver_stray(&mut self) {
        let Some(group) = consumer_group(&self.nodes[self.leader()].replicated) else { return };
        let is_old = |beat: &Beat| {
            let ahead = |client: &Client| client.id == beat.member && beat.epoch + 1 < client.epoch;
            beat.epoch > JOIN_EPOCH
                && beat.epoch != group.current(&beat.member).previous_epoch
                && self.clients.iter().any(ahead)
        };
        let Some(at) = self.strays.iter().position(is_old) else { return };
        let beat = self.strays.swap_remove(at);
        self.checker.count("strays");
        self.decide(self.leader(), self.heartbeat(beat), None);
    }

    fn start(&mut self, client: usize, delay: u64) {
        self.clients[client].start(match self.members {
            Members::Classic => false,
            Members::Consumer => true,
            Members::Mixed => self.random.percent(35),
        });
        self.wake(client, delay);
    }

    fn restart_all(&mut self) {
        for client in 0..self.clients.len() {
            if !self.clients[client].alive {
                self.start(client, 50);
            }
        }
    }

    fn make_peace(&mut self) {
        self.faults = false;
        let leader = self.leader();
        self.nodes[..leader].iter_mut().for_each(|node| node.up = false);
        if self.clients.iter().all(|client| !client.alive) {
            self.restart_all();
        }
    }
}

impl Node {
    /// Commits the oldest `count` uncommitted batches.
    fn commit(&mut self, count: usize) {
        let Some(end) = self.batches.drain(..count).next_back() else { return };
        for (at, (key, value)) in self.log[..end].iter().enumerate().skip(self.committed) {
            let record = Stored::load(key.as_deref(), value.as_deref()).expect("ours");
            Groups::apply(&mut self.durable, Offset::new(at as u64), &record);
        }
        self.committed = end;
    }

    /// Encodes the record, as a reload would read it.
    fn append(&mut self, record: &Record) {
        let (key, value) = record.store();
        let read: Record = Stored::load(key.as_deref(), value.as_deref()).expect("ours");
        Groups::apply(&mut self.replicated, Offset::new(self.log.len() as u64), &read);
        self.log.push((key, value));
    }
}

/// The log with its first `part` records compacted: the last record of each key, in order,
/// optionally without tombstones.
fn compacted(log: Vec<Entry>, part: usize, tombstones: bool) -> Vec<Entry> {
    let last: BTreeMap<Option<Vec<u8>>, usize> =
        log[..part].iter().enumerate().map(|(at, (key, _))| (key.clone(), at)).collect();
    let stays = |(at, (key, value)): &(usize, Entry)| {
        *at >= part || (last[key] == *at && (tombstones || value.is_some()))
    };
    log.into_iter().enumerate().filter(stays).map(|(_, entry)| entry).collect()
}

fn consumer_group(replicated: &Replicated) -> Option<&ConsumerGroup> {
    match replicated.groups.get("g")? {
        Group::Consumer(group) => Some(group),
        Group::Classic(_) => None,
    }
}
