//! `perf produce`: writes at a rate, or at the maximum, and reports the results.

use std::slice;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use client::Answer;
use engine::env::real::raise_limit;
use nix::sys::resource::Resource;
use serde::{Deserialize, Serialize};
use wire::produce::{
    ProduceRequest, ProduceResponse, RequestPartition, RequestTopic, ResponseTopic,
};
use wire::{ErrorCode, Records, encode_request};

use crate::broker::{BrokerArgs, Target};
use crate::connection::{CLIENT_ID, connect};
use crate::deliver::{self, Delivered, Readers};
use crate::error::{PerfError, accepted};
use crate::latency::Latencies;
use crate::load::{self, Ask, Clock, Lane, Outcome, Pace, Run, Take};
use crate::report::Report;
use crate::row;
use crate::schedule::{Arrivals, split_mix};
use crate::stall::StallTimer;
use crate::template::{Mark, Template, VALUE_BYTES_MIN, marked_batch};
use crate::topic::{self, Topic};
use crate::traffic::{Batcher, Source, Traffic};
use crate::units::{self, Rate};

/// When the logs have not grown for so long, the rest of what was sent counts as lost.
const STORE_PATIENCE: Duration = Duration::from_secs(10);

/// A workload's rate may be many times what a system can take, and sending all of it would take hours.
const CATCH_UP_MAX: Duration = Duration::from_secs(10);

/// The replicas that a write waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub enum Acks {
    /// None; there is no response.
    #[value(name = "0")]
    None,
    /// The leader.
    #[value(name = "1")]
    Leader,
    /// All in-sync replicas.
    #[value(name = "all", alias = "-1")]
    All,
}

impl Acks {
    /// The value on the wire.
    pub fn to_wire(self) -> i16 {
        match self {
            Acks::None => 0,
            Acks::Leader => 1,
            Acks::All => -1,
        }
    }

    /// The name for reports.
    pub fn name(self) -> &'static str {
        match self {
            Acks::None => "0",
            Acks::Leader => "1",
            Acks::All => "all",
        }
    }
}

/// Options of the write load.
#[derive(clap::Args, Debug, Clone, Serialize, Deserialize)]
pub struct LoadArgs {
    /// Value bytes of a record (at least 28)
    #[arg(long, default_value = "1k", value_parser = units::parse_size)]
    pub size: usize,
    /// Records in a batch; each request carries one batch
    #[arg(long, default_value_t = 16, value_name = "RECORDS")]
    pub batch: usize,
    /// Connections
    #[arg(long, default_value_t = 4)]
    pub connections: usize,
    /// Partitions of the topic, if it has to be created
    #[arg(long, default_value_t = 6)]
    pub partitions: i32,
    /// Requests in flight per connection at --rate max
    #[arg(long, default_value_t = 5)]
    pub in_flight: usize,
    /// Seconds to measure
    #[arg(long, default_value = "5", value_parser = units::parse_seconds)]
    pub seconds: Duration,
    /// Seconds of warm-up before the measurement
    #[arg(long, default_value = "1", value_parser = units::parse_seconds)]
    pub warm_up: Duration,
    /// How the requests of a rate are spread over time
    #[arg(long, value_enum, default_value = "uniform")]
    pub arrivals: Arrivals,
    /// Seed of the arrivals
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Consumers read up to the first open transaction (isolation.level=read_committed)
    #[arg(long)]
    pub read_committed: bool,
    /// A user's workload. Then `connections` are the producers of each topic, and `batch` is the records of a request.
    #[arg(skip)]
    pub traffic: Option<Traffic>,
}

/// Options of `perf produce`.
#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(flatten)]
    broker: BrokerArgs,
    /// Topic to write to; created if missing, and kept [default: perf-produce, which is removed if this run creates it]
    #[arg(long)]
    topic: Option<String>,
    /// Records per second over all connections (suffixes k and m are allowed), or max
    #[arg(long, default_value = "10k", value_parser = units::parse_rate)]
    rate: Rate,
    /// The replicas that each write waits for
    #[arg(long, value_enum, default_value = "all")]
    acks: Acks,
    /// Run no consumer (a consumer measures end-to-end latency and checks that no record is lost)
    #[arg(long)]
    no_deliver: bool,
    #[command(flatten)]
    load: LoadArgs,
}

