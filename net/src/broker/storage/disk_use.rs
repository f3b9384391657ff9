//! The recent work of a log directory's disk, as rates.

use std::collections::VecDeque;
use std::time::Duration;

use engine::iosched::Totals;
use engine::time::Instant;

use crate::metrics::health::DiskUse;

/// The rates cover about this time. A log defers the writes of its segment for seconds.
const SPAN: Duration = Duration::from_secs(10);

/// The totals of a disk at some recent times, the oldest first.
#[derive(Default)]
pub(super) struct Samples(VecDeque<(Instant, Totals)>);

impl Samples {
    /// Adds a sample, and returns the rates since the oldest one.
    pub(super) fn add(&mut self, now: Instant, totals: Totals) -> Option<DiskUse> {
        while self.0.get(1).is_some_and(|(at, _)| now.since(*at) >= SPAN) {
            self.0.pop_front();
        }
        self.0.push_back((now, totals));
        let (then, before) = self.0.front().filter(|(then, _)| *then < now)?;
        let seconds = now.since(*then).as_secs_f64();
        let rate = |of: fn(&Totals) -> u64| ((of(&totals) - of(before)) as f64 / seconds) as u64;
        let busy = (totals.busy - before.busy).as_secs_f64() / seconds;
        Some(DiskUse {
            busy_percent: (100.0 * busy).round().min(100.0) as u8,
            appended_rate: rate(|it| it.appended_bytes),
            written_rate: rate(|it| it.segment_bytes + it.journal_bytes),
        })
    }
}

#[test]
fn the_rates_forget_an_earlier_load() {
    let (mut samples, mut totals) = (Samples::default(), Totals::default());
    let mut at = |second: u64| {
        if second <= 20 {
            totals.busy += Duration::from_millis(400);
            totals.appended_bytes += 100;
            totals.segment_bytes += 110;
            totals.journal_bytes += 90;
        }
        let rates = samples.add(Instant::ZERO.after(Duration::from_secs(second)), totals);
        rates.map(|it| (it.busy_percent, it.appended_rate, it.written_rate))
    };
    let all = Vec::from_iter((0..=30).map(&mut at));
    assert_eq!(
        [all[0], all[20], all[25], all[30]],
        [None, Some((40, 100, 200)), Some((20, 50, 100)), Some((0, 0, 0))]
    );
}
