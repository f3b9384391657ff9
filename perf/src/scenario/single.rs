//! Scenarios on one broker.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use super::{Args, Felt, Name};
use crate::broker::{Broker, Launcher, OwnArgs};
use crate::deliver::read_all;
use crate::device::Device;
use crate::error::PerfError;
use crate::fetch;
use crate::latency::Timings;
use crate::machine;
use crate::produce::{Acks, LoadArgs, measure};
use crate::schedule::Arrivals;
use crate::template::now;
use crate::topic::{self, Topic};
use crate::units::Rate;

/// The broker's settings: retention acts within a phase.
pub const SETTINGS: &str = "log.retention.check.interval.ms=200\nlog.segment.delete.delay.ms=0\n";
/// Bytes of the backlog that is read.
const BACKLOG: usize = 512 << 20;
/// A full topic keeps this much of each partition, in segments of an eighth: a few are deleted each
/// second.
const RETENTION: [(&str, &str); 2] = [("retention.bytes", "8388608"), ("segment.bytes", "1048576")];

/// Runs them on a broker of its own.
pub fn run(args: &Args, own: &OwnArgs, names: &[Name]) -> Result<Vec<Felt>, PerfError> {
    let launcher = Launcher::new(own)?;
    let mut broker = launcher.start()?;
    broker.connect()?;
    let device = Device::under(&launcher.data());
    names.iter().map(|name| scenario(args, &mut broker, &device, *name)).collect()
}

fn scenario(
    args: &Args,
    broker: &mut Broker,
    device: &Device,
    name: Name,
) -> Result<Felt, PerfError> {
    let calm = load(args);
    let disturbed = match name {
        Name::Producers50 => LoadArgs { connections: 50, ..calm.clone() },
        Name::Producers200 => LoadArgs { connections: 200, ..calm.clone() },
        Name::SmallBatches => LoadArgs { batch: 1, ..calm.clone() },
        _ => calm.clone(),
    };
    let readers = match name {
        Name::Backlog => 1,
        Name::FourGroups => 4,
        _ => 0,
    };
    let backlog = match readers {
        0 => None,
        _ => {
            let topic = topic::create(&mut broker.connect()?, &title("backlog"), 4, &[])?;
            fetch::fill(&topic, BACKLOG)?;
            Some(topic)
        }
    };
    let retention = if name == Name::Retention { &RETENTION[..] } else { &[] };
    let mut felt = Felt::new(name);
    // Run each twice, in turns, so that drift affects both.
    for _ in 0..2 {
        felt.calm.merge(&phase(args, broker, device, &calm, &[])?.0.response);
        let stop = AtomicBool::new(false);
        let (timings, stall) = thread::scope(|scope| {
            for topic in backlog.iter().flat_map(|topic| vec![topic; readers]) {
                scope.spawn(|| read_again_and_again(topic, &stop));
            }
            let result = phase(args, broker, device, &disturbed, retention);
            stop.store(true, Ordering::Release);
            result
        })?;
        felt.disturbed.merge(&timings.response);
        felt.send_delay.merge(&timings.delay);
        felt.device_stall = felt.device_stall.max(stall);
    }
    felt.peak_resident_bytes = machine::process_memory(broker.pid(), "VmHWM");
    if let Some(topic) = &backlog {
        topic::delete(&mut broker.connect()?, topic)?;
    }
    Ok(felt)
}

fn title(what: &str) -> String {
    format!("perf-scenario-{what}-{}", now().0)
}

/// The load of a calm phase.
pub fn load(args: &Args) -> LoadArgs {
    LoadArgs {
        size: 1 << 10,
        batch: 16,
        connections: 4,
        partitions: 6,
        in_flight: 5,
        seconds: args.seconds / 2,
        warm_up: Duration::from_millis(500),
        arrivals: Arrivals::Poisson,
        seed: 1,
        read_committed: false,
        traffic: None,
    }
}

/// Puts the load on a new topic. Also returns the device's longest stall.
fn phase(
    args: &Args,
    broker: &mut Broker,
    device: &Device,
    load: &LoadArgs,
    configs: &[(&str, &str)],
) -> Result<(Timings, Option<u64>), PerfError> {
    let mut client = broker.connect()?;
    let topic = topic::create(&mut client, &title("load"), load.partitions, configs)?;
    let rate = Rate::PerSecond(args.rate);
    device.quiesce()?;
    let (measured, stall) = device.watch(|| measure(load, &topic, rate, Acks::All, false, &[]));
    let timings = measured?.outcome.timings;
    topic::delete(&mut client, &topic)?;
    Ok((timings, stall))
}

/// A consumer that begins anew whenever it has read everything.
fn read_again_and_again(topic: &Topic, stop: &AtomicBool) -> Result<(), PerfError> {
    let begin = vec![0; topic.leaders.len()];
    while !stop.load(Ordering::Acquire) {
        read_all(topic, &begin)?;
    }
    Ok(())
}
