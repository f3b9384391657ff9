//! Handles the batches that a producer has in flight behind a batch that it must retry.
//!
//! A producer has up to five requests in flight. The first may be refused for a reason that has passed when
//! the second comes. The second must not be called out of order then: librdkafka would begin a new epoch for
//! all partitions, and write uncertain batches a second time. So the second gets the first one's error.
//!
//! The second may also succeed, if the first is in the log in spite of its error. librdkafka then reports the
//! first one's records as delivered without offsets. That success stands, as in Kafka 4.4 (7 of 1,722
//! records beside a paused follower). We tried to answer it with
//! REQUEST_TIMED_OUT: if the first expired in the client meanwhile, librdkafka wrote the second twice.
//!
//! The connection remembers the error, because it sees every refusal, in the order in which the client does.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use engine::ids::TopicPartition;
use wire::ErrorCode;

use crate::broker::errors;
use crate::broker::partitions::append::{Failure, Outcome};

/// Most batches behind a refused one that share its error. A client that sends more has given up on
/// the first.
const BEHIND_MAX: u8 = 4;
/// Most partitions that one connection remembers. One more makes it forget them all.
const PARTITIONS_MAX: usize = 2_000;
/// Once the connections of a shard remember so many together, each remembers [`CROWDED_PARTITIONS_MAX`].
/// A partition takes about 45 bytes.
const SHARD_PARTITIONS_MAX: usize = 200_000;
const CROWDED_PARTITIONS_MAX: usize = 64;

/// The number of partitions that all connections of a shard remember.
#[derive(Clone, Default)]
pub(crate) struct Remembered(Rc<Cell<usize>>);

/// By partition, the last error of one connection, and how many more batches may share it.
#[derive(Default)]
pub(crate) struct Refusals(BTreeMap<TopicPartition, (ErrorCode, u8)>, Remembered);

impl Drop for Refusals {
    fn drop(&mut self) {
        self.1.0.update(|all| all - self.0.len());
    }
}

impl Refusals {
    /// Those of a new connection, which count for `shard`.
    pub(crate) fn new(shard: &Remembered) -> Refusals {
        Refusals(BTreeMap::new(), shard.clone())
    }

    /// Whether no batch is expected to come again.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records the next outcome for a partition, and changes it if it follows a refusal.
    pub(crate) fn on_outcome(&mut self, id: TopicPartition, outcome: &mut Outcome) {
        let others = self.1.0.get() - self.0.len();
        match (outcome.as_ref().map_err(errors::of_produce), self.0.remove(&id)) {
            (Err(ErrorCode::OutOfOrderSequenceNumber), Some((code, left @ 1..))) => {
                *outcome = Err(Failure::Request(code, "the batch before this one was refused"));
                self.0.insert(id, (code, left - 1));
            }
            (Err(code), _) if code.is_retriable() && code != ErrorCode::CorruptMessage => {
                let is_crowded = others >= SHARD_PARTITIONS_MAX;
                if self.0.len() >= if is_crowded { CROWDED_PARTITIONS_MAX } else { PARTITIONS_MAX }
                {
                    self.0.clear();
                }
                self.0.insert(id, (code, BEHIND_MAX));
            }
            _ => {}
        }
        self.1.0.set(others + self.0.len());
    }
}

#[cfg(test)]
mod tests {
    use engine::ids::{PartitionIndex, TopicId};

    use super::*;

    const LATE: ErrorCode = ErrorCode::OutOfOrderSequenceNumber;
    const FULL: ErrorCode = ErrorCode::KafkaStorageError;

    fn told(refusals: &mut Refusals, partition: i32, code: ErrorCode) -> ErrorCode {
        let id =
            TopicPartition { topic: TopicId::random(1, 2), partition: PartitionIndex(partition) };
        let mut outcome = Err(Failure::Request(code, ""));
        refusals.on_outcome(id, &mut outcome);
        errors::of_produce(&outcome.expect_err("it stays refused"))
    }

    #[test]
    fn the_batches_in_flight_share_a_refusal() {
        let refusals = &mut Refusals::default();
        told(refusals, 0, FULL);
        told(refusals, 1, ErrorCode::InvalidRecord);
        assert_eq!(told(refusals, 1, LATE), LATE, "that batch does not come again");
        assert_eq!([LATE; 5].map(|code| told(refusals, 0, code)), [FULL, FULL, FULL, FULL, LATE]);
    }

    #[test]
    fn only_so_many_partitions_are_remembered() {
        let refusals = &mut Refusals::default();
        (0..PARTITIONS_MAX as i32).for_each(|partition| _ = told(refusals, partition, FULL));
        assert_eq!(told(refusals, 0, LATE), FULL);
        told(refusals, -1, FULL);
        assert_eq!(told(refusals, 0, LATE), LATE);
    }

    #[test]
    fn a_crowd_of_connections_remembers_little_more_than_its_shard_may() {
        let (shard, full) = (Remembered::default(), SHARD_PARTITIONS_MAX / PARTITIONS_MAX);
        let mut all = Vec::from_iter((0..2 * full).map(|_| Refusals::new(&shard)));
        for refusals in &mut all {
            (0..PARTITIONS_MAX as i32).for_each(|partition| _ = told(refusals, partition, FULL));
        }
        let (early, late) = all.split_at(full);
        assert!(early.iter().all(|it| it.0.len() == PARTITIONS_MAX));
        assert!(late.iter().all(|it| (1..=CROWDED_PARTITIONS_MAX).contains(&it.0.len())));
        drop(all);
        assert_eq!(shard.0.get(), 0);
    }
}
