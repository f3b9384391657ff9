//! MetadataFetch (key 10,002, ours): a broker without a vote follows the committed metadata.
//!
//! Version 0, flexible. Only on peer listeners ([`crate::apis::PRIVATE`]). Any controller
//! responds with the entries that it knows to be committed. The payload belongs to the metadata log
//! (`coordinator::quorum::since`) and is opaque here.

use std::borrow::Cow;

use super::ErrorCode;
use super::message::message;

message! {
    /// The entries to fetch, and how long to wait for them.
    pub struct MetadataFetchRequest:
        request 10_002 -> MetadataFetchResponse<'r>, versions 0..=0, flexible 0;
    {
        /// The broker that asks.
        broker_id: i32 = -1,
        /// First offset that it lacks; 0 for everything.
        from: i64,
        /// Milliseconds to wait for something to be there.
        max_wait_ms: i32,
        /// Approximate size limit. One entry, or a snapshot, is returned whatever its size.
        max_bytes: i32,
    }

    /// The committed metadata from that offset on.
    pub struct MetadataFetchResponse<'a>: response 10_002, versions 0..=0, flexible 0;
    {
        /// The error, if any.
        error_code: ErrorCode,
        /// Entries or a snapshot, with their end and the leader, as the controller encodes them;
        /// empty with an error.
        since: Cow<'a, [u8]>,
    }
}
