//! Keeps the idempotent producers of a broker within `shard.producers.max`.
//!
//! Producer ids are not authenticated, so a client can invent a new one for each batch. A full table refuses new
//! producers. It never forgets one before `producer.id.expiration.ms`, because its retry would be stored twice.
//! Followed partitions count too, but only leaders can refuse.

use std::rc::Rc;
use std::time::Duration;

use engine::batch::Producer;
use futures_lite::future;
use replication::Partition;

use crate::broker::partitions::Partitions;
use crate::broker::partitions::recount::VERIFICATIONS_MAX;
use crate::env::NetEnv;
use crate::limits::{Limit, Tenant};

/// The delay of a count that was asked for, which also limits their rate.
const RECOUNT_DELAY: Duration = Duration::from_secs(1);

/// Charges a producer that is new to the partition. False: the table is full.
pub(crate) fn admit<E: NetEnv>(
    partitions: &Rc<Partitions<E>>,
    partition: &Partition<E>,
    tenant: Tenant,
    producer: Producer,
) -> bool {
    if partition.log().with_producers(|all| all.knows(producer.id)) {
        return true;
    }
    partitions.producers.request();
    if partitions.cx.options().pools.producers.take(partitions.cx.index, Some(tenant), 1).is_ok() {
        return true;
    }
    partitions.cx.hit(Limit::Producers, tenant);
    // Its next batch must not overtake this one.
    let _ = partition.greet(Some(producer).filter(|it| it.base_sequence.is_some()));
    false
}

/// Counts the producers and verifications of the shard's partitions, until it stops.
pub(super) async fn count<E: NetEnv>(partitions: Rc<Partitions<E>>, every: Duration) {
    let (env, recount) = (partitions.cx.env(), &partitions.producers);
    let mut seen = recount.requested.value();
    while partitions.cx.phase.stopping.value() == 0 {
        let soon = async {
            let _ = recount.requested.reach(seen + 1).await;
            env.sleep_until(env.now().after(RECOUNT_DELAY)).await;
        };
        let stopping = async { _ = partitions.cx.phase.stopping.reach(1).await };
        future::or(stopping, future::or(soon, env.sleep_until(env.now().after(every)))).await;
        seen = recount.requested.value();
        recount.verifications.set(0);
        let pool = &partitions.cx.options().pools.producers;
        let (mut producers, mut verifications) = (0, 0);
        partitions.for_each(|_, partition| {
            producers += partition.log().with_producers(|all| all.len());
            verifications += partition.verifications();
        });
        pool.recount(partitions.cx.index, producers, pool.charged(partitions.cx.index));
        let held = pool.held();
        partitions.cx.options().metrics.limits.set_usage(Limit::Producers, held, pool.capacity());
        partitions.for_each(|_, partition| partition.log().set_crowded(held >= pool.capacity()));
        if verifications > VERIFICATIONS_MAX {
            displace_verifications(&partitions).await;
        }
        partitions.cx.unparked().await;
    }
}

/// Drops the verifications of the partitions that have most. Their batches are retried.
async fn displace_verifications<E: NetEnv>(partitions: &Rc<Partitions<E>>) {
    let mut all = partitions.all();
    all.sort_by_key(|(_, partition)| partition.verifications());
    let mut kept = 0;
    for (_, partition) in &all {
        kept += partition.verifications();
        if kept > VERIFICATIONS_MAX {
            partition.displace_verifications();
            partitions.cx.env().maybe_yield().await;
        }
    }
}
