//! Replication in simulated time. `SEED` and `SEEDS` choose the seeds.
//!
//! Two worlds share one model `controller`:
//! * `world` steps the pure cores and checks the invariants after each step. It is fast enough for
//!   races that show once in hundreds of seeds. `simulation` runs it.
//! * `cluster` runs `Partition` on real logs. Transactions and compaction exist only there.

mod cluster;
mod controller;
mod partition;
mod scenarios;
mod simulation;
mod world;
