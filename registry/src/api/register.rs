//! Finds a schema among the versions of a subject, or adds it.

use std::sync::{Arc, OnceLock};

use super::call::Call;
use super::candidate::{Candidate, VERSION_PROPERTY};
use super::error::{INCOMPATIBLE, NOT_PERMITTED, Result, SCHEMA_NOT_FOUND};
use super::read::version_body;
use super::settings::{self, Mode};
use super::{Action, Error, Outcome, compatibility};
use crate::record::{Change, Kind, Version};
use crate::schema::{Number, Schema, VersionKey};
use crate::state::Entry;
use crate::subject::Subject;

/// The newest of these versions that is the candidate, with the id and the number that it asks for.
fn find(call: &Call<'_>, new: &Candidate, versions: &[Arc<Entry>]) -> Result<Option<Arc<Entry>>> {
    let mut asked = Vec::from_iter(versions.iter().rev().filter(|it| {
        new.id.is_none_or(|id| id == it.version.id)
            && new.version.is_none_or(|number| number == it.version.key.version)
    }));
    // A version that is alive comes first, and so does one that needs no parser.
    asked.sort_by_cached_key(|it| (it.version.deleted, it.version.schema.text != new.schema.text));
    for entry in asked {
        if new.matches(call, entry)? {
            return Ok(Some(entry.clone()));
        }
    }
    Ok(None)
}

pub(super) fn look_up(call: &Call<'_>, subject: &str) -> Result<Outcome> {
    let subject = call.subject_for(Action::Read, subject)?;
    let versions = call.versions(&subject, call.flag("deleted"));
    if versions.is_empty() {
        return Err(Error::no_subject(&subject));
    }
    let mut new = Candidate::read(call, &subject, true)?;
    (new.id, new.version) = (None, None);
    let not_found = || Error::new(SCHEMA_NOT_FOUND, format!("Schema not found in '{subject}'."));
    Outcome::found(version_body(call, &*find(call, &new, &versions)?.ok_or_else(not_found)?)?)
}

pub(super) fn register(call: &Call<'_>, subject: &str) -> Result<Outcome> {
    call.scope(subject)?;
    let subject = call.subject_for(Action::Register, subject)?;
    let mode = settings::mode(call, &subject);
    let mut new = Candidate::read(call, &subject, mode == Mode::Import)?;
    let alive = call.versions(&subject, false);
    if let Some(found) = find(call, &new, &alive)? {
        return Outcome::found(version_body(call, &found)?);
    }
    settings::ensure_writable(call, &subject)?;
    let last =
        call.state(|it| it.versions_of(&subject).next_back().map(|it| it.version.key.version));
    let next = last.unwrap_or(0).checked_add(1).ok_or_else(|| refusal("No version is left."))?;
    let key = VersionKey { subject: subject.clone(), version: new.version.unwrap_or(next) };
    let id = match (mode, new.id) {
        (Mode::Import, Some(id)) => import(call, &key, id, &mut new)?,
        (Mode::Import, None) => {
            return Err(refusal(format!(
                "Subject '{subject}' is in IMPORT mode, which needs an id."
            )));
        }
        (_, Some(_)) => {
            return Err(refusal(format!("Subject '{subject}' takes an id only in IMPORT mode.")));
        }
        _ if key.version != next => {
            return Err(Error::invalid_schema(format!("the next version is {next}")));
        }
        _ => {
            inherit(&mut new.schema, alive.last(), next);
            ensure_compatible(call, &subject, &new, &alive)?;
            id_for(call, &subject, &mut new)?
        }
    };
    let (guid, schema) = (new.schema.guid(), Arc::new(new.schema));
    let version = Version { key, id, schema, deleted: false, unknown: Default::default() };
    let entry = Entry { version, guid, digests: OnceLock::new() };
    let body = version_body(call, &entry)?;
    Outcome::after(vec![Change::Version(entry.version)], body)
}

fn refusal(why: impl std::fmt::Display) -> Error {
    Error::new(NOT_PERMITTED, why)
}

/// Checks a version that keeps the id of another registry. It also keeps its text, and so its GUID.
fn import(call: &Call<'_>, key: &VersionKey, id: Number, new: &mut Candidate) -> Result<Number> {
    // The ids belong to all subjects of the context, and a high one would use them up.
    call.authorize(Action::Configure, &Subject::within(key.subject.context(), ""))?;
    let (at_key, with_id) = call.state(|state| {
        (state.version(key).cloned(), state.with_id(key.subject.context(), id).next().cloned())
    });
    if let Some(other) = at_key.filter(|it| it.version.id != id) {
        let (VersionKey { subject, version }, other) = (key, other.version.id);
        return Err(refusal(format!(
            "Version {version} of '{subject}' has the id {other} already."
        )));
    }
    match with_id {
        Some(other) if new.matches(call, &other)? => {
            new.schema = Schema::clone(&other.version.schema)
        }
        Some(_) => return Err(refusal(format!("The id {id} belongs to another schema."))),
        // A serialized descriptor is stored as text.
        None if !new.sent.contains(['{', '"', ';']) => {}
        None => new.schema.text = new.sent.clone(),
    }
    Ok(id)
}

/// Gives a new version the metadata and the rules of its predecessor, unless it has its own. Otherwise a serializer
/// that registers a change would switch a rule off, such as one that encrypts a field.
fn inherit(schema: &mut Schema, previous: Option<&Arc<Entry>>, number: Number) {
    if let Some(previous) = previous.map(|it| &it.version.schema) {
        schema.metadata = schema.metadata.take().or_else(|| previous.metadata.clone());
        schema.rule_set = schema.rule_set.take().or_else(|| previous.rule_set.clone());
    }
    let pointer = format!("/properties/{VERSION_PROPERTY}");
    if let Some(property) = schema.metadata.as_mut().and_then(|it| it.pointer_mut(&pointer)) {
        *property = number.to_string().into();
    }
}

fn ensure_compatible(
    call: &Call<'_>,
    subject: &Subject,
    new: &Candidate,
    alive: &[Arc<Entry>],
) -> Result<()> {
    let config = call.state(|state| state.settings(Kind::Config, subject));
    settings::ensure_supported(&config)?;
    let messages = compatibility::violations(call, subject, new, alive)?;
    if messages.is_empty() {
        return Ok(());
    }
    let why = format!(
        "Schema being registered is incompatible with an earlier schema for subject \"{subject}\" \
         at the level {}. {}.",
        compatibility::level(&config),
        messages.join(". ")
    );
    Err(Error::new(INCOMPATIBLE, why))
}

/// The id that the schema has under another subject of the context, or else a new one.
fn id_for(call: &Call<'_>, subject: &Subject, new: &mut Candidate) -> Result<Number> {
    let context = subject.context();
    // Another registry may have stored it as it was sent.
    for schema in [new.schema.clone(), Schema { text: new.sent.clone(), ..new.schema.clone() }] {
        let id = call.state(|state| {
            let mut same = state.with_guid(schema.guid()).map(|it| &it.version);
            Some(same.find(|it| it.key.subject.context() == context && *it.schema == schema)?.id)
        });
        if let Some(id) = id {
            new.schema = schema;
            return Ok(id);
        }
    }
    let highest = call.state(|state| state.highest_id(context));
    highest.checked_add(1).ok_or_else(|| refusal("No id is left."))
}
