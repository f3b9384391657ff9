//! A limit that acts says so: it counts, warns with the client's name and the setting to raise, and is a finding
//! of `ringbolt cluster status` for a while.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use engine::time::Instant;

use super::table::{LIMITS, Row};
use super::weak_map::WeakMap;
use super::{Limit, Tenant};

/// A limit that keeps acting warns this often.
const WARN_EVERY: Duration = Duration::from_secs(60);
/// How long a hit is a finding: long enough for an operator to look after an alert.
const RECENT: Duration = Duration::from_secs(600);

/// The hits of one broker.
#[derive(Debug, Default)]
pub struct Hits {
    all: Mutex<[Status; LIMITS.len()]>,
    names: WeakMap<Tenant, String>,
}

/// The state of one limit.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// How often it has acted since the start.
    pub count: u64,
    /// The name of the last tenant that it has acted on, if that is known.
    pub client: Option<Arc<String>>,
    /// The part of its capacity that is in use, if it is a pool.
    pub usage: Option<f64>,
    hit_at: Option<Instant>,
    warned_at: Option<Instant>,
}

impl Hits {
    fn lock(&self) -> MutexGuard<'_, [Status; LIMITS.len()]> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes a tenant's name known for as long as the result is kept.
    pub fn introduce(&self, tenant: Tenant, name: impl FnOnce() -> String) -> Arc<String> {
        self.names.or_insert_with(tenant, name)
    }

    /// Notes that a limit has refused or delayed a tenant.
    pub fn record(&self, limit: Limit, tenant: Tenant, now: Instant) {
        let client = self.names.get(&tenant);
        let mut all = self.lock();
        let status = &mut all[limit as usize];
        status.count += 1;
        status.client.clone_from(&client);
        status.hit_at = Some(now);
        if status.warned_at.is_some_and(|at| now.since(at) < WARN_EVERY) {
            return;
        }
        status.warned_at = Some(now);
        drop(all);
        let (row, client) = (limit.row(), client.as_deref().map_or("unknown", String::as_str));
        tracing::warn!(limit = row.name, client, "a limit is reached: {}", row.advice());
    }

    /// Notes how much of a pool is in use.
    pub fn set_usage(&self, limit: Limit, held: usize, capacity: usize) {
        self.lock()[limit as usize].usage = Some(held as f64 / capacity.max(1) as f64);
    }

    /// The state of each limit.
    pub fn all(&self) -> impl Iterator<Item = (&'static Row, Status)> + use<> {
        LIMITS.iter().zip(self.lock().clone())
    }

    /// The limits that have acted lately.
    pub fn recent(&self, now: Instant) -> impl Iterator<Item = (&'static Row, Status)> + use<> {
        self.all().filter(move |(_, status)| status.hit_at.is_some_and(|at| now.since(at) < RECENT))
    }
}

#[test]
fn a_hit_names_its_client_and_is_recent_for_a_while() {
    let (hits, tenant) = (Hits::default(), Tenant::of_key("a"));
    let _name = hits.introduce(tenant, || "User:a".into());
    (0..3).for_each(|_| hits.record(Limit::Producers, tenant, Instant::ZERO));
    let recent =
        |now| Vec::from_iter(hits.recent(now).map(|(row, it)| (row.name, it.count, it.client)));
    assert_eq!(recent(Instant::ZERO), [("producers", 3, Some(Arc::new("User:a".into())))]);
    assert_eq!(recent(Instant::ZERO.after(RECENT)), []);
}
