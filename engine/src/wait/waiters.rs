//! The tasks that wait on a [`super::Watch`]. A request waits about ten times, nearly always alone, so
//! one waiter is kept outside of the tree.

use std::collections::BTreeMap;
use std::task::Waker;

/// The value awaited, and the order of arrival. Waking stops at the first that is too high.
pub(super) type Key = (u64, u64);

#[derive(Default)]
pub(super) struct Waiters {
    inline: Option<(Key, Waker)>,
    others: BTreeMap<Key, Waker>,
}

impl Waiters {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.inline.is_none() && self.others.is_empty()
    }

    /// Adds a waiter, or updates its waker.
    pub(super) fn register(&mut self, key: Key, waker: &Waker) {
        match &mut self.inline {
            Some((known, its)) if *known == key => its.clone_from(waker),
            None if self.others.is_empty() => self.inline = Some((key, waker.clone())),
            _ => self.others.entry(key).or_insert_with(|| waker.clone()).clone_from(waker),
        }
    }

    pub(super) fn remove(&mut self, key: Key) {
        if self.inline.take_if(|(known, _)| *known == key).is_none() && !self.others.is_empty() {
            self.others.remove(&key);
        }
    }

    /// Takes the first waiter, if `value` is enough for it.
    pub(super) fn pop_reached(&mut self, value: u64) -> Option<Waker> {
        let other = self.others.first_entry().filter(|it| it.key().0 <= value);
        let is_first = |key: &Key| key.0 <= value && other.as_ref().is_none_or(|it| key < it.key());
        match self.inline.take_if(|(key, _)| is_first(key)) {
            Some((_, waker)) => Some(waker),
            None => other.map(|it| it.remove()),
        }
    }
}

#[test]
fn waiters_leave_in_the_order_of_their_keys() {
    use crate::env::sim::Sim;
    let random = Sim::new(1).workload(0);
    let (mut waiters, mut model) = (Waiters::default(), std::collections::BTreeSet::new());
    for _ in 0..10_000 {
        let key = (random.below(3), random.below(2));
        match random.below(3) {
            0 => {
                waiters.register(key, Waker::noop());
                model.insert(key);
            }
            1 => {
                waiters.remove(key);
                model.remove(&key);
            }
            _ => {
                let first = model.extract_if(.., |it| it.0 <= key.0).next();
                assert_eq!(waiters.pop_reached(key.0).is_some(), first.is_some());
            }
        }
        let mut keys = Vec::from_iter(waiters.others.keys());
        keys.extend(waiters.inline.as_ref().map(|(key, _)| key));
        keys.sort();
        assert_eq!((keys, waiters.is_empty()), (Vec::from_iter(&model), model.is_empty()));
    }
}
