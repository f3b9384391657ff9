//! Settings that change while a broker runs (KIP-226, Kafka's `DynamicBrokerConfig`): their names,
//! allowed values and effective values.
//!
//! They are set for one broker or for all, and are stored in the metadata log. This broker's
//! dynamic value wins, then the cluster-wide dynamic value, then the value from start-up.
//!
//! Of a listener's settings only its key store and trust store change, and `security::stores` knows those.

use coordinator::cluster::{CORDONED, DRAINED_ORDERS, Overrides};
use engine::config::{EngineLimits, Kind, LogOverrides};

use super::connections::{self, ConnectionLimits};
use super::settings::{self, Apply, Setting, Values};
use super::{BrokerConfig, admin, log, tiering};

/// Bytes per second that a broker sends, as a leader, to throttled replicas.
pub const LEADER_RATE: &str = "leader.replication.throttled.rate";
/// Bytes per second that a broker is sent, as a follower, for throttled replicas.
pub const FOLLOWER_RATE: &str = "follower.replication.throttled.rate";
/// Bytes per second that a broker copies between its log directories.
pub const MOVE_RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";

/// Rows of [`settings::SETTINGS`] that change at any time.
const OF_THE_TABLE: &[&str] = &[
    admin::INTERVAL.name,
    admin::BALANCE.name,
    admin::MOVES.name,
    admin::FILL.name,
    admin::THRESHOLD.name,
    admin::THROTTLE.name,
    "log.cleaner.backoff.ms",
    "log.cleaner.dedupe.buffer.size",
    "log.cleaner.threads",
    connections::MAX.name,
    connections::OVERRIDES.name,
    connections::PER_IP.name,
    connections::RATE.name,
    "producer.id.expiration.ms",
    tiering::COPIERS.name,
    tiering::COPY_RATE.name,
    tiering::FETCH_RATE.name,
    tiering::LOOKUP_TIMEOUT.name,
    tiering::FETCH_WAIT.name,
    tiering::READERS.name,
    tiering::READ_ONLY.name,
    tiering::UPLOAD_INTERVAL.name,
];

/// The controller uses these settings, so they must be the same on all brokers.
const SAME_ON_ALL: [&str; 3] =
    ["log.flush.interval.messages", "min.insync.replicas", "unclean.leader.election.enable"];

const INT_MAX: i64 = i32::MAX as i64;

const fn only_here(
    name: &'static str,
    values: Values,
    default: &'static str,
    unit: &'static str,
    sentence: &'static str,
) -> Setting {
    let apply = match values {
        Values::Number(..) => Apply::Number(|_, _| ()),
        Values::Flag => Apply::Flag(|_, _| ()),
        Values::Text | Values::List => Apply::Text(|_, _| Ok(())),
    };
    Setting { name, alias: None, values, default, unit, sentence, apply }
}

/// A Kafka setting that is accepted but has no effect.
const fn unused(name: &'static str, values: Values) -> Setting {
    only_here(name, values, "", "", "Has no effect here.")
}

/// Settings that can only be set dynamically, and Kafka settings that have no effect.
static ONLY_HERE: &[Setting] = &[
    unused("background.threads", Values::Number(1, INT_MAX)),
    Setting {
        apply: Apply::Text(|_, text| match text {
            "" | "*" => Ok(()),
            _ => Err("only a whole broker can be cordoned, with the value *".into()),
        }),
        ..only_here(
            CORDONED,
            Values::List,
            "",
            "",
            "With *, this broker gets new partitions only where the others are too few (KIP-1066).",
        )
    },
    only_here(
        DRAINED_ORDERS,
        Values::Text,
        "",
        "",
        "Written by `ringbolt cluster drain`: the replica orders that its `--undo` restores.",
    ),
    unused("follower.fetch.last.tiered.offset.enable", Values::Flag),
    only_here(
        FOLLOWER_RATE,
        Values::Number(0, i64::MAX),
        "9223372036854775807",
        "bytes per second",
        "How fast this broker's throttled replicas follow their leaders.",
    ),
    unused("group.consumer.assignor.offload.enable", Values::Flag),
    unused("group.coordinator.cached.buffer.max.bytes", Values::Number(1, INT_MAX)),
    only_here(
        LEADER_RATE,
        Values::Number(0, i64::MAX),
        "9223372036854775807",
        "bytes per second",
        "How fast this broker sends to throttled replicas of the partitions that it leads.",
    ),
    unused("log.cleaner.io.buffer.load.factor", Values::Text),
    unused("log.cleaner.io.buffer.size", Values::Number(0, INT_MAX)),
    unused("log.cleaner.io.max.bytes.per.second", Values::Text),
    unused("metric.reporters", Values::List),
    unused("num.io.threads", Values::Number(1, INT_MAX)),
    unused("num.network.threads", Values::Number(1, INT_MAX)),
    unused("num.recovery.threads.per.data.dir", Values::Number(1, INT_MAX)),
    unused("num.replica.fetchers", Values::Number(1, INT_MAX)),
    unused("remote.log.index.file.cache.total.size.bytes", Values::Number(1, i64::MAX)),
    unused("remote.log.manager.expiration.thread.pool.size", Values::Number(1, INT_MAX)),
    unused("remote.log.manager.follower.thread.pool.size", Values::Number(1, INT_MAX)),
    only_here(
        MOVE_RATE,
        Values::Number(0, i64::MAX),
        "9223372036854775807",
        "bytes per second",
        "How fast this broker copies partitions between its log directories.",
    ),
    unused("transaction.partition.verification.enable", Values::Flag),
];

