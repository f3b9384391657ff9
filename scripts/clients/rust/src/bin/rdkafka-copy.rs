//! A copier: rdkafka; see copy_rule.py.
//!
//!     rdkafka-copy BOOTSTRAP INPUT OUTPUT GROUP TRANSACTIONAL_ID

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::io::Read;
use std::process::exit;
use std::thread;
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::message::{Message, OwnedMessage};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};

const BATCH: usize = 50;
const ABORT_ONE_IN: u64 = 6;
const PATIENCE: Duration = Duration::from_secs(30);

struct Copier {
    consumer: BaseConsumer,
    producer: ThreadedProducer<DefaultProducerContext>,
    target: String,
}

/// Repeats an action while the client says that it may be tried again.
fn insist(action: impl Fn() -> KafkaResult<()>) -> KafkaResult<()> {
    loop {
        match action() {
            Err(KafkaError::Transaction(error)) if error.is_retriable() => {}
            done => return done,
        }
    }
}

impl Copier {
    /// Begins a transaction and writes the records in it.
    fn write(&self, records: &[OwnedMessage]) -> KafkaResult<()> {
        self.producer.begin_transaction()?;
        for record in records {
            let (key, value) = record.key().zip(record.payload()).expect("the suite writes both");
            let copy = BaseRecord::to(&self.target).key(key).payload(value);
            self.producer.send(copy).map_err(|(error, _)| error)?;
        }
        self.producer.flush(PATIENCE)
    }

    /// Copies the records that are there. After an abort it writes the same ones again.
    fn copy(&self) -> KafkaResult<()> {
        let Some(Ok(first)) = self.consumer.poll(Duration::from_millis(200)) else { return Ok(()) };
        // Taken before the next poll: a rebalance there must fence this transaction.
        let member = self.consumer.group_metadata().expect("it has a group");
        let more = std::iter::from_fn(|| self.consumer.poll(Duration::ZERO)?.ok());
        let records = std::iter::once(first).chain(more).take(BATCH);
        let records: Vec<_> = records.map(|record| record.detach()).collect();
        self.write(&records)?;
        while RandomState::new().hash_one(()) % ABORT_ONE_IN == 0 {
            insist(|| self.producer.abort_transaction(PATIENCE))?;
            self.write(&records)?;
        }
        let next: BTreeMap<_, _> = records.iter().map(|r| (r.partition(), r.offset() + 1)).collect();
        let mut offsets = TopicPartitionList::new();
        for (partition, offset) in next {
            offsets.add_partition_offset(records[0].topic(), partition, Offset::Offset(offset))?;
        }
        insist(|| self.producer.send_offsets_to_transaction(&offsets, &member, PATIENCE))?;
        insist(|| self.producer.commit_transaction(PATIENCE))
    }
}

fn run([bootstrap, source, target, group, id]: &[String; 5]) -> KafkaResult<()> {
    let mut both = ClientConfig::new();
    both.set("bootstrap.servers", bootstrap).set("reconnect.backoff.max.ms", "500");
    let consumer = (both.clone().set("group.id", group))
        .set("enable.auto.commit", "false")
        .set("auto.offset.reset", "earliest")
        .set("session.timeout.ms", "6000")
        .set("heartbeat.interval.ms", "500")
        .create()?;
    let producer = (both.set("transactional.id", id))
        .set("transaction.timeout.ms", "10000")
        .set("partitioner", "murmur2_random")
        .create()?;
    let copier = Copier { consumer, producer, target: target.clone() };
    insist(|| copier.producer.init_transactions(PATIENCE))?;
    copier.consumer.subscribe(&[source])?;
    let input = thread::spawn(|| std::io::stdin().read_to_end(&mut Vec::new()));
    while !input.is_finished() {
        copier.copy()?;
    }
    Ok(())
}

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments = arguments.try_into().expect("five arguments");
    if let Err(error) = run(&arguments) {
        println!("     {}: a new producer is needed: {error}", arguments[4]);
        exit(1);
    }
}
