//! A topic without `min.insync.replicas`: acks=all needs two copies, while reads and acks=1 need one.

use coordinator::cluster::features::DEFAULTS_VERSION;
use coordinator::controller::{Change, ConfigChange, FeatureUpdate, Reply, Request, UpgradeKind};
use engine::env::Env;
use engine::env::sim::{End, seeds};
use engine::ids::{BrokerId, Offset, TopicPartition};
use futures_lite::future;
use replication::mutant::CopiesMutant;
use wire::ErrorCode;

use super::world::{CLIENTS, World};
use super::{BROKERS, SEEDS, produce_to_all, reassign, set_of_all, set_of_topic};
use crate::each_seed;

/// A partition without settings, with one record on all three brokers. Broker 1 leads.
async fn create(world: &World) -> TopicPartition {
    let ids = world.create(1).await;
    let topics = vec![ConfigChange { name: "t".into(), change: Change::Replace(Vec::new()) }];
    world.decide(Request::AlterConfigs { topics, validate_only: false, by: None });
    produce_to_all(world, &ids, -1, b"first").await;
    world.settle(&ids).await;
    ids[0]
}

fn lose(world: &World, broker: BrokerId) {
    world.end(broker, End::Kill);
    world.fence(broker);
}

/// Writes a record to the leader, once it has seen the latest decision.
async fn write(world: &World, id: TopicPartition, acks: i16) -> Result<Offset, ErrorCode> {
    world.sleep(200).await;
    let mut link = world.connect(world.leader(id).expect("it has one"), CLIENTS).await;
    world.produce(&mut link, id, acks, b"next").await
}

#[test]
fn the_last_replica_serves_reads_and_acks_1_but_not_acks_all() {
    each_seed(6, |seed| {
        let world = World::new(seed, |_| ());
        world.sim.run_until(async {
            let id = create(&world).await;
            let mut lost = BROKERS.to_vec();
            let survivor = lost.remove(seed as usize % 3);
            lose(&world, lost[0]);
            assert_eq!(write(&world, id, -1).await, Ok(Offset::new(1)));
            // A follower that survives has not heard yet that this record is committed.
            lose(&world, lost[1]);
            assert_eq!(write(&world, id, -1).await, Err(ErrorCode::NotEnoughReplicas));
            let partition = world.partition(survivor, id).expect("it is open");
            assert!(partition.is_leader() && partition.is_settled());
            assert_eq!(partition.high_watermark(), Offset::new(2));
            assert_eq!(write(&world, id, 1).await, Ok(Offset::new(2)));
            world.until("it is readable", || partition.high_watermark() == Offset::new(3)).await;
            world.begin(lost[0]);
            world.until("two are in sync", || world.isr(id).len() == 2).await;
            assert_eq!(write(&world, id, -1).await, Ok(Offset::new(3)));
        });
    });
}

#[test]
fn the_last_replica_takes_acks_all_where_the_minimum_is_set_to_1() {
    for set in [set_of_topic, set_of_all] {
        let world = World::new(1, |_| ());
        world.sim.run_until(async {
            let id = create(&world).await;
            BROKERS[..2].iter().for_each(|broker| lose(&world, *broker));
            assert_eq!(write(&world, id, -1).await, Err(ErrorCode::NotEnoughReplicas));
            set(&world, "min.insync.replicas", "1");
            assert_eq!(write(&world, id, -1).await, Ok(Offset::new(1)));
        });
    }
}

#[test]
fn two_copies_are_needed_only_once_the_cluster_is_finalized() {
    let world = World::new(1, |_| ());
    let finalize = |level, kind| {
        let updates = vec![FeatureUpdate { name: DEFAULTS_VERSION.into(), level, kind }];
        let reply = world.decide(Request::UpdateFeatures { updates, validate_only: false });
        assert!(matches!(reply, Reply::UpdatedFeatures(Ok(()))), "{reply:?}");
    };
    world.sim.run_until(async {
        finalize(0, UpgradeKind::SafeDowngrade);
        let id = create(&world).await;
        BROKERS[1..].iter().for_each(|broker| lose(&world, *broker));
        assert_eq!(write(&world, id, -1).await, Ok(Offset::new(1)));
        finalize(1, UpgradeKind::Upgrade);
        assert_eq!(write(&world, id, -1).await, Err(ErrorCode::NotEnoughReplicas));
    });
}

#[test]
fn added_replicas_count_once_their_reassignment_has_ended() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let id = create(&world).await;
        reassign(&world, id, BROKERS[..1].to_vec());
        world.sleep(1_000).await;
        BROKERS[1..].iter().for_each(|broker| lose(&world, *broker));
        reassign(&world, id, BROKERS.to_vec());
        assert_eq!(write(&world, id, -1).await, Ok(Offset::new(1)));
        BROKERS[1..].iter().for_each(|broker| world.begin(*broker));
        world.settle(&[id]).await;
        BROKERS[1..].iter().for_each(|broker| lose(&world, *broker));
        assert_eq!(write(&world, id, -1).await, Err(ErrorCode::NotEnoughReplicas));
    });
}

/// The followers die while a batch waits for them. They leave the ISR at any time, by a fence or by a restart, and in
/// every other run a new leader epoch begins, too.
fn lose_the_followers_under_a_batch(seed: u64) {
    let world = World::new(seed, |_| ());
    world.sim.run_until(async {
        let id = create(&world).await;
        let (leader, followers) = (BROKERS[0], &BROKERS[1..]);
        let mut link = world.connect(leader, CLIENTS).await;
        followers.iter().for_each(|broker| world.end(*broker, End::Kill));
        let leave = async {
            world.sleep(world.env.random() % 20).await;
            if seed % 2 == 1 {
                let image = world.decider.image();
                let epoch = image.broker(leader).expect("it is registered").epoch;
                let leadership =
                    image.partition(id.topic, id.partition).expect("known").leader_epoch;
                followers.iter().for_each(|broker| world.fence(*broker));
                world.decide(Request::BumpLeaderEpoch {
                    broker: leader,
                    epoch,
                    partitions: vec![(id, leadership)],
                });
            }
            for &broker in followers {
                if world.env.random().is_multiple_of(3) {
                    world.begin(broker);
                } else {
                    world.fence(broker);
                }
            }
        };
        let write = async {
            let Ok(offset) = world.produce(&mut link, id, -1, b"waits").await else { return };
            let has_it = |broker: &&BrokerId| {
                world.partition(**broker, id).is_some_and(|it| it.log().durable_end() > offset)
            };
            let copies = BROKERS.iter().filter(has_it).count();
            assert!(copies >= 2, "AckedHasTwoCopies: {offset} is acknowledged with {copies}");
        };
        future::zip(write, leave).await;
    });
}

#[test]
fn a_batch_that_waits_is_not_acknowledged_with_one_copy() {
    each_seed(SEEDS, lose_the_followers_under_a_batch);
}

#[test]
fn mutants_are_caught() {
    let how = seeds::catch(CopiesMutant::LoneLeaderAcknowledges, |seed| {
        lose_the_followers_under_a_batch(seed);
        Ok(())
    });
    assert!(how.contains("AckedHasTwoCopies"), "{how}");
}
