//! `perf scale`: the broker's processor time and memory at the usual numbers of connections, producers, groups and
//! transactional ids, and at ten times those. Neither should grow faster than the number. [`sizes`] does the like for shards,
//! partitions and segments.

use std::ops::Range;
use std::thread;
use std::time::Duration;

use engine::batch::{BatchBuilder, NewRecord, Producer, Sequence};
use engine::ids::{ProducerEpoch, ProducerId};
use engine::time::Timestamp;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use wire::find_coordinator::{GROUP, TRANSACTION};
use wire::init_producer_id::InitProducerIdRequest;
use wire::offset_commit::{OffsetCommitRequest, OffsetCommitRequestTopic};
use wire::produce::{ProduceRequest, RequestPartition, RequestTopic};
use wire::{ErrorCode, Records};

use crate::broker::{Broker, Launcher, OwnArgs};
use crate::connection::{Client, connect};
use crate::coordinator::{find, insist};
use crate::error::{PerfError, system};
use crate::report::{Report, verdict};
use crate::{machine, row, topic, units};

mod sizes;

const TOPIC: &str = "scale";
/// The clients that add things at the same time.
const WORKERS: usize = 16;
/// Ten times the number may cost so many times as much. The rest above 10 allows for noise and for tables that double.
const GROWTH_MAX: f64 = 15.0;

/// Options of `perf scale`.
#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(flatten)]
    broker: OwnArgs,
    /// Multiply all numbers by this
    #[arg(long, default_value_t = 1.0, value_name = "FACTOR")]
    part: f64,
    /// The numbers to raise [default: all]
    #[arg(long, value_delimiter = ',')]
    what: Vec<What>,
    /// Seconds for which an idle broker is measured; its chores repeat within a minute
    #[arg(long, default_value = "60", value_parser = units::parse_seconds)]
    rest: Duration,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum What {
    /// Connections, producers, groups and transactional ids
    Clients,
    /// 1, 16 and 64 shards
    Shards,
    /// 1,000, 10,000 and 50,000 partitions
    Partitions,
    /// 2,000 and 20,000 segments
    Segments,
}

/// Adds one thing, by its number. A connection that must stay open is returned.
type Add = fn(&mut Client, &str, usize) -> Result<Option<Client>, PerfError>;

/// Each kind with its usual number on one broker.
const KINDS: [(&str, usize, Add); 4] = [
    ("connections", 800, |_, address, _| connect(address).map(Some)),
    ("producers of one partition", 10_000, add_producer),
    ("groups with one offset", 10_000, add_group),
    ("transactional ids", 25_000, add_transactional_id),
];

/// Runs the command.
pub fn run(args: &Args) -> Result<(), PerfError> {
    getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard))
        .map_err(|errno| system("raising the limit of open files")(errno.into()))?;
    let launcher = Launcher::new(&args.broker)?;
    let report = Report::begin(launcher.data().parent().unwrap_or(&launcher.data()), &[]);
    for what in [What::Clients, What::Shards, What::Partitions, What::Segments] {
        match what {
            _ if !args.what.is_empty() && !args.what.contains(&what) => {}
            What::Clients => clients(args, &launcher, &report)?,
            _ => sizes::run(args, what, &report)?,
        }
    }
    report.end();
    Ok(())
}

fn clients(args: &Args, launcher: &Launcher, report: &Report) -> Result<(), PerfError> {
    let mut rows = Vec::new();
    for (name, usual, add) in KINDS {
        let usual = ((usual as f64 * args.part) as usize).max(1);
        let mut broker = launcher.start()?;
        let mut client = broker.connect()?;
        topic::create(&mut client, TOPIC, 1, &[])?;
        find(&mut client, GROUP, "any")?;
        find(&mut client, TRANSACTION, "any")?;
        // The first ones also load the coordinators and fill buffers, which is no cost of the number.
        let mut open = add_all(&broker, add, 0..usual)?;
        let before = used(&broker)?;
        let mut cost = |numbers| {
            open.extend(add_all(&broker, add, numbers)?);
            let (time, bytes) = used(&broker)?;
            Ok::<_, PerfError>((time - before.0, bytes.saturating_sub(before.1)))
        };
        let (once, tenfold) = (cost(usual..2 * usual)?, cost(2 * usual..11 * usual)?);
        let growth = |ratio: f64| format!("{ratio:.1} {}", verdict(ratio, GROWTH_MAX, false));
        rows.push(row![
            name,
            units::count(usual as f64),
            units::time(once.0.as_nanos() as u64),
            units::time(tenfold.0.as_nanos() as u64),
            growth(tenfold.0.div_duration_f64(once.0)),
            units::size(once.1),
            units::size(tenfold.1),
            units::size(tenfold.1 / (10 * usual as u64)),
        ]);
        drop((client, open));
        broker.stop()?;
        launcher.clear()?;
    }
    report.table(
        &format!("The cost of N more, and of 10 N more; the target is {GROWTH_MAX} times the CPU time at most"),
        &["kind", "N", "CPU for N", "for 10 N", "ratio", "memory for N", "for 10 N", "each"],
        rows,
    );
    Ok(())
}

