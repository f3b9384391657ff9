//! The schema in the body of a request: checked, printed, and compared with stored ones.

use std::collections::BTreeSet;

use formats::{Bundle, Printed};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::Error;
use super::call::{Call, no_reference};
use super::error::{INVALID_SCHEMA, Result};
use crate::parser::Task;
use crate::record::Kind;
use crate::schema::{Guid, Number, Reference, Schema};
use crate::state::Entry;
use crate::subject::Subject;

/// Longest schema with its metadata, its rules and the names of its references, in bytes.
pub const SCHEMA_BYTES_MAX: usize = 1 << 20;
/// The fields of a response, which a client may send back with a schema.
const ECHOED: [&str; 4] = ["subject", "guid", "ts", "deleted"];
/// The property that repeats the number of a version.
pub(super) const VERSION_PROPERTY: &str = "confluent:version";

#[derive(Deserialize)]
struct Body {
    #[serde(flatten)]
    schema: Schema,
    id: Option<Number>,
    version: Option<Number>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

/// A valid schema.
pub(super) struct Candidate {
    /// It has the text that would be stored.
    pub schema: Schema,
    pub bundle: Bundle,
    /// The id and the version that the client asks for.
    pub id: Option<Number>,
    pub version: Option<Number>,
    is_normalized: bool,
    /// The text as it was sent.
    pub sent: String,
    digest: Guid,
}

/// Whether a field of a request asks for nothing.
pub(super) fn is_unset(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.is_empty(),
        Value::Object(entries) => entries.values().all(is_unset),
        other => other.is_null() || *other == false,
    }
}

impl Candidate {
    /// Reads the request's schema for a subject. It may import softly deleted versions only `with_deleted`.
    pub(super) fn read(
        call: &Call<'_>,
        subject: &Subject,
        with_deleted: bool,
    ) -> Result<Candidate> {
        let Body { mut schema, id, version, rest } = call.body().map_err(|error| match error {
            Error { error_code: 422, message } => Error::new(INVALID_SCHEMA, message),
            other => other,
        })?;
        if let Some((name, _)) =
            rest.iter().find(|it| !ECHOED.contains(&&**it.0) && !is_unset(it.1))
        {
            return Err(Error::unsupported(format!("the field {name}")));
        }
        let trees = [("metadata", &schema.metadata), ("ruleSet", &schema.rule_set)];
        let names = schema.references.iter().map(|it| 50 + it.name.len() + it.subject.len());
        let mut bytes = schema.text.len() + names.sum::<usize>();
        for (name, tree) in trees.iter().filter_map(|(name, tree)| Some((name, tree.as_ref()?))) {
            if !tree.is_object() {
                return Err(Error::invalid_schema(format!("its {name} is no object")));
            }
            bytes += tree.to_string().len();
        }
        if schema.text.trim().is_empty() {
            return Err(Error::invalid_schema("it is empty"));
        } else if bytes > SCHEMA_BYTES_MAX {
            return Err(Error::invalid_schema("it is longer than 1 MiB"));
        }
        resolve(call, subject, &mut schema.references, with_deleted)?;
        let settings = call.state(|state| state.settings(Kind::Config, subject));
        let is_normalized =
            call.flag("normalize") || settings.get("normalize") == Some(&true.into());
        let mut bundle = call.bundle(subject, &schema)?;
        let printed: Printed = call.parse(&Task::Print(bundle.clone()))?;
        bundle.text = if is_normalized { printed.normalized } else { printed.canonical };
        let sent = std::mem::replace(&mut schema.text, bundle.text.clone());
        let (id, version) = (id.filter(|it| *it >= 0), version.filter(|it| *it > 0));
        let digest = Guid::of_text(&schema.text);
        Ok(Candidate { schema, bundle, id, version, is_normalized, sent, digest })
    }

    /// Whether a stored version is this schema. Metadata and rules count only if the client has sent some.
    pub(super) fn matches(&self, call: &Call<'_>, entry: &Entry) -> Result<bool> {
        let (own, stored) = (&self.schema, &*entry.version.schema);
        let subject = &entry.version.key.subject;
        let imports = |schema: &Schema| {
            BTreeSet::from_iter(
                schema.references.iter().map(|it| (it.name.clone(), it.target(subject))),
            )
        };
        let is_alike = own.schema_type == stored.schema_type
            && imports(own) == imports(stored)
            && (own.metadata.is_none()
                || comparable(&own.metadata) == comparable(&stored.metadata))
            && (own.rule_set.is_none()
                || comparable(&own.rule_set) == comparable(&stored.rule_set));
        if !is_alike || stored.text == own.text || stored.text == self.sent {
            return Ok(is_alike);
        }
        if entry.digests.get().is_none() {
            let printed = call.bundle(subject, stored).and_then(|it| call.parse(&Task::Print(it)));
            _ = entry.digests.set(match printed {
                Ok(Printed { canonical, normalized }) => {
                    Some([canonical, normalized].map(|text| Guid::of_text(&text)))
                }
                Err(Error { error_code: INVALID_SCHEMA, .. }) => None,
                Err(other) => return Err(other),
            });
        }
        let digests = entry.digests.get().copied().flatten();
        Ok(digests.is_some_and(|all| all[usize::from(self.is_normalized)] == self.digest))
    }
}

/// Checks that the client may read each reference, and replaces "latest" by its number.
fn resolve(
    call: &Call<'_>,
    subject: &Subject,
    references: &mut [Reference],
    with_deleted: bool,
) -> Result<()> {
    for reference in references {
        let target = reference.target(subject);
        call.authorize_version(&target)?;
        let found = call.version(&target, with_deleted);
        reference.version =
            found.map_err(|it| no_reference(&reference.name, &it))?.version.key.version;
    }
    Ok(())
}

/// Metadata or rules without the fields that say nothing, and without the number of their version.
fn comparable(tree: &Option<Box<Value>>) -> Value {
    fn prune(value: &mut Value) {
        value.as_array_mut().into_iter().flatten().for_each(prune);
        if let Some(entries) = value.as_object_mut() {
            entries.values_mut().for_each(prune);
            entries.retain(|key, value| key != VERSION_PROPERTY && !is_unset(value));
        }
    }
    let mut value = tree.as_deref().cloned().unwrap_or_else(|| Map::new().into());
    prune(&mut value);
    value
}
