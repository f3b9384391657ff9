//! A [`shard`] and the [`partitions`] that it owns.
//!
//! * [`append`], [`read`] and [`query`] use a partition. [`errors`] gives each failure Kafka's code.
//! * [`calls`] bring work to the shard that owns the partition, over the [`mesh`].
//! * `placement` says which shard that is. `ready_set` tells a consumer or follower which partitions have changed.
//! * [`queues`], [`shares`] and `producers` keep one client from taking all of the work or of a limit.
//! * [`roles`] applies the metadata image to partitions, and sends their ISR changes to the controller.
//! * [`maintenance`] makes the rounds of retention, and `cleaner` those of compaction. [`opening`] opens new partitions.
//! * [`log_dirs`] says which device has a partition; [`moves`] takes it to another one. `inventory` tells a lost partition from a new one.
//! * `extents` expose an older copy of a partition, and `lost` decides the fate of a replica that lacks records.

use coordinator::cluster::Topic;
use coordinator::image::Image;
use engine::ids::TopicId;

pub mod append;
pub mod calls;
mod cleaner;
pub(crate) mod concurrency;
pub mod deadline;
pub mod errors;
mod extents;
pub mod fetch_session;
pub(crate) mod files;
mod inventory;
pub mod log_dirs;
mod lost;
pub mod maintenance;
pub mod mesh;
pub mod moves;
pub mod opening;
pub mod partitions;
pub mod peers;
mod placement;
pub(crate) mod producers;
pub mod query;
pub mod queues;
pub mod read;
pub(crate) mod ready_set;
pub mod roles;
pub mod shard;
pub mod shares;
pub mod strays;
pub mod survey;
pub mod throttle;
pub mod usage;

/// The topic that a request names: by id if the request has one, otherwise by name.
pub(crate) fn topic_of<'i>(image: &'i Image, name: &str, id: TopicId) -> Option<&'i Topic> {
    let topic = if id == TopicId::ZERO { image.topic(name) } else { image.topic_by_id(id) };
    topic.map(|topic| &**topic)
}
