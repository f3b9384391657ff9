//! A table of at most `MAX` rows. When it is full, the lighter half goes. So a heavy row stays among any number of light
//! ones, and its counts are exact from when it last came in.

use std::hash::Hash;

use crate::id_map::IdMap;

/// A row that says how much it matters.
pub(super) trait Weighed {
    fn weight(&self) -> u64;
}

pub(super) struct Heaviest<K, V, const MAX: usize>(IdMap<V, K>);

impl<K, V, const MAX: usize> Default for Heaviest<K, V, MAX> {
    fn default() -> Self {
        Heaviest(IdMap::default())
    }
}

impl<K: Copy + Eq + Hash, V: Weighed, const MAX: usize> Heaviest<K, V, MAX> {
    /// The row of a key.
    #[inline]
    pub(super) fn row(&mut self, key: K, new: impl FnOnce() -> V) -> &mut V {
        if self.0.len() >= MAX && !self.0.contains_key(&key) {
            self.halve();
        }
        self.0.entry(key).or_insert_with(new)
    }

    #[cold]
    fn halve(&mut self) {
        let mut rows = Vec::from_iter(self.0.drain());
        rows.select_nth_unstable_by_key(MAX / 2, |(_, row)| row.weight());
        self.0.extend(rows.drain(MAX / 2..));
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = (&K, &V)> {
        self.0.iter()
    }
}
