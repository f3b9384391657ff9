//! The leader's side of a partition, pure: the in-sync replicas, their progress, and the resulting
//! high watermark.
//!
//! Positions are *promises*: everything below them is durable on that replica. Durable means synced,
//! or in the page cache if `flush.messages` is above 1. A leader counts itself like any other
//! member, by its own durable end.
//!
//! # The replicas that the high watermark waits for
//! The high watermark is the lowest promise in the *maximal* ISR: the committed ISR plus the
//! replicas proposed for it. The controller may commit a proposal long before the leader hears of
//! it, and may then elect the new member. So the member counts from the moment of the proposal
//! until the controller's response, or a newer version of the partition, shows that it was not
//! added. A missing response shows nothing. Likewise, a member proposed for removal counts until it
//! is known to have left. While fewer than `min.insync.replicas` are in sync, nothing is committed
//! (KAFKA-15583): a replica that has just left may still be elected (KIP-966), and it has only the
//! records committed before.
//!
//! # When a promise counts
//! A promise counts once the replica's log has been found to match this one in this leader epoch.
//! It is void until the next comparison if the replica registers again, a new position does not
//! match, or this leader has to give up batches.

use std::collections::{BTreeMap, BTreeSet};

use engine::epochs::{EpochEnd, EpochStart};
use engine::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};
use engine::mutants::is_active;
use engine::time::Instant;

use crate::config::ReplicationConfig;
use crate::divergence::{self, View};
use crate::messages::{AlterIsr, FetchFault, IsrAnswer, Position, ReplicaFetch};
use crate::mutant::Mutant;
use crate::role::{Assignment, PartitionEpoch};
use crate::tier::TierExtent;

mod holders;
mod isr;
mod mirror;
#[cfg(test)]
mod tests;

use holders::Holders;
use isr::Proposal;

/// The durability that a producer requires before the response (`acks`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Acks {
    /// 0: no response at all; the batch is in the leader's memory.
    None,
    /// 1: the leader's kernel has the batch. It survives `kill -9`, but not a power cut.
    Leader,
    /// all (-1): every in-sync replica holds it durably.
    All,
}

/// The origin of a leader's batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// Producers and coordinators.
    Writable,
    /// Another cluster ([`crate::mirror`]).
    Mirror,
    /// The partition was a mirror. It is writable once the transactions of the source are aborted.
    Promoted,
}

/// The state of a leadership. Ends with its epoch.
#[derive(Debug, Clone)]
pub struct Leader {
    me: BrokerId,
    /// The epoch, and where this log ended when it began.
    leadership: EpochStart,
    mode: Mode,
    /// The end of the batches that this leader has copied. They belong to earlier epochs than its own.
    copied_end: Offset,
    partition_epoch: PartitionEpoch,
    /// All replicas but this one.
    peers: BTreeMap<BrokerId, Peer>,
    /// Committed by the controller; this broker is among them.
    isr: BTreeSet<BrokerId>,
    /// The one proposal in flight to the controller, if any.
    proposal: Option<Proposal>,
    /// Proposals made in this leader epoch.
    attempts: u64,
    /// Refusals in a row, and the end of the resulting back-off.
    refusals: u32,
    quiet_until: Option<Instant>,
    /// The log's start at the election, or at the last DeleteRecords. Retention does not move it.
    deleted_below: Offset,
    /// The frontier of the partition's tier, where a follower may begin.
    tiered_to: Offset,
    end: Offset,
    durable_end: Offset,
    /// Never falls within the leader epoch.
    high_watermark: Offset,
    holders: Holders,
    /// `min.insync.replicas`, as configured.
    min_in_sync: usize,
    /// The in-sync replicas that acks=all needs in any case. The high watermark does not wait for them.
    min_copies: usize,
    config: ReplicationConfig,
}

