//! A small life of a log, drawn from a seed: appends of several producers, waits, flushes, reads,
//! retention, DeleteRecords and checkpoints, some of them at the same time. Half of the logs belong
//! to a replica that follows now and then (see `replica`).

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use engine::config::LogConfig;
use engine::env::sim::{Node, Random, Sim, SimEnv, Speed};
use engine::env::{Env, Queue};
use engine::ids::{LeaderEpoch, Offset};
use engine::journal::{self};
use engine::log::recovery::cases::Case;
use engine::log::{AppendError, Bounds, Limit, Log, OpenError, Recovered, Shared, WriteBehind};
use engine::store::{IoMode, Routing};
use engine::{Store, StoreError, StoreOptions};

use super::promise::{Broken, Invariant, Kept, Shown, TakingBack, ensure, open};
use crate::model::batches::{Sent, Shape};
use crate::model::transactions::{Part, next_part};

thread_local! {
    /// The cases that recoveries on this thread have met.
    pub static CASES: RefCell<BTreeSet<Case>> = RefCell::default();
}

/// One log on one machine, through all its lives.
pub struct World {
    pub sim: Sim,
    pub node: Node,
    pub config: LogConfig,
    pub bounds: Bounds,
    /// The options of its store, except for the bounds.
    pub store: StoreOptions,
    /// Its journal is closed at once, so a recovery has no reason to flush the volume.
    pub closes_journal: bool,
    /// Steps of the first life: as many as make some tens of write boundaries.
    pub steps: u64,
    /// Bytes of the map of keys.
    pub dedupe_bytes: usize,
    follows: bool,
    pub promise: Shown,
    /// The log of the life that runs, or ran until just now.
    pub log: Rc<RefCell<Option<Log<SimEnv>>>>,
    /// A broken promise that a concurrent task found.
    found: Rc<RefCell<Option<Broken>>>,
}

/// The workload of one process; a handle that its tasks share.
#[derive(Clone)]
pub struct Life {
    pub env: SimEnv,
    pub log: Log<SimEnv>,
    pub promise: Shown,
    pub random: Rc<Random>,
    /// It follows other leaders, too.
    follows: bool,
    pub dedupe_bytes: usize,
    /// Distinct keys of its records; 0: they have none.
    keys: u64,
    found: Rc<RefCell<Option<Broken>>>,
}

impl World {
    pub fn new(seed: u64) -> World {
        let sim = Sim::new(seed);
        let node = sim.node();
        let random = sim.workload(0);
        let config = LogConfig {
            segment_bytes: random.between(2, 12) * 1_000,
            segment_ms: 1 << 40,
            retention_ms: None,
            retention_bytes: random.chance(1, 3).then(|| random.between(1_000, 9_000)),
            flush_messages: [1, 1, 4, 1_000][random.below(4) as usize],
            flush_ms: random.chance(1, 4).then(|| random.between(1, 10)),
            index_interval_bytes: random.between(200, 4_096) as u32,
            ..LogConfig::default()
        };
        let bounds = Bounds {
            checkpoint_bytes: random.between(1_000, 9_000),
            unflushed_bytes_max: random.between(1_000, 9_000),
            direct_read_bytes_min: 1,
            direct_segment_bytes_min: [0, 0, 1_500][seed as usize % 3],
            ..Bounds::default()
        };
        let mut store = StoreOptions::default();
        store.journal = journal::Limits {
            part_bytes: random.between(1, 6) * 4_096,
            batch_bytes_max: random.between(500, 20_000) as usize,
            waiting_bytes_max: 1 << 20,
            linger: Duration::from_micros(random.below(3) * 500),
        };
        store.write_behind = WriteBehind {
            bulk_bytes: random.between(1_000, 12_000),
            gathered_bytes: random.between(1, 20_000),
            delay: Duration::from_micros([300, 3_000, 200_000][random.below(3) as usize]),
        };
        store.io_mode = if random.chance(2, 3) { IoMode::Direct } else { IoMode::Buffered };
        store.cache_bytes = [0, 40_000, 1 << 20][random.below(3) as usize];
        store.journal_bytes = random.below(300_000);
        if random.chance(1, 3) {
            store.routing = Routing::Random(Duration::from_micros(300));
        }
        let closes_journal = random.chance(1, 8);
        // Made when a node is set up, not by its logs.
        let env = node.env();
        let made = node.run(async {
            env.create_dir(Path::new("/data")).await.expect("nothing fails");
            env.sync_dir(Path::new("/")).await.expect("nothing fails");
        });
        made.expect("nobody ends the node");
        World {
            sim,
            node,
            config,
            bounds,
            store,
            closes_journal,
            steps: 16,
            dedupe_bytes: 0,
            follows: random.chance(1, 2),
            promise: Rc::default(),
            log: Rc::default(),
            found: Rc::default(),
        }
    }

