//! Quorum (key 10,000, ours): a message of the metadata quorum, between controllers.
//!
//! Version 0, flexible. Only on peer listeners ([`crate::apis::PRIVATE`]). The payload
//! belongs to `coordinator::quorum` and is opaque here.

use std::borrow::Cow;

use super::message::message;

message! {
    /// A message to a controller.
    pub struct QuorumRequest<'a>:
        request 10_000 -> QuorumResponse<'r>, versions 0..=0, flexible 0;
    {
        /// The payload.
        message: &'a [u8],
    }

    /// The controller's response.
    pub struct QuorumResponse<'a>: response 10_000, versions 0..=0, flexible 0;
    {
        /// The payload.
        message: Cow<'a, [u8]>,
    }
}
