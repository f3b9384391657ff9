//! A store on real file systems, where the page cache and direct writes meet.

use std::io::ErrorKind;
use std::path::Path;

use engine::config::LogConfig;
use engine::env::real::{self, RealEnv, Runtime};
use engine::ids::Offset;
use engine::log::OpenError;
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
