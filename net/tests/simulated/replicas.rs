//! Followers and leaders with real frames between them. Each test was seen to fail without the line
//! of code that it protects.

use std::cell::Cell;
use std::time::Duration;

use coordinator::cluster::broker_settings;
use coordinator::controller::{Change, ConfigChange, Edit, Reassignment, Reply, Request, TopicRef};
use engine::batch::{BatchBuilder, Codec, NewRecord};
use engine::env::Env;
use engine::env::sim::End;
use engine::ids::{BrokerId, Offset, TopicPartition};
use engine::log::Log;
use futures_lite::future;
use net::env::sim::SimNet;
use net::replica::VERSION;
use replication::Partition;
use wire::describe_producers::{DescribeProducersRequest, DescribeProducersResponse};
use wire::fetch::{FetchRequest, FetchResponse, ReplicaState, RequestPartition, RequestTopic};
use wire::produce::{LeaderIdAndEpoch, NodeEndpoint, ProduceResponse};
use wire::{ErrorCode, describe_producers};

#[path = "replicas/copies.rs"]
mod copies;
#[path = "replicas/costs.rs"]
mod costs;
#[path = "replicas/incomplete.rs"]
mod incomplete;
#[path = "replicas/journals.rs"]
mod journals;
#[path = "replicas/log_dirs.rs"]
mod log_dirs;
#[path = "replicas/lost.rs"]
mod lost;
#[path = "replicas/opening.rs"]
mod opening;
#[path = "replicas/racks.rs"]
mod racks;
#[path = "replicas/responses.rs"]
mod responses;
#[path = "replicas/sessions.rs"]
mod sessions;
#[path = "replicas/thinned.rs"]
mod thinned;
#[path = "replicas/uncommitted.rs"]
mod uncommitted;
#[path = "replicas/waits.rs"]
mod waits;
#[path = "replicas/world.rs"]
mod world;

use crate::each_seed;
use world::{CLIENTS, PEERS, World, call};

/// Seeds of each test.
const SEEDS: u64 = 40;

const BROKERS: [BrokerId; 3] = [BrokerId(1), BrokerId(2), BrokerId(3)];

/// Produces one batch to the leader of each partition: `value`, and some more.
async fn produce_to_all(world: &World, ids: &[TopicPartition], acks: i16, value: &[u8]) {
    for &id in ids {
        let leader = world.leader(id).expect("there is one");
        let leads = || world.partition(leader, id).is_some_and(|partition| partition.is_leader());
        world.until("the leader serves", leads).await;
        let mut link = world.connect(leader, CLIENTS).await;
        let base = world.produce(&mut link, id, acks, value).await.expect("it is taken");
        if acks == -1 {
            assert_durable(world, id, base.plus(1));
        }
    }
}

/// Acknowledged data is committed, and durable on every in-sync replica.
fn assert_durable(world: &World, id: TopicPartition, end: Offset) {
    for broker in world.isr(id) {
        let Some(partition) = world.partition(broker, id) else { continue };
        let durable = partition.log().durable().value();
        assert!(durable >= end.value(), "{id} on {broker}: {durable} of {end} is durable");
    }
}

/// A whole run: data, lost connections, lost processes. Returns the trace.
fn story(seed: u64) -> u64 {
    let world = World::new(seed, |_| ());
    world.sim.run_until(async {
        let random = world.sim.workload(1);
        let ids = world.create(6).await;
        let mut promised = Vec::new();
        for round in 0..6 {
            let acks = if random.chance(1, 2) { -1 } else { 1 };
            let mut value = format!("round {round}").into_bytes();
            if acks == -1 {
                promised.push(value.clone());
            }
            value.resize(random.between(10, 9_000) as usize, 7);
            let produced = produce_to_all(&world, &ids, acks, &value);
            let fault = async {
                world.sleep(random.below(20)).await;
                let (one, other) = (random.below(3) as usize, random.below(3) as usize);
                world.net.reset(&world.machines[one], &world.machines[other]);
            };
            future::zip(produced, fault).await;
            if round == 3 {
                let victim = BROKERS[random.below(3) as usize];
                world.end(victim, End::Kill);
                world.begin(victim);
                world.until("a broker is back", || world.partition(victim, ids[0]).is_some()).await;
            }
        }
        world.settle(&ids).await;
        for &id in &ids {
            let log = world.bytes(BROKERS[0], id).await;
            for value in &promised {
                let found = log.windows(value.len()).any(|bytes| bytes == value);
                assert!(found, "{id} has lost {:?}", String::from_utf8_lossy(value));
            }
        }
    });
    world.sim.trace_hash()
}

#[test]
fn replicas_become_even_whatever_happens_to_their_connections() {
    // 145: the connection was lost while a log was being cut.
    story(145);
    each_seed(SEEDS, |seed| {
        story(seed);
    });
}

