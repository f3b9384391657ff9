//! Elections that wait for the replicas' logs.

use std::time::Duration;

use coordinator::cluster::features::{FeatureRange, REPORTS_LOGS, STARTED_UNCLEAN};
use coordinator::cluster::{DirectoryId, Incarnation};
use coordinator::config::Config;
use coordinator::controller::{
    Change, ElectionKind, LogEnd, LogReport, RefusalKind, Registration, Reply, Report, Request,
};
use engine::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicPartition};

use crate::controller::alone::{Alone, registration, set, topic};

const SESSION: Duration = Duration::from_secs(2);

fn run_id(broker: i32, number: u128) -> Incarnation {
    Incarnation(number << 64 | (broker as u128) << 32)
}

/// A run of a broker that reports its logs, in a directory that remembers `previous`.
fn run(broker: i32, number: u128, previous: &[Incarnation]) -> Registration {
    let (incarnation, previous) = (run_id(broker, number), Some(previous.to_vec()));
    let mut run = Registration { incarnation, previous, ..registration(broker) };
    run.features.insert(REPORTS_LOGS.into(), FeatureRange::OFF);
    run
}

/// Three brokers in their first runs, and the topic `t` on all of them.
fn three(min_isr: Option<&str>) -> Alone {
    let mut c = Alone::new(Config::default(), 1);
    (1..=3).for_each(|broker| drop(c.join(run(broker, 1, &[]))));
    assert_eq!(c.create_one(topic("t", 1, 3)), None);
    let edits = Vec::from_iter(min_isr.map(|it| set("min.insync.replicas", it)));
    assert_eq!(c.alter("t", Change::Edit(edits)), None);
    c
}

/// The leader after a broker has reported a log with this end, for which it has waited long.
fn report(c: &mut Alone, broker: i32, end: u64) -> Option<i32> {
    let id =
        TopicPartition { topic: c.cluster.topic("t").unwrap().id, partition: PartitionIndex(0) };
    let log = LogEnd::new(Offset::ZERO..Offset::new(end), &[(LeaderEpoch(0), Offset::ZERO)]);
    let mut log = LogReport::new(c.partition("t", 0).leader_epoch, Some(log), false);
    log.is_overdue = true;
    let known = c.cluster.broker(BrokerId(broker)).unwrap();
    let mut report = Report::new(known.id, known.epoch);
    report.logs.insert(id, log);
    c.volatile.on_report(report);
    c.beat(broker);
    c.partition("t", 0).leader.map(|leader| leader.0)
}

fn elect_unclean(c: &mut Alone) -> Result<i32, RefusalKind> {
    let request = Request::ElectLeaders { kind: ElectionKind::Unclean, partitions: None };
    let Reply::ElectedLeaders(mut elected) = c.ask(request) else { panic!() };
    elected.remove(0).2.map(|()| c.partition("t", 0).leader.unwrap().0).map_err(|it| it.why)
}

#[test]
fn copies_of_the_last_runs_wait_for_all_logs_and_need_no_operator() {
    let mut c = three(Some("2"));
    c.pass(SESSION, &[]);
    (1..=3).for_each(|broker| drop(c.join(run(broker, 2, &[run_id(broker, 1).copied()]))));
    // The partition itself remembers the doubt.
    c.join(run(3, 3, &[run_id(3, 2)]));
    assert_eq!(
        [(3, 5), (1, 7), (2, 9)].map(|(broker, end)| report(&mut c, broker, end)),
        [None, None, Some(2)]
    );
    assert!(c.partition("t", 0).elr.is_empty(), "the shorter logs are not eligible");
    assert_eq!(c.replayed(), c.cluster);
}

