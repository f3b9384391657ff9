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

use engine::env::Piece;
use engine::histogram::raise;
use engine::ids::{BrokerEpoch, BrokerId, Offset, TopicPartition};
use engine::time::Instant;
use engine::wait::{self, Watch};
use futures_lite::future;
use replication::leader::LogMatch;
use replication::messages::{FetchFault, FetchPart, Outcome, ReplicaFetch};
use replication::stream::{Head, Read, Stream};
use replication::{Isolation, Partition};

use super::{VERSION, decode_ask, encode_part};
use crate::broker::ready_set::{Events, RESCAN_EVERY, ReadySet, Urgency, Watcher};
use crate::broker::shard::Shard;
use crate::broker::throttle;
use crate::env::NetEnv;
use crate::wire::fetch::{FetchRequest, FetchResponse, ResponseTopic};
use crate::wire::{ErrorCode, Outgoing, RESPONSE_BYTES_MAX, encode_response};

/// How long a new high watermark waits for batches to travel with, at most twice. No client waits for it: a follower needs
/// it for retention, compaction and a later leadership. Streams with 40 batches a second never send it alone.
const WATERMARK_LINGER: Duration = Duration::from_millis(25);

/// One follower's stream. A connection has only one: a follower that begins another stream, or has
/// registered again, reconnects.
pub struct Session<E: NetEnv> {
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
}

/// One partition that is waited for: until it reaches beyond `from`, or its head differs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Wait {
    /// The partition.
    pub id: TopicPartition,
    /// Where the follower's cursor stands.
    pub from: Offset,
    /// The head last sent to the follower.
    pub told: Head,
    /// The follower.
    pub replica: BrokerId,
}

/// Partitions to read on their shard for a follower.
pub struct ReplicaRead {
    /// The replica that reads.
    pub replica: BrokerId,
    /// The reads, in the order in which the limit is spent.
    pub reads: Vec<Read>,
    /// Approximate byte limit for all partitions.
    pub bytes_max: usize,
    /// Approximate byte limit for one partition.
    pub partition_bytes_max: usize,
}

/// The result for one partition: batches, the offset after them, and the head.
pub type ReadOne = Result<(Vec<Piece>, Offset, Head), FetchFault>;

/// A request that waits for its response.
pub struct ReplicaRequest<E: NetEnv> {
    session: Rc<Session<E>>,
    correlation_id: i32,
    /// Number within the stream, or why it has none.
    seq: Result<u64, ErrorCode>,
    bytes_max: usize,
    until: Instant,
}

impl<E: NetEnv> Session<E> {
    /// The session of the follower that a first request names; `None` if it is not from a follower.
    pub fn of(request: &FetchRequest<'_>, now: Instant) -> Option<Rc<Session<E>>> {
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
            })
        })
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
        ready_set.take(Urgency::Urgent).into_iter().for_each(|id| stream.stir(id));
        if now >= self.watermarks_due_at.get()
            || (now >= self.watermarks_join_at.get() && stream.has_reads(seq))
        {
            self.watermarks_join_at.set(now.after(WATERMARK_LINGER));
            ready_set.take(Urgency::Lazy).into_iter().for_each(|id| stream.stir(id));
        }
        if now >= self.rescan_at.get() {
            self.rescan_at.set(now.after(RESCAN_EVERY));
            stream.stir_all();
        }
    }
}

