//! Reads partitions for Fetch on the shard that owns them: hot data without waiting, the rest from
//! the device. A read arms its reader's ready set for the partition's next change.

use std::sync::Arc;
use std::time::Duration;

use engine::env::Piece;
use engine::histogram::raise;
use engine::ids::{BrokerId, LeaderEpoch, Offset, TopicPartition};
use engine::log::{Aborted, ReadError, Span};
use engine::time::Instant;
use engine::wait;
use futures_lite::future;
use replication::leader::EpochMismatch;
use replication::{Isolation, Partition};

use crate::broker::deadline::in_time;
use crate::broker::partitions::Unavailable;
use crate::broker::queues::Work;
use crate::broker::ready_set::{Events, Watcher};
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::limits::{Limit, Tenant};
use crate::transport::budget::{Account, Held};

/// Longest wait of a Fetch behind other reads of batches that exceed their limit.
const OVERSIZED_WAIT_MAX: Duration = Duration::from_millis(500);

/// The client of a read.
#[derive(Clone)]
pub struct Reader {
    /// Its tenant.
    pub tenant: Tenant,
    /// The memory of its connection. A first batch that exceeds the Fetch's limit (KIP-74) counts there.
    pub account: Arc<Account>,
}

/// The parameters for reading one partition.
#[derive(Clone, Copy, Debug)]
pub struct ReadSpec {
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
}

/// The replicas that may serve a read (KIP-392).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// Only the leader.
    Leader,
    /// The leader, which names this follower instead if that has the offset.
    Prefer(BrokerId),
    /// Also a follower.
    AnyReplica,
}

/// Decodes `isolation.level`. Kafka treats every number except 1 as 0.
pub fn isolation(level: i8) -> Isolation {
    if level == 1 { Isolation::Committed } else { Isolation::Uncommitted }
}

/// The result of reading one partition.
#[derive(Debug)]
pub struct ReadPart {
    /// Exclusive end of the committed records; 0 if the partition is unavailable.
    pub high_watermark: Offset,
    /// Exclusive end of what no open transaction can change any more.
    pub last_stable: Offset,
    /// First readable offset.
    pub log_start: Offset,
    /// Pieces of whole batches, or why there are none.
    pub read: Result<Found, Fault>,
}

