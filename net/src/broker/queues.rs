//! Costly work waits in a queue of its client's own.
//!
//! A client may open thousands of connections and send a request on each. Only a few of them are at
//! work, so the shard holds the memory of a few. Another client waits behind those few, not behind all.
//!
//! The shard's time is divided likewise. After a handler that has kept the shard for long, the next
//! handler of the same client waits until the shard has looked at its sockets ([`Queues::pace`]).
//! After a very long one it waits until other clients have had time for a whole exchange.
//! That holds on the shard of the connection, and on each shard that coordinates for it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use engine::env::Env;
use engine::ids::BrokerId;
use engine::log::Aside;
use engine::time::Instant;
use engine::wait::{Turn, Turns, Watch};
use futures_lite::future::{or, poll_once, yield_now};

use crate::broker::shares::Tenant;

/// A handler that runs for longer without waiting is slow.
const RUN_MAX: Duration = Duration::from_micros(200);
/// A handler that runs for longer stalls the shard. Another client's connection and request take a
/// dozen turns of the shard, and must not wait for such a handler in each.
const STALL: Duration = Duration::from_millis(25);
/// The pause of a client that has stalled the shard.
const STALL_PAUSE: Duration = Duration::from_millis(5);
/// Most clients that are remembered as slow.
const SLOW_MAX: usize = 1_000;
/// The period of an [`Allowance`].
const PERIOD: Duration = Duration::from_millis(40);
/// A shorter check is free.
const CHECK_MIN: Duration = Duration::from_micros(20);

/// A kind of costly work. Each has its own queues, so that a wait for a device delays no other kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    /// A request for the controller.
    Decide,
    /// The same on shard 0, for all shards, until the controller has answered.
    Forward,
    /// A response that is gathered from partitions or coordinators, by the key of its API.
    Gather(i16),
    /// Any other long request, likewise. Handling it takes many times its bytes.
    Long(i16),
    /// A search by time in a partition of this shard.
    Lookup,
    /// Reading a batch that is longer than its Fetch asks for.
    Oversized,
    /// A JoinGroup or SyncGroup, by a hash of its member. Each response copies the member's state.
    Member(u64),
    /// Matching a regular expression.
    Search,
    /// A long response that is built from the metadata image.
    Describe,
    /// A batch on another thread.
    Aside(Aside),
    /// Holding a recompressed batch until it is appended.
    Copy(Aside),
    /// Waiting for another log to give up its open file.
    Claim,
    /// Waiting for room in a journal.
    Journal,
    /// Writing the markers of a transaction to a few partitions of this leader.
    Mark(BrokerId),
    /// The same for many partitions.
    MarkMany(BrokerId),
    /// Asking this broker whether a transaction is open.
    Confirm(BrokerId),
    /// A wide Produce or Fetch for which the shard's budget has no room.
    Overdraw,
    /// A read for which it has no room.
    Read,
    /// The start of any handler after a slow one.
    Pace,
    /// A step of a TLS handshake.
    Handshake,
    /// A step of a SASL exchange.
    Login,
    /// A request that waits because the client has made coordinators write too much.
    Rewrite,
    /// Storing the new starts of a DeleteRecords. Retention and compaction wait behind it in each of its logs.
    Delete,
    /// Opening a partition that a request names. It takes the threads that the journal needs, too.
    Open,
}

impl Work {
    /// How many requests of one client do it at once on a shard.
    fn at_once_max(self) -> u64 {
        match self {
            Work::Decide | Work::Forward | Work::Journal => 1,
            Work::Describe | Work::Search | Work::Lookup | Work::Aside(_) => 1,
            Work::Pace | Work::Handshake | Work::Login | Work::Rewrite | Work::Oversized => 1,
            // A member's second request ends its first one.
            Work::Member(_) => 2,
            Work::Delete => 2,
            Work::Gather(_) | Work::Claim | Work::Copy(_) | Work::Overdraw | Work::Open => 4,
            Work::Long(_) | Work::MarkMany(_) | Work::Read => 16,
            // With `MarkMany` these leave other clients some of the calls to that broker.
            Work::Mark(_) => 64,
            Work::Confirm(_) => 32,
        }
    }
}

/// Each queue, and the number of its places.
type All = RefCell<BTreeMap<(Tenant, Work), (Turns, usize)>>;

/// The queues of one shard. A queue exists as long as somebody has a place in it.
#[derive(Default)]
pub struct Queues {
    all: Rc<All>,
    /// The clients that have had a slow handler, and have not given way since, with its time.
    slow: RefCell<BTreeMap<Tenant, Duration>>,
    /// For checking batches.
    checks: Allowance,
    /// For appending batches from other shards while the calls of all other clients wait behind them.
    pub in_lanes: Allowance,
    /// For appending batches while a journal is congested.
    pub credits: Credits,
}

/// The bytes that each client may still append after its last wait for a journal. So clients share a slow
/// device by bytes, however many connections they have and however short their batches are.
#[derive(Default)]
pub struct Credits(RefCell<BTreeMap<Tenant, usize>>);

