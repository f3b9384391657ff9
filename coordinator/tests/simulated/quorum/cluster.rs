//! Simulated controllers with a scriptable network, a load, and an oracle that tracks
//! acknowledgements.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use coordinator::quorum::outbox::Outbound;
use coordinator::quorum::since::MetadataUpdate;
use coordinator::quorum::types::Decided;
use coordinator::quorum::{LazySnapshot, Memory, OpenError, Options, ProposeError, Quorum};
use engine::env::sim::random::Random;
use engine::env::sim::{Cut, End, Node, Side, Sim, SimEnv};
use engine::env::{Env, File, Open, Queue};
use engine::ids::{BrokerId, Offset};

use super::checker::Truth;
use crate::kit;

pub type Voter = Quorum<SimEnv, List>;

pub const DIR: &str = "/data/metadata";

/// A memory that remembers every entry, and is checked against the truth.
pub struct List {
    pub entries: RefCell<Vec<Vec<Vec<u8>>>>,
    truth: Rc<RefCell<Truth>>,
    pub restored: Cell<u64>,
}

impl Memory for List {
    fn apply(&self, at: Offset, records: &[Vec<u8>]) -> Result<(), String> {
        let mut entries = self.entries.borrow_mut();
        assert_eq!(at.value(), entries.len() as u64, "EveryEntryComes: in order");
        self.truth.borrow_mut().check(at.value(), records);
        entries.push(records.to_vec());
        Ok(())
    }

    fn snapshot(&self) -> LazySnapshot {
        let entries = self.entries.borrow().clone();
        Box::new(move || {
            let mut bytes = Vec::new();
            for entry in entries {
                bytes.extend_from_slice(&(entry.len() as u32).to_le_bytes());
                for record in entry {
                    bytes.extend_from_slice(&(record.len() as u32).to_le_bytes());
                    bytes.extend_from_slice(&record);
                }
            }
            bytes
        })
    }

    fn restore(&self, bytes: &[u8], end: Offset) -> Result<(), String> {
        let entries = self.truth.borrow_mut().unpack(bytes, end);
        *self.entries.borrow_mut() = entries;
        self.restored.set(self.restored.get() + 1);
        Ok(())
    }
}

/// One machine, and the controller that runs on it now.
pub struct Place {
    pub node: Node,
    pub id: BrokerId,
    pub running: RefCell<Option<(SimEnv, Voter, Rc<List>)>>,
    /// Refused to open, and why.
    pub refused: RefCell<Option<OpenError>>,
}

pub struct Cluster {
    pub sim: Sim,
    pub places: Vec<Rc<Place>>,
    pub truth: Rc<RefCell<Truth>>,
    pub net: Rc<Net>,
    pub options: Options,
    /// So many of the places take part.
    pub active: Cell<usize>,
    voters: Vec<(BrokerId, String)>,
    /// A place with settings that name it alone, and with a truth of its own.
    pub apart: Cell<Option<usize>>,
}

/// Which links are cut, and how slow they are.
pub struct Net {
    random: Random,
    pub cut: RefCell<BTreeSet<(i32, i32)>>,
    pub slow: Cell<u64>,
    /// The nodes that have got another address, once for each time.
    pub moved: RefCell<Vec<BrokerId>>,
}

impl Net {
    /// Where a node listens now.
    pub fn endpoint(&self, id: BrokerId) -> String {
        let moves = self.moved.borrow().iter().filter(|moved| **moved == id).count();
        format!("host-{}{}", id.0, "-new".repeat(moves))
    }

    fn passes(&self, from: BrokerId, to: BrokerId) -> bool {
        !self.cut.borrow().contains(&(from.0, to.0))
    }

    fn delay(&self) -> Duration {
        Duration::from_micros(50 + self.random.below(400) * (1 + self.slow.get()))
    }
}

