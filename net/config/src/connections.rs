//! Limits on the connections of clients (KIP-402, KIP-612). They may change while a broker runs.

use std::collections::BTreeMap;
use std::net::{IpAddr, ToSocketAddrs};

use super::settings::{Apply, Setting, Values};

/// Kafka's value for "no limit".
pub const UNLIMITED: i64 = i32::MAX as i64;

/// The reason why a `max.connections.per.ip` that lets no address in is refused.
pub const NO_ADDRESS: &str = "can be set to zero only if max.connections.per.ip.overrides is set";

/// The limits of one broker, over all its shards.
#[derive(Clone, Debug, PartialEq)]
pub struct ConnectionLimits {
    /// `max.connections`.
    pub max: usize,
    /// `max.connection.creation.rate`, per second and at least 1; `None`: no limit.
    pub rate: Option<f64>,
    per_ip: usize,
    overrides: BTreeMap<IpAddr, usize>,
}

// The rate is a whole number.
impl Eq for ConnectionLimits {}

impl Default for ConnectionLimits {
    fn default() -> Self {
        let max = UNLIMITED as usize;
        ConnectionLimits { max, rate: None, per_ip: max, overrides: BTreeMap::new() }
    }
}

impl ConnectionLimits {
    /// The most connections from one address.
    pub fn max_of(&self, address: IpAddr) -> usize {
        self.overrides.get(&address.to_canonical()).copied().unwrap_or(self.per_ip)
    }

    /// Whether a limit of its own lets some address in.
    pub fn has_overrides(&self) -> bool {
        self.overrides.values().any(|max| *max > 0)
    }

    /// If only named addresses get in, those that `file` lets in do so too. An operator who is locked out
    /// can thus name an address in the broker's file.
    pub(super) fn keep_open(&mut self, file: &ConnectionLimits) {
        if self.per_ip == 0 {
            for (address, max) in &file.overrides {
                let own = self.overrides.entry(*address).or_default();
                *own = if *own == 0 { *max } else { *own };
            }
        }
    }

    /// Refuses limits that let no address in, as Kafka does.
    pub fn check(&self) -> Result<(), &'static str> {
        if self.per_ip > 0 || self.has_overrides() { Ok(()) } else { Err(NO_ADDRESS) }
    }
}

/// Replaces each host name in `host:count,…` by its addresses. Waits for DNS, so it is only for the start. A name without
/// an address is left out, and returned.
pub(super) fn resolve_hosts(text: &str) -> (String, Vec<&str>) {
    let (mut items, mut unknown) = (Vec::new(), Vec::new());
    for item in text.split(',').map(str::trim) {
        let is_name = |host: &str| host.trim_matches(['[', ']', ' ']).parse::<IpAddr>().is_err();
        let named = item.rsplit_once(':').filter(|(host, count)| {
            is_name(host)
                && host.contains(char::is_alphabetic)
                && count.trim().parse::<usize>().is_ok()
        });
        match named.map(|(host, count)| ((host.trim(), 0).to_socket_addrs(), host, count)) {
            None => items.push(item.to_owned()),
            Some((Ok(found), _, count)) => {
                items.extend(found.map(|it| format!("{}:{count}", it.ip())))
            }
            Some((Err(_), host, _)) => unknown.push(host),
        }
    }
    (items.join(","), unknown)
}

/// Parses `address:count,…`. A dynamic value has no host names, because a shard cannot wait for DNS.
fn overrides(text: &str) -> Result<BTreeMap<IpAddr, usize>, String> {
    let parse = |item: &str| {
        let (address, count) = item.rsplit_once(':')?;
        let address: IpAddr = address.trim_matches(['[', ']', ' ']).parse().ok()?;
        Some((address.to_canonical(), count.trim().parse().ok()?))
    };
    let wrong = |item| format!("`{item}` is not an IP address and a count, such as 10.0.0.1:200");
    let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
    items.map(|item| parse(item).ok_or_else(|| wrong(item))).collect()
}

pub(super) const MAX: Setting = Setting {
    name: "max.connections",
    alias: None,
    // Kafka takes 0, after which nobody can connect to take it back.
    values: Values::Number(1, UNLIMITED),
    default: "2147483647",
    unit: "connections",
    sentence: "Most connections of clients to this broker; further ones wait. The default follows the machine.",
    apply: Apply::Number(|config, n| config.connections.max = n as usize),
};

pub(super) const PER_IP: Setting = Setting {
    name: "max.connections.per.ip",
    values: Values::Number(0, UNLIMITED),
    sentence: "Most connections from one address; further ones are closed.",
    apply: Apply::Number(|config, n| config.connections.per_ip = n as usize),
    ..MAX
};

pub(super) const OVERRIDES: Setting = Setting {
    name: "max.connections.per.ip.overrides",
    alias: None,
    values: Values::Text,
    default: "",
    unit: "",
    sentence: "Addresses with a limit of their own, such as 10.0.0.1:200,[::1]:50.",
    apply: Apply::Text(|config, text| {
        overrides(text).map(|all| config.connections.overrides = all)
    }),
};

pub(super) const RATE: Setting = Setting {
    name: "max.connection.creation.rate",
    values: Values::Number(0, UNLIMITED),
    unit: "connections per second",
    sentence: "How fast this broker accepts clients; further clients wait.",
    // At a rate of 0, Kafka delays each connection by one second.
    apply: Apply::Number(|config, n| {
        config.connections.rate = (n < UNLIMITED).then_some(n.max(1) as f64);
    }),
    ..MAX
};
