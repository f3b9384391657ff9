//! One client piles up work. The broker bounds the pile, and the work of others passes it.

use std::time::Duration;

use engine::batch::{BatchBuilder, NewRecord};
use engine::time::Timestamp;
use wire::delete_records::DeleteRecordsRequest;
use wire::list_offsets::{ListOffsetsRequest, ListOffsetsResponse};
use wire::{delete_records, list_offsets};

use crate::broker::{Broker, Client, Connection};
use crate::costly::create;
use crate::long_batches::produce;

/// Appends so many records to the first partition of "t".
async fn write(on: &Connection, count: usize) {
    let mut builder = BatchBuilder::new(1 << 20);
    let record = NewRecord { timestamp: Timestamp(1), value: Some(b"v"), ..Default::default() };
    (0..count).for_each(|_| builder.push(&record).expect("room"));
    on.exchange(&produce(0, &builder.build().expect("uncompressed"))).await;
}

/// The log start offset of a topic's first partition.
async fn start_of(on: &Connection, name: &str) -> i64 {
    let partitions = vec![list_offsets::RequestPartition { timestamp: -2, ..Default::default() }];
    let topics = vec![list_offsets::RequestTopic { name, partitions: partitions.into() }].into();
    let answer = on.call(&ListOffsetsRequest { topics, ..Default::default() }, 2).await;
    let response: ListOffsetsResponse<'_> = answer.read();
    response.topics.first().and_then(|topic| topic.partitions.first()).expect("one").offset
}

async fn connect(client: &Client, count: usize) -> Vec<Connection> {
    let mut all = Vec::new();
    while all.len() < count {
        all.push(client.connect().await);
    }
    all
}

#[test]
fn deletions_wait_in_their_client_s_queue_and_leave_with_it() {
    let broker = Broker::start(1, 1, &[]);
    broker.client(async |client| {
        let on = client.connect().await;
        create(&on, 1, &[]).await;
        write(&on, 300).await;
        let crowd = connect(&client, 300).await;
        broker.hang_disk(true);
        for (one, offset) in crowd.iter().zip(1..) {
            let partitions = vec![delete_records::RequestPartition { partition_index: 0, offset }];
            let topics =
                vec![delete_records::RequestTopic { name: "t", partitions: partitions.into() }];
            one.send(&DeleteRecordsRequest { topics: topics.into(), timeout_ms: 0 }, 2).await;
            client.sleep(Duration::from_millis(20)).await;
        }
        drop(crowd);
        client.sleep(Duration::from_secs(2)).await;
        broker.hang_disk(false);
        client.sleep(Duration::from_secs(10)).await;
        assert_eq!(start_of(&on, "t").await, 2);
    });
}
