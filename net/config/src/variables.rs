//! Settings from environment variables: `RINGBOLT_*` always, and with `kafka.variables` also those of
//! Kafka's container images ([`super::images`]).

use super::{Layers, Source, behaviour, log, names, providers, security_settings, settings};

/// Prefix of the variables that may be settings.
const PREFIX: &str = "RINGBOLT_";

/// Variables that are read elsewhere: by the command line, and by the log.
const NOT_SETTINGS: [&str; 4] = [
    "RINGBOLT_BOOTSTRAP_SERVER",
    "RINGBOLT_COMMAND_CONFIG",
    "RINGBOLT_CONFIG",
    "RINGBOLT_LOG_FILTER",
];

/// Variables named after flags, and the settings that they stand for.
const FLAG_VARIABLES: [(&str, &str); 3] = [
    ("RINGBOLT_LISTEN", "listeners"),
    ("RINGBOLT_ADVERTISE", "advertised.listeners"),
    ("RINGBOLT_DATA", "log.dirs"),
];

/// The environment variable of a setting: `log.retention.hours` → `RINGBOLT_LOG_RETENTION_HOURS`.
pub fn variable_name(setting: &str) -> String {
    let upper = setting.to_ascii_uppercase().replace(['.', '-'], "_");
    format!("{PREFIX}{upper}")
}

/// The key for a variable's name without its prefix. Kafka's images write `_` as `__`, and `-` as `___`.
pub(super) fn key_of(suffix: &str) -> String {
    suffix.to_ascii_lowercase().replace('_', ".").replace("...", "-").replace("..", "_")
}

/// Whether Kubernetes created the variable for a service (`…_SERVICE_HOST`, `…_PORT_9092_TCP_ADDR`).
pub(super) fn is_from_kubernetes(variable: &str) -> bool {
    variable.contains("_SERVICE_HOST")
        || variable.contains("_SERVICE_PORT")
        || variable.ends_with("_PORT")
        || (variable.contains("_PORT_") && variable.contains("_TCP"))
}

/// The meaning of a variable.
pub(super) enum Meaning {
    /// The setting with this name. That of a security setting is a variable's name still: it is
    /// understood only when the listeners are known.
    Setting(String),
    /// The setting with this name, which has no effect.
    Ignored(String),
    Unknown,
}

impl Meaning {
    /// The meaning of a variable's name without its prefix.
    pub(crate) fn of(suffix: &str) -> Meaning {
        let (variable, key) = (format!("{PREFIX}{suffix}"), key_of(suffix));
        if settings::find(&key).is_some() || log::find(&key).is_some() || providers::owns(&key) {
            Meaning::Setting(key)
        } else if names::ignored(&key).is_some() {
            Meaning::Ignored(key)
        } else if security_settings::owns_variable(&variable) {
            Meaning::Setting(variable)
        } else {
            Meaning::Unknown
        }
    }
}

impl Layers {
    pub(super) fn read_variables(&mut self, variables: &[(String, String)]) {
        self.begin();
        for (variable, value) in variables {
            let Some(suffix) = variable.strip_prefix(PREFIX) else { continue };
            if NOT_SETTINGS.contains(&variable.as_str()) || is_from_kubernetes(variable) {
                continue;
            }
            let meaning = match FLAG_VARIABLES.iter().find(|flag| flag.0 == variable) {
                Some((_, name)) => Meaning::Setting((*name).to_owned()),
                None => Meaning::of(suffix),
            };
            if !self.give_variable(meaning, variable, value) {
                self.warnings.push(format!("{variable} is no setting of this broker"));
            }
        }
    }

    /// Records a variable's value. Returns whether it has a meaning.
    pub(super) fn give_variable(&mut self, meaning: Meaning, variable: &str, value: &str) -> bool {
        let source = Source::Variable(variable.to_owned());
        match meaning {
            Meaning::Setting(name) => self.give(&name, value.to_owned(), source),
            Meaning::Ignored(name) => _ = self.ignore(&name, value, &source),
            Meaning::Unknown => return false,
        }
        true
    }

    /// The value of `kafka.variables`, after the file and before the other layers.
    pub(super) fn wants_kafka_variables(
        &self,
        variables: &[(String, String)],
        flags: &[(&str, &str, String)],
    ) -> bool {
        let name = behaviour::KAFKA_VARIABLES.name;
        let by_flag = flags.iter().rfind(|flag| flag.1 == name).map(|flag| &*flag.2);
        let variable = variable_name(name);
        let by_variable = variables.iter().find(|it| it.0 == variable).map(|it| &*it.1);
        settings::flag(by_flag.or(by_variable).unwrap_or(self.text(name)).trim()) == Ok(true)
    }
}
