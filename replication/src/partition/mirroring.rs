//! A mirror partition's leader: it applies the plans of a [`Copier`] to the log, and takes the log over after a promotion.
//!
//! * **OneWriter**: a leader epoch belongs either to the copier or to producers, and a promotion begins a new one.
//! * **NothingHangs**: the source's open transactions are aborted before the first write.
//! * **NoBorrowedProducer**: the source's producers are forgotten before it, too.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use engine::batch::{BatchBuilder, Marker, Producer, check_trusted};
use engine::env::{Env, Queue, Slice};
use engine::epochs::EpochEnd;
use engine::ids::{LeaderEpoch, Offset};
use engine::log::{AppendError, Appended};
use engine::mutants::is_active;
use engine::producers::NO_COORDINATOR;
use engine::producers::transactions::Ending;
use engine::time::Timestamp;

use super::{Inner, Partition, Refused, Ticket};
use crate::divergence::View;
use crate::leader::{Leader, Mode};
use crate::mirror::{Ask, Copier, Failure, Fetched, Local, Plan, Rules};
use crate::mutant::Mutant;

/// Most uncommitted bytes of a partition that still fetches. The source may be faster than the followers, and they must
/// stay in sync.
const UNCOMMITTED_BYTES_MAX: u64 = 8 << 20;

/// Why an answer of the source was not applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CopyError {
    /// The mirror cannot go on.
    #[error(transparent)]
    Failed(#[from] Failure),
    /// The log takes nothing now. A later attempt may succeed.
    #[error("the local log refuses: {0}")]
    Refused(String),
}

fn refused(error: impl ToString) -> CopyError {
    CopyError::Refused(error.to_string())
}

/// The copying of one partition in one leader epoch. Its methods are those of [`Copier`].
pub struct Mirroring<E: Env> {
    partition: Partition<E>,
    epoch: LeaderEpoch,
    copier: RefCell<Copier>,
    is_trimming: Rc<Cell<bool>>,
}

impl<E: Env> Partition<E> {
    /// Begins to copy, if this broker leads the partition as a mirror.
    pub fn mirroring(&self) -> Option<Mirroring<E>> {
        let epoch = self.epoch();
        (self.0.mode() == Some(Mode::Mirror)).then(|| Mirroring {
            partition: self.clone(),
            epoch,
            copier: Copier::new(epoch).into(),
            is_trimming: Rc::default(),
        })
    }

    /// A mirror has refused the transaction's batches, so there is nothing to end. Its coordinator must not wait.
    pub(super) fn skip_marker(&self) -> Option<Ticket> {
        (self.0.mode() == Some(Mode::Mirror)).then(|| {
            let (end, log_append_time) = (self.log().end(), Timestamp::NONE);
            let appended = Appended { base: end, end, duplicate: true, log_append_time };
            Ticket { appended, log_start: self.log_start(), reach: None }
        })
    }
}

impl<E: Env> Mirroring<E> {
    /// The partition.
    pub fn partition(&self) -> &Partition<E> {
        &self.partition
    }

    /// Whether its leader epoch lasts.
    pub fn is_current(&self) -> bool {
        let partition = &self.partition;
        partition.epoch() == self.epoch && partition.is_leader() && partition.log().is_open()
    }

    /// Whether it has to wait for its followers or its disk before it fetches again.
    pub fn is_busy(&self) -> bool {
        self.is_trimming.get()
            || self.partition.0.uncommitted.bytes() > UNCOMMITTED_BYTES_MAX
            || self.partition.is_too_far_ahead()
    }

    /// See [`Copier::configure`].
    pub fn configure(&self, rules: Rules, synced: Timestamp) {
        self.copier.borrow_mut().configure(rules, synced);
    }

    /// See [`Copier::set_first_copy`].
    pub fn set_first_copy(&self, is_first_copy: bool) {
        self.copier.borrow_mut().set_first_copy(is_first_copy);
    }

    /// See [`Copier::synced`].
    pub fn synced(&self) -> Timestamp {
        self.copier.borrow().synced()
    }

    /// See [`Copier::on_leader`].
    pub fn on_leader(&self, source_epoch: LeaderEpoch) {
        self.copier.borrow_mut().on_leader(source_epoch);
    }

    /// See [`Copier::ask`].
    pub fn ask(&self) -> Ask {
        self.decide(|copier, local| copier.ask(&local.view))
    }

