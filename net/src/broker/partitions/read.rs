//! Reads partitions for Fetch on the shard that owns them: first from the cache, and then by
//! grants (`admission::grants`) from the files. The first read arms its reader's ready set for the
//! partition's next change.

use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use engine::batch::{are_all_empty, without_empty_markers};
use engine::env::{Piece, Slice};
use engine::histogram::raise;
use engine::ids::{BrokerId, LeaderEpoch, Offset, TopicPartition};
use engine::log::{self, Aborted, ReadError, ReaderId, Span};
use engine::prefetch::ROUND_ITEMS_MAX;
use engine::time::Instant;
use engine::wait::Watch;
use replication::leader::EpochMismatch;
use replication::{Isolation, Partition};
use smallvec::SmallVec;
use tiering::archive::Reading;

use crate::broker::admission::grants::Demand;
use crate::broker::admission::queues::Work;
use crate::broker::context::ShardContext;
use crate::broker::deadline::in_time;
use crate::broker::partitions::{Partitions, Unavailable};
use crate::env::NetEnv;
use crate::limits::{Limit, Tenant};
use crate::transport::budget::{Account, Held};

/// Longest wait of a Fetch behind other reads of batches that exceed their limit.
pub(crate) const OVERSIZED_WAIT_MAX: Duration = Duration::from_millis(500);

/// The client of a read.
#[derive(Clone)]
pub(crate) struct Reader {
    /// Its tenant.
    pub tenant: Tenant,
    /// The memory of its connection. A first batch that exceeds the Fetch's limit (KIP-74) counts there.
    pub account: Arc<Account>,
}

/// The parameters for reading one partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadSpec {
    /// The partition.
    pub id: TopicPartition,
    /// From which offset.
    pub from: Offset,
    /// About how many bytes at most.
    pub bytes_max: usize,
    /// The client's current leader epoch.
    pub leader_epoch: Option<LeaderEpoch>,
    /// The epoch of the last record that the client has.
    pub last_fetched_epoch: Option<LeaderEpoch>,
    /// The client's isolation level.
    pub isolation: Isolation,
    /// The replicas that may serve it.
    pub route: Route,
    /// The cache keeps the records from `from` on for this reader.
    pub reader: ReaderId,
}

/// The replicas that may serve a read (KIP-392).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// Only the leader.
    Leader,
    /// The leader, which names this follower instead if that has the offset.
    Prefer(BrokerId),
    /// Also a follower.
    AnyReplica,
}

/// The id of a consumer in the cache of a log: that of its connection. The ids of followers are their brokers' ids.
pub(crate) fn reader_at(peer: SocketAddr) -> ReaderId {
    let host = match peer.ip() {
        IpAddr::V4(host) => u64::from(host.to_bits()),
        IpAddr::V6(host) => host.to_bits() as u64,
    };
    ReaderId(1 << 63 | host << 16 | u64::from(peer.port()))
}

/// The id that the reads of all share groups have there.
pub(crate) const SHARE_READER: ReaderId = ReaderId(1 << 62);

/// Decodes `isolation.level`. Kafka treats every number except 1 as 0.
pub(crate) fn isolation(level: i8) -> Isolation {
    if level == 1 { Isolation::Committed } else { Isolation::Uncommitted }
}

/// The result of reading one partition.
#[derive(Debug)]
pub(crate) struct ReadPart {
    /// Exclusive end of the committed records; 0 if the partition is unavailable.
    pub high_watermark: Offset,
    /// Exclusive end of what no open transaction can change any more.
    pub last_stable: Offset,
    /// First readable offset.
    pub log_start: Offset,
    /// Pieces of whole batches, or why there are none.
    pub read: Result<Found, Fault>,
}

/// The batches of one partition. Those of the cache lie in one or two runs, mostly.
pub(crate) type Pieces = SmallVec<Piece, 2>;

/// Whole batches.
#[derive(Debug, Default)]
pub(crate) struct Found {
    /// In order.
    pub pieces: Pieces,
    /// Their length.
    pub bytes: usize,
    /// The offset behind them, if there are any.
    pub next: Option<Offset>,
    /// Where the client's log diverges from this one, if it does: the epoch and its end.
    pub diverging: Option<(LeaderEpoch, Offset)>,
    /// The aborted transactions among these batches, if the client skips aborted records.
    pub aborted: Vec<Aborted>,
    /// The memory of a first batch that is larger than the client asked for.
    pub _held: Option<Held>,
    /// The follower that the client should read from. There are no batches then.
    pub preferred: Option<BrokerId>,
    /// The batches are on their way from the bucket. There are none then, and no further read would find any.
    pub is_pending: bool,
    /// There are none, but the leader does not know yet whether its log has further committed ones (KIP-207).
    pub is_unsettled: bool,
}

