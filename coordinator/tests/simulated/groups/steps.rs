//! One thing at a time: what each kind of heartbeat does.

use std::time::Duration;

use coordinator::group::assignor::{Assignor, Partitions};
use coordinator::group::consumer::heartbeat::{Heartbeat, HeartbeatReply, heartbeat};
use coordinator::group::consumer::patterns::{Amount, GROUP_MAX};
use coordinator::group::consumer::records::{Change, Record};
use coordinator::group::consumer::{
    AWAY_EPOCH, ConsumerConfig, ConsumerContext, ConsumerGroup, Effects, Fault, JOIN_EPOCH,
    LEAVE_EPOCH, State, Volatile, expiry,
};
use coordinator::machine::Moment;
use engine::ids::{PartitionIndex, TopicId};
use engine::time::{Instant, Timestamp};

use super::topics::Table;

/// One group on one broker, without faults.
#[derive(Default)]
pub struct Fixture {
    pub topics: Table,
    pub patterns_max: Amount,
    pub config: ConsumerConfig,
    pub group: Option<ConsumerGroup>,
    pub volatile: Volatile,
    pub now: Instant,
    pub random: u64,
    pub last: Vec<Record>,
}

impl Fixture {
    pub fn new(topics: &[(&str, i32)]) -> Fixture {
        let mut fixture = Fixture { patterns_max: GROUP_MAX, ..Fixture::default() };
        // Each step takes effect at once.
        fixture.config.times.usual.assignment_interval = Duration::ZERO;
        topics.iter().for_each(|(name, partitions)| fixture.topics.set(name, *partitions));
        fixture
    }

    pub fn inputs(&mut self) -> ConsumerContext<'_> {
        self.random += 1;
        let wall = Timestamp(77);
        let at = Moment { now: self.now, wall, ages_by: wall, random: [self.random, 5] };
        let (config, patterns_max) = (&self.config, self.patterns_max);
        ConsumerContext {
            config,
            times: config.times.usual,
            topics: &self.topics,
            patterns_max,
            at,
        }
    }

    pub fn keep(&mut self, out: Effects) {
        for record in &out.records {
            ConsumerGroup::apply(&mut self.group, &record.change);
        }
        self.last = out.records;
    }

    pub fn beat(&mut self, beat: Heartbeat) -> Result<HeartbeatReply, Fault> {
        let (mut out, mut volatile) = (Effects::default(), std::mem::take(&mut self.volatile));
        let group = self.group.take();
        let name = "group".into();
        let answer = heartbeat(&name, group.as_ref(), &mut volatile, self.inputs(), beat, &mut out);
        (self.group, self.volatile) = (group, volatile);
        self.keep(out);
        answer
    }

    pub fn wait(&mut self, time: Duration) {
        self.now = self.now.after(time);
        let Some(group) = self.group.take() else { return };
        let (mut out, mut volatile) = (Effects::default(), std::mem::take(&mut self.volatile));
        expiry::expire(&"group".into(), &group, &mut volatile, self.inputs(), &mut out);
        (self.group, self.volatile) = (Some(group), volatile);
        self.keep(out);
    }

    pub fn group(&self) -> &ConsumerGroup {
        self.group.as_ref().expect("it is there")
    }

    fn id(&self, topic: &str) -> TopicId {
        use coordinator::group::consumer::topics::Topics;
        self.topics.by_name(topic).expect("it is there").0
    }

    pub fn of(&self, topic: &str, partitions: impl IntoIterator<Item = i32>) -> Partitions {
        let all = partitions.into_iter().map(PartitionIndex).collect();
        Partitions::from([(self.id(topic), all)])
    }
}

/// A member that joins and wants `t`.
pub fn joining(member: &str) -> Heartbeat {
    Heartbeat {
        member: member.into(),
        epoch: JOIN_EPOCH,
        instance: None,
        rack: None,
        rebalance_ms: Some(5_000),
        topics: Some(vec!["t".into()]),
        pattern: None,
        assignor: None,
        owned: Some(Partitions::new()),
        client_id: "c".into(),
        client_host: "/h".into(),
    }
}

/// A plain heartbeat.
pub fn living(member: &str, epoch: i32) -> Heartbeat {
    Heartbeat { epoch, rebalance_ms: None, topics: None, owned: None, ..joining(member) }
}

fn having(member: &str, epoch: i32, owned: &Partitions) -> Heartbeat {
    Heartbeat { owned: Some(owned.clone()), ..living(member, epoch) }
}

