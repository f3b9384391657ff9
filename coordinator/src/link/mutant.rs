//! Mutants of a link's decisions. Each must break a named invariant in `tests/simulated/links.rs`.

/// One bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// A group's offset is copied although its records are not here yet (KAFKA-12468).
    OffsetsUnclamped,
    /// A mirror is promoted at a moment when it has caught up, although the source still grows.
    PromotesWhileMoving,
}
