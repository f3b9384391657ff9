//! The threads of an engine, from its start to its end, and the way of a call to one of them.
//!
//! ```text
//!  any thread ── job ──► a shard's queue ──► its store
//!       ▲                                        │
//!       └──────────────── answer ────────────────┘
//! ```
//! A supervisor holds the directory's lock, and starts and joins the shards. They end when their queues are closed.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Barrier, mpsc as blocking};

use engine::env::real::{
    DataLock, RealEnv, Runtime, ShardOptions, Shards, StartError, start_shards,
};
use engine::env::{Env, Queue};
use futures_channel::{mpsc, oneshot};
use futures_lite::future::{block_on, or, poll_once};
use futures_util::future::Shared;
use futures_util::{FutureExt, StreamExt};

use crate::answer::{self, Answer, OnDrop, Reply};
use crate::call::Call;
use crate::error::{Cause, Error, ErrorKind, Result};
use crate::options::{Budget, Options};
use crate::shard::{self, Shard};

/// Work for a shard. It gives the future that does it there.
type Job = Box<dyn FnOnce(Rc<Shard>) -> Pin<Box<dyn Future<Output = ()>>> + Send>;

thread_local! {
    static IS_SHARD: Cell<bool> = const { Cell::new(false) };
}

/// The running shards. Dropping the last handle closes them, and waits for that.
pub(crate) struct Threads {
    pub dir: PathBuf,
    queues: Vec<mpsc::UnboundedSender<Job>>,
    ended: Shared<oneshot::Receiver<Result<()>>>,
}

impl Threads {
    /// Locks and recovers a directory, and starts its shards.
    pub(crate) async fn start(dir: PathBuf, options: Options) -> Result<Threads> {
        // The process may change its working directory.
        let dir =
            std::path::absolute(&dir).map_err(|why| Error::new(ErrorKind::Invalid, &dir, why))?;
        let budget = options.budget().map_err(|why| Error::new(ErrorKind::Invalid, &dir, why))?;
        let ((tell_started, started), (tell_ended, ended)) =
            (oneshot::channel(), oneshot::channel());
        let its_dir = dir.clone();
        let supervisor = move || _ = tell_ended.send(supervise(&its_dir, &budget, tell_started));
        let thread = std::thread::Builder::new().name("ringbolt".into()).spawn(supervisor);
        thread.map_err(|error| error.at(&dir))?;
        let mut threads = Threads { dir, queues: Vec::new(), ended: ended.shared() };
        threads.queues = match started.await {
            Ok(queues) => queues,
            Err(oneshot::Canceled) => {
                return Err(threads.close().await.err().unwrap_or_else(|| panicked(&threads.dir)));
            }
        };
        Ok(threads)
    }

    /// The shard that owns the log with this name.
    pub(crate) fn shard_of(&self, name: &str) -> usize {
        shard::owner(name, self.queues.len())
    }

    /// Queues a job for a shard now. The future has its reply.
    pub(crate) fn queue<T: Send + 'static, F: Future<Output = ()> + 'static>(
        &self,
        shard: usize,
        job: impl FnOnce(Rc<Shard>, Reply<T>) -> F + Send + 'static,
    ) -> Answer<T> {
        let (reply, answer) = answer::channel();
        // A closed queue drops the job, and with it the reply.
        let _ = self.queues[shard].unbounded_send(Box::new(|shard| Box::pin(job(shard, reply))));
        answer
    }

    /// Queues work for a shard now. The future has its result.
    pub(crate) fn send<T: Send + 'static>(
        &self,
        shard: usize,
        on_drop: OnDrop,
        work: impl AsyncFnOnce(Rc<Shard>) -> Result<T> + Send + 'static,
    ) -> Answer<T> {
        self.queue(shard, move |shard, reply| reply.after(on_drop, work(shard)))
    }

    /// A call that queues work for a shard when it is first polled.
    pub(crate) fn call<T: Send + 'static>(
        self: &Arc<Self>,
        shard: usize,
        on_drop: OnDrop,
        work: impl AsyncFnOnce(Rc<Shard>) -> Result<T> + Send + 'static,
    ) -> Call<T> {
        let threads = self.clone();
        Call::new(async move { threads.result(threads.send(shard, on_drop, work).await) })
    }

    /// The result in an answer. There is none if the shard has ended first.
    pub(crate) fn result<T>(&self, answer: Option<Result<T>>) -> Result<T> {
        answer.unwrap_or_else(|| Err(Error::closed(&self.dir)))
    }

    /// Lets the shards finish their queued work, and waits until the directory is closed and unlocked.
    pub(crate) async fn close(&self) -> Result<()> {
        self.queues.iter().for_each(mpsc::UnboundedSender::close_channel);
        self.ended.clone().await.unwrap_or_else(|_| Err(panicked(&self.dir)))
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // A shard gets here if it wakes a task that nothing else refers to. It must not wait for itself.
        if IS_SHARD.get() || self.queues.is_empty() {
            return;
        }
        let is_reported = self.ended.peek().is_some();
        if let Err(error) = block_on(self.close())
            && !is_reported
        {
            tracing::error!(%error, "an engine was not closed cleanly");
        }
    }
}