/// One measurement.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Measured {
    /// The replicas that each write waited for.
    pub acks: Acks,
    /// The results of the requests.
    pub outcome: Outcome,
    /// The consumers' results, if there were consumers.
    pub delivered: Option<Delivered>,
    /// Batches that were stored, as the log ends tell, in `stored_in`.
    pub stored: u64,
    /// From the first request until all was stored.
    pub stored_in: Duration,
    /// Bytes of one batch.
    pub batch_bytes: usize,
}

impl LoadArgs {
    /// Validates the options.
    pub fn check(&self) -> Result<(), PerfError> {
        let refuse = |why: String| Err(PerfError::Usage(why));
        match self {
            _ if self.size < VALUE_BYTES_MIN && self.traffic.is_none() => {
                refuse(format!("--size is at least {VALUE_BYTES_MIN}: times are written into it"))
            }
            _ if self.batch == 0 || self.connections == 0 || self.in_flight == 0 => {
                refuse("--batch, --connections and --in-flight are at least 1".into())
            }
            _ if self.partitions < 1 => refuse("--partitions is at least 1".into()),
            _ => Ok(()),
        }
    }

    /// The topics that are written at once.
    pub fn topics(&self) -> usize {
        self.traffic.as_ref().map_or(1, |it| it.topics)
    }

    /// The bytes of a request's batches. With keys that is a sample, since the number of batches varies.
    pub fn batch_bytes(&self) -> usize {
        let Some(traffic) = &self.traffic else {
            return marked_batch(self.batch, self.size, self.seed).len();
        };
        let source = Source::new(traffic, self.size, self.partitions as usize);
        let batcher = Batcher::new(&source, &Vec::from_iter(0..self.partitions), self.seed);
        let mark = Mark { due: 0, sequence: 0, connection: 0 };
        batcher
            .expect("each key has a partition")
            .next(self.batch, mark)
            .iter()
            .map(|(_, it)| it.len())
            .sum()
    }

    fn pace(&self, rate: Rate) -> Pace {
        match rate {
            Rate::Max => Pace::Max { in_flight: self.in_flight },
            Rate::PerSecond(records) => Pace::Open {
                per_second: records / self.batch as f64,
                arrivals: self.arrivals,
                seed: self.seed,
            },
        }
    }
}

/// Runs the command.
pub fn run(args: &Args) -> Result<(), PerfError> {
    args.load.check()?;
    let target = Target::open(&args.broker)?;
    let report = Report::begin(&target.directory(), target.pids());
    let name = (args.topic.as_deref(), "perf-produce");
    let topic = topic::ensure_named(&mut target.connect()?, name, args.load.partitions)?;
    let measured =
        measure(&args.load, &topic, args.rate, args.acks, !args.no_deliver, target.pids())?;
    print(&report, args, &measured);
    report.end();
    measured.verify()
}

/// Puts the load on `topic`.
pub fn measure(
    load: &LoadArgs,
    topic: &Topic,
    rate: Rate,
    acks: Acks,
    deliver: bool,
    pids: &[u32],
) -> Result<Measured, PerfError> {
    measure_from(load, slice::from_ref(topic), (rate, acks), deliver, pids, || Ok(load::clock()))
}

/// Puts the load on all `topics` at once, on the clock that `start` returns. It is called when all connections stand ready.
pub fn measure_from(
    load: &LoadArgs,
    topics: &[Topic],
    (rate, acks): (Rate, Acks),
    deliver: bool,
    pids: &[u32],
    start: impl FnOnce() -> Result<Clock, PerfError>,
) -> Result<Measured, PerfError> {
    let batch_bytes = load.batch_bytes();
    let lanes = match &load.traffic {
        Some(traffic) => traffic_lanes(load, traffic, topics, acks, batch_bytes)?,
        None => lanes(load, &topics[0], acks, &marked_batch(load.batch, load.size, load.seed))?,
    };
    let run = Run {
        pace: load.pace(rate),
        warm_up: load.warm_up,
        time: load.seconds,
        answered: acks != Acks::None,
        catch_up_max: load.traffic.is_some().then_some(CATCH_UP_MAX),
        pids: pids.to_vec(),
    };
    let before = topics.iter().map(topic::ends).collect::<Result<Vec<_>, _>>()?;
    let (subscriptions, consumers) =
        load.traffic.as_ref().map_or((1, 1), |it| (it.subscriptions, it.consumers));
    let readers = Readers { subscriptions, consumers, read_committed: load.read_committed };
    let consumers = deliver.then(|| deliver::prepare(topics, &before, &run, readers));
    let (consumers, clock) = (consumers.transpose()?, start()?);
    let following = consumers.map(|consumers| consumers.follow(clock));
    let outcome = load::run(&run, clock, lanes)?;
    let stored =
        wait_until_stored(topics, before.iter().flatten().sum(), outcome.sent, load.batch)?;
    let stored_in = Duration::from_nanos(clock.now());
    let delivered = following.map(|following| following.finish(stored)).transpose()?;
    Ok(Measured { acks, outcome, delivered, stored, stored_in, batch_bytes })
}

