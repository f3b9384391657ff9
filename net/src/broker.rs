//! A broker, in three parts.
//!
//! | part | holds |
//! |---|---|
//! | [`admission`] | whether and when work may begin: permits, quotas, pools. It imports neither of the others |
//! | [`shard`] | one core's state, and its calls to other shards, brokers and the controller |
//! | [`partitions`] | the logs that a shard owns: appends, reads, roles, maintenance, log directories |
//!
//! [`errors`] gives each failure Kafka's code. The parts' modules are also exported here, under short paths.

use coordinator::cluster::Topic;
use coordinator::image::Image;
use engine::ids::TopicId;

pub mod admission;
pub mod errors;
pub mod partitions;
pub mod shard;

pub use admission::{fetch_session, queues, usage};
pub use partitions::{
    append, log_dirs, maintenance, moves, opening, query, read, roles, strays, survey, throttle,
};
use partitions::{cleaner, extents, inventory, lost};
pub(crate) use partitions::{files, producers, ready_set};
pub(crate) use shard::concurrency;
use shard::placement;
pub use shard::{calls, deadline, mesh, peers};

/// The former home of [`Tenant`](crate::limits::Tenant).
pub mod shares {
    pub use crate::limits::{Tenant, host_of};
}

/// The topic that a request names: by id if the request has one, otherwise by name.
pub(crate) fn topic_of<'i>(image: &'i Image, name: &str, id: TopicId) -> Option<&'i Topic> {
    let topic = if id == TopicId::ZERO { image.topic(name) } else { image.topic_by_id(id) };
    topic.map(|topic| &**topic)
}
