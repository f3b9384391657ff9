//! A blocking socket, with TLS or without, that one thread reads while another writes.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use security::rustls::Connection;
use security::tls_error::{describe, described};

/// The TLS session of both halves. Neither half holds the lock while it waits for the socket.
type Session = Option<Arc<Mutex<Connection>>>;

/// Runs the TLS handshake, if any, and returns the two halves.
pub(crate) fn open(
    mut socket: TcpStream,
    mut tls: Option<Connection>,
) -> io::Result<(Writing, Reading)> {
    while let Some(tls) = tls.as_mut().filter(|tls| tls.is_handshaking()) {
        tls.complete_io(&mut socket).map_err(described)?;
    }
    let tls = tls.map(|tls| Arc::new(Mutex::new(tls)));
    let room = if tls.is_some() { super::BUFFER_BYTES } else { 0 };
    let buffered = BufReader::with_capacity(room, socket.try_clone()?);
    Ok((Writing { socket, tls: tls.clone(), sealed: Vec::new() }, Reading { buffered, tls }))
}

fn lock(tls: &Mutex<Connection>) -> io::Result<MutexGuard<'_, Connection>> {
    tls.lock().map_err(|_| io::Error::other("the other half has panicked"))
}

#[derive(Debug)]
pub(crate) struct Writing {
    pub socket: TcpStream,
    tls: Session,
    sealed: Vec<u8>,
}

impl Writing {
    /// The reading half must be gone.
    pub(crate) fn into_socket(self) -> (TcpStream, Option<Connection>) {
        let sole = |tls| Arc::<Mutex<Connection>>::into_inner(tls).expect("the other half is gone");
        let tls =
            self.tls.map(|tls| sole(tls).into_inner().unwrap_or_else(PoisonError::into_inner));
        (self.socket, tls)
    }
}

impl Write for Writing {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(tls) = &self.tls else { return self.socket.write(bytes) };
        let mut tls = lock(tls)?;
        let taken = tls.writer().write(bytes)?;
        self.sealed.clear();
        while tls.wants_write() {
            tls.write_tls(&mut self.sealed)?;
        }
        drop(tls);
        self.socket.write_all(&self.sealed).map(|()| taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Debug)]
pub(crate) struct Reading {
    buffered: BufReader<TcpStream>,
    tls: Session,
}

impl Read for Reading {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &self.tls else { return self.buffered.read(into) };
        loop {
            match lock(tls)?.reader().read(into) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                done => return done,
            }
            if self.buffered.fill_buf()?.is_empty() {
                return Ok(0);
            }
            let mut tls = lock(tls)?;
            tls.read_tls(&mut self.buffered)?;
            tls.process_new_packets().map_err(|it| io::Error::other(describe(&it)))?;
        }
    }
}
