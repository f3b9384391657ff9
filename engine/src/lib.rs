//! # engine: one log on one disk
//!
//! A partition log on one device. What this crate promises: offsets are contiguous, but for what
//! compaction removed; what [`log::Log::append`] returned can be read in that order; after a crash
//! the log is a prefix of what was appended, at least up to the last completed sync (power), or all
//! of it (process); what was truncated stays away; of each key of a compacted log the newest record
//! is there. What it must not know: topics' names, leaders, clients, sockets.
//!
//! ## The way of a batch
//!
//! ```text
//!  request ── pwritev ──► segment, in the page cache ── sendfile, or a checked copy ──► readers
//!     │                   (acks=1 is answered)    └── written back in steps, flushed later ──► device
//!     └─ copy ──► the shard's journal: one O_DSYNC write for all partitions ──► device
//!                                      (acks=all is answered; consumers may read)
//! ```
//!
//! ## What it promises
//!
//! | when this happens | this is left |
//! |---|---|
//! | the process is killed | everything that was appended |
//! | the power is cut | at least everything below the synced end |
//! | either, during recovery | the same; opening is repeatable |
//! | a write or sync fails | nothing is acknowledged any more, in the whole directory |
//! | the device is full | an append is refused and leaves nothing behind; the log stays readable, and appending goes on when there is room |
//! | any of these, while the end is taken back | a prefix of the old log, at least as long as the new one; once that has ended, the new one |
//! | stored bits flip | the damage is reported with its position, never served (checksums are verified when bytes come from the device: [`log::span`]) and never cut; checkpoints and indexes are rebuilt |
//!
//! And always: what was deleted stays deleted, a retry of an idempotent producer is recognised, a
//! torn tail is cut and reported. Two things the format leaves open: a batch's checksum does not
//! cover its leader epoch, and whether a whole lost sector at the very end had been synced cannot
//! always be told ([`log::recovery::cases`] says when it can). `tests/simulated` tries all of this at every
//! write boundary, and [`log::mutant`] proves that it can see.
//!
//! ## Map
//!
//! * [`log`]: the log. Its segments stand in the page cache as soon as `append` returns. Reading,
//!   recovery, retention, and what a follower needs: appending what a leader wrote, and truncation.
//!   Start here; the drawing of the offsets is in it.
//! * [`journal`]: makes that durable. One file for all logs of a shard, one write in flight: that is
//!   the group commit.
//! * [`batch`]: Kafka's record batch v2, the only record format, as a checked view over bytes.
//!   Bytes on the wire are bytes on disk.
//! * [`segment`]: one file of a log and its index, which is rebuilt and never trusted.
//! * [`producers`]: idempotence. [`epochs`]: which leader wrote which part.
//!   [`checkpoint`]: tiny facts that survive, in two slots.
//! * [`compaction`]: of each key the newest record stays; what is decided there is pure.
//! * [`config`]: settings with Kafka's names, from one table.
//! * [`env`](mod@env): the seams. Everything that can be learnt from outside (clock, disk, chance)
//!   comes through them. [`env::epoll`] and [`env::uring`] are real, with one set of promises;
//!   [`env::sim`] runs on a seed, and its disks lose what was not synced.
//! * [`ids`], [`time`], [`wait`]: the vocabulary. [`histogram`]: how long things take.
//!
//! ## Absent on purpose
//!
//! A second record format, a second offset space, a retry of a failed sync, a `sim` feature (the
//! simulator is an ordinary second environment), `unsafe` outside of the environments.

pub mod batch;
pub mod checkpoint;
pub mod compaction;
pub mod config;
pub mod env;
pub mod epochs;
pub mod histogram;
pub mod ids;
pub mod journal;
pub mod log;
pub mod producers;
pub mod segment;
pub mod time;
pub mod wait;
