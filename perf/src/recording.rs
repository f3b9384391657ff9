//! `run.json`: everything that one run of `perf acks` measured, for people, scripts and
//! `perf compare`. All reports are computed from it, so an old run can be shown again.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::error::{PerfError, system};
use crate::histogram::Encoded;
use crate::latency::Second;
use crate::machine::Disturbance;
use crate::units;
pub use machines::{DiskFacts, HostFacts, NetworkFacts, PathFacts, WorkerTurn};

mod machines;
#[cfg(test)]
pub mod samples;

/// Version of the format that this program writes, and the only one that it reads.
pub const SCHEMA: u32 = 1;

/// A run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Recording {
    /// [`SCHEMA`].
    pub schema: u32,
    /// The command that made it.
    #[serde(default)]
    pub kind: Kind,
    /// When it began, in seconds since 1970.
    pub began: u64,
    /// Command, machine, disk, build: a name and a text each.
    pub machine: Vec<(String, String)>,
    /// The write load.
    pub load: Load,
    /// The systems that were measured.
    pub systems: Vec<SystemFacts>,
    /// The promises that were compared.
    pub promises: Vec<PromiseFacts>,
    /// The bound of `--p99`, in ns.
    pub p99_bound_nanos: Option<u64>,
    /// Every measurement, in the order in which they were taken.
    pub turns: Vec<Turn>,
    /// The results of reading back after SIGKILL, if requested.
    pub kills: Vec<Kill>,
    /// The results of Kafka's own tools, if requested.
    pub foreign: Vec<Foreign>,
    /// Peak throughput by batch size: in short turns, and sustained if requested.
    #[serde(default)]
    pub sweeps: Vec<Sweep>,
    /// The version of the load generator.
    #[serde(default)]
    pub generator: u32,
    /// The machines that had a worker.
    #[serde(default)]
    pub hosts: Vec<HostFacts>,
    /// How busy this machine was over the whole run, if it made the load.
    pub noise: Option<Disturbance>,
    /// Why the run ended early.
    pub failure: Option<String>,
}

/// The command that made a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// `perf acks`.
    #[default]
    Acks,
    /// `perf bulk`.
    Bulk,
    /// `perf workload`, with the name of the workload.
    Workload(String),
}

impl Kind {
    /// The title of its report.
    pub fn title(&self) -> String {
        match self {
            Kind::Acks => "The cost of acknowledgements".into(),
            Kind::Bulk => "Throughput and latency of large batches".into(),
            Kind::Workload(name) => format!("Workload “{name}”"),
        }
    }
}

/// A cluster, as its brokers describe it and a topic of the run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Layout {
    /// The ids of the brokers.
    pub brokers: Vec<i32>,
    /// Whether they are Ringbolt 0.2 or later.
    pub is_ringbolt: bool,
    /// Their different releases, as far as all of them tell.
    pub versions: Vec<String>,
    /// Their different numbers of shards, likewise.
    pub shards: Vec<usize>,
    /// The level of the feature `metadata.version`.
    pub metadata_version: Option<i16>,
    /// Replicas of each partition.
    pub replicas: usize,
    /// The topics' `min.insync.replicas`.
    pub min_insync_replicas: Option<usize>,
    /// Whether a topic has `flush.messages=1` by default.
    pub syncs_by_default: Option<bool>,
}

/// Peak throughput by batch size, at the brokers' default durability and without a consumer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Sweep {
    /// The length of a turn.
    pub seconds: f64,
    /// The batch sizes.
    pub batches: Vec<BatchRun>,
    /// The device alone, once in each round.
    pub baselines: Vec<Baseline>,
}

/// The turns with one batch size.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BatchRun {
    /// Records in a batch.
    pub records: usize,
    /// Bytes of a batch.
    pub bytes: usize,
    /// The turns of all systems.
    pub turns: Vec<Turn>,
}

impl BatchRun {
    /// Bytes of a record, with its share of the batch's header.
    pub fn bytes_per_record(&self) -> f64 {
        self.bytes as f64 / self.records as f64
    }
}

/// Writes with `fdatasync`, without a broker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Baseline {
    /// Files written at once.
    pub files: usize,
    /// Bytes between two syncs of a file.
    pub write_bytes: usize,
    /// The duration.
    pub seconds: f64,
    /// The throughput of all files.
    pub bytes_per_second: f64,
    /// The time of a write and its sync.
    pub latencies: Encoded,
    /// See [`Turn::device_stall_nanos`].
    pub stall_nanos: Option<u64>,
}

/// The warm-up of a system.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WarmUp {
    /// The duration.
    pub seconds: f64,
    /// Whether the cost per request had settled at its end.
    pub settled: bool,
    /// The cost over time.
    pub steps: Vec<WarmUpStep>,
}

