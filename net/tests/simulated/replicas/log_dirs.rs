//! Brokers with two log directories each, one of which fails or is missing.

use std::path::Path;
use std::sync::Arc;

use engine::env::sim::{End, Fault, OpKind};
use engine::ids::TopicPartition;

use super::world::World;
use super::{BROKERS, SEEDS, each_seed, produce_to_all};
use net::broker::options::Options;
use net::broker::storage::log_dirs::{LogDir, LogDirs};
use wire::alter_replica_log_dirs::{AlterReplicaLogDirsRequest, RequestDir, RequestTopic};

const DIRS: [&str; 2] = ["/data", "/more"];

pub fn log_dirs(paths: &[&str]) -> LogDirs {
    LogDirs::new(paths.iter().map(|path| LogDir::new(Path::new(path), false)).collect())
}

fn two(options: &mut Options) {
    options.dirs = Arc::new(log_dirs(&DIRS));
}

/// How many partitions of the first broker are in each directory.
fn places(world: &World, ids: &[TopicPartition]) -> [usize; 2] {
    DIRS.map(|dir| {
        let is_there = |id: &&TopicPartition| {
            let partition = world.partition(BROKERS[0], **id);
            partition.is_some_and(|partition| partition.log().dir().starts_with(dir))
        };
        ids.iter().filter(is_there).count()
    })
}

#[test]
fn a_log_directory_that_fails_costs_no_record_and_no_other_partition() {
    each_seed(SEEDS, |seed| {
        // These brokers keep no metadata in their log directories, so either may fail.
        let (fails, works) = if seed % 2 == 0 { (1, 0) } else { (0, 1) };
        let world = World::new(seed, |options| {
            let mut dirs = log_dirs(&DIRS);
            dirs.metadata_at = None;
            options.dirs = Arc::new(dirs);
        });
        world.sim.run_until(async {
            let ids = world.create(12).await;
            produce_to_all(&world, &ids, -1, b"first").await;
            world.settle(&ids).await;
            assert_eq!(places(&world, &ids), [6, 6], "a new one goes where fewest are");
            let disk = world.machine(BROKERS[0]).disk();
            for kind in [OpKind::Write, OpKind::Sync, OpKind::Put] {
                disk.fail(Fault::eio(kind).under(DIRS[fails]));
            }
            // A journal finds out when it is written to; the others know at once.
            let spread = places(&world, &ids);
            let stays = ids.iter().find(|id| {
                let partition = world.partition(BROKERS[0], **id).expect("it is open");
                partition.log().dir().starts_with(DIRS[works])
            });
            let stays = world.partition(BROKERS[0], *stays.expect("half of them")).expect("open");
            let all_led_here = ids.iter().filter(|id| world.leader(**id) == Some(BROKERS[0]));
            assert!(all_led_here.count() > 0 && spread == [6, 6]);
            for &id in &ids {
                let leader = world.leader(id).expect("there is one");
                let mut link = world.connect(leader, super::CLIENTS).await;
                if leader != BROKERS[0] {
                    let _ = world.produce(&mut link, id, 1, b"wakes the journal").await;
                }
            }
            world
                .until("all are in the other directory", || places(&world, &ids)[works] == 12)
                .await;
            assert!(stays.log().is_open(), "what stood there already was not touched");
            produce_to_all(&world, &ids, -1, b"second").await;
            world.settle(&ids).await;
            for &id in &ids {
                let log = world.bytes(BROKERS[0], id).await;
                for value in [&b"first"[..], b"second"] {
                    assert!(
                        log.windows(value.len()).any(|bytes| bytes == value),
                        "seed {seed}: {id}"
                    );
                }
            }
        });
    });
}

#[test]
fn a_partition_whose_directory_is_missing_is_not_taken_for_an_empty_one() {
    each_seed(SEEDS, |seed| {
        let world = World::new(seed, two);
        world.sim.run_until(async {
            let ids = world.create(6).await;
            produce_to_all(&world, &ids, -1, b"kept").await;
            world.settle(&ids).await;
            let whole: Vec<_> = places(&world, &ids).into();
            assert_eq!(whole, [3, 3]);
            // It comes back as the leader that it was, without the second directory.
            world.end(BROKERS[0], End::Kill);
            let mut dirs = log_dirs(&DIRS[..1]);
            dirs.lacks = true;
            world.begin_with(BROKERS[0], dirs);
            world.until("all are made anew", || places(&world, &ids) == [6, 0]).await;
            world.until("none is missed", || world.is_whole(BROKERS[0])).await;
            world.settle(&ids).await;
            for &id in &ids {
                for broker in BROKERS {
                    let log = world.bytes(broker, id).await;
                    assert!(log.windows(4).any(|bytes| bytes == b"kept"), "seed {seed}: {id}");
                }
            }
            // The directory returns, with what it had.
            produce_to_all(&world, &ids, -1, b"since").await;
            world.settle(&ids).await;
            world.end(BROKERS[0], End::Kill);
            let mut dirs = log_dirs(&DIRS);
            dirs.all[1].returns = true;
            world.begin_with(BROKERS[0], dirs);
            world.until("it is back", || places(&world, &ids) == [6, 0]).await;
            world.settle(&ids).await;
            for &id in &ids {
                let log = world.bytes(BROKERS[0], id).await;
                assert!(log.windows(5).any(|bytes| bytes == b"since"), "seed {seed}: {id}");
            }
        });
    });
}

