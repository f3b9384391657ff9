//! The way of every request through a connection.
//!
//! | stage | function | does |
//! |---|---|---|
//! | authenticate | `authenticate` | answers SASL, and lets only known clients pass: [`super::authentication`] |
//! | decode | `start` | reads the header, and builds the [`RequestContext`] |
//! | quota | `throttle` | delays a client that is over a quota: [`crate::api::quotas`] |
//! | queue | `enter` | lets few costly requests of one client run at once: [`crate::broker::queues`] |
//! | authorize, handle | `start`, `write_all` | the handler checks each resource ([`crate::api::authorizer`]) and does the work |
//! | encode | `seal` | charges the response, and sets its throttle time |
//! | measure | `send` | writes the response, and records its times and bytes |
//!
//! The quota comes before the authorizer, so that denied requests count, too.
//!
//! When a client hangs up, its reader raises `Connection::left`. A parked Fetch then
//! answers with what there is. A waiting JoinGroup is dropped without a response,
//! and so is a request that still waits in its queue. DeleteRecords stops waiting for followers.

use std::cell::Cell;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::cluster::quota::Kind;
use engine::time::Instant;
use futures_lite::{FutureExt, future};

use super::authentication::{Authentication, Intercepted, STRANGER_FRAME_BYTES_MAX};
use super::{Connection, End};
use crate::api::admin::BODY_BYTES_MAX;
use crate::api::context::{Client, Policy, RequestContext, Role};
use crate::api::credentials::Stored;
use crate::api::dispatch::dispatch;
use crate::api::fetch::{self, Fetch};
use crate::api::produce::{self, Produce};
use crate::api::quotas::Quotas;
use crate::broker::deadline::in_time;
use crate::broker::queues::{Place, Work, unless_left};
use crate::broker::shares::Tenant;
use crate::env::NetEnv;
use crate::metrics::Stage;
use crate::replica;
use crate::replica::leader::{ReplicaRequest, Session};
use crate::transport::budget::Held;
use crate::transport::frame::Frame;
use crate::transport::inbox::Inbox;
use crate::wire::apis::Handling;
use crate::wire::fetch::FetchRequest;
use crate::wire::produce::ProduceRequest;
use crate::wire::sasl::SaslAuthenticateRequest;
use crate::wire::{DecodeErrorKind, Message, Outgoing, Reader, RequestHeader, Run};

/// Responses that are ready together leave in one write, up to about this many bytes.
const TOGETHER_BYTES_MAX: usize = 16 << 10;
/// Most topics and partitions ([`Reader::weight`]) of a Produce or Fetch that is never paced: some 50 µs of work.
const NARROW_ENTRIES_MAX: usize = 128;
/// The memory of a wide request for each topic and partition while it starts, in bytes.
const ENTRY_BYTES: usize = 160;
/// Longest request that needs no place in its client's queue, in bytes.
const SHORT_BYTES_MAX: usize = 2 << 10;
/// Longest wait in that queue: half of the clients' default `request.timeout.ms`.
const QUEUED_MAX: Duration = Duration::from_secs(15);
/// How often a delayed request checks whether its quota has changed.
const THROTTLE_STEP: Duration = Duration::from_secs(1);
/// Longest delay that a request waits out after its client has hung up, as one with acks=0 may.
const ORPHAN_DELAY_MAX: Duration = Duration::from_secs(30);
/// How long a Fetch may still wait for records after its session has ended.
const EXPIRED_WAIT_MAX: Duration = Duration::from_secs(1);
/// An unread response keeps a deleted segment on its device for at least so long, and at most twice that.
const DELETED_HOLD: Duration = Duration::from_secs(5);

/// The work that is left of a started request.
enum Pending<E: NetEnv> {
    Produce(Produce<E>, Memory),
    Fetch(Fetch, Memory, Arc<Client>),
    Replica(ReplicaRequest<E>),
    /// All other handlers run when the requests ahead are answered, and see their changes.
    Other(Frame, Arc<Client>),
}

