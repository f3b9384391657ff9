//! The network on glommio: how a shard listens, connects, and is linked with the others.

use std::future::poll_fn;
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::os::fd::AsRawFd;
use std::pin::Pin;

pub use engine::env::activity::Activity;
pub use engine::env::uring::{ShardOptions, Shards, StartError, UringEnv, run, start_shards};
use futures_lite::io::AsyncRead;

use super::NetEnv;
use super::lane::{LaneRx, LaneTx, lane};
use super::port::{Accepted, PortListener, Sockets};

mod stream;

pub use super::port::{Binding, bind};
pub use stream::UringStream;

/// A port of this environment.
pub type UringListener = PortListener<UringEnv>;

impl Sockets for UringEnv {
    type Stream = UringStream;

    /// glommio can wait for a listening port only by accepting from it, into a type that loses its
    /// descriptor when it is dropped. But it waits for a stream's readability by a poll of the
    /// descriptor before it tries to receive, and from a listening port nothing is received.
    async fn acceptable(port: &TcpListener) -> io::Result<()> {
        let mut waiter = stream::adopt(port.try_clone()?);
        let mut byte = [0];
        match poll_fn(|cx| Pin::new(&mut waiter).poll_read(cx, &mut byte)).await {
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(()),
            Err(error) => Err(error),
            Ok(_) => Err(io::Error::other(format!("descriptor {} is no port", port.as_raw_fd()))),
        }
    }

    fn accepted(&self, socket: TcpStream, peer: SocketAddr) -> io::Result<UringStream> {
        UringStream::accepted(self, socket, peer)
    }
}

impl NetEnv for UringEnv {
    type Stream = UringStream;
    type Listener = UringListener;
    type Binding = Binding;
    type LaneTx<T: Send + 'static> = LaneTx<T>;
    type LaneRx<T: Send + 'static> = LaneRx<T>;

    async fn listen(&self, binding: Binding) -> io::Result<UringListener> {
        Ok(PortListener::new(self.clone(), binding))
    }

    async fn resolve(&self, address: &str) -> io::Result<SocketAddr> {
        if let Ok(address) = address.parse() {
            return Ok(address);
        }
        let name = address.to_owned();
        let found = glommio::executor().spawn_blocking(move || name.to_socket_addrs()).await?;
        let nothing = || io::Error::new(io::ErrorKind::NotFound, "the name has no address");
        found.into_iter().next().ok_or_else(nothing)
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<UringStream> {
        UringStream::connect(self, to).await
    }

    fn attach(&self, (socket, peer): Accepted) -> io::Result<UringStream> {
        self.accepted(socket, peer)
    }

    fn lane<T: Send + 'static>(len_max: usize) -> (LaneTx<T>, LaneRx<T>) {
        lane(len_max)
    }
}
