//! A listening port of the whole process.
//!
//! Shard 0 accepts and deals the connections round robin over lanes. With a listener per shard
//! (`SO_REUSEPORT`) the kernel chooses by a hash of the addresses: of 8 connections over 2 shards
//! it gives 4 and 4 in one case of four only, and a client with few, busy connections would use
//! one shard. Dealing costs one hop per connection, not per request, and a port without
//! `SO_REUSEPORT` is refused to a second process by the kernel itself.
//!
//! A parked shard would only wake up to pass a connection on. So those get one only in a burst.

use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::rc::{Rc, Weak};
use std::time::Duration;

use engine::env::real::RealEnv;
use engine::env::{Env, Queue};
use engine::wait::Watch;
use futures_lite::future::or;
use nix::errno::Errno;
use nix::sys::socket::{
    self, AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, listen, setsockopt, sockopt,
};

use super::lane::{LaneRx, LaneTx, lane};
use super::real::{RealStream, acceptable};
use super::{LANE_LEN_MAX, LaneReceive, LaneSend, Listener, NetEnv, Refused};

/// Connections that the kernel completes before they are accepted. It also caps it itself
/// (`net.core.somaxconn`).
const BACKLOG: i32 = 4_096;

/// How long no connection is accepted after the process ran out of descriptors or memory.
const STARVED_PAUSE: Duration = Duration::from_millis(100);

/// The pause before full shards are tried again. In a longer one a flood overflows the backlog, and other
/// hosts wait seconds to send their SYN again.
const FULL_PAUSE: Duration = Duration::from_millis(1);

/// One shard's part of a bound port. Created by [`bind`] on any thread, before the shards start.
pub struct Binding {
    local: SocketAddr,
    dealt: LaneRx<Accepted>,
    /// Shard 0 has the port itself: a socket for each address.
    dealer: Option<(Dealer, Vec<TcpListener>)>,
}

/// A connection that no shard serves yet, and its other side.
pub type Accepted = (TcpStream, SocketAddr);

/// Binds a port for `shards` shards (at least 1) and begins to listen. Connections wait in the
/// kernel until shard 0 opens its listener. `AddrInUse` if the port is taken.
pub fn bind(address: SocketAddr, shards: usize) -> io::Result<Vec<Binding>> {
    bind_each(&[address], shards)
}

/// The same on each of `addresses` that this machine has, with one port number. An error if it has none.
pub fn bind_each(addresses: &[SocketAddr], shards: usize) -> io::Result<Vec<Binding>> {
    assert!(shards > 0, "somebody must accept");
    let (mut ports, mut first) = (Vec::new(), None::<SocketAddr>);
    let mut failure = io::Error::from(ErrorKind::AddrNotAvailable);
    for mut address in addresses.iter().copied() {
        address.set_port(first.unwrap_or(address).port());
        match open(address) {
            Ok(port) => {
                first = first.or(Some(port.local_addr()?));
                ports.push(port);
            }
            Err(errno @ (Errno::EADDRNOTAVAIL | Errno::EAFNOSUPPORT)) => failure = errno.into(),
            // A name may have a link-local address without its interface, which cannot be bound.
            Err(errno @ Errno::EINVAL) => failure = errno.into(),
            Err(errno) => return Err(errno.into()),
        }
    }
    let local = first.ok_or(failure)?;
    let (to, dealt): (Vec<_>, Vec<_>) = (0..shards).map(|_| lane(LANE_LEN_MAX)).unzip();
    let binding = |dealt| Binding { local, dealt, dealer: None };
    let mut bindings: Vec<Binding> = dealt.into_iter().map(binding).collect();
    let dealer = Dealer {
        local,
        to,
        next: Cell::new(0),
        preferred: Cell::new(shards),
        starved: Cell::new(false),
    };
    bindings[0].dealer = Some((dealer, ports));
    Ok(bindings)
}

/// A socket that listens. On `::` it takes IPv4, too, whatever `net.ipv6.bindv6only` says.
fn open(address: SocketAddr) -> nix::Result<TcpListener> {
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let port = socket::socket(family, SockType::Stream, flags, None)?;
    setsockopt(&port, sockopt::ReuseAddr, &true)?;
    if address.is_ipv6() {
        setsockopt(&port, sockopt::Ipv6V6Only, &false)?;
    }
    socket::bind(port.as_raw_fd(), &SockaddrStorage::from(address))?;
    listen(&port, Backlog::new(BACKLOG)?)?;
    Ok(port.into())
}

impl Binding {
    /// The address, with the port that was chosen where 0 was asked for.
    pub fn local(&self) -> SocketAddr {
        self.local
    }
}

/// One shard's listener. When shard 0 drops its own, the port is closed.
pub struct PortListener {
    env: RealEnv,
    local: SocketAddr,
    dealt: LaneRx<Accepted>,
    /// Empty on all shards but the first.
    dealer: Weak<Dealer>,
    /// Closed when this is dropped; the dealer waits for that.
    open: Watch,
}

