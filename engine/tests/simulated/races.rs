//! Everything that a broker does to one log, from several tasks at once. The device is healthy, so
//! nothing may fail the log, and it must open again. No reader may take aborted records for committed ones.

use std::path::Path;
use std::time::Duration;

use engine::StoreOptions;
use engine::batch::{
    BatchBuilder, Codec, Marker, NewRecord, Producer, Sequence, batches, check_trusted,
};
use engine::config::LogConfig;
use engine::env::sim::{End, Random, Sim, SimEnv, Stream, seeds};
use engine::env::{Env, File, Open};
use engine::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use engine::log::{Bounds, Cleaner, CompactError, Limit, Log, Shared};
use engine::producers::transactions::Ending;
use engine::time::Timestamp;
use futures_lite::future::zip;

use super::descriptors::{open, start, start_with};

/// Operations of each of the four tasks.
const STEPS: usize = 30;

/// Appends so many tombstones with keys of their own, unless the log refuses them.
pub fn append(log: &Log<SimEnv>, timestamp: Timestamp, keys: std::ops::Range<u64>) {
    let mut builder = BatchBuilder::new(1 << 20);
    for key in keys.map(|key| (key as u16).to_be_bytes()) {
        let record = NewRecord { timestamp, key: Some(&key), ..NewRecord::default() };
        builder.push(&record).expect("it has room");
    }
    let batch = builder.build().expect("uncompressed");
    let _ = log.append(&check_trusted(&batch).expect("sound"), LeaderEpoch(0));
}

/// Appends a transaction of one record and aborts it, unless the log refuses that.
pub fn abort(log: &Log<SimEnv>, id: ProducerId) {
    let (epoch, leader) = (ProducerEpoch(0), LeaderEpoch(0));
    let producer = Producer { id, epoch, base_sequence: Sequence::from_wire(0) };
    let mut builder = BatchBuilder::new(1 << 20).producer(producer).transactional();
    builder.push(&NewRecord { key: Some(b"k"), ..NewRecord::default() }).expect("it has room");
    let _ = log.append(&check_trusted(&builder.build().unwrap()).unwrap(), leader);
    let producer = Producer { base_sequence: None, ..producer };
    let marker = BatchBuilder::marker(Marker::Abort, producer, 0, Timestamp(0)).build().unwrap();
    let ending = Ending { producer: id, epoch, coordinator_epoch: 0, bumped: false };
    let _ = log.append_marker(&check_trusted(&marker).unwrap(), &ending, leader);
}

/// Reads one batch as a slow consumer of committed records. All transactions here are aborted.
async fn read_committed(log: &Log<SimEnv>, from: Offset, meanwhile: impl Future<Output = ()>) {
    let limit = Limit { bytes_max: 1, bound: log.last_stable(log.end()), at_least_one: true };
    let Ok(chunk) = log.read(from, limit).await else { return };
    // A broker never truncates below its bound, but these tasks do.
    if chunk.next > log.last_stable(log.end()) {
        return;
    }
    meanwhile.await;
    let Ok(Some(aborted)) = log.aborted(&chunk, log.end()).await else { return };
    for batch in chunk.slices.iter().flat_map(|slice| batches(slice)).flatten() {
        let kind = batch.attributes();
        let is_aborted = kind.is_transactional() && !kind.is_control() && batch.record_count() > 0;
        assert_eq!(aborted.len(), usize::from(is_aborted), "ReadCommittedIsDecided at {from}");
    }
}

/// Each operation may be refused because of another one.
pub async fn work(env: &SimEnv, log: &Log<SimEnv>, random: Random) {
    let mut cleaner = Cleaner::new(4 << 10);
    for _ in 0..STEPS {
        let (start, end) = (log.start(), log.end());
        let some = Offset::new(random.between(start.value(), end.value()));
        let at = if random.chance(1, 2) { end } else { some };
        match random.below(18) {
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
            13 | 14 => abort(log, ProducerId(random.below(1 << 40) as i64)),
            15 | 16 => {
                let pause = Duration::from_micros(random.below(20_000));
                read_committed(log, some, env.sleep_until(env.now().after(pause))).await;
            }
            _ => drop(log.flush().await),
        }
        env.sleep_until(env.now().after(Duration::from_micros(random.below(300)))).await;
    }
}

