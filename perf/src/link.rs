//! A link beside MirrorMaker 2: both copy the same topic from Apache Kafka to a new Ringbolt.
//!
//! The clock starts with the first copied record, so neither pays for its start. CPU time is that of all processes on the
//! target's side: the broker, and MirrorMaker's JVM.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use wire::produce::{ProduceRequest, ProduceResponse};

use crate::acks::kafka;
use crate::acks::system::{System, Wanted, Ways};
use crate::broker;
use crate::connection::connect;
use crate::error::{PerfError, system};
use crate::process::Process;
use crate::produce::{Acks, first_error, produce_request};
use crate::report::{Report, verdict};
use crate::template::marked_batch;
use crate::topic::{self, Topic};
use crate::{machine, row, units};

const TOPIC: &str = "moved";
/// The topic with many partitions.
const WIDE: &str = "wide";
const VALUE_BYTES: usize = 1 << 10;
/// The records of a batch at the source.
const RECORDS: usize = 64;
/// The time between two looks at the target.
const LOOK: Duration = Duration::from_millis(20);
/// The longest time without progress.
const PATIENCE: Duration = Duration::from_secs(120);

#[derive(clap::Args, Debug)]
pub struct Args {
    /// Bytes in the source's topic
    #[arg(long, default_value = "2GiB", value_parser = units::parse_size)]
    size: usize,
    /// Its partitions
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(i32).range(1..))]
    partitions: i32,
    /// Partitions of the topic that shows a link's memory; 0 leaves that out
    #[arg(long, default_value_t = 1_000)]
    wide: i32,
    #[command(flatten)]
    ways: Ways,
}

/// One copy of the topic, from the first look that found records.
struct CatchUp {
    bytes: f64,
    time: Duration,
    cpu: Duration,
    resident: u64,
}

impl CatchUp {
    fn rate(&self) -> f64 {
        self.bytes / self.time.as_secs_f64()
    }

    fn cpu_per_gigabyte(&self) -> f64 {
        self.cpu.as_secs_f64() / (self.bytes / 1e9)
    }

    fn row(&self, name: &str) -> Vec<String> {
        let cpu = units::three_digits(self.cpu_per_gigabyte());
        row![name, units::megabytes(self.rate()), cpu, units::size(self.resident)]
    }
}

pub fn run(args: &Args) -> Result<(), PerfError> {
    let source = System::start(&Wanted::Kafka, &args.ways, 1)?;
    let report = Report::begin(&source.directory(), source.pids());
    let batches = (args.size / (RECORDS * VALUE_BYTES) / args.partitions as usize).max(1);
    let records = fill(&source, TOPIC, args.partitions, batches)?;
    let binary = broker::binary(args.ways.ringbolt.as_deref())?;

    let target = System::start(&Wanted::Ringbolt, &args.ways, 1)?;
    let mirror_maker = start_mirror_maker(&args.ways, &source, &target)?;
    let theirs = watch(&target, &[target.pids(), &[mirror_maker.pid()]].concat(), TOPIC, records)?;
    drop((mirror_maker, target));

    let target = System::start(&Wanted::Ringbolt, &args.ways, 1)?;
    create_link(&binary, &source, &target, TOPIC)?;
    let ours = watch(&target, target.pids(), TOPIC, records)?;
    let begun = Instant::now();
    link(&binary, &target, &["promote", "old", "--all", "--yes"])?;
    let promotion = begun.elapsed().as_secs_f64();
    drop(target);

    let title = format!(
        "Catching up with {} in {} partitions",
        units::size(args.size as u64),
        args.partitions
    );
    let rows = vec![theirs.row("MirrorMaker 2"), ours.row("link")];
    report.table(&title, &["copier", "MB/s", "CPU s per GB", "peak RSS"], rows);
    let goal = |name: &str, measured: f64, goal: f64, at_least: bool| {
        row![name, units::three_digits(measured), goal, verdict(measured, goal, at_least)]
    };
    let mut goals = vec![
        goal("rate, times MirrorMaker's", ours.rate() / theirs.rate(), 2.0, true),
        goal(
            "CPU per byte, times MirrorMaker's",
            ours.cpu_per_gigabyte() / theirs.cpu_per_gigabyte(),
            0.25,
            false,
        ),
        goal("promotion, s", promotion, 2.0, false),
    ];
    if args.wide > 0 {
        let name = format!("memory for {} partitions, MiB more", args.wide);
        goals.push(goal(&name, extra_memory(args, &binary, &source)?, 64.0, false));
    }
    report.table("Goals", &["", "measured", "goal", ""], goals);
    report.end();
    Ok(())
}

/// Creates a topic with so many batches in each partition. Returns the number of its records.
fn fill(system: &System, name: &str, partitions: i32, batches: usize) -> Result<i64, PerfError> {
    let topic = topic::create(&mut system.connect()?, name, partitions, &[])?;
    let (mut client, batch) = (connect(&topic.leaders[0])?, marked_batch(RECORDS, VALUE_BYTES, 1));
    let version = topic.version_of::<ProduceRequest<'_>>(&client, 12)?;
    for partition in (0..batches).flat_map(|_| 0..partitions) {
        let request = produce_request(&topic, partition, Acks::Leader, &batch);
        let response: ProduceResponse<'_> = client.call_in(&request, version)?;
        first_error(&response)?;
    }
    Ok((batches * RECORDS) as i64 * i64::from(partitions))
}

