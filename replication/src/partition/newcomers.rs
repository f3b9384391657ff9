//! Producers that are new to the log. They may start at any sequence (KIP-360), and they send
//! several batches without waiting. If the first batch is refused (too few replicas, no leader yet)
//! or given up (a full device), the log would accept the second and then refuse the first for ever
//! (KAFKA-14359). So the partition remembers a new producer's first sequence for a while. Until the
//! log knows the producer, it must start there.
//!
//! A log that has evicted a producer does not know it either, and must take its next sequence: librdkafka
//! treats a refusal as fatal. So a new producer is forgotten as soon as the log may have stored and evicted it.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use engine::batch::Producer;
use engine::ids::Offset;
use engine::producers::{ProducerError, Producers};
use engine::time::Instant;

/// Most new producers that one partition remembers. Beyond that, the oldest is forgotten.
pub(super) const NEWCOMERS_MAX: usize = 256;
/// Once a shard has so many new producers and partitions together (10 MB), a partition remembers no more
/// than it has, or than [`FEW`].
const OF_SHARD_MAX: usize = 1 << 18;
const FEW: usize = 8;
/// How long a new producer is remembered: longer than clients retry a batch (two minutes).
pub(super) const NEWCOMER_AGE_MAX: Duration = Duration::from_secs(600);

/// The new producers of one partition.
#[derive(Default)]
pub(super) struct Newcomers {
    all: VecDeque<Newcomer>,
    /// Each new producer of the shard has a clone.
    of_shard: Rc<()>,
    /// The log's end at the last [`Newcomers::follow`].
    end: Offset,
}

struct Newcomer {
    /// With the lowest sequence of this incarnation.
    began: Producer,
    came: Instant,
    /// The log's end when it last did not know this producer. None of its batches is stored below.
    since: Offset,
    _counted: Rc<()>,
}

/// The same between two shards: each one's first three fields, and the log's end.
pub(super) struct DetachedNewcomers(Vec<(Producer, Instant, Offset)>, Offset);

impl Newcomers {
    pub(super) fn detach(self) -> DetachedNewcomers {
        let all = self.all.into_iter().map(|it| (it.began, it.came, it.since));
        DetachedNewcomers(all.collect(), self.end)
    }

    pub(super) fn attach(&mut self, DetachedNewcomers(all, end): DetachedNewcomers) {
        let new =
            |(began, came, since)| Newcomer { began, came, since, _counted: self.of_shard.clone() };
        (self.all, self.end) = (all.into_iter().map(new).collect(), end);
    }

    pub(super) fn new(of_shard: Rc<()>) -> Newcomers {
        Newcomers { all: VecDeque::new(), of_shard, end: Offset::ZERO }
    }

    /// Takes note of the log's state. Call it before each batch, and after a truncation.
    pub(super) fn follow(&mut self, log: &Producers) {
        if log.end() < std::mem::replace(&mut self.end, log.end()) {
            self.all.iter_mut().for_each(|it| it.since = it.since.min(log.end()));
        }
        self.all.retain(|it| it.since >= log.forgotten_to());
    }

    /// Forgets those that are too old, and frees their memory.
    pub(super) fn expire(&mut self, now: Instant) {
        while self.all.pop_front_if(|first| now.since(first.came) > NEWCOMER_AGE_MAX).is_some() {}
        self.all.shrink_to(4 * self.all.len());
    }

    /// Notes a pending batch of a producer that the log does not know. Later ones may overtake it.
    pub(super) fn note(&mut self, producer: Producer, now: Instant) {
        // If the batch is not the producer's first, the append reports that.
        let _ = self.admit(producer, now);
    }

