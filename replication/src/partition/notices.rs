//! The partitions of a shard that have something to send. The code that sends proposals and runs
//! fetch streams waits here, and checks only these partitions.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use engine::ids::TopicPartition;
use engine::wait::{Semaphore, SemaphorePermit, Watch};

use super::uncommitted::OfShard;

/// Most followers of a shard that move their log's start at a time. They share their flushes.
const DELETING_MAX: u64 = 1_024;
/// Most that truncate their log at a time. Other logs' flushes wait behind theirs.
const PREPARING_MAX: u64 = 16;
/// Once those that wait have copied so many bytes of batches, the others fetch theirs again later.
const COPIED_BYTES_MAX: usize = 32 << 20;

/// The list, one per shard. Cloning shares it.
#[derive(Clone)]
pub struct Notices(Rc<Inner>);

struct Inner {
    noted: RefCell<BTreeSet<TopicPartition>>,
    timed: RefCell<Vec<TopicPartition>>,
    /// Rises when `timed` gets its first partition.
    first_timed: Watch,
    /// Raised with each notice.
    count: Watch,
    deleting: Semaphore,
    preparing: Semaphore,
    copied_bytes: Cell<usize>,
    uncommitted: Rc<OfShard>,
    newcomers: Rc<()>,
}

/// A leader's batch that waits until its log is prepared.
pub(super) struct Copied(Notices, pub Vec<u8>);

impl Drop for Copied {
    fn drop(&mut self) {
        self.0.0.copied_bytes.update(|bytes| bytes - self.1.len());
    }
}

impl Default for Notices {
    fn default() -> Notices {
        Notices::new(Arc::default())
    }
}

impl Notices {
    /// The list of one shard. All shards of a broker get the same counter, which begins at zero.
    pub fn new(uncommitted_mib: Arc<AtomicU64>) -> Notices {
        let deleting = Semaphore::new(DELETING_MAX);
        let uncommitted = Rc::new(OfShard::new(uncommitted_mib));
        Notices(Rc::new(Inner {
            noted: RefCell::default(),
            timed: RefCell::default(),
            first_timed: Watch::new(0),
            count: Watch::new(0),
            deleting,
            preparing: Semaphore::new(PREPARING_MAX),
            copied_bytes: Cell::new(0),
            uncommitted,
            newcomers: Rc::default(),
        }))
    }

    pub(super) fn note(&self, id: TopicPartition) {
        if self.0.noted.borrow_mut().insert(id) {
            self.0.count.raise(self.0.count.value() + 1);
        }
    }

    pub(super) fn note_timed(&self, id: TopicPartition) {
        if !self.has_timed() {
            self.0.first_timed.raise(self.0.first_timed.value() + 1);
        }
        self.0.timed.borrow_mut().push(id);
    }

    /// Whether [`Notices::take_timed`] has any.
    pub fn has_timed(&self) -> bool {
        !self.0.timed.borrow().is_empty()
    }

    /// Waits until it has.
    pub async fn timed(&self) {
        while !self.has_timed() {
            let _ = self.0.first_timed.reach(self.0.first_timed.value() + 1).await;
        }
    }

    /// Takes the partitions for which the passing of time may matter: leaders that wait for a follower or for the
    /// controller, and followers that have refused their leader. Call [`super::Partition::on_tick`] for each.
    pub fn take_timed(&self) -> Vec<TopicPartition> {
        self.0.timed.take()
    }

    pub(super) fn uncommitted(&self) -> Rc<OfShard> {
        self.0.uncommitted.clone()
    }

    pub(super) fn newcomers(&self) -> Rc<()> {
        self.0.newcomers.clone()
    }

    /// Waits until one more follower of the shard may move its start.
    pub(super) async fn turn_to_delete(&self) -> SemaphorePermit {
        self.0.deleting.take().await
    }

    /// Waits until one more follower of the shard may prepare its log for a leader.
    pub(super) async fn turn_to_prepare(&self) -> SemaphorePermit {
        self.0.preparing.take().await
    }

    /// Copies a batch, unless the shard has too many copies.
    pub(super) fn copy(&self, batch: &[u8]) -> Option<Copied> {
        (self.0.copied_bytes.get() < COPIED_BYTES_MAX).then(|| {
            self.0.copied_bytes.update(|bytes| bytes + batch.len());
            Copied(self.clone(), batch.to_vec())
        })
    }

    /// Rises with each notice; take its value, then the list, then wait for one more.
    pub fn count(&self) -> Watch {
        self.0.count.clone()
    }

    /// Takes the list: look at [`super::Partition::ask`] and [`super::Partition::follow_news`] of
    /// each.
    pub fn take(&self) -> BTreeSet<TopicPartition> {
        std::mem::take(&mut *self.0.noted.borrow_mut())
    }
}

#[test]
fn copies_count_until_they_are_dropped() {
    let notices = Notices::default();
    let (_most, last) = (notices.copy(&vec![0; COPIED_BYTES_MAX - 1]), notices.copy(&[0]));
    assert!(last.is_some() && notices.copy(&[0]).is_none());
    drop(last);
    assert!(notices.copy(&[0]).is_some());
}
