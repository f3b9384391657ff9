//! Groups that change their protocol while they live, and members of both protocols in one group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coordinator::group::assignor::Partitions;
use coordinator::group::consumer::classic::{self, Join, Joined, Present};
use coordinator::group::consumer::config::Migration;
use coordinator::group::consumer::convert::{self, ClassicConsumer, ClassicGroup, UpgradeError};
use coordinator::group::consumer::embedded::{self, Named};
use coordinator::group::consumer::heartbeat::Heartbeat;
use coordinator::group::consumer::records::Change;
use coordinator::group::consumer::{ConsumerGroup, Effects, Fault, LEAVE_EPOCH, State, Volatile};
use engine::ids::{PartitionIndex, TopicId};

use super::steps::{Fixture, joining, living};
use crate::kit::{self, Draw};

/// A subscription of version 2: topics, what it has, and since when.
fn said(topics: &[&str], owned: &Named, generation: i32) -> Arc<[u8]> {
    let mut bytes = vec![0, 2];
    bytes.extend((topics.len() as i32).to_be_bytes());
    for topic in topics {
        bytes.extend((topic.len() as i16).to_be_bytes());
        bytes.extend(topic.as_bytes());
    }
    bytes.extend((-1i32).to_be_bytes());
    // An assignment has the same partitions in front, after its version.
    let partitions = embedded::write_assignment(2, owned);
    bytes.extend(&partitions[2..partitions.len() - 4]);
    bytes.extend(generation.to_be_bytes());
    bytes.into()
}

fn named(topic: &str, partitions: impl IntoIterator<Item = i32>) -> Named {
    Named::from([(topic.into(), partitions.into_iter().map(PartitionIndex).collect())])
}

fn person(id: &str, has: &Named) -> ClassicConsumer {
    ClassicConsumer {
        id: id.into(),
        instance: None,
        client_id: "c".into(),
        client_host: "/h".into(),
        session_ms: 10_000,
        rebalance_ms: 5_000,
        protocols: vec![
            ("cooperative-sticky".into(), said(&["t"], &Named::new(), -1)),
            ("range".into(), said(&["t"], &Named::new(), -1)),
        ],
        assignment: embedded::write_assignment(2, has).into(),
    }
}

fn two() -> ClassicGroup {
    ClassicGroup {
        generation: 7,
        protocol: Some("cooperative-sticky".into()),
        leader: Some("a".into()),
        members: vec![person("a", &named("t", 0..3)), person("b", &named("t", 3..6))],
    }
}

impl Fixture {
    fn upgrade(&mut self, classic: &ClassicGroup) -> Result<(), UpgradeError> {
        let (group, records) = convert::upgrade(&"group".into(), classic, &self.inputs())?;
        let mut slot = None;
        records.iter().for_each(|record| ConsumerGroup::apply(&mut slot, &record.change));
        assert_eq!(slot.as_ref(), Some(&group), "the records make the group");
        self.volatile = Volatile::default();
        self.volatile.take_up(&group, &self.config.times.usual, self.now);
        self.group = Some(group);
        Ok(())
    }

    fn join(&mut self, join: Join) -> Result<Joined, Fault> {
        let (mut out, mut volatile) = (Effects::default(), std::mem::take(&mut self.volatile));
        let group = self.group.take().expect("it is there");
        let answer =
            classic::join(&"group".into(), &group, &mut volatile, self.inputs(), join, &mut out);
        (self.group, self.volatile) = (Some(group), volatile);
        self.keep(out);
        answer
    }

    fn sync(&mut self, present: &Present) -> Result<Named, Fault> {
        let mut volatile = std::mem::take(&mut self.volatile);
        let group = self.group.take().expect("it is there");
        let answer = classic::sync(&group, &mut volatile, self.inputs(), present, None);
        (self.group, self.volatile) = (Some(group), volatile);
        answer.map(|bytes| embedded::read_assignment(&bytes).expect("ours"))
    }

    fn classic_beat(&mut self, present: &Present) -> Result<(), Fault> {
        let mut volatile = std::mem::take(&mut self.volatile);
        let group = self.group.take().expect("it is there");
        let answer = classic::heartbeat(&group, &mut volatile, self.inputs(), present);
        (self.group, self.volatile) = (Some(group), volatile);
        answer
    }

