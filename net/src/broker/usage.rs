//! How much of their quotas clients have used, and how many connections each address has.
//!
//! A quota holds for the whole broker, so all shards share these counters behind a lock. Only a request
//! that has a quota takes that lock.
//!
//! A counter is the time at which all charges so far are paid off at the quota's rate (the generic cell
//! rate algorithm, ITU-T I.371). Kafka averages over eleven windows of a second instead, which lets a
//! client alternate between long bursts and long pauses.
//!
//! Several tenants may share a counter. One of them can leave the others a debt of 11 s at most,
//! and pays the rest alone. The price: tenants pay such debts at the same time, so together they can exceed the quota.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use engine::time::Instant;

/// Most counters of single clients. Beyond that, new clients share a counter with their [group](Meter::among).
/// Beyond twice as many, all new clients with the same rate share one.
const COUNTERS_MAX: usize = 100_000;
/// Longest pause that a tenant can leave behind for others: the time that Kafka's windows cover.
const SHARED_DEBT_MAX: Duration = Duration::from_secs(11);
/// How often counters that are paid off are removed.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// One quota of one client.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Meter {
    key: u64,
    group: u64,
    /// The counter for the sender's own debt, if others may use this meter too.
    sender: Option<u64>,
    /// Units that the client may use in a second; above zero.
    pub per_second: f64,
    burst: Duration,
}

impl Meter {
    /// The meter of `owner`, which may be ahead of its rate by `burst`. A changed rate starts a new counter.
    pub fn new(owner: impl Hash, per_second: f64, burst: Duration) -> Meter {
        let key = key(owner, per_second);
        Meter { key, group: key, sender: None, per_second, burst }
    }

    /// Its owner is one of any number that `group` can invent. Only that group pays for doing so.
    pub fn among(self, group: impl Hash) -> Meter {
        Meter { group: key(group, self.per_second), ..self }
    }

    /// The meter as `tenant` uses it, who may be one of several.
    pub fn used_by(self, tenant: impl Hash) -> Meter {
        Meter { sender: Some(key((self.key, tenant), self.per_second)), ..self }
    }
}

fn key(owner: impl Hash, per_second: f64) -> u64 {
    let mut hasher = DefaultHasher::new();
    (owner, per_second.to_bits()).hash(&mut hasher);
    hasher.finish()
}

/// The counters of one broker.
#[derive(Debug, Default)]
pub struct Usage(Mutex<Counters>);

#[derive(Debug, Default)]
struct Counters {
    paid_at: BTreeMap<u64, Instant>,
    swept_at: Instant,
    by_address: BTreeMap<IpAddr, usize>,
    connections: usize,
}

/// A connection counts until this is dropped.
#[derive(Debug)]
pub struct Counted(Arc<Usage>, IpAddr);

impl Usage {
    fn lock(&self) -> MutexGuard<'_, Counters> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Charges `units`, which may be zero. Returns how long the client then has to pause.
    pub fn charge(&self, meter: Meter, units: f64, now: Instant) -> Duration {
        let Counters { paid_at, swept_at, .. } = &mut *self.lock();
        // A charge that lay before a sweep would be forgotten by the next one.
        let now = now.max(*swept_at);
        if now.since(*swept_at) >= SWEEP_EVERY {
            paid_at.retain(|_, at| *at > now);
            *swept_at = now;
        }
        let keys = [(meter.key, COUNTERS_MAX), (meter.group, 2 * COUNTERS_MAX)].into_iter();
        let mut open = keys.filter(|(key, max)| paid_at.len() < *max || paid_at.contains_key(key));
        let key = open.next().map_or(meter.per_second.to_bits(), |(key, _)| key);
        let has_room = paid_at.len() < COUNTERS_MAX;
        let own = meter.sender.and_then(|sender| paid_at.get(&sender)).copied();
        let shared = paid_at.entry(key).or_default();
        let cost = Duration::try_from_secs_f64(units / meter.per_second).unwrap_or(Duration::MAX);
        let before = *shared;
        *shared = now.max(before).after(cost);
        let at = own.map_or(*shared, |own| own.after(cost).max(*shared));
        let most = now.after(meter.burst + SHARED_DEBT_MAX);
        if let Some(sender) = meter.sender.filter(|_| own.is_some() || has_room && at > most) {
            *shared = most.max(before).min(*shared);
            paid_at.insert(sender, at);
        }
        at.since(now.after(meter.burst))
    }

