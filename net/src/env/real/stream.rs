//! One TCP connection of a shard: `recv` straight into the caller's buffer, `sendmsg` from where the
//! parts lie. The event loop is asked only when the socket is not ready.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::os::fd::{AsRawFd, FromRawFd, IntoRawFd, RawFd};
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use engine::env::real::uring::os_error;
use engine::env::real::{RealEnv, Runtime};
use engine::env::{Env, Region};
use futures_lite::io::{AsyncRead, AsyncWrite};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::socket::{self, Cursor, send_some};
use crate::env::Stream;
use crate::env::port::Accepted;

/// Bytes of a file that are copied to wait for room on io_uring.
const COPIED_BYTES_MAX: u64 = 16 << 10;

/// The pause between two attempts to send to a peer that has closed its half. A poll of io_uring
/// reports that state at once, whatever it was asked for.
const HALF_CLOSED_PAUSE: Duration = Duration::from_millis(50);

/// One connection. Reader and writer share it.
pub struct RealStream {
    env: RealEnv,
    socket: Socket,
    fd: RawFd,
    peer: SocketAddr,
    is_detached: Cell<bool>,
}

/// The owner of the descriptor, which waits for it.
enum Socket {
    Epoll(tokio::net::TcpStream),
    Uring(Box<RefCell<glommio::net::TcpStream>>),
}

impl RealStream {
    pub(super) async fn connect(env: &RealEnv, to: SocketAddr) -> io::Result<RealStream> {
        let socket = match env.runtime() {
            Runtime::Epoll => {
                let socket = tokio::net::TcpStream::connect(to).await?;
                socket.set_nodelay(true)?;
                Socket::Epoll(socket)
            }
            Runtime::Uring => {
                let socket = glommio::net::TcpStream::connect(to).await.map_err(os_error)?;
                socket.set_nodelay(true).map_err(os_error)?;
                Socket::Uring(Box::new(socket.into()))
            }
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
            Runtime::Uring => Socket::Uring(Box::new(adopt(socket).into())),
        };
        Ok(RealStream::over(env, socket, peer))
    }

    fn over(env: &RealEnv, socket: Socket, peer: SocketAddr) -> RealStream {
        let fd = match &socket {
            Socket::Epoll(socket) => socket.as_raw_fd(),
            Socket::Uring(socket) => socket.borrow().as_raw_fd(),
        };
        RealStream { env: env.clone(), socket, fd, peer, is_detached: Cell::new(false) }
    }

    /// Sends all parts. With `has_more`, the last packet waits for the next bytes.
    async fn send_all(&self, parts: &[IoSlice<'_>], has_more: bool) -> io::Result<()> {
        let mut at = Cursor::new(parts);
        while at.part < parts.len() {
            let next = || Ok(&parts[at.part][at.byte..]);
            let sent = self.send(|| send_some(self.fd, parts, &at, has_more), next).await?;
            at.advance(parts, sent);
        }
        Ok(())
    }

    /// Makes a call that sends, and returns its count. If the socket is full, this waits for room.
    /// glommio can do that only inside a write, so it gets the `next` bytes.
    async fn send<B: AsRef<[u8]>>(
        &self,
        call: impl Fn() -> io::Result<usize>,
        next: impl FnOnce() -> io::Result<B>,
    ) -> io::Result<usize> {
        self.env.turn().await;
        let sent = match &self.socket {
            Socket::Epoll(socket) => match socket.try_io(Interest::WRITABLE, call) {
                Err(error) if waits(&error) => socket.writable().await.map(|()| 0),
                sent => sent,
            },
            Socket::Uring(socket) => match call() {
                Err(error) if waits(&error) => {
                    let next = next()?;
                    let sent = poll_fn(|cx| match self.is_left() {
                        true => Poll::Ready(None),
                        false => Pin::new(&mut *socket.borrow_mut())
                            .poll_write(cx, next.as_ref())
                            .map(Some),
                    });
                    let Some(sent) = sent.await else {
                        self.env.sleep_until(self.env.now().after(HALF_CLOSED_PAUSE)).await;
                        return Ok(0);
                    };
                    sent
                }
                sent => sent,
            },
        };
        sent.or_else(|error| if waits(&error) { Ok(0) } else { Err(error) })
    }
}

/// Hands a socket to glommio, which has no safe API for that.
#[allow(unsafe_code)]
fn adopt(socket: impl IntoRawFd) -> glommio::net::TcpStream {
    // SAFETY: the descriptor is open and was owned by `socket`, which gave it up.
    unsafe { glommio::net::TcpStream::from_raw_fd(socket.into_raw_fd()) }
}

/// Waits until a connection can be accepted, or something is wrong with the port. The wait needs a
/// descriptor of its own.
#[allow(unsafe_code)]
pub(in crate::env) async fn acceptable(env: &RealEnv, port: &TcpListener) -> io::Result<()> {
    let port = port.try_clone()?;
    if env.runtime() == Runtime::Epoll {
        // SAFETY: the waiter owns the descriptor, which is open until it is dropped and is no other.
        let waiter = unsafe { AsyncFd::register_with_interest(port, Interest::READABLE) }?;
        return waiter.readable().await.map(drop);
    }
    // glommio waits for a port only by accepting from it, into a type that loses its descriptor. But it
    // polls a stream before it tries to receive, and from a port nothing is received.
    let mut waiter = adopt(port);
    match poll_fn(|cx| Pin::new(&mut waiter).poll_read(cx, &mut [0])).await {
        Err(error) if error.kind() == ErrorKind::NotConnected => Ok(()),
        Err(error) => Err(error),
        Ok(_) => Err(io::Error::other("the descriptor is no port")),
    }
}

/// Whether to retry the call, at once or when the socket is ready.
fn waits(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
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
        self.env.turn().await;
        match &self.socket {
            Socket::Epoll(socket) => read_on_epoll(socket, into).await,
            Socket::Uring(socket) => {
                poll_fn(|cx| Pin::new(&mut *socket.borrow_mut()).poll_read(cx, into)).await
            }
        }
    }

    async fn write_all(&self, parts: &[IoSlice<'_>]) -> io::Result<()> {
        self.send_all(parts, false).await
    }

    /// Only for connections that were accepted: on io_uring the others would block.
    async fn write_region(&self, head: &[IoSlice<'_>], region: &Region) -> io::Result<()> {
        self.send_all(head, !region.range.is_empty()).await?;
        let mut pos = region.range.start;
        while pos < region.range.end {
            let next = || {
                let mut bytes = vec![0; (region.range.end - pos).min(COPIED_BYTES_MAX) as usize];
                region.read_at(&mut bytes, pos).map(|()| bytes)
            };
            pos += self.send(|| socket::send_region(self.fd, region, pos), next).await? as u64;
        }
        Ok(())
    }

    fn detach(&self) -> io::Result<Accepted> {
        let socket = socket::duplicate(self.fd)?;
        self.is_detached.set(true);
        Ok((socket, self.peer))
    }

    fn peer(&self) -> SocketAddr {
        self.peer
    }

    fn is_left(&self) -> bool {
        socket::is_left(self.fd)
    }

    fn shutdown(&self, how: Shutdown) {
        socket::end(self.fd, how);
    }
}

impl Drop for RealStream {
    fn drop(&mut self) {
        // A poll in the ring keeps the socket open beyond its descriptor; the peer should not have
        // to wait for that.
        if matches!(self.socket, Socket::Uring(_)) && !self.is_detached.get() {
            self.shutdown(Shutdown::Both);
        }
    }
}
