//! A broker to measure: one that runs already, or one of our own, started from the binary beside
//! this one on a free port, with a data directory that goes away at the end.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::slice;
use std::time::{Duration, Instant};

use client::ClientError;
use client::admin::{self, Admin};
use nix::sys::signal::Signal;
use tempfile::TempDir;
use wire::metadata::MetadataRequest;

use crate::access::{self, Access};
use crate::connection::{CLIENT_ID, Client, connect};
use crate::error::{PerfError, system};
use crate::machine;
use crate::model_disk::{Model, ModelDisk};
use crate::process::{Process, await_ready};
use crate::topic::owned;

/// Between two attempts to connect to a broker that starts.
const RETRY: Duration = Duration::from_micros(500);
/// How long the admin client repeats a call, and waits for a response.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(80);

/// Which broker to measure.
#[derive(clap::Args, Debug, Clone, Default)]
pub struct BrokerArgs {
    /// Measure the running broker at this address [default: start one]
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "model_disk")]
    pub bootstrap: Option<String>,
    /// A Kafka client's properties for that broker: bootstrap.servers, security.protocol, ssl.*, sasl.*
    /// [default with --bootstrap: $RINGBOLT_COMMAND_CONFIG]
    #[arg(long, value_name = "FILE")]
    pub command_config: Option<PathBuf>,
    /// That broker's process id, if it runs on this machine, to measure its processor time
    #[arg(long, value_name = "PID", requires = "bootstrap")]
    pub pid: Vec<u32>,
    #[command(flatten)]
    pub own: OwnArgs,
}

/// How to start a broker of our own.
#[derive(clap::Args, Debug, Clone, Default)]
pub struct OwnArgs {
    /// Binary of the broker to start [default: ringbolt beside perf, built if cargo runs perf]
    #[arg(long, value_name = "FILE")]
    pub broker: Option<PathBuf>,
    /// Where to create the data directory [default: the temporary directory]
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Put the broker on a model disk, such as 100MB,1ms or 50MB,5ms,xfs; needs root, nbdkit and nbdfuse
    #[arg(long, value_name = "SPEED,LATENCY[,xfs]")]
    pub model_disk: Option<Model>,
    /// Shards of the broker [default: its own choice]
    #[arg(long, value_name = "N")]
    pub shards: Option<usize>,
    /// The broker's settings, in the syntax of Kafka's server.properties
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
}

/// A directory on a disk, removed at the end.
pub struct DataDir {
    dir: TempDir,
    /// It is dropped after the directory on it.
    _disk: Option<ModelDisk>,
}

impl DataDir {
    /// Creates the directory in `parent`. The default is the temporary directory, or `/var/tmp` if that
    /// is in memory.
    pub fn new(parent: Option<&Path>) -> Result<DataDir, PerfError> {
        let temporary = std::env::temp_dir();
        let parent = match parent {
            Some(parent) => parent.to_owned(),
            None if !machine::is_memory(&temporary) => temporary,
            None => "/var/tmp".into(),
        };
        let made = tempfile::Builder::new().prefix("ringbolt-perf-").tempdir_in(&parent);
        let dir = made.map_err(system(format!("a directory in {}", parent.display())))?;
        Ok(DataDir { dir, _disk: None })
    }

