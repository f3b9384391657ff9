//! DescribeConfigs: settings of topics, groups and this broker, each with its value, source,
//! synonyms and documentation.
//!
//! Topics and the broker have the same settings under different names: the engine's table knows
//! both. Deliberately absent: resources without settings here (client metrics).

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use config::dynamic::Dynamic;
use config::{
    ConfigEntry, Source, copies, dynamic, log, security_settings, settings, topic as topic_config,
};
use coordinator::cluster::acl::{Operation, Resource};
use coordinator::cluster::names::check_topic_name;
use coordinator::cluster::{Overrides, Topic};
use coordinator::group::consumer::times::{self, Own};
use coordinator::group::{share, streams};
use coordinator::image::Image;
use engine::config::{Kind, SETTINGS, Setting, Valid};
use wire::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResponse, Entry, RESOURCE_BROKER,
    RESOURCE_BROKER_LOGGER, RESOURCE_GROUP, RESOURCE_TOPIC, RequestResource, ResponseResource,
    SOURCE_DEFAULT, SOURCE_DYNAMIC_BROKER, SOURCE_DYNAMIC_DEFAULT_BROKER, SOURCE_GROUP,
    SOURCE_STATIC_BROKER, SOURCE_TOPIC, Synonym,
};
use wire::{DecodeError, Encoded, ErrorCode, Reader};

use super::context::RequestContext;
use super::loggers;
use crate::broker::options::Options;
use crate::broker::shard::Shard;
use crate::env::NetEnv;

/// Approximate limit on the bytes of settings in one response. Resources beyond it are refused.
/// Without documentation, 20,000 topics fit.
const ANSWER_BYTES_MAX: usize = 128 << 20;

/// So many repeated resources fill a response, even if it shows none of their settings. Each costs a look at all.
const REPEATS_MAX: usize = 1_024;

/// Requests for more resources than this wait for [`Shard::describing`].
const RESOURCES_BESIDE_MAX: usize = 50;

/// A place that a value comes from, or could come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    /// The setting's name there.
    pub name: &'static str,
    /// Its value there.
    pub value: Option<String>,
    /// Which place: `SOURCE_…`.
    pub source: i8,
}

/// A setting as the response reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QueryResult {
    /// Its name.
    pub name: &'static str,
    /// Its value; `None`: unset.
    pub value: Option<String>,
    /// Where the value comes from, then where it would come from otherwise.
    pub origins: Vec<Origin>,
    /// Its type.
    pub kind: Kind,
    /// Its description.
    pub documentation: &'static str,
    /// Whether it is fixed while the broker runs.
    pub read_only: bool,
}

impl QueryResult {
    /// Where its value comes from: `SOURCE_…`.
    pub(crate) fn source(&self) -> i8 {
        self.origins.first().map_or(SOURCE_DEFAULT, |origin| origin.source)
    }

    /// Shows a default that depends on the cluster, if nobody has set the setting.
    fn fill_default(&mut self, value: impl ToString) {
        if self.source() == SOURCE_DEFAULT {
            self.value = Some(value.to_string());
            self.origins.iter_mut().for_each(|origin| origin.value.clone_from(&self.value));
        }
    }
}

/// The places where a node finds settings.
#[derive(Clone, Copy)]
pub(crate) struct Sources<'s> {
    pub options: &'s Options,
    pub image: &'s Image,
    pub dynamic: &'s Dynamic,
}

/// All settings of a topic, in the order of their names.
pub(crate) fn of_topic<E: NetEnv>(
    shard: &Shard<E>,
    topic: &Topic,
) -> impl Iterator<Item = QueryResult> {
    let (options, image, dynamic) = (shard.options(), &shard.image(), &shard.dynamic());
    topic_settings(Sources { options, image, dynamic }, topic).into_iter()
}

fn topic_settings(
    Sources { options, image, dynamic }: Sources<'_>,
    topic: &Topic,
) -> Vec<QueryResult> {
    let overrides = topic_config::overrides(topic);
    let each = SETTINGS.iter().map(|setting| {
        let own = match setting.valid {
            Valid::Replicas => topic.overrides.get(setting.name).cloned(),
            _ => overrides.text(setting.name),
        };
        let mut told = told(setting, own, dynamic, &options.settings);
        if let (copies::MIN_INSYNC, Some(first)) = (setting.name, topic.partitions.get(0)) {
            told.fill_default(copies::for_partition(image.cluster(), &dynamic.log, topic, first));
        }
        told
    });
    each.collect()
}

