//! Share groups (KIP-932): their members and their progress.

use std::collections::BTreeMap;

use serde::Serialize;
use wire::share_group_describe::{DescribedGroup, ShareGroupDescribeRequest};
use wire::share_group_offsets::{
    AlterShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequest, DescribedPartition,
    PartitionStart, TopicStarts, WantedGroup,
};

use super::{Admin, Each, Group, Member, Result, To, TopicPartition, check, nest, only};

/// [`Group::protocol`] of a share group.
pub const SHARE: &str = "share";

/// A share group's progress in one partition. Apache Kafka tells only the start and the lag.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Window {
    /// The oldest unfinished record.
    pub start: i64,
    /// The unfinished offsets below the high watermark.
    pub lag: Option<i64>,
    /// The records that members hold.
    pub in_flight: Option<i64>,
    /// The repeated deliveries since the leader has opened the window.
    pub redelivered: Option<i64>,
    /// The record that keeps further ones from being delivered.
    pub blocked_by: Option<Blocker>,
}

/// A record that holds a window back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Blocker {
    /// Its offset.
    pub offset: i64,
    /// Its state, in words.
    pub state: String,
}

/// The windows of one group.
pub type Windows = BTreeMap<TopicPartition, Window>;

impl Window {
    fn read(partition: DescribedPartition<'_>) -> Window {
        let known = |number: i64| (number >= 0).then_some(number);
        let state = partition.blocking_state.into();
        Window {
            start: partition.start_offset,
            lag: known(partition.lag),
            in_flight: known(partition.in_flight),
            redelivered: known(partition.redelivered),
            blocked_by: known(partition.blocking_offset).map(|offset| Blocker { offset, state }),
        }
    }
}

impl Admin {
    /// The windows of many share groups, in the partitions where they have started. Any other group has none.
    pub fn windows(&mut self, names: &[String]) -> Result<Each<String, Windows>> {
        self.scatter(names.to_vec(), Admin::coordinators_of, |admin, to, some| {
            let groups =
                some.iter().map(|group_id| WantedGroup { group_id, topics: None }).collect();
            admin.call_once(to, &DescribeShareGroupOffsetsRequest { groups }, |response| {
                let each = response.groups.iter().map(|group| {
                    let mut windows = Windows::new();
                    for topic in &group.topics {
                        for it in topic.partitions.iter().filter(|it| it.start_offset >= 0) {
                            let id = TopicPartition::new(&topic.topic_name, it.partition_index);
                            windows.insert(id, Window::read(it));
                        }
                    }
                    (group.group_id.into(), check(group.error_code, None).map(|()| windows))
                });
                Ok(each.collect())
            })
        })
    }

    /// The windows of those groups that have no committed `offsets`, and may therefore be share groups. A cluster
    /// without share groups refuses for good, and that is no error.
    pub(super) fn windows_instead(
        &mut self,
        offsets: &Each<String, BTreeMap<TopicPartition, i64>>,
    ) -> Result<Each<String, Windows>> {
        let empty = offsets.iter().filter(|(_, it)| it.as_ref().is_ok_and(BTreeMap::is_empty));
        let mut each = self.windows(&Vec::from_iter(empty.map(|(name, _)| name.clone())))?;
        each.retain(|_, it| {
            it.as_ref().map_or_else(|error| error.is_retriable(), |it| !it.is_empty())
        });
        Ok(each)
    }

    /// The share groups among these groups of one coordinator.
    pub(super) fn describe_share_groups(
        &mut self,
        coordinator: i32,
        names: Vec<&str>,
    ) -> Result<Each<String, Group>> {
        let request = ShareGroupDescribeRequest { group_ids: names.into(), ..Default::default() };
        self.call_once(To::Broker(coordinator), &request, |response| {
            Ok(response
                .groups
                .iter()
                .map(|it| (it.group_id.to_string(), read(it, coordinator)))
                .collect())
        })
    }

    /// Sets the start offsets of a share group without members, and creates the group if it is missing.
    pub fn start_share_group_at(
        &mut self,
        group_id: &str,
        offsets: &[(TopicPartition, i64)],
    ) -> Result<()> {
        let starts = offsets.iter().map(|(id, offset)| {
            (id, PartitionStart { partition_index: id.partition, start_offset: *offset })
        });
        let topics = nest(starts, |topic_name, partitions| TopicStarts { topic_name, partitions });
        let request = AlterShareGroupOffsetsRequest { group_id, topics };
        self.retry(|admin| {
            let to = only(admin.coordinators_of(&[group_id.into()])?)?;
            admin.call_once(to, &request, |response| {
                check(response.error_code, response.error_message.as_deref())?;
                response.responses.iter().try_for_each(|topic| {
                    topic.partitions.iter().try_for_each(|it| check(it.error_code, None))
                })
            })
        })
    }
}

fn read(group: DescribedGroup<'_>, coordinator: i32) -> Result<Group> {
    check(group.error_code, None)?;
    let members = group.members.iter().map(|it| {
        let mut assignment = Vec::new();
        for topic in &it.assignment.topic_partitions {
            assignment.extend(
                topic.partitions.iter().map(|it| TopicPartition::new(&topic.topic_name, it)),
            );
        }
        Member {
            id: it.member_id.into(),
            instance_id: None,
            client_id: it.client_id.into(),
            host: it.client_host.trim_start_matches('/').into(),
            assignment,
        }
    });
    Ok(Group {
        members: members.collect(),
        name: group.group_id.into(),
        state: group.group_state.into(),
        protocol: SHARE.into(),
        assignor: group.assignor_name.into(),
        coordinator,
    })
}
