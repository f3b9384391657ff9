//! Work that takes a broker long: batches of hundreds of thousands of records, recompression, and
//! expressions matched against thousands of names. Only the sender waits.

use engine::batch::Codec;
use engine::ids::{PartitionIndex, TopicPartition};
use net::broker::placement::owner;
use wire::alter_configs::{Change, ChangedEntry, IncrementalAlterConfigsRequest, SET};
use wire::client_quotas::{
    AlterClientQuotasRequest, Alteration, DescribeClientQuotasRequest, EntityPart, QuotaOp,
};
use wire::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use wire::create_topics::{CreateTopicsRequest, RequestTopic};
use wire::describe_configs::RESOURCE_TOPIC;
use wire::heartbeat::HeartbeatRequest;
use wire::list_offsets::ListOffsetsRequest;
use wire::message::Float;
use wire::{encode_request, list_offsets};

use super::hostile::{MIB, connect, raise_descriptors};
use super::hostile_answers::{create_with, find_groups};
use super::hostile_crowds::{produce_frame, zeros};
use super::*;

/// The CPU time that a shard may typically spend ahead of a heartbeat. A shard is one thread, and
/// everybody's heartbeats are answered there.
const MEDIAN_SHARD_CPU_MAX: Duration = Duration::from_millis(50);
/// Clients that send slow work.
const HOSTILE: usize = 4;
/// Partitions that one request names.
const PARTITIONS: i32 = 8;

/// Samples for a second how much work a shard does ahead of a heartbeat.
fn assert_shards_yield(broker: &Broker, client: &mut Client) {
    let request = HeartbeatRequest { group_id: "g", member_id: "m", ..Default::default() };
    let mut spent = [(); 31].map(|()| {
        std::thread::sleep(Duration::from_millis(30));
        broker.shard_cpu_during(|| _ = client.call_in(&request, 4).expect("an answer"))
    });
    spent.sort_unstable();
    assert!(spent[spent.len() / 2] <= MEDIAN_SHARD_CPU_MAX, "{spent:?}");
}

/// Some clients send these frames, one after the other, for as long as the broker lives, and never
/// read an answer.
fn hammer(broker: &Broker, frame: impl Fn(usize) -> Vec<u8> + Clone + Send + 'static) {
    for client in 0..HOSTILE {
        let (mut stream, frame) = (connect(broker), frame.clone());
        std::thread::spawn(move || {
            let mut numbers = (client..).step_by(HOSTILE);
            while stream.write_all(&frame(numbers.next().expect("no end"))).is_ok() {}
        });
    }
}

/// A Produce of one batch for each partition of a topic.
fn produce_to_all(topic: &str, batch: &[u8]) -> Vec<u8> {
    let records = Some(Records::Here(batch));
    let each = (0..PARTITIONS).map(|index| produce::RequestPartition { index, records });
    let topics =
        [produce::RequestTopic { name: topic, partitions: each.collect(), ..Default::default() }];
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 30_000,
        topics: (&topics).into(),
        ..Default::default()
    };
    encode_request(&request, 9, 1, Some("hostile")).into_bytes()
}

fn configure(client: &mut Client, topic: &str, settings: &[(&str, &str)]) {
    let entries = settings.iter().map(|(name, value)| ChangedEntry {
        name,
        config_operation: SET,
        value: Some(value),
    });
    let configs: Vec<_> = entries.collect();
    let (resource_type, configs) = (RESOURCE_TOPIC, (&configs[..]).into());
    let resources = [Change { resource_type, resource_name: topic, configs }];
    let request =
        IncrementalAlterConfigsRequest { resources: (&resources).into(), validate_only: false };
    let response = client.call_in(&request, 1).expect("an answer");
    assert_eq!(response.responses.first().expect("one").error_code, ErrorCode::None);
}

/// A batch of so many records with nothing in them. The last one is later than the others.
fn empty_records(count: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new(16 << 20).codec(Codec::Gzip);
    for at in 1..=count {
        let timestamp = Timestamp(if at == count { 2 } else { 1 });
        builder.push(&NewRecord { timestamp, ..Default::default() }).expect("it has room");
    }
    builder.build().expect("it compresses")
}

