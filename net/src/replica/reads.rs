//! The reads for one response to a follower, on the shards that own the partitions: first from the caches, and then
//! by [grants](crate::broker::admission::grants). Each partition that is read is watched from where its read has ended.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::env::Piece;
use engine::histogram::raise;
use engine::ids::{BrokerId, Offset, TopicPartition};
use engine::log::{Limit, ReaderId};
use engine::prefetch::ROUND_ITEMS_MAX;
use engine::wait::Watch;
use replication::messages::FetchFault;
use replication::stream::{Head, Read};
use replication::{Isolation, Partition};

use crate::broker::admission::grants::{Demand, Grant, Grants};
use crate::broker::partitions::read::{Events, Pieces, Ready};
use crate::broker::partitions::throttle;
use crate::broker::routes::{Lease, Use};
use crate::broker::shard::Shard;
use crate::broker::shard::ready_set::{ReadySet, Watcher, Watches};
use crate::env::NetEnv;

/// The follower, and about how many bytes it takes.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub replica: BrokerId,
    pub bytes_max: usize,
    pub partition_bytes_max: usize,
}

/// The batches of one partition, if it has any.
pub(super) struct Batches {
    pub pieces: Pieces,
    /// The offset after them.
    pub next: Offset,
    pub head: Head,
    /// The log goes on behind them.
    has_more: bool,
}

impl Batches {
    pub(super) fn bytes(&self) -> usize {
        self.pieces.iter().map(Piece::size).sum()
    }
}

pub(super) type ReadOne = Result<Batches, FetchFault>;

/// A read and its result. `None`: it has batches, and needs a grant.
type Found = (Read, Option<ReadOne>);

/// Reads in this order until the limit is spent. The partitions without a result come first in the next response.
pub(super) async fn read_all<E: NetEnv>(
    shard: &Shard<E>,
    ready_set: &ReadySet<E>,
    limits: Limits,
    reads: Vec<Read>,
) -> Vec<Found> {
    let lease = shard.routes.lease(Use::Read, reads.iter().map(|read| read.id)).await;
    let mut found = match reads.iter().all(|read| shard.owns(read.id)) {
        true => read_cached(shard, ready_set.watcher_on(shard.index), limits, reads).await,
        false => Box::pin(read_caches(shard, ready_set, limits, reads, &lease)).await,
    };
    if found.iter().any(|(_, one)| one.is_none()) {
        drop(lease);
        Box::pin(read_granted(shard, ready_set, limits, &mut found)).await;
    }
    found
}

/// [`read_cached`] on several shards, each with its share of the limit.
async fn read_caches<E: NetEnv>(
    shard: &Shard<E>,
    ready_set: &ReadySet<E>,
    limits: Limits,
    reads: Vec<Read>,
    lease: &Lease,
) -> Vec<Found> {
    let mut shares = BTreeMap::<usize, Vec<Read>>::new();
    reads.iter().for_each(|read| shares.entry(shard.owner(read.id)).or_default().push(*read));
    let limits = Limits { bytes_max: limits.bytes_max / shares.len(), ..limits };
    let own = shares.remove(&shard.index).unwrap_or_default();
    let calls = Vec::from_iter(shares.into_iter().map(|(owner, share)| {
        let (watcher, lease) = (ready_set.watcher_on(owner).clone(), lease.clone());
        let read = async move |shard: &Shard<E>| {
            let _lease = lease;
            read_cached(shard, &watcher, limits, share).await
        };
        (owner, shard.call(owner, read))
    }));
    let own = read_cached(shard, ready_set.watcher_on(shard.index), limits, own).await;
    let mut answers = BTreeMap::from([(shard.index, own.into_iter())]);
    for (owner, call) in calls {
        answers.insert(owner, call.answer().await.into_iter());
    }
    reads.iter().filter_map(|read| answers.get_mut(&shard.owner(read.id))?.next()).collect()
}

async fn read_cached<E: NetEnv>(
    shard: &Shard<E>,
    watcher: &Arc<Watcher<E>>,
    limits: Limits,
    reads: Vec<Read>,
) -> Vec<Found> {
    let (watches, mut left, mut all) =
        (watcher.on(shard), limits.bytes_max, Vec::with_capacity(reads.len()));
    for round in reads.chunks(ROUND_ITEMS_MAX) {
        shard.partitions().prefetch(round.iter().map(|read| (read.id, 0)));
        for read in round {
            let found = begin(shard, limits.replica, read).map(|(partition, allowed)| {
                let (log, mut pieces, mut next) = (partition.log(), Pieces::new(), read.from);
                log.expect_reader(ReaderId(limits.replica.0.unsigned_abs().into()), read.from);
                if allowed > 0 && read.from != log.end() {
                    let bytes_max = left.min(limits.partition_bytes_max).min(allowed);
                    let limit = Limit { bytes_max, bound: log.end(), at_least_one: false };
                    let take = |slice| pieces.push(Piece::Memory(slice));
                    next = log.read_cached(read.from, limit, take).filter(|it| *it > read.from)?;
                }
                let batches =
                    end(shard, &watches, limits.replica, (&partition, read.id), pieces, next);
                left = left.saturating_sub(batches.bytes());
                Some(batches)
            });
            all.push((*read, found.transpose()));
        }
        shard.env().maybe_yield().await;
    }
    all
}