pub async fn begin(env: &SimEnv, config: &LogConfig) -> (Log<SimEnv>, Shared<SimEnv>) {
    // Compaction splits the longer segments.
    let bounds = Bounds { rewritten_bytes_max: 500, ..Bounds::default() };
    let small = |it: &mut StoreOptions| {
        (it.bounds, it.journal.part_bytes, it.journal_bytes) = (bounds, 32 << 10, 0);
    };
    let shared = start_with(env, small).await;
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
        let log = open(&env, 0, config, &start(&env, Bounds::default()).await).await;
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
        let shared = start_with(&env, |it| it.journal.part_bytes = 8_192).await;
        let log = open(&env, 0, config, &shared).await;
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
        for (count, is_costly) in [(8, false), (40, true)] {
            let log = open(&env, count, config, &start(&env, Bounds::default()).await).await;
            for _ in 0..count {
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
        let log = open(&env, 0, LogConfig::default(), &start(&env, Bounds::default()).await).await;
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
fn a_backfill_is_retained_no_longer_than_if_its_segments_had_rolled() {
    const HOUR: u64 = 3_600_000;
    for (segment_ms, kept) in [(HOUR, 24), (1_000 * HOUR, 400)] {
        let sim = Sim::new(1);
        let node = sim.node();
        let env = node.env();
        node.run(async {
            let config =
                LogConfig { segment_ms, retention_ms: Some(24 * HOUR), ..LogConfig::default() };
            let log = open(&env, 0, config, &start(&env, Bounds::default()).await).await;
            for age in (0..400).rev() {
                append(&log, Timestamp(env.wall().0 - (age * HOUR + HOUR / 2) as i64), 0..1);
                log.flush().await.expect("a healthy device");
            }
            log.retain(Offset::new(100)).await.expect("a healthy device");
            assert!(log.start() <= Offset::new(100), "nothing above the high watermark goes");
            log.retain(log.end()).await.expect("a healthy device");
            assert_eq!(log.end().since(log.start()), kept);
        })
        .expect("it runs");
    }
}

#[test]
fn a_move_keeps_few_segments_open() {
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    node.run(async {
        let config = LogConfig { segment_bytes: 1, ..LogConfig::default() };
        let shared = start(&env, Bounds { old_files_max: 8, ..Bounds::default() }).await;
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

#[test]
fn a_segment_that_grows_when_it_is_rewritten_is_split_at_the_limit() {
    let sizes = |rewritten_bytes_max| {
        let sim = Sim::new(1);
        let node = sim.node();
        let env = node.env();
        let run = node.run(async {
            let shared = start(&env, Bounds { rewritten_bytes_max, ..Bounds::default() }).await;
            let log = open(&env, 0, eagerly_compacted(), &shared).await;
            // A delete horizon makes each tombstone longer.
            (0..4).for_each(|at| append(&log, Timestamp(1), 25 * at..25 * (at + 1)));
            log.flush().await.expect("a healthy device");
            env.sleep_until(env.now().after(Duration::from_secs(1))).await;
            log.compact(&mut Cleaner::new(1 << 20), log.end()).await.expect("it has room");
            assert_eq!(log.cleaned(), Offset::new(75));
        });
        run.expect("it runs");
        let logs = node.disk().files().into_iter().filter(|name| name.ends_with(".log"));
        Vec::from_iter(logs.map(|name| node.disk().bytes(Path::new(&name)).unwrap().len() as u64))
    };
    let [grown, active] = sizes(1 << 20)[..] else { panic!("two segments") };
    assert!(grown > eagerly_compacted().segment_bytes);
    assert_eq!(sizes(grown), [grown, active]);
    assert_eq!(sizes(grown - 1), [grown / 3 * 2, grown / 3, active]);
}

/// Small segments, of which every round removes all that it may.
pub fn eagerly_compacted() -> LogConfig {
    LogConfig {
        compacts: true,
        segment_bytes: 1_000,
        delete_retention_ms: 0,
        min_dirty_ppm: 0,
        ..LogConfig::default()
    }
}

/// Runs `case` on one log with a journal.
fn with_log(config: LogConfig, case: impl AsyncFnOnce(&SimEnv, &Log<SimEnv>)) {
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    node.run(async { case(&env, &begin(&env, &config).await.0).await }).expect("it runs");
}

#[test]
fn a_marker_that_compaction_removes_during_a_read_commits_nothing() {
    with_log(eagerly_compacted(), async |env, log| {
        abort(log, ProducerId(1));
        let rounds = async {
            for _ in 0..4 {
                append(log, env.wall(), 0..200);
                env.sleep_until(env.now().after(Duration::from_secs(100))).await;
                log.evict_idle_producers();
                log.compact(&mut Cleaner::new(1 << 20), log.end()).await.unwrap().expect("dirty");
            }
        };
        read_committed(log, Offset::ZERO, rounds).await;
    });
}

#[test]
fn many_changes_of_the_durability_class_share_a_checkpoint() {
    with_log(LogConfig::default(), async |env, log| {
        for flush_messages in [2, 1].repeat(5_000) {
            log.configure(LogConfig { flush_messages, ..LogConfig::default() }.into());
        }
        env.sleep_until(env.now().after(Duration::from_millis(1))).await;
        append(log, env.wall(), 0..1);
        let begun = env.now();
        log.delete_before(log.end(), log.end()).await.expect("a healthy device");
        assert!(env.now().since(begun) < Duration::from_millis(200));
    });
}

#[test]
fn a_shorter_flush_interval_does_not_wait_for_the_longer_one() {
    let of = |ms| LogConfig { flush_messages: 1_000, flush_ms: Some(ms), ..LogConfig::default() };
    with_log(of(86_400_000), async |env, log| {
        for _ in 0..2 {
            append(log, env.wall(), 0..1);
            log.configure(of(100).into());
            env.sleep_until(env.now().after(Duration::from_secs(1))).await;
            assert_eq!(log.synced().value(), log.end().value());
        }
    });
}

#[test]
fn the_round_after_an_unfinished_one_removes_no_marker() {
    with_log(eagerly_compacted(), async |env, log| {
        abort(log, ProducerId(1));
        let limit = Limit { bytes_max: 1, bound: log.end(), at_least_one: true };
        let horizon = async || {
            let chunk = log.read(Offset::new(limit.bound.value() - 1), limit).await.unwrap();
            let all = chunk.slices.iter().flat_map(|slice| engine::batch::batches(slice));
            all.flatten()
                .find(|it| it.end_marker().is_some())
                .map(|it| it.delete_horizon().is_some())
        };
        let round = async |gives_up: bool| {
            append(log, env.wall(), 0..200);
            env.sleep_until(env.now().after(Duration::from_secs(100))).await;
            log.evict_idle_producers();
            // As if all other replicas had compacted as far as this one.
            log.hold_tombstones(log.cleaned());
            let cleaner = &mut Cleaner::new(1 << 20);
            let compacted = async { _ = log.compact(cleaner, log.end()).await.unwrap() };
            let interrupted = async {
                while !gives_up || horizon().await != Some(true) {
                    env.sleep_until(env.now().after(Duration::from_micros(10))).await;
                }
            };
            futures_lite::future::or(compacted, interrupted).await;
        };
        for (gives_up, has_horizon) in [(false, false), (true, true), (false, true)] {
            round(gives_up).await;
            assert_eq!(horizon().await, Some(has_horizon));
        }
        round(false).await;
        assert_eq!(horizon().await, None, "the marker is gone");
    });
}

/// Appends a marker for a producer that may have no transaction here. Returns whether the log took it.
fn mark(log: &Log<SimEnv>, id: i64) -> bool {
    mark_as(log, id, Marker::Commit)
}

fn mark_as(log: &Log<SimEnv>, id: i64, marker: Marker) -> bool {
    let (id, epoch) = (ProducerId(id), ProducerEpoch(0));
    let producer = Producer { id, epoch, base_sequence: None };
    let bytes = BatchBuilder::marker(marker, producer, 0, Timestamp(1)).build().unwrap();
    let ending = Ending { producer: id, epoch, coordinator_epoch: 0, bumped: false };
    log.append_marker(&check_trusted(&bytes).unwrap(), &ending, LeaderEpoch(0)).is_ok()
}

/// Begins a transaction as a group coordinator does: without a sequence.
fn begin_transaction(log: &Log<SimEnv>, id: i64) {
    let producer = Producer { id: ProducerId(id), epoch: ProducerEpoch(0), base_sequence: None };
    let mut builder = BatchBuilder::new(1 << 20).producer(producer).transactional();
    let key = Some(&b"offset"[..]);
    builder.push(&NewRecord { key, value: key, ..NewRecord::default() }).unwrap();
    log.append(&check_trusted(&builder.build().unwrap()).unwrap(), LeaderEpoch(0)).unwrap();
}

#[test]
fn a_producer_that_keeps_its_epoch_leaves_one_marker() {
    with_log(eagerly_compacted(), async |env, log| {
        let mut markers = 0;
        for round in 0..8 {
            for _ in 0..if round < 4 { 100 } else { 0 } {
                begin_transaction(log, 1);
                assert!(mark(log, 1));
            }
            append(log, env.wall(), 0..200);
            append(log, env.wall(), 0..200);
            env.sleep_until(env.now().after(Duration::from_secs(1))).await;
            log.compact(&mut Cleaner::new(1 << 20), log.end()).await.unwrap().expect("dirty");
        }
        let mut from = Offset::ZERO;
        while from < log.end() {
            let limit = Limit { bytes_max: 1 << 20, bound: log.end(), at_least_one: true };
            let chunk = log.read(from, limit).await.unwrap();
            let all = chunk.slices.iter().flat_map(|slice| batches(slice)).flatten();
            markers += all.filter(|it| it.attributes().is_control()).count();
            from = chunk.next;
        }
        // The last batch of a segment stays, too.
        assert!((1..=3).contains(&markers), "{markers} of 400 markers are left");
    });
}

#[test]
fn markers_that_end_nothing_leave_room_for_transactions_and_coordinators() {
    let sim = Sim::new(1);
    let node = sim.node();
    node.disk().set_capacity(Some(8 << 20));
    let env = node.env();
    node.run(async {
        let config = LogConfig { reserve_percent: 100, ..LogConfig::default() };
        let log = open(&env, 0, config, &start(&env, Bounds::default()).await).await;
        env.sleep_until(env.now().after(Duration::from_secs(1))).await;
        let space = node.disk().space();
        let file = env.open(Path::new("/filler"), Open::Create).expect("it is new");
        let nearly_all = space.usable_bytes - space.reserved_bytes() - 8_192;
        file.allocate(0, nearly_all).await.expect("it fits");
        begin_transaction(&log, 0);
        let taken = (1..100_000).take_while(|id| mark(&log, *id)).count();
        // Each one also takes its producer's room in both checkpoints.
        assert!(taken > 50, "a producer whose records were refused can abort: {taken}");
        log.maintain().await.expect("the checkpoint has room");
        let left = node.disk().space().usable_bytes;
        assert!(left > space.reserved_bytes() * 55 / 100, "the coordinators have room");
        let commits = env.open(Path::new("/commits"), Open::Create).expect("it is new");
        commits.allocate(0, left - space.reserved_bytes() / 2).await.expect("it fits");
        assert!(mark(&log, 0), "an open transaction can end when they have used it");
    })
    .expect("it runs");
}

#[test]
fn a_follower_has_room_for_the_decisions_of_its_leader() {
    let sim = Sim::new(1);
    let node = sim.node();
    node.disk().set_capacity(Some(8 << 20));
    let env = node.env();
    node.run(async {
        let (shared, mut logs) = (start(&env, Bounds::default()).await, Vec::new());
        for (index, holds_decisions) in [(0, false), (1, true)] {
            let config = LogConfig { reserve_percent: 50, holds_decisions, ..LogConfig::default() };
            logs.push(open(&env, index, config, &shared).await);
        }
        env.sleep_until(env.now().after(Duration::from_secs(1))).await;
        let space = node.disk().space();
        let file = env.open(Path::new("/filler"), Open::Create).expect("it is new");
        let filler = space.usable_bytes - space.reserved_bytes() * 49 / 100;
        file.allocate(0, filler).await.expect("it fits");
        let mut builder = BatchBuilder::new(1_000);
        builder.push(&NewRecord::default()).expect("it has room");
        let mut bytes = builder.build().expect("a batch");
        // Leader epoch 0.
        bytes[12..16].fill(0);
        let batch = [check_trusted(&bytes).expect("it is whole")];
        let taken = logs.iter().map(|log| log.append_replicated(&batch).is_ok());
        assert_eq!(Vec::from_iter(taken), [false, true]);
    })
    .expect("it runs");
}

#[test]
fn a_log_that_never_had_a_record_takes_no_more_of_its_disk() {
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    node.run(async {
        let log = open(&env, 0, LogConfig::default(), &start(&env, Bounds::default()).await).await;
        let before = (node.disk().used(), node.disk().files());
        for flush_messages in [2, 1] {
            log.configure(LogConfig { flush_messages, ..eagerly_compacted() }.into());
            log.delete_before(log.end(), log.end()).await.expect("it works");
            log.truncate_to(log.end()).await.expect("it works");
            log.compact(&mut Cleaner::new(1_000), log.end()).await.expect("it works");
            log.maintain().await.expect("it works");
            env.sleep_until(env.now().after(Duration::from_secs(1))).await;
        }
        log.close().await.expect("it works");
        assert_eq!((node.disk().used(), node.disk().files()), before);
    })
    .expect("it runs");
}

#[test]
fn a_round_ends_where_its_room_for_aborted_transactions_does() {
    with_log(eagerly_compacted(), async |env, log| {
        let settle = async || env.sleep_until(env.now().after(Duration::from_secs(100))).await;
        // All have one key. Only the first commits, and the second stays open to the end.
        begin_transaction(log, 1);
        assert!(mark(log, 1));
        begin_transaction(log, 2);
        for id in 3..200 {
            begin_transaction(log, id);
            assert!(mark_as(log, id, Marker::Abort));
        }
        begin_transaction(log, 1);
        assert!(mark_as(log, 1, Marker::Abort) && mark_as(log, 2, Marker::Abort));
        let bound = log.end();
        append(log, env.wall(), 0..200);
        settle().await;
        log.evict_idle_producers();
        let (mut cleaner, mut rounds) = (Cleaner::new(20_000), 0);
        while log.compact(&mut cleaner, bound).await.unwrap().is_some() {
            rounds += 1;
        }
        assert!((4..=5).contains(&rounds) && log.cleaned() == bound, "{rounds} rounds");
        let (mut from, mut kept) = (Offset::ZERO, Vec::new());
        while from < bound {
            let chunk = log
                .read(from, Limit { bytes_max: 1 << 20, bound, at_least_one: true })
                .await
                .unwrap();
            let all = chunk.slices.iter().flat_map(|slice| batches(slice)).flatten();
            let data = all.filter(|it| !it.attributes().is_control() && it.record_count() > 0);
            kept.extend(data.map(|it| it.base_offset()));
            from = chunk.next;
        }
        assert_eq!(kept, [Offset::ZERO]);
    });
}
