//! The state of links that a broker's shards share with each other and with its other threads: the progress of mirror
//! partitions, the throttles, and the reports of the threads that copy settings and offsets.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use engine::ids::{LeaderEpoch, TopicPartition};
use engine::time::Instant;

/// A mirror partition that this broker leads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Its high watermark.
    pub end: i64,
    /// The source's log start and high watermark, as last heard.
    pub source: Option<(i64, i64)>,
    /// When that was, in ms since 1970.
    pub heard_ms: i64,
    /// See [`replication::mirror::Copier::synced`].
    pub synced_ms: i64,
    /// The offsets per second by which the lag has lately shrunk.
    pub gain: i64,
    /// The transactions that are open in its log.
    pub open_transactions: i32,
    /// Why it does not copy.
    pub problem: Option<Arc<str>>,
}

impl Progress {
    /// The offsets that the source has and the mirror lacks, if the source has told its end.
    pub fn lag(&self) -> Option<i64> {
        self.source.map(|(start, end)| end.saturating_sub(self.end.max(start)).max(0))
    }
}

/// The last round of the thread that serves a link.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Its failures.
    pub problems: Vec<String>,
    /// The topics with records that stay behind at the source, each with the reason.
    pub blocked: BTreeMap<String, String>,
    /// The topics in promotion, each with what it waits for.
    pub promoting: BTreeMap<String, String>,
    /// The matching groups.
    pub groups: BTreeMap<String, GroupReport>,
}

/// The copy of one group's offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupReport {
    /// See [`wire::links::DescribedGroup::state`].
    pub state: &'static str,
    /// The offsets by which the copy is behind.
    pub behind: i64,
    /// The reason for that state.
    pub reason: String,
}

/// The bytes that a link has copied to this broker.
#[derive(Clone, Copy, Debug, Default)]
struct Traffic {
    bytes: u64,
    /// The bytes that its throttle has not allowed yet, and since when.
    debt: Option<(f64, Instant)>,
}

/// The rounds of one link's thread, by the times at which they began.
#[derive(Clone, Copy, Debug, Default)]
struct Rounds {
    latest: Option<std::time::Instant>,
    /// The one that its report is of.
    reported: Option<std::time::Instant>,
    /// A client waits for another.
    is_wanted: bool,
}

/// The shared state of all links.
#[derive(Debug, Default)]
pub struct Links {
    progress: Mutex<BTreeMap<TopicPartition, Progress>>,
    /// The partitions whose progress waits for their next shard, each with the leader epoch in which it holds.
    moving: Mutex<BTreeMap<TopicPartition, LeaderEpoch>>,
    traffic: Mutex<BTreeMap<String, Traffic>>,
    reports: Mutex<BTreeMap<String, Report>>,
    rounds: Mutex<BTreeMap<String, Rounds>>,
    /// The number of images with links that shard 0 has taken, and of wishes for a round.
    images: Mutex<u64>,
    has_image: Condvar,
}

