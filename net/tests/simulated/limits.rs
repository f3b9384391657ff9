//! A tenant that is alone can use all of a limit, no limit weakens a guarantee, and a limit that acts says so.

use std::time::Duration;

use engine::batch::{BatchBuilder, NewRecord, Producer, Sequence};
use engine::env::sim::End;
use engine::ids::{ProducerEpoch, ProducerId};
use engine::time::Timestamp;
use futures_lite::future;
use wire::describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use wire::offset_commit::{OffsetCommitRequest, OffsetCommitRequestTopic, OffsetCommitResponse};
use wire::produce::{ProduceRequest, ProduceResponse};
use wire::{ErrorCode, Records, produce};

use crate::broker::{Broker, Client, Connection};
use crate::consumer_groups::find;
use crate::costly::create;
use crate::each_seed;
use crate::long_batches::{base_of, produce};

const SECOND: Duration = Duration::from_secs(1);

/// Writes one record of an idempotent producer. Returns its offset, or the error and its message.
async fn write(on: &Connection, index: i32, id: i64, sequence: i32) -> Result<i64, String> {
    let base_sequence = Sequence::from_wire(sequence);
    let producer = Producer { id: ProducerId(id), epoch: ProducerEpoch(0), base_sequence };
    let mut builder = BatchBuilder::new(1_000).producer(producer);
    builder.push(&NewRecord { timestamp: Timestamp::NONE, ..Default::default() }).expect("room");
    let batch = builder.build().expect("uncompressed");
    let partitions =
        vec![produce::RequestPartition { index, records: Some(Records::Here(&batch)) }];
    let topic =
        produce::RequestTopic { name: "t", partitions: partitions.into(), ..Default::default() };
    let topics = vec![topic].into();
    let request = ProduceRequest { acks: -1, timeout_ms: 60_000, topics, ..Default::default() };
    let answer = on.call(&request, 9).await;
    let response: ProduceResponse<'_> = answer.read();
    let one = response.topics.first().and_then(|topic| topic.partitions.first()).expect("one");
    match one.error_code {
        ErrorCode::None => Ok(one.base_offset),
        code => Err(format!("{code:?}: {}", one.error_message.unwrap_or_default())),
    }
}

/// The names of the limits that have acted lately.
async fn reached(on: &Connection) -> Vec<String> {
    let answer = on.call(&DescribeLogDirsRequest::default(), 4).await;
    let response: DescribeLogDirsResponse<'_> = answer.read();
    response.reached_limits.iter().map(|it| it.limit.into_owned()).collect()
}

#[test]
fn a_full_table_refuses_new_producers_and_forgets_none_before_it_expires() {
    let limits = [
        ("shard.producers.max", "32", "producers", 66),
        ("partition.producers.max", "64", "partition-producers", 64),
    ];
    each_seed(2, |seed| {
        let (setting, value, name, room) = limits[seed as usize % 2];
        let settings = [(setting, value), ("producer.id.expiration.ms", "600000")];
        let broker = Broker::start(seed, 2, &settings);
        broker.client(async |client| {
            let on = client.connect().await;
            create(&on, 1, &[]).await;
            for id in 0..room {
                assert_eq!(write(&on, 0, id, 0).await, Ok(id));
            }
            assert_eq!(reached(&on).await, [""; 0]);
            let refusal = write(&on, 0, 100, 0).await.expect_err("the table is full");
            assert!(
                refusal.starts_with("POLICY_VIOLATION") && refusal.contains(setting),
                "{refusal}"
            );
            assert_eq!(reached(&on).await, [name]);
            client.sleep(400 * SECOND).await;
            assert!(write(&on, 0, 101, 0).await.is_err());
        });
        broker.restart(End::Kill);
        broker.client(async |client| {
            client.sleep(SECOND).await;
            let on = client.connect().await;
            for id in 0..room {
                assert_eq!(write(&on, 0, id, 0).await, Ok(id), "a retry is no second record");
            }
            client.sleep(1_300 * SECOND).await;
            let on = client.connect().await;
            assert_eq!(write(&on, 0, 102, 0).await, Ok(room), "the others have expired");
        });
    });
}

