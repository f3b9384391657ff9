//! Replicas of which some files are missing, short or stale.

use coordinator::controller::ElectionKind;
use engine::batch::Batch;
use engine::env::sim::{Fault, OpKind};

use super::lost::{VICTIM, dir_of, end_all};
use super::*;
use crate::sim_cluster::lost_files::{Backup, Harm};

const ALL: [u64; 5] = [0, 1, 2, 3, 4];

/// Writes five segments of one record each. Returns each replica's backup of the first two.
async fn fill(world: &World, replicas: &[BrokerId]) -> (TopicPartition, Vec<Backup>) {
    let id = world.create(1).await[0];
    set_of_topic(world, "segment.ms", "100");
    world.settle(&[id]).await;
    reassign(world, id, replicas.to_vec());
    let mut backups = Vec::new();
    for offset in ALL {
        world.sleep(500).await;
        if offset == 2 {
            let dir = dir_of(world, id);
            backups.extend(replicas.iter().map(|it| Backup::of(world.machine(*it), &dir)));
        }
        produce_to_all(world, &[id], -1, &[7; 200]).await;
    }
    world.sleep(2_000).await;
    (id, backups)
}

/// Harms a broker that was killed. Its journal goes too, or it would restore the records.
fn apply(world: &World, broker: BrokerId, harm: Harm, backup: &Backup) {
    assert!(world.machine(broker).disk().orphan("/data/journal".as_ref()));
    harm.apply(world.machine(broker), backup);
}

async fn offsets(world: &World, broker: BrokerId, id: TopicPartition) -> Vec<u64> {
    world.until("it is open", || world.partition(broker, id).is_some()).await;
    let bytes = world.bytes(broker, id).await;
    let mut rest = &bytes[..];
    let mut offsets = Vec::new();
    while let Ok(batch) = Batch::first(rest) {
        offsets.extend((batch.record_count() > 0).then(|| batch.base_offset().value()));
        rest = &rest[batch.size()..];
    }
    offsets
}

async fn assert_all_have(world: &World, id: TopicPartition, expected: &[u64]) {
    // Two attempts to rebuild a replica.
    world.sleep(12_000).await;
    world.settle(&[id]).await;
    assert_eq!(offsets(world, VICTIM, id).await, expected);
}

fn remove_inventory(world: &World, id: TopicPartition) {
    let path = format!("/data/inventory-{:032x}", u128::from_be_bytes(*id.topic.bytes()));
    assert!(world.machine(VICTIM).disk().orphan(path.as_ref()));
}

#[test]
fn an_incomplete_replica_is_rebuilt_before_it_leads() {
    for (harm, seed) in Harm::PARTIAL.into_iter().zip(0..) {
        let world = World::new(seed, |_| ());
        world.sim.run_until(async {
            let (id, backups) = fill(&world, &BROKERS).await;
            end_all(&world, id).await;
            apply(&world, VICTIM, harm, &backups[0]);
            for _restart in 0..2 {
                world.end(VICTIM, End::Kill);
                world.begin(VICTIM);
                world.sleep(2_000).await;
                assert!(world.partition(VICTIM, id).is_none(), "{harm:?} is not noticed");
            }
            BROKERS[1..].iter().for_each(|broker| world.begin(*broker));
            assert_all_have(&world, id, &ALL).await;
        });
    }
}

#[test]
fn a_flipped_leader_epoch_is_noticed_without_a_checkpoint() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let (id, _) = fill(&world, &BROKERS).await;
        let (sound, dir) = (world.bytes(VICTIM, id).await, dir_of(&world, id));
        end_all(&world, id).await;
        let disk = world.machine(VICTIM).disk();
        assert!(disk.rot(&dir.join(format!("{:020}.log", 4)), 8 * 14 + 1));
        for path in [dir.join("checkpoint.a"), dir.join("checkpoint.b"), "/data/journal".into()] {
            disk.orphan(&path);
        }
        world.end(VICTIM, End::Kill);
        world.begin(VICTIM);
        world.sleep(2_000).await;
        assert!(world.partition(VICTIM, id).is_none(), "it is not noticed");
        BROKERS[1..].iter().for_each(|broker| world.begin(*broker));
        assert_all_have(&world, id, &ALL).await;
        assert_eq!(world.bytes(VICTIM, id).await, sound);
    });
}

