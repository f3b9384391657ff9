//! Consumer groups whose members differ in protocol, epoch or assignor. Expectations are Kafka 4.4's.

use super::*;

/// A group with the default pause between two targets: "a" of the consumer protocol, and a classic
/// member that has synced. Returns the latter's id and generation.
fn both_protocols() -> (Fixture, String, i32) {
    let mut f = Fixture::with(GroupConfig::default());
    f.beat(Beat { topics: Some(vec!["u".into()]), ..joining("a") }).expect("it joins");
    f.g.pass_ms(1_000);
    let generation = rejoin(&mut f, "b", &Named::new());
    assert_eq!(f.classic_sync("b", generation), Ok(named(0..4)));
    (f, "b".into(), generation)
}

fn rejoin(f: &mut Fixture, member: &str, owned: &Named) -> i32 {
    let joined = f.classic_join(Join { member: member.into(), ..classic(owned, -1) });
    joined.generation.expect("it joins").id
}

fn commit(
    f: &mut Fixture,
    member: &str,
    generation: i32,
    partitions: &[i32],
) -> Option<GroupFault> {
    let of = |&partition| OffsetOf { partition, offset: 7, ..OffsetOf::default() };
    let topics = vec![("t".into(), partitions.iter().map(of).collect())];
    let (group, member) = ("g".into(), member.into());
    f.g.commit_with(CommitOffsets { group, member, generation, topics, ..Default::default() })
}

#[test]
fn a_classic_member_rejoins_only_when_a_new_target_is_due() {
    let (mut f, b, generation) = both_protocols();
    f.beat(joining("c")).expect("it joins");
    assert_eq!(f.g.heartbeat(&b, generation), Ok(()));
    assert_eq!(rejoin(&mut f, "d", &Named::new()), generation);
    assert!(f.classic_sync("d", generation).is_ok_and(|it| it.is_empty()));
    // No member of the consumer protocol has to come first.
    f.g.pass_ms(1_000);
    assert_eq!(f.g.heartbeat("d", generation), Err(GroupFault::RebalanceInProgress));
    assert!(rejoin(&mut f, "d", &Named::new()) > generation);
    assert_eq!(f.g.heartbeat(&b, generation), Err(GroupFault::RebalanceInProgress));
}

/// The classic member has reached a new generation, and has given partition 3 away.
fn after_a_rebalance() -> (Fixture, String, i32) {
    let (mut f, b, old) = both_protocols();
    f.g.pass_ms(1_000);
    f.beat(joining("c")).expect("it joins");
    assert!(rejoin(&mut f, &b, &named(0..2)) > old);
    (f, b, old)
}

#[test]
fn a_classic_member_commits_what_it_has_kept_in_its_old_generation() {
    let (mut f, b, old) = after_a_rebalance();
    assert_eq!(commit(&mut f, &b, old, &[0, 1]), None, "KIP-1251");
    assert_eq!(commit(&mut f, &b, old, &[3]), Some(GroupFault::IllegalGeneration));
    assert_eq!(commit(&mut f, &b, old - 1, &[0]), Some(GroupFault::IllegalGeneration));
    assert_eq!(commit(&mut f, &b, old + 9, &[0]), Some(GroupFault::IllegalGeneration));
}

#[test]
fn one_stale_partition_fails_the_whole_commit() {
    let mut f = Fixture::new();
    f.beat(joining("a")).expect("it joins");
    f.beat(joining("b")).expect("it joins");
    assert_eq!(f.beat(having("a", 1, &f.topics.of("t", 0..2))).expect("it lives").epoch, 2);
    assert_eq!(commit(&mut f, "a", 1, &[0, 3]), Some(GroupFault::StaleMemberEpoch));
    assert_eq!(f.g.fetch("t", 0), None);
}

#[test]
fn another_assignor_begins_an_epoch_if_it_wins_the_vote() {
    let mut f = Fixture::new();
    let mut epoch = f.beat(joining("a")).expect("it joins").epoch;
    let steps = ["uniform", "range", "range", ""].map(|assignor| {
        let beat = Beat { assignor: Some(assignor.into()), ..living("a", epoch) };
        let before = std::mem::replace(&mut epoch, f.beat(beat).expect("it lives").epoch);
        epoch - before
    });
    assert_eq!(steps, [0, 1, 0, 1]);
}

#[test]
fn a_classic_member_does_not_rejoin_for_a_topic_that_it_has_dropped() {
    let mut f = Fixture::with(GroupConfig::default());
    f.beat(joining("a")).expect("it joins");
    f.g.pass_ms(1_000);
    // The first JoinGroup gets all of "u", and waits for half of "t".
    let [_, generation] = [&["t", "u"][..], &["t"]].map(|topics| {
        let protocols = vec![Protocol { name: "range".into(), metadata: subscription(topics) }];
        let joined = f.classic_join(Join { member: "b".into(), protocols, ..consumer() });
        joined.generation.expect("it joins").id
    });
    assert_eq!(f.g.heartbeat("b", generation), Ok(()));
}
