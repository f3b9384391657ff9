//! Stores the [`Extent`] of each log beside the [`inventory`], where it exposes an older copy of the log.
//!
//! Each topic has a file with a slot for each partition, at its index. A slot counts only while the inventory lists
//! the partition. It is exact after a clean stop. While the broker runs it lags, and no request waits for it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use engine::crc::crc32c;
use engine::env::{Env, File, Open, Unsynced};
use engine::ids::{LeaderEpoch, Offset, TopicId, TopicPartition};
use engine::log::recovery::Extent;
use engine::log::{Log, Shared};
use engine::wait::Semaphore;

use crate::broker::storage::inventory;

/// Divides a sector, so that a write tears no other slot.
const SLOT_BYTES: usize = 32;
/// The end, the sequence number and the epoch. Their checksum follows.
const BODY_BYTES: usize = 20;

/// After so many pauses a round also looks at the logs that have not changed.
pub(crate) const PAUSES_PER_FULL_ROUND: u32 = 60;
/// The pause between two rounds over a shard's changed logs.
pub(crate) const ROUND_PAUSE: Duration = Duration::from_secs(1);
/// Most writes between two pauses. They go to the page cache, and one topic's file is synced with each pause.
pub(crate) const WRITES_PER_PAUSE: usize = 32;

fn encode(extent: Extent) -> Vec<u8> {
    let mut slot = Vec::with_capacity(SLOT_BYTES);
    slot.extend(extent.end.value().to_le_bytes());
    slot.extend(extent.sequence.to_le_bytes());
    slot.extend(extent.epoch.0.to_le_bytes());
    slot.extend(crc32c(&slot).to_le_bytes());
    slot.resize(SLOT_BYTES, 0);
    slot
}

fn decode(slot: &[u8]) -> Option<Extent> {
    let (body, crc) = slot.split_at_checked(BODY_BYTES)?;
    let (end, rest) = body.split_first_chunk()?;
    let (sequence, epoch) = rest.split_first_chunk()?;
    let extent = Extent {
        end: Offset::from_wire(i64::from_le_bytes(*end))?,
        epoch: LeaderEpoch(i32::from_le_bytes(*epoch.first_chunk()?)),
        sequence: u64::from_le_bytes(*sequence),
    };
    crc.starts_with(&crc32c(body).to_le_bytes()).then_some(extent)
}

fn position(id: TopicPartition) -> u64 {
    u64::from(id.partition.0.unsigned_abs()) * SLOT_BYTES as u64
}

/// Makes the slots of a topic in the log directory `data` durable.
pub(super) async fn sync<E: Env>(
    env: &E,
    shared: &Shared<E>,
    data: &Path,
    topic: TopicId,
) -> io::Result<()> {
    let file = env.open_file(&inventory::extents_path(data, topic), Open::Write).await?;
    inventory::sync(env, shared, Unsynced::File(&file)).await
}

/// One shard's slots in one log directory, which is `data` in all methods.
#[derive(Default)]
pub(crate) struct Extents {
    /// The content of the slots that were read or written.
    stored: RefCell<BTreeMap<TopicPartition, Extent>>,
    /// The topics whose files have slots that are not durable.
    unsynced: RefCell<BTreeSet<TopicId>>,
    /// Held during a write in the background, which must not overtake a later one.
    pub background: Semaphore,
}

impl Extents {
    pub(crate) async fn read<E: Env>(
        &self,
        env: &E,
        data: &Path,
        id: TopicPartition,
    ) -> io::Result<Option<Extent>> {
        self.forget(id..=id);
        let file = match env.open_file(&inventory::extents_path(data, id.topic), Open::Read).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let extent = decode(&file.read_at(position(id), SLOT_BYTES).await?);
        self.stored.borrow_mut().extend(extent.map(|extent| (id, extent)));
        Ok(extent)
    }

    /// Empties the slot that an earlier copy of a partition has left, durably.
    pub(crate) async fn clear<E: Env>(
        &self,
        env: &E,
        data: &Path,
        id: TopicPartition,
    ) -> io::Result<()> {
        drop(self.background.take().await);
        if self.read(env, data, id).await?.is_some() {
            self.forget(id..=id);
            let file = env.open_file(&inventory::extents_path(data, id.topic), Open::Write).await?;
            file.write_synced(vec![0; SLOT_BYTES], position(id)).await?;
        }
        Ok(())
    }

    /// Frees the memory of partitions that have left.
    pub(crate) fn forget(&self, ids: RangeInclusive<TopicPartition>) {
        self.stored.borrow_mut().extract_if(ids, |_, _| true).for_each(drop);
    }

    /// Takes the content of a slot, for the shard that writes it from now on.
    pub(crate) fn take(&self, id: TopicPartition) -> Option<Extent> {
        self.stored.borrow_mut().remove(&id)
    }

    pub(crate) fn put(&self, id: TopicPartition, extent: Extent) {
        self.stored.borrow_mut().insert(id, extent);
    }

    /// The log's extent, if its slot has another.
    pub(crate) fn changed<E: Env>(&self, log: &Log<E>) -> Option<Extent> {
        log.extent().filter(|now| match self.stored.borrow().get(&log.identity()) {
            Some(stored) => stored.end != now.end || stored.epoch != now.epoch,
            None => now.end > Offset::ZERO,
        })
    }

    /// Up to so many topics whose files the caller has to [`sync`].
    pub(crate) fn take_unsynced(&self, count: usize) -> Vec<TopicId> {
        std::iter::from_fn(|| self.unsynced.borrow_mut().pop_first()).take(count).collect()
    }

    /// Brings a log's slot up to date, not yet durably. A new slot takes nothing of the volume's reserve.
    pub(crate) async fn write<E: Env>(&self, env: &E, data: &Path, log: &Log<E>) -> io::Result<()> {
        let id = log.identity();
        if self.changed(log).is_some() && !self.stored.borrow().contains_key(&id) {
            let space = env.space(data).await?;
            if space.usable_bytes < space.reserved_bytes() {
                return Err(io::ErrorKind::StorageFull.into());
            }
        }
        // The log of a deleted topic has no extent, so the topic's file is not created again.
        let Some(extent) = self.changed(log) else { return Ok(()) };
        let path = inventory::extents_path(data, id.topic);
        let file = inventory::open_or_create(env, &path, || !log.is_retired()).await?;
        file.write_at(encode(extent), position(id)).await?;
        self.unsynced.borrow_mut().insert(id.topic);
        if !log.is_retired() {
            self.stored.borrow_mut().insert(id, extent);
        }
        Ok(())
    }
}
