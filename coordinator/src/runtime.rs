//! The driver of a machine: decide → append → apply, and hold each reply until everything that the
//! machine had seen is committed.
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
//! that the coordinator has moved, and late appends fail ([`Journal::propose`] compares the epoch).
//! The machine stops by itself; the next leader starts another.

mod mutant;
mod transactions;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use engine::env::{Env, Queue};
use engine::ids::{BrokerId, LeaderEpoch, Offset};
use engine::wait::Watch;
use futures_lite::future;
use replication::partition::{Commit, Lost};

use crate::config::{ANSWERS_AT_ONCE_MAX, REQUESTS_WAITING_MAX};
use crate::journal::{InTransaction, Journal, ProposeError, ReplayError};
use crate::machine::{Machine, Moment, Outcome, Seen, Stored, Token};
pub use mutant::Mutant;

/// Runs one machine. Cloning shares it; it lives on one shard.
pub struct Runtime<E: Env, M: Machine>(Rc<Inner<E, M>>);

impl<E: Env, M: Machine> Clone for Runtime<E, M> {
    fn clone(&self) -> Self {
        Runtime(self.0.clone())
    }
}

struct Inner<E: Env, M: Machine> {
    env: E,
    journal: Journal<E>,
    config: M::Config,
    state: RefCell<State<M>>,
    /// The start of a replay: hard state as of an offset. `None`: empty state and the start of the
    /// log; requests then do not wait for the replay.
    base: RefCell<Option<(M::Hard, Offset)>>,
    observer: Observer<M>,
    sink: Sink<M>,
    replaying: Cell<bool>,
    /// Why it ended, if it did.
    over: RefCell<Option<RequestError>>,
    /// Rises with each replay that has ended.
    replays: Watch,
    /// Rises when the machine's deadline may have changed; closed when the runtime ends.
    decided: Watch,
}

struct State<M: Machine> {
    hard: M::Hard,
    soft: M::Soft,
    /// `soft` has not been set up yet.
    fresh: bool,
    /// `hard` is what the log says below this offset.
    end: Offset,
    next_token: u64,
    /// Requests without their answer.
    waiting: BTreeMap<Token, Slot<M::Reply>>,
}

/// Where a request waits for its answer.
enum Slot<R> {
    Open(Option<Waker>),
    Filled(Held<R>),
    /// The machine forgot the request.
    Lost,
}

/// A reply, and the commit that it waits for.
struct Held<R> {
    reply: R,
    end: Offset,
    /// `None`: nothing.
    commit: Option<Commit>,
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

/// The view that an observer gets after each change of hard state.
pub struct Seeing<'a, M: Machine> {
    /// The state, not necessarily committed.
    pub hard: &'a M::Hard,
    /// The state reflects the log below this offset.
    pub end: Offset,
    /// Reports when that is committed, or that it never will be.
    pub commit: Commit,
    /// The machine was replayed: uncommitted state that was shown before will never be committed.
    pub replayed: bool,
}

