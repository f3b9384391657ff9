//! The copies that acks=all needs, where commits need fewer.
//!
//! `min.insync.replicas` stops the high watermark, and with it all consumers. The minimum here only concerns producers
//! with acks=all: the last replica commits alone, so it serves reads and acks=1, but acknowledges nothing for acks=all.
//! The controller does not know this minimum, and makes no replica eligible because of it.

use engine::env::Env;
use engine::ids::Offset;
use engine::mutants::is_active;
use engine::wait::Watch;

use super::{Inner, Lost, Partition};
use crate::leader::Leader;
use crate::mutant::CopiesMutant;

impl<E: Env> Partition<E> {
    /// From now on, acks=all needs so many in-sync replicas, whatever `min.insync.replicas` is.
    pub fn set_min_copies(&self, copies: usize) {
        self.0.replica.borrow_mut().set_min_copies(copies);
    }
}

impl<E: Env> Inner<E> {
    /// Fails the waiting acks=all tickets if too few replicas are left for them. Call this before the watch gets a high
    /// watermark that those replicas have raised.
    #[inline]
    pub(super) fn fail_tickets_without_copies(&self) {
        if self.replica.borrow().leader().is_some_and(Leader::lacks_copies) {
            self.fail_waiting_tickets();
        }
    }

    #[cold]
    fn fail_waiting_tickets(&self) {
        let reached = self.high_watermark.borrow().value();
        if self.promised.replace(Offset::ZERO).value() <= reached
            || self.high_watermark.borrow().is_closed()
            || is_active(CopiesMutant::LoneLeaderAcknowledges)
        {
            return;
        }
        self.latest.take();
        self.ended.take().set(Some(Lost::NotEnoughReplicas));
        self.high_watermark.replace(Watch::new(reached)).close();
    }
}
