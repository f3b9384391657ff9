//! Local retention: a replica removes the segments that are uploaded, and too old or too many for its disk.

use std::rc::Rc;

use engine::ids::Offset;

use super::{Archive, Job};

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
        let (local, now) = (job.policy.get().local, self.host.wall_for_ages());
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
            self.host.turn().await;
        }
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
}
