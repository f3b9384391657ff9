//! Small requests that cause much work, on a whole broker.

use std::sync::atomic::Ordering;
use std::time::Duration;

use engine::batch::{Batch, BatchBuilder, Codec, NewRecord};
use engine::time::Timestamp;
use wire::alter_configs::{
    Change, ChangedEntry, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, SET,
};
use wire::create_topics::{
    CreateTopicsRequest, CreateTopicsResponse, RequestConfig, RequestTopic as NewTopic,
};
use wire::delegation_tokens::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, ExpireDelegationTokenRequest,
    ExpireDelegationTokenResponse,
};
use wire::delete_groups::DeleteGroupsRequest;
use wire::delete_records::DeleteRecordsRequest;
use wire::delete_topics::{DeleteTopicsRequest, DeleteTopicsResponse};
use wire::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResponse, RESOURCE_TOPIC, RequestResource,
};
use wire::describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use wire::describe_topic_partitions::DescribeTopicPartitionsRequest;
use wire::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use wire::fetch::{FetchRequest, FetchResponse};
use wire::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use wire::list_groups::ListGroupsRequest;
use wire::metadata::MetadataRequest;
use wire::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use wire::produce::ProduceRequest;
use wire::{ErrorCode, Records, delete_records, encode_request, fetch, produce};

use crate::broker::{Broker, Connection};
use crate::consumer_groups::find;
use crate::late::log_in;
use crate::long_batches::{base_of, produce};
use crate::owners::{shared, shared_on};
use crate::sim_cluster::identities::{INTRUDER, NODE};

pub async fn create(on: &Connection, num_partitions: i32, settings: &[(&str, &str)]) {
    create_named(on, "t", num_partitions, settings).await;
}

pub async fn create_named(
    on: &Connection,
    name: &str,
    num_partitions: i32,
    settings: &[(&str, &str)],
) {
    let setting = |&(name, value)| RequestConfig { name, value: Some(value) };
    let configs = Vec::from_iter(settings.iter().map(setting)).into();
    let topics =
        [NewTopic { name, num_partitions, replication_factor: 1, configs, ..Default::default() }];
    on.call(&CreateTopicsRequest { topics: (&topics).into(), ..Default::default() }, 7).await;
}

/// Where the first batch of a topic begins.
async fn first_offset(on: &Connection, topic: &str) -> u64 {
    let partitions = [fetch::RequestPartition { partition_max_bytes: 1, ..Default::default() }];
    let topics =
        [fetch::RequestTopic { topic, partitions: (&partitions).into(), ..Default::default() }];
    let request = FetchRequest { topics: (&topics).into(), ..Default::default() };
    let answer = on.call(&request, 12).await;
    let response: FetchResponse<'_> = answer.read();
    let part = response.topics.first().and_then(|topic| topic.partitions.first());
    let records = part.and_then(|part| part.records).expect("records");
    Batch::first(records.bytes()).expect("one").base_offset().value()
}

#[test]
fn a_topic_that_is_too_costly_for_the_ordinary_cleaner_is_compacted_all_the_same() {
    let batch = |codec, bytes| {
        let (mut builder, value) = (BatchBuilder::new(u32::MAX).codec(codec), vec![0; bytes]);
        let (key, value) = (Some(&b"k"[..]), Some(&value[..]));
        builder.push(&NewRecord { timestamp: Timestamp(1), key, value, headers: &[] }).unwrap();
        builder.build().expect("it is a batch")
    };
    let (zeros, plain) = (batch(Codec::Zstd, 1 << 20), batch(Codec::None, 900_000));
    Broker::start(1, 1, &[]).client(async |client| {
        let on = client.connect().await;
        create(&on, 1, &[("cleanup.policy", "compact"), ("segment.bytes", "1048576")]).await;
        for batch in [&zeros; 20].into_iter().chain([&plain; 2]) {
            base_of(&on.exchange(&produce(0, batch)).await.expect("an answer"));
        }
        client.sleep(Duration::from_secs(60)).await;
        assert_eq!(first_offset(&on, "t").await, 20);
    });
}

