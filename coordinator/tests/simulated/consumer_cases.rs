//! Consumer groups in the machine, case by case: beside classic ones, over failovers, and on the
//! way from one protocol to the other. Expectations are Kafka's.

mod charges;
mod crowds;
mod mixed;

use std::time::Duration;

use coordinator::group::assignor::Partitions;
use coordinator::group::consumer::config::Migration;
use coordinator::group::consumer::embedded::{self, Named};
use coordinator::group::consumer::heartbeat::{Heartbeat as Beat, HeartbeatReply};
use coordinator::group::consumer::patterns::{Found, GROUP_MAX, MACHINE_MAX};
use coordinator::group::consumer::times::{Bounds, Own};
use coordinator::group::consumer::topics::View;
use coordinator::group::consumer::{Fault, JOIN_EPOCH, LEAVE_EPOCH, Mutant};
use coordinator::group::records::Record;
use coordinator::group::request::*;
use coordinator::group::{Group, GroupConfig};
use coordinator::machine::Stored;
use engine::ids::PartitionIndex;
use engine::mutants::with;

use crate::groups::alone::*;
use crate::groups::topics::Table;

/// A machine, and the topics that it is shown.
struct Fixture {
    g: Alone,
    topics: Table,
}

impl Fixture {
    fn new() -> Fixture {
        let mut config = GroupConfig::default();
        // Each step takes effect at once.
        config.consumer.times.usual.assignment_interval = Duration::ZERO;
        Fixture::with(config)
    }

    fn with(config: GroupConfig) -> Fixture {
        Fixture { g: Alone::new(config), topics: Table::new(&[("t", 4), ("u", 2)]) }
    }

    fn beat(&mut self, beat: Beat) -> Result<HeartbeatReply, Fault> {
        self.beat_in("g", beat)
    }

    /// Resolves the regular expression if the machine has not seen it.
    fn beat_in(&mut self, group: &str, beat: Beat) -> Result<HeartbeatReply, Fault> {
        match self.beat_seeing(group, beat.clone(), self.topics.view()) {
            Err(Fault::PatternUnknown) => {
                let pattern = beat.pattern.clone().expect("it brought one");
                let found = self.topics.find(&pattern);
                self.beat_seeing(group, beat, self.topics.view().with(pattern.into(), found))
            }
            answer => answer,
        }
    }

    fn beat_seeing(
        &mut self,
        group: &str,
        beat: Beat,
        topics: View,
    ) -> Result<HeartbeatReply, Fault> {
        let asked = ConsumerHeartbeat { group: group.into(), beat, topics };
        match self.g.now(Request::ConsumerHeartbeat(Box::new(asked))) {
            Reply::ConsumerHeartbeat(answer) => answer,
            other => panic!("{other:?}"),
        }
    }

    /// The machine is shown the topics and settings, as it is when it is loaded.
    fn see(&mut self) {
        assert_eq!(self.g.now(Request::See(self.topics.view())), Reply::Seen);
    }

    fn classic_join(&mut self, join: Join) -> Joined {
        let token = self.g.join(Join { topics: self.topics.view(), ..join });
        self.g.joined(token).expect("answered at once")
    }

    fn classic_sync(&mut self, member: &str, generation: i32) -> Result<Named, GroupFault> {
        let sync = Sync {
            group: "g".into(),
            member: member.into(),
            generation,
            topics: self.topics.view(),
            ..Sync::default()
        };
        match self.g.now(Request::Sync(sync)) {
            Reply::Synced(synced) => {
                synced.map(|all| embedded::read_assignment(&all.assignment).expect("ours"))
            }
            other => panic!("{other:?}"),
        }
    }

    fn describe(
        &mut self,
    ) -> Result<coordinator::group::consumer::describe::Described, GroupFault> {
        match self.g.now(Request::DescribeConsumers(vec!["g".into()])) {
            Reply::ConsumersDescribed(mut all) => all.remove(0).1,
            other => panic!("{other:?}"),
        }
    }

    fn list(&mut self, list: List) -> Vec<(String, &'static str, &'static str, String)> {
        match self.g.now(Request::List(list)) {
            Reply::Listed(all) => all
                .into_iter()
                .map(|one| (one.group, one.state, one.group_type, one.protocol_type))
                .collect(),
            other => panic!("{other:?}"),
        }
    }

    fn fetch_as(&mut self, member: Option<(&str, i32)>) -> Result<Option<i64>, GroupFault> {
        let fetch = FetchOffsets {
            group: "g".into(),
            member: member.map(|(id, epoch)| (id.into(), epoch)),
            topics: Some(vec![("t".into(), vec![0])]),
            ..FetchOffsets::default()
        };
        match self.g.now(Request::FetchOffsets(vec![fetch])) {
            Reply::Offsets(mut all) => all
                .remove(0)
                .topics
                .map(|topics| topics[0].1[0].committed.as_ref().map(|committed| committed.offset)),
            other => panic!("{other:?}"),
        }
    }

    fn kinds(&self) -> Vec<&'static str> {
        let kind = |(_, group): (_, Group<'_>)| group.type_name();
        self.g.replicated.groups.iter().map(kind).collect()
    }

