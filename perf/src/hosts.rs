//! Workers on other machines: they make the load together, and measure their disks and the network.
//!
//! Each is this program, started through a remote shell as `rsync` starts its own. Orders and replies are lines of JSON
//! on its standard input and output, so nothing listens on a port. Each worker has partitions of its own, and consumes
//! what it produces, so that one clock times each record.

use std::path::PathBuf;
use std::time::Duration;

use crate::access::Access;
use crate::error::PerfError;
use crate::produce::Measured;
use crate::recording::{HostFacts, WorkerTurn};
use crate::units::Rate;
use messages::{Order, Reply, Share};
use remote::Remote;

pub mod messages;
mod remote;
mod survey;
pub mod worker;

/// The time between the order to start and the start. It covers the spread of the orders' ways.
const LEAD: Duration = Duration::from_millis(100);
/// The time for which one worker is awaited before the next.
const LOOK: Duration = Duration::from_millis(20);

/// Options for the workers.
#[derive(clap::Args, Debug, Clone)]
#[command(next_help_heading = "Other machines")]
pub struct HostArgs {
    /// Make the load on these machines; each has its own --connections and --partitions
    #[arg(long, value_name = "[USER@]HOST,…", value_delimiter = ',', value_parser = parse_host)]
    pub hosts: Vec<String>,
    /// The brokers' machines, to measure their disks, their network and their CPU time; they make no load
    #[arg(long, value_name = "[USER@]HOST,…", value_delimiter = ',', value_parser = parse_host)]
    pub broker_hosts: Vec<String>,
    /// The remote shell and its options; it is given the host and the worker's command
    #[arg(short = 'e', long, value_name = "COMMAND", default_value = "ssh")]
    rsh: String,
    /// This program on those machines, as their shell reads it; `sudo ringbolt-perf` works
    #[arg(long, value_name = "COMMAND", default_value = "ringbolt-perf")]
    remote_program: String,
    /// A directory on each broker's data drive, where the disk is measured with unnamed files of up to 1 GiB
    #[arg(long, value_name = "DIR", default_value = "/var/lib/ringbolt")]
    disk_dir: PathBuf,
}

fn parse_host(text: &str) -> Result<String, String> {
    let is_host = !text.is_empty() && !text.starts_with('-') && !text.contains(char::is_whitespace);
    is_host.then(|| text.to_owned()).ok_or_else(|| "a host is one word, and no option".into())
}

/// All workers of a run. They end when it is dropped.
#[derive(Default)]
pub struct Hosts {
    load: Vec<Remote>,
    brokers: Vec<Remote>,
}

impl Hosts {
    /// Starts the workers, and gives each the way into the cluster.
    pub fn start(args: &HostArgs, access: &Access) -> Result<Hosts, PerfError> {
        for names in [&args.hosts, &args.broker_hosts] {
            if let Some((_, name)) =
                names.iter().enumerate().find(|(at, it)| names[..*at].contains(it))
            {
                return Err(PerfError::Usage(format!("the host {name} is named twice")));
            }
        }
        // One after the other, since a remote shell may ask for a password.
        let start = |name: &String| {
            let remote = Remote::start(name, &args.rsh, &args.remote_program)?;
            remote.ask(&Order::Access(access.packed()?))?;
            Ok::<_, PerfError>(remote)
        };
        let all = |names: &[String]| names.iter().map(start).collect::<Result<Vec<_>, _>>();
        Ok(Hosts { load: all(&args.hosts)?, brokers: all(&args.broker_hosts)? })
    }

    /// The number of machines that make the load; 0 if this one does.
    pub fn load_count(&self) -> usize {
        self.load.len()
    }

    /// The number of the brokers' machines that have a worker.
    pub fn broker_count(&self) -> usize {
        self.brokers.len()
    }

