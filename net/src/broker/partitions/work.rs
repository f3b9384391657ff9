//! Estimates which partitions keep a shard busy. Only the proportions count: the shard's load is measured.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use engine::ids::TopicPartition;

use crate::id_map::IdMap;

/// An append, a read or a coordinator's request costs as much as so many bytes.
const STEP_BYTES: u64 = 8 << 10;
/// A decompressed byte costs as much as so many that are only checked and copied.
const INFLATED_WEIGHT: u64 = 4;

/// The work of one shard since it was last asked.
#[derive(Default)]
pub(crate) struct Work {
    /// `None` until it is asked for the first time.
    bytes: RefCell<Option<IdMap<u64>>>,
    /// The processor time of other threads on its batches, over all time. Each shard has its own turns there.
    pub aside: Cell<Duration>,
}

impl Work {
    /// Counts one step over so many bytes.
    #[inline]
    pub(crate) fn on_step(&self, id: TopicPartition, bytes: usize) {
        self.add(id, STEP_BYTES + bytes as u64);
    }

    #[inline]
    pub(crate) fn on_inflated(&self, id: TopicPartition, bytes: u64) {
        if bytes > 0 {
            self.add(id, INFLATED_WEIGHT * bytes);
        }
    }

    fn add(&self, id: TopicPartition, bytes: u64) {
        if let Some(all) = &mut *self.bytes.borrow_mut() {
            *all.entry(id).or_default() += bytes;
        }
    }

    /// The partitions with at least this part of the work, each with its part. The count begins anew.
    pub(crate) fn take_parts(&self, least: f64) -> Vec<(TopicPartition, f64)> {
        let mut bytes = self.bytes.borrow_mut();
        let all = bytes.get_or_insert_default();
        let total = all.values().sum::<u64>() as f64;
        let parts = all.drain().map(|(id, bytes)| (id, bytes as f64 / total));
        parts.filter(|(_, part)| *part >= least).collect()
    }
}
