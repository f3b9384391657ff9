//! The resource `BROKER_LOGGER` of DescribeConfigs and IncrementalAlterConfigs (KIP-412). The broker that
//! is asked answers for itself, without the controller. The error codes are Kafka's.

use std::collections::{BTreeMap, BTreeSet};

use config::loggers;
use config::loggers::ROOT;
use coordinator::controller::{Change, Edit};
use engine::ids::BrokerId;
use wire::ErrorCode;
use wire::describe_configs::{Entry, SOURCE_DYNAMIC_BROKER_LOGGER, TYPE_STRING};

type Refused = (ErrorCode, String);

/// The levels of the `wanted` loggers, or of all.
pub(super) fn describe(
    me: BrokerId,
    broker: &str,
    wanted: Option<&BTreeSet<&str>>,
) -> Result<Vec<Entry<'static>>, Refused> {
    check_broker(me, broker)?;
    let mut levels = loggers::of_process().levels();
    levels.retain(|name, _| wanted.is_none_or(|wanted| wanted.contains(name.as_str())));
    let entries = levels.into_iter().map(|(name, level)| Entry {
        name: name.into(),
        value: Some(level.to_string().to_uppercase().into()),
        config_source: SOURCE_DYNAMIC_BROKER_LOGGER,
        config_type: TYPE_STRING,
        ..Entry::default()
    });
    Ok(entries.collect())
}

/// Changes all the named levels, or none.
pub(super) fn alter(
    me: BrokerId,
    broker: &str,
    change: &Change,
    validate_only: bool,
) -> Result<(), Refused> {
    let invalid = |message: &str| Err((ErrorCode::InvalidRequest, message.to_owned()));
    check_broker(me, broker)?;
    let Change::Edit(edits) = change else {
        return invalid("Only IncrementalAlterConfigs changes log levels.");
    };
    let known = loggers::of_process().levels();
    let mut levels = BTreeMap::new();
    for (name, edit) in edits {
        if !known.contains_key(name) {
            return Err((ErrorCode::InvalidConfig, format!("There is no logger {name:.200}.")));
        }
        let level = match edit {
            Edit::Set(text) => {
                Some(text.as_deref().and_then(loggers::parse_level).ok_or_else(|| {
                    let levels = "OFF, FATAL, ERROR, WARN, INFO, DEBUG or TRACE";
                    (ErrorCode::InvalidConfig, format!("The level of {name} must be {levels}."))
                })?)
            }
            Edit::Delete if name == ROOT => {
                return invalid("The root logger needs a level: set one.");
            }
            Edit::Delete => None,
            Edit::Append(_) | Edit::Subtract(_) => return invalid("A log level is not a list."),
        };
        if levels.insert(name.clone(), level).is_some() {
            return invalid("Error due to duplicate config keys");
        }
    }
    if !validate_only {
        loggers::of_process().change(levels);
    }
    Ok(())
}

fn check_broker(me: BrokerId, name: &str) -> Result<(), Refused> {
    if name == me.to_string() {
        return Ok(());
    }
    let message = format!("Unexpected broker id, expected {me}, but received {name:.200}");
    Err((ErrorCode::InvalidRequest, message))
}
