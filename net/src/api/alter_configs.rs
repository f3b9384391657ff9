//! AlterConfigs and IncrementalAlterConfigs change the settings of topics, groups and brokers.
//! Follows Kafka's `ConfigAdminManager.preprocess`, then its controller.
//!
//! Dynamic broker settings are validated here, where they are known ([`config::dynamic`]).
//! The controller stores them like the settings of a group.

use std::borrow::Cow;
use std::collections::BTreeMap;

use config::admin::SCHEMAS_TOPIC;
use config::{connections, dynamic};
use coordinator::cluster::acl::Operation;
use coordinator::cluster::{NO_GROUP, Overrides, broker_settings};
use coordinator::controller::{Change, ConfigChange, Edit, Refusal, Reply, Request};
use engine::config::Kind;
use engine::ids::BrokerId;
use wire::alter_configs::{
    APPEND, AlterConfigsRequest, AlterConfigsResponse, ChangedEntry, DELETE,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, Outcome, SET, SUBTRACT,
};
use wire::describe_configs::{
    RESOURCE_BROKER, RESOURCE_BROKER_LOGGER, RESOURCE_GROUP, RESOURCE_TOPIC,
};
use wire::{DecodeError, Encoded, ErrorCode, Reader};

use super::context::RequestContext;
use super::describe_configs::authorize;
use super::loggers;
use crate::broker::errors;
use crate::broker::shard::decide::ask_controller;
use crate::broker::shard::{Shard, key_stores};
use crate::env::NetEnv;

/// How long the handler waits for the controller. These requests have no timeout of their own.
const DECISION_WAIT_MS: i32 = 30_000;

/// The advice for an operator who wants to change TLS or SASL settings, as Kafka allows.
const RELOADED: &str = ". A broker's listener.name.LISTENER.ssl.keystore and .truststore may get another \
                        location, password or type. Other TLS and SASL settings need a restart.";

/// Why a change to a resource is refused.
type Refused = (ErrorCode, String);

/// A resource's type, name and outcome; `None`: the controller decides.
type Decided<'a> = (i8, &'a str, Option<Result<(), Refused>>);

/// The requested change to one resource.
struct Wanted<'a> {
    resource_type: i8,
    resource_name: &'a str,
    change: Result<Change, Refused>,
}

/// Answers AlterConfigs. Settings that the request omits return to their defaults.
pub(crate) async fn alter_configs<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = AlterConfigsRequest::decode(&mut body, context.version)?;
    let wanted = request.resources.iter().map(|resource| {
        let entries = resource.configs.iter();
        let overrides =
            entries.map(|entry| (entry.name.to_owned(), entry.value.map(str::to_owned)));
        Wanted {
            resource_type: resource.resource_type,
            resource_name: resource.resource_name,
            change: Ok(Change::Replace(overrides.collect())),
        }
    });
    let responses = alter(shard, context, wanted.collect(), request.validate_only).await.into();
    Ok(context.encode(&AlterConfigsResponse { responses, ..Default::default() }))
}

/// Answers IncrementalAlterConfigs. Settings that the request omits keep their values.
pub(crate) async fn incremental_alter_configs<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = IncrementalAlterConfigsRequest::decode(&mut body, context.version)?;
    let wanted = request.resources.iter().map(|resource| Wanted {
        resource_type: resource.resource_type,
        resource_name: resource.resource_name,
        change: resource.configs.iter().map(edit).collect::<Result<_, _>>().map(Change::Edit),
    });
    let responses = alter(shard, context, wanted.collect(), request.validate_only).await.into();
    Ok(context.encode(&IncrementalAlterConfigsResponse { responses, ..Default::default() }))
}

fn edit(entry: ChangedEntry<'_>) -> Result<(String, Edit), Refused> {
    let value = entry.value.map(str::to_owned);
    let edit = match entry.config_operation {
        SET => Edit::Set(value),
        DELETE => Edit::Delete,
        APPEND => Edit::Append(value),
        SUBTRACT => Edit::Subtract(value),
        other => {
            return Err((ErrorCode::InvalidRequest, format!("Unknown operations type {other}")));
        }
    };
    Ok((entry.name.to_owned(), edit))
}

