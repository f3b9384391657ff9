//! `perf bulk`: `perf acks` with other defaults. Producers write batches of 250 records of 1,000 bytes to three synced
//! replicas, which is the shape of the cluster benchmark that Apache Iggy publishes.

use crate::error::PerfError;
use crate::recording::Kind;

/// Records per second: 800 MB/s.
const RATE: f64 = 800_000.0;
/// A cluster that cannot take that rate gets this share of its peak.
const PEAK_SHARE: f64 = 0.8;

/// Options of `perf bulk`.
#[derive(clap::Args, Debug)]
#[group(id = "bulk")]
#[command(mut_arg("size", |arg| arg.default_value("1000")))]
#[command(mut_arg("batch", |arg| arg.default_value("250")))]
#[command(mut_arg("connections", |arg| arg.default_value("12")))]
#[command(mut_arg("partitions", |arg| arg.default_value("12")))]
#[command(mut_arg("in_flight", |arg| arg.default_value("2")))]
#[command(mut_arg("seconds", |arg| arg.default_value("5")))]
#[command(mut_arg("warm_up", |arg| arg.default_value("1")))]
#[command(mut_arg("nodes", |arg| arg.default_value("3")))]
#[command(mut_arg("replicas", |arg| arg.default_value("3").help("Replicas of each partition")))]
#[command(mut_arg("min_insync_replicas", |arg| arg.default_value("2").help("The topics' min.insync.replicas")))]
#[command(mut_arg("promises", |arg| arg.default_value("acks=all synced").help("Promises to compare")))]
#[command(mut_arg("rate", |arg| arg.help("Fixed rate in records per second [default: 800,000, or 80 % of the slowest peak]")))]
#[command(mut_arg("no_ladder", |arg| arg.hide(true)))]
#[command(mut_arg("no_consumer", |arg| arg.hide(true)))]
pub struct Args {
    #[command(flatten)]
    acks: super::Args,
}

/// Runs the command.
pub fn run(Args { acks }: Args) -> Result<(), PerfError> {
    super::run(&super::Args {
        no_ladder: true,
        no_consumer: true,
        wanted_rate: Some((RATE, PEAK_SHARE)),
        kind: Kind::Bulk,
        ..acks
    })
}
