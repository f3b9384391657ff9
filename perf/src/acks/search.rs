//! Measures the rates that the search of `--p99` asks for, for all systems and promises in turns.

use std::time::Duration;

use super::rounds::{Rounds, length_for};
use super::turns::{Bench, Plan};
use crate::bound::Bracket;
use crate::error::PerfError;
use crate::produce::Acks;
use crate::recording::Point;
use crate::summary::cells_where;
use crate::units::Rate;

/// The requests of all turns at one rate, so that ten lie beyond the p99.
const SAMPLES: u64 = 1_000;
/// The search goes down to so many requests per second.
const REQUESTS_PER_SECOND_MIN: f64 = 100.0;
/// It goes down to this share of the peak, if that is less.
const PEAK_SHARE_MIN: f64 = 0.1;
/// The most rates that are tried for one system and promise.
const STEPS_MAX: usize = 12;
/// A turn lasts so many times the bound, so that the bound itself is a small part of it.
const BOUNDS_PER_TURN: u32 = 20;
/// A turn is lengthened for that to at most so many times `--seconds`.
const LENGTHENING_MAX: u32 = 5;

/// Searches for each of `peaks`, which are plans with their peak rates. Each rate gets `count` turns.
pub fn run(
    bench: &mut Bench,
    rounds: &mut Rounds<'_>,
    peaks: &[(Plan, f64)],
    bound: Duration,
    count: usize,
) -> Result<(), PerfError> {
    let (batch, seconds) = (bench.load.batch as f64, bench.load.seconds);
    let shortest =
        bound.saturating_mul(BOUNDS_PER_TURN).clamp(seconds / 2, seconds * LENGTHENING_MAX);
    for _ in 0..STEPS_MAX {
        let cells = cells_where(&bench.recording, |point| matches!(point, Point::Rate(_)))?;
        let next = |(plan, peak): &(Plan, f64)| {
            let system = &bench.systems[plan.system].name;
            let bracket = Bracket::of(&cells, system, plan.promise.name, bound.as_nanos() as u64);
            let rate = bracket
                .next(*peak, (REQUESTS_PER_SECOND_MIN * batch).min(peak * PEAK_SHARE_MIN).ceil())?;
            let seconds = shortest.max(length_for(SAMPLES, count, rate as f64 / batch));
            Some((
                Plan { point: Point::Rate(rate), rate: Rate::PerSecond(rate as f64), ..*plan },
                seconds,
            ))
        };
        let has_latency =
            |(plan, _): &&(Plan, f64)| bench.consumes || plan.promise.acks != Acks::None;
        let plans = Vec::from_iter(peaks.iter().filter(has_latency).filter_map(next));
        rounds.progress.inc_length((plans.len() * count) as u64);
        rounds.take(bench, &plans, count)?;
    }
    Ok(())
}
