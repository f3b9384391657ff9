//! From a configuration to a running broker, and back: what each shard does from its first to its
//! last turn. Generic over the environment; the process around it is `process.rs`.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use config::listeners;
use coordinator::image::delta::Delta;
use coordinator::metadata::Metadata;
use coordinator::quorum::Refusal;
use engine::env::{ErrorClass, Queue};
use engine::log::Mutant;
use engine::mutants::is_active;
use engine::wait::Watch;
use engine::{StoreError, journal};
use futures_lite::future;
use nix::libc;

use crate::broker::concurrency::together;
use crate::broker::options::Options;
use crate::broker::shard::{Shard, ShardEnds, background, isr, steady, survey};
use crate::cluster::lifecycle::Lifecycle;
use crate::cluster::lifelines::{self, Lifelines};
use crate::cluster::metadata::{self, ControllerAccess, StartError};
use crate::cluster::{controller_server, report};
use crate::env::NetEnv;
use crate::hosted;
use crate::metrics::survey::Survey;
use crate::mirror;
use crate::process::watched::Watched;
use crate::replica;
use crate::scaling;
use crate::server;

/// How long connections may take to end when the broker stops.
const DRAIN_MAX: Duration = Duration::from_secs(10);

/// Why a shard could not begin, or did not end well.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The cluster metadata.
    #[error(transparent)]
    Metadata(#[from] StartError),
    /// The metadata was not closed cleanly.
    #[error("the metadata was not closed in good order: {0}")]
    Close(io::Error),
    /// Log data lost in a crash could not be restored.
    #[error("the journal could not be read back: {0}")]
    Journal(io::Error),
    /// A listener could not be opened.
    #[error("cannot listen: {0}")]
    Listen(io::Error),
    /// This node can no longer store its vote: it has no space or no descriptor, its directory
    /// is a copy of an older state, or the device of the metadata alone has failed.
    #[error("this controller has ended: {0}")]
    Vote(String),
    /// The cluster has agreed on something that this release cannot read.
    #[error(
        "this release cannot read what the cluster has agreed on: {0}. Start the release that the \
         other nodes run; the data directory is sound"
    )]
    Newer(String),
    /// Two processes cannot be one broker.
    #[error("another process has taken the place of this broker: {0}")]
    Succeeded(String),
    /// The device failed while running.
    #[error("the data directory failed: {0}")]
    Disk(String),
    /// Logs were not closed cleanly; they will be recovered at the next start.
    #[error("{0} logs were not closed in good order")]
    Unclean(usize),
}

/// The events that a shard reports to its process.
pub trait Process {
    /// The shard serves.
    fn ready(&self);

    /// The controller has accepted this broker's registration. On return, the data directory
    /// records that durably. The broker promises nothing in the new session before then.
    fn registered(&self) -> impl Future<Output = ()> {
        std::future::ready(())
    }

    /// The device of a log directory has failed: which one of [`Options::dirs`].
    fn log_dir_failed(&self, _at: usize) {}

    /// Waits for the next request for a survey; `None`: there will be no more.
    fn survey(&self) -> impl Future<Output = Option<mpsc::Sender<Survey>>> {
        std::future::ready(None)
    }
}

/// Answers the requests for surveys, and never returns.
async fn answer_surveys<T>(process: &impl Process, look: impl AsyncFn() -> Survey) -> T {
    while let Some(reply) = process.survey().await {
        let _ = reply.send(look().await);
    }
    std::future::pending().await
}

impl<F: Fn()> Process for F {
    fn ready(&self) {
        self();
    }
}

