//! ShareGroupDescribe (key 77): share groups and their members.
//!
//! Version 1, flexible.

use std::borrow::Cow;

use super::consumer_group_describe::Assignment;
use super::message::message;
use super::{Array, ErrorCode};

message! {
    /// The groups to describe.
    pub struct ShareGroupDescribeRequest<'a>:
        request 77 -> ShareGroupDescribeResponse<'r>, versions 1..=1, flexible 0;
    {
        /// Their names.
        group_ids: Array<'a, &'a str>,
        /// Whether to return the operations that the client may do on each.
        include_authorized_operations: bool,
    }

    /// The groups.
    pub struct ShareGroupDescribeResponse<'a>: response 77, versions 1..=1, flexible 0;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// As asked.
        groups: Array<'a, DescribedGroup<'a>>,
    }

    /// One share group.
    pub struct DescribedGroup<'a> {
        /// The error, if any.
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
        /// Its assignor.
        assignor_name: Cow<'a, str>,
        /// Its members.
        members: Array<'a, Member<'a>>,
        /// The operations that the client may do on it, one bit each.
        authorized_operations: i32 = i32::MIN,
    }

    /// One member.
    pub struct Member<'a> {
        /// Its id.
        member_id: Cow<'a, str>,
        /// The rack it is in.
        rack_id: Option<Cow<'a, str>>,
        /// Its epoch.
        member_epoch: i32,
        /// The client's id.
        client_id: Cow<'a, str>,
        /// Where the client is.
        client_host: Cow<'a, str>,
        /// Its subscription.
        subscribed_topic_names: Array<'a, Cow<'a, str>>,
        /// Its partitions.
        assignment: Assignment<'a>,
    }
}
