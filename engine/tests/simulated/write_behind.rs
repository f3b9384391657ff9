//! Which way a batch takes to the device, and what a log does while that device stalls or is full.

use std::path::Path;
use std::time::Duration;

use engine::batch::{BatchBuilder, NewRecord, check_trusted};
use engine::config::LogConfig;
use engine::env::sim::{End, Fault, OpKind, Sim, SimEnv};
use engine::env::{Env, Slice};
use engine::ids::{LeaderEpoch, Offset};
use engine::journal::Limits;
use engine::log::{AppendError, Limit, Log, Shared, WriteBehind};
use futures_lite::future::poll_once;

use crate::descriptors::open;

const WAITING_BYTES_MAX: usize = 4 << 20;

pub async fn start(env: &SimEnv) -> Shared<SimEnv> {
    let limits =
        Limits { part_bytes: 1 << 20, waiting_bytes_max: WAITING_BYTES_MAX, ..Limits::default() };
    let small = |it: &mut engine::StoreOptions| {
        (it.journal, it.journal_bytes, it.cache_bytes) = (limits, 0, WAITING_BYTES_MAX);
        it.write_behind = WriteBehind::default();
    };
    crate::descriptors::start_with(env, small).await
}

fn with_log(work: impl AsyncFnOnce(&SimEnv, &Log<SimEnv>)) {
    let sim = Sim::new(1);
    let env = sim.node().env();
    let config = LogConfig { segment_bytes: 1 << 20, ..LogConfig::default() };
    env.node()
        .run(async { work(&env, &open(&env, 0, config, &start(&env).await).await).await })
        .unwrap();
}

/// Appends a batch of one record, and returns its buffer.
pub fn append(log: &Log<SimEnv>, bytes: usize) -> Result<Slice, AppendError> {
    let mut builder = BatchBuilder::new(1 << 20);
    builder.push(&NewRecord { value: Some(&vec![7; bytes]), ..NewRecord::default() }).unwrap();
    let buffer = Slice::from(builder.build().unwrap().to_vec());
    log.append(&check_trusted(&buffer).unwrap(), LeaderEpoch(0))?;
    Ok(buffer)
}

/// The bytes of records in the files whose path has this text.
fn stored(env: &SimEnv, name: &str) -> usize {
    let disk = env.node().disk();
    let files = disk.files().into_iter().filter(|path| path.contains(name));
    files.flat_map(|path| disk.bytes(Path::new(&path)).unwrap()).filter(|byte| *byte == 7).count()
}

async fn sleep(env: &SimEnv) {
    env.sleep_until(env.now().after(Duration::from_secs(1))).await;
}

#[test]
fn bulk_is_written_once_and_small_batches_return_to_the_journal() {
    with_log(async |env, log| {
        append(log, 256_000).unwrap();
        log.flush().await.unwrap();
        assert_eq!((stored(env, "journal") / 1_000, stored(env, ".log") / 1_000), (0, 256));
        append(log, 16_000).unwrap();
        log.flush().await.unwrap();
        assert_eq!((stored(env, "journal") / 1_000, stored(env, ".log") / 1_000), (16, 256));
        // The bytes that wait decide, and not the size of a batch.
        (0..200).for_each(|_| drop(append(log, 10_000).unwrap()));
        log.flush().await.unwrap();
        assert!(stored(env, "journal") < 16_000 + WriteBehind::default().bulk_bytes as usize);
    });
}

#[test]
fn a_log_keeps_no_received_buffer_and_readers_share_its_copy() {
    with_log(async |env, log| {
        assert!(append(log, 16_000).unwrap().into_buffer().is_some());
        let limit = Limit { bytes_max: 1 << 20, bound: log.end(), at_least_one: true };
        let before = log.read(Offset::ZERO, limit).await.unwrap();
        sleep(env).await;
        assert_eq!(stored(env, ".log") / 1_000, 16);
        let after = log.read(Offset::ZERO, limit).await.unwrap();
        assert_eq!(before.slices[0].as_ptr(), after.slices[0].as_ptr());
    });
}

