//! One client sends the same short request on many connections, and each request needs much memory.

use engine::batch::Codec;
use wire::add_partitions_to_txn::{AddPartitionsToTxnRequest, AddPartitionsToTxnTopic};
use wire::alter_replica_log_dirs::{AlterReplicaLogDirsRequest, RequestDir, RequestTopic};
use wire::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use wire::encode_request;
use wire::end_txn::EndTxnRequest;
use wire::find_coordinator::FindCoordinatorRequest;
use wire::init_producer_id::InitProducerIdRequest;
use wire::join_group::JoinGroupRequest;
use wire::sync_group::SyncGroupRequest;

use super::grow::until;
use super::hostile::{MIB, connect, raise_descriptors};
use super::hostile_answers::{create_with, find_groups};
use super::*;

/// The most that a crowd may add to the broker's memory. The shard's budget is a part of it.
const GROWTH_MAX: usize = 150 * MIB;

fn start(data: &Path) -> Broker {
    raise_descriptors();
    let variables = [
        ("RINGBOLT_SHARD_QUEUED_BYTES_MAX", "16777216"),
        ("RINGBOLT_SHARDS", "1"),
        // Otherwise freed memory stays resident for a second, and a faster machine frees more in that time.
        ("MIMALLOC_PURGE_DELAY", "0"),
    ];
    Broker::start_with(data, &variables)
}

/// Sends `rounds` frames on each of `count` connections, and waits until all have an answer or are closed.
fn stays_small(
    broker: &Broker,
    (rounds, count): (usize, usize),
    mut frame: impl FnMut(usize) -> Vec<u8>,
) {
    let mut crowd: Vec<_> = (0..count).map(|_| connect(broker)).collect();
    let before = broker.peak_bytes();
    for at in 0..rounds * count {
        crowd[at % count].write_all(&frame(at)).expect("it reads");
    }
    for stream in &mut crowd {
        let _ = stream.read(&mut [0]);
    }
    let grown = broker.peak_bytes().saturating_sub(before);
    assert!(grown < GROWTH_MAX, "{} MiB more", grown / MIB);
}

#[test]
fn long_descriptions_are_built_one_at_a_time() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = start(data.path());
    let names: Vec<_> = (0..10_000).map(|n| format!("{n}")).collect();
    let topic = |name| metadata::RequestTopic { name: Some(name), ..Default::default() };
    let topics = Some(names.iter().map(|name| topic(&**name)).collect());
    let request =
        MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
    let frame = encode_request(&request, 9, 1, None).into_bytes();
    stays_small(&broker, (1, 200), |_| frame.clone());
}

#[test]
fn requests_for_the_controller_are_expanded_one_at_a_time() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = start(data.path());
    let topic = "t".repeat(30_000);
    let topics = vec![TopicPartitions { topic: &topic, partitions: (0..200).collect() }];
    let request =
        ElectLeadersRequest { topic_partitions: Some(topics.into()), ..Default::default() };
    let frame = encode_request(&request, 2, 1, None).into_bytes();
    stays_small(&broker, (1, 40), |_| frame.clone());
}

#[test]
fn long_requests_are_handled_a_few_at_a_time() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = start(data.path());
    create(&mut broker.client(), "t");
    let topics = vec![RequestTopic { name: "t", partitions: vec![0; 5_000].into() }].into();
    let dirs = vec![RequestDir { path: data.path().to_str().expect("UTF-8"), topics }].into();
    let frame = encode_request(&AlterReplicaLogDirsRequest { dirs }, 1, 1, None).into_bytes();
    stays_small(&broker, (1, 500), |_| frame.clone());
}

#[test]
fn the_entries_of_joins_and_syncs_are_copied_a_few_requests_at_a_time() {
    raise_descriptors();
    let protocols = vec![Default::default(); 100_000].into();
    let join = JoinGroupRequest { group_id: "g", protocols, ..Default::default() };
    let assignments = vec![Default::default(); 16_384].into();
    let sync = SyncGroupRequest { group_id: "g", assignments, ..Default::default() };
    for (frame, count) in
        [(encode_request(&join, 6, 1, None), 150), (encode_request(&sync, 4, 1, None), 800)]
    {
        let data = tempfile::tempdir().expect("a directory");
        // The copies wait for the shard of the group.
        let broker = Broker::start_with(data.path(), &[("RINGBOLT_SHARDS", "4")]);
        find_groups(&mut broker.client());
        let frame = frame.into_bytes();
        stays_small(&broker, (1, count), |_| frame.clone());
    }
}

#[test]
fn a_fetch_of_one_byte_does_not_take_a_batch_beyond_the_budget() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = start(data.path());
    create(&mut broker.client(), "t");
    let partitions = vec![fetch::RequestPartition::default()].into();
    let topics = vec![fetch::RequestTopic { topic: "t", partitions, ..Default::default() }].into();
    let poll = FetchRequest {
        max_wait_ms: 5_000,
        min_bytes: 1,
        max_bytes: 1,
        topics,
        ..Default::default()
    };
    let frame = encode_request(&poll, 11, 1, None).into_bytes();
    // All of them wake up for the same batch.
    stays_small(&broker, (1, 1_000), |at| {
        if at == 999 {
            produce_bytes(&mut broker.client(), "t", &vec![1; 900 << 10], -1);
        }
        frame.clone()
    });
}

