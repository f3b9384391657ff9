//! Partitions move between shards all the time, and no fault happens: then no client may notice anything.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engine::batch::{BatchBuilder, NewRecord, Producer, Sequence, batches};
use engine::env::sim::seeds;
use engine::ids::{ProducerEpoch, ProducerId};
use engine::log::TransferMutant;
use engine::time::Instant;
use futures_lite::future::zip;
use wire::end_txn::{EndTxnRequest, EndTxnResponse};
use wire::find_coordinator::FindCoordinatorRequest;
use wire::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use wire::metadata::MetadataRequest;
use wire::produce::{ProduceRequest, ProduceResponse, RequestPartition, RequestTopic};
use wire::{ErrorCode, Records, fetch};

use crate::admin::settings::give;
use crate::broker::{Broker, Client, Connection};
use crate::consumer_groups::{beat, find, joining, living};
use crate::costly::create_named;
use crate::each_seed;

const PARTITIONS: usize = 6;

async fn identify(on: &Connection, transactional_id: Option<&str>) -> Producer {
    let request = InitProducerIdRequest {
        transactional_id,
        transaction_timeout_ms: 60_000,
        ..Default::default()
    };
    let answer = on.call(&request, 4).await;
    let given: InitProducerIdResponse = answer.read();
    assert_eq!(given.error_code, ErrorCode::None);
    let (id, epoch) = (ProducerId(given.producer_id), ProducerEpoch(given.producer_epoch));
    Producer { id, epoch, base_sequence: None }
}

pub async fn send(
    on: &Connection,
    (name, index): (&str, usize),
    acks: i16,
    txn: Option<&str>,
    bytes: &[u8],
) {
    let partitions =
        vec![RequestPartition { index: index as i32, records: Some(Records::Here(bytes)) }].into();
    let topics = vec![RequestTopic { name, partitions, ..Default::default() }].into();
    on.send(&ProduceRequest { transactional_id: txn, acks, timeout_ms: 30_000, topics }, 12).await;
}

pub async fn outcome(on: &Connection) -> (ErrorCode, i64) {
    let answer = on.receive(12).await.expect("the connection stays open");
    let response: ProduceResponse<'_> = answer.read();
    let one = response.topics.first().and_then(|it| it.partitions.first()).expect("one");
    (one.error_code, one.base_offset)
}

fn batch(producer: Producer, sequence: i64, is_transactional: bool, value: &[u8]) -> Vec<u8> {
    let producer = Producer { base_sequence: Sequence::from_wire(sequence as i32), ..producer };
    let builder = BatchBuilder::new(1 << 20).producer(producer);
    let mut builder = if is_transactional { builder.transactional() } else { builder };
    builder.push(&NewRecord { value: Some(value), ..Default::default() }).expect("it has room");
    builder.build().expect("uncompressed")
}

/// Keeps five requests in flight. Returns the end of each partition.
async fn produce(client: &Client, (topic, acks): (&str, i16), until: Instant) -> [i64; PARTITIONS] {
    let on = client.connect().await;
    let (producer, mut ends, mut sent) =
        (identify(&on, None).await, [0; PARTITIONS], VecDeque::new());
    for number in 0.. {
        if client.now() < until {
            // The broker compresses a long one on another thread, and later ones wait behind it.
            let (index, value) = (
                number * number / 3 % PARTITIONS,
                vec![7; if number % 3 == 0 { 20_000 } else { 9 }],
            );
            send(&on, (topic, index), acks, None, &batch(producer, ends[index], false, &value))
                .await;
            sent.push_back(ends[index]);
            ends[index] += 1;
        }
        if sent.len() == 5 || client.now() >= until {
            let Some(offset) = sent.pop_front() else { break };
            assert_eq!(outcome(&on).await, (ErrorCode::None, offset), "InOrderAndWithoutError");
        }
    }
    ends
}

