//! A hash map for the ids that requests look up.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

use engine::ids::TopicPartition;

/// A map by partition, or by topic. Only for those that exist, or for a small table: a client must not be able to choose many collisions.
pub(crate) type IdMap<V, K = TopicPartition> = HashMap<K, V, BuildHasherDefault<IdHasher>>;

/// A folded multiplication for each word. It has no seed, so a simulation repeats.
#[derive(Default)]
pub(crate) struct IdHasher(u64);

impl Hasher for IdHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            let product = u128::from(self.0 ^ u64::from_le_bytes(word)) * 0x9e37_79b9_7f4a_7c15;
            self.0 = product as u64 ^ (product >> 64) as u64;
        }
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
