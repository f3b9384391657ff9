//! A socket that does not block, with TLS or without.

use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd};

use client::ClientError;
use security::rustls::Connection;
use socket2::SockRef;

/// The most ciphertext that one system call receives. rustls would take 4 KiB.
const CIPHERTEXT_BYTES: usize = 64 << 10;
/// Without responses, only the socket's buffer bounds the backlog. By default it takes megabytes, which a starved broker
/// reads for minutes, and it reports room only when a third of them are gone.
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// A connection of the load generator. Each call returns the plain bytes that it has moved: 0 if it would block.
pub struct Channel {
    socket: BufReader<TcpStream>,
    tls: Option<Connection>,
}

impl Channel {
    /// Takes a connection over, after its handshake.
    pub fn new(socket: TcpStream, tls: Option<Connection>) -> io::Result<Channel> {
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        let capacity = if tls.is_some() { CIPHERTEXT_BYTES } else { 0 };
        Ok(Channel { socket: BufReader::with_capacity(capacity, socket), tls })
    }

    /// Lets the kernel hold only [`UNSENT_BYTES_MAX`] that it has not sent yet.
    pub fn limit_unsent(&self) -> io::Result<()> {
        SockRef::from(self.socket.get_ref()).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)
    }

    /// The descriptor to poll.
    pub fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.get_ref().as_fd()
    }

    /// Whether it may hold received bytes that a poll does not show. Then read until nothing comes.
    pub fn is_buffered(&self) -> bool {
        self.tls.is_some()
    }

    /// Whether the socket has all bytes that were written. If not, write again, even nothing.
    pub fn is_flushed(&self) -> bool {
        self.tls.as_ref().is_none_or(|tls| !tls.wants_write())
    }

    /// Writes the first of `bytes`.
    pub fn write(&mut self, bytes: &[u8]) -> Result<usize, ClientError> {
        let socket = self.socket.get_mut();
        let Some(tls) = &mut self.tls else { return transferred(socket.write(bytes)) };
        let mut taken = 0;
        loop {
            while tls.wants_write() {
                if transferred(tls.write_tls(socket))? == 0 {
                    return Ok(taken);
                }
            }
            if taken == bytes.len() {
                return Ok(taken);
            }
            taken += tls.writer().write(&bytes[taken..])?;
        }
    }

    /// Fills the first bytes of `into`.
    pub fn read(&mut self, into: &mut [u8]) -> Result<usize, ClientError> {
        let Some(tls) = &mut self.tls else { return transferred(self.socket.read(into)) };
        loop {
            let plain = transferred(tls.reader().read(into))?;
            if plain > 0 || transferred(tls.read_tls(&mut self.socket))? == 0 {
                return Ok(plain);
            }
            tls.process_new_packets().map_err(io::Error::other)?;
        }
    }
}

fn transferred(result: io::Result<usize>) -> Result<usize, ClientError> {
    match result {
        Ok(0) => Err(ClientError::Closed),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
        other => Ok(other?),
    }
}
