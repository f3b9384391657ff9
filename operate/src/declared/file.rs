//! Reads and writes the YAML of a [`State`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};

use client::admin::acls::{self, Rule};
use client::admin::principals::DEFAULT_ENTITY;
use config::{security_settings, units};
use coordinator::cluster::acl::{CLUSTER_NAME, Operation, PatternType, Permission, ResourceType};
use coordinator::cluster::names::check_topic_name;
use serde::de::{DeserializeSeed, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use yaml_serde::{Mapping, Value};

use super::locate;
use super::model::{Entity, Mechanism, PasswordSource, Settings, State, Topic, User};
use crate::cli::{acl, config::setting};

/// A fault of a file, at a path of keys and indexes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub path: Vec<String>,
    pub why: String,
}

impl Fault {
    pub(crate) fn at(path: &[&dyn ToString], why: impl fmt::Display) -> Fault {
        Fault { path: path.iter().map(|it| it.to_string()).collect(), why: why.to_string() }
    }
}

/// A file that was read.
pub(crate) struct Declared {
    pub state: State,
    name: PathBuf,
    text: String,
    /// The index of each quota's item.
    pub quota_items: BTreeMap<Entity, usize>,
}

/// A mapping in which no key may come twice. Serde's own would keep the last.
struct Unique<V>(BTreeMap<String, V>);

impl<'de, V: Deserialize<'de>> Deserialize<'de> for Unique<V> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Unique<V>, D::Error> {
        from.deserialize_map(UniqueVisitor(PhantomData))
    }
}

struct UniqueVisitor<V>(PhantomData<V>);

impl<'de, V: Deserialize<'de>> Visitor<'de> for UniqueVisitor<V> {
    type Value = Unique<V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("lines of `NAME: …`")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Unique<V>, A::Error> {
        let mut all = BTreeMap::new();
        while let Some(key) = map.next_key_seed(NewKey(&all))? {
            all.insert(key, map.next_value()?);
        }
        Ok(Unique(all))
    }
}

/// A key that a mapping does not have yet.
struct NewKey<'m, V>(&'m BTreeMap<String, V>);

impl<'de, V> DeserializeSeed<'de> for NewKey<'_, V> {
    type Value = String;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<String, D::Error> {
        from.deserialize_str(self)
    }
}

impl<V> Visitor<'_> for NewKey<'_, V> {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E: serde::de::Error>(self, key: &str) -> Result<String, E> {
        match key {
            "<<" => Err(E::custom(
                "`<<` is not supported; repeat the lines, or use `*NAME` for a whole value",
            )),
            _ if self.0.contains_key(key) => Err(E::custom(format!("{key} is declared twice"))),
            _ => Ok(key.to_owned()),
        }
    }
}

/// Values are read as the text that they are written with, so that `010` and `no` stay that. `None` is an empty one.
type Values = Unique<Option<String>>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "the sections cluster, topics, users, acls and quotas")]
struct Document {
    cluster: Option<Values>,
    topics: Option<Unique<Option<TopicItem>>>,
    users: Option<Unique<Option<UserItem>>>,
    acls: Option<Vec<AclItem>>,
    quotas: Option<Vec<Values>>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, expecting = "partitions, replicas and config")]
struct TopicItem {
    partitions: Option<i32>,
    replicas: Option<i16>,
    config: Option<Values>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
#[serde(expecting = "password-variable, password-file and mechanisms")]
struct UserItem {
    password_variable: Option<String>,
    password_file: Option<PathBuf>,
    mechanisms: Option<BTreeSet<Mechanism>>,
}

/// The rules of one principal and one resource. Its keys are the flags of `ringbolt acl add`.
#[derive(Default, Deserialize, Serialize)]
#[serde(
    deny_unknown_fields,
    rename_all = "kebab-case",
    expecting = "a principal, a resource and operations"
)]
struct AclItem {
    principal: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    transactional_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delegation_token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
    #[serde(default, skip_serializing_if = "is_false")]
    cluster: bool,
    #[serde(default, skip_serializing_if = "is_false")]
    prefixed: bool,
    operations: Vec<String>,
    /// An empty value must not widen the rule to all hosts, so this is no `Option`.
    #[serde(default = "any_host", skip_serializing_if = "is_any_host")]
    host: String,
    #[serde(default, skip_serializing_if = "is_false")]
    deny: bool,
}

