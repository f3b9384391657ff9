//! The window of a share group on one partition: the state of each record from the oldest unfinished one to the
//! newest that was delivered. Its memory follows the window, not the backlog.
//!
//! ```text
//!             acquire            accept, gap
//! Available ──────────► Acquired ───────────────────────────────► Finished
//!     ▲                  │    │                                      ▲
//!     └─ release, expiry ┘    └─ reject, last try ─► Archiving ─ dead letter
//! ```
//!
//! The window changes at once, and each change that must be stored raises its *version*. Its owner sends
//! [`Window::unsaved`] to the coordinator, and reports back with [`Window::on_saved`]. An acknowledgement is
//! confirmed when its version is saved, so all that arrive during one write share the next.
//!
//! Locks are not stored: the next leader finds those records available, and the try in progress uncounted.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use engine::mutants::is_active;
use engine::time::Instant;

use super::Mutant;

mod acknowledge;
mod acquire;
mod snapshot;

pub use acknowledge::{Acknowledgements, Answer, Refusal};
pub use acquire::{Acquired, Acquisition, Batch, BatchKind, Demand};
pub use snapshot::{Save, Snapshot, StoredRun, StoredState};

/// A group's settings for its windows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// How long a member may hold a record.
    pub lock: Duration,
    /// How often a record is delivered at most.
    pub deliveries_max: u16,
    /// No further batch is delivered this many offsets behind the start.
    pub record_locks: u64,
    /// Whether aborted records are skipped.
    pub is_read_committed: bool,
    /// Whether locks may be renewed.
    pub may_renew: bool,
    /// Whether archived records get a dead letter.
    pub has_dead_letters: bool,
}

/// Why a record is archived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A member has rejected it.
    Rejected,
    /// It has used up its deliveries.
    Undeliverable,
}

/// The state of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// It waits for a member.
    Available,
    /// A member holds it.
    Acquired {
        /// The member's id.
        member: Arc<str>,
        /// The end of the lock.
        until: Instant,
    },
    /// It waits for its dead letter.
    Archiving {
        /// The reason.
        cause: Cause,
        /// The letter may be written once this version is saved.
        version: u64,
    },
    /// It is accepted or archived, or there is no record at this offset.
    Finished,
}

/// The state and the delivery count of some neighbouring records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Their state.
    pub state: State,
    /// How often they were delivered, with the try in progress.
    pub deliveries: u16,
}

const FINISHED: Entry = Entry { state: State::Finished, deliveries: 0 };

/// How many records have had each fate in a window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Deliveries, repeated ones included.
    pub delivered: u64,
    /// Deliveries after the first.
    pub redelivered: u64,
    /// Accepted records.
    pub accepted: u64,
    /// Records that were released, or whose member has disconnected.
    pub released: u64,
    /// Rejected records.
    pub rejected: u64,
    /// Records whose lock has expired.
    pub expired: u64,
    /// Records that have used up their deliveries.
    pub undeliverable: u64,
}

/// Neighbouring records whose dead letters are due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetters {
    /// Their offsets.
    pub offsets: Range<u64>,
    /// How often they were delivered.
    pub deliveries: u16,
    /// Why they are archived.
    pub cause: Cause,
}

/// The window.
#[derive(Debug)]
pub struct Window {
    start: u64,
    /// Each run begins where the one before ends, and has its exclusive end here. The first is not finished.
    runs: Vec<(u64, Entry)>,
    state_epoch: i64,
    version: u64,
    saved: u64,
    /// Nothing is lent until this version is saved.
    lends_from: u64,
    counts: Counts,
}

impl Entry {
    /// Archives records. `version` is the one that will store this.
    fn archive(&mut self, cause: Cause, rules: &Rules, version: u64) {
        match rules.has_dead_letters {
            true => self.state = State::Archiving { cause, version },
            false => *self = FINISHED,
        }
    }

    /// Ends a try without success. Returns whether that was the last one.
    fn take_back(&mut self, rules: &Rules, version: u64) -> bool {
        self.state = State::Available;
        let was_last = self.deliveries >= rules.deliveries_max;
        if was_last {
            self.archive(Cause::Undeliverable, rules, version);
        }
        was_last
    }

    fn is_held_by(&self, holder: &str) -> bool {
        matches!(&self.state, State::Acquired { member, .. } if **member == *holder)
    }
}

impl Window {
    /// The oldest unfinished offset.
    pub fn start(&self) -> u64 {
        self.start
    }

    /// The first offset that was never delivered.
    pub fn end(&self) -> u64 {
        self.runs.last().map_or(self.start, |(end, _)| *end)
    }

    /// The records from the start to the end, in runs.
    pub fn runs(&self) -> impl Iterator<Item = (Range<u64>, &Entry)> {
        self.runs_from(self.start)
    }

    /// The runs from the one that holds `offset` on.
    fn runs_from(&self, offset: u64) -> impl Iterator<Item = (Range<u64>, &Entry)> {
        let (before, rest) =
            self.runs.split_at(self.runs.partition_point(|(end, _)| *end <= offset));
        let first = before.last().map_or(self.start, |(end, _)| *end);
        rest.iter()
            .scan(first, |first, (end, entry)| Some((std::mem::replace(first, *end)..*end, entry)))
    }

