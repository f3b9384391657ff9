//! Changes of [tiers](crate::cluster::tiers), and the rules for the settings of tiered topics.
//!
//! **Fenced**: a commit counts only from the present leader epoch, and as the successor of the present version. So a
//! bucket needs no conditional write, and an object that was written for an earlier version can never be committed.

use std::sync::Arc;

use engine::ids::{LeaderEpoch, Offset, TopicId, TopicPartition};
use engine::mutants::is_active;

use super::placement::Position;
use super::topics::{self, unknown_topic};
use super::{Controller, NewTopic, Refusal, RefusalKind, TopicRef};
use crate::cluster::features::{COMPACTS_BY_DEFAULT, HAS_BUCKET, TIER_VERSION};
use crate::cluster::names::is_internal;
use crate::cluster::tiers::{REMOTE_STORAGE, Tier, TierMutant, TierRecord, is_on, is_tiered};
use crate::cluster::{Cluster, Overrides, Partition, Record, Topic};
use crate::machine::Observed;

const DELETE_ON_DISABLE: &str = "remote.log.delete.on.disable";
const POLICY: &str = "cleanup.policy";
const DEFAULT_POLICY: &str = "log.cleanup.policy";

/// A change of tiers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TierChange {
    /// A leader replaces its partition's entry. The start never falls.
    Commit {
        /// The partition.
        id: TopicPartition,
        /// The sender's leader epoch.
        leader_epoch: LeaderEpoch,
        /// The version that it builds on; `None` for the first entry.
        previous: Option<Offset>,
        /// The new entry.
        tier: Arc<Tier>,
    },
    /// A leader raises the log start.
    Delete {
        /// The partition.
        id: TopicPartition,
        /// The sender's leader epoch.
        leader_epoch: LeaderEpoch,
        /// The first offset to keep.
        to: Offset,
    },
    /// A broker has deleted the objects of one of [`Tiers::purges`](crate::cluster::tiers::Tiers::purges).
    Purged {
        /// The topic.
        topic: TopicId,
        /// The metadata offset of that purge.
        below: Offset,
    },
    /// Creates a topic whose partitions begin with these tiers.
    Restore {
        /// The topic.
        topic: NewTopic,
        /// One for each partition.
        tiers: Vec<Arc<Tier>>,
    },
    /// Deletes a tiered topic and leaves its objects, so that it can be restored from them.
    Forget {
        /// The topic.
        topic: TopicId,
    },
}

impl TierChange {
    /// Refuses every change until all nodes can read it. Brokers check this before they send one.
    pub fn check_enabled(cluster: &Cluster) -> Result<(), Refusal> {
        if cluster.feature(TIER_VERSION) >= 1 {
            return Ok(());
        }
        let message = format!(
            "Tiered storage needs {TIER_VERSION} 1. When all nodes run this release: ringbolt cluster \
             upgrade --feature {TIER_VERSION}"
        );
        Err(Refusal::new(RefusalKind::FeatureUnsupported, message))
    }
}

pub(super) fn alter(
    seen: Observed<'_, Controller>,
    position: &mut Position,
    change: TierChange,
    records: &mut Vec<Record>,
) -> Result<(), Refusal> {
    TierChange::check_enabled(seen.replicated)?;
    let is_unfenced = is_active(TierMutant::CommitsUnfenced);
    let stale =
        || Refusal::new(RefusalKind::InvalidUpdateVersion, "The tier has changed meanwhile.");
    let record = match change {
        TierChange::Commit { id, leader_epoch, previous, tier } => {
            let before = entry(seen.replicated, id, (!is_unfenced).then_some(leader_epoch))?;
            let follows = before.is_none_or(|it| it.version < tier.version && it.end <= tier.end);
            if (before.map(|it| it.version) != previous || !follows) && !is_unfenced {
                return Err(stale());
            }
            let start = before.map_or(tier.start, |before| before.start.max(tier.start));
            TierRecord::Set { id, tier: Arc::new(Tier { start, ..Arc::unwrap_or_clone(tier) }) }
        }
        TierChange::Delete { id, leader_epoch, to } => {
            let before = entry(seen.replicated, id, Some(leader_epoch))?.ok_or_else(stale)?;
            if to <= before.start {
                return Ok(());
            }
            TierRecord::Set { id, tier: Arc::new(Tier { start: to, ..before.clone() }) }
        }
        TierChange::Purged { topic, below } => {
            if !seen.replicated.tiers().purges().any(|purge| purge == (topic, below)) {
                return Ok(());
            }
            TierRecord::Purge { topic, below: None }
        }
        TierChange::Restore { topic, tiers } => {
            return restore(seen, position, topic, tiers, records);
        }
        TierChange::Forget { topic } => {
            let named = vec![TopicRef { name: None, id: Some(topic) }];
            topics::delete(seen, named, records).pop().expect("one was asked for").result?;
            TierRecord::Purge { topic, below: None }
        }
    };
    records.push(Record::TierChanged(record));
    Ok(())
}

/// The entry of a tiered partition that is in this leader epoch.
fn entry(
    cluster: &Cluster,
    id: TopicPartition,
    leader_epoch: Option<LeaderEpoch>,
) -> Result<Option<&Tier>, Refusal> {
    let topic = cluster.topic_by_id(id.topic).filter(|topic| is_tiered(&topic.overrides));
    let partition = topic.and_then(|it| it.partition(id.partition)).ok_or_else(unknown_topic)?;
    if leader_epoch.is_some_and(|epoch| epoch != partition.leader_epoch) {
        return Err(Refusal::new(RefusalKind::FencedLeaderEpoch, "The leader epoch is over."));
    }
    Ok(cluster.tiers().get(id).map(|tier| &**tier))
}