#[test]
fn leaders_and_followers_write_to_more_partitions_than_they_have_descriptors() {
    each_seed(5, |seed| {
        let world = World::new(seed, |options| options.bounds.written_files_max = 3);
        world.sim.run_until(async {
            let ids = world.create(90).await;
            world.settle(&ids).await;
            BROKERS.iter().for_each(|&id| world.machine(id).disk().set_open_files_max(25));
            for value in [b"one", b"two"] {
                produce_to_all(&world, &ids, -1, value).await;
            }
            assert!(ids.iter().all(|&id| world.isr(id).len() == 3));
        });
    });
}

#[test]
fn the_same_seed_is_the_same_story() {
    assert_eq!(story(3), story(3));
    assert_ne!(story(3), story(4));
}

#[test]
fn a_busy_broker_sees_who_has_fallen_behind_at_rest() {
    let lag_max = Duration::from_secs(2);
    each_seed(SEEDS, |seed| {
        let world = World::new(seed, |options| options.broker.replication.lag_max = lag_max);
        world.sim.run_until(async {
            let ids = world.create(12).await;
            let [first, second, third] = BROKERS;
            produce_to_all(&world, &ids, -1, b"all have this").await;
            let led_by = |leader| -> Vec<_> {
                ids.iter().copied().filter(|&id| world.leader(id) == Some(leader)).collect()
            };
            world.end(third, End::Kill);
            let at_rest = led_by(first);
            produce_to_all(&world, &at_rest, 1, b"the third has not").await;
            // The first follows all the time: it always has something to promise.
            let busy = led_by(second);
            let writing = async {
                loop {
                    produce_to_all(&world, &busy, 1, b"more").await;
                    world.sleep(10).await;
                }
            };
            let left = || at_rest.iter().all(|&id| !world.isr(id).contains(&third));
            future::or(world.until("the lagging replica is out", left), writing).await;
        });
    });
}

#[test]
fn all_acks_wait_for_the_followers_devices_and_for_no_timer() {
    each_seed(SEEDS, |seed| {
        let world = World::new(seed, |_| ());
        world.sim.run_until(async {
            let ids = world.create(4).await;
            produce_to_all(&world, &ids, -1, b"first").await;
            world.settle(&ids).await;
            for &id in &ids {
                let leader = world.leader(id).expect("there is one");
                let mut link = world.connect(leader, CLIENTS).await;
                let follower = BROKERS.into_iter().find(|&b| b != leader).expect("others");
                let disk = world.machine(follower).disk();
                disk.set_hang(true);
                let answered = Cell::new(false);
                let producing = async {
                    let base = world.produce(&mut link, id, -1, b"all").await.expect("taken");
                    answered.set(true);
                    assert_durable(&world, id, base.plus(1));
                };
                let looking = async {
                    world.sleep(1_500).await;
                    assert!(!answered.get(), "seed {seed}: a follower's device hangs");
                    disk.set_hang(false);
                    world.env.now()
                };
                let ((), since) = future::zip(producing, looking).await;
                let late = world.env.now().since(since);
                assert!(late < Duration::from_millis(300), "seed {seed}: {late:?}");
                // Followers hear of the watermark as soon.
                world.settle(&[id]).await;
                let late = world.env.now().since(since);
                assert!(late < Duration::from_millis(600), "seed {seed}: {late:?}");
            }
        });
    });
}

#[test]
fn a_leader_that_was_cut_off_gives_up_what_the_others_never_had() {
    each_seed(SEEDS, |seed| {
        let world = World::new(seed, |_| ());
        world.sim.run_until(async {
            let ids = world.create(3).await;
            produce_to_all(&world, &ids, -1, b"first").await;
            world.settle(&ids).await;
            let (id, old) = (ids[0], world.leader(ids[0]).expect("there is one"));
            let others: Vec<_> = world
                .machines
                .iter()
                .filter(|m| m.number() != world.machine(old).number())
                .collect();
            world.net.partition(&[world.machine(old)], &others);
            let mut link = world.connect(old, CLIENTS).await;
            for _ in 0..3 {
                world.produce(&mut link, id, 1, b"lost").await.expect("taken");
            }
            let lost_end = world.partition(old, id).expect("open").log().end();
            // Its process goes on, and it follows the next leader.
            world.register_again(old).await;
            let new = world.leader(id).expect("there is one");
            assert_ne!(new, old);
            world
                .until("there is a new leader", || {
                    world.partition(new, id).is_some_and(|p| p.is_leader())
                })
                .await;
            let mut link = world.connect(new, CLIENTS).await;
            let base = world.produce(&mut link, id, 1, b"kept").await.expect("taken");
            assert!(base.plus(1) < lost_end, "the logs part");
            world.net.heal();
            world.settle(&ids).await;
            let end = world.partition(old, id).expect("open").log().end();
            assert_eq!(end, base.plus(1), "seed {seed}");
        });
    });
}