/// The row of a dynamic setting. Topic settings have their rows in [`super::log`].
pub fn row(name: &str) -> Option<&'static Setting> {
    let of_the_table = || settings::find(name).filter(|_| OF_THE_TABLE.contains(&name));
    ONLY_HERE.iter().find(|row| row.name == name).or_else(of_the_table)
}

/// The type of a setting that changes while a broker runs; `None`: it is fixed. Of several names for
/// one topic setting (`log.retention.ms`, `.minutes`, `.hours`) only the most exact one changes.
pub fn kind(name: &str) -> Option<Kind> {
    let exact = |property: &log::Property| property.setting.synonyms[0].name == name;
    let of_topics = || log::find(name).filter(exact).map(|property| property.setting.kind);
    let of_stores = || security::stores::split(name).map(|_| Kind::String);
    row(name).map(|row| row.values.kind()).or_else(of_topics).or_else(of_stores)
}

/// Whether a setting must be the same on all brokers.
pub fn is_same_on_all(name: &str) -> bool {
    SAME_ON_ALL.contains(&name)
}

/// Validates `text` as the value of a dynamic setting.
pub fn check(name: &str, text: &str) -> Result<(), String> {
    match row(name) {
        Some(row) => row.apply(&mut BrokerConfig::default(), text),
        None if security::stores::split(name).is_some() => Ok(()),
        None => LogOverrides::from_broker([(name, text)]).map(drop).map_err(|e| e.to_string()),
    }
}

/// The effective settings of a running broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Dynamic {
    /// The dynamic values for this broker.
    pub own: Overrides,
    /// The dynamic values for all brokers.
    pub all: Overrides,
    /// Broker-wide values of topic settings.
    pub log: LogOverrides,
    /// Limits of the engine of each shard.
    pub limits: EngineLimits,
    /// Limits on connections.
    pub connections: ConnectionLimits,
}

impl Dynamic {
    /// The effective settings of a broker that was started with `log`, `limits` and `connections`.
    pub fn new(
        log: &LogOverrides,
        limits: &EngineLimits,
        connections: &ConnectionLimits,
        own: Overrides,
        all: Overrides,
    ) -> Self {
        let mut config = BrokerConfig {
            engine: *limits,
            connections: connections.clone(),
            ..BrokerConfig::default()
        };
        let mut log = log.clone();
        for (name, text) in all.iter().filter(|(name, _)| !own.contains_key(*name)).chain(&own) {
            let applied = match row(name) {
                Some(row) => row.apply(&mut config, text),
                None if security::stores::split(name).is_some() => Ok(()),
                None => log.apply_broker(name, text).map_err(|error| error.to_string()),
            };
            if let Err(error) = applied {
                tracing::warn!(name, error, "a dynamic setting of the cluster is ignored");
            }
        }
        config.connections.keep_open(connections);
        // Each change was valid, but together they let nobody in.
        if let Err(error) = config.connections.check() {
            tracing::warn!(error, "the dynamic limits on connections are ignored");
            config.connections = connections.clone();
        }
        Dynamic { own, all, log, limits: config.engine, connections: config.connections }
    }

