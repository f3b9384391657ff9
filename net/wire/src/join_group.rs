//! JoinGroup (key 11): a member of a classic group asks to join its next generation.
//!
//! Versions 0–9. 1: rebalance timeout. 2: throttle time. 4: a member without an id receives one and
//! retries with it (KIP-394). 5: instance ids (KIP-345). 6: flexible. 7: protocol type in the
//! response (KIP-559). 8: a reason (KIP-800). 9: a leader may have to skip assignment (KIP-814).

use std::borrow::Cow;

use super::message::message;
use super::{Array, ErrorCode};

message! {
    /// A member that wants to join, and its protocols.
    pub struct JoinGroupRequest<'a>:
        request 11 -> JoinGroupResponse<'r>, versions 0..=9, flexible 6;
    {
        /// The group.
        group_id: &'a str,
        /// Milliseconds without a heartbeat after which the member is taken for dead.
        session_timeout_ms: i32,
        /// Milliseconds that a rebalance waits for the member to join again; -1 where the version
        /// lacks it, which means the session timeout.
        rebalance_timeout_ms: i32 [1..] = -1,
        /// The member; empty if it has no id yet.
        member_id: &'a str,
        /// Its instance id, if it is static.
        group_instance_id: Option<&'a str> [5..],
        /// The protocol type: `consumer`, `connect`, …
        protocol_type: &'a str,
        /// The protocols that the member supports, preferred first.
        protocols: Array<'a, JoinGroupRequestProtocol<'a>>,
        /// Why it joins, in words.
        reason: Option<&'a str> [8..],
    }

    /// One protocol that a member can speak.
    pub struct JoinGroupRequestProtocol<'a> {
        /// Its name, for consumers that of an assignor.
        name: &'a str,
        /// The member's metadata for this protocol; for consumers, the subscription.
        metadata: &'a [u8],
    }

    /// The resulting generation.
    pub struct JoinGroupResponse<'a>: response 11, versions 0..=9, flexible 6;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32 [2..],
        /// Why it did not join, if so.
        error_code: ErrorCode,
        /// Number of the generation; -1 with an error.
        generation_id: i32 = -1,
        /// The protocol type.
        protocol_type: Option<Cow<'a, str>> [7..],
        /// The protocol that all speak.
        protocol_name: Option<Cow<'a, str>> [0.., nullable 7..],
        /// The member that computes the assignment.
        leader: Cow<'a, str>,
        /// Whether the leader must skip the assignment.
        skip_assignment: bool [9..],
        /// The member's id.
        member_id: Cow<'a, str>,
        /// The group's members, for the leader.
        members: Array<'a, JoinGroupResponseMember<'a>>,
    }

    /// One member, for the leader.
    pub struct JoinGroupResponseMember<'a> {
        /// Its id.
        member_id: Cow<'a, str>,
        /// Its instance id, if it is static.
        group_instance_id: Option<Cow<'a, str>> [5..],
        /// Its metadata for the chosen protocol.
        metadata: Cow<'a, [u8]>,
    }
}
