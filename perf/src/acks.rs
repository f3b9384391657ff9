//! `perf acks`: what each kind of acknowledgement costs and survives, on this broker or on several
//! side by side; with a report that shows how it was found.
//!
//! Measurements run in turns of a second or two, in random order, so noise on the machine affects
//! all of them. First each system runs at its maximum with each promise. Then all run at one rate
//! that all can sustain, and each runs at fractions of its own maximum. The search of `--p99` follows. Last come the batch sizes.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use indicatif::ProgressBar;

use crate::conclusion::conclusion;
use crate::device::budget::Budget;
use crate::error::{PerfError, during, named};
use crate::hosts::Hosts;
use crate::latency::{SAMPLES_FOR_P999, median};
use crate::machine;
use crate::produce::LoadArgs;
use crate::recording::{Kind, Load, Point, Recording, SCHEMA, WorkloadFacts};
use crate::report::{Report, progress};
use crate::summary::cells;
use crate::tables::sheets;
use crate::units::{self, Rate};
use crate::warnings::{omissions, warnings};
use promise::Promise;
use rounds::{Rounds, length_for};
use running::{Running, RunningArgs};
use system::{System, Wanted, Ways};
use turns::{Bench, Plan};

mod batches;
pub mod bulk;
mod composition;
mod files;
pub mod kafka;
pub mod key_store;
mod kill;
mod layout;
pub mod metrics;
mod others;
pub mod promise;
mod ringbolt;
mod rounds;
mod running;
mod search;
mod stages;
mod survey;
pub mod system;
mod turns;
mod variant;
mod warm_up;
pub mod workload;

/// Steps of a system's maximum at which it is measured, in percent.
const LADDER: [u32; 7] = [10, 25, 50, 70, 80, 90, 95];
/// Rounds for each step of the ladder. The figures in the tables use `--rounds`.
const LADDER_ROUNDS: usize = 2;
/// The common rate in records per second, if every system can do twice that.
const EQUAL_RATE: f64 = 20_000.0;
/// The default of `--rounds`.
const ROUNDS: usize = 5;
/// The default of `--batches`.
const BATCHES: [usize; 3] = [1 << 10, 16 << 10, 256 << 10];

/// The options that do not describe the load, which `perf workload` has too.
#[derive(clap::Args, Debug)]
struct CommonArgs {
    /// Systems to measure: ringbolt, kafka, or NAME=COMMAND LINE with {port} and {data} in it
    ///
    /// ringbolt:NAME=VALUE:… is a variant with other nodes, shards, broker (its binary) or broker
    /// settings, as in `ringbolt,ringbolt:shards=2,ringbolt:nodes=3`.
    #[arg(long, value_name = "SYSTEM,…", value_delimiter = ',', value_parser = system::parse)]
    against: Vec<Wanted>,
    /// Nodes of each system, with a replica of every partition on each; 1 or 3
    #[arg(long, value_name = "N", default_value_t = 1)]
    nodes: usize,
    /// Replicas of each partition [default: the cluster's default.replication.factor]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i16).range(1..))]
    replicas: Option<i16>,
    /// The topics' min.insync.replicas [default: the cluster's]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i16).range(1..))]
    min_insync_replicas: Option<i16>,
    /// Promises to compare: acks=0, acks=1 unsynced, acks=1 synced, acks=all unsynced, acks=all synced,
    /// acks=all defaults [default: all]
    ///
    /// acks=1 and acks=all alone stand for the unsynced ones, and "flushed" for "synced".
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = promise::parse)]
    promises: Vec<Promise>,
    /// Also find the highest rate at which each promise keeps its p99 within this time, such as 5ms
    ///
    /// The time counts until the acknowledgement; with acks=0, until a consumer has the record.
    #[arg(long, value_name = "TIME", value_parser = units::parse_latency)]
    p99: Option<Duration>,
    /// Number of measurements at the maximum, at the common rate, and at each rate of --p99 [default: 5]
    #[arg(long)]
    rounds: Option<usize>,
    /// Disk space for a turn, at most two thirds of what is free; long turns get retention.bytes
    ///
    /// A running cluster exceeds it, unless its log.retention.check.interval.ms is much shorter than a turn.
    #[arg(long, value_name = "SIZE", default_value = "10g", value_parser = units::parse_size)]
    disk_budget: usize,
    /// Directory for run.json, report.html and the histograms
    #[arg(long, value_name = "DIR", default_value = "target/perf")]
    out: PathBuf,
    #[command(flatten)]
    ways: Ways,
}

