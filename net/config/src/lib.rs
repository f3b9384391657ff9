//! One typed tree of settings, built in layers: defaults, then a file with the syntax and names of
//! Kafka's `server.properties`, then the variables of Kafka's images if they are asked for, then
//! `RINGBOLT_…` variables, then flags. A later layer wins. Placeholders are replaced last.
//! Settings are parsed and validated once. Afterwards they are looked up by name only for display.
//!
//! Every error names its source: file and line, variable, or flag. All errors are reported
//! together, and any error keeps the broker from starting.

#![deny(unreachable_pub)]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use coordinator::cluster::Endpoint;
use coordinator::group::GroupConfig;
use coordinator::group::consumer::times::BoundsError;
use engine::config::{EngineLimits, Kind, LogOverrides};
use engine::env::real::Runtime;
use engine::ids::BrokerId;
use replication::config::ReplicationConfig;
use security::zeroize::Zeroizing;

pub mod admin;
mod behaviour;
mod bootstrap;
mod cluster;
pub mod connections;
pub mod copies;
pub mod dynamic;
mod fetch;
mod healing;
mod images;
pub mod internal;
pub mod limits;
pub mod links;
pub mod listeners;
pub mod log;
pub mod loggers;
pub mod names;
pub mod placement;
pub mod properties;
mod providers;
pub mod security_settings;
pub mod settings;
mod shards;
mod share;
mod store;
mod streams;
pub mod tiering;
pub mod topic;
pub mod typos;
pub mod units;
mod unused;
mod variables;

pub use images::IMAGE_DEFAULT;
pub use shards::ShardCount;
pub use variables::variable_name;

use cluster::ClusterConfig;
use listeners::Listener;

use internal::{InternalTopic, TransactionOptions};

/// A broker's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerConfig {
    /// Its node id.
    pub node_id: BrokerId,
    /// Its rack.
    pub rack: Option<String>,
    /// Whether it sends consumers to a replica in their own rack (KIP-392).
    pub prefers_rack: bool,
    /// Where it accepts clients; never empty.
    pub listeners: Vec<Listener>,
    /// How clients reach each listener; a port of 0 stands for the one that was bound.
    pub advertised: Vec<Endpoint>,
    /// `controller.listener.names`.
    pub controller_listener_names: Vec<String>,
    /// Those of `listeners` that have such a name. See [`listeners::of_controller`].
    pub controller_listeners: Vec<Listener>,
    /// The console's schema registry.
    pub registry: admin::RegistryConfig,
    /// Metrics, health checks and the console.
    pub admin: admin::AdminConfig,
    /// The balancer, as of the start.
    pub balance: admin::BalanceConfig,
    /// Its place in a cluster of several nodes; `None`: this node is the whole cluster.
    pub cluster: Option<ClusterConfig>,
    /// Time between heartbeats to the controller.
    pub heartbeat: Duration,
    /// How long the active controller may be silent.
    pub election_timeout: Duration,
    /// Replication settings.
    pub replication: ReplicationConfig,
    /// The first of its log directories, where a new node puts its metadata.
    pub data_dir: PathBuf,
    /// The other log directories.
    pub more_dirs: Vec<PathBuf>,
    /// A directory that stores the metadata in place of a log directory.
    pub metadata_dir: Option<PathBuf>,
    /// Compaction, as of the start.
    pub cleaner: behaviour::CleanerConfig,
    /// How many shards it starts.
    pub shards: ShardCount,
    /// Their processors, and how partitions are spread over them.
    pub placement: placement::PlacementConfig,
    /// Their cache, journal and way of writing.
    pub store: store::StoreConfig,
    /// Stalled disks, elections after a crash, and the scrubber.
    pub healing: healing::HealingConfig,
    /// Tiered storage, without the bucket's place and keys.
    pub tiering: self::tiering::TieringConfig,
    /// Whether it has a bucket, whose buffers take a part of the cache's memory.
    pub has_bucket: bool,
    /// The event loop of the shards.
    pub runtime: Runtime,
    /// Whether epoll serves where io_uring is unavailable.
    pub may_fall_back: bool,
    /// Whether each shard is bound to a core.
    pub pins_shards: bool,
    /// Limits and defaults of the controller: topics, partitions, snapshots.
    pub topics: coordinator::config::Config,
    /// Settings of consumer groups.
    pub groups: GroupConfig,
    /// Whether groups may speak the consumer protocol here, if the cluster has switched it on.
    pub consumer_protocol: bool,
    /// Settings of the topic that stores groups.
    pub offsets_topic: InternalTopic,
    /// Transactions.
    pub transactions: TransactionOptions,
    /// Whether asking for a topic's metadata may create it.
    pub auto_create_topics: bool,
    /// Longest request, in bytes, its length prefix not counted.
    pub request_bytes_max: usize,
    /// Limits on the number of connections, as of the start.
    pub connections: connections::ConnectionLimits,
    /// How long a connection may be silent; `None`: for ever.
    pub connection_idle_max: Option<Duration>,
    /// Bytes of requests and responses of one connection beyond which its socket is not read. One
    /// request of any permitted length is always read.
    pub connection_queued_bytes_max: usize,
    /// Limit on the request and response bytes of all connections of one shard; 0: it follows the memory.
    pub shard_queued_bytes_max: usize,
    /// The idempotent producers that each shard adds to the broker's table; 0: they follow the memory.
    pub shard_producers_max: usize,
    /// Further limits.
    pub limits: limits::LimitsConfig,
    /// Most record bytes in one fetch response; its first batch is always whole.
    pub fetch_bytes_max: usize,
    /// Most incremental fetch sessions of the broker.
    pub fetch_sessions_max: usize,
    /// Most partitions in one DescribeTopicPartitions response.
    pub describe_partitions_max: usize,
    /// Broker-wide values of topic settings; only those given.
    pub log: LogOverrides,
    /// Limits of the engine of each shard.
    pub engine: EngineLimits,
    /// Encryption, logins and permissions.
    pub security: security::Settings,
}