fn is_false(flag: &bool) -> bool {
    !flag
}

fn any_host() -> String {
    "*".into()
}

fn is_any_host(host: &str) -> bool {
    host == "*"
}

impl AclItem {
    fn resources(&mut self) -> [(ResourceType, &mut Option<String>); 5] {
        [
            (ResourceType::Topic, &mut self.topic),
            (ResourceType::Group, &mut self.group),
            (ResourceType::TransactionalId, &mut self.transactional_id),
            (ResourceType::DelegationToken, &mut self.delegation_token),
            (ResourceType::User, &mut self.user),
        ]
    }

    fn rules(mut self, at: usize) -> Result<Vec<Rule>, Fault> {
        let fault = |key: &str, why: &dyn fmt::Display| Fault::at(&[&"acls", &at, &key], why);
        let of_cluster = self.cluster.then(|| (ResourceType::Cluster, CLUSTER_NAME.to_owned()));
        let named =
            self.resources().into_iter().filter_map(|(kind, name)| Some((kind, name.take()?)));
        let Ok([(kind, name)]) = <[_; 1]>::try_from(Vec::from_iter(named.chain(of_cluster))) else {
            let why = "a rule needs exactly one of topic, group, transactional-id, delegation-token, user and `cluster: true`";
            return Err(Fault::at(&[&"acls", &at], why));
        };
        let address = self.host.split('/').next().unwrap_or_default();
        if name.is_empty() || self.operations.is_empty() {
            return Err(Fault::at(
                &[&"acls", &at],
                "a rule needs the name of its resource, and operations",
            ));
        } else if self.prefixed && (kind == ResourceType::Cluster || name.ends_with('*')) {
            return Err(fault("prefixed", &"a prefix is the beginning of a name, without `*`"));
        } else if !is_any_host(&self.host) && address.parse::<std::net::IpAddr>().is_err() {
            return Err(fault("host", &format!("`{}` is not an IP address", self.host)));
        }
        let principal = acl::principal(&self.principal).map_err(|why| fault("principal", &why))?;
        let rule = |text: &String| {
            let operation = acl::operation(text)
                .map_err(|why| fault("operations", &format!("{text}: {why}")))?;
            Ok(Rule {
                principal: principal.clone(),
                resource_type: kind as i8,
                name: name.clone(),
                pattern: if self.prefixed { PatternType::Prefixed } else { PatternType::Literal }
                    as i8,
                host: self.host.clone(),
                operation: operation as i8,
                permission: if self.deny { Permission::Deny } else { Permission::Allow } as i8,
            })
        };
        self.operations.iter().map(rule).collect()
    }

    /// The item of rules that differ only in their operations.
    fn of_rules(rules: &[&Rule]) -> AclItem {
        let first = rules[0];
        let mut item = AclItem {
            principal: first.principal.clone(),
            cluster: first.resource_type == ResourceType::Cluster as i8,
            prefixed: first.pattern == PatternType::Prefixed as i8,
            operations: rules
                .iter()
                .map(|it| acls::name(Operation::of_code(it.operation)))
                .collect(),
            host: first.host.clone(),
            deny: first.permission == Permission::Deny as i8,
            ..AclItem::default()
        };
        for (kind, name) in item.resources() {
            *name = (kind as i8 == first.resource_type).then(|| first.name.clone());
        }
        item
    }
}

/// The types of a quota's entity. The other keys of its item are limits.
const ENTITY_TYPES: [&str; 3] = ["client-id", "ip", "user"];

