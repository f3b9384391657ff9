//! The leader's side of a follower's stream.
//!
//! A request's promises go to the partitions on arrival, in the reader's turn, because producers
//! may wait for them. The response waits, in the writer's turn, until there is something to send or
//! the request is superseded. Nothing polls: the stream's ready set wakes it.
//!
//! A batch leaves when it is appended, while the leader syncs it, and costs one exchange:
//!
//! ```text
//! leader ── response: batch n, the high watermark so far ──► follower
//!        ◄─ request: batch n is durable; waits for a later batch ──
//! ```

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use coordinator::controller::EPOCH_LEAP_MIN;
use engine::ids::{BrokerEpoch, BrokerId, TopicPartition};
use engine::prefetch::ROUND_ITEMS_MAX;
use engine::time::Instant;
use engine::wait::Watch;
use futures_lite::future;
use replication::leader::LogMatch;
use replication::messages::{FetchFault, FetchPart, Outcome, ReplicaFetch};
use replication::stream::{Head, Read, Stream};
use smallvec::SmallVec;
use wire::fetch::{FetchRequest, FetchResponse, ResponseTopic};
use wire::{ErrorCode, Outgoing, RESPONSE_BYTES_MAX, encode_response};

use super::reads::{Batches, Limits, ReadOne, read_all};
use super::{VERSION, decode_ask, encode_part};
use crate::broker::partitions::read::{Pieces, Ready};
use crate::broker::routes::Use;
use crate::broker::shard::ready_set::{RESCAN_EVERY, ReadySet, Urgency, Watcher};
use crate::broker::shard::{Shard, handover};
use crate::env::NetEnv;

/// How long a new high watermark waits for batches to travel with, at most twice. No client waits for it: a follower needs
/// it for retention, compaction and a later leadership. Streams with 40 batches a second never send it alone.
const WATERMARK_LINGER: Duration = Duration::from_millis(25);

/// The time between two rescans for each partition of a stream, so that their cost does not grow with it. They only carry
/// the offsets that retention and compaction have moved.
const RESCAN_EACH: Duration = Duration::from_millis(20);

/// One follower's stream. A connection has only one: a follower that begins another stream, or has
/// registered again, reconnects.
pub(crate) struct Session<E: NetEnv> {
    stream: RefCell<Stream>,
    follower: BrokerId,
    broker_epoch: BrokerEpoch,
    id: i32,
    /// The approximate byte limit per partition, as last requested. A request without partitions
    /// does not change it.
    partition_bytes_max: Cell<usize>,
    /// The request whose response is the next to leave.
    oldest: Cell<u64>,
    /// Rises when a newer request ends the wait of that one.
    interrupted: Watch,
    /// The partitions whose cursors are calm. Made at first use.
    ready_set: OnceCell<ReadySet<E>>,
    /// When all partitions are read next.
    rescan_at: Cell<Instant>,
    /// From when the high watermarks of calm partitions join a response that leaves anyway.
    watermarks_join_at: Cell<Instant>,
    /// From when they get a response of their own.
    watermarks_due_at: Cell<Instant>,
    /// When the follower last sent a request. Found at first use.
    contact: OnceCell<Rc<Cell<Instant>>>,
}

/// A request that waits for its response.
pub(crate) struct ReplicaRequest<E: NetEnv> {
    session: Rc<Session<E>>,
    correlation_id: i32,
    /// Number within the stream, or why it has none.
    seq: Result<u64, ErrorCode>,
    bytes_max: usize,
    until: Instant,
}

impl<E: NetEnv> Session<E> {
    /// The session of the follower that a first request names; `None` if it is not from a follower.
    pub(crate) fn of(request: &FetchRequest<'_>, now: Instant) -> Option<Rc<Session<E>>> {
        let state = &request.replica_state;
        let (follower, broker_epoch) =
            (BrokerId(state.replica_id), BrokerEpoch(state.replica_epoch));
        (follower.0 >= 0).then(|| {
            Rc::new(Session {
                stream: Stream::new(follower, broker_epoch).into(),
                follower,
                broker_epoch,
                id: request.session_id,
                partition_bytes_max: Cell::new(usize::MAX),
                oldest: Cell::new(0),
                interrupted: Watch::new(0),
                ready_set: OnceCell::new(),
                rescan_at: Cell::new(now.after(RESCAN_EVERY)),
                watermarks_join_at: Cell::new(now),
                watermarks_due_at: Cell::new(now),
                contact: OnceCell::new(),
            })
        })
    }

