//! The engine on real devices and in real time.

#[allow(dead_code)] // the simulated tests use the rest
#[path = "../simulated/model"]
mod model {
    pub mod batches;
    pub mod transactions;
}

mod compaction_on_uring;
mod contract;
mod replica_on_uring;
mod store;