/// Reads each offset once, until `ends` are known and reached.
async fn consume(client: &Client, topic: &str, ends: &Cell<Option<[i64; PARTITIONS]>>) {
    let (on, mut next) = (client.connect().await, [0; PARTITIONS]);
    while ends.get() != Some(next) {
        let part = |(partition, fetch_offset)| fetch::RequestPartition {
            partition,
            fetch_offset,
            partition_max_bytes: 1 << 20,
            ..Default::default()
        };
        let topics = [fetch::RequestTopic {
            topic,
            partitions: (0..).zip(next).map(part).collect(),
            ..Default::default()
        }];
        let request = fetch::FetchRequest {
            topics: (&topics).into(),
            max_wait_ms: 3_000,
            min_bytes: 1,
            max_bytes: 1 << 20,
            ..Default::default()
        };
        let (asked, answer) = (client.now(), on.call(&request, 12).await);
        assert!(
            ends.get().is_some() || client.now().since(asked).as_secs() < 3,
            "a move loses no wake-up"
        );
        let response: fetch::FetchResponse<'_> = answer.read();
        for part in response.topics.first().expect("one").partitions.iter() {
            assert_eq!(part.error_code, ErrorCode::None);
            for batch in batches(part.records.map_or(&[], |it| it.bytes())) {
                let next = &mut next[part.partition_index as usize];
                assert_eq!(batch.expect("it is whole").base_offset().to_wire(), *next);
                *next += 1;
            }
        }
        client.sleep(Duration::from_millis(5)).await;
    }
}

async fn produce_and_consume(client: &Client, (topic, acks): (&str, i16), until: Instant) {
    let ends = Cell::new(None);
    zip(
        async { ends.set(Some(produce(client, (topic, acks), until).await)) },
        consume(client, topic, &ends),
    )
    .await;
}

async fn stay_a_member(client: &Client, until: Instant) {
    let on = client.connect().await;
    let joined = beat(&on, joining("m", &["all"])).await;
    assert_eq!(joined.code, ErrorCode::None);
    while client.now() < until {
        let told = beat(&on, living("m", joined.epoch)).await;
        assert_eq!(
            (told.code, told.epoch),
            (ErrorCode::None, joined.epoch),
            "there is no rebalance"
        );
        client.sleep(Duration::from_millis(7)).await;
    }
}

async fn commit_transactions(client: &Client, until: Instant) {
    let on = client.connect().await;
    let mut producer = identify(&on, Some("x")).await;
    for number in (0..).take_while(|_| client.now() < until) {
        // Kafka's clients try again while the markers of the last one are written.
        let code = loop {
            send(&on, ("txn", number % PARTITIONS), -1, Some("x"), &batch(producer, 0, true, b"v"))
                .await;
            match outcome(&on).await.0 {
                ErrorCode::ConcurrentTransactions => client.sleep(Duration::from_millis(5)).await,
                code => break code,
            }
        };
        let (producer_id, producer_epoch) = (producer.id.0, producer.epoch.0);
        let request =
            EndTxnRequest { transactional_id: "x", producer_id, producer_epoch, committed: true };
        let answer = on.call(&request, 5).await;
        let ended: EndTxnResponse = answer.read();
        assert_eq!([code, ended.error_code], [ErrorCode::None; 2]);
        producer.epoch = ProducerEpoch(ended.producer_epoch);
    }
}

fn run(seed: u64) {
    let settings = [
        ("shards.placement", "random"),
        ("offsets.topic.num.partitions", "1"),
        ("transaction.state.log.num.partitions", "1"),
        ("group.consumer.assignment.interval.ms", "0"),
    ];
    let broker = Broker::start(seed, 4, &settings);
    broker.client(async |client| {
        let on = client.connect().await;
        for topic in ["all", "one", "txn"] {
            create_named(&on, topic, PARTITIONS as i32, &[("compression.type", "gzip")]).await;
        }
        find(&client, &on).await;
        on.call(&FindCoordinatorRequest { key: "x", key_type: 1, ..Default::default() }, 2).await;
        client.sleep(Duration::from_secs(1)).await;
        let until = client.now().after(Duration::from_secs(6));
        let records = zip(
            produce_and_consume(&client, ("all", -1), until),
            produce_and_consume(&client, ("one", 1), until),
        );
        zip(records, zip(stay_a_member(&client, until), commit_transactions(&client, until))).await;
    });
    let moves = broker
        .metrics
        .borrow()
        .as_ref()
        .expect("it has begun")
        .scaling
        .moves
        .load(Ordering::Relaxed);
    assert!(moves > 0, "nothing has moved");
}

