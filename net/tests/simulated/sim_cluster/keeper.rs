//! Clients that look back: they read old offsets, look times up, repeat an old batch, and watch the log start.
//!
//! Their record of what was acknowledged is the untiered twin that the answers are compared with.

use std::time::Duration;

use engine::batch::{BatchBuilder, NewRecord, Producer, Sequence, batches};
use engine::ids::{ProducerEpoch, ProducerId};
use engine::time::Timestamp;
use engine::wait::Watch;
use wire::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use wire::{ErrorCode, Records, delete_records, fetch, list_offsets, produce};

use super::client::ClusterClient;
use super::line::{Come, Line, gone};
use super::oracle::{Broken, Invariant, Kept};
use super::routes::check;

/// It keeps all records. Each of these topics has one partition.
pub const KEPT: &str = "kept";
/// Its records are deleted, by requests and by [`RETAINED_BYTES`].
pub const AGED: &str = "aged";
pub const RETAINED_BYTES: i64 = 2_000;
const FIRST_MS: i64 = 1_717_171_717_171;

/// A batch of one record. All have the same length.
pub fn batch(number: i64, producer: Option<Producer>) -> Vec<u8> {
    let (builder, value) = (BatchBuilder::new(1 << 20), number.to_be_bytes());
    let mut builder = match producer {
        Some(producer) => builder.producer(producer),
        None => builder,
    };
    let timestamp = Timestamp(FIRST_MS + number);
    builder
        .push(&NewRecord { timestamp, key: None, value: Some(&value), headers: &[] })
        .expect("it fits");
    builder.build().expect("it fits").to_vec()
}

fn wrong<T>(invariant: Invariant, how: String) -> Come<T> {
    Err(Broken(invariant, how).into())
}

/// The answer to one Fetch.
#[derive(Default, PartialEq, Eq, Debug)]
pub struct Fetched {
    pub bytes: Vec<u8>,
    /// The first offset and the producer of each aborted transaction.
    pub aborted: Vec<(i64, i64)>,
    pub stable: i64,
}

impl Line {
    /// Returns the offset.
    pub async fn write(&self, name: &str, bytes: &[u8]) -> Come<i64> {
        let partitions =
            [produce::RequestPartition { index: 0, records: Some(Records::Here(bytes)) }];
        let topics = [produce::RequestTopic {
            name,
            partitions: (&partitions).into(),
            ..Default::default()
        }];
        let message = produce::ProduceRequest {
            acks: -1,
            timeout_ms: 1_000,
            topics: (&topics).into(),
            ..Default::default()
        };
        let answer = self.call(&message, 11).await?;
        let response: produce::ProduceResponse<'_> = answer.read()?;
        let part =
            response.topics.first().and_then(|it| it.partitions.first()).expect("it was asked");
        check("Produce", part.error_code).map(|()| part.base_offset)
    }

    pub async fn offset_at(&self, name: &str, timestamp: i64) -> Come<i64> {
        let partitions = [list_offsets::RequestPartition { timestamp, ..Default::default() }];
        let topics = [list_offsets::RequestTopic { name, partitions: (&partitions).into() }];
        let message = list_offsets::ListOffsetsRequest {
            replica_id: -1,
            topics: (&topics).into(),
            ..Default::default()
        };
        let answer = self.call(&message, 9).await?;
        let response: list_offsets::ListOffsetsResponse<'_> = answer.read()?;
        let part =
            response.topics.first().and_then(|it| it.partitions.first()).expect("it was asked");
        check("ListOffsets", part.error_code).map(|()| part.offset)
    }

    /// Reads committed records from an offset that the log has.
    pub async fn read_from(
        &self,
        topic: &str,
        fetch_offset: i64,
        partition_max_bytes: i32,
    ) -> Come<Fetched> {
        let partitions =
            [fetch::RequestPartition { fetch_offset, partition_max_bytes, ..Default::default() }];
        let topics =
            [fetch::RequestTopic { topic, partitions: (&partitions).into(), ..Default::default() }];
        let topics = (&topics).into();
        let message = fetch::FetchRequest {
            topics,
            max_wait_ms: 200,
            min_bytes: 1,
            isolation_level: 1,
            ..Default::default()
        };
        let answer = self.call(&message, 12).await?;
        let response: fetch::FetchResponse<'_> = answer.read()?;
        let part =
            response.topics.first().and_then(|it| it.partitions.first()).expect("it was asked");
        if part.error_code == ErrorCode::OffsetOutOfRange {
            return wrong(Invariant::SameAnswer, format!("{topic} lacks offset {fetch_offset}"));
        }
        check("Fetch", part.outcome())?;
        let bytes = part.records.map_or(&[][..], |it| it.bytes()).to_vec();
        if !batches(&bytes).all(|it| it.is_ok_and(|it| it.verify_crc())) {
            return wrong(
                Invariant::SameAnswer,
                format!("{topic} is damaged from offset {fetch_offset} on"),
            );
        }
        if bytes.len() > partition_max_bytes as usize && batches(&bytes).count() > 1 {
            return wrong(
                Invariant::FetchIsBounded,
                format!("{} bytes for {partition_max_bytes}", bytes.len()),
            );
        }
        let aborted = part.aborted_transactions.iter().flat_map(|all| Vec::from_iter(all.iter()));
        let aborted = aborted.map(|it| (it.first_offset, it.producer_id)).collect();
        Ok(Fetched { bytes, aborted, stable: part.last_stable_offset })
    }

