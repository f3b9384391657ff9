//! Seeded copies in transactions under faults, and the proof that the faults would be seen: see
//! `transactions/world.rs`.

pub mod alone;
mod client;
mod host;
mod oracle;
mod partition;
mod world;

use std::collections::BTreeSet;

use coordinator::transaction::Mutant;
use coordinator::transaction::state::State;
use engine::env::sim::seeds;
use world::{Bug, World};

use crate::kit;

const SEEDS: u64 = 300;

#[test]
fn copies_are_exactly_once() {
    let (mut failovers, mut begun, mut ended) = (0, 0, 0);
    let (mut states, mut of_groups) = (BTreeSet::new(), BTreeSet::new());
    let runs = kit::each_seed(SEEDS, |seed| {
        let world = World::new(seed).run();
        let counts = [world.failovers, world.transactions, world.oracle.ended() as u64];
        (counts, world.taken_over, world.groups_taken_over)
    });
    if !seeds::are_default() {
        return;
    }
    for (counts, taken_over, groups_taken_over) in runs {
        (failovers, begun, ended) = (failovers + counts[0], begun + counts[1], ended + counts[2]);
        states.extend(taken_over);
        of_groups.extend(groups_taken_over);
    }
    assert_eq!(states, State::ALL.into(), "a failover in every state");
    assert_eq!(of_groups, ["no transaction", "pending", "committed", "aborted"].into());
    println!("failovers, transactions begun, ended: {failovers} {begun} {ended}");
    // A simulation in which little happens proves little.
    assert!(failovers > 10 * SEEDS && ended > 10 * SEEDS && begun > ended + SEEDS);
}

#[test]
fn mutants_are_caught() {
    for mutant in Mutant::ALL {
        kit::catch(mutant, |seed| World::new(seed).run());
    }
    for bug in [Bug::EffectsEarly, Bug::MarkerToldEarly] {
        kit::catch(bug, |seed| World::new(seed).run());
    }
}

#[test]
fn a_seed_is_one_story() {
    let story = |seed| {
        let world = World::new(seed).run();
        (world.now, world.failovers, world.transactions, world.oracle.ended())
    };
    kit::each_seed(10, |seed| {
        assert_eq!(story(seed), story(seed));
    });
}
