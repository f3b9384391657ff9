//! Translates between the messages of streams groups and the coordinator's types.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use coordinator::group::streams::describe::{Described, DescribedMember};
use coordinator::group::streams::heartbeat::{Heartbeat, HeartbeatReply};
use coordinator::group::streams::topology::{InternalTopic, Subtopology, Topology};
use coordinator::group::streams::{Fault, Task, TaskOffsets, Tasks, assignor, by_subtopology};
use wire::streams_group_heartbeat::{StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse};
use wire::{Array, streams_group_describe as describe, streams_group_heartbeat as heartbeat};

use crate::share::Failure;

/// Kafka's defaults. No warm-up task is ever assigned, and the offsets only show which state a process has.
const RECOVERY_LAG: i32 = 10_000;
const TASK_OFFSET_INTERVAL_MS: i32 = 60_000;

fn pairs(all: &Array<'_, heartbeat::KeyValue<'_>>) -> Vec<(String, String)> {
    all.iter().map(|it| (it.key.into(), it.value.into())).collect()
}

fn tasks(all: &Array<'_, heartbeat::TaskIds<'_>>) -> BTreeSet<Task> {
    let mut tasks = BTreeSet::new();
    for of in all {
        let id: Arc<str> = of.subtopology_id.into();
        tasks.extend(of.partitions.iter().map(|at| Task::new(id.clone(), at)));
    }
    tasks
}

fn offsets(all: &Array<'_, heartbeat::TaskOffset<'_>>) -> TaskOffsets {
    all.iter().map(|it| (Task::new(it.subtopology_id, it.partition), it.offset)).collect()
}

fn internal(told: heartbeat::InternalTopic<'_>) -> InternalTopic {
    let mut topic = InternalTopic::default();
    (topic.partitions, topic.replication_factor) = (told.partitions, told.replication_factor);
    (topic.configs, topic.name) = (pairs(&told.topic_configs), told.name.into());
    topic
}

fn topology(told: &heartbeat::Topology<'_>) -> Result<Arc<Topology>, Fault> {
    let mut topology = Topology { epoch: told.epoch, ..Default::default() };
    for part in &told.subtopologies {
        if !part.source_topic_regex.is_empty() {
            return Err(Fault::InvalidRequest(
                "Regular expressions for source topics are not supported yet.".into(),
            ));
        }
        let mut it = Subtopology {
            sources: part.source_topics.iter().map(String::from).collect(),
            changelogs: part.state_changelog_topics.iter().map(internal).collect(),
            repartition_sinks: part.repartition_sink_topics.iter().map(String::from).collect(),
            repartition_sources: part.repartition_source_topics.iter().map(internal).collect(),
            ..Default::default()
        };
        let groups = part.copartition_groups.iter();
        it.copartitions = groups
            .map(|it| {
                (it.source_topics.iter().collect(), it.repartition_source_topics.iter().collect())
            })
            .collect();
        if topology.subtopologies.insert(part.subtopology_id.into(), it).is_some() {
            return Err(Fault::InvalidTopology("Two subtopologies have the same id.".into()));
        }
    }
    Ok(Arc::new(topology))
}

/// The heartbeat, without the client and the settings.
pub(super) fn heartbeat(request: &StreamsGroupHeartbeatRequest<'_>) -> Result<Heartbeat, Fault> {
    let mut beat = Heartbeat {
        owned: match (&request.active_tasks, &request.standby_tasks, &request.warmup_tasks) {
            (Some(active), Some(standby), Some(_)) => {
                let mut owned = Tasks::default();
                (owned.active, owned.standby) = (tasks(active), tasks(standby));
                Some(owned)
            }
            (None, None, None) => None,
            _ => {
                return Err(Fault::InvalidRequest(
                    "If one task-type is non-null, all must be non-null.".into(),
                ));
            }
        },
        ..Default::default()
    };
    (beat.member, beat.epoch) = (request.member_id.into(), request.member_epoch);
    beat.endpoints_epoch = request.endpoint_information_epoch;
    (beat.instance, beat.rack) =
        (request.instance_id.map(String::from), request.rack_id.map(String::from));
    beat.rebalance_ms = Some(request.rebalance_timeout_ms).filter(|ms| *ms != -1);
    beat.topology = request.topology.as_ref().map(topology).transpose()?;
    beat.process = request.process_id.map(String::from);
    beat.endpoint = request.user_endpoint.as_ref().map(|it| (it.host.to_string(), it.port));
    beat.tags = request.client_tags.as_ref().map(pairs);
    (beat.offsets, beat.end_offsets) = (
        request.task_offsets.as_ref().map(offsets),
        request.task_end_offsets.as_ref().map(offsets),
    );
    beat.shuts_down = request.shutdown_application;
    Ok(beat)
}

fn told_tasks(tasks: &BTreeSet<Task>) -> Array<'static, heartbeat::TaskIds<'static>> {
    let each = by_subtopology(tasks).into_iter();
    each.map(|(id, partitions)| heartbeat::TaskIds {
        subtopology_id: id.to_owned().into(),
        partitions: partitions.into(),
    })
    .collect()
}

fn told_pairs(all: &[(String, String)]) -> Array<'static, heartbeat::KeyValue<'static>> {
    all.iter()
        .cloned()
        .map(|(key, value)| heartbeat::KeyValue { key: key.into(), value: value.into() })
        .collect()
}

