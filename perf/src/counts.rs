//! `perf counts`: the allocations, task polls and instructions of a Produce and of a Fetch. They hardly depend on the
//! machine or on its load.
//!
//! The first two come from a broker in this process. Valgrind counts the instructions of another one, which runs on
//! epoll. All include the background work that the requests cause.

use std::cell::RefCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;

use config::Inputs;
use net::process::{Node, Stopped, Supervisor};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::acks::system::{System, Wanted, Ways};
use crate::broker::{DataDir, binary, free_ports};
use crate::error::{PerfError, named, system};
use crate::report::Report;
use cases::{ALL, Pair};

mod allocator;
mod cases;

pub use allocator::Counting;

/// Options of `perf counts`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Requests of each kind
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..))]
    requests: u32,
    /// Also count instructions; needs Valgrind
    #[arg(long)]
    instructions: bool,
    /// Binary of the broker for that [default: ringbolt beside perf, built if cargo runs perf]
    #[arg(long, value_name = "FILE", requires = "instructions")]
    broker: Option<PathBuf>,
}

/// For each case, the counts of one request.
type Counts<const N: usize> = Result<Vec<[f64; N]>, PerfError>;

/// Runs the command.
pub fn run(args: &Args) -> Result<(), PerfError> {
    let dir = DataDir::new(None)?;
    // First: the broker in this process blocks signals, which a child would inherit.
    let instructions = args.instructions.then(|| in_valgrind(args, dir.path())).transpose()?;
    let counts = in_process(args.requests, dir.path())?;
    let figures = |at: usize| {
        [Some(counts[at][0]), Some(counts[at][1]), instructions.as_ref().map(|it| it[at][0])]
    };
    let row = |name: String, figures: [Option<f64>; 3]| {
        let text = |(figure, decimals): (Option<f64>, usize)| {
            figure.map_or("–".into(), |it| format!("{it:.decimals$}"))
        };
        Vec::from_iter(std::iter::once(name).chain(figures.into_iter().zip([2, 2, 0]).map(text)))
    };
    let mut rows = Vec::new();
    for (at, case) in ALL.iter().enumerate() {
        if case.written == 1 {
            rows.push(row(case.name.into(), figures(at)));
        } else {
            let (wide, narrow, further) =
                (figures(at), figures(at - 1), f64::from(case.written - 1));
            let each = std::array::from_fn(|kind| Some((wide[kind]? - narrow[kind]?) / further));
            rows.push(row("… each further partition with a batch".into(), each));
        }
    }
    let title = "One request with a batch of 200 bytes, on one shard";
    Report::print(title, &["request", "allocations", "task polls", "instructions"], rows);
    Ok(())
}

/// Runs all cases between readings of rising counters. A Fetch is counted without its Produce.
fn count<const N: usize>(
    address: &str,
    requests: u32,
    mut read: impl FnMut() -> Result<[u64; N], PerfError>,
) -> Counts<N> {
    let mut all: Vec<[f64; N]> = Vec::new();
    for case in ALL {
        let mut pair = Pair::new(address, case)?;
        pair.repeat(requests.div_ceil(4))?;
        let before = read()?;
        pair.repeat(requests)?;
        let after = read()?;
        let produce =
            ALL.iter().rposition(|it| it.consumer.is_none() && it.written == case.written);
        let produce = produce.filter(|_| case.consumer.is_some()).map_or([0.0; N], |at| all[at]);
        all.push(std::array::from_fn(|kind| {
            (after[kind] - before[kind]) as f64 / f64::from(requests) - produce[kind]
        }));
    }
    Ok(all)
}

/// Counts on the main thread of a broker, and then stops it.
struct Counter(u32, RefCell<Option<Counts<2>>>);

impl Supervisor for Counter {
    fn starting(&self, _: &Arc<Node>) -> Result<Vec<String>, Stopped> {
        Ok(Vec::new())
    }

    fn ready(&self, node: &Arc<Node>) {
        let polls = || node.shards.get().into_iter().flatten().map(|shard| shard.polls()).sum();
        let read = || Ok([allocator::of_other_threads(), polls()]);
        self.1.replace(Some(count(&node.addresses[0].to_string(), self.0, read)));
        kill(Pid::this(), Signal::SIGTERM).expect("a process may signal itself");
    }

    fn stopping(&self) {}
}

fn in_process(requests: u32, dir: &Path) -> Counts<2> {
    let (port, data) = (free_ports(1)?[0], dir.join("data"));
    let text =
        format!("listeners=PLAINTEXT://127.0.0.1:{port}\nshards=1\nlog.dirs={}\n", data.display());
    let inputs = Inputs { file: Some((dir.join("counts.properties"), text)), ..Inputs::default() };
    let resolved = config::resolve(inputs).map_err(|error| PerfError::Broker(error.to_string()))?;
    let counter = Counter(requests, None.into());
    let has_stopped = net::process::run(resolved, &counter) == ExitCode::SUCCESS;
    counter
        .1
        .take()
        .filter(|_| has_stopped)
        .unwrap_or(Err(PerfError::Broker("it has failed".into())))
}

fn in_valgrind(args: &Args, dir: &Path) -> Counts<1> {
    let (out, binary) = (dir.join("callgrind"), binary(args.broker.as_deref())?);
    let line = format!(
        "env RINGBOLT_IO_RUNTIME=epoll valgrind --tool=callgrind --callgrind-out-file={} {} broker --shards 1 \
         --listen 127.0.0.1:{{port}} --data {{data}}",
        out.display(),
        binary.display(),
    );
    let broker =
        System::start(&Wanted::Line { name: "valgrind".into(), line }, &Ways::default(), 1)?;
    let (mut dumps, mut total) = (0, 0);
    count(broker.address(), args.requests, || {
        let mut dump = Command::new("vgdb");
        dump.args([&format!("--pid={}", broker.pids()[0]), "dump"])
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        dump.status().map_err(system("running vgdb"))?;
        dumps += 1;
        // Each dump has the instructions since the last one.
        let path = out.with_extension(dumps.to_string());
        let text = fs::read_to_string(&path).map_err(named("reading", &path))?;
        let found = text
            .lines()
            .rev()
            .find_map(|line| line.strip_prefix("totals: ")?.trim().parse::<u64>().ok());
        total +=
            found.ok_or_else(|| PerfError::Wrong(format!("{} has no total", path.display())))?;
        Ok([total])
    })
}
