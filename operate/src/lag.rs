//! The lag of consumer groups and the rates of topics, sampled by one thread of the process.
//!
//! [`history`] is for the console and covers all groups. [`latest`] is for `/metrics` and covers the
//! groups that this broker coordinates, so that a sum over brokers counts each group once. Neither
//! waits for the cluster. The first call starts the thread, and it ends when nobody asks any more.
//! A console calls [`record`], so that its charts have a history before anybody opens them.

use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use client::admin::Admin;
use net::process::Node;

mod arrivals;
mod rates;
mod read;
mod times;
mod track;

use rates::Counters;
pub(crate) use rates::{SPAN_MS, Series};
use times::LagTimes;
pub(crate) use track::{GroupLag, Point, ShareSample, TopicLag};
use track::{History, Stalls};

/// The shortest pause between two samples.
pub(crate) const INTERVAL: Duration = Duration::from_secs(5);
/// The longest pause. Below it, a pause lasts ten times as long as the sample before it took.
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// The shortest pause between two samples that only [`record`] asks for: a usual scrape interval.
const BACKGROUND_INTERVAL: Duration = Duration::from_secs(15);
/// The longest. Below it, such samples take a hundredth of the time, since every broker takes them.
const BACKGROUND_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// How long sampling goes on after the last call.
const IDLE_MAX: Duration = Duration::from_secs(3600);
/// The age beyond which [`latest`] withholds a sample.
const AGE_MAX: Duration = Duration::from_secs(180);

#[derive(Default)]
struct Shared {
    runs: bool,
    /// The last call of [`latest`].
    scraped: Option<Instant>,
    /// The last call of [`history`].
    viewed: Option<Instant>,
    /// When the next sample for [`record`] is due.
    background_due: Option<Instant>,
    sampled: Option<Instant>,
    own: Arc<Vec<GroupLag>>,
    history: History,
    counters: Counters,
    failures: u64,
}

fn shared() -> MutexGuard<'static, Shared> {
    static SHARED: LazyLock<Mutex<Shared>> = LazyLock::new(Mutex::default);
    SHARED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A group's lag over time, the oldest point first. It is empty until the first sample is taken.
pub(crate) fn history(node: &Arc<Node>, group: &str) -> Vec<Point> {
    let mut shared = running(node);
    shared.viewed = Some(Instant::now());
    let since = config::units::now() - SPAN_MS;
    shared.history.of(group).into_iter().filter(|it| it.at_ms >= since).collect()
}

/// A counter's growth per second over the last hour, by milliseconds since 1970.
pub(crate) fn rates(node: &Arc<Node>, series: Series<'_>) -> Vec<(i64, f64)> {
    let mut shared = running(node);
    shared.viewed = Some(Instant::now());
    shared.counters.rates(series)
}

/// Keeps sampling all groups and topics from now on, at a lower rate while nobody looks. A call
/// before the broker has registered starts no thread.
pub(crate) fn record(node: &Arc<Node>) {
    running(node).background_due.get_or_insert_with(Instant::now);
}

/// The groups that this broker coordinated at the last sample; none without a recent sample.
pub(crate) fn latest(node: &Arc<Node>) -> Arc<Vec<GroupLag>> {
    let mut shared = running(node);
    shared.scraped = Some(Instant::now());
    if is_within(shared.sampled, AGE_MAX) { shared.own.clone() } else { Arc::default() }
}

/// How many samples have failed, as a whole or for some group.
pub(crate) fn failures() -> u64 {
    shared().failures
}

fn is_within(time: Option<Instant>, age: Duration) -> bool {
    time.is_some_and(|time| time.elapsed() < age)
}

/// Starts the thread on a broker where it does not run.
fn running(node: &Arc<Node>) -> MutexGuard<'static, Shared> {
    let mut shared = shared();
    if !shared.runs && node.metrics.image().broker(node.config.node_id).is_some() {
        let (node, thread) = (node.clone(), std::thread::Builder::new().name("lag".into()));
        shared.runs = thread.spawn(move || sample(&node)).is_ok();
    }
    shared
}

