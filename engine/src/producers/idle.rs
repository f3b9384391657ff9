//! The producers without an open transaction, in the order of their last activity.
//!
//! Each batch of a new producer asks how many were active lately. The answer is kept up to date, so that
//! a question costs only the producers that have grown old since the last one.

use std::cell::Cell;
use std::collections::BTreeSet;

use crate::ids::ProducerId;
use crate::time::Timestamp;

type Key = (Timestamp, ProducerId);

#[derive(Debug, Clone, Default)]
pub(super) struct Idle {
    all: BTreeSet<Key>,
    /// A time in ms, and how many were active then or later.
    since: Cell<i64>,
    recent: Cell<usize>,
}

impl Idle {
    pub fn first(&self) -> Option<&Key> {
        self.all.first()
    }

    pub fn insert(&mut self, key: Key) -> bool {
        let is_new = self.all.insert(key);
        *self.recent.get_mut() += usize::from(is_new && key.0.0 >= self.since.get());
        is_new
    }

    pub fn remove(&mut self, key: &Key) {
        *self.recent.get_mut() -= usize::from(self.all.remove(key) && key.0.0 >= self.since.get());
    }

    pub fn pop_first(&mut self) -> Option<Key> {
        self.first().copied().inspect(|first| self.remove(first))
    }

    /// How many were active at this time or later.
    pub fn count_since(&self, Timestamp(since): Timestamp) -> usize {
        let (before, key) = (self.since.replace(since), |at| (Timestamp(at), ProducerId(i64::MIN)));
        let between = self.all.range(key(before.min(since))..key(before.max(since))).count();
        self.recent
            .update(|recent| if since > before { recent - between } else { recent + between });
        self.recent.get()
    }
}

#[test]
fn the_count_follows_changes_and_a_clock_that_goes_both_ways() {
    use crate::env::sim::{Random, Stream};
    let (random, mut idle) = (Random::new(0, Stream::Workload, 0), Idle::default());
    let small = || random.between(0, 12) as i64 - 3;
    for _ in 0..10_000 {
        let key = (Timestamp(small()), ProducerId(small()));
        match small() {
            0 => _ = idle.pop_first(),
            1..4 => idle.remove(&key),
            _ => _ = idle.insert(key),
        }
        let since = Timestamp(small());
        assert_eq!(idle.count_since(since), idle.all.iter().filter(|it| it.0 >= since).count());
    }
}
