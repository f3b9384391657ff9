//! `perf compare`: whether a later run is worse than an earlier one, beyond noise.
//!
//! Times on a shared machine differ by a third from hour to hour, whatever the broker does. So the
//! finest metric is the broker's processor time per request ÷ that of the client, which did the same work
//! in the same seconds on the same cores. All loads are evaluated together for it. Runs of different
//! versions of the load generator are compared by the broker's time alone.
//!
//! A broker that waits uses no processor time. So each peak, and each median and p99 at the fixed rate, is
//! compared too, with a wide margin and against the range of the earlier run's turns.

use std::path::PathBuf;

use crate::acks::promise::label;
use crate::error::PerfError;
use crate::figure::{Figure, Metric};
use crate::latency::median;
use crate::recording::{Point, Recording, Turn};
use crate::report::Report;
use crate::row;
use crate::summary::{Cell, cells};
use crate::tables::find;
use crate::units;
use crate::warnings::worst_disturbance;

/// Growth of the processor time for a request that is a regression.
const GROWTH_MAX: f64 = 0.08;
/// A peak or a median may be so many times worse without a change of the broker.
const MARGIN: f64 = 1.5;
/// The margin of a p99, which rests on few requests.
const P99_MARGIN: f64 = 2.0;

/// Options of `perf compare`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The earlier run: a run.json
    before: PathBuf,
    /// The later one
    after: PathBuf,
}

/// Runs it; a regression is an error.
pub fn run(args: &Args) -> Result<(), PerfError> {
    let (before, after) = (Recording::read(&args.before)?, Recording::read(&args.after)?);
    let comparison = compare(&before, &after)?;
    let title = match before.generator == after.generator {
        true => "Broker's processor time ÷ client's",
        false => "Broker's CPU µs per request (the load generators differ)",
    };
    let header = ["load", "before", "after", "processor time", "records/s", "p50", "p99"];
    Report::print(title, &header, comparison.rows.clone());
    comparison.cautions.iter().for_each(|it| println!("caution: {it}"));
    comparison.unchecked.iter().for_each(|it| println!("not compared: {it}"));
    comparison.doubts.iter().for_each(|it| println!("inconclusive: {it}"));
    println!("{}", comparison.verdict()?);
    Ok(())
}

/// The differences between two runs.
#[derive(Default)]
struct Comparison {
    /// A row for each load that both have.
    rows: Vec<Vec<String>>,
    /// The median of the loads' ratios of processor time, since a single load may have met a noisy minute.
    cost: Option<f64>,
    /// The figures that are worse beyond noise.
    regressions: Vec<String>,
    /// The figures that are worse by their margin, but not in enough of the turns; and those of a degraded cluster.
    doubts: Vec<String>,
    /// The warnings of the runs that bear on the compared figures.
    cautions: Vec<String>,
    /// The figures that cannot be compared, and why.
    unchecked: Vec<String>,
}

/// The change of one figure.
#[derive(Debug, PartialEq)]
enum Change {
    WithinMargin,
    Inconclusive,
    Worse,
}

fn change(metric: Metric, was: &Figure, is: &Figure) -> Change {
    let margin = if metric == Metric::P99 { P99_MARGIN } else { MARGIN };
    let is_beyond = |value, reference| metric.times_worse(value, reference) > margin;
    if !is_beyond(is.value, was.value) {
        Change::WithinMargin
    } else if !is.overlaps(was) || is_beyond(is.turns.median, metric.worst(was)) {
        Change::Worse
    } else {
        Change::Inconclusive
    }
}

