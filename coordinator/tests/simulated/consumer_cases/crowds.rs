//! Consumer groups that are made to cost much: many members, long names, many topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use coordinator::group::Groups;
use coordinator::group::assignor::{Assignor, Consumer};
use coordinator::group::config::MEMBERS_MAX;
use coordinator::group::consumer::names::GROUP_WISHES_MAX;
use coordinator::group::consumer::records::{Change, GroupValue};
use coordinator::group::consumer::{self, ConsumerGroup, DEPARTURE_BYTES_MAX, describe};
use coordinator::machine::{Footprint, Machine};
use engine::ids::TopicId;

use super::*;

/// Bytes of a long name of a group.
const LONG: usize = 32_000;
/// Members of such a group whose three tombstones each are within [`DEPARTURE_BYTES_MAX`].
const FEW: usize = DEPARTURE_BYTES_MAX / (3 * LONG);

pub fn bytes(fixture: &Fixture) -> usize {
    Groups::sizes(&fixture.g.replicated, &fixture.g.volatile, std::ops::Bound::Unbounded)
        .map(|(_, bytes)| bytes)
        .sum()
}

fn group<'d>(fixture: &'d Fixture, name: &str) -> &'d ConsumerGroup {
    match fixture.g.replicated.groups.get(name) {
        Some(Group::Consumer(group)) => group,
        _ => panic!("no consumer group"),
    }
}

/// Creates a group with a long name, and says which.
fn crowd(fixture: &mut Fixture, number: usize, members: usize) -> String {
    let name = format!("{number:0LONG$}");
    for member in 0..members {
        fixture.beat_in(&name, joining(&member.to_string())).expect("it joins");
    }
    name
}

#[test]
fn members_that_are_due_together_go_batch_by_batch() {
    for (groups, members) in [(1, 200), (40, 5)] {
        let mut fixture = Fixture::new();
        let names: Vec<_> =
            (0..groups).map(|number| crowd(&mut fixture, number, members)).collect();
        fixture.g.fail_over();
        fixture.see();
        fixture.g.pass_ms(61_000);
        assert!(names.iter().all(|name| group(&fixture, name).members().len() == 0));
    }
}

#[test]
fn one_request_takes_out_no_more_members_than_a_batch_holds() {
    let mut fixture = Fixture::new();
    let name = crowd(&mut fixture, 0, FEW + 2);
    let members = (0..FEW + 2).map(|at| Leaver { member: at.to_string(), ..Leaver::default() });
    fixture.g.now(Request::Leave(Leave {
        group: name.clone(),
        members: members.collect(),
        ..Leave::default()
    }));
    assert_eq!(group(&fixture, &name).members().len(), 1);
}

#[test]
fn a_group_becomes_a_classic_one_only_if_a_batch_holds_that() {
    // The group has two tombstones of its own.
    for (members, kind) in [(FEW - 1, "classic"), (FEW, "consumer")] {
        let mut fixture = Fixture::new();
        let name = crowd(&mut fixture, 0, 1);
        for at in 0..members {
            let join = Join {
                group: name.clone(),
                member: format!("c{at}"),
                ..classic(&Named::new(), -1)
            };
            fixture.classic_join(join).generation.expect("it joins");
        }
        fixture.beat_in(&name, living("0", LEAVE_EPOCH)).expect("it leaves");
        assert_eq!(fixture.kinds(), [kind]);
    }
}

#[test]
fn classic_members_vote_among_the_protocols_that_all_of_them_speak() {
    let mut fixture = Fixture::new();
    fixture.beat(joining("new")).expect("it joins");
    for (names, joins) in [("xxab", true), ("xba", true), ("yba", true), ("xy", false)] {
        let join = classic(&Named::new(), -1);
        let protocol = |name: char| Protocol { name: name.into(), ..join.protocols[0].clone() };
        let protocols = names.chars().map(protocol).collect();
        let joined = fixture.classic_join(Join { member: names.into(), protocols, ..join });
        assert_eq!(joined.generation.is_ok(), joins, "{names}");
    }
    fixture.beat(living("new", LEAVE_EPOCH)).expect("it leaves");
    let Some(Group::Classic(Some(value))) = fixture.g.replicated.groups.get("g") else {
        panic!("another kind")
    };
    assert_eq!(value.protocol.as_deref(), Some("b"));
}

#[test]
fn equal_lists_of_names_are_kept_once() {
    let mut fixture = Fixture::new();
    let name = crowd(&mut fixture, 0, 2);
    let list = |id| &*group(&fixture, &name).member(id).expect("it joined").topics;
    assert!(std::ptr::eq(list("0"), list("1")));
}

