//! Local retention: a replica removes the segments that are uploaded, and too old or too many for its disk. It first
//! finds their objects in its own bucket, because the leader that uploaded them may have another.

use std::ops::Range;
use std::rc::Rc;

use coordinator::cluster::tiers::{Tier, TierMutant};
use engine::ids::{Offset, TopicPartition};
use engine::mutants::is_active;

use super::{Archive, Job};
use crate::bucket::Fault;
use crate::manifest::Object;
use crate::remote::Need;
use crate::remote::{Access, damaged};

impl Archive {
    pub(super) async fn evict(self: Rc<Self>, job: Rc<Job>) {
        let _turn = self.evictions.take().await;
        if let Err(error) = Box::pin(self.try_evict(&job)).await
            && job.replica.standing().is_some()
        {
            tracing::warn!(id = %job.id, error, "uploaded segments were not evicted");
        }
        job.eviction.is_running.set(false);
    }

    async fn try_evict(&self, job: &Job) -> Result<(), String> {
        let Some((tier, standing)) = job.tier().zip(job.replica.standing()) else { return Ok(()) };
        // An eviction loses nothing, so a clock that is in doubt must not hold it up.
        let (local, now) = (job.policy.get().local, self.host.wall());
        let segments = job.replica.outline(Offset::ZERO);
        let (mut to, mut newer) = (tier.start, segments.iter().map(|it| it.bytes).sum::<u64>());
        for segment in segments.iter().take_while(|it| it.offsets.end <= tier.frontier()) {
            newer -= segment.bytes;
            let is_kept = segment.offsets.end > to
                && !local.takes(None, newer, now)
                && (local.ms.is_none()
                    || !local.takes(
                        job.replica.segment_time(segment.offsets.start).await?,
                        newer,
                        now,
                    ));
            if is_kept {
                break;
            }
            to = to.max(segment.offsets.end);
            self.host.maybe_yield().await;
        }
        if self.remote.access() != Access::ReadWrite {
            // The objects may belong to another cluster, which deletes them when it likes.
            to = tier.start;
        }
        let mut unseen = standing.start.max(job.found.get())..to;
        if let Err(fault) = self.find_objects(job.id, &tier, &mut unseen).await {
            tracing::debug!(id = %job.id, %fault, "segments stay until their objects are found");
            let ends = segments.iter().map(|it| it.offsets.end);
            to = ends.filter(|end| *end <= unseen.start).fold(tier.start, Offset::max);
        }
        job.found.set(unseen.start);
        if to > standing.start {
            tracing::debug!(id = %job.id, %to, "uploaded segments are evicted");
            job.replica.evict(to).await?;
        }
        // Only for the figures, which have an estimate otherwise.
        if standing.leads.is_some() {
            let _ = job.locate(tier.frontier()).await;
        }
        Ok(())
    }

    /// Checks that this broker's bucket has those of a partition's `offsets` that its present entry covers.
    pub async fn has_stored(
        &self,
        id: TopicPartition,
        mut offsets: Range<Offset>,
    ) -> Result<(), Fault> {
        let Some(tier) = self.host.image().cluster().tiers().get(id).cloned() else {
            return Ok(());
        };
        self.find_objects(id, &tier, &mut offsets).await
    }

    /// Looks for the object of each offset, and advances `unseen` past those that it finds.
    pub(super) async fn find_objects(
        &self,
        id: TopicPartition,
        tier: &Tier,
        unseen: &mut Range<Offset>,
    ) -> Result<(), Fault> {
        let (from, to) = (unseen.start.max(tier.start), unseen.end.min(tier.end));
        if from >= to || is_active(TierMutant::EvictsUnseen) {
            return Ok(());
        }
        let mut objects = self.objects(id, tier, from).await?;
        while unseen.start < to
            && let Some(object) = objects.next().await?.filter(|it| it.base < to.value())
        {
            let name = format!("{}#end", object.key);
            let need = Need::Below(id, object.end());
            self.verified(&name, async || self.read_end(object).await, need).await?;
            unseen.start = object.end();
        }
        Ok(())
    }

    /// Reads an object's last byte, which a short or missing one lacks. The manifest's checksum has shown whose bucket it is.
    async fn read_end(&self, object: &Object) -> Result<(), Fault> {
        let len: u64 = object.blocks.iter().map(|block| u64::from(block.bytes)).sum();
        let last = self.remote.get(&object.key, Some(len - 1..len), &self.clock()).await?;
        if last.len() == 1 { Ok(()) } else { Err(damaged(&object.key, "it has another length")) }
    }
}
