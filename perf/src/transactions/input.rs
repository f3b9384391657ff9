//! The input: a topic that is written once and read repeatedly.

use engine::batch::{Batch, batches};
use wire::fetch;
use wire::fetch::{FetchRequest, FetchResponse};
use wire::produce::{ProduceRequest, ProduceResponse};

use super::batches::sizes;
use crate::acks::system::System;
use crate::connection::{Client, connect};
use crate::error::{PerfError, accepted};
use crate::produce::{Acks, first_error, produce_request};
use crate::template::marked_batch;
use crate::topic::{self, Topic};

/// Approximate bytes per partition; each holds at least one transaction.
const PARTITION_BYTES: usize = 8 << 20;
/// Most bytes in one response: `max.partition.fetch.bytes` of Java's client.
const ANSWER_BYTES: i32 = 1 << 20;
/// How long a fetch may wait for something.
const WAIT_MS: i32 = 500;

/// Creates the topic, with as many `partitions` as there will be copiers. Each has the batches of
/// whole transactions of `records` records with values of `value_bytes`.
pub fn fill(
    system: &System,
    partitions: i32,
    records: usize,
    value_bytes: usize,
) -> Result<Topic, PerfError> {
    let unsynced = ("flush.messages", "9223372036854775807");
    let topic =
        topic::create(&mut system.connect()?, "perf-copies-input", partitions, &[unsynced])?;
    let transactions = (PARTITION_BYTES / (records * value_bytes)).max(1);
    let sizes = sizes(records, value_bytes).into_iter().zip(1..);
    let batches: Vec<_> =
        sizes.map(|(records, seed)| marked_batch(records, value_bytes, seed)).collect();
    for partition in 0..partitions {
        let mut client = connect(&topic.leaders[partition as usize])?;
        let version = topic.version_of::<ProduceRequest<'_>>(&client, 12)?;
        for batch in (0..transactions).flat_map(|_| &batches) {
            let request = produce_request(&topic, partition, Acks::Leader, batch);
            let response: ProduceResponse<'_> = client.call_in(&request, version)?;
            first_error(&response)?;
        }
    }
    Ok(topic)
}

/// A consumer of one partition, which begins again at its end.
pub struct Input {
    client: Client,
    version: i16,
    topic: Topic,
    partition: i32,
    end: i64,
    next: i64,
    /// Whole batches, of which those before `at` have been taken.
    fetched: Vec<u8>,
    at: usize,
}

/// A batch that was read.
pub struct Taken<'i> {
    /// Its bytes, to be changed at will.
    pub bytes: &'i mut [u8],
    /// How many records it has.
    pub records: u32,
    /// The offset to be read next.
    pub next: i64,
}

impl Input {
    /// At the beginning of a partition, all of which was written.
    pub fn new(topic: &Topic, partition: i32) -> Result<Input, PerfError> {
        let client = connect(&topic.leaders[partition as usize])?;
        Ok(Input {
            version: topic.version_of::<FetchRequest<'_>>(&client, 12)?,
            client,
            topic: topic.clone(),
            partition,
            end: topic::ends(topic)?[partition as usize],
            next: 0,
            fetched: Vec::new(),
            at: 0,
        })
    }

    /// The next batch.
    pub fn take(&mut self) -> Result<Taken<'_>, PerfError> {
        if self.at == self.fetched.len() {
            self.fetch()?;
        }
        let rest = &mut self.fetched[self.at..];
        let batch = Batch::first(rest).map_err(|error| PerfError::Wrong(error.to_string()))?;
        let (size, records) = (batch.bytes().len(), batch.record_count());
        let next = batch.next_offset().to_wire();
        self.at += size;
        Ok(Taken { bytes: &mut rest[..size], records, next })
    }

    fn fetch(&mut self) -> Result<(), PerfError> {
        if self.next >= self.end {
            self.next = 0;
        }
        let partitions = [fetch::RequestPartition {
            partition: self.partition,
            fetch_offset: self.next,
            partition_max_bytes: ANSWER_BYTES,
            ..Default::default()
        }];
        let (topic, topic_id) = (self.topic.name.as_str(), self.topic.id);
        let topics =
            vec![fetch::RequestTopic { topic, topic_id, partitions: (&partitions).into() }];
        let request = FetchRequest {
            max_wait_ms: WAIT_MS,
            min_bytes: 1,
            isolation_level: 1,
            topics: topics.into(),
            ..Default::default()
        };
        let response: FetchResponse<'_> = self.client.call_in(&request, self.version)?;
        accepted("fetching", response.error_code)?;
        let partition = response.topics.first().and_then(|topic| topic.partitions.first());
        let nothing = || PerfError::Wrong(format!("{topic} has nothing at {}", self.next));
        let partition = partition.ok_or_else(nothing)?;
        accepted(format!("fetching from {topic}"), partition.error_code)?;
        let bytes = partition.records.map_or(&[][..], |records| records.bytes());
        // An incomplete last batch is left out, as consumers do.
        let whole: usize = batches(bytes).map_while(Result::ok).map(|b| b.bytes().len()).sum();
        let last = batches(bytes).map_while(Result::ok).last().ok_or_else(nothing)?;
        let next = last.next_offset().to_wire();
        self.fetched.clear();
        self.fetched.extend_from_slice(&bytes[..whole]);
        (self.next, self.at) = (next, 0);
        Ok(())
    }
}
