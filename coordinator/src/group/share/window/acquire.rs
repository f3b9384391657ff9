//! Lends records. The leader reads from [`Window::next_offset`], and shows the window the batches that it found.

use std::ops::Range;
use std::sync::Arc;

use engine::mutants::{active, is_active};
use engine::time::Instant;

use super::{Entry, FINISHED, Rules, State, Window};
use crate::group::share::Mutant;

/// How far one batch may take a window beyond its limit. A longer batch is lent in parts, so that the stored
/// window stays far below a megabyte.
const EXCESS_MAX: u64 = 10_000;

/// A batch of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// Its offsets. Members acknowledge those that compaction has removed as gaps.
    pub offsets: Range<u64>,
    /// Its content.
    pub kind: BatchKind,
}

/// The content of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchKind {
    /// Records to deliver.
    Records,
    /// Records of an aborted transaction.
    Aborted,
    /// A transaction marker, or no record at all.
    Empty,
}

/// A member's wish for records.
#[derive(Clone, Copy, Debug)]
pub struct Demand<'a> {
    /// The member.
    pub member: &'a str,
    /// How many records it wants; at least 1.
    pub records: u64,
    /// Whether that holds exactly (KIP-1206). Otherwise it also gets the rest of the last batch.
    pub is_strict: bool,
    /// Whether its response has no records of other partitions yet.
    pub is_first: bool,
}

/// Neighbouring records that a member has acquired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acquired {
    /// Their offsets.
    pub offsets: Range<u64>,
    /// Their delivery count, this one included.
    pub deliveries: u16,
}

/// The result of [`Window::acquire`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acquisition {
    /// The records, in order.
    pub ranges: Vec<Acquired>,
    /// They have failed before, and the response is to carry no others.
    pub is_isolated: bool,
}

impl Acquisition {
    /// How many records it has.
    pub fn records(&self) -> u64 {
        self.ranges.iter().map(|range| range.offsets.end - range.offsets.start).sum()
    }

    fn push(&mut self, offsets: Range<u64>, deliveries: u16) {
        match self.ranges.last_mut() {
            Some(last) if (last.offsets.end, last.deliveries) == (offsets.start, deliveries) => {
                last.offsets.end = offsets.end;
            }
            _ => self.ranges.push(Acquired { offsets, deliveries }),
        }
    }
}

#[derive(Clone, Copy)]
enum Fate {
    Lend,
    Skip,
}

impl Rules {
    /// How many of `count` records that have failed so often are lent together, if they are to be isolated. Late
    /// tries get fewer and the last one gets one, so a bad record does not use up its neighbours' (KAFKA-17541).
    fn isolated(&self, failures: u16, count: u64) -> Option<u64> {
        let beyond = failures.checked_sub(self.deliveries_max.div_ceil(2).max(2))?;
        let is_last = failures + 1 >= self.deliveries_max;
        Some(if is_last { 1 } else { count.checked_shr(u32::from(beyond) + 1).unwrap_or(0).max(1) })
    }
}

impl Window {
    /// The first offset that could be lent, if the log has it. `None`: the window has to change first.
    pub fn next_offset(&self, rules: &Rules) -> Option<u64> {
        if self.saved < self.lends_from {
            return None;
        }
        let available = self.runs().find(|(_, entry)| entry.state == State::Available);
        let new = || Some(self.end()).filter(|end| *end < self.limit(rules));
        available.map(|(offsets, _)| offsets.start).or_else(new)
    }

    /// No batch is begun at or behind this offset.
    pub fn limit(&self, rules: &Rules) -> u64 {
        match active() {
            Some(Mutant::LimitCountsLocks) => self.end() - self.acquired() + rules.record_locks,
            _ => self.start + rules.record_locks,
        }
    }

    /// Lends the available records among `batches`, which a read from the offset `from` has found. Finishes the
    /// offsets that have nothing to deliver, so the window may advance without lending anything.
    pub fn acquire(
        &mut self,
        demand: Demand<'_>,
        from: u64,
        batches: &[Batch],
        rules: &Rules,
        now: Instant,
    ) -> Acquisition {
        if self.saved < self.lends_from {
            return Acquisition::default();
        }
        let (fates, acquisition) = self.plan(demand, from, batches, rules);
        let Some((last, _)) = fates.last() else { return acquisition };
        self.extend_to(last.end);
        let lock =
            State::Acquired { member: Arc::from(demand.member), until: now.after(rules.lock) };
        let (mut redelivered, mut has_skipped) = (0, false);
        self.rewrite(&fates, |entry, count, fate| match (fate, &entry.state) {
            (Fate::Lend, _) => {
                redelivered += if entry.deliveries > 0 { count } else { 0 };
                *entry =
                    Entry { state: lock.clone(), deliveries: entry.deliveries.saturating_add(1) };
            }
            (Fate::Skip, State::Available) => (*entry, has_skipped) = (FINISHED, true),
            (Fate::Skip, _) => {}
        });
        self.version += u64::from(has_skipped);
        self.counts.delivered += acquisition.records();
        self.counts.redelivered += redelivered;
        acquisition
    }

    /// Decides the fate of the offsets from `from` on, in ascending ranges.
    fn plan(
        &self,
        demand: Demand<'_>,
        from: u64,
        batches: &[Batch],
        rules: &Rules,
    ) -> (Vec<(Range<u64>, Fate)>, Acquisition) {
        let (mut fates, mut acquisition) = (Vec::new(), Acquisition::default());
        let (end, limit) = (self.end(), self.limit(rules));
        let (mut at, mut left) = (from.max(self.start), demand.records);
        'batches: for Batch { offsets, kind } in batches {
            let is_delivered = match kind {
                BatchKind::Records => !is_active(Mutant::HoleSwallowsBatch) || offsets.start <= at,
                BatchKind::Aborted => !rules.is_read_committed || is_active(Mutant::AbortedAreLent),
                BatchKind::Empty => false,
            };
            let first = at.max(if is_delivered { offsets.start } else { offsets.end });
            if at < first {
                fates.push((at..first, Fate::Skip));
            }
            at = at.max(offsets.end);
            let old = self.runs_from(first).take_while(|(run, _)| run.start < offsets.end);
            let old = old.filter(|(_, entry)| entry.state == State::Available);
            let old = old.map(|(run, entry)| (run, entry.deliveries));
            for (run, failures) in old.chain([(end..u64::MAX, 0)]) {
                let part = run.start.max(first)..run.end.min(offsets.end);
                if part.is_empty() {
                    continue;
                }
                let whole = part.end - part.start;
                let mut count = if demand.is_strict { whole.min(left) } else { whole };
                if part.start >= end {
                    let excess =
                        if demand.is_strict || part.start >= limit { 0 } else { EXCESS_MAX };
                    count = count.min((limit + excess).saturating_sub(part.start));
                }
                if let Some(few) = rules.isolated(failures, whole) {
                    acquisition.is_isolated = demand.is_first && acquisition.ranges.is_empty();
                    count = if acquisition.is_isolated { count.min(few) } else { 0 };
                }
                if count > 0 {
                    fates.push((part.start..part.start + count, Fate::Lend));
                    acquisition.push(part.start..part.start + count, failures.saturating_add(1));
                    left = left.saturating_sub(count);
                }
                if count < whole || acquisition.is_isolated {
                    break 'batches;
                }
            }
            if left == 0 {
                break;
            }
        }
        (fates, acquisition)
    }
}
