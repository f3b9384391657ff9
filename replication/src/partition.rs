//! The driver that joins a log with this broker's replication role: appends, tickets, the high
//! watermark, reads below it, and both ends of replication. It and its submodules are the only
//! async part of this crate: `ticket` (producers wait on these), `replicate` (from leader to
//! follower), `notices` (partitions with something to send), `durable` (the log's calls), `transfer` (to another shard).
//!
//! Role changes and truncations take turns. Everything else is synchronous between two checks of
//! the role.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use engine::batch::{Checked, Producer};
use engine::config::LogConfig;
use engine::env::{Env, Slice};
use engine::epochs::EpochEnd;
use engine::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};
use engine::log::retention::DeleteError;
use engine::log::{
    AppendError, Appended, Chunk, Cleaner, CompactError, Compacted, Limit, Log, Span,
};
use engine::log::{Observer, ReadError, Timed};
use engine::mutants::is_active;
use engine::time::{Instant, Timestamp};
use engine::wait::Watch;

use crate::config::ReplicationConfig;
use crate::divergence::View;
use crate::leader::{Acks, EpochMismatch, Leader, Mode, NotEnoughReplicas, check_epoch};
use crate::messages::{AlterIsr, IsrAnswer};
use crate::mutant::Mutant;
use crate::role::{Assignment, Change, PartitionEpoch, Replica};

mod copies;
mod durable;
pub(crate) mod mirroring;
mod newcomers;
pub(crate) mod notices;
mod prefetch;
pub(crate) mod replicate;
pub(crate) mod ticket;
pub mod tiered;
pub(crate) mod transactions;
mod transfer;
mod uncommitted;
pub(crate) mod verifications;

pub use mirroring::{CopyError, Mirroring};
pub use notices::Notices;
pub use replicate::{Accepted, FollowNews};
pub use ticket::{Commit, Lost, Ticket};
pub use transactions::{Isolation, Marker};
pub use transfer::DetachedPartition;
pub use verifications::{Guard, Verification};

use newcomers::Newcomers;
use ticket::{Latest, Reach};
use tiered::Tiered;
use transfer::Transit;
use uncommitted::Uncommitted;
use verifications::Verifications;

/// One partition on this broker. Cloning shares it; it lives on one shard.
pub struct Partition<E: Env>(Rc<Inner<E>>);

impl<E: Env> Clone for Partition<E> {
    fn clone(&self) -> Self {
        Partition(self.0.clone())
    }
}

struct Inner<E: Env> {
    env: E,
    me: BrokerId,
    log: Log<E>,
    replica: RefCell<Replica>,
    /// Follows the role's high watermark. It is closed and replaced when a leader epoch ends or the
    /// watermark has to fall. So a waiting task is never woken by another batch that reused its
    /// offset.
    high_watermark: RefCell<Watch>,
    /// Follows the last stable offset likewise.
    stable: RefCell<Watch>,
    /// Set when the waits of the present tickets have been ended; another one for each leader epoch.
    ended: RefCell<Rc<Cell<Option<Lost>>>>,
    latest: RefCell<Latest>,
    /// A follower's log end differs from its stream's cursor: the position must be sent again.
    misplaced: Cell<bool>,
    /// See [`Accepted::Paused`].
    is_paused: Cell<bool>,
    transit: Cell<Transit>,
    /// The end of the last batch whose ticket waits for its commit.
    promised: Cell<Offset>,
    /// See [`Partition::has_been_in_sync`].
    has_been_in_sync: Cell<bool>,
    /// Some batches are not durable yet.
    awaits_durable: Cell<bool>,
    /// It is among the [timed](Notices::take_timed) partitions.
    is_timed: Cell<bool>,
    /// An earlier `min.insync.replicas` still holds below this version of the partition.
    earlier_minimum: Cell<(usize, PartitionEpoch)>,
    deletions: Watch,
    /// The start to which a follower's log is to be moved. A task waits to do that.
    wanted_start: Cell<Option<Offset>>,
    /// That task has the turn.
    is_moving_start: Cell<bool>,
    tiered: Tiered,
    uncommitted: Uncommitted,
    newcomers: RefCell<Newcomers>,
    verifications: RefCell<Verifications>,
    turn: Turn,
    notices: Notices,
}

