//! The limits that all machines share.

/// Most requests of one machine that wait for their answer: the members of several groups of the largest
/// size, which all rebalance at once.
pub const REQUESTS_WAITING_MAX: usize = 50_000;

/// How many of the requests that a machine answers in one turn are woken at once. The rest follow,
/// this many after each turn of the shard's reactor. A response costs 20–60 µs, so they delay other
/// work by less than a millisecond.
pub const ANSWERS_AT_ONCE_MAX: usize = 4;

/// Largest batch of a machine's records, in bytes: the most that one request can write.
pub const BATCH_BYTES_MAX: u32 = 16 << 20;

/// Most bytes of records that a coordinator lets one request write, whatever the `max.message.bytes` of its
/// topic. The rest of a batch is for the records of members that leave meanwhile.
pub const REQUEST_RECORDS_BYTES_MAX: usize = 11 << 20;
