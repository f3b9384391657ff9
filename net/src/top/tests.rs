//! Tests of the bounded tables, and of the division of a request's time.

use std::net::IpAddr;

use engine::ids::{BrokerId, PartitionIndex, TopicId};
use replication::Acks;

use super::clients::CLIENTS_MAX;
use super::slowest::REQUESTS_MAX;
use super::*;

const FOLLOWER: Cause = Cause::Follower(BrokerId(3));

fn at(millis: u64) -> Instant {
    Instant::from_nanos(millis * 1_000_000)
}

fn tally(client_id: &str) -> Tally {
    Tally::new(Identity::new("ANONYMOUS", client_id, IpAddr::from([10, 0, 0, 1]), ""))
}

fn request(bytes_in: u64) -> ClientCounts {
    ClientCounts { requests: 1, bytes_in, ..ClientCounts::default() }
}

/// A request that begins at `from`, and waits for each cause for so many milliseconds.
fn traced(from: u64, laps: &[(Cause, u64)]) -> Trace {
    let mut trace = Trace::new(at(from));
    for (cause, millis) in laps {
        trace.lap(*cause, trace.at().after(Duration::from_millis(*millis)));
    }
    trace
}

fn requests_of(top: &Top, client_id: &str, now: Instant) -> u64 {
    let rows = top.clients.rows(now).into_iter();
    rows.filter(|(it, _)| &*it.client_id == client_id).map(|(_, counts)| counts.requests).sum()
}

#[test]
fn a_rate_counts_each_request_of_its_span_once() {
    let (top, client) = (Top::default(), tally("web"));
    for millis in (0..30_000).step_by(10) {
        top.clients.count(&client, request(100), at(millis));
        if millis >= 8_000 {
            assert_eq!(requests_of(&top, "web", at(millis)), 600, "at {millis} ms");
        }
    }
}

#[test]
fn a_client_that_has_gone_quiet_is_counted_and_then_forgotten() {
    let (top, client) = (Top::default(), tally("web"));
    top.clients.count(&client, request(100), at(10_500));
    top.clients.collect(&client, at(11_500));
    top.clients.collect(&client, at(12_500));
    assert_eq!(requests_of(&top, "web", at(13_200)), 1);
    assert_eq!(requests_of(&top, "web", at(19_000)), 1);
    assert_eq!(requests_of(&top, "web", at(19_200)), 0);
}

#[test]
fn counts_that_come_in_too_late_spoil_no_newer_window() {
    let (top, old, new) = (Top::default(), tally("old"), tally("new"));
    top.clients.count(&old, request(100), at(500));
    top.clients.count(&new, request(100), at(10_500));
    top.clients.hand_in(&new);
    top.clients.hand_in(&old);
    assert_eq!(["old", "new"].map(|id| requests_of(&top, id, at(13_200))), [0, 1]);
}

#[test]
fn a_busy_client_is_exact_among_a_million_others_and_the_rows_are_bounded() {
    let (top, busy) = (Top::default(), tally("busy"));
    let mut others = Vec::new();
    for number in 0..1_000_000 {
        let (other, now) = (tally(&number.to_string()), at(number * 6 / 1_000));
        top.clients.count(&other, request(100), now);
        top.clients.hand_in(&other);
        top.slowest.borrow_mut().offer(&other, 0, &traced(number * 6 / 1_000, &[(FOLLOWER, 2)]));
        if number % 100 == 0 {
            top.clients.count(&busy, request(100), now);
        }
        others.push(std::sync::Arc::downgrade(&other.identity));
    }
    top.clients.hand_in(&busy);
    assert_eq!(requests_of(&top, "busy", at(7_200)), 10_000);
    let kept = others.iter().filter(|it| it.strong_count() > 0).count();
    assert!(kept <= 3 * CLIENTS_MAX + REQUESTS_MAX, "{kept} names are kept");
}

#[test]
fn a_busy_partition_stays_among_more_than_a_window_holds() {
    let top = Top::default();
    let id = |index| TopicPartition { topic: TopicId::ZERO, partition: PartitionIndex(index) };
    let traffic = |bytes_in| Traffic { bytes_in, ..Traffic::default() };
    top.count_partition(id(0), traffic(1_000), at(100));
    (1..50_000).for_each(|index| top.count_partition(id(index), traffic(10), at(100)));
    let rows = top.partitions(at(3_200));
    assert!(rows.len() <= PARTITIONS_MAX && rows.contains(&(id(0), traffic(1_000))));
}

#[test]
fn a_long_name_is_cut_between_two_characters() {
    let name = format!("a{}", "ü".repeat(16_000));
    assert_eq!(tally(&name).identity.client_id.len(), 127);
}

#[test]
fn a_wish_to_wait_is_no_latency() {
    let spent = traced(0, &[(Cause::Queue, 1), (Cause::Wish, 500), (Cause::Disk(1), 3)]).spent;
    assert_eq!((spent.latency_micros(), spent.total_micros()), (4_000, 504_000));
    assert_eq!(spent.cause_of(spent.main_kind()), Some(Cause::Disk(1)));
}

#[test]
fn of_two_followers_the_one_with_more_of_the_time_is_named() {
    let other = Cause::Follower(BrokerId(2));
    for laps in [[(FOLLOWER, 400), (other, 5)], [(other, 5), (FOLLOWER, 400)]] {
        assert_eq!(traced(0, &laps).spent.cause_of(FOLLOWER.kind()), Some(FOLLOWER));
        let mut first = traced(0, &laps[..1]);
        first.append(&traced(0, &laps[1..]));
        assert_eq!(first.spent.cause_of(FOLLOWER.kind()), Some(FOLLOWER));
    }
}

