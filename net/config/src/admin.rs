//! The settings of the operator's tools inside a node: metrics, the console, the balancer and the schema registry.

use std::path::PathBuf;
use std::time::Duration;

use security::ureq::http::Uri;

use super::BrokerConfig;
use super::settings::{self, Apply, Setting, Values, row, section};

/// The name of an admin listener with TLS among the listeners, as in `listener.name.https.ssl.*`.
pub const HTTPS_LISTENER: &str = "HTTPS";
/// The client id of the console. Its reads do not count as consumed.
pub const CONSOLE_CLIENT_ID: &str = "ringbolt-console";

/// The topic in which a schema registry keeps its state.
pub const SCHEMAS_TOPIC: &str = "_schemas";

/// `admin.*` and `metrics.*`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdminConfig {
    /// Host and port for HTTP; `None`: disabled.
    pub listener: Option<(String, u16)>,
    /// Whether that port speaks HTTPS.
    pub has_tls: bool,
    /// How much the console allows.
    pub console: Console,
    /// A client's properties, with which the node's tools connect to the cluster.
    pub client: Option<PathBuf>,
    /// Whether metrics also have the names that Kafka's dashboards expect.
    pub kafka_names: bool,
}

/// `admin.console`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Console {
    /// Like `Write` on a loopback address, like `Off` on any other.
    #[default]
    Auto,
    /// There is no console.
    Off,
    /// It shows, and changes nothing.
    Read,
    /// It also produces records, changes topics and resets groups.
    Write,
}

/// `balance.*`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BalanceConfig {
    /// How far the balancer goes.
    pub mode: BalanceMode,
    /// Time between two rounds.
    pub interval: Duration,
    /// The distance from the mean that is left alone, in percent.
    pub threshold_percent: u32,
    /// Bytes per second that a broker sends or receives for moves.
    pub throttle_bytes: u64,
    /// Most replicas that move at once.
    pub moves_max: usize,
    /// No move fills a disk beyond this, in percent of its volume.
    pub fill_percent_max: u8,
}

/// `balance.mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BalanceMode {
    /// It does nothing.
    Off,
    /// It logs its plans.
    Plan,
    /// It logs its plans and executes them.
    On,
}

impl Default for BalanceConfig {
    fn default() -> BalanceConfig {
        BalanceConfig {
            mode: BalanceMode::Off,
            interval: Duration::from_secs(300),
            threshold_percent: 10,
            throttle_bytes: 50 << 20,
            moves_max: 4,
            fill_percent_max: 85,
        }
    }
}

impl BalanceConfig {
    /// These values under dynamic settings. A later one wins, and one that is invalid counts for nothing.
    pub fn with<'s>(self, dynamic: impl IntoIterator<Item = (&'s str, &'s str)>) -> BalanceConfig {
        let mut config = BrokerConfig { balance: self, ..BrokerConfig::default() };
        for (name, text) in dynamic {
            _ = settings::find(name).map(|row| row.apply(&mut config, text));
        }
        config.balance
    }
}

fn choice<T: Copy>(text: &str, choices: &[(&str, T)]) -> Result<T, String> {
    let names: Vec<_> = choices.iter().map(|(name, _)| *name).collect();
    let found = choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
    Ok(found.ok_or_else(|| format!("`{text}` is not one of {}", names.join(", ")))?.1)
}

fn host_and_port(address: &str) -> Result<(String, u16), String> {
    let parse = |(host, port): (&str, &str)| {
        Some((host.trim_matches(['[', ']']).into(), port.parse().ok()?))
    };
    address.rsplit_once(':').and_then(parse).ok_or_else(|| format!("`{address}` is not HOST:PORT"))
}

pub(super) const LISTENER: Setting = row(
    "admin.listener",
    Values::Text,
    "",
    "",
    "[https://]HOST:PORT of the console, /metrics, /healthz and /readyz; empty: disabled.",
    Apply::Text(|config, text| {
        let (scheme, address) = text.split_once("://").unwrap_or(("http", text));
        config.admin.has_tls = choice(scheme, &[("http", false), ("https", true)])?;
        config.admin.listener = (!text.is_empty()).then(|| host_and_port(address)).transpose()?;
        Ok(())
    }),
);

pub(super) const CONSOLE: Setting = row(
    "admin.console",
    Values::Text,
    "auto",
    "",
    "Web console: off, read, write (topics, records, offsets), or auto (write on loopback, else off).",
    Apply::Text(|config, text| {
        use Console::{Auto, Off, Read, Write};
        let all = [("auto", Auto), ("off", Off), ("read", Read), ("write", Write)];
        choice(text, &all).map(|console| config.admin.console = console)
    }),
);