impl BrokerConfig {
    /// All of `log.dirs`.
    pub fn log_dirs(&self) -> Vec<PathBuf> {
        [std::slice::from_ref(&self.data_dir), &self.more_dirs].concat()
    }
}

impl Default for BrokerConfig {
    fn default() -> BrokerConfig {
        let address = || ("PLAINTEXT".to_string(), "127.0.0.1".to_string(), 9092);
        let (name, host, port) = address();
        let (listener, advertised_host, advertised_port) = address();
        BrokerConfig {
            node_id: BrokerId(1),
            rack: None,
            prefers_rack: false,
            listeners: vec![Listener { name, host, port }],
            advertised: vec![Endpoint { listener, host: advertised_host, port: advertised_port }],
            controller_listener_names: Vec::new(),
            controller_listeners: Vec::new(),
            registry: Default::default(),
            admin: Default::default(),
            balance: Default::default(),
            cluster: None,
            heartbeat: Duration::from_millis(300),
            election_timeout: Duration::from_millis(300),
            replication: ReplicationConfig::default(),
            data_dir: PathBuf::from("./ringbolt-data"),
            more_dirs: Vec::new(),
            metadata_dir: None,
            cleaner: Default::default(),
            shards: ShardCount::Auto,
            placement: Default::default(),
            store: Default::default(),
            healing: Default::default(),
            tiering: Default::default(),
            has_bucket: false,
            runtime: Runtime::Uring,
            may_fall_back: true,
            pins_shards: true,
            topics: coordinator::config::Config::default(),
            groups: GroupConfig::default(),
            consumer_protocol: true,
            offsets_topic: InternalTopic::default(),
            transactions: TransactionOptions::default(),
            auto_create_topics: true,
            request_bytes_max: 104_857_600,
            connections: connections::ConnectionLimits::default(),
            connection_idle_max: Some(Duration::from_secs(600)),
            connection_queued_bytes_max: 16 << 20,
            shard_queued_bytes_max: 0,
            shard_producers_max: 0,
            limits: Default::default(),
            fetch_bytes_max: 55 << 20,
            fetch_sessions_max: 1000,
            describe_partitions_max: 2000,
            log: LogOverrides::default(),
            engine: EngineLimits::default(),
            security: security::Settings::default(),
        }
    }
}

/// Where a value came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// The default; no layer set the value.
    Default,
    /// A line of a file.
    File {
        /// The file.
        path: PathBuf,
        /// The line, from 1.
        line: usize,
    },
    /// An environment variable.
    Variable(String),
    /// A command-line flag.
    Flag(&'static str),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Default => f.write_str("default"),
            Source::File { path, line } => write!(f, "{}:{line}", path.display()),
            Source::Variable(name) => f.write_str(name),
            Source::Flag(name) => f.write_str(name),
        }
    }
}

