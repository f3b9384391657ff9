//! One client piles up work. The broker bounds the pile, and the work of others passes it.

use std::time::Duration;

use engine::batch::{BatchBuilder, NewRecord, Producer, Sequence};
use engine::ids::{ProducerEpoch, ProducerId};
use engine::time::Timestamp;
use futures_lite::future;
use net::wire::delete_records::{self, DeleteRecordsRequest};
use net::wire::list_offsets::{self, ListOffsetsRequest, ListOffsetsResponse};
use net::wire::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse,
};
use net::wire::produce::{self, ProduceRequest, ProduceResponse};
use net::wire::{ErrorCode, Records};

use crate::broker::{Broker, Client, Connection};
use crate::consumer_groups::find;
use crate::costly::{create, create_named};
use crate::late::log_in;
use crate::owners::shared_on;
use crate::sim_cluster::identities::INTRUDER;

/// Appends so many records to each of the first `partitions` of a topic.
async fn write(on: &Connection, name: &str, partitions: i32, count: usize, timestamp: Timestamp) {
    let mut builder = BatchBuilder::new(1 << 20);
    let record = NewRecord { timestamp, value: Some(b"v"), ..Default::default() };
    (0..count).for_each(|_| builder.push(&record).expect("room"));
    send(on, name, partitions, &builder.build().expect("uncompressed")).await;
}

/// The same for a batch. Returns its offset in the first partition, or -1.
async fn send(on: &Connection, name: &str, partitions: i32, batch: &[u8]) -> i64 {
    let of = |index| produce::RequestPartition { index, records: Some(Records::Here(batch)) };
    let partitions = (0..partitions).map(of).collect();
    let topics = vec![produce::RequestTopic { name, partitions, ..Default::default() }].into();
    let request = ProduceRequest { acks: -1, timeout_ms: 60_000, topics, ..Default::default() };
    let answer = on.call(&request, 9).await;
    let response: ProduceResponse<'_> = answer.read();
    response.topics.first().and_then(|topic| topic.partitions.first()).expect("one").base_offset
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
        write(&on, "t", 1, 300, Timestamp(1)).await;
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

#[test]
fn the_retention_of_one_client_s_logs_does_not_delay_that_of_others() {
    shared_on(1, &[("log.retention.check.interval.ms", "100")]).client(async |client| {
        let (many, few) = (log_in(&client, INTRUDER).await, log_in(&client, "sure").await);
        create_named(&many, "many", 600, &[]).await;
        create_named(&few, "few", 1, &[]).await;
        write(&many, "many", 600, 1, Timestamp(1)).await;
        for end in 1..=4 {
            write(&few, "few", 1, 1, Timestamp(1)).await;
            let begun = client.now();
            while start_of(&few, "few").await < end {
                assert!(client.now().since(begun) < Duration::from_millis(500), "round {end}");
                client.sleep(Duration::from_millis(20)).await;
            }
        }
    });
}

#[test]
fn at_most_128_requests_wait_for_their_client_s_debt() {
    Broker::start(1, 1, &[("offsets.topic.num.partitions", "1")]).client(async |client| {
        let on = client.connect().await;
        create(&on, 32, &[]).await;
        find(&client, &on).await;
        let (crowd, long) = (connect(&client, 200).await, "g".repeat(32_000));
        let commit = |group_id, count| {
            let of = |partition_index| OffsetCommitRequestPartition {
                partition_index,
                ..Default::default()
            };
            let partitions = (0..count).map(of).collect();
            let topics =
                vec![OffsetCommitRequestTopic { name: "t", partitions, ..Default::default() }];
            OffsetCommitRequest { group_id, topics: topics.into(), ..Default::default() }
        };
        // Each writes almost 1 MiB, so the last one leaves a debt of a quarter of a second.
        for _ in 0..150 {
            on.call(&commit(&long, 32), 8).await;
        }
        for one in &crowd {
            one.send(&commit("short", 1), 8).await;
        }
        let mut codes = Vec::new();
        for one in &crowd {
            let late = async {
                client.sleep(Duration::from_secs(10)).await;
                None
            };
            let answer = future::or(one.receive(8), late).await.expect("an answer");
            let response: OffsetCommitResponse<'_> = answer.read();
            let first = response.topics.first().and_then(|topic| topic.partitions.first());
            codes.push(first.expect("one").error_code);
        }
        let count = |code| codes.iter().filter(|it| **it == code).count();
        assert_eq!([ErrorCode::None, ErrorCode::CoordinatorLoadInProgress].map(count), [128, 72]);
    });
}

/// One record of an idempotent producer.
fn batch_of(id: i64, sequence: i32) -> Vec<u8> {
    let base_sequence = Sequence::from_wire(sequence);
    let producer = Producer { id: ProducerId(id), epoch: ProducerEpoch(0), base_sequence };
    let mut builder = BatchBuilder::new(1_000).producer(producer);
    builder.push(&NewRecord { timestamp: Timestamp::NONE, ..Default::default() }).expect("room");
    builder.build().expect("uncompressed")
}

#[test]
fn a_flood_of_producers_costs_other_topics_none_of_theirs() {
    shared_on(1, &[("shard.producers.max", "900")]).client(async |client| {
        let (many, few) = (log_in(&client, INTRUDER).await, log_in(&client, "sure").await);
        create_named(&many, "many", 10, &[]).await;
        create_named(&few, "few", 1, &[]).await;
        assert_eq!(send(&few, "few", 1, &batch_of(1, 0)).await, 0);
        client.sleep(Duration::from_secs(70)).await;
        for id in 2..100 {
            send(&many, "many", 10, &batch_of(id, 0)).await;
        }
        client.sleep(Duration::from_secs(5)).await;
        assert_eq!(send(&few, "few", 1, &batch_of(1, 0)).await, 0, "a retry is no second record");
        assert_eq!(
            send(&many, "many", 1, &batch_of(100, 0)).await,
            -1,
            "the flood has had its share"
        );
        client.sleep(Duration::from_secs(120)).await;
        assert!(
            send(&many, "many", 1, &batch_of(100, 0)).await > 0,
            "its idle producers are evicted"
        );
    });
}

#[test]
fn a_small_client_makes_room_for_itself_beside_a_large_one_that_stays_busy() {
    shared_on(1, &[("shard.producers.max", "900")]).client(async |client| {
        let (many, few) = (log_in(&client, INTRUDER).await, log_in(&client, "sure").await);
        create_named(&many, "many", 10, &[]).await;
        create_named(&few, "few", 1, &[]).await;
        let mut taken = [0; 4];
        for (round, taken) in (0..).zip(&mut taken) {
            for id in 0..60 {
                assert!(send(&many, "many", 10, &batch_of(id, round)).await >= 0);
            }
            // A refusal brings the next count forward.
            for id in (0..200).map(|id| 1_000 * i64::from(round + 1) + id) {
                *taken += usize::from(send(&few, "few", 1, &batch_of(id, 0)).await >= 0);
                client.sleep(Duration::from_millis(20)).await;
            }
            client.sleep(Duration::from_secs(35)).await;
        }
        assert!(taken[0] == 100 && taken[2] + taken[3] > 50, "{taken:?}");
    });
}
