//! Admin operations on special topics and on offsets of missing partitions. A request that allows
//! no time also gets its true result.

use wire::create_partitions::{CreatePartitionsRequest, CreatePartitionsResponse};
use wire::create_topics::{CreateTopicsRequest, CreateTopicsResponse};
use wire::fetch;
use wire::fetch::{FetchRequest, FetchResponse};
use wire::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse,
};
use wire::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
    OffsetDeleteResponse,
};
use wire::unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};

use super::*;

/// Looks for the coordinator of `group`, so that there is a topic for groups.
async fn find_group(on: &Connection, group: &str) -> ErrorCode {
    let request = FindCoordinatorRequest { key: group, ..Default::default() };
    let answer = on.call(&request, 2).await;
    answer.read::<FindCoordinatorResponse<'_>>().error_code
}

/// Deletes the records of partition 0 of each topic below its offset; code and first offset left.
async fn delete_records(
    on: &Connection,
    before: &[(&str, i64)],
    timeout_ms: i32,
) -> Vec<(ErrorCode, i64)> {
    let partitions: Vec<_> = before
        .iter()
        .map(|&(_, offset)| [delete_records::RequestPartition { partition_index: 0, offset }])
        .collect();
    let topics: Vec<_> = before
        .iter()
        .zip(&partitions)
        .map(|(&(name, _), partitions)| delete_records::RequestTopic {
            name,
            partitions: partitions.into(),
        })
        .collect();
    let request = DeleteRecordsRequest { topics: topics.into(), timeout_ms };
    let answer = on.call(&request, 2).await;
    let response: DeleteRecordsResponse<'_> = answer.read();
    let each = response.topics.iter().flat_map(|topic| topic.partitions.iter().collect::<Vec<_>>());
    each.map(|partition| (partition.error_code, partition.low_watermark)).collect()
}

async fn widen(on: &Connection, name: &str, count: i32, timeout_ms: i32) -> ErrorCode {
    let topics = [create_partitions::RequestTopic { name, count, assignments: None }];
    let request =
        CreatePartitionsRequest { topics: (&topics).into(), timeout_ms, validate_only: false };
    let answer = on.call(&request, 3).await;
    let response: CreatePartitionsResponse<'_> = answer.read();
    response.topics.first().expect("one topic").error_code
}

#[test]
fn what_machines_remember_is_not_deleted_record_by_record() {
    on_brokers(&[], async |client| {
        let on = client.connect().await;
        assert_eq!(find_group(&on, "g").await, ErrorCode::None);
        for (name, policy) in
            [("usual", "delete"), ("table", "compact"), ("both", "compact,delete"), ("kept", "")]
        {
            let configs = [("cleanup.policy", Some(policy))];
            assert_eq!(create(&on, name, 1, &configs).await.0, ErrorCode::None);
        }
        let all = ["__consumer_offsets", "usual", "table", "both", "kept", "none"];
        let deleted = delete_records(&on, &all.map(|name| (name, 0)), 30_000).await;
        let (none, policy) = ((ErrorCode::None, 0), (ErrorCode::PolicyViolation, -1));
        let unknown = (ErrorCode::UnknownTopicOrPartition, -1);
        let own = (ErrorCode::InvalidTopic, -1);
        assert_eq!(deleted, [own, none, policy, none, none, unknown]);
    });
}

#[test]
fn the_topics_of_machines_keep_their_number_of_partitions() {
    on_brokers(&[("offsets.topic.num.partitions", "5")], async |client| {
        let on = client.connect().await;
        assert_eq!(find_group(&on, "g").await, ErrorCode::None);
        assert_eq!(create(&on, "__transaction_state", 3, &[]).await.0, ErrorCode::None);
        for (name, partitions) in [("__consumer_offsets", 5), ("__transaction_state", 3)] {
            assert_eq!(widen(&on, name, 9, 30_000).await, ErrorCode::InvalidPartitions, "{name}");
            assert_eq!(look_up(&on, name).await.2, partitions);
        }
    });
}

