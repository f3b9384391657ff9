//! Instructions that a request costs at each stage, counted by Valgrind. The count is the same on a
//! busy machine and on a quiet one. `scripts/bench` runs this and compares with the previous run.

#![allow(missing_docs, reason = "the macros make modules that have none")]

use std::hint::black_box;
use std::path::Path;
use std::rc::Rc;

use coordinator::group::request::{CommitOffsets, OffsetOf, Request};
use coordinator::group::{GroupConfig, Groups, Replicated, Volatile};
use coordinator::machine::{Machine, Moment, Observed, Outcome, Token};
use engine::batch::{BatchBuilder, Checked, NewRecord, Rules, check};
use engine::config::{EngineLimits, LogConfig};
use engine::env::sim::{Node, Sim, SimEnv};
use engine::epochs::Epochs;
use engine::ids::{
    BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition,
};
use engine::log::{Appended, Log};
use engine::time::{Instant, Timestamp};
use gungraun::{library_benchmark, library_benchmark_group, main};
use replication::config::ReplicationConfig;
use replication::divergence::View;
use replication::leader::Leader;
use replication::messages::{FetchPart, ReplicaFetch};
use replication::role::{Assignment, PartitionEpoch};
use wire::fetch::{FetchRequest, FetchResponse};
use wire::produce::{ProduceRequest, ProduceResponse};
use wire::{
    Encoded, FRAME_LEN_BYTES, Reader, Records, RequestHeader, encode_response, fetch, produce,
};

const NOW: Timestamp = Timestamp(1_000_000);
const VERSION: i16 = 12;

fn id() -> TopicPartition {
    TopicPartition { topic: TopicId::from_bytes([7; 16]), partition: PartitionIndex(0) }
}

/// 16 records of 1 KiB, as the goals have them.
fn batch() -> Vec<u8> {
    let mut builder = BatchBuilder::new(1 << 20);
    for number in 0..16 {
        let value = [number; 1024];
        let record = NewRecord { timestamp: NOW, value: Some(&value), ..NewRecord::default() };
        builder.push(&record).expect("it has room");
    }
    builder.build().expect("nothing is compressed")
}

fn rules() -> Rules {
    LogConfig::default().rules(&EngineLimits::default(), NOW)
}

#[library_benchmark]
#[bench::of_16_kib(batch(), rules())]
fn batch_check(bytes: Vec<u8>, rules: Rules) -> Vec<u8> {
    black_box(check(&bytes, &rules).expect("a good batch"));
    bytes
}

/// A log that has taken some batches already, on a simulated disk.
struct Open {
    log: Log<SimEnv>,
    batch: &'static [u8],
    checked: Checked<'static>,
    _node: Node,
    _sim: Sim,
}

fn open() -> Open {
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    let opened = async {
        let store = engine::Store::open(&env, "/data").await.expect("the disk works");
        let config = Rc::new(LogConfig::default());
        Log::open(&env, Path::new("/data/topic/0"), id(), config, store.shared()).await
    };
    let (log, _) = node.run(opened).expect("the process lives").expect("it opens");
    let batch: &'static [u8] = Vec::leak(batch());
    let checked = check(batch, &rules()).expect("a good batch");
    for _ in 0..10 {
        log.append(&checked, LeaderEpoch(0)).expect("there is room");
    }
    Open { log, batch, checked, _node: node, _sim: sim }
}

#[library_benchmark]
#[bench::of_16_kib(open())]
fn append(open: Open) -> (Appended, Open) {
    black_box(open.batch);
    (open.log.append(&open.checked, LeaderEpoch(0)).expect("there is room"), open)
}

fn produce_request() -> Vec<u8> {
    let batch = batch();
    let partitions = [produce::RequestPartition { index: 0, records: Some(Records::Here(&batch)) }];
    let topics = [produce::RequestTopic {
        name: "hits",
        partitions: (&partitions).into(),
        ..Default::default()
    }];
    let request =
        ProduceRequest { acks: -1, timeout_ms: 1, topics: (&topics).into(), ..Default::default() };
    request.encode(VERSION, 7, Some("bench")).into_bytes()
}

#[library_benchmark]
#[bench::of_16_kib(produce_request())]
fn produce_decode(frame: Vec<u8>) -> Vec<u8> {
    let mut reader = Reader::new(&frame[FRAME_LEN_BYTES..]);
    let header = RequestHeader::decode(&mut reader).expect("a good header");
    let request = ProduceRequest::decode(&mut reader, header.version).expect("a good request");
    for topic in request.topics.iter() {
        for partition in topic.partitions.iter() {
            black_box(partition);
        }
    }
    frame
}