    /// Visits the partitions of the stream.
    pub(crate) fn for_each(&self, visit: impl FnMut(TopicPartition)) {
        self.stream.borrow().ids().for_each(visit);
    }

    /// Whether a request belongs to this stream.
    fn has(&self, request: &FetchRequest<'_>) -> bool {
        let state = &request.replica_state;
        let follower = (BrokerId(state.replica_id), BrokerEpoch(state.replica_epoch));
        follower == (self.follower, self.broker_epoch) && request.session_id == self.id
    }

    fn ready_set(&self, shard: &Shard<E>) -> &ReadySet<E> {
        self.ready_set.get_or_init(|| ReadySet::new(shard))
    }

    /// Cursors whose partitions have had news are to be read again, for the response to `seq`.
    fn stir(&self, shard: &Shard<E>, seq: u64, now: Instant) {
        let ready_set = self.ready_set(shard);
        let mut stream = self.stream.borrow_mut();
        ready_set.take(Urgency::Urgent, |ready| stream.stir(ready.id));
        if now >= self.watermarks_due_at.get()
            || (now >= self.watermarks_join_at.get() && stream.has_reads(seq))
        {
            self.watermarks_join_at.set(now.after(WATERMARK_LINGER));
            ready_set.take(Urgency::Lazy, |ready| stream.stir(ready.id));
        }
        if now >= self.rescan_at.get() {
            let partitions = u32::try_from(stream.partitions()).unwrap_or(u32::MAX);
            self.rescan_at.set(now.after(RESCAN_EVERY.max(RESCAN_EACH * partitions)));
            stream.stir_all();
        }
    }
}

