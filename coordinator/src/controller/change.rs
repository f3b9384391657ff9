//! How one partition changes: the only place that elects leaders, tracks eligible replicas, ends
//! reassignments and raises epochs. Kafka's `PartitionChangeBuilder`, with two differences. The
//! last in-sync replica stays in the ISR when it is fenced, so there is a replica to wait for. And
//! a replica counts as having lost acknowledged records only if its last shutdown was of a kind
//! that can lose them ([`Loss`]).

use engine::ids::BrokerId;
use engine::mutants::{active, is_active};

use super::{HealingMutant, Loss, Mutant, Rules};
use crate::cluster::features::{REPORTS_LOGS, STARTED_UNCLEAN};
use crate::cluster::{Cluster, Partition, Replicas, min_isr, nobody};

/// The brokers that may lead.
#[derive(Clone, Copy)]
pub(super) struct Candidates<'a> {
    pub cluster: &'a Cluster,
    /// An active broker that may not lead, because it is about to be fenced or to stop.
    pub except: Option<BrokerId>,
    /// That broker is about to stop, and keeps the partitions that no other broker can lead.
    pub except_keeps: bool,
    /// A fenced broker that may lead, because it is about to be unfenced.
    pub also: Option<BrokerId>,
}

impl<'a> Candidates<'a> {
    /// The cluster's active brokers.
    pub(super) fn of(cluster: &'a Cluster) -> Candidates<'a> {
        Candidates { cluster, except: None, except_keeps: false, also: None }
    }

    pub(super) fn can_lead(&self, broker: BrokerId) -> bool {
        let known = || self.cluster.broker(broker).is_some_and(|known| known.is_active());
        Some(broker) != self.except && (Some(broker) == self.also || known())
    }

    /// Whether the broker's present run began after a crash.
    fn has_crashed(&self, broker: BrokerId) -> bool {
        self.cluster.broker(broker).is_some_and(|it| it.features.contains_key(STARTED_UNCLEAN))
            && !is_active(HealingMutant::LogsNotCompared)
    }

    /// Whether the broker reports its log of each partition without a leader.
    pub(super) fn reports_logs(&self, broker: BrokerId) -> bool {
        self.cluster.broker(broker).is_some_and(|it| it.features.contains_key(REPORTS_LOGS))
    }

    /// Whether the broker may keep leading partitions that no other broker can lead.
    fn can_stay(&self, broker: BrokerId) -> bool {
        let unfenced = self.cluster.broker(broker).is_some_and(|known| !known.fenced);
        unfenced && (Some(broker) != self.except || self.except_keeps)
    }
}

/// How a leader is chosen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Election {
    /// The present one, else the first in sync, else the first eligible one.
    Usual,
    /// The first replica if it is in sync, else as usual.
    Preferred,
    /// As usual, else any live replica, if there are no logs to compare.
    Unclean,
    /// This replica, which is in sync or has been compared with the eligible ones.
    Chosen(BrokerId),
    /// This replica, whose log is the best where none is known to be complete. No other stays eligible.
    BestLog(BrokerId),
}

impl Election {
    /// The kind of election that the controller runs automatically.
    pub(super) fn by(rules: &Rules) -> Election {
        if rules.unclean_election { Election::Unclean } else { Election::Usual }
    }
}

/// The way to a new leader, if a broker returns with a loss and no complete replica is left.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Remedy {
    /// The one that the partition had before.
    Usual,
    /// A comparison of all logs: the loss is only possible, and this broker's log may be whole.
    OwnLog,
    /// A comparison of all logs: each record with acks=all is on a second replica.
    SecondCopy,
    /// Only an unclean election: another replica has lost its records, too.
    Operator,
}

impl Remedy {
    /// The remedy if `broker` has certainly lost its records of a partition.
    pub(super) fn after_loss(
        cluster: &Cluster,
        broker: BrokerId,
        partition: &Partition,
        rules: &Rules,
    ) -> Remedy {
        let mut others = partition.replicas.iter().filter(|one| **one != broker);
        if others.any(|one| cluster.broker(*one).is_some_and(|it| it.has_lost_records())) {
            Remedy::Operator
        } else if rules.keeps_second_copy(partition) {
            Remedy::SecondCopy
        } else {
            Remedy::Usual
        }
    }
}

