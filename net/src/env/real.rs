//! The network on tokio: how a shard listens, connects, and is linked with the others.

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs};

pub use engine::env::epoll::{EpollEnv, run, start_shards};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::NetEnv;
use super::lane::{LaneRx, LaneTx, lane};
use super::port::{Accepted, Binding, PortListener, Sockets};

mod stream;

pub use stream::EpollStream;

/// A port of this environment.
pub type EpollListener = PortListener<EpollEnv>;

impl Sockets for EpollEnv {
    type Stream = EpollStream;

    #[allow(unsafe_code)]
    async fn acceptable(port: &TcpListener) -> io::Result<()> {
        let port = port.try_clone()?;
        // SAFETY: the waiter owns the descriptor, which is open until it is dropped and is no other.
        let waiter = unsafe { AsyncFd::register_with_interest(port, Interest::READABLE) }?;
        waiter.readable().await.map(drop)
    }

    fn accepted(&self, socket: TcpStream, peer: SocketAddr) -> io::Result<EpollStream> {
        EpollStream::accepted(self, socket, peer)
    }
}

impl NetEnv for EpollEnv {
    type Stream = EpollStream;
    type Listener = EpollListener;
    type Binding = Binding;
    type LaneTx<T: Send + 'static> = LaneTx<T>;
    type LaneRx<T: Send + 'static> = LaneRx<T>;

    async fn listen(&self, binding: Binding) -> io::Result<EpollListener> {
        Ok(PortListener::new(self.clone(), binding))
    }

    async fn resolve(&self, address: &str) -> io::Result<SocketAddr> {
        if let Ok(address) = address.parse() {
            return Ok(address);
        }
        let name = address.to_owned();
        let looking = tokio::task::spawn_blocking(move || name.to_socket_addrs());
        let found = looking.await.map_err(io::Error::other)??;
        let nothing = || io::Error::new(io::ErrorKind::NotFound, "the name has no address");
        found.into_iter().next().ok_or_else(nothing)
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<EpollStream> {
        EpollStream::connect(self, to).await
    }

    fn attach(&self, (socket, peer): Accepted) -> io::Result<EpollStream> {
        self.accepted(socket, peer)
    }

    fn lane<T: Send + 'static>(len_max: usize) -> (LaneTx<T>, LaneRx<T>) {
        lane(len_max)
    }
}
