//! Mutants of a link's decisions. Each must break a named invariant in `tests/simulated/links.rs`.

/// One bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// A group's offset is copied although its records are not here yet (KAFKA-12468).
    OffsetsUnclamped,
    /// A mirror is promoted at a moment when it has caught up, although the source still grows.
    PromotesWhileMoving,
}

/// One bug in the copying of groups. A test switches it on with [`engine::mutants::with`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GroupMutant {
    /// A group that once had members here takes no more offsets.
    HistoryEndsCopying,
    /// A group's state ignores the topics whose offsets are not being copied.
    ComparesCopyingOnly,
    /// A copy that arrives late replaces an offset that a consumer has committed meanwhile.
    LateCopyRewinds,
}
