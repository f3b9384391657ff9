//! The whole cluster, simulated: controllers and brokers with real frames, handlers, logs, quorum
//! and replication, on a network and disks decided by one seed. Nodes are killed, or lose their
//! power, directories, disks and connections, while clients produce, fetch and create topics. The
//! cluster's promises are compared with the clients' results, and finally with the logs of every
//! replica. Every other seed adds groups of both protocols, whose members join, leave, die and
//! stall; their promises are in `sim_cluster/ledger.rs`. Every other seed, drawn independently,
//! copies a topic in transactions. On every third seed an operator changes settings and throttles
//! replicas (`sim_cluster/operator.rs`).
//!
//! `scripts/sim --cluster --seed N` shows one seed, one line per event. Environment as in
//! `sim_broker.rs`; with `SIM_GROUPS` there are groups on every seed, with `SIM_COPIES` copies.

#[path = "sim_cluster/classic.rs"]
mod classic;
#[path = "sim_cluster/client.rs"]
mod client;
#[path = "sim_cluster/consumer.rs"]
mod consumer;
#[path = "sim_cluster/copier.rs"]
mod copier;
#[path = "sim_cluster/copies.rs"]
mod copies;
#[path = "sim_cluster/disk.rs"]
mod disk;
#[path = "sim_cluster/groups.rs"]
mod groups;
#[path = "sim_cluster/ledger.rs"]
mod ledger;
#[path = "sim_cluster/machine.rs"]
mod machine;
#[path = "sim_cluster/modern.rs"]
mod modern;
#[path = "sim_cluster/operator.rs"]
mod operator;
#[path = "sim_cluster/producer.rs"]
mod producer;
#[path = "sim_cluster/scene.rs"]
mod scene;
#[path = "sim_cluster/seat.rs"]
mod seat;
#[path = "sim_cluster/trouble.rs"]
mod trouble;
#[path = "sim_cluster/watcher.rs"]
mod watcher;
#[path = "sim_cluster/world.rs"]
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use super::sim_broker::{batches, line, oracle};
use world::{Summary, run};

/// A mutant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    None,
    Log(engine::log::Mutant),
    Replication(replication::mutant::Mutant),
    Controller(coordinator::controller::Mutant),
    Groups(coordinator::group::Mutant),
    Consumers(coordinator::group::consumer::Mutant),
    Runtime(coordinator::runtime::Mutant),
    Transactions(coordinator::transaction::Mutant),
}

impl Bug {
    /// Its name alone.
    fn name(self) -> String {
        match self {
            Bug::None => "none".to_owned(),
            Bug::Log(mutant) => format!("{mutant:?}"),
            Bug::Replication(mutant) => format!("{mutant:?}"),
            Bug::Controller(mutant) => format!("{mutant:?}"),
            Bug::Groups(mutant) => format!("{mutant:?}"),
            Bug::Consumers(mutant) => format!("{mutant:?}"),
            Bug::Runtime(mutant) => format!("{mutant:?}"),
            Bug::Transactions(mutant) => format!("{mutant:?}"),
        }
    }

    /// Whether only copies in transactions can show it.
    fn is_of_transactions(self) -> bool {
        matches!(self, Bug::Transactions(_))
    }

    /// Whether only groups can show it.
    fn is_of_groups(self) -> bool {
        matches!(self, Bug::Groups(_) | Bug::Consumers(_) | Bug::Runtime(_))
    }
}

/// Seeds of the normal test run.
const SEEDS: u64 = 300;

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

/// Runs one seed; a panic of a node is a failure like any other.
fn attempt(seed: u64, bug: Bug, is_shown: bool) -> Result<Summary, String> {
    let run = || run(seed, bug, is_shown).map_err(|broken| broken.to_string());
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("a panic");
        Err(format!("NoPanic: {text}"))
    })
}