    fn leave(&mut self, leavers: &[(String, Option<String>)]) -> (Vec<Result<(), Fault>>, Effects) {
        let (mut out, mut volatile) = (Effects::default(), std::mem::take(&mut self.volatile));
        let group = self.group.take().expect("it is there");
        let inputs = self.inputs();
        let answer =
            classic::leave(&"group".into(), &group, &mut volatile, inputs, leavers, &mut out);
        (self.group, self.volatile) = (Some(group), volatile);
        for record in &out.records {
            ConsumerGroup::apply(&mut self.group, &record.change);
        }
        (answer, out)
    }
}

fn rejoin(member: &str, owned: &Named, generation: i32) -> Join {
    Join {
        member: member.into(),
        instance: None,
        session_ms: 10_000,
        rebalance_ms: 5_000,
        protocol_type: "consumer".into(),
        protocols: vec![("cooperative-sticky".into(), said(&["t"], owned, generation))],
        id_required: true,
        client_id: "c".into(),
        client_host: "/h".into(),
    }
}

fn present(member: &str, generation: i32) -> Present {
    Present { member: member.into(), instance: None, generation }
}

#[test]
fn a_classic_group_goes_over_and_back_and_nobody_loses_what_it_keeps() {
    let mut fixture = Fixture::new(&[("t", 6)]);
    fixture.upgrade(&two()).expect("it may");
    assert_eq!((fixture.group().epoch(), fixture.group().state()), (7, State::Stable));
    assert_eq!(fixture.classic_beat(&present("a", 7)), Ok(()));

    let c = fixture.beat(joining("c")).expect("it joins");
    assert_eq!((c.epoch, c.assignment), (8, Some(Partitions::new())));
    assert_eq!(fixture.classic_beat(&present("a", 7)), Err(Fault::RebalanceInProgress));
    assert_eq!(fixture.classic_beat(&present("a", 6)), Err(Fault::IllegalGeneration));
    assert_eq!(fixture.classic_beat(&present("c", 8)), Err(Fault::UnknownMemberId));

    // a joins again with what it has; it is to give up one, and goes on using the others.
    let joined = fixture.join(rejoin("a", &named("t", 0..3), 7)).expect("it joins");
    assert_eq!((joined.generation, joined.protocol.as_str()), (7, "cooperative-sticky"));
    let kept = fixture.sync(&present("a", 7)).expect("it is told");
    assert_eq!(kept, named("t", 0..2));
    assert_eq!(fixture.classic_beat(&present("a", 7)), Err(Fault::RebalanceInProgress));
    assert_eq!(fixture.beat(living("c", 8)).expect("it lives").assignment, None, "not free yet");
    let joined = fixture.join(rejoin("a", &kept, 7)).expect("it joins");
    assert_eq!(joined.generation, 8);
    assert_eq!(fixture.sync(&present("a", 8)), Ok(kept));
    assert_eq!(fixture.classic_beat(&present("a", 8)), Ok(()));
    let c = fixture.beat(living("c", 8)).expect("it lives");
    assert_eq!(c.assignment, Some(fixture.of("t", [2])));

    // b speaks the eager protocol: it has given up everything before it joins.
    let joined = fixture.join(rejoin("b", &Named::new(), 7)).expect("it joins");
    assert_eq!(joined.generation, 8);
    assert_eq!(fixture.sync(&present("b", 8)), Ok(named("t", 3..5)));
    let c = fixture.beat(living("c", 8)).expect("it lives");
    assert_eq!(
        (c.assignment, fixture.group().state()),
        (Some(fixture.of("t", [2, 5])), State::Stable)
    );

    // The last one that speaks the new protocol leaves.
    let members: Vec<bool> = fixture.group().members().map(|(_, m)| m.classic.is_some()).collect();
    assert_eq!(members, [true, true, false]);
    let leavers = [("c".to_owned(), None), ("x".to_owned(), None)];
    let (answers, out) = fixture.leave(&leavers);
    assert_eq!(answers, [Ok(()), Err(Fault::UnknownMemberId)]);
    let classic = out.downgraded.expect("only classic members are left");
    assert_eq!(out.records.last().map(|record| &record.change), Some(&Change::Group(None)));
    assert_eq!((fixture.group.as_ref(), fixture.volatile.deadline()), (None, None));
    assert_eq!((classic.generation, classic.leader.as_deref()), (8, Some("a")));
    assert_eq!(classic.protocol.as_deref(), Some("cooperative-sticky"));
    let has = |at: usize| embedded::read_assignment(&classic.members[at].assignment);
    assert_eq!((has(0), has(1)), (Ok(named("t", 0..2)), Ok(named("t", 3..5))));
    assert_eq!(classic.members[0].session_ms, 10_000);
    // And upgrade again.
    fixture.upgrade(&classic).expect("it may");
    assert_eq!(fixture.group().epoch(), 8);
}

