//! The conclusions of recordings with chosen figures.

use super::*;
use crate::machine::Disturbance;
use crate::recording::RangeTime;
use crate::recording::samples::{fixed, peak, run, tried};
use crate::recording::{DiskFacts, HostFacts, Layout, NetworkFacts, Turn, WarmUp, WorkerTurn};
use crate::summary::cells;

/// Three rounds of one mode, which differ by 2 % from this peak, and from this median and p99 in ms.
fn rounds(system: &str, promise: &str, rate: f64, [median, p99]: [f64; 2]) -> Vec<Turn> {
    let round = |by: f64| [peak(system, promise, rate * by), fixed(system, promise, median, p99)];
    [0.98, 1.0, 1.02].into_iter().flat_map(round).collect()
}

fn said(run: &Recording, topic: &str) -> String {
    let all = conclusion(run, &cells(run).unwrap()).into_iter();
    Vec::from_iter(all.filter(|it| it.topic == topic).map(|it| it.text)).join("\n")
}

fn two_systems() -> Recording {
    run([rounds("a", "acks=1", 3e5, [1.0, 8.0]), rounds("b", "acks=1", 1e5, [2.0, 4.0])].concat())
}

fn machine(busiest_thread: f64, own: f64) -> WorkerTurn {
    let machine = Disturbance { own, ..Disturbance::default() };
    WorkerTurn { host: "load1".into(), requests: 1, busiest_thread, machine }
}

#[test]
fn each_mode_is_priced_against_the_weakest_that_is_acknowledged() {
    let run = run([
        rounds("a", "acks=all flushed", 6e4, [3.0, 9.0]),
        rounds("a", "acks=0", 1.5e5, [7.0, 7.0]),
        rounds("a", "acks=all", 1.01e5, [1.0, 4.0]),
        rounds("a", "acks=1", 1e5, [1.0, 4.0]),
    ]
    .concat());
    assert_eq!(
        said(&run, "Cost"),
        "On a, acks=1 unsynced has a median of 1.00 ms and a p99 of 4.00 ms at 1,000 records/s, and peaks at 100,000 \
         records/s. Against that, acks=0 raises the peak by 50 %; acks=all synced lowers the peak by 40 %, adds 2.00 ms \
         to the median and adds 5.00 ms to the p99. No other difference between the modes is established, since the \
         ranges of the rounds overlap."
    );
    assert_eq!(said(&run, "Lead"), "Only one system was measured, so none is ahead.");
    assert_eq!(said(&run, "Caution"), "");
}

#[test]
fn a_lead_goes_to_whichever_system_has_it() {
    assert_eq!(
        said(&two_systems(), "Lead"),
        "In the peak, a is ahead by a factor of 3.00 with acks=1 unsynced. In the median, a is ahead by a factor of 2.00 \
         with acks=1 unsynced. In the p99, b is ahead by a factor of 2.00 with acks=1 unsynced."
    );
}

#[test]
fn a_run_without_evidence_names_no_leader_and_says_why() {
    let refused = |spoil: fn(&mut Recording), why: &str| {
        let mut run = two_systems();
        spoil(&mut run);
        assert_eq!(
            said(&run, "Lead"),
            format!("Neither a nor b is shown to be ahead, since {why}.")
        );
    };
    refused(|run| run.turns.truncate(10), "fewer than three rounds were counted");
    refused(
        |run| run.turns.extend([peak("b", "acks=1", 4e5), fixed("b", "acks=1", 0.5, 9.0)]),
        "the ranges of the rounds overlap",
    );
    refused(
        |run| run.turns.iter_mut().for_each(|it| it.workers = vec![machine(0.99, 0.1)]),
        "the load generator was saturated",
    );
    refused(
        |run| {
            run.systems[1].warm_up =
                Some(WarmUp { seconds: 1.0, settled: false, steps: Vec::new() })
        },
        "a system had not warmed up",
    );
    refused(
        |run| run.turns.iter_mut().for_each(|it| it.degraded = Some("a broker less".into())),
        "a cluster was degraded",
    );
}

#[test]
fn a_backlog_is_not_quoted_as_a_latency() {
    let mut run = two_systems();
    run.turns
        .iter_mut()
        .filter(|it| it.system == "b" && it.offered.is_some())
        .for_each(|it| it.achieved = 600.0);
    assert!(
        said(&run, "Cost").contains(
            "On b, acks=1 unsynced falls behind 1,000 records/s, of which it achieves 600,"
        )
    );
    assert!(said(&run, "Lead").ends_with(
        "unsynced. No other lead is established, since a system fell behind the fixed rate."
    ));
}