fn settings(values: Option<Values>, within: &[&dyn ToString]) -> Result<Settings, Fault> {
    let parse = |(name, value): (String, Option<String>)| {
        let fault = |why: &str| Fault::at(&[within, &[&name]].concat(), format!("{name}: {why}"));
        if name.contains(['=', ' ']) {
            return Err(Fault::at(
                &[within, &[&name]].concat(),
                "write a setting as `NAME: VALUE`",
            ));
        } else if security_settings::is_secret(&name) {
            return Err(fault("a secret does not belong in this file; use `ringbolt config set`"));
        }
        let value = value.ok_or_else(|| fault("it has no value; write '' for an empty one"))?;
        setting(&format!("{name}={}", value.trim())).map_err(|why| fault(&why))
    };
    values.into_iter().flat_map(|it| it.0).map(parse).collect()
}

fn topics(items: Unique<Option<TopicItem>>) -> Result<BTreeMap<String, Topic>, Fault> {
    let (mut all, mut by_metric) = (BTreeMap::new(), BTreeMap::new());
    for (name, item) in items.0 {
        let TopicItem { partitions, replicas, config } = item.unwrap_or_default();
        check_topic_name(&name).map_err(|why| Fault::at(&[&"topics", &name], why))?;
        if let Some(other) = by_metric.insert(name.replace('.', "_"), name.clone()) {
            let why = format!("{name} collides with {other}, since `.` and `_` count as the same");
            return Err(Fault::at(&[&"topics", &name], why));
        }
        for (key, count) in [("partitions", partitions), ("replicas", replicas.map(i32::from))] {
            if count.is_some_and(|it| it < 1) {
                return Err(Fault::at(
                    &[&"topics", &name, &key],
                    format!("{key} must be at least 1"),
                ));
            }
        }
        let config = settings(config, &[&"topics", &name, &"config"])?;
        all.insert(name, Topic { partitions, replicas: replicas.map(|it| (it, it)), config });
    }
    Ok(all)
}

/// `home` is the directory from which a relative path begins.
fn user(name: &str, item: UserItem, home: &Path) -> Result<User, Fault> {
    let fault = |why| Err(Fault::at(&[&"users", &name], why));
    let password = match (item.password_variable, item.password_file) {
        (Some(_), Some(_)) => return fault("a user has either password-variable or password-file"),
        (variable, file) => variable
            .map(PasswordSource::Variable)
            .or(file.map(|it| PasswordSource::File(home.join(it)))),
    };
    match item.mechanisms {
        _ if name.is_empty() || name.starts_with("User:") => {
            fault("a user's name is not empty, and has no `User:`")
        }
        Some(none) if none.is_empty() => fault("a user needs at least one mechanism"),
        mechanisms => Ok(User { mechanisms, password }),
    }
}

fn quota(Unique(mut item): Values, at: usize) -> Result<(Entity, BTreeMap<String, f64>), Fault> {
    let mut entity = Entity::new();
    for (kind, name) in ENTITY_TYPES.iter().filter_map(|kind| item.remove_entry(*kind)) {
        let empty = || {
            Fault::at(
                &[&"quotas", &at, &kind],
                format!("{kind} has no value; '*' is the default entity"),
            )
        };
        let name = name.ok_or_else(empty)?;
        entity.push((kind, Some(name).filter(|it| it != DEFAULT_ENTITY)));
    }
    let mut limits = BTreeMap::new();
    for (name, value) in settings(Some(Unique(item)), &[&"quotas", &at])? {
        let number = value.parse().ok().filter(|it: &f64| it.is_finite() && *it > 0.0);
        let wrong = || {
            Fault::at(
                &[&"quotas", &at, &name],
                format!("{name}: `{value}` is not a number above 0"),
            )
        };
        limits.insert(name.clone(), number.ok_or_else(wrong)?);
    }
    if entity.is_empty() || limits.is_empty() {
        let why =
            "a quota needs a user, a client-id or an ip, and a limit such as producer_byte_rate";
        return Err(Fault::at(&[&"quotas", &at], why));
    }
    Ok((entity, limits))
}