    /// The fates of its records since it was opened.
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// How many records members hold.
    pub fn acquired(&self) -> u64 {
        let held = self.runs().filter(|(_, entry)| matches!(entry.state, State::Acquired { .. }));
        held.map(|(offsets, _)| offsets.end - offsets.start).sum()
    }

    /// Whether it takes no further record until its first one is finished.
    pub fn is_full(&self, rules: &Rules) -> bool {
        self.end() - self.start >= rules.record_locks
    }

    /// Whether dropping it would lose nothing.
    pub fn is_at_rest(&self) -> bool {
        let is_idle = |entry: &Entry| matches!(entry.state, State::Available | State::Finished);
        self.saved == self.version && self.runs.iter().all(|(_, entry)| is_idle(entry))
    }

    /// When the next lock expires.
    pub fn deadline(&self) -> Option<Instant> {
        let locks = self.runs.iter().filter_map(|(_, entry)| match entry.state {
            State::Acquired { until, .. } => Some(until),
            _ => None,
        });
        locks.min()
    }

    /// Takes back the records whose locks have expired.
    pub fn expire(&mut self, rules: &Rules, now: Instant) {
        let is_due =
            |entry: &Entry| matches!(entry.state, State::Acquired { until, .. } if until <= now);
        self.counts.expired += self.take_back_all(rules, is_due, true);
    }

    /// Takes back all records of a member whose session has ended.
    pub fn release_all(&mut self, member: &str, rules: &Rules) {
        let counts = !is_active(Mutant::DisconnectionIsFree);
        self.counts.released += self.take_back_all(rules, |entry| entry.is_held_by(member), counts);
    }

    /// Returns how many records it has taken back.
    fn take_back_all(
        &mut self,
        rules: &Rules,
        is_due: impl Fn(&Entry) -> bool,
        counts: bool,
    ) -> u64 {
        let due = self.runs().filter(|(_, entry)| is_due(entry));
        let due: Vec<_> = due.map(|(offsets, _)| (offsets, ())).collect();
        if due.is_empty() {
            return 0;
        }
        self.version += 1;
        let (version, mut undeliverable) = (self.version, 0);
        self.rewrite(&due, |entry, count, ()| {
            entry.deliveries -= u16::from(!counts);
            undeliverable += if entry.take_back(rules, version) { count } else { 0 };
        });
        self.counts.undeliverable += undeliverable;
        due.iter().map(|(offsets, ())| offsets.end - offsets.start).sum()
    }

    /// Finishes the available records that retention has removed. Members may still acknowledge those that they hold.
    pub fn on_log_start(&mut self, log_start: u64) {
        let is_available = |(offsets, entry): (Range<u64>, &Entry)| {
            offsets.start < log_start && entry.state == State::Available
        };
        if log_start <= self.start || self.end() >= log_start && !self.runs().any(is_available) {
            return;
        }
        self.extend_to(log_start);
        self.version += 1;
        self.rewrite(&[(0..log_start, ())], |entry, _, ()| {
            if entry.state == State::Available {
                *entry = FINISHED;
            }
        });
    }

    /// The records whose archiving is stored, and whose dead letters are not written yet.
    pub fn dead_letters(&self) -> impl Iterator<Item = DeadLetters> {
        let is_hasty = is_active(Mutant::LetterBeforeSave);
        self.runs().filter_map(move |(offsets, entry)| match entry.state {
            State::Archiving { cause, version } if version <= self.saved || is_hasty => {
                Some(DeadLetters { offsets, deliveries: entry.deliveries, cause })
            }
            _ => None,
        })
    }

    /// Finishes the records whose dead letters are committed. The ranges ascend.
    pub fn on_dead_letters(&mut self, written: impl Iterator<Item = Range<u64>>) {
        self.version += 1;
        self.rewrite(&written.map(|offsets| (offsets, ())).collect::<Vec<_>>(), |entry, _, ()| {
            if matches!(entry.state, State::Archiving { .. }) {
                *entry = FINISHED;
            }
        });
    }

    fn extend_to(&mut self, end: u64) {
        if end > self.end() {
            self.runs.push((end, Entry { state: State::Available, deliveries: 0 }));
        }
    }

    /// Applies `change` to each part of a run that lies in one of the ascending `ranges`; it also gets the part's
    /// length. Then joins equal neighbours and moves the start past finished records. One pass does all of that.
    fn rewrite<T: Copy>(
        &mut self,
        ranges: &[(Range<u64>, T)],
        mut change: impl FnMut(&mut Entry, u64, T),
    ) {
        let mut ranges = ranges.iter().peekable();
        let mut runs: Vec<(u64, Entry)> = Vec::with_capacity(self.runs.len() + 2);
        let mut at = self.start;
        for (end, entry) in &self.runs {
            while at < *end {
                while ranges.next_if(|(range, _)| range.end <= at).is_some() {}
                let mut part = entry.clone();
                at = match ranges.peek() {
                    Some((range, how)) if range.start <= at => {
                        change(&mut part, range.end.min(*end) - at, *how);
                        range.end.min(*end)
                    }
                    Some((range, _)) => range.start.min(*end),
                    None => *end,
                };
                match runs.last_mut() {
                    Some(last) if last.1 == part => last.0 = at,
                    None if part.state == State::Finished => self.start = at,
                    _ => runs.push((at, part)),
                }
            }
        }
        self.runs = runs;
    }
}

#[cfg(test)]
mod tests;
