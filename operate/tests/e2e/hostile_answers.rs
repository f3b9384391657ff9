//! Small requests whose responses would be large: a group or a partition named again and again,
//! millions of elements, very long filters.

use std::io::{Read, Write};

use wire::consumer_group_describe::ConsumerGroupDescribeRequest;
use wire::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use wire::create_topics;
use wire::create_topics::CreateTopicsRequest;
use wire::describe_groups::DescribeGroupsRequest;
use wire::find_coordinator::{FindCoordinatorRequest, GROUP};
use wire::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use wire::list_groups::ListGroupsRequest;
use wire::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use wire::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestGroup};
use wire::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};

use super::hostile::{MIB, connect};
use super::*;

/// Most bytes that a test broker returns for one request about groups, plus a margin.
const ANSWER_MAX: usize = 128 * MIB;

/// Creates a topic with so many partitions.
pub fn create_with(client: &mut Client, name: &str, num_partitions: i32) {
    let topic = create_topics::RequestTopic {
        name,
        num_partitions,
        replication_factor: 1,
        ..Default::default()
    };
    let topics = [topic];
    let request = CreateTopicsRequest { topics: (&topics).into(), ..Default::default() };
    let response = client.call_in(&request, 7).expect("an answer");
    assert_eq!(response.topics.first().expect("one").error_code, ErrorCode::None);
}

