//! The offset of each key's newest record, in bounded memory: a table of digests and offsets.
//!
//! Keys are identified by 128 bits of SipHash under a secret key, so that a client cannot craft a
//! collision. By chance, two of a billion keys collide once in 10^20 rounds. Kafka's
//! `SkimpyOffsetMap` does the same with MD5.

use std::hash::Hasher;

use siphasher::sip128::{Hasher128, SipHasher13};
use zerocopy::{FromBytes, IntoBytes};

use crate::env::memory::Pages;
use crate::ids::Offset;
use crate::prefetch;

/// Bytes that one key takes.
pub const SLOT_BYTES: usize = size_of::<Slot>();

/// Nine tenths of the slots are used: Kafka's `log.cleaner.io.buffer.load.factor`.
const LOAD: (usize, usize) = (9, 10);

/// An empty slot is all zeros.
const EMPTY: u64 = 0;

/// The digest of a key, and one more than the offset.
type Slot = [u64; 3];

/// A key, as one map knows it.
#[derive(Clone, Copy)]
pub struct Digest([u64; 2]);

/// The map has no room for another key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the map of keys is full")]
pub struct MapFull;

/// The offset of each key's newest record, up to the offset to which the map is complete.
pub struct KeyMap {
    /// Each key falls on another page, so on small pages the processor would mostly wait for their addresses.
    pages: Pages,
    slots_len: usize,
    keys: usize,
    keys_max: usize,
    hasher: SipHasher13,
    known_to: Offset,
}

impl KeyMap {
    /// An empty map of at most `bytes` that knows everything below `from`. `secret` are random
    /// bits. It holds at least one key, however small it is to be.
    pub fn new(bytes: usize, secret: [u64; 2], from: Offset) -> KeyMap {
        let count = (bytes / SLOT_BYTES).max(2);
        KeyMap {
            pages: Pages::new(count * SLOT_BYTES).expect("the process has memory"),
            slots_len: count,
            keys: 0,
            keys_max: (count * LOAD.0 / LOAD.1).max(1),
            hasher: SipHasher13::new_with_keys(secret[0], secret[1]),
            known_to: from,
        }
    }

    /// Bytes of a map that has room for so many keys.
    pub fn bytes_for(keys: u64) -> usize {
        let slots = u128::from(keys) * LOAD.1 as u128 / LOAD.0 as u128 + 2;
        usize::try_from(slots * SLOT_BYTES as u128).unwrap_or(usize::MAX)
    }

    /// How many keys it holds.
    pub fn len(&self) -> usize {
        self.keys
    }

    /// Whether it holds none.
    pub fn is_empty(&self) -> bool {
        self.keys == 0
    }

    /// The map holds the key of every record from its start to below this offset.
    pub fn known_to(&self) -> Offset {
        self.known_to
    }

    /// Marks the map as complete below `to`, which may be past the last record. Never moves back.
    pub fn knows(&mut self, to: Offset) {
        self.known_to = self.known_to.max(to);
    }

    /// Adds a record with this key at `offset`, which is not below earlier ones. A key that is already
    /// in the map fits even if the map is full.
    pub fn insert(&mut self, Digest(digest): Digest, offset: Offset) -> Result<(), MapFull> {
        let at = self.find(digest);
        if self.slot(at)[2] == EMPTY {
            if self.keys == self.keys_max {
                return Err(MapFull);
            }
            self.keys += 1;
        }
        let slot: Slot = [digest[0], digest[1], offset.value() + 1];
        self.pages[at * SLOT_BYTES..][..SLOT_BYTES].copy_from_slice(slot.as_bytes());
        self.knows(offset.plus(1));
        Ok(())
    }

    /// The offset of the newest inserted record with this key.
    pub fn newest(&self, Digest(digest): Digest) -> Option<Offset> {
        let above = self.slot(self.find(digest))[2];
        (above != EMPTY).then(|| Offset::new(above - 1))
    }

