//! `perf shards`: how a broker's shards follow its load, beside the fixed placement and a single shard.
//!
//! Each turn rests under a light load, and then steps up to as much as the broker takes: *even* over a wide topic, or
//! *skewed* onto two partitions while the light load goes on.

use std::thread;
use std::time::Duration;

use wire::health::DescribeHealthRequest;

use crate::broker::{Broker, Launcher, OwnArgs};
use crate::error::{PerfError, named};
use crate::latency::median;
use crate::load::Outcome;
use crate::produce::{Acks, LoadArgs, measure};
use crate::report::{Report, progress};
use crate::schedule::{Arrivals, shuffled};
use crate::topic::{self, Topic};
use crate::units::{self, Rate};
use crate::{machine, row};

/// Records a second of the light load.
const LIGHT_RATE: f64 = 3_000.0;
/// The topics keep so many bytes, however long a run is.
const RETAINED_BYTES: usize = 1 << 30;

/// Options of `perf shards`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Partitions of the wide topic
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(i32).range(1..))]
    partitions: i32,
    /// Seconds of light load before each step
    #[arg(long, value_name = "SECONDS", default_value = "20", value_parser = units::parse_seconds)]
    rest: Duration,
    /// Seconds from the step until the peak is measured, and the length of that measurement
    #[arg(long, default_value = "5", value_parser = units::parse_seconds)]
    seconds: Duration,
    /// Turns of each broker for each load
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
    #[command(flatten)]
    broker: OwnArgs,
}

struct System {
    name: String,
    /// Ends before its directory goes.
    broker: Broker,
    launcher: Launcher,
    /// The wide topic, and that of two partitions.
    topics: [Topic; 2],
}

/// The figures of one turn.
struct Turn {
    light_cores: f64,
    /// Bytes a second, right after the step and later.
    ramp: f64,
    peak: f64,
    /// The longest wait for a response right after the step, in ns.
    wait: f64,
    active_shards: f64,
    moves: f64,
}

/// Runs the command.
pub fn run(args: &Args) -> Result<(), PerfError> {
    if args.rest.is_zero() || args.seconds.is_zero() {
        return Err(PerfError::Usage("--rest and --seconds are above 0".into()));
    }
    let shards = args.broker.shards.unwrap_or(16);
    let start = |(shards, placement)| System::start(args, shards, placement);
    let systems = [(shards, "fixed"), (shards, "auto"), (1, "fixed")].map(start);
    let mut systems = systems.into_iter().collect::<Result<Vec<_>, _>>()?;
    let pids = Vec::from_iter(systems.iter().map(|it| it.broker.pid()));
    let data = systems[0].launcher.data();
    let report = Report::begin(data.parent().unwrap_or(&data), &pids);
    let progress = progress(2 * args.rounds as usize * systems.len());
    let mut rows = Vec::new();
    for (load, is_skewed) in [("even", false), ("skewed", true)] {
        let mut turns = Vec::from_iter(systems.iter().map(|_| Vec::new()));
        for at in (0..args.rounds).flat_map(|mut round| shuffled(vec![0, 1, 2], &mut round)) {
            turns[at].push(systems[at].turn(args, is_skewed)?);
            progress.inc(1);
        }
        let of = |at: usize, figure: fn(&Turn) -> f64| {
            median(&Vec::from_iter(turns[at].iter().map(figure)))
        };
        rows.extend(systems.iter().enumerate().map(|(at, system)| {
            row![
                load,
                system.name,
                format!("{:.2}", of(at, |it| it.light_cores)),
                units::megabytes(of(at, |it| it.ramp)),
                units::megabytes(of(at, |it| it.peak)),
                format!("{:.2}", of(at, |it| it.peak) / of(0, |it| it.peak)),
                units::time(of(at, |it| it.wait) as u64),
                units::count(of(at, |it| it.active_shards)),
                units::count(of(at, |it| it.moves))
            ]
        }));
    }
    progress.finish_and_clear();
    let header = [
        "load",
        "broker",
        "cores at rest",
        "ramp",
        "peak",
        "÷ fixed",
        "longest wait",
        "active",
        "moves",
    ];
    report.table("A step from a light load to the peak, with acks=all; medians", &header, rows);
    report.note("The ramp and the longest wait are those of the first seconds after the step, and the peak follows them.");
    report.end();
    systems.into_iter().try_for_each(|system| system.broker.stop())
}