/// The leader's view of another replica.
#[derive(Debug, Clone)]
struct Peer {
    broker_epoch: Option<BrokerEpoch>,
    /// The replica's log was compared in this leader epoch, and matches up to its fetch offset.
    fits: bool,
    promise: Offset,
    /// Its durable start, as of its last fetch.
    log_start: Offset,
    /// How far it had compacted its log then.
    cleaned: Offset,
    /// The room on its disk then, if it said so.
    free_bytes: Option<u64>,
    /// When the replica last reached the log end, or the log end as of an earlier fetch.
    caught_up_at: Instant,
    /// The leader has proposed an ISR without it, and it has not caught up since.
    is_late: bool,
    /// The last attempt to add it that the controller refused, because of this replica or another.
    refused: Option<u64>,
    /// It is outside the ISR, and the metadata shows that the controller would refuse it.
    is_ineligible: bool,
    /// The time of a fetch, and this log's end then. It stays until the replica has reached that end.
    /// Kafka takes the previous fetch, but with several in flight a promise may never reach that one's end.
    fetched: Option<(Instant, Offset)>,
    /// A position sent with an older partition epoch predates the (re-)adding of the replica and
    /// does not count.
    since: PartitionEpoch,
}

impl Peer {
    fn new(now: Instant, since: PartitionEpoch) -> Peer {
        Peer {
            broker_epoch: None,
            fits: false,
            promise: Offset::ZERO,
            log_start: Offset::ZERO,
            cleaned: Offset::ZERO,
            free_bytes: None,
            caught_up_at: now,
            is_late: false,
            refused: None,
            is_ineligible: false,
            fetched: None,
            since,
        }
    }

    fn forget_promise(&mut self) {
        self.fits = false;
        self.promise = Offset::ZERO;
    }
}

/// Fewer replicas are in sync than the topic demands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{in_sync} replicas are in sync, min.insync.replicas is {needed}")]
pub struct NotEnoughReplicas {
    /// How many are in sync.
    pub in_sync: usize,
    /// How many the topic demands, at most all of its replicas.
    pub needed: usize,
}

/// The client's leader epoch is not the current one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EpochMismatch {
    /// The client's is older: it must refresh its metadata.
    #[error("leader epoch {asked} is fenced, the current one is {current}")]
    Fenced {
        /// The epoch that the client named.
        asked: LeaderEpoch,
        /// The one in force.
        current: LeaderEpoch,
    },
    /// The client's is newer: this broker has not heard of it yet.
    #[error("leader epoch {asked} is unknown here, the current one is {current}")]
    Unknown {
        /// The epoch that the client named.
        asked: LeaderEpoch,
        /// The one in force.
        current: LeaderEpoch,
    },
}

/// Checks the leader epoch of a request, if it has one (KIP-320).
pub fn check_epoch(current: LeaderEpoch, asked: Option<LeaderEpoch>) -> Result<(), EpochMismatch> {
    match asked {
        Some(asked) if asked < current => Err(EpochMismatch::Fenced { asked, current }),
        Some(asked) if asked > current => Err(EpochMismatch::Unknown { asked, current }),
        _ => Ok(()),
    }
}

/// The leader's decision on a replica's fetch, before it reads anything.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub enum LogMatch {
    /// The logs match. The high watermark may have risen.
    Fits,
    /// The logs diverge: the largest epoch not above the replica's last one, and its end here.
    Diverging(EpochEnd),
}

impl Leader {
    /// Begins a leadership. `view` is the log's current state, `high_watermark` its known committed
    /// end, and `min_in_sync` is `min.insync.replicas` as configured.
    pub fn new(
        me: BrokerId,
        assignment: &Assignment,
        view: &View<'_>,
        high_watermark: Offset,
        min_in_sync: usize,
        config: ReplicationConfig,
        now: Instant,
    ) -> Leader {
        let others = assignment.replicas.iter().filter(|&&id| id != me);
        let since = PartitionEpoch::default();
        let mut isr: BTreeSet<_> = assignment.isr.iter().copied().collect();
        // An unclean election may name a leader before its ISR.
        isr.insert(me);
        let mut leader = Leader {
            me,
            leadership: EpochStart { epoch: assignment.leader_epoch, start: view.end },
            mode: Mode::Writable,
            copied_end: Offset::ZERO,
            partition_epoch: assignment.partition_epoch,
            peers: others.map(|&id| (id, Peer::new(now, since))).collect(),
            isr,
            proposal: None,
            attempts: 0,
            refusals: 0,
            quiet_until: None,
            deleted_below: view.start,
            tiered_to: Offset::ZERO,
            end: view.end,
            durable_end: view.durable_end,
            // If this broker was in sync, committed records are durable here. If it was not (an
            // unclean election), records that are not durable must not count as committed.
            high_watermark: high_watermark.min(view.durable_end),
            holders: Holders::new(me),
            min_in_sync,
            min_copies: 1,
            config,
        };
        leader.advance();
        leader
    }

