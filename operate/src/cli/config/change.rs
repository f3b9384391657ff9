//! `ringbolt config set` and `unset`: asks before a change deletes records, makes it, and says what it has done.

use std::collections::BTreeMap;

use client::admin::{Admin, Alter, Config, Resource};
use config::{dynamic, security_settings};
use serde_json::json;

use super::{Subject, explained};
use crate::cli::Outcome;
use crate::cli::output::{Confirm, list, progress};

/// Ringbolt's description of each setting that it only accepts begins like this.
const NO_EFFECT: &str = "Has no effect";

const FORECASTING: &str = "Looking for records that it would delete";
const QUESTION: &str = "Deleted records do not come back. Change the settings anyway?";

/// The settings of a resource before the change.
struct Known {
    resource: Resource,
    /// Of the cluster, only those that are set.
    own: Vec<Config>,
    /// For the cluster, those of one broker.
    of_broker: Vec<Config>,
}

impl Known {
    fn ask(admin: &mut Admin, resource: Resource) -> Outcome<Known> {
        let own = admin.configs(&resource)?;
        let brokers =
            if resource == Resource::Cluster { admin.cluster()?.brokers } else { Vec::new() };
        let mut up = brokers.iter().filter(|it| !it.fenced);
        let of_broker = up.find_map(|it| admin.configs(&Resource::Broker(it.id)).ok());
        Ok(Known { resource, own, of_broker: of_broker.unwrap_or_default() })
    }

    fn all(&self) -> impl Iterator<Item = &Config> {
        self.own.iter().chain(&self.of_broker)
    }

    fn is_of_brokers(&self) -> bool {
        matches!(self.resource, Resource::Broker(_) | Resource::Cluster)
    }

    fn has(&self, name: &str) -> bool {
        // A logger exists as soon as it is named.
        matches!(self.resource, Resource::Loggers(_))
            || self.all().any(|it| it.name == name)
            || self.is_of_brokers() && dynamic::kind(name).is_some()
    }

    /// Whether the resource has a value of its own.
    fn is_set(&self, name: &str) -> bool {
        let source = match self.resource {
            Resource::Topic(_) => "topic",
            Resource::Group(_) => "group",
            Resource::Broker(_) => "broker",
            Resource::Cluster => "cluster",
            Resource::Loggers(_) => return true,
        };
        self.own.iter().any(|it| it.name == name && it.source == source)
    }

    fn is_secret(&self, name: &str) -> bool {
        security_settings::is_secret(name) || self.all().any(|it| it.name == name && it.sensitive)
    }

    /// The sentence that says why a setting does nothing, if that is so.
    fn no_effect(&self, name: &str) -> Option<&str> {
        let described = self.all().filter_map(|it| Some((&it.name, it.documentation.as_deref()?)));
        let unused = Vec::from_iter(described.filter(|it| it.1.starts_with(NO_EFFECT)));
        // A broker describes some only once they are set. This table is no guide to Kafka.
        let row = dynamic::row(name).filter(|_| self.is_of_brokers() && !unused.is_empty());
        let of_row = row.map(|row| row.sentence).filter(|it| it.starts_with(NO_EFFECT));
        unused.iter().find(|it| it.0 == name).map(|it| it.1).or(of_row)
    }

    /// The name that the user may have meant.
    fn hint(&self, name: &str) -> Option<String> {
        let (of_topics, of_brokers) =
            (engine::config::setting(name), engine::config::setting_of_broker(name));
        let right = match &self.resource {
            Resource::Topic(_) => of_brokers.map(|it| it.name),
            _ if self.is_of_brokers() => {
                of_topics.or(of_brokers).and_then(|it| Some(it.synonyms.first()?.name))
            }
            _ => None,
        };
        if let Some(right) = right.filter(|right| *right != name) {
            return Some(format!("For {}, {name} is called {right}.", self.resource));
        } else if self.has(name) {
            return None;
        }
        let distances =
            self.all().map(|it| (strsim::damerau_levenshtein(name, &it.name), &it.name));
        let (_, near) = distances.min().filter(|it| it.0 <= name.len() / 4 + 1)?;
        Some(format!("Did you mean {near} for {name}?"))
    }

    fn with_hints<'n>(&self, error: String, names: impl Iterator<Item = &'n str>) -> String {
        names.filter_map(|name| self.hint(name)).fold(error, |all, hint| format!("{all}\n  {hint}"))
    }
}

pub(super) fn set(of: &Subject, confirm: Confirm, values: BTreeMap<&str, &str>) -> Outcome {
    let admin = &mut of.connection.admin()?;
    let known = progress("Asking for settings", |_| Known::ask(admin, of.resource()))?;
    let changes = Vec::from_iter(values.iter().map(|(name, value)| (*name, Alter::Set(value))));
    let refused = |error| known.with_hints(with_advice(&error), values.keys().copied());
    let losses = progress(FORECASTING, |_| admin.losses(&known.resource, &changes));
    let plan = confirm.ask_about(&losses.map_err(refused)?, QUESTION)?;
    progress("Changing settings", |_| admin.alter_configs(&known.resource, &changes))
        .map_err(refused)?;
    let mut text = format!("{plan}Set {} for {}.", list(values.keys()), known.resource);
    let (mut shown, mut unused) = (BTreeMap::new(), Vec::new());
    for (name, value) in &values {
        let value = (!known.is_secret(name)).then_some(*value);
        shown.insert(name, value);
        text +=
            &format!("\n  {name} = {}", value.map_or("[hidden]".into(), |it| explained(name, it)));
        if let Some(why) = known.no_effect(name) {
            text += &format!("\n    It h{}", &why[1..]);
            unused.push(name);
        }
    }
    let names = Vec::from_iter(values.keys());
    of.connection.show(&json!({ "changed": names, "values": shown, "no_effect": unused }), text)
}

pub(super) fn unset(of: &Subject, confirm: Confirm, mut names: Vec<&str>) -> Outcome {
    names.sort_unstable();
    names.dedup();
    let admin = &mut of.connection.admin()?;
    let known = progress("Asking for settings", |_| Known::ask(admin, of.resource()))?;
    let (resource, unknown) = (&known.resource, names.iter().copied().filter(|it| !known.has(it)));
    if unknown.clone().next().is_some() {
        let error =
            format!("nothing was changed: there is no {} for {resource}", list(unknown.clone()));
        return Err(known.with_hints(error, unknown).into());
    }
    let changes = Vec::from_iter(names.iter().map(|name| (*name, Alter::Delete)));
    let losses = progress(FORECASTING, |_| admin.losses(resource, &changes))?;
    let plan = confirm.ask_about(&losses, QUESTION)?;
    progress("Changing settings", |_| admin.alter_configs(resource, &changes))?;
    let (set, not_set): (Vec<&str>, Vec<&str>) = names.iter().partition(|name| known.is_set(name));
    let mut lines =
        Vec::from_iter((!set.is_empty()).then(|| format!("Unset {} for {resource}.", list(&set))));
    lines.extend(not_set.iter().map(|name| format!("{name} was not set for {resource}.")));
    of.connection.show(&json!({ "changed": names, "not_set": not_set }), plan + &lines.join("\n"))
}

fn with_advice(error: &client::admin::Error) -> String {
    error.advice().map_or(error.to_string(), |advice| format!("{error}\n  {advice}"))
}
