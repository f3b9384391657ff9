//! The controller's requests and responses.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::ids::{
    BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionIndex, ProducerId, TopicId, TopicPartition,
};

use engine::time::Timestamp;

use super::{AccessEdit, Edited, LinkChange, Refusal, TierChange};
use crate::cluster::features::FeatureRange;
use crate::cluster::usage::Owner;
use crate::cluster::{
    ClusterId, DirectoryId, Endpoint, Incarnation, Partition, PartitionEpoch, Topic,
};

/// A request to the controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// A broker begins an uptime session.
    RegisterBroker(Registration),
    /// Create topics.
    CreateTopics {
        /// The topics.
        topics: Vec<NewTopic>,
        /// Only say what would happen.
        validate_only: bool,
        /// See [`Request::by`].
        by: Option<Owner>,
    },
    /// Delete topics.
    DeleteTopics {
        /// The topics.
        topics: Vec<TopicRef>,
    },
    /// Give topics more partitions.
    CreatePartitions {
        /// The topics and their partition counts.
        topics: Vec<MorePartitions>,
        /// Only say what would happen.
        validate_only: bool,
        /// See [`Request::by`].
        by: Option<Owner>,
    },
    /// Change overrides of topics.
    AlterConfigs {
        /// The change for each topic.
        topics: Vec<ConfigChange>,
        /// Only say what would happen.
        validate_only: bool,
        /// See [`Request::by`].
        by: Option<Owner>,
    },
    /// Change the settings that groups have of their own.
    AlterGroupConfigs {
        /// The change for each group.
        groups: Vec<ConfigChange>,
        /// Only say what would happen.
        validate_only: bool,
        /// See [`Request::by`].
        by: Option<Owner>,
    },
    /// Change ACLs, SCRAM credentials, delegation tokens or quotas.
    AlterAccess {
        /// The changes. Each succeeds or fails by itself.
        edits: Vec<AccessEdit>,
        /// Only say what would happen.
        validate_only: bool,
    },
    /// Change a link to another cluster, or its mirror topics. Controllers without `link.version` cannot read this.
    AlterLink {
        /// The link.
        name: String,
        /// The change.
        change: LinkChange,
    },
    /// Change a tier. Controllers without `tier.version` cannot read this.
    AlterTier(Box<TierChange>),
    /// Give a broker a block of producer ids.
    AllocateProducerIds {
        /// The broker.
        broker: BrokerId,
        /// Its uptime session.
        epoch: BrokerEpoch,
    },
    /// A broker reports that it is alive, and its metadata offset. Sent every fifth of the session
    /// timeout.
    Heartbeat(Heartbeat),
    /// A leader proposes ISRs (Kafka's `AlterPartition`).
    AlterPartitions {
        /// The leader.
        broker: BrokerId,
        /// Its uptime session.
        epoch: BrokerEpoch,
        /// Which partitions, and how.
        partitions: Vec<IsrChange>,
    },
    /// A leader cannot continue in its leader epoch: another replica must lead, or the same one in
    /// a new epoch. A broker sends this when no follower reaches it.
    BumpLeaderEpoch {
        /// The leader.
        broker: BrokerId,
        /// Its uptime session.
        epoch: BrokerEpoch,
        /// The partitions, each with its spent leader epoch. An older epoch has no effect.
        partitions: Vec<(TopicPartition, LeaderEpoch)>,
    },
    /// A broker cannot read its copy of partitions any more and wants to copy them anew.
    LostReplicas {
        /// The broker.
        broker: BrokerId,
        /// Its uptime session.
        epoch: BrokerEpoch,
        /// Which partitions.
        partitions: Vec<TopicPartition>,
        /// No file of them is left, so the broker leaves their ISRs even if no other replica can lead.
        /// An older controller takes them for damaged.
        are_gone: bool,
    },
    /// Elect leaders.
    ElectLeaders {
        /// Which kind of election.
        kind: ElectionKind,
        /// The partitions, by topic name; `None`: all.
        partitions: Option<Vec<(String, PartitionIndex)>>,
    },
    /// Begin, change or cancel reassignments (KIP-455).
    AlterReassignments {
        /// The reassignments.
        partitions: Vec<Reassignment>,
        /// Whether to refuse reassignments that change the replication factor (KIP-860).
        keep_factor: bool,
    },
    /// Remove a broker from the cluster.
    UnregisterBroker {
        /// The broker.
        broker: BrokerId,
    },
    /// Change finalized levels of features: all of them or none.
    UpdateFeatures {
        /// The updates, one per feature.
        updates: Vec<FeatureUpdate>,
        /// Only say what would happen.
        validate_only: bool,
    },
    /// A broker has removed the files of deleted topics. Unknown ones are ignored.
    PurgedTopics {
        /// The broker.
        broker: BrokerId,
        /// The topics.
        topics: Vec<TopicId>,
    },
}

