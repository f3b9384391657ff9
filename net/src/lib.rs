//! # net: the only door
//!
//! The Kafka protocol and the process. What this crate promises: answers in request order on each
//! connection; bounded memory per connection and shard; every error of the house mapped to Kafka's
//! in one place ([`api::errors`]). What it must not know: how batches are stored or agreed on. It
//! holds no file IO but that of the process itself (lock and identity of the data directory,
//! [`checks`]).
//!
//! ## Map
//!
//! * [`wire`]: frames to messages and back; one declaration per message, nothing of what they mean.
//! * [`api`]: the table of what is served, and one file for each group of APIs. [`api::produce`] with
//!   [`api::append`], and [`api::fetch`], are the two that must be fast.
//! * [`connection`]: one socket. A reader takes frames and starts them, a writer finishes them in
//!   order. [`fetch_session`] remembers what a client reads, [`budget`] counts the memory that
//!   connections make a shard hold.
//! * [`shard`]: a whole broker for the partitions that it owns ([`partitions`]). [`mesh`] carries
//!   [`calls`] between shards; [`ask`] are the small questions. [`log_dirs`]: on which device a
//!   partition is; [`moves`]: how it gets to another one.
//! * [`metadata`]: shard 0 keeps what the cluster agrees on and gives everybody pictures of it.
//!   [`membership`]: this broker registers, beats, takes its leave. [`duties`]: what pictures ask of
//!   partitions, and what their leaders ask of the controller.
//! * [`replica`]: followers and leaders on the wire. [`voter`]: a coordinator among the nodes;
//!   [`controllers`]: asking one from outside; [`link`]: a connection to another node. [`upgrade`]:
//!   no feature is switched on that a coordinator cannot do.
//! * [`node`]: what a shard does from its first turn to its last; [`process`]: the process around
//!   it, with [`checks`], [`watchdog`] and [`stop`]; [`cli`] and [`config`]: what it is told.
//! * [`env`](mod@env): the seams to sockets and lanes, on epoll, on io_uring and on a seed.
//! * [`client`]: a small blocking client that can drive any broker, for tests and `perf`;
//!   [`history`]: what clients did and saw, and whether a broker that keeps its promises can have
//!   caused it.
//!
//! ## A Produce walks
//!
//! `connection` reads the frame → `wire` borrows the request from it → `api::produce::start` finds
//! the owner shard of each partition, appends what is its own and sends the rest on, one message
//! per shard → `api::append` looks each batch through once → `replication::Partition::append` writes
//! it into the segment's page cache → the shard's journal makes it durable → the ticket is done → the
//! writer answers. Until the answer nothing waits for anything but its own durability.
//!
//! ## Absent on purpose
//!
//! No lock and no polling loop on this path, and no other thread as long as a batch can be looked
//! through in one turn of the shard. No JSON schemas, no generated code. No API that does not work:
//! [`api::APIS`] is what ApiVersions answers.

mod abreast;
pub mod api;
pub mod ask;
pub mod budget;
pub mod calls;
pub mod checks;
pub mod cli;
pub mod client;
pub mod config;
pub mod connection;
pub mod controllers;
pub mod duties;
pub mod env;
pub mod fetch_session;
mod files;
pub mod frame;
pub mod history;
pub mod hosted;
pub mod link;
pub mod log_dirs;
pub mod log_lines;
pub mod membership;
pub mod mesh;
pub mod metadata;
pub mod metrics;
pub mod moves;
pub mod node;
pub mod partitions;
pub mod peers;
pub mod process;
pub mod quorum_tool;
pub mod replica;
pub mod shard;
pub mod stop;
pub mod topic_config;
pub mod upgrade;
pub mod voter;
pub mod watchdog;
pub mod wire;