/// Why nothing was read.
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    /// The partition cannot be used.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    /// The client has another leader epoch.
    #[error(transparent)]
    Epoch(#[from] EpochMismatch),
    /// The leader is new and does not know the high watermark yet (KIP-207).
    #[error("the leader does not know the high watermark yet")]
    Unsettled,
    /// The log cannot be read there.
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// The next events of a partition: a watch reaches its value, or closes.
pub(crate) struct Events {
    /// These wake the reader.
    pub urgent: [(Watch, u64); 2],
    /// This one is only recorded, unless the reader waits for lazy events, too.
    pub lazy: Option<(Watch, u64)>,
}

/// A partition that has had an event.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ready {
    /// The partition.
    pub id: TopicPartition,
    /// The reader's own number for it. It stays the same for the life of the set.
    pub slot: u32,
}

/// The read of one partition of a Fetch.
pub(crate) struct SlotRead {
    /// See [`Ready::slot`].
    pub slot: u32,
    /// The order in which the byte limit is spent.
    pub rank: u64,
    pub spec: ReadSpec,
    pub part: ReadPart,
    /// The client's limit, or less if that is enough for all that the log had.
    bytes_max: usize,
}

impl SlotRead {
    /// A read that has not run yet.
    pub(crate) fn new(slot: u32, rank: u64, spec: ReadSpec) -> SlotRead {
        let part = ReadPart::unavailable(Unavailable::Unknown);
        SlotRead { slot, rank, spec, part, bytes_max: spec.bytes_max }
    }

    pub(crate) fn demand(&self) -> Demand {
        let (bytes, has_more) = (self.part.bytes(), self.part.has_more(&self.spec));
        Demand { bytes, has_more, bytes_max: self.bytes_max }
    }
}

/// Finds the offsets of partitions of this shard, and their batches in the cache, up to `bytes_max` in all. `arm`
/// gets the events that follow those offsets.
pub(crate) async fn read_cached<E: NetEnv>(
    partitions: &Rc<Partitions<E>>,
    reads: &mut [SlotRead],
    bytes_max: usize,
    arm: impl Fn(Ready, Events),
) {
    let mut left = bytes_max;
    for (number, round) in reads.chunks_mut(ROUND_ITEMS_MAX).enumerate() {
        if number > 0 {
            partitions.cx.env().maybe_yield().await;
        }
        partitions.prefetch(round.iter().map(|read| (read.spec.id, 0)));
        for SlotRead { slot, spec, part, bytes_max: demanded, .. } in round {
            let partition = match readable(partitions, spec).await {
                Ok(partition) => partition,
                Err(why) => {
                    *part = ReadPart::unavailable(why);
                    continue;
                }
            };
            partition.log().expect_reader(spec.reader, spec.from);
            *part = ReadPart::of(&partitions.cx, &partition, spec);
            let mut events = next_events(&partition, spec.isolation);
            if spec.from < partition.log().start() && part.has_more(spec) {
                let (read, download) =
                    read_remote(partitions, &partition, spec, left.min(spec.bytes_max), None);
                part.read = read.unwrap_or_else(|| Ok(Found::default()));
                download.into_iter().for_each(|download| events.urgent[0] = download);
                arm(Ready { id: spec.id, slot: *slot }, events);
                left = left.saturating_sub(part.bytes());
                continue;
            }
            arm(Ready { id: spec.id, slot: *slot }, events);
            // Batches came while nobody watched, and the journal still lingers over them.
            if partition.log().end() > part.high_watermark {
                partition.log().hurry();
            }
            let (bytes_max, has_more) = (left.min(spec.bytes_max), part.has_more(spec));
            if let Some(found) = part.read.as_mut().ok().filter(|_| has_more && bytes_max > 0) {
                let hides_markers = hides_empty_markers(&partition, spec);
                let mut is_empty = true;
                let next = partition.read_cached(spec.from, bytes_max, spec.isolation, |slice| {
                    is_empty = is_empty && are_all_empty(&slice);
                    found.bytes += slice.len();
                    found.pieces.push(piece_of(slice, hides_markers));
                });
                found.next = next.filter(|_| found.bytes > 0);
                let goes_on = found.next.is_some() && is_empty;
                if goes_on || (next.is_none() && partition.log().is_cached(spec.from)) {
                    let read =
                        Box::pin(read_batches(partitions, &partition, spec, bytes_max, None)).await;
                    part.set(&partition, read);
                }
                left = left.saturating_sub(part.bytes());
                partitions.work.on_step(spec.id, part.bytes());
            }
            if has_more && part.bytes() == 0 {
                // A read may stop at half of its limit.
                let stored = partition.log().bytes_from(spec.from, spec.bytes_max);
                *demanded = spec.bytes_max.min(2 * stored);
            }
        }
    }
}