/// The times that a workload file sets.
#[derive(Clone, Copy, Debug)]
struct Durations {
    /// The warm-up of each system.
    warm_up: Duration,
    /// The time of all rounds at the fixed rate, for each system and promise.
    measured: Duration,
}

/// Options of `perf acks`.
#[derive(clap::Args, Debug)]
#[command(mut_arg("seconds", |arg| arg.default_value("2")))]
#[command(mut_arg("warm_up", |arg| arg.default_value("0.3")))]
pub struct Args {
    #[command(flatten)]
    common: CommonArgs,
    /// Common rate in records per second [default: 20,000, or half the slowest system's maximum]
    #[arg(long, value_parser = units::parse_rate)]
    rate: Option<Rate>,
    /// Lengthen the turns at the common rate, up to 30 s, to this many requests over all rounds
    /// [default: the 10000 that p99.9 needs, or 0 with --rounds]
    #[arg(long, value_name = "N")]
    samples: Option<u64>,
    /// Batch sizes for peak throughput at the brokers' defaults, beside the device's own limit
    /// [default: 1k,16k,256k, or none with --promises]
    #[arg(long, value_name = "SIZE,…", value_delimiter = ',', value_parser = units::parse_size)]
    batches: Vec<usize>,
    /// Also write the largest batches for this long in one turn, to outlast the page cache
    #[arg(long, value_name = "SECONDS", value_parser = units::parse_seconds)]
    sustain: Option<Duration>,
    /// Longest warm-up of a system; one whose cost per request has not settled gets no ratios
    #[arg(long, value_name = "SECONDS", default_value = "300", value_parser = units::parse_seconds)]
    warm_up_max: Duration,
    /// Skip the measurements at fractions of each system's maximum
    #[arg(long)]
    no_ladder: bool,
    /// Run no consumer beside the producers
    #[arg(long)]
    no_consumer: bool,
    /// Also kill each broker with SIGKILL under load, and check its acknowledged writes
    #[arg(long, conflicts_with_all = ["bootstrap", "command_config"])]
    kill: bool,
    /// Also have Kafka's own tools measure each system
    #[arg(long, conflicts_with = "command_config")]
    cross_check: bool,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    running: RunningArgs,
    /// Replaces the default of `--rate`, and the share of the slowest peak that bounds it.
    #[arg(skip)]
    wanted_rate: Option<(f64, f64)>,
    /// The command that the user has run.
    #[arg(skip)]
    kind: Kind,
    /// Replaces `--warm-up-max`, and the length of the turns at the common rate.
    #[arg(skip)]
    durations: Option<Durations>,
}

impl Args {
    fn check(&self) -> Result<(), PerfError> {
        self.load.check()?;
        match self.rate {
            _ if ![1, 3].contains(&self.common.nodes) => {
                Err(PerfError::Usage("--nodes is 1 or 3".into()))
            }
            _ if self.rounds() == 0 => Err(PerfError::Usage("--rounds is at least 1".into())),
            _ if self.load.seconds.is_zero() || self.sustain == Some(Duration::ZERO) => {
                Err(PerfError::Usage("--seconds and --sustain are above 0".into()))
            }
            _ if self.batches.iter().any(|size| !(self.load.size..=1 << 30).contains(size)) => {
                Err(PerfError::Usage("--batches are between --size and 1g".into()))
            }
            _ if self.common.disk_budget < 64 << 20 => {
                Err(PerfError::Usage("--disk-budget is at least 64m".into()))
            }
            _ if self
                .common
                .replicas
                .zip(self.common.min_insync_replicas)
                .is_some_and(|(all, min)| min > all) =>
            {
                Err(PerfError::Usage("--min-insync-replicas is at most --replicas".into()))
            }
            Some(Rate::Max) => Err(PerfError::Usage("--rate is a number here".into())),
            _ => Ok(()),
        }
    }