#[test]
fn a_follower_whose_deletion_fails_tries_again_unasked() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let ids = world.create(1).await;
        produce_to_all(&world, &ids, -1, b"first").await;
        world.settle(&ids).await;
        let leader = world.leader(ids[0]).expect("there is one");
        let follower = BROKERS.into_iter().find(|id| *id != leader).expect("there are two");
        let (disk, partition) = (world.machine(follower).disk(), world.partition(leader, ids[0]));
        let partition = partition.expect("open");
        disk.set_open_files_max(0);
        let start = partition.delete_before(None).await.expect("a healthy device");
        world.sleep(3_000).await;
        assert!(partition.low_watermark() < Some(start));
        disk.set_open_files_max(usize::MAX);
        world.sleep(1_500).await;
        assert_eq!(partition.low_watermark(), Some(start));
    });
}

#[test]
fn a_follower_that_deletes_keeps_no_other_partition_waiting() {
    each_seed(8, |seed| {
        let world = World::new(seed, |_| ());
        world.sim.run_until(async {
            let ids = world.create(12).await;
            set_of_topic(&world, "flush.messages", "1000");
            produce_to_all(&world, &ids, -1, b"first").await;
            world.settle(&ids).await;
            world.sleep(1_000).await;
            let leader = world.leader(ids[0]).expect("there is one");
            let follower = BROKERS.into_iter().find(|id| *id != leader).expect("there are two");
            // Appends go to the page cache, but a deletion waits for the device.
            world.machine(follower).disk().spare_page_cache().set_hang(true);
            let partition = world.partition(leader, ids[0]).expect("open");
            partition.delete_before(None).await.expect("a healthy device");
            world.sleep(200).await;
            produce_to_all(&world, &ids[..1], 1, b"second").await;
            let begun = world.env.now();
            // As a leader it has to read, which may need the device.
            let followed =
                ids[1..].iter().copied().filter(|id| world.leader(*id) != Some(follower));
            produce_to_all(&world, &Vec::from_iter(followed), -1, b"second").await;
            assert!(world.env.now().since(begun) < Duration::from_secs(1));
            world.machine(follower).disk().set_hang(false);
            world.settle(&ids).await;
        });
    });
}

#[test]
fn a_follower_whose_records_are_all_deleted_remembers_its_producers() {
    use engine::batch::{Producer, Sequence};
    use engine::ids::{ProducerEpoch, ProducerId};
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let (ids, id) = (world.create(1).await, ProducerId(7));
        world.settle(&ids).await;
        let leader = world.leader(ids[0]).expect("there is one");
        let follower = BROKERS.into_iter().find(|id| *id != leader).expect("there are two");
        let by = Producer { id, epoch: ProducerEpoch(0), base_sequence: Sequence::from_wire(0) };
        let mut builder = BatchBuilder::new(1_000).producer(by);
        builder.push(&NewRecord::default()).unwrap();
        let mut link = world.connect(leader, CLIENTS).await;
        world.offer_batch(&mut link, ids[0], -1, &builder.build().unwrap()).await;
        world.partition(leader, ids[0]).expect("open").delete_before(None).await.unwrap();
        world.sleep(1_000).await;
        // The first record of the next leader epoch comes before the follower's position.
        world.end(follower, End::Kill);
        reassign(&world, ids[0], vec![leader, follower]);
        world.sleep(100).await;
        produce_to_all(&world, &ids, 1, b"second").await;
        world.begin(follower);
        world.sleep(10_000).await;
        let partition = world.partition(follower, ids[0]).expect("open");
        assert_eq!(partition.log().end().value(), 2);
        assert!(partition.log().with_producers(|all| all.knows(id)));
    });
}

#[test]
fn a_broker_that_registers_anew_goes_on_following() {
    each_seed(SEEDS, |seed| {
        let world = World::new(seed, |_| ());
        world.sim.run_until(async {
            let ids = world.create(6).await;
            produce_to_all(&world, &ids, -1, b"first").await;
            world.settle(&ids).await;
            world.register_again(BROKERS[1]).await;
            let since = world.env.now();
            world.settle(&ids).await;
            let late = world.env.now().since(since);
            assert!(late < Duration::from_secs(5), "seed {seed}: in sync again after {late:?}");
        });
    });
}

