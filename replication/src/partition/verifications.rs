//! Transactions that are about to begin in a partition (KIP-890). Before its first batch is taken,
//! the transaction's coordinator has to say that it knows of it, or nobody would ever end it. While
//! it is asked, the transaction may be over: then its marker comes first, and the batch, whatever
//! the coordinator said before, must not be taken any more.
//!
//! Source: Kafka's `VerificationStateEntry` and `VerificationGuard`. There a confirmation is not
//! looked at any more once a transaction is open, so that what a client of an older
//! `transaction.version` sent for one may become part of the next; here it holds for one only.

use std::collections::BTreeMap;

use engine::ids::{LeaderEpoch, ProducerEpoch, ProducerId};

/// Most verifications that one partition remembers. It is not told of those that a coordinator refuses or
/// whose client leaves, so at the limit the older half goes. A batch that comes for one of these is tried again.
pub const VERIFICATIONS_MAX: usize = 10_000;

/// The right to begin a transaction, once its coordinator has confirmed it. Worth nothing after a
/// marker of the producer, or in another term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Guard {
    pub(super) term: LeaderEpoch,
    number: u64,
}

/// What a producer has to do before it writes for a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Verification {
    /// Nothing: its transaction is open here.
    Ongoing,
    /// Its coordinator has to confirm the transaction. Then the batch comes with this.
    Needed(Guard),
}

/// Those that are under way or whose transaction is open, by producer and epoch: a claim of an epoch
/// that nobody has confirmed takes nothing from others.
#[derive(Default)]
pub(super) struct Verifications {
    pending: BTreeMap<(ProducerId, ProducerEpoch), Guard>,
    /// How many there have been.
    count: u64,
    /// Those up to this number had to make room.
    displaced: u64,
}

impl Verifications {
    /// Begins one, or joins the one that is under way.
    pub fn begin(&mut self, id: ProducerId, epoch: ProducerEpoch, term: LeaderEpoch) -> Guard {
        if let Some(known) = self.pending.get(&(id, epoch)) {
            return *known;
        }
        if self.pending.len() >= VERIFICATIONS_MAX {
            self.displaced = self.count - VERIFICATIONS_MAX as u64 / 2;
            self.pending.retain(|_, known| known.number > self.displaced);
        }
        self.count += 1;
        let guard = Guard { term, number: self.count };
        self.pending.insert((id, epoch), guard);
        guard
    }

    /// Whether a guard still holds for a producer.
    pub fn holds(&self, id: ProducerId, epoch: ProducerEpoch, guard: Guard) -> bool {
        self.pending.get(&(id, epoch)) == Some(&guard)
    }

    /// Whether a guard is so old that it had to make room, if it held until then.
    pub fn is_displaced(&self, guard: Guard) -> bool {
        guard.number <= self.displaced
    }

    /// The transaction has ended: nothing holds of this producer up to `epoch`.
    pub fn end(&mut self, id: ProducerId, epoch: ProducerEpoch) {
        let ended = (id, ProducerEpoch(i16::MIN))..=(id, epoch);
        self.pending.extract_if(ended, |_, _| true).for_each(drop);
    }

    /// The term has ended.
    pub fn clear(&mut self) {
        self.pending.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERM: LeaderEpoch = LeaderEpoch(3);

    fn begin(all: &mut Verifications, id: i64, epoch: i16) -> Guard {
        all.begin(ProducerId(id), ProducerEpoch(epoch), TERM)
    }

    #[test]
    fn a_guard_is_of_one_transaction() {
        let mut all = Verifications::default();
        let (id, epoch) = (ProducerId(7), ProducerEpoch(1));
        let guard = begin(&mut all, 7, 1);
        assert_eq!(begin(&mut all, 7, 1), guard, "the next batch joins it");
        let newer = begin(&mut all, 7, 2);
        assert!(all.holds(id, epoch, guard) && !all.holds(id, epoch, newer));
        all.end(id, epoch);
        assert!(!all.holds(id, epoch, guard));
        assert!(all.holds(id, ProducerEpoch(2), newer), "that is the next transaction's");
        assert_ne!(begin(&mut all, 7, 1), guard);
    }

    #[test]
    fn there_are_never_too_many_and_old_ones_make_room() {
        let mut all = Verifications::default();
        let guards: Vec<_> =
            (0..VERIFICATIONS_MAX as i64).map(|id| begin(&mut all, id, 0)).collect();
        assert_eq!(all.pending.len(), VERIFICATIONS_MAX);
        begin(&mut all, -1, 0);
        for (id, guard) in guards.into_iter().enumerate() {
            let stays = id >= VERIFICATIONS_MAX / 2;
            assert_eq!(all.holds(ProducerId(id as i64), ProducerEpoch(0), guard), stays);
            assert_eq!(all.is_displaced(guard), !stays);
        }
    }
}
