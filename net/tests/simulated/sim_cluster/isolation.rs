//! One controller after another is cut off, from all nodes or only from its quorum. The brokers are
//! healthy, so none may be fenced, and all must keep receiving metadata.

use std::time::Duration;

use coordinator::quorum;
use engine::env::sim::seeds;
use futures_lite::future;
use wire::ErrorCode;

use super::Setup;
use super::scenarios::{create, is_up};
use super::world::World;

/// Enough for an election, and for a session to expire after it.
const SETTLING: Duration = Duration::from_secs(2);
const METADATA_LAG_MAX: Duration = Duration::from_secs(1);

fn run(seed: u64) -> Result<(), String> {
    let setup = Setup::default();
    let mut worlds = (seed << 8..).map(|seed| World::new(seed, setup));
    let world = worlds
        .find(|world| world.machines.len() == 6 && world.intruder.is_none())
        .expect("one seed in two");
    world.begin();
    world.sim.run_until(async {
        world.until("three brokers", |image| (1..=3).all(|id| is_up(image, id))).await;
        future::or(isolate_each(&world, seed.is_multiple_of(2)), watch_sessions(&world)).await
    })
}

async fn isolate_each(world: &World, from_all: bool) -> Result<(), String> {
    for victim in world.machines.iter().filter(|machine| machine.role.votes()) {
        for other in &world.machines {
            if other.id != victim.id && (from_all || other.role.votes()) {
                world.net.partition(&[&victim.node], &[&other.node]);
            }
        }
        world.sim.sleep(SETTLING).await;
        for broker in 1..=3 {
            // A broker responds once its own metadata has the topic.
            let (line, name) = (world.line_to(broker).await, format!("t-{}-{broker}", victim.id));
            let late = async {
                world.sim.sleep(METADATA_LAG_MAX).await;
                ErrorCode::RequestTimedOut
            };
            let code = future::or(create(&line, &name, 1), late).await;
            if code != ErrorCode::None {
                return Err(format!("MetadataArrives: {code} for {name}"));
            }
        }
        world.net.heal();
        // Blocked connections resume at their next retransmission.
        world.sim.sleep(SETTLING * 3).await;
    }
    Ok(())
}

async fn watch_sessions(world: &World) -> Result<(), String> {
    loop {
        if let Some(broker) = (1..=3).find(|&id| !is_up(&world.image(), id)) {
            return Err(format!("HealthyStayUnfenced: broker {broker} at {:?}", world.sim.now()));
        }
        world.sim.sleep(Duration::from_millis(5)).await;
    }
}

#[test]
fn an_isolated_controller_harms_no_broker() {
    seeds::all(seeds::chosen(8), run);
}

#[test]
fn mutants_are_caught() {
    seeds::catch(quorum::Mutant::WaitForSilent, run);
    seeds::catch(quorum::Mutant::FollowLagging, run);
}