#[test]
fn a_second_member_waits_for_what_the_first_gives_up() {
    let mut fixture = Fixture::new(&[("t", 4)]);
    let a = fixture.beat(joining("a")).expect("it joins");
    let all = fixture.of("t", 0..4);
    assert_eq!((a.epoch, a.assignment), (1, Some(all.clone())));
    assert_eq!(fixture.group().state(), State::Stable);
    let kinds: Vec<&str> = fixture.last.iter().map(|record| kind(&record.change)).collect();
    assert_eq!(kinds, ["member", "group", "target", "target epoch", "current"]);

    // Without a change there is nothing to return and nothing to write.
    let quiet = fixture.beat(having("a", 1, &all)).expect("it lives");
    assert_eq!((quiet.epoch, quiet.assignment), (1, None));
    assert!(fixture.last.is_empty());

    let b = fixture.beat(joining("b")).expect("it joins");
    assert_eq!((b.epoch, b.assignment), (2, Some(Partitions::new())), "nothing is free yet");
    assert_eq!(fixture.group().state(), State::Reconciling);
    let kept = fixture.of("t", 0..2);
    let a = fixture.beat(living("a", 1)).expect("it lives");
    assert_eq!((a.epoch, a.assignment), (1, Some(kept.clone())), "give up the rest first");
    let a = fixture.beat(having("a", 1, &all)).expect("it lives");
    assert_eq!((a.epoch, a.assignment), (1, None), "it has not yet");
    assert_eq!(fixture.beat(living("b", 2)).expect("it lives").assignment, None);
    let a = fixture.beat(having("a", 1, &kept)).expect("it lives");
    assert_eq!((a.epoch, a.assignment), (2, None), "it has arrived");
    let rest = fixture.of("t", 2..4);
    let b = fixture.beat(living("b", 2)).expect("it lives");
    assert_eq!((b.epoch, b.assignment), (2, Some(rest)));
    assert_eq!(fixture.group().state(), State::Stable);
}

fn kind(change: &Change) -> &'static str {
    match change {
        Change::Group(_) => "group",
        Change::PartitionMetadata(_) => "partition metadata",
        Change::Member(..) => "member",
        Change::TargetEpoch(_) => "target epoch",
        Change::Target(..) => "target",
        Change::Current(..) => "current",
        Change::Pattern(..) => "pattern",
    }
}

#[test]
fn old_epochs_are_fenced_but_for_an_answer_that_got_lost() {
    let mut fixture = Fixture::new(&[("t", 4)]);
    fixture.beat(joining("a")).expect("it joins");
    fixture.beat(joining("b")).expect("it joins");
    let kept = fixture.of("t", 0..2);
    fixture.beat(living("a", 1)).expect("it lives");
    fixture.beat(having("a", 1, &kept)).expect("it lives");
    // The response (epoch 2) got lost: it comes again with 1, and has nothing that it must not
    // have.
    let again = fixture.beat(having("a", 1, &fixture.of("t", [1]))).expect("it is believed");
    assert_eq!(again.epoch, 2);
    let fenced = Err(Fault::FencedMemberEpoch { epoch: 2, received: 1 });
    assert_eq!(
        fixture.beat(having("a", 1, &fixture.of("t", 0..3))),
        fenced,
        "2 is not its any more"
    );
    assert_eq!(fixture.beat(living("a", 1)), fenced, "it does not say what it has");
    let ahead = Err(Fault::FencedMemberEpoch { epoch: 2, received: 3 });
    assert_eq!(fixture.beat(having("a", 3, &kept)), ahead);
    assert_eq!(fixture.beat(living("x", 1)), Err(Fault::UnknownMemberId));
    // A fenced member joins again under its id, without anything.
    let back = fixture.beat(joining("a")).expect("it joins again");
    assert_eq!((back.epoch, back.assignment), (2, Some(kept)));
    assert_eq!(Fixture::new(&[]).beat(living("a", 1)), Err(Fault::GroupIdNotFound));
}