/// The memory of a Produce or Fetch besides its frame.
struct Memory {
    held: Held,
    /// Its place among the requests that exceed the budget.
    _overdrawn: Option<Box<Place>>,
}

/// A request between the reader and the writer.
pub(super) struct Started<E: NetEnv> {
    pending: Pending<E>,
    /// The key of its API.
    key: i16,
    /// The end of its last timed stage.
    since: Instant,
    quotas: Quotas,
    /// Its client, if it is a Produce or Fetch that has to be paced.
    wide: Option<Tenant>,
    /// The end of the session in which it came.
    expires_at: Option<Instant>,
}

impl<E: NetEnv> Started<E> {
    /// Whether it is a Produce that waits for nothing.
    pub fn is_ready(&self) -> bool {
        matches!(&self.pending, Pending::Produce(produce, _) if produce.is_ready())
    }
}

impl<E: NetEnv> Connection<E> {
    /// Returns the frame if it may go on. Answers a frame of the SASL exchange, and wipes its bytes.
    pub(super) async fn authenticate(
        &self,
        authentication: &mut Authentication,
        frame: Frame,
        inbox: &mut Inbox,
    ) -> Result<Option<Frame>, End> {
        let (env, now) = (self.shard.env(), self.times.asked.get());
        if authentication.passes(&frame, now) {
            return Ok(Some(frame));
        }
        let turns = self.shard.connections().handshakes(self.listener.role);
        let intercept = async {
            let stored = Stored(&|| self.shard.image(), &self.shard.options().broker.security);
            Ok(authentication.intercept(env, turns, &frame, &stored).await)
        };
        let ended = async {
            let _ = self.left.reach(1).await;
            Err(End::Closed)
        };
        let Some(intercepted) = future::or(intercept, ended).boxed_local().await? else {
            return Ok(Some(frame));
        };
        // A longer frame is no login, and wiping 100 MB would stall the shard.
        if frame.len() <= STRANGER_FRAME_BYTES_MAX {
            frame.wipe();
        }
        inbox.wipe();
        self.answered.reach(self.started.value()).await.map_err(|_| End::Closed)?;
        let (response, outcome) = match intercepted {
            Intercepted::Respond(response) => (Some(response), Ok(None)),
            Intercepted::Close(response) => {
                // The delay slows down the guessing of passwords (KIP-306).
                env.sleep_until(
                    now.after(self.shard.options().broker.security.failed_authentication_delay),
                )
                .await;
                (response, Err(End::Unauthenticated))
            }
        };
        let response = response.map(Outgoing::from);
        self.send(SaslAuthenticateRequest::KEY, env.now(), response.as_slice())
            .boxed_local()
            .await?;
        outcome
    }

