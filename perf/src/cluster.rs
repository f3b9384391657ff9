//! `perf cluster`: what replication costs, and how long a cluster stands still.
//!
//! Three controllers and three brokers run on this machine, beside the load. Figures are either
//! client wait times, or ratios to the same disk and loopback in the same minute.

use std::time::Duration;

use clap::ValueEnum;

use crate::error::PerfError;
use crate::report::Report;
use crate::units;
use nodes::{NodeArgs, Nodes};

mod failover;
mod many;
mod moves;
pub mod nodes;
mod replicas;
pub mod retry;
mod synced;
pub mod view;
pub mod witnesses;

/// The available measurements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum What {
    /// Writes with acks=all against what the device and the loopback take.
    Synced,
    /// Processor time of followers against that of their leader.
    Replicas,
    /// How long a partition takes no writes while its leader is moved on purpose.
    Moves,
    /// How long metadata changes stall after the active controller is killed.
    Failover,
    /// Many partitions: creation, restarts of one broker, memory, idle cost.
    Many,
}

/// Options of `perf cluster`.
#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(flatten)]
    nodes: NodeArgs,
    /// Measurements to run [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    what: Vec<What>,
    /// Messages of 1 KiB per second, each a request of its own
    #[arg(long, default_value_t = 1_000.0)]
    rate: f64,
    /// Seconds of each slice of load
    #[arg(long, default_value = "2", value_parser = units::parse_seconds)]
    seconds: Duration,
    /// Number of rounds of each comparison, leader move or kill
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Number of topics in the many-partitions measurement
    #[arg(long, default_value_t = 10)]
    topics: usize,
    /// Partitions of each of those topics
    #[arg(long, default_value_t = 1_000)]
    partitions: usize,
}

impl Args {
    fn check(&self) -> Result<(), PerfError> {
        match self {
            _ if [self.rounds, self.topics, self.partitions].contains(&0) => {
                Err(PerfError::Usage("no number of things is 0".into()))
            }
            _ if self.rate <= 0.0 => Err(PerfError::Usage("--rate is above 0".into())),
            _ => Ok(()),
        }
    }

    fn wants(&self, what: What) -> bool {
        self.what.is_empty() || self.what.contains(&what)
    }
}

/// Runs the command.
pub fn run(args: &Args) -> Result<(), PerfError> {
    args.check()?;
    let mut nodes = Nodes::start(&args.nodes)?;
    let report = Report::begin(nodes.path(), &[]);
    if args.wants(What::Synced) {
        synced::run(args, &nodes, &report)?;
    }
    if args.wants(What::Replicas) {
        replicas::run(args, &nodes, &report)?;
    }
    if args.wants(What::Moves) {
        moves::run(args, &mut nodes, &report)?;
    }
    if args.wants(What::Failover) {
        failover::run(args, &mut nodes, &report)?;
    }
    if args.wants(What::Many) {
        many::run(args, &mut nodes, &report)?;
    }
    report.end();
    Ok(())
}
