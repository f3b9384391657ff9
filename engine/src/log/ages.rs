//! The ages of batches by the monotonic clock: which are too old for their producers to retry them, and which have
//! been stored for longer than the retention, whatever the wall clock says.
//!
//! A replica that catches up copies hours of batches in seconds. If it took all their producers for active, it could
//! evict none of them, and would admit no new one. Timestamps do not tell, because clients choose them. So a leader
//! notes where its log ended a while ago, and tells its followers.

use std::time::Duration;

use super::Log;
use crate::env::Env;
use crate::ids::Offset;
use crate::producers::RETRY_MS;
use crate::time::{Instant, Timestamp};

/// Earlier ends of a log. A restart forgets them.
#[derive(Default)]
pub(crate) struct Ages {
    /// See [`Log::aged`].
    pub aged: Offset,
    /// The next value of that, and when the log ended there.
    sample: Option<(Offset, Instant)>,
    /// Two earlier ends for [`Ages::stored_for`], each with its time; the older one first.
    stored: [Option<(Offset, Instant)>; 2],
}

impl Ages {
    /// The log ends at `end`.
    pub(crate) fn note(&mut self, end: Offset, now: Instant) {
        let (then, at) = *self.sample.get_or_insert((end, now));
        if now.since(at) >= Duration::from_millis(RETRY_MS) {
            (self.aged, self.sample) = (self.aged.max(then), Some((end, now)));
        }
    }

    /// An offset below which all batches have been in the log for longer than `period`. The log ends at `end`.
    /// With regular calls, a batch is below it after two periods.
    pub(crate) fn stored_for(&mut self, period: Duration, end: Offset, now: Instant) -> Offset {
        let is_old = |&(_, at): &(Offset, Instant)| now.since(at) > period;
        let [older, newer] = &mut self.stored;
        if newer.as_ref().is_none_or(is_old) {
            *older = newer.replace((end, now));
        }
        older.filter(is_old).map_or(Offset::ZERO, |(then, _)| then)
    }

    /// Other batches may come to the offsets from `end` on.
    pub(crate) fn truncate_to(&mut self, end: Offset) {
        self.aged = self.aged.min(end);
        self.sample = self.sample.map(|(then, at)| (then.min(end), at));
        for (then, _) in self.stored.iter_mut().flatten() {
            *then = end.min(*then);
        }
    }

    /// The latest time at which a leader may have taken the batch at this offset.
    pub(crate) fn time_of(&self, at: Offset, now: Timestamp) -> Timestamp {
        if at < self.aged { Timestamp(now.0.saturating_sub_unsigned(RETRY_MS)) } else { now }
    }
}

impl<E: Env> Log<E> {
    /// All batches below this offset are older than [`RETRY_MS`]. It advances in [`Log::maintain`].
    pub fn aged(&self) -> Offset {
        self.0.state.borrow().ages.aged
    }

    /// Runs `append` for batches of a leader whose [`Log::aged`] is given.
    pub fn with_aged<T>(&self, aged: Offset, append: impl FnOnce() -> T) -> T {
        let aged = aged.max(self.aged());
        self.0.state.borrow_mut().ages.aged = aged;
        let (appended, end) = (append(), self.end());
        self.0.state.borrow_mut().ages.truncate_to(end);
        appended
    }
}
