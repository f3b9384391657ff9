//! A machine on the log of a partition: decide → append → apply, and hold each reply until the state
//! that it shows is committed. The controller shares the part that is in `driver`.
//!
//! The first three steps happen in one turn, without waiting. So a machine decides against
//! everything appended so far, and many requests can be on their way to the device together. When
//! appended records are given up (the device was full), the log's end falls back. The machine has
//! then applied records that will never commit, so it is dropped and replayed before the next
//! request. A request that waited for such records is reported as lost: it left no trace, and the
//! client may retry.
//!
//! A machine on a partition with changing leaders lives for one leader epoch ([`Runtime::lead`]).
//! While it loads, it refuses requests at once. When the epoch ends, all waiting requests learn
//! that the coordinator has moved, and late appends fail ([`PartitionWriter::propose`] compares the epoch).
//! The machine stops by itself; the next leader starts another.

pub(crate) mod driver;
mod mutant;
mod transactions;
mod transfer;

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::ops::Deref;
use std::rc::Rc;
use std::time::Duration;

use engine::env::{Env, Queue};
use engine::ids::{BrokerId, LeaderEpoch, Offset};
use engine::log::ReadError;
use engine::mutants::{active, is_active};
use engine::time::Timestamp;
use engine::wait::Watch;
use futures_lite::future;
use replication::partition::{Commit, Lost};

use crate::journal::{InTransaction, PartitionWriter, ProposeError, ReplayError};
use crate::limits::REQUESTS_WAITING_MAX;
use crate::machine::{Machine, Stored};
use driver::{Driver, Log, PendingCommit};
pub use mutant::Mutant;
pub use transfer::Suspended;

/// Runs one machine. Cloning shares it; it lives on one shard.
pub struct Runtime<E: Env, M: Machine>(Rc<Inner<E, M>>);

impl<E: Env, M: Machine> Clone for Runtime<E, M> {
    fn clone(&self) -> Self {
        Runtime(self.0.clone())
    }
}

struct Inner<E: Env, M: Machine> {
    env: E,
    journal: PartitionWriter<E>,
    driver: Driver<E, M, JournalCommit<E>>,
    replicated: RefCell<M::Replicated>,
    /// `replicated` reflects the log below this offset.
    applied: Cell<Offset>,
    replaying: Cell<bool>,
    /// A replay has found other bytes than were written, or none.
    is_damaged: Cell<bool>,
    /// The log has noted that damage, so a repair may mend it.
    is_repairable: Cell<bool>,
    /// Rises with each replay that has ended.
    replays: Watch,
}

/// A reply that may be sent, and the state that it reflects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer<R> {
    /// The reply.
    pub reply: R,
    /// Everything below this offset of the machine's log is committed, and the reply is true of
    /// it: an image that has reached it shows what the request did.
    pub at: Offset,
}

/// Why a request has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// Too many wait already. Nothing was done; ask again later.
    #[error("{REQUESTS_WAITING_MAX} requests wait already")]
    Busy,
    /// The request's records were not appended. Nothing was done.
    #[error(transparent)]
    Refused(ProposeError),
    /// The request was given up before it was durable. It left no trace; retry.
    #[error("the request was given up before it was durable")]
    Lost,
    /// Another node's machine is the active one; retry there. Nothing was done, unless this node
    /// lost leadership meanwhile: then the request may still take effect.
    #[error("the active controller is elsewhere")]
    NotController {
        /// The active node, if known.
        leader: Option<BrokerId>,
    },
    /// The machine is being loaded. Nothing was done; ask again soon.
    #[error("the machine is being loaded")]
    Loading,
    /// This broker no longer leads the machine's log. The request did nothing, or may still take
    /// effect. Retry on the leader.
    #[error("this broker does not lead the machine's log")]
    NotCoordinator,
    /// The machine's log ended. The request's outcome is unknown.
    #[error("the log ended: {0}")]
    Ended(String),
}

type Loading<M> = ReplayError<<<M as Machine>::Record as Stored>::Error>;

