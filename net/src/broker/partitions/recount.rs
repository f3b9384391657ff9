//! The reasons to count a shard's idempotent producers before their next round.

use std::cell::Cell;

use engine::wait::Watch;

/// Most verifications (KIP-890) that a count leaves to a shard. So many new ones cause a count.
pub(super) const VERIFICATIONS_MAX: usize = 100_000;

/// The reasons to count a shard's producers early.
#[derive(Default)]
pub(crate) struct Recount {
    /// Rises when a count should come soon.
    pub(super) requested: Watch,
    /// Verifications that were asked for since the last count.
    pub(super) verifications: Cell<usize>,
}

impl Recount {
    /// The last count may be wrong: a marker or a replica that catches up adds producers without a charge, or
    /// some may have expired.
    pub(crate) fn request(&self) {
        self.requested.raise(self.requested.value() + 1);
    }

    /// So many verifications are about to begin. A partition keeps those that are refused, too.
    pub(crate) fn on_verifications(&self, count: usize) {
        self.verifications.set(self.verifications.get() + count);
        if self.verifications.get() > VERIFICATIONS_MAX {
            self.request();
        }
    }
}