/// Reads a partition of this shard from wherever its batches are, up to about `bytes_max`. With `first_until`, its
/// first batch is given even if it is longer, unless memory is short or others like it are being read until then.
pub(crate) async fn read_granted<E: NetEnv>(
    partitions: &Rc<Partitions<E>>,
    reader: &Reader,
    spec: &ReadSpec,
    bytes_max: usize,
    first_until: Option<Instant>,
) -> ReadPart {
    let mut part = read_one(partitions, spec, bytes_max, None).await;
    if let Some(until) = first_until.filter(|_| part.bytes() == 0 && part.has_more(spec)) {
        part = Box::pin(read_oversized(partitions, reader, until, spec, bytes_max))
            .await
            .unwrap_or(part);
    }
    partitions.work.on_step(spec.id, part.bytes());
    partitions.cx.env().maybe_yield().await;
    part
}

/// Reads a first batch of any length. No Fetch has reserved memory or time for that, so these reads
/// take turns. `None`: the client has to ask again.
async fn read_oversized<E: NetEnv>(
    partitions: &Rc<Partitions<E>>,
    reader: &Reader,
    until: Instant,
    spec: &ReadSpec,
    bytes_max: usize,
) -> Option<ReadPart> {
    if partitions.cx.env().now() >= until {
        return None;
    }
    let _place = in_time(
        &partitions.cx,
        Some(until),
        partitions.cx.queues.enter(reader.tenant, Work::Oversized),
    )
    .await?;
    // A crowd that the memory refuses must not have the batch read for each of its members.
    let bytes = partitions.opened(spec.id)?.log().batch_bytes(spec.from).await;
    if bytes.is_some_and(|bytes| bytes > bytes_max && !reader.account.fetch_takes(bytes)) {
        partitions.cx.hit(Limit::RequestMemory, reader.tenant);
        return None;
    }
    let part = read_one(partitions, spec, bytes_max, Some(reader)).await;
    partitions.cx.env().maybe_yield().await;
    Some(part)
}

/// The partition, if this broker may serve the read.
async fn readable<E: NetEnv>(
    partitions: &Rc<Partitions<E>>,
    spec: &ReadSpec,
) -> Result<Partition<E>, Unavailable> {
    let partition =
        match partitions.opened(spec.id).filter(|_| !partitions.cx.phase.gate.is_closed()) {
            Some(partition) => partition,
            None => Box::pin(partitions.get(spec.id)).await?,
        };
    let may_follow = spec.route == Route::AnyReplica && partition.followed().is_some();
    let leads = partition.is_leader() && !partitions.cx.has_resigned(spec.id);
    if leads || may_follow { Ok(partition) } else { Err(Unavailable::NotLeader) }
}

async fn read_one<E: NetEnv>(
    partitions: &Rc<Partitions<E>>,
    spec: &ReadSpec,
    bytes_max: usize,
    oversized_for: Option<&Reader>,
) -> ReadPart {
    let partition = match readable(partitions, spec).await {
        Ok(partition) => partition,
        Err(why) => return ReadPart::unavailable(why),
    };
    let mut part = ReadPart::of(&partitions.cx, &partition, spec);
    if part.has_more(spec) {
        part.set(
            &partition,
            read_batches(partitions, &partition, spec, bytes_max, oversized_for).await,
        );
    }
    part
}

/// The result of a read that finds no batches: an error, a referral, or nothing.
fn examine<E: NetEnv>(partition: &Partition<E>, spec: &ReadSpec) -> Result<Found, Fault> {
    partition.check_epoch(spec.leader_epoch)?;
    if let Some(epoch) = spec.last_fetched_epoch
        && let Some(end) = partition.end_of_epoch(epoch)
        && (end.epoch < epoch || end.end < spec.from)
    {
        return Ok(Found { diverging: Some((end.epoch, end.end)), ..Found::default() });
    }
    if let Route::Prefer(follower) = spec.route
        && partition.can_serve(follower, spec.from)
    {
        return Ok(Found { preferred: Some(follower), ..Found::default() });
    }
    let (asked, start, end) = (spec.from, partition.log_start(), partition.log().end());
    // Only a leader reads the bucket.
    match (start..=end).contains(&asked)
        && (asked >= partition.log().start() || partition.is_leader())
    {
        true => Ok(Found::default()),
        false => Err(ReadError::OutOfRange { asked, start, end }.into()),
    }
}

