//! The metrics of share groups. Their lag is among those of all groups.

use crate::metrics::row::Panel::Graph;
use crate::metrics::row::{Metric, PLAIN};

/// Deliveries on the partitions that this broker leads, and the share groups that it coordinates.
pub(super) const SHARE_GROUPS: &[Metric] = &[
    Metric {
        name: "ringbolt_share_deliveries_total",
        help: "Records that members of share groups have acquired, repeated deliveries included.",
        read: |node, out| out.one(node.metrics.sum(|shard| &shard.share.delivered)),
        ..PLAIN
    },
    Metric {
        name: "ringbolt_share_redeliveries_total",
        help: "Deliveries of records that were delivered before.",
        read: |node, out| out.one(node.metrics.sum(|shard| &shard.share.redelivered)),
        ..PLAIN
    },
    Metric {
        name: "ringbolt_share_outcomes_total",
        labels: &["outcome"],
        help: "Deliveries that ended as accepted, released, rejected or expired.",
        read: |node, out| {
            out.each([
                ("accepted", node.metrics.sum(|shard| &shard.share.accepted)),
                ("released", node.metrics.sum(|shard| &shard.share.released)),
                ("rejected", node.metrics.sum(|shard| &shard.share.rejected)),
                ("expired", node.metrics.sum(|shard| &shard.share.expired)),
            ])
        },
        panels: &[Graph("Share group deliveries", "cps", "sum by (outcome) (rate(@{}[]))")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_share_undeliverable_records_total",
        help: "Records that were archived because they had used up their deliveries.",
        read: |node, out| out.one(node.metrics.sum(|shard| &shard.share.undeliverable)),
        ..PLAIN
    },
    Metric {
        name: "ringbolt_share_dead_letters_total",
        help: "Dead letters that were committed.",
        read: |node, out| out.one(node.metrics.sum(|shard| &shard.share.dead_letters)),
        ..PLAIN
    },
    Metric {
        name: "ringbolt_share_group_members",
        labels: &["group"],
        help: "Members of a share group.",
        read: |node, out| out.each(node.share_groups.iter().map(|(name, it)| (name, it.members))),
        ..PLAIN
    },
    Metric {
        name: "ringbolt_share_group_in_flight_records",
        labels: &["group"],
        help: "Records that its members hold.",
        read: |node, out| out.each(node.share_groups.iter().map(|(name, it)| (name, it.in_flight))),
        ..PLAIN
    },
    Metric {
        name: "ringbolt_share_group_blocking_offset",
        labels: &["group", "partition"],
        help: "The record that holds a window back; of several partitions, the one with most lag.",
        read: |node, out| {
            for (name, group) in &node.share_groups {
                group.blocked_by.iter().for_each(|(id, offset)| out.put(&[name, id], offset));
            }
        },
        ..PLAIN
    },
];
