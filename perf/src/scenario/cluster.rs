//! Scenarios on three brokers and three controllers. Clients follow the leader, and measure latency
//! from when a write was due.

use std::sync::atomic::{AtomicU8, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::{Args, Felt, Name};
use crate::cluster::nodes::{BROKERS, Nodes};
use crate::cluster::retry::Writer;
use crate::cluster::view;
use crate::error::PerfError;
use crate::latency::Latencies;
use crate::schedule::{Arrivals, Schedule};
use crate::topic::Topic;

/// Clients, each with a partition of its own.
const CLIENTS: usize = 6;
/// A slow follower stands still for this long …
const STILL: Duration = Duration::from_millis(200);
/// … and then runs for this long.
const RUNS: Duration = Duration::from_millis(50);

/// Phases of a scenario, as the clients are told.
const CALM: u8 = 0;
const DISTURBED: u8 = 1;
const OVER: u8 = 2;

/// Runs them, each on nodes of its own.
pub fn run(args: &Args, names: &[Name]) -> Result<Vec<Felt>, PerfError> {
    names.iter().map(|name| scenario(args, *name)).collect()
}

fn scenario(args: &Args, name: Name) -> Result<Felt, PerfError> {
    let mut nodes = Nodes::start(&args.nodes)?;
    // All led by the first broker, so that every client is concerned.
    let topic = view::create(&nodes, "scenario", &vec![BROKERS.to_vec(); CLIENTS])?;
    let phase = AtomicU8::new(CALM);
    let writers: Vec<Writer> =
        (0..CLIENTS).map(|n| Writer::new(&nodes, &topic, n as i32, BROKERS[0])).collect();
    let rate = args.rate / 20.0;
    let mut felt = Felt::new(name);
    thread::scope(|scope| {
        let client = |(number, writer)| {
            let phase = &phase;
            scope.spawn(move || write(number, writer, rate, phase))
        };
        let clients: Vec<_> = writers.into_iter().enumerate().map(client).collect();
        thread::sleep(args.seconds);
        phase.store(DISTURBED, Ordering::Release);
        let disturbed = disturb(args, name, &mut nodes, &topic);
        phase.store(OVER, Ordering::Release);
        for client in clients {
            let (calm, disturbed) = client.join().expect("no client panics")?;
            felt.calm.merge(&calm);
            felt.disturbed.merge(&disturbed);
        }
        disturbed
    })?;
    Ok(felt)
}

/// Writes on its schedule; what is late stays late. Latencies by the phase in which a write was due.
fn write(
    number: usize,
    mut writer: Writer,
    rate: f64,
    phase: &AtomicU8,
) -> Result<(Latencies, Latencies), PerfError> {
    let (mut calm, mut disturbed) = (Latencies::new(), Latencies::new());
    // Connections are made before anything counts.
    writer.write()?;
    let begun = Instant::now();
    for due in Schedule::new(Arrivals::Poisson, rate, number, CLIENTS, 1) {
        let due = begun + Duration::from_nanos(due);
        thread::sleep(due.saturating_duration_since(Instant::now()));
        let now = phase.load(Ordering::Acquire);
        if now == OVER {
            break;
        }
        writer.write()?;
        let latencies = if now == CALM { &mut calm } else { &mut disturbed };
        latencies.record(due.elapsed().as_nanos() as u64);
    }
    Ok((calm, disturbed))
}

fn disturb(args: &Args, name: Name, nodes: &mut Nodes, topic: &Topic) -> Result<(), PerfError> {
    match name {
        Name::KilledLeader => {
            nodes.kill(BROKERS[0])?;
            thread::sleep(args.seconds);
        }
        Name::RollingRestart => {
            for id in BROKERS {
                nodes.signal(id, Signal::SIGTERM)?;
                nodes.wait_gone(id)?;
                nodes.launch(id)?;
                nodes.wait_ready(id)?;
                all_in_sync(nodes, topic, id)?;
            }
        }
        _ => {
            let begun = Instant::now();
            while begun.elapsed() < args.seconds {
                nodes.signal(BROKERS[2], Signal::SIGSTOP)?;
                thread::sleep(STILL);
                nodes.signal(BROKERS[2], Signal::SIGCONT)?;
                thread::sleep(RUNS);
            }
        }
    }
    Ok(())
}

/// The next broker may stop only when no partition depends on it.
fn all_in_sync(nodes: &Nodes, topic: &Topic, ask: i32) -> Result<(), PerfError> {
    let mut client = nodes.connect(ask)?;
    view::until("all replicas in sync", || {
        let seen = view::partitions(&mut client, &topic.name)?;
        Ok(seen.iter().all(|one| one.isr.len() == BROKERS.len()).then_some(()))
    })
}