/// Runs one shard until `stop` completes or the device fails. `bindings` come with the names of
/// their listeners.
pub async fn run_shard<E: NetEnv>(
    env: E,
    (index, count): (usize, usize),
    options: Arc<Options>,
    ends: ShardEnds<E>,
    bindings: Vec<(String, E::Binding)>,
    process: impl Process,
    stop: impl Future<Output = ()>,
) -> Result<(), NodeError> {
    let on_image = |shard: &Shard<E>, delta: &Delta| {
        hosted::on_image(shard, delta);
        mirror::on_image(shard);
        report::on_image(shard, delta);
    };
    let shard = Shard::new(&env, (index, count), options, ends, on_image, hosted::on_role);
    let surveys = answer_surveys(&process, async || survey::take(&shard).await);
    let mut stop = Box::pin(future::or(stop, surveys));
    replay(&shard).await?;
    let controller = match index {
        0 => {
            // A log may have been on any shard before.
            let _ = shard.phase.replayed.reach(count as u64 - 1).await;
            shard.prepare().await?;
            Box::pin(steady::begin(&shard)).await;
            let access = metadata::start(&shard).await?;
            let own = shard.clone();
            let fail = move |at, why: String| own.stores.shared(at).disk.fail(&why);
            let dirs =
                Watched::begin(&env, &shard.options, access.voter(), &shard.phase.released, fail);
            let control = listeners::of_controller(&shard.options.broker);
            let (control, bindings): (Vec<_>, _) = bindings
                .into_iter()
                .partition(|(name, _)| control.iter().any(|it| it.name == *name));
            if !control.is_empty() {
                // The others must reach this controller before anything can be decided.
                let listeners = listen_as_controller(&env, control).await?;
                let metadata = access.voter().expect("it has a coordinators' listener").clone();
                let stopping = shard.phase.released.clone();
                env.spawn(
                    Queue::Replication,
                    controller_server::serve(
                        env.clone(),
                        shard.options.clone(),
                        listeners,
                        metadata,
                        stopping,
                    ),
                );
            }
            let joining = async { join(&shard, &access, &process).await.map(Some) };
            let stopped = async {
                stop.as_mut().await;
                Ok(None)
            };
            // Without its own vote it might wait for ever to become a member.
            let lost = async { metadata_lost(Some(&access), shard.options()).await.map(|()| None) };
            let Some(lifecycle) = future::or(future::or(lost, joining), stopped).await? else {
                // The broker is stopped before it joined. The other shards may already have their
                // image and wait for their release.
                shard.release();
                shard.stop().await?;
                return access.close().await.map_err(NodeError::Close);
            };
            listen(&shard, bindings).await?;
            Some((access, lifecycle, dirs))
        }
        _ => {
            // Shard 0 sends the first image when this broker is registered.
            let has_image = async {
                let _ = shard.metadata.image_offset.reach(1).await;
                true
            };
            let stopped = async {
                stop.as_mut().await;
                false
            };
            if !future::or(has_image, stopped).await {
                return shard.stop().await;
            }
            shard.prepare().await?;
            listen(&shard, bindings).await?;
            None
        }
    };
    for (_, store) in shard.stores.working().filter(|(_, store)| store.has_lost_records()) {
        // The controller knows by now.
        if let Err(error) = store.acknowledge_loss().await {
            tracing::warn!(%error, "the next start will report the damaged journal again");
        }
    }
    env.spawn(Queue::Request, server::guard::run(shard.clone()));
    background::begin(&shard);
    if shard.options().quorum.is_some() {
        env.spawn(Queue::Replication, replica::follower::run(shard.clone()));
        env.spawn(Queue::Replication, isr::alter_partitions(shard.clone()));
    }
    if index == 0 && !shard.routes.is_fixed() {
        env.spawn(Queue::Replication, scaling::run(shard.clone()));
    }
    process.ready();
    let stopped = async {
        stop.await;
        Ok(())
    };
    let disk = async { Err(NodeError::Disk(vital_failure(&shard).await)) };
    let log_dirs = async {
        lose_log_dirs(&shard, &process).await;
        std::future::pending().await
    };
    let disk = future::or(disk, log_dirs);
    let lost = metadata_lost(controller.as_ref().map(|(access, ..)| access), shard.options());
    let succeeded = async {
        let Some((_, lifecycle, dirs)) = &controller else { return std::future::pending().await };
        let succeeded = async { NodeError::Succeeded(lifecycle.successor().await) };
        Err(future::or(succeeded, async { NodeError::Vote(dirs.failure().await) }).await)
    };
    future::or(future::or(disk, lost), future::or(succeeded, stopped)).await?;
    if let Some((_, lifecycle, _)) = &controller {
        lifecycle.leave().await;
        shard.release();
    } else if shard.options().quorum.is_some() {
        let _ = shard.phase.released.reach(1).await;
    }
    shard.stop().await?;
    if let Some((access, ..)) = controller {
        access.close().await.map_err(NodeError::Close)?;
    }
    Ok(())
}