    /// A store with direct segments, whose writes are deferred for long. Most batches wait as with acks=1.
    pub fn deferring(seed: u64) -> World {
        let mut world = World::new(seed);
        let StoreOptions { journal, write_behind, io_mode, .. } = &mut world.store;
        *journal = journal::Limits { part_bytes: journal.part_bytes, ..Default::default() };
        *write_behind = WriteBehind { bulk_bytes: write_behind.bulk_bytes, ..Default::default() };
        *io_mode = IoMode::Direct;
        (world.store.routing, world.closes_journal) = (Routing::Measured, false);
        world.config.segment_bytes *= 3;
        world.config.flush_messages = [1, 1_000][seed as usize % 2];
        world
    }

    /// The same for a replica that takes batches back.
    pub fn deferring_replica(seed: u64) -> World {
        World { follows: true, ..World::deferring(seed) }
    }

    /// A log that changes between the journal and its segments every few batches, on a disk whose writes queue.
    pub fn rerouting(seed: u64) -> World {
        let mut world = World::deferring(seed);
        let random = world.sim.workload(9_000);
        world.store.routing =
            Routing::Random(Duration::from_micros([0, 200, 2_000][random.below(3) as usize]));
        world.store.write_behind.bulk_bytes = 50_000;
        let (latency, per_request) = (Duration::from_micros(random.below(500)), Duration::ZERO);
        let speed = Speed { bytes_per_second: random.between(2, 50) << 20, latency, per_request };
        world.node.disk().set_speed(Some(speed));
        world
    }

    /// A replica whose truncations remove several segments.
    pub fn truncating(seed: u64) -> World {
        let world = World::new(seed);
        let config = LogConfig { segment_bytes: 1_500, retention_bytes: None, ..world.config };
        World { config, follows: true, steps: 10, ..world }
    }

    /// A log that is compacted: in small segments, with a small map, again and again.
    pub fn compacting(seed: u64) -> World {
        let mut world = World::new(seed);
        let random = world.sim.workload(6_000);
        world.config = LogConfig {
            compacts: true,
            deletes: random.chance(1, 3),
            segment_bytes: random.between(400, 3_000),
            delete_retention_ms: [0, 0, random.below(20), 1 << 40][random.below(4) as usize],
            min_dirty_ppm: [0, 0, 300_000][random.below(3) as usize],
            index_interval_bytes: random.between(50, 300) as u32,
            ..world.config
        };
        world.steps = 24;
        world.dedupe_bytes = random.between(3, 20) as usize * 24;
        let old = world.config.delete_retention_ms;
        world.promise.borrow_mut().delete_retention_ms = old;
        world
    }

    /// The same, where most copies are too long for one segment.
    pub fn splitting(seed: u64) -> World {
        let mut world = World::compacting(seed);
        world.bounds.rewritten_bytes_max = 100 + seed % 4 * 150;
        world
    }

    /// The shared state for the logs of a new process, after its start-up work.
    pub async fn shared(&self, env: &SimEnv) -> Result<Shared<SimEnv>, OpenError> {
        let mut options = self.store.clone();
        // The promises of an earlier life went with its process.
        (options.bounds, options.volume) = (self.bounds, Default::default());
        match Store::open_with(env, "/data", options).await {
            Ok(store) => {
                if self.closes_journal {
                    store.shared().journal().expect("it has started").close().await?;
                }
                Ok(store.shared().clone())
            }
            Err(StoreError::Io { source, .. }) => Err(source.into()),
            Err(error) => Err(std::io::Error::other(error).into()),
        }
    }