    /// Creates the directory on a new disk of this `model`, whose image lies in `parent`. Without a model it lies there itself.
    pub fn on(model: Option<Model>, parent: Option<&Path>) -> Result<DataDir, PerfError> {
        let outer = DataDir::new(parent)?;
        let Some(model) = model else { return Ok(outer) };
        let disk = ModelDisk::mount(outer.dir, model)?;
        Ok(DataDir { dir: DataDir::new(Some(disk.path()))?.dir, _disk: Some(disk) })
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Leaves it there at the end.
    pub fn keep(&mut self) {
        self.dir.disable_cleanup(true);
    }
}

/// The directory of this program.
fn beside() -> Result<PathBuf, PerfError> {
    let exe = std::env::current_exe().map_err(system("finding this program"))?;
    Ok(exe.parent().unwrap_or(Path::new("/")).to_owned())
}

/// The broker's binary. Where cargo runs this program, it first builds what is not up to date.
pub fn binary(given: Option<&Path>) -> Result<PathBuf, PerfError> {
    if let Some(given) = given {
        return Ok(given.to_owned());
    }
    let dir = beside()?;
    let release: &[&str] = if dir.ends_with("release") { &["--release"] } else { &[] };
    if let Some(cargo) = std::env::var_os("CARGO") {
        let mut command = Command::new(cargo);
        // `cargo run` sets these for this program. ring's build script watches them, so with them
        // ring and all above it would be built again, and once more at the next `cargo run`.
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
                command.env_remove(&name);
            }
        }
        let built = command
            // With this package, too: `net` alone has other features, and would be built again.
            .args([
                "build",
                "--quiet",
                "--package",
                "perf",
                "--package",
                "operate",
                "--bin",
                "ringbolt",
            ])
            .args(release)
            .current_dir(env!("CARGO_MANIFEST_DIR"))
            .status()
            .map_err(system("running cargo"))?;
        if !built.success() {
            return Err(PerfError::Broker("it does not build".into()));
        }
    }
    let binary = dir.join("ringbolt");
    match binary.exists() {
        true => Ok(binary),
        false => Err(PerfError::Broker(format!(
            "{} is missing; `cargo build --release` makes it, or name one with --broker",
            binary.display()
        ))),
    }
}

/// How to start a broker, as often as wanted, on one data directory.
pub struct Launcher {
    binary: PathBuf,
    args: OwnArgs,
    data: DataDir,
    more_log_dirs: Vec<PathBuf>,
}

/// A broker that was started here; killed when dropped.
pub struct Broker {
    process: Process,
    address: String,
    started: Instant,
}

impl Launcher {
    /// Finds the binary and makes the data directory.
    pub fn new(args: &OwnArgs) -> Result<Launcher, PerfError> {
        let data = DataDir::on(args.model_disk, args.data.as_deref())?;
        Ok(Launcher {
            binary: binary(args.broker.as_deref())?,
            args: args.clone(),
            data,
            more_log_dirs: Vec::new(),
        })
    }

    /// Where the broker's data is.
    pub fn data(&self) -> PathBuf {
        self.data.path().join("data")
    }

    /// Gives the broker a further log directory.
    pub fn add_log_dir(&mut self, dir: &Path) {
        self.more_log_dirs.push(dir.to_owned());
    }

    /// Removes the broker's data.
    pub fn clear(&self) -> Result<(), PerfError> {
        match fs::remove_dir_all(self.data()) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(system("removing the data")(error))
            }
            _ => Ok(()),
        }
    }

    /// Starts a broker; it may not accept connections yet.
    pub fn start(&self) -> Result<Broker, PerfError> {
        let free = TcpListener::bind("127.0.0.1:0").and_then(|free| free.local_addr());
        let address = free.map_err(system("finding a free port"))?.to_string();
        let mut command = Command::new(&self.binary);
        let mut log_dirs = self.data().into_os_string();
        for dir in &self.more_log_dirs {
            log_dirs.push(",");
            log_dirs.push(dir);
        }
        command.args(["broker", "--listen", &address, "--data"]).arg(log_dirs);
        if let Some(shards) = self.args.shards {
            command.args(["--shards", &shards.to_string()]);
        }
        if let Some(config) = &self.args.config {
            command.arg("--config").arg(config);
        }
        let started = Instant::now();
        let process = Process::start("the broker", command, &self.data.path().join("broker.log"))?;
        Ok(Broker { process, address, started })
    }
}

impl Broker {
    /// Its process.
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Where it listens.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// When its process was started.
    pub fn started(&self) -> Instant {
        self.started
    }

    /// Connects as soon as it accepts.
    pub fn connect(&mut self) -> Result<Client, PerfError> {
        await_ready(slice::from_mut(&mut self.process), RETRY, |_| connect(&self.address))
    }

    /// SIGKILL: what it did not write is lost.
    pub fn kill(mut self) {
        self.process.kill();
    }

