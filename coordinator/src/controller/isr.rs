//! Leaders propose ISR changes. Kafka's `ReplicationControlManager.alterPartition`, with the same
//! checks in the same order.

use engine::ids::{BrokerEpoch, BrokerId, LeaderEpoch, TopicPartition};
use engine::mutants::is_active;

use super::change::{Candidates, Election, Remedy, Target};
use super::changes::Changes;
use super::report::DirState;
use super::reports::Reports;
use super::{
    AlteredPartitions, Controller, IsrChange, Loss, Mutant, Refusal, RefusalKind, Rules, brokers,
};
use crate::cluster::{Partition, PartitionEpoch, Record};
use crate::machine::Observed;

pub(super) fn alter(
    seen: Observed<'_, Controller>,
    reports: &Reports,
    broker: BrokerId,
    epoch: BrokerEpoch,
    wanted: Vec<IsrChange>,
    records: &mut Vec<Record>,
) -> Result<AlteredPartitions, Refusal> {
    brokers::in_session(seen.replicated, broker, epoch)?;
    let mut changes = Changes::new(seen);
    let altered = wanted
        .into_iter()
        .map(|wanted| (wanted.partition, alter_one(seen, reports, broker, &wanted, &mut changes)))
        .collect();
    changes.record(records);
    Ok(altered)
}

fn alter_one(
    seen: Observed<'_, Controller>,
    reports: &Reports,
    broker: BrokerId,
    wanted: &IsrChange,
    changes: &mut Changes<'_>,
) -> Result<Partition, Refusal> {
    let id = wanted.partition;
    let Some(topic) = seen.replicated.topic_by_id(id.topic) else {
        return Err(Refusal::new(
            RefusalKind::UnknownTopicId,
            "This server does not host this topic ID.",
        ));
    };
    let Some(before) = changes.partition(id) else {
        return Err(super::topics::unknown_topic());
    };
    check(seen, broker, wanted, before)?;
    // It is caught up for as long as nothing is written.
    let mut joining =
        wanted.isr.iter().map(|(one, _)| *one).filter(|one| !before.isr.contains(one));
    if let Some(one) =
        joining.find(|one| reports.state_of(seen.replicated, *one, id) == DirState::Stalled)
    {
        let message = format!("Broker {one} cannot be in the ISR: its log directory is stalled.");
        return Err(Refusal::new(RefusalKind::IneligibleReplica, message));
    }
    let rules = Rules::of(topic, seen.replicated, seen.config);
    let target = Target {
        isr: wanted.isr.iter().map(|(member, _)| *member).collect(),
        ..Target::of(before, Election::by(&rules))
    };
    let settled = target.settle(before, &rules, &Candidates::of(seen.replicated));
    // An unchanged ISR gets a new version too. A leader uses this to make sure that an older
    // proposal, whose response was lost, can no longer take effect.
    let renewed = || Partition { epoch: PartitionEpoch(before.epoch.0 + 1), ..before.clone() };
    let after = settled.unwrap_or_else(renewed);
    changes.put(id, after.clone());
    if after.leader == Some(broker) {
        return Ok(after);
    }
    let message = "The reassignment of the partition is done, and another replica leads it.";
    Err(Refusal::new(RefusalKind::NewLeaderElected, message))
}

/// Begins new leader epochs for partitions whose leader cannot continue in its epoch. Another live
/// in-sync replica takes over if there is one: this leader's device was full, or no follower reaches it.
pub(super) fn renew_leaderships(
    seen: Observed<'_, Controller>,
    broker: BrokerId,
    epoch: BrokerEpoch,
    spent: &[(TopicPartition, LeaderEpoch)],
    records: &mut Vec<Record>,
) -> Result<(), Refusal> {
    brokers::in_session(seen.replicated, broker, epoch)?;
    let mut changes = Changes::new(seen);
    let others =
        Candidates { except: Some(broker), except_keeps: true, ..Candidates::of(seen.replicated) };
    for &(id, leadership) in spent {
        let Some(topic) = seen.replicated.topic_by_id(id.topic) else { continue };
        let Some(before) = changes.partition(id) else { continue };
        if before.leader != Some(broker) || before.leader_epoch != leadership {
            continue;
        }
        let rules = Rules::of(topic, seen.replicated, seen.config);
        let target = Target { spent: true, ..Target::of(before, Election::by(&rules)) };
        if let Some(after) = target.settle(before, &rules, &others) {
            changes.put(id, after);
        }
    }
    changes.record(records);
    Ok(())
}

