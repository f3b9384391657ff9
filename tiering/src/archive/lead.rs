//! A leader's round. Each begins from the entry in the image, so it may end at any step.
//!
//! A *full* round comes once in the task interval, and after a change. Between those, a round only uploads.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::tiers::{Tier, TierMutant};
use coordinator::controller::TierChange;
use engine::ids::{LeaderEpoch, Offset};
use engine::mutants::is_active;
use engine::time::Instant;

use super::reconcile::Comparison;
use super::sweep::Sweeping;
use super::upload::Staged;
use super::{Archive, Job};
use crate::host::Standing;
use crate::remote::Access;

/// The pause after a failed round. It doubles up to the task interval.
const PAUSE: Duration = Duration::from_millis(250);

/// The state of one leadership.
pub(super) struct Leading {
    pub epoch: LeaderEpoch,
    /// Uploads that no entry covers yet.
    pub staged: Option<Staged>,
    pub sweeping: Sweeping,
    pub comparison: Comparison,
}

impl Leading {
    /// Gives up the uploads that no entry covers.
    pub(super) fn drop_staged(&mut self, job: &Job) {
        let version = self.staged.take().map(|staged| staged.version);
        self.sweeping.has_orphans |=
            version.is_some() && version == job.tier().map(|it| it.version);
    }

    /// The offsets of its replica, unless the leadership has ended.
    pub(super) fn standing(&self, job: &Job) -> Result<Standing, String> {
        let standing = job.replica.standing().filter(|it| it.leads == Some(self.epoch));
        let standing = standing.ok_or("the leader epoch is over")?;
        match is_active(TierMutant::UploadsUndecided) {
            true => Ok(Standing { stable: standing.committed, ..standing }),
            false => Ok(standing),
        }
    }
}

impl Archive {
    pub(super) async fn lead(self: Rc<Self>, job: Rc<Job>, epoch: LeaderEpoch, is_full: bool) {
        let turn = self.leads.take().await;
        let new = || {
            let (staged, sweeping, comparison) = Default::default();
            Box::new(Leading { epoch, staged, sweeping, comparison })
        };
        let mut leading = job.leading.take().filter(|it| it.epoch == epoch).unwrap_or_else(new);
        match Box::pin(self.round(&job, &mut leading, is_full)).await {
            Ok(has_more) => {
                job.pause.take();
                // Other partitions have their turn first.
                if has_more {
                    job.lead.due.set(Instant::ZERO);
                }
            }
            Err(_) if leading.standing(&job).is_err() => _ = job.pause.take(),
            Err(error) => {
                leading.sweeping.forget_keys();
                let failures = job.pause.get().1;
                if failures == 0 {
                    tracing::info!(id = %job.id, error, "the tier is not brought up to date yet");
                }
                let pause =
                    (PAUSE * (1 << failures.min(10))).min(self.host.settings().task_interval);
                job.pause.set((self.host.now().after(pause), failures.saturating_add(1)));
                job.lead.due.set(Instant::ZERO);
            }
        }
        self.sweep_if_ended(job.id, &mut leading.sweeping).await;
        job.leading.set(Some(leading));
        job.lead.is_running.set(false);
        drop(turn);
        if job.lead.due.get() == Instant::ZERO {
            self.visit(&job, &self.host.settings(), self.host.now());
        }
    }

    /// Returns whether more is to be uploaded at once.
    async fn round(
        self: &Rc<Self>,
        job: &Job,
        leading: &mut Leading,
        is_full: bool,
    ) -> Result<bool, String> {
        let standing = leading.standing(job)?;
        let may_write = self.remote.access() == Access::ReadWrite;
        if let Some(tier) = job.tier().filter(|_| may_write) {
            if standing.wanted_start > tier.start {
                let (id, leader_epoch, to) = (job.id, leading.epoch, standing.wanted_start);
                self.host.alter(TierChange::Delete { id, leader_epoch, to }).await?;
            }
            self.close_gap(job, leading).await?;
        }
        if !self.reconcile(job, leading, is_full).await? {
            return Ok(false);
        }
        // None of these may keep another from its work, nor a deletion from its seal.
        let retained = if is_full { self.retain(job, leading).await } else { Ok(()) };
        let uploaded = self.upload(job, leading, is_full).await;
        // A clone's seal would hide the original's from a restore.
        if self.remote.may_delete() {
            self.seal(job, leading).await?;
        }
        if is_full && let Err(fault) = self.sweep(job, leading).await {
            tracing::debug!(id = %job.id, %fault, "needless objects are not deleted yet");
            leading.sweeping.forget_keys();
        }
        retained.and(uploaded)
    }

    /// Lets the tier end where the local log starts, if the records between them are lost. Followers wait for that.
    async fn close_gap(&self, job: &Job, leading: &mut Leading) -> Result<(), String> {
        let start = leading.standing(job)?.start;
        if job.tier().is_none_or(|tier| start <= tier.frontier()) {
            return Ok(());
        }
        match &leading.staged {
            Some(staged) if staged.gaps.is_empty() => {
                self.commit(job, leading, Offset::ZERO).await?
            }
            _ => leading.drop_staged(job),
        }
        let Some(before) = job.tier().filter(|tier| start > tier.frontier()) else { return Ok(()) };
        let mut tier = Tier::clone(&before);
        if !tier.has_records() {
            tier.start = start;
        }
        (tier.end, tier.since, tier.producers, tier.committed) =
            (start, start, String::new(), Vec::new());
        self.record(job, leading.epoch, Some(&before), tier).await
    }

    /// The entry of a partition, which is made before its first upload.
    pub(super) async fn entry(&self, job: &Job, leading: &Leading) -> Result<Arc<Tier>, String> {
        if job.tier().is_none() {
            let (mut tier, start) = (Tier::default(), leading.standing(job)?.start);
            (tier.start, tier.end, tier.since, tier.newest_ms) = (start, start, start, -1);
            self.record(job, leading.epoch, None, tier).await?;
        }
        job.tier().ok_or_else(|| "the topic has no tier any more".into())
    }
}
