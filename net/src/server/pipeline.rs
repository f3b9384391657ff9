//! The way of every request through a connection.
//!
//! | stage | function | does |
//! |---|---|---|
//! | authenticate | `authenticate` | answers SASL, and lets only known clients pass: [`super::authentication`] |
//! | decode | `start` | reads the header, and builds the [`RequestContext`] |
//! | quota | `throttle` | delays a client that is over a quota: [`crate::api::quotas`] |
//! | queue | `enter` | lets few costly requests run at once: [`crate::broker::admission::queues`] |
//! | authorize, handle | `start`, `write_all` | the handler checks each resource ([`crate::api::authorizer`]) and does the work |
//! | encode | `seal` | charges the response, and sets its throttle time |
//! | measure | `send` | writes the response, and records its times and bytes: [`super::timing`] |
//!
//! The quota comes before the authorizer, so that denied requests count, too.
//!
//! When a client hangs up, its reader raises `Connection::left`. A parked Fetch then
//! answers with what there is. A waiting JoinGroup is dropped without a response,
//! and so is a request that still waits in its queue. DeleteRecords stops waiting for followers.

use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::cluster::quota::Kind;
use engine::time::Instant;
use futures_lite::{FutureExt, future};
use smallvec::SmallVec;
use wire::apis::Handling;
use wire::fetch::FetchRequest;
use wire::produce::ProduceRequest;
use wire::sasl::SaslAuthenticateRequest;
use wire::share_fetch::ShareFetchRequest;
use wire::{DecodeErrorKind, HeaderError, Message, Outgoing, Reader, RequestHeader, lossy};

use super::authentication::{Authentication, Intercepted, WIPED_FRAME_BYTES_MAX};
use super::timing::Timed;
use super::{Connection, End};
use crate::api::admin::BODY_BYTES_MAX;
use crate::api::context::{Client, Policy, RequestContext, Role};
use crate::api::credentials::Stored;
use crate::api::dispatch::dispatch;
use crate::api::fetch::{self, Fetch};
use crate::api::produce::{self, Produce};
use crate::api::quotas::Quotas;
use crate::api::share_fetch;
use crate::broker::admission::queues::{Work, WorkPermit, unless_left};
use crate::env::{NetEnv, Stream};
use crate::metrics::Stage;
use crate::replica;
use crate::replica::leader::{ReplicaRequest, Session};
use crate::top::{Cause, ClientCounts, Trace};
use crate::transport::budget::{Held, SMALL_BYTES};
use crate::transport::frame::Frame;
use crate::transport::inbox::Inbox;

/// Responses that are ready together leave in one write, up to about this many bytes.
const TOGETHER_BYTES_MAX: usize = 16 << 10;
/// Most topics and partitions ([`Reader::weight`]) of a Produce or Fetch whose memory is not reserved before it starts.
const NARROW_ENTRIES_MAX: usize = 128;
/// The memory of a wide request for each topic and partition while it starts, in bytes.
const ENTRY_BYTES: usize = 160;
/// Longest request that needs no permit, in bytes.
const SHORT_BYTES_MAX: usize = 2 << 10;
/// How often a delayed request checks whether its quota has changed.
const THROTTLE_STEP: Duration = Duration::from_secs(1);
/// Longest delay that a request waits out after its client has hung up, as one with acks=0 may.
const ORPHAN_DELAY_MAX: Duration = Duration::from_secs(30);
/// How long a Fetch may still wait for records after its session has ended.
const EXPIRED_WAIT_MAX: Duration = Duration::from_secs(1);

/// The responses of one write.
type Answers = SmallVec<Outgoing, 1>;

/// The work that is left of a started request.
#[derive(Default)]
enum Pending<E: NetEnv> {
    /// The reader has yet to fill it in, or the writer has taken it.
    #[default]
    Nothing,
    Produce(
        Produce<E>,
        #[expect(dead_code, reason = "it is held until the response is ready")] Memory,
    ),
    Fetch(Fetch, Memory, Arc<Client>),
    Replica(ReplicaRequest<E>),
    /// All other handlers run when the requests ahead are answered, and see their changes.
    Other(Frame, Arc<Client>),
}