impl Credits {
    /// The bytes that one wait is good for.
    const BYTES_MAX: usize = 512 << 10;
    /// Most clients that have a credit. They may all use it at once.
    const CLIENTS_MAX: usize = 64;

    /// Whether the client may append without a wait.
    pub fn has(&self, tenant: Tenant) -> bool {
        self.0.borrow().contains_key(&tenant)
    }

    /// The client has waited.
    pub fn grant(&self, tenant: Tenant) {
        let mut all = self.0.borrow_mut();
        if all.len() >= Credits::CLIENTS_MAX {
            all.pop_first();
        }
        all.insert(tenant, Credits::BYTES_MAX);
    }

    /// The client has appended a batch.
    pub fn charge(&self, tenant: Tenant, bytes: usize) {
        let mut all = self.0.borrow_mut();
        match all.get_mut(&tenant) {
            Some(left) if *left > bytes => *left -= bytes,
            Some(_) => _ = all.remove(&tenant),
            None => {}
        }
    }
}

/// Lets one kind of a client's work take half of the shard's time.
#[derive(Default)]
pub struct Allowance {
    /// The time that each client has taken in the period.
    used: RefCell<BTreeMap<Tenant, Duration>>,
    period_end: Cell<Option<Instant>>,
}

impl Allowance {
    /// Notes time that the client has taken.
    pub fn charge(&self, tenant: Tenant, took: Duration) {
        *self.used.borrow_mut().entry(tenant).or_default() += took;
    }

    /// Whether the client has time left in the present period.
    pub fn has_time(&self, tenant: Tenant, now: Instant) -> bool {
        if self.period_end.get().is_none_or(|end| now >= end) {
            self.period_end.set(Some(now.after(PERIOD)));
            self.used.borrow_mut().clear();
        }
        self.used.borrow().get(&tenant).is_none_or(|took| *took < PERIOD / 2)
    }
}

/// A place in a queue. The next request proceeds when it is dropped.
pub struct Place {
    of: Rc<All>,
    key: (Tenant, Work),
    turn: Option<Turn>,
}

impl Queues {
    /// Waits until the client's earlier work of this kind has made room.
    pub async fn enter(&self, tenant: Tenant, work: Work) -> Place {
        let mut place = Place { of: self.all.clone(), key: (tenant, work), turn: None };
        let turns = {
            let mut all = self.all.borrow_mut();
            let new = || (Turns::private(work.at_once_max()), 0);
            let (turns, places) = all.entry(place.key).or_insert_with(new);
            *places += 1;
            turns.clone()
        };
        place.turn = Some(turns.take().await);
        place
    }

    /// Whether the client has work of this kind in its queue.
    pub fn is_busy(&self, tenant: Tenant, work: Work) -> bool {
        self.places(tenant, work) > 0
    }

    /// How many of the client's requests do this work, or wait for it.
    pub fn places(&self, tenant: Tenant, work: Work) -> usize {
        self.all.borrow().get(&(tenant, work)).map_or(0, |(_, places)| *places)
    }

    /// Notes that a handler of the client has run for so long without waiting.
    fn ran(&self, tenant: Tenant, took: Duration) {
        if took > RUN_MAX {
            let mut slow = self.slow.borrow_mut();
            if slow.len() >= SLOW_MAX {
                slow.pop_first();
            }
            let longest = slow.entry(tenant).or_default();
            *longest = took.max(*longest);
        }
    }

    /// Notes how long the shard has checked a batch of the client.
    pub fn checked(&self, tenant: Tenant, took: Duration) {
        if took >= CHECK_MIN {
            self.checks.charge(tenant, took);
        }
    }

    /// Whether the shard itself may check the client's next batch. If not, another thread does.
    pub fn may_check(&self, tenant: Tenant, now: Instant) -> bool {
        self.checks.has_time(tenant, now)
    }

    /// Waits until the client's next handler may start. Without a slow handler that is at once.
    pub async fn pace(&self, env: &impl Env, tenant: Tenant) {
        let is_slow = || self.slow.borrow().contains_key(&tenant);
        if is_slow() || self.is_busy(tenant, Work::Pace) {
            let _place = self.enter(tenant, Work::Pace).await;
            if self.slow.borrow().get(&tenant).is_some_and(|took| *took > STALL) {
                env.sleep_until(env.now().after(STALL_PAUSE)).await;
            }
            if is_slow() {
                // A task that comes from the shard's line has a new budget, so `turn` alone would let the
                // client's whole crowd run. Two yields, because a caller with a deadline polls twice at once.
                yield_now().await;
                yield_now().await;
                env.turn().await;
                self.slow.borrow_mut().remove(&tenant);
            }
        }
    }

    /// Runs a handler, and notes whether it is slow. Call [`Queues::pace`] first.
    pub async fn timed<T>(
        &self,
        env: &impl Env,
        tenant: Tenant,
        mut work: Pin<&mut (impl Future<Output = T> + ?Sized)>,
    ) -> T {
        poll_fn(|cx| {
            let (begun, polled) = (env.now(), work.as_mut().poll(cx));
            self.ran(tenant, env.now().since(begun));
            polled
        })
        .await
    }

