//! The metrics of `metrics.compat=kafka` that differ from ours by more than their name.
//!
//! The names are those of kafka_exporter, and of the JMX exporter under Strimzi's lower-case rules.

use crate::metrics::row::{Metric, PLAIN};
use crate::metrics::snapshot::{Cluster, Snapshot};
use crate::metrics::text::Series;

/// Kafka reports the broker's total as a series without a topic.
fn traffic(node: &Snapshot, out: &mut Series<'_>, at: usize) {
    out.one(node.traffic[at]);
    out.each(node.topics.iter().map(|topic| (&topic.name, topic.counts[at])));
}

/// Dashboards add these figures up over all nodes, so only one broker reports them.
fn once(node: &Snapshot, out: &mut Series<'_>, of: fn(Cluster) -> u64) {
    out.known(node.cluster.filter(|cluster| cluster.is_first).map(of));
}

/// Their rows.
pub(crate) const KAFKA: &[Metric] = &[
    Metric {
        name: "kafka_server_brokertopicmetrics_messagesin_total",
        labels: &["topic"],
        help: "Records appended; without a topic, of all topics.",
        read: |node, out| traffic(node, out, 0),
        ..PLAIN
    },
    Metric {
        name: "kafka_server_brokertopicmetrics_bytesin_total",
        labels: &["topic"],
        help: "Bytes appended; without a topic, of all topics.",
        read: |node, out| traffic(node, out, 1),
        ..PLAIN
    },
    Metric {
        name: "kafka_server_brokertopicmetrics_bytesout_total",
        labels: &["topic"],
        help: "Bytes sent to consumers; without a topic, of all topics.",
        read: |node, out| traffic(node, out, 2),
        ..PLAIN
    },
    Metric {
        name: "kafka_server_brokertopicmetrics_totalproducerequests_total",
        help: "Produce requests.",
        read: |node, out| {
            out.one(node.request_counts().find(|it| it.0 == "Produce").map_or(0, |it| it.1))
        },
        ..PLAIN
    },
    Metric {
        name: "kafka_server_brokertopicmetrics_totalfetchrequests_total",
        help: "Fetch requests.",
        read: |node, out| {
            out.one(node.request_counts().find(|it| it.0 == "Fetch").map_or(0, |it| it.1))
        },
        ..PLAIN
    },
    Metric {
        name: "kafka_network_requestmetrics_requests_total",
        labels: &["request"],
        help: "Requests.",
        read: |node, out| {
            let name = |api| if api == "Fetch" { "FetchConsumer" } else { api };
            out.each(node.request_counts().map(|(api, count)| (name(api), count)))
        },
        ..PLAIN
    },
    Metric {
        name: "kafka_network_requestmetrics_errors_total",
        labels: &["request", "error"],
        help: "Responses with an error.",
        read: |node, out| {
            node.errors.iter().for_each(|((api, error), n)| out.put(&[api, error], n))
        },
        ..PLAIN
    },
    Metric {
        name: "kafka_log_logmanager_offlinelogdirectorycount",
        help: "Log directories that have failed.",
        read: |node, out| out.one(node.dirs.iter().filter(|dir| dir.has_failed).count()),
        ..PLAIN
    },
    Metric {
        name: "kafka_controller_kafkacontroller_offlinepartitionscount",
        help: "Partitions without a leader. The live broker with the lowest id reports it.",
        read: |node, out| once(node, out, |it| it.offline),
        ..PLAIN
    },
    Metric {
        name: "kafka_controller_kafkacontroller_globaltopiccount",
        help: "Topics. The live broker with the lowest id reports it.",
        read: |node, out| once(node, out, |it| it.topics),
        ..PLAIN
    },
    Metric {
        name: "kafka_controller_kafkacontroller_globalpartitioncount",
        help: "Partitions. The live broker with the lowest id reports it.",
        read: |node, out| once(node, out, |it| it.partitions),
        ..PLAIN
    },
    Metric {
        name: "kafka_controller_kafkacontroller_activebrokercount",
        help: "Live brokers. The live broker with the lowest id reports it.",
        read: |node, out| once(node, out, |it| it.brokers),
        kafka: &["kafka_brokers"],
        ..PLAIN
    },
    Metric {
        name: "kafka_controller_kafkacontroller_fencedbrokercount",
        help: "Fenced brokers. The live broker with the lowest id reports it.",
        read: |node, out| once(node, out, |it| it.fenced),
        ..PLAIN
    },
    Metric {
        name: "kafka_consumergroup_lag",
        labels: &["consumergroup", "topic"],
        help: "Records behind, over all partitions.",
        read: |node, out| node.groups.iter().for_each(|it| out.put(&it.labels(), it.sum.lag)),
        kafka: &["kafka_consumergroup_lag_sum"],
        ..PLAIN
    },
    Metric {
        name: "kafka_consumergroup_current_offset",
        labels: &["consumergroup", "topic"],
        help: "The sum of the committed offsets.",
        read: |node, out| node.groups.iter().for_each(|it| out.put(&it.labels(), it.sum.committed)),
        kafka: &["kafka_consumergroup_current_offset_sum"],
        ..PLAIN
    },
];
