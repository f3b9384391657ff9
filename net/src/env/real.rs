//! The network of a real machine: how a shard listens, connects, and is linked with the others.

use std::io;
use std::net::SocketAddr;

use engine::env::real::RealEnv;

use super::NetEnv;
use super::lane::{LaneRx, LaneTx, lane};
use super::port::{Accepted, Binding, PortListener};

mod resolver;
mod ring_socket;
mod socket;
mod stream;

use resolver::{NAMES, System};
pub use stream::RealStream;
pub(super) use stream::acceptable;

impl NetEnv for RealEnv {
    type Stream = RealStream;
    type Listener = PortListener;
    type Binding = Binding;
    type LaneTx<T: Send + 'static> = LaneTx<T>;
    type LaneRx<T: Send + 'static> = LaneRx<T>;

    async fn listen(&self, binding: Binding) -> io::Result<PortListener> {
        Ok(PortListener::new(self.clone(), binding))
    }

    async fn resolve(&self, address: &str) -> io::Result<SocketAddr> {
        let nothing = || io::Error::new(io::ErrorKind::NotFound, "the name has no address");
        self.resolve_all(address).await?.first().copied().ok_or_else(nothing)
    }

    async fn resolve_all(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = address.parse() {
            return Ok(vec![address]);
        }
        NAMES.resolve(self, &System, address).await
    }

    fn is_outdated(&self, address: &str, peer: SocketAddr) -> bool {
        NAMES.is_outdated(&System, address, peer)
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<RealStream> {
        RealStream::connect(self, to).await
    }

    fn attach(&self, (socket, peer): Accepted) -> io::Result<RealStream> {
        RealStream::accepted(self, socket, peer)
    }

    fn lane<T: Send + 'static>(len_max: usize) -> (LaneTx<T>, LaneRx<T>) {
        lane(len_max)
    }
}
