//! Brokers come back with a directory that may not be what it was, with copies of it, with damaged
//! partitions, and with clocks that are wrong.

use std::time::Duration;

use coordinator::cluster::features::{FeatureRange, STARTED_UNCLEAN, UNSYNCED_BY_DEFAULT};
use coordinator::cluster::{Incarnation, Partition, broker_settings};
use coordinator::config::Config;
use coordinator::controller::{
    Assignment, Change, ConfigChange, Edit, ElectionKind, Heartbeat, IsrChange, Loss, NewTopic,
    Reassignment, RefusalKind, Registration, Reply, Request, TopicRef,
};
use engine::ids::{BrokerId, Offset, PartitionIndex, TopicPartition};
use engine::time::Timestamp;

use crate::controller::alone::{Alone, registration, set};

fn make(c: &mut Alone, name: &str, replicas: &[i32]) -> TopicPartition {
    let replicas = replicas.iter().copied().map(BrokerId).collect();
    let assignments = vec![Assignment { partition: PartitionIndex(0), replicas }];
    let topic = NewTopic {
        name: name.into(),
        partitions: -1,
        replication_factor: -1,
        assignments,
        overrides: vec![],
    };
    let made = c.ask(Request::CreateTopics { topics: vec![topic], validate_only: false, by: None });
    let Reply::CreatedTopics(mut made) = made else { panic!("{made:?}") };
    let topic = made.pop().unwrap().1.unwrap().topic.id;
    TopicPartition { topic, partition: PartitionIndex(0) }
}

fn isr(partition: &Partition) -> Vec<i32> {
    partition.isr.iter().map(|one| one.0).collect()
}

/// A run of broker `id` in a directory that remembers `previous`.
fn run_after(id: i32, previous: &[Incarnation]) -> Registration {
    Registration { previous: Some(previous.to_vec()), ..registration(id) }
}

#[test]
fn a_directory_that_missed_a_session_is_in_sync_with_nothing() {
    let mut c = Alone::new(Config::default(), 1);
    c.join(registration(1));
    let first = run_after(2, &[]);
    c.join(first.clone());
    make(&mut c, "shared", &[2, 1]);
    make(&mut c, "own", &[2]);
    c.join(run_after(2, &[first.incarnation]));
    assert_eq!(isr(c.partition("own", 0)), [2]);
    // The directory as it was before that.
    c.pass(Duration::from_secs(2), &[1]);
    let restored = run_after(2, &[first.incarnation]);
    c.register(restored.clone()).unwrap();
    let shared = c.partition("shared", 0);
    assert_eq!((isr(shared), shared.leader, shared.elr.len()), (vec![1], Some(BrokerId(1)), 0));
    // A partition that no other broker has is served as restored.
    assert!(!c.beat(2).fenced);
    assert_eq!(c.partition("own", 0).leader, Some(BrokerId(2)));
    // The directory's next run is trusted again, though the previous run missed the response.
    let next = run_after(2, &[first.incarnation, restored.incarnation]);
    c.register(next).unwrap();
    assert_eq!(isr(c.partition("own", 0)), [2]);
    assert_eq!(c.replayed(), c.cluster);
}

#[test]
fn an_old_copy_leads_nothing_of_which_others_may_have_more() {
    let mut c = Alone::new(Config::default(), 1);
    let first = run_after(2, &[]);
    c.join(registration(1));
    c.join(first.clone());
    make(&mut c, "t", &[2, 1]);
    // Broker 1 has left, so only broker 2 has the later records.
    c.pass(Duration::from_secs(2), &[2]);
    let second = run_after(2, &[first.incarnation]);
    c.join(second);
    assert_eq!(isr(c.partition("t", 0)), [2]);
    c.pass(Duration::from_secs(2), &[]);
    c.join(run_after(2, &[first.incarnation]));
    assert_eq!(c.partition("t", 0).leader, None, "that is for an operator to decide");
}

#[test]
fn a_copy_beside_the_original_is_refused() {
    let mut c = Alone::new(Config::default(), 1);
    let original = run_after(1, &[]);
    c.join(original.clone());
    let copy = Registration { succeeds: false, ..run_after(1, &[original.incarnation]) };
    // It may be a restart after all.
    assert_eq!(c.register(copy.clone()).unwrap_err().why, RefusalKind::DuplicateBroker);
    c.pass(Duration::from_millis(1_000), &[1]);
    assert_eq!(c.register(copy.clone()).unwrap_err().why, RefusalKind::DuplicateBroker);
    c.pass(Duration::from_millis(600), &[1]);
    let refused = c.register(copy.clone()).unwrap_err();
    assert_eq!(refused.why, RefusalKind::RegistrationInvalid);
    assert!(refused.message.contains("copy") && refused.message.contains("b1:9092"), "{refused}");
    assert_eq!(c.cluster.broker(BrokerId(1)).unwrap().incarnation, original.incarnation);
    // The same run after a restart in place is let in at once …
    let restarted = run_after(1, &[original.incarnation]);
    c.join(restarted.clone());
    // … and the copy once the original is gone, recognised as a copy.
    assert_eq!(c.register(copy.clone()).unwrap_err().why, RefusalKind::DuplicateBroker);
    c.pass(Duration::from_secs(2), &[]);
    c.register(copy).unwrap();
}

