//! The operator's settings, and the values that the shards derive from them.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use config::placement::Mode;
use config::{BrokerConfig, ConfigEntry, Resolved, Source};
use coordinator::cluster::features::{
    DEFAULT_MIN_INSYNC, DEFAULT_PARTITIONS, DEFAULT_REPLICAS, FeatureRange, OFFSETS_REPLICAS,
};
use coordinator::cluster::{ClusterId, DirectoryId, Incarnation};
use coordinator::config::Explicit;
use coordinator::controller::{Defaults, Loss};
use coordinator::image::Image;
use engine::config::{EngineLimits, LogOverrides};
use engine::ids::BrokerId;
use engine::log::Bounds;
use engine::store::{IoMode, Share};
use engine::{StoreOptions, journal};
use nix::sys::resource::{Resource, getrlimit};
use replication::config::ReplicationConfig;
use security::Security;
use tiering::keys::Keys;
use tiering::policy::Sizes;
use tiering::remote::Remote;

use crate::broker::admission::Pools;
use crate::broker::admission::replica_rates::Throttle;
use crate::broker::admission::share_session::SessionTable;
use crate::broker::admission::usage::Usage;
use crate::broker::storage::log_dirs::{LogDir, LogDirs};
use crate::limits::sizing::Sizing;
use crate::metrics::Metrics;

/// The operator's settings, and the per-shard values derived from them. Constant for the life of
/// the process.
#[derive(Clone, Debug)]
pub struct Options {
    /// This broker.
    pub me: BrokerId,
    /// The directory that has its `metadata`, if it is a controller.
    pub data: PathBuf,
    /// All of them.
    pub dirs: Arc<LogDirs>,
    /// Defaults for settings that a topic does not override.
    pub log: LogOverrides,
    /// Limits of each shard's engine.
    pub limits: EngineLimits,
    /// Limits of each log.
    pub bounds: Bounds,
    /// Requests of one connection that may wait for their responses.
    pub requests_in_flight_max: usize,
    /// The capacities that follow from the machine.
    pub sizing: Sizing,
    /// Most incremental fetch sessions of one shard.
    pub fetch_sessions_max: usize,
    /// Limits of each shard's journal.
    pub journal: journal::Limits,
    /// How often log maintenance runs.
    pub maintain_every: Duration,
    /// How often retention runs.
    pub retain_every: Duration,
    /// How often a shard looks for a log that is worth compacting.
    pub compact_every: Duration,
    /// How many shards are compacting an ordinary topic, a costly one, and an internal one. Shards take turns,
    /// which bounds the memory for keys.
    pub compacting: [Arc<AtomicUsize>; 3],
    /// The coordinators of all shards load their logs in turns.
    pub loads: coordinator::journal::Loads,
    /// The mebibytes that the broker's leaders have above their high watermarks.
    pub uncommitted_mib: Arc<AtomicU64>,
    /// The cluster that the data directory belongs to.
    pub cluster: ClusterId,
    /// This node's place in a cluster of several nodes; `None`: it is the only node.
    pub quorum: Option<QuorumOptions>,
    /// Whether its directory is a copy, or was last used on another machine or under another path.
    pub has_moved: bool,
    /// How much the throttled replicas of this broker's leaders have been sent, on all shards.
    pub throttle: Arc<Throttle>,
    /// The shards' metrics.
    pub metrics: Arc<Metrics>,
    /// The certificates and SASL mechanisms of the listeners, and of links to other nodes.
    pub security: Arc<Security>,
    /// How much of their quotas the clients of all shards have used.
    pub usage: Arc<Usage>,
    /// The connections, producers and coordinator state of all shards.
    pub pools: Arc<Pools>,
    /// The sessions of share group members, on all shards.
    pub share_sessions: Arc<SessionTable>,
    /// The bucket of tiered topics.
    pub remote: Arc<Remote>,
    /// The sizes of each shard's objects and buffers for that.
    pub tier_sizes: Sizes,
    /// All of the operator's settings.
    pub broker: BrokerConfig,
    /// The same with names and sources, as DescribeConfigs shows it.
    pub settings: Vec<ConfigEntry>,
}

