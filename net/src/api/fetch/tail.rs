//! A consumer's view of its partitions, which its connection keeps from one Fetch to the next.
//!
//! Each read leaves the partition's offsets here and arms the connection's [`ReadySet`]. Until that names
//! the partition, a Fetch at its end needs no read and no call to its shard. This works without a fetch
//! session, which librdkafka does not use.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use engine::ids::{LeaderEpoch, Offset, TopicPartition};
use engine::time::Instant;
use replication::Isolation;

use crate::broker::read::{self, Found, ReadPart, ReadSpec, Reader};
use crate::broker::ready_set::{RESCAN_EVERY, ReadySet, Urgency, Watcher};
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::wire::ErrorCode;

/// About the memory for one watched partition, in bytes: its offsets, its futures and their wakers.
pub(super) const WATCH_BYTES: usize = 640;
/// Most partitions that a shard's connections watch between two requests: 16 MiB. The others begin each
/// Fetch with a read of all their partitions.
const KEPT_MAX: usize = (16 << 20) / WATCH_BYTES;

/// The partitions of one Fetch. A *position* is an index into `specs`.
pub(super) struct Targets {
    /// In the order in which the byte limit is spent.
    pub specs: Vec<Result<ReadSpec, ErrorCode>>,
    /// The positions without an error, sorted by partition. A request may name one twice.
    by_id: Vec<(TopicPartition, usize)>,
}

/// Results of reads, by rising position.
pub(super) type Reads = Vec<(usize, ReadPart)>;

impl Targets {
    pub fn new(specs: Vec<Result<ReadSpec, ErrorCode>>) -> Targets {
        let found = specs.iter().enumerate().filter_map(|(at, spec)| Some((spec.ok()?.id, at)));
        let mut by_id: Vec<_> = found.collect();
        by_id.sort_unstable();
        Targets { specs, by_id }
    }

    /// How many have no error.
    pub fn readable(&self) -> usize {
        self.by_id.len()
    }

    pub fn spec(&self, at: usize) -> &ReadSpec {
        self.specs[at].as_ref().expect("only positions without an error are read")
    }

    /// The positions of these partitions together with `others`, rising and each once.
    pub fn positions(&self, ids: &[TopicPartition], others: Vec<usize>) -> Vec<usize> {
        let mut all = others;
        for id in ids {
            let from = &self.by_id[self.by_id.partition_point(|(known, _)| known < id)..];
            all.extend(from.iter().take_while(|(known, _)| known == id).map(|(_, at)| *at));
        }
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Reads and watches positions that `shard` owns.
    pub async fn read<E: NetEnv>(
        &self,
        shard: &Shard<E>,
        watcher: &Arc<Watcher<E>>,
        reader: &Reader,
        positions: Vec<usize>,
        bytes_max: usize,
    ) -> Reads {
        let specs: Vec<_> = positions.iter().map(|&at| *self.spec(at)).collect();
        let parts = read::read_and_watch(shard, Some(watcher), reader, &specs, bytes_max).await;
        positions.into_iter().zip(parts).collect()
    }
}

/// The view, for one isolation level and one image of the cluster.
pub(super) struct Tail<E: NetEnv> {
    shard: Shard<E>,
    pub ready_set: ReadySet<E>,
    isolation: Isolation,
    image: Offset,
    expires_at: Instant,
    seen: BTreeMap<TopicPartition, Seen>,
}

/// A partition at its last read.
struct Seen {
    high_watermark: Offset,
    last_stable: Offset,
    log_start: Offset,
    /// The client's epoch, which the partition has checked.
    leader_epoch: Option<LeaderEpoch>,
    /// A read from here would find nothing. `None`: the partition has changed since, or has failed.
    end: Option<Offset>,
}

impl<E: NetEnv> Tail<E> {
    pub fn new(shard: &Shard<E>, isolation: Isolation) -> Tail<E> {
        Tail {
            shard: shard.clone(),
            ready_set: ReadySet::new(shard),
            isolation,
            image: shard.image().offset(),
            expires_at: shard.env().now().after(RESCAN_EVERY),
            seen: BTreeMap::new(),
        }
    }

    /// Whether it may still be used. A new image may change leaders and rights.
    pub fn is_current(&self, isolation: Isolation, now: Instant) -> bool {
        self.isolation == isolation
            && now < self.expires_at
            && self.image == self.shard.image().offset()
    }

