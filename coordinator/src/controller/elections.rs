//! Elections on demand. Kafka's `ReplicationControlManager.electLeaders`.

use engine::ids::{PartitionIndex, TopicPartition};

use super::change::{Candidates, Election, Target};
use super::changes::Changes;
use super::comparison::Comparison;
use super::reports::Reports;
use super::{Controller, ElectionKind, Refusal, RefusalKind, Rules};
use crate::cluster::{Cluster, Partition, Record};
use crate::machine::Observed;

/// The result for each partition.
type Elected = Vec<(String, PartitionIndex, Result<(), Refusal>)>;

pub(super) fn elect(
    seen: Observed<'_, Controller>,
    reports: &Reports,
    kind: ElectionKind,
    partitions: Option<Vec<(String, PartitionIndex)>>,
    records: &mut Vec<Record>,
) -> Elected {
    let mut changes = Changes::new(seen);
    let partitions = partitions.unwrap_or_else(|| all_that_need(seen.replicated, kind));
    let each = partitions.into_iter().map(|(topic, index)| {
        let elected = elect_one(&mut changes, seen, reports, kind, &topic, index);
        (topic, index, elected)
    });
    let elected = each.collect();
    changes.record(records);
    elected
}

fn all_that_need(cluster: &Cluster, kind: ElectionKind) -> Vec<(String, PartitionIndex)> {
    let mut all = Vec::new();
    for topic in cluster.topics() {
        let needy = topic.partitions().filter(|(_, partition)| is_needed(kind, partition));
        all.extend(needy.map(|(index, _)| (topic.name.to_string(), index)));
    }
    all
}

fn is_needed(kind: ElectionKind, partition: &Partition) -> bool {
    match kind {
        ElectionKind::Preferred => !partition.has_preferred_leader(),
        ElectionKind::Unclean => partition.leader.is_none(),
    }
}

fn elect_one(
    changes: &mut Changes<'_>,
    seen: Observed<'_, Controller>,
    reports: &Reports,
    kind: ElectionKind,
    name: &str,
    partition: PartitionIndex,
) -> Result<(), Refusal> {
    let Some(topic) = seen.replicated.topic(name) else {
        return Err(Refusal::new(RefusalKind::UnknownTopic, format!("No such topic as {name}")));
    };
    let id = TopicPartition { topic: topic.id, partition };
    let Some(before) = changes.partition(id) else {
        let message = format!("No such partition as {name}-{partition}");
        return Err(Refusal::new(RefusalKind::UnknownTopic, message));
    };
    if !is_needed(kind, before) {
        let message = "Leader election not needed for topic partition.";
        return Err(Refusal::new(RefusalKind::ElectionNotNeeded, message));
    }
    let election = match kind {
        ElectionKind::Preferred => Election::Preferred,
        ElectionKind::Unclean => {
            unclean(&reports.comparison(seen.replicated, id, before), seen.replicated, before)?
        }
    };
    // An operator who asks for an unclean election waits for no replica that is down.
    let awaits_logs = kind == ElectionKind::Preferred;
    let target = Target { awaits_logs, ..Target::of(before, election) };
    let rules = Rules::of(topic, seen.replicated, seen.config);
    match target.settle(before, &rules, &Candidates::of(seen.replicated)) {
        Some(after) if after.leader != before.leader => {
            changes.put(id, after);
            Ok(())
        }
        _ => Err(match kind {
            ElectionKind::Preferred => Refusal::new(
                RefusalKind::PreferredLeaderNotAvailable,
                "The preferred leader was not available.",
            ),
            ElectionKind::Unclean => Refusal::new(
                RefusalKind::EligibleLeadersNotAvailable,
                "Eligible topic partition leaders are not available.",
            ),
        }),
    }
}

/// The unclean election of a partition, once all its running replicas have reported their logs.
fn unclean(
    comparison: &Comparison<'_>,
    cluster: &Cluster,
    partition: &Partition,
) -> Result<Election, Refusal> {
    let candidates = Candidates::of(cluster);
    let running = || partition.replicas.iter().copied().filter(|one| candidates.can_lead(*one));
    let mut silent = running().filter(|one| !comparison.has_reported(*one)).peekable();
    if silent.peek().is_none() || partition.replicas.len() == 1 {
        return Ok(comparison.on_demand().unwrap_or(Election::Unclean));
    }
    match silent.find(|one| candidates.reports_logs(*one)) {
        Some(silent) => {
            let message = format!(
                "Broker {silent} has not reported its log yet, and may have the most records. \
                 Try again, or stop that broker to elect without it."
            );
            Err(Refusal::new(RefusalKind::EligibleLeadersNotAvailable, message))
        }
        None => Ok(Election::Unclean),
    }
}