    /// SIGTERM, and waits until it has ended in good order.
    pub fn stop(mut self) -> Result<(), PerfError> {
        self.process.signal(Signal::SIGTERM)?;
        match self.process.await_exit()? {
            status if status.success() => Ok(()),
            status => Err(PerfError::Broker(format!("it ended with {status}"))),
        }
    }
}

/// An admin client that asks the broker at this address first.
pub fn admin(address: &str) -> Admin {
    Admin::new(admin::Target {
        client_id: CLIENT_ID.into(),
        timeout: ADMIN_TIMEOUT,
        ..access::target(address)
    })
}

/// The first of the addresses in `list` that serves this client.
pub fn reach(list: &str) -> Result<String, PerfError> {
    let mut failures = Vec::new();
    for address in access::target(list).bootstrap {
        let request = MetadataRequest { topics: Some(Vec::new().into()), ..Default::default() };
        let mut client = match connect(&address) {
            Ok(client) => client,
            Err(error) => {
                failures.push(error.to_string());
                continue;
            }
        };
        match client.call(&request) {
            Ok(_) => return Ok(address),
            Err(
                error @ PerfError::Connection {
                    source: ClientError::Closed | ClientError::Io(_),
                    ..
                },
            ) => {
                failures.push(format!("{error}; it may want a login"));
            }
            Err(error) => failures.push(error.to_string()),
        }
    }
    Err(PerfError::Usage(match failures.is_empty() {
        true => "--bootstrap is empty: give it HOST:PORT".into(),
        false => format!("{}. TLS and logins come from --command-config.", failures.join("; ")),
    }))
}

/// The broker under measurement.
pub struct Target {
    /// The broker, if started here. Declared before the launcher, so it ends before its data goes.
    _own: Option<Broker>,
    launcher: Option<Launcher>,
    address: String,
    pids: Vec<u32>,
}

impl Target {
    /// Uses the running broker that `args` name, or starts one.
    pub fn open(args: &BrokerArgs) -> Result<Target, PerfError> {
        if args.bootstrap.is_some() || args.command_config.is_some() {
            let access = Access::open(args.command_config.as_deref())?;
            let list = args.bootstrap.clone().map_or_else(|| access.bootstrap(), Ok)?;
            let (address, pids) = (reach(&list)?, args.pid.clone());
            owned::remove_at_signals()?;
            return Ok(Target { _own: None, launcher: None, address, pids });
        }
        let launcher = Launcher::new(&args.own)?;
        let mut broker = launcher.start()?;
        broker.connect()?;
        let address = broker.address().to_owned();
        let pids = vec![broker.pid()];
        Ok(Target { _own: Some(broker), launcher: Some(launcher), address, pids })
    }

    /// A new connection to it.
    pub fn connect(&self) -> Result<Client, PerfError> {
        connect(&self.address)
    }

    /// Its processes, as far as they are known.
    pub fn pids(&self) -> &[u32] {
        &self.pids
    }

    /// Directory of its data if it is ours, else any.
    pub fn directory(&self) -> PathBuf {
        let own = self.launcher.as_ref().map(|launcher| launcher.data.path().to_owned());
        own.unwrap_or_else(std::env::temp_dir)
    }
}

/// Free ports below the kernel's range for outgoing connections. Otherwise an outgoing connection
/// could take the port of a node that is down.
pub fn free_ports(count: usize) -> Result<Vec<u16>, PerfError> {
    // Concurrent runs start at different ports.
    let first = 20_000 + (std::process::id() % 100) as u16 * 100;
    let open = |port| TcpListener::bind(("127.0.0.1", port)).ok();
    let held: Vec<_> = (first..32_000).filter_map(open).take(count).collect();
    let ports: Vec<u16> =
        held.iter().filter_map(|one| Some(one.local_addr().ok()?.port())).collect();
    match ports.len() == count {
        true => Ok(ports),
        false => Err(PerfError::Broker(format!("there are no {count} free ports"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_ports_differ() {
        let mut ports = free_ports(12).expect("there are ports");
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 12);
    }
}
