//! Finds settings that are valid, but keep a node from starting on this machine.

use net::config::BrokerConfig;

use super::{Finding, Level, Machine, Probes};

/// Returns only dangers.
pub(super) fn examine(machine: &Machine, config: &BrokerConfig, probes: &Probes) -> Vec<Finding> {
    let foreign = probes.foreign_hosts.iter().map(|host| {
        Finding::new("listeners", Level::Danger, format!("{host} is no address of this machine."))
            .remedy("ip -brief address    # put one of these into listeners")
    });
    let cluster = config.cluster.as_ref().map(|cluster| ("cluster.id", cluster.id.clone()));
    let ids = cluster.into_iter().chain([("node.id", config.node_id.to_string())]);
    let wrong = ids.filter_map(|(name, set)| {
        let dir = &probes.dirs.first()?.named;
        let kept = machine.field(dir.join("meta.properties"), &format!("{name}="));
        let text = format!("{} has run with {name}={kept}, not {set}.", dir.display());
        let remedy =
            format!("Set {name}={kept}. Or, to start empty, stop the node and move log.dirs away.");
        (!kept.is_empty() && kept != set)
            .then(|| Finding::new("identity", Level::Danger, text).remedy(remedy))
    });
    foreign.chain(wrong).collect()
}
