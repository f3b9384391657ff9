//! `ringbolt config`: the settings that a node would start with, and those of a running cluster.

use std::time::Duration;

use client::admin::{Config, Resource};
use config::{Resolved, units};
use net::limits::sizing::Sizing;
use net::process;

use super::output::{self, Confirm, progress, table};
use super::{Connection, Outcome, settings};

mod change;

#[derive(clap::Args, Debug)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Without a command, it prints the settings that a node would start with, and their sources.

Examples:
  ringbolt config --config node.properties
  ringbolt config --memory
  ringbolt config describe --broker 1
  ringbolt config set --topic hits retention.ms=3d retention.bytes=10GiB"
)]
pub(super) struct Line {
    #[command(subcommand)]
    verb: Option<Verb>,
    /// Explain every setting of a node
    #[arg(long)]
    docs: bool,
    /// Show the limits that follow from this machine, and the most memory that a broker takes with them
    #[arg(long, conflicts_with = "docs")]
    memory: bool,
    #[command(flatten)]
    flags: settings::Flags,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Show the settings in force in a running cluster, and their sources.
    #[command(alias = "get")]
    Describe {
        /// Show only the settings whose names contain one of these
        names: Vec<String>,
        /// Leave out the defaults
        #[arg(long)]
        changed: bool,
        #[command(flatten)]
        of: Subject,
    },
    /// Change settings in a running cluster. A change that deletes records says so, and asks.
    Set {
        /// The settings. Times and sizes may have units, as in retention.ms=7d
        #[arg(required = true, value_name = "NAME=VALUE", value_parser = setting)]
        settings: Vec<(String, String)>,
        #[command(flatten)]
        of: Subject,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Take back changes, so that the defaults apply again. It asks if those delete records.
    #[command(alias = "delete")]
    Unset {
        /// The settings
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        of: Subject,
        #[command(flatten)]
        confirm: Confirm,
    },
}

#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("of").required(true))]
struct Subject {
    /// The settings of this topic
    #[arg(short, long, group = "of")]
    topic: Option<String>,
    /// The settings of this broker
    #[arg(long, group = "of", value_name = "ID")]
    broker: Option<i32>,
    /// The log levels of this broker, such as root=debug; they last until it stops
    #[arg(long, group = "of", value_name = "ID")]
    loggers: Option<i32>,
    /// The settings that all brokers share
    #[arg(long, group = "of")]
    cluster: bool,
    /// The settings of this group
    #[arg(short, long, group = "of")]
    group: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

impl Line {
    pub(super) fn run(self) -> Outcome {
        match self.verb {
            None if self.docs => output::say(settings::docs()),
            None if self.memory => output::say(memory(self.flags.of_any_node()?)),
            None => output::say(settings::effective(&self.flags.of_any_node()?)),
            Some(Verb::Describe { names, changed, of }) => {
                let mut admin = of.connection.admin()?;
                let mut configs =
                    progress("Asking for settings", |_| admin.configs(&of.resource()))?;
                configs.retain(|it| {
                    names.is_empty() || names.iter().any(|name| it.name.contains(name))
                });
                configs.retain(|it| !changed || it.source != "default");
                of.connection.show(&configs, show(&configs))
            }
            Some(Verb::Set { settings, of, confirm }) => change::set(
                &of,
                confirm,
                settings.iter().map(|(name, value)| (&**name, &**value)).collect(),
            ),
            Some(Verb::Unset { names, of, confirm }) => {
                change::unset(&of, confirm, names.iter().map(String::as_str).collect())
            }
        }
    }
}

/// The limits of a broker on this machine, and its worst-case memory.
fn memory(resolved: Resolved) -> String {
    let settings = Vec::from_iter(resolved.shown());
    let mut config = resolved.config;
    process::memory::detect(&mut config);
    let sizing =
        Sizing::new(&config, process::shards::count(&config), process::memory::descriptors());
    sizing.fit(&mut config, &settings);
    let bytes = |count: usize| units::bytes(count as u64);
    let limits = [
        ("memory.bytes", bytes(sizing.memory_bytes)),
        ("shards", units::count(sizing.shards)),
        ("log.cache.bytes", bytes(sizing.cache_bytes(&config))),
        (
            "max.connections",
            units::count(sizing.connections_beside(&config, config.connections.max, 0)),
        ),
        ("socket.request.max.bytes", bytes(config.request_bytes_max)),
        ("shard.queued.bytes.max", bytes(sizing.request_bytes)),
        ("shard.producers.max", units::count(sizing.producers / sizing.shards)),
        ("coordinator.state.bytes.max", bytes(sizing.coordinator_bytes)),
        ("batch.decompressed.bytes.max", bytes(sizing.decompressed_bytes)),
        ("log.cleaner.dedupe.buffer.size", bytes(config.engine.dedupe_bytes)),
    ];
    let uses = sizing.memory_uses(&config);
    let total = ("all at once", uses.iter().map(|it| it.1).sum());
    let uses = uses.into_iter().chain([total]).map(|(name, most)| [name.to_owned(), bytes(most)]);
    let limits =
        table(["SETTING", ">IN FORCE"], limits.map(|(name, value)| [name.to_owned(), value]));
    format!("{limits}\n\n{}", table(["MEMORY FOR", ">AT MOST"], uses))
}

impl Subject {
    fn resource(&self) -> Resource {
        let named =
            self.topic.clone().map(Resource::Topic).or(self.group.clone().map(Resource::Group));
        named
            .or(self.broker.map(Resource::Broker))
            .or(self.loggers.map(Resource::Loggers))
            .unwrap_or(Resource::Cluster)
    }
}

/// Reads `NAME=VALUE`.
pub(super) fn pair(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.into(), value.into()))
}

/// Reads `NAME=VALUE`, and turns a time or size with a unit into Kafka's number.
pub(crate) fn setting(text: &str) -> Result<(String, String), String> {
    let (name, value) = pair(text)?;
    let value = match value.contains(char::is_alphabetic) {
        true if name.ends_with(".ms") => units::parse_duration(&value)?.as_millis().to_string(),
        true if is_size(&name) => units::parse_bytes(&value)?.to_string(),
        _ => value,
    };
    Ok((name, value))
}

fn is_size(name: &str) -> bool {
    name.contains("byte") || name.ends_with(".throttled.rate")
}

/// The value of one setting.
pub(super) fn value<'c>(configs: &'c [Config], name: &str) -> Option<&'c str> {
    configs.iter().find(|it| it.name == name)?.value.as_deref()
}

/// A value, followed by its meaning if it is a large time or size.
pub(crate) fn explained(name: &str, value: &str) -> String {
    match value.parse().ok().filter(|it| (1024..i64::MAX as u64).contains(it)) {
        Some(ms) if name.ends_with(".ms") => {
            format!("{value} ({})", units::duration(Duration::from_millis(ms)))
        }
        Some(bytes) if is_size(name) => format!("{value} ({})", units::bytes(bytes)),
        _ => value.into(),
    }
}

/// A table of settings.
pub(super) fn show(configs: &[Config]) -> String {
    let rows = configs.iter().map(|it| {
        let value = it.value.as_deref().unwrap_or(if it.sensitive { "[hidden]" } else { "-" });
        [it.name.clone(), it.source.into(), explained(&it.name, value)]
    });
    table(["SETTING", "SOURCE", "VALUE"], rows)
}
