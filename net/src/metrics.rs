//! A broker's metrics. Each shard counts on its own, without a lock. The thread that
//! serves a scrape sums the counters, and asks each shard for a [`survey`].
//!
//! Requests are timed as Kafka's `RequestMetrics` times them, by API and stage ([`Stage`]).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use coordinator::cluster::quota::Kind;
use coordinator::image::Image;
use engine::Store;
use engine::env::Env;
use engine::histogram::{Counted, Histogram, raise};
use engine::ids::BrokerId;
use engine::store::{Figure, Usage};
use replication::Acks;
use wire::ErrorCode;
use wire::apis::APIS;

use crate::limits::hits::Hits;
use crate::top::Cause;

pub mod health;
pub mod links;
pub(crate) mod scaling;
pub mod survey;

/// The commit that the program was built from, once it has said so.
pub static COMMIT: OnceLock<&str> = OnceLock::new();

/// A part of the time that a request takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// From its last byte until this broker has done its own part: a Produce is appended, a Fetch is
    /// taken in, any other request comes up for its turn (Kafka: `RequestQueueTimeMs` and
    /// `LocalTimeMs`).
    Local,
    /// From there until there is a response: a Produce is as durable as its acks ask, a Fetch has
    /// found enough or waited long enough (Kafka: `RemoteTimeMs`).
    Remote,
    /// From there until the system has taken the response (Kafka: `ResponseSendTimeMs`).
    Send,
    /// Before [`Stage::Local`], for a request that takes several reads: from the first to the last.
    Receive,
    /// Part of a Produce's local time, for each batch: validation of checksum and records.
    Check,
    /// Part of a Produce's local time, for each batch: it goes into the cache and the journal's frame.
    Write,
    /// Part of a Fetch's remote time: one read of its partitions that have changed.
    Read,
    /// Part of a Fetch's remote time: one wait for more records.
    Parked,
}

impl Stage {
    /// All, in their order.
    pub const ALL: [Stage; 8] = [
        Stage::Local,
        Stage::Remote,
        Stage::Send,
        Stage::Receive,
        Stage::Check,
        Stage::Write,
        Stage::Read,
        Stage::Parked,
    ];

    /// Its name in labels.
    pub fn name(self) -> &'static str {
        match self {
            Stage::Local => "local",
            Stage::Remote => "remote",
            Stage::Send => "send",
            Stage::Receive => "receive",
            Stage::Check => "check",
            Stage::Write => "write",
            Stage::Read => "read",
            Stage::Parked => "parked",
        }
    }
}

/// The ack classes, as producers name them.
pub const ACKS: [&str; 3] = ["0", "1", "all"];

/// Times of one API, by stage.
type Times = [Histogram; Stage::ALL.len()];

/// One shard's metrics. Only its thread writes them.
#[derive(Debug)]
pub struct ShardMetrics {
    /// By place in [`APIS`].
    requests: Vec<Times>,
    /// Bytes of requests, their length prefixes not counted.
    pub bytes_in: AtomicU64,
    /// Bytes of responses.
    pub bytes_out: AtomicU64,
    /// Connections that are open.
    pub connections: AtomicU64,
    /// Memory that connections hold on the shard, in bytes.
    pub held_bytes: AtomicU64,
    /// Replicas that have left the ISR of a partition that this shard leads.
    pub isr_shrinks: AtomicU64,
    /// Replicas that have joined one.
    pub isr_expands: AtomicU64,
    /// Reads of one partition for a consumer or a follower, with or without batches.
    pub partition_reads: AtomicU64,
    /// Calls and notifications to other shards.
    pub shard_calls: AtomicU64,
    /// The records of share groups.
    pub share: ShareMetrics,
    /// Bytes of Produce requests, in the order of [`ACKS`].
    pub produced_bytes: [AtomicU64; 3],
    /// Bytes of the batches sent to consumers.
    pub fetched_bytes: AtomicU64,
    /// The work of quotas and of replication throttles.
    pub throttles: Throttles,
    produced: [Histogram; 3],
    /// Responses by API and by their first error.
    errors: Mutex<BTreeMap<(i16, ErrorCode), u64>>,
    /// Writes of the journals: one for each log directory.
    journals: Mutex<Vec<Arc<Histogram>>>,
    /// The figures of the stores, likewise.
    stores: Mutex<Vec<Arc<Usage>>>,
    /// The followers and disks that it finds late, each with its percentage of the time.
    late: Mutex<Vec<(Cause, u8)>>,
}

/// How much one shard has slowed clients and replicas down.
#[derive(Debug, Default)]
pub struct Throttles {
    /// Responses that have asked a client to pause, in the order of [`Throttles::KINDS`].
    pub pauses: [AtomicU64; 4],
    /// The sum of those pauses in microseconds, likewise.
    pub pause_micros: [AtomicU64; 4],
    /// The time for which requests of clients that did not pause were held back, in microseconds.
    pub held_micros: AtomicU64,
    /// Bytes sent to throttled replicas.
    pub replica_bytes: AtomicU64,
}

