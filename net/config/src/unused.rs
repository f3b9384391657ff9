//! Ignored settings whose values still matter: the operator expects a behaviour from them, or tools
//! read them through DescribeConfigs.

use engine::config::Kind;

use super::{ConfigEntry, Layers, Resolved, Source, dynamic, log, settings};

const USE_LISTENERS: &str = "write the address into listeners and advertised.listeners";
const USE_METRICS: &str = "no Java reporter runs; set admin.listener, and scrape its /metrics";
const USE_DYNAMIC: &str = "as in Kafka, it counts only if it is set with `ringbolt config set`";
const USE_QUOTAS: &str = "set a default quota with `ringbolt quota set`";

/// A setting, its value that asks for nothing, and the advice for any other value.
const UNMET: &[(&str, &str, &str)] = &[
    ("advertised.host.name", "", USE_LISTENERS),
    ("advertised.port", "", USE_LISTENERS),
    ("controlled.shutdown.enable", "true", "a broker that stops hands its partitions over first"),
    ("controller.quorum.auto.join.enable", "false", "add a controller with `ringbolt quorum add`"),
    ("cordoned.log.dirs", "", "cordon a whole broker with `ringbolt config set`, and the value *"),
    (dynamic::FOLLOWER_RATE, "", USE_DYNAMIC),
    (
        "group.streams.rack.aware.assignment.tags",
        "",
        "standby tasks go to other processes, whatever their tags",
    ),
    ("host.name", "", USE_LISTENERS),
    ("kafka.metrics.reporters", "", USE_METRICS),
    (dynamic::LEADER_RATE, "", USE_DYNAMIC),
    ("log.cleaner.io.max.bytes.per.second", "", "compaction yields to clients, but has no rate"),
    ("metric.reporters", "", USE_METRICS),
    ("port", "9092", USE_LISTENERS),
    ("queued.max.request.bytes", "-1", "bound that memory with shard.queued.bytes.max"),
    ("quota.consumer.default", "", USE_QUOTAS),
    ("quota.producer.default", "", USE_QUOTAS),
    (dynamic::MOVE_RATE, "", USE_DYNAMIC),
    (
        "security.protocol",
        "PLAINTEXT",
        "it is a client's setting; listener.security.protocol.map protects a listener",
    ),
    ("transaction.partition.verification.enable", "true", "transactions are always verified"),
    ("transaction.two.phase.commit.enable", "false", "producers cannot use two-phase commit"),
];

/// The settings that DescribeConfigs lists although they have no effect, with Kafka's defaults.
const DESCRIBED: &[(&str, &str)] = &[
    ("background.threads", "10"),
    ("num.io.threads", "8"),
    ("num.network.threads", "3"),
    ("num.recovery.threads.per.data.dir", "2"),
    ("num.replica.fetchers", "1"),
    ("queued.max.requests", "500"),
    ("replica.fetch.min.bytes", "1"),
    ("replica.fetch.wait.max.ms", "500"),
    ("socket.receive.buffer.bytes", "102400"),
    ("socket.send.buffer.bytes", "102400"),
];

const ZOOKEEPER: &str = "zookeeper.connect";

/// The name of an ignored setting, if its value has to be kept. Other values may be secrets.
pub(super) fn kept(name: &str) -> Option<&'static str> {
    let names = UNMET.iter().map(|row| row.0).chain(DESCRIBED.iter().map(|row| row.0));
    names.chain([ZOOKEEPER]).find(|known| *known == name)
}

impl Layers {
    /// Warns of each ignored setting that asks for a behaviour.
    pub(super) fn warn_of_unmet(&mut self) {
        for (name, neutral, advice) in UNMET {
            if let Some(given) = self.given.get(name)
                && !given.text.trim().eq_ignore_ascii_case(neutral)
            {
                self.warnings.push(format!("{}: {name} has no effect: {advice}", given.source));
            }
        }
    }

    /// Refuses the settings of a node that would be a cluster of its own, although they expect other nodes.
    pub(super) fn refuse_accidental_cluster(&mut self) {
        const ROLES: &str = "process.roles";
        let roles = self.text(ROLES);
        let setting = match (roles.trim().is_empty(), roles.contains("controller")) {
            _ if !self.text("controller.quorum.voters").trim().is_empty() => return,
            (true, _) if !self.text(ZOOKEEPER).trim().is_empty() => ZOOKEEPER,
            (false, false) => ROLES,
            _ => return,
        };
        let cause =
            if setting == ROLES { "no controller is named" } else { "ZooKeeper is not used" };
        let why = format!(
            "{cause}, so this node would be a cluster of its own. For a cluster, add \
             controller.quorum.voters=ID@HOST:PORT,… with controller.listener.names and cluster.id. For a \
             single node, add process.roles=broker,controller"
        );
        self.wrong(setting, &why);
    }
}

impl Resolved {
    /// The settings for DescribeConfigs: [`Resolved::shown`], and Kafka's other names that tools read.
    pub fn described(&self) -> Vec<ConfigEntry> {
        let mut all = Vec::from_iter(self.shown());
        let older_names = [
            ("broker.id", "node.id", self.config.node_id.to_string()),
            ("log.dir", "log.dirs", self.config.data_dir.display().to_string()),
        ];
        for (name, newer, value) in older_names {
            let newer = self.shown_row(settings::find(newer).expect("it has a row"));
            let kind = if newer.kind == Kind::List { Kind::String } else { newer.kind };
            all.push(ConfigEntry { name, value: Some(value), kind, ..newer });
        }
        for log::Property { setting, synonym } in log::properties() {
            if all.iter().any(|shown| shown.name == synonym.name) {
                continue;
            }
            // As in Kafka, only the coarsest unit has a default.
            let is_coarsest = setting.synonyms.last().is_some_and(|it| it.name == synonym.name);
            let millis = setting.default.parse::<i64>().ok().filter(|_| is_coarsest);
            let (value, kind) = match synonym.unit {
                1 => (None, setting.kind),
                unit => (millis.map(|millis| (millis / unit).to_string()), Kind::Int),
            };
            let (name, sentence) = (synonym.name, setting.documentation());
            all.push(ConfigEntry { name, value, source: Source::Default, kind, sentence });
        }
        all.extend(DESCRIBED.iter().map(|&(name, default)| {
            let given = self.given.get(name);
            ConfigEntry {
                name,
                value: Some(given.map_or(default, |given| given.text.trim()).to_owned()),
                source: given.map_or(Source::Default, |given| given.source.clone()),
                kind: Kind::Int,
                sentence: "Has no effect here.",
            }
        }));
        all
    }
}
