//! The driver of every machine. It owns the volatile state and the waiting requests, calls the machine,
//! and holds replies and effects until the state that they show is committed.
//!
//! The replicated state belongs to the [`Log`], whose owner also chooses when the machine decides:
//! [`super::Runtime`] as soon as a request arrives, [`crate::metadata`] once for each quorum entry.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::ops::Deref;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use engine::env::{Env, Queue};
use engine::ids::Offset;
use engine::mutants::is_active;
use engine::time::{Instant, Timestamp};
use engine::wait::Watch;
use futures_lite::future;

use super::{Answer, Mutant, RequestError};
use crate::journal::ProposeError;
use crate::limits::{ANSWERS_AT_ONCE_MAX, REQUESTS_WAITING_MAX};
use crate::machine::{Machine, Moment, Observed, Outcome, Token};

/// The pause between two slices of replies, in which the reactor runs.
const SLICE_PAUSE: Duration = Duration::from_micros(1);

/// The log under a machine.
pub(crate) trait Log<M: Machine, C: PendingCommit> {
    /// The state after all appended records, committed or not.
    fn replicated(&self) -> impl Deref<Target = M::Replicated>;
    /// Appends and applies all records, or none.
    fn append(&mut self, records: &[M::Record], wall: Timestamp) -> Result<(), ProposeError>;
    /// The exclusive end of the committed records.
    fn committed(&self) -> Offset;
    /// The commit of all records appended so far.
    fn pending(&self) -> C;
}

/// A commit that may still fail.
pub(crate) trait PendingCommit: Clone + 'static {
    /// Waits for the commit and returns its exclusive end.
    async fn wait(&self) -> Result<Offset, RequestError>;
}

/// Drives one machine on one shard.
pub(crate) struct Driver<E: Env, M: Machine, C> {
    env: E,
    config: RefCell<M::Config>,
    sink: Rc<dyn Fn(M::Effect)>,
    state: RefCell<State<M, C>>,
    /// Rises with each decision and each queued request. Closed when the driver ends.
    activity: Watch,
}

struct State<M: Machine, C> {
    volatile: M::Volatile,
    /// [`Machine::begin`] has set `volatile` up.
    begun: bool,
    next_token: u64,
    /// Undecided requests whose callers wait, by token.
    queued: VecDeque<(Token, M::Request)>,
    /// All requests whose callers wait: queued, parked by the machine, or held until a commit.
    waiting: BTreeMap<Token, Waiter<M::Reply, C>>,
    ended: Option<RequestError>,
}

enum Waiter<R, C> {
    Open(Option<Waker>),
    Held(R, C),
    Done(Result<Answer<R>, RequestError>),
}

impl<R, C> Waiter<R, C> {
    /// Stores a result, unless there is one, and returns the caller's waker.
    fn complete(&mut self, result: Self) -> Option<Waker> {
        let Waiter::Open(waker) = self else { return None };
        let waker = waker.take();
        *self = result;
        waker
    }

    fn fail(&mut self, error: &RequestError) {
        self.complete(Waiter::Done(Err(error.clone()))).into_iter().for_each(Waker::wake);
    }
}

impl<E: Env, M: Machine, C: PendingCommit> Driver<E, M, C> {
    /// `sink` receives the effects of committed decisions.
    pub(crate) fn new(env: &E, config: M::Config, sink: impl Fn(M::Effect) + 'static) -> Self {
        let (volatile, queued, waiting) = Default::default();
        let state = State { volatile, begun: false, next_token: 0, queued, waiting, ended: None };
        let (sink, activity) = (Rc::new(sink), Watch::new(0));
        Driver { env: env.clone(), config: config.into(), sink, state: state.into(), activity }
    }

    /// Changes the settings for later decisions.
    pub(crate) fn configure(&self, change: impl FnOnce(&mut M::Config)) {
        change(&mut self.config.borrow_mut());
    }

