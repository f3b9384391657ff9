//! The summary of a run: its turns grouped by system, promise and load.

use std::collections::{BTreeMap, BTreeSet};

use crate::error::PerfError;
use crate::latency::{Latencies, median};
use crate::recording::{BatchRun, Point, Recording, Sweep, SystemFacts, Turn};
use crate::schedule::split_mix;

/// Number of bootstrap resamples for an interval.
const DRAWS: usize = 1_000;
/// If the hypervisor took more than this share, a turn measures the machine's neighbours. Such a
/// turn is left out if a quieter one measured the same.
pub const STOLEN_MAX: f64 = 0.05;

/// Everything that was measured of one system with one promise and one load.
pub struct Cell<'r> {
    /// Name of the system.
    pub system: &'r str,
    /// Name of the promise.
    pub promise: &'r str,
    /// How hard it was driven.
    pub point: Point,
    /// Each repetition.
    pub turns: Vec<&'r Turn>,
    /// Over all repetitions: from due (at the maximum: sent) to acknowledged.
    pub acknowledged: Latencies,
    /// From due to consumed.
    pub consumed: Latencies,
    /// The 90 % bootstrap interval of the p99 of `acknowledged`, in ns; only at the fixed rate.
    pub p99: (u64, u64),
    /// The medians of the single turns' [latencies](Cell::latencies), in ns.
    pub medians: Option<Spread>,
    /// The p99 of each of those turns, in ns.
    pub p99s: Option<Spread>,
}

/// The median and range of repeated measurements.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Spread {
    /// The middle one.
    pub median: f64,
    /// The least.
    pub min: f64,
    /// The greatest.
    pub max: f64,
}

impl Spread {
    /// The spread of `values`; `None` if there are none.
    pub fn of(values: &[f64]) -> Option<Spread> {
        let edge = |of: fn(f64, f64) -> f64| values.iter().copied().reduce(of);
        Some(Spread { median: median(values), min: edge(f64::min)?, max: edge(f64::max)? })
    }
}

impl Cell<'_> {
    /// The latencies that a writer waits for. A write with acks=0 has no acknowledgement, so it counts until a consumer has it.
    pub fn latencies(&self) -> &Latencies {
        if self.acknowledged.count() > 0 { &self.acknowledged } else { &self.consumed }
    }

    /// Records per second.
    pub fn rate(&self) -> Spread {
        self.spread(|turn| Some(turn.achieved)).expect("a cell has a turn")
    }

    /// Processor time of the broker for a request, in µs.
    pub fn broker_micros(&self) -> Option<Spread> {
        self.spread(|turn| turn.broker_micros)
    }

    /// One figure of each repetition; `None` if one does not have it.
    pub fn spread(&self, of: impl Fn(&Turn) -> Option<f64>) -> Option<Spread> {
        let values: Option<Vec<f64>> = self.turns.iter().map(|turn| of(turn)).collect();
        Spread::of(&values?)
    }

    /// The device's longest stall, in ns.
    pub fn device_stall(&self) -> Option<u64> {
        self.turns.iter().filter_map(|turn| turn.device_stall_nanos).max()
    }

    /// The load hosts that had no CPU time to spare in half of its turns or more.
    pub fn saturated_hosts(&self) -> BTreeSet<&str> {
        let saturated = || {
            let hosts = self.turns.iter().flat_map(|it| &it.workers).filter(|it| it.is_saturated());
            // Brokers that were started here are meant to keep the machine busy.
            let shared = self.turns.iter().flat_map(|it| &it.shared_machine);
            hosts.chain(shared.filter(|it| it.has_saturated_thread()))
        };
        let is_often =
            |host: &&str| saturated().filter(|it| it.host == *host).count() * 2 >= self.turns.len();
        saturated().map(|it| it.host.as_str()).filter(is_often).collect()
    }

    /// The words that follow its name in a table: none, unless its figures are spoilt.
    pub fn marks(&self) -> String {
        let saturated = if self.saturated() { " SATURATED" } else { "" };
        let limited = if self.saturated_hosts().is_empty() { "" } else { " LOAD-LIMITED" };
        let dropped = if self.dropped() > 0 { " DROPPED" } else { "" };
        format!(
            "{saturated}{limited}{dropped}{}",
            if self.is_degraded() { " DEGRADED" } else { "" }
        )
    }

    /// Whether the cluster lacked a broker or a replica after one of its turns.
    pub fn is_degraded(&self) -> bool {
        self.turns.iter().any(|it| it.degraded.is_some())
    }

    /// The requests that were sent with acks=0 and never stored.
    pub fn dropped(&self) -> u64 {
        self.turns.iter().map(|turn| turn.dropped).sum()
    }

    /// Whether it could not keep the rate in half of its turns or more.
    pub fn saturated(&self) -> bool {
        self.turns.iter().filter(|turn| turn.saturated()).count() * 2 >= self.turns.len()
    }
}

/// All cells of a run, in the order of its systems, promises and points.
pub fn cells(run: &Recording) -> Result<Vec<Cell<'_>>, PerfError> {
    cells_where(run, |_| true)
}

/// The cells of a run whose load `is_wanted`.
pub fn cells_where(
    run: &Recording,
    is_wanted: fn(Point) -> bool,
) -> Result<Vec<Cell<'_>>, PerfError> {
    let mut turns: BTreeMap<(usize, usize, Point), Vec<&Turn>> = BTreeMap::new();
    for turn in run.turns.iter().filter(|turn| is_wanted(turn.point)) {
        let system = run.systems.iter().position(|system| system.name == turn.system);
        let promise = run.promises.iter().position(|promise| promise.name == turn.promise);
        let (Some(system), Some(promise)) = (system, promise) else {
            let (system, promise) = (&turn.system, &turn.promise);
            let why = format!("a turn of {system} with {promise}, which the run does not know");
            return Err(PerfError::Wrong(why));
        };
        turns.entry((promise, system, turn.point)).or_default().push(turn);
    }
    turns.into_values().map(quiet).map(cell).collect()
}

