//! The flags of `ringbolt produce` that encode JSON with the schema of a subject.

use records::Bytes;

use super::{Connection, Outcome, registry};
use crate::schemas::{Registry, Version};

#[derive(clap::Args, Debug)]
#[command(next_help_heading = "Records with a schema", about = None, long_about = None)]
pub(super) struct EncodingFlags {
    /// Encode each value from JSON, with the latest schema of the subject TOPIC-value
    #[arg(long, conflicts_with = "from_json")]
    encode: bool,
    /// The same with this subject
    #[arg(long, value_name = "SUBJECT", conflicts_with = "from_json")]
    value_subject: Option<String>,
    /// Encode each key with the latest schema of this subject
    #[arg(long, value_name = "SUBJECT", conflicts_with = "from_json")]
    key_subject: Option<String>,
    /// The values' message in a Protobuf schema [default: its first]
    #[arg(long, value_name = "NAME")]
    message: Option<String>,
    /// The registry [default: schema.registry.url of --command-config, else the cluster's own]
    #[arg(long, value_name = "URL")]
    schema_registry: Option<String>,
}

/// The encoders of one run.
#[derive(Default)]
pub(super) struct Encoders {
    key: Option<Encoder>,
    value: Option<Encoder>,
}

struct Encoder {
    /// Its subject and version, for people.
    name: String,
    id: u32,
    encode: formats::Encoder,
}

impl std::fmt::Debug for Encoders {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Encoders").finish_non_exhaustive()
    }
}

impl EncodingFlags {
    pub(super) fn open(&self, topic: &str, connection: &Connection) -> Outcome<Encoders> {
        // A registry that is named for nothing else is meant for the values.
        let is_implied = self.schema_registry.is_some() && self.key_subject.is_none();
        let of_topic =
            (self.encode || is_implied || self.message.is_some()).then(|| format!("{topic}-value"));
        let value_subject = self.value_subject.clone().or(of_topic);
        if value_subject.is_none() && self.key_subject.is_none() {
            return Ok(Encoders::default());
        }
        let registry = &mut registry::open(self.schema_registry.as_deref(), connection)?;
        let mut open = |subject: Option<&str>, message| {
            subject.map(|subject| Encoder::new(registry, subject, message)).transpose()
        };
        let key = open(self.key_subject.as_deref(), None)?;
        Ok(Encoders { key, value: open(value_subject.as_deref(), self.message.as_deref())? })
    }
}

impl Encoder {
    fn new(registry: &mut Registry, subject: &str, message: Option<&str>) -> Outcome<Encoder> {
        let Version { version, id, stored } = registry.latest(subject)?;
        let bundle = registry.with_references(subject, stored)?;
        let name = format!("version {version} of {subject}");
        #[cfg(feature = "schemas")]
        let encode = bundle.encoder(message);
        #[cfg(not(feature = "schemas"))]
        let encode = Err(format!("this build has no {} for {message:?}", bundle.format.name()));
        Ok(Encoder { id, encode: encode.map_err(|why| format!("{name}: {why}"))?, name })
    }

    /// Replaces JSON by the id of the schema and the payload.
    fn apply(&self, part: &str, bytes: &mut Vec<u8>) -> Result<(), String> {
        let text = str::from_utf8(bytes).map_err(|error| error.to_string());
        let payload = text.and_then(|text| (self.encode)(text));
        let payload = payload
            .map_err(|why| format!("has a {part} that does not fit {}: {why}", self.name))?;
        *bytes = [&[0], &self.id.to_be_bytes()[..], &payload].concat();
        Ok(())
    }
}

impl Encoders {
    pub(super) fn encodes_values(&self) -> bool {
        self.value.is_some()
    }

    /// Encodes a record's key and value. Null stays null.
    pub(super) fn apply(
        &self,
        key: &mut Option<Bytes>,
        value: &mut Option<Bytes>,
    ) -> Result<(), String> {
        for (part, encoder, bytes) in [("key", &self.key, key), ("value", &self.value, value)] {
            if let Some((encoder, Bytes(bytes))) = encoder.as_ref().zip(bytes.as_mut()) {
                encoder.apply(part, bytes)?;
            }
        }
        Ok(())
    }
}
