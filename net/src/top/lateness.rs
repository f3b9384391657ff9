//! The part of the time in which a follower or a disk is *late*: it has kept some batch waiting for [`LATE_MIN`] or longer.
//!
//! One stall says little, and is over when an operator looks. So the figure is the part that three of the last six windows reach.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use engine::ids::BrokerId;
use engine::time::Instant;

use super::trace::Cause;
use super::windows::Windows;

/// The shortest wait that counts.
const LATE_MIN: Duration = Duration::from_millis(100);
const WINDOW: Duration = Duration::from_secs(5);
const WINDOWS: u32 = 6;
const LATE_WINDOWS_MIN: usize = 3;
/// So many of the shard's own stalls are remembered.
const STALLS_MAX: usize = 16;

struct Late {
    /// The end of the counted time. The waits of many batches overlap.
    until: Instant,
    windows: Windows<Duration, { WINDOWS as usize + 1 }>,
}

/// The followers and disks that one shard has found late.
#[derive(Default)]
pub(crate) struct Lateness {
    late: BTreeMap<Cause, Late>,
    /// The running total of the shard's own stalls.
    stalled: Duration,
    /// The last of them, each with the time at which it was noticed.
    stalls: VecDeque<(Instant, Duration)>,
}

impl Lateness {
    /// Takes the running total of the shard's own [stalls](engine::env::Env::stalled).
    #[inline]
    pub(crate) fn on_stalled(&mut self, total: Duration, now: Instant) {
        if total > self.stalled {
            if self.stalls.len() == STALLS_MAX {
                self.stalls.pop_front();
            }
            self.stalls.push_back((now, total - std::mem::replace(&mut self.stalled, total)));
        }
    }

    /// Notes that a follower has lacked records in this time. It cannot have got them while the shard itself has stalled.
    #[inline]
    pub(crate) fn on_behind(&mut self, follower: BrokerId, from: Instant, to: Instant) {
        if to >= from.after(LATE_MIN) {
            let own = self.stalls.iter().filter(|(at, _)| *at > from).map(|(_, length)| *length);
            self.on_wait(Cause::Follower(follower), from.after(own.sum()), to);
        }
    }

    /// Notes that a batch has waited for a follower or a disk in this time.
    #[inline]
    pub(crate) fn on_wait(&mut self, cause: Cause, from: Instant, to: Instant) {
        if to >= from.after(LATE_MIN) {
            self.count(cause, from, to);
        }
    }

    #[cold]
    fn count(&mut self, cause: Cause, from: Instant, to: Instant) {
        let new = || Late { until: from, windows: Windows::new(WINDOW) };
        let late = self.late.entry(cause).or_insert_with(new);
        if let Some(sum) = late.windows.at(to) {
            *sum += to.since(late.until.max(from));
        }
        late.until = late.until.max(to);
    }

    /// The percentage of each one that is late. It forgets those that have not been for all windows.
    pub(crate) fn percents(&mut self, now: Instant) -> Vec<(Cause, u8)> {
        self.late.retain(|_, late| now.since(late.until) < WINDOW * (WINDOWS + 1));
        let percent = |(cause, late): (&Cause, &Late)| {
            let mut sums = Vec::from_iter(late.windows.before(now, WINDOWS));
            sums.sort_unstable();
            let sum = sums.into_iter().nth_back(LATE_WINDOWS_MIN - 1)?;
            Some((*cause, (100 * sum.as_micros() / WINDOW.as_micros()).min(100) as u8))
        };
        self.late.iter().filter_map(percent).filter(|(_, percent)| *percent > 0).collect()
    }
}
