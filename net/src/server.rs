//! Serves one connection: reads frames, starts their requests, and responds in request order.
//!
//! Two tasks share a connection. The *reader* takes frames and starts their requests. It appends a
//! Produce (or sends it to the owning shard) before it looks at the next frame, so order is kept
//! while many requests wait for the device. The *writer* finishes the requests one by one and sends
//! the responses. The writer runs any request except Produce and Fetch when its turn comes. A
//! Produce does not start while such a request is ahead of it, so a topic created on a connection
//! exists for the requests that follow.
//!
//! If a Produce completes at once, with no request ahead of it or behind it, the reader responds in
//! the same poll. Responses that are ready together go out in one write.
//!
//! Memory is bounded. Each connection has a limit on requests and on bytes, and all connections of
//! a shard draw from one [`Budget`](crate::transport::budget::Budget). Large requests
//! wait for the budget. Small ones never do, so no client can block the heartbeats of others.
//! No frame is read while too many appended bytes of this shard wait for the device. While another shard
//! is behind with this one's calls, a connection has one request at a time. The only back-pressure is to
//! stop reading the socket.
//!
//! When a client disconnects (`Connection::left`), its long polls and joins end at once. The broker
//! still carries out its requests, unless they wait behind costly ones or for memory.
//!
//! [`pipeline`] has the stages that each request goes through.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::net::Shutdown;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use engine::env::{Queue, Region};
use engine::wait::{Pass, Watch};
use futures_lite::{FutureExt, future};
use security::Principal;
use wire::{DecodeError, HeaderError, RESPONSE_BYTES_MAX};

use crate::api::context::{Client, Listener, Policy};
use crate::api::fetch::KeptView;
use crate::api::refusals::Refusals;
use crate::broker::admission::Counted;
use crate::broker::admission::queues::{Work, WorkPermit};
use crate::broker::shard::Shard;
use crate::env::{NetEnv, Stream};
use crate::limits::pool::reserve_of;
use crate::limits::{Limit, Tenant};
use crate::metrics::Stage;
use crate::replica::leader::Session;
use crate::share;
use crate::top::{Cause, Trace};
use crate::transport::budget::{Account, LongRequest};
use crate::transport::channel::{Channel, Tls};
use crate::transport::frame::Frame;
use crate::transport::inbox::{Inbox, InboxError};

pub(crate) mod accept;
mod affinity;
pub(crate) mod authentication;
mod backlog;
pub(crate) mod guard;
pub(crate) mod pipeline;
mod shared_listener;
mod timing;

use affinity::{Affinity, Reason};
use authentication::Authentication;
use guard::{Times, Transfer};
use pipeline::Started;
use timing::Timing;

/// The state that the reader and the writer share.
pub(crate) struct Connection<E: NetEnv> {
    /// The connection's number on its shard.
    number: u64,
    shard: Shard<E>,
    channel: Channel<E>,
    /// The listener that accepted it.
    listener: Listener,
    /// Whether the client still has to authenticate.
    is_stranger: Cell<bool>,
    /// Whether it has authenticated as another broker. Anybody else has a client's limits.
    is_peer: Cell<bool>,
    /// The client that both tasks work for.
    tenant: Cell<Tenant>,
    /// Keeps its name known for warnings.
    name: Cell<Option<Arc<String>>>,
    /// Whether one of its two tasks has ended.
    is_half_done: Cell<bool>,
    /// Whether the guard has closed it.
    is_ended: Cell<bool>,
    /// Its charge in the pool of connections, unless it has moved to another shard.
    counted: Cell<Option<Counted>>,
    queue: RefCell<VecDeque<Box<Started<E>>>>,
    /// Requests started over all time.
    started: Watch,
    /// Requests answered over all time.
    answered: Watch,
    /// The value of `started` after the latest request other than Produce and Fetch.
    last_other: Cell<u64>,
    /// The follower's stream, if the peer is a follower.
    follower: RefCell<Option<Rc<Session<E>>>>,
    /// The partitions that its consumer watches.
    view: KeptView<E>,
    /// The memory that this connection holds on its shard.
    account: Arc<Account>,
    /// Raised to 1 when the client has disconnected, which ends all waits on its behalf.
    left: Watch,
    times: Times,
    timing: Timing,
    receiving: Transfer,
    sending: Transfer,
    /// The files of the response that is being sent.
    sent_files: RefCell<Vec<Region>>,
    /// The number of answered requests at the guard's last check.
    looked_at: Cell<u64>,
    /// Another shard has the socket now.
    has_moved: Cell<bool>,
    refusals: RefCell<Refusals>,
}