#[test]
fn producers_that_wait_do_not_keep_the_followers_out() {
    each_seed(SEEDS, |seed| {
        let world = World::new(seed, |options| options.broker.shard_queued_bytes_max = 1_000);
        world.sim.run_until(async {
            let ids = world.create(2).await;
            produce_to_all(&world, &ids, -1, b"first").await;
            world.settle(&ids).await;
            let leader = world.leader(ids[0]).expect("there is one");
            let followers = BROKERS.into_iter().filter(|&broker| broker != leader);
            let followers: Vec<_> = followers.map(|broker| world.machine(broker)).collect();
            // No follower can promise anything while Produce requests pile up.
            world.net.partition(&[world.machine(leader)], &followers);
            for follower in &followers {
                world.net.reset(world.machine(leader), follower);
            }
            let mut links = Vec::new();
            for _ in 0..6 {
                links.push(world.connect(leader, CLIENTS).await);
            }
            let since = Cell::new(world.env.now());
            let producing = links.iter_mut().map(|link| {
                let world = &world;
                let id = ids[0];
                async move { world.produce(link, id, -1, &[1; 2_000]).await.expect("taken") }
            });
            let mut producing: Vec<_> = producing.map(Box::pin).collect();
            let all = async {
                // All are under way before the first is waited for.
                for one in &mut producing {
                    assert!(future::poll_once(one.as_mut()).await.is_none());
                }
                for one in producing {
                    one.await;
                }
            };
            let healing = async {
                world.sleep(3_000).await;
                world.net.heal();
                since.set(world.env.now());
            };
            future::zip(all, healing).await;
            let late = world.env.now().since(since.get());
            assert!(late < Duration::from_secs(10), "seed {seed}: {late:?}");
        });
    });
}

#[test]
fn an_idle_stream_costs_nothing() {
    each_seed(SEEDS, |seed| {
        let world = World::new(seed, |_| ());
        let idle = || {
            let before = world.sim.executor().polls();
            world.sim.run_for(Duration::from_secs(4));
            world.sim.executor().polls() - before
        };
        let ids = world.sim.run_until(async {
            let ids = world.create(6).await;
            produce_to_all(&world, &ids, -1, b"first").await;
            world.settle(&ids).await;
            ids
        });
        world.sim.run_for(Duration::from_secs(1));
        let usual = idle();
        // Partitions leave the streams, some of them the last of their shard.
        let moves = ids[1..].iter().map(|id| Reassignment {
            topic: "t".into(),
            partition: id.partition,
            replicas: world.leader(*id).map(|leader| vec![leader]),
        });
        let moves = Request::AlterReassignments { partitions: moves.collect(), keep_factor: false };
        let reply = world.decide(moves);
        assert!(
            matches!(&reply, Reply::AlteredReassignments(each)
            if each.iter().all(|(_, _, done)| done.is_ok())),
            "{reply:?}"
        );
        // One fetch of each stream comes to its end meanwhile, and what was parked with it.
        world.sim.run_for(world::WAIT_MAX);
        let left = idle();
        assert!(left <= 2 * usual, "seed {seed}: {usual} polls, then {left}");
        let topic = TopicRef { name: Some("t".into()), id: None };
        let _ = world.decide(Request::DeleteTopics { topics: vec![topic] });
        world.sim.run_for(world::WAIT_MAX);
        let gone = idle();
        assert!(gone <= 2 * usual, "seed {seed}: {usual} polls, then {gone}");
    });
}

#[test]
fn only_brokers_on_their_own_listener_are_replicas() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let ids = world.create(1).await;
        produce_to_all(&world, &ids, -1, b"first").await;
        world.settle(&ids).await;
        let leader = world.leader(ids[0]).expect("there is one");
        let follower = BROKERS.into_iter().find(|&b| b != leader).expect("others");
        let image = world.decider.image();
        let replica_epoch = image.broker(follower).expect("registered").epoch.0;
        let partitions = [RequestPartition {
            partition: 0,
            partition_max_bytes: 1 << 20,
            current_leader_epoch: 0,
            durable_end: 0,
            partition_epoch: 100,
            ..Default::default()
        }];
        let partitions = (&partitions).into();
        let topics = [RequestTopic { topic_id: ids[0].topic, partitions, ..Default::default() }];
        let ask = |stream_seq, replica_epoch| FetchRequest {
            replica_state: ReplicaState { replica_id: follower.0, replica_epoch },
            session_id: 1,
            session_epoch: 0,
            stream_seq,
            topics: (&topics).into(),
            ..Default::default()
        };
        for (port, seq, epoch, expected) in [
            (CLIENTS, 0, replica_epoch, ErrorCode::ClusterAuthorizationFailed),
            (CLIENTS, -1, replica_epoch, ErrorCode::ClusterAuthorizationFailed),
            (PEERS, -1, replica_epoch, ErrorCode::ClusterAuthorizationFailed),
            (PEERS, 1, replica_epoch, ErrorCode::InvalidFetchSessionEpoch),
            (PEERS, 0, replica_epoch, ErrorCode::None),
        ] {
            let mut link = world.connect(leader, port).await;
            let answer = call(&mut link, &ask(seq, epoch), VERSION).await;
            let response: FetchResponse<'_> = answer.decode(VERSION).expect("an answer");
            assert_eq!(response.error_code, expected, "{port} {seq}");
            let parts = response.topics.first().map_or(0, |topic| topic.partitions.len());
            assert_eq!(parts > 0, expected == ErrorCode::None);
        }
        // A follower that has registered again since.
        let mut link = world.connect(leader, PEERS).await;
        let answer = call(&mut link, &ask(0, replica_epoch - 1), VERSION).await;
        let response: FetchResponse<'_> = answer.decode(VERSION).expect("an answer");
        let part = response.topics.first().and_then(|topic| topic.partitions.first());
        assert_eq!(part.map(|part| part.error_code), Some(ErrorCode::StaleBrokerEpoch));
    });
}