/// Lets the controller decide about topics, groups and brokers, sets log levels, and refuses the rest;
/// one outcome for each resource that was named, in that order.
async fn alter<'a, E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    wanted: Vec<Wanted<'a>>,
    validate_only: bool,
) -> Vec<Outcome<'a>> {
    let mut mentions: BTreeMap<(i8, &str), usize> = BTreeMap::new();
    for one in &wanted {
        *mentions.entry((one.resource_type, one.resource_name)).or_default() += 1;
    }
    let (mut topics, mut groups) = (Vec::new(), Vec::new());
    let mut decided: Vec<Decided<'a>> = Vec::with_capacity(wanted.len());
    for one in wanted {
        let (kind, name) = (one.resource_type, one.resource_name);
        let outcome = if mentions[&(kind, name)] > 1 {
            let message = "Each resource must appear at most once.".to_owned();
            Some(Err((ErrorCode::InvalidRequest, message)))
        } else if kind == RESOURCE_BROKER_LOGGER {
            let allowed = authorize(context, Operation::AlterConfigs, kind, name);
            Some(allowed.and(one.change).and_then(|change| {
                loggers::alter(shard.options().me, name, &change, validate_only)?;
                if !validate_only {
                    audit(context, &format!("the loggers of broker {name}"), &change);
                }
                Ok(())
            }))
        } else {
            let allowed = authorize(context, Operation::AlterConfigs, kind, name);
            let mut change =
                allowed.and(one.change).and_then(|change| to_decide(shard, kind, name, change));
            if let Ok(wanted) = &change
                && kind == RESOURCE_BROKER
            {
                change = check_stores(shard, name, &wanted.change).await.and(change);
            }
            match change {
                Ok(change) => {
                    if !validate_only {
                        audit(context, name, &change.change);
                    }
                    let changes = if kind == RESOURCE_TOPIC { &mut topics } else { &mut groups };
                    changes.push(change);
                    None
                }
                Err(refused) => Some(Err(refused)),
            }
        };
        decided.push((kind, name, outcome));
    }
    let (count, request) =
        (topics.len(), Request::AlterConfigs { topics, validate_only, by: context.owner() });
    let mut of_topics = decide(shard, count, request).await.into_iter();
    let (count, request) =
        (groups.len(), Request::AlterGroupConfigs { groups, validate_only, by: context.owner() });
    let mut of_groups = decide(shard, count, request).await.into_iter();
    let each = decided.into_iter().map(|(kind, name, outcome)| {
        let found = if kind == RESOURCE_TOPIC { &mut of_topics } else { &mut of_groups };
        let outcome = outcome.unwrap_or_else(|| found.next().expect("each change was decided"));
        let of = Outcome {
            resource_type: kind,
            resource_name: Cow::Borrowed(name),
            ..Default::default()
        };
        match outcome {
            Ok(()) => of,
            Err((error_code, message)) => {
                Outcome { error_code, error_message: Some(Cow::Owned(message)), ..of }
            }
        }
    });
    each.collect()
}

/// Writes the names of the settings to the audit trail. Their values may be secrets.
fn audit(context: RequestContext<'_>, resource: &str, change: &Change) {
    let (verb, names): (_, Vec<_>) = match change {
        Change::Replace(values) => ("replace", values.iter().map(|(name, _)| name).collect()),
        Change::Edit(edits) => ("edit", edits.iter().map(|(name, _)| name).collect()),
    };
    context.audit(format_args!("{verb} the settings of {resource:?}: {names:?}"));
}

/// Returns one outcome for each of the `count` requested changes. Their names are distinct.
async fn decide<E: NetEnv>(
    shard: &Shard<E>,
    count: usize,
    request: Request,
) -> Vec<Result<(), Refused>> {
    if count == 0 {
        return Vec::new();
    }
    match ask_controller(shard, request, DECISION_WAIT_MS).await {
        Ok(Reply::AlteredConfigs(outcomes)) => outcomes
            .into_iter()
            .map(|(_, outcome)| {
                let refused = |Refusal { why, message }| (errors::of_refusal(why), message);
                outcome.map_err(refused)
            })
            .collect(),
        Ok(_) => unreachable!("a reply is of its request's kind"),
        Err(why) => vec![Err((errors::of_no_reply(why), why.to_string())); count],
    }
}

/// Converts a change of one resource into the form that the controller decides on.
fn to_decide<E: NetEnv>(
    shard: &Shard<E>,
    kind: i8,
    name: &str,
    change: Change,
) -> Result<ConfigChange, Refused> {
    let invalid = |message| Err((ErrorCode::InvalidRequest, message));
    match kind {
        RESOURCE_GROUP if name.starts_with(NO_GROUP) => {
            invalid("A group's name must not begin with a zero byte.".to_owned())
        }
        RESOURCE_TOPIC
            if name == SCHEMAS_TOPIC
                && shard.options().broker.registry.listener.is_some()
                && !keeps_compacting(&change) =>
        {
            let why = "the schema registry would lose its schemas without cleanup.policy=compact; unset \
                       schema.registry.listener first";
            Err((ErrorCode::PolicyViolation, why.to_owned()))
        }
        RESOURCE_TOPIC | RESOURCE_GROUP => Ok(ConfigChange { name: name.to_owned(), change }),
        RESOURCE_BROKER => {
            let broker = broker_of(shard.options().me, name)?;
            let change = of_broker(shard, broker, without_unchanged_stores(shard, broker, change))?;
            Ok(ConfigChange { name: broker_settings(broker), change })
        }
        _ => invalid(format!("Unknown resource type {kind}")),
    }
}

