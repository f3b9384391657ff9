//! Appending a leader's batches on a follower. They already have their offsets and leader epochs,
//! and are stored unchanged.
//!
//! A follower decides nothing. Sequences are not validated: the leader has, and its log is the truth,
//! so that producers are only told. The checks cover what can go wrong between two brokers: that
//! the batches follow the end, with a hole only where one is expected, and that epochs do not fall
//! (Kafka's `UnifiedLog.appendAsFollower`).

use smallvec::SmallVec;

use super::holes::Holes;
use super::{AppendError, Log};
use crate::batch::{Checked, Stamp};
use crate::env::Env;
use crate::epochs::{EPOCHS_MAX, TooManyEpochs};
use crate::ids::{LeaderEpoch, Offset};

/// Why a leader's batches were not appended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReplicateError {
    /// They do not begin where the log ends, or not where the batch before them ended. A first
    /// batch that straddles the end of an *empty* log means that the leader's log starts inside of
    /// it: [`Log::restart_at`] its base, then raise the start again (Kafka:
    /// UnexpectedAppendOffsetException).
    #[error("a batch begins at {base}, and the log ends at {end}")]
    NotContiguous {
        /// Base offset of the batch.
        base: Offset,
        /// Where it should begin.
        end: Offset,
    },
    /// Offsets are missing before the batch or inside it, as in a compacted log, but this log
    /// has had no holes so far. Call [`Log::admit_holes`], then retry.
    #[error("the batch at {base} leaves out offsets, and the log ends at {end} and has no holes")]
    Hole {
        /// Base offset of the batch.
        base: Offset,
        /// End offset of the preceding data.
        end: Offset,
    },
    /// A batch has an older leader epoch than the one before it.
    #[error("a batch of epoch {epoch} cannot follow one of epoch {latest}")]
    OldEpoch {
        /// Leader epoch of the batch.
        epoch: LeaderEpoch,
        /// Leader epoch of the preceding data.
        latest: LeaderEpoch,
    },
    /// The log accepts no batches now, from any source. Never [`AppendError::Producer`].
    #[error(transparent)]
    Refused(#[from] AppendError),
}

impl<E: Env> Log<E> {
    /// Appends a leader's batches unchanged, and returns the new log end. They were checked with
    /// [`check_trusted`](crate::batch::check_trusted). Synchronous like [`Log::append`]. If the
    /// device refuses midway ([`ReplicateError::Refused`]), the earlier batches are in the log.
    pub fn append_replicated(&self, batches: &[Checked<'_>]) -> Result<Offset, ReplicateError> {
        let mut guard = self.0.state.borrow_mut();
        let state = &mut *guard;
        state.ready(&self.0.shared.disk)?;
        let entries = state.epochs.entries();
        let mut expected = Expected {
            end: state.end(),
            holes: state.holes,
            latest: entries.last().map(|last| last.epoch),
            epochs: entries.len(),
        };
        for batch in batches {
            expected.take(batch)?;
        }
        let stamp = |batch: &Checked<'_>| Stamp {
            base_offset: batch.base_offset(),
            leader_epoch: batch.leader_epoch(),
        };
        let batches = SmallVec::<_, 4>::from_iter(batches.iter().map(|it| (it, stamp(it))));
        state.ends_transaction = state.config.holds_decisions;
        let put = self.0.put(state, &batches);
        state.ends_transaction = false;
        let end = state.end();
        drop(guard);
        self.0.on_put(put)?;
        // A producer may wait for it at the leader.
        self.hurry();
        Ok(end)
    }
}

/// The conditions that the next batch must meet.
struct Expected {
    end: Offset,
    holes: Holes,
    latest: Option<LeaderEpoch>,
    /// How many leader epochs the log would have.
    epochs: usize,
}

impl Expected {
    fn take(&mut self, batch: &Checked<'_>) -> Result<(), ReplicateError> {
        let (base, epoch) = (batch.base_offset(), batch.leader_epoch());
        if !self.holes.admit(self.end, base) {
            if Holes::ANYWHERE.admit(self.end, base) {
                return Err(ReplicateError::Hole { base, end: self.end });
            }
            return Err(ReplicateError::NotContiguous { base, end: self.end });
        }
        let is_thinned = batch.record_count() <= batch.last_offset_delta();
        if is_thinned && !self.holes.may_begin_at(batch.last_offset()) {
            return Err(ReplicateError::Hole { base, end: self.end });
        }
        self.end = batch.next_offset();
        match self.latest {
            Some(latest) if epoch < latest => {
                return Err(ReplicateError::OldEpoch { epoch, latest });
            }
            Some(latest) if epoch == latest => return Ok(()),
            // No epoch at all: the log predates leader epochs.
            None if epoch.0 < 0 => return Ok(()),
            _ => {}
        }
        if self.epochs == EPOCHS_MAX {
            return Err(AppendError::Epochs(TooManyEpochs).into());
        }
        (self.latest, self.epochs) = (Some(epoch), self.epochs + 1);
        Ok(())
    }
}
