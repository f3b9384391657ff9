//! DescribeTop (key 10107), Ringbolt's own API behind `ringbolt top`. Version 0, flexible. Release 0.3.0 answers it by
//! closing the connection.

use std::borrow::Cow;

use super::message::message;
use super::{Array, ErrorCode};

/// Most rows of each list in one response.
pub const ROWS_MAX: usize = 1_000;

message! {
    /// Asks a broker for its busiest clients and partitions, and for its slowest requests.
    pub struct DescribeTopRequest: request 10_107 -> DescribeTopResponse<'r>, versions 0..=0, flexible 0;
    {
        /// Most clients to list, and most partitions.
        busiest_max: i32,
        /// Most requests to list.
        slowest_max: i32,
        /// Only requests that were answered within this time are listed. A broker keeps five minutes.
        slowest_within_ms: i32,
        /// Whether the broker also tells what the latencies of Produce requests consist of.
        asks_composition: bool,
    }

    /// The figures of one broker. Partitions of topics that the caller may not describe are left out, or are not named.
    pub struct DescribeTopResponse<'a>: response 10_107, versions 0..=0, flexible 0;
    {
        /// `ClusterAuthorizationFailed` if the caller may not describe the cluster. It then gets only the partitions.
        error_code: ErrorCode,
        /// The time over which the clients and partitions were counted.
        span_ms: i32,
        /// The busiest clients, the busiest first.
        clients: Array<'a, BusyClient<'a>>,
        /// The busiest partitions, likewise.
        partitions: Array<'a, BusyPartition<'a>>,
        /// The slowest request of each client and main cause, the slowest first.
        slowest: Array<'a, SlowRequest<'a>>,
        /// The Produce requests since the broker's start, by ack mode and rising latency.
        composition: Array<'a, LatencyRange<'a>>,
    }

    /// The connections of one host with the same names. Each name has at most 128 bytes.
    pub struct ClientIdentity<'a> {
        /// The principal.
        user: Cow<'a, str>,
        /// The client's name for itself.
        client_id: Cow<'a, str>,
        /// Its IP address.
        address: Cow<'a, str>,
        /// The name and version of its library; empty if it has not told them.
        software: Cow<'a, str>,
    }

    /// The counts of one client.
    pub struct BusyClient<'a> {
        /// The client.
        client: ClientIdentity<'a>,
        /// Its requests.
        requests: i64,
        /// Their bytes.
        bytes_in: i64,
        /// The bytes of their responses.
        bytes_out: i64,
        /// The batches of its Produce requests.
        batches: i64,
        /// Their bytes.
        batch_bytes: i64,
        /// The time for which a quota has held it or has asked it to pause, over all its connections.
        throttled_us: i64,
    }

    /// The counts of one partition.
    pub struct BusyPartition<'a> {
        /// The topic's name.
        topic: Cow<'a, str>,
        /// The partition.
        partition: i32,
        /// The records that producers have appended.
        records_in: i64,
        /// The bytes of their batches.
        bytes_in: i64,
        /// The bytes of the batches that consumers have got.
        bytes_out: i64,
    }

    /// A request, and where it has spent its time.
    pub struct SlowRequest<'a> {
        /// The time since its response.
        age_ms: i64,
        /// The name of its API.
        api: Cow<'a, str>,
        /// Its client.
        client: ClientIdentity<'a>,
        /// The topic of the partition for which it has waited longest; empty if there is none to name.
        topic: Cow<'a, str>,
        /// That partition.
        partition: i32,
        /// Its time by cause, without the waits that the client has asked for.
        causes: Array<'a, TimeOfCause<'a>>,
    }

    /// The time of one cause.
    pub struct TimeOfCause<'a> {
        /// `network`, `queue`, `quota`, `move`, `disk`, `follower`, `bucket`, `controller` or `handler`.
        cause: Cow<'a, str>,
        /// The time in microseconds.
        time_us: i64,
        /// The id of one request's follower; -1 otherwise.
        follower: i32 = -1,
        /// The log directory of one request's disk; empty otherwise.
        dir: Cow<'a, str>,
    }

    /// The Produce requests of one ack mode whose latencies lie in one range.
    pub struct LatencyRange<'a> {
        /// `0`, `1` or `all`.
        acks: Cow<'a, str>,
        /// The end of the range in microseconds; -1 for the last one.
        below_us: i64,
        /// The number of requests.
        requests: i64,
        /// Their time in sum.
        causes: Array<'a, TimeOfCause<'a>>,
    }
}