    /// The reader's half of a request. A Produce is appended here, so that batches keep their order.
    pub(super) async fn start(
        &self,
        authentication: &Authentication,
        frame: Frame,
    ) -> Result<Started<E>, End> {
        let (client, expires_at) = (authentication.client(), authentication.expires_at());
        let (shard, received_at) = (&self.shard, self.times.asked.get());
        let mut body = Reader::of_request(&frame);
        let header = RequestHeader::decode(&mut body)?;
        let (key, version) = (header.api.key, header.version);
        let malformed = |error| End::Body { api: header.api.name, error };
        if key == ProduceRequest::KEY {
            self.answered.reach(self.last_other.get()).await.map_err(|_| End::Closed)?;
            // Not after the waits below: the client cannot avoid those, and with acks=0 would lose its batch.
            self.check_session(expires_at)?;
        } else if body.remaining() > BODY_BYTES_MAX {
            return Err(malformed(body.error(DecodeErrorKind::CountTooLarge)));
        }
        let quotas = self.throttle(&header, client, frame.len()).await?;
        let policy = Policy::of(shard);
        let context = RequestContext::new(&header, client, &policy, received_at);
        let wide = Cell::new(None);
        let count = |entries: usize| {
            if entries > NARROW_ENTRIES_MAX && !self.is_peer.get() {
                wide.set(Some(context.tenant()));
            }
            wide.get()
        };
        let handle = pin!(async {
            Ok::<_, End>(match key {
                ProduceRequest::KEY => {
                    let request = ProduceRequest::decode(&mut body, version).map_err(malformed)?;
                    let entries = body.weight();
                    let wide = count(entries);
                    let mut memory = self.reserve(client, wide.map(|_| entries)).await?;
                    let start = pin!(async {
                        let from = (self.number, &self.account, quotas.own());
                        produce::start(shard, context, from, &frame, &request).await
                    });
                    let produce = self.paced(wide, start).await;
                    memory.held.resize(produce.size());
                    Pending::Produce(produce, memory)
                }
                FetchRequest::KEY => {
                    let request = FetchRequest::decode(&mut body, version).map_err(malformed)?;
                    let entries = body.weight();
                    let wide = count(entries);
                    let memory = self.reserve(client, wide.map(|_| entries)).await?;
                    let start = pin!(self.start_fetch(context, client, &request, memory));
                    let pending = self.paced(wide, start).await;
                    if let Pending::Fetch(fetch, ..) = &pending {
                        // Those of its session count, too.
                        count(fetch.partitions());
                    }
                    pending
                }
                _ => {
                    self.last_other.set(self.started.value() + 1);
                    Pending::Other(frame.clone(), client.clone())
                }
            })
        });
        let pending = self.shard.metered(quotas.time(), handle).await?;
        shard.metrics().received(frame.len());
        let since = match pending {
            Pending::Other(..) => received_at,
            _ => shard.took(key, Stage::Local, received_at),
        };
        Ok(Started { pending, key, since, quotas, wide: wide.get(), expires_at })
    }

    /// Fails if a request's turn has come only after its session. Kafka takes one request at a time, and checks then.
    fn check_session(&self, expires_at: Option<Instant>) -> Result<(), End> {
        match expires_at.is_some_and(|at| self.shard.env().now() > at) {
            true => Err(End::Expired),
            false => Ok(()),
        }
    }

    /// Counts the memory of a request with so many entries, if it is `wide`. It takes up to twenty times
    /// its frame, and many may be half started at once. So only few of a client's exceed the budget.
    async fn reserve(&self, client: &Client, wide: Option<usize>) -> Result<Memory, End> {
        let bytes = wide.unwrap_or(0) * ENTRY_BYTES;
        let fits = || bytes == 0 || bytes <= self.shard.0.budget.left_for(&self.account);
        let mut place = None;
        if !fits() {
            place = Some(Box::new(Box::pin(self.enter(client, Work::Overdraw)).await?));
        }
        Ok(Memory { _overdrawn: place.filter(|_| !fits()), held: self.account.hold(bytes) })
    }

    /// Starts a Produce or Fetch. A wide one waits behind its client's other slow work.
    async fn paced<T>(&self, wide: Option<Tenant>, work: Pin<&mut impl Future<Output = T>>) -> T {
        match wide {
            None => work.await,
            // Boxed: every connection would carry its memory otherwise.
            Some(tenant) => {
                Box::pin(self.shard.0.queues.paced(self.shard.env(), tenant, work)).await
            }
        }
    }

    /// Finishes a Produce or Fetch. A wide one waits likewise, before each step.
    async fn paced_in_steps<T>(
        &self,
        wide: Option<Tenant>,
        work: Pin<&mut impl Future<Output = T>>,
    ) -> T {
        let (env, queues) = (self.shard.env(), &self.shard.0.queues);
        match wide {
            None => work.await,
            Some(tenant) => Box::pin(queues.paced_in_steps(env, tenant, work)).await,
        }
    }

