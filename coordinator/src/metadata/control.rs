//! The driver of the controller on the quorum.
//!
//! While this node leads, the driver decides one entry at a time. It decides the waiting requests
//! in order, against the committed state plus the decisions just made. It appends all their records
//! as *one* entry, and responds when that is committed and applied. Requests that arrive meanwhile
//! wait for the next entry; that is the group commit. So no speculative state outlives an entry,
//! and losing leadership only means failing the waiting requests.
//!
//! Timers run on the node that leads, and nowhere else.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use engine::env::{Env, Queue};
use engine::ids::Offset;
use engine::time::Instant;
use engine::wait::Watch;
use futures_lite::future;

use super::published::Published;
use crate::cluster::features::METADATA_VERSION;
use crate::config::{BATCH_BYTES_MAX, Config, REQUESTS_WAITING_MAX};
use crate::controller::{Controller, Reply, Request};
use crate::journal;
use crate::machine::{Machine, Moment, Outcome, Seen, Token};
use crate::quorum::types::{Decided, count_of};
use crate::quorum::{Changes, ProposeError, Quorum, Turn};
use crate::records::Record;
use crate::runtime::{Answer, RequestError};

/// Bytes of records after which an entry takes no more requests.
const ENTRY_BYTES: usize = 1 << 20;

type Soft = <Controller as Machine>::Soft;

/// The driver. Cloning shares it.
pub(super) struct Control<E: Env>(Rc<Inner<E>>);

impl<E: Env> Clone for Control<E> {
    fn clone(&self) -> Self {
        Control(self.0.clone())
    }
}

struct Inner<E: Env> {
    env: E,
    quorum: Quorum<E, Published>,
    published: Rc<Published>,
    config: Config,
    next_token: Cell<u64>,
    /// Requests that are not decided yet.
    asked: RefCell<VecDeque<(Token, Request)>>,
    /// Unanswered requests, including the undecided ones.
    waiting: RefCell<BTreeMap<Token, Slot>>,
    /// Rises with each request; closed when this ends.
    work: Watch,
}

/// Where a request waits for its answer.
enum Slot {
    Open(Option<Waker>),
    Filled(Result<Answer<Reply>, RequestError>),
}

/// The outcome of the requests that were decided together.
struct Batch {
    records: Vec<Vec<u8>>,
    bytes: usize,
    replies: Vec<(Token, Reply)>,
    /// The tokens of these requests.
    tokens: Vec<Token>,
}

impl<E: Env> Control<E> {
    /// Starts the driver.
    pub fn begin(
        env: &E,
        quorum: &Quorum<E, Published>,
        published: &Rc<Published>,
        config: Config,
    ) -> Control<E> {
        let control = Control(Rc::new(Inner {
            env: env.clone(),
            quorum: quorum.clone(),
            published: published.clone(),
            config,
            next_token: Cell::new(0),
            asked: RefCell::default(),
            waiting: RefCell::default(),
            work: Watch::new(0),
        }));
        env.spawn(Queue::Request, control.clone().run());
        control
    }

    /// Sends a request to the controller and waits until its response may be released.
    pub async fn request(&self, request: Request) -> Result<Answer<Reply>, RequestError> {
        let inner = &self.0;
        if inner.work.is_closed() {
            return Err(RequestError::Ended("stopped".into()));
        }
        if inner.quorum.leading().map_err(told)?.is_none() {
            return Err(RequestError::NotController { leader: inner.elsewhere() });
        }
        if inner.waiting.borrow().len() >= REQUESTS_WAITING_MAX {
            return Err(RequestError::Busy);
        }
        let token = Token(inner.next_token.get());
        inner.next_token.set(token.0 + 1);
        inner.waiting.borrow_mut().insert(token, Slot::Open(None));
        inner.asked.borrow_mut().push_back((token, request));
        inner.work.raise(inner.work.value() + 1);
        Waiting { inner, token }.filled().await
    }

    /// Stops the driver and fails the waiting requests.
    pub fn stop(&self) {
        self.0.work.close();
        self.0.tell_all(|| RequestError::Ended("stopped".into()));
    }

    async fn run(self) {
        let inner = &self.0;
        let mut changes = inner.quorum.changes();
        while !inner.work.is_closed() {
            let turn = inner.quorum.turn().await;
            let _ = inner.quorum.introduce().await;
            drop(turn);
            inner.published.set_controller(inner.quorum.leader());
            match inner.quorum.leading() {
                Err(error) => {
                    if !inner.work.is_closed() {
                        tracing::error!(%error, "the controller has ended");
                        inner.published.fail(error.to_string());
                    }
                    inner.work.close();
                    inner.tell_all(|| told(error.clone()));
                }
                Ok(None) => {
                    let leader = inner.elsewhere();
                    inner.tell_all(|| RequestError::NotController { leader });
                    let stopped = async {
                        let never = inner.work.reach(u64::MAX).await;
                        debug_assert!(never.is_err(), "so many requests are never asked");
                    };
                    future::or(inner.quorum.changed(&mut changes), stopped).await;
                }
                Ok(Some(term)) => {
                    let shown = count_of(term);
                    tracing::info!(term = shown, "this node's controller is active");
                    inner.lead(term, &mut changes).await;
                    tracing::info!(term = shown, "this node's controller is not active any more");
                }
            }
        }
    }
}