#[test]
fn an_only_replica_serves_the_rest_and_reuses_no_offset() {
    let kept: [&[u64]; 6] =
        [&[1, 2, 3, 4], &[0, 1, 3, 4], &[0, 1, 2, 3], &[0, 1, 3, 4], &[0, 1, 2, 3], &[0, 1]];
    for (harm, kept) in Harm::PARTIAL.into_iter().zip(kept) {
        let world = World::new(1, |_| ());
        world.sim.run_until(async {
            let (id, backups) = fill(&world, &[VICTIM]).await;
            world.end(VICTIM, End::Kill);
            apply(&world, VICTIM, harm, &backups[0]);
            world.begin(VICTIM);
            assert_eq!(offsets(&world, VICTIM, id).await, kept, "{harm:?}");
            let start = world.partition(VICTIM, id).expect("it is open").log().start();
            assert_eq!(start.value(), kept[0], "{harm:?}");
            produce_to_all(&world, &[id], -1, b"next").await;
            world.end(VICTIM, End::Kill);
            world.begin(VICTIM);
            world.sleep(1_000).await;
            reassign(&world, id, BROKERS.to_vec());
            assert_all_have(&world, id, &[kept, &[5]].concat()).await;
        });
    }
}

#[test]
fn the_last_in_sync_replica_gets_its_older_records_back() {
    for harm in [Harm::OldestRemoved, Harm::MiddleRemoved] {
        let world = World::new(1, |_| ());
        world.sim.run_until(async {
            let (id, backups) = fill(&world, &BROKERS).await;
            set_of_topic(&world, "min.insync.replicas", "1");
            end_all(&world, id).await;
            apply(&world, VICTIM, harm, &backups[0]);
            world.begin(VICTIM);
            assert_eq!(offsets(&world, VICTIM, id).await.len(), 4);
            produce_to_all(&world, &[id], -1, b"next").await;
            BROKERS[1..].iter().for_each(|broker| world.begin(*broker));
            assert_all_have(&world, id, &[0, 1, 2, 3, 4, 5]).await;
        });
    }
}

#[test]
fn the_rest_is_served_when_all_replicas_have_lost_their_oldest_segment() {
    each_seed(4, |seed| {
        let world = World::new(seed, |_| ());
        world.sim.run_until(async {
            let (id, backups) = fill(&world, &BROKERS).await;
            for (broker, backup) in BROKERS.into_iter().zip(&backups) {
                world.end(broker, End::Kill);
                apply(&world, broker, Harm::OldestRemoved, backup);
                world.begin(broker);
            }
            world.sleep(10_000).await;
            assert_all_have(&world, id, &ALL[1..]).await;
        });
    });
}

/// The offsets of the segments in a broker's directories of a partition, kept copies included.
fn segments(world: &World, broker: BrokerId, is_kept: bool) -> Vec<u64> {
    let files = world.machine(broker).disk().files().into_iter();
    let files = files.filter(|path| path.contains(".damaged/") == is_kept);
    files.filter_map(|path| path.strip_suffix(".log")?.rsplit('/').next()?.parse().ok()).collect()
}

#[test]
fn no_replica_is_rebuilt_from_one_that_lacks_its_records() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let pair = &BROKERS[..2];
        let (_, backups) = fill(&world, pair).await;
        for (at, harm) in [Harm::OldestRemoved, Harm::MiddleRemoved].into_iter().enumerate() {
            world.end(pair[at], End::Kill);
            apply(&world, pair[at], harm, &backups[at]);
        }
        pair.iter().for_each(|broker| world.begin(*broker));
        world.sleep(30_000).await;
        let has = |at: usize, offset| segments(&world, pair[at], false).contains(&offset);
        assert!(has(0, 2) && has(1, 0), "each has the only copy of one record");
    });
}

#[test]
fn no_replica_is_rebuilt_from_one_that_cannot_open_its_log() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let pair = &BROKERS[..2];
        let (id, _) = fill(&world, pair).await;
        let path = dir_of(&world, id).join(format!("{:020}.log", 0));
        for (broker, pos) in pair.iter().zip([100, 200]) {
            world.end(*broker, End::Kill);
            let disk = world.machine(*broker).disk();
            // Without checkpoints an opening scans all segments.
            let hints = disk.files().into_iter().filter(|it| it.contains("checkpoint"));
            hints.chain(["/data/journal".into()]).for_each(|it| _ = disk.orphan(it.as_ref()));
            assert!(disk.rot(&path, 8 * pos));
        }
        pair.iter().for_each(|broker| world.begin(*broker));
        world.sleep(30_000).await;
        for broker in pair {
            assert!(world.partition(*broker, id).is_none(), "{broker} has begun anew");
            assert_eq!(segments(&world, *broker, false), ALL);
        }
    });
}