impl System {
    fn start(args: &Args, shards: usize, placement: &str) -> Result<System, PerfError> {
        let given = args
            .broker
            .config
            .as_ref()
            .map(|it| std::fs::read_to_string(it).map_err(named("reading", it)));
        let given = given.transpose()?.unwrap_or_default();
        let config =
            tempfile::NamedTempFile::new().map_err(named("making", &std::env::temp_dir()))?;
        // Three brokers share the machine, and only the first would get cores of its own.
        let own = "shards.pin=false\nlog.retention.check.interval.ms=5000";
        let text = format!("{own}\nshards.placement={placement}\n{given}\n");
        std::fs::write(config.path(), text).map_err(named("writing", config.path()))?;
        let own = OwnArgs {
            shards: Some(shards),
            config: Some(config.path().into()),
            ..args.broker.clone()
        };
        let launcher = Launcher::new(&own)?;
        let mut broker = launcher.start()?;
        let mut client = broker.connect()?;
        let mut create = |name, partitions: i32| {
            let retained = RETAINED_BYTES / partitions as usize;
            let sizes = [retained / 2, (retained / 2).max(1 << 20)].map(|it| it.to_string());
            topic::create(
                &mut client,
                name,
                partitions,
                &[("retention.bytes", &sizes[0]), ("segment.bytes", &sizes[1])],
            )
        };
        let topics = [create("perf-wide", args.partitions)?, create("perf-hot", 2)?];
        let name =
            if shards == 1 { "1 shard".into() } else { format!("{shards} shards, {placement}") };
        Ok(System { name, broker, launcher, topics })
    }

    /// Its active shards, and its moves so far.
    fn shards(&mut self) -> Result<(f64, f64), PerfError> {
        let mut client = self.broker.connect()?;
        let health = client.call_in(&DescribeHealthRequest::default(), 0)?;
        Ok((health.active_shards.into(), health.shard_moves as f64))
    }

    fn turn(&mut self, args: &Args, is_skewed: bool) -> Result<Turn, PerfError> {
        let (pids, [wide, hot]) = ([self.broker.pid()], self.topics.clone());
        let put = |topic: &Topic, rate, seconds| -> Result<Outcome, PerfError> {
            let load = LoadArgs {
                size: 1 << 10,
                batch: if rate == Rate::Max { 16 } else { 1 },
                connections: 8,
                partitions: args.partitions,
                in_flight: 5,
                seconds,
                warm_up: Duration::ZERO,
                arrivals: Arrivals::Uniform,
                seed: 1,
                read_committed: false,
                traffic: None,
            };
            let measured = measure(&load, topic, rate, Acks::All, false, &[])?;
            measured.verify().map(|()| measured.outcome)
        };
        let light = |seconds| put(&wide, Rate::PerSecond(LIGHT_RATE), seconds);
        let before = machine::cpu_of(&pids).unwrap_or_default();
        light(args.rest)?;
        let light_cores =
            (machine::cpu_of(&pids).unwrap_or_default() - before).div_duration_f64(args.rest);
        let (_, moves) = self.shards()?;
        let [ramp, peak] = thread::scope(|scope| {
            let others = is_skewed.then(|| scope.spawn(|| light(2 * args.seconds)));
            let both = [(); 2]
                .map(|()| put(if is_skewed { &hot } else { &wide }, Rate::Max, args.seconds));
            others.map(|it| it.join().expect("no load panics")).transpose().map(|_| both)
        })?;
        let ((ramp, peak), (active_shards, moved)) = ((ramp?, peak?), self.shards()?);
        let rate = |outcome: &Outcome| outcome.bytes as f64 / outcome.elapsed.as_secs_f64();
        let wait = ramp.timings.response.max() as f64;
        Ok(Turn {
            light_cores,
            ramp: rate(&ramp),
            peak: rate(&peak),
            wait,
            active_shards,
            moves: moved - moves,
        })
    }
}
