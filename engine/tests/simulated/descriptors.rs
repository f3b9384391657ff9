//! A client can make the log roll with each batch. The descriptors that this uses are bounded, and
//! running out of them does not fail the device.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use engine::batch::{BatchBuilder, Marker, NewRecord, Producer, Sequence, check_trusted};
use engine::config::LogConfig;
use engine::env::Env;
use engine::env::sim::{Fault, Node, OpKind, Sim, SimEnv};
use engine::ids::{
    LeaderEpoch, PartitionIndex, ProducerEpoch, ProducerId, TopicId, TopicPartition,
};
use engine::log::{Bounds, Log, Shared};
use engine::segment::markers::MARKERS_MAX;
use engine::time::Timestamp;
use engine::{Store, StoreOptions};
use futures_lite::future::poll_once;

/// The shared state of a new store in `/data`.
pub async fn start(env: &SimEnv, bounds: Bounds) -> Shared<SimEnv> {
    start_with(env, |options| options.bounds = bounds).await
}

pub async fn start_with(env: &SimEnv, change: impl FnOnce(&mut StoreOptions)) -> Shared<SimEnv> {
    let mut options = StoreOptions::default();
    change(&mut options);
    Store::open_with(env, "/data", options).await.expect("a healthy disk").shared().clone()
}

pub async fn open(
    env: &SimEnv,
    index: i32,
    config: LogConfig,
    shared: &Shared<SimEnv>,
) -> Log<SimEnv> {
    let id = TopicPartition { topic: TopicId::random(1, 2), partition: PartitionIndex(index) };
    let dir = Path::new("/data").join(index.to_string());
    Log::open(env, &dir, id, Rc::new(config), shared).await.expect("it is new").0
}

pub fn append(log: &Log<SimEnv>, timestamp: i64) {
    let mut builder = BatchBuilder::new(1 << 20);
    let value = Some(&[7; 1_000][..]);
    let record = NewRecord { timestamp: Timestamp(timestamp), value, ..NewRecord::default() };
    builder.push(&record).expect("it has room");
    let batch = builder.build().expect("uncompressed");
    log.append(&check_trusted(&batch).expect("sound"), LeaderEpoch(0)).expect("taken");
}

fn segments(node: &Node) -> usize {
    node.disk().files().iter().filter(|path| path.ends_with(".log")).count()
}

#[test]
fn a_segment_ends_for_its_age_when_the_one_before_has_its_name() {
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    node.run(async {
        let config = LogConfig { segment_ms: 1, ..LogConfig::default() };
        let log = open(&env, 0, config, &start(&env, Bounds::default()).await).await;
        (0..100).for_each(|at| append(&log, at * 10));
        log.flush().await.expect("a healthy disk");
        assert_eq!(segments(&node), 2);
        append(&log, 2_000);
        log.flush().await.expect("a healthy disk");
        assert_eq!(segments(&node), 3);
    })
    .expect("it runs");
}

#[test]
fn a_journal_waits_until_there_is_a_descriptor_for_the_volume() {
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    node.run(async {
        let shared = start_with(&env, |it| it.journal.part_bytes = 64 << 10).await;
        node.disk().fail(Fault::emfile(OpKind::SyncVolume).times(2));
        let mut logs = Vec::new();
        for index in 0..20 {
            logs.push(open(&env, index, LogConfig::default(), &shared).await);
        }
        for _ in 0..50 {
            logs.iter().for_each(|log| append(log, 1));
            logs[0].flush().await.expect("the journal goes on");
        }
        assert!(!shared.disk.has_failed());
    })
    .expect("it runs");
}

#[test]
fn logs_that_are_not_in_use_hold_no_descriptor() {
    const LOGS: i32 = 40;
    let sim = Sim::new(1);
    let node = sim.node();
    node.disk().set_open_files_max(LOGS as usize / 2);
    let env = node.env();
    node.run(async {
        let shared = start(&env, Bounds { old_files_max: 4, ..Bounds::default() }).await;
        let mut logs = Vec::new();
        for index in 0..LOGS {
            logs.push(open(&env, index, LogConfig::default(), &shared).await);
        }
        // Each is written once. Only the journal has made that durable, and it is far from full.
        for log in &logs {
            append(log, env.wall().0);
            for _ in 0..3 {
                log.maintain().await.expect("there is a descriptor");
                log.rest();
            }
        }
        for log in &logs {
            log.find_time(Timestamp(0), log.end()).await.expect("there is a descriptor");
        }
    })
    .expect("it runs");
}

