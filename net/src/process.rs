//! The process around the shards: start-up checks, threads, signals, and the banner.

use std::cell::RefCell;
use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::sync::{Arc, OnceLock, mpsc};
use std::time::{Duration, Instant};

use config::{BrokerConfig, Resolved, listeners};
use coordinator::cluster::ClusterId;
use engine::env::activity::Activity;
use engine::env::real::RealEnv;
use nix::sys::statvfs::statvfs;
use security::Security;
use security::settings::Properties;
use tiering::keys::Keys;
use tiering::remote::Remote;

use crate::broker::options::{Options, QuorumOptions};
use crate::broker::shard::ShardEnds;
use crate::broker::shard::mesh::Ends;
use crate::broker::storage::log_dirs::LogDirs;
use crate::env::lane::{LaneRx, LaneTx, lane};
use crate::env::port::Binding;
use crate::env::{LANE_LEN_MAX, LaneEnds, LaneReceive, LaneSend, mesh};
use crate::metrics::Metrics;
use crate::metrics::survey::Survey;
use crate::process::checks::{Directories, Identity, Note, Session};
use crate::process::node::{NodeError, Process};
use crate::process::shards::EventLoop;
use crate::process::stop::StopSignals;
use crate::process::watchdog::Watchdog;

mod access;
pub mod checks;
pub mod embedded;
mod key_stores;
pub mod log_lines;
pub mod memory;
pub mod node;
mod ports;
mod reload;
pub mod shards;
pub mod stop;
pub mod watchdog;
mod watched;

pub use key_stores::has_dynamic_stores;

pub use ports::{addresses, resolve};

/// Most requests for a survey that wait for one shard. Further ones get no answer, so this is more
/// than the admin listener has threads.
pub const SURVEYS_MAX: usize = 128;

/// A running node, as threads beside its shards see it.
pub struct Node {
    /// Its settings. The advertised ports are those that were bound.
    pub config: BrokerConfig,
    /// The bound address of each of `config.listeners`, and then of the controller's listeners.
    pub addresses: Vec<SocketAddr>,
    /// Its counters, and its image of the cluster.
    pub metrics: Arc<Metrics>,
    /// Its certificates and logins.
    pub security: Arc<Security>,
    /// Its log directories.
    pub dirs: Arc<LogDirs>,
    /// The bucket of its tiered topics.
    pub remote: Arc<Remote>,
    /// The activity of each shard, once they run.
    pub shards: OnceLock<Vec<Arc<Activity>>>,
    /// Their event loop, likewise.
    pub event_loop: OnceLock<EventLoop>,
    news: mpsc::Sender<News>,
    /// One moment, on the system's clock and on the shards'.
    clocks: Arc<OnceLock<(Instant, engine::time::Instant)>>,
}

impl Node {
    /// The time on the shards' clock.
    pub fn now(&self) -> engine::time::Instant {
        let since =
            |(system, shards): &(Instant, engine::time::Instant)| shards.after(system.elapsed());
        self.clocks.get().map_or(engine::time::Instant::ZERO, since)
    }

    /// Has each shard look over its partitions. A shard that does not answer in `wait_max` is left out.
    pub fn survey(&self, wait_max: Duration) -> Vec<Survey> {
        let ((reply, replies), until) = (mpsc::channel(), Instant::now() + wait_max);
        let _ = self.news.send(News::Survey(reply));
        let next = || replies.recv_timeout(until.saturating_duration_since(Instant::now())).ok();
        std::iter::from_fn(next).collect()
    }
}

/// The program around a node. It is called on the main thread, with the stop signals blocked.
pub trait Supervisor {
    /// The ports are bound, and no shard runs yet. Returns lines for the banner; an error ends the start.
    fn starting(&self, node: &Arc<Node>) -> Result<Vec<String>, Stopped>;
    /// All shards serve. A broker of a cluster gets here only when there is a quorum.
    fn ready(&self, node: &Arc<Node>);
    /// A signal has asked the node to stop.
    fn stopping(&self);
}

