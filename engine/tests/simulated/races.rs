//! Everything that a broker does to one log, from several tasks at once. The device is healthy, so
//! nothing may fail the log, and it must open again.

use std::path::Path;
use std::time::Duration;

use engine::batch::{BatchBuilder, Codec, NewRecord, check_trusted};
use engine::config::LogConfig;
use engine::env::sim::{End, Random, Sim, SimEnv, Stream, seeds};
use engine::env::{Env, File, Open};
use engine::ids::{LeaderEpoch, Offset};
use engine::journal::{self, Journal, Limits};
use engine::log::{Bounds, Cleaner, CompactError, Limit, Log, Shared};
use engine::time::Timestamp;
use futures_lite::future::zip;

use super::descriptors::open;

/// Operations of each of the four tasks.
const STEPS: usize = 30;

/// Appends so many tombstones with keys of their own, unless the log refuses them.
fn append(log: &Log<SimEnv>, timestamp: Timestamp, keys: std::ops::Range<u64>) {
    let mut builder = BatchBuilder::new(1 << 20);
    for key in keys.map(|key| (key as u16).to_be_bytes()) {
        let record = NewRecord { timestamp, key: Some(&key), ..NewRecord::default() };
        builder.push(&record).expect("it has room");
    }
    let batch = builder.build().expect("uncompressed");
    let _ = log.append(&check_trusted(&batch).expect("sound"), LeaderEpoch(0));
}

/// Each operation may be refused because of another one.
async fn work(env: &SimEnv, log: &Log<SimEnv>, random: Random) {
    let mut cleaner = Cleaner::new(4 << 10);
    for _ in 0..STEPS {
        let (start, end) = (log.start(), log.end());
        let some = Offset::new(random.between(start.value(), end.value()));
        let at = if random.chance(1, 2) { end } else { some };
        match random.below(14) {
            0..=3 => append(log, Timestamp(random.below(2) as i64), 0..1 + random.below(9)),
            4 => append(log, env.wall(), 0..3),
            5 | 6 => {
                log.rest();
                log.rest();
                drop(log.retain(end).await);
            }
            7 => drop(log.delete_before(at, end).await),
            8 => drop(log.compact(&mut cleaner, end).await),
            9 => drop(log.maintain().await),
            10 => drop(log.truncate_to(at).await),
            11 => {
                drop(log.read(some, Limit { bytes_max: 500, bound: end, at_least_one: true }).await)
            }
            12 => drop(log.max_time(end).await),
            _ => drop(log.flush().await),
        }
        env.sleep_until(env.now().after(Duration::from_micros(random.below(300)))).await;
    }
}

async fn begin(env: &SimEnv, config: &LogConfig) -> (Log<SimEnv>, Shared<SimEnv>) {
    let (data, shared) = (Path::new("/data"), Shared::new(Bounds::default()));
    journal::recover(env, data, None).await.expect("a healthy device");
    let limits = Limits { part_bytes: 32 << 10, ..Limits::default() };
    shared.set_journal(Journal::open(env, data, 0, &shared.disk, limits).await.expect("room"));
    (open(env, 0, *config, &shared).await, shared)
}

#[test]
fn operations_that_race_do_not_fail_a_healthy_log() {
    seeds::all(seeds::chosen(500), |seed| {
        let sim = Sim::new(seed);
        let (node, random) = (sim.node(), |task| Random::new(seed, Stream::Workload, task));
        let config = LogConfig {
            segment_bytes: 100 + random(9).below(1_500),
            retention_ms: Some(60_000),
            compacts: seed % 2 == 0,
            flush_messages: if seed % 3 == 0 { u64::MAX } else { 1 },
            ..LogConfig::default()
        };
        let env = node.env();
        let raced = node.run(async {
            let (log, shared) = begin(&env, &config).await;
            let task = |number| work(&env, &log, random(number));
            zip(zip(task(0), task(1)), zip(task(2), task(3))).await;
            let _ = log.flush().await;
            shared.disk.failed().map_or(Ok(log.end()), Err)
        });
        let end = raced.expect("it runs")?;
        node.end(if seed % 5 < 2 { End::Kill } else { End::PowerCut });
        let env = node.env();
        let found = node.run(async { begin(&env, &config).await.0.end() }).expect("it runs");
        if found == end { Ok(()) } else { Err(format!("it ended at {end}, and opens at {found}")) }
    });
}

