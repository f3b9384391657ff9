//! The first page: the findings, the cluster in figures, and the traffic of the cluster and of this broker.

use std::sync::PoisonError;
use std::time::Duration;

use client::admin::{Finding, LogDir, Result, Severity, TierBytes, health_with, unexamined};
use config::units;

use maud::{Markup, html};

use super::view::{Page, count, known, note, tile, url};
use super::{Visit, brokers, groups, runbook};

/// Most topics with one kind of finding that get a line each.
const TOPICS_MAX: usize = 2;

pub(super) fn page(visit: &mut Visit<'_>) -> Result<Page> {
    let (snapshot, console) = (visit.admin.snapshot(None)?, visit.console);
    let healing = visit.admin.healing(&snapshot.cluster);
    let found = health_with(&snapshot, &healing);
    let (all, is_down) = (snapshot.cluster.brokers.len(), |it: &&Finding| it.kind == "broker-down");
    let up = all.saturating_sub(found.iter().filter(is_down).count());
    let hurt = |kind| {
        found
            .iter()
            .filter(|it| it.kind.starts_with(kind))
            .map(|it| it.partitions.len())
            .sum::<usize>()
    };
    let unexamined = Vec::from_iter(unexamined(&healing).iter().map(i32::to_string));
    let tone = |is_so, tone| if is_so { tone } else { "" };
    let stored =
        snapshot.dirs.values().flatten().flatten().map(LogDir::bytes).reduce(u64::saturating_add);
    let traffic = {
        let traffic = console.traffic.lock().unwrap_or_else(PoisonError::into_inner);
        traffic.draw(
            &console.node.metrics,
            console.started.elapsed().as_millis() as i64,
            console.node.config.node_id.0,
        )
    };
    // The sampler has the node's rights. The visitor needs those to ask a broker for the same counts.
    let cluster_traffic = healing
        .values()
        .any(Result::is_ok)
        .then(|| console.cluster_traffic.lock().unwrap_or_else(PoisonError::into_inner).draw());
    let body = html! {
        #live {
            .title { h1 { "Overview" } small { "cluster " (snapshot.cluster.id) " · Ringbolt " (crate::version::LONG) } }
            .notes {
                (findings(&found))
                @if !unexamined.is_empty() {
                    (note("warn", "Not examined.", format!(
                        "These brokers cannot look for lost records, unused copies, hanging transactions and expiring certificates: {}.",
                        unexamined.join(", ")
                    )))
                } @else if found.is_empty() {
                    (note("ok", "Healthy.", "All brokers serve, all replicas are in sync, and all disks have room."))
                }
            }
            dl.tiles {
                (tile("Brokers up", tone(up < all, "bad"), format!("{up} of {all}")))
                (tile("Topics", "", count(snapshot.topics.len())))
                (tile("Partitions", "", count(snapshot.topics.iter().map(|it| it.partitions.len()).sum::<usize>())))
                (tile("Out of sync", tone(hurt("under-") > 0, "warn"), count(hurt("under-"))))
                (tile("Offline", tone(hurt("offline") > 0, "bad"), count(hurt("offline"))))
                (tile("Stored", "", known(stored.map(units::bytes))))
            }
            (tiers(TierBytes::sum(&healing, None)))
            @if let Some(charts) = cluster_traffic { (charts) }
            .columns.halves {
                section { h2 { "Brokers" small { a href="/brokers" { "Disks and quorum" } } } (brokers::summary(&snapshot)) }
                section { h2 { "Groups with most lag" small { a href="/groups" { "All groups" } } } (groups::summary(visit)) }
            }
            (traffic)
        }
    };
    Ok(Page {
        title: found.first().map_or("Overview".into(), |it| format!("⚠ {}", it.text)), body
    })
}

/// The bytes of one copy by tier; nothing without tiered partitions.
pub(super) fn tiers(all: Option<TierBytes>) -> Markup {
    html! { @if let Some(it) = all {
        @let waited = (it.waiting_bytes > 0).then(|| Duration::from_millis(it.waited_ms));
        dl.tiles {
            (tile("Local tier", "", units::bytes(it.local_bytes)))
            (tile("In the bucket", "", units::bytes(it.remote_bytes)))
            (tile("Waiting for upload", "", units::bytes(it.waiting_bytes)))
            (tile("Oldest wait", "", known(waited.map(units::duration))))
        }
    } }
}

/// The colour of a finding.
pub(super) fn tone(finding: &Finding) -> &'static str {
    if finding.severity == Severity::Critical { "bad" } else { "warn" }
}

/// Each finding with links to its subject and its runbook. Many topics with the same trouble share a line.
pub(super) fn findings(found: &[Finding]) -> Markup {
    let mut told = Vec::new();
    let lines = found.iter().filter_map(|it| {
        if told.contains(&it.kind) {
            return None;
        }
        let alike = found.iter().filter(|other| other.kind == it.kind).count();
        let (more, to) = match (&it.topic, it.broker) {
            (Some(_), _) if alike > TOPICS_MAX => {
                told.push(it.kind);
                (
                    format!(" {} more topics have the same trouble.", count(alike - 1)),
                    "/topics".into(),
                )
            }
            (Some(topic), _) => (String::new(), url("/topics/partitions", &[("name", topic)])),
            (_, Some(id)) if it.kind.starts_with("dir-") => {
                (String::new(), format!("/brokers/replicas?name={id}"))
            }
            _ => (String::new(), "/brokers".into()),
        };
        Some(html! {
            .note.(tone(it)) {
                span {
                    b { (format!("{:?}", it.severity)) } " " (it.text) (more)
                    @if let Some(command) = &it.command { br; "To end it: " code { (command) } }
                }
                a href=(to) { "Details" }
                a href={ "/runbook#" (it.incident) } { "Runbook: " (runbook::title(it.incident)) }
            }
        })
    });
    html! { @for line in lines { (line) } }
}