/// A shard's message to the main thread.
enum News {
    /// It serves.
    Ready,
    /// The controller has taken this broker's registration.
    Registered,
    Ended(usize, Result<(), NodeError>),
    /// The device of a log directory has failed: which one of [`Options::dirs`].
    LogDirFailed(usize),
    /// Other key stores or trust stores are in use.
    Stores(Properties),
    /// The first signal to stop came.
    Stop,
    /// Each shard is to send a survey here.
    Survey(mpsc::Sender<Survey>),
}

/// The resources that a shard starts with.
struct Startup {
    ends: ShardEnds<RealEnv>,
    bindings: Vec<(String, Binding)>,
    stop: LaneRx<()>,
    /// Says that the data directory knows of the registration.
    noted: LaneRx<()>,
    surveys: LaneRx<mpsc::Sender<Survey>>,
    news: mpsc::Sender<News>,
}

/// Runs a broker until it is asked to stop. The exit code says whether it stopped cleanly.
pub fn run(resolved: Resolved, supervisor: &dyn Supervisor) -> ExitCode {
    for warning in &resolved.warnings {
        tracing::warn!("{warning}");
    }
    match serve(resolved, supervisor, Hosting::OwnProcess) {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("ringbolt: {why}");
            ExitCode::FAILURE
        }
    }
}

/// The reason why a node did not start, or ended.
pub type Stopped = Box<dyn std::error::Error>;

/// Whether a node may use the signals and the standard output of its process.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Hosting {
    OwnProcess,
    Embedded,
}

