//! The memory that connections hold on a shard: requests that are arriving or wait for their
//! responses, and responses that wait for a slow reader. Each piece counts for its connection and
//! for the shard, from its first byte until it is freed. Small pieces never wait; large ones wait
//! for memory.
//!
//! A few hosts cannot take the memory from all others, however much they hold. A host may always hold a
//! quarter of the limit, if the hosts would use less than half of it with a quarter each at most. The same goes for a
//! 16th and a 64th. So it takes 32 hosts to leave another one nothing, and the shares add up to twice the limit at most.
//! Among many modest hosts, each may hold a 64th until all hold half as much again as the limit.
//! Each user who has logged in from a host counts as a host of its own, because a proxy gives all the same address.
//!
//! A request may be freed on a different shard from the one that read it, so the counters are
//! atomic. That shard wakes no waiter: `server::guard` makes the waiters check again.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use std::time::Duration;

use engine::wait::Watch;

/// Longest time that a request waits for the memory for a long response. After that it runs anyway,
/// and the response is sent if the shard [takes](Budget::takes) it. So no request waits forever, no
/// matter which connection holds the memory.
pub const WAIT_MAX: Duration = Duration::from_secs(2);

/// A response of up to this many bytes may always wait for its reader.
const SMALL_BYTES: usize = 64 << 10;
/// A response of up to this many bytes may wait even if it does not fit, as long as all connections
/// together hold less than twice the budget.
const MEDIUM_BYTES: usize = 1 << 20;

/// The fractions of the budget that a host may hold when larger hosts have used it up, in falling size.
const SHARES: [usize; 3] = [4, 16, 64];

/// The memory that one shard holds for its connections, and its limit.
pub struct Budget {
    totals: Arc<Totals>,
    /// The bytes of each host.
    hosts: RefCell<BTreeMap<Host, Weak<AtomicUsize>>>,
    /// Rises when there may be room again.
    looks: Watch,
    /// Number of tasks that wait for memory.
    waiting: Cell<usize>,
}

/// An address, and the number of a user who has logged in from there.
type Host = (IpAddr, Option<i64>);

/// The sums over all hosts, in bytes.
#[derive(Debug, Default)]
struct Totals {
    bytes_max: usize,
    held: AtomicUsize,
    /// The part that hosts hold beyond each of the [`SHARES`].
    beyond: [AtomicUsize; SHARES.len()],
}

/// The memory that one connection holds on its shard.
#[derive(Debug)]
pub struct Account {
    own: AtomicUsize,
    host: Arc<AtomicUsize>,
    /// Replaces `host` after a login.
    user: OnceLock<Arc<AtomicUsize>>,
    shard: Arc<Totals>,
    /// The connection was closed, and its batches should free their memory rather than wait.
    pub is_closed: AtomicBool,
    /// One of them has done so. No later one may be appended, which would leave a gap.
    pub has_dropped: AtomicBool,
}

/// A number of held bytes. They count until this value is dropped, on any shard.
#[derive(Debug)]
pub struct Held {
    account: Arc<Account>,
    bytes: usize,
    /// Whether they count for the account's user.
    is_of_user: bool,
}

impl Budget {
    /// An empty budget of `bytes_max`.
    pub fn new(bytes_max: usize) -> Budget {
        let (hosts, looks, waiting) = Default::default();
        Budget {
            totals: Arc::new(Totals { bytes_max, ..Totals::default() }),
            hosts,
            looks,
            waiting,
        }
    }

    /// Creates the account of a new connection from `host`.
    pub fn account(&self, host: IpAddr) -> Arc<Account> {
        let (host, shard) = (self.counter((host, None)), self.totals.clone());
        let (own, user, is_closed, has_dropped) = Default::default();
        Arc::new(Account { own, host, user, shard, is_closed, has_dropped })
    }

    /// From now on the account's bytes count for this user of its `host`.
    pub fn log_in(&self, account: &Account, host: IpAddr, user: i64) {
        account.user.get_or_init(|| self.counter((host, Some(user))));
    }