    /// Waits until the client's earlier requests are paid off, and charges the `bytes` to a produce quota.
    async fn throttle(
        &self,
        header: &RequestHeader<'_>,
        client: &Client,
        bytes: usize,
    ) -> Result<Quotas, End> {
        let (env, options) = (self.shard.env(), self.shard.options());
        let current = || {
            let policy = Policy::of(&self.shard);
            RequestContext::new(header, client, &policy, self.times.asked.get()).quotas()
        };
        let quotas = current();
        // A client that has not logged in yet has no quota.
        if quotas == Quotas::default() || self.is_stranger.get() {
            return Ok(Quotas::default());
        }
        if header.api.key != ProduceRequest::KEY {
            // Those ahead are charged only when they run, so a pipeline of them would pass for free.
            self.answered.reach(self.started.value()).await.map_err(|_| End::Closed)?;
        }
        let until = env.now().after(quotas.delay(&options.usage, env.now()));
        while env.now() < until && current() == quotas && self.shard.0.phase.stopping.value() == 0 {
            if self.is_ended.get()
                || self.left.value() > 0 && until.since(env.now()) > ORPHAN_DELAY_MAX
            {
                return Err(End::Closed);
            }
            // If memory runs short, the connection may be closed to free this frame.
            self.times.arrives(env.now());
            env.sleep_until(until.min(env.now().after(THROTTLE_STEP))).await;
        }
        self.times.arrived(env.now());
        let quotas = current();
        quotas.charge(&options.usage, Kind::Produce, bytes, env.now());
        Ok(quotas)
    }

    async fn start_fetch(
        &self,
        context: RequestContext<'_>,
        client: &Arc<Client>,
        request: &FetchRequest<'_>,
        mut memory: Memory,
    ) -> Pending<E> {
        if let Some(session) = self.follower_of(context, request) {
            let started =
                replica::leader::start(&self.shard, &session, request, context.correlation_id);
            return Pending::Replica(started.await);
        }
        let fetch = fetch::start(&self.shard, context, request, |bytes| self.takes(bytes)).await;
        memory.held.resize(fetch.size());
        Pending::Fetch(fetch, memory, client.clone())
    }

    /// The replication stream that a Fetch belongs to, if a follower has sent it.
    fn follower_of(
        &self,
        context: RequestContext<'_>,
        request: &FetchRequest<'_>,
    ) -> Option<Rc<Session<E>>> {
        if context.listener.role != Role::Replica
            || context.version != replica::VERSION
            || request.stream_seq < 0
        {
            return None;
        }
        context.authorize(Operation::ClusterAction, Resource::Cluster).ok()?;
        let mut follower = self.follower.borrow_mut();
        if follower.is_none() {
            *follower = Session::of(request, self.shard.env().now());
        }
        follower.clone()
    }

    /// The writer's half: finishes requests in their order, until the reader has ended and all are answered.
    pub(super) async fn write_all(&self) -> Result<(), End> {
        let shard = &self.shard;
        while self.started.reach(self.answered.value() + 1).await.is_ok() {
            let next = self.queue.borrow_mut().pop_front();
            let Started { pending, key, mut since, quotas, wide, expires_at } =
                next.expect("a started request is queued");
            self.times.waits.set(Some(since));
            self.tenant.get().adopt_task(shard.env());
            if matches!(pending, Pending::Fetch(..) | Pending::Other(..)) {
                self.check_session(expires_at)?;
            }
            let response = match pending {
                Pending::Produce(..) => {
                    let first = Started { pending, key, since, quotas, wide, expires_at };
                    let count = self.answer_produces(first).await?;
                    self.answered.raise(self.answered.value() + count);
                    continue;
                }
                Pending::Fetch(mut fetch, _held, client) => {
                    if let Some(at) = expires_at {
                        fetch.limit_wait(at.after(EXPIRED_WAIT_MAX).since(shard.env().now()));
                    }
                    let finish =
                        pin!(fetch.serve(shard, &client, &self.account, &self.left, &self.tail));
                    let finish = pin!(self.shard.metered(quotas.time(), finish));
                    Some(self.paced_in_steps(wide, finish).await)
                }
                Pending::Replica(request) => Some(request.finish(shard).await),
                Pending::Other(frame, client) => {
                    // Boxed, or the state of all other APIs would be part of every connection.
                    let mut handle = self.handle(&client, frame, since, expires_at).boxed_local();
                    since = shard.took(key, Stage::Local, since);
                    self.shard.metered(quotas.time(), handle.as_mut()).await?
                }
            };
            if let Some(response) = response.as_ref().filter(|response| !self.takes(response.len()))
            {
                return Err(End::NoRoom(response.len()));
            }
            let ready = shard.took(key, Stage::Remote, since);
            let response = response.map(|response| self.seal(response, &quotas, ready));
            self.send(key, ready, response.as_slice()).await?;
            self.answered.raise(self.answered.value() + 1);
        }
        Ok(())
    }

