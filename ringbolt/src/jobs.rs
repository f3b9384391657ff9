//! The loop in which a shard runs the jobs of its callers.
//!
//! Jobs begin in the order of their queue, so each takes its place in that order wherever it has to wait. All run in one
//! task: a task of its own would cost an append more than its record does.

use std::pin::Pin;
use std::rc::Rc;

use engine::env::Env;
use engine::prefetch::{self, ROUND_ITEMS_MAX};
use futures_channel::{mpsc, oneshot};
use futures_lite::future::or;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::error::{ErrorKind, Result};
use crate::shard::{Shard, Upcoming};

/// Work for a shard.
pub(crate) struct Job {
    append: Option<Upcoming>,
    begin: Box<dyn FnOnce(Rc<Shard>) -> Running + Send>,
}

type Running = Pin<Box<dyn Future<Output = ()>>>;

impl Job {
    /// `begin` gives the future that does the work on the shard.
    pub(crate) fn new<F: Future<Output = ()> + 'static>(
        append: Option<Upcoming>,
        begin: impl FnOnce(Rc<Shard>) -> F + Send + 'static,
    ) -> Job {
        Job { append, begin: Box::new(|shard| Box::pin(begin(shard))) }
    }
}

/// Runs the jobs until their queue is closed, and then closes the shard.
pub(crate) async fn serve(shard: Rc<Shard>, jobs: mpsc::UnboundedReceiver<Job>) -> Result<()> {
    let (mut rounds, mut running) = (jobs.ready_chunks(ROUND_ITEMS_MAX), FuturesUnordered::new());
    while let Some(round) = beside(&mut running, or(rounds.next(), shard.stay_awake())).await {
        if round.len() > 1 {
            round.iter().for_each(|job| prefetch::value(&*job.begin));
            shard.prefetch(round.iter().filter_map(|job| job.append));
        }
        for job in round {
            running.push((job.begin)(shard.clone()));
            beside(&mut running, shard.env.maybe_yield()).await;
        }
    }
    // As a job, so that it begins after all others.
    let (tell_closed, closed) = oneshot::channel();
    running.push(Box::pin(async move { _ = tell_closed.send(shard.close().await) }));
    let closed = beside(&mut running, closed).await.expect("no job is dropped meanwhile");
    // On a disk that stays full, some jobs never end.
    if !closed.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unconfirmed) {
        running.count().await;
    }
    closed
}

/// Waits for `work`, and runs the jobs meanwhile. Those that are ready go first.
async fn beside<T>(running: &mut FuturesUnordered<Running>, work: impl Future<Output = T>) -> T {
    let jobs = async {
        running.count().await;
        std::future::pending().await
    };
    or(jobs, work).await
}
