//! Which batches are too old for their producers to retry them.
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
}

impl Ages {
    /// The log ends at `end`.
    pub fn note(&mut self, end: Offset, now: Instant) {
        let (then, at) = *self.sample.get_or_insert((end, now));
        if now.since(at) >= Duration::from_millis(RETRY_MS) {
            *self = Ages { aged: self.aged.max(then), sample: Some((end, now)) };
        }
    }

    /// Other batches may come to the offsets from `end` on.
    pub fn truncate_to(&mut self, end: Offset) {
        self.aged = self.aged.min(end);
        self.sample = self.sample.map(|(then, at)| (then.min(end), at));
    }

    /// The latest time at which a leader may have taken the batch at this offset.
    pub fn time_of(&self, at: Offset, now: Timestamp) -> Timestamp {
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
