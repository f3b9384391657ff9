//! The admin client's verdicts on the simulated cluster of `net`'s tests.

#[path = "../../net/tests/simulated/sim_cluster/parts.rs"]
#[expect(dead_code, reason = "the tests of `net` use the rest")]
mod sim_cluster;
#[path = "simulated/status.rs"]
mod status;

/// The system's allocator costs the simulations a tenth of their time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
