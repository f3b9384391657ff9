//! Decodes keys and values that a serializer of a schema registry has written, into JSON.
//!
//! Any producer chooses the schema's id, and any user of the registry its text. So a schema is input like a record:
//! - Only the settings name the registry. A schema's references are looked up there, and nowhere else.
//! - Parsers run in a [`worker`] process with limits on memory and time. Its end costs one record.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::admin::Record;
use formats::Bundle;

pub(crate) use connection::{ClientSettings, Failure, Registry, segment};
use places::Place;
pub(crate) use places::Places;
use registry::BUNDLE_BYTES_MAX;
pub(crate) use registry::{Reference, Stored, Version, imported_subject};
use worker::Worker;

mod connection;
mod places;
mod registry;
pub(crate) mod worker;

/// Beyond this many schemas, or the bytes of the largest one, a decoder forgets all and begins anew.
const SCHEMAS_MAX: usize = 1_000;
/// An id that the registry lacked is asked for again after so long. A link may bring it later than its records.
const UNKNOWN_FOR: Duration = Duration::from_secs(1);
/// The bytes of a 64-bit number. From 16,777,216 on, it begins like the id of a schema.
const NUMBER_BYTES: usize = 8;

/// The name of a schema in its registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SchemaId {
    /// It stands before the payload, or in a header.
    Number(u32),
    /// It stands in a header.
    Guid(u128),
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SchemaId::Number(id) => write!(f, "{id}"),
            SchemaId::Guid(id) => {
                let hex = format!("{id:032x}");
                f.write_str(&[0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &hex[part]).join("-"))
            }
        }
    }
}

/// A key or a value as JSON.
#[derive(Clone, Debug)]
pub(crate) struct Decoded {
    pub id: SchemaId,
    /// `Avro`, `Protobuf` or `JSON Schema`.
    pub format: &'static str,
    /// It has no line break.
    pub json: String,
}

/// Why bytes that name a schema were not decoded.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(crate) enum Undecoded {
    /// No schema can be had at the moment.
    #[error("the schema registry: {0}")]
    Registry(String),
    /// The bytes may only look as if they had one.
    #[error("the registry has no schema {0}")]
    Unknown(SchemaId),
    /// A key that may be either.
    #[error("it may be a plain number, and no subject of this topic's keys has schema {0}")]
    Ambiguous(SchemaId),
    /// The schema is invalid, or does not fit the bytes.
    #[error("schema {0}: {1}")]
    Invalid(SchemaId, String),
}

impl Undecoded {
    /// Whether a key with this outcome is likely to have no schema.
    pub(crate) fn is_plain_key(&self) -> bool {
        matches!(self, Undecoded::Unknown(_) | Undecoded::Ambiguous(_))
    }
}

/// The outcome for one key or value; `None`: it names no schema.
pub(crate) type Decoding = Option<Result<Decoded, Undecoded>>;

/// Decodes the records of one command or one page, and remembers their schemas.
pub(crate) struct Decoder {
    registry: Registry,
    /// By the subject of the records, since each context has its own ids.
    schemas: BTreeMap<(SchemaId, String), Known>,
    /// The bytes of their texts.
    bytes: usize,
    /// After one failure of the registry, no further record waits for it.
    outage: Option<Undecoded>,
    places: Arc<Places>,
    worker: Worker,
    /// It is taken for the first schema, and given up after the worker has ended.
    place: Option<Place>,
}

/// The registry's answers about one id.
struct Known {
    /// Its number for the worker.
    number: usize,
    bundle: Result<Bundle, Undecoded>,
    /// Whether it is registered for the topic's keys, once that was asked.
    is_of_keys: Option<bool>,
    asked_at: Instant,
}

impl Decoder {
    pub(crate) fn new(registry: Registry, places: Arc<Places>) -> Decoder {
        let (schemas, worker) = (BTreeMap::new(), Worker::new(places.worker_bytes));
        Decoder { registry, schemas, bytes: 0, outage: None, places, worker, place: None }
    }

    pub(crate) fn key(&mut self, topic: &str, record: &Record) -> Decoding {
        const HEADER: &str = "__key_schema_id";
        let key = record.key.as_ref()?;
        let (id, payload) = framed(record, HEADER, key)?;
        let may_be_number = key.len() == NUMBER_BYTES && in_header(record, HEADER).is_none();
        let name = (id, format!("{topic}-key"));
        let confirmed = if may_be_number { self.confirm_key(&name, topic) } else { Ok(()) };
        Some(confirmed.and_then(|()| self.decode(&name, &payload)))
    }

    pub(crate) fn value(&mut self, topic: &str, record: &Record) -> Decoding {
        let (id, payload) = framed(record, "__value_schema_id", record.value.as_ref()?)?;
        Some(self.decode(&(id, format!("{topic}-value")), &payload))
    }

    /// Fails unless the schema has the subject `TOPIC-key`, or `TOPIC-` and the name of a record.
    fn confirm_key(&mut self, name: &(SchemaId, String), topic: &str) -> Result<(), Undecoded> {
        self.look_up(name)?;
        let known = self.schemas.get_mut(name).expect("it was looked up");
        match &known.bundle {
            Err(unknown @ Undecoded::Unknown(_)) => return Err(unknown.clone()),
            // The id is that of a topic which the client may not see.
            Err(Undecoded::Registry(_)) => return Err(Undecoded::Ambiguous(name.0)),
            _ => {}
        }
        if known.is_of_keys.is_none() {
            self.outage.clone().map_or(Ok(()), Err)?;
            let subjects = match self.registry.subjects(name.0, &name.1) {
                Err(Failure::Unavailable(why)) => {
                    return Err(self.outage.insert(Undecoded::Registry(why)).clone());
                }
                subjects => subjects.unwrap_or_default(),
            };
            let mut ends =
                subjects.iter().filter_map(|it| it.strip_prefix(topic)?.strip_prefix('-'));
            known.is_of_keys = Some(ends.any(|end| end != "value" && !end.contains('-')));
        }
        (known.is_of_keys == Some(true)).then_some(()).ok_or(Undecoded::Ambiguous(name.0))
    }