#[test]
fn the_time_is_that_of_most_clocks() {
    const DAY: i64 = 86_400_000;
    let mut c = Alone::new(Config { own_clock: false, ..Config::default() }, 1);
    (1..=3).for_each(|id| drop(c.join(registration(id))));
    let beat = |c: &mut Alone, id: i32, wall: i64| {
        let known = c.cluster.broker(BrokerId(id)).unwrap();
        let (broker, epoch, clock) = (known.id, known.epoch, Some(Timestamp(wall)));
        let reached = Offset::MAX;
        let beat = Heartbeat { broker, epoch, reached, want_shutdown: false, clock };
        let Reply::Heartbeat(beat_reply) = c.ask(Request::Heartbeat(beat)) else { panic!() };
        beat_reply.unwrap().clock
    };
    beat(&mut c, 1, 1_000);
    beat(&mut c, 2, 1_001);
    assert_eq!(beat(&mut c, 3, 10 * DAY), Some(Timestamp(1_001)), "it is told that it is wrong");
    c.now = c.now.after(Duration::from_millis(500));
    assert_eq!(beat(&mut c, 1, 1_400), Some(Timestamp(1_501)), "the others' go on");
    assert_eq!(beat(&mut c, 1, -DAY), None, "only one is left that is right");
    // A controller that has not heard of all does not know yet.
    c.volatile = Default::default();
    assert_eq!(beat(&mut c, 3, 10 * DAY), None);
    assert_eq!(beat(&mut c, 2, 2_000), None);
    assert_eq!(beat(&mut c, 1, 2_000), Some(Timestamp(2_000)));
    // All brokers were down, and the one with the wrong clock returns first.
    c.pass(Duration::from_secs(2), &[]);
    assert_eq!(beat(&mut c, 3, 10 * DAY), None);
    c.pass(Duration::from_secs(61), &[3]);
    assert_eq!(beat(&mut c, 3, 10 * DAY), Some(Timestamp(10 * DAY)), "it stays alone");
}

#[test]
fn a_damaged_copy_is_made_anew_where_others_have_everything() {
    let mut c = Alone::with_brokers(3);
    let (led, own) = (make(&mut c, "led", &[1, 2, 3]), make(&mut c, "own", &[1]));
    let lose = |c: &mut Alone, broker: i32, partitions: Vec<TopicPartition>| {
        let epoch = c.cluster.broker(BrokerId(broker)).unwrap().epoch;
        let broker = BrokerId(broker);
        match c.ask(Request::LostReplicas { broker, epoch, partitions, are_gone: false }) {
            Reply::LostReplicas(replaced) => replaced.unwrap(),
            other => panic!("{other:?}"),
        }
    };
    let term = c.partition("led", 0).leader_epoch;
    assert_eq!(lose(&mut c, 1, vec![led, own]), [led]);
    let now = c.partition("led", 0);
    assert_eq!((now.leader, isr(now), now.elr.len()), (Some(BrokerId(2)), vec![2, 3], 0));
    assert!(now.leader_epoch > term);
    assert_eq!(c.partition("own", 0).leader, Some(BrokerId(1)), "it is the best copy there is");
    // A follower's leader starts a new leader epoch, too: it forgets the follower's progress.
    let term = c.partition("led", 0).leader_epoch;
    assert_eq!(lose(&mut c, 3, vec![led]), [led]);
    assert!(isr(c.partition("led", 0)) == [2] && c.partition("led", 0).leader_epoch > term);
    assert_eq!(lose(&mut c, 2, vec![led]), [], "the last one");
    assert_eq!(c.replayed(), c.cluster);
}

#[test]
fn a_damaged_leader_makes_way_for_the_comparison_of_a_crashed_replica() {
    let mut c = Alone::with_brokers(2);
    let id = make(&mut c, "t", &[1, 2]);
    assert_eq!(c.alter("t", Change::Edit(vec![set("min.insync.replicas", "2")])), None);
    c.pass(Duration::from_secs(2), &[1]);
    let (broker, epoch) = (BrokerId(1), c.cluster.broker(BrokerId(1)).unwrap().epoch);
    let lose = |c: &mut Alone| {
        let lost = Request::LostReplicas { broker, epoch, partitions: vec![id], are_gone: false };
        assert_eq!(c.ask(lost), Reply::LostReplicas(Ok(vec![])), "no other replica leads yet");
        c.partition("t", 0).clone()
    };
    let alone = lose(&mut c);
    assert_eq!((alone.leader, &*alone.elr), (Some(broker), &[BrokerId(2)][..]));
    let mut crashed = registration(2);
    crashed.features.insert(STARTED_UNCLEAN.into(), FeatureRange::OFF);
    c.join(crashed);
    let states = [(); 2].map(|()| lose(&mut c));
    assert_eq!((states[0].leader, isr(&states[0])), (None, vec![2]));
    assert_eq!(states[0], states[1], "a repetition changes nothing");
}

