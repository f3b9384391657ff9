//! One TCP connection of a shard.
//!
//! Reads are `recv` straight into the caller's buffer, writes are `sendmsg` from where the parts
//! lie, both without waiting; glommio is asked only when the socket is not ready. (Its own
//! vectored write sends the first part only.)

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsRawFd, FromRawFd, IntoRawFd, RawFd};
use std::os::unix::fs::FileExt;
use std::pin::Pin;
use std::task::Poll;

use engine::env::uring::{UringEnv, os_error};
use engine::env::{Env, Region};
use futures_lite::io::{AsyncRead, AsyncWrite};
use glommio::net::TcpStream;

use crate::env::Stream;
use crate::env::port::Accepted;
use crate::env::socket::{self, Cursor, send_some};

/// One connection. Reader and writer share it; glommio keeps the two directions apart.
pub struct UringStream {
    env: UringEnv,
    socket: RefCell<TcpStream>,
    fd: RawFd,
    is_detached: Cell<bool>,
    peer: SocketAddr,
}

impl UringStream {
    pub(super) async fn connect(env: &UringEnv, to: SocketAddr) -> io::Result<UringStream> {
        let socket = TcpStream::connect(to).await.map_err(os_error)?;
        socket.set_nodelay(true).map_err(os_error)?;
        Ok(UringStream::over(env, socket, to))
    }

    /// A connection that was accepted, perhaps by another shard.
    pub(super) fn accepted(
        env: &UringEnv,
        socket: std::net::TcpStream,
        peer: SocketAddr,
    ) -> io::Result<UringStream> {
        socket::prepare(&socket)?;
        Ok(UringStream::over(env, adopt(socket), peer))
    }

    fn over(env: &UringEnv, socket: TcpStream, peer: SocketAddr) -> UringStream {
        let fd = socket.as_raw_fd();
        UringStream {
            env: env.clone(),
            socket: RefCell::new(socket),
            fd,
            is_detached: Cell::new(false),
            peer,
        }
    }
}

/// Hands a socket to glommio, which has no safe API for that.
#[allow(unsafe_code)]
pub(super) fn adopt(socket: impl IntoRawFd) -> TcpStream {
    // SAFETY: the descriptor is open and was owned by `socket`, which gave it up.
    unsafe { TcpStream::from_raw_fd(socket.into_raw_fd()) }
}

impl Stream for UringStream {
    type Detached = Accepted;

    async fn read(&self, into: &mut [u8]) -> io::Result<usize> {
        assert!(!into.is_empty(), "0 would look like the end");
        // A peer that is always faster must not keep the shard.
        self.env.turn().await;
        poll_fn(|cx| Pin::new(&mut *self.socket.borrow_mut()).poll_read(cx, into)).await
    }

    async fn write_all(&self, parts: &[IoSlice<'_>]) -> io::Result<()> {
        let mut at = Cursor::new(parts);
        while at.part < parts.len() {
            self.env.turn().await;
            let sent = match send_some(self.fd, parts, &at) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    // Waits until there is room, and sends from the first part then.
                    let rest = &parts[at.part][at.byte..];
                    poll_fn(|cx| {
                        let mut socket = self.socket.borrow_mut();
                        match Pin::new(&mut *socket).poll_write(cx, rest) {
                            Poll::Ready(Err(e)) if e.kind() == io::ErrorKind::Interrupted => {
                                cx.waker().wake_by_ref();
                                Poll::Pending
                            }
                            other => other,
                        }
                    })
                    .await?
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => 0,
                other => other?,
            };
            at.advance(parts, sent);
        }
        Ok(())
    }

    /// Only for connections that were accepted: the others would block.
    async fn write_region(&self, region: &Region) -> io::Result<()> {
        let mut pos = region.range.start;
        while pos < region.range.end {
            self.env.turn().await;
            pos += match socket::send_region(self.fd, region, pos) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    // glommio waits for room only inside a write.
                    let mut bytes = vec![0; (region.range.end - pos).min(16 << 10) as usize];
                    region.file()?.read_exact_at(&mut bytes, pos)?;
                    self.write_all(&[IoSlice::new(&bytes)]).await?;
                    bytes.len() as u64
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => 0,
                sent => sent?,
            };
        }
        Ok(())
    }

    fn cork(&self, holds: bool) {
        socket::cork(self.fd, holds);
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

impl Drop for UringStream {
    fn drop(&mut self) {
        // A poll in the ring keeps the socket open beyond its descriptor; the peer should not have
        // to wait for that.
        if !self.is_detached.get() {
            Stream::shutdown(self, Shutdown::Both);
        }
    }
}
