//! The members, the leaders and the coordinator of the simulation, and the network between them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use coordinator::group::GroupConfig;
use coordinator::group::share::state::{Done, Step};
use coordinator::group::share::window::{
    Acknowledgements, Answer, BatchKind, Demand, Rules, Snapshot, StoredState, Window,
};
use coordinator::group::share::{Action, Fault, Reply};
use engine::env::sim::Random;
use engine::ids::TopicPartition;
use engine::time::Instant;

use super::model::{BATCH_MAX, History, Log, Model};
use crate::kit::{self, Draw};
use crate::share_cases::Fixture;

const STEPS: usize = 300;
const MEMBERS: [&str; 3] = ["a", "b", "c"];

/// A broker that leads the partition, or believes so.
struct Leader {
    epoch: i32,
    /// Counts its attempts to open a window. It ignores responses to earlier ones.
    attempt: u64,
    open: Option<Open>,
}

struct Open {
    window: Window,
    model: Model,
    /// Its place in [`World::histories`].
    history: usize,
    /// Acceptances that wait for a version.
    unconfirmed: Vec<(u64, Range<u64>)>,
}

/// A request to the coordinator.
#[derive(Clone)]
struct Call {
    leader: usize,
    attempt: u64,
    /// The number of the window that saves.
    window: u64,
    step: Step,
}

struct Response {
    call: Call,
    result: Result<Done, Fault>,
    fence: Fence,
}

/// The model of the coordinator: the one window that may save.
#[derive(Clone, Copy, Default)]
struct Fence {
    window: u64,
    leader_epoch: i32,
    history: usize,
}

pub struct World {
    random: Random,
    rules: Rules,
    now: Instant,
    log: Log,
    id: TopicPartition,
    coordinator: Fixture,
    fence: Fence,
    /// The length of the coordinator's committed log, and the fence there.
    committed: (usize, Fence),
    windows: u64,
    leaders: Vec<Leader>,
    histories: Vec<History>,
    calls: Vec<Call>,
    uncommitted: Vec<Response>,
    responses: Vec<Response>,
    counts: BTreeMap<&'static str, u64>,
}

