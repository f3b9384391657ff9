//! The table of broker settings. Each row has the Kafka name, allowed values, default, unit, a
//! one-sentence description, and the field that it fills. The same rows read files, answer
//! DescribeConfigs for the broker, and print `ringbolt config --docs`. Settings that a topic may
//! override are in [`super::log`].

use std::path::PathBuf;
use std::time::Duration;

use coordinator::group::assignor::Assignor;
use coordinator::group::consumer::config::Migration;
use engine::ids::BrokerId;

use super::{BrokerConfig, admin, behaviour, share, streams};

mod setting;

use setting::I32_MAX;
pub(super) use setting::{Apply, duration, flag, number, row, section};
pub use setting::{Setting, Values};

/// The row with this name or alias.
pub fn find(name: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.name == name || setting.alias == Some(name))
}

/// All settings, in the order of the documentation.
pub static SETTINGS: &[Setting] = &[
    row(
        "node.id",
        Values::Number(0, I32_MAX),
        "1",
        "",
        "Id of this broker, unique in its cluster; a data directory belongs to one id.",
        Apply::Number(|config, n| config.node_id = BrokerId(n as i32)),
    )
    .or("broker.id"),
    behaviour::KAFKA_VARIABLES,
    behaviour::PROVIDERS,
    admin::LISTENER,
    admin::CONSOLE,
    admin::CLIENT,
    admin::REGISTRY_LISTENER,
    admin::REGISTRY,
    admin::REGISTRY_CLIENT,
    admin::COMPAT,
    admin::BALANCE,
    admin::INTERVAL,
    admin::THRESHOLD,
    admin::THROTTLE,
    admin::MOVES,
    admin::FILL,
    row(
        "broker.rack",
        Values::Text,
        "",
        "",
        "The rack of this broker; replicas of a partition are spread over racks.",
        Apply::Text(|config, text| {
            config.rack = (!text.is_empty()).then(|| text.to_string());
            Ok(())
        }),
    ),
    behaviour::REPLICA_SELECTOR,
    row(
        "listeners",
        Values::List,
        "PLAINTEXT://127.0.0.1:9092",
        "",
        "Addresses on which clients are accepted, each NAME://HOST:PORT.",
        Apply::Together,
    ),
    row(
        "advertised.listeners",
        Values::List,
        "",
        "",
        "Addresses advertised to clients, by listener; default: the listeners' own.",
        Apply::Together,
    ),
    row(
        "listener.security.protocol.map",
        Values::List,
        "",
        "",
        "NAME:PROTOCOL for each listener: PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL.",
        Apply::Together,
    ),
    row(
        "controller.listener.names",
        Values::List,
        "",
        "",
        "Listeners on which a controller serves other nodes; a standalone node opens none.",
        Apply::Together,
    ),
    row(
        "process.roles",
        Values::List,
        "",
        "",
        "Roles of this node: broker, controller (it holds a vote), or both.",
        Apply::Together,
    ),
    row(
        "controller.quorum.voters",
        Values::List,
        "",
        "",
        "The controllers, each ID@HOST:PORT: 1, 3, 5 or 7; none: this node is the whole cluster.",
        Apply::Together,
    ),
    row(
        "controller.quorum.bootstrap.servers",
        Values::List,
        "",
        "",
        "Controllers, each HOST:PORT, that a broker without controller.quorum.voters asks first.",
        Apply::Together,
    ),
    row(
        "cluster.id",
        Values::Text,
        "",
        "",
        "Name of the cluster, the same on every node; a standalone node generates one.",
        Apply::Together,
    ),
    row(
        "inter.broker.listener.name",
        Values::Text,
        "",
        "",
        "The listener on which brokers reach each other, which clients may share; default: PLAINTEXT.",
        Apply::Together,
    )
    .or("security.inter.broker.protocol"),
    row(
        "broker.heartbeat.interval.ms",
        Values::Number(10, I32_MAX),
        "300",
        "milliseconds",
        "How often a broker sends a heartbeat to the controller; at least thrice a session.",
        Apply::Number(|config, n| config.heartbeat = Duration::from_millis(n as u64)),
    ),
    row(
        "broker.session.timeout.ms",
        Values::Number(100, I32_MAX),
        "1500",
        "milliseconds",
        "How long a broker may be silent before other brokers take over its partitions.",
        Apply::Number(|config, n| {
            config.topics.session_timeout = Some(Duration::from_millis(n as u64));
        }),
    ),
    row(
        "replica.lag.time.max.ms",
        Values::Number(100, I32_MAX),
        "10000",
        "milliseconds",
        "How long a replica may be behind before it leaves the in-sync set.",
        Apply::Number(|config, n| config.replication.lag_max = Duration::from_millis(n as u64)),
    ),
    super::fetch::PARTITION_BYTES,
    super::fetch::RESPONSE_BYTES,
    row(
        "controller.quorum.election.timeout.ms",
        Values::Number(50, I32_MAX),
        "300",
        "milliseconds",
        "How long the active controller may be silent before another is elected.",
        Apply::Number(|config, n| config.election_timeout = Duration::from_millis(n as u64)),
    ),
    row(
        "leader.imbalance.check.interval.seconds",
        Values::Number(1, I32_MAX),
        "300",
        "seconds",
        "How often partitions go back to their preferred leaders.",
        Apply::Number(|config, n| {
            config.topics.leader_rebalance = Some(Duration::from_secs(n as u64));
        }),
    ),
    behaviour::AUTO_REBALANCE,
    row(
        "log.dirs",
        Values::List,
        "./ringbolt-data",
        "",
        "Where partitions are stored: a directory for each device. The first also has the metadata.",
        Apply::Text(log_dirs),
    )
    .or("log.dir"),
    behaviour::METADATA_DIR,
    row(
        "shards",
        Values::Text,
        "auto",
        "cores",
        "Shard threads: a number, `all` cores, `half`, or `auto` (`half` on loopback only, else `all`).",
        Apply::Text(super::shards::count),
    ),
    row(
        "shards.pin",
        Values::Flag,
        "true",
        "",
        "Binds each shard to a core of its own. Turn it off in containers that share their cores.",
        Apply::Flag(|config, pins| config.pins_shards = pins),
    ),
    super::placement::CORES,
    super::placement::PLACEMENT,
    row(
        "io.runtime",
        Values::Text,
        "auto",
        "",
        "Event loop of the shards: `uring` (io_uring), `epoll`, or `auto`: io_uring where it is available.",
        Apply::Text(super::shards::runtime),
    ),
    row(
        "num.partitions",
        Values::Number(1, 10_000),
        "1",
        "partitions",
        "Partitions of a new topic. The brokers' value counts on first use, or if the controller has none.",
        Apply::Number(|config, n| config.topics.num_partitions = n as i32),
    ),
    row(
        "group.min.session.timeout.ms",
        Values::Number(1, I32_MAX),
        "6000",
        "ms",
        "Shortest session timeout that a member of a group may ask for.",
        Apply::Number(|config, n| config.groups.session_min = Duration::from_millis(n as u64)),
    ),
    row(
        "group.max.session.timeout.ms",
        Values::Number(1, I32_MAX),
        "1800000",
        "ms",
        "Longest session timeout that a member of a group may ask for.",
        Apply::Number(|config, n| config.groups.session_max = Duration::from_millis(n as u64)),
    ),
    row(
        "group.max.size",
        Values::Number(1, I32_MAX),
        "2147483647",
        "members",
        "Most members of one group.",
        Apply::Number(|config, n| {
            config.groups.members_max = n as usize;
            config.groups.consumer.classic_members_max = n as usize;
        }),
    ),
    row(
        "group.initial.rebalance.delay.ms",
        Values::Number(0, I32_MAX),
        "3000",
        "ms",
        "How long a group that was empty waits for more members before its first generation.",
        Apply::Number(|config, n| {
            config.groups.initial_rebalance_delay = Duration::from_millis(n as u64)
        }),
    ),
    row(
        "group.coordinator.rebalance.protocols",
        Values::List,
        "classic,consumer",
        "protocols",
        "Protocols that groups may use; must include `classic`.",
        Apply::Text(protocols),
    ),
    row(
        "group.consumer.session.timeout.ms",
        Values::Number(1, I32_MAX),
        "45000",
        "ms",
        "How long a member of a group of the consumer protocol may be silent.",
        Apply::Number(|config, n| config.groups.consumer.times.usual.session = millis(n)),
    ),
    row(
        "group.consumer.min.session.timeout.ms",
        Values::Number(1, I32_MAX),
        "45000",
        "ms",
        "Shortest consumer session timeout that the broker or a group may set.",
        Apply::Number(|config, n| config.groups.consumer.times.min.session = millis(n)),
    ),
    row(
        "group.consumer.max.session.timeout.ms",
        Values::Number(1, I32_MAX),
        "60000",
        "ms",
        "Longest consumer session timeout that the broker or a group may set.",
        Apply::Number(|config, n| config.groups.consumer.times.max.session = millis(n)),
    ),
    row(
        "group.consumer.heartbeat.interval.ms",
        Values::Number(1, I32_MAX),
        "5000",
        "ms",
        "How often a member of a group of the consumer protocol must send a heartbeat.",
        Apply::Number(|config, n| {
            config.groups.consumer.times.usual.heartbeat_interval = millis(n);
        }),
    ),
    row(
        "group.consumer.min.heartbeat.interval.ms",
        Values::Number(1, I32_MAX),
        "5000",
        "ms",
        "Shortest consumer heartbeat interval that the broker or a group may set.",
        Apply::Number(|config, n| config.groups.consumer.times.min.heartbeat_interval = millis(n)),
    ),
    row(
        "group.consumer.max.heartbeat.interval.ms",
        Values::Number(1, I32_MAX),
        "15000",
        "ms",
        "Longest consumer heartbeat interval that the broker or a group may set.",
        Apply::Number(|config, n| config.groups.consumer.times.max.heartbeat_interval = millis(n)),
    ),
    row(
        "group.consumer.assignment.interval.ms",
        Values::Number(0, I32_MAX),
        "1000",
        "ms",
        "How long a consumer group keeps its target assignment before a new one is computed.",
        Apply::Number(|config, n| {
            config.groups.consumer.times.usual.assignment_interval = millis(n);
        }),
    ),
    row(
        "group.consumer.min.assignment.interval.ms",
        Values::Number(0, I32_MAX),
        "0",
        "ms",
        "Shortest assignment interval that the broker or a group may set.",
        Apply::Number(|config, n| config.groups.consumer.times.min.assignment_interval = millis(n)),
    ),
    row(
        "group.consumer.max.assignment.interval.ms",
        Values::Number(0, I32_MAX),
        "15000",
        "ms",
        "Longest assignment interval that the broker or a group may set.",
        Apply::Number(|config, n| config.groups.consumer.times.max.assignment_interval = millis(n)),
    ),
    row(
        "group.consumer.max.size",
        Values::Number(1, I32_MAX),
        "2147483647",
        "members",
        "Most members of one group of the consumer protocol.",
        Apply::Number(|config, n| config.groups.consumer.members_max = n as usize),
    ),
    row(
        "group.consumer.assignors",
        Values::List,
        "uniform,range",
        "assignors",
        "Assignors that members may choose; the first is the default.",
        Apply::Text(assignors),
    ),
    row(
        "group.consumer.migration.policy",
        Values::Text,
        "bidirectional",
        "bidirectional, upgrade, downgrade or disabled",
        "Directions in which a live group may migrate between the classic and consumer protocols.",
        Apply::Text(migration),
    ),
    share::HEARTBEAT,
    share::HEARTBEAT_MIN,
    share::HEARTBEAT_MAX,
    share::SESSION,
    share::SESSION_MIN,
    share::SESSION_MAX,
    share::ASSIGNMENT,
    share::ASSIGNMENT_MIN,
    share::ASSIGNMENT_MAX,
    share::LOCK,
    share::LOCK_MIN,
    share::LOCK_MAX,
    share::DELIVERIES,
    share::DELIVERIES_MIN,
    share::DELIVERIES_MAX,
    share::RECORD_LOCKS,
    share::RECORD_LOCKS_MIN,
    share::RECORD_LOCKS_MAX,
    share::MEMBERS,
    share::SESSIONS,
    share::DEAD_LETTER_PREFIX,
    share::DEAD_LETTER_TOPICS,
    streams::HEARTBEAT,
    streams::HEARTBEAT_MIN,
    streams::HEARTBEAT_MAX,
    streams::SESSION,
    streams::SESSION_MIN,
    streams::SESSION_MAX,
    streams::ASSIGNMENT,
    streams::ASSIGNMENT_MIN,
    streams::ASSIGNMENT_MAX,
    streams::DELAY,
    streams::STANDBYS,
    streams::STANDBYS_MAX,
    streams::MEMBERS,
    row(
        "offset.metadata.max.bytes",
        Values::Number(0, I32_MAX),
        "4096",
        "bytes",
        "Longest metadata that a group may commit with an offset.",
        Apply::Number(|config, n| config.groups.offset_metadata_max = n as usize),
    ),
    row(
        "offsets.retention.minutes",
        Values::Number(1, I32_MAX),
        "10080",
        "minutes",
        "How long offsets are kept once no member of their group uses them.",
        Apply::Number(|config, n| {
            config.groups.offsets_retention = Duration::from_secs(n as u64 * 60)
        }),
    ),
    row(
        "offsets.retention.check.interval.ms",
        Values::Number(1, i64::MAX),
        "600000",
        "ms",
        "Time between two checks for expired offsets.",
        Apply::Number(|config, n| {
            config.groups.offsets_retention_check = Duration::from_millis(n as u64)
        }),
    ),
    row(
        "offsets.commit.timeout.ms",
        Values::Number(1, I32_MAX),
        "5000",
        "ms",
        "How long a group request may wait for its writes to reach all in-sync replicas.",
        Apply::Number(|config, n| config.offsets_topic.commit_max = millis(n)),
    ),
    row(
        "offsets.topic.num.partitions",
        Values::Number(1, 10_000),
        "50",
        "partitions",
        "Partitions of __consumer_offsets, over which groups are spread; fixed at creation.",
        Apply::Number(|config, n| config.offsets_topic.partitions = n as i32),
    ),
    row(
        "offsets.topic.replication.factor",
        Values::Number(1, i16::MAX as i64),
        "3",
        "replicas",
        "Replicas of __consumer_offsets. A cluster creates it once this many brokers register.",
        Apply::Number(|config, n| config.offsets_topic.replicas = n as i16),
    ),
    row(
        "offsets.topic.segment.bytes",
        Values::Number(1 << 20, I32_MAX),
        "104857600",
        "bytes",
        "Bytes of a segment of __consumer_offsets: the smaller, the sooner it is compacted.",
        Apply::Number(|config, n| config.offsets_topic.segment_bytes = n),
    ),
    row(
        "transaction.max.timeout.ms",
        Values::Number(1, I32_MAX),
        "900000",
        "ms",
        "Longest time that a producer may give its transactions before they are aborted.",
        Apply::Number(|config, n| config.transactions.machine.timeout_max = millis(n)),
    ),
    row(
        "transaction.remove.expired.transaction.cleanup.interval.ms",
        Values::Number(1, I32_MAX),
        "3600000",
        "ms",
        "Time between two checks for expired transactional ids.",
        Apply::Number(|config, n| config.transactions.machine.id_expiration_check = millis(n)),
    ),
    row(
        "transaction.state.log.min.isr",
        Values::Number(1, i16::MAX as i64),
        "2",
        "replicas",
        "min.insync.replicas of __transaction_state; 1 where the broker is the whole cluster.",
        Apply::Number(|config, n| config.transactions.topic.min_in_sync = Some(n as i16)),
    ),
    row(
        "transaction.state.log.num.partitions",
        Values::Number(1, 10_000),
        "50",
        "partitions",
        "Partitions of __transaction_state, over which transactional ids are spread; fixed at creation.",
        Apply::Number(|config, n| config.transactions.topic.partitions = n as i32),
    ),
    row(
        "transaction.state.log.replication.factor",
        Values::Number(1, i16::MAX as i64),
        "3",
        "replicas",
        "Replicas of __transaction_state; 1 where the broker is the whole cluster.",
        Apply::Number(|config, n| config.transactions.topic.replicas = n as i16),
    ),
    row(
        "transaction.state.log.segment.bytes",
        Values::Number(1 << 20, I32_MAX),
        "104857600",
        "bytes",
        "Bytes of a segment of __transaction_state: the smaller, the sooner it is compacted.",
        Apply::Number(|config, n| config.transactions.topic.segment_bytes = n),
    ),
    row(
        "transactional.id.expiration.ms",
        Values::Number(1, I32_MAX),
        "604800000",
        "ms",
        "How long a transactional id is remembered if it begins no transaction.",
        Apply::Number(|config, n| config.transactions.machine.id_expiration = millis(n)),
    ),
    row(
        "default.replication.factor",
        Values::Number(1, i16::MAX as i64),
        "1",
        "replicas",
        "Replicas of a new topic. If no node sets it, a cluster has one for each broker, up to 3.",
        Apply::Number(|config, n| config.topics.default_replication_factor = n as i16),
    ),
    row(
        "auto.create.topics.enable",
        Values::Flag,
        "true",
        "",
        "Whether a topic is created when a producer asks for its metadata.",
        Apply::Flag(|config, on| config.auto_create_topics = on),
    ),
    row(
        "delete.topic.enable",
        Values::Flag,
        "true",
        "",
        "Whether topics may be deleted.",
        Apply::Flag(|config, on| config.topics.delete_topics = on),
    ),
    row(
        "topics.max",
        Values::Number(1, 1_000_000),
        "100000",
        "topics",
        "Most topics in the cluster.",
        Apply::Number(|config, n| config.topics.topics_max = n as usize),
    ),
    row(
        "partitions.max",
        Values::Number(1, 10_000_000),
        "1000000",
        "partitions",
        "Most partitions in the cluster.",
        Apply::Number(|config, n| config.topics.partitions_max = n as usize),
    ),
    row(
        "socket.request.max.bytes",
        Values::Number(1024, I32_MAX),
        "104857600",
        "bytes",
        "Longest request; a longer one ends its connection.",
        Apply::Number(|config, n| config.request_bytes_max = n as usize),
    ),
    super::connections::MAX,
    super::connections::PER_IP,
    super::connections::OVERRIDES,
    super::connections::RATE,
    row(
        "connections.max.idle.ms",
        Values::Number(-1, i64::MAX),
        "600000",
        "milliseconds",
        "How long a connection may be silent before it is closed; -1: for ever.",
        Apply::Number(|config, n| {
            config.connection_idle_max = u64::try_from(n).ok().map(Duration::from_millis);
        }),
    ),
    row(
        "connection.queued.bytes.max",
        Values::Number(64 * 1024, 1 << 40),
        "16777216",
        "bytes",
        "Memory for one connection's requests and responses; beyond it, the socket is not read.",
        Apply::Number(|config, n| config.connection_queued_bytes_max = n as usize),
    ),
    super::limits::MEMORY,
    super::store::DIRECT_IO,
    super::store::CACHE,
    super::store::JOURNAL,
    super::store::ROUTING,
    super::healing::STALL_TIMEOUT,
    super::healing::RECOVERY_TIMEOUT,
    super::healing::SCRUB_INTERVAL,
    super::healing::SCRUB_RATE,
    super::tiering::ENABLE,
    super::tiering::READ_ONLY,
    super::tiering::BUCKET,
    super::tiering::ENDPOINT,
    super::tiering::REGION,
    super::tiering::PATH_STYLE,
    super::tiering::TIMEOUT,
    super::tiering::KEY_ID,
    super::tiering::SECRET,
    super::tiering::SESSION_TOKEN,
    super::tiering::CREDENTIALS_FILE,
    super::tiering::ENCRYPTION,
    super::tiering::KMS_KEY_ID,
    super::tiering::TRUST_STORE,
    super::tiering::ROOT,
    super::tiering::PREFIX,
    super::tiering::TASK_INTERVAL,
    super::tiering::UPLOAD_INTERVAL,
    super::tiering::COPY_RATE,
    super::tiering::FETCH_RATE,
    super::tiering::COPIERS,
    super::tiering::READERS,
    super::tiering::LOOKUP_TIMEOUT,
    super::tiering::FETCH_WAIT,
    super::limits::REQUESTS,
    super::limits::STALL,
    super::limits::PRODUCERS,
    super::limits::PARTITION_PRODUCERS,
    super::limits::COORDINATORS,
    super::limits::DECOMPRESSED,
    super::limits::AUDIT_RATE,
    row(
        "fetch.max.bytes",
        Values::Number(1024, I32_MAX),
        "57671680",
        "bytes",
        "Most record bytes in one fetch response, whatever the client asks for.",
        Apply::Number(|config, n| config.fetch_bytes_max = n as usize),
    ),
    row(
        "max.incremental.fetch.session.cache.slots",
        Values::Number(0, 1_000_000),
        "1000",
        "sessions",
        "Most incremental fetch sessions that the broker remembers.",
        Apply::Number(|config, n| config.fetch_sessions_max = n as usize),
    ),
    row(
        "max.request.partition.size.limit",
        Values::Number(1, I32_MAX),
        "2000",
        "partitions",
        "Most partitions in one DescribeTopicPartitions response.",
        Apply::Number(|config, n| config.describe_partitions_max = n as usize),
    ),
    row(
        "metadata.log.max.record.bytes.between.snapshots",
        Values::Number(4096, i64::MAX),
        "20971520",
        "bytes",
        "How much the metadata log grows before a snapshot replaces it.",
        Apply::Number(|config, n| config.topics.snapshot_bytes = n as u64),
    ),
    row(
        "producer.id.expiration.ms",
        Values::Number(1, I32_MAX),
        "86400000",
        "milliseconds",
        "How long an idempotent producer that writes nothing is remembered.",
        Apply::Number(|config, n| config.engine.producer_expiration_ms = n as u64),
    ),
    row(
        "log.retention.check.interval.ms",
        Values::Number(1, i64::MAX),
        "300000",
        "milliseconds",
        "Time between two checks for segments that retention may delete.",
        Apply::Number(|config, n| config.engine.retention_check_ms = n as u64),
    ),
    row(
        "log.cleaner.dedupe.buffer.size",
        Values::Number(1024, 1 << 40),
        "134217728",
        "bytes",
        "Memory for each of three compactions, 24 bytes a key, up to 2 GiB; if unset, up to memory.bytes/64.",
        // Kafka's `LogCleaner` has the same limit. An allocation that fails would end the broker.
        Apply::Number(|config, n| config.engine.dedupe_bytes = n.min(i32::MAX.into()) as usize),
    ),
    behaviour::CLEANER_ENABLE,
    behaviour::CLEANER_THREADS,
    row(
        "log.cleaner.backoff.ms",
        Values::Number(0, i64::MAX),
        "15000",
        "milliseconds",
        "Time between two checks for logs that are worth compacting.",
        Apply::Number(|config, n| config.engine.compaction_check_ms = n as u64),
    ),
];

