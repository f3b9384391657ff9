//! The effect of settings on data, and the errors reported for refused records.

use engine::batch::{Batch, Header};
use wire::fetch;
use wire::fetch::{FetchRequest, FetchResponse};

use super::*;

/// Sends one batch with acks=all; the answer for its partition.
async fn send(on: &Connection, topic: &str, batch: &[u8]) -> (ErrorCode, Vec<(i32, String)>) {
    let partitions = [produce::RequestPartition { index: 0, records: Some(Records::Here(batch)) }];
    let topics = [produce::RequestTopic {
        name: topic,
        partitions: (&partitions).into(),
        ..Default::default()
    }];
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 30_000,
        topics: (&topics).into(),
        ..Default::default()
    };
    let answer = on.call(&request, 9).await;
    let response: ProduceResponse<'_> = answer.read();
    let told = response.topics.first().and_then(|t| t.partitions.first()).expect("one");
    let errors = told.record_errors.iter();
    let errors = errors.map(|one| (one.batch_index, one.message.unwrap_or_default().into_owned()));
    (told.error_code, errors.collect())
}

/// The first bytes of a partition, or why there are none.
async fn read(on: &Connection, topic: &str) -> Result<Vec<u8>, ErrorCode> {
    let partitions =
        [fetch::RequestPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics =
        [fetch::RequestTopic { topic, partitions: (&partitions).into(), ..Default::default() }];
    let request =
        FetchRequest { max_bytes: 1 << 20, topics: (&topics).into(), ..Default::default() };
    let answer = on.call(&request, 11).await;
    let response: FetchResponse<'_> = answer.read();
    let told = response.topics.first().and_then(|t| t.partitions.first()).expect("one");
    match told.error_code {
        ErrorCode::None => Ok(told.records.map_or(Vec::new(), |records| records.bytes().to_vec())),
        error => Err(error),
    }
}

#[test]
fn every_refused_record_of_a_batch_is_named() {
    let compacted =
        [("cleanup.policy", Some("compact")), ("message.timestamp.before.max.ms", Some("1000"))];
    on_brokers(&[], async |client| {
        let on = client.connect().await;
        create(&on, "t", 1, &compacted).await;
        let mut builder = BatchBuilder::new(1 << 20);
        for (key, timestamp) in [(None, -1), (Some(&b"k"[..]), -1), (Some(b"k"), 5), (None, -1)] {
            let timestamp = Timestamp(timestamp);
            builder.push(&NewRecord { timestamp, key, value: Some(b"v"), headers: &[] }).unwrap();
        }
        let (error, errors) = send(&on, "t", &builder.build().unwrap()).await;
        assert_eq!(error, ErrorCode::InvalidRecord);
        let records: Vec<_> = errors.iter().map(|(record, _)| *record).collect();
        assert_eq!(records, [0, 2, 3]);
        assert!(errors[0].1.contains("key") && errors[1].1.contains("timestamp"), "{errors:?}");
    });
}

#[test]
fn a_partition_that_cannot_be_opened_yet_is_not_unknown() {
    for (seed, shards) in [(1, 1), (2, 3)] {
        let broker = Broker::start(seed, shards, &[]);
        let topic = broker.client(async |client| {
            let on = client.connect().await;
            let (_, topic) = create(&on, "t", 1, &[]).await;
            append(&on, "t", 0, &[1], None).await.unwrap();
            topic
        });
        // Not its segments: the start puts back what a crash took from those, and waits for descriptors.
        let file = format!("/data/{topic}/0/checkpoint");
        broker.fail_disk(Fault::emfile(OpKind::Open).under(&file).times(40));
        broker.restart(End::Kill);
        broker.client(async |client| {
            let on = client.connect().await;
            let error = append(&on, "t", 0, &[1], None).await;
            assert_eq!(error, Err(ErrorCode::KafkaStorageError));
            assert_eq!(read(&on, "t").await, Err(ErrorCode::KafkaStorageError));
            while append(&on, "t", 0, &[1], None).await == Err(ErrorCode::KafkaStorageError) {
                client.sleep(std::time::Duration::from_millis(100)).await;
            }
            assert_eq!(append(&on, "t", 0, &[1], None).await, Ok(2));
        });
    }
}

#[test]
fn a_topic_stores_batches_in_its_own_codec() {
    on_brokers(&[("compression.type", "gzip")], async |client| {
        let on = client.connect().await;
        let value = [7; 3_000];
        let batch = |codec| {
            let mut builder = BatchBuilder::new(1 << 20).codec(codec);
            for value in [&value[..], b"second"] {
                let record =
                    NewRecord { key: Some(b"k"), value: Some(value), ..Default::default() };
                builder.push(&record).unwrap();
            }
            builder.build().unwrap()
        };
        for (name, own, stored) in [
            ("inherits", &[][..], [Some(Codec::Gzip); 5]),
            ("producer", &[("compression.type", Some("producer"))], Codec::ALL.map(Some)),
            ("none", &[("compression.type", Some("uncompressed"))], [Some(Codec::None); 5]),
            ("snappy", &[("compression.type", Some("snappy"))], [Some(Codec::Snappy); 5]),
            (
                "lz4",
                &[("compression.type", Some("lz4")), ("compression.lz4.level", Some("17"))],
                [Some(Codec::Lz4); 5],
            ),
            (
                "zstd",
                &[("compression.type", Some("zstd")), ("compression.zstd.level", Some("-5"))],
                [Some(Codec::Zstd); 5],
            ),
        ] {
            assert_eq!(create(&on, name, 1, own).await.0, ErrorCode::None, "{name}");
            for codec in Codec::ALL {
                assert_eq!(send(&on, name, &batch(codec)).await.0, ErrorCode::None, "{name}");
            }
            let bytes = read(&on, name).await.unwrap();
            let found: Vec<Batch<'_>> =
                engine::batch::batches(&bytes).map(Result::unwrap).collect();
            let codecs: Vec<_> = found.iter().map(|batch| batch.attributes().codec()).collect();
            assert_eq!(codecs, stored, "{name}");
            for (at, batch) in found.iter().enumerate() {
                assert!(batch.verify_crc(), "{name}");
                assert_eq!(Header::base_offset(batch).value(), 2 * at as u64);
                let mut scratch = Vec::new();
                let records = batch.records(&mut scratch, 1 << 20).unwrap();
                let values: Vec<_> =
                    records.map(|record| record.unwrap().value.unwrap().len()).collect();
                assert_eq!(values, [3_000, 6], "{name}");
            }
        }
    });
}

/// Settings that Connect, MirrorMaker 2 and scripts bring along from a Kafka cluster.
#[test]
fn settings_of_kafka_topics_are_taken_as_they_are() {
    let settings = [
        ("file.delete.delay.ms", "1000"),
        ("segment.index.bytes", "1048576"),
        ("segment.jitter.ms", "5000"),
        ("local.retention.ms", "100"),
        ("remote.log.copy.disable", "true"),
        ("leader.replication.throttled.replicas", "0:1,1:2"),
        ("follower.replication.throttled.replicas", "*"),
        ("compression.gzip.level", "9"),
    ];
    on_brokers(
        &[("log.segment.delete.delay.ms", "5"), ("log.roll.jitter.hours", "1")],
        async |client| {
            let on = client.connect().await;
            for (name, value) in settings {
                let topic = format!("t-{name}");
                let created = create(&on, &topic, 1, &[(name, Some(value))]).await.0;
                assert_eq!(created, ErrorCode::None, "{name}");
                let (told, source, _) = setting(&on, &topic, name).await;
                assert_eq!((&*told, source), (value, SOURCE_TOPIC), "{name}");
            }
            let all = settings.map(|(name, value)| (name, Some(value)));
            assert_eq!(create(&on, "all", 1, &all).await.0, ErrorCode::None);
            for (name, value) in [
                ("compression.type", "brotli"),
                ("compression.gzip.level", "0"),
                ("leader.replication.throttled.replicas", "1"),
                ("remote.storage.enable", "true"),
                ("segment.index.bytes", "3"),
            ] {
                let created = create(&on, "bad", 1, &[(name, Some(value))]).await.0;
                assert_eq!(created, ErrorCode::InvalidConfig, "{name}");
            }
        },
    );
}

/// Changes one setting of a broker, or of all (`""`).
pub async fn give(on: &Connection, broker: &str, name: &str, value: Option<&str>) -> ErrorCode {
    let config_operation = if value.is_some() { SET } else { DELETE };
    let configs = [ChangedEntry { name, config_operation, value }];
    let resources = [Change {
        resource_type: RESOURCE_BROKER,
        resource_name: broker,
        configs: (&configs).into(),
    }];
    let resources = (&resources).into();
    let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
    let answer = on.call(&request, 1).await;
    let response: IncrementalAlterConfigsResponse<'_> = answer.read();
    response.responses.first().expect("one").error_code
}

/// Describes a setting of one broker, or of all (`""`): its value, whether it is fixed, and its
/// sources.
async fn told(on: &Connection, broker: &str, name: &str) -> Option<(String, bool, Vec<i8>)> {
    let keys = [name];
    let resources = [RequestResource {
        resource_type: RESOURCE_BROKER,
        resource_name: broker,
        configuration_keys: Some((&keys).into()),
    }];
    let request = DescribeConfigsRequest {
        resources: (&resources).into(),
        include_synonyms: true,
        include_documentation: true,
    };
    let answer = on.call(&request, 4).await;
    let response: DescribeConfigsResponse<'_> = answer.read();
    let entry = response.results.first().expect("one").configs.first()?;
    let sources: Vec<_> = entry.synonyms.iter().map(|synonym| synonym.source).collect();
    assert_eq!(sources.first().copied().unwrap_or(SOURCE_DEFAULT), entry.config_source);
    Some((entry.value.unwrap_or_default().into_owned(), entry.read_only, sources))
}

#[test]
fn settings_of_brokers_change_while_they_run() {
    let (own, all) = (SOURCE_DYNAMIC_BROKER, SOURCE_DYNAMIC_DEFAULT_BROKER);
    let (file, usual) = (SOURCE_STATIC_BROKER, SOURCE_DEFAULT);
    for (seed, shards) in [(1, 1), (2, 3)] {
        let broker = Broker::start(seed, shards, &[("message.max.bytes", "2000")]);
        broker.client(async |client| {
            let (on, other) = (client.connect().await, client.connect().await);
            create(&on, "t", 1, &[]).await;
            let name = "message.max.bytes";
            let expected = Some(("2000".into(), false, vec![file, usual]));
            assert_eq!(told(&on, "1", name).await, expected);
            assert_eq!(give(&on, "", name, Some("50")).await, ErrorCode::None);
            let expected = Some(("50".into(), false, vec![all, file, usual]));
            assert_eq!(told(&other, "1", name).await, expected);
            assert_eq!(told(&other, "", name).await, Some(("50".into(), false, vec![all])));
            let (value, source, synonyms) = setting(&other, "t", "max.message.bytes").await;
            assert_eq!((&*value, source), ("50", all));
            assert_eq!(synonyms.len(), 3);
            let large = append(&other, "t", 0, &[5], None).await;
            assert_eq!(large, Err(ErrorCode::MessageTooLarge), "it is in force");
            assert_eq!(give(&other, "1", name, Some("3000")).await, ErrorCode::None);
            let expected = Some(("3000".into(), false, vec![own, all, file, usual]));
            assert_eq!(told(&on, "1", name).await, expected);
            assert_eq!(append(&on, "t", 0, &[5], None).await, Ok(0));

            // Kafka's tools set these; some mean nothing here.
            for (name, default) in
                [("background.threads", Some("10")), ("leader.replication.throttled.rate", None)]
            {
                let unset = default.map(|text| (text.to_owned(), false, vec![]));
                assert_eq!(told(&on, "1", name).await, unset, "{name}");
                assert_eq!(give(&on, "1", name, Some("7")).await, ErrorCode::None, "{name}");
                assert_eq!(told(&on, "1", name).await, Some(("7".into(), false, vec![own])));
                assert_eq!(give(&on, "1", name, None).await, ErrorCode::None, "{name}");
                assert_eq!(told(&on, "1", name).await, unset, "{name}");
            }
            for (broker, name, value) in [
                ("1", "node.id", "2"),
                ("", "log.retention.hours", "2"),
                ("", "log.retention.ms", "soon"),
                ("", "background.threads", "0"),
                ("1", "min.insync.replicas", "1"),
                ("2", "log.retention.ms", "1"),
            ] {
                let error = give(&on, broker, name, Some(value)).await;
                assert_eq!(error, ErrorCode::InvalidRequest, "{name}");
            }
            assert!(told(&on, "1", "node.id").await.is_some_and(|(_, fixed, _)| fixed));
        });
        broker.restart(End::PowerCut);
        broker.client(async |client| {
            let on = client.connect().await;
            let name = "message.max.bytes";
            assert_eq!(append(&on, "t", 0, &[5], None).await, Ok(1), "its own is in force");
            assert_eq!(give(&on, "1", name, None).await, ErrorCode::None);
            let large = append(&on, "t", 0, &[5], None).await;
            assert_eq!(large, Err(ErrorCode::MessageTooLarge));
            assert_eq!(give(&on, "", name, None).await, ErrorCode::None);
            assert_eq!(append(&on, "t", 0, &[5], None).await, Ok(2));
        });
    }
}

#[test]
fn retention_looks_as_often_as_it_was_told() {
    on_brokers(&[("log.retention.check.interval.ms", "100")], async |client| {
        let on = client.connect().await;
        create(&on, "t", 1, &[]).await;
        append(&on, "t", 0, &[1], None).await.expect("a record of 1970");
        client.sleep(std::time::Duration::from_secs(2)).await;
        assert_eq!(find(&on, "t", 0, -2, -1).await.map(|(_, offset, _)| offset), Ok(1));
    });
}
