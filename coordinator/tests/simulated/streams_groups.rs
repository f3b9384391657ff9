//! A streams group under faults: members come, leave, die and lose responses, and the coordinator fails over to a
//! compacted log. The members run the tasks that they are told, some steps late.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coordinator::group::GroupConfig;
use coordinator::group::request::{CommitOffsets, OffsetOf};
use coordinator::group::streams::{Fault, Mutant, Task, Tasks};
use engine::env::sim::Random;

use crate::kit::{self, Draw};
use crate::streams_cases::Fixture;

const PARTITIONS: i32 = 4;

#[derive(Default)]
struct Client {
    epoch: i32,
    running: Tasks,
    /// The assignment that it has not acted on yet.
    told: Option<Tasks>,
    /// Its next heartbeat lists its tasks.
    reports: bool,
    /// Commits that are still on their way: an epoch, a task, and the number of that task's owners until then.
    commits: Vec<(i32, Task, usize)>,
}

struct World {
    random: Random,
    f: Fixture,
    /// By id, which begins with the name of the process.
    clients: BTreeMap<String, Client>,
    /// The members that have run each task, in order.
    owners: BTreeMap<Task, Vec<String>>,
    moves: usize,
}

impl World {
    /// Returns how often a task has moved.
    fn run(seed: u64) -> usize {
        let (random, config) = (kit::random(seed), GroupConfig::default());
        let mut f = Fixture::new(config, &["t", "r", "c"].map(|name| (name, PARTITIONS)));
        f.settings.standbys = random.index(3);
        f.settings.assignment_interval = Duration::from_millis(random.pick(&[0, 1_000]));
        let mut world =
            World { random, f, clients: BTreeMap::new(), owners: BTreeMap::new(), moves: 0 };
        (0..400).for_each(|step| world.step(step));
        world.converge();
        world.moves
    }

    fn step(&mut self, step: usize) {
        self.pass(100);
        if self.clients.is_empty() || self.clients.len() < 6 && self.random.one_in(15) {
            self.clients
                .insert(format!("{}{step}", self.random.pick(&["p", "q", "r"])), Client::default());
        }
        let id = self.clients.keys().nth(self.random.index(self.clients.len())).unwrap().clone();
        match self.random.index(100) {
            0..2 => _ = self.clients.remove(&id),
            2..6 => {
                self.clients.remove(&id);
                _ = self.f.send(self.f.heartbeat(&id, -1));
            }
            6..8 => {
                self.f.compact();
                self.f.g.fail_over();
            }
            8..18 => self.commit(&id),
            18..45 => self.act(&id),
            lot => self.beat(&id, lot >= 94),
        }
    }

    /// A member that has timed out is fenced, whatever it still runs.
    fn pass(&mut self, millis: u64) {
        self.f.g.pass_ms(millis);
        let group = self.f.g.replicated.streams.get("g");
        self.clients.retain(|id, it| {
            it.epoch == 0 || group.is_some_and(|group| group.members.contains_key(&**id))
        });
    }

    fn beat(&mut self, id: &str, is_response_lost: bool) {
        let mut beat = self.f.heartbeat(id, self.clients[id].epoch);
        // A client that reports the tasks from before its last assignment gives that assignment up.
        if self.clients[id].reports {
            self.act(id);
            beat.owned = Some(self.clients[id].running.clone());
        }
        let (reply, client) = (self.f.send(beat), self.clients.get_mut(id).unwrap());
        client.reports = is_response_lost;
        match reply {
            _ if is_response_lost => {}
            Ok(reply) => {
                (client.epoch, client.told) = (reply.epoch, reply.tasks.or(client.told.take()))
            }
            Err(Fault::FencedMemberEpoch) => {
                (client.epoch, client.running, client.told) = Default::default()
            }
            Err(other) => panic!("{id}: {other:?}"),
        }
    }

    fn act(&mut self, id: &str) {
        let Some(told) = self.clients.get_mut(id).unwrap().told.take() else { return };
        for (other, Client { running, .. }) in self.clients.iter().filter(|it| it.0 != id) {
            assert!(told.active.is_disjoint(&running.active), "OneActive: {id} and {other}");
            let mut all = told.active.iter().chain(&told.standby);
            let is_shared =
                all.any(|task| running.active.contains(task) || running.standby.contains(task));
            assert!(other[..1] != id[..1] || !is_shared, "OneRole: {id} and {other}");
        }
        let client = self.clients.get_mut(id).unwrap();
        for task in &told.active {
            let owners = self.owners.entry(task.clone()).or_default();
            if owners.last().is_none_or(|last| last != id) {
                self.moves += owners.len().min(1);
                owners.push(id.into());
            }
            client.commits.push((client.epoch, task.clone(), owners.len()));
        }
        (client.running, client.reports) = (told, true);
    }

    fn commit(&mut self, id: &str) {
        let commits = &self.clients[id].commits;
        for (epoch, task, owners) in commits.iter().filter(|_| self.random.one_in(4)) {
            let topic = if &*task.subtopology == "0" { "t" } else { "r" };
            let topics = vec![(
                topic.into(),
                vec![OffsetOf { partition: task.partition, ..Default::default() }],
            )];
            let commit = CommitOffsets {
                group: "g".into(),
                member: id.into(),
                generation: *epoch,
                topics,
                ..Default::default()
            };
            let is_overtaken = self.owners[task].len() > *owners;
            assert!(
                self.f.g.commit_with(commit).is_some() || !is_overtaken,
                "CommitByTask: {id} in {epoch} for {task:?}"
            );
        }
    }

    fn converge(&mut self) {
        self.clients.insert("s".into(), Client::default());
        for round in 0..20 {
            self.pass(5_000);
            if 5 * round > self.f.settings.session.as_secs() {
                let mut members = self.f.g.replicated.streams["g"].members.keys();
                assert!(members.all(|id| self.clients.contains_key(&**id)), "DeadInTime");
            }
            for id in Vec::from_iter(self.clients.keys().cloned()) {
                self.beat(&id, false);
                self.act(&id);
            }
        }
        let count = |of: fn(&Tasks) -> usize| {
            self.clients.values().map(|it| of(&it.running)).sum::<usize>()
        };
        let processes = BTreeSet::from_iter(self.clients.keys().map(|id| &id[..1])).len();
        let standbys = self.f.settings.standbys.min(processes - 1) * PARTITIONS as usize;
        let running = (count(|it| it.active.len()), count(|it| it.standby.len()));
        let group = self.f.describe().unwrap();
        let expected = ((2 * PARTITIONS as usize, standbys), "Stable", self.clients.len());
        assert_eq!((running, group.state, group.members.len()), expected, "Converges");
    }
}

#[test]
fn invariants_hold() {
    let runs = kit::each_seed(500, World::run);
    assert!(runs.iter().sum::<usize>() > 5 * runs.len(), "tasks move");
}

#[test]
fn mutants_are_caught() {
    Mutant::ALL.into_iter().for_each(|mutant| kit::catch(mutant, World::run));
}