    /// A setting's dynamic value, if any.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.own.get(name).map(String::as_str).or_else(|| self.of_all(name))
    }

    /// A setting's dynamic value for all brokers, if any.
    pub fn of_all(&self, name: &str) -> Option<&str> {
        self.all.get(name).map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(all: &[(&str, &str)]) -> Overrides {
        all.iter().map(|(name, text)| (name.to_string(), text.to_string())).collect()
    }

    #[test]
    fn every_row_is_sound_and_fixed_settings_are_fixed() {
        for setting in ONLY_HERE {
            assert!(kind(setting.name).is_some() && settings::find(setting.name).is_none());
            assert!(check(setting.name, setting.default).is_ok() || setting.default.is_empty());
        }
        assert_eq!(check("background.threads", "1"), Ok(()));
        assert!(check("background.threads", "0").is_err());
        assert!(check("log.retention.ms", "-2").is_err());
        for name in ["log.retention.hours", "node.id", "log.dirs", "listeners", "no.such.thing"] {
            assert_eq!(kind(name), None, "{name}");
        }
        for name in OF_THE_TABLE.iter().chain(&SAME_ON_ALL) {
            assert!(kind(name).is_some(), "{name}");
        }
    }

    #[test]
    fn dynamic_connection_limits_count_before_static_ones() {
        let mut started = BrokerConfig::default();
        connections::MAX.apply(&mut started, "9").unwrap();
        connections::PER_IP.apply(&mut started, "0").unwrap();
        assert!(started.connections.check().is_err() && started.connections.rate.is_none());
        let own = given(&[(connections::OVERRIDES.name, "10.0.0.1:2, [::1]:3")]);
        let all = given(&[(connections::PER_IP.name, "5"), (connections::RATE.name, "0")]);
        let BrokerConfig { log, engine, connections, .. } = &started;
        let limits = Dynamic::new(log, engine, connections, own, all).connections;
        let of = ["::ffff:10.0.0.1", "::1", "::2"].map(|ip| limits.max_of(ip.parse().unwrap()));
        assert_eq!((limits.max, limits.rate, of), (9, Some(1.0), [2, 3, 5]));
        assert!(check(connections::OVERRIDES.name, "localhost:1").is_err());
    }

    #[test]
    fn dynamic_connection_limits_leave_a_way_in() {
        let gets_in = |file, overrides| {
            let mut started = BrokerConfig::default();
            connections::OVERRIDES.apply(&mut started, file).unwrap();
            let all = [(connections::PER_IP.name, "0"), (connections::OVERRIDES.name, overrides)];
            let BrokerConfig { log, engine, connections, .. } = &started;
            let limits = Dynamic::new(log, engine, connections, given(&[]), given(&all));
            limits.connections.max_of("10.0.0.1".parse().unwrap()) > 0
        };
        assert!(gets_in("", "10.0.0.2:0"), "limits that let nobody in are ignored");
        assert!(!gets_in("", "10.0.0.2:1"));
        assert!(gets_in("10.0.0.1:1", "10.0.0.2:1") && gets_in("10.0.0.1:1", "10.0.0.1:0,[::2]:1"));
    }

    #[test]
    fn no_dynamic_limit_locks_everybody_out() {
        let BrokerConfig { log, engine, connections, .. } = &BrokerConfig::default();
        for name in [connections::MAX.name, connections::PER_IP.name] {
            let stored = Dynamic::new(log, engine, connections, given(&[]), given(&[(name, "0")]));
            assert_eq!(stored.connections, *connections, "{name}");
        }
        assert!(check(connections::MAX.name, "0").is_err());
        assert_eq!(check(connections::MAX.name, "1"), Ok(()));
    }

    #[test]
    fn what_the_broker_was_given_counts_before_what_all_were() {
        let mut started = LogOverrides::from_broker([("log.retention.hours", "1")]).unwrap();
        let all = given(&[("log.retention.ms", "7"), ("message.max.bytes", "100")]);
        let own = given(&[("log.retention.ms", "5"), ("log.cleaner.backoff.ms", "9")]);
        let limits = EngineLimits::default();
        let both = Dynamic::new(&started, &limits, &Default::default(), own, all.clone());
        assert_eq!(both.log.text("retention.ms").as_deref(), Some("5"));
        assert_eq!(both.log.text("max.message.bytes").as_deref(), Some("100"));
        assert_eq!(both.limits, EngineLimits { compaction_check_ms: 9, ..limits });
        let one = Dynamic::new(&started, &limits, &Default::default(), Overrides::new(), all);
        assert_eq!(one.log.text("retention.ms").as_deref(), Some("7"));
        let none = Dynamic::new(
            &started,
            &limits,
            &Default::default(),
            Overrides::new(),
            Overrides::new(),
        );
        assert_eq!(none.log, started);
        started.clear("retention.ms").unwrap();
        assert_ne!(none.log, started);
    }
}