/// Called for each change; too rarely for the indirection to matter.
type Observer<M> = Box<dyn Fn(Seeing<'_, M>)>;

/// Sets effects off; called once for each.
type Sink<M> = Rc<dyn Fn(<M as Machine>::Effect)>;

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
    /// Replays the journal from `base` on and begins to serve. `observer` is shown every change,
    /// and must not ask anything of the runtime. Returns how many bytes were replayed, too.
    pub async fn open(
        env: &E,
        journal: Journal<E>,
        config: M::Config,
        base: (M::Hard, Offset),
        observer: impl Fn(Seeing<'_, M>) + 'static,
    ) -> Result<(Runtime<E, M>, u64), Loading<M>>
    where
        M: Machine<Effect = Infallible>,
    {
        let runtime =
            Runtime::over(env, journal, config, Some(base), observer, |never| match never {});
        let bytes = runtime.0.replay().await?;
        env.spawn(Queue::Request, keep_time(runtime.0.clone()));
        Ok((runtime, bytes))
    }

    /// Serves a log that this broker leads, for the leader epoch of `journal`. Returns at once and
    /// loads in the background; meanwhile requests get [`RequestError::Loading`]. Stops by itself
    /// when the epoch ends: all waiting and later requests get [`RequestError::NotCoordinator`]. If
    /// the log cannot be loaded, they get [`RequestError::Ended`].
    pub fn lead(env: &E, journal: Journal<E>, config: M::Config) -> Runtime<E, M>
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
        journal: Journal<E>,
        config: M::Config,
        sink: impl Fn(M::Effect) + 'static,
    ) -> Runtime<E, M> {
        let runtime = Runtime::over(env, journal, config, None, |_: Seeing<'_, M>| {}, sink);
        runtime.0.replaying.set(true);
        env.spawn(Queue::Request, load(runtime.0.clone()));
        env.spawn(Queue::Request, keep_time(runtime.0.clone()));
        env.spawn(Queue::Request, keep_term(runtime.0.clone()));
        runtime
    }

    fn over(
        env: &E,
        journal: Journal<E>,
        config: M::Config,
        base: Option<(M::Hard, Offset)>,
        observer: impl Fn(Seeing<'_, M>) + 'static,
        sink: impl Fn(M::Effect) + 'static,
    ) -> Runtime<E, M> {
        let (hard, end) = base.clone().unwrap_or_else(|| (M::Hard::default(), journal.start()));
        let soft = M::Soft::default();
        let state = State { hard, soft, fresh: true, end, next_token: 0, waiting: BTreeMap::new() };
        Runtime(Rc::new(Inner {
            env: env.clone(),
            journal,
            config,
            state: state.into(),
            base: base.into(),
            observer: Box::new(observer),
            sink: Rc::new(sink),
            replaying: Cell::new(false),
            over: RefCell::new(None),
            replays: Watch::new(0),
            decided: Watch::new(0),
        }))
    }

    /// Whether it is being loaded, so that requests are turned away.
    pub fn is_loading(&self) -> bool {
        self.0.replaying.get()
    }

    /// The leader epoch of the machine's log: the coordinator epoch of what it decides.
    pub fn epoch(&self) -> LeaderEpoch {
        self.0.journal.epoch()
    }

    /// Waits until it serves, or has ended.
    pub async fn loaded(&self) {
        while self.is_loading() && !self.0.decided.is_closed() {
            let _ = self.0.replays.reach(self.0.replays.value() + 1).await;
        }
    }

    /// Sends a request to the machine and waits until its response may be released.
    pub async fn request(&self, request: M::Request) -> Result<Answer<M::Reply>, RequestError> {
        self.ask(request, None).await
    }

    /// Sends a request to the machine. Its records are `part` of a transaction, if that is given.
    async fn ask(
        &self,
        request: M::Request,
        part: Option<InTransaction>,
    ) -> Result<Answer<M::Reply>, RequestError> {
        let inner = &self.0;
        inner.ready().await?;
        if M::writes(&request) {
            inner.journal.admits()?;
        }
        if let Some(part) = &part {
            // Check before the machine decides, because a refused append discards its soft state.
            inner.journal.admits_part(part)?;
        }
        let waiting = Waiting { inner, token: inner.take_token()? };
        inner.set_up()?;
        inner.act(part.as_ref(), |seen, soft, out| {
            M::decide(seen, soft, waiting.token, request, out);
        })?;
        let held = waiting.filled().await?;
        let awaited = inner.mutant() != Some(Mutant::ReplyBeforeCommit);
        let Some(commit) = held.commit.filter(|_| awaited) else {
            let at = held.end.min(inner.journal.committed());
            return Ok(Answer { reply: held.reply, at });
        };
        inner.reach(&commit, held.end).await?;
        Ok(Answer { reply: held.reply, at: held.end })
    }

    /// Where replays start from now on: `hard` as of `end`, which is committed and in a snapshot.
    pub fn rebase(&self, hard: M::Hard, end: Offset) {
        let mut base = self.0.base.borrow_mut();
        let base = base.as_mut().expect("a machine without snapshots has no base");
        assert!(end >= base.1, "a base does not go back to {end}");
        *base = (hard, end);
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
    fn mutant(&self) -> Option<Mutant> {
        M::runtime_mutant(&self.config)
    }

    /// Whether the machine has applied records that the log gave up.
    fn is_stale(&self) -> bool {
        self.state.borrow().end != self.journal.end()
    }

    /// Stops the runtime, fails the waiting requests and drops the state. The first reason counts.
    fn end(&self, why: RequestError) {
        self.over.borrow_mut().get_or_insert(why);
        self.decided.close();
        let state = &mut *self.state.borrow_mut();
        state.forget();
        state.hard = M::Hard::default();
    }

    /// Why requests are not answered any more.
    fn why_over(&self) -> RequestError {
        self.over.borrow().clone().expect("it is over")
    }

    /// Waits until the machine's state is what the log says, replaying if it is not.
    async fn ready(self: &Rc<Self>) -> Result<(), RequestError> {
        let waits = self.base.borrow().is_some();
        loop {
            if self.decided.is_closed() {
                return Err(self.why_over());
            }
            if !waits && !self.journal.is_led() {
                return Err(RequestError::NotCoordinator);
            }
            if self.replaying.get() {
                if self.mutant() == Some(Mutant::AnswersWhileLoading) {
                    return Ok(());
                }
                if !waits {
                    return Err(RequestError::Loading);
                }
                let ended = self.replays.value() + 1;
                let _ = self.replays.reach(ended).await;
            } else if self.is_stale() {
                if waits {
                    let replayed = self.replay().await;
                    replayed.map_err(|error| RequestError::Ended(error.to_string()))?;
                } else {
                    self.replaying.set(true);
                    self.env.spawn(Queue::Request, load(self.clone()));
                }
            } else {
                return Ok(());
            }
        }
    }

    /// Drops the machine and rebuilds it from its log.
    async fn replay(&self) -> Result<u64, Loading<M>> {
        let _replaying = Replaying::begin(self);
        let base = self.base.borrow().clone();
        let (mut hard, from) = base.unwrap_or_else(|| (M::Hard::default(), self.journal.start()));
        {
            let state = &mut *self.state.borrow_mut();
            state.forget();
            // Keeping the old state during the replay would double the memory.
            state.hard = M::Hard::default();
        }
        let bound = match self.mutant() {
            Some(Mutant::LoadsToWatermark) => self.journal.committed(),
            _ => Offset::MAX,
        };
        let apply = |entry| transactions::apply::<M>(&mut hard, bound, entry);
        let (end, bytes) = self.journal.replay(&self.env, from, apply).await?;
        if !self.decided.is_closed() {
            let state = &mut *self.state.borrow_mut();
            (state.hard, state.end) = (hard, end);
            let commit = self.journal.commit();
            (self.observer)(Seeing { hard: &state.hard, end, commit, replayed: true });
        }
        Ok(bytes)
    }

    fn take_token(&self) -> Result<Token, RequestError> {
        let state = &mut *self.state.borrow_mut();
        if state.waiting.len() >= REQUESTS_WAITING_MAX {
            return Err(RequestError::Busy);
        }
        let token = Token(state.next_token);
        state.next_token += 1;
        state.waiting.insert(token, Slot::Open(None));
        Ok(token)
    }

    /// Waits until everything below `end` is committed.
    async fn reach(&self, commit: &Commit, end: Offset) -> Result<(), RequestError> {
        commit.reach(end).await.map_err(|lost| match lost {
            Lost::NotLeader => RequestError::NotCoordinator,
            Lost::GivenUp if self.journal.is_open() => RequestError::Lost,
            Lost::GivenUp => RequestError::Ended("closed or failed".into()),
        })
    }

    /// Lets the machine set its soft state up, if that is new.
    fn set_up(&self) -> Result<(), ProposeError> {
        if self.state.borrow().fresh {
            self.act(None, |seen, soft, out| M::begin(seen, soft, out))?;
            self.state.borrow_mut().fresh = false;
        }
        Ok(())
    }

    /// Runs the machine, appends and applies its records (as `part` of a transaction if there is
    /// one), and hands out the replies. The whole function runs in one turn.
    fn act(
        &self,
        part: Option<&InTransaction>,
        act: impl FnOnce(Seen<'_, M>, &mut M::Soft, &mut Outcome<M>),
    ) -> Result<(), ProposeError> {
        let (env, journal) = (&self.env, &self.journal);
        let random = [env.random(), env.random()];
        let (wall, ages_by) = (env.wall(), env.wall_for_ages());
        let at = Moment { now: env.now(), wall, ages_by, random };
        let mut guard = self.state.borrow_mut();
        let state = &mut *guard;
        let mut out = Outcome::default();
        let seen = Seen { hard: &state.hard, config: &self.config, at };
        act(seen, &mut state.soft, &mut out);
        if !out.records.is_empty() {
            let base = match journal.propose(&out.records, part, at.wall) {
                Ok(base) => base,
                Err(error) => {
                    if matches!(error, ProposeError::TooLarge { .. }) {
                        let records = out.records.len();
                        tracing::error!(%error, records, "a decision is lost, and sessions begin anew");
                    }
                    // Soft state may speak of records that do not exist.
                    state.forget();
                    return Err(error);
                }
            };
            assert_eq!(base, state.end, "the machine alone writes its log");
            for record in &out.records {
                match part {
                    None => M::apply(&mut state.hard, state.end, record),
                    Some(part) => {
                        M::apply_pending(&mut state.hard, state.end, part.producer, record);
                    }
                }
                state.end = state.end.plus(1);
            }
            assert_eq!(journal.end(), state.end, "a record takes one offset");
            let (hard, end, commit) = (&state.hard, state.end, journal.commit());
            (self.observer)(Seeing { hard, end, commit, replayed: false });
        }
        let (end, commit) = (state.end, journal.commit());
        if !out.effects.is_empty() {
            let set_off = set_off(self.sink.clone(), commit.clone(), end, out.effects);
            env.spawn(Queue::Request, set_off);
        }
        let mut fill = |(token, reply), commit: Option<&Commit>| {
            // Without a slot, the caller no longer waits.
            let slot = state.waiting.get_mut(&token)?;
            let held = Held { reply, end, commit: commit.cloned() };
            match std::mem::replace(slot, Slot::Filled(held)) {
                Slot::Open(waker) => waker,
                Slot::Filled(_) | Slot::Lost => None,
            }
        };
        let early: Vec<Waker> =
            out.early.into_iter().filter_map(|early| fill(early, None)).collect();
        let replies = out.replies.into_iter();
        let held: Vec<Waker> = replies.filter_map(|held| fill(held, Some(&commit))).collect();
        drop(guard);
        self.decided.raise(self.decided.value() + 1);
        early.into_iter().for_each(Waker::wake);
        if held.len() > ANSWERS_AT_ONCE_MAX {
            self.env.spawn(Queue::Request, hand_out(self.env.clone(), commit, end, held));
        } else {
            held.into_iter().for_each(Waker::wake);
        }
        Ok(())
    }
}

impl<M: Machine> State<M> {
    /// Soft state is lost, and with it every request that waits for an answer.
    fn forget(&mut self) {
        self.soft = M::Soft::default();
        self.fresh = true;
        for slot in self.waiting.values_mut() {
            if let Slot::Open(waker) = slot {
                let waker = waker.take();
                *slot = Slot::Lost;
                waker.into_iter().for_each(Waker::wake);
            }
        }
    }
}

/// Marks a replay as under way, even if the task that asked for it stops waiting.
struct Replaying<'a> {
    replaying: &'a Cell<bool>,
    replays: &'a Watch,
}

impl<'a> Replaying<'a> {
    fn begin<E: Env, M: Machine>(inner: &'a Inner<E, M>) -> Replaying<'a> {
        inner.replaying.set(true);
        Replaying { replaying: &inner.replaying, replays: &inner.replays }
    }
}

impl Drop for Replaying<'_> {
    fn drop(&mut self) {
        self.replaying.set(false);
        self.replays.raise(self.replays.value() + 1);
    }
}

/// A request's place among those that wait; leaves it when dropped.
struct Waiting<'a, E: Env, M: Machine> {
    inner: &'a Inner<E, M>,
    token: Token,
}

impl<E: Env, M: Machine> Waiting<'_, E, M> {
    /// Waits until the machine has answered.
    async fn filled(&self) -> Result<Held<M::Reply>, RequestError> {
        poll_fn(|context| {
            let state = &mut *self.inner.state.borrow_mut();
            let slot = state.waiting.get_mut(&self.token).expect("it leaves only when dropped");
            match std::mem::replace(slot, Slot::Open(Some(context.waker().clone()))) {
                Slot::Open(_) => Poll::Pending,
                Slot::Filled(held) => Poll::Ready(Ok(held)),
                Slot::Lost if self.inner.decided.is_closed() => {
                    Poll::Ready(Err(self.inner.why_over()))
                }
                Slot::Lost => Poll::Ready(Err(RequestError::Lost)),
            }
        })
        .await
    }
}

impl<E: Env, M: Machine> Drop for Waiting<'_, E, M> {
    fn drop(&mut self) {
        self.inner.state.borrow_mut().waiting.remove(&self.token);
    }
}