/// One measurement during a warm-up.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct WarmUpStep {
    /// CPU time per request in µs, or the median latency if the broker's process is unknown.
    pub micros: f64,
    /// See [`Turn::jit_share`].
    pub jit_share: Option<f64>,
}

/// The load.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Load {
    /// Value bytes of a record.
    pub record_bytes: usize,
    /// Records in a batch; a request has one batch.
    pub batch_records: usize,
    /// Bytes of a batch.
    pub batch_bytes: usize,
    /// Connections that write.
    pub connections: usize,
    /// Partitions that they write to.
    pub partitions: i32,
    /// Requests in flight on a connection at the maximum.
    pub in_flight: usize,
    /// Replicas of each partition.
    pub replicas: usize,
    /// The rest of a user's workload. With one, `connections` are producers, and `partitions` are those of each topic.
    pub workload: Option<WorkloadFacts>,
}

/// The part of a user's workload that [`Load`] does not describe.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WorkloadFacts {
    /// The topics that were written at once.
    pub topics: usize,
    /// The subscriptions of each.
    pub subscriptions: usize,
    /// The consumers of each subscription.
    pub consumers: usize,
    /// The keys and values, in words.
    pub records: String,
}

/// A system under test.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SystemFacts {
    /// Its name.
    pub name: String,
    /// Its version, and how it was started.
    pub about: String,
    /// The shards of a node, if it reports them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shards: Option<usize>,
    /// Its warm-up, if that was recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warm_up: Option<WarmUp>,
    /// Whether it ran before the run did, perhaps on other machines.
    #[serde(default)]
    pub is_running: bool,
    /// Its brokers and replicas, if it tells them.
    pub layout: Option<Layout>,
    /// The network to its brokers, if workers have measured that.
    pub network: Option<NetworkFacts>,
    /// Why its CPU time is not measured.
    pub no_cpu: Option<String>,
}

/// A promise.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PromiseFacts {
    /// Its name. Reports show its [label](crate::acks::promise::label).
    pub name: String,
    /// The topic's settings for it.
    pub settings: String,
    /// The failures that an acknowledged write survives.
    pub survives: String,
}

/// How hard a system was driven.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Point {
    /// As fast as answers come.
    Max,
    /// At the rate that is the same for all.
    Equal,
    /// At this percentage of its own maximum.
    Percent(u32),
    /// At so many records per second, in the search of `--p99`.
    Rate(u64),
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Point::Max => write!(f, "peak"),
            Point::Equal => write!(f, "fixed rate"),
            Point::Percent(percent) => write!(f, "{percent} % of its peak"),
            Point::Rate(rate) => write!(f, "trying {} records/s", units::count(*rate as f64)),
        }
    }
}

/// The time spent in one stage inside the broker.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StageTime {
    /// The stage's name.
    pub stage: String,
    /// How often.
    pub count: u64,
    /// On average, in µs.
    pub micros: f64,
    /// Approximate 99th percentile, in µs; `None` if it is above two minutes.
    pub p99_micros: Option<f64>,
}

/// The Produce requests whose time inside the broker lies in one range.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeTime {
    /// The end of the range, in µs.
    pub below_micros: u64,
    /// The number of requests.
    pub requests: u64,
    /// Their time in sum, by the causes of `ringbolt top slow`.
    pub micros: BTreeMap<String, u64>,
}

impl RangeTime {
    /// Adds up the ranges with the same end.
    pub fn sum(ranges: impl Iterator<Item = RangeTime>) -> BTreeMap<u64, RangeTime> {
        let mut all = BTreeMap::new();
        for RangeTime { below_micros, requests, micros } in ranges {
            let sum =
                all.entry(below_micros).or_insert(RangeTime { below_micros, ..Default::default() });
            sum.requests += requests;
            for (cause, micros) in micros {
                *sum.micros.entry(cause).or_default() += micros;
            }
        }
        all
    }
}