impl Cluster {
    pub fn new(seed: u64, voters: usize) -> Cluster {
        let sim = Sim::new(seed);
        let ids: Vec<BrokerId> = (1..=voters as i32).map(BrokerId).collect();
        let listed = ids.iter().map(|id| (*id, format!("host-{}", id.0))).collect();
        let place = |id: &BrokerId| {
            Rc::new(Place {
                node: sim.node(),
                id: *id,
                running: RefCell::default(),
                refused: RefCell::default(),
            })
        };
        let places = ids.iter().map(place).collect();
        let net = Rc::new(Net {
            random: sim.workload(1),
            cut: RefCell::default(),
            slow: Cell::new(0),
            moved: RefCell::default(),
        });
        let options = Options {
            cluster: Some("simulated".into()),
            election_timeout: Duration::from_millis(150),
            heartbeat: Duration::from_millis(40),
            snapshot_bytes: 400,
            ..Options::alone(BrokerId(0))
        };
        let active = Cell::new(voters);
        let (truth, apart) = (Rc::default(), Cell::new(None));
        Cluster { sim, places, truth, net, options, active, voters: listed, apart }
    }

    /// One more machine, which is not among the first voters and takes no part yet.
    pub fn add_place(&mut self, id: i32) {
        let (running, refused) = (RefCell::default(), RefCell::default());
        let place = Place { node: self.sim.node(), id: BrokerId(id), running, refused };
        self.places.push(Rc::new(place));
    }

    /// Every file names all machines as voters from now on.
    pub fn name_all(&mut self) {
        self.voters =
            self.places.iter().map(|place| (place.id, format!("host-{}", place.id.0))).collect();
    }

    /// Starts the controller of a place, if none runs there.
    pub fn start(&self, at: usize) {
        let place = &self.places[at];
        if place.node.is_up() {
            return;
        }
        *place.running.borrow_mut() = None;
        let env = place.node.env();
        let first = self.voters.iter().any(|(id, _)| *id == place.id);
        let mut voters = if first { self.voters.clone() } else { Vec::new() };
        // The files of the other nodes keep the former address.
        if let Some((_, own)) = voters.iter_mut().find(|(id, _)| *id == place.id) {
            *own = self.net.endpoint(place.id);
        }
        let mut truth = self.truth.clone();
        if self.apart.get() == Some(at) {
            voters = vec![(place.id, format!("host-{}", place.id.0))];
            truth = Rc::default();
        }
        let options = Options { me: place.id, voters, ..self.options.clone() };
        let memory = Rc::new(List {
            entries: RefCell::default(),
            truth: truth.clone(),
            restored: Cell::new(0),
        });
        let (place, places) = (place.clone(), self.places.clone());
        let net = self.net.clone();
        env.clone().spawn(Queue::Request, async move {
            match Quorum::open(&env, Path::new(DIR), options, &memory).await {
                Ok((quorum, _)) => {
                    let running = (env.clone(), quorum.clone(), memory);
                    *place.running.borrow_mut() = Some(running);
                    let task = propose(env.clone(), quorum.clone(), truth.clone());
                    env.spawn(Queue::Request, task);
                    env.spawn(Queue::Request, observe(env.clone(), quorum.clone(), truth));
                    let from = place.id;
                    let outbox = quorum.outbox();
                    while let Some(message) = outbox.next().await {
                        let task = deliver(env.clone(), net.clone(), places.clone(), from, message);
                        env.spawn(Queue::Request, task);
                    }
                }
                Err(error) => *place.refused.borrow_mut() = Some(error),
            }
        });
    }

    /// A place whose disk is replaced by an empty one.
    pub fn forget(&self, at: usize) {
        let place = &self.places[at];
        let env = place.node.env();
        place.node.run(async move { empty(&env, Path::new("/data")).await }).unwrap();
        place.node.end(End::Kill);
    }