/// Pause before a machine that could not act tries again.
const RETRY: Duration = Duration::from_millis(500);

/// Pause between answers that are handed out a few at a time: until the reactor had its turn.
const BREATH: Duration = Duration::from_micros(1);

/// Loads the machine, and sets it up.
async fn load<E: Env, M: Machine>(inner: Rc<Inner<E, M>>) {
    let begun = inner.env.now();
    match inner.replay().await {
        _ if inner.decided.is_closed() => {}
        Err(_) if !inner.journal.is_led() => inner.end(RequestError::NotCoordinator),
        Err(error) => {
            // No retry in this leader epoch, as in Kafka (`CoordinatorRuntime`, where it is FAILED
            // and answers NOT_COORDINATOR until the next leader epoch): a retry would read the same
            // bytes. The next leader reads another replica.
            tracing::error!(%error, "a machine's log cannot be loaded");
            inner.end(RequestError::Ended(error.to_string()));
        }
        Ok(bytes) => {
            let took = inner.env.now().since(begun);
            tracing::info!(epoch = %inner.journal.epoch(), bytes, ?took, "a machine is loaded");
            // A failure here is retried before the next request.
            let _ = inner.set_up();
        }
    }
}

/// Wakes answered requests a few at a time, once their responses may be released. Otherwise a
/// machine that answers a thousand at once (a large group begins a generation) stalls the shard
/// while they all send, and again when all their next requests arrive.
async fn hand_out<E: Env>(env: E, commit: Commit, end: Offset, wakers: Vec<Waker>) {
    // If the commit fails, each request finds that out itself.
    let _ = commit.reach(end).await;
    let mut left = wakers.into_iter().peekable();
    while left.peek().is_some() {
        left.by_ref().take(ANSWERS_AT_ONCE_MAX).for_each(Waker::wake);
        // They run now, and after them whatever came in meanwhile.
        env.sleep_until(env.now().after(BREATH)).await;
    }
}

