//! Lifeline (key 10,008, ours): marks a connection to a controller as one that lives as long as the caller's process.
//!
//! Version 0, flexible. Only on peer listeners ([`crate::apis::PRIVATE`]). Earlier releases close the connection.

use super::message::message;

message! {
    /// Sent when the connection is made, and now and then.
    pub struct LifelineRequest: request 10_008 -> LifelineResponse, versions 0..=0, flexible 0;
    {
        /// The node that calls.
        node_id: i32 = -1,
    }

    /// The controller has noted it.
    pub struct LifelineResponse: response 10_008, versions 0..=0, flexible 0;
    {
        /// The node that answers.
        node_id: i32 = -1,
    }
}