#[test]
fn readers_borrow_the_descriptors_of_others_and_give_them_back() {
    const LOGS: i32 = 40;
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    node.run(async {
        let bounds =
            Bounds { old_files_max: 4, written_files_max: LOGS as usize, ..Bounds::default() };
        let (shared, mut logs) = (start(&env, bounds).await, Vec::new());
        for index in 0..LOGS {
            let log = open(&env, index, LogConfig::default(), &shared).await;
            append(&log, 1);
            log.close().await.expect("a healthy disk");
            drop(log);
            logs.push(open(&env, index, LogConfig::default(), &shared).await);
        }
        let look_up_all = async || {
            for log in &logs {
                log.find_time(Timestamp(0), log.end()).await.expect("there is a descriptor");
            }
        };
        look_up_all().await;
        node.disk().fail(Fault::emfile(OpKind::Open));
        look_up_all().await;
        node.disk().heal();
        shared.limit_written_files(&env, 6);
        shared.lend_to_readers(&env, LOGS as usize);
        look_up_all().await;
        node.disk().fail(Fault::emfile(OpKind::Open));
        look_up_all().await;
        node.disk().heal();
        shared.lend_to_readers(&env, 0);
        node.disk().set_open_files_max(LOGS as usize / 2);
        look_up_all().await;
    })
    .expect("it runs");
}

#[test]
fn readers_take_the_descriptors_of_logs_that_are_flushed() {
    const LOGS: i32 = 40;
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    node.run(async {
        let bounds =
            Bounds { old_files_max: 4, written_files_max: LOGS as usize, ..Bounds::default() };
        let mut logs = Vec::new();
        let store = Store::open_with(&env, "/data", {
            let mut options = StoreOptions::default();
            options.bounds = bounds;
            options
        });
        let store = store.await.expect("a healthy disk");
        for index in 0..LOGS {
            logs.push(open(&env, index, LogConfig::default(), store.shared()).await);
            append(&logs[index as usize], 1);
        }
        // The journal has flushed them by then, and the cache has given its memory back.
        env.sleep_until(env.now().after(Duration::from_secs(100))).await;
        for fails in [false, true] {
            if fails {
                node.disk().fail(Fault::emfile(OpKind::Open));
            }
            for log in &logs {
                log.find_time(Timestamp(0), log.end()).await.expect("its file is open");
            }
        }
    })
    .expect("it runs");
}

#[test]
fn more_logs_are_written_to_than_there_are_descriptors() {
    const LOGS: i32 = 60;
    for seed in 0..20 {
        let sim = Sim::new(seed);
        let node = sim.node();
        node.disk().set_open_files_max(LOGS as usize / 3);
        let env = node.env();
        node.run(async {
            let shared = start(&env, Bounds { written_files_max: 4, ..Bounds::default() }).await;
            let config = LogConfig { flush_messages: u64::MAX, ..LogConfig::default() };
            let mut logs = Vec::new();
            for index in 0..LOGS {
                logs.push(open(&env, index, config, &shared).await);
            }
            let (busy, others) = logs.split_first().expect("there are many");
            for log in others.iter().cycle().take(3 * others.len()) {
                // A writer that leaves must not leave a file open.
                if seed % 2 == 0 {
                    poll_once(log.claim_file()).await;
                    env.sleep_until(env.now().after(Duration::from_millis(100))).await;
                }
                log.claim_file().await;
                append(log, 1);
                busy.claim_file().await;
                append(busy, 1);
                append(busy, 1);
            }
            assert_eq!(busy.counters().syncs, 0, "a busy log keeps its file");
            let unsynced = logs.iter().filter(|log| log.synced().value() < log.end().value());
            assert!(unsynced.count() <= 4, "a file is flushed before it is closed");
        })
        .expect("it runs");
    }
}

#[test]
fn logs_that_all_roll_at_once_get_on_with_few_descriptors() {
    const LOGS: usize = 32;
    // Room for the claims and the rolls; or for no name to be synced while both files are open.
    for (spare, rolled) in [(8, LOGS), (1, 1)] {
        let sim = Sim::new(1);
        let node = sim.node();
        let env = node.env();
        node.run(async {
            let shared = start(&env, Bounds { written_files_max: LOGS, ..Bounds::default() }).await;
            let config = LogConfig { segment_ms: 1, ..LogConfig::default() };
            let mut logs = Vec::new();
            for index in 0..LOGS {
                logs.push(open(&env, index as i32, config, &shared).await);
                append(&logs[index], 0);
                logs[index].flush().await.expect("a healthy disk");
            }
            env.sleep_until(env.now().after(Duration::from_secs(1))).await;
            node.disk().set_open_files_max(LOGS + spare);
            logs[..rolled].iter().for_each(|log| append(log, 10));
            env.sleep_until(env.now().after(Duration::from_secs(10))).await;
            assert!(logs.iter().all(|log| log.synced().value() == log.end().value()));
            assert!(segments(&node) > LOGS);
        })
        .expect("it runs");
    }
}