/// Commits offset 5 for partitions of topics, without being a member.
async fn commit(
    on: &Connection,
    version: i16,
    topics: &[(&str, TopicId, &[i32])],
) -> Vec<(i32, ErrorCode)> {
    let partitions: Vec<Vec<_>> = topics
        .iter()
        .map(|(_, _, partitions)| {
            let each = partitions.iter().map(|&partition_index| OffsetCommitRequestPartition {
                partition_index,
                committed_offset: 5,
                ..Default::default()
            });
            each.collect()
        })
        .collect();
    let topics: Vec<_> = topics
        .iter()
        .zip(&partitions)
        .map(|(&(name, topic_id, _), partitions)| OffsetCommitRequestTopic {
            name,
            topic_id,
            partitions: partitions[..].into(),
        })
        .collect();
    let request =
        OffsetCommitRequest { group_id: "g", topics: topics.into(), ..Default::default() };
    let answer = on.call(&request, version).await;
    let response: OffsetCommitResponse<'_> = answer.read();
    let each = response.topics.iter().flat_map(|topic| topic.partitions.iter().collect::<Vec<_>>());
    each.map(|partition| (partition.partition_index, partition.error_code)).collect()
}

async fn forget(on: &Connection, group_id: &str, topics: &[(&str, &[i32])]) -> Vec<ErrorCode> {
    let topics = topics.iter().map(|&(name, partitions)| {
        let each = partitions.iter();
        let each = each.map(|&partition_index| OffsetDeleteRequestPartition { partition_index });
        OffsetDeleteRequestTopic { name, partitions: each.collect() }
    });
    let request = OffsetDeleteRequest { group_id, topics: topics.collect() };
    let answer = on.call(&request, 0).await;
    let response: OffsetDeleteResponse<'_> = answer.read();
    if !response.error_code.is_none() {
        return vec![response.error_code];
    }
    let each = response.topics.iter().flat_map(|topic| topic.partitions.iter().collect::<Vec<_>>());
    each.map(|partition| partition.error_code).collect()
}

#[test]
fn offsets_are_kept_of_partitions_that_exist() {
    on_brokers(&[], async |client| {
        let on = client.connect().await;
        assert_eq!(find_group(&on, "g").await, ErrorCode::None);
        let (_, id) = create(&on, "t", 2, &[]).await;
        let (none, unknown) = (ErrorCode::None, ErrorCode::UnknownTopicOrPartition);
        let loading = (0, ErrorCode::CoordinatorLoadInProgress);
        while commit(&on, 9, &[("t", id, &[0])]).await == [loading] {}
        for version in 2..=10 {
            let topics: [(_, _, &[i32]); 2] = [("t", id, &[7, 1, -1, 0]), ("t", id, &[2])];
            let told = commit(&on, version, &topics).await;
            let expected = [(7, unknown), (1, none), (-1, unknown), (0, none), (2, unknown)];
            assert_eq!(told, expected, "version {version}");
        }
        let gone: [(_, _, &[i32]); 1] = [("x", TopicId::from_bytes([9; 16]), &[0])];
        assert_eq!(commit(&on, 9, &gone).await, [(0, unknown)]);
        assert_eq!(commit(&on, 10, &gone).await, [(0, ErrorCode::UnknownTopicId)]);

        let named: [(_, &[i32]); 2] = [("t", &[7, 1, 0]), ("x", &[0])];
        assert_eq!(forget(&on, "g", &named).await, [unknown, none, none, unknown]);
        assert_eq!(forget(&on, "g", &named[1..]).await, [unknown]);
        // The group is looked at even where nothing is left to forget.
        assert_eq!(forget(&on, "h", &named[1..]).await, [ErrorCode::GroupIdNotFound]);
    });
}

