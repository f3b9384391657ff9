//! A TCP connection for ureq on which a write waits for the network.
//!
//! The kernel takes megabytes at once by default. On a slow link they would leave while the caller already waits for the
//! response, and a limit on the time without progress would end a request that makes progress.

#![allow(unsafe_code)]

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsRawFd;

use nix::libc;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout, Transport,
};

/// Most bytes that the kernel has taken and not sent. Those in flight do not count, so a long link stays full.
const UNSENT_BYTES_MAX: libc::c_int = 256 << 10;

#[derive(Debug)]
pub(super) struct SocketConnector;

#[derive(Debug)]
pub(super) struct Socket {
    stream: TcpStream,
    buffers: LazyBuffers,
}

impl<In: Transport> Connector<In> for SocketConnector {
    type Out = Either<In, Socket>;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        below: Option<In>,
    ) -> Result<Option<Self::Out>, ureq::Error> {
        if below.is_some() {
            return Ok(below.map(Either::A));
        }
        // An address that does not answer must leave time for the others.
        let each = details.timeout.not_zero().map(|all| *all / details.addrs.len().max(1) as u32);
        let mut connected = Err(io::Error::from(io::ErrorKind::AddrNotAvailable));
        for address in details.addrs.iter() {
            connected = connected.or_else(|_| match each {
                Some(each) => TcpStream::connect_timeout(address, each),
                None => TcpStream::connect(address),
            });
        }
        let stream = connected.map_err(|error| failure(error, details.timeout))?;
        stream.set_nodelay(true)?;
        let (value, len) = (std::ptr::from_ref(&UNSENT_BYTES_MAX), size_of::<libc::c_int>());
        // SAFETY: the call reads one integer, which outlives it. If it fails, the socket works as any other.
        unsafe {
            libc::setsockopt(
                stream.as_raw_fd(),
                libc::IPPROTO_TCP,
                libc::TCP_NOTSENT_LOWAT,
                value.cast(),
                len as _,
            );
        }
        let config = details.config;
        let buffers = LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size());
        Ok(Some(Either::B(Socket { stream, buffers })))
    }
}

fn failure(error: io::Error, timeout: NextTimeout) -> ureq::Error {
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => ureq::Error::Timeout(timeout.reason),
        _ => error.into(),
    }
}

impl Transport for Socket {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        let timeout = timeout.for_write();
        self.stream.set_write_timeout(timeout.not_zero().map(|it| *it))?;
        self.stream.write_all(&self.buffers.output()[..amount]).map_err(|it| failure(it, timeout))
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        let timeout = timeout.for_read();
        self.stream.set_read_timeout(timeout.not_zero().map(|it| *it))?;
        let read = loop {
            match self.stream.read(self.buffers.input_append_buf()) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => break read.map_err(|it| failure(it, timeout))?,
            }
        };
        self.buffers.input_appended(read);
        Ok(read > 0)
    }

    /// An idle connection has nothing to read, and has not ended.
    fn is_open(&mut self) -> bool {
        let probed = self.stream.set_nonblocking(true).and_then(|()| self.stream.peek(&mut [0]));
        probed.is_err_and(|it| it.kind() == io::ErrorKind::WouldBlock)
            && self.stream.set_nonblocking(false).is_ok()
    }
}