impl<E: Env, M: Machine> Runtime<E, M> {
    /// Serves a log that this broker leads, for the leader epoch of `journal`. Returns at once and
    /// loads in the background; meanwhile requests get [`RequestError::Loading`]. Stops by itself
    /// when the epoch ends: all waiting and later requests get [`RequestError::NotCoordinator`]. If
    /// the log cannot be loaded, they get [`RequestError::Ended`].
    pub fn lead(env: &E, journal: PartitionWriter<E>, config: M::Config) -> Runtime<E, M>
    where
        M: Machine<Effect = Infallible>,
    {
        Runtime::lead_with(env, journal, config, |never| match never {})
    }

    /// [`Runtime::lead`] for a machine that has effects. `sink` gets each effect once everything
    /// that the machine had seen is committed. The machine may emit an effect again after a
    /// failover, or after its log gave records up. The sink runs on this shard and must not wait or
    /// call the runtime; tasks that it spawns may.
    pub fn lead_with(
        env: &E,
        journal: PartitionWriter<E>,
        config: M::Config,
        sink: impl Fn(M::Effect) + 'static,
    ) -> Runtime<E, M> {
        let runtime = Runtime(Rc::new(Inner {
            env: env.clone(),
            driver: Driver::new(env, config, sink),
            replicated: RefCell::default(),
            applied: Cell::new(journal.start()),
            journal,
            replaying: Cell::new(true),
            is_damaged: Cell::new(false),
            is_repairable: Cell::new(false),
            replays: Watch::new(0),
        }));
        if !runtime.0.journal.is_resumed {
            env.spawn(Queue::Request, load(runtime.0.clone()));
        }
        env.spawn(Queue::Request, keep_time(runtime.0.clone()));
        env.spawn(Queue::Request, keep_term(runtime.0.clone()));
        runtime
    }

    /// Whether it is being loaded, so that requests are turned away.
    pub fn is_loading(&self) -> bool {
        self.0.replaying.get()
    }

    /// The leader epoch of the machine's log: the coordinator epoch of what it decides.
    pub fn epoch(&self) -> LeaderEpoch {
        self.0.journal.epoch()
    }

    /// Waits until it has ended. Returns whether that was for damage to this copy of its log.
    pub async fn ends_damaged(&self) -> bool {
        self.0.driver.ended().await;
        self.0.is_damaged.get()
    }

    /// Whether it has ended for damage that a [repair](engine::log::repair) of its log may mend.
    pub fn is_repairable(&self) -> bool {
        self.0.is_repairable.get()
    }

    /// Whether both are handles of one machine.
    pub fn is_same(&self, other: &Self) -> bool {
        Rc::ptr_eq(&self.0, &other.0)
    }

    /// Waits until it serves, or has ended.
    pub async fn loaded(&self) {
        while self.is_loading() && !self.0.driver.has_ended() {
            let _ = self.0.replays.reach(self.0.replays.value() + 1).await;
        }
    }

    /// Sends a request to the machine and waits until its response may be released.
    pub async fn request(&self, request: M::Request) -> Result<Answer<M::Reply>, RequestError> {
        self.ask(request, None).await
    }

    /// Looks at the state, committed or not. It is empty while the machine loads.
    pub fn with_state<T>(&self, look: impl FnOnce(&M::Replicated, &M::Volatile) -> T) -> T {
        self.0.driver.with_volatile(|volatile| look(&self.0.replicated.borrow(), volatile))
    }

    /// Changes the settings for later decisions.
    pub fn configure(&self, change: impl FnOnce(&mut M::Config)) {
        self.0.driver.configure(change);
    }

    /// Changes the volatile state in a way that needs no record, no reply and no timer.
    pub fn change_volatile(&self, change: impl FnOnce(&mut M::Volatile)) {
        self.0.driver.change_volatile(change);
    }

