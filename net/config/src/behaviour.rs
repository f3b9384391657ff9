//! Settings by which a Kafka set-up asks for a behaviour, and those that say how settings are read.

use super::BrokerConfig;
use super::dynamic::Dynamic;
use super::settings::{Apply, Setting, Values, row};

/// `log.cleaner.enable` and `log.cleaner.threads`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanerConfig {
    /// Whether the topics of clients are compacted. Internal topics always are.
    pub is_enabled: bool,
    /// Most shards that compact the topics of clients at the same time.
    pub threads: usize,
}

impl Default for CleanerConfig {
    fn default() -> CleanerConfig {
        CleanerConfig { is_enabled: true, threads: 1 }
    }
}

impl CleanerConfig {
    /// How many shards may compact the topics of clients at the same time, under these dynamic settings.
    pub fn concurrency(&self, dynamic: &Dynamic) -> usize {
        let threads = dynamic.text(CLEANER_THREADS.name).and_then(|text| text.trim().parse().ok());
        if self.is_enabled { threads.unwrap_or(self.threads) } else { 0 }
    }
}

pub(super) const KAFKA_VARIABLES: Setting = row(
    "kafka.variables",
    Values::Flag,
    "false",
    "",
    "Whether KAFKA_*, KAFKA_CFG_* and CLUSTER_ID count as settings, as in Kafka's container images.",
    // It is read before all others: see `Layers::wants_kafka_variables`.
    Apply::Flag(|_, _| ()),
);

pub(super) const PROVIDERS: Setting = row(
    "config.providers",
    Values::List,
    "",
    "",
    "Aliases for ${ALIAS:…} in values; config.providers.ALIAS.class names the provider of each.",
    Apply::Together,
);

/// Its row has to follow that of the interval, which turns the rebalance on.
pub(super) const AUTO_REBALANCE: Setting = row(
    "auto.leader.rebalance.enable",
    Values::Flag,
    "true",
    "",
    "Whether partitions go back to their preferred leaders by themselves.",
    Apply::Flag(|config, on| {
        config.topics.leader_rebalance = config.topics.leader_rebalance.filter(|_| on);
    }),
);

pub(super) const METADATA_DIR: Setting = row(
    "metadata.log.dir",
    Values::Text,
    "",
    "",
    "Where a controller stores the metadata; default: the log directory that has it, or else the first.",
    Apply::Text(|config, text| {
        config.metadata_dir = (!text.is_empty()).then(|| text.into());
        Ok(())
    }),
);

pub(super) const REPLICA_SELECTOR: Setting = row(
    "replica.selector.class",
    Values::Text,
    "",
    "",
    "RackAwareReplicaSelector sends consumers to an in-sync replica in their client.rack.",
    Apply::Text(replica_selector),
);

pub(super) const CLEANER_ENABLE: Setting = row(
    "log.cleaner.enable",
    Values::Flag,
    "true",
    "",
    "Whether topics with cleanup.policy=compact are compacted; internal topics always are.",
    Apply::Flag(|config, on| config.cleaner.is_enabled = on),
);

pub(super) const CLEANER_THREADS: Setting = row(
    "log.cleaner.threads",
    Values::Number(0, i32::MAX as i64),
    "1",
    "shards",
    "Most shards that compact the topics of clients at a time; they share the memory for keys.",
    Apply::Number(|config, n| config.cleaner.threads = n as usize),
);

fn replica_selector(config: &mut BrokerConfig, class: &str) -> Result<(), String> {
    const PACKAGE: &str = "org.apache.kafka.common.replica.";
    config.prefers_rack = match class.strip_prefix(PACKAGE).unwrap_or(class) {
        "" => false,
        "RackAwareReplicaSelector" => true,
        _ => {
            return Err(format!(
                "this broker runs no Java; only {PACKAGE}RackAwareReplicaSelector is built in"
            ));
        }
    };
    Ok(())
}