/// The desired state of a partition.
pub(super) struct Target {
    pub replicas: Vec<BrokerId>,
    pub isr: Vec<BrokerId>,
    pub adding: Vec<BrokerId>,
    pub removing: Vec<BrokerId>,
    /// Leaves the ISR, unless it is the last there.
    pub leaves: Option<BrokerId>,
    /// How much of this partition the leaving broker has lost.
    pub lost: Loss,
    pub remedy: Remedy,
    /// The leader epoch is spent: a new one begins, even if the leader stays.
    pub spent: bool,
    /// A broker that leaves is no longer eligible either, unless it is the last of all.
    pub forgotten: bool,
    pub election: Election,
    /// A replica that may lack records is not elected before its log has been compared: see [`super::comparison`].
    pub awaits_logs: bool,
}

/// An election's outcome.
struct Elected {
    leader: Option<BrokerId>,
    isr: Vec<BrokerId>,
    clean: bool,
}

impl Target {
    /// A target that changes nothing.
    pub(super) fn of(partition: &Partition, election: Election) -> Target {
        Target {
            replicas: partition.replicas.to_vec(),
            isr: partition.isr.to_vec(),
            adding: partition.adding.to_vec(),
            removing: partition.removing.to_vec(),
            leaves: None,
            lost: Loss::Nothing,
            remedy: Remedy::Usual,
            spent: false,
            forgotten: false,
            election,
            awaits_logs: true,
        }
    }

    /// The partition after the change and all that follows from it; `None` if nothing changes.
    pub(super) fn settle(
        mut self,
        before: &Partition,
        rules: &Rules,
        candidates: &Candidates<'_>,
    ) -> Option<Partition> {
        let leaves = self.leaves;
        self.isr.retain(|one| Some(*one) != leaves);
        self.end_reassignment(|one| candidates.can_lead(one));
        let holders = self.holders(before);
        let isr = self.standing(&holders);
        let minimum = min_isr(rules.min_insync_replicas, self.replicas.len());
        // Without a leader nothing is committed, so a lower minimum leaves no replica behind.
        let was_offline = before.leader.is_none() && !is_active(Mutant::EligibleDroppedOffline);
        let eligible = |isr: &[BrokerId], is_offline: bool| -> Vec<BrokerId> {
            let kept = match active() {
                Some(Mutant::EligibleDropped) => false,
                Some(Mutant::EligibleOutlivesMinimum) if *isr == *before.isr => true,
                _ => isr.len() < minimum || is_offline,
            };
            holders.iter().copied().filter(|one| kept && !isr.contains(one)).collect()
        };
        let elected = self.elect(before, isr, |isr| eligible(isr, was_offline), candidates);
        let stays_offline = was_offline && elected.leader.is_none();
        let mut elr = if elected.clean { eligible(&elected.isr, stays_offline) } else { vec![] };
        if elected.leader.is_some() && !is_active(Mutant::ElectionEndsNothing) {
            // The new leader may be all that a reassignment waits for.
            self.isr.clone_from(&elected.isr);
            self.end_reassignment(|one| Some(one) == elected.leader);
            elr.retain(|one| self.replicas.contains(one));
        }
        let survivor = self.survivor(before, &holders).filter(|_| elected.leader.is_none());
        let mut after = Partition {
            replicas: self.replicas.as_slice().into(),
            isr: elected.isr.as_slice().into(),
            elr: elr.as_slice().into(),
            adding: list(&self.adding),
            removing: list(&self.removing),
            leader: elected.leader,
            last_leader: survivor.or(self.last_leader(before, elected.leader)),
            leader_epoch: before.leader_epoch,
            epoch: before.epoch,
        };
        if !elected.clean && self.replicas.len() > 1 {
            after.leader_epoch = before.leader_epoch.after_unclean_election();
        } else if self.begins_leadership(before, &after) {
            after.leader_epoch.0 += 1;
        }
        if survivor.is_some() && !before.is_unsure() {
            after.epoch = before.epoch.unsure();
        } else if self.remedy == Remedy::Operator && holders.is_empty() && before.is_unsure() {
            (after.epoch, after.last_leader) = (before.epoch.next(true), None);
        } else if after == *before {
            return None;
        } else {
            after.epoch = before.epoch.next(after.leader.is_some());
        }
        after.share(before);
        Some(after)
    }