#[test]
fn a_fetch_session_is_not_copied_beyond_the_budget() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = start(data.path());
    let mut client = broker.client();
    create_with(&mut client, "t", 1);
    let fetch = |topic, count| {
        let each =
            (0..count).map(|partition| fetch::RequestPartition { partition, ..Default::default() });
        let topics =
            vec![fetch::RequestTopic { topic, partitions: each.collect(), ..Default::default() }];
        FetchRequest { topics: topics.into(), ..Default::default() }
    };
    let answer = client.call_in(&FetchRequest { session_epoch: 0, ..fetch("none", 20_000) }, 11);
    let session_id = answer.expect("an answer").session_id;
    let poll = FetchRequest { max_wait_ms: 3_000, min_bytes: 1, ..fetch("t", 1) };
    // A long poll on each connection, and behind it the session's next request.
    stays_small(&broker, (2, 300), |at| {
        let Some(nth) = at.checked_sub(300) else {
            return encode_request(&poll, 11, 1, None).into_bytes();
        };
        let next = FetchRequest { session_id, session_epoch: nth as i32 + 1, ..Default::default() };
        // The epochs must arrive in their order, so the broker has to read the last one first.
        for _ in 0..3 {
            client.call_in(&MetadataRequest::default(), 9).expect("an answer");
        }
        encode_request(&next, 11, 1, None).into_bytes()
    });
}

#[test]
fn refused_verifications_do_not_stay_in_memory() {
    const PARTITIONS: i32 = 500;
    let data = tempfile::tempdir().expect("a directory");
    let broker = start(data.path());
    let mut client = broker.client();
    create_with(&mut client, "t", PARTITIONS);
    let before = broker.peak_bytes();
    for id in 0..7_000_i64 {
        // Only a header: its format, that it is transactional, and its producer.
        let mut batch = [0; 61];
        (batch[11], batch[16], batch[22]) = (49, 2, 16);
        batch[43..51].copy_from_slice(&id.to_be_bytes());
        let records = Some(Records::Here(&batch));
        let partitions =
            (0..PARTITIONS).map(|index| produce::RequestPartition { index, records }).collect();
        let topics =
            vec![produce::RequestTopic { name: "t", partitions, ..Default::default() }].into();
        let request = ProduceRequest {
            transactional_id: Some("nobody"),
            acks: 1,
            topics,
            ..Default::default()
        };
        client.call_in(&request, 9).expect("an answer");
    }
    let grown = broker.peak_bytes().saturating_sub(before);
    assert!(grown < GROWTH_MAX, "{} MiB more", grown / MIB);
}

#[test]
fn transactions_that_end_together_write_their_markers_a_few_at_a_time() {
    const PARTITIONS: i32 = 128;
    const CROWD: usize = 1_000;
    let data = tempfile::tempdir().expect("a directory");
    let broker = start(data.path());
    let mut client = broker.client();
    create_with(&mut client, "t", PARTITIONS);
    let find = FindCoordinatorRequest { key: "any", key_type: 1, ..Default::default() };
    client.call_in(&find, 1).expect("an answer");
    let ends = Vec::from_iter((0..CROWD).map(|number| {
        let transactional_id = &*number.to_string();
        let init = InitProducerIdRequest {
            transactional_id: Some(transactional_id),
            transaction_timeout_ms: 600_000,
            ..Default::default()
        };
        let (producer_id, producer_epoch) = until("a producer id", || {
            let it = client.call_in(&init, 1).expect("an answer");
            (it.error_code == ErrorCode::None).then_some((it.producer_id, it.producer_epoch))
        });
        let topic = AddPartitionsToTxnTopic {
            name: "t",
            partitions: (0..PARTITIONS).collect(),
            ..Default::default()
        };
        let add = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: transactional_id,
            v3_and_below_producer_id: producer_id,
            v3_and_below_producer_epoch: producer_epoch,
            v3_and_below_topics: vec![topic].into(),
            ..Default::default()
        };
        client.call_in(&add, 1).expect("an answer");
        let end = EndTxnRequest { transactional_id, producer_id, producer_epoch, committed: true };
        encode_request(&end, 1, 1, None).into_bytes()
    }));
    let before = broker.peak_bytes();
    stays_small(&broker, (1, CROWD), |at| ends[at].clone());
    until("all markers", || (produce(&mut client, "t", "probe", 1) >= CROWD as i64).then_some(()));
    let grown = broker.peak_bytes().saturating_sub(before);
    assert!(grown < GROWTH_MAX, "{} MiB more", grown / MIB);
}

