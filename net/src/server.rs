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
//! a shard draw from one [`Budget`](crate::transport::budget::Budget). Large requests and responses
//! wait for the budget. Small requests never do, so no client can block the heartbeats of others.
//! No frame is read while too many appended bytes of this shard wait for the device. The only
//! back-pressure is to stop reading the socket.
//!
//! When a client disconnects (`Connection::left`), its long polls and joins end at once. The broker
//! still carries out its requests.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::rc::Rc;
use std::sync::Arc;

use engine::env::Queue;
use engine::time::Instant;
use engine::wait::{Pass, Watch};
use futures_lite::{FutureExt, future};

use crate::api::admin;
use crate::api::fetch::{self, Fetch};
use crate::api::produce::{self, Produce};
use crate::api::refusals::Refusals;
use crate::broker::append;
use crate::broker::shard::Shard;
use crate::env::{NetEnv, Stream};
use crate::hosted::verification::{self, Verified};
use crate::metrics::Stage;
use crate::replica;
use crate::replica::leader::{ReplicaRequest, Session};
use crate::transport::budget::{self, Account, Held};
use crate::transport::frame::Frame;
use crate::transport::inbox::{Inbox, InboxError};
use crate::wire::fetch::FetchRequest;
use crate::wire::produce::ProduceRequest;
use crate::wire::{
    DecodeError, DecodeErrorKind, HeaderError, Message, Outgoing, RESPONSE_BYTES_MAX, Reader,
    RequestHeader, Run,
};

mod affinity;
pub(crate) mod guard;

use affinity::Affinity;
use guard::Times;

/// Responses that are ready together go out in one write of up to about this many bytes.
const TOGETHER_BYTES_MAX: usize = 16 << 10;
/// Memory reserved while a response of unknown length is built, in bytes.
const ANSWER_BYTES: usize = 4 << 20;

/// A request that was started.
enum Pending<E: NetEnv> {
    Produce(Produce<E>, Held),
    Fetch(Fetch, Held),
    Replica(ReplicaRequest<E>),
    /// Decoded when its turn comes.
    Other(Frame),
}

/// A started request, and the time up to which its stages are measured.
struct Started<E: NetEnv> {
    pending: Pending<E>,
    /// Its API.
    key: i16,
    /// When this broker finished its own part. For a request that runs in its turn, the arrival
    /// time.
    since: Instant,
}

impl<E: NetEnv> Started<E> {
    /// Whether it is a Produce that waits for nothing.
    fn is_ready(&self) -> bool {
        matches!(&self.pending, Pending::Produce(produce, _) if produce.is_ready())
    }
}

/// The state that the reader and the writer share.
pub(crate) struct Connection<E: NetEnv> {
    /// The connection's number on its shard.
    number: u64,
    shard: Shard<E>,
    stream: E::Stream,
    /// Name of the listener that accepted the connection.
    listener: Rc<str>,
    queue: RefCell<VecDeque<Started<E>>>,
    /// Requests started over all time.
    started: Watch,
    /// Requests answered over all time.
    answered: Watch,
    /// The value of `started` after the latest request other than Produce and Fetch.
    last_other: Cell<u64>,
    /// The follower's stream, if the peer is a follower.
    follower: RefCell<Option<Rc<Session<E>>>>,
    /// The memory that this connection holds on its shard.
    account: Arc<Account>,
    /// Raised to 1 when the client has disconnected, which ends all waits on its behalf.
    left: Watch,
    times: Times,
    /// Whether the large request that is arriving may exceed the budget.
    goes_on: Cell<bool>,
    /// The number of answered requests at the guard's last check.
    looked_at: Cell<u64>,
    /// Another shard has the socket now.
    has_moved: Cell<bool>,
    refusals: RefCell<Refusals>,
    /// Whether a large request waits for memory.
    lacks_room: Cell<bool>,
}

