//! The bytes of a segment that may go to a socket without another look at them.
//!
//! A check holds only for the pages that were in the page cache. The kernel may drop those, and the device may give back
//! other bytes. So each read that goes to the device ends the checks of its pages.

use std::cell::{Cell, RefCell};
use std::ops::Range;

use crate::env::BLOCK_ALIGN;
use crate::mutants::{StoreMutant, is_active};

/// Beyond this many runs of read batches, the shortest is forgotten.
const READ_RUNS_MAX: usize = 16;

type Run = (u64, u64);

/// Positions in a segment whose checksums were true in the page cache, since the last round of
/// housekeeping. A run may begin or end inside a batch; only the batches that it holds whole count.
#[derive(Default)]
pub(crate) struct CheckedRanges {
    /// The newest run of appended batches.
    appended: Cell<Run>,
    /// Ascending, and no two touch.
    read: RefCell<Vec<Run>>,
}

impl CheckedRanges {
    pub(crate) fn on_append(&self, range: Range<u64>) {
        let (from, to) = self.appended.get();
        self.appended.set((if to == range.start { from } else { range.start }, range.end));
    }

    pub(crate) fn on_read(&self, range: Range<u64>) {
        let (from, to) = self.appended.get();
        if from <= range.start && range.end <= to {
            return;
        }
        let mut runs = self.read.borrow_mut();
        let touched = runs.partition_point(|run| run.1 < range.start)
            ..runs.partition_point(|run| run.0 <= range.end);
        let joined = runs[touched.clone()]
            .iter()
            .fold((range.start, range.end), |all, run| (all.0.min(run.0), all.1.max(run.1)));
        runs.splice(touched, [joined]);
        limit(&mut runs, joined);
    }

    /// The end of the run that holds `pos`.
    pub(crate) fn end_from(&self, pos: u64) -> Option<u64> {
        let (appended, read) = (self.appended.get(), self.read.borrow());
        let holding = read.iter().chain([&appended]).filter(|run| (run.0..run.1).contains(&pos));
        holding.map(|run| run.1).max()
    }

    /// Whether a byte of `range` counts as checked.
    pub(crate) fn has_any(&self, range: &Range<u64>) -> bool {
        overlaps(self.appended.get(), range)
            || self.read.borrow().iter().any(|&run| overlaps(run, range))
    }

    pub(crate) fn forget(&self) {
        self.appended.take();
        self.read.take();
    }

    /// The pages of `range` come from the device. The checks of all other pages still hold.
    pub(crate) fn forget_pages(&self, range: Range<u64>) {
        let page = BLOCK_ALIGN as u64;
        let pages = range.start / page * page..range.end.next_multiple_of(page);
        if !self.has_any(&pages) || is_active(StoreMutant::TrustReloaded) {
            return;
        }
        if overlaps(self.appended.get(), &pages) {
            self.appended.take();
        }
        let around = |(from, to): Run| [(from, to.min(pages.start)), (from.max(pages.end), to)];
        let mut runs: Vec<Run> =
            self.read.take().into_iter().flat_map(around).filter(|run| run.0 < run.1).collect();
        limit(&mut runs, (0, 0));
        self.read.replace(runs);
    }
}

fn overlaps((from, to): Run, range: &Range<u64>) -> bool {
    from < range.end && range.start < to
}

/// Drops the shortest run if there is one too many, but not the one that a reader is `growing`.
fn limit(runs: &mut Vec<Run>, growing: Run) {
    if runs.len() > READ_RUNS_MAX {
        let others = runs.iter().copied().filter(|&run| run != growing);
        let shortest = others.min_by_key(|run| run.1 - run.0);
        runs.retain(|&run| Some(run) != shortest);
    }
    assert!(runs.len() <= READ_RUNS_MAX);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::sim::{Random, Stream};

    const PAGE: u64 = BLOCK_ALIGN as u64;

    #[test]
    fn a_miss_costs_only_its_pages_until_they_are_read_again() {
        let checked = CheckedRanges::default();
        checked.on_read(0..10 * PAGE + 5);
        checked.forget_pages(10 * PAGE + 5..10 * PAGE + 66);
        assert_eq!(checked.end_from(0), Some(10 * PAGE));
        checked.on_read(10 * PAGE + 5..20 * PAGE);
        assert_eq!((checked.end_from(0), checked.end_from(10 * PAGE)), (Some(10 * PAGE), None));
        checked.on_read(9 * PAGE..10 * PAGE + 5);
        assert_eq!(checked.end_from(0), Some(20 * PAGE));
    }

    #[test]
    fn no_page_counts_that_was_not_read_since_its_miss() {
        for seed in 0..200 {
            let rng = Random::new(seed, Stream::Workload, 0);
            let (checked, mut model) = (CheckedRanges::default(), [false; 256]);
            for _ in 0..100 {
                let (from, is_read) = (rng.below(250), rng.below(3) > 0);
                let to = from + 1 + rng.below(5);
                match is_read {
                    true => checked.on_read(from * PAGE..to * PAGE),
                    false => checked.forget_pages(from * PAGE + 1..to * PAGE - 1),
                }
                model[from as usize..to as usize].fill(is_read);
                assert_eq!(checked.end_from(from * PAGE).is_some(), is_read, "seed {seed}");
                for page in 0..256 {
                    let end = checked.end_from(page * PAGE).map_or(page, |end| end / PAGE);
                    assert!(!model[page as usize..end as usize].contains(&false), "seed {seed}");
                }
            }
        }
    }
}
