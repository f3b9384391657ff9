//! # operate: see it, steer it, install it
//!
//! This crate is the binary `ringbolt`. It starts a node of [`net`], and adds all that an operator uses.
//! Nothing here runs on a shard, and all steering goes through Kafka's protocol.

pub mod admin;
pub mod balance;
pub mod check;
pub mod cli;
pub mod console;
pub mod http;
pub mod lag;
pub mod metrics;
pub mod node;
pub mod systemd;
pub mod units;