/// Sets the retention of "t", and tells whether that was done.
async fn alter(on: &Connection, days: u64) -> bool {
    let value = (days * 86_400_000).to_string();
    let configs =
        [ChangedEntry { name: "retention.ms", config_operation: SET, value: Some(&value) }];
    let (resource_type, configs) = (RESOURCE_TOPIC, (&configs).into());
    let resources = [Change { resource_type, resource_name: "t", configs }];
    let request =
        IncrementalAlterConfigsRequest { resources: (&resources).into(), validate_only: false };
    let answer = on.call(&request, 1).await;
    let response: IncrementalAlterConfigsResponse<'_> = answer.read();
    response.responses.first().expect("one").error_code == ErrorCode::None
}

#[test]
fn clients_share_forty_repairs_and_can_still_revoke_a_token() {
    let broker = shared(&[("delegation.token.secret.key", "secret")]);
    let hmac = broker.client(async |client| {
        let request = CreateDelegationTokenRequest { max_lifetime_ms: -1, ..Default::default() };
        let answer = log_in(&client, "sure").await.call(&request, 2).await;
        answer.read::<CreateDelegationTokenResponse<'_>>().hmac.to_vec()
    });
    broker.leave_free(16);
    broker.client(async |client| {
        assert!(alter(&log_in(&client, NODE).await, 100).await, "it finds the disk low");
        for (days, user) in (1..=41).zip([INTRUDER, "sure", "plain"].into_iter().cycle()) {
            assert_eq!(alter(&log_in(&client, user).await, days).await, days <= 40);
        }
        for (expiry_time_period_ms, passes) in [(3_600_000, false), (-1, true)] {
            let request = ExpireDelegationTokenRequest { hmac: &hmac, expiry_time_period_ms };
            let answer = log_in(&client, "sure").await.call(&request, 2).await;
            let response: ExpireDelegationTokenResponse = answer.read();
            assert_eq!(response.error_code == ErrorCode::None, passes);
        }
    });
}

#[test]
fn the_last_of_a_disk_is_for_deletions_and_a_few_repairs() {
    let broker = shared(&[]);
    let create = async |on: &Connection, name: &str| {
        let topics =
            [NewTopic { name, num_partitions: 1, replication_factor: 1, ..Default::default() }];
        let request = CreateTopicsRequest { topics: (&topics).into(), ..Default::default() };
        let answer = on.call(&request, 7).await;
        let response: CreateTopicsResponse<'_> = answer.read();
        response.topics.first().expect("one").error_code == ErrorCode::None
    };
    // The reserve is 32 parts.
    broker.leave_free(16);
    broker.client(async |client| {
        let (on, other) = (log_in(&client, NODE).await, log_in(&client, INTRUDER).await);
        assert!(alter(&on, 100).await, "it finds the disk low");
        assert!(!create(&other, "u").await);
        for days in 1..=15 {
            assert!(alter(&other, days).await);
        }
        assert!(alter(&log_in(&client, "sure").await, 99).await);
        assert!(create(&on, "v").await);
    });
    broker.leave_free(4);
    broker.client(async |client| {
        let on = log_in(&client, NODE).await;
        assert!(alter(&on, 100).await, "the 17th");
        assert!(!create(&on, "u").await);
        for days in 18..=51 {
            assert_eq!(alter(&on, days).await, days <= 50);
        }
        let request = DeleteTopicsRequest { topic_names: vec!["t"].into(), ..Default::default() };
        let answer = on.call(&request, 5).await;
        let response: DeleteTopicsResponse<'_> = answer.read();
        assert_eq!(response.topics.first().expect("one").error_code, ErrorCode::None);
    });
    broker.leave_free(100);
    broker.client(async |client| assert!(create(&log_in(&client, INTRUDER).await, "u").await));
}

