//! Whole brokers, and whole clusters of them, on simulated machines. One program for all of it, because
//! building the broker for the simulator takes longer than most of these tests.

#[path = "simulated/admin.rs"]
mod admin;
#[path = "simulated/any_request.rs"]
mod any_request;
#[path = "simulated/backlogs.rs"]
mod backlogs;
#[path = "simulated/broker.rs"]
mod broker;
#[path = "simulated/conditional.rs"]
mod conditional;
#[path = "simulated/connections.rs"]
mod connections;
#[path = "simulated/consumer_groups.rs"]
mod consumer_groups;
#[path = "simulated/costly.rs"]
mod costly;
#[path = "../fuzz/entries.rs"]
#[expect(dead_code, reason = "the decoders have tests of their own")]
mod entries;
#[path = "simulated/failed_dir.rs"]
mod failed_dir;
#[path = "wire/frames.rs"]
mod frames;
#[path = "simulated/invalid_text.rs"]
mod invalid_text;
#[path = "simulated/late.rs"]
mod late;
#[path = "simulated/limits.rs"]
mod limits;
#[path = "simulated/lingering.rs"]
mod lingering;
#[path = "simulated/long_batches.rs"]
mod long_batches;
#[path = "simulated/owners.rs"]
mod owners;
#[path = "simulated/quotas.rs"]
mod quotas;
#[path = "simulated/replicas.rs"]
mod replicas;
#[path = "simulated/rights.rs"]
mod rights;
#[path = "simulated/shard_moves.rs"]
mod shard_moves;
#[path = "simulated/sim_cluster.rs"]
mod sim_cluster;
#[path = "simulated/thin_reads.rs"]
mod thin_reads;

use engine::env::sim::seeds;

/// Runs a test that asserts on the first `count` seeds, or on those that `SEED` and `SEEDS` name.
fn each_seed(count: u64, test: impl Fn(u64) + Sync) {
    seeds::all(seeds::chosen(count), |seed| {
        test(seed);
        Ok(())
    });
}

/// The system's allocator costs the simulations a tenth of their time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
