//! The capacities that follow from the machine, and the most memory that a broker takes with them.
//!
//! The default capacities are shares of the memory that add up to less than all of it ([`Sizing::memory_uses`]). They are
//! ceilings: memory that a pool does not use is page cache.

use config::connections::UNLIMITED;
use config::{BrokerConfig, ConfigEntry, Source};
use engine::batch::STORED_BYTES_MAX;
use engine::journal;
use engine::producers::PRODUCER_BYTES;
use tiering::policy::Sizes;
use wire::RESPONSE_BYTES_MAX;

use super::pool::reserve_of;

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
/// A shard's limits are at least those of so much memory: with less, usual requests would be refused.
const SHARD_BYTES_MIN: usize = 128 << 20;
/// `shards=auto` leaves each shard so much memory, and so much for each log directory.
const AUTO_SHARD_BYTES: usize = 256 << 20;
const AUTO_STORE_BYTES: usize = 9 * STORE_CACHE_BYTES_MIN;
/// The descriptors of one shard that are neither a connection's nor a segment's.
const DESCRIPTORS_PER_SHARD: usize = 32;

/// The most shards for which the defaults fit into `memory.bytes`, with room for large requests.
pub fn shards_max(config: &BrokerConfig) -> usize {
    let each = AUTO_SHARD_BYTES.max((1 + config.more_dirs.len()) * AUTO_STORE_BYTES);
    match config.limits.memory_bytes {
        0 => usize::MAX,
        // A machine of 8 GiB reports a little less.
        bytes => ((bytes + bytes / 16) / each).max(1),
    }
}

/// The capacities of one broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sizing {
    /// The memory that the others follow.
    pub memory_bytes: usize,
    /// The number of shards.
    pub shards: usize,
    /// The connections that the file descriptors allow, however many logs there are.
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

/// The memory of which the capacities are shares. Below 1 GiB the longest request needs more than they leave.
fn shared(memory_bytes: usize) -> usize {
    if memory_bytes < 1 << 30 { memory_bytes / 16 * 13 } else { memory_bytes }
}

/// The connections for which there is memory.
fn connections_in(memory_bytes: usize, config: &BrokerConfig) -> usize {
    (shared(memory_bytes) / 8 / connection_bytes(config)).max(1)
}

/// The memory that the limits of one shard follow.
fn shard_bytes(memory_bytes: usize, shards: usize) -> usize {
    (shared(memory_bytes) / shards).max(SHARD_BYTES_MIN)
}

fn request_bytes(shard_bytes: usize) -> usize {
    (shard_bytes / 16).min(1 << 30)
}

impl Sizing {
    /// The capacities for these settings, where the process may open so many files. A setting of 0 follows the memory.
    pub fn new(config: &BrokerConfig, shards: usize, descriptors: usize) -> Sizing {
        let or = |given: usize, automatic: usize| if given == 0 { automatic } else { given };
        let memory_bytes = or(config.limits.memory_bytes, MEMORY_BYTES_ASSUMED);
        let (sixteenth, of_shard) = (shared(memory_bytes) / 16, shard_bytes(memory_bytes, shards));
        // With their reserve and the backlog, connections take 9/16. Logs that are written take 6/16.
        let connections_max = (descriptors / 32 * 15).max(1);
        let decompressed_bytes = (of_shard / 16).min(STORED_BYTES_MAX as usize);
        Sizing {
            memory_bytes,
            shards,
            connections_max,
            connections_default: connections_in(memory_bytes, config).min(connections_max),
            request_bytes: or(config.shard_queued_bytes_max, request_bytes(of_shard)),
            producers: or(config.shard_producers_max * shards, sixteenth / PRODUCER_BYTES),
            coordinator_bytes: or(config.limits.coordinator_bytes_max, sixteenth),
            decompressed_bytes: or(config.limits.decompressed_bytes_max, decompressed_bytes),
        }
    }

