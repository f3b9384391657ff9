//! The capacities that follow from the machine, and the most memory that a broker takes with them.
//!
//! Each large pool gets an eighth of the memory, and connections a quarter. They are ceilings: memory that a
//! pool does not use is page cache.

use engine::batch::STORED_BYTES_MAX;
use engine::journal;
use engine::producers::PRODUCER_BYTES;

use super::pool::reserve_of;
use crate::config::BrokerConfig;
use crate::config::connections::UNLIMITED;
use crate::config::store::StoreConfig;
use crate::wire::RESPONSE_BYTES_MAX;

/// The memory that is assumed where nothing tells it, as in a simulation.
const MEMORY_BYTES_ASSUMED: usize = 4 << 30;
/// The memory of an idle connection: its tasks and its read buffer. TLS adds buffers for both directions.
const CONNECTION_BYTES: usize = 32 << 10;
const TLS_CONNECTION_BYTES: usize = 100 << 10;
/// Most memory of one shard's fetch sessions: a million partitions of a client that names topics by id.
pub const FETCH_SESSIONS_BYTES_MAX: usize = 96_000_000;

/// The cache of one shard grows to so many bytes at most, unless it is set. Growing pays for each page's first use.
const SHARD_CACHE_BYTES_MAX: usize = 1 << 30;
/// The least cache of a shard in one log directory.
const STORE_CACHE_BYTES_MIN: usize = 4 << 20;

/// The capacities of one broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sizing {
    /// The memory that the others follow.
    pub memory_bytes: usize,
    /// The number of shards.
    pub shards: usize,
    /// The connections that the file descriptors allow.
    pub connections_max: usize,
    /// The connections that the memory allows as well.
    pub connections_default: usize,
    /// The memory of one shard's requests and responses.
    pub request_bytes: usize,
    /// The idempotent producers of all shards.
    pub producers: usize,
    /// The memory of groups and transactions.
    pub coordinator_bytes: usize,
    /// The largest decompressed batch.
    pub decompressed_bytes: usize,
}

fn connection_bytes(config: &BrokerConfig) -> usize {
    let has_tls = config.security.listeners.values().any(|listener| listener.tls.is_some());
    if has_tls { TLS_CONNECTION_BYTES } else { CONNECTION_BYTES }
}

impl Sizing {
    /// The capacities for these settings, where the process may open so many files. A setting of 0 follows the memory.
    pub fn new(config: &BrokerConfig, shards: usize, descriptors: usize) -> Sizing {
        let or = |given: usize, automatic: usize| if given == 0 { automatic } else { given };
        let memory_bytes = or(config.limits.memory_bytes, MEMORY_BYTES_ASSUMED);
        let eighth = memory_bytes / 8;
        // With their reserve and the backlog, connections take 9/16. Logs that are written take 6/16.
        let connections_max = (descriptors / 32 * 15).max(1);
        let decompressed_bytes = (eighth / shards).clamp(64 << 20, STORED_BYTES_MAX as usize);
        Sizing {
            memory_bytes,
            shards,
            connections_max,
            connections_default: (2 * eighth / connection_bytes(config)).clamp(1, connections_max),
            request_bytes: or(
                config.shard_queued_bytes_max,
                (eighth / shards).clamp(32 << 20, 1 << 30),
            ),
            producers: or(config.shard_producers_max * shards, eighth / PRODUCER_BYTES),
            coordinator_bytes: or(config.limits.coordinator_bytes_max, eighth),
            decompressed_bytes: or(config.limits.decompressed_bytes_max, decompressed_bytes),
        }
    }

    /// The most connections under this value of `max.connections`.
    pub fn connections(&self, setting: usize) -> usize {
        match setting == UNLIMITED as usize {
            true => self.connections_default,
            false => setting.min(self.connections_max),
        }
    }

    /// The cache of all shards and log directories.
    pub fn cache_bytes(&self, config: &BrokerConfig, store: &StoreConfig) -> usize {
        let bytes = match store.cache_bytes {
            0 => (self.memory_bytes / 8).min(self.shards * SHARD_CACHE_BYTES_MAX),
            given => given,
        };
        bytes.max(self.shards * (1 + config.more_dirs.len()) * STORE_CACHE_BYTES_MIN)
    }

    /// The value in force of a setting that may follow the machine.
    pub fn value_of(&self, setting: &str) -> Option<usize> {
        match setting {
            "memory.bytes" => Some(self.memory_bytes),
            "shard.queued.bytes.max" => Some(self.request_bytes),
            "shard.producers.max" => Some(self.producers / self.shards),
            "coordinator.state.bytes.max" => Some(self.coordinator_bytes),
            "batch.decompressed.bytes.max" => Some(self.decompressed_bytes),
            _ => None,
        }
    }

    /// The most bytes of each use of memory that clients can drive up. Partitions and metadata come on top.
    pub fn memory_uses(
        &self,
        config: &BrokerConfig,
        store: &StoreConfig,
    ) -> Vec<(&'static str, usize)> {
        let cache_bytes = self.cache_bytes(config, store);
        // Responses that are on their way may hold evicted batches.
        let cache = ("cache", cache_bytes + cache_bytes / 4);
        self.worst_case(config).into_iter().chain([cache]).collect()
    }

    /// The same without the cache.
    pub fn worst_case(&self, config: &BrokerConfig) -> [(&'static str, usize); 8] {
        let with_reserve = |capacity: usize| capacity + reserve_of(capacity);
        let connections = with_reserve(self.connections(config.connections.max));
        // Responses stop at twice the capacity. One request and one response may exceed that.
        let requests = self.request_bytes
            + with_reserve(self.request_bytes)
            + config.request_bytes_max
            + RESPONSE_BYTES_MAX;
        let journals = self.shards * (1 + config.more_dirs.len());
        [
            ("connections", connections * connection_bytes(config)),
            ("requests and responses", self.shards * requests),
            ("fetch sessions", self.shards * FETCH_SESSIONS_BYTES_MAX),
            ("decompressed batches", self.shards * 2 * self.decompressed_bytes),
            ("pending writes", journals * 2 * journal::Limits::default().waiting_bytes_max),
            ("idempotent producers", with_reserve(self.producers) * PRODUCER_BYTES),
            ("groups and transactions", with_reserve(self.coordinator_bytes)),
            ("compaction", 3 * config.engine.dedupe_bytes),
        ]
    }
}

#[test]
fn capacities_follow_the_machine_unless_they_are_set() {
    let mut config = BrokerConfig::default();
    let mut on = |gib: usize, shards, descriptors| {
        config.limits.memory_bytes = gib << 30;
        Sizing::new(&config, shards, descriptors)
    };
    let (small, large) = (on(1, 1, 524_288), on(64, 16, 20_000));
    assert_eq!([small.request_bytes, large.request_bytes], [128 << 20, 512 << 20]);
    assert_eq!([small.connections_default, large.connections_default], [8_192, 9_375]);
    assert_eq!([small.connections(50_000), large.connections(50_000)], [50_000, 9_375]);
    assert!((380_000..450_000).contains(&small.producers), "{}", small.producers);
    let caches = [small, large].map(|it| it.cache_bytes(&config, &StoreConfig::of(&[])));
    assert_eq!(caches, [128 << 20, 8 << 30]);
    config.shard_producers_max = 1_000;
    assert_eq!(Sizing::new(&config, 4, 1_024).producers, 4_000);
}
