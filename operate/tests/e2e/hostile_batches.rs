//! Batches that are small on the wire and large when decompressed.

use engine::batch::{Codec, Producer, Sequence};
use engine::ids::{ProducerEpoch, ProducerId};
use wire::encode_request;

use super::hostile::{MIB, connect};
use super::hostile_answers::create_with;
use super::*;

/// Partitions that one request names.
const PARTITIONS: i32 = 200;

/// One batch that inflates to about 60 MiB: a few KiB of zstd.
fn bomb() -> Vec<u8> {
    let value = vec![0; 60 * MIB];
    let mut builder = BatchBuilder::new(62 << 20).codec(Codec::Zstd);
    let record = NewRecord { timestamp: Timestamp(1), value: Some(&value), ..Default::default() };
    builder.push(&record).expect("it has room");
    builder.build().expect("it compresses")
}

/// The error code of each partition, in request order.
fn codes(response: &produce::ProduceResponse<'_>) -> Vec<ErrorCode> {
    let topic = response.topics.first().expect("one");
    topic.partitions.iter().map(|partition| partition.error_code).collect()
}

fn request<'a>(topics: &'a [produce::RequestTopic<'a>; 1]) -> ProduceRequest<'a> {
    ProduceRequest { acks: -1, timeout_ms: 30_000, topics: topics.into(), ..Default::default() }
}

#[test]
fn batches_that_inflate_keep_nobody_waiting() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start(data.path());
    let mut good = broker.client();
    create_with(&mut good, "t", PARTITIONS);
    create(&mut good, "good");
    let batch = bomb();
    assert!(batch.len() < 64 << 10, "{} bytes", batch.len());
    let records = Some(Records::Here(&batch));

    // One request may make the broker inflate one such batch, and not hundreds.
    let each = (0..PARTITIONS).map(|index| produce::RequestPartition { index, records });
    let topics =
        [produce::RequestTopic { name: "t", partitions: each.collect(), ..Default::default() }];
    let mut client = broker.client();
    let response = client.call_in(&request(&topics), 9).expect("an answer");
    let codes = self::codes(&response);
    let taken = codes.iter().filter(|code| **code == ErrorCode::None).count();
    let refused = codes.iter().filter(|code| **code == ErrorCode::MessageTooLarge).count();
    assert!((1..=8).contains(&taken), "{taken} batches were taken");
    assert_eq!(taken + refused, codes.len());

    // A partition may appear only once in a request.
    let twice = [0, 1, 0].map(|index| produce::RequestPartition { index, records });
    let topics =
        [produce::RequestTopic { name: "t", partitions: (&twice).into(), ..Default::default() }];
    let response = client.call_in(&request(&topics), 9).expect("an answer");
    let codes = self::codes(&response);
    assert_eq!(codes[0], ErrorCode::InvalidRequest);
    assert_eq!(codes[2], ErrorCode::InvalidRequest);

    let each = (0..2_000).map(|at| produce::RequestPartition { index: at % PARTITIONS, records });
    let topics =
        [produce::RequestTopic { name: "t", partitions: each.collect(), ..Default::default() }];
    let frame = encode_request(&request(&topics), 9, 1, Some("hostile")).into_bytes();
    let mut hostile: Vec<_> = (0..4).map(|_| connect(&broker)).collect();
    for stream in &mut hostile {
        stream.write_all(&frame).expect("it reads");
    }
    broker.assert_serves(&mut good, "good");
}

#[test]
fn indexes_of_many_segments_are_built_in_little_memory() {
    read_long_batches_after(Signal::SIGTERM);
}

#[test]
fn many_logs_with_long_batches_are_recovered_in_little_memory() {
    read_long_batches_after(Signal::SIGKILL);
}

