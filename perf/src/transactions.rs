//! `perf transactions`: records copied from topic to topic exactly once, on this broker or on several side by
//! side; and what a transaction that stays open costs those who read other partitions.
//!
//! Measurements run in short turns, in random order. The coordinators' topics for transactions and
//! offsets make the same promise as the output topics.

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, thread};

use wire::alter_configs::{Change, ChangedEntry, IncrementalAlterConfigsRequest, SET};
use wire::describe_configs::RESOURCE_TOPIC;
use wire::find_coordinator::{GROUP, TRANSACTION};

use crate::acks::metrics::Source;
use crate::acks::promise::{self, PROMISES, Promise};
use crate::acks::system::{self, System, Wanted, Ways, warm_up};
use crate::error::{PerfError, accepted, named};
use crate::hosts::Hosts;
use crate::machine::{self, Noise};
use crate::produce::Acks;
use crate::recording::{Layout, SystemFacts};
use crate::report::{Report, progress};
use crate::schedule::shuffled;
use crate::template::VALUE_BYTES_MIN;
use crate::topic::Topic;
use crate::{coordinator, units};
use copies::Plan;
use found::{Copies, Open, Run};

mod batches;
mod copies;
mod found;
mod input;
mod open;
mod producer;
mod tables;

/// The coordinators' state topics.
const STATE: [&str; 2] = ["__transaction_state", "__consumer_offsets"];
/// How long a changed setting may take to be in force.
const CHANGE: Duration = Duration::from_millis(500);
/// The rate that is the same for all, as a share of what the slowest can do.
const EQUAL_SHARE: f64 = 0.7;

/// Options of `perf transactions`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Systems to measure: ringbolt, kafka, or NAME=COMMAND LINE with {port} and {data} in it
    #[arg(long, value_name = "SYSTEM,…", value_delimiter = ',', value_parser = system::parse)]
    against: Vec<Wanted>,
    /// Promises to compare: acks=all, or acks=all flushed [default: both]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = promise::parse)]
    promises: Vec<Promise>,
    /// Records of a transaction
    #[arg(long, value_name = "N", default_value_t = 100)]
    records_per_transaction: usize,
    /// Value bytes of a record (at least 28)
    #[arg(long, default_value = "1k", value_parser = units::parse_size)]
    size: usize,
    /// Copiers at work at the same time; each copies one transaction after the other
    #[arg(long, value_name = "N,…", value_delimiter = ',', default_value = "1,4")]
    copiers: Vec<usize>,
    /// How often everything is measured
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Seconds of each turn
    #[arg(long, default_value = "2", value_parser = units::parse_seconds)]
    seconds: Duration,
    /// File for everything that was measured
    #[arg(long, value_name = "FILE", default_value = "target/perf/transactions.json")]
    out: PathBuf,
    #[command(flatten)]
    ways: Ways,
}

impl Args {
    fn check(&self) -> Result<(), PerfError> {
        let refuse = |why: &str| Err(PerfError::Usage(why.into()));
        match self {
            _ if self.size < VALUE_BYTES_MIN => refuse("--size is at least 28"),
            _ if self.records_per_transaction == 0 || self.rounds == 0 => {
                refuse("--records-per-transaction and --rounds are at least 1")
            }
            _ if self.copiers.contains(&0) => refuse("--copiers are at least 1"),
            _ if self.promises.iter().any(|promise| promise.acks != Acks::All) => {
                refuse("a transaction waits for all replicas: --promises have acks=all")
            }
            _ if self.promises.iter().any(|promise| promise.settings().is_empty()) => {
                refuse("only `perf acks` compares the brokers' defaults")
            }
            _ => Ok(()),
        }
    }

    fn promises(&self) -> Vec<Promise> {
        let all = || PROMISES.into_iter().filter(|promise| promise.acks == Acks::All).collect();
        if self.promises.is_empty() { all() } else { self.promises.clone() }
    }

