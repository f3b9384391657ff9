//! The same promises when another version of the program opens the log. It rebuilds the state that
//! it does not understand, and no deleted record returns.

use std::path::Path;

use engine::env::sim::{End, Random, Stream};
use engine::env::{File, Open};

use super::each_seed;
use super::promise::{DIR, Kept};
use super::workload::World;

/// Where a checkpoint says its version, in its first four bytes of so many.
const VERSION_AT: usize = 4;

/// A life, a quiet end, and a start by a program that knows neither checkpoint.
pub fn upgrade(seed: u64, world: World) -> Kept {
    let random = Random::new(seed, Stream::Workload, 7_000);
    world.live(world.steps)?;
    world.rest();
    world.node.end(End::Kill);
    let env = world.node.env();
    let rewritten = world.node.run(async {
        for slot in ["checkpoint.a", "checkpoint.b"] {
            let Ok(file) = env.open(&Path::new(DIR).join(slot), Open::Write) else {
                continue;
            };
            let mut bytes = file.read_at(0, VERSION_AT + 1).await.expect("it is there").to_vec();
            bytes[VERSION_AT] ^= 0x40;
            file.put(&bytes, 0).expect("there is room");
            file.sync().await.expect("the disk works");
        }
    });
    rewritten.expect("nobody ends the node");
    world.promise.borrow_mut().forget_producers();
    world.after(if random.chance(1, 2) { End::Kill } else { End::PowerCut })
}

#[test]
fn another_version_brings_nothing_back() {
    each_seed(1_000, |seed| upgrade(seed, World::new(seed)));
    each_seed(250, |seed| upgrade(seed, World::compacting(seed)));
}