    /// Opens the log in a new process.
    pub async fn open(&self, env: &SimEnv) -> Result<(Log<SimEnv>, Recovered), OpenError> {
        let (log, recovered) = open(env, &self.config, &self.shared(env).await?).await?;
        CASES.with_borrow_mut(|cases| cases.extend(recovered.case));
        Ok((log, recovered))
    }

    pub fn life(&self, env: &SimEnv, log: Log<SimEnv>, stream: u64) -> Life {
        *self.log.borrow_mut() = Some(log.clone());
        let random = Rc::new(self.sim.workload(stream));
        let (promise, found) = (self.promise.clone(), self.found.clone());
        Life {
            env: env.clone(),
            log,
            promise,
            random,
            follows: self.follows,
            dedupe_bytes: self.dedupe_bytes,
            keys: if self.config.compacts { 8 } else { 0 },
            found,
        }
    }

    /// Runs the first life as far as it gets. Returns whether it finished.
    pub fn live(&self, steps: u64) -> Kept<bool> {
        let env = self.node.env();
        let ended = self.node.run(async {
            let (log, _) = self.open(&env).await.expect("nothing fails");
            let life = self.life(&env, log, 1);
            for _ in 0..steps {
                life.step().await?;
            }
            Ok(())
        });
        self.note_durable();
        if let Some(broken) = self.found.borrow_mut().take() {
            return Err(broken);
        }
        ended.transpose().map(|ended| ended.is_some())
    }

    /// Writes down what the log reports as durable at this moment.
    pub fn note_durable(&self) {
        if let Some(log) = &*self.log.borrow() {
            self.promise.borrow_mut().on_durable(log);
        }
    }
}

impl Life {
    pub async fn step(&self) -> Kept {
        if self.keys > 0 && self.random.chance(1, 3) {
            return self.step_of_compaction().await;
        }
        match self.random.below(if self.follows { 22 } else { 16 }) {
            // A truncation's result is unknown until it has finished.
            0..7 | 16..19 if self.promise.borrow().taking_back.is_some() => {
                self.pause(500).await;
            }
            0..7 => self.append()?,
            16..19 => self.append_replicated()?,
            19..22 if self.promise.borrow().taking_back.is_none() => {
                let (life, all) = (self.clone(), self.random.chance(1, 6));
                // Nothing yet, but no other one begins and nothing is appended.
                self.promise.borrow_mut().taking_back = Some(TakingBack::From(u64::MAX));
                self.beside(async move {
                    if all { life.restart().await } else { life.truncate().await }
                })
                .await?;
            }
            7..9 => {
                let (end, written) = (self.log.end(), self.log.written());
                if self.random.chance(1, 2) {
                    self.log.write_soon();
                }
                let _ = written.reach(end.value()).await;
            }
            9 => drop(self.log.flush().await),
            10 => self.read().await?,
            11 => {
                let life = self.clone();
                self.beside(async move { life.read().await }).await?;
            }
            12 => {
                let life = self.clone();
                self.beside(async move { life.delete().await }).await?;
            }
            13 => {
                let life = self.clone();
                self.beside(async move { life.maintain().await }).await?;
            }
            14 => self.promise.borrow_mut().epoch += 1,
            _ => {
                // The longest pauses let the journal's parts age, and the cache go idle.
                let micros = self.random.below(2_000);
                self.pause(if micros < 200 { micros * 350_000 } else { micros }).await;
            }
        }
        Ok(())
    }

    /// Waits for a task, or lets it run beside what comes next.
    pub async fn beside(&self, task: impl Future<Output = Kept> + 'static) -> Kept {
        if self.random.chance(1, 2) {
            return task.await;
        }
        let found = self.found.clone();
        self.env.spawn(Queue::Background, async move {
            if let Err(broken) = task.await {
                *found.borrow_mut() = Some(broken);
            }
        });
        Ok(())
    }