/// KIP-951, by Produce and by Fetch.
#[test]
fn who_asks_the_wrong_broker_is_told_the_leader() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let ids = world.create(1).await;
        produce_to_all(&world, &ids, -1, b"first").await;
        world.settle(&ids).await;
        let (id, image) = (ids[0], world.decider.image());
        let leader = world.leader(id).expect("there is one");
        let follower = BROKERS.into_iter().find(|&b| b != leader).expect("others");
        let epoch = image.partition(id.topic, id.partition).expect("it is there").leader_epoch.0;
        let host = SimNet::address(world.machine(leader)).to_string();
        let there = (leader.0, host, i32::from(CLIENTS));
        let place = |node: NodeEndpoint<'_>| (node.node_id, node.host.to_string(), node.port);

        let mut link = world.connect(follower, CLIENTS).await;
        let answer = world.offer(&mut link, id, -1, b"second").await;
        let response: ProduceResponse<'_> = answer.decode(13).expect("an answer");
        let part = response.topics.first().and_then(|topic| topic.partitions.first());
        let told = part.map(|part| (part.error_code, part.current_leader));
        let now = || LeaderIdAndEpoch { leader_id: leader.0, leader_epoch: epoch };
        assert_eq!(told, Some((ErrorCode::NotLeaderOrFollower, now())));
        assert!(response.node_endpoints.iter().map(place).eq([there.clone()]));

        let partition = |current_leader_epoch| RequestPartition {
            partition: 0,
            partition_max_bytes: 1 << 20,
            current_leader_epoch,
            ..Default::default()
        };
        // A successful response names no leader.
        let cases = [
            (follower, -1, ErrorCode::NotLeaderOrFollower, Some(now())),
            (leader, epoch, ErrorCode::None, None),
        ];
        for (broker, leadership, error, named) in cases {
            let partitions = [partition(leadership)];
            let partitions = (&partitions).into();
            let topics = [RequestTopic { topic_id: id.topic, partitions, ..Default::default() }];
            let topics = (&topics).into();
            let request = FetchRequest { session_epoch: -1, topics, ..Default::default() };
            let mut link = world.connect(broker, CLIENTS).await;
            let answer = call(&mut link, &request, 17).await;
            let response: FetchResponse<'_> = answer.decode(17).expect("an answer");
            let part = response.topics.first().and_then(|topic| topic.partitions.first());
            let places = response.node_endpoints.iter().map(place);
            assert!(places.eq(named.is_some().then(|| there.clone())), "{broker} {leadership}");
            let told = part.map(|part| (part.error_code, part.current_leader));
            assert_eq!(told, Some((error, named.unwrap_or_default())), "{broker} {leadership}");
        }

        // A follower does not even look at the batch, which may be expensive.
        set_of_topic(&world, "max.message.bytes", "60");
        let bytes_max =
            || world.partition(follower, id).map(|p| p.log().config().message_bytes_max);
        world.until("the setting is in force", || bytes_max() == Some(60)).await;
        let refused = world.produce(&mut link, id, -1, &[7; 200]).await;
        assert_eq!(refused, Err(ErrorCode::NotLeaderOrFollower));
    });
}

fn reassign(world: &World, id: TopicPartition, replicas: Vec<BrokerId>) {
    let (topic, partition, replicas) = ("t".into(), id.partition, Some(replicas));
    let partitions = vec![Reassignment { topic, partition, replicas }];
    let reply = world.decide(Request::AlterReassignments { partitions, keep_factor: false });
    let Reply::AlteredReassignments(done) = reply else { panic!("{reply:?}") };
    assert!(done[0].2.is_ok(), "{done:?}");
}

