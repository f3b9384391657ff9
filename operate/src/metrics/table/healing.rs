//! The metrics about troubles that a broker heals by itself.

use std::sync::atomic::Ordering::Relaxed;

use coordinator::controller::DirState;

use crate::metrics::row::Panel::{Graph, Trouble};
use crate::metrics::row::{Alert, Metric, PLAIN};

/// PromQL for a lateness of at least a tenth, and of over four times the mean of the other brokers: the rule of the status.
/// `$brokers` has one series for each broker.
macro_rules! stands_out {
    ($late:literal, $brokers:literal) => {
        concat!(
            $late,
            " >= 0.1 > on (job) group_left 4 * sum by (job) (",
            $brokers,
            ") / (3 + max by (job) (ringbolt_brokers))"
        )
    };
}

fn ratio(percent: u8) -> f64 {
    f64::from(percent) / 100.0
}

/// Sick disks, damaged or lost data, hanging transactions, wrong clocks, and brokers that are cut off.
pub(super) const HEALING: &[Metric] = &[
    Metric {
        name: "ringbolt_log_dir_stalled",
        labels: &["dir"],
        help: "1 if a log directory has completed no write for log.dir.stall.timeout.ms.",
        read: |node, out| {
            out.each(node.by_dir(|it| Some(u8::from(it.state == DirState::Stalled))));
        },
        panels: &[Trouble("Stalled disks", "sum(@{})")],
        alerts: &[Alert {
            name: "DiskStalled",
            query: "max_over_time(@[5m]) == 1",
            minutes: 0,
            is_critical: true,
            summary: "<dir> on <instance> has stopped writing in the last five minutes.",
            incident: Some("stalled-disk"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_log_dir_probe_seconds",
        labels: &["dir"],
        help: "The median time of the last nine small synced writes that probe a log directory of a cluster.",
        read: |node, out| out.each(node.by_dir(|it| Some(it.probe_time?.as_secs_f64()))),
        panels: &[Graph("Disk probe, median", "s", "max by (instance, dir) (@{})")],
        alerts: &[Alert {
            name: "DiskSlow",
            query: concat!(
                "@ > 0.1 and @ > on (job) group_left 10 * quantile by (job) (0.5, @) or ",
                stands_out!(
                    "ringbolt_log_dir_late_ratio",
                    "max by (job, instance) (ringbolt_log_dir_late_ratio)"
                )
            ),
            minutes: 5,
            is_critical: false,
            summary: "<dir> on <instance> is far slower than the other disks.",
            incident: Some("stalled-disk"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_log_dir_late_ratio",
        labels: &["dir"],
        help: "The part of the last half minute in which a log directory has again and again kept producers waiting for 100 ms or more.",
        read: |node, out| out.each(node.dirs.iter().map(|it| (&it.path, ratio(it.late_percent)))),
        panels: &[Graph("Disks, time late", "percentunit", "max by (instance, dir) (@{})")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_follower_late_ratio",
        labels: &["follower"],
        help: "That part for an in-sync follower that keeps this broker's records uncommitted; the 64 latest followers.",
        read: |node, out| {
            out.each(node.late_followers().into_iter().map(|(id, it)| (id, ratio(it))))
        },
        panels: &[Graph("Followers, time late", "percentunit", "max by (follower) (@{})")],
        alerts: &[Alert {
            name: "FollowerSlow",
            query: stands_out!("max by (job, follower) (@)", "max by (job, follower) (@)"),
            minutes: 2,
            is_critical: false,
            summary: "Broker <follower> is a slow follower, and delays acks=all and consumers.",
            incident: Some("slow-requests"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_partitions_resigned",
        help: "Partitions whose clients this broker sends away, because it is cut off from the cluster.",
        read: |node, out| out.one(node.metrics.health.resigned.load(Relaxed)),
        alerts: &[Alert {
            name: "BrokerCutOff",
            query: "@ > 0",
            minutes: 1,
            is_critical: true,
            summary: "<instance> reaches neither a controller nor its followers.",
            incident: Some("cut-off-broker"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_leader_handovers_total",
        help: "Leaderships that this broker has handed over because no follower reached it.",
        read: |node, out| out.one(node.metrics.health.handovers.load(Relaxed)),
        alerts: &[Alert {
            name: "BrokerUnreached",
            query: "increase(@[10m]) > 0",
            minutes: 0,
            is_critical: false,
            summary: "No follower reached <instance>, so it has handed partitions over.",
            incident: Some("cut-off-broker"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_replicas_awaiting_logs",
        help: "Replicas on this broker whose election waits for the logs of other replicas.",
        read: |node, out| out.one(node.metrics.health.awaiting_logs.load(Relaxed)),
        alerts: &[Alert {
            name: "ElectionWaits",
            query: "@ > 0",
            minutes: 1,
            is_critical: true,
            summary: "Partitions on <instance> have no leader until more of their replicas are back.",
            incident: Some("damaged-data"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_replicas_damaged",
        help: "Replicas on this broker with a damaged range that is not repaired yet.",
        read: |node, out| out.one(node.metrics.health.damaged().len() as u64),
        panels: &[Trouble("Damaged replicas", "sum(@{})")],
        alerts: &[Alert {
            name: "ReplicaDamaged",
            query: "@ > 0",
            minutes: 2,
            is_critical: true,
            summary: "<instance> has damaged data that no other replica has repaired.",
            incident: Some("damaged-data"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_record_losses",
        help: "Losses of records on this broker that no operator has accepted.",
        read: |node, out| out.one(node.metrics.health.losses.load(Relaxed)),
        alerts: &[Alert {
            name: "RecordsLost",
            query: "@ > 0",
            minutes: 0,
            is_critical: true,
            summary: "Partitions on <instance> have lost acknowledged records, or may have.",
            incident: Some("lost-records"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_unused_copies",
        help: "Directories with records that this broker neither serves nor removes.",
        read: |node, out| out.one(node.metrics.health.unused_copies.load(Relaxed)),
        alerts: &[Alert {
            name: "UnusedCopies",
            query: "@ > 0",
            minutes: 5,
            is_critical: false,
            summary: "<instance> keeps copies of partitions that it does not serve.",
            incident: Some("unused-copy"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_transactions_late",
        help: "Open transactions in led partitions that have been idle for five minutes longer than transaction.max.timeout.ms.",
        read: |node, out| out.known(node.surveyed(|it| it.late_transactions)),
        alerts: &[Alert {
            name: "TransactionHangs",
            query: "@ > 0",
            minutes: 2,
            is_critical: true,
            summary: "A transaction on <instance> does not end, and stops the readers of committed records.",
            incident: Some("hanging-transaction"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_clock_timestamp_seconds",
        help: "The time by the clock of this node's machine, in seconds since 1970.",
        read: |_, out| out.one((config::units::now() / 1_000) as f64),
        alerts: &[Alert {
            name: "ClockWrong",
            query: "abs(@ - timestamp(@)) > 30",
            minutes: 5,
            is_critical: false,
            summary: "The clock of <instance> is more than 30 s away from that of Prometheus.",
            incident: Some("wrong-clock"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_repairs_total",
        help: "Replicas whose damage was repaired with batches of other replicas.",
        read: |node, out| out.one(node.metrics.health.repairs.load(Relaxed)),
        alerts: &[Alert {
            name: "DamageRepaired",
            query: "increase(@[1h]) > 0",
            minutes: 0,
            is_critical: false,
            summary: "<instance> has repaired damaged data; its disk or memory may be failing.",
            incident: Some("damaged-data"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_repair_bytes_total",
        help: "Bytes that those repairs have copied.",
        read: |node, out| out.one(node.metrics.health.repair_bytes.load(Relaxed)),
        ..PLAIN
    },
    Metric {
        name: "ringbolt_scrub_bytes_total",
        labels: &["dir"],
        help: "Bytes that the scrubber has read from the device.",
        read: |node, out| out.each(node.by_dir(|it| Some(it.scrubbed_bytes))),
        panels: &[Graph("Scrub", "Bps", "sum by (instance, dir) (rate(@{}[]))")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_scrub_end_timestamp_seconds",
        labels: &["dir"],
        help: "When the last scrub of a log directory ended; 0: never.",
        read: |node, out| {
            out.each(
                node.by_dir(|it| Some(it.scrubbed_at.map_or(0.0, |at| (at.0 / 1_000) as f64))),
            );
        },
        ..PLAIN
    },
];