impl Declared {
    /// Reads the text of the file `name`. An error names the line.
    pub(crate) fn parse(name: &Path, text: String) -> Result<Declared, String> {
        let document = yaml_serde::from_str::<Option<Document>>(&text).map_err(|error| {
            let (text, place) = (error.to_string(), error.location());
            let suffix =
                place.as_ref().map(|it| format!(" at line {} column {}", it.line(), it.column()));
            let why = text.replacen(&suffix.unwrap_or_default(), "", 1);
            located(name, place.map(|it| it.line()), &without_content(&why))
        })?;
        let (state, quota_items) = Default::default();
        let mut declared = Declared { state, name: name.into(), text, quota_items };
        if let Some(document) = document {
            declared.take(document).map_err(|fault| declared.explain(&fault))?;
        }
        if declared.state.sections().is_empty() {
            return Err(located(
                name,
                None,
                "it has none of the sections cluster, topics, users, acls and quotas",
            ));
        }
        Ok(declared)
    }

    fn take(&mut self, document: Document) -> Result<(), Fault> {
        let (state, home) = (&mut self.state, self.name.parent().unwrap_or(Path::new("")));
        state.cluster = document.cluster.map(|it| settings(Some(it), &[&"cluster"])).transpose()?;
        state.topics = document.topics.map(topics).transpose()?;
        if let Some(Unique(items)) = document.users {
            let all = state.users.insert(BTreeMap::new());
            for (name, item) in items {
                all.insert(name.clone(), user(&name, item.unwrap_or_default(), home)?);
            }
        }
        if let Some(items) = document.acls {
            let all = state.acls.insert(BTreeSet::new());
            for (at, item) in items.into_iter().enumerate() {
                all.extend(item.rules(at)?);
            }
        }
        if let Some(items) = document.quotas {
            let all = state.quotas.insert(BTreeMap::new());
            for (at, item) in items.into_iter().enumerate() {
                let (entity, limits) = quota(item, at)?;
                if self.quota_items.insert(entity.clone(), at).is_some() {
                    return Err(Fault::at(
                        &[&"quotas", &at],
                        "an earlier quota has the same entity",
                    ));
                }
                all.insert(entity, limits);
            }
        }
        Ok(())
    }

    /// A fault with the file's name and its line.
    pub(crate) fn explain(&self, fault: &Fault) -> String {
        located(&self.name, locate::line(&self.text, &fault.path), &fault.why)
    }
}

/// Serde's message without the text that it quotes. A misplaced password is such a text, and so is a whole file of another kind.
fn without_content(why: &str) -> String {
    let Some((found, expected)) = why.rsplit_once(", expected ") else { return why.into() };
    let quote = ["invalid type: ", "invalid value: ", "unknown field "]
        .iter()
        .filter_map(|it| found.find(it))
        .min();
    let Some(quote) = quote.and_then(|start| Some(start + found[start..].find(['"', '`'])?)) else {
        return why.into();
    };
    let (kind, content) = found.split_at(quote);
    let is_word = content.trim_matches('`').chars().all(|it| it.is_ascii_lowercase() || it == '-');
    if kind.ends_with("field ") && is_word {
        why.into()
    } else {
        format!("{}, expected {expected}", kind.trim_end())
    }
}

fn located(name: &Path, line: Option<usize>, why: &str) -> String {
    let line = line.map(|it| format!(", line {it}")).unwrap_or_default();
    format!("{}{line}: {why}", name.display())
}

/// A value as people write it: with the largest unit that keeps it exact.
pub(crate) fn readable(name: &str, value: &str) -> String {
    let Some(number) = value.parse::<u64>().ok().filter(|it| *it >= 1_000) else {
        return value.into();
    };
    let sizes = [
        (1 << 30, "GiB"),
        (1_000_000_000, "GB"),
        (1 << 20, "MiB"),
        (1_000_000, "MB"),
        (1 << 10, "KiB"),
    ];
    let times = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1_000, "s")];
    let units: &[(u64, &str)] = if name.ends_with(".ms") { &times } else { &sizes };
    let texts = units
        .iter()
        .filter(|it| number % it.0 == 0)
        .map(|(size, unit)| format!("{}{unit}", number / size));
    let mut exact =
        texts.filter(|text| setting(&format!("{name}={text}")).is_ok_and(|it| it.1 == value));
    exact.next().unwrap_or_else(|| value.into())
}

