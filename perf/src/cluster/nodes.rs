//! Starts three controllers and three brokers, a process each, on loopback addresses and in one
//! temporary data directory. This is the same cluster as `scripts/cluster` starts.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use client::Client;
use client::admin::Admin;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::broker::{self, DataDir, binary, free_ports};
use crate::error::{PerfError, system};

/// Ids of the brokers.
pub const BROKERS: [i32; 3] = [1, 2, 3];
/// Ids of the controllers.
pub const COORDINATORS: [i32; 3] = [101, 102, 103];
/// The text that a broker logs when it is ready.
const READY: &str = " is ready on ";
/// How long a node may take to begin, or to end.
const PATIENCE: Duration = Duration::from_secs(120);
/// Poll interval while a node starts or stops.
const LOOK: Duration = Duration::from_millis(2);

/// Options for starting the nodes.
#[derive(clap::Args, Debug, Clone, Default)]
pub struct NodeArgs {
    /// Binary of the nodes to start [default: ringbolt beside perf, built if cargo runs perf]
    #[arg(long, value_name = "FILE")]
    pub broker: Option<PathBuf>,
    /// Where to create the data directory [default: the temporary directory]
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Keep the data directory, including the nodes' logs
    #[arg(long)]
    pub keep: bool,
    /// A setting for every node (may be repeated)
    #[arg(long = "set", value_name = "NAME=VALUE")]
    pub settings: Vec<String>,
}

/// The nodes. Killed when dropped.
pub struct Nodes {
    /// In the order of their ids.
    nodes: Vec<Node>,
    binary: PathBuf,
    data: DataDir,
}

struct Node {
    id: i32,
    /// Ports of the client, replica and controller listeners.
    ports: [u16; 3],
    data: PathBuf,
    child: Option<Child>,
}

impl Nodes {
    /// Starts all of them, and waits until the brokers serve.
    pub fn start(args: &NodeArgs) -> Result<Nodes, PerfError> {
        Nodes::start_with(args, &COORDINATORS, &[])
    }

    /// The same with three nodes that are broker and controller, with their data in `dirs`.
    pub fn start_combined(args: &NodeArgs, dirs: &[PathBuf]) -> Result<Nodes, PerfError> {
        Nodes::start_with(args, &BROKERS, dirs)
    }

    fn start_with(args: &NodeArgs, voters: &[i32], dirs: &[PathBuf]) -> Result<Nodes, PerfError> {
        let mut data = DataDir::new(args.data.as_deref())?;
        if args.keep {
            data.keep();
        }
        let ids = BTreeSet::from_iter(BROKERS.iter().chain(voters).copied());
        let (ports, mut dirs) = (free_ports(3 * ids.len())?, dirs.iter().cloned());
        let node = |(&id, ports): (&i32, &[u16])| Node {
            id,
            ports: [ports[0], ports[1], ports[2]],
            data: dirs.next().unwrap_or_else(|| data.path().join(id.to_string())),
            child: None,
        };
        let nodes = ids.iter().zip(ports.chunks(3)).map(node).collect();
        let mut nodes = Nodes { nodes, binary: binary(args.broker.as_deref())?, data };
        for &id in ids.iter().rev() {
            nodes.configure(id, voters, &args.settings)?;
            nodes.launch(id)?;
        }
        BROKERS.iter().try_for_each(|&id| nodes.wait_ready(id))?;
        Ok(nodes)
    }

    /// Where the data is.
    pub fn path(&self) -> &Path {
        self.data.path()
    }

    /// The log directory of a node.
    pub fn log_dir(&self, id: i32) -> &Path {
        &self.node(id).data
    }

    /// Where a broker serves clients.
    pub fn address(&self, id: i32) -> String {
        format!("127.0.0.1:{}", self.node(id).ports[0])
    }

    /// A connection to a broker.
    pub fn connect(&self, id: i32) -> Result<Client, PerfError> {
        broker::connect(&self.address(id))
    }

    /// An admin client that asks it first.
    pub fn admin(&self, id: i32) -> Admin {
        broker::admin(&self.address(id))
    }

    /// Its process; `None` if it was stopped.
    pub fn pid(&self, id: i32) -> Option<u32> {
        self.node(id).child.as_ref().map(Child::id)
    }

    /// SIGKILL, and waits until the process is gone.
    pub fn kill(&mut self, id: i32) -> Result<(), PerfError> {
        self.signal(id, Signal::SIGKILL)?;
        self.wait_gone(id)
    }

