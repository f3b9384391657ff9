//! Copies in transactions, on a virtual clock and under faults: coordinators of transactions and of
//! groups that take over from each other and lose what was not committed, zombies among them and
//! among the clients, lost and late messages, markers that are written in part. Everything comes
//! from one seed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordinator::group::request::CommitOffsets;
use coordinator::group::{self, GroupConfig, Groups};
use coordinator::machine::{Machine, Observed, Outcome, Stored, Token};
use coordinator::transaction::records::Record;
use coordinator::transaction::request::{
    AddPartitions, Fault, Partitions, Producer, Reply, Request, WriteMarkers,
};
use coordinator::transaction::state::{State, Transaction};
use coordinator::transaction::{TransactionConfig, Transactions, Volatile};
use engine::env::sim::Random;
use engine::ids::{ProducerEpoch, ProducerId};
use engine::time::Timestamp;

use super::client::{Client, Step, TIMEOUT_MS};
use super::host::{Entry, Host, Out};
use super::oracle::Oracle;
use super::partition::{Check, Mark, Partition, Produce, Refused};
use crate::kit::{self, Draw};

/// Partitions of the topic that is copied to.
pub const PARTITIONS: i32 = 3;
const TASKS: usize = 2;
/// How long there are faults, in milliseconds.
const FAULTS_MS: u64 = 25_000;
/// How long everything has then to settle.
const PEACE_MS: u64 = 25_000;
/// Stands for the partition of `__consumer_offsets` among those of the copy.
const OFFSETS: i32 = -1;

pub fn offsets_partition() -> (String, Vec<i32>) {
    ("__consumer_offsets".into(), vec![0])
}

/// A mutant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bug {
    /// Markers are written before their decision is committed.
    EffectsEarly,
    /// A marker is acknowledged before the group's offsets are updated (KAFKA-17507).
    MarkerToldEarly,
}

/// A client's request.
#[derive(Clone, Debug)]
pub enum Ask {
    Transactions(Request),
    Groups(group::request::Request),
    Produce(Produce),
    CommitFor(Producer, CommitOffsets),
}

#[derive(Debug)]
pub enum Answer {
    Transactions(Reply),
    Groups(group::request::Reply),
    Produced,
    Refused(Refused),
    Elsewhere,
}

/// A batch or offsets of a client, while they are verified.
struct Call {
    client: usize,
    connection: u64,
    guard: u64,
    what: Ask,
    /// The group coordinator's node.
    node: usize,
}

/// A client that waits for a machine.
enum Waits {
    Client { client: usize, connection: u64, request: Option<Request> },
    Verified(Box<Call>),
    Marked { sender: u64, place: i32 },
    Written { sender: u64 },
}

/// Brings one decision to the partitions.
struct Sender {
    node: usize,
    effect: WriteMarkers,
    left: BTreeSet<i32>,
}

enum Event {
    Arrive { client: usize, connection: u64, node: usize, ask: Ask },
    Broker { node: usize, waits: Waits, request: Request },
    Answer { client: usize, connection: u64, answer: Answer },
    Wake { client: usize, serial: u64 },
    Alarm { node: usize },
    Mark { sender: u64, place: i32 },
    LateMark { mark: Mark },
    Commit,
    Fault,
    Kill { transactions: bool, node: usize },
}

pub struct World {
    pub random: Random,
    pub now: u64,
    pub oracle: Oracle,
    pub faults: bool,
    pub clients: Vec<Client>,
    /// How many transactions clients have begun.
    pub transactions: u64,
    pub failovers: u64,
    /// The states in which new coordinators have found transactions.
    pub taken_over: BTreeSet<State>,
    /// The states in which new coordinators of groups have found the newest offsets.
    pub groups_taken_over: BTreeSet<&'static str>,
    config: TransactionConfig,
    events: BTreeMap<(u64, u64), Event>,
    serial: u64,
    coordinators: Vec<Host<Transactions>>,
    groups: Vec<Host<Groups>>,
    partitions: Vec<Partition>,
    waiting: BTreeMap<Token, Waits>,
    senders: BTreeMap<u64, Sender>,
    /// The client that owns each task.
    owners: Vec<usize>,
    /// The last task's client dies when the faults end, and no client takes over.
    abandoned: bool,
    next_id: i64,
}

