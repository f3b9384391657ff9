//! The conclusion with which a report opens: the cost of each ack mode, the lead of one system over another, the limit
//! of the peak, and the rates that keep `--p99`. Where the run supports no statement, it gives the reason instead.

use crate::acks::promise::label;
use crate::bound::{Bracket, offered};
use crate::recording::{Point, Recording};
use crate::summary::Cell;
use crate::tables::{find, time};
use crate::units;
use crate::warnings::worst_disturbance;
use words::list;

mod cost;
mod evidence;
mod lead;
mod limit;
#[cfg(test)]
mod tests;
mod words;

/// One paragraph of the conclusion.
pub struct Finding {
    /// The question that it answers, in a word or two.
    pub topic: &'static str,
    /// The answer, in whole sentences.
    pub text: String,
}

/// The conclusion of a run.
pub fn conclusion(run: &Recording, cells: &[Cell<'_>]) -> Vec<Finding> {
    if run.failure.is_some() {
        return vec![Finding {
            topic: "None",
            text: "The run ended early, so it supports no conclusion.".into(),
        }];
    }
    let mut all = Vec::from_iter(caution(run).map(|text| ("Caution", text)));
    all.extend(run.systems.iter().map(|system| ("Cost", cost::of(run, cells, &system.name))));
    all.extend(lead::all(run, cells).into_iter().map(|text| ("Lead", text)));
    all.push(("Limit", limit::all(run, cells)));
    if let Some(bound) = run.p99_bound_nanos {
        all.extend(
            run.systems.iter().map(|system| ("Bound", bounded(run, cells, &system.name, bound))),
        );
    }
    all.into_iter().map(|(topic, text)| Finding { topic, text }).collect()
}

/// The reasons to trust none of the run's figures.
fn caution(run: &Recording) -> Option<String> {
    let mut reasons = Vec::new();
    if run.is_debug() {
        reasons.push("this is a debug build");
    }
    if worst_disturbance(run).is_noisy() {
        reasons.push("other programs or the hypervisor took much of the machine");
    }
    (!reasons.is_empty()).then(|| {
        format!("This run supports no figure that you could quote, since {}.", list(&reasons))
    })
}

/// The highest rate at which each of a system's modes keeps `bound`.
fn bounded(run: &Recording, cells: &[Cell<'_>], system: &str, bound: u64) -> String {
    let (mut kept, mut others) = (Vec::new(), String::new());
    let mut exceeds_peak = false;
    for promise in run.promises_by_strength() {
        let (bracket, mode) =
            (Bracket::of(cells, system, &promise.name, bound), label(&promise.name));
        let rate = |cell| units::count(offered(cell));
        let peak = find(cells, system, &promise.name, Point::Max);
        exceeds_peak |=
            bracket.kept.zip(peak).is_some_and(|(kept, peak)| offered(kept) > peak.rate().max);
        match (bracket.kept, bracket.missed) {
            (Some(cell), Some(missed)) if missed.saturated_hosts().is_empty() => {
                kept.push(format!("{} records/s with {mode}", rate(cell)));
            }
            (Some(cell), _) => kept.push(format!("at least {} records/s with {mode}", rate(cell))),
            (None, Some(lowest)) if !bracket.is_unmeasured() => {
                let p99 = time(lowest.latencies(), 99.0);
                others += &format!(
                    " With {mode}, even {} records/s missed it, at a p99 of {p99}.",
                    rate(lowest)
                );
            }
            (None, _) => {
                others += &format!(" With {mode}, too few latencies were measured to tell.")
            }
        }
    }
    if exceeds_peak {
        others += " A rate here exceeds its mode's peak, which was measured earlier and with fewer requests in flight.";
    }
    let bound = units::time(bound);
    let doubt = evidence::of_system(run, cells, system)
        .map(|doubt| format!(" This is uncertain, since {doubt}."));
    match kept.is_empty() {
        true => format!("No rate was found at which {system} keeps a p99 of {bound}.{others}"),
        false => format!(
            "{system} keeps a p99 of {bound} up to {}.{others}{}",
            list(&kept),
            doubt.unwrap_or_default()
        ),
    }
}