    /// Sends a signal and does not wait.
    pub fn signal(&self, id: i32, signal: Signal) -> Result<(), PerfError> {
        let Some(pid) = self.pid(id) else {
            return Err(PerfError::Broker(format!("node {id} does not run")));
        };
        let sent = kill(Pid::from_raw(pid as i32), signal);
        sent.map_err(|errno| system(format!("sending {signal} to node {id}"))(errno.into()))
    }

    /// Waits until a node that was told to end has ended.
    pub fn wait_gone(&mut self, id: i32) -> Result<(), PerfError> {
        let begun = Instant::now();
        let Some(mut child) = self.node_mut(id).child.take() else { return Ok(()) };
        while child.try_wait().map_err(system("waiting for a node"))?.is_none() {
            if begun.elapsed() > PATIENCE {
                self.node_mut(id).child = Some(child);
                return Err(PerfError::Broker(format!("node {id} did not end in {PATIENCE:?}")));
            }
            thread::sleep(LOOK);
        }
        Ok(())
    }

    /// Starts a stopped node.
    pub fn launch(&mut self, id: i32) -> Result<(), PerfError> {
        let log = File::create(self.file(id, "log")).map_err(system("making a file"))?;
        let both = log.try_clone().map_err(system("making a file"))?;
        let role = if BROKERS.contains(&id) { "broker" } else { "coordinator" };
        let mut command = Command::new(&self.binary);
        command.arg(role).arg("--config").arg(self.file(id, "properties"));
        command.stdin(Stdio::null()).stdout(log).stderr(both);
        let child = command.spawn();
        let child = child.map_err(system(format!("starting {}", self.binary.display())))?;
        self.node_mut(id).child = Some(child);
        Ok(())
    }

    /// Waits until a broker that was started serves.
    pub fn wait_ready(&mut self, id: i32) -> Result<(), PerfError> {
        let begun = Instant::now();
        loop {
            let said = fs::read_to_string(self.file(id, "log")).unwrap_or_default();
            if said.contains(READY) {
                return Ok(());
            }
            let child = self.node_mut(id).child.as_mut();
            if let Some(Ok(Some(status))) = child.map(Child::try_wait) {
                let why = format!("node {id} ended ({status}):\n{}", said.trim());
                return Err(PerfError::Broker(why));
            }
            if begun.elapsed() > PATIENCE {
                let why = format!("node {id} was not ready in {PATIENCE:?}:\n{}", said.trim());
                return Err(PerfError::Broker(why));
            }
            thread::sleep(LOOK);
        }
    }

    fn node(&self, id: i32) -> &Node {
        self.nodes.iter().find(|node| node.id == id).expect("there is a node of each id")
    }

    fn node_mut(&mut self, id: i32) -> &mut Node {
        self.nodes.iter_mut().find(|node| node.id == id).expect("there is a node of each id")
    }

    fn file(&self, id: i32, kind: &str) -> PathBuf {
        self.path().join(format!("{id}.{kind}"))
    }

    fn configure(&self, id: i32, voters: &[i32], more: &[String]) -> Result<(), PerfError> {
        let voter = |id: &i32| format!("{id}@127.0.0.1:{}", self.node(*id).ports[2]);
        let Node { ports: [clients, nodes, control], data, .. } = self.node(id);
        let (roles, and_control) = match voters.contains(&id) {
            true => ("broker,controller", format!(",CONTROLLER://127.0.0.1:{control}")),
            false => ("broker", String::new()),
        };
        let voters = Vec::from_iter(voters.iter().map(voter)).join(",");
        let mut lines = vec![
            format!("node.id={id}"),
            "cluster.id=perf-cluster".into(),
            format!("controller.quorum.voters={voters}"),
            "controller.listener.names=CONTROLLER".into(),
            "default.replication.factor=3".into(),
            "min.insync.replicas=2".into(),
            format!("log.dirs={}", data.display()),
        ];
        lines.extend(match BROKERS.contains(&id) {
            false => vec![format!("listeners=CONTROLLER://127.0.0.1:{control}")],
            true => vec![
                format!("process.roles={roles}"),
                format!("listeners=CLIENT://127.0.0.1:{clients},REPLICATION://127.0.0.1:{nodes}{and_control}"),
                "inter.broker.listener.name=REPLICATION".into(),
                "shards=1".into(),
            ],
        });
        lines.extend_from_slice(more);
        let written = fs::write(self.file(id, "properties"), lines.join("\n"));
        written.map_err(system("writing a node's settings"))
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for child in self.nodes.iter_mut().filter_map(|node| node.child.as_mut()) {
            // The process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
