//! The leader's side of a follower's stream.
//!
//! A request's promises go to the partitions on arrival, in the reader's turn, because producers
//! may wait for them. The response waits, in the writer's turn, until there is something to send or
//! a newer request arrives. Nothing polls: growing logs, rising watermarks and new requests wake
//! it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use engine::env::Piece;
use engine::ids::{BrokerEpoch, BrokerId, Offset, TopicPartition};
use engine::time::Instant;
use engine::wait::{self, Watch};
use futures_lite::future;
use replication::leader::LogMatch;
use replication::messages::{FetchFault, FetchPart, Outcome, ReplicaFetch};
use replication::stream::{Head, Read, Stream};
use replication::{Isolation, Partition};

use super::ready_set::ReadySet;
use super::{VERSION, decode_ask, encode_part};
use crate::broker::calls::Awaited;
use crate::broker::shard::Shard;
use crate::broker::throttle;
use crate::env::NetEnv;
use crate::wire::fetch::{FetchRequest, FetchResponse, ResponseTopic};
use crate::wire::{ErrorCode, Outgoing, RESPONSE_BYTES_MAX, encode_response};

/// How often all partitions of a stream are checked, even without a notification.
const LOOK_AT_ALL: Duration = Duration::from_secs(5);
/// How often a stream that is too busy to wait renews its waits on other shards.
const POST_EVERY: Duration = Duration::from_millis(10);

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
    /// Requests that have arrived, over all time.
    arrived: Watch,
    /// The partitions of this shard whose cursors are calm.
    ready_set: RefCell<ReadySet>,
    /// Those of the other shards, by shard.
    parked: RefCell<BTreeMap<usize, Parked<E>>>,
    /// When all partitions were last checked. Retention wakes no task when it moves a start.
    looked_at_all: Cell<Instant>,
    /// When the waits were last sent to the other shards.
    posted_at: Cell<Instant>,
}