    /// Decides a request now.
    pub(crate) fn decide(
        &self,
        log: &mut impl Log<M, C>,
        request: M::Request,
    ) -> Result<Waiting<'_, M, C>, RequestError> {
        let waiting = self.admit()?;
        self.decide_as(log, waiting.token, request);
        Ok(waiting)
    }

    /// Queues a request for [`Driver::decide_next`].
    pub(crate) fn enqueue(&self, request: M::Request) -> Result<Waiting<'_, M, C>, RequestError> {
        let waiting = self.admit()?;
        self.state.borrow_mut().queued.push_back((waiting.token, request));
        self.activity.raise(self.activity.value() + 1);
        Ok(waiting)
    }

    pub(crate) fn has_queued(&self, is_wanted: impl Fn(&M::Request) -> bool) -> bool {
        self.state.borrow().queued.iter().any(|(_, request)| is_wanted(request))
    }

    /// Decides the oldest such request in the queue. False: there is none.
    pub(crate) fn decide_next(
        &self,
        log: &mut impl Log<M, C>,
        is_wanted: impl Fn(&M::Request) -> bool,
    ) -> bool {
        let at = self.state.borrow().queued.iter().position(|(_, request)| is_wanted(request));
        let next = at.and_then(|at| self.state.borrow_mut().queued.remove(at));
        next.map(|(token, request)| self.decide_as(log, token, request)).is_some()
    }

    fn admit(&self) -> Result<Waiting<'_, M, C>, RequestError> {
        let state = &mut *self.state.borrow_mut();
        if state.waiting.len() >= REQUESTS_WAITING_MAX {
            return Err(RequestError::Busy);
        }
        let token = Token(state.next_token);
        state.next_token += 1;
        state.waiting.insert(token, Waiter::Open(None));
        Ok(Waiting { state: &self.state, token })
    }

    fn decide_as(&self, log: &mut impl Log<M, C>, token: Token, request: M::Request) {
        let changes_volatile = M::changes_volatile(&request);
        let decided = self.begin(log).and_then(|()| {
            self.act(log, |seen, volatile, out| M::decide(seen, volatile, token, request, out))
        });
        if let Err(error) = decided {
            if let Some(waiter) = self.state.borrow_mut().waiting.get_mut(&token) {
                waiter.fail(&error.into());
            }
            if changes_volatile {
                self.reset();
            }
        }
    }

    /// Sets the volatile state up if it is new, or does the next step of that. After an error it is new again.
    pub(crate) fn begin(&self, log: &mut impl Log<M, C>) -> Result<(), ProposeError> {
        if std::mem::replace(&mut self.state.borrow_mut().begun, true) && !self.is_beginning() {
            return Ok(());
        }
        self.act(log, M::begin).inspect_err(|_| {
            let state = &mut *self.state.borrow_mut();
            (state.volatile, state.begun) = Default::default();
        })
    }

    pub(crate) fn with_volatile<T>(&self, look: impl FnOnce(&M::Volatile) -> T) -> T {
        look(&self.state.borrow().volatile)
    }

    pub(crate) fn change_volatile(&self, change: impl FnOnce(&mut M::Volatile)) {
        change(&mut self.state.borrow_mut().volatile);
    }

    /// Whether its volatile state is set up, and has no request parked in it.
    pub(crate) fn is_steady(&self) -> bool {
        let is_parked =
            self.state.borrow().waiting.values().any(|it| matches!(it, Waiter::Open(Some(_))));
        self.has_begun() && !self.is_beginning() && !self.has_ended() && !is_parked
    }

    /// Whether no reply and no effect waits for a commit. The task of an effect has a clone of the sink.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.state.borrow().waiting.is_empty() && Rc::strong_count(&self.sink) == 1
    }

    /// Takes the volatile state and the next token. The state may still name the tokens of callers that have left.
    pub(crate) fn take_volatile(&self) -> (M::Volatile, u64) {
        let state = &mut *self.state.borrow_mut();
        (std::mem::take(&mut state.volatile), state.next_token)
    }

    pub(crate) fn put_volatile(&self, volatile: M::Volatile, next_token: u64) {
        let state = &mut *self.state.borrow_mut();
        (state.volatile, state.next_token, state.begun) = (volatile, next_token, true);
    }

    /// Ends a [`Driver::sleep`]: the volatile state has another deadline.
    pub(crate) fn wake(&self) {
        self.activity.raise(self.activity.value() + 1);
    }

    pub(crate) fn is_beginning(&self) -> bool {
        M::is_beginning(&self.state.borrow().volatile)
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.state.borrow().begun
    }

    /// When the machine's next timer is due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        M::deadline(&self.state.borrow().volatile)
    }

    /// Runs the timers that are due. After an error the volatile state may refer to refused records.
    pub(crate) fn expire(&self, log: &mut impl Log<M, C>) -> Result<(), ProposeError> {
        self.begin(log)?;
        if self.is_beginning() { Ok(()) } else { self.act(log, M::expire) }
    }

    /// Sleeps until `deadline` and returns true. Returns false earlier if a request is queued, the
    /// machine decides, or the driver ends.
    pub(crate) async fn sleep(&self, deadline: Option<Instant>) -> bool {
        let disturbed = async {
            let _ = self.activity.reach(self.activity.value() + 1).await;
            false
        };
        let Some(deadline) = deadline else { return disturbed.await };
        let due = async {
            self.env.sleep_until(deadline).await;
            true
        };
        future::or(disturbed, due).await
    }

    /// Calls the machine, appends its records, and passes its replies and effects on. Never waits.
    fn act(
        &self,
        log: &mut impl Log<M, C>,
        act: impl FnOnce(Observed<'_, M>, &mut M::Volatile, &mut Outcome<M>),
    ) -> Result<(), ProposeError> {
        let env = &self.env;
        let random = [env.random(), env.random()];
        let at = Moment { now: env.now(), wall: env.wall(), ages_by: env.wall_for_ages(), random };
        let mut out = Outcome::default();
        act(
            Observed { replicated: &*log.replicated(), config: &self.config.borrow(), at },
            &mut self.state.borrow_mut().volatile,
            &mut out,
        );
        if !out.records.is_empty() {
            log.append(&out.records, at.wall).inspect_err(|error| {
                if matches!(error, ProposeError::TooLarge { .. }) {
                    tracing::error!(%error, records = out.records.len(), "a decision is lost");
                }
            })?;
        }
        self.activity.raise(self.activity.value() + 1);
        self.release(out, log.committed(), log.pending());
        Ok(())
    }

    fn release(&self, mut out: Outcome<M>, committed: Offset, commit: C) {
        if is_active(Mutant::ReplyBeforeCommit) {
            out.early.append(&mut out.replies);
        }
        let complete =
            |token, result| self.state.borrow_mut().waiting.get_mut(&token)?.complete(result);
        let early = |(to, reply)| complete(to, Waiter::Done(Ok(Answer { reply, at: committed })));
        out.early.into_iter().filter_map(early).for_each(Waker::wake);
        let hold = |(to, reply)| complete(to, Waiter::Held(reply, commit.clone()));
        let held: Vec<Waker> = out.replies.into_iter().filter_map(hold).collect();
        if !out.effects.is_empty() {
            let (sink, commit, effects) = (self.sink.clone(), commit.clone(), out.effects);
            self.env.spawn(Queue::Request, async move {
                // After a failed commit the machine is replayed and states its effects again.
                if commit.wait().await.is_ok() {
                    effects.into_iter().for_each(|effect| sink(effect));
                }
            });
        }
        if held.len() > ANSWERS_AT_ONCE_MAX {
            self.env.spawn(Queue::Request, wake_in_slices(self.env.clone(), commit, held));
        } else {
            held.into_iter().for_each(Waker::wake);
        }
    }

    /// Drops the volatile state and fails the requests that were parked in it. Queued requests stay.
    pub(crate) fn reset(&self) {
        let state = &mut *self.state.borrow_mut();
        (state.volatile, state.begun) = Default::default();
        for (token, waiter) in &mut state.waiting {
            if state.queued.binary_search_by_key(token, |(token, _)| *token).is_err() {
                waiter.fail(&RequestError::Lost);
            }
        }
    }

    /// Drops the volatile state and fails all parked and queued requests. A held reply still depends
    /// on its commit alone.
    pub(crate) fn fail_all(&self, error: &RequestError) {
        let state = &mut *self.state.borrow_mut();
        (state.volatile, state.begun, state.queued) = Default::default();
        state.waiting.values_mut().for_each(|waiter| waiter.fail(error));
    }

    /// Ends the driver. The first reason counts.
    pub(crate) fn end(&self, reason: RequestError) {
        let reason = self.state.borrow_mut().ended.get_or_insert(reason).clone();
        self.activity.close();
        self.fail_all(&reason);
    }

    /// Fails with the reason if the driver has ended.
    pub(crate) fn check_running(&self) -> Result<(), RequestError> {
        self.state.borrow().ended.clone().map_or(Ok(()), Err)
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.activity.is_closed()
    }

    /// Waits until the driver ends.
    pub(crate) async fn ended(&self) {
        let _ = self.activity.reach(u64::MAX).await;
    }
}

