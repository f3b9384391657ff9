//! Keeps the state up to date with the log.
//!
//! One thread reads the log, each second and whenever a request asks for it. Each such *round* first asks the leader
//! where the log ends. So a request that has waited for a round sees all that was acknowledged before it, on any node.

use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, Weak};
use std::time::{Duration, Instant};

use crate::record::RawRecord;
use crate::state::State;

/// The time between two rounds that no request has asked for, and after one that has failed.
const ROUND_EVERY: Duration = Duration::from_secs(1);
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The committed end of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tail {
    /// The offset behind its last record; 0 if the topic does not exist.
    pub end: i64,
    /// It changes whenever the log may have been replaced or truncated.
    pub epoch: u64,
}

/// Consecutive records of the log.
#[derive(Clone, Debug, Default)]
pub struct Chunk {
    /// Each with its offset.
    pub records: Vec<(i64, RawRecord)>,
    /// The offset of the next read.
    pub next: i64,
}

/// The reason why an append is not known to be committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AppendError {
    /// The log ends elsewhere. Nothing was written.
    Conflict,
    /// The records may still be committed, but only at their offset.
    Unknown(String),
    /// The topic takes no writes. Another attempt would fail too.
    Refused(String),
}

/// The partition of `_schemas`.
pub trait Log: Send + Sync {
    /// Asks the leader for its end.
    fn tail(&self) -> Result<Tail, String>;
    /// Reads committed records from an offset below the end, or from the log's start if that lies behind it.
    fn read(&self, from: i64) -> Result<Chunk, String>;
    /// Appends all records or none, only if the log ends at `offset`, and waits for their commit.
    fn append(&self, offset: i64, records: &[RawRecord]) -> Result<(), AppendError>;
}

/// A state, and the part of the log that it stands for.
#[derive(Debug, Default)]
pub(crate) struct Replayed {
    pub state: State,
    /// The offset of the first record that it lacks.
    pub next: i64,
    /// Its last record. A log without that one has lost records, or is another log.
    last: Option<(i64, RawRecord)>,
}

impl Replayed {
    fn apply(&mut self, chunk: Chunk) {
        for (offset, record) in chunk.records.into_iter().filter(|it| it.0 >= self.next) {
            if let Err(why) = self.state.apply(offset, &record) {
                tracing::warn!("the schema registry skips offset {offset} of _schemas: {why}");
            }
            self.last = Some((offset, record));
        }
        self.next = self.next.max(chunk.next);
    }
}

/// The numbers of rounds.
#[derive(Default)]
struct Rounds {
    wanted: u64,
    begun: u64,
    succeeded: u64,
    /// The reason why the last one has failed.
    failure: Option<String>,
}

/// The state of one node.
pub(crate) struct Store {
    pub log: Box<dyn Log>,
    replayed: RwLock<Replayed>,
    rounds: Mutex<Rounds>,
    wanted: Condvar,
    ended: Condvar,
}

impl Store {
    /// Starts its thread, which ends after the store is dropped.
    pub(crate) fn start(log: Box<dyn Log>) -> io::Result<Arc<Store>> {
        let (replayed, rounds, wanted, ended) = Default::default();
        let store = Arc::new(Store { log, replayed, rounds, wanted, ended });
        let weak = Arc::downgrade(&store);
        std::thread::Builder::new().name("schemas".into()).spawn(move || follow(&weak))?;
        Ok(store)
    }

    /// The state as it is now. Nothing slow may happen while this is held.
    pub(crate) fn replayed(&self) -> RwLockReadGuard<'_, Replayed> {
        self.replayed.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn rounds(&self) -> MutexGuard<'_, Rounds> {
        self.rounds.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the last round has failed.
    pub(crate) fn is_failing(&self) -> bool {
        self.rounds().failure.is_some()
    }

    /// Waits for a round that begins after this call.
    pub(crate) fn catch_up(&self, deadline: Instant) -> Result<(), String> {
        let mut rounds = self.rounds();
        let own = rounds.begun + 1;
        rounds.wanted = own;
        self.wanted.notify_one();
        let wait = deadline.saturating_duration_since(Instant::now());
        let waited = self.ended.wait_timeout_while(rounds, wait, |it| it.succeeded < own);
        let (rounds, _) = waited.unwrap_or_else(PoisonError::into_inner);
        match &rounds.failure {
            _ if rounds.succeeded >= own => Ok(()),
            Some(why) => Err(why.clone()),
            None => Err("reading it takes long".into()),
        }
    }

    /// Applies the log up to its tail. `known` is the tail of the last round.
    fn round(&self, known: Tail) -> Result<Tail, String> {
        let tail = self.log.tail()?;
        let (next, last) = {
            let replayed = self.replayed();
            if tail == known && tail.end <= replayed.next {
                return Ok(tail);
            }
            (replayed.next, replayed.last.clone())
        };
        // A read may have gone beyond the tail of its round, and a new leader's tail is never below a committed record.
        if let Some(last) = last.filter(|_| tail.end >= next) {
            let mut chunk = self.log.read(last.0)?;
            if chunk.records.first() == Some(&last) {
                loop {
                    let mut replayed =
                        self.replayed.write().unwrap_or_else(PoisonError::into_inner);
                    replayed.apply(chunk);
                    let next = replayed.next;
                    drop(replayed);
                    if next >= tail.end {
                        return Ok(tail);
                    }
                    chunk = self.read(next)?;
                }
            }
        }
        // No request sees a part of the first replay, in which deleted schemas would be alive.
        let mut fresh = Replayed { state: self.replayed().state.emptied(), next: 0, last: None };
        while fresh.next < tail.end {
            fresh.apply(self.read(fresh.next)?);
        }
        *self.replayed.write().unwrap_or_else(PoisonError::into_inner) = fresh;
        Ok(tail)
    }

    fn read(&self, from: i64) -> Result<Chunk, String> {
        let chunk = self.log.read(from)?;
        if chunk.next > from { Ok(chunk) } else { Err(format!("offset {from} cannot be read yet")) }
    }
}

fn follow(store: &Weak<Store>) {
    let mut known = Tail::default();
    while let Some(store) = store.upgrade() {
        store.rounds().begun += 1;
        let outcome = store.round(known).map(|tail| known = tail);
        let mut rounds = store.rounds();
        match outcome {
            Ok(()) => (rounds.succeeded, rounds.failure) = (rounds.begun, None),
            Err(why) => {
                tracing::debug!("the schema registry cannot read _schemas: {why}");
                rounds.failure = Some(why);
                drop(rounds);
                std::thread::sleep(RETRY_AFTER);
                rounds = store.rounds();
            }
        }
        store.ended.notify_all();
        drop(store.wanted.wait_timeout_while(rounds, ROUND_EVERY, |it| it.wanted <= it.succeeded));
    }
}