/// The waits on another shard, and the call that waits there. `None`: waits were added since the
/// last call.
struct Parked<E: NetEnv> {
    waits: BTreeMap<TopicPartition, Wait>,
    call: Option<Awaited<E, ()>>,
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

/// The result for one partition: batches, the offset after them, the head, and [`Partition::writer`].
pub type ReadOne = Result<(Vec<Piece>, Offset, Head, Option<u64>), FetchFault>;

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
                arrived: Watch::new(0),
                ready_set: RefCell::default(),
                parked: RefCell::default(),
                looked_at_all: Cell::new(now),
                posted_at: Cell::new(now),
            })
        })
    }

    /// Whether a request belongs to this stream.
    fn has(&self, request: &FetchRequest<'_>) -> bool {
        let state = &request.replica_state;
        let follower = (BrokerId(state.replica_id), BrokerEpoch(state.replica_epoch));
        follower == (self.follower, self.broker_epoch) && request.session_id == self.id
    }

    /// A partition of another shard is to be waited for.
    fn park(&self, owner: usize, wait: Wait) {
        let mut parked = self.parked.borrow_mut();
        let none = || Parked { waits: BTreeMap::new(), call: None };
        let parked = parked.entry(owner).or_insert_with(none);
        if parked.waits.insert(wait.id, wait) != Some(wait) {
            // An answered call stays: it stirs all waits.
            parked.call.take_if(|call| !call.is_answered());
        }
    }

    /// Sends each other shard its waits, unless it has them already.
    fn post(&self, shard: &Shard<E>, wait_max: Duration) {
        self.posted_at.set(shard.env().now());
        for (owner, parked) in &mut *self.parked.borrow_mut() {
            parked.call.get_or_insert_with(|| {
                let waits: Vec<_> = parked.waits.values().copied().collect();
                shard.park(*owner, async move |shard| grew(shard, &waits, wait_max).await)
            });
        }
    }

    /// Cursors whose partitions have had news are to be read again.
    fn stir(&self, now: Instant) {
        let mut stream = self.stream.borrow_mut();
        self.ready_set.borrow_mut().take().into_iter().for_each(|id| stream.stir(id));
        self.parked.borrow_mut().retain(|_, parked| {
            let grew = parked.call.as_ref().is_some_and(Awaited::is_answered);
            if grew {
                parked.waits.keys().for_each(|&id| stream.stir(id));
            }
            !grew
        });
        if now >= self.looked_at_all.get().after(LOOK_AT_ALL) {
            self.looked_at_all.set(now);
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
    let taken = session.stream.borrow_mut().on_request(&ask);
    // Requests that wait on this connection now get their responses at once.
    session.arrived.raise(session.arrived.value() + 1);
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
        loop {
            let arrived = self.session.arrived.value();
            self.session.stir(shard.env().now());
            let parts = self.compose(shard, seq).await;
            let superseded = self.session.stream.borrow().is_superseded(seq);
            let now = shard.env().now();
            let stopping = shard.0.phase.stopping.value() > 0;
            if !parts.is_empty() || superseded || now >= self.until || stopping {
                if !parts.is_empty() && now >= self.session.posted_at.get().after(POST_EVERY) {
                    self.session.post(shard, LOOK_AT_ALL);
                }
                return self.encode(parts);
            }
            // A wide topic is read in parts.
            let has_more = self.session.stream.borrow().has_reads(seq);
            match has_more {
                true => shard.env().turn().await,
                false => self.wait(shard, arrived, self.until.since(now)).await,
            }
        }
    }

    /// The parts that can be sent now. Partitions with nothing to send are watched.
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
        let mut calls = Vec::new();
        for (owner, reads) in shares {
            let asked = call(reads.clone());
            calls.push((
                owner,
                reads,
                shard.call(owner, async move |shard| read(shard, &asked).await),
            ));
        }
        let mut parts = Vec::new();
        let found = read(shard, &call(own.clone())).await;
        for (read, found) in own.iter().zip(found).filter(|(_, it)| fits(shard.0.index, it)) {
            if let Some(wait) = self.enter(read, found, &mut parts) {
                self.session.ready_set.borrow_mut().post(wait.id, watches(shard, &wait));
            }
        }
        for (owner, reads, call) in calls {
            let found = call.answer().await;
            for (read, found) in reads.iter().zip(found).filter(|(_, it)| fits(owner, it)) {
                if let Some(wait) = self.enter(read, found, &mut parts) {
                    self.session.park(owner, wait);
                }
            }
        }
        for (id, trouble) in self.session.stream.borrow_mut().take_troubles(seq) {
            let outcome = trouble.into();
            parts.push(Part { id, head: Head::default(), outcome, pieces: Vec::new() });
        }
        parts
    }

    /// Records the result of a read. Returns a wait if there were no batches.
    fn enter(&self, read: &Read, found: ReadOne, parts: &mut Vec<Part>) -> Option<Wait> {
        let mut stream = self.session.stream.borrow_mut();
        match found {
            Err(fault) => {
                stream.on_unreadable(read, fault);
                None
            }
            Ok((pieces, next, head, writer)) => {
                stream.on_writer(read.id, writer);
                if stream.on_read(read, next, head) {
                    let len: usize = pieces.iter().map(Piece::size).sum();
                    let outcome = Outcome::Records((len > 0).then_some(len));
                    parts.push(Part { id: read.id, head, outcome, pieces });
                }
                let replica = self.session.follower;
                let wait = Wait { id: read.id, from: next, told: head, replica };
                (next == read.from).then_some(wait)
            }
        }
    }

    /// Waits until one of the partitions has news, another request has come, or the time is up.
    async fn wait(&self, shard: &Shard<E>, arrived: u64, wait_max: Duration) {
        let session = &self.session;
        session.post(shard, wait_max);
        let elsewhere = std::future::poll_fn(|cx| {
            let mut parked = session.parked.borrow_mut();
            let mut calls = parked.values_mut().filter_map(|parked| parked.call.as_mut());
            match calls.any(|call| call.poll_answered(cx)) {
                true => std::task::Poll::Ready(()),
                false => std::task::Poll::Pending,
            }
        });
        let newer = async {
            let _ = session.arrived.reach(arrived + 1).await;
        };
        let stopping = async {
            let _ = shard.0.phase.stopping.reach(1).await;
        };
        let late = shard.env().sleep_until(shard.env().now().after(wait_max));
        let heard = session.ready_set.borrow().heard();
        let here = future::or(future::or(heard, stopping), late);
        future::or(newer, future::or(here, elsewhere)).await;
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
    if bytes_max == 0 {
        return Ok((Vec::new(), from, partition.head(), partition.writer()));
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
    Ok((pieces, next, partition.head(), partition.writer()))
}

/// The watches that signal a partition's next change; `None` if it has already changed.
fn watches<E: NetEnv>(shard: &Shard<E>, wait: &Wait) -> Option<[(Watch, u64); 3]> {
    let partition = shard.0.partitions.opened(wait.id)?;
    if let Some(refilled) = throttle::wait(shard, &partition, wait.id, wait.replica) {
        let next = refilled.value() + 1;
        return Some([(); 3].map(|()| (refilled.clone(), next)));
    }
    (partition.head() == wait.told).then(|| {
        let told = wait.told.high_watermark.value();
        let (deletions, next) = (partition.deletions(), partition.deletions().value() + 1);
        [
            (partition.growth(), wait.from.value() + 1),
            (partition.watch(), told + 1),
            (deletions, next),
        ]
    })
}

/// Waits until one of the partitions has news, or the time is up, or the shard stops.
pub async fn grew<E: NetEnv>(shard: &Shard<E>, waits: &[Wait], wait_max: Duration) {
    let mut all = vec![(shard.0.phase.stopping.clone(), 1)];
    for wait in waits {
        match watches(shard, wait) {
            Some(watches) => all.extend(watches),
            None => return,
        }
    }
    let until = shard.env().now().after(wait_max);
    future::or(wait::any(&all), shard.env().sleep_until(until)).await;
}
