//! Records as text: by a template like kcat's, or as JSON that loses no byte.
//!
//! This runs once for each record, so it is a crate of its own, which is optimized more than the rest of the command line.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use client::admin::{Record, TopicPartition};
use config::units;
use serde::{Deserialize, Serialize, Serializer};

/// The help on templates.
pub const PLACEHOLDERS: &str = r"Placeholders of -f:
  %s value       %S its length (-1: null)   %x the value in hex   %R its length in 4 bytes
  %k key         %K its length (-1: null)   %h headers
  %t topic       %p partition               %o offset
  %T time in ms  %d time as a date in UTC   %% \n \r \t \0 \\";

/// A record in JSON.
#[derive(Debug, Serialize)]
pub struct Json<'a> {
    topic: &'a str,
    partition: i32,
    offset: i64,
    timestamp: i64,
    key: Option<Bytes>,
    value: Option<Bytes>,
    headers: Vec<(String, Option<Bytes>)>,
}

/// A record to produce. Its JSON is that of [`Json`], and may leave out all but the value.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Input {
    /// The topic from which it was read.
    pub topic: Option<String>,
    /// Its partition there.
    pub partition: Option<i32>,
    #[serde(rename = "offset")]
    _offset: Option<i64>,
    /// Its time, in milliseconds since 1970.
    pub timestamp: Option<i64>,
    /// Its key; `None` is null.
    pub key: Option<Bytes>,
    /// Only `null` makes a tombstone. Without this attribute, a missing field would make one, too.
    #[serde(deserialize_with = "Option::deserialize")]
    pub value: Option<Bytes>,
    /// Its headers, in order.
    #[serde(default)]
    pub headers: Vec<(String, Option<Bytes>)>,
}

impl Input {
    /// Reads a line of JSON.
    pub fn of_json(line: &[u8]) -> Result<Input, String> {
        serde_json::from_slice(line).map_err(|error| {
            format!("is not a record such as {{\"key\":\"k\",\"value\":\"v\"}}: {error}")
        })
    }

    /// Reads a line of text. With a `separator`, which must not be empty, the key stands before the first one.
    pub fn of_text(line: &[u8], separator: Option<&str>) -> Result<Input, String> {
        let (mut key, mut value) = (None, line);
        if let Some(separator) = separator {
            let at = line.windows(separator.len()).position(|it| it == separator.as_bytes());
            let at = at.ok_or_else(|| format!("lacks the key separator {separator:?}"))?;
            (key, value) = (Some(Bytes(line[..at].into())), &line[at + separator.len()..]);
        }
        Ok(Input { key, value: Some(Bytes(value.into())), ..Input::default() })
    }
}

impl Json<'_> {
    /// A record of the partition `id`.
    pub fn of(id: &TopicPartition, record: Record) -> Json<'_> {
        Json {
            topic: &id.topic,
            partition: id.partition,
            offset: record.offset,
            timestamp: record.timestamp,
            key: record.key.map(Bytes),
            value: record.value.map(Bytes),
            headers: record.headers.into_iter().map(|(name, it)| (name, it.map(Bytes))).collect(),
        }
    }

    /// Appends the object to `out`.
    pub fn write(&self, out: &mut Vec<u8>) -> serde_json::Result<()> {
        serde_json::to_writer(out, self)
    }
}

/// A string if the bytes are UTF-8, else `{"base64": "…"}`.
#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "Spelled")]
pub struct Bytes(pub Vec<u8>);

#[derive(Serialize, Deserialize)]
#[serde(untagged, expecting = "expected a string, null, or an object with the field base64")]
enum Spelled {
    Text(String),
    Binary { base64: String },
}

impl Serialize for Bytes {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match str::from_utf8(&self.0) {
            Ok(text) => to.serialize_str(text),
            Err(_) => Spelled::Binary { base64: BASE64_STANDARD.encode(&self.0) }.serialize(to),
        }
    }
}

impl TryFrom<Spelled> for Bytes {
    type Error = base64::DecodeError;

    fn try_from(spelled: Spelled) -> Result<Bytes, Self::Error> {
        match spelled {
            Spelled::Text(text) => Ok(Bytes(text.into())),
            Spelled::Binary { base64 } => BASE64_STANDARD.decode(base64).map(Bytes),
        }
    }
}

/// Replaces `\n` and its like.
pub fn unescape(text: &str) -> Result<String, String> {
    let (mut plain, mut chars) = (String::new(), text.chars());
    while let Some(char) = chars.next() {
        plain.push(match (char == '\\').then(|| chars.next()) {
            None | Some(Some('\\')) => char,
            Some(Some('n')) => '\n',
            Some(Some('r')) => '\r',
            Some(Some('t')) => '\t',
            Some(Some('0')) => '\0',
            _ => return Err(format!(r"`{text}` has an escape other than \n \r \t \0 \\")),
        });
    }
    Ok(plain)
}

/// Unescapes a template, and tries it.
pub fn template(text: &str) -> Result<String, String> {
    let template = unescape(text)?;
    render(&template, &TopicPartition::default(), &Record::default(), &mut Vec::new())?;
    match text {
        "json" => Err("JSON is printed by --format json".into()),
        _ => Ok(template),
    }
}

/// Appends a record to `out`.
pub fn render(
    template: &str,
    id: &TopicPartition,
    record: &Record,
    out: &mut Vec<u8>,
) -> Result<(), String> {
    let len = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(-1, |it| it.len() as i32);
    let value = record.value.as_deref().unwrap_or_default();
    let mut bytes = template.bytes();
    while let Some(byte) = bytes.next() {
        match if byte == b'%' { bytes.next().unwrap_or(0) } else { b'%' } {
            b'%' => out.push(byte),
            b's' => out.extend(value),
            b'S' => out.extend(len(&record.value).to_string().bytes()),
            b'R' => out.extend(len(&record.value).to_be_bytes()),
            b'x' => out.extend(value.iter().flat_map(|it| format!("{it:02x}").into_bytes())),
            b'k' => out.extend(record.key.as_deref().unwrap_or_default()),
            b'K' => out.extend(len(&record.key).to_string().bytes()),
            b't' => out.extend(id.topic.bytes()),
            b'p' => out.extend(id.partition.to_string().bytes()),
            b'o' => out.extend(record.offset.to_string().bytes()),
            b'T' => out.extend(record.timestamp.to_string().bytes()),
            b'd' => out.extend(units::time(record.timestamp).bytes()),
            b'h' => {
                let pairs = record.headers.iter().map(|(name, it)| {
                    [name.as_bytes(), it.as_deref().unwrap_or(b"NULL")].join(&b'=')
                });
                out.extend(Vec::from_iter(pairs).join(&b','));
            }
            _ => return Err(format!("a placeholder is unknown\n\n{PLACEHOLDERS}")),
        }
    }
    Ok(())
}
