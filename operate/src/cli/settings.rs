//! The settings of a node: from flags, variables and the file of `--config`, and as text.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::path::PathBuf;

use client::admin::read_settings;
use config::properties::escape;
use config::settings::SETTINGS;
use config::{Inputs, Resolved, Source, log, resolve, security_settings, variable_name};

use super::Outcome;

/// The defaults of `--dev`. On loopback, the console is on by itself.
const DEV: [(&str, &str); 4] = [
    ("admin.listener", "127.0.0.1:9644"),
    DEV_REGISTRY,
    ("group.initial.rebalance.delay.ms", "0"),
    ("group.streams.initial.rebalance.delay.ms", "0"),
];

const DEV_REGISTRY: (&str, &str) = ("schema.registry.listener", "127.0.0.1:8081");

/// The settings that the package installs and its unit runs.
pub(super) const INSTALLED: &str = "/etc/ringbolt/ringbolt.properties";

/// A flag, the setting that it stands for, and its value.
type Flag = (&'static str, &'static str, String);

/// The flags that set up a node.
#[derive(clap::Args, Clone, Debug)]
#[command(about = None, long_about = None)]
pub(super) struct Flags {
    /// Address to accept clients on [default: 127.0.0.1:9092]
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// Address advertised to clients [default: the listen address]
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Directory that holds everything [default: ./ringbolt-data]
    #[arg(long, value_name = "DIR")]
    data: Option<String>,
    /// How many cores to run on [default: all; half if it listens on loopback only]
    #[arg(long, value_name = "N")]
    shards: Option<String>,
    /// Number of this broker in its cluster [default: 1]
    #[arg(long, value_name = "N")]
    node_id: Option<String>,
    /// Settings, in the syntax and with the names of Kafka's server.properties
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Take KAFKA_*, KAFKA_CFG_* and CLUSTER_ID as settings, as Kafka's container images do
    #[arg(long)]
    kafka_variables: bool,
    /// For development: loopback only, the console at http://127.0.0.1:9644, the schema registry on port 8081, groups start at once
    #[arg(long)]
    dev: bool,
    /// For tests: as --dev, with a free port, no console, and a temporary directory that goes when it stops
    #[arg(long, conflicts_with = "data")]
    temporary: bool,
}

impl Flags {
    /// Runs a broker, for which `--temporary` has a directory so long.
    pub(super) fn with_directory(mut self, run: impl FnOnce(Flags) -> Outcome) -> Outcome {
        let dir = self
            .temporary
            .then(|| tempfile::Builder::new().prefix("ringbolt-").tempdir())
            .transpose()?;
        self.data = dir.as_ref().map(|it| it.path().to_string_lossy().into()).or(self.data);
        run(self)
    }

    /// The settings of `ringbolt broker`: the file, under the variables, under the flags.
    pub(super) fn of_broker(&self) -> Outcome<Resolved> {
        self.resolve(None, variables())
    }

    /// The settings of `ringbolt controller`.
    pub(super) fn of_controller(&self) -> Outcome<Resolved> {
        self.resolve(Some(("controller", "process.roles", "controller".into())), variables())
    }

    /// The file may be a broker's or a controller's; only the node's command says which.
    pub(super) fn of_any_node(&self) -> Outcome<Resolved> {
        let flags = Flags { config: self.file_to_examine(), ..self.clone() };
        flags.of_broker().or_else(|error| {
            flags.of_controller().ok().filter(|it| it.config.listeners.is_empty()).ok_or(error)
        })
    }

    /// The file that is named, or else [`INSTALLED`] if it may exist. A node never starts with that
    /// default: started by root, it would take over the unit's files.
    pub(super) fn file_to_examine(&self) -> Option<PathBuf> {
        let named = self.config.clone().or(std::env::var_os("RINGBOLT_CONFIG").map(Into::into));
        named.or_else(|| std::fs::exists(INSTALLED).unwrap_or(true).then(|| INSTALLED.into()))
    }

