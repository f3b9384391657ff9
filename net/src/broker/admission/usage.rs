//! How much of their quotas clients have used.
//!
//! A quota holds for the whole broker, so all shards share these counters behind a lock. Requests for records
//! do not take it: they charge their shard, in `shard_usage`.
//!
//! A counter is the time at which all charges so far are paid off at the quota's rate (the generic cell
//! rate algorithm, ITU-T I.371). Kafka averages over eleven windows of a second instead, which lets a
//! client alternate between long bursts and long pauses.
//!
//! Several tenants may share a counter. Those that owe something pay at equal rates, so each gets an equal part
//! of the quota, or all that it asks for. In Kafka all wait for the greediest. Source: Demers, Keshav and Shenker, "Analysis
//! and Simulation of a Fair Queueing Algorithm", 1989.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use engine::time::Instant;

use crate::limits::weak_map::WeakMap;

/// Most counters of single clients. Beyond that, new clients share a counter with their [group](Meter::among).
/// Beyond twice as many, all new clients with the same rate share one.
const COUNTERS_MAX: usize = 100_000;
/// Most debts of tenants, over all counters. Beyond that, the new tenants of a counter share one.
const DEBTS_MAX: usize = 4 * COUNTERS_MAX;
/// Most smaller debts that a pause takes into account. Further ones count as large as the tenant's own.
const SMALLER_MAX: usize = 32;
/// How often counters that are paid off are removed.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// One quota of one client.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Meter {
    key: u64,
    group: u64,
    /// The sender, if others may use this meter too; else 0.
    tenant: u64,
    /// Units that the client may use in a second; above zero.
    pub per_second: f64,
    burst: Duration,
}

impl Meter {
    /// The meter of `owner`, which may be ahead of its rate by `burst`. A changed rate starts a new counter.
    pub fn new(owner: impl Hash, per_second: f64, burst: Duration) -> Meter {
        let key = key(owner, per_second);
        Meter { key, group: key, tenant: 0, per_second, burst }
    }

    /// Tells it from all other meters, and from itself as another tenant uses it.
    pub(super) fn id(self) -> (u64, u64) {
        (self.key, self.tenant)
    }

    /// The time in which so many units are paid off.
    pub(super) fn cost(self, units: f64) -> Duration {
        Duration::try_from_secs_f64(units / self.per_second).unwrap_or(Duration::MAX)
    }

    /// The pause of a client who needs so long to pay.
    pub(super) fn pause(self, debt: Duration) -> Duration {
        debt.saturating_sub(self.burst)
    }

    /// Its owner is one of any number that `group` can invent. Only that group pays for doing so.
    pub fn among(self, group: impl Hash) -> Meter {
        Meter { group: key(group, self.per_second), ..self }
    }

    /// The meter as `tenant` uses it, who may be one of several.
    pub fn used_by(self, tenant: impl Hash) -> Meter {
        Meter { tenant: key(tenant, self.per_second), ..self }
    }
}

fn key(owner: impl Hash, per_second: f64) -> u64 {
    let mut hasher = DefaultHasher::new();
    (owner, per_second.to_bits()).hash(&mut hasher);
    hasher.finish()
}

/// Takes charges to quotas.
pub(crate) trait Ledger {
    /// Charges `units`, which may be zero. Returns how long the client then has to pause.
    fn charge(&self, meter: Meter, units: f64, now: Instant) -> Duration;

    /// Charges a shard's time to a `request_percentage`, whose unit is a hundredth of a second.
    fn charge_time(&self, meter: Meter, time: Duration, now: Instant) {
        self.charge(meter, time.as_secs_f64() * 100.0, now);
    }
}

impl Ledger for Usage {
    fn charge(&self, meter: Meter, units: f64, now: Instant) -> Duration {
        Usage::charge(self, meter, units, now)
    }
}

impl<L: Ledger> Ledger for std::sync::Arc<L> {
    fn charge(&self, meter: Meter, units: f64, now: Instant) -> Duration {
        L::charge(self, meter, units, now)
    }
}

/// The counters of one broker.
#[derive(Debug, Default)]
pub struct Usage(Mutex<Counters>, WeakMap<(u64, u64), AtomicU64>);

#[derive(Debug, Default)]
struct Counters {
    all: BTreeMap<u64, Counter>,
    debts: Debts,
    swept_at: Instant,
}

