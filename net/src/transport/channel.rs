//! A socket with or without TLS. rustls does the cryptography and no IO; this file moves its bytes.
//!
//! A plain channel sends records by `sendfile`. An encrypted one has to read them first.

use std::cell::RefCell;
use std::io::{self, IoSlice, Read, Write};

use engine::env::Region;
use engine::wait::Permit;
use security::rustls;
use smallvec::SmallVec;
use wire::{Outgoing, Run};

use crate::env::{Contiguous, Gathered, NetEnv, Stream};
use crate::limits::Tenant;
use crate::transport::inbox::Inbox;

/// Most bytes that a peer may send during the handshake. A chain of four RSA certificates has 8 KiB.
pub(crate) const HANDSHAKE_BYTES_MAX: usize = 24 << 10;
/// Bytes of one read during the handshake. A silent peer holds little more.
const HANDSHAKE_READ_BYTES: usize = 2 << 10;
/// Bytes of a file that are read and encrypted in one step; also most bytes that are decrypted in one.
/// So many key updates take 10 ms.
const STEP_BYTES: usize = 64 << 10;

/// The most bytes and runs of a frame that is posted. No budget counts those that a full socket leaves over.
const POSTED_BYTES_MAX: usize = 32 << 10;
const POSTED_RUNS_MAX: usize = 256;

/// Frames without a run in a file.
struct InMemory<F>(F);

impl<F: AsRef<[Outgoing]> + 'static> Gathered for InMemory<F> {
    fn parts(&self) -> impl Iterator<Item = &[u8]> {
        self.0.as_ref().iter().flat_map(Outgoing::runs).map(|run| match run {
            Run::Memory(bytes) => bytes,
            Run::File(_) => unreachable!("such a frame is sent in steps"),
        })
    }
}

/// The TLS state of one connection.
pub(crate) type Tls = Box<rustls::Connection>;

/// A connection. One task may read while another one writes.
pub(crate) struct Channel<E: NetEnv> {
    /// The socket below. Only the channel reads and writes it.
    pub socket: E::Stream,
    tls: RefCell<Option<Tls>>,
}

impl<E: NetEnv> Channel<E> {
    /// A channel that is plain until [`Channel::set_tls`].
    pub(crate) fn new(socket: E::Stream) -> Channel<E> {
        Channel { socket, tls: RefCell::new(None) }
    }

    /// Replaces the TLS state, and returns the old one.
    pub(crate) fn set_tls(&self, tls: Option<Tls>) -> Option<Tls> {
        self.tls.replace(tls)
    }

    /// Runs a handshake to its end. Signatures take up to milliseconds, so a blocking thread computes
    /// them. Each such step first waits for a `permit`, and holds it.
    pub(crate) async fn handshake(
        &self,
        env: &E,
        mut tls: Tls,
        permit: impl AsyncFn() -> Permit<Tenant>,
    ) -> io::Result<Tls> {
        let (mut total, mut outcome) = (0, Ok(()));
        loop {
            // After a failure this is the alert, which tells the peer why.
            let sent = self.socket.write_all(&[IoSlice::new(&ciphertext(&mut tls, 0)?)]).await;
            outcome.and(sent)?;
            if !tls.is_handshaking() {
                return Ok(tls);
            }
            let mut bytes = vec![0; HANDSHAKE_READ_BYTES];
            let read = self.socket.read(&mut bytes).await?;
            total += read;
            if read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if total > HANDSHAKE_BYTES_MAX {
                return Err(invalid(format!("the handshake exceeds {HANDSHAKE_BYTES_MAX} bytes")));
            }
            let permit = permit().await;
            let step = move || {
                let (mut rest, mut outcome) = (&bytes[..read], Ok(()));
                while !rest.is_empty() && outcome.is_ok() {
                    outcome = feed(&mut tls, rest).map(|taken| rest = &rest[taken..]);
                }
                (tls, outcome)
            };
            (tls, outcome) = permit.spawn_blocking(env, step).await;
        }
    }

    /// Reads as [`Stream::read`] does. A read that is dropped loses nothing.
    pub(crate) async fn read(&self, into: &mut [u8]) -> io::Result<usize> {
        let mut arrived = 0;
        loop {
            if let Some(read) = self.plaintext(into, arrived)? {
                return Ok(read);
            }
            let len = self.read_len(into.len());
            arrived = self.socket.read(&mut into[..len]).await?;
            if arrived == 0 {
                return Ok(0);
            }
        }
    }

    /// The same into the room of an inbox, as [`Stream::receive`] does.
    pub(crate) async fn receive(&self, inbox: &mut Inbox) -> io::Result<usize> {
        let (buffer, start) = inbox.lend();
        let mut arrived = 0;
        loop {
            if let Some(read) = self.plaintext(&mut buffer[start..], arrived)? {
                return Ok(read);
            }
            let end = start + self.read_len(buffer.len() - start);
            arrived = self.socket.receive(buffer, start..end).await?;
            if arrived == 0 {
                return Ok(0);
            }
        }
    }

    fn read_len(&self, room: usize) -> usize {
        if self.tls.borrow().is_some() { room.min(STEP_BYTES) } else { room }
    }

    /// See [`decrypt`].
    fn plaintext(&self, buffer: &mut [u8], arrived: usize) -> io::Result<Option<usize>> {
        match &mut *self.tls.borrow_mut() {
            Some(tls) => decrypt(tls, buffer, arrived),
            None => Ok((arrived > 0).then_some(arrived)),
        }
    }

