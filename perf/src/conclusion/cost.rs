//! The cost of each ack mode on one system, against the weakest mode that has an acknowledgement.

use std::collections::BTreeSet;

use super::evidence::difference;
use super::words::list;
use crate::acks::promise::label;
use crate::bound::offered;
use crate::figure::Metric;
use crate::recording::{Point, Recording};
use crate::summary::Cell;
use crate::tables::find;
use crate::units;

/// The mode whose latency counts until a consumer has the record, so that only its peak compares with the others.
const UNACKNOWLEDGED: &str = "acks=0";

pub fn of(run: &Recording, cells: &[Cell<'_>], system: &str) -> String {
    let mut promises = Vec::from_iter(run.promises_by_strength().into_iter().map(|it| &*it.name));
    if promises.is_empty() {
        return format!("Nothing was measured on {system}.");
    }
    let reference =
        promises.remove(promises.iter().position(|it| *it != UNACKNOWLEDGED).unwrap_or(0));
    let mut text =
        format!("On {system}, {} {}.", label(reference), figures(cells, system, reference));
    let (mut costs, mut doubts) = (Vec::new(), BTreeSet::new());
    for promise in promises {
        let mut changes = Vec::new();
        for metric in
            Metric::ALL.into_iter().filter(|it| promise != UNACKNOWLEDGED || *it == Metric::Peak)
        {
            match difference(run, cells, metric, [(system, reference), (system, promise)]) {
                Some(Ok([from, to])) => changes.push(change(metric, from, to)),
                Some(Err(doubt)) => _ = doubts.insert(doubt),
                None => {}
            }
        }
        if !changes.is_empty() {
            costs.push(format!("{} {}", label(promise), list(changes)));
        }
    }
    if !costs.is_empty() {
        text += &format!(" Against that, {}.", costs.join("; "));
    }
    if !doubts.is_empty() {
        let other = if costs.is_empty() { "" } else { "other " };
        text += &format!(
            " No {other}difference between the modes is established, since {}.",
            list(doubts)
        );
    }
    text
}

/// The figures of one mode, as the predicate of a sentence.
fn figures(cells: &[Cell<'_>], system: &str, promise: &str) -> String {
    let latency = find(cells, system, promise, Point::Equal).map(|cell| {
        let rate = units::count(offered(cell));
        let known = [Metric::Median, Metric::P99].into_iter().filter_map(|metric| {
            Some(format!("a {} of {}", metric.name(), metric.text(metric.of(cell)?.value)))
        });
        let until = if promise == UNACKNOWLEDGED { " until consumed" } else { "" };
        match list(known) {
            _ if cell.saturated() => {
                format!(
                    "falls behind {rate} records/s, of which it achieves {}",
                    units::count(cell.rate().median)
                )
            }
            known if known.is_empty() => {
                format!("keeps {rate} records/s, with no latency measured")
            }
            known => format!("has {known}{until} at {rate} records/s"),
        }
    });
    let peak = find(cells, system, promise, Point::Max).map(|cell| {
        let or_more = if cell.saturated_hosts().is_empty() { "" } else { " or more" };
        format!("peaks at {}{or_more}", Metric::Peak.text(cell.rate().median))
    });
    Vec::from_iter(latency.into_iter().chain(peak)).join(", and ")
}

fn change(metric: Metric, from: f64, to: f64) -> String {
    let (name, amount) = (metric.name(), (to - from).abs());
    match (metric, to > from) {
        (Metric::Peak, true) => format!("raises the peak by {:.0} %", amount / from * 100.0),
        (Metric::Peak, false) => format!("lowers the peak by {:.0} %", amount / from * 100.0),
        (_, true) => format!("adds {} to the {name}", metric.text(amount)),
        (_, false) => format!("takes {} off the {name}", metric.text(amount)),
    }
}
