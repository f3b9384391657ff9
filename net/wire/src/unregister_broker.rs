//! UnregisterBroker (key 64): removes a permanently stopped broker from the cluster (KIP-500).
//!
//! Version 0, flexible.

use std::borrow::Cow;

use super::ErrorCode;
use super::message::message;

message! {
    /// The broker to unregister.
    pub struct UnregisterBrokerRequest:
        request 64 -> UnregisterBrokerResponse<'r>, versions 0..=0, flexible 0;
    {
        /// The broker.
        broker_id: i32,
    }

    /// Whether the broker was unregistered.
    pub struct UnregisterBrokerResponse<'a>: response 64, versions 0..=0, flexible 0;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// The error, if any.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
    }
}
