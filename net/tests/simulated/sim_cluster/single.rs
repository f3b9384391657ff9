//! The workload of a cluster of one. Without failovers its clients can check more than those of a larger
//! cluster: what acks=1 survives, fetch sessions, long polls, and pipelined requests in many versions.

#[path = "single/consumer.rs"]
mod consumer;
#[path = "single/producer.rs"]
mod producer;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use engine::env::sim::Random;
use engine::env::{Env, Queue};
use engine::ids::TopicId;
use engine::wait::Watch;
use net::broker::options::Options;
use net::broker::storage::log_dirs::{LogDir, LogDirs};
use wire::ErrorCode;
use wire::create_topics::{CreateTopicsRequest, CreateTopicsResponse, RequestConfig, RequestTopic};

use self::consumer::{consume, read_whole};
use self::producer::{Task, produce};
use super::line::{Client, Come, gone};
use super::oracle::{Broken, Invariant, Kept, Place};
use super::world::{CONSUMERS, PRODUCERS, World};

/// A topic of the run.
pub struct Topic {
    pub name: &'static str,
    pub partitions: u32,
    flush_messages: &'static str,
}

/// The two classes of durability.
pub const TOPICS: [Topic; 2] = [
    Topic { name: "synced", partitions: 3, flush_messages: "1" },
    Topic { name: "written", partitions: 2, flush_messages: "1000" },
];

/// Their ids.
pub type Topics = [TopicId; TOPICS.len()];

/// Within so long of virtual time everything is acknowledged when all is well again.
pub const HEALTHY_MAX: Duration = Duration::from_secs(20);

/// The limits of a single broker: small, so that each is reached.
#[derive(Clone, Debug)]
pub struct Limits {
    pub shards: usize,
    /// Draws the other limits, the same in each life.
    seed: u64,
}

impl Limits {
    pub fn draw(random: &Random) -> Limits {
        Limits { shards: random.between(1, 3) as usize, seed: random.next() }
    }

    pub fn apply(&self, options: &mut Options) {
        let random = Random::new(self.seed, engine::env::sim::Stream::Workload, 0);
        if random.chance(1, 2) {
            let dirs = [&*options.data, Path::new("/second")].map(|dir| LogDir::new(dir, false));
            options.dirs = Arc::new(LogDirs::new(dirs.into()));
        }
        options.journal.part_bytes = random.between(1, 12) * 4_096;
        options.bounds.unflushed_bytes_max = random.between(4_000, 40_000);
        options.bounds.checkpoint_bytes = random.between(4_000, 40_000);
        options.journal.batch_bytes_max = random.below(60_000) as usize;
        options.maintain_every = Duration::from_millis(random.between(50, 2_000));
        options.retain_every = options.maintain_every;
        if self.seed.is_multiple_of(3) {
            options.broker.store.routing = engine::store::Routing::Random(Duration::from_millis(5));
        }
        options.requests_in_flight_max = random.between(2, 6) as usize;
        options.fetch_sessions_max = random.between(1, 4) as usize;
        if random.chance(1, 3) {
            options.bounds.written_files_max = random.between(1, 4) as usize;
        }
        // So little that connections have to make way at times.
        options.broker.shard_queued_bytes_max = random.between(600_000, 2_000_000) as usize;
        options.broker.limits.stall_max = Duration::from_secs(3);
    }
}

impl World {
    /// The whole story.
    pub async fn play_single(&self) -> Kept {
        let topics = self.prepare().await;
        let (produced, calm, finish) = (Watch::new(0), Watch::new(0), Watch::new(0));
        for number in 0..PRODUCERS {
            let is_idempotent = number < PRODUCERS / 2;
            let name = format!("{}-{number}", if is_idempotent { "idempotent" } else { "plain" });
            let client = self.member(number, &name).client;
            let task = Task { number, is_idempotent, calm: calm.clone(), topics };
            let produced = produced.clone();
            client.env.clone().spawn(Queue::Request, async move {
                produce(client, task).await;
                produced.raise(produced.value() + 1);
            });
        }
        let consumed = Watch::new(0);
        for number in 0..CONSUMERS {
            let at = PRODUCERS + number;
            let client = self.member(at, &format!("consumer-{number}")).client;
            let (finish, consumed) = (finish.clone(), consumed.clone());
            client.env.clone().spawn(Queue::Request, async move {
                consume(client, topics, finish).await;
                consumed.raise(consumed.value() + 1);
            });
        }
        self.inject_single_faults().await;
        self.heal();
        calm.raise(1);
        self.all_done(&produced, PRODUCERS, "producers").await?;
        self.sim.sleep(Duration::from_millis(300)).await;
        finish.raise(1);
        self.all_done(&consumed, CONSUMERS, "consumers").await?;
        self.compare_single().await
    }

    /// Compares every log with what was promised.
    async fn compare_single(&self) -> Kept {
        let client = self.member(PRODUCERS + CONSUMERS, "reader").client;
        let until = self.sim.now().after(HEALTHY_MAX);
        for (topic, of) in TOPICS.iter().enumerate() {
            for partition in 0..of.partitions as i32 {
                let place = Place { topic, partition };
                let log = loop {
                    if self.sim.now() > until {
                        let how = format!("{place:?} cannot be read");
                        return Err(Broken(Invariant::EverythingIsAcknowledged, how));
                    }
                    match read_whole(&client, place).await {
                        Ok(log) => break log,
                        Err(stop) if client.ended(&stop) => client.pause().await,
                        Err(_) => return self.oracle.verdict(),
                    }
                };
                let count = log.records.len();
                client.event(format_args!("{}-{partition} has {count}", of.name));
                self.oracle.check_log(place, &log)?;
            }
        }
        Ok(())
    }

    /// Creates the topics, while nothing goes wrong yet.
    async fn prepare(&self) -> Topics {
        let client = self.member(PRODUCERS + CONSUMERS, "admin").client;
        let mut ids = [TopicId::ZERO; TOPICS.len()];
        for (topic, id) in TOPICS.iter().zip(&mut ids) {
            while *id == TopicId::ZERO {
                match self.create_single(&client, topic).await {
                    Ok(created) => *id = created,
                    Err(stop) => assert!(client.ended(&stop), "nothing goes wrong yet"),
                }
            }
        }
        ids
    }

    async fn create_single(&self, client: &Client, topic: &Topic) -> Come<TopicId> {
        let line = client.connect().await;
        let segment_ms = self.random.between(100, 3_000).to_string();
        let configs = [("flush.messages", topic.flush_messages), ("segment.ms", &segment_ms)];
        let configs = configs.map(|(name, value)| RequestConfig { name, value: Some(value) });
        let wanted = [RequestTopic {
            name: topic.name,
            num_partitions: topic.partitions as i32,
            replication_factor: -1,
            configs: (&configs).into(),
            ..Default::default()
        }];
        let message = CreateTopicsRequest { topics: (&wanted).into(), ..Default::default() };
        let answer = line.call(&message, 7).await?;
        let response: CreateTopicsResponse<'_> = answer.read()?;
        match response.topics.first() {
            Some(created) if created.error_code == ErrorCode::None => Ok(created.topic_id),
            other => gone(format!("not created: {:?}", other.map(|topic| topic.error_code))),
        }
    }
}
