//! Groups of all types: their members and their committed offsets.

use std::collections::BTreeMap;

use serde::Serialize;
use wire::consumer_group_describe::ConsumerGroupDescribeRequest;
use wire::delete_groups::DeleteGroupsRequest;
use wire::describe_groups::DescribeGroupsRequest;
use wire::find_coordinator::{FindCoordinatorRequest, GROUP};
use wire::list_groups::ListGroupsRequest;
use wire::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use wire::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchResponsePartition,
};
use wire::{Array, ErrorCode, Reader, consumer_group_describe, describe_groups};

use super::{Admin, Each, Error, Result, To, TopicPartition, check, nest, only};

/// Longest name of a topic, in bytes. Members write their assignments themselves.
const TOPIC_BYTES_MAX: usize = 249;
/// Most partitions that are read from the assignments of one response.
const ASSIGNED_MAX: usize = 200_000;
/// Most groups whose offsets are sure to fit into one response. Each may bring 32 MiB of metadata.
const FETCHED_GROUPS_MAX: usize = 3;
/// Bytes of an offset beyond the name of its topic.
const OFFSET_BYTES: usize = 64;

/// A group in its coordinator's list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct GroupListing {
    /// Its `group.id`.
    pub name: String,
    /// Kafka's name of its state, such as `Stable` or `Empty`.
    pub state: String,
    /// `classic`, `consumer` (KIP-848), or another of Kafka's group types.
    pub protocol: String,
    /// Its coordinator.
    pub coordinator: i32,
}

/// A group with its members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Group {
    /// Its `group.id`.
    pub name: String,
    /// Kafka's name of its state.
    pub state: String,
    /// `classic`, `consumer`, `share` or `streams`.
    pub protocol: String,
    /// The name of its assignor.
    pub assignor: String,
    /// Its coordinator.
    pub coordinator: i32,
    /// Its members.
    pub members: Vec<Member>,
}

/// A member of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Member {
    /// Its member id.
    pub id: String,
    /// Its `group.instance.id` (KIP-345).
    pub instance_id: Option<String>,
    /// Its `client.id`.
    pub client_id: String,
    /// The address that it connects from.
    pub host: String,
    /// Its partitions.
    pub assignment: Vec<TopicPartition>,
}

type Offsets = BTreeMap<TopicPartition, i64>;

impl Admin {
    /// The groups of each broker that is not fenced.
    pub fn list_groups(&mut self) -> Result<Each<i32, Vec<GroupListing>>> {
        self.each_broker(Admin::groups_of)
    }

    /// The groups that one broker coordinates.
    pub fn groups_of(&mut self, coordinator: i32) -> Result<Vec<GroupListing>> {
        self.call_once(To::Broker(coordinator), &ListGroupsRequest::default(), |response| {
            check(response.error_code, None)?;
            Ok(Vec::from_iter(response.groups.iter().map(|it| GroupListing {
                name: it.group_id.into(),
                state: it.group_state.into(),
                protocol: if it.group_type.is_empty() {
                    "classic".into()
                } else {
                    it.group_type.to_lowercase()
                },
                coordinator,
            })))
        })
    }

    /// One group, or GROUP_ID_NOT_FOUND.
    pub fn group(&mut self, name: &str) -> Result<Group> {
        self.retry(|admin| only(admin.describe_groups(&[name.into()])?)).map_err(|it| it.of(name))
    }

    /// Many groups with their members.
    pub fn describe_groups(&mut self, names: &[String]) -> Result<Each<String, Group>> {
        self.scatter(names.to_vec(), Admin::coordinators_of, |admin, to, share| {
            let coordinator = if let To::Broker(id) = to { id } else { -1 };
            let request = DescribeGroupsRequest {
                groups: share.iter().map(String::as_str).collect(),
                ..Default::default()
            };
            let mut room = ASSIGNED_MAX;
            let mut each = admin.call_once(to, &request, |response| {
                Ok(Each::from_iter(
                    response
                        .groups
                        .iter()
                        .map(|it| (it.group_id.to_string(), classic(it, coordinator, &mut room))),
                ))
            })?;
            let unknown = Err(ErrorCode::GroupIdNotFound.into());
            let others = share.iter().filter(|name| each.get(*name) == Some(&unknown));
            let request = ConsumerGroupDescribeRequest {
                group_ids: others.map(String::as_str).collect(),
                ..Default::default()
            };
            if request.group_ids.is_empty() {
                return Ok(each);
            }
            let asked = admin.call_once(to, &request, |response| {
                let served = response
                    .groups
                    .iter()
                    .filter(|it| it.error_code != ErrorCode::UnsupportedVersion);
                each.extend(served.map(|it| (it.group_id.to_string(), consumer(it, coordinator))));
                Ok(())
            });
            let is_served = |error: &Error| error.code() != Some(ErrorCode::UnsupportedVersion);
            if let Some(error) = asked.err().filter(is_served) {
                return Err(error);
            }
            for describe in [Admin::describe_share_groups, Admin::describe_streams_groups] {
                let others = share.iter().filter(|name| each.get(*name) == Some(&unknown));
                let others = Vec::from_iter(others.map(String::as_str));
                if others.is_empty() {
                    break;
                }
                match describe(admin, coordinator, others) {
                    Ok(all) => each.extend(
                        all.into_iter().filter(|it| it.1.as_ref().err().is_none_or(is_served)),
                    ),
                    Err(error) if is_served(&error) => return Err(error),
                    Err(_) => {}
                }
            }
            Ok(each)
        })
    }