#[test]
fn subscriptions_that_differ_have_a_limit_together_also_when_a_pattern_grows() {
    const MEMBERS: usize = 50;
    const MATCHED: usize = GROUP_WISHES_MAX / MEMBERS - 1;
    // A member with one name joins while its pattern stands for so many topics.
    let join = |fixture: &mut Fixture, member: usize, own: usize, matched: usize| {
        fixture.topics.set("t", 4);
        let topics = Ok(Arc::new((0..matched).map(|at| format!("p{at}")).collect()));
        let found = Found { topics, ..fixture.topics.find("p.*") };
        let beat =
            Beat { topics: Some(vec![own.to_string()]), ..matching(&member.to_string(), "p.*") };
        fixture.beat_seeing("g", beat, fixture.topics.view().with("p.*".into(), found))?;
        Ok(group(fixture, "g").patterns().names)
    };
    let (mut unlike, mut alike) = (Fixture::new(), Fixture::new());
    for member in 0..MEMBERS {
        assert_eq!(join(&mut unlike, member, member, 1), Ok(1));
        assert_eq!(join(&mut alike, member, 0, 1), Ok(1));
    }
    assert_eq!(join(&mut unlike, 0, 100, MATCHED + 1), Ok(1));
    assert_eq!(join(&mut unlike, 0, 101, MATCHED), Ok(MATCHED));
    assert_eq!(join(&mut unlike, MEMBERS, 0, MATCHED), Err(Fault::TooManyTopics));
    assert_eq!(join(&mut alike, MEMBERS, 0, MATCHED + 1), Ok(MATCHED + 1));
    assert_eq!(join(&mut alike, 0, 1, MATCHED + 1), Err(Fault::TooManyTopics));
}

#[test]
fn a_group_that_has_used_up_its_epochs_is_refused_until_it_is_deleted() {
    let mut f = Fixture::new();
    let value = GroupValue { epoch: i32::MAX - 1, topics_hash: 0, created: None };
    let record = consumer::Record { group: "g".into(), change: Change::Group(Some(value)) };
    f.g.log.push(Record::Consumer(record).store());
    f.g.fail_over();
    assert_eq!(f.beat(joining("a")).unwrap().epoch, i32::MAX);
    assert!(matches!(f.beat(joining("b")), Err(Fault::InvalidRequest(_))));
    // The end of a session begins an epoch, too.
    f.g.pass_ms(600_000);
    f.g.now(Request::Delete(vec!["g".into()]));
    assert!(f.beat(joining("b")).unwrap().epoch < 3);
}

#[test]
fn partitions_that_a_member_does_not_give_up_stay_in_the_footprint() {
    let mut f = Fixture::new();
    f.topics = Table::new(&[("t", 1_000)]);
    let epoch = f.beat(joining("a")).unwrap().epoch;
    let before = bytes(&f);
    let unsubscribed = Beat { epoch, topics: Some(Vec::new()), owned: None, ..joining("a") };
    assert_eq!(f.beat(unsubscribed).unwrap().assignment, Some(Partitions::new()));
    assert!(bytes(&f) > before * 9 / 10);
}

#[test]
fn a_departure_reads_no_subscription_of_those_who_stay() {
    let mut f = Fixture::new();
    f.beat(joining("a")).unwrap();
    let owned: Named = (0..49_000).map(|n| (format!("{n:x}"), Vec::new())).collect();
    let begun = std::time::Instant::now();
    for _ in 0..10 {
        let id = f.classic_join(classic(&Named::new(), -1)).member;
        assert!(f.classic_join(Join { member: id, ..classic(&owned, -1) }).generation.is_ok());
    }
    let join = begun.elapsed() / 10;
    // The fastest of several, because the machine may be busy.
    let departures = (0..10).map(|_| {
        let begun = std::time::Instant::now();
        f.beat(Beat { epoch: LEAVE_EPOCH, ..joining("a") }).unwrap();
        f.beat(joining("a")).unwrap();
        begun.elapsed()
    });
    let departure = departures.min().unwrap();
    assert!(departure < join, "{departure:?} against {join:?}");
}

#[test]
fn a_member_that_takes_another_s_place_leaves_no_pattern_behind() {
    let mut f = Fixture::new();
    let fixed = |member| Beat { instance: Some("i".into()), ..joining(member) };
    f.beat(fixed("a")).unwrap();
    f.beat(Beat { epoch: consumer::AWAY_EPOCH, ..fixed("a") }).unwrap();
    f.beat(Beat { pattern: Some("u.*".into()), ..joining("b") }).unwrap();
    f.beat(fixed("b")).unwrap();
    let Some(Group::Consumer(group)) = f.g.replicated.groups.get("g") else {
        panic!("no such group")
    };
    assert_eq!(group.pattern_texts().count(), 0);
}

#[test]
fn a_crowd_stops_at_the_limit_and_is_not_converted() {
    let mut f = Fixture::new();
    let join = |n: usize| Join { takes_member_id: false, ..consumer_of(&[&n.to_string()]) };
    for n in 0..MEMBERS_MAX {
        let token = f.g.join(join(n));
        assert!(f.g.joined(token).is_none(), "member {n} waits for the others");
    }
    let token = f.g.join(join(0));
    assert_eq!(f.g.joined(token).unwrap().generation, Err(GroupFault::GroupMaxSizeReached));
    // GroupTooLarge would say that the conversion was carried out first.
    assert_eq!(f.beat(joining("a")), Err(Fault::GroupIdNotFound));
}