    /// Sends a request to the machine. Its records are `part` of a transaction, if that is given.
    async fn ask(
        &self,
        request: M::Request,
        part: Option<InTransaction>,
    ) -> Result<Answer<M::Reply>, RequestError> {
        let inner = &self.0;
        inner.ready()?;
        if M::writes(&request) {
            inner.journal.admits()?;
        }
        if let Some(part) = &part {
            // Check before the machine decides, because a refused append discards its volatile state.
            inner.journal.admits_part(part)?;
        }
        inner.driver.begin(&mut inner.writer())?;
        if inner.driver.is_beginning() {
            return Err(RequestError::Loading);
        }
        let waiting = inner.driver.decide(&mut Writer { inner, part }, request)?;
        waiting.reply().await
    }

    /// Stops the runtime and fails the waiting requests. The journal stays open.
    pub fn stop(&self) {
        self.0.end(RequestError::Ended("stopped".into()));
    }
}

impl From<ProposeError> for RequestError {
    fn from(error: ProposeError) -> RequestError {
        match error {
            ProposeError::NotLeader => RequestError::NotCoordinator,
            refused => RequestError::Refused(refused),
        }
    }
}

impl<E: Env, M: Machine> Inner<E, M> {
    /// Whether the machine has applied records that the log gave up.
    fn is_stale(&self) -> bool {
        self.applied.get() != self.journal.end()
    }

    /// Stops the runtime, fails the waiting requests and drops the state. The first reason counts.
    fn end(&self, why: RequestError) {
        self.driver.end(why);
        self.replicated.take();
    }

    /// Fails unless the machine's state matches the log. Starts a replay if it does not.
    fn ready(self: &Rc<Self>) -> Result<(), RequestError> {
        loop {
            self.driver.check_running()?;
            if !self.journal.is_led() {
                return Err(RequestError::NotCoordinator);
            }
            if self.replaying.get() {
                let careless = is_active(Mutant::AnswersWhileLoading);
                return careless.then_some(()).ok_or(RequestError::Loading);
            }
            if !self.is_stale() {
                return Ok(());
            }
            self.replaying.set(true);
            self.env.spawn(Queue::Request, load(self.clone()));
        }
    }

    /// Drops the machine and rebuilds it from its log.
    async fn replay(&self) -> Result<u64, Loading<M>> {
        self.driver.reset();
        // Keeping the old state during the replay would double the memory.
        self.replicated.take();
        let mut replicated = M::Replicated::default();
        let bound = match active() {
            Some(Mutant::LoadsToWatermark) => self.journal.committed(),
            _ => Offset::MAX,
        };
        let apply = |entry| transactions::apply::<M>(&mut replicated, bound, entry);
        let (end, bytes) = self.journal.replay(&self.env, apply).await?;
        if !self.driver.has_ended() {
            self.replicated.replace(replicated);
            self.applied.set(end);
        }
        Ok(bytes)
    }

    fn writer(&self) -> Writer<'_, E, M> {
        Writer { inner: self, part: None }
    }

    /// Runs the timers that are due, unless the log takes no records.
    fn expire(self: &Rc<Self>) -> Result<(), RequestError> {
        self.ready()?;
        self.journal.admits()?;
        Ok(self.driver.expire(&mut self.writer()).inspect_err(|_| self.driver.reset())?)
    }
}

/// The journal as the driver's log. With `part`, it writes in a producer's name.
struct Writer<'a, E: Env, M: Machine> {
    inner: &'a Inner<E, M>,
    part: Option<InTransaction>,
}

impl<E: Env, M: Machine> Log<M, JournalCommit<E>> for Writer<'_, E, M> {
    fn replicated(&self) -> impl Deref<Target = M::Replicated> {
        self.inner.replicated.borrow()
    }

    fn append(&mut self, records: &[M::Record], wall: Timestamp) -> Result<(), ProposeError> {
        let Inner { journal, replicated, applied, .. } = self.inner;
        let base = journal.propose(records, self.part.as_ref(), wall)?;
        assert_eq!(base, applied.get(), "the machine alone writes its log");
        let replicated = &mut *replicated.borrow_mut();
        for record in records {
            let at = applied.replace(applied.get().plus(1));
            match self.part {
                None => M::apply(replicated, at, record),
                Some(part) => M::apply_pending(replicated, at, part.producer, record),
            }
        }
        assert_eq!(journal.end(), applied.get(), "a record takes one offset");
        Ok(())
    }

    fn committed(&self) -> Offset {
        self.inner.applied.get().min(self.inner.journal.committed())
    }

    fn pending(&self) -> JournalCommit<E> {
        let Inner { journal, applied, .. } = self.inner;
        JournalCommit { journal: journal.clone(), commit: journal.commit(), end: applied.get() }
    }
}

