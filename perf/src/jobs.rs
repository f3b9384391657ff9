//! `perf jobs`: the work beside the steady path of Produce and Fetch, on several systems in turns.
//!
//! | module | has |
//! |---|---|
//! | `single` | the jobs on one node |
//! | `cluster` | those on three, beside a producer |
//! | `stopwatch` | their CPU time and wall time |

use crate::acks::system::{self, System, Wanted, Ways};
use crate::error::PerfError;
use crate::latency::median;
use crate::report::{Report, progress};
use crate::units;

mod cluster;
mod single;
mod stopwatch;

use stopwatch::{Stopwatch, Timed};

/// Options of `perf jobs`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Systems to measure: ringbolt, ringbolt:NAME=VALUE or kafka
    #[arg(long, value_name = "SYSTEM,…", value_delimiter = ',', default_value = "ringbolt", value_parser = system::parse)]
    against: Vec<Wanted>,
    /// Nodes of each system: 1 for requests, 3 for restarts and moves of replicas
    #[arg(long, value_name = "1|3", default_value = "1", value_parser = ["1", "3"])]
    nodes: String,
    /// Partitions, topics or records of a job that has many
    #[arg(long, value_name = "N", default_value_t = 2_000, value_parser = clap::value_parser!(u16).range(3..=10_000))]
    count: u16,
    /// Bytes of a job that moves many
    #[arg(long, default_value = "400m", value_parser = units::parse_size)]
    bytes: usize,
    /// How often everything is measured
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Rounds before those, which do not count
    #[arg(long, value_name = "ROUNDS", default_value_t = 1)]
    warm_up: u16,
    #[command(flatten)]
    ways: Ways,
}

/// The sizes of the jobs in one round.
#[derive(Clone, Copy)]
struct Round {
    /// It makes the names of the topics differ.
    number: u16,
    count: usize,
    bytes: usize,
}

/// Some jobs that work on the same topics.
type Group = fn(&mut Stopwatch, Round) -> Result<(), PerfError>;

/// Runs the command.
pub fn run(args: &Args) -> Result<(), PerfError> {
    let (nodes, groups) =
        if args.nodes == "3" { (3, cluster::GROUPS) } else { (1, single::GROUPS) };
    let systems = args.against.iter().map(|wanted| System::start(wanted, &args.ways, nodes));
    let systems = systems.collect::<Result<Vec<_>, _>>()?;
    if let Some(other) = systems.iter().find(|it| it.nodes() != nodes) {
        return Err(PerfError::Usage(format!("{} has other nodes than --nodes", other.name)));
    }
    let pids = Vec::from_iter(systems.iter().flat_map(System::pids).copied());
    let report = Report::begin(&systems[0].directory(), &pids);
    let mut watches = Vec::from_iter(systems.into_iter().map(Stopwatch::new));
    let rounds = args.warm_up.saturating_add(args.rounds);
    let progress = progress(usize::from(rounds) * groups.len() * watches.len());
    for number in 0..rounds {
        if number == args.warm_up {
            watches.iter_mut().for_each(|watch| watch.results.clear());
        }
        for group in groups {
            for watch in &mut watches {
                progress.set_message(watch.system.name.clone());
                group(watch, Round { number, count: args.count.into(), bytes: args.bytes })?;
                progress.inc(1);
            }
        }
    }
    progress.finish_and_clear();
    print(&report, &watches, usize::from(args.rounds));
    report.end();
    Ok(())
}

fn print(report: &Report, watches: &[Stopwatch], rounds: usize) {
    let jobs = &watches[0].results[..watches[0].results.len() / rounds];
    let row = |job: &Timed| {
        let cell = |figure: fn(&Timed) -> Option<u64>| {
            let of_system = |watch: &Stopwatch| {
                let runs = watch.results.iter().filter(|it| it.job == job.job);
                let all = Vec::from_iter(runs.filter_map(figure).map(|nanos| nanos as f64));
                if all.is_empty() { "–".into() } else { units::time(median(&all) as u64) }
            };
            Vec::from_iter(watches.iter().map(of_system)).join(" · ")
        };
        vec![
            job.job.clone(),
            cell(|it| Some(it.cpu.as_nanos() as u64)),
            cell(|it| Some(it.wall.as_nanos() as u64)),
            cell(|it| it.beside.as_ref()?.known(99.0)),
            cell(|it| it.beside.as_ref().filter(|all| all.count() > 0).map(|all| all.max())),
        ]
    };
    let header = ["job", "CPU time", "wall time", "a producer's p99", "its max"];
    let columns = if jobs.iter().any(|job| job.beside.is_some()) { header.len() } else { 3 };
    let names = Vec::from_iter(watches.iter().map(|it| &*it.system.name)).join(" · ");
    let rows = jobs.iter().map(|job| row(job)[..columns].to_vec()).collect();
    report.table(&format!("{names}: the median of {rounds} round(s)"), &header[..columns], rows);
    for watch in watches {
        report.note(&format!("{}: {}", watch.system.name, watch.system.about));
    }
    report.note(
        "CPU time is that of all nodes until they are quiet again. It has a JVM's compiler only where a node restarts.\n\
         Wall time ends when the client has its answer.",
    );
}