#[test]
fn what_cannot_go_over_stays() {
    let mut fixture = Fixture::new(&[("t", 6)]);
    let mut classic = two();
    classic.members[1].assignment = embedded::write_assignment(2, &named("t", 2..4)).into();
    let shared = UpgradeError::Shared { topic: "t".into(), partition: PartitionIndex(2) };
    assert_eq!(fixture.upgrade(&classic), Err(shared));
    classic.members[1].assignment = Arc::from(&[0u8, 1, 2][..]);
    assert!(matches!(fixture.upgrade(&classic), Err(UpgradeError::Unreadable { .. })));
    fixture.config.members_max = 1;
    assert_eq!(fixture.upgrade(&two()), Err(UpgradeError::TooLarge));
    fixture.config.migration = Migration::Downgrade;
    assert_eq!(fixture.upgrade(&two()), Err(UpgradeError::NotWanted));

    // A group that may not go back goes on as it is.
    let mut fixture = Fixture::new(&[("t", 6)]);
    fixture.config.migration = Migration::Upgrade;
    fixture.upgrade(&two()).expect("it may");
    fixture.beat(joining("c")).expect("it joins");
    let leave = Heartbeat { epoch: LEAVE_EPOCH, ..living("c", 8) };
    fixture.beat(leave).expect("it leaves");
    assert_eq!((fixture.group().members().len(), fixture.group().epoch()), (2, 9));
}

#[test]
fn classic_members_join_a_consumer_group_by_the_old_rules() {
    let mut fixture = Fixture::new(&[("t", 6)]);
    fixture.beat(joining("c")).expect("it joins");
    let nobody = || rejoin("", &Named::new(), -1);
    let Err(Fault::MemberIdRequired(id)) = fixture.join(nobody()) else { panic!("no id is given") };
    assert!(id.starts_with("c-"));
    assert!(fixture.last.is_empty());
    assert_eq!(fixture.join(rejoin(&id, &Named::new(), -1)).expect("it joins").generation, 2);
    let other = Join { protocol_type: "connect".into(), ..nobody() };
    assert_eq!(fixture.join(other), Err(Fault::InconsistentGroupProtocol));
    let mut other = rejoin("d", &Named::new(), -1);
    other.protocols[0].0 = "mine".into();
    assert_eq!(fixture.join(other), Err(Fault::InconsistentGroupProtocol), "nothing in common");
    let wrong = Some("range");
    let group = fixture.group.clone().expect("it is there");
    let mut volatile = std::mem::take(&mut fixture.volatile);
    let answer = classic::sync(&group, &mut volatile, fixture.inputs(), &present(&id, 2), wrong);
    assert_eq!(answer, Err(Fault::InconsistentGroupProtocol));
    fixture.volatile = volatile;

    // It never asks for its assignment: its own rebalance timeout ends it.
    fixture.wait(Duration::from_secs(5));
    assert_eq!(fixture.group().members().map(|(id, _)| &**id).collect::<Vec<_>>(), ["c"]);

    // A static one is given an id and keeps its place.
    let fixed =
        |member: &str| Join { instance: Some("i".into()), ..rejoin(member, &Named::new(), -1) };
    let first = fixture.join(fixed("")).expect("it joins").member;
    let second = fixture.join(fixed("")).expect("it takes over").member;
    assert!(first != second && first.starts_with("i-"));
    assert_eq!(fixture.join(fixed(&first)), Err(Fault::FencedInstanceId));
    assert_eq!(fixture.group().members().len(), 2);
    let by_instance = [(String::new(), Some("i".to_owned()))];
    assert_eq!(fixture.leave(&by_instance).0, [Ok(())]);
    assert_eq!(fixture.group().members().len(), 1);
}

