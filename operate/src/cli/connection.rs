//! The flags of every command that talks to a cluster.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;

use super::Outcome;
use super::output::{self, Format};
use crate::admin::{Admin, Target};
use crate::units;

/// The cluster, and the form of the output. The flags may stand before or after a verb.
#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "Connection and output", about = None, long_about = None)]
pub struct Connection {
    /// Brokers to ask first, with commas between them [default: 127.0.0.1:9092]
    #[arg(
        short,
        long,
        global = true,
        env = "RINGBOLT_BOOTSTRAP_SERVER",
        hide_env_values = true,
        value_name = "HOST:PORT"
    )]
    bootstrap_server: Option<String>,
    /// A Kafka client's properties: bootstrap.servers, security.protocol, ssl.*, sasl.*
    #[arg(
        long,
        global = true,
        env = "RINGBOLT_COMMAND_CONFIG",
        hide_env_values = true,
        value_name = "FILE"
    )]
    command_config: Option<PathBuf>,
    /// How long to wait for a response, and to retry
    #[arg(long, global = true, default_value = "15s", value_name = "DURATION", value_parser = units::parse_duration)]
    request_timeout: Duration,
    /// Output for people or for scripts
    #[arg(long, global = true, value_enum, default_value_t)]
    pub format: Format,
}

impl Connection {
    /// A client of the cluster. A flag or variable wins over `bootstrap.servers` of the file.
    pub fn admin(&self) -> Outcome<Admin> {
        let mut target =
            self.command_config.as_deref().map_or(Ok(Target::plain("")), Target::of_file)?;
        if let Some(addresses) = &self.bootstrap_server {
            target.bootstrap = Target::plain(addresses).bootstrap;
            if target.bootstrap.is_empty() {
                return Err("--bootstrap-server is empty: give it HOST:PORT".into());
            }
        } else if target.bootstrap.is_empty() {
            target.bootstrap.push("127.0.0.1:9092".into());
        }
        target.timeout = self.request_timeout.max(Duration::from_millis(1));
        Ok(Admin::new(target))
    }

    /// Whether a flag or a variable names a cluster.
    pub(super) fn names_cluster(&self) -> bool {
        self.bootstrap_server.is_some() || self.command_config.is_some()
    }

    /// Whether a flag names one.
    pub(super) fn has_flag(&self) -> bool {
        let variable = std::env::var_os;
        self.bootstrap_server.clone().map(Into::into) != variable("RINGBOLT_BOOTSTRAP_SERVER")
            || self.command_config.clone().map(Into::into) != variable("RINGBOLT_COMMAND_CONFIG")
    }

    /// The file of `--command-config`.
    pub(super) fn file(&self) -> Option<&Path> {
        self.command_config.as_deref()
    }

    /// The flags by which another command reaches the same cluster.
    pub(super) fn arguments(&self) -> Vec<OsString> {
        let timeout = format!("{}ms", self.request_timeout.as_millis());
        let mut words = vec!["--request-timeout".into(), timeout.into()];
        words.extend(self.bootstrap_server.iter().flat_map(|it| ["-b".into(), it.into()]));
        words.extend(self.file().into_iter().flat_map(|it| ["--command-config".into(), it.into()]));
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
