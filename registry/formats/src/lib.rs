//! # formats: Avro, Protobuf and JSON Schema
//!
//! This crate reads schemas as Confluent's registry and serializers do. It is pure: it opens no file and no address.
//! Its input comes from strangers, and the libraries below it may overflow the stack or take much memory. So a node
//! calls it only in a confined process.
//!
//! | module | holds |
//! |---|---|
//! | `avro`, `protobuf`, `json` | a format each: its printer, its rules of compatibility, and its records as JSON |
//! | `ordered` | JSON that keeps the order of its keys and the digits of its numbers |

#![deny(unreachable_pub)]

use std::fmt;

use serde::{Deserialize, Serialize};

#[cfg(feature = "parsers")]
mod avro;
#[cfg(feature = "parsers")]
mod json;
#[cfg(feature = "parsers")]
mod ordered;
#[cfg(feature = "parsers")]
mod protobuf;

/// The language of a schema. It serializes as the registry's `schemaType`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Format {
    /// Apache Avro.
    #[default]
    Avro,
    /// Protocol Buffers, as text or as a `FileDescriptorProto` in Base64.
    Protobuf,
    /// JSON Schema, from draft 4 to 2020-12.
    Json,
}

impl Format {
    /// Its name for people.
    pub fn name(self) -> &'static str {
        match self {
            Format::Avro => "Avro",
            Format::Protobuf => "Protobuf",
            Format::Json => "JSON Schema",
        }
    }
}

/// A schema with all that it refers to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Bundle {
    /// The language of all its texts.
    pub format: Format,
    /// The schema.
    pub text: String,
    /// The name and the text of each reference, direct or not, behind those that it needs itself.
    pub references: Vec<(String, String)>,
}

/// The texts under which a registry stores a valid schema. Printing either again does not change it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Printed {
    /// Two schemas are the same if this text is. It has all that the schema says, in the schema's order.
    pub canonical: String,
    /// The same with a fixed order of all that has no meaning by its order.
    pub normalized: String,
}

/// One reason why a reader cannot read what a writer has written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incompatibility {
    /// Confluent's name for the rule, such as `READER_FIELD_MISSING_DEFAULT_VALUE`.
    pub kind: String,
    /// The field or type, by its names, such as `Order.customer.email`.
    pub path: String,
    /// A sentence that speaks of "the reader" and "the writer", without a full stop.
    pub description: String,
}

impl fmt::Display for Incompatibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} ({})", self.path, self.description, self.kind)
    }
}

/// Turns a payload, which is all behind the schema's id, into JSON without a line break.
pub type Decoder = Box<dyn Fn(&[u8]) -> Result<String, String>>;
/// Turns JSON, as a [`Decoder`] gives it, into a payload.
pub type Encoder = Box<dyn Fn(&str) -> Result<Vec<u8>, String>>;

impl Bundle {
    /// The bytes of its texts and names.
    pub fn bytes(&self) -> usize {
        self.text.len() + self.references.iter().map(|it| it.0.len() + it.1.len()).sum::<usize>()
    }
}

#[cfg(feature = "parsers")]
impl Bundle {
    /// Checks the schema as a registry does before it stores one.
    pub fn print(&self) -> Result<Printed, String> {
        match self.format {
            Format::Avro => avro::print(self),
            Format::Protobuf => protobuf::print(self),
            Format::Json => json::print(self),
        }
    }

    /// The reasons why this schema cannot read all records of `writer`, which has the same format. Either may have come
    /// from another registry, so only a schema that cannot be understood is an error.
    pub fn incompatibilities(&self, writer: &Bundle) -> Result<Vec<Incompatibility>, String> {
        match self.format {
            Format::Avro => avro::incompatibilities(self, writer),
            Format::Protobuf => protobuf::incompatibilities(self, writer),
            Format::Json => json::incompatibilities(self, writer),
        }
    }

    /// The text for `format=serialized`: a Protobuf schema as a `FileDescriptorProto` in Base64.
    pub fn serialized(&self) -> Result<String, String> {
        match self.format {
            Format::Protobuf => protobuf::serialized(self),
            Format::Avro | Format::Json => Ok(self.text.clone()),
        }
    }

    /// The decoder for records that were written with this schema. It takes whatever a registry may have stored.
    pub fn decoder(&self) -> Result<Decoder, String> {
        match self.format {
            Format::Avro => avro::decoder(self),
            Format::Protobuf => protobuf::decoder(self),
            Format::Json => Ok(Box::new(json::decode)),
        }
    }

    /// The encoder for records of this schema. `message` names one of a Protobuf schema; `None`: its first.
    pub fn encoder(&self, message: Option<&str>) -> Result<Encoder, String> {
        match self.format {
            Format::Protobuf => protobuf::encoder(self, message),
            _ if message.is_some() => Err("only a Protobuf schema has messages".into()),
            Format::Avro => avro::encoder(self),
            Format::Json => json::encoder(self),
        }
    }
}