    fn counter(&self, host: Host) -> Arc<AtomicUsize> {
        let mut hosts = self.hosts.borrow_mut();
        let known = hosts.entry(host).or_default();
        let counter = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&counter);
        counter
    }

    /// About how many accounts a host has.
    pub fn accounts(&self, host: IpAddr) -> usize {
        self.hosts.borrow().get(&(host, None)).map_or(0, Weak::strong_count)
    }

    /// Forgets the hosts that have no connection any more.
    pub fn forget_hosts(&self) {
        self.hosts.borrow_mut().retain(|_, host| host.strong_count() > 0);
    }

    /// The limit, in bytes.
    pub fn bytes_max(&self) -> usize {
        self.totals.bytes_max
    }

    /// Bytes that are held.
    pub fn held(&self) -> usize {
        self.totals.held.load(Ordering::Relaxed)
    }

    /// Bytes that are still free.
    pub fn left(&self) -> usize {
        self.bytes_max().saturating_sub(self.held())
    }

    /// Bytes that this connection may still take.
    pub fn left_for(&self, account: &Account) -> usize {
        let (max, held, own) = (self.bytes_max(), self.held(), account.held_by_host());
        let shares = SHARES.iter().zip(&self.totals.beyond).map(|(share, beyond)| {
            let within = held.saturating_sub(beyond.load(Ordering::Relaxed));
            (max / share).saturating_sub(own).min((max / 2).saturating_sub(within))
        });
        let least = (max / SHARES[2]).saturating_sub(own).min((max + max / 2).saturating_sub(held));
        shares.fold(self.left().max(least), usize::max)
    }

    /// The most bytes that a host may keep, if those with more gave up a quarter of all that is in
    /// use, and all that exceeds the limit. Hosts with no more than that are not the cause of a shortage.
    pub fn fair_bytes(&self) -> usize {
        let hosts = self.hosts.borrow();
        let each = hosts.values().filter_map(Weak::upgrade).map(|it| it.load(Ordering::Relaxed));
        let mut each: Vec<usize> = each.collect();
        each.sort_unstable();
        let mut left = self.held().min(self.bytes_max()) / 4 * 3;
        for (at, held) in each.iter().enumerate() {
            let fair = left / (each.len() - at);
            if *held > fair {
                return fair;
            }
            left -= held;
        }
        usize::MAX
    }

    /// Whether a response of this size may wait for its reader. If not, it is not sent, and its
    /// client retries when others have read theirs.
    pub fn takes(&self, account: &Account, bytes: usize) -> bool {
        bytes <= SMALL_BYTES
            || bytes <= self.left_for(account)
            || (bytes <= MEDIUM_BYTES && self.held() < 2 * self.bytes_max())
    }

    /// Waits for the next signal that memory may be free.
    pub async fn change(&self) {
        let _waiting = Waiting::new(&self.waiting);
        // This watch is never closed.
        let _ = self.looks.reach(self.looks.value() + 1).await;
    }

    /// Number of tasks that wait for memory.
    pub fn waiting(&self) -> usize {
        self.waiting.get()
    }

    /// Makes the tasks that wait for memory check again.
    pub fn look_again(&self) {
        if self.waiting() > 0 {
            self.looks.raise(self.looks.value() + 1);
        }
    }
}

/// Counts one waiting task until it is dropped.
struct Waiting<'b>(&'b Cell<usize>);

impl Waiting<'_> {
    fn new(count: &Cell<usize>) -> Waiting<'_> {
        count.set(count.get() + 1);
        Waiting(count)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

impl Account {
    /// Bytes that are held for the connection.
    pub fn held(&self) -> usize {
        self.own.load(Ordering::Relaxed)
    }

    /// Bytes that are held for all connections of its host.
    pub fn held_by_host(&self) -> usize {
        self.user.get().unwrap_or(&self.host).load(Ordering::Relaxed)
    }

    /// [`Budget::left`] of the connection's shard, for a task on another one.
    pub(crate) fn left_on_shard(&self) -> usize {
        self.shard.bytes_max.saturating_sub(self.shard.held.load(Ordering::Relaxed))
    }

    /// Counts `bytes` more as held.
    pub fn hold(self: &Arc<Account>, bytes: usize) -> Held {
        let is_of_user = self.user.get().is_some();
        let mut held = Held { account: self.clone(), bytes: 0, is_of_user };
        held.resize(bytes);
        held
    }
}

impl Held {
    /// Changes the held amount to `bytes`.
    pub fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        let Account { own, host, user, shard, .. } = &*self.account;
        // Wraps on the way down; the sum is never negative.
        let change = bytes.wrapping_sub(before);
        own.fetch_add(change, Ordering::Relaxed);
        match user.get() {
            None => shard.count(host, change),
            Some(user) if self.is_of_user => shard.count(user, change),
            Some(user) => {
                self.is_of_user = true;
                shard.count(host, before.wrapping_neg());
                shard.count(user, bytes);
            }
        }
    }
}

