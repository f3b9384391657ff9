//! QuorumChange (key 10,003, ours): changes the voters of the metadata quorum.
//!
//! Version 0, flexible. Only on controller listeners ([`crate::apis::PRIVATE`]). Kafka has
//! two requests for this (AddRaftVoter, RemoveRaftVoter, KIP-853) that change one voter each. An
//! odd number of voters stays odd only if two join or leave together, or one replaces another.

use std::borrow::Cow;

use super::message::message;
use super::{Array, ErrorCode};

message! {
    /// The controllers to add and remove in one step.
    pub struct QuorumChangeRequest<'a>:
        request 10_003 -> QuorumChangeResponse<'r>, versions 0..=0, flexible 0;
    {
        /// The voters to add.
        add: Array<'a, NewVoter<'a>>,
        /// The voters to remove.
        remove: Array<'a, i32>,
    }

    /// A controller to add as a voter.
    pub struct NewVoter<'a> {
        /// Its node.
        node_id: i32,
        /// Its controller listener, `host:port`.
        endpoint: &'a str,
        /// Its directory.
        directory: [u8; 16],
    }

    /// The outcome.
    pub struct QuorumChangeResponse<'a>: response 10_003, versions 0..=0, flexible 0;
    {
        /// Why nothing was changed, if so; `NotController`: ask `leader_id`.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
        /// The active controller as far as the responding one knows; -1 if unknown.
        leader_id: i32 = -1,
    }
}
