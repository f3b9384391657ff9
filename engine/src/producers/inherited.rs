//! Producers that a log has inherited from another cluster, whose ids mean nothing here.
//!
//! Two clusters may give out the same id. If the copied state stayed after a promotion, a new producer's batch could be
//! acknowledged as a duplicate, and lost. So the table forgets all producers when a batch of a later
//! [generation](LeaderEpoch::generation) arrives. That depends on the batches alone, so every replica and every replay agrees.

use super::Producers;
use crate::batch::EndMarker;
use crate::ids::{LeaderEpoch, ProducerId};

/// The coordinator epoch of a marker that aborts an inherited transaction. Its producer is forgotten with it.
pub const NO_COORDINATOR: i32 = -2;

impl Producers {
    /// The next batch has this leader epoch.
    pub(crate) fn enter(&mut self, epoch: LeaderEpoch) {
        let generation = epoch.generation();
        if self.generation.replace(generation).is_some_and(|last| last < generation) {
            while self.forget_idlest().is_some() {}
        }
    }

    /// Tells a restored table the leader epochs of its checkpoint.
    pub(crate) fn after(self, epochs: &[(i32, u64)]) -> Producers {
        // Batches without an epoch have no entry.
        let last = epochs.last().map_or(0, |&(epoch, _)| LeaderEpoch(epoch).generation());
        Producers { generation: Some(last), ..self }
    }

    pub(super) fn forget_if_inherited(&mut self, id: ProducerId, marker: Option<EndMarker>) {
        if marker.is_some_and(|marker| marker.coordinator_epoch == NO_COORDINATOR)
            && let Some(entry) = self.entries.remove(&id)
        {
            self.idle.remove(&(entry.last_active, id));
        }
    }
}