    fn rounds(&self) -> usize {
        self.common.rounds.unwrap_or(ROUNDS)
    }

    fn batches(&self) -> &[usize] {
        if self.batches.is_empty() && self.common.promises.is_empty() {
            &BATCHES
        } else {
            &self.batches
        }
    }

    fn rate(&self) -> Option<f64> {
        match self.rate? {
            Rate::PerSecond(rate) => Some(rate),
            Rate::Max => None,
        }
    }

    /// The rounds at the peak. A workload with a rate of its own is driven no harder, unless `--p99` asks for that.
    fn peak_rounds(&self) -> usize {
        let keeps_its_rate =
            self.durations.is_some() && self.rate.is_some() && self.common.p99.is_none();
        if keeps_its_rate { 0 } else { self.rounds() }
    }

    /// The length of a turn at the common `rate`, so that all rounds together have the samples.
    fn seconds_at(&self, rate: f64) -> Duration {
        if let Some(durations) = self.durations {
            return durations.measured.div_f64(self.rounds() as f64);
        }
        let default = if self.common.rounds.is_none() { SAMPLES_FOR_P999 } else { 0 };
        let per_second = rate / self.load.batch as f64;
        self.load.seconds.max(length_for(
            self.samples.unwrap_or(default),
            self.rounds(),
            per_second,
        ))
    }

    /// The systems with the URLs of their metrics, and the workers.
    fn subjects(&self) -> Result<Running, PerfError> {
        let own = if self.common.against.is_empty() {
            vec![Wanted::Ringbolt]
        } else {
            self.common.against.clone()
        };
        let clusters = own.into_iter().map(|wanted| (wanted, Vec::new())).collect();
        Ok(self.running.open()?.unwrap_or(Running { clusters, hosts: Hosts::default() }))
    }
}

/// Options of `perf report`.
#[derive(clap::Args, Debug)]
pub struct ReportArgs {
    /// A run.json
    run: PathBuf,
    /// Output directory
    #[arg(long, value_name = "DIR", default_value = "target/perf")]
    out: PathBuf,
}

/// Writes a report again.
pub fn report(args: &ReportArgs) -> Result<(), PerfError> {
    fs::create_dir_all(&args.out).map_err(named("making", &args.out))?;
    files::write(&args.out, &Recording::read(&args.run)?)
}

