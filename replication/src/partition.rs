//! The driver that joins a log with this broker's role in its replication: appends, tickets, the
//! high watermark, reads below it, and the two ends of replication. With its rooms the one async
//! part of this crate: [`ticket`] (what producers wait for), [`replicate`] (what goes from leader
//! to follower), [`notices`] (who has something for somebody else).
//!
//! What changes the role and what changes the log's end by hand (truncation) take turns; everything
//! else is synchronous between two looks at the role.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use engine::batch::{Checked, Producer};
use engine::config::LogConfig;
use engine::env::{Env, Queue};
use engine::epochs::EpochEnd;
use engine::ids::{BrokerId, LeaderEpoch, Offset};
use engine::log::retention::DeleteError;
use engine::log::{
    AppendError, Appended, Chunk, Cleaner, CompactError, Compacted, Limit, Log, Span,
};
use engine::log::{ReadError, Timed};
use engine::time::{Instant, Timestamp};
use engine::wait::Watch;
use futures_lite::future;

use crate::ask::{AlterIsr, IsrAnswer};
use crate::config::ReplicationConfig;
use crate::divergence::View;
use crate::leader::{Acks, EpochMismatch, Leader, NotEnoughReplicas, check_epoch};
use crate::mutant::Mutant;
use crate::role::{Assignment, Change, PartitionEpoch, Replica};

mod newcomers;
pub mod notices;
pub mod replicate;
pub mod ticket;
pub mod transactions;
pub mod verifications;

pub use notices::Notices;
pub use replicate::{Accepted, FollowNews};
pub use ticket::{Commit, Lost, Ticket};
pub use transactions::{Isolation, Marker};
pub use verifications::{Guard, Verification};

use newcomers::Newcomers;
use ticket::{End, Reach};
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
    log: Log<E>,
    replica: RefCell<Replica>,
    /// Follows the role's high watermark; closed, and replaced by a new one, when a term ends or
    /// it has to fall. So whoever waits for an offset is never woken by another batch that got it.
    high_watermark: RefCell<Watch>,
    /// Follows the last stable offset likewise.
    stable: RefCell<Watch>,
    /// Set when the present term has ended; another one for each term.
    ended: RefCell<Rc<End>>,
    /// A follower's log is not where its stream believes: the position must be said anew.
    misplaced: Cell<bool>,
    /// Damage was found in the log when it was read for a replica.
    is_damaged: Cell<bool>,
    /// A task is following the log's durable end.
    following: Cell<bool>,
    /// Raised at each change of the configuration.
    configured: Watch,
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
    /// The log does not take it.
    #[error(transparent)]
    Log(#[from] AppendError),
}

impl<E: Env> Partition<E> {
    /// Over an opened log, without a role until the first [`Partition::assign`]. Assignments from
    /// before this broker's present registration must never be given to it: it may have led in
    /// those terms and lost their ends.
    pub fn open(
        env: &E,
        log: Log<E>,
        me: BrokerId,
        config: ReplicationConfig,
        notices: &Notices,
    ) -> Partition<E> {
        let replica = Replica::new(me, config, log.start());
        let high_watermark = Watch::new(replica.high_watermark().value());
        let stable = Watch::new(log.last_stable(replica.high_watermark()).value());
        Partition(Rc::new(Inner {
            env: env.clone(),
            log,
            replica: replica.into(),
            high_watermark: high_watermark.into(),
            stable: stable.into(),
            ended: RefCell::default(),
            misplaced: Cell::new(false),
            is_damaged: Cell::new(false),
            following: Cell::new(false),
            configured: Watch::new(0),
            newcomers: RefCell::default(),
            verifications: RefCell::default(),
            turn: Turn::default(),
            notices: notices.clone(),
        }))
    }

    /// Takes the lead in `epoch` over an opened log, with `isr` (this broker included) for all the
    /// replicas: where nobody else decides. Opening has synced what it found, so that alone all of
    /// it is committed.
    pub fn lead(
        env: &E,
        log: Log<E>,
        me: BrokerId,
        epoch: LeaderEpoch,
        isr: &[BrokerId],
    ) -> Partition<E> {
        let config = ReplicationConfig::default();
        let partition = Partition::open(env, log, me, config, &Notices::default());
        let change = partition.0.assign(Assignment {
            leader: Some(me),
            leader_epoch: epoch,
            partition_epoch: PartitionEpoch(0),
            replicas: isr.to_vec(),
            isr: isr.to_vec(),
        });
        assert_eq!(change, Change::Leads, "a leader is in its own ISR");
        partition
    }

