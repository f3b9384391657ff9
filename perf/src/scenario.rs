//! `perf scenario`: the effect of a disturbance on unrelated clients.
//!
//! Every scenario has a calm phase and a disturbed one with the same load, in turns on the same
//! brokers. Its figure is the p99 of the disturbed phase ÷ that of the calm one: 1 means no effect.

use std::time::Duration;

use clap::ValueEnum;

use crate::broker::OwnArgs;
use crate::cluster::nodes::NodeArgs;
use crate::error::{PerfError, named};
use crate::latency::Latencies;
use crate::report::Report;
use crate::tables::stall;
use crate::{row, units};

mod background;
mod cluster;
mod frozen;
pub mod loop_disk;
mod single;

/// The scenarios.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Name {
    /// 50 producers share the load of 4.
    #[value(name = "50-producers")]
    Producers50,
    /// 200 producers share the load of 4.
    #[value(name = "200-producers")]
    Producers200,
    /// Keys spread the records: the same records in batches of one instead of 16.
    SmallBatches,
    /// The topic is full: with each segment that begins another one is deleted.
    Retention,
    /// A consumer reads a backlog from its beginning, as fast as it can.
    Backlog,
    /// Four groups do so at once.
    FourGroups,
    /// A follower stands still for four fifths of the time.
    SlowFollower,
    /// The broker that leads the partitions is killed, and stays away.
    KilledLeader,
    /// Each broker is shut down cleanly and restarted, one after the other.
    RollingRestart,
    /// A follower has lost 512 MiB of another topic, and copies them again.
    Rebuild,
    /// All brokers compact 512 MiB of another topic.
    Compaction,
    /// The leader uploads 512 MiB of another topic to a directory.
    Uploads,
    /// The second of two log directories, on a loop device, is frozen for 5 s. Needs root.
    FrozenDisk,
}

/// Options of `perf scenario`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Scenarios to run [default: all but frozen-disk]
    #[arg(value_enum)]
    names: Vec<Name>,
    /// Records of 1 KiB per second; three brokers get a twentieth, each record a request of its own
    #[arg(long, default_value_t = 20_000.0)]
    rate: f64,
    /// Seconds of each phase
    #[arg(long, default_value = "4", value_parser = units::parse_seconds)]
    seconds: Duration,
    #[command(flatten)]
    nodes: NodeArgs,
}

/// The latencies that clients saw.
pub struct Felt {
    name: Name,
    calm: Latencies,
    disturbed: Latencies,
    /// The part of `disturbed` before a request was sent.
    send_delay: Latencies,
    /// The device's longest stall in the disturbed phase, in ns.
    device_stall: Option<u64>,
    peak_resident_bytes: Option<u64>,
    note: Option<String>,
}

impl Felt {
    fn new(name: Name) -> Felt {
        Felt {
            name,
            calm: Latencies::new(),
            disturbed: Latencies::new(),
            send_delay: Latencies::new(),
            device_stall: None,
            peak_resident_bytes: None,
            note: None,
        }
    }
}

/// Runs the command.
pub fn run(args: &Args) -> Result<(), PerfError> {
    if args.rate < 100.0 || args.seconds < Duration::from_secs(1) {
        return Err(PerfError::Usage("--rate is at least 100, and --seconds at least 1".into()));
    }
    let names = if args.names.is_empty() { Name::value_variants() } else { &args.names };
    let on_three = [
        Name::SlowFollower,
        Name::KilledLeader,
        Name::RollingRestart,
        Name::Rebuild,
        Name::Compaction,
        Name::Uploads,
    ];
    let (three, one): (Vec<Name>, Vec<Name>) = names
        .iter()
        .filter(|name| **name != Name::FrozenDisk)
        .partition(|name| on_three.contains(name));
    let report = Report::begin(&std::env::temp_dir(), &[]);
    let mut felt = Vec::new();
    let config = tempfile::NamedTempFile::new().map_err(named("making", &std::env::temp_dir()))?;
    let text = format!("{}{}\n", single::SETTINGS, args.nodes.settings.join("\n"));
    std::fs::write(config.path(), text).map_err(named("writing", config.path()))?;
    let own = OwnArgs {
        broker: args.nodes.broker.clone(),
        data: args.nodes.data.clone(),
        config: Some(config.path().to_owned()),
        shards: None,
        model_disk: None,
    };
    if !one.is_empty() {
        felt.extend(single::run(args, &own, &one)?);
    }
    if args.names.contains(&Name::FrozenDisk) {
        felt.push(frozen::run(args, &own)?);
    }
    if !three.is_empty() {
        felt.extend(cluster::run(args, &three)?);
    }
    print(&report, &felt);
    report.end();
    Ok(())
}

fn print(report: &Report, felt: &[Felt]) {
    let row = |one: &Felt| {
        let (calm, disturbed) = (one.calm.percentile(99.0), one.disturbed.percentile(99.0));
        let name = one.name.to_possible_value().expect("none is hidden");
        row![
            name.get_name(),
            units::time(calm),
            units::time(disturbed),
            units::three_digits(disturbed as f64 / calm.max(1) as f64),
            units::time(one.disturbed.max()),
            match one.send_delay.count() {
                0 => "–".into(),
                _ => units::time(one.send_delay.percentile(99.0)),
            },
            stall(one.device_stall),
            one.peak_resident_bytes.map_or("–".into(), units::size),
        ]
    };
    report.table(
        "acks=all, from when a write was due until it was acknowledged",
        &[
            "scenario",
            "calm p99",
            "disturbed p99",
            "disturbed ÷ calm",
            "max",
            "send delay p99",
            "device stall",
            "peak RSS",
        ],
        felt.iter().map(row).collect(),
    );
    report.note("send delay: the load generator was late, or the broker had stopped reading.");
    felt.iter().filter_map(|one| one.note.as_deref()).for_each(|note| report.note(note));
}
