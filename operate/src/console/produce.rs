//! The form that produces one record, idempotently and with acks=all.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use client::admin::{Admin, Error, Producer, Result};
use config::units;
use engine::batch::{Codec, NewRecord};
use engine::time::Timestamp;
use maud::html;

use super::view::{self, Page, input, select, textarea};
use super::{PATIENCE, Visit, once, payload, write};
use crate::http::Response;

/// The choices for a value. A key has all but the last: it is null where it is empty.
const ENCODINGS: [(&str, &str); 4] =
    [("", "text"), ("hex", "hex"), ("base64", "Base64"), ("null", "null (tombstone)")];

/// The largest key, value and headers together, in bytes.
const RECORD_BYTES_MAX: usize = 256 << 10;

pub(super) fn form(visit: &mut Visit<'_>) -> Result<Page> {
    let request = visit.request;
    let name = visit.admin.topic(request.field("name"))?.name;
    let content = html! {
        @if let (Ok(partition), Ok(offset)) = (request.field("in").parse::<u32>(), request.field("at").parse::<i64>()) {
            @let fields = [("name", &*name), ("partition", request.field("in")), ("from", "offset"), ("at", request.field("at"))];
            (view::note("ok", "The record is stored.", html! {
                a href=(view::url("/topics/messages", &fields)) { "Partition " (partition) ", offset " (view::count(offset)) }
            }))
        }
        section { form.fields method="post" action="/topics/produce" data-bytes-max=(RECORD_BYTES_MAX) {
            (once::field())
            (view::hidden(request, &["name"]))
            (input(request, "Key", "key", "null"))
            (input(request, "Partition", "partition", "by the key"))
            (select(request, "Key is", "key_as", &ENCODINGS[..3]))
            (select(request, "Value is", "value_as", &ENCODINGS))
            (textarea(request, "Value", "value", ""))
            (textarea(request, "Headers, one per line", "headers", "name=value"))
            (write::submit(visit, "Produce", "ringbolt produce"))
        } }
    };
    Ok(view::tabbed(request, None, content))
}

pub(super) fn submit(visit: &mut Visit<'_>) -> Result<Response> {
    let (request, console, principal) = (visit.request, visit.console, visit.principal.clone());
    let (partition, offset) = console.produced.once(&principal, request, || store(visit))?;
    let fields = [
        ("name", request.field("name")),
        ("in", &partition.to_string()),
        ("at", &offset.to_string()),
    ];
    Ok(write::see_other("/topics/produce", &fields))
}

/// Checks the form's record, and produces it. Returns its partition and offset.
fn store(visit: &mut Visit<'_>) -> Result<(i32, i64)> {
    let request = visit.request;
    let partition = view::optional_number(request.field("partition"), "the partition")?;
    let key =
        decode(request.field("key"), request.field("key_as")).map_err(|it| it.of("the key"))?;
    let value = decode(request.field("value"), request.field("value_as"));
    let value = value.map_err(|it| it.of("the value"))?;
    let mut headers = Vec::new();
    for line in request.field("headers").lines().filter(|line| !line.trim().is_empty()) {
        let wrong = || Error::Invalid("write each header as name=value".into());
        let (name, value) = line.split_once('=').ok_or_else(wrong)?;
        headers.push((name, Some(value.as_bytes())));
    }
    let fields = [&key, &value].map(|it| it.as_ref().map_or(0, Vec::len));
    let bytes = fields[0] + fields[1] + request.field("headers").len();
    if bytes > RECORD_BYTES_MAX {
        let (has, max) = (units::count(bytes), units::bytes(RECORD_BYTES_MAX as u64));
        let why =
            format!("the record has {has} bytes, and this form takes {max}; use ringbolt produce");
        return Err(Error::Invalid(why));
    }
    let record = NewRecord {
        timestamp: Timestamp(units::now()),
        key: key.as_deref().filter(|key| !key.is_empty()),
        value: value.as_deref(),
        headers: &headers,
    };
    let outcome = produce(visit, partition, &record);
    // The audit trail has other readers than the topic, so it gets no content.
    let mut details = value.map_or("a tombstone".into(), |it| units::plural(it.len(), "byte"));
    if let Ok((partition, offset)) = outcome {
        details += &format!(", partition {partition}, offset {offset}");
    }
    write::audit(visit, "record for topic", &outcome, details);
    outcome
}

/// Returns the record's partition and offset.
fn produce(
    visit: &mut Visit<'_>,
    partition: Option<i32>,
    record: &NewRecord<'_>,
) -> Result<(i32, i64)> {
    let topic = visit.admin.topic(visit.request.field("name"))?;
    let last = topic.partitions.len() as i32 - 1;
    if partition.is_some_and(|it| !(0..=last).contains(&it)) {
        return Err(Error::Invalid(format!("the topic has the partitions 0 to {last}")));
    }
    visit.admin.expiry(&topic.name).check(record.timestamp.0, record.timestamp.0)?;
    let admin = Admin::short_lived(visit.admin.target().clone(), PATIENCE);
    let mut producer = Producer::new(admin, &topic, Codec::None, usize::MAX)?;
    producer.send(partition, record)?;
    producer.flush()?;
    producer.last_batch().ok_or_else(|| Error::Unreached("no broker has acknowledged it".into()))
}

/// The bytes of a field; `None` is null.
fn decode(text: &str, encoding: &str) -> Result<Option<Vec<u8>>> {
    let compact = String::from_iter(text.split_whitespace());
    let bytes = match encoding {
        // A browser sends each line break of a form as CRLF.
        "" => Ok(text.replace("\r\n", "\n").into_bytes()),
        "hex" => payload::parse_hex(text).ok_or("write two hex digits for each byte"),
        "base64" => BASE64_STANDARD.decode(&compact).map_err(|_| "it is not Base64"),
        "null" if compact.is_empty() => return Ok(None),
        "null" => Err("a tombstone has none; clear the field"),
        _ => Err("its encoding is unknown"),
    };
    bytes.map(Some).map_err(|why| Error::Invalid(why.into()))
}

#[test]
fn a_field_is_decoded_exactly_or_refused() {
    assert_eq!(decode(" a\r\n", ""), Ok(Some(b" a\n".into())));
    assert_eq!(decode("00 fF\r\n", "hex"), Ok(Some(vec![0, 255])));
    assert_eq!(decode("AP8=", "base64"), Ok(Some(vec![0, 255])));
    assert_eq!([decode("", ""), decode("", "null")], [Ok(Some(Vec::new())), Ok(None)]);
    for (text, encoding) in
        [("abc", "hex"), ("+1", "hex"), ("é", "hex"), ("?", "base64"), ("a", "null")]
    {
        assert!(decode(text, encoding).is_err(), "{text}");
    }
}
