//! `perf acks`: what each kind of acknowledgement costs and survives, on this broker or on several
//! side by side; with a report that shows how it was found.
//!
//! Measurements run in turns of a second or two, in random order, so noise on the machine affects
//! all of them. First each system runs at its maximum with each promise. Then all run at one rate
//! that all can sustain, and each runs at fractions of its own maximum.

use std::fs;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::error::{PerfError, named};
use crate::latency::median;
use crate::machine;
use crate::produce::{Acks, LoadArgs};
use crate::recording::{Load, Point, PromiseFacts, Recording, SCHEMA, SystemFacts};
use crate::report::{Report, progress};
use crate::schedule::shuffled;
use crate::summary::{STOLEN_MAX, cells};
use crate::tables::sheets;
use crate::template::marked_batch;
use crate::units::{self, Rate};
use promise::{PROMISES, Promise};
use system::{System, Wanted, Ways};
use turns::Bench;

mod files;
mod kafka;
mod kill;
mod others;
pub mod promise;
mod ringbolt;
mod stages;
pub mod system;
mod turns;

/// Steps of a system's maximum at which it is measured, in percent.
const LADDER: [u32; 7] = [10, 25, 50, 70, 80, 90, 95];
/// Rounds for each step of the ladder. The figures in the tables use `--rounds`.
const LADDER_ROUNDS: usize = 2;
/// The common rate in records per second, if every system can do twice that.
const EQUAL_RATE: f64 = 20_000.0;

/// Options of `perf acks`.
#[derive(clap::Args, Debug)]
#[command(mut_arg("seconds", |arg| arg.default_value("2")))]
#[command(mut_arg("warm_up", |arg| arg.default_value("0.3")))]
pub struct Args {
    /// Systems to measure: ringbolt, kafka, or NAME=COMMAND LINE with {port} and {data} in it
    #[arg(long, value_name = "SYSTEM,…", value_delimiter = ',', value_parser = system::parse)]
    against: Vec<Wanted>,
    /// Measure the running broker at this address instead
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "against")]
    bootstrap: Option<String>,
    /// That broker's process id, if it runs on this machine, to measure its processor time
    #[arg(long, value_name = "PID", requires = "bootstrap")]
    pid: Vec<u32>,
    /// Nodes of each system, with a replica of every partition on each; 1 or 3
    #[arg(long, value_name = "N", default_value_t = 1, conflicts_with = "bootstrap")]
    nodes: usize,
    /// Promises to compare, by their names in the report [default: all]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = promise::parse)]
    promises: Vec<Promise>,
    /// Common rate in records per second [default: 20,000, or half the slowest system's maximum]
    #[arg(long, value_parser = units::parse_rate)]
    rate: Option<Rate>,
    /// Number of measurements at the maximum and at the common rate
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Skip the measurements at fractions of each system's maximum
    #[arg(long)]
    no_ladder: bool,
    /// Also kill each broker with SIGKILL under load, and check its acknowledged writes
    #[arg(long)]
    kill: bool,
    /// Also have Kafka's own tools measure each system
    #[arg(long)]
    cross_check: bool,
    /// Directory for run.json, report.html and the histograms
    #[arg(long, value_name = "DIR", default_value = "target/perf")]
    out: PathBuf,
    #[command(flatten)]
    ways: Ways,
    #[command(flatten)]
    load: LoadArgs,
}

impl Args {
    fn check(&self) -> Result<(), PerfError> {
        self.load.check()?;
        match self.rate {
            _ if ![1, 3].contains(&self.nodes) => Err(PerfError::Usage("--nodes is 1 or 3".into())),
            _ if self.rounds == 0 => Err(PerfError::Usage("--rounds is at least 1".into())),
            Some(Rate::Max) => Err(PerfError::Usage("--rate is a number here".into())),
            _ => Ok(()),
        }
    }

