//! The settings of topics, brokers and groups.

use std::fmt;

use serde::Serialize;
use wire::alter_configs::{Change, ChangedEntry, IncrementalAlterConfigsRequest};
use wire::describe_configs::{DescribeConfigsRequest, RequestResource};
use wire::{Array, alter_configs, describe_configs};

use super::{Admin, Each, Result, To, check, only};

/// A thing with settings.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// A topic.
    Topic(String),
    /// One broker.
    Broker(i32),
    /// The dynamic defaults of all brokers (KIP-226).
    Cluster,
    /// A group (KIP-848).
    Group(String),
    /// The log levels of one broker (KIP-412).
    Loggers(i32),
}

impl Resource {
    fn wire(&self) -> (i8, String) {
        match self {
            Resource::Topic(name) => (describe_configs::RESOURCE_TOPIC, name.clone()),
            Resource::Broker(id) => (describe_configs::RESOURCE_BROKER, id.to_string()),
            Resource::Loggers(id) => (describe_configs::RESOURCE_BROKER_LOGGER, id.to_string()),
            Resource::Cluster => (describe_configs::RESOURCE_BROKER, String::new()),
            Resource::Group(name) => (describe_configs::RESOURCE_GROUP, name.clone()),
        }
    }

    fn to(&self) -> To {
        if let Resource::Broker(id) | Resource::Loggers(id) = self {
            To::Broker(*id)
        } else {
            To::Any
        }
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Resource::Topic(name) => write!(f, "topic {name}"),
            Resource::Broker(id) => write!(f, "broker {id}"),
            Resource::Loggers(id) => write!(f, "the loggers of broker {id}"),
            Resource::Cluster => write!(f, "all brokers"),
            Resource::Group(name) => write!(f, "group {name}"),
        }
    }
}

/// A setting in force.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Config {
    /// Its name.
    pub name: String,
    /// Its value; `None`: it has none, or is sensitive.
    pub value: Option<String>,
    /// `topic`, `group`, `broker` or `cluster` if it is dynamic; else `static`, `default` or `other`.
    pub source: &'static str,
    /// Whether a change needs a restart.
    pub read_only: bool,
    /// Whether it is a secret.
    pub sensitive: bool,
    /// The broker's explanation. It is left out where keys were named.
    pub documentation: Option<String>,
}

/// A change of one setting (KIP-339).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alter<'a> {
    /// Sets this value.
    Set(&'a str),
    /// Goes back to the default.
    Delete,
    /// Adds to a list.
    Append(&'a str),
    /// Removes from a list.
    Subtract(&'a str),
}

impl Admin {
    /// All settings of a resource, by name.
    pub fn configs(&mut self, resource: &Resource) -> Result<Vec<Config>> {
        only(self.configs_of(std::slice::from_ref(resource), None)?).map_err(|it| it.of(resource))
    }

    /// The settings `keys`, or all, of many resources.
    pub fn configs_of(
        &mut self,
        resources: &[Resource],
        keys: Option<&[&str]>,
    ) -> Result<Each<Resource, Vec<Config>>> {
        self.describe_configs(resources, keys, false, |entries| {
            let mut configs = Vec::from_iter(entries.iter().map(read));
            configs.sort_by(|a, b| a.name.cmp(&b.name));
            configs
        })
    }

    /// Asks for the settings `keys`, or all, and has `read` convert those of each resource.
    pub(super) fn describe_configs<T>(
        &mut self,
        resources: &[Resource],
        keys: Option<&[&str]>,
        include_synonyms: bool,
        read: impl Fn(&Array<'_, describe_configs::Entry<'_>>) -> T,
    ) -> Result<Each<Resource, T>> {
        let route = |_: &mut Admin, all: &[Resource]| {
            Ok(all.iter().map(|it| (it.clone(), Ok(it.to()))).collect())
        };
        self.scatter(resources.to_vec(), route, |admin, to, share| {
            let named =
                std::collections::BTreeMap::from_iter(share.iter().map(|it| (it.wire(), it)));
            let resources = named.keys().map(|(kind, name)| RequestResource {
                resource_type: *kind,
                resource_name: name,
                configuration_keys: keys.map(Into::into),
            });
            let request = DescribeConfigsRequest {
                resources: resources.collect(),
                include_synonyms,
                include_documentation: keys.is_none(),
            };
            admin.call_once(to, &request, |response| {
                Ok(Each::from_iter(response.results.iter().filter_map(|it| {
                    let resource = *named.get(&(it.resource_type, it.resource_name.into()))?;
                    Some((
                        resource.clone(),
                        check(it.error_code, it.error_message.as_deref())
                            .map(|()| read(&it.configs)),
                    ))
                })))
            })
        })
    }

    /// Changes the named settings, all or none, and keeps the others.
    pub fn alter_configs(
        &mut self,
        resource: &Resource,
        changes: &[(&str, Alter<'_>)],
    ) -> Result<()> {
        self.send_alter_configs(resource, changes, false)
    }

    /// Asks whether the cluster would make these changes.
    pub fn check_configs(
        &mut self,
        resource: &Resource,
        changes: &[(&str, Alter<'_>)],
    ) -> Result<()> {
        self.send_alter_configs(resource, changes, true)
    }

    /// Sends a change, or with `validate_only` asks whether it would be accepted.
    fn send_alter_configs(
        &mut self,
        resource: &Resource,
        changes: &[(&str, Alter<'_>)],
        validate_only: bool,
    ) -> Result<()> {
        let configs = changes.iter().map(|&(name, change)| {
            let (config_operation, value) = match change {
                Alter::Set(value) => (alter_configs::SET, Some(value)),
                Alter::Delete => (alter_configs::DELETE, None),
                Alter::Append(value) => (alter_configs::APPEND, Some(value)),
                Alter::Subtract(value) => (alter_configs::SUBTRACT, Some(value)),
            };
            ChangedEntry { name, config_operation, value }
        });
        let (resource_type, name) = resource.wire();
        let resources =
            vec![Change { resource_type, resource_name: &name, configs: configs.collect() }].into();
        let request = IncrementalAlterConfigsRequest { resources, validate_only };
        self.call(resource.to(), &request, |response| {
            response
                .responses
                .iter()
                .try_for_each(|it| check(it.error_code, it.error_message.as_deref()))
        })
    }
}

fn read(entry: describe_configs::Entry<'_>) -> Config {
    Config {
        name: entry.name.into(),
        value: entry.value.map(String::from),
        source: match entry.config_source {
            describe_configs::SOURCE_TOPIC => "topic",
            describe_configs::SOURCE_GROUP => "group",
            describe_configs::SOURCE_DYNAMIC_BROKER
            | describe_configs::SOURCE_DYNAMIC_BROKER_LOGGER => "broker",
            describe_configs::SOURCE_DYNAMIC_DEFAULT_BROKER => "cluster",
            describe_configs::SOURCE_STATIC_BROKER => "static",
            describe_configs::SOURCE_DEFAULT => "default",
            _ => "other",
        },
        read_only: entry.read_only,
        sensitive: entry.is_sensitive,
        documentation: entry.documentation.map(String::from),
    }
}
