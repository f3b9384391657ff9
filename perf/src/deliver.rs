//! Consumers that follow a topic under load. They record when each batch arrives, and compare the
//! received batches with the sent ones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use wire::fetch::{FetchRequest, FetchResponse};
use wire::{ErrorCode, fetch};

use crate::connection::{Client, connect};
use crate::error::{PerfError, accepted};
use crate::latency::Latencies;
use crate::load::{self, Clock, Run};
use crate::machine::ThreadLoad;
use crate::stall::StallTimer;
use crate::template::{Mark, marks};
use crate::topic::{self, Route, Topic};

/// How long a fetch waits for something to come.
const WAIT_MS: i32 = 100;
/// Most bytes in one response, in total and per partition.
const ANSWER_BYTES: i32 = 4 << 20;
/// After the last batch was sent: how long nothing may arrive before the rest counts as lost.
const PATIENCE: Duration = Duration::from_secs(5);

/// The consumers' results.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Delivered {
    /// From when a batch was due to be sent until it had been received, for batches that were due
    /// in the measured time.
    pub latencies: Latencies,
    /// Batches of this run that arrived.
    pub batches: u64,
    /// How often each of them should arrive.
    pub subscriptions: u64,
    /// Those that came after a later one of their connection and partition, or twice.
    pub disordered: u64,
    /// The share of a core that the busiest consumer has used, from 0 to 1.
    pub busiest: f64,
}

impl Delivered {
    fn new() -> Delivered {
        Delivered {
            latencies: Latencies::new(),
            batches: 0,
            subscriptions: 1,
            disordered: 0,
            busiest: 0.0,
        }
    }

    /// Adds the results of other consumers.
    pub fn merge(&mut self, other: &Delivered) {
        self.latencies.merge(&other.latencies);
        self.batches += other.batches;
        self.disordered += other.disordered;
        self.busiest = self.busiest.max(other.busiest);
    }
}

/// Consumers at work.
pub struct Following {
    threads: Vec<JoinHandle<Result<Delivered, PerfError>>>,
    progress: Arc<Progress>,
    subscriptions: u64,
}

/// The state that the consumers share.
struct Progress {
    /// Batches that should arrive; `u64::MAX` as long as that is not known.
    expected: AtomicU64,
    arrived: AtomicU64,
}

/// The consumers of each topic.
#[derive(Clone, Copy)]
pub struct Readers {
    /// How often each batch is read.
    pub subscriptions: usize,
    /// The consumers that share the partitions in each subscription.
    pub consumers: usize,
    /// Whether they read only up to the first open transaction.
    pub read_committed: bool,
}

/// Consumers that have connected.
pub struct Consumers {
    all: Vec<Consumer>,
    subscriptions: u64,
}

/// Connects each consumer to the leaders of its partitions. `from` has the first offsets by topic and partition.
pub fn prepare(
    topics: &[Topic],
    from: &[Vec<i64>],
    run: &Run,
    readers: Readers,
) -> Result<Consumers, PerfError> {
    let warm = run.warm_up.as_nanos() as u64;
    let window = warm..warm + run.time.as_nanos() as u64;
    let mut all = Vec::new();
    for (topic, from) in topics.iter().zip(from) {
        for route in (0..readers.subscriptions).flat_map(|_| assign(topic, readers.consumers)) {
            let consumer = Consumer::new(topic, route, from, load::clock(), window.clone())?;
            all.push(Consumer { isolation_level: readers.read_committed.into(), ..consumer });
        }
    }
    Ok(Consumers { all, subscriptions: readers.subscriptions as u64 })
}

/// Deals the partitions to so many `consumers`, and returns their connections. Those beyond the partitions get none.
fn assign(topic: &Topic, consumers: usize) -> Vec<Route> {
    let mut routes = Vec::new();
    for Route { leader, partitions } in topic.routes(topic.leader_count()) {
        let mut shares = BTreeMap::<usize, Vec<i32>>::new();
        partitions
            .into_iter()
            .for_each(|it| shares.entry(it as usize % consumers).or_default().push(it));
        routes.extend(
            shares.into_values().map(|partitions| Route { leader: leader.clone(), partitions }),
        );
    }
    routes
}

impl Consumers {
    /// Starts them.
    pub fn follow(self, clock: Clock) -> Following {
        let (expected, arrived) = (AtomicU64::new(u64::MAX), AtomicU64::new(0));
        let progress = Arc::new(Progress { expected, arrived });
        let start = |consumer| {
            let progress = progress.clone();
            std::thread::spawn(move || Consumer { clock, ..consumer }.follow(&progress))
        };
        let threads = self.all.into_iter().map(start).collect();
        Following { threads, progress, subscriptions: self.subscriptions }
    }
}

/// The marks of all batches that a topic has, from `from` to its ends.
pub fn read_all(topic: &Topic, from: &[i64]) -> Result<Vec<Mark>, PerfError> {
    let ends = topic::ends(topic)?;
    let mut marks = Vec::new();
    for route in topic.routes(topic.leader_count()) {
        let mut consumer = Consumer::new(topic, route, from, load::clock(), 0..0)?;
        let mut arrivals = Vec::new();
        while consumer.next.iter().any(|(&partition, &next)| next < ends[partition as usize]) {
            consumer.fetch(&mut arrivals)?;
            marks.extend(arrivals.drain(..).map(|(_, (_, mark))| mark));
        }
    }
    Ok(marks)
}

