//! One round of a Fetch: the reads of the partitions that have changed, on the shards that own them.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::ids::TopicPartition;
use engine::prefetch::ROUND_ITEMS_MAX;
use engine::time::Instant;
use futures_lite::future::zip;

use super::view::Slots;
use crate::broker::admission::grants::{Demand, Grant, Grants};
use crate::broker::partitions::read;
use crate::broker::partitions::read::{OVERSIZED_WAIT_MAX, ReadSpec, Reader, Ready, SlotRead};
use crate::broker::routes::Use;
use crate::broker::shard::Shard;
use crate::broker::shard::ready_set::{ReadySet, Watcher};
use crate::env::NetEnv;
use crate::transport::budget::{Held, SMALL_BYTES};

pub(super) struct Round {
    /// By rising rank.
    pub reads: Vec<SlotRead>,
    /// The bytes that it may read.
    pub room: usize,
    /// Their memory, until the connection's task has the result.
    pub held: Held,
}

/// The partitions of another shard that have ended a wait, and its read of them.
pub(super) type Relayed = (Vec<Ready>, Option<Round>);

impl Round {
    /// Reads from the caches, with one call to each other shard that owns a partition.
    pub(super) async fn read_cached<E: NetEnv>(
        &mut self,
        shard: &Shard<E>,
        ready_set: &ReadySet<E>,
    ) {
        let lease = shard.routes.lease(Use::Read, self.reads.iter().map(|it| it.spec.id)).await;
        let mut shares: BTreeMap<usize, Vec<SlotRead>> = BTreeMap::new();
        if shard.count > 1 {
            for read in self.reads.extract_if(.., |it| !shard.owns(it.spec.id)) {
                shares.entry(shard.owner(read.spec.id)).or_default().push(read);
            }
        }
        // The owners read at the same time, and the memory was reserved only once.
        let bytes_max = self.room / (shares.len() + usize::from(!self.reads.is_empty())).max(1);
        let mut calls = Vec::new();
        for (owner, mut share) in shares {
            let (watcher, lease) = (ready_set.watcher_on(owner).clone(), lease.clone());
            calls.push(shard.call(owner, async move |shard| {
                let _lease = lease;
                watcher.read_cached(shard, &mut share, bytes_max).await;
                share
            }));
        }
        if !self.reads.is_empty() {
            let watcher = ready_set.watcher_on(shard.index);
            watcher.read_cached(shard, &mut self.reads, bytes_max).await;
        }
        if !calls.is_empty() {
            for call in calls {
                self.reads.extend(call.answer().await);
            }
            self.reads.sort_unstable_by_key(|read| read.rank);
        }
    }

    /// The first partition with records that the caches have left out.
    pub(super) fn first_uncached(&self) -> Option<TopicPartition> {
        let is_uncached = |it: Demand| it.bytes == 0 && it.has_more;
        self.reads.iter().find(|read| is_uncached(read.demand())).map(|read| read.spec.id)
    }

    /// Reads all such partitions, as far as they get [`Grants`].
    pub(super) async fn read_granted<E: NetEnv>(&mut self, shard: &Shard<E>, reader: &Reader) {
        type Granted = (ReadSpec, usize, Option<Instant>, Reader);
        let read = async |shard: &Shard<E>, all: Vec<Granted>| {
            let each = async |some: &[Granted]| {
                let (mut parts, own) = (Vec::with_capacity(some.len()), shard.partitions());
                for round in some.chunks(ROUND_ITEMS_MAX) {
                    own.prefetch(round.iter().map(|(spec, ..)| (spec.id, 0)));
                    for (spec, bytes_max, until, reader) in round {
                        parts.push(read::read_granted(own, reader, spec, *bytes_max, *until).await);
                    }
                }
                parts
            };
            // Two at a time: the device reads for one while the shard checks the other.
            let (first, second) = all.split_at(all.len().div_ceil(2));
            let (mut parts, more) = Box::pin(zip(each(first), each(second))).await;
            parts.extend(more);
            parts
        };
        self.held.resize(self.room);
        let (mut grants, until) =
            (Grants::new(self.room), shard.env().now().after(OVERSIZED_WAIT_MAX));
        while let granted @ [_, ..] = grants.next(self.reads.len(), |at| self.reads[at].demand()) {
            let item = |&Grant { at, bytes, is_first }: &Grant| {
                (self.reads[at].spec, bytes, is_first.then_some(until), reader.clone())
            };
            let items = granted.iter().map(item).collect();
            let parts = shard.scatter_for(Use::Scan, items, |it| it.0.id, read).await;
            granted.iter().zip(parts).for_each(|(grant, part)| self.reads[grant.at].part = part);
        }
    }

    /// Keeps batches in the order of the reads, and leaves the excess for the next request. The first ones always
    /// fit. Returns the bytes that are kept.
    pub(super) fn keep_within_room(&mut self) -> usize {
        let mut total = 0;
        for found in self.reads.iter_mut().filter_map(|it| it.part.read.as_mut().ok()) {
            if total > 0 && total + found.bytes > self.room {
                found.pieces.clear();
                (found.bytes, found.next) = (0, None);
            }
            total += found.bytes;
        }
        total
    }
}

/// The read for another shard to run when its partitions end the wait. Without `slots`, while memory is short,
/// or if one is moving, that shard only names them.
pub(super) fn relayed<E: NetEnv>(
    slots: Option<Arc<Slots>>,
    reader: Reader,
    bytes_max: usize,
) -> impl AsyncFnOnce(&Shard<E>, &Arc<Watcher<E>>, Vec<Ready>) -> Relayed + Send {
    async move |shard: &Shard<E>, watcher: &Arc<Watcher<E>>, ready: Vec<Ready>| {
        let room = reader.account.fetch_bytes_max();
        let Some(slots) = slots.filter(|_| room > SMALL_BYTES) else { return (ready, None) };
        let mut reads = Vec::from_iter(ready.iter().filter_map(|it| slots.read(it.slot)));
        drop(slots);
        reads.sort_unstable_by_key(|read| read.rank);
        reads.dedup_by_key(|read| read.slot);
        let ids = reads.iter().map(|read| read.spec.id);
        let Some(_lease) = shard.routes.try_lease((Use::Read, shard.index), ids) else {
            return (ready, None);
        };
        let room = room.min(bytes_max);
        let mut held = reader.account.hold(room);
        watcher.read_cached(shard, &mut reads, room).await;
        held.resize(reads.iter().map(|read| read.part.bytes()).sum());
        (ready, Some(Round { reads, room, held }))
    }
}
