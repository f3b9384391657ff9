//! The partition's log, and the naive model that each step of a window is compared with.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use coordinator::group::share::window::{Acquired, Answer, Batch, BatchKind, Rules, State, Window};
use engine::time::Instant;

/// Most records of a batch.
pub const BATCH_MAX: u64 = 6;

/// The committed batches of the partition.
#[derive(Default)]
pub struct Log {
    pub batches: Vec<Batch>,
    pub start: u64,
    pub end: u64,
}

impl Log {
    pub fn append(&mut self, records: u64, kind: BatchKind) {
        self.batches.push(Batch { offsets: self.end..self.end + records, kind });
        self.end += records;
    }

    /// At most `count` batches, from the one that holds or follows `from`.
    pub fn read(&self, from: u64, count: usize) -> &[Batch] {
        let rest = &self.batches[self.batches.partition_point(|it| it.offsets.end <= from)..];
        &rest[..count.min(rest.len())]
    }

    /// Whether the log has a record at this offset that the group is to get.
    pub fn is_deliverable(&self, offset: u64, rules: &Rules) -> bool {
        let batch = self.read(offset, 1).first().filter(|it| it.offsets.contains(&offset));
        let is_wanted = |kind| {
            kind == BatchKind::Records || kind == BatchKind::Aborted && !rules.is_read_committed
        };
        offset >= self.start && batch.is_some_and(|it| is_wanted(it.kind))
    }
}

/// The history of the records between two resets, over all windows.
#[derive(Default)]
pub struct History {
    /// The records from here on are owed to the group.
    pub start: u64,
    /// Records that a member has accepted, confirmed or not.
    pub accepted: BTreeSet<u64>,
    /// Records that were rejected, or have used up their deliveries.
    pub archived: BTreeSet<u64>,
    /// Confirmed acceptances, each with the number of its window.
    pub confirmed: BTreeMap<u64, u64>,
    /// Records that a committed save has had as archiving.
    pub stored_archiving: BTreeSet<u64>,
    pub letters: BTreeSet<u64>,
}

/// The model of one window.
pub struct Model {
    /// Windows are numbered in the order in which the coordinator has opened them.
    pub number: u64,
    pub locks: BTreeMap<u64, (usize, Instant)>,
    deliveries: BTreeMap<u64, u16>,
    /// The window's start when it was last checked.
    checked: u64,
}

impl Model {
    pub fn new(number: u64) -> Model {
        Model { number, locks: BTreeMap::new(), deliveries: BTreeMap::new(), checked: 0 }
    }

    /// A member has got records from a window that began at `start`.
    pub fn on_lent(
        &mut self,
        (log, history, rules): (&Log, &History, &Rules),
        (start, lent): (u64, &Acquired),
        lock: (usize, Instant),
    ) {
        for offset in lent.offsets.clone() {
            assert!(self.locks.insert(offset, lock).is_none(), "OneHolder: {offset} is lent twice");
            assert!(log.is_deliverable(offset, rules), "OnlyCommitted: {offset} is lent");
            assert!(offset < start + rules.record_locks + BATCH_MAX, "Bounded: {start}..={offset}");
            let confirmed_by = history.confirmed.get(&offset);
            assert!(confirmed_by.is_none_or(|by| *by > self.number), "AcceptedStays: {offset}");
            let before = self.deliveries.insert(offset, lent.deliveries);
            assert!(
                before.is_none_or(|before| before + 1 == lent.deliveries)
                    && lent.deliveries <= rules.deliveries_max,
                "TriesEnd: delivery {} of {offset} follows {before:?}",
                lent.deliveries
            );
        }
    }

    pub fn holds(&self, member: usize, mut offsets: Range<u64>) -> bool {
        offsets.all(|offset| self.locks.get(&offset).is_some_and(|lock| lock.0 == member))
    }

    pub fn on_answer(
        &mut self,
        (history, rules): (&mut History, &Rules),
        offset: u64,
        answer: Answer,
        now: Instant,
    ) {
        let (member, _) = self.locks.remove(&offset).expect("the caller has checked the holder");
        match answer {
            Answer::Accept | Answer::Gap => _ = history.accepted.insert(offset),
            Answer::Release if self.deliveries[&offset] < rules.deliveries_max => {}
            Answer::Release | Answer::Reject => _ = history.archived.insert(offset),
            Answer::Renew => _ = self.locks.insert(offset, (member, now.after(rules.lock))),
        }
    }

    /// The locks that `is_over` selects end like a release.
    pub fn end_locks(
        &mut self,
        (history, rules): (&mut History, &Rules),
        is_over: impl Fn(usize, Instant) -> bool,
    ) {
        let over = self.locks.iter().filter(|(_, (member, until))| is_over(*member, *until));
        for offset in over.map(|(offset, _)| *offset).collect::<Vec<_>>() {
            self.on_answer((history, rules), offset, Answer::Release, Instant::ZERO);
        }
    }

    /// Checks that each offset that the window has finished may be finished.
    pub fn check(&mut self, (log, history, rules): (&Log, &History, &Rules), window: &Window) {
        assert_eq!(window.acquired(), self.locks.len() as u64, "OneHolder: the locks differ");
        let finished = window.runs().filter(|(_, entry)| entry.state == State::Finished);
        let passed = self.checked.max(history.start)..window.start();
        for offset in passed.chain(finished.flat_map(|(offsets, _)| offsets)) {
            if log.is_deliverable(offset, rules) && !history.accepted.contains(&offset) {
                assert!(history.archived.contains(&offset), "NothingSkipped: {offset}");
                let has_letter = history.letters.contains(&offset);
                assert!(
                    has_letter || !rules.has_dead_letters,
                    "DeadLetterFirst: {offset} has none"
                );
            }
        }
        self.checked = window.start();
    }
}