/// One setting of a topic (Kafka's `ConfigHelper.createTopicConfigEntry`).
fn told(
    setting: &'static Setting,
    own: Option<String>,
    dynamic: &Dynamic,
    shown: &[ConfigEntry],
) -> QueryResult {
    let inherited = dynamic.log.text(setting.name).unwrap_or_else(|| setting.default.to_owned());
    let mut origins = Vec::new();
    if let Some(value) = own.clone() {
        let (name, value) = (setting.name, Some(value));
        origins.push(Origin { name, value, source: SOURCE_TOPIC });
    }
    if let Some(synonym) = setting.synonyms.first() {
        origins.extend(given(dynamic, synonym.name));
    }
    for synonym in setting.synonyms {
        let given =
            |shown: &&ConfigEntry| shown.name == synonym.name && shown.source != Source::Default;
        origins.extend(shown.iter().find(given).map(|shown| Origin {
            name: shown.name,
            value: shown.value.clone(),
            source: SOURCE_STATIC_BROKER,
        }));
    }
    origins.extend(setting.synonyms.first().map(|synonym| Origin {
        name: synonym.name,
        value: Some(setting.default.to_owned()),
        source: SOURCE_DEFAULT,
    }));
    QueryResult {
        name: setting.name,
        value: Some(own.unwrap_or(inherited)),
        origins,
        kind: setting.kind,
        documentation: setting.documentation(),
        read_only: false,
    }
}

/// The dynamic values of a broker setting: for this broker, and for all brokers.
fn given(dynamic: &Dynamic, name: &'static str) -> impl Iterator<Item = Origin> {
    let places = [
        (dynamic.own.get(name), SOURCE_DYNAMIC_BROKER),
        (dynamic.all.get(name), SOURCE_DYNAMIC_DEFAULT_BROKER),
    ];
    let origin = |(value, source): (Option<&String>, i8)| {
        Some(Origin {
            name,
            value: (!security_settings::is_secret(name)).then_some(value?.clone()),
            source,
        })
    };
    places.map(origin).into_iter().flatten()
}

/// All settings of a group, which need not exist. Returns the values as they were set, even if this
/// broker's bounds are narrower by now (Kafka's `ConfigHelper.createGroupConfigEntry`).
fn group_settings(options: &Options, overrides: Option<&Overrides>) -> Vec<QueryResult> {
    let own = overrides.map(Own::of).unwrap_or_default();
    let times = own.over(&options.broker.groups.consumer.times.usual);
    let told = |setting: &'static times::Setting| {
        let value = Some(setting.millis(&times).to_string());
        let is_own = overrides.is_some_and(|overrides| overrides.contains_key(setting.name));
        let (name, source) = (setting.name, SOURCE_GROUP);
        let own = is_own.then(|| Origin { name, value: value.clone(), source });
        let given =
            |shown: &&ConfigEntry| shown.name == setting.usual && shown.source != Source::Default;
        let given = options.settings.iter().find(given).map(|shown| Origin {
            name: setting.usual,
            value: shown.value.clone(),
            source: SOURCE_STATIC_BROKER,
        });
        let default = Origin {
            name: setting.usual,
            value: Some(setting.default.to_owned()),
            source: SOURCE_DEFAULT,
        };
        QueryResult {
            name: setting.name,
            value,
            origins: own.into_iter().chain(given).chain([default]).collect(),
            kind: Kind::Int,
            documentation: setting.sentence,
            read_only: false,
        }
    };
    let of_shares = share::config::SETTINGS.iter().map(|it| of_share_group(options, overrides, it));
    let of_streams =
        streams::config::SETTINGS.iter().map(|it| of_streams_group(options, overrides, it));
    times::SETTINGS.iter().map(told).chain(of_shares).chain(of_streams).collect()
}