#[test]
fn silence_and_slowness_end_a_membership() {
    let mut fixture = Fixture::new(&[("t", 4)]);
    fixture.beat(joining("a")).expect("it joins");
    fixture.wait(Duration::from_secs(30));
    fixture.beat(joining("b")).expect("it joins");
    fixture.wait(Duration::from_secs(14));
    assert_eq!(fixture.group().members().len(), 2);
    fixture.wait(Duration::from_secs(1));
    assert_eq!(fixture.group().members().len(), 1, "a was silent for 45 s");
    assert_eq!(fixture.group().state(), State::Assigning);
    let b = fixture.beat(living("b", 2)).expect("it lives");
    assert_eq!((b.epoch, b.assignment), (3, Some(fixture.of("t", 0..4))));

    // c joins; b sends heartbeats but never revokes anything.
    fixture.beat(joining("c")).expect("it joins");
    for _ in 0..4 {
        fixture.beat(having("b", 3, &fixture.of("t", 0..4))).expect("it lives");
        fixture.wait(Duration::from_secs(1));
    }
    assert_eq!(fixture.group().members().len(), 2);
    fixture.wait(Duration::from_secs(1));
    assert_eq!(fixture.beat(living("b", 3)), Err(Fault::UnknownMemberId), "5 s were its own limit");
    let c = fixture.beat(living("c", 4)).expect("it lives");
    assert_eq!(c.assignment, Some(fixture.of("t", 0..4)));
    // The last one leaves: the group is there, and empty.
    fixture.beat(living("c", LEAVE_EPOCH)).expect("it leaves");
    assert_eq!((fixture.group().state(), fixture.volatile.deadline()), (State::Empty, None));
    assert_eq!(fixture.beat(living("c", LEAVE_EPOCH)), Err(Fault::UnknownMemberId));
}

#[test]
fn a_machine_that_takes_over_gives_everybody_a_whole_time() {
    let mut fixture = Fixture::new(&[("t", 4)]);
    fixture.beat(joining("a")).expect("it joins");
    fixture.beat(joining("b")).expect("it joins");
    fixture.beat(living("a", 1)).expect("it lives");
    fixture.wait(Duration::from_secs(4));
    fixture.volatile = Volatile::default();
    let group = fixture.group.clone().expect("it is there");
    fixture.volatile.take_up(&group, &fixture.config.times.usual, fixture.now);
    assert_eq!(fixture.volatile.deadline(), Some(fixture.now.after(Duration::from_secs(5))));
    fixture.wait(Duration::from_secs(5));
    assert_eq!(fixture.group().members().map(|(id, _)| &**id).collect::<Vec<_>>(), ["b"]);
}

#[test]
fn a_static_member_keeps_its_place() {
    let mut fixture = Fixture::new(&[("t", 4)]);
    let named = |member: &str, beat: fn(&str) -> Heartbeat| Heartbeat {
        instance: Some("i".into()),
        ..beat(member)
    };
    let a = fixture.beat(named("a", joining)).expect("it joins");
    fixture.beat(joining("b")).expect("it joins");
    assert_eq!(fixture.beat(named("a2", joining)), Err(Fault::UnreleasedInstanceId));
    let other = Heartbeat { instance: Some("i".into()), ..living("b", 2) };
    assert_eq!(fixture.beat(other), Err(Fault::FencedInstanceId));
    let unknown = Heartbeat { instance: Some("j".into()), ..living("a", a.epoch) };
    assert_eq!(fixture.beat(unknown), Err(Fault::UnknownMemberId));

    // The member leaves during a revocation: those partitions are free, and it keeps the rest.
    fixture.beat(named("a", |id| living(id, 1))).expect("it lives");
    let away = fixture.beat(named("a", |id| living(id, AWAY_EPOCH))).expect("it goes");
    assert_eq!(away.epoch, AWAY_EPOCH);
    assert_eq!(
        fixture.beat(living("b", 2)).expect("it lives").assignment,
        Some(fixture.of("t", 2..4))
    );
    let epoch = fixture.group().epoch();
    let back = fixture.beat(named("a2", joining)).expect("it is back");
    assert_eq!((back.epoch, back.assignment), (2, Some(fixture.of("t", 0..2))));
    assert_eq!(fixture.group().epoch(), epoch, "nobody had to move");
    assert_eq!(fixture.group().static_member("i").map(|id| &**id), Some("a2"));
    assert_eq!(fixture.beat(named("a", |id| living(id, 2))), Err(Fault::FencedInstanceId));
    assert_eq!(fixture.group().members().len(), 2);
    let nameless = Fault::InvalidRequest("only a static member leaves to come back");
    assert_eq!(fixture.beat(living("b", AWAY_EPOCH)), Err(nameless));

    // It goes away and does not come back: its session ends.
    fixture.beat(named("a2", |id| living(id, AWAY_EPOCH))).expect("it goes");
    fixture.wait(Duration::from_secs(44));
    fixture.beat(living("b", 2)).expect("it lives");
    fixture.wait(Duration::from_secs(2));
    assert_eq!(
        fixture.beat(living("b", 2)).expect("it lives").assignment,
        Some(fixture.of("t", 0..4))
    );
}

