//! Tests of how transactions open and end, and which records they hold back.

use super::*;
use crate::batch::{Batch, BatchBuilder, Marker, NewRecord, Producer, Sequence, Stamp, stamp};
use crate::ids::LeaderEpoch;
use crate::producers::{ProducerLimits, SequenceCheck, Truncated};

const LIMITS: ProducerLimits = ProducerLimits { producers_max: 3, expiration_ms: 1_000 };

/// A log's table, and where the log ends.
struct Table(Producers);

fn writer(id: i64, epoch: i16, sequence: i32) -> Producer {
    let base_sequence = Sequence::from_wire(sequence);
    Producer { id: ProducerId(id), epoch: ProducerEpoch(epoch), base_sequence }
}

fn data(producer: Producer, transactional: bool) -> Vec<u8> {
    let mut builder = BatchBuilder::new(999).producer(producer);
    if transactional {
        builder = builder.transactional();
    }
    builder.push(&NewRecord::default()).unwrap();
    builder.build().unwrap()
}

impl Table {
    fn new() -> Table {
        Table(Producers::new(LIMITS, Offset::ZERO))
    }

    fn check(
        &self,
        producer: Producer,
        transactional: bool,
    ) -> Result<SequenceCheck, ProducerError> {
        self.0.check(&Batch::first(&data(producer, transactional)).unwrap())
    }

    fn put(&mut self, mut bytes: Vec<u8>, now: i64) {
        stamp(&mut bytes, Stamp { base_offset: self.0.end(), leader_epoch: LeaderEpoch(0) });
        let _ = self.0.update(&Batch::first(&bytes).unwrap(), Timestamp(now));
    }

    /// Appends a batch of one record.
    fn write(&mut self, producer: Producer, transactional: bool) {
        self.put(data(producer, transactional), 0);
    }

    fn end(&mut self, id: i64, epoch: i16, coordinator_epoch: i32) {
        let by = writer(id, epoch, -1);
        let marker = BatchBuilder::marker(Marker::Commit, by, coordinator_epoch, Timestamp(1));
        self.put(marker.build().unwrap(), 0);
    }

    fn stable(&self, high_watermark: u64) -> u64 {
        self.0.last_stable(Offset::new(high_watermark)).value()
    }

    fn ending(
        &self,
        epoch: i16,
        coordinator_epoch: i32,
        bumped: bool,
    ) -> Result<MarkerVerdict, ProducerError> {
        let (producer, epoch) = (ProducerId(1), ProducerEpoch(epoch));
        self.0.check_marker(&Ending { producer, epoch, coordinator_epoch, bumped })
    }
}

#[test]
fn what_is_undecided_is_held_back_until_the_marker_is_committed() {
    let mut table = Table::new();
    assert_eq!((table.stable(0), table.0.transactions_since()), (0, None));
    table.write(writer(9, 0, 0), false);
    assert_eq!((table.stable(1), table.0.transactions_since()), (1, None));
    table.write(writer(1, 0, 0), true);
    table.write(writer(2, 0, 0), true);
    table.write(writer(1, 0, 1), true);
    assert_eq!(table.0.transactions_since(), Some(Offset::new(1)));
    assert_eq!((table.stable(4), table.stable(1), table.stable(0)), (1, 1, 0));
    table.end(1, 0, 0);
    assert_eq!(table.stable(4), 1, "its marker stands at 4 and is not committed");
    assert_eq!(table.stable(5), 2, "the other one is open");
    table.end(2, 0, 0);
    assert_eq!((table.stable(4), table.stable(5), table.stable(6)), (1, 2, 6));
    table.0.on_committed(Offset::new(5));
    assert_eq!((table.stable(5), table.stable(6)), (2, 6));
    table.0.on_committed(Offset::new(6));
    assert_eq!(table.0.transactions.ended.len(), 0, "nothing is kept that is decided");
}