#[test]
fn each_protocol_of_a_member_is_charged() {
    let mut f = Fixture::new();
    let protocols = (0..100).map(|n| Protocol { name: n.to_string(), metadata: Vec::new() });
    let join = Join { protocols: protocols.collect(), takes_member_id: false, ..consumer() };
    let charged = Groups::growth(&f.g.replicated, &f.g.volatile, &Request::Join(join.clone()));
    f.g.join(join);
    assert!(charged.min(bytes(&f)) > 100 * 200);
}

#[test]
fn absent_static_members_count_towards_the_limit() {
    let mut f = Fixture::new();
    let lasting = |n: usize| Join { session_ms: 1_800_000, ..fixed(&n.to_string()) };
    let first = f.g.join(lasting(0));
    f.g.pass_ms(10_000);
    assert!(f.g.joined(first).is_some());
    for n in 1..MEMBERS_MAX {
        f.g.join(lasting(n));
    }
    let token = f.g.join(lasting(MEMBERS_MAX));
    let refused = f.g.joined(token).map(|it| it.generation);
    assert_eq!(refused, Some(Err(GroupFault::GroupMaxSizeReached)));
}

#[test]
fn a_long_protocol_name_counts_in_descriptions_and_in_a_stored_generation() {
    use coordinator::group::PROTOCOL_NAME_BYTES_MAX;
    let mut f = Fixture::new();
    let protocols =
        vec![Protocol { name: "p".repeat(PROTOCOL_NAME_BYTES_MAX), metadata: Vec::new() }];
    let join = |n: usize| Join { protocols: protocols.clone(), ..fixed(&n.to_string()) };
    let tokens = Vec::from_iter((0..20).map(|n| f.g.join(join(n))));
    f.g.pass_ms(7_000);
    let generation = f.g.joined(tokens[0]).unwrap().generation.unwrap();
    f.g.sync(&generation.leader, generation.id, &[]);
    assert!(f.g.describe("g").size() > PROTOCOL_NAME_BYTES_MAX);
    let leaver = |n: usize| Leaver { instance: Some(n.to_string()), ..Leaver::default() };
    f.g.leave((1..20).map(leaver).collect());
    let before = bytes(&f);
    f.g.fail_over();
    assert!((20 * PROTOCOL_NAME_BYTES_MAX..=before).contains(&bytes(&f)));
}

#[test]
fn a_string_that_a_heartbeat_omits_pays_for_no_other() {
    let mut f = Fixture::new();
    let epoch = f.beat(Beat { instance: Some("i".repeat(LONG)), ..joining("a") }).unwrap().epoch;
    let beat = Beat { epoch, rack: Some("r".repeat(LONG)), ..joining("a") };
    let topics = View::default();
    let request = ConsumerHeartbeat { group: "g".into(), beat: beat.clone(), topics };
    let request = Request::ConsumerHeartbeat(request.into());
    let (before, charged) = (bytes(&f), Groups::growth(&f.g.replicated, &f.g.volatile, &request));
    f.beat(beat).unwrap();
    assert!((LONG..=charged).contains(&(bytes(&f) - before)));
}

/// Processor time of some work in milliseconds, give or take a tick. A busy machine does not change it.
fn cost(work: impl FnOnce()) -> u64 {
    let so_far = || {
        let text = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux");
        text.split(' ').next().and_then(|it| it.parse::<u64>().ok()).expect("nanoseconds")
    };
    let before = so_far();
    work();
    (so_far() - before) / 1_000_000
}

/// Commits 10,000 partitions of a topic that nobody is subscribed to.
fn commit_many(f: &mut Fixture, member: &str, generation: i32) {
    let all = (0..10_000).map(|partition| OffsetOf { partition, ..OffsetOf::default() });
    let (group, member, topics) = ("g".into(), member.into(), vec![("u".into(), all.collect())]);
    let commit = CommitOffsets { group, member, generation, topics, ..CommitOffsets::default() };
    assert_eq!(f.g.commit_with(commit), None);
}

#[test]
fn a_commit_looks_for_its_member_once() {
    let [short, long] = [2, LONG].map(|width| {
        let (mut f, name) = (Fixture::new(), |n: usize| format!("{n:0width$}"));
        let epoch = (0..40).fold(0, |_, n| f.beat(joining(&name(n))).unwrap().epoch);
        cost(|| (0..3).for_each(|_| commit_many(&mut f, &name(39), epoch)))
    });
    assert!(long < 2 * short + 30, "{long} ms against {short} ms");
}

