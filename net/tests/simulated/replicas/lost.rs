//! Replicas whose files were taken away while their broker was down.

use std::path::PathBuf;
use std::sync::Arc;

use coordinator::controller::ElectionKind;
use engine::env::sim::{Fault, OpKind};
use engine::ids::PartitionIndex;

use super::log_dirs::{log_dirs, move_to};
use super::*;

pub const VICTIM: BrokerId = BROKERS[0];

pub fn dir_of(world: &World, id: TopicPartition) -> PathBuf {
    world.partition(VICTIM, id).expect("it is open").log().dir().to_owned()
}

async fn assert_all_have(world: &World, id: TopicPartition, value: &[u8]) {
    world.settle(&[id]).await;
    let log = world.bytes(VICTIM, id).await;
    assert!(log.windows(value.len()).any(|bytes| bytes == value), "{id} is empty");
}

/// Ends all brokers. The victim stays as the last in the ISR, and so leads when it is back.
pub async fn end_all(world: &World, id: TopicPartition) {
    for broker in [BROKERS[1], BROKERS[2], VICTIM] {
        world.end(broker, End::Kill);
        if broker != VICTIM {
            world.fence(broker);
        }
    }
    assert_eq!(world.isr(id), [VICTIM]);
}

/// Starts the victim long before the others.
async fn begin_all(world: &World) {
    for broker in BROKERS {
        world.begin(broker);
        world.sleep(3_000).await;
    }
}

#[test]
fn a_leader_that_has_lost_a_log_copies_it_from_the_others() {
    let paths: [&[&str]; 2] = [&["/data"], &["/data", "/more"]];
    // The segment alone, the partition's directory, and the topic's.
    for (paths, level) in paths.into_iter().flat_map(|it| (0..3).map(move |level| (it, level))) {
        let world = World::new(level as u64, |options| options.dirs = Arc::new(log_dirs(paths)));
        world.sim.run_until(async {
            let ids = world.create(4).await;
            produce_to_all(&world, &ids, -1, b"kept").await;
            world.settle(&ids).await;
            let segments = ids.iter().map(|id| dir_of(&world, *id).join(format!("{:020}.log", 0)));
            let segments = Vec::from_iter(segments);
            end_all(&world, ids[0]).await;
            for segment in segments {
                world.machine(VICTIM).disk().orphan(segment.ancestors().nth(level).expect("deep"));
            }
            begin_all(&world).await;
            for &id in &ids {
                assert_all_have(&world, id, b"kept").await;
            }
        });
    }
}

#[test]
fn without_a_complete_replica_the_operator_chooses_another() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let id = world.create(1).await[0];
        set_of_topic(&world, "min.insync.replicas", "1");
        produce_to_all(&world, &[id], -1, b"kept").await;
        world.settle(&[id]).await;
        let dir = dir_of(&world, id);
        end_all(&world, id).await;
        world.machine(VICTIM).disk().orphan(&dir);
        BROKERS.into_iter().for_each(|broker| world.begin(broker));
        world.sleep(20_000).await;
        assert!(world.partition(VICTIM, id).is_none() && world.leader(id).is_none());
        // As the log advises.
        world.end(VICTIM, End::Kill);
        world.fence(VICTIM);
        let partitions = Some(vec![("t".to_owned(), PartitionIndex(0))]);
        world.decide(Request::ElectLeaders { kind: ElectionKind::Unclean, partitions });
        world.begin(VICTIM);
        assert_all_have(&world, id, b"kept").await;
    });
}

#[test]
fn an_only_replica_that_is_lost_begins_empty() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let id = world.create(1).await[0];
        world.settle(&[id]).await;
        reassign(&world, id, vec![VICTIM]);
        produce_to_all(&world, &[id], 1, b"lost").await;
        let dir = dir_of(&world, id);
        world.end(VICTIM, End::Kill);
        world.machine(VICTIM).disk().orphan(&dir);
        world.begin(VICTIM);
        world.until("it is open", || world.partition(VICTIM, id).is_some()).await;
        assert!(world.bytes(VICTIM, id).await.is_empty());
    });
}