#[test]
fn requests_that_contradict_themselves_change_nothing() {
    let mut fixture = Fixture::new(&[("t", 4)]);
    let join = || joining("a");
    let bad = [
        Heartbeat { rebalance_ms: None, ..join() },
        Heartbeat { owned: None, ..join() },
        Heartbeat { owned: Some(fixture.of("t", [1])), ..join() },
        Heartbeat { topics: None, ..join() },
        Heartbeat { instance: Some(String::new()), ..join() },
        Heartbeat { rack: Some(String::new()), ..join() },
        Heartbeat { member: String::new(), ..living("", 1) },
        Heartbeat { member: "x".repeat(40_000), ..join() },
        living("a", -3),
    ];
    for beat in bad {
        let answer = fixture.beat(beat.clone());
        assert!(matches!(answer, Err(Fault::InvalidRequest(_))), "{beat:?}: {answer:?}");
    }
    let answer = fixture.beat(Heartbeat { assignor: Some("mine".into()), ..join() });
    assert_eq!(answer, Err(Fault::UnsupportedAssignor("uniform, range".into())));
    let answer = fixture.beat(Heartbeat { pattern: Some("(".into()), ..join() });
    assert!(matches!(answer, Err(Fault::InvalidRegularExpression(_))), "{answer:?}");
    assert_eq!(fixture.group, None);
    assert_eq!(fixture.volatile.deadline(), None);

    fixture.config.members_max = 1;
    let given = fixture.beat(Heartbeat { member: String::new(), ..join() }).expect("it joins");
    assert_eq!(given.member.len(), 22, "it was given an id: {}", given.member);
    assert_eq!(fixture.beat(joining("b")), Err(Fault::GroupMaxSizeReached));
}

#[test]
fn the_assignor_that_most_prefer_is_used() {
    let mut fixture = Fixture::new(&[("t", 4), ("u", 4)]);
    fixture.config.assignors = vec![Assignor::Uniform, Assignor::Range];
    let both = |member: &str, assignor: &str| Heartbeat {
        topics: Some(vec!["t".into(), "u".into()]),
        assignor: Some(assignor.into()),
        ..joining(member)
    };
    fixture.beat(both("a", "range")).expect("it joins");
    assert_eq!(fixture.group().describe(&fixture.config).unwrap().assignor, "range");
    fixture.beat(both("b", "uniform")).expect("it joins");
    assert_eq!(
        fixture.group().describe(&fixture.config).unwrap().assignor,
        "uniform",
        "the broker's first"
    );
    fixture.beat(both("c", "range")).expect("it joins");
    let described = fixture.group().describe(&fixture.config).unwrap();
    assert_eq!((described.assignor, described.state, described.epoch), ("range", "Reconciling", 3));
    assert_eq!((described.assignment_epoch, described.members.len()), (3, 3));
    let c = &described.members[2];
    assert_eq!((c.id.as_str(), c.epoch, c.assignment.len()), ("c", 3, 0));
    let mut last = fixture.of("t", [3]);
    last.extend(fixture.of("u", [3]));
    assert_eq!(c.target, last);
}

#[test]
fn patterns_find_topics_that_come_later() {
    let mut fixture = Fixture::new(&[("t", 1), ("other", 1)]);
    let join = Heartbeat { topics: None, pattern: Some("t.*".into()), ..joining("a") };
    let a = fixture.beat(join).expect("it joins");
    assert_eq!(a.assignment, Some(fixture.of("t", [0])));
    assert!(
        fixture.group().subscribed().contains("t")
            && !fixture.group().subscribed().contains("other")
    );
    fixture.topics.set("t2", 2);
    let later = fixture.beat(living("a", 1)).expect("it lives");
    let mut both = fixture.of("t", [0]);
    both.extend(fixture.of("t2", 0..2));
    assert_eq!((later.epoch, later.assignment), (2, Some(both)));
    // Its own kind of topics are gone: so is what the pattern stood for.
    let names = Heartbeat { pattern: Some(String::new()), ..joining("a") };
    let names = Heartbeat { epoch: 2, owned: Some(fixture.of("t", [0])), ..names };
    fixture.beat(names).expect("it lives");
    assert!(fixture.last.iter().any(|r| matches!(r.change, Change::Pattern(_, None))));
    assert!(!fixture.group().subscribed().contains("t2"));
}