/// Waits until the sum of the logs' ends has grown from `before` by what was sent; returns by how many requests.
fn wait_until_stored(
    topics: &[Topic],
    before: i64,
    sent: u64,
    records: usize,
) -> Result<u64, PerfError> {
    let mut timer = StallTimer::new(STORE_PATIENCE);
    let mut looked = Instant::now();
    loop {
        let ends = topics.iter().map(topic::ends).collect::<Result<Vec<_>, _>>()?;
        let grown = ends.iter().flatten().sum::<i64>() - before;
        let stored = grown.max(0) as u64 / records as u64;
        if stored >= sent || timer.has_expired(stored, looked.elapsed()) {
            return Ok(stored);
        }
        looked = Instant::now();
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// A connection for each route, with one frame per partition ready to be sent.
pub fn lanes(
    load: &LoadArgs,
    topic: &Topic,
    acks: Acks,
    batch: &[u8],
) -> Result<Vec<Lane>, PerfError> {
    let mut lanes = Vec::new();
    for route in topic.routes(load.connections) {
        let client = connect(&route.leader)?;
        let version = topic.version_of::<ProduceRequest<'_>>(&client, 12)?;
        let frame = |&index: &i32| {
            let bytes = produce_frame(topic, index, acks, batch, version);
            Template::new(bytes, batch)
        };
        let frames = route.partitions.iter().map(frame).collect();
        let ask = Box::new(ProduceAsk { frames, next: 0 });
        let take = Box::new(ProduceTake { version, bytes: batch.len() as u64 });
        lanes.push(Lane::new(client, ask, take)?);
    }
    Ok(lanes)
}

/// A connection from each producer of each topic to each of its leaders.
fn traffic_lanes(
    load: &LoadArgs,
    traffic: &Traffic,
    topics: &[Topic],
    acks: Acks,
    batch_bytes: usize,
) -> Result<Vec<Lane>, PerfError> {
    raise_limit(Resource::RLIMIT_NOFILE);
    let source = Source::new(traffic, load.size, topics[0].leaders.len());
    let (mut lanes, mut random) = (Vec::new(), load.seed);
    for topic in topics {
        let routes = topic.routes(topic.leader_count());
        for route in (0..load.connections).flat_map(|_| &routes) {
            let Some(batcher) = Batcher::new(&source, &route.partitions, split_mix(&mut random))
            else {
                continue;
            };
            let client = connect(&route.leader)?;
            let version = topic.version_of::<ProduceRequest<'_>>(&client, 12)?;
            let ask = TrafficAsk {
                batcher,
                records: load.batch,
                topic: topic.clone(),
                acks,
                version,
                frame: Vec::new(),
            };
            let take = ProduceTake { version, bytes: batch_bytes as u64 };
            lanes.push(Lane::new(client, Box::new(ask), Box::new(take))?);
        }
    }
    Ok(lanes)
}

/// A request that writes one batch to one partition.
pub fn produce_request<'a>(
    topic: &'a Topic,
    index: i32,
    acks: Acks,
    batch: &'a [u8],
) -> ProduceRequest<'a> {
    request_for(topic, acks, [(index, batch)])
}

/// A request that writes each batch to the partition beside it.
fn request_for<'a>(
    topic: &'a Topic,
    acks: Acks,
    batches: impl IntoIterator<Item = (i32, &'a [u8])>,
) -> ProduceRequest<'a> {
    let partition =
        |(index, batch)| RequestPartition { index, records: Some(Records::Here(batch)) };
    let partitions = batches.into_iter().map(partition).collect();
    let topic = RequestTopic { name: &topic.name, topic_id: topic.id, partitions };
    ProduceRequest {
        acks: acks.to_wire(),
        timeout_ms: 30_000,
        topics: vec![topic].into(),
        ..Default::default()
    }
}

