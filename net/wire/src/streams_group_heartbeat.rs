//! StreamsGroupHeartbeat (key 88): a member of a streams group joins, lives and leaves (KIP-1071).
//!
//! Versions 0–1, flexible. 1: a longer recovery lag, and the request for a topology's description (KIP-1331).

use std::borrow::Cow;

use super::message::message;
use super::{Array, ErrorCode};

message! {
    /// A member's identity, topology and tasks. A field is null if it has not changed since the last heartbeat.
    pub struct StreamsGroupHeartbeatRequest<'a>:
        request 88 -> StreamsGroupHeartbeatResponse<'r>, versions 0..=1, flexible 0;
    {
        /// The group.
        group_id: &'a str,
        /// The id that the member has chosen.
        member_id: &'a str,
        /// Its epoch; 0 to join, -1 to leave, -2 if the static member will be back.
        member_epoch: i32,
        /// The version of the endpoints that it knows.
        endpoint_information_epoch: i32,
        /// Its instance id, if it is static.
        instance_id: Option<&'a str>,
        /// The rack it is in.
        rack_id: Option<&'a str>,
        /// Milliseconds that it may take to revoke tasks; -1 for no change.
        rebalance_timeout_ms: i32 = -1,
        /// Its topology, when it joins.
        topology: Option<Topology<'a>>,
        /// The tasks that it processes.
        active_tasks: Option<Array<'a, TaskIds<'a>>>,
        /// The tasks whose state it copies.
        standby_tasks: Option<Array<'a, TaskIds<'a>>>,
        /// The tasks whose state it copies before they move to it.
        warmup_tasks: Option<Array<'a, TaskIds<'a>>>,
        /// Its process.
        process_id: Option<&'a str>,
        /// Where it answers interactive queries.
        user_endpoint: Option<Endpoint<'a>>,
        /// Its `client.tag.*`.
        client_tags: Option<Array<'a, KeyValue<'a>>>,
        /// Its positions in changelogs.
        task_offsets: Option<Array<'a, TaskOffset<'a>>>,
        /// The ends of those changelogs.
        task_end_offsets: Option<Array<'a, TaskOffset<'a>>>,
        /// Whether all members are to shut down.
        shutdown_application: bool,
    }

    /// The topology of an application.
    pub struct Topology<'a> {
        /// The application's version of it.
        epoch: i32,
        /// Its parts.
        subtopologies: Array<'a, Subtopology<'a>>,
    }

    /// The processors between topics.
    pub struct Subtopology<'a> {
        /// Its id.
        subtopology_id: &'a str,
        /// The user's topics that it reads.
        source_topics: Array<'a, &'a str>,
        /// The same by regular expressions.
        source_topic_regex: Array<'a, &'a str>,
        /// The changelogs of its stores.
        state_changelog_topics: Array<'a, InternalTopic<'a>>,
        /// The repartition topics that it writes.
        repartition_sink_topics: Array<'a, &'a str>,
        /// The repartition topics that it reads.
        repartition_source_topics: Array<'a, InternalTopic<'a>>,
        /// The topics that need equally many partitions.
        copartition_groups: Array<'a, CopartitionGroup<'a>>,
    }

    /// Positions in a subtopology's lists of the same names.
    pub struct CopartitionGroup<'a> {
        /// Of the user's topics.
        source_topics: Array<'a, i16>,
        /// Of regular expressions.
        source_topic_regex: Array<'a, i16>,
        /// Of repartition topics.
        repartition_source_topics: Array<'a, i16>,
    }

    /// A topic that the broker creates.
    pub struct InternalTopic<'a> {
        /// Its name.
        name: Cow<'a, str>,
        /// Its partitions; 0 leaves them to the broker.
        partitions: i32,
        /// Its replicas; 0 for the default.
        replication_factor: i16,
        /// Its settings.
        topic_configs: Array<'a, KeyValue<'a>>,
    }

    /// A setting or a tag.
    pub struct KeyValue<'a> {
        /// Its name.
        key: Cow<'a, str>,
        /// Its value.
        value: Cow<'a, str>,
    }

    /// An address for interactive queries.
    pub struct Endpoint<'a> {
        /// Its host.
        host: Cow<'a, str>,
        /// Its port.
        port: u16,
    }

    /// The sum of a task's offsets in its changelogs.
    pub struct TaskOffset<'a> {
        /// The task's subtopology.
        subtopology_id: Cow<'a, str>,
        /// Its partition.
        partition: i32,
        /// The sum.
        offset: i64,
    }

    /// Tasks of one subtopology.
    pub struct TaskIds<'a> {
        /// Its id.
        subtopology_id: Cow<'a, str>,
        /// Their partitions.
        partitions: Array<'a, i32>,
    }

    /// The coordinator's instructions to the member.
    pub struct StreamsGroupHeartbeatResponse<'a>: response 88, versions 0..=1, flexible 0;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// The error, if any.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
        /// The member's id.
        member_id: Cow<'a, str>,
        /// Its epoch.
        member_epoch: i32,
        /// Milliseconds to the next heartbeat.
        heartbeat_interval_ms: i32,
        /// The lag with which a warm-up task counts as caught up.
        acceptable_recovery_lag_legacy: i32 [..=0],
        /// Milliseconds between two reports of the tasks' offsets.
        task_offset_interval_ms: i32,
        /// The lag with which a warm-up task counts as caught up.
        acceptable_recovery_lag: i64 [1..] = -1,
        /// The conditions that the member should know of.
        status: Option<Array<'a, Status<'a>>>,
        /// The tasks that it is to process; null for no change.
        active_tasks: Option<Array<'a, TaskIds<'a>>>,
        /// The tasks whose state it is to copy.
        standby_tasks: Option<Array<'a, TaskIds<'a>>>,
        /// The tasks that are to move to it.
        warmup_tasks: Option<Array<'a, TaskIds<'a>>>,
        /// Whether it is to send a description of its topology.
        topology_description_required: bool [1..],
        /// The version of the endpoints.
        endpoint_information_epoch: i32,
        /// The endpoints; null for no change.
        partitions_by_user_endpoint: Option<Array<'a, EndpointToPartitions<'a>>>,
    }

    /// A condition of the group.
    pub struct Status<'a> {
        /// Kafka's number for it.
        status_code: i8,
        /// Its explanation.
        status_detail: Cow<'a, str>,
    }

    /// A member that answers interactive queries.
    pub struct EndpointToPartitions<'a> {
        /// Its address.
        user_endpoint: Endpoint<'a>,
        /// The source partitions of its active tasks.
        active_partitions: Array<'a, TopicPartitions<'a>>,
        /// Those of its standby tasks.
        standby_partitions: Array<'a, TopicPartitions<'a>>,
    }

    /// Partitions of one topic.
    pub struct TopicPartitions<'a> {
        /// Its name.
        topic: Cow<'a, str>,
        /// The partitions.
        partitions: Array<'a, i32>,
    }
}
