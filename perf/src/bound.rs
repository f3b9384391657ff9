//! The search of `--p99`: which rates keep a bound on the p99, and which rate to try next.
//!
//! The search narrows a bracket between the highest rate that kept the bound and the lowest that missed it. The peak is
//! only its first guess: a schedule has more requests in flight than the peak's turns, and so may exceed it.

use crate::recording::Point;
use crate::summary::Cell;

/// The search ends when the missed rate is at most so many times the kept one.
const RESOLUTION: f64 = 1.1;
/// The share of the peak that is tried first.
const FIRST_SHARE: f64 = 0.7;
/// Until a rate misses the bound, the next is so many times higher.
const STEP_UP: f64 = 1.5;
/// Until a rate keeps the bound, the next is so many times lower.
const STEP_DOWN: f64 = 4.0;
/// A rate counts only if the middle turn achieved this share of it. A short turn can end before its backlog exceeds the bound.
const ACHIEVED_MIN: f64 = 0.95;

/// The two rates of one system and promise between which the bound is crossed.
pub struct Bracket<'c, 'r> {
    /// The highest rate that kept the bound.
    pub kept: Option<&'c Cell<'r>>,
    /// The lowest rate above that, which missed it.
    pub missed: Option<&'c Cell<'r>>,
}

/// The records per second that were due in a cell.
pub fn offered(cell: &Cell<'_>) -> f64 {
    cell.turns[0].offered.unwrap_or(0.0)
}

/// Whether the requests of all its turns together keep `bound`, in ns.
fn keeps(cell: &Cell<'_>, bound: u64) -> bool {
    let is_sustained = cell.rate().median >= offered(cell) * ACHIEVED_MIN && cell.dropped() == 0;
    is_sustained && cell.latencies().known(99.0).is_some_and(|p99| p99 <= bound)
}

impl<'c, 'r> Bracket<'c, 'r> {
    /// The bracket of a system and a promise for `bound`, in ns. `cells` ascend by rate.
    pub fn of(cells: &'c [Cell<'r>], system: &str, promise: &str, bound: u64) -> Bracket<'c, 'r> {
        let is_tried = |cell: &&Cell<'_>| {
            cell.system == system && cell.promise == promise && matches!(cell.point, Point::Rate(_))
        };
        let tried = Vec::from_iter(cells.iter().filter(is_tried));
        let highest = tried.iter().rposition(|cell| keeps(cell, bound));
        let missed = tried.get(highest.map_or(0, |at| at + 1)).copied();
        Bracket { kept: highest.map(|at| tried[at]), missed }
    }

    /// Whether it has no latencies to go by, as with acks=0 and no consumer.
    pub fn is_unmeasured(&self) -> bool {
        self.kept.is_none() && self.missed.is_none_or(|cell| cell.latencies().known(99.0).is_none())
    }

    /// The next rate to try, in whole records per second; `None` when the search has ended. It goes down to `floor`.
    pub fn next(&self, peak: f64, floor: f64) -> Option<u64> {
        let rate = match (self.kept.map(offered), self.missed.map(offered)) {
            (None, None) => peak * FIRST_SHARE,
            (Some(kept), None) => kept * STEP_UP,
            (None, Some(missed)) if missed > floor => (missed / STEP_DOWN).max(floor),
            (Some(kept), Some(missed)) if missed > (kept * RESOLUTION).max(kept + 2.0) => {
                (kept * missed).sqrt()
            }
            _ => return None,
        };
        Some(rate.ceil() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recording::Turn;
    use crate::recording::samples::{run, tried};
    use crate::summary::cells;

    /// The bracket for 5 ms on a system with a peak of 100,000 records/s, and the number of rates that were tried.
    fn search(turn_at: impl Fn(u64) -> Turn) -> ([Option<f64>; 2], usize) {
        let mut turns = Vec::new();
        loop {
            let run = run(turns.clone());
            let cells = cells(&run).unwrap();
            let bracket = Bracket::of(&cells, "a", "acks=1", 5_000_000);
            match bracket.next(1e5, 1e3) {
                Some(rate) => turns.push(turn_at(rate)),
                None => {
                    return ([bracket.kept, bracket.missed].map(|it| it.map(offered)), turns.len());
                }
            }
        }
    }

    #[test]
    fn the_highest_rate_is_found_to_a_tenth_below_and_above_the_peak() {
        for knee in [1_000, 7_300, 69_999, 95_000, 240_000] {
            let (found, steps) =
                search(|rate| tried("a", "acks=1", rate, if rate <= knee { 4.9 } else { 5.1 }));
            let [kept, missed] = found.map(|rate| rate.expect("both exist"));
            assert!(
                kept <= knee as f64 && missed > knee as f64 && missed <= kept * 1.1,
                "{knee}: {found:?}"
            );
            assert!(steps <= 8, "{knee}: {steps}");
        }
    }

    #[test]
    fn a_bound_that_no_rate_keeps_ends_the_search_at_the_floor() {
        assert_eq!(search(|rate| tried("a", "acks=1", rate, 6.0)), ([None, Some(1e3)], 5));
    }

    #[test]
    fn a_rate_that_was_not_achieved_does_not_count_however_short_its_latencies() {
        let capped =
            |rate| Turn { achieved: (rate as f64).min(5e4), ..tried("a", "acks=1", rate, 1.0) };
        let kept = search(capped).0[0].expect("low rates are kept");
        assert!((47_000.0..53_000.0).contains(&kept), "{kept}");
    }
}
