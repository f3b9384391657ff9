//! One TCP connection of a shard: it receives straight into the caller's buffer, and sends from where
//! the parts lie. On epoll the event loop is asked only when the socket is not ready.

use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::rc::Rc;

use engine::env::real::{RealEnv, Runtime};
use engine::env::{Env, Region};
use nix::poll::PollFlags;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::ring_socket::RingSocket;
use super::socket::{self, Cursor, send_some, waits};
use crate::env::port::Accepted;
use crate::env::{Gathered, Stream, slices_of};

/// One connection. Reader and writer share it.
pub struct RealStream {
    env: RealEnv,
    socket: Socket,
    fd: RawFd,
    peer: SocketAddr,
}

/// The owner of the descriptor, which waits for it.
enum Socket {
    Epoll(tokio::net::TcpStream),
    Uring(Rc<RingSocket>),
}

impl RealStream {
    pub(super) async fn connect(env: &RealEnv, to: SocketAddr) -> io::Result<RealStream> {
        let socket = match env.runtime() {
            Runtime::Epoll => {
                let socket = tokio::net::TcpStream::connect(to).await?;
                socket.set_nodelay(true)?;
                Socket::Epoll(socket)
            }
            Runtime::Uring => Socket::Uring(RingSocket::connect(env, to).await?.into()),
        };
        Ok(RealStream::over(env, socket, to))
    }

    /// A connection that was accepted, perhaps by another shard.
    pub(super) fn accepted(
        env: &RealEnv,
        socket: std::net::TcpStream,
        peer: SocketAddr,
    ) -> io::Result<RealStream> {
        socket::prepare(&socket)?;
        let socket = match env.runtime() {
            Runtime::Epoll => Socket::Epoll(tokio::net::TcpStream::from_std(socket)?),
            Runtime::Uring => Socket::Uring(RingSocket::new(env, socket).into()),
        };
        Ok(RealStream::over(env, socket, peer))
    }

    fn over(env: &RealEnv, socket: Socket, peer: SocketAddr) -> RealStream {
        let fd = match &socket {
            Socket::Epoll(socket) => socket.as_raw_fd(),
            Socket::Uring(socket) => socket.stream.as_raw_fd(),
        };
        RealStream { env: env.clone(), socket, fd, peer }
    }

    /// Sends all parts by system calls of its own. With `has_more`, the last packet waits for the next bytes.
    async fn send_all(&self, parts: &[IoSlice<'_>], has_more: bool) -> io::Result<()> {
        self.flush().await?;
        let mut at = Cursor::new(parts);
        while at.part < parts.len() {
            let sent = self.send(|| send_some(self.fd, parts, &at, has_more)).await?;
            at.advance(parts, sent);
        }
        Ok(())
    }

    /// Makes a call that sends, and returns its count. If the socket is full, this waits for room.
    async fn send(&self, call: impl Fn() -> io::Result<usize>) -> io::Result<usize> {
        self.env.maybe_yield().await;
        let sent = match &self.socket {
            Socket::Epoll(socket) => match socket.try_io(Interest::WRITABLE, call) {
                Err(error) if waits(&error) => socket.writable().await.map(|()| 0),
                sent => sent,
            },
            Socket::Uring(socket) => match call() {
                Err(error) if waits(&error) => socket.writable().await.map(|()| 0),
                sent => sent,
            },
        };
        sent.or_else(|error| if waits(&error) { Ok(0) } else { Err(error) })
    }
}

impl Drop for RealStream {
    fn drop(&mut self) {
        if let Socket::Uring(socket) = &self.socket {
            socket.abandon_post();
        }
    }
}

/// Waits until a connection can be accepted, or something is wrong with the port. On epoll the wait
/// needs a descriptor of its own.
#[allow(unsafe_code)]
pub(in crate::env) async fn acceptable(env: &RealEnv, port: &TcpListener) -> io::Result<()> {
    if let Some(ring) = env.ring() {
        return ring.ready(port.as_fd(), PollFlags::POLLIN).await.map(drop);
    }
    // SAFETY: the waiter owns the descriptor, which is open until it is dropped and is no other.
    let waiter = unsafe { AsyncFd::register_with_interest(port.try_clone()?, Interest::READABLE) }?;
    waiter.readable().await.map(drop)
}

async fn read_on_epoll(socket: &tokio::net::TcpStream, into: &mut [u8]) -> io::Result<usize> {
    loop {
        match socket.try_read(into) {
            Err(error) if waits(&error) => poll_fn(|cx| socket.poll_read_ready(cx)).await?,
            Ok(read) if 0 < read && read < into.len() => {
                // The socket is empty, so the next read need not try. Later data raises a new event
                // (epoll(7), edge-triggered).
                let _ = socket
                    .try_io(Interest::READABLE, || Err::<(), _>(ErrorKind::WouldBlock.into()));
                return Ok(read);
            }
            read => return read,
        }
    }
}

impl Stream for RealStream {
    type Detached = Accepted;

    async fn read(&self, into: &mut [u8]) -> io::Result<usize> {
        assert!(!into.is_empty(), "0 would look like the end");
        // A peer that is always faster must not keep the shard.
        self.env.maybe_yield().await;
        match &self.socket {
            Socket::Epoll(socket) => read_on_epoll(socket, into).await,
            Socket::Uring(socket) => socket.read(into).await,
        }
    }

    async fn receive(&self, buffer: &mut Vec<u8>, range: Range<usize>) -> io::Result<usize> {
        assert!(!range.is_empty(), "0 would look like the end");
        match &self.socket {
            Socket::Epoll(_) => self.read(&mut buffer[range]).await,
            Socket::Uring(socket) => socket.receive(buffer, range).await,
        }
    }

    async fn write_all(&self, parts: &[IoSlice<'_>]) -> io::Result<()> {
        self.send_all(parts, false).await
    }

    async fn write_owned<G: Gathered>(&self, bytes: G) -> io::Result<()> {
        let Socket::Uring(socket) = &self.socket else {
            return self.write_all(&slices_of(&bytes)).await;
        };
        self.flush().await?;
        socket.clone().send_all(bytes, 0).await
    }

    fn post<G: Gathered>(&self, bytes: G) -> Result<(), G> {
        match &self.socket {
            Socket::Epoll(_) => Err(bytes),
            Socket::Uring(socket) => socket.post(bytes),
        }
    }

    async fn flush(&self) -> io::Result<()> {
        match &self.socket {
            Socket::Uring(socket) if !socket.is_flushed() => socket.flush().await,
            _ => Ok(()),
        }
    }

    async fn write_region(&self, head: &[IoSlice<'_>], region: &Region) -> io::Result<()> {
        self.send_all(head, !region.range.is_empty()).await?;
        let mut pos = region.range.start;
        while pos < region.range.end {
            self.env.yield_to_syncs().await;
            pos += self.send(|| socket::send_region(self.fd, region, pos)).await? as u64;
        }
        Ok(())
    }

    fn detach(&self) -> io::Result<Accepted> {
        Ok((socket::duplicate(self.fd)?, self.peer))
    }

    fn peer(&self) -> SocketAddr {
        self.peer
    }

    fn is_left(&self) -> bool {
        socket::is_left(self.fd)
    }

    fn silence(&self) -> std::time::Duration {
        socket::silence(self.fd)
    }

    fn shutdown(&self, how: Shutdown) {
        socket::end(self.fd, how);
    }
}