    /// Also begins to [load](crate::prefetch) the key's slot, which is hardly ever in the processor's cache.
    pub fn digest(&self, key: &[u8]) -> Digest {
        let mut hasher = self.hasher;
        hasher.write(key);
        let hash = hasher.finish128();
        let home = self.pages.as_ptr().wrapping_add(self.home(hash.h1) * SLOT_BYTES);
        prefetch::bytes(home.cast(), 2 * SLOT_BYTES);
        Digest([hash.h1, hash.h2])
    }

    fn slot(&self, at: usize) -> Slot {
        Slot::read_from_prefix(&self.pages[at * SLOT_BYTES..]).expect("it lies within them").0
    }

    /// The slot at which the search for a digest begins.
    fn home(&self, first_half: u64) -> usize {
        ((u128::from(first_half) * self.slots_len as u128) >> 64) as usize
    }

    /// The slot of a digest, or the empty one where it belongs. There is one: not all are used.
    fn find(&self, digest: [u64; 2]) -> usize {
        let (count, mut at) = (self.slots_len, self.home(digest[0]));
        loop {
            let slot = self.slot(at);
            if slot[2] == EMPTY || slot[..2] == digest {
                return at;
            }
            at = if at + 1 == count { 0 } else { at + 1 };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn map(bytes: usize) -> KeyMap {
        KeyMap::new(bytes, [1, 2], Offset::new(5))
    }

    #[test]
    fn the_newest_of_each_key_is_found() {
        let mut map = map(64 << 10);
        let mut expected = BTreeMap::new();
        for offset in 5..5_000u64 {
            let key = (offset * 7919 % 1_000).to_be_bytes();
            map.insert(map.digest(&key), Offset::new(offset)).unwrap();
            expected.insert(key, Offset::new(offset));
        }
        assert_eq!(map.len(), 1_000);
        for (key, offset) in expected {
            assert_eq!(map.newest(map.digest(&key)), Some(offset));
        }
        assert_eq!(map.newest(map.digest(b"another")), None);
        assert_eq!(map.known_to(), Offset::new(5_000));
    }

    #[test]
    fn a_full_map_knows_up_to_the_first_key_that_had_no_room() {
        let mut map = map(10 * SLOT_BYTES);
        assert_eq!(map.known_to(), Offset::new(5), "nothing was told");
        let mut offset = 5;
        while map.insert(map.digest(&u64::to_be_bytes(offset)), Offset::new(offset)).is_ok() {
            offset += 1;
        }
        assert_eq!((map.len(), offset), (9, 14));
        assert_eq!(map.known_to(), Offset::new(14));
        map.insert(map.digest(&u64::to_be_bytes(6)), Offset::new(14))
            .expect("a known key needs no room");
        assert_eq!(map.newest(map.digest(&u64::to_be_bytes(6))), Some(Offset::new(14)));
        assert_eq!(map.insert(map.digest(b"new"), Offset::new(15)), Err(MapFull));
        assert_eq!(map.known_to(), Offset::new(15));
        map.knows(Offset::new(3));
        assert_eq!(map.known_to(), Offset::new(15), "it forgets nothing");
    }

    #[test]
    fn a_map_has_the_room_that_it_is_made_for() {
        for keys in [1, 8, 9, 10, 1_000] {
            let mut map = map(KeyMap::bytes_for(keys));
            for key in 0..keys {
                map.insert(map.digest(&key.to_be_bytes()), Offset::new(key))
                    .expect("it was made for them");
            }
        }
        assert_eq!(KeyMap::bytes_for(u64::MAX), usize::MAX);
    }

    #[test]
    fn the_smallest_map_holds_a_key() {
        for bytes in [0, 1, SLOT_BYTES, 2 * SLOT_BYTES] {
            let mut map = map(bytes);
            map.insert(map.digest(b""), Offset::new(9)).expect("there is room for one");
            assert_eq!(map.newest(map.digest(b"")), Some(Offset::new(9)));
            assert_eq!(map.newest(map.digest(b"x")), None, "and a search for others ends");
            assert_eq!(map.insert(map.digest(b"x"), Offset::new(10)), Err(MapFull));
        }
    }
}
