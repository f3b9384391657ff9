//! `ringbolt log dump`: a line for each batch, with the fields of Kafka's `kafka-dump-log`.

use std::ops::ControlFlow;
use std::path::PathBuf;

use client::admin::DECODED_BYTES_MAX;
use engine::batch::{Batch, RecordFault};
use records::Bytes;
use serde_json::{Value, json};

use super::{Selection, describe};
use crate::cli::output::{self, Format};
use crate::cli::{Connection, Exit, Outcome};
use crate::inspect::scan::{Event, Kind, scan};

/// The fields of a batch and of a record, in the order for people.
const BATCH_FIELDS: &str = "base_offset last_offset count position size leader_epoch max_timestamp \
    compression crc producer_id producer_epoch base_sequence transactional marker records_error";
const RECORD_FIELDS: &str = "offset timestamp key value headers";

#[derive(clap::Args, Debug)]
pub(super) struct Dump {
    #[command(flatten)]
    selection: Selection,
    /// Also print keys, values and headers, even of aborted transactions
    #[arg(long)]
    records: bool,
    /// Begin with the batch that holds this offset
    #[arg(long, default_value_t = 0, value_name = "OFFSET")]
    from_offset: u64,
    /// End before this offset
    #[arg(long, value_name = "OFFSET")]
    to_offset: Option<u64>,
}

impl Dump {
    pub(super) fn run(&self, connection: &Connection) -> Outcome {
        let logs = self.selection.find(connection)?;
        let is_json = connection.format == Format::Json;
        let mut is_damaged = false;
        let mut shown_segment = PathBuf::new();
        for replica in &logs.replicas {
            let mut has_reader = Ok(true);
            _ = scan(replica, logs.shutdown, self.from_offset, &mut |event| {
                let offsets = match &event {
                    Event::Batch { batch, .. } => {
                        batch.base_offset().value()..batch.next_offset().value()
                    }
                    Event::Finding(it) => it.from_offset..it.to_offset.unwrap_or(u64::MAX),
                };
                if self.to_offset.is_some_and(|to| offsets.start >= to) {
                    return ControlFlow::Break(());
                } else if offsets.end <= self.from_offset {
                    return ControlFlow::Continue(());
                }
                let text = match event {
                    Event::Finding(it) => {
                        is_damaged |= it.kind == Kind::Damage;
                        if is_json { json!({"finding": it}).to_string() } else { describe(&it) }
                    }
                    Event::Batch { segment, position, batch } => {
                        let mut value = self.as_json(batch);
                        value["topic"] = json!(logs.topic(replica));
                        value["partition"] = json!(replica.partition);
                        value["segment"] = json!(segment.path.display().to_string());
                        value["position"] = json!(position);
                        if is_json {
                            value.to_string()
                        } else if shown_segment == segment.path {
                            as_text(&value)
                        } else {
                            shown_segment.clone_from(&segment.path);
                            let label = logs.label(replica);
                            format!("# {label}: {}\n{}", segment.path.display(), as_text(&value))
                        }
                    }
                };
                has_reader = output::write((output::escaped(&text) + "\n").as_bytes());
                match has_reader {
                    Ok(true) => ControlFlow::Continue(()),
                    _ => ControlFlow::Break(()),
                }
            });
            if !has_reader? {
                break;
            }
        }
        if is_damaged { Err(Exit(1).into()) } else { Ok(()) }
    }

    fn as_json(&self, batch: Batch<'_>) -> Value {
        let attributes = batch.attributes();
        let producer = batch.producer();
        let mut value = json!({
            "base_offset": batch.base_offset().value(),
            "last_offset": batch.last_offset().value(),
            "count": batch.record_count(),
            "size": batch.size(),
            "leader_epoch": batch.leader_epoch().0,
            "max_timestamp": batch.max_timestamp().0,
            "compression": attributes.codec().map(|it| format!("{it:?}").to_lowercase()),
            "crc": batch.crc(),
            "producer_id": producer.map(|it| it.id.0),
            "producer_epoch": producer.map(|it| it.epoch.0),
            "base_sequence": producer.and_then(|it| it.base_sequence).map(|it| it.to_wire()),
            "transactional": attributes.is_transactional(),
            "marker": batch.end_marker().map(|it| format!("{:?}", it.marker).to_lowercase()),
        });
        if self.records && !attributes.is_control() {
            match records(batch) {
                Ok(records) => value["records"] = records,
                Err(fault) => value["records_error"] = fault.to_string().into(),
            }
        }
        value
    }
}

fn records(batch: Batch<'_>) -> Result<Value, RecordFault> {
    let bytes = |bytes: &[u8]| Bytes(bytes.to_vec());
    let mut scratch = Vec::new();
    let mut all = Vec::new();
    for record in batch.records(&mut scratch, DECODED_BYTES_MAX as u64)? {
        let record = record?;
        let headers = record.headers.map(|(name, value)| (bytes(name), value.map(bytes)));
        all.push(json!({
            "offset": record.offset.value(),
            "timestamp": record.timestamp.0,
            "key": record.key.map(bytes),
            "value": record.value.map(bytes),
            "headers": Vec::from_iter(headers),
        }));
    }
    Ok(all.into())
}

fn as_text(batch: &Value) -> String {
    let present = BATCH_FIELDS.split(' ').filter(|name| !batch[name].is_null());
    let mut text = Vec::from_iter(present.map(|name| format!("{name}={}", batch[name]))).join(" ");
    for record in batch["records"].as_array().into_iter().flatten() {
        text += "\n ";
        text.extend(RECORD_FIELDS.split(' ').map(|name| format!(" {name}={}", record[name])));
    }
    text
}
