//! Groups under faults, with members of the classic protocol, the consumer protocol, or both.

mod absent;
pub mod alone;
mod checker;
mod client;
mod migration;
mod steps;
pub mod topics;
mod world;

use coordinator::group::{self, GroupConfig, consumer};
use engine::env::sim::seeds;
use world::{Members, World};

use crate::kit;

const SEEDS: u64 = 100;

/// Runs all seeds. Each named event must occur more often than its floor, on average for a seed.
fn invariants_hold(members: Members, floors: &[(&str, f64)]) {
    let runs = kit::each_seed(SEEDS, |seed| World::run(seed, members, GroupConfig::default()));
    for (event, floor) in floors.iter().chain(&[("failovers", 5.0), ("commits", 20.0)]) {
        let sum: u64 = runs.iter().filter_map(|counts| counts.get(event)).sum();
        assert!(sum as f64 > floor * SEEDS as f64 || !seeds::are_default(), "only {sum} {event}");
    }
}

#[test]
fn classic_members_are_served() {
    let floors = [("assignments", 20.0), ("fetches", 15.0), ("expiries", 0.1), ("kept", 0.025)];
    invariants_hold(Members::Classic, &floors);
}

#[test]
fn consumer_members_are_served() {
    let floors =
        [("fenced", 1.0), ("lost", 1.0), ("revocations", 1.0), ("strays", 0.0), ("away", 0.0)];
    invariants_hold(Members::Consumer, &floors);
}

#[test]
fn mixed_members_are_served() {
    let floors = [("fetches", 10.0), ("upgrades", 1.0), ("downgrades", 1.0), ("fenced", 1.0)];
    invariants_hold(Members::Mixed, &floors);
}

#[test]
fn classic_mutants_are_caught() {
    for mutant in group::Mutant::ALL {
        kit::catch(mutant, |seed| World::run(seed, Members::Classic, GroupConfig::default()));
    }
}

fn catch(members: Members, mutant: consumer::Mutant) {
    kit::catch(mutant, |seed| World::run(seed, members, GroupConfig::default()));
}

#[test]
fn consumer_mutants_are_caught() {
    consumer::Mutant::ALL.into_iter().for_each(|mutant| catch(Members::Consumer, mutant));
}

#[test]
fn mixed_mutants_are_caught() {
    consumer::Mutant::MIGRATION.into_iter().for_each(|mutant| catch(Members::Mixed, mutant));
}

#[test]
fn the_same_seed_is_the_same_run() {
    for members in [Members::Classic, Members::Consumer, Members::Mixed] {
        let run = |seed| World::run(seed, members, GroupConfig::default());
        kit::each_seed(10, |seed| assert_eq!(run(seed), run(seed)));
    }
}
