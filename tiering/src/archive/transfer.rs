//! Takes a replica's rounds to the archive of another shard. Its uploads that no entry covers yet are not repeated there.

use std::time::Duration;

use engine::ids::{LeaderEpoch, Offset, TopicPartition};
use engine::time::Instant;

use super::arrivals::Arrivals;
use super::lead::Leading;
use super::{Archive, Job};

/// The memory of a replica's rounds, between two shards.
pub struct DetachedJob {
    arrivals: Arrivals,
    position: (Offset, Offset, u64),
    found: Offset,
    due: [Instant; 3],
    behind_in: Option<LeaderEpoch>,
    leading: Option<Box<Leading>>,
    seen: (Option<LeaderEpoch>, Offset),
    pause: (Instant, u32),
}

impl Archive {
    /// Begins no round for a replica before `until`. Returns whether none runs.
    pub fn wind_down(&self, id: TopicPartition, until: Instant) -> bool {
        self.jobs.borrow().get(&id).is_none_or(|job| {
            job.rests_until.set(until);
            [&job.eviction, &job.expiry, &job.lead].iter().all(|it| !it.is_running.get())
        })
    }

    /// Lets go of a replica for which no round runs.
    pub fn detach(&self, id: TopicPartition) -> Option<DetachedJob> {
        let job = self.jobs.borrow_mut().remove(&id)?;
        self.cache.forget(id);
        // The pattern names each field, so that a new one cannot stay behind unnoticed.
        let Job {
            arrivals,
            position,
            found,
            eviction,
            expiry,
            lead,
            behind_in,
            leading,
            seen,
            pause,
            rests_until,
            id: _,
            replica: _,
            policy: _,
            tier: _,
        } = &*job;
        // The archive's tick may be about to visit it.
        rests_until.set(self.host.now().after(Duration::MAX));
        Some(DetachedJob {
            arrivals: arrivals.take(),
            position: position.get(),
            found: found.get(),
            due: [eviction.due.get(), lead.due.get(), expiry.due.get()],
            behind_in: behind_in.get(),
            leading: leading.take(),
            seen: seen.get(),
            pause: pause.get(),
        })
    }

    /// Gives that memory to a replica that it has just [adopted](Archive::adopt).
    pub fn attach(&self, id: TopicPartition, detached: DetachedJob) {
        let Some(job) = self.jobs.borrow().get(&id).cloned() else { return };
        job.arrivals.replace(detached.arrivals);
        job.position.set(detached.position);
        job.found.set(detached.found);
        job.eviction.due.set(detached.due[0]);
        job.lead.due.set(detached.due[1]);
        job.expiry.due.set(detached.due[2]);
        job.behind_in.set(detached.behind_in);
        job.leading.set(detached.leading);
        job.seen.set(detached.seen);
        job.pause.set(detached.pause);
    }
}