/// A broker has lost its copies of partitions. It leaves the ISR where other replicas have
/// everything and one of them leads. A new leader epoch makes the leader forget its progress.
///
/// Where its copies `are_gone`, it leaves in any case. As a leader in name only it would hide that the
/// partition is offline, and a reassignment could delete the other copies. A damaged leader also leaves if
/// a complete replica runs and only awaits the comparison of the logs.
pub(super) fn lose(
    seen: Observed<'_, Controller>,
    (broker, epoch): (BrokerId, BrokerEpoch),
    lost: Vec<TopicPartition>,
    are_gone: bool,
    records: &mut Vec<Record>,
) -> Result<Vec<TopicPartition>, Refusal> {
    brokers::in_session(seen.replicated, broker, epoch)?;
    let mut changes = Changes::new(seen);
    let others = Candidates { except: Some(broker), ..Candidates::of(seen.replicated) };
    let mut replaced = Vec::new();
    for id in lost {
        let Some(topic) = seen.replicated.topic_by_id(id.topic) else { continue };
        let Some(before) = changes.partition(id).filter(|now| now.replicas.contains(&broker))
        else {
            continue;
        };
        let rules = Rules::of(topic, seen.replicated, seen.config);
        let election = if are_gone { Election::by(&rules) } else { Election::Usual };
        let remedy = match are_gone {
            true => Remedy::after_loss(seen.replicated, broker, before, &rules),
            false => Remedy::Usual,
        };
        let settle = |spent| {
            let target = Target::of(before, election);
            Target { leaves: Some(broker), lost: Loss::Everything, remedy, spent, ..target }
                .settle(before, &rules, &others)
        };
        let Some(after) = settle(true) else { continue };
        let whole = |one: &BrokerId| before.isr.contains(one) || before.elr.contains(one);
        let led =
            after.leader.is_some_and(|leader| leader != broker && (are_gone || whole(&leader)));
        // Crashed replicas compare their logs only while the partition has no leader.
        let frees_comparison = before.leader == Some(broker)
            && before.replicas.iter().any(|one| whole(one) && others.can_lead(*one));
        if led || is_active(Mutant::LastCopyGivenUp) {
            changes.put(id, after);
            replaced.push(id);
        } else if let Some(after) = settle(false).filter(|_| are_gone || frees_comparison) {
            // The broker asks again and again, and that must not use up the epochs.
            changes.put(id, after);
        }
    }
    changes.record(records);
    Ok(replaced)
}

/// Refuses an ISR change that this leader may not make.
fn check(
    seen: Observed<'_, Controller>,
    broker: BrokerId,
    wanted: &IsrChange,
    before: &Partition,
) -> Result<(), Refusal> {
    let refuse = |why, message: String| Err(Refusal::new(why, message));
    let (leader_epoch, epoch) = (wanted.leader_epoch, wanted.partition_epoch);
    if leader_epoch > before.leader_epoch || epoch > before.epoch {
        return refuse(
            RefusalKind::NotController,
            "The broker knows a newer state of the partition than this controller.".into(),
        );
    }
    if leader_epoch < before.leader_epoch {
        return refuse(
            RefusalKind::FencedLeaderEpoch,
            format!("The current leader epoch is {}, not {leader_epoch}.", before.leader_epoch),
        );
    }
    if before.leader != Some(broker) {
        let leader = before.leader.map_or("none".into(), |leader| leader.to_string());
        return refuse(RefusalKind::RequestInvalid, format!("The current leader is {leader}."));
    }
    if epoch < before.epoch && !is_active(Mutant::StalePartitionEpoch) {
        let message =
            format!("The current partition epoch is {}, not {}.", before.epoch.0, epoch.0);
        return refuse(RefusalKind::InvalidUpdateVersion, message);
    }
    let mut members: Vec<BrokerId> = wanted.isr.iter().map(|(member, _)| *member).collect();
    members.sort_unstable();
    let distinct = members.windows(2).all(|pair| pair[0] != pair[1]);
    if !distinct || !members.iter().all(|member| before.replicas.contains(member)) {
        return refuse(RefusalKind::RequestInvalid, format!("The ISR {members:?} is invalid."));
    }
    if !members.contains(&broker) {
        let message = format!("The ISR {members:?} does not include the leader.");
        return refuse(RefusalKind::RequestInvalid, message);
    }
    for (member, epoch) in &wanted.isr {
        if let Some(reason) = ineligible(seen, *member, *epoch) {
            let message = format!("Broker {member} cannot be in the ISR: {reason}.");
            return refuse(RefusalKind::IneligibleReplica, message);
        }
    }
    Ok(())
}

/// Why a broker cannot be in sync, if it cannot.
fn ineligible(
    seen: Observed<'_, Controller>,
    member: BrokerId,
    epoch: BrokerEpoch,
) -> Option<String> {
    let Some(known) = seen.replicated.broker(member) else {
        return Some("not registered".into());
    };
    if known.stopping.is_some() {
        Some("shutting down".into())
    } else if known.fenced && !is_active(Mutant::FencedJoins) {
        Some("fenced".into())
    } else if known.epoch != epoch && !is_active(Mutant::StaleBrokerEpoch) {
        let expected = known.epoch;
        Some(format!("broker epoch mismatch: requested={epoch} VS expected={expected}"))
    } else {
        None
    }
}
