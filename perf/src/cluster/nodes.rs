//! Starts three controllers and three brokers, a process each, on loopback addresses and in one
//! temporary data directory. This is the same cluster as `scripts/cluster` starts.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use client::admin::Admin;
use nix::sys::signal::Signal;

use crate::broker::{self, DataDir, binary, free_ports};
use crate::connection::{Client, connect};
use crate::error::PerfError;
use crate::files;
use crate::process::{Process, await_ready};

/// Ids of the brokers.
pub const BROKERS: [i32; 3] = [1, 2, 3];
/// Ids of the controllers.
pub const COORDINATORS: [i32; 3] = [101, 102, 103];
/// The text that a broker logs when it is ready.
const READY: &str = " is ready on ";
/// Poll interval while a node starts.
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
    /// In the order of their ids. They end before their data goes.
    nodes: Vec<Node>,
    binary: PathBuf,
    data: DataDir,
}

struct Node {
    id: i32,
    /// Ports of the client, replica and controller listeners.
    ports: [u16; 3],
    data: PathBuf,
    process: Option<Process>,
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
            process: None,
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
        connect(&self.address(id))
    }

    /// An admin client that asks it first.
    pub fn admin(&self, id: i32) -> Admin {
        broker::admin(&self.address(id))
    }

    /// Its process; `None` if it was stopped.
    pub fn pid(&self, id: i32) -> Option<u32> {
        self.node(id).process.as_ref().map(Process::pid)
    }

    /// SIGKILL, and waits until the process is gone.
    pub fn kill(&mut self, id: i32) -> Result<(), PerfError> {
        self.signal(id, Signal::SIGKILL)?;
        self.wait_gone(id)
    }

    /// SIGTERM, and waits until the process is gone.
    pub fn stop(&mut self, id: i32) -> Result<(), PerfError> {
        self.signal(id, Signal::SIGTERM)?;
        self.wait_gone(id)
    }

    /// Starts a stopped broker, and waits until it serves.
    pub fn revive(&mut self, id: i32) -> Result<(), PerfError> {
        self.launch(id)?;
        self.wait_ready(id)
    }

    /// Sends a signal and does not wait.
    pub fn signal(&self, id: i32, signal: Signal) -> Result<(), PerfError> {
        let process = self.node(id).process.as_ref();
        process.ok_or_else(|| PerfError::Broker(format!("node {id} does not run")))?.signal(signal)
    }

    /// Waits until a node that was told to end has ended.
    pub fn wait_gone(&mut self, id: i32) -> Result<(), PerfError> {
        self.node_mut(id).process.take().map_or(Ok(()), |mut it| it.await_exit().map(drop))
    }

    /// Starts a stopped node.
    pub fn launch(&mut self, id: i32) -> Result<(), PerfError> {
        let role = if BROKERS.contains(&id) { "broker" } else { "coordinator" };
        let mut command = Command::new(&self.binary);
        command.arg(role).arg("--config").arg(self.file(id, "properties"));
        let process = Process::start(&format!("node {id}"), command, &self.file(id, "log"))?;
        self.node_mut(id).process = Some(process);
        Ok(())
    }

    /// Waits until a broker that was started serves.
    fn wait_ready(&mut self, id: i32) -> Result<(), PerfError> {
        await_ready(self.node_mut(id).process.as_mut_slice(), LOOK, |process| {
            match process.first().map(Process::output).unwrap_or_default() {
                output if output.contains(READY) => Ok(()),
                output => {
                    Err(PerfError::Broker(format!("node {id} is not ready:\n{}", output.trim())))
                }
            }
        })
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
        files::write(&self.file(id, "properties"), lines.join("\n"))
    }
}
