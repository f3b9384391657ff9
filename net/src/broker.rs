//! A broker, in layers. Each imports only those above it in this table.
//!
//! | layer | holds |
//! |---|---|
//! | `placement`, `routes` | which shard owns a partition, and the leases that keep it there |
//! | [`admission`] | whether and when work may begin: permits, quotas, pools |
//! | [`storage`] | the log directories and their files |
//! | [`options`], [`context`], `deadline` | what all work on one core shares: settings, the image, stores, time |
//! | `peers` | requests to other brokers |
//! | [`partitions`] | the logs that a shard owns: appends, reads, roles, maintenance |
//! | [`shard`] | one core's partitions and connections, and its calls to other shards and the controller |
//! | `errors` | Kafka's code for each failure |
//!
//! The layers' modules are also exported here, under short paths.

use coordinator::cluster::Topic;
use coordinator::image::Image;
use engine::ids::TopicId;

pub mod admission;
pub(crate) mod concurrency;
pub mod context;
pub(crate) mod deadline;
pub(crate) mod errors;
pub mod options;
pub mod partitions;
pub(crate) mod peers;
pub mod placement;
pub(crate) mod routes;
pub mod shard;
pub mod storage;

/// The topic that a request names: by id if the request has one, otherwise by name.
pub(crate) fn topic_of<'i>(image: &'i Image, name: &str, id: TopicId) -> Option<&'i Topic> {
    let topic = if id == TopicId::ZERO { image.topic(name) } else { image.topic_by_id(id) };
    topic.map(|topic| &**topic)
}