/// Runs the command.
pub fn run(args: &Args) -> Result<(), PerfError> {
    args.check()?;
    // Fail before the measurement, so that its results are not lost.
    fs::create_dir_all(&args.common.out).map_err(named("making", &args.common.out))?;
    let began = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let Running { clusters, hosts } = args.subjects()?;
    let systems: Result<Vec<_>, _> = clusters
        .iter()
        .map(|(one, _)| System::start(one, &args.common.ways, args.common.nodes))
        .collect();
    let systems = systems?;
    let directory = systems[0].directory();
    let subjects: Vec<u32> = systems.iter().flat_map(|one| one.pids()).copied().collect();
    let report = Report::begin(&directory, &subjects);
    let promises = if args.common.promises.is_empty() {
        promise::all().collect()
    } else {
        args.common.promises.clone()
    };
    let machine = machine::describe(&directory);
    let recording = Recording {
        schema: SCHEMA,
        kind: args.kind.clone(),
        began,
        machine: machine.into_iter().map(|(key, text)| (key.to_owned(), text)).collect(),
        load: load(&args.load, hosts.load_count().max(1), args.common.nodes),
        systems: Vec::new(),
        promises: Vec::new(),
        p99_bound_nanos: args.common.p99.map(|bound| bound.as_nanos() as u64),
        turns: Vec::new(),
        kills: Vec::new(),
        foreign: Vec::new(),
        sweeps: Vec::new(),
        generator: crate::load::VERSION,
        hosts: hosts.describe(&args.running.hosts)?,
        noise: None,
        failure: None,
    };
    let budget = match systems[0].is_running() {
        true => Budget(args.common.disk_budget as u64),
        false => Budget::within(&directory, args.common.disk_budget as u64)?,
    };
    let mut bench = Bench {
        load: args.load.clone(),
        replication: (args.common.replicas, args.common.min_insync_replicas),
        consumes: !args.no_consumer,
        budget,
        systems,
        metrics: Vec::new(),
        hosts,
        subjects,
        kafka: args.common.ways.kafka.clone(),
        promises,
        recording,
    };
    survey::run(&mut bench, Vec::from_iter(clusters.into_iter().map(|(_, urls)| urls)))?;
    // The turns before a failure are still reported.
    let measured = measure(args, &mut bench);
    let Bench { systems, hosts, mut recording, .. } = bench;
    recording.failure = measured.as_ref().err().map(PerfError::to_string);
    recording.noise = (hosts.load_count() == 0).then(|| report.noise());
    // Running systems keep using the machine.
    drop((systems, hosts));
    // Also without a turn, so that the report of an earlier run is not taken for this one's.
    files::write(&args.common.out, &recording)?;
    print(&report, &recording)?;
    report.note(&format!("\nreport   {}", args.common.out.join("report.html").display()));
    if recording.noise.is_some() {
        report.end();
    }
    measured
}

fn print(report: &Report, run: &Recording) -> Result<(), PerfError> {
    let cells = cells(run)?;
    for sheet in sheets(run, &cells)? {
        report.table(&sheet.title, &sheet.header, sheet.rows);
        report.note(&format!("{}\n", sheet.note));
    }
    for promise in &run.promises {
        report.note(&format!(
            "{:<19}survives: {}",
            promise::label(&promise.name),
            promise.survives
        ));
    }
    for (section, why) in omissions(run, &cells) {
        report.note(&format!("left out           {section}: {why}"));
    }
    warnings(run, &cells).iter().for_each(|warning| report.note(&format!("\n{warning}")));
    // Last, where a terminal still shows it.
    report.note("\nConclusion");
    conclusion(run, &cells)
        .iter()
        .for_each(|it| report.note(&format!("{:<9}{}", it.topic, it.text)));
    Ok(())
}

fn measure(args: &Args, bench: &mut Bench) -> Result<(), PerfError> {
    let each = bench.systems.len() * bench.promises.len();
    let steps = if args.no_ladder { 0 } else { LADDER.len() * LADDER_ROUNDS };
    let kills = if args.kill { each } else { 0 };
    let batches = args.batches().len() * args.rounds() + usize::from(args.sustain.is_some());
    let progress = progress(
        each * (args.peak_rounds() + args.rounds() + steps) + bench.systems.len() * batches + kills,
    );
    for system in 0..bench.systems.len() {
        progress.set_message(format!("{}: warming up", bench.systems[system].name));
        let rate = args.rate().unwrap_or(args.wanted_rate.map_or(EQUAL_RATE, |(rate, _)| rate));
        let warm_up = match args.durations {
            Some(it) => warm_up::run_for(bench, system, args.rate.unwrap_or(Rate::Max), it.warm_up),
            None => warm_up::run(bench, system, rate, args.warm_up_max),
        };
        let warm_up =
            warm_up.map_err(during(format!("{}, warm-up", bench.systems[system].name)))?;
        bench.recording.systems[system].warm_up = Some(warm_up);
    }
    compare_promises(args, bench, &progress)?;
    if !args.batches().is_empty() {
        batches::sweep(bench, args.batches(), args.rounds(), args.load.seconds, &progress)?;
    }
    if let Some(seconds) = args.sustain {
        let [.., default] = BATCHES;
        let largest = args.batches.iter().copied().max().unwrap_or(default);
        batches::sweep(bench, &[largest], 1, seconds, &progress)?;
    }
    if args.kill {
        for plan in peaks(bench) {
            let name = &bench.systems[plan.system].name;
            let step = format!("{name}, SIGKILL under load");
            progress.set_message(step.clone());
            kill::audit(bench, plan.system, plan.promise).map_err(during(step))?;
            progress.inc(1);
        }
    }
    if args.cross_check {
        for system in 0..bench.systems.len() {
            let step = format!("{}, Kafka's own tools", bench.systems[system].name);
            progress.set_message(step.clone());
            // The strongest of those that were compared.
            let promise = *bench.promises.last().expect("there is one");
            others::measure(bench, system, &promise).map_err(during(step))?;
        }
    }
    progress.finish_and_clear();
    Ok(())
}

