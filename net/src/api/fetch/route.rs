//! Chooses the replica that serves a consumer (KIP-392).
//!
//! A leader with `replica.selector.class` sends a consumer to an in-sync follower in its `client.rack`. The
//! follower serves up to the high watermark that it knows, and refers every doubt back to the leader. So a
//! follower that is behind never makes a consumer reset its offset.

use coordinator::cluster::Partition;
use coordinator::image::Image;
use engine::ids::{BrokerId, PartitionIndex};
use wire::fetch::FetchRequest;

use crate::api::admin;
use crate::broker::options::Options;
use crate::broker::partitions::read::Route;

/// The replica id of `kafka-replica-verification`, which reads every replica.
const DEBUGGING_CONSUMER: i32 = -2;

/// The replicas that a client can read from.
#[derive(Clone, PartialEq)]
pub(super) enum Reach {
    Leader,
    /// Also in-sync followers. The client has this rack.
    Rack(Box<str>),
    AnyReplica,
}

impl Reach {
    pub(super) fn of(request: &FetchRequest<'_>) -> Reach {
        if [request.replica_id, request.replica_state.replica_id].contains(&DEBUGGING_CONSUMER) {
            Reach::AnyReplica
        } else if request.rack_id.is_empty() {
            Reach::Leader
        } else {
            Reach::Rack(request.rack_id.into())
        }
    }

    /// How this broker serves a partition to a client of `listener`. `None`: not at all.
    pub(super) fn route(
        &self,
        image: &Image,
        options: &Options,
        listener: &str,
        index: PartitionIndex,
        partition: &Partition,
    ) -> Option<Route> {
        let me = options.me;
        let leads = partition.leader == Some(me);
        match self {
            Reach::Rack(rack) if leads && options.broker.prefers_rack => {
                let is_near = |id: &BrokerId| {
                    image.broker(*id).is_some_and(|broker| {
                        broker.rack.as_deref() == Some(&**rack)
                            && !broker.fenced
                            && admin::endpoint(broker, listener).is_some()
                    })
                };
                let near = partition.isr.iter().copied().filter(is_near);
                let count = near.clone().count();
                if count == 0 || is_near(&me) {
                    return Some(Route::Leader);
                }
                // Several followers in one rack share the partitions.
                near.cycle().nth(index.0 as usize % count).map(Route::Prefer)
            }
            _ if leads => Some(Route::Leader),
            Reach::Rack(_) if partition.isr.contains(&me) => Some(Route::AnyReplica),
            Reach::AnyReplica if partition.replicas.contains(&me) => Some(Route::AnyReplica),
            _ => None,
        }
    }
}
