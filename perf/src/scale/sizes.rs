//! The costs of a broker by its shards, partitions and segments.
//!
//! Two brokers hold all partitions, and each leads half of them. One of them is killed, recovers, is stopped, starts,
//! rests and is killed again. A third broker has no partitions, and answers the questions of this program.

use std::fs;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use client::admin::Partition;

use super::{Args, What};
use crate::cluster::nodes::{COORDINATORS, NodeArgs, Nodes};
use crate::cluster::view;
use crate::error::PerfError;
use crate::produce::Acks;
use crate::report::{Report, verdict};
use crate::start::write_to_each;
use crate::topic::{self, Topic};
use crate::{machine, row, units};

const WITNESS: i32 = 1;
const PEER: i32 = 2;
const SUBJECT: i32 = 3;
/// No figure may grow faster than its count by more than this factor.
const GROWTH_MAX: f64 = 1.25;
const TOPIC_PARTITIONS_MAX: usize = 1_000;
/// The partitions where shards or segments are counted. A partition ends only so many small segments for their age.
const FEW_PARTITIONS: usize = 400;
/// The nodes are at rest when they take less than a fifth of a core in so long.
const QUIET_FOR: Duration = Duration::from_millis(500);
const PATIENCE: Duration = Duration::from_secs(600);
/// The shards may far outnumber the cores, and no timeout is to add work.
const SETTINGS: [&str; 7] = [
    "shards.pin=false",
    "min.insync.replicas=1",
    "broker.session.timeout.ms=60000",
    "replica.lag.time.max.ms=120000",
    "log.dir.stall.timeout.ms=120000",
    "controller.quorum.election.timeout.ms=3000",
    "leader.imbalance.check.interval.seconds=1",
];