#[test]
fn a_segment_ends_at_its_limit_of_markers() {
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    node.run(async {
        let log = open(&env, 0, LogConfig::default(), &start(&env, Bounds::default()).await).await;
        let by = Producer { id: ProducerId(1), epoch: ProducerEpoch(0), base_sequence: None };
        let marker = BatchBuilder::marker(Marker::Abort, by, 0, Timestamp(1));
        let marker = marker.build().expect("uncompressed");
        let marker = check_trusted(&marker).expect("sound");
        (0..MARKERS_MAX).for_each(|_| _ = log.append(&marker, LeaderEpoch(0)).expect("taken"));
        log.flush().await.expect("a healthy disk");
        assert_eq!(segments(&node), 1);
        log.append(&marker, LeaderEpoch(0)).expect("taken");
        log.flush().await.expect("a healthy disk");
        assert_eq!(segments(&node), 2);
    })
    .expect("it runs");
}

#[test]
fn a_retired_log_holds_no_descriptor() {
    let sim = Sim::new(1);
    let node = sim.node();
    node.disk().set_open_files_max(10);
    let env = node.env();
    node.run(async {
        let shared = start(&env, Bounds::default()).await;
        let config = LogConfig { flush_messages: u64::MAX, ..LogConfig::default() };
        let mut retired = Vec::new();
        for index in 0..30 {
            let log = open(&env, index, config, &shared).await;
            append(&log, 1);
            log.retire();
            retired.push(log);
        }
    })
    .expect("it runs");
}

#[test]
fn checkpoints_and_indexes_leave_the_reserve_and_let_a_full_disk_delete() {
    for (count, has_ids) in [(4, true), (100, false)] {
        let sim = Sim::new(1);
        let node = sim.node();
        node.disk().set_capacity(Some(2 << 20));
        let env = node.env();
        node.run(async {
            let (shared, mut logs) = (start(&env, Bounds::default()).await, Vec::new());
            for index in 0..count {
                let config = LogConfig { reserve_percent: 100, ..LogConfig::default() };
                logs.push(open(&env, index, config, &shared).await);
            }
            for (id, log) in (0..).map(ProducerId).zip(logs.iter().cycle()) {
                let mut builder = BatchBuilder::new(1 << 10);
                if has_ids {
                    builder = builder.producer(Producer {
                        id,
                        epoch: ProducerEpoch(0),
                        base_sequence: Some(Sequence::ZERO),
                    });
                }
                builder.push(&NewRecord::default()).expect("it has room");
                let batch = builder.build().expect("uncompressed");
                if log.append(&check_trusted(&batch).expect("sound"), LeaderEpoch(0)).is_err() {
                    break;
                }
            }
            for log in logs.iter().filter(|log| log.size() > 0) {
                log.maintain().await.expect("the checkpoint has room");
                log.delete_before(log.start().plus(1), log.end()).await.expect("both have");
            }
            let space = node.disk().space();
            assert!(space.usable_bytes > space.reserved_bytes() / 2, "{space:?}");
        })
        .expect("it runs");
    }
}

#[test]
fn a_shard_has_a_limit_of_small_segments() {
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    node.run(async {
        let shared = start(&env, Bounds { small_segments_max: 10, ..Bounds::default() }).await;
        let config = LogConfig { segment_ms: 1, ..LogConfig::default() };
        let logs = [open(&env, 0, config, &shared).await, open(&env, 1, config, &shared).await];
        let write = async |log: &Log<SimEnv>| {
            for _ in 0..30 {
                append(log, env.wall().0);
                log.flush().await.expect("a healthy disk");
                env.sleep_until(env.now().after(Duration::from_secs(1))).await;
            }
            segments(&node) - logs.len()
        };
        assert_eq!(write(&logs[0]).await, 10);
        assert_eq!(write(&logs[1]).await, 12, "each log may close two");
        logs[0].delete_before(logs[0].end(), logs[0].end()).await.expect("a healthy disk");
        assert_eq!(write(&logs[1]).await, 10);
    })
    .expect("it runs");
}
