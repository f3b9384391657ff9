//! Whatever happens to many ordinary logs on two shards, the coordinators keep their half of the volume's reserve.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use engine::Store;
use engine::batch::{BatchBuilder, NewRecord, check_trusted};
use engine::config::LogConfig;
use engine::env::sim::{Sim, SimEnv, seeds};
use engine::env::{Env, File, Open};
use engine::ids::{LeaderEpoch, PartitionIndex, TopicId, TopicPartition};
use engine::log::{Cleaner, Log, Shared};

use super::descriptors::{open, start_with};

/// Each log takes a block or an inode at many steps, and the reserve has 16 of them.
const LOGS: usize = 80;
const BLOCKS: u64 = 512;

fn append(log: &Log<SimEnv>, bytes: usize) {
    let mut builder = BatchBuilder::new(1 << 20);
    let record = NewRecord { key: Some(b"k"), value: Some(&vec![0; bytes]), ..Default::default() };
    builder.push(&record).expect("it has room");
    let _ = log.append(&check_trusted(&builder.build().unwrap()).unwrap(), LeaderEpoch(0));
}

async fn two_shards(env: &SimEnv) -> [Shared<SimEnv>; 2] {
    let volume = Arc::default();
    let start = async |index| {
        let of_shard = |it: &mut engine::StoreOptions| {
            (it.shard, it.volume) = ((index, 2), Arc::clone(&volume));
            (it.journal.part_bytes, it.journal_bytes) = (8_192, 0);
        };
        start_with(env, of_shard).await
    };
    [start(0).await, start(1).await]
}

async fn act(log: &Log<SimEnv>, action: u64) {
    match action {
        0..2 => append(log, 1),
        // It ends just before a block does.
        2..4 => append(log, 4_000),
        4 => drop(log.restart_at(log.end().plus(7)).await),
        5 => drop(log.admit_holes().await),
        6 => drop(log.maintain().await),
        7 => drop(log.delete_before(log.end(), log.end()).await),
        8 => drop(log.compact(&mut Cleaner::new(1_000), log.end()).await),
        9 => drop(log.truncate_to(log.start()).await),
        _ => {
            let flush_messages = 3 - log.config().flush_messages;
            log.configure(LogConfig { flush_messages, ..*log.config() }.into());
        }
    }
}

#[test]
fn ordinary_logs_leave_half_of_the_reserve() {
    seeds::all(seeds::chosen(24), |seed| {
        let sim = Sim::new(seed);
        let (node, random) = (sim.node(), sim.workload(0));
        let (env, disk, lacks_inodes) = (node.env(), node.disk(), seed % 2 == 0);
        if lacks_inodes {
            disk.set_inodes(BLOCKS)
        } else {
            disk.set_capacity(Some(BLOCKS << 12))
        }
        let topic = TopicId::random(1, 2);
        let config = LogConfig {
            reserve_percent: 100,
            segment_bytes: 6_000,
            compacts: true,
            ..LogConfig::default()
        };
        let run = async {
            let shards = two_shards(&env).await;
            for number in 0..random.between(BLOCKS / 4, BLOCKS * 15 / 16) {
                let file = env.open(&Path::new("/data").join(number.to_string()), Open::Create);
                file.unwrap().allocate(0, 4_096).await.unwrap();
            }
            let mut logs = Vec::new();
            for (index, shared) in (0..LOGS as i32).zip(shards.iter().cycle()) {
                let id = TopicPartition { topic, partition: PartitionIndex(index) };
                let dir = Path::new("/data/t").join(index.to_string());
                logs.push(Log::open(&env, &dir, id, config.into(), shared).await.ok());
            }
            for _ in 0..30 {
                let (action, shard) = (random.below(11), random.below(2) as usize);
                for (log, _) in logs[shard..].iter().step_by(2).flatten() {
                    act(log, action).await;
                }
                env.sleep_until(env.now().after(Duration::from_secs(1))).await;
                let space = disk.space();
                assert!(space.usable_bytes >= space.reserved_bytes() / 2, "{action}: {space:?}");
                assert_eq!(shards[shard].disk.failed(), None);
            }
        };
        node.run(run).ok_or_else(|| "it has ended".into())
    });
}

/// A shard looks at the volume only after a 64th of the free space: here, 16 blocks.
#[test]
fn a_shard_writes_few_blocks_on_an_old_look_and_none_after_another_has_found_the_disk_full() {
    for (is_found, most) in [(false, 16), (true, 0)] {
        let sim = Sim::new(1);
        let node = sim.node();
        let (env, disk) = (node.env(), node.disk());
        disk.set_capacity(Some(5 << 20));
        let config = LogConfig { reserve_percent: 100, ..LogConfig::default() };
        let run = async {
            let [one, other] = two_shards(&env).await;
            let (beside, mut logs) = (open(&env, 0, config, &other).await, Vec::new());
            for index in 1..=LOGS as i32 {
                logs.push(open(&env, index, config, &one).await);
            }
            logs.iter().for_each(|log| append(log, 4_000));
            append(&logs[0], 1);
            let filler = env.open(Path::new("/filler"), Open::Create).unwrap();
            filler
                .allocate(0, disk.space().usable_bytes - disk.space().reserved_bytes())
                .await
                .unwrap();
            let before = disk.used();
            if is_found {
                append(&beside, 1);
            }
            logs.iter().for_each(|log| append(log, 1));
            assert!(disk.used() - before <= most << 12, "{}", disk.used() - before);
        };
        node.run(run).expect("it runs");
    }
}

#[test]
fn space_that_is_only_reserved_gives_way_to_records() {
    const TOTAL_BYTES: u64 = 400 << 20;
    let sim = Sim::new(1);
    let (env, mut logs) = (sim.node().env(), Vec::new());
    let disk = env.node().disk();
    disk.set_capacity(Some(TOTAL_BYTES));
    let segment_bytes = || {
        let segments = disk.files().into_iter().filter(|it| it.ends_with(".log"));
        segments.map(|it| disk.bytes(it.as_ref()).unwrap().len()).sum::<usize>()
    };
    env.node().run(async {
        let store = Store::open(&env, "/data").await.unwrap();
        for number in 0..10 {
            logs.push(store.log(&number.to_string()).await.unwrap().log().clone());
            append(&logs[number], 200_000);
            logs[number].flush().await.unwrap();
        }
        assert!(segment_bytes() > 4_000_000, "each log has reserved space");
        // Another program takes most of the volume, and one log is still written.
        disk.set_capacity(Some(disk.used() + (100 << 20)));
        env.sleep_until(env.now().after(Duration::from_millis(100))).await;
        append(&logs[0], 5_000);
        env.sleep_until(env.now().after(Duration::from_secs(1))).await;
        assert!(segment_bytes() < 2_100_000, "{}", segment_bytes());
    });
}
