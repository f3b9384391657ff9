//! The security settings. They differ from the others in three ways: most may carry the prefix of a
//! listener, some are secret, and one that cannot be honoured stops the start. The crate `security`
//! gives them their meaning.

use std::collections::BTreeMap;

use security::java_options::{self, JAAS_FILE};
use security::sasl::Mechanism;
use security::settings::{Inbound, Outbound, Properties, Wrong};
use security::{Protocol, Secret};

use super::admin::HTTPS_LISTENER;
use super::settings::Setting;
use super::{BrokerConfig, ConfigEntry, Layers, Source, listeners, names, variable_name};

mod rows;
mod unknown;

const PREFIX: &str = "listener.name.";
const MAP: &str = "listener.security.protocol.map";

/// All security settings, in the order of the documentation.
pub fn rows() -> impl Iterator<Item = &'static Setting> {
    rows::OF_NODE.iter().chain(rows::OF_LISTENER).chain(rows::OF_MECHANISM)
}

/// Whether a setting may also be given for one listener (KIP-103).
pub fn is_per_listener(name: &str) -> bool {
    rows::OF_LISTENER.iter().chain(rows::OF_MECHANISM).any(|row| row.name == name)
}

/// The text without the logins that its URLs carry before an `@`.
pub fn hide_logins(text: &str) -> String {
    let mut parts = text.split("://");
    let mut hidden = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        // A password may have any sign, also one that should be escaped.
        let word = part.split(char::is_whitespace).next().unwrap_or_default();
        match word.rfind('@') {
            Some(at) => hidden.extend(["://[hidden]", &part[at..]]),
            None => hidden.extend(["://", part]),
        }
    }
    hidden
}

/// Whether the value of a key is never shown: Kafka's type PASSWORD.
pub fn is_secret(key: &str) -> bool {
    [
        ".password",
        ".key",
        ".access.key.id",
        ".session.token",
        ".client.secret",
        ".jaas.config",
        ".certificate.chain",
        ".certificates",
    ]
    .iter()
    .any(|end| key.ends_with(end))
}

/// Whether a key is read by this module.
pub(super) fn owns(key: &str) -> bool {
    key.starts_with(PREFIX) || rows().any(|row| row.name == key)
}

/// Whether a variable that is no other setting is read by this module, or refused by it.
pub(super) fn owns_variable(variable: &str) -> bool {
    let families = ["listener.", "ssl.", "sasl.", "authori", "super.", "security.", "audit."];
    let mut names = families.into_iter().chain(rows().map(|row| row.name));
    names.any(|name| variable.starts_with(&variable_name(name)))
}

/// A value under its key or variable. It is understood only when the listeners are known.
pub(super) type Pending = (String, Secret, Source);

/// The values that count, by key.
type Values = BTreeMap<String, (&'static Setting, Secret, Source)>;

/// Every key that these listeners allow. One without a row is Kafka's, and is ignored.
fn keys(listeners: &[String]) -> Vec<(String, Option<&'static Setting>)> {
    let mut keys: Vec<_> = rows().map(|row| (row.name.to_owned(), Some(row))).collect();
    let mut add = |prefix: &str, rows: &'static [Setting], family: &str| {
        let others = ["max.connections", "max.connection.creation.rate"];
        let ignored = names::all_ignored().chain(others).filter(|name| name.starts_with(family));
        let all = rows.iter().map(|row| (row.name, Some(row))).chain(ignored.map(|it| (it, None)));
        keys.extend(
            all.map(|(name, row)| (format!("{PREFIX}{prefix}.{name}").to_lowercase(), row)),
        );
    };
    for listener in listeners {
        add(listener, rows::OF_LISTENER, "ssl.");
        add(listener, rows::OF_MECHANISM, "sasl.");
        add(listener, &[], "max.connection");
        add(listener, &[], "num.network.");
        for mechanism in Mechanism::ALL {
            add(&format!("{listener}.{}", mechanism.name()), rows::OF_MECHANISM, "sasl.");
        }
    }
    keys
}

impl Layers {
    /// Keeps the options that Kafka's start script gives to Java. They count wherever the broker runs.
    pub(super) fn read_java_options(&mut self, variables: &[(String, String)]) {
        if let Some((_, options)) = variables.iter().find(|it| it.0 == java_options::VARIABLE) {
            self.java_options = java_options::parse(options);
        }
    }

