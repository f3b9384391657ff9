//! The metrics about quotas, throttles and certificates.

use net::metrics::Throttles;

use crate::metrics::row::Panel::Graph;
use crate::metrics::row::{Alert, Metric, PLAIN};

/// The limits that an operator has set on clients and replicas, and the node's own certificates.
pub(super) const ACCESS: &[Metric] = &[
    Metric {
        name: "ringbolt_quota_pauses_total",
        labels: &["quota"],
        help: "Responses that have asked a client to pause, because it is over a quota.",
        read: |node, out| {
            for (at, kind) in Throttles::KINDS.into_iter().enumerate() {
                out.put(&[kind.key()], node.metrics.sum(|shard| &shard.throttles.pauses[at]));
            }
        },
        panels: &[Graph("Throttled responses", "reqps", "sum by (quota) (rate(@{}[]))")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_quota_pause_seconds_total",
        labels: &["quota"],
        help: "The sum of the pauses that those responses have asked for.",
        read: |node, out| {
            for (at, kind) in Throttles::KINDS.into_iter().enumerate() {
                let micros = node.metrics.sum(|shard| &shard.throttles.pause_micros[at]);
                out.put(&[kind.key()], micros as f64 / 1e6);
            }
        },
        panels: &[Graph("Pauses per second", "s", "sum by (quota) (rate(@{}[]))")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_quota_held_seconds_total",
        help: "Time for which requests were held back, because their client had not paused.",
        read: |node, out| {
            out.one(node.metrics.sum(|shard| &shard.throttles.held_micros) as f64 / 1e6)
        },
        ..PLAIN
    },
    Metric {
        name: "ringbolt_throttled_replica_bytes_total",
        help: "Bytes sent to replicas that are under a replication throttle.",
        read: |node, out| out.one(node.metrics.sum(|shard| &shard.throttles.replica_bytes)),
        panels: &[Graph("Throttled replication", "binBps", "sum by (instance) (rate(@{}[]))")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_certificate_expiry_timestamp_seconds",
        labels: &["listener"],
        help: "The first expiry in the certificate chain that is in use, in seconds since 1970.",
        read: |node, out| out.each(&node.certificate_expiries),
        panels: &[Graph(
            "Time until a certificate expires",
            "s",
            "min by (instance) (@{}) - time()",
        )],
        alerts: &[Alert {
            name: "CertificateExpiring",
            query: "@ - time() < 14 * 86400",
            minutes: 10,
            is_critical: false,
            summary: "The certificate of <listener> on <instance> has less than 14 days left. Replace its file.",
            incident: Some("expiring-certificate"),
        }],
        ..PLAIN
    },
];
