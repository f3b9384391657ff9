//! # operate: see it, steer it, install it
//!
//! This crate is the binary `ringbolt`. It starts a node of [`net`], and adds all that an operator uses.
//! Nothing here runs on a shard, and all steering goes through Kafka's protocol, by [`client::admin`].
//!
//! | module | holds |
//! |---|---|
//! | [`cli`] | the command line, a file for each command |
//! | `node`, `systemd` | the threads beside the shards, and the notices to the init system |
//! | `http`, [`metrics`], `console`, `lag` | the admin listener and its pages |
//! | `balance` | a pure planner, and the executor of its plans |
//! | `link` | the threads that copy topics' settings, offsets and ACLs from another cluster, and promote mirrors |
//! | `declared` | topics, ACLs, quotas, users and settings as a file, and the plan that applies one |
//! | `saved_offsets` | the thread that keeps the groups' offsets of tiered topics in the bucket |
//! | `schemas` | a client of any schema registry, and the decoder of records |
//! | `built_in` | the built-in schema registry's listener, users, log and parser |
//! | `top` | the tables of `ringbolt top`, for the terminal and the console |
//! | `inspect` | a reader of a stopped broker's files |
//! | `check` | the examination of a machine and its settings |
//!
//! `../package` has the unit, the container recipe and the StatefulSet.

#![deny(unreachable_pub)]

mod balance;
#[cfg(feature = "registry")]
mod built_in;
mod check;
pub mod cli;
mod console;
mod declared;
mod http;
mod inspect;
mod lag;
mod link;
pub mod markdown;
pub mod metrics;
mod node;
mod own_target;
mod saved_offsets;
mod schemas;
mod systemd;
mod top;
mod version;
