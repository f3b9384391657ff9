//! Passes the log's durable end to the role: a leader may commit, and a follower has something to promise.

use engine::env::Env;
use engine::log::Observer;

use super::{Inner, Partition};

impl<E: Env> Partition<E> {
    /// Whether some of its batches have yet to become durable. This does not touch the log's memory.
    pub fn awaits_durable(&self) -> bool {
        self.0.awaits_durable.get()
    }
}

impl<E: Env> Inner<E> {
    /// Batches were appended, or the role has changed.
    pub(super) fn await_durable(&self) {
        self.awaits_durable.set(true);
        if self.log.durable_end() >= self.log.end() || !self.log.is_open() {
            self.on_durable();
        }
    }
}

impl<E: Env> Observer for Inner<E> {
    fn on_durable(&self) {
        if !self.awaits_durable.get() {
            return;
        }
        let end = self.log.durable_end();
        self.awaits_durable.set(end < self.log.end());
        if self.lead_with(|leader| leader.on_durable(end)).is_none() {
            self.notices.note(self.log.identity());
        }
        // The other batches will never be durable.
        if self.awaits_durable.get() && !self.log.is_open() && self.log.durable().is_closed() {
            self.awaits_durable.set(false);
            self.close_watches();
        }
    }

    fn prefetch(&self) {
        self.prefetch_watches();
    }
}
