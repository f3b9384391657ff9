//! The reads, calls between shards and exchanges that one batch costs, and the changes that must not be missed for it.

use engine::env::sim::SimEnv;
use engine::ids::{PartitionIndex, TopicId};
use net::broker::placement::owner;
use net::metrics::Stage;
use net::transport::link::Link;

use super::*;

pub const LEADER: BrokerId = BROKERS[0];
/// Batches in each measurement.
const BATCHES: u64 = 40;

/// The leader's counters.
#[derive(Debug)]
struct Cost {
    reads: u64,
    calls: u64,
    fetches: u64,
}

async fn cost_of(world: &World, work: impl Future<Output = ()>) -> Cost {
    let metrics = &world.options[0].metrics;
    let count = || Cost {
        reads: metrics.sum(|shard| &shard.partition_reads),
        calls: metrics.sum(|shard| &shard.shard_calls),
        fetches: metrics.requests().get(&("Fetch", Stage::Local)).map_or(0, |it| it.count()),
    };
    let before = count();
    work.await;
    let after = count();
    let cost = Cost {
        reads: after.reads - before.reads,
        calls: after.calls - before.calls,
        fetches: after.fetches - before.fetches,
    };
    println!("{cost:?}");
    cost
}

/// A topic that [`LEADER`] leads.
pub async fn create(world: &World, partitions: i32, replicas: usize) -> Vec<TopicPartition> {
    let ids = waits::create_on(world, &BROKERS[..replicas], "t", partitions);
    let is_open = |id: &TopicPartition| {
        BROKERS[..replicas].iter().all(|&on| world.partition(on, *id).is_some())
    };
    world.until("all are open", || ids.iter().all(is_open)).await;
    ids
}

/// Appends on the partition's own shard, so that only readers cause calls.
fn append(world: &World, id: TopicPartition) -> Partition<SimEnv> {
    let mut builder = BatchBuilder::new(1 << 20);
    let record =
        NewRecord { timestamp: world.env.wall(), value: Some(&[7; 1_000]), ..NewRecord::default() };
    builder.push(&record).expect("it has room");
    let batch = builder.build().expect("uncompressed");
    let batch = engine::batch::check_trusted(&batch).expect("it is sound");
    let partition = world.partition(LEADER, id).expect("it is open");
    let _ticket = partition.append(&batch, replication::Acks::All).expect("it is taken");
    partition
}

pub async fn commit(world: &World, id: TopicPartition) {
    let partition = append(world, id);
    partition.watch().reach(partition.log().end().value()).await.expect("it still leads");
}

/// A consumer without a fetch session.
struct Consumer {
    link: Link<SimEnv>,
    topic_id: TopicId,
    isolation_level: i8,
    partitions: Vec<RequestPartition>,
    /// The error and the log start of each partition in the last response.
    last: Vec<(ErrorCode, i64)>,
}

impl Consumer {
    /// Connects, and fetches once.
    async fn new(world: &World, ids: &[TopicPartition], isolation_level: i8) -> Consumer {
        let partition = |id: &TopicPartition| RequestPartition {
            partition: id.partition.0,
            partition_max_bytes: 1 << 20,
            ..Default::default()
        };
        let mut consumer = Consumer {
            link: world.connect(LEADER, CLIENTS).await,
            topic_id: ids[0].topic,
            isolation_level,
            partitions: ids.iter().map(partition).collect(),
            last: Vec::new(),
        };
        assert!(consumer.fetch(0).await.is_empty());
        consumer
    }

    /// The partitions that had batches. The wait outlasts the link's patience, so a lost wake-up fails.
    async fn fetch(&mut self, min_bytes: i32) -> Vec<usize> {
        let Consumer { topic_id, isolation_level, .. } = *self;
        let partitions = self.partitions.clone().into();
        let topics = vec![RequestTopic { topic_id, partitions, ..Default::default() }].into();
        let request = FetchRequest {
            max_wait_ms: 100_000,
            min_bytes,
            isolation_level,
            topics,
            ..Default::default()
        };
        let answer = call(&mut self.link, &request, VERSION).await;
        let response: FetchResponse<'_> = answer.decode(VERSION).expect("an answer");
        let topic = response.topics.first().expect("one");
        self.last =
            topic.partitions.iter().map(|it| (it.error_code, it.log_start_offset)).collect();
        let mut found = Vec::new();
        for (at, part) in topic.partitions.iter().enumerate() {
            let next = &mut self.partitions[at].fetch_offset;
            if part.records.is_some_and(|records| !records.bytes().is_empty()) {
                *next = part.high_watermark;
                found.push(at);
            }
            assert!(part.error_code != ErrorCode::None || part.high_watermark == *next);
        }
        found
    }
}

#[test]
fn a_tailing_consumer_costs_one_read_a_batch_and_one_message_if_another_shard_has_it() {
    each_seed(4, |seed| {
        let world = World::new(seed, |_| ());
        world.sim.run_until(async {
            let ids = create(&world, 60, 1).await;
            let mut consumer = Consumer::new(&world, &ids, (seed % 2) as i8).await;
            let cost = cost_of(&world, async {
                for (at, &id) in ids.iter().enumerate().take(BATCHES as usize) {
                    let produce = async {
                        world.sleep(40).await;
                        commit(&world, id).await;
                    };
                    assert_eq!(future::zip(consumer.fetch(1), produce).await.0, [at]);
                }
            })
            .await;
            assert_eq!(cost.reads, BATCHES);
            assert_eq!(cost.calls, BATCHES / 2);
        });
    });
}

