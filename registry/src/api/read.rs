//! The routes that show subjects, versions and schemas.

use std::collections::BTreeSet;
use std::sync::Arc;

use formats::Format;
use serde_json::{Value, json};

use super::call::{Call, LATEST, version_number};
use super::error::{Result, SCHEMA_NOT_FOUND};
use super::{Action, Error, Freshness, Outcome};
use crate::parser::Task;
use crate::schema::{Guid, Number, Schema, VersionKey};
use crate::state::{Entry, State};
use crate::subject::{DEFAULT_CONTEXT, Subject};

/// The text of a schema in the `format` that the request asks for.
fn formatted(call: &Call<'_>, entry: &Entry) -> Result<String> {
    let (subject, schema) = (&entry.version.key.subject, &entry.version.schema);
    match (schema.schema_type, call.parameter("format")) {
        (Format::Protobuf, Some("serialized")) => {
            call.parse(&Task::Serialize(call.bundle(subject, schema)?))
        }
        (_, None | Some("default" | "serialized")) => Ok(schema.text.clone()),
        (_, Some("resolved")) if schema.references.is_empty() => Ok(schema.text.clone()),
        (_, Some(other)) => Err(Error::unsupported(format!("format={other} for this schema"))),
    }
}

/// The body for a schema alone.
fn schema_body(call: &Call<'_>, entry: &Entry) -> Result<Value> {
    let schema = &entry.version.schema;
    let mut body = json!(Schema { text: formatted(call, entry)?, ..Schema::clone(schema) });
    body["schemaType"] = json!(schema.schema_type);
    body["guid"] = json!(entry.guid.to_string());
    // Its references lie in that context.
    let subject = &entry.version.key.subject;
    if subject.context() != DEFAULT_CONTEXT {
        body["subject"] = json!(subject);
    }
    Ok(body)
}

/// The body for a version with its schema.
pub(super) fn version_body(call: &Call<'_>, entry: &Entry) -> Result<Value> {
    let (mut body, version) = (schema_body(call, entry)?, &entry.version);
    body["subject"] = json!(version.key.subject);
    body["version"] = json!(version.key.version);
    body["id"] = json!(version.id);
    if version.deleted {
        body["deleted"] = json!(true);
    }
    Ok(body)
}

fn asked_subject(call: &Call<'_>) -> Subject {
    Subject::within(&call.context, call.parameter("subject").unwrap_or_default())
}

/// The versions that have an id. The parameter `subject` chooses the context: the one that it names, or else one in which
/// a subject of its name has that id.
fn with_id(call: &Call<'_>, id: &str) -> Result<Vec<Arc<Entry>>> {
    let not_found = || Error::new(SCHEMA_NOT_FOUND, format!("Schema {id} not found."));
    let id: Number = id.parse().map_err(|_| not_found())?;
    let asked = asked_subject(call);
    let found = call.state(|state| {
        let subjects = || state.with_id_anywhere(id).map(|it| &it.version.key.subject);
        let may_be_elsewhere =
            asked.context() == DEFAULT_CONTEXT && !subjects().any(|it| *it == asked);
        let elsewhere = subjects().find(|it| may_be_elsewhere && it.name() == asked.name());
        Vec::from_iter(state.with_id(elsewhere.unwrap_or(&asked).context(), id).cloned())
    });
    if found.is_empty() { Err(not_found()) } else { Ok(found) }
}

/// The first version that the client may read. The refusal names no subject.
fn first_readable(call: &Call<'_>, all: Vec<Arc<Entry>>) -> Result<Arc<Entry>> {
    let why = "The client may describe no topic whose subject has this schema.";
    let first = all.into_iter().find(|it| call.authorize_version(&it.version.key).is_ok());
    first.ok_or_else(|| Error::new(super::error::DENIED, why))
}