    pub fn batch(&self) -> Sent {
        let random = &self.random;
        let small = self.keys > 0;
        // Two with and two without transactions.
        let id = random.chance(3, 4).then(|| random.below(4) as i64 + 1);
        let part = id.map(|id| next_part(&self.promise.borrow().batches, id, random));
        let part = part.unwrap_or_default();
        let id = id.filter(|_| !matches!(part, Part::End { .. }));
        let producer = id.map(|id| (id, self.promise.borrow().next_sequence(id)));
        let bytes = match random.below(8) {
            0 if small => random.between(300, 2_000),
            1..4 if small => random.between(50, 400),
            0 => random.between(3_000, 9_000),
            1..4 => random.between(300, 2_000),
            _ => random.below(200),
        };
        let shape = Shape {
            records: random.between(1, 3) as u32,
            bytes: bytes as usize,
            zeros: random.chance(1, 6),
            producer,
            time: self.env.wall().0,
            keys: self.keys,
            part,
        };
        Sent::new(shape, random)
    }

    /// Appends a few batches. Stops when the log refuses one.
    pub fn append(&self) -> Kept {
        for _ in 0..self.random.between(1, 3) {
            match self.append_one()? {
                Ok(()) => {}
                Err(_) => break,
            }
        }
        Ok(())
    }

    pub fn append_one(&self) -> Kept<Result<(), AppendError>> {
        let sent = self.batch();
        let (end, epoch) = (self.promise.borrow().end(), self.promise.borrow().epoch);
        // The process may end before there is an answer.
        self.promise.borrow_mut().on_append(&sent);
        let appended = match self.log.append(&sent.checked(), LeaderEpoch(epoch)) {
            Ok(appended) => appended,
            Err(error @ AppendError::Producer(_)) => {
                let how = error.to_string();
                return Err(Broken { invariant: Invariant::RetriesAreRecognised, how });
            }
            Err(error) => {
                self.promise.borrow_mut().on_refused(end);
                return Ok(Err(error));
            }
        };
        let next = !appended.duplicate && appended.base.value() == end;
        ensure(next, Invariant::LogIsAPrefix, || format!("{appended:?}, the log ended at {end}"))?;
        Ok(Ok(()))
    }

    /// Reads below the watermark, from anywhere.
    async fn read(&self) -> Kept {
        let (start, watermark) = (self.log.start(), self.log.durable().value());
        let from = Offset::new(self.random.between(start.value(), watermark.max(start.value())));
        let bytes_max = self.random.between(1, 20_000) as usize;
        let limit = Limit { bytes_max, bound: Offset::new(watermark), at_least_one: true };
        let bytes: Vec<u8> = match self.log.read(from, limit).await {
            Ok(chunk) => chunk.slices.iter().flat_map(|slice| slice.to_vec()).collect(),
            // Deleted or truncated meanwhile.
            Err(_) if from < self.log.start() || from > self.log.end() => return Ok(()),
            Err(error) => {
                let how = format!("reading from {from}: {error}");
                return Err(Broken { invariant: Invariant::LogIsAPrefix, how });
            }
        };
        let next = chunk_end(&bytes).unwrap_or(from.value());
        self.promise.borrow().check_range(from.value(), next, &bytes, self.env.wall().0)
    }

    async fn delete(&self) -> Kept {
        let (start, watermark) = (self.log.start().value(), self.log.durable().value());
        let to = self.random.between(start, watermark.max(start));
        self.ask_to_delete(to);
        let deleted = self.log.delete_before(Offset::new(to), Offset::new(watermark.max(to))).await;
        if let Ok(start) = deleted {
            let mut promise = self.promise.borrow_mut();
            promise.deleted = promise.deleted.max(start.value());
        }
        Ok(())
    }

    pub async fn maintain(&self) -> Kept {
        let watermark = self.log.durable().value();
        if self.log.config().retention_bytes.is_some() {
            self.ask_to_delete(watermark);
        }
        // Retention makes no promise to check here.
        let _ = self.log.retain(Offset::new(watermark)).await;
        let _ = self.log.maintain().await;
        self.log.rest();
        Ok(())
    }

    fn ask_to_delete(&self, to: u64) {
        let mut promise = self.promise.borrow_mut();
        promise.delete_asked = promise.delete_asked.max(to);
    }
}

/// Where the last of whole batches ends.
pub fn chunk_end(bytes: &[u8]) -> Option<u64> {
    let last = engine::batch::batches(bytes).map_while(Result::ok).last();
    last.map(|batch| batch.next_offset().value())
}
