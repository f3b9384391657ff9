//! Moves the start of a log without a checkpoint, where no segment goes with that.
//!
//! A checkpoint takes a write of the segment and two flushed files. An empty file, `<offset>.start`, takes one name, and
//! the names of thousands of logs share a flush. It cannot be torn. It goes once both checkpoint files have the start,
//! at the next round of maintenance or at a clean close.

use std::io;
use std::path::{Path, PathBuf};

use super::Inner;
use super::checkpoints::CheckpointState;
use crate::env::{Entry, Env, Queue};
use crate::ids::Offset;
use crate::mutants::{StoreMutant, is_active};
use crate::wait::SemaphorePermit;

const SUFFIX: &str = ".start";

fn path(dir: &Path, start: Offset) -> PathBuf {
    dir.join(format!("{:020}{SUFFIX}", start.value()))
}

fn parse(name: &str) -> Option<Offset> {
    name.strip_suffix(SUFFIX)?.parse().ok().and_then(Offset::from_wire)
}

/// The start that the markers among a log's files give it; 0 without one.
pub(super) fn marked_start(files: &[Entry]) -> Offset {
    files.iter().filter_map(|file| parse(&file.name)).max().unwrap_or(Offset::ZERO)
}

/// Removes all markers of the log in `dir`. They may come back until the directory is synced.
pub(super) async fn remove_markers<E: Env>(env: &E, dir: &Path) -> io::Result<()> {
    for start in env.names(dir).await?.iter().filter_map(|name| parse(name)) {
        env.remove_if_there(&path(dir, start)).await?;
    }
    Ok(())
}

impl<E: Env> Inner<E> {
    /// The start that the log would have after a crash.
    pub(super) fn stored_start(&self) -> Offset {
        let stored = self.checkpoint.get();
        stored.start.max(stored.marked_start)
    }

    /// Whether a marker is enough for this start: it frees no segment, and a crash cannot leave the log shorter.
    fn may_mark(&self, start: Offset) -> bool {
        let state = self.state.borrow();
        let first_end = state.segments.get(1).map_or(state.end(), |next| next.base);
        state.status.is_at_work() && start < first_end && start <= state.progress.synced()
    }

    /// Moves the start durably, if a marker is enough for that. Returns whether it has.
    pub(super) async fn mark_start(&self, to: Offset) -> io::Result<bool> {
        if !self.may_mark(to.max(self.state.borrow().start)) {
            return Ok(false);
        }
        let (log, turn) = (self.strong(), self.turn_unless_full().await?);
        // A task of its own: the rename of a caller that has gone must not land after the next one.
        let mark = async move { log.write_marker(&turn, to).await };
        self.complete(Queue::Storage, mark).await.unwrap_or(Ok(false))
    }

    async fn write_marker(&self, turn: &SemaphorePermit, to: Offset) -> io::Result<bool> {
        let start = to.max(self.state.borrow().start);
        if start <= self.stored_start() || !self.may_mark(start) {
            return Ok(start <= self.stored_start());
        }
        self.advance_start(turn, start);
        let (before, marker) = (self.checkpoint.get().marked_start, path(&self.dir, start));
        let named = match before {
            Offset::ZERO => self.env.create_empty(&marker).await,
            before => self.env.rename(&path(&self.dir, before), &marker).await,
        };
        // The checkpoint files have their room on a full volume, and their writes find out about a failed one.
        if named.is_err() {
            return Ok(false);
        }
        if !is_active(StoreMutant::StartUnsynced) {
            self.sync_names().await.inspect_err(|error| self.on_checkpoint_error(error))?;
        }
        self.checkpoint.update(|stored| CheckpointState { marked_start: start, ..stored });
        Ok(true)
    }

    /// Removes the markers, once both checkpoint files have the start.
    pub(super) async fn unmark_start(&self, _turn: &SemaphorePermit) -> io::Result<()> {
        self.retry_on_emfile(async || remove_markers(&self.env, &self.dir).await).await?;
        let marked_start = Offset::ZERO;
        self.checkpoint.update(|stored| CheckpointState { marked_start, ..stored });
        Ok(())
    }
}