/// Whole batches.
#[derive(Debug, Default)]
pub struct Found {
    /// In order.
    pub pieces: Vec<Piece>,
    /// Their length.
    pub bytes: usize,
    /// The offset behind them, if there are any.
    pub next: Option<Offset>,
    /// Where the client's log diverges from this one, if it does: the epoch and its end.
    pub diverging: Option<(LeaderEpoch, Offset)>,
    /// The aborted transactions among these batches, if the client skips aborted records.
    pub aborted: Vec<Aborted>,
    /// The memory of a first batch that is larger than the client asked for.
    pub held: Option<Held>,
    /// The follower that the client should read from. There are no batches then.
    pub preferred: Option<BrokerId>,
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

/// Partitions whose growth is awaited, with the offset from which the client reads.
pub struct Growth {
    /// Each with the end that was already seen.
    pub partitions: Vec<(TopicPartition, Offset)>,
    /// Which end that is.
    pub isolation: Isolation,
    /// For at most so long.
    pub wait_max: Duration,
}

/// Reads partitions of this shard, in this order, up to about `bytes_max` in all. The first batch found is
/// given even if it is longer, unless memory is short or too many such batches are being read.
pub async fn read<E: NetEnv>(
    shard: &Shard<E>,
    tenant: Tenant,
    specs: &[ReadSpec],
    bytes_max: usize,
) -> Vec<ReadPart> {
    let reader = Reader { tenant, account: shard.0.budget.account(tenant) };
    read_and_watch(shard, None, &reader, specs, bytes_max).await
}

/// Like [`read`]. The `watcher` learns of each change after the offsets that are returned.
pub(crate) async fn read_and_watch<E: NetEnv>(
    shard: &Shard<E>,
    watcher: Option<&Arc<Watcher<E>>>,
    reader: &Reader,
    specs: &[ReadSpec],
    bytes_max: usize,
) -> Vec<ReadPart> {
    // `wasted`: the limits of reads that found only a longer batch. They have cost as much as full ones.
    let (mut taken, mut wasted, mut until) = (0, 0, None);
    let mut parts = Vec::with_capacity(specs.len());
    for spec in specs {
        let left = bytes_max.saturating_sub(taken + wasted);
        let left = left.min(spec.bytes_max);
        let mut part = read_one(shard, watcher, spec, left, None).await;
        if taken == 0 && part.has_more(spec) {
            let until = *until.get_or_insert_with(|| shard.env().now().after(OVERSIZED_WAIT_MAX));
            part = Box::pin(read_oversized(shard, reader, until, spec, left)).await.unwrap_or(part);
        }
        wasted += if part.has_more(spec) { left } else { 0 };
        taken += part.bytes();
        parts.push(part);
        shard.env().turn().await;
    }
    parts
}

/// Reads a first batch of any length. No Fetch has reserved memory or time for that, so these reads
/// take turns. `None`: the client has to ask again.
async fn read_oversized<E: NetEnv>(
    shard: &Shard<E>,
    reader: &Reader,
    until: Instant,
    spec: &ReadSpec,
    bytes_max: usize,
) -> Option<ReadPart> {
    if shard.env().now() >= until {
        return None;
    }
    let _place =
        in_time(shard, Some(until), shard.0.queues.enter(reader.tenant, Work::Oversized)).await?;
    // A crowd that the memory refuses must not have the batch read for each of its members.
    let bytes = shard.0.partitions.opened(spec.id)?.log().batch_bytes(spec.from).await;
    if bytes.is_some_and(|bytes| bytes > bytes_max && !reader.account.fetch_takes(bytes)) {
        shard.hit(Limit::RequestMemory, reader.tenant);
        return None;
    }
    let part = read_one(shard, None, spec, bytes_max, Some(reader)).await;
    shard.env().turn().await;
    Some(part)
}

/// Gives a batch that is longer than `bytes_max` only if `oversized_for` names who asks for it.
async fn read_one<E: NetEnv>(
    shard: &Shard<E>,
    watcher: Option<&Arc<Watcher<E>>>,
    spec: &ReadSpec,
    bytes_max: usize,
    oversized_for: Option<&Reader>,
) -> ReadPart {
    let partition = match shard.0.partitions.get(shard, spec.id).await {
        Ok(partition) if partition.is_leader() => partition,
        Ok(partition) if spec.route == Route::AnyReplica && partition.followed().is_some() => {
            partition
        }
        Ok(_) => return ReadPart::unavailable(Unavailable::NotLeader),
        Err(error) => return ReadPart::unavailable(error),
    };
    let (high_watermark, last_stable) =
        (partition.high_watermark(), partition.last_stable_offset());
    let log_start = partition.log().start();
    raise(&shard.metrics().partition_reads, 1);
    if let Some(watcher) = watcher {
        watcher.watch(shard, spec.id, Some(next_events(&partition, spec.isolation)));
        // Batches came while nobody watched, and the journal still lingers over them.
        if partition.log().end() > high_watermark {
            partition.log().hurry();
        }
    }
    let is_follower = !partition.is_leader();
    let answer = |read| match read {
        // A follower may be behind. Only the leader can tell a client that its offset is wrong.
        Ok(Found { diverging: Some(_), .. }) | Err(Fault::Read(ReadError::OutOfRange { .. }))
            if is_follower =>
        {
            ReadPart::unavailable(Unavailable::NotLeader)
        }
        read => ReadPart { high_watermark, last_stable, log_start, read },
    };
    if let Err(error) = partition.check_epoch(spec.leader_epoch) {
        return answer(Err(error.into()));
    }
    if let Some(epoch) = spec.last_fetched_epoch
        && let Some(end) = partition.end_of_epoch(epoch)
        && (end.epoch < epoch || end.end < spec.from)
    {
        let diverging = Some((end.epoch, end.end));
        return answer(Ok(Found { diverging, ..Found::default() }));
    }
    if let Route::Prefer(follower) = spec.route
        && partition.can_serve(follower, spec.from)
    {
        return answer(Ok(Found { preferred: Some(follower), ..Found::default() }));
    }
    if spec.from == partition.log().end() {
        return answer(Ok(Found::default()));
    }
    if let Some(span) = partition.span(spec.from, bytes_max, spec.isolation).await {
        let tail = partition.tail(span.next, bytes_max - span.piece.size(), spec.isolation);
        let mut found = Found::default();
        for Span { piece, next } in std::iter::once(span).chain(tail) {
            found.bytes += piece.size();
            found.next = Some(next);
            found.pieces.push(piece);
        }
        return answer(Ok(found));
    }
    let read = partition.read(spec.from, bytes_max, oversized_for.is_some(), spec.isolation).await;
    let chunk = match read {
        Ok(chunk) => chunk,
        Err(error) => {
            shard.0.partitions.on_error(shard, spec.id, &error);
            return answer(Err(error.into()));
        }
    };
    // No Fetch has reserved memory for such a batch. Without memory its client has to ask again.
    let held = match oversized_for.filter(|_| chunk.bytes > bytes_max) {
        Some(reader) if !reader.account.fetch_takes(chunk.bytes) => {
            shard.hit(Limit::RequestMemory, reader.tenant);
            return answer(Ok(Found::default()));
        }
        reader => reader.map(|reader| reader.account.hold(chunk.bytes)),
    };
    let aborted = match spec.isolation {
        Isolation::Uncommitted => Vec::new(),
        Isolation::Committed => match partition.aborted(&chunk).await {
            Ok(Some(aborted)) => aborted,
            Ok(None) => return answer(Ok(Found::default())),
            Err(error) => {
                shard.0.partitions.on_error(shard, spec.id, &error);
                return answer(Err(error.into()));
            }
        },
    };
    let pieces = chunk.slices.into_iter().map(Piece::Memory).collect();
    let next = (chunk.bytes > 0).then_some(chunk.next);
    answer(Ok(Found { next, pieces, bytes: chunk.bytes, aborted, held, ..Found::default() }))
}

/// The next changes of a partition that a consumer can see.
fn next_events<E: NetEnv>(partition: &Partition<E>, isolation: Isolation) -> Events {
    let growth =
        |isolation| (partition.watch_for(isolation), partition.bound(isolation).value() + 1);
    let deletion = (partition.deletions(), partition.deletions().value() + 1);
    // Records of an open transaction change only the high watermark in the response.
    let lazy = (isolation == Isolation::Committed).then(|| growth(Isolation::Uncommitted));
    Events { urgent: [growth(isolation), deletion], lazy }
}

impl ReadPart {
    /// The end of what the client may see.
    pub(crate) fn end(&self, isolation: Isolation) -> Offset {
        match isolation {
            Isolation::Uncommitted => self.high_watermark,
            Isolation::Committed => self.last_stable,
        }
    }

