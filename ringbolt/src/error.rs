//! The one error of an [`Engine`](crate::Engine) and its logs.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use engine::StoreError;
use engine::env::ErrorClass;
use engine::env::real::LockError;
use engine::log::retention::DeleteError;
use engine::log::{AppendError, OpenError, ReadError, TruncateError};
use engine::segment::log_path;

/// The result of a call on an [`Engine`](crate::Engine) or a [`Log`](crate::Log).
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a call has failed. It prints as a file or directory, and the cause.
#[derive(Clone)]
pub struct Error(Arc<Details>);

struct Details {
    kind: ErrorKind,
    path: PathBuf,
    cause: String,
}

/// The kind of an [`Error`]. Only after [`ErrorKind::Unconfirmed`] and [`ErrorKind::Io`] may a failed change have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// Another engine or a broker has the directory open.
    Locked,
    /// The disk has no room. Reads and the deletion of old records still work, and appends do again once there is room.
    Full,
    /// The disk has filled up during the call. The change may still become durable once there is room.
    Unconfirmed,
    /// Stored bytes are wrong or missing.
    Damaged,
    /// The log does not end at the offset of [`Append::if_end`](crate::Append::if_end).
    Conflict {
        /// The offset that its next record gets.
        end: u64,
    },
    /// An offset lies outside the log.
    OutOfRange {
        /// The offset of its oldest record.
        start: u64,
        /// The offset that its next record gets.
        end: u64,
    },
    /// [`Log::truncate`](crate::Log::truncate) has removed records that a reader has passed.
    Truncated {
        /// The first offset that was removed.
        offset: u64,
    },
    /// The log does not exist, or has been deleted.
    NotFound,
    /// The engine is closed.
    Closed,
    /// A name, a record, a setting or an offset cannot be accepted.
    Invalid,
    /// The system has refused. After a failed write or sync, the engine takes no further change until it is opened again.
    Io,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, path: &Path, cause: impl fmt::Display) -> Error {
        Error(Arc::new(Details { kind, path: path.to_owned(), cause: cause.to_string() }))
    }

    /// Its kind.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// The file or directory that it is about.
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    pub(crate) fn closed(path: &Path) -> Error {
        Error::new(ErrorKind::Closed, path, "the engine is closed")
    }

    pub(crate) fn full(path: &Path) -> Error {
        let cause = "the disk is full, or only its reserve for deletions and checkpoints is left";
        Error::new(ErrorKind::Full, path, cause)
    }

    pub(crate) fn out_of_range(dir: &Path, offset: u64, start: u64, end: u64) -> Error {
        let cause = format!(
            "offset {offset} is outside the log, which starts at {start} and ends at {end}"
        );
        Error::new(ErrorKind::OutOfRange { start, end }, dir, cause)
    }
}

/// An error of the engine's internals.
pub(crate) trait Cause {
    /// The same for the user. It is about `path`, unless it names a file of its own.
    fn at(self, path: &Path) -> Error;
}

impl Cause for io::Error {
    fn at(self, path: &Path) -> Error {
        match self.kind() {
            _ if ErrorClass::of(&self) == ErrorClass::Full => Error::full(path),
            io::ErrorKind::ResourceBusy => Error::new(ErrorKind::Locked, path, self),
            io::ErrorKind::InvalidData => Error::new(ErrorKind::Damaged, path, self),
            _ => Error::new(ErrorKind::Io, path, self),
        }
    }
}

impl Cause for LockError {
    fn at(self, path: &Path) -> Error {
        match self {
            LockError::Held { process: Some(process), .. } => Error::new(
                ErrorKind::Locked,
                path,
                format!("process {process} has this directory open"),
            ),
            LockError::Held { .. } => {
                Error::new(ErrorKind::Locked, path, "another process has this directory open")
            }
            LockError::Io { source, .. } => source.at(path),
        }
    }
}

