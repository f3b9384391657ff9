//! ISR changes: replicas that fall behind, replicas that catch up, and the one proposal in flight
//! to the controller.

use std::collections::BTreeSet;

use engine::ids::{BrokerEpoch, BrokerId};
use engine::mutants::is_active;
use engine::time::Instant;

use super::Leader;
use crate::messages::{AlterIsr, IsrAnswer};
use crate::mutant::Mutant;
use crate::role::PartitionEpoch;

/// A proposal without a final response from the controller.
#[derive(Debug, Clone)]
pub(super) struct Proposal {
    attempt: u64,
    /// Retried unchanged: a member that has registered again counts as a different member.
    isr: Vec<(BrokerId, Option<BrokerEpoch>)>,
    stage: Stage,
    /// An attempt was not answered: it may be carried out at any time, until the partition has a
    /// newer version.
    doubtful: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// In flight.
    Asked,
    /// To be retried at this time.
    Again(Instant),
    /// Refused, but an earlier attempt may still take effect. At this time the leader proposes the
    /// unchanged ISR, which invalidates all earlier attempts.
    Void(Instant),
    /// The proposal of the unchanged ISR is in flight.
    Voiding,
    /// The partition has a newer version, which is on its way here.
    Outdated,
}

impl Proposal {
    pub(super) fn members(&self) -> impl Iterator<Item = BrokerId> + '_ {
        self.isr.iter().map(|&(id, _)| id)
    }
}

impl Leader {
    /// Keeps replicas that fail this test out of proposals, until it is called again or they register anew.
    /// The replica of an idle partition seems caught up for as long as its broker is down.
    pub fn check_eligibility(&mut self, test: impl Fn(BrokerId, Option<BrokerEpoch>) -> bool) {
        for (id, peer) in &mut self.peers {
            peer.is_ineligible = !self.isr.contains(id) && !test(*id, peer.broker_epoch);
        }
    }

    /// Whether a replica has failed the last [`Leader::check_eligibility`].
    pub fn has_ineligible(&self) -> bool {
        self.peers.values().any(|peer| peer.is_ineligible)
    }

    /// A committed ISR, if it is newer than the one known.
    pub(super) fn on_isr(&mut self, partition_epoch: PartitionEpoch, isr: &[BrokerId]) -> bool {
        if partition_epoch <= self.partition_epoch {
            return false;
        }
        self.partition_epoch = partition_epoch;
        self.isr = isr.iter().copied().chain([self.me]).collect();
        // Any pending proposal names an older version and can no longer take effect.
        self.proposal = None;
        self.advance()
    }

    pub(super) fn on_answer(&mut self, attempt: u64, answer: &IsrAnswer, now: Instant) -> bool {
        if let IsrAnswer::Accepted { partition_epoch, isr } = answer
            && *partition_epoch > self.partition_epoch
        {
            self.refusals = 0;
            return self.on_isr(*partition_epoch, isr);
        }
        let Some(mut proposal) = self.proposal.take_if(|known| known.attempt == attempt) else {
            return false;
        };
        self.refusals += 1;
        let later = now.after(self.config.back_off(self.refusals));
        if matches!(answer, IsrAnswer::Ineligible) {
            for id in proposal.members().filter(|id| !self.isr.contains(id)) {
                self.peers.entry(id).and_modify(|peer| peer.refused = Some(attempt));
            }
        }
        let voiding = proposal.stage == Stage::Voiding;
        proposal.stage = match answer {
            IsrAnswer::Ineligible if !proposal.doubtful => {
                self.quiet_until = Some(later);
                return self.advance();
            }
            IsrAnswer::Ineligible => Stage::Void(later),
            // Not newer than the known version: the controller failed to raise it.
            IsrAnswer::Accepted { .. } => Stage::Void(later),
            IsrAnswer::Stale => Stage::Outdated,
            IsrAnswer::Unknown => {
                proposal.doubtful = true;
                if voiding { Stage::Void(later) } else { Stage::Again(later) }
            }
        };
        self.proposal = Some(proposal);
        false
    }