/// Why a connection ends. Each end logs one line and does not affect other connections.
#[derive(Debug, thiserror::Error)]
enum End {
    #[error("the peer closed it")]
    Closed,
    #[error("the broker is stopping")]
    Stopping,
    #[error(transparent)]
    Frame(#[from] InboxError),
    #[error(transparent)]
    Header(#[from] HeaderError),
    #[error("malformed {api} request: {error}")]
    Body { api: &'static str, error: DecodeError },
    #[error("a produce without acks failed with {0:?}")]
    Unacknowledged(crate::wire::ErrorCode),
    #[error("a response of {0} bytes is larger than {RESPONSE_BYTES_MAX}")]
    Answer(usize),
    #[error("there is no memory for a response of {0} bytes: other clients do not read theirs")]
    NoRoom(usize),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Serves a connection of `listener` until it ends. `pass` keeps the shard from stopping before
/// that. A connection that moves from another shard brings the bytes that `arrived` there.
pub async fn serve<E: NetEnv>(
    shard: Shard<E>,
    stream: E::Stream,
    listener: Rc<str>,
    pass: Pass,
    arrived: Option<Vec<u8>>,
) {
    let connection = Rc::new(Connection {
        number: shard.connections().number(),
        shard: shard.clone(),
        stream,
        listener,
        queue: RefCell::new(VecDeque::new()),
        started: Watch::new(0),
        answered: Watch::new(0),
        last_other: Cell::new(0),
        follower: RefCell::new(None),
        account: shard.0.budget.account(),
        left: Watch::new(0),
        times: Times::new(shard.env().now()),
        goes_on: Cell::new(false),
        looked_at: Cell::new(u64::MAX),
        has_moved: Cell::new(false),
        refusals: RefCell::default(),
        lacks_room: Cell::new(false),
    });
    shard.connections().enter(&connection);
    let writer = connection.clone();
    shard.env().spawn(Queue::Request, async move {
        let _pass = pass;
        let end = writer.write_all().await;
        if let Err(end) = end {
            writer.log(&end);
            writer.answered.close();
        }
        // Free the memory of the requests that are still queued.
        writer.queue.borrow_mut().clear();
        writer.left.raise(1);
        if !writer.has_moved.get() {
            writer.stream.shutdown(Shutdown::Both);
        }
        writer.shard.connections().leave(writer.number);
        writer.shard.0.budget.look_again();
    });
    let end = connection.read_all(arrived).await;
    if let Err(end) = end {
        connection.log(&end);
        // The writer answers the started requests, then ends. It waits for nothing new, unless the
        // connection ends because the broker is stopping.
        if !matches!(end, End::Stopping) {
            connection.left.raise(1);
        }
    }
    connection.started.close();
}

impl<E: NetEnv> Connection<E> {
    fn log(&self, end: &End) {
        let peer = self.stream.peer();
        match end {
            End::Closed | End::Stopping => {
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

    async fn read_all(&self, arrived: Option<Vec<u8>>) -> Result<(), End> {
        let bytes_max = self.shard.options().broker.request_bytes_max;
        let mut inbox = Inbox::counted(bytes_max, &self.account);
        let mut affinity = Affinity::default();
        if let Some(arrived) = arrived {
            inbox.resume(arrived);
            affinity = Affinity::settled();
        }
        loop {
            self.admit().await?;
            let frame = self.next_frame(&mut inbox).await?;
            if let Some(to) = self.better_shard(&mut affinity, &frame)
                && Box::pin(self.move_to(to, || inbox.arrived_from(&frame))).await
            {
                return Ok(());
            }
            let started = self.start(frame).await?;
            let count = self.started.value();
            // The first request is always counted: it shows whether the peer is a follower.
            if count > 0 && count == self.answered.value() && inbox.is_empty() && started.is_ready()
            {
                self.answer_produces(started).await?;
            } else {
                self.queue.borrow_mut().push_back(started);
                self.started.raise(count + 1);
            }
            self.shard.env().turn().await;
        }
    }

    /// Waits until the connection may take another request. The first request is always admitted.
    async fn admit(&self) -> Result<(), End> {
        let options = self.shard.options();
        let budget = &self.shard.0.budget;
        loop {
            let (started, answered) = (self.started.value(), self.answered.value());
            let is_short = budget.left() == 0 && !self.may_follow();
            let is_rich = self.account.held() > options.broker.connection_queued_bytes_max;
            let full = started - answered >= options.requests_in_flight_max as u64
                || (started > answered && (is_rich || is_short));
            if !full {
                break;
            }
            self.answered.reach(answered + 1).await.map_err(|_| End::Closed)?;
        }
        self.shard.0.stores.room().await;
        Ok(())
    }

    async fn next_frame(&self, inbox: &mut Inbox) -> Result<Frame, End> {
        let mut begun = None;
        let frame = loop {
            if let Some(frame) = inbox.take()? {
                break frame;
            }
            if !inbox.is_empty() {
                let now = self.shard.env().now();
                self.times.active.set(now);
                begun.get_or_insert(now);
            }
            let growth = inbox.growth();
            if growth > 0 {
                self.times.arrives(self.shard.env().now());
                self.lacks_room.set(true);
                self.room(growth).await;
                self.lacks_room.set(false);
            }
            let read = self.read_some(inbox.room()).await?;
            if read == 0 {
                return Err(if inbox.is_empty() { End::Closed } else { InboxError::Half.into() });
            }
            inbox.filled(read);
        };
        if let Some(begun) = begun {
            self.shard.took(i16::from_be_bytes([frame[0], frame[1]]), Stage::Receive, begun);
        }
        self.times.arrived(self.shard.env().now());
        self.goes_on.set(false);
        Ok(frame)
    }

    /// Waits until a large request may grow by `bytes`. It never waits if no other connection holds
    /// memory. A follower's request never waits either: the others may be waiting only for its
    /// acknowledgements.
    async fn room(&self, bytes: usize) {
        let budget = &self.shard.0.budget;
        while budget.left() < bytes
            && budget.held() > self.account.held()
            && !self.goes_on.get()
            && !self.may_follow()
            && self.left.value() == 0
        {
            budget.change().await;
        }
    }

    /// Whether a response of this size may stay in memory until the client reads it.
    fn takes(&self, bytes: usize) -> bool {
        let budget = &self.shard.0.budget;
        budget.takes(bytes) || budget.held() <= self.account.held() || self.may_follow()
    }

    /// Reserves memory for a response of unknown length. Waits a short time if none is free.
    async fn set_aside(&self) -> Held {
        let (env, budget) = (self.shard.env(), &self.shard.0.budget);
        let until = env.now().after(budget::WAIT_MAX);
        while budget.left() < ANSWER_BYTES
            && budget.held() > self.account.held()
            && self.left.value() == 0
            && env.now() < until
        {
            budget.change().await;
        }
        self.account.hold(ANSWER_BYTES)
    }

    /// Reads, unless the shard stops. A read needs no timer: the guard closes idle connections.
    async fn read_some(&self, room: &mut [u8]) -> Result<usize, End> {
        let stopping = async {
            let _ = self.shard.0.phase.stopping.reach(1).await;
            Err(End::Stopping)
        };
        future::or(async { Ok(self.stream.read(room).await?) }, stopping).await
    }

    /// Begins one request.
    async fn start(&self, frame: Frame) -> Result<Started<E>, End> {
        let shard = &self.shard;
        let mut reader = Reader::of_request(&frame);
        let header = RequestHeader::decode(&mut reader)?;
        let (version, number) = (header.version, header.correlation_id);
        let malformed = |error| End::Body { api: header.api.name, error };
        if header.api.key != ProduceRequest::KEY && reader.remaining() > admin::BODY_BYTES_MAX {
            return Err(malformed(reader.error(DecodeErrorKind::CountTooLarge)));
        }
        let pending = match header.api.key {
            ProduceRequest::KEY => {
                let request = ProduceRequest::decode(&mut reader, version).map_err(malformed)?;
                let last_other = self.last_other.get();
                self.answered.reach(last_other).await.map_err(|_| End::Closed)?;
                let own = produce::own_partitions(shard, &request);
                append::open_all(shard, own.into_iter()).await;
                // Verify before the next request starts, so that batches keep their order. Boxed,
                // so that connections without transactions pay nothing for it.
                let verified = match request.transactional_id {
                    Some(id) => Box::pin(verification::verify(shard, &request, id, version)).await,
                    None => Verified::new(),
                };
                let (by, at) = (self.number, (version, number));
                let produce = produce::start(shard, by, &frame, &request, at, &verified).await;
                let held = self.account.hold(produce.size());
                Pending::Produce(produce, held)
            }
            FetchRequest::KEY => {
                let request = FetchRequest::decode(&mut reader, version).map_err(malformed)?;
                match self.follower_of(&request, version) {
                    Some(session) => Pending::Replica(
                        replica::leader::start(shard, &session, &request, number).await,
                    ),
                    None => {
                        fetch::find_session(shard, &request).await;
                        let fetch = fetch::start(shard, &request, version, number);
                        let held = self.account.hold(fetch.size());
                        Pending::Fetch(fetch, held)
                    }
                }
            }
            _ => {
                self.last_other.set(self.started.value() + 1);
                Pending::Other(frame.clone())
            }
        };
        let arrived = self.times.asked.get();
        shard.metrics().received(frame.len());
        let since = match pending {
            Pending::Other(_) => arrived,
            _ => shard.took(header.api.key, Stage::Local, arrived),
        };
        Ok(Started { pending, key: header.api.key, since })
    }

    /// The follower stream that a request belongs to. Only the inter-broker listener has streams.
    fn follower_of(&self, request: &FetchRequest<'_>, version: i16) -> Option<Rc<Session<E>>> {
        if !self.is_of_peers() || version != replica::VERSION || request.stream_seq < 0 {
            return None;
        }
        let mut follower = self.follower.borrow_mut();
        if follower.is_none() {
            *follower = Session::of(request, self.shard.env().now());
        }
        follower.clone()
    }

    /// Whether the connection uses the inter-broker listener.
    fn is_of_peers(&self) -> bool {
        let quorum = self.shard.options().quorum.as_ref();
        quorum.is_some_and(|quorum| *self.listener == *quorum.peer_listener)
    }

    /// Whether the peer is a follower, or may be one and has not identified itself yet.
    fn may_follow(&self) -> bool {
        let is_new = self.started.value() == 0;
        self.follower.borrow().is_some() || (is_new && self.is_of_peers())
    }

    /// Finishes requests in their order until the reader has ended and all are answered.
    async fn write_all(self: &Rc<Self>) -> Result<(), End> {
        let shard = &self.shard;
        while self.started.reach(self.answered.value() + 1).await.is_ok() {
            let next = self.queue.borrow_mut().pop_front();
            let Started { pending, key, mut since } = next.expect("what was started is queued");
            self.times.waits.set(Some(since));
            let answer = match pending {
                Pending::Produce(..) => {
                    let count = self.answer_produces(Started { pending, key, since }).await?;
                    self.answered.raise(self.answered.value() + count);
                    continue;
                }
                Pending::Fetch(fetch, _held) => {
                    Some(fetch.finish(shard, &self.listener, (&self.account, &self.left)).await)
                }
                Pending::Replica(request) => Some(request.finish(shard).await),
                Pending::Other(frame) => {
                    since = shard.took(key, Stage::Local, since);
                    // Boxed: the state of all other APIs would be part of every connection.
                    self.clone().carry_out(frame).boxed_local().await?
                }
            };
            self.send(key, shard.took(key, Stage::Remote, since), answer.as_slice()).await?;
            self.answered.raise(self.answered.value() + 1);
        }
        Ok(())
    }

    /// Answers a Produce, and in the same write the ready ones behind it. Returns their count.
    async fn answer_produces(&self, first: Started<E>) -> Result<u64, End> {
        let (mut answers, mut bytes, mut count) = (Vec::new(), 0, 0);
        let (key, mut ready, mut next) = (first.key, first.since, Some(first));
        let mut ended = Ok(());
        while let Some(Started { pending: Pending::Produce(produce, _held), since, .. }) =
            next.take()
        {
            match produce.finish(&self.shard, &self.listener, &self.refusals).await {
                Ok(Some(answer)) if !self.takes(answer.len()) => {
                    ended = Err(End::NoRoom(answer.len()))
                }
                Ok(Some(answer)) => {
                    bytes += answer.len();
                    answers.push(answer.into());
                }
                Ok(None) => {}
                Err(code) => ended = Err(End::Unacknowledged(code)),
            }
            (ready, count) = (self.shard.took(key, Stage::Remote, since), count + 1);
            if ended.is_ok() && bytes < TOGETHER_BYTES_MAX {
                next = self.queue.borrow_mut().pop_front_if(|next| next.is_ready());
            }
        }
        self.send(key, ready, &answers).await?;
        ended.map(|()| count)
    }

    /// Carries out a request other than Produce and Fetch. `None`: its client has left.
    async fn carry_out(self: Rc<Self>, frame: Frame) -> Result<Option<Outgoing>, End> {
        let shard = &self.shard;
        let mut reader = Reader::of_request(&frame);
        let header = RequestHeader::decode(&mut reader)?;
        let key = header.api.key;
        let held = match admin::is_answered_at_length(key) {
            true => Some(self.set_aside().await),
            false => None,
        };
        let from = (&*self.listener, self.stream.peer());
        let answer = admin::answer(shard, from, &header, reader);
        let answer = async { Some(answer.await) };
        // Stop waiting for other members once the client has disconnected.
        let left = async {
            if !admin::waits_for_others(key) {
                future::pending::<()>().await;
            }
            let _ = self.left.reach(1).await;
            None
        };
        let answer = future::or(answer, left).await;
        let malformed = |error| End::Body { api: header.api.name, error };
        let answer = answer.transpose().map_err(malformed)?;
        drop(held);
        match &answer {
            Some(answer) if !self.takes(answer.len()) => Err(End::NoRoom(answer.len())),
            _ => Ok(answer.map(Outgoing::from)),
        }
    }

    /// Sends responses of one API. `ready` is the time at which they became ready.
    async fn send(&self, key: i16, ready: Instant, answers: &[Outgoing]) -> Result<(), End> {
        if let Some(answer) = answers.iter().find(|answer| answer.is_too_large()) {
            return Err(End::Answer(answer.len()));
        }
        self.times.waits.set(None);
        if !answers.is_empty() {
            let bytes = answers.iter().map(Outgoing::len).sum();
            let _held = self.account.hold(bytes);
            self.times.sends.set(Some(ready));
            write(&self.stream, answers).await?;
            self.times.sends.set(None);
            self.times.active.set(self.shard.took(key, Stage::Send, ready));
            self.shard.metrics().sent(bytes);
        }
        self.shard.0.budget.look_again();
        Ok(())
    }
}

/// Writes frames without copying their bytes.
async fn write(stream: &impl Stream, frames: &[Outgoing]) -> io::Result<()> {
    let (mut parts, mut is_corked) = (Vec::new(), false);
    for run in frames.iter().flat_map(Outgoing::runs) {
        match run {
            Run::Memory(bytes) => parts.push(IoSlice::new(bytes)),
            Run::File(region) => {
                // Without corking, each header would be its own packet and wake the client.
                if !std::mem::replace(&mut is_corked, true) {
                    stream.cork(true);
                }
                stream.write_all(&parts).await?;
                parts.clear();
                stream.write_region(region).await?;
            }
        }
    }
    stream.write_all(&parts).await?;
    if is_corked {
        stream.cork(false);
    }
    Ok(())
}
