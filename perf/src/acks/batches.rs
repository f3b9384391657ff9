//! Peak throughput by batch size at the brokers' defaults, in turns with the device's own limit.

use std::time::Duration;

use indicatif::ProgressBar;

use super::promise::DEFAULTS;
use super::turns::{Bench, Plan, describe};
use crate::device::baseline;
use crate::error::PerfError;
use crate::produce::LoadArgs;
use crate::recording::{BatchRun, Point, Sweep};
use crate::schedule::shuffled;
use crate::template::marked_batch;
use crate::units::Rate;

/// The baseline syncs all it writes, so it has no page cache to fill before its rate is steady.
const BASELINE_MAX: Duration = Duration::from_secs(20);

/// Measures each system with batches of each of `sizes`, `rounds` times for `seconds`.
pub fn sweep(
    bench: &mut Bench,
    sizes: &[usize],
    rounds: usize,
    seconds: Duration,
    progress: &ProgressBar,
) -> Result<(), PerfError> {
    let batch = |size: &usize| {
        let records = (size / bench.load.size).max(1);
        let bytes = marked_batch(records, bench.load.size, bench.load.seed).len();
        BatchRun { records, bytes, turns: Vec::new() }
    };
    let mut batches: Vec<BatchRun> = sizes.iter().map(batch).collect();
    batches.dedup_by_key(|batch| batch.records);
    let systems = 0..bench.systems.len();
    let count = batches.len();
    let pairs = Vec::from_iter(systems.flat_map(|system| (0..count).map(move |at| (system, at))));
    let mut baselines = Vec::new();
    let mut random = bench.load.seed;
    for _ in 0..rounds {
        // The device of a broker that was already running is unknown.
        if bench.systems[0].device().is_some() {
            progress.set_message("the device alone");
            let dir = bench.systems[0].directory();
            baselines.push(baseline::measure(&dir, seconds.min(BASELINE_MAX), bench.budget)?);
        }
        for (system, at) in shuffled(pairs.clone(), &mut random) {
            let load = LoadArgs { batch: batches[at].records, seconds, ..bench.load.clone() };
            let plan = Plan { system, promise: DEFAULTS, point: Point::Max, rate: Rate::Max };
            let turn = bench.turn_without_consumer(&load, &plan)?;
            progress.set_message(describe(&turn));
            progress.inc(1);
            batches[at].turns.push(turn);
        }
    }
    bench.recording.sweeps.push(Sweep { seconds: seconds.as_secs_f64(), batches, baselines });
    Ok(())
}