    /// See [`Copier::on_epoch_end`].
    pub fn on_epoch_end(&self, answer: Option<EpochEnd>) -> Result<(), Failure> {
        if !self.is_current() {
            return Ok(());
        }
        self.decide(|copier, local| copier.on_epoch_end(answer, &local.view))
    }

    /// See [`Copier::on_out_of_range`].
    pub fn on_out_of_range(&self) {
        self.copier.borrow_mut().on_out_of_range();
    }

    /// See [`Copier::on_start`].
    pub fn on_start(&self, start: Offset) -> Result<(), Failure> {
        if !self.is_current() {
            return Ok(());
        }
        self.decide(|copier, local| copier.on_start(start, &local.view))
    }

    /// Appends the fetched batches, and returns their bytes. The buffer that they lie in makes no difference.
    pub async fn on_records(
        &self,
        fetched: &Fetched<'_>,
        _buffer: Option<&Slice>,
    ) -> Result<usize, CopyError> {
        if !self.may_copy() {
            return Ok(0);
        }
        let plan = self.decide(|copier, local| copier.on_records(fetched, local))?;
        let bytes = plan.batches.iter().map(|batch| batch.size()).sum();
        if (bytes > 0 || plan.restart.is_some()) && !self.apply(&plan, bytes, fetched.end).await? {
            return Ok(0);
        }
        let start = self.partition.log_start();
        let trim = |copier: &mut Copier, local: &Local<'_>| {
            copier.trim(fetched, &Local { view: View { start, ..local.view }, ..*local })
        };
        if let Some(to) = self.decide(trim) {
            self.trim(to);
        }
        Ok(bytes)
    }

    fn may_copy(&self) -> bool {
        self.is_current() || self.partition.is_leader() && is_active(Mutant::MirrorCopiesLate)
    }

    fn decide<T>(&self, decide: impl FnOnce(&mut Copier, &Local<'_>) -> T) -> T {
        let inner = &self.partition.0;
        let config = inner.log.config();
        inner.view(|replica, view| {
            let local = Local {
                view: *view,
                high_watermark: replica.high_watermark(),
                has_compared_all: replica.leader().is_some_and(Leader::has_compared_all),
                tombstone_ms: config.compacts.then_some(config.delete_retention_ms),
                now: inner.env.wall(),
            };
            decide(&mut self.copier.borrow_mut(), &local)
        })
    }

    /// Returns false if the plan is outdated.
    async fn apply(
        &self,
        plan: &Plan<'_>,
        bytes: usize,
        source_end: Offset,
    ) -> Result<bool, CopyError> {
        let inner = &self.partition.0;
        let (log, planned_end) = (&inner.log, inner.log.end());
        let mut _preparing = None;
        if plan.restart.is_some() || plan.has_holes && !log.admits_all_holes() {
            _preparing = Some(inner.notices.turn_to_prepare().await);
        }
        let _turn = inner.turn.take().await;
        if !self.may_copy() || log.end() != planned_end {
            return Ok(false);
        }
        if let Some(start) = plan.restart {
            let restarted = log.restart_at(start).await;
            if log.start() == log.end() {
                self.partition.want_start(log.start());
                inner.lead_with(|leader| leader.on_restarted(log.end(), inner.env.now()));
                inner.await_durable();
            }
            restarted.map_err(refused)?;
        }
        if plan.has_holes {
            if !log.admits_all_holes() {
                log.admit_holes().await.map_err(refused)?;
            }
            log.on_compacted_copy(source_end);
        }
        if plan.batches.is_empty() {
            return Ok(true);
        }
        log.claim_file().await;
        // None of these producers can retry a batch here.
        let appended = log.with_aged(Offset::MAX, || log.append_replicated(&plan.batches));
        inner.lead_with(|leader| leader.on_copied(log.end(), inner.env.now()));
        if appended.is_ok() && self.partition.may_run_ahead() {
            inner.uncommitted.on_append(bytes);
        }
        inner.await_durable();
        appended.map(|_| true).map_err(refused)
    }

    /// Moves the log start in a task: that takes several syncs, and other partitions must not wait. The next
    /// answer repeats an attempt that has failed.
    fn trim(&self, to: Offset) {
        if self.is_trimming.replace(true) {
            return;
        }
        let (partition, epoch) = (self.partition.clone(), self.epoch);
        let is_trimming = self.is_trimming.clone();
        self.partition.0.env.spawn(Queue::Replication, async move {
            let _shard = partition.0.notices.turn_to_delete().await;
            let _turn = partition.0.turn.take().await;
            if partition.epoch() == epoch
                && partition.log().is_open()
                && let Err(error) = partition.delete_before(Some(to)).await
            {
                tracing::warn!(id = %partition.log().identity(), %error, "the log start was not moved");
            }
            is_trimming.set(false);
        });
    }
}