/// Measures each system with each promise: at its peak, at the common rate, up the ladder, and for the bound.
fn compare_promises(
    args: &Args,
    bench: &mut Bench,
    progress: &ProgressBar,
) -> Result<(), PerfError> {
    let mut rounds = Rounds { random: args.load.seed, progress };
    let plans = peaks(bench);
    rounds.take(
        bench,
        &Vec::from_iter(plans.iter().map(|plan| (*plan, args.load.seconds))),
        args.peak_rounds(),
    )?;
    let peak = |plan: &Plan| {
        let system = &bench.systems[plan.system].name;
        let turns = bench.recording.turns.iter();
        let own = turns.filter(|turn| turn.system == *system && turn.promise == plan.promise.name);
        // A stall may outlast a short turn, and a schedule needs a rate above 0.
        median(&Vec::from_iter(own.map(|turn| turn.achieved))).max(args.load.batch as f64)
    };
    let peaks = Vec::from_iter(plans.iter().map(|plan| (*plan, peak(plan))));
    let slowest = peaks.iter().map(|(_, peak)| *peak).fold(f64::MAX, f64::min);
    let (wanted, share) = args.wanted_rate.unwrap_or((EQUAL_RATE, 0.5));
    let rate = args.rate().unwrap_or(wanted.min((slowest * share).round()));
    let equal = |plan: &Plan| {
        (Plan { point: Point::Equal, rate: Rate::PerSecond(rate), ..*plan }, args.seconds_at(rate))
    };
    rounds.take(bench, &Vec::from_iter(plans.iter().map(equal)), args.rounds())?;
    if !args.no_ladder {
        let ladder = peaks.iter().flat_map(|(plan, peak)| {
            LADDER.map(|percent| {
                let rate = Rate::PerSecond(peak * f64::from(percent) / 100.0);
                // Most turns are the ladder's: at full length one system would take more than five minutes.
                (Plan { point: Point::Percent(percent), rate, ..*plan }, args.load.seconds / 2)
            })
        });
        rounds.take(bench, &Vec::from_iter(ladder), LADDER_ROUNDS)?;
    }
    args.common
        .p99
        .map_or(Ok(()), |bound| search::run(bench, &mut rounds, &peaks, bound, args.rounds()))
}

/// A turn at peak throughput for each system and promise.
fn peaks(bench: &Bench) -> Vec<Plan> {
    let of = |system| {
        let plan = move |&promise| Plan { system, promise, point: Point::Max, rate: Rate::Max };
        bench.promises.iter().map(plan)
    };
    (0..bench.systems.len()).flat_map(of).collect()
}

fn load(load: &LoadArgs, hosts: usize, replicas: usize) -> Load {
    Load {
        record_bytes: load.size,
        batch_records: load.batch,
        batch_bytes: load.batch_bytes(),
        connections: load.connections * load.topics() * hosts,
        partitions: load.partitions * hosts as i32,
        in_flight: load.in_flight,
        replicas,
        workload: load.traffic.as_ref().map(|it| WorkloadFacts {
            topics: it.topics,
            subscriptions: it.subscriptions,
            consumers: it.consumers * hosts,
            records: it.describe_records(),
        }),
    }
}
