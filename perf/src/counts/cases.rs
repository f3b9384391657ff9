//! The requests that are counted, one at a time.

use wire::fetch::FetchRequest;
use wire::produce::ProduceRequest;
use wire::{Records, fetch, produce};

use crate::connection::{Client, connect};
use crate::error::{PerfError, accepted};
use crate::template::marked_batch;
use crate::topic::{self, Topic};

/// A Produce of one record of 200 bytes to each of some partitions, and perhaps a Fetch of them.
#[derive(Clone, Copy)]
pub struct Case {
    pub name: &'static str,
    acks: i16,
    pub written: i32,
    /// The partitions of the consumer, and whether it has a session.
    pub consumer: Option<(i32, bool)>,
}

const fn fetch(name: &'static str, written: i32, partitions: i32, has_session: bool) -> Case {
    Case { name, acks: -1, written, consumer: Some((partitions, has_session)) }
}

/// The Produce of each Fetch comes before it.
pub const ALL: [Case; 7] = [
    Case { name: "Produce, acks=1", acks: 1, written: 1, consumer: None },
    Case { name: "Produce, acks=all", acks: -1, written: 1, consumer: None },
    Case { name: "Produce, acks=all", acks: -1, written: 65, consumer: None },
    fetch("Fetch, session of 6", 1, 6, true),
    fetch("Fetch, session of 1,000", 1, 1_000, true),
    fetch("Fetch, session of 1,000", 65, 1_000, true),
    fetch("Fetch of 1,000, no session", 1, 1_000, false),
];

/// A producer and a consumer.
pub struct Pair {
    case: Case,
    topic: Topic,
    batch: Vec<u8>,
    producer: Client,
    consumer: Client,
    offsets: Vec<i64>,
    /// The id and the next epoch.
    session: (i32, i32),
}

impl Pair {
    pub fn new(address: &str, case: Case) -> Result<Pair, PerfError> {
        let mut producer = connect(address)?;
        let topic = topic::ensure(&mut producer, "counts", 1_000)?;
        let (offsets, batch, consumer) =
            (topic::ends(&topic)?, marked_batch(1, 200, 1), connect(address)?);
        let session = (0, if matches!(case.consumer, Some((_, true))) { 0 } else { -1 });
        Ok(Pair { case, topic, batch, producer, consumer, offsets, session })
    }

    /// Sends the case's requests so many times.
    pub fn repeat(&mut self, count: u32) -> Result<(), PerfError> {
        (0..count).try_for_each(|_| {
            self.produce()?;
            self.case.consumer.map_or(Ok(()), |(partitions, _)| self.fetch(partitions))
        })
    }

    fn produce(&mut self) -> Result<(), PerfError> {
        let records = Some(Records::Here(&self.batch));
        let partitions = (0..self.case.written)
            .map(|index| produce::RequestPartition { index, records })
            .collect();
        let topics = vec![produce::RequestTopic {
            name: &self.topic.name,
            topic_id: self.topic.id,
            partitions,
        }];
        let request = ProduceRequest {
            acks: self.case.acks,
            timeout_ms: 30_000,
            topics: topics.into(),
            ..Default::default()
        };
        for topic in self.producer.call(&request)?.topics.iter() {
            topic.partitions.iter().try_for_each(|it| accepted("Produce", it.error_code))?;
        }
        Ok(())
    }

    fn fetch(&mut self, partitions: i32) -> Result<(), PerfError> {
        let (session_id, session_epoch) = self.session;
        let partition = |partition: i32| fetch::RequestPartition {
            partition,
            fetch_offset: self.offsets[partition as usize],
            partition_max_bytes: 1 << 20,
            ..Default::default()
        };
        let partitions = (0..if session_epoch > 0 { self.case.written } else { partitions })
            .map(partition)
            .collect();
        let topics = vec![fetch::RequestTopic {
            topic: &self.topic.name,
            topic_id: self.topic.id,
            partitions,
        }]
        .into();
        let response = self.consumer.call(&FetchRequest {
            session_id,
            session_epoch,
            topics,
            ..Default::default()
        })?;
        accepted("Fetch", response.error_code)?;
        let mut found = 0;
        for topic in response.topics.iter() {
            for part in topic
                .partitions
                .iter()
                .filter(|it| it.records.is_some_and(|it| !it.bytes().is_empty()))
            {
                self.offsets[part.partition_index as usize] = part.high_watermark;
                found += 1;
            }
        }
        if session_epoch >= 0 {
            self.session = (response.session_id, session_epoch + 1);
        }
        match found == self.case.written {
            true => Ok(()),
            false => Err(PerfError::Wrong(format!(
                "{found} of {} partitions had their batch",
                self.case.written
            ))),
        }
    }
}
