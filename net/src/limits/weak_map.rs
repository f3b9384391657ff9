//! A map of values that live for as long as others hold them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// A smaller map is never swept.
const SWEEP_LEN_MIN: usize = 64;

/// The map, for all threads. It removes dead entries whenever it has doubled.
#[derive(Debug)]
pub(crate) struct WeakMap<K, V>(Mutex<Entries<K, V>>);

#[derive(Debug)]
struct Entries<K, V> {
    all: BTreeMap<K, Weak<V>>,
    sweep_at_len: usize,
}

impl<K, V> Default for WeakMap<K, V> {
    fn default() -> Self {
        WeakMap(Mutex::new(Entries { all: BTreeMap::new(), sweep_at_len: SWEEP_LEN_MIN }))
    }
}

impl<K: Ord, V> WeakMap<K, V> {
    fn lock(&self) -> MutexGuard<'_, Entries<K, V>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn get(&self, key: &K) -> Option<Arc<V>> {
        self.lock().all.get(key)?.upgrade()
    }

    pub(crate) fn or_insert_with(&self, key: K, new: impl FnOnce() -> V) -> Arc<V> {
        let mut entries = self.lock();
        if let Some(known) = entries.all.get(&key).and_then(Weak::upgrade) {
            return known;
        }
        if entries.all.len() >= entries.sweep_at_len {
            entries.all.retain(|_, value| value.strong_count() > 0);
            entries.sweep_at_len = SWEEP_LEN_MIN.max(2 * entries.all.len());
        }
        let value = Arc::new(new());
        entries.all.insert(key, Arc::downgrade(&value));
        value
    }
}

#[test]
fn keys_that_come_and_go_leave_nothing_behind() {
    let map = WeakMap::default();
    let kept = map.or_insert_with(0, || "kept");
    (1..10_000).for_each(|key| drop(map.or_insert_with(key, || "gone")));
    assert!(map.lock().all.len() <= SWEEP_LEN_MIN);
    assert_eq!([map.get(&0), map.get(&9_999)], [Some(kept), None]);
}
