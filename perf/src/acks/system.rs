//! Systems under test: how each is started, found again and ended.

use std::ffi::OsString;
use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use client::admin::Admin;
use nix::sys::signal::Signal;
use wire::metadata::MetadataRequest;

use super::key_store::KeyStore;
use super::variant::Variant;
use super::{kafka, ringbolt};
use crate::broker::{DataDir, free_ports};
use crate::connection::{Client, connect};
use crate::device::Device;
use crate::error::{PerfError, system};
use crate::machine;
use crate::model_disk::Model;
use crate::process::{Process, await_ready};
use crate::summary::Spread;
use crate::topic::{self, Topic};

/// `log.retention.check.interval.ms`. In the default five minutes a bulk load fills a disk.
pub const RETENTION_CHECK_MS: u32 = 1_000;
/// Poll interval while a system starts.
const LOOK: Duration = Duration::from_millis(10);
/// A system is warm when this many seconds in a row were equally fast …
const WARM_SECONDS: usize = 3;
/// … to within this share of the fastest …
const WARM_SHARE: f64 = 0.07;
/// … or after this many. The figures of a debug build mean nothing, warm or not.
const WARM_SECONDS_MAX: usize = if cfg!(debug_assertions) { WARM_SECONDS } else { 25 };

/// A system to measure, as the user specified it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// This broker.
    Ringbolt,
    /// This broker with other settings.
    Variant(Variant),
    /// Apache Kafka.
    Kafka,
    /// Any command line that starts a broker; `{port}` and `{data}` in it are replaced.
    Line {
        /// Its name in reports.
        name: String,
        /// The program and its arguments.
        line: String,
    },
    /// A broker that is already running.
    Running {
        /// Its name in reports.
        name: String,
        /// Where it listens.
        address: String,
        /// Its processes, if they are known.
        pids: Vec<u32>,
    },
}

/// Reads `ringbolt`, `ringbolt:NAME=VALUE:…`, `kafka` or `NAME=COMMAND LINE`.
pub fn parse(text: &str) -> Result<Wanted, String> {
    match (text, text.split_once('=')) {
        ("ringbolt", _) => Ok(Wanted::Ringbolt),
        ("kafka", _) => Ok(Wanted::Kafka),
        (_, Some((name, line))) if !name.is_empty() && line.contains("{port}") => {
            Ok(Wanted::Line { name: name.to_owned(), line: line.to_owned() })
        }
        _ => match text.strip_prefix("ringbolt:") {
            Some(options) => Variant::parse(options).map(Wanted::Variant),
            None => Err("neither ringbolt, kafka, nor NAME=COMMAND LINE with {port} in it".into()),
        },
    }
}

/// Options for starting the systems.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct Ways {
    /// Ringbolt's binary [default: ringbolt beside perf, built if cargo runs perf]
    #[arg(long = "broker", value_name = "FILE")]
    pub ringbolt: Option<PathBuf>,
    /// Ringbolt's shards [default: its own choice]
    #[arg(long, value_name = "N")]
    pub shards: Option<usize>,
    /// Folder with Kafka's jars [default: they are installed as for the tests]
    #[arg(long, value_name = "DIR")]
    pub kafka: Option<PathBuf>,
    /// Where to create the data directories [default: the temporary directory]
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Put each system that is started here on a model disk, such as 100MB,1ms or 50MB,5ms,xfs; needs root, nbdkit and nbdfuse
    #[arg(long, value_name = "SPEED,LATENCY[,xfs]")]
    pub model_disk: Option<Model>,
    /// Gives each node a further listener, with TLS and this key store.
    #[arg(skip)]
    pub key_store: Option<KeyStore>,
}

/// How to start a system.
pub struct Prepared {
    /// Its version and settings, in words.
    pub about: String,
    /// The command line of each node.
    pub lines: Vec<Vec<OsString>>,
}

/// A system that runs. Killed when dropped.
pub struct System {
    /// Its name in reports.
    pub name: String,
    /// A description of the system and how it was started.
    pub about: String,
    /// Where its nodes listen.
    addresses: Vec<String>,
    /// The first node's listener with TLS, if it has one.
    secure_address: Option<String>,
    /// The nodes' admin listeners.
    admins: Vec<String>,
    /// The nodes that this program started.
    nodes: Vec<Process>,
    pids: Vec<u32>,
    /// Whether it is set up to remove a deleted topic's files at once.
    deletes_promptly: bool,
    // After the process, so that it ends before its data goes.
    data: Option<DataDir>,
}

