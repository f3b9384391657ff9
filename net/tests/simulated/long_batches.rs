//! Batches that take a shard longer than a turn, among others of the same connection, on seeds.

use engine::batch::{BatchBuilder, IN_TURN_RECORDS_MAX, NewRecord};
use engine::time::Timestamp;
use wire::create_topics::{CreateTopicsRequest, RequestTopic as NewTopic};
use wire::produce::{ProduceRequest, ProduceResponse, RequestPartition, RequestTopic};
use wire::{ErrorCode, Records, decode_response, encode_request};

use crate::broker::Broker;

/// Partitions; the shards share them.
const PARTITIONS: i32 = 4;
const VERSION: i16 = 9;

fn batch(records: u32) -> Vec<u8> {
    let mut builder = BatchBuilder::new(1 << 20);
    let record = NewRecord { timestamp: Timestamp(1), ..Default::default() };
    (0..records).for_each(|_| builder.push(&record).expect("it has room"));
    builder.build().expect("it is a batch")
}

pub fn produce(index: i32, batch: &[u8]) -> Vec<u8> {
    let partitions = [RequestPartition { index, records: Some(Records::Here(batch)) }];
    let topics =
        [RequestTopic { name: "t", partitions: (&partitions).into(), ..Default::default() }];
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 30_000,
        topics: (&topics).into(),
        ..Default::default()
    };
    encode_request(&request, VERSION, 7, Some("test")).into_bytes()
}

/// Where a batch was appended.
pub fn base_of(answer: &[u8]) -> i64 {
    let (_, response): (_, ProduceResponse<'_>) = decode_response(answer, VERSION).expect("one");
    let partition = response.topics.first().and_then(|topic| topic.partitions.first());
    let partition = partition.expect("one was asked");
    assert_eq!(partition.error_code, ErrorCode::None, "{:?}", partition.error_message);
    partition.base_offset
}

#[test]
fn what_follows_them_on_the_connection_keeps_its_order() {
    let (long, short) = (batch(IN_TURN_RECORDS_MAX + 1), batch(1));
    for seed in 0..20 {
        Broker::start(seed, 3, &[]).client(async |client| {
            let on = client.connect().await;
            let topic = NewTopic {
                name: "t",
                num_partitions: PARTITIONS,
                replication_factor: 1,
                ..Default::default()
            };
            let topics = [topic];
            let request = CreateTopicsRequest {
                topics: (&topics).into(),
                timeout_ms: 10_000,
                ..Default::default()
            };
            on.call(&request, 7).await;

            // All at once: to each partition in turn a long one, then short ones.
            let rounds = [&long, &short, &short, &long, &short];
            let all = rounds.iter().flat_map(|batch| (0..PARTITIONS).map(|at| produce(at, batch)));
            let all: Vec<u8> = all.flatten().collect();
            let mut first = Some(on.exchange(&all).await.expect("an answer"));
            let mut expected = 0;
            for batch in rounds {
                for _ in 0..PARTITIONS {
                    let answer = match first.take() {
                        Some(answer) => answer,
                        None => on.exchange(&[]).await.expect("an answer"),
                    };
                    assert_eq!(base_of(&answer), expected, "seed {seed}");
                }
                expected +=
                    if batch.len() == long.len() { i64::from(IN_TURN_RECORDS_MAX) + 1 } else { 1 };
            }
        });
    }
}