/// `n` milliseconds, which are not negative.
pub(super) fn millis(n: i64) -> Duration {
    Duration::from_millis(n as u64)
}

/// Most log directories of one broker.
const LOG_DIRS_MAX: usize = 64;

fn log_dirs(config: &mut BrokerConfig, text: &str) -> Result<(), String> {
    let dirs = text.split(',').map(str::trim).filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let mut dirs: Vec<PathBuf> = dirs.collect();
    if dirs.is_empty() {
        return Err("no directory is named".into());
    }
    if dirs.len() > LOG_DIRS_MAX {
        return Err(format!("more than {LOG_DIRS_MAX} directories are named"));
    }
    let twice = dirs.iter().enumerate().find(|(at, dir)| dirs[..*at].contains(dir));
    if let Some((_, dir)) = twice {
        return Err(format!("{} is named twice", dir.display()));
    }
    config.data_dir = dirs.remove(0);
    config.more_dirs = dirs;
    Ok(())
}

fn assignors(config: &mut BrokerConfig, text: &str) -> Result<(), String> {
    let names = text.split(',').map(str::trim);
    let found = names.map(|name| {
        Assignor::by_name(name).ok_or_else(|| format!("`{name}` is neither `uniform` nor `range`"))
    });
    let mut assignors = Vec::new();
    for found in found {
        let assignor = found?;
        // A repeated name counts once, as in Kafka.
        if !assignors.contains(&assignor) {
            assignors.push(assignor);
        }
    }
    config.groups.consumer.assignors = assignors;
    Ok(())
}