impl Cause for StoreError {
    fn at(self, path: &Path) -> Error {
        match self {
            StoreError::Io { dir, source, .. } => source.at(&dir),
            StoreError::Damaged { ref dir } => Error::new(ErrorKind::Damaged, dir, &self),
            StoreError::NotOpen { dir } => Error::closed(&dir),
            StoreError::Open { dir, source } => source.at(&dir),
            StoreError::Append(AppendError::NoSpace) => Error::full(path),
            StoreError::Append(AppendError::Closed) => Error::closed(path),
            StoreError::Read(error) => error.at(path),
            StoreError::Name { .. } | StoreError::Batch(_) => {
                Error::new(ErrorKind::Invalid, path, self)
            }
            other => Error::new(ErrorKind::Io, path, other),
        }
    }
}

impl Cause for OpenError {
    fn at(self, dir: &Path) -> Error {
        match self {
            OpenError::Damaged { path, pos, why, .. } => damaged(&path, pos, why),
            OpenError::Gap { from, to, .. } | OpenError::Incomplete { from, to, .. } => {
                let cause = format!(
                    "the offsets {from}..{to} are missing: a segment was removed or shortened"
                );
                Error::new(ErrorKind::Damaged, dir, cause)
            }
            OpenError::Gone { .. } => {
                Error::new(ErrorKind::Damaged, dir, "all segments of the log are missing")
            }
            OpenError::Device(error) => error.at(dir),
        }
    }
}

impl Cause for ReadError {
    fn at(self, dir: &Path) -> Error {
        match self {
            ReadError::OutOfRange { asked, start, end } => {
                Error::out_of_range(dir, asked.value(), start.value(), end.value())
            }
            ReadError::Damaged { segment, pos, why } => damaged(&log_path(dir, segment), pos, why),
            ReadError::Undecodable(_) => Error::new(ErrorKind::Damaged, dir, self),
            ReadError::Device(error) if error.kind() == io::ErrorKind::NotFound => {
                Error::new(ErrorKind::Damaged, dir, "a segment of the log was removed")
            }
            ReadError::Device(error) => error.at(dir),
        }
    }
}

impl Cause for TruncateError {
    fn at(self, dir: &Path) -> Error {
        match self {
            TruncateError::BelowStart { .. } | TruncateError::Compacted { .. } => {
                Error::new(ErrorKind::Invalid, dir, self)
            }
            TruncateError::Ended => Error::closed(dir),
            TruncateError::Unreadable(error) => error.at(dir),
            TruncateError::Device(error) => error.at(dir),
        }
    }
}

impl Cause for DeleteError {
    fn at(self, dir: &Path) -> Error {
        match self {
            DeleteError::OutOfRange { .. } => Error::new(ErrorKind::Invalid, dir, self),
            // Readers have seen the new start already.
            DeleteError::Device(error) if ErrorClass::of(&error) == ErrorClass::Full => Error::new(
                ErrorKind::Unconfirmed,
                dir,
                "the disk has no room to store the new start",
            ),
            DeleteError::Device(error) => error.at(dir),
        }
    }
}

fn damaged(file: &Path, pos: u64, why: &str) -> Error {
    Error::new(ErrorKind::Damaged, file, format!("damaged at byte {pos}: {why}"))
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.0.path.display(), self.0.cause)
    }
}

/// A `main` that returns the error prints this form.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self} ({:?})", self.0.kind)
    }
}

impl std::error::Error for Error {}

impl From<Error> for io::Error {
    fn from(error: Error) -> io::Error {
        let kind = match error.kind() {
            ErrorKind::Locked => io::ErrorKind::ResourceBusy,
            ErrorKind::Full => io::ErrorKind::StorageFull,
            ErrorKind::Damaged => io::ErrorKind::InvalidData,
            ErrorKind::NotFound => io::ErrorKind::NotFound,
            ErrorKind::Invalid | ErrorKind::OutOfRange { .. } => io::ErrorKind::InvalidInput,
            _ => io::ErrorKind::Other,
        };
        io::Error::new(kind, error)
    }
}
