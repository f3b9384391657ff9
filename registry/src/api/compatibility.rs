//! The compatibility levels: the versions against which a new schema is checked, and the directions.

use std::sync::Arc;

use formats::Incompatibility;
use serde_json::{Value, json};

use super::call::{Call, LATEST, version_number};
use super::candidate::Candidate;
use super::error::{INVALID_SCHEMA, Result};
use super::{Action, Error, Outcome};
use crate::parser::Task;
use crate::record::{Kind, Settings};
use crate::schema::VersionKey;
use crate::state::Entry;
use crate::subject::Subject;

/// The name of the level among the settings, and its default.
pub(super) const LEVEL: &str = "compatibilityLevel";
pub(super) const DEFAULT_LEVEL: &str = "BACKWARD";
pub(super) const LEVELS: [&str; 7] = [
    "NONE",
    "BACKWARD",
    "BACKWARD_TRANSITIVE",
    "FORWARD",
    "FORWARD_TRANSITIVE",
    "FULL",
    "FULL_TRANSITIVE",
];

pub(super) fn level(settings: &Settings) -> &str {
    settings.get(LEVEL).and_then(Value::as_str).unwrap_or(DEFAULT_LEVEL)
}

/// The reasons why a schema cannot follow these versions of a subject. They are about the newest one that it breaks.
pub(super) fn violations(
    call: &Call<'_>,
    subject: &Subject,
    new: &Candidate,
    versions: &[Arc<Entry>],
) -> Result<Vec<String>> {
    let settings = call.state(|state| state.settings(Kind::Config, subject));
    let level = level(&settings);
    // Only versions that agree in this property of their metadata must be compatible.
    let group = settings.get("compatibilityGroup").and_then(Value::as_str);
    let own_group = group.and_then(|name| new.schema.property(name));
    let in_group = versions.iter().rev().filter(|it| {
        own_group.is_none() || group.and_then(|name| it.version.schema.property(name)) == own_group
    });
    let count = match level {
        "NONE" => 0,
        _ if level.ends_with("_TRANSITIVE") => usize::MAX,
        _ => 1,
    };
    for old in in_group.take(count) {
        let (number, stored) = (old.version.key.version, &old.version.schema);
        if stored.schema_type != new.schema.schema_type {
            let (old, new) = (stored.schema_type.name(), new.schema.schema_type.name());
            return Ok(vec![format!("The new schema is {new}, and version {number} is {old}")]);
        }
        let old = call.bundle(subject, stored)?;
        let mut messages = Vec::new();
        let mut compare = |task: Task, roles: String| -> Result<()> {
            let found: Vec<Incompatibility> = call.parse(&task)?;
            messages.extend(found.iter().map(|it| format!("{it}; {roles}")));
            Ok(())
        };
        if !level.starts_with("FORWARD") {
            let roles = format!("the reader is the new schema, and the writer is version {number}");
            compare(Task::Compare(new.bundle.clone(), old.clone()), roles)?;
        }
        if !level.starts_with("BACKWARD") {
            let roles = format!("the reader is version {number}, and the writer is the new schema");
            compare(Task::Compare(old, new.bundle.clone()), roles)?;
        }
        if !messages.is_empty() {
            return Ok(messages);
        }
    }
    Ok(Vec::new())
}

/// Tests a schema against one version, or as its registration would.
pub(super) fn test(call: &Call<'_>, subject: &str, at: Option<&str>) -> Result<Outcome> {
    let subject = call.subject_for(Action::Read, subject)?;
    let mut versions = call.versions(&subject, false);
    match at.map(version_number).transpose()? {
        Some(LATEST) => versions = Vec::from_iter(versions.pop()),
        Some(version) => {
            let key = VersionKey { subject: subject.clone(), version };
            versions = vec![call.version(&key, false).map_err(|_| Error::no_version(&key))?];
        }
        None => {}
    }
    let is_verbose = call.flag("verbose");
    let messages = match Candidate::read(call, &subject, false) {
        Ok(new) => violations(call, &subject, &new, &versions)?,
        Err(Error { error_code: INVALID_SCHEMA, message }) if is_verbose => vec![message],
        Err(error) => return Err(error),
    };
    let mut body = json!({ "is_compatible": messages.is_empty() });
    if is_verbose {
        body["messages"] = json!(messages);
    }
    Outcome::of(body)
}
