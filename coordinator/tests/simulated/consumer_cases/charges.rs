//! Members that follow no rule send random requests, while topics come and go. A client that has used
//! its share can only send requests that cost nothing. So no group may grow by more than it was charged,
//! or hold more memory than it counts for.

use std::sync::Arc;

use coordinator::group::Groups;
use coordinator::group::consumer::AWAY_EPOCH;
use coordinator::machine::{Footprint, Token};
use engine::env::sim::{Random, Stream, seeds};

use super::crowds::bytes;
use super::*;

/// It stands for many names of the usual length.
const LONG_TOPIC: &str = match str::from_utf8(&[b'b'; 2_500]) {
    Ok(name) => name,
    Err(_) => panic!("it is ASCII"),
};
const TOPICS: [&str; 4] = ["a1", "a2", "b1", LONG_TOPIC];
const PATTERNS: [&str; 3] = ["a.*", "b.*", ".*1"];
/// A step may add so many bytes for free. A long string or a topic takes much more.
const SLACK_BYTES: usize = 2_000;

/// The memory of a machine itself, and of its view of the topics.
const MACHINE_BYTES: usize = 24_000;
/// Bytes of a long string.
const LONG: usize = 30_000;

struct Walk {
    f: Fixture,
    random: Random,
    /// Few requests are of the consumer protocol.
    is_classic: bool,
    /// Topics are narrow, and only the first strings are long. No high estimate then hides memory that is left over.
    is_lean: bool,
    joins: Vec<Token>,
    /// The members of the last classic generation.
    classic_ids: Vec<String>,
}

impl Walk {
    fn pick<T: Clone>(&self, all: &[T]) -> T {
        all[self.random.below(all.len() as u64) as usize].clone()
    }

    fn maybe<T>(&self, make: impl FnOnce() -> T) -> Option<T> {
        self.random.chance(1, 4).then(make)
    }

    fn text(&self) -> String {
        let may_be_long = !self.is_lean || self.f.kinds().is_empty();
        self.pick(&["x", "y"]).repeat(if may_be_long && self.random.chance(1, 6) {
            LONG
        } else {
            1
        })
    }

