//! The changes that give a cluster the state of a file. Pure.

use std::collections::{BTreeMap, BTreeSet};

use client::admin::Resource;
use client::admin::acls::Rule;
use client::admin::principals::entity_label;
use config::units::plural;

use super::file::{Fault, readable};
use super::model::{Entity, Mechanism, Settings, State, Topic, is_system_setting, is_system_topic};

/// The old and the new value of each setting that changes. `None`: it is not set.
pub(crate) type Edits<T> = BTreeMap<String, (Option<T>, Option<T>)>;

/// One change.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Step {
    /// A new user, or another password or mechanism.
    SetPassword {
        user: String,
        mechanisms: BTreeSet<Mechanism>,
        is_new: bool,
    },
    AddAcl(Rule),
    /// Either sets limits or removes them.
    Quota(Entity, Edits<f64>),
    /// Either sets values or unsets them.
    Settings(Resource, Edits<String>),
    CreateTopic(String, Topic),
    Partitions {
        topic: String,
        from: i32,
        to: i32,
    },
    Replicas {
        topic: String,
        from: (i16, i16),
        to: i16,
    },
    DeleteTopic(String),
    RemoveAcl(Rule),
    RemovePassword {
        user: String,
        mechanisms: BTreeSet<Mechanism>,
        is_last: bool,
    },
}

impl Step {
    /// Whether it takes something away, which only `--prune` may do.
    pub(crate) fn is_removal(&self) -> bool {
        match self {
            Step::Quota(_, edits) => edits.values().any(|it| it.1.is_none()),
            Step::Settings(_, edits) => edits.values().any(|it| it.1.is_none()),
            Step::Replicas { from, to, .. } => *to < from.1,
            Step::DeleteTopic(_) | Step::RemoveAcl(_) | Step::RemovePassword { .. } => true,
            _ => false,
        }
    }

    /// Its place in a run. Rights are granted first and taken last. A topic gets its own settings before the cluster's
    /// change, and loses them afterwards, so that no moment between has a retention that neither state has.
    fn rank(&self) -> u8 {
        match self {
            Step::SetPassword { .. } => 0,
            Step::AddAcl(_) => 1,
            Step::Quota(..) => 2,
            Step::Settings(Resource::Topic(_), _) if !self.is_removal() => 3,
            Step::Settings(Resource::Cluster, _) => 4,
            Step::Settings(..) => 5,
            Step::CreateTopic(..) | Step::Partitions { .. } => 6,
            Step::Replicas { .. } => 7,
            Step::DeleteTopic(_) => 8,
            Step::RemoveAcl(_) => 9,
            Step::RemovePassword { .. } => 10,
        }
    }

    /// Its sign, the kind and the name of its subject, and the details.
    pub(crate) fn words(&self) -> (char, &'static str, String, String) {
        let names =
            |all: &BTreeSet<Mechanism>| Vec::from_iter(all.iter().map(|it| it.name())).join(", ");
        let sign = if self.is_removal() { '-' } else { '~' };
        match self {
            Step::SetPassword { user, mechanisms, is_new } => (
                if *is_new { '+' } else { '~' },
                "user",
                user.clone(),
                format!("password for {}", names(mechanisms)),
            ),
            Step::RemovePassword { user, is_last: true, .. } => {
                ('-', "user", user.clone(), "all passwords".into())
            }
            Step::RemovePassword { user, mechanisms, .. } => {
                ('-', "user", user.clone(), format!("password for {}", names(mechanisms)))
            }
            Step::AddAcl(rule) | Step::RemoveAcl(rule) => {
                let [principal, permission, operation, kind, name, pattern, host] = rule.words();
                let prefix = if pattern == "Prefixed" { " prefix" } else { "" };
                let from = if host == "*" { String::new() } else { format!(" from {host}") };
                let details = format!("{permission} {operation} on {kind}{prefix} {name}{from}");
                (if self.is_removal() { '-' } else { '+' }, "acl", principal, details)
            }
            Step::Quota(entity, edits) => (sign, "quota", entity_label(entity), describe(edits)),
            Step::Settings(Resource::Topic(name), edits) => {
                (sign, "topic", name.clone(), describe(edits))
            }
            Step::Settings(_, edits) => (sign, "cluster", String::new(), describe(edits)),
            Step::CreateTopic(name, topic) => {
                let partitions = topic
                    .partitions
                    .map_or("default partitions".into(), |it| plural(it, "partition"));
                let replicas =
                    topic.replicas.map_or("default replicas".into(), |it| plural(it.0, "replica"));
                let config =
                    topic.config.iter().map(|(name, it)| format!("{name} {}", readable(name, it)));
                (
                    '+',
                    "topic",
                    name.clone(),
                    Vec::from_iter([partitions, replicas].into_iter().chain(config)).join(", "),
                )
            }
            Step::Partitions { topic, from, to } => {
                ('~', "topic", topic.clone(), format!("partitions {from} → {to}"))
            }
            Step::Replicas { topic, from: (least, most), to } => {
                let from =
                    if least == most { least.to_string() } else { format!("{least} to {most}") };
                (sign, "topic", topic.clone(), format!("replicas {from} → {to}"))
            }
            Step::DeleteTopic(name) => {
                ('-', "topic", name.clone(), "the topic, with all its records".into())
            }
        }
    }
}