#[test]
fn expiry_reads_the_subscriptions_once_for_many_offsets() {
    let [few, many] = [1, 2_000].map(|members| {
        let (offsets_retention, offsets_retention_check) = (Duration::ZERO, Duration::from_secs(1));
        let config =
            GroupConfig { offsets_retention, offsets_retention_check, ..Default::default() };
        let mut f = Fixture::with(config);
        let epoch = f.beat(joining("a")).unwrap().epoch;
        commit_many(&mut f, "a", epoch);
        (1..members).for_each(|n| drop(f.beat(joining(&n.to_string())).unwrap()));
        let cost = cost(|| f.g.pass_ms(2_000));
        assert_eq!(f.g.fetch("u", 9_999), None);
        cost
    });
    assert!(many < 2 * few + 60, "{many} ms against {few} ms");
}

#[test]
fn members_that_subscribe_alike_cost_the_range_assignor_no_more_than_the_other() {
    let topics =
        BTreeMap::from_iter((1..=5_000u128).map(|n| (TopicId::from_bytes(n.to_be_bytes()), 1)));
    let (ids, wanted) =
        (Vec::from_iter((0..2_000).map(|n| n.to_string())), topics.keys().copied().collect());
    let before = Partitions::new();
    let member = |id| Consumer { id, instance: None, topics: &wanted, before: &before };
    let members = Vec::from_iter(ids.iter().map(|id| member(id)));
    let [uniform, range] = Assignor::ALL.map(|it| cost(|| drop(it.assign(&members, &topics))));
    assert!(range < 2 * uniform + 60, "{range} ms against {uniform} ms");
}

#[test]
fn a_list_that_members_share_counts_for_each_and_is_described_only_so_often() {
    const LIST: usize = 30 * (LONG + 1);
    let mut f = Fixture::new();
    let topics = Some(Vec::from_iter((0..30).map(|n| format!("{n:0LONG$}"))));
    for n in 0..20 {
        let beat = Beat { topics: topics.clone(), ..joining(&n.to_string()) };
        let request =
            ConsumerHeartbeat { group: "g".into(), beat: beat.clone(), topics: View::default() };
        let charged = Groups::growth(
            &f.g.replicated,
            &f.g.volatile,
            &Request::ConsumerHeartbeat(request.into()),
        );
        let before = bytes(&f);
        f.beat(beat).unwrap();
        assert!((LIST..=charged).contains(&(bytes(&f) - before)));
    }
    let with_names =
        f.describe().unwrap().members.iter().filter(|it| !it.topics.is_empty()).count();
    assert_eq!(with_names, describe::NAMES_BYTES_MAX / LIST);
}

#[test]
fn a_description_stops_at_its_limit() {
    let mut f = Fixture::with(GroupConfig::default());
    let long = |n: usize| Beat {
        rack: Some("r".repeat(LONG)),
        client_id: "c".repeat(LONG),
        ..joining(&n.to_string())
    };
    let few = describe::BYTES_MAX / (2 * LONG + 1_000);
    (0..few).for_each(|n| drop(f.beat(long(n)).unwrap()));
    assert_eq!(f.describe().unwrap().members.len(), few);
    (few..few + 30).for_each(|n| drop(f.beat(long(n)).unwrap()));
    assert_eq!(f.describe().err(), Some(GroupFault::AnswerFull));
}

#[test]
fn a_long_group_name_counts_for_each_member_and_offset() {
    let (mut f, group) = (Fixture::new(), "g".repeat(LONG));
    let mut grows = |request: Request, least: usize| {
        let (before, charged) =
            (bytes(&f), Groups::growth(&f.g.replicated, &f.g.volatile, &request));
        f.g.ask(request);
        assert!(charged.min(bytes(&f) - before) >= least * (LONG - 255));
    };
    for n in 0..3 {
        let offset = OffsetOf { partition: n, ..OffsetOf::default() };
        let topics = vec![("t".into(), vec![offset])];
        let commit =
            CommitOffsets { group: group.clone(), generation: -1, topics, ..Default::default() };
        grows(Request::CommitOffsets(commit), 1);
        grows(Request::Join(Join { group: format!("{group}1"), ..fixed(&n.to_string()) }), 3);
        let (beat, topics) = (joining(&n.to_string()), View::default());
        let beat = ConsumerHeartbeat { group: format!("{group}2"), beat, topics };
        grows(Request::ConsumerHeartbeat(beat.into()), 3);
    }
}

#[test]
fn a_leaver_does_not_compare_its_expression_with_that_of_each_member() {
    let [short, long] = [1, 4_000].map(|length| {
        let mut f = Fixture::with(GroupConfig::default());
        let ids = |kind| (0..800).map(move |n| format!("{kind}{n}"));
        for kind in ["a", "b"] {
            let pattern = format!("(?x){}{kind}", " ".repeat(length));
            ids(kind).for_each(|id| drop(f.beat(matching(&id, &pattern)).unwrap()));
        }
        let leavers = ids("b").map(|member| Leaver { member, ..Leaver::default() }).collect();
        let cost = cost(|| drop(f.g.leave(leavers)));
        assert_eq!(group(&f, "g").pattern_texts().count(), 1);
        cost
    });
    assert!(long < 2 * short + 30, "{long} ms against {short} ms");
}

