//! A leader that appends batches of epochs other than its own: those of a mirror's source.
//!
//! LogMatching still holds. One leader of the source wrote all batches of an epoch, and the source serves only
//! committed ones, so two copies with the same epoch at the same offset are equal up to there. A mirror writes nothing in
//! its own epochs, which lie in a later generation than all copied ones.

use engine::epochs::EpochStart;
use engine::ids::Offset;
use engine::mutants::is_active;
use engine::time::Instant;

use super::{Leader, Mode, Peer};
use crate::divergence::View;
use crate::messages::{FetchFault, Position};
use crate::mutant::Mutant;

/// Sends an empty follower back to the leader's start. It may have followed an earlier leader to the source's start,
/// and this one did not: after a failover, the offsets below are given to new records.
pub(super) fn check_start(
    peer: &mut Peer,
    view: &View<'_>,
    position: Position,
    its_start: Offset,
) -> Result<(), FetchFault> {
    if position.last_epoch.is_some() || position.offset != its_start || its_start <= view.start {
        return Ok(());
    }
    peer.forget_promise();
    Err(FetchFault::OutOfRange { start: view.start, end: view.start })
}

impl Leader {
    /// The origin of its batches.
    pub fn mode(&self) -> Mode {
        self.mode
    }

    pub(crate) fn set_mode(&mut self, mode: Mode) {
        self.mode = mode;
    }

    /// The epoch, and the offset from which batches may have it.
    pub(super) fn own_start(&self) -> EpochStart {
        EpochStart { start: self.leadership.start.max(self.copied_end), ..self.leadership }
    }

    /// Whether every other replica's log is known to be a prefix of this one.
    pub(crate) fn has_compared_all(&self) -> bool {
        self.peers.values().all(|peer| peer.fits)
    }

    /// Batches of the source were appended, and the log ends at `end`.
    pub(crate) fn on_copied(&mut self, end: Offset, now: Instant) {
        self.on_append(end, now);
        if !is_active(Mutant::MirrorEpochEndsAtElection) {
            self.copied_end = end;
        }
    }

    /// The log is empty, and begins at `start`. The followers compare their logs again, and then begin there too.
    pub(crate) fn on_restarted(&mut self, start: Offset, now: Instant) {
        self.on_append(self.end, now);
        self.peers.values_mut().for_each(Peer::forget_promise);
        self.leadership.start = start;
        self.copied_end = start;
        self.end = start;
        self.durable_end = start;
        self.high_watermark = self.high_watermark.min(start);
    }
}
