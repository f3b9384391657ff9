//! The memory that connections hold on a shard: requests that are arriving or wait for their
//! responses, and responses that wait for a slow reader. Each piece counts for its connection and in
//! the shard's [`Pool`], from its first byte until it is freed.
//!
//! | piece | when memory is short |
//! |---|---|
//! | a small request or response | passes, so that nothing blocks heartbeats |
//! | a large request | waits; one at a time goes on, so that half-arrived ones cannot wait for each other |
//! | one that is longer than the reserve | also waits for its part of the whole broker's `LongRequests` |
//! | a Fetch response | shrinks: [`Account::fetch_bytes_max`] |
//! | any other response | is sent up to twice the capacity: [`Account::takes`] |
//!
//! A request may be freed on a different shard from the one that read it. That shard wakes no waiter:
//! `server::guard` makes the waiters check again.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use engine::wait::Watch;

use crate::limits::Tenant;
use crate::limits::pool::{Pool, Share, Units, reserve_of};

/// A response of up to this many bytes never waits. The socket's buffer usually takes it at once.
pub(crate) const SMALL_BYTES: usize = 64 << 10;

/// The memory that one shard holds for its connections, and its limit.
pub(crate) struct Budget {
    pool: Pool<Tenant>,
    /// Raised by each [`Account::fetch_takes`] that fails.
    was_refused: Arc<AtomicBool>,
    /// Rises when there may be room again.
    looks: Watch,
    /// Number of tasks that wait for memory.
    waiting: Cell<usize>,
}

/// The memory that one connection holds on its shard.
#[derive(Debug)]
pub struct Account {
    own: AtomicUsize,
    /// The share of its first tenant, and that of the user who has logged in since.
    first: Arc<Share>,
    user: OnceLock<Arc<Share>>,
    was_refused: Arc<AtomicBool>,
    /// The connection was closed, and its batches should free their memory rather than wait.
    pub is_closed: AtomicBool,
    /// One of them has done so. No later one may be appended, which would leave a gap.
    pub has_dropped: AtomicBool,
}

/// A number of held bytes. They count until this value is dropped, on any shard.
#[derive(Debug)]
pub struct Held {
    account: Arc<Account>,
    bytes: Units,
    /// Whether they count for the account's user.
    is_of_user: bool,
    /// Of a long request: lasts as long as its bytes.
    pub(super) permit: Option<Box<LongRequest>>,
}

/// The memory of the requests that exceed the budgets of their shards by more than the reserve.
#[derive(Debug)]
pub(crate) struct LongRequests {
    bytes_max: usize,
    held: Arc<AtomicUsize>,
}

/// A part of [`LongRequests`], until it is dropped.
#[derive(Debug)]
pub(crate) struct LongRequest {
    bytes: usize,
    held: Arc<AtomicUsize>,
}

impl LongRequests {
    pub(crate) fn new(bytes_max: usize) -> LongRequests {
        LongRequests { bytes_max, held: Arc::default() }
    }

    /// Takes `bytes` if they fit. A request that is alone always does.
    pub(crate) fn take(&self, bytes: usize) -> Option<LongRequest> {
        let more = |held| (held == 0 || held + bytes <= self.bytes_max).then_some(held + bytes);
        self.held.try_update(Ordering::Relaxed, Ordering::Relaxed, more).ok()?;
        Some(LongRequest { bytes, held: self.held.clone() })
    }
}

