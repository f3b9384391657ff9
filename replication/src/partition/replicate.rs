//! Replication from leader to follower: the leader answers fetches, and the follower applies the
//! responses.

use std::cell::RefMut;
use std::ops::Deref;
use std::time::Duration;

use engine::batch::{Checked, check_trusted};
use engine::env::{Env, Queue};
use engine::ids::{BrokerId, LeaderEpoch, Offset};
use engine::log::{AppendError, Chunk, Limit, Prefix, ReadError, ReplicateError};

use super::newcomers::Newcomers;
use super::notices::Copied;
use super::{Inner, Partition, Transit};
use crate::fetcher::Delivery;
use crate::follower::Step;
use crate::leader::{Leader, LogMatch};
use crate::messages::{AnswerPart, FetchFault, FetchPart, Outcome, ReplicaFetch};
use crate::stream::Head;

/// The pause before a follower tries a failed deletion again.
const DELETE_AGAIN: Duration = Duration::from_secs(1);

/// The pause before a follower that is deleting fetches again.
const DELETING_PAUSE: Duration = Duration::from_millis(10);

/// The same for one whose device is stalled. The other partitions of its stream go on.
const STALLED_PAUSE: Duration = Duration::from_millis(250);

/// A follower partition's update for its fetcher.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FollowNews {
    /// The leader to fetch from.
    pub leader: BrokerId,
    /// Where this log stands.
    pub standing: FetchPart,
    /// Whether to reset the cursor ([`crate::fetcher::Fetcher::place`]) rather than only send the
    /// promise ([`crate::fetcher::Fetcher::on_progress`]).
    pub place: bool,
}

/// The result of applying a response. Pass the [`FetchPart`] inside to the fetcher.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Accepted {
    /// The response is from another leader epoch or role, or older than a truncation.
    Ignored,
    /// The response was applied: [`crate::fetcher::Fetcher::on_progress`].
    Taken(FetchPart),
    /// The position must be sent again: [`crate::fetcher::Fetcher::place`].
    Place(FetchPart),
    /// The same after this pause: [`crate::fetcher::Fetcher::place_at`].
    BackOff(FetchPart, Duration),
    /// A task prepares the log for the leader's records: [`crate::fetcher::Fetcher::remove`]. A notice
    /// brings the partition back.
    Paused,
}

/// A change that a log needs before it takes the leader's records. Each takes several syncs.
enum Preparation {
    Truncate(Offset),
    SetAside(Offset),
    Restart(Offset),
    /// A log with a tier restarts only at its frontier, where the producers are known.
    RestartAtTier(Result<Box<Prefix>, String>),
    AdmitHoles,
    /// The empty log takes the batch in which it starts. The offset is the leader's high watermark.
    BeginWith(Copied, Offset),
}

type Prepared = Result<(), Box<dyn std::error::Error>>;

/// How appending a response's batches went.
enum Appending {
    Done,
    /// They do not follow this log's end.
    Elsewhere,
    /// The leader's log was compacted, and this one does not expect holes yet.
    WithHoles,
    /// The empty log starts in the middle of this batch.
    Straddling(Copied),
    /// The log does not take them now.
    Refused,
}

impl<E: Env> Partition<E> {
    /// A fetch of a replica has arrived: its promise counts from now on. Synchronous; give parts
    /// of one stream in their order.
    pub fn on_replica_fetch(&self, fetch: &ReplicaFetch) -> Result<LogMatch, FetchFault> {
        let partition = &self.0;
        let now = partition.env.now();
        let verdict = partition.view(|replica, view| match replica.leader_mut() {
            Some(leader) => leader.on_fetch(fetch, view, now),
            None => Err(FetchFault::NotLeader),
        });
        partition.tell();
        verdict
    }