fn panicked(dir: &Path) -> Error {
    Error::new(ErrorKind::Io, dir, "a thread of the engine has panicked")
}

/// The life of an engine. Without sending the queues it has failed to start.
fn supervise(
    dir: &Path,
    budget: &Budget,
    started: oneshot::Sender<Vec<mpsc::UnboundedSender<Job>>>,
) -> Result<()> {
    shard::refuse_foreign(dir)?;
    let _lock = DataLock::take(dir).map_err(|error| error.at(dir))?;
    let launched = match launch(dir, budget, Runtime::Uring) {
        Err(StartError::Executor { source, .. }) => {
            tracing::warn!(error = %source, "io_uring cannot be used; the engine runs on epoll");
            launch(dir, budget, Runtime::Epoll)
        }
        launched => launched,
    };
    let Launched { shards, queues, opened } =
        launched.map_err(|why| Error::new(ErrorKind::Io, dir, why))?;
    // Dropping the queues ends the shards.
    if opened.iter().count() == queues.len() {
        for queue in &queues {
            let _ = queue.unbounded_send(Box::new(|shard| Box::pin(async move { shard.begin() })));
        }
        drop(started.send(queues));
    } else {
        drop(queues);
    }
    shards.join().into_iter().try_for_each(|ended| ended.unwrap_or_else(|_| Err(panicked(dir))))
}

struct Launched {
    shards: Shards<Result<()>>,
    queues: Vec<mpsc::UnboundedSender<Job>>,
    /// Each shard sends once if its store has opened, and then drops its sender.
    opened: blocking::Receiver<()>,
}

fn launch(dir: &Path, budget: &Budget, runtime: Runtime) -> Result<Launched, StartError> {
    let (count, (tell_opened, opened)) = (budget.store.shard.1, blocking::channel());
    let (queues, jobs): (Vec<_>, Vec<_>) = (0..count).map(|_| mpsc::unbounded()).unzip();
    let ends = Vec::from_iter(jobs.into_iter().map(|jobs| (jobs, tell_opened.clone())));
    let (dir, budget, replayed) = (dir.to_owned(), budget.clone(), Arc::new(Barrier::new(count)));
    let body = move |env: RealEnv, (jobs, tell_opened): (_, blocking::Sender<()>)| {
        let (dir, budget, replayed) = (dir.clone(), budget.clone(), replayed.clone());
        async move {
            IS_SHARD.set(true);
            env.clean_up_at_end();
            let shard = Shard::open(env, dir, budget, &replayed).await?;
            let _ = tell_opened.send(());
            drop(tell_opened);
            serve(&shard, jobs).await;
            shard.close().await
        }
    };
    // On io_uring a panic ends the shard. On epoll the shard would go on without one of its tasks.
    let options = ShardOptions {
        runtime,
        abort_on_panic: runtime == Runtime::Epoll,
        ..ShardOptions::default()
    };
    Ok(Launched { shards: start_shards(&options, ends, body)?, queues, opened })
}

/// Begins each job in the order of the queue, so that it takes its place in that order wherever it has to wait.
async fn serve(shard: &Rc<Shard>, mut jobs: mpsc::UnboundedReceiver<Job>) {
    while let Some(job) = or(jobs.next(), shard.stay_awake()).await {
        let mut work = job(shard.clone());
        if poll_once(&mut work).await.is_none() {
            let pass = shard.jobs.enter();
            shard.env.spawn(Queue::Request, async move {
                work.await;
                drop(pass);
            });
        }
        shard.env.maybe_yield().await;
    }
}
