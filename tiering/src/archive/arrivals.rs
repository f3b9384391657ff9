//! When the records that wait for their upload were committed. Pure.
//!
//! Their own timestamps cannot tell: a client chooses those.

use std::time::Duration;

use engine::ids::Offset;
use engine::time::Instant;

/// With more entries, neighbours are merged. Records then seem older than they are, never younger.
const ENTRIES_MAX: usize = 16;

/// Ends of runs of records, each with the time at which its first record was seen.
#[derive(Debug, Default)]
pub(super) struct Arrivals(Vec<(Offset, Instant)>);

impl Arrivals {
    /// The records from `frontier` up to `end` wait.
    pub(super) fn note(&mut self, frontier: Offset, end: Offset, now: Instant) {
        self.0.retain(|(until, _)| *until > frontier);
        if self.0.last().map_or(frontier, |last| last.0) >= end {
            return;
        }
        self.0.push((end, now));
        if self.0.len() > ENTRIES_MAX {
            let span = |at: &usize| self.0[at + 2].1.since(self.0[*at].1);
            let at = (0..self.0.len() - 2).min_by_key(span).expect("there are several");
            self.0[at].0 = self.0.remove(at + 1).0;
        }
    }

    /// For how long the record at `frontier` has waited.
    pub(super) fn waited(&self, frontier: Offset, now: Instant) -> Duration {
        self.0
            .iter()
            .find(|(until, _)| *until > frontier)
            .map_or(Duration::ZERO, |it| now.since(it.1))
    }
}

#[test]
fn no_record_seems_younger_than_it_is() {
    let (mut arrivals, at) =
        (Arrivals::default(), |second| Instant::ZERO.after(Duration::from_secs(second)));
    (0..1_000).for_each(|second| arrivals.note(Offset::ZERO, Offset::new(second + 1), at(second)));
    assert_eq!(arrivals.0.len(), ENTRIES_MAX);
    for offset in [0, 300, 999] {
        let waited = arrivals.waited(Offset::new(offset), at(1_000)).as_secs();
        assert!((1_000 - offset..=1_200 - offset).contains(&waited), "{offset}: {waited}");
    }
    assert_eq!(arrivals.waited(Offset::new(1_000), at(2_000)), Duration::ZERO);
}
