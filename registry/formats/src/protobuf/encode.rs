//! Turns JSON into the indexes of a message and its bytes, as Confluent's serializers write them.

use prost_reflect::prost::Message as _;
use prost_reflect::prost::encoding::encode_varint;
use prost_reflect::{Cardinality, DynamicMessage, MessageDescriptor, ReflectMessage, Value};

use super::compile::{Compiled, compile};
use super::lenient::Purpose;
use super::names::join;
use crate::{Bundle, Encoder};

pub(crate) fn encoder(bundle: &Bundle, message: Option<&str>) -> Result<Encoder, String> {
    let schema = compile(bundle, Purpose::Encode)?;
    let kind = match message {
        None => schema.file.messages().next().ok_or("it has no message")?,
        Some(name) => find(&schema, name)?,
    };
    let indexes = indexes(&schema, &kind);
    let closed = schema.with_closed_any()?.get_message_by_name(kind.full_name());
    Ok(Box::new(move |json| {
        // The decoder prints an `Any` of another schema as its type and its bytes.
        let retry = |error| closed.as_ref().and_then(|it| parse(it, json).ok()).ok_or(error);
        let message = parse(&kind, json)
            .or_else(retry)
            .map_err(|error| format!("the JSON does not fit {}: {error}", kind.full_name()))?;
        check_required(&message)?;
        Ok([&indexes[..], &message.encode_to_vec()].concat())
    }))
}

/// A message of the schema itself, by its name with or without the package. Indexes cannot name an imported one.
fn find(schema: &Compiled, name: &str) -> Result<MessageDescriptor, String> {
    let is_own = |it: &MessageDescriptor| it.parent_file() == schema.file && !it.is_map_entry();
    let own: Vec<_> = schema.file.parent_pool().all_messages().filter(is_own).collect();
    let spellings = [name.trim_start_matches('.').into(), join(schema.file.package_name(), name)];
    let found =
        spellings.iter().find_map(|name: &String| own.iter().find(|it| it.full_name() == name));
    found.cloned().ok_or_else(|| {
        let names: Vec<_> = own.iter().take(20).map(|it| it.full_name()).collect();
        format!("it has no message '{name}'; try one of: {}", names.join(", "))
    })
}

/// A count and that many indexes, in zigzag encoding. Nested messages are counted as the schema's text has them.
fn indexes(schema: &Compiled, kind: &MessageDescriptor) -> Vec<u8> {
    let mut path = Vec::new();
    for kind in std::iter::successors(Some(kind.clone()), MessageDescriptor::parent_message) {
        let siblings: Vec<_> = match kind.parent_message() {
            Some(parent) => parent.child_messages().collect(),
            None => schema.file.messages().collect(),
        };
        let earlier = siblings.iter().take_while(|it| **it != kind);
        path.insert(0, earlier.filter(|it| !schema.implied.contains(it.full_name())).count());
    }
    if path == [0] {
        path.clear();
    }
    let mut bytes = Vec::new();
    for number in [path.len()].into_iter().chain(path) {
        encode_varint(2 * number as u64, &mut bytes);
    }
    bytes
}

fn parse(kind: &MessageDescriptor, json: &str) -> serde_json::Result<DynamicMessage> {
    let mut reader = serde_json::Deserializer::from_str(json);
    let message = DynamicMessage::deserialize(kind.clone(), &mut reader)?;
    reader.end()?;
    Ok(message)
}

/// Readers of proto2 refuse a record that lacks a required field.
fn check_required(message: &DynamicMessage) -> Result<(), String> {
    let kind = message.descriptor();
    if let Some(field) =
        kind.fields().find(|it| it.cardinality() == Cardinality::Required && !message.has_field(it))
    {
        return Err(format!("the required field '{}' is missing", field.full_name()));
    }
    let mut values = message.fields().map(|it| it.1).chain(message.extensions().map(|it| it.1));
    values.try_for_each(|value| match value {
        Value::List(items) => {
            items.iter().filter_map(Value::as_message).try_for_each(check_required)
        }
        Value::Map(entries) => {
            entries.values().filter_map(Value::as_message).try_for_each(check_required)
        }
        _ => value.as_message().map_or(Ok(()), check_required),
    })
}