/// Gives a batch that is longer than `bytes_max` only if `oversized_for` names who asks for it.
async fn read_batches<E: NetEnv>(
    partitions: &Rc<Partitions<E>>,
    partition: &Partition<E>,
    spec: &ReadSpec,
    bytes_max: usize,
    oversized_for: Option<&Reader>,
) -> Result<Found, Fault> {
    let from = spec.from.max(partition.log().start());
    if from > spec.from
        && let (Some(read), _) = read_remote(partitions, partition, spec, bytes_max, oversized_for)
    {
        return read;
    }
    let hides_markers = hides_empty_markers(partition, spec);
    if !hides_markers && let Some(span) = partition.span(from, bytes_max, spec.isolation).await {
        let tail = partition.tail(span.next, bytes_max - span.piece.size(), spec.isolation);
        let mut found = Found::default();
        for Span { piece, next } in std::iter::once(span).chain(tail) {
            found.bytes += piece.size();
            found.next = Some(next);
            found.pieces.push(piece);
        }
        return Ok(found);
    }
    let at_least_one = oversized_for.is_some();
    let mut read = partition.read(from, bytes_max, at_least_one, spec.isolation).await;
    while let Ok(chunk) = &read
        && is_skipped(&chunk.slices, chunk.next, partition.bound(spec.isolation))
    {
        partitions.cx.env().maybe_yield().await;
        read = partition.read(chunk.next, bytes_max, at_least_one, spec.isolation).await;
    }
    let chunk = match read {
        // It has just been evicted, and the next read goes to the bucket.
        Err(ReadError::OutOfRange { start, .. })
            if (partition.log_start()..start).contains(&spec.from) =>
        {
            return Ok(Found::default());
        }
        chunk => chunk?,
    };
    let Some(held) =
        hold(partitions, oversized_for.filter(|_| chunk.bytes > bytes_max), chunk.bytes)
    else {
        return Ok(Found::default());
    };
    let aborted = match spec.isolation {
        Isolation::Uncommitted => Some(Vec::new()),
        Isolation::Committed => partition.aborted(&chunk).await?,
    };
    let Some(aborted) = aborted else { return Ok(Found::default()) };
    let pieces = chunk.slices.into_iter().map(|it| piece_of(it, hides_markers)).collect();
    let next = (chunk.bytes > 0).then_some(chunk.next);
    Ok(Found { next, pieces, bytes: chunk.bytes, aborted, _held: held, ..Found::default() })
}

/// Whether these batches have no record, and others follow them at `next`. KafkaJS would ask for them again for ever.
fn is_skipped(batches: &[Slice], next: Offset, bound: Offset) -> bool {
    !batches.is_empty() && batches.iter().all(|it| are_all_empty(it)) && next < bound
}

/// Whether the client looks into markers, and compaction may have emptied some of those that it reads.
fn hides_empty_markers<E: NetEnv>(partition: &Partition<E>, spec: &ReadSpec) -> bool {
    spec.isolation == Isolation::Committed && partition.log().may_have_holes_from(spec.from)
}

fn piece_of(batches: Slice, hides_markers: bool) -> Piece {
    let changed = hides_markers.then(|| without_empty_markers(&batches)).flatten();
    Piece::Memory(changed.map_or(batches, Slice::from))
}

/// No Fetch has reserved memory for a batch that exceeds its limit. `None`: there is none, and its client has to ask again.
fn hold<E: NetEnv>(
    partitions: &Partitions<E>,
    reader: Option<&Reader>,
    bytes: usize,
) -> Option<Option<Held>> {
    match reader {
        Some(reader) if !reader.account.fetch_takes(bytes) => {
            partitions.cx.hit(Limit::RequestMemory, reader.tenant);
            None
        }
        reader => Some(reader.map(|reader| reader.account.hold(bytes))),
    }
}