    /// The leader epoch.
    pub fn epoch(&self) -> LeaderEpoch {
        self.leadership.epoch
    }

    /// The leader epoch and the log end with which it began.
    pub fn leadership(&self) -> EpochStart {
        self.leadership
    }

    /// The version of the partition.
    pub fn partition_epoch(&self) -> PartitionEpoch {
        self.partition_epoch
    }

    /// Exclusive end of the committed log; what consumers may read.
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Whether the high watermark has caught up with the start of the leader epoch. Before that, a
    /// client could see "the latest offset" run backwards (KIP-207).
    pub fn is_settled(&self) -> bool {
        self.high_watermark >= self.leadership.start
    }

    /// The committed in-sync replicas.
    pub fn isr(&self) -> &BTreeSet<BrokerId> {
        &self.isr
    }

    /// A client has deleted the records below `start`. No replica that still has them may join the ISR.
    pub fn on_deleted(&mut self, start: Offset) {
        self.deleted_below = self.deleted_below.max(start);
    }

    /// The partition has this tier. A follower need not evict the records that this leader has evicted.
    pub(crate) fn on_tier(&mut self, tier: &TierExtent) {
        self.deleted_below = self.deleted_below.min(tier.start);
        self.tiered_to = tier.frontier();
    }

    /// The lowest start of an in-sync replica, if this one's is `own` (Kafka's `lowWatermarkIfLeader`).
    /// Below `min.insync.replicas` all replicas count, unlike in Kafka: one that is away may be elected (KIP-966).
    pub fn low_watermark(&self, own: Offset) -> Offset {
        let proposed = self.proposal.iter().flat_map(|proposal| proposal.members());
        let eligible = self.peers.keys().filter(|_| self.isr.len() < self.needed());
        let members = self.isr.iter().chain(eligible).copied().chain(proposed);
        let followers = members.filter_map(|id| self.peers.get(&id));
        let followers = followers.filter(|_| !is_active(Mutant::DeletesAlone));
        followers.map(|peer| peer.log_start).fold(own, Offset::min)
    }

    /// The offset below which every other replica has compacted its log.
    pub fn cleaned(&self) -> Offset {
        self.peers.values().map(|peer| peer.cleaned).fold(Offset::MAX, Offset::min)
    }

    /// The fewest free bytes that a follower in the ISR has reported.
    pub fn free_bytes(&self) -> Option<u64> {
        self.isr.iter().filter_map(|id| self.peers.get(id)?.free_bytes).min()
    }

    /// Whether the partition has other replicas.
    pub fn has_followers(&self) -> bool {
        !self.peers.is_empty()
    }

    /// For each follower whose log is known in this leader epoch, the records that it has not promised.
    pub fn lags(&self) -> impl Iterator<Item = (BrokerId, u64)> {
        let known = self.peers.iter().filter(|(_, peer)| peer.fits);
        known.map(|(id, peer)| (*id, self.end.value().saturating_sub(peer.promise.value())))
    }

    /// The replica for which the commit of the records below `end` waits, or has waited longest. It may be this one. For a commit
    /// that is not among the last few, it is that of a later one.
    pub fn last_to_promise(&self, end: Offset) -> BrokerId {
        self.holders.of(end)
    }

    /// When an in-sync follower last had all records, if it lacks some now.
    pub fn behind_since(&self, follower: BrokerId) -> Option<Instant> {
        let peer = self.peers.get(&follower).filter(|it| it.fits && it.promise < self.end)?;
        self.isr.contains(&follower).then_some(peer.caught_up_at)
    }

    /// Whether an in-sync follower can serve a consumer from this offset on, as of its last fetch.
    pub fn can_serve(&self, follower: BrokerId, from: Offset) -> bool {
        let peer = self.peers.get(&follower).filter(|_| self.isr.contains(&follower));
        peer.is_some_and(|peer| peer.fits && (peer.log_start..=peer.promise).contains(&from))
    }

    /// How far a replica has promised; `None` where that is not known in this leader epoch.
    pub fn promise(&self, replica: BrokerId) -> Option<Offset> {
        match replica == self.me {
            true => Some(self.durable_end),
            false => self.peers.get(&replica).filter(|peer| peer.fits).map(|peer| peer.promise),
        }
    }

