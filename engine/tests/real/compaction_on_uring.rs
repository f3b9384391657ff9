//! Compaction on the real device; and how fast it is: `cargo test --release -p engine --test
//! real -- --ignored --nocapture` prints it.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use engine::Store;
use engine::batch::{BatchBuilder, Codec, IN_TURN_RECORDS_MAX, NewRecord, batches, check_trusted};
use engine::config::LogConfig;
use engine::env::Env;
use engine::env::real::{self, RealEnv, Runtime};
use engine::env::sim::{Random, Stream};
use engine::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};
use engine::log::{Cleaner, Compacted, Limit, Log};
use engine::time::Timestamp;

type Shard = (RealEnv, Store);

async fn open((env, store): &Shard, dir: &Path, segment_bytes: u64) -> Log<RealEnv> {
    let topic = TopicId::from_bytes([7; 16]);
    let identity = TopicPartition { topic, partition: PartitionIndex(0) };
    let config = LogConfig {
        segment_bytes,
        compacts: true,
        deletes: false,
        min_dirty_ppm: 0,
        flush_messages: 1_000_000,
        ..LogConfig::default()
    };
    Log::open(env, dir, identity, Rc::new(config), store.shared()).await.expect("it opens").0
}

/// The same log, with every segment but the last one finished.
async fn reopen(env: &Shard, log: Log<RealEnv>, segment_bytes: u64) -> Log<RealEnv> {
    log.close().await.expect("it closes");
    open(env, log.dir(), segment_bytes).await
}

/// The records to append.
#[derive(Clone, Copy)]
struct Load {
    codec: Codec,
    batches: u64,
    records: u64,
    value_bytes: usize,
    keys: u64,
}

impl Load {
    /// Appends the load; returns the offset of each key's newest record.
    async fn append(self, log: &Log<RealEnv>) -> Vec<Option<u64>> {
        let mut newest = vec![None; self.keys as usize];
        let random = Random::new(0, Stream::Workload, 0);
        let mut value = vec![0; self.value_bytes];
        for batch in 0..self.batches {
            let mut builder = BatchBuilder::new(u32::MAX).codec(self.codec);
            for record in 0..self.records {
                let noise = random.next();
                // Half of it does not compress.
                for (at, byte) in value.iter_mut().enumerate().skip(self.value_bytes / 2) {
                    *byte = (noise >> (at % 8 * 8)) as u8 ^ at as u8;
                }
                let key = noise % self.keys;
                newest[key as usize] = Some(batch * self.records + record);
                let (key, value) = (key.to_be_bytes(), Some(&value[..]));
                let timestamp = Timestamp(1_000);
                let record = NewRecord { timestamp, key: Some(&key), value, headers: &[] };
                builder.push(&record).expect("no maximum");
            }
            let bytes = builder.build().expect("codecs do not fail");
            let checked = check_trusted(&bytes).expect("well made");
            let appended = log.append(&checked, LeaderEpoch(1)).expect("it is taken");
            if batch % 16 == 15 {
                log.written().reach(appended.end.value()).await.expect("it is written");
            }
        }
        log.flush().await.expect("it is synced");
        newest
    }
}

/// The records that are there: offset and key.
async fn read(log: &Log<RealEnv>) -> Vec<(u64, u64)> {
    let (mut at, mut all, mut scratch) = (log.start(), Vec::new(), Vec::new());
    while at < log.end() {
        let limit = Limit { bytes_max: 1 << 20, bound: log.end(), at_least_one: true };
        let chunk = log.read(at, limit).await.expect("readable");
        for slice in &chunk.slices {
            for batch in batches(slice) {
                let batch = batch.expect("whole batches");
                for record in batch.records(&mut scratch, 1 << 24).expect("decodable") {
                    let record = record.expect("decodable");
                    let key = record.key.expect("it has one").try_into().expect("eight bytes");
                    all.push((record.offset.value(), u64::from_be_bytes(key)));
                }
            }
        }
        assert!(chunk.next > at, "stuck at {at}");
        at = chunk.next;
    }
    all
}

async fn compact_all(log: &Log<RealEnv>, dedupe_bytes: usize) -> (Compacted, Duration) {
    let (mut cleaner, mut sum) = (Cleaner::new(dedupe_bytes), Compacted::default());
    let begun = Instant::now();
    while let Some(done) = log.compact(&mut cleaner, log.end()).await.expect("it is compacted") {
        sum.read_bytes += done.read_bytes;
        sum.written_bytes += done.written_bytes;
        sum.replaced += done.replaced;
        sum.cleaned = done.cleaned;
    }
    (sum, begun.elapsed())
}

async fn keeps_the_newest(env: Shard, dir: PathBuf, load: Load) {
    let log = open(&env, &dir, 60_000).await;
    let newest = load.append(&log).await;
    let log = reopen(&env, log, 60_000).await;
    let before = log.size();
    // A small map: it takes several rounds; not thousands.
    let room = if load.records > 100 { 60 } else { 20 };
    let (done, _) = compact_all(&log, room * 24).await;
    assert!(log.size() < before / 2, "{} of {before} bytes are left: {done:?}", log.size());
    let expected: Vec<Option<u64>> = newest;
    let check = |found: Vec<(u64, u64)>, cleaned: Offset| {
        for &(offset, key) in &found {
            let last = expected[key as usize].expect("it was appended");
            // A record stays until a round has seen its replacement.
            let seen = offset.max(last) < cleaned.value();
            assert!(offset == last || !seen, "{offset} of {key}, not {last}");
        }
        for (key, last) in expected.iter().enumerate() {
            let kept = last.is_none_or(|last| found.contains(&(last, key as u64)));
            assert!(kept, "{last:?} of {key} is gone");
        }
    };
    check(read(&log).await, done.cleaned);
    let end = log.end();
    log.close().await.expect("it closes");
    let log = open(&env, &dir, 60_000).await;
    assert_eq!((log.end(), log.cleaned()), (end, done.cleaned));
    check(read(&log).await, done.cleaned);
    log.close().await.expect("it closes");
}

