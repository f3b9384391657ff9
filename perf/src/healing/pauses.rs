//! How long acks=all pauses after a node dies or its disk freezes. Each partition has a client without back-off,
//! and the figure of a round is the longest pause of any.

use std::thread;
use std::time::{Duration, Instant};

use super::{Args, Cluster, What};
use crate::cluster::nodes::BROKERS;
use crate::cluster::retry::Writer;
use crate::error::PerfError;
use crate::report::{Report, verdict};
use crate::topic::Topic;
use crate::{row, units};

/// The pause of each client between two attempts.
const PACE: Duration = Duration::from_millis(2);
/// The clients write for so long before a fault.
const BEFORE: Duration = Duration::from_secs(1);
/// How long a killed node stays down: longer than its session.
const DOWN: Duration = Duration::from_secs(6);
/// How long a disk stays frozen: longer than the target.
const FROZEN: Duration = Duration::from_secs(22);

/// Runs the measurement of `What::Kills` or `What::Freezes`.
pub fn run(
    args: &Args,
    cluster: &mut Cluster,
    topic: &Topic,
    fault: What,
    report: &Report,
) -> Result<(), PerfError> {
    let (title, targets) = match fault {
        What::Kills => ("SIGKILL", [1, 2]),
        _ => ("its disk is frozen", [20, 20]),
    };
    let mut rows = Vec::new();
    for (is_controller, target) in [false, true].into_iter().zip(targets.map(Duration::from_secs)) {
        let mut pauses = Vec::new();
        for round in 0..args.rounds as usize {
            cluster.settle(topic)?;
            let active = cluster.active_controller()?;
            let victims = BROKERS.into_iter().filter(|id| (*id == active) == is_controller);
            let victim = victims.cycle().nth(round).expect("one of three is the active controller");
            pauses.push(pause(cluster, topic, fault, victim)?.as_nanos() as u64);
        }
        pauses.sort_unstable();
        let (median, longest) = (pauses[pauses.len() / 2], pauses[pauses.len() - 1]);
        rows.push(row![
            if is_controller { "the active controller" } else { "another node" },
            units::time(median),
            units::time(longest),
            format!("≤ {target:?} {}", verdict(longest as f64, target.as_nanos() as f64, false))
        ]);
    }
    let title = format!("The longest pause of acks=all after {title}; rounds: {}", args.rounds);
    report.table(&title, &["node", "median", "max", "target"], rows);
    Ok(())
}

/// One round. The clients end before the fault does.
fn pause(
    cluster: &mut Cluster,
    topic: &Topic,
    fault: What,
    victim: i32,
) -> Result<Duration, PerfError> {
    let leaders = BROKERS.into_iter().cycle().take(topic.leaders.len());
    let begin = |(index, leader)| Writer::new(&cluster.nodes, topic, index, leader).begin(PACE);
    let clients = Vec::from_iter((0..).zip(leaders).map(begin));
    thread::sleep(BEFORE);
    let from = Instant::now();
    let end_after = |time: Duration| -> Result<Duration, PerfError> {
        thread::sleep(time);
        let mut longest = Duration::ZERO;
        for client in clients {
            longest = longest.max(client.end()?.longest_until(from, from + time));
        }
        Ok(longest)
    };
    if fault == What::Kills {
        cluster.nodes.kill(victim)?;
        let longest = end_after(DOWN)?;
        cluster.nodes.revive(victim)?;
        return Ok(longest);
    }
    thread::scope(|scope| {
        let ending = scope.spawn(|| end_after(FROZEN - BEFORE));
        cluster.disk(victim).freeze(FROZEN)?;
        ending.join().expect("no client panics")
    })
}