impl Totals {
    /// Adds a wrapping `change` to the bytes of a host.
    fn count(&self, host: &AtomicUsize, change: usize) {
        self.held.fetch_add(change, Ordering::Relaxed);
        let had = host.fetch_add(change, Ordering::Relaxed);
        for (share, beyond) in SHARES.iter().zip(&self.beyond) {
            let over = |held: usize| held.saturating_sub(self.bytes_max / share);
            let change = over(had.wrapping_add(change)).wrapping_sub(over(had));
            if change != 0 {
                beyond.fetch_add(change, Ordering::Relaxed);
            }
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once};

    use super::*;

    const HOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    #[test]
    fn a_host_that_holds_everything_leaves_the_others_a_quarter() {
        let budget = Budget::new(100);
        let greedy = [(); 2].map(|()| budget.account(HOST));
        let [one, other] = [1, 2].map(|n| budget.account([10, 0, 0, n].into()));
        let all = greedy[0].hold(300);
        assert_eq!([&greedy[1], &one].map(|account| budget.left_for(account)), [0, 25]);
        let some = one.hold(20);
        assert_eq!([&greedy[1], &other].map(|account| budget.left_for(account)), [0, 6]);
        assert_eq!(budget.fair_bytes(), 55);
        drop((some, all, one, other));
        assert!(budget.totals.beyond.iter().all(|it| it.load(Ordering::Relaxed) == 0));
        budget.forget_hosts();
        assert_eq!(budget.hosts.borrow().len(), 1);
    }

    #[test]
    fn hosts_that_hold_any_amount_leave_the_next_one_a_share() {
        let budget = Budget::new(640);
        let mut held = Vec::new();
        let left = Vec::from_iter((0..33).map(|n| {
            let account = budget.account([10, 0, 0, n].into());
            let left = budget.left_for(&account);
            held.push(account.hold(1_000));
            left
        }));
        assert_eq!(left, [&[640, 160][..], &[40; 6], &[10; 24], &[0]].concat());
        assert_eq!((left.iter().sum::<usize>(), budget.fair_bytes()), (2 * 640, 480 / 33));
    }

    #[test]
    fn modest_hosts_overdraw_by_half() {
        let budget = Budget::new(640);
        let held = (0..200).map(|n| budget.account([10, 0, 0, n].into()));
        let _held = Vec::from_iter(held.map(|it| it.hold(budget.left_for(&it).min(8))));
        assert_eq!(budget.held(), 960);
    }

    #[test]
    fn bytes_from_before_a_login_follow_their_user() {
        let budget = Budget::new(100);
        let [user, stranger] = [(); 2].map(|()| budget.account(HOST));
        let (mut early, unchanged) = (user.hold(10), user.hold(3));
        budget.log_in(&user, HOST, 7);
        early.resize(120);
        assert_eq!((user.held_by_host(), stranger.held_by_host()), (120, 3));
        assert_eq!((budget.left_for(&user), budget.left_for(&stranger)), (0, 22));
        drop((early, unchanged));
        assert_eq!((user.held_by_host(), stranger.held_by_host(), budget.held()), (0, 0, 0));
    }

    #[test]
    fn what_is_held_counts_until_it_is_dropped_anywhere() {
        let budget = Budget::new(100);
        let (one, other) = (budget.account(HOST), budget.account(HOST));
        let mut first = one.hold(30);
        let second = other.hold(50);
        assert_eq!((one.held(), other.held(), budget.held(), budget.left()), (30, 50, 80, 20));
        first.resize(60);
        assert_eq!((budget.held(), budget.left()), (110, 0));
        first.resize(10);
        std::thread::spawn(move || drop(second)).join().expect("no panic");
        assert_eq!((one.held(), other.held(), budget.held()), (10, 0, 10));
        drop(first);
        assert_eq!((one.held(), budget.left()), (0, 100));
    }

    #[test]
    fn the_longer_an_answer_the_more_room_it_needs() {
        let max = 8 << 20;
        let budget = Budget::new(max);
        let account = budget.account(HOST);
        let longest = |budget: &Budget| {
            let lengths =
                [max + 1, max, MEDIUM_BYTES + 1, MEDIUM_BYTES, SMALL_BYTES + 1, SMALL_BYTES];
            lengths.into_iter().find(|&bytes| budget.takes(&account, bytes))
        };
        assert_eq!(longest(&budget), Some(max));
        let _full = account.hold(max);
        assert_eq!(longest(&budget), Some(MEDIUM_BYTES));
        let _fuller = account.hold(max);
        assert_eq!(longest(&budget), Some(SMALL_BYTES));
    }

    #[test]
    fn those_who_wait_are_told_to_look() {
        let budget = Budget::new(1);
        block_on(async {
            let mut change = Box::pin(budget.change());
            assert_eq!(poll_once(&mut change).await, None);
            assert_eq!(budget.waiting(), 1);
            budget.look_again();
            assert_eq!(poll_once(&mut change).await, Some(()));
            drop(change);
            assert_eq!(budget.waiting(), 0);
        });
    }
}
