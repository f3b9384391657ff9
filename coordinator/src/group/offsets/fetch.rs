//! OffsetFetch. Kafka: `OffsetMetadataManager.fetchOffsets` and `fetchAllOffsets`.
//!
//! A fetch that requires stable offsets ([`FetchOffsets::require_stable`]) is answered
//! [`GroupFault::UnstableOffsetCommit`] for those that an open transaction is about to change.

use std::cell::Cell;

use super::Committed;
use super::sweep::is_gone;
use crate::group::request::{
    ANSWER_BYTES_MAX, CommittedOffset, FetchOffsets, Fetched, FetchedOffset, GroupFault,
};
use crate::group::{Group, Replicated, Volatile, streams};

/// Most bytes of metadata that are returned for one group. A client with more asks for fewer partitions.
const METADATA_BYTES_MAX: usize = 2 * ANSWER_BYTES_MAX;

/// One group's committed offsets. A missing group has none, which is not an error. A member of a
/// consumer group must send its current epoch. An offset of a deleted topic counts as removed.
pub(in crate::group) fn fetch(
    replicated: &Replicated,
    volatile: &Volatile,
    request: FetchOffsets,
) -> Fetched {
    let group = request.group;
    if let Some(Group::Consumer(members)) = replicated.groups.get(&group) {
        let (member, epoch) = match &request.member {
            Some((member, epoch)) => (Some(member.as_str()), *epoch),
            None => (None, -1),
        };
        if let Err(fault) = members.check_fetch(member, epoch) {
            return Fetched { group, topics: Err(fault.into()) };
        }
    }
    if let (Some((_, members)), Some((member, epoch))) =
        (streams::find(replicated, &group), &request.member)
        && let Err(fault) = members.admit_fetch(member, *epoch)
    {
        return Fetched { group, topics: Err(fault) };
    }
    let (offset, is_pending) =
        (replicated.offsets.lookup(&group), replicated.pending.lookup(&group));
    let stable = request.require_stable;
    let metadata = Cell::new(0);
    let fits = |committed: &&Committed| {
        metadata.update(|sum| sum + committed.metadata().len());
        metadata.get() <= METADATA_BYTES_MAX
    };
    let told = |topic: &str, partition: i32, committed: Option<&Committed>| match stable {
        true if is_pending(topic, partition) => {
            let fault = Some(GroupFault::UnstableOffsetCommit);
            FetchedOffset { partition, committed: None, fault }
        }
        _ => {
            let deleted = volatile.sweep.deleted(topic);
            let counts =
                |it: &&Committed| !is_gone(&volatile.topics, deleted, it.topic_id, it.committed);
            told(partition, committed.filter(counts).filter(fits))
        }
    };
    let topics = match request.topics {
        Some(topics) => topics
            .into_iter()
            .map(|(topic, partitions)| {
                let told =
                    partitions.into_iter().map(|at| told(&topic, at, offset(&topic, at))).collect();
                (topic, told)
            })
            .collect(),
        None => all(replicated, &group, told),
    };
    let fits = metadata.get() <= METADATA_BYTES_MAX;
    Fetched { group, topics: fits.then_some(topics).ok_or(GroupFault::OffsetMetadataTooLarge) }
}

fn all(
    replicated: &Replicated,
    group: &str,
    told: impl Fn(&str, i32, Option<&Committed>) -> FetchedOffset,
) -> Vec<(String, Vec<FetchedOffset>)> {
    let mut topics: Vec<(String, Vec<FetchedOffset>)> = Vec::new();
    for (topic, partition, committed) in replicated.offsets.of_group(group) {
        let told = told(topic, partition, Some(committed));
        match topics.last_mut() {
            Some((last, partitions)) if **last == **topic => partitions.push(told),
            _ => topics.push((topic.to_string(), vec![told])),
        }
    }
    topics
}

fn told(partition: i32, committed: Option<&Committed>) -> FetchedOffset {
    let committed = committed.map(|committed| CommittedOffset {
        offset: committed.offset,
        leader_epoch: committed.leader_epoch(),
        metadata: committed.metadata().into(),
    });
    FetchedOffset { partition, committed, fault: None }
}
