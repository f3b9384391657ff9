//! Costly work waits for a permit of its kind.
//!
//! Clients may open thousands of connections and send a request on each. Only a few of them are at work, so the
//! shard holds the memory of a few. Each kind has one [`FairSemaphore`], which serves tenants round robin.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use engine::ids::BrokerId;
use engine::log::BlockingQueue;
use engine::wait::{FairSemaphore, Permit, Watch};
use futures_lite::future::or;

use crate::limits::Tenant;

/// A kind of costly work. Each has its own permits, so that a wait for a device delays no other kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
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
    /// Holding a recompressed batch until it is appended.
    Copy(BlockingQueue),
    /// Waiting for another log to give up its open file.
    Claim,
    /// Waiting for room in the journal of this log directory.
    Journal(usize),
    /// Writing the markers of a transaction to a few partitions of this leader.
    Mark(BrokerId),
    /// The same for many partitions.
    MarkMany(BrokerId),
    /// Asking this broker whether a transaction is open.
    Confirm(BrokerId),
    /// Receiving a request beyond the shard's budget.
    Overdraft,
    /// Starting a wide Produce or Fetch for which that budget has no room.
    Wide,
    /// A read for which it has no room.
    Read,
    /// Storing the new starts of a DeleteRecords. Retention and compaction wait behind it in each of its logs.
    Delete,
    /// Opening a partition that a request names. It takes the threads that the journal needs, too.
    Open,
}

impl Work {
    /// Its permits on one shard, and the reserve for tenants that hold none. Work that takes much memory has few.
    /// Work that mostly waits for a device or a peer has a large reserve, so that a slow one stops few tenants.
    fn semaphore(self) -> FairSemaphore<Tenant> {
        let (permits, reserve) = match self {
            // One, so that followers wait behind a single batch, and the budget is exceeded by a single request.
            Work::Journal(_) | Work::Overdraft => (1, 0),
            Work::Describe => (1, 1),
            Work::Search | Work::Oversized => (1, 3),
            // One, so that each request sees the quota of mutations that the one before has used.
            Work::Decide | Work::Forward | Work::Lookup => (1, 15),
            // A member's second request ends its first one.
            Work::Member(_) => (2, 0),
            Work::Delete => (2, 30),
            Work::Copy(_) | Work::Wide => (4, 4),
            Work::Gather(_) | Work::Claim | Work::Open => (4, 28),
            Work::Long(_) | Work::Read => (16, 48),
            // Together these are the calls that a shard makes to one broker at once.
            Work::Mark(_) => (64, 0),
            Work::MarkMany(_) => (16, 0),
            Work::Confirm(_) => (32, 16),
        };
        FairSemaphore::new(permits, reserve)
    }
}

type Semaphores = RefCell<BTreeMap<Work, FairSemaphore<Tenant>>>;

/// The semaphores of one shard. Each exists as long as a permit of it is held or awaited.
#[derive(Default)]
pub(crate) struct Queues(Rc<Semaphores>);

/// A permit for some work. The next request proceeds when it is dropped.
pub(crate) struct WorkPermit {
    of: Rc<Semaphores>,
    work: Work,
    permit: Option<Permit<Tenant>>,
}

impl Queues {
    /// Waits for a permit.
    pub(crate) async fn enter(&self, tenant: Tenant, work: Work) -> WorkPermit {
        let mut place = WorkPermit { of: self.0.clone(), work, permit: None };
        let semaphore = self.0.borrow_mut().entry(work).or_insert_with(|| work.semaphore()).clone();
        place.permit = Some(semaphore.acquire(tenant).await);
        place
    }
}

impl Drop for WorkPermit {
    fn drop(&mut self) {
        self.permit = None;
        let mut all = self.of.borrow_mut();
        if all.get(&self.work).is_some_and(FairSemaphore::is_idle) {
            all.remove(&self.work);
        }
    }
}

/// Waits for a place. `None`: there is none yet, and the client has `left`.
pub(crate) async fn unless_left<T>(left: &Watch, place: impl Future<Output = T>) -> Option<T> {
    let left = async {
        let _ = left.reach(1).await;
        None
    };
    or(async { Some(place.await) }, left).await
}

/// The steps of TLS handshakes, which share one blocking thread, and those of logins.
pub(crate) struct Handshakes {
    thread: FairSemaphore<Tenant>,
    logins: FairSemaphore<Tenant>,
}

impl Default for Handshakes {
    fn default() -> Handshakes {
        Handshakes { thread: FairSemaphore::new(1, 0), logins: FairSemaphore::new(1, 63) }
    }
}

impl Handshakes {
    /// Waits for the client's earlier steps of SASL.
    pub(crate) async fn login(&self, client: Tenant) -> Permit<Tenant> {
        self.logins.acquire(client).await
    }

    /// Waits for the thread, behind at most one step of each other host.
    pub(crate) async fn turn(&self, host: Tenant) -> Permit<Tenant> {
        self.thread.acquire(host).await
    }
}

#[test]
fn work_waits_only_for_its_own_kind_and_leaves_nothing_behind() {
    use futures_lite::future::{block_on, poll_once};
    let ([one, other], queues) = (["a", "b"].map(Tenant::of_key), Queues::default());
    block_on(async {
        let first = queues.enter(one, Work::Decide).await;
        let [mut second, mut third] = [(); 2].map(|()| Box::pin(queues.enter(one, Work::Decide)));
        assert!(poll_once(&mut second).await.is_none() && poll_once(&mut third).await.is_none());
        assert!(poll_once(queues.enter(one, Work::Describe)).await.is_some());
        assert!(poll_once(queues.enter(other, Work::Decide)).await.is_some());
        drop(first);
        assert!(poll_once(second).await.is_some());
    });
    assert!(queues.0.borrow().is_empty());
}