/// An admitted request. It counts against [`REQUESTS_WAITING_MAX`] until it is dropped.
pub(crate) struct Waiting<'a, M: Machine, C> {
    state: &'a RefCell<State<M, C>>,
    token: Token,
}

impl<M: Machine, C: PendingCommit> Waiting<'_, M, C> {
    /// Waits until the machine has replied and the reply may be sent.
    pub(crate) async fn reply(self) -> Result<Answer<M::Reply>, RequestError> {
        let completed = poll_fn(|context| {
            let state = &mut *self.state.borrow_mut();
            let waiter = state.waiting.get_mut(&self.token).expect("only drop removes it");
            if let Waiter::Open(waker) = waiter {
                *waker = Some(context.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(std::mem::replace(waiter, Waiter::Open(None)))
        });
        match completed.await {
            Waiter::Held(reply, commit) => Ok(Answer { reply, at: commit.wait().await? }),
            Waiter::Done(result) => result,
            Waiter::Open(_) => unreachable!("an open request is pending"),
        }
    }
}

impl<M: Machine, C> Drop for Waiting<'_, M, C> {
    fn drop(&mut self) {
        let state = &mut *self.state.borrow_mut();
        state.waiting.remove(&self.token);
        if let Ok(at) = state.queued.binary_search_by_key(&self.token, |(token, _)| *token) {
            state.queued.remove(at);
        }
    }
}

/// Wakes callers a few at a time after the commit. A thousand replies at once would stall the shard
/// while they are sent, and again when all their clients send the next request.
async fn wake_in_slices<E: Env>(env: E, commit: impl PendingCommit, wakers: Vec<Waker>) {
    // Each caller learns of a failed commit by itself.
    let _ = commit.wait().await;
    let mut left = wakers.into_iter().peekable();
    while left.peek().is_some() {
        left.by_ref().take(ANSWERS_AT_ONCE_MAX).for_each(Waker::wake);
        env.sleep_until(env.now().after(SLICE_PAUSE)).await;
    }
}