/// One value as it was given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Given {
    /// The text.
    pub text: String,
    /// Its source.
    pub source: Source,
}

/// An error in the configuration, with its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The source of the bad value.
    pub source: Source,
    /// The error message.
    pub message: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.source, self.message)
    }
}

/// The effect of the given settings, for `ringbolt check`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Review {
    /// The names of those that count.
    pub applied: BTreeSet<String>,
    /// The names of those without effect.
    pub ignored: BTreeSet<String>,
    /// All warnings, except the one that lists the ignored names.
    pub warnings: Vec<String>,
}

/// All errors of an invalid configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// At least one.
    pub problems: Vec<Problem>,
    /// The effect that the other settings would have.
    pub review: Review,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, problem) in self.problems.iter().enumerate() {
            if at > 0 {
                f.write_str("\n")?;
            }
            write!(f, "{problem}")?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigError {}

/// The sources of settings. They hold secrets, so they have no `Debug`.
#[derive(Default)]
pub struct Inputs {
    /// A file's path and text.
    pub file: Option<(PathBuf, String)>,
    /// All environment variables.
    pub variables: Vec<(String, String)>,
    /// Flags: the flag, the setting that it stands for, its value.
    pub flags: Vec<(&'static str, &'static str, String)>,
    /// The machine's name, for listeners on every interface.
    pub hostname: String,
}

/// A configuration, and where each part of it came from.
#[derive(Clone, Debug)]
pub struct Resolved {
    /// The typed tree.
    pub config: BrokerConfig,
    /// The given values, by name.
    given: BTreeMap<&'static str, Given>,
    /// The security settings, without their secrets.
    security: Vec<ConfigEntry>,
    bucket: Option<self::tiering::BucketConfig>,
    /// Warnings for the operator.
    pub warnings: Vec<String>,
    /// The effect of the given settings.
    pub review: Review,
}

/// Puts the layers together.
pub fn resolve(inputs: Inputs) -> Result<Resolved, ConfigError> {
    resolve_under(Path::new("/"), inputs)
}

/// The same on a file system at `root`, where a container may have mounts for Kafka.
fn resolve_under(root: &Path, mut inputs: Inputs) -> Result<Resolved, ConfigError> {
    let mut layers = Layers::default();
    if let Some((path, text)) = inputs.file {
        layers.read_file(path, &Zeroizing::new(text));
    }
    layers.read_java_options(&inputs.variables);
    inputs.variables.sort();
    if layers.wants_kafka_variables(&inputs.variables, &inputs.flags) {
        layers.read_kafka_variables(root, &inputs.variables);
    } else {
        layers.warn_of_kafka_variables(&inputs.variables);
    }
    layers.read_variables(&inputs.variables);
    for (flag, setting, value) in inputs.flags {
        layers.begin();
        layers.give(setting, value, Source::Flag(flag));
    }
    layers.resolve_placeholders(&inputs.variables);
    layers.finish(&inputs.hostname)
}

/// The values of the layers read so far.
#[derive(Default)]
struct Layers {
    /// By the setting's first name.
    given: BTreeMap<&'static str, Given>,
    /// The settings that the current layer gives: each one's first name, and the name used.
    layer: BTreeMap<&'static str, String>,
    /// The security settings of all layers, in their order.
    security: Vec<security_settings::Pending>,
    /// The settings `config.providers.*`.
    providers: BTreeMap<String, Given>,
    supplied: Vec<providers::Supplied>,
    /// The system properties in `KAFKA_OPTS`.
    java_options: security::settings::Properties,
    ignored: Vec<String>,
    removed: Vec<String>,
    of_vendors: Vec<String>,
    /// Those of them that ask for the encryption of a bucket.
    unmet_encryption: BTreeMap<String, Source>,
    /// The names in files that may end with a secret.
    mistyped: Vec<String>,
    warnings: Vec<String>,
    problems: Vec<Problem>,
}

impl Layers {
    /// Begins a new layer, whose values override all earlier ones.
    fn begin(&mut self) {
        self.layer.clear();
    }

    fn problem(&mut self, source: Source, message: String) {
        self.problems.push(Problem { source, message });
    }

    fn read_file(&mut self, path: PathBuf, text: &str) {
        let entries = match properties::parse(text) {
            Ok(entries) => entries,
            Err(malformed) => {
                let source = Source::File { path, line: malformed.line };
                return self.problem(source, malformed.reason);
            }
        };
        self.begin();
        let mut lines: BTreeMap<String, usize> = BTreeMap::new();
        let mut follows_secret = false;
        for entry in entries {
            let source = Source::File { path: path.clone(), line: entry.line };
            // For a line that may be a secret, or a part of one.
            let unquoted = match follows_secret {
                true => {
                    "unknown setting; does it lack its =, or the line before a backslash at its end?"
                }
                false => "unknown setting; write it as NAME=VALUE",
            };
            if typos::is_bare_word(&entry) {
                self.problem(source, unquoted.into());
                continue;
            }
            let properties::Entry { line, key, value, has_equals } = entry;
            let is_pair = has_equals && !value.trim_matches('=').is_empty();
            if typos::before_secret(&key).is_some() {
                self.mistyped.push(key.clone());
            }
            let has_row = settings::find(&key).is_some() || log::find(&key).is_some();
            if has_row || security_settings::owns(&key) || providers::owns(&key) {
                follows_secret = security_settings::is_secret(&key);
                self.give(&key, value, source.clone());
            } else if !self.ignore(&key, &value, &source) {
                let message = match did_you_mean(&key) {
                    guess if guess.is_empty() && (follows_secret || !is_pair) => unquoted.into(),
                    guess => format!("unknown setting {key}{guess}"),
                };
                self.problem(source, message);
                continue;
            }
            if let Some(earlier) = lines.insert(key.clone(), line) {
                self.warnings.push(format!("{source}: {key} was set on line {earlier}, too"));
            }
        }
    }

    /// Takes the secrets in mistyped names out of all that is shown.
    fn hide_mistyped(&mut self, review: &mut Review) {
        self.mistyped.sort_by_key(|name| std::cmp::Reverse(name.len()));
        for name in &self.mistyped {
            let shown = format!("{}[hidden]", typos::before_secret(name).unwrap_or_default());
            let messages = self.problems.iter_mut().map(|problem| &mut problem.message);
            for text in messages.chain(&mut self.warnings).chain(&mut review.warnings) {
                *text = text.replace(name, &shown);
            }
            for names in [&mut review.applied, &mut review.ignored] {
                if names.remove(name) {
                    names.insert(shown.clone());
                }
            }
        }
    }

    /// Notes a setting that has no effect here. Returns whether the name is one.
    fn ignore(&mut self, name: &str, text: &str, source: &Source) -> bool {
        match names::ignored(name) {
            Some(names::Ignored::Meaningless) => self.ignored.push(name.to_string()),
            Some(names::Ignored::Removed) => self.removed.push(name.to_string()),
            Some(names::Ignored::Vendor) => self.of_vendors.push(name.to_string()),
            None => return false,
        }
        self.note_encryption(name, text, source);
        if let Some(name) = unused::kept(name) {
            self.given.insert(name, Given { text: text.to_owned(), source: source.clone() });
        }
        true
    }

    /// Records a layer's value. It overrides earlier layers' values of the same setting, under any
    /// name. Within a layer, the name that wins is chosen at the end.
    fn give(&mut self, name: &str, text: String, source: Source) {
        // As in Kafka, these two yield to `node.id` and `log.dirs`.
        let has_log_dirs = self.layer.get("log.dirs").is_some_and(|used| used == "log.dirs");
        if name == "broker.id" && text.trim() == "-1" || name == "log.dir" && has_log_dirs {
            return;
        }
        if let Some(row) = settings::find(name) {
            if let Some(other) = self.layer.insert(row.name, name.to_string())
                && other != name
                && other != "log.dir"
                && self.given[row.name].text.trim() != text.trim()
            {
                let earlier = &self.given[row.name].text;
                let message = format!("{name} says {text}, but {other} says {earlier}");
                return self.problem(source, message);
            }
            self.given.insert(row.name, Given { text, source });
        } else if let Some(property) = log::find(name) {
            // Other synonyms of this topic setting count only if this layer gave them.
            for other in property.setting.synonyms {
                if !self.layer.contains_key(other.name) {
                    self.given.remove(other.name);
                }
            }
            self.layer.insert(property.synonym.name, name.to_string());
            self.given.insert(property.synonym.name, Given { text, source });
        } else if providers::owns(name) {
            self.providers.insert(name.to_owned(), Given { text, source });
        } else {
            self.security.push((name.into(), text.into(), source));
        }
    }

    fn finish(mut self, hostname: &str) -> Result<Resolved, ConfigError> {
        let mut config = BrokerConfig::default();
        for row in settings::SETTINGS {
            let Some(given) = self.given.get(row.name) else { continue };
            let (text, unknown_hosts) = match row.name == connections::OVERRIDES.name {
                true => connections::resolve_hosts(&given.text),
                false => (given.text.clone(), Vec::new()),
            };
            let (source, name) = (&given.source, row.name);
            let left_out =
                |host| format!("{source}: {name} leaves out {host}, which has no address");
            self.warnings.extend(unknown_hosts.into_iter().map(left_out));
            if let Err(reason) = row.apply(&mut config, &text) {
                let message = format!("{} cannot be `{}`: {reason}", row.name, given.text);
                self.problem(given.source.clone(), security_settings::hide_logins(&message));
            }
        }
        if let Err(reason) = config.connections.check() {
            self.wrong(connections::PER_IP.name, reason);
        }
        self.finish_groups(&mut config);
        self.finish_listeners(&mut config, hostname);
        self.finish_heartbeat(&mut config);
        let security = self.finish_security(&mut config);
        config.log = log::resolve(&self.given, &mut self.problems);
        self.finish_dirs(&mut config);
        let bucket = self.finish_bucket(&config.tiering);
        config.has_bucket = bucket.is_some();
        self.warn_of_unmet();
        let mut review = self.review(&security);
        self.finish_warnings();
        self.hide_mistyped(&mut review);
        let Layers { given, supplied, warnings, mut problems, .. } = self;
        if problems.is_empty() {
            return Ok(Resolved { config, given, security, bucket, warnings, review });
        }
        for problem in &mut problems {
            supplied.iter().for_each(|value| value.hide_in(problem));
        }
        Err(ConfigError { problems, review })
    }

    /// A controller without partitions needs only `metadata.log.dir`, unless it has run with the default directory.
    fn finish_dirs(&self, config: &mut BrokerConfig) {
        let is_controller = config.cluster.as_ref().is_some_and(|cluster| !cluster.serves);
        if let Some(dir) = &config.metadata_dir
            && is_controller
            && !self.given.contains_key("log.dirs")
            && !config.data_dir.exists()
        {
            config.data_dir = dir.clone();
        }
    }

    /// Checks that the group timeouts are consistent. The controller uses the same values.
    fn finish_groups(&mut self, config: &mut BrokerConfig) {
        let groups = &config.groups;
        if groups.session_max < groups.session_min {
            // Kafka would start with these values, but no member could join.
            let setting = "group.max.session.timeout.ms";
            self.wrong(setting, "must be greater than or equal to group.min.session.timeout.ms");
        }
        if let Err(BoundsError { setting, must, than }) = groups.consumer.times.check() {
            self.wrong(setting, &format!("must be {must} {than}"));
        }
        if let Err(BoundsError { setting, must, than }) =
            groups.share.check().and(groups.streams.check())
        {
            self.wrong(setting, &format!("must be {must} {than}"));
        }
        config.topics.group_times = config.groups.consumer.times;
        config.topics.share_groups = config.groups.share.clone();
        config.topics.streams_groups = config.groups.streams.clone();
    }

    /// Shortens a heartbeat interval with which the broker would be fenced. The session is the active
    /// controller's setting, so a node without that role counts on no more than the default.
    fn finish_heartbeat(&mut self, config: &mut BrokerConfig) {
        const NAME: &str = "broker.heartbeat.interval.ms";
        /// With three, a session outlasts one heartbeat that is lost and one that is late.
        const HEARTBEATS_PER_SESSION: u32 = 3;
        let Some(cluster) = config.cluster.as_ref().filter(|cluster| cluster.serves) else {
            return;
        };
        let mut session = config.topics.session_timeout;
        if !cluster.votes {
            session = session.min(coordinator::config::Config::default().session_timeout);
        }
        let Some(session) = session else { return };
        let millis_max = (session / HEARTBEATS_PER_SESSION).as_millis() as u64;
        if config.heartbeat <= Duration::from_millis(millis_max) {
            return;
        }
        config.heartbeat = Duration::from_millis(millis_max);
        let source = self.given.get(NAME).map_or(Source::Default, |given| given.source.clone());
        if source != Source::Default {
            self.warnings.push(format!(
                "{source}: {NAME} is lowered to {millis_max}, because a controller may fence this \
                 broker after {} ms (broker.session.timeout.ms)",
                session.as_millis()
            ));
        }
        self.given.insert(NAME, Given { text: millis_max.to_string(), source });
    }

    /// A setting's text, or its default.
    fn text(&self, name: &str) -> &str {
        let default = settings::find(name).map_or("", |row| row.default);
        self.given.get(name).map_or(default, |given| given.text.as_str())
    }

    fn finish_listeners(&mut self, config: &mut BrokerConfig, hostname: &str) {
        let text = |name| self.text(name);
        let given = listeners::Given {
            listeners: text("listeners"),
            advertised: Some(text("advertised.listeners")).filter(|text| !text.trim().is_empty()),
            controller_names: text("controller.listener.names"),
        };
        let resolved = match listeners::resolve(&given, hostname) {
            Ok(resolved) => resolved,
            Err(wrong) => return self.wrong(wrong.setting, &wrong.reason),
        };
        let advertised = listeners::parse(text("advertised.listeners")).unwrap_or_default();
        let own_hosts = Vec::from_iter(advertised.iter().map(|it| &*it.host).chain([hostname]));
        let servers =
            match bootstrap::parse(text(bootstrap::SETTING), &resolved.control, &own_hosts) {
                Ok(servers) => servers,
                Err(why) => return self.wrong(bootstrap::SETTING, &why),
            };
        let place = cluster::resolve(&cluster::Given {
            me: config.node_id,
            roles: text("process.roles"),
            voters: text("controller.quorum.voters"),
            bootstrap: &servers,
            id: text("cluster.id"),
            peer_listener: text("inter.broker.listener.name"),
            bound: &resolved.bound,
            control: &resolved.control,
        });
        match place {
            Ok(None) if resolved.bound.is_empty() => {
                return self.wrong("listeners", "no listener is left for clients");
            }
            Ok(None) => {
                self.refuse_accidental_cluster();
                let unopened = |listener: &Listener| {
                    let name = &listener.name;
                    format!(
                        "listener {name} is not opened: this node is the whole cluster; with \
                         cluster.id and controller.quorum.voters other nodes can join"
                    )
                };
                self.warnings.extend(resolved.control.iter().map(unopened));
                if !self.text("cluster.id").trim().is_empty() {
                    // Under that id it could later pass for a member of a cluster that it never joined.
                    self.warnings.push(
                        "cluster.id is not used: this node is the whole cluster, with an id of its own".into(),
                    );
                }
            }
            Ok(Some(place)) => {
                if place.serves && resolved.bound.is_empty() {
                    return self.wrong("listeners", "no listener is left for clients");
                }
                config.cluster = Some(place);
            }
            Err((setting, why)) => return self.wrong(setting, &why),
        }
        if !self.given.contains_key("listeners")
            && let Some(far) =
                resolved.advertised.iter().find(|it| !bootstrap::is_loopback(&it.host))
        {
            self.warnings.push(format!(
                "{} is advertised, but this node listens only on loopback; for Kafka's default, set \
                 listeners=PLAINTEXT://:9092",
                far.host
            ));
        }
        config.controller_listener_names = listeners::names(self.text("controller.listener.names"));
        config.controller_listeners = resolved.control;
        config.listeners = resolved.bound;
        config.advertised = resolved.advertised;
        self.warnings.extend(resolved.warnings);
    }

    fn wrong(&mut self, setting: &'static str, why: &str) {
        let given = self.given.get(setting);
        let source = given.map_or(Source::Default, |given| given.source.clone());
        self.problem(source, format!("{setting}: {why}"));
    }

    /// Sorts the given settings by their effect. `security` has those of security.
    fn review(&self, security: &[ConfigEntry]) -> Review {
        let ignored = self.ignored.iter().chain(&self.removed).chain(&self.of_vendors);
        let ignored: BTreeSet<String> = ignored.cloned().collect();
        let given = self.given.iter().map(|(name, given)| (*name, &given.source));
        let of_providers = self.providers.iter().map(|(name, given)| (&**name, &given.source));
        let of_security = security.iter().map(|shown| (shown.name, &shown.source));
        let applied = given.chain(of_providers).chain(of_security).filter(|(name, source)| {
            **source != Source::Default
                && !ignored.contains(*name)
                && !self.problems.iter().any(|problem| problem.source == **source)
        });
        let applied = applied.map(|(name, _)| name.to_owned()).collect();
        Review { applied, ignored, warnings: self.warnings.clone() }
    }

    fn finish_warnings(&mut self) {
        let mut sentences = Vec::new();
        for (names, why) in [
            (&mut self.ignored, "settings of Kafka that mean nothing here were ignored"),
            (&mut self.removed, "settings that Kafka 4 has removed were ignored"),
            (&mut self.of_vendors, "settings of vendors and plug-ins were ignored"),
        ] {
            names.sort();
            names.dedup();
            if !names.is_empty() {
                sentences.push(format!("{why}: {}", names.join(", ")));
            }
        }
        if !sentences.is_empty() {
            self.warnings.push(sentences.join("; "));
        }
    }
}

/// `; did you mean …?`, when a known name is near.
fn did_you_mean(name: &str) -> String {
    let known = settings::SETTINGS.iter().map(|row| row.name);
    let known = known
        .chain(log::properties().map(|property| property.synonym.name))
        .chain(security_settings::rows().map(|row| row.name))
        .chain(names::all_ignored());
    nearest(name, known)
}

fn nearest<'k>(name: &str, known: impl Iterator<Item = &'k str>) -> String {
    let near = known
        .map(|known| (strsim::damerau_levenshtein(name, known), known))
        .min()
        .filter(|(distance, known)| *distance <= 1 + known.len().min(name.len()) / 6);
    near.map(|(_, known)| format!("; did you mean {known}?")).unwrap_or_default()
}