/// A consumer reads old records again and again from a disk that takes seconds for that, beside a producer.
fn beside_slow_reads(seed: u64) {
    let broker = Broker::start(seed, 4, &[("shards.placement", "random")]);
    let write = async |on: &Connection, value: &[u8]| {
        let mut builder = BatchBuilder::new(1 << 20);
        builder.push(&NewRecord { value: Some(value), ..Default::default() }).expect("it has room");
        send(on, ("old", 0), -1, None, &builder.build().expect("uncompressed")).await;
        assert_eq!(outcome(on).await.0, ErrorCode::None);
    };
    broker.client(async |client| {
        let on = client.connect().await;
        create_named(&on, "old", 1, &[]).await;
        for _ in 0..24 {
            write(&on, &vec![7; 500_000]).await;
        }
        client.sleep(Duration::from_secs(5)).await;
    });
    broker.slow_reads(Duration::from_secs(2));
    broker.client(async |client| {
        let until = client.now().after(Duration::from_secs(20));
        let read = async {
            let (on, mut slow) = (client.connect().await, 0);
            while client.now() < until {
                broker.slow_reads(Duration::from_secs(2));
                let part =
                    fetch::RequestPartition { partition_max_bytes: 600_000, ..Default::default() };
                let topic = fetch::RequestTopic {
                    topic: "old",
                    partitions: vec![part].into(),
                    ..Default::default()
                };
                let request = fetch::FetchRequest {
                    topics: vec![topic].into(),
                    max_bytes: 600_000,
                    ..Default::default()
                };
                let asked = client.now();
                on.call(&request, 12).await;
                slow += u32::from(client.now().since(asked) >= Duration::from_secs(2));
            }
            assert!(slow > 3, "only {slow} reads were slow");
        };
        let produce = async {
            let on = client.connect().await;
            while client.now() < until {
                let asked = client.now();
                write(&on, b"new").await;
                let took = client.now().since(asked);
                assert!(took < Duration::from_millis(250), "WritesWaitForOneFlush: {took:?}");
                client.sleep(Duration::from_millis(20)).await;
            }
        };
        zip(read, produce).await;
    });
}

/// A limit on connections is the last of several changes, through which the parked shards have slept.
fn after_changes(seed: u64) {
    Broker::start(seed, 4, &[("shards.placement", "auto")]).client(async |client| {
        let on = client.connect().await;
        client.sleep(Duration::from_secs(2)).await;
        create_named(&on, "first", 1, &[]).await;
        assert_eq!(give(&on, "", "max.connections.per.ip", Some("1")).await, ErrorCode::None);
        for _ in 0..8 {
            let further = client.connect().await;
            further.send(&MetadataRequest::default(), 12).await;
            assert!(further.receive(12).await.is_none(), "AnsweredChangesHold");
        }
    });
}

#[test]
fn parked_shards_know_each_change_that_was_answered() {
    each_seed(8, after_changes);
}

#[test]
fn slow_reads_hold_no_write() {
    each_seed(3, beside_slow_reads);
}

#[test]
fn clients_see_no_error_no_reordering_and_no_rebalance() {
    each_seed(4, run);
}

#[test]
fn mutants_are_caught() {
    let run = |seed| {
        run(seed);
        Ok::<(), String>(())
    };
    let how = seeds::catch(TransferMutant::LeaseStaysBehind, run);
    assert!(how.contains("InOrderAndWithoutError"), "{how}");
    let how = seeds::catch(TransferMutant::ScansHoldWrites, |seed| {
        beside_slow_reads(seed);
        Ok::<(), String>(())
    });
    assert!(how.contains("WritesWaitForOneFlush"), "{how}");
    let how = seeds::catch(TransferMutant::AcceptsWithOldImage, |seed| {
        after_changes(seed);
        Ok::<(), String>(())
    });
    assert!(how.contains("AnsweredChangesHold"), "{how}");
}