/// A broker, a client of it, and topic `t`.
fn begin(data: &Path) -> (Broker, Client) {
    let broker = Broker::start(data);
    let mut good = broker.client();
    create_with(&mut good, "t", PARTITIONS);
    find_groups(&mut good);
    (broker, good)
}

#[test]
fn batches_of_nothing_but_records_keep_nobody_waiting() {
    let data = tempfile::tempdir().expect("a directory");
    let (broker, mut good) = begin(data.path());
    let frame = produce_to_all("t", &empty_records(650_000));
    hammer(&broker, move |_| frame.clone());
    assert_shards_yield(&broker, &mut good);
}

#[test]
fn looking_for_a_time_among_them_keeps_nobody_waiting() {
    const COUNT: usize = 650_000;
    let data = tempfile::tempdir().expect("a directory");
    let (broker, mut good) = begin(data.path());
    let records = Some(Records::Here(&empty_records(COUNT)));
    let partitions = [produce::RequestPartition { index: 0, records }];
    let topics = [produce::RequestTopic {
        name: "t",
        partitions: (&partitions).into(),
        ..Default::default()
    }];
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 30_000,
        topics: (&topics).into(),
        ..Default::default()
    };
    let response = good.call_in(&request, 9).expect("an answer");
    let appended = response.topics.first().and_then(|topic| topic.partitions.first());
    assert_eq!(appended.expect("one").error_code, ErrorCode::None);

    let partitions = [list_offsets::RequestPartition { timestamp: 2, ..Default::default() }];
    let topics = [list_offsets::RequestTopic { name: "t", partitions: (&partitions).into() }];
    let request =
        ListOffsetsRequest { replica_id: -1, topics: (&topics).into(), ..Default::default() };
    let response = good.call_in(&request, 7).expect("an answer");
    let found = response.topics.first().and_then(|topic| topic.partitions.first()).expect("one");
    assert_eq!((found.error_code, found.offset), (ErrorCode::None, COUNT as i64 - 1));
    let frame = encode_request(&request, 7, 1, Some("hostile")).into_bytes();
    hammer(&broker, move |_| frame.clone());
    assert_shards_yield(&broker, &mut good);
}

/// Makes topic `t` recompress its batches. Returns a batch for which that takes long.
fn hard_to_compress(client: &mut Client) -> Vec<u8> {
    configure(
        client,
        "t",
        &[
            ("compression.type", "gzip"),
            ("compression.gzip.level", "9"),
            ("max.message.bytes", "20000000"),
        ],
    );
    // Text that repeats itself a little costs a codec most.
    let mut state = 7u32;
    let value: Vec<u8> = std::iter::repeat_with(|| {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        b"acgt"[(state >> 30) as usize]
    })
    .take(4 * MIB)
    .collect();
    let mut builder = BatchBuilder::new(8 << 20);
    let record = NewRecord { timestamp: Timestamp(1), value: Some(&value), ..Default::default() };
    builder.push(&record).expect("it has room");
    builder.build().expect("it is a batch")
}

#[test]
fn records_that_are_compressed_anew_keep_nobody_waiting() {
    let data = tempfile::tempdir().expect("a directory");
    let (broker, mut good) = begin(data.path());
    let frame = produce_to_all("t", &hard_to_compress(&mut good));
    hammer(&broker, move |_| frame.clone());
    assert_shards_yield(&broker, &mut good);
}

fn create_long_names(client: &mut Client, count: usize) {
    let names: Vec<String> = (0..count).map(|at| format!("{}{at}", "a".repeat(240))).collect();
    let each = names.iter().map(|name| RequestTopic {
        name,
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    });
    let request =
        CreateTopicsRequest { topics: each.collect(), timeout_ms: 30_000, ..Default::default() };
    let response = client.call_in(&request, 7).expect("an answer");
    assert!(response.topics.iter().all(|topic| topic.error_code == ErrorCode::None));
}