impl Request {
    /// Whether a broker sends it for itself, and not for a client.
    pub fn is_of_broker(&self) -> bool {
        matches!(
            self,
            Request::RegisterBroker(_)
                | Request::Heartbeat(_)
                | Request::AlterPartitions { .. }
                | Request::BumpLeaderEpoch { .. }
                | Request::LostReplicas { .. }
                | Request::AllocateProducerIds { .. }
                | Request::PurgedTopics { .. }
        )
    }

    /// The client whose share of the limits on metadata the request takes. `None`: an operator or a broker, which may use all.
    pub fn by(&self) -> Option<Owner> {
        match self {
            Request::CreateTopics { by, .. }
            | Request::CreatePartitions { by, .. }
            | Request::AlterConfigs { by, .. }
            | Request::AlterGroupConfigs { by, .. } => *by,
            _ => None,
        }
    }
}

/// The result of each proposed ISR: the partition's new state, or the refusal.
pub type AlteredPartitions = Vec<(TopicPartition, Result<Partition, Refusal>)>;

/// The result for each topic that a change of a link names.
pub type AlteredMirrors = Vec<(String, Result<(), Refusal>)>;

/// The controller's response; one variant for each variant of [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// To `RegisterBroker`.
    Registered(Result<Registered, Refusal>),
    /// To `CreateTopics`: one per distinct name, in the order of first mention.
    CreatedTopics(Vec<(String, Result<CreatedTopic, Refusal>)>),
    /// To `DeleteTopics`: one per distinct topic, in the order of first mention.
    DeletedTopics(Vec<Deletion>),
    /// To `CreatePartitions`: one per distinct name, in the order of first mention.
    CreatedPartitions(Vec<(String, Result<(), Refusal>)>),
    /// To `AlterConfigs` and `AlterGroupConfigs`: one per distinct name, in the order of first
    /// mention.
    AlteredConfigs(Vec<(String, Result<(), Refusal>)>),
    /// To `AlterAccess`: one per edit, in request order.
    AlteredAccess(Vec<Result<Edited, Refusal>>),
    /// To `AlterLink`: one per distinct topic, or a refusal of the whole change.
    AlteredLink(Result<AlteredMirrors, Refusal>),
    /// To `AlterTier`.
    AlteredTier(Result<(), Refusal>),
    /// To `AllocateProducerIds`.
    AllocatedProducerIds(Result<ProducerIdBlock, Refusal>),
    /// To `Heartbeat`.
    Heartbeat(Result<BrokerHeartbeatReply, Refusal>),
    /// To `AlterPartitions`: one per partition, in request order, or a refusal of the broker
    /// itself.
    AlteredPartitions(Result<AlteredPartitions, Refusal>),
    /// To `BumpLeaderEpoch`.
    BumpLeaderEpoch(Result<(), Refusal>),
    /// To `LostReplicas`: the partitions that other replicas have and lead. The broker has left
    /// their ISRs and may remove its copies. For the rest, its copy may be the best one left.
    LostReplicas(Result<Vec<TopicPartition>, Refusal>),
    /// To `ElectLeaders`: one per partition, in request order. A request for all partitions omits
    /// those that need no election.
    ElectedLeaders(Vec<(String, PartitionIndex, Result<(), Refusal>)>),
    /// To `AlterReassignments`: one per partition, in request order.
    AlteredReassignments(Vec<(String, PartitionIndex, Result<(), Refusal>)>),
    /// To `UnregisterBroker`.
    UnregisteredBroker(Result<(), Refusal>),
    /// To `UpdateFeatures`: why nothing was done, by the feature that is to blame.
    UpdatedFeatures(Result<(), (String, Refusal)>),
    /// To `PurgedTopics`.
    PurgedTopics,
}

/// A broker as it presents itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    /// Its id.
    pub id: BrokerId,
    /// How clients reach it; at least one.
    pub endpoints: Vec<Endpoint>,
    /// Its rack.
    pub rack: Option<String>,
    /// The cluster it believes it belongs to; `None` when it has never belonged to one.
    pub cluster: Option<ClusterId>,
    /// The run of its process. The same one again is a repeated request, not a restart.
    pub incarnation: Incarnation,
    /// Its data directory.
    pub directory: DirectoryId,
    /// The feature levels that it supports, by name.
    pub features: BTreeMap<String, FeatureRange>,
    /// The data that its last shutdown may have lost.
    pub lost: Loss,
    /// Runs of its process, one of which is the last that was registered with this directory
    /// ([`super::Incarnations::previous`]). `None`: the directory does not say, an older release used it.
    pub previous: Option<Vec<Incarnation>>,
    /// Whether those runs are surely over, because this one holds the lock of the very directory
    /// that they used, not of a copy.
    pub succeeds: bool,
    /// Its wall clock.
    pub clock: Option<Timestamp>,
}

/// The acknowledged data that a broker may have lost when its last run ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loss {
    /// Nothing: a clean stop, or its process was killed while the machine stayed up.
    Nothing,
    /// Unsynced writes: the machine went down.
    Unsynced,
    /// The latest writes, synced or not: a journal was damaged, or an older copy has replaced the
    /// broker's directory. Only the controller can detect the copy.
    Recent,
    /// Everything: its directory is a new one.
    Everything,
}

