//! The changes that a cluster can undergo. [`crate::records`] has their format in the log.

use std::sync::Arc;

use engine::ids::{BrokerEpoch, BrokerId, PartitionIndex, ProducerId, TopicId};

use super::access::AccessChange;
use super::links::LinkRecord;
use super::tiers::TierRecord;
use super::usage::{Owner, Part};
use super::{Broker, BrokerChange, ClusterId, Partition, Topic};

/// One change to a cluster. Decided by [`crate::controller::Controller`], applied by
/// [`crate::cluster::Cluster::apply`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// The cluster has a name from now on.
    ClusterFormed {
        /// Its name.
        id: ClusterId,
    },
    /// A broker began an uptime session, not fenced: the partitions that it leads enter a new
    /// leader epoch. Releases that knew no fencing wrote this; it is only read.
    BrokerReturned(Arc<Broker>),
    /// A broker began an uptime session, or amended the registration of its current one. For a new
    /// session, the record's offset replaces the value of `registered`.
    BrokerRegistered(Arc<Broker>),
    /// A broker was fenced, unfenced, or began its controlled shutdown.
    BrokerChanged {
        /// The broker.
        broker: BrokerId,
        /// Its uptime session.
        epoch: BrokerEpoch,
        /// The change.
        change: BrokerChange,
    },
    /// A broker was removed from the cluster.
    BrokerUnregistered {
        /// The broker.
        broker: BrokerId,
        /// Its last uptime session.
        epoch: BrokerEpoch,
    },
    /// A feature has another finalized level.
    FeatureChanged {
        /// Its name.
        name: String,
        /// Its level; 0: off.
        level: i16,
    },
    /// A topic exists, with all of its partitions.
    TopicCreated(Arc<Topic>),
    /// A topic has more partitions.
    PartitionsAdded {
        /// The topic.
        topic: TopicId,
        /// Index of the first new one: as many as there were.
        first: PartitionIndex,
        /// The new ones.
        partitions: Vec<Partition>,
    },
    /// Partitions of a topic changed: each as it is now, whole.
    PartitionsChanged {
        /// The topic.
        topic: TopicId,
        /// The partitions that changed, each once.
        partitions: Vec<(PartitionIndex, Partition)>,
    },
    /// Overrides of a topic changed.
    TopicOverridesChanged {
        /// The topic.
        topic: TopicId,
        /// Names with their new values; `None`: no longer overridden.
        changes: Vec<(String, Option<String>)>,
    },
    /// A group's own settings changed.
    GroupOverridesChanged {
        /// The group.
        group: String,
        /// Names with their new values; `None`: the broker's again.
        changes: Vec<(String, Option<String>)>,
    },
    /// An older release has noted which client made some metadata grow. It has no effect, and is not written any more.
    OwnerChanged {
        /// The metadata.
        part: Part,
        /// The client.
        owner: Owner,
    },
    /// An ACL, a SCRAM user, a delegation token or a quota changed.
    AccessChanged(AccessChange),
    /// A link or a mirror topic changed. It waits for `link.version` 1.
    LinkChanged(LinkRecord),
    /// A partition's records in a bucket changed. It waits for `tier.version` 1.
    TierChanged(TierRecord),
    /// A topic was deleted. The brokers of its replicas must remove its files.
    TopicDeleted {
        /// The topic.
        topic: TopicId,
    },
    /// A broker has removed a deleted topic's files.
    TopicPurged {
        /// The topic.
        topic: TopicId,
        /// The broker.
        broker: BrokerId,
    },
    /// A broker was given the unallocated producer ids below `next`.
    ProducerIdsAllocated {
        /// The broker.
        broker: BrokerId,
        /// Its uptime session.
        epoch: BrokerEpoch,
        /// The first id still free.
        next: ProducerId,
    },
}