impl Shared {
    /// Whether the next sample covers all groups. `None` ends the thread, and frees the samples.
    fn wants_all(&mut self) -> Option<bool> {
        let is_due = self.background_due.is_some_and(|due| due <= Instant::now());
        let all = is_due || is_within(self.viewed, IDLE_MAX);
        if all || self.background_due.is_some() || is_within(self.scraped, IDLE_MAX) {
            return Some(all);
        }
        *self = Shared { failures: self.failures, ..Shared::default() };
        None
    }
}

fn sample(node: &Node) {
    let (mut admin, mut stalls, mut has_warned) = (None, Stalls::default(), false);
    let mut times = LagTimes::default();
    loop {
        let Some(all) = shared().wants_all() else { return };
        if !all && !is_within(shared().scraped, IDLE_MAX) {
            std::thread::sleep(Duration::from_secs(1));
            continue;
        }
        let begun = Instant::now();
        let (mut offsets, error) = read::offsets(node, &mut admin, all);
        let unread = read::lag_times(admin.as_mut(), &mut times, &mut offsets, begun);
        let error = error.or(unread);
        if let Some(error) = error.as_ref().filter(|_| !has_warned) {
            tracing::warn!(%error, "the lag of some groups is unknown; if this lasts, see admin.client.config");
        }
        has_warned = error.is_some();
        let mut groups = stalls.sum_up(offsets, begun);
        if all {
            sample_counters(node, &mut admin, &groups);
        }
        let mut shared = shared();
        if let Some(due) = shared.background_due.as_mut().filter(|_| all) {
            *due =
                begun + (begun.elapsed() * 100).clamp(BACKGROUND_INTERVAL, BACKGROUND_INTERVAL_MAX);
        }
        shared.history.add(&groups, chrono::Utc::now().timestamp_millis());
        groups.retain(|group| group.is_own);
        (shared.own, shared.sampled) = (Arc::new(groups), Some(begun));
        shared.failures += u64::from(error.is_some());
        drop(shared);
        std::thread::sleep((begun.elapsed() * 10).clamp(INTERVAL, INTERVAL_MAX));
    }
}

fn sample_counters(node: &Node, admin: &mut Option<Admin>, groups: &[GroupLag]) {
    let at_ms = config::units::now();
    let traffic = read::traffic(node);
    let ends = read::ends(node, admin).unwrap_or_else(|error| {
        tracing::debug!(%error, "the rates of topics are unknown");
        *admin = None;
        Vec::new()
    });
    let image = node.metrics.image();
    let counters = &mut shared().counters;
    counters.expire(at_ms);
    for (topic, end) in ends {
        counters.add(Series::Records(&topic.to_string()), at_ms, end);
    }
    for (topic, traffic) in traffic {
        counters.add(Series::BytesIn(&topic.to_string()), at_ms, traffic.bytes_in);
        counters.add(Series::BytesOut(&topic.to_string()), at_ms, traffic.bytes_out);
    }
    for group in groups {
        for (name, lag) in &group.topics {
            let Some(topic) = image.topic(name).map(|it| it.id.to_string()) else { continue };
            counters.add(
                Series::Committed { group: &group.name, topic: &topic },
                at_ms,
                lag.committed,
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sampler_does_only_as_much_as_was_asked_lately() {
        let (now, old) = (Some(Instant::now()), Instant::now().checked_sub(IDLE_MAX));
        let next = |scraped, viewed| {
            let mut shared = Shared { runs: true, scraped, viewed, ..Shared::default() };
            (shared.wants_all(), shared.runs)
        };
        assert_eq!(next(old, now), (Some(true), true));
        assert_eq!(next(now, old), (Some(false), true));
        assert_eq!(next(old, old), (None, false));
        let recording = |background_due| Shared { background_due, ..Shared::default() }.wants_all();
        assert_eq!([now, now.map(|it| it + IDLE_MAX)].map(recording), [Some(true), Some(false)]);
    }
}
