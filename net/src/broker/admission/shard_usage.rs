//! One shard's charges to quotas. A request takes no lock: its shard collects the charges, and a task settles them with
//! the broker's [`Usage`] shortly after.
//!
//! All shards move the end of a client's debt in one atomic, once they have settled its first charge. Until they settle, a
//! pause lacks the newest charges of other tenants of the quota. No charge is lost, so a quota still holds on average.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use engine::env::{Env, Queue};
use engine::time::Instant;

use super::usage::{Ledger, Meter, Usage};

/// How long charges collect.
const SETTLE_AFTER: Duration = Duration::from_millis(2);
/// How often accounts that are paid off are removed.
const SWEEP_EVERY: Duration = Duration::from_secs(1);
/// Most accounts. Further clients charge the broker's counters, which know how to limit invented names.
const ACCOUNTS_MAX: usize = 10_000;

/// The accounts of one shard's clients.
pub(crate) struct ShardUsage<E> {
    env: E,
    me: Weak<Self>,
    broker: Arc<Usage>,
    /// A broker's only shard shares the lock with no other.
    is_shared: bool,
    accounts: RefCell<BTreeMap<(u64, u64), Account>>,
    /// The meters of the accounts that were used since they were settled.
    used: RefCell<Vec<Meter>>,
    swept_at: Cell<Instant>,
}

#[derive(Default)]
struct Account {
    /// When the client's debt is paid off, in nanoseconds of the monotonic clock.
    paid_at: Arc<AtomicU64>,
    /// The units that the broker's counter lacks; `None`: it has not been used since it was settled.
    unsettled: Option<f64>,
}

impl Account {
    fn is_needed(&self, now: Instant) -> bool {
        self.unsettled.is_some() || self.paid_at.load(Ordering::Relaxed) > now.nanos()
    }
}

impl<E: Env> ShardUsage<E> {
    pub(crate) fn new(env: &E, broker: Arc<Usage>, is_shared: bool) -> Rc<ShardUsage<E>> {
        let (accounts, used, swept_at) = Default::default();
        let env = env.clone();
        Rc::new_cyclic(|me| ShardUsage {
            env,
            me: me.clone(),
            broker,
            is_shared,
            accounts,
            used,
            swept_at,
        })
    }

    /// Passes the charges on, and learns of those of other shards.
    async fn settle(self: Rc<Self>) {
        self.env.sleep_until(self.env.now().after(SETTLE_AFTER)).await;
        let (now, mut accounts) = (self.env.now(), self.accounts.borrow_mut());
        for meter in self.used.take() {
            let account = accounts.get_mut(&meter.id()).expect("a used account is not swept");
            let units = account.unsettled.take().expect("it is listed once");
            let paid_at = now.after(self.broker.debt_after(meter, units, now));
            account.paid_at = self.broker.paid_at(meter);
            account.paid_at.fetch_max(paid_at.nanos(), Ordering::Relaxed);
        }
        if now.since(self.swept_at.get()) >= SWEEP_EVERY {
            self.swept_at.set(now);
            accounts.retain(|_, account| account.is_needed(now));
        }
    }
}

impl<E: Env> Ledger for ShardUsage<E> {
    fn charge(&self, meter: Meter, units: f64, now: Instant) -> Duration {
        let mut accounts = self.accounts.borrow_mut();
        if accounts.len() >= ACCOUNTS_MAX && now.since(self.swept_at.get()) >= SWEEP_EVERY {
            self.swept_at.set(now);
            accounts.retain(|_, account| account.is_needed(now));
        }
        if !self.is_shared || accounts.len() >= ACCOUNTS_MAX && !accounts.contains_key(&meter.id())
        {
            return self.broker.charge(meter, units, now);
        }
        let account = accounts.entry(meter.id()).or_default();
        if account.unsettled.is_none() {
            let mut used = self.used.borrow_mut();
            used.push(meter);
            if used.len() == 1
                && let Some(me) = self.me.upgrade()
            {
                // It works for all clients, so it must not wait in line like one of them.
                self.env.spawn(Queue::Storage, me.settle());
            }
        }
        *account.unsettled.get_or_insert(0.0) += units;
        let cost = meter.cost(units);
        let after = |before: u64| Instant::from_nanos(before).max(now).after(cost);
        let add = |before| (!cost.is_zero()).then(|| after(before).nanos());
        let (Ok(before) | Err(before)) =
            account.paid_at.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
        meter.pause(after(before).since(now))
    }
}

#[test]
fn a_client_on_many_shards_gets_its_quota_once() {
    use engine::env::sim::Sim;
    let (sim, broker) = (Sim::new(1), Arc::new(Usage::default()));
    let (env, sent) = (sim.node().env(), Rc::new(Cell::new(0)));
    for _ in 0..16 {
        let (usage, own, sent) =
            (ShardUsage::new(&env, broker.clone(), true), env.clone(), sent.clone());
        env.spawn(Queue::Request, async move {
            let meter = Meter::new("alice", 1_000.0, Duration::from_secs(1));
            loop {
                let pause = usage.charge(meter, 0.0, own.now()).max(Duration::from_millis(1));
                own.sleep_until(own.now().after(pause)).await;
                usage.charge(meter, 50.0, own.now());
                sent.update(|units| units + 50);
            }
        });
    }
    sim.run_until(env.sleep_until(env.now().after(Duration::from_secs(100))));
    assert!((99_000..104_000).contains(&sent.get()), "{}", sent.get());
}