/// Waits until the groups have a coordinator.
pub fn find_groups(client: &mut Client) {
    for _ in 0..200 {
        let keys = ["g"];
        let request = FindCoordinatorRequest {
            key_type: GROUP,
            coordinator_keys: (&keys).into(),
            ..Default::default()
        };
        let response = client.call_in(&request, 4).expect("an answer");
        if response.coordinators.first().expect("one").error_code == ErrorCode::None {
            return;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    panic!("no coordinator");
}

/// Commits one offset for each of a topic's partitions.
pub fn commit(client: &mut Client, group: &str, topic: &str, partitions: i32, metadata: &str) {
    let each = (0..partitions).map(|partition_index| OffsetCommitRequestPartition {
        partition_index,
        committed_metadata: Some(metadata),
        ..Default::default()
    });
    let topics = [OffsetCommitRequestTopic {
        name: topic,
        partitions: each.collect(),
        ..Default::default()
    }];
    let request =
        OffsetCommitRequest { group_id: group, topics: (&topics).into(), ..Default::default() };
    for _ in 0..200 {
        let response = client.call_in(&request, 8).expect("an answer");
        let answered = response.topics.first().and_then(|topic| topic.partitions.first());
        match answered.expect("one").error_code {
            ErrorCode::None => return,
            error => assert!(error.is_retriable(), "{error:?}"),
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    panic!("nothing is committed");
}

/// Asserts that the response filled up: it describes some groups, and the rest must be retried.
fn assert_cut_short(codes: &[ErrorCode]) {
    let told = codes.iter().take_while(|code| **code == ErrorCode::None).count();
    assert!(0 < told && told < codes.len(), "{told} of {} groups are told", codes.len());
    assert!(codes[told..].iter().all(|code| *code == ErrorCode::CoordinatorLoadInProgress));
}

#[test]
fn a_group_that_is_asked_for_again_and_again_is_not_told_without_end() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start(data.path());
    let mut good = broker.client();
    find_groups(&mut good);
    create_with(&mut good, "t", 8);
    commit(&mut good, "g", "t", 8, &"m".repeat(4_000));
    let before = broker.resident_bytes();

    let group = OffsetFetchRequestGroup { group_id: "g", topics: None, ..Default::default() };
    let groups = vec![group; 88_000];
    let request = OffsetFetchRequest { groups: groups.into(), ..Default::default() };
    let mut client = broker.client();
    let response = client.call_in(&request, 8).expect("the broker lives, and answers");
    let codes: Vec<_> = response.groups.iter().map(|group| group.error_code).collect();
    assert_cut_short(&codes);
    let grown = broker.resident_bytes().saturating_sub(before);
    println!("88,000 times one group: {} KiB more", grown / 1024);
    assert!(grown < 4 * ANSWER_MAX, "{} KiB more", grown / 1024);
    broker.assert_serves(&mut good, "t");
}

#[test]
fn members_are_not_described_without_end() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start(data.path());
    let mut good = broker.client();
    create(&mut good, "t");
    find_groups(&mut good);
    let metadata = vec![7; 500 << 10];
    let protocols = [JoinGroupRequestProtocol { name: "range", metadata: &metadata }];
    let mut member = String::new();
    let mut generation = -1;
    for _ in 0..200 {
        let request = JoinGroupRequest {
            group_id: "classic",
            session_timeout_ms: 60_000,
            rebalance_timeout_ms: 60_000,
            member_id: &member.clone(),
            protocol_type: "consumer",
            protocols: (&protocols).into(),
            ..Default::default()
        };
        let response = good.call_in(&request, 5).expect("an answer");
        member = response.member_id.to_string();
        generation = response.generation_id;
        match response.error_code {
            ErrorCode::None => break,
            ErrorCode::MemberIdRequired => {}
            error => assert!(error.is_retriable(), "{error:?}"),
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    let assignments = [SyncGroupRequestAssignment { member_id: &member, assignment: b"all" }];
    let request = SyncGroupRequest {
        group_id: "classic",
        generation_id: generation,
        member_id: &member,
        assignments: (&assignments).into(),
        ..Default::default()
    };
    assert_eq!(good.call_in(&request, 3).expect("an answer").error_code, ErrorCode::None);

    let names = vec!["classic"; 5_000];
    let request = DescribeGroupsRequest { groups: names.into(), ..Default::default() };
    let mut client = broker.client();
    let response = client.call_in(&request, 5).expect("the broker lives, and answers");
    let codes: Vec<_> = response.groups.iter().map(|group| group.error_code).collect();
    assert_cut_short(&codes);
    broker.assert_serves(&mut good, "t");

    // The same for the consumer protocol.
    let rack = "x".repeat(30_000);
    let request = ConsumerGroupHeartbeatRequest {
        group_id: "modern",
        member_id: "somebody",
        rack_id: Some(&rack),
        subscribed_topic_regex: Some("x.*"),
        rebalance_timeout_ms: 60_000,
        topic_partitions: Some(Default::default()),
        ..Default::default()
    };
    let response = good.call_in(&request, 1).expect("an answer");
    assert_eq!(response.error_code, ErrorCode::None, "{:?}", response.error_message);
    let names = vec!["modern"; 80_000];
    let request = ConsumerGroupDescribeRequest { group_ids: names.into(), ..Default::default() };
    let mut client = broker.client();
    let response = client.call_in(&request, 1).expect("the broker lives, and answers");
    let codes: Vec<_> = response.groups.iter().map(|group| group.error_code).collect();
    assert_cut_short(&codes);
    broker.assert_serves(&mut good, "t");
}

/// The head of a flexible request, its frame length still missing.
fn head(key: i16, version: i16) -> Vec<u8> {
    let mut bytes = vec![0; 4];
    bytes.extend_from_slice(&key.to_be_bytes());
    bytes.extend_from_slice(&version.to_be_bytes());
    bytes.extend_from_slice(&7i32.to_be_bytes());
    bytes.extend_from_slice(&(-1i16).to_be_bytes());
    bytes.push(0);
    bytes
}

fn put_uvarint(bytes: &mut Vec<u8>, mut value: u32) {
    while value >= 0x80 {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
}

/// Fills in a frame's length and sends it. Returns how many bytes arrived before the broker closed
/// or the response was complete.
fn ask(broker: &Broker, mut frame: Vec<u8>) -> usize {
    let len = (frame.len() - 4) as i32;
    frame[..4].copy_from_slice(&len.to_be_bytes());
    let mut stream = connect(broker);
    // The broker may close before it has read all.
    if stream.write_all(&frame).is_err() {
        return 0;
    }
    let mut len = [0; 4];
    match stream.read_exact(&mut len) {
        Ok(()) => {
            let len = u64::from(u32::from_be_bytes(len));
            std::io::copy(&mut stream.take(len), &mut std::io::sink()).map_or(0, |n| n as usize)
        }
        Err(_) => 0,
    }
}

/// Sends a frame while a well-behaved client is served. Returns the result of [`ask`].
fn ask_beside(broker: &Broker, good: &mut Client, frame: Vec<u8>) -> usize {
    std::thread::scope(|scope| {
        let asking = scope.spawn(|| ask(broker, frame));
        while !asking.is_finished() {
            broker.assert_serves(good, "t");
        }
        asking.join().expect("no panic")
    })
}

#[test]
fn millions_of_elements_cost_their_sender_the_connection() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start(data.path());
    let mut good = broker.client();
    create(&mut good, "t");
    broker.assert_serves(&mut good, "t");
    let before = broker.resident_bytes();
    // A Produce of 30 million topics without a name or a partition: 3 bytes each.
    let count = 30_000_000;
    let mut frame = head(0, 9);
    frame.push(0);
    frame.extend_from_slice(&1i16.to_be_bytes());
    frame.extend_from_slice(&1_000i32.to_be_bytes());
    put_uvarint(&mut frame, count + 1);
    frame.extend([1, 1, 0].repeat(count as usize));
    frame.push(0);
    let answered = ask_beside(&broker, &mut good, frame);
    let grown = broker.resident_bytes().saturating_sub(before);
    println!("{count} topics: {} KiB more", grown / 1024);
    assert_eq!(answered, 0, "it is not answered");
    assert!(grown < 400 * MIB, "{} KiB more", grown / 1024);
}

#[test]
fn a_filter_as_long_as_a_book_keeps_nobody_waiting() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start(data.path());
    let mut good = broker.client();
    create(&mut good, "t");
    find_groups(&mut good);
    for number in 0..500 {
        commit(&mut good, &format!("g{number}"), "t", 1, "");
    }
    let states = vec!["xy"; 4_000_000];
    let request = ListGroupsRequest { states_filter: states.into(), ..Default::default() };
    let frame = wire::encode_request(&request, 4, 1, None).into_bytes();
    let answered = ask_beside(&broker, &mut good, frame);
    assert_eq!(answered, 0, "it is not answered");
}
