//! The flags of `ringbolt consume` for records with a schema, and what it does when one cannot be decoded.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use client::admin::{Record, TopicPartition};
use config::units::plural;
use serde_json::{Value, json};

use super::{Connection, Outcome, output, registry};
use crate::schemas::{Decoded, Decoder, Decoding, Places, Undecoded};

/// Most different reasons that are printed.
const REASONS_MAX: usize = 20;

#[derive(clap::Args, Debug)]
#[command(about = None, long_about = None)]
pub(super) struct SchemaFlags {
    /// Print Avro, Protobuf and JSON Schema as JSON, through this registry
    #[arg(long, value_name = "URL")]
    schema_registry: Option<String>,
    /// The same through schema.registry.url of --command-config, or else the cluster's own registry
    #[arg(long)]
    decode: bool,
}

impl SchemaFlags {
    /// The decoder that they ask for, if any.
    pub(super) fn open(&self, connection: &Connection) -> Outcome<Option<Schemas>> {
        if !self.decode && self.schema_registry.is_none() {
            return Ok(None);
        }
        let registry = registry::open(self.schema_registry.as_deref(), connection)?;
        let decoder = RefCell::new(Decoder::new(registry, Places::of_command()));
        Ok(Some(Schemas { decoder, told: RefCell::default(), failures: Cell::new(0) }))
    }
}

/// Decodes the records of one run.
pub(super) struct Schemas {
    decoder: RefCell<Decoder>,
    told: RefCell<BTreeSet<Undecoded>>,
    failures: Cell<usize>,
}

impl std::fmt::Debug for Schemas {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Schemas").finish_non_exhaustive()
    }
}

impl Schemas {
    /// The record with JSON in the place of each key and value that has a schema.
    pub(super) fn replace(&self, id: &TopicPartition, mut record: Record) -> Outcome<Record> {
        let [key, value] = self.decode(id, &record)?;
        record.key = key.map(|it| it.json.into()).or(record.key);
        record.value = value.map(|it| it.json.into()).or(record.value);
        Ok(record)
    }

    /// The record as one object. A decoded key or value stands in it as JSON, beside the name of its schema.
    pub(super) fn json(&self, id: &TopicPartition, record: Record) -> Outcome<String> {
        let decoded = self.decode(id, &record)?;
        let (mut rest, mut text) = (json!(records::Json::of(id, record)), String::new());
        for (name, decoded) in ["key", "value"].into_iter().zip(decoded) {
            let Some(Decoded { id, format, json }) = decoded else { continue };
            rest[format!("{name}_schema")] = json!({ "id": id.to_string(), "format": format });
            rest.as_object_mut().map(|fields| fields.remove(name));
            // A parser would round its large numbers, and sort its fields.
            text += &format!(",\"{name}\":{json}");
        }
        Ok(format!("{}{text}}}", rest.to_string().strip_suffix('}').unwrap_or_default()))
    }

    /// Whether a record's key decodes to this JSON, or to this string.
    pub(super) fn has_key(
        &self,
        id: &TopicPartition,
        record: &Record,
        wanted: &[u8],
    ) -> Outcome<bool> {
        let decoding = self.decoder.borrow_mut().key(&id.topic, record);
        let Some(key) = self.checked(id, record, "key", decoding)? else { return Ok(false) };
        let key: Value = serde_json::from_str(&key.json)?;
        Ok(key.as_str().map(str::as_bytes) == Some(wanted)
            || serde_json::from_slice::<Value>(wanted).is_ok_and(|it| it == key))
    }

    /// Fails only if the registry does: nothing is printed or committed that a later run would decode.
    fn decode(&self, id: &TopicPartition, record: &Record) -> Outcome<[Option<Decoded>; 2]> {
        let mut decoder = self.decoder.borrow_mut();
        Ok([
            self.checked(id, record, "key", decoder.key(&id.topic, record))?,
            self.checked(id, record, "value", decoder.value(&id.topic, record))?,
        ])
    }

    fn checked(
        &self,
        id: &TopicPartition,
        record: &Record,
        name: &str,
        decoding: Decoding,
    ) -> Result<Option<Decoded>, Undecoded> {
        match decoding.transpose() {
            Err(error @ Undecoded::Registry(_)) => Err(error),
            Err(why) => {
                // A key is often a plain number, which may begin like the id of a schema.
                let is_plain = name == "key" && why.is_plain_key();
                self.failures.update(|count| count + usize::from(!is_plain));
                let mut told = self.told.borrow_mut();
                if told.len() < REASONS_MAX && told.insert(why.clone()) {
                    output::note(format!(
                        "{id} at {}: the {name} is printed as it is stored: {why}.",
                        record.offset
                    ));
                }
                Ok(None)
            }
            decoded => decoded,
        }
    }

    /// Fails if anything has stayed undecoded.
    pub(super) fn finish(&self) -> Outcome {
        match self.failures.get() {
            0 => Ok(()),
            count => Err(format!("{} could not be decoded", plural(count, "field")).into()),
        }
    }
}