#[test]
fn a_failed_run_has_no_conclusion_and_a_noisy_one_a_caution() {
    let failed = Recording { failure: Some("it hung".into()), ..two_systems() };
    assert_eq!(conclusion(&failed, &cells(&failed).unwrap()).len(), 1);
    assert_eq!(said(&failed, "None"), "The run ended early, so it supports no conclusion.");
    let noise = Some(Disturbance { foreign: 0.3, ..Disturbance::default() });
    assert!(said(&Recording { noise, ..two_systems() }, "Caution").contains("other programs"));
}

#[test]
fn the_limit_is_the_resource_that_was_full() {
    // 10,000 requests and 100 MB a second, which take a tenth of a core.
    let limit = |change: &dyn Fn(&mut Recording)| {
        let mut run = run([peak("a", "acks=1", 1e5)]);
        let system = &mut run.systems[0];
        (system.shards, system.is_running) = (Some(1), true);
        system.layout = Some(Layout { brokers: vec![1], replicas: 1, ..Layout::default() });
        change(&mut run);
        said(&run, "Limit")
    };
    let disk = |bytes_per_second: f64| {
        move |run: &mut Recording| {
            let disk = Ok(DiskFacts { about: String::new(), sync_nanos: 1, bytes_per_second });
            run.hosts.push(HostFacts {
                name: "b1".into(),
                machine: String::new(),
                is_broker: true,
                disk,
            });
            run.systems[0].network =
                Some(NetworkFacts { has_broker_hosts: true, ..NetworkFacts::default() });
        }
    };
    let by = |resource: &str| format!("The peak of a was limited by {resource} (acks=1 unsynced).");
    assert_eq!(
        limit(&|run| run.turns[0].broker_micros = Some(95.0)),
        by("the CPU time of its shards")
    );
    assert_eq!(limit(&disk(1.05e8)), by("the disks"));
    assert_eq!(
        limit(&|run| run.turns[0].shared_machine = Some(machine(0.5, 0.97))),
        by("the cores that it shares with the load generator")
    );
    assert_eq!(
        limit(&|run| run.turns[0].shared_machine = Some(machine(0.95, 0.5))),
        by("the load generator's CPU time")
            + " Where the load generator was saturated, a may be faster."
    );
    let crowded = |run: &mut Recording| {
        let mut host = machine(0.01, 0.01);
        host.machine.foreign = 0.98;
        run.turns[0].workers.push(host);
    };
    assert_eq!(
        limit(&crowded),
        by("an unknown resource, since other programs kept the load's machine busy")
    );
    let throttled = |run: &mut Recording| {
        let micros = [("quota".into(), 900), ("disk".into(), 100)].into();
        run.turns[0].composition.push(RangeTime { below_micros: 1_024, requests: 1, micros });
        crowded(run);
    };
    assert_eq!(limit(&throttled), by("a quota"));
    assert_eq!(
        limit(&|_| ()),
        "The run does not show what limited the peak of a with acks=1 unsynced: no measured resource was full, and the \
         load on the disks and the network was not measured."
    );
    assert!(
        limit(&disk(3e7)).starts_with("The run does not show"),
        "the page cache took the writes"
    );
}

#[test]
fn a_bound_has_a_rate_for_each_mode_or_the_reason_for_none() {
    let turns = [
        tried("a", "acks=1", 9_000, 4.0),
        tried("a", "acks=1", 9_800, 6.0),
        tried("a", "acks=all", 1_000, 8.0),
    ];
    let run = Recording {
        p99_bound_nanos: Some(5_000_000),
        ..run(turns.into_iter().chain([peak("a", "acks=0", 1.0)]))
    };
    assert_eq!(
        said(&run, "Bound"),
        "a keeps a p99 of 5.00 ms up to 9,000 records/s with acks=1 unsynced. With acks=0, too few latencies were measured \
         to tell. With acks=all unsynced, even 1,000 records/s missed it, at a p99 of 8.00 ms. This is uncertain, since \
         fewer than three rounds were counted."
    );
    let mut slower_peak = run.clone();
    slower_peak.turns.push(peak("a", "acks=1", 8_000.0));
    assert!(said(&slower_peak, "Bound").contains("exceeds its mode's peak"));
}
