//! Ringbolt's storage engine for any Rust program: durable, append-only logs of records in one directory, on io_uring.
//!
//! An [`Engine`] runs on threads of its own. Its handles are `Send` and `Clone`, and their calls are futures that need no
//! particular runtime:
//!
//! ```
//! use ringbolt::{Engine, Record};
//!
//! # let dir = tempfile::tempdir()?;
//! # futures_lite::future::block_on(async {
//! let engine = Engine::open(&dir).await?;
//! let log = engine.log("orders").await?;
//! let offset = log.append(Record::new("12.50").key("order-7").header("type", "paid")).await?;   // synced
//!
//! let mut tail = log.follow(offset);
//! while let Some(record) = tail.next().await {
//!     assert_eq!(record?.header("type"), Some(&b"paid"[..]));
//! #   break;
//! }
//! engine.close().await
//! # })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! On a plain thread, [`wait`](Call::wait) takes the place of `await`:
//!
//! ```
//! # let dir = tempfile::tempdir()?;
//! let log = ringbolt::Engine::open(&dir).wait()?.log("orders").wait()?;
//! log.append_all(["one", "two"].map(ringbolt::Record::new)).if_end(0).wait()?;
//! for record in log.scan(0).blocking() {
//!     println!("{:?}", record?);
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The crate's features add the other parts of Ringbolt that are made for programs. Only `broker` builds the broker.
//!
//! | feature | adds |
//! |---|---|
//! | `wire` | `wire`, a codec for Kafka's protocol, and `batch`, its record batches |
//! | `client` | `client`, a small blocking client, and `wire` |
//! | `admin` | `admin`, a typed client for any Kafka cluster, and `client` |
//! | `broker` | `EmbeddedBroker`, a broker for tests |
//!
//! ```
//! # #[cfg(all(feature = "broker", feature = "admin"))] {
//! use ringbolt::admin::{Admin, Target};
//!
//! let broker = ringbolt::EmbeddedBroker::start()?;
//! let mut admin = Admin::new(Target::plain(&broker.address().to_string()));
//! assert!(admin.topics()?.is_empty());
//! # }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![deny(unreachable_pub)]

mod answer;
mod append;
mod call;
mod error;
mod handle;
mod jobs;
mod link;
mod log_handle;
mod options;
mod reader;
mod record;
mod settings;
mod shard;
mod stored;
mod threads;

pub use append::Append;
pub use call::Call;
pub use error::{Error, ErrorKind, Result};
pub use handle::Engine;
pub use log_handle::Log;
pub use options::Options;
pub use reader::Reader;
pub use record::{IntoBytes, Record};
pub use settings::Settings;
pub use shard::{Durability, Position};
pub use stored::StoredRecord;

#[cfg(feature = "client")]
pub use client;
#[cfg(feature = "admin")]
pub use client::admin;
#[cfg_attr(not(feature = "wire"), doc(hidden))]
pub use engine::batch;
#[cfg(feature = "broker")]
pub use net::EmbeddedBroker;
#[cfg(feature = "wire")]
pub use wire;

// The store of one shard, for a program whose own thread is that shard. `cargo doc -p engine` has its reference.
#[doc(hidden)]
pub use engine::{
    Store, StoreError, StoreOptions,
    config::LogConfig,
    env::real::RealEnv,
    ids, run,
    store::{IoMode, OwnedRecord, StoreLog, Usage},
    time,
};

/// The log below a [`StoreLog`]: batches without a copy, retention, compaction and truncation.
#[doc(hidden)]
pub mod log {
    pub use engine::env::Slice;
    pub use engine::log::retention::DeleteError;
    pub use engine::log::{
        AppendError, Appended, Chunk, Cleaner, CompactError, Compacted, Limit, Log, OpenError,
        ReadError, TruncateError,
    };
}
