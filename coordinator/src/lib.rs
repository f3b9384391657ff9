//! # coordinator: what a cluster agrees on
//!
//! State machines backed by a log. A [`machine::Machine`] reads its state and answers a request
//! with records and replies. A driver appends the records to the machine's log, applies them, and
//! releases a reply when everything that the machine had seen is committed. A start replays the
//! log. There are three machines: the [`controller`], whose state is a [`cluster::Cluster`] and
//! whose committed state every broker holds as an [`image::Image`]; the [`group`] machine, one for
//! each partition of `__consumer_offsets`; and the [`transaction`] machine, one for each partition
//! of `__transaction_state`. An action that a decision triggers elsewhere is an effect. It waits
//! until the decision is committed, and is repeated after a failover.
//!
//! There are two kinds of log. The controller's is that of the [`quorum`]: an odd number of nodes
//! agree on it, and [`metadata`] drives the controller on the one that leads; brokers without a
//! vote follow it with an [`observer`]. A machine on the log of a partition is driven by
//! [`runtime`], through a [`journal`] (not the engine's). Both use the same driver.
//!
//! ```text
//! request ─► decide ─► records ─► append ─► apply ──────────► reply waits …
//!                                   │                              │
//!                                   └────► written, synced ─► committed ─► reply, image
//! ```
//!
//! Invariants:
//! - replay(log) = state: only `apply` changes the stored state, and it reads nothing but the record.
//! - Neither a reply nor an image ever reveals uncommitted state.
//! - One request's records are one batch of the log: after a crash all of them are there or none.
//! - An image is a prefix of the metadata log.
//! - No machine reads a clock, draws a random number, waits, or touches a file; all of that is
//!   in [`journal`], [`runtime`], [`metadata`] and [`quorum`].
//!
//! Imports go one way between the modules, in the order that `net/tests/tidy.rs` lists and checks.
//!
//! The crate knows nothing of sockets, Kafka's wire protocol or the data in partitions.

#![deny(unreachable_pub)]

pub mod cluster;
pub mod config;
pub mod controller;
pub mod group;
pub mod image;
pub mod journal;
pub mod limits;
pub mod link;
pub mod machine;
pub mod metadata;
pub mod observer;
mod primitives;
pub mod quorum;
mod re2;
pub mod records;
pub mod runtime;
mod timers;
pub mod transaction;