#[test]
fn a_consumer_misses_no_change_of_an_idle_partition_on_any_shard() {
    each_seed(10, |seed| {
        let world = World::with_shards(seed, [3, 1, 1], |_| ());
        world.sim.run_until(async {
            let ids = create(&world, 3, 1).await;
            let mut consumer = Consumer::new(&world, &ids, (seed % 2) as i8).await;
            for (at, &id) in ids.iter().enumerate() {
                commit(&world, id).await;
                assert_eq!(consumer.fetch(0).await, [at], "a commit between two requests");
                consumer.partitions[at].fetch_offset = 0;
                assert_eq!(consumer.fetch(1).await, [at], "a seek");
                let partition = world.partition(LEADER, id).expect("it is open");
                partition.delete_before(None).await.expect("they are committed");
                consumer.fetch(0).await;
                assert_eq!(consumer.last[at], (ErrorCode::None, 1), "a new log start");
                consumer.partitions[at].current_leader_epoch = 7;
                for _ in 0..2 {
                    consumer.fetch(1).await;
                    assert_eq!(consumer.last[at].0, ErrorCode::UnknownLeaderEpoch);
                }
                consumer.partitions[at].current_leader_epoch = -1;
            }
            // The view expires during the slower of these waits.
            for pause in [0, 30, 3_000] {
                let produce = async {
                    for &id in &ids {
                        world.sleep(pause).await;
                        commit(&world, id).await;
                    }
                };
                assert_eq!(future::zip(consumer.fetch(3_000), produce).await.0, [0, 1, 2]);
            }
            drop(consumer);
            let is_watched = |id: &TopicPartition| {
                world.partition(LEADER, *id).expect("it is open").watch().is_awaited()
            };
            assert!(ids.iter().all(is_watched));
            world
                .until("the watches end with the connection", || !ids.iter().any(is_watched))
                .await;
        });
    });
}

#[test]
fn a_batch_costs_each_follower_about_one_exchange() {
    each_seed(6, |seed| {
        // With one shard, a follower's stream spans both shards of the leader.
        let followers = 1 + seed as usize % 2;
        let world = World::with_shards(seed, [2, followers, followers], |_| ());
        world.sim.run_until(async {
            let ids = create(&world, 30, 3).await;
            let produce = async || {
                for &id in ids.iter().cycle().take(BATCHES as usize) {
                    commit(&world, id).await;
                }
            };
            produce().await;
            let cost = cost_of(&world, produce()).await;
            let copies = 2 * BATCHES;
            // The last request may be counted only after its promise has committed the batch.
            assert!((copies - 2..copies * 5 / 4).contains(&cost.fetches), "{cost:?}");
            // One for the batch, and one for its high watermark.
            assert!(cost.reads < copies * 3, "{cost:?}");
            let begun = world.env.now();
            world.settle(&ids).await;
            assert!(
                world.env.now().since(begun) < world::WAIT_MAX / 4,
                "a watermark waited for a heartbeat"
            );
        });
    });
}

#[test]
fn batches_reach_the_followers_before_any_replica_has_synced() {
    each_seed(4, |seed| {
        let world = World::new(seed, |_| ());
        world.sim.run_until(async {
            let id = create(&world, 1, 3).await[0];
            commit(&world, id).await;
            world.settle(&[id]).await;
            world.machines.iter().for_each(|machine| machine.disk().set_hang(true));
            // More than a stream has requests in flight.
            for _ in 0..8 {
                let leader = append(&world, id);
                let has_it = |on: &BrokerId| {
                    world.partition(*on, id).is_some_and(|it| it.log().end() == leader.log().end())
                };
                world.until("the followers have it", || BROKERS.iter().all(has_it)).await;
                assert_eq!(leader.high_watermark(), Offset::new(1));
            }
            world.machines.iter().for_each(|machine| machine.disk().set_hang(false));
            world.settle(&[id]).await;
        });
    });
}

#[test]
fn every_nth_partition_of_a_topic_spreads_over_the_shards() {
    for shards in [2, 3, 4, 6, 8, 16] {
        let owner_of = |topic, index| {
            let partition = PartitionIndex(index as i32);
            owner(TopicPartition { topic: TopicId::random(topic, 2), partition }, shards)
        };
        let owners = Vec::from_iter((0..6 * shards).map(|index| owner_of(1, index)));
        for brokers in 1..=12 {
            let excess_max = match brokers {
                1 | 3 => 0,
                7 | 11 => 3,
                _ => 2,
            };
            let mut counts = vec![vec![0; shards]; brokers];
            for (index, &shard) in owners.iter().enumerate() {
                let count = &mut counts[index % brokers][shard];
                *count += 1;
                let fair = index / brokers / shards + 1;
                assert!(
                    *count <= fair + excess_max,
                    "{brokers} brokers, {shards} shards, partition {index}"
                );
            }
        }
        let firsts =
            std::collections::BTreeSet::from_iter((0..200).map(|topic| owner_of(topic, 0)));
        assert_eq!(firsts.len(), shards, "topics of one partition use all shards");
    }
}