    /// A classic group of two that has assigned: ids of the leader and the other; generation 1.
    fn two_classic(&mut self) -> (String, String) {
        let (a, join_a) = self.g.enter(classic(&Named::new(), -1));
        let (b, join_b) = self.g.enter(classic(&Named::new(), -1));
        self.g.pass_ms(6_000);
        assert!(self.g.joined(join_a).is_some() && self.g.joined(join_b).is_some());
        let assignments = [(&a, 0..2), (&b, 2..4)].map(|(id, partitions)| {
            (id.clone(), embedded::write_assignment(1, &named(partitions)))
        });
        let sync = Sync {
            group: "g".into(),
            member: a.clone(),
            generation: 1,
            assignments: assignments.into(),
            ..Sync::default()
        };
        assert!(matches!(self.g.now(Request::Sync(sync)), Reply::Synced(Ok(_))));
        assert_eq!(self.classic_sync(&b, 1), Ok(named(2..4)));
        (a, b)
    }
}

fn named(partitions: impl IntoIterator<Item = i32>) -> Named {
    Named::from([("t".into(), partitions.into_iter().map(PartitionIndex).collect())])
}

/// A consumer of the classic protocol that shares topic "t" cooperatively.
fn classic(owned: &Named, generation: i32) -> Join {
    let mut said = subscription(&["t"]);
    said[1] = 2;
    let partitions = embedded::write_assignment(2, owned);
    said.extend(&partitions[2..partitions.len() - 4]);
    said.extend(generation.to_be_bytes());
    let protocols = vec![Protocol { name: "cooperative-sticky".into(), metadata: said }];
    Join { protocols, ..consumer() }
}

