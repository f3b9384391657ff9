//! Watches every directory that a node needs, whatever its role and its load.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use coordinator::metadata::Metadata;
use engine::env::Queue;
use engine::wait::Watch;
use futures_lite::future;

use crate::broker::options::Options;
use crate::broker::storage::progress;
use crate::env::NetEnv;

/// The watch over the directories.
#[derive(Default)]
pub(super) struct Watched {
    /// Raised to 1 when a directory has failed that holds the metadata and no partitions.
    failed: Watch,
    why: RefCell<String>,
}

impl Watched {
    /// Probes the directories until `stopping`. The `voter` is told the state of its own. `fail` gets the place of a log
    /// directory whose device has failed, and the reason.
    pub(super) fn begin<E: NetEnv>(
        env: &E,
        options: &Arc<Options>,
        voter: Option<&Metadata<E>>,
        stopping: &Watch,
        fail: impl Fn(usize, String) + Clone + 'static,
    ) -> Rc<Watched> {
        let watched = Rc::new(Watched::default());
        let (timeout, alone) = (options.broker.healing.stall_timeout, options.quorum.is_none());
        let serves = options.broker.cluster.as_ref().is_none_or(|cluster| cluster.serves);
        let count = options.dirs.all.len();
        for at in 0..count + usize::from(options.dirs.metadata.is_some()) {
            let (dirs, voter) = (options.dirs.clone(), voter.filter(|_| !alone).cloned());
            let (own, stopping) = (env.clone(), stopping.clone());
            let (watched, fail) = (watched.clone(), fail.clone());
            env.spawn(Queue::Replication, async move {
                let dir = dirs.all.get(at).unwrap_or(dirs.of_metadata());
                let has_metadata = std::ptr::eq(dir, dirs.of_metadata());
                let voter = voter.filter(|_| has_metadata);
                let tell = |state| voter.iter().for_each(|voter| voter.on_disk(state));
                let stopped = async { stopping.reach(1).await.ok().and(None) };
                let watching = progress::watch(&own, dir, (timeout, alone), tell);
                match future::or(stopped, watching).await {
                    Some(why) if serves && at < count => fail(at, why),
                    Some(why) if has_metadata => {
                        watched.why.replace(format!("{} has failed: {why}", dir.path.display()));
                        watched.failed.raise(1);
                    }
                    _ => {}
                }
            });
        }
        watched
    }

    /// Waits until the directory of the metadata has failed, if it holds no partitions. Returns the reason.
    pub(super) async fn failure(&self) -> String {
        let _ = self.failed.reach(1).await;
        self.why.borrow().clone()
    }
}
