//! Scenarios on one broker.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use super::{Args, Felt, Name};
use crate::broker::{Broker, Launcher, OwnArgs};
use crate::deliver::read_all;
use crate::error::{PerfError, named};
use crate::fetch;
use crate::latency::Latencies;
use crate::produce::{Acks, LoadArgs, measure};
use crate::schedule::Arrivals;
use crate::template::now;
use crate::topic::{self, Topic};
use crate::units::Rate;

/// Bytes of the backlog that is read.
const BACKLOG: usize = 512 << 20;
/// A full topic keeps this much of each partition, in segments of an eighth: a few are deleted each
/// second.
const RETENTION: [(&str, &str); 2] = [("retention.bytes", "8388608"), ("segment.bytes", "1048576")];

/// Runs them on a broker of its own.
pub fn run(args: &Args, own: &OwnArgs, names: &[Name]) -> Result<Vec<Felt>, PerfError> {
    let settings =
        tempfile::NamedTempFile::new().map_err(named("making", &std::env::temp_dir()))?;
    let text = "log.retention.check.interval.ms=200\nlog.segment.delete.delay.ms=0\n";
    std::fs::write(settings.path(), text).map_err(named("writing", settings.path()))?;
    let own = OwnArgs { config: Some(settings.path().to_owned()), ..own.clone() };
    let launcher = Launcher::new(&own)?;
    let mut broker = launcher.start()?;
    names.iter().map(|name| scenario(args, &mut broker, *name)).collect()
}

fn scenario(args: &Args, broker: &mut Broker, name: Name) -> Result<Felt, PerfError> {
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
    let mut felt = Felt { name, calm: Latencies::new(), disturbed: Latencies::new() };
    // Run each twice, in turns, so that drift affects both.
    for _ in 0..2 {
        felt.calm.merge(&phase(args, broker, &calm, &[])?);
        let stop = AtomicBool::new(false);
        let latencies = thread::scope(|scope| {
            for topic in backlog.iter().flat_map(|topic| vec![topic; readers]) {
                scope.spawn(|| read_again_and_again(topic, &stop));
            }
            let latencies = phase(args, broker, &disturbed, retention);
            stop.store(true, Ordering::Release);
            latencies
        })?;
        felt.disturbed.merge(&latencies);
    }
    if let Some(topic) = &backlog {
        topic::delete(&mut broker.connect()?, topic)?;
    }
    Ok(felt)
}

fn title(what: &str) -> String {
    format!("perf-scenario-{what}-{}", now().0)
}

fn load(args: &Args) -> LoadArgs {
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
    }
}

/// Puts the load on a new topic.
fn phase(
    args: &Args,
    broker: &mut Broker,
    load: &LoadArgs,
    configs: &[(&str, &str)],
) -> Result<Latencies, PerfError> {
    let mut client = broker.connect()?;
    let topic = topic::create(&mut client, &title("load"), load.partitions, configs)?;
    let rate = Rate::PerSecond(args.rate);
    let measured = measure(load, &topic, rate, Acks::All, false, &[])?;
    topic::delete(&mut client, &topic)?;
    Ok(measured.outcome.timings.response)
}

/// A consumer that begins anew whenever it has read everything.
fn read_again_and_again(topic: &Topic, stop: &AtomicBool) -> Result<(), PerfError> {
    let begin = vec![0; topic.leaders.len()];
    while !stop.load(Ordering::Acquire) {
        read_all(topic, &begin)?;
    }
    Ok(())
}