    /// Copies the directory of a stopped place.
    pub fn copy(&self, at: usize) -> Files {
        let place = &self.places[at];
        let env = place.node.env();
        let files = place.node.run(async move { read_all(&env, Path::new("/data")).await });
        place.node.end(End::Kill);
        files.unwrap()
    }

    /// Replaces the directory of a stopped place with a copy.
    pub fn put_back(&self, at: usize, files: Files) {
        self.forget(at);
        let place = &self.places[at];
        let env = place.node.env();
        place.node.run(async move { write_all(&env, files).await }).unwrap();
        place.node.end(End::Kill);
    }

    /// A place that runs under another id.
    pub fn rename(&mut self, at: usize, id: i32) {
        let node = self.places[at].node.clone();
        let (running, refused) = (RefCell::default(), RefCell::default());
        self.places[at] = Rc::new(Place { node, id: BrokerId(id), running, refused });
        self.voters[at].0 = BrokerId(id);
    }

    /// Runs something on a place until it is done.
    pub fn ask<T: 'static>(&self, at: usize, what: impl Future<Output = T> + 'static) -> T {
        self.places[at].node.run(what).expect("nobody ends it")
    }

    pub fn voter(&self, at: usize) -> Option<Voter> {
        let place = &self.places[at];
        let running = place.running.borrow();
        running.as_ref().filter(|_| place.node.is_up()).map(|(_, voter, _)| voter.clone())
    }

    /// Which place leads and may decide.
    pub fn leader(&self) -> Option<usize> {
        (0..self.places.len())
            .find(|at| self.voter(*at).is_some_and(|voter| matches!(voter.leading(), Ok(Some(_)))))
    }

    /// Runs until `done`, at most so long.
    pub fn within(&self, limit: Duration, what: &str, mut done: impl FnMut() -> bool) {
        let until = self.sim.now().after(limit);
        while !done() {
            if self.sim.now() >= until {
                self.show();
                panic!("Liveness: {what} within {limit:?}");
            }
            self.sim.run_for(Duration::from_millis(10));
        }
    }

    /// Prints the state, for debugging.
    fn show(&self) {
        for (at, place) in self.places.iter().enumerate() {
            match self.voter(at) {
                Some(voter) => {
                    println!("{:?} {:?}: {:#?}", place.id, voter.leading(), voter.status());
                }
                None => println!("{:?} is up: {}", place.id, place.node.is_up()),
            }
        }
    }

    pub fn refusals(&self) {
        for place in &self.places {
            if let Some(error) = place.refused.borrow().as_ref() {
                panic!("OpensAfterACrash: {} says {error}", place.id);
            }
        }
    }

    /// Ends all faults: starts the nodes that are down and opens all links.
    pub fn heal(&self) {
        self.net.cut.borrow_mut().clear();
        self.net.slow.set(0);
        (0..self.active.get()).for_each(|at| self.start(at));
    }

    /// Cuts this place off in both directions.
    pub fn cut_off(&self, at: usize) {
        let me = self.places[at].id.0;
        let mut cut = self.net.cut.borrow_mut();
        for other in self.places.iter().map(|place| place.id.0).filter(|other| *other != me) {
            cut.extend([(me, other), (other, me)]);
        }
    }

    /// Checks after healing: a node leads, a new entry is committed, all nodes learn of it, and no
    /// acknowledged entry is missing.
    pub fn settle(&self) {
        let before = self.truth.borrow().acknowledged.len();
        self.within(Duration::from_secs(20), "decisions after everything is well", || {
            self.refusals();
            // A cut that was planned before may come only now.
            (0..self.active.get()).for_each(|at| self.start(at));
            self.truth.borrow().acknowledged.len() > before + 3
        });
        let end = self.truth.borrow().acknowledged.values().max().copied().unwrap() + 1;
        self.within(Duration::from_secs(20), "everybody knows", || {
            (0..self.active.get()).for_each(|at| self.start(at));
            (0..self.active.get())
                .all(|at| self.voter(at).is_some_and(|voter| voter.applied().value() >= end))
        });
        let truth = self.truth.borrow();
        for place in &self.places[..self.active.get()] {
            let running = place.running.borrow();
            let entries = running.as_ref().unwrap().2.entries.borrow();
            for (value, at) in truth.acknowledged.iter().filter(|(_, at)| **at < end) {
                let found = &entries[*at as usize];
                assert_eq!(
                    found,
                    &vec![value.to_be_bytes().to_vec()],
                    "CommittedIsNeverLost: {value} at {at} on {}",
                    place.id
                );
            }
        }
    }

    /// Injects one random fault.
    pub fn misfortune(&self, random: &Random) {
        let count = self.places.len() as u64;
        let at = random.below(count) as usize;
        let node = &self.places[at].node;
        let fault = random.below(12);
        let name = match fault {
            0 => "power cut",
            1 => "kill",
            2..=4 => "crash at a write",
            5 | 6 => "links cut",
            7 | 8 => "links healed",
            9 => "slow network",
            10 => "transfer",
            _ => "restart",
        };
        kit::note(format!("node {at}: {name}"));
        match fault {
            0 => node.end(End::PowerCut),
            1 => node.end(End::Kill),
            2..=4 if node.is_up() => {
                let step = node.disk().steps() + random.below(12);
                let side = if random.chance(1, 2) { Side::Before } else { Side::After };
                let end = if random.chance(1, 4) { End::Kill } else { End::PowerCut };
                node.disk().cut_at(Cut { step, side, end });
            }
            5 => {
                // Cut the node's outgoing links, its incoming links, or both.
                let kind = random.below(3);
                let me = self.places[at].id.0;
                let mut cut = self.net.cut.borrow_mut();
                for other in self.places.iter().filter(|other| other.id.0 != me) {
                    if kind != 1 {
                        cut.insert((me, other.id.0));
                    }
                    if kind != 0 {
                        cut.insert((other.id.0, me));
                    }
                }
            }
            6 => {
                let other = random.below(count) as usize;
                let (one, other) = (self.places[at].id.0, self.places[other].id.0);
                self.net.cut.borrow_mut().insert((one, other));
            }
            7 | 8 => self.net.cut.borrow_mut().clear(),
            9 => self.net.slow.set(random.below(60)),
            10 => {
                if let (Some(leader), Some((env, _, _))) =
                    (self.voter(at), &*self.places[at].running.borrow())
                {
                    let to = self.places[random.below(count) as usize].id;
                    env.spawn(Queue::Request, async move {
                        let _ = leader.transfer(to).await;
                    });
                }
            }
            _ => (0..self.places.len()).for_each(|at| self.start(at)),
        }
    }
}

