//! The leader alone; with followers it is tried in `tests/simulated`.

use std::time::Duration;

use engine::epochs::Epochs;
use engine::ids::PartitionIndex;
use engine::ids::{TopicId, TopicPartition};

use super::*;
use crate::messages::FetchPart;

const ME: BrokerId = BrokerId(1);
const OTHER: BrokerId = BrokerId(2);

fn leader(replicas: &[BrokerId], durable: u64, known: u64, min_in_sync: usize) -> Leader {
    let assignment = Assignment {
        leader: Some(ME),
        leader_epoch: LeaderEpoch(4),
        partition_epoch: PartitionEpoch(1),
        replicas: replicas.to_vec(),
        isr: replicas.to_vec(),
    };
    let config = ReplicationConfig::default();
    let known = Offset::new(known);
    with_view(durable, |view| {
        Leader::new(ME, &assignment, view, known, min_in_sync, config, Instant::ZERO)
    })
}

fn with_view<T>(end: u64, look: impl FnOnce(&View<'_>) -> T) -> T {
    let (epochs, end) = (Epochs::default(), Offset::new(end));
    look(&View { start: Offset::ZERO, end, durable_end: end, epochs: &epochs })
}

fn promise(leader: &mut Leader, durable: u64, position: Option<u64>, millis: u64) {
    let id = TopicPartition { topic: TopicId::ZERO, partition: PartitionIndex(0) };
    let position = position.map(|at| Position { offset: Offset::new(at), last_epoch: None });
    let part = FetchPart {
        log_start: Offset::ZERO,
        cleaned: Offset::ZERO,
        free_bytes: None,
        id,
        leader_epoch: LeaderEpoch(4),
        partition_epoch: PartitionEpoch(1),
        position,
        durable_end: Offset::new(durable),
    };
    let fetch = ReplicaFetch { replica: OTHER, broker_epoch: BrokerEpoch(7), part };
    let now = Instant::from_nanos(millis * 1_000_000);
    let verdict = with_view(leader.end().value(), |view| leader.on_fetch(&fetch, view, now));
    assert_eq!(verdict, Ok(LogMatch::Fits));
}

#[test]
fn the_high_watermark_is_the_least_durable_end_in_the_isr_and_never_falls() {
    let mut alone = leader(&[ME], 5, 3, 1);
    assert_eq!(alone.high_watermark(), Offset::new(5));
    alone.on_append(Offset::new(9), Instant::ZERO);
    assert!(alone.on_durable(Offset::new(9)));
    assert!(!alone.on_durable(Offset::new(7)));
    assert_eq!(alone.high_watermark(), Offset::new(9));

    let mut two = leader(&[ME, OTHER], 5, 3, 1);
    two.on_append(Offset::new(50), Instant::ZERO);
    assert!(!two.on_durable(Offset::new(50)), "the other one has promised nothing yet");
    assert_eq!((two.high_watermark(), two.is_settled()), (Offset::new(3), false));
    promise(&mut two, 10, Some(4), 0);
    assert_eq!(two.promise(OTHER), Some(Offset::new(4)), "not beyond what was compared");
    promise(&mut two, 8, None, 0);
    assert_eq!((two.high_watermark(), two.is_settled()), (Offset::new(8), true));
    promise(&mut two, 900, None, 0);
    assert_eq!(two.high_watermark(), Offset::new(50), "nor beyond the end");
}

#[test]
fn the_replica_that_a_commit_has_waited_for_is_known_afterwards() {
    let mut two = leader(&[ME, OTHER], 0, 0, 1);
    let last = |two: &Leader, end| two.last_to_promise(Offset::new(end));
    two.on_append(Offset::new(10), Instant::ZERO);
    two.on_durable(Offset::new(10));
    assert_eq!(last(&two, 10), OTHER);
    promise(&mut two, 10, Some(10), 0);
    assert_eq!((last(&two, 10), two.behind_since(OTHER)), (OTHER, None));

    two.on_append(Offset::new(20), Instant::ZERO);
    assert!(two.behind_since(OTHER).is_some());
    promise(&mut two, 20, Some(20), 0);
    assert_eq!(last(&two, 20), ME);
    two.on_durable(Offset::new(20));
    assert_eq!([last(&two, 10), last(&two, 20)], [OTHER, ME]);
}

#[test]
fn only_acks_all_looks_at_the_isr_and_no_more_is_demanded_than_there_are() {
    let alone = leader(&[ME], 0, 0, 2);
    assert!(alone.admit(Acks::All).is_ok(), "Kafka's effectiveMinIsr: one of one");
    let mut two = leader(&[ME, OTHER], 0, 0, 2);
    assert!(two.admit(Acks::All).is_ok());
    let shrunk = Assignment {
        leader: Some(ME),
        leader_epoch: LeaderEpoch(4),
        partition_epoch: PartitionEpoch(2),
        replicas: vec![ME, OTHER],
        isr: vec![ME],
    };
    two.on_assignment(&shrunk, Instant::ZERO);
    assert!(two.admit(Acks::Leader).is_ok());
    assert_eq!(two.admit(Acks::All), Err(NotEnoughReplicas { in_sync: 1, needed: 2 }));
}

#[test]
fn the_epoch_that_a_client_names_is_compared() {
    let leader = leader(&[ME], 0, 0, 1);
    assert!(leader.check_epoch(None).is_ok());
    assert!(leader.check_epoch(Some(LeaderEpoch(4))).is_ok());
    let older = leader.check_epoch(Some(LeaderEpoch(3)));
    assert!(matches!(older, Err(EpochMismatch::Fenced { .. })));
    let newer = leader.check_epoch(Some(LeaderEpoch(5)));
    assert!(matches!(newer, Err(EpochMismatch::Unknown { .. })));
}

#[test]
fn a_replica_of_a_partition_at_rest_is_not_late_when_something_is_written() {
    let mut two = leader(&[ME, OTHER], 0, 0, 1);
    promise(&mut two, 0, Some(0), 0);
    let lag_max = ReplicationConfig::default().lag_max;
    let written = Instant::ZERO.after(lag_max * 3);
    assert_eq!(two.ask(written), None);
    two.on_append(Offset::new(5), written);
    assert_eq!(two.ask(written), None, "it had everything until now");
    assert_eq!(two.deadline(), Some(written.after(lag_max)));
    // A replica that does not fetch the earlier records lags, even if more are written.
    let more = written.after(lag_max / 2);
    two.on_append(Offset::new(9), more);
    assert_eq!(two.deadline(), Some(written.after(lag_max)));
    assert!(two.ask(written.after(lag_max)).is_some());
}

/// Kafka's rule: a replica lags if, for that long, it has not reached the log end as of its
/// previous fetch.
#[test]
fn a_replica_under_steady_load_is_not_late_while_it_keeps_up() {
    let mut two = leader(&[ME, OTHER], 0, 0, 1);
    promise(&mut two, 0, Some(0), 0);
    let (mut end, step) = (0, 1_000);
    for round in 1..40 {
        end += 10;
        two.on_append(Offset::new(end), Instant::from_nanos((round - 1) * step * 1_000_000));
        // It always lacks the newest.
        promise(&mut two, end - 10, None, round * step);
        let now = Instant::from_nanos(round * step * 1_000_000);
        assert_eq!(two.ask(now), None, "round {round}");
    }
    let last = Instant::from_nanos(39 * step * 1_000_000);
    let due = two.deadline().expect("it lacks something");
    assert!(due > last && due <= last.after(ReplicationConfig::default().lag_max));
    let asked = two.ask(due).expect("it fetches no more");
    assert_eq!(asked.isr, [(ME, None)]);
    assert_eq!(two.deadline(), None, "one at a time");
}

/// A follower on a full disk has all that is committed, and never the rest.
#[test]
fn a_late_replica_stays_out_until_it_has_caught_up() {
    let mut two = leader(&[ME, OTHER], 5, 5, 2);
    promise(&mut two, 5, Some(5), 0);
    two.on_append(Offset::new(9), Instant::ZERO);
    let late = two.deadline().expect("it lacks something");
    assert_eq!(two.ask(late).expect("it is late").isr, [(ME, None)]);
    two.on_isr(PartitionEpoch(2), &[ME]);
    let (millis, later) = (late.nanos() / 1_000_000 + 1, late.after(Duration::from_secs(1)));
    promise(&mut two, 5, None, millis);
    assert_eq!(
        (two.high_watermark(), two.ask(later), two.deadline()),
        (Offset::new(5), None, None)
    );
    promise(&mut two, 9, None, millis);
    assert_eq!(two.ask(later).expect("it has caught up").isr.len(), 2);
}

#[test]
fn a_replica_joins_only_after_it_has_deleted_with_the_leader() {
    let (mut two, start) = (leader(&[ME, OTHER], 5, 5, 1), Offset::new(3));
    assert_eq!(two.low_watermark(start), Offset::ZERO);
    two.on_isr(PartitionEpoch(2), &[ME]);
    two.on_deleted(start);
    promise(&mut two, 5, Some(5), 0);
    assert_eq!((two.low_watermark(start), two.ask(Instant::ZERO)), (start, None));
    two.peers.get_mut(&OTHER).expect("a replica").log_start = start;
    assert_eq!(two.ask(Instant::ZERO).expect("it may join").isr.len(), 2);
}

#[test]
fn a_dead_replica_keeps_no_live_one_out_of_the_isr() {
    let followers = [OTHER, BrokerId(3)];
    for dead in followers {
        let mut leader = leader(&[ME, followers[0], followers[1]], 0, 0, 2);
        leader.peers.values_mut().for_each(|peer| peer.fits = true);
        leader.on_isr(PartitionEpoch(2), &[ME]);
        let is_acceptable = |minutes: u64| {
            let now = Instant::ZERO.after(Duration::from_secs(60 * minutes));
            let AlterIsr { attempt, isr, .. } = leader.ask(now).expect("both seem caught up");
            leader.on_isr_answer(attempt, &IsrAnswer::Ineligible, now);
            isr.len() == 2 && isr.iter().all(|(id, _)| *id != dead)
        };
        assert!((0..3).any(is_acceptable));
    }
}

#[test]
fn an_idle_partition_rests_while_a_replica_is_fenced_and_takes_it_back_without_a_fetch() {
    let mut two = leader(&[ME, OTHER], 0, 0, 1);
    promise(&mut two, 0, Some(0), 0);
    two.on_isr(PartitionEpoch(2), &[ME]);
    two.check_eligibility(|_, _| false);
    promise(&mut two, 0, None, 1);
    assert_eq!((two.ask(Instant::ZERO), two.deadline(), two.has_ineligible()), (None, None, true));
    two.check_eligibility(|id, epoch| (id, epoch) == (OTHER, Some(BrokerEpoch(7))));
    assert_eq!(two.ask(Instant::ZERO).expect("it is active again").isr.len(), 2);
}

#[test]
fn a_replica_that_registers_again_is_checked_again() {
    let mut two = leader(&[ME, OTHER], 0, 0, 1);
    two.on_isr(PartitionEpoch(2), &[ME]);
    two.peers.get_mut(&OTHER).expect("a replica").broker_epoch = Some(BrokerEpoch(6));
    two.check_eligibility(|_, epoch| epoch == Some(BrokerEpoch(7)));
    promise(&mut two, 0, Some(0), 0);
    assert_eq!((two.deadline(), two.has_ineligible()), (Some(Instant::ZERO), false));
}

/// With fetches in flight, a promise covers less than the log had at the previous one.
#[test]
fn a_replica_that_is_always_three_fetches_behind_is_not_late() {
    let mut two = leader(&[ME, OTHER], 0, 0, 1);
    promise(&mut two, 0, Some(0), 0);
    for round in 1..3_000u64 {
        let now = Instant::from_nanos(round * 10_000_000);
        two.on_append(Offset::new(round), now);
        promise(&mut two, round.saturating_sub(3), None, round * 10);
        assert_eq!(two.ask(now), None, "30 ms behind in round {round}");
    }
    // From now on it copies one record of ten.
    let is_late = |round: u64| {
        let now = Instant::from_nanos(round * 10_000_000);
        two.on_append(Offset::new(round), now);
        promise(&mut two, 2_700 + round / 10, None, round * 10);
        two.ask(now).is_some()
    };
    assert!((3_000..4_200).any(is_late));
}