/// The end of a reassignment begins a new leader epoch. A broker that stays leader keeps the
/// batches that it accepted in the previous one.
#[test]
fn a_leader_that_leads_on_acknowledges_what_it_had_taken() {
    each_seed(SEEDS, |seed| {
        let world = World::new(seed, |_| ());
        world.sim.run_until(async {
            let ids = world.create(1).await;
            produce_to_all(&world, &ids, -1, b"first").await;
            world.settle(&ids).await;
            let id = ids[0];
            let leader = world.leader(id).expect("there is one");
            let others: Vec<_> = BROKERS.into_iter().filter(|&b| b != leader).collect();
            let mut link = world.connect(leader, CLIENTS).await;
            world.machine(others[0]).disk().set_hang(true);
            let moving = async {
                world.sleep(200).await;
                reassign(&world, id, vec![leader, others[1]]);
            };
            let producing = world.produce(&mut link, id, -1, b"second");
            let (produced, ()) = future::zip(producing, moving).await;
            assert_eq!(world.leader(id), Some(leader));
            assert_eq!(produced, Ok(Offset::new(1)), "seed {seed}");
        });
    });
}

fn change(name: &str, value: &str) -> Change {
    Change::Edit(vec![(name.to_owned(), Edit::Set(Some(value.to_owned())))])
}

fn set_of_all(world: &World, name: &str, value: &str) {
    let change = change(name, value);
    let groups = vec![ConfigChange { name: broker_settings(None), change }];
    let reply = world.decide(Request::AlterGroupConfigs { groups, validate_only: false, by: None });
    let Reply::AlteredConfigs(done) = reply else { panic!("{reply:?}") };
    assert!(done[0].1.is_ok(), "{done:?}");
}

fn set_of_topic(world: &World, name: &str, value: &str) {
    let topics = vec![ConfigChange { name: "t".into(), change: change(name, value) }];
    let reply = world.decide(Request::AlterConfigs { topics, validate_only: false, by: None });
    let Reply::AlteredConfigs(done) = reply else { panic!("{reply:?}") };
    assert!(done[0].1.is_ok(), "{done:?}");
}

#[test]
fn replicas_that_are_throttled_are_made_at_the_rate_that_was_set() {
    for (seed, leaders) in [(1, true), (2, false)] {
        let world = World::new(seed, |_| ());
        world.sim.run_until(async {
            let ids = world.create(1).await;
            produce_to_all(&world, &ids, -1, b"first").await;
            let id = ids[0];
            let leader = world.leader(id).expect("there is one");
            let others: Vec<_> = BROKERS.into_iter().filter(|&b| b != leader).collect();
            reassign(&world, id, vec![leader, others[0]]);
            for _ in 0..40 {
                produce_to_all(&world, &ids, -1, &[7; 10_000]).await;
            }
            // 400 KB at 100 KB/s.
            let side = if leaders { "leader" } else { "follower" };
            set_of_all(&world, &format!("{side}.replication.throttled.rate"), "100000");
            set_of_topic(&world, &format!("{side}.replication.throttled.replicas"), "*");
            let began = world.env.now();
            reassign(&world, id, vec![leader, others[0], others[1]]);
            // A replica in sync is not throttled.
            produce_to_all(&world, &ids, -1, b"last").await;
            assert!(world.env.now().since(began) < Duration::from_secs(1));
            world.until("the new replica is in sync", || world.isr(id).len() == 3).await;
            let took = world.env.now().since(began);
            assert!(took > Duration::from_secs(3) && took < Duration::from_secs(8), "{took:?}");
        });
    }
}

/// `kafka-reassign-partitions --additional --throttle` raises a rate that was too low.
#[test]
fn a_rate_that_is_raised_counts_soon() {
    let world = World::new(3, |_| ());
    world.sim.run_until(async {
        let ids = world.create(1).await;
        produce_to_all(&world, &ids, -1, b"first").await;
        let id = ids[0];
        let leader = world.leader(id).expect("there is one");
        let others: Vec<_> = BROKERS.into_iter().filter(|&b| b != leader).collect();
        reassign(&world, id, vec![leader, others[0]]);
        for _ in 0..10 {
            produce_to_all(&world, &ids, -1, &[7; 10_000]).await;
        }
        set_of_all(&world, "leader.replication.throttled.rate", "1");
        set_of_topic(&world, "leader.replication.throttled.replicas", "*");
        reassign(&world, id, vec![leader, others[0], others[1]]);
        world.sleep(30_000).await;
        assert_eq!(world.isr(id).len(), 2, "a batch each ten seconds");
        set_of_all(&world, "leader.replication.throttled.rate", "1000000");
        let began = world.env.now();
        world.until("the new replica is in sync", || world.isr(id).len() == 3).await;
        let took = world.env.now().since(began);
        assert!(took < Duration::from_secs(11), "{took:?}");
    });
}

