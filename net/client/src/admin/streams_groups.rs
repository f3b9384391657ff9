//! Streams groups (KIP-1071): their members and tasks.

use std::collections::BTreeMap;

use serde::Serialize;
use wire::Array;
use wire::streams_group_describe::{DescribedGroup, StreamsGroupDescribeRequest};
use wire::streams_group_heartbeat::TaskIds;

use super::{Admin, Each, Group, Member, Result, To, TopicPartition, check, only};

/// The [`Group::protocol`] of a streams group.
pub const STREAMS: &str = "streams";

/// The tasks of one member, each named as Kafka Streams does: `SUBTOPOLOGY_PARTITION`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MemberTasks {
    /// Its member id.
    pub member: String,
    /// Its `client.id`.
    pub client_id: String,
    /// The id of its process.
    pub process: String,
    /// The tasks that it processes.
    pub active: Vec<String>,
    /// The tasks whose state it copies.
    pub standby: Vec<String>,
}

impl Admin {
    /// The streams groups among these groups of one coordinator.
    pub(super) fn describe_streams_groups(
        &mut self,
        coordinator: i32,
        names: Vec<&str>,
    ) -> Result<Each<String, Group>> {
        self.read_streams_groups(To::Broker(coordinator), names, |group| read(group, coordinator))
    }

    /// The tasks of each member of a streams group.
    pub fn tasks(&mut self, name: &str) -> Result<Vec<MemberTasks>> {
        let named = |all: Array<'_, TaskIds<'_>>| {
            let each = all.iter().map(|of| {
                Vec::from_iter(of.partitions.iter().map(|at| format!("{}_{at}", of.subtopology_id)))
            });
            each.flatten().collect()
        };
        let read = |group: DescribedGroup<'_>| {
            Vec::from_iter(group.members.iter().map(|it| MemberTasks {
                member: it.member_id.into(),
                client_id: it.client_id.into(),
                process: it.process_id.into(),
                active: named(it.assignment.active_tasks),
                standby: named(it.assignment.standby_tasks),
            }))
        };
        self.retry(|admin| {
            let to = only(admin.coordinators_of(&[name.into()])?)?;
            only(admin.read_streams_groups(to, vec![name], read)?)
        })
    }

    /// Why a streams group is `NotReady`. Kafka and releases before 0.3 do not tell.
    pub fn not_ready_reason(&mut self, name: &str) -> Result<Option<String>> {
        let read = |group: DescribedGroup<'_>| group.error_message.map(String::from);
        self.retry(|admin| {
            let to = only(admin.coordinators_of(&[name.into()])?)?;
            only(admin.read_streams_groups(to, vec![name], read)?)
        })
    }

    fn read_streams_groups<T>(
        &mut self,
        to: To,
        names: Vec<&str>,
        read: impl Fn(DescribedGroup<'_>) -> T,
    ) -> Result<Each<String, T>> {
        let request = StreamsGroupDescribeRequest { group_ids: names.into(), ..Default::default() };
        self.call_once(to, &request, |response| {
            let each = response
                .groups
                .iter()
                .map(|it| (it.group_id.to_string(), check(it.error_code, None).map(|()| read(it))));
            Ok(each.collect())
        })
    }
}

/// A member's partitions are the sources of its active tasks.
fn read(group: DescribedGroup<'_>, coordinator: i32) -> Group {
    let subtopologies = group.topology.iter().flat_map(|it| &it.subtopologies).flatten();
    let sources = BTreeMap::from_iter(subtopologies.map(|it| {
        let repartitioned = it.repartition_source_topics.iter().map(|it| it.name);
        let names = Vec::from_iter(it.source_topics.iter().chain(repartitioned).map(String::from));
        (it.subtopology_id.to_string(), names)
    }));
    let members = group.members.iter().map(|it| {
        let mut assignment = Vec::new();
        for tasks in &it.assignment.active_tasks {
            for topic in sources.get(&*tasks.subtopology_id).into_iter().flatten() {
                assignment.extend(tasks.partitions.iter().map(|at| TopicPartition::new(topic, at)));
            }
        }
        Member {
            id: it.member_id.into(),
            instance_id: it.instance_id.map(String::from),
            client_id: it.client_id.into(),
            host: it.client_host.trim_start_matches('/').into(),
            assignment,
        }
    });
    Group {
        members: members.collect(),
        name: group.group_id.into(),
        state: group.group_state.into(),
        protocol: STREAMS.into(),
        assignor: group.assignor_name.unwrap_or_default().into(),
        coordinator,
    }
}