/// Takes a request in: its promises count from now on.
pub async fn start<E: NetEnv>(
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
    let mut shares: BTreeMap<usize, Vec<ReplicaFetch>> = BTreeMap::new();
    for fetch in fetches {
        shares.entry(shard.owner(fetch.part.id)).or_default().push(fetch);
    }
    let own = shares.remove(&shard.0.index).unwrap_or_default();
    let calls: Vec<_> = shares
        .into_iter()
        .map(|(owner, fetches)| {
            let parts: Vec<FetchPart> = fetches.iter().map(|fetch| fetch.part).collect();
            (parts, shard.call_now(owner, move |shard| validate(shard, &fetches)))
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
pub fn validate<E: NetEnv>(
    shard: &Shard<E>,
    fetches: &[ReplicaFetch],
) -> Vec<Result<LogMatch, FetchFault>> {
    let image = shard.image();
    let validate = |fetch: &ReplicaFetch| {
        let known = image.broker(fetch.replica).map(|broker| broker.epoch);
        if known.is_some_and(|known| known > fetch.broker_epoch) {
            return Err(FetchFault::NotReplica);
        }
        let partition = shard.0.partitions.opened(fetch.part.id).ok_or(FetchFault::NotLeader)?;
        partition.on_replica_fetch(fetch)
    };
    fetches.iter().map(validate).collect()
}

/// One partition's part of a response.
struct Part {
    id: TopicPartition,
    head: Head,
    outcome: Outcome<usize>,
    pieces: Vec<Piece>,
}

impl<E: NetEnv> ReplicaRequest<E> {
    /// Waits until there is something to send, and builds the response.
    pub async fn finish(self, shard: &Shard<E>) -> Outgoing {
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
            let stopping = shard.0.phase.stopping.value() > 0;
            if !parts.is_empty() || superseded || now >= self.until || stopping {
                if parts.iter().any(|part| !part.pieces.is_empty()) {
                    self.session.watermarks_due_at.set(now.after(WATERMARK_LINGER));
                }
                return self.encode(parts);
            }
            // A wide topic is read in parts.
            let has_more = self.session.stream.borrow().has_reads(seq);
            match has_more {
                true => shard.env().turn().await,
                false => self.wait(shard, interrupted, now).await,
            }
        }
    }

    /// The parts that can be sent now. Each partition that is read is watched.
    ///
    /// Each shard reads at least one batch, however long. So batches that find the response full wait for
    /// the next one, except those of the shard whose partition has waited longest. So do very long ones: two
    /// of them would exceed what a response may have, at each attempt.
    async fn compose(&self, shard: &Shard<E>, seq: u64) -> Vec<Part> {
        let reads = self.session.stream.borrow().reads(seq);
        let eldest = reads.first().map(|read| shard.owner(read.id));
        let mut total = 0;
        let mut fits = |owner: usize, found: &ReadOne| {
            let len = found.iter().flat_map(|(pieces, ..)| pieces).map(Piece::size).sum::<usize>();
            let has_room = total < self.bytes_max && len <= RESPONSE_BYTES_MAX / 4;
            let fits = len == 0 || has_room || Some(owner) == eldest;
            total += if fits { len } else { 0 };
            fits
        };
        let mut shares: BTreeMap<usize, Vec<Read>> = BTreeMap::new();
        for read in reads {
            shares.entry(shard.owner(read.id)).or_default().push(read);
        }
        let share_bytes = (self.bytes_max / shares.len().max(1)).max(1);
        let call = |reads: Vec<Read>| ReplicaRead {
            replica: self.session.follower,
            reads,
            bytes_max: share_bytes,
            partition_bytes_max: self.session.partition_bytes_max.get(),
        };
        let own = shares.remove(&shard.0.index).unwrap_or_default();
        let ready_set = self.session.ready_set(shard);
        let mut calls = Vec::new();
        for (owner, reads) in shares {
            let (asked, watcher) = (call(reads), ready_set.watcher_on(owner));
            let read = async move |shard: &Shard<E>| read_and_watch(shard, &watcher, asked).await;
            calls.push((owner, shard.call(owner, read)));
        }
        let mut parts = Vec::new();
        let mut enter = |owner, found: Vec<(Read, ReadOne)>| {
            let fitting = found.into_iter().filter(|(_, found)| fits(owner, found));
            parts.extend(fitting.filter_map(|(read, found)| self.enter(&read, found)));
        };
        let watcher = ready_set.watcher_on(shard.0.index);
        enter(shard.0.index, read_and_watch(shard, &watcher, call(own)).await);
        for (owner, call) in calls {
            enter(owner, call.answer().await);
        }
        for (id, trouble) in self.session.stream.borrow_mut().take_troubles(seq) {
            let outcome = trouble.into();
            parts.push(Part { id, head: Head::default(), outcome, pieces: Vec::new() });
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
            Ok((pieces, next, head)) => stream.on_read(read, next, head).then(|| {
                stream.on_watched(read.id);
                let len: usize = pieces.iter().map(Piece::size).sum();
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
        let named = session.ready_set(shard).wait(least, over, async |_, _, ids| ids).await;
        named.into_iter().flatten().for_each(|id| session.stream.borrow_mut().stir(id));
    }

    fn encode(&self, mut parts: Vec<Part>) -> Outgoing {
        parts.sort_by_key(|part| part.id);
        let mut topics: Vec<ResponseTopic<'_>> = Vec::new();
        let mut records = Vec::new();
        let mut rest = parts.into_iter().peekable();
        while let Some(topic) = rest.peek().map(|part| part.id.topic) {
            let mut partitions = Vec::new();
            while let Some(part) = rest.next_if(|part| part.id.topic == topic) {
                let slot = records.len() as u32;
                let Part { id, head, outcome, pieces } = part;
                partitions.push(encode_part(id, head, &outcome, slot));
                records.push(pieces);
            }
            let partitions = partitions.into();
            topics.push(ResponseTopic { topic_id: topic, partitions, ..Default::default() });
        }
        let response = FetchResponse {
            session_id: self.session.id,
            topics: topics.into(),
            ..Default::default()
        };
        encode_response(&response, VERSION, self.correlation_id).with_records(records)
    }
}

/// Reads, and watches each partition from where its read has ended.
async fn read_and_watch<E: NetEnv>(
    shard: &Shard<E>,
    watcher: &Arc<Watcher<E>>,
    call: ReplicaRead,
) -> Vec<(Read, ReadOne)> {
    let found = read(shard, &call).await;
    for (read, found) in call.reads.iter().zip(&found) {
        if let Ok((_, from, told)) = *found {
            let wait = Wait { id: read.id, from, told, replica: call.replica };
            watcher.watch(shard, read.id, next_events(shard, &wait));
        }
    }
    call.reads.into_iter().zip(found).collect()
}

/// Reads for a follower on the shard that owns the partitions. Stops when the byte limit is spent;
/// the remaining partitions come first in the next response.
pub async fn read<E: NetEnv>(shard: &Shard<E>, call: &ReplicaRead) -> Vec<ReadOne> {
    let mut left = call.bytes_max;
    let mut found = Vec::with_capacity(call.reads.len());
    for read in &call.reads {
        if left == 0 {
            break;
        }
        let bytes_max = left.min(call.partition_bytes_max);
        let one = match shard.0.partitions.opened(read.id) {
            // It was deleted: nothing will come of waiting for it.
            Some(partition) if !partition.log().is_open() => Err(FetchFault::NotLeader),
            Some(partition) => {
                let allowed = throttle::allowed(shard, &partition, read.id, call.replica);
                let bytes_max = bytes_max.min(allowed);
                let one = read_one(shard, &partition, call.replica, read, bytes_max).await;
                if one.is_err() && partition.is_damaged() {
                    shard.0.partitions.renew_soon(shard, read.id);
                }
                one
            }
            None => Err(FetchFault::NotLeader),
        };
        if let Ok((pieces, ..)) = &one {
            let bytes: usize = pieces.iter().map(Piece::size).sum();
            left = left.saturating_sub(bytes);
        }
        found.push(one);
        shard.env().turn().await;
    }
    found
}

/// Nothing is read where `bytes_max` is 0: the replica has to wait.
async fn read_one<E: NetEnv>(
    shard: &Shard<E>,
    partition: &Partition<E>,
    replica: BrokerId,
    read: &Read,
    bytes_max: usize,
) -> ReadOne {
    let (epoch, from) = (read.leader_epoch, read.from);
    partition.may_show(replica, epoch)?;
    raise(&shard.metrics().partition_reads, 1);
    if bytes_max == 0 || from == partition.log().end() {
        return Ok((Vec::new(), from, partition.head()));
    }
    // Only a replica that catches up gets a span: batches above the high watermark may be truncated.
    let (pieces, next) = match partition.span(from, bytes_max, Isolation::Uncommitted).await {
        Some(span) => (vec![span.piece], span.next),
        None => {
            let chunk = partition.replica_read(replica, epoch, from, bytes_max, true).await?;
            (chunk.slices.into_iter().map(Piece::Memory).collect(), chunk.next)
        }
    };
    let bytes = pieces.iter().map(Piece::size).sum();
    if bytes > 0 {
        throttle::spend(shard, partition, read.id, replica, bytes);
    }
    Ok((pieces, next, partition.head()))
}

/// The watches that signal a partition's next change; `None` if it has already changed.
fn next_events<E: NetEnv>(shard: &Shard<E>, wait: &Wait) -> Option<Events> {
    let partition = shard.0.partitions.opened(wait.id)?;
    if let Some(refilled) = throttle::wait(shard, &partition, wait.id, wait.replica) {
        let next = refilled.value() + 1;
        return Some(Events { urgent: [(); 2].map(|()| (refilled.clone(), next)), lazy: None });
    }
    let high_watermark = wait.told.high_watermark;
    (Head { high_watermark, ..partition.head() } == wait.told).then(|| {
        let growth = (partition.growth(), wait.from.value() + 1);
        let deletion = (partition.deletions(), partition.deletions().value() + 1);
        let lazy = Some((partition.watch(), high_watermark.value() + 1));
        Events { urgent: [growth, deletion], lazy }
    })
}

/// Waits until one of the partitions has news, or the time is up, or the shard stops.
pub async fn grew<E: NetEnv>(shard: &Shard<E>, waits: &[Wait], wait_max: Duration) {
    let mut all = vec![(shard.0.phase.stopping.clone(), 1)];
    for wait in waits {
        match next_events(shard, wait) {
            Some(Events { urgent, lazy }) => all.extend(urgent.into_iter().chain(lazy)),
            None => return,
        }
    }
    let until = shard.env().now().after(wait_max);
    future::or(wait::any(&all), shard.env().sleep_until(until)).await;
}