#[test]
fn a_broker_without_a_file_of_a_partition_does_not_lead_it_in_name() {
    let mut c = Alone::with_brokers(2);
    let id = make(&mut c, "t", &[1, 2]);
    c.pass(Duration::from_secs(2), &[1]);
    let (broker, epoch) = (BrokerId(1), c.cluster.broker(BrokerId(1)).unwrap().epoch);
    let states = [(); 2].map(|()| {
        let lost = Request::LostReplicas { broker, epoch, partitions: vec![id], are_gone: true };
        assert_eq!(c.ask(lost), Reply::LostReplicas(Ok(vec![])), "there is nothing to copy from");
        c.partition("t", 0).clone()
    });
    assert_eq!((states[0].leader, states[0].last_leader, isr(&states[0])), (None, None, vec![]));
    assert_eq!(states[0], states[1], "a repetition changes nothing");
    let (topic, replicas) = ("t".to_owned(), Some(vec![broker]));
    let partitions = vec![Reassignment { topic, partition: id.partition, replicas }];
    c.ask(Request::AlterReassignments { partitions, keep_factor: false });
    assert!(c.partition("t", 0).replicas.contains(&BrokerId(2)), "its copy is the last one");
}

#[test]
fn brokers_learn_the_minimum_that_the_controller_counts_on() {
    let cluster = Some(coordinator::cluster::ClusterId::random([1, 2]));
    let mut c = Alone::new(Config { min_insync_replicas: 2, cluster, ..Config::default() }, 1);
    c.join(registration(1));
    assert_eq!(c.cluster.broker_overrides(None).unwrap()["min.insync.replicas"], "2");
    for (edit, then) in [(Edit::Set(Some("3".into())), "3"), (Edit::Delete, "2")] {
        let change = Change::Edit(vec![("min.insync.replicas".into(), edit)]);
        let groups = vec![ConfigChange { name: broker_settings(None), change }];
        c.ask(Request::AlterGroupConfigs { groups, validate_only: false, by: None });
        assert_eq!(c.cluster.broker_overrides(None).unwrap()["min.insync.replicas"], then);
    }
}

#[test]
fn an_unclean_election_prefers_an_old_replica_to_one_that_is_being_added() {
    let mut c = Alone::with_brokers(3);
    let partition = make(&mut c, "t", &[1, 2]).partition;
    c.pass(Duration::from_secs(2), &[1, 3]);
    c.pass(Duration::from_secs(2), &[3]);
    c.beat(2);
    let replicas = Some(vec![BrokerId(3), BrokerId(2)]);
    let partitions = vec![Reassignment { topic: "t".into(), partition, replicas }];
    c.ask(Request::AlterReassignments { partitions, keep_factor: false });
    assert_eq!(c.partition("t", 0).leader, None);
    c.ask(Request::ElectLeaders { kind: ElectionKind::Unclean, partitions: None });
    assert_eq!(c.partition("t", 0).leader, Some(BrokerId(2)));
}

#[test]
fn a_cancellation_does_not_delete_the_only_live_copy() {
    let mut c = Alone::new(Config { min_insync_replicas: 2, ..Config::default() }, 1);
    (1..=3).for_each(|id| drop(c.join(registration(id))));
    let id = make(&mut c, "t", &[1]);
    let reassign = |c: &mut Alone, replicas| {
        let partitions =
            vec![Reassignment { topic: "t".into(), partition: id.partition, replicas }];
        c.ask(Request::AlterReassignments { partitions, keep_factor: false });
    };
    reassign(&mut c, Some(vec![BrokerId(2), BrokerId(3)]));
    let members = [1, 2].map(BrokerId).map(|id| (id, c.cluster.broker(id).unwrap().epoch));
    let Partition { leader_epoch, epoch: partition_epoch, .. } = *c.partition("t", 0);
    let change = IsrChange { partition: id, leader_epoch, partition_epoch, isr: members.into() };
    let (broker, epoch) = members[0];
    c.ask(Request::AlterPartitions { broker, epoch, partitions: vec![change] });
    c.pass(Duration::from_secs(2), &[2, 3]);
    reassign(&mut c, None);
    assert_eq!(c.partition("t", 0).leader, Some(BrokerId(2)));
}

