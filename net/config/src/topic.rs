//! From a topic's overrides to the configuration of its logs.

use coordinator::cluster::tiers::is_tiered;
use coordinator::cluster::{Overrides, Topic};
use engine::config::{self, EngineLimits, LogConfig, LogOverrides};

/// A topic's overrides, typed. They were validated before the controller accepted them. An override
/// that this version no longer knows is logged and skipped.
pub fn overrides(topic: &Topic) -> LogOverrides {
    let mut overrides = LogOverrides::default();
    for (name, text) in &topic.overrides {
        // The type only says that such a list is there, and the list may be long.
        let text = if name.ends_with(".throttled.replicas") { "" } else { text };
        match config::parse(name, text) {
            Ok(change) => overrides.apply(change),
            Err(error) => tracing::warn!(topic = %topic.name, %error, "a setting is ignored"),
        }
    }
    overrides
}

/// The configuration of a topic's logs: the broker's defaults with the topic's overrides.
pub fn effective(topic: &Topic, broker: &LogOverrides, limits: &EngineLimits) -> LogConfig {
    // Groups and transactions go on in one half of the reserve, and the metadata in the other.
    let reserve_percent =
        if coordinator::cluster::names::is_internal(&topic.name) { 50 } else { 100 };
    let holds_decisions = &*topic.name == "__transaction_state";
    let config = config::effective(&overrides(topic), broker, limits);
    // A default in a broker's file may ask for it, and would drop tombstones whose records are in the bucket.
    let compacts = config.compacts && !is_tiered(&topic.overrides);
    LogConfig { reserve_percent, holds_decisions, compacts, ..config }
}

/// The values of the settings that a topic takes from its broker unless it overrides them.
pub fn defaults(broker: &LogOverrides) -> Overrides {
    let inherited = config::SETTINGS.iter().filter(|it| !it.synonyms.is_empty());
    inherited
        .map(|it| (it.name.into(), broker.text(it.name).unwrap_or(it.default.into())))
        .collect()
}

/// Whether a topic asks for compaction, and does not get it because it is tiered.
pub fn lacks_compaction(topic: &Topic, broker: &LogOverrides) -> bool {
    let policy =
        || topic.overrides.get("cleanup.policy").cloned().or_else(|| broker.text("cleanup.policy"));
    is_tiered(&topic.overrides) && policy().is_some_and(|it| it.contains("compact"))
}