#[test]
fn reads_that_find_only_a_longer_batch_use_up_a_fetch() {
    let broker = Broker::start(1, 1, &[]);
    broker.client(async |client| {
        let on = client.connect().await;
        create(&on, 5, &[]).await;
        for (partition, bytes) in [(0, 10), (1, 3_000), (2, 3_000), (3, 3_000), (4, 100)] {
            let mut builder = BatchBuilder::new(1 << 20);
            let value = vec![1; bytes];
            builder.push(&NewRecord { value: Some(&value), ..Default::default() }).expect("room");
            let frame = produce(partition, &builder.build().expect("uncompressed"));
            assert_eq!(base_of(&on.exchange(&frame).await.expect("an answer")), 0);
        }
    });
    // The cache would give the last partition's batch without a read.
    broker.restart(engine::env::sim::End::Kill);
    broker.client(async |client| {
        let on = client.connect().await;
        for (max_bytes, expected) in [(7_000, 2), (6_000, 1)] {
            let of = |partition| fetch::RequestPartition {
                partition,
                partition_max_bytes: 2_000,
                ..Default::default()
            };
            let partitions = (0..5).map(of).collect();
            let topics = vec![fetch::RequestTopic { topic: "t", partitions, ..Default::default() }];
            let request = FetchRequest { max_bytes, topics: topics.into(), ..Default::default() };
            let answer = on.call(&request, 11).await;
            let response: FetchResponse<'_> = answer.read();
            let partitions = response.topics.first().expect("one").partitions;
            let served = partitions.iter().filter_map(|it| it.records);
            assert_eq!(served.filter(|records| !records.bytes().is_empty()).count(), expected);
        }
    });
}

#[test]
fn a_name_that_no_topic_can_have_is_not_copied_for_many_partitions() {
    Broker::start(1, 1, &[]).client(async |client| {
        for (bytes, count, is_served) in
            [(249, 10_000, true), (6_000, 9, true), (6_000, 999, false)]
        {
            let name = "t".repeat(bytes);
            let topics = vec![TopicPartitions { topic: &name, partitions: (0..count).collect() }];
            let request =
                ElectLeadersRequest { topic_partitions: Some(topics.into()), ..Default::default() };
            let frame = encode_request(&request, 2, 1, None).into_bytes();
            assert_eq!(client.connect().await.exchange(&frame).await.is_some(), is_served);
        }
    });
}

/// How many times as long a request about one topic takes as about another, at best: the machine may be busy.
async fn least_ratio<'a>(
    took: impl AsyncFn(&'a str) -> Duration,
    one: &'a str,
    other: &'a str,
) -> f64 {
    let mut least = f64::MAX;
    for _ in 0..5 {
        least = least.min(took(one).await.div_duration_f64(took(other).await));
    }
    least
}

#[test]
fn the_settings_of_a_topic_are_read_once_for_a_request() {
    Broker::start(1, 1, &[]).client(async |client| {
        let on = client.connect().await;
        let (list, padded) = ("1:1,".repeat(250), format!("{:0>1000}", 1));
        let lists = ["leader", "follower"].map(|of| format!("{of}.replication.throttled.replicas"));
        let settings = [(&*lists[0], &*list), (&lists[1], &list), ("flush.ms", &padded)];
        create(&on, 1, &settings).await;
        let took = async |name| {
            let topics = vec![delete_records::RequestTopic { name, ..Default::default() }; 100_000];
            let request = DeleteRecordsRequest { topics: topics.into(), ..Default::default() };
            let begun = std::time::Instant::now();
            on.call(&request, 2).await;
            begun.elapsed()
        };
        let ratio = least_ratio(took, "t", "u").await;
        assert!(ratio < 4.0, "{ratio} times an unknown topic");
    });
}

#[test]
fn offsets_are_compacted_while_the_rounds_of_other_topics_last() {
    let settings =
        [("offsets.topic.num.partitions", "1"), ("offsets.topic.segment.bytes", "1048576")];
    let broker = Broker::start(1, 1, &settings);
    broker.compacting[..2].iter().for_each(|busy| busy.store(1, Ordering::Relaxed));
    broker.client(async |client| {
        let (on, group_id) = (client.connect().await, &*"g".repeat(32_000));
        create(&on, 1, &[]).await;
        find(&client, &on).await;
        let partitions = vec![OffsetCommitRequestPartition::default()].into();
        let topics = vec![OffsetCommitRequestTopic { name: "t", partitions, ..Default::default() }];
        let request = OffsetCommitRequest { group_id, topics: topics.into(), ..Default::default() };
        for _ in 0..50 {
            on.call(&request, 8).await;
        }
        client.sleep(Duration::from_secs(60)).await;
        assert!(first_offset(&on, "__consumer_offsets").await > 20);
    });
}