fn serve(
    mut resolved: Resolved,
    supervisor: &dyn Supervisor,
    hosting: Hosting,
) -> Result<(), Stopped> {
    let (began, owns_process) = (Instant::now(), hosting == Hosting::OwnProcess);
    let hangup = owns_process.then(reload::ReloadSignal::block).transpose()?;
    let signals = owns_process.then(StopSignals::block).transpose()?;
    let config = &mut resolved.config;
    memory::detect(config);
    shards::confine(config)?;
    let shards = shards::count(config);
    let cluster = config.cluster.as_ref();
    let for_brokers = cluster.map(|it| &*it.peer_listener);
    let for_controllers = cluster.and_then(|it| it.control.as_ref()).map(|it| &*it.name);
    let kept_stores = key_stores::kept(&config.log_dirs(), &config.security);
    let stores = kept_stores.clone().unwrap_or_default();
    let security = Security::with_stores(&config.security, (for_brokers, for_controllers), stores)
        .or_else(|why| {
            // The configuration may have been brought up to date instead.
            Security::of_node(&config.security, for_brokers, for_controllers).map_err(|_| why)
        });
    let security = Arc::new(security?);
    security.guard_hosts(&config::listeners::advertised_hosts(config));
    security.watch()?;
    hangup.map(|it| it.handle(security.clone(), config.security.audit_file.clone())).transpose()?;
    if let Some(path) = &config.security.audit_file {
        log_lines::audit_to(path)
            .map_err(|error| format!("audit.log.file {}: {error}", path.display()))?;
    }
    let (mut event_loop, notes) = EventLoop::choose(config, shards)?;
    let directories = Directories::open(config, random_words)?;
    let Directories { identity, session, .. } = &directories;
    let usable = directories.usable();
    if let Some(stores) = kept_stores.filter(|_| usable.len() > 1) {
        // A directory may be new, or have missed a change.
        key_stores::keep(&usable, &stores);
    }
    let serves = config.cluster.as_ref().is_none_or(|cluster| cluster.serves);
    // A controller without partitions is one small thread: huge pages would double its memory.
    let shards = if serves { shards } else { 1 };
    if !serves {
        nix::sys::prctl::set_thp_disable(true)?;
    }
    let (bindings, addresses) = bind_all(config, shards)?;
    let (news_tx, news) = mpsc::channel();
    let observer = news_tx.clone();
    security.on_stores(move |stores| _ = observer.send(News::Stores(stores)));
    let (startups, to_shards) = startups(bindings, &news_tx);
    let is_private = config.listeners.last().is_some_and(|it| it.name == listeners::REGISTRY_NAME);
    let shown = addresses[..addresses.len() - usize::from(is_private)].to_vec();
    let mut banner = Banner::new(config, &usable[0], identity, shown, shards, notes);
    let quorum = quorum_options(config, session);
    let bucket = resolved.bucket().filter(|_| serves).cloned();
    let mut options = Options::new(resolved, ClusterId::new(&identity.cluster), shards);
    if let Some(bucket) = bucket {
        let opened = bucket.location.open().map_err(|why| format!("{}: {why}", bucket.location))?;
        options.remote =
            Arc::new(Remote::new(Some(opened), Keys::new(&bucket.prefix, &identity.cluster)));
        options.remote.set_access(tiering::remote::Access::Undecided);
        banner.lines.push(format!("tiered storage in {}", bucket.location));
    }
    if serves {
        let sizing = options.sizing;
        let uses = sizing.memory_uses(&options.broker);
        let worst_case: usize = uses.iter().map(|it| it.1).sum();
        tracing::info!(
            memory_mib = sizing.memory_bytes >> 20,
            worst_case_mib = worst_case >> 20,
            connections_max =
                sizing.connections_beside(&options.broker, options.broker.connections.max, 0),
            "the limits are sized"
        );
    }
    let dirs = Arc::new(directories.for_shards());
    if let Some(home) = &directories.metadata_home {
        options.data = home.clone();
    }
    let has_moved = session.has_moved();
    let options = Arc::new(Options { quorum, has_moved, security, dirs: dirs.clone(), ..options });
    let node = Arc::new(Node {
        config: options.broker.clone(),
        addresses,
        metrics: options.metrics.clone(),
        security: options.security.clone(),
        dirs: dirs.clone(),
        remote: options.remote.clone(),
        shards: OnceLock::new(),
        event_loop: OnceLock::new(),
        news: news_tx.clone(),
        clocks: Arc::default(),
    });
    banner.lines.extend(supervisor.starting(&node)?);
    let clocks = node.clocks.clone();
    let body = move |env: RealEnv, startup: Startup| {
        clocks.get_or_init(|| (Instant::now(), engine::env::Env::now(&env)));
        if !owns_process {
            env.clean_up_at_end();
        }
        run_shard(env, startup, options.clone())
    };
    let running = event_loop.start(&node.config, startups, body)?;
    let event_loop = node.event_loop.get_or_init(|| event_loop);
    _ = node.shards.set(running.activities().to_vec());
    signals.map(|signals| wait_for_signal(signals, news_tx)).transpose()?;
    let watchdog = owns_process.then(|| Watchdog::start(&running)).transpose()?;
    let directories = RefCell::new(directories);
    let outcome = watch(
        (&news, supervisor),
        || {
            // A controller without partitions is ready before it joins a quorum; its vote says
            // which.
            if serves {
                directories.borrow_mut().ready()?;
            }
            if owns_process {
                banner.print(began.elapsed(), event_loop, serves.then(|| dirs.io_mode()));
            }
            supervisor.ready(&node);
            Ok(())
        },
        to_shards,
        (&directories, &dirs),
    );
    drop(watchdog);
    if outcome.is_ok() {
        running.join();
        directories.into_inner().end(dirs.is_whole(shards))?;
        tracing::info!("stopped in good order");
    }
    // A shard that failed takes the process with it: never half alive.
    outcome
}

/// This node's place in a cluster of several nodes.
fn quorum_options(config: &BrokerConfig, session: &Session) -> Option<QuorumOptions> {
    let cluster = config.cluster.as_ref()?;
    Some(QuorumOptions {
        voters: cluster.voters.clone(),
        votes: cluster.votes,
        peer_listener: cluster.peer_listener.clone(),
        directory: session.directory(),
        lost: session.lost(),
        run: session.run,
        previous: session.previous.clone(),
        succeeds: session.succeeds,
        heartbeat: config.heartbeat,
        replication: config.replication,
    })
}

/// For each shard, its socket of each listener.
type Bindings = Vec<Vec<(String, Binding)>>;