    /// The offsets that a replica receives along with batches.
    pub fn head(&self) -> Head {
        let by_others = self.0.replica.borrow().leader().map_or(Offset::ZERO, Leader::cleaned);
        let cleaned = by_others.min(self.log().cleaned());
        let (high_watermark, log_start) = (self.high_watermark(), self.log_start());
        let is_uncompacted = !self.log().config().compacts && !self.log().may_have_holes();
        Head { high_watermark, log_start, cleaned, is_uncompacted, aged: self.log().aged() }
    }

    /// Reads up to the log's end for a replica whose last fetch fits.
    pub async fn replica_read(
        &self,
        replica: BrokerId,
        epoch: LeaderEpoch,
        from: Offset,
        bytes_max: usize,
        at_least_one: bool,
    ) -> Result<Chunk, FetchFault> {
        self.may_show(replica, epoch)?;
        let limit = Limit { bytes_max, bound: self.log().end(), at_least_one };
        let read = self.log().read(from, limit).await;
        // Another leader epoch may have begun meanwhile.
        self.may_show(replica, epoch)?;
        let chunk = read.map_err(|error| self.fault(&error))?;
        Ok(chunk)
    }

    /// Whether a replica in this leader epoch may read.
    pub fn may_show(&self, replica: BrokerId, epoch: LeaderEpoch) -> Result<(), FetchFault> {
        let known = self.0.replica.borrow();
        let leader = known.leader().ok_or(FetchFault::NotLeader)?;
        if leader.epoch() != epoch {
            return Err(FetchFault::Fenced);
        }
        leader.may_show(replica)
    }

    fn fault(&self, error: &ReadError) -> FetchFault {
        match error {
            ReadError::OutOfRange { start, end, .. } => {
                FetchFault::OutOfRange { start: *start, end: *end }
            }
            // The log has reported it.
            ReadError::Damaged { .. } => FetchFault::Storage,
            ReadError::Undecodable(_) | ReadError::Device(_) => {
                tracing::error!(id = %self.log().identity(), %error,
                    "a log cannot be read for a replica");
                FetchFault::Storage
            }
        }
    }

    /// The leader to fetch from and the state to send. `None` if this broker does not follow, or
    /// while it is [paused](Accepted::Paused). Call this when [`super::Notices`] name this partition. The
    /// need to send a position is reported only once.
    pub fn follow_news(&self) -> Option<FollowNews> {
        if self.0.transit.get() == Transit::Arrived {
            self.0.transit.set(Transit::Staying);
        }
        let leader =
            self.0.replica.borrow().follower().filter(|_| !self.0.is_paused.get())?.leader();
        let standing = self.standing()?;
        Some(FollowNews { leader, standing, place: self.0.misplaced.take() })
    }

    /// See [`crate::follower::Follower::on_electable`]. Call it right after [`Partition::assign`].
    pub fn on_electable(&self, epoch: LeaderEpoch) {
        if let Some(follower) = self.0.replica.borrow_mut().follower_mut() {
            follower.on_electable(epoch);
        }
    }

    /// See [`crate::follower::Follower::take_refusal`]. Call it when [`super::Notices::take_timed`] names this partition.
    pub fn take_refusal(&self) -> Option<BrokerId> {
        self.0.replica.borrow_mut().follower_mut()?.take_refusal()
    }

