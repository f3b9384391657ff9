//! An object store: put, get, list and delete. Objects are written once, and whole.

use std::fmt;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use engine::env::{Pool, Slice};
use futures_lite::future::block_on;

use crate::Wait;

mod directory;
mod s3;

pub use s3::S3Settings;

/// Most keys of one listing, as in S3.
pub const LISTED_MAX: usize = 1_000;

/// One request.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Operation {
    /// Stores these bytes under a key.
    Put(String, Slice),
    /// Reads an object, or a range of it.
    Get(String, Option<Range<u64>>),
    /// Lists the first keys that have the first text as their prefix and follow the second.
    List(String, String),
    /// Removes an object, if it is there.
    Delete(String),
}

impl Operation {
    /// The names of all kinds, in the order of [`Operation::kind`].
    pub const KINDS: [&'static str; 4] = ["put", "get", "list", "delete"];

    /// Its position in [`Operation::KINDS`].
    pub fn kind(&self) -> usize {
        match self {
            Operation::Put(..) => 0,
            Operation::Get(..) => 1,
            Operation::List(..) => 2,
            Operation::Delete(..) => 3,
        }
    }
}

/// The result of a request. Fields that it has nothing for are empty.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Answer {
    /// The bytes of a get.
    pub bytes: Vec<u8>,
    /// The keys of a listing, in order.
    pub keys: Vec<String>,
    /// Whether further keys follow.
    pub has_more: bool,
}

/// The kind of a [`Fault`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Cause {
    /// The keys are wrong, or lack a permission.
    Denied,
    /// The bucket does not exist, or this broker has none.
    NoBucket,
    /// The server asks for fewer requests.
    Throttled,
    /// The server does not answer, or fails.
    Unreachable,
    /// The server refuses the request for another reason.
    Refused,
    /// An object does not exist.
    Missing,
    /// An object has other bytes than were written.
    Damaged,
    /// This broker's settings forbid changes to the bucket.
    ReadOnly,
}

impl Cause {
    /// All of them, in order.
    pub const ALL: &[Cause] = &[
        Cause::Denied,
        Cause::NoBucket,
        Cause::Throttled,
        Cause::Unreachable,
        Cause::Refused,
        Cause::Missing,
        Cause::Damaged,
        Cause::ReadOnly,
    ];

    /// Its name in findings and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Cause::Denied => "denied",
            Cause::NoBucket => "no-bucket",
            Cause::Throttled => "throttled",
            Cause::Unreachable => "unreachable",
            Cause::Refused => "refused",
            Cause::ReadOnly => "read-only",
            Cause::Missing => "missing",
            Cause::Damaged => "damaged",
        }
    }
}

/// Why a request has failed. It never has a URL, because that holds a signature.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct Fault {
    /// Its kind.
    pub cause: Cause,
    /// A sentence for the operator.
    pub message: String,
}

impl Fault {
    /// A fault of this kind.
    pub fn new(cause: Cause, message: impl Into<String>) -> Fault {
        Fault { cause, message: message.into() }
    }
}

/// An object store. A request that fails, or whose caller stops waiting, may still take effect.
pub trait Bucket: fmt::Debug + Send + Sync {
    /// Carries out one request, without blocking the caller's thread.
    fn call(&self, operation: Operation) -> Wait<'static, Result<Answer, Fault>>;

    /// Sets how many gets run at a time, and how many other requests.
    fn resize(&self, _readers: usize, _writers: usize) {}
}

/// The place of a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Location {
    /// A server with S3's protocol.
    S3(S3Settings),
    /// A directory that all brokers share.
    Directory(PathBuf),
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::S3(it) => write!(f, "the bucket {} at {}", it.bucket, it.endpoint),
            Location::Directory(root) => write!(f, "the directory {}", root.display()),
        }
    }
}

impl Location {
    /// Starts its threads, on the processors of the calling one. It makes no request.
    pub fn open(&self) -> Result<Arc<dyn Bucket>, String> {
        let store: Arc<dyn Blocking> = match self {
            Location::S3(settings) => Arc::new(s3::S3::new(settings)?),
            Location::Directory(root) => Arc::new(directory::Directory(root.clone())),
        };
        let pool =
            || Pool::here(1).map(Arc::new).map_err(|error| format!("no thread starts: {error}"));
        Ok(Arc::new(Threads { store, readers: pool()?, writers: pool()? }))
    }
}

/// A store whose calls block.
trait Blocking: fmt::Debug + Send + Sync {
    fn run(&self, operation: Operation) -> Result<Answer, Fault>;
}

/// Gets have threads of their own, so that no consumer waits behind uploads.
#[derive(Debug)]
struct Threads {
    store: Arc<dyn Blocking>,
    readers: Arc<Pool>,
    writers: Arc<Pool>,
}

impl Bucket for Threads {
    fn call(&self, operation: Operation) -> Wait<'static, Result<Answer, Fault>> {
        let is_get = matches!(operation, Operation::Get(..));
        let (store, pool) =
            (self.store.clone(), if is_get { &self.readers } else { &self.writers }.clone());
        Box::pin(async move { pool.run(move || store.run(operation)).await })
    }

    fn resize(&self, readers: usize, writers: usize) {
        self.readers.resize(readers);
        self.writers.resize(writers);
    }
}

/// Tries each kind of request on an object of its own below `prefix`, and blocks meanwhile.
pub fn exercise(bucket: &dyn Bucket, prefix: &str, random: u64) -> Result<(), Fault> {
    let (key, bytes) = (format!("{prefix}check/{random:016x}"), random.to_be_bytes().repeat(64));
    let call = |operation: Operation| {
        let kind = Operation::KINDS[operation.kind()];
        let named = |it: Fault| Fault::new(it.cause, format!("a {kind} fails: {it}"));
        block_on(bucket.call(operation)).map_err(named)
    };
    // First, because a server that refuses a put may hang up before it says why.
    call(Operation::List(key.clone(), String::new()))?;
    call(Operation::Put(key.clone(), bytes.clone().into()))?;
    let read = call(Operation::Get(key.clone(), Some(3..99)));
    let listed = call(Operation::List(key.clone(), String::new()));
    call(Operation::Delete(key.clone()))?;
    match (read?.bytes == bytes[3..99], listed?.keys == [key]) {
        (true, true) => Ok(()),
        (false, _) => Err(Fault::new(Cause::Damaged, "a get returns other bytes than were put")),
        (_, false) => Err(Fault::new(Cause::Missing, "a listing lacks a new object")),
    }
}
