//! A store's promises about its front door, its journal's size, its cache and the files that it leaves.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use engine::config::LogConfig;
use engine::env::sim::{End, Fault, Node, OpKind, Sim, SimEnv};
use engine::env::{Env, Open};
use engine::ids::Offset;
use engine::log::{Limit, Log, OpenError};
use engine::mutants;
use engine::store::StoreLog;
use engine::store::StoreMutant;
use engine::{Store, StoreError, StoreOptions};
use futures_lite::future::{or, zip};

const FIRST: &str = "/data/t/00000000000000000000.log";

fn options() -> StoreOptions {
    let mut options = StoreOptions::default();
    options.journal.part_bytes = 256 << 10;
    options.cache_bytes = 4 << 20;
    options
}

/// One life of a process with a store.
fn live<T>(
    node: &Node,
    options: StoreOptions,
    work: impl AsyncFnOnce(&SimEnv, Store<SimEnv>) -> T,
) -> T {
    let env = node.env();
    let life = async {
        env.create_dir("/data".as_ref()).await.unwrap();
        env.sync_dir("/".as_ref()).await.unwrap();
        work(&env, Store::open_with(&env, "/data", options).await.unwrap()).await
    };
    node.run(life).expect("nobody ends the node")
}

async fn sleep(env: &SimEnv, seconds: u64) {
    env.sleep_until(env.now().after(Duration::from_secs(seconds))).await;
}

async fn write(log: &StoreLog<SimEnv>, value: &[u8]) {
    log.append([value]).await.unwrap();
    log.sync().await.unwrap();
}

fn len(node: &Node, path: &str) -> u64 {
    node.disk().bytes(path.as_ref()).unwrap().len() as u64
}

fn files_with(node: &Node, text: &[u8]) -> Vec<String> {
    let has = |path: &String| {
        node.disk().bytes(path.as_ref()).unwrap().windows(text.len()).any(|it| it == text)
    };
    node.disk().files().into_iter().filter(has).collect()
}

#[test]
fn no_order_of_calls_loses_synced_records() {
    for end in [End::Kill, End::PowerCut] {
        let sim = Sim::new(1);
        let node = sim.node();
        live(&node, options(), async |_, store| {
            let log = store.log("t").await.unwrap();
            write(&log, b"one").await;
            // The same log again, while the segment lacks its record.
            write(&store.log("t").await.unwrap(), b"two").await;
            let (id, dir) = (log.log().identity(), log.log().dir().to_owned());
            let again = Log::open(&node.env(), &dir, id, Rc::default(), store.shared()).await;
            assert_eq!(again.unwrap().0.end().value(), 2);
            write(&log, b"three").await;
        });
        node.end(end);
        let env = node.env();
        node.run(Store::open_with(&env, "/data", options())).unwrap().unwrap();
        node.end(end);
        live(&node, options(), async |_, store| {
            let log = store.log("t").await.unwrap();
            assert_eq!(
                log.read(Offset::new(1)).await.unwrap()[1].value.as_deref(),
                Some(&b"three"[..])
            );
            store.close().await.unwrap();
            assert!(matches!(store.log("t").await, Err(StoreError::NotOpen { .. })));
            assert!(log.append([b"late"]).await.is_err());
        });
        assert!(!node.disk().files().iter().any(|path| path.contains("journal")));
    }
}

#[test]
fn errors_name_their_cause() {
    live(&Sim::new(1).node(), options(), async |env, store| {
        for name in ["", "journal", "a/b", "..", "/a", "a/"] {
            assert!(matches!(store.log(name).await, Err(StoreError::Name { .. })), "{name}");
        }
        let log = store.log("t").await.unwrap();
        assert!(matches!(log.append([vec![0; 2 << 20]]).await, Err(StoreError::Batch(_))));
        env.node().disk().fail(Fault::eio(OpKind::Write));
        log.append([b"x"]).await.unwrap();
        let error = log.sync().await.unwrap_err().to_string();
        assert!(error.contains("/data/journal") && error.contains("os error 5"), "{error}");
    });
}

#[test]
fn shards_share_the_replay_whatever_their_number_was() {
    let sim = Sim::new(1);
    let node = sim.node();
    for (count, expected) in [(5, 0), (2, 1), (3, 2)] {
        let env = node.env();
        let life = async {
            let store = |index| {
                let mut options = options();
                options.shard = (index, count);
                Store::new(&env, "/data".as_ref(), options)
            };
            let stores = Vec::from_iter((0..count).map(store));
            for store in &stores {
                let replayed = store.replay().await.unwrap();
                assert!(replayed.bytes > 0 || count != 2, "each has had a part");
            }
            for name in 0..5 {
                stores[name % count].start().await.unwrap();
                let log = stores[name % count].log(&name.to_string()).await.unwrap();
                assert_eq!(log.log().end().value(), expected);
                write(&log, b"x").await;
            }
        };
        node.run(life).unwrap();
        node.end(End::Kill);
    }
}

