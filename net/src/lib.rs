//! # net: Kafka's protocol, and the process
//!
//! This crate answers requests in their order on each connection, bounds the memory of each connection and
//! shard, and gives failures Kafka's error codes (`broker::errors`). It does not know how batches are
//! stored or agreed on. Its only file IO is that of the process itself ([`process::checks`]).
//!
//! ## Rooms
//!
//! The codec ([`wire`]) and the settings ([`config`]) are crates of their own. Each room imports only those before it;
//! `tests/tidy.rs` checks that.
//!
//! | room | holds |
//! |---|---|
//! | [`env`](mod@env) | traits for sockets and for queues between shards: on epoll, io_uring and the simulator |
//! | [`limits`], `top`, [`metrics`] | the limits and their primitives; the busiest clients and slowest requests; the counters |
//! | [`transport`] | TLS, framing, the memory budget, links to other nodes |
//! | [`broker`] | a shard, its partitions, and calls between shards |
//! | [`replica`] | the leader's and the follower's side of replication |
//! | [`mirror`] | the copying of mirror topics from another cluster |
//! | [`hosted`] | groups and transactions: machines whose state is an internal topic |
//! | `share` | the windows of share groups on the partitions that a shard leads |
//! | `scaling` | how many shards are active, and the moves of partitions between them |
//! | [`api`] | the context of a request, the authorizer, the quotas, and the handlers |
//! | `server` | a client's connection: its limits, its authentication, and the `server::pipeline` of its requests |
//! | [`cluster`] | the broker's lifecycle, the metadata image, the controller's client and server |
//! | [`process`] | start-up checks, a shard from start to stop, signals; an [`EmbeddedBroker`] for tests |
//!
//! ## The way of a Produce
//!
//! `server` reads the frame → its `pipeline` checks the login and the quota → `wire` borrows the request
//! from the frame → `api::produce::start` authorizes each topic, finds the owner of
//! each partition, and sends one call to each other shard → `broker::append` checks each batch once →
//! `replication::Partition::append` copies it from the frame into the cache → the shard's journal
//! makes it durable → the in-sync followers confirm it → the append's `Ticket` completes, as early as
//! `acks` allows → `server` answers.
//!
//! ## The way of a Fetch
//!
//! `api::fetch` queries the owners of the partitions that have changed → `broker::read` returns batches in the cache, or the
//! location of older ones in the page cache → the connection's own shard sends them, the latter by
//! `sendfile`. With too little to send, the Fetch parks on its ready set until enough arrives,
//! it times out, or its client disconnects.
//!
//! ## Absent on purpose
//!
//! These paths have no polling loop, and a lock only for a reader's ready set and for a client with a quota.
//! They need no other thread as long as a batch can be
//! checked in one turn of the shard. There are no JSON schemas and no generated code. Every API in
//! [`wire::apis::APIS`] works, and ApiVersions answers from that table.

#![deny(unreachable_pub)]

pub mod api;
pub mod broker;
pub mod cluster;
pub mod env;
pub mod hosted;
mod id_map;
pub mod limits;
pub mod metrics;
pub mod mirror;
pub mod process;
pub mod replica;
mod scaling;
mod server;
mod share;
mod top;
pub mod transport;

pub use process::embedded::EmbeddedBroker;