fn subscription<'a>(group_id: &'a str, pattern: &'a str) -> ConsumerGroupHeartbeatRequest<'a> {
    ConsumerGroupHeartbeatRequest {
        group_id,
        member_id: "somebody",
        subscribed_topic_regex: Some(pattern),
        rebalance_timeout_ms: 60_000,
        topic_partitions: Some(Default::default()),
        ..Default::default()
    }
}

#[test]
fn expressions_that_are_hard_to_compare_keep_nobody_waiting() {
    let data = tempfile::tempdir().expect("a directory");
    let (broker, mut good) = begin(data.path());
    create_long_names(&mut good, 500);
    hammer(&broker, |number| {
        let (group, pattern) = (format!("g{number}"), format!("(a?){{250}}(.*a){{90}}b{number}"));
        encode_request(&subscription(&group, &pattern), 1, 1, Some("hostile")).into_bytes()
    });
    assert_shards_yield(&broker, &mut good);
}

#[test]
fn a_quick_search_of_many_names_waits_for_few_slow_expressions() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start_with(data.path(), &[("RINGBOLT_SHARDS", "1")]);
    let (mut good, mut hostile) = (broker.client_elsewhere(), broker.client());
    find_groups(&mut good);
    create_long_names(&mut good, 3_000);
    let slow = format!("(?i){}(a{{1000}}){{1000}}", r"\p{Any}{0}".repeat(4));
    let mut ask = || hostile.call_in(&subscription("g", &slow), 1).expect("an answer").error_code;
    super::grow::until("the group is loaded", || {
        (ask() == ErrorCode::InvalidRegularExpression).then_some(())
    });
    let between = std::thread::scope(|threads| {
        let join = threads.spawn(|| {
            let joined = good.call_in(&subscription("g", "orders.*"), 1).expect("an answer");
            assert_eq!(joined.error_code, ErrorCode::None);
        });
        std::iter::repeat_with(ask).take_while(|_| !join.is_finished()).count()
    });
    assert!(between < 8, "{between} slow expressions came first");
}

/// How many answers a client gets until all of the crowd have one. Their order tells, not their times.
fn answers_between(good: &mut Client, mut crowd: Vec<std::net::TcpStream>) -> usize {
    let mut between = 0;
    while !crowd.is_empty() {
        good.call_in(&ProduceRequest { acks: 1, ..Default::default() }, 9).expect("an answer");
        crowd.retain(|stream| {
            stream.set_nonblocking(true).and_then(|()| stream.peek(&mut [0])).is_err()
        });
        between += 1;
    }
    between
}

#[test]
fn a_crowd_of_short_requests_that_take_long_keeps_nobody_waiting() {
    const CROWD: usize = 200;
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start_with(data.path(), &[("RINGBOLT_SHARDS", "1")]);
    let mut good = broker.client_elsewhere();
    let names: Vec<_> = (0..10_000).map(|n| format!("{n}")).collect();
    let quota = |name| Alteration {
        entity: vec![EntityPart { entity_type: "user", entity_name: Some(name) }].into(),
        ops: vec![QuotaOp { key: "producer_byte_rate", value: Float(1e6), remove: false }].into(),
    };
    let entries = names.iter().map(|name| quota(&**name)).collect();
    good.call_in(&AlterClientQuotasRequest { entries, validate_only: false }, 1)
        .expect("an answer");
    let describe = encode_request(&DescribeClientQuotasRequest::default(), 1, 1, None).into_bytes();
    let mut crowd: Vec<_> = (0..CROWD).map(|_| connect(&broker)).collect();
    crowd.iter_mut().for_each(|stream| stream.write_all(&describe).expect("it reads"));
    let between = answers_between(&mut good, crowd);
    assert!(between >= 10, "only {between} answers came between those to the crowd");
}

