//! Looks over a shard's partitions for a scrape of the metrics.

use std::collections::BTreeMap;

use replication::Acks;
use replication::partition::Refused;

use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::metrics::survey::{Survey, Traffic};

/// Partitions that are looked at between two offers to yield.
const STEP: usize = 256;

/// The shard's figures now.
pub async fn take<E: NetEnv>(shard: &Shard<E>) -> Survey {
    let partitions = shard.partitions().all();
    let mut survey = Survey {
        shard: shard.index,
        replicas: partitions.len() as u64,
        offline: shard.partitions().offline() as u64,
        quorum: shard.metadata.quorum_status.borrow().as_ref().map(|status| status()),
        ..Survey::default()
    };
    let mut topics: BTreeMap<_, (u64, Traffic)> = shard
        .partitions()
        .traffic
        .borrow()
        .iter()
        .map(|(id, traffic)| (*id, (0, *traffic)))
        .collect();
    for step in partitions.chunks(STEP) {
        for (id, partition) in step {
            topics.entry(id.topic).or_default().0 += partition.log().size();
            let is_short = matches!(partition.admits(Acks::All), Err(Refused::Replicas(_)));
            survey.under_min_isr += u64::from(is_short);
            partition.for_each_lag(|follower, lag| {
                *survey.follower_lag.entry(follower).or_default() += lag
            });
        }
        shard.env().turn().await;
    }
    survey.topics = topics.into_iter().map(|(id, (bytes, traffic))| (id, bytes, traffic)).collect();
    survey
}