    /// The capacities of each shard while only so many are active. One that is set stays.
    pub(crate) fn narrowed(&self, shards: usize) -> Sizing {
        let automatic = |shards| request_bytes(shard_bytes(self.memory_bytes, shards));
        let is_set = self.request_bytes != automatic(self.shards);
        let request_bytes = if is_set { self.request_bytes } else { automatic(shards) };
        Sizing { shards, request_bytes, ..*self }
    }

    /// The most connections under this value of `max.connections`.
    pub fn connections(&self, setting: usize) -> usize {
        match setting == UNLIMITED as usize {
            true => self.connections_default,
            false => setting.min(self.connections_max),
        }
    }

    /// The descriptors that it was made for, rounded down.
    pub fn descriptors(&self) -> usize {
        self.connections_max / 15 * 32
    }

    /// The same as [`Sizing::connections`] with all descriptors that the logs of so many `replicas` leave.
    pub fn connections_beside(
        &self,
        config: &BrokerConfig,
        setting: usize,
        replicas: usize,
    ) -> usize {
        let descriptors = self.descriptors();
        // New replicas can always be written, in turns. A 16th is for reading, and another for journals, peers and the backlog.
        let written = replicas.saturating_mul(2).clamp(descriptors / 32, descriptors / 8 * 3);
        let left = descriptors - descriptors / 8 - written;
        // The reserve comes on top. A low limit has nothing to spare for the files that any broker needs.
        let most = (left / 9 * 8)
            .saturating_sub(DESCRIPTORS_PER_SHARD * self.shards)
            .max(self.connections_max);
        match setting == UNLIMITED as usize {
            true => connections_in(self.memory_bytes, config).min(most),
            false => setting.min(most),
        }
    }

    /// Lowers Kafka's default of compaction's key map where it would not fit. A value that is among the given `settings` stays.
    pub fn fit(&self, config: &mut BrokerConfig, settings: &[ConfigEntry]) {
        let is_default =
            |name| !settings.iter().any(|it| it.name == name && it.source != Source::Default);
        if is_default("log.cleaner.dedupe.buffer.size") {
            config.engine.dedupe_bytes =
                config.engine.dedupe_bytes.min(shared(self.memory_bytes) / 64);
        }
    }

    fn shard_bytes(&self) -> usize {
        shard_bytes(self.memory_bytes, self.shards)
    }

    /// The memory of the requests that exceed their shard's budget, on all shards together. One alone may be longer.
    pub(crate) fn long_requests_bytes(&self) -> usize {
        shared(self.memory_bytes) / 16
    }

    /// The longest response that a shard builds in its memory. Records are not copied into one.
    pub fn response_bytes(&self) -> usize {
        RESPONSE_BYTES_MAX.min(self.shard_bytes() / 16)
    }

    /// The memory of one shard's fetch sessions.
    pub fn fetch_sessions_bytes(&self) -> usize {
        FETCH_SESSIONS_BYTES_MAX.min(self.shard_bytes() / 32)
    }

    /// The batches that may wait for one journal before producers do.
    pub fn pending_bytes(&self, config: &BrokerConfig) -> usize {
        let share = self.shard_bytes() / 32 / (1 + config.more_dirs.len());
        journal::Limits::default().waiting_bytes_max.min(share.max(1 << 20))
    }

    /// The memory of one shard for uploads and for reads from a bucket.
    pub(crate) fn tier_bytes(&self) -> usize {
        Sizes::MEMORY_BYTES_MAX.min(self.shard_bytes() / 16)
    }

    fn tiers_bytes(&self, config: &BrokerConfig) -> usize {
        if config.has_bucket { self.shards * self.tier_bytes() } else { 0 }
    }

