//! The metrics about links. A cluster without links has none of their series.

use config::units;
use coordinator::cluster::links::MirrorState;
use net::metrics::links::Progress;

use crate::metrics::row::{Alert, Metric, PLAIN};
use crate::metrics::snapshot::Snapshot;

/// For each link, a figure over the mirror partitions that this broker leads.
fn by_link<T>(node: &Snapshot, figure: impl Fn(&[Progress]) -> Option<T>) -> Vec<(String, T)> {
    let image = node.metrics.image();
    let links = image.cluster().links();
    let of_link = |name: &String| {
        let all = node.metrics.links.progress();
        let led =
            all.iter().filter(|(id, _)| links.mirror(id.topic).is_some_and(|it| it.link == *name));
        let led = Vec::from_iter(led.map(|(_, progress)| progress.clone()));
        drop(all);
        Some((name.clone(), figure(&led)?))
    };
    links.iter().filter_map(|(name, _)| of_link(name)).collect()
}

fn lag(led: &[Progress]) -> i64 {
    led.iter().filter_map(Progress::lag).fold(0, i64::saturating_add)
}

/// The links of this broker's cluster.
pub(super) const LINKS: &[Metric] = &[
    Metric {
        name: "ringbolt_link_lag_records",
        labels: &["link"],
        help: "Offsets that the source has and the led mirror partitions lack, as last heard.",
        read: |node, out| out.each(by_link(node, |led| Some(lag(led)))),
        ..PLAIN
    },
    Metric {
        name: "ringbolt_link_lag_seconds",
        labels: &["link"],
        help: "Time since all led mirror partitions last had everything of the source.",
        read: |node, out| {
            let oldest = |led: &[Progress]| led.iter().map(|it| it.synced_ms).min();
            out.each(by_link(node, |led| Some((units::now() - oldest(led)?).max(0) as f64 / 1e3)))
        },
        ..PLAIN
    },
    Metric {
        name: "ringbolt_link_remaining_seconds",
        labels: &["link"],
        help: "Time in which that lag would be gone at its recent pace; absent while it does not shrink.",
        read: |node, out| {
            out.each(by_link(node, |led| {
                let behind = led.iter().filter(|it| it.lag() > Some(0));
                let gain = behind.map(|it| it.gain).fold(0, i64::saturating_add);
                (gain > 0 || lag(led) == 0).then(|| lag(led) / gain.max(1))
            }))
        },
        ..PLAIN
    },
    Metric {
        name: "ringbolt_link_copied_bytes_total",
        labels: &["link"],
        help: "Bytes of the batches that this broker has copied from the source.",
        read: |node, out| {
            let image = node.metrics.image();
            out.each(
                image.cluster().links().iter().map(|(it, _)| (it, node.metrics.links.bytes(it))),
            )
        },
        ..PLAIN
    },
    Metric {
        name: "ringbolt_link_partitions_stalled",
        labels: &["link"],
        help: "Led mirror partitions that do not copy because of an error that may pass.",
        read: |node, out| {
            out.each(by_link(node, |led| {
                Some(led.iter().filter(|it| it.problem.is_some()).count())
            }))
        },
        alerts: &[Alert {
            name: "LinkStalled",
            query: "@ > 0",
            minutes: 5,
            is_critical: false,
            summary: "<instance> cannot copy for the link <link>; `ringbolt link status` says why.",
            incident: Some("stalled-link"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_link_mirrors_failed",
        labels: &["link"],
        help: "Mirror topics of the whole cluster that wait for an operator.",
        read: |node, out| {
            let image = node.metrics.image();
            let links = image.cluster().links();
            let failed = |link| {
                links.mirrors_of(link).filter(|(_, it)| it.state == MirrorState::Failed).count()
            };
            out.each(links.iter().map(|(name, _)| (name, failed(name))))
        },
        alerts: &[Alert {
            name: "MirrorFailed",
            query: "max by (link) (@) > 0",
            minutes: 1,
            is_critical: false,
            summary: "A mirror of the link <link> has failed; `ringbolt link status` says why.",
            incident: Some("stalled-link"),
        }],
        ..PLAIN
    },
];
