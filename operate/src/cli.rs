//! The command line of `ringbolt`. Each subcommand has a file, with its flags and a `run`.

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

pub(crate) mod connection;
pub(crate) mod output;
pub(crate) mod scrub;
mod settings;

pub(crate) mod acl;
mod apply;
pub(crate) mod balance;
mod bench;
mod bug_report;
mod check;
mod clean_bucket;
mod clear;
mod cluster;
pub(crate) mod config;
mod consume;
mod decoding;
mod drain;
mod encoding;
mod export;
mod group;
mod incidents;
mod link;
mod log;
mod manual;
mod produce;
mod quorum;
mod quota;
mod registry;
mod schema;
mod share_group;
mod status;
mod steer;
mod top;
mod topic;
mod transaction;
pub(crate) mod user;

pub use connection::Connection;

/// The end of a command. `?` takes any error, and `Err("text".into())` is one.
pub type Outcome<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Ends a command that has already said why, with this exit code.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("exit code {0}")]
pub struct Exit(pub u8);

/// A broker for Kafka's clients, and the tools for any Kafka cluster.
#[derive(Parser, Debug)]
#[command(name = "ringbolt", version = crate::version::LONG, args_conflicts_with_subcommands = true)]
struct Line {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    broker: settings::Flags,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Run a broker (the default).
    Broker(settings::Flags),
    /// Run a controller: it votes in the metadata quorum and holds no partitions.
    #[command(alias = "coordinator")]
    Controller(settings::Flags),
    /// List, describe, create, trim and delete topics.
    Topic(topic::Line),
    /// Show consumer groups and their lag, and reset their offsets.
    Group(group::Line),
    /// Write each line of standard input as a record.
    Produce(produce::Line),
    /// Print the records of a topic.
    Consume(consume::Line),
    /// List, show, add, check and delete the schemas of a registry.
    Schema(schema::Line),
    /// List, describe and abort transactions.
    Transaction(transaction::Line),
    /// Show a node's settings, or show and change those of a running cluster.
    Config(config::Line),
    /// Print the topics, ACLs, quotas, users and cluster settings as YAML.
    Export(export::Line),
    /// Give the cluster the topics, ACLs, quotas, users and settings of such a file.
    Apply(apply::Line),
    /// See where a cluster hurts, and steer it.
    Cluster(cluster::Line),
    /// Watch the busiest clients and partitions, or see where the slowest requests spend their time.
    Top(top::Line),
    /// Mirror the topics of another cluster with their offsets, and take them over.
    Link(link::Line),
    /// The runbook, also as `ringbolt help incidents`: disk full, dead disk, lost quorum and more.
    Incidents(incidents::Line),
    /// Explain the metrics, or print a Grafana dashboard or Prometheus alerts for them.
    #[command(subcommand)]
    Metrics(crate::metrics::generate::Document),
    /// List, add and remove access rules.
    Acl(acl::Line),
    /// Limit the rates of users, clients and addresses.
    Quota(quota::Line),
    /// List, create and delete users with a password (SCRAM).
    User(user::Line),
    /// Compare the latencies of acks 0, 1 and all.
    Bench(bench::Line),
    /// Show, change or rebuild the metadata quorum.
    Quorum(quorum::Line),
    /// List, verify and dump the files of a stopped broker.
    Log(log::Line),
    /// Examine the settings, this machine and its drives, and say what to change. A danger gives exit code 1.
    Check(check::Line),
    /// Write versions, status, settings, metrics, the recent log and the machine's check into one file.
    BugReport(bug_report::Line),
    /// Print a shell's completion script, as for `source <(ringbolt completion bash)`.
    Completion {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Write the man pages.
    Man {
        /// The directory for them, such as /usr/local/share/man/man1
        dir: std::path::PathBuf,
    },
}

/// The definition of the whole command line.
pub fn command() -> clap::Command {
    Line::command()
}

/// Runs the process's command line. The exit code is 1 after a failure, and 2 after a wrong line.
pub fn main() -> ExitCode {
    let mut words = incidents::arguments();
    if let Some(code) = crate::schemas::worker::serve_if_asked(&words) {
        return code;
    }
    // Kafka's tools take these flags first, and so does a shell's alias.
    let leading = ["-b", "--bootstrap-server", "--command-config", "--request-timeout", "--format"];
    let flags =
        words.iter().skip(1).step_by(2).take_while(|word| leading.iter().any(|it| *word == it));
    let moved = 2 * flags.count();
    if moved < words.len() {
        words[1..].rotate_left(moved);
    }
    let line = Line::parse_from(words);
    let outcome = match line.command.unwrap_or(Command::Broker(line.broker)) {
        Command::Broker(flags) => flags.with_directory(|flags| flags.of_broker().and_then(serve)),
        Command::Controller(flags) => flags.of_controller().and_then(serve),
        Command::Topic(line) => line.run(),
        Command::Group(line) => line.run(),
        Command::Produce(line) => line.run(),
        Command::Consume(line) => line.run(),
        Command::Schema(line) => line.run(),
        Command::Transaction(line) => line.run(),
        Command::Acl(line) => line.run(),
        Command::Quota(line) => line.run(),
        Command::User(line) => line.run(),
        Command::Bench(line) => line.run(),
        Command::Completion { shell } => manual::completion(shell),
        Command::Man { dir } => manual::man(&dir),
        Command::Config(line) => line.run(),
        Command::Export(line) => line.run(),
        Command::Apply(line) => line.run(),
        Command::Cluster(line) => line.run(),
        Command::Top(line) => line.run(),
        Command::Link(line) => line.run(),
        Command::Incidents(line) => line.run(),
        Command::Metrics(document) => output::say(document.text().trim_end()),
        Command::Quorum(line) => line.run(),
        Command::Log(line) => line.run(),
        Command::Check(line) => line.run(),
        Command::BugReport(line) => line.run(),
    };
    let Err(error) = outcome else { return ExitCode::SUCCESS };
    if let Some(Exit(code)) = error.downcast_ref() {
        return ExitCode::from(*code);
    }
    output::note(format!("ringbolt: {error}"));
    if let Some(advice) = error.downcast_ref().and_then(client::admin::Error::advice) {
        output::note(format!("  {advice}"));
    }
    ExitCode::FAILURE
}

fn serve(resolved: ::config::Resolved) -> Outcome {
    #[cfg(feature = "registry")]
    let resolved = crate::built_in::identity::provide(resolved);
    _ = net::metrics::COMMIT.set(crate::version::COMMIT);
    let code = net::process::run(resolved, &crate::node::Operated);
    if code == ExitCode::SUCCESS { Ok(()) } else { Err(Exit(1).into()) }
}
