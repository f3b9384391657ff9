//! # perf: the instrument
//!
//! Measures this broker, and any running cluster that speaks Kafka's protocol, from this machine or from
//! several ([`hosts`]). The packages install it as `ringbolt-perf`.
//!
//! * Open loop: requests are due at times that do not depend on the answers ([`schedule`]), and a
//!   latency counts from when its request was *due*, so that a stall delays every request that
//!   would have come during it.
//! * Ratios in one run: what is compared is interleaved in short slices on the same machine in the
//!   same minute; an absolute figure alone says little.
//! * Histograms are merged, percentiles never averaged; a percentile that too few samples carry
//!   is not shown ([`latency`]).
//! * Every report begins with the machine, and ends with what else kept it busy ([`machine`]).
//!
//! Load is made by plain threads and `poll`: this crate is outside the product.

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

mod access;
mod acks;
mod acls;
mod bound;
mod broker;
mod cluster;
mod conclusion;
mod connection;
mod coordinator;
mod counts;
mod deliver;
mod device;
mod engine_log;
mod error;
mod fetch;
mod figure;
mod files;
mod groups;
mod healing;
mod histogram;
mod history;
mod hosts;
mod idle;
mod jobs;
mod latency;
mod link;
mod load;
mod loopback;
mod machine;
mod manual;
mod matrix;
mod model_disk;
mod page;
mod process;
mod produce;
mod raw;
mod recording;
mod regression;
mod report;
mod scale;
mod scenario;
mod schedule;
mod shards;
mod share;
mod stall;
mod start;
mod summary;
mod tables;
mod template;
mod tiers;
mod topic;
mod traffic;
mod transactions;
mod units;
mod warnings;
mod watch;

#[derive(Parser, Debug)]
#[command(
    name = "perf",
    version,
    about = "Measures the broker: ratios in one run, latencies from the intended send time.",
    after_help = "Every command but `acls`, `engine` and `history` starts a broker of its own, with a data \
                  directory that it removes, unless it is told where one runs. `--help` of a \
                  command explains it. To measure a running cluster: ringbolt-perf acks --bootstrap HOST:PORT"
)]
struct Line {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Append + sync through the engine's log, against raw io_uring writes of the same size
    Engine(engine_log::Args),
    /// Produce at a fixed rate, or as fast as possible
    Produce(produce::Args),
    /// Fetch at a rate; or the newest data as fast as possible, against a raw loopback stream
    Fetch(fetch::Args),
    /// Compare acks 0, 1 and all and batch sizes, also with Apache Kafka, and write a report
    Acks(Box<acks::Args>),
    /// Batches of 250 kB to three synced replicas: the peak, and the latency at 800 MB/s, with a report
    Bulk(Box<acks::bulk::Args>),
    /// Kafka's Java clients on everyday workloads, for each ack mode, also on Apache Kafka, with a report
    Matrix(matrix::Args),
    /// Jobs beside the steady path, such as deletions, lookups, reassignments and restarts, also on Apache Kafka
    Jobs(jobs::Args),
    /// Count the allocations, task polls and instructions of a Produce and a Fetch
    Counts(counts::Args),
    /// Write the report of an `acks`, `bulk` or `workload` run again, from its run.json
    Report(acks::ReportArgs),
    /// Compare two `acks`, `bulk` or `workload` runs; exit with 1 if the second is worse beyond noise
    Compare(regression::Args),
    /// Run a workload file of the OpenMessaging Benchmark, and write a report
    Workload(Box<acks::workload::Args>),
    /// The effect of a disturbance on unrelated clients
    Scenario(scenario::Args),
    /// The cost of an idle broker with many partitions
    Idle(idle::Args),
    /// How CPU time and memory grow with clients, shards, partitions and segments
    Scale(scale::Args),
    /// A step from a light load to the peak, even and skewed: shards that follow the load, beside a fixed placement
    Shards(shards::Args),
    /// Consumer groups: offset commits, rebalances, churn, and compaction
    Groups(groups::Args),
    /// Share groups: accepted records on one partition, also on Apache Kafka
    Share(share::Args),
    /// Transactional copies, also on Apache Kafka, and an open transaction's effect on other
    /// clients
    Transactions(transactions::Args),
    /// Three controllers and three brokers: the cost of replication, and how long the cluster
    /// stalls
    Cluster(cluster::Args),
    /// Three nodes as the packages install them: pauses after a death or a frozen disk, repairs, and scrubs
    Healing(healing::Args),
    /// From start to the first acknowledged write: empty, and after SIGKILL
    Start(start::Args),
    /// A link beside MirrorMaker 2: catching up with Apache Kafka, a promotion, and memory
    Link(link::Args),
    /// Tiered storage beside plain PUTs and GETs on MinIO: uploads, reads, CPU time, a replaced broker, and memory
    Tiers(tiers::Args),
    /// The time of one ACL check among many rules
    Acls(acls::Args),
    /// Check client histories for lost, duplicated, reordered or changed records
    History(history::Args),
    /// Write the manual pages
    #[command(hide = true)]
    Man(manual::Args),
    /// Take orders on standard input, as `--hosts` starts it
    #[command(hide = true)]
    Worker,
}

/// Blocks of the log are large and short-lived; glibc gives such memory back to the kernel and
/// takes it again page by page.
#[global_allocator]
static ALLOCATOR: counts::Counting = counts::Counting;

fn main() -> ExitCode {
    security::java_options::export_krb5_conf();
    let outcome = match Line::parse().command {
        Command::Engine(args) => engine_log::run(&args),
        Command::Produce(args) => produce::run(&args),
        Command::Fetch(args) => fetch::run(&args),
        Command::Acks(args) => acks::run(&args),
        Command::Bulk(args) => acks::bulk::run(*args),
        Command::Matrix(args) => matrix::run(&args),
        Command::Jobs(args) => jobs::run(&args),
        Command::Counts(args) => counts::run(&args),
        Command::Report(args) => acks::report(&args),
        Command::Compare(args) => regression::run(&args),
        Command::Workload(args) => acks::workload::run(*args),
        Command::Scenario(args) => scenario::run(&args),
        Command::Idle(args) => idle::run(&args),
        Command::Scale(args) => scale::run(&args),
        Command::Shards(args) => shards::run(&args),
        Command::Groups(args) => groups::run(&args),
        Command::Share(args) => share::run(&args),
        Command::Transactions(args) => transactions::run(&args),
        Command::Cluster(args) => cluster::run(&args),
        Command::Healing(args) => healing::run(&args),
        Command::Start(args) => start::run(&args),
        Command::Tiers(args) => tiers::run(&args),
        Command::Link(args) => link::run(&args),
        Command::Acls(args) => acls::run(&args),
        Command::History(args) => history::run(&args),
        Command::Man(args) => manual::run(&args, Line::command()),
        Command::Worker => hosts::worker::run(),
    };
    let mut status = ExitCode::SUCCESS;
    for error in [outcome, topic::owned::remove_all()].into_iter().filter_map(Result::err) {
        eprintln!("perf: {error}");
        status = ExitCode::FAILURE;
    }
    status
}

#[test]
fn the_command_line_is_consistent() {
    Line::command().debug_assert();
}
