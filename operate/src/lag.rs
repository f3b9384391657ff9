//! The lag of consumer groups, sampled by one thread of the process through Kafka's protocol.
//!
//! [`history`] is for the console and covers all groups. [`latest`] is for `/metrics` and covers the
//! groups that this broker coordinates, so that a sum over brokers counts each group once. Neither
//! waits for the cluster. The first call starts the thread, and it ends when nobody asks any more.

use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use net::process::Node;

mod read;
mod track;

pub use track::{GroupLag, Point, TopicLag};
use track::{History, Stalls};

/// The shortest pause between two samples.
pub const INTERVAL: Duration = Duration::from_secs(5);
/// The longest pause. Below it, a pause lasts ten times as long as the sample before it took.
const INTERVAL_MAX: Duration = Duration::from_secs(60);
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
    sampled: Option<Instant>,
    own: Arc<Vec<GroupLag>>,
    history: History,
    failures: u64,
}

fn shared() -> MutexGuard<'static, Shared> {
    static SHARED: LazyLock<Mutex<Shared>> = LazyLock::new(Mutex::default);
    SHARED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A group's lag over time, the oldest point first. It is empty until the first sample is taken.
pub fn history(node: &Arc<Node>, group: &str) -> Vec<Point> {
    let mut shared = running(node);
    shared.viewed = Some(Instant::now());
    shared.history.of(group)
}

/// The groups that this broker coordinated at the last sample; none without a recent sample.
pub fn latest(node: &Arc<Node>) -> Arc<Vec<GroupLag>> {
    let mut shared = running(node);
    shared.scraped = Some(Instant::now());
    if is_within(shared.sampled, AGE_MAX) { shared.own.clone() } else { Arc::default() }
}

/// How many samples have failed, as a whole or for some group.
pub fn failures() -> u64 {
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
        let all = is_within(self.viewed, IDLE_MAX);
        if all || is_within(self.scraped, IDLE_MAX) {
            return Some(all);
        }
        *self = Shared { failures: self.failures, ..Shared::default() };
        None
    }
}

fn sample(node: &Node) {
    let (mut admin, mut stalls, mut has_warned) = (None, Stalls::default(), false);
    loop {
        let Some(all) = shared().wants_all() else { return };
        let begun = Instant::now();
        let (offsets, error) = read::offsets(node, &mut admin, all);
        if let Some(error) = error.as_ref().filter(|_| !has_warned) {
            tracing::warn!(%error, "the lag of some groups is unknown; if this lasts, see admin.client.config");
        }
        has_warned = error.is_some();
        let mut groups = stalls.sum_up(offsets, begun);
        let mut shared = shared();
        shared.history.add(&groups, chrono::Utc::now().timestamp_millis());
        groups.retain(|group| group.is_own);
        (shared.own, shared.sampled) = (Arc::new(groups), Some(begun));
        shared.failures += u64::from(error.is_some());
        drop(shared);
        std::thread::sleep((begun.elapsed() * 10).clamp(INTERVAL, INTERVAL_MAX));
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
    }
}
