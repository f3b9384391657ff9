//! Takes turns in rounds, each in a new random order, so that noise on the machine affects all plans alike.

use std::time::Duration;

use indicatif::ProgressBar;

use super::turns::{Bench, Plan, describe};
use crate::error::PerfError;
use crate::produce::LoadArgs;
use crate::recording::Point;
use crate::schedule::shuffled;
use crate::summary::STOLEN_MAX;

/// A turn is not lengthened beyond this for samples: at a very low rate that would take hours.
const LENGTHENED_SECONDS_MAX: f64 = 30.0;

/// The rounds of one run.
pub struct Rounds<'p> {
    /// The state of the random order.
    pub random: u64,
    /// It moves by one with each turn.
    pub progress: &'p ProgressBar,
}

impl Rounds<'_> {
    /// Takes `count` turns of each plan, of the length beside it, and records them.
    pub fn take(
        &mut self,
        bench: &mut Bench,
        plans: &[(Plan, Duration)],
        count: usize,
    ) -> Result<(), PerfError> {
        for (plan, seconds) in (0..count).flat_map(|_| shuffled(plans.to_vec(), &mut self.random)) {
            let load = LoadArgs { seconds, ..bench.load.clone() };
            let mut turn = bench.turn(&load, &plan)?;
            // The summary leaves such a turn out, and p99.9 needs the samples of all rounds.
            if turn.stolen > STOLEN_MAX && plan.point == Point::Equal {
                bench.recording.turns.push(turn);
                turn = bench.turn(&load, &plan)?;
            }
            self.progress.set_message(describe(&turn));
            self.progress.inc(1);
            bench.recording.turns.push(turn);
        }
        Ok(())
    }
}

/// The length of each of `rounds` turns, so that together they have `samples` requests at `per_second` requests a second.
pub fn length_for(samples: u64, rounds: usize, per_second: f64) -> Duration {
    // The margin is four standard deviations of 10,000 Poisson arrivals.
    let requests = samples as f64 * 1.04 / rounds as f64;
    Duration::from_secs_f64((requests / per_second).min(LENGTHENED_SECONDS_MAX))
}