#[test]
fn a_producer_is_in_its_transaction_or_out_of_it() {
    let mut table = Table::new();
    let (id, epoch) = (ProducerId(1), ProducerEpoch(4));
    table.write(writer(1, 4, 0), true);
    assert!(table.0.is_in_transaction(id, epoch));
    assert!(!table.0.is_in_transaction(id, ProducerEpoch(5)));
    assert!(matches!(table.check(writer(1, 4, 0), true), Ok(SequenceCheck::Duplicate(_))));
    assert_eq!(table.check(writer(1, 4, 1), true), Ok(SequenceCheck::Append));
    assert_eq!(table.check(writer(1, 4, -1), true), Ok(SequenceCheck::Append), "a coordinator's");
    let outside = |epoch| {
        let epoch = ProducerEpoch(epoch);
        Err(ProducerError::InTransaction { id, epoch })
    };
    assert_eq!(table.check(writer(1, 4, 1), false), outside(4));
    assert_eq!(table.check(writer(1, 5, 0), true), outside(5), "the old one has to end first");
    table.end(1, 5, 0);
    assert!(!table.0.is_in_transaction(id, epoch));
    let fenced = ProducerError::OldEpoch { id, epoch, current: ProducerEpoch(5) };
    assert_eq!(table.check(writer(1, 4, 1), true), Err(fenced));
    assert_eq!(table.check(writer(1, 4, -1), true), Err(fenced), "a coordinator's, too");
    assert_eq!(table.check(writer(1, 5, 0), true), Ok(SequenceCheck::Append));
    assert!(table.check(writer(1, 5, 1), true).is_err(), "the next one begins at 0");
}

#[test]
fn markers_are_fenced_and_written_once() {
    use MarkerVerdict::{Append, Repeated};
    let mut table = Table::new();
    assert_eq!(table.ending(3, 7, false), Ok(Append), "an unknown producer is fenced by it");
    table.write(writer(1, 3, 0), true);
    assert_eq!(table.ending(3, 7, false), Ok(Append));
    assert_eq!(table.ending(4, 7, true), Ok(Append));
    let (id, current) = (ProducerId(1), ProducerEpoch(3));
    let old = |epoch| Err(ProducerError::OldEpoch { id, epoch: ProducerEpoch(epoch), current });
    assert_eq!(table.ending(2, 7, false), old(2));
    assert_eq!(table.ending(3, 7, true), old(3), "it ended the transaction before");
    table.end(1, 3, 7);
    assert_eq!(table.ending(3, 7, false), Ok(Repeated));
    assert_eq!(table.ending(3, 7, true), Ok(Repeated));
    assert_eq!(table.ending(3, 8, false), Ok(Append), "a new coordinator fences the old one");
    let fenced = ProducerError::OldCoordinator { id, found: 6, current: 7 };
    assert_eq!(table.ending(3, 6, false), Err(fenced));
    assert_eq!(table.ending(9, 6, true), Err(fenced));
}

#[test]
fn a_marker_without_records_tells_no_sequence() {
    let mut table = Table::new();
    // The producer's earlier batches were deleted.
    table.end(1, 4, 0);
    assert!(table.0.takes_any_sequence(ProducerId(1)));
    assert_eq!(table.check(writer(1, 4, 30), true), Ok(SequenceCheck::Append));
    assert!(table.check(writer(1, 5, 30), true).is_err(), "a new epoch begins at 0");
    table.write(writer(1, 4, 30), true);
    assert!(!table.0.takes_any_sequence(ProducerId(1)));
    assert!(table.check(writer(1, 4, 32), true).is_err());
    table.end(1, 5, 0);
    assert!(!table.0.takes_any_sequence(ProducerId(1)), "and so does one that a marker begins");
    assert!(table.check(writer(1, 5, 1), true).is_err());
}

#[test]
fn an_open_transaction_keeps_its_producer() {
    let mut table = Table::new();
    for id in 1..=3 {
        table.write(writer(id, 0, 0), id < 3);
    }
    table.write(writer(4, 0, 0), true);
    let known = |table: &Table| table.0.active().map(|one| one.id.0).collect::<Vec<_>>();
    assert_eq!(known(&table), [1, 2, 4], "3 has none");
    let refused = Err(ProducerError::TooManyOpen { max: 3 });
    assert_eq!(table.check(writer(5, 0, 0), true), refused);
    assert_eq!(table.check(writer(5, 0, 0), false), Ok(SequenceCheck::Append));
    assert_eq!(table.check(writer(1, 0, 1), true), Ok(SequenceCheck::Append), "it is open");
    // Followers accept every batch that their leader accepted.
    table.write(writer(5, 0, 0), true);
    assert_eq!(known(&table), [1, 2, 4, 5]);
    assert_eq!(table.0.expire(Timestamp(1 << 40), 9), 0);
    table.end(4, 0, 0);
    assert_eq!(table.0.expire(Timestamp(1 << 40), 9), 1);
    assert_eq!(known(&table), [1, 2, 5]);
    let open: Vec<_> = table.0.open_transactions().map(|open| open.producer.0).collect();
    assert_eq!(open, [1, 2, 5]);
    let described = table.0.active().next().unwrap();
    assert_eq!(described.transaction_start, Some(Offset::ZERO));
}

