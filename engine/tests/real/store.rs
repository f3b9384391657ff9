//! A store on real file systems, where the page cache and direct writes meet.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use engine::config::LogConfig;
use engine::env::real::{self, RealEnv, Runtime};
use engine::env::{Env, File, Gone, Open};
use engine::ids::Offset;
use engine::log::{Limit, OpenError, ReaderId};
use engine::store::IoMode;
use engine::{Store, StoreError, StoreOptions};
use futures_lite::future::{yield_now, zip};

const RECORDS: u64 = 400;

fn value(offset: u64) -> Vec<u8> {
    vec![offset as u8 | 1; (offset * offset * 977 % 40_000) as usize]
}

/// Several readers follow a writer, each a little further behind. The cache is too small for them.
async fn read_behind_the_writer(env: RealEnv, dir: &Path, io_mode: IoMode) -> bool {
    let mut options = StoreOptions::default();
    (options.io_mode, options.cache_bytes) = (io_mode, 0);
    let store = Store::open_with(&env, dir, options).await.unwrap();
    let log = store.log("t").await.unwrap();
    let write = async {
        for offset in 0..RECORDS {
            log.append([value(offset)]).await.unwrap();
            log.sync().await.unwrap();
        }
    };
    let read = async |lag: u64| {
        let mut next = log.log().start();
        while next.value() < RECORDS {
            log.log().appended().reach((next.value() + lag).min(RECORDS)).await.unwrap();
            for record in log.read(next).await.unwrap() {
                assert_eq!(record.value, Some(value(next.value())), "offset {next}");
                next = next.plus(1);
            }
            yield_now().await;
        }
    };
    zip(zip(write, read(1)), zip(read(3), read(40))).await;
    assert!(store.usage().missed_bytes.get() > 0);
    store.close().await.unwrap();
    let len = std::fs::metadata(dir.join(format!("t/{:020}.log", 0))).unwrap().len();
    assert_eq!(len, log.log().size(), "a closed segment holds nothing but batches");
    store.is_direct()
}

#[test]
fn readers_of_the_file_see_each_write_in_both_modes_and_on_both_event_loops() {
    for runtime in [Runtime::Uring, Runtime::Epoll] {
        for (parent, io_mode) in [
            (env!("CARGO_TARGET_TMPDIR"), IoMode::Direct),
            (env!("CARGO_TARGET_TMPDIR"), IoMode::Buffered),
            ("/dev/shm", IoMode::Direct),
        ] {
            let dir = tempfile::tempdir_in(parent).unwrap();
            let is_direct =
                real::run(runtime, |env| read_behind_the_writer(env, dir.path(), io_mode));
            assert!(!is_direct.unwrap() || (io_mode == IoMode::Direct && parent != "/dev/shm"));
        }
    }
}

/// Reads a backlog of 12 MB, whose last record is longer than each read asks for. Returns whether the page cache has the
/// file's middle afterwards.
async fn read_backlog(env: RealEnv, dir: &Path, has_follower: bool) -> bool {
    let value =
        |offset: u64| vec![offset as u8 | 1; if offset == 80 { 3_000_001 } else { 110_003 }];
    let config = LogConfig { message_bytes_max: 4 << 20, ..LogConfig::default() };
    let store = Store::open(&env, dir).await.unwrap();
    let log = store.log_with("t", config).await.unwrap();
    for offset in 0..=80 {
        log.append([value(offset)]).await.unwrap();
    }
    store.close().await.unwrap();
    let file = env.open_file(&dir.join(format!("t/{:020}.log", 0)), Open::Read).await.unwrap();
    let store = Store::open(&env, dir).await.unwrap();
    let log = store.log("t").await.unwrap().log().clone();
    let (mut next, stored) = (Offset::new(1), std::fs::read(dir.join(format!("t/{:020}.log", 0))));
    // It builds the index.
    let limit = Limit { bytes_max: 1 << 20, bound: log.end(), at_least_one: true };
    let first = log.read(Offset::ZERO, Limit { bytes_max: 1, ..limit }).await.unwrap().bytes;
    log.read(next, limit).await.unwrap();
    env.sleep_until(env.now().after(Duration::from_millis(200))).await;
    file.evict().await;
    if has_follower {
        log.expect_reader(ReaderId(1), Offset::ZERO);
    }
    let (mut read, mut is_cached) = (Vec::new(), false);
    while next < log.end() {
        let chunk = log.read(next, limit).await.unwrap();
        chunk.slices.iter().for_each(|slice| read.extend_from_slice(slice));
        // Later reads depend on the speed that the first ones have found.
        if next == Offset::new(1) {
            is_cached = file.cached(500_000..500_001, &Gone::default()).is_some();
        }
        next = chunk.next;
    }
    assert!(read == stored.unwrap()[first..]);
    store.close().await.unwrap();
    is_cached
}