/// Numbers and truth values get no quotes, if they read the same without.
fn scalar(name: &str, value: &str) -> Value {
    let text = readable(name, value);
    match yaml_serde::from_str(&text) {
        Ok(Value::Number(number)) if number.to_string() == text => Value::Number(number),
        Ok(Value::Bool(flag)) if flag.to_string() == text => flag.into(),
        _ => text.into(),
    }
}

fn mapping<K: Into<Value>>(entries: impl IntoIterator<Item = (K, Value)>) -> Value {
    Mapping::from_iter(entries.into_iter().map(|(key, value)| (key.into(), value))).into()
}

/// The YAML of a state.
pub(crate) fn print(state: &State) -> Result<String, yaml_serde::Error> {
    let settings =
        |all: &Settings| mapping(all.iter().map(|(name, it)| (&**name, scalar(name, it))));
    let topic = |topic: &Topic| {
        // Partitions that differ in their replicas have no number that would leave them as they are.
        let replicas = topic.replicas.filter(|it| it.0 == it.1).map(|it| ("replicas", it.0.into()));
        let config = (!topic.config.is_empty()).then(|| ("config", settings(&topic.config)));
        mapping(
            topic
                .partitions
                .map(|it| ("partitions", it.into()))
                .into_iter()
                .chain(replicas)
                .chain(config),
        )
    };
    let user = |user: &User| {
        let names = user.mechanisms.iter().flatten().map(|it| it.name());
        mapping([("mechanisms", Value::from_iter(names))])
    };
    let quota = |(entity, limits): (&Entity, &BTreeMap<String, f64>)| {
        let parts = entity
            .iter()
            .rev()
            .map(|(kind, name)| (&**kind, name.as_deref().unwrap_or(DEFAULT_ENTITY).into()));
        mapping(
            parts.chain(limits.iter().map(|(name, it)| (&**name, scalar(name, &it.to_string())))),
        )
    };
    let acls = |all: &BTreeSet<Rule>| {
        let without_operation = |it: &&Rule| Rule { operation: 0, ..Rule::clone(it) };
        let mut rules = Vec::from_iter(all);
        rules.sort_by_cached_key(without_operation);
        let items = rules.chunk_by(|a, b| without_operation(a) == without_operation(b));
        yaml_serde::to_value(Vec::from_iter(items.map(AclItem::of_rules)))
    };
    let sections = [
        ("cluster", state.cluster.as_ref().map(settings)),
        (
            "topics",
            state.topics.as_ref().map(|all| mapping(all.iter().map(|it| (&**it.0, topic(it.1))))),
        ),
        (
            "users",
            state.users.as_ref().map(|all| mapping(all.iter().map(|it| (&**it.0, user(it.1))))),
        ),
        ("acls", state.acls.as_ref().map(acls).transpose()?),
        ("quotas", state.quotas.as_ref().map(|all| all.iter().map(quota).collect())),
    ];
    yaml_serde::to_string(&mapping(sections.into_iter().filter_map(|(name, it)| Some((name, it?)))))
}

/// The text of a file, which may be standard input.
pub(crate) fn read(path: &Path) -> Result<String, String> {
    /// Longest file. The export of 100,000 topics fits.
    const BYTES_MAX: u64 = 64 << 20;
    let mut bytes = Vec::new();
    let source = if path == "-" { Path::new("/dev/stdin") } else { path };
    let file = std::fs::File::open(source).map(|it| std::io::Read::take(it, BYTES_MAX + 1));
    match file.and_then(|mut it| std::io::Read::read_to_end(&mut it, &mut bytes)) {
        Ok(count) if count as u64 > BYTES_MAX => {
            Err(format!("it is longer than {}", units::bytes(BYTES_MAX)))
        }
        Ok(_) => Ok(config::properties::decode(&bytes).trim_start_matches('\u{feff}').to_owned()),
        Err(error) => Err(error.to_string()),
    }
    .map_err(|why| located(path, None, &why))
}