impl std::fmt::Display for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.words() {
            (sign, "topic", name, details) => write!(f, "{sign} {name}: {details}"),
            (sign, "cluster", _, details) => write!(f, "{sign} all brokers: {details}"),
            (sign, kind, name, details) => write!(f, "{sign} {kind} {name}: {details}"),
        }
    }
}

fn describe<T: ToString>(edits: &Edits<T>) -> String {
    let one = |(name, (old, new)): (&String, &(Option<T>, Option<T>))| {
        let [old, new] = [old, new]
            .map(|it| it.as_ref().map_or("unset".into(), |it| readable(name, &it.to_string())));
        format!("{name} {old} → {new}")
    };
    Vec::from_iter(edits.iter().map(one)).join(", ")
}

/// Whether two values of a setting mean the same. A cluster gives some back in its own spelling.
fn is_same(one: &String, other: &String) -> bool {
    let items = |text: &str| Vec::from_iter(text.split(',').map(|it| it.trim().to_owned()));
    match (one.parse::<i64>(), other.parse::<i64>(), one.parse::<f64>(), other.parse::<f64>()) {
        (Ok(one), Ok(other), ..) => one == other,
        (.., Ok(one), Ok(other)) => one == other,
        _ if matches!(&**other, "true" | "false") || matches!(&**one, "true" | "false") => {
            one.eq_ignore_ascii_case(other)
        }
        _ => items(one) == items(other),
    }
}

/// The values that are set and those that are unset, each unless there are none.
fn edits<T: Clone>(
    wanted: &BTreeMap<String, T>,
    found: &BTreeMap<String, T>,
    is_same: fn(&T, &T) -> bool,
) -> impl Iterator<Item = Edits<T>> + use<T> {
    let differing =
        wanted.iter().filter(|(name, new)| !found.get(*name).is_some_and(|old| is_same(old, new)));
    let set =
        differing.map(|(name, new)| (name.clone(), (found.get(name).cloned(), Some(new.clone()))));
    let unlisted =
        found.iter().filter(|(name, _)| !wanted.contains_key(*name) && !is_system_setting(name));
    let unset = unlisted.map(|(name, old)| (name.clone(), (Some(old.clone()), None)));
    [Edits::from_iter(set), Edits::from_iter(unset)].into_iter().filter(|it| !it.is_empty())
}

fn of_settings(
    resource: Resource,
    wanted: &Settings,
    found: &Settings,
) -> impl Iterator<Item = Step> + use<> {
    edits(wanted, found, is_same).map(move |it| Step::Settings(resource.clone(), it))
}

