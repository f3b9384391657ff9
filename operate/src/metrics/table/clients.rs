//! The metrics about the work of clients.

use net::metrics::ACKS;

use crate::metrics::row::Panel::Graph;
use crate::metrics::row::{Alert, Metric, PLAIN};
use crate::metrics::text::Buckets::{Coarse, Fine};

/// Traffic by topic.
pub(super) const TOPICS: &[Metric] = &[
    Metric {
        name: "ringbolt_topic_produced_records_total",
        labels: &["topic"],
        help: "Records that producers have appended.",
        read: |node, out| out.each(node.by_topic(|it| it.counts[0])),
        panels: &[Graph("Records in, top topics", "cps", "topk(10, sum by (topic) (rate(@{}[])))")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_topic_produced_bytes_total",
        labels: &["topic"],
        help: "Bytes of the batches that producers have appended.",
        read: |node, out| out.each(node.by_topic(|it| it.counts[1])),
        panels: &[Graph(
            "Bytes in, top topics",
            "binBps",
            "topk(10, sum by (topic) (rate(@{}[])))",
        )],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_topic_fetched_bytes_total",
        labels: &["topic"],
        help: "Bytes of the batches sent to consumers.",
        read: |node, out| out.each(node.by_topic(|it| it.counts[2])),
        panels: &[Graph(
            "Bytes out, top topics",
            "binBps",
            "topk(10, sum by (topic) (rate(@{}[])))",
        )],
        ..PLAIN
    },
];

/// Requests and connections.
pub(super) const REQUESTS: &[Metric] = &[
    Metric {
        name: "ringbolt_produce_duration_seconds",
        labels: &["acks"],
        help: "Time from the last byte of a Produce until it is as durable as its acks ask.",
        read: |node, out| {
            for (acks, counted) in ACKS.iter().zip(node.metrics.produced()) {
                out.histogram(&[acks], &counted, Fine);
            }
        },
        panels: &[Graph(
            "Produce by acks, p99",
            "s",
            "histogram_quantile(0.99, sum by (le, acks) (rate(@_bucket{}[])))",
        )],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_request_duration_seconds",
        labels: &["api", "stage"],
        help: "Time of requests: receive, local (includes check and write), remote (until there \
               is a response; includes read and parked), send.",
        read: |node, out| {
            for ((api, stage), counted) in &node.requests {
                let buckets = if matches!(*api, "Produce" | "Fetch") { Fine } else { Coarse };
                out.histogram(&[api, stage.name()], counted, buckets);
            }
        },
        panels: &[
            Graph(
                "Produce by stage, p99",
                "s",
                r#"histogram_quantile(0.99, sum by (le, stage) (rate(@_bucket{api="Produce"}[])))"#,
            ),
            Graph(
                "Fetch by stage without waits, p99",
                "s",
                r#"histogram_quantile(0.99, sum by (le, stage) (rate(@_bucket{api="Fetch",stage!~"remote|parked"}[])))"#,
            ),
        ],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_produce_request_bytes_total",
        labels: &["acks"],
        help: "Bytes of Produce requests.",
        read: |node, out| {
            let bytes = |at: usize| node.metrics.sum(|shard| &shard.produced_bytes[at]);
            out.each(ACKS.iter().zip((0..).map(bytes)))
        },
        panels: &[Graph("Bytes in by acks", "binBps", "sum by (acks) (rate(@{}[]))")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_requests_total",
        labels: &["api"],
        help: "Requests of Kafka's protocol.",
        read: |node, out| out.each(node.request_counts()),
        panels: &[Graph("Requests, top APIs", "reqps", "topk(10, sum by (api) (rate(@{}[])) > 0)")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_request_errors_total",
        labels: &["api", "error"],
        help: "Responses with an error, by their first error.",
        read: |node, out| {
            node.errors.iter().for_each(|((api, error), n)| out.put(&[api, error], n))
        },
        panels: &[Graph("Errors", "reqps", "topk(10, sum by (api, error) (rate(@{}[])))")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_received_bytes_total",
        help: "Bytes of requests.",
        read: |node, out| out.one(node.metrics.sum(|shard| &shard.bytes_in)),
        panels: &[Graph("Received", "binBps", "sum by (instance) (rate(@{}[]))")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_sent_bytes_total",
        help: "Bytes of responses.",
        read: |node, out| out.one(node.metrics.sum(|shard| &shard.bytes_out)),
        panels: &[Graph("Sent", "binBps", "sum by (instance) (rate(@{}[]))")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_connections",
        help: "Open connections.",
        read: |node, out| out.one(node.metrics.sum(|shard| &shard.connections)),
        kafka: &["kafka_server_socket_server_metrics_connection_count"],
        panels: &[Graph("Connections", "short", "sum by (instance) (@{})")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_limit_hits_total",
        labels: &["limit"],
        help: "Times that a limit has refused or delayed a client.",
        read: |node, out| out.each(node.metrics.limits.all().map(|(row, it)| (row.name, it.count))),
        panels: &[Graph("Limits that act", "cps", "sum by (limit) (rate(@{}[]))")],
        alerts: &[Alert {
            name: "LimitReached",
            query: "rate(@[5m]) > 0",
            minutes: 10,
            is_critical: false,
            summary: "<instance> refuses or delays clients at its limit <limit>.",
            incident: Some("limit-reached"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_limit_usage_ratio",
        labels: &["limit"],
        help: "The part of a limit that is in use: connections, producers and coordinator state.",
        read: |node, out| {
            let pools =
                node.metrics.limits.all().filter_map(|(row, it)| Some((row.name, it.usage?)));
            out.each(pools)
        },
        panels: &[Graph("Use of limits", "percentunit", "max by (limit) (@{})")],
        ..PLAIN
    },
];

/// PromQL for the lowest value of each group and topic in a range, whichever brokers coordinated the group.
macro_rules! lowest {
    ($range:literal) => {
        concat!("min by (job, group, topic) (min_over_time(", $range, "))")
    };
}

/// PromQL for the highest value of each group and topic in a range, whichever brokers coordinated the group.
macro_rules! highest {
    ($range:literal) => {
        concat!("max by (job, group, topic) (max_over_time(", $range, "))")
    };
}

/// The groups that this broker coordinates.
pub(super) const GROUPS: &[Metric] = &[
    Metric {
        name: "ringbolt_group_lag_records",
        labels: &["group", "topic"],
        help: "Records between the committed offsets and the high watermarks.",
        read: |node, out| node.groups.iter().for_each(|it| out.put(&it.labels(), it.sum.lag)),
        panels: &[Graph(
            "Lag in records, top groups",
            "short",
            "topk(10, max by (group, topic) (@{}))",
        )],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_group_lag_seconds",
        labels: &["group", "topic"],
        help: "Time for which the oldest unconsumed record has waited; absent while that is \
               unknown for a partition.",
        read: |node, out| {
            for it in &node.groups {
                if let Some(time) = it.sum.time.exact() {
                    out.put(&it.labels(), time.as_millis() as f64 / 1e3);
                }
            }
        },
        panels: &[Graph("Lag in time, top groups", "s", "topk(10, max by (group, topic) (@{}))")],
        alerts: &[Alert {
            name: "GroupLagGrowing",
            // While a group works off a burst, its lag in time grows. So the low points of its lag in
            // records decide: those of ten minutes, or of hours for a producer that writes seldom.
            query: concat!(
                lowest!("@[5m]"),
                " > 300 and (",
                lowest!("ringbolt_group_lag_records[10m]"),
                " > ",
                lowest!("ringbolt_group_lag_records[10m] offset 10m"),
                " or ",
                lowest!("ringbolt_group_lag_records[1h]"),
                " > (",
                lowest!("ringbolt_group_lag_records[1h] offset 1h"),
                " > ",
                lowest!("ringbolt_group_lag_records[1h] offset 2h"),
                ")) and ",
                highest!("ringbolt_group_active[5m]"),
                " == 1"
            ),
            minutes: 20,
            is_critical: false,
            summary: "Group <group> is over 5 minutes behind in <topic>, and its lag keeps growing.",
            incident: Some("growing-lag"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_group_committed_offsets",
        labels: &["group", "topic"],
        help: "The sum of the committed offsets. Its slope is the rate of consumption.",
        read: |node, out| node.groups.iter().for_each(|it| out.put(&it.labels(), it.sum.committed)),
        panels: &[Graph(
            "Records committed, top groups",
            "cps",
            "topk(10, max by (group, topic) (deriv(@{}[]) >= 0))",
        )],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_group_stalled_seconds",
        labels: &["group", "topic"],
        help: "Longest time for which a partition has had lag above 1 and the same offset.",
        read: |node, out| {
            node.groups.iter().for_each(|it| out.put(&it.labels(), it.sum.stalled.as_secs()))
        },
        panels: &[Graph("Time without progress", "s", "topk(10, max by (group, topic) (@{}))")],
        alerts: &[Alert {
            name: "GroupStalled",
            query: "@ > 600 and max_over_time(ringbolt_group_active[5m]) == 1",
            minutes: 5,
            is_critical: false,
            summary: "Group <group> has members, but is stuck on a partition of <topic>.",
            incident: Some("poison-record"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_group_active",
        labels: &["group", "topic"],
        help: "1 if the group has members.",
        read: |node, out| {
            node.groups.iter().for_each(|it| out.put(&it.labels(), u8::from(it.is_active)))
        },
        alerts: &[Alert {
            name: "GroupMembersGone",
            // Lag that consists of transaction markers has a time of 0. An unknown time does not.
            query: concat!(
                highest!(r#"@{group!="(other)"}[5m]"#),
                " == 0 and ",
                highest!("@[6h]"),
                " == 1 and ",
                lowest!("ringbolt_group_lag_records[5m]"),
                " > 0 unless ",
                lowest!("ringbolt_group_lag_seconds[5m]"),
                " == 0"
            ),
            minutes: 10,
            is_critical: false,
            summary: "Group <group> has lost all its members, and records of <topic> wait for it.",
            incident: Some("members-gone"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_group_sample_failures_total",
        help: "Samples in which the lag of some group could not be read.",
        read: |node, out| out.one(node.lag_failures),
        alerts: &[Alert {
            name: "LagUnknown",
            query: "rate(@[5m]) > 0",
            minutes: 15,
            is_critical: false,
            summary: "<instance> cannot read the lag of groups. Its log says why.",
            incident: Some("silent-node"),
        }],
        ..PLAIN
    },
];
