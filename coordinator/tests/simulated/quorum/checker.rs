//! The invariants of the quorum that hold across its nodes.

use std::collections::BTreeMap;

use engine::ids::{BrokerId, Offset};

/// The facts that all nodes must agree on, across all restarts.
#[derive(Default)]
pub struct Truth {
    /// The entry that was first applied at each offset, by any node.
    pub applied: BTreeMap<u64, Vec<Vec<u8>>>,
    /// The leader of each leader epoch.
    leaders: BTreeMap<u64, BrokerId>,
    /// Values that were acknowledged, with their offsets.
    pub acknowledged: BTreeMap<u64, u64>,
    pub next_value: u64,
}

impl Truth {
    pub fn check(&mut self, at: u64, records: &[Vec<u8>]) {
        let before = self.applied.entry(at).or_insert_with(|| records.to_vec());
        assert_eq!(before, records, "PrefixesAgree: two entries at offset {at}");
    }

    /// The entries of a snapshot, which must be what everybody has.
    pub fn unpack(&mut self, bytes: &[u8], end: Offset) -> Vec<Vec<Vec<u8>>> {
        let mut at = 0;
        let mut word = |len: usize| {
            let word = bytes.get(at..at + len).expect("SnapshotsAreWhole");
            at += len;
            word.to_vec()
        };
        let mut entries = Vec::new();
        for index in 0..end.value() {
            let count = u32::from_le_bytes(word(4).try_into().unwrap());
            let mut record = |_| {
                let len = u32::from_le_bytes(word(4).try_into().unwrap());
                word(len as usize)
            };
            let records: Vec<Vec<u8>> = (0..count).map(&mut record).collect();
            self.check(index, &records);
            entries.push(records);
        }
        entries
    }

    pub fn leads(&mut self, term: u64, who: BrokerId) {
        let before = self.leaders.entry(term).or_insert(who);
        assert_eq!(*before, who, "OneLeaderPerTerm: two leaders in term {term}");
    }

    pub fn terms(&self) -> usize {
        self.leaders.len()
    }
}
