//! Offsets that no batch has: compaction removed them, in this log or in the one that it was copied
//! from. Below a mark holes are legitimate; above it they are damage. A batch's checksum does not
//! cover its base offset, so only contiguous offsets prove it right.

use super::{Inner, Log, Mutant};
use crate::env::Env;
use crate::ids::Offset;
use crate::mutants::is_active;

/// Most offsets that two batches can have between them: a segment spans no more, and its last batch
/// stays.
const HOLE_MAX: u64 = i32::MAX as u64;

/// Where offsets may be missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Holes {
    /// Exclusive.
    pub below: Offset,
}

impl Holes {
    /// Nowhere.
    pub(crate) const NONE: Holes = Holes { below: Offset::ZERO };
    /// Anywhere: the log's history is unknown.
    pub(crate) const ANYWHERE: Holes = Holes { below: Offset::MAX };

    /// Whether a hole may begin at `offset`.
    pub(crate) fn may_begin_at(self, offset: Offset) -> bool {
        offset < self.below
    }

    /// Whether a batch that begins at `base` may stand where `expected` comes next.
    pub(crate) fn admit(self, expected: Offset, base: Offset) -> bool {
        let beyond = base > expected && base.since(expected) <= HOLE_MAX;
        base == expected || (beyond && self.may_begin_at(expected))
    }
}

impl<E: Env> Log<E> {
    /// Whether compaction may have removed records after the log start, here or in the leader that it copied.
    pub fn may_have_holes(&self) -> bool {
        self.may_have_holes_from(self.start())
    }

    /// Whether that holds for the records from an offset on.
    pub fn may_have_holes_from(&self, from: Offset) -> bool {
        self.0.state.borrow().holes.may_begin_at(from)
    }

    /// Whether [`Log::admit_holes`] is in force.
    pub fn admits_all_holes(&self) -> bool {
        self.0.state.borrow().holes == Holes::ANYWHERE
    }

    /// Lets a leader's batches leave out offsets: its log was compacted. Durable when it returns.
    /// Needed once; [`super::ReplicateError::Hole`] says when.
    pub async fn admit_holes(&self) -> std::io::Result<()> {
        let ended = || std::io::Error::other("the log is closed");
        let _pass = self.0.gate.enter().ok_or_else(ended)?;
        self.0.admit_holes_below(Offset::MAX).await
    }
}

impl<E: Env> Inner<E> {
    /// Makes both checkpoints allow holes below `below`. They then name no segment that was closed
    /// before this call.
    pub(super) async fn admit_holes_below(&self, below: Offset) -> std::io::Result<()> {
        let turn = self.checkpoint_turns.take().await;
        self.ensure_room_for_checkpoints().await?;
        let before = self.state.borrow().holes;
        if !is_active(Mutant::ForgetHoles) {
            self.state.borrow_mut().holes.below = before.below.max(below);
        }
        // Recovery takes a hole that no checkpoint allows for damage.
        self.write_both(&turn).await.inspect_err(|_| self.state.borrow_mut().holes = before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_may_follow() {
        let holes = Holes { below: Offset::new(100) };
        let admits = |expected, base| holes.admit(Offset::new(expected), Offset::new(base));
        assert!(admits(50, 50) && admits(100, 100), "no hole");
        assert!(admits(50, 51) && admits(99, 200));
        assert!(!admits(100, 101), "it begins at the mark");
        assert!(!admits(50, 49), "an overlap");
        assert!(admits(0, HOLE_MAX) && !admits(0, HOLE_MAX + 1));
        assert!(!Holes::NONE.admit(Offset::ZERO, Offset::new(1)));
        assert!(Holes::ANYWHERE.admit(Offset::new(1 << 40), Offset::new((1 << 40) + 5)));
    }
}
