//! A broker, in layers. Each imports only those above it in this table.
//!
//! | layer | holds |
//! |---|---|
//! | `placement`, `routes` | which shard owns a partition, and the leases that keep it there |
//! | [`admission`] | whether and when work may begin: permits, quotas, pools |
//! | [`storage`] | the log directories and their files |
//! | [`options`], [`context`], [`deadline`] | what all work on one core shares: settings, the image, stores, time |
//! | [`peers`] | requests to other brokers |
//! | [`partitions`] | the logs that a shard owns: appends, reads, roles, maintenance |
//! | [`shard`] | one core's partitions and connections, and its calls to other shards and the controller |
//! | [`errors`] | Kafka's code for each failure |
//!
//! The layers' modules are also exported here, under short paths.

use coordinator::cluster::Topic;
use coordinator::image::Image;
use engine::ids::TopicId;

pub mod admission;
pub(crate) mod concurrency;
pub mod context;
pub mod deadline;
pub mod errors;
pub mod options;
pub mod partitions;
pub mod peers;
pub(crate) mod placement;
pub(crate) mod routes;
pub mod shard;
pub mod storage;

pub use admission::{fetch_session, queues, usage};
pub(crate) use partitions::producers;
pub use partitions::{append, maintenance, moves, opening, query, read, roles, throttle};
use partitions::{cleaner, lost};
pub(crate) use shard::{background, decide, key_stores, ready_set};
pub use shard::{calls, forwarded, isr, mesh, strays, survey};
pub(crate) use storage::files;
pub use storage::log_dirs;
use storage::{extents, holdings, inventory};

/// The former home of [`Tenant`](crate::limits::Tenant).
pub mod shares {
    pub use crate::limits::{Tenant, host_of};
}

/// The topic that a request names: by id if the request has one, otherwise by name.
pub(crate) fn topic_of<'i>(image: &'i Image, name: &str, id: TopicId) -> Option<&'i Topic> {
    let topic = if id == TopicId::ZERO { image.topic(name) } else { image.topic_by_id(id) };
    topic.map(|topic| &**topic)
}
