//! Clients that make the broker wait: for weeks, for records that never come, or with megabytes
//! queued behind the request. Some leave before the response.

use std::io::{ErrorKind, Write};
use std::net::TcpStream;

use wire::encode_request;
use wire::fetch::{FetchRequest, RequestPartition, RequestTopic};

use super::hostile::{MIB, connect, raise_descriptors};
use super::hostile_answers::create_with;
use super::*;

/// Clients that leave while the broker waits for them.
const GONE: usize = 400;

/// A Fetch with the longest possible wait, for more bytes than there will ever be.
fn endless(topic: &str, partitions: i32) -> Vec<u8> {
    let each = (0..partitions).map(|partition| RequestPartition {
        partition,
        partition_max_bytes: i32::MAX,
        ..Default::default()
    });
    let topics = [RequestTopic { topic, partitions: each.collect(), ..Default::default() }];
    let request = FetchRequest {
        min_bytes: i32::MAX,
        max_wait_ms: i32::MAX,
        topics: (&topics).into(),
        ..Default::default()
    };
    encode_request(&request, 11, 1, Some("patient")).into_bytes()
}

/// Sends until all is sent, or the broker reads no more of it for a second.
fn send_what_it_takes(stream: &mut TcpStream, mut bytes: &[u8]) {
    stream.set_write_timeout(Some(Duration::from_secs(1))).expect("a timeout can be set");
    while !bytes.is_empty() {
        match stream.write(bytes) {
            Ok(count) => bytes = &bytes[count..],
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                return;
            }
            // The broker may refuse it.
            Err(_) => return,
        }
    }
}

#[test]
fn long_polls_with_megabytes_behind_them_keep_nobody_waiting() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start(data.path());
    let mut good = broker.client();
    create_with(&mut good, "t", 8);
    // The response to this request is never read: it waits behind the Fetch.
    let mut large = (95i32 << 20).to_be_bytes().to_vec();
    large.extend_from_slice(&[0, 18, 0, 0, 0, 0, 0, 9, 255, 255]);
    large.resize(4 + (95 << 20), 0);
    let hostile: Vec<_> = (0..8)
        .map(|_| {
            let mut stream = connect(&broker);
            stream.write_all(&endless("t", 8)).expect("it reads");
            send_what_it_takes(&mut stream, &large);
            stream
        })
        .collect();
    let is_served = |what: &str| {
        for _ in 0..4 {
            // Both shards take new connections.
            let mut client = Client::connect(broker.address, "e2e", PATIENCE).expect(what);
            produce(&mut client, "t", "well-behaved", -1);
        }
    };
    is_served("beside them");
    drop(hostile);
    is_served("when they are gone");
}

#[test]
fn clients_that_are_gone_hold_nothing() {
    raise_descriptors();
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start(data.path());
    let mut good = broker.client();
    create_with(&mut good, "t", 8);
    broker.assert_serves(&mut good, "t");
    let descriptors = broker.descriptors();
    let frame = endless("t", 8);
    let waiting: Vec<_> = (0..GONE)
        .map(|number| {
            let mut stream = connect(&broker);
            // Every other client sends so many requests that the broker does not read them all.
            let times = if number.is_multiple_of(2) { 1 } else { 200 };
            stream.write_all(&frame.repeat(times)).expect("it reads");
            stream
        })
        .collect();
    broker.assert_serves(&mut good, "t");
    drop(waiting);
    broker.settles(descriptors + 2);
    broker.assert_serves(&mut good, "t");
}

#[test]
fn a_fetch_session_goes_on_over_any_connection() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start_with(
        data.path(),
        &[("RINGBOLT_SHARDS", "2"), ("RINGBOLT_SHARDS_PLACEMENT", "fixed")],
    );
    let mut first = broker.client();
    create_with(&mut first, "t", 8);
    produce(&mut first, "t", "one", -1);
    let each = (0..8).map(|partition| RequestPartition {
        partition,
        partition_max_bytes: MIB as i32,
        ..Default::default()
    });
    let topics = [RequestTopic { topic: "t", partitions: each.collect(), ..Default::default() }];
    let request = FetchRequest { session_epoch: 0, topics: (&topics).into(), ..Default::default() };
    let response = first.call_in(&request, 11).expect("an answer");
    let session_id = response.session_id;
    assert_ne!(session_id, 0, "a session is begun");
    // The connections of a port are dealt over the shards in turn.
    for session_epoch in 1..=6 {
        let mut other = broker.client();
        let request = FetchRequest { session_id, session_epoch, ..Default::default() };
        let response = other.call_in(&request, 11).expect("an answer");
        assert_eq!(response.error_code, ErrorCode::None, "epoch {session_epoch}");
        assert_eq!(response.session_id, session_id);
    }
    let last = FetchRequest { session_id, session_epoch: -1, ..Default::default() };
    let mut other = broker.client();
    let response = other.call_in(&last, 11).expect("an answer");
    assert_eq!(response.error_code, ErrorCode::None);
    for _ in 0..2 {
        let again = FetchRequest { session_id, session_epoch: 7, ..Default::default() };
        let mut other = broker.client();
        let response = other.call_in(&again, 11).expect("an answer");
        assert_eq!(response.error_code, ErrorCode::FetchSessionIdNotFound, "it was ended");
    }
}
