//! The memory that connections make a shard hold: requests that arrive or wait for their answers,
//! and answers that wait for a slow reader. Each piece is counted from its first byte until it is
//! let go, for its connection and for the shard. Small things never wait; large ones wait for room.
//!
//! A request may be let go on another shard than the one that has read it, so the counters are
//! atomic. Nobody is woken from there: `server::guard` has those who wait look again.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use std::time::Duration;

use engine::wait::Watch;

/// How long a request waits at most for the memory that it takes to answer it at length. Then it is
/// answered all the same, and the answer is sent if the shard [takes](Budget::takes) it. So nobody waits
/// for ever, whoever holds the memory.
pub const WAIT_MAX: Duration = Duration::from_secs(2);

/// An answer that is not longer may always wait for its reader, in bytes.
const SMALL_BYTES: usize = 64 << 10;
/// An answer that is not longer may do so where there is no room, as long as all together hold less
/// than twice what they may.
const MEDIUM_BYTES: usize = 1 << 20;

/// What one shard holds for its connections, and may.
pub struct Budget {
    bytes_max: usize,
    held: Arc<AtomicUsize>,
    /// Rises when there may be room again.
    looks: Watch,
    /// How many wait for room.
    waiting: Cell<usize>,
}

/// What one connection makes its shard hold.
#[derive(Debug)]
pub struct Account {
    own: AtomicUsize,
    shard: Arc<AtomicUsize>,
}

/// So many bytes are held. They count until this is dropped, on whichever shard.
#[derive(Debug)]
pub struct Held {
    account: Arc<Account>,
    bytes: usize,
}

impl Budget {
    /// An empty one with room for `bytes_max`.
    pub fn new(bytes_max: usize) -> Budget {
        Budget { bytes_max, held: Arc::default(), looks: Watch::new(0), waiting: Cell::new(0) }
    }

    /// The account of another connection.
    pub fn account(&self) -> Arc<Account> {
        Arc::new(Account { own: AtomicUsize::new(0), shard: self.held.clone() })
    }

    /// Most bytes that are to be held.
    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Bytes that are held.
    pub fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// Bytes that fit beside what is held.
    pub fn left(&self) -> usize {
        self.bytes_max.saturating_sub(self.held())
    }

    /// Whether an answer of so many bytes may wait for its reader. One that may not is not sent: its
    /// client asks again when others have read theirs.
    pub fn takes(&self, bytes: usize) -> bool {
        bytes <= SMALL_BYTES
            || bytes <= self.left()
            || (bytes <= MEDIUM_BYTES && self.held() < 2 * self.bytes_max)
    }

    /// Waits until those who wait for room are to look again.
    pub async fn change(&self) {
        let _waiting = Waiting::new(&self.waiting);
        // This watch is never closed.
        let _ = self.looks.reach(self.looks.value() + 1).await;
    }

    /// How many wait for room.
    pub fn waiting(&self) -> usize {
        self.waiting.get()
    }

    /// Has those who wait for room look again.
    pub fn look_again(&self) {
        if self.waiting() > 0 {
            self.looks.raise(self.looks.value() + 1);
        }
    }
}

/// Counts somebody who waits, until it is dropped.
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

    /// Counts so many bytes more.
    pub fn hold(self: &Arc<Account>, bytes: usize) -> Held {
        let mut held = Held { account: self.clone(), bytes: 0 };
        held.resize(bytes);
        held
    }
}

impl Held {
    /// It is so many bytes now.
    pub fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        for counter in [&self.account.own, &*self.account.shard] {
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

    #[test]
    fn what_is_held_counts_until_it_is_dropped_anywhere() {
        let budget = Budget::new(100);
        let (one, other) = (budget.account(), budget.account());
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
        let account = budget.account();
        let longest = |budget: &Budget| {
            let lengths =
                [max + 1, max, MEDIUM_BYTES + 1, MEDIUM_BYTES, SMALL_BYTES + 1, SMALL_BYTES];
            lengths.into_iter().find(|&bytes| budget.takes(bytes))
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