    /// Batches were appended, and the log ends at `end`. A replica that had everything counts as
    /// caught up now. Replicas of an idle partition send nothing, and would otherwise lag as soon
    /// as a batch is written.
    pub fn on_append(&mut self, end: Offset, now: Instant) {
        assert!(end >= self.end, "a leader's log only grows");
        for peer in self.peers.values_mut().filter(|peer| peer.fits && peer.promise >= self.end) {
            peer.caught_up_at = peer.caught_up_at.max(now);
        }
        self.end = end;
    }

    /// This broker's own log is durable up to `end`. Returns whether the high watermark rose.
    pub fn on_durable(&mut self, end: Offset) -> bool {
        self.durable_end = end.max(self.durable_end);
        self.advance()
    }

    /// The log end, as last reported to the leader.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// Whether a batch may be accepted under these acks (KIP-16: only `all` looks at the ISR).
    pub fn admit(&self, acks: Acks) -> Result<(), NotEnoughReplicas> {
        let (in_sync, needed) = (self.isr.len(), self.needed().max(self.min_copies));
        if acks == Acks::All && in_sync < needed {
            return Err(NotEnoughReplicas { in_sync, needed });
        }
        Ok(())
    }

    /// Sets the in-sync replicas that acks=all needs, whatever `min.insync.replicas` is.
    pub(crate) fn set_min_copies(&mut self, copies: usize) {
        self.min_copies = copies;
    }

    /// Whether records may be committed with fewer copies than acks=all needs.
    pub(crate) fn lacks_copies(&self) -> bool {
        self.isr.len() < self.min_copies
    }

    /// Kafka's `effectiveMinIsr`: more than there are replicas cannot be demanded.
    fn needed(&self) -> usize {
        self.min_in_sync.min(self.peers.len() + 1)
    }

    /// `min.insync.replicas` was configured anew. Returns whether the high watermark rose.
    pub fn set_min_in_sync(&mut self, min_in_sync: usize) -> bool {
        self.min_in_sync = min_in_sync;
        self.advance()
    }

    /// Compares the epoch that a client named, if it did (KIP-320).
    pub fn check_epoch(&self, asked: Option<LeaderEpoch>) -> Result<(), EpochMismatch> {
        check_epoch(self.leadership.epoch, asked)
    }

    /// Where an epoch ended here (OffsetForLeaderEpoch).
    pub fn end_of(&self, epoch: LeaderEpoch, view: &View<'_>) -> Option<EpochEnd> {
        divergence::end_of(view, self.own_start(), epoch)
    }

    /// A replica fetches: its promise counts from now on.
    pub fn on_fetch(
        &mut self,
        fetch: &ReplicaFetch,
        view: &View<'_>,
        now: Instant,
    ) -> Result<LogMatch, FetchFault> {
        let part = &fetch.part;
        match self.check_epoch(Some(part.leader_epoch)) {
            Ok(()) => {}
            Err(EpochMismatch::Fenced { .. }) => return Err(FetchFault::Fenced),
            Err(EpochMismatch::Unknown { .. }) => return Err(FetchFault::UnknownEpoch),
        }
        let (leadership, config, end) = (self.own_start(), self.config, self.end);
        let peer = self.peers.get_mut(&fetch.replica).ok_or(FetchFault::NotReplica)?;
        match peer.broker_epoch {
            Some(known) if fetch.broker_epoch < known => return Err(FetchFault::NotReplica),
            Some(known) if fetch.broker_epoch > known => peer.forget_promise(),
            _ => {}
        }
        peer.is_ineligible &= peer.broker_epoch == Some(fetch.broker_epoch);
        peer.broker_epoch = Some(fetch.broker_epoch);
        match part.position {
            Some(position) => {
                if part.partition_epoch < peer.since && !is_active(Mutant::KeepOldPromise) {
                    return Err(FetchFault::UnknownEpoch);
                }
                if leadership.epoch.generation() > 0
                    && part.log_start > self.tiered_to
                    && !is_active(Mutant::MirrorKeepsLateStart)
                {
                    mirror::check_start(peer, view, position, part.log_start)?;
                }
                if let Some(parts) = compare(peer, view, leadership, position)? {
                    return Ok(LogMatch::Diverging(parts));
                }
                peer.promise = part.durable_end.min(position.offset);
            }
            None if !peer.fits => return Err(FetchFault::Unpositioned),
            None => peer.promise = peer.promise.max(part.durable_end),
        }
        (peer.promise, peer.log_start) = (peer.promise.min(end), part.log_start);
        (peer.cleaned, peer.free_bytes) = (part.cleaned, part.free_bytes);
        let caught_up = match peer.fetched {
            _ if peer.promise >= end => Some(now),
            Some((at, end)) if peer.promise >= end => Some(at),
            _ => None,
        };
        peer.caught_up_at = peer.caught_up_at.max(caught_up.unwrap_or(Instant::ZERO));
        peer.is_late &= now >= peer.caught_up_at.after(config.lag_max);
        if caught_up.is_some() || peer.fetched.is_none() {
            peer.fetched = Some((now, end));
        }
        self.advance();
        Ok(LogMatch::Fits)
    }

