//! The memory that connections hold on a shard: requests that are arriving or wait for their
//! responses, and responses that wait for a slow reader. Each piece counts for its connection and
//! for the shard, from its first byte until it is freed. Small pieces never wait; large ones wait
//! for memory.
//!
//! One host cannot take the memory from all others: however much it holds, they have a quarter of the
//! limit together. Nor can a few hosts: each one may hold a 64th, until all hold half as much again as the limit.
//!
//! A request may be freed on a different shard from the one that read it, so the counters are
//! atomic. That shard wakes no waiter: `server::guard` makes the waiters check again.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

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

/// Each host may hold this fraction of the budget, also when others have used it up.
const SHARE_OF_HOST: usize = 64;

/// The memory that one shard holds for its connections, and its limit.
pub struct Budget {
    bytes_max: usize,
    held: Arc<AtomicUsize>,
    /// The bytes of each host, and of the one that was last seen to hold most.
    hosts: RefCell<BTreeMap<IpAddr, Weak<AtomicUsize>>>,
    largest: RefCell<Arc<AtomicUsize>>,
    /// Rises when there may be room again.
    looks: Watch,
    /// Number of tasks that wait for memory.
    waiting: Cell<usize>,
}

/// The memory that one connection holds on its shard.
#[derive(Debug)]
pub struct Account {
    own: AtomicUsize,
    host: Arc<AtomicUsize>,
    shard: Arc<AtomicUsize>,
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
}

impl Budget {
    /// An empty budget of `bytes_max`.
    pub fn new(bytes_max: usize) -> Budget {
        let (held, hosts, largest, looks, waiting) = Default::default();
        Budget { bytes_max, held, hosts, largest, looks, waiting }
    }

    /// Creates the account of a new connection from `host`.
    pub fn account(&self, host: IpAddr) -> Arc<Account> {
        let mut hosts = self.hosts.borrow_mut();
        let known = hosts.entry(host).or_default();
        let host = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&host);
        let (own, is_closed, has_dropped) = Default::default();
        Arc::new(Account { own, host, shard: self.held.clone(), is_closed, has_dropped })
    }

    /// About how many accounts a host has.
    pub fn accounts(&self, host: IpAddr) -> usize {
        self.hosts.borrow().get(&host).map_or(0, Weak::strong_count)
    }

    /// Forgets the hosts that have no connection any more.
    pub fn forget_hosts(&self) {
        self.hosts.borrow_mut().retain(|_, host| host.strong_count() > 0);
    }

    /// The limit, in bytes.
    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Bytes that are held.
    pub fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// Bytes that are still free.
    pub fn left(&self) -> usize {
        self.bytes_max.saturating_sub(self.held())
    }

    /// Bytes that this connection may still take.
    pub fn left_for(&self, account: &Account) -> usize {
        let most = self.largest.borrow().load(Ordering::Relaxed);
        if account.host.load(Ordering::Relaxed) > most {
            self.largest.replace(account.host.clone());
        }
        let own = (self.bytes_max / SHARE_OF_HOST).saturating_sub(account.held_by_host());
        let overdraft = (self.bytes_max + self.bytes_max / 2).saturating_sub(self.held());
        let left = self.left().max(own.min(overdraft));
        if Arc::ptr_eq(&account.host, &self.largest.borrow()) {
            return left;
        }
        left.max((self.bytes_max / 4).saturating_sub(self.held().saturating_sub(most)))
    }

    /// Whether the connection's host holds little, while another one holds most of the limit. Closing
    /// it would help nobody.
    pub fn is_bystander(&self, account: &Account) -> bool {
        let most = self.largest.borrow().load(Ordering::Relaxed);
        most > self.bytes_max / 2
            && !Arc::ptr_eq(&account.host, &self.largest.borrow())
            && self.held().saturating_sub(most) < self.bytes_max / 8
    }

    /// Whether a response of this size may wait for its reader. If not, it is not sent, and its
    /// client retries when others have read theirs.
    pub fn takes(&self, account: &Account, bytes: usize) -> bool {
        bytes <= SMALL_BYTES
            || bytes <= self.left_for(account)
            || (bytes <= MEDIUM_BYTES && self.held() < 2 * self.bytes_max)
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
        self.host.load(Ordering::Relaxed)
    }

    /// Counts `bytes` more as held.
    pub fn hold(self: &Arc<Account>, bytes: usize) -> Held {
        let mut held = Held { account: self.clone(), bytes: 0 };
        held.resize(bytes);
        held
    }
}

impl Held {
    /// Changes the held amount to `bytes`.
    pub fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        for counter in [&self.account.own, &*self.account.host, &*self.account.shard] {
            // Wraps on the way down; the sum is never negative.
            counter.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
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
        assert_eq!([&greedy[1], &other].map(|account| budget.left_for(account)), [0, 5]);
        assert!(!budget.is_bystander(&one) && !budget.is_bystander(&greedy[1]));
        drop(some);
        assert!(budget.is_bystander(&one) && !budget.is_bystander(&greedy[1]));
        drop((all, one, other));
        budget.forget_hosts();
        assert_eq!(budget.hosts.borrow().len(), 1);
    }

    #[test]
    fn each_host_has_its_share_until_the_overdraft_is_used_up() {
        let budget = Budget::new(640);
        let [one, two, small] = [1, 2, 3].map(|n| budget.account([10, 0, 0, n].into()));
        let (_all, mut more) = (one.hold(640), two.hold(200));
        assert_eq!([&one, &two, &small].map(|account| budget.left_for(account)), [0, 0, 10]);
        let _some = small.hold(4);
        assert_eq!(budget.left_for(&small), 6);
        more.resize(315);
        assert_eq!(budget.left_for(&small), 1);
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
