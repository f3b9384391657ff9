//! Work on batches that would stall the shard runs on other threads, one job of each kind at a time.
//!
//! [Task groups](Env::task_group) are served round robin. A job cannot be interrupted, so [`BlockingQueue::Long`] has a
//! second thread for a second group.

use super::Shared;
use crate::batch::{Codec, Header};
use crate::env::Env;
use crate::wait::FairSemaphore;

/// Work that runs off the shard's thread, by how long it may take. Each kind has its own queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BlockingQueue {
    /// Scanning a batch: some 100 ms.
    Look,
    /// Compressing a few megabytes: some 100 ms.
    Pack,
    /// Compressing more, scanning megabytes of gzip or zstd, or listing all ACLs: seconds.
    Long,
    /// Compacting a batch: some 100 ms.
    Compact,
    /// Compacting a batch for a cleaner that never [gives up](super::Cleaner::giving_up): seconds.
    CompactCostly,
}

impl BlockingQueue {
    /// Most bytes of records that a [`BlockingQueue::Look`] scans; then the scan begins anew as [`BlockingQueue::Long`]. Each two
    /// bytes may be a header, and 2 KB of zstd hold 33 million of those.
    pub const LOOK_BYTES_MAX: u64 = 8 << 20;

    /// The kind with which a scan of this batch begins.
    pub fn to_scan(header: &Header) -> BlockingQueue {
        /// Tiny blocks with tables of their own take up to 0.3 s for each MiB.
        const BYTES_MAX: u64 = 2 << 20;
        let has_tables = matches!(header.attributes().codec(), Some(Codec::Gzip | Codec::Zstd));
        let bytes_max = if has_tables { BYTES_MAX } else { BlockingQueue::LOOK_BYTES_MAX };
        if header.size() as u64 > bytes_max { BlockingQueue::Long } else { BlockingQueue::Look }
    }
}

/// The threads of each kind.
pub(super) fn threads() -> [FairSemaphore<u64>; 5] {
    std::array::from_fn(|kind| {
        FairSemaphore::new(1, usize::from(kind == BlockingQueue::Long as usize))
    })
}

impl<E: Env> Shared<E> {
    /// Runs work on another thread, such as scanning a batch that would stall the shard
    /// ([`IN_TURN_BYTES_MAX`]). Few jobs run at a time, which bounds memory and leaves
    /// threads for the device.
    ///
    /// [`IN_TURN_BYTES_MAX`]: crate::batch::IN_TURN_BYTES_MAX
    pub async fn aside<T: Send + 'static>(
        &self,
        env: &E,
        kind: BlockingQueue,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        self.aside_prepared(env, kind, || work).await
    }

    /// The same for work that is prepared only in its turn, so that waiting takes no memory.
    pub(super) async fn aside_prepared<T: Send + 'static, W: FnOnce() -> T + Send + 'static>(
        &self,
        env: &E,
        kind: BlockingQueue,
        prepare: impl FnOnce() -> W,
    ) -> T {
        let permit = self.aside[kind as usize].acquire(env.task_group()).await;
        permit.spawn_blocking(env, prepare()).await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;
    use std::time::Duration;

    use super::*;
    use crate::env::Queue;
    use crate::env::real::{RealEnv, Runtime, run};

    #[test]
    fn one_group_s_long_jobs_leave_a_thread_for_others() {
        let body = async |env: RealEnv| {
            let (shared, ended) =
                (Shared::new(Default::default(), Default::default()), Rc::new(Cell::new(false)));
            let _releases = [(); 2].map(|()| {
                let (release, released) = std::sync::mpsc::channel::<()>();
                let (its, shared, ended) = (env.clone(), shared.clone(), ended.clone());
                env.spawn(Queue::Request, async move {
                    its.set_task_group(1);
                    let job = move || released.recv_timeout(Duration::from_secs(10)).is_err();
                    ended.set(shared.aside(&its, BlockingQueue::Long, job).await);
                });
                release
            });
            env.sleep_until(env.now().after(Duration::from_millis(10))).await;
            shared.aside(&env, BlockingQueue::Long, || ()).await;
            ended.get()
        };
        assert!(!run(Runtime::Epoll, body).expect("it runs"));
    }
}
