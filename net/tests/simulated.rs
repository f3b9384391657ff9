//! Whole brokers, and whole clusters of them, on simulated machines. One program for all of it, because
//! building the broker for the simulator takes longer than most of these tests.

#[path = "simulated/admin.rs"]
mod admin;
#[path = "simulated/any_request.rs"]
mod any_request;
#[path = "simulated/broker.rs"]
mod broker;
#[path = "simulated/consumer_groups.rs"]
mod consumer_groups;
#[path = "../fuzz/entries.rs"]
#[expect(dead_code, reason = "the decoders have tests of their own")]
mod entries;
#[path = "wire/frames.rs"]
mod frames;
#[path = "simulated/long_batches.rs"]
mod long_batches;
#[path = "simulated/sim_broker.rs"]
mod sim_broker;
#[path = "simulated/sim_cluster.rs"]
mod sim_cluster;