impl World {
    pub fn new(seed: u64) -> World {
        let mut world = World {
            random: kit::random(seed),
            now: 1,
            oracle: Oracle::default(),
            faults: true,
            clients: Vec::new(),
            transactions: 0,
            failovers: 0,
            taken_over: BTreeSet::new(),
            groups_taken_over: BTreeSet::new(),
            config: TransactionConfig::default(),
            events: BTreeMap::new(),
            serial: 0,
            coordinators: Vec::new(),
            groups: vec![Host::new(Vec::new(), 0, 0)],
            partitions: (0..PARTITIONS).map(|_| Partition::default()).collect(),
            waiting: BTreeMap::new(),
            senders: BTreeMap::new(),
            owners: vec![0; TASKS],
            abandoned: false,
            next_id: 1_000,
        };
        let log = (0..TASKS).filter_map(|task| world.used_up(task)).collect();
        world.lead_transactions(log);
        (0..TASKS).for_each(|task| world.start(task));
        world.after(10, Event::Commit);
        world.after(1_000, Event::Fault);
        world
    }

    /// Some ids have been used so often that their epochs come to an end.
    fn used_up(&mut self, task: usize) -> Option<Entry> {
        if !self.random.percent(40) {
            return None;
        }
        let epoch = ProducerEpoch(i16::MAX - 1 - self.random.below(6) as i16);
        let transaction = Transaction {
            producer: Producer { id: ProducerId(task as i64), epoch },
            previous_id: None,
            next_id: None,
            timeout_ms: TIMEOUT_MS,
            state: State::Empty,
            partitions: BTreeMap::new(),
            updated: Timestamp(1),
            started: None,
            bumped: false,
        };
        let record = Record::Transaction(format!("t{task}").into(), Some(Arc::new(transaction)));
        let (key, value) = record.store();
        Some(Entry::Plain(key, value))
    }

    /// Runs to the end, or to the first broken invariant.
    pub fn run(mut self) -> World {
        while self.now < FAULTS_MS + PEACE_MS && self.oracle.broken.is_none() {
            let Some(((at, _), event)) = self.events.pop_first() else { break };
            self.now = self.now.max(at);
            if self.faults && self.now >= FAULTS_MS {
                self.make_peace();
            }
            self.on_event(event);
            let unreadable = self.coordinators.iter().find_map(|host| host.unreadable.clone());
            if let Some(how) = unreadable {
                self.oracle.fail("LogIsReadable", how);
            }
        }
        if self.oracle.broken.is_none() {
            self.evaluate();
        }
        match self.oracle.broken.take() {
            Some(broken) => panic!("{broken}"),
            None => self,
        }
    }

    fn evaluate(&mut self) {
        self.oracle.evaluate(&self.partitions, TASKS - usize::from(self.abandoned));
        let groups = self.groups.last().expect("one leads");
        let coordinator = self.coordinators.last().expect("one leads");
        if (0..TASKS).any(|task| groups.replicated.pending.has_group(&format!("g{task}"))) {
            self.oracle.fail("NoHangingTransaction", "offsets are pending".into());
        }
        let open = |one: &&Arc<Transaction>| {
            one.state == State::Ongoing
                || matches!(one.state.name(), "PrepareCommit" | "PrepareAbort")
        };
        if let Some(open) = coordinator.replicated.values().find(open) {
            self.oracle.fail("NoHangingTransaction", format!("{open:?}"));
        }
    }

    fn after(&mut self, millis: u64, event: Event) {
        self.serial += 1;
        self.events.insert((self.now + millis, self.serial), event);
    }

    pub fn wake(&mut self, client: usize, millis: u64) {
        let serial = self.clients[client].next_wake();
        self.after(millis, Event::Wake { client, serial });
    }

    /// Whether the client still owns its task.
    pub fn owner(&self, client: usize) -> bool {
        self.owners[self.clients[client].task] == client
    }

    /// A new process takes a task over.
    fn start(&mut self, task: usize) {
        let client = Client::new(task, self.random.percent(60));
        self.owners[task] = self.clients.len();
        self.clients.push(client);
        let at = self.clients.len() - 1;
        self.find_coordinators(at);
        self.wake(at, 5);
    }

    pub fn find_coordinators(&mut self, client: usize) {
        if !self.faults || self.random.percent(80) {
            let client = &mut self.clients[client];
            client.transactions_node = self.coordinators.len() - 1;
            client.groups_node = self.groups.len() - 1;
        }
    }

