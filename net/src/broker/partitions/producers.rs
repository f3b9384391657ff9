//! Keeps the idempotent producers of a broker within `shard.producers.max`.
//!
//! Producer ids are not authenticated, so a client can invent a new one for each batch. A full table refuses new
//! producers. It never forgets one before `producer.id.expiration.ms`, because its retry would be stored twice.
//! Followed partitions count too, but only leaders can refuse.

use std::cell::Cell;
use std::time::Duration;

use engine::batch::Producer;
use engine::wait::Watch;
use futures_lite::future;
use replication::Partition;

use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::limits::{Limit, Tenant};

/// The delay of a count that was asked for, which also limits their rate.
const RECOUNT_DELAY: Duration = Duration::from_secs(1);
/// Most verifications (KIP-890) that a count leaves to a shard. So many new ones cause a count.
const VERIFICATIONS_MAX: usize = 100_000;

/// The reasons to count a shard's producers early.
#[derive(Default)]
pub(crate) struct Recount {
    /// Rises when a count should come soon.
    requested: Watch,
    /// Verifications that were asked for since the last count.
    verifications: Cell<usize>,
}

impl Recount {
    /// The last count may be wrong: a marker or a replica that catches up adds producers without a charge, or
    /// some may have expired.
    pub fn request(&self) {
        self.requested.raise(self.requested.value() + 1);
    }

    /// So many verifications are about to begin. A partition keeps those that are refused, too.
    pub fn on_verifications(&self, count: usize) {
        self.verifications.set(self.verifications.get() + count);
        if self.verifications.get() > VERIFICATIONS_MAX {
            self.request();
        }
    }
}

/// Charges a producer that is new to the partition. False: the table is full.
pub(crate) fn admit<E: NetEnv>(
    shard: &Shard<E>,
    partition: &Partition<E>,
    tenant: Tenant,
    producer: Producer,
) -> bool {
    if partition.log().with_producers(|all| all.knows(producer.id)) {
        return true;
    }
    shard.0.producers.request();
    if shard.options().pools.producers.take(shard.0.index, Some(tenant), 1).is_ok() {
        return true;
    }
    shard.hit(Limit::Producers, tenant);
    // Its next batch must not overtake this one.
    let _ = partition.greet(Some(producer).filter(|it| it.base_sequence.is_some()));
    false
}

/// Counts the producers and verifications of the shard's partitions, until it stops.
pub(super) async fn count<E: NetEnv>(shard: Shard<E>, every: Duration) {
    let (env, recount) = (shard.env(), &shard.0.producers);
    let mut seen = recount.requested.value();
    while shard.0.phase.stopping.value() == 0 {
        let soon = async {
            let _ = recount.requested.reach(seen + 1).await;
            env.sleep_until(env.now().after(RECOUNT_DELAY)).await;
        };
        let stopping = async { _ = shard.0.phase.stopping.reach(1).await };
        future::or(stopping, future::or(soon, env.sleep_until(env.now().after(every)))).await;
        seen = recount.requested.value();
        recount.verifications.set(0);
        let pool = &shard.options().pools.producers;
        let (mut producers, mut verifications) = (0, 0);
        shard.0.partitions.for_each(|_, partition| {
            producers += partition.log().with_producers(|all| all.len());
            verifications += partition.verifications();
        });
        pool.recount(shard.0.index, producers, pool.charged(shard.0.index));
        let held = pool.held();
        shard.options().metrics.limits.set_usage(Limit::Producers, held, pool.capacity());
        shard
            .0
            .partitions
            .for_each(|_, partition| partition.log().set_crowded(held >= pool.capacity()));
        if verifications > VERIFICATIONS_MAX {
            displace_verifications(&shard).await;
        }
    }
}

/// Drops the verifications of the partitions that have most. Their batches are retried.
async fn displace_verifications<E: NetEnv>(shard: &Shard<E>) {
    let mut all = shard.0.partitions.all();
    all.sort_by_key(|(_, partition)| partition.verifications());
    let mut kept = 0;
    for (_, partition) in &all {
        kept += partition.verifications();
        if kept > VERIFICATIONS_MAX {
            partition.displace_verifications();
            shard.env().turn().await;
        }
    }
}
