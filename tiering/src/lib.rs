//! # tiering: old records in a bucket
//!
//! A leader uploads its decided records in objects of a few megabytes, lists them in a manifest, has the controller record
//! that manifest, and then writes a seal for restores. Each replica evicts by itself what the controller has recorded.
//! `net/tests/simulated/sim_cluster/tiers.rs` tries these invariants, each with a [mutant](coordinator::cluster::tiers::TierMutant):
//!
//! * **OnlyDecided**: uploads lie below the last stable offset.
//! * **Fenced**: an entry follows its predecessor, and comes from the present leader.
//! * **NoGapNoOverlap**: a manifest has each batch once, wherever the leaders' segments ended.
//! * **SomewhereAlways**: an entry covers only objects that are stored.
//! * **CountedOnce**: retention counts each byte once.
//! * **DeletedStaysDeleted**: the new start is recorded and sealed before objects go.
//! * **SameAnswer**: records, aborts, producers and lookups do not depend on the tier.
//! * **Bounded**: a read keeps to its size, and a shard to its memory.
//! * **Restorable**: the newest seal leads to all that the controller has recorded.
//!
//! Nothing here is generic in the environment, and nothing is on the path of a local request.
//!
//! ## Map
//!
//! * [`bucket`]: the four operations of an object store; S3, and a directory. [`remote`]: a broker's bucket, with its faults.
//! * [`keys`], `format`, [`manifest`], `block`: the layout of a bucket. [`policy`]: the settings' arithmetic. All pure.
//! * [`host`]: the shard and the replica, as this crate sees them.
//! * [`archive`]: one shard's uploads, evictions, reads and deletions.
//! * [`restore`] and [`offsets`]: seals and saved offsets, and the way back from them. `divergence`: a bucket that is
//!   ahead of its cluster. `cleanup`: the objects of topics that no cluster has any more, by the marks of `presence`.
//! * [`claims`]: the objects that a restored topic reads, and that its origin therefore keeps.

#![deny(unreachable_pub)]

pub mod archive;
mod block;
pub mod bucket;
pub mod claims;
pub mod cleanup;
pub mod divergence;
mod format;
pub mod host;
pub mod keys;
pub mod manifest;
pub mod offsets;
pub mod policy;
mod presence;
pub mod remote;
pub mod restore;
mod tasks;

pub use tasks::try_all;

/// A future that stays on its thread.
pub type Wait<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + 'a>>;