impl Throttles {
    /// The kinds of quotas.
    pub const KINDS: [Kind; 4] =
        [Kind::Produce, Kind::Fetch, Kind::RequestPercentage, Kind::ControllerMutations];

    pub(crate) fn on_pause(&self, kind: Kind, pause: Duration) {
        raise(&self.pauses[kind as usize], 1);
        raise(&self.pause_micros[kind as usize], pause.as_micros() as u64);
    }
}

/// How many records of share groups have had each fate on one shard.
#[derive(Debug, Default)]
pub struct ShareMetrics {
    /// Deliveries, repeated ones included.
    pub delivered: AtomicU64,
    /// Deliveries after the first.
    pub redelivered: AtomicU64,
    /// Accepted records.
    pub accepted: AtomicU64,
    /// Records that were released, or whose member has disconnected.
    pub released: AtomicU64,
    /// Rejected records.
    pub rejected: AtomicU64,
    /// Records whose lock has expired.
    pub expired: AtomicU64,
    /// Records that have used up their deliveries.
    pub undeliverable: AtomicU64,
    /// Committed dead letters.
    pub dead_letters: AtomicU64,
}

impl Default for ShardMetrics {
    fn default() -> ShardMetrics {
        ShardMetrics {
            requests: APIS.iter().map(|_| Times::default()).collect(),
            bytes_in: AtomicU64::new(0),
            bytes_out: AtomicU64::new(0),
            connections: AtomicU64::new(0),
            held_bytes: AtomicU64::new(0),
            isr_shrinks: AtomicU64::new(0),
            isr_expands: AtomicU64::new(0),
            partition_reads: AtomicU64::new(0),
            shard_calls: AtomicU64::new(0),
            share: ShareMetrics::default(),
            produced_bytes: Default::default(),
            fetched_bytes: AtomicU64::new(0),
            throttles: Throttles::default(),
            produced: Default::default(),
            errors: Mutex::default(),
            journals: Mutex::default(),
            stores: Mutex::default(),
            late: Mutex::default(),
        }
    }
}

impl ShardMetrics {
    /// Records the duration of a request stage of this API.
    #[inline]
    pub fn took(&self, api: i16, stage: Stage, micros: u64) {
        // APIs between nodes are not counted.
        if let Some(at) = wire::apis::position(api) {
            self.requests[at][stage as usize].note_micros(micros);
        }
    }

    /// Counts a Produce of so many bytes that is as durable as its acks ask, or has timed out.
    pub fn produced(&self, acks: Acks, bytes: usize, time: Duration) {
        self.produced[acks as usize].note(time);
        raise(&self.produced_bytes[acks as usize], bytes as u64);
    }

    /// Counts a response that has an error.
    pub fn failed(&self, api: i16, error: ErrorCode) {
        *self
            .errors
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry((api, error))
            .or_default() += 1;
    }

    /// Counts a change in the size of an ISR.
    pub fn isr_changed(&self, before: usize, after: usize) {
        raise(&self.isr_shrinks, before.saturating_sub(after) as u64);
        raise(&self.isr_expands, after.saturating_sub(before) as u64);
    }

    /// Counts the bytes of a received request.
    pub fn received(&self, bytes: usize) {
        raise(&self.bytes_in, bytes as u64);
    }

    /// Counts the bytes of a sent response.
    pub fn sent(&self, bytes: usize) {
        raise(&self.bytes_out, bytes as u64);
    }

    /// Sets the shard's current number of connections, and the bytes that they hold.
    pub fn has(&self, connections: usize, held_bytes: usize) {
        self.connections.store(connections as u64, Ordering::Relaxed);
        self.held_bytes.store(held_bytes as u64, Ordering::Relaxed);
    }

    /// Sets the followers and disks that the shard finds late.
    pub(crate) fn finds_late(&self, percents: Vec<(Cause, u8)>) {
        *self.late.lock().unwrap_or_else(PoisonError::into_inner) = percents;
    }

    /// The figures of a store that has started are counted here.
    pub(crate) fn add_store<E: Env>(&self, store: &Store<E>) {
        store.shared().journal().inspect(|journal| self.writes(journal.writes()));
        self.stores.lock().unwrap_or_else(PoisonError::into_inner).push(store.usage().clone());
    }

    /// The writes of a journal are counted here.
    pub fn writes(&self, journal: Arc<Histogram>) {
        self.journals.lock().unwrap_or_else(PoisonError::into_inner).push(journal);
    }
}