/// The commit of a journal's records below `end`.
#[derive(Clone)]
struct JournalCommit<E: Env> {
    journal: PartitionWriter<E>,
    commit: Commit,
    end: Offset,
}

impl<E: Env> PendingCommit for JournalCommit<E> {
    async fn wait(&self) -> Result<Offset, RequestError> {
        match self.commit.reach(self.end).await {
            Ok(()) => Ok(self.end),
            Err(Lost::NotLeader | Lost::NotEnoughReplicas) => Err(RequestError::NotCoordinator),
            Err(Lost::GivenUp) if self.journal.is_open() => Err(RequestError::Lost),
            Err(Lost::GivenUp) => Err(RequestError::Ended("closed or failed".into())),
        }
    }
}

/// Pause before a machine that could not act tries again.
const RETRY: Duration = Duration::from_millis(500);

/// Loads the machine, and sets it up.
async fn load<E: Env, M: Machine>(inner: Rc<Inner<E, M>>) {
    let begun = inner.env.now();
    let replayed = inner.replay().await;
    // A failure here is retried before the next request.
    while replayed.is_ok()
        && !inner.driver.has_ended()
        && inner.driver.begin(&mut inner.writer()).is_ok()
        && inner.driver.is_beginning()
    {
        inner.env.maybe_yield().await;
    }
    inner.replaying.set(false);
    inner.replays.raise(inner.replays.value() + 1);
    match replayed {
        _ if inner.driver.has_ended() => {}
        Err(_) if !inner.journal.is_led() => inner.end(RequestError::NotCoordinator),
        Err(error) => {
            // No retry in this leader epoch, as in Kafka (`CoordinatorRuntime`, where it is FAILED
            // and answers NOT_COORDINATOR until the next leader epoch): a retry would read the same
            // bytes. The next leader reads another replica.
            tracing::error!(%error, "a coordinator cannot load a partition");
            inner.is_repairable.set(matches!(error, ReplayError::Read(ReadError::Damaged { .. })));
            inner.is_damaged.set(matches!(
                error,
                ReplayError::Read(ReadError::Damaged { .. } | ReadError::Device(_))
                    | ReplayError::Batch { .. }
            ));
            inner.end(RequestError::Ended(error.to_string()));
        }
        Ok(bytes) => {
            let took = inner.env.now().since(begun);
            let of = std::any::type_name::<M>().rsplit("::").next();
            tracing::info!(of, epoch = %inner.journal.epoch(), bytes, ?took, "a coordinator has loaded a partition");
        }
    }
}

/// Stops the machine when its leader epoch ends.
async fn keep_term<E: Env, M: Machine>(inner: Rc<Inner<E, M>>) {
    while !inner.driver.has_ended() {
        future::or(inner.journal.led(), inner.driver.ended()).await;
        if !inner.journal.is_led() || inner.driver.has_ended() {
            return inner.end(RequestError::NotCoordinator);
        }
        // The epoch is not over, but there is nothing to wait on: the log is changing state.
        inner.env.sleep_until(inner.env.now().after(RETRY)).await;
    }
}

/// Lets the machine act at its deadlines, until the runtime ends.
async fn keep_time<E: Env, M: Machine>(inner: Rc<Inner<E, M>>) {
    let Inner { env, driver, .. } = &*inner;
    while !driver.has_ended() {
        let deadline = match driver.has_begun() || inner.replaying.get() {
            true if driver.is_beginning() => Some(env.now()),
            true => driver.deadline(),
            false => Some(env.now().after(RETRY)),
        };
        if driver.sleep(deadline).await {
            // The next request meets the same error and reports it.
            if inner.expire().is_err() {
                env.sleep_until(env.now().after(RETRY)).await;
            }
            // More may be due.
            env.maybe_yield().await;
        }
    }
}
