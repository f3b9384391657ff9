//! Replication without disks, sockets or an executor: thousands of small clusters a second.

use engine::env::sim::seeds;
use replication::mutant::Mutant;

use crate::world::World;

const STEPS: u64 = 1_000;

/// Returns the number of acknowledged batches.
fn run(mut world: World, steps: u64) -> Result<u64, String> {
    match world.run(steps) {
        Ok(()) => Ok(world.truth.acks),
        Err(broken) => Err(format!("{}: {}{}", broken.name, broken.seen, world.snapshot())),
    }
}

#[test]
fn whatever_happens_the_promises_hold_and_it_goes_on() {
    let acks = seeds::all(seeds::chosen(2_000), |seed| run(World::new(seed), STEPS));
    assert!(acks.iter().any(|&acks| acks > 0), "nothing was acknowledged at all");
}

#[test]
fn mutants_are_caught() {
    for mutant in Mutant::ALL {
        // Only a broken safety invariant counts, not a stall or a panic.
        seeds::catch(mutant, |seed| {
            match seeds::attempt(|| Ok(run(World::new(seed), 4 * STEPS))) {
                Ok(Err(how)) if !how.starts_with("Liveness") => Err(how),
                _ => Ok(()),
            }
        });
    }
}

/// Any live replica may lead. Acknowledged records may then be lost, but logs converge, each leader
/// epoch has one leader, and the cluster makes progress.
#[test]
fn after_unclean_elections_logs_still_come_together() {
    seeds::all(seeds::chosen(500), |seed| {
        let mut world = World::new(seed);
        world.controller.unclean = true;
        world.truth.unclean = true;
        run(world, STEPS)
    });
}

#[test]
fn the_same_seed_is_the_same_run() {
    let run = |seed| {
        let mut world = World::new(seed);
        world.run(STEPS).map(|()| (world.trace, world.now, world.truth.acks))
    };
    for seed in 0..20 {
        assert_eq!(run(seed), run(seed), "seed {seed}");
    }
    assert_ne!(run(0), run(1), "a seed decides");
}
