//! The memory of a log about its compaction.

use crate::compaction::plan::Expiring;
use crate::ids::Offset;

/// How far a log is compacted, and whether a round runs.
pub(crate) struct Compaction {
    /// It was compacted up to here: the first dirty offset.
    pub cleaned: Offset,
    /// Keys below this offset may have replaced older records. Above `cleaned` after an unfinished round.
    pub rewritten_for: Offset,
    /// Rounds that have begun to rewrite segments.
    pub rewrites: u64,
    pub is_running: bool,
    /// See [`Log::hold_tombstones`](crate::log::Log::hold_tombstones).
    pub tombstones_held: Offset,
    /// The tombstones that the latest round has kept for a later one. A restart forgets them.
    pub expiring: Expiring,
}

impl Compaction {
    /// That of a log that has just been opened.
    pub(crate) fn new(cleaned: Offset, rewritten_for: Offset) -> Compaction {
        let (tombstones_held, expiring) = (Offset::MAX, Expiring::NONE);
        Compaction {
            cleaned,
            rewritten_for,
            rewrites: 0,
            is_running: false,
            tombstones_held,
            expiring,
        }
    }
}