    /// The positions that a new request has to read, besides those of the ready set.
    pub fn unseen(&self, targets: &Targets) -> Vec<usize> {
        let is_idle = |spec: &ReadSpec| {
            let is_same =
                |seen: &Seen| seen.end == Some(spec.from) && seen.leader_epoch == spec.leader_epoch;
            spec.last_fetched_epoch.is_none() && self.seen.get(&spec.id).is_some_and(is_same)
        };
        targets.by_id.iter().map(|(_, at)| *at).filter(|&at| !is_idle(targets.spec(at))).collect()
    }

    /// Records that these partitions have left the ready set.
    pub fn on_changed(&mut self, ids: &[TopicPartition]) {
        for id in ids {
            self.seen.entry(*id).and_modify(|seen| seen.end = None);
        }
    }

    /// Records the offsets that reads have found.
    pub fn on_read(&mut self, targets: &Targets, reads: &Reads) {
        for (at, part) in reads {
            let ReadSpec { id, leader_epoch, .. } = *targets.spec(*at);
            let ReadPart { high_watermark, last_stable, log_start, .. } = *part;
            let is_served = part.read.as_ref().is_ok_and(|found| found.preferred.is_none());
            let end = Some(part.end(self.isolation)).filter(|end| is_served && *end >= log_start);
            self.seen
                .insert(id, Seen { high_watermark, last_stable, log_start, leader_epoch, end });
        }
    }

    /// Reads the positions that are `due` or ready, with one call to each other shard that has some.
    pub async fn read(
        &mut self,
        targets: &Arc<Targets>,
        reader: &Reader,
        due: Vec<usize>,
        bytes_max: usize,
    ) -> Reads {
        let ready = self.ready_set.take(Urgency::Lazy);
        self.on_changed(&ready);
        let shard = &self.shard;
        let mut shares: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for at in targets.positions(&ready, due) {
            shares.entry(shard.owner(targets.spec(at).id)).or_default().push(at);
        }
        // The owners read at the same time, and the memory was reserved only once.
        let bytes_max = bytes_max / shares.len().max(1);
        let own = shares.remove(&shard.0.index).unwrap_or_default();
        let mut calls = Vec::new();
        for (owner, share) in shares {
            let (targets, watcher) = (targets.clone(), self.ready_set.watcher_on(owner));
            let reader = reader.clone();
            calls.push(shard.call(owner, async move |shard| {
                targets.read(shard, &watcher, &reader, share, bytes_max).await
            }));
        }
        let watcher = self.ready_set.watcher_on(shard.0.index);
        let mut reads = targets.read(shard, &watcher, reader, own, bytes_max).await;
        for call in calls {
            reads.extend(call.answer().await);
        }
        reads.sort_unstable_by_key(|(at, _)| *at);
        reads
    }

    /// The result for a partition that needed no read.
    pub fn idle(&self, id: TopicPartition) -> ReadPart {
        let Seen { high_watermark, last_stable, log_start, .. } = self.seen[&id];
        ReadPart { high_watermark, last_stable, log_start, read: Ok(Found::default()) }
    }
}

/// A connection's [`Tail`] between two requests.
pub(crate) struct KeptTail<E: NetEnv>(Cell<Option<Tail<E>>>);

/// The partitions in all of a shard's.
#[derive(Default)]
struct KeptCount(Cell<usize>);

impl<E: NetEnv> Default for KeptTail<E> {
    fn default() -> KeptTail<E> {
        KeptTail(Cell::new(None))
    }
}

impl<E: NetEnv> KeptTail<E> {
    pub(super) fn take(&self) -> Option<Tail<E>> {
        let tail = self.0.take()?;
        tail.shard.state::<KeptCount>().0.update(|count| count - tail.seen.len());
        Some(tail)
    }

    /// Keeps it for the next request, within [`KEPT_MAX`].
    pub(super) fn put(&self, tail: Tail<E>) {
        let count = &tail.shard.state::<KeptCount>().0;
        if count.get() + tail.seen.len() <= KEPT_MAX {
            count.update(|count| count + tail.seen.len());
            let earlier = self.0.replace(Some(tail));
            assert!(earlier.is_none(), "a connection finishes one Fetch at a time");
        }
    }
}

impl<E: NetEnv> Drop for KeptTail<E> {
    fn drop(&mut self) {
        self.take();
    }
}