fn joining(member: &str) -> Beat {
    Beat {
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

fn living(member: &str, epoch: i32) -> Beat {
    Beat { epoch, rebalance_ms: None, topics: None, owned: None, ..joining(member) }
}

fn having(member: &str, epoch: i32, owned: &Partitions) -> Beat {
    Beat { owned: Some(owned.clone()), ..living(member, epoch) }
}

#[test]
fn members_share_and_go_on_after_a_failover() {
    let mut fixture = Fixture::new();
    let a = fixture.beat(joining("a")).expect("it joins");
    assert_eq!((a.epoch, a.assignment), (1, Some(fixture.topics.of("t", 0..4))));
    assert_eq!(fixture.beat(joining("b")).expect("it joins").assignment, Some(Partitions::new()));
    fixture.beat(living("a", 1)).expect("it lives");
    let before = format!("{:?}", fixture.g.replicated.groups);
    fixture.g.fail_over();
    assert_eq!(format!("{:?}", fixture.g.replicated.groups), before, "the log is the group");

    // a was revoking partitions: its timeout restarts in full, and is no longer than that.
    let kept = fixture.topics.of("t", 0..2);
    fixture.g.pass_ms(4_900);
    assert_eq!(fixture.beat(having("a", 1, &kept)).expect("it lives").epoch, 2);
    let b = fixture.beat(living("b", 2)).expect("it lives");
    assert_eq!(b.assignment, Some(fixture.topics.of("t", 2..4)));
    let described = fixture.describe().expect("it is there");
    assert_eq!((described.state, described.epoch, described.members.len()), ("Stable", 2, 2));
    assert_eq!(described.members[1].client_host, "/h");

    // A silent member expires, even if no request has arrived since a failover.
    fixture.g.fail_over();
    fixture.see();
    fixture.g.pass_ms(44_900);
    assert_eq!(fixture.describe().expect("it is there").members.len(), 2);
    fixture.g.pass_ms(200);
    let described = fixture.describe().expect("it is there");
    assert_eq!((described.state, described.members.len()), ("Empty", 0));
    assert_eq!(fixture.beat(living("a", 2)), Err(Fault::UnknownMemberId));
    assert_eq!(
        fixture.beat(joining("a")).expect("it joins").assignment.map(|all| all.len()),
        Some(1)
    );
}

/// A group of `a` on brokers whose sessions are of 6 to 60 seconds, usually the shortest.
fn with_own(own: Own) -> Fixture {
    let mut config = GroupConfig::default();
    config.consumer.times.min.session = Duration::from_secs(6);
    config.consumer.times.usual.session = Duration::from_secs(6);
    let mut fixture = Fixture::with(config);
    fixture.topics.set_own("g", own);
    fixture.topics.set_own("another", Own { session: Some(Duration::from_secs(9)), ..own });
    fixture.beat(joining("a")).expect("it joins");
    fixture
}

fn slow() -> Own {
    let (session, interval) = (Some(Duration::from_secs(60)), Some(Duration::from_secs(15)));
    Own { session, heartbeat_interval: interval, ..Own::default() }
}

#[test]
fn a_group_goes_by_its_own_times_and_is_told_when_they_change() {
    let mut fixture = with_own(slow());
    for _ in 0..3 {
        fixture.g.pass_ms(59_900);
        let told = fixture.beat(living("a", 1)).expect("its session is its group's");
        assert_eq!(told.interval, Duration::from_secs(15));
    }
    // The broker's setting applies from the next heartbeat on.
    fixture.topics.set_own("g", Own::default());
    fixture.g.pass_ms(59_900);
    let told = fixture.beat(living("a", 1)).expect("it was told 15 seconds");
    assert_eq!(told.interval, Duration::from_secs(5));
    fixture.g.pass_ms(5_900);
    fixture.beat(living("a", 1)).expect("it lives");
    fixture.g.pass_ms(6_100);
    assert_eq!(fixture.beat(living("a", 1)), Err(Fault::UnknownMemberId));

    // Values outside the broker's bounds are clamped.
    let (long, short) = (Duration::from_secs(100), Duration::from_secs(1));
    let own = Own { session: Some(long), heartbeat_interval: Some(short), ..Own::default() };
    let mut fixture = with_own(own);
    let told = fixture.beat(living("a", 1)).expect("it lives");
    assert_eq!(told.interval, Bounds::default().min.heartbeat_interval);
    fixture.g.pass_ms(59_900);
    fixture.beat(living("a", 1)).expect("it lives");
    fixture.g.pass_ms(60_100);
    assert_eq!(fixture.beat(living("a", 1)), Err(Fault::UnknownMemberId));
}

#[test]
fn a_machine_that_takes_over_does_not_end_what_it_does_not_know() {
    let after = |own: Own, sees: bool, millis: u64| {
        let mut fixture = with_own(own);
        fixture.g.fail_over();
        fixture.g.pass_ms(10);
        if sees {
            fixture.see();
        }
        fixture.g.pass_ms(millis);
        fixture.beat(living("a", 1)).map(|told| told.interval.as_secs())
    };
    let (gone, usual) = (Err(Fault::UnknownMemberId), Own::default());
    // The group's session timeout is longer than the broker's, but the machine has not seen it.
    assert_eq!(after(slow(), false, 15_000), Ok(15));
    assert_eq!(with(Some(Mutant::OwnTimesForgotten), || after(slow(), false, 15_000)), gone);
    assert_eq!(after(slow(), false, 60_000), gone, "the longest that there can be");
    // Once the machine sees the settings, each group has its own timeout.
    assert_eq!(after(slow(), true, 59_900), Ok(15));
    assert_eq!(after(usual, true, 5_900), Ok(5));
    assert_eq!(after(usual, true, 6_000), gone);
}

#[test]
fn members_who_come_at_once_share_a_target() {
    let mut fixture = Fixture::with(GroupConfig::default());
    let epochs = |fixture: &mut Fixture| {
        let described = fixture.describe().expect("it is there");
        (described.epoch, described.assignment_epoch)
    };
    let a = fixture.beat(joining("a")).expect("it joins");
    assert_eq!(a.assignment, Some(fixture.topics.of("t", 0..4)), "the first is assigned at once");
    for member in ["b", "c", "d"] {
        fixture.g.pass_ms(300);
        fixture.beat(joining(member)).expect("it joins");
    }
    assert_eq!(epochs(&mut fixture), (4, 1));
    fixture.g.pass_ms(99);
    fixture.beat(living("a", 1)).expect("it lives");
    assert_eq!(epochs(&mut fixture), (4, 1), "a second is not over");
    fixture.g.pass_ms(1);
    fixture.beat(living("a", 1)).expect("it lives");
    assert_eq!(epochs(&mut fixture), (4, 4));
    // A group with its own setting.
    fixture
        .topics
        .set_own("g", Own { assignment_interval: Some(Duration::ZERO), ..Own::default() });
    fixture.beat(joining("e")).expect("it joins");
    assert_eq!(epochs(&mut fixture), (5, 5));
}

/// `c` wants topic "large".
fn wanting_much(member: &str) -> Beat {
    Beat { topics: Some(vec!["large".into()]), ..joining(member) }
}

#[test]
fn what_one_batch_does_not_hold_is_refused_to_who_wants_it() {
    let fixture_with = |most: usize| {
        let mut fixture = Fixture::new();
        fixture.beat(joining("a")).expect("it joins");
        fixture.topics.set("large", 1_000);
        fixture.g.config.consumer.records_bytes_max = most;
        fixture
    };
    // Measure the size.
    let mut fixture = fixture_with(1 << 20);
    let before = fixture.g.log.len();
    fixture.beat(wanting_much("c")).expect("it joins");
    let len = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(0, Vec::len);
    let written = fixture.g.log[before..].iter();
    let bytes: usize = written.map(|(key, value)| len(key) + len(value) + 64).sum();
    assert!(bytes > 4_000, "four bytes a partition");

    let mut fixture = fixture_with(bytes);
    let all = fixture.topics.of("large", 0..1_000);
    assert_eq!(fixture.beat(wanting_much("c")).expect("just as much").assignment, Some(all));
    let mut fixture = fixture_with(bytes - 1);
    let described = fixture.describe().expect("it is there");
    let before = fixture.g.log.len();
    assert_eq!(fixture.beat(wanting_much("c")), Err(Fault::GroupTooLarge));
    assert_eq!(
        (fixture.g.log.len(), fixture.describe().expect("it is there")),
        (before, described)
    );
    // The other members continue, and so does one that wants less.
    assert_eq!(fixture.beat(living("a", 1)).expect("it lives").epoch, 1);
    assert_eq!(fixture.beat(living("c", 1)), Err(Fault::UnknownMemberId));
    fixture.beat(joining("b")).expect("it joins");
}

/// How many members there are after the session of a static one that went away, whose successor was
/// refused because it wants too much.
fn left_after_a_refused_return() -> usize {
    let mut fixture = Fixture::new();
    fixture.topics.set("large", 1_000);
    fixture.beat(joining("a")).expect("it joins");
    let named = |beat: Beat| Beat { instance: Some("i".into()), ..beat };
    fixture.beat(named(joining("s"))).expect("it joins");
    fixture.beat(named(living("s", -2))).expect("it goes away for a while");
    fixture.g.config.consumer.records_bytes_max = 3_000;
    assert_eq!(fixture.beat(named(wanting_much("s2"))), Err(Fault::GroupTooLarge));
    fixture.g.pass_ms(44_900);
    fixture.beat(living("a", 1)).expect("it lives");
    assert_eq!(fixture.describe().expect("it is there").members.len(), 2);
    fixture.g.pass_ms(200);
    fixture.beat(living("a", 1)).expect("it lives");
    fixture.describe().expect("it is there").members.len()
}

#[test]
fn who_could_not_be_replaced_keeps_its_place_for_its_session() {
    assert_eq!(left_after_a_refused_return(), 1);
    assert_eq!(
        with(Some(Mutant::RefusedPlaceForgotten), left_after_a_refused_return),
        2,
        "for ever"
    );
}

#[test]
fn a_target_that_is_made_later_is_refused_to_who_wants_it_all_the_same() {
    let epochs = |fixture: &mut Fixture| {
        let described = fixture.describe().expect("it is there");
        (described.epoch, described.assignment_epoch)
    };
    let late = || {
        let mut fixture = Fixture::with(GroupConfig::default());
        fixture.g.config.consumer.records_bytes_max = 3_000;
        fixture.beat(joining("a")).expect("it joins");
        fixture.topics.set("large", 1_000);
        fixture.g.pass_ms(300);
        let joined = fixture.beat(wanting_much("c")).map(|told| told.epoch);
        for _ in 0..3 {
            fixture.g.pass_ms(1_000);
            fixture.beat(living("a", 1)).expect("it lives");
        }
        (joined, epochs(&mut fixture))
    };
    assert_eq!(late(), (Err(Fault::GroupTooLarge), (1, 1)));
    let (joined, epochs_then) = with(Some(Mutant::LateTargetUnchecked), late);
    assert!(joined.is_ok() && epochs_then == (2, 1), "{epochs_then:?}: it never gets anything");

    // A growing topic does not evict its consumers: they keep their assignments.
    let mut fixture = Fixture::new();
    fixture.g.config.consumer.records_bytes_max = 3_000;
    fixture.topics.set("large", 100);
    fixture.beat(wanting_much("a")).expect("it joins");
    fixture.topics.set("large", 1_000);
    let a = fixture.beat(living("a", 1)).expect("it lives");
    assert_eq!((a.epoch, a.assignment), (1, None));
    assert_eq!(epochs(&mut fixture), (2, 1));
    assert_eq!(fixture.beat(wanting_much("b")), Err(Fault::GroupTooLarge));
    let before = fixture.g.log.len();
    fixture.beat(living("a", 1)).expect("it lives");
    assert_eq!(fixture.g.log.len(), before);
}

#[test]
fn a_member_that_never_gives_up_is_out_also_after_a_failover() {
    let mut fixture = Fixture::new();
    fixture.beat(joining("a")).expect("it joins");
    fixture.beat(joining("b")).expect("it joins");
    fixture.beat(living("a", 1)).expect("it lives");
    fixture.g.fail_over();
    let all = fixture.topics.of("t", 0..4);
    for _ in 0..4 {
        fixture.g.pass_ms(1_200);
        fixture.beat(having("a", 1, &all)).expect("it lives");
    }
    fixture.g.pass_ms(300);
    assert_eq!(fixture.beat(having("a", 1, &all)), Err(Fault::UnknownMemberId));
    let b = fixture.beat(living("b", 2)).expect("it lives");
    assert_eq!((b.epoch, b.assignment), (3, Some(all)));
}

#[test]
fn quiet_heartbeats_write_nothing() {
    let mut fixture = Fixture::new();
    fixture.beat(joining("a")).expect("it joins");
    let end = fixture.g.log.len();
    for _ in 0..3 {
        fixture.g.pass_ms(5_000);
        assert_eq!(fixture.beat(living("a", 1)).expect("it lives").assignment, None);
    }
    assert_eq!(fixture.g.log.len(), end);
    fixture.topics.set("other", 3);
    assert_eq!(fixture.beat(living("a", 1)).expect("it lives").epoch, 1, "nothing to this group");
    fixture.topics.set("t", 5);
    let a = fixture.beat(living("a", 1)).expect("it lives");
    assert_eq!((a.epoch, a.assignment), (2, Some(fixture.topics.of("t", 0..5))));
}

#[test]
fn offsets_are_fenced_by_member_epochs() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.g.commit("", -1, 3), None, "nobody is there");
    assert_eq!(fixture.kinds(), ["classic"]);
    fixture.beat(joining("a")).expect("it joins");
    assert_eq!(fixture.kinds(), ["consumer"]);
    assert_eq!(fixture.fetch_as(None), Ok(Some(3)), "the offsets stay");
    assert_eq!(fixture.g.commit("a", 1, 10), None);
    assert_eq!(fixture.g.commit("", -1, 4), Some(GroupFault::UnknownMemberId));
    assert_eq!(fixture.g.commit("a", 2, 4), Some(GroupFault::StaleMemberEpoch));
    assert_eq!(fixture.g.commit("x", 1, 4), Some(GroupFault::UnknownMemberId));
    assert_eq!(fixture.fetch_as(Some(("a", 1))), Ok(Some(10)));
    assert_eq!(fixture.fetch_as(Some(("a", 0))), Err(GroupFault::StaleMemberEpoch));
    assert_eq!(fixture.fetch_as(Some(("x", 1))), Err(GroupFault::UnknownMemberId));

    // Before version 9 a commit cannot say which epoch it means.
    let old = |member: &str, generation| CommitOffsets {
        group: "g".into(),
        member: member.into(),
        generation,
        is_old: true,
        topics: vec![("t".into(), vec![OffsetOf { offset: 5, ..OffsetOf::default() }])],
        ..CommitOffsets::default()
    };
    for epoch in [0, 1, 2] {
        assert_eq!(fixture.g.commit_with(old("a", epoch)), Some(GroupFault::UnsupportedVersion));
    }
    assert_eq!(fixture.g.commit_with(old("x", 1)), Some(GroupFault::UnknownMemberId));
    assert_eq!(fixture.fetch_as(None), Ok(Some(10)), "nothing came of it");

    // b comes, and a gives up half: it may still commit in its old epoch what it kept.
    fixture.beat(joining("b")).expect("it joins");
    fixture.beat(living("a", 1)).expect("it lives");
    fixture.beat(having("a", 1, &fixture.topics.of("t", 0..2))).expect("it lives");
    assert_eq!(fixture.g.commit("a", 1, 11), None);
    let of = |partition| CommitOffsets {
        group: "g".into(),
        member: "a".into(),
        generation: 1,
        topics: vec![("t".into(), vec![OffsetOf { partition, ..OffsetOf::default() }])],
        ..CommitOffsets::default()
    };
    assert_eq!(fixture.g.commit_with(of(3)), Some(GroupFault::StaleMemberEpoch));
    assert_eq!(
        fixture.g.commit_with(CommitOffsets { generation: 2, ..of(3) }),
        None,
        "as in Kafka"
    );
    fixture.g.fail_over();
    assert_eq!(fixture.fetch_as(None), Ok(Some(11)));
    assert_eq!(fixture.g.commit("a", 1, 12), Some(GroupFault::StaleMemberEpoch), "topics not seen");
    assert_eq!(fixture.g.commit("a", 2, 12), None);
}

