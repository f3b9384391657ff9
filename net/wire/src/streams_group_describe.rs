//! StreamsGroupDescribe (key 89): streams groups with their topologies, members and tasks (KIP-1071).
//!
//! Versions 0–1, flexible. 1: the assignor's name, and a topology's description (KIP-1331).

use std::borrow::Cow;

use super::message::message;
use super::metadata::OPERATIONS_UNKNOWN;
use super::streams_group_heartbeat::{Endpoint, InternalTopic, KeyValue, TaskIds, TaskOffset};
use super::{Array, ErrorCode};

/// The status of a description that was asked for, and that the broker does not have.
pub const NOT_STORED: i8 = 1;

message! {
    /// The groups to describe.
    pub struct StreamsGroupDescribeRequest<'a>:
        request 89 -> StreamsGroupDescribeResponse<'r>, versions 0..=1, flexible 0;
    {
        /// Their names.
        group_ids: Array<'a, &'a str>,
        /// Whether to return the client's authorized operations on each.
        include_authorized_operations: bool,
        /// Whether to return the processors of each topology.
        include_topology_description: bool [1..],
    }

    /// The groups.
    pub struct StreamsGroupDescribeResponse<'a>: response 89, versions 0..=1, flexible 0;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// Each that was asked for.
        groups: Array<'a, DescribedGroup<'a>>,
    }

    /// One group.
    pub struct DescribedGroup<'a> {
        /// Why it is not described, if so.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
        /// Its name.
        group_id: Cow<'a, str>,
        /// Its state.
        group_state: Cow<'a, str>,
        /// Its epoch.
        group_epoch: i32,
        /// The epoch of its target assignment.
        assignment_epoch: i32,
        /// Its topology.
        topology: Option<Topology<'a>>,
        /// Its members.
        members: Array<'a, Member<'a>>,
        /// The client's authorized operations on it, as bits.
        authorized_operations: i32 = OPERATIONS_UNKNOWN,
        /// The processors of its topology.
        topology_description: Option<TopologyDescription<'a>> [1..],
        /// 0 if those were not asked for, or [`NOT_STORED`].
        topology_description_status: i8 [1..],
        /// Its assignor.
        assignor_name: Option<Cow<'a, str>> [1..],
    }

    /// A topology, with the sizes of its internal topics.
    pub struct Topology<'a> {
        /// The application's version of it.
        epoch: i32,
        /// Its parts.
        subtopologies: Option<Array<'a, Subtopology<'a>>>,
    }

    /// The processors between topics.
    pub struct Subtopology<'a> {
        /// Its id.
        subtopology_id: Cow<'a, str>,
        /// The user's topics that it reads.
        source_topics: Array<'a, Cow<'a, str>>,
        /// The repartition topics that it writes.
        repartition_sink_topics: Array<'a, Cow<'a, str>>,
        /// The changelogs of its stores.
        state_changelog_topics: Array<'a, InternalTopic<'a>>,
        /// The repartition topics that it reads.
        repartition_source_topics: Array<'a, InternalTopic<'a>>,
    }

    /// One member.
    pub struct Member<'a> {
        /// Its id.
        member_id: Cow<'a, str>,
        /// Its epoch.
        member_epoch: i32,
        /// Its instance id, if it is static.
        instance_id: Option<Cow<'a, str>>,
        /// The rack it is in.
        rack_id: Option<Cow<'a, str>>,
        /// Its client's id.
        client_id: Cow<'a, str>,
        /// Where its client is.
        client_host: Cow<'a, str>,
        /// The epoch of its topology.
        topology_epoch: i32,
        /// Its process.
        process_id: Cow<'a, str>,
        /// Where it answers interactive queries.
        user_endpoint: Option<Endpoint<'a>>,
        /// Its `client.tag.*`.
        client_tags: Array<'a, KeyValue<'a>>,
        /// Its positions in changelogs.
        task_offsets: Array<'a, TaskOffset<'a>>,
        /// The ends of those changelogs.
        task_end_offsets: Array<'a, TaskOffset<'a>>,
        /// Its tasks.
        assignment: Assignment<'a>,
        /// The tasks that it is to have.
        target_assignment: Assignment<'a>,
        /// Whether it speaks the classic protocol.
        is_classic: bool,
    }

    /// Tasks by role.
    pub struct Assignment<'a> {
        /// Those that it processes.
        active_tasks: Array<'a, TaskIds<'a>>,
        /// Those whose state it copies.
        standby_tasks: Array<'a, TaskIds<'a>>,
        /// Those that are to move to it.
        warmup_tasks: Array<'a, TaskIds<'a>>,
    }

    /// The processors of a topology. Kafka keeps them in a plug-in, and Ringbolt does not.
    pub struct TopologyDescription<'a> {
        /// By subtopology.
        subtopologies: Array<'a, DescribedSubtopology<'a>>,
        /// Those that fill global stores.
        global_stores: Array<'a, GlobalStore<'a>>,
    }

    /// The processors of a subtopology.
    pub struct DescribedSubtopology<'a> {
        /// Its id.
        subtopology_id: Cow<'a, str>,
        /// The processors.
        nodes: Array<'a, Node<'a>>,
    }

    /// The two processors of a global store.
    pub struct GlobalStore<'a> {
        /// It reads the topic.
        source: Node<'a>,
        /// It writes the store.
        processor: Node<'a>,
    }

    /// A processor.
    pub struct Node<'a> {
        /// Its name.
        name: Cow<'a, str>,
        /// 1 for a source, 3 for a sink, else 2.
        node_type: i8,
        /// The topics that it reads.
        source_topics: Array<'a, Cow<'a, str>>,
        /// The topic that it writes.
        sink_topic: Option<Cow<'a, str>>,
        /// Its stores.
        stores: Array<'a, Cow<'a, str>>,
        /// The processors behind it.
        successors: Array<'a, Cow<'a, str>>,
    }
}