#[test]
fn a_wait_that_a_busy_shard_notices_late_blames_no_follower_for_that() {
    let mut trace = Trace::new(at(0));
    assert_eq!(trace.wait(FOLLOWER, at(3), at(300)), at(3));
    assert_eq!([FOLLOWER, Cause::Queue].map(|it| trace.spent.micros_of(it)), [3_000, 297_000]);
    assert_eq!(trace.wait(FOLLOWER, at(399), at(400)), at(400));
    assert_eq!(trace.spent.micros_of(FOLLOWER), 103_000);
}

#[test]
fn a_disk_is_blamed_only_for_what_the_turns_of_a_busy_shard_do_not_explain() {
    let disk_millis = |stalled, busy_since, now| {
        let mut trace = Trace::new(at(0));
        trace.wait_in_steps(
            Cause::Disk(0),
            Duration::from_millis(stalled),
            at(busy_since),
            at(now),
        );
        assert_eq!(trace.spent.latency_micros(), now * 1_000);
        trace.spent.micros_of(Cause::Disk(0)) / 1_000
    };
    assert_eq!(disk_millis(0, 30, 45), 0, "three slow turns");
    assert_eq!(disk_millis(50, 100, 150), 100, "a slow disk, and then one long turn");
    assert_eq!(disk_millis(400, 404, 404), 4, "a pause before the write was submitted");
    assert_eq!(disk_millis(0, 395, 400), 385, "a slow disk beside short turns");
    assert_eq!(disk_millis(0, 399, 400), 400, "a slow disk beside a prompt shard");
}

#[test]
fn a_request_behind_others_has_their_causes() {
    let ahead = traced(0, &[(FOLLOWER, 300), (Cause::Disk(0), 100)]).spent;
    let mut trace = Trace::new(at(200));
    trace.follow(&ahead, at(400));
    let parts = [FOLLOWER, Cause::Disk(0)].map(|it| trace.spent.micros_of(it));
    assert_eq!(parts, [150_000, 50_000]);
    assert_eq!(trace.spent.cause_of(FOLLOWER.kind()), Some(FOLLOWER));
    trace.follow(&Spent::default(), at(410));
    assert_eq!(trace.spent.micros_of(Cause::Queue), 10_000);
}

#[test]
fn many_waits_for_one_follower_hide_no_other_cause_and_all_expire() {
    let (mut slowest, client) = (Slowest::default(), tally("web"));
    slowest.offer(&client, 0, &traced(1_000, &[(Cause::Quota, 20)]));
    (0..5_000).for_each(|n| slowest.offer(&client, 0, &traced(1_000, &[(FOLLOWER, n % 465)])));
    let millis = |span, now| {
        let all = slowest.within(Duration::from_secs(span), at(now)).into_iter();
        let mut all = Vec::from_iter(all.map(|it| it.spent.latency_micros() / 1_000));
        all.sort_unstable();
        all
    };
    assert_eq!(millis(300, 2_000), [20, 464]);
    assert_eq!(millis(300, 301_000), [20, 464]);
    assert_eq!(millis(300, 301_200), [464]);
    assert!(millis(10, 20_000).is_empty());
}

#[test]
fn the_composition_keeps_the_slow_requests_apart_from_the_quick_ones() {
    let (mut composition, mut all) = (Composition::default(), Default::default());
    (0..99).for_each(|_| composition.count(Acks::All, &traced(0, &[(Cause::Disk(0), 1)]).spent));
    composition.count(Acks::All, &traced(0, &[(Cause::Disk(0), 1), (FOLLOWER, 400)]).spent);
    composition.add_to(&mut all);
    let parts =
        |it: &Sums| (it.requests, [Cause::Disk(0), FOLLOWER].map(|of| it.micros[of.kind()]));
    assert_eq!(Vec::from_iter(all.values().map(parts)), [(99, [99_000, 0]), (1, [1_000, 400_000])]);
}

/// The lateness after half a minute in which batches wait from each of these times, for so many milliseconds.
fn percents(waits: impl IntoIterator<Item = (u64, u64)>) -> Vec<(Cause, u8)> {
    let mut lateness = Lateness::default();
    for (from, millis) in waits {
        lateness.on_wait(FOLLOWER, at(from), at(from + millis));
    }
    let percents = lateness.percents(at(30_000));
    assert_eq!(lateness.percents(at(66_000)), []);
    percents
}

#[test]
fn waits_that_overlap_count_once_towards_lateness() {
    let pause = |second: u64| (0..300).map(move |late| (second * 1_000 + late, 400 - late));
    assert_eq!(percents((0..30).flat_map(pause)), [(FOLLOWER, 40)]);
}

#[test]
fn neither_short_waits_nor_one_stall_are_lateness() {
    assert_eq!(percents((0..300).map(|n| (n * 100, 99))), []);
    assert_eq!(percents([(8_000, 9_000)]), []);
}

#[test]
fn a_leader_that_pauses_blames_no_follower_for_that() {
    let percents = |stalled_millis: u64| {
        let mut lateness = Lateness::default();
        for second in 0..30 {
            let (from, total) =
                (second * 1_000, Duration::from_millis(stalled_millis * (second + 1)));
            // The promise comes some turns after the stall.
            lateness.on_stalled(total, at(from + 500));
            lateness.on_stalled(total, at(from + 510));
            lateness.on_behind(BrokerId(3), at(from), at(from + 510));
        }
        lateness.percents(at(30_000))
    };
    assert_eq!(percents(460), []);
    assert_eq!(percents(30), [(FOLLOWER, 48)]);
}
