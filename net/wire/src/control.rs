//! Control (key 10,001, ours): a broker asks the active controller to decide something.
//!
//! Version 0, flexible. Only on peer listeners ([`crate::apis::PRIVATE`]). The request and
//! the response belong to `coordinator::controller` and are opaque here.

use std::borrow::Cow;

use super::ErrorCode;
use super::message::message;

message! {
    /// A request to the controller.
    pub struct ControlRequest<'a>:
        request 10_001 -> ControlResponse<'r>, versions 0..=0, flexible 0;
    {
        /// The controller's request.
        request: &'a [u8],
    }

    /// The controller's decision.
    pub struct ControlResponse<'a>: response 10_001, versions 0..=0, flexible 0;
    {
        /// Why nothing was decided, if so; `NotController`: ask `leader_id`.
        error_code: ErrorCode,
        /// The active controller as far as the answering node knows; -1 if it does not.
        leader_id: i32 = -1,
        /// The controller's response; empty with an error.
        answer: Cow<'a, [u8]>,
        /// The metadata offset at which the decision becomes visible; -1 with an error.
        at: i64 = -1,
    }
}