    /// The machines, with their disks.
    pub fn describe(&self, args: &HostArgs) -> Result<Vec<HostFacts>, PerfError> {
        let mut all = Vec::new();
        // Together, so that machines which share a device get a share each.
        for (remotes, dir) in [(&self.load, None), (&self.brokers, Some(&args.disk_dir))] {
            let replies = ask_all(remotes, |_| Order::MeasureDisk(dir.cloned()))?;
            for (remote, reply) in remotes.iter().zip(replies) {
                let Reply::Disk(disk) = reply else { return Err(remote.confused()) };
                let (name, machine) = (remote.name.clone(), remote.machine.clone());
                all.push(HostFacts { name, machine, is_broker: dir.is_some(), disk });
            }
        }
        Ok(all)
    }

    /// The page at `url`, as each of the brokers' machines reads it, or why it cannot.
    pub fn read_pages(&self, url: &str) -> Result<Vec<Result<String, String>>, PerfError> {
        let replies = ask_all(&self.brokers, |_| Order::ReadPage(url.to_owned()))?;
        let page = |(remote, reply): (&Remote, Reply)| match reply {
            Reply::Page(page) => Ok(page.map_err(|why| format!("{}: {why}", remote.name))),
            _ => Err(remote.confused()),
        };
        self.brokers.iter().zip(replies).map(page).collect()
    }

    /// Has each load host put its share of `whole` on the topic, and merges their results. `whole` has the rate of
    /// all, and the connections and partitions of one.
    pub fn measure(&self, whole: &Share) -> Result<(Measured, Vec<WorkerTurn>), PerfError> {
        let count = self.load.len();
        let (rate, gap) = match whole.rate {
            Rate::Max => (Rate::Max, Duration::ZERO),
            Rate::PerSecond(rate) => {
                let gap = Duration::from_secs_f64((whole.load.batch as f64 / rate).min(1.0));
                (Rate::PerSecond(rate / count as f64), gap)
            }
        };
        let share = |number: usize| {
            let mut share = Share { rate, worker: (number, count), ..whole.clone() };
            share.load.seed = share.load.seed.wrapping_add(number as u64);
            Order::Prepare(Box::new(share))
        };
        ask_all(&self.load, share)?;
        // Evenly spaced requests take turns between the hosts, too.
        let after = |number: usize| {
            LEAD.saturating_sub(self.load[number].round_trip / 2) + gap * number as u32
        };
        let replies = ask_all(&self.load, |number| Order::Start { after: after(number) })?;
        let (mut all, mut workers) = (None::<Measured>, Vec::new());
        for (remote, reply) in self.load.iter().zip(replies) {
            let Reply::Measured(measured, machine) = reply else { return Err(remote.confused()) };
            measured.verify_promise().map_err(|error| remote.failed(error))?;
            workers.push(WorkerTurn::new(&remote.name, &measured, machine));
            match &mut all {
                Some(all) => all.merge(&measured),
                None => all = Some(*measured),
            }
        }
        Ok((all.expect("there is a load host"), workers))
    }
}

/// Sends each worker its order, and then waits for all replies, or for the first failure.
fn ask_all(remotes: &[Remote], order: impl Fn(usize) -> Order) -> Result<Vec<Reply>, PerfError> {
    remotes.iter().enumerate().try_for_each(|(number, remote)| remote.send(&order(number)))?;
    let mut replies = Vec::from_iter(remotes.iter().map(|_| None));
    while replies.iter().any(Option::is_none) {
        for (remote, reply) in remotes.iter().zip(&mut replies).filter(|(_, it)| it.is_none()) {
            *reply = remote.receive_within(LOOK)?;
        }
    }
    Ok(replies.into_iter().flatten().collect())
}

#[test]
fn a_host_cannot_be_an_option_of_the_remote_shell() {
    assert!(["-oProxyCommand=x", "a b", ""].map(parse_host).iter().all(Result::is_err));
    assert_eq!(parse_host("me@10.0.0.1"), Ok("me@10.0.0.1".into()));
}