/// The name of each figure, and how it is shown.
type Figure = (&'static str, fn(f64) -> String);
const FIGURES: [Figure; 7] = [
    ("memory", |bytes| units::size(bytes as u64)),
    ("threads", units::count),
    ("descriptors", units::count),
    ("idle CPU, % of a core", |part| format!("{:.2}", part * 100.0)),
    ("CPU of a start", seconds),
    ("CPU of a crash recovery", seconds),
    ("CPU of a failover, all other nodes", seconds),
];

fn seconds(time: f64) -> String {
    units::time((time * 1e9) as u64)
}

/// The size of one run.
#[derive(Clone, Copy)]
struct Size {
    shards: usize,
    partitions: usize,
    segments: usize,
}

/// Measures all counts of one kind.
pub(super) fn run(args: &Args, what: What, report: &Report) -> Result<(), PerfError> {
    let part = |count: usize| (count as f64 * args.part).ceil() as usize;
    let few = Size {
        shards: args.broker.shards.unwrap_or(2),
        partitions: part(FEW_PARTITIONS),
        segments: 0,
    };
    let (name, counts): (_, &[usize]) = match what {
        What::Shards => ("shards", &[1, 16, 64]),
        What::Segments => ("segments", &[2_000, 20_000]),
        _ => ("partitions", &[1_000, 10_000, 50_000]),
    };
    let size = |count| match what {
        What::Shards => Size { shards: count, ..few },
        What::Segments => Size { segments: count, ..few },
        _ => Size { partitions: count, ..few },
    };
    let counts = Vec::from_iter(counts.iter().copied().map(part));
    let all = counts.iter().map(|count| measure(args, size(*count)));
    let all = all.collect::<Result<Vec<_>, _>>()?;
    let rows = FIGURES.iter().enumerate().map(|(at, (figure, show))| {
        let growth = |next: usize| {
            all[next][at] / all[next - 1][at] / (counts[next] as f64 / counts[next - 1] as f64)
        };
        let worst = (1..all.len()).map(growth).fold(0.0, f64::max);
        let mut row = row![figure];
        row.extend(all.iter().map(|one| show(one[at])));
        row.push(format!("{worst:.2} {}", verdict(worst, GROWTH_MAX, false)));
        row
    });
    let counts = Vec::from_iter(counts.iter().map(|count| units::count(*count as f64)));
    let header = [name].into_iter().chain(counts.iter().map(String::as_str)).chain(["growth"]);
    let title = format!(
        "One broker by its {name}; the target is a growth of {GROWTH_MAX} times theirs at most"
    );
    report.table(&title, &Vec::from_iter(header), rows.collect());
    Ok(())
}

/// The [`FIGURES`] of one size.
fn measure(args: &Args, size: Size) -> Result<[f64; FIGURES.len()], PerfError> {
    let mut settings = Vec::from(SETTINGS.map(String::from));
    settings.push(format!("shards={}", size.shards));
    settings.extend((size.segments > 0).then(|| "log.roll.ms=1".into()));
    let (broker, data) = (args.broker.broker.clone(), args.broker.data.clone());
    let nodes = &mut Nodes::start(&NodeArgs { broker, data, keep: false, settings })?;
    let topics = fill(nodes, size)?;
    let is_whole =
        |at: usize, it: &Partition| it.isr.len() == 2 && it.leader == Some(placed(at)[0]);
    settle(nodes, &topics, is_whole)?;

    nodes.kill(SUBJECT)?;
    let is_alone = |_, it: &Partition| it.leader == Some(PEER) && it.isr == [PEER];
    settle(nodes, &topics, is_alone)?;

    let start = |nodes: &mut Nodes| {
        nodes.revive(SUBJECT)?;
        settle(nodes, &topics, is_whole).map(|()| cpu(nodes, &[SUBJECT]))
    };
    let recovery = start(nodes)?;
    nodes.stop(SUBJECT)?;
    let started = start(nodes)?;

    thread::sleep(args.rest);
    let idle = (cpu(nodes, &[SUBJECT]) - started) / args.rest.as_secs_f64();
    let pid = nodes.pid(SUBJECT).expect("it was started");
    let memory = machine::process_memory(pid, "RssAnon").unwrap_or(0) as f64;
    let (threads, files) = (machine::threads(pid).len() as f64, machine::open_files(pid) as f64);

    // Only now: the peer has written the checkpoints of the new logs meanwhile.
    settle(nodes, &topics, is_whole)?;
    let others = Vec::from_iter(COORDINATORS.into_iter().chain([PEER]));
    let before = cpu(nodes, &others);
    nodes.kill(SUBJECT)?;
    settle(nodes, &topics, is_alone)?;
    let failover = cpu(nodes, &others) - before;
    Ok([memory, threads, files, idle, started, recovery, failover])
}

/// The replicas of the partition with this index.
fn placed(index: usize) -> Vec<i32> {
    if index.is_multiple_of(2) { vec![SUBJECT, PEER] } else { vec![PEER, SUBJECT] }
}

/// Creates the partitions, and writes to each of them until there are enough segments.
fn fill(nodes: &Nodes, size: Size) -> Result<Vec<Topic>, PerfError> {
    let mut topics = Vec::new();
    for first in (0..size.partitions).step_by(TOPIC_PARTITIONS_MAX) {
        let count = TOPIC_PARTITIONS_MAX.min(size.partitions - first);
        let name = format!("scale-{first}");
        view::create(nodes, &name, &Vec::from_iter((0..count).map(placed)))?;
        let topic = topic::wait(&mut nodes.connect(WITNESS)?, &name, count)?;
        write_to_each(&topic, Acks::All)?;
        topics.push(topic);
    }
    let begun = Instant::now();
    while size.segments > 0 && segments_in(&nodes.path().join(SUBJECT.to_string())) < size.segments
    {
        if begun.elapsed() > PATIENCE {
            return Err(PerfError::Broker(format!("it does not make {} segments", size.segments)));
        }
        topics.iter().try_for_each(|topic| write_to_each(topic, Acks::All))?;
    }
    Ok(topics)
}

fn segments_in(dir: &Path) -> usize {
    let count = |entry: fs::DirEntry| match entry.file_type().is_ok_and(|it| it.is_dir()) {
        true => segments_in(&entry.path()),
        false => usize::from(entry.path().extension().is_some_and(|it| it == "log")),
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(count).sum()
}

/// The seconds of processor time that these nodes have used, if they run.
fn cpu(nodes: &Nodes, ids: &[i32]) -> f64 {
    let each = ids.iter().filter_map(|id| machine::process_cpu(nodes.pid(*id)?).ok());
    each.sum::<Duration>().as_secs_f64()
}

/// Waits until each partition `is_done`, and then until the brokers rest.
fn settle(
    nodes: &Nodes,
    topics: &[Topic],
    is_done: impl Fn(usize, &Partition) -> bool,
) -> Result<(), PerfError> {
    let (begun, mut admin) = (Instant::now(), nodes.admin(WITNESS));
    let pause = || {
        thread::sleep(QUIET_FOR);
        let is_late = begun.elapsed() > PATIENCE;
        if is_late {
            Err(PerfError::Broker("the cluster does not come to rest".into()))
        } else {
            Ok(())
        }
    };
    for topic in topics {
        while !view::partitions(&mut admin, &topic.name)?
            .iter()
            .enumerate()
            .all(|(at, it)| is_done(at, it))
        {
            pause()?;
        }
    }
    loop {
        let before = cpu(nodes, &[PEER, SUBJECT]);
        pause()?;
        if cpu(nodes, &[PEER, SUBJECT]) - before < QUIET_FOR.as_secs_f64() / 5.0 {
            return Ok(());
        }
    }
}