#[test]
fn a_span_ends_where_the_file_does() {
    with_log(async |env, log| {
        (0..4).for_each(|_| drop(append(log, 100_000).unwrap()));
        let limit = Limit { bytes_max: 1 << 20, bound: Offset::MAX, at_least_one: true };
        assert!(log.span(Offset::ZERO, limit).await.is_none(), "the cache has them");
        env.sleep_until(env.now().after(Duration::from_secs(61))).await;
        // It goes to the journal at once, and to the segment later.
        append(log, 10).unwrap();
        let mut ends = Vec::new();
        // The simulated page cache misses at random.
        for _ in 0..40 {
            assert_eq!(log.read(Offset::ZERO, limit).await.unwrap().next, log.end());
            ends.extend(log.span(Offset::ZERO, limit).await.map(|span| span.next.value()));
        }
        assert!(!ends.is_empty() && ends[0] < log.end().value(), "{ends:?}");
    });
}

#[test]
fn the_tail_has_the_batches_that_the_file_lacks() {
    with_log(async |env, log| {
        append(log, 100_000).unwrap();
        sleep(env).await;
        let (from, batch) = (log.end(), append(log, 10).unwrap());
        let limit = Limit { bytes_max: batch.len(), bound: log.end(), at_least_one: false };
        let tail = log.tail(from, limit).unwrap();
        assert_eq!((tail.piece.size(), tail.next), (batch.len(), log.end()));
        assert!(log.tail(from, Limit { bound: from, ..limit }).is_none());
        assert!(log.tail(from, Limit { bytes_max: batch.len() - 1, ..limit }).is_none());
    });
}

#[test]
fn a_stalled_device_acknowledges_nothing_and_holds_writers_back() {
    with_log(async |env, log| {
        env.node().disk().set_hang(true);
        while log.congested_journal().is_none() {
            append(log, 100_000).unwrap();
            assert!(log.size() < WAITING_BYTES_MAX as u64 + 200_000);
        }
        sleep(env).await;
        assert_eq!((log.written().value(), stored(env, ".log")), (0, 0));
        log.congested_journal().unwrap().room_unless_stalled().await;
        assert!(log.congested_journal().unwrap().is_stalled());
        // Followers go on, also in segments that have no file yet.
        for at in 0..log.end().value() {
            let limit = Limit { bytes_max: 1, bound: log.end(), at_least_one: true };
            let chunk = poll_once(log.read(Offset::new(at), limit)).await.unwrap().unwrap();
            assert_eq!(chunk.next.value(), at + 1);
        }
        env.node().disk().set_hang(false);
        log.congested_journal().unwrap().room().await;
        log.flush().await.unwrap();
        assert_eq!(stored(env, ".log") as u64 / 100_000, log.end().value());
    });
}

#[test]
fn an_acknowledged_batch_waits_for_the_room_that_another_program_took() {
    with_log(async |env, log| {
        append(log, 16_000).unwrap();
        log.flush().await.unwrap();
        env.node().disk().fail(Fault::enospc(OpKind::Put));
        sleep(env).await;
        assert_eq!(append(log, 1).err(), Some(AppendError::NoSpace));
        log.maintain().await.expect_err("other logs wait for their maintenance");
        env.node().disk().heal();
        sleep(env).await;
        assert_eq!(stored(env, ".log") / 1_000, 16);
        append(log, 1).unwrap();
    });
}

/// With more logs than the journal flushes one by one, on volumes with and without a reliable sync.
#[test]
fn the_journal_keeps_a_batch_until_its_segment_is_written_and_flushed() {
    for seed in 0..8 {
        let sim = Sim::new(seed);
        let node = sim.node();
        for is_first in [true, false] {
            let env = node.env();
            let life = async {
                let (shared, mut logs) = (start(&env).await, Vec::new());
                for index in 0..40 {
                    logs.push(open(&env, index, LogConfig::default(), &shared).await);
                }
                for log in logs.iter().cycle().take(if is_first { 200 } else { 0 }) {
                    append(log, 20_000).unwrap();
                    log.flush().await.unwrap();
                }
                assert!(logs.iter().all(|log| log.end().value() == 5), "seed {seed}");
            };
            node.run(life).unwrap();
            node.end(if seed < 4 { End::Kill } else { End::PowerCut });
        }
    }
}