/// Writes a batch `count` times to the first partition with acks=all, and waits for each answer.
pub fn write_in_turn(topic: &Topic, batch: &[u8], count: usize) -> Result<(), PerfError> {
    let mut client = connect(&topic.leaders[0])?;
    let version = topic.version_of::<ProduceRequest<'_>>(&client, 12)?;
    let request = produce_request(topic, 0, Acks::All, batch);
    (0..count).try_for_each(|_| first_error(&client.call_in(&request, version)?))
}

/// The frame of a [`produce_request`].
pub fn produce_frame(topic: &Topic, index: i32, acks: Acks, batch: &[u8], version: i16) -> Vec<u8> {
    let request = produce_request(topic, index, acks, batch);
    encode_request(&request, version, 0, Some(CLIENT_ID)).into_bytes()
}

struct ProduceAsk {
    frames: Vec<Template>,
    next: usize,
}

impl Ask for ProduceAsk {
    fn next(&mut self, mark: Mark) -> &mut [u8] {
        let turn = self.next;
        self.next = (turn + 1) % self.frames.len();
        let frame = &mut self.frames[turn];
        frame.stamp(mark);
        &mut frame.bytes
    }

    fn current(&self) -> &[u8] {
        &self.frames[self.next.checked_sub(1).unwrap_or(self.frames.len() - 1)].bytes
    }
}

/// Builds each request of a workload when it is due.
struct TrafficAsk {
    batcher: Batcher,
    records: usize,
    topic: Topic,
    acks: Acks,
    version: i16,
    frame: Vec<u8>,
}

impl Ask for TrafficAsk {
    fn next(&mut self, mark: Mark) -> &mut [u8] {
        let batches = self.batcher.next(self.records, mark);
        let request = request_for(
            &self.topic,
            self.acks,
            batches.iter().map(|(index, batch)| (*index, &batch[..])),
        );
        self.frame = encode_request(&request, self.version, 0, Some(CLIENT_ID)).into_bytes();
        &mut self.frame
    }

    fn current(&self) -> &[u8] {
        &self.frame
    }
}

struct ProduceTake {
    version: i16,
    bytes: u64,
}

impl Take for ProduceTake {
    fn take(&mut self, answer: Answer<'_>) -> Result<u64, PerfError> {
        let response: ProduceResponse<'_> =
            answer.decode(self.version).map_err(client::ClientError::from)?;
        first_error(&response)?;
        Ok(self.bytes)
    }
}

/// The first error among the partitions that were written to.
pub fn first_error(response: &ProduceResponse<'_>) -> Result<(), PerfError> {
    let partition = response.topics.first().and_then(|topic: ResponseTopic<'_>| {
        let failed = topic.partitions.iter().find(|it| it.error_code != ErrorCode::None);
        failed.or_else(|| topic.partitions.first())
    });
    match partition {
        Some(partition) => {
            let words = partition.error_message.as_deref().unwrap_or("no more was said");
            match partition.error_code {
                ErrorCode::None => Ok(()),
                error => accepted(format!("producing ({words})"), error),
            }
        }
        None => Err(PerfError::Wrong("an answer without the partition that was written".into())),
    }
}

impl Measured {
    /// Adds the results of another machine in the same time.
    pub fn merge(&mut self, other: &Measured) {
        self.outcome.merge(&other.outcome);
        self.stored += other.stored;
        self.stored_in = self.stored_in.max(other.stored_in);
        if let (Some(ours), Some(theirs)) = (&mut self.delivered, &other.delivered) {
            ours.merge(theirs);
        }
    }

    /// The share of a core that the busiest thread of the load has used, from 0 to 1.
    pub fn busiest(&self) -> f64 {
        self.delivered.iter().map(|it| it.busiest).fold(self.outcome.busiest, f64::max)
    }

    /// Requests per second that were answered in the measured time. Without responses: that were
    /// sent on schedule, or, at the maximum, stored over the whole run. The latter also holds for a run that was cut short.
    pub fn rate(&self) -> f64 {
        match self.outcome.is_cut_short || self.acks == Acks::None && self.outcome.due == 0 {
            true => self.stored as f64 / self.stored_in.as_secs_f64(),
            false => self.outcome.done as f64 / self.outcome.elapsed.as_secs_f64(),
        }
    }