    /// The length of its batches.
    pub(crate) fn bytes(&self) -> usize {
        self.read.as_ref().map_or(0, |found| found.bytes)
    }

    /// Whether nothing was read, although there are records that the client may see.
    fn has_more(&self, spec: &ReadSpec) -> bool {
        spec.from < self.end(spec.isolation)
            && matches!(self.read, Ok(Found { bytes: 0, diverging: None, preferred: None, .. }))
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

/// Waits until one of the partitions has more than was seen, or the time is up, or the shard
/// stops. A partition that ends meanwhile counts as grown: reading it tells why.
pub async fn grew<E: NetEnv>(shard: &Shard<E>, growth: &Growth) {
    let mut watches = vec![(shard.0.phase.stopping.clone(), 1)];
    for &(id, seen) in &growth.partitions {
        match shard.0.partitions.opened(id) {
            Some(partition) => {
                // Batches came while this consumer was away, and the journal still lingers over them.
                if partition.log().end() > partition.high_watermark() {
                    partition.log().hurry();
                }
                watches.push((partition.watch_for(growth.isolation), seen.value() + 1))
            }
            None => return,
        }
    }
    let until = shard.env().now().after(growth.wait_max);
    future::or(wait::any(&watches), shard.env().sleep_until(until)).await;
}