/// The memory of a Produce or Fetch besides its frame.
struct Memory {
    held: Held,
    /// Its place among the requests that exceed the budget.
    _overdrawn: Option<Box<WorkPermit>>,
}

/// A request between the reader and the writer. It is boxed, because it would be copied some twenty times.
pub(super) struct Started<E: NetEnv> {
    pending: Pending<E>,
    /// The key of its API.
    key: i16,
    /// The end of its last timed stage.
    since: Instant,
    quotas: Quotas,
    /// The end of the session in which it came.
    expires_at: Option<Instant>,
    timed: Timed,
}

impl<E: NetEnv> Started<E> {
    /// Whether it is a Produce that waits for nothing.
    pub(super) fn is_ready(&self) -> bool {
        matches!(&self.pending, Pending::Produce(produce, _) if produce.is_ready())
    }
}

/// Replaces a frame whose client id is not UTF-8.
pub(super) fn with_valid_client_id(authentication: &Authentication, frame: Frame) -> Frame {
    if authentication.expects_bare_token() {
        return frame;
    }
    let Some(valid) = lossy::with_valid_client_id(&frame) else { return frame };
    let valid = frame.replaced_by(valid);
    if frame.len() <= WIPED_FRAME_BYTES_MAX {
        frame.wipe();
    }
    valid
}