/// Replays this shard's share of the journals, in all directories at once, and tells shard 0.
async fn replay<E: NetEnv>(shard: &Shard<E>) -> Result<(), NodeError> {
    let stores = &shard.stores;
    let each = stores.working().map(|(at, store)| async move {
        if at > 0 && is_active(Mutant::ReplayOtherDevice) {
            let own = stores.dirs.all[at].path.join(journal::DIR).join(shard.index.to_string());
            let _ = shard.env().remove(&own).await;
        }
        on_replayed(shard, at, store.replay().await.map_err(cause))
    });
    together(each.collect()).await.into_iter().collect::<Result<(), _>>()?;
    let has_lost = stores.working().any(|(_, store)| store.has_lost_records());
    let has_crashed = stores.working().any(|(_, store)| store.has_crashed());
    let is_other = shard.index > 0;
    let tell = move |first: &Shard<E>| {
        let phase = &first.phase;
        phase.has_lost_records.update(|before| before || has_lost);
        phase.has_crashed.update(|before| before || has_crashed);
        phase.replayed.raise(phase.replayed.value() + u64::from(is_other));
    };
    match is_other {
        true => _ = shard.call(0, async move |first| tell(first)).answer().await,
        false => tell(shard),
    }
    Ok(())
}

fn on_replayed<E: NetEnv>(
    shard: &Shard<E>,
    at: usize,
    replayed: io::Result<journal::Replayed>,
) -> Result<(), NodeError> {
    let stores = &shard.stores;
    match replayed {
        Ok(replayed) if replayed.lacked_bytes > 0 => {
            let (dir, bytes) = (stores.dirs.all[at].path.display(), replayed.lacked_bytes);
            tracing::info!(%dir, bytes, "restored log data from the journal");
        }
        Ok(_) => {}
        // A lack of room, descriptors or threads must not brand a sound directory.
        Err(error) if stores.dirs.is_vital(at) || ErrorClass::of(&error) != ErrorClass::Device => {
            return Err(NodeError::Journal(error));
        }
        Err(error) => stores.fail(at, &format!("reading its journal back: {error}")),
    }
    Ok(())
}

/// The system's error behind a store's.
fn cause(error: StoreError) -> io::Error {
    match error {
        StoreError::Io { source, .. } => source,
        other => io::Error::other(other),
    }
}

/// Waits until the device of the metadata has failed, or those of all log directories. Returns the reason.
async fn vital_failure<E: NetEnv>(shard: &Shard<E>) -> String {
    let stores = &shard.stores;
    if let Some(at) = stores.dirs.metadata_at {
        return stores.shared(at).disk.failure().await;
    }
    let mut reasons = Vec::new();
    for at in 0..stores.dirs.all.len() {
        reasons.push(stores.shared(at).disk.failure().await);
    }
    reasons.join("; ")
}

/// Takes a log directory offline when its device fails, unless that failure ends the process.
pub async fn lose_log_dirs<E: NetEnv>(shard: &Shard<E>, process: &impl Process) {
    let stores = &shard.stores;
    let each = (0..stores.dirs.all.len()).map(|at| async move {
        let why = stores.shared(at).disk.failure().await;
        if stores.dirs.is_vital(at) {
            return;
        }
        stores.fail(at, &why);
        let lost = stores.lose(at);
        if stores.dirs.all[at].report() {
            let dir = stores.dirs.all[at].path.display();
            tracing::error!(%dir, why, "a log directory has failed: its partitions are offline");
            process.log_dir_failed(at);
            shard.call_others(move |shard| shard.stores.fail(at, &why));
        }
        shard.partitions().lose(lost);
    });
    together(each.collect()).await;
}