fn read_long_batches_after(signal: Signal) {
    const SEGMENTS: i32 = 40;
    let data = tempfile::tempdir().expect("a directory");
    let variables = [("RINGBOLT_MESSAGE_MAX_BYTES", "10000000"), ("RINGBOLT_SHARDS", "1")];
    let mut broker = Broker::start_with(data.path(), &variables);
    let mut client = broker.client();
    create_with(&mut client, "t", SEGMENTS);
    let batches = [1, 1, 8 * MIB].map(|len| {
        let (mut builder, value) = (BatchBuilder::new(9 << 20), vec![0; len]);
        let value = Some(&value[..]);
        let record = NewRecord { timestamp: Timestamp(1), value, ..Default::default() };
        builder.push(&record).expect("it has room");
        builder.build().expect("uncompressed")
    });
    for (index, batch) in (0..SEGMENTS).flat_map(|at| batches.iter().map(move |it| (at, it))) {
        assert_eq!(write_to(&mut client, index, batch).0, ErrorCode::None);
    }
    assert_eq!(broker.signal(signal), (signal == Signal::SIGTERM).then_some(0));
    let mut remove = Command::new("find");
    let removed = remove.arg(data.path()).args(["-name", "*.index", "-delete"]).status();
    assert!(removed.expect("find runs").success());

    let broker = Broker::start_with(data.path(), &variables);
    let readers = (0..SEGMENTS * 3).map(|at| {
        let (partition, fetch_offset) = (at % SEGMENTS, 1);
        let one = fetch::RequestPartition {
            partition,
            fetch_offset,
            partition_max_bytes: 100,
            ..Default::default()
        };
        let topic =
            fetch::RequestTopic { topic: "t", partitions: vec![one].into(), ..Default::default() };
        let request = FetchRequest { topics: vec![topic].into(), ..Default::default() };
        (connect(&broker), encode_request(&request, 11, 1, None).into_bytes())
    });
    let mut readers: Vec<_> = readers.collect();
    readers.iter_mut().for_each(|(stream, frame)| stream.write_all(frame).expect("it reads"));
    readers.iter_mut().for_each(|(stream, _)| stream.read_exact(&mut [0; 4]).expect("an answer"));
    let peak = broker.peak_bytes() / MIB;
    println!("{SEGMENTS} segments with a batch of 8 MiB: {peak} MiB");
    assert!(peak < 150, "{peak} MiB");
}

/// A batch of one record, as an idempotent producer numbers it.
fn numbered(id: i64, sequence: i32) -> Vec<u8> {
    let (id, epoch) = (ProducerId(id), ProducerEpoch(0));
    let producer = Producer { id, epoch, base_sequence: Sequence::from_wire(sequence) };
    let mut builder = BatchBuilder::new(1 << 10).producer(producer);
    let record = NewRecord { timestamp: Timestamp(1), value: Some(b"v"), ..Default::default() };
    builder.push(&record).expect("it has room");
    builder.build().expect("uncompressed")
}

/// Writes a batch to a partition of the topic `t`.
fn write_to(client: &mut Client, index: i32, batch: &[u8]) -> (ErrorCode, i64) {
    let partitions = [produce::RequestPartition { index, records: Some(Records::Here(batch)) }];
    let partitions = (&partitions).into();
    let topics = [produce::RequestTopic { name: "t", partitions, ..Default::default() }];
    let request = ProduceRequest { acks: 1, ..request(&topics) };
    let response = client.call_in(&request, 9).expect("an answer");
    let topic = response.topics.first().expect("one");
    let partition = topic.partitions.first().expect("one");
    (partition.error_code, partition.base_offset)
}

fn write(client: &mut Client, batch: &[u8]) -> (ErrorCode, i64) {
    write_to(client, 0, batch)
}

#[test]
fn producers_of_many_partitions_share_the_limit_of_their_broker() {
    let data = tempfile::tempdir().expect("a directory");
    let variables = [("RINGBOLT_SHARD_PRODUCERS_MAX", "900"), ("RINGBOLT_SHARDS", "1")];
    let broker = Broker::start_with(data.path(), &variables);
    let mut client = broker.client();
    super::hostile_answers::create_with(&mut client, "t", 10);
    let takes = |id: &i64| write_to(&mut client, (id % 10) as i32, &numbered(*id, 0)).0.is_none();
    assert_eq!((0..1_000).take_while(takes).count(), 928, "all, and its part of the reserve");
    assert_eq!(write(&mut client, &numbered(0, 1)).0, ErrorCode::None, "it is known");
    assert_eq!(write(&mut broker.client_elsewhere(), &numbered(2_000, 0)).0, ErrorCode::None);
}

#[test]
fn a_short_batch_of_millions_of_headers_is_scanned_beside_ordinary_ones() {
    let batch = |records| {
        let mut builder = BatchBuilder::new(64 << 20).codec(Codec::Zstd);
        let headers = &vec![("", None); 10_000];
        for _ in 0..records {
            let record = NewRecord { timestamp: Timestamp(1), headers, ..Default::default() };
            builder.push(&record).expect("it has room");
        }
        builder.build().expect("it compresses")
    };
    let (slow, ordinary) = (batch(3_200), batch(engine::batch::IN_TURN_BYTES_MAX / 20_000 + 1));
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start_with(data.path(), &[("RINGBOLT_SHARDS", "1")]);
    let mut good = broker.client();
    create_with(&mut good, "t", 2);
    let mut hostile = connect(&broker);
    hostile.write_all(&super::hostile_crowds::produce_frame(0..1, &slow, 1)).expect("it reads");
    hostile.set_nonblocking(true).expect("it can be set");
    let mut overtaking = 0;
    while hostile.peek(&mut [0]).is_err() {
        assert_eq!(write_to(&mut good, 1, &ordinary).0, ErrorCode::None);
        overtaking += 1;
    }
    println!("{overtaking} batches overtook the slow one");
    // In a single queue, one could come before it and one after it.
    assert!(overtaking > 2);
    assert_eq!(produce(&mut good, "t", "next", 1), 3_200, "the slow one was appended");
}
