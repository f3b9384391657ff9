//! The copies that acks=all needs where nobody has set `min.insync.replicas`.

use coordinator::cluster::features::DEFAULTS_VERSION;
use coordinator::cluster::names::is_internal;
use coordinator::cluster::{Cluster, Partition, Topic};
use coordinator::controller::USUAL_REPLICAS;
use engine::config::LogOverrides;

/// The name of the setting that replaces this default.
pub const MIN_INSYNC: &str = "min.insync.replicas";

/// The copies for a partition with so many `replicas`, on a broker with these defaults for topics.
pub fn for_replicas(cluster: &Cluster, broker: &LogOverrides, replicas: usize) -> usize {
    let needs_two = replicas >= USUAL_REPLICAS as usize
        && cluster.feature(DEFAULTS_VERSION) > 0
        && broker.text(MIN_INSYNC).is_none();
    if needs_two { 2 } else { 1 }
}

/// The copies for a partition of `topic`.
///
/// Replicas that a reassignment adds do not count, or a partition with one replica would refuse writes until they had
/// caught up. Groups read only while their coordinator can write, and the transaction log has a minimum of its own.
pub fn for_partition(
    cluster: &Cluster,
    broker: &LogOverrides,
    topic: &Topic,
    partition: &Partition,
) -> usize {
    if topic.overrides.contains_key(MIN_INSYNC) || is_internal(&topic.name) {
        return 1;
    }
    for_replicas(cluster, broker, partition.replicas.len() - partition.adding.len())
}
