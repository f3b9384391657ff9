//! The resource that was full at each peak. A peak at which none of the measured ones was full has no known limit.

use std::collections::BTreeMap;

use super::words::{list, modes};
use crate::acks::promise::label;
use crate::recording::{Point, Recording, SystemFacts, WorkerTurn};
use crate::summary::{Cell, device_limit};
use crate::tables::{bounds, find};

/// A resource counts as full from this share of its capacity.
const FULL: f64 = 0.85;
/// A quota is the limit if it has taken this part of the requests' time in the brokers.
const THROTTLED_SHARE_MIN: f64 = 0.25;
/// A peak further above a disk's own speed went to the page cache, so the disk did not hold it back.
const DISK_SHARE_MAX: f64 = 1.2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Resource {
    Quota,
    OtherPrograms,
    LoadGenerator,
    Disks,
    BrokersNetwork,
    LoadNetwork,
    Shards,
    SharedCores,
}

impl Resource {
    fn name(self) -> &'static str {
        match self {
            Resource::Quota => "a quota",
            Resource::OtherPrograms => {
                "an unknown resource, since other programs kept the load's machine busy"
            }
            Resource::LoadGenerator => "the load generator's CPU time",
            Resource::Disks => "the disks",
            Resource::BrokersNetwork => "the network between the brokers",
            Resource::LoadNetwork => "the network from the load hosts",
            Resource::Shards => "the CPU time of its shards",
            Resource::SharedCores => "the cores that it shares with the load generator",
        }
    }
}

/// The limits of all systems' peaks.
pub fn all(run: &Recording, cells: &[Cell<'_>]) -> String {
    let sentences =
        Vec::from_iter(run.systems.iter().flat_map(|system| of_system(run, cells, system)));
    if sentences.is_empty() {
        "The peak was not measured, so its limit is unknown. A workload measures it with producerRate: 0, or with --p99.".into()
    } else {
        sentences.join(" ")
    }
}

fn of_system(run: &Recording, cells: &[Cell<'_>], system: &SystemFacts) -> Vec<String> {
    let (mut limited, mut unknown) = (BTreeMap::<Resource, Vec<&str>>::new(), Vec::new());
    let mut measured = Vec::new();
    for promise in run.promises_by_strength() {
        let Some(cell) = find(cells, &system.name, &promise.name, Point::Max) else { continue };
        let shares = shares(run, system, cell);
        match fullest(cell, &shares) {
            Some(resource) => limited.entry(resource).or_default().push(label(&promise.name)),
            None => {
                unknown.push(label(&promise.name));
                measured.extend(shares.into_iter().map(|(resource, _)| resource));
            }
        }
    }
    let (name, count) = (&system.name, run.promises.len());
    let mut sentences = Vec::new();
    if !limited.is_empty() {
        let clauses = limited
            .iter()
            .map(|(resource, some)| format!("by {} ({})", resource.name(), modes(some, count)));
        sentences.push(format!(
            "The peak of {name} was limited {}.",
            Vec::from_iter(clauses).join("; ")
        ));
    }
    if limited.contains_key(&Resource::LoadGenerator) {
        sentences.push(format!("Where the load generator was saturated, {name} may be faster."));
    }
    if !unknown.is_empty() {
        let is_seen = |resources: [Resource; 2]| resources.iter().any(|it| measured.contains(it));
        let unseen = [
            ("the brokers' cores", is_seen([Resource::Shards, Resource::SharedCores])),
            ("the disks", measured.contains(&Resource::Disks)),
            (
                "the network",
                !system.is_running || is_seen([Resource::BrokersNetwork, Resource::LoadNetwork]),
            ),
        ];
        let unseen =
            list(unseen.into_iter().filter_map(|(name, is_seen)| (!is_seen).then_some(name)));
        let rest = match unseen.is_empty() {
            true => "so more requests in flight may raise it".into(),
            false => format!("and the load on {unseen} was not measured"),
        };
        sentences.push(format!(
            "The run does not show what limited the peak of {name} with {}: no measured resource was full, {rest}.",
            modes(&unknown, count)
        ));
    }
    sentences
}

/// The part of its requests' time for which the brokers say that a quota has delayed them.
fn throttled_share(cell: &Cell<'_>) -> f64 {
    let all = || cell.turns.iter().flat_map(|it| &it.composition).flat_map(|it| &it.micros);
    let throttled: u64 = all().filter(|(cause, _)| *cause == "quota").map(|(_, it)| it).sum();
    throttled as f64 / all().map(|(_, it)| it).sum::<u64>().max(1) as f64
}

/// The resource that limited a peak. A saturated load generator hides the limit of the system.
fn fullest(cell: &Cell<'_>, shares: &[(Resource, f64)]) -> Option<Resource> {
    if throttled_share(cell) >= THROTTLED_SHARE_MIN {
        return Some(Resource::Quota);
    }
    // Other programs may have taken only the time that the load has left.
    let hosts = cell.turns.iter().flat_map(|it| it.workers.iter().chain(&it.shared_machine));
    let is_crowded = hosts.clone().any(|it| it.machine.is_noisy())
        && !hosts.clone().any(WorkerTurn::has_saturated_thread);
    let unless_crowded = |resource| if is_crowded { Resource::OtherPrograms } else { resource };
    if !cell.saturated_hosts().is_empty() {
        return Some(unless_crowded(Resource::LoadGenerator));
    }
    let is_full = |(resource, share): &&(Resource, f64)| {
        *share >= FULL && (*resource != Resource::Disks || *share <= DISK_SHARE_MAX)
    };
    let (fullest, _) = *shares.iter().filter(is_full).max_by(|a, b| a.1.total_cmp(&b.1))?;
    Some(if fullest == Resource::SharedCores { unless_crowded(fullest) } else { fullest })
}

/// The used share of each resource whose capacity is known.
fn shares(run: &Recording, system: &SystemFacts, cell: &Cell<'_>) -> Vec<(Resource, f64)> {
    let requests = cell.rate().median / run.load.batch_records as f64;
    let bytes = requests * run.load.batch_bytes as f64;
    let [disks, brokers_network, load_network] =
        bounds(run, system, cell.consumed.count() > 0).map(|bound| Some(bytes / bound?));
    let own_disk = || {
        let written = bytes * cell.spread(|turn| turn.write_amplification)?.median;
        Some(written / device_limit(run.sweeps.first()?)?)
    };
    let shards = || {
        let count = system.shards? * system.layout.as_ref()?.brokers.len();
        Some(requests * cell.broker_micros()?.median / 1e6 / count as f64)
    };
    let cores = cell.spread(|turn| Some(turn.shared_machine.as_ref()?.machine.busy()));
    let all = [
        (Resource::Disks, disks.or_else(own_disk)),
        (Resource::BrokersNetwork, brokers_network),
        (Resource::LoadNetwork, load_network),
        (Resource::Shards, shards()),
        (Resource::SharedCores, cores.map(|it| it.median)),
    ];
    all.into_iter().filter_map(|(resource, share)| Some((resource, share?))).collect()
}
