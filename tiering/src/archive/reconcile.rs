//! A leader compares its entry with the newest seal before it changes any object: see [`crate::divergence`].

use coordinator::cluster::tiers::TierMutant;
use engine::ids::Offset;
use engine::mutants::is_active;
use engine::time::Instant;

use super::lead::Leading;
use super::{Archive, Job};
use crate::bucket::{Cause, Fault};
use crate::divergence::{self, Seals, is_ahead, merge};
use crate::keys;
use crate::remote::Access;

/// A read-only broker compares only for the status, once in so many task intervals.
const READ_ONLY_INTERVALS: u32 = 120;

/// The state of the comparison in one leadership.
#[derive(Clone, Copy, Default)]
pub(super) enum Comparison {
    #[default]
    Due,
    /// It was made at this time by a broker that could not act on it.
    ReadOnly(Instant),
    /// The bucket has nothing that the entry lacks.
    Agreed,
}

impl Archive {
    /// Returns whether the leader may change the partition's objects.
    pub(super) async fn reconcile(
        &self,
        job: &Job,
        leading: &mut Leading,
        is_full: bool,
    ) -> Result<bool, String> {
        let (may_write, now) = (self.remote.access() == Access::ReadWrite, self.host.now());
        let rest = self.host.settings().task_interval * READ_ONLY_INTERVALS;
        match leading.comparison {
            _ if is_active(TierMutant::IgnoresNewerSeals) => return Ok(may_write),
            Comparison::Agreed if may_write => return Ok(true),
            Comparison::ReadOnly(at) if !may_write && now.since(at) < rest => return Ok(false),
            _ if !is_full => return Ok(false),
            _ => {}
        }
        // The seals of an earlier tier of this topic may still wait for their purge.
        let purge = self.host.image().cluster().tiers().purges().find(|it| it.0 == job.id.topic);
        let from = purge.map_or(Offset::ZERO, |(_, below)| below);
        let seals = divergence::seals(&self.remote, job.id, from, &self.clock()).await?;
        let mut is_behind =
            seals.as_ref().is_some_and(|it| is_ahead(job.tier().as_deref(), &it.newest));
        // The first partition answers for those that the cluster lacks.
        let count = self.host.image().topic_by_id(job.id.topic).map(|it| it.partitions.len());
        if let Some(count) =
            count.filter(|_| job.id.partition.0 == 0 && purge.is_none() && !is_behind)
        {
            let further =
                divergence::further_partitions(&self.remote, job.id.topic, count, &self.clock())
                    .await?;
            is_behind = !further.is_empty();
        }
        leading.standing(job)?;
        job.behind_in.set(is_behind.then_some(leading.epoch));
        leading.comparison = if may_write { Comparison::Due } else { Comparison::ReadOnly(now) };
        if is_behind || !may_write {
            return Ok(false);
        }
        if let Some(seals) = seals {
            self.take_in(job, leading, seals).await?;
        }
        leading.comparison = Comparison::Agreed;
        Ok(true)
    }

    /// Takes in a seal that this cluster's metadata does not lead to, and makes its own seal the newest.
    async fn take_in(&self, job: &Job, leading: &mut Leading, seals: Seals) -> Result<(), String> {
        let Seals { mut keys, newest } = seals;
        let is_later = |key: &String| keys::tag(key) > Some(self.host.image().offset());
        let own = job.tier().unwrap_or_default();
        if !keys.iter().any(is_later) && newest.version <= own.version && newest.start <= own.start
        {
            return Ok(());
        }
        if !self.remote.may_delete() {
            return Err("the newest seal may be that of a cluster which still runs".into());
        }
        let own = self.entry(job, leading).await?;
        // It also proves that the seal is not that of a successor.
        self.record(job, leading.epoch, Some(&own), merge(&own, &newest)).await?;
        self.seal(job, leading).await?;
        keys.retain(|key| keys::tag(key) > leading.sweeping.sealed_tag());
        Ok(self.remote.delete_all(&keys, &self.clock()).await?)
    }

    /// The finding about a partition that this broker leads, and whose bucket is ahead.
    pub(super) fn ahead_fault(&self, job: &Job) -> Option<Fault> {
        job.behind_in
            .get()
            .filter(|epoch| job.replica.standing().is_some_and(|it| it.leads == Some(*epoch)))?;
        let image = self.host.image();
        let name = &image.topic_by_id(job.id.topic)?.name;
        let message = format!(
            "the bucket has newer records of {name} than this cluster, which was put back from a backup or is a \
             copy. Nothing of those partitions is uploaded: see `ringbolt topic restore {name} --dry-run`"
        );
        Some(Fault::new(Cause::Ahead, message))
    }
}