    /// Writes all parts, in their order.
    pub(crate) async fn write_all(&self, mut parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        if self.tls.borrow().is_none() {
            return self.socket.write_all(parts).await;
        }
        IoSlice::advance_slices(&mut parts, 0);
        while !parts.is_empty() {
            let encrypted = {
                let mut tls = self.tls.borrow_mut();
                let tls = tls.as_mut().ok_or(io::ErrorKind::NotConnected)?;
                // rustls takes 64 KiB at most, but looks at every part that it is given.
                let taken = tls.writer().write_vectored(&parts[..parts.len().min(256)])?;
                IoSlice::advance_slices(&mut parts, taken);
                ciphertext(tls, taken)?
            };
            if encrypted.is_empty() {
                return Err(io::ErrorKind::WriteZero.into());
            }
            self.socket.write_owned(Contiguous(encrypted)).await?;
        }
        Ok(())
    }

    /// [Posts](Stream::post) a short frame of a plain channel, or gives it back.
    pub(crate) fn post(&self, frame: Outgoing) -> Option<Outgoing> {
        let is_short = frame.len() <= POSTED_BYTES_MAX && frame.runs_max() <= POSTED_RUNS_MAX;
        if !is_short || self.tls.borrow().is_some() || frame.regions().next().is_some() {
            return Some(frame);
        }
        self.socket.post(InMemory([frame])).err().map(|InMemory([frame])| frame)
    }

    /// Like [`Channel::write_frames`], and through the ring where they need no further step.
    pub(crate) async fn send_frames(
        &self,
        frames: impl AsRef<[Outgoing]> + 'static,
    ) -> io::Result<()> {
        let has_file = frames.as_ref().iter().any(|it| it.regions().next().is_some());
        match has_file || self.tls.borrow().is_some() {
            true => self.write_frames(frames.as_ref()).await,
            false => self.socket.write_owned(InMemory(frames)).await,
        }
    }

    /// Writes frames from where their bytes lie.
    pub(crate) async fn write_frames(&self, frames: &[Outgoing]) -> io::Result<()> {
        let runs_max = frames.iter().map(Outgoing::runs_max).sum();
        let mut parts = SmallVec::<IoSlice<'_>, 8>::with_capacity(runs_max);
        for frame in frames {
            for run in frame.runs() {
                match run {
                    Run::Memory(bytes) => parts.push(IoSlice::new(bytes)),
                    Run::File(region) => {
                        self.write_region(&mut parts, region).await?;
                        parts.clear();
                    }
                }
            }
        }
        self.write_all(&mut parts).await
    }

    async fn write_region(&self, head: &mut [IoSlice<'_>], region: &Region) -> io::Result<()> {
        if self.tls.borrow().is_none() {
            return self.socket.write_region(head, region).await;
        }
        self.write_all(head).await?;
        let mut bytes = vec![0; STEP_BYTES];
        for pos in region.range.clone().step_by(STEP_BYTES) {
            bytes.truncate((region.range.end - pos) as usize);
            region.read_at(&mut bytes, pos)?;
            self.write_all(&mut [IoSlice::new(&bytes)]).await?;
        }
        Ok(())
    }
}

fn invalid(why: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("TLS: {why}"))
}

/// Takes the bytes that rustls wants to send. `plain` is the length of their plaintext.
fn ciphertext(tls: &mut Tls, plain: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(plain + 256);
    while tls.wants_write() {
        tls.write_tls(&mut bytes)?;
    }
    Ok(bytes)
}

/// Gives rustls some of `bytes`, and returns how many. Bytes after the peer's goodbye are dropped.
fn feed(tls: &mut Tls, bytes: &[u8]) -> io::Result<usize> {
    let taken = tls.read_tls(&mut &*bytes)?;
    let state =
        tls.process_new_packets().map_err(|it| invalid(security::tls_error::describe(&it)))?;
    // Replies to a peer's key updates leave with the next response, which may never come.
    if state.tls_bytes_to_write() > STEP_BYTES {
        return Err(invalid("the peer sends key updates and no requests"));
    }
    Ok(if taken == 0 { bytes.len() } else { taken })
}

/// Replaces the first `arrived` bytes of `buffer` by plaintext, and returns its length: 0 after the
/// peer's goodbye, `None` if no record is complete. Plaintext only overwrites bytes that rustls has
/// taken. rustls keeps the rest, which is less than one record.
fn decrypt(tls: &mut Tls, buffer: &mut [u8], arrived: usize) -> io::Result<Option<usize>> {
    let (mut taken, mut plain) = (0, 0);
    loop {
        if taken < arrived {
            taken += feed(tls, &buffer[taken..arrived])?;
        }
        // In TLS 1.2 only a refusal can be waiting here.
        if tls.wants_write() && tls.protocol_version() == Some(rustls::ProtocolVersion::TLSv1_2) {
            return Err(invalid("the peer asks for renegotiation"));
        }
        let free = if taken == arrived { buffer.len() } else { taken };
        match tls.reader().read(&mut buffer[plain..free]) {
            Ok(0) => return Ok(Some(plain)),
            Ok(read) => plain += read,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        if taken == arrived {
            return Ok((plain > 0).then_some(plain));
        }
    }
}