#[test]
fn each_topic_of_an_assignment_counts_with_its_nodes() {
    let names = Vec::from_iter((0..200).map(|number| format!("t{number}")));
    let mut f = Fixture::new();
    f.topics = Table::new(&Vec::from_iter(names.iter().map(|name| (&**name, 1))));
    f.beat(Beat { topics: Some(names), ..joining("a") }).unwrap();
    // A real broker took about 500 bytes for each.
    assert!(bytes(&f) > 200 * 500, "{}", bytes(&f));
}

#[test]
fn a_heartbeat_pays_for_the_topics_that_its_expression_has_come_to_match() {
    let mut f = Fixture::new();
    let by_pattern = Beat { topics: None, pattern: Some("late.*".into()), ..joining("a") };
    let beat = living("a", f.beat(by_pattern).unwrap().epoch);
    f.topics.set("late", 1_000);
    f.see();
    let found = [("late.*".into(), f.topics.find("late.*"))];
    f.g.now(Request::Matches(Arc::new(found.into())));
    f.g.pass_ms(2_000);
    let topics = f.topics.view();
    let request = ConsumerHeartbeat { group: "g".into(), beat: beat.clone(), topics };
    let request = Request::ConsumerHeartbeat(request.into());
    let (before, charged) = (bytes(&f), Groups::growth(&f.g.replicated, &f.g.volatile, &request));
    f.beat(beat).unwrap();
    assert!((50_000..=charged).contains(&(bytes(&f) - before)), "{charged}");
    assert_eq!(Groups::growth(&f.g.replicated, &f.g.volatile, &request), 0, "it pays once");
}

#[test]
fn another_assignor_adds_nothing_that_was_not_counted() {
    let sizes = ["uniform", "range"].map(|assignor| {
        let mut f = Fixture::new();
        let names = Vec::from_iter((0..50).map(|n| n.to_string()));
        names.iter().for_each(|name| f.topics.set(name, 10));
        for member in &names[..10] {
            let (topics, assignor) = (Some(names.clone()), Some(assignor.into()));
            let before = bytes(&f);
            f.beat(Beat { topics, assignor, ..joining(member) }).unwrap();
            assert!(before == 0 || bytes(&f) < before + 5_000, "the first pays for the partitions");
        }
        bytes(&f)
    });
    assert_eq!(sizes[0], sizes[1]);
}

#[test]
fn a_member_that_is_refused_leaves_no_deadline() {
    let mut f = Fixture::new();
    f.beat(Beat { topics: Some(vec!["u".into()]), ..joining("a") }).unwrap();
    let fixed = |owned| Join { instance: Some("i".into()), ..classic(&owned, -1) };
    f.classic_join(fixed(Named::new())).generation.expect("it joins");
    // Its successor would have to revoke partitions.
    f.beat(joining("b")).unwrap();
    f.g.config.consumer.records_bytes_max = 0;
    let refused = f.classic_join(Join { rebalance_ms: 1, ..fixed(named(0..4)) });
    assert!(refused.generation.is_err());
    assert!(Groups::deadline(&f.g.volatile) > Some(f.g.now.after(Duration::from_secs(1))));
}

#[test]
fn no_growth_of_topics_stops_the_heartbeats_of_a_group() {
    let mut last = Vec::new();
    for size in (1..120).step_by(3) {
        for by_pattern in [false, true] {
            let mut f = Fixture::new();
            f.g.config.consumer.records_bytes_max = 4_000;
            f.topics.set("large", 1);
            let mut epoch = f.beat(matching("a", "l.*")).expect("it joins").epoch;
            match by_pattern {
                true => (0..size).for_each(|n| f.topics.set(&format!("l{n:030}"), 1)),
                false => f.topics.set("large", 10 * size),
            }
            let found = [("l.*".into(), f.topics.find("l.*"))];
            f.see();
            f.g.now(Request::Matches(Arc::new(found.into())));
            let mut has = 1;
            for _ in 0..3 {
                let told = f.beat(living("a", epoch));
                let told = told.unwrap_or_else(|fault| panic!("{size}, {by_pattern}: {fault}"));
                has = told.assignment.map_or(has, |all| all.values().map(|it| it.len()).sum());
                epoch = told.epoch;
            }
            last.push(has);
        }
    }
    assert_eq!(last[..4], [10, 2, 40, 5], "what fits is assigned");
    assert_eq!(last[last.len() - 2..], [1, 1], "the rest is put off");
}

#[test]
fn a_member_that_is_accepted_between_two_targets_gets_its_partitions() {
    let sizes = (10..1_000).step_by(10).filter(|size| {
        let mut f = Fixture::with(GroupConfig::default());
        f.g.config.consumer.records_bytes_max = 4_000;
        f.topics.set("large", *size);
        f.beat(joining("a")).expect("it joins");
        let Ok(joined) = f.beat(wanting_much("b")) else { return false };
        f.g.pass_ms(2_000);
        assert!(f.beat(living("b", joined.epoch)).unwrap().assignment.is_some(), "{size}");
        true
    });
    assert!((20..40).contains(&sizes.count()));
}

