//! `ringbolt cluster status`: brokers, disks, the quorum, and where it hurts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::admin::{
    Each, Error, Finding, Healing, Severity, Snapshot, TierBytes, fails_check, health_with,
    is_late_dir, slower_than, unexamined,
};
use config::units::{bytes, count, duration, plural};
use serde_json::{Value, json};

use super::output::{list, or_dash, progress, table};
use super::{Connection, Exit, Outcome};

/// Most findings in the output for people.
const FINDINGS_MAX: usize = 20;

pub(super) fn run(connection: &Connection, check: bool) -> Outcome {
    let mut admin = connection.admin()?;
    let snapshot = progress("Asking the brokers", |_| admin.snapshot(None))?;
    let healing = admin.healing(&snapshot.cluster);
    let (cluster, found) = (&snapshot.cluster, health_with(&snapshot, &healing));
    let partitions = || snapshot.topics.iter().flat_map(|topic| &topic.partitions);
    let (mut brokers, mut broker_rows, mut dir_rows) = (Vec::new(), Vec::new(), Vec::new());
    let mut hidden = None;
    for broker in &cluster.brokers {
        let (id, told) = (broker.id, snapshot.dirs.get(&broker.id));
        let leaders = partitions().filter(|it| it.leader == Some(id)).count();
        let replicas = partitions().filter(|it| it.replicas.contains(&id));
        let behind = replicas.clone().filter(|it| !it.isr.contains(&id)).count();
        let replicas = replicas.count();
        let state = match told {
            _ if broker.fenced => "down",
            Some(Err(Error::Unreached(_))) => "unreachable",
            _ if snapshot.is_drained(id) => "drained",
            _ => "up",
        };
        hidden = hidden.or(told.and_then(|it| it.as_ref().err()?.code()));
        let (mut dirs, troubles) = (Vec::new(), healing.get(&id).and_then(|it| it.as_ref().ok()));
        for dir in told.into_iter().flatten().flatten() {
            let progress = troubles.and_then(|it| it.dirs.iter().find(|it| it.path == dir.path));
            let states = [
                (dir.offline, "offline"),
                (progress.is_some_and(|it| it.is_stalled()), "stalled"),
                (dir.is_full(), "full"),
                (dir.cordoned, "cordoned"),
                (progress.is_some_and(|it| slower_than(&healing, it).is_some()), "slow"),
                (progress.is_some_and(|it| is_late_dir(&healing, id, it.late_percent)), "slow"),
                (progress.is_some_and(|it| it.state != "healthy"), "recovering"),
            ];
            let state = states.iter().find(|it| it.0).map_or("ok", |it| it.1);
            dirs.push(json!({
                "path": dir.path, "state": state, "replicas": dir.replicas.len(), "bytes": dir.bytes(),
                "usable_bytes": dir.usable_bytes, "total_bytes": dir.total_bytes,
                "other_bytes": dir.other_bytes(), "probe_us": progress.and_then(|it| it.probe_us),
                "scrubbed_at_ms": progress.and_then(|it| it.scrubbed_at_ms),
            }));
            let used = or_dash(dir.used_percent().map(|it| format!("{it}%")));
            dir_rows.push([
                id.to_string(),
                dir.path.clone(),
                state.into(),
                count(dir.replicas.len()),
                bytes(dir.bytes()),
                or_dash(dir.other_bytes().map(bytes)),
                or_dash(dir.usable_bytes.map(bytes)),
                used,
            ]);
        }
        brokers.push(json!({
            "id": id, "address": broker.address, "rack": broker.rack, "state": state,
            "leaders": leaders, "replicas": replicas, "out_of_sync": behind, "dirs": dirs,
            "repairs": troubles.map(|it| it.repairs),
            "version": troubles.map(|it| &it.version), "commit": troubles.map(|it| &it.commit),
        }));
        broker_rows.push([
            id.to_string(),
            broker.address.clone(),
            or_dash(broker.rack.as_ref()),
            state.into(),
            count(leaders),
            count(replicas),
            count(behind),
            or_dash(troubles.map(|it| format!("{} ({})", it.version, it.commit))),
        ]);
    }
    let (topics, partitions) = (snapshot.topics.len(), partitions().count());
    let internal = match snapshot.topics.iter().filter(|topic| topic.internal).count() {
        0 => String::new(),
        some => format!(" ({some} internal)"),
    };
    let mut head = format!(
        "Cluster {}: {}, {}{internal}, {}.",
        cluster.id,
        plural(brokers.len(), "broker"),
        plural(topics, "topic"),
        plural(partitions, "partition")
    );
    if let Some(quorum) = &snapshot.quorum {
        head.extend(quorum.leader.map(|id| format!(" Controller {id} is active.")));
        if quorum.voters.len() > 1 {
            head += &format!(" Voters: {}.", list(quorum.voters.iter().map(|it| it.id)));
        }
    }
    if !snapshot.reassignments.is_empty() {
        head += &format!(" Moving: {}.", plural(snapshot.reassignments.len(), "partition"));
    }
    for id in cluster.brokers.iter().map(|it| it.id).filter(|id| snapshot.is_drained(*id)) {
        head += &format!("\nBroker {id} is drained, until `ringbolt cluster drain {id} --undo`.");
    }
    let tiers = TierBytes::sum(&healing, None);
    head.extend(tiers.map(|it| format!("\n{}", self::tiers(it, &snapshot, &healing))));
    let is_up = |id: &i32| snapshot.dirs.get(id).is_some_and(Result::is_ok);
    let untold =
        Vec::from_iter(healing.iter().filter(|(id, it)| it.is_err() && is_up(id)).map(|it| it.0));
    if !untold.is_empty() {
        head += &format!(
            "\nThese brokers were not examined for stalled disks and damage: {}.",
            list(untold)
        );
    }
    let unexamined = unexamined(&healing);
    if !unexamined.is_empty() {
        head += &format!(
            "\nThese brokers cannot look for lost records, unused copies, hanging transactions and \
             expiring certificates: {}.",
            list(&unexamined)
        );
    }
    let (controllers, controller_table) = controllers(&snapshot, &healing);
    let mut text = vec![
        head,
        table(
            [
                ">BROKER",
                "ADDRESS",
                "RACK",
                "STATE",
                ">LEADERS",
                ">REPLICAS",
                ">OUT-OF-SYNC",
                "VERSION",
            ],
            broker_rows,
        ),
        match hidden {
            Some(code) => format!("The disks were not examined ({code})."),
            None => table(
                [">BROKER", "DIRECTORY", "STATE", ">REPLICAS", ">LOGS", ">OTHER", ">FREE", ">USED"],
                dir_rows,
            ),
        },
        match found.is_empty() && !unexamined.is_empty() {
            true => "No problems found in what could be checked.".into(),
            false => findings(&found),
        },
    ];
    text.splice(2..2, controller_table);
    let value = json!({
        "id": cluster.id, "topics": topics, "partitions": partitions, "brokers": brokers,
        "quorum": snapshot.quorum, "reassignments": snapshot.reassignments, "findings": found,
        "tiers": tiers, "controllers": controllers, "unexamined": unexamined,
    });
    connection.show(&value, text.join("\n\n"))?;
    if check && fails_check(&found) { Err(Exit(1).into()) } else { Ok(()) }
}

