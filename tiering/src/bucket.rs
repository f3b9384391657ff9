//! An object store: put, get, list and delete. Objects are written once, and whole.

use std::fmt;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::env::{Pool, Slice};
use futures_lite::future::block_on;

use crate::Wait;

mod credentials;
mod directory;
mod listing;
mod refusal;
mod s3;

pub use credentials::{AccessKeys, CredentialsFile};
pub use s3::S3Settings;

/// Most keys of one listing, as in S3.
pub const LISTED_MAX: usize = 1_000;
/// The threads that time pauses. A pause that finds none free may last as long as the longest before it.
const TIMERS: usize = 4;

/// One request.
#[derive(Clone, Debug)]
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

    pub(crate) const PUT: usize = 0;
    pub(crate) const GET: usize = 1;
    pub(crate) const LIST: usize = 2;
    pub(crate) const DELETE: usize = 3;

    /// Its position in [`Operation::KINDS`].
    pub fn kind(&self) -> usize {
        match self {
            Operation::Put(..) => Operation::PUT,
            Operation::Get(..) => Operation::GET,
            Operation::List(..) => Operation::LIST,
            Operation::Delete(..) => Operation::DELETE,
        }
    }
}

/// The result of a request. Fields that it has nothing for are empty.
#[derive(Debug, Default)]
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
    /// The server refuses a signature, because this machine's clock differs from its own.
    WrongClock,
    /// An object is in a storage class that cannot be read at once.
    Archived,
    /// The bucket has newer records of a partition than its cluster knows of.
    Ahead,
    /// The offsets of groups are not saved.
    OffsetsUnsaved,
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
        Cause::WrongClock,
        Cause::Archived,
        Cause::Ahead,
        Cause::OffsetsUnsaved,
    ];

    /// Whether it concerns one object, while the server works.
    pub(crate) fn is_of_object(self) -> bool {
        matches!(self, Cause::Missing | Cause::Damaged | Cause::Archived)
    }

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
            Cause::WrongClock => "wrong-clock",
            Cause::Archived => "archived",
            Cause::Ahead => "ahead",
            Cause::OffsetsUnsaved => "offsets-unsaved",
        }
    }
}

/// Why a request has failed. It never has a URL, because that holds a signature.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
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

    /// Waits before a request is repeated. Callers are on threads of any kind, and have no common timer.
    fn pause(&self, _time: Duration) -> Wait<'static, ()> {
        Box::pin(async {})
    }
}

/// The place of a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "a broker has one")]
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
        let pool = |threads| {
            Pool::here(threads).map(Arc::new).map_err(|error| format!("no thread starts: {error}"))
        };
        Ok(Arc::new(Threads { store, readers: pool(1)?, writers: pool(1)?, timers: pool(TIMERS)? }))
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
    timers: Arc<Pool>,
}

impl Bucket for Threads {
    fn call(&self, operation: Operation) -> Wait<'static, Result<Answer, Fault>> {
        let is_get = matches!(operation, Operation::Get(..));
        let (store, pool) =
            (self.store.clone(), if is_get { &self.readers } else { &self.writers }.clone());
        Box::pin(async move {
            // A request whose caller has left while it was queued is not sent.
            let caller = Arc::new(());
            let waiting = Arc::downgrade(&caller);
            let run = move || (waiting.strong_count() > 0).then(|| store.run(operation));
            pool.run(run).await.expect("its caller waits")
        })
    }

    fn pause(&self, time: Duration) -> Wait<'static, ()> {
        let (timers, until) = (self.timers.clone(), Instant::now() + time);
        let sleep = move || std::thread::sleep(until.saturating_duration_since(Instant::now()));
        Box::pin(async move { timers.run(sleep).await })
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
