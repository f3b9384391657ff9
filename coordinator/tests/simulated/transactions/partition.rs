//! Partitions as a transaction knows them: what their leaders remember of producers, and which
//! records count in the end. Their logs lose nothing; other worlds try that.

use std::collections::BTreeMap;

use coordinator::transaction::request::Producer;
use engine::ids::ProducerId;

/// A marker.
#[derive(Clone, Copy, Debug)]
pub struct Mark {
    pub producer: Producer,
    pub coordinator: i32,
    pub commit: bool,
}

/// A newer coordinator has written a marker of this producer.
#[derive(Clone, Copy, Debug)]
pub struct Fenced;

/// Why a leader takes no batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The producer has a newer epoch.
    OldEpoch,
    /// The marker of the transaction before has not come yet.
    Concurrent,
    /// The transaction ended while it was verified, or does not have the partition.
    Unverified,
    /// Batches before it are missing.
    OutOfOrder,
}

/// Whether a transaction has been seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    Ongoing,
    Needed(u64),
}

#[derive(Default)]
struct Known {
    epoch: i16,
    coordinator: i32,
    open: bool,
    guard: Option<u64>,
    next: i32,
}

/// A leader's producer state.
#[derive(Default)]
pub struct Ledger {
    producers: BTreeMap<ProducerId, Known>,
    guards: u64,
}

impl Ledger {
    pub fn verification(&mut self, producer: Producer) -> Result<Check, Refused> {
        let known = self.producers.entry(producer.id).or_default();
        match producer.epoch.0 {
            epoch if epoch < known.epoch => Err(Refused::OldEpoch),
            epoch if known.open && epoch == known.epoch => Ok(Check::Ongoing),
            _ if known.open => Err(Refused::Concurrent),
            _ => {
                self.guards += 1;
                Ok(Check::Needed(*known.guard.get_or_insert(self.guards)))
            }
        }
    }

    /// Whether a verified batch may still come in: not after a marker, even if the next transaction
    /// is open by then.
    pub fn admit(&mut self, producer: Producer, guard: u64) -> Result<(), Refused> {
        self.verification(producer)?;
        let known = &self.producers[&producer.id];
        if known.guard == Some(guard) { Ok(()) } else { Err(Refused::Unverified) }
    }

    /// The transaction has records here.
    pub fn begin(&mut self, producer: Producer) {
        let known = self.producers.entry(producer.id).or_default();
        if producer.epoch.0 > known.epoch {
            known.next = 0;
        }
        (known.epoch, known.open) = (producer.epoch.0, true);
    }

    /// Whether the marker is to be written; one that comes again is not.
    pub fn mark(&mut self, mark: Mark) -> Result<bool, Fenced> {
        let known = self.producers.entry(mark.producer.id).or_default();
        if mark.coordinator < known.coordinator || mark.producer.epoch.0 < known.epoch {
            return Err(Fenced);
        }
        if mark.producer.epoch.0 > known.epoch {
            known.next = 0;
        }
        let before = (known.epoch, known.coordinator, known.open);
        (known.epoch, known.coordinator) = (mark.producer.epoch.0, mark.coordinator);
        (known.open, known.guard) = (false, None);
        Ok(before != (known.epoch, known.coordinator, false))
    }
}

pub struct Batch {
    producer: ProducerId,
    /// The transaction, as its client counts.
    pub transaction: u64,
    /// Task and number of the record that was copied.
    pub record: (usize, i64),
    /// Whether it counts, once that is known.
    pub outcome: Option<bool>,
}

#[derive(Default)]
pub struct Partition {
    pub ledger: Ledger,
    pub batches: Vec<Batch>,
}

/// A batch on its way.
#[derive(Clone, Debug)]
pub struct Produce {
    pub producer: Producer,
    pub partition: i32,
    pub sequence: i32,
    pub transaction: u64,
    pub record: (usize, i64),
}

impl Partition {
    /// Whether this batch is here already.
    pub fn has(&self, produce: &Produce) -> bool {
        let known = self.ledger.producers.get(&produce.producer.id);
        known.is_some_and(|known| {
            known.epoch == produce.producer.epoch.0 && produce.sequence < known.next
        })
    }

    pub fn append(&mut self, produce: &Produce) -> Result<(), Refused> {
        let known = self.ledger.producers.get(&produce.producer.id);
        let same = known.filter(|known| known.epoch == produce.producer.epoch.0);
        if produce.sequence > same.map_or(0, |known| known.next) {
            return Err(Refused::OutOfOrder);
        }
        self.ledger.begin(produce.producer);
        self.ledger.producers.get_mut(&produce.producer.id).expect("just begun").next += 1;
        self.batches.push(Batch {
            producer: produce.producer.id,
            transaction: produce.transaction,
            record: produce.record,
            outcome: None,
        });
        Ok(())
    }

    pub fn mark(&mut self, mark: Mark) -> Result<(), Fenced> {
        self.ledger.mark(mark)?;
        for batch in &mut self.batches {
            if batch.producer == mark.producer.id && batch.outcome.is_none() {
                batch.outcome = Some(mark.commit);
            }
        }
        Ok(())
    }
}