#[test]
fn who_gives_no_time_is_told_what_became_of_it() {
    on_brokers(&[], async |client| {
        let (on, other) = (client.connect().await, client.connect().await);
        let create = async |name, timeout_ms| {
            let (num_partitions, replication_factor) = (2, 1);
            let topics = [create_topics::RequestTopic {
                name,
                num_partitions,
                replication_factor,
                ..Default::default()
            }];
            let request =
                CreateTopicsRequest { topics: (&topics).into(), timeout_ms, ..Default::default() };
            let answer = on.call(&request, 7).await;
            let response: CreateTopicsResponse<'_> = answer.read();
            response.topics.first().expect("one topic").error_code
        };
        for timeout in [0, -1, 1] {
            assert_eq!(create("t", timeout).await, ErrorCode::None);
            assert_eq!(create("t", timeout).await, ErrorCode::TopicAlreadyExists);
            assert_eq!(widen(&on, "t", 3, timeout).await, ErrorCode::None);
            assert_eq!(widen(&on, "t", 3, timeout).await, ErrorCode::InvalidPartitions);
            assert_eq!(append_within(&other, "t", 0, &[5, 6], None, timeout).await, Ok(0));
            let deleted = delete_records(&other, &[("t", 1)], timeout).await;
            assert_eq!(deleted, [(ErrorCode::None, 1)]);
            let deleted = delete_records(&other, &[("t", 9)], timeout).await;
            assert_eq!(deleted, [(ErrorCode::OffsetOutOfRange, -1)]);
            let deleted = delete_records(&other, &[("t", 1), ("t", 2)], timeout).await;
            assert_eq!(deleted, [(ErrorCode::InvalidRequest, -1); 2], "named twice");
            let request = DeleteTopicsRequest {
                topic_names: (&["t"]).into(),
                timeout_ms: timeout,
                ..Default::default()
            };
            let answer = on.call(&request, 5).await;
            let response: DeleteTopicsResponse<'_> = answer.read();
            assert_eq!(response.topics.first().expect("one topic").error_code, ErrorCode::None);
        }
    });
}

#[test]
fn a_lone_broker_that_is_struck_off_comes_back() {
    on_brokers(&[], async |client| {
        let on = client.connect().await;
        create(&on, "t", 3, &[]).await;
        append(&on, "t", 1, &[5, 6], None).await.unwrap();
        for base in [2, 3] {
            let answer = on.call(&UnregisterBrokerRequest { broker_id: 1 }, 0).await;
            let response: UnregisterBrokerResponse<'_> = answer.read();
            assert_eq!(response.error_code, ErrorCode::None);
            client.sleep(std::time::Duration::from_secs(1)).await;
            assert_eq!(look_up(&on, "t").await.2, 3, "each has a leader");
            assert_eq!(append(&on, "t", 1, &[7], None).await, Ok(base));
            assert_eq!(create(&on, &format!("new-{base}"), 1, &[]).await.0, ErrorCode::None);
        }
    });
}

#[test]
fn nobody_waits_longer_than_five_minutes() {
    on_brokers(&[], async |client| {
        let on = client.connect().await;
        create(&on, "t", 1, &[]).await;
        let partitions = [fetch::RequestPartition { partition_max_bytes: 9, ..Default::default() }];
        let partitions = (&partitions).into();
        let topics = [fetch::RequestTopic { topic: "t", partitions, ..Default::default() }];
        let request = FetchRequest {
            min_bytes: i32::MAX,
            max_wait_ms: i32::MAX,
            topics: (&topics).into(),
            ..Default::default()
        };
        let too_late = async {
            client.sleep(std::time::Duration::from_secs(301)).await;
            panic!("it waits for 24 days");
        };
        let answer = futures_lite::future::or(on.call(&request, 11), too_late).await;
        assert_eq!(answer.read::<FetchResponse<'_>>().error_code, ErrorCode::None);
    });
}

#[test]
fn an_internal_topic_stays_compacted() {
    on_brokers(&[], async |client| {
        let on = client.connect().await;
        assert_eq!(find_group(&on, "g").await, ErrorCode::None);
        for (name, config_operation, value, expected) in [
            ("cleanup.policy", SET, Some("delete"), ErrorCode::InvalidConfig),
            ("cleanup.policy", SET, Some("compact,delete"), ErrorCode::InvalidConfig),
            ("cleanup.policy", DELETE, None, ErrorCode::InvalidConfig),
            ("cleanup.policy", SET, Some("compact"), ErrorCode::None),
            ("segment.ms", SET, Some("60000"), ErrorCode::None),
        ] {
            let configs = vec![ChangedEntry { name, config_operation, value }].into();
            let change = Change {
                resource_type: RESOURCE_TOPIC,
                resource_name: "__consumer_offsets",
                configs,
            };
            let request = IncrementalAlterConfigsRequest {
                resources: vec![change].into(),
                validate_only: false,
            };
            let answer = on.call(&request, 1).await;
            let response: IncrementalAlterConfigsResponse<'_> = answer.read();
            assert_eq!(response.responses.first().expect("one").error_code, expected, "{value:?}");
        }
    });
}
