//! The limits of the machines: their disks, and the network between them.
//!
//! The network is measured through the brokers' own listeners, so no port is opened and no firewall is in the way. The
//! requests write to a partition that does not exist: a broker receives all their bytes, and stores none.

use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use client::Answer;
use wire::api_versions::ApiVersionsRequest;
use wire::produce::ProduceRequest;

use super::messages::{Order, Path, Reply, Route};
use super::remote::Remote;
use super::{Hosts, ask_all};
use crate::broker::DataDir;
use crate::connection::{Client, connect};
use crate::device::baseline;
use crate::device::budget::Budget;
use crate::error::{PerfError, named};
use crate::latency::Latencies;
use crate::load::{self, Ask, Lane, Pace, Run, Take};
use crate::produce::{Acks, produce_frame};
use crate::recording::{DiskFacts, NetworkFacts, PathFacts};
use crate::template::{Mark, marked_batch};
use crate::{machine, topic};

const DISK_TIME: Duration = Duration::from_secs(2);
const DISK_BYTES_MAX: u64 = 1 << 30;
const NETWORK_TIME: Duration = Duration::from_secs(1);
const CONNECTIONS_PER_BROKER: usize = 4;
const REQUEST_BYTES: usize = 512 << 10;
const ROUND_TRIPS: usize = 50;

impl Hosts {
    /// The network from each machine to these brokers, and from all load hosts at once.
    pub fn measure_network(
        &self,
        brokers: Vec<String>,
        topic: &str,
    ) -> Result<NetworkFacts, PerfError> {
        let order = |skips_own| {
            Order::MeasureNetwork(Route {
                brokers: brokers.clone(),
                topic: topic.to_owned(),
                skips_own,
            })
        };
        let path = |remote: &Remote, reply| match reply {
            Reply::Network(path) => Ok(path),
            _ => Err(remote.confused()),
        };
        let mut unclaimed = brokers.clone();
        for reply in ask_all(&self.brokers, |_| Order::FindOwn(brokers.clone()))? {
            if let Reply::Own(own) = reply
                && let [only] = &own[..]
            {
                unclaimed.retain(|it| it != only);
            }
        }
        let has_broker_hosts = unclaimed.is_empty() && self.brokers.len() == brokers.len();
        let mut facts = NetworkFacts { has_broker_hosts, ..NetworkFacts::default() };
        for (remotes, is_broker) in [(&self.load, false), (&self.brokers, true)] {
            for remote in remotes {
                let from = remote.name.clone();
                match path(remote, remote.ask(&order(is_broker))?)? {
                    Ok(Path { round_trips, bytes_per_second }) => {
                        facts.paths.push(PathFacts {
                            from,
                            is_broker,
                            round_trips,
                            bytes_per_second,
                        });
                    }
                    Err(why) => facts.failures.push((from, why)),
                }
            }
        }
        if !self.load.is_empty() {
            let mut together = Some(0.0);
            for (remote, reply) in self.load.iter().zip(ask_all(&self.load, |_| order(false))?) {
                let path = path(remote, reply)?.ok();
                together = together.zip(path).map(|(sum, path)| sum + path.bytes_per_second);
            }
            facts.load_bytes_per_second = together;
        }
        Ok(facts)
    }
}

/// Measures the disk under `dir`, or under the temporary directory.
pub(super) fn disk(dir: Option<PathBuf>) -> Result<DiskFacts, PerfError> {
    // Unnamed files leave nothing behind.
    let parent = || DataDir::new(None).map(|it| it.path().parent().unwrap_or(it.path()).to_owned());
    let dir = dir.map_or_else(parent, Ok)?;
    let syncs = machine::probe(&dir).map_err(named("writing to", &dir))?;
    if machine::is_memory(&dir) {
        return Err(PerfError::Usage(format!("{} is in memory", dir.display())));
    }
    let baseline = baseline::measure(&dir, DISK_TIME, Budget::within(&dir, DISK_BYTES_MAX)?)?;
    Ok(DiskFacts {
        about: format!("{} on {}", machine::file_system(&dir), dir.display()),
        sync_nanos: syncs.percentile(50.0),
        bytes_per_second: baseline.bytes_per_second,
    })
}

/// Measures the way to the brokers.
pub(super) fn network(route: &Route) -> Result<Path, PerfError> {
    let (mut round_trips, mut lanes) = (Vec::new(), Vec::new());
    let batch = marked_batch(1, REQUEST_BYTES, 1);
    for address in &route.brokers {
        let mut client = connect(address)?;
        if route.skips_own && is_own(&client) {
            continue;
        }
        round_trips.push(round_trip(&mut client)?);
        let topic = topic::wait(&mut client, &route.topic, 1)?;
        let version = topic.version_of::<ProduceRequest<'_>>(&client, 12)?;
        let frame = produce_frame(&topic, i32::MAX, Acks::Leader, &batch, version);
        for _ in 0..CONNECTIONS_PER_BROKER {
            lanes.push(Lane::new(
                connect(address)?,
                Box::new(Refused(frame.clone())),
                Box::new(Refused(Vec::new())),
            )?);
        }
    }
    if lanes.is_empty() {
        return Err(PerfError::Usage("no broker is on another machine".into()));
    }
    let (pace, warm_up) = (Pace::Max { in_flight: 4 }, NETWORK_TIME / 4);
    let run = Run {
        pace,
        warm_up,
        time: NETWORK_TIME,
        answered: true,
        catch_up_max: None,
        pids: Vec::new(),
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let outcome = load::run_on(cores, &run, load::clock(), lanes)?;
    let bytes = outcome.done as f64 * batch.len() as f64;
    Ok(Path { round_trips, bytes_per_second: bytes / outcome.elapsed.as_secs_f64() })
}

/// The brokers on this machine.
pub(super) fn own(brokers: Vec<String>) -> Vec<String> {
    brokers.into_iter().filter(|it| connect(it).is_ok_and(|client| is_own(&client))).collect()
}

/// Whether the broker's address is one of this machine's: the way there then begins at that very address.
fn is_own(client: &Client) -> bool {
    let source = |peer: std::net::SocketAddr| {
        let any = if peer.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = std::net::UdpSocket::bind(any)?;
        socket.connect(peer)?;
        Ok(peer.ip().is_loopback() || socket.local_addr()?.ip() == peer.ip())
    };
    client.peer().and_then(source).unwrap_or(false)
}

/// The median time of the cheapest request, in ns.
fn round_trip(client: &mut Client) -> Result<u64, PerfError> {
    let mut latencies = Latencies::new();
    for _ in 0..ROUND_TRIPS {
        let begun = Instant::now();
        client.call_in(&ApiVersionsRequest::default(), 0)?;
        latencies.record(begun.elapsed().as_nanos() as u64);
    }
    Ok(latencies.percentile(50.0))
}

/// A request that the broker refuses.
struct Refused(Vec<u8>);

impl Ask for Refused {
    fn next(&mut self, _: Mark) -> &mut [u8] {
        &mut self.0
    }

    fn current(&self) -> &[u8] {
        &self.0
    }
}

impl Take for Refused {
    fn take(&mut self, _: Answer<'_>) -> Result<u64, PerfError> {
        Ok(0)
    }
}