/// The read of an offset below the local start, and the watch of its download. No read if the local log has the next batch.
#[cold]
#[expect(clippy::type_complexity, reason = "it has two callers")]
fn read_remote<E: NetEnv>(
    partitions: &Partitions<E>,
    partition: &Partition<E>,
    spec: &ReadSpec,
    bytes_max: usize,
    oversized_for: Option<&Reader>,
) -> (Option<Result<Found, Fault>>, Option<(Watch, u64)>) {
    let limit = log::Limit {
        bytes_max,
        bound: partition.bound(spec.isolation),
        at_least_one: oversized_for.is_some(),
    };
    let local_start = partition.log().start();
    let mut reading = partitions.archive().read(spec.id, spec.from, local_start, limit);
    while let Reading::Batches(block) = &reading
        && is_skipped(&block.slices, block.end, limit.bound)
    {
        if block.end >= local_start {
            return (None, None);
        }
        reading = partitions.archive().read(spec.id, block.end, local_start, limit);
    }
    let read =
        match reading {
            Reading::Batches(block) => {
                let bytes = block.bytes();
                let found = hold(partitions, oversized_for.filter(|_| bytes > bytes_max), bytes)
                    .map(|held| Found {
                        next: (bytes > 0).then_some(block.end),
                        aborted: if spec.isolation == Isolation::Committed {
                            block.aborted
                        } else {
                            Vec::new()
                        },
                        pieces: block
                            .slices
                            .into_iter()
                            .map(|it| piece_of(it, spec.isolation == Isolation::Committed))
                            .collect(),
                        bytes,
                        _held: held,
                        ..Found::default()
                    });
                Ok(found.unwrap_or_default())
            }
            Reading::Pending(watch, value) => {
                return (
                    Some(Ok(Found { is_pending: true, ..Found::default() })),
                    Some((watch, value)),
                );
            }
            Reading::Failed(fault) => Err(super::tiers::unreadable(fault).into()),
            _ => return (None, None),
        };
    (Some(read), None)
}

/// The next changes of a partition that a consumer can see.
fn next_events<E: NetEnv>(partition: &Partition<E>, isolation: Isolation) -> Events {
    let growth =
        |isolation| (partition.watch_for(isolation), partition.bound(isolation).value() + 1);
    let deletions = partition.deletions();
    let next_deletion = deletions.value() + 1;
    // Records of an open transaction change only the high watermark in the response.
    let lazy = (isolation == Isolation::Committed).then(|| growth(Isolation::Uncommitted));
    Events { urgent: [growth(isolation), (deletions, next_deletion)], lazy }
}

impl ReadPart {
    /// The offsets of a partition, without batches.
    fn of<E: NetEnv>(cx: &ShardContext<E>, partition: &Partition<E>, spec: &ReadSpec) -> ReadPart {
        raise(&cx.metrics().partition_reads, 1);
        let (high_watermark, log_start) = (partition.high_watermark(), partition.log_start());
        let last_stable = partition.log().last_stable(high_watermark);
        let mut part =
            ReadPart { high_watermark, last_stable, log_start, read: Ok(Found::default()) };
        part.set(partition, examine(partition, spec));
        if spec.from >= part.end(spec.isolation)
            && let Ok(found @ Found { diverging: None, preferred: None, .. }) = &mut part.read
        {
            found.is_unsettled = !partition.is_settled();
        }
        part
    }

    fn set<E: NetEnv>(&mut self, partition: &Partition<E>, read: Result<Found, Fault>) {
        match read {
            // A follower may be behind. Only the leader can tell a client that its offset is wrong.
            Ok(Found { diverging: Some(_), .. })
            | Err(Fault::Read(ReadError::OutOfRange { .. }))
                if !partition.is_leader() =>
            {
                *self = ReadPart::unavailable(Unavailable::NotLeader);
            }
            read => self.read = read,
        }
    }

    /// The end of what the client may see.
    pub(crate) fn end(&self, isolation: Isolation) -> Offset {
        match isolation {
            Isolation::Uncommitted => self.high_watermark,
            Isolation::Committed => self.last_stable,
        }
    }

    /// See [`Found::is_unsettled`].
    pub(crate) fn is_unsettled(&self) -> bool {
        self.read.as_ref().is_ok_and(|found| found.is_unsettled)
    }

    /// The length of its batches.
    pub(crate) fn bytes(&self) -> usize {
        self.read.as_ref().map_or(0, |found| found.bytes)
    }

    /// Whether the client may see records behind its batches.
    pub(crate) fn has_more(&self, spec: &ReadSpec) -> bool {
        matches!(self.read, Ok(Found { next, diverging: None, preferred: None, is_pending: false, .. })
            if next.unwrap_or(spec.from) < self.end(spec.isolation))
    }

    fn unavailable(why: Unavailable) -> ReadPart {
        let nothing = Offset::ZERO;
        ReadPart {
            high_watermark: nothing,
            last_stable: nothing,
            log_start: nothing,
            read: Err(why.into()),
        }
    }
}