/// Waits until this broker can no longer follow the metadata.
async fn metadata_lost<E: NetEnv>(
    access: Option<&ControllerAccess<E>>,
    options: &Options,
) -> Result<(), NodeError> {
    let Some(access) = access else { return std::future::pending().await };
    future::or(vote_lost(access.voter(), options), async { Err(access.rebuilt().await.into()) })
        .await
}

/// Waits until the controller of this process, if there is one, fails.
async fn vote_lost<E: NetEnv>(
    voter: Option<&Metadata<E>>,
    options: &Options,
) -> Result<(), NodeError> {
    let Some(metadata) = voter else { return std::future::pending().await };
    let why = metadata.failure().await;
    if let Some(unreadable) = metadata.unreadable() {
        return Err(NodeError::Newer(unreadable));
    }
    // The consensus library passes the failure on as text. A full device is sound, so the next
    // start must still trust its data. The same holds for a device with an older state than other
    // nodes remember.
    let passes =
        [libc::ENOSPC, libc::EDQUOT, libc::EMFILE, libc::ENFILE, libc::ENOMEM, libc::EAGAIN]
            .map(|code| io::Error::from_raw_os_error(code).to_string());
    let is_old = why.contains(&Refusal::OldCopy.to_string());
    // With `metadata.log.dir`, the failure says nothing about the log directories.
    let passes =
        is_old || options.dirs.metadata.is_some() || passes.iter().any(|text| why.contains(text));
    Err(if passes { NodeError::Vote(why) } else { NodeError::Disk(why) })
}

/// Makes this broker a member of its cluster, and has every shard see that.
async fn join<E: NetEnv>(
    shard: &Shard<E>,
    access: &ControllerAccess<E>,
    process: &impl Process,
) -> Result<Lifecycle<E>, NodeError> {
    let (lifecycle, at) = Lifecycle::register(shard, access).await?;
    if shard.options().quorum.is_some() {
        process.registered().await;
    }
    metadata::begin(shard, access, at);
    let _ = shard.metadata.published.reach(at.value()).await;
    lifecycle.first_heartbeat().await;
    lifecycle.begin();
    // As in Kafka, the listeners open when the controller has unfenced this broker. After "ready",
    // a client may ask for as many replicas as there are brokers.
    lifecycle.active().await;
    if shard.options().quorum.is_none() {
        // It leads everything from now on; clients need not find out one by one.
        let _ = access.at_least(at.plus(1)).await;
        let _ = shard.metadata.published.reach(access.image().offset().value()).await;
    }
    Ok(lifecycle)
}

/// Opens the listeners for clients and brokers.
pub async fn listen<E: NetEnv>(
    shard: &Shard<E>,
    bindings: Vec<(String, E::Binding)>,
) -> Result<(), NodeError> {
    for (name, binding) in bindings {
        let listener = shard.env().listen(binding).await.map_err(NodeError::Listen)?;
        let accepting = server::accept::run(shard.clone(), listener, name);
        shard.env().spawn(Queue::Request, accepting);
    }
    Ok(())
}

async fn listen_as_controller<E: NetEnv>(
    env: &E,
    bindings: Vec<(String, E::Binding)>,
) -> Result<Vec<(String, E::Listener)>, NodeError> {
    let mut listeners = Vec::new();
    for (name, binding) in bindings {
        listeners.push((name, env.listen(binding).await.map_err(NodeError::Listen)?));
    }
    Ok(listeners)
}

/// Runs a controller without partitions until `stop` completes or the device fails.
pub async fn run_coordinator<E: NetEnv>(
    env: E,
    options: Arc<Options>,
    binding: E::Binding,
    process: impl Process,
    stop: impl Future<Output = ()>,
) -> Result<(), NodeError> {
    let bindings = vec![(controller_server::first_name(&options), binding)];
    run_controller(env, options, bindings, process, stop).await
}