#[derive(Debug, Default)]
struct Counter {
    /// When all debts are paid off.
    paid_at: Instant,
    /// The *level*: how much a tenant has paid that was always in debt, up to `seen_at`.
    level: Duration,
    seen_at: Instant,
    /// How many are in debt.
    tenants: u32,
}

/// For each tenant in debt, the level at which it has paid.
#[derive(Debug, Default)]
struct Debts {
    /// By the keys of counter and tenant.
    levels: BTreeMap<(u64, u64), Duration>,
    /// Each counter's, smallest first.
    order: BTreeSet<(u64, Duration, u64)>,
}

impl Debts {
    /// The levels and tenants of a counter, smallest first.
    fn of(&self, key: u64) -> impl Iterator<Item = (Duration, u64)> {
        let all = self.order.range((key, Duration::ZERO, 0)..=(key, Duration::MAX, u64::MAX));
        all.map(|(_, level, tenant)| (*level, *tenant))
    }

    /// Divides the time until `now` among a counter's debts, and removes those that are paid off.
    fn pay(&mut self, key: u64, counter: &mut Counter, now: Instant) {
        let mut time = now.since(counter.seen_at);
        counter.seen_at = now.max(counter.seen_at);
        loop {
            let Some((level, tenant)) = self.of(key).next() else { return };
            let needed = level.saturating_sub(counter.level).saturating_mul(counter.tenants);
            if needed > time {
                counter.level += time / counter.tenants;
                return;
            }
            (time, counter.level) = (time - needed, level);
            counter.tenants -= 1;
            self.levels.remove(&(key, tenant));
            self.order.remove(&(key, level, tenant));
        }
    }

    /// Adds `cost` to a tenant's debt. Returns how long it takes to pay that off, beside the present debts.
    fn add(
        &mut self,
        (key, tenant): (u64, u64),
        counter: &mut Counter,
        cost: Duration,
    ) -> Duration {
        let before = self.levels.get(&(key, tenant)).copied();
        let own = before.unwrap_or(counter.level).saturating_add(cost);
        if !cost.is_zero() {
            match before {
                Some(before) => _ = self.order.remove(&(key, before, tenant)),
                None => counter.tenants += 1,
            }
            self.levels.insert((key, tenant), own);
            self.order.insert((key, own, tenant));
        }
        let (mut time, mut others) = (Duration::ZERO, counter.tenants);
        for (level, _) in self.of(key).take(SMALLER_MAX).take_while(|(level, _)| *level < own) {
            (time, others) = (time.saturating_add(level.saturating_sub(counter.level)), others - 1);
        }
        time.saturating_add(own.saturating_sub(counter.level).saturating_mul(others))
    }
}

impl Usage {
    fn lock(&self) -> MutexGuard<'_, Counters> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Charges `units`, which may be zero. Returns how long the client then has to pause.
    pub fn charge(&self, meter: Meter, units: f64, now: Instant) -> Duration {
        meter.pause(self.debt_after(meter, units, now))
    }

    /// The place where all shards keep the end of one client's debt.
    pub(super) fn paid_at(&self, meter: Meter) -> Arc<AtomicU64> {
        self.1.or_insert_with(meter.id(), AtomicU64::default)
    }

    /// Charges `units`, and returns how long the client needs to pay all that it owes.
    pub(super) fn debt_after(&self, meter: Meter, units: f64, now: Instant) -> Duration {
        let counters = &mut *self.lock();
        // A charge that lay before a sweep would be forgotten by the next one.
        let now = now.max(counters.swept_at);
        if now.since(counters.swept_at) >= SWEEP_EVERY {
            counters.sweep(now);
        }
        let Counters { all, debts, .. } = counters;
        let keys = [(meter.key, COUNTERS_MAX), (meter.group, 2 * COUNTERS_MAX)].into_iter();
        let mut open = keys.filter(|(key, max)| all.len() < *max || all.contains_key(key));
        let key = open.next().map_or(meter.per_second.to_bits(), |(key, _)| key);
        let counter = all.entry(key).or_default();
        let cost = meter.cost(units);
        debts.pay(key, counter, now);
        counter.paid_at = counter.seen_at.max(counter.paid_at).after(cost);
        let own = (key, meter.tenant);
        let has_own = debts.levels.len() < DEBTS_MAX || debts.levels.contains_key(&own);
        let time = debts.add(if has_own { own } else { (key, 0) }, counter, cost);
        time.min(counter.paid_at.since(counter.seen_at))
    }

