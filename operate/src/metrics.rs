//! Metrics. One table gives the scrape, the documentation, the Grafana board and the alerts.
//!
//! No metric has a series for each partition. Topics, groups and errors have a bounded number of
//! series, so that a scrape stays within 1 MiB.

use std::sync::Arc;

use net::process::Node;

pub mod generate;
mod row;
mod snapshot;
mod system;
mod table;
mod text;
mod topics;

/// The content type and the body of `GET /metrics`: OpenMetrics 1.0 if the `Accept` header prefers
/// it, else Prometheus text 0.0.4. It waits up to two seconds for a busy shard.
pub fn scrape(node: &Arc<Node>, accept: &str) -> (&'static str, String) {
    let format = text::Format::accepted(accept);
    let page = text::page(&snapshot::Snapshot::of(node), format, node.config.admin.kafka_names);
    (format.content_type(), page)
}

#[cfg(test)]
mod tests;
