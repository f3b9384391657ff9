//! Copiers at work: each reads a partition, writes its records to another topic and says how far it has read,
//! all in one transaction, and goes on with the next.

use std::thread;
use std::time::{Duration, Instant};

use super::input::Input;
use super::producer::Producer;
use crate::acks::promise::Promise;
use crate::acks::system::System;
use crate::error::PerfError;
use crate::latency::Latencies;
use crate::load::{self, Clock};
use crate::machine;
use crate::schedule::{Arrivals, Schedule};
use crate::template::now;
use crate::topic::{self, Topic};
use crate::watch::Meter;

/// How long the markers of the last transactions may take after their responses.
const MARKERS: Duration = Duration::from_secs(10);
/// The group for which all copiers read.
pub const GROUP: &str = "perf-copies";

/// How much is copied.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Records of a transaction; at least 1.
    pub records: usize,
    /// Transactions per second of all copiers together; `None`: as fast as they can.
    pub rate: Option<f64>,
    /// Time at the beginning that does not count.
    pub warm_up: Duration,
    /// Time that counts.
    pub time: Duration,
}

/// The results of the measured time.
pub struct Copied {
    /// Transactions that were committed.
    pub transactions: u64,
    /// From when EndTxn was sent until its response.
    pub commits: Latencies,
    /// The copiers' retries over the whole run.
    pub retries: u64,
    /// Processor time of the broker, if its process is known.
    pub broker: Option<Duration>,
    /// Processor time of this program.
    pub client: Duration,
}

/// One copier's results.
struct Part {
    commits: Latencies,
    /// Transactions, those that do not count included.
    all: u64,
    retries: u64,
}

/// Lets `copiers` copy `input`, each a partition, to a new topic that makes a promise. Fails if
/// there is more or less in it afterwards than was copied.
pub fn run(
    system: &System,
    input: &Topic,
    promise: &Promise,
    copiers: usize,
    plan: Plan,
) -> Result<Copied, PerfError> {
    let mut client = system.connect()?;
    let name = format!("perf-copies-{}", now().0);
    let output = topic::create(&mut client, &name, copiers as i32, &promise.settings())?;
    let ready = |number: usize| -> Result<_, PerfError> {
        let producer = Producer::new(&output, &format!("perf-copier-{number}"), GROUP)?;
        Ok((Input::new(input, number as i32)?, producer))
    };
    let ready: Vec<_> = (0..copiers).map(ready).collect::<Result<_, _>>()?;
    let clock = load::clock();
    let (from, time) = (plan.warm_up.as_nanos() as u64, plan.time.as_nanos() as u64);
    let (parts, broker, client_time) = thread::scope(|scope| {
        let start = |(number, (mine, producer))| {
            let due =
                plan.rate.map(|rate| Schedule::new(Arrivals::Uniform, rate, number, copiers, 1));
            scope.spawn(move || copy((input, number as i32), mine, producer, plan, clock, due))
        };
        let threads: Vec<_> = ready.into_iter().enumerate().map(start).collect();
        clock.sleep_until(from);
        let (mut meter, before) = (Meter::begin(system.pids()), machine::this_cpu());
        clock.sleep_until(from + time);
        let (cost, after) = (meter.read(), machine::this_cpu());
        let parts = threads.into_iter().map(|thread| thread.join().expect("no copier panics"));
        (parts.collect::<Result<Vec<Part>, _>>(), cost.cpu, after.saturating_sub(before))
    });
    let parts = parts?;
    verify(&output, parts.iter().map(|part| part.all).sum(), plan.records)?;
    topic::delete(&mut client, &output)?;
    let mut commits = Latencies::new();
    parts.iter().for_each(|part| commits.merge(&part.commits));
    let retries = parts.iter().map(|part| part.retries).sum();
    Ok(Copied { transactions: commits.count(), commits, retries, broker, client: client_time })
}

fn copy(
    (topic, partition): (&Topic, i32),
    mut input: Input,
    mut producer: Producer,
    plan: Plan,
    clock: Clock,
    mut schedule: Option<Schedule>,
) -> Result<Part, PerfError> {
    let from = plan.warm_up.as_nanos() as u64;
    let to = from + plan.time.as_nanos() as u64;
    let mut part = Part { commits: Latencies::new(), all: 0, retries: 0 };
    clock.sleep_until(0);
    loop {
        let due = schedule.as_mut().and_then(Schedule::next).unwrap_or(0);
        if clock.now().max(due) >= to {
            break;
        }
        clock.sleep_until(due);
        let (mut copied, mut next) = (0, 0);
        while copied < plan.records {
            let taken = input.take()?;
            next = taken.next;
            copied += taken.records as usize;
            producer.write(partition, taken.bytes, taken.records)?;
        }
        producer.read_to(topic, partition, next)?;
        producer.settle()?;
        let begun = clock.now();
        producer.end(true)?;
        let over = clock.now();
        part.all += 1;
        if (from..to).contains(&over) {
            part.commits.record(over - begun);
        }
    }
    part.retries = producer.retries;
    Ok(part)
}

/// Waits until `output` has the records of all `transactions` and a marker for each, and nothing else.
fn verify(output: &Topic, transactions: u64, records: usize) -> Result<(), PerfError> {
    let want = transactions * (records as u64 + 1);
    let begun = Instant::now();
    loop {
        let found = topic::ends(output)?.iter().sum::<i64>() as u64;
        if found == want {
            return Ok(());
        }
        if found > want || begun.elapsed() > MARKERS {
            let why = format!(
                "{transactions} transactions of {records} records were committed: with their markers \
                 {want}, but {found} are there"
            );
            return Err(PerfError::Wrong(why));
        }
        thread::sleep(Duration::from_millis(5));
    }
}
