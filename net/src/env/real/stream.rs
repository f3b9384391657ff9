//! One TCP connection of a shard: `recv` straight into the caller's buffer, `sendmsg` from where the
//! parts lie. The runtime is asked only when the socket is not ready.

use std::io::{self, IoSlice};
use std::net::{Shutdown, SocketAddr};
use std::os::fd::AsRawFd;

use engine::env::epoll::EpollEnv;
use engine::env::{Env, Region};
use tokio::io::Interest;
use tokio::net::TcpStream;

use crate::env::Stream;
use crate::env::port::Accepted;
use crate::env::socket::{self, Cursor, send_some};

/// One connection. Reader and writer share it.
pub struct EpollStream {
    env: EpollEnv,
    socket: TcpStream,
    peer: SocketAddr,
}

impl EpollStream {
    pub(super) async fn connect(env: &EpollEnv, to: SocketAddr) -> io::Result<EpollStream> {
        let socket = TcpStream::connect(to).await?;
        socket.set_nodelay(true)?;
        Ok(EpollStream { env: env.clone(), socket, peer: to })
    }

    /// A connection that was accepted, perhaps by another shard.
    pub(super) fn accepted(
        env: &EpollEnv,
        socket: std::net::TcpStream,
        peer: SocketAddr,
    ) -> io::Result<EpollStream> {
        socket::prepare(&socket)?;
        Ok(EpollStream { env: env.clone(), socket: TcpStream::from_std(socket)?, peer })
    }
}

impl EpollStream {
    /// After a short read the socket is empty, so the next read need not try. Later data raises a
    /// new event (epoll(7), edge-triggered).
    fn note_drained(&self) {
        let nothing = || Err::<(), _>(io::ErrorKind::WouldBlock.into());
        let _ = self.socket.try_io(Interest::READABLE, nothing);
    }
}

/// Whether to retry the call, at once or when the socket is ready.
fn waits(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

impl Stream for EpollStream {
    type Detached = Accepted;

    async fn read(&self, into: &mut [u8]) -> io::Result<usize> {
        assert!(!into.is_empty(), "0 would look like the end");
        // A peer that is always faster must not keep the shard.
        self.env.turn().await;
        loop {
            match self.socket.try_read(into) {
                Err(error) if waits(&error) => self.socket.readable().await?,
                Ok(read) => {
                    if 0 < read && read < into.len() {
                        self.note_drained();
                    }
                    return Ok(read);
                }
                error => return error,
            }
        }
    }

    async fn write_all(&self, parts: &[IoSlice<'_>]) -> io::Result<()> {
        let mut at = Cursor::new(parts);
        while at.part < parts.len() {
            self.env.turn().await;
            let send = || send_some(self.socket.as_raw_fd(), parts, &at);
            match self.socket.try_io(Interest::WRITABLE, send) {
                Err(error) if waits(&error) => self.socket.writable().await?,
                sent => at.advance(parts, sent?),
            }
        }
        Ok(())
    }

    async fn write_region(&self, region: &Region) -> io::Result<()> {
        let mut pos = region.range.start;
        while pos < region.range.end {
            self.env.turn().await;
            let send = || socket::send_region(self.socket.as_raw_fd(), region, pos);
            match self.socket.try_io(Interest::WRITABLE, send) {
                Err(error) if waits(&error) => self.socket.writable().await?,
                sent => pos += sent?,
            }
        }
        Ok(())
    }

    fn cork(&self, holds: bool) {
        socket::cork(self.socket.as_raw_fd(), holds);
    }

    fn detach(&self) -> io::Result<Accepted> {
        Ok((socket::duplicate(self.socket.as_raw_fd())?, self.peer))
    }

    fn peer(&self) -> SocketAddr {
        self.peer
    }

    fn is_left(&self) -> bool {
        socket::is_left(self.socket.as_raw_fd())
    }

    fn shutdown(&self, how: Shutdown) {
        socket::end(self.socket.as_raw_fd(), how);
    }
}
