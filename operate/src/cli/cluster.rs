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
        /// Exit with 1 if a finding is critical, or a replica or controller is behind
        #[arg(long)]
        check: bool,
    },
}

impl Line {
    pub(super) fn run(self) -> Outcome {
        let connection = &self.connection;
        match self.verb {
            Verb::Status { check } => status::run(connection, check),
        }
    }
}
