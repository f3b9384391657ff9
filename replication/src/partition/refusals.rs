//! Batches that were refused for a reason that passes (another broker leads, too few replicas, no space),
//! and those that their producers had sent behind them before they could know.
//!
//! A producer has up to five requests in flight. When the first of them is refused, and the reason has
//! passed when the second comes, the second must not be told that it is out of order: librdkafka then
//! begins a new epoch for all partitions, and writes again whatever was uncertain elsewhere, so that it
//! stands there twice. So the second is refused for the same reason, until the first comes again.

use std::collections::BTreeMap;

use engine::batch::Producer;
use engine::ids::ProducerId;
use engine::log::AppendError;
use engine::producers::ProducerError;

use super::Refused;

/// Batches behind a refused one that are refused for its sake: as many as a producer has in flight beside
/// it. A client that sends more has given the first one up.
const BEHIND_MAX: u8 = 4;
/// Producers that are remembered. One more, and all are forgotten: they get the answer of the sequence
/// check.
const PRODUCERS_MAX: usize = 1_000;

/// By producer, the first batch that was refused.
#[derive(Default)]
pub(super) struct Refusals(BTreeMap<ProducerId, Refusal>);

struct Refusal {
    first: Producer,
    why: Refused,
    /// So many behind it are still refused for its sake.
    left: u8,
}

impl Refusals {
    /// The answer to a `batch` that ended as `done`.
    pub fn told<T>(&mut self, batch: &Producer, done: Result<T, Refused>) -> Result<T, Refused> {
        let refused = match done {
            Ok(done) => {
                if !self.0.is_empty() {
                    self.0.remove(&batch.id);
                }
                return Ok(done);
            }
            Err(refused) => refused,
        };
        let known = self.0.get_mut(&batch.id).filter(|known| {
            known.first.epoch == batch.epoch && known.first.base_sequence != batch.base_sequence
        });
        let told = match (known, &refused) {
            (
                Some(known),
                Refused::Log(AppendError::Producer(ProducerError::OutOfOrder { .. })),
            ) if known.left > 0 => {
                known.left -= 1;
                known.why.clone()
            }
            (None, why) if passes(why) && batch.base_sequence.is_some() => {
                if self.0.len() == PRODUCERS_MAX {
                    self.0.clear();
                }
                let refusal = Refusal { first: *batch, why: why.clone(), left: BEHIND_MAX };
                self.0.insert(batch.id, refusal);
                refused
            }
            _ => refused,
        };
        Err(told)
    }
}

/// Whether the same batch may be taken when it comes again, by this broker or by the next leader.
fn passes(refused: &Refused) -> bool {
    match refused {
        Refused::NotLeader | Refused::Replicas(_) => true,
        Refused::Unverified => false,
        Refused::Log(error) => match error {
            AppendError::NoSpace
            | AppendError::NoDescriptor
            | AppendError::TooManyProducers
            | AppendError::Closed
            | AppendError::Truncating
            | AppendError::DiskFailed
            | AppendError::Epochs(_) => true,
            AppendError::Producer(_) => false,
        },
    }
}

#[cfg(test)]
mod tests {
    use engine::batch::Sequence;
    use engine::ids::ProducerEpoch;

    use super::*;

    fn batch(id: i64, epoch: i16, sequence: i32) -> Producer {
        let base_sequence = Sequence::from_wire(sequence);
        Producer { id: ProducerId(id), epoch: ProducerEpoch(epoch), base_sequence }
    }

    fn out_of_order(batch: &Producer) -> Refused {
        let Producer { id, epoch, base_sequence } = *batch;
        let found = base_sequence.expect("it has one");
        Refused::Log(ProducerError::OutOfOrder { id, epoch, found, last: None }.into())
    }

    impl Refusals {
        /// The answer to a batch that is out of order; `None` if just that.
        fn behind(&mut self, batch: &Producer) -> Option<Refused> {
            let refused = out_of_order(batch);
            let told = self.told::<()>(batch, Err(refused.clone())).expect_err("it is refused");
            Some(told).filter(|told| *told != refused)
        }
    }

    const NO_SPACE: Refused = Refused::Log(AppendError::NoSpace);

    #[test]
    fn a_batch_behind_a_refused_one_waits_until_that_comes_again() {
        let mut refusals = Refusals::default();
        let refused = refusals.told::<()>(&batch(1, 0, 7), Err(Refused::NotLeader));
        assert_eq!(refused, Err(Refused::NotLeader));
        assert_eq!(refusals.behind(&batch(1, 0, 8)), Some(Refused::NotLeader));
        assert_eq!(refusals.told::<()>(&batch(1, 0, 8), Err(NO_SPACE)), Err(NO_SPACE));
        assert_eq!(
            refusals.behind(&batch(1, 0, 9)),
            Some(Refused::NotLeader),
            "the first one counts"
        );
        assert_eq!(refusals.behind(&batch(2, 0, 8)), None, "another producer");
        assert_eq!(refusals.told(&batch(1, 0, 7), Ok(())), Ok(()));
        assert_eq!(refusals.behind(&batch(1, 0, 9)), None, "the first has come again");
    }

    #[test]
    fn a_batch_behind_one_that_met_a_dead_disk_is_not_out_of_order() {
        let (mut refusals, dead) = (Refusals::default(), Refused::Log(AppendError::DiskFailed));
        let _ = refusals.told::<()>(&batch(1, 0, 7), Err(dead.clone()));
        assert_eq!(refusals.behind(&batch(1, 0, 8)), Some(dead));
    }

    #[test]
    fn no_batch_waits_for_one_that_was_given_up() {
        let mut refusals = Refusals::default();
        let _ = refusals.told::<()>(&batch(1, 0, 7), Err(NO_SPACE));
        for sequence in 8..12 {
            assert_eq!(refusals.behind(&batch(1, 0, sequence)), Some(NO_SPACE));
        }
        assert_eq!(refusals.behind(&batch(1, 0, 12)), None, "more than it can have in flight");
        let _ = refusals.told::<()>(&batch(2, 0, 7), Err(NO_SPACE));
        assert_eq!(refusals.behind(&batch(2, 1, 1)), None, "a new epoch");
    }

    #[test]
    fn only_what_passes_is_remembered_and_of_so_many_producers() {
        let mut refusals = Refusals::default();
        let _ = refusals.told::<()>(&batch(1, 0, 7), Err(Refused::Unverified));
        assert_eq!(refusals.behind(&batch(1, 0, 8)), None);
        for id in 0..PRODUCERS_MAX as i64 {
            let _ = refusals.told::<()>(&batch(id, 0, 7), Err(NO_SPACE));
        }
        assert_eq!(refusals.behind(&batch(0, 0, 8)), Some(NO_SPACE));
        let _ = refusals.told::<()>(&batch(-2, 0, 7), Err(NO_SPACE));
        assert_eq!(refusals.behind(&batch(0, 0, 8)), None);
        assert_eq!(refusals.0.len(), 1);
    }
}
