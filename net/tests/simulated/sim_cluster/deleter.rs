//! A client that writes to a topic of its own and deletes what it wrote, while things go wrong.

use std::cell::Cell;
use std::time::Duration;

use engine::ids::PartitionIndex;
use wire::delete_records::{DeleteRecordsRequest, DeleteRecordsResponse};
use wire::list_offsets::{ListOffsetsRequest, ListOffsetsResponse};
use wire::{ErrorCode, delete_records, list_offsets};

use super::line::{Come, gone};
use super::operator::{Operator, PARTITIONS, TOPIC};
use super::oracle::{Broken, Invariant};
use super::world::World;

impl World {
    /// Deletes and checks, until it is dropped. It has connections of its own.
    pub async fn delete_records(&self) {
        let Some(deleter) = &self.deleter else { return std::future::pending().await };
        let deleted = [const { Cell::new(0) }; PARTITIONS as usize];
        for index in (0..PARTITIONS).cycle() {
            self.sim.sleep(Duration::from_millis(deleter.random.below(20))).await;
            if let Err(stop) = self.delete_once(deleter, index, &deleted[index as usize]).await {
                deleter.again(&stop).await;
            }
        }
    }

    async fn delete_once(&self, deleter: &Operator, index: i32, deleted: &Cell<i64>) -> Come {
        let image = self.image();
        let state = image.topic(TOPIC).and_then(|topic| topic.partition(PartitionIndex(index)));
        let Some(leader) = state.and_then(|state| state.leader) else { return Ok(()) };
        let line = deleter.member.line(leader.0).await?;

        let (partition_index, timestamp) = (index, list_offsets::EARLIEST);
        let partitions =
            [list_offsets::RequestPartition { partition_index, timestamp, ..Default::default() }];
        let topics = [list_offsets::RequestTopic { name: TOPIC, partitions: (&partitions).into() }];
        let request =
            ListOffsetsRequest { replica_id: -1, topics: (&topics).into(), ..Default::default() };
        let answer = line.call(&request, 7).await?;
        let response: ListOffsetsResponse<'_> = answer.read()?;
        let part = response.topics.first().and_then(|topic| topic.partitions.first());
        let Some(start) = part.filter(|part| part.error_code == ErrorCode::None) else {
            return gone("no log start".to_owned());
        };
        if start.offset < deleted.get() {
            let (start, deleted) = (start.offset, deleted.get());
            let how = format!("{TOPIC}-{index} starts at {start} on {leader}, not at {deleted}");
            return Err(Broken(Invariant::DeletedStaysDeleted, how).into());
        }

        deleter.produce(leader.0, index).await?;
        let offset = delete_records::HIGH_WATERMARK;
        let partitions = [delete_records::RequestPartition { partition_index, offset }];
        let topics =
            [delete_records::RequestTopic { name: TOPIC, partitions: (&partitions).into() }];
        let request = DeleteRecordsRequest { topics: (&topics).into(), timeout_ms: 1_000 };
        let answer = line.call(&request, 2).await?;
        let response: DeleteRecordsResponse<'_> = answer.read()?;
        let part = response.topics.first().and_then(|topic| topic.partitions.first());
        let Some(done) = part.filter(|part| part.error_code == ErrorCode::None) else {
            return gone("nothing was deleted".to_owned());
        };
        deleted.set(done.low_watermark);
        self.deletions.update(|count| count + 1);
        Ok(())
    }
}