    fn topics(&self) -> Vec<&'static str> {
        TOPICS.into_iter().filter(|_| self.random.chance(1, 3)).collect()
    }

    /// Mostly a member of the group, with its epoch or generation.
    fn member(&self) -> (String, i32) {
        let mut all = vec![(self.text(), JOIN_EPOCH), (String::new(), JOIN_EPOCH)];
        if let Some(Group::Consumer(group)) = self.f.g.replicated.groups.get("g") {
            all.extend(group.members().map(|(id, _)| (id.to_string(), group.current(id).epoch)));
        }
        if self.f.kinds() == ["classic"] {
            all.extend(self.classic_ids.iter().map(|id| (id.clone(), JOIN_EPOCH)));
        }
        self.pick(&all)
    }

    fn heartbeat(&self) -> Request {
        let (member, epoch) = self.member();
        let epoch =
            self.maybe(|| self.pick(&[JOIN_EPOCH, LEAVE_EPOCH, AWAY_EPOCH])).unwrap_or(epoch);
        let usual = if epoch == JOIN_EPOCH { joining(&member) } else { living(&member, epoch) };
        let beat = Beat {
            topics: self
                .maybe(|| self.topics().into_iter().map(String::from).collect())
                .or(usual.topics.clone()),
            pattern: self.maybe(|| self.pick(&PATTERNS).into()),
            assignor: self.maybe(|| self.pick(&["range", "uniform"]).into()),
            owned: self.maybe(Partitions::new).or(usual.owned.clone()),
            instance: self.maybe(|| self.text()),
            rack: self.maybe(|| self.text()),
            client_id: self.text(),
            ..usual
        };
        let mut topics = self.f.topics.view();
        if let Some(text) = beat.pattern.as_deref().filter(|_| self.random.chance(1, 2)) {
            topics = topics.with(text.into(), self.f.topics.find(text));
        }
        if beat.client_id == "y" {
            // Members of one group may have different rights.
            topics = topics.limited_to(Some(Arc::new(|_, name| name.starts_with('a'))));
        }
        Request::ConsumerHeartbeat(ConsumerHeartbeat { group: "g".into(), beat, topics }.into())
    }

    fn join(&self) -> Request {
        Request::Join(Join {
            member: self.member().0,
            instance: self.maybe(|| self.text()),
            client_id: self.text(),
            takes_member_id: self.random.chance(1, 4),
            topics: self.f.topics.view(),
            ..consumer_of(&self.topics())
        })
    }

    /// The leader of a classic group assigns nothing.
    fn assign(&mut self) -> Option<Request> {
        let joined =
            self.joins.iter().find_map(|token| self.f.g.joined(*token)?.generation.ok())?;
        self.classic_ids = self.f.g.describe("g").members.iter().map(|it| it.id.clone()).collect();
        let (group, member) = ("g".into(), joined.leader.clone());
        Some(Request::Sync(Sync { group, member, generation: joined.id, ..Sync::default() }))
    }

    /// Changes the world, or returns a request.
    fn step(&mut self) -> Option<Request> {
        match self.random.below(20) {
            0..7 if !self.is_classic || self.random.chance(1, 20) => return Some(self.heartbeat()),
            0..11 => return Some(self.join()),
            11 => return self.assign(),
            12 => {
                let members = vec![Leaver { member: self.member().0, ..Leaver::default() }];
                let topics = self.f.topics.view();
                return Some(Request::Leave(Leave { group: "g".into(), members, topics }));
            }
            13 => {
                let found = PATTERNS.map(|text| (text.into(), self.f.topics.find(text)));
                return Some(Request::Matches(Arc::new(found.into())));
            }
            14..17 => {
                let (gone, new) = (self.pick(&TOPICS), self.pick(&TOPICS));
                self.f.topics.delete(gone);
                self.f.topics.set(new, if self.is_lean { 1 } else { 100 });
                return self.maybe(|| Request::See(self.f.topics.view()));
            }
            17 if self.random.chance(1, 4) => self.f.g.fail_over(),
            _ => self.f.g.pass_ms(self.pick(&[1_000, 3_500, 12_000])),
        }
        None
    }
}

fn run(seed: u64) -> Result<(), String> {
    let f =
        if seed.is_multiple_of(2) { Fixture::new() } else { Fixture::with(GroupConfig::default()) };
    let (random, is_classic) = (Random::new(seed, Stream::Workload, 0), seed.is_multiple_of(3));
    let mut walk = Walk {
        f,
        random,
        is_classic,
        is_lean: seed % 5 < 2,
        joins: Vec::new(),
        classic_ids: Vec::new(),
    };
    for step in 0..walk.pick(&[4, 10, 30, if walk.is_lean { 6 } else { 120 }]) {
        let (before, mut charged) = (bytes(&walk.f), 0);
        if let Some(mut request) = walk.step() {
            let Alone { replicated, volatile, .. } = &walk.f.g;
            while walk.random.chance(1, 4) && Groups::postpone_growth(replicated, &mut request) {}
            charged = Groups::growth(replicated, volatile, &request);
            let is_join = matches!(request, Request::Join(_));
            let token = walk.f.g.ask(request);
            walk.joins.extend(is_join.then_some(token));
        }
        let grown = bytes(&walk.f).saturating_sub(before);
        if grown > charged + SLACK_BYTES {
            return Err(format!("GrowthIsCharged: step {step} adds {grown} bytes for {charged}"));
        }
    }
    if walk.random.chance(1, 4) {
        // All members expire.
        walk.f.g.pass_ms(70_000);
    }
    let counted = bytes(&walk.f);
    match crate::heap::freed_by((walk.f.g.replicated, walk.f.g.volatile)) {
        real if real <= counted + MACHINE_BYTES => Ok(()),
        real => Err(format!("MemoryIsCounted: {real} bytes count for {counted}")),
    }
}

#[test]
fn no_step_adds_more_than_it_was_charged_and_all_memory_is_counted() {
    // In this seed, the matches of an earlier request hid newer ones from the estimate.
    seeds::all(seeds::chosen(2_000).chain([2_738]), run);
}