/// Removes everything below a directory.
async fn empty(env: &SimEnv, dir: &Path) {
    for entry in env.list(dir).await.unwrap() {
        let path = dir.join(&entry.name);
        if entry.is_dir {
            Box::pin(empty(env, &path)).await;
            env.remove_dir(&path).await.unwrap();
        } else {
            env.remove(&path).await.unwrap();
        }
    }
}

/// Paths with what they hold; `None`: a directory.
pub type Files = Vec<(PathBuf, Option<Vec<u8>>)>;

async fn read_all(env: &SimEnv, dir: &Path) -> Files {
    let mut files = Vec::new();
    for entry in env.list(dir).await.unwrap() {
        let path = dir.join(&entry.name);
        if entry.is_dir {
            files.push((path.clone(), None));
            files.extend(Box::pin(read_all(env, &path)).await);
        } else {
            let file = env.open(&path, Open::Read).unwrap();
            let len = file.size().await.unwrap();
            files.push((path, Some(file.read_at(0, len as usize).await.unwrap().to_vec())));
        }
    }
    files
}

async fn write_all(env: &SimEnv, files: Files) {
    for (path, bytes) in files {
        let Some(bytes) = bytes else {
            env.create_dir(&path).await.unwrap();
            continue;
        };
        let file = env.open(&path, Open::Create).unwrap();
        file.write_synced(bytes, 0).await.unwrap();
        env.sync_dir(path.parent().unwrap()).await.unwrap();
    }
}

