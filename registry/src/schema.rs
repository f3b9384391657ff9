//! A schema as the registry stores it, and its GUID.

use std::fmt;

use formats::Format;
use md5::{Digest, Md5};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::subject::Subject;

/// The id of a schema within its context, or the number of a version. Clients hold both in an `int`.
pub(crate) type Number = i32;

/// All that an id stands for. It has the same fields in a request, a response and a record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Schema {
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "is_avro")]
    pub schema_type: Format,
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<Reference>,
    /// The registry only reads its `properties`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<Box<Value>>,
    /// Serializers execute these rules. The registry only keeps them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule_set: Option<Box<Value>>,
    #[serde(rename = "schema")]
    pub text: String,
}

/// A version that a schema imports.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Reference {
    /// The name under which the schema's text imports it.
    pub name: String,
    /// It lies in the importer's context, unless it names another.
    pub subject: String,
    pub version: Number,
}

/// The name of one version.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct VersionKey {
    pub subject: Subject,
    pub version: Number,
}

impl Reference {
    pub(crate) fn target(&self, importer: &Subject) -> VersionKey {
        let subject = Subject::within(importer.context(), &self.subject);
        VersionKey { subject, version: self.version }
    }
}

pub(crate) fn null_as_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    from: D,
) -> Result<T, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}

fn is_avro(format: &Format) -> bool {
    *format == Format::Avro
}

/// The name of a schema in all registries, which serializers can put into a record's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Guid([u8; 16]);

impl Guid {
    pub(crate) fn parse(text: &str) -> Option<Guid> {
        u128::from_str_radix(&text.replace('-', ""), 16).ok().map(|it| Guid(it.to_be_bytes()))
    }

    pub(crate) fn of_text(text: &str) -> Guid {
        Guid(Md5::digest(text).into())
    }
}

impl fmt::Display for Guid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hex = format!("{:032x}", u128::from_be_bytes(self.0));
        f.write_str(&[0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &hex[part]).join("-"))
    }
}

/// The fields of a rule that count for the GUID, in their order.
const RULE_FIELDS: [&str; 10] =
    ["name", "doc", "kind", "mode", "type", "tags", "params", "expr", "onSuccess", "onFailure"];

impl Schema {
    /// The digest that Confluent's registry computes, so that records from there find their schemas here.
    pub(crate) fn guid(&self) -> Guid {
        let mut digest = Md5::new_with_prefix(&self.text);
        for reference in &self.references {
            digest.update(&reference.name);
            digest.update(&reference.subject);
            digest.update(reference.version.to_be_bytes());
        }
        if let Some(metadata) = &self.metadata {
            digest.update([1]);
            for field in ["tags", "properties", "sensitive"] {
                add_texts(&mut digest, &metadata[field]);
            }
        }
        if let Some(rule_set) = &self.rule_set {
            digest.update([1]);
            let lists = ["migrationRules", "domainRules", "encodingRules"];
            for rule in lists.iter().filter_map(|list| rule_set[list].as_array()).flatten() {
                RULE_FIELDS.iter().for_each(|field| add_texts(&mut digest, &rule[field]));
                digest.update(if rule["disabled"] == true { &[1][..] } else { &[] });
            }
            add_texts(&mut digest, &rule_set["enableAt"]);
        }
        Guid(digest.finalize().into())
    }

    /// A property of its metadata.
    pub(crate) fn property(&self, name: &str) -> Option<&str> {
        self.metadata.as_ref()?["properties"][name].as_str()
    }

    /// About how much memory it takes.
    pub(crate) fn bytes(&self) -> usize {
        let references = self.references.iter().map(|it| 300 + it.name.len() + it.subject.len());
        let trees = [&self.metadata, &self.rule_set].into_iter().flatten();
        self.text.len() + references.chain(trees.map(|it| bytes_of(it))).sum::<usize>()
    }
}

/// About how much memory a tree of JSON takes.
pub(crate) fn bytes_of(value: &Value) -> usize {
    match value {
        Value::String(text) => 48 + text.len(),
        Value::Array(items) => 48 + items.iter().map(bytes_of).sum::<usize>(),
        Value::Object(entries) => {
            700 + entries.iter().map(|(key, it)| 80 + key.len() + bytes_of(it)).sum::<usize>()
        }
        _ => 32,
    }
}

/// Adds all keys and strings, in sorted order.
fn add_texts(digest: &mut Md5, value: &Value) {
    match value {
        Value::String(text) => digest.update(text),
        Value::Array(items) => {
            let mut texts = Vec::from_iter(items.iter().filter_map(Value::as_str));
            texts.sort_unstable();
            texts.into_iter().for_each(|text| digest.update(text));
        }
        Value::Object(entries) => entries.iter().for_each(|(key, value)| {
            digest.update(key);
            add_texts(digest, value);
        }),
        _ => {}
    }
}
