//! A log as a [`Client`] of the journal.

use std::io;
use std::pin::Pin;

use super::Inner;
use crate::env::Env;
use crate::journal::{Client, Goal, Kind};
use crate::progress::Mark;

impl<E: Env> Client for Inner<E> {
    fn mark(&self) -> Mark {
        Inner::mark(self)
    }

    fn has_reached(&self, goal: Goal, mark: Mark) -> bool {
        let progress = &self.state.borrow().progress;
        match goal {
            Goal::Written => progress.stored() >= mark.position || progress.synced() >= mark.end,
            Goal::Stored => progress.stored() >= mark.position,
            Goal::Flushed => progress.flushed() >= mark.position,
        }
    }

    fn reach(&self, goal: Goal, mark: Mark) -> Pin<Box<dyn Future<Output = bool>>> {
        match goal {
            Goal::Written => Box::pin(self.save_from_kill(mark)),
            Goal::Stored => {
                let stored = self.write_back(mark);
                Box::pin(async move { stored.await.is_ok() })
            }
            Goal::Flushed => {
                let (flushed, to) = self.flush_soon();
                Box::pin(async move { flushed.reach(to).await.is_ok() })
            }
        }
    }

    fn on_frame_written(&self, kind: Kind, mark: Mark) {
        match kind {
            Kind::Synced => self.on_synced(|progress| progress.on_journaled(mark)),
            Kind::Buffered => self.on_buffered(mark),
        }
    }

    fn on_volume_flushed(&self, mark: Mark) {
        self.on_flushed(mark);
    }

    fn on_journal_failed(&self, error: &io::Error) {
        self.fail("writing the journal of", error);
    }

    fn prefetch(&self, depth: usize) {
        self.prefetch_for_journal(depth);
    }
}

impl<E: Env> Inner<E> {
    /// Reaches [`Goal::Written`]: by the synced journal if that has all batches, and else by the writer.
    fn save_from_kill(&self, mark: Mark) -> impl Future<Output = bool> + use<E> {
        let (log, synced) = (self.strong(), self.state.borrow().watches.synced.clone());
        let is_saved = self.has_reached(Goal::Written, mark);
        if !is_saved && self.state.borrow().progress.is_unjournaled() {
            self.start_writing();
        }
        async move {
            let is_unjournaled = log.state.borrow().progress.is_unjournaled();
            is_saved
                || !is_unjournaled && synced.reach(mark.end.value()).await.is_ok()
                || log.write_back(mark).await.is_ok()
        }
    }

    fn on_buffered(&self, mark: Mark) {
        let mut state = self.state.borrow_mut();
        if state.progress.on_buffered(mark) {
            state.watches.written.raise(state.progress.written().value());
            drop(state);
            self.on_written();
        }
    }
}
