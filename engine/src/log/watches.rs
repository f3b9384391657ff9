//! Shows a log's [`Progress`] to the tasks that wait for it.

use crate::progress::Progress;
use crate::wait::Watch;

/// The watches of one log. Each follows the mark of its name, and decides nothing.
pub(crate) struct Watches {
    /// The three offsets. A truncation replaces their watches, so that a new batch at an old offset does not wake that
    /// offset's old waiters.
    pub end: Watch,
    pub written: Watch,
    pub synced: Watch,
    /// Closed if the files never get the rest.
    pub stored: Watch,
    /// Closed when the log ends.
    pub flushed: Watch,
    /// The position that a task waits for the files to have. Closed when the log ends.
    pub awaited: Watch,
    /// The number of finished flushes and truncations. It is never closed.
    pub rests: Watch,
}

impl Watches {
    pub(crate) fn new(progress: &Progress) -> Watches {
        let [end, written, synced] = [(); 3].map(|()| Watch::new(progress.end().value()));
        let [stored, flushed] =
            [progress.stored(), progress.flushed()].map(|it| Watch::new(it.value()));
        let (awaited, rests) = Default::default();
        Watches { end, written, synced, stored, flushed, awaited, rests }
    }

    /// Begins anew after a truncation. Returns the old watches, which the caller closes.
    pub(crate) fn restart(&mut self, progress: &Progress) -> [Watch; 3] {
        [&mut self.end, &mut self.written, &mut self.synced]
            .map(|watch| std::mem::replace(watch, Watch::new(progress.end().value())))
    }

    /// Those that are closed when the log ends.
    pub(crate) fn ending(&self) -> [Watch; 5] {
        [&self.end, &self.awaited, &self.written, &self.synced, &self.flushed].map(Watch::clone)
    }

    /// Shows the written and the synced end.
    pub(crate) fn show_durable(&self, progress: &Progress) {
        self.written.raise(progress.written().value());
        self.synced.raise(progress.synced().value());
    }

    /// Shows the files' position and the written end.
    pub(crate) fn show_stored(&self, progress: &Progress) {
        self.stored.raise(progress.stored().value());
        self.written.raise(progress.written().value());
    }
}
