//! An idempotent producer for one topic (KIP-98). It has one batch per partition in flight, with acks=all.

use std::collections::BTreeMap;

use engine::batch::{self, BatchBuilder, Codec, NewRecord, Sequence};
use engine::ids::{ProducerEpoch, ProducerId};
use wire::init_producer_id::InitProducerIdRequest;
use wire::produce::{ProduceRequest, RequestPartition, RequestTopic};
use wire::{ErrorCode, Records};

use super::{
    Admin, Each, Error, Result, To, Topic, TopicPartition, all, check, check_leader, nest,
};

/// Most bytes that wait for a flush, unless they are one record.
const WAITING_BYTES_MAX: usize = 512 << 10;

/// The producer. After an error it can only be dropped.
#[derive(Debug)]
pub struct Producer {
    admin: Admin,
    topic: String,
    codec: Codec,
    identity: batch::Producer,
    /// The next sequence of each partition.
    sequences: Vec<Sequence>,
    /// The partitions that had a leader. The first gets the records without a key (KIP-480).
    sticky: Vec<i32>,
    waiting: BTreeMap<i32, BatchBuilder>,
    waiting_bytes: usize,
    batch_bytes_max: usize,
    last_batch: Option<(i32, i64)>,
    /// How many records the cluster has acknowledged.
    pub acknowledged: u64,
}

impl Producer {
    /// Asks for a producer id. A batch of several records stays within `batch_bytes_max`.
    pub fn new(
        mut admin: Admin,
        topic: &Topic,
        codec: Codec,
        batch_bytes_max: usize,
    ) -> Result<Producer> {
        let identity = admin.call(To::Any, &InitProducerIdRequest::default(), |it| {
            check(it.error_code, None)?;
            let (id, epoch) = (ProducerId(it.producer_id), ProducerEpoch(it.producer_epoch));
            Ok(batch::Producer { id, epoch, base_sequence: None })
        })?;
        let mut sticky = Vec::from_iter(
            topic.partitions.iter().filter_map(|it| it.leader.and(Some(it.partition))),
        );
        if sticky.is_empty() {
            sticky.push(0);
        }
        let first = identity.id.0 as usize % sticky.len();
        sticky.rotate_left(first);
        let (topic, sequences) =
            (topic.name.clone(), vec![Sequence::ZERO; topic.partitions.len().max(1)]);
        let (waiting, waiting_bytes, acknowledged) = Default::default();
        Ok(Producer {
            admin,
            topic,
            codec,
            identity,
            sequences,
            sticky,
            waiting,
            waiting_bytes,
            batch_bytes_max,
            last_batch: None,
            acknowledged,
        })
    }

    /// Adds a record for `partition`, or for the one that Java's producer would choose. It may flush first.
    pub fn send(&mut self, partition: Option<i32>, record: &NewRecord<'_>) -> Result<()> {
        // No varint is longer than 10 bytes.
        let len = |bytes: Option<&[u8]>| 10 + bytes.map_or(0, <[u8]>::len);
        let headers: usize = record.headers.iter().map(|it| it.0.len() + len(it.1)).sum();
        let bytes = 20 + len(record.key) + len(record.value) + headers;
        let by_key = |key| partition_of_key(key, self.sequences.len());
        let chosen = partition.or(record.key.map(by_key));
        let open =
            self.waiting.get(&chosen.unwrap_or(self.sticky[0])).map_or(0, BatchBuilder::size);
        if open + bytes > self.batch_bytes_max || self.waiting_bytes + bytes > WAITING_BYTES_MAX {
            self.flush()?;
        }
        let partition = chosen.unwrap_or(self.sticky[0]);
        let sequence =
            self.sequences.get_mut(partition as usize).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let producer = batch::Producer { base_sequence: Some(*sequence), ..self.identity };
        let new = || BatchBuilder::new(u32::MAX).codec(self.codec).producer(producer);
        self.waiting
            .entry(partition)
            .or_insert_with(new)
            .push(record)
            .map_err(|_| ErrorCode::MessageTooLarge)?;
        *sequence = sequence.plus(1);
        self.waiting_bytes += bytes;
        Ok(())
    }

    /// The partition and base offset of the last acknowledged batch. The offset is -1 if the broker
    /// only knew the batch as a duplicate.
    pub fn last_batch(&self) -> Option<(i32, i64)> {
        self.last_batch
    }

    /// Sends all that waits, and repeats the same bytes until they are acknowledged or the timeout ends.
    pub fn flush(&mut self) -> Result<()> {
        let mut batches = BTreeMap::new();
        for (partition, batch) in std::mem::take(&mut self.waiting) {
            let bytes = batch.build().map_err(|error| Error::Invalid(error.to_string()))?;
            batches
                .insert(TopicPartition::new(&self.topic, partition), (bytes, batch.record_count()));
        }
        self.sticky.rotate_left(usize::from(!batches.is_empty()));
        self.waiting_bytes = 0;
        self.admin.retry(|admin| {
            let each = admin.produce(&batches).map_err(|error| match error {
                // The only broker may be restarting.
                Error::NoBroker(why) => Error::Unreached(why),
                other => other,
            })?;
            let done = each.iter().filter(|it| it.1.is_ok()).filter_map(|it| batches.remove(it.0));
            self.acknowledged += done.map(|(_, records)| u64::from(records)).sum::<u64>();
            let last = all(each)?.pop_last().map(|(id, offset)| (id.partition, offset));
            self.last_batch = last.or(self.last_batch);
            Ok(())
        })
    }
}

impl Admin {
    fn produce(
        &mut self,
        batches: &BTreeMap<TopicPartition, (Vec<u8>, u32)>,
    ) -> Result<Each<TopicPartition, i64>> {
        self.scatter(batches.keys().cloned(), Admin::leaders_of, |admin, to, share| {
            let partitions = share.iter().map(|id| {
                (
                    id,
                    RequestPartition {
                        index: id.partition,
                        records: Some(Records::Here(&batches[id].0)),
                    },
                )
            });
            let topics = nest(partitions, |name, partitions| RequestTopic {
                name,
                partitions,
                ..Default::default()
            });
            let request = ProduceRequest {
                transactional_id: None,
                acks: -1,
                timeout_ms: admin.timeout_ms(),
                topics,
            };
            admin.call_once(to, &request, |response| {
                let mut each = Each::new();
                for topic in &response.topics {
                    for it in &topic.partitions {
                        let outcome = match it.error_code {
                            ErrorCode::DuplicateSequenceNumber => Ok(()),
                            code => check_leader(code, it.error_message.as_deref()),
                        };
                        let outcome = outcome.map(|()| it.base_offset);
                        each.insert(TopicPartition::new(&topic.name, it.index), outcome);
                    }
                }
                Ok(each)
            })
        })
    }
}

/// The partition that Kafka's Java producer chooses for a key.
#[doc(hidden)]
pub fn partition_of_key(key: &[u8], partitions: usize) -> i32 {
    ((murmur2::murmur2(key, murmur2::KAFKA_SEED) & 0x7fff_ffff) as usize % partitions) as i32
}