/// The broker's processor time, and its own resident bytes.
fn used(broker: &Broker) -> Result<(Duration, u64), PerfError> {
    let time = machine::process_cpu(broker.pid()).map_err(system("reading processor time"))?;
    Ok((time, machine::process_memory(broker.pid(), "RssAnon").unwrap_or(0)))
}

fn add_all(broker: &Broker, add: Add, numbers: Range<usize>) -> Result<Vec<Client>, PerfError> {
    let address = broker.address();
    let work = |worker: usize| {
        let (mut client, mut open) = (connect(address)?, Vec::new());
        for number in numbers.clone().skip(worker).step_by(WORKERS) {
            open.extend(add(&mut client, address, number)?);
        }
        Ok::<_, PerfError>(open)
    };
    thread::scope(|threads| {
        let workers = Vec::from_iter((0..WORKERS).map(|it| threads.spawn(move || work(it))));
        let each = workers.into_iter().map(|it| it.join().expect("a worker does not panic"));
        Ok(each.collect::<Result<Vec<_>, PerfError>>()?.into_iter().flatten().collect())
    })
}

fn producer_id(client: &mut Client, transactional_id: Option<&str>) -> Result<i64, PerfError> {
    let request = InitProducerIdRequest {
        transactional_id,
        transaction_timeout_ms: 60_000,
        ..Default::default()
    };
    insist("getting a producer id", &mut 0, || {
        let response = client.call_in(&request, 4)?;
        Ok((response.error_code, response.producer_id))
    })
}

fn add_producer(client: &mut Client, _: &str, _: usize) -> Result<Option<Client>, PerfError> {
    let (id, epoch) = (ProducerId(producer_id(client, None)?), ProducerEpoch(0));
    let producer = Producer { id, epoch, base_sequence: Sequence::from_wire(0) };
    let mut builder = BatchBuilder::new(1 << 10).producer(producer);
    builder.push(&NewRecord { timestamp: Timestamp::NONE, ..Default::default() }).expect("room");
    let batch = builder.build().expect("uncompressed");
    let partitions = vec![RequestPartition { index: 0, records: Some(Records::Here(&batch)) }];
    let topic = RequestTopic { name: TOPIC, partitions: partitions.into(), ..Default::default() };
    let topics = vec![topic].into();
    let request = ProduceRequest { acks: 1, timeout_ms: 30_000, topics, ..Default::default() };
    insist("writing", &mut 0, || {
        let response = client.call_in(&request, 9)?;
        let first = response.topics.first().and_then(|it| it.partitions.first());
        Ok((first.map_or(ErrorCode::UnknownServerError, |it| it.error_code), None))
    })
}

fn add_group(client: &mut Client, _: &str, number: usize) -> Result<Option<Client>, PerfError> {
    let (group_id, partitions) = (&*format!("billing-{number}"), vec![Default::default()].into());
    let topics = vec![OffsetCommitRequestTopic { name: TOPIC, partitions, ..Default::default() }];
    let request = OffsetCommitRequest { group_id, topics: topics.into(), ..Default::default() };
    insist("committing", &mut 0, || {
        let response = client.call_in(&request, 8)?;
        let first = response.topics.first().and_then(|it| it.partitions.first());
        Ok((first.map_or(ErrorCode::UnknownServerError, |it| it.error_code), None))
    })
}

fn add_transactional_id(
    client: &mut Client,
    _: &str,
    number: usize,
) -> Result<Option<Client>, PerfError> {
    producer_id(client, Some(&format!("orders-enrichment-sink-{number}"))).map(|_| None)
}
