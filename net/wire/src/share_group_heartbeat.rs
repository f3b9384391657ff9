//! ShareGroupHeartbeat (key 76): a member of a share group joins, lives and leaves (KIP-932).
//!
//! Version 1, flexible.

use std::borrow::Cow;

use super::consumer_group_heartbeat::Assignment;
use super::message::message;
use super::{Array, ErrorCode};

message! {
    /// A member's identity and subscription. A field is null if it has not changed since the last heartbeat.
    pub struct ShareGroupHeartbeatRequest<'a>:
        request 76 -> ShareGroupHeartbeatResponse<'r>, versions 1..=1, flexible 0;
    {
        /// The group.
        group_id: &'a str,
        /// The id that the member has chosen.
        member_id: &'a str,
        /// Its epoch; 0 to join, -1 to leave.
        member_epoch: i32,
        /// The rack it is in.
        rack_id: Option<&'a str>,
        /// The topics that it is subscribed to.
        subscribed_topic_names: Option<Array<'a, &'a str>>,
    }

    /// The coordinator's instructions to the member.
    pub struct ShareGroupHeartbeatResponse<'a>: response 76, versions 1..=1, flexible 0;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// The error, if any.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
        /// The member's id.
        member_id: Option<Cow<'a, str>>,
        /// Its epoch.
        member_epoch: i32,
        /// Milliseconds to the next heartbeat.
        heartbeat_interval_ms: i32,
        /// Its new assignment; null for no change.
        assignment: Option<Assignment<'a>>,
    }
}