#[test]
fn groups_that_come_and_go_leave_nothing_on_the_disk() {
    let settings =
        [("offsets.topic.num.partitions", "1"), ("offsets.topic.segment.bytes", "1048576")];
    Broker::start(1, 1, &settings).client(async |client| {
        let on = client.connect().await;
        create(&on, 1, &[]).await;
        find(&client, &on).await;
        let commit = async |group_id: &str| {
            let partitions = vec![OffsetCommitRequestPartition::default()].into();
            let topic = OffsetCommitRequestTopic { name: "t", partitions, ..Default::default() };
            let topics = vec![topic].into();
            on.call(&OffsetCommitRequest { group_id, topics, ..Default::default() }, 8).await;
        };
        for name in (0..50).map(|n| format!("{n:32000}")) {
            commit(&name).await;
            on.call(&DeleteGroupsRequest { groups_names: vec![&*name].into() }, 2).await;
        }
        // Only so many that the last tombstone is in a closed segment.
        for _ in 0..40 {
            commit(&"g".repeat(32_000)).await;
        }
        for _ in 0..2 {
            client.sleep(Duration::from_secs(400)).await;
            find(&client, &on).await;
        }
        let answer = on.call(&DescribeLogDirsRequest::default(), 4).await;
        let dir = answer.read::<DescribeLogDirsResponse<'_>>().results.first().expect("one");
        let each = dir.topics.iter().filter_map(|topic| topic.partitions.first());
        let bytes: i64 = each.map(|it| it.partition_size).sum();
        assert!(bytes < 1_200_000, "{bytes}");
    });
}

#[test]
fn a_producer_id_does_not_tell_the_next() {
    Broker::start(1, 1, &[]).client(async |client| {
        let (on, mut ids) = (client.connect().await, Vec::new());
        for _ in 0..20 {
            let answer = on.call(&InitProducerIdRequest::default(), 4).await;
            ids.push(answer.read::<InitProducerIdResponse>().producer_id);
        }
        ids.sort_unstable();
        assert!(ids[0] >= 0 && ids.windows(2).all(|two| two[1] - two[0] > 1 << 30), "{ids:?}");
    });
}

/// Creates a topic whose partitions are worth compacting.
async fn dirty(on: &Connection, name: &str, partitions: i32) {
    create_named(on, name, partitions, &[("cleanup.policy", "compact"), ("segment.ms", "5")]).await;
    for timestamp in [1, 2, 100].map(Timestamp) {
        let (mut builder, key) = (BatchBuilder::new(1 << 20), Some(&b"k"[..]));
        builder.push(&NewRecord { timestamp, key, value: key, headers: &[] }).expect("room");
        let batch = builder.build().expect("uncompressed");
        let of = |index| produce::RequestPartition { index, records: Some(Records::Here(&batch)) };
        let partitions = (0..partitions).map(of).collect();
        let topics = vec![produce::RequestTopic { name, partitions, ..Default::default() }].into();
        on.call(&ProduceRequest { acks: 1, timeout_ms: 60_000, topics, ..Default::default() }, 9)
            .await;
    }
}

#[test]
fn the_cleaners_settings_decide_how_many_shards_compact() {
    for (setting, busy, is_compacted) in [
        (("log.cleaner.enable", "true"), 0, true),
        (("log.cleaner.enable", "false"), 0, false),
        (("log.cleaner.threads", "0"), 0, false),
        (("log.cleaner.threads", "1"), 1, false),
        (("log.cleaner.threads", "2"), 1, true),
    ] {
        let broker = Broker::start(1, 2, &[("log.cleaner.backoff.ms", "100"), setting]);
        broker.compacting[0].fetch_add(busy, Ordering::Relaxed);
        broker.client(async |client| {
            let on = client.connect().await;
            dirty(&on, "t", 1).await;
            client.sleep(Duration::from_secs(2)).await;
            assert_eq!(first_offset(&on, "t").await > 0, is_compacted, "{setting:?}");
        });
    }
}

#[test]
fn many_dirty_logs_of_one_topic_do_not_come_before_all_others() {
    let broker = Broker::start(1, 1, &[("log.cleaner.backoff.ms", "100")]);
    broker.compacting[0].store(1, Ordering::Relaxed);
    broker.client(async |client| {
        let on = client.connect().await;
        dirty(&on, "many", 400).await;
        let names = Vec::from_iter(('A'..='Z').map(String::from));
        for name in &names {
            dirty(&on, name, 1).await;
        }
        broker.compacting[0].store(0, Ordering::Relaxed);
        // All rounds together take 2.7 s.
        let begun = client.now();
        for name in &names {
            while first_offset(&on, name).await == 0 {
                assert!(client.now().since(begun) < Duration::from_millis(1_500), "{name}");
                client.sleep(Duration::from_millis(50)).await;
            }
        }
    });
}