/// The steps for a topic that exists.
pub(crate) fn of_topic(name: &str, wanted: &Topic, found: &Topic) -> Vec<Step> {
    let mut steps =
        Vec::from_iter(of_settings(Resource::Topic(name.into()), &wanted.config, &found.config));
    if let Some((from, to)) = found.partitions.zip(wanted.partitions).filter(|it| it.0 != it.1) {
        steps.push(Step::Partitions { topic: name.into(), from, to });
    }
    if let Some((from, (to, _))) = found.replicas.zip(wanted.replicas).filter(|it| it.0 != it.1) {
        steps.push(Step::Replicas { topic: name.into(), from, to });
    }
    steps
}

/// All steps in their order, removals too. `outdated` has the users whose password is known to differ.
pub(crate) fn steps(
    wanted: &State,
    found: &State,
    outdated: &BTreeSet<String>,
) -> Result<Vec<Step>, Fault> {
    let mut steps = Vec::new();
    if let Some((wanted, found)) = wanted.cluster.as_ref().zip(found.cluster.as_ref()) {
        // The controller stores this setting itself, and Kafka refuses its removal.
        let mut found = found.clone();
        found.retain(|name, _| name != "min.insync.replicas" || wanted.contains_key(name));
        steps.extend(of_settings(Resource::Cluster, wanted, &found));
    }
    if let Some((wanted, found)) = wanted.topics.as_ref().zip(found.topics.as_ref()) {
        for (name, topic) in wanted {
            match found.get(name) {
                Some(old) if topic.partitions.is_some() && topic.partitions < old.partitions => {
                    let has = plural(old.partitions.unwrap_or_default(), "partition");
                    let why = format!("{name} has {has}, and that number can only grow");
                    return Err(Fault::at(&[&"topics", name, &"partitions"], why));
                }
                Some(old) => steps.extend(of_topic(name, topic, old)),
                None => steps.push(Step::CreateTopic(name.clone(), topic.clone())),
            }
        }
        let unlisted =
            found.keys().filter(|name| !wanted.contains_key(*name) && !is_system_topic(name));
        steps.extend(unlisted.cloned().map(Step::DeleteTopic));
    }
    if let Some((wanted, found)) = wanted.users.as_ref().zip(found.users.as_ref()) {
        for name in BTreeSet::from_iter(wanted.keys().chain(found.keys())) {
            let old = found.get(name).and_then(|it| it.mechanisms.clone());
            let new = wanted
                .get(name)
                .map(|it| it.mechanisms.clone().or(old.clone()).unwrap_or(Mechanism::ALL.into()));
            let (is_new, is_last) = (old.is_none(), new.is_none());
            let (old, new) = (old.unwrap_or_default(), new.unwrap_or_default());
            if !is_last && (!new.is_subset(&old) || outdated.contains(name)) {
                if wanted[name].password.is_none() {
                    let why = format!(
                        "{name} needs a password: name it with password-variable or password-file"
                    );
                    return Err(Fault::at(&[&"users", name], why));
                }
                steps.push(Step::SetPassword {
                    user: name.clone(),
                    mechanisms: new.clone(),
                    is_new,
                });
            }
            if !old.is_subset(&new) {
                steps.push(Step::RemovePassword {
                    user: name.clone(),
                    mechanisms: &old - &new,
                    is_last,
                });
            }
        }
    }
    match (&wanted.acls, &found.acls) {
        (Some(wanted), Some(found)) => {
            steps.extend(wanted.difference(found).cloned().map(Step::AddAcl));
            steps.extend(found.difference(wanted).cloned().map(Step::RemoveAcl));
        }
        (Some(wanted), None) if !wanted.is_empty() => {
            let why = "the cluster has no authorizer, so it would enforce no ACL: set authorizer.class.name";
            return Err(Fault::at(&[&"acls"], why));
        }
        _ => {}
    }
    if let Some((wanted, found)) = wanted.quotas.as_ref().zip(found.quotas.as_ref()) {
        let none = BTreeMap::new();
        for entity in BTreeSet::from_iter(wanted.keys().chain(found.keys())) {
            let [wanted, found] = [wanted, found].map(|it| it.get(entity).unwrap_or(&none));
            steps.extend(edits(wanted, found, f64::eq).map(|it| Step::Quota(entity.clone(), it)));
        }
    }
    steps.sort_by_key(Step::rank);
    Ok(steps)
}