/// Binds every listener, once for each shard; where a port was left to the system, notes which.
fn bind_all(
    config: &mut BrokerConfig,
    shards: usize,
) -> Result<(Bindings, Vec<SocketAddr>), Stopped> {
    let mut bindings: Bindings = (0..shards).map(|_| Vec::new()).collect();
    let mut addresses = Vec::new();
    for listener in &config.listeners {
        let bound = ports::bind(listener, shards)?;
        let local = bound[0].local();
        for advertised in &mut config.advertised {
            if advertised.listener == listener.name && advertised.port == 0 {
                advertised.port = local.port();
            }
        }
        addresses.push(local);
        for (bindings, binding) in bindings.iter_mut().zip(bound) {
            bindings.push((listener.name.clone(), binding));
        }
    }
    for control in &listeners::of_controller(config) {
        // Controllers are few, and shard 0 has the data that they ask for.
        for binding in ports::bind(control, 1)? {
            addresses.push(binding.local());
            bindings[0].push((control.name.clone(), binding));
        }
    }
    Ok((bindings, addresses))
}

/// Lanes from the main thread to a shard.
struct ToShard {
    stop: LaneTx<()>,
    noted: LaneTx<()>,
    surveys: LaneTx<mpsc::Sender<Survey>>,
}

fn startups(bindings: Bindings, news: &mpsc::Sender<News>) -> (Vec<Startup>, Vec<ToShard>) {
    let shards = bindings.len();
    // The more lanes lead to a shard, the less each of them carries.
    let len = (4 * LANE_LEN_MAX / shards).clamp(LANE_LEN_MAX / 8, LANE_LEN_MAX);
    let calls: Vec<LaneEnds<RealEnv, _>> = mesh(shards, len);
    let answers: Vec<LaneEnds<RealEnv, _>> = mesh(shards, len);
    let mut to_shards = Vec::with_capacity(shards);
    let startups =
        calls.into_iter().zip(answers).zip(bindings).map(|((calls, answers), bindings)| {
            let (stop_tx, stop) = lane::<()>(1);
            let (noted_tx, noted) = lane::<()>(1);
            let (surveys_tx, surveys) = lane(SURVEYS_MAX);
            to_shards.push(ToShard { stop: stop_tx, noted: noted_tx, surveys: surveys_tx });
            Startup {
                ends: Ends { calls, answers },
                bindings,
                stop,
                noted,
                surveys,
                news: news.clone(),
            }
        });
    (startups.collect(), to_shards)
}

/// The main thread, as a shard sees it.
struct MainThread {
    news: mpsc::Sender<News>,
    noted: LaneRx<()>,
    surveys: LaneRx<mpsc::Sender<Survey>>,
}

impl Process for MainThread {
    fn ready(&self) {
        let _ = self.news.send(News::Ready);
    }

    fn log_dir_failed(&self, at: usize) {
        let _ = self.news.send(News::LogDirFailed(at));
    }

    async fn survey(&self) -> Option<mpsc::Sender<Survey>> {
        self.surveys.recv().await
    }

    async fn registered(&self) {
        if self.news.send(News::Registered).is_ok() {
            self.noted.recv().await;
        }
    }
}

async fn run_shard(env: RealEnv, startup: Startup, options: Arc<Options>) {
    let Startup { ends, bindings, stop, noted, surveys, news } = startup;
    let (index, count) = (env.shard(), env.shards());
    let main = MainThread { news: news.clone(), noted, surveys };
    let stop = async move {
        stop.recv().await;
    };
    let serves = options.broker.cluster.as_ref().is_none_or(|cluster| cluster.serves);
    let ended = if serves {
        node::run_shard(env, (index, count), options, ends, bindings, main, stop).await
    } else {
        node::run_controller(env, options, bindings, main, stop).await
    };
    let _ = news.send(News::Ended(index, ended));
}