/// Why a connection ends. Each end logs one line and does not affect other connections.
#[derive(Debug, thiserror::Error)]
enum End {
    #[error("the peer closed it")]
    Closed,
    #[error("the broker is stopping")]
    Stopping,
    #[error("the partitions of its stream have moved to another shard")]
    Misplaced,
    #[error("its authentication failed")]
    Unauthenticated,
    #[error("its session expired while a request waited")]
    Expired,
    #[error(
        "a request of {0} bytes came before authentication; check the client's security.protocol, or for a long token sasl.server.max.receive.size"
    )]
    Stranger(i32),
    #[error(transparent)]
    Frame(#[from] InboxError),
    #[error(transparent)]
    Header(#[from] HeaderError),
    #[error("malformed {api} request: {error}")]
    Body { api: &'static str, error: DecodeError },
    #[error("a produce without acks failed with {0:?}")]
    Unacknowledged(wire::ErrorCode),
    #[error(
        "a response of {0} bytes is larger than the limit, which follows memory.bytes up to {RESPONSE_BYTES_MAX}"
    )]
    Answer(usize),
    #[error("there is no memory for a response of {0} bytes: other clients do not read theirs")]
    NoRoom(usize),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The state that a connection brings to a shard, from its listener or from another shard.
struct Arrival {
    authentication: Authentication,
    counted: Option<Counted>,
    tls: Option<Tls>,
    /// The software that its client has named.
    software: String,
    /// Why another shard has sent it, and the bytes that that shard has read and not handled.
    moved: Option<(Reason, Vec<u8>)>,
}

/// Serves a connection until it ends. `pass` keeps the shard from stopping before that.
async fn serve<E: NetEnv>(shard: Shard<E>, stream: E::Stream, arrival: Arrival, pass: Pass) {
    let Arrival { authentication, counted, tls, software, moved } = arrival;
    let channel = Channel::<E>::new(stream);
    channel.set_tls(tls);
    let account = shard.0.budget.account(Tenant::of_host(channel.socket.peer().ip()));
    let connection = Rc::new(Connection {
        number: shard.connections().number(),
        shard: shard.clone(),
        channel,
        listener: authentication.client().listener.clone(),
        is_stranger: Cell::new(authentication.is_stranger()),
        is_peer: Cell::new(false),
        tenant: Cell::new(Tenant::BROKER),
        name: Cell::new(None),
        is_half_done: Cell::new(false),
        is_ended: Cell::new(false),
        counted: Cell::new(counted),
        queue: RefCell::new(VecDeque::new()),
        started: Watch::new(0),
        answered: Watch::new(0),
        last_other: Cell::new(0),
        follower: RefCell::new(None),
        view: KeptView::default(),
        account,
        left: Watch::new(0),
        times: Times::new(shard.env().now()),
        timing: Timing::new(shard.env().now(), software),
        receiving: Transfer::default(),
        sending: Transfer::default(),
        sent_files: RefCell::default(),
        looked_at: Cell::new(u64::MAX),
        has_moved: Cell::new(false),
        refusals: Refusals::new(shard.state()).into(),
    });
    shard.connections().enter(&connection);
    let writer = connection.clone();
    shard.env().spawn(Queue::Request, async move {
        let _pass = pass;
        let end = writer.write_all().await;
        if let Err(end) = end {
            writer.log(&end);
            writer.answered.close();
            writer.account.is_closed.store(true, Ordering::Relaxed);
        }
        // Free the memory of the requests that are still queued.
        writer.queue.borrow_mut().clear();
        writer.left.raise(1);
        if !writer.has_moved.get() {
            let _ = writer.flush().await;
            writer.channel.socket.shutdown(Shutdown::Both);
        }
        writer.end_task();
    });
    let end = connection.read_all(authentication, moved).await;
    if let Err(end) = end {
        connection.log(&end);
        // The writer answers the started requests, then ends. It waits for nothing new, unless the
        // connection ends because the broker is stopping.
        if !matches!(end, End::Stopping) {
            connection.left.raise(1);
        }
    }
    connection.started.close();
    connection.end_task();
}

impl<E: NetEnv> Connection<E> {
    /// The connection counts until both tasks have ended, because either one keeps its descriptor.
    fn end_task(&self) {
        if self.is_half_done.replace(true) {
            self.shard.connections().leave(self);
            if !self.has_moved.get() {
                share::on_disconnect(&self.shard, self.channel.socket.peer());
            }
        }
        self.shard.0.budget.look_again();
    }

    fn log(&self, end: &End) {
        let peer = self.channel.socket.peer();
        match end {
            End::Closed | End::Stopping | End::Misplaced | End::Unauthenticated => {
                tracing::debug!(%peer, "connection closed: {end}");
            }
            End::Io(error) if error.kind() != io::ErrorKind::InvalidData => {
                tracing::debug!(%peer, "connection lost: {error}");
            }
            _ if self.shard.connections().may_complain() => {
                tracing::warn!(%peer, "connection closed: {end}");
            }
            _ => tracing::debug!(%peer, "connection closed: {end}"),
        }
    }

    async fn read_all(
        &self,
        mut authentication: Authentication,
        moved: Option<(Reason, Vec<u8>)>,
    ) -> Result<(), End> {
        let bytes_max = self.shard.options().broker.request_bytes_max;
        let mut inbox = Inbox::counted(bytes_max, &self.account);
        let mut affinity = Affinity::new(&self.shard, moved.as_ref().map(|(reason, _)| *reason));
        if let Some((_, arrived)) = moved {
            inbox.resume(arrived);
        }
        let turns = self.shard.connections().handshakes(self.listener.role);
        let handshake = authentication.handshake(self.shard.env(), &self.channel, turns);
        // A connection that the guard closes leaves the queue of handshakes.
        let ended = async {
            let _ = self.left.reach(1).await;
            Err(io::ErrorKind::ConnectionAborted.into())
        };
        // One wait for all reads: every connection of the shard is in that watch's list.
        let mut stopping = pin!(self.stopping());
        unless(stopping.as_mut(), future::or(ended, handshake).boxed_local()).await?;
        loop {
            // Most clients ask for the API versions before they log in.
            let was_stranger = self.is_stranger.replace(authentication.is_stranger());
            if was_stranger || self.started.value() == 0 {
                self.identify(authentication.client());
            }
            inbox.limit(authentication.frame_bytes_max(bytes_max));
            inbox.expect_bare_tokens(authentication.expects_bare_token());
            self.admit().await?;
            let mut arrival = None;
            let frame = self
                .next_frame(&mut inbox, stopping.as_mut(), &mut arrival)
                .await
                .map_err(|end| match end {
                    End::Frame(InboxError::TooLarge { len, .. }) if self.is_stranger.get() => {
                        End::Stranger(len)
                    }
                    end => end,
                })?;
            let arrival = arrival.as_mut().expect("a frame has been timed");
            let frame = pipeline::with_valid_client_id(&authentication, frame);
            let Some(frame) = self.authenticate(&mut authentication, frame, &mut inbox).await?
            else {
                continue;
            };
            self.settle_role(&mut authentication, &frame).await?;
            if self.is_stream_misplaced(&mut affinity) {
                return Err(End::Misplaced);
            }
            if let Some(to) = self.better_shard(&mut affinity, &frame) {
                self.await_answers(self.started.value(), arrival).await?;
                if let Some(detached) = Box::pin(self.detach_for(to.0)).await {
                    self.move_to(to, detached, authentication, inbox.arrived_from(&frame));
                    return Ok(());
                }
            }
            let started = match self.start(&authentication, &frame, arrival).await {
                Ok(started) => started,
                Err(end) => {
                    let valid = pipeline::with_valid_body(&frame, end)?;
                    Box::pin(self.start(&authentication, &valid, arrival)).await?
                }
            };
            self.shard.0.spare.keep(frame);
            let count = self.started.value();
            // The first request is always counted: it shows whether the peer is a follower.
            if count > 0 && count == self.answered.value() && inbox.is_empty() && started.is_ready()
            {
                self.answer_produces(started).await?;
            } else {
                self.queue.borrow_mut().push_back(started);
                self.started.raise(count + 1);
            }
            self.shard.env().maybe_yield().await;
        }
    }

    /// Finds out whether the peer is another broker, and which tenant it is otherwise.
    fn identify(&self, client: &Client) {
        let policy = Policy::of(&self.shard);
        self.is_peer.set(!self.is_stranger.get() && policy.is_peer(client));
        self.tenant.set(match self.is_peer.get() {
            true => Tenant::BROKER,
            false => client.tenant(),
        });
        self.tenant.get().adopt_task(self.shard.env());
        let name = || Tenant::name_of(&client.principal, client.peer.ip());
        self.name.set(Some(self.shard.options().metrics.limits.introduce(client.tenant(), name)));
        if client.principal != Principal::anonymous() {
            self.shard.0.budget.log_in(&self.account, client.tenant());
        }
    }

    /// Waits until the connection may take another request. The first request is always admitted.
    async fn admit(&self) -> Result<(), End> {
        let options = self.shard.options();
        loop {
            let (started, answered) = (self.started.value(), self.answered.value());
            let is_short = self.account.left() == 0 && !self.may_follow();
            let is_rich = self.account.held() > options.broker.connection_queued_bytes_max;
            let is_congested = || self.shard.mesh().is_congested() && !self.may_follow();
            let full = started - answered >= options.requests_in_flight_max as u64
                || (started > answered && (is_rich || is_short || is_congested()));
            if !full {
                break;
            }
            self.hold_reader(answered + 1).await?;
        }
        // Batches wait on their partition's shard. This is for the coordinators' records and for markers.
        for journal in self.shard.stores.journals() {
            journal.spare_room().await;
        }
        Ok(())
    }

    async fn next_frame(
        &self,
        inbox: &mut Inbox,
        mut stopping: Pin<&mut impl Future<Output = End>>,
        arrival: &mut Option<Trace>,
    ) -> Result<Frame, End> {
        let (mut begun, mut overdraft, mut has_read) = (None, None, false);
        let mut frame = loop {
            if let Some(frame) = inbox.take()? {
                break frame;
            }
            if !inbox.is_empty() {
                let now = self.shard.env().now();
                self.times.active.set(now);
                begun.get_or_insert(now);
                self.time_arrival(arrival, has_read, now);
            }
            let growth = inbox.growth();
            if growth > 0 && overdraft.is_none() && !self.has_room(growth) {
                overdraft =
                    Box::pin(self.wait_for_room(growth, inbox.claimed().unwrap_or(0))).await?;
                arrival.iter_mut().for_each(|it| it.lap(Cause::Queue, self.shard.env().now()));
            }
            inbox.reuse(&self.shard.0.spare);
            self.receiving.step(!inbox.is_empty());
            let read = unless(stopping.as_mut(), self.channel.receive(inbox)).await?;
            self.receiving.step(false);
            if read == 0 {
                return Err(if inbox.is_empty() { End::Closed } else { InboxError::Half.into() });
            }
            inbox.filled(read);
            has_read = true;
        };
        if let Some((_, Some(permit))) = overdraft {
            frame.keep(permit);
        }
        // Only for Produce and Fetch: a histogram for each API would make the metrics too long.
        if let (Some(begun), [0, key @ (0 | 1), ..]) = (begun, &*frame) {
            self.shard.took(i16::from(*key), Stage::Receive, begun);
        }
        let now = self.shard.env().now();
        self.times.arrived(now);
        self.time_arrival(arrival, has_read, now);
        Ok(frame)
    }

    /// Whether a large request may grow by `bytes`. A follower's always may: the others may be waiting only for
    /// its acknowledgements.
    fn has_room(&self, bytes: usize) -> bool {
        bytes <= self.account.left() || self.may_follow()
    }

    /// Waits for that, or for the permits to receive all `request_bytes` beyond the budget. The request of a client
    /// that has left is dropped rather than wait.
    async fn wait_for_room(
        &self,
        bytes: usize,
        request_bytes: usize,
    ) -> Result<Option<(WorkPermit, Option<LongRequest>)>, End> {
        let budget = &self.shard.0.budget;
        let overdraft = async {
            // First: shorter requests of this shard must not wait for other shards.
            let mut long = None;
            while long.is_none() && request_bytes > reserve_of(budget.bytes_max()) {
                long = self.shard.options().pools.long_requests.take(request_bytes);
                if long.is_none() {
                    budget.change().await;
                }
            }
            let place = self.shard.queues.enter(self.tenant.get(), Work::Overdraft).await;
            while !budget.may_overdraw() {
                budget.change().await;
            }
            Ok(Some((place, long)))
        };
        let freed = async {
            self.shard.hit(Limit::RequestMemory, self.tenant.get());
            while !self.has_room(bytes) {
                budget.change().await;
            }
            Ok(None)
        };
        let left = unless(self.stopping(), async {
            let _ = self.left.reach(1).await;
            Err(io::ErrorKind::ConnectionAborted.into())
        });
        future::or(overdraft, future::or(freed, left)).await
    }

    /// Whether a response of this size may stay in memory until the client reads it.
    fn takes(&self, bytes: usize) -> bool {
        let fits = self.may_follow() || self.account.takes(bytes);
        if !fits {
            self.shard.hit(Limit::RequestMemory, self.tenant.get());
        }
        fits
    }

    /// Waits until the shard stops. The guard closes idle connections, so a read needs no timer besides.
    async fn stopping(&self) -> End {
        let _ = self.shard.phase.stopping.reach(1).await;
        End::Stopping
    }

    /// Whether the peer is a follower, or may be one and has not identified itself yet.
    fn may_follow(&self) -> bool {
        let is_new = self.started.value() == 0;
        self.follower.borrow().is_some() || (is_new && self.is_peer.get())
    }
}

/// Waits for `work`, unless the connection ends first.
async fn unless<T>(
    end: impl Future<Output = End>,
    work: impl Future<Output = io::Result<T>>,
) -> Result<T, End> {
    future::or(async { Ok(work.await?) }, async { Err(end.await) }).await
}
