//! The switch of all mutants: bugs on purpose, which the simulations have to catch.

/// The mutant that is in force. Without debug assertions that is none, so the compiler removes
/// every mutant's branch from a release build.
#[inline(always)]
pub fn armed<M>(mutant: Option<M>) -> Option<M> {
    if cfg!(debug_assertions) { mutant } else { None }
}