/// Tries seeds on all cores until one fails. Returns the lowest failing seed found.
fn first_failure(seeds: &[u64], bug: Bug, each: impl Fn(Summary) + Sync) -> Option<(u64, String)> {
    let (next, failures) = (AtomicU64::new(0), Mutex::new(Vec::new()));
    let all = std::env::var_os("SIM_ALL").is_some();
    let work = || {
        while all || failures.lock().expect("no panic").is_empty() {
            let at = next.fetch_add(1, Ordering::Relaxed) as usize;
            let Some(&seed) = seeds.get(at) else { break };
            match attempt(seed, bug, false) {
                Ok(summary) => each(summary),
                Err(how) => {
                    if all {
                        println!("seed {seed}: {how}");
                    }
                    failures.lock().expect("no panic").push((seed, how));
                }
            }
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    failures.into_inner().expect("no panic").into_iter().min()
}

#[test]
fn what_clients_are_promised_is_kept() {
    let first = number("SIM_FIRST_SEED", 0);
    if std::env::var_os("SIM_SHOW").is_some() {
        let level = std::env::var("SIM_SHOW").unwrap_or_default();
        let level = level.parse().unwrap_or(tracing::Level::INFO);
        tracing_subscriber::fmt().without_time().with_max_level(level).init();
        println!("{:#?}", attempt(first, Bug::None, true).expect("the promises are kept"));
        return;
    }
    let seeds: Vec<u64> = (first..first + number("SIM_SEEDS", SEEDS)).collect();
    let (acked, read, elections) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
    let (with, failovers, commits) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
    let (copies, copied) = (AtomicU64::new(0), AtomicU64::new(0));
    let failure = first_failure(&seeds, Bug::None, |summary| {
        if let Some(groups) = summary.groups {
            with.fetch_add(1, Ordering::Relaxed);
            failovers.fetch_add(groups.failovers, Ordering::Relaxed);
            commits.fetch_add(groups.commits, Ordering::Relaxed);
        }
        if let Some(records) = summary.copied {
            copies.fetch_add(1, Ordering::Relaxed);
            copied.fetch_add(records, Ordering::Relaxed);
        }
        acked.fetch_add(summary.acked, Ordering::Relaxed);
        read.fetch_add(summary.read, Ordering::Relaxed);
        elections.fetch_add(summary.elections, Ordering::Relaxed);
    });
    if let Some((seed, how)) = failure {
        panic!("seed {seed}: {how}\nscripts/sim --cluster --seed {seed}");
    }
    let count = seeds.len() as u64;
    let [acked, read, elections] = [acked, read, elections].map(AtomicU64::into_inner);
    println!("{count} seeds: {acked} records acknowledged, {read} read, {elections} elections");
    let [with, failovers, commits] = [with, failovers, commits].map(AtomicU64::into_inner);
    println!("{with} with groups: {commits} commits, {failovers} failovers of their coordinators");
    let [copies, copied] = [copies, copied].map(AtomicU64::into_inner);
    println!("{copies} with copies in transactions: {copied} records");
    // A test in which nothing happens would keep every promise.
    assert!(acked > 30 * count && read > 30 * count && elections > count);
    // A broker that lost its power comes back when its last session is over, which is often too late to
    // lead again.
    assert!(commits > 100 * with && 2 * failovers > with);
    assert!(copied > 20 * copies);
}

#[test]
fn the_same_seed_is_the_same_story() {
    for seed in [1, 7] {
        let once = attempt(seed, Bug::None, false);
        assert_eq!(once, attempt(seed, Bug::None, false), "seed {seed}");
    }
}

/// Looks for the first seed that shows each of these bugs.
fn all_are_seen(bugs: &[Bug]) {
    let seeds: Vec<u64> = (0..SEEDS).collect();
    for &bug in bugs {
        match first_failure(&seeds, bug, |_| {}) {
            Some((seed, how)) => println!("FOUND {} seed {seed}: {how}", bug.name()),
            None => panic!("{bug:?} was not noticed within {SEEDS} seeds"),
        }
    }
}

/// Bugs of replication that clients of the cluster have to notice.
#[test]
fn broken_clusters_are_seen() {
    use replication::mutant::Mutant;
    let bugs = [
        Mutant::TruncateByWatermark,
        Mutant::ReadToEnd,
        Mutant::AdvanceUnderMinIsr,
        Mutant::RefusalsForgotten,
    ];
    all_are_seen(&bugs.map(Bug::Replication));
}

/// Mutants of groups and their runtime that members must notice.
#[test]
fn broken_groups_are_seen() {
    use coordinator::group::{Mutant, consumer};
    let classic = [
        Mutant::CommitToldEarly,
        Mutant::StaleGenerationCommits,
        Mutant::AssignmentToldEarly,
        Mutant::PendingForever,
    ];
    let modern = [consumer::Mutant::UnreleasedGivenEarly, consumer::Mutant::RevocationNotAwaited];
    all_are_seen(&classic.map(Bug::Groups));
    all_are_seen(&modern.map(Bug::Consumers));
}

/// Mutants of the group machines' runtime that members must notice.
#[test]
fn broken_drivers_are_seen() {
    all_are_seen(&coordinator::runtime::Mutant::ALL.map(Bug::Runtime));
}

/// Reports the first seed on which the cluster's clients notice each mutant. Not all mutants are
/// visible here, so this is a survey; some that show early are in the tests above. The transaction
/// coordinator's own simulation catches all of its mutants (`coordinator/tests/transactions.rs`).
#[test]
#[ignore = "a survey: 20 minutes"]
fn survey_of_bugs() {
    let log = engine::log::Mutant::ALL.map(Bug::Log);
    let replication = replication::mutant::Mutant::ALL.map(Bug::Replication);
    let controller = coordinator::controller::Mutant::ALL.map(Bug::Controller);
    let groups = coordinator::group::Mutant::ALL.map(Bug::Groups);
    let consumers = coordinator::group::consumer::Mutant::ALL.map(Bug::Consumers);
    let driver = coordinator::runtime::Mutant::ALL.map(Bug::Runtime);
    let transactions = coordinator::transaction::Mutant::ALL.map(Bug::Transactions);
    let of_groups = groups.into_iter().chain(consumers).chain(driver).chain(transactions);
    let seeds: Vec<u64> = (0..number("SIM_SEEDS", SEEDS)).collect();
    let wanted = std::env::var("SIM_BUG").unwrap_or_default();
    let all = of_groups.chain(replication).chain(controller).chain(log);
    for bug in all.filter(|bug| format!("{bug:?}").contains(&wanted)) {
        match first_failure(&seeds, bug, |_| {}) {
            Some((seed, how)) => println!("FOUND {bug:?} seed {seed}: {how}"),
            None => println!("not seen: {bug:?}"),
        }
    }
}
