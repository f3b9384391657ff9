//! `perf workload`: the OpenMessaging Benchmark's workload files as they are
//! (`io.openmessaging.benchmark.Workload` names their keys). Its figures are comparable in kind, not in
//! number: latencies here count from when a message was due, there from when it was sent.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use serde::Deserialize;
use yaml_serde::Value;

use crate::broker::{BrokerArgs, Target};
use crate::error::{PerfError, named};
use crate::latency::{Latencies, Timings};
use crate::produce::{Acks, LoadArgs, Measured, latency_header, latency_row, measure};
use crate::report::Report;
use crate::row;
use crate::schedule::Arrivals;
use crate::template::now;
use crate::topic::{self, Topic};
use crate::units::{self, Rate};
use crate::watch::Meter;

/// How long a producer of the benchmark's Kafka driver waits for more messages (`linger.ms=1`) …
const LINGER_SECONDS: f64 = 0.001;
/// … and the bytes at which it does not wait (`batch.size=131072`).
const BATCH_BYTES: usize = 128 << 10;

/// Options of `perf workload`.
#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(flatten)]
    broker: BrokerArgs,
    /// The file, in YAML
    file: PathBuf,
    /// Minutes to measure, instead of the file's
    #[arg(long)]
    minutes: Option<f64>,
    /// Seconds of warm-up before the measurement
    #[arg(long, default_value = "10", value_parser = units::parse_seconds)]
    warm_up: Duration,
    /// The replicas that each write waits for
    #[arg(long, value_enum, default_value = "all")]
    acks: Acks,
}

/// The content of a workload file. Missing numbers are 0, as in the benchmark.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Workload {
    name: String,
    topics: usize,
    partitions_per_topic: i32,
    message_size: usize,
    subscriptions_per_topic: usize,
    producers_per_topic: usize,
    /// Messages per second over all topics; 0: as many as possible.
    producer_rate: f64,
    #[serde(rename = "consumerBacklogSizeGB")]
    consumer_backlog_size_gb: f64,
    test_duration_minutes: f64,
    /// Ignored keys: here payloads are random and have no keys, and a subscription has one consumer
    /// for each leader.
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

impl Workload {
    /// The load of one topic.
    fn load(&self, args: &Args) -> LoadArgs {
        let minutes = args.minutes.unwrap_or(self.test_duration_minutes);
        let producers = self.topics * self.producers_per_topic;
        let ready = self.producer_rate / producers.max(1) as f64 * LINGER_SECONDS;
        let full = (BATCH_BYTES / self.message_size.max(1)).max(1);
        LoadArgs {
            size: self.message_size,
            batch: if self.producer_rate > 0.0 { (ready as usize).clamp(1, full) } else { full },
            connections: self.producers_per_topic,
            partitions: self.partitions_per_topic,
            in_flight: 5,
            seconds: Duration::from_secs_f64(minutes.max(0.0) * 60.0),
            warm_up: args.warm_up,
            arrivals: Arrivals::Poisson,
            seed: 1,
            read_committed: false,
        }
    }

    fn check(&self) -> Result<(), PerfError> {
        let refuse = |why: &str| Err(PerfError::Usage(why.into()));
        match self {
            _ if self.topics == 0 => refuse("the workload has no topics"),
            _ if self.consumer_backlog_size_gb > 0.0 => {
                refuse("a backlog is measured by `perf scenario backlog`, not by a workload")
            }
            _ => Ok(()),
        }
    }
}

/// Runs the command.
pub fn run(args: &Args) -> Result<(), PerfError> {
    let text = fs::read_to_string(&args.file).map_err(named("reading", &args.file))?;
    let workload: Workload = yaml_serde::from_str(&text)
        .map_err(|error| PerfError::Usage(format!("{}: {error}", args.file.display())))?;
    workload.check()?;
    let load = workload.load(args);
    load.check()?;
    if load.seconds.is_zero() {
        return Err(PerfError::Usage(
            "the workload has no duration; --minutes gives it one".into(),
        ));
    }
    let target = Target::open(&args.broker)?;
    let report = Report::begin(&target.directory(), target.pids());
    let mut client = target.connect()?;
    let mut topics = Vec::new();
    for number in 0..workload.topics {
        let name = format!("perf-workload-{}-{number}", now().0);
        topics.push(topic::create(&mut client, &name, load.partitions, &[])?);
    }
    let mut meter = Meter::begin(target.pids());
    let measured = drive(&workload, &load, &topics, args.acks)?;
    let cost = meter.read();
    print(&report, &workload, &load, &measured);
    if let Some(cpu) = cost.cpu {
        let bytes: u64 = measured.iter().map(|m| m.outcome.sent * m.batch_bytes as u64).sum();
        let per_gb = units::three_digits(cpu.as_secs_f64() / (bytes as f64 / 1e9));
        report.note(&format!("The broker used {per_gb} core-s/GB, the warm-up included."));
    }
    topics.iter().try_for_each(|topic| topic::delete(&mut client, topic))?;
    report.end();
    measured.iter().try_for_each(Measured::verify)
}

