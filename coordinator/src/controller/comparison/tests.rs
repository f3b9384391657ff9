//! The elections that given reports lead to.

use engine::ids::LeaderEpoch;

use super::*;
use crate::cluster::Replicas;

/// The epochs of a log, each with its end. `None`: the replica has not reported.
type Log = Option<&'static [(i32, u64)]>;

const SHORT: Log = Some(&[(1, 5)]);
const LONG: Log = Some(&[(1, 9)]);
const NEWER: Log = Some(&[(1, 4), (2, 6)]);
const EMPTY: Log = Some(&[]);

fn ids(ids: &[i32]) -> Replicas {
    ids.iter().copied().map(BrokerId).collect()
}

/// A partition on brokers 1 to 3.
fn offline(isr: &[i32], elr: &[i32]) -> Partition {
    Partition { leader: None, elr: ids(elr), ..Partition::with_isr(ids(&[1, 2, 3]), ids(isr)) }
}

fn unsure(partition: Partition) -> Partition {
    Partition { epoch: partition.epoch.unsure(), ..partition }
}

fn reports(logs: [Log; 3], edit: fn(&mut LogReport)) -> [Option<LogReport>; 3] {
    logs.map(|epochs| {
        let epochs =
            Vec::from_iter(epochs?.iter().map(|it| (LeaderEpoch(it.0), Offset::new(it.1))));
        let end = epochs.last().map_or(Offset::ZERO, |it| it.1);
        let log = LogEnd { start: Offset::ZERO, end, epochs };
        let mut report = LogReport::new(LeaderEpoch(0), Some(log), false);
        edit(&mut report);
        Some(report)
    })
}

fn compare<'a>(partition: &'a Partition, reports: &'a [Option<LogReport>; 3]) -> Comparison<'a> {
    Comparison::new(partition, |one| reports[one.0 as usize - 1].as_ref())
}

fn clean(leader: i32) -> Option<Election> {
    Some(Election::Chosen(BrokerId(leader)))
}

fn best(leader: i32) -> Option<Election> {
    Some(Election::BestLog(BrokerId(leader)))
}

fn overdue(report: &mut LogReport) {
    report.is_overdue = true;
}

/// The election after a crash. Broker 1 is the last in sync.
fn after_crash(elr: &[i32], logs: [Log; 3], edit: fn(&mut LogReport)) -> Option<Election> {
    compare(&offline(&[1], elr), &reports(logs, edit)).automatic(2, false)
}

#[test]
fn the_longest_log_leads_but_never_one_that_diverges() {
    assert_eq!(after_crash(&[2], [SHORT, LONG, None], |_| {}), clean(2));
    assert_eq!(after_crash(&[2], [LONG, LONG, None], |_| {}), clean(1));
    assert_eq!(after_crash(&[], [SHORT, SHORT, LONG], |_| {}), clean(3));
    assert_eq!(after_crash(&[], [EMPTY, SHORT, EMPTY], |_| {}), clean(2));
    assert_eq!(after_crash(&[], [SHORT, Some(&[(1, 5), (2, 6)]), SHORT], |_| {}), clean(2));
    assert_eq!(after_crash(&[], [SHORT, Some(&[(1, 4), (2, 9)]), SHORT], |_| {}), clean(1));
}

#[test]
fn one_log_is_enough_only_if_it_is_proven_or_the_others_are_overdue() {
    assert_eq!(after_crash(&[2], [SHORT, None, SHORT], |_| {}), None);
    assert_eq!(after_crash(&[2], [None, SHORT, None], |it| it.is_proven = true), clean(2));
    assert_eq!(after_crash(&[2], [None, SHORT, None], overdue), clean(2));
    assert_eq!(after_crash(&[2], [None, None, SHORT], overdue), None);
}

#[test]
fn a_replica_without_a_log_waits_for_the_other_eligible_ones() {
    let lost = |it: &mut LogReport| (it.log, it.is_overdue) = (None, true);
    assert_eq!(after_crash(&[2], [EMPTY, None, None], lost), None);
    assert_eq!(after_crash(&[2], [EMPTY, EMPTY, None], lost), clean(1));
}

#[test]
fn an_unsure_partition_goes_by_the_logs_and_not_by_its_lists() {
    let elect = |isr: &[i32], elr: &[i32], minimum, logs| {
        let partition = unsure(offline(isr, elr));
        compare(&partition, &reports(logs, overdue)).automatic(minimum, false)
    };
    assert_eq!(elect(&[1], &[], 1, [LONG, NEWER, SHORT]), best(2));
    assert_eq!(elect(&[1], &[], 1, [LONG, NEWER, None]), None);
    assert_eq!(elect(&[1], &[2, 3], 2, [LONG, NEWER, None]), best(2));
    assert_eq!(elect(&[1], &[3], 2, [LONG, NEWER, None]), None, "broker 2 may be a backup");
    assert_eq!(elect(&[1], &[2, 3], 2, [LONG, EMPTY, None]), None, "a move may have emptied it");
    assert_eq!(elect(&[], &[], 2, [SHORT, LONG, LONG]), best(2));
    assert_eq!(elect(&[1], &[], 2, [EMPTY, EMPTY, EMPTY]), best(1));
    assert_eq!(elect(&[], &[], 2, [EMPTY, EMPTY, EMPTY]), None, "all disks were emptied");
}

#[test]
fn an_unclean_election_takes_the_best_log_and_needs_consent() {
    for partition in [offline(&[1], &[]), offline(&[], &[])] {
        let (early, late) =
            (reports([None, LONG, NEWER], |_| {}), reports([None, LONG, NEWER], overdue));
        assert_eq!(compare(&partition, &late).automatic(1, false), None);
        assert_eq!(compare(&partition, &early).automatic(1, true), None);
        assert_eq!(compare(&partition, &late).automatic(1, true), best(3));
        assert_eq!(compare(&partition, &early).on_demand(), best(3));
    }
    let (partition, crashed) = (offline(&[1], &[]), reports([LONG, NEWER, None], |_| {}));
    assert_eq!(compare(&partition, &crashed).on_demand(), clean(1), "it has all committed records");
}

#[test]
fn a_last_leader_that_has_lost_unsynced_records_yields_to_a_better_log() {
    let partition = Partition { last_leader: Some(BrokerId(1)), ..offline(&[], &[]) };
    let elect = |logs, edit| compare(&partition, &reports(logs, edit)).automatic(2, false);
    assert_eq!(elect([SHORT, NEWER, LONG], |_| {}), best(2));
    assert_eq!(elect([SHORT, LONG, None], |_| {}), None);
    assert_eq!(elect([SHORT, LONG, None], overdue), best(2));
    assert_eq!(elect([None, LONG, LONG], overdue), None);
}

#[test]
fn a_log_that_has_deleted_all_its_records_is_ahead_of_a_shorter_one() {
    let mut all = reports([SHORT, EMPTY, None], |_| {});
    let emptied = LogEnd { start: Offset::new(7), end: Offset::new(7), epochs: Vec::new() };
    all[1].as_mut().unwrap().log = Some(emptied);
    assert_eq!(compare(&offline(&[], &[]), &all).on_demand(), best(2));
}
