//! Whether an acknowledgement survives `kill -9`: the broker is ended in the middle of a load, started
//! again, and everything is read back.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use super::promise::Promise;
use super::turns::Bench;
use crate::connection::{Client, connect};
use crate::deliver::read_all;
use crate::error::PerfError;
use crate::load::Lane;
use crate::produce::{Acks, lanes};
use crate::recording::Kill;
use crate::template::{Mark, marked_batch};
use crate::topic;

/// How long the load runs before the broker is ended.
const BEFORE: Duration = Duration::from_secs(1);

/// Kills a system under load and records the writes that survived. A promise without
/// acknowledgements has nothing to check.
pub fn audit(bench: &mut Bench, system: usize, promise: Promise) -> Result<(), PerfError> {
    if promise.acks == Acks::None {
        return Ok(());
    }
    let (_, topic) = bench.topic(system, &promise)?;
    let batch = marked_batch(bench.load.batch, bench.load.size, bench.load.seed);
    let lanes = lanes(&bench.load, &topic, promise.acks, &batch)?;
    let routes = topic.routes(bench.load.connections);
    let clients =
        routes.iter().map(|route| connect(&route.leader)).collect::<Result<Vec<_>, _>>()?;
    let killed = AtomicBool::new(false);
    let acknowledged = thread::scope(|scope| {
        let write = |(number, (lane, client))| {
            scope.spawn({
                let killed = &killed;
                move || write(number as u32, lane, client, killed)
            })
        };
        let threads: Vec<_> = lanes.into_iter().zip(clients).enumerate().map(write).collect();
        thread::sleep(BEFORE);
        killed.store(true, Ordering::Release);
        bench.systems[system].kill()?;
        let counts = threads.into_iter().map(|thread| thread.join().expect("no writer panics"));
        counts.collect::<Result<Vec<u64>, PerfError>>()
    })?;
    bench.systems[system].restart()?;
    bench.subjects = bench.systems.iter().flat_map(|one| one.pids()).copied().collect();
    let mut client = bench.systems[system].connect()?;
    let topic = topic::wait(&mut client, &topic.name, topic.leaders.len())?;
    let mut found: BTreeMap<(u32, u64), u64> = BTreeMap::new();
    for mark in read_all(&topic, &vec![0; topic.leaders.len()])? {
        *found.entry((mark.connection, mark.sequence)).or_default() += 1;
    }
    let wanted = acknowledged.iter().enumerate();
    let wanted = wanted.flat_map(|(number, count)| (0..*count).map(move |n| (number as u32, n)));
    bench.recording.kills.push(Kill {
        system: bench.systems[system].name.clone(),
        promise: promise.name.into(),
        acknowledged: acknowledged.iter().sum(),
        lost: wanted.filter(|batch| !found.contains_key(batch)).count() as u64,
        doubled: found.values().filter(|times| **times > 1).count() as u64,
    });
    topic::delete(&mut client, &topic)
}

/// Writes one batch after the other until the broker is gone; returns how many it acknowledged.
fn write(
    connection: u32,
    lane: Lane,
    client: Client,
    killed: &AtomicBool,
) -> Result<u64, PerfError> {
    let Lane { mut ask, mut take, .. } = lane;
    let (mut sender, mut receiver) = client.split();
    let mut sequence = 0;
    loop {
        let frame = ask.next(Mark { due: 0, sequence, connection });
        let answer = match sender.send_frame(frame).and_then(|_| receiver.receive()) {
            Ok(answer) => answer,
            Err(_) if killed.load(Ordering::Acquire) => return Ok(sequence),
            Err(error) => return Err(error),
        };
        take.take(answer)?;
        sequence += 1;
    }
}