/// Follows the shards from ready to ended. `ready` is called when all of them serve; the session
/// notes what becomes of them.
fn watch(
    (news, supervisor): (&mpsc::Receiver<News>, &dyn Supervisor),
    ready: impl FnOnce() -> Result<(), Stopped>,
    to_shards: Vec<ToShard>,
    (directories, dirs): (&RefCell<Directories>, &LogDirs),
) -> Result<(), Stopped> {
    let mut ready = Some(ready);
    let (mut serving, mut ended) = (0, 0);
    while ended < to_shards.len() {
        match news.recv()? {
            News::Ready => {
                serving += 1;
                if serving == to_shards.len()
                    && let Some(ready) = ready.take()
                {
                    // A broker that is the whole cluster has registered by now.
                    if directories.borrow().session.has_moved() {
                        directories.borrow_mut().registered()?;
                    }
                    ready()?;
                }
            }
            News::Registered => {
                directories.borrow_mut().registered()?;
                to_shards.iter().for_each(|shard| drop(shard.noted.try_send(())));
            }
            News::Stores(stores) => key_stores::keep(&directories.borrow().usable(), &stores),
            News::LogDirFailed(at) => directories.borrow_mut().fail(at),
            // Its session is not marked as clean: the next start recovers as after a kill.
            News::Stop if ready.is_some() => {
                tracing::info!("stopped before it was ready");
                std::process::exit(0);
            }
            News::Stop => {
                supervisor.stopping();
                to_shards.iter().for_each(|shard| drop(shard.stop.try_send(())));
            }
            News::Survey(reply) => {
                to_shards.iter().for_each(|shard| drop(shard.surveys.try_send(reply.clone())));
            }
            News::Ended(_, Ok(())) => ended += 1,
            News::Ended(shard, Err(error)) => {
                if matches!(error, NodeError::Disk(_)) {
                    directories.borrow_mut().fail_node(dirs);
                }
                return Err(format!("shard {shard}: {error}").into());
            }
        }
    }
    Ok(())
}

fn wait_for_signal(signals: StopSignals, news: mpsc::Sender<News>) -> std::io::Result<()> {
    let waiting = move || {
        match signals.wait() {
            Ok(signal) => tracing::info!(%signal, "stopping"),
            Err(error) => tracing::error!(%error, "signals cannot be waited for; stopping"),
        }
        let _ = news.send(News::Stop);
    };
    std::thread::Builder::new().name("signals".into()).spawn(waiting).map(drop)
}

/// Two words that no other process has drawn: hashes keyed by the system's randomness.
fn random_words() -> [u64; 2] {
    use std::hash::{BuildHasher, RandomState};
    [RandomState::new().hash_one(0), RandomState::new().hash_one(1)]
}

/// The text printed when the broker is ready.
struct Banner {
    lines: Vec<String>,
    addresses: Vec<SocketAddr>,
    shards: usize,
}

impl Banner {
    fn new(
        config: &BrokerConfig,
        dir: &Path,
        identity: &Identity,
        addresses: Vec<SocketAddr>,
        shards: usize,
        notes: Vec<Note>,
    ) -> Banner {
        let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
        let free = statvfs(&dir).map_or(0, |fs| fs.blocks_available() * fs.fragment_size());
        let synced = match config.log.text("flush.messages").as_deref() {
            None | Some("1") => "all: power loss (synced)",
            Some(_) => "all: a kill of the process (flush.messages is raised: power loss may cost)",
        };
        let mut lines = vec![
            format!("cluster {}, node {}", identity.cluster, identity.node),
            format!("data in {}, {:.1} GiB free", dir.display(), free as f64 / f64::from(1 << 30)),
            format!("acks survive · 0: nothing · 1: a kill of the process (written) · {synced}"),
        ];
        lines.extend(notes.iter().map(|note| format!("note: {note}")));
        Banner { lines, addresses, shards }
    }

    fn print(&self, took: Duration, event_loop: &EventLoop, io_mode: Option<&str>) {
        let addresses: Vec<_> = self.addresses.iter().map(SocketAddr::to_string).collect();
        let mut out = std::io::stdout().lock();
        // The output may have no reader; the broker serves anyway.
        let _ = writeln!(
            out,
            "ringbolt {} is ready on {} with {} shard{} after {} ms{}, using {}{}",
            env!("CARGO_PKG_VERSION"),
            addresses.join(", "),
            self.shards,
            if self.shards == 1 { "" } else { "s" },
            took.as_millis(),
            io_mode.map_or(String::new(), |mode| format!(", writing by {mode}")),
            event_loop.runtime,
            event_loop.fallback.as_ref().map_or(String::new(), |why| format!(": {why}")),
        );
        for line in &self.lines {
            let _ = writeln!(out, "  {line}");
        }
        let _ = out.flush();
    }
}
