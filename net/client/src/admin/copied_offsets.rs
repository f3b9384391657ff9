//! Committed offsets with their leader epochs and metadata, as a link reads and writes them.

use std::collections::BTreeMap;

use coordinator::link::{COPIER, GroupOffset};
use wire::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use wire::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchResponsePartition,
};

use super::{Admin, Each, Result, TopicPartition, check, nest, only};

/// Most offsets of one commit. With the longest metadata, their records still fit one batch.
const COMMITTED_MAX: usize = 200;

/// The offsets of one group.
pub type GroupOffsets = BTreeMap<TopicPartition, GroupOffset>;

impl Admin {
    /// The offsets of groups in the topics that are `wanted`. With `require_stable`, a group has an error while a
    /// transaction may change one of them.
    pub fn group_offsets(
        &mut self,
        groups: &[String],
        require_stable: bool,
        wanted: impl Fn(&str) -> bool,
    ) -> Result<Each<String, GroupOffsets>> {
        self.scatter(groups.to_vec(), Admin::coordinators_of, |admin, to, share| {
            let mut each = Each::new();
            for group_id in share {
                // A broker before KIP-709 reads `group_id`, and a later one `groups`.
                let groups =
                    vec![OffsetFetchRequestGroup { group_id, topics: None, ..Default::default() }];
                let request = OffsetFetchRequest {
                    group_id,
                    topics: None,
                    groups: groups.into(),
                    require_stable,
                };
                let found = admin.call_once(to, &request, |response| {
                    let mut all = GroupOffsets::new();
                    check(response.error_code, None)?;
                    for it in response.topics.iter().filter(|it| wanted(&it.name)) {
                        read_topic(&mut all, &it.name, it.partitions.iter())?;
                    }
                    for group in &response.groups {
                        check(group.error_code, None)?;
                        for it in group.topics.iter().filter(|it| wanted(&it.name)) {
                            read_topic(&mut all, &it.name, it.partitions.iter())?;
                        }
                    }
                    Ok(all)
                });
                each.insert(group_id.clone(), found);
            }
            Ok(each)
        })
    }

    /// Commits a link's copies. A group with members refuses with NON_EMPTY_GROUP.
    pub fn commit_copies(
        &mut self,
        group_id: &str,
        generation: i32,
        offsets: &GroupOffsets,
    ) -> Result<()> {
        Vec::from_iter(offsets).chunks(COMMITTED_MAX).try_for_each(|some| {
            let partitions = some.iter().map(|&(id, it)| {
                let partition = OffsetCommitRequestPartition {
                    partition_index: id.partition,
                    committed_offset: it.offset,
                    committed_leader_epoch: it.leader_epoch,
                    committed_metadata: Some(&it.metadata),
                };
                (id, partition)
            });
            let topics = nest(partitions, |name, partitions| OffsetCommitRequestTopic {
                name,
                partitions,
                ..Default::default()
            });
            let request = OffsetCommitRequest {
                group_id,
                generation_id_or_member_epoch: generation,
                member_id: COPIER,
                topics,
                ..Default::default()
            };
            self.retry(|admin| {
                let to = only(admin.coordinators_of(&[group_id.into()])?)?;
                admin.call_once(to, &request, |response| {
                    response.topics.iter().try_for_each(|topic| {
                        topic.partitions.iter().try_for_each(|it| check(it.error_code, None))
                    })
                })
            })
        })
    }
}

fn read_topic<'r>(
    all: &mut GroupOffsets,
    topic: &str,
    partitions: impl Iterator<Item = OffsetFetchResponsePartition<'r>>,
) -> Result<()> {
    for it in partitions {
        check(it.error_code, None)?;
        if it.committed_offset >= 0 {
            let offset = GroupOffset {
                offset: it.committed_offset,
                leader_epoch: it.committed_leader_epoch.max(-1),
                metadata: it.metadata.unwrap_or_default().into(),
            };
            all.insert(TopicPartition::new(topic, it.partition_index), offset);
        }
    }
    Ok(())
}
