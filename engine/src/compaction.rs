//! Compaction keeps the newest record of each key (`cleanup.policy=compact`).
//!
//! ```text
//!  start        first dirty          known to        first uncleanable      end
//!    ├── clean ──────┼─────── dirty ────┼──── dirty ─────────┼── not yet ────┤
//!    │ one record    │ the map learns   │ for the next       │ active, above │
//!    │ of each key   │ these keys       │ round: map is full │ the watermark │
//!    └──── these segments are written anew ────┘             │ or too young  │
//! ```
//! The decisions here are pure: `plan` says which segments, [`map`] remembers where the newest
//! record of each key stands, `filter` decides batch by batch. [`crate::log`] carries it out.
//!
//! A round reads the dirty part once, to fill the map. It then rewrites all segments, oldest first,
//! up to the offset to which the map knows every key. A record is removed only if it has a newer
//! one *below that offset*, so a map that is too small costs a second round and never a record.
//!
//! **Tombstones** (records without a value) are removed last. The first round that finds one has
//! removed the key's older records. It writes now plus `delete.retention.ms` into the batch as its
//! delete horizon (KIP-534). A round after that time removes the tombstone. A consumer that reads
//! the whole log in less time than that sees either a key's tombstone or none of its records.
//! Tombstones and markers stay longer while a replica is out of sync, because it may lack them.
//!
//! **Offsets** are kept, so there are holes between and inside batches. The last batch of every
//! segment stays, empty if need be, so that each segment still ends where the next one begins. That
//! distinguishes a missing file from a hole. The last batch of each producer also stays
//! ([`filter::LastWritten`]), because rebuilding the producer state needs its sequence.
//! So does the first batch of each leader epoch after 0: a new replica learns the epochs from them.
//!
//! **Transactions** are compacted once they are decided: nothing at or above the last stable offset
//! is touched. Aborted records replace no others, and are removed at once. A marker stays until no
//! record of its transaction is left and a horizon has passed.
//!
//! Source: Kafka's `Cleaner`, `LogCleanerManager` and `SkimpyOffsetMap`; KIP-58, KIP-354, KIP-534.

pub(crate) mod aborts;
pub(crate) mod filter;
pub mod map;
pub(crate) mod plan;