impl World {
    pub fn run(seed: u64) -> BTreeMap<&'static str, u64> {
        let mut world = World::new(seed);
        for _ in 0..STEPS {
            world.step();
        }
        world.drain();
        world.counts
    }

    fn new(seed: u64) -> World {
        let random = kit::random(seed);
        let config = GroupConfig::default();
        let mut coordinator = Fixture::new(config, &[("t", 1)]);
        coordinator.join("m", &["t"]).unwrap();
        World {
            rules: Rules {
                lock: Duration::from_secs(random.between(2, 10)),
                deliveries_max: random.pick(&[2, 3, 5]),
                record_locks: random.pick(&[4, 12, 40]),
                is_read_committed: random.percent(50),
                may_renew: true,
                has_dead_letters: random.percent(60),
            },
            random,
            now: Instant::ZERO,
            log: Log::default(),
            id: coordinator.partition("t", 0),
            fence: Fence::default(),
            committed: (coordinator.g.log.len(), Fence::default()),
            coordinator,
            windows: 0,
            leaders: vec![Leader { epoch: 0, attempt: 0, open: None }],
            histories: vec![History::default()],
            calls: Vec::new(),
            uncommitted: Vec::new(),
            responses: Vec::new(),
            counts: BTreeMap::new(),
        }
    }

    fn count(&mut self, event: &'static str, by: u64) {
        *self.counts.entry(event).or_default() += by;
    }

    fn step(&mut self) {
        let newest = self.leaders.len() - 1;
        let leader = if self.random.percent(85) { newest } else { self.random.index(newest + 1) };
        let member = self.random.index(MEMBERS.len());
        match self.random.index(200) {
            0..20 => self.append(),
            20..55 => self.fetch(leader, member),
            55..90 => self.acknowledge(leader, member),
            90..110 => self.send(leader),
            110..135 => self.deliver_call(),
            135..150 => self.commit(),
            150..175 => self.deliver_response(),
            175..183 => self.write_letters(leader),
            183..189 => self.pass_time(),
            189..192 => self.disconnect(leader, member),
            192 => {
                self.log.start =
                    self.random.between(self.log.start, self.log.end.min(self.log.start + 9))
            }
            // Compaction keeps the last batch.
            193 | 194 if self.log.batches.len() > 1 => {
                self.log.batches.remove(self.random.index(self.log.batches.len() - 1));
            }
            195 => self.leaders.push(Leader { epoch: newest as i32 + 1, attempt: 0, open: None }),
            196 => self.leaders[leader].open = None,
            197 => self.fail_over(),
            198 => self.reset(),
            _ => self.leaders[leader].open.iter_mut().for_each(|open| open.window.revalidate()),
        }
        self.check(leader);
    }

    /// Without faults the newest leader finishes every record.
    fn drain(&mut self) {
        let leader = self.leaders.len() - 1;
        self.calls.clear();
        for _ in 0..2_000 {
            self.send(leader);
            while let Some(call) = self.calls.pop() {
                self.decide(call);
            }
            self.commit();
            while let Some(response) = self.responses.pop() {
                self.receive(response);
            }
            self.pass_time();
            self.fetch(leader, 0);
            self.acknowledge(leader, 0);
            self.write_letters(leader);
            self.check(leader);
            let window = self.leaders[leader].open.as_ref().map(|open| &open.window);
            if window.is_some_and(|it| it.start() == self.log.end && it.is_at_rest()) {
                return;
            }
        }
        panic!("TriesEnd: the window never reaches the end of the log");
    }

    fn check(&mut self, leader: usize) {
        let Some(open) = &mut self.leaders[leader].open else { return };
        let (history, version) = (&mut self.histories[open.history], open.window.confirmed());
        for (_, offsets) in open.unconfirmed.extract_if(.., |(needed, _)| *needed <= version) {
            history.confirmed.extend(offsets.map(|offset| (offset, open.model.number)));
            *self.counts.entry("confirmed").or_default() += 1;
        }
        open.model.check((&self.log, history, &self.rules), &open.window);
    }

    fn append(&mut self) {
        use BatchKind::{Aborted, Empty, Records};
        let kind = self.random.pick(&[Records, Records, Records, Records, Aborted, Empty]);
        self.log.append(self.random.between(1, BATCH_MAX), kind);
    }

    fn fetch(&mut self, leader: usize, member: usize) {
        let Some(Open { window, model, history, .. }) = &mut self.leaders[leader].open else {
            return;
        };
        window.on_log_start(self.log.start);
        let Some(from) = window.next_offset(&self.rules) else { return };
        let demand = Demand {
            member: MEMBERS[member],
            records: self.random.between(1, 10),
            is_strict: self.random.percent(50),
            is_first: self.random.percent(90),
        };
        let (start, batches) = (window.start(), self.log.read(from, 1 + self.random.index(5)));
        let acquisition = window.acquire(demand, from, batches, &self.rules, self.now);
        let most = demand.records + if demand.is_strict { 0 } else { BATCH_MAX - 1 };
        assert!(acquisition.records() <= most, "Bounded: {acquisition:?} for {demand:?}");
        let (facts, until) =
            ((&self.log, &self.histories[*history], &self.rules), self.now.after(self.rules.lock));
        for lent in &acquisition.ranges {
            model.on_lent(facts, (start, lent), (member, until));
        }
        self.count(
            "redelivered",
            acquisition.ranges.iter().filter(|it| it.deliveries > 1).count() as u64,
        );
    }

    /// A member answers about some of its records, or sometimes about any.
    fn acknowledge(&mut self, leader: usize, member: usize) {
        use Answer::{Accept, Reject, Release, Renew};
        let Some(Open { window, model, history, unconfirmed }) = &mut self.leaders[leader].open
        else {
            return;
        };
        let is_careless = self.random.percent(15);
        let own = model.locks.iter().filter(|(_, lock)| lock.0 == member || is_careless);
        let own: Vec<u64> =
            own.map(|(offset, _)| *offset).filter(|_| self.random.percent(80)).collect();
        let (mut all, mut answers) = (Acknowledgements::default(), Vec::new());
        for neighbours in own.chunk_by(|one, next| one + 1 == *next) {
            let draw = |_| {
                self.random.pick(&[Accept, Accept, Accept, Accept, Release, Release, Reject, Renew])
            };
            let types: Vec<_> = (0..self.random.pick(&[1, neighbours.len()])).map(draw).collect();
            let range = (neighbours[0] as i64, neighbours[neighbours.len() - 1] as i64);
            all.push(range, types.iter().map(|it| *it as i8)).unwrap();
            answers.extend(neighbours.iter().copied().zip(types.into_iter().cycle()));
        }
        let is_holder = own.iter().all(|&offset| model.holds(member, offset..offset + 1));
        let result = window.acknowledge(MEMBERS[member], &all, &self.rules, self.now);
        assert!(result.is_ok() == is_holder, "OneHolder: {member} answers {answers:?}");
        let Ok(version) = result else { return self.count("refused", 1) };
        for (offset, answer) in answers {
            model.on_answer((&mut self.histories[*history], &self.rules), offset, answer, self.now);
            unconfirmed.extend((answer == Accept).then_some((version, offset..offset + 1)));
        }
    }

    fn pass_time(&mut self) {
        self.now = self.now.after(Duration::from_millis(self.random.below(3_000)));
        for open in self.leaders.iter_mut().filter_map(|leader| leader.open.as_mut()) {
            open.window.expire(&self.rules, self.now);
            let facts = (&mut self.histories[open.history], &self.rules);
            open.model.end_locks(facts, |_, until| until <= self.now);
        }
    }

    fn disconnect(&mut self, leader: usize, member: usize) {
        let Some(open) = &mut self.leaders[leader].open else { return };
        open.window.release_all(MEMBERS[member], &self.rules);
        let facts = (&mut self.histories[open.history], &self.rules);
        open.model.end_locks(facts, |holder, _| holder == member);
    }

    /// Writes the letters that are due. The response to that may be lost.
    fn write_letters(&mut self, leader: usize) {
        let Some(open) = &mut self.leaders[leader].open else { return };
        let due: Vec<_> = open.window.dead_letters().map(|letters| letters.offsets).collect();
        let history = &mut self.histories[open.history];
        for offset in due.iter().cloned().flatten() {
            let is_stored = history.stored_archiving.contains(&offset);
            assert!(is_stored, "DeadLetterFirst: the archiving of {offset} is not stored");
            history.letters.insert(offset);
        }
        let count = due.len() as u64;
        if count > 0 && self.random.percent(70) {
            open.window.on_dead_letters(due.into_iter());
        }
        self.count("letters", count);
    }

    /// A leader opens or saves its window, whatever it has sent before.
    fn send(&mut self, at: usize) {
        let leader = &mut self.leaders[at];
        let (window, step) = match &leader.open {
            Some(open) => {
                let Some(save) = open.window.unsaved() else { return };
                (open.model.number, Step::Save(save))
            }
            // A leader waits for its response, unless that takes long.
            None if leader.attempt > 0 && self.random.percent(60) => return,
            None => {
                leader.attempt += 1;
                (0, Step::Open { leader_epoch: leader.epoch })
            }
        };
        self.calls.push(Call { leader: at, attempt: leader.attempt, window, step });
    }

    fn deliver_call(&mut self) {
        if self.calls.is_empty() {
            return;
        }
        let call = self.calls.remove(self.random.index(self.calls.len()));
        match self.random.index(20) {
            0 => {}
            1 => self.calls.extend([call.clone(), call]),
            _ => self.decide(call),
        }
    }

    fn decide(&mut self, call: Call) {
        let action = Action::Store(vec![(self.id, call.step.clone())]);
        let Ok(Reply::Stored(mut results)) = self.coordinator.ask(action) else { unreachable!() };
        let result = results.remove(0);
        match (&call.step, &result) {
            (_, Err(_)) => self.count("fenced", 1),
            (&Step::Open { leader_epoch }, Ok(_)) => {
                assert!(leader_epoch >= self.fence.leader_epoch, "Fenced: a deposed leader opens");
                self.windows += 1;
                self.fence = Fence { window: self.windows, leader_epoch, ..self.fence };
            }
            (Step::Save(_), Ok(_)) => {
                assert!(call.window == self.fence.window, "Fenced: a replaced window saves");
            }
        }
        self.uncommitted.push(Response { call, result, fence: self.fence });
    }

    fn commit(&mut self) {
        self.committed = (self.coordinator.g.log.len(), self.fence);
        for response in self.uncommitted.iter().filter(|response| response.result.is_ok()) {
            let Step::Save(save) = &response.call.step else { continue };
            let (history, mut first) =
                (&mut self.histories[response.fence.history], save.snapshot.start);
            for run in &save.snapshot.runs {
                if matches!(run.state, StoredState::Archiving(_)) {
                    history.stored_archiving.extend(first..run.end);
                }
                first = run.end;
            }
        }
        self.responses.append(&mut self.uncommitted);
    }

    fn deliver_response(&mut self) {
        if !self.responses.is_empty() {
            let response = self.responses.remove(self.random.index(self.responses.len()));
            if !self.random.one_in(20) {
                self.receive(response);
            }
        }
    }

    fn receive(&mut self, Response { call, result, fence }: Response) {
        let leader = &mut self.leaders[call.leader];
        match (call.step, result, &mut leader.open) {
            _ if call.attempt != leader.attempt => {}
            (Step::Open { .. }, Ok(Done::Opened { state_epoch, snapshot }), None) => {
                let snapshot = snapshot.unwrap_or(Snapshot::at(0));
                let mut window = Window::open(state_epoch, &snapshot);
                window.revalidate();
                let (model, unconfirmed) = (Model::new(fence.window), Vec::new());
                leader.open = Some(Open { window, model, history: fence.history, unconfirmed });
                leader.attempt += 1;
            }
            (Step::Save(save), Ok(_), Some(open)) => open.window.on_saved(save.sequence),
            (Step::Save(_), Err(_), open) => *open = None,
            _ => {}
        }
        self.check(call.leader);
    }

    /// Another coordinator loads the committed log, compacted.
    fn fail_over(&mut self) {
        self.coordinator.g.log.truncate(self.committed.0);
        self.coordinator.compact();
        self.coordinator.g.fail_over();
        self.fence = self.committed.1;
        self.uncommitted.clear();
        self.commit();
        self.count("failovers", 1);
    }

    /// An operator resets or deletes the offsets. Leaders learn of it with their next save.
    fn reset(&mut self) {
        let start = self.random.percent(70).then(|| self.random.below(self.log.end + 1));
        self.coordinator.leave("m");
        let action = match start {
            Some(_) => Action::Reset(vec![(self.id, start)]),
            None => Action::DeleteOffsets(vec![self.id.topic]),
        };
        self.coordinator.ask(action).unwrap();
        self.coordinator.join("m", &["t"]).unwrap();
        let leader_epoch = if start.is_some() { self.fence.leader_epoch } else { 0 };
        self.fence = Fence { window: 0, leader_epoch, history: self.histories.len() };
        self.histories.push(History { start: start.unwrap_or(0), ..History::default() });
        self.commit();
        self.count("resets", 1);
    }
}