#[test]
fn short_fetches_of_a_long_batch_cost_little() {
    raise_descriptors();
    let data = tempfile::tempdir().expect("a directory");
    let variables = [
        ("RINGBOLT_SHARDS", "1"),
        // /proc does not count the bytes that io_uring reads.
        ("RINGBOLT_IO_RUNTIME", "epoll"),
        // Too little for most of the responses.
        ("RINGBOLT_MEMORY_BYTES", "1073741824"),
    ];
    let broker = Broker::start_with(data.path(), &variables);
    let mut good = broker.client();
    create(&mut good, "t");
    configure(&mut good, "t", &[("max.message.bytes", "20000000")]);
    produce(&mut good, "t", "short", -1);
    produce_bytes(&mut good, "t", &vec![1; 16 * MIB], -1);
    let fetch = |offsets: &[i64]| {
        let at = |&fetch_offset| fetch::RequestPartition {
            fetch_offset,
            partition_max_bytes: 1,
            ..Default::default()
        };
        let partitions = offsets.iter().map(at).collect();
        let topics = vec![fetch::RequestTopic { topic: "t", partitions, ..Default::default() }];
        FetchRequest { max_bytes: 1_000, topics: topics.into(), ..Default::default() }
    };
    let response = good.call_in(&fetch(&[1]), 11).expect("an answer");
    let partition = response.topics.first().and_then(|it| it.partitions.first()).expect("one");
    assert!(partition.records.is_some_and(|it| it.bytes().len() > 16 * MIB), "a reader gets on");
    // The long batch is the first that is found, or it follows a short one.
    for offsets in [&[1; 20][..], &[0, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1]] {
        let frame = encode_request(&fetch(offsets), 11, 1, None).into_bytes();
        let mut crowd = Vec::from_iter((0..600).map(|_| connect(&broker)));
        let before = broker.read_bytes();
        crowd.iter_mut().for_each(|stream| stream.write_all(&frame).expect("it reads"));
        // The broker closes connections whose long responses nobody reads.
        let is_served = |mut stream: &TcpStream| {
            let mut size = [0; 4];
            stream.read_exact(&mut size).is_err() || u32::from_be_bytes(size) as usize > MIB
        };
        let served = crowd.iter().filter(|stream| is_served(stream)).count();
        // How many are served depends on the machine. Few reads may be for nothing, on any machine.
        let reads = (broker.read_bytes() - before) / (16 * MIB);
        assert!(reads <= 2 * served + 50, "{reads} reads of the batch for {served} responses");
    }
}

#[test]
fn a_crowd_of_wide_produces_keeps_nobody_waiting() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start_with(data.path(), &[("RINGBOLT_SHARDS", "1")]);
    let mut good = broker.client_elsewhere();
    create(&mut good, "t");
    let of = |index| produce::RequestPartition { index, ..Default::default() };
    let partitions = (1..20_000).map(of).collect();
    let topics = vec![produce::RequestTopic { name: "t", partitions, ..Default::default() }];
    let request = ProduceRequest { acks: 1, topics: topics.into(), ..Default::default() };
    let frame = encode_request(&request, 8, 1, None).into_bytes();
    let (most, last) = frame.split_at(frame.len() - 1);
    let mut crowd = Vec::from_iter((0..200).map(|_| connect(&broker)));
    for part in [most, last] {
        std::thread::sleep(Duration::from_millis(300));
        crowd.iter_mut().for_each(|stream| stream.write_all(part).expect("it reads"));
    }
    let between = answers_between(&mut good, crowd);
    assert!(between >= 10, "only {between} answers came between those to the crowd");
}