impl Drop for LongRequest {
    fn drop(&mut self) {
        self.held.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Budget {
    /// An empty budget of `bytes_max`.
    pub(crate) fn new(bytes_max: usize) -> Budget {
        let (was_refused, looks, waiting) = Default::default();
        Budget { pool: Pool::new(bytes_max), was_refused, looks, waiting }
    }

    /// Creates the account of a new connection.
    pub(crate) fn account(&self, tenant: Tenant) -> Arc<Account> {
        Arc::new(Account {
            own: AtomicUsize::new(0),
            first: self.pool.share(tenant),
            user: OnceLock::new(),
            was_refused: self.was_refused.clone(),
            is_closed: AtomicBool::new(false),
            has_dropped: AtomicBool::new(false),
        })
    }

    /// From now on the account's bytes count for the user who has logged in.
    pub(crate) fn log_in(&self, account: &Account, user: Tenant) {
        account.user.get_or_init(|| self.pool.share(user));
    }

    /// The limit, in bytes.
    pub(crate) fn bytes_max(&self) -> usize {
        self.pool.capacity()
    }

    /// Changes the limit. Bytes beyond it stay held.
    pub(crate) fn resize(&self, bytes_max: usize) {
        self.pool.set_capacity(bytes_max);
        self.look_again();
    }

    /// Bytes that are held.
    pub(crate) fn held(&self) -> usize {
        self.pool.held()
    }

    /// Bytes that are still free.
    pub(crate) fn left(&self) -> usize {
        self.bytes_max().saturating_sub(self.held())
    }

    /// Whether one request may begin to exceed the limit. Requests that have arrived in that way must go first.
    pub(crate) fn may_overdraw(&self) -> bool {
        self.held() <= self.bytes_max() + reserve_of(self.bytes_max())
    }

    /// Whether a task waits for memory, or a Fetch has got none since the last call.
    pub(crate) fn take_shortage(&self) -> bool {
        self.was_refused.swap(false, Ordering::Relaxed) || self.waiting.get() > 0
    }

    /// Waits for the next signal that memory may be free.
    pub(crate) async fn change(&self) {
        let _waiting = Waiting::new(&self.waiting);
        // This watch is never closed.
        let _ = self.looks.reach(self.looks.value() + 1).await;
    }

    /// Makes the tasks that wait for memory check again.
    pub(crate) fn look_again(&self) {
        if self.waiting.get() > 0 {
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
    fn share(&self) -> &Share {
        self.user.get().unwrap_or(&self.first)
    }

    /// Bytes that are held for the connection.
    pub fn held(&self) -> usize {
        self.own.load(Ordering::Relaxed)
    }

    /// Bytes that the connection may still take.
    pub fn left(&self) -> usize {
        self.share().left()
    }

    /// The most bytes that a Fetch may read now: a quarter of an empty pool, and less in the square of what is
    /// left. So `n` responses that nobody reads leave `4 / (n + 4)` of the pool to requests.
    pub fn fetch_bytes_max(&self) -> usize {
        let (left, capacity) = (self.left() as f64, self.share().capacity() as f64);
        SMALL_BYTES.max((left * left / (4.0 * capacity)) as usize)
    }

    /// Whether a Fetch may take a first batch of so many bytes, beyond those that it has reserved. One that is
    /// larger than the pool passes while half of that is free.
    pub fn fetch_takes(&self, bytes: usize) -> bool {
        let share = self.share();
        let fits = bytes <= SMALL_BYTES.max(share.left())
            || share.held_by_all() <= self.held() + share.capacity() / 2;
        if !fits {
            self.was_refused.store(true, Ordering::Relaxed);
        }
        fits
    }

    /// Whether a response of this size may wait for its reader. If not, it is not sent, and its
    /// client retries when others have read theirs.
    pub fn takes(&self, bytes: usize) -> bool {
        let share = self.share();
        let fits = bytes <= SMALL_BYTES
            || share.held_by_all() < 2 * share.capacity() + self.held()
            || bytes <= share.left();
        if !fits {
            self.was_refused.store(true, Ordering::Relaxed);
        }
        fits
    }

    /// Counts `bytes` more as held.
    pub fn hold(self: &Arc<Account>, bytes: usize) -> Held {
        let is_of_user = self.user.get().is_some();
        let mut held =
            Held { account: self.clone(), bytes: Units::default(), is_of_user, permit: None };
        held.resize(bytes);
        held
    }
}

impl Held {
    /// Changes the held amount to `bytes`.
    #[inline]
    pub fn resize(&mut self, bytes: usize) {
        if bytes != self.bytes.count() {
            self.change_to(bytes);
        }
    }

    fn change_to(&mut self, bytes: usize) {
        let account = &*self.account;
        // Wraps on the way down; the sum is never negative.
        account.own.fetch_add(bytes.wrapping_sub(self.bytes.count()), Ordering::Relaxed);
        let user = account.user.get();
        if user.is_some() && !std::mem::replace(&mut self.is_of_user, true) {
            account.first.resize(&mut self.bytes, 0);
        }
        user.unwrap_or(&account.first).resize(&mut self.bytes, bytes);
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

    const HOST: Tenant = Tenant::COORDINATORS;
    const MIB: usize = 1 << 20;

    #[test]
    fn bytes_from_before_a_login_follow_their_user() {
        let budget = Budget::new(320);
        let [user, stranger] = [(); 2].map(|()| budget.account(HOST));
        let (mut early, unchanged) = (user.hold(100), user.hold(3));
        budget.log_in(&user, Tenant::of_key("user"));
        early.resize(400);
        assert_eq!((user.left(), stranger.left()), (0, 7));
        drop((early, unchanged));
        assert_eq!((user.held(), budget.held()), (0, 0));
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
    fn unread_fetch_responses_leave_room_for_requests() {
        let account = Budget::new(256 * MIB).account(HOST);
        assert_eq!(account.fetch_bytes_max(), 64 * MIB);
        let _unread = Vec::from_iter((0..100).map(|_| account.hold(account.fetch_bytes_max())));
        assert!(account.left() > 8 * MIB, "{}", account.left());
    }

    #[test]
    fn responses_stop_at_twice_the_capacity_and_long_batches_earlier() {
        let budget = Budget::new(8 * MIB);
        let [reader, other] = [(); 2].map(|()| budget.account(HOST));
        let passing = [4, 5, 15, 16].map(|mib| {
            let _held = other.hold(mib * MIB);
            assert!(reader.takes(SMALL_BYTES) && reader.fetch_takes(SMALL_BYTES));
            (reader.fetch_takes(50 * MIB), reader.takes(50 * MIB), budget.take_shortage())
        });
        assert_eq!(
            passing,
            [(true, true, false), (false, true, true), (false, true, true), (false, false, true)]
        );
    }

    #[test]
    fn long_requests_share_their_memory_and_one_alone_may_exceed_it() {
        let all = LongRequests::new(100);
        let longest = all.take(500).expect("it is alone");
        assert!(all.take(1).is_none());
        drop(longest);
        let taken = [60, 50, 40].map(|bytes| all.take(bytes));
        assert_eq!(taken.each_ref().map(Option::is_some), [true, false, true]);
    }

    #[test]
    fn those_who_wait_are_told_to_look() {
        let budget = Budget::new(1);
        block_on(async {
            let mut change = Box::pin(budget.change());
            assert_eq!(poll_once(&mut change).await, None);
            assert!(budget.take_shortage());
            budget.look_again();
            assert_eq!(poll_once(&mut change).await, Some(()));
            drop(change);
            assert!(!budget.take_shortage());
        });
    }
}
