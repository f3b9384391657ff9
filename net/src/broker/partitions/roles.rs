//! The roles that the metadata image gives to partitions.

use coordinator::cluster;
use coordinator::image::Image;
use engine::ids::BrokerId;
use replication::Partition;
use replication::role::{self, Assignment};

use crate::env::NetEnv;

/// A partition's assignment in the image, in the form that replicas use.
pub(crate) fn assignment(partition: &cluster::Partition) -> Assignment {
    Assignment {
        leader: partition.leader,
        leader_epoch: partition.leader_epoch,
        partition_epoch: role::PartitionEpoch(partition.epoch.0),
        replicas: partition.replicas.to_vec(),
        isr: partition.isr.to_vec(),
    }
}

/// Gives an open partition its role in `image`.
pub(super) async fn assign<E: NetEnv>(
    image: &Image,
    me: BrokerId,
    known: &cluster::Partition,
    partition: &Partition<E>,
) {
    // A retired copy is about to be removed. As a follower it could rejoin the ISR before that.
    let leader = known.leader.filter(|_| !partition.log().is_retired());
    let is_mirror = image.cluster().links().read_only(partition.log().identity().topic).is_some();
    let _ = partition.assign_as(Assignment { leader, ..assignment(known) }, is_mirror).await;
    if known.isr.iter().chain(&*known.elr).any(|one| *one == me) {
        partition.on_electable(known.leader_epoch);
    }
}
