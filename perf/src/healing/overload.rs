//! Counts elections while clients write as fast as they can, and one disk after another stalls.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use client::admin::{NewTopic, To};
use wire::metadata::MetadataRequest;

use super::{Args, Cluster, load};
use crate::cluster::nodes::{BROKERS, Nodes};
use crate::cluster::view;
use crate::error::PerfError;
use crate::produce::{Acks, measure};
use crate::report::{Report, verdict};
use crate::row;
use crate::scenario::loop_disk::LoopDisk;
use crate::topic::{self, Topic};
use crate::units::{self, Rate};

const NAME: &str = "overload";
const PARTITIONS: i32 = 12;
const STALL: Duration = Duration::from_secs(1);
const BETWEEN_STALLS: Duration = Duration::from_secs(2);
/// The length of one slice of load. Each is checked against the ends of the logs.
const SLICE: Duration = Duration::from_secs(20);

/// Runs the measurement.
pub fn run(args: &Args, cluster: &mut Cluster, report: &Report) -> Result<(), PerfError> {
    let (Cluster { nodes, disks }, is_over) = (cluster, AtomicBool::new(false));
    let topic = create(nodes)?;
    let (before, begun) = (epochs(nodes)?, Instant::now());
    let (bytes, stalls) = thread::scope(|scope| {
        let stalling = scope.spawn(|| stall(disks, &is_over));
        let written = write(&topic, args.seconds);
        is_over.store(true, Ordering::Relaxed);
        (written, stalling.join().expect("no stall panics"))
    });
    let (took, after) = (begun.elapsed(), epochs(nodes)?);
    let rows =
        ["of the active controller", "of partition leaders"].iter().zip(0..).map(|(what, at)| {
            let count = after[at] - before[at];
            row![what, count, format!("0 {}", verdict(count as f64, 0.0, false))]
        });
    let title = format!(
        "{:.0} s of acks=all as fast as possible ({} MB/s), with {} stalls of {STALL:?}",
        took.as_secs_f64(),
        units::megabytes(bytes? as f64 / took.as_secs_f64()),
        stalls?,
    );
    report.table(&title, &["elections", "count", "target"], rows.collect());
    Ok(())
}

/// A topic whose retention keeps the disks from filling.
fn create(nodes: &Nodes) -> Result<Topic, PerfError> {
    let configs = [("retention.bytes", "33554432"), ("segment.bytes", "33554432")];
    let configs = configs.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let wanted = NewTopic {
        name: NAME,
        partitions: Some(PARTITIONS),
        replication_factor: Some(3),
        configs: &configs,
    };
    nodes.admin(BROKERS[0]).create_topic(&wanted)?;
    let mut found = None;
    for broker in BROKERS {
        let mut client = nodes.connect(broker)?;
        found = Some(view::until("the leaders", || {
            Ok(topic::find(&mut client, NAME)?.filter(|it| it.leaders.len() == PARTITIONS as usize))
        })?);
    }
    Ok(found.expect("there are brokers"))
}

/// Returns the bytes that were acknowledged.
fn write(topic: &Topic, time: Duration) -> Result<u64, PerfError> {
    let (begun, mut bytes) = (Instant::now(), 0);
    while let Some(left) = time.checked_sub(begun.elapsed()) {
        let load = load(topic, 64, 16, left.clamp(STALL, SLICE));
        let measured = measure(&load, topic, Rate::Max, Acks::All, false, &[])?;
        measured.verify()?;
        bytes += measured.stored * measured.batch_bytes as u64;
    }
    Ok(bytes)
}

/// Returns the number of stalls.
fn stall(disks: &mut [LoopDisk], is_over: &AtomicBool) -> Result<usize, PerfError> {
    let mut count = 0;
    while !is_over.load(Ordering::Relaxed) {
        disks[count % disks.len()].freeze(STALL)?;
        count += 1;
        thread::sleep(BETWEEN_STALLS);
    }
    Ok(count)
}

/// The epoch of the quorum, and the sum of the topic's leader epochs.
fn epochs(nodes: &Nodes) -> Result<[i64; 2], PerfError> {
    let mut client = nodes.connect(BROKERS[0])?;
    let quorum = nodes.admin(BROKERS[0]).quorum_at(To::Any)?.epoch;
    let told = client.call(&MetadataRequest { topics: None, ..Default::default() })?;
    let mut leaders = 0;
    for topic in told.topics.iter().filter(|it| it.name.as_deref() == Some(NAME)) {
        leaders += topic.partitions.iter().map(|it| i64::from(it.leader_epoch)).sum::<i64>();
    }
    Ok([quorum.into(), leaders])
}
