//! The next version of an entry: its manifest and producers go to the bucket, and then it goes to the controller.

use std::sync::Arc;

use coordinator::cluster::tiers::Tier;
use coordinator::controller::TierChange;
use engine::ids::{LeaderEpoch, Offset};

use super::lead::Leading;
use super::metadata::Objects;
use super::upload::Staged;
use super::{Archive, Job, epochs_of};
use crate::bucket::Fault;
use crate::keys::Writer;
use crate::manifest::{Manifest, Object};
use crate::tasks::try_all;
use crate::{Wait, format};

/// Most leader epochs of an entry. A client that names an older one is told where the oldest of these begins.
const EPOCHS_MAX: usize = 64;
/// Most transactions that an entry knows as committed. A leader that lacks their markers writes an abort for the
/// others, and readers of the tier still get their records.
const COMMITTED_MAX: usize = 10_000;

/// Takes the objects that end by the start of `tier` out of its sums.
async fn count_out(objects: &mut Objects<'_>, tier: &mut Tier) -> Result<(), Fault> {
    while tier.oldest.0 <= tier.start
        && let Some(object) = objects.next().await?
    {
        tier.oldest = object.summary();
        if object.end() <= tier.start {
            (tier.objects, tier.bytes) =
                (tier.objects - 1, tier.bytes - object.batch_bytes() as i64);
        }
    }
    Ok(())
}

/// Finds the same sums from the objects that stay.
async fn count_anew(objects: &mut Objects<'_>, tier: &mut Tier) -> Result<(), Fault> {
    (tier.objects, tier.bytes, tier.oldest) = Default::default();
    objects.at = tier.start;
    while let Some(object) = objects.next().await? {
        if tier.objects == 0 {
            tier.oldest = object.summary();
        }
        (tier.objects, tier.bytes) = (tier.objects + 1, tier.bytes + object.batch_bytes() as i64);
    }
    Ok(())
}

impl Archive {
    /// Commits all staged objects, and drops those below `start`. No commit leaves staged objects out: a sweep would
    /// take them for orphans. Without any it needs no put, and keeps the manifest. After a failure they stay staged.
    pub(super) async fn commit(
        &self,
        job: &Job,
        leading: &mut Leading,
        start: Offset,
    ) -> Result<(), String> {
        let before = job.tier().ok_or("the topic has no tier any more")?;
        let staged = leading.staged.as_mut().filter(|it| it.version == before.version);
        if staged.as_ref().is_some_and(|it| !it.gaps.is_empty()) {
            return Err("some objects are not uploaded yet".into());
        }
        let staged = staged.filter(|it| !it.objects.is_empty());
        let has_news = staged.is_some();
        let by = Writer { id: job.id, epoch: leading.epoch, version: before.version };
        let key = |base, kind| self.remote.keys.object(by, base, self.host.random(), kind);
        let mut tier = Tier::clone(&before);
        tier.start = start.max(before.start);
        let mut manifest = self.trim(job, &before, &mut tier).await?;
        let (mut puts, mut epochs) = (Vec::new(), epochs_of(&before));
        if let Some(Staged { objects, since, tail, .. }) = staged {
            for object in objects.iter().filter(|it| it.end() > start.max(before.start)) {
                if tier.objects == 0 {
                    tier.oldest = object.summary();
                }
                (tier.objects, tier.bytes) =
                    (tier.objects + 1, tier.bytes + object.batch_bytes() as i64);
                manifest.objects.push(object.clone());
            }
            tail.prefix.expire(self.host.wall_for_ages());
            (tier.end, tier.since, epochs) = (tail.prefix.end(), *since, tail.epochs.clone());
            tier.committed = tail.committed.iter().copied().take(COMMITTED_MAX).collect();
            tier.producers.clear();
            if !tail.prefix.producers().is_empty() {
                tier.producers = key(tier.end, "producers");
                let bytes = format::wrap(format::PRODUCERS_MAGIC, &tail.prefix.encode());
                puts.push((tier.producers.clone(), bytes));
            }
        }
        epochs.delete_before(tier.start.min(tier.end));
        let newest =
            epochs.entries().iter().skip(epochs.entries().len().saturating_sub(EPOCHS_MAX));
        tier.epochs = newest.map(|it| (it.epoch, it.start)).collect();
        let times = manifest.pages.iter().map(|page| page.newest_ms);
        tier.newest_ms =
            times.chain(manifest.objects.iter().map(Object::newest_ms)).fold(-1, i64::max);
        if tier.objects == 0 {
            tier.manifest.clear();
        } else if has_news {
            while let Some((key, page)) =
                manifest.split_page(self.sizes.page_objects, |base| key(base, "page"))
            {
                puts.push((key, page.encode()));
            }
            tier.manifest = key(tier.end, "manifest");
            puts.push((tier.manifest.clone(), manifest.encode()));
            self.keep_manifest(&tier.manifest, manifest);
        }
        puts.iter().for_each(|(key, _)| leading.sweeping.on_put(key));
        let puts = puts.into_iter().map(|(key, bytes)| -> Wait<'_, _> {
            Box::pin(async move { self.remote.put(&key, bytes.into(), &self.clock()).await })
        });
        try_all(puts).await?;
        self.record(job, leading.epoch, Some(&before), tier).await?;
        (leading.staged, leading.sweeping.has_orphans) = (None, false);
        Ok(())
    }

    /// The manifest of `before` without the objects that end by the start of `tier`, whose sums follow.
    async fn trim(&self, job: &Job, before: &Tier, tier: &mut Tier) -> Result<Manifest, String> {
        // This needs no manifest, so DeleteRecords gets rid of a damaged one.
        if !tier.has_records() {
            (tier.objects, tier.bytes, tier.oldest) = Default::default();
            return Ok(Manifest::default());
        }
        let mut objects =
            self.objects(job.id, before, Offset::new(before.oldest.0.value() - 1)).await?;
        let counted = match count_out(&mut objects, tier).await {
            // The lost page may lie wholly below the start.
            Err(fault) if fault.cause.is_of_object() => count_anew(&mut objects, tier).await,
            counted => counted,
        };
        match counted {
            // Uploads go on. The sums and the manifest keep the deleted objects until the start has passed the lost page.
            Err(fault) if fault.cause.is_of_object() => {
                (tier.objects, tier.bytes, tier.oldest) =
                    (before.objects, before.bytes, before.oldest);
                let Manifest { pages, objects } = &*objects.root;
                return Ok(Manifest { pages: pages.clone(), objects: objects.clone() });
            }
            counted => counted?,
        }
        let (pages, objects) =
            (objects.root.pages_from(tier.start), objects.root.objects_from(tier.start));
        Ok(Manifest { pages: pages.to_vec(), objects: objects.to_vec() })
    }

    /// Has the controller replace the entry `before`.
    pub(super) async fn record(
        &self,
        job: &Job,
        leader_epoch: LeaderEpoch,
        before: Option<&Tier>,
        mut tier: Tier,
    ) -> Result<(), String> {
        let previous = before.map(|it| it.version);
        tier.version = self.host.image().offset().max(previous.unwrap_or_default().plus(1));
        tracing::debug!(id = %job.id, start = %tier.start, end = %tier.end, objects = tier.objects, "a tier is committed");
        let version = tier.version;
        self.host
            .alter(TierChange::Commit { id: job.id, leader_epoch, previous, tier: Arc::new(tier) })
            .await?;
        match job.tier().is_some_and(|now| now.version == version) {
            true => Ok(()),
            false => Err("the tier has changed since its commit".into()),
        }
    }
}