/// A client of the classic protocol, cooperative or eager.
#[derive(Debug)]
struct Old {
    id: String,
    generation: i32,
    eager: bool,
    owned: Named,
    step: Step,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Step {
    Join,
    Sync,
    Live,
}

impl Old {
    fn work(&mut self, fixture: &mut Fixture) {
        match self.step {
            Step::Join => {
                if self.eager {
                    self.owned.clear();
                }
                match fixture.join(rejoin(&self.id, &self.owned, self.generation)) {
                    Ok(joined) => {
                        self.generation = joined.generation;
                        self.step = Step::Sync;
                    }
                    Err(Fault::UnknownMemberId) => self.start_over(),
                    Err(other) => panic!("{other:?}"),
                }
            }
            Step::Sync => match fixture.sync(&present(&self.id, self.generation)) {
                Ok(told) => {
                    let flat = |named: &Named| -> Vec<(String, PartitionIndex)> {
                        let all = named.iter();
                        all.flat_map(|(t, all)| all.iter().map(|p| (t.clone(), *p))).collect()
                    };
                    let (had, has) = (flat(&self.owned), flat(&told));
                    // A member that gave something up joins again at once.
                    let gave_up = had.iter().any(|one| !has.contains(one));
                    self.owned = told;
                    self.step = if gave_up { Step::Join } else { Step::Live };
                }
                Err(Fault::RebalanceInProgress) => self.step = Step::Join,
                Err(_) => self.start_over(),
            },
            Step::Live => match fixture.classic_beat(&present(&self.id, self.generation)) {
                Ok(()) => {}
                Err(Fault::RebalanceInProgress) => self.step = Step::Join,
                Err(_) => self.start_over(),
            },
        }
    }

    fn start_over(&mut self) {
        self.owned.clear();
        self.generation = -1;
        self.step = Step::Join;
    }
}

/// Members of both protocols, in any order, slowly or quickly: one owner at all times, and in the
/// end everything has one.
#[test]
fn both_protocols_share_a_group_safely() {
    kit::each_seed(300, |seed| {
        let random = kit::random(seed);
        let mut fixture = Fixture::new(&[("t", 1 + random.index(12) as i32)]);
        let mut new: BTreeMap<String, (i32, Partitions)> = BTreeMap::new();
        fixture.beat(joining("new-0")).expect("it joins");
        new.insert("new-0".into(), (0, Partitions::new()));
        let mut old: Vec<Old> = Vec::new();
        for round in 0..400 {
            fixture.wait(Duration::from_millis(200));
            if round < 200 && random.one_in(30) && old.len() + new.len() < 7 {
                let number = old.len() + new.len();
                if random.one_in(2) {
                    new.insert(format!("new-{number}"), (0, Partitions::new()));
                } else {
                    old.push(Old {
                        id: format!("old-{number}"),
                        generation: -1,
                        eager: random.one_in(2),
                        owned: Named::new(),
                        step: Step::Join,
                    });
                }
            }
            for old in &mut old {
                if random.one_in(3) {
                    old.work(&mut fixture);
                }
            }
            for (id, (epoch, owned)) in &mut new {
                if random.one_in(3) {
                    let beat = if *epoch == 0 {
                        joining(id)
                    } else {
                        Heartbeat { owned: Some(owned.clone()), ..living(id, *epoch) }
                    };
                    match fixture.beat(beat) {
                        Ok(replied) => {
                            *epoch = replied.epoch;
                            *owned = replied.assignment.unwrap_or_else(|| owned.clone());
                        }
                        Err(_) => (*epoch, *owned) = (0, Partitions::new()),
                    }
                }
            }
            let topic = fixture.of("t", [0]).into_keys().next().expect("there is one");
            check_owners(seed, topic, fixture.group(), &old, &new);
        }
        let owned: usize =
            old.iter().flat_map(|old| old.owned.values()).map(Vec::len).sum::<usize>()
                + new
                    .values()
                    .map(|(_, owned)| coordinator::group::assignor::count(owned))
                    .sum::<usize>();
        assert_eq!(fixture.group().state(), State::Stable, "seed {seed}: {old:?} {new:?}");
        let all = fixture.group().members().map(|(id, _)| fixture.group().target(id));
        let wanted: usize = all.map(|target| coordinator::group::assignor::count(&target)).sum();
        assert_eq!(owned, wanted, "seed {seed}");
    });
}

/// Removed members no longer count as owners, whatever they believe.
fn check_owners(
    seed: u64,
    topic: TopicId,
    group: &ConsumerGroup,
    old: &[Old],
    new: &BTreeMap<String, (i32, Partitions)>,
) {
    let mut owners: BTreeMap<PartitionIndex, &str> = BTreeMap::new();
    let of_old = old.iter().filter(|old| group.member(&old.id).is_some()).flat_map(|old| {
        old.owned.values().flatten().map(move |partition| (*partition, old.id.as_str()))
    });
    let of_new = new.iter().flat_map(|(id, (_, owned))| {
        owned.get(&topic).into_iter().flatten().map(move |partition| (*partition, id.as_str()))
    });
    for (partition, id) in of_old.chain(of_new) {
        if let Some(other) = owners.insert(partition, id) {
            panic!("seed {seed}: OneOwnerPerPartition: {other} and {id} have {partition}");
        }
    }
}
