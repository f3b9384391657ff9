//! The controller's settings. `net` fills them from the operator's settings.

use std::time::Duration;

use engine::ids::BrokerId;

use crate::cluster::ClusterId;
use crate::group::consumer::times::Bounds;
use crate::group::share::ShareConfig;
use crate::group::streams::StreamsConfig;

/// How many producer ids a broker is given at once; Kafka's `ProducerIdsBlock`.
pub const PRODUCER_ID_BLOCK: i64 = 1000;

/// Which defaults of topics the operator has set on this node. For the others, see [`crate::controller::Defaults`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Explicit {
    /// Whether `num.partitions` is set.
    pub num_partitions: bool,
    /// Whether `default.replication.factor` is set.
    pub default_replication_factor: bool,
    /// Whether `min.insync.replicas` is set.
    pub min_insync_replicas: bool,
}

/// The controller's settings. They do not change while it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The cluster's id, if the operator set one on the controllers (`cluster.id`). Otherwise the
    /// first broker determines it.
    pub cluster: Option<ClusterId>,
    /// Partitions of a topic whose creator names no number (`num.partitions`); at least 1.
    pub num_partitions: i32,
    /// Replicas of a partition whose creator names no number (`default.replication.factor`).
    pub default_replication_factor: i16,
    /// Which defaults of topics the operator has set.
    pub explicit: Explicit,
    /// The ids in `controller.quorum.voters`; none for a standalone broker.
    pub voters: Vec<BrokerId>,
    /// Whether topics may be deleted (`delete.topic.enable`).
    pub delete_topics: bool,
    /// Most topics in the cluster.
    pub topics_max: usize,
    /// Most partitions in the cluster.
    pub partitions_max: usize,
    /// Most partitions that one request may create or change. Kafka bounds the records of one
    /// operation alike (`QuorumController.MAX_RECORDS_PER_USER_OP`).
    pub request_partitions_max: usize,
    /// Most deleted topics whose files some broker still has to remove; more deletions wait.
    pub deleted_topics_max: usize,
    /// Most brokers.
    pub brokers_max: usize,
    /// Longest name or value of one override, in bytes.
    pub override_bytes_max: usize,
    /// Most bytes of the settings of all topics and groups, with the names of those groups. Every node
    /// holds them, and every snapshot.
    pub settings_bytes_max: usize,
    /// Most groups that have settings of their own.
    pub configured_groups_max: usize,
    /// The bounds of the time settings that groups may override.
    pub group_times: Bounds,
    /// The same for the settings of share groups.
    pub share_groups: ShareConfig,
    /// The same for streams groups.
    pub streams_groups: StreamsConfig,
    /// Bytes of metadata records after which a snapshot is taken
    /// (`metadata.log.max.record.bytes.between.snapshots`).
    pub snapshot_bytes: u64,
    /// How long a broker may be silent before it is fenced (`broker.session.timeout.ms`). `None`:
    /// for ever, for a single-node cluster, where no other broker could take over.
    pub session_timeout: Option<Duration>,
    /// How often preferred leaders are elected automatically
    /// (`leader.imbalance.check.interval.seconds`, `auto.leader.rebalance.enable`); `None`: never.
    pub leader_rebalance: Option<Duration>,
    /// Most partitions that one step of such a round changes (Kafka's `maxElectionsPerImbalance`), or one step after a
    /// broker has come or gone. Further steps follow at once.
    pub elections_max: usize,
    /// Default number of in-sync replicas that a commit needs (`min.insync.replicas`); at least 1.
    pub min_insync_replicas: u32,
    /// Whether, by default, a replica that may lack committed records becomes leader when no other
    /// is left (`unclean.leader.election.enable`).
    pub unclean_election: bool,
    /// Default number of records that may be unsynced (`log.flush.interval.messages`). With 1,
    /// every acknowledged record is synced.
    pub flush_messages: u64,
    /// Whether this node's clock is separate from the brokers' clocks. False if it is also a
    /// broker.
    pub own_clock: bool,
}

impl Config {
    /// Most bytes of the settings of groups. Groups need not exist to have some, so they leave half to topics.
    pub(crate) fn group_bytes_max(&self) -> usize {
        self.settings_bytes_max / 2
    }
}

impl Default for Config {
    fn default() -> Config {
        Config {
            cluster: None,
            num_partitions: 1,
            default_replication_factor: 1,
            explicit: Explicit::default(),
            voters: Vec::new(),
            delete_topics: true,
            topics_max: 100_000,
            partitions_max: 1_000_000,
            request_partitions_max: 10_000,
            deleted_topics_max: 100_000,
            brokers_max: 1_000,
            override_bytes_max: 1024,
            settings_bytes_max: 32 << 20,
            configured_groups_max: 100_000,
            group_times: Bounds::default(),
            share_groups: ShareConfig::default(),
            streams_groups: StreamsConfig::default(),
            snapshot_bytes: 20 << 20,
            session_timeout: Some(Duration::from_millis(1500)),
            leader_rebalance: Some(Duration::from_secs(300)),
            elections_max: 1_000,
            min_insync_replicas: 1,
            unclean_election: false,
            flush_messages: 1,
            own_clock: true,
        }
    }
}