impl<E: Env> Inner<E> {
    /// The leader, if it is another node.
    fn elsewhere(&self) -> Option<engine::ids::BrokerId> {
        let status = self.quorum.leader();
        status.filter(|leader| *leader != self.quorum.me())
    }

    /// Decides for as long as this node leads in `term`.
    async fn lead(&self, term: u64, changes: &mut Changes) {
        #[allow(clippy::let_unit_value, reason = "how much a machine may forget is its own affair")]
        let mut soft = Soft::default();
        // Introducing a voter failed; the next change in the quorum may allow it.
        let mut tried = false;
        while !self.work.is_closed() && self.leads(term) {
            let seen = self.work.value();
            let due = Controller::deadline(&soft);
            let idle = self.asked.borrow().is_empty()
                && due.is_none_or(|due| due > self.env.now())
                && (tried || !self.quorum.has_to_introduce());
            if idle {
                self.rest(seen, due, changes).await;
                tried = false;
                continue;
            }
            let turn = self.quorum.turn().await;
            tried = self.quorum.introduce().await != Ok(true);
            if !self.leads(term) {
                return;
            }
            let at = self.quorum.next();
            if self.published.committed().1 != at {
                // Another task's entry (a change of the voters) is in flight.
                drop(turn);
                self.quorum.changed(changes).await;
                continue;
            }
            let batch = self.decide(&mut soft, at);
            if !self.carry_out(&turn, term, at, batch, &mut soft, changes).await {
                return;
            }
        }
    }

    fn leads(&self, term: u64) -> bool {
        self.quorum.leading() == Ok(Some(term))
    }

    /// Waits for a request, a deadline, or news of the quorum.
    async fn rest(&self, seen: u64, due: Option<Instant>, changes: &mut Changes) {
        let asked = async {
            let _ = self.work.reach(seen + 1).await;
        };
        let either = future::or(asked, self.quorum.changed(changes));
        match due {
            Some(due) => future::or(either, self.env.sleep_until(due)).await,
            None => either.await,
        }
    }

    /// Decides due timers and waiting requests, in order. The whole function runs in one turn.
    fn decide(&self, soft: &mut Soft, at: Offset) -> Batch {
        let (mut hard, _) = self.published.committed();
        let moment = || Moment {
            now: self.env.now(),
            wall: self.env.wall(),
            ages_by: self.env.wall_for_ages(),
            random: [self.env.random(), self.env.random()],
        };
        let (records, replies, tokens) = Default::default();
        let mut batch = Batch { records, bytes: 0, replies, tokens };
        if Controller::deadline(soft).is_some_and(|due| due <= self.env.now()) {
            let mut out = Outcome::default();
            let seen = Seen { hard: &hard, config: &self.config, at: moment() };
            Controller::expire(seen, soft, &mut out);
            if let Err(error) = self.take(out, &mut hard, at, &mut batch) {
                tracing::error!(%error, "the records of timed events were not written");
            }
        }
        while batch.bytes < ENTRY_BYTES {
            let Some((token, request)) = self.asked.borrow_mut().pop_front() else { break };
            if !self.waiting.borrow().contains_key(&token) {
                // The caller no longer waits.
                continue;
            }
            let mut out = Outcome::default();
            let seen = Seen { hard: &hard, config: &self.config, at: moment() };
            Controller::decide(seen, soft, token, request, &mut out);
            match self.take(out, &mut hard, at, &mut batch) {
                Ok(()) => batch.tokens.push(token),
                Err(refused) => {
                    // Soft state may speak of records that do not exist.
                    *soft = Soft::default();
                    self.fill(token, Err(RequestError::Refused(refused)));
                }
            }
        }
        batch
    }

