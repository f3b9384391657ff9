//! The runs of a broker's process, as recorded in its directory. The controller compares them with
//! the run that it registered last. That distinguishes the real directory from an older copy, which
//! lacks later writes. (KIP-966 compares broker epochs. A broker learns its epoch only after the
//! controller has decided, and may be killed in between. It knows its run beforehand.)

use super::Loss;
use crate::cluster::Incarnation;

/// Most runs that are remembered.
pub const RUNS_MAX: usize = 16;

/// The runs that may be the last one that the controller registered.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Incarnations {
    /// Oldest first. The newest is the present one, or the last; the oldest has heard that it is
    /// registered.
    pub runs: Vec<Incarnation>,
    /// The data that their shutdowns may have lost since the last report to the controller.
    pub lost: Loss,
}

impl Incarnations {
    /// The history of a new directory.
    pub fn new() -> Incarnations {
        Incarnations { runs: Vec::new(), lost: Loss::Everything }
    }

    /// Another run begins; the end of the last one may have cost `lost`.
    pub fn begin(&mut self, lost: Loss, run: Incarnation) {
        self.lost = self.lost.max(lost);
        self.runs.push(run);
        if self.runs.len() > RUNS_MAX {
            // Most likely no later run has reached a controller, so keep the oldest.
            self.runs.remove(1);
        }
    }

    /// The directory has turned out to be a copy that was made while the broker ran, or after a crash.
    pub fn on_hot_copy(&mut self) {
        self.runs.iter_mut().for_each(|run| *run = run.copied());
    }

    /// The runs before the present one.
    pub fn previous(&self) -> &[Incarnation] {
        self.runs.split_last().map_or(&[], |(_, previous)| previous)
    }

    /// The controller has taken the present run's registration.
    pub fn registered(&mut self) {
        self.runs.drain(..self.runs.len().saturating_sub(1));
        self.lost = Loss::Nothing;
    }
}

impl Default for Incarnations {
    fn default() -> Incarnations {
        Incarnations::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_is_remembered_until_the_controller_knows() {
        let mut past = Incarnations::new();
        past.begin(Loss::Nothing, Incarnation(1));
        assert_eq!(past.lost, Loss::Everything);
        past.registered();
        assert_eq!(past.lost, Loss::Nothing);
        // The power failed, and the next run was killed before it could report that.
        past.begin(Loss::Unsynced, Incarnation(2));
        past.begin(Loss::Nothing, Incarnation(3));
        assert_eq!(past.lost, Loss::Unsynced);
        assert_eq!(past.previous(), [Incarnation(1), Incarnation(2)]);
        past.registered();
        assert_eq!((past.lost, past.runs), (Loss::Nothing, vec![Incarnation(3)]));
    }

    #[test]
    fn as_many_runs_as_are_remembered() {
        let mut past = Incarnations::new();
        for run in 0..RUNS_MAX as u128 {
            past.begin(Loss::Nothing, Incarnation(run));
        }
        assert_eq!((past.runs.len(), past.runs[1]), (RUNS_MAX, Incarnation(1)));
        past.begin(Loss::Nothing, Incarnation(99));
        assert_eq!(past.runs.len(), RUNS_MAX);
        assert_eq!(past.runs[..2], [Incarnation(0), Incarnation(2)]);
    }
}
