//! The partitions of a shard that have something to send. The code that sends proposals and runs
//! fetch streams waits here, and checks only these partitions.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use engine::ids::TopicPartition;
use engine::wait::{Turn, Turns, Watch};

use super::uncommitted::OfShard;

/// Most followers of a shard that move their log's start at a time.
const DELETING_MAX: u64 = 8;
/// Most that truncate their log at a time. Other logs' flushes wait behind theirs.
const PREPARING_MAX: u64 = 16;

/// The list, one per shard. Cloning shares it.
#[derive(Clone)]
pub struct Notices(Rc<Inner>);

struct Inner {
    noted: RefCell<BTreeSet<TopicPartition>>,
    /// Raised with each notice.
    count: Watch,
    deleting: Turns,
    preparing: Turns,
    uncommitted: Rc<OfShard>,
    newcomers: Rc<()>,
}

impl Default for Notices {
    fn default() -> Notices {
        Notices::new(Arc::default())
    }
}

impl Notices {
    /// The list of one shard. All shards of a broker get the same counter, which begins at zero.
    pub fn new(uncommitted_mib: Arc<AtomicU64>) -> Notices {
        let deleting = Turns::new(DELETING_MAX);
        let uncommitted = Rc::new(OfShard::new(uncommitted_mib));
        Notices(Rc::new(Inner {
            noted: RefCell::default(),
            count: Watch::new(0),
            deleting,
            preparing: Turns::new(PREPARING_MAX),
            uncommitted,
            newcomers: Rc::default(),
        }))
    }

    pub(super) fn note(&self, id: TopicPartition) {
        if self.0.noted.borrow_mut().insert(id) {
            self.0.count.raise(self.0.count.value() + 1);
        }
    }

    pub(super) fn uncommitted(&self) -> Rc<OfShard> {
        self.0.uncommitted.clone()
    }

    pub(super) fn newcomers(&self) -> Rc<()> {
        self.0.newcomers.clone()
    }

    /// Waits until one more follower of the shard may move its start.
    pub(super) async fn turn_to_delete(&self) -> Turn {
        self.0.deleting.take().await
    }

    /// Waits until one more follower of the shard may prepare its log for a leader.
    pub(super) async fn turn_to_prepare(&self) -> Turn {
        self.0.preparing.take().await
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
