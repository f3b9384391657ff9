//! A broker inside another program, such as a test.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

use config::properties::escape;
use config::{Inputs, resolve};

use tempfile::TempDir;

use super::{Hosting, News, Node, Stopped, Supervisor, serve};

/// The settings that differ from those of `ringbolt`. Several such brokers share the machine with their clients.
pub const DEFAULTS: [(&str, &str); 6] = [
    ("listeners", "PLAINTEXT://127.0.0.1:0"),
    ("shards", "1"),
    ("shards.pin", "false"),
    ("group.initial.rebalance.delay.ms", "0"),
    ("group.streams.initial.rebalance.delay.ms", "0"),
    ("offsets.topic.num.partitions", "1"),
];

/// A running broker with a free port on loopback and a temporary directory. Dropping it stops the broker, and removes
/// the directory.
///
/// It installs no signal handler, reads no setting from the environment, and logs through `tracing`. Like `ringbolt`, it
/// raises the process's soft limits on open files and locked memory. It has no console, balancer or links.
///
/// ```
/// let broker = net::EmbeddedBroker::start()?;
/// let bootstrap_servers = broker.address().to_string();
/// # assert!(bootstrap_servers.starts_with("127.0.0.1:"));
/// # std::io::Result::Ok(())
/// ```
pub struct EmbeddedBroker {
    node: Arc<Node>,
    thread: Option<JoinHandle<Result<(), String>>>,
    _dir: TempDir,
}

/// Hands the node to its starter.
struct Starter(mpsc::Sender<Arc<Node>>);

impl Supervisor for Starter {
    fn starting(&self, _: &Arc<Node>) -> Result<Vec<String>, Stopped> {
        Ok(Vec::new())
    }

    fn ready(&self, node: &Arc<Node>) {
        _ = self.0.send(node.clone());
    }

    fn stopping(&self) {}
}

impl EmbeddedBroker {
    /// Starts a broker, and returns when it serves.
    pub fn start() -> io::Result<EmbeddedBroker> {
        EmbeddedBroker::with_settings(&[])
    }

    /// The same with settings as in `server.properties`. A directory in `log.dirs` is kept.
    pub fn with_settings(settings: &[(&str, &str)]) -> io::Result<EmbeddedBroker> {
        let dir = tempfile::Builder::new().prefix("ringbolt-").tempdir()?;
        let path = dir.path().to_string_lossy();
        let defaults = DEFAULTS.into_iter().chain([("log.dirs", &*path)]);
        let defaults = defaults.filter(|(name, _)| settings.iter().all(|given| given.0 != *name));
        let lines = defaults
            .chain(settings.iter().copied())
            .map(|(name, value)| format!("{name}={}\n", escape(value)));
        let inputs = Inputs {
            file: Some(("settings".into(), lines.collect())),
            hostname: "localhost".into(),
            ..Inputs::default()
        };
        let resolved = resolve(inputs)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error.to_string()))?;
        resolved.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        let (sender, ready) = mpsc::channel();
        let run = move || {
            serve(resolved, &Starter(sender), Hosting::Embedded).map_err(|why| why.to_string())
        };
        let thread = std::thread::Builder::new().name("ringbolt".into()).spawn(run)?;
        match ready.recv() {
            Ok(node) => Ok(EmbeddedBroker { node, thread: Some(thread), _dir: dir }),
            Err(_) => Err(join(thread)
                .err()
                .unwrap_or_else(|| io::Error::other("the broker ended before it was ready"))),
        }
    }

    /// The address of its first listener, for `bootstrap.servers`.
    pub fn address(&self) -> SocketAddr {
        self.node.addresses[0]
    }

    /// Its first log directory.
    pub fn dir(&self) -> &Path {
        &self.node.config.data_dir
    }

    /// Stops it as a drop does, and tells whether it has failed.
    pub fn stop(mut self) -> io::Result<()> {
        self.end()
    }

    fn end(&mut self) -> io::Result<()> {
        _ = self.node.news.send(News::Stop);
        self.thread.take().map_or(Ok(()), join)
    }
}

fn join(thread: JoinHandle<Result<(), String>>) -> io::Result<()> {
    thread
        .join()
        .unwrap_or_else(|_| Err("the broker has panicked".into()))
        .map_err(io::Error::other)
}

impl Drop for EmbeddedBroker {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            tracing::error!(%error, "an embedded broker has failed");
        }
    }
}
