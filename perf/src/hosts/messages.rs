//! The lines between a run and its workers.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::machine::Disturbance;
use crate::produce::{Acks, LoadArgs, Measured};
use crate::recording::DiskFacts;
use crate::units::Rate;

/// A worker's first line begins so, and ends with its [`version`]. A shell's start-up files may print lines before it.
pub const GREETING: &str = "ringbolt-perf worker ";
/// A worker writes [`Reply::Alive`] this often.
pub const HEARTBEAT: Duration = Duration::from_secs(1);

/// Both sides must have the same: the release, and a number that rises with each change of these messages.
pub fn version() -> String {
    format!("{}/2", env!("CARGO_PKG_VERSION"))
}

/// A line to a worker. Each gets one reply.
#[derive(Serialize, Deserialize)]
pub enum Order {
    /// Asks for [`Reply::Machine`].
    Describe,
    /// The way into the cluster.
    Access(Access),
    /// Opens the connections for a turn.
    Prepare(Box<Share>),
    /// Takes that turn.
    Start {
        /// The time until its first request is due.
        after: Duration,
    },
    /// Measures the disk under a directory, or under the temporary one.
    MeasureDisk(Option<PathBuf>),
    /// Measures the way to brokers.
    MeasureNetwork(Route),
    /// Asks which of these brokers have an address of the worker's machine.
    FindOwn(Vec<String>),
    /// Reads an HTTP page.
    ReadPage(String),
}

/// One worker's part of a turn.
#[derive(Clone, Serialize, Deserialize)]
pub struct Share {
    /// A broker of the cluster.
    pub bootstrap: String,
    /// The topics, which have the partitions of all workers.
    pub topics: Vec<String>,
    /// The worker's number, and how many there are.
    pub worker: (usize, usize),
    /// Its load.
    pub load: LoadArgs,
    /// Its rate.
    pub rate: Rate,
    /// The replicas that each write waits for.
    pub acks: Acks,
    /// Whether it consumes, too.
    pub consumes: bool,
}

/// The brokers to which the network is measured.
#[derive(Clone, Serialize, Deserialize)]
pub struct Route {
    /// Their addresses.
    pub brokers: Vec<String>,
    /// A topic of this run, with one partition.
    pub topic: String,
    /// Whether a broker on the worker's own machine is left out.
    pub skips_own: bool,
}

/// A line from a worker.
#[derive(Serialize, Deserialize)]
pub enum Reply {
    /// It still runs. This answers no order.
    Alive,
    /// The order is carried out.
    Done,
    /// It cannot be, and why.
    Failed(String),
    /// The processor and the kernel.
    Machine(String),
    /// The results of a turn, and how busy the machine was.
    Measured(Box<Measured>, Disturbance),
    /// Those brokers.
    Own(Vec<String>),
    /// The disk, or why it was not measured.
    Disk(Result<DiskFacts, String>),
    /// The way to the brokers, or why it was not measured.
    Network(Result<Path, String>),
    /// The page, or why it was not read.
    Page(Result<String, String>),
}

/// The way from one machine to the brokers.
#[derive(Serialize, Deserialize)]
pub struct Path {
    /// The median round trip to each, in ns.
    pub round_trips: Vec<u64>,
    /// The bytes per second that all of them have taken together.
    pub bytes_per_second: f64,
}