#[test]
fn the_journal_and_the_cache_grow_within_their_bounds_and_shrink_when_idle() {
    let mut options = options();
    options.journal_bytes = 5 << 20;
    live(&Sim::new(1).node(), options, async |env, store| {
        let sizes = || (store.usage().journal.get(), store.usage().cache.get());
        sleep(env, 1).await;
        let (idle, mut logs, mut most) = (sizes(), Vec::new(), (0, 0));
        assert_eq!(idle, (1 << 20, 0));
        for name in 0..40 {
            logs.push(store.log(&name.to_string()).await.unwrap());
        }
        for log in logs.iter().cycle().take(1_200) {
            write(log, &[1; 10_000]).await;
            most = (most.0.max(sizes().0), most.1.max(sizes().1));
        }
        assert!(
            (3 << 20..=5 << 20).contains(&most.0) && (3 << 20..=4 << 20).contains(&most.1),
            "{most:?}"
        );
        let first = &logs[0];
        assert_eq!(first.read(Offset::new(29)).await.unwrap().len(), 1);
        assert_eq!(
            (store.usage().hit_bytes.get() / 10_000, store.usage().missed_bytes.get()),
            (1, 0)
        );
        assert_eq!(first.read(Offset::ZERO).await.unwrap().len(), 30);
        assert!(store.usage().missed_bytes.get() > 0, "the oldest batches were evicted");
        sleep(env, 61).await;
        assert_eq!(sizes(), idle);
    });
}

#[test]
fn a_slow_reader_keeps_its_bytes_and_the_cache_its_bound() {
    live(&Sim::new(1).node(), options(), async |_, store| {
        let (log, mut held) = (store.log("t").await.unwrap(), Vec::new());
        for fill in 0..200 {
            let from = log.append([vec![fill; 100_000]]).await.unwrap().base;
            let limit = Limit { bytes_max: 1, bound: Offset::MAX, at_least_one: true };
            held.push(log.log().read(from, limit).await.unwrap().slices.remove(0));
            log.sync().await.unwrap();
        }
        assert!(
            held.iter()
                .zip(0..)
                .all(|(slice, fill)| slice[1_000..90_000].iter().all(|it| *it == fill))
        );
        assert!(store.usage().cache.get() <= 5 << 20, "{}", store.usage().cache.get());
    });
}

#[test]
fn a_record_leaves_the_journal_within_a_minute_whatever_follows_it() {
    for (seed, bytes_per_second) in [0, 100, 9_000, 30_000, 200_000].into_iter().enumerate() {
        let sim = Sim::new(seed as u64);
        let node = sim.node();
        live(&node, options(), async |env, store| {
            let (log, other) = (store.log("t").await.unwrap(), store.log("other").await.unwrap());
            // Far into a part, where a slower pass does not come.
            for _ in 0..20 {
                write(&other, &[1; 10_000]).await;
            }
            log.append([b"private"]).await.unwrap();
            log.log().write_soon();
            log.sync().await.unwrap();
            let end = log.log().end();
            log.log().delete_before(end, end).await.unwrap();
            assert_eq!(files_with(&node, b"private").len(), 2);
            for _ in 0..50 {
                sleep(env, 1).await;
                if bytes_per_second > 0 {
                    other.append([vec![1; bytes_per_second]]).await.unwrap();
                    other.log().write_soon();
                }
            }
            assert_eq!(files_with(&node, b"private"), [""; 0], "at {bytes_per_second} bytes/s");
        });
    }
}