#[test]
fn a_copy_that_waits_for_its_rebuild_repairs_its_substitute() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let pair = &BROKERS[..2];
        let (id, backups) = fill(&world, pair).await;
        let path = dir_of(&world, id).join(format!("{:020}.log", 1));
        for broker in pair {
            world.partition(*broker, id).expect("it is open").close().await.expect("it is healthy");
            world.end(*broker, End::Kill);
        }
        apply(&world, VICTIM, Harm::MiddleRemoved, &backups[0]);
        let disk = world.machine(pair[1]).disk();
        assert!(disk.orphan("/data/journal".as_ref()) && disk.rot(&path, 8 * 100));
        pair.iter().for_each(|broker| world.begin(*broker));
        world.sleep(30_000).await;
        for broker in pair {
            assert_eq!(offsets(&world, *broker, id).await, ALL);
        }
    });
}

#[test]
fn a_kept_copy_goes_only_as_the_rebuild_has_its_records_again() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let (id, backups) = fill(&world, &BROKERS).await;
        let dir = dir_of(&world, id);
        world.end(VICTIM, End::Kill);
        apply(&world, VICTIM, Harm::MiddleRemoved, &backups[0]);
        let disk = world.machine(VICTIM).disk();
        let under = format!("{}/", dir.display());
        disk.fail(Fault::enospc(OpKind::Create).under(&under));
        disk.set_capacity(Some(disk.used() + 8_192));
        world.begin(VICTIM);
        world.sleep(20_000).await;
        let all = [true, false].map(|is_kept| segments(&world, VICTIM, is_kept)).concat();
        assert_eq!(all, [0, 1, 3, 4], "lack of space is no reason");
        disk.heal();
        disk.set_capacity(None);
        assert_all_have(&world, id, &ALL).await;
        world.until("the kept copy is gone", || segments(&world, VICTIM, true).is_empty()).await;
    });
}

#[test]
fn a_kept_copy_stays_if_an_unclean_election_has_dropped_its_records() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let id = world.create(1).await[0];
        set_of_topic(&world, "segment.ms", "100");
        set_of_topic(&world, "min.insync.replicas", "1");
        produce_to_all(&world, &[id], -1, b"shared").await;
        for broker in &BROKERS[1..] {
            world.end(*broker, End::Kill);
            world.fence(*broker);
        }
        for _ in 1..5 {
            world.sleep(500).await;
            let mut link = world.connect(VICTIM, CLIENTS).await;
            world.produce(&mut link, id, -1, b"alone").await.expect("it is taken");
        }
        let (dir, partition) =
            (dir_of(&world, id), world.partition(VICTIM, id).expect("it is open"));
        partition.close().await.expect("a healthy device");
        world.end(VICTIM, End::Kill);
        world.fence(VICTIM);
        for lost in ["/data/journal".into(), dir.join(format!("{:020}.log", 2))] {
            assert!(world.machine(VICTIM).disk().orphan(&lost));
        }
        BROKERS[1..].iter().for_each(|broker| world.begin(*broker));
        world.sleep(1_000).await;
        world.decide(Request::ElectLeaders { kind: ElectionKind::Unclean, partitions: None });
        world.begin(VICTIM);
        assert_all_have(&world, id, &[0]).await;
        world.sleep(10_000).await;
        assert_eq!(segments(&world, VICTIM, true), [1, 3, 4]);
    });
}

#[test]
fn a_follower_keeps_its_committed_records_and_has_the_leader_replaced() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let (id, backups) = fill(&world, &BROKERS).await;
        end_all(&world, id).await;
        apply(&world, VICTIM, Harm::OlderCopy, &backups[0]);
        remove_inventory(&world, id);
        world.begin(VICTIM);
        assert_eq!(offsets(&world, VICTIM, id).await, [0, 1], "it has noticed nothing");
        world.begin(BROKERS[2]);
        world.until("the eligible replica leads", || world.leader(id) == Some(BROKERS[2])).await;
        world.begin(BROKERS[1]);
        assert_all_have(&world, id, &ALL).await;
    });
}

#[test]
fn followers_obey_an_unclean_election() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let (id, backups) = fill(&world, &BROKERS).await;
        set_of_topic(&world, "min.insync.replicas", "1");
        end_all(&world, id).await;
        apply(&world, VICTIM, Harm::OlderCopy, &backups[0]);
        world.begin(VICTIM);
        world.sleep(12_000).await;
        assert_eq!(world.leader(id), None, "the operator decides");
        world.end(VICTIM, End::Kill);
        remove_inventory(&world, id);
        BROKERS.into_iter().for_each(|broker| world.begin(broker));
        world.sleep(1_000).await;
        world.decide(Request::ElectLeaders { kind: ElectionKind::Unclean, partitions: None });
        assert_all_have(&world, id, &[0, 1]).await;
    });
}
