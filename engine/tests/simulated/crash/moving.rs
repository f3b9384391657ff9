//! A log that goes to another directory while it is written to: at whichever step the power fails, one of the two
//! places has everything that was synced.

use std::path::Path;
use std::rc::Rc;

use engine::Store;
use engine::batch::{BatchBuilder, NewRecord, check_trusted};
use engine::config::LogConfig;
use engine::env::Env;
use engine::env::sim::{Cut, End, Side, Sim, SimEnv};
use engine::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};
use engine::log::moving::{has_mark, remove_mark, unfinished};
use engine::log::{Limit, Log};

const OLD: &str = "/a/0";
const NEW: &str = "/b/0";
/// Disk operations of a whole move, and some more.
const STEPS: u64 = 120;

/// The stores of the old and the new place.
async fn start(env: &SimEnv) -> [Store<SimEnv>; 2] {
    [Store::open(env, "/a").await.expect("a store"), Store::open(env, "/b").await.expect("a store")]
}

async fn open(env: &SimEnv, stores: &[Store<SimEnv>; 2], dir: &str) -> Log<SimEnv> {
    let identity = TopicPartition { topic: TopicId::random(1, 2), partition: PartitionIndex(0) };
    let config = Rc::new(LogConfig { segment_bytes: 700, ..LogConfig::default() });
    let shared = stores[usize::from(dir == NEW)].shared();
    Log::open(env, Path::new(dir), identity, config, shared).await.expect("a log").0
}

/// Appends so many batches, syncs them, and says where the log ends.
async fn write(log: &Log<SimEnv>, batches: u64) -> Offset {
    for _ in 0..batches {
        let mut builder = BatchBuilder::new(1_000);
        let value = format!("{:0200}", log.end().value());
        let record = NewRecord { value: Some(value.as_bytes()), ..NewRecord::default() };
        builder.push(&record).expect("it is small");
        let bytes = builder.build().expect("nothing is compressed");
        log.append(&check_trusted(&bytes).expect("sound"), LeaderEpoch(0)).expect("it takes it");
    }
    log.flush().await.expect("the disk works");
    log.end()
}

/// Everything in it is where it was.
async fn check(log: &Log<SimEnv>, end: Offset) {
    assert!(log.end() >= end, "it ends at {}, and {end} was synced", log.end());
    let mut at = log.start();
    while at < log.end() {
        let limit = Limit { bytes_max: 10_000, bound: log.end(), at_least_one: true };
        let chunk = log.read(at, limit).await.expect("it can be read");
        let value = format!("{:0200}", at.value());
        let first = &chunk.slices[0];
        assert!(first.windows(200).any(|bytes| bytes == value.as_bytes()), "{at}");
        at = chunk.next;
    }
}

async fn remove(env: &SimEnv, dir: &Path) {
    for entry in env.list(dir).await.unwrap_or_default() {
        env.remove(&dir.join(entry.name)).await.expect("it is there");
    }
    let _ = env.remove_dir(dir).await;
}

#[test]
fn a_log_that_moves_is_always_whole_in_one_place() {
    let (mut stayed, mut moved) = (0, 0);
    for step in 0..STEPS {
        let sim = Sim::new(step);
        let node = sim.node();
        let env = node.env();
        let synced = std::cell::Cell::new(Offset::ZERO);
        let stores = node.run(start(&env)).expect("nothing fails yet");
        node.run(async {
            let log = open(&env, &stores, OLD).await;
            synced.set(write(&log, 9).await);
            log.close().await.expect("the disk works");
        })
        .expect("nothing fails yet");
        node.disk().cut_at(Cut {
            step: node.disk().steps() + step,
            side: Side::After,
            end: End::PowerCut,
        });
        let ended = node.run(async {
            let (log, to) = (open(&env, &stores, OLD).await, Path::new(NEW));
            let mut copy = log.begin_moving(to, Rc::default()).await?;
            assert!(copy.catch_up().await? > 2_000);
            synced.set(write(&log, 4).await);
            assert!((1..2_000).contains(&copy.catch_up().await?));
            synced.set(write(&log, 1).await);
            log.close().await?;
            copy.finish(to, stores[1].shared()).await?;
            // As `net` discards a copy: by another name first.
            let gone = Path::new("/a/gone");
            env.rename(Path::new(OLD), gone).await?;
            env.sync_dir(Path::new("/a")).await?;
            remove(&env, gone).await;
            remove_mark(&env, to).await
        });
        node.end(End::PowerCut);
        let env = node.env();
        node.run(async {
            let (old, new) = (Path::new(OLD), Path::new(NEW));
            let is_there = async |dir: &Path| env.list(dir).await.is_ok();
            let counts = is_there(new).await
                && (has_mark(&env, new).await.expect("it is there") || !is_there(old).await);
            if counts {
                moved += 1
            } else {
                stayed += 1
            }
            let log = open(&env, &start(&env).await, if counts { NEW } else { OLD }).await;
            check(&log, synced.get()).await;
            remove(&env, &unfinished(new)).await;
        })
        .expect("it runs again");
        drop(ended);
    }
    assert!(stayed > 10 && moved > 10, "{stayed} stayed, {moved} moved");
}
