//! The parts of Ringbolt that are made for other programs, under one name.
//!
//! | feature | adds |
//! |---|---|
//! | none | [`Store`], its [logs](log), and Kafka's record [batches](batch) |
//! | `wire` | `wire`, a codec for Kafka's protocol |
//! | `client` | `client`, a small blocking client, and `wire` |
//! | `admin` | `admin`, a typed client for any Kafka cluster, and `client` |
//! | `broker` | `EmbeddedBroker`, a broker for tests |
//!
//! Only the feature `broker` builds the broker.
//!
//! ```
//! let dir = tempfile::tempdir()?;
//! let records = ringbolt::run(async |env| {
//!     let store = ringbolt::Store::open(&env, dir.path()).await?;
//!     let log = store.log("greetings").await?;
//!     log.append(["one", "two"]).await?;
//!     log.sync().await?;
//!     let records = log.read(ringbolt::ids::Offset::ZERO).await?;
//!     store.close().await.map(|()| records)
//! })?;
//! assert_eq!(records.len(), 2);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! With `broker` and `admin`:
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

#[cfg(feature = "client")]
pub use client;
#[cfg(feature = "admin")]
pub use client::admin;
pub use engine::config::LogConfig;
pub use engine::env::real::RealEnv;
pub use engine::store::{IoMode, OwnedRecord, StoreLog, Usage};
pub use engine::{Store, StoreError, StoreOptions, batch, ids, run, time};
#[cfg(feature = "broker")]
pub use net::EmbeddedBroker;
#[cfg(feature = "wire")]
pub use wire;

/// The log below a [`StoreLog`]: batches without a copy, retention, compaction and truncation.
pub mod log {
    pub use engine::env::Slice;
    pub use engine::log::retention::DeleteError;
    pub use engine::log::{
        AppendError, Appended, Chunk, Cleaner, CompactError, Compacted, Limit, Log, OpenError,
        ReadError, TruncateError,
    };
}