    /// Adds an outcome to the batch. Refuses one that exceeds the limit for a request, or that
    /// older nodes could not read, because they would stop.
    fn take(
        &self,
        out: Outcome<Controller>,
        hard: &mut <Controller as Machine>::Hard,
        at: Offset,
        batch: &mut Batch,
    ) -> Result<(), journal::ProposeError> {
        let values: Vec<Vec<u8>> = out.records.iter().map(|record| record.encode()).collect();
        let bytes: usize = values.iter().map(Vec::len).sum();
        if bytes > BATCH_BYTES_MAX as usize {
            return Err(journal::ProposeError::TooLarge { max: BATCH_BYTES_MAX });
        }
        let level = hard.feature(METADATA_VERSION);
        let needed = values.iter().filter_map(|value| Record::version_needed(value)).max();
        if let Some(needed) = needed.filter(|needed| level != 0 && *needed > level) {
            return Err(journal::ProposeError::Ahead { needed, level });
        }
        for record in &out.records {
            Controller::apply(hard, at, record);
        }
        batch.records.extend(values);
        batch.bytes += bytes;
        assert!(out.early.is_empty(), "the controller speaks of what is remembered only");
        batch.replies.extend(out.replies);
        Ok(())
    }

    /// Appends the decided records and responds. Returns whether this node keeps leading.
    async fn carry_out(
        &self,
        turn: &Turn<'_>,
        term: u64,
        at: Offset,
        batch: Batch,
        soft: &mut Soft,
        changes: &mut Changes,
    ) -> bool {
        if batch.records.is_empty() {
            self.answer(batch.replies, at);
            return true;
        }
        let room = batch.bytes + batch.records.len() * 16;
        let lost = match self.quorum.reserve(room as u64).await {
            Err(ProposeError::NoSpace) => {
                *soft = Soft::default();
                let full = || RequestError::Refused(journal::ProposeError::NoSpace);
                self.tell(&batch, full);
                return true;
            }
            Err(error) => Some(error),
            Ok(()) => {
                let decided =
                    Decided { wall: self.env.wall(), records: batch.records.clone().into() };
                let proposed = async { self.quorum.propose(turn, term, decided).await };
                let deposed = async {
                    while self.leads(term) {
                        self.quorum.changed(changes).await;
                    }
                    Err(ProposeError::NotLeader { leader: self.elsewhere() })
                };
                match future::or(proposed, deposed).await {
                    Ok(committed) => {
                        assert_eq!(committed, at, "only the holder of the turn appends");
                        None
                    }
                    Err(error) => Some(error),
                }
            }
        };
        match lost {
            None => {
                self.answer(batch.replies, at.plus(1));
                true
            }
            Some(error) => {
                self.tell(&batch, || told(error.clone()));
                false
            }
        }
    }

    /// Hands out replies that are true of everything below `at`.
    fn answer(&self, replies: Vec<(Token, Reply)>, at: Offset) {
        for (token, reply) in replies {
            self.fill(token, Ok(Answer { reply, at }));
        }
    }

    /// Fails every request that a batch concerns.
    fn tell(&self, batch: &Batch, why: impl Fn() -> RequestError) {
        let replied = batch.replies.iter().map(|(token, _)| token);
        for token in batch.tokens.iter().chain(replied) {
            self.fill(*token, Err(why()));
        }
    }

    fn tell_all(&self, why: impl Fn() -> RequestError) {
        self.asked.borrow_mut().clear();
        let tokens: Vec<Token> = self.waiting.borrow().keys().copied().collect();
        for token in tokens {
            self.fill(token, Err(why()));
        }
    }

    fn fill(&self, token: Token, answer: Result<Answer<Reply>, RequestError>) {
        let mut waiting = self.waiting.borrow_mut();
        // Missing: the caller no longer waits. Filled: the first response counts.
        let Some(slot @ Slot::Open(_)) = waiting.get_mut(&token) else { return };
        let before = std::mem::replace(slot, Slot::Filled(answer));
        drop(waiting);
        if let Slot::Open(Some(waker)) = before {
            waker.wake();
        }
    }
}

/// The error that the controller's caller gets.
fn told(error: ProposeError) -> RequestError {
    match error {
        ProposeError::NotLeader { leader } => RequestError::NotController { leader },
        ProposeError::NoSpace => RequestError::Refused(journal::ProposeError::NoSpace),
        ProposeError::Ended(why) => RequestError::Ended(why),
    }
}

/// A request's place among those that wait; leaves it when dropped.
struct Waiting<'a, E: Env> {
    inner: &'a Inner<E>,
    token: Token,
}

impl<E: Env> Waiting<'_, E> {
    async fn filled(&self) -> Result<Answer<Reply>, RequestError> {
        poll_fn(|context| {
            let mut waiting = self.inner.waiting.borrow_mut();
            let slot = waiting.get_mut(&self.token).expect("it leaves only when dropped");
            match std::mem::replace(slot, Slot::Open(Some(context.waker().clone()))) {
                Slot::Open(_) => Poll::Pending,
                Slot::Filled(answer) => Poll::Ready(answer),
            }
        })
        .await
    }
}

impl<E: Env> Drop for Waiting<'_, E> {
    fn drop(&mut self) {
        self.inner.waiting.borrow_mut().remove(&self.token);
    }
}