#[test]
fn a_tenant_that_fills_the_table_of_producers_locks_no_other_out() {
    let broker = Broker::start(1, 1, &[("shard.producers.max", "128")]);
    let other = broker.other_host();
    broker.client(async |client| {
        let (many, few) = (client.connect().await, other.connect().await);
        create(&many, 2, &[]).await;
        let mut taken = 0;
        while write(&many, 0, taken, 0).await.is_ok() {
            taken += 1;
        }
        assert_eq!(taken, 132);
        assert_eq!(write(&few, 1, 1_000, 0).await, Ok(0));
        assert_eq!(write(&many, 0, 0, 1).await, Ok(taken), "a known producer goes on");
    });
}

/// Commits an offset of the topic "t".
pub async fn commit(on: &Connection, group_id: &str) -> ErrorCode {
    let partitions = vec![Default::default()].into();
    let topics =
        vec![OffsetCommitRequestTopic { name: "t", partitions, ..Default::default() }].into();
    let answer = on.call(&OffsetCommitRequest { group_id, topics, ..Default::default() }, 8).await;
    let response: OffsetCommitResponse<'_> = answer.read();
    response.topics.first().and_then(|it| it.partitions.first()).expect("one").error_code
}

/// Adds groups of 3.5 KB until one is refused, and returns their names.
pub async fn fill_coordinators(client: &Client, on: &Connection) -> Vec<String> {
    let mut names = Vec::new();
    loop {
        let name = format!("{:1000}", names.len());
        match commit(on, &name).await {
            ErrorCode::None => names.push(name),
            ErrorCode::CoordinatorLoadInProgress => client.sleep(SECOND / 2).await,
            ErrorCode::PolicyViolation => return names,
            code => panic!("{code:?}"),
        }
    }
}

#[test]
fn one_tenant_gets_all_coordinator_state_and_keeps_its_groups() {
    let settings =
        [("coordinator.state.bytes.max", "1048576"), ("offsets.topic.num.partitions", "2")];
    let broker = Broker::start(1, 2, &settings);
    let other = broker.other_host();
    broker.client(async |client| {
        let on = client.connect().await;
        create(&on, 1, &[]).await;
        find(&client, &on).await;
        let names = fill_coordinators(&client, &on).await;
        assert!((290..330).contains(&names.len()), "{}", names.len());
        assert_eq!(reached(&on).await, ["coordinator-state"]);
        assert_eq!(commit(&on, &names[0]).await, ErrorCode::None);
        assert_eq!(commit(&other.connect().await, "other").await, ErrorCode::None);
    });
}

#[test]
fn a_disk_that_is_smaller_than_a_segment_takes_commits_for_ever() {
    let broker = Broker::start(1, 1, &[("offsets.topic.num.partitions", "1")]);
    broker.client(async |client| {
        let on = client.connect().await;
        create(&on, 1, &[]).await;
        find(&client, &on).await;
    });
    broker.leave_bytes(32 << 20);
    // A running broker looks at the free space only now and then.
    broker.restart(End::Kill);
    let before = broker.used_bytes();
    broker.client(async |client| {
        let (on, name) = (client.connect().await, "g".repeat(32_000));
        for _ in 0..1_200 {
            client.sleep(SECOND).await;
            assert_eq!(commit(&on, &name).await, ErrorCode::None);
        }
    });
    assert!(broker.used_bytes() < before + (4 << 20));
}

#[test]
fn slow_uploads_beyond_the_memory_all_arrive_and_only_a_stalled_one_is_closed() {
    let mut builder = BatchBuilder::new(1 << 20);
    builder.push(&NewRecord { value: Some(&[1; 800_000]), ..Default::default() }).expect("room");
    let frame = produce(0, &builder.build().expect("uncompressed"));
    Broker::start(1, 1, &[("shard.queued.bytes.max", "1048576")]).client(async |client| {
        let (on, stalled) = (client.connect().await, client.connect().await);
        create(&on, 1, &[]).await;
        stalled.send_bytes(&frame[..600_000]).await;
        let upload = async || {
            let on = client.connect().await;
            let (most, last) = frame.split_at(frame.len() - 1);
            for piece in most.chunks(100_000) {
                on.send_bytes(piece).await;
                client.sleep(20 * SECOND).await;
            }
            base_of(&on.exchange(last).await.expect("it stays open"))
        };
        let two = || future::zip(upload(), upload());
        let ((a, b), (c, d)) = future::zip(two(), two()).await;
        assert_eq!(a + b + c + d, 6);
        assert!(stalled.receive(0).await.is_none());
        assert_eq!(reached(&client.connect().await).await, ["request-memory", "stall"]);
    });
}
