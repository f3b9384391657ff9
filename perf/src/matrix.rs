//! `perf matrix`: Kafka's Java clients on everyday workloads, for each ack mode and number of replicas, on several
//! systems in turns.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use indicatif::ProgressBar;
use serde::Serialize;

use crate::acks::kafka;
use crate::acks::key_store::KeyStore;
use crate::acks::system::{self, System, Wanted, Ways};
use crate::broker::DataDir;
use crate::error::{PerfError, named};
use crate::histogram::Encoded;
use crate::report::{Report, progress};
use crate::schedule::shuffled;
use crate::{machine, topic, units};
use clients::{Clients, Measured};
use workload::Workload;

mod clients;
mod report;
mod workload;

/// The JIT compilers' share of a warm system's CPU time.
const JIT_SHARE_MAX: f64 = 0.1;
/// The length of a turn that warms a system up, unless the measured ones are shorter.
const WARMING: Duration = Duration::from_secs(2);

/// Options of `perf matrix`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Systems to measure, as for `perf acks`; ratios are to the first
    #[arg(long, value_name = "SYSTEM,…", value_delimiter = ',', value_parser = system::parse)]
    #[arg(default_value = "ringbolt,kafka")]
    against: Vec<Wanted>,
    /// Nodes of each system, with a replica of every partition on each
    #[arg(long, value_name = "N,…", value_delimiter = ',', default_value = "3,1", value_parser = ["1", "3"])]
    nodes: Vec<String>,
    /// Workloads, by their names in the report [default: all]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = workload::parse)]
    workloads: Vec<Workload>,
    /// The producer's acks
    #[arg(long, value_name = "MODE,…", value_delimiter = ',', default_value = "all,1,0")]
    #[arg(value_parser = ["0", "1", "all"])]
    acks: Vec<String>,
    /// Percent of each workload's rate, for a machine that is too small or much larger
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rate_percent: u32,
    /// Turns of each system for each row
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Measured length of a turn
    #[arg(long, default_value = "4", value_parser = units::parse_seconds)]
    seconds: Duration,
    /// Longest warm-up of a system for one workload; one whose JIT compiler is still busy gets no ratios
    #[arg(long, value_name = "SECONDS", default_value = "120", value_parser = units::parse_seconds)]
    warm_up_max: Duration,
    /// Directory for matrix.json, matrix.html and the histograms
    #[arg(long, value_name = "DIR", default_value = "target/perf")]
    out: PathBuf,
    #[command(flatten)]
    ways: Ways,
}

/// All that a run has measured.
#[derive(Serialize)]
struct Run {
    /// Seconds since 1970.
    began: u64,
    machine: Vec<(&'static str, String)>,
    /// The systems and the workloads, each with its description.
    about: Vec<(String, String)>,
    turns: Vec<Turn>,
}

/// One measurement.
#[derive(Serialize)]
struct Turn {
    nodes: usize,
    acks: String,
    workload: &'static str,
    system: String,
    is_warm: bool,
    /// The time in which its records were due, and that until they were consumed.
    seconds: f64,
    took_seconds: f64,
    /// CPU time of all nodes ÷ `seconds`.
    cores: f64,
    acknowledged: Encoded,
    consumed: Encoded,
}

/// Runs the command.
pub fn run(args: &Args) -> Result<(), PerfError> {
    args.check()?;
    fs::create_dir_all(&args.out).map_err(named("making", &args.out))?;
    let dir = DataDir::new(args.ways.data.as_deref())?;
    let key_store = KeyStore::create(dir.path())?;
    let ways = Ways { key_store: Some(key_store.clone()), ..args.ways.clone() };
    let mut clients = Clients::start(&kafka::jars(ways.kafka.as_deref())?, dir.path(), key_store)?;
    let mut run = Run {
        began: SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs(),
        machine: machine::describe(dir.path()),
        about: args.workloads().map(|it| (it.name.into(), it.about())).collect(),
        turns: Vec::new(),
    };
    run.machine.iter().for_each(|(key, text)| println!("{key:<9}{text}"));
    let progress = progress(args.nodes.len() * args.workloads().count());
    // The turns before a failure are still reported.
    let measured = args.nodes.iter().try_for_each(|nodes| {
        let nodes = nodes.parse().expect("it is 1 or 3");
        let start = |wanted| System::start(wanted, &ways, nodes);
        let systems = args.against.iter().map(start).collect::<Result<Vec<_>, _>>()?;
        run.about.extend(systems.iter().map(|it| (it.name.clone(), it.about.clone())));
        for workload in args.workloads() {
            args.measure(&mut clients, &systems, &workload, &progress, &mut run.turns)?;
            progress.inc(1);
        }
        // A JVM has nothing to save, and three of them take a minute to agree on their end.
        let is_native = |it: &System| machine::jit_cpu(it.pids()).is_none();
        systems.into_iter().filter(is_native).for_each(System::stop);
        Ok(())
    });
    progress.finish_and_clear();
    if !run.turns.is_empty() {
        println!();
        for sheet in report::write(&args.out, &run)? {
            Report::print(&sheet.title, &sheet.header, sheet.rows);
        }
        println!("{}\n\nreport   {}", report::NOTE, args.out.join("matrix.html").display());
    }
    measured
}

impl Args {
    fn check(&self) -> Result<(), PerfError> {
        let is_line = |it: &Wanted| matches!(it, Wanted::Line { .. });
        let why = match self.workloads().next() {
            None => "transactions need --acks all",
            _ if self.seconds.is_zero() => "--seconds is above 0",
            _ if self.against.iter().any(is_line) && self.workloads().any(|it| it.is_secure) => {
                "a command line has no TLS listener: name other --workloads"
            }
            _ => return Ok(()),
        };
        Err(PerfError::Usage(why.into()))
    }