pub(super) const CLIENT: Setting = row(
    "admin.client.config",
    Values::Text,
    "",
    "",
    "Client properties for lag metrics, the balancer and a console without logins; empty: as this node.",
    Apply::Text(|config, text| {
        config.admin.client = (!text.is_empty()).then(|| text.into());
        Ok(())
    }),
);

pub(super) const COMPAT: Setting = row(
    "metrics.compat",
    Values::Text,
    "none",
    "",
    "none, or kafka: /metrics also has the names that dashboards for Kafka expect.",
    Apply::Text(|config, text| {
        choice(text, &[("none", false), ("kafka", true)]).map(|on| config.admin.kafka_names = on)
    }),
);

pub(super) const BALANCE: Setting = row(
    "balance.mode",
    Values::Text,
    "off",
    "",
    "Spreading of leaders and replicas by size and load: off, plan (only logs it), or on.",
    Apply::Text(|config, text| {
        use BalanceMode::{Off, On, Plan};
        choice(text, &[("off", Off), ("plan", Plan), ("on", On)]).map(|it| config.balance.mode = it)
    }),
);

pub(super) const INTERVAL: Setting = row(
    "balance.interval.ms",
    Values::Number(1000, 86_400_000),
    "300000",
    "ms",
    "Time between two rounds of the balancer.",
    Apply::Number(|config, n| config.balance.interval = Duration::from_millis(n as u64)),
);

pub(super) const THRESHOLD: Setting = row(
    "balance.threshold.percent",
    Values::Number(1, 100),
    "10",
    "percent",
    "How far a broker or disk may be from the mean before the balancer moves anything.",
    Apply::Number(|config, n| config.balance.threshold_percent = n as u32),
);

pub(super) const THROTTLE: Setting = row(
    "balance.throttle.bytes",
    Values::Number(1, i64::MAX),
    "52428800",
    "bytes per second",
    "How fast a broker sends or receives the replicas that the balancer moves.",
    Apply::Number(|config, n| config.balance.throttle_bytes = n as u64),
);

pub(super) const MOVES: Setting = row(
    "balance.moves.max",
    Values::Number(1, 1000),
    "4",
    "replicas",
    "Most replicas that the balancer moves at once.",
    Apply::Number(|config, n| config.balance.moves_max = n as usize),
);

pub(super) const FILL: Setting = row(
    "balance.fill.percent.max",
    Values::Number(1, 100),
    "85",
    "percent",
    "The balancer fills no disk beyond this.",
    Apply::Number(|config, n| config.balance.fill_percent_max = n as u8),
);

section! {
    /// The built-in schema registry, and the one that the console asks.
    pub struct RegistryConfig in registry {
        REGISTRY_LISTENER => listener: Option<RegistryListener> = registry_listener,
            "schema.registry.listener", Values::Text, "", "",
            "HOST:PORT of the built-in schema registry, with the clients' TLS and users; empty: disabled.";
        REGISTRY => url: Option<String> = parse_url,
            "schema.registry.url", Values::Text, "", "",
            "The schema registry through which the console decodes records; empty: the built-in one.";
        REGISTRY_CLIENT => client: Option<PathBuf> = parse_path,
            "schema.registry.config", Values::Text, "", "",
            "Client properties with the login and the trust store for that registry.";
    }
}

/// `schema.registry.listener`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistryListener {
    /// `HTTP`, `HTTPS`, or the name of the listener whose security it takes; `None`: it chooses that itself.
    pub scheme: Option<String>,
    /// The host to listen on.
    pub host: String,
    /// The port.
    pub port: u16,
}

/// Reads `schema.registry.listener`.
pub fn registry_listener(text: &str) -> Result<Option<RegistryListener>, String> {
    let (scheme, address) = match text.split_once("://") {
        Some((scheme, address)) => (Some(scheme.to_uppercase()), address),
        None if text.is_empty() => return Ok(None),
        None => (None, text),
    };
    let (host, port) = host_and_port(address.trim_end_matches('/'))?;
    Ok(Some(RegistryListener { scheme, host, port }))
}

fn parse_url(text: &str) -> Result<Option<String>, String> {
    if text.is_empty() { Ok(None) } else { registry_urls(text).map(|_| Some(text.to_owned())) }
}

fn parse_path(text: &str) -> Result<Option<PathBuf>, String> {
    Ok((!text.is_empty()).then(|| text.into()))
}

/// The addresses of one schema registry, which have commas between them.
pub fn registry_urls(text: &str) -> Result<Vec<Uri>, String> {
    let parse = |url: &str| match url.trim().parse::<Uri>() {
        _ if url.contains('@') => {
            Err("a login belongs in basic.auth.user.info, not in the address".into())
        }
        Ok(uri) if matches!(uri.scheme_str(), Some("http" | "https")) && uri.query().is_none() => {
            Ok(uri)
        }
        _ => Err(format!("`{url}` is not http://HOST:PORT or https://HOST:PORT")),
    };
    text.split(',').map(parse).collect()
}