/// A broker's heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The broker.
    pub broker: BrokerId,
    /// Its uptime session.
    pub epoch: BrokerEpoch,
    /// It has applied every metadata record below this offset ([`crate::image::Image::offset`]).
    pub reached: Offset,
    /// It wants to stop as soon as it leads nothing that another could lead.
    pub want_shutdown: bool,
    /// Its wall clock.
    pub clock: Option<Timestamp>,
}

/// The response to a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BrokerHeartbeatReply {
    /// Whether it is fenced.
    pub fenced: bool,
    /// Whether it is in controlled shutdown.
    pub stopping: bool,
    /// Whether it may stop now. It is fenced then.
    pub should_shut_down: bool,
    /// The time on which the clocks of most nodes agree; `None`: not enough have been heard of, or
    /// they disagree.
    pub clock: Option<Timestamp>,
}

/// An ISR as its leader wants it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsrChange {
    /// The partition.
    pub partition: TopicPartition,
    /// The leader epoch of the sender.
    pub leader_epoch: LeaderEpoch,
    /// Version of the partition that the leader knows.
    pub partition_epoch: PartitionEpoch,
    /// The replicas in sync, each with the uptime session in which it fetched; the leader is one.
    pub isr: Vec<(BrokerId, BrokerEpoch)>,
}

/// Kinds of elections on demand (`ElectLeadersRequest.electionType`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElectionKind {
    /// The first replica, where it is in sync.
    Preferred,
    /// Any live replica, if there is no leader. Committed records may be lost.
    Unclean,
}

/// A reassignment of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reassignment {
    /// The topic, by name.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The brokers that shall keep it; `None` cancels the reassignment under way.
    pub replicas: Option<Vec<BrokerId>>,
}

/// A change of one feature's finalized level (`UpdateFeaturesRequest`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeatureUpdate {
    /// The feature.
    pub name: String,
    /// The level it shall have; 0: off.
    pub level: i16,
    /// Whether it may go down.
    pub kind: UpgradeKind,
}

/// How a level may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpgradeKind {
    /// Only up.
    Upgrade,
    /// Only down, if nothing is lost by it.
    SafeDowngrade,
    /// Only down, whatever is lost by it.
    UnsafeDowngrade,
}

/// The response to a registration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registered {
    /// The cluster that it belongs to.
    pub cluster: ClusterId,
    /// Its uptime session.
    pub epoch: BrokerEpoch,
    /// The time, as in [`BrokerHeartbeatReply`].
    pub clock: Option<Timestamp>,
}

/// A topic to create. Field meanings and -1 are Kafka's (`CreateTopicsRequest`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewTopic {
    /// Its name.
    pub name: String,
    /// How many partitions; -1: the default, or as many as `assignments`.
    pub partitions: i32,
    /// How many replicas each; -1: the default, or as `assignments` say.
    pub replication_factor: i16,
    /// The replicas of each partition, when the caller decides them; otherwise empty.
    pub assignments: Vec<Assignment>,
    /// Its overrides, by name; a later mention wins; `None` is refused.
    pub overrides: Vec<(String, Option<String>)>,
}

/// One partition's brokers as the caller wants them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The partition.
    pub partition: PartitionIndex,
    /// Its brokers, the preferred leader first.
    pub replicas: Vec<BrokerId>,
}

/// The result of creating a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreatedTopic {
    /// The topic as it is (or, with `validate_only`, as it would be).
    pub topic: Arc<Topic>,
}

/// A topic as a caller names it. Kafka's wire allows both or neither, which is refused.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicRef {
    /// By name.
    pub name: Option<String>,
    /// By identity; `None` for the zero id.
    pub id: Option<TopicId>,
}

/// The result of deleting a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    /// Its name, where known.
    pub name: Option<String>,
    /// Its identity, where known.
    pub id: Option<TopicId>,
    /// Whether it is gone.
    pub result: Result<(), Refusal>,
}

/// A topic that gets more partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MorePartitions {
    /// Its name.
    pub name: String,
    /// How many partitions it shall have in the end.
    pub count: i32,
    /// Brokers of each new partition, when the caller decides it.
    pub assignments: Option<Vec<Vec<BrokerId>>>,
}

/// A change to the overrides of one topic, or of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigChange {
    /// Its name.
    pub name: String,
    /// The change.
    pub change: Change,
}

/// How overrides change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// These and no others (`AlterConfigs`); `None` is refused.
    Replace(Vec<(String, Option<String>)>),
    /// One by one (`IncrementalAlterConfigs`); each name at most once.
    Edit(Vec<(String, Edit)>),
}

/// One edit of one override (`AlterConfigOp.OpType`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// To this value; `None` is refused.
    Set(Option<String>),
    /// Back to the broker's value.
    Delete,
    /// These comma-separated values join the list, unless there; `None` is refused.
    Append(Option<String>),
    /// These comma-separated values leave the list; `None` is refused.
    Subtract(Option<String>),
}

/// Producer ids that a broker may give out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerIdBlock {
    /// The first.
    pub first: ProducerId,
    /// How many.
    pub count: i64,
}
