//! Partitions as the cluster knows them.

use std::sync::{Arc, LazyLock};

use engine::ids::{BrokerId, LeaderEpoch};

/// Version of a partition's metadata (replicas, ISR, leader); grows with each change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct PartitionEpoch(pub i32);

/// More changes of one partition than the log of a lost quorum can have held. An epoch has room for 1,000 rebuilds.
pub(crate) const PARTITION_EPOCH_LEAP: i32 = 1_000_000;
/// More changes than an unsure partition goes through before its next leader.
const UNSURE_EPOCHS: i32 = 10_000;

/// The epoch of an [unsure](Partition::is_unsure) partition lies in a band at a multiple of the leap, and the next
/// leader moves it out. So that state needs no record of its own.
impl PartitionEpoch {
    /// The first epoch of a band that is at least a leap ahead.
    pub(crate) fn unsure(self) -> PartitionEpoch {
        PartitionEpoch((self.0 / PARTITION_EPOCH_LEAP + 2).saturating_mul(PARTITION_EPOCH_LEAP))
    }

    fn is_unsure(self) -> bool {
        self.0 >= PARTITION_EPOCH_LEAP && self.0 % PARTITION_EPOCH_LEAP < UNSURE_EPOCHS
    }

    /// The epoch of the next change, which may end the time of being unsure.
    pub(crate) fn next(self, is_sure: bool) -> PartitionEpoch {
        let next = PartitionEpoch(self.0 + 1);
        match is_sure && next.is_unsure() {
            true => PartitionEpoch(next.0 - next.0 % PARTITION_EPOCH_LEAP + UNSURE_EPOCHS),
            false => next,
        }
    }
}

/// Brokers of one partition, in order of preference.
pub type Replicas = Arc<[BrokerId]>;

/// No brokers, without an allocation of its own.
pub fn nobody() -> Replicas {
    static NOBODY: LazyLock<Replicas> = LazyLock::new(|| Replicas::from([]));
    NOBODY.clone()
}

/// One partition of a topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Partition {
    /// The brokers that host it, the preferred leader first; never empty, no duplicates. During a
    /// reassignment this includes both the adding and the removing replicas.
    pub replicas: Replicas,
    /// The in-sync replicas; a subset of `replicas`. Empty only when every in-sync replica has lost
    /// committed records. With two or more members, none of them is fenced.
    pub isr: Replicas,
    /// Replicas outside the ISR that still have all committed records, because nothing is committed
    /// while the ISR is below its minimum (KIP-966). Disjoint from `isr`.
    pub elr: Replicas,
    /// Replicas that a reassignment adds (KIP-455); a subset of `replicas`.
    pub adding: Replicas,
    /// Replicas that go when the reassignment is done; a subset of `replicas`.
    pub removing: Replicas,
    /// The leader, if any: a member of `isr` that is not fenced.
    pub leader: Option<BrokerId>,
    /// The last leader, while there is none, unless that broker came back with an empty directory. In an
    /// [unsure](Partition::is_unsure) partition it may be another replica that is not known to have lost records.
    pub last_leader: Option<BrokerId>,
    /// The leader epoch. Grows with each new leader, leader restart and removal of a replica.
    pub leader_epoch: LeaderEpoch,
    /// Version of all of the above.
    pub epoch: PartitionEpoch,
}

impl Partition {
    /// A new one: all in sync, led by the first.
    pub fn new(replicas: Replicas) -> Partition {
        Partition::with_isr(replicas.clone(), replicas)
    }

    /// A new one with only these in sync, led by the first of them.
    pub fn with_isr(replicas: Replicas, isr: Replicas) -> Partition {
        Partition {
            leader: isr.first().copied(),
            last_leader: None,
            isr,
            elr: nobody(),
            adding: nobody(),
            removing: nobody(),
            replicas,
            leader_epoch: LeaderEpoch(0),
            epoch: PartitionEpoch(0),
        }
    }

    /// Whether only the logs can tell which replica is complete. That is so from a rebuild of the quorum, or from the
    /// return of its last complete replica with a loss that other logs may make up for, until it has a leader again.
    pub fn is_unsure(&self) -> bool {
        self.leader.is_none() && self.epoch.is_unsure()
    }

    /// Takes over lists from `other` that are equal to its own, so that memory holds them once.
    pub(crate) fn share(&mut self, other: &Partition) {
        let ours = [&mut self.replicas, &mut self.isr, &mut self.elr];
        for list in ours.into_iter().chain([&mut self.adding, &mut self.removing]) {
            let known = [&other.replicas, &other.isr, &other.elr];
            if list.is_empty() {
                *list = nobody();
            } else if let Some(known) = known.into_iter().find(|known| *known == list) {
                *list = known.clone();
            }
        }
        if self.isr == self.replicas {
            self.isr = self.replicas.clone();
        }
    }

    /// Whether replicas are being added or removed.
    pub fn is_reassigning(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// Whether the first replica leads.
    pub fn has_preferred_leader(&self) -> bool {
        self.leader.is_some() && self.leader == self.replicas.first().copied()
    }

    /// The minimum ISR size for a topic with `min_insync_replicas`, capped at the number of
    /// replicas (Kafka's `effectiveMinIsr`). Below it nothing is committed, for any producer.
    pub fn min_isr(&self, min_insync_replicas: u32) -> usize {
        min_isr(min_insync_replicas, self.replicas.len())
    }
}

/// [`Partition::min_isr`] of a partition with so many replicas.
pub(crate) fn min_isr(min_insync_replicas: u32, replicas: usize) -> usize {
    usize::try_from(min_insync_replicas).unwrap_or(usize::MAX).min(replicas).max(1)
}
