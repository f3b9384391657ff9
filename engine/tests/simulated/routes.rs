//! A store on a disk with a bandwidth and a latency: which route its batches take, and what its reads and its cache do.
//! The time is simulated, so the speeds are exact.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use engine::config::LogConfig;
use engine::env::sim::{Sim, SimEnv, Speed};
use engine::env::{Env, Queue};
use engine::ids::Offset;
use engine::log::{Limit, Log, ReaderId};
use engine::{Store, StoreOptions};

use crate::write_behind::append;

const MB: u64 = 1_000_000;
/// A tenth of a SATA drive in all respects, so that the simulation has few bytes to keep.
const DISK: Speed = Speed {
    bytes_per_second: 10 * MB,
    latency: Duration::from_millis(2),
    per_request: Duration::ZERO,
};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Acks {
    All,
    One,
    /// The same in a topic that needs no sync.
    Unsynced,
}

struct Bench {
    env: SimEnv,
    store: Store<SimEnv>,
    logs: Cell<u32>,
}

/// The batches that some producers have had acknowledged.
#[derive(Default)]
struct Acked {
    bytes: Cell<u64>,
    waits: RefCell<Vec<Duration>>,
    stops: Cell<bool>,
}

impl Acked {
    fn median(&self) -> Duration {
        let mut waits = self.waits.take();
        waits.sort();
        waits[waits.len() / 2]
    }
}

fn bench<T>(speed: Speed, work: impl AsyncFnOnce(Bench) -> T) -> T {
    let sim = Sim::new(1);
    let env = sim.node().env();
    let run = async {
        let mut options = StoreOptions::default();
        (options.journal_bytes, options.journal.waiting_bytes_max) = (16 << 20, 6 << 20);
        options.cache_bytes = 32 << 20;
        env.node().disk().set_speed(Some(speed));
        let store = Store::open_with(&env, "/data", options).await.unwrap();
        work(Bench { env: env.clone(), store, logs: Cell::new(0) }).await
    };
    env.node().run(run).expect("nobody ends the node")
}

impl Bench {
    async fn sleep(&self, millis: u64) {
        self.env.sleep_until(self.env.now().after(Duration::from_millis(millis))).await;
    }

    async fn log(&self, acks: Acks) -> Log<SimEnv> {
        let flush_messages = if acks == Acks::Unsynced { u64::MAX } else { 1 };
        let name = self.logs.replace(self.logs.get() + 1).to_string();
        let config = LogConfig { flush_messages, ..LogConfig::default() };
        self.store.log_with(&name, config).await.unwrap().log().clone()
    }

    /// Starts producers on new logs. Each has one batch in flight, and sends one per `pause` at most.
    async fn produce(
        &self,
        acks: Acks,
        (logs, each, bytes): (u64, u64, usize),
        pause: Duration,
    ) -> Rc<Acked> {
        let (acked, mut all) = (Rc::new(Acked::default()), Vec::new());
        for _ in 0..logs {
            all.push(self.log(acks).await);
        }
        for (log, number) in all.into_iter().cycle().zip(0..logs * each) {
            let (env, acked) = (self.env.clone(), acked.clone());
            let mut due = env.now().after(pause * number as u32 / (logs * each) as u32);
            self.env.spawn(Queue::Request, async move {
                while !acked.stops.get() {
                    env.sleep_until(due.max(env.now().after(Duration::from_micros(200)))).await;
                    let begun = env.now();
                    due = begun.after(pause);
                    if let Some(journal) = log.congested_journal() {
                        journal.room().await;
                    }
                    append(&log, bytes).unwrap();
                    if acks == Acks::All {
                        log.hurry()
                    } else {
                        log.write_soon()
                    }
                    let watch = if acks == Acks::All { log.synced() } else { log.written() };
                    watch.reach(log.end().value()).await.unwrap();
                    acked.bytes.update(|sum| sum + bytes as u64);
                    acked.waits.borrow_mut().push(env.now().since(begun));
                }
            });
        }
        acked
    }

    /// After a warm-up: the acknowledged bytes as a part of [`DISK`]'s, and the bytes that were written for each of them.
    async fn measure(&self, acked: &Acked, warm_up_millis: u64) -> (f64, f64) {
        self.sleep(warm_up_millis).await;
        let written = || self.env.node().disk().written_bytes();
        let before = written();
        acked.bytes.set(0);
        acked.waits.take();
        self.sleep(3_000).await;
        let bytes = acked.bytes.get() as f64;
        (bytes / 3.0 / DISK.bytes_per_second as f64, (written() - before) as f64 / bytes)
    }
}

#[test]
fn a_busy_disk_writes_each_byte_once() {
    for acks in [Acks::All, Acks::One, Acks::Unsynced] {
        for load in [(6, 7, 16_000), (40, 6, 16_000), (12, 2, 64_000)] {
            let (share, written) = bench(DISK, async |bench| {
                let acked = bench.produce(acks, load, Duration::ZERO).await;
                bench.measure(&acked, 5_000).await
            });
            assert!(
                share > 0.8 && written < 1.2,
                "{acks:?} {load:?}: {share} of the disk, {written} times"
            );
        }
    }
}

/// A kernel writes the buffered journal, too, once it holds more than its limit. The simulated one never does.
#[test]
fn a_busy_disk_gets_no_buffered_journal() {
    for acks in [Acks::One, Acks::Unsynced] {
        bench(DISK, async |bench| {
            let acked = bench.produce(acks, (6, 7, 16_000), Duration::ZERO).await;
            bench.sleep(5_000).await;
            let before = bench.store.scheduler().totals().buffered_bytes;
            bench.measure(&acked, 0).await;
            let buffered = bench.store.scheduler().totals().buffered_bytes - before;
            assert!(buffered < acked.bytes.get() / 10, "{acks:?}: {buffered} bytes");
        });
    }
}

