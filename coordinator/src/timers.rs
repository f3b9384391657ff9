//! Deadlines by alarm. Soft state: a machine that takes over sets them again.

use std::collections::{BTreeMap, BTreeSet};

use engine::time::Instant;

/// All pending alarms; `A` identifies an alarm.
pub(crate) struct Timers<A> {
    /// In the order in which they ring.
    by_time: BTreeSet<(Instant, A)>,
    by_alarm: BTreeMap<A, Instant>,
}

impl<A> Default for Timers<A> {
    fn default() -> Timers<A> {
        Timers { by_time: BTreeSet::new(), by_alarm: BTreeMap::new() }
    }
}

impl<A: Clone + Ord> Timers<A> {
    /// Sets `alarm`, replacing its earlier deadline.
    pub(crate) fn set(&mut self, alarm: A, at: Instant) {
        if let Some(before) = self.by_alarm.insert(alarm.clone(), at) {
            self.by_time.remove(&(before, alarm.clone()));
        }
        self.by_time.insert((at, alarm));
    }

    /// Brings it forward to `at`, if it is set to a later time.
    pub(crate) fn hasten(&mut self, alarm: A, at: Instant) {
        if self.at(&alarm).is_some_and(|before| at < before) {
            self.set(alarm, at);
        }
    }

    /// Unsets it, if it was set.
    pub(crate) fn unset(&mut self, alarm: &A) {
        if let Some(before) = self.by_alarm.remove(alarm) {
            self.by_time.remove(&(before, alarm.clone()));
        }
    }

    /// The alarm's deadline.
    pub(crate) fn at(&self, alarm: &A) -> Option<Instant> {
        self.by_alarm.get(alarm).copied()
    }

    /// The earliest deadline.
    pub(crate) fn first(&self) -> Option<Instant> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// Takes one that is due.
    pub(crate) fn due(&mut self, now: Instant) -> Option<A> {
        if self.first()? > now {
            return None;
        }
        let (_, alarm) = self.by_time.pop_first().expect("there is a first");
        self.by_alarm.remove(&alarm);
        Some(alarm)
    }
}
