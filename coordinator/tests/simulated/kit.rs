//! Shorthands for the shared simulation kit, and the list of faults that a run has drawn.

use std::cell::RefCell;
use std::fmt::Debug;
use std::time::Duration;

use coordinator::machine::Moment;
use engine::env::sim::{Random, Stream, seeds};
use engine::time::{Instant, Timestamp};

thread_local! {
    static FAULTS: RefCell<Vec<String>> = RefCell::default();
}

/// Notes a fault of the run on this thread.
pub fn note(fault: String) {
    FAULTS.with_borrow_mut(|faults| faults.push(fault));
}

/// Turns a panic into an error that lists the noted faults.
fn attempt<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    FAULTS.take();
    seeds::attempt(|| Ok(run()))
        .map_err(|how| format!("{how}\nfaults: [{}]", FAULTS.take().join("; ")))
}

/// Runs the first `count` seeds, or those that the environment names. A run fails by a panic.
pub fn each_seed<T: Send>(count: u64, run: impl Fn(u64) -> T + Sync) -> Vec<T> {
    seeds::all(seeds::chosen(count), |seed| attempt(|| run(seed)))
}

/// [`seeds::catch`] for a run that fails by a panic.
pub fn catch<M: Copy + Debug + 'static, T>(mutant: M, run: impl Fn(u64) -> T) {
    seeds::catch(mutant, |seed| attempt(|| run(seed)));
}

pub fn random(seed: u64) -> Random {
    Random::new(seed, Stream::Workload, 0)
}

/// The moment of a decision, `now` in milliseconds.
pub fn moment(random: &Random, now: u64) -> Moment {
    let wall = Timestamp(1_700_000_000_000 + now as i64);
    let now = Instant::ZERO.after(Duration::from_millis(now));
    Moment { now, wall, ages_by: wall, random: [random.next(), random.next()] }
}

pub trait Draw {
    fn index(&self, len: usize) -> usize;

    fn percent(&self, chance: usize) -> bool {
        self.index(100) < chance
    }

    fn one_in(&self, many: usize) -> bool {
        self.index(many) == 0
    }

    fn pick<T: Copy>(&self, from: &[T]) -> T {
        from[self.index(from.len())]
    }
}

impl Draw for Random {
    fn index(&self, len: usize) -> usize {
        self.below(len as u64) as usize
    }
}