/// One measurement of one system.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Turn {
    /// Name of the system.
    pub system: String,
    /// Name of the promise.
    pub promise: String,
    /// The load level.
    pub point: Point,
    /// Records per second that were due; `None` at the maximum.
    pub offered: Option<f64>,
    /// Records per second that were acknowledged (acks=0: stored).
    pub achieved: f64,
    /// The number of requests.
    pub requests: u64,
    /// Processor time of the broker for a request, in µs.
    pub broker_micros: Option<f64>,
    /// The same for this program.
    pub client_micros: f64,
    /// System calls of the broker for a request.
    pub broker_calls: Option<f64>,
    /// Time per stage inside the broker, if it reports that.
    #[serde(default)]
    pub stages: Vec<StageTime>,
    /// The causes of the latencies at the fixed rate or the peak, if the brokers tell them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub composition: Vec<RangeTime>,
    /// From due (at the maximum: sent) to acknowledged.
    pub acknowledged: Option<Encoded>,
    /// From due to consumed.
    pub consumed: Option<Encoded>,
    /// Each second of it.
    pub seconds: Vec<Second>,
    /// Share of all cores that others used, from 0 to 1.
    pub foreign: f64,
    /// Share that the hypervisor took.
    pub stolen: f64,
    /// The JIT compiler's share of a JVM's CPU time, from 0 to 1.
    pub jit_share: Option<f64>,
    /// The highest RSS of any node since its start.
    pub peak_resident_bytes: Option<u64>,
    /// Bytes written to the device for each byte produced, by all replicas together.
    pub write_amplification: Option<f64>,
    /// The longest time in which the device had requests in flight and completed none.
    pub device_stall_nanos: Option<u64>,
    /// The machines that made the load of a running cluster.
    #[serde(default)]
    pub workers: Vec<WorkerTurn>,
    /// The machine that made the load, if the brokers were started on it.
    pub shared_machine: Option<WorkerTurn>,
    /// The brokers that got writes, and all that lead a partition.
    pub written_leaders: Option<(usize, usize)>,
    /// The brokers or in-sync replicas that a running cluster lacked at the turn's end.
    pub degraded: Option<String>,
    /// The requests that were sent with acks=0 and never stored.
    #[serde(default)]
    pub dropped: u64,
}

/// The acknowledged writes that survived a SIGKILL under load.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Kill {
    /// Name of the system.
    pub system: String,
    /// Name of the promise.
    pub promise: String,
    /// Batches that were acknowledged before.
    pub acknowledged: u64,
    /// Those of them that were not there afterwards.
    pub lost: u64,
    /// Batches that were there more than once.
    pub doubled: u64,
}

/// The results of `ProducerPerformance`, `ConsumerPerformance` and `EndToEndLatency`. Their
/// latencies are whole milliseconds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Foreign {
    /// Name of the system.
    pub system: String,
    /// Name of the promise.
    pub promise: String,
    /// Records per second that were written.
    pub produced_per_second: f64,
    /// 99th percentile of the produce latency.
    pub produce_p99_ms: f64,
    /// Records per second that were read.
    pub consumed_per_second: f64,
    /// Median end-to-end latency, one record at a time.
    pub end_to_end_p50_ms: f64,
    /// 99th percentile of the end-to-end latency.
    pub end_to_end_p99_ms: f64,
}

impl Turn {
    /// Whether less than 99 % of the offered rate was done in its time: then latencies say how long
    /// the run was, and nothing about the broker.
    pub fn saturated(&self) -> bool {
        self.offered.is_some_and(|offered| self.achieved < offered * 0.99)
    }
}

impl Recording {
    /// Reads a recording. Fails if it is missing or has another version.
    pub fn read(path: &Path) -> Result<Recording, PerfError> {
        let text = fs::read(path).map_err(system(format!("reading {}", path.display())))?;
        let wrong = |why| PerfError::Wrong(format!("{} is not a perf run: {why}", path.display()));
        let recording: Recording =
            serde_json::from_slice(&text).map_err(|error| wrong(error.to_string()))?;
        match recording.schema {
            SCHEMA => Ok(recording),
            other => Err(wrong(format!("its schema is {other}, this program knows {SCHEMA}"))),
        }
    }

    /// Whether ratios may be shown for `system`: not if its warm-up is known to be incomplete.
    pub fn is_warm(&self, system: &str) -> bool {
        let facts = self.systems.iter().find(|facts| facts.name == system);
        facts.and_then(|facts| facts.warm_up.as_ref()).is_none_or(|warm_up| warm_up.settled)
    }

    /// Whether a debug build measured it.
    pub fn is_debug(&self) -> bool {
        self.about("build").contains("DEBUG")
    }

    /// Its promises, from the weakest to the strongest.
    pub fn promises_by_strength(&self) -> Vec<&PromiseFacts> {
        let mut promises = Vec::from_iter(&self.promises);
        promises.sort_by_key(|PromiseFacts { name, .. }| {
            (
                name != "acks=0",
                name.starts_with("acks=all"),
                name.ends_with("defaults"),
                name.ends_with("flushed"),
            )
        });
        promises
    }

    /// Its turns, those of the sweeps included.
    pub fn all_turns(&self) -> impl Iterator<Item = &Turn> {
        let batches = self.sweeps.iter().flat_map(|sweep| &sweep.batches);
        self.turns.iter().chain(batches.flat_map(|batch| &batch.turns))
    }

    /// The entry `key` of the machine's description.
    pub fn about(&self, key: &str) -> &str {
        let found = self.machine.iter().find(|(name, _)| name == key);
        found.map_or("unknown", |(_, text)| text)
    }
}