    /// Whether less than 99 % of the scheduled rate was done in its time.
    pub fn overloaded(&self, time: Duration) -> bool {
        self.outcome.due as f64 * 0.99 > self.rate() * time.as_secs_f64()
    }

    /// Processor seconds of the broker for each GB (10⁹ bytes) of batches that were done.
    pub fn cpu_per_gb(&self) -> Option<f64> {
        let gigabytes = (self.outcome.done * self.batch_bytes as u64) as f64 / 1e9;
        Some(self.outcome.cost.cpu?.as_secs_f64() / gigabytes)
    }

    /// The batches that were sent with acks=0 and never stored. That mode allows it.
    pub fn dropped(&self) -> u64 {
        if self.acks == Acks::None { self.outcome.sent.saturating_sub(self.stored) } else { 0 }
    }

    /// Fails if something is lost, doubled or out of order.
    pub fn verify(&self) -> Result<(), PerfError> {
        self.verify_count(self.outcome.sent)
    }

    /// Fails like [`Measured::verify`], except for the batches that acks=0 may [drop](Measured::dropped).
    pub fn verify_promise(&self) -> Result<(), PerfError> {
        self.verify_count(self.outcome.sent - self.dropped())
    }

    fn verify_count(&self, expected: u64) -> Result<(), PerfError> {
        let (sent, stored) = (self.outcome.sent, self.stored);
        if stored != expected {
            let acks = self.acks.name();
            let why = format!("{sent} batches were sent with acks={acks}, {stored} are stored");
            return Err(PerfError::Wrong(why));
        }
        match &self.delivered {
            Some(d) if d.batches != stored * d.subscriptions || d.disordered > 0 => {
                Err(PerfError::Wrong(format!(
                    "{} batches should be consumed, {} arrived, {} of them out of order or twice",
                    stored * d.subscriptions,
                    d.batches,
                    d.disordered
                )))
            }
            _ => Ok(()),
        }
    }
}

/// One row of latencies.
pub fn latency_row(name: &str, latencies: &Latencies) -> Vec<String> {
    let mut row = row![name];
    row.extend(latencies.cells());
    row
}

/// The header of such rows.
pub fn latency_header(first: &str) -> Vec<&str> {
    let mut header = vec![first];
    header.extend(Latencies::COLUMNS);
    header
}

fn print(report: &Report, args: &Args, measured: &Measured) {
    let outcome = &measured.outcome;
    let records = args.load.batch as f64;
    let offered = match args.rate {
        Rate::Max => "max".to_owned(),
        Rate::PerSecond(rate) => units::count(rate),
    };
    report.table(
        "Throughput",
        &["acks", "offered rec/s", "achieved rec/s", "MB/s", "requests", "core-s/GB"],
        vec![row![
            args.acks.name(),
            offered,
            units::count(measured.rate() * records),
            units::megabytes(measured.rate() * measured.batch_bytes as f64),
            units::count(outcome.done as f64),
            measured.cpu_per_gb().map_or("–".into(), units::three_digits),
        ]],
    );
    let timings = &outcome.timings;
    let mut rows = Vec::new();
    let scheduled = args.rate != Rate::Max;
    if args.acks != Acks::None {
        if scheduled {
            rows.push(latency_row("due → ack", &timings.response));
        }
        rows.push(latency_row("sent → ack", &timings.service));
    }
    if let Some(delivered) = &measured.delivered {
        let name = if scheduled { "due → consumed" } else { "sent → consumed" };
        rows.push(latency_row(name, &delivered.latencies));
    }
    if scheduled {
        rows.push(latency_row("due → sent", &timings.delay));
    }
    report.table("Latency, one sample per request", &latency_header("from → to"), rows);
    if args.acks == Acks::None {
        report.note("acks=0 has no answer: achieved is what was stored over the whole run.");
    }
    if scheduled && measured.overloaded(args.load.seconds) {
        report.note("OVERLOADED: less than 99 % of the offered rate was done in its time.");
    }
    report.note(&format!(
        "Sent {} batches of {} in all, stored {}.",
        units::count(outcome.sent as f64),
        units::size(measured.batch_bytes as u64),
        units::count(measured.stored as f64),
    ));
}