    pub(super) fn propose(&mut self, now: Instant) -> Option<AlterIsr> {
        match self.proposal.as_ref().map(|proposal| proposal.stage) {
            Some(Stage::Asked | Stage::Voiding | Stage::Outdated) => None,
            Some(Stage::Again(at) | Stage::Void(at)) if now < at => None,
            Some(Stage::Again(_)) => Some(self.send(Stage::Asked)),
            Some(Stage::Void(_)) => Some(self.send(Stage::Voiding)),
            None if self.quiet_until.is_some_and(|until| now < until) => None,
            None => {
                let wanted = self.wanted(now);
                if wanted == self.isr {
                    return None;
                }
                for id in self.isr.difference(&wanted) {
                    self.peers.entry(*id).and_modify(|peer| peer.is_late = true);
                }
                let isr = self.named(&wanted);
                let stage = Stage::Asked;
                self.proposal = Some(Proposal { attempt: 0, isr, stage, doubtful: false });
                Some(self.send(stage))
            }
        }
    }

    /// The members with their registrations.
    fn named(&self, isr: &BTreeSet<BrokerId>) -> Vec<(BrokerId, Option<BrokerEpoch>)> {
        let epoch = |id| self.peers.get(id).and_then(|peer| peer.broker_epoch);
        isr.iter().map(|id| (*id, epoch(id))).collect()
    }

    fn send(&mut self, stage: Stage) -> AlterIsr {
        self.attempts += 1;
        self.quiet_until = None;
        let unchanged = self.named(&self.isr);
        let proposal = self.proposal.as_mut().expect("only a proposal is sent");
        proposal.attempt = self.attempts;
        proposal.stage = stage;
        let isr = match stage {
            Stage::Voiding => unchanged,
            _ => proposal.isr.clone(),
        };
        AlterIsr {
            attempt: self.attempts,
            leader_epoch: self.leadership.epoch,
            partition_epoch: self.partition_epoch,
            isr,
        }
    }

    /// The replicas that should be in sync: members that do not lag, and others that caught up.
    ///
    /// The controller refuses a whole proposal for one dead replica, which seems caught up while the high watermark
    /// stands still. So refused replicas are proposed alone and in turn, when nothing else is to change.
    fn wanted(&self, now: Instant) -> BTreeSet<BrokerId> {
        let stays = |id: &BrokerId| match self.peers.get(id) {
            Some(peer) => {
                peer.promise >= self.end || now < peer.caught_up_at.after(self.config.lag_max)
            }
            None => *id == self.me,
        };
        let kept = self.isr.iter().filter(|id| stays(id)).copied();
        let joins =
            self.peers.iter().filter(|(id, _)| !self.isr.contains(id) && self.may_join(**id));
        let fresh = joins.clone().filter(|(_, peer)| peer.refused.is_none());
        let mut wanted: BTreeSet<_> = kept.chain(fresh.map(|(id, _)| *id)).collect();
        if wanted == self.isr {
            wanted.extend(joins.min_by_key(|(_, peer)| peer.refused).map(|(id, _)| *id));
        }
        wanted
    }

    /// A replica is in sync when all committed records are durable on it. After an election the
    /// leader may not yet know the committed end, but that cannot exceed its log end at the
    /// election (KAFKA-7128).
    ///
    /// A late replica must also catch up. Below `min.insync.replicas` the high watermark stands still,
    /// so a follower on a full disk would otherwise join and leave hundreds of times a second.
    fn may_join(&self, id: BrokerId) -> bool {
        let peer = &self.peers[&id];
        let begun =
            peer.promise >= self.leadership.start || is_active(Mutant::JoinBeforeEpochStart);
        let fits = peer.fits || is_active(Mutant::KeepOldPromise);
        let has_deleted = peer.log_start >= self.deleted_below.min(self.high_watermark);
        let is_welcome = !peer.is_late && !peer.is_ineligible;
        fits && begun && has_deleted && peer.promise >= self.high_watermark && is_welcome
    }

    pub(super) fn isr_deadline(&self) -> Option<Instant> {
        match self.proposal.as_ref().map(|proposal| proposal.stage) {
            Some(Stage::Asked | Stage::Voiding | Stage::Outdated) => return None,
            Some(Stage::Again(at) | Stage::Void(at)) => return Some(at),
            None if self.peers.is_empty() => return None,
            None => {}
        }
        let behind = self.isr.iter().filter_map(|id| self.peers.get(id));
        let behind = behind.filter(|peer| peer.promise < self.end);
        let late = behind.map(|peer| peer.caught_up_at.after(self.config.lag_max)).min();
        let joins = self.peers.keys().any(|id| !self.isr.contains(id) && self.may_join(*id));
        let joins = joins.then_some(Instant::ZERO);
        let next = [late, joins].into_iter().flatten().min()?;
        Some(next.max(self.quiet_until.unwrap_or(Instant::ZERO)))
    }
}