/// Whether a topic that only compacts does so after a change too.
fn keeps_compacting(change: &Change) -> bool {
    const POLICY: &str = "cleanup.policy";
    let is_compact = |value: &Option<String>| value.as_deref() == Some("compact");
    match change {
        Change::Replace(values) => {
            values.iter().any(|(name, value)| name == POLICY && is_compact(value))
        }
        Change::Edit(edits) => edits.iter().all(|(name, edit)| {
            name != POLICY || matches!(edit, Edit::Set(value) if is_compact(value))
        }),
    }
}

/// Loads the key stores and trust stores that a change of the broker `name` would leave.
async fn check_stores<E: NetEnv>(
    shard: &Shard<E>,
    name: &str,
    change: &Change,
) -> Result<(), Refused> {
    let before = if name.is_empty() { Overrides::new() } else { shard.dynamic().own.clone() };
    let mut after = before.clone();
    match change {
        Change::Replace(values) => {
            after = values
                .iter()
                .filter_map(|(name, text)| Some((name.clone(), text.clone()?)))
                .collect()
        }
        Change::Edit(edits) => edits.iter().for_each(|(name, edit)| match edit {
            Edit::Set(Some(text)) => _ = after.insert(name.clone(), text.clone()),
            _ => _ = after.remove(name),
        }),
    }
    if security::stores::among(&after) == security::stores::among(&before) {
        return Ok(());
    } else if name.is_empty() {
        return Err((
            ErrorCode::InvalidRequest,
            "Key stores and trust stores are set for one broker at a time.".into(),
        ));
    }
    let options = shard.options.clone();
    shard
        .env()
        .spawn_blocking(move || key_stores::check(&options, &after))
        .await
        .map_err(|why| (ErrorCode::InvalidRequest, why))
}

/// The broker that `name` refers to: this one, or `None` for all brokers.
fn broker_of(me: BrokerId, name: &str) -> Result<Option<BrokerId>, Refused> {
    let invalid = |message| Err((ErrorCode::InvalidRequest, message));
    match name.parse::<i32>() {
        _ if name.is_empty() => Ok(None),
        // Accept one spelling only: `01` would be counted as a different resource.
        Ok(id) if id == me.0 && name == me.to_string() => Ok(Some(me)),
        Ok(_) => invalid(format!("Unexpected broker id, expected {me}, but received {name}")),
        Err(_) => invalid(format!("Node id must be an integer, but it is: {name}")),
    }
}

/// Setting a key or trust store to its present value makes Kafka reload the file. Here a changed file is
/// reloaded anyway, so such an edit succeeds and stores nothing.
fn without_unchanged_stores<E: NetEnv>(
    shard: &Shard<E>,
    broker: Option<BrokerId>,
    mut change: Change,
) -> Change {
    const OF_STORES: [&str; 4] = [
        "ssl.keystore.location",
        "ssl.keystore.type",
        "ssl.truststore.location",
        "ssl.truststore.type",
    ];
    let present = |name: &str| {
        let shown = shard.options().settings.iter().find(|it| it.name.eq_ignore_ascii_case(name));
        shown?.value.as_deref()
    };
    let is_unchanged = |name: &str, text: &Option<String>| {
        // Once a store has been replaced, its first value is a change again.
        let is_replaced = shard.dynamic().own.contains_key(name);
        let general = OF_STORES.into_iter().find(|general| name.ends_with(general) && !is_replaced);
        let value = general.and_then(|general| present(name).or(present(general)));
        broker.is_some() && value.is_some() && value == text.as_deref().map(str::trim)
    };
    match &mut change {
        Change::Replace(values) => values.retain(|(name, text)| !is_unchanged(name, text)),
        Change::Edit(edits) => edits
            .retain(|(name, edit)| !matches!(edit, Edit::Set(text) if is_unchanged(name, text))),
    }
    change
}