fn told_endpoint((host, port): (String, u16)) -> heartbeat::Endpoint<'static> {
    heartbeat::Endpoint { host: host.into(), port }
}

pub(super) fn heartbeat_response(
    member: &str,
    outcome: Result<HeartbeatReply, Failure>,
) -> StreamsGroupHeartbeatResponse<'_> {
    // Java reads the statuses even after an error.
    let empty = StreamsGroupHeartbeatResponse { status: Some(Array::new()), ..Default::default() };
    let reply = match outcome {
        Ok(reply) => reply,
        Err((error_code, message)) => {
            return StreamsGroupHeartbeatResponse {
                error_code,
                error_message: message.map(Cow::Owned),
                ..empty
            };
        }
    };
    let partitions = |all: Vec<(String, Vec<i32>)>| {
        all.into_iter()
            .map(|(topic, all)| heartbeat::TopicPartitions {
                topic: topic.into(),
                partitions: all.into(),
            })
            .collect()
    };
    let endpoints = reply.endpoints.map(|all| {
        let each = all.into_iter().map(|it| heartbeat::EndpointToPartitions {
            user_endpoint: told_endpoint(it.address),
            active_partitions: partitions(it.active),
            standby_partitions: partitions(it.standby),
        });
        each.collect()
    });
    let notices = reply.notices.into_iter().map(|(status, why)| heartbeat::Status {
        status_code: status as i8,
        status_detail: why.into(),
    });
    StreamsGroupHeartbeatResponse {
        member_id: member.into(),
        member_epoch: reply.epoch,
        heartbeat_interval_ms: reply.interval.as_millis() as i32,
        acceptable_recovery_lag_legacy: RECOVERY_LAG,
        task_offset_interval_ms: TASK_OFFSET_INTERVAL_MS,
        acceptable_recovery_lag: RECOVERY_LAG.into(),
        status: Some(notices.collect()),
        active_tasks: reply.tasks.as_ref().map(|it| told_tasks(&it.active)),
        standby_tasks: reply.tasks.as_ref().map(|it| told_tasks(&it.standby)),
        warmup_tasks: reply.tasks.map(|_| Array::new()),
        endpoint_information_epoch: reply.endpoints_epoch,
        partitions_by_user_endpoint: endpoints,
        ..empty
    }
}

pub(super) fn described(
    name: &str,
    found: Result<Described, Failure>,
) -> describe::DescribedGroup<'_> {
    let named = describe::DescribedGroup { group_id: name.into(), ..Default::default() };
    let group = match found {
        Ok(group) => group,
        Err((error_code, message)) => {
            return describe::DescribedGroup {
                error_code,
                error_message: message.map(Cow::Owned),
                ..named
            };
        }
    };
    let is_not_ready = group.state == "NotReady";
    let names = |all: &[String]| all.iter().cloned().map(Cow::Owned).collect();
    let internal = |all: &[InternalTopic]| {
        let each = all.iter().map(|it| heartbeat::InternalTopic {
            name: it.name.clone().into(),
            partitions: group.plan.partitions.get(&it.name).copied().unwrap_or(it.partitions),
            replication_factor: it.replication_factor,
            topic_configs: told_pairs(&it.configs),
        });
        each.collect()
    };
    let subtopologies = group.topology.subtopologies.iter().map(|(id, it)| describe::Subtopology {
        subtopology_id: id.to_string().into(),
        source_topics: names(&it.sources),
        repartition_sink_topics: names(&it.repartition_sinks),
        state_changelog_topics: internal(&it.changelogs),
        repartition_source_topics: internal(&it.repartition_sources),
    });
    describe::DescribedGroup {
        // Kafka has no field for it, and its clients read no message without an error.
        error_message: group.plan.obstacle.clone().filter(|_| is_not_ready).map(|it| it.1.into()),
        group_state: group.state.into(),
        group_epoch: group.epoch,
        assignment_epoch: group.assignment_epoch,
        topology: Some(describe::Topology {
            epoch: group.topology.epoch,
            subtopologies: Some(subtopologies.collect()),
        }),
        members: group.members.into_iter().map(member).collect(),
        assignor_name: Some(assignor::NAME.into()),
        ..named
    }
}

fn member(it: DescribedMember) -> describe::Member<'static> {
    let assignment = |tasks: &Tasks| describe::Assignment {
        active_tasks: told_tasks(&tasks.active),
        standby_tasks: told_tasks(&tasks.standby),
        warmup_tasks: Array::new(),
    };
    let offsets = |all: TaskOffsets| {
        let each = all.into_iter().map(|(task, offset)| heartbeat::TaskOffset {
            subtopology_id: task.subtopology.to_string().into(),
            partition: task.partition,
            offset,
        });
        each.collect()
    };
    describe::Member {
        member_id: it.id.into(),
        member_epoch: it.epoch,
        instance_id: it.member.instance.map(Cow::Owned),
        rack_id: it.member.rack.map(Cow::Owned),
        client_id: it.member.client_id.into(),
        client_host: it.member.client_host.into(),
        topology_epoch: it.member.topology_epoch,
        process_id: it.member.process.into(),
        user_endpoint: it.member.endpoint.map(told_endpoint),
        client_tags: told_pairs(&it.member.tags),
        task_offsets: offsets(it.offsets),
        task_end_offsets: offsets(it.end_offsets),
        assignment: assignment(&it.tasks),
        target_assignment: assignment(&it.target),
        is_classic: false,
    }
}
