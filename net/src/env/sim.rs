//! The simulated network: one per simulation, found through its executor, decided by its seed.
//!
//! The network gives TCP's guarantees and no more. A connection's bytes arrive in order, in pieces
//! of any size, or not at all. A blocked link holds everything back, as packet loss does: data
//! arrives after the link reopens, or the connection times out. A killed process closes its
//! connections (its kernel lives on). A machine that loses power sends nothing, and its peers wait
//! until it runs again and resets the connection.
//!
//! Every [`Node`] has one address. Programs reach the network through [`NetEnv`]; tests through
//! [`SimNet`]: ports, latencies, partitions, resets.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::{Rc, Weak};
use std::time::Duration;

use engine::env::sim::executor::{Executor, Group};
use engine::env::sim::{End, Node, Random, SimEnv, Stream as RandomStream};

use self::connection::Connection;
use self::port::Port;
use self::resolver::{NameServer, names_of};
use super::NetEnv;
use super::lane::{LaneRx, LaneTx, lane};

mod connection;
mod port;
mod resolver;
#[cfg(test)]
mod tests;

pub use self::connection::SimStream;
pub use self::port::{Binding, SimListener};

/// The first of the ports that are given out where none was asked for.
const EPHEMERAL_PORT_MIN: u16 = 32_768;

/// The network of one simulation; clones are the same network.
#[derive(Clone)]
pub struct SimNet(Rc<Network>);

/// The way from one node to another.
#[derive(Clone, Copy, Debug)]
struct Link {
    latency_min: Duration,
    latency_max: Duration,
    bytes_per_second: u64,
    blocked: bool,
    barrier: Option<Barrier>,
}

/// A device between two nodes that answers in their place.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[doc(hidden)]
pub enum Barrier {
    /// It refuses new connections, and answers each packet of the others with a reset.
    Firewall,
    /// A proxy without its way to the other side. It closes all connections, and each new one after accepting it.
    Proxy,
    /// A proxy whose process has ended. Its connections are closed, and its port refuses new ones.
    DeadProxy,
}

impl Link {
    /// Within a machine, or between two in one rack.
    fn usual(loopback: bool) -> Link {
        let (low, high) = if loopback { (5, 60) } else { (60, 600) };
        Link {
            latency_min: Duration::from_micros(low),
            latency_max: Duration::from_micros(high),
            bytes_per_second: 1_250_000_000,
            blocked: false,
            barrier: None,
        }
    }
}

struct Network {
    executor: Executor,
    /// The group for packet events: they stay on the wire when a node ends.
    wire: Group,
    random: Random,
    /// By numbers of the nodes, from and to; those not listed are usual.
    links: RefCell<BTreeMap<(u64, u64), Link>>,
    ports: RefCell<BTreeMap<SocketAddr, Port>>,
    connections: RefCell<Vec<Weak<Connection>>>,
    next_port: Cell<u16>,
    /// The nodes that stand behind a proxy.
    proxied: RefCell<BTreeSet<u64>>,
    /// Each pair of nodes between which bytes were sent, from and to.
    senders: RefCell<BTreeSet<(u64, u64)>>,
    names: NameServer,
}

impl SimNet {
    /// The network of the simulation that `executor` runs.
    pub fn of(executor: &Executor) -> SimNet {
        SimNet(executor.thing(|| Network {
            executor: executor.clone(),
            wire: executor.group(),
            random: Random::new(executor.seed(), RandomStream::Network, 0),
            links: RefCell::default(),
            ports: RefCell::default(),
            connections: RefCell::default(),
            next_port: Cell::new(EPHEMERAL_PORT_MIN),
            proxied: RefCell::default(),
            senders: RefCell::default(),
            names: NameServer::default(),
        }))
    }

    /// The address of a node.
    pub fn address(node: &Node) -> IpAddr {
        let [.., high, middle, low] = (node.number() + 1).to_be_bytes();
        Ipv4Addr::new(10, high, middle, low).into()
    }

    /// Binds a port of a node (0: any free one), with one part for each shard. `AddrInUse` if the
    /// port is taken.
    pub fn bind(&self, node: &Node, port: u16, shards: usize) -> io::Result<Vec<Binding>> {
        let ip = SimNet::address(node);
        let port = if port == 0 { self.0.free_port(ip) } else { port };
        Binding::make(&self.0, SocketAddr::new(ip, port), shards)
    }

    /// Puts a proxy before a node. Where nothing listens, it accepts a connection and closes it.
    #[doc(hidden)]
    pub fn add_proxy(&self, node: &Node) {
        self.0.proxied.borrow_mut().insert(node.number());
    }

    /// Whether one node has ever sent bytes to another.
    #[doc(hidden)]
    pub fn has_sent(&self, from: &Node, to: &Node) -> bool {
        self.0.senders.borrow().contains(&(from.number(), to.number()))
    }

    /// Blocks one direction: packets wait until it reopens.
    pub fn block(&self, from: &Node, to: &Node) {
        self.0.change(from, to, |link| link.blocked = true);
    }

    /// Reopens one direction. Waiting packets continue at their sender's next retry, which backs
    /// off over time.
    pub fn unblock(&self, from: &Node, to: &Node) {
        self.0.change(from, to, |link| link.blocked = false);
    }

    /// Blocks both directions between every node here and every node there.
    pub fn partition(&self, here: &[&Node], there: &[&Node]) {
        for one in here {
            for other in there {
                self.block(one, other);
                self.block(other, one);
            }
        }
    }

