//! The effect of an open transaction on read-committed consumers of the topic's other partitions.

use std::time::Duration;

use super::copies::GROUP;
use super::producer::Producer;
use crate::acks::promise::Promise;
use crate::acks::system::System;
use crate::error::PerfError;
use crate::latency::Latencies;
use crate::produce::{Acks, LoadArgs, measure};
use crate::schedule::Arrivals;
use crate::template::{marked_batch, now};
use crate::topic::{self, Topic};
use crate::units::Rate;

/// Records per second, each in a batch of its own …
const RATE: f64 = 500.0;
/// … and where each batch is synced by itself: Kafka did not keep 500.
const FLUSHED_RATE: f64 = 100.0;
/// Partitions that are written to and read; one more has the transaction.
const OTHERS: i32 = 2;

/// How many records per second are written with a promise.
pub fn rate(promise: &Promise) -> f64 {
    if promise.flushed() { FLUSHED_RATE } else { RATE }
}

/// Writes to some partitions of a new topic, and returns how long each record took from when it was
/// due until a consumer had it. Meanwhile a transaction is open on one more partition, if `held`.
pub fn run(
    system: &System,
    promise: &Promise,
    value_bytes: usize,
    time: Duration,
    held: bool,
) -> Result<Latencies, PerfError> {
    let mut client = system.connect()?;
    let name = format!("perf-open-{}", now().0);
    let topic = topic::create(&mut client, &name, OTHERS + 1, &promise.settings())?;
    let mut open = None;
    if held {
        let mut producer = Producer::new(&topic, "perf-holder", GROUP)?;
        producer.write(OTHERS, &mut marked_batch(1, value_bytes, 1), 1)?;
        producer.settle()?;
        open = Some(producer);
    }
    let leaders = topic.leaders[..OTHERS as usize].to_vec();
    let others = Topic { leaders, ..topic.clone() };
    let load = LoadArgs {
        size: value_bytes,
        batch: 1,
        connections: 1,
        partitions: OTHERS,
        in_flight: 1,
        seconds: time,
        warm_up: Duration::from_millis(300),
        arrivals: Arrivals::Uniform,
        seed: 1,
        read_committed: true,
        traffic: None,
    };
    let measured =
        measure(&load, &others, Rate::PerSecond(rate(promise)), Acks::All, true, system.pids())?;
    measured.verify()?;
    // This fails unless the transaction was open all the time.
    open.map_or(Ok(()), |mut producer| producer.end(false))?;
    topic::delete(&mut client, &topic)?;
    let delivered = measured.delivered.expect("consumers were asked for");
    Ok(delivered.latencies)
}
