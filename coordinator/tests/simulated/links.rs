//! One partition moves from a scripted source to three replicas.
//!
//! The logs, the partitions, the controller and the group machine are the real ones. Messages are direct calls in a
//! random order, so a replica may act on old metadata, and a response of the source may arrive after a promotion.

mod cases;
mod source;
mod world;

use coordinator::{group, link};
use engine::env::sim::Sim;

use crate::kit;
use world::{Outcome, World};

fn run(seed: u64) -> Outcome {
    let sim = Sim::new(seed);
    let node = sim.node();
    let env = node.env();
    let story = async { World::new(env, kit::random(seed)).await.run().await };
    node.run(story).expect("nobody ends the node")
}

#[test]
fn a_mirror_keeps_its_invariants() {
    let outcomes = kit::each_seed(200, run);
    let count = |has: fn(&Outcome) -> bool| outcomes.iter().filter(|it| has(it)).count();
    let counts = [
        ("promoted", count(|it| it.is_promoted)),
        ("failed over", count(|it| !it.is_promoted)),
        ("raised", count(|it| it.raises > 0)),
        ("truncated", count(|it| it.truncations > 0)),
        ("with a gap", count(|it| it.gaps > 0)),
        ("stale", count(|it| it.stale > 0)),
        ("with late responses", count(|it| it.late_responses > 0)),
    ];
    println!("{} seeds: {counts:?}", outcomes.len());
    if outcomes.len() >= 200 {
        assert!(counts.iter().all(|(_, seeds)| *seeds > 0), "{counts:?}");
    }
}

#[test]
fn mutants_are_caught() {
    for mutant in replication::mutant::Mutant::OF_MIRRORS {
        kit::catch(mutant, run);
    }
    for mutant in [link::Mutant::OffsetsUnclamped, link::Mutant::PromotesWhileMoving] {
        kit::catch(mutant, run);
    }
    let mutant = group::Mutant::CopyOverMembers;
    kit::catch(mutant, run);
}