/// Takes a request in: its promises count from now on.
pub(crate) async fn start<E: NetEnv>(
    shard: &Shard<E>,
    session: &Rc<Session<E>>,
    request: &FetchRequest<'_>,
    correlation_id: i32,
) -> ReplicaRequest<E> {
    let mut started = ReplicaRequest {
        session: session.clone(),
        correlation_id,
        seq: Err(ErrorCode::InvalidRequest),
        bytes_max: 0,
        until: shard.env().now(),
    };
    if !session.has(request) {
        started.seq = Err(ErrorCode::InvalidFetchSessionEpoch);
        return started;
    }
    session.contact.get_or_init(|| handover::contact(shard, session.follower)).set(started.until);
    let Some(ask) = decode_ask(request) else { return started };
    if ask.seq == 0 {
        let options = shard.options();
        let in_flight_max =
            options.broker.replication.in_flight_max.min(options.requests_in_flight_max);
        session.stream.replace_with(|stream| stream.clone().holding(in_flight_max));
    }
    let taken = session.stream.borrow_mut().on_request(&ask);
    match taken {
        Err(error) => {
            tracing::debug!(%error, "a follower's request does not go on");
            started.seq = Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        Ok(fetches) => {
            started.seq = Ok(ask.seq);
            started.bytes_max = ask.bytes_max.min(shard.options().broker.fetch_bytes_max);
            if !ask.parts.is_empty() {
                session.partition_bytes_max.set(ask.partition_bytes_max);
            }
            started.until = started.until.after(ask.wait_max);
            promise(shard, session, ask.seq, fetches).await;
            let (stream, oldest) = (session.stream.borrow(), session.oldest.get());
            if stream.is_superseded(oldest) || stream.has_trouble(oldest) {
                session.interrupted.raise(session.interrupted.value() + 1);
            }
        }
    }
    started
}

/// Gives the promises of request `seq` to their partitions, one message for each other shard.
async fn promise<E: NetEnv>(
    shard: &Shard<E>,
    session: &Session<E>,
    seq: u64,
    fetches: Vec<ReplicaFetch>,
) {
    let lease = shard.routes.lease(Use::Read, fetches.iter().map(|it| it.part.id)).await;
    let (mut own, mut shares) = (fetches, BTreeMap::<usize, Vec<ReplicaFetch>>::new());
    for fetch in own.extract_if(.., |it| !shard.owns(it.part.id)) {
        shares.entry(shard.owner(fetch.part.id)).or_default().push(fetch);
    }
    let calls: Vec<_> = shares
        .into_iter()
        .map(|(owner, fetches)| {
            let parts: Vec<FetchPart> = fetches.iter().map(|fetch| fetch.part).collect();
            let lease = lease.clone();
            let validate = move |shard: &Shard<E>| {
                let _lease = lease;
                validate(shard, &fetches)
            };
            (parts, shard.call_now(owner, validate))
        })
        .collect();
    for (fetch, verdict) in own.iter().zip(validate(shard, &own)) {
        session.stream.borrow_mut().on_verdict(seq, &fetch.part, verdict);
    }
    for (parts, call) in calls {
        let verdicts = call.answer().await;
        let mut stream = session.stream.borrow_mut();
        for (part, verdict) in parts.iter().zip(verdicts) {
            stream.on_verdict(seq, part, verdict);
        }
    }
}

/// Validates a follower's fetches against this shard's partitions.
pub(crate) fn validate<E: NetEnv>(
    shard: &Shard<E>,
    fetches: &[ReplicaFetch],
) -> Vec<Result<LogMatch, FetchFault>> {
    let (image, now) = (shard.image(), shard.env().now());
    shard.top.lateness.borrow_mut().on_stalled(shard.env().stalled(now), now);
    let validate = |fetch: &ReplicaFetch| {
        let known = image.broker(fetch.replica).map(|broker| broker.epoch);
        // It belongs to a copy of this cluster that advertises this broker's address.
        let is_foreign =
            fetch.broker_epoch.0 > image.cluster().last_broker_epoch().0 + EPOCH_LEAP_MIN;
        if is_foreign || known.is_some_and(|known| known > fetch.broker_epoch) {
            return Err(FetchFault::NotReplica);
        }
        let partition = shard.partitions().opened(fetch.part.id).ok_or(FetchFault::NotLeader)?;
        if let Some(since) = partition.behind_since(fetch.replica) {
            shard.top.lateness.borrow_mut().on_behind(fetch.replica, since, now);
        }
        partition.on_replica_fetch(fetch)
    };
    let mut verdicts = Vec::with_capacity(fetches.len());
    for round in fetches.chunks(ROUND_ITEMS_MAX) {
        shard.partitions().prefetch(round.iter().map(|fetch| (fetch.part.id, 0)));
        verdicts.extend(round.iter().map(validate));
    }
    verdicts
}

/// One partition's part of a response.
struct Part {
    id: TopicPartition,
    head: Head,
    outcome: Outcome<usize>,
    pieces: Pieces,
}

impl<E: NetEnv> ReplicaRequest<E> {
    /// Waits until there is something to send, and builds the response.
    pub(crate) async fn finish(self, shard: &Shard<E>) -> Outgoing {
        let seq = match self.seq {
            Ok(seq) => seq,
            Err(error_code) => {
                let response = FetchResponse { error_code, ..Default::default() };
                return encode_response(&response, VERSION, self.correlation_id).into();
            }
        };
        self.session.oldest.set(seq);
        loop {
            let interrupted = self.session.interrupted.value();
            self.session.stir(shard, seq, shard.env().now());
            let parts = self.compose(shard, seq).await;
            let superseded = self.session.stream.borrow().is_superseded(seq);
            let now = shard.env().now();
            let stopping = shard.phase.stopping.value() > 0;
            if !parts.is_empty() || superseded || now >= self.until || stopping {
                if parts.iter().any(|part| !part.pieces.is_empty()) {
                    self.session.watermarks_due_at.set(now.after(WATERMARK_LINGER));
                }
                return self.encode(parts);
            }
            // A wide topic is read in parts.
            let has_more = self.session.stream.borrow().has_reads(seq);
            match has_more {
                true => shard.env().maybe_yield().await,
                false => self.wait(shard, interrupted, now).await,
            }
        }
    }

    /// The parts that can be sent now. Each partition that is read is watched.
    async fn compose(&self, shard: &Shard<E>, seq: u64) -> Vec<Part> {
        let session = &self.session;
        let reads = session.stream.borrow().reads(seq);
        let (bytes_max, partition_bytes_max) = (self.bytes_max, session.partition_bytes_max.get());
        let limits = Limits { replica: session.follower, bytes_max, partition_bytes_max };
        let found = match reads.is_empty() {
            true => Vec::new(),
            false => read_all(shard, session.ready_set(shard), limits, reads).await,
        };
        let mut parts = Vec::with_capacity(found.len());
        // A granted read gives at least one batch. Batches that find the response full wait for the next one. So do
        // very long ones: two of them would exceed what a response may have, at each attempt.
        let mut total = 0;
        for (read, found) in found.into_iter().filter_map(|(read, found)| Some((read, found?))) {
            let len = found.as_ref().map_or(0, Batches::bytes);
            if len == 0 || total == 0 || (total < bytes_max && len <= RESPONSE_BYTES_MAX / 4) {
                total += len;
                parts.extend(self.enter(&read, found));
            }
        }
        for (id, trouble) in self.session.stream.borrow_mut().take_troubles(seq) {
            let outcome = trouble.into();
            parts.push(Part { id, head: Head::default(), outcome, pieces: Pieces::new() });
        }
        parts
    }

    /// Records the result of a read. Returns its part of the response, if it has one.
    fn enter(&self, read: &Read, found: ReadOne) -> Option<Part> {
        let mut stream = self.session.stream.borrow_mut();
        match found {
            Err(fault) => {
                stream.on_unreadable(read, fault);
                None
            }
            Ok(batches) => stream.on_read(read, batches.next, batches.head).then(|| {
                stream.on_watched(read.id);
                let (len, Batches { head, pieces, .. }) = (batches.bytes(), batches);
                let outcome = Outcome::Records((len > 0).then_some(len));
                Part { id: read.id, head, outcome, pieces }
            }),
        }
    }

    /// Waits until one of the partitions has news, a newer request interrupts, or the time is up.
    async fn wait(&self, shard: &Shard<E>, interrupted: u64, now: Instant) {
        let session = &self.session;
        let (least, until) = match session.watermarks_due_at.get() {
            due_at if now < due_at => (Urgency::Urgent, due_at.min(self.until)),
            _ => (Urgency::Lazy, self.until),
        };
        let newer = async { _ = session.interrupted.reach(interrupted + 1).await };
        let over = future::or(newer, shard.env().sleep_until(until));
        // The cursors are here, so another shard only names its partitions.
        let name = async |_: &Shard<E>, _: &Arc<Watcher<E>>, ready: Vec<Ready>| ready;
        let named = session.ready_set(shard).wait(least, over, || name).await;
        named.into_iter().flatten().for_each(|it| session.stream.borrow_mut().stir(it.id));
    }

    fn encode(&self, mut parts: Vec<Part>) -> Outgoing {
        parts.sort_by_key(|part| part.id);
        let mut records = Vec::with_capacity(parts.iter().map(|part| part.pieces.len()).sum());
        let partitions = SmallVec::<_, 2>::from_iter(parts.iter_mut().map(|part| {
            let slot = records.len() as u32;
            records.extend(std::mem::take(&mut part.pieces));
            encode_part(part.id, part.head, &part.outcome, slot)
        }));
        let (mut topics, mut rest) = (SmallVec::<_, 1>::new(), &partitions[..]);
        for of_topic in parts.chunk_by(|one, next| one.id.topic == next.id.topic) {
            let partitions = rest.split_off(..of_topic.len()).expect("each has its part").into();
            topics.push(ResponseTopic {
                topic_id: of_topic[0].id.topic,
                partitions,
                ..Default::default()
            });
        }
        let response = FetchResponse {
            session_id: self.session.id,
            topics: topics[..].into(),
            ..Default::default()
        };
        encode_response(&response, VERSION, self.correlation_id).with_pieces(records)
    }
}