    /// Applies a leader's response. Call it for one response at a time per partition, in order.
    pub async fn accept<B: Deref<Target = [u8]>>(&self, delivery: &Delivery<B>) -> Accepted {
        let partition = &self.0;
        if partition.is_paused.get() || partition.transit.get() != Transit::Staying {
            return Accepted::Paused;
        }
        if partition.is_moving_start.get() {
            // That may take seconds, and all partitions of the stream would wait.
            let back_off = |standing| Accepted::BackOff(standing, DELETING_PAUSE);
            return self.standing().map_or(Accepted::Ignored, back_off);
        }
        let _turn = partition.turn.take().await;
        let (epoch, answer) = (delivery.leader_epoch, &delivery.answer);
        if self.is_displaced(false) && self.followed().is_some() {
            return self.pause_for(Preparation::Restart(Offset::ZERO));
        }
        let step = partition.view(|replica, view| replica.on_answer(epoch, answer, view));
        let accepted = match step {
            Step::Ignore => Accepted::Ignored,
            Step::Idle => self.taken(),
            Step::Reposition => self.placed(),
            Step::BackOff(pause, fault) => {
                tracing::debug!(id = %self.log().identity(), %fault, ?pause, "fetch failed");
                if matches!(answer.outcome, Outcome::Diverging(_)) {
                    partition.notices.note(answer.id);
                }
                partition.set_timed();
                self.after(pause)
            }
            Step::Truncate(to) => self.pause_for(Preparation::Truncate(to)),
            Step::SetAside(from) => self.pause_for(Preparation::SetAside(from)),
            Step::Restart(at) => self.pause_for(Preparation::Restart(at)),
            Step::Append if self.log().congested_journal().is_some_and(|it| it.is_stalled()) => {
                self.after(STALLED_PAUSE)
            }
            Step::Append => self.take_records(answer).await,
        };
        partition.tell();
        if matches!(accepted, Accepted::Taken(_)) {
            self.delete_with_leader(answer);
        }
        accepted
    }

    /// Advances the log start to the leader's, but not past the known committed end. That takes several
    /// writes, so a task does it: the other partitions of the stream must not wait.
    fn delete_with_leader<B>(&self, answer: &AnswerPart<B>) {
        let to = answer.log_start.min(self.high_watermark());
        if to > self.log().stored_start() && self.0.wanted_start.replace(Some(to)).is_none() {
            self.0.env.spawn(Queue::Replication, self.clone().move_start());
        }
    }

    /// An idle leader sends no further response, so a deletion that fails is tried again from here.
    async fn move_start(self) {
        while let Some(to) = self.try_move_start().await {
            if self.0.wanted_start.get().is_some() {
                return;
            }
            self.0.wanted_start.set(Some(to));
            self.0.env.sleep_until(self.0.env.now().after(DELETE_AGAIN)).await;
        }
    }

    /// Returns the wanted start if the log did not take it.
    async fn try_move_start(&self) -> Option<Offset> {
        let _shard = self.0.notices.turn_to_delete().await;
        let _turn = self.0.turn.take().await;
        let (id, bound) = (self.log().identity(), self.high_watermark());
        let to = self.0.wanted_start.take().filter(|_| self.log().is_open())?.min(bound);
        self.0.is_moving_start.set(true);
        let deleted = self.log().delete_before(to, bound).await;
        self.0.is_moving_start.set(false);
        if let Err(error) = deleted {
            tracing::warn!(%id, %error, "the log start was not moved");
            return Some(to);
        }
        self.0.notices.note(id);
        None
    }

    async fn take_records<B: Deref<Target = [u8]>>(&self, answer: &AnswerPart<B>) -> Accepted {
        let Outcome::Records(Some(bytes)) = &answer.outcome else {
            unreachable!("only records are appended")
        };
        if answer.log_start > self.log().start() {
            // This comes first: a full disk takes the records only after the old ones are gone.
            let end = self.log().end();
            self.0.follow_with(|follower| {
                follower.on_appended(answer.high_watermark, end);
                Duration::ZERO
            });
            self.0.tell();
            self.delete_with_leader(answer);
        }
        self.log().claim_file().await;
        let append = || self.0.append_replicated(bytes, answer.high_watermark);
        let appending = self.log().with_aged(answer.aged, append);
        let end = self.log().end();
        match appending {
            Appending::Done => {
                self.0.follow_with(|follower| {
                    follower.on_appended(answer.high_watermark, end);
                    Duration::ZERO
                });
                self.0.await_durable();
                self.taken()
            }
            Appending::Elsewhere => self.placed(),
            Appending::WithHoles => self.pause_for(Preparation::AdmitHoles),
            Appending::Straddling(batch) => {
                self.pause_for(Preparation::BeginWith(batch, answer.high_watermark))
            }
            Appending::Refused => {
                let pause = self.0.follow_with(|follower| follower.on_not_appended());
                self.after(pause)
            }
        }
    }