fn of_streams_group(
    options: &Options,
    overrides: Option<&Overrides>,
    setting: &'static streams::config::Setting,
) -> QueryResult {
    let origin = |name, value: String, source| Origin { name, value: Some(value), source };
    let of_broker = |config, source| {
        origin(setting.of_broker[0], (setting.bounds)(config).default.to_string(), source)
    };
    let own = overrides.and_then(|all| all.get(setting.name));
    let mut origins =
        Vec::from_iter(own.map(|it| origin(setting.name, it.trim().into(), SOURCE_GROUP)));
    if options
        .settings
        .iter()
        .any(|it| it.name == setting.of_broker[0] && it.source != Source::Default)
    {
        origins.push(of_broker(&options.broker.groups.streams, SOURCE_STATIC_BROKER));
    }
    let defaults = Default::default();
    origins.push(of_broker(&defaults, SOURCE_DEFAULT));
    let (value, documentation) = (origins[0].value.clone(), setting.sentence);
    QueryResult {
        name: setting.name,
        value,
        origins,
        kind: Kind::Int,
        documentation,
        read_only: false,
    }
}

fn of_share_group(
    options: &Options,
    overrides: Option<&Overrides>,
    setting: &'static share::config::Setting,
) -> QueryResult {
    use share::config::Values;
    let origin = |name, value: String, source| Origin { name, value: Some(value), source };
    let own = overrides.and_then(|all| all.get(setting.name));
    let mut origins =
        Vec::from_iter(own.map(|it| origin(setting.name, it.trim().into(), SOURCE_GROUP)));
    let (name, kind) = match setting.values {
        Values::Number([of_broker, ..], _) => (of_broker, Kind::Int),
        Values::Flag(_) => (setting.name, Kind::Boolean),
        Values::Text(..) => (setting.name, Kind::String),
    };
    if options.settings.iter().any(|shown| shown.name == name && shown.source != Source::Default) {
        origins.push(origin(
            name,
            setting.default_in(&options.broker.groups.share),
            SOURCE_STATIC_BROKER,
        ));
    }
    origins.push(origin(name, setting.default_in(&Default::default()), SOURCE_DEFAULT));
    let (value, documentation) = (origins[0].value.clone(), setting.sentence);
    QueryResult { name: setting.name, value, origins, kind, documentation, read_only: false }
}

/// All settings of this broker, including those that were only set dynamically.
fn of_this_broker(Sources { options, image, dynamic }: Sources<'_>) -> Vec<QueryResult> {
    let (settings, defaults) = (&options.settings, options.topic_defaults(image));
    let effective = |shown: &ConfigEntry| {
        let mut told = of_broker(shown, dynamic);
        match shown.name {
            "num.partitions" => told.fill_default(defaults.partitions()),
            "default.replication.factor" => told.fill_default(defaults.replicas()),
            copies::MIN_INSYNC => {
                let replicas = defaults.replicas() as usize;
                told.fill_default(copies::for_replicas(image.cluster(), &dynamic.log, replicas));
            }
            _ => {}
        }
        told
    };
    let is_new = |name: &&String| !settings.iter().any(|shown| shown.name == **name);
    let names: BTreeSet<&String> =
        dynamic.own.keys().chain(dynamic.all.keys()).filter(is_new).collect();
    let more = names.into_iter().filter_map(|name| only_dynamic(dynamic, name));
    settings.iter().map(effective).chain(more).collect()
}

/// The name of a store's setting, for as long as the process lives. A broker accepts only those of its own listeners.
fn intern(name: &str) -> &'static str {
    static NAMES: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let mut names = NAMES.lock().unwrap_or_else(PoisonError::into_inner);
    if !names.contains(name) {
        names.insert(name.to_owned().leak());
    }
    names.get(name).expect("it was just inserted")
}

/// A setting that can only be set dynamically.
fn only_dynamic(dynamic: &Dynamic, name: &str) -> Option<QueryResult> {
    let (name, row) = match security::stores::split(name) {
        Some((_, general)) => {
            (intern(name), security_settings::rows().find(|row| row.name == general)?)
        }
        None => dynamic::row(name).map(|row| (row.name, row))?,
    };
    let origins: Vec<Origin> = given(dynamic, name).collect();
    Some(QueryResult {
        name,
        value: origins.first()?.value.clone(),
        origins,
        kind: row.values.kind(),
        documentation: row.sentence,
        read_only: false,
    })
}