#[test]
fn copies_that_have_missed_a_run_wait_for_an_operator() {
    let mut c = three(Some("2"));
    (1..=3).for_each(|broker| drop(c.join(run(broker, 2, &[run_id(broker, 1)]))));
    c.pass(SESSION, &[]);
    (1..=3).for_each(|broker| drop(c.join(run(broker, 3, &[run_id(broker, 1).copied()]))));
    assert_eq!(
        [(3, 5), (2, 9), (1, 7)].map(|(broker, end)| report(&mut c, broker, end)),
        [None; 3]
    );
    assert_eq!(elect_unclean(&mut c), Ok(2));
}

#[test]
fn an_unclean_election_waits_for_each_running_replica_and_leaps_the_epoch() {
    let mut c = three(Some("1"));
    c.pass(SESSION, &[1]);
    c.pass(SESSION, &[]);
    c.beat(2);
    c.beat(3);
    let before = c.partition("t", 0).leader_epoch;
    assert_eq!(report(&mut c, 2, 5), None);
    assert_eq!(elect_unclean(&mut c), Err(RefusalKind::EligibleLeadersNotAvailable));
    assert_eq!(report(&mut c, 3, 9), None);
    assert_eq!(elect_unclean(&mut c), Ok(3));
    assert!(c.partition("t", 0).leader_epoch.has_leapt_since(before));
}

/// The leader after broker 1 was the last in sync, and the `emptied` have returned with new disks, in that order.
fn leader_after_losses(min_isr: Option<&str>, emptied: &[i32], end: u64) -> Option<i32> {
    let mut c = three(min_isr);
    c.pass(SESSION, &[1]);
    c.pass(SESSION, &[]);
    for &broker in emptied {
        c.join(Registration { directory: DirectoryId(70 + broker as u128), ..run(broker, 2, &[]) });
    }
    // A restart must not turn a loss into none.
    for &broker in emptied {
        let directory = DirectoryId(70 + broker as u128);
        c.join(Registration { directory, ..run(broker, 3, &[run_id(broker, 2)]) });
    }
    let each = (1..=3).map(|broker| {
        c.beat(broker);
        report(&mut c, broker, if emptied.contains(&broker) { 0 } else { end * broker as u64 })
    });
    each.last().flatten()
}

#[test]
fn the_default_minimum_bears_the_loss_of_one_disk_but_not_of_two() {
    assert_eq!(leader_after_losses(None, &[1], 5), Some(3));
    assert!(leader_after_losses(None, &[1], 0).is_some(), "it never had a record");
    assert_eq!(leader_after_losses(Some("1"), &[1], 5), None);
    for emptied in [&[1, 2][..], &[2, 1], &[1, 2, 3]] {
        assert_eq!(leader_after_losses(None, emptied, 5), None, "{emptied:?}");
    }
}

#[test]
fn two_brokers_that_return_to_a_new_controller_do_not_wait_for_the_third() {
    let mut c = three(None);
    c.volatile = Default::default();
    for broker in [1, 2] {
        let mut crashed = run(broker, 2, &[run_id(broker, 1)]);
        crashed.features.insert(STARTED_UNCLEAN.into(), FeatureRange::OFF);
        c.join(crashed);
    }
    c.pass(SESSION, &[1, 2]);
    assert_eq!([(1, 9), (2, 7)].map(|(broker, end)| report(&mut c, broker, end)), [None, Some(1)]);
}

#[test]
fn the_second_copy_leads_when_the_last_replica_finds_its_files_gone() {
    let mut c = three(None);
    c.pass(SESSION, &[1]);
    let (broker, topic) =
        (c.cluster.broker(BrokerId(1)).unwrap().clone(), c.cluster.topic("t").unwrap().id);
    let partitions = vec![TopicPartition { topic, partition: PartitionIndex(0) }];
    c.ask(Request::LostReplicas {
        broker: broker.id,
        epoch: broker.epoch,
        partitions,
        are_gone: true,
    });
    c.beat(2);
    c.beat(3);
    let leaders = [(1, 0), (2, 7), (3, 9)].map(|(broker, end)| report(&mut c, broker, end));
    assert_eq!(leaders, [None, None, Some(3)]);
}
