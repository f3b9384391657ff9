//! Topic names as long as a string can be, and partitions that are named again and again.

use wire::describe_log_dirs::DescribeLogDirsRequest;
use wire::describe_producers::DescribeProducersRequest;
use wire::fetch::FetchRequest;
use wire::list_offsets::ListOffsetsRequest;
use wire::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic};
use wire::{describe_log_dirs, describe_producers, fetch, list_offsets};

use super::hostile::{MIB, SHARD_CPU_MAX};
use super::hostile_answers::{commit, find_groups};
use super::*;

/// Longest string of a request, in bytes.
const NAME_BYTES: usize = 32_767;

/// So many partition numbers, out of order.
fn shuffled(count: i32) -> Vec<i32> {
    (0..count).map(|at| (i64::from(at) * 7_919 % i64::from(count)) as i32).collect()
}

#[test]
fn a_long_name_is_not_told_for_each_partition() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start(data.path());
    let name = "x".repeat(NAME_BYTES);
    let ask = |count| {
        let partition_indexes = shuffled(count).into();
        let topics = vec![describe_producers::RequestTopic { name: &name, partition_indexes }];
        let request = DescribeProducersRequest { topics: topics.into() };
        let mut client = broker.client();
        let response = client.call_in(&request, 0).ok()?;
        let topic = response.topics.first().expect("one");
        assert!(topic.partitions.iter().all(|one| one.error_code == ErrorCode::InvalidTopic));
        Some(topic.partitions.len())
    };
    let before = broker.resident_bytes();
    assert_eq!(ask(30_000), Some(30_000));
    let grown = broker.resident_bytes().saturating_sub(before);
    assert!(grown < 200 * MIB, "{} KiB more", grown / 1024);
    assert_eq!(ask(1_000_000), None, "so many partitions");
}

#[test]
fn a_long_name_is_not_compared_for_each_partition() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start(data.path());
    find_groups(&mut broker.client());
    let name = "x".repeat(NAME_BYTES);
    // The first is answered, the second costs the connection.
    for (count, is_answered) in [(90_000, true), (3_000_000, false)] {
        let spent = broker.shard_cpu_during(|| {
            let partition_indexes = shuffled(count).into();
            let topics = vec![OffsetFetchRequestTopic { name: &name, partition_indexes }];
            let topics = Some(topics.into());
            let request = OffsetFetchRequest { group_id: "g", topics, ..Default::default() };
            assert_eq!(broker.client().call_in(&request, 5).is_ok(), is_answered);

            let partitions = shuffled(count).into();
            let topics = vec![describe_log_dirs::RequestTopic { topic: &name, partitions }];
            let request = DescribeLogDirsRequest { topics: Some(topics.into()) };
            assert_eq!(broker.client().call_in(&request, 1).is_ok(), is_answered);
        });
        println!("{count} partitions: {spent:?}");
        assert!(spent < SHARD_CPU_MAX, "{spent:?}");
    }
}

#[test]
fn a_long_name_is_not_remembered() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start(data.path());
    for (len, error) in [(249, ErrorCode::None), (250, ErrorCode::InvalidTopic)] {
        let name = "x".repeat(len);
        let partitions = vec![fetch::RequestPartition::default()].into();
        let topics = vec![fetch::RequestTopic { topic: &name, partitions, ..Default::default() }];
        let request = FetchRequest {
            topics: topics.into(),
            max_bytes: 1_000,
            session_epoch: 0,
            ..Default::default()
        };
        let mut client = broker.client();
        let response = client.call_in(&request, 7).expect("an answer");
        assert_eq!(response.error_code, error);
        assert_eq!(response.session_id != 0, error == ErrorCode::None);
    }
}

#[test]
fn a_partition_in_thousands_of_topic_entries_is_looked_up_in_none() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start(data.path());
    let mut client = broker.client();
    create(&mut client, "t");
    let partition = [list_offsets::RequestPartition { timestamp: 1, ..Default::default() }];
    let topic = list_offsets::RequestTopic { name: "t", partitions: (&partition).into() };
    let topics = vec![topic; 10_000];
    let request = ListOffsetsRequest { topics: topics.into(), ..Default::default() };
    let response = client.call_in(&request, 5).expect("an answer");
    assert_eq!(response.topics.len(), 10_000);
    let mut each = response.topics.iter().flat_map(|topic| topic.partitions.first());
    assert!(each.all(|one| one.error_code == ErrorCode::InvalidRequest));
}

#[test]
fn groups_with_long_names_hide_no_other_from_the_operator() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start(data.path());
    let mut client = broker.client();
    create(&mut client, "t");
    find_groups(&mut client);
    for name in (0..36).map(|number| format!("é{number:032000}")).chain(["other".into()]) {
        commit(&mut client, &name, "t", 1, "");
    }
    let mut list = Command::new(env!("CARGO_BIN_EXE_ringbolt"));
    list.args(["group", "list", "--bootstrap-server", &broker.address.to_string()]);
    let listed = list.output().expect("the binary starts");
    assert!(listed.status.success(), "{}", String::from_utf8_lossy(&listed.stderr));
    assert!(String::from_utf8_lossy(&listed.stdout).contains("other"));
}