    /// Checks a batch that arrived at `now` from a producer that the log does not know. Refuses it
    /// if the producer began with an earlier batch.
    pub(super) fn admit(&mut self, producer: Producer, now: Instant) -> Result<(), ProducerError> {
        let Producer { id, epoch, base_sequence: Some(found) } = producer else { return Ok(()) };
        self.expire(now);
        let Some(known) = self.all.iter_mut().find(|known| known.began.id == id) else {
            let is_crowded = Rc::strong_count(&self.of_shard) >= OF_SHARD_MAX;
            if self.all.len() >= if is_crowded { FEW } else { NEWCOMERS_MAX } {
                self.all.pop_front();
            }
            self.all.push_back(Newcomer {
                began: producer,
                came: now,
                since: self.end,
                _counted: self.of_shard.clone(),
            });
            return Ok(());
        };
        known.since = self.end;
        let first = known.began.base_sequence.filter(|_| known.began.epoch == epoch);
        // Sequences wrap at 2³¹.
        let is_later = |first: i32| (1..1 << 30).contains(&((found.to_wire() - first) & i32::MAX));
        if first.is_some_and(|first| is_later(first.to_wire())) {
            return Err(ProducerError::OutOfOrder { id, epoch, found, last: None });
        }
        if known.began.epoch <= epoch {
            known.began = producer;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use engine::batch::Sequence;
    use engine::ids::{ProducerEpoch, ProducerId};

    use super::*;

    fn producer(id: i64, epoch: i16, sequence: i32) -> Producer {
        let base_sequence = Some(Sequence::from_wire(sequence).expect("not negative"));
        Producer { id: ProducerId(id), epoch: ProducerEpoch(epoch), base_sequence }
    }

    #[test]
    fn one_that_is_unknown_begins_where_he_began() {
        let (mut newcomers, now) = (Newcomers::default(), Instant::ZERO);
        assert!(newcomers.admit(producer(7, 0, 3), now).is_ok());
        assert!(newcomers.admit(producer(7, 0, 6), now).is_err());
        assert!(newcomers.admit(producer(7, 0, 3), now).is_ok());
        assert!(newcomers.admit(producer(7, 0, 0), now).is_ok(), "what went before was given up");
        assert!(newcomers.admit(producer(7, 0, 3), now).is_err());
        assert!(newcomers.admit(producer(8, 0, i32::MAX), now).is_ok());
        assert!(newcomers.admit(producer(8, 0, 0), now).is_err(), "sequences wrap");
    }

    #[test]
    fn a_new_incarnation_begins_anew() {
        let (mut newcomers, now) = (Newcomers::default(), Instant::ZERO);
        assert!(newcomers.admit(producer(7, 0, 4), now).is_ok());
        assert!(newcomers.admit(producer(7, 1, 0), now).is_ok());
        assert!(newcomers.admit(producer(7, 1, 1), now).is_err());
        assert!(newcomers.admit(producer(7, 0, 9), now).is_ok(), "the log refuses old epochs");
        assert!(newcomers.admit(producer(7, 1, 1), now).is_err());
    }

    #[test]
    fn the_partitions_of_a_shard_share_a_limit() {
        let shard = Rc::new(());
        let others = vec![shard; OF_SHARD_MAX - 22];
        let mut two = [0, 1].map(|at| Newcomers::new(others[at].clone()));
        for newcomers in &mut two {
            (0..100).for_each(|id| newcomers.note(producer(id, 0, 0), Instant::ZERO));
        }
        assert_eq!(two.map(|it| it.all.len()), [20, FEW]);
    }

    #[test]
    fn they_are_forgotten_in_time_and_when_there_are_more() {
        let (mut newcomers, now) = (Newcomers::default(), Instant::ZERO);
        for id in 0..=NEWCOMERS_MAX as i64 {
            assert!(newcomers.admit(producer(id, 0, 0), now).is_ok());
        }
        assert_eq!(newcomers.all.len(), NEWCOMERS_MAX);
        assert!(newcomers.admit(producer(1, 0, 1), now.after(NEWCOMER_AGE_MAX)).is_err());
        let later = now.after(NEWCOMER_AGE_MAX + Duration::from_secs(1));
        assert!(newcomers.admit(producer(1, 0, 1), later).is_ok());
        assert_eq!(newcomers.all.len(), 1);
    }
}
