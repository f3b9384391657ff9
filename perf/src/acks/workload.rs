//! `perf workload`: the run and the report of `perf acks`, with the load of an OpenMessaging Benchmark's workload file.
//!
//! Its figures are comparable with the benchmark's in kind, not in number: latencies here count from when a message was
//! due, there from when it was sent.

use std::path::PathBuf;
use std::time::Duration;

use super::promise::{DEFAULTS, PROMISES};
use super::running::RunningArgs;
use super::{CommonArgs, Durations};
use crate::error::PerfError;
use crate::produce::Acks;
use crate::recording::Kind;
use crate::units::{self, Rate};
use file::Workload;

mod file;

/// A workload without a rate runs at this share of the slowest peak.
const PEAK_SHARE: f64 = 0.8;
/// The length of a turn at the peak, unless the whole measurement is shorter.
const PEAK_TURN: Duration = Duration::from_secs(2);

/// Options of `perf workload`.
#[derive(clap::Args, Debug)]
#[command(mut_arg("promises", |arg| arg.help("Promises to compare, as for `acks` [default: acks=all defaults]").long_help(None)))]
#[command(mut_arg("rounds", |arg| arg.help("Number of turns into which the measured time is divided [default: 5]")))]
#[command(mut_arg("hosts", |arg| arg.help("Make the load on these machines; they divide the partitions, producers and consumers")))]
pub struct Args {
    /// The workload file, in YAML
    file: PathBuf,
    /// Minutes to measure each system and promise [default: the file's testDurationMinutes]
    #[arg(long, value_parser = parse_minutes)]
    minutes: Option<Duration>,
    /// Seconds of warm-up for each system [default: the file's warmupDurationMinutes, or 60]
    #[arg(long, value_name = "SECONDS", value_parser = units::parse_seconds)]
    warm_up: Option<Duration>,
    /// Short for the promise acks=0, acks=1 unsynced, or acks=all defaults
    #[arg(long, value_enum, conflicts_with = "promises")]
    acks: Option<Acks>,
    #[command(flatten)]
    common: CommonArgs,
    #[command(flatten)]
    running: RunningArgs,
}

fn parse_minutes(text: &str) -> Result<Duration, String> {
    let minutes = text.parse().ok().and_then(file::minutes).filter(|it| !it.is_zero());
    minutes.ok_or_else(|| "give a number of minutes above 0, and at most a year's".into())
}

/// Runs the command.
pub fn run(
    Args { file, minutes, warm_up, acks, mut common, running }: Args,
) -> Result<(), PerfError> {
    let refuse = |why: String| PerfError::Usage(format!("{}: {why}", file.display()));
    let workload = Workload::read(&file).map_err(refuse)?;
    let mut load = workload.load(running.hosts.hosts.len().max(1)).map_err(refuse)?;
    let measured = minutes.map_or_else(|| workload.duration(), Ok).map_err(refuse)?;
    let warm_up = warm_up.map_or_else(|| workload.warm_up(), Ok).map_err(refuse)?;
    load.seconds = measured.min(PEAK_TURN);
    if common.promises.is_empty() {
        let unsynced =
            PROMISES.into_iter().find(|it| Some(it.acks) == acks && it.acks != Acks::All);
        common.promises.push(unsynced.unwrap_or(DEFAULTS));
    }
    let name = workload.name().map_or_else(|| file.display().to_string(), String::from);
    super::run(&super::Args {
        common,
        rate: workload.rate().map(Rate::PerSecond),
        samples: None,
        batches: Vec::new(),
        sustain: None,
        warm_up_max: warm_up,
        no_ladder: true,
        no_consumer: !workload.has_consumers(),
        kill: false,
        cross_check: false,
        load,
        running,
        wanted_rate: Some((f64::MAX, PEAK_SHARE)),
        kind: Kind::Workload(name),
        durations: Some(Durations { warm_up, measured }),
    })
}
