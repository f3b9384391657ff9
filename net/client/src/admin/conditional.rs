//! Appends a batch to `_schemas` only at the offset that its writer expects. Only Ringbolt serves that.

use engine::batch::{self, BatchBuilder, NewRecord, Stamp};
use engine::ids::{LeaderEpoch, Offset};
use wire::produce::{ACKS_ALL_AT_OFFSET, ProduceRequest, RequestPartition, RequestTopic};
use wire::{ErrorCode, Records};

use super::{Admin, Error, Result, TopicPartition, check_leader, only};

impl Admin {
    /// Makes one attempt. If the log does not end at `offset`, nothing is written, and the error is OFFSET_OUT_OF_RANGE.
    /// After a retriable error the batch may still be committed, but only at that offset.
    pub fn append_at(
        &mut self,
        id: &TopicPartition,
        offset: i64,
        records: &[NewRecord<'_>],
    ) -> Result<()> {
        let mut builder = BatchBuilder::new(u32::MAX);
        for record in records {
            builder.push(record).map_err(|_| ErrorCode::MessageTooLarge)?;
        }
        let mut bytes = builder.build().map_err(|error| Error::Invalid(error.to_string()))?;
        let leader_epoch = LeaderEpoch(offset as i32);
        batch::stamp(&mut bytes, Stamp { base_offset: Offset::new(0), leader_epoch });
        let partition =
            RequestPartition { index: id.partition, records: Some(Records::Here(&bytes)) };
        let partitions = vec![partition].into();
        let request = ProduceRequest {
            transactional_id: None,
            acks: ACKS_ALL_AT_OFFSET,
            timeout_ms: self.timeout_ms(),
            topics: vec![RequestTopic { name: &id.topic, partitions, ..Default::default() }].into(),
        };
        let leader = only(self.leaders_of(std::slice::from_ref(id))?)?;
        let outcome = self.call_once(leader, &request, |response| {
            let topic = response.topics.iter().next().ok_or_else(Error::left_out)?;
            let partition = topic.partitions.iter().next().ok_or_else(Error::left_out)?;
            check_leader(partition.error_code, partition.error_message.as_deref())
        });
        if outcome.as_ref().is_err_and(Error::is_retriable) {
            self.back_off();
        }
        outcome
    }
}