/// Tombstones grow when compaction gives them their horizon.
#[test]
fn a_log_that_compaction_makes_longer_leaves_the_reserve_alone() {
    let sim = Sim::new(1);
    let node = sim.node();
    node.disk().set_capacity(Some(8 << 20));
    let env = node.env();
    node.run(async {
        let config = LogConfig {
            compacts: true,
            segment_bytes: 1_000,
            reserve_percent: 100,
            ..LogConfig::default()
        };
        let log = open(&env, 0, config, &Shared::new(Bounds::default())).await;
        append(&log, env.wall(), 0..10_000);
        append(&log, env.wall(), 0..1);
        log.flush().await.expect("a healthy device");
        env.sleep_until(env.now().after(Duration::from_secs(1))).await;
        let (space, filler) = (node.disk().space(), Path::new("/filler"));
        let file = env.open(filler, Open::Create).expect("it is new");
        file.allocate(0, space.usable_bytes - space.reserved_bytes()).await.expect("it fits");
        let mut cleaner = Cleaner::new(1 << 20);
        let refused = log.compact(&mut cleaner, log.end()).await;
        assert!(matches!(refused, Err(CompactError::NoSpace)), "{refused:?}");
        file.truncate(0).expect("a healthy device");
        let done = log.compact(&mut cleaner, log.end()).await.expect("room").expect("it is dirty");
        assert!(done.written_bytes > done.read_bytes);
    })
    .expect("it runs");
}

#[test]
fn compaction_frees_a_full_disk_whose_first_segment_it_cannot_copy() {
    let sim = Sim::new(1);
    let node = sim.node();
    node.disk().set_capacity(Some(8 << 20));
    let env = node.env();
    node.run(async {
        let (segment_bytes, reserve_percent) = (300_000, 100);
        let config =
            LogConfig { compacts: true, segment_bytes, reserve_percent, ..LogConfig::default() };
        let log = open(&env, 0, config, &Shared::new(Bounds::default())).await;
        append(&log, env.wall(), 1_000..26_000);
        for _ in 0..1_500 {
            append(&log, env.wall(), 0..1_000);
        }
        log.flush().await.expect("a healthy device");
        env.sleep_until(env.now().after(Duration::from_secs(1))).await;
        let (mut cleaner, full) = (Cleaner::new(1 << 20), log.size());
        let refused = log.compact(&mut cleaner, log.end()).await;
        assert!(matches!(refused, Err(CompactError::NoSpace)), "{refused:?}");
        assert!(log.size() < full / 4, "the later segments were compacted");
        log.compact(&mut cleaner, log.end()).await.expect("room").expect("it is dirty");
    })
    .expect("it runs");
}

#[test]
fn a_cleaner_may_give_up_on_batches_that_decompress_out_of_all_proportion() {
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    node.run(async {
        let config = LogConfig { compacts: true, segment_bytes: 100, ..LogConfig::default() };
        let (mut builder, zeros) =
            (BatchBuilder::new(u32::MAX).codec(Codec::Zstd), vec![0; 256 << 10]);
        let record = NewRecord { key: Some(b"k"), value: Some(&zeros), ..NewRecord::default() };
        builder.push(&record).expect("it has room");
        let batch = builder.build().expect("it is a batch");
        // A round reads each batch twice, and not the last one.
        for (batches, is_costly) in [(8, false), (40, true)] {
            let log = open(&env, batches, config, &Shared::new(Bounds::default())).await;
            for _ in 0..batches {
                log.append(&check_trusted(&batch).expect("sound"), LeaderEpoch(0)).expect("room");
                log.flush().await.expect("a healthy device");
            }
            env.sleep_until(env.now().after(Duration::from_secs(1))).await;
            let mut done = log.compact(&mut Cleaner::new(1 << 20).giving_up(true), log.end()).await;
            if is_costly {
                assert!(matches!(done, Err(CompactError::Costly)), "{done:?}");
                done = log.compact(&mut Cleaner::new(1 << 20), log.end()).await;
            }
            assert_eq!(done.expect("it ends").expect("it is dirty").was_costly, is_costly);
        }
    })
    .expect("it runs");
}

#[test]
fn timestamps_alone_make_only_so_many_small_segments() {
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    node.run(async {
        let log = open(&env, 0, LogConfig::default(), &Shared::new(Bounds::default())).await;
        let segments = || node.disk().files().iter().filter(|name| name.ends_with(".log")).count();
        for week in 0..101 {
            if week == 100 {
                assert_eq!(segments(), 64);
                env.sleep_until(env.now().after(Duration::from_secs(3_600))).await;
            }
            append(&log, Timestamp(week * 8 * 86_400_000), 0..1);
            log.flush().await.expect("a healthy device");
            env.sleep_until(env.now().after(Duration::from_secs(1))).await;
        }
        assert_eq!(segments(), 65);
    })
    .expect("it runs");
}

#[test]
fn a_move_keeps_few_segments_open() {
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    node.run(async {
        let config = LogConfig { segment_bytes: 1, ..LogConfig::default() };
        let shared = Shared::new(Bounds { old_files_max: 8, ..Bounds::default() });
        let log = open(&env, 0, config, &shared).await;
        for _ in 0..400 {
            append(&log, Timestamp(1), 0..1);
            log.flush().await.expect("a healthy device");
            env.sleep_until(env.now().after(Duration::from_secs(1))).await;
        }
        assert!(node.disk().files().iter().filter(|name| name.ends_with(".log")).count() >= 400);
        node.disk().set_open_files_max(100);
        let to = Path::new("/more/t/0");
        let mut moving = log.begin_moving(to, Default::default()).await.expect("a healthy device");
        moving.catch_up().await.expect("enough descriptors");
    })
    .expect("it runs");
}
