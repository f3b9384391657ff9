//! Scenarios on three brokers and three controllers.

use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::{Args, Felt, Name, background};
use crate::broker::DataDir;
use crate::cluster::nodes::{BROKERS, Nodes};
use crate::cluster::retry::Writer;
use crate::cluster::{view, witnesses};
use crate::error::PerfError;
use crate::topic::Topic;

/// Clients, each with a partition of its own.
const CLIENTS: usize = 6;
/// A slow follower stands still for this long …
const STILL: Duration = Duration::from_millis(200);
/// … and then runs for this long.
const RUNS: Duration = Duration::from_millis(50);

/// Runs them, each on nodes of its own.
pub fn run(args: &Args, names: &[Name]) -> Result<Vec<Felt>, PerfError> {
    names.iter().map(|name| scenario(args, *name)).collect()
}

fn scenario(args: &Args, name: Name) -> Result<Felt, PerfError> {
    let (bucket, mut node_args) = (DataDir::new(args.nodes.data.as_deref())?, args.nodes.clone());
    node_args.settings.extend(background::settings(name, bucket.path()));
    let mut nodes = Nodes::start(&node_args)?;
    let is_background = matches!(name, Name::Rebuild | Name::Compaction | Name::Uploads);
    let filled = is_background.then(|| background::prepare(&nodes)).transpose()?;
    // All led by the first broker, so that every client is concerned.
    let topic = view::create(&nodes, "scenario", &vec![BROKERS.to_vec(); CLIENTS])?;
    let writers = (0..CLIENTS).map(|n| Writer::new(&nodes, &topic, n as i32, BROKERS[0])).collect();
    let (calm, disturbed) = witnesses::beside(writers, args.rate / 20.0, args.seconds, || {
        disturb(args, name, &mut nodes, filled.as_ref().unwrap_or(&topic))
    })?;
    Ok(Felt { calm, disturbed, ..Felt::new(name) })
}

fn disturb(args: &Args, name: Name, nodes: &mut Nodes, topic: &Topic) -> Result<(), PerfError> {
    match name {
        Name::KilledLeader => {
            nodes.kill(BROKERS[0])?;
            thread::sleep(args.seconds);
        }
        Name::RollingRestart => {
            for id in BROKERS {
                nodes.stop(id)?;
                nodes.revive(id)?;
                view::until_in_sync(nodes, topic, id)?;
            }
        }
        Name::Rebuild => background::rebuild(nodes, topic)?,
        Name::Compaction => background::compact(nodes)?,
        Name::Uploads => background::upload(nodes, topic)?,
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
