//! The transactions of a partition, as its log shows them: which are open, and from where on their
//! records are undecided.
//!
//! A transaction is open from its first batch to its marker, and decided for consumers when the
//! marker is committed: until then another leader may lack it. Open transactions keep their producer
//! in the table, however long it is idle.

use std::collections::{BTreeMap, BTreeSet};

use super::{ProducerError, Producers};
use crate::batch::EndMarker;
use crate::ids::{Offset, ProducerEpoch, ProducerId};
use crate::time::Timestamp;

/// The transaction that a marker ends, and the coordinator that sends it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ending {
    /// The transaction's producer.
    pub producer: ProducerId,
    /// The epoch that the marker carries.
    pub epoch: ProducerEpoch,
    /// Epoch of the transaction's coordinator.
    pub coordinator_epoch: i32,
    /// The epoch is one more than that of the transaction's records (KIP-890, transaction.version
    /// 2). So a marker with the epoch of an open transaction belongs to the one before.
    pub bumped: bool,
}

/// Whether a marker is to be appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum MarkerVerdict {
    /// It is new.
    Append,
    /// This coordinator has written it before, and nothing was begun since.
    Repeated,
}

/// An open transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenTransaction {
    /// Its producer.
    pub producer: ProducerId,
    /// Offset of its first record here.
    pub first: Offset,
    /// The broker's clock when its producer last wrote here.
    pub last_active: Timestamp,
}

/// Which transactions are undecided.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Transactions {
    /// The open ones, by the offset of their first record.
    pub open: BTreeSet<(Offset, ProducerId)>,
    /// Ended transactions whose marker may not be committed yet: marker offset to first record
    /// offset.
    pub ended: BTreeMap<Offset, Offset>,
    /// Offset of the newest marker.
    pub last_marker: Option<Offset>,
    /// Offset of the first transactional batch that the log ever had.
    pub since: Option<Offset>,
}

impl Producers {
    /// Decides about the marker of a coordinator.
    pub fn check_marker(&self, ending: &Ending) -> Result<MarkerVerdict, ProducerError> {
        let &Ending { producer: id, epoch, coordinator_epoch: found, bumped } = ending;
        let Some(entry) = self.entries.get(&id) else { return Ok(MarkerVerdict::Append) };
        if let Some(current) = entry.coordinator_epoch.filter(|&current| found < current) {
            return Err(ProducerError::OldCoordinator { id, found, current });
        }
        let late = bumped && entry.transaction.is_some() && epoch == entry.epoch;
        if epoch < entry.epoch || late {
            return Err(ProducerError::OldEpoch { id, epoch, current: entry.epoch });
        }
        let same = (epoch, Some(found)) == (entry.epoch, entry.coordinator_epoch);
        match same && entry.transaction.is_none() {
            true => Ok(MarkerVerdict::Repeated),
            false => Ok(MarkerVerdict::Append),
        }
    }

    /// If `id` has an open transaction with `epoch`: the epoch of the coordinator that ended its
    /// last transaction here (0: none has).
    pub fn coordinator_of_open(&self, id: ProducerId, epoch: ProducerEpoch) -> Option<i32> {
        self.is_in_transaction(id, epoch).then(|| self.coordinator_epoch(id))
    }

    /// The same, whether a transaction is open or not.
    pub fn coordinator_epoch(&self, id: ProducerId) -> i32 {
        self.entries.get(&id).and_then(|entry| entry.coordinator_epoch).unwrap_or(0)
    }

    /// Whether `id` has an open transaction here, in which it writes with `epoch`.
    pub fn is_in_transaction(&self, id: ProducerId, epoch: ProducerEpoch) -> bool {
        let entry = self.entries.get(&id);
        entry.is_some_and(|entry| entry.transaction.is_some() && entry.epoch == epoch)
    }

    /// Whether the producer has an open transaction, in any epoch.
    pub fn has_transaction(&self, id: ProducerId) -> bool {
        self.entries.get(&id).is_some_and(|entry| entry.transaction.is_some())
    }

    /// The last stable offset, given that everything below `high_watermark` is committed.
    pub fn last_stable(&self, high_watermark: Offset) -> Offset {
        let Transactions { open, ended, .. } = &self.transactions;
        if open.is_empty() && ended.is_empty() {
            return high_watermark;
        }
        let open = open.first().map(|&(first, _)| first);
        let ended = ended.range(high_watermark..).map(|(_, &first)| first).min();
        open.into_iter().chain(ended).fold(high_watermark, Offset::min)
    }

    /// Everything below `high_watermark` is committed, and with it the markers there.
    pub fn on_committed(&mut self, high_watermark: Offset) {
        let ended = &mut self.transactions.ended;
        while ended.first_key_value().is_some_and(|(&marker, _)| marker < high_watermark) {
            ended.pop_first();
        }
    }

    /// Offset of the first transactional batch that the log ever had, if any.
    pub fn transactions_since(&self) -> Option<Offset> {
        self.transactions.since
    }

    /// The open transactions, by the offset of their first record.
    pub fn open_transactions(&self) -> impl Iterator<Item = OpenTransaction> {
        self.transactions.open.iter().map(|&(first, producer)| {
            let last_active = self.entries[&producer].last_active;
            OpenTransaction { producer, first, last_active }
        })
    }

    /// For a [`Mutant`](crate::log::Mutant): forgets all open transactions.
    pub(crate) fn forget_open(&mut self) {
        for (_, id) in std::mem::take(&mut self.transactions.open) {
            let entry = self.entries.get_mut(&id).expect("an open transaction has a producer");
            entry.transaction = None;
            self.idle.insert((entry.last_active, id));
        }
    }

    /// Records an appended transactional batch.
    pub(super) fn on_transactional(&mut self, id: ProducerId, at: Offset) {
        self.transactions.since.get_or_insert(at);
        let entry = self.entries.get_mut(&id).expect("it was made for this batch");
        if entry.transaction.is_none() {
            entry.transaction = Some(at);
            self.transactions.open.insert((at, id));
            self.idle.remove(&(entry.last_active, id));
        }
    }

    /// Records an appended control batch of a producer that has an entry.
    pub(super) fn on_control(&mut self, id: ProducerId, at: Offset, marker: Option<EndMarker>) {
        self.transactions.since.get_or_insert(at);
        self.transactions.last_marker = Some(at);
        let Some(EndMarker { coordinator_epoch, .. }) = marker else { return };
        let Some(entry) = self.entries.get_mut(&id) else { return };
        entry.coordinator_epoch = Some(coordinator_epoch);
        self.end_transaction(id, at);
    }

    /// The batch at this offset ends the producer's transaction, if it has one.
    pub(super) fn end_transaction(&mut self, id: ProducerId, at: Offset) {
        if let Some(entry) = self.entries.get_mut(&id)
            && let Some(first) = entry.transaction.take()
        {
            self.transactions.last_marker = Some(at);
            self.transactions.open.remove(&(first, id));
            self.transactions.ended.insert(at, first);
            self.idle.insert((entry.last_active, id));
        }
    }
}

#[cfg(test)]
mod tests;
