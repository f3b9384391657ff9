//! A window in a form that can go to another thread.

use std::rc::Rc;

use engine::time::Instant;

use super::{Cause, Counts, Entry, Mutant, State, Window};

/// The fields are those of a [`Window`].
#[doc(hidden)]
pub struct DetachedWindow {
    start: u64,
    /// The end, the state and the deliveries of each run.
    runs: Vec<(u64, DetachedState, u16)>,
    state_epoch: i64,
    versions: [u64; 3],
    counts: Counts,
    mutant: Option<Mutant>,
}

enum DetachedState {
    Available,
    Acquired(Box<str>, Instant),
    Archiving(Cause, u64),
    Finished,
}

impl Window {
    /// Takes it apart, with its locks.
    #[doc(hidden)]
    pub fn detach(self) -> DetachedWindow {
        let Window { start, runs, state_epoch, version, saved, lends_from, counts, mutant } = self;
        let runs = runs.into_iter().map(|(end, Entry { state, deliveries })| {
            let state = match state {
                State::Available => DetachedState::Available,
                State::Acquired { member, until } => {
                    DetachedState::Acquired((*member).into(), until)
                }
                State::Archiving { cause, version } => DetachedState::Archiving(cause, version),
                State::Finished => DetachedState::Finished,
            };
            (end, state, deliveries)
        });
        let versions = [version, saved, lends_from];
        DetachedWindow { start, runs: runs.collect(), state_epoch, versions, counts, mutant }
    }
}

impl DetachedWindow {
    /// The window again.
    pub fn attach(self) -> Window {
        let DetachedWindow { start, runs, state_epoch, versions, counts, mutant } = self;
        let runs = runs.into_iter().map(|(end, state, deliveries)| {
            let state = match state {
                DetachedState::Available => State::Available,
                DetachedState::Acquired(member, until) => {
                    State::Acquired { member: Rc::from(member), until }
                }
                DetachedState::Archiving(cause, version) => State::Archiving { cause, version },
                DetachedState::Finished => State::Finished,
            };
            (end, Entry { state, deliveries })
        });
        let [version, saved, lends_from] = versions;
        Window {
            start,
            runs: runs.collect(),
            state_epoch,
            version,
            saved,
            lends_from,
            counts,
            mutant,
        }
    }
}