    /// All committed records from an offset on.
    pub async fn read_all(&self, topic: &str, mut from: i64) -> Come<Fetched> {
        let mut all = Fetched::default();
        loop {
            let Fetched { bytes, aborted, stable } = self.read_from(topic, from, 1 << 20).await?;
            if from >= stable {
                all.aborted.sort_unstable();
                all.aborted.dedup();
                return Ok(Fetched { stable, ..all });
            }
            let Some(last) = batches(&bytes).last() else {
                return gone(format!("{topic} is slow"));
            };
            from = last.expect("it was checked").next_offset().to_wire();
            all.bytes.extend(bytes);
            all.aborted.extend(aborted);
        }
    }

    async fn delete_before(&self, name: &str, offset: i64) -> Come {
        let partitions = [delete_records::RequestPartition { partition_index: 0, offset }];
        let topics = [delete_records::RequestTopic { name, partitions: (&partitions).into() }];
        let message =
            delete_records::DeleteRecordsRequest { topics: (&topics).into(), timeout_ms: 1_000 };
        let answer = self.call(&message, 2).await?;
        let response: delete_records::DeleteRecordsResponse<'_> = answer.read()?;
        match response
            .topics
            .first()
            .and_then(|it| it.partitions.first())
            .expect("it was asked")
            .error_code
        {
            // A new leader may not know yet that the offset is committed.
            ErrorCode::OffsetOutOfRange => gone("nothing was deleted"),
            error => check("DeleteRecords", error),
        }
    }
}

impl ClusterClient {
    /// Takes steps with the leader of a topic until `calm` is raised, and again while `encore` is 1.
    async fn steps(
        &self,
        topic: &str,
        [calm, encore]: &[Watch; 2],
        mut step: impl AsyncFnMut(&Line) -> Come,
    ) -> Kept {
        let epoch = std::cell::Cell::new(-1);
        for (watch, value) in [(calm, 0), (encore, 1)] {
            _ = watch.reach(value).await;
            let rounds = async || {
                let line = self.to_leader_since(topic, &epoch).await?;
                for _ in (0..20).take_while(|_| watch.value() == value) {
                    step(&line).await?;
                    self.client.sleep(Duration::from_millis(self.client.random.below(60))).await;
                }
                if watch.value() == value { gone("it asks for the leader again") } else { Ok(()) }
            };
            self.insist(rounds).await?;
        }
        Ok(())
    }

    /// The client of [`KEPT`].
    pub async fn keep(&self, phases: &[Watch; 2]) -> Kept {
        let identify = async || {
            let answer = self.any().await?.call(&InitProducerIdRequest::default(), 4).await?;
            let response: InitProducerIdResponse = answer.read()?;
            check("InitProducerId", response.error_code).map(|()| ProducerId(response.producer_id))
        };
        let (id, epoch) = (self.insist(identify).await?, ProducerEpoch(0));
        let first = batch(0, Some(Producer { id, epoch, base_sequence: Sequence::from_wire(0) }));
        // The offset of each number that was acknowledged. Each attempt has a new one, and so a later time.
        let (mut acked, mut number, random) = (Vec::<(i64, i64)>::new(), 0, &self.client.random);
        let step = async |line: &Line| {
            let known =
                (!acked.is_empty()).then(|| acked[random.below(acked.len() as u64) as usize]);
            let (what, found, expected) = match (known, random.below(8)) {
                (None, _) => {
                    return line.write(KEPT, &first).await.map(|offset| acked.push((0, offset)));
                }
                (_, 0..4) => {
                    number += 1;
                    return line
                        .write(KEPT, &batch(number, None))
                        .await
                        .map(|offset| acked.push((number, offset)));
                }
                (_, 4) => ("the first batch", line.write(KEPT, &first).await?, acked[0].1),
                (Some((number, offset)), 5) => {
                    ("a time", line.offset_at(KEPT, FIRST_MS + number).await?, offset)
                }
                (Some((number, offset)), _) => {
                    let bytes =
                        line.read_from(KEPT, offset, random.between(1, 400) as i32).await?.bytes;
                    let Some(Ok(batch)) = batches(&bytes).next() else { return Ok(()) };
                    ("a record", batch.max_timestamp().0 - FIRST_MS, number)
                }
            };
            match found == expected {
                true => Ok(()),
                false => {
                    wrong(Invariant::SameAnswer, format!("{what} gives {found}, not {expected}"))
                }
            }
        };
        self.steps(KEPT, phases, step).await
    }

    /// The client of [`AGED`].
    pub async fn age(&self, phases: &[Watch; 2]) -> Kept {
        let (bytes, random) = (batch(0, None), &self.client.random);
        // No log has ever been longer than `longest`, and none is longer than `sent` now.
        let (mut acked, mut sent, mut longest, mut asked, mut deleted) = (0, 0, 0, 0, 0);
        let step = async |line: &Line| {
            sent += 1;
            longest = sent.max(longest);
            acked = line.write(AGED, &bytes).await? + 1;
            sent = acked;
            longest = sent.max(longest);
            let start = line.offset_at(AGED, list_offsets::EARLIEST).await?;
            if start < deleted {
                return wrong(
                    Invariant::DeletedStaysDeleted,
                    format!("{AGED} starts at {start}, not at {deleted}"),
                );
            }
            if start > asked && (longest - start) * (bytes.len() as i64) < RETAINED_BYTES {
                return wrong(
                    Invariant::CountedOnce,
                    format!("{AGED} has only the offsets {start} to {longest}"),
                );
            }
            if random.chance(1, 20) {
                let to = start + random.below((acked - start).max(0) as u64 + 1) as i64;
                asked = to.max(asked);
                line.delete_before(AGED, to).await?;
                deleted = to;
            }
            Ok(())
        };
        self.steps(AGED, phases, step).await
    }
}
