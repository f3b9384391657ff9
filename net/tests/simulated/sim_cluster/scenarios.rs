//! Scripted operator scenarios, in contrast to the random runs.

use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::Topic;
use coordinator::cluster::names::OFFSETS_TOPIC;
use coordinator::image::Image;
use engine::batch::{BatchBuilder, Codec, NewRecord, Producer, Sequence};
use engine::env::Env;
use engine::env::sim::End;
use engine::ids::{BrokerId, PartitionIndex, ProducerEpoch, ProducerId};
use engine::time::Timestamp;
use net::broker::partitions::retries::RetryMutant;
use wire::alter_configs::{
    Change, ChangedEntry, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, SET,
};
use wire::create_topics::{CreateTopicsRequest, CreateTopicsResponse, RequestTopic};
use wire::describe_topic_partitions::{
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse,
};
use wire::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use wire::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse,
};
use wire::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic, OffsetFetchResponse};
use wire::{ErrorCode, describe_topic_partitions, list_offsets};

use super::line::{Client, Line, Stop};
use super::machine::{CLIENT_PORT, Role};
use super::oracle::Place;
use super::world::{TOPICS, World};
use super::{Setup, producer};

/// Three running controllers, and brokers 1–3, which are not started.
fn world() -> World {
    world_with(Setup::default())
}

fn world_with(setup: Setup) -> World {
    world_from(0, setup)
}

/// The first world from `seed` on that has three running controllers, three brokers that are not started, and no logins.
pub fn world_from(seed: u64, setup: Setup) -> World {
    let mut worlds = (seed..).map(|seed| World::new(seed, setup));
    let world = worlds
        .find(|world| world.machines.len() == 6 && world.intruder.is_none())
        .expect("one seed in two");
    for machine in world.machines.iter().filter(|machine| machine.role == Role::Coordinator) {
        world.begin_one(machine);
    }
    world
}

fn good<T>(come: Result<T, Stop>) -> T {
    match come {
        Ok(good) => good,
        Err(Stop::Gone(why)) => panic!("gone: {why}"),
        Err(Stop::Broken(broken)) => panic!("{broken}"),
    }
}

impl World {
    fn begin_broker(&self, id: i32) {
        self.begin_one(self.machines.iter().find(|machine| machine.id == id).expect("it is one"));
    }

    pub async fn line_to(&self, id: i32) -> Line {
        let machine = self.machines.iter().find(|machine| machine.id == id).expect("it is one");
        let member = self.member_on(&self.sim.node(), 77, "operator");
        Client { broker: machine.address(CLIENT_PORT), ..member.client }.connect().await
    }

    /// Waits until the controllers show a matching metadata image.
    pub async fn until(&self, what: &str, is: impl Fn(&Image) -> bool) -> Arc<Image> {
        for _ in 0..1_000 {
            let image = self.image();
            if is(&image) {
                return image;
            }
            self.sim.sleep(Duration::from_millis(20)).await;
        }
        panic!("never: {what}");
    }
}

pub fn is_up(image: &Image, id: i32) -> bool {
    image.broker(BrokerId(id)).is_some_and(|broker| !broker.fenced)
}

#[test]
fn a_broker_tells_the_controller_that_its_file_turns_syncing_off() {
    let unsynced = Setup { settings: &[("log.flush.interval.messages", "9")], ..Setup::default() };
    for (setup, is_listed) in [(Setup::default(), false), (unsynced, true)] {
        let world = world_with(setup);
        world.begin_broker(1);
        let image = world.sim.run_until(world.until("it is up", |image| is_up(image, 1)));
        let features = &image.broker(BrokerId(1)).expect("it is up").features;
        assert_eq!(
            features.contains_key(coordinator::cluster::features::UNSYNCED_BY_DEFAULT),
            is_listed
        );
    }
}