    fn workloads(&self) -> impl Iterator<Item = Workload> {
        let all = if self.workloads.is_empty() { &workload::ALL[..] } else { &self.workloads };
        let runs = all.iter().filter(|it| self.acks.iter().any(|acks| it.takes(acks)));
        runs.map(|it| Workload { rate: it.rate * self.rate_percent / 100, ..*it })
    }

    /// All turns of one workload, on topics that exist only for them.
    fn measure(
        &self,
        clients: &mut Clients,
        systems: &[System],
        workload: &Workload,
        progress: &ProgressBar,
        turns: &mut Vec<Turn>,
    ) -> Result<(), PerfError> {
        let modes = Vec::from_iter(self.acks.iter().filter(|acks| workload.takes(acks)));
        let (mut topics, mut cells, mut random) = (Vec::new(), Vec::new(), 1);
        for system in systems {
            progress.set_message(format!("{}: warming {} up", workload.name, system.name));
            topics.push(topic::create(
                &mut system.connect()?,
                workload.name,
                workload.partitions,
                &[],
            )?);
            let is_warm = self.warm_up(clients, system, workload, &modes)?;
            cells.extend(modes.iter().map(|&acks| (system, acks, is_warm)));
        }
        for (system, acks, is_warm) in
            (0..self.rounds).flat_map(|_| shuffled(cells.clone(), &mut random))
        {
            progress.set_message(format!("{}: acks={acks} on {}", workload.name, system.name));
            // Another system's unwritten data must not delay this one's syncs.
            system.device().iter().try_for_each(|device| device.quiesce())?;
            let Measured { took, cpu, acknowledged, consumed, .. } =
                clients.turn(system, workload, acks, self.seconds)?;
            turns.push(Turn {
                nodes: system.nodes(),
                acks: acks.clone(),
                workload: workload.name,
                system: system.name.clone(),
                is_warm,
                seconds: self.seconds.as_secs_f64(),
                took_seconds: took.as_secs_f64(),
                cores: cpu.div_duration_f64(self.seconds),
                acknowledged: Encoded::new(&acknowledged),
                consumed: Encoded::new(&consumed),
            });
        }
        systems
            .iter()
            .zip(topics)
            .try_for_each(|(system, topic)| system.delete(&mut system.connect()?, &[topic]))
    }

    /// Runs each mode, and again while the system's JIT compiler is busy. Returns whether that has come to rest.
    fn warm_up(
        &self,
        clients: &mut Clients,
        system: &System,
        workload: &Workload,
        modes: &[&String],
    ) -> Result<bool, PerfError> {
        let begun = Instant::now();
        loop {
            let (mut cpu, mut jit_cpu) = (Duration::ZERO, Duration::ZERO);
            for acks in modes {
                let measured = clients.turn(system, workload, acks, WARMING.min(self.seconds))?;
                (cpu, jit_cpu) = (cpu + measured.cpu, jit_cpu + measured.jit_cpu);
            }
            let is_warm = jit_cpu <= cpu.mul_f64(JIT_SHARE_MAX);
            if is_warm || begun.elapsed() >= self.warm_up_max {
                return Ok(is_warm);
            }
        }
    }
}
