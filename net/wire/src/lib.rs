//! Kafka's wire protocol: decodes and encodes frames, and knows nothing of their meaning.
//!
//! One file per API declares its messages in a table-like form ([`message`]), which yields structs,
//! decoders and encoders. A decoded message borrows the frame and allocates nothing: strings and
//! record sets are slices of the frame, and arrays are checked views ([`Array`]) that are iterated
//! by value. The encoder knows the exact size from the start. It does not copy record bytes: they
//! are announced ([`Records::Elsewhere`]) and joined when the frame is sent ([`Outgoing`]).
//!
//! Both directions exist for every message: the broker decodes requests and encodes responses, our
//! client (peers, tests, perf) the reverse.
//!
//! ```
//! use wire::metadata::{MetadataRequest, MetadataResponse, ResponseTopic};
//! use wire::{ErrorCode, FRAME_LEN_BYTES, Reader, RequestHeader, decode_response};
//!
//! // A client asks …
//! let topics = [wire::metadata::RequestTopic { name: Some("hits"), ..Default::default() }];
//! let request = MetadataRequest { topics: Some((&topics).into()), ..Default::default() };
//! let frame = request.encode(12, 7, Some("me")).into_bytes();
//!
//! // … the broker reads the frame (after its 4-byte length), borrowing it …
//! let mut reader = Reader::new(&frame[FRAME_LEN_BYTES..]);
//! let header = RequestHeader::decode(&mut reader)?;
//! assert_eq!((header.api.name, header.version, header.correlation_id), ("Metadata", 12, 7));
//! let request = MetadataRequest::decode(&mut reader, header.version)?;
//! let mut topics = Vec::new();
//! for topic in request.topics.iter().flatten() {
//!     topics.push(ResponseTopic {
//!         error_code: ErrorCode::UnknownTopicOrPartition,
//!         name: topic.name.map(Into::into),
//!         ..Default::default()
//!     });
//! }
//!
//! // … and answers.
//! let response = MetadataResponse { topics: topics.into(), ..Default::default() };
//! let frame = response.encode(header.version, header.correlation_id).into_bytes();
//! let (correlation_id, response) =
//!     decode_response::<MetadataResponse<'_>>(&frame[FRAME_LEN_BYTES..], 12)?;
//! assert_eq!(correlation_id, 7);
//! assert_eq!(response.topics.first().and_then(|t| t.name).as_deref(), Some("hits"));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Invariants: decoding never panics and never allocates, whatever the bytes (`tests/wire/bounds`,
//! `fuzz/`); every message agrees with the published `kafka-protocol` crate in both directions
//! (`tests/wire/oracle`). A decoder refuses a string that is not UTF-8; [`lossy`] rewrites such a request.

#![deny(unreachable_pub)]

pub mod add_offsets_to_txn;
pub mod add_partitions_to_txn;
pub mod alter_acls;
pub mod alter_configs;
pub mod alter_partition_reassignments;
pub mod alter_replica_log_dirs;
pub mod api_versions;
pub mod apis;
mod array;
pub mod client_quotas;
pub mod consumer_group_describe;
pub mod consumer_group_heartbeat;
pub mod control;
pub mod create_partitions;
pub mod create_topics;
pub mod delegation_tokens;
pub mod delete_groups;
pub mod delete_records;
pub mod delete_topics;
pub mod describe_acls;
pub mod describe_cluster;
pub mod describe_configs;
pub mod describe_groups;
pub mod describe_log_dirs;
pub mod describe_producers;
pub mod describe_quorum;
pub mod describe_topic_partitions;
pub mod describe_transactions;
pub mod elect_leaders;
mod encoded;
pub mod end_txn;
mod error_code;
pub mod fetch;
pub mod find_coordinator;
mod header;
pub mod health;
pub mod heartbeat;
pub mod init_producer_id;
pub mod join_group;
pub mod leave_group;
pub mod lifeline;
pub mod links;
pub mod list_config_resources;
pub mod list_groups;
pub mod list_offsets;
pub mod list_partition_reassignments;
pub mod list_transactions;
pub mod lossy;
pub mod message;
pub mod metadata;
pub mod metadata_fetch;
pub mod offset_commit;
pub mod offset_delete;
pub mod offset_fetch;
pub mod offset_for_leader_epoch;
pub mod produce;
pub mod quorum;
pub mod quorum_change;
mod reader;
pub mod restore;
pub mod sasl;
pub mod scram_credentials;
pub mod shape;
pub mod share_fetch;
pub mod share_group_describe;
pub mod share_group_heartbeat;
pub mod share_group_offsets;
pub mod share_peers;
pub mod streams_group_describe;
pub mod streams_group_heartbeat;
pub mod sync_group;
pub mod top;
pub mod txn_offset_commit;
pub mod unregister_broker;
pub mod update_features;
pub mod write_txn_markers;
mod writer;

pub use array::{Array, Iter};
pub use encoded::{
    Encoded, FRAME_LEN_BYTES, Outgoing, Part, RESPONSE_BYTES_MAX, Run, decode_response,
    encode_request, encode_response, encode_response_within,
};
pub use error_code::ErrorCode;
pub use header::{HeaderError, RequestHeader};
pub use message::{Field, Message, Records, Request, Version};
pub use reader::{
    DecodeError, DecodeErrorKind, ELEMENTS_MAX, Reader, STRING_BYTES_MAX, TEXT_BYTES_MAX,
};
pub use shape::{Shape, ShapeField};
pub use writer::{Cut, Measure, Sink, Writer};
