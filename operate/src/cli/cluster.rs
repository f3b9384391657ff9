//! `ringbolt cluster`: commands about a whole cluster.

use super::{Connection, Outcome, status};

#[derive(clap::Args, Debug)]
pub(super) struct Line {
    #[command(subcommand)]
    verb: Verb,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Show brokers, disks and the quorum, and where it hurts.
    Status {
        /// Exit with 1 if a finding is critical or needs action soon, or something could not be checked
        #[arg(long)]
        check: bool,
    },
    /// Spread replicas by size and leaders by load, over brokers and disks; shows the plan first.
    Balance(super::balance::Balance),
    /// Move one partition to other brokers, or to another directory.
    Move(super::balance::MoveOne),
    /// Take all leadership from a broker, and end when it is safe to stop.
    Drain(super::drain::Drain),
    /// Read all data from the disks, check it, and repair damage from other replicas.
    Scrub(super::scrub::Scrub),
    /// Delete the objects in the bucket that no living topic needs; shows them first.
    CleanBucket(super::clean_bucket::CleanBucket),
    /// Delete the copies of partitions that brokers keep and do not serve; shows them first.
    CleanCopies(super::clear::Clear),
    /// Acknowledge lost records, so that the status no longer tells of them; shows them first.
    AcceptLoss(super::clear::Clear),
    #[command(flatten)]
    Steer(super::steer::Verb),
}

impl Line {
    pub(super) fn run(self) -> Outcome {
        let connection = &self.connection;
        match self.verb {
            Verb::Steer(verb) => verb.run(connection),
            Verb::Status { check } => status::run(connection, check),
            Verb::Balance(line) => line.run(connection),
            Verb::Move(line) => line.run(connection),
            Verb::Drain(line) => line.run(connection),
            Verb::Scrub(line) => line.run(connection),
            Verb::CleanBucket(line) => line.run(connection),
            Verb::CleanCopies(line) => line.clean_copies(connection),
            Verb::AcceptLoss(line) => line.accept_loss(connection),
        }
    }
}