/// This node's place in a cluster of several nodes.
#[derive(Clone, Debug)]
pub struct QuorumOptions {
    /// The controllers, including this node if it votes: the id, and `host:port` of the controller
    /// listener (`controller.quorum.voters`).
    pub voters: Vec<(BrokerId, String)>,
    /// Whether this node is one of them.
    pub votes: bool,
    /// The listener by which brokers fetch from each other (`inter.broker.listener.name`): only
    /// there a client may be a replica.
    pub peer_listener: String,
    /// Which data directory this is, for life.
    pub directory: DirectoryId,
    /// The data that this broker may have lost when its last run ended.
    pub lost: Loss,
    /// This run of its process.
    pub run: Incarnation,
    /// The runs before it, as the directory says ([`coordinator::controller::Incarnations::previous`]).
    pub previous: Option<Vec<Incarnation>>,
    /// Whether those runs used this very directory and are over.
    pub succeeds: bool,
    /// How often this broker sends the controller a heartbeat (`broker.heartbeat.interval.ms`).
    pub heartbeat: Duration,
    /// Replication settings.
    pub replication: ReplicationConfig,
}

impl Options {
    /// The partitions and the replication factor of a topic that this broker creates by itself: those of its own
    /// settings, and -1 for each that it leaves to the controller.
    pub(crate) fn auto_created_layout(&self) -> (i32, i16) {
        let own = &self.broker.topics;
        (
            if own.explicit.num_partitions { own.num_partitions } else { -1 },
            if own.explicit.default_replication_factor {
                own.default_replication_factor
            } else {
                -1
            },
        )
    }

    /// The defaults of new topics, as far as this node knows them. A dedicated controller's own settings count first.
    pub(crate) fn topic_defaults<'a>(&'a self, image: &'a Image) -> Defaults<'a> {
        Defaults::of(image.cluster(), &self.broker.topics)
    }

    /// This broker's defaults of topics, in the form in which its registration lists them.
    pub(crate) fn listed_defaults(&self) -> impl Iterator<Item = (String, FeatureRange)> {
        let (partitions, replicas) = self.auto_created_layout();
        let min_insync = self.log.text("min.insync.replicas").and_then(|it| it.trim().parse().ok());
        let values = [
            (DEFAULT_PARTITIONS, partitions),
            (DEFAULT_REPLICAS, replicas.into()),
            (DEFAULT_MIN_INSYNC, min_insync.unwrap_or(-1)),
            (OFFSETS_REPLICAS, self.broker.offsets_topic.replicas.into()),
        ];
        values.into_iter().filter(|(_, value)| *value > 0).map(|(name, value)| {
            let value = i16::try_from(value).unwrap_or(i16::MAX);
            (name.to_owned(), FeatureRange { min: value, max: value })
        })
    }

