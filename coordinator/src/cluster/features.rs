//! Features: behaviour that all nodes of a cluster switch on together (KIP-584, KIP-1022).
//!
//! A feature has a level. Nodes follow the cluster's *finalized* level. Level 0 is off.

/// Levels of a feature, from the lowest to the highest, both included.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FeatureRange {
    /// The lowest.
    pub min: i16,
    /// The highest.
    pub max: i16,
}

impl FeatureRange {
    /// The range of a node that does not know the feature: only off.
    pub const OFF: FeatureRange = FeatureRange { min: 0, max: 0 };

    /// Whether `level` is one of them.
    pub fn contains(&self, level: i16) -> bool {
        (self.min..=self.max).contains(&level)
    }
}

impl std::fmt::Display for FeatureRange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.min == self.max {
            write!(f, "{}", self.min)
        } else {
            write!(f, "{}-{}", self.min, self.max)
        }
    }
}

/// One line of [`FEATURES`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Feature {
    /// Kafka's name of it.
    pub name: &'static str,
    /// The levels that this release supports.
    pub range: FeatureRange,
    /// The level of a new cluster.
    pub initial: i16,
}

/// The feature that says which metadata records may be written; it is never off.
pub const METADATA_VERSION: &str = "metadata.version";

/// The feature that says whether groups may speak the consumer protocol (KIP-848).
pub const GROUP_VERSION: &str = "group.version";

/// The feature that switches share groups on (KIP-932). Level 2 adds their dead letters (KIP-1191).
pub const SHARE_VERSION: &str = "share.version";

/// The feature that switches streams groups on (KIP-1071).
pub const STREAMS_VERSION: &str = "streams.version";

/// The feature that selects the transaction protocol. From level 2, each transaction has its own
/// epoch, and leaders add their partitions to it (KIP-890). Brokers support older clients at every
/// level.
pub const TRANSACTION_VERSION: &str = "transaction.version";

/// The feature that says whether the metadata may hold [links](super::links).
pub const LINK_VERSION: &str = "link.version";

/// The feature that says whether the metadata may hold [tiers](super::tiers).
pub const TIER_VERSION: &str = "tier.version";

/// The feature that selects the [defaults of topics](crate::controller::Defaults). From level 1, new topics have three
/// replicas, and acks=all needs two, where nobody has set them.
pub const DEFAULTS_VERSION: &str = "defaults.version";

/// Listed by a broker whose own file raises `log.flush.interval.messages`. It is never finalized. Controllers of
/// all releases store it with the registration.
pub const UNSYNCED_BY_DEFAULT: &str = "ringbolt.unsynced.by.default";

/// Listed in the same way by a broker whose last run did not stop cleanly. It is elected only after its log has
/// been compared with others.
pub const STARTED_UNCLEAN: &str = "ringbolt.started.unclean";

/// Added by the controller to the registration of a run that began without records which the broker had had.
pub(crate) const LOST_RECORDS: &str = "ringbolt.lost.records";

/// Listed in the same way by a broker whose heartbeats report its log of each partition without a leader. Those of
/// 0.3.0 report only after a crash or a rebuild of the quorum.
pub const REPORTS_LOGS: &str = "ringbolt.reports.logs";

/// Listed in the same way by each broker of a cluster, for its `inter.broker.listener.name`.
pub fn peer_listener(name: &str) -> String {
    format!("ringbolt.peer.listener.{name}")
}

/// Listed in the same way by a broker that has a bucket.
pub const HAS_BUCKET: &str = "ringbolt.has.bucket";

/// Listed in the same way by a broker whose own file compacts topics by default.
pub const COMPACTS_BY_DEFAULT: &str = "ringbolt.compacts.by.default";

/// Listed in the same way by a broker whose directory is a copy, or was last used in another place.
pub const HAS_MOVED: &str = "ringbolt.has.moved";

/// Listed by a broker whose own file has `num.partitions`, with that value as its range.
pub const DEFAULT_PARTITIONS: &str = "ringbolt.default.partitions";

/// Listed by a broker whose own file has `default.replication.factor`, with that value as its range.
pub const DEFAULT_REPLICAS: &str = "ringbolt.default.replicas";

/// Listed by a broker whose own file has `min.insync.replicas`, with that value as its range.
pub const DEFAULT_MIN_INSYNC: &str = "ringbolt.default.min.insync";

/// Listed by each broker of a cluster, with its `offsets.topic.replication.factor` as its range.
pub const OFFSETS_REPLICAS: &str = "ringbolt.offsets.replicas";

const fn feature(name: &'static str, min: i16, max: i16, initial: i16) -> Feature {
    Feature { name, range: FeatureRange { min, max }, initial }
}

/// The features of this release, by name. Levels are Kafka 4.x's: `metadata.version` 7 is 3.3-IV3,
/// the oldest that has features at all, 25 is 4.0-IV3, 29 is 4.2-IV1 and 33 is 4.4's. Eligible leader replicas
/// are tracked at every level; their feature only reports that to clients.
pub const FEATURES: &[Feature] = &[
    feature(DEFAULTS_VERSION, 0, 1, 1),
    feature("eligible.leader.replicas.version", 0, 1, 1),
    feature(GROUP_VERSION, 0, 1, 1),
    feature(LINK_VERSION, 0, 1, 1),
    feature(METADATA_VERSION, 7, 33, 33),
    feature(SHARE_VERSION, 0, 2, 2),
    feature(STREAMS_VERSION, 0, 1, 1),
    feature(TIER_VERSION, 0, 1, 1),
    feature(TRANSACTION_VERSION, 0, 2, 2),
];

/// Levels of `metadata.version` with records that the previous level cannot read. A cluster cannot
/// be downgraded below them.
pub const NO_WAY_BACK: &[i16] = &[GROUP_SETTINGS, ACCESS, NEWER_SETTINGS, OWNERS];

/// The `metadata.version` from which on groups may have settings of their own.
pub const GROUP_SETTINGS: i16 = 26;

/// The `metadata.version` from which on every broker notes its runs in its directory
/// ([`crate::controller::Incarnations`]).
pub const RUNS_NOTED: i16 = 26;

/// The `metadata.version` from which on there are ACLs, SCRAM credentials, delegation tokens and
/// client quotas.
pub const ACCESS: i16 = 27;

/// The `metadata.version` from which on the topic settings of Kafka 4.4 may be stored. An older broker
/// ignores them: under an empty `cleanup.policy` it would delete records by their age.
pub const NEWER_SETTINGS: i16 = 28;

/// The `metadata.version` from which on an older release records the owners of topics and settings.
pub const OWNERS: i16 = 29;

/// The feature with this name.
pub fn feature_named(name: &str) -> Option<&'static Feature> {
    FEATURES.iter().find(|feature| feature.name == name)
}