    /// Answers a Produce, and with the same write the ready ones behind it. Returns their number.
    pub(super) async fn answer_produces(&self, first: Started<E>) -> Result<u64, End> {
        let (mut responses, mut bytes, mut count) = (Vec::new(), 0, 0);
        let (key, mut ready, mut next) = (first.key, first.since, Some(first));
        let mut ended = Ok(());
        while let Some(Started {
            pending: Pending::Produce(produce, _held),
            since,
            quotas,
            wide,
            ..
        }) = next.take()
        {
            let finish = pin!(produce.finish(&self.shard, &self.listener.name, &self.refusals));
            let finished = self.paced_in_steps(wide, finish).await;
            (ready, count) = (self.shard.took(key, Stage::Remote, since), count + 1);
            match finished {
                Ok(Some(response)) if !self.takes(response.len()) => {
                    ended = Err(End::NoRoom(response.len()))
                }
                Ok(Some(response)) => {
                    bytes += response.len();
                    responses.push(self.seal(response.into(), &quotas, ready));
                }
                Ok(None) => {}
                Err(code) => {
                    self.shard.metrics().failed(key, code);
                    ended = Err(End::Unacknowledged(code));
                }
            }
            if ended.is_ok() && bytes < TOGETHER_BYTES_MAX {
                next = self.queue.borrow_mut().pop_front_if(|next| next.is_ready());
            }
        }
        self.send(key, ready, &responses).await?;
        ended.map(|()| count)
    }

    /// Runs the handler of any API except Produce and Fetch. `None`: the client has hung up.
    async fn handle(
        &self,
        client: &Client,
        frame: Frame,
        received_at: Instant,
        expires_at: Option<Instant>,
    ) -> Result<Option<Outgoing>, End> {
        let mut body = Reader::of_request(&frame);
        let header = RequestHeader::decode(&mut body)?;
        let (key, handling) = (header.api.key, header.api.handling);
        let is_long = frame.len() > SHORT_BYTES_MAX && !self.is_peer.get();
        let work = match handling {
            Handling::Gathers => Some(Work::Gather(key)),
            Handling::Decides => Some(Work::Decide),
            Handling::Plain if is_long => Some(Work::Long(key)),
            Handling::Plain | Handling::Waits => None,
        };
        let _place = match work {
            Some(Work::Decide) => Some(self.enter_to_decide(&header, client, expires_at).await?),
            Some(work) => Some(self.enter(client, work).await?),
            None => None,
        };
        let held = match handling {
            Handling::Gathers => Some(self.set_aside(received_at).await),
            _ => None,
        };
        let (env, queues) = (self.shard.env(), &self.shard.0.queues);
        let tenant = Tenant::of(&client.principal, client.peer.ip());
        if !self.is_peer.get() {
            let (until, had_left) = (Some(env.now().after(QUEUED_MAX)), self.left.value() > 0);
            in_time(&self.shard, until, queues.pace(env, tenant)).await.ok_or(End::Queued)?;
            if work == Some(Work::Decide) && !had_left && self.left.value() > 0 {
                return Err(End::Closed);
            }
        }
        let policy = Policy::of(&self.shard);
        let context = RequestContext::new(&header, client, &policy, env.now());
        let handler = pin!(dispatch(&self.shard, context, body, &self.left));
        let handled = async { queues.timed(env, tenant, handler).await.transpose() };
        let left = async {
            if handling != Handling::Waits {
                future::pending::<()>().await;
            }
            let _ = self.left.reach(1).await;
            None
        };
        let response = future::or(handled, left).await.transpose();
        drop(held);
        Ok(response.map_err(|error| End::Body { api: header.api.name, error })?.map(Outgoing::from))
    }