    /// The committed offsets of many groups; of a share group, its start offsets. An unknown group has none.
    pub fn committed(&mut self, names: &[String]) -> Result<Each<String, Offsets>> {
        let mut each = self.consumer_offsets(names)?;
        for (name, windows) in self.windows_instead(&each)? {
            each.insert(
                name,
                windows.map(|all| all.into_iter().map(|(id, it)| (id, it.start)).collect()),
            );
        }
        Ok(each)
    }

    /// The committed offsets of consumer groups.
    pub fn consumer_offsets(&mut self, names: &[String]) -> Result<Each<String, Offsets>> {
        let mut room = self.offsets_bytes_max;
        self.scatter(names.to_vec(), Admin::coordinators_of, |admin, to, share| {
            let mut each = Each::new();
            if admin.offsets_bytes_max == usize::MAX && share.len() > FETCHED_GROUPS_MAX {
                // Most groups are small. Those that do not fit into one response are asked for again below.
                each = admin.offsets_of(to, share, &mut room).unwrap_or_default();
                each.retain(|_, offsets| offsets.is_ok());
            }
            let left = Vec::from_iter(share.iter().filter(|it| !each.contains_key(*it)).cloned());
            for (at, group) in left.iter().enumerate() {
                if !each.contains_key(group) {
                    let some = &left[at..left.len().min(at + FETCHED_GROUPS_MAX)];
                    each.extend(admin.offsets_of(to, some, &mut room)?);
                }
            }
            Ok(each)
        })
    }

    /// Sends one OffsetFetch. A broker before KIP-709 responds for the first group alone.
    fn offsets_of(
        &mut self,
        to: To,
        names: &[String],
        room: &mut usize,
    ) -> Result<Each<String, Offsets>> {
        let groups = names.iter().map(|group_id| OffsetFetchRequestGroup {
            group_id,
            topics: None,
            ..Default::default()
        });
        let request = OffsetFetchRequest {
            group_id: &names[0],
            topics: None,
            groups: groups.collect(),
            require_stable: false,
        };
        self.call_once(to, &request, |response| {
            let topics = response.topics.iter().map(|it| (it.name, it.partitions));
            let mut each =
                Each::from([(names[0].clone(), offsets(response.error_code, topics, room))]);
            for group in &response.groups {
                let topics = group.topics.iter().map(|it| (it.name, it.partitions));
                each.insert(group.group_id.into(), offsets(group.error_code, topics, room));
            }
            Ok(each)
        })
    }

    /// Commits offsets for a group without members. A group with members gets UNKNOWN_MEMBER_ID.
    pub fn commit(&mut self, group_id: &str, offsets: &[(TopicPartition, i64)]) -> Result<()> {
        match self.commit_as(group_id, ("", -1), offsets) {
            // Any other missing group would have been created.
            Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => {
                self.start_share_group_at(group_id, offsets)
            }
            committed => committed,
        }
    }