    /// Takes an assignment of the controller in; older ones than the newest seen change nothing.
    /// Waits while the log is being cut. Afterwards [`Partition::follow_news`] says whom to fetch
    /// from.
    pub async fn assign(&self, assignment: Assignment) -> Change {
        let _turn = self.0.turn.take().await;
        self.0.assign(assignment)
    }

    /// Appends a checked batch as leader. Synchronous: batches get their offsets in the order of
    /// the calls. The first one of a transaction needs more: [`Partition::verification`].
    pub fn append(&self, batch: &Checked<'_>, acks: Acks) -> Result<Ticket, Refused> {
        self.append_guarded(batch, acks, None)
    }

    /// Whether an append would be refused for the role's sake, before the batch is checked: the log
    /// may refuse it yet. A `producer` that is refused is remembered as one that has come.
    pub fn admits_from(&self, producer: Option<Producer>, acks: Acks) -> Result<(), Refused> {
        let admitted = self.admits(acks);
        if admitted.is_ok() {
            return Ok(());
        }
        // A replica that takes no batch does not validate its sequence either.
        let greeted = self.greet(producer);
        if self.0.has(Mutant::RefusalsForgotten) { greeted.and(admitted) } else { admitted }
    }

    /// Remembers where a producer begins that the log does not know.
    fn greet(&self, producer: Option<Producer>) -> Result<(), Refused> {
        if let Some(producer) = producer
            && self.0.log.with_producers(|producers| producers.takes_any_sequence(producer.id))
        {
            let admitted = self.0.newcomers.borrow_mut().admit(producer, self.0.env.now());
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
            Ok(log.append(batch, epoch)?)
        })
    }

    /// Lets `append` write to the log, if the role allows it.
    fn try_append(
        &self,
        acks: Acks,
        append: impl FnOnce(&Log<E>, LeaderEpoch) -> Result<Appended, Refused>,
    ) -> Result<Ticket, Refused> {
        let partition = &self.0;
        let epoch = {
            let replica = partition.replica.borrow();
            let leader = replica.leader().ok_or(Refused::NotLeader)?;
            leader.admit(acks)?;
            leader.epoch()
        };
        let appended = append(&partition.log, epoch)?;
        let end = partition.log.end();
        // The high watermark does not move with it, so that nobody is to be told.
        if let Some(leader) = partition.replica.borrow_mut().leader_mut() {
            leader.on_append(end, partition.env.now());
        }
        let all = acks == Acks::All;
        // Consumers wait for the high watermark, and that for the device.
        if all || partition.high_watermark.borrow().is_awaited() {
            partition.log.hurry();
        }
        let reach = (acks != Acks::None).then(|| Reach { commit: self.commit(), all });
        partition.start_following();
        Ok(Ticket { appended, log_start: partition.log.start(), reach })
    }

    /// Whether an append would be refused for the role's sake; the log may refuse it yet.
    pub fn admits(&self, acks: Acks) -> Result<(), Refused> {
        let replica = self.0.replica.borrow();
        let leader = replica.leader().ok_or(Refused::NotLeader)?;
        Ok(leader.admit(acks)?)
    }

    /// The log below.
    pub fn log(&self) -> &Log<E> {
        &self.0.log
    }

    /// The newest term that this broker has heard of.
    pub fn epoch(&self) -> LeaderEpoch {
        self.0.replica.borrow().epoch()
    }

    /// The newest version of the partition that it has heard of.
    pub fn partition_epoch(&self) -> PartitionEpoch {
        self.0.replica.borrow().partition_epoch()
    }

    /// Whether the other one is this one, and not only of the same log.
    pub fn is_same(&self, other: &Partition<E>) -> bool {
        Rc::ptr_eq(&self.0, &other.0)
    }

    /// Whether this broker leads.
    pub fn is_leader(&self) -> bool {
        self.0.replica.borrow().leader().is_some()
    }

    /// Whom it follows, if it does.
    pub fn followed(&self) -> Option<BrokerId> {
        self.0.replica.borrow().follower().map(|follower| follower.leader())
    }

    /// The in-sync replicas, as far as the leader knows; nothing where this broker does not lead.
    pub fn isr(&self) -> Option<Vec<BrokerId>> {
        let replica = self.0.replica.borrow();
        Some(replica.leader()?.isr().iter().copied().collect())
    }

    /// Whether the high watermark is known as far as the log reached when the term began. Before
    /// that "the latest offset" would run backwards for a client (KIP-207: OFFSET_NOT_AVAILABLE).
    pub fn is_settled(&self) -> bool {
        self.0.replica.borrow().leader().is_none_or(Leader::is_settled)
    }

    /// Compares the epoch that a client named, if it did.
    pub fn check_epoch(&self, asked: Option<LeaderEpoch>) -> Result<(), EpochMismatch> {
        check_epoch(self.epoch(), asked)
    }

    /// Exclusive end of what is known here to be committed.
    pub fn high_watermark(&self) -> Offset {
        self.0.replica.borrow().high_watermark()
    }

    /// The high watermark, to wait for. Closed when the term ends, when it has to fall, and when
    /// the log takes no batches any more: then look again, at another one.
    pub fn watch(&self) -> Watch {
        self.0.high_watermark.borrow().clone()
    }

    /// The end of what replicas can read, to wait for; closed like [`Partition::watch`], except
    /// with the term.
    pub fn growth(&self) -> Watch {
        self.0.log.written()
    }

    /// Whether what is in the log now becomes committed.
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
        if self.0.has(Mutant::WatermarkTwice) && limit.bound == self.high_watermark() {
            self.0.env.turn().await;
            limit.bound = self.high_watermark();
        }
        self.0.log.read(from, limit).await
    }

    /// The same batches without a copy, where the log can give them so ([`Log::span`]). Batches of
    /// transactions are not among them for [`Isolation::Committed`]: their headers say which were aborted.
    pub async fn span(&self, from: Offset, bytes_max: usize, isolation: Isolation) -> Option<Span> {
        let mut limit = self.limit(bytes_max, false, isolation);
        if isolation == Isolation::Committed
            && let Some(since) = self.0.log.with_producers(|all| all.transactions_since())
        {
            limit.bound = limit.bound.min(since);
        }
        self.0.log.span(from, limit).await
    }

    /// The high watermark is looked at once: a transaction that began behind it is undecided
    /// behind it.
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
        self.0.view(|replica, view| match replica.leader() {
            Some(leader) => leader.end_of(epoch, view),
            None => view.epochs.end_of(epoch, view.end),
        })
    }

    /// Deletes records below `to`, or below the high watermark if `None`; answers the new start.
    pub async fn delete_before(&self, to: Option<Offset>) -> Result<Offset, DeleteError> {
        let bound = self.high_watermark();
        self.0.log.delete_before(to.unwrap_or(bound), bound).await
    }

    /// Puts a configuration in force.
    pub fn configure(&self, config: Rc<LogConfig>) {
        let min_in_sync = config.min_insync_replicas as usize;
        self.0.log.configure(config);
        self.0.configured.raise(self.0.configured.value() + 1);
        self.0.lead_with(|leader| leader.set_min_in_sync(min_in_sync));
        self.0.start_following();
    }

    /// What the controller should be asked, if anything: look here when [`Notices`] name this
    /// partition, and once per tick (some 100 ms) for replicas that fall behind. Whatever becomes
    /// of a proposal goes to [`Partition::on_isr_answer`].
    pub fn ask(&self, now: Instant) -> Option<AlterIsr> {
        self.0.replica.borrow_mut().leader_mut()?.ask(now)
    }

    /// The controller's answer to attempt `attempt` of the term `epoch`.
    pub fn on_isr_answer(&self, epoch: LeaderEpoch, attempt: u64, answer: &IsrAnswer) {
        let now = self.0.env.now();
        self.0.lead_with(|leader| {
            if leader.epoch() == epoch {
                leader.on_isr_answer(attempt, answer, now);
            }
        });
    }

    /// The chores of the log.
    pub async fn tend(&self) -> Result<(), ReadError> {
        self.0.log.tend().await
    }

    /// Removes what the log's settings say is too old or too much, below the high watermark.
    pub async fn retain(&self) -> Result<(), ReadError> {
        self.0.log.retain(self.high_watermark()).await
    }

    /// Compacts the log, if its settings say so and it is worth it: below the last stable offset,
    /// whoever leads.
    pub async fn compact(&self, cleaner: &mut Cleaner) -> Result<Option<Compacted>, CompactError> {
        self.0.log.compact(cleaner, self.last_stable_offset()).await
    }

    /// Whether damage was found in the log when it was read for a replica.
    pub fn is_damaged(&self) -> bool {
        self.0.is_damaged.get()
    }

    /// Ends it at once, without waiting for anything: the topic was deleted. Waiting tasks are told.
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
        let durable = Offset::new(self.log.durable().value());
        self.log.with_epochs(|epochs| {
            let view = View { start, end, durable_end: durable.min(end), epochs };
            look(&mut self.replica.borrow_mut(), &view)
        })
    }

    /// Lets the leadership do something, if there is one, and tells whoever waits.
    fn lead_with<T>(&self, act: impl FnOnce(&mut Leader) -> T) -> Option<T> {
        let done = {
            let mut replica = self.replica.borrow_mut();
            act(replica.leader_mut()?)
        };
        self.tell();
        Some(done)
    }

    fn assign(self: &Rc<Self>, assignment: Assignment) -> Change {
        let min_in_sync = self.log.config().min_insync_replicas as usize;
        let now = self.env.now();
        let epoch = assignment.leader_epoch;
        let led = self.replica.borrow().leader().is_some();
        let change =
            self.view(|replica, view| replica.on_assignment(assignment, view, min_in_sync, now));
        match change {
            Change::Ignored => return change,
            Change::Version => {}
            Change::Leads | Change::Follows { .. } | Change::Stands => {
                tracing::info!(id = %self.log.identity(), %epoch, ?change, "new term");
                self.verifications.borrow_mut().clear();
                let ended = self.ended.replace(Rc::default());
                let high_watermark = self.replica.borrow().high_watermark();
                let stable = self.log.last_stable(high_watermark);
                let high_watermark = Watch::new(high_watermark.value());
                if led && matches!(change, Change::Leads) {
                    *ended.next.borrow_mut() = Some(Commit {
                        written: self.log.written(),
                        high_watermark: high_watermark.clone(),
                        ended: self.ended.borrow().clone(),
                    });
                }
                ended.is.set(true);
                self.high_watermark.replace(high_watermark).close();
                self.stable.replace(Watch::new(stable.value())).close();
            }
        }
        self.misplaced.set(self.replica.borrow().follower().is_some());
        self.notices.note(self.log.identity());
        self.tell();
        self.start_following();
        change
    }

    /// The watch follows the role; a leader with something to ask is noted.
    fn tell(&self) {
        let (high_watermark, asks) = {
            let replica = self.replica.borrow();
            let due = replica.leader().and_then(Leader::deadline);
            let now = self.env.now();
            (replica.high_watermark(), due.is_some_and(|at| at <= now))
        };
        if asks {
            self.notices.note(self.log.identity());
        }
        follow_value(&self.high_watermark, high_watermark);
        follow_value(&self.stable, self.log.last_stable(high_watermark));
    }

    fn close_watches(&self) {
        self.high_watermark.borrow().close();
        self.stable.borrow().close();
    }

    fn on_durable(&self) {
        let end = Offset::new(self.log.durable().value());
        if self.lead_with(|leader| leader.on_durable(end)).is_none() {
            // A follower has something to promise.
            self.notices.note(self.log.identity());
        }
    }
}