    /// Waits in the client's queue. A request that its client has given up must not run later: the client
    /// may have sent a newer change elsewhere.
    async fn enter(&self, client: &Client, work: Work) -> Result<Place, End> {
        let tenant = Tenant::of(&client.principal, client.peer.ip());
        let entered = unless_left(&self.left, self.shard.0.queues.enter(tenant, work));
        let until = Some(self.shard.env().now().after(QUEUED_MAX));
        in_time(&self.shard, until, entered).await.ok_or(End::Queued)?.ok_or(End::Closed)
    }

    /// The same for a request to the controller. Those ahead in the queue may have used up its quota of mutations.
    async fn enter_to_decide(
        &self,
        header: &RequestHeader<'_>,
        client: &Client,
        expires_at: Option<Instant>,
    ) -> Result<Place, End> {
        let (shard, env, policy) = (&self.shard, self.shard.env(), Policy::of(&self.shard));
        let context = RequestContext::new(header, client, &policy, env.now());
        loop {
            let place = self.enter(client, Work::Decide).await?;
            let delay = context.quotas().without_time().delay(&shard.options().usage, env.now());
            if delay.is_zero() {
                return Ok(place);
            }
            drop(place);
            env.sleep_until(env.now().after(delay.min(THROTTLE_STEP))).await;
            self.check_session(expires_at)?;
            if self.left.value() > 0 || shard.0.phase.stopping.value() > 0 {
                return Err(End::Closed);
            }
        }
    }

    /// Charges the bytes of a Fetch response, and tells the client how long to pause.
    fn seal(&self, mut response: Outgoing, quotas: &Quotas, now: Instant) -> Outgoing {
        let usage = &self.shard.options().usage;
        quotas.charge(usage, Kind::Fetch, response.len(), now);
        response.set_throttle_time(quotas.throttle_time(usage, now));
        response
    }

    /// Fails once these unsent responses keep a deleted segment on its device.
    async fn keeps_deleted(&self, answers: &[Outgoing]) -> Result<(), End> {
        let is_deleted = |run| matches!(run, Run::File(region) if region.is_deleted());
        let runs = || answers.iter().flat_map(Outgoing::runs);
        let env = self.shard.env();
        while runs().any(|run| matches!(run, Run::File(_))) {
            env.sleep_until(env.now().after(DELETED_HOLD)).await;
            if runs().any(is_deleted) {
                env.sleep_until(env.now().after(DELETED_HOLD)).await;
                return Err(End::KeepsDeleted);
            }
        }
        future::pending().await
    }

    /// Sends responses of one API. `ready` is the time at which they became ready.
    async fn send(&self, key: i16, ready: Instant, answers: &[Outgoing]) -> Result<(), End> {
        if let Some(answer) = answers.iter().find(|answer| answer.is_too_large()) {
            return Err(End::Answer(answer.len()));
        }
        answers
            .iter()
            .filter_map(Outgoing::error)
            .for_each(|it| self.shard.metrics().failed(key, it));
        self.times.waits.set(None);
        if !answers.is_empty() {
            let bytes = answers.iter().map(Outgoing::len).sum();
            let _held = self.account.hold(bytes);
            self.times.sends.set(Some(ready));
            let write = async { Ok(self.channel.write_frames(answers).await?) };
            future::or(write, self.keeps_deleted(answers)).await?;
            self.times.sends.set(None);
            self.times.active.set(self.shard.took(key, Stage::Send, ready));
            self.shard.metrics().sent(bytes);
        }
        self.shard.0.budget.look_again();
        Ok(())
    }
}
