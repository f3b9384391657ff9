//! The way from any thread to one open log.

use std::rc::Rc;
use std::sync::Arc;

use crate::answer::{Answer, OnDrop};
use crate::call::Call;
use crate::error::Result;
use crate::shard::{LogId, OpenLog, Shard};
use crate::threads::Threads;

/// It keeps the engine running.
#[derive(Clone)]
pub(crate) struct Link {
    pub threads: Arc<Threads>,
    pub shard: usize,
    pub id: Arc<LogId>,
}

impl Link {
    /// Queues work on the log now.
    pub(crate) fn send<T: Send + 'static>(
        &self,
        on_drop: OnDrop,
        work: impl AsyncFnOnce(&OpenLog) -> Result<T> + Send + 'static,
    ) -> Answer<T> {
        let id = self.id.clone();
        self.threads
            .send(self.shard, on_drop, async move |shard: Rc<Shard>| work(&*shard.log(&id)?).await)
    }

    /// A call that queues work on the log when it is first polled.
    pub(crate) fn call<T: Send + 'static>(
        &self,
        on_drop: OnDrop,
        work: impl AsyncFnOnce(&OpenLog) -> Result<T> + Send + 'static,
    ) -> Call<T> {
        let link = self.clone();
        Call::new(async move { link.threads.result(link.send(on_drop, work).await) })
    }
}
