//! Avro as plain JSON: a union is its value, bytes are Base64, and a decimal is a string.

use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::de::{self, Deserialize, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_avro_fast::Schema;
use serde_avro_fast::de::read::ReaderRead;
use serde_avro_fast::de::{DeserializerConfig, DeserializerState};
use serde_json::{Value, json};

use super::registry::Bundle;
use super::worker::Parser;

/// The deepest value, of which the main thread's stack takes several times as much.
const DEPTH_MAX: usize = 1_000;

/// The parser knows no references. So the schema goes into a record whose first field defines them, in an array that
/// is always empty.
pub(super) fn compile(bundle: &Bundle) -> Result<Parser, String> {
    let parse = |text: &str| {
        serde_json::from_str::<Value>(text).map_err(|error| format!("it is no JSON: {error}"))
    };
    let mut fields = Vec::new();
    for (at, (_, text)) in bundle.references.iter().enumerate() {
        fields.push(json!({ "name": format!("reference{at}"), "type": parse(text)? }));
    }
    let references = json!({ "type": "record", "name": "RingboltReferences", "fields": fields });
    let whole = json!({ "type": "record", "name": "RingboltRecord", "fields": [
        { "name": "references", "type": { "type": "array", "items": references } },
        { "name": "value", "type": parse(&bundle.text)? },
    ] });
    let schema = whole.to_string().parse::<Schema>().map_err(|error| error.to_string())?;
    Ok(Box::new(move |payload| {
        #[derive(serde::Deserialize)]
        struct Whole {
            #[serde(rename = "references")]
            _references: IgnoredAny,
            value: Json,
        }
        let bytes = [&[0], payload].concat();
        let (mut rest, mut config) = (&bytes[..], DeserializerConfig::new(&schema));
        config.allowed_depth = DEPTH_MAX;
        let mut reader = ReaderRead::new(&mut rest);
        reader.max_alloc_size = bytes.len();
        let whole =
            Whole::deserialize(DeserializerState::with_config(reader, config).deserializer());
        match whole.map_err(|error| format!("the bytes do not fit it: {error}"))? {
            _ if !rest.is_empty() => Err(format!("{} bytes are left behind the value", rest.len())),
            whole => Ok(whole.value.0),
        }
    }))
}

/// The text of one value. Unlike [`Value`], it keeps the order of the fields.
struct Json(String);

impl Json {
    fn of<E>(value: impl Into<Value>) -> Result<Json, E> {
        Ok(Json(value.into().to_string()))
    }

    /// JSON has no number for infinity or NaN.
    fn of_float<E>(text: String, is_finite: bool) -> Result<Json, E> {
        if is_finite { Ok(Json(text)) } else { Json::of(text) }
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Json, D::Error> {
        from.deserialize_any(JsonVisitor)
    }
}

struct JsonVisitor;

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Json;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Json, E> {
        Json::of(())
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<Json, E> {
        Json::of(value)
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<Json, E> {
        Json::of(value)
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<Json, E> {
        Json::of(value)
    }

    fn visit_f32<E: de::Error>(self, value: f32) -> Result<Json, E> {
        Json::of_float(format!("{value:?}"), value.is_finite())
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<Json, E> {
        Json::of_float(format!("{value:?}"), value.is_finite())
    }

    fn visit_str<E: de::Error>(self, value: &str) -> Result<Json, E> {
        Json::of(value)
    }

    fn visit_bytes<E: de::Error>(self, value: &[u8]) -> Result<Json, E> {
        Json::of(BASE64_STANDARD.encode(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Json, A::Error> {
        let mut text = String::from("[");
        while let Some(Json(item)) = items.next_element()? {
            text.extend([if text.len() > 1 { "," } else { "" }, &item]);
        }
        Ok(Json(text + "]"))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Json, A::Error> {
        let mut text = String::from("{");
        while let Some((Json(name), Json(value))) = entries.next_entry()? {
            text.extend([if text.len() > 1 { "," } else { "" }, &name, ":", &value]);
        }
        Ok(Json(text + "}"))
    }
}