    /// Leaves the stream until a task has prepared the log. One election may need that for thousands of
    /// logs, and the other partitions of the stream must not wait. A new role cancels a task that still waits.
    fn pause_for(&self, mut preparation: Preparation) -> Accepted {
        self.0.is_paused.set(true);
        let (this, role_ended) = (self.clone(), self.0.ended.borrow().clone());
        self.0.env.spawn(Queue::Replication, async move {
            let Inner { env, log, notices, .. } = &*this.0;
            if let Some(tier) =
                this.0.tier().filter(|_| matches!(preparation, Preparation::Restart(_)))
            {
                // The leader knows a later tier, which is on its way here.
                if (log.start(), log.end()) == (tier.extent.frontier(), tier.extent.frontier()) {
                    env.sleep_until(env.now().after(STALLED_PAUSE)).await;
                }
                preparation = Preparation::RestartAtTier((tier.load)().await.map(Box::new));
            }
            let turns = (notices.turn_to_prepare().await, this.0.turn.take().await);
            if role_ended.get().is_some() || !log.is_open() {
                return;
            }
            if let Err(error) = Box::pin(this.prepare(preparation)).await
                && log.is_open()
            {
                tracing::error!(id = %log.identity(), %error, "the log cannot follow its leader");
                let pause = this.0.follow_with(|follower| follower.on_not_appended());
                drop(turns);
                env.sleep_until(env.now().after(pause)).await;
            }
            if role_ended.get().is_none() {
                this.0.is_paused.set(false);
                this.0.misplaced.set(true);
                notices.note(log.identity());
            }
        });
        Accepted::Paused
    }

    async fn prepare(&self, preparation: Preparation) -> Prepared {
        let cut = match preparation {
            Preparation::Truncate(to) => {
                self.log().truncate_to(to).await.map(drop).map_err(Box::from)
            }
            Preparation::SetAside(from) => {
                self.log().set_aside_from(from).await.map(drop).map_err(Box::from)
            }
            Preparation::Restart(at) => {
                let restarted = self.log().restart_at(at).await;
                restarted.map(|()| self.0.replica.borrow_mut().on_restarted()).map_err(Box::from)
            }
            Preparation::RestartAtTier(Ok(prefix)) => {
                let restarted = self.log().restart_from(*prefix).await;
                restarted.map(|()| self.0.replica.borrow_mut().on_restarted()).map_err(Box::from)
            }
            Preparation::RestartAtTier(Err(why)) => Err(why.into()),
            Preparation::BeginWith(batch, high_watermark) => {
                self.begin_with(&batch.1, high_watermark).await
            }
            Preparation::AdmitHoles => return Ok(self.log().admit_holes().await?),
        };
        // Other records may come to those offsets now.
        self.0.wanted_start.take();
        drop(self.0.newcomers());
        let (start, end) = (self.log().start(), self.log().end());
        self.0.follow_with(|follower| {
            follower.on_truncated(start, end);
            Duration::ZERO
        });
        self.0.tell();
        cut
    }

    /// No fetch may come between these steps: the leader sends nothing from below its start, and the log
    /// would begin anew for ever. Nothing is lost, because the log is empty.
    async fn begin_with(&self, batch: &[u8], high_watermark: Offset) -> Prepared {
        let (log, start) = (self.log(), self.log().start());
        log.restart_at(check_trusted(batch)?.base_offset()).await?;
        loop {
            log.claim_file().await;
            match self.0.append_replicated(batch, high_watermark) {
                Appending::Done => break,
                Appending::WithHoles if !log.may_have_holes() => log.admit_holes().await?,
                _ => return Err("the log refuses the batch in which it starts".into()),
            }
        }
        self.0.await_durable();
        log.delete_before(start, start).await?;
        Ok(())
    }