    fn plan(&self) -> Plan {
        let (records, time) = (self.records_per_transaction, self.seconds);
        Plan { records, rate: None, warm_up: Duration::from_millis(300), time }
    }
}

/// The measurement of one turn. Systems are given by index.
#[derive(Clone, Copy, Debug)]
enum Turn {
    /// At so many transactions per second, or as fast as it can.
    Copies { system: usize, copiers: usize, rate: Option<f64> },
    /// Beside an open transaction, or beside none.
    Open { system: usize, held: bool },
}

/// The running systems and the results.
struct Bench {
    systems: Vec<System>,
    /// The input topic on each system.
    inputs: Vec<Topic>,
    subjects: Vec<u32>,
    run: Run,
}

fn facts(system: &System) -> Result<SystemFacts, PerfError> {
    let scrape = Source::Pages(system.metrics()).scrape(&Hosts::default())?;
    let shards = scrape.ok().map(|it| it.shards()).filter(|count| *count > 0);
    let (name, about) = (system.name.clone(), system.about.clone());
    Ok(SystemFacts { name, about, shards, is_running: system.is_running(), ..Default::default() })
}

/// Runs the command.
pub fn run(args: &Args) -> Result<(), PerfError> {
    args.check()?;
    // Fail before the measurement, so that its results are not lost.
    if let Some(dir) = args.out.parent() {
        fs::create_dir_all(dir).map_err(named("making", dir))?;
    }
    let began = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let wanted = if args.against.is_empty() { &vec![Wanted::Ringbolt] } else { &args.against };
    let systems: Result<Vec<_>, _> =
        wanted.iter().map(|one| System::start(one, &args.ways, 1)).collect();
    let systems = systems?;
    let subjects: Vec<u32> = systems.iter().flat_map(|one| one.pids()).copied().collect();
    let directory = systems[0].directory();
    let report = Report::begin(&directory, &subjects);
    let run = Run {
        began,
        machine: machine::describe(&directory),
        systems: systems.iter().map(facts).collect::<Result<_, _>>()?,
        record_bytes: args.size,
        transaction_records: args.records_per_transaction,
        copies: Vec::new(),
        open: Vec::new(),
    };
    let most = args.copiers.iter().copied().max().unwrap_or(1);
    let fill = |one| input::fill(one, most as i32, args.records_per_transaction, args.size);
    let inputs = systems.iter().map(fill).collect::<Result<_, _>>()?;
    let mut bench = Bench { systems, inputs, subjects, run };
    measure(args, &mut bench, most)?;
    let Bench { systems, run, .. } = bench;
    // Running systems keep using the machine.
    drop(systems);
    for sheet in tables::sheets(&run) {
        report.table(&sheet.title, &sheet.header, sheet.rows);
        report.note(&format!("{}\n", sheet.note));
    }
    for promise in args.promises() {
        let survives = promise.survives(&Layout::default());
        report.note(&format!("{:<19}survives: {survives}", promise.label));
    }
    crate::files::write_json(&args.out, &run)?;
    report.end();
    Ok(())
}

