//! The records of `_schemas`. Keys and values are JSON. This writes Confluent's dialect.
//!
//! Karapace orders the fields of a key otherwise, and Redpanda adds `seq` and `node` to it. Compaction compares bytes, so
//! one [`Key`] may have several *spellings*, and each needs a tombstone of its own.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::schema::{Number, Schema, VersionKey, null_as_default};
use crate::subject::Subject;

/// A record as the log has it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RawRecord {
    /// Its key.
    pub key: Vec<u8>,
    /// Its value; `None` is a tombstone.
    pub value: Option<Vec<u8>>,
}

/// The settings of a subject or a context, with the names that a response has. Unknown ones are kept.
pub(crate) type Settings = Map<String, Value>;

/// The two kinds of settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Config,
    Mode,
}

/// The thing that a record is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    Version(VersionKey),
    Settings(Kind, Subject),
    /// The soft deletion of a subject's versions.
    DeleteSubject(Subject),
    /// The permanent deletion of the softly deleted versions of a subject or a context.
    ClearSubject(Subject),
    /// The highest id of a context, which outlives its schema. Other registries see a `NOOP` in it.
    HighestId(String),
}

/// One version of a subject.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Version {
    #[serde(flatten)]
    pub key: VersionKey,
    pub id: Number,
    #[serde(flatten)]
    pub schema: Arc<Schema>,
    /// Whether it is deleted softly. Records can still be read with it then.
    #[serde(default, deserialize_with = "null_as_default")]
    pub deleted: bool,
    /// The fields that only another registry knows.
    #[serde(flatten)]
    pub unknown: Map<String, Value>,
}

/// A change of the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Version(Version),
    Settings(Kind, Subject, Settings),
    /// All versions up to this one are deleted softly.
    DeleteSubject(VersionKey),
    ClearSubject(Subject),
    HighestId(String, Number),
    Tombstone(Key),
}

#[derive(Deserialize)]
struct KeyFields {
    keytype: String,
    subject: Option<Subject>,
    version: Option<Number>,
    context: Option<String>,
    /// Each node of Redpanda writes. Its record counts only if it has landed at this offset.
    seq: Option<i64>,
}

impl Key {
    /// Confluent's spelling.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let about = |keytype: &str, subject: &Subject| {
            let subject = json!(Some(subject.as_str()).filter(|it| !it.is_empty()));
            format!(r#"{{"keytype":"{keytype}","subject":{subject},"magic":0}}"#)
        };
        let text = match self {
            Key::Version(VersionKey { subject, version }) => {
                let subject = json!(subject);
                format!(
                    r#"{{"keytype":"SCHEMA","subject":{subject},"version":{version},"magic":1}}"#
                )
            }
            Key::Settings(Kind::Config, subject) => about("CONFIG", subject),
            Key::Settings(Kind::Mode, subject) => about("MODE", subject),
            Key::DeleteSubject(subject) => about("DELETE_SUBJECT", subject),
            Key::ClearSubject(subject) => about("CLEAR_SUBJECT", subject),
            Key::HighestId(context) => {
                format!(r#"{{"keytype":"NOOP","magic":0,"context":{}}}"#, json!(context))
            }
        };
        text.into_bytes()
    }
}

impl Change {
    pub(crate) fn key(&self) -> Key {
        match self {
            Change::Version(version) => Key::Version(version.key.clone()),
            Change::Settings(kind, subject, _) => Key::Settings(*kind, subject.clone()),
            Change::DeleteSubject(last) => Key::DeleteSubject(last.subject.clone()),
            Change::ClearSubject(subject) => Key::ClearSubject(subject.clone()),
            Change::HighestId(context, _) => Key::HighestId(context.clone()),
            Change::Tombstone(key) => key.clone(),
        }
    }

    pub(crate) fn encode(&self) -> RawRecord {
        let value = match self {
            Change::Version(version) => Some(json!(version)),
            Change::Settings(_, _, settings) => Some(json!(settings)),
            Change::DeleteSubject(last) => Some(json!(last)),
            Change::ClearSubject(subject) => Some(json!({ "subject": subject })),
            Change::HighestId(_, id) => Some(json!({ "id": id })),
            Change::Tombstone(_) => None,
        };
        RawRecord { key: self.key().encode(), value: value.map(|it| it.to_string().into_bytes()) }
    }

    /// The change of the record at an offset; `None`: it changes nothing.
    pub(crate) fn decode(offset: i64, record: &RawRecord) -> Result<Option<Change>, String> {
        let fields: KeyFields = parse("key", &record.key)?;
        let subject = fields.subject.unwrap_or_default();
        let key = match (&*fields.keytype, fields.version, fields.context) {
            ("SCHEMA", Some(version), _) => Key::Version(VersionKey { subject, version }),
            ("CONFIG", ..) => Key::Settings(Kind::Config, subject),
            ("MODE", ..) => Key::Settings(Kind::Mode, subject),
            ("DELETE_SUBJECT", ..) => Key::DeleteSubject(subject),
            ("CLEAR_SUBJECT", ..) => Key::ClearSubject(subject),
            ("NOOP", _, Some(context)) => Key::HighestId(context),
            ("NOOP" | "CONTEXT", ..) => return Ok(None),
            (other, ..) => {
                return Err(format!("records of the type {other:.40} are not supported"));
            }
        };
        let Some(value) = &record.value else { return Ok(Some(Change::Tombstone(key))) };
        if fields.seq.is_some_and(|seq| seq != offset) {
            return Ok(None);
        }
        Ok(Some(match key {
            Key::Version(key) => Change::Version(Version { key, ..parse("value", value)? }),
            Key::Settings(kind, subject) => {
                let mut settings: Settings = parse("value", value)?;
                settings.retain(|name, value| name != "subject" && !value.is_null());
                Change::Settings(kind, subject, settings)
            }
            Key::DeleteSubject(subject) => {
                Change::DeleteSubject(VersionKey { subject, ..parse("value", value)? })
            }
            Key::ClearSubject(subject) => Change::ClearSubject(subject),
            Key::HighestId(context) => Change::HighestId(context, parse::<Id>("value", value)?.id),
        }))
    }
}

#[derive(Deserialize)]
struct Id {
    id: Number,
    subject: Option<Subject>,
}

/// The id that a record claims, with its context, even if the rest of it cannot be read.
pub(crate) fn claimed_id(record: &RawRecord) -> Option<(String, Number)> {
    let Id { id, subject } = parse("value", record.value.as_ref()?).ok()?;
    Some((subject?.context().to_owned(), id))
}

fn parse<'b, T: Deserialize<'b>>(part: &str, bytes: &'b [u8]) -> Result<T, String> {
    serde_json::from_slice(bytes).map_err(|error| format!("its {part} cannot be read: {error}"))
}
