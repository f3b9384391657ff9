//! The reasons to distrust a run of `perf acks`, and the reasons for what it lacks: the same in the terminal and in the report.

use std::collections::BTreeMap;

use crate::acks::promise::label;
use crate::latency::{median, samples_for};
use crate::machine::Disturbance;
use crate::recording::{Point, Recording, Turn};
use crate::summary::Cell;

/// The sections that a report may lack.
pub const LATENCY: &str = "Write and end-to-end latency";
/// See [`LATENCY`].
pub const CPU: &str = "Broker CPU time per request";
/// See [`LATENCY`].
pub const BATCHES: &str = "Peak throughput by batch size";
/// See [`LATENCY`].
pub const LADDER: &str = "Latency against throughput";
/// See [`LATENCY`].
pub const SECONDS: &str = "Second by second";
/// See [`LATENCY`].
pub const LIMITS: &str = "How near the machines' limits";

/// All warnings, the gravest first.
pub fn warnings(run: &Recording, cells: &[Cell<'_>]) -> Vec<String> {
    // The names under which the user has set the load.
    let (rate, seconds, connections) = match run.load.workload {
        Some(_) => ("producerRate", "--minutes", "producersPerTopic"),
        None => ("--rate", "--seconds", "--connections"),
    };
    let mut all = Vec::new();
    all.extend(run.failure.iter().map(|why| {
        format!("INCOMPLETE: do not quote these figures. The run ended early, and that turn is left out: {why}")
    }));
    if run.is_debug() {
        all.push("DEBUG: this is a debug build, and its figures mean nothing.".into());
    }
    all.extend(run.systems.iter().filter_map(|system| {
        let own = || run.all_turns().filter(|turn| turn.system == system.name);
        let lacks = Vec::from_iter(own().filter_map(|turn| turn.degraded.as_ref()));
        Some(format!(
            "DEGRADED: do not quote the marked rows. After {} of {} turns, {} had {}.",
            lacks.len(),
            own().count(),
            system.name,
            lacks.first()?
        ))
    }));
    for system in &run.systems {
        let own = run.all_turns().filter(|turn| turn.system == system.name);
        let dropped: u64 = own.map(|turn| turn.dropped).sum();
        if dropped > 0 {
            all.push(format!(
                "DROPPED: {} never stored {dropped} requests that were sent with acks=0. That mode allows it, and the \
                 marked latencies lack them.",
                system.name
            ));
        }
    }
    all.extend(load_limits(cells, connections));
    all.extend(noise(run));
    for system in run.systems.iter().filter(|it| !run.is_warm(&it.name)) {
        all.push(format!(
            "NOT WARM: the cost per request of {} had not settled. Its figures may understate it, and no ratio is shown.",
            system.name
        ));
    }
    let fixed = || cells.iter().filter(|cell| cell.point == Point::Equal);
    let behind = Vec::from_iter(fixed().filter(|cell| cell.saturated()).map(name));
    if !behind.is_empty() {
        all.push(format!(
            "SATURATED: turns of {} ended over 1 % behind the fixed rate. After a backlog, lower {rate}; after a stall \
             near a turn's end, raise {seconds}.",
            behind.join("; ")
        ));
    }
    let written = run.all_turns().filter_map(|turn| turn.written_leaders);
    if let Some((written, leaders)) = written.filter(|(written, leaders)| written < leaders).min() {
        all.push(format!(
            "UNEVEN: only {written} of {leaders} leaders got writes. Raise --connections."
        ));
    }
    let samples = fixed().map(|cell| cell.acknowledged.count().max(cell.consumed.count()));
    if let Some(fewest) = samples.filter(|count| (1..samples_for(99.0)).contains(count)).min() {
        all.push(format!("FEW SAMPLES: {fewest} requests at the fixed rate give no p99. Raise {seconds} or {rate}."));
    }
    all
}

fn name(cell: &Cell<'_>) -> String {
    format!("{} with {}", cell.system, label(cell.promise))
}

/// A warning for each load host that had no CPU time to spare.
fn load_limits(cells: &[Cell<'_>], connections: &str) -> Vec<String> {
    let mut hosts = BTreeMap::<&str, (usize, bool)>::new();
    for cell in cells {
        for host in cell.saturated_hosts() {
            let (count, is_at_fixed_rate) = hosts.entry(host).or_default();
            (*count, *is_at_fixed_rate) =
                (*count + 1, *is_at_fixed_rate || cell.point == Point::Equal);
        }
    }
    let warning = |(host, (count, is_at_fixed_rate)): (&str, (usize, bool))| {
        let also = if is_at_fixed_rate { ", and its latencies shorter" } else { "" };
        format!(
            "LOAD-LIMITED: {host} had no CPU time to spare in {count} of {} measurements. In the marked rows the \
             cluster's peak may be higher{also}. Add --hosts or {connections}.",
            cells.len()
        )
    };
    hosts.into_iter().map(warning).collect()
}

/// The median disturbance of the turns.
pub fn disturbance(run: &Recording) -> Disturbance {
    let middle = |of: fn(&Turn) -> f64| median(&Vec::from_iter(run.turns.iter().map(of)));
    Disturbance {
        own: 0.0,
        foreign: middle(|turn| turn.foreign),
        stolen: middle(|turn| turn.stolen),
    }
}

/// The greater of the disturbances of the turns and of the whole run.
pub fn worst_disturbance(run: &Recording) -> Disturbance {
    let turns = disturbance(run);
    run.noise.filter(|whole| sum(whole) > sum(&turns)).unwrap_or(turns)
}

fn sum(disturbance: &Disturbance) -> f64 {
    disturbance.foreign + disturbance.stolen
}

fn noise(run: &Recording) -> Option<String> {
    let worst = worst_disturbance(run);
    let workers = run.turns.iter().flat_map(|turn| &turn.workers);
    let noisiest = workers.max_by(|a, b| sum(&a.machine).total_cmp(&sum(&b.machine)));
    let cause = if noisiest.is_some() {
        " A broker on that machine counts as another program."
    } else {
        ""
    };
    (worst.verdict() != Disturbance::default().verdict()).then(|| {
        format!(
            "{}. Other programs used {:.0} % of the cores of {}, and the hypervisor took {:.0} %.{cause}",
            worst.verdict(),
            worst.foreign * 100.0,
            noisiest.map_or("the machine", |it| &it.host),
            worst.stolen * 100.0,
        )
    })
}

/// The sections that the report lacks, or has only in part, and why.
pub fn omissions(run: &Recording, cells: &[Cell<'_>]) -> Vec<(&'static str, String)> {
    let mut all = Vec::new();
    let unless_failed =
        |why: &str| if run.failure.is_some() { "the run ended early" } else { why }.to_owned();
    let fixed = Vec::from_iter(cells.iter().filter(|cell| cell.point == Point::Equal));
    for system in &run.systems {
        let mut own = fixed.iter().filter(|cell| cell.system == system.name).peekable();
        if own.peek().is_none() || own.any(|cell| cell.broker_micros().is_none()) {
            let why = system
                .no_cpu
                .clone()
                .unwrap_or_else(|| unless_failed("it could not be read in every turn"));
            all.push((CPU, format!("for {}, {why}", system.name)));
        }
    }
    let has_options = run.load.workload.is_none();
    if has_options && run.sweeps.is_empty() {
        all.push((BATCHES, unless_failed("it was not asked for: add --batches 1k,16k,256k")));
    }
    if has_options && !cells.iter().any(|cell| matches!(cell.point, Point::Percent(_))) {
        all.push((
            LADDER,
            unless_failed("it was not asked for: `acks` measures it without --no-ladder"),
        ));
    }
    if run.systems.iter().any(|it| it.is_running) {
        let hosts = |is_broker| run.hosts.iter().filter(move |it| it.is_broker == is_broker);
        if hosts(true).next().is_none() {
            all.push((LIMITS, "the brokers' disks and their network need --broker-hosts".into()));
        }
        if hosts(false).next().is_none() {
            all.push((LIMITS, "the network from the load needs --hosts".into()));
        }
        for system in run.systems.iter().filter(|_| hosts(true).next().is_some()) {
            let (count, brokers) =
                (hosts(true).count(), system.layout.as_ref().map_or(0, |it| it.brokers.len()));
            if count != brokers {
                let why = format!(
                    "{} has {brokers} brokers, and --broker-hosts names {count}",
                    system.name
                );
                all.push((LIMITS, why));
            } else if system.network.as_ref().is_some_and(|it| !it.has_broker_hosts) {
                let why = format!(
                    "the addresses of {}'s brokers are not those of --broker-hosts, one each",
                    system.name
                );
                all.push((LIMITS, why));
            }
        }
        let disks = run.hosts.iter().filter_map(|it| Some((&it.name, it.disk.as_ref().err()?)));
        all.extend(
            disks
                .map(|(host, why)| (LIMITS, format!("the disk of {host} was not measured: {why}"))),
        );
        let paths = run.systems.iter().flat_map(|it| &it.network).flat_map(|it| &it.failures);
        all.extend(paths.map(|(host, why)| {
            (LIMITS, format!("the network from {host} was not measured: {why}"))
        }));
    }
    all
}