async fn find_group(line: &Line) -> ErrorCode {
    let request = FindCoordinatorRequest { key: "g", ..Default::default() };
    let answer = good(line.call(&request, 2).await);
    good(answer.read::<FindCoordinatorResponse<'_>>()).error_code
}

/// The coordinator of the group `g`.
async fn coordinator(line: &Line) -> Option<i32> {
    let request = FindCoordinatorRequest { key: "g", ..Default::default() };
    let answer = good(line.call(&request, 2).await);
    let found = good(answer.read::<FindCoordinatorResponse<'_>>());
    found.error_code.is_none().then_some(found.node_id)
}

/// Commits 5 for the first partition of `t`, without being a member.
async fn commit(line: &Line) -> ErrorCode {
    let partitions = [OffsetCommitRequestPartition { committed_offset: 5, ..Default::default() }];
    let partitions = (&partitions).into();
    let topics = [OffsetCommitRequestTopic { name: "t", partitions, ..Default::default() }];
    let topics = (&topics).into();
    let request = OffsetCommitRequest { group_id: "g", topics, ..Default::default() };
    let answer = good(line.call(&request, 7).await);
    let response: OffsetCommitResponse<'_> = good(answer.read());
    response.topics.first().and_then(|t| t.partitions.first()).expect("one").error_code
}

/// The committed offset of the first partition of `t`.
async fn committed(line: &Line) -> i64 {
    let topics = [OffsetFetchRequestTopic { name: "t", partition_indexes: (&[0]).into() }];
    let topics = Some((&topics).into());
    let request = OffsetFetchRequest { group_id: "g", topics, ..Default::default() };
    let answer = good(line.call(&request, 5).await);
    let response: OffsetFetchResponse<'_> = good(answer.read());
    response.topics.first().and_then(|t| t.partitions.first()).expect("one").committed_offset
}

/// Creates a topic of one partition.
pub async fn create(line: &Line, name: &str, replication_factor: i16) -> ErrorCode {
    let topics =
        [RequestTopic { name, num_partitions: 1, replication_factor, ..Default::default() }];
    let request = CreateTopicsRequest { topics: (&topics).into(), ..Default::default() };
    let answer = good(line.call(&request, 7).await);
    let response: CreateTopicsResponse<'_> = good(answer.read());
    response.topics.first().expect("one topic").error_code
}

#[test]
fn groups_get_all_their_replicas_though_somebody_came_early() {
    let world = world();
    world.begin_broker(1);
    world.sim.run_until(async {
        let line = world.line_to(1).await;
        for _ in 0..3 {
            assert_eq!(find_group(&line).await, ErrorCode::CoordinatorNotAvailable);
        }
        world.begin_broker(2);
        world.begin_broker(3);
        world.until("three brokers", |image| (1..=3).all(|id| is_up(image, id))).await;
        let mut found = find_group(&line).await;
        while found == ErrorCode::CoordinatorNotAvailable {
            world.sim.sleep(Duration::from_millis(50)).await;
            found = find_group(&line).await;
        }
        assert_eq!(found, ErrorCode::None);
        let image = world.until("a topic", |image| image.topic(OFFSETS_TOPIC).is_some()).await;
        let topic: &Topic = image.topic(OFFSETS_TOPIC).expect("it is there");
        assert!(topic.partitions().all(|(_, partition)| partition.replicas.len() == 3));
    });
}

#[test]
fn a_topic_is_made_and_described_while_a_broker_is_down() {
    let world = world();
    (1..=3).for_each(|id| world.begin_broker(id));
    world.sim.run_until(async {
        world.until("three brokers", |image| (1..=3).all(|id| is_up(image, id))).await;
        let line = world.line_to(1).await;
        let third = world.machines.iter().find(|machine| machine.id == 3).expect("it is one");
        third.end(End::Kill);
        world.until("the third is missed", |image| !is_up(image, 3)).await;
        assert_eq!(create(&line, "t", 3).await, ErrorCode::None);
        assert_eq!(create(&line, "u", 4).await, ErrorCode::InvalidReplicationFactor);

        let topics = [describe_topic_partitions::RequestTopic { name: "t" }];
        let request =
            DescribeTopicPartitionsRequest { topics: (&topics).into(), ..Default::default() };
        let answer = good(line.call(&request, 0).await);
        let response: DescribeTopicPartitionsResponse<'_> = good(answer.read());
        let topic = response.topics.first().expect("one topic");
        let partition = topic.partitions.first().expect("one partition");
        let sorted = |of: &wire::Array<'_, i32>| {
            let mut all: Vec<i32> = of.iter().collect();
            all.sort_unstable();
            all
        };
        assert_eq!(sorted(&partition.replica_nodes), [1, 2, 3]);
        assert_eq!(sorted(&partition.isr_nodes), [1, 2]);
        assert_eq!(sorted(&partition.offline_replicas), [3]);

        world.begin_broker(3);
        let in_sync = |image: &Image| {
            let partition = image.topic("t").and_then(|topic| topic.partitions.get(0));
            partition.is_some_and(|partition| partition.isr.len() == 3)
        };
        world.until("all in sync", in_sync).await;
    });
}

#[test]
fn a_wrong_clock_forgets_no_committed_offsets() {
    let world = world();
    (1..=3).for_each(|id| world.begin_broker(id));
    world.sim.run_until(async {
        world.until("three brokers", |image| (1..=3).all(|id| is_up(image, id))).await;
        let line = world.line_to(1).await;
        assert_eq!(create(&line, "t", 3).await, ErrorCode::None);
        let id = loop {
            match coordinator(&line).await {
                Some(id) => break id,
                None => world.sim.sleep(Duration::from_millis(50)).await,
            }
        };
        let line = world.line_to(id).await;
        while commit(&line).await != ErrorCode::None {
            world.sim.sleep(Duration::from_millis(50)).await;
        }
        let machine = world.machines.iter().find(|machine| machine.id == id).expect("it is one");
        machine.node.set_wall_skew(10 * 86_400_000);
        // Offsets are kept for 7 days, and looked through every 10 minutes.
        world.sim.sleep(Duration::from_secs(11 * 60)).await;
        assert_eq!(committed(&world.line_to(id).await).await, 5);
    });
}

impl World {
    /// Starts three brokers, and creates a topic of one partition on them.
    async fn begin_with_topic(&self, name: &str) {
        (1..=3).for_each(|id| self.begin_broker(id));
        self.until("three brokers", |image| (1..=3).all(|id| is_up(image, id))).await;
        assert_eq!(create(&self.line_to(1).await, name, 3).await, ErrorCode::None);
    }

    /// A line to the leader of a topic's first partition, once that serves.
    async fn line_to_leader(&self, name: &str) -> Line {
        loop {
            self.sim.sleep(Duration::from_millis(200)).await;
            let image = self.image();
            let Some(leader) = image.topic(name).and_then(|it| it.partitions[0].leader) else {
                continue;
            };
            let line = self.line_to(leader.0).await;
            if line.offset_at(name, list_offsets::LATEST).await.is_ok() {
                return line;
            }
        }
    }

    /// Kills all brokers, and starts them again.
    async fn restart_brokers(&self) {
        let brokers = self.machines.iter().filter(|machine| machine.role == Role::Broker);
        brokers.for_each(|machine| machine.end(End::Kill));
        self.sim.sleep(Duration::from_secs(1)).await;
        (1..=3).for_each(|id| self.begin_broker(id));
        self.sim.sleep(Duration::from_secs(10)).await;
    }
}

/// A batch of one record, with the first sequence of the producer 7 if it `is_idempotent`.
fn batch_of(value: &str, timestamp: Timestamp, codec: Codec, is_idempotent: bool) -> Vec<u8> {
    let mut builder = BatchBuilder::new(1_000).codec(codec);
    if is_idempotent {
        let base_sequence = Some(Sequence::ZERO);
        builder = builder.producer(Producer {
            id: ProducerId(7),
            epoch: ProducerEpoch(0),
            base_sequence,
        });
    }
    let record = NewRecord { timestamp, value: Some(value.as_bytes()), ..NewRecord::default() };
    builder.push(&record).expect("it has room");
    builder.build().expect("codecs do not fail")
}

#[test]
fn a_jump_of_all_clocks_expires_nothing_and_retention_goes_on() {
    const YEAR_MS: i64 = 365 * 86_400_000;
    let world = world();
    let skew = |millis| world.machines.iter().for_each(|it| it.node.set_wall_skew(millis));
    let clock = world.sim.node().env();
    let write = async |ahead_ms| {
        let batch = batch_of("v", Timestamp(clock.wall().0 + ahead_ms), Codec::None, false);
        good(world.line_to_leader("t").await.write("t", &batch).await)
    };
    let start =
        async || good(world.line_to_leader("t").await.offset_at("t", list_offsets::EARLIEST).await);
    let to_coordinator = async || loop {
        match coordinator(&world.line_to(1).await).await {
            Some(id) => break world.line_to(id).await,
            None => world.sim.sleep(Duration::from_millis(50)).await,
        }
    };
    world.sim.run_until(async {
        world.begin_with_topic("t").await;
        while commit(&to_coordinator().await).await != ErrorCode::None {
            world.sim.sleep(Duration::from_millis(50)).await;
        }
        assert_eq!(write(0).await, 0);
        skew(YEAR_MS);
        // Offsets are kept for 7 days, and looked through every 10 minutes.
        world.sim.sleep(Duration::from_secs(11 * 60)).await;
        assert_eq!((start().await, committed(&to_coordinator().await).await), (0, 5));
        world.restart_brokers().await;
        assert_eq!(start().await, 0, "after a start with the wrong clock");

        let (name, value) = ("retention.ms", Some("10000"));
        let configs = vec![ChangedEntry { name, config_operation: SET, value }].into();
        let resources = vec![Change { resource_type: 2, resource_name: "t", configs }].into();
        let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
        good(world.line_to(1).await.call(&request, 1).await);
        for (corrects, what) in [(false, "while the clocks are wrong"), (true, "by a wrong clock")]
        {
            let offset = write(YEAR_MS).await;
            skew(if corrects { 0 } else { YEAR_MS });
            world.sim.sleep(Duration::from_secs(5)).await;
            assert!(start().await <= offset, "a young record that was stamped {what} is gone");
            world.sim.sleep(Duration::from_secs(40)).await;
            assert!(start().await > offset, "an old record that was stamped {what} stays");
        }
    });
}

#[test]
fn only_a_batch_with_the_same_records_is_a_retry() {
    let answers = |mutant: Option<RetryMutant>| {
        let (world, name) = (world(), TOPICS[0].name);
        let place = Place { topic: 0, partition: 0 };
        let send = async |value, at_ms, codec| {
            let line = world.line_to_leader(name).await;
            let batch =
                batch_of(value, Timestamp(world.sim.node().env().wall().0 - at_ms), codec, true);
            good(producer::send(&line, place, &batch, -1).await);
            good(producer::receive(&line, place).await)
        };
        let story = async {
            world.begin_with_topic(name).await;
            assert_eq!(send("mine", 0, Codec::None).await, (ErrorCode::None, 0));
            let mut answers = Vec::new();
            for round in 0..3 {
                if round == 1 {
                    let leader = world.image().topic(name).and_then(|it| it.partitions[0].leader);
                    let leader = leader.expect("it has answered").0;
                    let machine = world.machines.iter().find(|machine| machine.id == leader);
                    machine.expect("it is one").end(End::Kill);
                    world.until("its fencing", |image| !is_up(image, leader)).await;
                } else if round == 2 {
                    world.restart_brokers().await;
                }
                for codec in [Codec::None, Codec::Zstd] {
                    assert_eq!(send("mine", 5, codec).await, (ErrorCode::None, 0), "{round}");
                    answers.push(send("your", 0, codec).await.0);
                }
            }
            answers
        };
        engine::mutants::with(mutant, || world.sim.run_until(story))
    };
    assert_eq!(answers(None), [ErrorCode::OutOfOrderSequenceNumber; 6]);
    if cfg!(debug_assertions) {
        assert_eq!(answers(Some(RetryMutant::TrustsSequences)), [ErrorCode::None; 6]);
    }
}

/// Writes about 1 KB of metadata. The broker answers when it has seen them itself, which may
/// take one long poll.
async fn change(line: &Line, round: usize) -> ErrorCode {
    let value = Vec::from_iter((0..100).map(|at| format!("{round}:{}", 10_000 + at))).join(",");
    let name = "leader.replication.throttled.replicas";
    let configs = vec![ChangedEntry { name, config_operation: SET, value: Some(&value) }].into();
    let resources = vec![Change { resource_type: 2, resource_name: "t", configs }].into();
    let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
    let answer = good(line.call_within(Duration::from_secs(10), &request, 1).await);
    let response: IncrementalAlterConfigsResponse<'_> = good(answer.read());
    response.responses.first().expect("one topic").error_code
}

#[test]
fn brokers_leave_a_controller_whose_disk_is_full() {
    let world = world();
    (1..=3).for_each(|id| world.begin_broker(id));
    world.sim.run_until(async {
        world.until("three brokers", |image| (1..=3).all(|id| is_up(image, id))).await;
        let lines = [world.line_to(1).await, world.line_to(2).await, world.line_to(3).await];
        assert_eq!(create(&lines[0], "t", 3).await, ErrorCode::None);
        let mut passed = 0;
        for machine in world.machines.iter().filter(|machine| machine.role == Role::Coordinator) {
            let disk = machine.node.disk();
            disk.set_capacity(Some(disk.used()));
            let mut round = 0;
            while round < 450 && change(&lines[round % 3], round).await == ErrorCode::None {
                round += 1;
            }
            passed += round / 450;
            disk.set_capacity(None);
            world.sim.sleep(Duration::from_secs(5)).await;
        }
        assert!(passed >= 2, "only the active controller refuses changes, but {passed} passed");
    });
}

/// Writes the first batch of the producer `id`.
async fn introduce(line: &Line, partition: i32, id: i64) -> ErrorCode {
    let (id, epoch, base_sequence) = (ProducerId(id), ProducerEpoch(0), Some(Sequence::ZERO));
    let mut builder = BatchBuilder::new(1_000).producer(Producer { id, epoch, base_sequence });
    builder.push(&NewRecord::default()).expect("it has room");
    let place = Place { topic: 0, partition };
    good(producer::send(line, place, &builder.build().expect("uncompressed"), -1).await);
    good(producer::receive(line, place).await).0
}

#[test]
fn producers_that_one_client_invents_at_every_leader_lock_nobody_out() {
    const PARTITIONS: i32 = 12;
    let world =
        world_with(Setup { settings: &[("shard.producers.max", "100")], ..Setup::default() });
    (1..=3).for_each(|id| world.begin_broker(id));
    world.sim.run_until(async {
        world.until("three brokers", |image| (1..=3).all(|id| is_up(image, id))).await;
        let (name, num_partitions) = (TOPICS[0].name, PARTITIONS);
        let topics =
            [RequestTopic { name, num_partitions, replication_factor: 3, ..Default::default() }];
        let request = CreateTopicsRequest { topics: (&topics).into(), ..Default::default() };
        good(world.line_to(1).await.call(&request, 7).await);
        let image = world.until("the topic", |image| image.topic(name).is_some()).await;
        world.sim.sleep(Duration::from_secs(1)).await;
        let leader = |partition| {
            let known = image.topic(name).and_then(|it| it.partition(PartitionIndex(partition)));
            known.and_then(|it| it.leader).expect("it has one").0
        };
        // Each line comes from a host of its own.
        let mut floods = Vec::new();
        for broker in 1..=3 {
            floods.push(world.line_to(broker).await);
        }
        let mut ids = 0..;
        for partition in 0..PARTITIONS {
            let line = &floods[leader(partition) as usize - 1];
            while introduce(line, partition, ids.next().expect("endless")).await.is_none() {}
        }
        assert!(ids.start > 200, "{ids:?}");
        world.sim.sleep(Duration::from_secs(3)).await;
        for partition in 0..PARTITIONS {
            let line = world.line_to(leader(partition)).await;
            assert_eq!(introduce(&line, partition, 1 << 40).await, ErrorCode::None, "{partition}");
        }
    });
}
