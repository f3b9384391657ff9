//! Replicas move (KIP-455). Kafka's `ReplicationControlManager.alterPartitionReassignments`.
//!
//! A reassignment first adds the new replicas beside the old ones. When all target replicas are in
//! sync, [`Target::settle`] removes the others.

use engine::ids::{BrokerId, PartitionIndex, TopicPartition};
use engine::mutants::is_active;

use super::change::{Candidates, Election, Target};
use super::changes::Changes;
use super::topics::check_assignment;
use super::{Controller, Mutant, Reassignment, Refusal, RefusalKind, Rules};
use crate::cluster::{Partition, Record};
use crate::machine::Observed;

/// Highest epoch of a partition that clients may reassign. The epochs above are left for elections and
/// ISR changes.
const EPOCH_MAX: i32 = i32::MAX / 2;

pub(super) fn alter(
    seen: Observed<'_, Controller>,
    wanted: Vec<Reassignment>,
    keep_factor: bool,
    records: &mut Vec<Record>,
) -> Vec<(String, PartitionIndex, Result<(), Refusal>)> {
    let mut changes = Changes::new(seen);
    let altered = wanted
        .into_iter()
        .map(|wanted| {
            let altered = alter_one(&mut changes, seen, &wanted, keep_factor);
            (wanted.topic, wanted.partition, altered)
        })
        .collect();
    changes.record(records);
    altered
}

fn alter_one(
    changes: &mut Changes<'_>,
    seen: Observed<'_, Controller>,
    wanted: &Reassignment,
    keep_factor: bool,
) -> Result<(), Refusal> {
    let (name, partition) = (&wanted.topic, wanted.partition);
    let Some(topic) = seen.replicated.topic(name) else {
        let message = format!("Unable to find a topic named {name}.");
        return Err(Refusal::new(RefusalKind::UnknownTopic, message));
    };
    let id = TopicPartition { topic: topic.id, partition };
    let Some(before) = changes.partition(id) else {
        let message = format!("Unable to find partition {name}:{partition}.");
        return Err(Refusal::new(RefusalKind::UnknownTopic, message));
    };
    // One decision raises an epoch by one.
    if topic.partition(partition) != Some(before) {
        let message = format!("The request changes {name}:{partition} more than once.");
        return Err(Refusal::new(RefusalKind::RequestInvalid, message));
    }
    if before.epoch.0 >= EPOCH_MAX && wanted.replicas.is_some() {
        let message = format!("{name}:{partition} has changed too often to be reassigned.");
        return Err(Refusal::new(RefusalKind::LimitReached, message));
    }
    let rules = Rules::of(topic, seen.replicated, seen.config);
    let target = Target::of(before, Election::by(&rules));
    let target = match &wanted.replicas {
        Some(replicas) => {
            check_assignment(seen.replicated, replicas, None)?;
            if keep_factor {
                check_factor(before, replicas)?;
            }
            if changes.count() >= seen.config.request_partitions_max {
                let most = seen.config.request_partitions_max;
                let message = format!("One request may reassign at most {most} partitions.");
                return Err(Refusal::new(RefusalKind::LimitReached, message));
            }
            towards(target, before, replicas)
        }
        None => back(seen, target, before, &rules, name, partition)?,
    };
    if let Some(after) = target.settle(before, &rules, &Candidates::of(seen.replicated)) {
        // The brokers that are down may have lost their disks, and any copy may be the last one.
        // An operator who unregisters a broker has given up its copies.
        let mut registered =
            before.replicas.iter().filter(|one| seen.replicated.broker(**one).is_some());
        let deleted = registered.find(|one| !after.replicas.contains(one));
        if let (Some(deleted), None) = (deleted, after.leader)
            && !is_active(Mutant::CopyDeletedOffline)
        {
            let message = format!(
                "This would delete the copy of {name}:{partition} on broker {deleted} while the \
                 partition has no leader. Start one of its replicas, elect an unclean leader, or \
                 unregister broker {deleted} if it is gone for good."
            );
            return Err(Refusal::new(RefusalKind::AssignmentInvalid, message));
        }
        changes.put(id, after);
    }
    Ok(())
}

/// Refuses a replication factor that differs from the one that the partition has, or will have
/// after its reassignment.
fn check_factor(before: &Partition, replicas: &[BrokerId]) -> Result<(), Refusal> {
    let stay = before.replicas.iter().filter(|one| !before.removing.contains(one)).count();
    if stay == replicas.len() {
        return Ok(());
    }
    let message = format!("The replication factor is changed from {stay} to {}", replicas.len());
    Err(Refusal::new(RefusalKind::ReplicationFactorInvalid, message))
}

/// Reassigns to `replicas`, starting from the partition's replicas before any reassignment.
fn towards(target: Target, before: &Partition, replicas: &[BrokerId]) -> Target {
    let original = |one: &BrokerId| before.replicas.contains(one) && !before.adding.contains(one);
    // An unfinished copy goes at once, unlike in Kafka. It would pass for an original one otherwise.
    let counts =
        |one: &BrokerId| original(one) || before.isr.contains(one) || before.elr.contains(one);
    let others = before.replicas.iter().copied().filter(|one| !replicas.contains(one));
    let removing: Vec<BrokerId> = others.filter(counts).collect();
    Target {
        adding: replicas.iter().copied().filter(|one| !original(one)).collect(),
        replicas: [replicas, &removing].concat(),
        removing,
        ..target
    }
}

/// Reverts to the replicas that the partition had before its reassignment.
fn back(
    seen: Observed<'_, Controller>,
    target: Target,
    before: &Partition,
    rules: &Rules,
    name: &str,
    partition: PartitionIndex,
) -> Result<Target, Refusal> {
    if !before.is_reassigning() {
        let message = "No partition reassignment is in progress.";
        return Err(Refusal::new(RefusalKind::NoReassignmentInProgress, message));
    }
    let stays = |one: &BrokerId| !before.adding.contains(one);
    let replicas: Vec<BrokerId> = before.replicas.iter().copied().filter(stays).collect();
    let holders = || before.isr.iter().chain(&*before.elr);
    // A broker that is down may have lost its disk, so it does not justify deleting a whole copy.
    let counts = |one: &BrokerId| {
        holders().all(stays) || seen.replicated.broker(*one).is_some_and(|it| !it.fenced)
    };
    let holds = holders().any(|one| stays(one) && counts(one));
    if !holds && (!rules.unclean_election || replicas.is_empty()) {
        let message = format!(
            "Unable to revert partition assignment for {name}:{partition} because it would \
             require an unclean leader election."
        );
        return Err(Refusal::new(RefusalKind::AssignmentInvalid, message));
    }
    Ok(Target { replicas, adding: Vec::new(), removing: Vec::new(), ..target })
}