/// The frame for a second attempt, if the first has ended at a string that is not UTF-8. A handler decodes all of its
/// request before it acts.
pub(super) fn with_valid_body(frame: &Frame, end: End) -> Result<Frame, End> {
    let valid = match &end {
        End::Body { error, .. } if error.kind == DecodeErrorKind::BadUtf8 => {
            lossy::with_valid_body(frame)
        }
        _ => None,
    };
    valid.map(|bytes| frame.replaced_by(bytes)).ok_or(end)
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
        if frame.len() <= WIPED_FRAME_BYTES_MAX {
            frame.wipe();
        }
        inbox.wipe();
        self.answered.reach(self.started.value()).await.map_err(|_| End::Closed)?;
        let (response, outcome) = match intercepted {
            Intercepted::Respond(response) => (Some(response), Ok(None)),
            Intercepted::Continue => return Ok(None),
            Intercepted::Close(response) => {
                // The delay slows down the guessing of passwords (KIP-306).
                env.sleep_until(
                    now.after(self.shard.options().broker.security.failed_authentication_delay),
                )
                .await;
                (response, Err(End::Unauthenticated))
            }
        };
        let response = Answers::from_iter(response.map(Outgoing::from));
        self.send(SaslAuthenticateRequest::KEY, &mut Trace::new(env.now()), response)
            .boxed_local()
            .await?;
        outcome
    }

    /// The reader's half of a request. A Produce is appended here, so that batches keep their order.
    pub(super) async fn start(
        &self,
        authentication: &Authentication,
        frame: &Frame,
        arrival: &Trace,
    ) -> Result<Box<Started<E>>, End> {
        let (client, expires_at) = (authentication.client(), authentication.expires_at());
        let (shard, received_at) = (&self.shard, self.times.asked.get());
        let mut body = Reader::of_request(frame);
        let header = self.decode_header(&mut body)?;
        let (key, version) = (header.api.key, header.version);
        let malformed = |error| End::Body { api: header.api.name, error };
        let mut stage = Trace::new(arrival.at());
        let mut counts =
            ClientCounts { requests: 1, bytes_in: frame.len() as u64, ..ClientCounts::default() };
        if key == ProduceRequest::KEY {
            self.await_answers(self.last_other.get(), &mut stage).await?;
            // Not after the waits below: the client cannot avoid those, and with acks=0 would lose its batch.
            self.check_session(expires_at)?;
        } else if body.remaining() > BODY_BYTES_MAX {
            return Err(malformed(body.error(DecodeErrorKind::CountTooLarge)));
        }
        let quotas = self.throttle(&header, client, &mut stage, &mut counts).await?;
        let policy = Policy::of(shard);
        let context = RequestContext::new(&header, client, &policy, received_at);
        let (pending, timed, time) = (Pending::Nothing, Timed::default(), quotas.time());
        let mut started =
            Box::new(Started { pending, key, since: received_at, quotas, expires_at, timed });
        let handle = async {
            started.pending = match key {
                ProduceRequest::KEY => {
                    let request = ProduceRequest::decode(&mut body, version).map_err(malformed)?;
                    let mut memory = self.reserve(client, body.weight(), &mut stage).await?;
                    let produce = produce::start(
                        shard,
                        context,
                        self.number,
                        &self.account,
                        frame,
                        &request,
                        &mut stage,
                    )
                    .await;
                    memory.held.resize(produce.size());
                    (counts.batches, counts.batch_bytes) =
                        (produce.batches() as u64, counts.bytes_in);
                    Pending::Produce(produce, memory)
                }
                FetchRequest::KEY => {
                    let request = FetchRequest::decode(&mut body, version).map_err(malformed)?;
                    let memory = self.reserve(client, body.weight(), &mut stage).await?;
                    self.start_fetch(context, client, &request, memory).await
                }
                _ => {
                    self.note_software(&header, body.clone());
                    self.last_other.set(self.started.value() + 1);
                    Pending::Other(frame.clone(), client.clone())
                }
            };
            Ok::<_, End>(())
        };
        self.shard.metered(time, pin!(handle)).await?;
        shard.metrics().received(frame.len());
        if !matches!(started.pending, Pending::Other(..)) {
            started.since = shard.took(key, Stage::Local, received_at);
        }
        stage.lap(Cause::Handler, started.since);
        started.timed.counts = counts;
        self.end_start((&header, client), (arrival, &stage), &mut started.timed);
        Ok(started)
    }

    /// Only other brokers may call the private APIs.
    fn decode_header<'f>(&self, frame: &mut Reader<'f>) -> Result<RequestHeader<'f>, HeaderError> {
        if self.is_peer.get() {
            RequestHeader::decode_from_peer(frame)
        } else {
            RequestHeader::decode(frame)
        }
    }

    /// Fails if a request's turn has come only after its session. Kafka takes one request at a time, and checks then.
    fn check_session(&self, expires_at: Option<Instant>) -> Result<(), End> {
        match expires_at.is_some_and(|at| self.shard.env().now() > at) {
            true => Err(End::Expired),
            false => Ok(()),
        }
    }

    /// Counts the memory of a request with so many entries. A wide one takes up to twenty times
    /// its frame, and many may be half started at once. So only few exceed the budget.
    async fn reserve(
        &self,
        client: &Client,
        entries: usize,
        stage: &mut Trace,
    ) -> Result<Memory, End> {
        let is_wide = entries > NARROW_ENTRIES_MAX && !self.is_peer.get();
        let bytes = if is_wide { entries * ENTRY_BYTES } else { 0 };
        let fits = || bytes == 0 || bytes <= self.account.left();
        let mut place = None;
        if !fits() {
            place = Some(Box::new(Box::pin(self.enter(client, Work::Wide)).await?));
            stage.lap(Cause::Queue, self.shard.env().now());
        }
        Ok(Memory { _overdrawn: place.filter(|_| !fits()), held: self.account.hold(bytes) })
    }

    /// Waits until the client's earlier requests are paid off, and charges its bytes to a produce quota.
    async fn throttle(
        &self,
        header: &RequestHeader<'_>,
        client: &Client,
        stage: &mut Trace,
        counts: &mut ClientCounts,
    ) -> Result<Quotas, End> {
        let env = self.shard.env();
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
            self.await_answers(self.started.value(), stage).await?;
        }
        let until = env.now().after(quotas.delay(&*self.shard.usage, env.now()));
        while env.now() < until && current() == quotas && self.shard.phase.stopping.value() == 0 {
            if self.is_ended.get()
                || self.left.value() > 0 && until.since(env.now()) > ORPHAN_DELAY_MAX
            {
                return Err(End::Closed);
            }
            self.times.active.set(env.now());
            let step = until.since(env.now()).min(THROTTLE_STEP);
            env.sleep_until(env.now().after(step)).await;
            engine::histogram::raise(
                &self.shard.metrics().throttles.held_micros,
                step.as_micros() as u64,
            );
            let (from, to) = (stage.at(), self.shard.waited(stage, Cause::Quota, env.now()));
            counts.throttled_micros += self.timing.on_throttled(from, to);
        }
        self.times.arrived(env.now());
        let quotas = current();
        quotas.charge(&*self.shard.usage, Kind::Produce, counts.bytes_in as usize, env.now());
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
        let fetch = fetch::start(&self.shard, context, request).await;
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
            let mut started = next.expect("a started request is queued");
            self.tenant.get().adopt_task(shard.env());
            if let Pending::Produce(..) = started.pending {
                let count = self.answer_produces(started).await?;
                self.answered.raise(self.answered.value() + count);
                continue;
            }
            let Started { ref mut pending, key, mut since, ref quotas, expires_at, ref mut timed } =
                *started;
            if matches!(pending, Pending::Fetch(..) | Pending::Other(..)) {
                self.check_session(expires_at)?;
            }
            let mut stage = self.timing.begin_turn(timed);
            let response = if let Pending::Fetch(fetch, _held, client) = pending {
                if let Some(at) = expires_at {
                    fetch.limit_wait(at.after(EXPIRED_WAIT_MAX).since(shard.env().now()));
                }
                let (account, left, view) = (&self.account, &self.left, &self.view);
                let finish = pin!(fetch.serve(shard, client, account, left, view, &mut stage));
                Some(self.shard.metered(quotas.time(), finish).await)
            } else {
                match std::mem::take(pending) {
                    Pending::Replica(request) => Some(request.finish(shard).await),
                    Pending::Other(frame, client) => {
                        // Boxed, or the state of all other APIs would be part of every connection.
                        let mut handle = self
                            .handle_lossily(&client, frame, expires_at, &mut stage)
                            .boxed_local();
                        since = shard.took(key, Stage::Local, since);
                        self.shard.metered(quotas.time(), handle.as_mut()).await?
                    }
                    _ => unreachable!("the others have been answered"),
                }
            };
            *pending = Pending::Nothing;
            if let Some(response) = response.as_ref().filter(|response| !self.takes(response.len()))
            {
                return Err(End::NoRoom(response.len()));
            }
            let ready = shard.took(key, Stage::Remote, since);
            stage.lap(Cause::Handler, ready);
            let response = response.map(|response| self.seal(response, quotas, ready, timed));
            let sent = self.send(key, &mut stage, Answers::from_iter(response)).await;
            self.on_answered(key, timed, &stage);
            sent?;
            self.answered.raise(self.answered.value() + 1);
        }
        Ok(())
    }

    /// Answers a Produce, and with the same write the ready ones behind it. Returns their number.
    pub(super) async fn answer_produces(&self, first: Box<Started<E>>) -> Result<u64, End> {
        let (mut responses, mut bytes, mut count) = (Answers::new(), 0, 0);
        let (key, mut next, mut ended) = (first.key, Some(first), Ok(()));
        while let Some(mut started) = next.take() {
            let Started { ref mut pending, since, ref quotas, ref mut timed, .. } = *started;
            let Pending::Produce(produce, _) = pending else {
                unreachable!("only those are ready")
            };
            let (shard, acks) = (&self.shard, produce.acks());
            let mut stage = self.timing.begin_turn(timed);
            let finished =
                produce.finish(shard, &self.listener.name, &self.refusals, &mut stage).await;
            let ready = shard.took(key, Stage::Remote, since);
            shard.waited(&mut stage, Cause::Handler, ready);
            *pending = Pending::Nothing;
            count += 1;
            match finished {
                Ok(Some(response)) if !self.takes(response.len()) => {
                    ended = Err(End::NoRoom(response.len()))
                }
                Ok(Some(response)) => {
                    bytes += response.len();
                    responses.push(self.seal(response.into(), quotas, ready, timed));
                }
                Ok(None) => {}
                Err(code) => {
                    shard.metrics().failed(key, code);
                    ended = Err(End::Unacknowledged(code));
                }
            }
            if ended.is_ok() && bytes < TOGETHER_BYTES_MAX {
                next = self.queue.borrow_mut().pop_front_if(|next| next.is_ready());
            }
            if next.is_none() {
                // The write counts for the last of them.
                ended = self.send(key, &mut stage, std::mem::take(&mut responses)).await.and(ended);
            }
            let spent = self.on_answered(key, timed, &stage);
            shard.top.composition.borrow_mut().count(acks, &spent);
        }
        ended.map(|()| count)
    }

    /// Runs the handler, and again if the request's strings had to be made valid.
    async fn handle_lossily(
        &self,
        client: &Client,
        mut frame: Frame,
        expires_at: Option<Instant>,
        stage: &mut Trace,
    ) -> Result<Option<Outgoing>, End> {
        let mut is_first = true;
        loop {
            match self.handle(client, &frame, expires_at, stage).await {
                Err(end) if std::mem::take(&mut is_first) => frame = with_valid_body(&frame, end)?,
                handled => return handled,
            }
        }
    }

    /// Runs the handler of any API except Produce and Fetch. `None`: the client has hung up.
    async fn handle(
        &self,
        client: &Client,
        frame: &Frame,
        expires_at: Option<Instant>,
        stage: &mut Trace,
    ) -> Result<Option<Outgoing>, End> {
        let mut body = Reader::of_request(frame);
        let header = self.decode_header(&mut body)?;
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
        let policy = Policy::of(&self.shard);
        let context = RequestContext::new(&header, client, &policy, self.shard.env().now());
        let (before, during) = match handling {
            Handling::Decides => (Cause::Controller, Cause::Controller),
            Handling::Waits => (Cause::Queue, Cause::Wish),
            Handling::Plain | Handling::Gathers => (Cause::Queue, Cause::Handler),
        };
        stage.lap(before, context.begun_at);
        let handled = async {
            if key == ShareFetchRequest::KEY {
                let wait_ends = expires_at.map(|at| at.after(EXPIRED_WAIT_MAX));
                let fetch =
                    share_fetch::fetch(&self.shard, context, body, &self.account, wait_ends);
                return Some(Box::pin(fetch).await);
            }
            let response = dispatch(&self.shard, context, body, &self.left).await.transpose();
            response.map(|it| it.map(Outgoing::from))
        };
        let left = async {
            if handling != Handling::Waits {
                future::pending::<()>().await;
            }
            let _ = self.left.reach(1).await;
            None
        };
        let response = future::or(handled, left).await.transpose();
        stage.lap(during, self.shard.env().now());
        response.map_err(|error| End::Body { api: header.api.name, error })
    }

    /// Waits for a permit. A request that its client has given up must not run later: the client
    /// may have sent a newer change elsewhere.
    async fn enter(&self, client: &Client, work: Work) -> Result<WorkPermit, End> {
        let entered = self.shard.queues.enter(client.tenant(), work);
        unless_left(&self.left, entered).await.ok_or(End::Closed)
    }

    /// The same for a request to the controller. Those ahead in the queue may have used up its quota of mutations.
    async fn enter_to_decide(
        &self,
        header: &RequestHeader<'_>,
        client: &Client,
        expires_at: Option<Instant>,
    ) -> Result<WorkPermit, End> {
        let (shard, env, policy) = (&self.shard, self.shard.env(), Policy::of(&self.shard));
        let context = RequestContext::new(header, client, &policy, env.now());
        loop {
            let place = self.enter(client, Work::Decide).await?;
            let delay = context.quotas().without_time().delay(&*shard.options().usage, env.now());
            if delay.is_zero() {
                return Ok(place);
            }
            drop(place);
            env.sleep_until(env.now().after(delay.min(THROTTLE_STEP))).await;
            self.check_session(expires_at)?;
            if self.left.value() > 0 || shard.phase.stopping.value() > 0 {
                return Err(End::Closed);
            }
        }
    }

    /// Charges the bytes of a Fetch response, and tells the client how long to pause.
    fn seal(
        &self,
        mut response: Outgoing,
        quotas: &Quotas,
        now: Instant,
        timed: &mut Timed,
    ) -> Outgoing {
        let usage = &*self.shard.usage;
        quotas.charge(usage, Kind::Fetch, response.len(), now);
        let pause = match quotas.is_of_mutations() {
            true => quotas.throttle_time(&*self.shard.options().usage, now),
            false => Duration::ZERO,
        };
        let pause = pause.max(quotas.throttle_time(usage, now));
        if !pause.is_zero() {
            self.shard.metrics().throttles.on_pause(quotas.cause(pause, usage, now), pause);
        }
        (timed.counts.bytes_out, timed.pause) = (response.len() as u64, pause);
        response.set_throttle_time(pause);
        response
    }

    /// Writes responses of so many `bytes`, and shows the guard their progress and their files.
    async fn write(&self, answers: Answers, bytes: usize) -> std::io::Result<()> {
        let mut memory = bytes;
        for region in answers.iter().flat_map(Outgoing::regions) {
            // Its bytes are in the page cache. It takes a descriptor, and with TLS a buffer.
            memory -=
                ((region.range.end - region.range.start) as usize).saturating_sub(SMALL_BYTES);
            self.sent_files.borrow_mut().push(region.clone());
        }
        let _held = self.account.hold(memory);
        let written = self.watched(pin!(self.channel.send_frames(answers))).await;
        self.sent_files.take();
        written
    }

    /// Waits until the socket has all responses. One that was posted may still be on its way.
    pub(super) async fn flush(&self) -> std::io::Result<()> {
        self.watched(pin!(self.channel.socket.flush())).await
    }

    /// Shows the guard the progress of a write. Its task is woken only when the socket has taken more.
    async fn watched<T>(&self, mut write: Pin<&mut impl Future<Output = T>>) -> T {
        future::poll_fn(|context| {
            let polled = write.as_mut().poll(context);
            self.sending.step(polled.is_pending());
            polled
        })
        .await
    }

    /// Sends responses of one API. They became ready at the end of the `stage` so far.
    async fn send(&self, key: i16, stage: &mut Trace, mut answers: Answers) -> Result<(), End> {
        if let Some(answer) = answers.iter().find(|answer| answer.is_too_large()) {
            return Err(End::Answer(answer.len()));
        }
        answers
            .iter()
            .filter_map(Outgoing::error)
            .for_each(|it| self.shard.metrics().failed(key, it));
        if !answers.is_empty() {
            let bytes = answers.iter().map(Outgoing::len).sum();
            if answers.len() == 1 {
                let unposted = answers.pop().and_then(|only| self.channel.post(only));
                answers.extend(unposted);
            }
            let written =
                if answers.is_empty() { Ok(()) } else { self.write(answers, bytes).await };
            let now = self.shard.took(key, Stage::Send, stage.at());
            self.shard.waited(stage, Cause::Network, now);
            written?;
            self.times.active.set(now);
            self.shard.metrics().sent(bytes);
        }
        self.shard.0.budget.look_again();
        Ok(())
    }
}