/// Why a batch was refused. Nothing of it is in the log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// This broker does not lead the partition.
    #[error("this broker does not lead the partition")]
    NotLeader,
    /// Too few replicas are in sync.
    #[error(transparent)]
    Replicas(#[from] NotEnoughReplicas),
    /// The batch would begin a transaction that its coordinator has not confirmed, or has ended
    /// since. Kafka: INVALID_TXN_STATE.
    #[error("the batch is not part of an ongoing transaction")]
    Unverified,
    /// The log refuses the batch.
    #[error(transparent)]
    Log(#[from] AppendError),
}

impl<E: Env> Partition<E> {
    /// Wraps an opened log. The partition has no role until the first [`Partition::assign`]. Never
    /// pass it assignments from before this broker's current registration: the broker may have led
    /// in those leader epochs and lost their last records.
    pub fn open(
        env: &E,
        log: Log<E>,
        me: BrokerId,
        config: ReplicationConfig,
        notices: &Notices,
    ) -> Partition<E> {
        let replica = Replica::new(me, config, log.committed());
        Partition::assemble(env, log, me, replica, notices)
    }

    fn assemble(env: &E, log: Log<E>, me: BrokerId, replica: Replica, notices: &Notices) -> Self {
        let high_watermark = Watch::new(replica.high_watermark().value());
        let stable = Watch::new(log.last_stable(replica.high_watermark()).value());
        let inner = Rc::new(Inner {
            env: env.clone(),
            me,
            log,
            replica: replica.into(),
            high_watermark: high_watermark.into(),
            stable: stable.into(),
            ended: RefCell::default(),
            latest: RefCell::default(),
            misplaced: Cell::new(false),
            is_paused: Cell::new(false),
            transit: Cell::default(),
            promised: Cell::new(Offset::ZERO),
            has_been_in_sync: Cell::new(false),
            awaits_durable: Cell::new(false),
            is_timed: Cell::new(false),
            earlier_minimum: Cell::default(),
            deletions: Watch::new(0),
            wanted_start: Cell::new(None),
            is_moving_start: Cell::new(false),
            tiered: Tiered::default(),
            uncommitted: Uncommitted::new(notices.uncommitted()),
            newcomers: RefCell::new(Newcomers::new(notices.newcomers())),
            verifications: RefCell::default(),
            turn: Turn::default(),
            notices: notices.clone(),
        });
        inner.log.observe(Rc::<Inner<E>>::downgrade(&inner));
        Partition(inner)
    }

    /// Leads an opened log in `epoch`, with `isr` (this broker included) as the full replica set.
    /// For use where no controller decides. Opening has synced the log, so with a single replica
    /// all of it is committed.
    pub fn lead(
        env: &E,
        log: Log<E>,
        me: BrokerId,
        epoch: LeaderEpoch,
        isr: &[BrokerId],
    ) -> Partition<E> {
        let config = ReplicationConfig::default();
        let partition = Partition::open(env, log, me, config, &Notices::default());
        let assignment = Assignment {
            leader: Some(me),
            leader_epoch: epoch,
            partition_epoch: PartitionEpoch(0),
            replicas: isr.to_vec(),
            isr: isr.to_vec(),
        };
        let change = partition.0.assign(assignment, false);
        assert_eq!(change, Change::Leads, "a leader is in its own ISR");
        partition
    }

    /// Applies an assignment from the controller, unless a newer one was already seen. Waits while
    /// the log is being truncated. Afterwards [`Partition::follow_news`] returns the leader to
    /// fetch from.
    pub async fn assign(&self, assignment: Assignment) -> Change {
        self.assign_as(assignment, false).await
    }

    /// The same for a partition that may be a mirror. That changes only with the leader epoch. A
    /// [displaced](Partition::is_displaced) log stands by, and leads when it is assigned again after its restart.
    pub async fn assign_as(&self, mut assignment: Assignment, is_mirror: bool) -> Change {
        let _turn = self.0.turn.take().await;
        let leads_already = self.is_leader() && self.epoch() == assignment.leader_epoch;
        if assignment.leader == Some(self.0.me) && !leads_already && self.is_displaced(true) {
            (assignment.leader, assignment.partition_epoch) = (None, PartitionEpoch(-1));
        }
        self.0.assign(assignment, is_mirror)
    }

    /// Appends a checked batch as leader. Synchronous: batches get their offsets in the order of
    /// the calls. The first one of a transaction needs more: [`Partition::verification`].
    pub fn append(&self, batch: &Checked<'_>, acks: Acks) -> Result<Ticket, Refused> {
        self.append_guarded(batch, acks, None)
    }

    /// Whether the role allows an append, before the batch is checked. The log may still refuse it.
    /// The partition remembers a `producer` even if it is refused.
    pub fn admits_from(&self, producer: Option<Producer>, acks: Acks) -> Result<(), Refused> {
        let admitted = self.admits(acks);
        if admitted.is_ok() {
            return Ok(());
        }
        // A replica that takes no batch does not validate its sequence either.
        let greeted = self.greet(producer);
        if is_active(Mutant::RefusalsForgotten) { greeted.and(admitted) } else { admitted }
    }

    /// Remembers the first sequence of a producer that the log does not know.
    pub fn greet(&self, producer: Option<Producer>) -> Result<(), Refused> {
        if let Some(producer) = producer
            && self.0.log.with_producers(|producers| producers.takes_any_sequence(producer.id))
        {
            let admitted = self.0.newcomers().admit(producer, self.0.env.now());
            admitted.map_err(|out_of_order| Refused::Log(out_of_order.into()))?;
        }
        Ok(())
    }

    fn append_guarded(
        &self,
        batch: &Checked<'_>,
        acks: Acks,
        guard: Option<Guard>,
    ) -> Result<Ticket, Refused> {
        self.greet(batch.producer())?;
        self.try_append(acks, |log, epoch| {
            self.0.ensure_verified(batch, guard)?;
            if self.is_too_far_ahead() {
                return Err(AppendError::NoSpace.into());
            }
            let appended = log.append(batch, epoch)?;
            if self.may_run_ahead() {
                self.0.uncommitted.on_append(batch.size());
            }
            Ok(appended)
        })
    }

    /// Lets `append` write to the log, if the role allows it.
    fn try_append(
        &self,
        acks: Acks,
        append: impl FnOnce(&Log<E>, LeaderEpoch) -> Result<Appended, Refused>,
    ) -> Result<Ticket, Refused> {
        let partition = &self.0;
        let (epoch, mode) = {
            let replica = partition.replica.borrow();
            let leader = replica.leader().ok_or(Refused::NotLeader)?;
            leader.admit(acks)?;
            (leader.epoch(), leader.mode())
        };
        if mode != Mode::Writable {
            partition.make_writable()?;
        }
        let appended = append(&partition.log, epoch)?;
        let end = partition.log.end();
        // An append does not move the high watermark, so there is no task to wake.
        if let Some(leader) = partition.replica.borrow_mut().leader_mut() {
            let has_followers = leader.has_followers();
            leader.on_append(end, if has_followers { partition.env.now() } else { Instant::ZERO });
            if has_followers {
                partition.set_timed();
            }
        }
        let all = acks == Acks::All;
        if all {
            partition.promised.update(|promised| promised.max(appended.end));
        } else if acks == Acks::Leader {
            partition.log.write_soon();
        }
        // Consumers wait for the high watermark, which waits for the device.
        if all || partition.high_watermark.borrow().is_awaited() {
            partition.log.hurry();
        }
        let reach = (acks != Acks::None).then(|| Reach {
            commit: self.commit(),
            latest: partition.latest.borrow().clone(),
            all,
        });
        partition.await_durable();
        Ok(Ticket { appended, log_start: self.log_start(), reach })
    }

    /// Whether the role allows an append. The log may still refuse it.
    pub fn admits(&self, acks: Acks) -> Result<(), Refused> {
        let replica = self.0.replica.borrow();
        let leader = replica.leader().ok_or(Refused::NotLeader)?;
        Ok(leader.admit(acks)?)
    }

    /// Whether batches are refused until followers catch up, because the disk has too little room for
    /// more uncommitted records.
    pub fn is_too_far_ahead(&self) -> bool {
        let is_followed = || self.admits(Acks::All).is_ok();
        self.may_run_ahead()
            && self.0.log.free_bytes().is_some_and(|it| !self.0.uncommitted.fits(it, is_followed))
    }

    /// Whether its uncommitted bytes count. Coordinators may use the reserve, and wait for each commit.
    fn may_run_ahead(&self) -> bool {
        self.0.replica.borrow().leader().is_some_and(Leader::has_followers)
            && self.0.log.config().reserve_percent == 100
    }

    /// The underlying log.
    pub fn log(&self) -> &Log<E> {
        &self.0.log
    }

    /// The newest leader epoch that this broker has heard of.
    pub fn epoch(&self) -> LeaderEpoch {
        self.0.replica.borrow().epoch()
    }

    /// The newest version of the partition that it has heard of.
    pub fn partition_epoch(&self) -> PartitionEpoch {
        self.0.replica.borrow().partition_epoch()
    }

    /// Whether both handles share one partition instance, and not just the same log.
    pub fn is_same(&self, other: &Partition<E>) -> bool {
        Rc::ptr_eq(&self.0, &other.0)
    }

    /// Whether this broker leads.
    pub fn is_leader(&self) -> bool {
        self.0.replica.borrow().leader().is_some()
    }

    /// The leader that this broker follows, if any.
    pub fn followed(&self) -> Option<BrokerId> {
        self.0.replica.borrow().follower().map(|follower| follower.leader())
    }

    /// Tells [`Leader::lags`], if this broker leads.
    pub fn for_each_lag(&self, mut tell: impl FnMut(BrokerId, u64)) {
        let replica = self.0.replica.borrow();
        replica.leader().into_iter().flat_map(Leader::lags).for_each(|(id, lag)| tell(id, lag));
    }

    /// Tells [`Leader::last_to_promise`], unless that is this broker.
    pub fn last_follower_to_promise(&self, end: Offset) -> Option<BrokerId> {
        Some(self.0.replica.borrow().leader()?.last_to_promise(end)).filter(|it| *it != self.0.me)
    }

    /// Tells [`Leader::behind_since`].
    pub fn behind_since(&self, follower: BrokerId) -> Option<Instant> {
        self.0.replica.borrow().leader()?.behind_since(follower)
    }

    /// Tells [`Leader::can_serve`], for an offset that this log has not deleted.
    pub fn can_serve(&self, follower: BrokerId, from: Offset) -> bool {
        let replica = self.0.replica.borrow();
        from >= self.log_start() && replica.leader().is_some_and(|it| it.can_serve(follower, from))
    }

    /// The in-sync replicas, as far as the leader knows; nothing where this broker does not lead.
    pub fn isr(&self) -> Option<Vec<BrokerId>> {
        let replica = self.0.replica.borrow();
        Some(replica.leader()?.isr().iter().copied().collect())
    }

    /// Whether the high watermark has reached the start of the leader epoch. Before that, a client
    /// could see "the latest offset" run backwards (KIP-207: OFFSET_NOT_AVAILABLE).
    pub fn is_settled(&self) -> bool {
        self.0.replica.borrow().leader().is_none_or(Leader::is_settled)
    }

    /// Compares the epoch that a client named, if it did.
    pub fn check_epoch(&self, asked: Option<LeaderEpoch>) -> Result<(), EpochMismatch> {
        check_epoch(self.epoch(), asked)
    }

    /// Exclusive end of the records that this replica knows to be committed.
    pub fn high_watermark(&self) -> Offset {
        self.0.replica.borrow().high_watermark()
    }

    /// A watch on the high watermark. It closes when the leader epoch ends, the watermark has to
    /// fall, or the log stops accepting batches. The caller then takes a new watch.
    pub fn watch(&self) -> Watch {
        self.0.high_watermark.borrow().clone()
    }

    /// A watch on the end that replicas can read up to. It closes like [`Partition::watch`], but
    /// outlives the leader epoch.
    pub fn growth(&self) -> Watch {
        self.0.log.appended()
    }

    /// Ends the waits of all tickets so far, as the end of the leadership would. The role stays.
    pub fn abandon_tickets(&self) {
        let partition = &self.0;
        partition.latest.take().take();
        partition.ended.take().set(Some(Lost::NotLeader));
        partition.log.abandon_written();
        for watch in [&partition.high_watermark, &partition.stable] {
            let old = watch.borrow().clone();
            if !old.is_closed() {
                watch.replace(Watch::new(old.value())).close();
            }
        }
    }

    /// Tracks whether the records now in the log become committed.
    pub fn commit(&self) -> Commit {
        let ended = self.0.ended.borrow().clone();
        Commit { written: self.0.log.written(), high_watermark: self.watch(), ended }
    }

    /// Reads what a consumer may see.
    pub async fn read(
        &self,
        from: Offset,
        bytes_max: usize,
        at_least_one: bool,
        isolation: Isolation,
    ) -> Result<Chunk, ReadError> {
        let mut limit = self.limit(bytes_max, at_least_one, isolation);
        if is_active(Mutant::WatermarkTwice) && limit.bound == self.high_watermark() {
            self.0.env.maybe_yield().await;
            limit.bound = self.high_watermark();
        }
        self.0.log.read(from, limit).await
    }

    /// Gives `take` those batches if the cache has them, and none is of a transaction that the consumer may have to
    /// skip. Returns the offset for the next read, or `None` if [`Partition::read`] is needed.
    pub fn read_cached(
        &self,
        from: Offset,
        bytes_max: usize,
        isolation: Isolation,
        take: impl FnMut(Slice),
    ) -> Option<Offset> {
        let has_transactions =
            || self.0.log.with_producers(|all| all.transactions_since().is_some());
        if isolation == Isolation::Committed && has_transactions() {
            return None;
        }
        self.0.log.read_cached(from, self.limit(bytes_max, false, isolation), take)
    }

    /// The same batches without a copy, where the log can give them so ([`Log::span`]). Batches of
    /// transactions are not among them for [`Isolation::Committed`]: their headers say which were aborted.
    pub async fn span(&self, from: Offset, bytes_max: usize, isolation: Isolation) -> Option<Span> {
        self.0.log.span(from, self.span_limit(bytes_max, isolation)).await
    }

    /// The batches behind a span that its file lacks ([`Log::tail`]), by the same rules.
    pub fn tail(&self, from: Offset, bytes_max: usize, isolation: Isolation) -> Option<Span> {
        self.0.log.tail(from, self.span_limit(bytes_max, isolation))
    }

    fn span_limit(&self, bytes_max: usize, isolation: Isolation) -> Limit {
        let mut limit = self.limit(bytes_max, false, isolation);
        if isolation == Isolation::Committed
            && let Some(since) = self.0.log.with_producers(|all| all.transactions_since())
        {
            limit.bound = limit.bound.min(since);
        }
        limit
    }

    /// Reads the high watermark only once: a transaction that began after it is undecided only
    /// after it.
    fn limit(&self, bytes_max: usize, at_least_one: bool, isolation: Isolation) -> Limit {
        let bound = self.0.view(|replica, view| replica.read_bound(view));
        let bound = match isolation {
            Isolation::Uncommitted => bound,
            Isolation::Committed => self.0.log.last_stable(bound),
        };
        Limit { bytes_max, bound, at_least_one }
    }

    /// The first record at or after a time that a consumer may see.
    pub async fn find_time(
        &self,
        from: Timestamp,
        isolation: Isolation,
    ) -> Result<Option<Timed>, ReadError> {
        self.0.log.find_time(from, self.bound(isolation)).await
    }

    /// The record with the largest timestamp that a consumer may see.
    pub async fn max_time(&self, isolation: Isolation) -> Result<Option<Timed>, ReadError> {
        self.0.log.max_time(self.bound(isolation)).await
    }

    /// Where an epoch ended (OffsetForLeaderEpoch): the largest epoch not above the one asked for,
    /// and its exclusive end offset.
    pub fn end_of_epoch(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        self.0.end_in_tier(epoch).or_else(|| {
            self.0.view(|replica, view| match replica.leader() {
                Some(leader) => leader.end_of(epoch, view),
                None => view.epochs.end_of(epoch, view.end),
            })
        })
    }

    /// Deletes records below `to`, or below the high watermark if `None`; returns the new start.
    /// The followers delete them later: see [`Partition::low_watermark`]. With a tier only the controller moves
    /// the start, and until it has, `to` is the [wanted one](Partition::wanted_start).
    pub async fn delete_before(&self, to: Option<Offset>) -> Result<Offset, DeleteError> {
        let bound = self.high_watermark();
        let mut to = to.unwrap_or(bound);
        if let Some(tier) = self.0.tier().filter(|_| to <= bound) {
            self.want_start(to);
            to = tier.extent.start.min(bound);
        }
        let start = self.0.log.delete_before(to, bound).await;
        let start = start.map(|local| self.0.tier().map_or(local, |it| it.extent.log_start(local)));
        self.0.lead_with(|leader| leader.on_deleted(self.log_start()));
        self.0.deletions.raise(self.0.deletions.value() + 1);
        start
    }

    /// Rises by one with each [`Partition::delete_before`].
    pub fn deletions(&self) -> Watch {
        self.0.deletions.clone()
    }

    /// The offset below which all in-sync replicas have deleted their records, durably. `None` if this
    /// broker does not lead.
    pub fn low_watermark(&self) -> Option<Offset> {
        Some(self.0.replica.borrow().leader()?.low_watermark(self.0.log.stored_start()))
    }

    /// Puts a configuration in force that came with this `version` of the partition. A lower minimum waits for that
    /// version's role. A leader that it deposes would otherwise commit records that its successor lacks.
    pub fn configure_for(&self, config: Rc<LogConfig>, version: PartitionEpoch) {
        self.0.earlier_minimum.set((self.0.min_in_sync(self.partition_epoch()), version));
        self.configure(config);
    }

    /// Puts a configuration in force.
    pub fn configure(&self, config: Rc<LogConfig>) {
        self.0.log.configure(config);
        let min_in_sync = self.0.min_in_sync(self.partition_epoch());
        self.0.lead_with(|leader| leader.set_min_in_sync(min_in_sync));
        // The class of durability may have changed.
        self.0.await_durable();
        self.0.on_durable();
    }

    /// The proposal to send to the controller, if any. Call this when [`Notices`] name this
    /// partition, and once per tick (about 100 ms) while it is [timed](Notices::take_timed). Pass every proposal's
    /// result to [`Partition::on_isr_answer`].
    pub fn ask(&self, now: Instant) -> Option<AlterIsr> {
        self.0.replica.borrow_mut().leader_mut()?.ask(now)
    }

    /// See [`Leader::check_eligibility`]. Call this before [`Partition::ask`].
    pub fn check_eligibility(&self, test: impl Fn(BrokerId, Option<BrokerEpoch>) -> bool) {
        if let Some(leader) = self.0.replica.borrow_mut().leader_mut() {
            leader.check_eligibility(test);
        }
    }

    /// Whether it needs another [`Partition::ask`] when a broker becomes active.
    pub fn has_ineligible(&self) -> bool {
        self.0.replica.borrow().leader().is_some_and(Leader::has_ineligible)
    }

    /// Call this after [`Notices::take_timed`] has named the partition. It stays timed while it has a deadline.
    pub fn on_tick(&self) {
        self.0.is_timed.set(false);
        if self.0.replica.borrow().leader().and_then(Leader::deadline).is_some() {
            self.0.set_timed();
        }
    }

    /// The controller's response to attempt `attempt` of the leader epoch `epoch`.
    pub fn on_isr_answer(&self, epoch: LeaderEpoch, attempt: u64, answer: &IsrAnswer) {
        let now = self.0.env.now();
        self.0.lead_with(|leader| {
            if leader.epoch() == epoch {
                leader.on_isr_answer(attempt, answer, now);
            }
        });
    }

    /// Runs the log's maintenance.
    pub async fn maintain(&self) -> Result<(), ReadError> {
        self.0.newcomers.borrow_mut().expire(self.0.env.now());
        self.0.finish_promotion();
        self.0.log.maintain().await
    }

    /// Applies the log's retention by age and size, below the high watermark. A tier's owner does that itself.
    pub async fn retain(&self) -> Result<(), ReadError> {
        if self.0.tier().is_some() {
            return Ok(());
        }
        self.0.log.retain(self.high_watermark()).await
    }

    /// The bytes that the log can still take; `None` if that is unknown. The leader of a compacted log
    /// goes by the fullest disk in its ISR.
    pub fn free_bytes(&self) -> Option<u64> {
        let of_followers = self.0.replica.borrow().leader().and_then(|leader| leader.free_bytes());
        self.0.log.free_bytes().into_iter().chain(of_followers).min()
    }

    /// Compacts the log below the last stable offset, if its settings ask for that and it is
    /// worthwhile. Runs on leaders and followers. Tombstones and markers stay while a replica needs them.
    pub async fn compact(&self, cleaner: &mut Cleaner) -> Result<Option<Compacted>, CompactError> {
        let needed = self.0.replica.borrow().needs_tombstones_from(self.0.log.cleaned());
        self.0.log.hold_tombstones(needed);
        self.0.log.compact(cleaner, self.last_stable_offset()).await
    }

    /// A reassignment adds this replica: see [`Replica::distrust`].
    pub fn on_added(&self) {
        // Even an empty log may know of an open transaction.
        if self.0.log.end() > Offset::ZERO {
            self.0.replica.borrow_mut().distrust();
        }
    }

    /// Whether damage was found in the log, and is not repaired yet.
    pub fn is_damaged(&self) -> bool {
        self.0.log.is_damaged()
    }

    /// Whether it has led, or been in sync with a leader, since it was opened. Until then a crash may have cost it
    /// committed records.
    pub fn has_been_in_sync(&self) -> bool {
        self.0.has_been_in_sync.get()
    }

    /// Ends the partition at once because its topic was deleted. Wakes waiting tasks.
    pub fn retire(&self) {
        self.0.log.retire();
        self.0.close_watches();
    }

    /// Syncs and closes the log.
    pub async fn close(&self) -> std::io::Result<()> {
        let closed = self.0.log.close().await;
        self.0.close_watches();
        closed
    }
}

impl<E: Env> Inner<E> {
    /// The role, with the log as it stands.
    fn view<T>(&self, look: impl FnOnce(&mut Replica, &View<'_>) -> T) -> T {
        let (start, end) = (self.log.start(), self.log.end());
        let durable = self.log.durable_end();
        self.log.with_epochs(|epochs| {
            let view = View { start, end, durable_end: durable.min(end), epochs };
            look(&mut self.replica.borrow_mut(), &view)
        })
    }

    /// Runs `act` on the leader state, if this broker leads, and wakes waiting tasks.
    fn lead_with<T>(&self, act: impl FnOnce(&mut Leader) -> T) -> Option<T> {
        let done = {
            let mut replica = self.replica.borrow_mut();
            act(replica.leader_mut()?)
        };
        self.tell();
        Some(done)
    }

    /// The `min.insync.replicas` for a version of the partition.
    fn min_in_sync(&self, version: PartitionEpoch) -> usize {
        let (earlier, until) = self.earlier_minimum.get();
        let configured = self.log.config().min_insync_replicas as usize;
        if version < until { configured.max(earlier) } else { configured }
    }

    fn assign(self: &Rc<Self>, assignment: Assignment, is_mirror: bool) -> Change {
        let min_in_sync = self.min_in_sync(assignment.partition_epoch);
        let now = self.env.now();
        let epoch = assignment.leader_epoch;
        let led = self.replica.borrow().leader().is_some();
        let is_in_sync = assignment.leader.is_some() && assignment.isr.contains(&self.me);
        let change =
            self.view(|replica, view| replica.on_assignment(assignment, view, min_in_sync, now));
        self.fail_tickets_without_copies();
        self.has_been_in_sync.update(|before| before || is_in_sync);
        match change {
            Change::Ignored => return change,
            Change::Version => _ = self.lead_with(|leader| leader.set_min_in_sync(min_in_sync)),
            Change::Leads | Change::Follows { .. } | Change::Stands => {
                tracing::debug!(id = %self.log.identity(), %epoch, ?change, "new leadership");
                self.verifications.borrow_mut().clear();
                if !matches!(change, Change::Leads) {
                    self.uncommitted.clear();
                    self.promised.set(Offset::ZERO);
                }
                let ended = self.ended.replace(Rc::default());
                let high_watermark = self.replica.borrow().high_watermark();
                let stable = self.log.last_stable(high_watermark);
                let high_watermark = Watch::new(high_watermark.value());
                if led && matches!(change, Change::Leads) {
                    *self.latest.borrow().borrow_mut() = Some(Commit {
                        written: self.log.written(),
                        high_watermark: high_watermark.clone(),
                        ended: self.ended.borrow().clone(),
                    });
                } else {
                    self.latest.take();
                }
                ended.set(Some(Lost::NotLeader));
                if led && !matches!(change, Change::Leads) {
                    // Producers must turn to the new leader, even if this device never writes their batches.
                    self.log.abandon_written();
                }
                self.is_paused.set(false);
                self.high_watermark.replace(high_watermark).close();
                self.stable.replace(Watch::new(stable.value())).close();
                self.tell_leader_of_tier();
                self.choose_mode(is_mirror);
            }
        }
        self.misplaced.set(self.replica.borrow().follower().is_some());
        self.notices.note(self.log.identity());
        self.tell();
        self.await_durable();
        change
    }

    /// Updates the watch from the role, and posts a notice if the leader has a proposal.
    fn tell(&self) {
        self.fail_tickets_without_copies();
        let (high_watermark, due) = {
            let replica = self.replica.borrow();
            (replica.high_watermark(), replica.leader().and_then(Leader::deadline))
        };
        if let Some(due) = due {
            self.set_timed();
            if due <= self.env.now() {
                self.notices.note(self.log.identity());
            }
        }
        self.log.set_committed(high_watermark);
        self.uncommitted.on_watermark(high_watermark, self.log.end());
        follow_value(&self.high_watermark, high_watermark);
        follow_value(&self.stable, self.log.last_stable(high_watermark));
    }

    fn close_watches(&self) {
        self.high_watermark.borrow().close();
        self.stable.borrow().close();
    }

    fn set_timed(&self) {
        if !self.is_timed.replace(true) {
            self.notices.note_timed(self.log.identity());
        }
    }
}

/// Raises a watch to `to`, or replaces the watch if `to` is lower.
fn follow_value(watch: &RefCell<Watch>, to: Offset) {
    if to.value() < watch.borrow().value() {
        watch.replace(Watch::new(to.value())).close();
    } else {
        watch.borrow().raise(to.value());
    }
}

/// The right to change the role or truncate the log. One task holds it at a time.
#[derive(Default)]
struct Turn {
    taken: Cell<bool>,
    /// Raised when it is given back.
    ends: Watch,
}

struct Taken<'a>(&'a Turn);

impl Turn {
    async fn take(&self) -> Taken<'_> {
        while self.taken.replace(true) {
            // This watch is never closed.
            let _ = self.ends.reach(self.ends.value() + 1).await;
        }
        Taken(self)
    }
}

impl Drop for Taken<'_> {
    fn drop(&mut self) {
        self.0.taken.set(false);
        self.0.ends.raise(self.0.ends.value() + 1);
    }
}
