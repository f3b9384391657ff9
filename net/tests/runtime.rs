//! The runtimes below a shard: their streams, listeners and lanes, and the watchdog.

#[path = "runtime/remounts.rs"]
mod remounts;
#[path = "runtime/streams.rs"]
mod streams;
#[path = "runtime/watchdog.rs"]
mod watchdog;