/// As after the promotion of a mirror, the partitions lead in a later generation of epochs than their records have.
fn restore(
    seen: Observed<'_, Controller>,
    position: &mut Position,
    topic: NewTopic,
    tiers: Vec<Arc<Tier>>,
    records: &mut Vec<Record>,
) -> Result<(), Refusal> {
    let next =
        |tier: &Arc<Tier>| tier.epochs.last().map_or(LeaderEpoch(0), |it| it.0).next_generation();
    let epochs: Option<Vec<_>> = tiers.iter().map(next).collect();
    let epochs = epochs
        .ok_or_else(|| Refusal::new(RefusalKind::LimitReached, "A leader epoch is too high."))?;
    let created = topics::create(seen, position, vec![topic], false, &mut Vec::new()).pop();
    let topic = Arc::unwrap_or_clone(created.expect("one was asked for").1?.topic);
    if topic.partitions.len() != tiers.len() || !is_tiered(&topic.overrides) {
        let message = format!("A restore needs {REMOTE_STORAGE}, and a tier for each partition.");
        return Err(Refusal::new(RefusalKind::RequestInvalid, message));
    }
    let ids =
        topic.partitions().map(|(partition, _)| TopicPartition { topic: topic.id, partition });
    let entries = ids.zip(tiers).map(|(id, tier)| {
        // Versions are offsets of the metadata log that has them.
        let tier = Arc::new(Tier { version: Offset::ZERO, ..Arc::unwrap_or_clone(tier) });
        Record::TierChanged(TierRecord::Set { id, tier })
    });
    let entries = Vec::from_iter(entries);
    let placed = topic.partitions.iter().zip(epochs);
    let partitions =
        Vec::from_iter(placed.map(|(it, leader_epoch)| Partition { leader_epoch, ..it.clone() }));
    records.push(Record::TopicCreated(Arc::new(Topic { partitions: partitions.into(), ..topic })));
    records.extend(entries);
    Ok(())
}

/// Refuses a topic's change of overrides from `before` to `after` that tiered storage cannot honour.
pub(super) fn check_settings(
    cluster: &Cluster,
    name: &str,
    before: &Overrides,
    after: &Overrides,
) -> Result<(), Refusal> {
    let invalid = |message: String| Err(Refusal::new(RefusalKind::ConfigInvalid, message));
    if !is_tiered(after) {
        if is_tiered(before) && !is_on(after, DELETE_ON_DISABLE) {
            return invalid(format!(
                "Switching {REMOTE_STORAGE} off deletes the records in the bucket. To do that, set \
                 {DELETE_ON_DISABLE}=true. To keep them and stop uploads, set remote.log.copy.disable=true."
            ));
        }
        return Ok(());
    }
    if !is_tiered(before) {
        if let Some(broker) = cluster.brokers().find(|it| !it.features.contains_key(HAS_BUCKET)) {
            return invalid(format!(
                "Tiered storage is off on broker {}: it needs remote.log.storage.system.enable=true and a bucket.",
                broker.id
            ));
        }
        TierChange::check_enabled(cluster)?;
    }
    let of_all = cluster.broker_overrides(None);
    // An earlier release, or a later change of a broker's file, has left such a topic. Its other settings may change.
    let was_so = is_tiered(before) && before.get(POLICY) == after.get(POLICY);
    if is_internal(name) || compacts(cluster, after, of_all) && !was_so {
        let by_default = match after.contains_key(POLICY) {
            true => String::new(),
            false => {
                format!(" The brokers' {DEFAULT_POLICY} compacts this one: set {POLICY}=delete.")
            }
        };
        return invalid(format!(
            "A compacted topic cannot have {REMOTE_STORAGE}=true.{by_default}"
        ));
    }
    for total in ["retention.ms", "retention.bytes"] {
        let number = |name: &str| after.get(name)?.trim().parse::<i64>().ok();
        if let (Some(most @ 0..), Some(local)) = (number(total), number(&format!("local.{total}")))
            && (local == -1 || local > most)
        {
            return invalid(format!("local.{total} ({local}) exceeds {total} ({most})."));
        }
    }
    Ok(())
}

/// Refuses settings for all brokers under which a tiered topic would newly ask for compaction.
pub(super) fn check_defaults(
    cluster: &Cluster,
    before: &Overrides,
    after: &Overrides,
) -> Result<(), Refusal> {
    if before.get(DEFAULT_POLICY) == after.get(DEFAULT_POLICY) {
        return Ok(());
    }
    let asks = |topic: &Topic, of_all| compacts(cluster, &topic.overrides, Some(of_all));
    let mut tiered = cluster.topics().filter(|it| is_tiered(&it.overrides));
    let Some(topic) = tiered.find(|it| asks(it, after) && !asks(it, before)) else { return Ok(()) };
    let message = format!(
        "{} is tiered, and cannot be compacted. Set {POLICY}=delete for it first.",
        topic.name
    );
    Err(Refusal::new(RefusalKind::ConfigInvalid, message))
}

/// Whether a topic asks for compaction on any broker, with these settings for all of them.
fn compacts(cluster: &Cluster, topic: &Overrides, of_all: Option<&Overrides>) -> bool {
    let asks = |level: Option<&Overrides>, name| Some(level?.get(name)?.contains("compact"));
    asks(Some(topic), POLICY).unwrap_or_else(|| {
        cluster.brokers().any(|broker| {
            asks(cluster.broker_overrides(Some(broker.id)), DEFAULT_POLICY)
                .or(asks(of_all, DEFAULT_POLICY))
                .unwrap_or_else(|| broker.features.contains_key(COMPACTS_BY_DEFAULT))
        })
    })
}