impl Following {
    /// Waits until all `stored` batches have arrived, or nothing comes any more.
    pub fn finish(self, stored: u64) -> Result<Delivered, PerfError> {
        self.progress.expected.store(stored * self.subscriptions, Ordering::Release);
        let mut all = Delivered { subscriptions: self.subscriptions, ..Delivered::new() };
        for thread in self.threads {
            all.merge(&thread.join().expect("no consumer panics")?);
        }
        Ok(all)
    }
}

/// One consumer.
struct Consumer {
    client: Client,
    version: i16,
    isolation_level: i8,
    topic: Topic,
    route: Route,
    next: BTreeMap<i32, i64>,
    /// Index in `next` of the partition that a fetch names first.
    first: usize,
    clock: Clock,
    window: std::ops::Range<u64>,
    /// Last sequence of each partition and connection.
    last: BTreeMap<(i32, u32), u64>,
    delivered: Delivered,
}

impl Consumer {
    fn new(
        topic: &Topic,
        route: Route,
        from: &[i64],
        clock: Clock,
        window: std::ops::Range<u64>,
    ) -> Result<Consumer, PerfError> {
        let client = connect(&route.leader)?;
        Ok(Consumer {
            version: topic.version_of::<FetchRequest<'_>>(&client, 12)?,
            client,
            isolation_level: 0,
            topic: topic.clone(),
            next: route.partitions.iter().map(|&p| (p, from[p as usize])).collect(),
            first: 0,
            route,
            clock,
            window,
            last: BTreeMap::new(),
            delivered: Delivered::new(),
        })
    }

    fn follow(mut self, progress: &Progress) -> Result<Delivered, PerfError> {
        let (mut timer, mut looked) = (StallTimer::new(PATIENCE), Instant::now());
        let thread = ThreadLoad::watch();
        let mut arrivals = Vec::new();
        loop {
            let arrived = progress.arrived.load(Ordering::Acquire);
            let expected = progress.expected.load(Ordering::Acquire);
            let is_sending = expected == u64::MAX;
            if arrived >= expected || !is_sending && timer.has_expired(arrived, looked.elapsed()) {
                return Ok(Delivered { busiest: thread.share(), ..self.delivered });
            }
            looked = Instant::now();
            let before = self.delivered.batches;
            self.fetch(&mut arrivals)?;
            for (partition, mark) in arrivals.drain(..) {
                self.arrived(partition, mark);
            }
            progress.arrived.fetch_add(self.delivered.batches - before, Ordering::AcqRel);
        }
    }

    fn fetch(&mut self, arrivals: &mut Vec<(i32, (u64, Mark))>) -> Result<(), PerfError> {
        let partition = |(&partition, &fetch_offset): (&i32, &i64)| fetch::RequestPartition {
            partition,
            fetch_offset,
            partition_max_bytes: ANSWER_BYTES,
            ..Default::default()
        };
        // Brokers fill a response in request order, which would starve the last partitions.
        self.first = (self.first + 1) % self.next.len();
        let rotated = self.next.iter().cycle().skip(self.first).take(self.next.len());
        let partitions = rotated.map(partition).collect();
        let (topic, topic_id) = (self.topic.name.as_str(), self.topic.id);
        let topics = vec![fetch::RequestTopic { topic, topic_id, partitions }].into();
        let (min_bytes, max_bytes) = (1, ANSWER_BYTES);
        let request = FetchRequest {
            max_wait_ms: WAIT_MS,
            isolation_level: self.isolation_level,
            min_bytes,
            max_bytes,
            topics,
            ..Default::default()
        };
        let response: FetchResponse<'_> = self.client.call_in(&request, self.version)?;
        let now = self.clock.now();
        accepted("fetching", response.error_code)?;
        let mut scratch = Vec::new();
        for topic in &response.topics {
            for partition in &topic.partitions {
                if partition.error_code != ErrorCode::None {
                    accepted(format!("fetching from {:?}", self.route), partition.error_code)?;
                }
                let number = partition.partition_index;
                let bytes = partition.records.map_or(&[][..], |records| records.bytes());
                for (header, mark) in marks(bytes, &mut scratch) {
                    self.next.insert(number, header.next_offset().to_wire());
                    arrivals.extend(mark.map(|mark| (number, (now, mark))));
                }
            }
        }
        Ok(())
    }

    fn arrived(&mut self, partition: i32, (now, mark): (u64, Mark)) {
        self.delivered.batches += 1;
        let last = self.last.insert((partition, mark.connection), mark.sequence);
        if last.is_some_and(|last| last >= mark.sequence) {
            self.delivered.disordered += 1;
        }
        if self.window.contains(&mark.due) {
            self.delivered.latencies.record(now.saturating_sub(mark.due));
        }
    }
}

#[test]
fn each_partition_has_one_consumer_of_a_subscription() {
    let leaders = ["a", "b", "a", "b", "a"].map(String::from).into();
    let topic = Topic { name: "t".into(), id: engine::ids::TopicId::ZERO, leaders };
    let shares =
        |consumers| Vec::from_iter(assign(&topic, consumers).into_iter().map(|it| it.partitions));
    assert_eq!(shares(1), [vec![0, 2, 4], vec![1, 3]]);
    assert_eq!(shares(4), [vec![0, 4], vec![2], vec![1], vec![3]]);
    assert_eq!(shares(9).len(), 5);
}