#[test]
fn a_backlog_enters_the_page_cache_only_for_a_reader_that_follows() {
    for runtime in [Runtime::Uring, Runtime::Epoll] {
        let [alone, followed] = [false, true].map(|has_follower| {
            let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
            real::run(runtime, |env| read_backlog(env, dir.path(), has_follower)).unwrap()
        });
        assert!(followed, "on {runtime}");
        assert!(!alone || !is_on_local_disk(), "on {runtime}");
    }
}

/// Whether the build directory has a file system with direct reads.
fn is_on_local_disk() -> bool {
    use nix::sys::statfs::{EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, statfs};
    let kind = statfs(env!("CARGO_TARGET_TMPDIR")).unwrap().filesystem_type();
    [EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC].contains(&kind)
}

#[test]
fn a_short_segment_has_no_padding_until_it_changes_to_direct_writes() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    engine::run(async |env| {
        let store = Store::open(&env, dir.path()).await?;
        let log = store.log("t").await?;
        for offset in 0..8 {
            log.append([vec![offset; 3_001]]).await?;
            log.log().maintain().await.unwrap();
            let len = std::fs::metadata(dir.path().join(format!("t/{:020}.log", 0))).unwrap().len();
            let is_padded = log.log().size() >= 16 << 10 && store.is_direct() && is_on_local_disk();
            assert_eq!(len > log.log().size(), is_padded, "after offset {offset}");
        }
        store.close().await?;
        let records =
            Store::open(&env, dir.path()).await?.log("t").await?.read(Offset::ZERO).await?;
        assert!(
            records.iter().map(|it| it.value.clone()).eq((0..8).map(|it| Some(vec![it; 3_001])))
        );
        Ok::<(), StoreError>(())
    })
    .unwrap();
}

#[test]
fn a_second_store_does_not_take_a_directory_that_is_in_use() {
    let dir = tempfile::tempdir().unwrap();
    engine::run(async |env| {
        assert_eq!(env.runtime(), Runtime::Uring);
        let store = Store::open(&env, dir.path()).await?;
        match Store::open(&env, dir.path()).await {
            Err(StoreError::Io { source, .. }) => {
                assert_eq!(source.kind(), ErrorKind::ResourceBusy)
            }
            other => panic!("{:?}", other.err()),
        }
        store.close().await?;
        Store::open(&env, dir.path()).await?.close().await
    })
    .unwrap();
}

#[test]
fn a_run_that_ends_early_gives_its_directory_up() {
    let dir = tempfile::tempdir().unwrap();
    let first = engine::run(async |env| {
        let store = Store::open(&env, dir.path()).await?;
        let log = store.log("greetings").await?;
        log.append(["one", "two"]).await?;
        log.sync().await?;
        store.log("../not a name").await.map(drop)
    });
    assert!(matches!(first, Err(StoreError::Name { .. })));
    let second = engine::run(async |env| {
        let log = Store::open(&env, dir.path()).await?.log("greetings").await?;
        log.read(Offset::ZERO).await
    });
    assert_eq!(second.unwrap().len(), 2);
}

#[test]
fn a_log_that_lacks_any_segment_does_not_open() {
    const SEGMENTS: usize = 4;
    for lost in 0..SEGMENTS {
        let dir = tempfile::tempdir().unwrap();
        engine::run(async |env| {
            let store = Store::open(&env, dir.path()).await?;
            let config = LogConfig { segment_bytes: 1 << 20, ..LogConfig::default() };
            let log = store.log_with("t", config).await?;
            for _ in 0..SEGMENTS {
                log.append([vec![1; 600_000]]).await?;
            }
            store.close().await
        })
        .unwrap();
        std::fs::remove_file(dir.path().join(format!("t/{lost:020}.log"))).unwrap();
        let opened =
            engine::run(async |env| Store::open(&env, dir.path()).await?.log("t").await.map(drop));
        let Err(StoreError::Open { source: OpenError::Incomplete { from, to, .. }, .. }) = opened
        else {
            panic!("without segment {lost}: {opened:?}");
        };
        assert_eq!((from.value(), to.value()), (lost as u64, lost as u64 + 1));
    }
}

#[test]
fn a_further_handle_leaves_the_settings_alone() {
    let dir = tempfile::tempdir().unwrap();
    engine::run(async |env| {
        let store = Store::open(&env, dir.path()).await?;
        let kept = |retention_ms| LogConfig { retention_ms, ..LogConfig::default() };
        let first = store.log_with("t", kept(None)).await?;
        store.log("t").await?;
        assert_eq!(first.log().config().retention_ms, None);
        store.log_with("t", kept(Some(5))).await?;
        first.log().close().await.unwrap();
        assert_eq!(store.log("t").await?.log().config().retention_ms, Some(5));
        store.close().await
    })
    .unwrap();
}
