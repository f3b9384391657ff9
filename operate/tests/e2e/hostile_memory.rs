//! Clients that fill the broker's memory with unread responses and incomplete requests.

use std::io::Write;
use std::time::Instant;

use wire::describe_configs::{DescribeConfigsRequest, RESOURCE_TOPIC, RequestResource};
use wire::encode_request;

use super::hostile::{MIB, SHARD_CPU_MAX, connect, fetch, fill};
use super::*;

/// Memory that one shard may hold for its connections in these tests, in MiB.
const SHARD_MIB: usize = 64;
const SHARDS: usize = 2;

fn start(data: &Path) -> Broker {
    let (bytes, shards) = ((SHARD_MIB * MIB).to_string(), SHARDS.to_string());
    let variables = [
        ("RINGBOLT_SHARD_QUEUED_BYTES_MAX", &*bytes),
        ("RINGBOLT_SHARDS", &shards),
        ("RINGBOLT_CONNECTIONS_MAX_STALL_MS", "2000"),
    ];
    Broker::start_with(data, &variables)
}

#[test]
fn answers_that_nobody_reads_are_bounded_together() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = start(data.path());
    let mut good = broker.client();
    fill(&mut good, "t", 50);
    let before = broker.resident_bytes();
    let frame = fetch("t", 1);
    let hostile: Vec<_> = (0..40)
        .map(|_| {
            let mut stream = connect(&broker);
            stream.write_all(&frame).expect("it reads");
            stream
        })
        .collect();
    let mut peak = 0;
    for _ in 0..20 {
        broker.assert_serves(&mut good, "t");
        peak = peak.max(broker.resident_bytes());
        std::thread::sleep(Duration::from_millis(100));
    }
    let grown = peak.saturating_sub(before);
    println!("40 answers of 50 MiB, never read: {} MiB more", grown / MIB);
    assert!(grown < (2 * SHARDS * SHARD_MIB + 100) * MIB, "{} MiB more", grown / MIB);
    // A client that reads is served all the same, if slowly: those that do not read make room.
    let begun = Instant::now();
    let mut records = 0;
    while records == 0 {
        records = fetch_all(&mut broker.client(), "t").len();
        assert!(begun.elapsed() < PATIENCE, "nothing is read beside them");
    }
    drop(hostile);
}

#[test]
fn requests_that_do_not_end_are_bounded_together() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = start(data.path());
    let mut good = broker.client();
    create(&mut good, "t");
    broker.assert_serves(&mut good, "t");
    let before = broker.resident_bytes();
    let mut part = (96i32 << 20).to_be_bytes().to_vec();
    part.resize(95 << 20, 0);
    let hostile: Vec<_> = (0..12)
        .map(|_| {
            let mut stream = connect(&broker);
            stream.set_write_timeout(Some(Duration::from_secs(1))).expect("it can be set");
            // Until the broker reads no more of it.
            let _ = stream.write_all(&part);
            stream
        })
        .collect();
    let grown = broker.resident_bytes().saturating_sub(before);
    println!("12 requests of 95 MiB, never ended: {} MiB more", grown / MIB);
    // On each shard one request of any permitted length goes on beyond the limit.
    assert!(grown < SHARDS * (SHARD_MIB + 100) * MIB + 100 * MIB, "{} MiB more", grown / MIB);
    broker.assert_serves(&mut good, "t");
    // Large requests of others get through, too: those that do not end make room.
    let begun = Instant::now();
    for _ in 0..4 {
        produce_bytes(&mut broker.client(), "t", &vec![1; 900 << 10], -1);
    }
    println!("large requests beside them: {:?}", begun.elapsed());
    drop(hostile);
}

#[test]
fn long_answers_that_nobody_reads_are_not_made_again_and_again() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = start(data.path());
    let mut good = broker.client();
    create(&mut good, "t");
    broker.assert_serves(&mut good, "t");
    let before = broker.resident_bytes();
    // All settings of a topic with their documentation, again and again: about 30 MiB.
    let topic =
        RequestResource { resource_type: RESOURCE_TOPIC, resource_name: "t", ..Default::default() };
    let request = DescribeConfigsRequest {
        resources: vec![topic; 1_500].into(),
        include_synonyms: true,
        include_documentation: true,
    };
    let frame = encode_request(&request, 3, 1, None).into_bytes();
    let hostile: Vec<_> = (0..40)
        .map(|_| {
            let mut stream = connect(&broker);
            stream.write_all(&frame).expect("it reads");
            stream
        })
        .collect();
    let mut peak = 0;
    for _ in 0..20 {
        // Metadata needs no room.
        let spent = broker.shard_cpu_during(|| create(&mut good, "t"));
        assert!(spent < SHARD_CPU_MAX, "{spent:?}");
        peak = peak.max(broker.resident_bytes());
        std::thread::sleep(Duration::from_millis(200));
    }
    let grown = peak.saturating_sub(before);
    println!("40 long answers, never read: {} MiB more", grown / MIB);
    assert!(grown < (2 * SHARDS * SHARD_MIB + 200) * MIB, "{} MiB more", grown / MIB);
    drop(hostile);
}

#[test]
fn outcomes_of_produces_that_nobody_reads_are_counted() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = start(data.path());
    let before = broker.resident_bytes();
    let partitions = vec![produce::RequestPartition::default(); 130_000].into();
    let topics = vec![produce::RequestTopic { name: "none", partitions, ..Default::default() }];
    let request = ProduceRequest { acks: 1, topics: topics.into(), ..Default::default() };
    let frames = encode_request(&request, 9, 1, None).into_bytes().repeat(60);
    let mut hostile = [(); 2].map(|()| connect(&broker));
    for stream in &mut hostile {
        stream.set_write_timeout(Some(Duration::from_secs(1))).expect("it can be set");
        // Until the broker reads no more.
        let _ = stream.write_all(&frames);
    }
    let grown = broker.resident_bytes().saturating_sub(before);
    assert!(grown < (2 * SHARDS * SHARD_MIB + 150) * MIB, "{} MiB more", grown / MIB);
}
