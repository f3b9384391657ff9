//! All that the journal knows of a log: [`Client`].

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::rc::{Rc, Weak};

use super::Kind;
use crate::prefetch;
use crate::progress::{Mark, Position};

/// A state of its batches that the journal needs a log to reach, before it gives up their entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    /// They survive the process without the buffered journal.
    Written,
    /// Their segments' files have them.
    Stored,
    /// They are durable there.
    Flushed,
}

/// A log that puts entries into the journal.
pub(crate) trait Client {
    /// The log's present end.
    fn mark(&self) -> Mark;

    /// Whether its batches up to a mark have reached a goal.
    fn has_reached(&self, goal: Goal, mark: Mark) -> bool;

    /// Begins to bring that about. The future says whether it did: a log gives up only if the device has failed, or
    /// it is not wanted any more.
    fn reach(&self, goal: Goal, mark: Mark) -> Pin<Box<dyn Future<Output = bool>>>;

    /// Its entries up to a mark are written to the journal of this kind.
    fn on_frame_written(&self, kind: Kind, mark: Mark);

    /// A flush of the whole volume has covered its stored batches up to a mark.
    fn on_volume_flushed(&self, mark: Mark);

    /// An entry of it will never be written.
    fn on_journal_failed(&self, error: &io::Error);

    /// Begins to load the memory that [`Client::on_frame_written`] touches, at depth 0 or 1.
    fn prefetch(&self, depth: usize);
}

/// A log's identity in the journal. It outlives the log while frames name it.
pub(crate) struct Registration {
    /// Its directory, from the data directory on.
    pub name: Rc<str>,
    pub(super) log: Weak<dyn Client>,
    log_bytes: usize,
    /// The log was closed, and its segments have everything.
    pub is_settled: Cell<bool>,
    /// No entry of the batches below this position would be replayed.
    pub forgotten: Cell<Position>,
    /// By [`Kind`]: the number of the newest frame that names it.
    pub(super) last_frame: [Cell<u64>; 2],
    /// By [`Kind`]: the first frame of the newest part that names it, and its index in that part's list.
    pub(super) listed: [Cell<(u64, usize)>; 2],
}

impl Registration {
    /// That of a log whose first entry will begin at `position`.
    pub(crate) fn new<C: Client + 'static>(
        name: Rc<str>,
        log: Weak<C>,
        position: Position,
    ) -> Self {
        let (is_settled, last_frame, listed) = Default::default();
        let (log_bytes, forgotten) = (size_of::<C>(), position.into());
        Registration { name, log, log_bytes, is_settled, forgotten, last_frame, listed }
    }

    /// Begins to load the log's own memory.
    pub(super) fn prefetch(&self) {
        prefetch::counted_bytes(self.log.as_ptr().cast(), self.log_bytes);
    }
}
