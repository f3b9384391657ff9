//! The stored form of a window, and its way to the coordinator and back.

use engine::mutants::{active, is_active};

use super::{Cause, Counts, Entry, FINISHED, State, Window};
use crate::group::share::Mutant;

/// The stored state of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoredState {
    /// It is to be delivered.
    Available,
    /// It waits for its dead letter.
    Archiving(Cause),
    /// It does not return.
    Finished,
}

/// Neighbouring records with the same stored state. They begin where the run before ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredRun {
    /// Their exclusive end.
    pub end: u64,
    /// Their state.
    pub state: StoredState,
    /// Their tries that have ended.
    pub deliveries: u16,
}

/// A whole window as it is stored. Records behind its runs were never delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The oldest unfinished offset.
    pub start: u64,
    /// The records from there on.
    pub runs: Vec<StoredRun>,
}

impl Snapshot {
    /// An empty window.
    pub fn at(start: u64) -> Snapshot {
        Snapshot { start, runs: Vec::new() }
    }

    /// How many offsets behind its start are finished.
    pub fn finished(&self) -> u64 {
        let firsts = [self.start].into_iter().chain(self.runs.iter().map(|run| run.end));
        let finished = firsts.zip(&self.runs).filter(|(_, run)| run.state == StoredState::Finished);
        finished.map(|(first, run)| run.end - first).sum()
    }
}

/// A request to store a window.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Save {
    /// The epoch in which the window was opened.
    pub state_epoch: i64,
    /// The window's version.
    pub sequence: u64,
    /// Its state.
    pub snapshot: Snapshot,
}

impl Window {
    /// The window that the coordinator has opened in `state_epoch`.
    pub fn open(state_epoch: i64, snapshot: &Snapshot) -> Window {
        let runs = snapshot.runs.iter().map(|&StoredRun { end, state, deliveries }| {
            let state = match state {
                StoredState::Available => State::Available,
                StoredState::Archiving(cause) if !is_active(Mutant::LettersForgotten) => {
                    State::Archiving { cause, version: 0 }
                }
                StoredState::Archiving(_) | StoredState::Finished => return (end, FINISHED),
            };
            (end, Entry { state, deliveries })
        });
        let mut window = Window {
            start: snapshot.start,
            runs: runs.collect(),
            state_epoch,
            version: 0,
            saved: 0,
            lends_from: 0,
            counts: Counts::default(),
        };
        window.rewrite::<()>(&[], |_, _, ()| {});
        window
    }

    /// Lends nothing until the coordinator has taken another save. That stores a new window's start, and shows
    /// whether the offsets of an old one were reset while it had no members.
    pub fn revalidate(&mut self) {
        self.version += 1;
        self.lends_from = self.version;
    }

    /// Whether it has changes that are not saved.
    pub fn is_dirty(&self) -> bool {
        self.saved < self.version
    }

    /// The request that stores all changes so far.
    pub fn unsaved(&self) -> Option<Save> {
        let (state_epoch, sequence) = (self.state_epoch, self.version);
        self.is_dirty().then(|| Save { state_epoch, sequence, snapshot: self.snapshot() })
    }

    /// The coordinator has committed the save with this sequence.
    pub fn on_saved(&mut self, sequence: u64) {
        self.saved = self.saved.max(sequence);
    }

    /// The version up to which acknowledgements may be confirmed.
    pub fn confirmed(&self) -> u64 {
        match active() {
            Some(Mutant::ConfirmedUnsaved) => self.version,
            _ => self.saved,
        }
    }

    fn snapshot(&self) -> Snapshot {
        let mut runs: Vec<StoredRun> = Vec::new();
        for (end, Entry { state, deliveries }) in &self.runs {
            let (state, deliveries) = match state {
                State::Available => (StoredState::Available, *deliveries),
                State::Acquired { .. } => (StoredState::Available, deliveries - 1),
                State::Archiving { cause, .. } => (StoredState::Archiving(*cause), *deliveries),
                State::Finished => (StoredState::Finished, 0),
            };
            match runs.last_mut() {
                Some(last) if (last.state, last.deliveries) == (state, deliveries) => {
                    last.end = *end
                }
                _ => runs.push(StoredRun { end: *end, state, deliveries }),
            }
        }
        runs.pop_if(|last| (last.state, last.deliveries) == (StoredState::Available, 0));
        Snapshot { start: self.start, runs }
    }
}