    fn wanted(&self) -> Vec<Wanted> {
        let running = self
            .bootstrap
            .as_ref()
            .map(|address| Wanted::Running { address: address.clone(), pids: self.pid.clone() });
        match running {
            Some(running) => vec![running],
            None if self.against.is_empty() => vec![Wanted::Ringbolt],
            None => self.against.clone(),
        }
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
    fs::create_dir_all(&args.out).map_err(named("making", &args.out))?;
    let began = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let wanted = args.wanted();
    let systems: Result<Vec<_>, _> =
        wanted.iter().map(|one| System::start(one, &args.ways, args.nodes)).collect();
    let systems = systems?;
    let directory = systems[0].directory();
    let subjects: Vec<u32> = systems.iter().flat_map(|one| one.pids()).copied().collect();
    let report = Report::begin(&directory, &subjects);
    let promises = if args.promises.is_empty() { PROMISES.to_vec() } else { args.promises.clone() };
    let machine = machine::describe(&directory);
    let recording = Recording {
        schema: SCHEMA,
        began,
        machine: machine.into_iter().map(|(key, text)| (key.to_owned(), text)).collect(),
        load: load(&args.load, args.nodes),
        systems: systems.iter().map(facts).collect(),
        promises: promises.iter().map(|promise| promised(promise, args.nodes)).collect(),
        turns: Vec::new(),
        kills: Vec::new(),
        foreign: Vec::new(),
    };
    let load = args.load.clone();
    let (kafka, compared) = (args.ways.kafka.clone(), promises.clone());
    let mut bench = Bench { load, systems, subjects, kafka, promises: compared, recording };
    measure(args, &mut bench)?;
    let Bench { systems, recording, .. } = bench;
    // Running systems keep using the machine.
    drop(systems);
    for sheet in sheets(&recording, &cells(&recording)?) {
        report.table(&sheet.title, &sheet.header, sheet.rows);
    }
    for promise in &recording.promises {
        report.note(&format!("{:<17}survives: {}", promise.name, promise.survives));
    }
    files::write(&args.out, &recording)?;
    report.note(&format!("\nreport   {}", args.out.join("report.html").display()));
    report.end();
    Ok(())
}

fn measure(args: &Args, bench: &mut Bench) -> Result<(), PerfError> {
    let each = bench.systems.len() * bench.promises.len();
    let steps = if args.no_ladder { 0 } else { LADDER.len() * LADDER_ROUNDS };
    let kills = if args.kill { each } else { 0 };
    let progress = progress(each * (2 * args.rounds + steps) + kills);
    for system in 0..bench.systems.len() {
        progress.set_message(format!("{}: warming up", bench.systems[system].name));
        bench.warm_up(system)?;
    }
    let mut random = args.load.seed;
    let mut take = |bench: &mut Bench, points: Vec<Planned>| {
        for (system, promise, point, rate) in shuffled(points, &mut random) {
            let mut said = bench.turn(system, promise, point, rate)?;
            // The summary leaves such a turn out, and p99.9 needs the samples of all rounds.
            let is_stolen = bench.recording.turns.last().is_some_and(|it| it.stolen > STOLEN_MAX);
            if is_stolen && point == Point::Equal {
                said = bench.turn(system, promise, point, rate)?;
            }
            progress.set_message(said);
            progress.inc(1);
        }
        Ok::<(), PerfError>(())
    };
    for _ in 0..args.rounds {
        take(bench, every(bench, |_, _| vec![(Point::Max, Rate::Max)]))?;
    }
    let most = |bench: &Bench, system: usize, promise: usize| {
        let (system, promise) = (&bench.systems[system].name, bench.promises[promise].name);
        let turns = bench.recording.turns.iter();
        let turns = turns.filter(|turn| turn.system == *system && turn.promise == promise);
        median(&turns.filter(|t| t.point == Point::Max).map(|t| t.achieved).collect::<Vec<_>>())
    };
    let all = every(bench, |_, _| vec![(Point::Max, Rate::Max)]);
    let slowest = all.iter().map(|&(s, p, ..)| most(bench, s, p)).fold(f64::MAX, f64::min);
    let equal = args.rate.unwrap_or(Rate::PerSecond(EQUAL_RATE.min((slowest / 2.0).round())));
    for _ in 0..args.rounds {
        take(bench, every(bench, |_, _| vec![(Point::Equal, equal)]))?;
    }
    // Most turns are the ladder's: at full length one system would take more than five minutes.
    bench.load.seconds /= 2;
    for _ in 0..if args.no_ladder { 0 } else { LADDER_ROUNDS } {
        let step = |most: f64| {
            move |percent| {
                let rate = most * f64::from(percent) / 100.0;
                (Point::Percent(percent), Rate::PerSecond(rate))
            }
        };
        let points = every(bench, |s, p| LADDER.map(step(most(bench, s, p))).to_vec());
        take(bench, points)?;
    }
    bench.load.seconds = args.load.seconds;
    if args.kill {
        for (system, promise, ..) in all {
            progress.set_message(format!("{}: SIGKILL under load", bench.systems[system].name));
            kill::audit(bench, system, promise)?;
            progress.inc(1);
        }
    }
    if args.cross_check {
        for system in 0..bench.systems.len() {
            progress.set_message(format!("{}: Kafka's own tools", bench.systems[system].name));
            // The strongest of those that were compared.
            let promise = *bench.promises.last().expect("there is one");
            others::measure(bench, system, &promise)?;
        }
    }
    progress.finish_and_clear();
    Ok(())
}

/// Number of a system and of a promise, and how hard to drive it.
type Planned = (usize, usize, Point, Rate);

/// The points that `of` names for each system and promise.
fn every(bench: &Bench, of: impl Fn(usize, usize) -> Vec<(Point, Rate)>) -> Vec<Planned> {
    let promises = 0..bench.promises.len();
    let pairs = (0..bench.systems.len()).flat_map(|s| promises.clone().map(move |p| (s, p)));
    pairs
        .flat_map(|(s, p)| of(s, p).into_iter().map(move |(point, rate)| (s, p, point, rate)))
        .collect()
}

fn load(load: &LoadArgs, replicas: usize) -> Load {
    Load {
        record_bytes: load.size,
        batch_records: load.batch,
        batch_bytes: marked_batch(load.batch, load.size, load.seed).len(),
        connections: load.connections,
        partitions: load.partitions,
        in_flight: load.in_flight,
        replicas,
    }
}

fn facts(system: &System) -> SystemFacts {
    SystemFacts { name: system.name.clone(), about: system.about.clone() }
}

fn promised(promise: &Promise, replicas: usize) -> PromiseFacts {
    let settings = promise.settings().map(|(name, value)| format!("{name}={value}")).join(", ");
    let (name, mut survives) = (promise.name.to_owned(), promise.survives.to_owned());
    if replicas > 1 && promise.acks == Acks::All {
        survives += "; the loss of a node";
    }
    PromiseFacts { name, settings, survives }
}
