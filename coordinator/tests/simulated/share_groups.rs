//! A share group on one partition under faults: the real windows and the real group machine, beside a naive model
//! with one entry for each offset. Leaders are deposed and go on as zombies, the coordinator loses its uncommitted
//! records, messages are lost, repeated and reordered, and offsets are reset.

mod model;
mod world;

use coordinator::group::share::Mutant;
use engine::env::sim::seeds;
use world::World;

use crate::kit;

const SEEDS: u64 = 2_000;

#[test]
fn invariants_hold() {
    let runs = kit::each_seed(SEEDS, World::run);
    let floors = [
        ("confirmed", 3.0),
        ("refused", 0.3),
        ("redelivered", 1.0),
        ("fenced", 0.2),
        ("letters", 0.3),
        ("resets", 0.3),
        ("failovers", 1.0),
    ];
    for (event, floor) in floors {
        let sum: u64 = runs.iter().filter_map(|counts| counts.get(event)).sum();
        assert!(sum as f64 > floor * SEEDS as f64 || !seeds::are_default(), "only {sum} {event}");
    }
}

#[test]
fn mutants_are_caught() {
    Mutant::ALL.into_iter().for_each(|mutant| kit::catch(mutant, World::run));
}

#[test]
fn the_same_seed_is_the_same_run() {
    kit::each_seed(10, |seed| assert_eq!(World::run(seed), World::run(seed)));
}
