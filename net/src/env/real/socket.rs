//! Operations on a socket's descriptor.

use std::io::{self, IoSlice};
use std::net::{Shutdown, TcpStream};
use std::os::fd::{BorrowedFd, RawFd};
use std::time::Duration;

use engine::env::Region;
use nix::errno::Errno;
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::sendfile::sendfile64;
use nix::sys::socket::{MsgFlags, sendmsg, setsockopt, shutdown, sockopt};

/// How many parts one system call sends; the kernel takes 1,024, but the list is on the stack.
const PARTS_PER_SEND: usize = 64;

/// Most bytes of one `sendfile`. With BBR, 1 MiB was a tenth slower.
const REGION_BYTES_PER_SEND: u64 = 256 << 10;

/// Sets the broker's socket options on an accepted connection.
pub(super) fn prepare(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    socket.set_nonblocking(true)?;
    // As Kafka does: a peer that vanished is noticed some day.
    Ok(setsockopt(socket, sockopt::KeepAlive, &true)?)
}

/// Whether to retry the call, at once or when the socket is ready.
pub(super) fn waits(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

/// Ends one direction or both. It fails only if the peer has ended the connection already.
pub(super) fn end(fd: RawFd, how: Shutdown) {
    let how = match how {
        Shutdown::Read => nix::sys::socket::Shutdown::Read,
        Shutdown::Write => nix::sys::socket::Shutdown::Write,
        Shutdown::Both => nix::sys::socket::Shutdown::Both,
    };
    let _ = shutdown(fd, how);
}

#[allow(unsafe_code)]
fn borrow(fd: &RawFd) -> BorrowedFd<'_> {
    // SAFETY: the stream that calls owns the descriptor, which is open until the stream is dropped.
    unsafe { BorrowedFd::borrow_raw(*fd) }
}

/// Another descriptor of the same connection.
pub(super) fn duplicate(fd: RawFd) -> io::Result<TcpStream> {
    Ok(borrow(&fd).try_clone_to_owned()?.into())
}

/// Sends as much of a region as the socket takes now, from position `pos` of its file on.
pub(super) fn send_region(fd: RawFd, region: &Region, pos: u64) -> io::Result<usize> {
    let len = (region.range.end - pos).min(REGION_BYTES_PER_SEND) as usize;
    match sendfile64(borrow(&fd), region.file()?, Some(&mut (pos as i64)), len)? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        sent => Ok(sent),
    }
}

/// Asks the system for the socket's state.
pub(super) fn is_left(fd: RawFd) -> bool {
    let socket = borrow(&fd);
    let finished = PollFlags::from_bits_retain(libc::POLLRDHUP);
    let mut asked = [PollFd::new(socket, finished)];
    match poll(&mut asked, PollTimeout::ZERO) {
        // `revents` has no name for `POLLRDHUP` and says nothing then.
        Ok(1..) => asked[0].revents() != Some(PollFlags::empty()),
        _ => false,
    }
}

/// The time since the last bytes came, in the kernel's ticks; zero if it does not tell.
#[allow(unsafe_code)]
pub(super) fn silence(fd: RawFd) -> Duration {
    let mut len = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: the structure is plain integers, and the call writes at most `len` bytes of it. If it fails, all stay zero.
    let state = unsafe {
        let mut state: libc::tcp_info = std::mem::zeroed();
        libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut state).cast(), &mut len);
        state
    };
    Duration::from_millis(state.tcpi_last_data_recv.into())
}

/// The first byte of some parts that is yet to be sent.
pub(super) struct Cursor {
    pub part: usize,
    pub byte: usize,
}

impl Cursor {
    /// At the first byte.
    pub(super) fn new(parts: &[IoSlice<'_>]) -> Cursor {
        let mut cursor = Cursor { part: 0, byte: 0 };
        cursor.advance(parts, 0);
        cursor
    }

    /// The next bytes, and at most so many.
    pub(super) fn window<'p>(
        &self,
        parts: &'p [IoSlice<'_>],
        mut bytes_max: usize,
    ) -> Vec<IoSlice<'p>> {
        let mut skip = self.byte;
        let take = |part: &'p IoSlice<'_>| {
            let (rest, room) = (&part[std::mem::take(&mut skip)..], bytes_max);
            bytes_max = room.saturating_sub(rest.len());
            (room > 0).then(|| IoSlice::new(&rest[..room.min(rest.len())]))
        };
        parts[self.part..].iter().map_while(take).collect()
    }

    /// Moves on by `sent` bytes, and past empty parts.
    pub(super) fn advance(&mut self, parts: &[IoSlice<'_>], sent: usize) {
        self.byte += sent;
        while let Some(part) = parts.get(self.part)
            && self.byte >= part.len()
        {
            self.byte -= part.len();
            self.part += 1;
        }
    }
}

/// Sends as much as the socket takes now, from the cursor on. `has_more`: the caller sends more at once.
///
/// `TCP_CORK` around a whole response would do the same. But with BBR it cost 1.7 times the processor time
/// per byte, which went into pacing timers.
pub(super) fn send_some(
    fd: RawFd,
    parts: &[IoSlice<'_>],
    at: &Cursor,
    has_more: bool,
) -> io::Result<usize> {
    let mut window = [IoSlice::new(&[]); PARTS_PER_SEND];
    let rest = &parts[at.part..];
    let count = rest.len().min(PARTS_PER_SEND);
    window[0] = IoSlice::new(&rest[0][at.byte..]);
    window[1..count].copy_from_slice(&rest[1..count]);
    let mut flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
    if has_more || rest.len() > count {
        // More follows at once: no half-filled packet for the end of this window.
        flags |= MsgFlags::from_bits_retain(libc::MSG_MORE);
    }
    sendmsg::<()>(fd, &window[..count], &[], flags, None).map_err(|errno: Errno| errno.into())
}

#[test]
fn a_window_has_the_next_bytes_of_all_parts() {
    let parts = [&b"abc"[..], b"", b"de", b"fgh"].map(IoSlice::new);
    for (skip, most) in (0..8).flat_map(|skip| (1..10).map(move |most| (skip, most))) {
        let mut at = Cursor::new(&parts);
        at.advance(&parts, skip);
        let window = Vec::from_iter(at.window(&parts, most).iter().flat_map(|it| it.to_vec()));
        assert_eq!(window, b"abcdefgh"[skip..(skip + most).min(8)]);
    }
}