/// Triggers effects once everything below `end` is committed. If it never is, the machine is
/// replayed here or elsewhere, and emits the remaining effects again.
async fn set_off<T>(sink: Rc<dyn Fn(T)>, commit: Commit, end: Offset, effects: Vec<T>) {
    if commit.reach(end).await.is_ok() {
        effects.into_iter().for_each(|effect| sink(effect));
    }
}

/// Stops the machine when its leader epoch ends.
async fn keep_term<E: Env, M: Machine>(inner: Rc<Inner<E, M>>) {
    while !inner.decided.is_closed() {
        let stopped = async { _ = inner.decided.reach(u64::MAX).await };
        future::or(inner.journal.led(), stopped).await;
        if !inner.journal.is_led() {
            return inner.end(RequestError::NotCoordinator);
        }
        // The epoch is not over, but there is nothing to wait on: the log is changing state.
        inner.env.sleep_until(inner.env.now().after(RETRY)).await;
    }
}

/// Lets the machine act at its deadlines, until the runtime ends.
async fn keep_time<E: Env, M: Machine>(inner: Rc<Inner<E, M>>) {
    loop {
        let seen = inner.decided.value();
        let decided = inner.decided.reach(seen + 1);
        let deadline = {
            let state = inner.state.borrow();
            match state.fresh && !inner.replaying.get() {
                true => Some(inner.env.now().after(RETRY)),
                false => M::deadline(&state.soft),
            }
        };
        let due = match deadline {
            None => decided.await.map(|()| false),
            Some(at) => {
                let due = async {
                    inner.env.sleep_until(at).await;
                    Ok(true)
                };
                future::or(async { decided.await.map(|()| false) }, due).await
            }
        };
        match due {
            Err(_) => return,
            Ok(false) => {}
            Ok(true) => {
                if inner.expire().await.is_err() {
                    inner.env.sleep_until(inner.env.now().after(RETRY)).await;
                }
                // More may be due than one batch held.
                inner.env.turn().await;
            }
        }
    }
}

impl<E: Env, M: Machine> Inner<E, M> {
    /// Handles due deadlines, unless the log accepts no records. A failure here also hits the next
    /// request, which reports it.
    async fn expire(self: &Rc<Self>) -> Result<(), RequestError> {
        self.ready().await?;
        self.journal.admits()?;
        self.set_up()?;
        Ok(self.act(None, |seen, soft, out| M::expire(seen, soft, out))?)
    }
}