/// Settings that change while a partition is being opened are in force when it is open.
#[test]
fn settings_that_change_while_a_partition_is_opened_are_not_lost() {
    let world = World::new(4, |_| ());
    world.sim.run_until(async {
        let ids = world.create(1).await;
        world.settle(&ids).await;
        let (id, broker) = (ids[0], BROKERS[2]);
        let longest = || {
            let partition = world.partition(broker, id)?;
            Some(partition.log().config().message_bytes_max)
        };
        for value in [70, 80] {
            world.end(broker, End::Kill);
            world.machine(broker).disk().set_hang(true);
            world.begin(broker);
            world.sleep(500).await;
            assert_eq!(longest(), None, "it is being opened");
            match value {
                70 => set_of_topic(&world, "max.message.bytes", "70"),
                _ => {
                    let change = Change::Replace(Vec::new());
                    let topics = vec![ConfigChange { name: "t".into(), change }];
                    world.decide(Request::AlterConfigs { topics, validate_only: false, by: None });
                    set_of_all(&world, "message.max.bytes", "80");
                }
            }
            world.sleep(100).await;
            world.machine(broker).disk().set_hang(false);
            world.until("it is open", || longest().is_some()).await;
            world.sleep(100).await;
            assert_eq!(longest(), Some(value));
        }
    });
}

#[test]
fn a_replica_that_is_taken_away_and_given_back_at_once_follows_again() {
    each_seed(SEEDS, |seed| {
        let world = World::new(seed, |_| ());
        world.sim.run_until(async {
            let random = world.sim.workload(2);
            let ids = world.create(6).await;
            produce_to_all(&world, &ids, -1, b"first").await;
            world.settle(&ids).await;
            for _ in 0..10 {
                let away = BROKERS[random.below(3) as usize];
                let others: Vec<_> = BROKERS.into_iter().filter(|&b| b != away).collect();
                ids.iter().for_each(|&id| reassign(&world, id, others.clone()));
                world.sleep(random.below(4)).await;
                ids.iter().for_each(|&id| reassign(&world, id, BROKERS.to_vec()));
                world.sleep(random.below(30)).await;
            }
            world.settle(&ids).await;
            for &id in &ids {
                let log = world.bytes(BROKERS[0], id).await;
                assert!(log.windows(5).any(|bytes| bytes == b"first"), "seed {seed}: {id}");
            }
            for broker in BROKERS {
                let failed = world.disk_failure(broker).await;
                assert_eq!(failed, None, "seed {seed}: a race is no failure of a device");
            }
        });
    });
}

#[test]
fn a_copy_that_was_taken_away_during_a_stop_stays_and_is_not_trusted() {
    each_seed(SEEDS, |seed| {
        let world = World::new(seed, |_| ());
        world.sim.run_until(async {
            let (away, ids) = (BROKERS[2], world.create(2).await);
            produce_to_all(&world, &ids, -1, b"first").await;
            world.settle(&ids).await;
            world.end(away, End::Kill);
            ids.iter().for_each(|&id| reassign(&world, id, BROKERS[..2].to_vec()));
            world.sleep(100).await;
            produce_to_all(&world, &ids, -1, b"second").await;
            set_of_topic(&world, "cleanup.policy", "compact,delete");
            reassign(&world, ids[1], BROKERS.to_vec());
            world.begin(away);
            world.settle(&ids[1..]).await;
            let copied = world.partition(away, ids[1]).expect("it follows").log().counters();
            assert_eq!(
                copied.batch_bytes,
                world.bytes(away, ids[1]).await.len() as u64,
                "seed {seed}"
            );
            let stray = format!("{}/{}/", ids[0].topic, ids[0].partition.0);
            world.sleep(1_000).await;
            let files = world.machine(away).disk().files();
            assert!(files.iter().any(|path| path.contains(&stray)), "it may be the only copy");
        });
    });
}

#[test]
fn an_old_copy_is_kept_only_if_the_leader_was_never_compacted() {
    for was_compacted in [false, true] {
        let world = World::new(1, |_| ());
        world.sim.run_until(async {
            let (away, ids) = (BROKERS[2], world.create(1).await);
            produce_to_all(&world, &ids, -1, b"removed").await;
            world.settle(&ids).await;
            world.end(away, End::Kill);
            reassign(&world, ids[0], BROKERS[..2].to_vec());
            set_of_topic(&world, "segment.bytes", "1048576");
            world.sleep(100).await;
            for _ in 0..3 {
                produce_to_all(&world, &ids, -1, &[7; 600_000]).await;
            }
            if was_compacted {
                // That removes records without a key.
                set_of_topic(&world, "cleanup.policy", "compact");
                world.sleep(1_000).await;
                for broker in &BROKERS[..2] {
                    let partition = world.partition(*broker, ids[0]).expect("open");
                    let done = partition.compact(&mut engine::log::Cleaner::new(1_000)).await;
                    done.expect("a healthy device").expect("it is dirty");
                }
                set_of_topic(&world, "cleanup.policy", "delete");
            }
            reassign(&world, ids[0], BROKERS.to_vec());
            world.begin(away);
            world.until("it is in sync", || world.isr(ids[0]).len() == 3).await;
            let log = world.bytes(away, ids[0]).await;
            assert_eq!(log.windows(7).any(|bytes| bytes == b"removed"), !was_compacted);
            let copied = world.partition(away, ids[0]).expect("it follows").log().counters();
            assert_eq!(copied.batch_bytes == log.len() as u64, was_compacted);
        });
    }
}

