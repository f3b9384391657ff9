//! # registry: a schema registry with Confluent's REST API
//!
//! Its state is the replay of one compacted partition, `_schemas`. Every node answers and every node writes. A write
//! names the offset at which the log ended when it was decided, and the partition's leader refuses it at any other. The
//! loser reads on and decides again. So the log is one serial history, and no id is given twice.
//!
//! This crate has no socket and no file. The node gives it a [`Log`], a [`Parser`], and with each request the
//! [`Rights`] of its client. Nothing here runs on a shard.
//!
//! | module | holds |
//! |---|---|
//! | `subject`, `schema` | names with their contexts; a schema with its references and its GUID |
//! | `record` | the records of `_schemas`, in the dialects of Confluent, Karapace and Redpanda |
//! | `state` | the replay of those records, with its indexes; pure |
//! | `store` | the thread that follows the log |
//! | `parser` | the work on schemas that the node does in a confined process |
//! | `api` | the routes |

#![deny(unreachable_pub)]

mod api;
mod parser;
mod record;
mod schema;
mod state;
mod store;
mod subject;
#[cfg(test)]
mod tests;

pub use api::{Action, Error, Registry, Request, Response, Rights, SCHEMA_BYTES_MAX};
pub use parser::{Parser, Task};
pub use record::RawRecord;
pub use store::{AppendError, Chunk, Log, Tail};