#[test]
fn the_topics_of_the_last_generation_count_while_its_members_change() {
    let (mut f, names) = (Fixture::new(), Vec::from_iter((0..9_000).map(|n| n.to_string())));
    let (member, _) = f.g.enter(consumer_of(&Vec::from_iter(names.iter().map(String::as_str))));
    f.g.pass_ms(3_100);
    // An id that nobody uses keeps the next rebalance open.
    f.g.join(consumer());
    f.g.join(Join { member, ..consumer() });
    assert_eq!(f.g.state(), "PreparingRebalance");
    assert!(bytes(&f) > 8 * names.len(), "{}", bytes(&f));
}

#[test]
fn a_long_member_id_counts_in_both_kinds_of_group() {
    let mut f = Fixture::new();
    f.beat(joining("a")).expect("it joins");
    f.classic_join(Join { member: "m".repeat(LONG), ..classic(&Named::new(), -1) });
    let before = bytes(&f);
    f.beat(living("a", -1)).expect("it leaves");
    assert_eq!(f.kinds(), ["classic"]);
    assert!(before.min(bytes(&f)) > 3 * LONG, "{before}, {}", bytes(&f));
}

/// The expectations are the answers of Kafka 4.4.
#[test]
fn only_a_transaction_commits_without_an_epoch_while_there_are_members() {
    let mut f = Fixture::new();
    f.beat(joining("a")).expect("it joins");
    let (group, topics) = ("g".into(), vec![("t".into(), vec![OffsetOf::default()])]);
    let old =
        CommitOffsets { group, generation: -1, topics, transactional: true, ..Default::default() };
    let outcomes = [f.g.commit("a", -1, 1), f.g.commit_with(old)];
    assert_eq!(outcomes, [Some(GroupFault::StaleMemberEpoch), None]);
    f.beat(living("a", -1)).expect("it leaves");
    assert_eq!(f.g.commit("", -1, 1), None);
}

#[test]
fn a_commit_behind_the_sweep_keeps_its_group() {
    let (offsets_retention, offsets_retention_check) =
        (Duration::from_secs(2), Duration::from_secs(3));
    let mut f = Fixture::with(GroupConfig {
        offsets_retention,
        offsets_retention_check,
        ..Default::default()
    });
    let epoch = f.beat(joining("a")).expect("it joins").epoch;
    // With one more, the last step has room for the group's tombstones.
    f.g.commit("a", epoch, 1);
    commit_many(&mut f, "a", epoch);
    f.beat(living("a", -1)).expect("it leaves");
    while f.g.fetch("u", 0).is_some() {
        f.g.pass_ms(1);
    }
    assert!(f.g.fetch("u", 9_999).is_some(), "the sweep takes several steps");
    let (group, topics) = ("g".into(), vec![("u".into(), vec![OffsetOf::default()])]);
    f.g.commit_with(CommitOffsets { group, generation: -1, topics, ..Default::default() });
    f.g.pass_ms(1_000);
    assert_eq!((f.g.fetch("u", 9_999), f.kinds()), (None, vec!["consumer"]));
}

#[test]
fn an_evicted_classic_member_returns_once_it_owns_nothing() {
    let mut f = Fixture::new();
    f.beat(joining("a")).expect("it joins");
    let joins = |owned| {
        f.classic_join(Join { member: "b".into(), ..classic(&owned, 1) }).generation.is_ok()
    };
    assert_eq!([named(0..1), Named::new()].map(joins), [false, true]);
}

#[test]
fn a_static_member_returns_to_a_full_group() {
    let mut f = Fixture::new();
    f.g.config.consumer.members_max = 1;
    for beat in [joining("a"), living("a", -2), joining("b")] {
        f.beat(Beat { instance: Some("i".into()), ..beat }).expect("it has its place");
    }
    assert_eq!(f.beat(joining("c")), Err(Fault::GroupMaxSizeReached));
}

#[test]
fn a_group_whose_assignments_have_user_data_stays_classic() {
    let mut f = Fixture::new();
    let (id, _) = f.g.enter(classic(&Named::new(), -1));
    f.g.pass_ms(3_100);
    // Version 0, no topics, and one byte of user data.
    f.g.sync(&id, 1, &[(&id, "\0\0\0\0\0\0\0\0\0\x01x")]);
    assert_eq!(f.beat(joining("a")), Err(Fault::GroupIdNotFound));
}

