//! Member ids that were given out and not used yet.

use std::collections::BTreeMap;
use std::sync::Arc;

/// Most pending ids that one group keeps. A member that returns after this many newer ids is
/// unknown, and asks for another id.
pub const PENDING_IDS_MAX: usize = 1_000;

/// The ids, none of which is a member's.
#[derive(Default)]
pub struct PendingIds {
    /// Each with its place in the order in which they were given out.
    places: BTreeMap<Arc<str>, u64>,
    by_place: BTreeMap<u64, Arc<str>>,
}

impl PendingIds {
    /// Adds a new id. Returns the oldest id if that is evicted.
    pub fn insert(&mut self, id: Arc<str>) -> Option<Arc<str>> {
        let place = self.by_place.last_key_value().map_or(0, |(last, _)| last + 1);
        let before = self.places.insert(id.clone(), place);
        assert!(before.is_none(), "every id that is given out is another");
        self.by_place.insert(place, id);
        if self.places.len() <= PENDING_IDS_MAX {
            return None;
        }
        let (_, oldest) = self.by_place.pop_first()?;
        self.places.remove(&oldest);
        Some(oldest)
    }

    /// Forgets an id, if it is there.
    pub fn remove(&mut self, id: &str) {
        if let Some(place) = self.places.remove(id) {
            self.by_place.remove(&place);
        }
    }

    /// Whether it was given out and not used yet.
    pub fn contains(&self, id: &str) -> bool {
        self.places.contains_key(id)
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// All of them.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<str>> {
        self.places.keys()
    }
}