fn compare(before: &Recording, after: &Recording) -> Result<Comparison, PerfError> {
    if before.load != after.load {
        return Err(PerfError::Usage(
            "the two runs have different loads: see `load` in their files".into(),
        ));
    }
    let (mut all, mut costs) = (Comparison::default(), Vec::new());
    for (which, run) in [("earlier", before), ("later", after)] {
        if worst_disturbance(run).is_noisy() {
            all.cautions.push(format!("the {which} run is NOISY"));
        }
        let cold = run.systems.iter().filter(|it| !run.is_warm(&it.name));
        all.cautions.extend(cold.map(|it| format!("{} is NOT WARM in the {which} run", it.name)));
        if let Some(why) = &run.failure {
            return Err(PerfError::Usage(format!("the {which} run is incomplete: {why}")));
        }
    }
    let cost: fn(&Cell<'_>) -> Option<f64> = match before.generator == after.generator {
        true => relative,
        false => |cell| Some(cell.broker_micros()?.median),
    };
    let (before, after) = (cells(before)?, cells(after)?);
    for old in &before {
        let name = format!("{}, {}, {}", old.system, label(old.promise), name(old.point));
        let Some(new) = find(&after, old.system, old.promise, old.point) else {
            if matches!(old.point, Point::Max | Point::Equal) {
                all.unchecked.push(format!("{name}: the later run lacks it"));
            }
            continue;
        };
        let both = [old, new];
        for (which, cell) in ["earlier", "later"].into_iter().zip(both) {
            // A cluster that lacks a replica has less to do.
            let said = if cell.is_degraded() { &mut all.doubts } else { &mut all.cautions };
            let marks = Some(cell.marks()).filter(|it| !it.is_empty());
            said.extend(marks.map(|marks| format!("{name} is{marks} in the {which} run")));
        }
        let ratio = |[was, is]: [Option<f64>; 2]| Some(is? / was?);
        let changed = |metric: Metric| ratio(both.map(|cell| Some(metric.of(cell)?.value)));
        let [was, is] = both.map(|cell| cost(cell).map_or("–".into(), units::three_digits));
        let mut row = row![name, was, is];
        let ratios = [ratio(both.map(cost))].into_iter().chain(Metric::ALL.map(changed));
        row.extend(ratios.map(|ratio| ratio.map_or("–".into(), percent)));
        all.rows.push(row);
        costs.extend(ratio(both.map(cost)));
        for metric in Metric::ALL.into_iter().filter(|it| it.point() == old.point) {
            all.add(&name, metric, old, new);
        }
    }
    if all.rows.is_empty() {
        return Err(PerfError::Usage(
            "the two runs have no system, promise and load in common".into(),
        ));
    } else if costs.is_empty() {
        all.unchecked.push("processor time: a run lacks it; give --pid or --metrics".into());
    } else {
        all.cost = Some(median(&costs));
    }
    Ok(all)
}

impl Comparison {
    /// Compares one figure of the load `name`.
    fn add(&mut self, name: &str, metric: Metric, old: &Cell<'_>, new: &Cell<'_>) {
        let subject = format!("{name}: the {}", metric.name());
        let (Some(was), Some(is)) = (metric.of(old), metric.of(new)) else {
            return self.unchecked.push(format!("{subject} has too few samples"));
        };
        let said =
            format!("{subject} went from {} to {}", metric.text(was.value), metric.text(is.value));
        let (was_offered, is_offered) = (old.turns[0].offered, new.turns[0].offered);
        match change(metric, &was, &is) {
            // A slower system gets a lower default rate, which does not excuse its latency.
            Change::Worse if is_offered <= was_offered => self.regressions.push(said),
            Change::Worse => {
                self.doubts.push(format!("{said}, at a higher rate; give both runs one --rate"))
            }
            Change::Inconclusive => {
                self.doubts.push(format!("{said}, but the ranges of the turns overlap"))
            }
            Change::WithinMargin if is_offered < was_offered => {
                self.unchecked.push(format!(
                    "{subject} was measured at a lower rate; give both runs one --rate"
                ));
            }
            Change::WithinMargin => {}
        }
    }

    /// The last line. A regression is an error.
    fn verdict(&self) -> Result<String, PerfError> {
        let cost = self.cost.map(|it| format!("processor time for a request: {}", percent(it)));
        let costlier = cost.iter().filter(|_| self.cost > Some(1.0 + GROWTH_MAX));
        let worse =
            Vec::from_iter(costlier.chain(&self.regressions).map(|it| format!("REGRESSION: {it}")));
        if !worse.is_empty() {
            return Err(PerfError::Wrong(worse.join("\nperf: ")));
        }
        let verdict = match (&self.doubts[..], &self.unchecked[..]) {
            ([], []) => "no regression",
            ([], _) => "no regression in what was compared",
            _ => "INCONCLUSIVE, so measure again on a quiet machine and a whole cluster",
        };
        Ok(cost.map_or(verdict.into(), |cost| format!("{verdict}: {cost}")))
    }
}