    fn resolve(&self, role: Option<Flag>, variables: Vec<(String, String)>) -> Outcome<Resolved> {
        let by_variable = variables.iter().find(|(name, _)| name == "RINGBOLT_CONFIG");
        let path = self.config.clone().or(by_variable.map(|(_, path)| path.into()));
        let hostname = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
        let with = |more: Vec<Flag>| -> Outcome<Resolved> {
            let read = |path: &PathBuf| match read_settings(path) {
                Ok(text) => Ok((path.clone(), text)),
                Err(error) => Err(format!("{}: {error}", path.display())),
            };
            Ok(resolve(Inputs {
                file: path.as_ref().map(read).transpose()?,
                variables: variables.clone(),
                flags: self
                    .clone()
                    .settings()
                    .into_iter()
                    .chain(role.clone())
                    .chain(more)
                    .collect(),
                hostname: hostname.clone().unwrap_or_else(|| "localhost".into()),
            })?)
        };
        let resolved = with(Vec::new())?;
        if !self.dev && !self.temporary {
            return Ok(resolved);
        }
        for host in resolved.config.listeners.iter().map(|listener| &listener.host) {
            if host != "localhost"
                && !host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
            {
                return Err(format!(
                    "--dev stays on loopback, but a listener is on `{host}`: leave --dev out"
                )
                .into());
            }
        }
        let is_unset =
            |name| resolved.shown().any(|it| it.name == name && it.source == Source::Default);
        let (flag, defaults) = match self.temporary {
            true => ("--temporary", &net::process::embedded::DEFAULTS[..]),
            false => ("--dev", &DEV[..]),
        };
        with(
            defaults
                .iter()
                .filter(|it| is_unset(it.0) && (**it != DEV_REGISTRY || may_run_dev_registry()))
                .map(|it| (flag, it.0, it.1.into()))
                .collect(),
        )
    }

    /// The flags by which another command gets the same settings.
    pub(super) fn arguments(&self) -> Vec<OsString> {
        let mut words =
            Vec::from_iter(self.config.iter().flat_map(|it| ["--config".into(), it.into()]));
        for (flag, _, value) in self.clone().settings() {
            words.push(flag.into());
            words.extend((flag != "--kafka-variables").then(|| value.into()));
        }
        words.extend(self.dev.then(|| "--dev".into()));
        words
    }

    /// Each flag with the setting that it stands for.
    fn settings(self) -> Vec<Flag> {
        [
            ("--listen", "listeners", self.listen),
            ("--advertise", "advertised.listeners", self.advertise),
            ("--data", "log.dirs", self.data),
            ("--shards", "shards", self.shards),
            ("--node-id", "node.id", self.node_id),
            ("--kafka-variables", "kafka.variables", self.kafka_variables.then(|| "true".into())),
        ]
        .into_iter()
        .filter_map(|(flag, setting, value)| Some((flag, setting, value?)))
        .collect()
    }
}

/// Many programs use the registry's port, such as another registry for the same broker. `--dev` starts beside them.
fn may_run_dev_registry() -> bool {
    let (name, address) = DEV_REGISTRY;
    let bound = std::net::TcpListener::bind(address);
    bound
        .inspect_err(|error| {
            tracing::warn!(
                "no schema registry runs on {address}: {error}; {name} chooses another port"
            )
        })
        .is_ok_and(|_| cfg!(feature = "registry"))
}

fn variables() -> Vec<(String, String)> {
    let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect()
}

/// The effective settings in file syntax, each with its source.
pub(super) fn effective(resolved: &Resolved) -> String {
    let mut text = String::new();
    for shown in resolved.shown() {
        let value = escape(shown.value.as_deref().unwrap_or(""));
        // Comments stand on lines of their own: what follows a value would be part of it.
        match &shown.source {
            Source::Default => _ = writeln!(text, "# {} = {value}", shown.name),
            source if security_settings::is_secret(shown.name) => {
                _ = writeln!(text, "# from {source}\n# {} = [hidden]", shown.name);
            }
            source => _ = writeln!(text, "# from {source}\n{} = {value}", shown.name),
        }
    }
    for warning in &resolved.warnings {
        _ = writeln!(text, "# warning: {warning}");
    }
    text
}

/// Every setting, explained.
pub(super) fn docs() -> String {
    let mut text = String::new();
    for row in SETTINGS.iter().chain(security_settings::rows()) {
        let unit = if row.unit.is_empty() { String::new() } else { format!(" {}", row.unit) };
        let default = if row.default.is_empty() { "none" } else { row.default };
        let default = format!("{default}{unit}");
        explain(&mut text, row.name, row.sentence, &row.values.describe(), &default);
    }
    text +=
        "Broker-wide values of what a topic can set for itself (the topic's name is given):\n\n";
    for log::Property { setting, synonym } in log::properties() {
        let sentence = format!("{}: {}", setting.name, setting.documentation());
        if synonym.unit == 1 {
            explain(
                &mut text,
                synonym.name,
                &sentence,
                &setting.valid.to_string(),
                setting.default,
            );
        } else {
            let values = format!("a number of {} ms", synonym.unit);
            explain(&mut text, synonym.name, &sentence, &values, "none");
        }
    }
    text
}

