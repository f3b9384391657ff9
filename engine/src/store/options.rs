//! The settings of a store, and the sizes that follow from them.

use std::sync::Arc;
use std::time::Duration;

use crate::env::{BLOCK_ALIGN, Space};
use crate::journal::{Limits, PARTS_MIN, Sizes};
use crate::log::{Bounds, Volume, WriteBehind};
use crate::meter::Routing;
use crate::usage::Usage;

/// The journals of a directory take at most this part of its volume, unless that leaves them too few parts.
const VOLUME_SHARE: u64 = 16;
/// A store chooses the size of its journal's parts between these two. The smaller holds the largest usual batch.
const PART_BYTES_MIN: u64 = 2 << 20;
const PART_BYTES_MAX: u64 = 8 << 20;
/// How long a quiet log defers its write. Each write costs about as much processor time as a request.
const WRITE_DELAY: Duration = Duration::from_secs(2);

/// How segments are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum IoMode {
    /// By direct I/O, except on file systems that lack it or gain nothing by it: tmpfs and ZFS.
    #[default]
    Direct,
    /// Through the page cache.
    Buffered,
}

/// The settings of a [`Store`](super::Store).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StoreOptions {
    /// How segments are written.
    pub io_mode: IoMode,
    /// Bytes of memory that this store's cache grows to.
    pub cache_bytes: usize,
    /// Bytes that the journals of all shards in the directory grow to. A crash recovery reads as many.
    pub journal_bytes: u64,
    /// This store's number, and the number of stores that share the directory.
    pub shard: (usize, usize),
    /// The facts about the volume. Stores that share a directory share them.
    pub volume: Arc<Volume>,
    /// The limits of its journal.
    pub journal: Limits,
    /// The limits of its logs.
    pub bounds: Bounds,
    /// When its logs write their segments.
    pub write_behind: WriteBehind,
    /// How it chooses between its journal and its segments.
    pub routing: Routing,
    /// Its first share, if that [changes](super::Store::set_share). The other options are then the most that it gets.
    pub share: Option<Share>,
    /// The replay fails and keeps the journal while the newest segment of a named log is missing. For logs without replicas.
    pub awaits_lost_segments: bool,
}

/// The limits of a store while some of its directory's stores divide them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// The number of those stores.
    pub stores: usize,
    /// Takes the place of [`StoreOptions::cache_bytes`].
    pub cache_bytes: usize,
    /// Takes the place of [`Limits::waiting_bytes_max`].
    pub waiting_bytes_max: usize,
    /// Lowers [`Bounds::old_files_max`].
    pub old_files_max: usize,
    /// Lowers [`Bounds::written_files_max`].
    pub written_files_max: usize,
    /// It has no log, so it keeps no memory and no part of a journal.
    pub is_parked: bool,
}

impl Default for StoreOptions {
    fn default() -> StoreOptions {
        StoreOptions {
            io_mode: IoMode::default(),
            cache_bytes: 256 << 20,
            journal_bytes: 1 << 30,
            shard: (0, 1),
            volume: Arc::default(),
            journal: Limits::default(),
            bounds: Bounds::default(),
            write_behind: WriteBehind { delay: WRITE_DELAY, ..WriteBehind::default() },
            routing: Routing::default(),
            share: None,
            awaits_lost_segments: false,
        }
    }
}

impl StoreOptions {
    /// The journal's settings on a volume with this space.
    pub(super) fn sized(&self, space: Space, usage: &Arc<Usage>) -> (Limits, Sizes) {
        let all = self.journals_bytes(space);
        // The parts suit the largest share that it can get.
        let (index, count) = self.shard;
        let stores = self.share.map_or(count, |_| (index + 1).next_power_of_two().min(count));
        let part_bytes = (all / stores as u64 / 32).clamp(PART_BYTES_MIN, PART_BYTES_MAX);
        let part_bytes = self.journal.part_bytes.min(part_bytes - part_bytes % BLOCK_ALIGN as u64);
        let parts_max = parts_max(all / count as u64, part_bytes);
        let is_direct = self.io_mode == IoMode::Direct;
        (
            Limits { part_bytes, ..self.journal },
            Sizes { parts_max, is_direct, usage: usage.clone() },
        )
    }

    /// The bytes of all journals on a volume with this space.
    pub(super) fn journals_bytes(&self, space: Space) -> u64 {
        let of_volume = Some(space.total_bytes / VOLUME_SHARE).filter(|bytes| *bytes > 0);
        self.journal_bytes.min(of_volume.unwrap_or(u64::MAX))
    }
}

/// The most parts of a journal of so many `bytes`, by kind. The buffered one holds batches for long only where nothing is synced.
pub(super) fn parts_max(bytes: u64, part_bytes: u64) -> [usize; 2] {
    [bytes / 4 * 3, bytes / 4].map(|it| ((it / part_bytes) as usize).max(PARTS_MIN))
}

#[test]
fn the_shards_divide_the_bound_of_a_device() {
    let journals = |shards: usize, total_bytes: u64| {
        let space = Space { total_bytes, usable_bytes: 0, total_files: 0, usable_files: 0 };
        let options = StoreOptions { shard: (0, shards), ..StoreOptions::default() };
        let (limits, sizes) = options.sized(space, &Arc::default());
        (shards * sizes.parts_max.iter().sum::<usize>()) as u64 * limits.part_bytes
    };
    assert_eq!([1, 4, 32].map(|shards| journals(shards, 1 << 40)), [1 << 30; 3]);
    assert_eq!(journals(1, 1 << 30), 64 << 20);
}
