//! The topics that members name. Mostly all of them name the same, and often thousands: such lists are told
//! apart by a hash, and looked through once.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

/// Most topic names in the subscriptions of one group, equal lists counted once. A member that
/// would exceed this is refused, because every join scans all of them.
pub const GROUP_NAMES_MAX: usize = 100_000;

/// Most topics that the members of one group may subscribe to, by name or by expression. A topic
/// counts once per subscriber, unless all members subscribe alike. An assignment of this many takes
/// about 0.1 s. A member that would exceed the limit is refused. An expression that would exceed it
/// keeps its previous topics.
pub const GROUP_WISHES_MAX: usize = 250_000;

/// Names of topics. Cheap to clone, and to compare with others.
#[derive(Clone, Debug)]
pub struct Names {
    hash: u64,
    bytes: usize,
    all: Arc<BTreeSet<String>>,
}

impl Names {
    /// The bytes that they take in each member's record, and in each member's description.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

/// The bytes of a list of names in a record: each has its length in front.
pub fn stored_bytes<'n>(names: impl IntoIterator<Item = &'n String>) -> usize {
    names.into_iter().map(|name| name.len() + 1).sum()
}

impl FromIterator<String> for Names {
    fn from_iter<I: IntoIterator<Item = String>>(names: I) -> Names {
        let all: BTreeSet<String> = names.into_iter().collect();
        let mut hasher = DefaultHasher::new();
        all.hash(&mut hasher);
        Names { hash: hasher.finish(), bytes: stored_bytes(&all), all: Arc::new(all) }
    }
}

impl Default for Names {
    fn default() -> Names {
        Names::from_iter([])
    }
}

impl Deref for Names {
    type Target = BTreeSet<String>;

    fn deref(&self) -> &BTreeSet<String> {
        &self.all
    }
}

impl PartialEq for Names {
    fn eq(&self, other: &Names) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Names {}

impl PartialOrd for Names {
    fn partial_cmp(&self, other: &Names) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Names {
    /// Any order, the same for equal lists.
    fn cmp(&self, other: &Names) -> Ordering {
        if Arc::ptr_eq(&self.all, &other.all) {
            return Ordering::Equal;
        }
        self.hash.cmp(&other.hash).then_with(|| self.all.cmp(&other.all))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_equal_whatever_the_order_of_their_names() {
        let names = |all: &[&str]| all.iter().map(|name| (*name).to_owned()).collect::<Names>();
        assert_eq!(names(&["a", "b"]), names(&["b", "a", "a"]));
        assert_ne!(names(&["a", "b"]), names(&["a"]));
        assert_eq!(names(&[]), Names::default());
    }
}
