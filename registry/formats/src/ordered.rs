//! JSON that keeps the order of its keys and the digits of its numbers, so that a stored schema says what was sent.

use std::fmt;

use indexmap::IndexMap;
use serde::Serialize;
use serde_json::value::RawValue;

/// Most arrays and objects within each other. An Avro record within a union takes four.
pub(crate) const DEPTH_MAX: usize = 400;

/// A value. It displays without white space.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub(crate) enum Json {
    /// Of two equal keys, the last value stands at the place of the first.
    Object(IndexMap<String, Json>),
    Array(Vec<Json>),
    String(String),
    /// A number, `true`, `false` or `null`, as it was written.
    Literal(Box<RawValue>),
}

impl Json {
    pub(crate) fn parse(text: &str) -> Result<Json, String> {
        let raw = serde_json::from_str(text).map_err(|error| format!("it is no JSON: {error}"))?;
        Json::of_raw(raw, DEPTH_MAX).map_err(|error| error.to_string())
    }

    fn of_raw(raw: &RawValue, depth_left: usize) -> serde_json::Result<Json> {
        let text = raw.get();
        let inner = |raw| match depth_left {
            0 => Err(serde::de::Error::custom(format!("it is nested deeper than {DEPTH_MAX}"))),
            _ => Json::of_raw(raw, depth_left - 1),
        };
        Ok(match text.as_bytes()[0] {
            b'{' => {
                let entries = serde_json::from_str::<IndexMap<String, &RawValue>>(text)?;
                let entries = entries.into_iter().map(|(key, raw)| Ok((key, inner(raw)?)));
                Json::Object(entries.collect::<serde_json::Result<_>>()?)
            }
            b'[' => {
                let items = serde_json::from_str::<Vec<&RawValue>>(text)?;
                Json::Array(items.into_iter().map(inner).collect::<Result<_, _>>()?)
            }
            b'"' => Json::String(serde_json::from_str(text)?),
            _ => Json::Literal(raw.to_owned()),
        })
    }

    /// Sorts the keys of all objects.
    pub(crate) fn sort_keys(&mut self) {
        match self {
            Json::Object(entries) => {
                entries.sort_keys();
                entries.values_mut().for_each(Json::sort_keys);
            }
            Json::Array(items) => items.iter_mut().for_each(Json::sort_keys),
            Json::String(_) | Json::Literal(_) => {}
        }
    }

    /// The value of a key, if this is an object that has it.
    pub(crate) fn entry(&self, key: &str) -> Option<&Json> {
        if let Json::Object(entries) = self { entries.get(key) } else { None }
    }

    pub(crate) fn as_str(&self) -> Option<&str> {
        if let Json::String(text) = self { Some(text) } else { None }
    }

    pub(crate) fn as_array(&self) -> Option<&[Json]> {
        if let Json::Array(items) = self { Some(items) } else { None }
    }

    /// A number or a truth value, if this is one that fits `T`.
    pub(crate) fn literal<T: std::str::FromStr>(&self) -> Option<T> {
        if let Json::Literal(raw) = self { raw.get().parse().ok() } else { None }
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self, Json::Literal(raw) if raw.get() == "null")
    }
}

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}

#[test]
fn only_white_space_and_escapes_change() {
    let text = r#"{ "b": [1.50, 123456789012345678901234567890, null], "a": "\u0041" }"#;
    let printed = Json::parse(text).unwrap().to_string();
    assert_eq!(printed, r#"{"b":[1.50,123456789012345678901234567890,null],"a":"A"}"#);
    let nested = |depth| Json::parse(&format!("{}1{}", "[".repeat(depth), "]".repeat(depth)));
    assert!(nested(DEPTH_MAX).is_ok());
    assert_eq!(nested(DEPTH_MAX + 1).unwrap_err(), "it is nested deeper than 400");
}