impl<E: Env> Inner<E> {
    fn start_following(self: &Rc<Self>) {
        if self.log.durable().value() >= self.log.end().value() {
            self.on_durable();
        } else if !self.following.replace(true) {
            self.env.spawn(Queue::Request, follow(self.clone()));
        }
    }
}

/// Follows the log's durable end until everything appended is durable. Ends then, so that an idle
/// partition has no task.
async fn follow<E: Env>(partition: Rc<Inner<E>>) {
    loop {
        let durable = partition.log.durable();
        let before = durable.value();
        if before >= partition.log.end().value() {
            partition.following.set(false);
            return partition.on_durable();
        }
        let configured = partition.configured.value();
        let reconfigured = async {
            let _ = partition.configured.reach(configured + 1).await;
            Ok(())
        };
        let reached = future::or(durable.reach(before + 1), reconfigured).await;
        // Asked anew: the class that counts may have changed with the configuration.
        partition.on_durable();
        // Closed: the end was taken back, and the log goes on with a new watch; or it is at its end.
        if reached.is_err() && !partition.log.is_open() {
            partition.close_watches();
            partition.following.set(false);
            return;
        }
    }
}

/// Raises a watch to `to`; where that is less, a new one takes its place.
fn follow_value(watch: &RefCell<Watch>, to: Offset) {
    let now = watch.borrow().clone();
    if to.value() < now.value() {
        watch.replace(Watch::new(to.value())).close();
    } else {
        now.raise(to.value());
    }
}

/// The right to change the role, or the log by hand: one task has it at a time.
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