    /// Commits offsets as the member with this id and epoch.
    pub(super) fn commit_as(
        &mut self,
        group_id: &str,
        (member_id, epoch): (&str, i32),
        offsets: &[(TopicPartition, i64)],
    ) -> Result<()> {
        let partitions = offsets.iter().map(|(id, offset)| {
            let (partition_index, committed_offset) = (id.partition, *offset);
            (
                id,
                OffsetCommitRequestPartition {
                    partition_index,
                    committed_offset,
                    ..Default::default()
                },
            )
        });
        let topics = nest(partitions, |name, partitions| OffsetCommitRequestTopic {
            name,
            partitions,
            ..Default::default()
        });
        let request = OffsetCommitRequest {
            group_id,
            member_id,
            generation_id_or_member_epoch: epoch,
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
    }

    /// Deletes a group without members, and its offsets.
    pub fn delete_group(&mut self, name: &str) -> Result<()> {
        let request = DeleteGroupsRequest { groups_names: vec![name].into() };
        self.retry(|admin| {
            let to = only(admin.coordinators_of(&[name.into()])?)?;
            admin.call_once(to, &request, |response| {
                response
                    .results
                    .iter()
                    .try_for_each(|it| check(it.error_code, None).map_err(|it| it.of(name)))
            })
        })
    }

    pub(super) fn coordinators_of(&mut self, names: &[String]) -> Result<Each<String, To>> {
        let mut each = Each::new();
        let found = |code, id| check(code, None).map(|()| To::Broker(id));
        // A broker before KIP-699 responds for `key` alone.
        for key in names {
            let coordinator_keys = names.iter().map(String::as_str).collect();
            let request = FindCoordinatorRequest { key, key_type: GROUP, coordinator_keys };
            let is_batched = self.call_once(To::Any, &request, |response| {
                each.insert(key.clone(), found(response.error_code, response.node_id));
                each.extend(
                    response
                        .coordinators
                        .iter()
                        .map(|it| (it.key.into(), found(it.error_code, it.node_id))),
                );
                Ok(!response.coordinators.is_empty())
            })?;
            if is_batched {
                break;
            }
        }
        Ok(each)
    }
}

fn offsets<'r>(
    code: ErrorCode,
    topics: impl Iterator<
        Item = (std::borrow::Cow<'r, str>, Array<'r, OffsetFetchResponsePartition<'r>>),
    >,
    room: &mut usize,
) -> Result<Offsets> {
    check(code, None)?;
    let topics = Vec::from_iter(topics);
    let bytes = topics.iter().map(|(name, all)| all.len() * (OFFSET_BYTES + name.len())).sum();
    let too_many = || {
        Error::Invalid("there are too many offsets; `ringbolt group describe` shows them".into())
    };
    *room = room.checked_sub(bytes).ok_or_else(too_many)?;
    let mut offsets = Offsets::new();
    for (name, partitions) in topics {
        for it in partitions.iter().filter(|it| it.committed_offset >= 0) {
            offsets.insert(TopicPartition::new(&name, it.partition_index), it.committed_offset);
        }
    }
    Ok(offsets)
}

fn classic(
    group: describe_groups::DescribedGroup<'_>,
    coordinator: i32,
    room: &mut usize,
) -> Result<Group> {
    check(group.error_code, None)?;
    // Before KIP-1043, an unknown group is no error.
    if group.group_state == "Dead" {
        return Err(ErrorCode::GroupIdNotFound.into());
    }
    let members = group.members.iter().map(|it| Member {
        id: it.member_id.into(),
        instance_id: it.group_instance_id.map(String::from),
        client_id: it.client_id.into(),
        host: it.client_host.trim_start_matches('/').into(),
        assignment: match &*group.protocol_type {
            "consumer" => assignment(&it.member_assignment, room).unwrap_or_default(),
            _ => Vec::new(),
        },
    });
    let (name, state, assignor) =
        (group.group_id.into(), group.group_state.into(), group.protocol_data.into());
    Ok(Group {
        name,
        state,
        protocol: "classic".into(),
        assignor,
        coordinator,
        members: members.collect(),
    })
}

/// Reads Kafka's ConsumerProtocolAssignment, of any version.
fn assignment(bytes: &[u8], room: &mut usize) -> Option<Vec<TopicPartition>> {
    let (mut reader, mut ids) = (Reader::new(bytes.get(2..)?), Vec::new());
    for _ in 0..reader.i32().ok()? {
        let topic = reader.string(false).ok()?.filter(|name| name.len() <= TOPIC_BYTES_MAX)?;
        for _ in 0..reader.i32().ok()? {
            *room = room.checked_sub(1)?;
            ids.push(TopicPartition::new(topic, reader.i32().ok()?));
        }
    }
    Some(ids)
}

fn consumer(group: consumer_group_describe::DescribedGroup<'_>, coordinator: i32) -> Result<Group> {
    check(group.error_code, None)?;
    let ids = |topic: consumer_group_describe::TopicPartitions<'_>| {
        Vec::from_iter(topic.partitions.iter().map(|it| TopicPartition::new(&topic.topic_name, it)))
    };
    let members = group.members.iter().map(|it| Member {
        id: it.member_id.into(),
        instance_id: it.instance_id.map(String::from),
        client_id: it.client_id.into(),
        host: it.client_host.trim_start_matches('/').into(),
        assignment: it.assignment.topic_partitions.iter().flat_map(ids).collect(),
    });
    let (name, state, assignor) =
        (group.group_id.into(), group.group_state.into(), group.assignor_name.into());
    Ok(Group {
        name,
        state,
        protocol: "consumer".into(),
        assignor,
        coordinator,
        members: members.collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_cannot_claim_unbounded_memory() {
        let read = |(name, mut room): (u8, usize)| {
            let bytes = [
                &[0, 0, 0, 0, 0, 1, 0, name][..],
                &vec![b't'; name.into()],
                &[0, 0, 0, 2],
                &[0; 8],
            ];
            assignment(&bytes.concat(), &mut room).map(|ids| ids.len())
        };
        assert_eq!([(249, 2), (250, 2), (1, 1)].map(read), [Some(2), None, None]);
    }
}
