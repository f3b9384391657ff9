//! The slowest requests of the last minutes. A window keeps one for each client and main cause, so that the thousands that
//! wait for one follower do not hide all others.

use std::sync::Arc;
use std::time::Duration;

use engine::ids::TopicPartition;
use engine::time::Instant;

use super::clients::{Identity, Tally};
use super::heaviest::{Heaviest, Weighed};
use super::trace::{Spent, Trace};
use super::windows::Windows;

/// No faster request is kept.
pub(crate) const SLOW_MIN: Duration = Duration::from_millis(1);
/// The length of a window. A reader that asks for a shorter time may miss a request behind a slower one of the same window.
const WINDOW: Duration = Duration::from_secs(10);
/// Five minutes, and the present window.
const WINDOWS: usize = 31;
/// Most requests of one window.
pub(super) const REQUESTS_MAX: usize = 28;

#[derive(Clone, Debug)]
pub(crate) struct SlowRequest {
    /// When it was answered.
    pub at: Instant,
    pub api: i16,
    pub client: Arc<Identity>,
    /// The partition for which it has waited longest, or else its first one.
    pub partition: Option<TopicPartition>,
    pub spent: Spent,
}

impl Weighed for SlowRequest {
    fn weight(&self) -> u64 {
        self.spent.latency_micros()
    }
}

/// By the key of the client, and the kind of the main cause.
pub(crate) struct Slowest(Windows<Heaviest<(u64, usize), SlowRequest, REQUESTS_MAX>, WINDOWS>);

impl Default for Slowest {
    fn default() -> Slowest {
        Slowest(Windows::new(WINDOW))
    }
}

impl Slowest {
    /// Keeps a request that has ended, if it is among the slowest.
    pub(crate) fn offer(&mut self, tally: &Tally, api: i16, trace: &Trace) {
        let (spent, at, kind) = (trace.spent, trace.at(), trace.spent.main_kind());
        let latency = u32::try_from(spent.latency_micros()).unwrap_or(u32::MAX);
        let (mut offered, mut until) = tally.offered.get();
        if at >= until {
            (offered, until) = (Default::default(), self.0.end_of(at));
        }
        if latency <= offered[kind] {
            return;
        }
        offered[kind] = latency;
        tally.offered.set((offered, until));
        let Some(window) = self.0.at(at) else { return };
        let client = &tally.identity;
        let request =
            || SlowRequest { at, api, client: client.clone(), partition: trace.partition(), spent };
        let kept = window.row((client.key, kind), request);
        if kept.weight() < spent.latency_micros() {
            *kept = request();
        }
    }

    /// Those that were answered in the last `span`.
    pub(crate) fn within(&self, span: Duration, now: Instant) -> Vec<SlowRequest> {
        let windows = self.0.before(self.0.end_of(now), WINDOWS as u32);
        let all = windows.flat_map(Heaviest::rows).map(|(_, request)| request);
        all.filter(|it| now.since(it.at) <= span).cloned().collect()
    }
}