/// The metrics of all shards of a broker, and their metadata image.
#[derive(Debug)]
pub struct Metrics {
    /// By shard.
    pub shards: Vec<ShardMetrics>,
    /// The limits that have acted.
    pub limits: Hits,
    /// The state of its links to other clusters.
    pub links: links::Links,
    /// The troubles that it is healing.
    pub health: health::Health,
    /// The use of its shards.
    pub scaling: scaling::Scaling,
    image: Mutex<Arc<Image>>,
}

impl Metrics {
    /// For so many shards.
    pub fn new(shards: usize) -> Metrics {
        let scaling = scaling::Scaling::new(shards);
        let shards = (0..shards).map(|_| ShardMetrics::default()).collect();
        let (limits, links, health) = Default::default();
        Metrics {
            shards,
            limits,
            links,
            health,
            scaling,
            image: Mutex::new(Arc::new(Image::empty())),
        }
    }

    /// The bytes of all Produce requests, and of all batches sent to consumers.
    pub fn client_bytes(&self) -> [u64; 2] {
        let produced = (0..ACKS.len()).map(|at| self.sum(|shard| &shard.produced_bytes[at])).sum();
        [produced, self.sum(|shard| &shard.fetched_bytes)]
    }

    /// Records shard 0's current image.
    pub fn sees(&self, image: Arc<Image>) {
        *self.image.lock().unwrap_or_else(PoisonError::into_inner) = image;
    }

    /// Shard 0's current image.
    pub fn image(&self) -> Arc<Image> {
        self.image.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The time from a Produce's last byte until its response is ready, in the order of [`ACKS`].
    pub fn produced(&self) -> [Counted; 3] {
        std::array::from_fn(|at| {
            let mut counted = Counted::default();
            self.shards.iter().for_each(|shard| shard.produced[at].add_to(&mut counted));
            counted
        })
    }

    /// The number of responses with an error, by the name of their API and by their first error.
    pub fn errors(&self) -> BTreeMap<(&'static str, ErrorCode), u64> {
        let mut all = BTreeMap::new();
        for shard in &self.shards {
            let errors = shard.errors.lock().unwrap_or_else(PoisonError::into_inner).clone();
            for ((key, error), count) in errors {
                if let Ok(at) = APIS.binary_search_by_key(&key, |api| api.key) {
                    *all.entry((APIS[at].name, error)).or_default() += count;
                }
            }
        }
        all
    }

    /// The percentage of the last half minute in which each in-sync follower has kept some batch waiting for 100 ms or more.
    /// It has only those that have done so again and again.
    pub fn late_followers(&self) -> BTreeMap<BrokerId, u8> {
        self.late(|cause| if let Cause::Follower(id) = cause { Some(id) } else { None })
    }

    /// That percentage for the log directories that have kept producers waiting, by their index.
    pub fn late_dirs(&self) -> BTreeMap<usize, u8> {
        self.late(|cause| if let Cause::Disk(at) = cause { Some(at.into()) } else { None })
    }

    /// The highest percentage of any shard.
    fn late<K: Ord>(&self, key_of: impl Fn(Cause) -> Option<K>) -> BTreeMap<K, u8> {
        let mut all = BTreeMap::new();
        for shard in &self.shards {
            for &(cause, percent) in &*shard.late.lock().unwrap_or_else(PoisonError::into_inner) {
                if let Some(highest) = key_of(cause).map(|key| all.entry(key).or_insert(0)) {
                    *highest = percent.max(*highest);
                }
            }
        }
        all
    }

    /// One counter, over all shards.
    pub fn sum(&self, of: impl Fn(&ShardMetrics) -> &AtomicU64) -> u64 {
        self.shards.iter().map(|shard| of(shard).load(Ordering::Relaxed)).sum()
    }

    /// Times by API and stage, of APIs that were asked for at all.
    pub fn requests(&self) -> BTreeMap<(&'static str, Stage), Counted> {
        let mut all = BTreeMap::new();
        for (at, api) in APIS.iter().enumerate() {
            for stage in Stage::ALL {
                let mut counted = Counted::default();
                self.shards
                    .iter()
                    .for_each(|shard| shard.requests[at][stage as usize].add_to(&mut counted));
                if counted.count() > 0 {
                    all.insert((api.name, stage), counted);
                }
            }
        }
        all
    }

    /// The sum of one figure over all stores.
    pub fn stores(&self, figure: impl Fn(&Usage) -> &Figure) -> u64 {
        let of_shard = |shard: &ShardMetrics| {
            let stores = shard.stores.lock().unwrap_or_else(PoisonError::into_inner);
            stores.iter().map(|usage| figure(usage).get()).sum::<u64>()
        };
        self.shards.iter().map(of_shard).sum()
    }

    /// The times of the writes of all journals.
    pub fn journal(&self) -> Counted {
        let mut counted = Counted::default();
        for shard in &self.shards {
            let journals = shard.journals.lock().unwrap_or_else(PoisonError::into_inner);
            journals.iter().for_each(|journal| journal.add_to(&mut counted));
        }
        counted
    }
}