fn protocols(config: &mut BrokerConfig, text: &str) -> Result<(), String> {
    let names: Vec<&str> = text.split(',').map(str::trim).collect();
    // Kafka's protocols. The last two depend on their features alone.
    let known = ["classic", "consumer", "share", "streams"];
    if let Some(other) = names.iter().find(|name| !known.contains(name)) {
        return Err(format!("`{other}` is none of {}", known.join(", ")));
    }
    if !names.contains(&"classic") {
        return Err("disabling the `classic` protocol is not supported".into());
    }
    config.consumer_protocol = names.contains(&"consumer");
    Ok(())
}

fn migration(config: &mut BrokerConfig, text: &str) -> Result<(), String> {
    config.groups.consumer.migration = match text.to_ascii_lowercase().as_str() {
        "bidirectional" => Migration::Bidirectional,
        "upgrade" => Migration::Upgrade,
        "downgrade" => Migration::Downgrade,
        "disabled" => Migration::Disabled,
        _ => {
            let ways = "`bidirectional`, `upgrade`, `downgrade` or `disabled`";
            return Err(format!("`{text}` is none of {ways}"));
        }
    };
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{names, security_settings};
    use std::collections::BTreeSet;

    #[test]
    fn every_row_is_whole_and_its_default_is_allowed() {
        let mut names = BTreeSet::new();
        let mut config = BrokerConfig::default();
        for row in SETTINGS.iter().chain(security_settings::rows()) {
            assert!(names.insert(row.name), "{} twice", row.name);
            assert!(row.alias.is_none_or(|alias| names.insert(alias)), "{} twice", row.name);
            assert!(row.sentence.ends_with('.'), "{}: a sentence", row.name);
            assert!(row.sentence.len() <= 100, "{}: one short sentence", row.name);
            row.apply(&mut config, row.default).unwrap_or_else(|e| panic!("{}: {e}", row.name));
            let refused = match row.values {
                Values::Number(min, _) => row.apply(&mut config, &(min - 1).to_string()),
                Values::Flag => row.apply(&mut config, "maybe"),
                _ => continue,
            };
            assert!(refused.is_err(), "{}", row.name);
            if let Values::Number(_, max) = row.values {
                row.apply(&mut config, &max.to_string()).unwrap();
                let above = (i128::from(max) + 1).to_string();
                assert!(row.apply(&mut config, &above).is_err(), "{}", row.name);
            }
            assert!(names::ignored(row.name).is_none(), "{} means something", row.name);
        }
    }

    #[test]
    fn the_defaults_of_the_rows_are_the_defaults_of_the_tree() {
        let mut config = BrokerConfig::default();
        for row in SETTINGS.iter().chain(security_settings::rows()) {
            row.apply(&mut config, row.default).unwrap();
        }
        assert_eq!(config, BrokerConfig::default());
    }
}