impl<E: Env> Inner<E> {
    fn mode(&self) -> Option<Mode> {
        self.replica.borrow().leader().map(Leader::mode)
    }

    /// A leader epoch has begun.
    pub(super) fn choose_mode(self: &Rc<Self>, is_mirror: bool) {
        if let Some(leader) = self.replica.borrow_mut().leader_mut() {
            if is_mirror {
                leader.set_mode(Mode::Mirror);
            } else if leader.epoch().generation() > 0 || self.lacks_markers() {
                leader.set_mode(Mode::Promoted);
            }
        }
        self.finish_promotion();
    }

    /// Whether a transaction is open that began in the tier. It had ended before the upload, so its marker was lost.
    fn lacks_markers(&self) -> bool {
        let first = self.log.with_producers(|all| all.open_transactions().next());
        self.tier().zip(first).is_some_and(|(tier, open)| tier.extent.has(open.first))
    }

    /// Readers of committed records must not have to wait for a producer.
    pub(super) fn finish_promotion(self: &Rc<Self>) {
        if self.mode() == Some(Mode::Promoted)
            && let Err(error) = self.make_writable()
        {
            tracing::warn!(id = %self.log.identity(), %error, "the source's transactions stay open for now");
        }
    }

    /// Prepares the log of a promoted mirror for its first write. A mirror refuses: the writer may have heard of a
    /// promotion before this leader, and will try again.
    pub(super) fn make_writable(self: &Rc<Self>) -> Result<(), Refused> {
        if self.mode() == Some(Mode::Mirror) {
            return is_active(Mutant::MirrorTakesWrites).then_some(()).ok_or(Refused::NotLeader);
        }
        let epoch = self.replica.borrow().epoch();
        let inherited = self.inherited_transactions(epoch);
        let aborted = inherited.into_iter().try_for_each(|producer| self.end(producer, epoch));
        self.lead_with(|leader| leader.on_append(self.log.end(), self.env.now()));
        self.await_durable();
        aborted?;
        if !is_active(Mutant::ProducersInherited) {
            self.log.forget_inherited_producers(epoch);
        }
        self.lead_with(|leader| leader.set_mode(Mode::Writable));
        Ok(())
    }

    /// The producers whose open transaction began in an earlier generation, or in the tier.
    fn inherited_transactions(&self, own: LeaderEpoch) -> Vec<Producer> {
        let is_inherited = |first: Offset| {
            if self.tier().is_some_and(|tier| tier.extent.has(first)) {
                return true;
            }
            // The transaction's first records may have been deleted.
            let first = first.max(self.log.start());
            let epoch = self.log.with_epochs(|epochs| epochs.epoch_at(first));
            epoch.map_or(0, LeaderEpoch::generation) < own.generation()
                && !is_active(Mutant::TransactionsInherited)
        };
        self.log.with_producers(|producers| {
            let open =
                producers.active().filter(|it| it.transaction_start.is_some_and(is_inherited));
            open.map(|it| Producer { id: it.id, epoch: it.epoch, base_sequence: None }).collect()
        })
    }

    /// Aborts a transaction, unless the tier knows that it was committed.
    fn end(&self, producer: Producer, epoch: LeaderEpoch) -> Result<(), AppendError> {
        let open = self
            .log
            .with_producers(|all| all.open_transactions().find(|it| it.producer == producer.id));
        let was_committed = self.tier().zip(open).is_some_and(|(tier, open)| {
            tier.extent.has(open.first) && tier.extent.committed.contains(&producer.id)
        });
        let outcome = if was_committed { Marker::Commit } else { Marker::Abort };
        let marker = BatchBuilder::marker(outcome, producer, NO_COORDINATOR, self.env.wall());
        let bytes = marker.build().expect("nothing is compressed");
        let marker = check_trusted(&bytes).expect("it was just built");
        // No coordinator of the source fences this marker.
        let ending = Ending {
            producer: producer.id,
            epoch: producer.epoch,
            coordinator_epoch: i32::MAX,
            bumped: false,
        };
        self.log.append_marker(&marker, &ending, epoch)?;
        self.log.hurry();
        tracing::info!(id = %self.log.identity(), producer = %producer.id, ?outcome, "an inherited transaction is ended");
        Ok(())
    }
}