    /// Runs a handler after [`Queues::pace`]. The broker's own work is not paced.
    pub async fn paced<T>(
        &self,
        env: &impl Env,
        tenant: Tenant,
        work: impl Future<Output = T>,
    ) -> T {
        if tenant == Tenant::BROKER {
            return work.await;
        }
        self.pace(env, tenant).await;
        self.timed(env, tenant, pin!(work)).await
    }

    /// Paces each step of a handler, because one event may wake thousands. The handler must not hold a
    /// turn that other clients wait for.
    pub async fn paced_in_steps<T>(
        &self,
        env: &impl Env,
        tenant: Tenant,
        mut work: Pin<&mut (dyn Future<Output = T> + '_)>,
    ) -> T {
        loop {
            if let Some(done) = self.paced(env, tenant, poll_once(work.as_mut())).await {
                return done;
            }
            // Until the task is woken: `work` has its waker.
            let mut is_woken = false;
            poll_fn(|_| match std::mem::replace(&mut is_woken, true) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            })
            .await;
        }
    }
}

/// Waits for a place. `None`: there is none yet, and the client has `left`.
pub async fn unless_left<T>(left: &Watch, place: impl Future<Output = T>) -> Option<T> {
    let left = async {
        let _ = left.reach(1).await;
        None
    };
    or(async { Some(place.await) }, left).await
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut all = self.of.borrow_mut();
        let (_, places) = all.get_mut(&self.key).expect("a queue outlives its places");
        *places -= 1;
        if *places == 0 {
            all.remove(&self.key);
        }
    }
}

/// TLS handshakes, which share one blocking thread, and logins. Their hosts take turns.
#[derive(Default)]
pub struct Handshakes {
    hosts: Queues,
    thread: Turns,
}

impl Handshakes {
    /// Waits for the client's earlier steps of SASL.
    pub async fn login(&self, client: Tenant) -> Place {
        self.hosts.enter(client, Work::Login).await
    }

    /// Waits for the thread, behind at most one step of each other host.
    pub async fn turn(&self, host: Tenant) -> (Place, Turn) {
        (self.hosts.enter(host, Work::Handshake).await, self.thread.take().await)
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once};
    use security::Principal;

    use super::*;

    #[test]
    fn the_checks_of_one_client_take_half_of_a_period() {
        let (queues, start) = (Queues::default(), Instant::ZERO);
        let one = Tenant::of(&Principal::anonymous(), [10, 0, 0, 1].into());
        for _ in 0..2 {
            assert!(queues.may_check(one, start));
            queues.checked(one, PERIOD / 4);
        }
        assert!(!queues.may_check(one, start) && queues.may_check(Tenant::BROKER, start));
        assert!(queues.may_check(one, start.after(PERIOD)));
    }

    #[test]
    fn a_client_that_has_stalled_the_shard_pauses_once() {
        let sim = engine::env::sim::Sim::new(1);
        let (node, queues) = (sim.node(), Rc::new(Queues::default()));
        let [one, other] =
            [1, 2].map(|n| Tenant::of(&Principal::anonymous(), [10, 0, 0, n].into()));
        let pauses = |tenant| {
            let (env, queues) = (node.env(), queues.clone());
            let paced = node.run(async move {
                let begun = env.now();
                queues.pace(&env, tenant).await;
                env.now().since(begun) >= STALL_PAUSE
            });
            paced.unwrap()
        };
        queues.ran(other, STALL);
        queues.ran(one, 2 * STALL);
        queues.ran(one, 2 * RUN_MAX);
        assert_eq!([other, one, one].map(pauses), [false, true, false]);
    }

    #[test]
    fn a_flood_of_handshakes_delays_another_host_by_one_step() {
        let [one, other] =
            [1, 2].map(|n| Tenant::of(&Principal::anonymous(), [10, 0, 0, n].into()));
        let handshakes = Handshakes::default();
        block_on(async {
            let first = handshakes.turn(one).await;
            let mut waiting = [one, one, other].map(|host| Box::pin(handshakes.turn(host)));
            for turn in &mut waiting {
                assert!(poll_once(turn).await.is_none());
            }
            drop(first);
            assert!(poll_once(&mut waiting[0]).await.is_none());
            assert!(poll_once(&mut waiting[2]).await.is_some());
        });
    }

    #[test]
    fn a_client_waits_only_for_its_own_work_of_the_same_kind() {
        let [one, other] =
            [1, 2].map(|n| Tenant::of(&Principal::anonymous(), [10, 0, 0, n].into()));
        let queues = Queues::default();
        block_on(async {
            let first = queues.enter(one, Work::Decide).await;
            let mut second = Box::pin(queues.enter(one, Work::Decide));
            assert!(poll_once(&mut second).await.is_none());
            assert!(poll_once(queues.enter(one, Work::Decide)).await.is_none());
            assert!(poll_once(queues.enter(one, Work::Describe)).await.is_some());
            assert!(poll_once(queues.enter(other, Work::Decide)).await.is_some());
            drop(first);
            assert!(poll_once(second).await.is_some());
        });
        assert!(queues.all.borrow().is_empty());
    }
}