#[test]
fn a_request_that_has_waited_pays_for_the_topics_that_came_meanwhile() {
    for is_classic in [false, true] {
        let mut f = Fixture::new();
        let first = Beat { topics: Some(vec!["late".into()]), ..joining("a") };
        let (beat, topics) = (living("a", f.beat(first).unwrap().epoch), f.topics.view());
        let request = match is_classic {
            true => {
                Request::Join(Join { topics, takes_member_id: false, ..consumer_of(&["late"]) })
            }
            false => Request::ConsumerHeartbeat(
                ConsumerHeartbeat { group: "g".into(), beat, topics }.into(),
            ),
        };
        f.topics.set("late", 1_000);
        f.see();
        f.g.pass_ms(2_000);
        let (before, charged) =
            (bytes(&f), Groups::growth(&f.g.replicated, &f.g.volatile, &request));
        f.g.ask(request);
        assert!((50_000..=charged).contains(&(bytes(&f) - before)), "{charged}");
    }
}

/// A classic member that names the topic "t" so many times as wanted, and as owned.
fn repeating(wanted: usize, owned: usize) -> Join {
    let list =
        |count: usize, one: &[u8]| [&(count as i32).to_be_bytes()[..], &one.repeat(count)].concat();
    let parts = [vec![0, 1], list(wanted, b"\0\x01t"), vec![0; 4], list(owned, b"\0\x01t\0\0\0\0")];
    let protocols = vec![Protocol { name: "range".into(), metadata: parts.concat() }];
    Join { protocols, takes_member_id: false, ..consumer() }
}

#[test]
fn the_topics_of_classic_members_are_counted_before_they_are_read() {
    use consumer::embedded::ENTRIES_MAX;
    for (wanted, owned, fault) in [
        (ENTRIES_MAX - 1, 1, None),
        (ENTRIES_MAX + 1, 0, Some(GroupFault::InvalidRequest)),
        (1, ENTRIES_MAX, Some(GroupFault::InvalidRequest)),
        (1_000_000, 0, Some(GroupFault::GroupTooLarge)),
    ] {
        let mut f = Fixture::with(GroupConfig::default());
        f.beat(joining("a")).unwrap();
        let token = f.g.join(repeating(wanted, owned));
        assert_eq!(f.g.joined(token).unwrap().generation.err(), fault, "{wanted}, {owned}");
        // A conversion reads all members at once.
        let mut f = Fixture::with(GroupConfig::default());
        f.g.join(repeating(wanted - 1, owned));
        f.g.join(repeating(1, 0));
        assert_eq!(f.beat(joining("a")).err(), fault.map(|_| Fault::GroupIdNotFound));
    }
}

#[test]
fn a_member_does_not_keep_the_memory_of_a_longer_client_id() {
    let mut f = Fixture::new();
    let epoch = f.beat(Beat { client_id: "c".repeat(LONG), ..joining("a") }).unwrap().epoch;
    f.beat(Beat { topics: Some(vec!["u".into()]), ..living("a", epoch) }).unwrap();
    assert!(group(&f, "g").member("a").unwrap().client_id.capacity() < LONG);
}

#[test]
fn the_classic_members_of_either_kind_of_group_offer_so_many_protocols_together() {
    use coordinator::group::GROUP_PROTOCOLS_MAX;
    for is_consumer_group in [false, true] {
        let mut f = Fixture::new();
        if is_consumer_group {
            f.beat(joining("a")).unwrap();
        }
        let mut is_refused = |member: usize, count: usize| {
            let protocol = |n: usize| Protocol { name: n.to_string(), metadata: subscription(&[]) };
            let protocols = (0..count).map(protocol).collect();
            let token = f.g.join(Join { protocols, ..fixed(&member.to_string()) });
            f.g.joined(token)
                .is_some_and(|it| it.generation == Err(GroupFault::GroupMaxSizeReached))
        };
        let full = GROUP_PROTOCOLS_MAX / 64;
        assert!(!(0..full).any(|member| is_refused(member, 64)));
        assert!(is_refused(full, 1) && is_refused(0, 65));
        assert!(!is_refused(0, 63), "a static member takes its own place");
        assert!(!is_refused(full, 1));
    }
}

#[test]
fn the_names_that_expressions_match_count_with_their_length() {
    let mut f = Fixture::new();
    (0..200).for_each(|number| f.topics.set(&format!("x{number:0248}"), 1));
    for n in 0..GROUP_MAX.patterns {
        f.beat(matching(&n.to_string(), &format!("x.*|{n}"))).unwrap();
    }
    let (counted, real) = (bytes(&f), crate::heap::freed_by(f.g.replicated));
    assert!(real <= counted, "{real} bytes count for {counted}");
}