impl PortListener {
    pub(super) fn new(env: RealEnv, binding: Binding) -> PortListener {
        let open = Watch::default();
        let mut own = Weak::new();
        if let Some((dealer, ports)) = binding.dealer {
            let dealer = Rc::new(dealer);
            own = Rc::downgrade(&dealer);
            for port in ports {
                let (env1, open, dealer) = (env.clone(), open.clone(), dealer.clone());
                env.spawn(Queue::Request, async move {
                    let closed = async {
                        let _ = open.reach(1).await;
                    };
                    or(dealer.run(env1, port), closed).await;
                });
            }
        }
        PortListener { env, local: binding.local, dealt: binding.dealt, dealer: own, open }
    }
}

impl Drop for PortListener {
    fn drop(&mut self) {
        self.open.close();
    }
}

impl Listener for PortListener {
    type Stream = RealStream;

    fn local(&self) -> SocketAddr {
        self.local
    }

    async fn accept(&self) -> io::Result<RealStream> {
        while let Some((socket, peer)) = self.dealt.recv().await {
            match self.env.attach((socket, peer)) {
                Ok(stream) => return Ok(stream),
                Err(error) => tracing::debug!(%peer, %error, "connection gone before it began"),
            }
        }
        Err(io::Error::new(io::ErrorKind::BrokenPipe, format!("{} is closed", self.local)))
    }

    fn prefer_first(&self, shards: usize) {
        self.dealer.upgrade().inspect(|dealer| dealer.preferred.set(shards));
    }
}

/// Accepts for the process and deals, with a task of shard 0 for each socket. It waits for no other shard.
struct Dealer {
    local: SocketAddr,
    to: Vec<LaneTx<Accepted>>,
    /// The shard that gets the next connection.
    next: Cell<usize>,
    /// See [`Listener::prefer_first`].
    preferred: Cell<usize>,
    /// Whether the last attempt found no descriptor, or no shard with room; this is logged once.
    starved: Cell<bool>,
}

impl Dealer {
    /// Runs until the socket fails. After the last one, every shard's `accept` fails.
    async fn run(&self, env: RealEnv, port: TcpListener) {
        let mut is_burst = false;
        loop {
            env.maybe_yield().await;
            let accepted = port.accept();
            let is_alone = !std::mem::replace(&mut is_burst, accepted.is_ok());
            let outcome = match accepted {
                Ok((socket, mut peer)) => {
                    if is_alone && self.next.get() >= self.preferred.get() {
                        self.next.set(0);
                    }
                    // A socket for both families reports a client of IPv4 as `::ffff:a.b.c.d`.
                    peer.set_ip(peer.ip().to_canonical());
                    let accepted = (socket, peer);
                    if !self.deal_patiently(&env, accepted).await {
                        self.starve(&env, io::Error::other("no shard has room for one")).await;
                    } else if self.starved.take() {
                        tracing::info!(port = %self.local, "accepting connections again");
                    }
                    continue;
                }
                Err(error) => self.recover(&env, &port, error).await,
            };
            if let Err(error) = outcome {
                tracing::error!(port = %self.local, %error, "the port is lost");
                return;
            }
        }
    }

    /// Deals a connection, or closes it if no shard has room within [`STARVED_PAUSE`].
    async fn deal_patiently(&self, env: &RealEnv, mut accepted: Accepted) -> bool {
        let until = env.now().after(STARVED_PAUSE);
        while let Err(back) = self.deal(accepted) {
            if env.now() >= until {
                return false;
            }
            accepted = back;
            env.sleep_until(env.now().after(FULL_PAUSE)).await;
        }
        true
    }

    /// Gives a connection to the next shard that has room. If every shard has [`LANE_LEN_MAX`]
    /// pending, the connection is returned.
    fn deal(&self, mut accepted: Accepted) -> Result<(), Accepted> {
        for _ in 0..self.to.len() {
            let shard = self.next.get();
            self.next.set((shard + 1) % self.to.len());
            accepted = match self.to[shard].try_send(accepted) {
                Ok(()) => return Ok(()),
                Err(Refused::Full(back) | Refused::Closed(back)) => back,
            };
        }
        Err(accepted)
    }

    /// Waits until `accept` can be retried. Returns the error if it is permanent.
    async fn recover(&self, env: &RealEnv, port: &TcpListener, error: io::Error) -> io::Result<()> {
        match error.raw_os_error().map(Errno::from_raw) {
            Some(Errno::EAGAIN) => match acceptable(env, port).await {
                // The wait needs a descriptor of its own.
                Err(error) if error.kind() != ErrorKind::WouldBlock => {
                    self.starve(env, error).await;
                    Ok(())
                }
                _ => Ok(()),
            },
            Some(Errno::EMFILE | Errno::ENFILE | Errno::ENOBUFS | Errno::ENOMEM) => {
                self.starve(env, error).await;
                Ok(())
            }
            Some(Errno::EBADF | Errno::EINVAL | Errno::ENOTSOCK | Errno::EOPNOTSUPP) => Err(error),
            // All else is about the one connection that was about to come (accept(2)).
            _ => Ok(()),
        }
    }

    async fn starve(&self, env: &RealEnv, error: io::Error) {
        if !self.starved.replace(true) {
            tracing::warn!(port = %self.local, %error, "cannot accept connections");
        }
        env.sleep_until(env.now().after(STARVED_PAUSE)).await;
    }
}
