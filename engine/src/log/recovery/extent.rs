//! How far a log had come, for its owner to store outside the log's directory.
//!
//! An older copy of that directory is a valid log in itself. Only a record from elsewhere can expose it.
//!
//! The record may lag, and no truncation has to wait for it. A truncation first writes both checkpoints, so an
//! extent binds only a log that has written fewer than two since.

use std::cell::RefCell;
use std::rc::Weak;

use crate::checkpoint::SLOTS;
use crate::env::Env;
use crate::ids::{LeaderEpoch, Offset};
use crate::log::{Inner, Log, Shared, Status};

/// The synced end of a log at some time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Extent {
    /// All records below this offset were synced.
    pub end: Offset,
    /// The leader epoch of the last of them; -1 if there was none.
    pub epoch: LeaderEpoch,
    /// The sequence number of the newest checkpoint.
    pub sequence: u64,
}

impl Extent {
    /// Whether a log whose newest checkpoint has this `sequence` number must still reach so far.
    pub(super) fn binds(&self, sequence: u64) -> bool {
        sequence.saturating_sub(self.sequence) < SLOTS.len() as u64
    }
}

/// The knowledge of a log that its directory does not hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Expected {
    /// It has existed, so it must not be created.
    pub exists: bool,
    /// Its last known extent.
    pub extent: Option<Extent>,
}

impl<E: Env> Log<E> {
    /// The log's present extent. `None` while it is being truncated, and once it is retired or has failed.
    pub fn extent(&self) -> Option<Extent> {
        let state = self.0.state.borrow();
        if state.truncating || matches!(state.status, Status::Retired | Status::Failed) {
            return None;
        }
        let end = state.progress.synced().value();
        let epoch = end.checked_sub(1).and_then(|last| state.epochs.epoch_at(Offset::new(last)));
        Some(Extent {
            end: Offset::new(end),
            epoch: epoch.unwrap_or(LeaderEpoch(-1)),
            sequence: self.0.checkpoint.get().sequence,
        })
    }
}

/// The logs whose extent may have changed; `None` until somebody asks for them.
pub(in crate::log) type Changed<E> = RefCell<Option<Vec<Weak<Inner<E>>>>>;

impl<E: Env> Shared<E> {
    /// The logs that were opened, synced or truncated since the last call. The first call begins to collect them.
    pub fn take_changed(&self) -> Vec<Log<E>> {
        let all = self.changed.replace(Some(Vec::new())).into_iter().flatten();
        all.filter_map(|log| log.upgrade())
            .inspect(|log| log.has_changed.set(false))
            .map(Log)
            .collect()
    }
}

impl<E: Env> Inner<E> {
    pub(in crate::log) fn note_change(&self) {
        if !self.has_changed.get()
            && let Some(all) = &mut *self.shared.changed.borrow_mut()
        {
            self.has_changed.set(true);
            all.push(self.me.clone());
        }
    }
}