impl System {
    /// Starts it with so many `nodes`, and waits until they serve.
    pub fn start(wanted: &Wanted, ways: &Ways, nodes: usize) -> Result<System, PerfError> {
        if let Wanted::Running { name, address, pids } = wanted {
            let (name, about) = (name.clone(), format!("runs already at {address}"));
            let (addresses, pids) = (vec![address.clone()], pids.clone());
            let (admins, nodes, data) = (Vec::new(), Vec::new(), None);
            return Ok(System {
                name,
                about,
                addresses,
                secure_address: None,
                admins,
                nodes,
                pids,
                deletes_promptly: false,
                data,
            });
        }
        let nodes = match wanted {
            Wanted::Variant(variant) => variant.nodes.unwrap_or(nodes),
            _ => nodes,
        };
        let data = DataDir::on(ways.model_disk, ways.data.as_deref())?;
        let dir = data.path();
        let ports = free_ports(5 * nodes)?;
        let ports: Vec<&[u16]> = ports.chunks(5).collect();
        let (name, prepared) = match wanted {
            Wanted::Kafka => {
                let ports: Vec<_> =
                    ports.iter().map(|ports| [ports[0], ports[1], ports[4]]).collect();
                ("kafka".to_owned(), kafka::prepare(ways, dir, &ports)?)
            }
            Wanted::Line { name, .. } if nodes > 1 => {
                return Err(PerfError::Usage(format!("{name} has one node: no --nodes")));
            }
            Wanted::Line { name, line } => {
                let (port, dir) = (ports[0][0].to_string(), dir.join("data"));
                fs::create_dir(&dir).map_err(system("making a directory"))?;
                let dir = dir.display().to_string();
                let word =
                    |word: &str| word.replace("{port}", &port).replace("{data}", &dir).into();
                let lines = vec![line.split_whitespace().map(word).collect()];
                (name.clone(), Prepared { about: line.clone(), lines })
            }
            Wanted::Variant(variant) => {
                let ways = Ways {
                    ringbolt: variant.binary.clone().or(ways.ringbolt.clone()),
                    shards: variant.shards.or(ways.shards),
                    ..ways.clone()
                };
                let ports: Vec<_> = ports.iter().map(|p| [p[0], p[1], p[2], p[4]]).collect();
                let mut prepared = ringbolt::prepare(&ways, dir, &ports)?;
                prepared.about += &format!(" and {}", variant.options);
                (format!("ringbolt:{}", variant.options), prepared)
            }
            _ => {
                let ports: Vec<_> = ports.iter().map(|p| [p[0], p[1], p[2], p[4]]).collect();
                ("ringbolt".to_owned(), ringbolt::prepare(ways, dir, &ports)?)
            }
        };
        let address = |port: &u16| format!("127.0.0.1:{port}");
        let addresses = ports.iter().map(|ports| address(&ports[0])).collect();
        let (mut processes, mut admins) = (Vec::new(), Vec::new());
        for (number, (line, ports)) in prepared.lines.into_iter().zip(&ports).enumerate() {
            let mut environment: Vec<(String, String)> = Vec::new();
            if matches!(wanted, Wanted::Ringbolt | Wanted::Variant(_)) {
                admins.push(address(&ports[3]));
                environment.push(("RINGBOLT_ADMIN_LISTENER".into(), address(&ports[3])));
                let interval = RETENTION_CHECK_MS.to_string();
                environment.push(("RINGBOLT_LOG_RETENTION_CHECK_INTERVAL_MS".into(), interval));
            }
            if let Wanted::Variant(variant) = wanted {
                environment.extend_from_slice(&variant.environment);
            }
            let output = dir.join(format!("output-{}.log", number + 1));
            let mut command = Command::new(&line[0]);
            command.args(&line[1..]).envs(environment);
            processes.push(Process::start(&name, command, &output)?);
        }
        let about = match nodes {
            1 => prepared.about,
            nodes => format!("{nodes} nodes of {}", prepared.about),
        };
        let about = ways.model_disk.map_or(about.clone(), |model| format!("{about}, on {model}"));
        let pids = processes.iter().map(Process::pid).collect();
        let (nodes, data) = (processes, Some(data));
        let deletes_promptly = !matches!(wanted, Wanted::Line { .. });
        let secure_address = ways.key_store.as_ref().map(|_| address(&ports[0][4]));
        let mut system = System {
            name,
            about,
            addresses,
            secure_address,
            admins,
            nodes,
            pids,
            deletes_promptly,
            data,
        };
        system.wait()?;
        Ok(system)
    }

    /// A new connection to it.
    pub fn connect(&self) -> Result<Client, PerfError> {
        connect(&self.addresses[0])
    }

    /// An admin client for it.
    pub fn admin(&self) -> Admin {
        crate::broker::admin(self.address())
    }

    /// Where it listens.
    pub fn address(&self) -> &str {
        &self.addresses[0]
    }

    /// Where its nodes listen, in the order of their ids, which begin at 1.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Where it listens with TLS, if it was started with a key store.
    pub fn secure_address(&self) -> Option<&str> {
        self.secure_address.as_deref()
    }

