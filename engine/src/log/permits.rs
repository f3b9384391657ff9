//! Lets only a few logs of a shard and device flush or write a checkpoint at once.
//!
//! One short request can make thousands of logs ask. Groups of logs ([`LogConfig::owner`]) are served round robin,
//! so the other groups do not wait behind those thousands.
//!
//! A flush needs no permit when another task waits for it ([`Inner::hurry_sync`]). Such tasks are few,
//! and all logs may wait for them: the journal, a checkpoint, a writer that needs a descriptor.
//!
//! [`LogConfig::owner`]: crate::config::LogConfig::owner

use futures_lite::future::or;

use super::Inner;
use crate::env::Env;
use crate::wait::{FairSemaphore, Permit};

/// The kinds of work. Each has its own permits, because a checkpoint waits for a flush.
#[derive(Clone, Copy)]
pub(super) enum Work {
    Flush,
    Checkpoint,
    /// A flush in a [round](super::rounds). Producers wait for it, and a round should need only one commit.
    Round,
    /// A deletion of records that writes checkpoints. One request may ask for thousands, and each opens files.
    Delete,
}

/// The permits of each kind. Those outside of rounds are few, because the journal's writes share the device. Flushes that overlap
/// share one flush of the device's cache. The reserve lets other groups pass one whose logs wait for space.
pub(super) fn semaphores() -> [FairSemaphore<u64>; 4] {
    [
        FairSemaphore::new(6, 2),
        FairSemaphore::new(2, 1),
        FairSemaphore::new(32, 2),
        FairSemaphore::new(16, 4),
    ]
}

impl<E: Env> Inner<E> {
    /// Waits for a permit. `None`: this log has ended, and its closing must not wait for other logs.
    pub(super) async fn permit(&self, work: Work) -> Option<Permit<u64>> {
        let group = self.state.borrow().config.owner;
        let ended = async {
            let _ = self.flushed().reach(u64::MAX).await;
            None
        };
        or(async { Some(self.shared.permits[work as usize].acquire(group).await) }, ended).await
    }
}
