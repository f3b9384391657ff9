//! The metrics about replicas, brokers and the quorum.

use std::collections::BTreeMap;

use crate::metrics::row::Panel::{Count, Graph, Trouble};
use crate::metrics::row::{Alert, Metric, PLAIN};

/// The replicas of this broker.
pub(super) const REPLICATION: &[Metric] = &[
    Metric {
        name: "ringbolt_replicas",
        help: "Partitions with a replica on this broker.",
        read: |node, out| out.known(node.cluster.map(|it| it.replicas)),
        kafka: &["kafka_server_replicamanager_partitioncount"],
        panels: &[Graph("Replicas", "short", "sum by (instance) (@{})")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_replicas_offline",
        help: "Replicas that this broker cannot open.",
        read: |node, out| out.known(node.surveyed(|it| it.offline)),
        kafka: &["kafka_server_replicamanager_offlinereplicacount"],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_partitions_led",
        help: "Partitions that this broker leads.",
        read: |node, out| out.known(node.cluster.map(|it| it.led)),
        kafka: &["kafka_server_replicamanager_leadercount"],
        panels: &[Graph("Leaders", "short", "sum by (instance) (@{})")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_partitions_not_preferred",
        help: "Led partitions whose preferred leader is another broker.",
        read: |node, out| out.known(node.cluster.map(|it| it.not_preferred)),
        kafka: &["kafka_controller_kafkacontroller_preferredreplicaimbalancecount"],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_partitions_reassigning",
        help: "Led partitions that are being reassigned.",
        read: |node, out| out.known(node.cluster.map(|it| it.reassigning)),
        kafka: &["kafka_server_replicamanager_reassigningpartitions"],
        panels: &[Graph("Partitions being reassigned", "short", "sum by (instance) (@{})")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_partitions_under_replicated",
        help: "Led partitions with a replica that is out of sync.",
        read: |node, out| out.known(node.cluster.map(|it| it.under_replicated)),
        kafka: &["kafka_server_replicamanager_underreplicatedpartitions"],
        panels: &[
            Trouble("Under-replicated", "sum(@{})"),
            Graph("Under-replicated partitions, by leader", "short", "sum by (instance) (@{})"),
        ],
        alerts: &[Alert {
            name: "UnderReplicated",
            query: "@ > 0",
            minutes: 5,
            is_critical: false,
            summary: "Partitions that <instance> leads have a replica out of sync.",
            incident: Some("lagging-replica"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_partitions_under_min_isr",
        help: "Led partitions that refuse acks=all for too few replicas in sync.",
        read: |node, out| out.known(node.surveyed(|it| it.under_min_isr)),
        kafka: &["kafka_server_replicamanager_underminisrpartitioncount"],
        panels: &[Trouble("Under min ISR", "sum(@{})")],
        alerts: &[Alert {
            name: "UnderMinIsr",
            query: "@ > 0",
            minutes: 1,
            is_critical: true,
            summary: "Partitions that <instance> leads refuse acks=all.",
            incident: Some("lagging-replica"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_follower_lag_records",
        labels: &["follower"],
        help: "Records that a follower lacks, over the led partitions that it has fetched in \
               their current leader epoch.",
        read: |node, out| {
            let mut all = BTreeMap::<_, u64>::new();
            for (follower, lag) in node.surveys.iter().flat_map(|it| &it.follower_lag) {
                *all.entry(follower).or_default() += lag;
            }
            out.each(all)
        },
        panels: &[Graph("Lag of followers in records", "short", "sum by (follower) (@{})")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_isr_shrinks_total",
        help: "Replicas that have left the ISR of a led partition.",
        read: |node, out| out.one(node.metrics.sum(|shard| &shard.isr_shrinks)),
        kafka: &["kafka_server_replicamanager_isrshrinks_total"],
        panels: &[Graph("ISR shrinks", "cps", "sum by (instance) (rate(@{}[]))")],
        alerts: &[Alert {
            name: "IsrFlapping",
            query: "rate(@[5m]) > 0",
            minutes: 15,
            is_critical: false,
            summary: "Followers of <instance> keep falling out of sync.",
            incident: Some("lagging-replica"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_isr_expands_total",
        help: "Replicas that have joined the ISR of a led partition.",
        read: |node, out| out.one(node.metrics.sum(|shard| &shard.isr_expands)),
        kafka: &["kafka_server_replicamanager_isrexpands_total"],
        ..PLAIN
    },
];

/// Every broker reports the whole cluster, and every controller the quorum.
pub(super) const QUORUM: &[Metric] = &[
    Metric {
        name: "ringbolt_brokers",
        help: "Brokers of the cluster that are alive.",
        read: |node, out| out.known(node.cluster.map(|it| it.brokers)),
        panels: &[Count("Brokers", "max(@{})")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_brokers_fenced",
        help: "Brokers of the cluster that are registered, but not alive.",
        read: |node, out| out.known(node.cluster.map(|it| it.fenced)),
        panels: &[Trouble("Brokers down", "max(@{})")],
        alerts: &[Alert {
            name: "BrokerDown",
            query: "max by (job) (@) > 0",
            minutes: 5,
            is_critical: false,
            summary: "A broker of <job> is down.",
            incident: Some("lagging-replica"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_topics",
        help: "Topics of the cluster.",
        read: |node, out| out.known(node.cluster.map(|it| it.topics)),
        ..PLAIN
    },
    Metric {
        name: "ringbolt_partitions",
        help: "Partitions of the cluster.",
        read: |node, out| out.known(node.cluster.map(|it| it.partitions)),
        panels: &[Count("Partitions", "max(@{})")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_partitions_offline",
        help: "Partitions of the cluster that have no leader.",
        read: |node, out| out.known(node.cluster.map(|it| it.offline)),
        panels: &[Trouble("Leaderless", "max(@{})")],
        alerts: &[Alert {
            name: "PartitionsOffline",
            query: "max by (job) (@) > 0",
            minutes: 1,
            is_critical: true,
            summary: "Partitions of <job> have no leader.",
            incident: Some("dead-disk"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_metadata_offset",
        help: "How far this broker has applied the metadata log.",
        read: |node, out| out.known(node.cluster.map(|it| it.offset)),
        ..PLAIN
    },
    Metric {
        name: "ringbolt_quorum_leader",
        help: "1 on the controller that leads and has heard of a majority in the last 5 s.",
        read: |node, out| out.known(node.quorum().map(|it| u8::from(leads(it)))),
        kafka: &["kafka_controller_kafkacontroller_activecontrollercount"],
        panels: &[
            Trouble("Quorum lost", r#"1 - max(@{job="$job"}) or vector(1)"#),
            Graph("Active controller", "short", "sum by (instance) (@{})"),
        ],
        alerts: &[Alert {
            name: "QuorumLost",
            query: "count by (job) (ringbolt_build_info) unless max by (job) (@) == 1",
            minutes: 1,
            is_critical: true,
            summary: "No scraped controller of <job> leads a majority.",
            incident: Some("lost-quorum"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_quorum_term",
        help: "The quorum's term. It rises with each election.",
        read: |node, out| out.known(node.quorum().map(|it| it.term)),
        kafka: &["kafka_server_raftmetrics_current_epoch"],
        panels: &[Graph("Term of the quorum", "short", "sum by (instance) (@{})")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_quorum_voters",
        help: "Controllers that vote.",
        read: |node, out| out.known(node.quorum().map(|it| it.voters.len())),
        ..PLAIN
    },
    Metric {
        name: "ringbolt_quorum_high_watermark",
        help: "The end of the committed metadata log.",
        read: |node, out| out.known(node.quorum().map(|it| it.high_watermark)),
        kafka: &["kafka_server_raftmetrics_high_watermark"],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_quorum_voter_lag_records",
        labels: &["voter"],
        help: "On the active controller: metadata records that a voter lacks.",
        read: |node, out| {
            let Some(quorum) = node.quorum() else { return };
            let ends = quorum.voters.iter().filter_map(|it| Some((it.id, it.end?.value())));
            out.each(ends.map(|(id, end)| (id, quorum.end.value().saturating_sub(end))))
        },
        panels: &[Graph("Lag of voters in records", "short", "sum by (voter) (@{})")],
        ..PLAIN
    },
];

/// The longest silence of a voter that still counts towards the leader's majority, in seconds.
const SILENCE_SECONDS_MAX: u64 = 5;

fn leads(quorum: &coordinator::quorum::Status) -> bool {
    let heard = quorum.voters.iter().filter(|voter| {
        voter.id == quorum.me || voter.heard.is_some_and(|ago| ago.as_secs() < SILENCE_SECONDS_MAX)
    });
    quorum.leader == Some(quorum.me) && heard.count() * 2 > quorum.voters.len()
}