#[test]
fn truncation_reopens_what_a_marker_had_ended() {
    let mut table = Table::new();
    table.write(writer(1, 0, 0), true);
    table.write(writer(2, 0, 0), false);
    table.write(writer(2, 0, 1), true);
    let mut exact = Table(table.0.clone());
    assert_eq!(exact.0.truncate_to(Offset::new(2)), Truncated::Exact);
    assert_eq!(exact.0.open_transactions().count(), 1, "that of 2 never was");
    assert_eq!(exact.0.expire(Timestamp(1 << 40), 9), 1, "so that it may go");
    table.end(1, 0, 0);
    assert_eq!(table.stable(4), 2);
    let asks = Table(table.0.clone()).0.truncate_to(Offset::new(3));
    assert_eq!(asks, Truncated::Replay, "the marker goes");
}

#[test]
fn a_snapshot_has_the_transactions() {
    let mut table = Table::new();
    table.write(writer(1, 2, 0), true);
    table.write(writer(2, 0, 0), true);
    table.end(1, 3, 9);
    let snapshot = table.0.snapshot();
    let restored = Table(Producers::restore(&snapshot, LIMITS).unwrap());
    assert_eq!(restored.0.snapshot(), snapshot);
    assert_eq!((restored.stable(2), restored.stable(3)), (0, 1));
    assert_eq!(restored.0.transactions, table.0.transactions);
    assert_eq!(restored.ending(3, 9, true), Ok(MarkerVerdict::Repeated));
    let mut damaged = snapshot.clone();
    damaged.ended[0].0 = 3;
    assert!(Producers::restore(&damaged, LIMITS).is_err(), "a marker behind the end");
    let mut damaged = snapshot;
    damaged.producers[1].transaction = Some(3);
    assert!(Producers::restore(&damaged, LIMITS).is_err(), "a transaction behind the end");
}

#[test]
fn markers_that_end_nothing_leave_room_for_producers() {
    let mut table = Table::new();
    (1..10).for_each(|id| table.end(id, 0, 0));
    assert!(table.0.has_room_for(ProducerId(10), Timestamp(0)));
}

#[test]
fn a_marker_adds_no_producer_while_the_owner_is_crowded() {
    let mut table = Table::new();
    table.write(writer(1, 0, 0), true);
    table.0.is_crowded = true;
    (1..3).for_each(|id| table.end(id, 0, 0));
    assert_eq!((table.0.len(), table.stable(3)), (1, 3));
}

#[test]
fn a_truncated_table_is_that_of_the_shorter_log() {
    // Every history of five batches and markers of two producers.
    for history in 0..6_i64.pow(5) {
        let (mut table, mut earlier) = (Table::new(), Vec::new());
        for at in 0..5 {
            earlier.push(table.0.clone());
            match history / 6_i64.pow(at) % 6 {
                kind @ 0..4 => table.write(writer(kind % 2, 0, at as i32), kind > 1),
                kind => table.end(kind % 2, 0, 0),
            }
        }
        for then in earlier {
            let mut cut = table.0.clone();
            if cut.truncate_to(then.end()) == Truncated::Exact {
                assert_eq!(cut.transactions, then.transactions, "{history}");
                assert!(Producers::restore(&cut.snapshot(), LIMITS).is_ok(), "{history}");
            }
        }
    }
}

#[test]
fn a_snapshot_whose_first_transaction_was_truncated_keeps_its_producers() {
    let mut table = Table::new();
    table.write(writer(1, 0, 0), true);
    let mut snapshot = table.0.snapshot();
    snapshot.transactions_since = Some(7);
    assert!(Producers::restore(&snapshot, LIMITS).unwrap().has_transaction(ProducerId(1)));
}