    /// The number of counted connections.
    pub fn connections(&self) -> usize {
        self.lock().connections
    }

    /// Counts a connection, unless its address has `max` connections already.
    pub fn connect(self: &Arc<Self>, from: IpAddr, max: usize) -> Option<Counted> {
        let mut counters = self.lock();
        let count = counters.by_address.get(&from).copied().unwrap_or(0);
        (count < max).then(|| {
            counters.by_address.insert(from, count + 1);
            counters.connections += 1;
            Counted(self.clone(), from)
        })
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut counters = self.0.lock();
        counters.connections -= 1;
        if let Some(count @ 2..) = counters.by_address.remove(&self.1) {
            counters.by_address.insert(self.1, count - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_client_pauses_until_its_excess_is_paid_off() {
        let (usage, meter) = (Usage::default(), Meter::new("alice", 100.0, SECOND));
        let at = |seconds| Instant::ZERO.after(SECOND * seconds);
        assert_eq!(usage.charge(meter, 100.0, at(0)), Duration::ZERO);
        assert_eq!(usage.charge(meter, 300.0, at(0)), 3 * SECOND);
        assert_eq!(usage.charge(Meter::new("bob", 100.0, SECOND), 1.0, at(0)), Duration::ZERO);
        assert_eq!(usage.charge(meter, 0.0, at(2)), SECOND);
        assert_eq!(usage.charge(meter, 200.0, at(1_000)), SECOND, "idle time is not saved up");
    }

    #[test]
    fn a_late_charge_is_not_forgotten() {
        let (usage, meter) = (Usage::default(), Meter::new("eve", 1.0, SECOND));
        let at = |seconds| Instant::ZERO.after(SECOND * seconds);
        let sweep = |seconds| usage.charge(Meter::new("bob", 1.0, SECOND), 0.0, at(seconds));
        sweep(20);
        usage.charge(meter, 10.0, at(0));
        sweep(21);
        assert_eq!(usage.charge(meter, 0.0, at(0)), 8 * SECOND);
    }

    #[test]
    fn a_tenant_pays_its_large_debt_alone() {
        let usage = Usage::default();
        let charge = |tenant: &str, units, seconds| {
            let meter = Meter::new("billing", 100.0, SECOND).used_by(tenant);
            usage.charge(meter, units, Instant::ZERO.after(SECOND * seconds))
        };
        assert_eq!(charge("bob", 300.0, 0), 2 * SECOND);
        assert_eq!(charge("eve", 0.0, 0), 2 * SECOND, "a small debt is shared");
        assert_eq!(charge("eve", 9_800.0, 0), 100 * SECOND);
        assert_eq!(charge("bob", 0.0, 0), SHARED_DEBT_MAX);
        assert_eq!(charge("bob", 100.0, 12), Duration::ZERO);
        assert_eq!(charge("eve", 100.0, 12), 89 * SECOND);
    }

    #[test]
    fn invented_names_share_a_counter_with_their_inventor_only() {
        let usage = Usage::default();
        let charge = |name, group| {
            usage.charge(Meter::new(name, 1.0, SECOND).among((group, 0u8)), 1.0, Instant::ZERO)
        };
        assert!((0..=COUNTERS_MAX).all(|name| charge(name, 0).is_zero()));
        assert_eq!(charge(usize::MAX, 0), SECOND);
        assert!((1..=COUNTERS_MAX).all(|group| charge(usize::MAX, group).is_zero()));
        assert_eq!(charge(usize::MAX, usize::MAX), SECOND);
        assert_eq!(usage.lock().paid_at.len(), 2 * COUNTERS_MAX + 1);
    }

    #[test]
    fn a_closed_connection_frees_its_place() {
        let (usage, from) = (Arc::new(Usage::default()), IpAddr::from([10, 0, 0, 1]));
        let open = [(); 3].map(|()| usage.connect(from, 2));
        assert_eq!(open.each_ref().map(Option::is_some), [true, true, false]);
        drop(open);
        assert!(usage.connections() == 0 && usage.lock().by_address.is_empty());
    }
}