    /// Fills `config.security`, and returns the settings as they may be shown.
    pub(super) fn finish_security(&mut self, config: &mut BrokerConfig) -> Vec<ConfigEntry> {
        let map = protocol_map(self.text(MAP)).unwrap_or_else(|why| {
            self.wrong(MAP, &why);
            BTreeMap::new()
        });
        let mut known = listeners::names(self.text("controller.listener.names"));
        known.extend(config.listeners.iter().map(|listener| listener.name.clone()));
        known.extend(map.keys().cloned());
        if config.admin.has_tls {
            if known.iter().any(|name| name == HTTPS_LISTENER) {
                self.wrong("admin.listener", "with https://, no other listener may be named HTTPS");
            }
            known.push(HTTPS_LISTENER.into());
        }
        let opened = config.listeners.iter().map(|listener| listener.name.clone());
        let mut used = opened.chain(listeners::names(self.text("controller.listener.names")));
        let protocol = |name: &str| map.get(name).copied().or(Protocol::parse(name).ok());
        let is_protected = config.admin.has_tls
            || used.any(|name| protocol(&name).is_some_and(|it| it != Protocol::Plaintext));
        let mut values = self.values(&known, is_protected);
        if let Some(path) = java_options::property(&self.java_options, JAAS_FILE)
            && let Some(row) = rows().find(|row| row.name == JAAS_FILE)
        {
            let source = Source::Variable(java_options::VARIABLE.into());
            values.entry(JAAS_FILE.into()).or_insert((row, path.into(), source));
        }
        for (key, (row, text, source)) in &values {
            match row.apply(config, text.expose_text()) {
                Ok(()) => {}
                // The keys are sorted, so the authorizer is known by now. Without one this decides nothing.
                Err(why) if key == "super.users" && !config.security.authorizer => {
                    self.warnings.push(format!("{source}: {key}: {why}"));
                }
                Err(why) => self.problem(source.clone(), format!("{key}: {why}")),
            }
        }
        // After an error, these would mostly repeat it.
        if self.problems.is_empty() {
            self.finish_ends(config, &map, &values);
            self.note_unused(config, &values);
        }
        shown(values)
    }

    /// `is_protected`: one of the node's listeners has TLS or SASL.
    fn values(&mut self, listeners: &[String], is_protected: bool) -> Values {
        let keys = if self.security.is_empty() { Vec::new() } else { keys(listeners) };
        let (mut values, mut unknown) = (Values::new(), Vec::new());
        for (name, text, source) in std::mem::take(&mut self.security) {
            // Kafka's images write `_` as `__`, and `-` as `___`.
            let variable = name.replace("___", "_").replace("__", "_");
            let found = keys.iter().find(|(key, _)| match source {
                Source::Variable(_) => variable_name(key) == variable,
                _ => key.eq_ignore_ascii_case(&name),
            });
            match found {
                Some((key, Some(row))) => drop(values.insert(key.clone(), (row, text, source))),
                Some((key, None)) => self.ignored.push(key.clone()),
                None => unknown.push((name, source)),
            }
        }
        let known = unknown::Known { listeners, keys: &keys, values: &values, is_protected };
        for (name, source) in unknown {
            match known.check(&name, &source) {
                Ok(warning) => self.warnings.push(format!("{source}: {warning}")),
                Err(message) => self.problem(source, message),
            }
        }
        values
    }

    /// Reads the settings of each listener that is opened, and of the ways to other nodes.
    fn finish_ends(
        &mut self,
        config: &mut BrokerConfig,
        map: &BTreeMap<String, Protocol>,
        values: &Values,
    ) {
        let mut all: Properties =
            values.iter().map(|(key, it)| (key.clone(), it.1.clone())).collect();
        if config.admin.has_tls {
            self.finish_https(config, &mut all);
        }
        // A listener that the map has forgotten must not stand open beside protected ones.
        let is_plain = !all.keys().any(|key| key.contains("ssl.") || key.contains("sasl."));
        all.append(&mut self.java_options);
        let protocol = |name: &str| {
            let named = map.get(name).copied().or(Protocol::parse(name).ok());
            let why = format!("add its protocol, as in {name}:SASL_SSL or {name}:PLAINTEXT");
            named.or(is_plain.then_some(Protocol::Plaintext)).ok_or(Wrong { key: MAP.into(), why })
        };
        let control = listeners::of_controller(config);
        let (settings, mut wrongs) = (&mut config.security, BTreeMap::new());
        for name in config.listeners.iter().chain(&control).map(|listener| &listener.name) {
            match protocol(name).and_then(|protocol| Inbound::parse(&all, name, protocol)) {
                Ok(inbound) if inbound.protocol == Protocol::Plaintext => {}
                Ok(inbound) => drop(settings.listeners.insert(name.clone(), inbound)),
                Err(wrong) => drop(wrongs.insert(name.clone(), wrong)),
            }
        }
        let mut outbound = |name: &str, setting| {
            let parsed =
                protocol(name).and_then(|it| Outbound::parse(&all, Some(name), it, setting));
            parsed
                .map_err(|wrong| _ = wrongs.entry(name.into()).or_insert(wrong))
                .unwrap_or_default()
        };
        if let Some(cluster) = &config.cluster {
            if cluster.serves {
                settings.to_brokers = outbound(&cluster.peer_listener, rows::TO_BROKERS);
            }
            let named = listeners::names(self.text("controller.listener.names"));
            match control.first().map(|listener| &listener.name).or(named.first()) {
                Some(name) => settings.to_controllers = outbound(name, rows::TO_CONTROLLERS),
                None if is_plain => {}
                None => {
                    self.wrong("controller.listener.names", "it tells the controllers' protocol")
                }
            }
        }
        for (name, Wrong { key, why }) in wrongs {
            // A missing setting is reported where its listener was asked for.
            let asked = || Some(&self.given.get(MAP).or(self.given.get("listeners"))?.source);
            let source = values.get(&key).map(|(_, _, source)| source).or_else(asked).cloned();
            self.problem(
                source.unwrap_or(Source::Default),
                format!("{key}: {why} (listener {name})"),
            );
        }
    }