/// The voters that are no brokers, for programs and, if there are any, for people.
fn controllers(snapshot: &Snapshot, healing: &Each<i32, Healing>) -> (Vec<Value>, Option<String>) {
    let voters = snapshot.quorum.iter().flat_map(|it| &it.voters).map(|it| it.id);
    let ids = Vec::from_iter(voters.filter(|id| snapshot.cluster.broker(*id).is_none()));
    let told = healing.values().flatten().flat_map(|it| &it.controllers);
    let releases = BTreeMap::from_iter(told.map(|(id, it)| (*id, &it.release)));
    let values = ids.iter().map(|id| {
        let (version, commit) = releases.get(id).map(|it| (&it.version, &it.commit)).unzip();
        json!({ "id": id, "version": version, "commit": commit })
    });
    let rows = ids.iter().map(|id| {
        let release = releases.get(id).map(|it| format!("{} ({})", it.version, it.commit));
        [id.to_string(), or_dash(release)]
    });
    (values.collect(), (!ids.is_empty()).then(|| table([">CONTROLLER", "VERSION"], rows)))
}

/// The bytes of one copy by tier, for people.
pub(super) fn tiers(it: TierBytes, snapshot: &Snapshot, healing: &Each<i32, Healing>) -> String {
    let mut partitions = snapshot.topics.iter().flat_map(|topic| &topic.partitions);
    let is_whole = partitions
        .all(|it| it.leader.is_some_and(|id| healing.get(&id).is_some_and(Result::is_ok)));
    let waiting = match it.waiting_bytes {
        0 => "nothing waits for upload".into(),
        some => {
            let age = duration(Duration::from_millis(it.waited_ms));
            format!("{} wait for upload, the oldest for {age}", bytes(some))
        }
    };
    format!(
        "Tiered storage: {} local, {} remote; {waiting}.{}",
        bytes(it.local_bytes),
        bytes(it.remote_bytes),
        if is_whole { "" } else { " Partitions whose leader does not answer are left out." }
    )
}

/// The findings for people, with the way to the runbook.
pub(super) fn findings(found: &[Finding]) -> String {
    if found.is_empty() {
        return "No problems found.".into();
    }
    let mut lines = Vec::new();
    for finding in found.iter().take(FINDINGS_MAX) {
        lines.push(match finding.severity {
            Severity::Critical => format!("CRITICAL  {}", finding.text),
            Severity::Warning => format!("warning   {}", finding.text),
        });
        lines.extend(finding.command.as_ref().map(|it| format!("          To end it: {it}")));
    }
    if found.len() > FINDINGS_MAX {
        lines.push(format!("… and {} more; --format json lists all.", found.len() - FINDINGS_MAX));
    }
    let mut seen = BTreeSet::new();
    let incidents = found.iter().map(|it| it.incident).filter(|it| seen.insert(*it));
    lines.extend(incidents.map(|it| format!("See `ringbolt help incidents {it}`.")));
    lines.join("\n")
}