/// A short batch that inflates to 12 MiB.
pub fn zeros(codec: Codec) -> Vec<u8> {
    let mut builder = BatchBuilder::new(16 << 20).codec(codec);
    let value = Some(&vec![0; 12 * MIB][..]);
    builder
        .push(&NewRecord { timestamp: Timestamp(1), value, ..Default::default() })
        .expect("room");
    builder.build().expect("it compresses")
}

/// A Produce of the same record set for some partitions of topic `t`.
pub fn produce_frame(partitions: std::ops::Range<i32>, records: &[u8], acks: i16) -> Vec<u8> {
    let part = |index| produce::RequestPartition { index, records: Some(Records::Here(records)) };
    let partitions = partitions.map(part).collect();
    let topics = vec![produce::RequestTopic { name: "t", partitions, ..Default::default() }].into();
    encode_request(&ProduceRequest { acks, topics, ..Default::default() }, 9, 1, None).into_bytes()
}

#[test]
fn wide_produces_do_not_start_beyond_the_budget() {
    const PARTITIONS: i32 = 2_000;
    let data = tempfile::tempdir().expect("a directory");
    let broker = start(data.path());
    create_with(&mut broker.client(), "t", PARTITIONS);
    let frame = produce_frame(0..PARTITIONS, &[], 1);
    // The first one opens the partitions.
    stays_small(&broker, (1, 1), |_| frame.clone());
    stays_small(&broker, (1, 1_000), |_| frame.clone());
}

#[test]
fn a_connection_counts_for_as_long_as_it_keeps_its_descriptor() {
    const DESCRIPTORS: usize = 512;
    let data = tempfile::tempdir().expect("a directory");
    let mut limited = Command::new("sh");
    let script = format!("ulimit -n {DESCRIPTORS} && exec \"$0\" \"$@\"");
    limited.args(["-c", &script, env!("CARGO_BIN_EXE_ringbolt")]).env("RINGBOLT_SHARDS", "1");
    let broker = Broker::start_by(&mut limited, data.path());
    create(&mut broker.client(), "t");
    // The first request ends the writer, while the reader waits with the second.
    let frames = [produce_frame(9..10, &[], 0), produce_frame(0..1, &zeros(Codec::Gzip), 1)];
    let (frames, mut most) = (frames.concat(), 0);
    for _ in 0..DESCRIPTORS / 16 {
        (0..32).for_each(|_| drop(connect(&broker).write_all(&frames)));
        // The shard has taken or refused those before it answers this one.
        produce(&mut broker.client_elsewhere(), "t", "v", 1);
        most = most.max(broker.descriptors());
    }
    assert!(most < DESCRIPTORS * 7 / 8, "{most} descriptors");
}

#[test]
fn refused_connections_do_not_use_up_the_rate_of_the_broker() {
    let data = tempfile::tempdir().expect("a directory");
    let variables =
        [("RINGBOLT_MAX_CONNECTION_CREATION_RATE", "4"), ("RINGBOLT_MAX_CONNECTIONS_PER_IP", "2")];
    let broker = Broker::start_with(data.path(), &variables);
    let _crowd: Vec<_> = (0..200).map(|_| connect(&broker)).collect();
    // If the crowd counted, this would wait for 50 seconds, and time out.
    broker.client_elsewhere();
}

#[test]
fn requests_that_wait_keep_no_old_metadata() {
    use wire::join_group::JoinGroupRequestProtocol;
    let data = tempfile::tempdir().expect("a directory");
    let broker = start(data.path());
    let client = &mut broker.client();
    create_with(client, "t", 500);
    find_groups(client);
    let join = JoinGroupRequest {
        group_id: "g",
        session_timeout_ms: 600_000,
        rebalance_timeout_ms: 600_000,
        protocol_type: "x",
        protocols: vec![JoinGroupRequestProtocol { name: "x", metadata: b"" }].into(),
        ..Default::default()
    };
    // All later members wait for this one, and each handshake waits for its join.
    until("a member", || client.call_in(&join, 1).unwrap().error_code.is_none().then_some(()));
    let handshake = wire::sasl::SaslHandshakeRequest::default();
    let frames = [encode_request(&join, 1, 1, None), encode_request(&handshake, 1, 2, None)];
    let frames = frames.map(|frame| frame.into_bytes()).concat();
    let mut change = |number: usize| {
        let replicas = vec![format!("{}:1000000000", 1_000_000_000 + number); 1_400].join(",");
        set(client, (2, "t"), "leader.replication.throttled.replicas", &replicas);
    };
    let mut crowd: Vec<_> = (0..1_000).map(&mut change).map(|()| connect(&broker)).collect();
    let before = broker.peak_bytes();
    for (number, stream) in crowd.iter_mut().enumerate() {
        change(number);
        stream.write_all(&frames).expect("it reads");
    }
    let grown = broker.peak_bytes().saturating_sub(before);
    // The connections take 26 MiB, and each version of the setting 30 KiB.
    assert!(grown < 44 * MIB, "{} MiB more", grown / MIB);
}
