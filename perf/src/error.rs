//! The ways in which a measurement fails.

use std::io;
use std::path::{Path, PathBuf};

use client::ClientError;
use wire::ErrorCode;

/// Anything that ends a run.
#[derive(Debug, thiserror::Error)]
pub enum PerfError {
    /// The system refused something outside of a connection.
    #[error("{what}: {source}")]
    System {
        /// The operation that failed.
        what: String,
        /// The system's error.
        source: io::Error,
    },
    /// The connection to a broker failed.
    #[error("broker {broker}: {source}")]
    Connection {
        /// The broker's address.
        broker: String,
        /// The connection's error.
        source: ClientError,
    },
    /// A step of a run failed.
    #[error("{step}: {source}")]
    During {
        /// The system, and what was done with it.
        step: String,
        /// The step's error.
        source: Box<PerfError>,
    },
    /// A broker lacks an API, or its response cannot be decoded.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A call of the admin client.
    #[error(transparent)]
    Admin(#[from] client::admin::Error),
    /// The broker refused a request.
    #[error("{what}: {error}")]
    Refused {
        /// The request.
        what: String,
        /// The error code in the response.
        error: ErrorCode,
    },
    /// The broker that was started here.
    #[error("broker: {0}")]
    Broker(String),
    /// A worker on another machine, which the text names.
    #[error("{0}")]
    Worker(String),
    /// The options do not go together, or ask for something impossible.
    #[error("{0}")]
    Usage(String),
    /// The result cannot be right: records are lost, out of order or of the wrong length.
    #[error("{0}")]
    Wrong(String),
    /// A log of the engine.
    #[error("the log in {}: {why}", dir.display())]
    Log {
        /// Its directory.
        dir: PathBuf,
        /// The log's error message.
        why: String,
    },
}

/// Adds the name of the failed operation to a system error.
pub fn system(what: impl Into<String>) -> impl FnOnce(io::Error) -> PerfError {
    let what = what.into();
    move |source| PerfError::System { what, source }
}

/// The same for something that is done to a file or a directory.
pub fn named(doing: &str, path: &Path) -> impl FnOnce(io::Error) -> PerfError {
    system(format!("{doing} {}", path.display()))
}

/// Adds the step of a run to an error.
pub fn during(step: impl Into<String>) -> impl FnOnce(PerfError) -> PerfError {
    move |source| PerfError::During { step: step.into(), source: source.into() }
}

/// `Ok` for no error, else the refusal of `what`.
pub fn accepted(what: impl Into<String>, error: ErrorCode) -> Result<(), PerfError> {
    match error {
        ErrorCode::None => Ok(()),
        error => Err(PerfError::Refused { what: what.into(), error }),
    }
}