#[library_benchmark]
fn produce_encode() -> Encoded {
    let partitions = [produce::ResponsePartition { base_offset: 77, ..Default::default() }];
    let topics = [produce::ResponseTopic {
        name: "hits".into(),
        partitions: (&partitions).into(),
        ..Default::default()
    }];
    let response = ProduceResponse { topics: (&topics).into(), ..Default::default() };
    encode_response(black_box(&response), VERSION, 7)
}

fn fetch_request() -> Vec<u8> {
    let partitions: Vec<_> = (0..10)
        .map(|partition| fetch::RequestPartition { partition, ..Default::default() })
        .collect();
    let topics = vec![fetch::RequestTopic {
        topic: "hits",
        partitions: partitions.into(),
        ..Default::default()
    }];
    let request = FetchRequest { topics: topics.into(), ..Default::default() };
    request.encode(VERSION, 7, Some("bench")).into_bytes()
}

#[library_benchmark]
#[bench::of_ten_partitions(fetch_request())]
fn fetch_decode(frame: Vec<u8>) -> Vec<u8> {
    let mut reader = Reader::new(&frame[FRAME_LEN_BYTES..]);
    let header = RequestHeader::decode(&mut reader).expect("a good header");
    let request = FetchRequest::decode(&mut reader, header.version).expect("a good request");
    for topic in request.topics.iter() {
        for partition in topic.partitions.iter() {
            black_box(partition);
        }
    }
    frame
}

#[library_benchmark]
fn fetch_encode() -> Encoded {
    let records = Some(Records::Elsewhere { slot: 0, len: 16 << 10 });
    let partitions = [fetch::ResponsePartition { records, ..Default::default() }];
    let topics = [fetch::ResponseTopic {
        topic: "hits".into(),
        partitions: (&partitions).into(),
        ..Default::default()
    }];
    let response = FetchResponse { topics: (&topics).into(), ..Default::default() };
    encode_response(black_box(&response), VERSION, 7)
}

/// A leader with two followers, who have everything but the last batch.
fn leader() -> (Leader, Epochs) {
    let brokers = [1, 2, 3].map(BrokerId).to_vec();
    let assignment = Assignment {
        leader: Some(BrokerId(1)),
        leader_epoch: LeaderEpoch(1),
        partition_epoch: PartitionEpoch::default(),
        replicas: brokers.clone(),
        isr: brokers,
    };
    let epochs = Epochs::default();
    let (me, config) = (BrokerId(1), ReplicationConfig::default());
    let view = view(&epochs, 0);
    let mut leader = Leader::new(me, &assignment, &view, Offset::ZERO, 2, config, Instant::ZERO);
    leader.on_append(Offset::new(16), Instant::ZERO);
    leader.on_durable(Offset::new(16));
    (leader, epochs)
}

fn view(epochs: &Epochs, end: u64) -> View<'_> {
    View { start: Offset::ZERO, end: Offset::new(end), durable_end: Offset::new(end), epochs }
}

#[library_benchmark]
#[bench::of_two_followers(leader())]
fn isr_step((mut leader, epochs): (Leader, Epochs)) -> (Leader, Epochs) {
    for replica in [2, 3].map(BrokerId) {
        let position = Some(view(&epochs, 0).position());
        let part = FetchPart {
            log_start: Offset::ZERO,
            cleaned: Offset::ZERO,
            free_bytes: None,
            id: id(),
            leader_epoch: LeaderEpoch(1),
            partition_epoch: PartitionEpoch::default(),
            position,
            durable_end: Offset::new(16),
        };
        let fetch = ReplicaFetch { replica, broker_epoch: BrokerEpoch::default(), part };
        let _ = black_box(leader.on_fetch(&fetch, &view(&epochs, 16), Instant::ZERO));
    }
    (leader, epochs)
}

fn commit() -> (Replicated, Volatile, GroupConfig, Request) {
    let each = (0..10).map(|index| OffsetOf { partition: index, ..Default::default() });
    let topics = vec![("hits".to_owned(), each.collect())];
    let commit = CommitOffsets { group: "g".into(), generation: -1, topics, ..Default::default() };
    (
        Replicated::default(),
        Volatile::default(),
        GroupConfig::default(),
        Request::CommitOffsets(commit),
    )
}

#[library_benchmark]
#[bench::of_ten_offsets(commit())]
fn group_commit(
    (replicated, mut volatile, config, request): (Replicated, Volatile, GroupConfig, Request),
) -> Outcome<Groups> {
    let at = Moment { now: Instant::ZERO, wall: NOW, ages_by: NOW, random: [1, 2] };
    let mut out = Outcome::default();
    let seen = Observed { replicated: &replicated, config: &config, at };
    Groups::decide(seen, &mut volatile, Token(1), request, &mut out);
    out
}

library_benchmark_group!(
    name = path,
    benchmarks = [
        batch_check,
        append,
        produce_decode,
        produce_encode,
        fetch_decode,
        fetch_encode,
        isr_step,
        group_commit,
    ]
);

main!(library_benchmark_groups = path);