    /// Puts a barrier in one direction.
    #[doc(hidden)]
    pub fn obstruct(&self, from: &Node, to: &Node, barrier: Barrier) {
        self.0.change(from, to, |link| link.barrier = Some(barrier));
        if barrier != Barrier::Firewall {
            self.0.connections_between(from, to).iter().for_each(|it| it.end_both());
        }
    }

    /// Opens every direction again, and repairs the name server; latencies and rates stay.
    pub fn heal(&self) {
        for link in self.0.links.borrow_mut().values_mut() {
            (link.blocked, link.barrier) = (false, None);
        }
        self.0.names.faults.take();
    }

    /// Sets the latency of one direction: evenly between the two, and one packet in 64 up to ten
    /// times as long.
    pub fn set_latency(&self, from: &Node, to: &Node, low: Duration, high: Duration) {
        assert!(low <= high, "{low:?} is more than {high:?}");
        self.0.change(from, to, |link| (link.latency_min, link.latency_max) = (low, high));
    }

    /// Sets how many bytes per second a connection gets in one direction.
    pub fn set_rate(&self, from: &Node, to: &Node, bytes_per_second: u64) {
        assert!(bytes_per_second > 0, "to stop a link, block it");
        self.0.change(from, to, |link| link.bytes_per_second = bytes_per_second);
    }

    /// Resets every connection between two nodes, on both sides at once; says how many.
    pub fn reset(&self, one: &Node, other: &Node) -> usize {
        let mut connections = self.0.connections_between(one, other);
        connections.retain(|connection| connection.break_both());
        connections.len()
    }
}

impl Network {
    fn connections_between(&self, one: &Node, other: &Node) -> Vec<Rc<Connection>> {
        let mut pair = [one.number(), other.number()];
        pair.sort_unstable();
        let all = self.connections.borrow();
        all.iter().filter_map(Weak::upgrade).filter(|it| it.nodes_sorted() == pair).collect()
    }

    fn change(&self, from: &Node, to: &Node, change: impl FnOnce(&mut Link)) {
        let way = (from.number(), to.number());
        change(self.links.borrow_mut().entry(way).or_insert_with(|| Link::usual(way.0 == way.1)));
    }

    fn link(&self, from: u64, to: u64) -> Link {
        let links = self.links.borrow();
        links.get(&(from, to)).copied().unwrap_or_else(|| Link::usual(from == to))
    }

    /// Whether a machine's kernel runs: it does until the power is cut.
    fn is_powered(&self, node: u64) -> bool {
        Node::find(&self.executor, node)
            .is_some_and(|node| node.is_up() || node.last_end() == Some(End::Kill))
    }

    /// Whether a packet that is sent now gets through.
    fn passes(&self, from: u64, to: u64) -> bool {
        self.is_powered(from) && self.is_powered(to) && !self.link(from, to).blocked
    }

    /// How long one packet takes.
    fn latency(&self, from: u64, to: u64) -> Duration {
        let link = self.link(from, to);
        let (low, high) = (link.latency_min.as_nanos() as u64, link.latency_max.as_nanos() as u64);
        let tail = if self.random.chance(1, 64) { self.random.between(1, 10) } else { 1 };
        Duration::from_nanos(self.random.between(low, high) * tail)
    }

    fn after(&self, wait: Duration, event: impl FnOnce() + 'static) {
        self.executor.call_at(self.wire, self.executor.now().after(wait), event);
    }

    fn free_port(&self, ip: IpAddr) -> u16 {
        loop {
            let port = self.next_port.get();
            self.next_port.set(port.checked_add(1).unwrap_or(EPHEMERAL_PORT_MIN));
            if !self.ports.borrow().contains_key(&SocketAddr::new(ip, port)) {
                return port;
            }
        }
    }

    fn keep(&self, connection: &Rc<Connection>) {
        let mut connections = self.connections.borrow_mut();
        if connections.len() == connections.capacity() {
            connections.retain(|connection| connection.strong_count() > 0);
        }
        connections.push(Rc::downgrade(connection));
    }
}

/// The number of the node that has an address, if it is one of ours.
fn number_of(ip: IpAddr) -> Option<u64> {
    let IpAddr::V4(ip) = ip else { return None };
    match ip.octets() {
        [10, high, middle, low] => {
            u64::from(u32::from_be_bytes([0, high, middle, low])).checked_sub(1)
        }
        _ => None,
    }
}

impl NetEnv for SimEnv {
    type Stream = SimStream;
    type Listener = SimListener;
    type Binding = Binding;
    type LaneTx<T: Send + 'static> = LaneTx<T>;
    type LaneRx<T: Send + 'static> = LaneRx<T>;

    async fn listen(&self, binding: Binding) -> io::Result<SimListener> {
        Ok(SimListener::new(binding))
    }

    async fn resolve(&self, address: &str) -> io::Result<SocketAddr> {
        match address.parse() {
            Ok(address) => Ok(address),
            Err(_) => Ok(names_of(self).resolve(self, self, address).await?[0]),
        }
    }

    fn is_outdated(&self, address: &str, peer: SocketAddr) -> bool {
        names_of(self).is_outdated(self, address, peer)
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<SimStream> {
        port::connect(SimNet::of(self.executor()).0, self.node(), to).await
    }

    fn attach(&self, detached: connection::SimDetached) -> io::Result<SimStream> {
        Ok(detached.take().expect("it is attached once"))
    }

    fn lane<T: Send + 'static>(len_max: usize) -> (LaneTx<T>, LaneRx<T>) {
        lane(len_max)
    }
}
