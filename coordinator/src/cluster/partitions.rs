//! The partitions of a topic. Copies share what did not change.
//!
//! Each change of a topic makes a copy, and slow requests keep old ones. A plain list of 70,000 partitions takes
//! 8 MB; this one takes 4 KB and the changed chunks. Two copies are compared by skipping the chunks that they share.

use std::iter::FlatMap;
use std::ops::{Index, IndexMut};
use std::slice;
use std::sync::Arc;

use super::Partition;

/// Most partitions in one chunk. All chunks but the last are full, and none is empty.
const CHUNK_PARTITIONS_MAX: usize = 256;

type Chunk = Arc<[Partition]>;

/// The partitions of a topic in the order of their indexes.
pub(super) type Iter<'p> =
    FlatMap<slice::Iter<'p, Chunk>, &'p [Partition], fn(&Chunk) -> &[Partition]>;

/// A list of partitions with cheap copies.
#[derive(Clone, Default, Debug, Eq)]
pub struct Partitions(Vec<Chunk>);

impl Partitions {
    /// How many there are.
    pub fn len(&self) -> usize {
        self.0.split_last().map_or(0, |(last, full)| full.len() * CHUNK_PARTITIONS_MAX + last.len())
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The one with this index.
    pub fn get(&self, at: usize) -> Option<&Partition> {
        self.0.get(at / CHUNK_PARTITIONS_MAX)?.get(at % CHUNK_PARTITIONS_MAX)
    }

    /// All of them.
    pub fn iter(&self) -> Iter<'_> {
        self.0.iter().flat_map(|chunk| chunk)
    }

    /// The indexes of all that `other` lacks or has in another state, and of some of their neighbours.
    pub(crate) fn unshared(&self, other: Option<&Partitions>) -> impl Iterator<Item = usize> {
        let chunks = self.0.iter().enumerate().filter(move |(at, own)| {
            other.and_then(|other| other.0.get(*at)).is_none_or(|its| !Arc::ptr_eq(own, its))
        });
        chunks.flat_map(|(at, own)| (at * CHUNK_PARTITIONS_MAX..).take(own.len()))
    }
}

impl PartialEq for Partitions {
    fn eq(&self, other: &Partitions) -> bool {
        self.len() == other.len() && self.unshared(Some(other)).all(|at| self[at] == other[at])
    }
}

impl Index<usize> for Partitions {
    type Output = Partition;

    fn index(&self, at: usize) -> &Partition {
        &self.0[at / CHUNK_PARTITIONS_MAX][at % CHUNK_PARTITIONS_MAX]
    }
}

impl IndexMut<usize> for Partitions {
    fn index_mut(&mut self, at: usize) -> &mut Partition {
        &mut Arc::make_mut(&mut self.0[at / CHUNK_PARTITIONS_MAX])[at % CHUNK_PARTITIONS_MAX]
    }
}

impl Extend<Partition> for Partitions {
    fn extend<I: IntoIterator<Item = Partition>>(&mut self, added: I) {
        let last = self.0.pop().unwrap_or_default();
        let mut rest = last.iter().cloned().chain(added).peekable();
        while rest.peek().is_some() {
            self.0.push(rest.by_ref().take(CHUNK_PARTITIONS_MAX).collect());
        }
        self.0.shrink_to_fit();
    }
}

impl FromIterator<Partition> for Partitions {
    fn from_iter<I: IntoIterator<Item = Partition>>(all: I) -> Partitions {
        let mut partitions = Partitions::default();
        partitions.extend(all);
        partitions
    }
}

impl From<Vec<Partition>> for Partitions {
    fn from(all: Vec<Partition>) -> Partitions {
        all.into_iter().collect()
    }
}

impl<'p> IntoIterator for &'p Partitions {
    type Item = &'p Partition;
    type IntoIter = Iter<'p>;

    fn into_iter(self) -> Iter<'p> {
        self.iter()
    }
}

#[test]
fn a_copy_is_a_list_that_shares_what_did_not_change() {
    let numbered = |n: usize| Partition::new([engine::ids::BrokerId(n as i32)].into());
    let (mut list, mut model) = (Partitions::default(), Vec::new());
    for added in [1, 254, 1, 1, 0, 255, 1_000, 24] {
        let (before, was) = (list.clone(), model.clone());
        let (new, changed) = (was.len()..was.len() + added, was.len() / 2);
        list.extend(new.clone().map(numbered));
        model.extend(new.clone().map(numbered));
        list[changed].epoch.0 += 1;
        model[changed].epoch.0 += 1;
        assert!(list.iter().eq(&model) && before.iter().eq(&was) && list.len() == model.len());
        assert!((0..=model.len()).all(|at| list.get(at) == model.get(at)));
        assert!(list != before && list == model.iter().cloned().collect());
        let unshared = Vec::from_iter(list.unshared(Some(&before)));
        assert!(new.chain([changed]).all(|at| unshared.contains(&at)));
        assert!(unshared.len() <= added + 2 * CHUNK_PARTITIONS_MAX);
    }
}