/// Validates a change of a broker's settings, and turns list edits into whole values.
fn of_broker<E: NetEnv>(
    shard: &Shard<E>,
    broker: Option<BrokerId>,
    change: Change,
) -> Result<Change, Refused> {
    let change = match change {
        Change::Replace(values) => Change::Replace(values),
        Change::Edit(edits) => {
            // Before any list is edited: that takes long.
            if !super::named_twice(edits.iter().map(|(name, _)| &**name).collect()).is_empty() {
                return Err((
                    ErrorCode::InvalidRequest,
                    "Error due to duplicate config keys".into(),
                ));
            }
            let each = edits.into_iter().map(|(name, edit)| {
                let edit = whole(shard, broker, &name, edit)?;
                Ok((name, edit))
            });
            Change::Edit(each.collect::<Result<_, Refused>>()?)
        }
    };
    let given: Vec<(&str, &str)> = match &change {
        Change::Replace(values) => {
            values.iter().filter_map(|(name, text)| Some((&**name, text.as_deref()?))).collect()
        }
        Change::Edit(edits) => edits
            .iter()
            .filter_map(|(name, edit)| match edit {
                Edit::Set(text) => Some((&**name, text.as_deref()?)),
                _ => None,
            })
            .collect(),
    };
    let invalid = |message| Err((ErrorCode::InvalidRequest, message));
    let mut fixed: Vec<&str> =
        given.iter().map(|(name, _)| *name).filter(|name| dynamic::kind(name).is_none()).collect();
    if !fixed.is_empty() {
        fixed.sort_unstable();
        let mut words = fixed.iter().flat_map(|name| name.split('.'));
        let hint = if words.any(|word| word == "ssl" || word == "sasl") { RELOADED } else { "" };
        let fixed = fixed.join(", ");
        return invalid(format!("Cannot update these configs dynamically: [{fixed}]{hint}"));
    }
    let value = |name| given.iter().find(|given| given.0 == name).map(|given| given.1.trim());
    if value("max.connections.per.ip").is_some_and(|text| text.parse() == Ok(0))
        && !value("max.connections.per.ip.overrides")
            .map_or_else(|| shard.dynamic().connections.has_overrides(), |text| !text.is_empty())
    {
        return invalid(format!("max.connections.per.ip {}", connections::NO_ADDRESS));
    }
    for (name, text) in given {
        if broker.is_some() && dynamic::is_same_on_all(name) {
            return invalid(format!("{name} must be the same on all brokers: set their default."));
        }
        dynamic::check(name, text).map_err(|why| {
            let message = format!("Invalid value {text} for configuration {name}: {why}");
            (ErrorCode::InvalidRequest, message)
        })?;
    }
    Ok(change)
}

/// Longest part of a list that a request adds or takes away, in bytes.
const LIST_BYTES_MAX: usize = 1024;

/// Turns an edit of part of a list into an edit of the whole list.
fn whole<E: NetEnv>(
    shard: &Shard<E>,
    broker: Option<BrokerId>,
    name: &str,
    edit: Edit,
) -> Result<Edit, Refused> {
    let (joins, items) = match &edit {
        Edit::Append(Some(items)) => (true, items),
        Edit::Subtract(Some(items)) => (false, items),
        _ => return Ok(edit),
    };
    if dynamic::kind(name) != Some(Kind::List) {
        let message = format!("Can't change a part of {name} because its type is not LIST.");
        return Err((ErrorCode::InvalidConfig, message));
    }
    if items.len() > LIST_BYTES_MAX {
        let message = format!("A part of {name} is longer than {LIST_BYTES_MAX} bytes.");
        return Err((ErrorCode::InvalidConfig, message));
    }
    let shown = shard.options().settings.iter().find(|shown| shown.name == name);
    let started = || shown.and_then(|shown| shown.value.clone()).unwrap_or_default();
    let dynamic = shard.dynamic();
    // An edit for one broker starts from the cluster-wide value. A cluster-wide edit starts from
    // this broker's static value.
    let given = if broker.is_some() { dynamic.text(name) } else { dynamic.of_all(name) };
    let present = given.map_or_else(started, str::to_owned);
    let mut list: Vec<&str> = present.split(',').filter(|item| !item.is_empty()).collect();
    for item in items.split(',') {
        list.retain(|present| *present != item);
        if joins {
            list.push(item);
        }
    }
    Ok(Edit::Set(Some(list.join(","))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_has_one_name() {
        let me = BrokerId(1);
        assert_eq!(broker_of(me, "1").unwrap(), Some(me));
        assert_eq!(broker_of(me, "").unwrap(), None);
        for other in ["01", "+1", "2", "one"] {
            assert_eq!(broker_of(me, other).unwrap_err().0, ErrorCode::InvalidRequest, "{other}");
        }
    }
}
