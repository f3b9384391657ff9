//! Decides whether a run supports the claim that two figures differ.

use std::fmt;

use crate::figure::Metric;
use crate::recording::Recording;
use crate::summary::Cell;
use crate::tables::find;

/// With fewer turns on each side, two ranges lie apart too often by chance: one time in three with two turns.
const TURNS_MIN: usize = 3;

/// The reason why a difference is not established.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Doubt {
    FewSamples,
    Degraded,
    NotWarm,
    LoadLimited,
    Saturated,
    Dropped,
    FewTurns,
    Overlap,
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Doubt::FewSamples => "too few requests were timed",
            Doubt::Degraded => "a cluster was degraded",
            Doubt::NotWarm => "a system had not warmed up",
            Doubt::LoadLimited => "the load generator was saturated",
            Doubt::Saturated => "a system fell behind the fixed rate",
            Doubt::Dropped => "requests were dropped",
            Doubt::FewTurns => "fewer than three rounds were counted",
            Doubt::Overlap => "the ranges of the rounds overlap",
        })
    }
}

/// The values of a metric for two pairs of a system and a promise, if the run shows that they differ. `None`: the
/// metric's load was not part of the run.
pub fn difference(
    run: &Recording,
    cells: &[Cell<'_>],
    metric: Metric,
    sides: [(&str, &str); 2],
) -> Option<Result<[f64; 2], Doubt>> {
    let [one, other] = sides.map(|(system, promise)| find(cells, system, promise, metric.point()));
    let both = [one?, other?];
    let [Some(one), Some(other)] = both.map(|cell| metric.of(cell).filter(|it| it.value > 0.0))
    else {
        return Some(Err(Doubt::FewSamples));
    };
    let doubt = both.into_iter().filter_map(|cell| of_cell(run, cell)).min();
    let doubt = doubt.or(one.overlaps(&other).then_some(Doubt::Overlap));
    Some(doubt.map_or(Ok([one.value, other.value]), Err))
}

/// The gravest doubt that concerns a whole system, and not only one of its loads.
pub fn of_system(run: &Recording, cells: &[Cell<'_>], system: &str) -> Option<Doubt> {
    let own = cells.iter().filter(|cell| cell.system == system);
    if own.clone().any(Cell::is_degraded) {
        Some(Doubt::Degraded)
    } else if !run.is_warm(system) {
        Some(Doubt::NotWarm)
    } else {
        own.map(|cell| cell.turns.len()).all(|turns| turns < TURNS_MIN).then_some(Doubt::FewTurns)
    }
}

fn of_cell(run: &Recording, cell: &Cell<'_>) -> Option<Doubt> {
    let doubts = [
        (cell.is_degraded(), Doubt::Degraded),
        (!run.is_warm(cell.system), Doubt::NotWarm),
        (!cell.saturated_hosts().is_empty(), Doubt::LoadLimited),
        (cell.saturated(), Doubt::Saturated),
        (cell.dropped() > 0, Doubt::Dropped),
        (cell.turns.len() < TURNS_MIN, Doubt::FewTurns),
    ];
    doubts.into_iter().find_map(|(applies, doubt)| applies.then_some(doubt))
}