    /// Reads the admin listener's TLS, and takes the settings that are only for it out of `all`.
    fn finish_https(&mut self, config: &mut BrokerConfig, all: &mut Properties) {
        let prefix = format!("{PREFIX}{HTTPS_LISTENER}.").to_lowercase();
        // Browsers and probes rarely have a certificate, so this counts only with the prefix.
        all.entry(format!("{prefix}ssl.client.auth")).or_insert_with(|| "none".into());
        match Inbound::parse(all, HTTPS_LISTENER, Protocol::Ssl) {
            Ok(inbound) => drop(config.security.listeners.insert(HTTPS_LISTENER.into(), inbound)),
            Err(Wrong { key, why }) => self.wrong("admin.listener", &format!("{key}: {why}")),
        }
        all.retain(|key, _| !key.starts_with(&prefix));
    }

    /// Notes the settings for TLS or SASL that no listener can use, as in a file that all nodes share.
    fn note_unused(&mut self, config: &BrokerConfig, values: &Values) {
        let settings = &config.security;
        let ways = [&settings.to_brokers, &settings.to_controllers];
        let is_plain = settings.listeners.is_empty() && ways == [&Outbound::default(); 2];
        let open = config.listeners.iter().filter(|it| !settings.listeners.contains_key(&it.name));
        let open: Vec<_> = open.map(|it| format!("{PREFIX}{}.", it.name.to_lowercase())).collect();
        for (key, (row, text, _)) in values.iter().filter(|(_, it)| is_per_listener(it.0.name)) {
            if is_plain || open.iter().any(|prefix| key.starts_with(prefix)) {
                self.ignored.push(key.clone());
            } else if key == "ssl.client.auth" && text.expose_text().trim() != row.default {
                let with_sasl =
                    settings.listeners.iter().filter(|it| it.1.protocol == Protocol::SaslSsl);
                let own =
                    with_sasl.map(|(name, _)| format!("{PREFIX}{}.{key}", name.to_lowercase()));
                self.warnings.extend(own.filter(|own| !values.contains_key(own)).map(|own| {
                    format!("{key} does not count for SASL_SSL, as in Kafka; set {own}")
                }));
            }
        }
    }
}

fn protocol_map(text: &str) -> Result<BTreeMap<String, Protocol>, String> {
    let mut map = BTreeMap::new();
    for pair in listeners::names(text) {
        let (name, protocol) =
            pair.split_once(':').ok_or(format!("`{pair}` is not NAME:PROTOCOL"))?;
        if map.insert(name.trim().to_owned(), Protocol::parse(protocol)?).is_some() {
            return Err(format!("{name} is named twice"));
        }
    }
    Ok(map)
}

/// Every row, then the keys with a prefix. A secret has no value here.
fn shown(mut values: Values) -> Vec<ConfigEntry> {
    let show = |name, (row, text, source): (&Setting, Secret, Source)| {
        let text = Some(text.expose_text().trim()).filter(|it| !it.is_empty() && !is_secret(name));
        let (value, kind) = (text.map(String::from), row.values.kind());
        ConfigEntry { name, value, source, kind, sentence: row.sentence }
    };
    let mut shown = Vec::new();
    for row in rows() {
        let default = (row, row.default.into(), Source::Default);
        shown.push(show(row.name, values.remove(row.name).unwrap_or(default)));
    }
    // Settings are resolved once, and live as long as the process.
    shown.extend(values.into_iter().map(|(key, value)| show(key.leak(), value)));
    shown
}

#[cfg(test)]
mod tests;