    /// Whether `one` has lost records of this partition that it had acknowledged.
    fn has_lost(&self, one: BrokerId) -> bool {
        self.lost != Loss::Nothing && self.leaves == Some(one)
    }

    /// A replica that may have all acknowledged records, if the logs have to decide: the leaving broker has counted as
    /// complete, and no sure `holders` remain.
    fn survivor(&self, before: &Partition, holders: &[BrokerId]) -> Option<BrokerId> {
        let one = self.leaves.filter(|_| self.replicas.len() > 1)?;
        let was_last = before.isr.is_empty() && before.last_leader == Some(one);
        let was_complete = before.isr.contains(&one) || before.elr.contains(&one);
        match self.remedy {
            Remedy::OwnLog if was_complete || was_last => {
                (holders.is_empty() || before.is_unsure()).then_some(one)
            }
            Remedy::SecondCopy if was_complete && holders.is_empty() => {
                self.replicas.iter().copied().find(|other| *other != one)
            }
            _ => None,
        }
    }

    /// Drops the removing replicas once all that stay are in sync (Kafka's
    /// `maybeCompleteReassignment`). The new replicas alone are not enough: if the others that stay
    /// are down, the removal could leave fewer copies than the topic's minimum. One of them must
    /// be able to lead: the last member stays in the ISR when it is down, perhaps without its disk.
    fn end_reassignment(&mut self, can_lead: impl Fn(BrokerId) -> bool) {
        if self.adding.is_empty() && self.removing.is_empty() {
            return;
        }
        let stays = |one: &&BrokerId| !self.removing.contains(*one);
        let replicas: Vec<BrokerId> = self.replicas.iter().filter(stays).copied().collect();
        let isr: Vec<BrokerId> = self.isr.iter().filter(stays).copied().collect();
        let awaited =
            if is_active(Mutant::ReassignmentEndsEarly) { &self.adding } else { &replicas };
        if isr.iter().copied().any(can_lead) && awaited.iter().all(|one| isr.contains(one)) {
            (self.replicas, self.isr) = (replicas, isr);
            self.adding.clear();
            self.removing.clear();
        }
    }

    /// Replicas that have all committed records: they were in sync or eligible before and have lost
    /// nothing since. In replica order.
    fn holders(&self, before: &Partition) -> Vec<BrokerId> {
        let held = |one: &BrokerId| {
            (before.isr.contains(one) || before.elr.contains(one)) && !self.has_lost(*one)
        };
        let held: Vec<BrokerId> = self.replicas.iter().copied().filter(held).collect();
        let others = |one: &BrokerId| Some(*one) != self.leaves;
        let forgotten = self.forgotten && held.iter().any(others);
        let last = before.isr.len() == 1 && is_active(Mutant::LastOneLeaves);
        if forgotten || last {
            return held.into_iter().filter(others).collect();
        }
        held
    }

    /// The ISR, in replica order. If it would be empty, it holds one replica that has all committed
    /// records, alive or not, preferably a former member.
    fn standing(&self, holders: &[BrokerId]) -> Vec<BrokerId> {
        let isr: Vec<BrokerId> =
            self.replicas.iter().copied().filter(|one| self.isr.contains(one)).collect();
        if !isr.is_empty() {
            return isr;
        }
        let stays = self.leaves.filter(|one| holders.contains(one));
        stays.or(holders.first().copied()).into_iter().collect()
    }