/// Follows a controller's log as a non-voting observer.
async fn observe(env: SimEnv, quorum: Voter, truth: Rc<RefCell<Truth>>) {
    let mut at = Offset::ZERO;
    while let Ok(since) = quorum.committed_since(at, 100).await {
        match since.news {
            MetadataUpdate::Entries(entries) => {
                for (index, records) in (at.value()..).zip(&entries) {
                    truth.borrow_mut().check(index, records);
                }
            }
            MetadataUpdate::Snapshot(body) => _ = truth.borrow_mut().unpack(&body, since.end),
        }
        if since.end == at {
            env.sleep_until(env.now().after(Duration::from_micros(300))).await;
        }
        at = since.end;
    }
}

/// Proposes one entry after the other for as long as this controller leads.
async fn propose(env: SimEnv, quorum: Voter, truth: Rc<RefCell<Truth>>) {
    let me = quorum.status().me;
    let mut changes = quorum.changes();
    loop {
        {
            let turn = quorum.turn().await;
            let _ = quorum.introduce().await;
            drop(turn);
        }
        let Ok(leading) = quorum.leading() else { return };
        let Some(term) = leading else {
            quorum.changed(&mut changes).await;
            continue;
        };
        truth.borrow_mut().leads(term, me);
        let value = {
            let mut truth = truth.borrow_mut();
            truth.next_value += 1;
            truth.next_value
        };
        let turn = quorum.turn().await;
        if quorum.reserve(100).await.is_err() {
            continue;
        }
        let at = quorum.next();
        let records = vec![value.to_be_bytes().to_vec()].into();
        let decided = Decided { wall: env.wall(), records };
        match quorum.propose(&turn, term, decided).await {
            Ok(committed) => {
                assert_eq!(committed, at, "the turn is kept");
                truth.borrow_mut().acknowledged.insert(value, committed.value());
            }
            Err(ProposeError::Ended(_)) => return,
            Err(_) => {}
        }
        drop(turn);
        env.sleep_until(env.now().after(Duration::from_millis(12))).await;
    }
}

/// Delivers a message and returns the response, if the links are open.
async fn deliver(
    env: SimEnv,
    net: Rc<Net>,
    places: Vec<Rc<Place>>,
    from: BrokerId,
    message: Outbound,
) {
    // A long message takes 0.5 s for each MiB.
    let transfer = Duration::from_millis(500) * (message.message.len() >> 20) as u32;
    env.sleep_until(env.now().after(net.delay() + transfer)).await;
    let Some(place) = places.iter().find(|place| place.id == message.to) else { return };
    let endpoint = net.endpoint(message.to);
    assert!(
        message.endpoint.starts_with(&format!("host-{}", message.to.0)),
        "{}",
        message.endpoint
    );
    if message.endpoint != endpoint || !net.passes(from, message.to) {
        // Silence, not an error.
        env.sleep_until(env.now().after(Duration::from_secs(5))).await;
        return;
    }
    let running = place.running.borrow();
    let Some((theirs, voter, _)) = running.as_ref().filter(|_| place.node.is_up()) else { return };
    let (theirs, voter) = (theirs.clone(), voter.clone());
    drop(running);
    theirs.clone().spawn(Queue::Request, async move {
        let Outbound { to, message, reply, .. } = message;
        let answer = voter.receive(&message).await;
        theirs.sleep_until(theirs.now().after(net.delay())).await;
        if net.passes(to, from) {
            reply.send(answer);
        } else {
            theirs.sleep_until(theirs.now().after(Duration::from_secs(5))).await;
        }
    });
}
