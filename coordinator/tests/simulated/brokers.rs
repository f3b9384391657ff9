//! Brokers that crash, lose what they had, hear late and ask late, against one controller; and
//! what must hold whatever they do:
//! AckedIsNeverLost · LastReplicaStanding · OneLeaderPerEpoch · LeaderIsInSync · FencedIsOutside ·
//! EpochsOnlyGrow · OfflineKeepsItsCopies · ReassignmentsEnd · SilentIsFenced · ReplayIsState · EverythingHealsAgain.
//!
//! A partition's data is a count: the acknowledged records that a replica has. The count exposes a
//! controller that elects the wrong replica, or wrongly considers one in sync.

mod oracle;
mod world;

use coordinator::controller::Mutant;
use world::World;

use crate::kit;

/// Steps of one run before everything heals.
const STEPS: usize = 160;

fn run(seed: u64) {
    let mut world = World::new(seed);
    for _ in 0..STEPS {
        world.step();
    }
    world.heal();
    world.replay();
}

#[test]
fn whatever_brokers_do_the_invariants_hold() {
    kit::each_seed(300, run);
}

#[test]
fn mutants_are_caught() {
    for mutant in Mutant::ALL {
        kit::catch(mutant, run);
    }
}

#[test]
fn the_same_seed_is_the_same_story() {
    let story = |seed| {
        let mut world = World::new(seed);
        (0..STEPS).for_each(|_| world.step());
        world.log
    };
    assert!(story(3) == story(3));
    assert!(story(3) != story(4));
}
