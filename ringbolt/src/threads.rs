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
use std::rc::Rc;
use std::sync::{Arc, Barrier, Mutex, MutexGuard, PoisonError, mpsc as blocking};

use engine::env::real::{
    DataLock, RealEnv, Runtime, ShardOptions, Shards, StartError, start_shards,
};
use futures_channel::{mpsc, oneshot};
use futures_lite::future::block_on;
use futures_util::FutureExt;
use futures_util::future::Shared;

use crate::answer::{self, Answer, OnDrop, Reply};
use crate::call::Call;
use crate::error::{Cause, Error, ErrorKind, Result};
use crate::jobs::{Job, serve};
use crate::options::{Budget, Options};
use crate::shard::{self, Shard, Upcoming, running};

thread_local! {
    static IS_SHARD: Cell<bool> = const { Cell::new(false) };
}

/// The end of an engine's threads.
type Ended = Shared<oneshot::Receiver<Result<()>>>;

/// The engines that are ending while nobody waits for them, as after a cancelled opening. Each still has its directory.
static ABANDONED: Mutex<Vec<(PathBuf, Ended)>> = Mutex::new(Vec::new());

/// Forgets those that have ended.
fn abandoned() -> MutexGuard<'static, Vec<(PathBuf, Ended)>> {
    let mut all = ABANDONED.lock().unwrap_or_else(PoisonError::into_inner);
    all.retain(|(_, ended)| ended.clone().now_or_never().is_none());
    all
}

/// The running shards. Dropping the last handle closes them, and waits for that.
pub(crate) struct Threads {
    pub dir: PathBuf,
    queues: Vec<mpsc::UnboundedSender<Job>>,
    ended: Ended,
}

impl Threads {
    /// Locks and recovers a directory, and starts its shards.
    pub(crate) async fn start(dir: PathBuf, options: Options) -> Result<Threads> {
        // The process may change its working directory.
        let dir =
            std::path::absolute(&dir).map_err(|why| Error::new(ErrorKind::Invalid, &dir, why))?;
        let budget = options.budget().map_err(|why| Error::new(ErrorKind::Invalid, &dir, why))?;
        let earlier = abandoned().iter().rfind(|(its, _)| *its == dir).cloned();
        if let Some((_, ended)) = earlier {
            // This opening meets the same cause again, if there was one.
            let _ = ended.await;
        }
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
        append: Option<Upcoming>,
        job: impl FnOnce(Rc<Shard>, Reply<T>) -> F + Send + 'static,
    ) -> Answer<T> {
        let (reply, answer) = answer::channel();
        // A closed queue drops the job, and with it the reply.
        let _ = self.queues[shard].unbounded_send(Job::new(append, |shard| job(shard, reply)));
        answer
    }

    /// Queues work for a shard now. The future has its result.
    pub(crate) fn send<T: Send + 'static>(
        &self,
        shard: usize,
        on_drop: OnDrop,
        work: impl AsyncFnOnce(Rc<Shard>) -> Result<T> + Send + 'static,
    ) -> Answer<T> {
        self.queue(shard, None, move |shard, reply| reply.after(on_drop, work(shard)))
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
            return abandoned().push((self.dir.clone(), self.ended.clone()));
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
    running::check(dir)?;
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
    let has_opened = opened.iter().count() == queues.len();
    let noted = if has_opened { running::note(dir, queues.len()) } else { Ok(()) };
    if has_opened && noted.is_ok() {
        for queue in &queues {
            let _ = queue.unbounded_send(Job::new(None, |shard| async move { shard.begin() }));
        }
        drop(started.send(queues));
    } else {
        drop(queues);
    }
    let ended = shards.join().into_iter().map(|it| it.unwrap_or_else(|_| Err(panicked(dir))));
    noted.and(ended.collect())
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
            serve(shard, jobs).await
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