pub(super) fn by_id(call: &Call<'_>, id: &str) -> Result<Outcome> {
    let all = with_id(call, id)?;
    // Otherwise the subject may just have got this id in another context.
    let asked = asked_subject(call);
    let is_certain =
        asked.name().is_empty() || all.iter().any(|it| it.version.key.subject == asked);
    let entry = first_readable(call, all)?;
    let mut body = schema_body(call, &entry)?;
    if call.flag("fetchMaxId") {
        body["maxId"] = json!(call.state(|it| it.highest_id(entry.version.key.subject.context())));
    }
    let needs =
        if is_certain && !call.flag("fetchMaxId") { Freshness::Any } else { Freshness::Best };
    Ok(Outcome { needs, ..Outcome::of(body)? })
}

pub(super) fn by_guid(call: &Call<'_>, text: &str) -> Result<Outcome> {
    let find = |guid| call.state(|state| Vec::from_iter(state.with_guid(guid).cloned()));
    let all = Guid::parse(text).map(find).filter(|all| !all.is_empty());
    let all =
        all.ok_or_else(|| Error::new(SCHEMA_NOT_FOUND, format!("Schema {text} not found.")))?;
    let body = schema_body(call, &*first_readable(call, all)?)?;
    Ok(Outcome { needs: Freshness::Any, ..Outcome::of(body)? })
}

fn bare(call: &Call<'_>, entry: &Entry) -> Result<Outcome> {
    Ok(Outcome { body: formatted(call, entry)?, changes: Vec::new(), needs: Freshness::Newest })
}

pub(super) fn text_by_id(call: &Call<'_>, id: &str) -> Result<Outcome> {
    bare(call, &*first_readable(call, with_id(call, id)?)?)
}

fn keys_of_id(call: &Call<'_>, id: &str) -> Result<Vec<VersionKey>> {
    let all = with_id(call, id)?.into_iter();
    let shown = all.filter(|it| (call.flag("deleted") || !it.version.deleted) && call.may_read(it));
    Ok(shown.map(|it| it.version.key.clone()).collect())
}

pub(super) fn subjects_of_id(call: &Call<'_>, id: &str) -> Result<Outcome> {
    let subjects = BTreeSet::from_iter(keys_of_id(call, id)?.into_iter().map(|it| it.subject));
    Outcome::of(call.page(subjects)?)
}

pub(super) fn versions_of_id(call: &Call<'_>, id: &str) -> Result<Outcome> {
    Outcome::of(call.page(keys_of_id(call, id)?)?)
}

/// Whether a version passes the parameters `deleted` and `deletedOnly`.
fn is_listed(call: &Call<'_>, entry: &Entry) -> bool {
    match entry.version.deleted {
        true => call.flag("deleted") || call.flag("deletedOnly"),
        false => !call.flag("deletedOnly"),
    }
}

/// The versions that the client may read and whose subjects have the `subjectPrefix`. `:*:` stands for all contexts.
fn listed(call: &Call<'_>, default_prefix: &str) -> Vec<Arc<Entry>> {
    let text = call.parameter("subjectPrefix").unwrap_or(default_prefix);
    let anywhere = text.strip_prefix(":*:");
    let prefix = Subject::within(&call.context, anywhere.unwrap_or(text));
    let is_anywhere = anywhere.is_some() && call.is_in_default_context();
    let matches = |subject: &Subject| {
        (is_anywhere || subject.context() == prefix.context())
            && subject.name().starts_with(prefix.name())
    };
    let mut all = call.state(|state| {
        Vec::from_iter(state.versions().filter(|it| matches(&it.version.key.subject)).cloned())
    });
    all.retain(|it| call.may_read(it));
    all
}

fn by_subject(all: &[Arc<Entry>]) -> impl Iterator<Item = &[Arc<Entry>]> {
    all.chunk_by(|a, b| a.version.key.subject == b.version.key.subject)
}

pub(super) fn subjects(call: &Call<'_>) -> Result<Outcome> {
    let all = listed(call, ":*:");
    // A subject is deleted if all its versions are.
    let each = by_subject(&all).filter_map(|it| it.iter().min_by_key(|it| it.version.deleted));
    Outcome::of(call.page(each.filter(|it| is_listed(call, it)).map(|it| &it.version.key.subject))?)
}

