//! The effect of a scrub on producers, and the bytes that the repair of one flipped bit copies.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use super::{Args, Cluster, load};
use crate::cluster::nodes::BROKERS;
use crate::cluster::view;
use crate::error::{PerfError, named};
use crate::latency::Latencies;
use crate::produce::{Acks, latency_header, latency_row, measure};
use crate::report::{Report, verdict};
use crate::row;
use crate::topic::Topic;
use crate::units::{self, Rate};

/// Producers' p90 during a scrub ÷ without.
const TARGET_EFFECT: f64 = 1.5;
const TARGET_BYTES: u64 = 16 << 20;
/// Records per second of the producers beside the scrub, each a request.
const RATE: f64 = 2_000.0;
const SLICE: Duration = Duration::from_secs(2);
/// Slices before and during each scrub, at most.
const SLICES: usize = 4;

/// Runs the measurement.
pub fn run(
    args: &Args,
    cluster: &mut Cluster,
    topic: &Topic,
    report: &Report,
) -> Result<(), PerfError> {
    let topic = &cluster.settle(topic)?;
    let large = view::create(&cluster.nodes, "large", &view::spread(1))?;
    let mut bytes = 0;
    while bytes < args.bytes as u64 {
        let load = load(&large, 64, 8, Duration::from_millis(300));
        let measured = measure(&load, &large, Rate::Max, Acks::All, false, &[])?;
        measured.verify()?;
        bytes += measured.stored * measured.batch_bytes as u64;
    }
    scrubs(args, cluster, topic, report)?;
    // Its leader gets the flipped bit.
    let victim = BROKERS[0];
    cluster.nodes.stop(victim)?;
    flip(&cluster.disk(victim).path().join("data").join(large.id.to_string()).join("0"))?;
    cluster.nodes.revive(victim)?;
    cluster.settle(&large)?;
    cluster.start_scrub(victim)?;
    let health = view::until("the repair", || {
        std::thread::sleep(Duration::from_millis(100));
        Ok(Some(cluster.health(victim)?).filter(|it| !it.is_scrubbing && it.is_well))
    })?;
    if health.repairs != 1 {
        return Err(PerfError::Wrong(format!("{} repairs of one flipped bit", health.repairs)));
    }
    let met = verdict(health.repair_bytes as f64, TARGET_BYTES as f64, false);
    report.table(
        "The repair of one flipped bit, in batches of 64 KiB",
        &["partition", "copied", "target"],
        vec![row![
            units::size(bytes),
            units::size(health.repair_bytes.cast_unsigned()),
            format!("≤ {} {met}", units::size(TARGET_BYTES))
        ]],
    );
    Ok(())
}

fn scrubs(args: &Args, cluster: &Cluster, topic: &Topic, report: &Report) -> Result<(), PerfError> {
    let slice = || -> Result<Latencies, PerfError> {
        let load = load(topic, 1, 1, SLICE);
        let measured = measure(&load, topic, Rate::PerSecond(RATE), Acks::All, false, &[])?;
        measured.verify()?;
        Ok(measured.outcome.timings.response)
    };
    let scrubbing = || -> Result<usize, PerfError> {
        BROKERS.iter().map(|id| Ok(usize::from(cluster.health(*id)?.is_scrubbing))).sum()
    };
    // The load before has left data to flush.
    (0..SLICES).try_for_each(|_| slice().map(drop))?;
    let (mut without, mut during) = (Latencies::new(), Latencies::new());
    for _ in 0..args.rounds {
        for _ in 0..SLICES {
            without.merge(&slice()?);
        }
        BROKERS.into_iter().try_for_each(|id| cluster.start_scrub(id))?;
        for _ in 0..SLICES {
            let latencies = slice()?;
            if scrubbing()? == BROKERS.len() {
                during.merge(&latencies);
            }
        }
        view::until("the end of the scrub", || {
            std::thread::sleep(Duration::from_millis(100));
            Ok((scrubbing()? == 0).then_some(()))
        })?;
    }
    if during.count() == 0 {
        return Err(PerfError::Usage(
            "the scrub ends too soon to be measured: raise --bytes".into(),
        ));
    }
    let effect = during.percentile(90.0) as f64 / without.percentile(90.0).max(1) as f64;
    let (mut header, mut rows) = (
        latency_header("due → ack"),
        vec![
            latency_row("without a scrub", &without),
            latency_row("while all three scrub", &during),
        ],
    );
    header.push("target");
    rows[0].push("–".into());
    let met = verdict(effect, TARGET_EFFECT, false);
    rows[1].push(format!("p90 × {} (≤ {TARGET_EFFECT}) {met}", units::three_digits(effect)));
    report.table(&format!("{} writes/s of 1 KiB, acks=all", units::count(RATE)), &header, rows);
    Ok(())
}

/// Flips a bit in the middle of a partition's first segment.
fn flip(dir: &Path) -> Result<(), PerfError> {
    let path = dir.join(format!("{:020}.log", 0));
    let flip = || {
        let (file, mut byte) = (OpenOptions::new().read(true).write(true).open(&path)?, [0]);
        let at = fs::metadata(&path)?.len() / 2;
        file.read_exact_at(&mut byte, at)?;
        file.write_all_at(&[byte[0] ^ 1], at)?;
        file.sync_all()
    };
    flip().map_err(named("flipping a bit of", &path))
}