/// Puts its share of the load on every topic at once.
fn drive(
    workload: &Workload,
    load: &LoadArgs,
    topics: &[Topic],
    acks: Acks,
) -> Result<Vec<Measured>, PerfError> {
    let rate = match workload.producer_rate {
        rate if rate > 0.0 => Rate::PerSecond(rate / topics.len() as f64),
        _ => Rate::Max,
    };
    let subscribed = workload.subscriptions_per_topic > 0;
    thread::scope(|scope| {
        let drive = |topic| scope.spawn(move || measure(load, topic, rate, acks, subscribed, &[]));
        let threads: Vec<_> = topics.iter().map(drive).collect();
        threads.into_iter().map(|thread| thread.join().expect("no load panics")).collect()
    })
}

fn print(report: &Report, workload: &Workload, load: &LoadArgs, measured: &[Measured]) {
    let mut timings = Timings::new();
    let mut consumed = Latencies::new();
    for one in measured {
        timings.merge(&one.outcome.timings);
        if let Some(delivered) = &one.delivered {
            consumed.merge(&delivered.latencies);
        }
    }
    let records: f64 = measured.iter().map(|one| one.rate() * load.batch as f64).sum();
    report.table(
        &format!("{}: {} topics of {} partitions", workload.name, measured.len(), load.partitions),
        &["", "offered msg/s", "achieved msg/s", "MB/s", "messages to a request"],
        vec![row![
            "published",
            match workload.producer_rate {
                rate if rate > 0.0 => units::count(rate),
                _ => "max".into(),
            },
            units::count(records),
            units::megabytes(records * load.size as f64),
            load.batch,
        ]],
    );
    let scheduled = workload.producer_rate > 0.0;
    let published = if scheduled { &timings.response } else { &timings.service };
    let from = if scheduled { "due" } else { "sent" };
    report.table(
        "Latency, one sample per request",
        &latency_header("from → to"),
        vec![
            latency_row(&format!("{from} → acknowledged"), published),
            latency_row(&format!("{from} → consumed"), &consumed),
        ],
    );
    let others: Vec<&str> = workload.others.keys().map(String::as_str).collect();
    if !others.is_empty() {
        report.note(&format!("Without effect here: {}.", others.join(", ")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_the_benchmark_is_understood() {
        let text = "name: 1 topic / 100 partitions / 1Kb\n\ntopics: 1\npartitionsPerTopic: 100\n\
                    messageSize: 1024\npayloadFile: \"payload/payload-1Kb.data\"\n\
                    subscriptionsPerTopic: 1\nproducersPerTopic: 4\nconsumerPerSubscription: 4\n\
                    producerRate: 200000\nconsumerBacklogSizeGB: 0\ntestDurationMinutes: 15\n";
        let workload: Workload = yaml_serde::from_str(text).expect("a workload");
        assert!(workload.check().is_ok());
        let args = Args {
            broker: BrokerArgs::default(),
            file: PathBuf::new(),
            minutes: None,
            warm_up: Duration::ZERO,
            acks: Acks::All,
        };
        let load = workload.load(&args);
        assert_eq!((load.batch, load.connections, load.partitions), (50, 4, 100));
        assert_eq!(load.seconds, Duration::from_secs(900));
        let others: Vec<&String> = workload.others.keys().collect();
        assert_eq!(others, ["consumerPerSubscription", "payloadFile"]);
        let backlog = Workload { consumer_backlog_size_gb: 1.0, ..workload };
        assert!(backlog.check().is_err());
    }
}
