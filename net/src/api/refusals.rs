//! Handles the batches that a producer has in flight behind a batch that it must retry.
//!
//! A producer has up to five requests in flight. The first may be refused for a reason that has passed when
//! the second comes. The second must not be called out of order then: librdkafka would begin a new epoch for
//! all partitions, and write uncertain batches a second time. So the second gets the first one's error.
//!
//! The second must not be acknowledged either. That is possible if the first is in the log in spite of its
//! error. librdkafka then concludes that the first was written, and reports its records without offsets.
//! Kafka lets that happen. Here the second gets REQUEST_TIMED_OUT, which admits that it may be written.
//! The producer sends both again, and the log answers each with its offset.
//!
//! The connection remembers that, because it sees every refusal, in the order in which the client does.

use std::collections::BTreeMap;

use engine::batch::{Header, Producer};
use engine::ids::TopicPartition;

use crate::broker::append::{Failure, Outcome};
use crate::broker::errors;
use crate::wire::ErrorCode;

/// Most batches behind a refused one that share its error. A client that sends more has given up on
/// the first.
const BEHIND_MAX: u8 = 4;
/// Most partitions that one connection remembers. One more makes it forget them all.
const PARTITIONS_MAX: usize = 2_000;

const BEHIND: &str = "the batch before this one was refused";

/// The place of a batch among those of its idempotent producer.
#[derive(Clone, Copy)]
pub struct Sequences {
    first: Producer,
    count: u32,
}

impl Sequences {
    /// Reads it from the header of a batch. `None` if the batch has no valid header or no sequence.
    pub fn of(batch: &[u8]) -> Option<Sequences> {
        let header = Header::peek(batch).ok()?;
        let first = header.producer().filter(|producer| producer.base_sequence.is_some())?;
        Some(Sequences { first, count: header.record_count() })
    }

    /// What the header of the producer's next batch says.
    fn next(self) -> Producer {
        let base_sequence = self.first.base_sequence.map(|first| first.plus(self.count));
        Producer { base_sequence, ..self.first }
    }
}

/// The last error of one connection for one partition.
struct Refusal {
    code: ErrorCode,
    /// How many more batches may share it.
    left: u8,
    /// The batch that directly follows the last one that failed.
    next: Option<Producer>,
}

/// The last errors of one connection, by partition.
#[derive(Default)]
pub struct Refusals(BTreeMap<TopicPartition, Refusal>);

impl Refusals {
    /// Whether no batch is expected to come again.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records the next outcome for a partition, and changes it if it follows a refusal.
    pub fn on_outcome(
        &mut self,
        id: TopicPartition,
        sent: Option<Sequences>,
        outcome: &mut Outcome,
    ) {
        let before = self.0.remove(&id).filter(|before| before.left > 0);
        let follows = |before: &Refusal| sent.is_some_and(|sent| before.next == Some(sent.first));
        let (code, left) = match (outcome.as_ref().map_err(errors::of_produce), before) {
            (Err(ErrorCode::OutOfOrderSequenceNumber), Some(before)) => {
                *outcome = Err(Failure::Request(before.code, BEHIND));
                (before.code, before.left - 1)
            }
            (Ok(_), Some(before)) if follows(&before) => {
                *outcome = Err(Failure::Request(ErrorCode::RequestTimedOut, BEHIND));
                (before.code, before.left - 1)
            }
            (Err(code), _) if code.is_retriable() && code != ErrorCode::CorruptMessage => {
                (code, BEHIND_MAX)
            }
            _ => return,
        };
        if self.0.len() == PARTITIONS_MAX {
            self.0.clear();
        }
        self.0.insert(id, Refusal { code, left, next: sent.map(Sequences::next) });
    }
}

#[cfg(test)]
mod tests {
    use engine::batch::Sequence;
    use engine::ids::{PartitionIndex, ProducerEpoch, ProducerId, TopicId};

    use super::*;
    use crate::broker::append::Done;

    const LATE: ErrorCode = ErrorCode::OutOfOrderSequenceNumber;
    const FULL: ErrorCode = ErrorCode::KafkaStorageError;

    fn told(refusals: &mut Refusals, partition: i32, code: ErrorCode) -> ErrorCode {
        let id =
            TopicPartition { topic: TopicId::random(1, 2), partition: PartitionIndex(partition) };
        let mut outcome = Err(Failure::Request(code, ""));
        refusals.on_outcome(id, None, &mut outcome);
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

    /// Whether a batch of two records is acknowledged. `sent` is its producer id and first sequence.
    fn is_acked(refusals: &mut Refusals, sent: Option<(i64, i32)>, is_written: bool) -> bool {
        let id = TopicPartition { topic: TopicId::random(1, 2), partition: PartitionIndex(0) };
        let sent = sent.map(|(id, first)| {
            let (id, epoch) = (ProducerId(id), ProducerEpoch(0));
            let first = Producer { id, epoch, base_sequence: Sequence::from_wire(first) };
            Sequences { first, count: 2 }
        });
        let done = Done { base: 0, log_append_time: -1, log_start: 0 };
        let mut outcome = if is_written { Ok(done) } else { Err(Failure::TimedOut) };
        refusals.on_outcome(id, sent, &mut outcome);
        outcome.is_ok()
    }

    #[test]
    fn no_batch_is_acknowledged_before_the_one_that_it_follows() {
        let after_failure = |failed, sent: &[Option<(i64, i32)>]| {
            let refusals = &mut Refusals::default();
            is_acked(refusals, failed, false);
            sent.iter().map(|&sent| is_acked(refusals, sent, true)).collect::<Vec<_>>()
        };
        let of = |first| Some((7, first));
        let retried = after_failure(of(0), &[2, 4, 0, 2, 4].map(of));
        assert_eq!(retried, [false, false, true, true, true]);
        let given_up = after_failure(of(0), &[2, 4, 6, 8, 10].map(of));
        assert_eq!(given_up, [false, false, false, false, true]);
        assert_eq!(after_failure(of(i32::MAX), &[of(1)]), [false], "sequences wrap");
        assert_eq!(after_failure(of(0), &[of(4)]), [true], "another broker took those between");
        assert_eq!(after_failure(of(0), &[Some((8, 2))]), [true], "another producer");
        assert_eq!(after_failure(None, &[None]), [true], "its retry would be written twice");
    }

    #[test]
    fn only_so_many_partitions_are_remembered() {
        let refusals = &mut Refusals::default();
        (0..PARTITIONS_MAX as i32).for_each(|partition| _ = told(refusals, partition, FULL));
        assert_eq!(told(refusals, 0, LATE), FULL);
        told(refusals, -1, FULL);
        assert_eq!(told(refusals, 0, LATE), LATE);
    }
}