    /// The cache of all shards and log directories.
    pub fn cache_bytes(&self, config: &BrokerConfig) -> usize {
        let bytes = match config.store.cache_bytes {
            0 => (shared(self.memory_bytes) / 8)
                .saturating_sub(self.tiers_bytes(config))
                .min(self.shards * SHARD_CACHE_BYTES_MAX),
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
    pub fn memory_uses(&self, config: &BrokerConfig) -> Vec<(&'static str, usize)> {
        let cache_bytes = self.cache_bytes(config);
        // Responses that are on their way may hold evicted batches.
        let cache = ("cache", cache_bytes + cache_bytes / 4);
        let tiers = config.has_bucket.then(|| ("tiered storage", self.tiers_bytes(config)));
        self.worst_case(config).into_iter().chain([cache]).chain(tiers).collect()
    }

    /// The same without the cache.
    pub fn worst_case(&self, config: &BrokerConfig) -> [(&'static str, usize); 8] {
        let with_reserve = |capacity: usize| capacity + reserve_of(capacity);
        let connections = with_reserve(self.connections_beside(config, config.connections.max, 0));
        // Responses stop at twice the capacity, and one may exceed that. So may a request, by the reserve or as a long one.
        let requests =
            self.request_bytes + with_reserve(self.request_bytes) + self.response_bytes();
        let longest = config.request_bytes_max;
        let long_requests = self.long_requests_bytes().clamp(longest, self.shards * longest);
        let journals = self.shards * (1 + config.more_dirs.len());
        [
            ("connections", connections * connection_bytes(config)),
            ("requests and responses", self.shards * requests + long_requests),
            ("fetch sessions", self.shards * self.fetch_sessions_bytes()),
            ("decompressed batches", self.shards * 2 * self.decompressed_bytes),
            ("pending writes", journals * 2 * self.pending_bytes(config)),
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
    assert_eq!([small.request_bytes, large.request_bytes], [64 << 20, 256 << 20]);
    assert_eq!([small.connections_default, large.connections_default], [4_096, 9_375]);
    assert_eq!([small.connections(50_000), large.connections(50_000)], [50_000, 9_375]);
    assert!((190_000..225_000).contains(&small.producers), "{}", small.producers);
    let caches = [small, large].map(|it| it.cache_bytes(&config));
    assert_eq!(caches, [128 << 20, 8 << 30]);
    config.shard_producers_max = 1_000;
    assert_eq!(Sizing::new(&config, 4, 1_024).producers, 4_000);
}

#[test]
fn from_512_mib_on_the_defaults_fit_into_the_memory() {
    for mib in [512, 600, 1_024, 2_000, 8_000, 23_000, 128 << 10, 1 << 20] {
        for (cores, dirs) in
            [1, 2, 16, 256].into_iter().flat_map(|it| (1..=12).map(move |dirs| (it, dirs)))
        {
            let mut config = BrokerConfig::default();
            (config.limits.memory_bytes, config.more_dirs) =
                (mib << 20, vec!["/d".into(); dirs - 1]);
            let most = if dirs == 1 { mib / 160 } else { shards_max(&config) };
            let sizing = Sizing::new(&config, most.min(cores), 1 << 30);
            sizing.fit(&mut config, &[]);
            assert_eq!(config.request_bytes_max, 100 << 20, "producers fill Kafka's default");
            let all = |has_bucket| -> usize {
                let config = BrokerConfig { has_bucket, ..config.clone() };
                sizing.memory_uses(&config).iter().map(|it| it.1).sum()
            };
            let all = all(false).max(all(dirs <= 4));
            assert!(
                all <= mib << 20,
                "{} MiB of {mib}, {cores} cores, {dirs} directories",
                all >> 20
            );
        }
    }
}

#[test]
fn connections_get_the_descriptors_that_logs_do_not_need() {
    let mut config = BrokerConfig::default();
    config.limits.memory_bytes = 64 << 30;
    let sizing = Sizing::new(&config, 2, 20_000);
    let beside = |replicas| sizing.connections_beside(&config, UNLIMITED as usize, replicas);
    assert_eq!([0, 1_000, 50_000].map(beside), [14_936, 13_712, 9_375]);
}