fn resident(pids: &[u32], key: &str) -> u64 {
    pids.iter().filter_map(|pid| machine::process_memory(*pid, key)).sum()
}

/// Waits until the target has all `records`.
fn watch(target: &System, pids: &[u32], name: &str, records: i64) -> Result<CatchUp, PerfError> {
    let (mut client, mut first) = (target.connect()?, None);
    let (mut last, mut changed) = (0, Instant::now());
    let count = |topic: Topic| topic::ends(&topic).ok().map(|ends| ends.iter().sum::<i64>());
    loop {
        let before = (Instant::now(), machine::cpu_of(pids).unwrap_or_default());
        let copied = topic::find(&mut client, name)?.and_then(count).unwrap_or(last);
        if copied > 0 {
            let (offset, (since, cpu)) = *first.get_or_insert((copied, before));
            if copied >= records {
                return Ok(CatchUp {
                    bytes: (records - offset) as f64 * VALUE_BYTES as f64,
                    time: since.elapsed(),
                    cpu: machine::cpu_of(pids).unwrap_or_default().saturating_sub(cpu),
                    resident: resident(pids, "VmHWM"),
                });
            }
        }
        if std::mem::replace(&mut last, copied) != copied {
            changed = Instant::now();
        } else if changed.elapsed() > PATIENCE {
            return Err(PerfError::Wrong(format!(
                "the copy stands at {copied} of {records} records"
            )));
        }
        thread::sleep(LOOK);
    }
}

/// The MiB that a mirror of many partitions holds beyond a topic to which a producer has written the same.
fn extra_memory(args: &Args, binary: &Path, source: &System) -> Result<f64, PerfError> {
    let records = fill(source, WIDE, args.wide, 1)?;
    let settled = |target: System| {
        thread::sleep(Duration::from_secs(2));
        resident(target.pids(), "VmRSS") as f64 / f64::from(1 << 20)
    };
    let target = System::start(&Wanted::Ringbolt, &args.ways, 1)?;
    fill(&target, WIDE, args.wide, 1)?;
    let plain = settled(target);
    let target = System::start(&Wanted::Ringbolt, &args.ways, 1)?;
    create_link(binary, source, &target, WIDE)?;
    watch(&target, target.pids(), WIDE, records)?;
    Ok((settled(target) - plain).max(0.0))
}

fn write(target: &System, name: &str, text: &str) -> Result<PathBuf, PerfError> {
    let path = target.directory().join(name);
    fs::write(&path, text).map_err(system(format!("writing {name}"))).map(|()| path)
}

fn link(binary: &Path, target: &System, words: &[&str]) -> Result<(), PerfError> {
    let mut command = Command::new(binary);
    command.arg("link").args(words).args(["--bootstrap-server", target.address()]);
    let output = command.output().map_err(system("running ringbolt link"))?;
    let said = || [output.stdout.as_slice(), &output.stderr].concat();
    let failure = || PerfError::Broker(String::from_utf8_lossy(&said()).into());
    output.status.success().then_some(()).ok_or_else(failure)
}

fn create_link(
    binary: &Path,
    source: &System,
    target: &System,
    topic: &str,
) -> Result<(), PerfError> {
    let from =
        write(target, "old.properties", &format!("bootstrap.servers={}\n", source.address()))?;
    link(binary, target, &["create", "old", "--topics", topic, "--from", &from.to_string_lossy()])
}

/// MirrorMaker gets a task for each core, and batches of 512 KiB in place of its default of 16.
fn start_mirror_maker(ways: &Ways, source: &System, target: &System) -> Result<Process, PerfError> {
    let mut text = format!(
        "clusters=old,new\nold.bootstrap.servers={}\nnew.bootstrap.servers={}\nold->new.enabled=true\n\
         topics={TOPIC}\ntasks.max={}\nemit.heartbeats.enabled=false\nemit.checkpoints.enabled=false\n\
         sync.topic.acls.enabled=false\nnew.producer.batch.size=524288\nnew.producer.linger.ms=5\n\
         replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy\n\
         plugin.discovery=service_load\nnew.plugin.discovery=service_load\noffset.storage.partitions=1\n",
        source.address(),
        target.address(),
        thread::available_parallelism().map_or(1, usize::from)
    );
    for topic in
        ["", "offset-syncs.topic.", "config.storage.", "offset.storage.", "status.storage."]
    {
        text += &format!("{topic}replication.factor=1\n");
    }
    let jars = ways.kafka.clone().map_or_else(|| kafka::install("mirror"), Ok)?;
    let line = kafka::java(&jars, "org.apache.kafka.connect.mirror.MirrorMaker");
    let mut command = Command::new(&line[0]);
    command.args(&line[1..]).arg(write(target, "mirror-maker.properties", &text)?);
    Process::start("MirrorMaker", command, &target.directory().join("mirror-maker.log"))
}