    /// The pages of its nodes' metrics, if it was started here and has any.
    pub fn metrics(&self) -> Vec<String> {
        self.admins.iter().map(|address| format!("http://{address}/metrics")).collect()
    }

    /// Whether it ran before this program did.
    pub fn is_running(&self) -> bool {
        self.data.is_none()
    }

    /// The number of the nodes that were started here.
    pub fn nodes(&self) -> usize {
        self.addresses.len()
    }

    /// The device of its data, if it was started here.
    pub fn device(&self) -> Option<Device> {
        self.data.as_ref().map(|data| Device::under(data.path()))
    }

    /// The highest RSS that any of its nodes has had.
    pub fn peak_resident_bytes(&self) -> Option<u64> {
        self.pids.iter().filter_map(|pid| machine::process_memory(*pid, "VmHWM")).max()
    }

    /// Deletes its only topics, and waits for the files to go, so that the next turn does not pay.
    pub fn delete(&self, client: &mut Client, topics: &[Topic]) -> Result<(), PerfError> {
        topics.iter().try_for_each(|topic| topic::delete(client, topic))?;
        if let Some(device) = self.device().filter(|_| self.deletes_promptly) {
            device.wait_for_deletion();
        }
        Ok(())
    }

    /// Its processes, as far as they are known.
    pub fn pids(&self) -> &[u32] {
        &self.pids
    }

    /// Directory of its data if it was started here, else any.
    pub fn directory(&self) -> PathBuf {
        self.data.as_ref().map_or_else(std::env::temp_dir, |data| data.path().to_owned())
    }

    /// Ends all its nodes with SIGKILL; fails if it was not started here.
    pub fn kill(&mut self) -> Result<(), PerfError> {
        if self.nodes.is_empty() {
            return Err(PerfError::Usage(format!("{} was not started here: no --kill", self.name)));
        }
        self.nodes.iter_mut().for_each(Process::kill);
        Ok(())
    }

    /// Stops its nodes with SIGTERM, and waits for them. An instrumented binary writes its profile only then.
    pub fn stop(mut self) {
        self.stop_nodes(0..self.nodes.len());
    }

    /// The same for some of its nodes, which can be started again.
    pub fn stop_nodes(&mut self, which: Range<usize>) {
        let nodes = &mut self.nodes[which];
        // A node may have ended already, and one that does not end is killed.
        nodes.iter().for_each(|node| _ = node.signal(Signal::SIGTERM));
        for node in nodes {
            _ = node.await_exit();
            node.kill();
        }
    }

    /// Starts it again after [`System::kill`], and waits until it serves.
    pub fn restart(&mut self) -> Result<(), PerfError> {
        self.start_nodes(0..self.nodes.len())
    }

    /// The same for some of its nodes.
    pub fn start_nodes(&mut self, which: Range<usize>) -> Result<(), PerfError> {
        for at in which {
            self.nodes[at].restart()?;
            self.pids[at] = self.nodes[at].pid();
        }
        self.wait()
    }

    /// Waits until each node accepts connections and knows all others.
    fn wait(&mut self) -> Result<(), PerfError> {
        let all = &self.addresses;
        await_ready(&mut self.nodes, LOOK, |_| all.iter().try_for_each(|one| knows(one, all.len())))
    }
}

/// Whether a node accepts connections, and serves clients beside so many others.
fn knows(address: &str, nodes: usize) -> Result<(), PerfError> {
    let mut client = connect(address)?;
    if nodes == 1 {
        return Ok(());
    }
    let request = MetadataRequest { topics: Some(Vec::new().into()), ..Default::default() };
    match client.call(&request)?.brokers.len() {
        known if known == nodes => Ok(()),
        known => Err(PerfError::Broker(format!("{address} knows {known} of {nodes} nodes"))),
    }
}

/// Drives a system at its maximum until its rate is steady: a JVM must compile its hot code, and a
/// new file system knows no free blocks yet. `second` runs the load for a second and returns the
/// rate.
pub fn warm_up(mut second: impl FnMut() -> Result<f64, PerfError>) -> Result<(), PerfError> {
    let mut rates: Vec<f64> = Vec::new();
    while rates.len() < WARM_SECONDS_MAX {
        rates.push(second()?);
        let newest = &rates[rates.len().saturating_sub(WARM_SECONDS)..];
        let spread = Spread::of(newest).expect("one was added");
        if newest.len() == WARM_SECONDS && spread.max - spread.min < spread.max * WARM_SHARE {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systems_are_known_by_name_or_by_how_to_start_them() {
        assert_eq!(parse("kafka"), Ok(Wanted::Kafka));
        let line = "floor --mode D --port {port}".to_owned();
        let floor = Wanted::Line { name: "floor".into(), line };
        assert_eq!(parse("floor=floor --mode D --port {port}"), Ok(floor));
        assert!(parse("pulsar").is_err() && parse("a=b").is_err() && parse("={port}").is_err());
    }
}