/// The dynamic settings for all brokers.
fn of_all_brokers(settings: &[ConfigEntry], dynamic: &Dynamic) -> Vec<QueryResult> {
    let all = Dynamic { own: Overrides::new(), ..dynamic.clone() };
    let each = all.all.keys().filter_map(|name| {
        let shown = settings.iter().find(|shown| shown.name == name);
        let mut told = match shown {
            Some(shown) => of_broker(shown, &all),
            None => only_dynamic(&all, name)?,
        };
        told.origins.truncate(1);
        Some(told)
    });
    each.collect()
}

/// One setting of the broker (Kafka's `ConfigHelper.createBrokerConfigEntry`).
fn of_broker(shown: &ConfigEntry, dynamic: &Dynamic) -> QueryResult {
    let mut origins: Vec<Origin> = given(dynamic, shown.name).collect();
    let value = origins.first().map_or_else(|| shown.value.clone(), |first| first.value.clone());
    if shown.source != Source::Default {
        origins.push(Origin {
            name: shown.name,
            value: shown.value.clone(),
            source: SOURCE_STATIC_BROKER,
        });
    }
    let of_topics = || {
        let property = log::find(shown.name)?;
        let first = property.setting.synonyms[0].name == shown.name;
        first.then_some(property.setting.default)
    };
    let row = settings::find(shown.name)
        .or_else(|| security_settings::rows().find(|row| row.name == shown.name));
    let default = row.map(|row| row.default).or_else(of_topics);
    origins.extend(default.filter(|text| !text.is_empty()).map(|text| Origin {
        name: shown.name,
        value: Some(text.to_owned()),
        source: SOURCE_DEFAULT,
    }));
    QueryResult {
        name: shown.name,
        value,
        origins,
        kind: shown.kind,
        documentation: shown.sentence,
        read_only: dynamic::kind(shown.name).is_none(),
    }
}

/// Answers DescribeConfigs.
pub(crate) async fn describe_configs<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = DescribeConfigsRequest::decode(&mut body, context.version)?;
    let _turn = match request.resources.len() > RESOURCES_BESIDE_MAX {
        true => Some(shard.describing(context.tenant()).await),
        false => None,
    };
    let (mut describer, mut results) =
        (Describer::default(), Vec::with_capacity(request.resources.len()));
    for resource in request.resources.iter() {
        results.push({
            let (options, image, dynamic) = (shard.options(), &shard.image(), &shard.dynamic());
            describer.describe(Sources { options, image, dynamic }, context, &request, resource)
        });
        shard.env().maybe_yield().await;
    }
    let results = results.into();
    Ok(context.encode(&DescribeConfigsResponse { results, ..Default::default() }))
}

/// Describes the resources of one request, until its response is full.
#[derive(Default)]
pub(crate) struct Describer<'a> {
    bytes: usize,
    seen: BTreeSet<(i8, &'a str)>,
}

impl<'a> Describer<'a> {
    pub(crate) fn describe(
        &mut self,
        sources: Sources<'_>,
        context: RequestContext<'_>,
        request: &DescribeConfigsRequest<'_>,
        resource: RequestResource<'a>,
    ) -> ResponseResource<'a> {
        let check_room = |bytes| {
            let message = "The response would be too large; ask for fewer resources at once.";
            (bytes <= ANSWER_BYTES_MAX)
                .then_some(())
                .ok_or_else(|| (ErrorCode::InvalidRequest, message.to_owned()))
        };
        let (kind, name) = (resource.resource_type, resource.resource_name);
        let allowed = authorize(context, Operation::DescribeConfigs, kind, name);
        let found = allowed.and_then(|()| {
            check_room(self.bytes)?;
            let wanted = wanted(&resource);
            let entries: Vec<Entry<'_>> = match kind {
                RESOURCE_BROKER_LOGGER => {
                    loggers::describe(sources.options.me, name, wanted.as_ref())?
                }
                _ => find(sources, &resource)?
                    .into_iter()
                    .filter(|told| wanted.as_ref().is_none_or(|wanted| wanted.contains(told.name)))
                    .map(|told| entry(told, request))
                    .collect(),
            };
            let least =
                if self.seen.insert((kind, name)) { 0 } else { ANSWER_BYTES_MAX / REPEATS_MAX };
            self.bytes += least.max(entries.iter().map(bytes_of).sum());
            check_room(self.bytes).map(|()| entries)
        });
        let of = ResponseResource {
            // Kafka has no null here.
            error_message: Some(Cow::Borrowed("")),
            resource_type: kind,
            resource_name: Cow::Borrowed(name),
            ..Default::default()
        };
        match found {
            Ok(entries) => ResponseResource { configs: entries.into(), ..of },
            Err((error_code, message)) => {
                ResponseResource { error_code, error_message: Some(Cow::Owned(message)), ..of }
            }
        }
    }
}