#[test]
fn unsynced_appends_take_one_write_for_all_logs_and_do_not_wait_for_the_device() {
    let sim = Sim::new(1);
    let node = sim.node();
    let open = async |store: &Store<SimEnv>| {
        let mut logs = Vec::new();
        for name in 0..50 {
            let config = LogConfig { flush_messages: [1, 1_000][name % 2], ..LogConfig::default() };
            logs.push(store.log_with(&name.to_string(), config).await.unwrap());
        }
        logs
    };
    live(&node, options(), async |env, store| {
        let logs = open(&store).await;
        sleep(env, 1).await;
        node.disk().spare_page_cache().set_hang(true);
        let before = node.disk().steps();
        for log in &logs {
            crate::descriptors::append(log.log(), 0);
            log.log().write_soon();
        }
        for log in &logs {
            log.log().written().reach(1).await.unwrap();
        }
        // A write may be short.
        assert!(node.disk().steps() - before <= 2, "{} writes", node.disk().steps() - before);
        assert!(logs.iter().all(|log| log.log().synced().value() == 0));
    });
    node.end(End::Kill);
    node.disk().set_hang(false);
    live(&node, options(), async |_, store| {
        assert!(open(&store).await.iter().all(|log| log.log().end().value() == 1));
    });
}

#[test]
fn quiet_logs_write_their_segments_after_two_seconds_at_fifty_a_second() {
    let sim = Sim::new(1);
    let node = sim.node();
    live(&node, options(), async |env, store| {
        let mut logs = Vec::new();
        for name in 0..100 {
            logs.push(store.log(&name.to_string()).await.unwrap());
        }
        for log in &logs {
            log.append([b"trickle"]).await.unwrap();
        }
        let mut written = Vec::new();
        for _ in 0..5 {
            sleep(env, 1).await;
            let files = files_with(&node, b"trickle");
            written.push(files.iter().filter(|path| path.ends_with(".log")).count());
        }
        assert!(matches!(written[..], [0, 0..=5, 40..=55, 90..=100, 100]), "{written:?}");
    });
}

#[test]
fn a_log_ends_the_lingering_before_its_batches_would_bypass_the_journal() {
    let sim = Sim::new(1);
    let node = sim.node();
    let mut options = options();
    (options.journal.part_bytes, options.journal.linger) = (1 << 20, Duration::from_secs(10));
    live(&node, options, async |env, store| {
        let logs = [store.log("one").await.unwrap(), store.log("two").await.unwrap()];
        let synced_after = async |log: &StoreLog<SimEnv>, bytes| {
            log.append([vec![1; bytes]]).await.unwrap();
            sleep(env, 1).await;
            log.log().synced().value()
        };
        assert_eq!(synced_after(&logs[0], 80_000).await, 0);
        assert_eq!(synced_after(&logs[1], 80_000).await, 0);
        assert_eq!(synced_after(&logs[1], 60_000).await, 2);
    });
}

#[test]
fn a_lack_of_space_or_threads_fails_no_device() {
    let kinds = [OpKind::Write, OpKind::Put, OpKind::Allocate, OpKind::Create, OpKind::Open];
    let faults = kinds.into_iter().flat_map(|kind| [Fault::enospc(kind), Fault::ecanceled(kind)]);
    for fault in faults {
        live(&Sim::new(1).node(), options(), async |env, store| {
            let log = store.log("t").await.unwrap();
            env.node().disk().fail(fault.clone());
            let mut accepted = 0;
            for _ in 0..60 {
                accepted += u64::from(log.append([[1; 50_000]]).await.is_ok());
                or(async { drop(log.sync().await) }, sleep(env, 1)).await;
            }
            env.node().disk().heal();
            sleep(env, 2).await;
            write(&log, b"x").await;
            assert_eq!(
                (store.shared().disk.failed(), log.log().end().value()),
                (None, accepted + 1),
                "{fault:?}"
            );
        });
    }
}

#[test]
fn a_busy_log_reserves_space_and_gives_it_back() {
    let sim = Sim::new(1);
    let node = sim.node();
    live(&node, options(), async |env, store| {
        let config = LogConfig { segment_bytes: 3 << 20, ..LogConfig::default() };
        let log = store.log_with("t", config).await.unwrap();
        write(&log, b"quiet").await;
        sleep(env, 3).await;
        assert_eq!(len(&node, FIRST), log.log().size(), "a short segment has no padding");
        write(&log, &[1; 17_000]).await;
        sleep(env, 3).await;
        assert_eq!(len(&node, FIRST), 5 * 4_096);
        for _ in 0..6 {
            write(&log, &[1; 200_000]).await;
        }
        assert!(len(&node, FIRST) > log.log().size() + 500_000);
        for _ in 0..2 {
            log.log().maintain().await.unwrap();
        }
        assert_eq!(len(&node, FIRST), log.log().size());
        for _ in 0..16 {
            write(&log, &[1; 200_000]).await;
        }
        store.close().await.unwrap();
        let segments = node.disk().files().into_iter().filter(|path| path.ends_with(".log"));
        let lens = Vec::from_iter(segments.map(|path| len(&node, &path)));
        assert_eq!((lens.len(), lens.iter().sum()), (2, log.log().size()));
    });
}

