//! The metadata image that every broker holds: the committed metadata as of one offset.
//!
//! Immutable and `Send + Sync`: shards share one behind an `Arc` and never ask each other who
//! leads what. A newer one is made by applying committed records; [`delta`] says what changed.

use std::sync::Arc;

use engine::ids::{BrokerId, Offset, PartitionIndex, TopicId};

use crate::cluster::{Broker, Cluster, ClusterId, Overrides, Partition, Record, Topic};

pub mod delta;

/// A cluster as of an offset of the metadata log.
#[derive(Clone, Debug)]
pub struct Image {
    cluster: Cluster,
    offset: Offset,
    controller: Option<BrokerId>,
}

const _: () = {
    const fn crosses_lanes<T: Send + Sync>() {}
    crosses_lanes::<Image>();
};

impl Image {
    /// The image of `cluster`, which reflects every record below `offset`.
    pub fn new(cluster: Cluster, offset: Offset, controller: Option<BrokerId>) -> Image {
        Image { cluster, offset, controller }
    }

    /// The image before any record.
    pub fn empty() -> Image {
        Image::new(Cluster::default(), Offset::ZERO, None)
    }

    /// It reflects every metadata record below this offset and none from it on.
    pub fn offset(&self) -> Offset {
        self.offset
    }

    /// The broker whose controller is active, where known.
    pub fn controller(&self) -> Option<BrokerId> {
        self.controller
    }

    /// All of its metadata.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The cluster's name; `None` until the first broker has registered.
    pub fn cluster_id(&self) -> Option<&ClusterId> {
        self.cluster.id()
    }

    /// The broker with this id.
    pub fn broker(&self, id: BrokerId) -> Option<&Arc<Broker>> {
        self.cluster.broker(id)
    }

    /// Its brokers, by id.
    pub fn brokers(&self) -> impl Iterator<Item = &Arc<Broker>> {
        self.cluster.brokers()
    }

    /// The topic with this name.
    pub fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        self.cluster.topic(name)
    }

    /// The topic with this identity.
    pub fn topic_by_id(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.cluster.topic_by_id(id)
    }

    /// All topics, by name.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.cluster.topics()
    }

    /// The settings that a group has of its own, if any.
    pub fn group_overrides(&self, group: &str) -> Option<&Overrides> {
        self.cluster.group_overrides(group)
    }

    /// A broker's dynamic settings; with `None`, the cluster-wide ones.
    pub fn broker_overrides(&self, broker: Option<BrokerId>) -> Option<&Overrides> {
        self.cluster.broker_overrides(broker)
    }

    /// One partition of a topic by identity.
    pub fn partition(&self, topic: TopicId, partition: PartitionIndex) -> Option<&Partition> {
        self.cluster.topic_by_id(topic)?.partition(partition)
    }

    /// Applies the next record, at offset `at`. Records of one entry share its offset; offsets
    /// between entries may hold no records. The image may be published only between entries.
    pub fn apply(&mut self, at: Offset, record: &Record) {
        assert!(at.plus(1) >= self.offset, "an image is a prefix of the metadata log");
        self.cluster.apply(at, record);
        self.offset = at.plus(1);
    }

    /// Names the broker whose controller is active from now on.
    pub fn set_controller(&mut self, controller: Option<BrokerId>) {
        self.controller = controller;
    }
}