    /// Derives the options for each of `shards` from the settings.
    pub fn new(resolved: Resolved, cluster: ClusterId, shards: usize) -> Options {
        let mut settings = resolved.described();
        let mut broker = resolved.config;
        let is_set =
            |name| settings.iter().any(|it| it.name == name && it.source != Source::Default);
        broker.topics.explicit = Explicit {
            num_partitions: is_set("num.partitions"),
            default_replication_factor: is_set("default.replication.factor"),
            min_insync_replicas: is_set("min.insync.replicas"),
        };
        let voters = broker.cluster.iter().flat_map(|cluster| &cluster.voters);
        broker.topics.voters = voters.map(|(id, _)| *id).collect();
        let sizing = Sizing::new(&broker, shards, descriptors());
        sizing.fit(&mut broker, &settings);
        broker.shard_queued_bytes_max = sizing.request_bytes;
        broker.engine.decompressed_bytes_max = sizing.decompressed_bytes as u64;
        let cache_bytes = sizing.cache_bytes(&broker);
        for shown in &mut settings {
            let value = match shown.name {
                "log.cache.bytes" => Some(cache_bytes),
                _ if shown.source != Source::Default => sizing.value_of(shown.name),
                "log.cleaner.dedupe.buffer.size" => Some(broker.engine.dedupe_bytes),
                name => sizing.value_of(name),
            };
            if let Some(value) = value {
                shown.value = Some(value.to_string());
            }
        }
        // Logs that are written to may take 6/16 of a shard's descriptors, and those that are read 1/16.
        let (descriptors, bounds) = (descriptors() / shards, Bounds::default());
        let old_files_max = descriptors / 16;
        Options {
            me: broker.node_id,
            data: broker.data_dir.clone(),
            dirs: Arc::new(LogDirs::new(vec![LogDir::new(&broker.data_dir, false)])),
            log: broker.log.clone(),
            limits: broker.engine,
            bounds: Bounds { old_files_max, written_files_max: descriptors / 8 * 3, ..bounds },
            requests_in_flight_max: REQUESTS_IN_FLIGHT_MAX,
            sizing,
            fetch_sessions_max: broker.fetch_sessions_max.div_ceil(shards),
            journal: journal::Limits {
                waiting_bytes_max: sizing.pending_bytes(&broker),
                ..Default::default()
            },
            maintain_every: Duration::from_millis(broker.engine.checkpoint_ms),
            retain_every: Duration::from_millis(broker.engine.retention_check_ms),
            compact_every: Duration::from_millis(broker.engine.compaction_check_ms),
            compacting: Default::default(),
            loads: Default::default(),
            uncommitted_mib: Arc::default(),
            remote: Arc::new(Remote::new(None, Keys::new("", cluster.as_str()))),
            tier_sizes: Sizes::within(sizing.tier_bytes()),
            cluster,
            quorum: None,
            has_moved: false,
            throttle: Arc::default(),
            security: Arc::default(),
            usage: Arc::default(),
            pools: Arc::new(Pools::new(&sizing)),
            metrics: Arc::new(Metrics::new(shards)),
            share_sessions: Arc::new(SessionTable::new(shards)),
            broker,
            settings,
        }
    }

    /// The options for the stores of one of `count` shards, before its log directories divide them.
    pub(super) fn store(&self, index: usize, count: usize) -> StoreOptions {
        let (mut options, store) = (StoreOptions::default(), &self.broker.store);
        options.io_mode = if store.is_direct { IoMode::Direct } else { IoMode::Buffered };
        options.cache_bytes = self.sizing.cache_bytes(&self.broker) / count;
        (options.journal_bytes, options.routing) = (store.journal_bytes, store.routing);
        (options.shard, options.journal, options.bounds) =
            ((index, count), self.journal, self.bounds);
        if self.broker.placement.mode_for(count) != Mode::Fixed {
            let (most, first) =
                (self.share(1, count), self.share(if index == 0 { 1 } else { count }, count));
            options.bounds.written_files_max = most.written_files_max;
            options.share = Some(Share { is_parked: index > 0, ..first });
        }
        options
    }

    /// The limits of a shard's stores while `width` of `count` shards divide them, before its log directories do.
    pub(super) fn share(&self, width: usize, count: usize) -> Share {
        let sizing = self.sizing.narrowed(width);
        let widened = |own: usize| own.saturating_mul(count) / width;
        let pending_bytes = |sizing: &Sizing| sizing.pending_bytes(&self.broker) as f64;
        let growth = pending_bytes(&sizing) / pending_bytes(&self.sizing);
        Share {
            stores: width,
            cache_bytes: sizing.cache_bytes(&self.broker) / width,
            waiting_bytes_max: (self.journal.waiting_bytes_max as f64 * growth) as usize,
            old_files_max: widened(self.bounds.old_files_max),
            written_files_max: widened(self.bounds.written_files_max),
            is_parked: false,
        }
    }
}

/// Requests of one connection that may wait for their responses. Clients send at most a handful
/// (librdkafka up to 1,000 with acks, which then wait in the socket).
const REQUESTS_IN_FLIGHT_MAX: usize = 64;

/// The most files that the process may open.
fn descriptors() -> usize {
    let limit = getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(soft, _)| soft);
    usize::try_from(limit).unwrap_or(usize::MAX)
}

#[test]
fn one_round_of_compaction_has_room_for_two_million_keys() {
    for shards in [1, 64] {
        let options =
            Options::new(config::resolve(Default::default()).unwrap(), ClusterId::new("c"), shards);
        assert!(
            options.limits.dedupe_bytes >= engine::compaction::map::KeyMap::bytes_for(2_000_000),
            "{shards} shards"
        );
    }
}