#[test]
fn thin_logs_and_a_disk_that_seeks_keep_the_journal() {
    let seeking = Speed { per_request: Duration::from_millis(8), ..DISK };
    for (speed, load) in [(DISK, (100, 4, 1_000)), (seeking, (24, 1, 30_000))] {
        let (share, written) = bench(speed, async |bench| {
            let acked = bench.produce(Acks::All, load, Duration::ZERO).await;
            bench.measure(&acked, 6_000).await
        });
        assert!(share > 0.35 && written > 1.5, "{load:?}: {share} of the disk, {written} times");
    }
}

#[test]
fn a_light_load_has_the_latency_of_one_write_also_after_a_peak() {
    bench(DISK, async |bench| {
        let peak = bench.produce(Acks::All, (6, 7, 16_000), Duration::ZERO).await;
        bench.sleep(3_000).await;
        peak.stops.set(true);
        let light = bench.produce(Acks::All, (2, 1, 30_000), Duration::from_millis(50)).await;
        bench.measure(&light, 3_000).await;
        let one_write = DISK.latency + Duration::from_millis(4);
        assert!(light.median() < one_write);
    });
}

#[test]
fn a_load_beyond_the_journal_s_limit_is_carried_beside_a_thin_log() {
    bench(DISK, async |bench| {
        let thin = bench.produce(Acks::All, (1, 1, 200), Duration::from_millis(30)).await;
        let bulk = bench.produce(Acks::All, (4, 25, 16_000), Duration::from_millis(228)).await;
        let (share, written) = bench.measure(&bulk, 4_000).await;
        assert!(share > 0.69 && written < 1.5, "{share} of the disk, {written} times");
        let (thin, bulk) = (thin.median(), bulk.median());
        assert!(thin < bulk * 2 / 3, "the thin log waits {thin:?}, and the others {bulk:?}");
    });
}

/// Reads a log from its start, in steps of a mebibyte.
async fn read_all(log: &Log<SimEnv>) {
    let mut at = Offset::ZERO;
    while at < log.end() {
        let limit = Limit { bytes_max: 1 << 20, bound: log.end(), at_least_one: true };
        at = log.read(at, limit).await.unwrap().next;
    }
}

/// The time in which eight readers read a backlog from the disk, and the median wait of a producer beside them.
fn backlog(speed: Speed) -> (Duration, Duration) {
    bench(speed, async |bench| {
        let mut logs = Vec::new();
        for _ in 0..8 {
            let log = bench.log(Acks::All).await;
            (0..100).for_each(|_| _ = append(&log, 100_000).unwrap());
            log.flush().await.unwrap();
            logs.push(log);
        }
        // The cache gives its memory back.
        bench.sleep(70_000).await;
        let producer = bench.produce(Acks::All, (1, 1, 200), Duration::ZERO).await;
        bench.sleep(1_000).await;
        producer.waits.take();
        bench.env.node().disk().drop_page_cache();
        let (begun, done) = (bench.env.now(), engine::wait::Watch::new(0));
        for log in logs {
            let done = done.clone();
            bench.env.spawn(Queue::Request, async move {
                read_all(&log).await;
                done.raise(done.value() + 1);
            });
        }
        done.reach(8).await.unwrap();
        (bench.env.now().since(begun), producer.median())
    })
}

#[test]
fn old_reads_yield_only_where_they_delay_syncs() {
    let in_order =
        Speed { bytes_per_second: 100 * MB, latency: Duration::from_micros(200), ..DISK };
    let (_, wait) = backlog(in_order);
    assert!(wait < Duration::from_millis(5), "{wait:?}: all readers' bytes would take 80 ms");
    let side_by_side =
        Speed { bytes_per_second: 10_000 * MB, latency: Duration::from_millis(50), ..DISK };
    let (took, _) = backlog(side_by_side);
    assert!(
        took < Duration::from_secs(1),
        "{took:?}: each reader needs 0.5 s, and all in turn 4 s"
    );
}

#[test]
fn the_cache_keeps_what_a_reader_will_ask_for() {
    bench(Speed { bytes_per_second: 1_000 * MB, ..DISK }, async |bench| {
        let (log, cache) = (bench.log(Acks::All).await, &bench.store.usage().cache);
        let write = async |megabytes: u64, reader: Option<ReaderId>| {
            for _ in 0..2 * megabytes {
                append(&log, 500_000).unwrap();
                log.flush().await.unwrap();
                reader.inspect(|reader| log.expect_reader(*reader, log.end()));
            }
        };
        let [quick, paused] = [1, 2].map(ReaderId);
        write(20, None).await;
        write(20, Some(quick)).await;
        assert!(cache.get() <= 12 << 20, "{} bytes for a reader that keeps up", cache.get());

        let paused_at = log.end();
        log.expect_reader(paused, paused_at);
        write(20, Some(quick)).await;
        assert!(log.is_cached(paused_at), "a reader that pauses finds its records");
        write(20, Some(quick)).await;
        assert!(cache.get() <= 32 << 20 && !log.is_cached(paused_at), "it has its limit");

        for _ in 0..15 {
            bench.sleep(1_000).await;
            write(3, Some(quick)).await;
        }
        assert!(cache.get() <= 12 << 20, "{} bytes after that reader has gone", cache.get());
    });
}
