//! Finds a cluster that has fewer voters or internal replicas than its settings ask for. Nothing fails
//! in such a cluster until one node does. Growth from one broker and an unfinished replacement leave it so.

use std::collections::BTreeMap;

use config::units::plural;
use coordinator::cluster::names::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};

use super::{Finding, Severity, Snapshot};
use crate::admin::{Admin, Resource, Topic};

const VOTERS: &str = "controller.quorum.voters";
const OFFSETS_FACTOR: &str = "offsets.topic.replication.factor";
const TRANSACTIONS_FACTOR: &str = "transaction.state.log.replication.factor";

/// Asks brokers for [`Snapshot::redundancy`]. Their files differ during a rolling restart, and the
/// lowest number counts.
pub(super) fn configured(admin: &mut Admin, brokers: &[Resource]) -> BTreeMap<String, usize> {
    let configs = admin.configs_of(brokers, Some(&[VOTERS, OFFSETS_FACTOR, TRANSACTIONS_FACTOR]));
    let mut lowest = BTreeMap::new();
    for config in configs.unwrap_or_default().into_values().flatten().flatten() {
        let text = config.value.unwrap_or_default();
        let count = match config.name.as_str() {
            VOTERS => text.matches('@').count(),
            _ => text.parse().unwrap_or(0),
        };
        if count > 0 {
            let known = lowest.entry(config.name).or_insert(count);
            *known = count.min(*known);
        }
    }
    lowest
}

pub(super) fn of_voters(snapshot: &Snapshot) -> Option<Finding> {
    let count = snapshot.quorum.as_ref()?.voters.len();
    let named = snapshot.redundancy.get(VOTERS).copied().unwrap_or(0);
    let (kind, state) = match count {
        0 => return None,
        _ if count < named => ("voters-missing", format!("but {VOTERS} names {named}")),
        _ if count.is_multiple_of(2) => {
            ("voters-even", format!("which survive no more failures than {}", count - 1))
        }
        _ => return None,
    };
    let text = format!("The quorum has {}, {state}.", plural(count, "voter"));
    Some(Finding::new(Severity::Warning, kind, "lost-quorum", text))
}

pub(super) fn of_topic(snapshot: &Snapshot, topic: &Topic) -> Option<Finding> {
    let setting = match topic.name.as_str() {
        OFFSETS_TOPIC => OFFSETS_FACTOR,
        TRANSACTIONS_TOPIC => TRANSACTIONS_FACTOR,
        _ => return None,
    };
    let factor = *snapshot.redundancy.get(setting)?;
    let possible = factor.min(snapshot.cluster.brokers.len());
    let short = topic.partitions.iter().filter(|it| it.replicas.len() < possible);
    let fewest = short.clone().map(|it| it.replicas.len()).min()?;
    let partitions = Vec::from_iter(short.map(|it| it.partition));
    let text = format!(
        "Topic {}: only {} for {} of {}, but {setting} is {factor}.",
        topic.name,
        plural(fewest, "replica"),
        partitions.len(),
        plural(topic.partitions.len(), "partition"),
    );
    let finding = Finding::new(Severity::Warning, "too-few-replicas", "lagging-replica", text);
    Some(Finding { partitions, ..finding })
}