#[test]
fn a_new_partition_passes_a_full_directory_over_unless_it_has_begun_there() {
    for (kind, expected) in [(OpKind::CreateDir, [6, 0]), (OpKind::Create, [3, 3])] {
        let world = World::new(1, two);
        world.sim.run_until(async {
            world.sleep(1_000).await;
            let disk = world.machine(BROKERS[0]).disk();
            disk.fail(Fault::enospc(kind).under(DIRS[1]));
            let heal = async {
                world.sleep(500).await;
                disk.heal();
            };
            let (ids, ()) = futures_lite::future::zip(world.create(6), heal).await;
            world.settle(&ids).await;
            assert_eq!(places(&world, &ids), expected);
        });
    }
}

#[test]
fn a_directory_that_fails_during_the_start_empties_no_replica() {
    for fails_in_journal in [true, false] {
        let world = World::new(1, two);
        world.sim.run_until(async {
            let ids = world.create(12).await;
            produce_to_all(&world, &ids, -1, b"kept").await;
            world.settle(&ids).await;
            // No other broker can lead this one.
            let is_there = |id: &&TopicPartition| places(&world, &[**id]) == [0, 1];
            let only = *ids.iter().find(is_there).expect("half of them");
            super::reassign(&world, only, vec![BROKERS[0]]);
            let ids = Vec::from_iter(ids.into_iter().filter(|id| *id != only));
            let under = if fails_in_journal { "journal".into() } else { ids[0].topic.to_string() };
            BROKERS.into_iter().for_each(|broker| world.end(broker, End::Kill));
            let fault = Fault::eio(OpKind::List).under(&format!("/more/{under}"));
            world.machine(BROKERS[0]).disk().fail(fault);
            for broker in BROKERS {
                world.begin(broker);
                world.sleep(3_000).await;
            }
            world.settle(&ids).await;
            assert_eq!((places(&world, &ids), places(&world, &[only])), ([11, 0], [0, 0]));
            for &id in &ids {
                assert!(!world.bytes(BROKERS[1], id).await.is_empty(), "{id}");
            }
        });
    }
}

/// Asks the first broker to move partition 0.
pub async fn move_to(world: &World, path: &str) {
    move_one(world, 0, path).await;
}

async fn move_one(world: &World, partition: i32, path: &str) {
    let topics = [RequestTopic { name: "t", partitions: vec![partition].into() }];
    let dirs = [RequestDir { path, topics: (&topics).into() }];
    let mut link = world.connect(BROKERS[0], super::CLIENTS).await;
    super::call(&mut link, &AlterReplicaLogDirsRequest { dirs: (&dirs).into() }, 2).await;
    world.sleep(1_000).await;
}

#[test]
fn no_move_arrives_in_a_directory_that_has_failed() {
    let world = World::new(1, two);
    world.sim.run_until(async {
        let ids = world.create(2).await;
        produce_to_all(&world, &ids, -1, &[7; 500_000]).await;
        move_to(&world, DIRS[0]).await;
        move_one(&world, 1, DIRS[1]).await;
        assert_eq!(places(&world, &ids), [1, 1]);
        super::set_of_all(&world, "replica.alter.log.dirs.io.max.bytes.per.second", "100000");
        world.sleep(100).await;
        move_to(&world, DIRS[1]).await;
        world
            .machine(BROKERS[0])
            .disk()
            .fail(Fault::eio(OpKind::Put).under(&format!("/more/{}/1", ids[1].topic)));
        produce_to_all(&world, &ids[1..], 1, b"fails").await;
        world.sleep(20_000).await;
        assert_eq!(places(&world, &ids), [2, 0]);
    });
}

#[test]
fn a_move_removes_the_copy_that_the_one_before_has_left() {
    let world = World::new(1, |it| it.dirs = Arc::new(log_dirs(&["/data", "/more", "/third"])));
    world.sim.run_until(async {
        let ids = world.create(1).await;
        world.settle(&ids).await;
        world
            .machine(BROKERS[0])
            .disk()
            .fail(Fault::enospc(OpKind::Rename).under("/data").times(1));
        move_to(&world, "/more").await;
        assert_eq!(
            places(&world, &ids),
            [1, 0],
            "a sound source that cannot go stays the only copy"
        );
        world.machine(BROKERS[0]).disk().fail(Fault::eio(OpKind::Rename).under("/data").times(1));
        move_to(&world, "/more").await;
        move_to(&world, "/third").await;
        let logs =
            world.machine(BROKERS[0]).disk().files().into_iter().filter(|it| it.ends_with(".log"));
        assert!(logs.map(|it| it.starts_with("/third")).eq([true]));
    });
}