fn percent(ratio: f64) -> String {
    format!("{:+.0} %", (ratio - 1.0) * 100.0)
}

fn name(point: Point) -> String {
    match point {
        Point::Max => "maximum".into(),
        Point::Equal => "equal rate".into(),
        Point::Percent(percent) => format!("{percent} %"),
        Point::Rate(rate) => format!("{rate} records/s"),
    }
}

/// The broker's processor time ÷ the client's, for the middle turn.
fn relative(cell: &Cell<'_>) -> Option<f64> {
    let of = |turn: &&Turn| Some(turn.broker_micros? / turn.client_micros);
    let all: Option<Vec<f64>> = cell.turns.iter().map(of).collect();
    all.map(|all| median(&all)).filter(|middle| *middle > 0.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recording::samples::{fixed, peak, run};

    fn with_p99s(p99s: &[f64]) -> Recording {
        run(p99s.iter().map(|p99| fixed("a", "acks=1", 1.0, *p99)))
    }

    fn verdict(before: &Recording, after: &Recording) -> Result<String, String> {
        compare(before, after).and_then(|it| it.verdict()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_longer_p99_at_the_same_processor_time_is_a_regression() {
        let calm = with_p99s(&[10.0, 12.0, 13.0]);
        let said =
            "REGRESSION: a, acks=1 unsynced, equal rate: the p99 went from 12.0 ms to 300 ms";
        let before = with_p99s(&[12.0]);
        assert_eq!(verdict(&before, &with_p99s(&[300.0])), Err(said.into()));
        assert!(verdict(&calm, &with_p99s(&[290.0, 300.0, 310.0])).is_err());
        assert!(
            verdict(&calm, &with_p99s(&[11.0, 300.0, 310.0])).is_err(),
            "one calm turn hides nothing"
        );
    }

    #[test]
    fn noise_is_no_regression_and_one_slow_turn_is_not_passed_as_none() {
        let calm = with_p99s(&[10.0, 12.0, 13.0]);
        let same = Ok("no regression: processor time for a request: +0 %".into());
        assert_eq!(verdict(&calm, &with_p99s(&[15.0, 16.0, 17.0])), same);
        assert_eq!(verdict(&calm, &with_p99s(&[1.0, 2.0, 3.0])), same);
        assert!(
            verdict(&calm, &with_p99s(&[11.0, 12.0, 300.0])).unwrap().starts_with("INCONCLUSIVE")
        );
    }

    #[test]
    fn a_halved_peak_is_a_regression_also_without_processor_times() {
        let at = |rate| run([Turn { broker_micros: None, ..peak("a", "acks=1", rate) }]);
        assert!(
            verdict(&at(2e3), &at(1e3))
                .unwrap_err()
                .ends_with("2,000 records/s to 1,000 records/s")
        );
        assert_eq!(verdict(&at(1e3), &at(2e3)), Ok("no regression in what was compared".into()));
    }

    #[test]
    fn a_degraded_run_does_not_pass() {
        let whole = fixed("a", "acks=1", 1.0, 2.0);
        let degraded = Turn { degraded: Some("broker 3 is down".into()), ..whole.clone() };
        let comparison = compare(&run([whole]), &run([degraded])).unwrap();
        assert_eq!(
            comparison.doubts,
            ["a, acks=1 unsynced, equal rate is DEGRADED in the later run"]
        );
        assert!(comparison.verdict().unwrap().starts_with("INCONCLUSIVE"));
    }

    #[test]
    fn more_processor_time_is_a_regression() {
        let at = |micros| run([Turn { broker_micros: Some(micros), ..peak("a", "acks=1", 1e3) }]);
        assert_eq!(
            verdict(&at(10.0), &at(11.0)),
            Err("REGRESSION: processor time for a request: +10 %".into())
        );
        assert!(verdict(&at(10.0), &at(10.5)).is_ok());
    }

    #[test]
    fn a_run_that_ended_early_does_not_pass() {
        let failed = Recording { failure: Some("it hung".into()), ..with_p99s(&[1.0]) };
        assert_eq!(
            verdict(&with_p99s(&[1.0]), &failed),
            Err("the later run is incomplete: it hung".into())
        );
    }
}
