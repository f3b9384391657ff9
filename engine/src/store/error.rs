//! The errors of a store.

use std::io;
use std::path::{Path, PathBuf};

use crate::env::real::StartError;
use crate::log::{AppendError, OpenError, ReadError};

/// Why a call on a [`Store`](super::Store) or one of its logs has failed. The message includes the cause.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The shard could not be started.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The file system or the device refused.
    #[error("{action} {}: {source}", dir.display())]
    Io {
        /// The step that failed.
        action: &'static str,
        /// The directory of the store, or of the log.
        dir: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// A synced frame of the journal was damaged. All other records were restored, and the next opening succeeds.
    #[error("the journal in {} was damaged, and synced records may be lost", dir.display())]
    Damaged {
        /// The journal's directory.
        dir: PathBuf,
    },
    /// The store is not started, or it or the log is closed.
    #[error("{} is not open", dir.display())]
    NotOpen {
        /// The directory of the store, or of the log.
        dir: PathBuf,
    },
    /// A log's name must be that of a directory, and not the journal's.
    #[error("{name:?} cannot be the name of a log")]
    Name {
        /// The name as it was given.
        name: String,
    },
    /// A log could not be opened.
    #[error("opening {}: {source}", dir.display())]
    Open {
        /// The log's directory.
        dir: PathBuf,
        /// The reason.
        source: OpenError,
    },
    /// The records make no batch that the log's settings allow.
    #[error("the records are refused: {0}")]
    Batch(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The log has refused a batch.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// The log could not be read.
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl StoreError {
    pub(super) fn io(
        action: &'static str,
        dir: &Path,
    ) -> impl FnOnce(io::Error) -> StoreError + use<> {
        let dir = dir.to_owned();
        move |source| StoreError::Io { action, dir, source }
    }
}
