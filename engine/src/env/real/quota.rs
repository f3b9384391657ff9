//! Divides a device's queue among the shards that use it. A parked or idle shard takes no part of it.
//!
//! Each shard has permits of its own, so no operation waits for another thread. A shard that takes one says so a few
//! times a second, counts the others that have done that lately, and resizes its permits to its share.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crate::time::Instant;
use crate::wait::{Semaphore, SemaphorePermit};

/// Most operations of one kind that all shards together run on a device, as long as each keeps [`AT_ONCE_MIN`]. Each takes a
/// thread, or a worker of the kernel. Flushes that overlap share a commit of the file system's journal, and a flush of
/// the device's cache.
pub(super) const AT_ONCE_MAX: u64 = 32;
const AT_ONCE_MIN: u64 = 2;
/// A shard that uses the device reviews its share so often …
const REVIEW_EVERY: Duration = Duration::from_millis(100);
/// … and counts as a user for so long after that.
const USER_FOR: Duration = Duration::from_millis(500);

/// By shard: the time until which it counts as a user, in nanoseconds.
pub(super) struct Users(Box<[AtomicU64]>);

impl Users {
    pub(super) fn new(shards: usize) -> Arc<Users> {
        Arc::new(Users((0..shards).map(|_| AtomicU64::new(0)).collect()))
    }
}

/// One shard's permits for one kind of operation.
pub(super) struct Quota {
    permits: Semaphore,
    users: Arc<Users>,
    shard: usize,
    review_at: Cell<Instant>,
    share_max: u64,
}

impl Quota {
    pub(super) fn new(users: &Arc<Users>, shard: usize) -> Quota {
        let permits = Semaphore::new(AT_ONCE_MIN);
        Quota {
            permits,
            users: users.clone(),
            shard,
            review_at: Cell::default(),
            share_max: AT_ONCE_MAX,
        }
    }

    /// The same with a smaller share for a lone user.
    pub(super) fn at_most(self, share_max: u64) -> Quota {
        Quota { share_max, ..self }
    }

    pub(super) async fn take(&self, now: Instant) -> SemaphorePermit {
        if now >= self.review_at.get() {
            self.review_at.set(now.after(REVIEW_EVERY));
            self.users.0[self.shard].store(now.after(USER_FOR).nanos(), Relaxed);
            let users = self.users.0.iter().filter(|until| until.load(Relaxed) > now.nanos());
            self.permits
                .resize((AT_ONCE_MAX / users.count() as u64).clamp(AT_ONCE_MIN, self.share_max));
        }
        self.permits.take().await
    }
}

#[test]
fn the_shards_that_use_a_device_divide_its_queue() {
    use futures_lite::future::{block_on, poll_once};
    let users = Users::new(64);
    let quotas = Vec::from_iter((0..64).map(|shard| Quota::new(&users, shard)));
    let share = |shard: usize, millis: u64| {
        let now = Instant::ZERO.after(Duration::from_millis(millis));
        Vec::from_iter(std::iter::from_fn(|| block_on(poll_once(quotas[shard].take(now))))).len()
    };
    assert_eq!([share(0, 0), share(9, 10), share(0, 20)], [32, 16, 32]);
    (1..64).for_each(|shard| _ = share(shard, 200));
    assert_eq!([share(63, 300), share(63, 900)], [2, 32]);
}
