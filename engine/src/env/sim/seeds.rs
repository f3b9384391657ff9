//! The runner that all simulations share: it chooses seeds, runs them on all cores, and searches for
//! the seed that catches a mutant.
//!
//! `SEED=n` in the environment runs one seed. `SEEDS=m` runs `m` seeds, from `SEED` or from 0.

use std::fmt::Debug;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A simulation has to catch each of its mutants within this many seeds.
pub const MUTANT_SEEDS_MAX: u64 = 1_000;

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

/// The seeds that the environment names, or else the first `count`.
pub fn chosen(count: u64) -> Range<u64> {
    let first = number("SEED");
    let count = number("SEEDS").unwrap_or(if first.is_some() { 1 } else { count });
    first.unwrap_or(0)..first.unwrap_or(0) + count
}

/// Whether the environment names no seeds. Only then do totals over all seeds mean something.
pub fn are_default() -> bool {
    number("SEED").or(number("SEEDS")).is_none()
}

/// Runs a simulation. A panic becomes an error with the panic's message.
pub fn attempt<T>(run: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        Err(text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("a panic").to_owned())
    })
}

/// Runs all `seeds` and returns their results, in no particular order.
///
/// # Panics
/// When a seed fails. The message names the seed.
pub fn all<T: Send>(
    seeds: impl IntoIterator<Item = u64>,
    run: impl Fn(u64) -> Result<T, String> + Sync,
) -> Vec<T> {
    let seeds: Vec<u64> = seeds.into_iter().collect();
    let (next, results) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    let work = || {
        while let Some(&seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) {
            let (result, faults) = (attempt(|| run(seed)), super::drawn::take());
            let result = result.map_err(|how| how + &faults);
            if result.is_err() {
                next.store(seeds.len(), Ordering::Relaxed);
            }
            results.lock().expect("no panic").push((seed, result));
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    let results = results.into_inner().expect("no panic").into_iter();
    results
        .map(|(seed, result)| result.unwrap_or_else(|how| panic!("SEED={seed}: {how}")))
        .collect()
}

/// The table that `scripts/mutants --write` keeps. Without it a search only takes longer.
const TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/MUTANTS.md");

/// The seeds of a mutant in that table: one for each simulation that has it.
fn known(table: &str, mutant: &str) -> Vec<u64> {
    let of_row = |row: &str| match Vec::from_iter(row.split(" | "))[..] {
        [_, name, .., seed, _] if name == mutant => seed.parse().ok(),
        _ => None,
    };
    table.lines().filter_map(of_row).collect()
}

/// Finds a seed that fails with `mutant` and passes without it, and prints it for `scripts/mutants`.
/// The search begins with the seeds that caught it last time, from `scripts/MUTANTS.md`.
/// Returns the message of the failure.
///
/// # Panics
/// When no seed below [`MUTANT_SEEDS_MAX`] fails, or when the seed also fails without the mutant.
pub fn catch<M: Copy + Debug + 'static, T>(
    mutant: M,
    run: impl Fn(u64) -> Result<T, String>,
) -> String {
    let known = known(&std::fs::read_to_string(TABLE).unwrap_or_default(), &format!("{mutant:?}"));
    // Earlier searches have passed over the lower seeds, and those seldom change.
    let first = known.last().copied().unwrap_or(0);
    let others = (first..MUTANT_SEEDS_MAX).chain(0..first).filter(|seed| !known.contains(seed));
    for seed in known.iter().rev().copied().chain(others) {
        let Err(how) = attempt(|| crate::mutants::with(Some(mutant), || run(seed))) else {
            continue;
        };
        if let Err(how) = attempt(|| run(seed)) {
            panic!("SEED={seed} also fails without {mutant:?}: {how}");
        }
        println!("FOUND {mutant:?} seed {seed}: {}", how.lines().next().unwrap_or_default());
        return how;
    }
    panic!("no seed below {MUTANT_SEEDS_MAX} catches {mutant:?}");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fails_if(condition: bool) -> Result<(), String> {
        if condition { Err("Broken".to_owned()) } else { Ok(()) }
    }

    #[test]
    fn a_failure_names_its_seed() {
        assert_eq!(all(0..9, Ok).into_iter().sum::<u64>(), 36);
        let failed = attempt(|| Ok(all(0..9, |seed| fails_if(seed == 7))));
        assert_eq!(failed, Err("SEED=7: Broken".to_owned()));
    }

    #[test]
    fn the_table_has_a_seed_for_each_simulation() {
        let table = std::fs::read_to_string(TABLE).expect("it is in the repository");
        assert_eq!(known(&table, "SkipSync").len(), 2);
    }

    #[test]
    fn only_a_failure_that_the_mutant_causes_catches_it() {
        assert_eq!(
            catch((), |seed| fails_if(seed == 2 && crate::mutants::is_active(()))),
            "Broken"
        );
        assert!(attempt(|| Ok(catch((), |seed| fails_if(seed == 2)))).is_err());
        assert!(attempt(|| Ok(catch((), |_| fails_if(false)))).is_err());
    }
}
