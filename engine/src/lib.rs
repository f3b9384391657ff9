//! # engine: one log on one disk
//!
//! A partition log on one device. This crate guarantees that offsets are contiguous, except for
//! those that compaction removed. Batches that [`log::Log::append`] accepted can be read in that
//! order. After a crash the log is a prefix of the appended batches: at least up to the last
//! completed sync (power), or write (process). Truncated records never come back. A compacted
//! log has the newest record of each key. The crate must not know about topic names, leaders,
//! clients or sockets.
//!
//! Start with [`Store`]: it opens a directory, recovers it, and gives out its logs.
//!
//! ## The path of a batch
//!
//! ```text
//!  request's buffer ── one copy ──► the cache ── direct write, gathered ──► segment ── flush (bulk, or a busy disk)
//!     │                             (readers)
//!     ├─ the disk has time: copy ──► the synced journal: one O_DSYNC write for all partitions (acks=all)
//!     └─ and with acks=1: copy ────► the buffered journal: one page cache write for all partitions
//! ```
//!
//! ## Guarantees
//!
//! | when this happens | this is left |
//! |---|---|
//! | the process is killed | at least everything below the written end |
//! | the power is cut | at least everything below the synced end |
//! | either, during recovery | the same; opening is repeatable |
//! | a write or sync fails | nothing is acknowledged any more, in the whole directory |
//! | the device is full | an append is refused and leaves nothing behind; the log stays readable, and appending goes on when there is room |
//! | any of these, during a truncation | a prefix of the old log, at least as long as the new one; once that has ended, the new one |
//! | stored bits flip | the damage is reported with its position, never served (checksums are verified when bytes come from the device: `log::span`) and never cut off as a torn tail is; checkpoints and indexes are rebuilt |
//!
//! And always: what was deleted stays deleted, a retry of an idempotent producer is recognised (for
//! how long: [`producers`]), a torn tail is cut and reported. The format leaves two things open: a batch's checksum does not
//! cover its leader epoch, and whether a whole lost sector at the very end had been synced cannot
//! always be told ([`log::recovery::cases`] says when it can). `tests/simulated` tries all of this at every
//! write boundary, and [`mutants`] holds bugs that these tests have to catch.
//!
//! ## Map
//!
//! * [`store`]: one shard's part of a directory: replay, journal, cache, writes, back-pressure and close.
//! * [`log`]: the log. Appending, reading,
//!   recovery, retention, and what a follower needs: appending a leader's batches, and truncation.
//!   The drawing of the offsets is in it.
//! * [`journal`]: makes that durable. It serves all logs of a shard with one write in flight: that is
//!   the group commit.
//! * [`iosched`]: measures a device for all its shards. While that is the limit, busy logs bypass the journal, and old
//!   reads give way to syncs.
//! * [`batch`]: Kafka's record batch v2, the only record format, as a checked view over bytes.
//!   Bytes on the wire are bytes on disk.
//! * [`segment`]: one file of a log and its index, which is rebuilt and never trusted.
//! * [`producers`]: sequence numbers, and the open transactions that set the last stable offset.
//! * [`epochs`]: which leader wrote which part.
//!   [`checkpoint`]: small durable state, in two slots.
//! * [`compaction`]: keeps the newest record of each key; its decisions are pure.
//! * [`config`]: settings with Kafka's names, from one table.
//! * [`env`](mod@env): the seams. Everything that can be learnt from outside (clock, disk, chance)
//!   comes through them. [`env::real`] runs on epoll or io_uring, with one set of promises;
//!   `env::sim` runs on a seed, and its disks lose what was not synced.
//! * [`ids`], [`time`], [`wait`], [`crc`]: the vocabulary. [`histogram`]: how long things take.
//!
//! ## Absent on purpose
//!
//! A second record format, a second offset space, a retry of a failed sync, a `sim` feature (the
//! simulator is an ordinary second environment), `unsafe` outside of the environments.

#![deny(unreachable_pub)]

pub mod batch;
pub mod checkpoint;
pub mod compaction;
pub mod config;
pub mod crc;
pub mod env;
pub mod epochs;
pub mod histogram;
pub mod ids;
pub mod iosched;
pub mod journal;
pub mod log;
pub mod mutants;
pub mod prefetch;
pub mod producers;
pub mod segment;
pub mod splitmix;
pub mod store;
pub mod time;
pub mod wait;

mod backlog;
mod cache;
mod disk;
mod meter;
mod progress;
mod readers;
mod usage;

pub use store::{Store, StoreError, StoreOptions, run};
