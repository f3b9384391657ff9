//! `perf healing`: what clients notice of a death, a frozen disk, a repair and a scrub.
//!
//! Three nodes are broker and controller, with the timeouts of the packages' settings file. Each has a file system of its own on a loop
//! device, so the command needs root.

use std::time::Duration;

use clap::ValueEnum;
use wire::health::DescribeHealthRequest;

use crate::cluster::nodes::{BROKERS, NodeArgs, Nodes};
use crate::cluster::view;
use crate::error::{PerfError, accepted};
use crate::produce::LoadArgs;
use crate::report::Report;
use crate::scenario::loop_disk::LoopDisk;
use crate::schedule::Arrivals;
use crate::topic::{self, Topic};
use crate::units;

mod damage;
mod overload;
mod pauses;

/// The size of each node's sparse image.
const DISK_BYTES: u64 = 8 << 30;

const SETTINGS: [&str; 3] = [
    "controller.quorum.election.timeout.ms=1000",
    "broker.session.timeout.ms=4000",
    // The overload would fill the disks between two checks of retention.
    "log.retention.check.interval.ms=2000",
];

/// The available measurements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum What {
    /// The pause of writes after SIGKILL of a broker, and of the active controller.
    Kills,
    /// The same after the disk of a leader, or of the active controller, is frozen.
    Freezes,
    /// Elections under overload while disks stall for a second.
    Overload,
    /// The effect of a scrub on producers, and the bytes that the repair of one batch copies.
    Damage,
}

/// Options of `perf healing`.
#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(flatten)]
    nodes: NodeArgs,
    /// Measurements to run [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    what: Vec<What>,
    /// Number of rounds of each fault, and of the scrub
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Seconds of overload
    #[arg(long, default_value = "600", value_parser = units::parse_seconds)]
    seconds: Duration,
    /// Size of the partition that is scrubbed and repaired
    #[arg(long, default_value = "1GiB", value_parser = units::parse_size)]
    bytes: usize,
}

/// The nodes, and their disks in the order of their ids.
struct Cluster {
    nodes: Nodes,
    disks: Vec<LoopDisk>,
}

/// The answer of one broker to DescribeHealth.
#[derive(Default)]
struct Health {
    is_well: bool,
    is_scrubbing: bool,
    repairs: i64,
    repair_bytes: i64,
}

impl Cluster {
    fn start(args: &NodeArgs) -> Result<Cluster, PerfError> {
        let mount = |_| LoopDisk::mount(args.data.as_deref(), DISK_BYTES);
        let disks = BROKERS.iter().map(mount).collect::<Result<Vec<_>, _>>()?;
        let dirs = Vec::from_iter(disks.iter().map(|disk| disk.path().join("data")));
        Ok(Cluster { nodes: Nodes::start_combined(args, &dirs)?, disks })
    }

    fn disk(&mut self, id: i32) -> &mut LoopDisk {
        &mut self.disks[(id - BROKERS[0]) as usize]
    }

    fn active_controller(&self) -> Result<i32, PerfError> {
        let mut admin = self.nodes.admin(BROKERS[0]);
        view::until("an active controller", || Ok(view::leading_coordinator(&mut admin).ok()))
    }

    fn health(&self, id: i32) -> Result<Health, PerfError> {
        let mut client = self.nodes.connect(id)?;
        let told = client.call_in(&DescribeHealthRequest::default(), 0)?;
        accepted(format!("asking broker {id} for its health"), told.error_code)?;
        Ok(Health {
            is_well: told.damaged.is_empty() && told.dirs.iter().all(|it| it.state == "healthy"),
            is_scrubbing: told.dirs.iter().any(|it| it.is_scrubbing),
            repairs: told.repairs,
            repair_bytes: told.repair_bytes,
        })
    }

    fn start_scrub(&self, id: i32) -> Result<(), PerfError> {
        Ok(self.nodes.admin(id).start_scrub(id)?)
    }

    /// Waits until all are well and in sync, and each partition of `view::spread` has its preferred leader.
    fn settle(&self, topic: &Topic) -> Result<Topic, PerfError> {
        for id in BROKERS {
            view::until("a healthy disk", || Ok(self.health(id)?.is_well.then_some(())))?;
        }
        let (mut client, mut admin) =
            (self.nodes.connect(BROKERS[0])?, self.nodes.admin(BROKERS[0]));
        view::until("the preferred leaders", || {
            let mut is_settled = true;
            for (index, it) in (0..).zip(view::partitions(&mut admin, &topic.name)?) {
                if it.isr.len() < BROKERS.len() {
                    return Ok(None);
                } else if it.leader != Some(BROKERS[index as usize % BROKERS.len()]) {
                    is_settled = false;
                    // The controller may not have heard yet that the disk is well.
                    _ = view::prefer(&mut admin, &topic.name, index..index + 1);
                }
            }
            if is_settled { topic::find(&mut client, &topic.name) } else { Ok(None) }
        })
    }
}

/// Records of 1 KiB, with a connection for each partition.
fn load(topic: &Topic, batch: usize, in_flight: usize, seconds: Duration) -> LoadArgs {
    LoadArgs {
        size: 1 << 10,
        batch,
        connections: topic.leaders.len(),
        partitions: topic.leaders.len() as i32,
        in_flight,
        seconds,
        warm_up: Duration::from_millis(200),
        arrivals: Arrivals::Uniform,
        seed: 1,
        read_committed: false,
        traffic: None,
    }
}

/// Runs the command.
pub fn run(args: &Args) -> Result<(), PerfError> {
    let mut nodes = args.nodes.clone();
    nodes.settings.splice(0..0, SETTINGS.map(String::from));
    let cluster = &mut Cluster::start(&nodes)?;
    let report = Report::begin(cluster.nodes.path(), &[]);
    let wants = |what| args.what.is_empty() || args.what.contains(&what);
    let topic = view::create(&cluster.nodes, "healing", &view::spread(6))?;
    for fault in [What::Kills, What::Freezes].into_iter().filter(|it| wants(*it)) {
        pauses::run(args, cluster, &topic, fault, &report)?;
    }
    if wants(What::Damage) {
        damage::run(args, cluster, &topic, &report)?;
    }
    if wants(What::Overload) {
        overload::run(args, cluster, &report)?;
    }
    report.end();
    Ok(())
}
