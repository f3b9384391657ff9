//! Seeded copies in transactions under faults, and the proof that the faults would be seen: see
//! `transactions/world.rs`.
//!
//! `SEED=n cargo test -p coordinator --test transactions -- one --nocapture` repeats one;
//! with `SEEDS=m` too, as many from there on.

#[path = "transactions/client.rs"]
mod client;
#[path = "transactions/host.rs"]
mod host;
#[path = "transactions/oracle.rs"]
mod oracle;
#[path = "transactions/partition.rs"]
mod partition;
#[path = "transactions/world.rs"]
mod world;

use std::collections::BTreeSet;

use coordinator::transaction::Mutant;
use coordinator::transaction::state::State;
use world::{Bug, World};

const SEEDS: u64 = 300;

#[test]
fn copies_are_exactly_once() {
    let (mut failovers, mut begun, mut ended) = (0, 0, 0);
    let (mut states, mut of_groups) = (BTreeSet::new(), BTreeSet::new());
    for seed in 0..SEEDS {
        let world =
            World::new(seed, None).run().unwrap_or_else(|broken| panic!("{seed}: {broken}"));
        failovers += world.failovers;
        begun += world.transactions;
        ended += world.oracle.ended() as u64;
        states.extend(world.taken_over);
        of_groups.extend(world.groups_taken_over);
    }
    assert_eq!(states, State::ALL.into(), "a failover in every state");
    assert_eq!(of_groups, ["no transaction", "pending", "committed", "aborted"].into());
    println!("failovers, transactions begun, ended: {failovers} {begun} {ended}");
    // A simulation in which little happens proves little.
    assert!(failovers > 10 * SEEDS && ended > 10 * SEEDS && begun > ended + SEEDS);
}

#[test]
fn one() {
    let seed = std::env::var("SEED").map_or(0, |seed| seed.parse().unwrap());
    let seeds = std::env::var("SEEDS").map_or(1, |seeds| seeds.parse().unwrap());
    let run = |seed| World::new(seed, None).run().err().map(|broken| format!("{seed}: {broken}"));
    let broken: Vec<String> = (seed..seed + seeds).filter_map(run).collect();
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn every_mutant_is_caught() {
    let of_machine = Mutant::ALL.map(Bug::Machine);
    let mut escaped = Vec::new();
    for bug in of_machine.into_iter().chain([Bug::EffectsEarly, Bug::MarkerToldEarly]) {
        let caught =
            (0..1_000).find_map(|seed| Some((seed, World::new(seed, Some(bug)).run().err()?)));
        match caught {
            Some((seed, how)) => match bug {
                Bug::Machine(mutant) => println!("FOUND {mutant:?} seed {seed}: {how}"),
                _ => println!("FOUND {bug:?} seed {seed}: {how}"),
            },
            None => escaped.push(bug),
        }
    }
    assert!(escaped.is_empty(), "{escaped:?} escaped");
}

#[test]
fn a_seed_is_one_story() {
    let story = |seed| {
        let world = World::new(seed, None).run().ok().unwrap();
        (world.now, world.failovers, world.transactions, world.oracle.ended())
    };
    for seed in 0..10 {
        assert_eq!(story(seed), story(seed));
    }
}