fn measure(args: &Args, bench: &mut Bench, most: usize) -> Result<(), PerfError> {
    let systems = 0..bench.systems.len();
    let copies = |rate: &dyn Fn(usize) -> Option<f64>| -> Vec<Turn> {
        let of = |system| {
            let turn = move |&copiers| Turn::Copies { system, copiers, rate: rate(copiers) };
            args.copiers.iter().map(turn)
        };
        systems.clone().flat_map(of).collect()
    };
    let fastest = copies(&|_| None);
    let open =
        systems.clone().flat_map(|system| [false, true].map(|held| Turn::Open { system, held }));
    let open: Vec<Turn> = open.collect();
    let each = args.rounds * (2 * fastest.len() + open.len());
    let progress = progress(args.promises().len() * each);
    let mut random = 1;
    let mut take = |bench: &mut Bench, promise: &Promise, turns: Vec<Turn>| {
        for _ in 0..args.rounds {
            for turn in shuffled(turns.clone(), &mut random) {
                progress.set_message(bench.turn(args, promise, turn)?);
                progress.inc(1);
            }
        }
        Ok::<(), PerfError>(())
    };
    for promise in args.promises() {
        for (system, input) in bench.systems.iter().zip(&bench.inputs) {
            progress.set_message(format!("{}, {}: warming up", system.name, promise.name));
            keep_state(system, &promise)?;
            let plan = Plan { time: Duration::from_secs(1), ..args.plan() };
            warm_up(|| {
                let copied = copies::run(system, input, &promise, most, plan)?;
                // Some systems mostly wait, so their JIT progress shows in processor time.
                let used = copied.broker.filter(|used| !used.is_zero()).unwrap_or(plan.time);
                Ok(copied.transactions as f64 / used.as_secs_f64())
            })?;
        }
        take(bench, &promise, fastest.clone())?;
        let run = &bench.run;
        let equal = copies(&|copiers| Some(run.slowest(promise.name, copiers) * EQUAL_SHARE));
        take(bench, &promise, equal.into_iter().chain(open.clone()).collect())?;
    }
    progress.finish_and_clear();
    Ok(())
}

/// Gives a system's coordinator topics the same `promise` as the copied records.
fn keep_state(system: &System, promise: &Promise) -> Result<(), PerfError> {
    let mut client = system.connect()?;
    // The first request creates the coordinators' topics.
    coordinator::find(&mut client, GROUP, copies::GROUP)?;
    coordinator::find(&mut client, TRANSACTION, copies::GROUP)?;
    let entry = |(name, value)| ChangedEntry { name, config_operation: SET, value: Some(value) };
    let entries = Vec::from_iter(promise.settings().into_iter().map(entry));
    let change = |resource_name| Change {
        resource_type: RESOURCE_TOPIC,
        resource_name,
        configs: entries.clone().into(),
    };
    let resources = STATE.map(change);
    let request =
        IncrementalAlterConfigsRequest { resources: (&resources).into(), validate_only: false };
    let response = client.call(&request)?;
    for outcome in &response.responses {
        accepted(format!("changing {}", outcome.resource_name), outcome.error_code)?;
    }
    thread::sleep(CHANGE);
    Ok(())
}

impl Bench {
    /// Runs one turn and returns a progress message.
    fn turn(&mut self, args: &Args, promise: &Promise, turn: Turn) -> Result<String, PerfError> {
        let noise = Noise::watch(&self.subjects);
        let promised = promise.name;
        match turn {
            Turn::Copies { system: number, copiers, rate } => {
                let (system, input) = (&self.systems[number], &self.inputs[number]);
                let plan = Plan { rate, ..args.plan() };
                let copied = copies::run(system, input, promise, copiers, plan)?;
                let each = copied.transactions.max(1) as f64;
                let micros = |time: Duration| time.as_secs_f64() * 1e6 / each;
                let copies = Copies {
                    system: system.name.clone(),
                    promise: promised,
                    copiers,
                    offered: rate,
                    per_second: copied.transactions as f64 / plan.time.as_secs_f64(),
                    commits: copied.commits,
                    retries: copied.retries,
                    broker_micros: copied.broker.map(micros),
                    client_micros: micros(copied.client),
                    foreign: noise.since().foreign,
                };
                let rate = units::count(copies.per_second);
                let said = format!("{}, {promised}, {copiers} at work: {rate}/s", system.name);
                self.run.copies.push(copies);
                Ok(said)
            }
            Turn::Open { system: number, held } => {
                let system = &self.systems[number];
                let consumed = open::run(system, promise, args.size, args.seconds, held)?;
                let p99 = units::time(consumed.percentile(99.0));
                let said = format!("{}, {promised}, one open: {held}, p99 {p99}", system.name);
                let (system, foreign) = (system.name.clone(), noise.since().foreign);
                let (promise, rate) = (promised, open::rate(promise));
                self.run.open.push(Open { system, promise, rate, held, consumed, foreign });
                Ok(said)
            }
        }
    }
}