#[test]
fn matches_that_had_no_room_are_charged_when_they_get_some() {
    for topics_change in [false, true] {
        let mut f = Fixture::new();
        let epoch = f.beat(matching("a", "x.*")).unwrap().epoch;
        (0..200).for_each(|number| f.topics.set(&format!("x{number:0248}"), 1));
        f.g.now(Request::Matches(Arc::new([("x.*".into(), f.topics.find("x.*"))].into())));
        let usual = std::mem::replace(&mut f.g.config.consumer.records_bytes_max, 10_000);
        assert_eq!(f.beat(living("a", epoch)).unwrap().epoch, epoch, "there is no room");
        f.g.config.consumer.records_bytes_max = usual;
        if topics_change {
            f.topics.set("other", 1);
        }
        let (beat, topics) = (joining("b"), f.topics.view());
        let request = Request::ConsumerHeartbeat(
            ConsumerHeartbeat { group: "g".into(), beat, topics }.into(),
        );
        let allowed = bytes(&f) + Groups::growth(&f.g.replicated, &f.g.volatile, &request);
        f.g.now(request);
        assert!(bytes(&f) <= allowed, "{} bytes for {allowed}", bytes(&f));
        assert_eq!(group(&f, "g").patterns().names, if topics_change { 200 } else { 0 });
    }
}

#[test]
fn a_description_counts_its_memory_and_the_names_that_the_response_adds() {
    let mut f = Fixture::new();
    (0..100).for_each(|number| f.topics.set(&format!("x{number:0248}"), 1));
    f.beat(matching("a", "x.*")).unwrap();
    let described = f.describe().unwrap();
    assert!(described.size() >= crate::heap::freed_by(described) + 2 * 100 * 249);
}

/// A classic member that says that it owns so many partitions.
fn claiming(count: i32) -> Join {
    let mut join = repeating(1, 1);
    let metadata = &mut join.protocols[0].metadata;
    metadata.truncate(metadata.len() - 4);
    metadata.extend([count].into_iter().chain(0..count).flat_map(i32::to_be_bytes));
    join
}

#[test]
fn claimed_partitions_are_counted_before_they_are_read() {
    let most = 2 * (embedded::ENTRIES_MAX as i32 - 2) + 1;
    for (count, fault) in [(most, Fault::GroupTooLarge), (most + 1, Fault::GroupIdNotFound)] {
        let mut f = Fixture::new();
        f.g.join(claiming(count));
        assert_eq!(f.beat(joining("a")).err(), Some(fault));
    }
}

#[test]
fn a_conversion_is_charged_for_the_partitions_that_members_claim() {
    let mut f = Fixture::new();
    f.g.join(claiming(5_000));
    let asked =
        ConsumerHeartbeat { group: "g".into(), beat: joining("a"), topics: f.topics.view() };
    let charged =
        Groups::growth(&f.g.replicated, &f.g.volatile, &Request::ConsumerHeartbeat(asked.into()));
    let before = bytes(&f);
    f.beat(joining("a")).unwrap();
    assert!((2_000_000..=charged).contains(&(bytes(&f) - before)));
}

#[test]
fn a_join_pays_nothing_for_matches_that_it_may_not_see() {
    let mut f = Fixture::new();
    let charges = [(); 2].map(|()| {
        let topics = f.topics.view().with("t.*".into(), f.topics.find("t.*"));
        let topics = topics.limited_to(Some(Arc::new(|_, name| name == "t")));
        f.topics.set("theirs", 10_000);
        let asked = ConsumerHeartbeat { group: "g".into(), beat: matching("a", "t.*"), topics };
        Groups::growth(&f.g.replicated, &f.g.volatile, &Request::ConsumerHeartbeat(asked.into()))
    });
    assert_eq!(charges[0], charges[1]);
}

#[test]
fn expressions_with_many_hidden_matches_take_turns_even_while_topics_change() {
    for (hidden, at_once) in
        [(consumer::patterns::COMPARED_MAX - 1, 1), (consumer::patterns::COMPARED_MAX - 2, 2)]
    {
        let (mut f, texts) = (Fixture::new(), ["x.*", "x.*|1", "x.*|2", "x.*|3"]);
        texts.iter().for_each(|text| _ = f.beat(matching(text, text)).unwrap());
        f.topics.set("x", 1);
        let names = (0..hidden).map(|number| format!("x{number}")).chain(["x".into()]);
        let found = Found { topics: Ok(Arc::new(names.collect())), ..f.topics.find("x") };
        f.g.now(Request::Matches(Arc::new(texts.map(|text| (text.into(), found.clone())).into())));
        for step in 1..=texts.len() / at_once {
            if step % 2 == 1 {
                f.topics.grow("u");
            }
            let view = f.topics.view().limited_to(Some(Arc::new(|_, name| name == "x")));
            f.beat_seeing("g", matching("x.*", "x.*"), view).unwrap();
            assert_eq!(group(&f, "g").patterns().names, step * at_once);
        }
    }
}

#[test]
fn a_machine_does_not_keep_the_hidden_matches_that_a_join_has_brought() {
    let mut f = Fixture::new();
    let found = f.topics.find("t.*");
    let names = Arc::downgrade(found.topics.as_ref().unwrap());
    let view = f.topics.view().with("t.*".into(), found).limited_to(Some(Arc::new(|_, _| false)));
    f.beat_seeing("g", matching("a", "t.*"), view).unwrap();
    assert_eq!(names.strong_count(), 0);
}