    fn look_up(&mut self, name: &(SchemaId, String)) -> Result<(), Undecoded> {
        let (id, deadline) = (name.0, self.registry.deadline);
        self.place = self.place.take().or_else(|| self.places.take(deadline));
        if self.place.is_none() {
            return Err(Undecoded::Invalid(
                id,
                "the node's decoders are busy with other pages".into(),
            ));
        }
        if deadline.is_some_and(|deadline| Instant::now() > deadline) {
            let late = || Undecoded::Invalid(id, "the time for this page is over".into());
            return Err(self.outage.clone().unwrap_or_else(late));
        }
        let is_current = |it: &Known| {
            !matches!(it.bundle, Err(Undecoded::Unknown(_))) || it.asked_at.elapsed() < UNKNOWN_FOR
        };
        if self.schemas.get(name).is_some_and(is_current) {
            return Ok(());
        }
        self.outage.clone().map_or(Ok(()), Err)?;
        let bundle = match self.registry.bundle(id, &name.1) {
            Ok(bundle) => Ok(bundle),
            Err(Failure::Unknown(_)) => Err(Undecoded::Unknown(id)),
            Err(Failure::Invalid(why)) => Err(Undecoded::Invalid(id, why)),
            // That says nothing about other ids, so it is no outage.
            Err(Failure::Denied(why)) => Err(Undecoded::Registry(why)),
            Err(Failure::Unavailable(why)) => {
                return Err(self.outage.insert(Undecoded::Registry(why)).clone());
            }
        };
        let bytes = bundle.as_ref().map_or(0, Bundle::bytes);
        if self.schemas.len() == SCHEMAS_MAX || self.bytes + bytes > BUNDLE_BYTES_MAX {
            (self.schemas, self.bytes) = Default::default();
            self.worker = Worker::new(self.places.worker_bytes);
        }
        self.bytes += bytes;
        let number = self.schemas.get(name).map_or(self.schemas.len(), |it| it.number);
        let known = Known { number, bundle, is_of_keys: None, asked_at: Instant::now() };
        self.schemas.insert(name.clone(), known);
        Ok(())
    }

    fn decode(&mut self, name: &(SchemaId, String), payload: &[u8]) -> Result<Decoded, Undecoded> {
        self.look_up(name)?;
        let (id, known) = (name.0, &self.schemas[name]);
        let bundle = known.bundle.as_ref().map_err(Clone::clone)?;
        let json = self.worker.decode((known.number, bundle), payload);
        let json = json.map_err(|why| Undecoded::Invalid(id, why))?;
        Ok(Decoded { id, format: bundle.format.name(), json })
    }
}

fn in_header<'r>(record: &'r Record, header: &str) -> Option<&'r [u8]> {
    record.headers.iter().rfind(|it| it.0 == header)?.1.as_deref()
}

/// The schema that a record names for these bytes, and all that follows that name.
fn framed(record: &Record, header: &str, bytes: &[u8]) -> Option<(SchemaId, Vec<u8>)> {
    let in_header = in_header(record, header);
    let (prefix, payload) = in_header.map_or((bytes, &[][..]), |prefix| (prefix, bytes));
    let (id, rest) = match prefix.split_first()? {
        (0, rest) => rest
            .split_first_chunk()
            .map(|(id, rest)| (SchemaId::Number(u32::from_be_bytes(*id)), rest))?,
        (1, rest) if in_header.is_some() => rest
            .split_first_chunk()
            .map(|(id, rest)| (SchemaId::Guid(u128::from_be_bytes(*id)), rest))?,
        _ => return None,
    };
    // Registries count from 1 within an `int`. A small 64-bit number begins with five zeros.
    let is_possible = !matches!(id, SchemaId::Number(0 | 0x8000_0000..));
    is_possible.then(|| (id, [rest, payload].concat()))
}

#[test]
fn a_schema_is_named_before_the_payload_or_in_a_header() {
    let with = |header: Option<&[u8]>, bytes: &[u8]| {
        let headers = Vec::from_iter(header.map(|it| ("h".to_owned(), Some(it.to_vec()))));
        framed(&Record { headers, ..Record::default() }, "h", bytes)
            .map(|(id, rest)| (id.to_string(), rest))
    };
    assert_eq!(with(None, b"\0\0\0\x01\x02ab"), Some(("258".into(), b"ab".to_vec())));
    let guid = [&[1][..], &[0xab; 16], &[0]].concat();
    assert_eq!(
        with(Some(&guid), b"ab"),
        Some(("abababab-abab-abab-abab-abababababab".into(), b"\0ab".to_vec()))
    );
    for plain in
        [&b"text"[..], &7_u64.to_be_bytes(), &[0, 0, 0, 1], &[], &guid, &[0, 0xff, 0, 0, 0]]
    {
        assert_eq!(with(None, plain), None);
    }
}