    /// Whether a replica may be served from its cursor on.
    pub fn may_show(&self, replica: BrokerId) -> Result<(), FetchFault> {
        match self.peers.get(&replica) {
            None => Err(FetchFault::NotReplica),
            Some(peer) if !peer.fits => Err(FetchFault::Unpositioned),
            Some(_) => Ok(()),
        }
    }

    /// A newer version of the partition in the same leader epoch. Returns whether the high
    /// watermark rose.
    pub fn on_assignment(&mut self, new: &Assignment, now: Instant) -> bool {
        assert_eq!(new.leader_epoch, self.leadership.epoch, "another leadership is another leader");
        // A version already known from the controller's response may still change the replicas.
        if new.partition_epoch < self.partition_epoch {
            return false;
        }
        // A version that this leader missed may have removed the replica and deleted its log. That
        // cannot apply to ISR members, since only this leader adds them.
        let missed = new.partition_epoch.0 > self.partition_epoch.0 + 1;
        let since = new.partition_epoch;
        let keeps = is_active(Mutant::KeepOldPromise);
        self.peers.retain(|id, _| keeps || new.replicas.contains(id));
        for &id in new.replicas.iter().filter(|&&id| id != self.me) {
            let peer = self.peers.entry(id).or_insert_with(|| Peer::new(now, since));
            if missed && !new.isr.contains(&id) && !keeps {
                peer.forget_promise();
                peer.since = since;
            }
        }
        self.on_isr(new.partition_epoch, &new.isr)
    }

    /// The earliest time at which [`Leader::ask`] may return a proposal without any further event.
    pub fn deadline(&self) -> Option<Instant> {
        self.isr_deadline()
    }

    /// The proposal to send to the controller now, if any. There is no other until it responds.
    pub fn ask(&mut self, now: Instant) -> Option<AlterIsr> {
        self.propose(now)
    }

    /// The controller's response to an attempt. Returns whether the high watermark rose.
    pub fn on_isr_answer(&mut self, attempt: u64, answer: &IsrAnswer, now: Instant) -> bool {
        self.on_answer(attempt, answer, now)
    }

    fn promise_of(&self, id: BrokerId) -> Offset {
        match self.peers.get(&id) {
            _ if id == self.me => self.durable_end,
            Some(peer) => peer.promise,
            None => Offset::ZERO,
        }
    }

    fn advance(&mut self) -> bool {
        if self.isr.len() < self.needed() && !is_active(Mutant::AdvanceUnderMinIsr) {
            return false;
        }
        let proposed = self.proposal.iter().flat_map(|proposal| proposal.members());
        let proposed = proposed.filter(|_| !is_active(Mutant::IgnoreMaximalIsr));
        let maximal = self.isr.iter().copied().chain(proposed);
        let (committed, lowest) = match self.isr.len() == 1 && self.proposal.is_none() {
            true => (self.durable_end, self.me),
            false => maximal.map(|id| (self.promise_of(id), id)).min().expect("never empty"),
        };
        let rises = committed > self.high_watermark;
        self.holders.on_promises(rises.then_some(committed), lowest);
        self.high_watermark = self.high_watermark.max(committed);
        rises
    }
}

/// Compares a replica's log with this one. Only the shared part counts as promised.
fn compare(
    peer: &mut Peer,
    view: &View<'_>,
    leadership: EpochStart,
    position: Position,
) -> Result<Option<EpochEnd>, FetchFault> {
    peer.forget_promise();
    let parts = divergence::parting(view, leadership, position)?;
    peer.fits = parts.is_none();
    Ok(parts)
}
