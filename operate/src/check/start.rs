//! Finds settings that are valid, but keep a node from starting on this machine.

use config::BrokerConfig;
use net::process::checks::is_written_by_kafka;

use super::probes::Dir;
use super::{Finding, Level, Machine, Probes};

/// Returns only dangers.
pub(super) fn examine(machine: &Machine, config: &BrokerConfig, probes: &Probes) -> Vec<Finding> {
    let foreign = probes.foreign_hosts.iter().map(|host| {
        Finding::new("listeners", Level::Danger, format!("{host} is no address of this machine."))
            .remedy("ip -brief address    # put one of these into listeners")
    });
    let is_kafkas =
        |dir: &&Dir| is_written_by_kafka(&machine.read(dir.named.join("meta.properties")));
    let of_kafka = probes.dirs.iter().filter(is_kafkas).map(|dir| {
        let text =
            format!("{} holds Kafka's data, which Ringbolt cannot open.", dir.named.display());
        Finding::new("identity", Level::Danger, text)
            .remedy("Name an empty directory instead, and copy the records with MirrorMaker 2.")
    });
    let cluster = config.cluster.as_ref().map(|cluster| ("cluster.id", cluster.id.clone()));
    let ids = cluster.into_iter().chain([("node.id", config.node_id.to_string())]);
    let wrong = ids.filter_map(|(name, set)| {
        probes.dirs.iter().filter(|dir| !is_kafkas(dir)).find_map(|Dir { named: dir, .. }| {
            let kept = machine.field(dir.join("meta.properties"), &format!("{name}="));
            let text = format!("{} has run with {name}={kept}, not {set}.", dir.display());
            let remedy = format!(
                "Set {name}={kept}. Or, to start empty, stop the node and move log.dirs away."
            );
            (!kept.is_empty() && kept != set)
                .then(|| Finding::new("identity", Level::Danger, text).remedy(remedy))
        })
    });
    foreign.chain(of_kafka).chain(wrong).collect()
}