#[test]
fn offsets_are_deleted_and_expire_unless_they_are_in_use() {
    let mut fixture = Fixture::new();
    fixture.beat(joining("a")).expect("it joins");
    let of = |topic: &str| CommitOffsets {
        group: "g".into(),
        member: "a".into(),
        generation: 1,
        topics: vec![(topic.into(), vec![OffsetOf { offset: 5, ..OffsetOf::default() }])],
        ..CommitOffsets::default()
    };
    for topic in ["t", "u", "v"] {
        assert_eq!(fixture.g.commit_with(of(topic)), None);
    }
    let topics = vec![("t".into(), vec![0]), ("v".into(), vec![0])];
    let delete = Request::DeleteOffsets(DeleteOffsets { group: "g".into(), topics });
    let Reply::OffsetsDeleted(Ok(outcomes)) = fixture.g.now(delete) else { panic!("refused") };
    assert_eq!(outcomes[0].1, [(0, Some(GroupFault::GroupSubscribedToTopic))]);
    assert_eq!(outcomes[1].1, [(0, None)]);
    assert_eq!(fixture.g.fetch("v", 0), None);

    // Offsets of unconsumed topics expire in a live group. The rest expire with the members, and
    // finally the group does.
    let hour = 3_600_000;
    for _ in 0..(169 * 120) {
        fixture.g.pass_ms(30_000);
        fixture.beat(living("a", 1)).expect("it lives");
    }
    assert_eq!((fixture.g.fetch("u", 0), fixture.fetch_as(None)), (None, Ok(Some(5))));
    fixture.beat(living("a", LEAVE_EPOCH)).expect("it leaves");
    fixture.g.pass_ms(hour);
    assert_eq!(fixture.kinds(), [""; 0], "older than a week, and nobody is there");
    fixture.g.fail_over();
    assert_eq!(fixture.kinds(), [""; 0]);
}

