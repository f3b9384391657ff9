//! The part of `run.json` about the machines that had a worker.

use serde::{Deserialize, Serialize};

use crate::machine::Disturbance;
use crate::produce::Measured;

/// A thread or a machine that was busier than this may have held the load back.
const BUSY_MAX: f64 = 0.9;

/// A machine.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HostFacts {
    /// Its name for the remote shell.
    pub name: String,
    /// Its processor and kernel.
    pub machine: String,
    /// Whether it runs a broker. If not, it makes load.
    pub is_broker: bool,
    /// Its disk, or why that was not measured.
    pub disk: Result<DiskFacts, String>,
}

/// A disk without a broker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DiskFacts {
    /// Its file system, device and directory.
    pub about: String,
    /// The median time of a write of 4 KiB with its sync.
    pub sync_nanos: u64,
    /// The throughput of large synced writes.
    pub bytes_per_second: f64,
}

/// The network to the brokers of one cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NetworkFacts {
    /// From each machine alone.
    pub paths: Vec<PathFacts>,
    /// The machines from which it was not measured, and why.
    pub failures: Vec<(String, String)>,
    /// The bytes that all load hosts have sent at once.
    pub load_bytes_per_second: Option<f64>,
    /// Whether each of the brokers' machines has the address of one of these brokers, and no broker is left.
    #[serde(default)]
    pub has_broker_hosts: bool,
}

/// The network from one machine to the brokers. Those on a broker's own machine are left out.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PathFacts {
    /// The machine.
    pub from: String,
    /// Whether it runs a broker.
    pub is_broker: bool,
    /// The median round trip to each broker, in ns.
    pub round_trips: Vec<u64>,
    /// The bytes that it has sent to all of them together.
    pub bytes_per_second: f64,
}

/// A machine that made load in a turn.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WorkerTurn {
    /// Its name.
    pub host: String,
    /// The requests that it got done.
    pub requests: u64,
    /// The share of a core that its busiest thread used, from 0 to 1.
    pub busiest_thread: f64,
    /// How busy all its cores were.
    pub machine: Disturbance,
}

impl WorkerTurn {
    /// The part of `host` in a turn.
    pub fn new(host: &str, measured: &Measured, machine: Disturbance) -> WorkerTurn {
        let (requests, busiest_thread) = (measured.outcome.done, measured.busiest());
        WorkerTurn { host: host.to_owned(), requests, busiest_thread, machine }
    }

    /// Whether it had no CPU time to spare.
    pub fn is_saturated(&self) -> bool {
        self.has_saturated_thread() || self.machine.busy() > BUSY_MAX
    }

    /// Whether one of its threads had no CPU time to spare.
    pub fn has_saturated_thread(&self) -> bool {
        self.busiest_thread > BUSY_MAX
    }
}