#[test]
fn a_host_with_one_connection_gets_as_much_time_as_one_with_many() {
    const WIDE: i32 = 1_000;
    raise_descriptors();
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start_with(data.path(), &[("RINGBOLT_SHARDS", "1")]);
    let mut good = broker.client_elsewhere();
    create_with(&mut good, "t", PARTITIONS);
    create_with(&mut good, "wide", WIDE);
    let batch = empty_records(1);
    let part = |index| produce::RequestPartition { index, records: Some(Records::Here(&batch)) };
    let topic = |name, all: std::ops::Range<i32>| produce::RequestTopic {
        name,
        partitions: all.map(part).collect(),
        ..Default::default()
    };
    let request =
        |acks, topics: Vec<_>| ProduceRequest { acks, topics: topics.into(), ..Default::default() };
    let mine = request(1, vec![topic("t", 0..1), topic("wide", 0..WIDE), topic("t", 1..2)]);
    good.call_in(&mine, 9).expect("an answer");
    let frames = encode_request(&request(0, vec![topic("t", 0..PARTITIONS)]), 9, 1, None);
    let frames = frames.into_bytes().repeat(100);
    for _ in 0..100 {
        let (mut stream, frames) = (connect(&broker), frames.clone());
        std::thread::spawn(move || while stream.write_all(&frames).is_ok() {});
    }
    // The crowd writes to all its partitions alike, so two offsets tell how much it wrote in between.
    let mut between = Vec::from_iter((0..5).map(|_| {
        let response = good.call_in(&mine, 9).expect("an answer");
        let firsts = response.topics.iter().filter_map(|topic| topic.partitions.first());
        let offsets = Vec::from_iter(firsts.map(|partition| partition.base_offset));
        (offsets[2] - offsets[0]) * i64::from(PARTITIONS)
    }));
    between.sort_unstable();
    println!("{between:?}");
    assert!((1..20 * i64::from(WIDE)).contains(&between[2]), "{between:?}");
}

#[test]
fn a_produce_does_not_time_out_while_another_shard_still_holds_its_batch() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start_with(
        data.path(),
        &[("RINGBOLT_SHARDS", "2"), ("RINGBOLT_SHARDS_PLACEMENT", "fixed")],
    );
    let mut client = broker.client();
    create_with(&mut client, "t", 64);
    let topic = super::grow::metadata(&mut client, |all| all.topics.first().expect("one").topic_id);
    let (slow, quick) = (hard_to_compress(&mut client), empty_records(1));
    let append = |client: &mut Client, index, batch: &[u8], acks| {
        let partitions =
            vec![produce::RequestPartition { index, records: Some(Records::Here(batch)) }];
        let topic = produce::RequestTopic {
            name: "t",
            partitions: partitions.into(),
            ..Default::default()
        };
        let request = ProduceRequest {
            acks,
            timeout_ms: 0,
            topics: vec![topic].into(),
            ..Default::default()
        };
        let response = client.call_in(&request, 9).expect("an answer");
        response.topics.first().and_then(|it| it.partitions.first()).expect("one").base_offset
    };
    // The connection is on one of them.
    for shard in 0..2 {
        let id = |index| TopicPartition { topic, partition: PartitionIndex(index) };
        let own = Vec::from_iter((0..64).filter(|&index| owner(id(index), 2) == shard));
        // These are ahead of it for more than the shortest timeout.
        let ahead = produce_frame(own[0]..own[0] + 1, &slow, 1);
        (0..4).for_each(|_| connect(&broker).write_all(&ahead).expect("it reads"));
        let index = own[1];
        append(&mut client, index, &slow, -1);
        assert_eq!(
            append(&mut broker.client(), index, &quick, 1),
            1,
            "the slow one is not there yet"
        );
    }
}

#[test]
fn the_waiting_batches_of_a_closed_connection_are_dropped() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start_with(data.path(), &[("RINGBOLT_SHARDS", "1")]);
    let mut client = broker.client();
    create_with(&mut client, "t", 9);
    let slow = hard_to_compress(&mut client);
    let mut ahead = [(); 8].map(|()| connect(&broker));
    for (index, stream) in (1..).zip(&mut ahead) {
        stream.write_all(&produce_frame(index..index + 1, &slow, 1)).expect("it reads");
    }
    // The first request fails, which closes the connection. The second one waits for a thread.
    let waits = produce_frame(0..1, &zeros(Codec::Zstd), 1);
    let behind = produce_frame(0..1, &empty_records(1), 1);
    let frames = [produce_frame(99..100, &[], 0), waits, behind].concat();
    connect(&broker).write_all(&frames).expect("it reads");
    ahead.iter_mut().for_each(|stream| stream.read_exact(&mut [0]).expect("an answer"));
    assert_eq!(produce_bytes(&mut client, "t", &vec![0; 3 * MIB], 1), 0);
}