    fn standing(&self) -> Option<FetchPart> {
        let id = self.log().identity();
        let standing = self.0.view(|replica, view| Some(replica.follower()?.standing(id, view)))?;
        let (log_start, cleaned) = (self.log().stored_start(), self.log().cleaned());
        let free_bytes = self.log().free_bytes().filter(|_| self.log().config().compacts);
        Some(FetchPart { log_start, cleaned, free_bytes, ..standing })
    }

    fn taken(&self) -> Accepted {
        self.standing().map_or(Accepted::Ignored, Accepted::Taken)
    }

    fn placed(&self) -> Accepted {
        self.0.misplaced.set(false);
        self.standing().map_or(Accepted::Ignored, Accepted::Place)
    }

    fn after(&self, pause: Duration) -> Accepted {
        self.0.misplaced.set(false);
        self.standing().map_or(Accepted::Ignored, |standing| Accepted::BackOff(standing, pause))
    }
}

impl<E: Env> Inner<E> {
    /// The new producers, brought up to date with the log.
    pub(super) fn newcomers(&self) -> RefMut<'_, Newcomers> {
        let mut newcomers = self.newcomers.borrow_mut();
        self.log.with_producers(|producers| newcomers.follow(producers));
        newcomers
    }

    fn follow_with(
        &self,
        act: impl FnOnce(&mut crate::follower::Follower) -> Duration,
    ) -> Duration {
        let mut replica = self.replica.borrow_mut();
        // The role does not change while a response is carried out.
        replica.follower_mut().map_or(Duration::ZERO, act)
    }

    fn append_replicated(&self, bytes: &[u8], high_watermark: Offset) -> Appending {
        let id = self.log.identity();
        let mut checked: Vec<Checked<'_>> = Vec::new();
        let mut rest = bytes;
        while !rest.is_empty() {
            match check_trusted(rest) {
                Ok(batch) => {
                    rest = &rest[batch.bytes().len()..];
                    checked.push(batch);
                }
                Err(error) => {
                    tracing::error!(%id, %error, "a batch of the leader is damaged");
                    return Appending::Refused;
                }
            }
        }
        let (start, end) = (self.log.start(), self.log.end());
        if let Some(first) = checked.first()
            && start == end
            && first.base_offset() < end
            && first.next_offset() > end
        {
            return self
                .notices
                .copy(first.bytes())
                .map_or(Appending::Refused, Appending::Straddling);
        }
        let records: u64 = checked.iter().map(|batch| u64::from(batch.record_count())).sum();
        if checked.last().is_some_and(|last| last.next_offset() > end.plus(records)) {
            self.log.on_compacted_copy(high_watermark);
        }
        match self.log.append_replicated(&checked) {
            Ok(_) => Appending::Done,
            Err(ReplicateError::NotContiguous { base, end }) => {
                tracing::debug!(%id, %base, %end, "batches do not follow the log's end");
                Appending::Elsewhere
            }
            Err(ReplicateError::Hole { .. }) => Appending::WithHoles,
            Err(error @ ReplicateError::OldEpoch { .. }) => {
                tracing::warn!(%id, %error, "batches of an older leadership");
                Appending::Refused
            }
            Err(ReplicateError::Refused(error)) => {
                match error {
                    // The log directory reports its own state, once for all partitions.
                    AppendError::DiskFailed
                    | AppendError::NoSpace
                    | AppendError::NoDescriptor
                    | AppendError::Truncating
                    | AppendError::Closed => {}
                    other => tracing::error!(%id, error = %other, "a follower cannot append"),
                }
                Appending::Refused
            }
        }
    }
}