    /// How long a message takes; `None`: for ever.
    fn delay(&mut self) -> Option<u64> {
        match self.random.below(100) {
            0..3 if self.faults => None,
            3..9 if self.faults => Some(self.random.below(3_000)),
            _ => Some(1 + self.random.below(10)),
        }
    }

    /// Sends a request on its way.
    pub fn send(&mut self, client: usize, ask: Ask) {
        let from = &self.clients[client];
        let connection = from.connection;
        let node = match ask {
            Ask::Transactions(_) => from.transactions_node,
            Ask::Groups(_) | Ask::CommitFor(..) => from.groups_node,
            Ask::Produce(_) => 0,
        };
        if let Some(delay) = self.delay() {
            self.after(delay, Event::Arrive { client, connection, node, ask });
        }
    }

    fn answer(&mut self, client: usize, connection: u64, answer: Answer) {
        if let Some(delay) = self.delay() {
            self.after(delay, Event::Answer { client, connection, answer });
        }
    }

    fn wait(&mut self, waits: Waits) -> Token {
        self.serial += 1;
        let token = Token(self.serial);
        self.waiting.insert(token, waits);
        token
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Arrive { client, connection, node, ask } => {
                let from = &self.clients[client];
                // A request may arrive after its client has given up on it. A single epoch for all
                // transactions does not protect against most of these.
                let is_late = connection != from.connection;
                if !is_late || from.bumps || matches!(ask, Ask::Produce(_)) {
                    self.on_arrive(client, connection, node, ask);
                }
            }
            Event::Broker { node, waits, request } => self.ask(node, waits, request),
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
                let host = &self.coordinators[node];
                if host.up && host.deadline().is_some_and(|due| due <= self.now) {
                    self.act(node, Transactions::expire);
                }
            }
            Event::Mark { sender, place } => self.on_mark(sender, place),
            Event::LateMark { mark } => {
                let token = Token(0);
                _ = self.groups.last_mut().expect("one leads").mark(mark, token);
            }
            Event::Commit => {
                let (leader, groups) = (self.coordinators.len() - 1, self.groups.len() - 1);
                let some = |random: &Random, length: usize, committed: &mut usize| {
                    *committed += random.below((length - *committed) as u64 + 1) as usize;
                };
                let host = &mut self.coordinators[leader];
                some(&self.random, host.log.len(), &mut host.committed);
                let host = &mut self.groups[groups];
                some(&self.random, host.log.len(), &mut host.committed);
                self.release(leader);
                self.release_groups(groups);
                let pause = 1 + self.random.below(25);
                self.after(pause, Event::Commit);
            }
            Event::Fault if self.faults => self.on_fault(),
            Event::Fault => {}
            Event::Kill { transactions: true, node } => self.coordinators[node].up = false,
            Event::Kill { transactions: false, node } => self.groups[node].up = false,
        }
    }

    fn on_arrive(&mut self, client: usize, connection: u64, node: usize, ask: Ask) {
        match ask {
            Ask::Transactions(request) => {
                let request_again = Some(request.clone());
                let waits = Waits::Client { client, connection, request: request_again };
                self.ask(node, waits, request);
            }
            Ask::Groups(request) => {
                if !self.is_ready(node) {
                    return self.answer(client, connection, Answer::Elsewhere);
                }
                self.ask_groups(client, connection, node, None, request);
            }
            Ask::Produce(ref produce) => {
                let partition = &mut self.partitions[produce.partition as usize];
                if partition.has(produce) {
                    return self.answer(client, connection, Answer::Produced);
                }
                let check = partition.ledger.verification(produce.producer);
                self.checked(check, Call { client, connection, guard: 0, what: ask, node });
            }
            Ask::CommitFor(producer, _) => {
                if !self.is_ready(node) {
                    return self.answer(client, connection, Answer::Elsewhere);
                }
                let check = self.groups[node].ledger.verification(producer);
                self.checked(check, Call { client, connection, guard: 0, what: ask, node });
            }
        }
    }

    fn is_ready(&self, node: usize) -> bool {
        self.groups[node].up && self.now >= self.groups[node].ready_at
    }

    /// A leader knows whether it has to ask the coordinator.
    fn checked(&mut self, check: Result<Check, Refused>, call: Call) {
        let guard = match check {
            Err(refused) => {
                return self.answer(call.client, call.connection, Answer::Refused(refused));
            }
            Ok(Check::Ongoing) => return self.write(call),
            Ok(Check::Needed(guard)) => guard,
        };
        let (producer, partition): (_, Partitions) = match &call.what {
            Ask::Produce(one) => (one.producer, vec![("out".into(), vec![one.partition])]),
            Ask::CommitFor(producer, _) => (*producer, vec![offsets_partition()]),
            other => panic!("{other:?}"),
        };
        let from = &self.clients[call.client];
        let add = AddPartitions {
            transactional_id: format!("t{}", from.task),
            producer,
            partitions: partition,
            verify_only: !from.bumps,
            coordinator_epoch_min: 0,
        };
        let (node, delay) = (self.coordinators.len() - 1, self.delay().unwrap_or(100));
        let (waits, request) =
            (Waits::Verified(Box::new(Call { guard, ..call })), Request::AddPartitions(vec![add]));
        self.after(delay, Event::Broker { node, waits, request });
    }

    /// The coordinator has said whether the partition takes part.
    fn on_verified(&mut self, call: Call, reply: Reply) {
        let Reply::PartitionsAdded(mut added) = reply else { panic!("{reply:?}") };
        let admitted = match added.remove(0).1 {
            Ok(missing) if missing.is_empty() => match &call.what {
                Ask::Produce(one) => {
                    let partition = &mut self.partitions[one.partition as usize];
                    partition.ledger.admit(one.producer, call.guard)
                }
                Ask::CommitFor(producer, _) => {
                    self.groups[call.node].ledger.admit(*producer, call.guard)
                }
                other => panic!("{other:?}"),
            },
            Ok(_) => Err(Refused::Unverified),
            Err(Fault::ConcurrentTransactions) => Err(Refused::Concurrent),
            Err(_) => Err(Refused::OldEpoch),
        };
        match admitted {
            Ok(()) => self.write(call),
            Err(why) => self.answer(call.client, call.connection, Answer::Refused(why)),
        }
    }

    fn write(&mut self, call: Call) {
        let Call { client, connection, node, .. } = call;
        match call.what {
            Ask::Produce(one) => {
                let partition = &mut self.partitions[one.partition as usize];
                let answer = match partition.has(&one) {
                    true => Answer::Produced,
                    false => {
                        partition.append(&one).map_or_else(Answer::Refused, |()| Answer::Produced)
                    }
                };
                self.answer(client, connection, answer);
            }
            Ask::CommitFor(producer, commit) => {
                let request = group::request::Request::CommitOffsets(commit);
                self.ask_groups(client, connection, node, Some(producer), request);
            }
            other => panic!("{other:?}"),
        }
    }

    fn ask(&mut self, node: usize, waits: Waits, request: Request) {
        let host = &self.coordinators[node];
        if !host.up || self.now < host.ready_at {
            match waits {
                Waits::Client { client, connection, .. } => {
                    self.answer(client, connection, Answer::Elsewhere);
                }
                Waits::Verified(call) => {
                    let refused = Answer::Refused(Refused::Concurrent);
                    self.answer(call.client, call.connection, refused);
                }
                Waits::Written { .. } if host.up => {
                    self.after(50, Event::Broker { node, waits, request });
                }
                Waits::Marked { .. } | Waits::Written { .. } => {}
            }
            return;
        }
        let token = self.wait(waits);
        self.act(node, |seen, volatile, out| {
            Transactions::decide(seen, volatile, token, request, out)
        });
    }

    fn act(
        &mut self,
        node: usize,
        act: impl FnOnce(Observed<'_, Transactions>, &mut Volatile, &mut Outcome<Transactions>),
    ) {
        let at = kit::moment(&self.random, self.now);
        let host = &mut self.coordinators[node];
        let mut early = host.act(&self.config, at, None, act);
        if engine::mutants::is_active(Bug::EffectsEarly) {
            early.extend(host.take_effects());
        }
        if let Some(due) = host.deadline() {
            self.after(due.saturating_sub(self.now), Event::Alarm { node });
        }
        early.into_iter().for_each(|out| self.on_out(node, out));
        self.release(node);
    }

    fn release(&mut self, node: usize) {
        let ready = self.coordinators[node].release();
        ready.into_iter().for_each(|out| self.on_out(node, out));
    }

    fn on_out(&mut self, node: usize, out: Out<Transactions>) {
        let (token, reply) = match out {
            Out::Reply(token, reply) => (token, reply),
            Out::Effect(effect) => return self.on_effect(node, effect),
            Out::Marked(_) => unreachable!("it is in no transaction itself"),
        };
        match self.waiting.remove(&token).expect("answered once") {
            Waits::Client { client, connection, request } => {
                let needs = Err(Fault::NeedsProducerId);
                let needs = reply == Reply::InitProducerId(needs) || reply == Reply::Ended(needs);
                if !needs {
                    return self.answer(client, connection, Answer::Transactions(reply));
                }
                self.next_id += 1;
                let id = Some(ProducerId(self.next_id));
                let mut request = request.expect("it may need an id");
                match &mut request {
                    Request::InitProducerId(init) => init.new_id = id,
                    Request::EndTxn(end) => end.new_id = id,
                    other => panic!("{other:?}"),
                }
                self.ask(node, Waits::Client { client, connection, request: None }, request);
            }
            Waits::Verified(call) => self.on_verified(*call, reply),
            Waits::Written { sender } => _ = self.senders.remove(&sender),
            Waits::Marked { .. } => unreachable!("groups say so"),
        }
    }

    /// Sends a decision to the partitions, unless that is already in progress.
    fn on_effect(&mut self, node: usize, effect: WriteMarkers) {
        let mut senders = self.senders.values();
        if senders.any(|one| one.node == node && one.effect.decision == effect.decision) {
            return;
        }
        let all = effect.partitions.iter().flat_map(|(topic, all)| {
            all.iter().map(move |partition| if topic == "out" { *partition } else { OFFSETS })
        });
        let left: BTreeSet<i32> = all.collect();
        self.serial += 1;
        let sender = self.serial;
        for place in left.clone() {
            let delay = self.delay().unwrap_or(500);
            self.after(delay, Event::Mark { sender, place });
        }
        self.senders.insert(sender, Sender { node, effect, left });
    }

    fn on_mark(&mut self, id: u64, place: i32) {
        let Some(sender) = self.senders.get(&id).filter(|one| one.left.contains(&place)) else {
            return;
        };
        let host = &self.coordinators[sender.node];
        if !host.up {
            self.senders.remove(&id);
            return;
        }
        let (producer, commit) = (sender.effect.decision.producer, sender.effect.commit);
        let mark = Mark { producer, coordinator: host.epoch, commit };
        if place != OFFSETS {
            match self.partitions[place as usize].mark(mark) {
                Err(_) => _ = self.senders.remove(&id),
                // The response is lost.
                Ok(()) if self.faults && self.random.percent(5) => {
                    self.after(300, Event::Mark { sender: id, place });
                }
                Ok(()) => self.on_marked(id, place),
            }
            return;
        }
        let node = self.groups.len() - 1;
        // Until it is answered.
        self.after(700, Event::Mark { sender: id, place });
        if !self.is_ready(node) {
            return;
        }
        if engine::mutants::is_active(Bug::MarkerToldEarly) {
            let delay = self.random.below(300);
            self.after(delay, Event::LateMark { mark });
            return self.on_marked(id, place);
        }
        let token = self.wait(Waits::Marked { sender: id, place });
        if self.groups[node].mark(mark, token).is_err() {
            self.senders.remove(&id);
        }
        self.release_groups(node);
    }

    fn on_marked(&mut self, id: u64, place: i32) {
        let Some(sender) = self.senders.get_mut(&id) else { return };
        if !sender.left.remove(&place) || !sender.left.is_empty() {
            return;
        }
        let (node, decision) = (sender.node, sender.effect.decision.clone());
        // It asks again when it does not know whether it was heard.
        let again = self.faults && self.random.percent(30);
        for delay in [Some(1), again.then(|| self.random.below(2_000))].into_iter().flatten() {
            let waits = Waits::Written { sender: id };
            let request = Request::MarkersWritten(decision.clone());
            self.after(delay, Event::Broker { node, waits, request });
        }
    }

    fn ask_groups(
        &mut self,
        client: usize,
        connection: u64,
        node: usize,
        producer: Option<Producer>,
        request: group::request::Request,
    ) {
        let at = kit::moment(&self.random, self.now);
        let token = self.wait(Waits::Client { client, connection, request: None });
        let config = GroupConfig::default();
        let early = self.groups[node].act(&config, at, producer, |seen, volatile, out| {
            Groups::decide(seen, volatile, token, request, out);
        });
        assert!(early.is_empty(), "nobody is a member");
        self.release_groups(node);
    }

    fn release_groups(&mut self, node: usize) {
        for out in self.groups[node].release() {
            let (token, reply) = match out {
                Out::Reply(token, reply) => (token, Some(reply)),
                Out::Marked(token) => (token, None),
                Out::Effect(never) => match never {},
            };
            match (self.waiting.remove(&token), reply) {
                (Some(Waits::Client { client, connection, .. }), Some(reply)) => {
                    self.answer(client, connection, Answer::Groups(reply));
                }
                (Some(Waits::Marked { sender, place }), None) => self.on_marked(sender, place),
                _ => {}
            }
        }
    }

    /// Another broker takes over with some of the log: all that is committed, and perhaps more.
    fn rest<M: Machine>(random: &Random, host: &Host<M>) -> Vec<Entry> {
        let lost = random.below((host.log.len() - host.committed) as u64 + 1) as usize;
        host.log[..host.log.len() - lost].to_vec()
    }

    fn lead_transactions(&mut self, log: Vec<Entry>) {
        let (epoch, ready_at) = (self.coordinators.len() as i32, self.now + self.random.below(200));
        self.coordinators.push(Host::new(log, epoch, ready_at));
        self.act(epoch as usize, Transactions::begin);
    }

    fn depose(&mut self, transactions: bool, node: usize) {
        // Some replaced coordinators do not notice for a while. Group coordinators do: a copy
        // depends on its starting offsets, and OffsetFetch cannot detect stale ones.
        let time = if self.random.percent(50) { self.random.below(6_000) } else { 0 };
        let time = if transactions { time } else { 0 };
        self.after(time, Event::Kill { transactions, node });
    }

    fn on_fault(&mut self) {
        let task = self.random.below(TASKS as u64) as usize;
        match self.random.below(100) {
            0..45 => {
                self.failovers += 1;
                let leader = self.coordinators.len() - 1;
                let log = World::rest(&self.random, &self.coordinators[leader]);
                kit::note(format!("{} ms: transaction coordinator failover", self.now));
                self.depose(true, leader);
                self.lead_transactions(log);
                self.taken_over
                    .extend(self.coordinators[leader + 1].replicated.values().map(|one| one.state));
            }
            45..60 => {
                self.failovers += 1;
                let leader = self.groups.len() - 1;
                let log = World::rest(&self.random, &self.groups[leader]);
                kit::note(format!("{} ms: group coordinator failover", self.now));
                self.depose(false, leader);
                self.groups_taken_over.insert(match log.last() {
                    None | Some(Entry::Plain(..)) => "no transaction",
                    Some(Entry::Pending(..)) => "pending",
                    Some(Entry::End(Mark { commit: true, .. })) => "committed",
                    Some(Entry::End(_)) => "aborted",
                });
                let ready_at = self.now + self.random.below(200);
                self.groups.push(Host::new(log, 0, ready_at));
            }
            // A new client takes over; the old one may live on.
            60..85 => {
                let owner = self.owners[task];
                kit::note(format!("{} ms: task {task} is taken over", self.now));
                self.clients[owner].alive = self.random.percent(60);
                self.start(task);
            }
            // It does nothing for a while, perhaps for longer than its transaction may last.
            _ => {
                let pause = self.random.below(8_000);
                kit::note(format!("{} ms: task {task} pauses {pause} ms", self.now));
                self.wake(self.owners[task], pause);
            }
        }
        let pause = 50 + self.random.below(1_500);
        self.after(pause, Event::Fault);
    }

    fn make_peace(&mut self) {
        self.faults = false;
        let (leader, groups) = (self.coordinators.len() - 1, self.groups.len() - 1);
        self.coordinators[..leader].iter_mut().for_each(|host| host.up = false);
        self.groups[..groups].iter_mut().for_each(|host| host.up = false);
        for at in 0..self.clients.len() {
            let owner = self.owner(at);
            self.clients[at].alive &= owner;
            if owner && self.clients[at].alive && self.clients[at].step != Step::Done {
                self.wake(at, 1_000);
            }
        }
        self.abandoned = self.random.percent(30);
        for task in 0..TASKS {
            if self.abandoned && task == TASKS - 1 {
                self.clients[self.owners[task]].alive = false;
            } else if !self.clients[self.owners[task]].alive {
                self.start(task);
            }
        }
    }
}