/// Checks an operation on the settings of a resource. Those of neither a topic nor a group belong to
/// the cluster (Kafka's `ConfigHelper`).
pub(super) fn authorize(
    context: RequestContext<'_>,
    operation: Operation,
    kind: i8,
    name: &str,
) -> Result<(), (ErrorCode, String)> {
    let resource = match kind {
        RESOURCE_TOPIC => Resource::Topic(name),
        RESOURCE_GROUP => Resource::Group(name),
        _ => Resource::Cluster,
    };
    context
        .authorize(operation, resource)
        .map_err(|code| (code, "Authorization failed.".to_owned()))
}

fn find(
    sources: Sources<'_>,
    resource: &RequestResource<'_>,
) -> Result<Vec<QueryResult>, (ErrorCode, String)> {
    let Sources { options, image, dynamic } = sources;
    let name = resource.resource_name;
    let invalid = |message| Err((ErrorCode::InvalidRequest, message));
    match resource.resource_type {
        RESOURCE_TOPIC => {
            check_topic_name(name).map_err(|message| (ErrorCode::InvalidTopic, message))?;
            match image.topic(name) {
                Some(topic) => Ok(topic_settings(sources, topic)),
                None => Err((ErrorCode::UnknownTopicOrPartition, String::new())),
            }
        }
        RESOURCE_GROUP if name.is_empty() => invalid("Group name must not be empty".to_owned()),
        RESOURCE_GROUP => Ok(group_settings(options, image.group_overrides(name))),
        RESOURCE_BROKER if name.is_empty() => Ok(of_all_brokers(&options.settings, dynamic)),
        RESOURCE_BROKER => {
            let me = options.me;
            match name.parse::<i32>() {
                Ok(id) if id == me.0 => Ok(of_this_broker(sources)),
                Ok(_) => invalid(format!(
                    "Unexpected broker id, expected {me} or empty string, but received {name}"
                )),
                Err(_) => invalid(format!("Broker id must be an integer, but it is: {name}")),
            }
        }
        other => invalid(format!("Unsupported resource type: {other}")),
    }
}

/// The settings that are asked for; `None`: all.
fn wanted<'a>(resource: &RequestResource<'a>) -> Option<BTreeSet<&'a str>> {
    let keys = resource.configuration_keys.as_ref().filter(|keys| !keys.is_empty());
    keys.map(|keys| keys.iter().collect())
}

fn entry(told: QueryResult, request: &DescribeConfigsRequest<'_>) -> Entry<'static> {
    /// Kafka's `ConfigType.PASSWORD`.
    const PASSWORD: i8 = 9;
    let (config_source, is_sensitive) = (told.source(), security_settings::is_secret(told.name));
    let origins = if request.include_synonyms { told.origins } else { Vec::new() };
    let synonyms = origins.into_iter().map(|origin| Synonym {
        name: Cow::Borrowed(origin.name),
        value: origin.value.map(Cow::Owned),
        source: origin.source,
    });
    let documentation = request.include_documentation.then_some(told.documentation);
    Entry {
        name: Cow::Borrowed(told.name),
        value: told.value.map(Cow::Owned),
        read_only: told.read_only,
        config_source,
        is_sensitive,
        synonyms: synonyms.collect(),
        config_type: if is_sensitive { PASSWORD } else { told.kind.code() },
        documentation: documentation.map(Cow::Borrowed),
    }
}

/// About how many bytes an entry takes, in memory or on the wire, whichever is more.
fn bytes_of(entry: &Entry<'_>) -> usize {
    let text = |text: &Option<Cow<'_, str>>| text.as_ref().map_or(0, |text| text.len());
    let synonyms = entry.synonyms.iter().map(|synonym| 64 + text(&synonym.value));
    let own = 160 + text(&entry.value) + text(&entry.documentation);
    own + synonyms.sum::<usize>()
}