fn explain(text: &mut String, name: &str, sentence: &str, values: &str, default: &str) {
    let variable = variable_name(name);
    _ = writeln!(text, "{name}\n    {sentence}");
    if security_settings::is_per_listener(name) {
        _ = writeln!(text, "    for one listener: listener.name.LISTENER.{name}");
    }
    _ = writeln!(text, "    values: {values}; default: {default}\n    variable: {variable}\n");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Command, Line};
    use clap::Parser as _;
    use config::BrokerConfig;

    fn run(arguments: &[&str], variables: &[(&str, &str)]) -> Outcome<Resolved> {
        let line = Line::try_parse_from(["ringbolt"].iter().chain(arguments))?;
        let flags =
            if let Some(Command::Broker(flags)) = line.command { flags } else { line.broker };
        flags.resolve(None, variables.iter().map(|(n, v)| (n.to_string(), v.to_string())).collect())
    }

    #[track_caller]
    fn config(arguments: &[&str], variables: &[(&str, &str)]) -> BrokerConfig {
        run(arguments, variables).unwrap().config
    }

    #[test]
    fn nothing_said_is_a_broker_with_the_defaults() {
        assert_eq!(config(&[], &[]), BrokerConfig::default());
        assert_eq!(config(&["broker"], &[]), BrokerConfig::default());
    }

    #[test]
    fn flags_stand_before_or_after_the_command() {
        let flags = [
            "--listen",
            "0.0.0.0:19092",
            "--advertise",
            "kafka.example:443",
            "--data",
            "/x",
            "--shards",
            "3",
            "--node-id",
            "7",
        ];
        let default = config(&flags, &[]);
        let named: Vec<&str> = std::iter::once("broker").chain(flags).collect();
        assert_eq!(config(&named, &[]), default);
        assert_eq!((default.listeners[0].port, default.advertised[0].port), (19092, 443));
        assert_eq!(default.advertised[0].host, "kafka.example");
        assert_eq!(default.data_dir, PathBuf::from("/x"));
        assert_eq!(net::process::shards::count(&default), 3);
        assert_eq!(default.node_id.0, 7);
    }

    #[test]
    fn a_flag_wins_over_a_variable_and_that_over_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("server.properties");
        let text = "log.dirs=/file\nnode.id=1\nlisteners=PLAINTEXT://127.0.0.1:1\n";
        std::fs::write(&path, text).unwrap();
        let path = path.to_str().unwrap();
        let variables = [("RINGBOLT_DATA", "/variable"), ("RINGBOLT_NODE_ID", "2")];
        let all = config(&["--config", path, "--node-id", "3"], &variables);
        assert_eq!(all.listeners[0].port, 1);
        assert_eq!(all.data_dir, PathBuf::from("/variable"));
        assert_eq!(all.node_id.0, 3);
        let by_variable = config(&[], &[("RINGBOLT_CONFIG", path)]);
        assert_eq!(by_variable.data_dir, PathBuf::from("/file"));
    }

    #[test]
    fn a_file_that_is_not_there_is_named() {
        let error = run(&["--config", "/no/such/file"], &[]).unwrap_err();
        assert!(error.to_string().starts_with("/no/such/file: "), "{error}");
    }

    #[test]
    fn dev_stays_on_loopback_and_yields_to_other_settings() {
        let dev = config(&["--dev"], &[]);
        assert_eq!(dev.admin.listener, Some(("127.0.0.1".into(), 9644)));
        assert!(dev.groups.initial_rebalance_delay.is_zero());
        let moved = config(&["--dev"], &[("RINGBOLT_ADMIN_LISTENER", "localhost:1")]);
        assert_eq!(moved.admin.listener, Some(("localhost".into(), 1)));
        assert!(run(&["--dev", "--listen", "0.0.0.0:1"], &[]).is_err());
    }

    #[test]
    fn help_version_and_typos_are_clap_errors() {
        crate::cli::command().debug_assert();
        for (argument, code) in [("--help", 0), ("--version", 0), ("--port=1", 2), ("brocker", 2)] {
            assert_eq!(Line::try_parse_from(["ringbolt", argument]).unwrap_err().exit_code(), code);
        }
    }

    #[test]
    fn what_config_prints_is_a_file_that_says_the_same() {
        let variables = [("RINGBOLT_NUM_PARTITIONS", "6"), ("RINGBOLT_LOG_DIRS", "a\\b")];
        let flags = ["config", "--node-id", "5", "--listen", "localhost:9"];
        let text = effective(&run(&flags[1..], &variables).unwrap());
        assert!(text.contains("# from RINGBOLT_NUM_PARTITIONS\nnum.partitions = 6\n"), "{text}");
        assert!(text.contains("# from --node-id\nnode.id = 5\n"), "{text}");
        assert!(text.contains("# auto.create.topics.enable = true\n"), "{text}");
        let file = Some((PathBuf::from("f"), text));
        let again = resolve(Inputs { file, ..Inputs::default() }).unwrap();
        assert_eq!(again.config, config(&flags[1..], &variables));
    }

    #[test]
    fn the_docs_name_every_setting() {
        let text = docs();
        for row in SETTINGS.iter().chain(security_settings::rows()) {
            assert!(text.contains(&format!("{}\n    {}", row.name, row.sentence)));
        }
        for property in log::properties() {
            assert!(text.contains(&format!("\n{}\n    ", property.synonym.name)));
        }
    }
}