/// Only a broker that inflates the batch can find that it holds too much.
#[test]
fn a_follower_refuses_a_batch_without_inflating_it() {
    let world = World::new(1, |options| options.limits.decompressed_bytes_max = 10_000);
    world.sim.run_until(async {
        let ids = world.create(1).await;
        produce_to_all(&world, &ids, -1, b"first").await;
        world.settle(&ids).await;
        let mut builder = BatchBuilder::new(1 << 20).codec(Codec::Zstd);
        builder.push(&NewRecord { value: Some(&[0; 100_000]), ..NewRecord::default() }).unwrap();
        let bomb = builder.build().unwrap();
        for broker in BROKERS {
            let mut link = world.connect(broker, CLIENTS).await;
            let answer = world.offer_batch(&mut link, ids[0], -1, &bomb).await;
            let response: ProduceResponse<'_> = answer.decode(13).expect("an answer");
            let part = response.topics.first().and_then(|topic| topic.partitions.first());
            let (code, follows) =
                (part.expect("one").error_code, world.leader(ids[0]) != Some(broker));
            assert_ne!(code, ErrorCode::None);
            assert_eq!(code == ErrorCode::NotLeaderOrFollower, follows, "{code:?}");
        }
    });
}

#[test]
fn a_leader_without_followers_leaves_room_for_the_records_of_others() {
    const CAPACITY: u64 = 64 << 20;
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let id = world.create(1).await[0];
        world.settle(&[id]).await;
        let leader = world.leader(id).expect("there is one");
        let (others, own): (Vec<_>, Vec<_>) =
            world.machines.iter().partition(|it| it.number() != world.machine(leader).number());
        own[0].disk().set_capacity(Some(CAPACITY));
        world.net.partition(&own, &others);
        let (mut link, value, mut taken) = (world.connect(leader, CLIENTS).await, [0; 50_000], 0);
        while world.produce(&mut link, id, 1, &value).await.is_ok() {
            taken += value.len() as u64;
        }
        assert!((CAPACITY / 8..CAPACITY / 4).contains(&taken), "{taken}");
        world.net.heal();
        world.produce(&mut link, id, 1, &value).await.expect("it waits for the followers");
        world.settle(&[id]).await;
    });
}

#[test]
fn a_log_that_is_opened_again_knows_what_was_committed() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let ids = world.create(1).await;
        produce_to_all(&world, &ids, -1, b"first").await;
        world.settle(&ids).await;
        let leader = world.leader(ids[0]).expect("there is one");
        let partition = world.partition(leader, ids[0]).expect("open");
        let (log, committed) = (partition.log(), partition.high_watermark());
        assert!(committed > log.start());
        partition.close().await.expect("a healthy device");
        let env = world.machine(leader).env();
        let mut options = engine::StoreOptions::default();
        options.shard = (99, 100);
        let data = log.dir().ancestors().nth(2).expect("a log is in its topic's directory");
        let store = engine::Store::open_with(&env, data, options).await.expect("it opens");
        let (log, _) = Log::open(&env, log.dir(), ids[0], log.config(), store.shared())
            .await
            .expect("it opens");
        let again = Partition::open(&env, log, leader, Default::default(), &Default::default());
        assert_eq!(again.high_watermark(), committed);
    });
}

/// `kafka-transactions find-hanging --broker-id` asks a broker about all its replicas.
#[test]
fn a_follower_describes_its_producers() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let ids = world.create(1).await;
        produce_to_all(&world, &ids, -1, b"").await;
        let topics =
            [describe_producers::RequestTopic { name: "t", partition_indexes: vec![0].into() }];
        let request = DescribeProducersRequest { topics: (&topics).into() };
        for broker in BROKERS {
            let answer = call(&mut world.connect(broker, CLIENTS).await, &request, 0).await;
            let response: DescribeProducersResponse<'_> = answer.decode(0).expect("an answer");
            let one = response.topics.first().and_then(|it| it.partitions.first()).expect("one");
            assert_eq!(one.error_code, ErrorCode::None, "{broker}");
        }
    });
}