async fn read_granted<E: NetEnv>(
    shard: &Shard<E>,
    ready_set: &ReadySet<E>,
    limits: Limits,
    found: &mut [Found],
) {
    let read = async |shard: &Shard<E>, all: Vec<(Read, Limits, Arc<Watcher<E>>)>| {
        let mut results = Vec::with_capacity(all.len());
        for (read, limits, watcher) in all {
            results.push(read_anywhere(shard, &watcher, limits, &read).await);
            shard.env().maybe_yield().await;
        }
        results
    };
    let demand = |(_, one): &Found| {
        let batches = one.as_ref().and_then(|it| it.as_ref().ok());
        let bytes = batches.map_or(0, Batches::bytes);
        // A throttled partition has no batches, and gets no grant.
        let has_more = one.is_none() || batches.is_some_and(|it| it.has_more && bytes > 0);
        Demand { bytes, has_more, bytes_max: limits.partition_bytes_max }
    };
    let mut grants = Grants::new(limits.bytes_max);
    while let granted @ [_, ..] = grants.next(found.len(), |at| demand(&found[at])) {
        let ids = granted.iter().map(|grant| found[grant.at].0.id);
        // This waits for a move, so that the watchers are those of the shards that read.
        drop(shard.routes.lease(Use::Read, ids).await);
        let item = |&Grant { at, bytes, .. }: &Grant| {
            let watcher = ready_set.watcher_on(shard.owner(found[at].0.id)).clone();
            (found[at].0, Limits { bytes_max: bytes.max(1), ..limits }, watcher)
        };
        let items = granted.iter().map(item).collect();
        let results = shard.scatter_for(Use::Read, items, |it| it.0.id, read).await;
        granted.iter().zip(results).for_each(|(grant, one)| found[grant.at].1 = Some(one));
    }
}

/// Reads at least one batch, unless the follower is throttled.
async fn read_anywhere<E: NetEnv>(
    shard: &Shard<E>,
    watcher: &Arc<Watcher<E>>,
    Limits { replica, bytes_max, .. }: Limits,
    read: &Read,
) -> ReadOne {
    let (partition, allowed) = begin(shard, replica, read)?;
    let (from, bytes_max) = (read.from, bytes_max.min(allowed));
    // Only a replica that catches up gets a span: batches above the high watermark may be truncated.
    let (pieces, next) = match partition.span(from, bytes_max, Isolation::Uncommitted).await {
        Some(span) => (Pieces::from_iter([span.piece]), span.next),
        None if bytes_max == 0 => (Pieces::new(), from),
        None => {
            let chunk =
                partition.replica_read(replica, read.leader_epoch, from, bytes_max, true).await;
            chunk.map(|it| (it.slices.into_iter().map(Piece::Memory).collect(), it.next))?
        }
    };
    Ok(end(shard, &watcher.on(shard), replica, (&partition, read.id), pieces, next))
}

/// The partition if the follower may read it, and the bytes that its throttle allows.
fn begin<E: NetEnv>(
    shard: &Shard<E>,
    replica: BrokerId,
    read: &Read,
) -> Result<(Partition<E>, usize), FetchFault> {
    // One that is closed was deleted: nothing will come of waiting for it.
    let partition = shard.opened(read.id).filter(|it| it.log().is_open());
    let partition = partition.ok_or(FetchFault::NotLeader)?;
    partition.may_show(replica, read.leader_epoch)?;
    raise(&shard.metrics().partition_reads, 1);
    let allowed = throttle::allowed(shard, &partition, read.id, replica);
    Ok((partition, allowed))
}

/// Charges the batches to the throttle, and watches for the partition's next change.
fn end<E: NetEnv>(
    shard: &Shard<E>,
    watches: &Watches<'_, E>,
    replica: BrokerId,
    (partition, id): (&Partition<E>, TopicPartition),
    pieces: Pieces,
    next: Offset,
) -> Batches {
    let batches =
        Batches { pieces, next, head: partition.head(), has_more: next < partition.log().end() };
    if !batches.pieces.is_empty() {
        throttle::spend(shard, partition, id, replica, batches.bytes());
        shard.partitions().work.on_step(id, batches.bytes());
    }
    let after = |watch: Watch| {
        let next = watch.value() + 1;
        (watch, next)
    };
    let events = match throttle::wait(shard, partition, id, replica) {
        Some(refilled) => Events { urgent: [after(refilled.clone()), after(refilled)], lazy: None },
        None => Events {
            urgent: [(partition.growth(), next.value() + 1), after(partition.deletions())],
            lazy: Some((partition.watch(), batches.head.high_watermark.value() + 1)),
        },
    };
    watches.arm(Ready { id, slot: 0 }, events);
    batches
}