#[test]
fn patterns_have_as_much_room_as_there_is() {
    let mut fixture = Fixture::new(&[("t0", 1), ("t1", 1), ("u", 1)]);
    fixture.patterns_max = Amount { patterns: 2, names: 4 };
    let with = |member: &str, pattern: &str| Heartbeat {
        topics: None,
        pattern: Some(pattern.into()),
        ..joining(member)
    };
    fixture.beat(with("a", "t.*")).expect("it joins");
    fixture.beat(with("b", "t.*")).expect("it is the same");
    let before = fixture.group().clone();
    assert_eq!(fixture.beat(with("c", ".*")), Err(Fault::TooManyPatterns), "five names");
    assert_eq!(*fixture.group(), before);
    fixture.beat(with("c", ".[1u]?")).expect("four names");
    assert_eq!(fixture.group().patterns(), fixture.patterns_max);
    assert_eq!(fixture.beat(with("d", "x")), Err(Fault::TooManyPatterns), "a third one");
    fixture.beat(joining("d")).expect("it has none");

    // A topic that does not fit is left out, and no member is refused because of it.
    fixture.topics.set("t2", 1);
    let a = fixture.beat(living("a", 1)).expect("it lives");
    assert!(!fixture.group().subscribed().contains("t2"));
    // A member that goes makes room.
    fixture.beat(living("c", LEAVE_EPOCH)).expect("it leaves");
    fixture.topics.set("t3", 1);
    fixture.beat(living("a", a.epoch)).expect("it lives");
    assert!(
        fixture.group().subscribed().contains("t2") && fixture.group().subscribed().contains("t3")
    );
}

#[test]
fn topics_that_grow_and_go_begin_new_epochs() {
    let mut fixture = Fixture::new(&[("t", 1)]);
    fixture.beat(joining("a")).expect("it joins");
    fixture.topics.set("unrelated", 1);
    assert_eq!(fixture.beat(living("a", 1)).expect("it lives").epoch, 1);
    fixture.topics.grow("t");
    let a = fixture.beat(living("a", 1)).expect("it lives");
    assert_eq!((a.epoch, a.assignment), (2, Some(fixture.of("t", 0..2))));
    fixture.topics.delete("t");
    let a = fixture.beat(living("a", 2)).expect("it lives");
    assert_eq!(a.assignment, Some(Partitions::new()));
}

#[test]
fn offsets_may_be_committed_by_those_who_have_the_partition() {
    let mut fixture = Fixture::new(&[("t", 4)]);
    fixture.beat(joining("a")).expect("it joins");
    let topic = fixture.id("t");
    let (first, last) = (PartitionIndex(0), PartitionIndex(3));
    fixture.beat(joining("b")).expect("it joins");
    fixture.beat(living("a", 1)).expect("it lives");
    let group = fixture.group();
    assert_eq!(group.check_commit("a", 1, false), Ok(()));
    assert_eq!(group.may_commit("a", 1, [(Some(topic), last)]), Ok(()), "while it gives it up");
    let ahead = Err(Fault::StaleMemberEpoch { epoch: 1, received: 2 });
    assert_eq!(group.check_commit("a", 2, false), ahead);
    assert_eq!(group.check_commit("x", 1, false), Err(Fault::UnknownMemberId));
    assert_eq!(group.check_commit("", -1, false), Err(Fault::UnknownMemberId), "it has members");
    fixture.beat(having("a", 1, &fixture.of("t", 0..2))).expect("it lives");
    let group = fixture.group();
    assert_eq!(group.check_commit("a", 1, false), Ok(()));
    assert_eq!(
        group.may_commit("a", 1, [(Some(topic), first)]),
        Ok(()),
        "its own since then (KIP-1251)"
    );
    let stale = Err(Fault::StaleMemberEpoch { epoch: 2, received: 1 });
    assert_eq!(group.may_commit("a", 1, [(Some(topic), last)]), stale);
    assert_eq!(group.check_fetch(Some("a"), 1), stale);
    assert_eq!((group.check_fetch(Some("a"), 2), group.check_fetch(None, -1)), (Ok(()), Ok(())));
    fixture.beat(living("a", LEAVE_EPOCH)).expect("it leaves");
    fixture.beat(living("b", LEAVE_EPOCH)).expect("it leaves");
    assert_eq!(fixture.group().check_commit("", -1, false), Ok(()), "nobody is in it");
}