pub(super) fn schemas(call: &Call<'_>) -> Result<Outcome> {
    /// Most bytes of schemas in one response.
    const BYTES_MAX: usize = 32 << 20;
    let mut all = listed(call, "");
    all.retain(|it| is_listed(call, it));
    if call.flag("latestOnly") {
        all = by_subject(&all).filter_map(<[_]>::last).cloned().collect();
    }
    let page = call.page(all)?;
    if page.iter().map(|it| 200 + it.version.schema.bytes()).sum::<usize>() > BYTES_MAX {
        let why = "These schemas have more than 32 MiB. Ask for fewer with offset and limit.";
        return Err(Error::new(422, why));
    }
    let bodies = page.iter().map(|entry| Ok(version_body(call, entry)?.to_string()));
    let body = format!("[{}]", bodies.collect::<Result<Vec<_>>>()?.join(","));
    Ok(Outcome { body, changes: Vec::new(), needs: Freshness::Newest })
}

pub(super) fn contexts(call: &Call<'_>) -> Result<Outcome> {
    let all = listed(call, ":*:");
    let named = all.iter().map(|it| it.version.key.subject.context());
    Outcome::of(call.page(BTreeSet::from_iter(named.chain([DEFAULT_CONTEXT])))?)
}

pub(super) fn versions(call: &Call<'_>, subject: &str) -> Result<Outcome> {
    let subject = call.subject_for(Action::Read, subject)?;
    let all = call.versions(&subject, call.flag("deleted") || call.flag("deletedOnly"));
    if all.is_empty() {
        return Err(Error::no_subject(&subject));
    }
    let sign = |entry: &Entry| {
        if entry.version.deleted && call.flag("deletedAsNegative") { -1 } else { 1 }
    };
    let shown = all.iter().filter(|it| is_listed(call, it));
    Outcome::of(call.page(shown.map(|it| it.version.key.version * sign(it)))?)
}

fn find(call: &Call<'_>, subject: &str, at: &str) -> Result<Arc<Entry>> {
    let key = VersionKey { subject: call.subject(subject)?, version: version_number(at)? };
    call.authorize_version(&key)?;
    call.version(&key, call.flag("deleted"))
}

pub(super) fn version(call: &Call<'_>, subject: &str, at: &str) -> Result<Outcome> {
    let body = version_body(call, &*find(call, subject, at)?)?;
    if version_number(at)? == LATEST { Outcome::of(body) } else { Outcome::found(body) }
}

pub(super) fn text(call: &Call<'_>, subject: &str, at: &str) -> Result<Outcome> {
    bare(call, &*find(call, subject, at)?)
}

pub(super) fn importers(call: &Call<'_>, subject: &str, at: &str) -> Result<Outcome> {
    let key = &find(call, subject, at)?.version.key.clone();
    let ids = |state: &State| {
        let shown = state.importers(key).filter(|it| !it.version.deleted && call.may_read(it));
        BTreeSet::from_iter(shown.map(|it| it.version.id))
    };
    Outcome::of(call.page(call.state(ids))?)
}

/// The latest version whose metadata has each `key` with its `value`.
pub(super) fn by_metadata(call: &Call<'_>, subject: &str) -> Result<Outcome> {
    let subject = call.subject_for(Action::Read, subject)?;
    let all = call.versions(&subject, call.flag("deleted"));
    let matches = |entry: &&Arc<Entry>| {
        let mut wanted = call.parameters("key").zip(call.parameters("value"));
        wanted.all(|(key, value)| entry.version.schema.property(key) == Some(value))
    };
    match all.iter().rfind(matches) {
        Some(entry) => Outcome::of(version_body(call, entry)?),
        None if all.is_empty() => Err(Error::no_subject(&subject)),
        None => Err(Error::new(SCHEMA_NOT_FOUND, "No version has this metadata.")),
    }
}
