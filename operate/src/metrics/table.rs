//! The table of all metrics, by the sections of the board and of the documentation.

use super::row::Metric;

mod access;
mod clients;
mod cluster;
mod healing;
mod kafka;
mod links;
mod machine;
mod share_groups;
mod tiers;

pub(super) use kafka::KAFKA;

/// The title and the rows of each section.
pub(super) const SECTIONS: &[(&str, &[Metric])] = &[
    ("Topics", clients::TOPICS),
    ("Requests", clients::REQUESTS),
    ("Quotas and certificates", access::ACCESS),
    ("Consumer groups", clients::GROUPS),
    ("Share groups", share_groups::SHARE_GROUPS),
    ("Replication", cluster::REPLICATION),
    ("Cluster and quorum", cluster::QUORUM),
    ("Links", links::LINKS),
    ("Storage", machine::STORAGE),
    ("Tiered storage", tiers::TIERS),
    ("Healing", healing::HEALING),
    ("Shards and process", machine::PROCESS),
];

/// The rows of all sections.
pub(super) fn all() -> impl Iterator<Item = &'static Metric> {
    SECTIONS.iter().flat_map(|(_, rows)| *rows)
}
