//! `perf tiers`: tiered storage on a MinIO server of its own, beside plain requests to that server.

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use clap::ValueEnum;
use wire::alter_configs::{Change, ChangedEntry, IncrementalAlterConfigsRequest, SET};
use wire::describe_configs::RESOURCE_TOPIC;
use wire::fetch::FetchResponse;
use wire::list_offsets::{EARLIEST_LOCAL, LATEST_TIERED};

use crate::cluster::nodes::{BROKERS, NodeArgs, Nodes};
use crate::cluster::view;
use crate::error::{PerfError, accepted};
use crate::report::Report;
use crate::topic::{self, Topic};
use crate::{fetch, units};

mod costs;
mod failures;
mod memory;
mod minio;
mod speed;

use minio::Minio;

/// The broker of all topics with one replica.
const SUBJECT: i32 = BROKERS[0];
/// The default of Kafka's consumers for one partition.
const FETCH_BYTES: i32 = 1 << 20;
const TIERED: (&str, &str) = ("remote.storage.enable", "true");
const HELD: &str = "remote.log.copy.disable";

/// The available measurements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum What {
    /// The upload of a backlog and its reading, beside plain PUTs and GETs; and the memory for 100 random readers.
    Speed,
    /// CPU time per produced GB, with and without tiered storage.
    Cpu,
    /// The bytes that an emptied broker copies.
    Replace,
    /// The memory for many objects. A directory stands in for the server.
    Objects,
    /// The upload of a backlog while one PUT in 20 fails slowly.
    Failures,
}

/// Options of `perf tiers`.
#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(flatten)]
    nodes: NodeArgs,
    /// The binary of MinIO's server
    #[arg(long, value_name = "FILE", default_value = "minio")]
    minio: PathBuf,
    /// Measurements to run [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    what: Vec<What>,
    /// Number of rounds of speed and of cpu
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Size of each topic
    #[arg(long, default_value = "1GiB", value_parser = units::parse_size)]
    bytes: usize,
    /// Seconds of each load
    #[arg(long, default_value = "10", value_parser = units::parse_seconds)]
    seconds: Duration,
    /// Number of objects
    #[arg(long, default_value_t = 100_000)]
    objects: usize,
}

impl Args {
    /// A cluster with the settings of a `bucket`, in which no record waits longer than so many ms for its upload.
    fn start(&self, bucket: Vec<String>, wait_ms: u32) -> Result<Nodes, PerfError> {
        let mut nodes = self.nodes.clone();
        let own = [
            "remote.log.storage.system.enable=true".into(),
            "min.insync.replicas=1".into(),
            format!("remote.log.manager.task.interval.ms={wait_ms}"),
            format!("remote.log.upload.interval.ms={wait_ms}"),
        ];
        nodes.settings.splice(0..0, own.into_iter().chain(bucket));
        Nodes::start(&nodes)
    }
}

/// Runs the command.
pub fn run(args: &Args) -> Result<(), PerfError> {
    let wants = |what| args.what.is_empty() || args.what.contains(&what);
    let minio = Minio::start(&args.minio, args.nodes.data.as_deref())?;
    let report = Report::begin(minio.path(), &[]);
    if wants(What::Speed) {
        speed::run(args, &minio, &report)?;
    }
    if wants(What::Failures) {
        failures::run(args, &minio, &report)?;
    }
    if wants(What::Cpu) {
        costs::cpu(args, &minio, &report)?;
    }
    if wants(What::Replace) {
        costs::replace(args, &minio, &report)?;
    }
    if wants(What::Objects) {
        memory::objects(args, &report)?;
    }
    report.end();
    Ok(())
}

fn set(nodes: &Nodes, topic: &Topic, settings: &[(&str, &str)]) -> Result<(), PerfError> {
    let entry = |&(name, value)| ChangedEntry { name, config_operation: SET, value: Some(value) };
    let configs = settings.iter().map(entry).collect();
    let resources =
        vec![Change { resource_type: RESOURCE_TOPIC, resource_name: &topic.name, configs }];
    let request =
        IncrementalAlterConfigsRequest { resources: resources.into(), validate_only: false };
    let mut client = nodes.connect(SUBJECT)?;
    let response = client.call(&request)?;
    response
        .responses
        .iter()
        .try_for_each(|it| accepted("changing a topic's settings", it.error_code))
}

/// Waits until an offset of each partition has reached its own in `wanted`.
fn await_offsets(topic: &Topic, at: i64, wanted: &[i64]) -> Result<Vec<i64>, PerfError> {
    view::until(&format!("the tier of {}", topic.name), || {
        thread::sleep(Duration::from_millis(10));
        let found = topic::offsets(topic, at)?;
        Ok(found.iter().zip(wanted).all(|(found, wanted)| found >= wanted).then_some(found))
    })
}

fn await_upload(topic: &Topic) -> Result<(), PerfError> {
    let lasts = Vec::from_iter(topic::ends(topic)?.into_iter().map(|end| end - 1));
    await_offsets(topic, LATEST_TIERED, &lasts).map(drop)
}

/// Takes all records of an uploaded topic off the disks, and returns the end of each partition.
fn evict(nodes: &Nodes, topic: &Topic) -> Result<Vec<i64>, PerfError> {
    set(nodes, topic, &[("local.retention.ms", "1")])?;
    await_offsets(topic, EARLIEST_LOCAL, &topic::ends(topic)?)
}

/// Fetches once, and returns the bytes and the next offset.
fn read(
    client: &mut crate::connection::Client,
    topic: &Topic,
    partition: usize,
    at: i64,
) -> Result<(usize, i64), PerfError> {
    let mut request = fetch::request(topic, partition as i32, at, FETCH_BYTES);
    request.max_wait_ms = 20_000;
    let response: FetchResponse<'_> = client.call_in(&request, 12)?;
    let bytes = fetch::fetched(&response)?;
    match engine::batch::batches(bytes).map_while(Result::ok).last() {
        Some(last) if last.next_offset().to_wire() > at => {
            Ok((bytes.len(), last.next_offset().to_wire()))
        }
        _ => Err(PerfError::Wrong(format!("no batch was fetched from offset {at}"))),
    }
}

/// Runs `work` on so many threads, and adds up what they return.
fn on_threads(
    count: usize,
    work: impl Fn(usize) -> Result<usize, PerfError> + Sync,
) -> Result<usize, PerfError> {
    thread::scope(|scope| {
        let (work, mut all) = (&work, Vec::new());
        (0..count).for_each(|number| all.push(scope.spawn(move || work(number))));
        all.into_iter().map(|it| it.join().expect("it does not panic")).sum()
    })
}
