//! The flags of every command that talks to a cluster.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::admin::{Admin, Target};
use config::units;
use serde::Serialize;

use super::Outcome;
use super::output::{self, Format};

/// The variables that count where the command line does not say otherwise.
const ADDRESSES_VARIABLE: &str = "RINGBOLT_BOOTSTRAP_SERVER";
const FILE_VARIABLE: &str = "RINGBOLT_COMMAND_CONFIG";

/// The cluster, and the form of the output. The flags may stand before or after a verb.
#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "Connection and output", about = None, long_about = None)]
pub struct Connection {
    /// Brokers to ask first, with commas between them [default: those of --command-config, else
    /// $RINGBOLT_BOOTSTRAP_SERVER, else 127.0.0.1:9092]
    #[arg(short, long, global = true, value_name = "HOST:PORT")]
    bootstrap_server: Option<String>,
    /// A Kafka client's properties: bootstrap.servers, security.protocol, ssl.*, sasl.*
    /// [default: $RINGBOLT_COMMAND_CONFIG]
    #[arg(long, global = true, value_name = "FILE")]
    command_config: Option<PathBuf>,
    #[arg(skip = std::env::var_os(ADDRESSES_VARIABLE).map(|it| it.to_string_lossy().into_owned()))]
    addresses_of_variable: Option<String>,
    #[arg(skip = std::env::var_os(FILE_VARIABLE).filter(|it| !it.is_empty()).map(PathBuf::from))]
    file_of_variable: Option<PathBuf>,
    /// How long to wait for a response, and to retry
    #[arg(long, global = true, default_value = "15s", value_name = "DURATION", value_parser = units::parse_duration)]
    request_timeout: Duration,
    /// Output for people or for scripts
    #[arg(long, global = true, value_enum, default_value_t)]
    pub format: Format,
}

impl Connection {
    /// A client of the cluster. Its addresses are the first of: `-b`, those in the file of `--command-config`, the
    /// variable's, and those in the file that a variable names.
    pub fn admin(&self) -> Outcome<Admin> {
        let mut target = self.file().map_or(Ok(Target::plain("")), Target::of_file)?;
        let is_named_by_file = self.command_config.is_some() && !target.bootstrap.is_empty();
        let by_flag = self.bootstrap_server.as_ref().map(|it| ("--bootstrap-server", it));
        let by_variable = self.addresses_of_variable.as_ref().map(|it| (ADDRESSES_VARIABLE, it));
        if let Some((source, addresses)) = by_flag.or(by_variable.filter(|_| !is_named_by_file)) {
            target.bootstrap = Target::plain(addresses).bootstrap;
            if target.bootstrap.is_empty() {
                return Err(format!("{source} is empty: give it HOST:PORT").into());
            }
        } else if target.bootstrap.is_empty() {
            target.bootstrap.push("127.0.0.1:9092".into());
        }
        target.timeout = self.request_timeout.max(Duration::from_millis(1));
        Ok(Admin::new(target))
    }

    /// Whether a flag or a variable names a cluster.
    pub(super) fn names_cluster(&self) -> bool {
        self.has_flag() || self.addresses_of_variable.is_some() || self.file_of_variable.is_some()
    }

    /// Whether a flag names one.
    pub(super) fn has_flag(&self) -> bool {
        self.bootstrap_server.is_some() || self.command_config.is_some()
    }

    /// The file of `--command-config`, or else of its variable.
    pub(super) fn file(&self) -> Option<&Path> {
        self.command_config.as_deref().or(self.file_of_variable.as_deref())
    }

    /// The flags by which a command with the same variables reaches the same cluster.
    pub(super) fn arguments(&self) -> Vec<OsString> {
        let timeout = format!("{}ms", self.request_timeout.as_millis());
        let mut words = vec!["--request-timeout".into(), timeout.into()];
        words.extend(self.bootstrap_server.iter().flat_map(|it| ["-b".into(), it.into()]));
        words.extend(
            self.command_config.iter().flat_map(|it| ["--command-config".into(), it.into()]),
        );
        words
    }

    /// Prints `value` as JSON, or `text` for people.
    pub fn show(&self, value: &impl Serialize, text: impl std::fmt::Display) -> Outcome {
        let text = match self.format {
            Format::Json => serde_json::to_string_pretty(value)?,
            Format::Table => text.to_string(),
        };
        output::say(output::escaped(&text))
    }
}