/// Asks for one setting of each topic.
fn describing<'a>(names: impl Iterator<Item = &'a str>) -> DescribeConfigsRequest<'a> {
    let of = |resource_name| RequestResource {
        resource_type: RESOURCE_TOPIC,
        resource_name,
        configuration_keys: Some(vec!["segment.ms"].into()),
    };
    DescribeConfigsRequest { resources: names.map(of).collect(), ..Default::default() }
}

#[test]
fn long_descriptions_of_one_client_delay_no_other_and_repeat_little() {
    let broker = Broker::start(1, 1, &[]);
    let other = broker.other_host();
    broker.client(async |client| {
        let (on, beside) = (client.connect().await, other.connect().await);
        create(&on, 201, &[]).await;
        let is_done = std::cell::Cell::new(false);
        let slow = async {
            let answer = on.call(&describing(std::iter::repeat_n("t", 65_000)), 4).await;
            is_done.set(true);
            let response: DescribeConfigsResponse<'_> = answer.read();
            response.results.iter().filter(|it| it.error_code.is_none()).count()
        };
        let quick = async {
            let mut longest = Duration::ZERO;
            while !is_done.get() {
                let begun = client.now();
                beside.call(&MetadataRequest { topics: None, ..Default::default() }, 9).await;
                longest = longest.max(client.now().since(begun));
            }
            longest
        };
        let (described, longest) = futures_lite::future::zip(slow, quick).await;
        // The slow request takes 70 ms of simulated time.
        assert!(longest < Duration::from_millis(8), "{longest:?}");
        assert_eq!(described, 1_024);
    });
}

#[test]
fn batches_with_a_foreign_producer_id_cost_no_more_in_a_wide_topic() {
    shared_on(1, &[]).client(async |client| {
        let on = log_in(&client, INTRUDER).await;
        create_named(&on, "wide", 1_000, &[]).await;
        create_named(&on, "thin", 1, &[]).await;
        let answer = log_in(&client, "sure")
            .await
            .call(&InitProducerIdRequest { transactional_id: None, ..Default::default() }, 4)
            .await;
        let id = engine::ids::ProducerId(answer.read::<InitProducerIdResponse>().producer_id);
        let by = engine::batch::Producer {
            id,
            epoch: engine::ids::ProducerEpoch(0),
            base_sequence: None,
        };
        let mut builder = BatchBuilder::new(1 << 20).producer(by);
        builder.push(&NewRecord::default()).expect("room");
        let batch = builder.build().expect("uncompressed");
        let took = async |name| {
            let partitions =
                vec![produce::RequestPartition { index: 0, records: Some(Records::Here(&batch)) }]
                    .into();
            let topics =
                vec![produce::RequestTopic { name, partitions, ..Default::default() }; 10_000]
                    .into();
            let begun = std::time::Instant::now();
            on.call(&ProduceRequest { acks: 1, topics, ..Default::default() }, 9).await;
            begun.elapsed()
        };
        let ratio = least_ratio(took, "wide", "thin").await;
        assert!(ratio < 2.0, "{ratio} times a narrow topic");
    });
}

#[test]
fn a_description_that_waits_ends_when_its_client_leaves() {
    Broker::start(1, 1, &[("max.connections.per.ip", "4")]).client(async |client| {
        let on = client.connect().await;
        create(&on, 201, &[]).await;
        // This takes the client's queue for 70 ms.
        let slow = describing(std::iter::repeat_n("t", 65_000));
        for is_paged in [false, true] {
            on.send(&slow, 4).await;
            client.sleep(Duration::from_millis(10)).await;
            for _ in 0..3 {
                let leaving = client.connect().await;
                match is_paged {
                    true => leaving.send(&DescribeTopicPartitionsRequest::default(), 0).await,
                    false => {
                        leaving
                            .send(&MetadataRequest { topics: None, ..Default::default() }, 9)
                            .await
                    }
                }
            }
            client.sleep(Duration::from_millis(10)).await;
            let next = client.connect().await;
            next.send(&ListGroupsRequest::default(), 5).await;
            assert!(next.receive(5).await.is_some(), "their connections still count");
            on.receive(4).await;
        }
    });
}