/// These locks guard single insertions and removals, which no panic can leave half done.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Links {
    /// The mirror partitions that this broker leads. Shards wait while this is held.
    pub fn progress(&self) -> MutexGuard<'_, BTreeMap<TopicPartition, Progress>> {
        lock(&self.progress)
    }

    /// Keeps the progress of a partition that no shard copies while it moves.
    pub(crate) fn on_leaving(&self, id: TopicPartition, epoch: LeaderEpoch) {
        lock(&self.moving).insert(id, epoch);
    }

    /// That progress, if it still holds.
    pub(crate) fn on_arrival(&self, id: TopicPartition, epoch: LeaderEpoch) -> Option<Progress> {
        let left_in = lock(&self.moving).remove(&id)?;
        self.progress().get(&id).filter(|_| left_in == epoch).cloned()
    }

    /// Drops it for the partitions that will not arrive.
    pub(crate) fn forget_moving(&self, is_over: impl Fn(TopicPartition, LeaderEpoch) -> bool) {
        let (mut progress, mut moving) = (self.progress(), lock(&self.moving));
        for (id, _) in moving.extract_if(.., |id, epoch| is_over(*id, *epoch)) {
            progress.remove(&id);
        }
    }

    /// The reports by link. There are none unless this broker serves the links.
    pub fn reports(&self) -> MutexGuard<'_, BTreeMap<String, Report>> {
        lock(&self.reports)
    }

    /// Whether a link's report is of a round that began within `age_max`. If not, its thread begins one.
    pub(crate) fn is_recent(&self, link: &str, age_max: Duration) -> bool {
        let is_recent =
            |begun: Option<std::time::Instant>| begun.is_some_and(|at| at.elapsed() <= age_max);
        let mut all = lock(&self.rounds);
        let Some(rounds) = all.get_mut(link) else { return false };
        if !is_recent(rounds.latest) {
            rounds.is_wanted = true;
            self.on_image();
        }
        is_recent(rounds.reported)
    }

    /// Whether a link's thread begins a round now: because one `is_due`, or a client waits for one.
    pub fn begin_round(&self, link: &str, is_due: bool) -> bool {
        let mut all = lock(&self.rounds);
        let rounds = all.entry(link.into()).or_default();
        let begins = std::mem::take(&mut rounds.is_wanted) || is_due;
        if begins {
            rounds.latest = Some(std::time::Instant::now());
        }
        begins
    }

    /// The link's report is now of its latest round.
    pub fn end_round(&self, link: &str) {
        lock(&self.rounds).entry(link.into()).and_modify(|it| it.reported = it.latest);
    }

    /// The bytes that a link has copied to this broker since its start.
    pub fn bytes(&self, link: &str) -> u64 {
        lock(&self.traffic).get(link).map_or(0, |traffic| traffic.bytes)
    }

    /// Counts copied bytes against a throttle of `rate` bytes per second, and returns the pause that it asks for.
    pub(crate) fn spend(&self, link: &str, bytes: usize, rate: i64, now: Instant) -> Duration {
        let mut all = lock(&self.traffic);
        let traffic = all.entry(link.into()).or_default();
        traffic.bytes += bytes as u64;
        let (debt, since) = traffic.debt.take().unwrap_or((0.0, now));
        if rate <= 0 {
            return Duration::ZERO;
        }
        let debt = (debt - now.since(since).as_secs_f64() * rate as f64).max(0.0) + bytes as f64;
        traffic.debt = Some((debt, now.max(since)));
        Duration::from_secs_f64(debt / rate as f64)
    }

    pub(crate) fn forget(&self, link: &str) {
        lock(&self.traffic).remove(link);
        lock(&self.rounds).remove(link);
    }

    pub(crate) fn on_image(&self) {
        *lock(&self.images) += 1;
        self.has_image.notify_all();
    }

    /// Blocks until there is an image with links after the one counted as `seen`, or for `limit`. Returns the new count.
    pub fn wait_for_image(&self, seen: u64, limit: Duration) -> u64 {
        let waited = self.has_image.wait_timeout_while(lock(&self.images), limit, |it| *it == seen);
        *waited.unwrap_or_else(PoisonError::into_inner).0
    }
}

#[test]
fn a_throttle_pays_off_its_debt_at_the_present_rate() {
    let (links, second) = (Links::default(), Duration::from_secs(1));
    let spend =
        |bytes, rate, seconds| links.spend("l", bytes, rate, Instant::ZERO.after(second * seconds));
    assert_eq!(spend(3_000, 1_000, 0), 3 * second);
    assert_eq!(spend(0, 1_000, 1), 2 * second);
    assert_eq!(spend(0, 2_000, 1), second);
    assert_eq!(spend(1_000, 1_000, 60), second, "idle time is not saved up");
    assert_eq!(spend(9_000, 0, 60), Duration::ZERO);
    assert_eq!(links.bytes("l"), 13_000);
}