/// A closed store whose log has two segments, and the length of the first.
fn two_segments(node: &Node) -> u64 {
    live(node, options(), async |_, store| {
        let config = LogConfig { segment_bytes: 50_000, ..LogConfig::default() };
        let log = store.log_with("t", config).await.unwrap();
        for _ in 0..6 {
            write(&log, &[1; 10_000]).await;
        }
        store.close().await.unwrap();
    });
    len(node, FIRST)
}

#[test]
fn padding_that_a_crash_has_left_in_a_closed_segment_is_cut() {
    for mutant in [None, Some(StoreMutant::KeepPadding)] {
        let sim = Sim::new(1);
        let node = sim.node();
        let size = two_segments(&node);
        node.env().open(FIRST.as_ref(), Open::Write).unwrap().truncate(1 << 20).unwrap();
        mutants::with(mutant, || {
            live(&node, options(), async |_, store| {
                let log = store.log("t").await.unwrap();
                let found = log.log().max_time(Offset::MAX).await;
                assert_eq!(
                    (found.is_ok() && !log.log().is_damaged(), len(&node, FIRST) == size),
                    (mutant.is_none(), mutant.is_none())
                );
            })
        });
    }
}

#[test]
fn a_flush_that_ends_after_a_failure_of_its_device_counts_for_nothing() {
    for mutant in [None, Some(StoreMutant::TrustLateFlush)] {
        let sim = Sim::new(1);
        let node = sim.node();
        mutants::with(mutant, || {
            live(&node, options(), async |env, store| {
                let config = LogConfig { flush_messages: 1_000, ..LogConfig::default() };
                let log = store.log_with("t", config).await.unwrap();
                log.append([b"one"]).await.unwrap();
                // The segment has the record, so the flush is all that is left.
                sleep(env, 3).await;
                node.disk().set_hang(true);
                let failing = async {
                    sleep(env, 1).await;
                    store.shared().disk.fail("another log's flush has failed");
                    node.disk().set_hang(false);
                };
                let (synced, ()) = zip(log.sync(), failing).await;
                let counts = mutant.is_some();
                assert_eq!((synced.is_ok(), log.log().synced().value()), (counts, counts.into()));
            })
        });
    }
}

#[test]
fn reserved_space_does_not_hide_an_older_copy_of_a_segment() {
    for (path, lost) in [(FIRST, 3..4), ("/data/t/00000000000000000004.log", 5..6)] {
        let sim = Sim::new(1);
        let node = sim.node();
        let batch_bytes = two_segments(&node) / 4;
        let file = node.env().open(path.as_ref(), Open::Write).unwrap();
        file.truncate(len(&node, path) - batch_bytes).unwrap();
        file.truncate(1 << 20).unwrap();
        live(&node, options(), async |env, store| {
            let id = store.log("other").await.unwrap().log().identity();
            match Log::reopen(env, Path::new("/data/t"), id, Rc::default(), store.shared()).await {
                Err(OpenError::Incomplete { from, to, .. }) => {
                    assert_eq!(from.value()..to.value(), lost)
                }
                other => panic!("{:?}", other.map(|(_, recovered)| recovered)),
            }
        });
    }
}

#[test]
fn a_store_that_starts_on_a_full_volume_gets_its_journal_once_there_is_room() {
    let (sim, records) =
        (Sim::new(1), async |log: &StoreLog<SimEnv>| log.read(Offset::ZERO).await.unwrap().len());
    let node = sim.node();
    live(&node, options(), async |_, store| {
        write(&store.log("t").await.unwrap(), b"before").await;
        store.close().await.unwrap();
    });
    node.disk().set_capacity(Some(node.disk().used()));
    live(&node, options(), async |env, store| {
        let log = store.log("t").await.unwrap();
        sleep(env, 2).await;
        let refused = log.append(["refused"]).await;
        assert!(matches!(refused, Err(StoreError::Append(engine::log::AppendError::NoSpace))));
        assert_eq!(records(&log).await, 1);
        node.disk().set_capacity(None);
        sleep(env, 1).await;
        write(&log, b"journaled").await;
        let places = files_with(&node, b"journaled");
        assert!(matches!(&places[..], [only] if only.starts_with("/data/journal/")), "{places:?}");
    });
    node.end(End::PowerCut);
    live(&node, options(), async |_, store| {
        assert_eq!(records(&store.log("t").await.unwrap()).await, 2);
    });
}