/// The cells of one batch size, in the order of the run's systems.
pub fn batch_cells<'r>(run: &Recording, batch: &'r BatchRun) -> Result<Vec<Cell<'r>>, PerfError> {
    let turns = |system: &SystemFacts| {
        Vec::from_iter(batch.turns.iter().filter(|turn| turn.system == system.name))
    };
    run.systems.iter().map(turns).filter(|turns| !turns.is_empty()).map(quiet).map(cell).collect()
}

/// The median throughput of the device alone, in bytes per second.
pub fn device_limit(sweep: &Sweep) -> Option<f64> {
    let rates = Vec::from_iter(sweep.baselines.iter().map(|one| one.bytes_per_second));
    Spread::of(&rates).map(|rates| rates.median)
}

/// Those of `turns` that count.
fn quiet(turns: Vec<&Turn>) -> Vec<&Turn> {
    let quiet: Vec<_> = turns.iter().copied().filter(|turn| turn.stolen <= STOLEN_MAX).collect();
    if quiet.is_empty() { turns } else { quiet }
}

fn cell(turns: Vec<&Turn>) -> Result<Cell<'_>, PerfError> {
    let mut each = Vec::new();
    let mut each_consumed = Vec::new();
    for turn in &turns {
        each.extend(turn.acknowledged.as_ref().map(|a| a.decode()).transpose()?);
        each_consumed.extend(turn.consumed.as_ref().map(|it| it.decode()).transpose()?);
    }
    let [acknowledged, consumed] = [&each, &each_consumed].map(|turns| {
        let mut all = Latencies::new();
        turns.iter().for_each(|latencies| all.merge(latencies));
        all
    });
    let waited = if acknowledged.count() > 0 { &each } else { &each_consumed };
    let [medians, p99s] = [50.0, 99.0].map(|percent| {
        let sampled = waited.iter().filter(|it| it.count() > 0);
        Spread::of(&Vec::from_iter(sampled.map(|it| it.percentile(percent) as f64)))
    });
    let Turn { system, promise, point, .. } = turns[0];
    let p99 = interval(if *point == Point::Equal { &each } else { &[] }, 0.99);
    Ok(Cell { system, promise, point: *point, turns, acknowledged, consumed, p99, medians, p99s })
}

/// The interval of a quantile, from 5 % to 95 % of the draws. Each draw resamples whole turns with
/// replacement (a block bootstrap, since the requests of one turn are not independent).
pub fn interval(turns: &[Latencies], quantile: f64) -> (u64, u64) {
    let mut counts: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for (number, turn) in turns.iter().enumerate() {
        for step in turn.histogram().iter_recorded() {
            let count =
                counts.entry(step.value_iterated_to()).or_insert_with(|| vec![0; turns.len()]);
            count[number] += step.count_at_value();
        }
    }
    let mut random = 1;
    let mut draws: Vec<u64> = (0..if turns.is_empty() { 0 } else { DRAWS })
        .map(|_| {
            let mut weights = vec![0; turns.len()];
            for _ in turns {
                weights[(split_mix(&mut random) % turns.len() as u64) as usize] += 1;
            }
            drawn(&counts, turns, &weights, quantile)
        })
        .collect();
    draws.sort_unstable();
    let at = |share: f64| draws.get((draws.len() as f64 * share) as usize).copied().unwrap_or(0);
    (at(0.05), at(0.95))
}

fn drawn(
    counts: &BTreeMap<u64, Vec<u64>>,
    turns: &[Latencies],
    weights: &[u64],
    quantile: f64,
) -> u64 {
    let weigh = |(count, weight): (u64, &u64)| count * weight;
    let all: u64 = turns.iter().map(Latencies::count).zip(weights).map(weigh).sum();
    let wanted = (all as f64 * quantile).ceil() as u64;
    let mut seen = 0;
    for (value, counts) in counts {
        seen += counts.iter().copied().zip(weights).map(weigh).sum::<u64>();
        if seen >= wanted {
            return *value;
        }
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interval_is_as_wide_as_the_turns_differ() {
        let turn = |slow: u64| {
            let mut latencies = Latencies::new();
            (0..980).for_each(|_| latencies.record(100_000));
            (0..20).for_each(|_| latencies.record(slow * 1_000_000));
            latencies
        };
        let same = [turn(5), turn(5), turn(5)];
        let (low, high) = interval(&same, 0.99);
        assert!(low == high && low.abs_diff(5_000_000) < 5_000, "{low} {high}");
        let (low, high) = interval(&[turn(1), turn(5), turn(50)], 0.99);
        assert!(low < 5_100_000 && high > 40_000_000, "{low} {high}");
        assert_eq!(interval(&[], 0.99), (0, 0));
    }

    #[test]
    fn turns_that_the_hypervisor_disturbed_count_only_where_there_are_no_others() {
        let turn =
            |stolen| Turn { stolen, ..crate::recording::samples::peak("one", "acks=1", 1.0) };
        let (calm, loud, louder) = (turn(0.04), turn(0.06), turn(0.5));
        assert_eq!(quiet(vec![&loud, &calm, &louder]).len(), 1);
        assert_eq!(quiet(vec![&loud, &louder]).len(), 2);
    }

    #[test]
    fn a_spread_has_its_edges() {
        let spread = Spread::of(&[3.0, 1.0, 2.0]);
        assert_eq!(spread, Some(Spread { median: 2.0, min: 1.0, max: 3.0 }));
        assert_eq!(Spread::of(&[]), None);
    }
}