#[test]
fn groups_of_both_kinds_are_listed_described_and_deleted() {
    let mut fixture = Fixture::new();
    fixture.beat(joining("a")).expect("it joins");
    fixture.g.enter(Join { group: "old".into(), ..consumer() });
    let consumer = ("g".to_owned(), "Stable", "consumer", "consumer".to_owned());
    let classic = ("old".to_owned(), "PreparingRebalance", "classic", "consumer".to_owned());
    assert_eq!(fixture.list(List::default()), [consumer.clone(), classic.clone()]);
    let types = |name: &str| List { types: vec![name.into()], ..List::default() };
    assert_eq!(fixture.list(types("Consumer")), std::slice::from_ref(&consumer));
    assert_eq!(fixture.list(types("classic")), [classic]);
    let stable = List { states: vec!["stable".into()], ..List::default() };
    assert_eq!(fixture.list(stable), [consumer]);

    let described = fixture.g.describe("g");
    assert_eq!((described.fault, described.state), (Some(GroupFault::OtherType), "Dead"));
    match fixture.g.now(Request::DescribeConsumers(vec!["old".into(), "".into()])) {
        Reply::ConsumersDescribed(all) => {
            assert_eq!(all[0].1, Err(GroupFault::OtherType));
            assert_eq!(all[1].1, Err(GroupFault::InvalidGroupId));
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(fixture.g.commit("a", 1, 7), None);
    assert_eq!(fixture.g.delete("g"), Some(GroupFault::NonEmptyGroup));
    fixture.beat(living("a", LEAVE_EPOCH)).expect("it leaves");
    assert_eq!(fixture.g.delete("g"), None);
    assert_eq!(fixture.kinds(), ["classic"]);
    assert_eq!(fixture.g.delete("g"), Some(GroupFault::GroupIdNotFound));
    assert_eq!(
        (fixture.fetch_as(None), fixture.beat(living("a", 1))),
        (Ok(None), Err(Fault::GroupIdNotFound))
    );
    fixture.g.fail_over();
    assert_eq!(fixture.kinds(), ["classic"]);
}

#[test]
fn a_classic_group_becomes_a_consumer_group_and_a_classic_one_again() {
    let mut fixture = Fixture::new();
    let (a, b) = fixture.two_classic();
    assert_eq!(fixture.g.commit(&a, 1, 10), None);
    let c = fixture.beat(joining("c")).expect("it joins");
    assert_eq!((c.epoch, c.assignment), (2, Some(Partitions::new())));
    assert_eq!((fixture.kinds(), fixture.fetch_as(None)), (vec!["consumer"], Ok(Some(10))));
    assert_eq!(fixture.g.heartbeat(&a, 1), Err(GroupFault::RebalanceInProgress));
    assert_eq!(fixture.g.commit(&a, 1, 11), None, "it goes on meanwhile");
    fixture.g.fail_over();

    // Each joins again; the last partition of one of them is for c.
    let mut owned = BTree::new();
    for (id, had) in [(&a, 0..2), (&b, 2..4)] {
        let had = named(had);
        let joined = fixture.classic_join(Join { member: id.clone(), ..classic(&had, 1) });
        let generation = joined.generation.expect("it joins");
        assert_eq!(generation.protocol.as_deref(), Some("cooperative-sticky"));
        assert!(generation.leader != *id && generation.members.is_empty());
        let has = fixture.classic_sync(id, generation.id).expect("it is told");
        if has != had {
            let again = Join { member: id.clone(), ..classic(&has, generation.id) };
            let generation = fixture.classic_join(again).generation.expect("it joins");
            assert_eq!(generation.id, 2);
            assert_eq!(fixture.classic_sync(id, 2), Ok(has.clone()));
        }
        owned.insert(id.clone(), has);
    }
    let c = fixture.beat(living("c", 2)).expect("it lives").assignment.expect("it is told");
    let count: usize = owned.values().flat_map(|all| all.values()).map(Vec::len).sum();
    assert_eq!((count, coordinator::group::assignor::count(&c)), (3, 1));
    assert_eq!(fixture.describe().expect("it is there").state, "Stable");

    // c leaves. The group becomes a classic group and rebalances.
    fixture.beat(living("c", LEAVE_EPOCH)).expect("it leaves");
    assert_eq!((fixture.kinds(), fixture.g.state()), (vec!["classic"], "PreparingRebalance"));
    assert_eq!(fixture.g.heartbeat(&b, 2), Err(GroupFault::RebalanceInProgress));
    assert_eq!(fixture.g.commit(&a, 2, 12), None);
    assert_eq!(fixture.fetch_as(None), Ok(Some(12)));
    let join_a = fixture.g.join(Join { member: a.clone(), ..classic(&owned[&a], 2) });
    assert_eq!(fixture.g.joined(join_a), None, "the other one is missing");
    let join_b = fixture.g.join(Join { member: b.clone(), ..classic(&owned[&b], 2) });
    let generation = fixture.g.joined(join_a).expect("all are there").generation.expect("it joins");
    assert_eq!((generation.id, &generation.leader, generation.members.len()), (3, &a, 2));
    assert!(fixture.g.joined(join_b).is_some());
    fixture.g.fail_over();
    assert_eq!(fixture.kinds(), ["classic"]);
    assert_eq!(fixture.g.heartbeat(&a, 2), Err(GroupFault::RebalanceInProgress), "still called");
}

type BTree = std::collections::BTreeMap<String, Named>;

#[test]
fn a_group_in_the_middle_of_a_rebalance_goes_over_and_who_waits_joins_again() {
    let mut fixture = Fixture::new();
    let (a, _) = fixture.two_classic();
    let waits = fixture.g.join(Join { member: a.clone(), ..classic(&named(0..2), 1) });
    assert_eq!(fixture.g.joined(waits), None);
    fixture.beat(joining("c")).expect("it joins");
    let answer = fixture.g.joined(waits).expect("answered");
    assert_eq!(answer.generation, Err(GroupFault::RebalanceInProgress));
    let again = fixture.classic_join(Join { member: a.clone(), ..classic(&named(0..2), 1) });
    assert!(again.generation.is_ok());
    fixture.g.pass_ms(20_000);
    assert_eq!(fixture.describe().expect("it is there").members.len(), 1, "c alone is within time");
}

#[test]
fn what_may_not_go_over_is_not_there() {
    let mut fixture = Fixture::new();
    let (a, _) = fixture.two_classic();
    let end = fixture.g.log.len();
    assert_eq!(fixture.beat(living("c", 1)), Err(Fault::GroupIdNotFound), "it does not join");
    let regex = Beat { pattern: Some("(".into()), ..joining("c") };
    assert!(matches!(fixture.beat(regex), Err(Fault::InvalidRegularExpression(_))));
    fixture.g.config.consumer.migration = Migration::Downgrade;
    assert_eq!(fixture.beat(joining("c")), Err(Fault::GroupIdNotFound));
    fixture.g.config.consumer.migration = Migration::Upgrade;
    assert_eq!(
        (fixture.g.heartbeat(&a, 1), fixture.g.log.len()),
        (Ok(()), end),
        "nothing came of it"
    );

    // Other kinds of members stay among themselves.
    let mut fixture = Fixture::new();
    fixture.g.enter(Join { protocol_type: "connect".into(), ..consumer() });
    assert_eq!(fixture.beat(joining("c")), Err(Fault::GroupIdNotFound));

    // A group that may not go back goes on as it is.
    let mut fixture = Fixture::new();
    fixture.g.config.consumer.migration = Migration::Upgrade;
    fixture.two_classic();
    fixture.beat(joining("c")).expect("it joins");
    fixture.beat(living("c", LEAVE_EPOCH)).expect("it leaves");
    assert_eq!(
        (fixture.kinds(), fixture.g.heartbeat("x", 1)),
        (vec!["consumer"], Err(GroupFault::UnknownMemberId))
    );
}

#[test]
fn an_empty_group_makes_room_for_the_other_kind() {
    let mut fixture = Fixture::new();
    fixture.beat(joining("c")).expect("it joins");
    assert_eq!(fixture.g.commit("c", 1, 5), None);
    let classic_one = Join { member: "x".into(), ..classic(&Named::new(), -1) };
    let generation = fixture.classic_join(classic_one.clone()).generation.expect("it joins");
    assert_eq!((generation.id, fixture.kinds()), (2, vec!["consumer"]));
    assert_eq!(fixture.g.leave(vec![Leaver { member: "x".into(), ..Leaver::default() }]), [None]);
    fixture.beat(living("c", LEAVE_EPOCH)).expect("it leaves");
    assert_eq!(fixture.classic_join(classic_one).generation, Err(GroupFault::UnknownMemberId));
    assert_eq!(fixture.kinds(), ["consumer"], "nothing came of it");
    let refused = Join { protocols: vec![], ..consumer() };
    let refused = fixture.classic_join(refused).generation;
    assert_eq!(refused, Err(GroupFault::InconsistentGroupProtocol));
    assert_eq!(fixture.kinds(), ["consumer"]);

    let (_, join) = fixture.g.enter(consumer());
    assert_eq!((fixture.kinds(), fixture.fetch_as(None)), (vec!["classic"], Ok(Some(5))));
    fixture.g.pass_ms(3_000);
    assert_eq!(fixture.g.joined(join).expect("it joins").generation.expect("it does").id, 1);
    fixture.g.fail_over();
    assert_eq!((fixture.kinds(), fixture.g.state()), (vec!["classic"], "Empty"));
    let c = fixture.beat(joining("c")).expect("it joins");
    assert_eq!(
        (c.epoch, fixture.kinds(), fixture.fetch_as(None)),
        (1, vec!["consumer"], Ok(Some(5)))
    );
    fixture.g.fail_over();
    assert_eq!(
        (fixture.kinds(), fixture.beat(living("c", 1)).map(|c| c.epoch)),
        (vec!["consumer"], Ok(1))
    );
}

#[test]
fn a_static_member_changes_its_protocol_in_place() {
    let mut fixture = Fixture::new();
    let mut fixed = classic(&Named::new(), -1);
    fixed.instance = Some("i".into());
    let (_, other) = fixture.g.enter(classic(&Named::new(), -1));
    let first = fixture.g.join(fixed.clone());
    fixture.g.pass_ms(6_000);
    assert!(fixture.g.joined(first).is_some() && fixture.g.joined(other).is_some());
    // The member restarts with the new protocol, without leaving first.
    let new = Beat { instance: Some("i".into()), ..joining("new") };
    fixture.beat(new).expect("it joins");
    assert_eq!(fixture.kinds(), ["consumer"]);
    assert_eq!(fixture.describe().expect("it is there").members.len(), 2);
    // And back: no member of the new protocol is left.
    let back = fixture.classic_join(fixed);
    assert!(back.member.starts_with("i-"), "{back:?}");
    let generation = back.generation.expect("it joins").id;
    assert_eq!(fixture.kinds(), ["classic"]);
    assert_eq!(fixture.g.describe("g").members.len(), 2);
    let sync = fixture.classic_sync(&back.member, generation);
    assert_eq!(sync, Err(GroupFault::RebalanceInProgress));
}

#[test]
fn whatever_is_cut_off_the_log_is_a_log() {
    let mut fixture = Fixture::new();
    let (a, _) = fixture.two_classic();
    fixture.beat(joining("c")).expect("it joins");
    fixture.beat(Beat { pattern: Some("u|t".into()), ..joining("d") }).expect("it joins");
    fixture
        .classic_join(Join { member: a, ..classic(&named(0..2), 1) })
        .generation
        .expect("it joins");
    fixture.beat(living("d", LEAVE_EPOCH)).expect("it leaves");
    fixture.beat(living("c", LEAVE_EPOCH)).expect("it leaves");
    let log = fixture.g.log.clone();
    for end in 0..=log.len() {
        let mut fixture = Fixture::new();
        fixture.g.log = log[..end].to_vec();
        fixture.g.fail_over();
        for (key, value) in &fixture.g.log {
            let record: Record = Stored::load(key.as_deref(), value.as_deref()).expect("ours");
            assert!(!matches!(record, Record::Unknown(_)));
        }
        fixture.g.pass_ms(120_000);
        let c = fixture.beat(joining("n")).expect("it joins");
        assert_eq!(c.assignment, Some(fixture.topics.of("t", 0..4)), "cut after {end}");
    }
}

fn matching(member: &str, pattern: &str) -> Beat {
    Beat { topics: None, pattern: Some(pattern.into()), ..joining(member) }
}

#[test]
fn a_member_may_join_with_stale_matches_if_its_broker_says_so() {
    let mut fixture = Fixture::new();
    let early = fixture.topics.view().with("t.*".into(), fixture.topics.find("t.*"));
    fixture.topics.set("t2", 1);
    fixture.see();
    fixture.beat_seeing("g", matching("a", "t.*"), early.taking_stale(true)).expect("it joins");
}

#[test]
fn each_expression_in_use_is_looked_for_once_when_topics_come() {
    let mut fixture = Fixture::new();
    // A member's new pattern is resolved against the current topics.
    let view = fixture.topics.view();
    let unknown = Err(Fault::PatternUnknown);
    assert_eq!(fixture.beat_seeing("g", matching("a", "t.*"), view.clone()), unknown);
    let early = view.with("t.*".into(), fixture.topics.find("t.*"));
    fixture.topics.set("t2", 1);
    fixture.see();
    assert_eq!(fixture.beat_seeing("g", matching("a", "t.*"), early), unknown);
    fixture.beat(matching("a", "t.*")).expect("it joins");
    fixture
        .beat_seeing("g", matching("b", "t.*"), fixture.topics.view())
        .expect("the group knows it");
    fixture.beat_in("h", matching("a", "t.*")).expect("it joins");
    fixture.beat_in("h", matching("b", "u")).expect("it joins");
    fixture.beat_in("i", joining("a")).expect("it joins");

    for failed_over in [false, true] {
        if failed_over {
            fixture.g.fail_over();
        }
        let name = if failed_over { "t4" } else { "t3" };
        fixture.topics.set(name, 1);
        let Reply::Patterns(used) = fixture.g.now(Request::Patterns(fixture.topics.view())) else {
            panic!("another reply");
        };
        let used = std::collections::BTreeSet::from_iter(used.into_iter().flat_map(|it| it.1));
        assert_eq!(used, ["t.*".into(), "u".into()].into());
        let found = used.into_iter().map(|text| (text.clone(), fixture.topics.find(&text)));
        let found = std::sync::Arc::new(found.collect());
        assert_eq!(fixture.g.now(Request::Matches(found)), Reply::Seen);
        for group in ["g", "h"] {
            fixture.beat_in(group, matching("a", "t.*")).expect("it joins again");
            let Some(Group::Consumer(group)) = fixture.g.replicated.groups.get(group) else {
                panic!("another kind");
            };
            assert!(group.subscribed().contains(name));
        }
    }
}

#[test]
fn the_groups_of_a_partition_share_room_for_expressions() {
    let mut fixture = Fixture::new();
    let groups = MACHINE_MAX.patterns / GROUP_MAX.patterns;
    for at in 0..MACHINE_MAX.patterns {
        let (group, member) = (format!("g{}", at % groups), format!("m{at}"));
        fixture.beat_in(&group, matching(&member, &format!("t|x{at}"))).expect("there is room");
    }
    assert_eq!(fixture.beat_in("h", matching("a", "t")), Err(Fault::TooManyPatterns));
    fixture.beat_in("h", joining("a")).expect("it has none");
    fixture.beat_in("g0", living("m0", LEAVE_EPOCH)).expect("it leaves");
    fixture.beat_in("h", matching("b", "t")).expect("there is room again");

    // The same for the topics that the patterns match.
    let mut fixture = Fixture::new();
    let names = (0..GROUP_MAX.names).map(|at| format!("{at:x}"));
    let topics = Ok(std::sync::Arc::new(names.collect()));
    let found = Found { topics, ..fixture.topics.find("t") };
    let mut beat = |group: &str| {
        let view = fixture.topics.view().with(".*".into(), found.clone());
        fixture.beat_seeing(group, matching("a", ".*"), view)
    };
    for at in 0..MACHINE_MAX.names / GROUP_MAX.names {
        beat(&format!("g{at}")).expect("there is room");
    }
    assert_eq!(beat("h"), Err(Fault::TooManyPatterns));
}

#[test]
fn members_may_name_so_many_topics_together() {
    let mut fixture = Fixture::new();
    let beat = |number: usize, list: usize| Beat {
        topics: Some((0..10_000).map(|at| format!("{list}-{at}")).collect()),
        ..joining(&format!("m{number}"))
    };
    for number in 0..10 {
        fixture.beat(beat(number, number)).unwrap();
    }
    assert_eq!(fixture.beat(beat(10, 10)).unwrap_err(), Fault::TooManyTopics);
    // Members with the same subscription cost nothing extra.
    fixture.beat(beat(11, 9)).unwrap();
    assert_eq!(fixture.describe().unwrap().members.len(), 11);
}