#[test]
fn deleted_topics_of_a_dead_broker_make_room_for_further_deletions() {
    let mut c = Alone::with_brokers(2);
    c.config.deleted_topics_max = 2;
    let topics = [("a", 2), ("b", 2), ("c", 1), ("d", 1), ("e", 1)];
    let ids = topics.map(|(name, broker)| make(&mut c, name, &[broker]).topic);
    c.pass(Duration::from_secs(2), &[1]);
    let refusals = ids.map(|id| c.delete(vec![TopicRef { name: None, id: Some(id) }])[0]);
    assert_eq!(refusals, [None, None, None, None, Some(RefusalKind::LimitReached)]);
    let waiting = ids.map(|id| c.cluster.deleted_topic(id).is_some());
    assert_eq!(waiting, [false, false, true, true, false], "a live broker's are never forgotten");
    assert_eq!(c.replayed(), c.cluster);
}

#[test]
fn a_partition_whose_old_and_new_broker_are_gone_can_begin_anew() {
    let mut c = Alone::with_brokers(3);
    let partition = make(&mut c, "t", &[2]).partition;
    let move_to = |c: &mut Alone, broker| {
        let replicas = Some(vec![BrokerId(broker)]);
        let partitions = vec![Reassignment { topic: "t".into(), partition, replicas }];
        c.ask(Request::AlterReassignments { partitions, keep_factor: false });
        c.partition("t", 0).adding.to_vec()
    };
    move_to(&mut c, 3);
    c.pass(Duration::from_secs(2), &[1]);
    assert_eq!(move_to(&mut c, 1), [BrokerId(3)], "broker 3 may have the last copy");
    c.ask(Request::UnregisterBroker { broker: BrokerId(3) });
    assert_eq!(move_to(&mut c, 1), [BrokerId(1)]);
    c.ask(Request::ElectLeaders { kind: ElectionKind::Unclean, partitions: None });
    assert_eq!(*c.partition("t", 0).replicas, [BrokerId(1)]);
}

#[test]
fn a_power_cut_counts_by_the_file_that_the_broker_ran_with() {
    let mut c = Alone::with_brokers(2);
    let mut unsynced = registration(2);
    unsynced.features.insert(UNSYNCED_BY_DEFAULT.into(), FeatureRange::OFF);
    c.join(unsynced);
    for name in ["default", "synced"] {
        make(&mut c, name, &[1, 2]);
        assert_eq!(c.alter(name, Change::Edit(vec![set("min.insync.replicas", "2")])), None);
    }
    assert_eq!(c.alter("synced", Change::Edit(vec![set("flush.messages", "1")])), None);
    c.join(Registration { lost: Loss::Unsynced, ..registration(2) });
    assert!(c.partition("default", 0).elr.is_empty());
    assert_eq!(*c.partition("synced", 0).elr, [BrokerId(2)]);
}

#[test]
fn syncing_is_not_switched_on_while_an_eligible_replica_is_down() {
    let mut c = Alone::with_brokers(2);
    let edit = |name, value| Change::Edit(vec![set(name, value)]);
    let all = broker_settings(None);
    make(&mut c, "t", &[1, 2]);
    assert_eq!(c.alter("t", edit("min.insync.replicas", "2")), None);
    c.alter_group(&all, edit("log.flush.interval.messages", "100")).unwrap();
    c.pass(Duration::from_secs(2), &[1]);
    assert_eq!(c.alter("t", edit("flush.messages", "1")), Some(RefusalKind::ConfigInvalid));
    let refusal = c.alter_group(&all, Change::Replace(vec![])).unwrap_err();
    assert!(refusal.message.starts_with("Broker 2 is down"), "{refusal}");
    assert_eq!(c.alter("t", edit("flush.messages", "2")), None);
    c.join(Registration { lost: Loss::Unsynced, ..registration(2) });
    assert_eq!(c.alter("t", edit("flush.messages", "1")), None);
}

#[test]
fn an_unregistered_broker_may_be_a_backup_unless_it_has_kept_running() {
    let mut c = Alone::with_brokers(1);
    let first = run_after(2, &[]);
    c.join(first.clone());
    make(&mut c, "t", &[2, 1]);
    c.pass(Duration::from_secs(2), &[2]);
    c.ask(Request::UnregisterBroker { broker: BrokerId(2) });
    c.join(Registration { previous: Some(vec![first.incarnation]), ..first.clone() });
    assert_eq!(c.partition("t", 0).leader, Some(BrokerId(2)));
    c.ask(Request::UnregisterBroker { broker: BrokerId(2) });
    c.join(run_after(2, &[first.incarnation]));
    assert_eq!(c.partition("t", 0).leader, None, "that is for an operator to decide");
}