/// One setting as it is shown: by `ringbolt config` and DescribeConfigs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigEntry {
    /// Its name.
    pub name: &'static str,
    /// Its value; `None`: unset, or secret ([`security_settings::is_secret`]).
    pub value: Option<String>,
    /// Where the value came from.
    pub source: Source,
    /// Its type.
    pub kind: Kind,
    /// Its description, in a sentence or two.
    pub sentence: &'static str,
}

impl Resolved {
    /// The bucket for tiered storage, if that is switched on.
    pub fn bucket(&self) -> Option<&self::tiering::BucketConfig> {
        self.bucket.as_ref()
    }

    /// Every setting with its value, in the order of the tables.
    pub fn shown(&self) -> impl Iterator<Item = ConfigEntry> {
        let rows = settings::SETTINGS.iter().map(|row| self.shown_row(row));
        rows.chain(self.security.iter().cloned()).chain(self.shown_log())
    }

    fn shown_row(&self, row: &settings::Setting) -> ConfigEntry {
        let given = self.given.get(row.name);
        let text = given.map_or(row.default, |given| given.text.trim());
        ConfigEntry {
            name: row.name,
            value: (!text.is_empty()).then(|| text.to_string()),
            source: given.map_or(Source::Default, |given| given.source.clone()),
            kind: row.values.kind(),
            sentence: row.sentence,
        }
    }

    /// The broker-wide values of topic settings. Each appears under its most precise name, and
    /// under another name (minutes, hours) if that one was given.
    fn shown_log(&self) -> impl Iterator<Item = ConfigEntry> {
        log::properties().filter_map(|log::Property { setting, synonym }| {
            let given = self.given.get(synonym.name);
            let first = setting.synonyms[0].name == synonym.name;
            let by_another = || self.config.log.text(setting.name);
            let value = match given {
                Some(given) => given.text.trim().to_string(),
                None if first => by_another().unwrap_or_else(|| setting.default.to_string()),
                None => return None,
            };
            let of_any = setting.synonyms.iter().find_map(|synonym| self.given.get(synonym.name));
            Some(ConfigEntry {
                name: synonym.name,
                value: Some(value),
                source: of_any.map_or(Source::Default, |given| given.source.clone()),
                kind: setting.kind,
                sentence: setting.documentation(),
            })
        })
    }
}

#[cfg(test)]
mod kafka_tests;
#[cfg(test)]
mod tests;
