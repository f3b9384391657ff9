//! The journal lingers over records that nobody waits for. A client that asks for them does not notice.

use std::time::Duration;

use engine::batch::{BatchBuilder, NewRecord};
use engine::time::Timestamp;
use wire::delete_records::{DeleteRecordsRequest, DeleteRecordsResponse};
use wire::list_offsets::{ListOffsetsRequest, ListOffsetsResponse};
use wire::produce::ProduceRequest;
use wire::{ErrorCode, Records, delete_records, list_offsets, produce};

use crate::broker::{Broker, Connection};
use crate::costly::create;

const PARTITIONS: i32 = 40;

/// Appends one record to each partition of "t" with acks=1.
async fn write(on: &Connection) {
    let mut builder = BatchBuilder::new(1 << 10);
    let record = NewRecord { timestamp: Timestamp(1), value: Some(b"v"), ..Default::default() };
    builder.push(&record).unwrap();
    let batch = builder.build().unwrap();
    let part = |index| produce::RequestPartition { index, records: Some(Records::Here(&batch)) };
    let partitions = Vec::from_iter((0..PARTITIONS).map(part)).into();
    let topics = vec![produce::RequestTopic { name: "t", partitions, ..Default::default() }].into();
    on.call(&ProduceRequest { acks: 1, timeout_ms: 30_000, topics, ..Default::default() }, 7).await;
}

async fn ends(on: &Connection) -> Vec<i64> {
    let part = |partition_index| list_offsets::RequestPartition {
        partition_index,
        timestamp: -1,
        ..Default::default()
    };
    let partitions = Vec::from_iter((0..PARTITIONS).map(part)).into();
    let topics = vec![list_offsets::RequestTopic { name: "t", partitions }].into();
    let answer = on.call(&ListOffsetsRequest { topics, ..Default::default() }, 2).await;
    let response: ListOffsetsResponse<'_> = answer.read();
    response.topics.first().unwrap().partitions.iter().map(|it| it.offset).collect()
}

#[test]
fn offsets_and_deletions_see_a_record_that_the_leader_has_just_acknowledged() {
    for (seed, shards) in [(1, 1), (2, 3)] {
        Broker::start(seed, shards, &[]).client(async |client| {
            let on = client.connect().await;
            create(&on, PARTITIONS, &[]).await;
            write(&on).await;
            client.sleep(Duration::from_secs(1)).await;
            for end in 2..10 {
                write(&on).await;
                assert_eq!(ends(&on).await, [end; PARTITIONS as usize]);
            }
            write(&on).await;
            let partitions =
                vec![delete_records::RequestPartition { partition_index: 0, offset: 10 }];
            let topics =
                vec![delete_records::RequestTopic { name: "t", partitions: partitions.into() }];
            let request = DeleteRecordsRequest { topics: topics.into(), timeout_ms: 5_000 };
            let answer = on.call(&request, 2).await;
            let response: DeleteRecordsResponse<'_> = answer.read();
            let deleted = response.topics.first().unwrap().partitions.first().unwrap();
            assert_eq!((deleted.error_code, deleted.low_watermark), (ErrorCode::None, 10));
        });
    }
}

#[test]
fn a_hung_disk_delays_the_offsets_of_many_partitions_only_once() {
    let mut unsynced_runs = 0;
    for seed in 0..8 {
        let broker = Broker::start(seed, 1, &[]);
        broker.client(async |client| {
            let on = client.connect().await;
            create(&on, PARTITIONS, &[]).await;
            write(&on).await;
            client.sleep(Duration::from_secs(1)).await;
            let sent = client.now();
            write(&on).await;
            // A response that takes as long as the journal lingers comes after the sync.
            let is_synced = client.now().since(sent) >= Duration::from_millis(10);
            unsynced_runs += usize::from(!is_synced);
            broker.hang_disk(true);
            let (asked, end) = (client.now(), 1 + i64::from(is_synced));
            assert_eq!(ends(&on).await, [end; PARTITIONS as usize], "only synced records count");
            assert!(client.now().since(asked) < Duration::from_millis(100));
        });
    }
    assert!(unsynced_runs >= 4, "{unsynced_runs}");
}
