//! Compares the clients' responses with the partitions' final content. Knows nothing of
//! coordinators.

use std::collections::{BTreeMap, BTreeSet};

use super::client::RECORDS;
use super::partition::Partition;

#[derive(Default)]
pub struct Oracle {
    /// The first invariant that broke, and how.
    pub broken: Option<String>,
    /// The outcome of each transaction as its client learned it: whether it is committed.
    told: BTreeMap<u64, bool>,
}

impl Oracle {
    pub fn fail(&mut self, invariant: &str, how: String) {
        self.broken.get_or_insert(format!("{invariant}: {how}"));
    }

    pub fn on_ended(&mut self, transaction: u64, commit: bool) {
        self.told.insert(transaction, commit);
    }

    /// How many transactions ended with their client's knowledge.
    pub fn ended(&self) -> usize {
        self.told.len()
    }

    /// Everything has settled.
    pub fn evaluate(&mut self, partitions: &[Partition], tasks: usize) {
        let mut outcomes: BTreeMap<u64, bool> = BTreeMap::new();
        let mut copied = BTreeMap::new();
        for batch in partitions.iter().flat_map(|partition| &partition.batches) {
            let transaction = batch.transaction;
            let Some(outcome) = batch.outcome else {
                return self.fail("NoHangingTransaction", format!("{transaction} is open"));
            };
            if *outcomes.entry(transaction).or_insert(outcome) != outcome {
                let how = format!("{transaction} is committed and aborted");
                return self.fail("ReadCommittedIsAtomic", how);
            }
            if let Some(told) = self.told.get(&transaction).filter(|told| **told != outcome) {
                let how = format!("{transaction}: told commit {told}, carried out {outcome}");
                return self.fail("OneDecision", how);
            }
            if outcome {
                *copied.entry(batch.record).or_insert(0) += 1;
            }
        }
        let twice: BTreeSet<_> = copied.iter().filter(|(_, count)| **count != 1).collect();
        if !twice.is_empty() {
            return self.fail("ExactlyOnceCopy", format!("copied twice: {twice:?}"));
        }
        let all = (0..tasks).flat_map(|task| (0..RECORDS).map(move |record| (task, record)));
        let missing: Vec<_> = all.filter(|record| !copied.contains_key(record)).collect();
        if !missing.is_empty() {
            self.fail("ExactlyOnceCopy", format!("not copied: {missing:?}"));
        }
    }
}