    fn elect(
        &self,
        before: &Partition,
        isr: Vec<BrokerId>,
        eligible: impl Fn(&[BrokerId]) -> Vec<BrokerId>,
        candidates: &Candidates<'_>,
    ) -> Elected {
        if let Election::Chosen(leader) = self.election
            && candidates.can_lead(leader)
        {
            let clean = !(isr.is_empty() && eligible(&isr).is_empty());
            let isr = if isr.contains(&leader) { isr } else { vec![leader] };
            return Elected { leader: Some(leader), isr, clean };
        }
        if let Election::BestLog(leader) = self.election
            && candidates.can_lead(leader)
        {
            return Elected { leader: Some(leader), isr: vec![leader], clean: false };
        }
        // A broker leaves each ISR that has a leader when it registers, and a leader has taken it back.
        let waits = |one: &BrokerId| {
            let is_proven = before.leader.is_some() && self.isr.contains(one);
            self.awaits_logs
                && !is_proven
                && self.replicas.len() > 1
                && (candidates.has_crashed(*one) || before.is_unsure())
        };
        let in_sync =
            |one: &BrokerId| isr.contains(one) && candidates.can_lead(*one) && !waits(one);
        let preferred = self.replicas.first().filter(|_| self.election == Election::Preferred);
        let leader = preferred
            .filter(|one| in_sync(one))
            .or(before.leader.as_ref().filter(|one| in_sync(one)))
            .or_else(|| self.replicas.iter().find(|one| in_sync(one)));
        if let Some(leader) = leader {
            return Elected { leader: Some(*leader), isr, clean: true };
        }
        let elr = eligible(&isr);
        if let Some(leader) = elr.iter().find(|one| candidates.can_lead(**one) && !waits(one)) {
            return Elected { leader: Some(*leader), isr: vec![*leader], clean: true };
        }
        let stays = before.leader.filter(|one| isr.contains(one) && candidates.can_stay(*one));
        if stays.is_some() {
            return Elected { leader: stays, isr, clean: true };
        }
        let last = before.last_leader.filter(|one| {
            let alive = is_active(Mutant::FencedLastLeader) || candidates.can_lead(*one);
            isr.is_empty() && elr.is_empty() && self.replicas.contains(one) && alive
        });
        let alive = || self.replicas.iter().copied().filter(|one| candidates.can_lead(*one));
        let is_compared = self.awaits_logs
            && self.replicas.len() > 1
            && alive().all(|one| candidates.reports_logs(one));
        let is_awaited = |one: &BrokerId| candidates.can_lead(*one) && waits(one);
        if is_compared || isr.iter().chain(&elr).chain(&last).any(is_awaited) {
            return Elected { leader: None, isr, clean: true };
        }
        // A replica that is still being added may have nothing at all.
        let anybody = || alive().min_by_key(|one| self.adding.contains(one));
        let unclean =
            last.or_else(|| if self.election == Election::Unclean { anybody() } else { None });
        match unclean {
            Some(leader) => Elected { leader: Some(leader), isr: vec![leader], clean: false },
            None => Elected { leader: None, isr, clean: true },
        }
    }

    /// The last leader, if there is no leader now. A broker with an empty directory does not count.
    /// Nor does one with an old copy while other replicas may have more: an operator must decide
    /// that.
    fn last_leader(&self, before: &Partition, leader: Option<BrokerId>) -> Option<BrokerId> {
        let last = before.leader.or(before.last_leader);
        let worthless = match self.lost {
            Loss::Nothing | Loss::Unsynced => false,
            Loss::Recent => self.replicas.len() > 1,
            Loss::Everything => true,
        };
        let emptied = |one: &BrokerId| worthless && self.leaves == Some(*one);
        last.filter(|one| leader.is_none() && !emptied(one) && self.replicas.contains(one))
    }

    /// Whether a new leader epoch begins. It always does when the leader changes. It does when a
    /// replica is removed, so that the leader forgets that replica's progress, even if the replica
    /// is added again before the leader sees the removal. It does when an in-sync replica returns
    /// with a loss, so that a leader that still counts it as in sync commits nothing with it.
    fn begins_leadership(&self, before: &Partition, after: &Partition) -> bool {
        let removed = before.replicas.iter().any(|one| !after.replicas.contains(one));
        let lossy = before.isr.iter().any(|one| self.has_lost(*one));
        let led = after.leader != before.leader || self.spent;
        match active() {
            Some(Mutant::EpochKept) => {
                led && after
                    .leader
                    .is_some_and(|now| Some(now) != before.leader.or(before.last_leader))
                    || removed
                    || lossy
            }
            Some(Mutant::RemovalUnseen) => led || lossy,
            _ => led || removed || lossy,
        }
    }
}

fn list(brokers: &[BrokerId]) -> Replicas {
    if brokers.is_empty() { nobody() } else { brokers.into() }
}
