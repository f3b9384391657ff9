//! The sizes of the responses that a follower asks for.

use super::settings::{Apply, Setting, Values, row};

pub(super) const PARTITION_BYTES: Setting = row(
    "replica.fetch.max.bytes",
    Values::Number(0, i32::MAX as i64),
    "1048576",
    "bytes",
    "Bytes of one partition in a response to a follower; on a distant link, per 4 ms of round trip.",
    Apply::Number(|config, n| config.replication.partition_bytes_max = n.max(1) as usize),
);

pub(super) const RESPONSE_BYTES: Setting = row(
    "replica.fetch.response.max.bytes",
    Values::Number(0, i32::MAX as i64),
    "10485760",
    "bytes",
    "Bytes of one response to a follower, up to the leader's fetch.max.bytes; a larger batch passes.",
    Apply::Number(|config, n| config.replication.fetch_bytes_max = n.max(1) as usize),
);
