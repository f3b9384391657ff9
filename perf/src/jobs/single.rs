//! The jobs on one node.

use wire::create_topics::CreateTopicsRequest;
use wire::delete_records::DeleteRecordsRequest;
use wire::delete_topics::DeleteTopicsRequest;
use wire::{create_topics, delete_records, delete_topics};

use super::{Group, Round, Stopwatch};
use crate::connection::Client;
use crate::deliver::read_all;
use crate::error::{PerfError, accepted};
use crate::produce::{Acks, write_in_turn};
use crate::start::write_to_each;
use crate::template::marked_batch;
use crate::topic::{self, Topic};
use crate::units;

pub const GROUPS: &[Group] = &[partitions, topics, unbatched_records, large_records];

const TIMEOUT_MS: i32 = 120_000;
const LOOKUP_ROUNDS: usize = 5;
const LARGE_RECORD_BYTES: usize = 8_000_000;

fn partitions(watch: &mut Stopwatch, round: Round) -> Result<(), PerfError> {
    let (name, mut client) = (format!("wide-{}", round.number), watch.system.connect()?);
    let count = units::count(round.count as f64);
    let topic = watch.time(format!("create {count} partitions"), |_| {
        topic::create(&mut client, &name, round.count as i32, &[])
    })?;
    watch.time("write to each".into(), |_| write_to_each(&topic, Acks::All))?;
    write_to_each(&topic, Acks::All)?;
    watch.time(format!("look each up by time, {LOOKUP_ROUNDS} times"), |_| {
        (0..LOOKUP_ROUNDS).try_for_each(|_| expect_all(&topic::offsets(&topic, 1)?, 0))
    })?;
    watch.time("read each".into(), |_| read_all(&topic, &vec![0; round.count]))?;
    watch.time("DeleteRecords in each".into(), |_| delete_before(&mut client, &topic, 1))?;
    watch.system.delete(&mut client, &[topic])
}

fn expect_all(offsets: &[i64], expected: i64) -> Result<(), PerfError> {
    match offsets.iter().find(|it| **it != expected) {
        Some(other) => Err(PerfError::Wrong(format!("offset {other} in place of {expected}"))),
        None => Ok(()),
    }
}

fn delete_before(client: &mut Client, topic: &Topic, offset: i64) -> Result<(), PerfError> {
    let partition = |partition_index| delete_records::RequestPartition { partition_index, offset };
    let partitions = (0..topic.leaders.len() as i32).map(partition).collect();
    let topics = vec![delete_records::RequestTopic { name: &topic.name, partitions }].into();
    let response = client.call(&DeleteRecordsRequest { topics, timeout_ms: TIMEOUT_MS })?;
    for answer in response.topics.first().iter().flat_map(|it| it.partitions.iter()) {
        accepted("deleting records", answer.error_code)?;
        expect_all(&[answer.low_watermark], offset)?;
    }
    Ok(())
}

fn topics(watch: &mut Stopwatch, round: Round) -> Result<(), PerfError> {
    let names =
        Vec::from_iter((0..round.count).map(|number| format!("one-{}-{number}", round.number)));
    let (count, mut client) = (units::count(round.count as f64), watch.system.connect()?);
    create_all(&mut client, &names)?;
    for name in &names {
        write_to_each(&topic::wait(&mut client, name, 1)?, Acks::All)?;
    }
    watch.time(format!("delete {count} topics"), |_| delete_all(&mut client, &names))
}

fn create_all(client: &mut Client, names: &[String]) -> Result<(), PerfError> {
    let topics = names.iter().map(|name| create_topics::RequestTopic {
        name,
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    });
    let request = CreateTopicsRequest {
        topics: topics.collect(),
        timeout_ms: TIMEOUT_MS,
        ..Default::default()
    };
    client
        .call(&request)?
        .topics
        .iter()
        .try_for_each(|it| accepted("creating topics", it.error_code))
}

fn delete_all(client: &mut Client, names: &[String]) -> Result<(), PerfError> {
    let named = names
        .iter()
        .map(|name| delete_topics::RequestTopic { name: Some(name), ..Default::default() });
    let topic_names = names.iter().map(String::as_str).collect();
    let request =
        DeleteTopicsRequest { topics: named.collect(), topic_names, timeout_ms: TIMEOUT_MS };
    client
        .call(&request)?
        .topics
        .iter()
        .try_for_each(|it| accepted("deleting topics", it.error_code))
}

fn unbatched_records(watch: &mut Stopwatch, round: Round) -> Result<(), PerfError> {
    let mut client = watch.system.connect()?;
    let topic = topic::create(&mut client, &format!("unbatched-{}", round.number), 1, &[])?;
    let job = format!("{} records, one at a time", units::count(round.count as f64));
    watch.time(job, |_| write_in_turn(&topic, &marked_batch(1, 100, 1), round.count))?;
    watch.system.delete(&mut client, &[topic])
}

fn large_records(watch: &mut Stopwatch, round: Round) -> Result<(), PerfError> {
    let (name, mut client) = (format!("large-{}", round.number), watch.system.connect()?);
    let topic = topic::create(&mut client, &name, 1, &[("max.message.bytes", "10000000")])?;
    let (batch, count) =
        (marked_batch(1, LARGE_RECORD_BYTES, 1), round.bytes.div_ceil(LARGE_RECORD_BYTES));
    watch
        .time(format!("write {count} records of 8 MB"), |_| write_in_turn(&topic, &batch, count))?;
    let read = watch.time("read them".into(), |_| read_all(&topic, &[0]))?;
    if read.len() != count {
        return Err(PerfError::Wrong(format!("{} of {count} records were read", read.len())));
    }
    watch.system.delete(&mut client, &[topic])
}