/// Runs on a shard that has a directory.
fn on_a_shard(run: impl AsyncFnOnce(Shard, PathBuf)) {
    // Beside the test binary, because /tmp may be memory.
    let beside = std::env::current_exe().expect("it runs").parent().expect("a folder").to_owned();
    let dir = tempfile::tempdir_in(beside).expect("a folder");
    let body = async |env: RealEnv| {
        let store = Store::open(&env, dir.path()).await.expect("it opens");
        run((env, store), dir.path().join("topic/0")).await;
    };
    real::run(Runtime::Uring, body).expect("it runs");
}

#[test]
fn a_round_closes_the_files_that_it_has_replaced_even_beside_a_move() {
    on_a_shard(async |env, dir| {
        let log = open(&env, &dir, 100).await;
        Load { codec: Codec::None, batches: 700, records: 1, value_bytes: 30, keys: 5 }
            .append(&log)
            .await;
        let log = reopen(&env, log, 1 << 20).await;
        let to = dir.with_file_name("1");
        let mut copy = log.begin_moving(&to, Rc::default()).await.expect("it begins");
        copy.catch_up().await.expect("it is copied");
        let most = std::cell::Cell::new(0);
        let count = async {
            loop {
                let all = std::fs::read_dir("/proc/self/fd").expect("Linux has it").flatten();
                let files = all.filter_map(|fd| std::fs::read_link(fd.path()).ok());
                let is_removed = |it: &PathBuf| it.to_string_lossy().ends_with("(deleted)");
                most.set(
                    most.get()
                        .max(files.filter(|it| it.starts_with(&dir) && is_removed(it)).count()),
                );
                env.0.sleep_until(env.0.now().after(Duration::from_millis(5))).await;
            }
        };
        let (done, _) = futures_lite::future::or(compact_all(&log, 1 << 20), count).await;
        assert_eq!(done.replaced, 699);
        assert!((1..=256).contains(&most.get()), "{} removed files were open", most.get());
        log.close().await.expect("it closes");
    });
}

#[test]
fn a_cleaner_may_give_up_on_batches_that_compress_slowly() {
    for codec in [Codec::None, Codec::Gzip] {
        on_a_shard(async |env, dir| {
            let log = open(&env, &dir, 100).await;
            // Two letters shrink to a fortieth, but gzip compares each with many earlier places.
            let random = Random::new(0, Stream::Workload, 0);
            let value = Vec::from_iter((0..900_000).map(|_| u8::from(random.chance(1, 70))));
            for own in 1..9 {
                let mut builder = BatchBuilder::new(u32::MAX).codec(codec);
                for (key, value) in [([0], &[][..]), ([own], &value)] {
                    let (key, value) = (Some(&key[..]), Some(value));
                    builder.push(&NewRecord { key, value, ..Default::default() }).unwrap();
                }
                let bytes = builder.build().unwrap();
                let _ = log.append(&check_trusted(&bytes).unwrap(), LeaderEpoch(1)).unwrap();
            }
            let log = reopen(&env, log, 100).await;
            let done = log.compact(&mut Cleaner::new(1_000).giving_up(true), log.end()).await;
            assert_eq!(
                matches!(done, Err(engine::log::CompactError::Costly)),
                codec == Codec::Gzip
            );
            log.close().await.expect("it closes");
        });
    }
}

#[test]
fn the_newest_of_each_key_stays_on_a_device() {
    let load = |codec, batches, records, value_bytes| Load {
        codec,
        batches,
        records,
        value_bytes,
        keys: 50,
    };
    for load in [
        load(Codec::None, 300, 7, 300),
        load(Codec::Lz4, 300, 7, 300),
        load(Codec::Zstd, 300, 7, 300),
        // These take longer than a turn: by their size, by their records, by what comes out of them.
        load(Codec::Lz4, 9, 3_000, 300),
        load(Codec::None, 9, u64::from(IN_TURN_RECORDS_MAX) + 1, 0),
        load(Codec::Gzip, 9, 30_000, 0),
    ] {
        on_a_shard(async move |env, dir| keeps_the_newest(env, dir, load).await);
    }
}

#[test]
#[ignore = "a measurement"]
fn how_fast_it_is() {
    for (codec, value_bytes, keys) in [
        (Codec::None, 1_000, 20_000),
        (Codec::None, 1_000, 150_000),
        (Codec::None, 100, 100_000),
        (Codec::Lz4, 1_000, 20_000),
        (Codec::Zstd, 1_000, 20_000),
    ] {
        on_a_shard(async move |env, dir| {
            let log = open(&env, &dir, 64 << 20).await;
            let records = 16_000 / (value_bytes as u64 + 20);
            let batches = (256 << 20) / 16_000;
            Load { codec, batches, records, value_bytes, keys }.append(&log).await;
            let log = reopen(&env, log, 64 << 20).await;
            let bytes = log.size();
            let (done, took) = compact_all(&log, 8 << 20).await;
            println!(
                "{codec:?}, values of {value_bytes} bytes, {keys} keys: {} MB of log \
                 at {:.0} MB/s; \
                 rewrote {} MB to {} MB",
                bytes >> 20,
                bytes as f64 / took.as_secs_f64() / 1e6,
                done.read_bytes >> 20,
                done.written_bytes >> 20,
            );
            log.close().await.expect("it closes");
        });
    }
}
