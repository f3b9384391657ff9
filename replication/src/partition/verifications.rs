//! Transactions that are about to begin in a partition (KIP-890). The coordinator must confirm a
//! transaction before its first batch is accepted, or the transaction might never end. The
//! transaction may end during that request. Its marker then arrives first, and the batch must be
//! refused despite the confirmation.
//!
//! Source: Kafka's `VerificationStateEntry` and `VerificationGuard`. Kafka ignores the confirmation
//! once a transaction is open. So with an older `transaction.version`, a batch sent for one
//! transaction may join the next. Here a confirmation holds for one transaction only.

use std::collections::BTreeMap;

use engine::ids::{LeaderEpoch, ProducerEpoch, ProducerId};

/// Most verifications that one partition remembers. The partition does not learn when a coordinator
/// refuses one or a client leaves, so at the limit it drops the older half. A batch whose
/// verification was dropped is retried.
pub(crate) const VERIFICATIONS_MAX: usize = 10_000;

/// The right to begin a transaction, once its coordinator has confirmed it. Worth nothing after a
/// marker of the producer, or in another leader epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Guard {
    pub(super) leadership: LeaderEpoch,
    number: u64,
    /// The coordinator epoch of the producer's last marker here. An older coordinator must not confirm: it
    /// has been replaced without knowing, and takes the ended transaction for open.
    pub coordinator_epoch_min: i32,
}

/// The step that a producer needs before it writes in a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Verification {
    /// Nothing: its transaction is open here.
    Ongoing,
    /// The coordinator must confirm the transaction. The batch is then appended with this guard.
    Needed(Guard),
}

/// Verifications that are in progress or whose transaction is open, by producer and epoch. So an
/// unconfirmed epoch does not affect the others.
#[derive(Default)]
pub(super) struct Verifications {
    pending: BTreeMap<(ProducerId, ProducerEpoch), Guard>,
    /// How many there have been.
    count: u64,
    /// Verifications up to this number were evicted.
    displaced: u64,
}

impl Verifications {
    /// Begins a verification, or joins the one in progress.
    pub(super) fn begin(
        &mut self,
        id: ProducerId,
        epoch: ProducerEpoch,
        leadership: LeaderEpoch,
    ) -> Guard {
        if let Some(known) = self.pending.get(&(id, epoch)) {
            return *known;
        }
        if self.pending.len() >= VERIFICATIONS_MAX {
            self.displaced = self.count - VERIFICATIONS_MAX as u64 / 2;
            self.pending.retain(|_, known| known.number > self.displaced);
        }
        self.count += 1;
        let guard = Guard { leadership, number: self.count, coordinator_epoch_min: 0 };
        self.pending.insert((id, epoch), guard);
        guard
    }

    /// Whether a guard still holds for a producer.
    pub(super) fn holds(&self, id: ProducerId, epoch: ProducerEpoch, guard: Guard) -> bool {
        self.pending.get(&(id, epoch)).is_some_and(|known| known.number == guard.number)
    }

    /// Whether a guard is old enough to have been evicted, if it was still valid then.
    pub(super) fn is_displaced(&self, guard: Guard) -> bool {
        guard.number <= self.displaced
    }

    /// The transaction has ended: voids this producer's guards up to `epoch`.
    pub(super) fn end(&mut self, id: ProducerId, epoch: ProducerEpoch) {
        let ended = (id, ProducerEpoch(i16::MIN))..=(id, epoch);
        self.pending.extract_if(ended, |_, _| true).for_each(drop);
    }

    /// How many are remembered.
    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Evicts all of them.
    pub(super) fn displace(&mut self) {
        self.displaced = self.count;
        self.pending.clear();
    }

    /// The leader epoch has ended.
    pub(super) fn clear(&mut self) {
        self.pending.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADERSHIP: LeaderEpoch = LeaderEpoch(3);

    fn begin(all: &mut Verifications, id: i64, epoch: i16) -> Guard {
        all.begin(ProducerId(id), ProducerEpoch(epoch), LEADERSHIP)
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
        let last = begin(&mut all, -2, 0);
        all.displace();
        let next = begin(&mut all, -2, 0);
        assert!(all.len() == 1 && all.is_displaced(last) && !all.is_displaced(next));
    }
}
