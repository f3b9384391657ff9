//! All tests of this crate that do not depend on real time, in one binary.
//!
//! `SEED=n cargo test -p coordinator --test simulated NAME` repeats one seed of a simulation.

mod assignors;
mod brokers;
mod comparisons;
mod consumer_cases;
mod controller;
mod controller_wire;
mod coordinators;
mod crash;
mod defaults;
mod group_costs;
mod group_runtime;
mod group_transactions;
mod groups;
mod heap;
mod kit;
mod links;
mod members;
mod quorum;
mod returns;
mod runtime;
mod share_cases;
mod share_groups;
mod simulation;
mod streams_cases;
mod streams_groups;
mod sweeps;
mod transaction_cases;
mod transactions;