#[test]
fn a_copy_that_the_broker_has_removed_is_not_missed() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let id = world.create(1).await[0];
        produce_to_all(&world, &[id], -1, b"kept").await;
        reassign(&world, id, BROKERS[1..].to_vec());
        world.sleep(1_000).await;
        let epoch = || world.partition(BROKERS[1], id).expect("it is open").epoch();
        let before = epoch();
        reassign(&world, id, vec![BROKERS[1], BROKERS[2], VICTIM]);
        assert_all_have(&world, id, b"kept").await;
        assert_eq!(epoch(), before, "a reported loss begins a leader epoch");
    });
}

#[test]
fn a_checkpoint_of_an_empty_log_does_not_hide_the_loss_of_its_segment() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let id = world.create(1).await[0];
        produce_to_all(&world, &[id], -1, b"deleted").await;
        let log = world.partition(VICTIM, id).expect("it is open").log().clone();
        log.delete_before(log.end(), log.end()).await.expect("a healthy disk");
        produce_to_all(&world, &[id], -1, b"kept").await;
        // Until both followers have stored the new start. One that has would not lower it again.
        world.sleep(500).await;
        end_all(&world, id).await;
        assert!(world.machine(VICTIM).disk().orphan(&log.dir().join(format!("{:020}.log", 1))));
        begin_all(&world).await;
        assert_all_have(&world, id, b"kept").await;
    });
}

#[test]
fn an_old_copy_in_a_directory_that_returns_does_not_hide_the_loss_of_the_new_one() {
    let world = World::new(1, |options| options.dirs = Arc::new(log_dirs(&["/data", "/more"])));
    world.sim.run_until(async {
        let ids = world.create(2).await;
        world.settle(&ids).await;
        let id = *ids.iter().find(|id| dir_of(&world, **id).starts_with("/more")).expect("one");
        produce_to_all(&world, &[id], -1, b"old").await;
        world.end(VICTIM, End::Kill);
        let mut dirs = log_dirs(&["/data"]);
        dirs.lacks = true;
        world.begin_with(VICTIM, dirs);
        world.sleep(1_000).await;
        world.settle(&[id]).await;
        produce_to_all(&world, &[id], -1, b"kept").await;
        let dir = dir_of(&world, id);
        end_all(&world, id).await;
        world.machine(VICTIM).disk().orphan(&dir);
        let mut dirs = log_dirs(&["/data", "/more"]);
        dirs.all[1].returns = true;
        world.begin_with(VICTIM, dirs);
        world.sleep(3_000).await;
        BROKERS[1..].iter().for_each(|broker| world.begin(*broker));
        assert_all_have(&world, id, b"kept").await;
    });
}

#[test]
fn a_move_into_a_directory_that_has_returned_is_no_loss() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let id = world.create(1).await[0];
        produce_to_all(&world, &[id], -1, b"kept").await;
        end_all(&world, id).await;
        world.machine(VICTIM).env().create_dir("/more".as_ref()).await.expect("a healthy disk");
        let mut dirs = log_dirs(&["/data", "/more"]);
        dirs.all[1].returns = true;
        world.begin_with(VICTIM, dirs);
        world.sleep(1_000).await;
        move_to(&world, "/more").await;
        assert!(dir_of(&world, id).starts_with("/more") && world.isr(id) == [VICTIM]);
    });
}

#[test]
fn a_sync_of_the_inventory_that_finds_no_room_fails_the_directory() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let id = world.create(1).await[0];
        let path = format!("/data/inventory-{:032x}", u128::from_be_bytes(*id.topic.bytes()));
        world.machine(VICTIM).disk().fail(Fault::enospc(OpKind::Sync).under(&path).times(1));
        world.sleep(1_000).await;
        assert!(world.disk_failure(VICTIM).await.is_some_and(|why| why.contains("inventory")));
    });
}