    /// Charges a shard's time to a `request_percentage`, whose unit is a hundredth of a second.
    pub fn charge_time(&self, meter: Meter, time: Duration, now: Instant) {
        Ledger::charge_time(self, meter, time, now);
    }
}

impl Counters {
    /// Removes the counters and debts that are paid off.
    fn sweep(&mut self, now: Instant) {
        self.all.retain(|key, counter| {
            self.debts.pay(*key, counter, now);
            counter.tenants > 0
        });
        self.swept_at = now;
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
        assert_eq!(charge("eve", 9_800.0, 0), 100 * SECOND);
        assert_eq!(charge("bob", 0.0, 6), Duration::ZERO);
        assert_eq!(charge("bob", 100.0, 6), SECOND, "he has half of the rate");
        assert_eq!(charge("eve", 0.0, 13), 88 * SECOND);
        assert_eq!(charge("bob", 100.0, 102), Duration::ZERO, "and now all of it");
    }

    /// Tenants share 1,000 units a second for 1,000 s. Each sends so many units every so many
    /// milliseconds, unless it has to pause. Returns the rate that each has got.
    fn rates<const N: usize>(demands: [(u32, u64); N]) -> [u32; N] {
        let (usage, mut sent) = (Usage::default(), [0; N]);
        let mut due = [Duration::ZERO; N];
        loop {
            let (tenant, now) = due.into_iter().enumerate().min_by_key(|it| it.1).expect("some");
            if now >= 1_000 * SECOND {
                return sent.map(|units| units / 1_000);
            }
            let (units, every_ms) = demands[tenant];
            let meter = Meter::new("billing", 1_000.0, SECOND).used_by(tenant);
            let pause = usage.charge(meter, units.into(), Instant::ZERO.after(now));
            sent[tenant] += units;
            due[tenant] += pause.max(Duration::from_millis(every_ms));
        }
    }

    #[test]
    fn tenants_divide_a_shared_quota_fairly_and_keep_to_it() {
        let near = |rates: &[u32], expected: &[u32]| {
            let is_near = rates.iter().zip(expected).all(|(a, b)| a.abs_diff(*b) <= 10);
            assert!(is_near, "{rates:?} for {expected:?}");
        };
        near(&rates([(900, 1_000), (10, 1_000)]), &[900, 10]);
        near(&rates([(5_000, 1), (10, 100)]), &[900, 100]);
        near(&rates([(5_000, 1), (10, 1)]), &[500, 500]);
        near(&rates([(100, 1); 10]), &[100; 10]);
        near(&rates([(20_000, 1), (1_000, 1)]), &[510, 500]);
        near(&rates([(1_000, 1); 50]), &[20; 50]);
        let mut crowd = [(1, 5_000); 22];
        (crowd[0], crowd[1]) = ((1_000_000, 1), (100, 250));
        near(&rates(crowd)[1..2], &[400]);
    }

    #[test]
    fn debts_are_bounded_and_swept() {
        let usage = Usage::default();
        let charge = |tenant, units| {
            usage.charge(Meter::new((), 1e5, SECOND).used_by(tenant), units, Instant::ZERO)
        };
        (0..DEBTS_MAX + 9).for_each(|tenant| _ = charge(tenant, 1.0));
        assert_eq!(charge(usize::MAX, 0.0).as_secs(), 3);
        let mut counters = usage.lock();
        assert_eq!(counters.debts.order.len(), DEBTS_MAX + 1);
        counters.sweep(Instant::ZERO.after(5 * SECOND));
        assert!(counters.debts.levels.is_empty() && counters.all.is_empty());
    }

    #[test]
    fn an_endless_debt_overflows_nothing() {
        let (usage, meter) = (Usage::default(), Meter::new((), f64::MIN_POSITIVE, SECOND));
        for (tenant, seconds) in [(1, 0), (2, 1), (1, 2)] {
            let pause =
                usage.charge(meter.used_by(tenant), 1.0, Instant::ZERO.after(SECOND * seconds));
            assert!(pause > SECOND * u32::MAX);
        }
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
        assert_eq!(usage.lock().all.len(), 2 * COUNTERS_MAX + 1);
    }
}