/// The same with several listeners, each with its name.
pub(crate) async fn run_controller<E: NetEnv>(
    env: E,
    options: Arc<Options>,
    bindings: Vec<(String, E::Binding)>,
    process: impl Process,
    stop: impl Future<Output = ()>,
) -> Result<(), NodeError> {
    let metadata = metadata::join(&env, &options).await?;
    env.spawn(
        Queue::Replication,
        controller_server::deliver_all(
            env.clone(),
            options.security.to_controllers(),
            metadata.clone(),
        ),
    );
    let listeners = listen_as_controller(&env, bindings).await?;
    let stopping = Watch::new(0);
    let dirs = Watched::begin(&env, &options, Some(&metadata), &stopping, |_, _| {});
    let own = metadata.clone();
    let voters = move || lifelines::voters_of(&own);
    Lifelines::begin(&env, &options, voters, stopping.clone());
    let serving = controller_server::serve(
        env.clone(),
        options.clone(),
        listeners,
        metadata.clone(),
        stopping.clone(),
    );
    env.spawn(Queue::Replication, serving);
    process.ready();
    let look = async || Survey { quorum: Some(metadata.status()), ..Survey::default() };
    let stopped = async {
        future::or(stop, answer_surveys(&process, look)).await;
        Ok(())
    };
    let failed = async { Err(NodeError::Vote(dirs.failure().await)) };
    future::or(future::or(vote_lost(Some(&metadata), &options), failed), stopped).await?;
    stopping.raise(1);
    metadata.close().await.map_err(NodeError::Close)
}

impl<E: NetEnv> Shard<E> {
    /// Starts the stores, after which logs may be opened. Runs after the crash recovery of all shards.
    pub async fn prepare(&self) -> Result<(), NodeError> {
        let (env, stores) = (self.env(), &self.stores);
        for (at, store) in stores.working() {
            match store.start().await.map_err(cause) {
                Ok(()) => {
                    self.metrics().add_store(store);
                    let writes = store.shared().journal().map(|journal| journal.writes());
                    writes.into_iter().for_each(|it| stores.dirs.all[at].add_journal(it));
                    // A parked shard has no file yet on which it could have tried that.
                    if self.index == 0 {
                        stores.dirs.all[at].is_direct.store(store.is_direct(), Ordering::Release);
                    }
                }
                Err(error)
                    if stores.dirs.is_vital(at) || ErrorClass::of(&error) != ErrorClass::Device =>
                {
                    return Err(NodeError::Journal(error));
                }
                Err(error) => store.shared().disk.fail(&format!("opening its journal: {error}")),
            }
        }
        for (at, _) in stores.dirs.all.iter().enumerate().filter(|(_, dir)| dir.has_failed()) {
            stores.shared(at).disk.fail("it could not be used at the start");
        }
        let twice = stores.look(env, (self.index, self.count), |id| self.owner(id)).await;
        for one in twice.map_err(NodeError::Journal)? {
            self.partitions().settle_twice(one).await;
        }
        if !self.routes.is_fixed() {
            self.fit();
        }
        self.phase.prepared.raise(1);
        Ok(())
    }

    /// Lets all shards stop. In a cluster they have waited for that: until this broker has given
    /// its leaderships away, all of them serve.
    fn release(&self) {
        self.phase.released.raise(1);
        self.call_others(|shard| shard.phase.released.raise(1));
    }

    /// Stops cleanly: refuses new connections and requests, completes those in flight, and syncs
    /// and checkpoints the logs. Logs stay open until all shards have responded, because a request
    /// on one shard may wait for a partition of another.
    async fn stop(&self) -> Result<(), NodeError> {
        self.phase.stopping.raise(1);
        hosted::stop(self);
        let until = self.env().now().after(DRAIN_MAX);
        let drained = async {
            self.phase.gate.close().await;
            true
        };
        let late = async {
            self.env().sleep_until(until).await;
            false
        };
        if !future::or(drained, late).await {
            let left = self.phase.gate.inside();
            tracing::warn!(shard = self.index, left, "connections were cut off");
        }
        self.call_others(|shard| shard.phase.drained.raise(shard.phase.drained.value() + 1));
        let others = self.count as u64 - 1;
        let all = async {
            let _ = self.phase.drained.reach(others).await;
        };
        future::or(all, self.env().sleep_until(until)).await;
        let failed = self.partitions().close().await;
        if failed > 0 {
            return Err(NodeError::Unclean(failed));
        }
        for (_, store) in self.stores.working() {
            store.close().await.map_err(cause).map_err(NodeError::Journal)?;
        }
        Ok(())
    }
}
