//! A log's side of the [route](crate::iosched) of its device: whether the log is thick, and so bypasses the journals while
//! the device is the limit.
//!
//! A log may change its way with any batch. [`Progress`](crate::progress) keeps that safe in both directions:
//!
//! * **To its segments.** The writer goes in order, so the flush of a batch covers the journaled ones before it. Their
//!   entries stay, and a replay writes only the bytes that the segment should have anyway.
//! * **Back to the journal.** The synced journal takes a batch only once all earlier ones are in their file, and it counts
//!   as synced only when those are flushed. The buffered journal takes all batches that are not written yet.

use super::{Durability, Inner, State};
use crate::env::Env;
use crate::ids::Offset;
use crate::iosched::Route;
use crate::journal::Kind;
use crate::mutants::{StoreMutant, is_active};

/// The mean of the waiting bytes follows about so many appends.
const MEAN_APPENDS: u64 = 4;

/// The way of a log's newest batch.
#[derive(Clone, Copy, Default)]
pub(crate) struct Lane {
    /// The mean of the bytes that a new batch finds waiting for the device, its own included.
    waiting_bytes: u64,
    /// The batch bypasses both journals.
    pub bypasses: bool,
    /// Its base offset.
    pub last_batch: Offset,
}

impl<E: Env> Inner<E> {
    /// Chooses the way of the next `len` bytes, and returns whether the synced journal may take them.
    pub(super) fn choose_lane(&self, state: &mut State<E>, len: usize) -> bool {
        let needs_sync = state.required() == Durability::Synced;
        let progress = &state.progress;
        let queued = if needs_sync { progress.unsynced_bytes() } else { progress.queued_bytes() };
        let mean = state.queue.lane.waiting_bytes;
        let waiting_bytes = (mean * (MEAN_APPENDS - 1) + queued + len as u64) / MEAN_APPENDS;
        let meter = &self.write_path.meter;
        let bypasses = meter.route().bypasses(waiting_bytes);
        meter.count(|it| it.bytes += len as u64);
        if bypasses && is_active(StoreMutant::LeaveJournalEarly) {
            self.registration.is_settled.set(true);
        }
        state.queue.lane = Lane { waiting_bytes, bypasses, last_batch: state.end() };
        needs_sync && !bypasses && !self.is_bulk(state, len)
    }

    /// Counts bytes that a journal has taken.
    pub(super) fn count_journaled(&self, state: &State<E>, kind: Kind, len: u64) {
        self.write_path.meter.count(|it| {
            match kind {
                Kind::Synced => it.journaled += len,
                Kind::Buffered => it.buffered += len,
            }
            if Route::SEGMENTS.bypasses(state.queue.lane.waiting_bytes) {
                it.avoidable += len;
            }
        });
    }
}
